//! Anomaly detectors, encoded inputs, retraining by event time, federated learning, the recommender and Q-learning.
//! `references/learners.py` runs them on larger public data sets.

mod anomalies;
mod dirty_data;
pub mod federated;
mod gate;
mod inputs;
mod kills;
mod outliers;
mod retraining;

use ef_tests::table::{JsonRow, json, objects};
use ef_tests::{EfctlRun, shared};
use serde_json::Value;
use std::path::Path;

const AI4I_INPUTS: &str = "air DOUBLE, process DOUBLE, rpm DOUBLE, torque DOUBLE, wear DOUBLE";
const AI4I_COLUMNS: &str = "DESCRIPTOR(air, process, rpm, torque, wear)";

/// Declares the view `machines`, with the rows of AI4I 2020.
fn ai4i() -> String {
    format!(
        "CREATE TABLE raw (UDI INT, `Air temperature` DOUBLE, `Process temperature` DOUBLE, `Rotational speed` DOUBLE, Torque DOUBLE,
           `Tool wear` DOUBLE, `Machine failure` INT)
         WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv', 'csv.header' = 'true');
         CREATE VIEW machines (id, air, process, rpm, torque, wear, failed) AS SELECT * FROM raw;",
        shared::folder().join("data/ai4i2020.csv").display()
    )
}

/// Declares the table `t`, with `n` from 0, one row per `step` seconds, and the scattered numbers `x` and `y` from 0 to 1.
fn counted(rows: u64, step: u64, rows_per_second: u64) -> String {
    format!(
        "CREATE TABLE t (n BIGINT, x AS MOD(n * n * 31 + n * 7, 1009) / 1009e0, y AS MOD(n * n * 17 + n * 401, 997) / 997e0,
           ts AS TO_TIMESTAMP_LTZ(1767225600 + n * {step}, 0), WATERMARK FOR ts AS ts)
         WITH ('connector' = 'datagen', 'rows-per-second' = '{rows_per_second}', 'fields.n.kind' = 'sequence', 'fields.n.start' = '0',
           'fields.n.end' = '{}');",
        rows - 1
    )
}

const FAST: u64 = 10_000_000;

pub fn workspace() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

/// Runs a job with the registry `registry`, and returns its rows. Its summary is in `summary.json`.
pub fn rows(work: &Path, sql: &str) -> Vec<JsonRow> {
    let args = ["-p", "1", "--registry", "registry", "--summary-json", "summary.json"];
    objects(&EfctlRun::sql(work, sql).args(&args).done().success().stdout)
}

pub fn number(row: &JsonRow, column: &str) -> f64 {
    row[column].as_f64().unwrap_or_else(|| panic!("`{column}` is no number in {row:?}"))
}

/// The stored versions of a model, oldest first.
pub fn versions(registry: &Path, model: &str) -> Vec<Value> {
    let paths = (1..).map(|number| registry.join(format!("models/{model}/v/{number:08}.json")));
    paths.take_while(|path| path.exists()).map(|path| json(&path)).collect()
}

/// The exact area under the ROC curve of rows with the columns `label` and `score`.
fn auc(rows: &[JsonRow]) -> f64 {
    let scores =
        |label: f64| rows.iter().filter(move |row| number(row, "label") == label).map(|row| number(row, "score"));
    let negatives: Vec<f64> = scores(0.0).collect();
    let wins = |score: f64| {
        negatives.iter().map(|other| f64::from(score > *other) + f64::from(score == *other) / 2.0).sum::<f64>()
    };
    scores(1.0).map(wins).sum::<f64>() / (negatives.len() * scores(1.0).count()) as f64
}

/// Runs a job with the state directory `state`, kills it each time `progress` has grown, and then lets it finish.
fn run_with_kills(work: &Path, sql: &str, kills: usize, progress: impl Fn() -> usize) {
    let run = || EfctlRun::sql(work, sql).args(&["--state-dir", "state", "-p", "1"]);
    for _ in 0..kills {
        let (before, mut running) = (progress(), run().start().expect("it starts"));
        // The job may have finished already.
        let _ = running.until(|| progress() > before);
        running.signal(libc::SIGKILL);
        running.wait().expect("it ends");
    }
    run().done().success();
}
