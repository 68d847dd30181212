//! Real-world text files: exports of loggers and spreadsheets are read correctly at any parallelism and across
//! restarts. The detected dialect is reported once, and an ambiguous file is refused with the option that resolves it.

use ef_tests::EfctlRun;
use ef_tests::rows::{StringRow, assert_same, directory, ndjson};
use std::fmt::Write as _;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn columns(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| name.to_string()).collect()
}

fn rows(rows: &[&[&str]]) -> Vec<StringRow> {
    rows.iter().map(|row| columns(row)).collect()
}

#[test]
fn exports_of_different_tools_form_one_table_with_each_notice_once() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let data = work.path().join("data");
    std::fs::create_dir(&data).expect("writable");
    let logger = "\u{feff}\"Plot Title: inlet\"\r\n\"#\",\"Time, GMT+01:00\",\"Temp, °C (S/N: 17)\"\r\n1,2026-03-14 06:59:00,21.5\r\n";
    let spreadsheet = "sep=;\r\nTemp;Time\r\n1.021,25;2026-03-14 07:00:00\r\n;\r\n";
    std::fs::write(data.join("1.csv"), logger).expect("writable");
    std::fs::write(data.join("2.csv"), utf16(&format!("\u{feff}{spreadsheet}"))).expect("writable");
    std::fs::write(data.join("3.csv"), spreadsheet.replace("07:00", "08:00")).expect("writable");
    let sql = "CREATE TABLE readings (`time` TIMESTAMP(3), temp DOUBLE)
                 WITH ('connector' = 'filesystem', 'path' = 'data', 'format' = 'csv', 'csv.header' = 'true');
               SELECT CAST(`time` AS STRING) AS t, temp FROM readings;";
    let expected: [&[&str]; 3] = [
        &["2026-03-14 06:59:00.000", "21.5"],
        &["2026-03-14 07:00:00.000", "1021.25"],
        &["2026-03-14 08:00:00.000", "1021.25"],
    ];
    for parallelism in ["1", "3"] {
        let done = EfctlRun::sql(work.path(), sql).args(&["-p", parallelism]).done().success();
        assert_same(parallelism, ndjson(&done.stdout, &columns(&["t", "temp"])), rows(&expected), 0.0);
        for said in ["read as UTF-16", "separated by ';'", "decimal comma", "a line above the header"] {
            assert_eq!(done.stderr.matches(said).count(), 1, "`{said}` in {}", done.stderr);
        }
    }
}

#[test]
fn splits_of_a_file_use_its_header() {
    let work = tempfile::tempdir().expect("a temporary directory");
    for (count, no_quotes, split) in [(20_000, "true", "7kb"), (20_000, "false", "7kb"), (900, "true", "1kb")] {
        let (mut text, mut expected) = (String::from("Report\nremark\tValue\tID\n"), Vec::new());
        for id in 0..count {
            writeln!(text, "ok\t{id},5\t{id}").expect("memory");
            expected.push(vec![id.to_string(), format!("{id}.5")]);
        }
        std::fs::write(work.path().join("in.csv"), &text).expect("writable");
        let sql = format!(
            "CREATE TABLE t (id BIGINT, `value` DOUBLE) WITH ('connector' = 'filesystem', 'path' = 'in.csv', 'format' = 'csv',
               'csv.header' = 'true', 'csv.disable-quote-character' = '{no_quotes}', 'source.split-size' = '{split}');
             SELECT id, `value` FROM t;"
        );
        let done = EfctlRun::sql(work.path(), &sql).args(&["-p", "4"]).done().success();
        assert_same(&sql, ndjson(&done.stdout, &columns(&["id", "value"])), expected, 0.0);
    }
}

#[test]
fn tables_of_one_file_are_read_by_their_own_headers_and_none_is_late() {
    let work = tempfile::tempdir().expect("a temporary directory");
    // The CSV file holds several tables that cover the same hour. A later header has another column where the first has
    // its time column.
    let headers =
        ["result,_time,_start,_value,host", "result,_start,_time,_value,host", "hall,_value,_start,host,_time"];
    let mut text = String::new();
    for (number, header) in headers.iter().enumerate() {
        write!(text, "#datatype,string,double\r\n{header}\r\n").expect("memory");
        for second in 0..3600 {
            let cell = |name| match name {
                "_time" => format!("2026-01-01T12:{:02}:{:02}Z", second / 60, second % 60),
                "_start" => "2026-01-01T12:59:59Z".into(),
                "_value" => format!("{}.5", number * 10),
                "host" => format!("h{number}"),
                _ => String::new(),
            };
            text += &header.split(',').map(cell).collect::<Vec<_>>().join(",");
            text += "\r\n";
        }
        text += "\r\n";
    }
    std::fs::write(work.path().join("in.csv"), &text).expect("writable");
    for (more, parallelism) in [
        ("'csv.header' = 'true'", "2"),
        ("'csv.ignore-parse-errors' = 'true'", "1"),
        ("'csv.disable-quote-character' = 'true', 'source.split-size' = '40kb'", "3"),
    ] {
        let sql = format!(
            "CREATE TABLE t (_time TIMESTAMP(3), _value DOUBLE, host STRING, WATERMARK FOR _time AS _time)
               WITH ('connector' = 'filesystem', 'path' = 'in.csv', 'format' = 'csv', {more});
             SELECT CAST(window_start AS STRING) AS since, host, COUNT(*) AS n, MAX(_value) AS most
             FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(_time), INTERVAL '20' MINUTE)) GROUP BY window_start, window_end, host;"
        );
        let done = EfctlRun::sql(work.path(), &sql).args(&["-p", parallelism]).done().success();
        let window = |at: usize| (0..3).map(move |host| (at, host));
        let expected = (0..3).flat_map(window).map(|(at, host)| {
            vec![
                format!("2026-01-01 12:{:02}:00.000", at * 20),
                format!("h{host}"),
                "1200".into(),
                format!("{}.5", host * 10),
            ]
        });
        assert_same(&sql, ndjson(&done.stdout, &columns(&["since", "host", "n", "most"])), expected.collect(), 0.0);
        assert!(done.stderr.contains("several tables"), "{}", done.stderr);
    }
}

