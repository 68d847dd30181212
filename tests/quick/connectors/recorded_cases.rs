//! Files in the layouts of real loggers, databases and devices give the results that were computed without EdgeFlow.

use ef_tests::recorded::{difference, left};
use ef_tests::table::objects;
use ef_tests::{EfctlRun, shared};

/// Each case's folder, the variable that names its input, and that input.
const CASES: &[(&str, &str, &str)] = &[
    ("04-hobo-title-above-header", "input", "input.csv"),
    ("07-utf16-export", "input", "input.csv"),
    ("10-energy-per-local-day", "input", "input.ndjson"),
    ("14-several-readings-in-a-message", "input", "input.ndjson"),
    ("15-senml-array-at-the-root", "input", "input.ndjson"),
    ("17-file-is-one-json-array", "input", "input.json"),
    ("18-objects-without-newline", "input", "input.json"),
    ("19-nan-in-json", "input", "input.ndjson"),
    ("28-difference-to-previous-count", "input", "input.ndjson"),
    ("31-names-from-a-csv-file", "input", "in"),
    ("48-epoch-seconds-as-timestamp", "input", "input.ndjson"),
    ("54-mean-of-values-sent-on-change", "input", ""),
    ("62-influx-export-of-several-tables", "input", "query.csv"),
    ("69-torque-log-litres-per-trip", "input", "trackLog.csv"),
    ("85-debezium-without-the-old-row", "changes", "changes.ndjson"),
];

#[test]
fn recorded_cases_give_their_expected_rows() {
    let mut differences = Vec::new();
    for (name, variable, input) in CASES {
        let work = tempfile::tempdir().expect("a temporary directory");
        let case = ef_tests::data("cases").join(name);
        let run = EfctlRun::sql(work.path(), &shared::text(&case.join("job.sql")));
        let done = run.args(&["-D", &format!("{variable}={}", case.join(input).display())]).done();

        let expected = objects(&shared::text(&case.join("expected.txt")));
        let compared = left(&done.stdout).and_then(|rows| difference(rows, expected));
        if done.code != Some(0) || compared.is_err() {
            differences.push(format!("{name}: {compared:?} {}", done.stderr));
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}
