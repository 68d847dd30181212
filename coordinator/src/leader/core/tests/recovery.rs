//! Tests of recovery after the loss of a task, a worker, a stream or the leader.

use super::script::{COPIES, COUNTS, ScriptedCluster, plan};
use crate::meta::JobState;
use ef_proto::ids::{DeploymentId, Epoch, Incarnation, JobId};
use ef_proto::rpc::{DeploymentPhase, DeploymentReport};

const EVERY_SECOND: &str = "SET 'execution.checkpointing.interval' = '1 s';";

fn two_workers() -> ScriptedCluster {
    ScriptedCluster::running(EVERY_SECOND, 2, &[("w1", 2), ("w2", 2)])
}

/// Returns a test cluster in which each failover region runs on its own worker.
fn apart() -> ScriptedCluster {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 1), ("w2", 1)]);
    assert_ne!(cluster.places(COUNTS), cluster.places(COPIES));
    cluster.forget();
    cluster
}

#[test]
fn job_is_pending_with_a_reason_until_a_worker_connects() {
    let mut cluster = ScriptedCluster::new();
    cluster.submit("j", &plan("", 2, &[]));
    cluster.pass(20);
    let job = cluster.job("j");
    assert_eq!(
        (job.state, job.reason.as_str()),
        (JobState::Pending, "needs 2 slots in any tier; there are no workers")
    );
    let events = job.sequence;
    cluster.pass(20);
    assert_eq!(cluster.job("j").sequence, events, "said once");
    cluster.start("w1", 3);
    assert!(cluster.job("j").reason.contains("1 is free on 1 matching worker"), "{}", cluster.job("j").reason);
    cluster.start("w2", 1);
    assert_eq!(cluster.job("j").state, JobState::Running);
}

#[test]
fn job_is_running_once_all_its_workers_report_running() {
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 2);
    cluster.start("w2", 2);
    cluster.worker("w2").runs = false;
    cluster.submit("j", &plan("", 2, &[]));
    assert_eq!(cluster.job("j").state, JobState::Deploying);
    cluster.reports_event("w2", COUNTS, DeploymentReport::Running);
    assert_eq!(cluster.job("j").state, JobState::Deploying);
    cluster.reports_event("w2", COPIES, DeploymentReport::Running);
    assert_eq!(cluster.job("j").state, JobState::Running);
}

#[test]
fn two_jobs_that_are_placed_at_once_do_not_get_the_same_slots() {
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 3);
    cluster.stop_log();
    cluster.submit("j", &plan("", 1, &[]));
    cluster.submit("k", &plan("", 1, &[]));
    cluster.log_once();
    cluster.pass(20);
    cluster.start_log();
    let taken: u32 =
        ["j", "k"].iter().flat_map(|job| cluster.job(job).regions.values()).flat_map(|r| r.slots.values()).sum();
    assert_eq!(taken, 2, "each job needs two slots, and there are three");
    assert_eq!((cluster.job("j").state, cluster.job("k").state), (JobState::Running, JobState::Pending));
}

#[test]
fn region_restarts_if_its_worker_is_lost_during_placement() {
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 2);
    cluster.stop_log();
    cluster.submit("j", &plan("", 1, &[]));
    cluster.log_once();
    cluster.kill("w1");
    cluster.pass(10_000);
    cluster.start_log();
    assert_eq!(cluster.job("j").state, JobState::Deploying, "it was decided, and the worker has been given up already");
    cluster.start("w2", 2);
    cluster.pass(10_000);
    cluster.pass(2_000);
    assert_eq!(cluster.job("j").state, JobState::Running, "{:#?}", cluster.transcript);
}

/// Returns a cluster in which the placement of `j` was committed while its worker `w1` was disconnected.
fn place_job_on_disconnected_worker() -> ScriptedCluster {
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 2);
    cluster.stop_log();
    cluster.submit("j", &plan("", 1, &[]));
    cluster.log_once();

    cluster.hang_up("w1");
    cluster.start_log();
    assert_eq!(cluster.job("j").state, JobState::Deploying);
    assert!(cluster.worker("w1").held.is_empty());
    cluster
}

