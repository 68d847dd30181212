//! The leader's duties towards the other coordinators: it promotes learners, forgets those that have left, and records
//! new addresses and versions. No I/O.

use super::listing::{BEHIND_MAX, GroupFacts};
use crate::meta::group::{CoordinatorProcess, CoordinatorRecord, CoordinatorRole, GroupChange};
use ef_proto::wire::generated::peers::PeerStatus;

/// The description of a coordinator's process, from its address and its status.
pub fn process_of(address: String, status: &PeerStatus) -> CoordinatorProcess {
    CoordinatorProcess {
        address,
        version: status.version.clone(),
        feature_level: status.feature_level,
        hosts: status.hosts.clone(),
    }
}

/// The next change that the leader should propose. `may_promote` is false while a new voter could not take over.
pub fn next_change(facts: &GroupFacts<'_>, may_promote: bool) -> Option<GroupChange> {
    let members = &facts.raft.members;
    let due = |(&node, record): (&u64, &CoordinatorRecord)| {
        let peer = facts.peers.get(&node).filter(|peer| peer.is_reachable);
        let heard = peer.and_then(|peer| Some((peer, peer.status.as_ref()?)));
        let address = peer.and_then(|peer| peer.address.clone()).unwrap_or_else(|| record.process.address.clone());
        let running =
            if node == facts.node { Some(facts.process.clone()) } else { heard.map(|(_, it)| process_of(address, it)) };
        let has_caught_up = heard
            .is_some_and(|(peer, status)| status.applied > 0 && peer.behind <= BEHIND_MAX && !status.lacks_audit_lines);

        match record.role {
            CoordinatorRole::Leaving if !members.voters.contains(&node) && !members.learners.contains(&node) => {
                Some(GroupChange::Retire { node })
            }
            CoordinatorRole::Learner if may_promote && has_caught_up => {
                Some(GroupChange::PromoteCoordinator { node, name: record.name.clone() })
            }
            _ => running
                .filter(|process| *process != record.process)
                .map(|process| GroupChange::Update { node, process }),
        }
    };
    facts.group.members.iter().find_map(due)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::peers::PeerState;
    use crate::meta::group::CoordinatorGroup;
    use crate::raft::{LogMembers, RaftStatus};

    /// The leader's next change, if its only peer has this role and status, and is a Raft member or not.
    fn next(role: CoordinatorRole, status: PeerStatus, is_member: bool) -> Option<GroupChange> {
        let process = CoordinatorProcess::default();
        let record =
            |role| CoordinatorRecord { name: "b".into(), role, secret_hash: String::new(), process: process.clone() };
        let members = [(1, record(CoordinatorRole::Voter)), (2, record(role))].into();
        let group = CoordinatorGroup { members, ..CoordinatorGroup::default() };
        let members = LogMembers { voters: [1].into(), learners: is_member.then_some(2).into_iter().collect() };
        let mut peer = PeerState::default();
        (peer.is_reachable, peer.status) = (true, Some(status));
        let (raft, peers) = (RaftStatus { members, ..RaftStatus::default() }, [(2, peer)].into());
        next_change(
            &GroupFacts {
                node: 1,
                name: "a",
                process: &process,
                group: &group,
                raft: &raft,
                peers: &peers,
                health: None,
            },
            true,
        )
    }

    #[test]
    fn learner_is_promoted_once_it_has_the_state_and_the_audit_log() {
        let caught_up = PeerStatus { applied: 9, ..PeerStatus::default() };
        let promoted = |status| next(CoordinatorRole::Learner, status, true).is_some();
        assert!(
            !promoted(PeerStatus::default()) && !promoted(PeerStatus { lacks_audit_lines: true, ..caught_up.clone() })
        );
        assert!(promoted(caught_up));
    }

    #[test]
    fn leaving_coordinator_is_retired_only_after_raft_has_removed_it() {
        assert_eq!(next(CoordinatorRole::Leaving, PeerStatus::default(), true), None);
        assert_eq!(next(CoordinatorRole::Leaving, PeerStatus::default(), false), Some(GroupChange::Retire { node: 2 }));
    }
}
