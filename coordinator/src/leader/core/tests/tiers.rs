//! Tests that the tables of a tier with sites run at the sites, even if this cluster has workers in the same tier.

use super::script::{SQL, ScriptedCluster, plan, plan_of};
use super::sites::{EVERY_SECOND, OTHER, ScriptedSite, answer, submit, text};
use crate::access::ApiCaller;
use crate::leader::core::{LeaderEffect, LeaderEvent, RequestId};
use crate::leader::mailbox::{LeaderRequest, LeaderResponse};
use crate::meta::{JobState, MetaCommand};
use ef_proto::ids::JobId;
use ef_proto::placement::Tier;
use ef_proto::wire::generated::control::*;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A job that repeats no other, because it has its own name and variables.
fn named(name: &str) -> SubmitRequest {
    SubmitRequest { name: name.into(), vars: BTreeMap::from([("job".into(), name.into())]), ..text(SQL) }
}

#[test]
fn tier_with_a_site_runs_at_sites_regardless_of_workers() {
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 4);
    cluster.start_in("w2", 4, Tier::Gateway);
    let mut regional = ScriptedSite::new("north", "regional", 1, 0);
    regional.dial(&mut cluster).expect("welcome");
    cluster.replan = Some(plan("", 1, &[]));
    submit(&mut cluster, text(SQL)).expect("planned");
    assert_eq!(cluster.cut.take().expect("divided").tiers, [Tier::Regional, Tier::Cloud]);
    // The regional site has gateways as children and forwards their SQL to them.
    let state = SiteState { tiers: vec!["gateway".into(), "cloud".into()], ..SiteState::default() };
    regional.reports_event(&mut cluster, state).expect("heard");
    let response = submit(&mut cluster, named("second")).expect("planned");
    assert_eq!(cluster.cut.take().expect("divided").tiers, [Tier::Gateway, Tier::Regional, Tier::Cloud]);
    assert!(regional.wanted().contains(&(response.job, 1)));
    let told = "tables in tier gateway run at the sites of this tier, and not on worker `w2`";
    assert_eq!(response.notices, [told]);
    let dry_run = SubmitRequest { dry_run: true, ..named("third") };
    assert_eq!(submit(&mut cluster, dry_run).expect("planned").notices, [told]);
    // The worker dies.
    cluster.kill("w2");
    cluster.pass(11_000);
    assert_eq!(submit(&mut cluster, named("third")).expect("planned").notices, Vec::<String>::new());
    assert_eq!(cluster.cut.take().expect("divided").tiers, [Tier::Gateway, Tier::Regional, Tier::Cloud]);
}

#[test]
fn stored_plan_that_ignores_restricted_columns_is_deployed_with_withheld_errors() {
    let mut cluster = ScriptedCluster::new();
    cluster.start_in("w1", 4, Tier::Gateway);
    let stored = plan_of(&SQL.replace("'datagen'", "'datagen', 'tier' = 'gateway'"), 1, &[]);
    assert!(!stored.covers_restricted_columns());
    cluster.replan = Some(stored);
    submit(&mut cluster, text(&SQL.replace("'datagen'", "'datagen', 'residency.columns' = 'v'"))).expect("planned");

    let (_, request) = cluster.workers["w1"].held.values().next().expect("deployed");
    let deployed = ef_proto::plan::Plan::decode(&request.plan).expect("a plan");
    assert!(deployed.operators.iter().all(|operator| deployed.has_withheld_errors(operator.id)));
}

/// Test setup: a job with a gateway-tier table runs on one of this cluster's own gateway workers, and then the first
/// edge site connects.
fn before_the_first_site() -> (ScriptedCluster, ScriptedSite, String) {
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 4);
    cluster.start_in("w2", 4, Tier::Gateway);
    let at_gateways = SQL.replace("'datagen'", "'datagen', 'tier' = 'gateway'");
    cluster.replan = Some(plan_of(&format!("{EVERY_SECOND}{at_gateways}"), 1, &[]));
    let job = submit(&mut cluster, text(SQL)).expect("planned").job;
    assert_eq!((cluster.job(&job).state, cluster.cut.take()), (JobState::Running, None));
    cluster.pass(2_000);
    let mut gateway = ScriptedSite::new("plant-a", "gateway", 1, 0);
    gateway.dial(&mut cluster).expect("welcome");
    (cluster, gateway, job)
}

#[test]
fn job_is_replanned_if_the_first_site_registers_during_planning() {
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 4);
    let unsplit_plan = plan_of(&SQL.replace("'datagen'", "'datagen', 'tier' = 'gateway'"), 1, &[]);
    cluster.replan = Some(unsplit_plan.clone());

    let mut gateway = ScriptedSite::new("plant-a", "gateway", 1, 0);
    gateway.dial(&mut cluster).expect("welcome");
    cluster.submit("pump", &unsplit_plan);

    assert_eq!(cluster.cut.take().expect("the job is split").tiers, [Tier::Gateway, Tier::Cloud]);
}

