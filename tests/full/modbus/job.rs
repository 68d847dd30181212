//! Declares Modbus tables, and runs jobs that print their rows.

use ef_tests::table::{JsonRow, objects};
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{EfctlRun, RunningEfctl};
use std::collections::BTreeMap;
use std::path::Path;

pub const NO_CHECKPOINTS: &str = "SET 'execution.checkpointing.interval' = '1 h';";

/// Each column is `NAME TYPE=REGISTER`. The `options` replace the defaults, which never time out on a busy machine.
pub fn declare_table(name: &str, url: &str, columns: &[impl AsRef<str>], options: &[(&str, &str)]) -> String {
    let defaults = [("url", url), ("address.base", "0"), ("scan.interval", "20 ms"), ("request.timeout", "1 min")];
    let options: BTreeMap<&str, &str> = defaults.iter().chain(options).copied().collect();
    let mut with: Vec<String> = options.iter().map(|(key, value)| format!("'{key}' = '{value}'")).collect();

    let mut declarations = Vec::new();
    for column in columns {
        let (declaration, register) = column.as_ref().split_once('=').expect("a register");
        let (column_name, _) = declaration.split_once(' ').expect("a type");
        declarations.push(declaration);
        with.push(format!("'fields.{column_name}.register' = '{register}'"));
    }

    format!(
        "CREATE TABLE {name} (unit INT METADATA, {}, status STRING METADATA) WITH ('connector' = 'modbus', {});\n",
        declarations.join(", "),
        with.join(", ")
    )
}

pub fn start_job(work: &Path, sql: &str) -> RunningEfctl {
    let run = EfctlRun::sql(work, sql).args(&["-p", "1", "--state-dir", "state", "--summary-json", "summary.json"]);
    run.start().expect("efctl starts")
}

/// Waits until the printed rows meet the condition, and returns them.
#[track_caller]
pub fn await_printed(running: &mut RunningEfctl, condition: impl Fn(&[JsonRow]) -> bool) -> Vec<JsonRow> {
    let mut rows = Vec::new();
    wait::until(PATIENCE, || {
        rows = objects(running.printed().rsplit_once('\n').unwrap_or_default().0);
        condition(&rows) || running.ended()
    });

    assert!(condition(&rows), "the last of {} rows is {:?}\n{}", rows.len(), rows.last(), running.logged());
    rows
}

/// Runs a query on the table `t` until the printed rows meet the condition.
#[track_caller]
pub fn read_table(table: &str, condition: impl Fn(&[JsonRow]) -> bool) -> Vec<JsonRow> {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut running = start_job(work.path(), &format!("{table} SELECT * FROM t"));
    await_printed(&mut running, condition)
}

pub fn count_status(rows: &[JsonRow], status: &str) -> usize {
    rows.iter().filter(|row| row["status"] == status).count()
}

/// Runs the checks at the same time, because they mostly wait.
pub fn check_concurrently<Case: Send>(cases: impl IntoIterator<Item = Case>, check: impl Fn(Case) + Sync) {
    let check = &check;
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(move || check(case));
        }
    });
}
