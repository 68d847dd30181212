//! A new user's first attempt at managing a job works, or its message has a remedy that works.

use ef_tests::FinishedRun;
use ef_tests::ctl::{EfctlClient, submitted_job};
use ef_tests::fleet::ServeProcess;
use ef_tests::numbered::{self, NumberFeeder};
use ef_tests::wait::{self, PATIENCE};
use std::fs;

const TICKS: &str = "
    CREATE TABLE ticks (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '5');
    SELECT n FROM ticks";

fn run(ctl: &EfctlClient, line: &str) -> FinishedRun {
    ctl.efctl(&Vec::from_iter(line.split(' ')))
}

/// Runs the command `efctl VERB …` that a message quotes, and waits for its effect.
#[track_caller]
fn follow_advice(ctl: &EfctlClient, message: &str, verb: &str) {
    let mut commands = message.split('`').filter_map(|quoted| quoted.strip_prefix("efctl "));
    let command = commands.find(|command| command.starts_with(verb)).unwrap_or_else(|| panic!("{message}"));
    run(ctl, &format!("{command} --wait")).success();
}

#[track_caller]
fn assert_reports(run: FinishedRun, code: i32, expected: &str) -> String {
    assert!(run.code == Some(code) && run.stderr.contains(expected), "{run:?}");
    run.stderr
}

#[test]
fn job_is_scaled_stopped_and_restored_with_every_row_once() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let serve = ServeProcess::start(work.path(), &[]);
    let ctl = &serve.ctl;
    let feeder = NumberFeeder::start(&[work.path().into()], work.path(), 4, 100);
    ctl.write_sql("counts", &numbered::sql(".", ""));

    assert_reports(run(ctl, "submit counts.sql --from-savepoint latest"), 3, "efctl get savepoints");
    assert_eq!(ctl.json(&["submit", "counts.sql", "--until", "running"])["name"], "counts");
    assert_eq!(ctl.json(&["savepoint", "counts", "--wait"])["state"], "COMPLETED");
    run(ctl, "rescale counts -p 2 --wait").success();
    feeder.await_progress();
    run(ctl, "stop --savepoint counts --wait").success();

    let restored = run(ctl, "submit counts.sql --from-savepoint latest --until running");
    follow_advice(ctl, &assert_reports(restored, 0, "parallelism falls from 2"), "rescale");
    run(ctl, "delete job counts").success();

    assert_reports(run(ctl, "submit counts.sql --replace counts"), 1, "`efctl resume counts-");
    follow_advice(ctl, &assert_reports(run(ctl, "submit counts.sql --dry-run"), 2, "starts from scratch"), "resume");
    assert_eq!(ctl.job("counts").expect("it is listed")["parallelism"], 2);

    let stopped = ctl.json(&["delete", "job", "counts"]);
    let described = ctl.json(&["describe", "savepoint", stopped["savepoint"].as_str().expect("an id")]);
    let path = described["savepoint"]["path"].as_str().expect("a path");
    let _local = ctl.efctl_started(&["run", "counts.sql", "--state-dir", "own", "--from-savepoint", path]);
    feeder.await_progress();
    feeder.finish();
}

#[test]
fn second_submission_is_refused_and_not_resumed_in_place_of_the_first() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let serve = ServeProcess::start(work.path(), &[]);
    let ctl = &serve.ctl;
    ctl.write_sql("ticks", TICKS);

    let submitted = run(ctl, "submit ticks.sql -p 2 -D limit=3 --wait=1ms");
    let first = submitted_job(submitted.stdout.trim()).unwrap_or_else(|| panic!("{submitted:?}"));
    let warnings = assert_reports(submitted, 4, &format!("`efctl tail {first}`"));
    assert!(warnings.contains("--until running") && warnings.contains("-D limit has no effect"), "{warnings}");
    ctl.wait_state(&first, "RUNNING", PATIENCE);

    for name in ["tikcs", "ticks.sql", "job/ticks"] {
        assert_reports(ctl.efctl(&["stop", name]), 3, "did you mean `ticks`?");
    }
    assert_reports(run(ctl, "stop tanks"), 3, "`efctl get jobs`");

    assert_reports(run(ctl, "submit ticks.sql --until running"), 2, &format!("--replace {first}"));
    ctl.efctl_accepting_losses(&["submit", "ticks.sql", "--until", "running"]).success();
    for command in ["cancel", "stop", "checkpoint", "savepoint", "rescale -p 2", "submit ticks.sql --replace"] {
        assert_reports(run(ctl, &format!("{command} ticks --dry-run")), 0, &format!("{first} has the same name"));
    }
    assert_reports(run(ctl, "delete job ticks"), 2, &first);
    run(ctl, "cancel ticks --wait").success();

    run(ctl, "stop ticks --wait").success();
    run(ctl, "resume ticks --wait").success();
    assert_eq!(ctl.job("ticks").expect("it is listed")["parallelism"], 2);

    ctl.write_sql("ticks", &format!("{TICKS} WHERE n > 0"));
    assert_eq!(ctl.json(&["submit", "ticks.sql", "--replace", "ticks", "--wait=false"])["revision"], 2);
    assert!(wait::until(PATIENCE, || serve.read_output().contains("what=\"replace\"")), "{}", serve.tail());
}

#[test]
fn name_of_two_stopped_jobs_means_the_newer_one() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let serve = ServeProcess::start(work.path(), &[]);
    let ctl = &serve.ctl;
    ctl.write_sql("ticks", TICKS);

    run(ctl, "submit ticks.sql --until running").success();
    let newer = ctl.efctl_accepting_losses(&["submit", "ticks.sql", "--until", "running"]).success();
    run(ctl, "stop ticks --wait").success();
    run(ctl, "stop ticks --wait").success();
    assert_eq!(ctl.json(&["get", "job", "ticks"])["id"], submitted_job(&newer.stdout).expect("an id"));
}

#[test]
fn missing_file_is_not_diagnosed_as_a_bad_row() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let serve = ServeProcess::start(work.path(), &[]);
    let sql = "CREATE TABLE t (n INT) WITH ('connector' = 'filesystem', 'path' = 'absent.json', 'format' = 'json');
               SELECT n FROM t";
    let job = serve.ctl.submit("reader", sql, &[]);

    let finding = serve.ctl.await_finding("the worker's working directory");
    assert!(finding.contains("absent.json") && !finding.contains("ignore-parse-errors"), "{finding}");

    fs::write(work.path().join("absent.json"), "{\"n\":1}\n").expect("writable");
    serve.ctl.wait_state(&job, "FINISHED", PATIENCE);
}

#[test]
fn argument_that_is_not_a_sql_file_gets_the_right_command() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let serve = ServeProcess::start(work.path(), &[]);
    let ctl = &serve.ctl;
    ctl.write_sql("ticks", TICKS);
    fs::write(work.path().join("job.yaml"), "kind: StreamJob").expect("writable");
    fs::create_dir(work.path().join("jobs")).expect("writable");

    assert_reports(run(ctl, "submit ticks"), 2, "did you mean ticks.sql?");
    assert_reports(run(ctl, "submit job.yaml"), 2, "`efctl apply -f job.yaml`");
    assert_reports(run(ctl, "submit jobs"), 2, "`efctl apply -f jobs`");
    assert_reports(ctl.efctl(&["run", "SELECT 1"]), 2, "`efctl run -e SQL`");
    assert_reports(run(ctl, "apply -f jobs"), 0, "nothing is applied");

    let applied = ctl.json(&["apply", "-f", "ticks.sql", "--wait=false"]);
    assert_eq!(applied[0]["action"], "CREATE");
}
