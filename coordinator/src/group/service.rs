//! Answers the calls of other coordinators, and of those that want to join.

use super::identity::check_name;
use super::{GroupMember, lock, peers, upkeep};
use crate::access::{ApiCaller, CallerRole};
use crate::audit;
use crate::meta::group::{CoordinatorRecord, CoordinatorRole, GroupChange};
use crate::security::seal_authority;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::peers::*;
use ef_tls::{AccessToken, MemberRole, fingerprint};
use prost::Message;
use std::sync::Arc;
use tonic::{Request, Response, Status};

type Answer<T> = Result<Response<T>, Status>;

/// Maximum bytes of audit log lines in one response.
const AUDIT_BYTES: usize = 4 << 20;

/// The gRPC service that the other coordinators call.
pub struct PeersService(pub Arc<GroupMember>);

#[tonic::async_trait]
impl peers_server::Peers for PeersService {
    async fn deliver(&self, request: Request<RaftMessages>) -> Answer<Delivered> {
        let RaftMessages { envelope, messages } = request.into_inner();
        self.0.check_envelope(envelope.as_ref())?;
        messages.into_iter().for_each(|message| self.0.parts.raft.receive(message.into()));
        Ok(Response::new(Delivered {}))
    }

    async fn greet(&self, request: Request<Greeting>) -> Answer<PeerStatus> {
        let Greeting { envelope, status } = request.into_inner();
        let node = self.0.check_envelope(envelope.as_ref())?;
        lock(&self.0.peers).entry(node).or_default().status = status;
        Ok(Response::new(self.0.status()))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Answer<Joined> {
        let caller = request.extensions().get::<Arc<ApiCaller>>().cloned();
        let caller = caller.ok_or_else(|| Error::new(ErrorCode::Internal, "the caller has not been identified"))?;
        Ok(Response::new(self.0.admit(caller, request.into_inner()).await?))
    }

    async fn fetch_authority(&self, request: Request<AuthorityRequest>) -> Answer<SealedAuthority> {
        let AuthorityRequest { envelope, secret } = request.into_inner();
        let group = self.0.replica().group;
        let from = envelope.as_ref().map_or(0, |envelope| envelope.from);
        // The caller has no trusted certificate. A retired one is answered only with the reason.
        if !group.has_joined(from, &fingerprint(secret.as_bytes()).to_string()) && !group.retired.contains(&from) {
            return Err(Error::new(ErrorCode::Denied, "the caller is not a coordinator of this cluster").into());
        }
        self.0.check_envelope(envelope.as_ref())?;
        Ok(Response::new(SealedAuthority { authority: self.0.sealed_authority()? }))
    }

    async fn fetch_audit(&self, request: Request<AuditLinesRequest>) -> Answer<AuditLines> {
        let AuditLinesRequest { envelope, after } = request.into_inner();
        self.0.check_envelope(envelope.as_ref())?;
        let path = self.0.parts.data_dir.join(audit::FILE);
        let through = self.0.audit().through();
        let read = tokio::task::spawn_blocking(move || audit::lines_after(&path, after, AUDIT_BYTES)).await;
        let failed = |e| Error::new(ErrorCode::Unavailable, format!("cannot read the audit log: {e}"));
        let (lines, cut_at) = read.map_err(std::io::Error::other).flatten().map_err(failed)?;
        Ok(Response::new(AuditLines { lines: lines.into(), through: cut_at.unwrap_or(through) }))
    }

    async fn fetch_observations(&self, request: Request<ObservationsRequest>) -> Answer<Observations> {
        let ObservationsRequest { envelope, after_ms } = request.into_inner();
        self.0.check_envelope(envelope.as_ref())?;
        let (chart_points, newest_ms) = lock(&self.0.parts.history).lines_after(after_ms);
        let model_reports = self.0.parts.models.site_reports().iter().map(Message::encode_to_vec).collect();
        Ok(Response::new(Observations { chart_points, newest_ms, model_reports }))
    }
}

impl GroupMember {
    fn sealed_authority(&self) -> Result<String, Error> {
        let authority = self.parts.security.as_ref().and_then(|security| security.built_in_authority());
        authority
            .map_or(Ok(String::new()), |authority| Ok(seal_authority(&self.parts.identity.key, &authority)?.sealed))
    }

