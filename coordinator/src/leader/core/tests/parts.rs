//! Tests of what happens to a job's operators at sites when the job is stopped, cancelled, or resumed from its savepoint.

use super::consent::list_offered_codes;
use super::script::{COPIES, SQL, ScriptedCluster, plan};
use super::sites::{EVERY_SECOND, OTHER, ScriptedSite, answer, divided, from_above, nothing, submit, text};
use crate::access::{ApiCaller, PARENT};
use crate::leader::mailbox::{LeaderRequest, LeaderResponse};
use crate::meta::{JobState, ReplacementStage};
use ef_proto::ids::JobId;
use ef_proto::placement::Tier;
use ef_proto::wire::generated::control::*;
use std::sync::Arc;

/// A job that is split between cloud and gateway, and was stopped with a savepoint while its site was offline.
fn saved() -> (ScriptedCluster, ScriptedSite, String, String) {
    let (mut cluster, mut gateway, job) = divided();
    cluster.pass(1_000);
    gateway.hang_up(&mut cluster);
    let stop = StopJobRequest { job: job.clone(), savepoint: Some(String::new()), ..StopJobRequest::default() };
    let Ok(LeaderResponse::StopJob(stopped)) = answer(&mut cluster, LeaderRequest::StopJob(stop)) else {
        panic!("no site is needed")
    };
    [0, 1].into_iter().for_each(|region| cluster.ends(region));
    cluster.pass(20);
    assert_eq!(cluster.job(&job).state, JobState::Finished, "{:#?}", cluster.transcript);
    cluster.restart_leader();
    cluster.dial("w1");
    gateway.dial(&mut cluster).expect("it is back");
    assert_eq!(held(&gateway), [(job.clone(), 1, true)]);
    (cluster, gateway, job, stopped.savepoint)
}

/// Returns the jobs that a test site was asked to run, each as (job, SQL revision, whether it is paused).
fn held(gateway: &ScriptedSite) -> Vec<(String, u32, bool)> {
    let list = gateway.told.borrow().clone().expect("the stream goes on");
    list.jobs.into_iter().map(|told| (told.job, told.revision, told.hold)).collect()
}

#[test]
fn job_that_ends_waits_for_what_its_sites_have_read() {
    for drain in [true, false] {
        let stopped = |force| {
            let (mut cluster, gateway, job) = divided();
            let stop = StopJobRequest { job: job.clone(), drain, force, ..StopJobRequest::default() };
            answer(&mut cluster, LeaderRequest::StopJob(stop)).expect("it is to stop");
            let told = gateway.told.borrow().clone().expect("the stream goes on").jobs.remove(0);
            assert_eq!((told.drain, told.stop, told.hold), (drain, !drain, false));
            (cluster, gateway, job)
        };
        let stops = |cluster: &ScriptedCluster| !cluster.lines(&format!("stop, drain {drain}")).is_empty();
        let (mut cluster, gateway, job) = stopped(false);
        for (state, pause_ms, over) in
            [("RUNNING", 5_000, false), ("STOPPING", 60_000, false), ("FINISHED", 1_000, true)]
        {
            let said = SiteJob { job: job.clone(), revision: 1, state: state.into(), ..SiteJob::default() };
            gateway.reports_event(&mut cluster, SiteState { jobs: vec![said], ..SiteState::default() }).expect("heard");
            let checkpoints = cluster.lines("trigger").len();
            cluster.pass(pause_ms);
            assert_eq!(stops(&cluster), over, "{state}: {:#?}", cluster.transcript);
            assert!(over || cluster.lines("trigger").len() > checkpoints, "the site's rows wait for checkpoints");
        }
        // Stop a job with two edge sites: one is offline, and the other runs an older version that cannot flush its
        // rows and stop.
        for force in [true, false] {
            let (mut cluster, gateway, job) = stopped(force);
            gateway.hang_up(&mut cluster);
            cluster.pass(60_000);
            assert_eq!(stops(&cluster), force);
            if !force {
                assert!(cluster.job(&job).reason.contains("offline: plant-a"), "{}", cluster.job(&job).reason);
                cluster.restart_leader();
                cluster.dial("w1");
                cluster.pass(60_000);
                assert!(!stops(&cluster), "sites dial again later than the coordinator starts");
                let stop = StopJobRequest { job, force: true, ..StopJobRequest::default() };
                answer(&mut cluster, LeaderRequest::StopJob(stop)).expect("it waits no more");
                cluster.pass(1_000);
                assert!(stops(&cluster), "{:#?}", cluster.transcript);
            }
        }
        let (mut cluster, _gateway, _) = stopped(false);
        cluster.pass(29_000);
        assert!(!stops(&cluster));
        cluster.pass(2_000);
        assert!(stops(&cluster));
    }
}

