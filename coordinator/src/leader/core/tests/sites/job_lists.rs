//! Tests of which jobs and revisions sites receive.

use super::super::script::{COUNTS, SQL};
use super::{OTHER, answer, divided, sites, submit, text};
use crate::leader::mailbox::{LeaderRequest, LeaderResponse};
use crate::meta::JobState;
use ef_proto::error::ErrorCode;
use ef_proto::placement::Tier;
use ef_proto::wire::generated::control::*;

#[test]
fn site_is_notified_of_its_jobs_and_of_their_end() {
    let (mut cluster, gateway, job) = divided();
    let cut = cluster.cut.clone().expect("it is divided");
    assert_eq!((cut.job.as_str(), cut.here, cut.tiers), (job.as_str(), Tier::Cloud, vec![Tier::Gateway, Tier::Cloud]));
    assert_eq!(gateway.wanted(), [(job.clone(), 1)]);
    let wanted = SiteRevision { job: job.clone(), revision: 1, ..SiteRevision::default() };
    let name = sites(&mut cluster).remove(0).name;
    let ask_for_sql = |site: &str| LeaderRequest::SiteText { site: site.into(), wanted: wanted.clone() };
    let Ok(LeaderResponse::SiteText(other)) = answer(&mut cluster, ask_for_sql("unknown")) else { panic!() };
    assert_eq!((other.site, other.locations), (None, vec![]));
    let send = |site: &str| LeaderRequest::SourceOf { stream: format!("{job}/00ab"), sender: Some(site.into()) };
    assert!(answer(&mut cluster, send(&name)).is_ok() && answer(&mut cluster, send("unknown")).is_err());
    let Ok(LeaderResponse::SiteText(whole)) = answer(&mut cluster, ask_for_sql(&name)) else { panic!() };
    assert_eq!(whole.site.map(|part| (part.site, part.here)), Some((name.clone(), Tier::Gateway)));
    let request = whole.text.request.expect("a text");
    assert_eq!((request.sql.as_str(), request.name.as_str(), request.parallelism), (SQL, "pumps", None));
    let (tiers, version) = (vec!["gateway".into(), "cloud".into()], crate::planner::VERSION.into());
    let part = Part { job: job.clone(), tiers, slices: true, version, ..Part::default() };
    assert_eq!(request.part, Some(part.clone()));
    // The site reports the job's state.
    let said = SiteJob { job: job.clone(), revision: 1, state: "RUNNING".into(), ..SiteJob::default() };
    gateway.reports_event(&mut cluster, SiteState { jobs: vec![said], ..SiteState::default() }).expect("heard");
    let shown = sites(&mut cluster).remove(0);
    assert_eq!((shown.state.as_str(), shown.jobs[0].wanted, shown.jobs[0].name.as_str()), ("CONNECTED", 1, "pumps"));
    let Ok(LeaderResponse::Jobs(jobs)) = answer(&mut cluster, LeaderRequest::ListJobs) else { panic!() };
    assert_eq!((jobs.jobs[0].sites, jobs.jobs[0].sites_running, jobs.jobs[0].part.as_ref()), (1, 1, Some(&part)));
    // Restarting the job at the parent coordinator must not change the job list sent to the edge site.
    let mut told = gateway.told.clone();
    told.mark_unchanged();
    cluster.kill("w1");
    cluster.dial("w1");
    cluster.pass(2_000);
    assert_eq!((cluster.job(&job).state, cluster.job(&job).restarts), (JobState::Running, 2));
    assert!(!told.has_changed().expect("the stream goes on"));
    answer(&mut cluster, LeaderRequest::CancelJob(CancelJobRequest { job, ..CancelJobRequest::default() }))
        .expect("cancelled");
    assert_eq!(gateway.wanted(), []);
    assert_eq!(answer(&mut cluster, ask_for_sql(&name)).expect_err("gone").code, ErrorCode::NotFound);
}

#[test]
fn site_gets_a_revision_after_its_first_checkpoint_at_the_parent() {
    let (mut cluster, gateway, job) = divided();
    cluster.pass(1_000);
    let replace = |sql| SubmitRequest { replace: job.clone(), ..text(sql) };
    submit(&mut cluster, replace(OTHER)).expect("it fits");
    assert_eq!((cluster.job(&job).revision, gateway.wanted()), (2, vec![(job.clone(), 1)]));
    cluster.blames("w1", COUNTS, "a bad row");
    cluster.pass(1_000);
    assert_eq!((cluster.job(&job).revision, gateway.wanted()), (1, vec![(job.clone(), 1)]), "it went back");
    submit(&mut cluster, replace(OTHER)).expect("it fits");
    cluster.pass(2_000);
    assert_eq!(gateway.wanted(), [(job.clone(), 3)]);
}

#[test]
fn new_revision_is_higher_than_any_that_sites_remember() {
    let (mut cluster, gateway, job) = divided();
    // The edge site reports a newer SQL revision than this coordinator knows, as happens after a restore from a backup.
    let said = SiteJob { job: job.clone(), revision: 7, state: "RUNNING".into(), ..SiteJob::default() };
    gateway.reports_event(&mut cluster, SiteState { jobs: vec![said], ..SiteState::default() }).expect("heard");
    assert_eq!(
        submit(&mut cluster, SubmitRequest { replace: job.clone(), ..text(OTHER) }).expect("it fits").revision,
        8
    );
    cluster.pass(2_000);
    assert_eq!(gateway.wanted(), [(job, 8)]);
}

#[test]
fn job_that_fails_at_one_site_fails_only_there() {
    let (mut cluster, gateway, job) = divided();
    let reason = "no such broker".to_string();
    let said = SiteJob { job: job.clone(), revision: 1, state: "FAILED".into(), reason, ..SiteJob::default() };
    gateway.reports_event(&mut cluster, SiteState { jobs: vec![said], ..SiteState::default() }).expect("heard");
    cluster.pass(10_000);
    assert_eq!((cluster.job(&job).state, cluster.job(&job).restarts), (JobState::Running, 0));
    let shown = &sites(&mut cluster)[0].jobs[0];
    assert_eq!((shown.state.as_str(), shown.reason.as_str()), ("FAILED", "no such broker"));
    let Ok(LeaderResponse::Jobs(jobs)) = answer(&mut cluster, LeaderRequest::ListJobs) else { panic!() };
    assert_eq!((jobs.jobs[0].sites, jobs.jobs[0].sites_running), (1, 0));
}
