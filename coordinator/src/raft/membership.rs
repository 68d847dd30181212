//! Chooses the next change that brings a Raft group's members closer to the wanted ones. No I/O.

use crate::log::LogMembers;
use raft::prelude::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState};
use std::collections::BTreeSet;

/// Returns the change to propose. None if the members are the wanted ones.
pub fn next_change(current: &ConfState, wanted: &LogMembers) -> Option<ConfChangeV2> {
    if !current.voters_outgoing.is_empty() {
        // An empty change leaves the joint configuration. raft-rs can do this automatically, but not reliably across a
        // change of leader.
        return Some(ConfChangeV2::default());
    }

    if wanted.voters.is_empty() {
        return None;
    }

    let set = |nodes: &[u64]| nodes.iter().copied().collect::<BTreeSet<u64>>();
    let voters = set(&current.voters);
    let learners = set(&current.learners);
    let known = &voters | &learners;
    let kept = &wanted.voters | &wanted.learners;

    // Every node starts as a learner, so that it receives a snapshot before a majority depends on it.
    let steps = match &kept - &known {
        new if !new.is_empty() => vec![(ConfChangeType::AddLearnerNode, new)],
        _ => vec![(ConfChangeType::AddNode, &wanted.voters - &voters), (ConfChangeType::RemoveNode, &known - &kept)],
    };

    // Only a replacement needs a joint configuration. In that of a growing group, the old voters alone would still be
    // needed, although all nodes are listed as voters.
    let count = if voters.is_subset(&kept) { 1 } else { usize::MAX };
    let changes: Vec<ConfChangeSingle> = steps
        .into_iter()
        .flat_map(|(kind, nodes)| {
            nodes.into_iter().map(move |node_id| ConfChangeSingle { change_type: kind as i32, node_id })
        })
        .take(count)
        .collect();

    let transition = if changes.len() > 1 { ConfChangeTransition::Explicit } else { ConfChangeTransition::Auto };
    (!changes.is_empty()).then(|| ConfChangeV2 { transition: transition as i32, changes, context: Vec::new() })
}

/// The members of a configuration. In a joint configuration, the voters are those of both halves.
pub fn members(conf: &ConfState) -> LogMembers {
    let voters = conf.voters.iter().chain(&conf.voters_outgoing).copied().collect();
    LogMembers { voters, learners: conf.learners.iter().copied().collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};

    fn next(current: (&[u64], &[u64]), wanted: (&[u64], &[u64])) -> Vec<(ConfChangeType, u64)> {
        let current = ConfState { voters: current.0.into(), learners: current.1.into(), ..ConfState::default() };
        let [voters, learners] = [wanted.0, wanted.1].map(|nodes| nodes.iter().copied().collect());
        let changes = next_change(&current, &LogMembers { voters, learners }).map(|change| change.changes);
        changes.unwrap_or_default().iter().map(|change| (change.get_change_type(), change.node_id)).collect()
    }

    #[test]
    fn replacement_is_a_learner_first_and_is_then_swapped_in_one_change() {
        assert_eq!(next((&[1, 2, 3], &[]), (&[1, 2, 4], &[])), [(AddLearnerNode, 4)]);
        assert_eq!(next((&[1, 2, 3], &[4]), (&[1, 2, 3], &[4])), []);
        assert_eq!(next((&[1, 2, 3], &[4]), (&[1, 2, 4], &[])), [(AddNode, 4), (RemoveNode, 3)]);
        assert_eq!(next((&[1], &[2, 3]), (&[1, 2, 3], &[])), [(AddNode, 2)]);
        assert_eq!(next((&[1], &[]), (&[], &[])), [], "the last voter stays");
    }
}
