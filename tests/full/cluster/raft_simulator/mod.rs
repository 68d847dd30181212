//! Three real Raft nodes under dropped, reordered and duplicated packets, partitions, power losses, torn writes, slow
//! syncs, frozen processes and replaced disks. Five clients read and write one register, which must be linearizable.
//!
//! `EDGEFLOW_SIM_HISTORIES` seeds are run, starting at `EDGEFLOW_SIM_FROM`.

mod disk;
mod node;
mod world;

use ef_tests::seed::read_number;
use std::panic::catch_unwind;
use world::{ReplicationBug, ReplicationStats, ReplicationWorld};

/// Maximum number of seeds to try for a deliberate bug.
const SEEDS_TO_FIND: u64 = 3_000;

#[test]
fn replicated_register_is_linearizable_with_every_seed() {
    let (from, seeds) =
        (read_number("EDGEFLOW_SIM_FROM").unwrap_or(1), read_number("EDGEFLOW_SIM_HISTORIES").unwrap_or(500));
    let mut total = ReplicationStats::default();
    for seed in from..from + seeds {
        let outcome = catch_unwind(|| ReplicationWorld::run(seed, None)).unwrap_or_else(|_| Err("a panic".into()));
        let stats = outcome.unwrap_or_else(|message| panic!("EDGEFLOW_SIM_FROM={seed}: {message}"));
        (total.operations, total.terms) = (total.operations + stats.operations, total.terms + stats.terms);
        (total.replaced, total.snapshots) = (total.replaced + stats.replaced, total.snapshots + stats.snapshots);
    }
    println!("{seeds} histories from seed {from}: {total:?}");
    let is_eventful = total.operations > 20 * seeds && total.terms > 2 * seeds && total.replaced * 4 > seeds;
    assert!(seeds < 100 || is_eventful, "too little happens: {total:?}");
}

#[test]
fn same_seed_gives_the_same_replicated_history() {
    (1..10).for_each(|seed| assert_eq!(ReplicationWorld::run(seed, None), ReplicationWorld::run(seed, None)));
}

#[test]
fn planted_replication_bugs_are_found() {
    for (bug, anomalies) in [
        (ReplicationBug::ReadWithoutConfirmation, &["not linearizable"][..]),
        (ReplicationBug::LyingFsync, &["not linearizable", "disagree"]),
        (ReplicationBug::ReusedId, &["not linearizable", "disagree"]),
        (ReplicationBug::ProposalWithoutTerm, &["outdated state"]),
    ] {
        // A panic of raft-rs, or a cluster that never recovers, does not count: the data must be found wrong.
        let is_found = |seed: &u64| match catch_unwind(|| ReplicationWorld::run(*seed, Some(bug))) {
            Ok(Err(message)) => anomalies.iter().any(|anomaly| message.contains(anomaly)),
            _ => false,
        };
        let seed = (1..SEEDS_TO_FIND).find(is_found).unwrap_or_else(|| panic!("{bug:?} is not found"));
        println!("{bug:?} is found by seed {seed}");
    }
}