#[test]
fn worker_that_reconnects_during_placement_gets_its_tasks_without_a_restart() {
    let mut cluster = place_job_on_disconnected_worker();
    cluster.dial("w1");

    let job = cluster.job("j");
    assert_eq!((job.state, job.restarts), (JobState::Running, 0), "{:#?}", cluster.transcript);
}

/// The new process may have other slots, or another address than its peers were given.
#[test]
fn worker_that_restarts_during_placement_gets_a_new_deployment() {
    let mut cluster = place_job_on_disconnected_worker();
    cluster.kill("w1");
    assert_worker_gets_a_new_deployment(cluster);
}

/// The tasks may have run in a process that has ended since, and one deployment must never run twice.
#[test]
fn new_leader_does_not_repeat_a_deployment_that_a_worker_lacks() {
    let mut cluster = place_job_on_disconnected_worker();
    cluster.restart_leader();
    assert_worker_gets_a_new_deployment(cluster);
}

#[track_caller]
fn assert_worker_gets_a_new_deployment(mut cluster: ScriptedCluster) {
    let incarnation = cluster.incarnation(COUNTS);
    cluster.dial("w1");
    assert!(cluster.worker("w1").held.is_empty(), "{:#?}", cluster.transcript);

    cluster.pass(5_000);
    assert_eq!(cluster.job("j").state, JobState::Running, "{:#?}", cluster.transcript);
    assert!(cluster.incarnation(COUNTS) > incarnation);
}

#[test]
fn lost_worker_restarts_only_the_regions_that_ran_there() {
    let mut cluster = apart();
    cluster.pass(1_000);
    let (counts, copies) = (cluster.incarnation(COUNTS), cluster.incarnation(COPIES));
    let lost = if cluster.places(COUNTS).contains("w1") { "w1" } else { "w2" };
    cluster.start("w3", 1);
    cluster.forget();
    cluster.hang_up(lost);
    cluster.pass(9_000);
    assert_eq!(cluster.incarnation(COUNTS), counts, "it may dial again");
    cluster.pass(1_000);
    assert_eq!(cluster.job("j").state, JobState::Restarting);
    assert!(cluster.job("j").cause.contains("no heartbeat for 10000 ms"), "{}", cluster.job("j").cause);
    cluster.pass(2_000);
    assert_eq!(cluster.job("j").state, JobState::Running, "{:#?}", cluster.transcript);
    assert_eq!(cluster.places(COUNTS), ["w3".to_string()].into());
    assert_eq!(cluster.incarnation(COPIES), copies);
    let newest = cluster.lines("deploy from");
    assert_eq!(newest.len(), 1, "{:#?}", cluster.transcript);
    assert!(newest[0].ends_with("0#3"), "{newest:?}");
    assert_eq!(cluster.job("j").restarts, 1);
}

#[test]
fn first_cause_is_kept_until_the_job_runs_again() {
    let mut cluster = two_workers();
    cluster.fails("w1", COUNTS, "the disk is full");
    // Worker `w2` reports a broken channel, which is only a consequence of the earlier task failure on another worker.
    cluster.fails("w2", COPIES, "a channel broke");
    let job = cluster.job("j");
    assert_eq!(job.state, JobState::Restarting);
    assert!(job.cause.contains("the disk is full") && job.cause.contains("w1"), "{}", job.cause);
    cluster.pass(2_000);
    assert_eq!((cluster.job("j").state, cluster.job("j").cause.as_str()), (JobState::Running, ""));
    cluster.fails("w2", COPIES, "another");
    assert!(cluster.job("j").cause.contains("another"));
}

#[test]
fn job_without_restarts_fails_with_its_cause_and_frees_its_slots() {
    let mut cluster = ScriptedCluster::running("SET 'restart-strategy.type' = 'none';", 2, &[("w1", 2), ("w2", 2)]);
    cluster.forget();
    cluster.fails("w1", COPIES, "the disk is full");
    let job = cluster.job("j");
    assert_eq!(job.state, JobState::Failed);
    assert!(job.reason.contains("the disk is full"), "{}", job.reason);
    assert!(cluster.workers.values().all(|worker| worker.held.is_empty()), "{:#?}", cluster.transcript);
    cluster.submit("k", &plan("", 2, &[]));
    assert_eq!(cluster.job("k").state, JobState::Running);
}

