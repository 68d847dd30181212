//! Tokens and members (enrolled workers and sites) as stored in the replicated log, with only hashes of secrets and
//! keys. The enrolment rules are
//! here because they must hold in log order: if two machines race for a token's last use, the winner is decided when
//! the commands are applied.

use crate::access::UserRole;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::placement::{Tier, fits};
use ef_proto::status::CredentialStatus;
use ef_tls::MemberRole;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How long after its expiry a certificate can still be renewed with its key.
pub const GRACE_MS: u64 = 180 * 24 * 3_600_000;
/// How long a token that can no longer be used stays listed.
const TOKEN_SHOWN_MS: u64 = 30 * 24 * 3_600_000;
/// Maximum number of enrolled workers and sites, and also of access tokens. Each adds a few hundred bytes to every
/// snapshot of the replicated state.
const KEPT_MAX: usize = 20_000;

/// The replicated access control state: tokens, and the workers and sites that have enrolled.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AccessState {
    pub tokens: BTreeMap<String, TokenRecord>,
    /// The enrolled workers and sites, keyed by role and name, such as `worker/w1`.
    pub members: BTreeMap<String, MemberRecord>,
    /// The certificate authority since its last root rotation. Each coordinator keeps its own copy in its data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<SealedAuthority>,
}

/// The certificate authority with its private keys, encrypted with the cluster key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedAuthority {
    /// Grows with each step of a root rotation.
    pub revision: u32,
    pub sealed: String,
}

/// An access token as stored in the replicated state, with only the hash of its secret.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TokenRecord {
    pub id: String,
    /// SHA-256 of the token's secret.
    pub hash: String,
    pub grants: TokenGrant,
    pub created_by: String,
    pub created_at_ms: u64,
    /// Expiry time. 0 means that the token never expires.
    pub expires_at_ms: u64,
    /// How many machines may join with this token. 0 means unlimited.
    pub uses: u32,
    pub used: u32,
    #[serde(default)]
    pub revoked: bool,
}

/// The token that a shared secret stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedToken {
    pub id: String,
    pub hash: String,
    pub grants: TokenGrant,
}

/// The permission that a token grants: joining as a machine, or calling the API as a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TokenGrant {
    Join {
        role: MemberRole,
        tier: Option<Tier>,
        /// The pattern of site names that a machine may join under with this token. Empty allows any site.
        site: String,
        /// Whether a machine may take over the name of a member that is not connected, as after a lost disk.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        takeover: bool,
        /// Labels that the machine must have.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        labels: BTreeMap<String, String>,
    },
    Call {
        name: String,
        level: UserRole,
        jobs: Vec<String>,
    },
}

/// The replicated record of a worker or site that has a certificate of the cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberRecord {
    pub role: MemberRole,
    pub name: String,
    pub tier: Option<Tier>,
    pub site: String,
    /// The labels that its join token has fixed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// SHA-256 of the member's public key.
    pub key: String,
    /// Hash of the key that the machine used when it requested its current certificate. It stays valid because the
    /// machine keeps using it if the response is lost.
    #[serde(default)]
    pub previous_key: String,
    /// The root certificate that signed the member's certificate.
    pub root: String,
    pub issued_at_ms: u64,
    pub expires_at_ms: u64,
    /// The token with which the member joined.
    pub token: String,
    #[serde(default)]
    pub revoked: bool,
}

/// A replicated change to the tokens, the enrolled machines or the root certificate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AccessChange {
    CreateToken(TokenRecord),
    RevokeToken {
        id: String,
    },
    /// Records a member with its new certificate, either the first or a renewal.
    Enrol(MemberRecord),
    RevokeMember(MemberRecord),
    /// This root certificate signs all certificates from now on.
    Root {
        id: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        authority: Option<SealedAuthority>,
    },
}

impl AccessChange {
    /// See [`super::MetaCommand::feature_level`].
    pub fn feature_level(&self) -> u32 {
        match self {
            // The previous release would admit machines with any labels.
            AccessChange::CreateToken(TokenRecord { grants: TokenGrant::Join { labels, .. }, .. })
                if !labels.is_empty() =>
            {
                4
            }
            _ => 0,
        }
    }
}

impl MemberRecord {
    pub fn id(&self) -> String {
        member_id(self.role, &self.name)
    }

    /// Creates the record that revokes a worker or site with an externally issued certificate, whose expiry is unknown.
    pub fn revoked(role: MemberRole, name: String, now_ms: u64) -> MemberRecord {
        MemberRecord {
            role,
            name,
            tier: None,
            site: String::new(),
            labels: BTreeMap::new(),
            key: String::new(),
            previous_key: String::new(),
            root: String::new(),
            issued_at_ms: now_ms,
            expires_at_ms: u64::MAX,
            token: String::new(),
            revoked: true,
        }
    }

