//! Tests of stalled jobs and of lost rows, in this cluster and at sites.

use super::super::LeaderEvent;
use super::super::job::plans::list_all_subtasks;
use super::script::{COPIES, COUNTS, SQL, ScriptedCluster, plan};
use super::sites::{EVERY_SECOND, PARENT_MIRROR, ScriptedSite, answer, divided, sites, submit, text};
use crate::leader::mailbox::{LeaderRequest, LeaderResponse};
use ef_proto::counters::Counter;
use ef_proto::ids::{SubtaskId, WorkerId};
use ef_proto::plan::OperatorKind;
use ef_proto::rpc::{self, SubtaskLoad, SubtaskStall, SubtaskStallKind, WorkerLoad, WorkerMessage};
use ef_proto::wire::generated::control::*;

pub fn job(cluster: &mut ScriptedCluster) -> Job {
    match answer(cluster, LeaderRequest::ListJobs) {
        Ok(LeaderResponse::Jobs(mut jobs)) => jobs.jobs.remove(0),
        other => panic!("{other:?}"),
    }
}

fn reason(cluster: &mut ScriptedCluster) -> (String, String) {
    let job = job(cluster);
    (job.waits, job.reason)
}

fn events(cluster: &ScriptedCluster, id: &str, kind: &str) -> Vec<String> {
    let events = cluster.job(id).events.iter().filter(|event| event.kind == kind);
    events.map(|event| event.message.clone()).collect()
}

/// Makes all subtasks report their counters. `change` gets the table name for a source, and "" for other operators.
pub fn all_report(cluster: &mut ScriptedCluster, change: impl Fn(&str, &mut SubtaskLoad)) {
    let run = cluster.core.executions.values().next().expect("one job");
    let load = |subtask: SubtaskId| {
        let region = run.tasks.of(subtask.operator).expect("in a task").region;
        let mut load = SubtaskLoad::new(run.regions.current_deployment(region).cloned()?, subtask);
        let table = match run.plan.operator(subtask.operator).map(|op| &op.kind) {
            Some(OperatorKind::Source(source)) => source.table.as_str(),
            _ => "",
        };
        change(table, &mut load);
        Some(load)
    };
    let subtasks = list_all_subtasks(&run.plan).into_iter().filter_map(load).collect();
    let session = cluster.worker("w1").session.expect("connected");
    let report = WorkerMessage::Heartbeat(WorkerLoad { subtasks, ..WorkerLoad::default() });
    cluster.step(LeaderEvent::Report { worker: WorkerId("w1".into()), session, report });
}

/// Makes the source of table `a` report the metrics that `change` sets.
pub fn reads(cluster: &mut ScriptedCluster, change: impl Fn(&mut SubtaskLoad)) {
    all_report(cluster, |table, load| {
        if table == "a" {
            change(load);
        }
    });
}

#[test]
fn unreachable_server_is_the_stall_reason_until_it_returns() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4)]);
    cluster.pass(3_000);
    assert_eq!(reason(&mut cluster), (String::new(), String::new()));
    let since_ms = cluster.now;
    let (kind, what) = (SubtaskStallKind::Server, "no broker".to_string());
    let refused = Some(SubtaskStall { is_state_store: false, kind, what, since_ms });
    reads(&mut cluster, |load| load.obstacle.clone_from(&refused));
    cluster.pass(2_000);
    assert_eq!(reason(&mut cluster).0, "", "it may be back in a moment");
    cluster.pass(2_000);
    let expected = "table `a`: no broker, since 1970-01-01 00:16:43";
    assert_eq!(reason(&mut cluster), ("server".into(), expected.into()));
    assert_eq!(events(&cluster, "j", "WAIT"), [""; 0]);
    cluster.pass(60_000);
    assert_eq!(events(&cluster, "j", "WAIT"), [expected]);
    reads(&mut cluster, |_| {});
    cluster.pass(1_000);
    assert_eq!(reason(&mut cluster).0, "");
    let events = events(&cluster, "j", "WAIT");
    assert!(events.len() == 2 && events[1].starts_with("resumed after 1m"), "{events:?}");
}