#[test]
fn site_parts_resume_in_the_first_job_started_from_the_savepoint() {
    let (mut cluster, gateway, job, savepoint) = saved();
    let again = || SubmitRequest { from_savepoint: savepoint.clone(), ..text(OTHER) };
    // If a job starts from a stopped job's savepoint but ends before its first checkpoint, the state kept at edge sites
    // must be unchanged.
    let first = submit(&mut cluster, again()).expect("it starts").job;
    assert_eq!(cluster.cut.take().expect("divided").job, job, "its streams keep their names");
    assert_eq!(cluster.job(&first).job_id_at_parent(), None);
    submit(&mut cluster, SubmitRequest { name: "copy".into(), sql: "a copy".into(), ..again() })
        .expect("it starts beside it");
    let own = cluster.cut.take().expect("divided").job;
    assert!(own != job && own != first, "{own} begins anew at the sites");
    answer(&mut cluster, LeaderRequest::CancelJob(CancelJobRequest { job: own, ..CancelJobRequest::default() }))
        .expect("cancelled");
    answer(&mut cluster, LeaderRequest::CancelJob(CancelJobRequest { job: first, ..CancelJobRequest::default() }))
        .expect("cancelled");
    assert_eq!(held(&gateway), [(job.clone(), 1, true)]);

    // Starting from an earlier job's last checkpoint, instead of its savepoint, also takes over that job's operators at
    // edge sites.
    let newest = cluster.job(&job).checkpoint_path(cluster.job(&job).latest_checkpoint().expect("its last").epoch);
    let directory = newest.trim_end_matches("/manifest").to_string();
    for from_savepoint in [newest, directory] {
        let dry_run = SubmitRequest { from_savepoint, dry_run: true, ..text(OTHER) };
        submit(&mut cluster, dry_run).expect("it could start");
        assert_eq!(cluster.cut.take().expect("divided").job, job);
    }

    let second = submit(&mut cluster, again()).expect("it starts").job;
    assert_eq!((cluster.job(&second).revision, held(&gateway)), (2, vec![(job.clone(), 1, true)]));
    cluster.pass(3_000);
    assert_eq!(held(&gateway), [(job.clone(), 2, false)], "{:#?}", cluster.transcript);
    cluster.restart_leader();
    assert_eq!(cluster.job(&second).job_id_at_parent(), None);
    submit(&mut cluster, SubmitRequest { name: "copy".into(), sql: "a copy".into(), dry_run: true, ..again() })
        .expect("it starts");
    assert_ne!(cluster.cut.take().expect("divided").job, job, "another job has the parts");
}

#[test]
fn held_parts_end_when_their_savepoint_is_disposed() {
    let (mut cluster, gateway, job, savepoint) = saved();
    let backlog = Some(Backlog { rows: 7, ..Backlog::default() });
    let said = SiteJob { job: job.clone(), revision: 1, state: "STOPPED".into(), backlog, ..SiteJob::default() };
    gateway.reports_event(&mut cluster, SiteState { jobs: vec![said], ..SiteState::default() }).expect("heard");
    let dispose = DisposeSavepointRequest { savepoint, ..DisposeSavepointRequest::default() };
    let refusal = answer(&mut cluster, LeaderRequest::DisposeSavepoint(dispose.clone())).expect_err("rows wait");
    assert_eq!(held(&gateway), [(job.clone(), 1, true)]);

    let dispose = DisposeSavepointRequest { accept_losses: list_offered_codes(&refusal), ..dispose };
    answer(&mut cluster, LeaderRequest::DisposeSavepoint(dispose)).expect("it has gone");
    let told = gateway.told.borrow().clone().expect("the stream goes on");
    assert_eq!((told.jobs, told.ended), (Vec::new(), vec![job.clone()]));
    let events = &cluster.job(&job).events;
    assert!(events.iter().any(|event| event.message.starts_with("7 rows at 1 site had not been sent")), "{events:?}");
}

