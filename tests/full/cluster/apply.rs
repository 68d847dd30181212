//! `efctl apply`: files decide which jobs run, a mistake leaves them running, and no job starts twice.

mod saved_state;

use ef_tests::FinishedRun;
use ef_tests::fleet::ServeProcess;
use ef_tests::numbered::{self, NumberFeeder};
use ef_tests::wait::{self, PATIENCE};
use std::fs;

struct Jobs {
    serve: ServeProcess,
    work: tempfile::TempDir,
}

impl Jobs {
    fn start() -> Jobs {
        let work = tempfile::tempdir().expect("a temporary directory");
        fs::create_dir(work.path().join("jobs")).expect("the test's own directory");
        Jobs { serve: ServeProcess::start(work.path(), &[]), work }
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.work.path().join("jobs").join(name), text).expect("the test's own directory");
    }

    /// Writes the StreamJob `counts`, with further lines of its `spec`.
    fn specify(&self, sql: &str, spec: &str) {
        self.write("query.sql", sql);
        let head =
            "apiVersion: edgeflow.io/v1\nkind: StreamJob\nmetadata:\n  name: counts\nspec:\n  sqlFile: query.sql";
        self.write("counts.yaml", &format!("{head}\n  {spec}\n"));
    }

    fn apply(&self, flags: &[&str]) -> FinishedRun {
        self.serve.ctl.efctl(&[&["apply", "-f", "jobs"], flags].concat())
    }

    #[track_caller]
    fn applies(&self, expected: &str) {
        let printed = self.apply(&["--prune"]).success().stdout;
        assert!(printed.contains(expected), "{printed}");
    }

    #[track_caller]
    fn is_refused(&self, code: i32, expected: &str) -> String {
        let run = self.apply(&["--prune"]);
        let printed = format!("{}{}", run.stdout, run.stderr);
        assert!(run.code == Some(code) && printed.contains(expected), "{:?}: {printed}", run.code);
        printed
    }

    fn states(&self) -> Vec<String> {
        let mut states: Vec<String> =
            self.serve.ctl.jobs().expect("jobs").iter().map(|job| job["state"].to_string()).collect();
        states.sort();
        states.iter().map(|state| state.replace('"', "")).collect()
    }

    fn remove(&self, name: &str) {
        fs::remove_file(self.work.path().join("jobs").join(name)).expect("it was written");
    }

    fn feed(&self) -> NumberFeeder {
        NumberFeeder::start(&[self.work.path().into()], self.work.path(), 4, 100)
    }
}

#[test]
fn job_follows_its_file_through_changes_mistakes_and_kills() {
    let mut jobs = Jobs::start();
    let (sql, mut feeder) =
        (numbered::sql(".", ""), NumberFeeder::start(&[jobs.work.path().into()], jobs.work.path(), 4, 300));
    jobs.specify(&sql, "");
    assert_eq!(jobs.apply(&["--dry-run"]).success().stdout, "job counts: would create (dry run)\n");
    let racing = [(); 4].map(|()| jobs.serve.ctl.efctl_started(&["apply", "-f", "jobs"]));
    racing.into_iter().for_each(|run| drop(run.wait()));
    jobs.specify(&format!("\u{feff}{}", sql.replace('\n', "\r\n")), "");
    jobs.applies("job counts: unchanged");
    assert_eq!(jobs.states(), ["RUNNING"]);

    let sql = sql.replace("'1 s'", "'${interval}'");
    jobs.specify(&sql, "variables: {interval: 500 ms}");
    let diff = jobs.apply(&["--dry-run"]).success().stdout;
    assert!(
        diff.contains("\n+SET 'execution.checkpointing.interval' = '${interval}';")
            && diff.contains("~ variable interval"),
        "{diff}"
    );
    jobs.applies("replacing its SQL");
    jobs.specify(&sql, "variables: {interval: 500 ms}\n  parallelism: 3");
    jobs.applies("rescaling");
    assert_eq!(jobs.serve.ctl.job("counts").map(|job| job["parallelism"].clone()), Some(3.into()));

    let sql = sql.replace("${interval}", "500 ms");
    jobs.specify(&sql, "paralelism: 2");
    jobs.is_refused(2, "line 7");
    jobs.specify(&sql.replace("FROM numbers", "FROM nombers"), "");
    jobs.is_refused(2, "nombers");
    // This sink cannot be created, which shows only when the new revision starts.
    jobs.specify(&sql.replace("'./out'", "'./jobs/query.sql/out'"), "");
    jobs.is_refused(1, "not tried again until it changes");
    let revision = |jobs: &Jobs| jobs.serve.ctl.job("counts").expect("a job")["replacement"]["revision"].clone();
    let tried = revision(&jobs);
    jobs.serve.restart();
    jobs.is_refused(1, "not tried again until it changes");
    assert_eq!(revision(&jobs), tried);

    jobs.specify(&sql, "state: suspended");
    jobs.applies("suspended with savepoint");
    jobs.serve.restart();
    jobs.specify(&sql, "");
    jobs.applies("resuming");
    assert_eq!(jobs.states(), ["FINISHED", "RUNNING"]);
    feeder.stop();
    assert!(wait::until(PATIENCE, || feeder.published() >= feeder.written()));
    feeder.check();

    let regrouped = sql.replace("PARTITION BY k", "PARTITION BY id");
    jobs.specify(&regrouped, "allowStateLoss: \"0123456789ab\"");
    let refusal = jobs.is_refused(1, "allowStateLoss");
    jobs.specify(&regrouped, refusal.split('`').find(|part| part.starts_with("allowStateLoss")).expect("a remedy"));
    jobs.applies("job counts: done");
}

