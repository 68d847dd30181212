//! Tests of checkpoints: their order, failure handling, and savepoints.

use super::script::{COPIES, COUNTS, SQL, ScriptedCluster, plan_of};
use crate::leader::mailbox::{LeaderRequest, LeaderResponse};
use crate::meta::{JobState, SavepointState};
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::ids::{Epoch, JobId};
use ef_proto::rpc::{DeploymentPhase, DeploymentReport};
use ef_proto::wire::generated::control::{CreateSavepointRequest, JobRequest, StopJobRequest};

const EVERY_SECOND: &str = "SET 'execution.checkpointing.interval' = '1 s';
SET 'execution.checkpointing.timeout' = '5 s';";

fn two_workers() -> ScriptedCluster {
    ScriptedCluster::running(EVERY_SECOND, 2, &[("w1", 2), ("w2", 2)])
}

fn savepoint(cluster: &mut ScriptedCluster) -> String {
    let request = CreateSavepointRequest { job: "j".into(), directory: "place".into(), dry_run: false };
    let id = cluster.ask(LeaderRequest::CreateSavepoint(request));
    match cluster.replies.remove(&id) {
        Some(Ok(LeaderResponse::Savepoint(savepoint))) => savepoint.id,
        other => panic!("{other:?}"),
    }
}

#[test]
fn complete_is_sent_after_the_manifest_is_stored_and_recorded() {
    let mut cluster = two_workers();
    cluster.pass(1_000);
    let order = ["w1: trigger 1 0#1", "put 1", "record 1", "w1: complete 1 0#1"];
    let places: Vec<usize> = order.iter().map(|line| cluster.at(line)).collect();
    assert!(places.is_sorted(), "{:#?}", cluster.transcript);
    for line in ["w2: complete 1 0#1", "w1: complete 1 1#2", "w2: complete 1 1#2"] {
        assert!(cluster.at(line) > cluster.at("record 1"));
    }
    assert_eq!(cluster.job("j").latest_checkpoint().map(|record| record.epoch), Some(Epoch(1)));
    cluster.pass(1_000);
    let retired = (cluster.at("record 2"), cluster.at("retire [1]"));
    assert!(retired.0 < retired.1, "the old one goes after the new one is recorded");
}

#[test]
fn stored_but_unrecorded_checkpoint_is_not_announced() {
    let mut cluster = two_workers();
    cluster.pass(1_000);
    cluster.forget();
    cluster.stop_store();
    cluster.pass(1_000);
    assert_eq!(cluster.lines("trigger 2").len(), 4);
    cluster.stop_log();
    cluster.start_store(Ok(()));
    assert_eq!((cluster.lines("put 2").len(), cluster.lines("complete 2").len()), (1, 0), "{:#?}", cluster.transcript);
    cluster.start_log();
    assert_eq!(cluster.lines("complete 2").len(), 4, "{:#?}", cluster.transcript);
}

#[test]
fn trigger_is_sent_only_after_its_epoch_is_reserved() {
    let mut cluster = two_workers();
    cluster.stop_log();
    cluster.pass(1_000);
    assert!(cluster.lines("trigger").is_empty(), "{:#?}", cluster.transcript);
    cluster.start_log();
    assert_eq!(cluster.lines("trigger 1").len(), 4, "two regions on two workers");
    assert!(cluster.at("reserve 33") < cluster.at("w1: trigger 1 0#1"));
}

#[test]
fn failed_checkpoint_is_aborted_everywhere_and_its_epoch_not_reused() {
    let settings = format!("{EVERY_SECOND} SET 'execution.checkpointing.tolerable-failed-checkpoints' = '3';");
    let mut cluster = ScriptedCluster::running(&settings, 2, &[("w1", 2), ("w2", 2)]);
    cluster.worker("w2").acks = false;
    cluster.pass(1_000);
    let subtask = cluster.core.executions.values().next().expect("one job").checkpoints.machine().missing()[0];
    cluster.reports_event(
        "w2",
        COUNTS,
        DeploymentReport::Declined { epoch: Epoch(1), subtask, reason: "disk full".into(), kind: None },
    );
    assert_eq!(cluster.lines("abort 1").len(), 4, "{:#?}", cluster.transcript);
    // A checkpoint that one worker does not acknowledge times out.
    cluster.pass(1_000);
    cluster.worker("w2").acks = true;
    cluster.pass(5_000);
    assert_eq!(cluster.lines("abort 2").len(), 4, "{:#?}", cluster.transcript);
    assert_eq!(cluster.lines("complete 3").len(), 4, "{:#?}", cluster.transcript);
    assert_eq!(cluster.job("j").restarts, 0);
}

