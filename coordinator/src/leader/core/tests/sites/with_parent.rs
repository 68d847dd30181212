//! Tests of a coordinator that is itself a site: jobs from its parent, and the rows that it sends there.

use super::super::script::{SQL, ScriptedCluster, plan, plan_of};
use super::{EVERY_SECOND, OTHER, PARENT_MIRROR, answer, from_above, submit, text};
use crate::access::{ApiCaller, PARENT};
use crate::leader::core::LeaderEvent;
use crate::leader::mailbox::{LeaderRequest, LeaderResponse, StreamSourceLocation};
use crate::meta::JobState;
use ef_proto::error::ErrorCode;
use ef_proto::ids::{Epoch, JobId, WorkerId};
use ef_proto::placement::Tier;
use ef_proto::rpc::{self, SubtaskLoad, WorkerLoad, WorkerMessage};
use ef_proto::wire::generated::control::*;
use std::sync::Arc;

#[test]
fn sql_from_the_parent_is_submitted_once_then_replaced() {
    let mut cluster = ScriptedCluster::site("plant-a/line-3", Tier::Gateway);
    cluster.start("w1", 4);
    cluster.replan = Some(plan(EVERY_SECOND, 1, &[]));
    let job = submit(&mut cluster, from_above(SQL)).expect("new").job;
    assert_eq!(job, "pumps-1.plant-a-line-3-a68cb742");
    let cut = cluster.cut.clone().expect("a part");
    assert_eq!((cut.job.as_str(), cut.site.as_str(), cut.here), ("pumps-1", "plant-a/line-3", Tier::Gateway));
    assert!(submit(&mut cluster, from_above(SQL)).expect("known").unchanged);
    cluster.pass(1_000);
    assert!(!submit(&mut cluster, from_above(OTHER)).expect("another").unchanged);
    cluster.pass(2_000);
    assert_eq!((cluster.job(&job).sql.as_str(), cluster.job(&job).revision), (OTHER, 2));
    // A user cannot change the parent's job at the site.
    let by_hand = SubmitRequest { replace: job.clone(), ..text(SQL) };
    let rescale = RescaleJobRequest { job: job.clone(), parallelism: Some(2), ..RescaleJobRequest::default() };
    let cancel = CancelJobRequest { job: job.clone(), ..CancelJobRequest::default() };
    for request in
        [LeaderRequest::Submit(by_hand), LeaderRequest::RescaleJob(rescale), LeaderRequest::CancelJob(cancel.clone())]
    {
        let error = answer(&mut cluster, request).expect_err("decided above");
        assert!(
            error.code == ErrorCode::Conflict && error.message.contains("`pumps-1` of this site's parent coordinator"),
            "{error}"
        );
    }
    cluster.core.caller = Arc::new(ApiCaller::local(PARENT));
    answer(&mut cluster, LeaderRequest::CancelJob(cancel)).expect("ended");
    let (reserved, incarnation) = (cluster.job(&job).reserved, cluster.job(&job).incarnation);
    assert_eq!(submit(&mut cluster, from_above(SQL)).expect("anew").job, job);
    let begun = cluster.job(&job);
    assert_eq!((begun.state, begun.revision, begun.checkpoints.len()), (JobState::Running, 3, 0));
    assert!(begun.incarnation > incarnation && begun.reserved >= reserved, "numbers are given out once");
    cluster.pass(1_000);
    assert!(
        cluster.job(&job).latest_checkpoint().is_some_and(|newest| newest.epoch > Epoch(3)),
        "{:#?}",
        cluster.transcript
    );
}

#[test]
fn two_submissions_of_one_part_make_one_job() {
    let mut cluster = ScriptedCluster::site("plant-a", Tier::Gateway);
    cluster.start("w1", 4);
    cluster.replan = Some(plan("", 1, &[]));
    cluster.stop_log();
    let ids = [SQL, OTHER].map(|sql| cluster.ask(LeaderRequest::Submit(from_above(sql))));
    cluster.start_log();
    let answers = ids.map(|id| cluster.replies[&id].as_ref().map_err(|error| error.code).map(drop));
    assert_eq!(answers, [Ok(()), Err(ErrorCode::Conflict)]);
    assert_eq!(
        (cluster.core.meta().jobs.len(), cluster.core.meta().jobs.values().next().expect("one").sql.as_str()),
        (1, SQL)
    );
}

