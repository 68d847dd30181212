//! Parquet tables as other tools leave them, and at ordinary sizes. Exactly-once delivery is in `connectors/parquet_files.rs`.

mod directory_markers;
mod memory;
mod monitored_files;
mod partitions;
mod table_logs;
mod values;

use ef_tests::servers::duckdb::DuckDb;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{EfctlRun, FinishedRun, RunningEfctl};
use std::path::Path;

/// Declares the Parquet table `t`.
fn declare_table(columns: &str, path: &str, options: &str) -> String {
    format!(
        "CREATE TABLE t ({columns}) WITH ('connector' = 'filesystem', 'format' = 'parquet', 'path' = '{path}'{options});"
    )
}

fn prepare_select(work: &Path, columns: &str, path: &str, options: &str) -> EfctlRun {
    EfctlRun::sql(work, &format!("{} SELECT * FROM t;", declare_table(columns, path, options)))
}

/// Has DuckDB write the result of a query.
fn write_parquet(file: &Path, query: &str) {
    std::fs::create_dir_all(file.parent().expect("a folder")).expect("writable");
    DuckDb::find().run(&format!("COPY ({query}) TO '{}' (FORMAT parquet);", file.display())).expect("it writes");
}

/// The sorted values of the column `n` in the complete lines of a job's output.
fn parse_numbers(printed: &str) -> Vec<u64> {
    let lines = printed.rsplit_once('\n').map_or("", |(complete, _)| complete);
    let mut numbers: Vec<u64> = objects(lines).iter().map(|row| row["n"].as_u64().expect("a number")).collect();
    numbers.sort_unstable();
    numbers
}

#[track_caller]
fn assert_fails(run: &FinishedRun, cause: &str) {
    assert!(run.code != Some(0) && run.stderr.contains(cause), "{cause}: {run:?}");
}

/// Waits until a job has printed at least this many rows, and returns their numbers.
#[track_caller]
fn await_rows(job: &RunningEfctl, count: usize) -> Vec<u64> {
    let has_rows = wait::until(PATIENCE, || job.printed().matches('\n').count() >= count);
    assert!(has_rows, "fewer than {count} rows:\n{}{}", job.printed(), job.logged());
    parse_numbers(&job.printed())
}