#[test]
fn ended_jobs_stay_ended_and_only_the_owner_prunes() {
    let jobs = Jobs::start();
    let endless = "CREATE TABLE t (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '5');\nSELECT n FROM t;";
    jobs.serve.ctl.submit("manual", endless, &[]);
    jobs.serve.ctl.submit("adopted", endless, &[]);
    jobs.write("adopted.sql", endless);
    jobs.write("once.sql", &endless.replace("'rows-per-second'", "'number-of-rows'"));
    jobs.applies("job adopted: adopting");
    jobs.serve.ctl.wait_state("once", "FINISHED", PATIENCE);
    jobs.applies("job once: unchanged; the job is FINISHED");
    let other = jobs.apply(&["--owner", "other", "--prune"]);
    assert!(other.code == Some(1) && other.stdout.contains("managed by `efctl`"), "{}", other.stdout);

    jobs.write("twin.sql", &format!("SET 'pipeline.name' = 'once';\n{endless}"));
    jobs.is_refused(2, "both specify the job `once`");
    for file in ["twin.sql", "adopted.sql", "once.sql"] {
        jobs.remove(file);
    }
    assert_eq!(jobs.apply(&[]).success().stdout, "");
    jobs.applies("job adopted: pruned");
    assert_eq!(jobs.states(), ["FINISHED", "FINISHED", "RUNNING"]);
    assert_eq!(jobs.serve.ctl.savepoints("adopted").expect("a list").len(), 1);
}

const TICKS: &str = "CREATE TABLE t (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '5');\nSELECT n FROM t;";

#[test]
fn later_of_two_overlapping_applies_wins() {
    let jobs = Jobs::start();
    // This job never gets its slots, so the first call keeps repeating its request.
    jobs.write("ticks.sql", &format!("SET 'parallelism.default' = '100'; {TICKS}"));
    let earlier = jobs.serve.ctl.efctl_started(&["apply", "-f", "jobs", "--prune"]);
    jobs.serve.ctl.wait_state("ticks", "PENDING", PATIENCE);

    jobs.write("ticks.sql", TICKS);
    jobs.write("added.sql", TICKS);
    jobs.applies("job ticks: done");

    let earlier = earlier.wait().expect("it ends");
    assert!(earlier.code == Some(1) && earlier.stdout.contains("superseded"), "{earlier:?}");
    assert_eq!(jobs.states(), ["RUNNING", "RUNNING"]);
    assert_eq!(jobs.serve.ctl.job("ticks").expect("a job")["revision"], 2);
}

#[test]
fn wrong_and_foreign_files_do_not_hold_back_the_others() {
    let jobs = Jobs::start();
    jobs.write("first.test.yaml", "job: first.sql\ntests: [{name: ticks, steps: []}]\n");
    jobs.write("kustomization.yaml", "resources: [settings.yaml]\n");
    jobs.write("settings.yaml", "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: settings}\n");
    jobs.write("first.sql", &format!("SET 'pipeline.name' = 'named'; {TICKS}"));
    jobs.applies("job named: done");

    jobs.write("first.sql", &format!("SET 'pipeline.name' = 'named'; {}", TICKS.replace("SELECT n", "SELECT wrong")));
    jobs.write("second.sql", TICKS);
    assert!(jobs.is_refused(2, "wrong").contains("job second: done"));
    assert_eq!(jobs.states(), ["RUNNING", "RUNNING"]);
}

#[test]
fn default_parallelism_of_a_file_wins_over_a_rescale() {
    let jobs = Jobs::start();
    jobs.write("ticks.sql", TICKS);
    jobs.applies("done");
    jobs.serve.ctl.efctl(&["rescale", "ticks", "-p", "3", "--wait"]).success();

    jobs.write("ticks.sql", &format!("SET 'parallelism.default' = '2'; {TICKS}"));
    jobs.applies("done");
    assert_eq!(jobs.serve.ctl.job("ticks").expect("a job")["parallelism"], 2);
}

#[test]
fn job_that_fails_at_its_first_row_is_not_applied() {
    let jobs = Jobs::start();
    let failing = TICKS.replace("SELECT n", "SELECT CAST(CONCAT('x', CAST(n AS STRING)) AS INT)");
    jobs.write("fails.sql", &format!("SET 'restart-strategy.type' = 'none'; {failing}"));
    jobs.write("loops.sql", &format!("SET 'restart-strategy.exponential-delay.initial-backoff' = '200 ms'; {failing}"));

    let printed = jobs.is_refused(1, "job fails: refused: the job is FAILED");
    assert!(printed.contains("times without a checkpoint"), "{printed}");
}
