//! Saved state is never left behind without consent.

use super::{Jobs, TICKS};
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{EfctlRun, numbered};

/// The value of the field that a refusal suggests.
fn find_suggestion<'a>(refusal: &'a str, field: &str) -> &'a str {
    let value = refusal.split('`').find_map(|part| part.strip_prefix(field)?.strip_prefix(": "));
    value.unwrap_or_else(|| panic!("{refusal}")).trim_matches('"')
}

#[test]
fn job_keeps_its_state_through_rename_prune_and_cancel() {
    let jobs = Jobs::start();
    let feeder = jobs.feed();
    let sql = numbered::sql(".", "");
    jobs.write("a.sql", &sql);
    jobs.applies("job a: done");

    jobs.remove("a.sql");
    jobs.write("b.sql", &sql);
    let beside = jobs.apply(&[]);
    assert!(beside.code == Some(1) && beside.stdout.contains("written twice"), "{beside:?}");
    assert!(jobs.apply(&["--prune", "--dry-run"]).success().stdout.contains("resumes from the state of job `a-"));
    jobs.applies("job b: resuming");

    jobs.remove("b.sql");
    assert!(jobs.apply(&["--prune"]).success().stderr.contains("the files specify no job, so --prune stops b"));
    jobs.write("a.sql", &sql);
    jobs.applies("job a: resuming");

    jobs.serve.ctl.efctl(&["cancel", "a", "--wait"]).success();
    jobs.write("a.sql", &format!("-- a comment\n{sql}"));
    jobs.applies("job a: resuming");

    jobs.remove("a.sql");
    jobs.specify(&format!("-- renamed and edited\n{sql}"), "");
    let refusal = jobs.is_refused(1, "has the same input and output");
    jobs.specify(
        &format!("-- renamed and edited\n{sql}"),
        &format!("fromSavepoint: {:?}", find_suggestion(&refusal, "fromSavepoint")),
    );
    jobs.applies("job counts: done");
    feeder.finish();
}

#[test]
fn consent_to_start_from_scratch_holds_for_one_job() {
    let jobs = Jobs::start();
    jobs.specify(TICKS, "");
    jobs.applies("done");
    jobs.serve.ctl.drain("counts");

    let edited = format!("-- edited\n{TICKS}");
    jobs.specify(&edited, "");
    let refusal = jobs.is_refused(1, "was drained");
    jobs.specify(&edited, &format!("ignoreStateOf: {}", find_suggestion(&refusal, "ignoreStateOf")));
    jobs.applies("creating");

    jobs.serve.ctl.stop_with_savepoint("counts");
    jobs.applies("resuming");
}

#[test]
fn job_without_workers_is_suspended_at_its_last_checkpoint() {
    let jobs = Jobs::start();
    let ctl = &jobs.serve.ctl;
    let feeder = jobs.feed();
    let sql = numbered::sql(".", "");
    jobs.specify(&sql, "");
    jobs.applies("done");
    ctl.stop_with_savepoint("counts");

    ctl.efctl(&["resume", "counts", "-p", "100"]).success();
    ctl.wait_state("counts", "PENDING", PATIENCE);
    jobs.specify(&sql, "state: suspended");
    jobs.applies("suspended at its last checkpoint");

    jobs.specify(&sql, "");
    jobs.applies("resuming");
    feeder.finish();
}

#[test]
fn stopped_job_continues_by_resume_or_by_the_recovery_path() {
    let jobs = Jobs::start();
    let ctl = &jobs.serve.ctl;
    let feeder = jobs.feed();
    let sql = numbered::sql(".", "");
    let first = ctl.submit("counts", &sql.replace("'1 s'", "'${interval}'"), &["-D", "interval=300 ms", "-p", "2"]);
    assert!(wait::until(PATIENCE, || feeder.published() > 0));
    assert!(ctl.efctl(&["resume", "counts"]).stderr.contains("it is RUNNING"));

    let savepoint = ctl.stop_with_savepoint("counts");
    let notice = ctl.efctl(&["submit", &ctl.write_sql("other", &sql), "--dry-run"]).stderr;
    assert!(notice.contains(&format!("--from-savepoint {savepoint}")), "{notice}");

    ctl.efctl(&["resume", "counts"]).success();
    assert_eq!(ctl.wait_state("counts", "RUNNING", PATIENCE)["parallelism"], 2);
    assert!(ctl.efctl(&["resume", &first]).stderr.contains("has continued it"));

    let savepoint = ctl.stop_with_savepoint("counts");
    ctl.submit("counts", &format!("SET 'execution.state-recovery.path' = '{savepoint}';\n{sql}"), &[]);
    ctl.wait_state("counts", "RUNNING", PATIENCE);

    ctl.stop_with_savepoint("counts");
    let path = ctl.savepoints("counts").expect("a list")[0]["path"].as_str().expect("a path").to_owned();
    let sql = format!("SET 'execution.savepoint.path' = '{path}';\n{sql}");
    let _run = EfctlRun::sql(jobs.work.path(), &sql).args(&["--state-dir", "own"]).start();
    feeder.await_progress();
    feeder.finish();
}

#[test]
fn cancel_by_an_ambiguous_name_names_the_other_job() {
    let jobs = Jobs::start();
    let older = jobs.serve.ctl.submit("ticks", TICKS, &[]);
    jobs.serve.ctl.efctl_accepting_losses(&["submit", "ticks.sql"]).success();
    assert!(jobs.serve.ctl.efctl(&["cancel", "ticks"]).success().stderr.contains(&older));
}