    pub fn has_key(&self, key: &str) -> bool {
        self.key == key || self.previous_key == key
    }

    /// Whether no certificate or key can authenticate this member any more.
    fn is_over(&self, now_ms: u64) -> bool {
        let grace = if self.revoked { 0 } else { GRACE_MS };
        self.expires_at_ms.saturating_add(grace) <= now_ms
    }

    /// Rejects a worker or site that reports a tier, site name or label other than the one granted by its join token.
    pub fn check_place(&self, tier: Tier, site: &str, labels: &BTreeMap<String, String>) -> Result<(), Error> {
        let wrong = |what: &str, found: &dyn std::fmt::Display, granted: &dyn std::fmt::Display| {
            let message = format!(
                "`{}` joined for the {what} `{granted}`, but reports that it is in `{found}`; a member may \
                 only be in the {what} that its join token grants",
                self.name
            );
            Err(Error::new(ErrorCode::Denied, message))
        };

        match self.tier {
            Some(granted) if granted != tier => return wrong("tier", &tier, &granted),
            _ => {}
        }

        if !self.site.is_empty() && !fits(&self.site, site) {
            return wrong("site", &site, &self.site);
        }

        if let Some((key, value)) = self.labels.iter().find(|(key, value)| labels.get(*key) != Some(value)) {
            return Err(denied(format!(
                "the join token of `{}` fixes the label {key}={value}, which it does not report; restart it, or \
                 give it --label {key}={value} if it runs an earlier release",
                self.name
            )));
        }
        Ok(())
    }
}

pub fn member_id(role: MemberRole, name: &str) -> String {
    format!("{}/{name}", role.name())
}

fn denied(message: String) -> Error {
    Error::new(ErrorCode::Denied, message)
}

impl TokenRecord {
    /// Checks that the token is usable. A wrong secret gives the same error as an unknown id.
    pub fn check_token_is_usable(&self, hash: &str, now_ms: u64) -> Result<(), Error> {
        if self.hash != hash {
            return Err(unknown_token_error());
        }

        if self.revoked {
            let holder = match &self.grants {
                TokenGrant::Call { name, .. } => format!("; it belonged to `{name}`"),
                TokenGrant::Join { .. } => String::new(),
            };
            return Err(denied(format!("token `{}` has been revoked{holder}", self.id)));
        }

        if self.expires_at_ms != 0 && self.expires_at_ms <= now_ms {
            return Err(denied(format!("token `{}` has expired; `efctl token create` makes another one", self.id)));
        }
        Ok(())
    }

    /// Whether the token is unusable and old enough to be dropped from the list.
    fn is_over(&self, now_ms: u64) -> bool {
        self.state(now_ms) != CredentialStatus::Valid.name() && self.created_at_ms + TOKEN_SHOWN_MS < now_ms
    }

    pub fn is_used_up(&self) -> bool {
        self.uses != 0 && self.used >= self.uses
    }

    pub fn state(&self, now_ms: u64) -> &'static str {
        match self {
            TokenRecord { revoked: true, .. } => CredentialStatus::Revoked.name(),
            TokenRecord { expires_at_ms: 1.., .. } if self.expires_at_ms <= now_ms => CredentialStatus::Expired.name(),
            _ if self.is_used_up() => CredentialStatus::Used.name(),
            _ => CredentialStatus::Valid.name(),
        }
    }
}

pub fn unknown_token_error() -> Error {
    denied("this token is not known here".into())
}

impl AccessState {
    pub fn is_empty(&self) -> bool {
        self == &AccessState::default()
    }

