//! Requests that create and revoke tokens, and that enrol and revoke members (workers and sites with a certificate).

use super::RequestHandler;
use crate::leader::core::leadership::not_leader;
use crate::leader::core::views::{member_to_wire, token_to_wire};
use crate::leader::mailbox::{LeaderRequest, LeaderResponse};
use crate::meta::MetaCommand;
use crate::meta::access::{AccessChange, MemberRecord, TokenGrant, TokenRecord, member_id};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::WorkerId;
use ef_tls::MemberRole;

impl RequestHandler<'_> {
    /// A coordinator that is not the leader still recognizes callers, so that it can report on itself. It refuses only
    /// the tokens that it knows, because its state may be behind.
    pub fn reply_as_follower(&mut self, request: &LeaderRequest) {
        let access = self.view.access_control();
        let result = match request {
            LeaderRequest::Authenticate { token, hash, at_ms } if CLUSTER && access.is_known_token(token, hash) => {
                access.authenticate_token(token, hash, *at_ms).map(LeaderResponse::Caller)
            }
            _ => Err(not_leader()),
        };
        self.outbox.reply(self.request_id, result);
    }

    /// A token with a `lifetime_ms` of 0 never expires.
    pub fn create_token(
        &mut self,
        grants: TokenGrant,
        secret_hash: String,
        uses: u32,
        lifetime_ms: u64,
        now: u64,
    ) -> Result<(), Error> {
        self.view.meta.access.check_token(now)?;

        let mut id = self.generate_random_id();
        while self.view.meta.access.tokens.contains_key(&id) {
            id = self.generate_random_id();
        }

        let token = TokenRecord {
            id,
            hash: secret_hash,
            grants,
            created_by: self.view.caller.name.clone(),
            created_at_ms: now,
            expires_at_ms: if lifetime_ms == 0 { 0 } else { now.saturating_add(lifetime_ms) },
            uses,
            used: 0,
            revoked: false,
        };
        let response = LeaderResponse::Token(token_to_wire(&token, now));
        let change = AccessChange::CreateToken(token);
        self.view.meta.group.check_feature_level(change.feature_level())?;
        self.propose_access_change(change, response);
        Ok(())
    }

    pub fn revoke_token(&mut self, id: String, now: u64) -> Result<(), Error> {
        let Some(token) = self.view.meta.access.tokens.get(&id) else {
            return Err(Error::new(ErrorCode::NotFound, format!("there is no token `{id}`")));
        };

        let response = LeaderResponse::Token(token_to_wire(&TokenRecord { revoked: true, ..token.clone() }, now));
        self.propose_access_change(AccessChange::RevokeToken { id }, response);
        Ok(())
    }

    pub fn enrol_member(
        &mut self,
        applicant: MemberRecord,
        secret_hash: &str,
        has_certificate: bool,
    ) -> Result<(), Error> {
        let access = self.view.access_control();
        let member = access.authorize_enrolment(applicant, secret_hash, has_certificate)?;

        let is_connected = match member.role {
            MemberRole::Site => !self.view.sites.is_offline(&member.name),
            _ => self.view.workers.is_connected(&WorkerId(member.name.clone())),
        };
        if is_connected && access.is_name_takeover(&member) {
            let message = format!("`{}` is connected; its name can be taken over only when it is not", member.id());
            return Err(Error::new(ErrorCode::Conflict, message));
        }

        let response = LeaderResponse::Enrolled(Box::new(member.clone()));
        self.propose_access_change(AccessChange::Enrol(member), response);
        Ok(())
    }

    pub fn revoke_member(
        &mut self,
        role: MemberRole,
        name: String,
        even_if_unknown: bool,
        now: u64,
    ) -> Result<(), Error> {
        let id = member_id(role, &name);
        let member = match self.view.meta.access.members.get(&id) {
            Some(member) => MemberRecord { revoked: true, ..member.clone() },
            None if even_if_unknown => MemberRecord::revoked(role, name, now),
            None => return Err(Error::new(ErrorCode::NotFound, format!("there is no member `{id}` in this cluster"))),
        };

        let response = LeaderResponse::Member(member_to_wire(&member, now));
        self.propose_access_change(AccessChange::RevokeMember(member), response);
        Ok(())
    }

    pub fn propose_access_change(&mut self, change: AccessChange, response: LeaderResponse) {
        self.propose_then_reply(MetaCommand::Access(Box::new(change)), response);
    }
}
