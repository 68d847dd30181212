//! Planned moves cost no restart: a worker's graceful shutdown, and prefetching state before a change.

use super::script::{COUNTS, ScriptedCluster, plan};
use crate::leader::mailbox::LeaderRequest;
use crate::meta::JobState;
use ef_proto::ids::{Epoch, JobId};
use ef_proto::rpc::WorkerMessage;
use ef_proto::wire::generated::control::{DrainWorkerRequest, RescaleJobRequest};

const SETTINGS: &str = "SET 'restart-strategy.type' = 'none'; SET 'execution.checkpointing.interval' = '1 s';";
const SHUTS_DOWN: WorkerMessage = WorkerMessage::ShuttingDown { within_ms: 20_000 };

/// A job with RocksDB files on `w1`, and the idle worker `w2`.
fn with_state(parallelism: u32) -> ScriptedCluster {
    let mut cluster = ScriptedCluster::running(SETTINGS, parallelism, &[("w1", 2 * parallelism)]);
    cluster.worker("w1").has_files = true;
    cluster.start("w2", 8);
    cluster.pass(1_500);
    cluster.forget();
    cluster
}

fn newest(cluster: &ScriptedCluster) -> Epoch {
    cluster.job("j").latest_checkpoint().expect("a checkpoint").epoch
}

fn prefetched(epoch: Epoch) -> WorkerMessage {
    WorkerMessage::Prefetched { job: JobId("j".into()), epoch }
}

fn drain(cluster: &mut ScriptedCluster) {
    cluster.ask(LeaderRequest::DrainWorker(DrainWorkerRequest { worker: "w1".into(), dry_run: false }));
}

fn outcome(cluster: &ScriptedCluster) -> (JobState, u32, String) {
    (cluster.job("j").state, cluster.job("j").restarts, cluster.places(COUNTS).into_iter().collect())
}

#[test]
fn shutdown_moves_tasks_without_a_restart() {
    let mut cluster = ScriptedCluster::running(SETTINGS, 1, &[("w1", 2)]);
    cluster.start("w2", 2);
    cluster.reports("w1", SHUTS_DOWN);
    cluster.pass(250);
    assert_eq!(outcome(&cluster), (JobState::Running, 0, "w2".into()));
    assert!(cluster.worker("w1").held.is_empty());
}

#[test]
fn job_without_other_slots_publishes_and_waits_for_the_worker() {
    let mut cluster = ScriptedCluster::running(SETTINGS, 1, &[("w1", 2)]);
    cluster.reports("w1", SHUTS_DOWN);
    cluster.pass(250);
    assert_eq!(outcome(&cluster), (JobState::Pending, 0, String::new()));
    let epoch = newest(&cluster);
    assert!(cluster.at(&format!("w1: complete {epoch} 0#1")) < cluster.at("w1: cancel 0#1"));
    cluster.kill("w1");
    cluster.pass(60_000);
    cluster.dial("w1");
    assert_eq!(outcome(&cluster), (JobState::Running, 0, "w1".into()), "the worker is not cordoned");
    assert_eq!(cluster.lines(&format!("w1: deploy from {epoch} 0#")).len(), 1);
}

#[test]
fn sink_that_does_not_commit_delays_a_shutdown_by_half_of_its_time() {
    let mut cluster = ScriptedCluster::running(SETTINGS, 1, &[("w1", 2)]);
    cluster.worker("w1").commits = false;
    cluster.reports("w1", SHUTS_DOWN);
    cluster.pass(9_750);
    assert_eq!(cluster.worker("w1").held.len(), 2);
    cluster.pass(500);
    assert_eq!(outcome(&cluster), (JobState::Pending, 0, String::new()));
}

#[test]
fn shutdown_that_times_out_does_not_fail_the_job() {
    let mut cluster = ScriptedCluster::running(SETTINGS, 1, &[("w1", 2)]);
    cluster.start("w2", 2);
    cluster.worker("w1").acks = false;
    cluster.reports("w1", SHUTS_DOWN);
    cluster.pass(20_000);
    (0..2).for_each(|region| cluster.fails("w1", region, "worker w1 is shutting down"));
    cluster.kill("w1");
    cluster.pass(1_000);
    let (state, _, worker) = outcome(&cluster);
    assert_eq!((state, worker.as_str()), (JobState::Running, "w2"));
}

