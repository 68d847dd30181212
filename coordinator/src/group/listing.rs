//! Lists the coordinators as one of them sees them. No I/O.

use super::peers::PeerTable;
use crate::group_summary::{CATCHING_UP, FOLLOWER, LEADER, LEARNER, READY, UNHEALTHY, UNREACHABLE, describe_fault};
use crate::meta::group::{CoordinatorGroup, CoordinatorProcess};
use crate::raft::RaftStatus;
use ef_proto::wire::generated::control::{Coordinator, CoordinatorHealth, ListCoordinatorsResponse};

/// A coordinator that has not applied more committed entries than this is still catching up.
pub const BEHIND_MAX: u64 = 1000;

/// One coordinator's knowledge of its cluster.
pub struct GroupFacts<'a> {
    pub node: u64,
    pub name: &'a str,
    pub process: &'a CoordinatorProcess,
    pub group: &'a CoordinatorGroup,
    pub raft: &'a RaftStatus,
    pub peers: &'a PeerTable,
    pub health: Option<CoordinatorHealth>,
}

impl GroupFacts<'_> {
    pub fn listing(&self, now_ms: u64) -> ListCoordinatorsResponse {
        let voters = &self.raft.members.voters;
        let peers = self.group.members.iter().filter(|(node, _)| **node != self.node);
        let peers = peers.map(|(node, record)| (*node, record.name.as_str(), &record.process));
        let listed = |(node, name, process): (u64, &str, &CoordinatorProcess)| {
            let peer = self.peers.get(&node).cloned().unwrap_or_default();
            let health = if node == self.node { self.health } else { peer.health() };
            let fault = health.and_then(|health| describe_fault(&health, now_ms));
            let (is_reachable, behind, seen_at_ms, applied) = if node == self.node {
                (true, self.own_behind(), now_ms, self.raft.applied)
            } else {
                (peer.is_reachable, peer.behind, peer.seen_at_ms, peer.status.map_or(0, |status| status.applied))
            };
            let (state, behind) = match is_reachable {
                false => (UNREACHABLE, self.raft.committed.saturating_sub(applied)),
                true if fault.is_some() => (UNHEALTHY, behind),
                true if behind > BEHIND_MAX || (applied == 0 && voters.len() != 1) => (CATCHING_UP, behind),
                true => (READY, behind),
            };

            let role = if self.raft.leader == Some(node) {
                LEADER
            } else if voters.contains(&node) {
                FOLLOWER
            } else {
                LEARNER
            };

            let CoordinatorProcess { address, version, feature_level, .. } = process.clone();
            Coordinator {
                name: name.into(),
                role: role.into(),
                state: state.into(),
                reason: if is_reachable { fault.unwrap_or_default().into() } else { peer.failure },
                health,
                behind,
                version,
                seen_at_ms,
                address,
                feature_level,
            }
        };

        let mut coordinators: Vec<Coordinator> =
            peers.chain([(self.node, self.name, self.process)]).map(listed).collect();
        coordinators.sort_by(|a, b| a.name.cmp(&b.name));
        let running = coordinators
            .iter()
            .filter(|it| it.role != LEARNER && ![UNREACHABLE, UNHEALTHY].contains(&it.state.as_str()))
            .count();
        ListCoordinatorsResponse {
            leader: coordinators.iter().find(|it| it.role == LEADER).map(|it| it.name.clone()).unwrap_or_default(),
            tolerated_failures: running.saturating_sub(voters.len() / 2 + 1) as u32,
            answered_by: self.name.into(),
            coordinators,
        }
    }

    fn own_behind(&self) -> u64 {
        let known = self.peers.values().filter_map(|peer| Some(peer.status.as_ref()?.committed));
        known.fold(self.raft.committed, u64::max).saturating_sub(self.raft.applied)
    }
}