#[test]
fn failing_checkpoints_are_a_stall_reason() {
    let tolerant = "SET 'execution.checkpointing.interval' = '1 s'; SET 'execution.checkpointing.timeout' = '2 s';
        SET 'execution.checkpointing.tolerable-failed-checkpoints' = '1000';";
    let mut cluster = ScriptedCluster::running(tolerant, 1, &[("w1", 4)]);
    cluster.pass(3_000);
    cluster.worker("w1").acks = false;
    cluster.pass(9_000);
    assert_eq!(reason(&mut cluster).0, "");
    cluster.pass(6_000);
    let (kind, why) = reason(&mut cluster);
    assert!(kind == "checkpoint" && why.starts_with("no checkpoint has completed since 1970-01-01 00:16:4"), "{why}");
    cluster.worker("w1").acks = true;
    cluster.pass(5_000);
    assert_eq!(reason(&mut cluster).0, "");
}

#[test]
fn slow_checkpoint_names_the_operators_it_waits_for() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4)]);
    cluster.pass(3_000);
    cluster.stop_store();
    cluster.pass(7_000);
    assert_eq!(reason(&mut cluster).0, "");
    cluster.pass(4_000);
    let (kind, why) = reason(&mut cluster);
    assert!(kind == "checkpoint" && why.contains(" waits for the state store since 1970-"), "{why}");
    cluster.start_store(Ok(()));
    cluster.pass(2_000);
    assert_eq!(reason(&mut cluster).0, "");
    cluster.worker("w1").acks = false;
    // A checkpoint only counts as slow once it has taken three times as long as the previous one.
    cluster.pass(40_000);
    let (kind, why) = reason(&mut cluster);
    assert!(kind == "checkpoint" && why.contains(" waits for `"), "{why}");
}

#[test]
fn checkpoint_that_waits_for_the_log_blames_neither_tasks_nor_the_store() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4)]);
    cluster.pass(3_000);
    cluster.stop_log();
    cluster.pass(12_000);
    let (kind, why) = reason(&mut cluster);
    assert!(kind == "checkpoint" && why.contains(" waits for the coordinator's log since"), "{why}");
    cluster.start_log();
    cluster.pass(2_000);
    assert_eq!(reason(&mut cluster).0, "");
}

#[test]
fn new_leader_reports_the_end_of_a_stall_from_an_earlier_leader() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4)]);
    let since_ms = cluster.now;
    let refused = Some(SubtaskStall {
        is_state_store: false,
        kind: SubtaskStallKind::Server,
        what: "no broker".into(),
        since_ms,
    });
    reads(&mut cluster, |load| load.obstacle.clone_from(&refused));
    cluster.pass(20_000);
    cluster.restart_leader();
    cluster.dial("w1");
    cluster.pass(80_000);
    assert_eq!(events(&cluster, "j", "WAIT").len(), 1, "it may be there still");
    cluster.pass(20_000);
    let events = events(&cluster, "j", "WAIT");
    assert!(events.len() == 2 && events[1].starts_with("resumed after 1m"), "{events:?}");
}

#[test]
fn job_without_free_slots_has_a_stall_metric() {
    let mut cluster = ScriptedCluster::running(EVERY_SECOND, 1, &[("w1", 4)]);
    cluster.kill("w1");
    cluster.pass(11_000);
    assert_eq!(reason(&mut cluster).0, "failure");
    cluster.pass(11_000);
    let (kind, why) = reason(&mut cluster);
    assert!(kind == "workers" && why.ends_with("there are no workers"), "{why}");
    cluster.start("w2", 4);
    assert_eq!(reason(&mut cluster), ("failure".into(), "worker `w1` is lost: no heartbeat for 10000 ms".into()));
    cluster.pass(7_000);
    assert_eq!(reason(&mut cluster), (String::new(), String::new()), "it has not failed again");
}

#[test]
fn job_whose_regions_do_not_all_fit_names_the_slots_of_the_others() {
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 1);
    cluster.submit("j", &plan(EVERY_SECOND, 1, &[]));
    let why = &cluster.job("j").reason;
    assert!(why.contains("0 are free") && why.ends_with("after 1 slot for the job's other failover regions"), "{why}");
}

