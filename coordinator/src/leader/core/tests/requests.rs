//! Tests of user requests (rescale, drain, cancel, stop) and of races between them.

use super::script::{COPIES, COUNTS, ScriptedCluster, plan};
use crate::leader::mailbox::{LeaderRequest, LeaderResponse};
use crate::meta::JobState;
use ef_proto::error::ErrorCode;
use ef_proto::ids::{Incarnation, WorkerId};
use ef_proto::wire::generated::control::{
    CancelJobRequest, CordonWorkerRequest, DeleteWorkerRequest, DrainWorkerRequest, RescaleJobRequest, StopJobRequest,
    SubmitRequest,
};

const EVERY_SECOND: &str = "SET 'execution.checkpointing.interval' = '1 s';";
const TOLERANT: &str = "SET 'execution.checkpointing.interval' = '1 s';
SET 'execution.checkpointing.tolerable-failed-checkpoints' = '9';";

fn rescale(parallelism: u32) -> LeaderRequest {
    let operators = Default::default();
    LeaderRequest::RescaleJob(RescaleJobRequest {
        job: "j".into(),
        parallelism: Some(parallelism),
        operators,
        dry_run: false,
    })
}

fn drain(worker: &str) -> LeaderRequest {
    LeaderRequest::DrainWorker(DrainWorkerRequest { worker: worker.into(), dry_run: false })
}

fn stop() -> LeaderRequest {
    LeaderRequest::StopJob(StopJobRequest {
        job: "j".into(),
        savepoint: None,
        drain: false,
        dry_run: false,
        force: false,
    })
}

/// Returns the number of subtasks in a failover region.
fn width(cluster: &ScriptedCluster, region: u32) -> usize {
    let operators = cluster.job("j").regions[&region].tasks.keys().map(|task| task.index);
    operators.max().map_or(0, |index| index as usize + 1)
}

#[test]
fn refused_stop_of_a_pending_job_suggests_force() {
    let mut cluster = ScriptedCluster::new();
    cluster.submit("j", &plan("", 1, &[]));
    cluster.pass(20);

    let id = cluster.ask(stop());
    let refused = cluster.replies[&id].as_ref().expect_err("the job has no workers");
    assert!(refused.message.contains("PENDING") && refused.message.contains("`efctl stop --force`"), "{refused}");
}

#[test]
fn single_job_process_accepts_no_other_job_and_no_new_revision() {
    let mut cluster = ScriptedCluster::alone();
    for replace in ["", "j"] {
        let request = SubmitRequest { replace: replace.into(), ..SubmitRequest::default() };
        let id = cluster.ask(LeaderRequest::Submit(request));
        let refused = cluster.replies[&id].as_ref().expect_err("it would be gone with the process");
        assert!(refused.code == ErrorCode::Conflict && refused.message.contains("efctl serve"), "{refused}");
    }
}

#[test]
fn rescale_restarts_only_what_changes_and_from_a_checkpoint_of_its_own() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4)]);
    cluster.replan = Some(plan(EVERY_SECOND, 1, &[("GroupAggregate", 2)]));
    cluster.pass(1_000);
    cluster.forget();
    let id = cluster.ask(rescale(2));
    let Some(Ok(LeaderResponse::RescaleJob(response))) = cluster.replies.get(&id) else {
        panic!("{:?}", cluster.replies)
    };
    assert!(response.restarting > 0 && response.untouched > 0, "{response:?}");
    // The fake workers respond instantly, so checkpoint 2 is already recorded and the job redeployed from it.
    assert!(cluster.at("record 2") < cluster.at("w1: deploy from 2 0#3"), "{:#?}", cluster.transcript);
    assert_eq!(cluster.lines("cancel"), ["w1: cancel 0#1"]);
    assert_eq!((width(&cluster, COUNTS), width(&cluster, COPIES)), (2, 1));
    assert_eq!(cluster.incarnation(COPIES), Some(Incarnation(2)), "untouched");
    assert_eq!((cluster.job("j").state, cluster.job("j").restarts), (JobState::Running, 0));
    cluster.pass(1_000);
    assert_eq!(cluster.lines("complete 3").len(), 2, "{:#?}", cluster.transcript);
}