#[test]
fn drain_waits_for_the_prefetch_and_repeats_a_long_one() {
    let mut cluster = with_state(1);
    let first = newest(&cluster);
    drain(&mut cluster);
    assert_eq!(cluster.lines("prefetch"), [format!("w2: prefetch {first} 0.sst")]);
    cluster.pass(5_000);
    let second = newest(&cluster);
    assert!(second > first, "checkpoints continue");
    assert_eq!(outcome(&cluster).2, "w1");
    cluster.reports("w2", prefetched(first));
    assert_eq!(cluster.lines("prefetch")[1..], [format!("w2: prefetch {second} 0.sst")]);
    cluster.start("w3", 64);
    cluster.reports("w2", prefetched(second));
    cluster.pass(250);
    assert_eq!(
        outcome(&cluster),
        (JobState::Running, 0, "w2".into()),
        "the worker that has the files, not the emptiest"
    );
}

#[test]
fn compaction_in_the_checkpoint_of_a_move_is_prefetched_too() {
    let mut cluster = with_state(1);
    let first = newest(&cluster);
    drain(&mut cluster);
    cluster.worker("w1").file_bytes = 500 << 20;
    cluster.stop_store();
    cluster.reports("w2", prefetched(first));
    cluster.pass(25_000);
    cluster.start_store(Ok(()));
    let compacted = Epoch(first.0 + 1);
    assert_eq!(cluster.lines("prefetch")[1..], [format!("w2: prefetch {compacted} 0.sst")]);
    cluster.pass(25_000);
    assert_eq!(outcome(&cluster).2, "w1", "the job keeps running during the download");
    cluster.reports("w2", prefetched(compacted));
    cluster.pass(250);
    assert_eq!(outcome(&cluster), (JobState::Running, 0, "w2".into()));
}

#[test]
fn compaction_that_is_still_uploading_when_the_prefetch_ends_is_prefetched_too() {
    let mut cluster = with_state(1);
    let first = newest(&cluster);
    drain(&mut cluster);
    cluster.worker("w1").file_bytes = 500 << 20;
    cluster.stop_store();
    cluster.pass(5_000);
    cluster.reports("w2", prefetched(first));
    cluster.start_store(Ok(()));
    cluster.pass(250);
    assert_eq!((cluster.lines("prefetch").len(), outcome(&cluster).2), (2, "w1".into()));
}

#[test]
fn rescale_prefetches_only_the_key_groups_of_each_worker() {
    let mut cluster = with_state(2);
    let epoch = newest(&cluster);
    cluster.replan = Some(plan(SETTINGS, 4, &[]));
    cluster.ask(LeaderRequest::RescaleJob(RescaleJobRequest {
        job: "j".into(),
        parallelism: Some(4),
        ..Default::default()
    }));
    let w2: Vec<_> = cluster.lines("w2: prefetch");
    assert_eq!(w2, [format!("w2: prefetch {epoch} 1.sst")], "subtasks 2 and 3 split the old subtask 1");
    ["w1", "w2"].into_iter().for_each(|worker| cluster.reports(worker, prefetched(epoch)));
    cluster.pass(250);
    assert_eq!(outcome(&cluster), (JobState::Running, 0, "w1w2".into()));
}

#[test]
fn change_proceeds_without_a_prefetch_that_cannot_finish() {
    let mut reconnected = with_state(1);
    drain(&mut reconnected);
    reconnected.hang_up("w2");
    reconnected.dial("w2");
    reconnected.pass(500);
    assert_eq!(outcome(&reconnected), (JobState::Running, 0, "w2".into()));

    let mut hurried = with_state(1);
    hurried.reports("w1", SHUTS_DOWN);
    hurried.pass(9_750);
    assert_eq!(outcome(&hurried).2, "w1");
    hurried.pass(750);
    assert_eq!(outcome(&hurried), (JobState::Running, 0, "w2".into()));
}
