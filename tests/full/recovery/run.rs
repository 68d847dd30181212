//! `efctl run` manages its job with the same rules as a cluster: while it runs it serves the coordinator's API, and
//! with a restart strategy the job resumes after a failure. Without one, a failure ends the run.

use ef_tests::checker::WorkloadOutputs;
use ef_tests::ctl::EfctlClient;
use ef_tests::process::{TestHost, ready_line};
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::servers::http::{MockHttpResponse, MockHttpServer};
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web::{page, page_of};
use ef_tests::workload::{FailingWebhook, WorkloadFeeder, WorkloadGenerator, WorkloadJob};
use ef_tests::{EfctlRun, RunningEfctl};
use std::path::Path;

/// A running `efctl run` whose coordinator API can be queried.
struct RunWithApi {
    running: RunningEfctl,
    ctl: EfctlClient,
    http: String,
}

/// Starts `efctl run` with this SQL in `work`, on free ports. The job's name is `job`.
fn lead(work: &Path, sql: &str, args: &[&str]) -> RunWithApi {
    lead_at(work, sql, &[&["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"], args].concat())
}

fn lead_at(work: &Path, sql: &str, args: &[&str]) -> RunWithApi {
    std::fs::write(work.join("job.sql"), sql).expect("the test's own directory is writable");
    let run = EfctlRun::new(work, &["run", "job.sql"]);
    let mut running = run.args(args).start().expect("efctl starts");
    let said = || std::fs::read_to_string(work.join(".stderr")).unwrap_or_default();
    running.until(|| ready_line(&said()).is_some()).expect("it is ready");
    let ready = ready_line(&said()).unwrap_or_else(|| panic!("it ended before it was ready: {}", said()));
    RunWithApi {
        running,
        ctl: EfctlClient::new(work, TestHost::loopback(), &ready["grpc"]),
        http: ready["http"].clone(),
    }
}

#[test]
fn run_serves_cluster_api_and_restarts_its_job_after_failure() {
    let (seed, hook) = (seed(), FailingWebhook::default());
    for backend in ["memory", "rocksdb"] {
        let work = tempfile::tempdir().expect("a temporary directory");
        let mut job = WorkloadJob::new(work.path());
        (job.backend, job.more) = (backend.into(), hook.sql());
        let mut feeder = WorkloadFeeder::new(WorkloadGenerator::new(seed), &job);
        let mut outputs = WorkloadOutputs::of(&job);
        feeder.feed(4);
        let RunWithApi { running, ctl, http } = lead(work.path(), &job.sql(), &["-p", "2", "--state-dir", "state"]);
        ctl.wait_state("job", "RUNNING", PATIENCE);
        let id = ctl.wait_checkpoint("job", 0)["id"].as_str().expect("text").to_string();
        let description = ctl.json(&["describe", "job", &id]);
        assert!(description["operators"].as_array().is_some_and(|operators| operators.len() > 3), "{description:#}");
        assert!(!ctl.efctl(&["events", "job"]).success().stdout.is_empty());
        let metrics_text = page(&http, "/metrics").expect("it answers").body;
        assert!(metrics_text.contains(&format!("edgeflow_job_rows_in_total{{job=\"{id}\"")), "{metrics_text}");
        let machine = std::fs::read_to_string("/proc/sys/kernel/hostname").expect("it has a name");
        for (host, status) in [(machine.trim(), 200), ("localhost", 200), ("evil.example", 403)] {
            assert_eq!(page_of(host, &http, "/health").expect("it answers").status, status, "{host}");
        }

        let refused = hook.refused();
        hook.refuse(true);
        feeder.feed(4);
        let failed = || hook.refused() > refused + 1;
        assert!(wait::until(PATIENCE, failed), "EDGEFLOW_SEED={seed}: it is tried again: {:#?}", ctl.job("job"));
        hook.refuse(false);
        feeder.feed(2);
        let all = wait::until(PATIENCE, || outputs.rows_visible() >= feeder.fed.len());
        let row = ctl.job("job").expect("it answers");
        assert!(all && row["restarts"].as_u64() >= Some(1), "EDGEFLOW_SEED={seed} on {backend}: {row:#}");

        ctl.efctl(&["stop", "job", "--drain"]).success();
        let done = running.wait().expect("it ends");
        assert_eq!(done.code, Some(0), "{}", done.stderr);
        outputs.check(seed, &feeder.fed).unwrap_or_else(|wrong| panic!("on {backend}: {wrong}"));
    }
}

#[test]
fn two_runs_on_one_machine_both_answer() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = "CREATE TABLE n (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1');
        CREATE TABLE nowhere (n BIGINT) WITH ('connector' = 'blackhole'); INSERT INTO nowhere SELECT n FROM n;";
    let runs = ["one", "two"].map(|name| {
        let work = work.path().join(name);
        std::fs::create_dir(&work).expect("writable");
        // Start without an HTTP listen address.
        lead_at(&work, sql, &["--listen", "127.0.0.1:0"])
    });
    for run in &runs {
        assert_eq!(page(&run.http, "/health").expect("it answers").status, 200);
    }
    assert_ne!(runs[0].http, runs[1].http);
}

#[test]
fn file_that_appears_after_the_first_attempts_is_read_once() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let sql = "SET 'restart-strategy.type' = 'fixed-delay';
        SET 'restart-strategy.fixed-delay.attempts' = '1000000'; SET 'restart-strategy.fixed-delay.delay' = '50 ms';
        CREATE TABLE late (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'late.ndjson', 'format' = 'json');
        CREATE TABLE kept (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
        INSERT INTO kept SELECT n FROM late;";
    let RunWithApi { running, ctl, .. } = lead(work, sql, &[]);
    ctl.wait_job("job", "a second restart", PATIENCE, |row| row["restarts"].as_u64() >= Some(2));
    let rows: String = (0..1000).map(|n| format!("{{\"n\":{n}}}\n")).collect();
    std::fs::write(work.join("whole"), &rows).expect("writable");
    std::fs::rename(work.join("whole"), work.join("late.ndjson")).expect("same directory");
    running.wait().expect("it ends").success();
    assert_eq!(directory(&work.join("kept")), rows);
}

#[test]
fn run_fails_when_its_restart_strategy_allows_no_more() {
    let twice = "SET 'restart-strategy.type' = 'fixed-delay'; SET 'restart-strategy.fixed-delay.delay' = '10 ms';
        SET 'restart-strategy.fixed-delay.attempts' = '2';";
    for (strategy, attempts) in [("", 1), ("SET 'restart-strategy.type' = 'none';", 1), (twice, 3)] {
        let work = tempfile::tempdir().expect("a temporary directory");
        let service = MockHttpServer::start(|_, _| Some(MockHttpResponse::new(503, "")));
        let sql = format!(
            "{strategy}
             CREATE TABLE one (n BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '1');
             CREATE TABLE hook (n BIGINT) WITH ('connector' = 'http', 'url' = '{}', 'format' = 'json', 'sink.max-retries' = '0');
             INSERT INTO hook SELECT n FROM one;",
            service.url()
        );
        let done = EfctlRun::sql(work.path(), &sql).done();
        assert_eq!(done.code, Some(1), "{strategy}: {}", done.stderr);
        assert!(done.stderr.contains("503"), "{strategy}: {}", done.stderr);
        assert_eq!(service.requests().len(), attempts, "{strategy}: {}", done.stderr);
    }
}