#[test]
fn new_leader_keeps_running_tasks_and_aborts_in_flight_checkpoints() {
    let mut cluster = two_workers();
    cluster.pass(1_000);
    cluster.worker("w2").acks = false;
    cluster.pass(1_000);
    let before = (cluster.incarnation(COUNTS), cluster.incarnation(COPIES), cluster.job("j").restarts);
    cluster.restart_leader();
    cluster.forget();
    cluster.dial("w1");
    cluster.pass(1_000);
    assert!(cluster.lines("trigger").is_empty(), "w2 has not come back: {:#?}", cluster.transcript);
    cluster.worker("w2").acks = true;
    cluster.dial("w2");
    assert_eq!(before, (cluster.incarnation(COUNTS), cluster.incarnation(COPIES), cluster.job("j").restarts));
    assert!(cluster.lines("deploy").is_empty() && cluster.lines("cancel").is_empty(), "{:#?}", cluster.transcript);
    // After reconnecting to a new leader, each worker is sent the last completed checkpoint, and an abort for all later
    // reserved checkpoint ids.
    for line in ["w1: complete 1 0#1", "w2: complete 1 1#2", "w1: abort 33 1#2", "w2: abort 33 0#1"] {
        cluster.at(line);
    }
    cluster.pass(1_000);
    assert_eq!(cluster.lines("complete 34").len(), 4, "2 may have been given out: {:#?}", cluster.transcript);
}

#[test]
fn no_two_leaders_use_the_same_epoch() {
    let mut cluster = two_workers();
    let mut given: Vec<u64> = Vec::new();
    for _ in 0..4 {
        cluster.worker("w1").acks = given.len().is_multiple_of(2);
        cluster.pass(1_000);
        let of = |line: &str| line.split(' ').nth(2).and_then(|epoch| epoch.parse::<u64>().ok());
        let mut epochs: Vec<u64> = cluster.lines("trigger").into_iter().filter_map(of).collect();
        epochs.dedup();
        assert!(!epochs.is_empty());
        assert!(given.iter().all(|old| epochs.iter().all(|new| new > old)), "{given:?}, then {epochs:?}");
        given.extend(epochs);
        cluster.restart_leader();
        cluster.forget();
        cluster.dial("w1");
        cluster.dial("w2");
    }
}

#[test]
fn worker_that_does_not_come_back_to_a_new_leader_is_lost() {
    let mut cluster = two_workers();
    cluster.restart_leader();
    cluster.dial("w1");
    cluster.pass(9_000);
    assert_eq!(cluster.job("j").restarts, 0);
    cluster.pass(1_000);
    assert_eq!(cluster.job("j").restarts, 2, "both regions ran there: {:#?}", cluster.transcript);
    cluster.pass(2_000);
    assert_eq!(cluster.job("j").state, JobState::Pending, "{:#?}", cluster.transcript);
    cluster.worker("w2").boot += 1;
    cluster.worker("w2").held.clear();
    cluster.dial("w2");
    assert_eq!(cluster.job("j").state, JobState::Running, "{:#?}", cluster.transcript);
}

#[test]
fn worker_whose_process_was_restarted_has_lost_its_tasks() {
    let mut cluster = apart();
    let copies = cluster.incarnation(COPIES);
    let lost = if cluster.places(COUNTS).contains("w1") { "w1" } else { "w2" };
    cluster.kill(lost);
    cluster.dial(lost);
    assert_eq!(cluster.job("j").state, JobState::Restarting);
    assert!(cluster.job("j").cause.contains("restarted"), "{}", cluster.job("j").cause);
    cluster.pass(2_000);
    assert_eq!((cluster.incarnation(COUNTS), cluster.incarnation(COPIES)), (Some(Incarnation(3)), copies));
}

