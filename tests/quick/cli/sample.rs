//! `efctl sample` prints a table that reads a file without changing its values, or names the cause.

use ef_tests::table::objects;
use ef_tests::{EfctlRun, FinishedRun};
use ef_worker::connector::recording::{RecordedMessage, is_recording, read_recording, write_recording};
use serde_json::{Value, json};
use std::path::Path;
use tempfile::TempDir;

const READINGS: &str = "ts,machine,temp\n2026-03-14 07:00:00,m1,21.5\n2026-03-14 07:00:05,m2,22.25\n";

pub fn write_files(files: &[(&str, &[u8])]) -> TempDir {
    let work = tempfile::tempdir().expect("a temporary directory");
    for (name, content) in files {
        let path = work.path().join(name);
        std::fs::create_dir_all(path.parent().expect("a directory")).expect("writable");
        std::fs::write(path, content).expect("writable");
    }
    work
}

pub fn run_sample(work: &Path, args: &[&str]) -> FinishedRun {
    EfctlRun::new(work, &["sample", "--name", "t"]).args(args).done()
}

/// Returns the declaration, and the rows that a job reads with it.
#[track_caller]
pub fn sample_and_read(work: &Path, args: &[&str]) -> (String, Value) {
    let table = run_sample(work, args).success().stdout;
    let rows = EfctlRun::sql(work, &format!("{table}SELECT * FROM t")).done().success().stdout;
    (table, json!(objects(&rows)))
}

#[track_caller]
pub fn assert_contains(output: &str, parts: &[&str]) {
    for part in parts {
        assert!(output.contains(part), "{part:?} is not in:\n{output}");
    }
}

fn encode_utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn every_dialect_gives_the_same_rows() {
    let objects = "[{\"ts\": \"2026-03-14T07:00:00\", \"machine\": \"m1\",\r\n\t\"temp\": 21.5},\r\n\
                   {\"temp\": 22.25, \"machine\": \"m2\", \"ts\": \"2026-03-14T07:00:05\"}]";
    let variants: [(&str, Vec<u8>); 11] = [
        ("windows.csv", format!("\u{feff}{}", READINGS.replace('\n', "\r\n")).into()),
        ("tabs.txt", encode_utf16(&READINGS.replace(',', "\t"))),
        ("mac.csv", READINGS.replace('\n', "\r").replace(',', "|").into()),
        ("german.csv", READINGS.replace(',', ";").replace('.', ",").replace("2026-03-14", "14.03.2026").into()),
        ("american.csv", format!("sep=,\n{}", READINGS.replace("2026-03-14", "03/14/2026")).into()),
        ("titles.csv", format!("Logger 7,,\nExported today\n\n{READINGS}Total,,43.75\n").into()),
        ("comments.csv", format!("# by logger, hall, line\n{READINGS}").into()),
        ("units.csv", (READINGS.replace("temp\n", "temp\n,,°C\n") + "End of data\n").into()),
        ("joined.csv", READINGS.replace("21.5\n", "21.5\nts,machine,temp\n").into()),
        ("packed.csv.zst", zstd::encode_all(READINGS.as_bytes(), 1).expect("in memory")),
        ("array", encode_utf16(objects)),
    ];

    let (table, expected) = sample_and_read(write_files(&[("a.csv", READINGS.as_bytes())]).path(), &["a.csv"]);
    assert_contains(&table, &["`ts` TIMESTAMP(3)", "`machine` STRING", "`temp` DOUBLE", "WATERMARK FOR `ts`"]);
    assert_eq!(expected[1]["temp"], 22.25);

    for (name, content) in variants {
        let (table, rows) = sample_and_read(write_files(&[(name, &content)]).path(), &[name]);
        assert_eq!(rows, expected, "{table}");
    }
}

