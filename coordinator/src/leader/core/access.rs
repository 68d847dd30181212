//! The leader's handling of tokens, members (enrolled workers and sites) and authentication.

use super::{LeaderCore, LeaderEffect, RequestId};
use crate::access::{ApiCaller, CallerRole};
use crate::leader::mailbox::LeaderResponse;
use crate::meta::MetaCommand;
use crate::meta::access::{
    self, AccessChange, GRACE_MS, MemberRecord, SharedToken, TokenGrant, TokenRecord, unknown_token,
};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{DeploymentId, WorkerId};
use ef_proto::placement::fits;
use ef_proto::rpc::AgentCommand::Cancel;
use ef_proto::rpc::{CoordinatorMessageBody, WorkerHello};
use ef_proto::wire::generated::access as wire;
use ef_tls::{AccessToken, MemberRole};

impl LeaderCore {
    /// Records the shared secrets that are new. Each revokes the one that it replaces.
    pub(super) fn register_shared_tokens(&mut self, now: u64) {
        for SharedToken { id, hash, grants } in self.config.shared_tokens.clone() {
            let tokens = &self.meta.access.tokens;
            if tokens.contains_key(&id) {
                continue;
            }

            let replaced = tokens
                .values()
                .filter(|old| AccessToken::is_shared_id(&old.id) && old.grants == grants && !old.revoked);
            let revocations: Vec<AccessChange> =
                replaced.map(|old| AccessChange::RevokeToken { id: old.id.clone() }).collect();
            let created_by = "--access-secrets".into();
            let created_at_ms = now;

            let token = TokenRecord {
                id,
                hash,
                grants,
                created_by,
                created_at_ms,
                expires_at_ms: 0,
                uses: 0,
                used: 0,
                revoked: false,
            };

            for change in revocations.into_iter().chain([AccessChange::CreateToken(token)]) {
                self.propose(MetaCommand::Access(Box::new(change)));
            }
        }
    }

    pub(super) fn token(&self, id: &str) -> Result<&TokenRecord, Error> {
        self.meta.access.tokens.get(id).ok_or_else(|| {
            if self.config.shared_tokens.iter().any(|shared| shared.id == id) {
                // This leader has only just proposed the token, so the caller should try again.
                super::not_leader()
            } else {
                unknown_token()
            }
        })
    }

    /// Verifies a token and returns the caller that it belongs to.
    pub(super) fn authenticate(&self, id: &str, hash: &str, now: u64) -> Result<ApiCaller, Error> {
        let token = self.token(id)?;
        token.check(hash, now)?;
        match &token.grants {
            TokenGrant::Call { name, level, jobs } => Ok(ApiCaller {
                right: CallerRole::Person(*level),
                jobs: jobs.clone(),
                proof: id.into(),
                ..ApiCaller::local(name)
            }),
            TokenGrant::Join { role, .. } => {
                let message = format!(
                    "token `{id}` only lets a {} join the cluster, and cannot be used for API calls",
                    role.name()
                );
                Err(Error::new(ErrorCode::Denied, message))
            }
        }
    }

    /// Checks the caller's token again. Needed for each request in a stream, because the token may have been revoked
    /// since the stream began.
    pub(super) fn check_caller(&self) -> Result<(), Error> {
        let CallerRole::Person(_) = self.caller.right else { return Ok(()) };
        match self.meta.access.tokens.get(&self.caller.proof) {
            Some(token) if !token.revoked => Ok(()),
            _ => Err(Error::new(ErrorCode::Denied, format!("token `{}` has been revoked", self.caller.proof))),
        }
    }

    /// Checks the worker or site that a certificate names: it must not be revoked, and the key must be the one on record.
    pub(super) fn recognise(&self, id: &str, key: Option<&str>) -> Result<(), Error> {
        let denied = |what: &str| Err(Error::new(ErrorCode::Denied, format!("`{id}` {what}")));
        match (self.meta.access.members.get(id), key) {
            (Some(member), _) if member.revoked => denied("has been revoked"),
            (None, Some(_)) => denied("is not a member; it needs a token to join"),
            (Some(member), Some(key)) if !member.has_key(key) => denied("is now registered with another machine's key"),
            _ => Ok(()),
        }
    }

    pub(super) fn create_token(
        &mut self,
        id: RequestId,
        grants: TokenGrant,
        hash: String,
        (uses, lifetime_ms): (u32, u64),
        now: u64,
    ) -> Result<(), Error> {
        self.meta.access.check_token(now)?;
        let mut name = self.new_id();
        while self.meta.access.tokens.contains_key(&name) {
            name = self.new_id();
        }

        let token = TokenRecord {
            id: name,
            hash,
            grants,
            created_by: self.caller.name.clone(),
            created_at_ms: now,
            expires_at_ms: if lifetime_ms == 0 { 0 } else { now.saturating_add(lifetime_ms) },
            uses,
            used: 0,
            revoked: false,
        };

        let response = LeaderResponse::Token(show_token(&token, now));
        self.propose_and_reply(MetaCommand::Access(Box::new(AccessChange::CreateToken(token))), id, response);
        Ok(())
    }