#[test]
fn too_many_failed_checkpoints_restart_the_job_from_the_newest() {
    let mut cluster = two_workers();
    cluster.pass(1_000);
    cluster.worker("w2").acks = false;
    cluster.pass(1_000);
    cluster.forget();
    cluster.pass(5_000);
    assert_eq!(cluster.job("j").state, JobState::Restarting, "{:#?}", cluster.transcript);
    // The checkpoint failure's message must name the table, because users do not know operator ids.
    let cause = &cluster.job("j").cause;
    assert!(cause.contains("timed out") && cause.contains("no ack from subtasks"), "{cause}");
    assert!(cause.contains("Source(a)/") && cause.contains("Sink(copies)/"), "{cause}");
    cluster.worker("w2").acks = true;
    cluster.pass(2_000);
    assert_eq!(cluster.lines("deploy from 1").len(), 4, "{:#?}", cluster.transcript);
    assert_eq!(cluster.job("j").state, JobState::Running);
    cluster.pass(1_000);
    assert_eq!(cluster.lines("complete 3").len(), 4, "with a fresh count: {:#?}", cluster.transcript);
}

#[test]
fn manifest_that_cannot_be_written_fails_its_checkpoint_only() {
    let settings = format!("{EVERY_SECOND} SET 'execution.checkpointing.tolerable-failed-checkpoints' = '3';");
    let mut cluster = ScriptedCluster::running(&settings, 1, &[("w1", 2)]);
    cluster.stop_store();
    cluster.pass(1_000);
    cluster.start_store(Err(Error::new(ErrorCode::Unavailable, "no answer")));
    assert_eq!(cluster.lines("abort 1").len(), 2, "{:#?}", cluster.transcript);
    cluster.pass(1_000);
    assert_eq!(cluster.lines("complete 2").len(), 2, "{:#?}", cluster.transcript);
}

#[test]
fn full_disk_is_not_blamed_for_a_timeout_after_a_stored_checkpoint() {
    let settings = format!("{EVERY_SECOND} SET 'execution.checkpointing.tolerable-failed-checkpoints' = '1';");
    let mut cluster = ScriptedCluster::running(&settings, 1, &[("w1", 2)]);
    cluster.stop_store();
    cluster.pass(1_000);
    cluster.start_store(Err(Error::new(ErrorCode::Unavailable, "full").or_kind(ErrorKind::DiskFull)));
    cluster.pass(1_000);
    assert_eq!(cluster.lines("complete 2").len(), 2, "{:#?}", cluster.transcript);
    cluster.worker("w1").acks = false;
    cluster.pass(15_000);
    assert_eq!(cluster.job("j").cause_kind, Some(ErrorKind::StateStore), "{:#?}", cluster.transcript);
}

#[test]
fn region_restart_waits_for_the_manifest_being_written() {
    let mut cluster = two_workers();
    cluster.pass(1_000);
    cluster.stop_store();
    cluster.pass(1_000);
    cluster.forget();
    cluster.fails("w1", COUNTS, "broken");
    cluster.pass(5_000);
    assert!(cluster.lines("deploy").is_empty(), "{:#?}", cluster.transcript);
    cluster.start_store(Ok(()));
    cluster.pass(20);
    assert_eq!(cluster.lines("deploy from 2 0#3").len(), 2, "{:#?}", cluster.transcript);
}

#[test]
fn savepoint_is_a_copy_of_a_checkpoint_triggered_after_it_was_asked_for() {
    let mut cluster = two_workers();
    cluster.stop_store();
    cluster.pass(1_000);
    let id = savepoint(&mut cluster);
    cluster.start_store(Ok(()));
    assert_eq!(cluster.copies, [(id.clone(), Epoch(2))], "1 was under way already");
    let savepoint = &cluster.core.meta().savepoints[&id];
    assert_eq!((savepoint.state, savepoint.bytes), (SavepointState::Completed, 7));
}