#[test]
fn cancel_reports_unsent_rows_of_sites() {
    let (mut cluster, gateway, job) = divided();
    let cancel = |dry_run| {
        LeaderRequest::CancelJob(CancelJobRequest {
            job: job.clone(),
            dry_run,
            force: true,
            ..CancelJobRequest::default()
        })
    };
    let lost = |cluster: &mut ScriptedCluster, dry_run| match answer(cluster, cancel(dry_run)) {
        Ok(LeaderResponse::CancelJob(response)) => response.lost,
        other => panic!("{other:?}"),
    };
    assert_eq!(lost(&mut cluster, true), "");
    let backlog = Some(Backlog { rows: 7, ..Backlog::default() });
    let said = SiteJob { job: job.clone(), revision: 1, state: "RUNNING".into(), backlog, ..SiteJob::default() };
    gateway.reports_event(&mut cluster, SiteState { jobs: vec![said], ..SiteState::default() }).expect("heard");
    assert_eq!(lost(&mut cluster, true), "7 rows at 1 site had not been sent: deleted with the job");
    gateway.hang_up(&mut cluster);
    let said = lost(&mut cluster, false);
    assert!(
        said.starts_with("7 rows at 1 site") && said.ends_with("; 1 site, now offline, may have more unsent rows"),
        "{said}"
    );
    assert!(cluster.job(&job).events.iter().any(|event| event.message == said));
}

#[test]
fn held_part_keeps_its_state_and_resumes_with_a_new_revision() {
    let mut cluster = ScriptedCluster::site("plant-a", Tier::Gateway);
    cluster.start("w1", 4);
    cluster.replan = Some(plan(EVERY_SECOND, 1, &[]));
    let job = submit(&mut cluster, from_above(SQL)).expect("new").job;
    cluster.pass(1_000);
    let hold = |hold| LeaderRequest::Hold { job: JobId(job.clone()), hold };
    let state = |cluster: &mut ScriptedCluster| match answer(cluster, LeaderRequest::ListJobs) {
        Ok(LeaderResponse::Jobs(jobs)) => jobs.jobs[0].state.clone(),
        other => panic!("{other:?}"),
    };
    answer(&mut cluster, hold(true)).expect("it is to stop");
    cluster.pass(20);
    assert_eq!(
        (state(&mut cluster).as_str(), cluster.worker("w1").held.len()),
        ("STOPPED", 0),
        "{:#?}",
        cluster.transcript
    );
    let newest = cluster.job(&job).latest_checkpoint().expect("its last").epoch;
    cluster.restart_leader();
    cluster.dial("w1");
    cluster.forget();
    submit(&mut cluster, from_above(OTHER)).expect("it fits");
    cluster.pass(5_000);
    assert_eq!(state(&mut cluster), "STOPPED");
    assert!(cluster.lines("deploy").is_empty(), "{:#?}", cluster.transcript);
    answer(&mut cluster, hold(false)).expect("it goes on");
    cluster.pass(3_000);
    assert_eq!((state(&mut cluster).as_str(), cluster.job(&job).sql.as_str()), ("RUNNING", OTHER));
    assert!(!cluster.lines(&format!("deploy from {newest}")).is_empty(), "{:#?}", cluster.transcript);
    // Even workers that run none of the job's tasks are notified of its end.
    answer(&mut cluster, hold(true)).expect("it is to stop");
    cluster.pass(20);
    cluster.core.caller = Arc::new(ApiCaller::local(PARENT));
    cluster.forget();
    answer(
        &mut cluster,
        LeaderRequest::CancelJob(CancelJobRequest { job: job.clone(), ..CancelJobRequest::default() }),
    )
    .expect("ended");
    assert_eq!(cluster.lines("welcome"), [format!("w1: welcome, without {job}")]);
}

#[test]
fn reconnected_worker_learns_of_jobs_cancelled_without_a_savepoint() {
    let mut cluster = ScriptedCluster::running("", 1, &[("w1", 4)]);
    cluster.kill("w1");
    answer(&mut cluster, LeaderRequest::CancelJob(CancelJobRequest { job: "j".into(), ..CancelJobRequest::default() }))
        .expect("cancelled");
    cluster.forget();
    cluster.dial("w1");
    assert_eq!(cluster.lines("welcome"), ["w1: welcome, without j"]);
    // Simulate a coordinator restored from a backup: the worker remembers a higher leader term, and jobs may have been
    // resumed since the backup.
    cluster.worker("w1").term = 99;
    cluster.forget();
    cluster.dial("w1");
    cluster.dial("w1");
    assert_eq!(cluster.lines("welcome"), ["w1: welcome"]);
}

