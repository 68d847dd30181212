//! The gRPC service for enrolling machines, and for tokens, members (enrolled workers and sites), the certificate
//! authority and the audit log.

use super::revocations::await_copy;
use super::{LocalLogin, guard, now_ms};
use crate::access::{CallerRole, UNKNOWN, UserRole};
use crate::audit;
use crate::group_summary::GroupSummary;
use crate::leader::{LeaderHandle, limits};
use crate::meta::access::{MemberRecord, TokenGrant};
use crate::restore_hold::RestoreHold;
use crate::security::{CoordinatorCertificates, seal_authority};
use crate::workers::check_name;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::placement::{SiteSelector, Tier, check_site};
use ef_proto::status::CredentialStatus;
use ef_proto::wire::generated::access::access_server;
use ef_proto::wire::generated::access::{self as wire, *};
use ef_tls::{AccessToken as Text, ClusterKey, MemberRole, TokenSecret, check_public_key, fingerprint};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

type Result<T> = std::result::Result<Response<T>, Status>;

/// Number of audit log lines buffered for a client that is streaming the log.
const BUFFERED_LINES_MAX: usize = 64;

/// The gRPC service for tokens, enrolment of machines, certificates and the audit log.
#[derive(Clone)]
pub struct AccessService {
    pub handle: LeaderHandle,
    /// The coordinator's TLS certificates. None if no listener uses TLS; then no machine can join.
    pub security: Option<Arc<CoordinatorCertificates>>,
    /// Who needs no login at the gRPC listener. None if it uses TLS.
    pub local_login: Option<LocalLogin>,
    pub hold: Arc<RestoreHold>,
    pub group: watch::Receiver<GroupSummary>,
    /// Path of the audit log.
    pub audit: Option<PathBuf>,
    pub cluster_key: Option<ClusterKey>,
}

impl AccessService {
    fn security(&self) -> std::result::Result<&Arc<CoordinatorCertificates>, Error> {
        self.security.as_ref().ok_or_else(|| {
            let message = "this coordinator works without TLS, so machines cannot join; it uses \
             TLS when --listen is an address that other machines can reach";
            Error::new(ErrorCode::Conflict, message)
        })
    }

    /// The time by which tokens expire. Fails with `--insecure`, where no token restricts anybody.
    fn read_token_clock(&self) -> std::result::Result<u64, Error> {
        if self.local_login.as_ref().is_some_and(|login| login.is_insecure) {
            let message = "this coordinator runs with --insecure: it works without TLS and logins, so it has no tokens";
            return Err(Error::new(ErrorCode::Conflict, message));
        }
        Ok(self.security.as_ref().map_or_else(now_ms, |security| security.now_ms()))
    }

    async fn read_authority(&self, handle: &LeaderHandle) -> std::result::Result<Authority, Error> {
        let security = self.security()?;
        let old = security.old_root()?.map(|root| root.to_string()).unwrap_or_default();
        let at_ms = security.now_ms();
        let members = handle.list_members(at_ms).await?;
        let has_old_root =
            |member: &wire::Member| !old.is_empty() && member.root == old && member.status() == CredentialStatus::Valid;

        Ok(Authority {
            cluster: security.cluster(),
            root: security.root().map(|root| root.to_string()).unwrap_or_default(),
            waiting_for: members.into_iter().filter(has_old_root).map(|member| member.name).collect(),
            old_root: old,
            roots: security.roots(),
            certificate_expires_at_ms: security.current.get().credentials.expires_at_ms,
        })
    }
}

fn parse_member_role(text: &str) -> std::result::Result<MemberRole, Error> {
    let known = MemberRole::parse(text).filter(|role| *role != MemberRole::Coordinator);
    known.ok_or_else(|| {
        Error::invalid(format!("a machine cannot join with the role `{text}`; worker and site are accepted"))
    })
}

fn check_member_name(role: MemberRole, name: &str) -> std::result::Result<(), Error> {
    match role {
        MemberRole::Site => check_site(name).map_err(Error::invalid),
        _ => check_name(name),
    }
}

fn check_fixed_labels(labels: &BTreeMap<String, String>, role: &str) -> std::result::Result<(), Error> {
    const LABELS_MAX: usize = 32;

    if !labels.is_empty() && !matches!(MemberRole::parse(role), Some(MemberRole::Worker | MemberRole::Site)) {
        return Err(Error::invalid("only the token of a worker or site can fix labels"));
    }
    if labels.len() > LABELS_MAX {
        return Err(Error::invalid(format!("a token can fix at most {LABELS_MAX} labels")));
    }
    if labels.contains_key(SiteSelector::NAME) {
        return Err(Error::invalid(
            "`site` in a selector is the site's name, and not a label; restrict it with --site",
        ));
    }

    for text in labels.iter().flat_map(|(key, value)| [key, value]) {
        limits::check_name("label", text)?;
        if text.is_empty() || text.trim() != text || text.contains(char::is_control) {
            return Err(Error::invalid(format!("{text:?} is not accepted in a label, which is KEY=VALUE")));
        }
    }
    Ok(())
}

