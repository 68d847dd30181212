//! `efctl test`: its steps, the tests of the examples, and the mistakes that must not pass.

use ef_tests::{EfctlRun, FinishedRun, data, repository};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

fn run_tests(path: &Path, args: &[&str]) -> FinishedRun {
    let work = tempfile::tempdir().expect("a temporary directory");
    EfctlRun::new(work.path(), &["test"]).arg(path).args(args).done()
}

fn assert_passes(path: &Path) {
    let run = run_tests(path, &[]);
    assert_eq!(run.code, Some(0), "{}{}", run.stdout, run.stderr);
}

fn list_files(directory: &Path) -> Vec<PathBuf> {
    directory.read_dir().expect("a directory").map(|entry| entry.expect("an entry").path()).collect()
}

fn copy_files(directory: &Path) -> TempDir {
    let copy = tempfile::tempdir().expect("a temporary directory");
    for file in list_files(directory).iter().filter(|path| path.is_file()) {
        std::fs::copy(file, copy.path().join(file.file_name().expect("a name"))).expect("a copy");
    }
    copy
}

/// Runs a test file beside the jobs of `tests/data/job_tests`.
fn run_script(script: impl AsRef<[u8]>, args: &[&str]) -> (FinishedRun, TempDir) {
    let work = copy_files(&data("job_tests"));
    std::fs::write(work.path().join("own.yaml"), script).expect("a writable directory");
    std::fs::write(work.path().join("wear.onnx"), ef_tests::onnx::linear(&[2.0], 1.0)).expect("a writable directory");
    (EfctlRun::new(work.path(), &["test", "own.yaml"]).args(args).done(), work)
}

#[test]
fn steps_have_their_documented_effects() {
    assert_passes(&data("job_tests"));
}

#[test]
fn no_mistake_passes() {
    let run = run_tests(&data("job_tests/mistakes.yaml"), &["-o", "json"]);
    assert_eq!(run.code, Some(2), "{run:?}");
    let report: Value = serde_json::from_str(&run.stdout).expect("JSON");

    for test in report["tests"].as_array().expect("a list") {
        let (status, part) = test["name"].as_str().and_then(|name| name.split_once(": ")).expect("a valid file");
        assert!(test["status"] == status && test["message"].as_str().is_some_and(|it| it.contains(part)), "{test:#}");
    }
}

#[test]
fn every_example_without_a_camera_has_a_test() {
    for example in list_files(&repository().join("deploy/examples")) {
        let has_test = match example.file_name().and_then(|name| name.to_str()).expect("a name") {
            "common" | "quality-inspection" => true,
            name if name.ends_with(".sql") => example.with_extension("test.yaml").exists(),
            _ => {
                example.is_file() || list_files(&example).iter().any(|it| it.to_string_lossy().ends_with(".test.yaml"))
            }
        };
        assert!(has_test, "{}", example.display());
    }
}

#[test]
fn changed_threshold_window_or_join_fails_an_example() {
    for (example, file, original, changed) in [
        ("fleet", "fleet.sql", "temperature > 90", "temperature >= 90"),
        ("energy", "job.sql", "INTERVAL '15' MINUTE", "INTERVAL '10' MINUTE"),
        ("footfall", "job.sql", "\nJOIN hours", "\nLEFT JOIN hours"),
    ] {
        let copy = copy_files(&repository().join("deploy/examples").join(example));
        assert_passes(copy.path());

        let sql = std::fs::read_to_string(copy.path().join(file)).expect("a file");
        std::fs::write(copy.path().join(file), sql.replace(original, changed)).expect("a writable directory");
        let run = run_tests(copy.path(), &[]);
        assert!(run.code == Some(1) && run.stdout.contains("has other rows"), "{example}: {}", run.stdout);
    }
}

#[test]
fn failure_shows_rows_line_and_watermark_in_every_report() {
    let script = r#"job: job.sql
variables: {sql: "SELECT pump, total FROM minutes"}
tests:
  - name: "<a> & \e[31m"
    steps:
      - send: {table: readings, rows: [{pump: a, ts: "2026-01-01 00:00:00", v: 1}, {ts: "2026-01-01 00:01:05"}]}
      - expect: {result: [{total: 2}]}
"#;
    let text = r#"FAILED  own.yaml: <a> & \u{1b}[31m
  own.yaml:7: `result` has other rows
    result: missing {"total": 2.0}
    result: extra   {"pump": "a", "total": 1.0}
  watermark of `readings`: 2026-01-01T00:01:04Z
  clock: 2026-01-01T00:00:00Z
"#;
    let (run, work) = run_script(script, &["--junit", "report.xml"]);
    assert_eq!((run.code, run.stdout.as_str()), (Some(1), text));

    let xml = std::fs::read_to_string(work.path().join("report.xml")).expect("a report");
    assert!(xml.contains(r#"<testsuite name="own.yaml" tests="1" failures="1" errors="0">"#), "{xml}");
    assert!(xml.contains(r#"name="&lt;a&gt; &amp; \u{1b}[31m">"#) && xml.contains("<failure message="), "{xml}");

    let report: Value = serde_json::from_str(&run_script(script, &["-o", "json"]).0.stdout).expect("JSON");
    assert_eq!(report["tests"][0]["line"], 7);
    assert_eq!(report["tests"][0]["differences"][0]["extra"], json!([{"pump": "a", "total": 1.0}]));
}

#[test]
fn model_of_the_registry_comes_from_a_file() {
    let script = "job: job.sql
variables:
  sql: >-
    CREATE MODEL wear INPUT (v DOUBLE) OUTPUT (y FLOAT) WITH ('provider' = 'registry');
    SELECT y FROM ML_PREDICT(TABLE readings, MODEL wear, DESCRIPTOR(v))
models: {wear: wear.onnx}
tests: [{name: scores, steps: [restart, send: {table: readings, rows: [v: 3]}, expect: {result: [y: 7]}]}]";

    let (run, _) = run_script(script, &[]);
    assert_eq!(run.code, Some(0), "{}{}", run.stdout, run.stderr);
}

#[test]
fn files_of_other_editors_work_or_name_the_cause() {
    let script = std::fs::read_to_string(data("job_tests/day.test.yaml")).expect("a file");
    let windows = format!("\u{feff}{}", script.replace('\n', "\r\n"));
    let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [windows.into_bytes(), utf16] {
        let (run, _) = run_script(bytes, &[]);
        assert_eq!(run.code, Some(0), "{}{}", run.stdout, run.stderr);
    }

    for (original, changed, cause) in [
        ("\n  ", "\n\t", "line 3 is indented with a tab"),
        ("variables:", "varibles:", "varibles"),
        ("- expect:", "- expects:", "expects"),
        ("- expect:", "  expect:", "a step has one key"),
        ("rows:", "row:", "`row`"),
        ("{result: []}", "{result: [], result: []}", "duplicate"),
    ] {
        let (run, _) = run_script(script.replace(original, changed), &[]);
        assert!(run.code == Some(2) && run.stdout.contains(cause), "{changed}: {}", run.stdout);
    }
}

#[test]
fn running_no_test_is_an_error() {
    let empty = tempfile::tempdir().expect("a temporary directory");

    for run in [
        run_tests(empty.path(), &[]),
        run_tests(&empty.path().join("absent.test.yaml"), &[]),
        run_tests(&data("job_tests"), &["--name", "no such test"]),
        run_script("job: job.sql\ntests: []", &[]).0,
    ] {
        assert_eq!(run.code, Some(2), "{run:?}");
    }
}