    /// Checks whether a machine may get this certificate. A member may ask again with the same key, because the
    /// response may have been lost or it may have been given a new token.
    pub fn check_enrol(&self, member: &MemberRecord) -> Result<(), Error> {
        let id = member.id();
        let known = self.members.get(&id);
        if member.token.is_empty() {
            return match known {
                None => Err(denied(format!("there is no member `{id}`; it needs a token to join"))),
                Some(known) if known.revoked => Err(denied(format!("`{id}` has been revoked"))),
                Some(_) => Ok(()),
            };
        }

        if known.is_some_and(|known| known.key == member.key && !known.revoked) {
            return Ok(());
        }

        let token = self.tokens.get(&member.token);
        // A token replaces only members of the tier, sites and labels that it is for.
        let replaces = |known: &MemberRecord| {
            token.is_some_and(|token| matches!(token.grants, TokenGrant::Join { takeover: true, .. }))
                && (known.tier, &known.site, &known.labels) == (member.tier, &member.site, &member.labels)
        };

        if let Some(known) = known
            && !known.revoked
            && !replaces(known)
            && known.expires_at_ms + GRACE_MS > member.issued_at_ms
        {
            let role = member.role.name();
            let name = &member.name;
            let message = format!(
                "there is a {role} `{name}` already; `efctl delete member --role {role} {name}` frees the name, or \
                 use a token that was created with --takeover"
            );
            return Err(Error::new(ErrorCode::Conflict, message));
        }

        let token = token.ok_or_else(unknown_token_error)?;
        if token.is_used_up() {
            return Err(denied(format!("token `{}` has been used up", token.id)));
        }

        let now = member.issued_at_ms;
        if self.members.values().filter(|known| !known.is_over(now)).count() >= KEPT_MAX {
            return Err(Error::new(
                ErrorCode::Conflict,
                format!("the cluster already has the maximum of {KEPT_MAX} members"),
            ));
        }
        Ok(())
    }

    pub fn check_token(&self, now_ms: u64) -> Result<(), Error> {
        if self.tokens.values().filter(|token| !token.is_over(now_ms)).count() < KEPT_MAX {
            Ok(())
        } else {
            Err(Error::new(ErrorCode::Conflict, format!("the cluster already has the maximum of {KEPT_MAX} tokens")))
        }
    }

    pub fn apply(&mut self, change: AccessChange) {
        match change {
            AccessChange::CreateToken(token) => {
                let now = token.created_at_ms;
                self.tokens.retain(|_, old| !old.is_over(now));
                self.tokens.insert(token.id.clone(), token);
            }
            AccessChange::RevokeToken { id } => {
                if let Some(token) = self.tokens.get_mut(&id) {
                    token.revoked = true;
                }
            }
            AccessChange::Enrol(member) => self.enrol(member),
            AccessChange::RevokeMember(member) => {
                let known = self.members.entry(member.id()).or_insert(member);
                known.revoked = true;
            }
            // Two concurrent root rotations have the same revision, so the replicated state keeps only the first.
            AccessChange::Root { authority, .. } => {
                let revision = |authority: &Option<SealedAuthority>| authority.as_ref().map(|it| it.revision);
                if revision(&authority) > revision(&self.authority) {
                    self.authority = authority;
                }
            }
        }
    }

    fn enrol(&mut self, mut member: MemberRecord) {
        if self.check_enrol(&member).is_err() {
            return;
        }

        let now = member.issued_at_ms;
        self.members.retain(|_, old| !old.is_over(now));
        let known = self.members.get(&member.id()).filter(|known| !known.revoked);
        match known {
            Some(known) if member.token.is_empty() => member.token = known.token.clone(),
            Some(known) if known.key == member.key => {}
            _ => {
                if let Some(token) = self.tokens.get_mut(&member.token) {
                    token.used += 1;
                }
            }
        }
        self.members.insert(member.id(), member);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    use std::collections::{BTreeSet, VecDeque};

    const DAY: u64 = 24 * 3_600_000;

    fn token(id: &str, uses: u32) -> TokenRecord {
        TokenRecord {
            id: id.into(),
            hash: format!("hash of {id}"),
            grants: TokenGrant::Join {
                role: MemberRole::Worker,
                tier: None,
                site: String::new(),
                takeover: false,
                labels: BTreeMap::new(),
            },
            created_by: "anna".into(),
            created_at_ms: 0,
            expires_at_ms: DAY,
            uses,
            used: 0,
            revoked: false,
        }
    }

    fn member(name: &str, key: &str, token: &str, now: u64) -> MemberRecord {
        MemberRecord {
            role: MemberRole::Worker,
            name: name.into(),
            tier: Some(Tier::Gateway),
            site: "plant-a/*".into(),
            labels: [("plant".into(), "a".into())].into(),
            key: key.into(),
            previous_key: String::new(),
            root: "r1".into(),
            issued_at_ms: now,
            expires_at_ms: now + 7 * DAY,
            token: token.into(),
            revoked: false,
        }
    }

    #[test]
    fn single_use_token_admits_one_machine_however_often_it_asks() {
        let mut access = AccessState::default();
        access.apply(AccessChange::CreateToken(token("t", 1)));
        let first = member("w1", "k1", "t", 0);
        for _ in 0..3 {
            assert_eq!(access.check_enrol(&first), Ok(()));
            access.apply(AccessChange::Enrol(first.clone()));
        }
        // Two machines race to join: the leader accepted both requests before either was applied.
        access.apply(AccessChange::Enrol(member("w2", "k2", "t", 0)));
        assert_eq!((access.members.len(), access.tokens["t"].used, access.tokens["t"].state(0)), (1, 1, "USED"));
        assert!(access.check_enrol(&member("w1", "k2", "t", 0)).is_err(), "another machine of the same name");
    }

    /// A join token's last use admits only one machine, even if the leader fails and loses accepted requests, which the
    /// machines then retry.
    #[test]
    fn last_use_of_a_token_admits_one_machine_across_leader_changes() {
        for seed in 0..1000 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let mut access = AccessState::default();
            access.apply(AccessChange::CreateToken(token("t", 1)));
            let mut decided: VecDeque<MemberRecord> = VecDeque::new();
            let mut answered = BTreeSet::new();
            for _ in 0..40 {
                match rng.random_range(0..10) {
                    // Simulate a leader change, which silently loses the join requests that were accepted but not committed.
                    0 => decided.truncate(rng.random_range(0..=decided.len())),
                    1..=5 => {
                        let name = ["w1", "w2", "w3"][rng.random_range(0..3)];
                        let wish = member(name, &format!("key of {name}"), "t", 0);
                        if access.check_enrol(&wish).is_ok() {
                            decided.push_back(wish);
                        }
                    }
                    _ => {
                        let Some(next) = decided.pop_front() else { continue };
                        let taken = access.check_enrol(&next).is_ok();
                        access.apply(AccessChange::Enrol(next.clone()));
                        if taken {
                            answered.insert(next.name);
                        }
                    }
                }
            }
            assert!(answered.len() <= 1 && access.members.len() == answered.len(), "seed {seed}: {answered:?}");
            assert_eq!(access.tokens["t"].used as usize, answered.len(), "seed {seed}");
        }
    }

