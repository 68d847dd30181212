//! A drain is accepted only if all regions of the worker fit on the others together. Each job here has two regions.

use super::script::{ScriptedCluster, plan};
use crate::leader::mailbox::LeaderRequest;
use crate::meta::JobState;
use ef_proto::error::ErrorCode;
use ef_proto::wire::generated::control::DrainWorkerRequest;

/// Drains `w1`, and returns whether that was accepted. Either way, all jobs must be running afterwards.
fn try_drain(cluster: &mut ScriptedCluster) -> bool {
    let request = cluster.ask(LeaderRequest::DrainWorker(DrainWorkerRequest { worker: "w1".into(), dry_run: false }));
    cluster.pass(2_000);

    let is_accepted = cluster.replies[&request].is_ok();
    if let Err(error) = &cluster.replies[&request] {
        assert_eq!(error.code, ErrorCode::Conflict);
        assert!(cluster.core.meta().cordoned.is_empty());
    }
    for job in cluster.core.meta().jobs.values() {
        assert_eq!(job.state, JobState::Running, "{:#?}", cluster.transcript);
    }
    assert_eq!(cluster.worker("w1").held.is_empty(), is_accepted);
    is_accepted
}

#[test]
fn two_regions_do_not_count_the_same_free_slot() {
    let mut cluster = ScriptedCluster::running("", 1, &[("w1", 2)]);
    cluster.start("w2", 1);
    assert!(!try_drain(&mut cluster));

    cluster.start("w3", 1);
    assert!(try_drain(&mut cluster));
}

#[test]
fn two_jobs_do_not_count_the_same_free_slot() {
    let mut cluster = ScriptedCluster::running("", 1, &[("w1", 4)]);
    cluster.submit("k", &plan("", 1, &[]));
    cluster.start("w2", 3);
    assert!(!try_drain(&mut cluster));

    cluster.start("w3", 1);
    assert!(try_drain(&mut cluster));
}

#[test]
fn moved_regions_reuse_their_slots_on_other_workers() {
    let mut cluster = ScriptedCluster::running("", 2, &[("w1", 4), ("w2", 4)]);
    cluster.submit("k", &plan("", 2, &[]));
    cluster.start("w3", 3);
    assert!(!try_drain(&mut cluster));

    cluster.start("w4", 1);
    assert!(try_drain(&mut cluster));
}