#[test]
fn rescaled_job_is_listed_as_running_only_once_it_is_deployed() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 8)]);
    cluster.replan = Some(plan(EVERY_SECOND, 2, &[]));
    cluster.stop_log();
    cluster.ask(rescale(2));

    let mut listed = Vec::new();
    for _ in 0..10 {
        let id = cluster.ask(LeaderRequest::ListJobs);
        let Ok(LeaderResponse::Jobs(response)) = &cluster.replies[&id] else { panic!("{:?}", cluster.replies) };
        listed.push(format!("{} at {}", response.jobs[0].state, response.jobs[0].parallelism));
        cluster.log_once();
    }

    listed.dedup();
    assert_eq!(listed, ["RUNNING at 1", "DEPLOYING at 2", "RUNNING at 2"]);
}

#[test]
fn rescale_that_would_not_fit_is_refused() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4)]);
    cluster.replan = Some(plan(EVERY_SECOND, 3, &[]));
    let id = cluster.ask(rescale(3));
    let Some(Err(error)) = cluster.replies.get(&id) else { panic!("{:?}", cluster.replies) };
    assert_eq!(error.code, ErrorCode::Conflict);
    assert!(error.message.contains("would not fit"), "{error}");
}

#[test]
fn one_rescale_at_a_time() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 8)]);
    cluster.worker("w1").acks = false;
    cluster.replan = Some(plan(EVERY_SECOND, 2, &[]));
    cluster.stop_log();
    let first = cluster.ask(rescale(2));
    let second = cluster.ask(rescale(2));
    cluster.start_log();
    let third = cluster.ask(rescale(2));
    assert!(cluster.replies[&first].is_ok());
    for id in [second, third] {
        assert_eq!(cluster.replies[&id].as_ref().expect_err("refused").code, ErrorCode::Conflict);
    }
}

#[test]
fn rescale_is_aborted_if_its_checkpoint_fails_but_not_if_interrupted() {
    let mut cluster = ScriptedCluster::running(TOLERANT, 1, &[("w1", 4)]);
    cluster.replan = Some(plan(TOLERANT, 2, &[]));
    cluster.worker("w1").acks = false;
    cluster.ask(rescale(2));
    cluster.fails("w1", COPIES, "broken");
    assert!(cluster.job("j").pending.is_some());
    cluster.worker("w1").acks = true;
    cluster.pass(2_000);
    assert_eq!((width(&cluster, COUNTS), width(&cluster, COPIES)), (2, 2), "{:#?}", cluster.transcript);
    cluster.replan = Some(plan(TOLERANT, 1, &[]));
    cluster.worker("w1").acks = false;
    cluster.ask(rescale(1));
    let subtask = cluster.core.executions.values().next().expect("one job").checkpoints.machine().missing()[0];
    let epoch = cluster.core.executions.values().next().expect("one job").checkpoints.machine().last();
    let declined = ef_proto::rpc::DeploymentReport::Declined { epoch, subtask, reason: "disk full".into(), kind: None };
    cluster.reports_event("w1", COPIES, declined);
    let job = cluster.job("j");
    assert!(job.pending.is_none(), "{:#?}", job.events);
    assert!(job.events.back().expect("some").message.contains("aborted"), "{:#?}", job.events);
}

#[test]
fn rescale_survives_a_leader_change() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4)]);
    cluster.replan = Some(plan(EVERY_SECOND, 2, &[]));
    cluster.worker("w1").acks = false;
    cluster.ask(rescale(2));
    cluster.restart_leader();
    cluster.worker("w1").acks = true;
    cluster.dial("w1");
    assert_eq!((width(&cluster, COUNTS), width(&cluster, COPIES)), (2, 2), "{:#?}", cluster.transcript);
    assert_eq!(cluster.job("j").state, JobState::Running);
}