    #[test]
    fn member_renews_for_half_a_year_after_its_certificate_has_ended_unless_revoked() {
        let mut access = AccessState::default();
        access.apply(AccessChange::CreateToken(token("t", 0)));
        access.apply(AccessChange::Enrol(member("w1", "k1", "t", 0)));
        let late = member("w1", "k1", "", 67 * DAY);
        assert_eq!(access.check_enrol(&late), Ok(()));
        access.apply(AccessChange::Enrol(late.clone()));
        assert_eq!(access.members["worker/w1"].token, "t");
        access.apply(AccessChange::RevokeMember(access.members["worker/w1"].clone()));
        let error = access.check_enrol(&late).expect_err("revoked");
        assert!(error.code == ErrorCode::Denied && error.message.contains("revoked"), "{error}");
        access.apply(AccessChange::Enrol(late));
        assert!(access.members["worker/w1"].revoked);
        // The revoked member's name is free for another machine with a token.
        access.apply(AccessChange::Enrol(member("w1", "k9", "t", 70 * DAY)));
        assert!(!access.members["worker/w1"].has_key("k1"), "the old machine is not taken for the new one");
        assert!(!access.members["worker/w1"].revoked && access.tokens["t"].used == 2);
        // A machine whose certificate has been expired for longer than the renewal grace period is forgotten.
        access.apply(AccessChange::Enrol(member("w2", "k3", "t", 300 * DAY)));
        assert!(!access.members.contains_key("worker/w1"));
    }

    #[test]
    fn machine_is_bound_to_the_tier_site_and_labels_of_its_token() {
        let member = member("w1", "k1", "t", 0);
        let labels = |plant: &str| [("plant".to_string(), plant.to_string()), ("line".into(), "3".into())].into();
        assert_eq!(member.check_place(Tier::Gateway, "plant-a/line-3", &labels("a")), Ok(()));
        assert!(member.check_place(Tier::Cloud, "plant-a/line-3", &labels("a")).is_err());
        assert!(member.check_place(Tier::Gateway, "plant-b", &labels("a")).is_err());
        assert!(member.check_place(Tier::Gateway, "plant-a/line-3", &labels("b")).is_err());
        assert!(member.check_place(Tier::Gateway, "plant-a/line-3", &BTreeMap::new()).is_err());
    }

    #[test]
    fn token_is_known_by_its_secret_alone() {
        let mut token = token("t", 1);
        assert_eq!(token.check_token_is_usable("hash of t", 0), Ok(()));
        assert_eq!(token.check_token_is_usable("hash of u", 0), Err(unknown_token_error()));
        assert!(token.check_token_is_usable("hash of t", DAY).is_err_and(|e| e.message.contains("expired")));
        token.revoked = true;
        assert!(token.check_token_is_usable("hash of t", 0).is_err_and(|e| e.message.contains("revoked")));
    }
}
