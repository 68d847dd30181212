//! DuckDB, as the reference for the results of queries over small tables.

use super::executables;
use crate::prerequisite::Prerequisite;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// The installed DuckDB executable, which computes reference results for queries.
pub struct DuckDb {
    program: PathBuf,
}

impl DuckDb {
    /// Finds the DuckDB that `deploy/setup.sh` installed, or any other installation.
    pub fn find() -> DuckDb {
        let cache =
            std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".cache/edgeflow/duckdb/duckdb_cli/duckdb"));
        let program = cache
            .filter(|program| program.is_file())
            .unwrap_or_else(|| executables::find("duckdb", "duckdb-cli, from PyPI").required());
        DuckDb { program }
    }

    /// Runs the queries and returns their rows, one JSON object per line.
    pub fn run(&self, sql: &str) -> Result<String, String> {
        let mut command = Command::new(&self.program);
        command.args(["-jsonlines", "-batch", "-bail", "-no-init"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| format!("{}: {error}", self.program.display()))?;
        let mut input = child.stdin.take().expect("it is piped");
        let sql = sql.to_string();
        let writer = std::thread::spawn(move || input.write_all(sql.as_bytes()));
        let output = child.wait_with_output().map_err(|error| error.to_string())?;
        let written = writer.join().expect("it does not panic");
        match output.status.success() && written.is_ok() {
            true => String::from_utf8(output.stdout).map_err(|error| error.to_string()),
            false => Err(format!("DuckDB: {}", String::from_utf8_lossy(&output.stderr))),
        }
    }
}
