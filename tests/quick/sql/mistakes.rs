//! Typical mistakes in SQL get a message with a position, the cause and a remedy that works, in SQL's own terms.
//!
//! Each paragraph of `mistakes.txt` has the wrong SQL, the parts of its message with ` … ` between them, and the SQL
//! after the remedy.

use ef_tests::{EfctlRun, FinishedRun};
use std::path::Path;

const TABLES: &str = "CREATE TABLE t (s STRING, n INT, temp DOUBLE, hum DOUBLE, ok BOOLEAN, items ARRAY<INT>, \
    ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'filesystem', 'path' = 't.json', 'format' = 'json'); \
    CREATE TABLE live WITH ('source.monitor-interval' = '1 s') LIKE t; \
    CREATE TABLE o (temp DOUBLE, hum DOUBLE) WITH ('connector' = 'filesystem', 'path' = 'o', 'format' = 'csv');";
const ROW: &str =
    r#"{"s":"14.03.2026 07:00","n":1,"temp":2,"hum":3,"ok":true,"items":[4],"ts":"2026-03-14 07:00:00","ms":5}"#;

const INTERNALS: [&str; 12] =
    ["Int32", "Int64", "Float64", "Utf8", "Boolean", "Timestamp(", "List(", "coerce", "wildcard", "ef_", "__", "`$0"];

const FOREIGN_FUNCTIONS: &str = "\
    date_trunc time_bucket strftime strptime date_part day date datediff dateadd date_sub getdate epoch epoch_ms \
    len strpos contains split_part regexp_like json_extract to_number iif isnull random pow trunc array_length \
    string_agg collect_list median mean std any_value last arg_max arg_min count_if bool_or bool_and \
    approx_count_distinct";

fn call_efctl(work: &Path, command: &[&str], sql: &str) -> FinishedRun {
    std::fs::write(work.join("t.json"), ROW).expect("writable");
    std::fs::write(work.join("job.sql"), format!("{TABLES}\n{sql}")).expect("writable");
    EfctlRun::new(work, command).arg("job.sql").done()
}

/// The planner's error, or else its warnings.
fn collect_messages(sql: &str) -> String {
    match ef_client::embedded::plan_with_models(&format!("{TABLES}\n{sql}"), &Default::default(), "job", None) {
        Ok((_, files)) => files.notices.join("\n"),
        Err(error) => error,
    }
}

/// A query over the unbounded table is only planned.
fn find_remedy_failure(work: &Path, sql: &str) -> Option<String> {
    let command: &[&str] = if sql.contains("live") { &["explain"] } else { &["run", "--quiet"] };
    let done = call_efctl(work, command, sql);
    (done.code != Some(0) || !done.stderr.is_empty()).then(|| format!("the remedy fails: {sql}\n{}", done.stderr))
}

#[test]
fn each_mistake_names_a_remedy_that_works() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cases = std::fs::read_to_string(ef_tests::repository().join("tests/quick/sql/mistakes.txt")).expect("readable");
    let lines: Vec<&str> = cases.lines().map(str::trim).filter(|line| !line.is_empty()).collect();

    let mut failures = Vec::new();
    for case in lines.chunks(3) {
        let [wrong, expected, corrected] = case else { panic!("not three lines: {case:?}") };
        let message = collect_messages(wrong);

        let is_complete = expected.split(" … ").chain(["line 2"]).all(|part| message.contains(part));
        if !is_complete || INTERNALS.iter().any(|word| message.contains(word)) {
            failures.push(format!("{wrong}\nexpected: {expected}\n{message}"));
        }
        failures.extend(find_remedy_failure(work.path(), corrected));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn functions_of_other_dialects_get_an_example_that_runs() {
    let work = tempfile::tempdir().expect("a temporary directory");

    let mut failures = Vec::new();
    for name in FOREIGN_FUNCTIONS.split(' ') {
        let message = collect_messages(&format!("SELECT {name}('hour', ts) FROM t"));
        let (_, example) = message.split_once("for example: ").unwrap_or_else(|| panic!("{message}"));

        let from = if example.contains("FROM TABLE") { "" } else { "FROM t" };
        failures.extend(find_remedy_failure(work.path(), &format!("SELECT {example} {from}")));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn labels_show_expressions_as_sql() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = "SELECT SUM(n * 2), MAX(n * 2) FROM t GROUP BY n % 5, s || 'x', ROUND(temp, 1), ts + INTERVAL '1' MINUTE";
    let keys = "t.n % 5, t.s || 'x', ROUND(t.temp,1), t.ts + INTERVAL '60' SECOND";

    let text = call_efctl(work.path(), &["explain", "-p", "2"], sql).success().stdout;
    assert!(text.contains(keys) && !INTERNALS.iter().any(|word| text.contains(word)), "{text}");
    let json = call_efctl(work.path(), &["explain", "--output", "json"], sql).success().stdout;
    assert!(json.contains("GroupAggregate(by t.n % Int64(5), "), "scripts rely on the released names: {json}");
}