fn check_user_token(name: &str, level: UserRole, uses: u32, jobs: &[String]) -> std::result::Result<(), Error> {
    if name.is_empty() {
        return Err(Error::invalid("a token for a person needs a name, which the audit log records with each change"));
    }

    if uses != 0 {
        return Err(Error::invalid("a person's token has no use limit; `uses` is for tokens of machines"));
    }

    if level == UserRole::Admin && !jobs.is_empty() {
        return Err(Error::invalid(
            "an admin can grant access to others, so an admin token cannot be limited by job patterns",
        ));
    }

    for pattern in jobs {
        limits::check_required_name("pattern of jobs", pattern)?;
    }
    Ok(())
}

/// Describes the caller of a request. Fails if the caller is not authenticated.
pub(super) fn describe_caller(
    handle: &LeaderHandle,
    security: Option<&CoordinatorCertificates>,
) -> std::result::Result<Caller, Error> {
    let caller = handle.caller();
    let role = caller.role().ok_or_else(|| Error::new(ErrorCode::Denied, UNKNOWN))?.into();
    let cluster = security.map(CoordinatorCertificates::cluster).unwrap_or_default();
    Ok(Caller { name: caller.name.clone(), role, jobs: caller.jobs.clone(), cluster, single_job: false })
}

#[tonic::async_trait]
impl access_server::Access for AccessService {
    async fn enrol(&self, request: Request<EnrolRequest>) -> Result<Enrolled> {
        let (handle, request) = guard::split_request(&self.handle, request);
        let security = self.security()?;
        let role = parse_member_role(&request.role)?;
        check_member_name(role, &request.name)?;
        check_public_key(&request.public_key)?;

        let (token, hash) = match request.token.as_str() {
            "" => (String::new(), String::new()),
            text => {
                let Text { id, secret, .. } = Text::parse(text)?;
                (id, secret.hash().to_string())
            }
        };

        let caller = handle.caller();
        let proven = caller.right == CallerRole::Member(role) && caller.name == request.name;
        let now = security.now_ms();
        let key = fingerprint(&request.public_key).to_string();

        let member = Box::new(MemberRecord {
            role,
            name: request.name,
            tier: None,
            site: String::new(),
            labels: BTreeMap::new(),
            previous_key: if proven { caller.proof.clone() } else { key.clone() },
            key,
            root: security.root().map(|root| root.to_string()).unwrap_or_default(),
            issued_at_ms: now,
            expires_at_ms: now + security.life(role).as_millis() as u64,
            token,
            revoked: false,
        });

        // Record the enrolment before issuing the certificate, so that a join token with one use left cannot yield two
        // certificates.
        let member = handle.enrol_member(member, hash, proven).await?;
        Ok(Response::new(security.issue(&member, &request.public_key)?))
    }

    async fn who_am_i(&self, request: Request<WhoAmIRequest>) -> Result<Caller> {
        let (handle, _) = guard::split_request(&self.handle, request);
        Ok(Response::new(describe_caller(&handle, self.security.as_deref())?))
    }

    async fn create_token(&self, request: Request<CreateTokenRequest>) -> Result<CreateTokenResponse> {
        let (handle, request) = guard::split_request(&self.handle, request);
        let at_ms = self.read_token_clock()?;
        let CreateTokenRequest { role: role_name, tier, site, uses, lifetime_ms, name, jobs, takeover, labels } =
            request;
        limits::check_name("name", &name)?;
        limits::check_name("site", &site)?;
        check_fixed_labels(&labels, &role_name)?;

        let grants = match (UserRole::parse(&role_name), MemberRole::parse(&role_name)) {
            (Some(level), _) => {
                check_user_token(&name, level, uses, &jobs)?;
                TokenGrant::Call { name, level, jobs }
            }
            (None, Some(role)) => {
                // Fail if the coordinator uses externally issued certificates: a machine can join by token only through
                // the built-in certificate authority.
                self.security()?.old_root()?;
                let unknown = || {
                    Error::invalid(format!("unknown tier `{tier}`; device, gateway, regional and cloud are accepted"))
                };
                let tier = if tier.is_empty() { None } else { Some(Tier::parse(&tier).ok_or_else(unknown)?) };
                TokenGrant::Join { role, tier, site, takeover, labels }
            }
            (None, None) => {
                let message = format!(
                    "unknown role `{role_name}`; viewer, operator, admin, worker, site and coordinator are accepted"
                );
                return Err(Error::invalid(message).into());
            }
        };

        let secret = TokenSecret::new()?;
        let hash = secret.hash().to_string();
        // `efctl` sends a token without TLS only if it names no root.
        let is_for_tls = self.local_login.is_none() || matches!(grants, TokenGrant::Join { .. });
        let root = self.security.as_ref().filter(|_| is_for_tls).and_then(|security| security.root());
        let token = handle.create_token(grants, hash, uses, lifetime_ms, at_ms).await?;
        let text = Text { root, id: token.id.clone(), secret }.reveal();
        Ok(Response::new(CreateTokenResponse { text, token: Some(token) }))
    }