#[test]
fn types_keep_the_values() {
    let csv = b"zip,deviceId,rpm,large,mixed,day,amount,gap,country,ip,ts\n\
                007,1,1500,9007199254740993,1,01/02/2026,\"1,234\",n/a,NA,192.168.100.200,1773471610\n\
                120,2,1510,5,off,02/02/2026,\"5,678\",4,DE,192.168.100.201,1773471607\n";
    let work = write_files(&[("a.csv", csv)]);

    let document = run_sample(work.path(), &["--with", "path=a.csv", "-o", "json"]).success().stdout;
    let document: Value = serde_json::from_str(&document).expect("JSON");
    let columns = document["columns"].as_array().expect("columns");
    let types: Vec<&str> = columns.iter().filter_map(|column| column["type"].as_str()).collect();
    assert_eq!(
        types.join(" "),
        "STRING BIGINT DOUBLE BIGINT STRING STRING STRING DOUBLE STRING STRING TIMESTAMP_LTZ(3)"
    );
    assert_eq!(document["watermark"], json!({"column": "ts", "delay_seconds": 6}));
    assert_contains(&document["sql"].to_string(), &["set 'csv.date-order'", "set 'csv.decimal-separator'"]);

    let remedies = ["a.csv", "--with", "csv.date-order=day-first", "--with", "csv.decimal-separator=."];
    let (_, rows) = sample_and_read(work.path(), &remedies);
    let values = ["zip", "large", "day", "amount", "gap", "country"].map(|column| &rows[0][column]);
    assert_eq!(json!(values), json!(["007", 9_007_199_254_740_993_u64, "2026-02-01", 1234.0, null, "NA"]));
}

#[test]
fn nested_json_and_odd_names_stay_data() {
    let row = json!({"a`b'); --": 1.5, "select": {"from": [{"v": 2.5}], "On": true}, "tags": {"${x}": "y"}});
    let work = write_files(&[("it's.json", format!("{row}\n{}", json!({"\u{1b}[2J\n": 1})).as_bytes())]);

    let (table, rows) = sample_and_read(work.path(), &["it's.json"]);
    assert_eq!(rows[0], row);
    assert!(table.contains("is not read") && !table.contains('\u{1b}'), "{table}");

    let (_, rows) = sample_and_read(
        work.path(),
        &["it's.json", "--with", "json.records=$.select.from[*]", "--with", "json.ignore-parse-errors=true"],
    );
    assert_eq!(json!([rows[0]["v"], rows[0]["On"]]), json!([2.5, true]));
}

#[test]
fn fields_without_unique_names_are_read_by_position() {
    let work = write_files(&[("none.csv", b"m1;1,5\nm2;2,5\n"), ("twice.csv", b",v,v\na,1.5,2.5\n")]);

    assert_eq!(sample_and_read(work.path(), &["none.csv"]).1[0], json!({"column_1": "m1", "column_2": 1.5}));
    assert_eq!(sample_and_read(work.path(), &["twice.csv"]).1, json!([{"column_1": "a", "v": 1.5, "v_3": 2.5}]));
}

#[test]
fn guessed_header_is_reported_with_a_remedy_that_works() {
    let work = write_files(&[("a.csv", b"m1,ERR\nm2,1\nm3,2\n")]);
    let note = ["line 1 is taken as the header", "--with csv.header=false"];
    assert_contains(&run_sample(work.path(), &["a.csv"]).success().stdout, &note);

    let query = EfctlRun::new(work.path(), &["run", "-e", "SELECT COUNT(*) FROM 'a.csv'"]).done().success();
    assert_contains(&query.stderr, &note);

    let (table, rows) = sample_and_read(work.path(), &["a.csv", "--with", "csv.header=false"]);
    assert_eq!(rows[0], json!({"column_1": "m1", "column_2": "ERR"}));
    assert!(!table.contains(note[0]), "{table}");
}

#[test]
fn query_of_a_file_reports_numbers_that_stay_strings() {
    let work = write_files(&[("a.csv", b"k,v\na,9\nb,10\nc,ERR\nd,3\n")]);

    let query = EfctlRun::new(work.path(), &["run", "-e", "SELECT MAX(v) FROM 'a.csv'"]).done().success();
    assert_contains(&query.stderr, &["a.csv: column `v` is STRING: mixed types", "\"ERR\""]);
    assert!(!query.stderr.contains("column `k`"), "{query:?}");
}

#[test]
fn query_of_a_file_examines_every_row() {
    let csv = format!("v\n{}007\n", "1\n".repeat(120_000));
    let work = write_files(&[("a.csv", csv.as_bytes()), ("in/1.json", b"{\"a\": 1}"), ("in/2.json", b"{\"b\": 2}")]);

    let table = run_sample(work.path(), &["a.csv", "--limit", "10"]).success().stdout;
    assert_contains(&table, &["`v` DOUBLE", "only the first 10 rows"]);
    assert_contains(&run_sample(work.path(), &["in"]).success().stdout, &["`a` DOUBLE", "`b` DOUBLE"]);

    let query = EfctlRun::new(work.path(), &["run", "-e", "SELECT v FROM 'a.csv' WHERE v <> '1'"]).done().success();
    assert_eq!(json!(objects(&query.stdout)), json!([{"v": "007"}]));
}