#[test]
fn job_that_does_not_fit_is_made_to_fit_by_a_rescale() {
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 2);
    cluster.submit("j", &plan("", 2, &[]));
    cluster.pass(20);
    assert_eq!(cluster.job("j").state, JobState::Pending);
    cluster.replan = Some(plan("", 1, &[]));
    cluster.ask(rescale(1));
    assert_eq!(cluster.job("j").state, JobState::Running, "{:#?}", cluster.job("j").events);
}

#[test]
fn stop_overtakes_a_pending_rescale() {
    for recorded in [false, true] {
        let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4)]);
        cluster.replan = Some(plan(EVERY_SECOND, 2, &[]));
        cluster.stop_store();
        cluster.ask(rescale(2));
        if recorded {
            // Pause the replicated log to create a race: a stop request arrives after a rescale's checkpoint completes,
            // and is committed before the rescale is applied.
            cluster.stop_log();
            cluster.ask(stop());
            cluster.start_store(Ok(()));
            cluster.start_log();
        } else {
            cluster.ask(stop());
            cluster.start_store(Ok(()));
        }
        assert_eq!(cluster.job("j").state, JobState::Stopping);
        cluster.ends(COUNTS);
        cluster.ends(COPIES);
        cluster.pass(20);
        assert_eq!(cluster.job("j").state, JobState::Finished, "{:#?}", cluster.transcript);
        assert_eq!(cluster.lines("cancel").len(), 2, "never deployed anew: {:#?}", cluster.transcript);
    }
}

#[test]
fn rescale_during_the_final_checkpoint_is_dropped() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4)]);
    cluster.replan = Some(plan(EVERY_SECOND, 2, &[]));
    cluster.worker("w1").commits = false;
    cluster.ends(COUNTS);
    cluster.stop_log();
    cluster.ask(rescale(2));
    cluster.ends(COPIES);
    cluster.start_log();
    cluster.pass(20);
    assert_eq!(cluster.lines("complete 1").len(), 2, "{:#?}", cluster.transcript);
    assert!(cluster.lines("deploy from").is_empty(), "nothing is published twice: {:#?}", cluster.transcript);
    cluster.kill("w1");
    cluster.worker("w1").commits = true;
    cluster.dial("w1");
    cluster.pass(2_000);
    assert_eq!(cluster.job("j").state, JobState::Finished, "{:#?}", cluster.transcript);
}

#[test]
fn drained_worker_gives_its_regions_to_others_and_gets_nothing_until_it_is_uncordoned() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 2), ("w2", 2)]);
    let drained = if cluster.places(COUNTS).contains("w1") { "w1" } else { "w2" };
    let rest = if drained == "w1" { "w2" } else { "w1" };
    cluster.ask(drain(drained));
    assert_eq!(cluster.places(COUNTS), [rest.to_string()].into(), "{:#?}", cluster.transcript);
    assert_eq!(cluster.places(COPIES), [rest.to_string()].into());
    assert!(cluster.worker(drained).held.is_empty());
    assert_eq!(cluster.job("j").restarts, 0, "a move is no failure");
    let refused = cluster.ask(drain(rest));
    assert_eq!(cluster.replies[&refused].as_ref().expect_err("nowhere to go").code, ErrorCode::Conflict);
    let uncordon = CordonWorkerRequest { worker: drained.into(), cordoned: false, dry_run: false };
    cluster.ask(LeaderRequest::CordonWorker(uncordon));
    assert!(!cluster.core.meta().cordoned.contains(&WorkerId(drained.into())));
    cluster.ask(drain(rest));
    assert_eq!(cluster.places(COUNTS), [drained.to_string()].into(), "{:#?}", cluster.transcript);
}