#[test]
fn savepoint_outlives_a_restart_of_its_job_and_of_the_leader() {
    let mut cluster = two_workers();
    cluster.worker("w2").acks = false;
    let id = savepoint(&mut cluster);
    assert_eq!(cluster.lines("trigger 1").len(), 4);
    cluster.fails("w1", COUNTS, "broken");
    cluster.worker("w2").acks = true;
    cluster.pass(2_000);
    assert_eq!(cluster.copies, [(id.clone(), Epoch(2))], "{:#?}", cluster.transcript);
    // Take a second savepoint, during which the leader fails before the checkpoint completes.
    cluster.worker("w2").acks = false;
    let id = savepoint(&mut cluster);
    cluster.restart_leader();
    cluster.worker("w2").acks = true;
    cluster.dial("w1");
    cluster.dial("w2");
    let (copied, epoch) = cluster.copies.last().expect("copied");
    assert_eq!((copied, *epoch > Epoch(2)), (&id, true), "{:#?}", cluster.transcript);
}

#[test]
fn savepoint_fails_with_its_checkpoint_and_with_its_job() {
    let settings = format!("{EVERY_SECOND} SET 'execution.checkpointing.tolerable-failed-checkpoints' = '3';");
    let mut cluster = ScriptedCluster::running(&settings, 1, &[("w1", 2)]);
    cluster.worker("w1").acks = false;
    let id = savepoint(&mut cluster);
    cluster.pass(5_000);
    let failed = &cluster.core.meta().savepoints[&id];
    assert_eq!(failed.state, SavepointState::Failed);
    assert!(failed.reason.contains("checkpoint 1 has failed"), "{}", failed.reason);
    let id = savepoint(&mut cluster);
    let cancel = ef_proto::wire::generated::control::CancelJobRequest { job: "j".into(), ..Default::default() };
    cluster.ask(LeaderRequest::CancelJob(cancel));
    assert_eq!(cluster.core.meta().savepoints[&id].state, SavepointState::Failed);
}

#[test]
fn stop_ends_the_sources_takes_the_last_checkpoint_and_keeps_it_as_a_savepoint() {
    for drain in [false, true] {
        let mut cluster = two_workers();
        cluster.pass(1_000);
        let savepoint = Some("place".to_string());
        let id = cluster.ask(LeaderRequest::StopJob(StopJobRequest {
            job: "j".into(),
            savepoint,
            drain,
            dry_run: false,
            force: false,
        }));
        let Some(Ok(LeaderResponse::StopJob(stopping))) = cluster.replies.get(&id) else {
            panic!("{:?}", cluster.replies)
        };
        let id = stopping.savepoint.clone();
        assert_eq!(cluster.lines(&format!("stop, drain {drain}")).len(), 4, "{:#?}", cluster.transcript);
        assert_eq!(cluster.job("j").state, JobState::Stopping);
        assert_eq!(cluster.core.meta().savepoints[&id].state, SavepointState::InProgress, "decided with the stop");
        cluster.ends(COUNTS);
        assert!(cluster.lines("trigger 2").is_empty(), "not all have ended");
        cluster.ends(COPIES);
        cluster.pass(20);
        assert_eq!(cluster.job("j").state, JobState::Finished, "{:#?}", cluster.transcript);
        assert_eq!(cluster.copies, [(id.clone(), Epoch(2))]);
        assert_eq!(cluster.core.meta().savepoints[&id].state, SavepointState::Completed);
        assert!(cluster.store.values().any(|manifest| manifest.epoch == Epoch(2) && manifest.terminal));
        assert_eq!(cluster.lines("cancel").len(), 4, "lingering tasks leave: {:#?}", cluster.transcript);
    }
}

#[test]
fn savepoint_of_a_stop_waits_a_minute_for_its_store() {
    for (away_ms, expected) in [(50_000, SavepointState::Completed), (70_000, SavepointState::Failed)] {
        let mut cluster = two_workers();
        cluster.copy_error = Some(Error::new(ErrorCode::Unavailable, "the store is away"));
        let of_running = savepoint(&mut cluster);
        cluster.pass(100);
        assert_eq!(cluster.core.meta().savepoints[&of_running].state, SavepointState::Failed, "it can be taken again");
        let stop = StopJobRequest { job: "j".into(), savepoint: Some("place".into()), ..Default::default() };
        let id = cluster.ask(LeaderRequest::StopJob(stop));
        let Some(Ok(LeaderResponse::StopJob(stopping))) = cluster.replies.get(&id) else {
            panic!("{:?}", cluster.replies)
        };
        let id = stopping.savepoint.clone();
        cluster.ends(COUNTS);
        cluster.ends(COPIES);
        cluster.pass(away_ms);
        assert_eq!(cluster.job("j").state, JobState::Finished);
        cluster.copy_error = None;
        cluster.pass(2_000);
        let savepoint = &cluster.core.meta().savepoints[&id];
        assert_eq!(savepoint.state, expected);
        assert_eq!(savepoint.reason.contains("efctl get checkpoints j"), expected == SavepointState::Failed);
        assert!(cluster.copies.len() < 65, "one attempt a second: {}", cluster.copies.len());
    }
}