#[test]
fn finished_part_does_not_reread_its_inputs_for_a_new_revision() {
    let mut cluster = ScriptedCluster::site("plant-a", Tier::Gateway);
    cluster.start("w1", 4);
    cluster.replan = Some(plan(EVERY_SECOND, 1, &[]));
    let job = submit(&mut cluster, from_above(SQL)).expect("new").job;
    [0, 1].into_iter().for_each(|region| cluster.ends(region));
    cluster.pass(20);
    assert_eq!(cluster.job(&job).state, JobState::Finished, "{:#?}", cluster.transcript);
    let last = cluster.job(&job).latest_checkpoint().expect("its last").epoch;
    cluster.forget();
    submit(&mut cluster, from_above(OTHER)).expect("it starts again");
    cluster.pass(20);
    assert_eq!(
        cluster.lines("deploy").len(),
        cluster.lines(&format!("deploy from {last}")).len() + 1,
        "{:#?}",
        cluster.transcript
    );
    assert_eq!(cluster.worker("w1").held.len(), 2);
}

#[test]
fn parts_of_a_failed_job_wait_for_a_successor_from_its_last_checkpoint() {
    let (mut cluster, gateway, first) = divided();
    answer(&mut cluster, LeaderRequest::CancelJob(CancelJobRequest { job: first, ..CancelJobRequest::default() }))
        .expect("cancelled");
    let settings = format!("{EVERY_SECOND} SET 'restart-strategy.type' = 'none';");
    cluster.replan = Some(plan(&settings, 1, &[]));
    let job = submit(&mut cluster, SubmitRequest { fresh: true, ..text(SQL) }).expect("it is planned").job;
    cluster.pass(1_000);
    cluster.fails("w1", COPIES, "the disk is full");
    assert_eq!((cluster.job(&job).state, held(&gateway)), (JobState::Failed, vec![(job.clone(), 1, true)]));
    let from_savepoint =
        cluster.job(&job).checkpoint_path(cluster.job(&job).latest_checkpoint().expect("its last").epoch);
    submit(&mut cluster, SubmitRequest { from_savepoint, dry_run: true, ..text(OTHER) }).expect("it could start");
    assert_eq!(cluster.cut.take().expect("divided").job, job);
    // Cancelling the failed job deletes the state that the site retains for it.
    answer(
        &mut cluster,
        LeaderRequest::CancelJob(CancelJobRequest { job: job.clone(), ..CancelJobRequest::default() }),
    )
    .expect("ended");
    assert_eq!((cluster.job(&job).state, held(&gateway)), (JobState::Failed, vec![]));
    let again = CancelJobRequest { job, ..CancelJobRequest::default() };
    assert!(
        answer(&mut cluster, LeaderRequest::CancelJob(again)).expect_err("again").message.contains("FAILED already")
    );
}

#[test]
fn second_force_ends_a_job_without_connected_sites() {
    let (mut cluster, gateway, job) = divided();
    let said = SiteJob { job: job.clone(), revision: 1, state: "RESTARTING".into(), ..SiteJob::default() };
    gateway.reports_event(&mut cluster, SiteState { jobs: vec![said], ..SiteState::default() }).expect("heard");
    for (force, over) in [(false, false), (true, false), (true, true)] {
        let stop = StopJobRequest { job: job.clone(), force, ..StopJobRequest::default() };
        answer(&mut cluster, LeaderRequest::StopJob(stop)).expect("it is to stop");
        cluster.pass(60_000);
        assert_eq!(!cluster.lines("stop, drain").is_empty(), over, "force {force}: {:#?}", cluster.transcript);
    }
}