#[test]
fn late_events_of_an_old_deployment_change_nothing() {
    let mut cluster = two_workers();
    cluster.pass(1_000);
    let old = cluster.workers["w2"].held.keys().find(|held| held.region == COUNTS).expect("runs").clone();
    let subtasks = cluster.core.executions[&JobId("j".into())].list_subtasks_in_region(COUNTS);
    cluster.fails("w1", COUNTS, "broken");
    cluster.pass(2_000);
    assert_eq!(cluster.incarnation(COUNTS), Some(Incarnation(3)));
    cluster.ends(COPIES);
    let before = cluster.core.meta().clone();
    cluster.forget();
    // Send stale end-of-input reports. If the leader accepted them, it would take the job's final checkpoint.
    for subtask in &subtasks {
        cluster.reports_event_of("w2", old.clone(), DeploymentReport::Ended { subtask: *subtask });
        cluster.reports_event_of("w2", old.clone(), DeploymentReport::Committed { epoch: Epoch(9), subtask: *subtask });
    }
    let error = ef_proto::error::Error::invalid("of the old one");
    cluster.reports_event_of(
        "w2",
        old.clone(),
        DeploymentReport::Failed { operator: subtasks.first().expect("some").operator, error },
    );
    cluster.reports_event_of("w2", old.clone(), DeploymentReport::Stopped);
    cluster.reports_event_of("w2", old, DeploymentReport::Running);
    assert_eq!(*cluster.core.meta(), before);
    assert!(cluster.lines("trigger").is_empty() && cluster.lines("deploy").is_empty(), "{:#?}", cluster.transcript);
    assert!(!cluster.lines("w2: cancel 0#1").is_empty(), "it is told that nobody wants it: {:#?}", cluster.transcript);
}

#[test]
fn worker_that_comes_back_in_time_keeps_its_tasks_and_learns_what_it_has_missed() {
    let mut cluster = two_workers();
    cluster.pass(1_000);
    cluster.hang_up("w2");
    // A checkpoint is triggered, but w2 does not receive the trigger.
    cluster.pass(1_000);
    cluster.forget();
    cluster.dial("w2");
    assert!(cluster.at("w2: complete 1 0#1") < cluster.at("w2: trigger 2 0#1"), "{:#?}", cluster.transcript);
    assert_eq!(cluster.lines("complete 2").len(), 4, "{:#?}", cluster.transcript);
    // A checkpoint is aborted while the worker is disconnected.
    cluster.hang_up("w2");
    cluster.pass(1_000);
    let subtask = cluster.core.executions[&JobId("j".into())].checkpoints.machine().missing()[0];
    cluster.reports_event(
        "w1",
        COUNTS,
        DeploymentReport::Declined { epoch: Epoch(3), subtask, reason: "disk full".into(), kind: None },
    );
    assert_eq!(cluster.job("j").restarts, 1, "one failed checkpoint is one too many here");
    cluster.forget();
    cluster.dial("w2");
    for held in ["w2: cancel 0#1", "w2: cancel 1#2"] {
        assert!(!cluster.lines(held).is_empty(), "{:#?}", cluster.transcript);
    }
}

#[test]
fn reconnected_worker_is_notified_of_a_failed_checkpoint() {
    let settings = format!("{EVERY_SECOND} SET 'execution.checkpointing.tolerable-failed-checkpoints' = '3';");
    let mut cluster = ScriptedCluster::running(&settings, 2, &[("w1", 2), ("w2", 2)]);
    cluster.hang_up("w2");
    cluster.pass(1_000);
    let subtask = cluster.core.executions[&JobId("j".into())].checkpoints.machine().missing()[0];
    cluster.reports_event(
        "w1",
        COUNTS,
        DeploymentReport::Declined { epoch: Epoch(1), subtask, reason: "disk full".into(), kind: None },
    );
    cluster.forget();
    cluster.dial("w2");
    assert_eq!(cluster.lines("w2: abort 1").len(), 2, "{:#?}", cluster.transcript);
    assert!(cluster.lines("w2: cancel").is_empty() && cluster.lines("w2: trigger 1").is_empty());
}

#[test]
fn failed_tasks_of_a_worker_that_reconnects_during_their_restart_are_cancelled() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 2, &[("w1", 2), ("w2", 2)]);
    let deployment = cluster.core.executions[&JobId("j".into())].regions.current_deployment(COUNTS).cloned();
    cluster.hang_up("w2");
    cluster.stop_log();
    cluster.fails("w1", COUNTS, "a bad row");
    cluster.dial("w2");
    cluster.forget();
    let failed = DeploymentReport::Failed {
        operator: ef_proto::ids::OperatorId(1),
        error: ef_proto::error::Error::invalid("too"),
    };
    cluster.reports_event_of("w2", deployment.expect("deployed"), failed);
    assert_eq!(cluster.lines("w2: cancel").len(), 1, "{:#?}", cluster.transcript);
}

