//! Recorded jobs produce the same rows as Flink, at parallelism 1 and 4, in memory and on RocksDB. So do random
//! queries, and random expressions have the same values as in Flink.

use ef_tests::recorded::{RecordedQuery, cases, difference, left, same};
use ef_tests::rows::directory;
use ef_tests::table::JsonRow;
use ef_tests::{EfctlRun, shared};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Name prefixes of the jobs that EdgeFlow does not support yet or runs differently.
const NOT_YET: &[&str] = &[];

/// Rows that Flink drops as late although they have the maximum timestamp, by prefix of the job's name. EdgeFlow keeps them.
const LOST_BY_FLINK: &[(&str, &str)] =
    &[("098", r#"{"k":"b","ts":"2026-01-01 00:00:01","v":5,"before_it":null,"two_before":-1,"step":null}"#)];

#[test]
fn recorded_jobs_give_the_rows_that_flink_gave() {
    let mut cases: Vec<PathBuf> = std::fs::read_dir(ef_tests::data("flink/jobs"))
        .expect("a folder")
        .map(|entry| entry.expect("readable").path())
        .filter(|case| case.join("job.sql").is_file())
        .collect();
    cases.sort();
    let (mut ran, mut wrong) = (0, String::new());
    for case in cases {
        let name = case.file_name().expect("a name").to_string_lossy().into_owned();
        if NOT_YET.iter().any(|number| name.starts_with(number)) {
            continue;
        }
        for (parallelism, backend) in [("1", "memory"), ("4", ef_tests::STATE_BACKEND)] {
            ran += 1;
            if let Err(difference) = check(&case, parallelism, backend) {
                wrong += &format!("{name} at parallelism {parallelism} on {backend}: {difference}\n");
            }
        }
    }
    shared::say(&format!("recorded cases: {ran} ran (jobs of Flink)"));
    assert!(wrong.is_empty(), "{wrong}");
}

fn check(case: &Path, parallelism: &str, backend: &str) -> Result<(), String> {
    let mut expected = table(&shared::text(&case.join("expected.ndjson")));
    let name = case.file_name().expect("a name").to_string_lossy();
    let lost = LOST_BY_FLINK.iter().filter(|(job, _)| name.starts_with(job));
    expected.extend(lost.flat_map(|(_, row)| table(row)));
    let input = std::fs::read_dir(case).expect("a folder").map(|entry| entry.expect("readable").path());
    let mut input = input;
    let input = input.find(|path| path.file_stem().is_some_and(|stem| stem == "input")).expect("an input");
    let work = tempfile::tempdir().expect("a temporary directory");
    let output = work.path().join("output");
    std::fs::create_dir(&output).expect("writable");
    let sql = format!("SET 'state.backend' = '{backend}';\n{}", shared::text(&case.join("job.sql")));
    let run = EfctlRun::sql(work.path(), &sql).args(&["-p", parallelism]).env("TZ", "UTC");
    let run =
        run.arg("-D").arg(format!("input={}", input.display())).arg("-D").arg(format!("output={}", output.display()));
    let done = run.done();
    let fails = expected.iter().any(|row| row.contains_key("fails"));
    if fails || done.code != Some(0) {
        let is_failure = done.code == Some(1);
        return if fails && is_failure { Ok(()) } else { Err(format!("ended with {:?}: {}", done.code, done.stderr)) };
    }
    let written = all(&output);
    let found = table(if written.is_empty() { &done.stdout } else { &written });
    difference(found, expected)
}

/// The concatenated output of all sinks.
fn all(folder: &Path) -> String {
    let entries = std::fs::read_dir(folder).expect("readable").map(|entry| entry.expect("readable").path());
    let below = entries.filter(|path| path.is_dir()).map(|path| all(&path)).collect::<String>();
    directory(folder) + &below
}

fn table(text: &str) -> Vec<JsonRow> {
    left(text).unwrap_or_else(|e| panic!("{e}"))
}

/// Each expression of `flink/expressions.ndjson` with Flink's values for the rows of `flink/input.ndjson`, or with a
/// single value if that is the same for all rows. `SET …` applies to the expressions after it. `flink/record.py`
/// records them again.
fn recorded(folder: &Path) -> Vec<(String, Vec<Value>)> {
    let text = std::fs::read_to_string(folder.join("expressions.ndjson")).expect("recorded values");
    let case = |line: &str| {
        let mut values: Vec<Value> = serde_json::from_str(line).unwrap_or_else(|e| panic!("{e} in {line}"));
        let text = values.remove(0);
        (text.as_str().expect("a text comes first").to_string(), values)
    };
    text.lines().map(case).collect()
}

/// Number of expressions under test that are evaluated together in one job.
const TOGETHER: usize = 200;

#[test]
fn expressions_have_the_values_that_flink_gave() {
    let folder = ef_tests::data("flink");
    let recorded = recorded(&folder);
    let declared = std::fs::read_to_string(folder.join("table.sql")).expect("its table");
    let input = format!("input={}", folder.join("input.ndjson").display());
    let work = tempfile::tempdir().expect("a temporary directory");
    let (mut option, mut ran, mut wrong) = (String::new(), 0, String::new());
    let mut rest = recorded.as_slice();
    while let Some((first, _)) = rest.first() {
        if first.starts_with("SET ") {
            option = format!("{first};\n");
            rest = &rest[1..];
            continue;
        }
        let until = rest.iter().position(|(text, _)| text.starts_with("SET ")).unwrap_or(rest.len()).min(TOGETHER);
        let (cases, behind) = rest.split_at(until);
        rest = behind;
        let columns: String = cases.iter().enumerate().map(|(i, (text, _))| format!(", {text} AS c{i}")).collect();
        let run = EfctlRun::sql(work.path(), &format!("{option}{declared}SELECT id{columns} FROM t;"));
        let mut rows = table(&run.arg("-D").arg(&input).done().success().stdout);
        rows.sort_by_key(|row| row["id"].as_i64());
        for (i, (text, expected)) in cases.iter().enumerate() {
            ran += 1;
            let found: Vec<&Value> = rows.iter().map(|row| &row[&format!("c{i}")]).collect();
            // A single expected value applies to all rows.
            let is_same = match expected.as_slice() {
                [one] => found.iter().all(|value| same(value, one)),
                all => found.len() == all.len() && found.iter().zip(all).all(|(a, b)| same(a, b)),
            };
            if !is_same {
                wrong += &format!("{text} ({}): found {found:?}, Flink {expected:?}\n", option.trim());
            }
        }
    }
    shared::say(&format!("expressions with Flink's values: {ran} ran"));
    assert!(ran > 0 && wrong.is_empty(), "{wrong}");
}

/// Number of `efctl` processes that run at the same time.
const AT_ONCE: usize = 3;

/// Pairs of parallelism and state backend. Each query runs with the first pair; every fourth query also runs with the second.
const SETTINGS: [(&str, &str); 2] = [("1", "memory"), ("2", ef_tests::STATE_BACKEND)];

/// The random queries and Flink's results for them were recorded with `flink/random/compare.py --record`.
#[test]
fn random_queries_match_flink_results() {
    let recorded = ef_tests::data("recorded");
    let below = |folder: &Path| -> Vec<PathBuf> {
        std::fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("readable").path()).collect()
    };
    let mut files: Vec<PathBuf> = below(&recorded).iter().flat_map(|folder| below(folder)).collect();
    files.retain(|file| file.extension().is_some_and(|ending| ending == "txt"));
    files.sort();
    let runs: Vec<RecordedQuery> = files.iter().flat_map(|file| cases(file)).collect();
    let (next, wrong) = (AtomicUsize::new(0), Mutex::new(String::new()));
    std::thread::scope(|scope| {
        for _ in 0..AT_ONCE {
            scope.spawn(|| {
                let work = tempfile::tempdir().expect("a temporary directory");
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    let Some(case) = runs.get(at) else { break };
                    let settings: &[(&str, &str)] = if at % 4 == 0 { &SETTINGS } else { &SETTINGS[..1] };
                    for (parallelism, backend) in settings {
                        if let Err(difference) = leaves(work.path(), case, parallelism, backend) {
                            let (name, query) = (&case.name, &case.query);
                            let line =
                                format!("{name} at parallelism {parallelism} on {backend}: {query}\n  {difference}\n");
                            wrong.lock().expect("no thread panics with it").push_str(&line);
                        }
                    }
                }
            });
        }
    });
    shared::say(&format!("queries made by chance with Flink's rows: {} ran", runs.len()));
    let wrong = wrong.into_inner().expect("no thread panics with it");
    assert!(!runs.is_empty() && wrong.is_empty(), "{wrong}");
}

fn leaves(work: &Path, case: &RecordedQuery, parallelism: &str, backend: &str) -> Result<(), String> {
    let run =
        EfctlRun::sql(work, &format!("SET 'state.backend' = '{backend}';\n{}", case.sql)).args(&["-p", parallelism]);
    let done = run.arg("-D").arg(format!("dir={}", case.folder.display())).done();
    if done.code != Some(0) {
        return Err(format!("ended with {:?}: {}", done.code, done.stderr));
    }
    difference(left(&done.stdout)?, case.rows.clone())
}