#[test]
fn job_that_runs_at_sites_only_runs_until_it_is_ended() {
    let mut cluster = ScriptedCluster::new();
    cluster.replan = Some(nothing());
    let job = submit(&mut cluster, text(SQL)).expect("planned").job;
    assert_eq!(cluster.job(&job).state, JobState::Running);
    cluster.pass(30_000);
    cluster.restart_leader();
    assert_eq!((cluster.job(&job).state, cluster.lines("trigger").len()), (JobState::Running, 0));
    let savepoint = CreateSavepointRequest { job: job.clone(), ..CreateSavepointRequest::default() };
    let stop = |savepoint: Option<&str>| {
        LeaderRequest::StopJob(StopJobRequest {
            job: job.clone(),
            savepoint: savepoint.map(String::from),
            ..Default::default()
        })
    };
    for request in [LeaderRequest::CreateSavepoint(savepoint), stop(Some(""))] {
        let error = answer(&mut cluster, request).expect_err("there is nothing to save");
        assert!(error.message.contains("no operators here"), "{error}");
    }
    // Replace the SQL of a job that runs only at edge sites twice: first to add operators in this cluster, then to
    // remove them again.
    cluster.start("w1", 4);
    cluster.replan = Some(plan(EVERY_SECOND, 1, &[]));
    submit(&mut cluster, SubmitRequest { replace: job.clone(), ..text("a") }).expect("it fits");
    cluster.pass(3_000);
    let stage = |cluster: &ScriptedCluster| cluster.job(&job).replacement.clone().expect("replaced").stage;
    assert_eq!(
        (cluster.worker("w1").held.len(), stage(&cluster)),
        (2, ReplacementStage::Running),
        "{:#?}",
        cluster.transcript
    );
    cluster.replan = Some(nothing());
    submit(&mut cluster, SubmitRequest { replace: job.clone(), ..text("b") }).expect("it fits");
    cluster.pass(3_000);
    assert_eq!(
        (cluster.worker("w1").held.len(), stage(&cluster)),
        (0, ReplacementStage::Running),
        "{:#?}",
        cluster.transcript
    );
    assert_eq!(cluster.job(&job).state, JobState::Running);
    answer(&mut cluster, stop(None)).expect("stopped");
    assert_eq!(cluster.job(&job).state, JobState::Finished);
}

#[test]
fn job_that_reads_only_sites_ends_when_the_inputs_of_all_have_ended() {
    for (plan, then) in [(nothing(), JobState::Finished), (plan(EVERY_SECOND, 1, &[]), JobState::Running)] {
        let mut cluster = ScriptedCluster::new();
        cluster.start("w1", 4);
        let mut gateways = ["plant-a", "plant-b"].map(|site| ScriptedSite::new(site, "gateway", 1, 0));
        gateways.iter_mut().for_each(|gateway| gateway.dial(&mut cluster).expect("welcome"));
        cluster.replan = Some(plan);
        let job = submit(&mut cluster, text(SQL)).expect("it is planned").job;
        for (gateway, then) in gateways.iter().zip([JobState::Running, then]) {
            let ended = SiteJob { job: job.clone(), revision: 1, state: "FINISHED".into(), ..SiteJob::default() };
            gateway
                .reports_event(&mut cluster, SiteState { jobs: vec![ended], ..SiteState::default() })
                .expect("heard");
            cluster.pass(2_000);
            assert_eq!(cluster.job(&job).state, then, "{:#?}", cluster.job(&job).events);
        }
    }
}

#[test]
fn part_removed_from_a_site_drains_first() {
    let (mut cluster, gateway, job) = divided();
    gateway.hang_up(&mut cluster);
    let mut device = ScriptedSite::new("plant-a", "device", 2, 1);
    device.dial(&mut cluster).expect("welcome");
    assert_eq!(device.wanted(), []);
    for (state, told, ended) in
        [("RUNNING", vec![true], vec![]), ("STOPPING", vec![true], vec![]), ("FINISHED", vec![], vec![job.clone()])]
    {
        let said = SiteJob { job: job.clone(), revision: 1, state: state.into(), ..SiteJob::default() };
        device.reports_event(&mut cluster, SiteState { jobs: vec![said], ..SiteState::default() }).expect("heard");
        let list = device.told.borrow().clone().expect("the stream goes on");
        assert_eq!(list.jobs.iter().map(|told| told.drain).collect::<Vec<_>>(), told, "{state}");
        assert_eq!(list.ended, ended, "{state}");
    }
}

#[test]
fn trial_revision_completes_its_first_checkpoint_while_waiting_for_sites() {
    let (mut cluster, gateway, job) = divided();
    cluster.pass(1_000);
    submit(&mut cluster, SubmitRequest { replace: job.clone(), ..text(OTHER) }).expect("it fits");
    let stage = |cluster: &ScriptedCluster| cluster.job(&job).replacement.clone().expect("replaced").stage;
    assert_eq!(stage(&cluster), ReplacementStage::Starting);
    let stop = StopJobRequest { job: job.clone(), ..StopJobRequest::default() };
    answer(&mut cluster, LeaderRequest::StopJob(stop)).expect("it is to stop");
    let said = SiteJob { job: job.clone(), revision: 1, state: "STOPPING".into(), ..SiteJob::default() };
    gateway.reports_event(&mut cluster, SiteState { jobs: vec![said], ..SiteState::default() }).expect("heard");
    cluster.pass(5_000);
    assert_eq!(stage(&cluster), ReplacementStage::Running, "{:#?}", cluster.transcript);
}