#[test]
fn cordoned_worker_is_not_deleted_before_it_could_reconnect_to_a_new_leader() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 2), ("w2", 2)]);
    cluster.ask(drain("w1"));
    cluster.restart_leader();
    let delete = || LeaderRequest::DeleteWorker(DeleteWorkerRequest { worker: "w1".into(), dry_run: false });
    let refused = cluster.ask(delete());
    assert_eq!(cluster.replies[&refused].as_ref().expect_err("it may still run").code, ErrorCode::Conflict);
    cluster.kill("w1");
    cluster.pass(11_000);
    let deleted = cluster.ask(delete());
    assert!(cluster.replies[&deleted].is_ok(), "{:?}", cluster.replies[&deleted]);
}

#[test]
fn drain_does_not_forget_the_rescale_that_waits() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4), ("w2", 4)]);
    cluster.replan = Some(plan(EVERY_SECOND, 1, &[("GroupAggregate", 2)]));
    cluster.worker("w1").acks = false;
    cluster.worker("w2").acks = false;
    cluster.ask(rescale(2));
    cluster.ask(drain("w1"));
    cluster.worker("w1").acks = true;
    cluster.worker("w2").acks = true;
    cluster.fails("w2", COPIES, "broken");
    cluster.pass(2_000);
    assert_eq!(cluster.job("j").state, JobState::Running, "{:#?}", cluster.transcript);
    assert_eq!(width(&cluster, COUNTS), 2);
    assert_eq!((cluster.places(COUNTS), cluster.places(COPIES)), (["w2".into()].into(), ["w2".into()].into()));
}

#[test]
fn cancelled_job_ends_immediately_and_frees_its_slots() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 2, &[("w1", 2), ("w2", 2)]);
    cluster.submit("k", &plan("", 2, &[]));
    cluster.pass(20);
    assert_eq!(cluster.job("k").state, JobState::Pending);
    cluster.worker("w1").acks = false;
    cluster.pass(1_000);
    cluster.ask(LeaderRequest::CancelJob(CancelJobRequest { job: "j".into(), ..CancelJobRequest::default() }));
    assert_eq!(cluster.job("j").state, JobState::Cancelled);
    assert_eq!(cluster.job("k").state, JobState::Running, "{:#?}", cluster.transcript);
    let again =
        cluster.ask(LeaderRequest::CancelJob(CancelJobRequest { job: "j".into(), ..CancelJobRequest::default() }));
    assert_eq!(cluster.replies[&again].as_ref().expect_err("ended").code, ErrorCode::Conflict);
}

#[test]
fn rescale_whose_checkpoint_comes_after_the_cancel_is_forgotten() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4)]);
    cluster.replan = Some(plan(EVERY_SECOND, 2, &[]));
    cluster.stop_store();
    cluster.ask(rescale(2));
    cluster.stop_log();
    cluster.ask(LeaderRequest::CancelJob(CancelJobRequest { job: "j".into(), ..CancelJobRequest::default() }));
    cluster.start_store(Ok(()));
    cluster.start_log();
    assert_eq!(cluster.job("j").state, JobState::Cancelled);
    assert!(
        cluster.worker("w1").held.is_empty() && cluster.lines("deploy from").is_empty(),
        "{:#?}",
        cluster.transcript
    );
}

#[test]
fn reconnected_worker_learns_that_its_job_was_cancelled() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 2, &[("w1", 2), ("w2", 2)]);
    cluster.hang_up("w2");
    cluster.ask(LeaderRequest::CancelJob(CancelJobRequest { job: "j".into(), ..CancelJobRequest::default() }));
    assert_eq!(cluster.worker("w2").held.len(), 2);
    cluster.restart_leader();
    cluster.dial("w2");
    assert!(cluster.worker("w2").held.is_empty(), "{:#?}", cluster.transcript);
}