    /// Adds a coordinator as a learner. Nothing changes unless all checks pass.
    async fn admit(&self, caller: Arc<ApiCaller>, request: JoinRequest) -> Result<Joined, Error> {
        let token = self.check_right(&caller, &request).await?;
        self.check_newcomer(&request).await?;
        let JoinRequest { node, name, address, secret_hash, status, dry_run, .. } = request;
        let process = upkeep::process_of(address.clone(), &status.unwrap_or_default());
        let change = Box::new(GroupChange::JoinCoordinator { node, name, secret_hash, process, token });
        let identity = &self.parts.identity;
        let leader = self.parts.leader.by(caller);
        leader.change_group(change.clone(), true).await?;

        let cluster = identity.key.cluster_id();
        if dry_run {
            return Ok(Joined { cluster, ..Joined::default() });
        }

        if self.replica().group.members.is_empty() {
            let name = identity.name.clone();
            let secret_hash = identity.file.secret_hash();
            let process = self.parts.process.clone();
            let record = CoordinatorRecord { name, role: CoordinatorRole::Voter, secret_hash, process };
            let state = self.parts.settings.state.trim_end_matches('/').into();
            self.change(GroupChange::FoundGroup { node: identity.node, record, state }).await?;
        }

        leader.change_group(change, false).await?;
        self.note_address(node, &address);
        Ok(Joined {
            cluster,
            generation: identity.file.generation,
            cluster_key: identity.key.reveal(),
            authority: self.sealed_authority()?,
            parent: self.sealed_parent_files()?,
        })
    }

    /// Checks that the caller may join, and returns the id of its token if it needs one.
    async fn check_right(&self, caller: &ApiCaller, request: &JoinRequest) -> Result<String, Error> {
        let is_trusted = matches!(caller.right, CallerRole::Local | CallerRole::Member(MemberRole::Coordinator));
        if is_trusted || self.replica().group.has_joined(request.node, &request.secret_hash) {
            return Ok(String::new());
        }
        let AccessToken { id, secret, .. } = AccessToken::parse(&request.token)?;
        let token = id.clone();
        let hash = secret.hash().to_string();
        let at_ms = (self.parts.clocks.wall)();
        self.parts.leader.check_coordinator_token(token, hash, at_ms).await.map(|()| id)
    }

    async fn check_newcomer(&self, request: &JoinRequest) -> Result<(), Error> {
        let conflict = |message: String| Err(Error::new(ErrorCode::Conflict, message));
        if self.parts.has_own_worker {
            return conflict(
                "the peer is `efctl serve`, which is a whole cluster in one process; use `ef-coordinator`".into(),
            );
        }

        let JoinRequest { name, address, .. } = request;
        check_name(name)?;
        peers::endpoint(address)?;
        for (flag, own) in self.parts.settings.by_flag() {
            if let Some(given) = request.settings.get(&flag).filter(|given| **given != own) {
                return conflict(format!("{flag} is `{given}` here, but `{own}` in the cluster"));
            }
        }

        let own = self.parts.security.as_ref().map(|security| security.current.get().identity.clone());
        if own.is_some_and(|own| own.is_none_or(|own| own.role != MemberRole::Coordinator)) {
            return conflict(
                "the peer's certificate lacks the subject alternative name edgeflow://CLUSTER/coordinator/NAME".into(),
            );
        }

        if let Some(security) = &self.parts.security {
            security
                .current
                .get()
                .credentials
                .check_client_usage()
                .map_err(|error| error.with_message(format!("at the peer, {error}")))?;
        }

        let group = self.replica().group;
        let mut is_taken = *name == self.parts.identity.name;
        for (node, member) in group.staying().filter(|(node, _)| ![request.node, self.node()].contains(node)) {
            if member.name == *name {
                is_taken |= self.greet(node).await;
            } else if member.process.address == *address {
                return conflict(format!(
                    "{address} is the address of coordinator `{}`; replace it with that --id",
                    member.name
                ));
            }
        }

        if is_taken {
            conflict(format!("coordinator `{name}` is running; choose another --id, or stop it to replace it"))
        } else {
            Ok(())
        }
    }
}
