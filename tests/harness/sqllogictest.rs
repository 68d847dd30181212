//! Runs [sqllogictest](https://www.sqlite.org/sqllogictest) files with `efctl run`. `docs/internals/testing.md` lists the
//! records that are supported.
//!
//! The crate `sqllogictest` is not used, because it would enable features of efctl's dependencies: the tests would then run
//! another binary than `make demo` builds.

use crate::table::{JsonRow, add_up, changes, objects};
use crate::{EfctlRun, FinishedRun};
use anyhow::{Context, Result, anyhow, bail, ensure};
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A header line, the SQL or shell command below it, and the expected lines after `----`.
#[derive(Debug, Default, PartialEq)]
struct Record<'a> {
    line_number: usize,
    header: &'a str,
    input: Vec<&'a str>,
    expected: Option<Vec<&'a str>>,
}

/// Runs the `.slt` files in a folder of the repository. `EDGEFLOW_SLT` selects those whose name contains its value.
#[track_caller]
pub fn assert_folder_passes(folder: &str) {
    let selection = std::env::var("EDGEFLOW_SLT").unwrap_or_default();
    let mut files: Vec<PathBuf> = std::fs::read_dir(crate::repository().join(folder))
        .expect("the folder exists")
        .map(|entry| entry.expect("readable").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "slt"))
        .filter(|path| path.file_name().is_some_and(|name| name.to_string_lossy().contains(&selection)))
        .collect();
    files.sort();
    assert!(!files.is_empty(), "{folder} has no file *{selection}*.slt");

    let mut failures = Vec::new();
    for file in files {
        let script = std::fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        failures.extend(run_script(&script).iter().map(|failure| format!("{}:{failure}", file.display())));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

/// Runs a script in an empty directory. Returns a message for each failed record, which begins with its line number.
pub fn run_script(script: &str) -> Vec<String> {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut session = Session { directory: directory.path(), declarations: String::new() };
    let mut failures = Vec::new();

    for record in parse_records(script) {
        if let Err(error) = session.run_record(&record) {
            failures.push(format!("{}: {}\n{error:#}", record.line_number, record.input.join("\n")));
        }
    }
    failures
}

fn parse_records(script: &str) -> Vec<Record<'_>> {
    let mut records = Vec::new();
    let mut current: Option<Record> = None;

    for (index, line) in script.trim_start_matches('\u{feff}').lines().enumerate() {
        match &mut current {
            _ if line.trim().is_empty() => records.extend(current.take()),
            None if line.starts_with('#') => {}
            None => current = Some(Record { line_number: index + 1, header: line, ..Record::default() }),
            Some(Record { expected: Some(expected), .. }) => expected.push(line.trim_end()),
            Some(record) if line.trim_end() == "----" => record.expected = Some(Vec::new()),
            Some(record) => record.input.push(line),
        }
    }

    records.extend(current);
    records
}

/// Each query is a job of its own, which begins with the statements that the script has declared so far.
struct Session<'a> {
    directory: &'a Path,
    declarations: String,
}

impl Session<'_> {
    fn run_record(&mut self, record: &Record) -> Result<()> {
        let input = record.input.join("\n");
        let words: Vec<&str> = record.header.split_whitespace().collect();

        let lines = match words[..] {
            ["system", "ok"] => self.run_command(&input)?,
            ["statement", "ok"] => self.run_statement(&input)?,
            ["statement" | "query", "error", ref message @ ..] if !message.is_empty() => {
                let run = self.run_job(&input);
                ensure!(matches!(run.code, Some(1 | 2)), "expected an error, but the exit code is {:?}", run.code);
                ensure!(run.stderr.contains(&message.join(" ")), "found another error: {}", run.stderr);
                Vec::new()
            }
            ["query", types] | ["query", types, "nosort"] => self.run_query(&input, types, false)?,
            ["query", types, "rowsort"] => self.run_query(&input, types, true)?,
            _ => bail!(
                "found `{}`; accepted: system ok, statement ok, statement error TEXT, query error TEXT, query TYPES [rowsort]",
                record.header
            ),
        };

        let expected = record.expected.as_deref().unwrap_or_default();
        ensure!(lines == expected, "expected:\n{}\nfound:\n{}", expected.join("\n"), lines.join("\n"));
        Ok(())
    }

    fn run_command(&self, command: &str) -> Result<Vec<String>> {
        let output = Command::new("sh").args(["-ec", command]).current_dir(self.directory).output()?;
        ensure!(output.status.success(), "{}: {}", output.status, String::from_utf8_lossy(&output.stderr));

        Ok(String::from_utf8(output.stdout)?.lines().map(String::from).collect())
    }

    /// Runs an INSERT or a statement set. Any other statement is a declaration, which the next job checks.
    fn run_statement(&mut self, sql: &str) -> Result<Vec<String>> {
        let keyword = sql.split_whitespace().next().unwrap_or_default().to_uppercase();
        if matches!(keyword.as_str(), "CREATE" | "DROP" | "SET") {
            self.declarations += &format!("{};\n", sql.trim_end().trim_end_matches(';'));
            return Ok(Vec::new());
        }

        let run = self.run_job(sql);
        ensure!(run.code == Some(0), "{}", run.stderr);
        Ok(run.stdout.lines().map(String::from).collect())
    }

    fn run_query(&self, sql: &str, types: &str, sorts_rows: bool) -> Result<Vec<String>> {
        let run = self.run_job(sql);
        ensure!(run.code == Some(0), "{}", run.stderr);
        let Some(first_line) = run.stdout.lines().next() else { return Ok(Vec::new()) };

        let mut columns = list_columns(first_line)?;
        let rows = if columns.first().is_some_and(|name| name == "_op") {
            ensure!(sorts_rows, "the result is updating and has no order; add `rowsort`");
            columns.remove(0);
            add_up(changes(&run.stdout)).map_err(|error| anyhow!(error))?
        } else {
            objects(&run.stdout)
        };
        ensure!(columns.len() == types.len(), "the types {types} do not match the columns {columns:?}");

        let mut lines = rows.iter().map(|row| format_row(row, &columns, types)).collect::<Result<Vec<_>>>()?;
        if sorts_rows {
            lines.sort();
        }
        Ok(lines)
    }

    fn run_job(&self, sql: &str) -> FinishedRun {
        EfctlRun::sql(self.directory, &format!("{}{sql}", self.declarations)).done()
    }
}

/// The keys of a JSON object in the order of the line, which is that of the addresses of their borrowed values.
fn list_columns(line: &str) -> Result<Vec<String>> {
    let object: BTreeMap<String, &RawValue> = serde_json::from_str(line).context("a row is a JSON object")?;
    let mut members = Vec::from_iter(object);
    members.sort_by_key(|(_, value)| value.get().as_ptr());

    Ok(members.into_iter().map(|(name, _)| name).collect())
}

fn format_row(row: &JsonRow, columns: &[String], types: &str) -> Result<String> {
    let mut values = Vec::new();
    for (column, letter) in columns.iter().zip(types.chars()) {
        let value = &row[column];
        values.push(match (letter, value) {
            (_, Value::Null) => "NULL".into(),
            ('T', Value::String(text)) if text.is_empty() => "(empty)".into(),
            ('T', Value::String(text)) => text.clone(),
            ('I', Value::Number(number)) if !number.is_f64() => number.to_string(),
            ('R', Value::Number(_)) | ('B', Value::Bool(_)) | ('?', _) => value.to_string(),
            _ => bail!("column `{column}` has the value {value}, which is not of type {letter}"),
        });
    }
    Ok(values.join(" "))
}
