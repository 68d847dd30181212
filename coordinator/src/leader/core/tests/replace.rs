//! Tests of replacing a job's SQL in place: the checks, the start of the new revision, and rollback.

use super::super::{LeaderEvent, RequestId};
use super::script::{COPIES, COUNTS, SQL, ScriptedCluster, plan_of};
use crate::leader::mailbox::{LeaderRequest, LeaderResponse};
use crate::meta::{JobRevision, JobState, PlanBasis, PlanChange, ReplacementStage};
use ef_proto::checkpoint::StateSummary;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{Epoch, JobId};
use ef_proto::plan::{ON_TRIAL, Plan};
use ef_proto::wire::generated::control::{
    CancelJobRequest, RescaleJobRequest, StopJobRequest, SubmitRequest, SubmitResponse,
};
use std::collections::{BTreeMap, BTreeSet};

const EVERY_SECOND: &str = "SET 'execution.checkpointing.interval' = '1 s';";

/// A variant of the test job's SQL with a different filter, and with its failover regions in reverse order.
const OTHER: &str = "
CREATE TABLE a (k BIGINT, v BIGINT) WITH ('connector' = 'datagen');
CREATE TABLE counts (k BIGINT, n BIGINT) WITH ('connector' = 'blackhole');
CREATE TABLE b (k BIGINT, v BIGINT) WITH ('connector' = 'datagen');
CREATE TABLE copies (k BIGINT, v BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO copies SELECT k, v FROM b WHERE v > 3;
INSERT INTO counts SELECT k, COUNT(*) FROM a GROUP BY k;
";

/// A variant of the test job's SQL without its counting query.
const LESS: &str = "
CREATE TABLE b (k BIGINT, v BIGINT) WITH ('connector' = 'datagen');
CREATE TABLE copies (k BIGINT, v BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO copies SELECT k, v FROM b;
";

fn running(workers: &[(&'static str, u32)]) -> ScriptedCluster {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, workers);
    cluster.pass(1_000);
    cluster.forget();
    cluster
}

fn request(sql: &str) -> SubmitRequest {
    SubmitRequest { sql: sql.into(), replace: "j".into(), ..SubmitRequest::default() }
}

fn ask(cluster: &mut ScriptedCluster, request: SubmitRequest) -> RequestId {
    cluster.replan = Some(plan_of(&format!("{EVERY_SECOND}{}", request.sql), 1, &[]));
    cluster.ask(LeaderRequest::Submit(request))
}

fn replace(cluster: &mut ScriptedCluster, sql: &str) -> SubmitResponse {
    let id = ask(cluster, request(sql));
    match cluster.replies.get(&id) {
        Some(Ok(LeaderResponse::Submit(response))) => response.clone(),
        other => panic!("{other:?}"),
    }
}

/// Returns the job's current SQL revision number, and the revision number and outcome of its last SQL replacement.
fn stands(cluster: &ScriptedCluster) -> (u32, u32, ReplacementStage) {
    let job = cluster.job("j");
    let last = job.replacement.clone().expect("one was asked for");
    (job.revision, last.revision, last.stage)
}

fn given_up(cluster: &ScriptedCluster) -> String {
    match stands(cluster).2 {
        ReplacementStage::GivenUp(reason) => reason,
        other => panic!("{other:?}"),
    }
}

#[test]
fn revision_that_the_log_rejects_is_answered_and_does_not_block_the_next() {
    let mut cluster = running(&[("w1", 4)]);
    cluster.stop_log();
    let request_id = ask(&mut cluster, request(OTHER));
    assert!(!cluster.replies.contains_key(&request_id));

    cluster.reject_proposals(&Error::invalid("too large"));
    let error = cluster.replies[&request_id].as_ref().expect_err("it was not stored");
    assert!(error.message.ends_with("nothing has changed: too large"), "{error}");
    assert!(cluster.job("j").replacement.is_none());

    replace(&mut cluster, OTHER);
    cluster.pass(3_000);
    assert_eq!(cluster.job("j").revision, 2);
}

#[test]
fn same_sql_changes_nothing() {
    let mut cluster = running(&[("w1", 4)]);
    let before = cluster.core.meta().clone();
    let response = replace(&mut cluster, SQL);
    assert!(response.unchanged && response.revision == 1 && !response.plan.is_empty(), "{response:?}");
    assert_eq!((cluster.core.meta(), cluster.transcript.len()), (&before, 0));
    // Submitting the same SQL with a different parallelism counts as a change of the job.
    let id = ask(&mut cluster, SubmitRequest { parallelism: Some(2), ..request(SQL) });
    assert!(matches!(&cluster.replies[&id], Ok(LeaderResponse::Submit(response)) if !response.unchanged));
}

#[test]
fn new_revision_starts_from_a_checkpoint_and_is_final_after_its_first() {
    let mut cluster = running(&[("w1", 4)]);
    let response = replace(&mut cluster, OTHER);
    assert_eq!((response.revision, response.unchanged), (2, false));
    assert!(cluster.at("record 2") < cluster.at("w1: cancel 0#1"), "{:#?}", cluster.transcript);
    for line in ["w1: cancel 1#2", "w1: deploy from 2 0#3", "w1: deploy from 2 1#4"] {
        assert!(cluster.at("w1: cancel 0#1") <= cluster.at(line), "{:#?}", cluster.transcript);
    }
    let job = cluster.job("j");
    assert_eq!((job.sql.as_str(), job.state, job.restarts), (OTHER, JobState::Running, 0));
    assert_eq!(stands(&cluster), (2, 2, ReplacementStage::Starting));
    cluster.pass(1_000);
    assert_eq!(stands(&cluster), (2, 2, ReplacementStage::Running));
    assert!(cluster.job("j").before.is_none());
    cluster.blames("w1", COUNTS, "a bad row");
    cluster.pass(2_000);
    assert_eq!((stands(&cluster).0, cluster.job("j").restarts), (2, 1), "it is as good as any text now");
    let asked: Vec<&str> = cluster
        .job("j")
        .events
        .iter()
        .filter(|event| event.kind == "REPLACE")
        .map(|event| &event.message[..])
        .collect();
    let expected = [
        "revision 2 takes the place of revision 1; takes effect after the next checkpoint",
        "revision 2 takes the place of revision 1: from checkpoint 2",
        "revision 2 runs: checkpoint 3 is its first checkpoint",
    ];
    assert_eq!(asked, expected);
}

#[test]
fn revision_that_fails_before_its_first_checkpoint_is_rolled_back() {
    // A failing new revision is rolled back even if the job's restart strategy forbids restarts.
    for settings in ["", "SET 'restart-strategy.type' = 'none';"] {
        let mut cluster = running(&[("w1", 2), ("w2", 2)]);
        let text = format!("{settings}{OTHER}");
        replace(&mut cluster, &text);
        let at = if cluster.places(0).contains("w1") { "w1" } else { "w2" };
        cluster.forget();
        cluster.blames(at, 0, "a bad row");
        cluster.pass(20);
        let job = cluster.job("j");
        assert_eq!((job.sql.as_str(), job.state), (SQL, JobState::Running), "{:#?}", job.events);
        assert_eq!((stands(&cluster).0, job.next_revision()), (1, 3));
        assert!(given_up(&cluster).contains("a bad row"), "{:?}", stands(&cluster));
        assert_eq!(cluster.lines("deploy from 2").len(), 2, "where it was replaced: {:#?}", cluster.transcript);
        cluster.pass(1_000);
        assert_eq!(cluster.lines("complete 3").len(), 2, "{:#?}", cluster.transcript);
    }
}

#[test]
fn lost_worker_does_not_cause_a_rollback() {
    let mut cluster = running(&[("w1", 4), ("w2", 4)]);
    replace(&mut cluster, OTHER);
    let lost = if cluster.places(0).contains("w1") { "w1" } else { "w2" };
    // A task reports a broken channel to a lost worker before the leader has noticed that the worker is lost.
    cluster.fails(lost, 0, "the channel from w3 broke");
    cluster.kill(lost);
    cluster.dial(lost);
    assert_eq!(cluster.job("j").state, JobState::Restarting);
    cluster.pass(3_000);
    assert_eq!(cluster.job("j").state, JobState::Running);
    assert_eq!(stands(&cluster), (2, 2, ReplacementStage::Running), "{:#?}", cluster.job("j").events);
}

#[test]
fn regions_that_fail_together_cause_one_rollback() {
    let mut cluster = running(&[("w1", 1), ("w2", 1)]);
    replace(&mut cluster, OTHER);
    cluster.stop_log();
    let at = |cluster: &ScriptedCluster, region| if cluster.places(region).contains("w1") { "w1" } else { "w2" };
    let (first, second) = (at(&cluster, 0), at(&cluster, 1));
    let held = cluster.workers[second].held.keys().next().expect("one").clone();
    cluster.blames(first, 0, "one");
    let error = ef_proto::error::Error::invalid("two");
    cluster.reports_event_of(
        second,
        held,
        ef_proto::rpc::DeploymentReport::Failed { operator: ef_proto::ids::OperatorId(7), error },
    );
    cluster.pass(1_000);
    cluster.start_log();
    cluster.pass(1_000);
    let job = cluster.job("j");
    let back = job.events.iter().filter(|event| event.message.contains("goes back to revision 1, from checkpoint 2"));
    assert_eq!((back.count(), job.state, stands(&cluster).0), (1, JobState::Running, 1), "{:#?}", job.events);
    assert!(given_up(&cluster).contains("one"));
}

#[test]
fn failure_after_the_last_ack_does_not_roll_back_a_checkpointed_revision() {
    for complete in [true, false] {
        let mut cluster = running(&[("w1", 4)]);
        replace(&mut cluster, OTHER);
        cluster.stop_store();
        cluster.pass(1_000);
        cluster.blames("w1", 0, "a bad row");
        let away = ef_proto::error::Error::new(ErrorCode::Unavailable, "the store is away");
        cluster.start_store(if complete { Ok(()) } else { Err(away) });
        cluster.pass(500);
        // A failure no longer rolls the job back to its old SQL once the new SQL has completed a checkpoint.
        let expected =
            if complete { (2, 2, ReplacementStage::Running) } else { (1, 2, ReplacementStage::GivenUp(String::new())) };
        match complete {
            true => assert_eq!(stands(&cluster), expected),
            false => assert_eq!((stands(&cluster).0, given_up(&cluster).is_empty()), (expected.0, false)),
        }
    }
}

#[test]
fn replacement_and_rollback_survive_a_leader_change() {
    let mut cluster = running(&[("w1", 4)]);
    cluster.worker("w1").acks = false;
    replace(&mut cluster, OTHER);
    assert_eq!(stands(&cluster), (1, 2, ReplacementStage::Waiting));
    cluster.restart_leader();
    cluster.worker("w1").acks = true;
    cluster.dial("w1");
    assert_eq!(stands(&cluster), (2, 2, ReplacementStage::Starting), "{:#?}", cluster.transcript);
    cluster.restart_leader();
    cluster.dial("w1");
    cluster.blames("w1", 0, "a bad row");
    cluster.pass(20);
    assert_eq!((stands(&cluster).0, cluster.job("j").state), (1, JobState::Running), "{:#?}", cluster.transcript);
    assert_eq!(cluster.job("j").sql, SQL);
}

#[test]
fn revision_without_periodic_checkpoints_still_takes_its_first() {
    let mut cluster = running(&[("w1", 4)]);
    cluster.replan = Some(plan_of(&format!("SET 'execution.checkpointing.interval' = '0 s'; {OTHER}"), 1, &[]));
    cluster.ask(LeaderRequest::Submit(request(OTHER)));
    cluster.pass(750);
    assert_eq!(stands(&cluster), (2, 2, ReplacementStage::Starting));
    cluster.pass(1_000);
    assert_eq!(stands(&cluster), (2, 2, ReplacementStage::Running));
    cluster.pass(60_000);
    assert_eq!(cluster.lines("complete 4").len(), 0, "{:#?}", cluster.transcript);
}

#[test]
fn failing_job_is_replaced_without_a_checkpoint() {
    let mut cluster = running(&[("w1", 4)]);
    cluster.blames("w1", COPIES, "a bad row");
    assert_eq!(cluster.job("j").state, JobState::Restarting);
    replace(&mut cluster, OTHER);
    assert_eq!(cluster.job("j").state, JobState::Running, "{:#?}", cluster.transcript);
    assert_eq!(cluster.lines("deploy from 1").len(), 2, "{:#?}", cluster.transcript);
    // Next case: the job keeps failing, and its SQL is replaced while it is being deployed.
    cluster.pass(1_000);
    cluster.worker("w1").runs = false;
    cluster.blames("w1", COPIES, "another");
    cluster.pass(2_000);
    assert_eq!(cluster.job("j").state, JobState::Deploying);
    replace(&mut cluster, LESS);
    assert_eq!(stands(&cluster), (2, 3, ReplacementStage::Waiting));
    cluster.worker("w1").runs = true;
    cluster.blames("w1", COPIES, "and again");
    assert_eq!(stands(&cluster), (3, 3, ReplacementStage::Starting), "{:#?}", cluster.job("j").events);
}

#[test]
fn workers_know_whether_a_revision_is_on_trial() {
    let on_trial = |cluster: &ScriptedCluster| -> BTreeSet<bool> {
        let plans = cluster.workers["w1"].held.values().map(|(_, deploy)| Plan::decode(&deploy.plan).expect("a plan"));
        plans.map(|plan| plan.config.contains_key(ON_TRIAL)).collect()
    };
    let mut cluster = running(&[("w1", 4)]);
    assert_eq!(on_trial(&cluster), [false].into(), "a job that starts waits for its servers");
    replace(&mut cluster, OTHER);
    assert_eq!((stands(&cluster), on_trial(&cluster)), ((2, 2, ReplacementStage::Starting), [true].into()));
    cluster.blames("w1", COPIES, "no broker");
    assert_eq!((stands(&cluster).0, on_trial(&cluster)), (1, [false].into()), "{:#?}", cluster.transcript);
    replace(&mut cluster, OTHER);
    cluster.pass(2_000);
    assert_eq!(stands(&cluster), (3, 3, ReplacementStage::Running));
    cluster.blames("w1", COPIES, "the broker went away later");
    cluster.blames("w1", COUNTS, "the broker went away later");
    cluster.pass(5_000);
    assert_eq!((stands(&cluster).0, on_trial(&cluster)), (3, [false].into()), "{:#?}", cluster.transcript);
}

#[test]
fn unscheduled_job_is_replaced_immediately() {
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 1);
    cluster.submit("j", &plan_of(SQL, 1, &[]));
    cluster.pass(20);
    assert_eq!(cluster.job("j").state, JobState::Pending);
    let id = ask(&mut cluster, request(OTHER));
    let error = cluster.replies[&id].as_ref().expect_err("it needs two slots");
    assert!(error.code == ErrorCode::Conflict && error.message.contains("would not fit"), "{error}");
    replace(&mut cluster, LESS);
    assert_eq!((cluster.job("j").state, stands(&cluster).0), (JobState::Running, 2), "{:#?}", cluster.transcript);
}

#[test]
fn dry_run_is_checked_and_changes_nothing() {
    let mut cluster = running(&[("w1", 4)]);
    let before = cluster.core.meta().clone();
    let id = ask(&mut cluster, SubmitRequest { dry_run: true, ..request(OTHER) });
    assert!(matches!(&cluster.replies[&id], Ok(LeaderResponse::Submit(response)) if response.revision == 2));
    assert_eq!((cluster.core.meta(), cluster.transcript.len()), (&before, 0));
}

#[test]
fn state_created_since_the_submission_is_not_lost_silently() {
    for lets_state_go in [false, true] {
        let mut cluster = running(&[("w1", 4)]);
        cluster.worker("w1").state = vec![1];
        ask(&mut cluster, SubmitRequest { allow_non_restored_state: lets_state_go, ..request(LESS) });
        if lets_state_go {
            assert_eq!(stands(&cluster), (2, 2, ReplacementStage::Starting), "{:#?}", cluster.transcript);
        } else {
            assert!(given_up(&cluster).contains("`GroupAggregate("), "{:?}", stands(&cluster));
            assert!(cluster.lines("cancel").is_empty() && cluster.job("j").sql == SQL, "{:#?}", cluster.transcript);
        }
        cluster.pass(1_000);
        assert_eq!(cluster.job("j").state, JobState::Running);
    }
}

#[test]
fn dropped_state_is_an_event_once_rollback_is_impossible() {
    let losses = |cluster: &ScriptedCluster| -> Vec<String> {
        let events = cluster.job("j").events.iter().filter(|event| event.kind == "LOSS");
        events.map(|event| event.message.clone()).collect()
    };
    for fails in [true, false] {
        let mut cluster = running(&[("w1", 4)]);
        cluster.worker("w1").state = vec![1];
        cluster.worker("w1").contents = Some(StateSummary { windows: 34, keys: 3, ..StateSummary::default() });
        ask(&mut cluster, SubmitRequest { allow_non_restored_state: true, ..request(LESS) });
        assert_eq!((stands(&cluster), losses(&cluster).len()), ((2, 2, ReplacementStage::Starting), 0));
        if fails {
            cluster.blames("w1", 0, "a bad row");
        }
        cluster.pass(3_000);
        let losses = losses(&cluster);
        assert_eq!(losses.len(), usize::from(!fails), "{losses:?}");
        for told in losses {
            assert!(told.starts_with("new revision, from checkpoint 2: "), "{told}");
            assert!(told.contains("34 open windows of 3 keys of `GroupAggregate(by k)` are lost"), "{told}");
        }
    }
}

#[test]
fn removed_sinks_commit_their_last_rows_first() {
    for how in ["they do", "their server is away", "they fail"] {
        let mut cluster = running(&[("w1", 4)]);
        cluster.worker("w1").commits = false;
        replace(&mut cluster, LESS);
        cluster.pass(1_000);
        assert_eq!(
            (stands(&cluster).2, cluster.lines("cancel").len()),
            (ReplacementStage::Waiting, 0),
            "{:#?}",
            cluster.transcript
        );
        cluster.worker("w1").commits = true;
        match how {
            "they do" => {
                let held = cluster.workers["w1"].held.clone();
                for (id, (_, deploy)) in held {
                    for event in super::script::commits(&deploy, id.region, Epoch(2)) {
                        cluster.reports_event_of("w1", id.clone(), event);
                    }
                }
            }
            "they fail" => {
                cluster.fails("w1", COUNTS, "a channel broke");
                cluster.pass(2_000);
            }
            _ => {
                cluster.pass(30_000);
                let told =
                    cluster.job("j").events.iter().any(|event| event.message.contains("have not published all rows"));
                assert!(told, "{:#?}", cluster.job("j").events);
            }
        }
        assert_eq!(stands(&cluster).0, 2, "{how}: {:#?}", cluster.transcript);
        cluster.pass(1_000);
        assert_eq!(stands(&cluster), (2, 2, ReplacementStage::Running), "{how}: {:#?}", cluster.transcript);
    }
}

#[test]
fn one_change_at_a_time_but_a_trial_revision_can_be_replaced() {
    let mut cluster = running(&[("w1", 4)]);
    cluster.worker("w1").acks = false;
    replace(&mut cluster, OTHER);
    let again = replace(&mut cluster, OTHER);
    assert!(again.unchanged && again.revision == 2, "whoever has lost the answer asks once more: {again:?}");
    let id = ask(&mut cluster, request(LESS));
    let error = cluster.replies[&id].as_ref().expect_err("it waits");
    assert!(error.code == ErrorCode::Conflict && error.message.contains("revision 2 takes the place"), "{error}");
    cluster.worker("w1").acks = true;
    cluster.fails("w1", COPIES, "so that it starts at once");
    assert_eq!(stands(&cluster), (2, 2, ReplacementStage::Starting), "{:#?}", cluster.transcript);
    cluster.worker("w1").acks = false;
    replace(&mut cluster, LESS);
    assert_eq!(stands(&cluster), (2, 3, ReplacementStage::Waiting));
    cluster.blames("w1", 0, "a bad row");
    assert_eq!(
        stands(&cluster),
        (3, 3, ReplacementStage::Starting),
        "the next one need not wait: {:#?}",
        cluster.transcript
    );
    cluster.blames("w1", 0, "another");
    assert_eq!((stands(&cluster).0, cluster.job("j").sql.as_str()), (1, SQL), "the last that has worked");
}

/// Delivers the result of planning a rescale or, with `text`, new SQL.
fn planned(
    cluster: &mut ScriptedCluster,
    id: RequestId,
    basis: &PlanBasis,
    plan: &Plan,
    text: Option<JobRevision>,
) -> RequestId {
    let (job, basis, response) = (cluster.job("j").id.clone(), basis.clone(), text.as_ref().map(|_| Box::default()));
    let change = Box::new(PlanChange { plan: plan.encode(), parallelism: Some(2), overrides: BTreeMap::new(), text });
    cluster.step(LeaderEvent::Replanned { id, job, basis, dry_run: false, change, response });
    id
}

#[test]
fn rescale_that_was_planned_before_another_completed_is_rejected() {
    let mut cluster = running(&[("w1", 8)]);
    let basis = PlanBasis::from_job(cluster.job("j"));
    let of = |parallelism| plan_of(&format!("{EVERY_SECOND}{SQL}"), parallelism, &[]);
    cluster.replan = Some(of(3));
    let rescale = RescaleJobRequest { job: "j".into(), parallelism: Some(3), ..RescaleJobRequest::default() };
    cluster.ask(LeaderRequest::RescaleJob(rescale));
    cluster.pass(3_000);
    let slow = planned(&mut cluster, RequestId(1_000), &basis, &of(2), None);
    let error = cluster.replies[&slow].as_ref().expect_err("it would undo the other rescale");
    assert!(error.code == ErrorCode::Conflict && error.message.contains("was changed while"), "{error}");
    assert_eq!(cluster.job("j").parallelism, Some(3));
}

#[test]
fn changes_planned_for_a_revision_that_is_rolled_back_are_rejected() {
    let mut cluster = running(&[("w1", 8)]);
    replace(&mut cluster, OTHER);
    let wider = plan_of(&format!("{EVERY_SECOND}{OTHER}"), 2, &[]);
    let basis = PlanBasis::from_job(cluster.job("j"));
    // This rescale is planned while the rollback waits for the log.
    cluster.stop_log();
    cluster.blames("w1", 0, "a bad row");
    cluster.replan = Some(wider.clone());
    let rescale = RescaleJobRequest { job: "j".into(), parallelism: Some(2), ..RescaleJobRequest::default() };
    let during = cluster.ask(LeaderRequest::RescaleJob(rescale));
    cluster.start_log();
    cluster.pass(20);
    // The planning of these began before the rollback and ends after it.
    let rescaled = planned(&mut cluster, RequestId(1_000), &basis, &wider, None);
    let text = JobRevision { sql: OTHER.into(), ..JobRevision::default() };
    let replaced = planned(&mut cluster, RequestId(1_001), &basis, &wider, Some(text));
    for id in [during, rescaled, replaced] {
        let error = cluster.replies[&id].as_ref().expect_err("the plan is of the failed revision");
        assert!(error.code == ErrorCode::Conflict && error.message.contains("was changed while"), "{error}");
    }
    cluster.pass(2_000);
    let job = cluster.job("j");
    assert_eq!((job.sql.as_str(), job.state), (SQL, JobState::Running));
    assert!(Plan::decode(&job.plan).expect("a plan").operators.iter().all(|op| op.parallelism == 1));
}

#[test]
fn stop_and_cancel_overtake_a_replacement() {
    for stops in [true, false] {
        let mut cluster = running(&[("w1", 4)]);
        cluster.worker("w1").acks = false;
        replace(&mut cluster, OTHER);
        cluster.ask(match stops {
            true => LeaderRequest::StopJob(StopJobRequest { job: "j".into(), ..StopJobRequest::default() }),
            false => LeaderRequest::CancelJob(CancelJobRequest { job: "j".into(), ..CancelJobRequest::default() }),
        });
        assert_eq!(given_up(&cluster), if stops { "the job is being stopped" } else { "the job is CANCELLED" });
        let id = ask(&mut cluster, request(LESS));
        assert_eq!(cluster.replies[&id].as_ref().expect_err("too late").code, ErrorCode::Conflict);
    }
    // If a job's new SQL fails before its first checkpoint, the job rolls back and finishes with its old SQL.
    let mut cluster = running(&[("w1", 4)]);
    replace(&mut cluster, OTHER);
    cluster.ask(LeaderRequest::StopJob(StopJobRequest { job: "j".into(), ..StopJobRequest::default() }));
    cluster.blames("w1", 0, "a bad row");
    cluster.pass(20);
    assert_eq!((cluster.job("j").state, cluster.job("j").sql.as_str()), (JobState::Stopping, SQL));
    cluster.ends(COUNTS);
    cluster.ends(COPIES);
    cluster.pass(20);
    assert_eq!(cluster.job("j").state, JobState::Finished, "{:#?}", cluster.transcript);
}

#[test]
fn job_at_its_end_is_not_replaced() {
    let mut cluster = running(&[("w1", 4)]);
    cluster.worker("w1").commits = false;
    cluster.ends(COUNTS);
    cluster.ends(COPIES);
    assert!(cluster.core.executions[&JobId("j".into())].checkpoints.machine().is_ending());
    let id = ask(&mut cluster, request(OTHER));
    assert!(cluster.replies[&id].as_ref().expect_err("too late").message.contains("is about to finish"));
}

#[test]
fn old_deployments_do_not_affect_the_new_revision() {
    let mut cluster = running(&[("w1", 4)]);
    let old: Vec<_> = cluster.workers["w1"].held.iter().map(|(id, (_, deploy))| (id.clone(), deploy.clone())).collect();
    replace(&mut cluster, OTHER);
    cluster.worker("w1").acks = false;
    cluster.pass(1_000);
    let before = cluster.core.meta().clone();
    for (id, deploy) in old {
        for event in super::script::commits(&deploy, id.region, Epoch(9)) {
            cluster.reports_event_of("w1", id.clone(), event);
        }
        let error = ef_proto::error::Error::invalid("of the old one");
        cluster.reports_event_of(
            "w1",
            id,
            ef_proto::rpc::DeploymentReport::Failed { operator: ef_proto::ids::OperatorId(7), error },
        );
    }
    assert_eq!(*cluster.core.meta(), before);
}

#[test]
fn removed_sinks_commit_first_after_losing_a_worker_with_several_regions() {
    let mut cluster = running(&[("w1", 4)]);
    cluster.worker("w1").commits = false;
    replace(&mut cluster, LESS);
    cluster.pass(1_000);
    assert_eq!(stands(&cluster).2, ReplacementStage::Waiting);
    cluster.kill("w1");
    cluster.worker("w1").commits = true;
    cluster.forget();
    cluster.dial("w1");
    cluster.pass(5_000);
    // The job restarts once with its old SQL so that the sinks can commit; the new SQL then starts from the next checkpoint.
    assert_eq!(cluster.lines("w1: deploy from 2").len(), 2, "{:#?}", cluster.transcript);
    assert_eq!(stands(&cluster), (2, 2, ReplacementStage::Running), "{:#?}", cluster.transcript);
}