#[test]
fn first_of_two_stops_wins_and_both_get_their_savepoint() {
    let mut cluster = two_workers();
    cluster.stop_log();
    let stop = |drain| StopJobRequest {
        job: "j".into(),
        savepoint: Some("place".into()),
        drain,
        dry_run: false,
        force: false,
    };
    cluster.ask(LeaderRequest::StopJob(stop(false)));
    cluster.ask(LeaderRequest::StopJob(stop(true)));
    cluster.start_log();
    assert!(cluster.lines("drain true").is_empty(), "sources have ended by the first: {:#?}", cluster.transcript);
    cluster.ends(COUNTS);
    cluster.ends(COPIES);
    cluster.pass(20);
    assert_eq!(cluster.job("j").state, JobState::Finished, "{:#?}", cluster.transcript);
    let savepoints = cluster.core.meta().savepoints.values();
    assert!(savepoints.clone().count() == 2 && savepoints.clone().all(|s| s.state == SavepointState::Completed));
}

#[test]
fn region_that_restarts_while_the_job_stops_is_stopped_again() {
    let mut cluster = two_workers();
    cluster.ask(LeaderRequest::StopJob(StopJobRequest {
        job: "j".into(),
        savepoint: None,
        drain: true,
        dry_run: false,
        force: false,
    }));
    cluster.ends(COPIES);
    cluster.fails("w1", COUNTS, "broken");
    cluster.forget();
    cluster.pass(2_000);
    assert!(cluster.lines("stop, drain true 0#3").len() == 2, "{:#?}", cluster.transcript);
    // A source that restarts while its job is stopping must be stopped before it reads a row, because windows may
    // already have fired.
    let stops =
        cluster.workers.values().flat_map(|worker| &worker.held).map(|(id, (_, deploy))| (id.region, deploy.stop));
    assert!(stops.into_iter().all(|(region, stop)| stop == (region == COUNTS).then_some(true)));
    assert_eq!(cluster.job("j").state, JobState::Stopping);
    cluster.ends(COUNTS);
    cluster.pass(20);
    assert_eq!(cluster.job("j").state, JobState::Finished, "{:#?}", cluster.transcript);
}

#[test]
fn job_has_finished_only_when_every_sink_has_published_its_last_checkpoint() {
    let mut cluster = two_workers();
    cluster.worker("w2").commits = false;
    cluster.ends(COUNTS);
    cluster.ends(COPIES);
    cluster.pass(20);
    assert_eq!(cluster.lines("complete 1").len(), 4);
    assert_eq!(cluster.job("j").state, JobState::Running, "{:#?}", cluster.transcript);
    // Kill a worker before it reports its sink's commit. Its tasks must restart and commit on startup.
    cluster.kill("w2");
    cluster.worker("w2").commits = true;
    cluster.dial("w2");
    cluster.pass(2_000);
    assert_eq!(cluster.job("j").state, JobState::Finished, "{:#?}", cluster.transcript);
}

#[test]
fn restarted_region_counts_as_committed_only_when_its_sinks_report_it() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4)]);
    cluster.worker("w1").commits = false;
    cluster.ends(COUNTS);
    cluster.ends(COPIES);
    cluster.pass(20);
    assert_eq!(cluster.lines("complete 1").len(), 2, "{:#?}", cluster.transcript);
    cluster.kill("w1");
    cluster.dial("w1");
    cluster.pass(2_000);
    assert_eq!(cluster.lines("deploy from 1").len(), 2, "{:#?}", cluster.transcript);
    assert_ne!(cluster.job("j").state, JobState::Finished, "nobody has its last rows yet: {:#?}", cluster.transcript);
    let deployed: Vec<_> =
        cluster.workers["w1"].held.iter().map(|(id, (_, deploy))| (id.clone(), deploy.clone())).collect();
    for (id, deploy) in deployed {
        let epoch = deploy.restore.as_ref().expect("from the last checkpoint").epoch;
        for event in super::script::commits(&deploy, id.region, epoch) {
            cluster.reports_event_of("w1", id.clone(), event);
        }
    }
    assert_eq!(cluster.job("j").state, JobState::Finished, "{:#?}", cluster.transcript);
}

