//! Time-series aggregates and resampled rows match a naive recomputation in Python, for a thousand random streams with
//! late rows, resets, rollovers and gaps. The recipes of `docs/guides/time-series.md` run in `manual.rs`.

mod edges;

use ef_tests::EfctlRun;
use ef_tests::fleet::ServeProcess;
use ef_tests::prerequisite::Prerequisite;
use ef_tests::seed::seed;
use ef_tests::servers::executables;
use ef_tests::wait::{self, PATIENCE};
use std::path::PathBuf;
use std::process::Command;

pub const STREAMS: &str = "1000";

const AGGREGATES: &str = "COUNTER_INCREASE(`short`, ts, rollover => 65536) AS increase, COUNTER_INCREASE(`short`, ts, max_step => 3000) AS believed,
  COUNTER_RATE(`long`, ts, 4294967296) AS rate, TIME_WEIGHTED_AVG(level, ts) AS mean,
  TIME_INTEGRAL(level, ts, INTERVAL '1' HOUR, max_age => INTERVAL '90' SECOND) AS integral,
  TIME_IN_STATE(state = 'on', ts, INTERVAL '90' SECOND) AS seconds_on, COUNT_CHANGES(state, ts) AS changes";

/// The job's SQL, with extra `options` for the source table.
pub fn job(options: &str) -> String {
    include_str!("readings/job.sql").replace("OPTIONS", options).replace("ALL_FIGURES", AGGREGATES)
}

/// Runs the Python recomputation.
#[track_caller]
pub fn recompute(args: &[&str], files: &[PathBuf]) {
    let python = executables::find("python3", "python3").required();
    let script = ef_tests::repository().join("tests/full/sql/readings/recompute.py");
    let done = Command::new(python).arg(script).args(args).args(files).output().expect("python starts");
    println!("{}", String::from_utf8_lossy(&done.stdout));
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
}

#[test]
fn time_series_aggregates_of_a_file_match_recomputation() {
    check_file("250");
}

pub fn check_file(streams: &str) {
    let work = tempfile::tempdir().expect("a temporary directory");
    let files = [work.path().join("in")];
    recompute(&["make", &seed().to_string(), streams], &files);
    EfctlRun::sql(work.path(), &job("")).args(&["-p", "1"]).done().success();
    recompute(&["check", &work.path().display().to_string()], &files);
}

/// Waits for the completion of a checkpoint that starts after this call.
pub fn await_checkpoint(place: &ServeProcess) {
    let job = wait::found(PATIENCE, || place.ctl.jobs()?.pop()).expect("the place has the job");
    let epoch = job["last_checkpoint"].as_u64().unwrap_or(0);
    place.ctl.wait_checkpoint(job["id"].as_str().expect("an id"), epoch + 2);
}
