//! A job that copies an OPC UA table to files, exactly once.

use ef_tests::rows::directory;
use ef_tests::table::{JsonRow, objects};
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{EfctlRun, RunningEfctl};
use std::time::Duration;
use tempfile::TempDir;

pub const COUNTER: &str = "Counters/N0";
pub const COLUMNS: &str = "node_id STRING, path STRING, `value` DOUBLE, status STRING, `timestamp` TIMESTAMP_LTZ(3)";

pub fn format_job(columns: &str, options: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '200 ms'; SET 'table.local-time-zone' = 'UTC';
         CREATE TABLE tags ({columns}) WITH ({options});
         CREATE TABLE copied WITH ('connector' = 'filesystem', 'path' = 'copied', 'format' = 'json') AS
         SELECT * FROM tags;"
    )
}

/// Each row of a node as its value, or as its status if it has none.
pub fn summarize_rows(rows: &[JsonRow], path: &str) -> Vec<String> {
    let rows = rows.iter().filter(|row| row["path"] == path);
    let summarize = |row: &JsonRow| match row["value"].as_f64() {
        Some(value) => value.to_string(),
        None => row["status"].as_str().expect("a status").into(),
    };
    rows.map(summarize).collect()
}

pub struct CopyJob {
    process: Option<RunningEfctl>,
    pub work: TempDir,
    pub sql: String,
}

impl CopyJob {
    pub fn start(options: &str) -> CopyJob {
        CopyJob::start_sql(format_job(COLUMNS, options))
    }

    pub fn start_sql(sql: String) -> CopyJob {
        let mut job = CopyJob { process: None, work: tempfile::tempdir().expect("a temporary directory"), sql };
        job.restart();
        job
    }

    pub fn kill(&mut self) {
        self.process = None;
    }

    pub fn restart(&mut self) {
        self.kill();
        let run = EfctlRun::sql(self.work.path(), &self.sql).args(&["-p", "1", "--state-dir", "state"]);
        let run = run.env("EDGEFLOW_SECRET_RIGHT", "s3cret").env("EDGEFLOW_SECRET_WRONG", "guessed");
        self.process = Some(run.start().expect("efctl starts"));
    }

    /// Stops the job with a checkpoint, and returns its log.
    pub fn stop(&mut self) -> String {
        let process = self.process.take().expect("the job runs");
        process.signal(libc::SIGTERM);
        process.wait().expect("the job ends").stderr
    }

    /// Waits until the job has failed, and returns its log.
    #[track_caller]
    pub fn await_failure(&mut self) -> String {
        let done = self.process.take().expect("the job runs").wait().expect("the job ends");
        assert_eq!(done.code, Some(1), "{}", done.stderr);
        done.stderr
    }

    pub fn read_log(&self) -> String {
        self.process.as_ref().map(RunningEfctl::logged).unwrap_or_default()
    }

    /// The rows by time, and then by value.
    pub fn read_rows(&self) -> Vec<JsonRow> {
        let mut rows = objects(&directory(&self.work.path().join("copied")));
        rows.sort_by_cached_key(|row| {
            let time = row["timestamp"].as_str().map(|time| time.trim_end_matches('Z').to_owned());
            (time, row["value"].as_f64().map(f64::to_bits))
        });
        rows
    }

    #[track_caller]
    pub fn await_condition(&mut self, condition: impl Fn(&CopyJob) -> bool) {
        wait::until(PATIENCE, || {
            wait::nap(Duration::from_millis(100));
            condition(self) || self.process.as_mut().is_none_or(RunningEfctl::ended)
        });
        assert!(condition(self), "{}\nthe last row: {:?}", self.read_log(), self.read_rows().last());
    }

    #[track_caller]
    pub fn await_log(&mut self, expected: &str) {
        self.await_condition(|job| job.read_log().contains(expected));
    }

    #[track_caller]
    pub fn await_rows(&mut self, count: usize) -> Vec<JsonRow> {
        self.await_condition(|job| job.read_rows().len() >= count);
        self.read_rows()
    }

    /// Waits until this is the node's last row, and returns all of them as [`summarize_rows`] does.
    #[track_caller]
    pub fn await_last(&mut self, path: &str, expected: &str) -> Vec<String> {
        self.await_condition(|job| summarize_rows(&job.read_rows(), path).last().is_some_and(|last| last == expected));
        summarize_rows(&self.read_rows(), path)
    }
}
