//! Reads numeric columns of a CSV file by running a job, so that every CSV dialect that a table accepts is supported.

use crate::exit::Exit;
use ef_client::embedded::{self, Resume, RunOptions};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

/// Maximum size of a CSV file of sample rows, which are all held in memory.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The rows of a CSV file's numeric columns. None stands for an empty field.
pub type NumericCsvRows = Vec<Vec<Option<f64>>>;

pub fn read(path: &Path, names: &[String]) -> Result<NumericCsvRows, Exit> {
    let wrong = |what: String| Exit::Usage(format!("{}: {what}", path.display()));
    let found = std::fs::metadata(path).map_err(|error| wrong(error.to_string()))?;
    if !found.is_file() || found.len() > FILE_BYTES_MAX {
        return Err(wrong(format!(
            "a CSV file of at most {} MB is expected; a sample is enough",
            FILE_BYTES_MAX >> 20
        )));
    }

    let work =
        tempfile::tempdir().map_err(|error| Exit::Failed(format!("cannot create a temporary directory: {error}")))?;
    ef_store::restrict_to_owner(work.path());
    let quoted: Vec<String> = names.iter().map(|name| format!("`{}`", name.trim().replace('`', "``"))).collect();
    let declared: Vec<String> = quoted.iter().map(|name| format!("{name} DOUBLE")).collect();
    let text = |path: &Path| path.to_string_lossy().replace('\'', "''");

    let sql = format!(
        "CREATE TABLE samples ({}) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv', 'csv.header' = 'true');
         CREATE TABLE numbers (n ARRAY<DOUBLE>) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json');
         INSERT INTO numbers SELECT ARRAY[{}] FROM samples;",
        declared.join(", "),
        text(path),
        text(work.path()),
        quoted.join(", ")
    );

    let plan = embedded::plan(&sql, &BTreeMap::new(), "samples", Some(1)).map_err(wrong)?;
    let (state_dir, memory_bytes, secrets_dir) = Default::default();
    let options = RunOptions { plan, state_dir, resume: Resume::Fresh, memory_bytes, secrets_dir, commit_early: false };

    // Use a separate thread, because the job starts its own async runtime.
    let ended = std::thread::spawn(|| embedded::run(options, &mut |_| {})).join();
    let summary =
        ended.unwrap_or_else(|_| Err("the job that reads this CSV file has failed".into())).map_err(wrong)?.summary;
    match summary.error {
        Some(error) => return Err(wrong(error)),
        None if summary.status != "finished" => return Err(Exit::Interrupted),
        None => {}
    }

    let written = || -> std::io::Result<NumericCsvRows> {
        let mut parts =
            std::fs::read_dir(work.path())?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
        parts.retain(|part| {
            part.is_file() && !part.file_name().unwrap_or_default().to_string_lossy().starts_with(['.', '_'])
        });
        parts.sort();
        let mut rows = Vec::new();
        for line in parts.iter().map(std::fs::read_to_string).collect::<std::io::Result<String>>()?.lines() {
            let row: Value = serde_json::from_str(line)?;
            rows.push((0..names.len()).map(|at| row["n"][at].as_f64()).collect());
        }
        Ok(rows)
    };

    let rows = written().map_err(|error| Exit::Failed(format!("cannot read a temporary file: {error}")))?;
    match (0..names.len()).find(|at| rows.iter().all(|row| row[*at].is_none())) {
        Some(empty) => Err(wrong(format!("no row has a number in column `{}`", names[empty]))),
        None => Ok(rows),
    }
}