#[test]
fn unusable_input_names_the_cause_and_no_password() {
    let work = write_files(&[
        ("empty.csv", b""),
        ("header.csv", b"a,b\n"),
        ("cut.json", b"{\"a\": 1}\n{\"a\": \n"),
        ("latin.csv", b"a,b\nK\xf6ln,1\n"),
        ("sheet.xlsx", b"PK\x03\x04"),
        ("two/a.csv", b"a,b\n1,2\n"),
        ("two/b.csv", b"a,b,c\n1,2,3\n"),
    ]);

    for (args, cause) in [
        ("empty.csv", "no rows"),
        ("header.csv", "no rows"),
        ("cut.json", "line 2"),
        ("latin.csv", "csv.charset"),
        ("sheet.xlsx", "save the sheet as CSV"),
        ("two", "select the files of one table"),
        ("two/a.csv --with csv.heder=true", "csv.header"),
        ("two/a.csv two/b.csv", "put a glob in quotes"),
        ("127.0.0.1:1883/plant/+", "begins with mqtt://"),
        ("two/a.csv --save copy", "--save records"),
        ("mqtt://me:hunter2/x@127.0.0.1/a", "EDGEFLOW_SECRET_PASSWORD"),
        ("--with connector=mqtt --with password=hunter2", "EDGEFLOW_SECRET_PASSWORD"),
    ] {
        let run = run_sample(work.path(), &args.split(' ').collect::<Vec<_>>());
        assert!(run.code == Some(2) && run.stdout.is_empty() && !run.stderr.contains("hunter2"), "{args}: {run:?}");
        assert_contains(&run.stderr, &[cause]);
    }
}

#[test]
fn inputs_of_the_recorded_cases_are_read_or_explained() {
    let causes = [
        ("a.ndjson.gz", "'source.on-truncated-archive'"),
        ("payload.desc", "binary"),
        ("metrics.lp", "'format' = 'influx'"),
        ("access.log", "'format' = 'access-log'"),
    ];
    let work = write_files(&[]);
    let mut paths = vec![ef_tests::data("cases")];
    let mut inputs = 0;

    while let Some(path) = paths.pop() {
        let name = path.file_name().expect("a name").to_string_lossy();
        if path.is_dir() {
            paths.extend(std::fs::read_dir(&path).expect("readable").map(|entry| entry.expect("readable").path()));
        } else if !["expected", ".sql", ".proto"].iter().any(|part| name.contains(part)) {
            let run = run_sample(work.path(), &[&path.to_string_lossy()]);
            match causes.iter().find(|(file, _)| *file == name) {
                Some((_, cause)) => assert_contains(&run.stderr, &[cause]),
                None => assert_contains(&run.success().stdout, &["CREATE TABLE"]),
            }
            inputs += 1;
        }
    }
    assert!(inputs >= 25, "{inputs}");
}

#[test]
fn recording_keeps_its_bytes() {
    let stored = r#"{"edgeflow_recording":1}
{"offset_ms":0,"metadata":{"topic":"a"},"payload":"1\r\n2"}
{"offset_ms":5,"key":"k","payload_base64":"/wA="}
{"offset_ms":5,"key_base64":"/w=="}
"#;
    let metadata = [("topic".into(), json!("a"))].into();
    let messages = [
        RecordedMessage { payload: Some(b"1\r\n2".into()), metadata, ..Default::default() },
        RecordedMessage { offset_ms: 5, key: Some(b"k".into()), payload: Some(vec![255, 0]), ..Default::default() },
        RecordedMessage { offset_ms: 5, key: Some(vec![255]), ..Default::default() },
    ];

    let mut written = Vec::new();
    write_recording(&messages, &mut written).expect("in memory");
    assert_eq!(written, stored.as_bytes());
    for file in [written, encode_utf16(&stored.replace('\n', "\r\n"))] {
        assert_eq!(read_recording(&file).expect("valid"), messages);
    }

    assert!(is_recording(format!("// edited\n{stored}").as_bytes()));
    assert!(!is_recording(b"{\"offset_ms\":0,\"payload\":\"1\"}"));
    for (old, new, cause) in [
        (":1}", ":2}", "line 1: expected"),
        (":1}\n", ":1}", "line 1: trailing characters"),
        ("\"key\"", "\"kee\"", "line 3: unknown field"),
        (":0,", ":9,", "line 3: `offset_ms` is 5"),
    ] {
        assert_contains(&read_recording(stored.replace(old, new).as_bytes()).expect_err(new).message, &[cause]);
    }
}
