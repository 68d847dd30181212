//! A webhook acknowledges only what survives a crash, and does not leave acknowledged requests behind unnoticed.

use super::job::stop_job;
use ef_tests::fleet::ServeProcess;
use ef_tests::rows::directory;
use ef_tests::servers::ports;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{EfctlRun, RunningEfctl};
use std::path::Path;

/// A job that stores the requests of a webhook.
struct CopyJob {
    work: tempfile::TempDir,
    address: String,
}

impl CopyJob {
    fn new() -> CopyJob {
        let work = tempfile::tempdir().expect("a temporary directory");
        CopyJob { work, address: format!("127.0.0.1:{}", ports::free(1)[0]) }
    }

    fn format_sql(&self, options: &str) -> String {
        format!(
            "SET 'execution.checkpointing.interval' = '100 ms';
             CREATE TABLE t (n BIGINT) WITH ('connector' = 'http', 'listen' = '{}', 'format' = 'json' {options});
             CREATE TABLE kept (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
             INSERT INTO kept SELECT * FROM t",
            self.address
        )
    }

    fn run(&self, options: &str) -> RunningEfctl {
        let args = ["--state-dir", "state", "--summary-json", "summary.json"];
        EfctlRun::sql(self.work.path(), &self.format_sql(options)).args(&args).start().expect("efctl starts")
    }

    /// Posts a row, and waits until a checkpoint has published it.
    #[track_caller]
    fn deliver(&self, n: u64) {
        let row = format!(r#"{{"n":{n}}}"#);
        let post = || ef_tests::web::ask(&self.address, "POST", "/", &[], &row);
        assert!(wait::until(PATIENCE, || post().is_ok_and(|response| response.status == 204)), "it does not listen");
        assert!(wait::until(PATIENCE, || directory(&self.work.path().join("kept")).contains(&row)));
    }
}

/// Leaves a job as it would be on another worker.
fn delete_logs(durable_directory: &Path) {
    std::fs::remove_dir_all(durable_directory).expect("it exists");
}

#[test]
fn webhook_without_a_state_directory_is_refused() {
    let job = CopyJob::new();
    let refused = EfctlRun::sql(job.work.path(), &job.format_sql("")).done();
    assert!(refused.code == Some(1) && refused.stderr.contains("start it with --state-dir"), "{refused:?}");
}

#[test]
fn webhook_continues_without_its_log_only_with_consent() {
    let job = CopyJob::new();
    let running = job.run("");
    job.deliver(1);
    drop(running);
    delete_logs(&job.work.path().join("state/.edgeflow-durable"));

    let refused = job.run("").wait().expect("it ends");
    assert!(refused.code == Some(1) && refused.stderr.contains("ingest log is not on this worker"), "{refused:?}");

    let running = job.run(", 'ingest.log.on-gap' = 'continue'");
    job.deliver(2);
    let (_, summary) = stop_job(running, job.work.path());
    assert_eq!(summary["lost_messages"], 1, "{summary}");
}

#[test]
fn webhook_that_was_stopped_with_a_savepoint_needs_no_log() {
    let job = CopyJob::new();
    let serve = ServeProcess::start(job.work.path(), &[]);
    let id = serve.ctl.submit("hook", &job.format_sql(""), &[]);
    job.deliver(1);
    let savepoint = serve.ctl.stop_with_savepoint(&id);

    // The worker may have deleted them already.
    let durable_directory = job.work.path().join("data/worker/durable");
    std::fs::create_dir_all(&durable_directory).expect("it is writable");
    delete_logs(&durable_directory);

    serve.ctl.submit("hook", &job.format_sql(""), &["--from-savepoint", &savepoint]);
    job.deliver(2);
    assert_eq!(directory(&job.work.path().join("kept")).lines().count(), 2);
}