#[test]
fn job_that_cannot_start_on_a_full_disk_reports_it() {
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 4);
    cluster.worker("w1").runs = false;
    cluster.submit("j", &plan(EVERY_SECOND, 1, &[]));
    cluster.stop_log();
    cluster.step(LeaderEvent::LogFull(true));
    for region in [COUNTS, COPIES] {
        cluster.reports_event("w1", region, rpc::DeploymentReport::Running);
    }
    cluster.pass(10_000);
    assert_eq!(job(&mut cluster).state, "DEPLOYING");
    let expected = "the disk of the data directory is full, since 1970-01-01 00:16:40";
    assert_eq!(reason(&mut cluster), ("disk".into(), expected.into()));
    cluster.step(LeaderEvent::LogFull(false));
    cluster.start_log();
    assert_eq!(job(&mut cluster).state, "RUNNING");
    assert_eq!(reason(&mut cluster), (String::new(), String::new()));
}

pub fn reports_event(cluster: &mut ScriptedCluster, site: &ScriptedSite, job: &str, part: SiteJob) {
    let said = SiteJob { job: job.into(), revision: 1, state: "RUNNING".into(), ..part };
    site.reports_event(cluster, SiteState { jobs: vec![said], ..SiteState::default() }).expect("heard");
}

#[test]
fn stall_reason_of_a_site_propagates_to_the_parent_job() {
    let (mut cluster, gateway, job) = divided();
    let full = SiteJob { reason: "the disk is full".into(), waits: "disk".into(), ..SiteJob::default() };
    reports_event(&mut cluster, &gateway, &job, full);
    cluster.pass(1_000);
    assert_eq!(reason(&mut cluster), ("site".into(), "site `plant-a`: the disk is full".into()));
    cluster.pass(10_000);
    assert_eq!(events(&cluster, &job, "WAIT"), ["site `plant-a`: the disk is full"]);
    reports_event(&mut cluster, &gateway, &job, SiteJob::default());
    cluster.pass(1_000);
    assert_eq!(reason(&mut cluster), (String::new(), String::new()));
}

#[test]
fn offline_sites_do_not_count_as_running() {
    let (mut cluster, gateway, job_id) = divided();
    let mut second = ScriptedSite::new("plant-b", "gateway", 1, 0);
    second.dial(&mut cluster).expect("welcome");
    for site in [&gateway, &second] {
        reports_event(&mut cluster, site, &job_id, SiteJob::default());
    }
    assert_eq!((job(&mut cluster).sites, job(&mut cluster).sites_running), (2, 2));
    second.hang_up(&mut cluster);
    assert_eq!((job(&mut cluster).sites, job(&mut cluster).sites_running), (2, 1));
    cluster.pass(70_000);
    assert_eq!(reason(&mut cluster).0, "", "there are other rows");
}

#[test]
fn stopping_job_reports_the_site_it_waits_for() {
    let (mut cluster, gateway, id) = divided();
    reports_event(&mut cluster, &gateway, &id, SiteJob::default());
    let stop = StopJobRequest { job: id, ..StopJobRequest::default() };
    answer(&mut cluster, LeaderRequest::StopJob(stop)).expect("all are there");
    gateway.hang_up(&mut cluster);
    cluster.pass(2_000);
    let why = "waits for sites that are offline: plant-a; `efctl stop --force` does not wait";
    assert_eq!(reason(&mut cluster), ("site".into(), why.into()));
}

#[test]
fn job_reports_when_all_its_sites_are_offline() {
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 4);
    let mut gateway = ScriptedSite::new("plant-a", "gateway", 1, 0);
    gateway.dial(&mut cluster).expect("welcome");
    let mut above = super::script::plan_of(PARENT_MIRROR, 1, &[]);
    for op in &mut above.operators {
        if let OperatorKind::Source(source) = &mut op.kind
            && let ef_proto::connector::SourceConnector::Bridge(bridge) = &mut source.connector
        {
            bridge.listen.clear();
        }
    }
    cluster.replan = Some(above);
    let id = submit(&mut cluster, text(SQL)).expect("it is planned").job;
    reports_event(&mut cluster, &gateway, &id, SiteJob::default());
    cluster.pass(70_000);
    assert_eq!(reason(&mut cluster).0, "");
    gateway.hang_up(&mut cluster);
    cluster.pass(5_000);
    let (kind, why) = reason(&mut cluster);
    assert!(kind == "site" && why.starts_with("waits for site `plant-a`, which is offline since 1970-"), "{why}");
    gateway.dial(&mut cluster).expect("welcome");
    cluster.pass(1_000);
    assert_eq!(reason(&mut cluster).0, "");
}