#[test]
fn deploy_that_was_lost_with_its_stream_is_sent_again() {
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 2);
    cluster.stop_log();
    cluster.submit("j", &plan("", 1, &[]));
    cluster.log_once();
    // Simulate a lost command: the leader sends it on a stream that the worker no longer reads.
    let session = cluster.worker("w1").session.take();
    cluster.start_log();
    assert_eq!(cluster.lines("w1: deploy").len(), 2);
    assert!(cluster.worker("w1").held.is_empty() && session.is_some());
    cluster.dial("w1");
    assert_eq!(cluster.lines("w1: deploy").len(), 4);
    assert_eq!((cluster.job("j").state, cluster.job("j").restarts), (JobState::Running, 0));
}

#[test]
fn failed_tasks_whose_worker_missed_the_cancel_are_cancelled_when_it_comes_back() {
    let mut cluster = apart();
    let lost = if cluster.places(COUNTS).contains("w1") { "w1" } else { "w2" };
    cluster.hang_up(lost);
    // The worker's tasks fail while it is disconnected, and it stays disconnected past the timeout.
    cluster.worker(lost).held.values_mut().for_each(|(phase, _)| *phase = DeploymentPhase::Leaving);
    cluster.pass(10_000);
    cluster.forget();
    cluster.dial(lost);
    assert_eq!(cluster.lines(&format!("{lost}: cancel 0#1")).len(), 1, "{:#?}", cluster.transcript);
}

#[test]
fn duplicate_worker_id_is_refused_while_the_first_is_connected() {
    let mut cluster = two_workers();
    let first = cluster.worker("w1").session;
    let held = std::mem::take(&mut cluster.worker("w1").held);
    cluster.worker("w1").boot = 7;
    cluster.dial("w1");
    assert_eq!(cluster.lines("w1: refused").len(), 1, "{:#?}", cluster.transcript);
    assert_eq!(cluster.worker("w1").session, None, "its stream is closed");
    let first_worker = cluster.worker("w1");
    (first_worker.session, first_worker.held, first_worker.boot) = (first, held, 1);
    cluster.pass(1_000);
    assert_eq!(cluster.lines("complete 1").len(), 4, "the first goes on: {:#?}", cluster.transcript);
    // A new stream from the same process replaces the old one, which may already be dead.
    cluster.dial("w1");
    assert_eq!(cluster.lines(&format!("close {}", first.expect("connected").0)).len(), 1);
    assert_eq!((cluster.job("j").state, cluster.job("j").restarts), (JobState::Running, 0));
}

#[test]
fn coordinator_that_is_restored_from_a_backup_leads_workers_that_remember_higher_terms() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 2)]);
    // Give the worker a state that is newer than the coordinator's backup: a later leader term and newer execution attempts.
    let worker = cluster.worker("w1");
    worker.term = 9;
    let newer = |mut id: DeploymentId| {
        id.incarnation.0 += 5;
        id
    };
    worker.held = std::mem::take(&mut worker.held).into_iter().map(|(id, held)| (newer(id), held)).collect();
    let held = worker.held.keys().map(|id| id.incarnation).max();
    cluster.restart_leader();
    cluster.dial("w1");
    assert_eq!(cluster.worker("w1").session, None, "it would listen to no order yet");
    cluster.forget();
    cluster.dial("w1");
    assert_eq!((cluster.lines("w1: welcome").len(), cluster.core.meta().terms_above), (1, 9));
    cluster.pass(5_000);
    assert_eq!(cluster.job("j").state, JobState::Running);
    assert!(cluster.incarnation(COUNTS).min(cluster.incarnation(COPIES)) > held, "workers ignore older deployments");
    // After another leader restart, the term is still higher than the one that the worker remembers.
    cluster.worker("w1").term = 11;
    cluster.restart_leader();
    cluster.dial("w1");
    assert!(cluster.worker("w1").session.is_some());
}
