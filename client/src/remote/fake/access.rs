//! The fake coordinator's tokens, members, certificate authority, audit log and TLS certificate.

use super::{Answer, Service, World};
use ef_proto::wire::generated::access::access_server::Access;
use ef_proto::wire::generated::access::*;
use ef_tls::{MemberIdentity, MemberKeyPair, MemberRole, ReloadableCredentials, TlsCredentials};
use std::time::Duration;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status};

/// The fake coordinator's access control state: tokens, members, certificate authority and audit log.
#[derive(Default)]
pub struct Known {
    /// The `authorization` header that callers must send. None: no header is required.
    pub bearer: Option<String>,
    /// The `authorization` header of the last call.
    pub brought: Option<String>,
    pub caller: Caller,
    pub tokens: Vec<Token>,
    pub members: Vec<Member>,
    pub authority: Authority,
    /// If set, one cluster member renews its certificate before each `describe_authority` call.
    pub renewing: bool,
    pub audit: Vec<AuditLine>,
}

impl World {
    /// Appends an audit line in the format that a coordinator stores.
    pub fn audit(&mut self, index: u64, who: &str, fault: &str) {
        let line = serde_json::json!({
            "index": index * 10, "at_ms": index * 1000, "who": who, "call": "c", "what": "stop", "on": "pumps", "before": "h",
        });
        self.access.audit.push(AuditLine { text: line.to_string(), fault: fault.into() });
    }

    pub(super) fn admit(&mut self, request: &Request<()>) -> Result<(), Status> {
        let brought = request.metadata().get("authorization").and_then(|value| value.to_str().ok());
        self.access.brought = brought.map(str::to_string);
        match &self.access.bearer {
            Some(bearer) if Some(bearer.as_str()) != brought => Err(Status::unauthenticated("the caller is not known")),
            _ => Ok(()),
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "certificates are checked against the real clock")]
pub fn now_ms() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970").as_millis() as u64
}

/// Issues TLS credentials for a coordinator of this cluster.
pub fn coordinator(authority: &ef_tls::CertificateAuthority) -> ReloadableCredentials {
    let key = MemberKeyPair::new().expect("a key");
    let now_ms = now_ms();
    let identity =
        MemberIdentity { cluster: authority.cluster.clone(), role: MemberRole::Coordinator, name: "1".into() };
    let day = Duration::from_secs(86_400);
    let issued = authority.issue(&identity, &key.public(), &["localhost".into()], now_ms, day).expect("issued");
    let credentials = TlsCredentials {
        certificate: issued.certificate,
        key: key.pem(),
        roots: authority.trusted(),
        ..TlsCredentials::default()
    };
    ReloadableCredentials::new(credentials).expect("usable")
}

#[tonic::async_trait]
impl Access for Service {
    type AuditStream = ReceiverStream<Result<AuditLine, Status>>;

    async fn enrol(&self, _: Request<EnrolRequest>) -> Answer<Enrolled> {
        Err(Status::unimplemented("the fake coordinator does not enrol machines"))
    }

    async fn who_am_i(&self, request: Request<WhoAmIRequest>) -> Answer<Caller> {
        Ok(self.shared.called("who_am_i", request.get_ref())?.access.caller.clone().into())
    }

    async fn create_token(&self, request: Request<CreateTokenRequest>) -> Answer<CreateTokenResponse> {
        let request = request.into_inner();
        let mut world = self.shared.called("create_token", &request)?;
        let token = Token {
            id: format!("t{}", world.access.tokens.len() + 1),
            role: request.role,
            name: request.name,
            jobs: request.jobs,
            uses_left: request.uses,
            created_at_ms: 9_000,
            expires_at_ms: if request.lifetime_ms == 0 { 0 } else { 9_000 + request.lifetime_ms },
            state: "VALID".into(),
            ..Token::default()
        };

        world.access.tokens.push(token.clone());
        Ok(CreateTokenResponse { text: format!("ef1.-.{}.SECRET", token.id), token: Some(token) }.into())
    }

    async fn list_tokens(&self, request: Request<ListTokensRequest>) -> Answer<ListTokensResponse> {
        let tokens = self.shared.called("list_tokens", request.get_ref())?.access.tokens.clone();
        Ok(ListTokensResponse { tokens }.into())
    }

    async fn revoke_token(&self, request: Request<RevokeTokenRequest>) -> Answer<Token> {
        let mut world = self.shared.called("revoke_token", request.get_ref())?;
        let id = &request.get_ref().id;
        let token = world.access.tokens.iter_mut().find(|token| token.id == *id);
        let token = token.ok_or_else(|| Status::not_found(format!("there is no token `{id}`")))?;
        token.state = "REVOKED".into();
        Ok(token.clone().into())
    }

    async fn confirm_credentials(
        &self,
        request: Request<ConfirmCredentialsRequest>,
    ) -> Answer<ConfirmCredentialsResponse> {
        drop(self.shared.called("confirm_credentials", request.get_ref())?);
        Ok(ConfirmCredentialsResponse::default().into())
    }

    async fn list_members(&self, request: Request<ListMembersRequest>) -> Answer<ListMembersResponse> {
        let members = self.shared.called("list_members", request.get_ref())?.access.members.clone();
        Ok(ListMembersResponse { members }.into())
    }

    async fn revoke_member(&self, request: Request<RevokeMemberRequest>) -> Answer<Member> {
        let mut world = self.shared.called("revoke_member", request.get_ref())?;
        let RevokeMemberRequest { role, name } = request.get_ref();
        let member = world.access.members.iter_mut().find(|member| member.role == *role && member.name == *name);
        let member = member.ok_or_else(|| Status::not_found(format!("there is no {role} `{name}`")))?;
        member.state = "REVOKED".into();
        Ok(member.clone().into())
    }

    async fn describe_authority(&self, request: Request<DescribeAuthorityRequest>) -> Answer<Authority> {
        let mut world = self.shared.called("describe_authority", request.get_ref())?;
        if world.access.renewing {
            world.access.authority.waiting_for.pop();
        }
        Ok(world.access.authority.clone().into())
    }

    async fn replace_root(&self, request: Request<ReplaceRootRequest>) -> Answer<Authority> {
        let mut world = self.shared.called("replace_root", request.get_ref())?;
        let members = world.access.members.iter().map(|member| member.name.clone()).collect();
        let authority = &mut world.access.authority;
        if authority.old_root.is_empty() {
            authority.old_root = std::mem::replace(&mut authority.root, "root-2".into());
            authority.waiting_for = members;
        } else if authority.waiting_for.is_empty() || request.get_ref().force {
            authority.old_root.clear();
            authority.waiting_for.clear();
        } else {
            return Err(Status::failed_precondition(
                "some members have not yet renewed their certificates under the new root",
            ));
        }
        Ok(authority.clone().into())
    }

    async fn audit(&self, request: Request<AuditRequest>) -> Answer<Self::AuditStream> {
        let after = request.get_ref().after;
        drop(self.shared.called("audit", request.get_ref())?);
        let lines = move |world: &World| world.access.audit[after as usize..].to_vec();
        Ok(self.stream(false, lines).into())
    }
}