#[test]
fn late_rows_of_a_site_are_added_up_over_restarts_of_site_cloud_and_leader() {
    let (mut cluster, mut gateway, id) = divided();
    let counted = |late_rows| {
        let said = vec!["late rows of table `a`: 81 of 500".to_string()];
        SiteJob { counted: Some(Losses { late_rows, said, ..Losses::default() }), ..SiteJob::default() }
    };
    let late = |cluster: &mut ScriptedCluster| {
        let losses = |losses: Option<Losses>| losses.unwrap_or_default().late_rows;
        let (job, site) = (job(cluster), sites(cluster).remove(0));
        (losses(job.losses), losses(site.jobs[0].losses.clone()))
    };
    reports_event(&mut cluster, &gateway, &id, counted(81));
    assert_eq!(late(&mut cluster), (81, 81));
    // The edge site restarts, so it reports a lower count of lost rows than before.
    reports_event(&mut cluster, &gateway, &id, counted(4));
    assert_eq!(late(&mut cluster), (85, 85));
    // The cloud coordinator is killed and restarts.
    cluster.restart_leader();
    assert_eq!(late(&mut cluster), (85, 85));
    assert_eq!(job(&mut cluster).kept_losses, None, "the site may have more by now");
    gateway.dial(&mut cluster).expect("welcome");
    reports_event(&mut cluster, &gateway, &id, counted(5));
    assert_eq!(late(&mut cluster), (86, 86));
    gateway.hang_up(&mut cluster);
    assert_eq!(late(&mut cluster), (86, 86));
    assert_eq!(events(&cluster, &id, "LOSS"), ["site `plant-a`: late rows of table `a`: 81 of 500"], "once");
    assert_eq!(job(&mut cluster).losses.expect("counted").said.len(), 1);
}

#[test]
fn losses_of_a_deleted_site_stay_with_the_job() {
    let (mut cluster, gateway, id) = divided();
    let counted = Some(Losses { late_rows: 81, ..Losses::default() });
    reports_event(&mut cluster, &gateway, &id, SiteJob { counted, ..SiteJob::default() });
    gateway.hang_up(&mut cluster);
    let delete = DeleteSiteRequest { site: "plant-a".into(), dry_run: false };
    answer(&mut cluster, LeaderRequest::DeleteSite(delete)).expect("it is away");
    assert_eq!(job(&mut cluster).losses.expect("counted").late_rows, 81);
}

#[test]
fn loss_events_of_a_large_fleet_do_not_displace_other_events() {
    let (mut cluster, _gateway, id) = divided();
    for number in 1..300 {
        let mut site = ScriptedSite::new(&format!("shop-{number}"), "gateway", number, 0);
        site.dial(&mut cluster).expect("welcome");
        let counted = Some(Losses { said: vec!["late rows of table `a`".into()], ..Losses::default() });
        reports_event(&mut cluster, &site, &id, SiteJob { counted, ..SiteJob::default() });
    }
    let losses = events(&cluster, &id, "LOSS");
    assert_eq!((losses.len(), losses[0].as_str()), (21, "site `shop-1`: late rows of table `a`"));
    assert!(losses[20].starts_with("more sites have rows that reach no result"), "{}", losses[20]);
    assert!(cluster.job(&id).events.iter().any(|event| event.message == "submitted"));
}

#[test]
fn local_losses_and_site_losses_are_counted_separately() {
    let (mut cluster, gateway, id) = divided();
    let counted = Some(Losses { bad_rows: 2, ..Losses::default() });
    reports_event(&mut cluster, &gateway, &id, SiteJob { counted, ..SiteJob::default() });
    reads(&mut cluster, |load| {
        load.counts[Counter::BadRows] = 3;
        load.counts[Counter::LostRows] = 7;
    });
    let job = job(&mut cluster);
    let (all, kept) = (job.losses.expect("counted"), job.kept_losses.expect("counted"));
    assert_eq!((all.bad_rows, all.lost_rows, kept.bad_rows, kept.lost_rows), (5, 7, 2, 0));
}
