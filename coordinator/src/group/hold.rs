//! Ends the suspension of a copied data directory's credentials where they need no confirmation: if there are none, or
//! if this coordinator follows a leader whose credentials are valid.

use super::{GroupMember, lock};
use crate::restore_hold::HOLD_REASON;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub async fn run(member: Arc<GroupMember>) {
    let mut has_warned = false;
    while member.parts.hold.is_active() {
        let is_leading = member.replica().leading.is_some();
        let is_needed =
            if is_leading { has_credentials(&member).await } else { Some(!follows_confirmed_leader(&member)) };

        if is_needed == Some(false) {
            if let Err(error) = member.parts.hold.release() {
                return tracing::error!(%error, "tokens and certificates stay suspended");
            }
        } else if is_needed.is_some() && is_leading && !std::mem::replace(&mut has_warned, true) {
            tracing::warn!("{HOLD_REASON}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// None if this coordinator is no longer the leader. The cluster has no record of externally issued certificates.
async fn has_credentials(member: &GroupMember) -> Option<bool> {
    let access = member.parts.leader.get_metadata().await.ok()?.access;
    let has_token = access.tokens.values().any(|token| !token.revoked);
    let has_member = access.members.values().any(|member| !member.revoked);
    Some(has_token || has_member || member.parts.settings.has_certificate_files)
}

fn follows_confirmed_leader(member: &GroupMember) -> bool {
    let leader = member.parts.raft.status.borrow().leader;
    let peers = lock(&member.peers);
    let status = leader.and_then(|leader| peers.get(&leader)?.status.as_ref());
    status.is_some_and(|status| status.leading_term > 0 && !status.suspends_credentials)
}