#[test]
fn new_leader_repeats_an_unfinished_replan_for_the_first_site() {
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 4);
    let unsplit_plan = plan_of(&SQL.replace("'datagen'", "'datagen', 'tier' = 'gateway'"), 1, &[]);
    cluster.submit("pump", &unsplit_plan);
    cluster.replan = Some(unsplit_plan);
    ScriptedSite::new("plant-a", "gateway", 1, 0).dial(&mut cluster).expect("welcome");

    // The leader dies when it has committed the site's record, but not yet the new plan.
    let site_record = cluster.log.iter().position(|command| matches!(command, MetaCommand::Site { .. }));
    cluster.log.truncate(site_record.expect("the site is recorded") + 1);
    cluster.cut = None;
    cluster.restart_leader();

    assert_eq!(cluster.cut.take().expect("the job is split").tiers, [Tier::Gateway, Tier::Cloud]);
}

#[test]
fn job_on_a_gateway_worker_stays_there_with_a_new_revision() {
    let (mut cluster, gateway, job) = before_the_first_site();
    let replace = |sql| SubmitRequest { replace: job.clone(), ..text(sql) };
    submit(&mut cluster, replace(OTHER)).expect("it fits");
    cluster.pass(3_000);
    assert_eq!((cluster.job(&job).revision, cluster.cut.take(), gateway.wanted()), (2, None, vec![]));
    // Although an edge site has connected, the job must stay on this cluster's own gateway worker, even after that
    // worker or the coordinator restarts.
    cluster.kill("w2");
    cluster.pass(11_000);
    cluster.restart_leader();
    ["w1", "w2"].into_iter().for_each(|worker| cluster.dial(worker));
    cluster.pass(3_000);
    submit(&mut cluster, replace(SQL)).expect("it fits");
    assert_eq!(cluster.cut.take(), None);
    submit(&mut cluster, named("second")).expect("planned");
    assert_eq!(cluster.cut.take().expect("a new job is divided").tiers, [Tier::Gateway, Tier::Cloud]);
}

#[test]
fn job_from_a_savepoint_stays_on_the_gateway_worker() {
    let (mut cluster, _gateway, job) = before_the_first_site();
    let newest = cluster.job(&job).checkpoint_path(cluster.job(&job).latest_checkpoint().expect("one a second").epoch);
    let create = CreateSavepointRequest { job, ..CreateSavepointRequest::default() };
    let Ok(LeaderResponse::Savepoint(savepoint)) = answer(&mut cluster, LeaderRequest::CreateSavepoint(create)) else {
        panic!("it runs")
    };
    cluster.pass(2_000);
    for from_savepoint in [savepoint.id, newest] {
        submit(&mut cluster, SubmitRequest { from_savepoint, dry_run: true, ..text(SQL) }).expect("it could start");
        assert_eq!(cluster.cut.take(), None);
    }
}

/// The files that the planner receives for this request.
fn list_explained_files(cluster: &mut ScriptedCluster, request: ExplainRequest) -> BTreeMap<String, Vec<u8>> {
    let event = LeaderEvent::Request { id: RequestId(1_000), request: LeaderRequest::Explain(request) };
    for effect in cluster.core.step(event, cluster.now) {
        if let LeaderEffect::Explain { request, .. } = effect {
            return request.models;
        }
    }
    panic!("the SQL is not planned")
}

#[test]
fn sql_of_a_visible_job_is_explained_with_its_files() {
    let mut cluster = ScriptedCluster::running("", 1, &[("w1", 4)]);
    let job = cluster.core.meta.jobs.get_mut(&JobId("j".into())).expect("it runs");
    job.models.insert("m.onnx".into(), "07".into());

    let request = ExplainRequest { name: "j".into(), sql: SQL.into(), ..ExplainRequest::default() };
    assert_eq!(list_explained_files(&mut cluster, request.clone())["m.onnx"], [7]);

    let with_own_file = ExplainRequest { models: BTreeMap::from([("m.onnx".into(), vec![8])]), ..request.clone() };
    assert_eq!(list_explained_files(&mut cluster, with_own_file)["m.onnx"], [8]);

    let other_sql = ExplainRequest { sql: "SELECT 1".into(), ..request.clone() };
    assert!(list_explained_files(&mut cluster, other_sql).is_empty());

    cluster.core.caller = Arc::new(ApiCaller { jobs: vec!["other".into()], ..ApiCaller::local("restricted") });
    assert!(list_explained_files(&mut cluster, request).is_empty());
}
