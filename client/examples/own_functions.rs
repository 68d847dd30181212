//! A custom `efctl run` with a user-defined function in Rust: `cargo run --release --example own_functions -- FILE`.
//!
//! The SQL file can call the function after `CREATE FUNCTION dew_point AS 'native'`. Functions that are not compiled
//! into the binary are WebAssembly modules: see `deploy/functions`.

use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{ArrayRef, Float64Array};
use ef_client::embedded::{self, Resume, RunOptions, native};
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Arc;

/// The dew point for an air temperature and a relative humidity in percent (Magnus formula).
fn dew_point(celsius: f64, humidity: f64) -> f64 {
    let gamma = (humidity / 100.0).ln() + 17.62 * celsius / (243.12 + celsius);
    243.12 * gamma / (17.62 - gamma)
}

fn run(file: &str) -> Result<(), String> {
    native::add("scalar dew_point(DOUBLE, DOUBLE) RETURNS DOUBLE", |columns, _| {
        let [celsius, humidity] = [0, 1].map(|column| columns[column].as_primitive::<Float64Type>());
        let rows = celsius.iter().zip(humidity);
        let column: Float64Array = rows.map(|(celsius, humidity)| Some(dew_point(celsius?, humidity?))).collect();
        Ok(Arc::new(column) as ArrayRef)
    })?;

    let sql = std::fs::read_to_string(file).map_err(|error| format!("{file}: {error}"))?;
    let plan = embedded::plan(&sql, &BTreeMap::new(), "own functions", None)?;
    let options = RunOptions {
        plan,
        state_dir: None,
        resume: Resume::Fresh,
        memory_bytes: None,
        secrets_dir: None,
        commit_early: false,
    };
    embedded::run(options, &mut |_| {}).map(|_| ())
}

fn main() -> ExitCode {
    let Some(file) = std::env::args().nth(1) else {
        eprintln!("usage: own_functions FILE");
        return ExitCode::from(2);
    };
    match run(&file) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
