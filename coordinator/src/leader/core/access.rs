//! The rules of authentication: which tokens are valid, and which workers and sites may be members of the cluster.
//!
//! Tokens and members are in the replicated state. This module sees only that part of it, and changes nothing.
//!
//! A member is a machine that has enrolled: it has presented a join token and received a certificate. A shared token is
//! derived from a secret in `--access-secrets` rather than created through the API.

use super::leadership::not_leader;
use crate::access::{ApiCaller, CallerRole};
use crate::meta::access::{
    AccessChange, AccessState, GRACE_MS, MemberRecord, SharedToken, TokenGrant, TokenRecord, member_id,
    unknown_token_error,
};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::placement::{Tier, fits as matches_pattern};
use ef_proto::rpc::WorkerHello;
use ef_proto::wire::generated::control::SiteHello;
use ef_tls::{AccessToken, MemberRole};

const DAY_MS: u64 = 86_400_000;

/// Checks tokens and certificates against the cluster's records.
pub struct AccessControl<'a> {
    state: &'a AccessState,
    /// The tokens that `--access-secrets` stand for.
    shared_tokens: &'a [SharedToken],
}

impl<'a> AccessControl<'a> {
    pub fn new(state: &'a AccessState, shared_tokens: &'a [SharedToken]) -> AccessControl<'a> {
        AccessControl { state, shared_tokens }
    }

    /// The changes that record the shared secrets that are new. Each revokes the one that it replaces.
    pub fn list_changes_for_new_shared_tokens(&self, now: u64) -> Vec<AccessChange> {
        let mut changes = Vec::new();
        for SharedToken { id, hash, grants } in self.shared_tokens {
            if self.state.tokens.contains_key(id) {
                continue;
            }

            for old in self.state.tokens.values() {
                if AccessToken::is_shared_id(&old.id) && old.grants == *grants && !old.revoked {
                    changes.push(AccessChange::RevokeToken { id: old.id.clone() });
                }
            }

            changes.push(AccessChange::CreateToken(TokenRecord {
                id: id.clone(),
                hash: hash.clone(),
                grants: grants.clone(),
                created_by: "--access-secrets".into(),
                created_at_ms: now,
                expires_at_ms: 0, // never expires
                uses: 0,          // unlimited
                used: 0,
                revoked: false,
            }));
        }
        changes
    }

    /// Whether this token and its secret are on record, valid or not.
    pub fn is_known_token(&self, id: &str, secret_hash: &str) -> bool {
        self.state.tokens.get(id).is_some_and(|token| token.hash == secret_hash)
    }

    fn verify_token(&self, id: &str, secret_hash: &str, now: u64) -> Result<&'a TokenRecord, Error> {
        let Some(token) = self.state.tokens.get(id) else {
            // If this leader has only just proposed the token, the caller should try again.
            let is_proposed = self.shared_tokens.iter().any(|shared| shared.id == id);
            return Err(if is_proposed { not_leader() } else { unknown_token_error() });
        };

        token.check_token_is_usable(secret_hash, now)?;
        Ok(token)
    }

    /// Verifies a token and returns the caller that it belongs to.
    pub fn authenticate_token(&self, id: &str, secret_hash: &str, now: u64) -> Result<ApiCaller, Error> {
        match &self.verify_token(id, secret_hash, now)?.grants {
            TokenGrant::Call { name, level, jobs } => Ok(ApiCaller {
                right: CallerRole::Person(*level),
                jobs: jobs.clone(),
                proof: id.into(),
                ..ApiCaller::local(name)
            }),
            TokenGrant::Join { role, .. } => deny_access(format!(
                "token `{id}` only lets a {} join the cluster, and cannot be used for API calls",
                role.name()
            )),
        }
    }

    pub fn check_coordinator_join_token(&self, token: &str, secret_hash: &str, now: u64) -> Result<(), Error> {
        match self.verify_token(token, secret_hash, now)?.grants {
            TokenGrant::Join { role: MemberRole::Coordinator, .. } => Ok(()),
            _ => deny_access(format!(
                "token `{token}` does not let a coordinator join; `efctl token create --role coordinator` creates one"
            )),
        }
    }

    /// Needed for each request in a stream, because the caller's token may have been revoked since the stream began.
    pub fn check_caller_not_revoked(&self, caller: &ApiCaller) -> Result<(), Error> {
        let CallerRole::Person(_) = caller.right else { return Ok(()) };
        // A person's `proof` is the id of their token.
        match self.state.tokens.get(&caller.proof) {
            Some(token) if !token.revoked => Ok(()),
            _ => deny_access(format!("token `{}` has been revoked", caller.proof)),
        }
    }

    /// Checks the worker or site that a certificate names: it must not be revoked, and its key must be on record.
    pub fn check_member_certificate(&self, id: &str, key: Option<&str>) -> Result<(), Error> {
        let problem = match (self.state.members.get(id), key) {
            (Some(member), _) if member.revoked => "has been revoked",
            (None, Some(_)) => "is not a member; it needs a token to join",
            (Some(member), Some(key)) if !member.has_key(key) => "is now registered with another machine's key",
            _ => return Ok(()),
        };
        deny_access(format!("`{id}` {problem}"))
    }

    /// Checks that an enrolled worker has the tier, site and labels that its token granted, and is not revoked. A worker
    /// that never enrolled is local or has an externally issued certificate.
    pub fn check_worker_may_connect(&self, hello: &WorkerHello) -> Result<(), Error> {
        let id = member_id(MemberRole::Worker, &hello.worker.0);
        match self.state.members.get(&id) {
            None => Ok(()),
            Some(member) if member.revoked => deny_access(format!("`{id}` has been revoked")),
            Some(member) => member.check_place(hello.tier, &hello.site, &hello.labels),
        }
    }

    pub fn check_site_may_connect(&self, hello: &SiteHello, tier: Tier) -> Result<(), Error> {
        let name = &hello.site;
        match self.state.members.get(&member_id(MemberRole::Site, name)) {
            None => Ok(()),
            Some(member) if member.revoked => deny_access(format!("site `{name}` has been revoked")),
            Some(member) => member.check_place(tier, name, &hello.labels),
        }
    }

    /// Decides whether a worker or site gets a certificate. Returns the applicant's record with the tier and site that
    /// it is granted. One that has authenticated with its current certificate may switch to a new key.
    pub fn authorize_enrolment(
        &self,
        applicant: MemberRecord,
        secret_hash: &str,
        has_certificate: bool,
    ) -> Result<MemberRecord, Error> {
        let is_renewal = applicant.token.is_empty();
        let member = if is_renewal {
            self.authorize_certificate_renewal(applicant, has_certificate)?
        } else {
            self.authorize_join_with_token(applicant, secret_hash)?
        };

        self.state.check_enrol(&member)?;
        Ok(member)
    }

    fn authorize_certificate_renewal(
        &self,
        applicant: MemberRecord,
        has_certificate: bool,
    ) -> Result<MemberRecord, Error> {
        let now = applicant.issued_at_ms;
        let name = applicant.id();
        let Some(member) = self.state.members.get(&name) else {
            return deny_access(format!("there is no member `{name}`; it needs a token to join"));
        };

        let is_too_late_to_renew = member.expires_at_ms + GRACE_MS <= now;
        if is_too_late_to_renew && !self.is_site_invited_again(member, now) {
            return deny_access(format!(
                "the certificate of `{name}` expired too long ago; the machine needs a token to join again. The limit \
                 is {} days; `efctl why` at its coordinator shows the remedy",
                GRACE_MS / DAY_MS
            ));
        }

        if !has_certificate && !member.has_key(&applicant.key) {
            return deny_access(format!(
                "the cluster member `{name}` is registered with a different key; it needs a token to join again"
            ));
        }
        Ok(MemberRecord { tier: member.tier, site: member.site.clone(), labels: member.labels.clone(), ..applicant })
    }

    fn authorize_join_with_token(&self, applicant: MemberRecord, secret_hash: &str) -> Result<MemberRecord, Error> {
        let token = self.verify_token(&applicant.token, secret_hash, applicant.issued_at_ms)?;
        let is_site = applicant.role == MemberRole::Site;

        match &token.grants {
            TokenGrant::Join { site, .. } if is_site && !is_site_name_granted(site, &applicant.name) => {
                deny_access(format!("token `{}` is for the site `{site}`, not for `{}`", token.id, applicant.name))
            }
            TokenGrant::Join { role, tier, site, labels, .. } if *role == applicant.role => {
                Ok(MemberRecord { tier: *tier, site: site.clone(), labels: labels.clone(), ..applicant })
            }
            _ => deny_access(format!("token `{}` does not let a {} join the cluster", token.id, applicant.role.name())),
        }
    }

    /// Whether an admin has created a token for this very site since its certificate expired. The site's key is on
    /// record, so the token need not be brought to it.
    fn is_site_invited_again(&self, member: &MemberRecord, now: u64) -> bool {
        if member.role != MemberRole::Site {
            return false;
        }

        self.state.tokens.values().any(|token| {
            let TokenGrant::Join { role: MemberRole::Site, site, .. } = &token.grants else { return false };
            *site == member.name
                && token.created_at_ms > member.expires_at_ms
                && token.check_token_is_usable(&token.hash, now).is_ok()
        })
    }

    /// Whether a machine joins with a token under the name of a member that has another key.
    pub fn is_name_takeover(&self, applicant: &MemberRecord) -> bool {
        let member = self.state.members.get(&applicant.id());
        !applicant.token.is_empty() && member.is_some_and(|member| !member.revoked && member.key != applicant.key)
    }
}

/// A token without a pattern lets a site join under any name.
fn is_site_name_granted(pattern: &str, name: &str) -> bool {
    pattern.is_empty() || matches_pattern(pattern, name)
}

fn deny_access<T>(message: String) -> Result<T, Error> {
    Err(Error::new(ErrorCode::Denied, message))
}