    async fn list_tokens(&self, request: Request<ListTokensRequest>) -> Result<ListTokensResponse> {
        let (handle, _) = guard::split_request(&self.handle, request);
        let tokens = handle.list_tokens(self.read_token_clock()?).await?;
        Ok(Response::new(ListTokensResponse { tokens }))
    }

    async fn revoke_token(&self, request: Request<RevokeTokenRequest>) -> Result<Token> {
        let (handle, RevokeTokenRequest { id }) = guard::split_request(&self.handle, request);
        let token = handle.revoke_token(id, self.read_token_clock()?).await?;
        await_copy(&self.handle, &self.group).await?;
        Ok(Response::new(token))
    }

    async fn confirm_credentials(&self, _: Request<ConfirmCredentialsRequest>) -> Result<ConfirmCredentialsResponse> {
        let were_suspended = self.hold.release()?;
        if were_suspended {
            tracing::info!("the tokens and certificates of the restored data directory are confirmed");
        }
        Ok(Response::new(ConfirmCredentialsResponse { were_suspended }))
    }

    async fn list_members(&self, request: Request<ListMembersRequest>) -> Result<ListMembersResponse> {
        let (handle, _) = guard::split_request(&self.handle, request);
        let at_ms = self.security()?.now_ms();
        let members = handle.list_members(at_ms).await?;
        Ok(Response::new(ListMembersResponse { members }))
    }

    async fn revoke_member(&self, request: Request<RevokeMemberRequest>) -> Result<wire::Member> {
        let (handle, request) = guard::split_request(&self.handle, request);
        let security = self.security()?;
        let role = parse_member_role(&request.role)?;
        let unknown = security.root().is_none();
        let at_ms = security.now_ms();
        check_member_name(role, &request.name)?;
        let member = handle.revoke_member(role, request.name, unknown, at_ms).await?;
        await_copy(&self.handle, &self.group).await?;
        Ok(Response::new(member))
    }

    async fn describe_authority(&self, request: Request<DescribeAuthorityRequest>) -> Result<Authority> {
        let (handle, _) = guard::split_request(&self.handle, request);
        Ok(Response::new(self.read_authority(&handle).await?))
    }

    /// Rotates the root certificate: the first call starts the rotation, the next one completes it.
    async fn replace_root(&self, request: Request<ReplaceRootRequest>) -> Result<Authority> {
        let (handle, ReplaceRootRequest { force }) = guard::split_request(&self.handle, request);
        let current = self.read_authority(&handle).await?;
        let completes_rotation = !current.old_root.is_empty();
        if completes_rotation && !force && !current.waiting_for.is_empty() {
            let message = format!(
                "the root certificate is being replaced, and these members still have a certificate signed \
                 by the old root: {}; they renew their certificates as soon as they are connected",
                current.waiting_for.join(", ")
            );
            return Err(Error::new(ErrorCode::Conflict, message).into());
        }

        if let Some(oldest) = self.security()?.oldest_root()?
            && !completes_rotation
            && !force
        {
            let at_ms = self.security()?.now_ms();
            let members = handle.list_members(at_ms).await?;
            let offline: Vec<&str> = members
                .iter()
                .filter(|member| member.root == oldest.to_string() && member.status() != CredentialStatus::Revoked)
                .map(|member| member.name.as_str())
                .collect();

            if !offline.is_empty() {
                let message = format!(
                    "the root certificate was replaced several times while these members were offline, and \
                     the next replacement locks them out: {}; revoke them, or use --force",
                    offline.join(", ")
                );
                return Err(Error::new(ErrorCode::Conflict, message).into());
            }
        }

        let next = self.security()?.next_authority(completes_rotation)?;
        let key = self
            .cluster_key
            .as_ref()
            .ok_or_else(|| Error::new(ErrorCode::Conflict, "this process has no cluster key"))?;
        let id = next.root()?.to_string();
        let authority = seal_authority(key, &next)?;
        handle.record_root_certificate(id, authority).await?;

        // Install what the log has recorded, which may be another request's root.
        if let Some(recorded) = handle.get_metadata().await?.access.authority {
            self.security()?.install_sealed(key, &recorded)?;
        }
        Ok(Response::new(self.read_authority(&handle).await?))
    }

    type AuditStream = ReceiverStream<std::result::Result<AuditLine, Status>>;

    async fn audit(&self, request: Request<AuditRequest>) -> Result<Self::AuditStream> {
        let (handle, AuditRequest { after }) = guard::split_request(&self.handle, request);
        let none = || Error::new(ErrorCode::NotFound, "this process keeps no audit log");
        let path = self.audit.clone().ok_or_else(none)?;
        let head = handle.get_audit_head().await?;
        let (lines, reader) = mpsc::channel(BUFFERED_LINES_MAX);

        tokio::task::spawn_blocking(move || {
            let read = audit::read(&path, after, &head, |text, fault| {
                lines.blocking_send(Ok(AuditLine { text, fault })).is_ok()
            });
            if let Err(error) = read {
                // The client that reads the audit log may have disconnected.
                let _ = lines.blocking_send(Err(error.into()));
            }
        });
        Ok(Response::new(ReceiverStream::new(reader)))
    }
}
