//! One Rust source returns the rows of Flink's Java functions, as a module and as native code.

#[path = "../../data/process/cases.rs"]
mod cases;

use ef_client::embedded::native::{self as edgeflow, add_process};
use ef_client::embedded::{self, Resume, RunOptions};
use ef_tests::modules::compile_cases;
use ef_tests::rows::directory;
use ef_tests::table::objects;
use ef_tests::{EfctlRun, data};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

fn list_calls() -> impl Iterator<Item = (&'static str, &'static str)> {
    include_str!("../../data/process/calls.txt").lines().map(|call| (call.split('(').next().expect("a name"), call))
}

fn write_job(module: &str, work: &Path) -> String {
    let mut sql = format!(
        "SET 'parallelism.default' = '2';
         CREATE TABLE readings (k STRING, ts TIMESTAMP(3), v DOUBLE, item STRING,
           WATERMARK FOR ts AS ts - INTERVAL '3' SECOND)
         WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv');",
        data("process/readings.csv").display()
    );
    for (name, call) in list_calls() {
        sql += &format!(
            "CREATE FUNCTION {name} AS '{module}';
             CREATE TABLE {name}_rows WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json')
             AS SELECT * FROM {call};",
            work.join(name).display()
        );
    }
    sql
}

/// Flink prints no fraction for a full second.
fn normalize_rows(ndjson: &str) -> Vec<String> {
    let mut rows: Vec<String> = objects(&ndjson.replace(".000\"", "\"")).iter().map(|row| format!("{row:?}")).collect();
    rows.sort();
    rows
}

fn assert_rows_of_flink(work: &Path) {
    for (name, _) in list_calls() {
        let recorded = std::fs::read_to_string(data(&format!("process/{name}.ndjson"))).expect("a recording");
        assert!(recorded.lines().count() > 50);
        assert_eq!(normalize_rows(&directory(&work.join(name))), normalize_rows(&recorded), "{name}");
    }
}

#[test]
fn native_functions_return_the_rows_of_flink() {
    // An embedded job takes over the signals of its process, so this test starts itself in another one.
    const IS_CHILD: &str = "EDGEFLOW_TEST_CHILD";
    if std::env::var_os(IS_CHILD).is_none() {
        let mut child = Command::new(std::env::current_exe().unwrap());
        let output = child.arg("native_functions_return_the_rows_of_flink").env(IS_CHILD, "1").output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(printed.contains("1 passed"), "{printed}{}", String::from_utf8_lossy(&output.stderr));
        return;
    }

    add_process::<cases::Alarm>("alarm", &["v"], &["high", "low", "delay"], &["raised", "peak"]).unwrap();
    add_process::<cases::Silence>("silence", &[], &["quiet"], &["readings"]).unwrap();
    add_process::<cases::Trip>("trip", &["v"], &["parked"], &["duration_ms", "distance"]).unwrap();
    add_process::<cases::Basket>("basket", &["item"], &["patience"], &["event", "items"]).unwrap();

    let work = tempfile::tempdir().unwrap();
    let plan = embedded::plan(&write_job("native", work.path()), &BTreeMap::new(), "cases", None).unwrap();
    let options = RunOptions {
        plan,
        state_dir: None,
        resume: Resume::Fresh,
        memory_bytes: None,
        secrets_dir: None,
        commit_early: false,
    };
    embedded::run(options, &mut |_| {}).unwrap();
    assert_rows_of_flink(work.path());
}

/// One test, because compiling the module takes most of the time.
#[test]
fn module_returns_the_rows_of_flink_and_passes_all_types() {
    let work = tempfile::tempdir().unwrap();
    compile_cases(work.path());

    let types = std::fs::read_to_string(data("process/types.sql")).unwrap();
    let done = EfctlRun::sql(work.path(), &(write_job("cases.wasm", work.path()) + &types)).done().success();
    assert_rows_of_flink(work.path());

    let mut printed: Vec<&str> = done.stdout.lines().collect();
    printed.sort_unstable();
    let expected = std::fs::read_to_string(data("process/types.expected")).unwrap();
    assert_eq!(printed, expected.lines().collect::<Vec<_>>());
}