fn append(path: &Path, text: &[u8]) {
    let mut file = OpenOptions::new().append(true).create(true).open(path).expect("writable");
    file.write_all(text).expect("writable");
}

#[test]
fn followed_utf_16_log_resumes_after_restart() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let log = work.join("log.csv");
    let sql = "SET 'execution.checkpointing.interval' = '40 ms';
               CREATE TABLE log (ts TIMESTAMP(3), pressure DOUBLE) WITH ('connector' = 'filesystem', 'path' = 'log.csv',
                 'format' = 'csv', 'csv.header' = 'true', 'source.monitor-interval' = '15 ms');
               CREATE TABLE result (pressure DOUBLE) WITH ('connector' = 'filesystem', 'path' = 'result', 'format' = 'json');
               INSERT INTO result SELECT pressure FROM log;";
    let found = || {
        let names = columns(&["pressure"]);
        if work.join("result").exists() { ndjson(&directory(&work.join("result")), &names) } else { vec![] }
    };
    let lines = |from: usize, to: usize| -> Vec<u8> {
        utf16(&(from..to).map(|n| format!("Größe;2026-03-14 06:59:00;{n},5\r\n")).collect::<String>())
    };
    append(&log, &utf16("\u{feff}Art;TS;Pressure [bar]\r\n"));
    let start = || EfctlRun::sql(work, sql).args(&["--state-dir", "state"]).start().expect("efctl starts");
    let mut running = start();
    append(&log, &lines(0, 500));
    // Cut the appended text in the middle of a character: the incomplete line must not be read as a row yet.
    let next = lines(500, 1000);
    append(&log, &next[..301]);
    running.until(|| found().len() >= 500).expect("rows come");
    running.signal(libc::SIGINT);
    assert_eq!(running.wait().expect("it stops").code, Some(130));
    append(&log, &next[301..]);
    let mut running = start();
    running.until(|| found().len() >= 1000).expect("rows come");
    running.signal(libc::SIGINT);
    let done = running.wait().expect("it stops");
    assert_eq!(done.code, Some(130), "{}", done.stderr);
    assert_same("both runs", found(), (0..1000).map(|n| vec![format!("{n}.5")]).collect(), 0.0);
}

#[test]
fn rows_without_any_value_come_back_from_written_files() {
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("in.json"), "{\"n\":1}\n{}\n{\"n\":3}\n{}\n").expect("writable");
    for (columns_sql, names) in [("n BIGINT", &["n"][..]), ("n BIGINT, v DOUBLE", &["n", "v"])] {
        let sql = |from: &str, to: &str| {
            format!(
                "CREATE TABLE a ({columns_sql}) WITH ('connector' = 'filesystem', {from});
                 CREATE TABLE b ({columns_sql}) WITH ('connector' = 'filesystem', {to});
                 INSERT INTO b SELECT * FROM a;"
            )
        };
        let (json, csv) = ("'path' = 'in.json', 'format' = 'json'", "'path' = 'copy', 'format' = 'csv'");
        EfctlRun::sql(work.path(), &sql(json, csv)).done().success();
        EfctlRun::sql(work.path(), &sql(csv, "'path' = 'back', 'format' = 'json'")).done().success();
        let found = ndjson(&directory(&work.path().join("back")), &columns(names));
        let expected = ["1", "", "3", ""].map(|n| [&[n][..], &vec![""; names.len() - 1]].concat());
        assert_same(columns_sql, found, expected.iter().map(|row| columns(row)).collect(), 0.0);
        for path in ["copy", "back"] {
            std::fs::remove_dir_all(work.path().join(path)).expect("written");
        }
    }
}

#[test]
fn ambiguous_file_is_refused_with_the_option_that_resolves_it() {
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("in.csv"), "id;value\n7;1,234\n").expect("writable");
    let run = |more: &str| {
        let sql = format!(
            "CREATE TABLE t (id BIGINT, `value` DOUBLE)
               WITH ('connector' = 'filesystem', 'path' = 'in.csv', 'format' = 'csv', 'csv.header' = 'true' {more});
             SELECT id, `value` FROM t;"
        );
        EfctlRun::sql(work.path(), &sql).done()
    };
    let refused = run("");
    assert_eq!(refused.code, Some(1), "{}", refused.stderr);
    for word in ["in.csv line 2", "value", "1,234", "'csv.decimal-separator'"] {
        assert!(refused.stderr.contains(word), "`{word}` is not in {}", refused.stderr);
    }
    for (mark, value) in [(",", "1.234"), (".", "1234.0")] {
        let done = run(&format!(", 'csv.decimal-separator' = '{mark}'")).success();
        assert_same(mark, ndjson(&done.stdout, &columns(&["id", "value"])), rows(&[&["7", value]]), 0.0);
    }
}
