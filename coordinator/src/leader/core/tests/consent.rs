//! Tests of the requests that would destroy rows at sites, repeat output, or undo another user's change.

use super::script::{SQL, ScriptedCluster, plan};
use super::sites::{EVERY_SECOND, OTHER, ScriptedSite, answer, divided, submit, text};
use crate::leader::mailbox::LeaderRequest;
use crate::meta::JobState;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::*;

pub(super) fn list_offered_codes(refusal: &Error) -> Vec<String> {
    let (_, codes) = refusal.message.rsplit_once("--accept-loss ").unwrap_or_else(|| panic!("{refusal}"));
    codes.split(',').map(String::from).collect()
}

fn report(cluster: &mut ScriptedCluster, site: &ScriptedSite, job: &str, state: &str, rows: u64) {
    let backlog = Some(Backlog { rows, ..Backlog::default() });
    let report = SiteJob { job: job.into(), revision: 1, state: state.into(), backlog, ..SiteJob::default() };
    site.reports_event(cluster, SiteState { jobs: vec![report], ..SiteState::default() }).expect("it is connected");
}

fn start_cluster() -> ScriptedCluster {
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 8);
    cluster.replan = Some(plan(EVERY_SECOND, 1, &[]));
    cluster
}

#[test]
fn cancel_deletes_only_the_rows_of_the_offline_sites_that_it_has_listed() {
    let (mut cluster, first, job) = divided();
    let mut second = ScriptedSite::new("plant-b", "gateway", 1, 0);
    second.dial(&mut cluster).expect("welcome");
    report(&mut cluster, &first, &job, "RUNNING", 480);
    first.hang_up(&mut cluster);
    let cancel = |cluster: &mut ScriptedCluster, accept_losses| {
        let request = CancelJobRequest { job: job.clone(), accept_losses, ..CancelJobRequest::default() };
        answer(cluster, LeaderRequest::CancelJob(request))
    };

    let refusal = cancel(&mut cluster, Vec::new()).expect_err("a site is offline");
    assert!(refusal.message.contains("deleted: plant-a. They had reported 480 rows"), "{refusal}");

    second.hang_up(&mut cluster);
    let refusal = cancel(&mut cluster, list_offered_codes(&refusal)).expect_err("another site is offline");
    assert!(refusal.message.contains("plant-a, plant-b"), "{refusal}");
    assert_eq!(cluster.job(&job).state, JobState::Running);

    cancel(&mut cluster, list_offered_codes(&refusal)).expect("it is accepted");
    assert_eq!(cluster.job(&job).state, JobState::Cancelled);
    assert!(cluster.job(&job).events.iter().any(|event| event.message.starts_with("480 rows at 1 site")));
}

#[test]
fn plain_stop_keeps_the_parts_at_sites_for_a_resume() {
    for is_offline in [false, true] {
        let (mut cluster, mut gateway, job) = divided();
        cluster.pass(1_000);
        report(&mut cluster, &gateway, &job, "RUNNING", 7);
        if is_offline {
            gateway.hang_up(&mut cluster);
        }

        let stop = StopJobRequest { job: job.clone(), force: is_offline, ..StopJobRequest::default() };
        answer(&mut cluster, LeaderRequest::StopJob(stop)).expect("it is running");
        if !is_offline {
            report(&mut cluster, &gateway, &job, "FINISHED", 0);
        }
        cluster.pass(1_000);
        [0, 1].into_iter().for_each(|region| cluster.ends(region));
        cluster.pass(20);
        assert_eq!(cluster.job(&job).state, JobState::Finished, "{:#?}", cluster.transcript);
        assert!(cluster.job(&job).events.iter().all(|event| !event.message.contains("deleted")));

        cluster.restart_leader();
        cluster.dial("w1");
        gateway.dial(&mut cluster).expect("it is known");
        assert!(gateway.told.borrow().clone().expect("a list").jobs[0].hold);

        submit(&mut cluster, SubmitRequest { resume: job.clone(), ..SubmitRequest::default() }).expect("it resumes");
        cluster.pass(3_000);
        assert_eq!(gateway.wanted(), [(job, 2)]);
    }
}

#[test]
fn second_job_of_a_name_needs_consent() {
    let mut cluster = start_cluster();
    let first = submit(&mut cluster, text(SQL)).expect("it is new").job;

    let refusal = submit(&mut cluster, SubmitRequest { fresh: true, ..text(SQL) }).expect_err("it runs already");
    assert!(refusal.message.contains(&format!("--replace {first}")), "{refusal}");
    assert_eq!(cluster.core.meta().jobs.len(), 1);

    submit(&mut cluster, SubmitRequest { accept_losses: list_offered_codes(&refusal), ..text(SQL) }).expect("accepted");
    assert_eq!(cluster.core.meta().jobs.len(), 2);
}

#[test]
fn submission_is_refused_while_its_first_attempt_is_being_committed() {
    let mut cluster = start_cluster();
    cluster.stop_log();
    cluster.ask(LeaderRequest::Submit(text(SQL)));

    let refusal = submit(&mut cluster, text(SQL)).expect_err("the first is in the log");
    assert!(refusal.code == ErrorCode::Conflict && refusal.message.contains("is being submitted"), "{refusal}");
}

#[test]
fn replacement_of_an_outdated_revision_is_refused() {
    let mut cluster = start_cluster();
    let job = submit(&mut cluster, text(SQL)).expect("it is new").job;
    let replace = |sql: &str, expected_revision| SubmitRequest { replace: job.clone(), expected_revision, ..text(sql) };
    cluster.pass(1_000);
    submit(&mut cluster, replace(OTHER, 1)).expect("it is current");
    cluster.pass(3_000);

    let refusal = submit(&mut cluster, replace("a third text", 1)).expect_err("revision 2 would be undone");
    assert!(refusal.code == ErrorCode::Conflict && refusal.message.contains("runs revision 2"), "{refusal}");
    assert_eq!(cluster.job(&job).sql, OTHER);

    assert!(submit(&mut cluster, replace(OTHER, 1)).expect("a retry changes nothing").unchanged);
    submit(&mut cluster, replace("a third text", 2)).expect("it is current");
}
