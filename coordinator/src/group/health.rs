//! The health that each coordinator reports to its peers, and whether it is fit to lead.

use super::{GroupMember, lock};
use crate::group_summary::{STORE_FAILURES_MAX, describe_fault};
use ef_proto::wire::generated::control::CoordinatorHealth;
use std::sync::atomic::Ordering;

impl GroupMember {
    pub(super) fn measure_health(&self) -> CoordinatorHealth {
        let disk = ef_store::space(&self.parts.data_dir);
        let security = self.parts.security.as_ref();
        let validity =
            security.map(|security| security.current.get().credentials.read_validity_ms()).unwrap_or_default();

        CoordinatorHealth {
            disk_free_bytes: ef_store::writable(&self.parts.data_dir).unwrap_or(0),
            disk_size_bytes: disk.map_or(0, |disk| disk.total),
            certificate_issued_at_ms: validity.0,
            certificate_expires_at_ms: validity.1,
            store_failures: self.store_failures.load(Ordering::Relaxed),
        }
    }

    /// The voter that is furthest along among those that are healthy and reach the state store.
    pub(super) fn choose_successor(&self) -> Option<u64> {
        let voters = self.parts.raft.status.borrow().members.voters.clone();
        let now_ms = (self.parts.clocks.wall)();
        let peers = lock(&self.peers);

        let reachable = peers.iter().filter(|(node, peer)| voters.contains(node) && peer.is_reachable);
        let fit = reachable.filter(|(_, peer)| {
            peer.health().is_some_and(|health| health.store_failures == 0 && describe_fault(&health, now_ms).is_none())
        });
        fit.min_by_key(|(_, peer)| peer.behind).map(|(node, _)| *node)
    }

    /// Hands the leadership over if this coordinator cannot do a leader's work, and another one can.
    pub(super) fn hand_over_if_unfit(&self) {
        if self.replica().leading.is_none() {
            return;
        }
        let health = self.measure_health();
        let store_fault = (health.store_failures >= STORE_FAILURES_MAX).then_some("it cannot reach the state store");
        let fault = describe_fault(&health, (self.parts.clocks.wall)()).or(store_fault);

        if let (Some(fault), Some(successor)) = (fault, self.choose_successor()) {
            tracing::warn!("this coordinator hands the leadership over, because {fault}");
            self.parts.raft.transfer_leadership(Some(successor));
        }
    }
}
