//! Converts tokens and members (workers and sites with a certificate) to their API representation.

use super::ClusterView;
use crate::meta::access::{MemberRecord, TokenGrant, TokenRecord};
use ef_proto::placement::Tier;
use ef_proto::wire::generated::access::{Member, Token};

impl ClusterView<'_> {
    pub fn list_tokens(&self, now: u64) -> Vec<Token> {
        let mut tokens: Vec<&TokenRecord> = self.meta.access.tokens.values().collect();
        tokens.sort_by_key(|token| (token.created_at_ms, &token.id));
        tokens.into_iter().map(|token| token_to_wire(token, now)).collect()
    }

    pub fn list_members(&self, now: u64) -> Vec<Member> {
        self.meta.access.members.values().map(|member| member_to_wire(member, now)).collect()
    }
}

pub fn token_to_wire(record: &TokenRecord, now: u64) -> Token {
    let mut token = Token {
        id: record.id.clone(),
        uses_left: record.uses.saturating_sub(record.used),
        used: record.used,
        created_at_ms: record.created_at_ms,
        expires_at_ms: record.expires_at_ms,
        created_by: record.created_by.clone(),
        state: record.state(now).into(),
        ..Token::default()
    };

    match &record.grants {
        TokenGrant::Join { role, tier, site, takeover, labels } => {
            token.labels = labels.clone();
            token.takeover = *takeover;
            token.role = role.name().into();
            token.tier = tier.map_or("", Tier::name).into();
            token.site = site.clone();
        }
        TokenGrant::Call { name, level, jobs } => {
            token.role = level.name().into();
            token.name = name.clone();
            token.jobs = jobs.clone();
        }
    }
    token
}

pub fn member_to_wire(member: &MemberRecord, now: u64) -> Member {
    let state = if member.revoked {
        "REVOKED"
    } else if member.expires_at_ms <= now {
        "EXPIRED"
    } else {
        "VALID"
    };

    Member {
        role: member.role.name().into(),
        name: member.name.clone(),
        tier: member.tier.map_or("", Tier::name).into(),
        site: member.site.clone(),
        issued_at_ms: member.issued_at_ms,
        expires_at_ms: member.expires_at_ms,
        state: state.into(),
        root: member.root.clone(),
        labels: member.labels.clone(),
    }
}