    pub(super) fn list_tokens(&self, now: u64) -> Vec<wire::Token> {
        let mut tokens: Vec<&TokenRecord> = self.meta.access.tokens.values().collect();
        tokens.sort_by_key(|token| (token.created_at_ms, &token.id));
        tokens.into_iter().map(|token| show_token(token, now)).collect()
    }

    pub(super) fn revoke_token(&mut self, id: RequestId, token: &str, now: u64) -> Result<(), Error> {
        let found = self.meta.access.tokens.get(token);
        let found = found.ok_or_else(|| Error::new(ErrorCode::NotFound, format!("there is no token `{token}`")))?;
        let shown = show_token(&TokenRecord { revoked: true, ..found.clone() }, now);
        let change = AccessChange::RevokeToken { id: token.into() };
        self.propose_and_reply(MetaCommand::Access(Box::new(change)), id, LeaderResponse::Token(shown));
        Ok(())
    }

    /// Decides whether a joining worker or site gets a certificate. `member` is its request, to which this adds the
    /// tier and site that its token grants.
    pub(super) fn enrol(
        &mut self,
        id: RequestId,
        mut member: MemberRecord,
        hash: &str,
        proven: bool,
    ) -> Result<(), Error> {
        let now = member.issued_at_ms;
        if member.token.is_empty() {
            let name = member.id();
            let known = self.meta.access.members.get(&name);
            let unknown =
                || Error::new(ErrorCode::Denied, format!("there is no member `{name}`; it needs a token to join"));
            let known = known.ok_or_else(unknown)?;

            if known.expires_at_ms + GRACE_MS <= now && !self.is_readmitted(known, now) {
                let message = format!(
                    "the certificate of `{name}` expired too long ago; the machine needs a token to join again. The limit is {} days; \
                     `efctl why` at its coordinator shows the remedy",
                    GRACE_MS / 86_400_000
                );
                return Err(Error::new(ErrorCode::Denied, message));
            }

            if !proven && !known.has_key(&member.key) {
                let message = format!(
                    "the cluster member `{name}` is registered with a different key; it needs a token to \
                     join again"
                );
                return Err(Error::new(ErrorCode::Denied, message));
            }
            (member.tier, member.site) = (known.tier, known.site.clone());
        } else {
            let token = self.token(&member.token)?;
            token.check(hash, now)?;
            match &token.grants {
                TokenGrant::Join { site, .. }
                    if member.role == MemberRole::Site && !site.is_empty() && !fits(site, &member.name) =>
                {
                    let message = format!("token `{}` is for the site `{site}`, not for `{}`", token.id, member.name);
                    return Err(Error::new(ErrorCode::Denied, message));
                }
                TokenGrant::Join { role, tier, site, .. } if *role == member.role => {
                    (member.tier, member.site) = (*tier, site.clone());
                }
                _ => {
                    let message =
                        format!("token `{}` does not let a {} join the cluster", token.id, member.role.name());
                    return Err(Error::new(ErrorCode::Denied, message));
                }
            }
        }

        self.meta.access.check_enrol(&member)?;
        self.check_takeover(&member)?;
        let response = LeaderResponse::Enrolled(Box::new(member.clone()));
        self.propose_and_reply(MetaCommand::Access(Box::new(AccessChange::Enrol(member))), id, response);
        Ok(())
    }

    /// Whether an admin has invited this very site again. Its key is on record, so the token need not be brought to it.
    fn is_readmitted(&self, member: &MemberRecord, now: u64) -> bool {
        member.role == MemberRole::Site && self.meta.access.tokens.values().any(|token| {
            let names_site =
                matches!(&token.grants, TokenGrant::Join { role: MemberRole::Site, site, .. } if *site == member.name);
            names_site && token.created_at_ms > member.expires_at_ms && token.check(&token.hash, now).is_ok()
        })
    }

    /// Refuses to give the name of a connected member to another machine.
    fn check_takeover(&self, member: &MemberRecord) -> Result<(), Error> {
        let known = self.meta.access.members.get(&member.id()).filter(|known| !known.revoked);
        let is_connected = match member.role {
            MemberRole::Site => !self.is_offline(&member.name),
            _ => self.workers.session(&WorkerId(member.name.clone())).is_some(),
        };
        if is_connected && !member.token.is_empty() && known.is_some_and(|known| known.key != member.key) {
            let message = format!("`{}` is connected; its name can be taken over only when it is not", member.id());
            return Err(Error::new(ErrorCode::Conflict, message));
        }
        Ok(())
    }