#[test]
fn bad_parts_are_refused() {
    let mut cluster = ScriptedCluster::site("plant-a", Tier::Gateway);
    for (job, tiers, expected) in [
        ("", vec!["gateway", "cloud"], "not the id of a job"),
        ("a/../b", vec!["gateway", "cloud"], "not the id of a job"),
        ("a", vec!["gateway", "fog"], "fog"),
        ("a", vec!["device", "gateway"], "in tier gateway"),
        ("a", vec![], "in tier gateway"),
    ] {
        let part = Part {
            job: job.into(),
            tiers: tiers.into_iter().map(String::from).collect(),
            slices: true,
            ..Part::default()
        };
        let error = submit(&mut cluster, SubmitRequest { part: Some(part), ..text(SQL) }).expect_err(expected);
        assert!(error.code == ErrorCode::Invalid && error.message.contains(expected), "{error}");
    }
}

#[test]
fn source_of_a_stream_is_where_it_is_deployed() {
    use ef_proto::connector::SourceConnector::Bridge;
    let mut plan = plan_of(PARENT_MIRROR, 1, &[]);
    let source = |cluster: &mut ScriptedCluster| {
        answer(cluster, LeaderRequest::SourceOf { stream: "pumps-1/00ab".into(), sender: None })
    };
    let mut cluster = ScriptedCluster::new();
    cluster.submit("by-hand", &plan);
    assert_eq!(
        source(&mut cluster),
        Ok(LeaderResponse::Source(StreamSourceLocation::Above)),
        "it has an address of its own"
    );
    for op in &mut plan.operators {
        if let ef_proto::plan::OperatorKind::Source(source) = &mut op.kind
            && let Bridge(bridge) = &mut source.connector
        {
            bridge.listen.clear();
        }
    }
    cluster.submit("j", &plan);
    assert_eq!(source(&mut cluster).expect_err("no worker is there").code, ErrorCode::Unavailable);
    cluster.start("w1", 4);
    assert_eq!(source(&mut cluster), Ok(LeaderResponse::Source(StreamSourceLocation::Worker("w1:1".into()))));
}

#[test]
fn backlogs_are_summed_by_job() {
    let mut cluster = ScriptedCluster::running("", 1, &[("w1", 4)]);
    let (deployment, subtasks) = {
        let run = cluster.core.executions.values().next().expect("one job");
        (run.regions.current_deployment(0).cloned().expect("deployed"), run.list_subtasks_in_region(0))
    };
    let backlog = |rows, since_ms| rpc::SinkBacklog {
        rows,
        bytes: 10,
        since_ms,
        limit_bytes: 100,
        free_bytes: rows,
        dropped_rows: 4,
        rows_per_hour: 5,
        bytes_per_hour: 6,
    };
    let load =
        |(subtask, backlog)| SubtaskLoad { backlog: Some(backlog), ..SubtaskLoad::new(deployment.clone(), subtask) };
    let subtasks = subtasks.into_iter().zip([backlog(1, 0), backlog(2, 7)]).map(load).collect();
    let session = cluster.worker("w1").session.expect("connected");
    let report = WorkerMessage::Heartbeat(WorkerLoad { subtasks, ..WorkerLoad::default() });
    cluster.step(LeaderEvent::Report { worker: WorkerId("w1".into()), session, report });
    let expected = rpc::SinkBacklog {
        rows: 3,
        bytes: 20,
        since_ms: 7,
        limit_bytes: 200,
        free_bytes: 1,
        dropped_rows: 8,
        rows_per_hour: 10,
        bytes_per_hour: 12,
    };
    let found = answer(&mut cluster, LeaderRequest::Backlogs);
    assert_eq!(found, Ok(LeaderResponse::Backlogs([(JobId("j".into()), expected)].into())));
}