#[test]
fn process_exits_only_after_the_sinks_commit_its_last_checkpoint() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 2)]);
    cluster.worker("w1").commits = false;
    cluster.pass(1_000);

    cluster.ask(LeaderRequest::Suspend(JobRequest { job: "j".into() }));
    cluster.pass(3_000);
    assert_eq!(cluster.job("j").completed, 2, "no checkpoint follows the last one: {:#?}", cluster.transcript);

    for (epoch, may_exit) in [(Epoch(1), false), (Epoch(2), true)] {
        for (id, (_, deploy)) in cluster.workers["w1"].held.clone() {
            for event in super::script::commits(&deploy, id.region, epoch) {
                cluster.reports_event_of("w1", id.clone(), event);
            }
        }
        assert_eq!(cluster.core.job_progress(&JobId("j".into())).suspended, may_exit, "checkpoint {epoch}");
    }
}

#[test]
fn sweep_deletes_retired_checkpoints_but_not_a_savepoint_source() {
    let mut cluster = two_workers();
    for _ in 0..8 {
        cluster.pass(1_000);
    }
    let newest = cluster.job("j").latest_checkpoint().expect("some").epoch;
    let swept = cluster.lines("sweep all but");
    assert!(!swept.is_empty() && swept.len() <= 2, "not each time: {swept:?}");
    assert!(newest > Epoch(5));
}

#[test]
fn ended_job_is_swept_until_empty_even_after_a_store_outage() {
    let mut cluster = two_workers();
    cluster.pass(1_000);
    let cancel = ef_proto::wire::generated::control::CancelJobRequest { job: "j".into(), ..Default::default() };
    cluster.ask(LeaderRequest::CancelJob(cancel));
    cluster.forget();
    cluster.sweeps = [None, Some(3), Some(0)].into();
    cluster.pass(60_000);
    let swept = cluster.lines("sweep all but");
    assert_eq!(swept.len(), 3, "once in vain, once with late uploads, once without: {swept:?}");
    // A new leader, which has not seen the job end, garbage collects the job's checkpoint files again.
    cluster.forget();
    cluster.sweeps = [None, Some(3), Some(0)].into();
    cluster.restart_leader();
    cluster.pass(60_000);
    let swept = cluster.lines("sweep all but");
    assert_eq!(swept.len(), 3, "{swept:?}");
}

#[test]
fn checkpoint_does_not_wait_for_acks_of_restarting_tasks() {
    let mut cluster = two_workers();
    cluster.worker("w1").runs = false;
    cluster.fails("w1", COUNTS, "broken");
    cluster.pass(2_000);
    assert_eq!(cluster.worker("w1").held.values().filter(|(phase, _)| *phase == DeploymentPhase::Starting).count(), 1);
    cluster.forget();
    cluster.pass(5_000);
    assert!(cluster.lines("trigger").is_empty(), "{:#?}", cluster.transcript);
    cluster.reports_event("w1", COUNTS, DeploymentReport::Running);
    cluster.pass(20);
    assert_eq!(cluster.lines("trigger").len(), 4, "{:#?}", cluster.transcript);
}

#[test]
fn site_rows_arrive_even_if_the_sql_disables_checkpoints() {
    let none = "SET 'execution.checkpointing.interval' = '0 s';";
    let bridge = "
CREATE TABLE a (k BIGINT) WITH ('connector' = 'bridge', 'stream' = 'pumps', 'listen' = '127.0.0.1:1');
CREATE TABLE copies (k BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO copies SELECT k FROM a;";
    for (sql, expected) in [(bridge, 6), (SQL, 0)] {
        let mut cluster = ScriptedCluster::new();
        cluster.start("w1", 4);
        cluster.submit("j", &plan_of(&format!("{none}{sql}"), 1, &[]));
        cluster.pass(61_000);
        assert_eq!(cluster.job("j").completed, expected, "{:#?}", cluster.transcript);
    }
}