    /// Returns an error if a committed command has no effect because an earlier entry of the replicated log conflicts with it.
    pub(super) fn refused(&self, command: &MetaCommand) -> Option<Error> {
        match command {
            MetaCommand::Access(change) => match &**change {
                AccessChange::Enrol(member) => self.meta.access.check_enrol(member).err(),
                _ => None,
            },
            MetaCommand::Group(change) if CLUSTER => self.meta.group.check(change, &self.meta.access).err(),
            MetaCommand::Fleet(change) if CLUSTER => {
                self.meta.fleet.as_deref().unwrap_or(&Default::default()).check(change).err()
            }
            MetaCommand::Submit(submitted) => {
                if CLUSTER
                    && submitted.owned.as_ref().is_some_and(|owned| self.meta.is_overtaken(&submitted.name, owned))
                {
                    let message = format!("another job named `{}` has been submitted meanwhile", submitted.name);
                    return Some(Error::new(ErrorCode::Conflict, message));
                }

                let inherited = submitted.part.as_ref().filter(|part| part.is_inherited(&submitted.job));
                if inherited.is_some_and(|part| self.meta.held(&part.job).is_none()) {
                    let message = "another job has started from this savepoint meanwhile, or it was disposed of";
                    return Some(Error::new(ErrorCode::Conflict, message));
                }

                let there = self.meta.jobs.get(&submitted.job).filter(|job| !job.state.has_ended())?;
                Some(Error::new(
                    ErrorCode::Conflict,
                    format!("job `{}` has been submitted by another request meanwhile", there.id),
                ))
            }
            _ => None,
        }
    }

    pub(super) fn follow_access(&mut self, change: AccessChange, now: u64) {
        let AccessChange::RevokeMember(member) = change else { return };
        if member.role == MemberRole::Site {
            return self.disconnect_revoked_site(member.name, now);
        }

        let worker = WorkerId(member.name);
        let Some(session) = self.workers.session(&worker).filter(|_| member.role == MemberRole::Worker) else { return };
        // Cancel the revoked worker's tasks, because they are reassigned to other workers.
        for (job, region) in self.regions_on(&worker) {
            let incarnation = self.meta.jobs[&job].regions[&region].incarnation;
            let deployment = DeploymentId { job, region, incarnation };
            self.send(&worker, CoordinatorMessageBody::Command { deployment, command: Cancel });
        }
        self.out.push(LeaderEffect::Close { session });
    }

    pub(super) fn list_members(&self, now: u64) -> Vec<wire::Member> {
        self.meta.access.members.values().map(|member| show_member(member, now)).collect()
    }

    pub(super) fn revoke_member(
        &mut self,
        id: RequestId,
        (role, name): (MemberRole, String),
        unknown: bool,
        now: u64,
    ) -> Result<(), Error> {
        let key = access::member_id(role, &name);
        let missing = || Error::new(ErrorCode::NotFound, format!("there is no member `{key}` in this cluster"));
        let member = match self.meta.access.members.get(&key) {
            Some(known) => MemberRecord { revoked: true, ..known.clone() },
            None if unknown => MemberRecord::revoked(role, name, now),
            None => return Err(missing()),
        };
        let shown = show_member(&member, now);
        self.propose_and_reply(
            MetaCommand::Access(Box::new(AccessChange::RevokeMember(member))),
            id,
            LeaderResponse::Member(shown),
        );
        Ok(())
    }

    /// Checks that an enrolled worker has the tier and site that its token granted, and is not revoked. A worker
    /// that never enrolled is local or has an externally issued certificate.
    pub(super) fn check_member(&self, hello: &WorkerHello) -> Result<(), Error> {
        let id = access::member_id(MemberRole::Worker, &hello.worker.0);
        match self.meta.access.members.get(&id) {
            None => Ok(()),
            Some(member) if member.revoked => Err(Error::new(ErrorCode::Denied, format!("`{id}` has been revoked"))),
            Some(member) => member.check_place(hello.tier, &hello.site),
        }
    }
}

fn show_token(token: &TokenRecord, now: u64) -> wire::Token {
    let mut shown = wire::Token {
        id: token.id.clone(),
        uses_left: token.uses.saturating_sub(token.used),
        used: token.used,
        created_at_ms: token.created_at_ms,
        expires_at_ms: token.expires_at_ms,
        created_by: token.created_by.clone(),
        state: token.state(now).into(),
        ..wire::Token::default()
    };

    match &token.grants {
        TokenGrant::Join { role, tier, site, takeover } => {
            shown.takeover = *takeover;
            shown.role = role.name().into();
            shown.tier = tier.map(|tier| tier.name().to_string()).unwrap_or_default();
            shown.site = site.clone();
        }
        TokenGrant::Call { name, level, jobs } => {
            (shown.role, shown.name, shown.jobs) = (level.name().into(), name.clone(), jobs.clone());
        }
    }
    shown
}

fn show_member(member: &MemberRecord, now: u64) -> wire::Member {
    let state = match member.revoked {
        true => "REVOKED",
        false if member.expires_at_ms <= now => "EXPIRED",
        false => "VALID",
    };

    wire::Member {
        role: member.role.name().into(),
        name: member.name.clone(),
        tier: member.tier.map(|tier| tier.name().to_string()).unwrap_or_default(),
        site: member.site.clone(),
        issued_at_ms: member.issued_at_ms,
        expires_at_ms: member.expires_at_ms,
        state: state.into(),
        root: member.root.clone(),
    }
}
