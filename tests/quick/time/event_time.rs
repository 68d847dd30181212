//! Tests event time in real-world conditions: a clock in 2036, readings that stop, days of 23 and 25 hours, and unknown
//! options. Also tests a coordinator whose jobs have their checkpoints in another location.

use ef_tests::events::{BASE_MS, timestamp};
use ef_tests::rows::directory;
use ef_tests::table::{json, objects};
use ef_tests::{EfctlRun, FinishedRun};
use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;

const HOUR: i64 = 3_600_000;

const START: i64 = BASE_MS;

/// The wrong timestamp that a device's 32-bit clock shows after wrapping around, and the start of its one-hour window.
const WRONG: [&str; 2] = ["2036-02-07 06:28:16.000", "2036-02-07 06:00:00.000"];

/// The count of each window that a run has printed, by window start.
fn windows(text: &str) -> BTreeMap<String, u64> {
    let rows = objects(text);
    let rows = rows.iter().map(|row| (row["start"].as_str().expect("a time"), row["n"].as_u64().expect("a count")));
    rows.fold(BTreeMap::new(), |mut windows, (start, n)| {
        *windows.entry(start.to_string()).or_default() += n;
        windows
    })
}

/// Runs a job over one message per second from three devices. Message 5000 has a wrong timestamp.
fn run_devices(work: &Path, options: &str) -> FinishedRun {
    let time = |i: i64| if i == 5_000 { WRONG[0].to_string() } else { timestamp(START + i * 1_000) };
    let rows: String = (0..30_000).map(|i| format!("{{\"ts\":\"{}\"}}\n", time(i))).collect();
    std::fs::write(work.join("in.ndjson"), rows).expect("writable");
    let sql = format!(
        "SET 'execution.runtime-mode' = 'streaming';
         CREATE TABLE boards (ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '10' SECOND)
         WITH ('connector' = 'filesystem', 'path' = 'in.ndjson', 'format' = 'json'{options});
         SELECT window_start AS `start`, COUNT(*) AS n FROM TABLE(TUMBLE(TABLE boards, DESCRIPTOR(ts), INTERVAL '1' HOUR))
         GROUP BY window_start, window_end;"
    );
    EfctlRun::sql(work, &sql).args(&["--summary-json", "summary.json"]).done().success()
}

#[test]
fn one_clock_in_2036_makes_no_other_device_late() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let done = run_devices(work.path(), "");
    let mut expected: BTreeMap<String, u64> = BTreeMap::new();
    for i in (0..30_000).filter(|i| *i != 5_000) {
        *expected.entry(timestamp((START + i * 1_000).div_euclid(HOUR) * HOUR)).or_default() += 1;
    }
    expected.insert(WRONG[1].to_string(), 1);
    assert_eq!(windows(&done.stdout), expected);
    let summary = json(&work.path().join("summary.json"));
    assert_eq!((&summary["late_rows"], &summary["ahead_rows"]), (&0.into(), &1.into()));
    assert_eq!(summary["ahead_time"], "2036-02-07 06:28:06");
}

#[test]
fn disabled_rule_lets_one_wrong_clock_close_the_window_with_a_warning() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let done = run_devices(work.path(), ", 'watermark.max-ahead' = '0 s'");
    assert!(json(&work.path().join("summary.json"))["late_rows"].as_u64() > Some(20_000));
    let told: Vec<&str> = done.stderr.lines().filter(|line| line.contains("late rows of table `boards`")).collect();
    assert!(told.len() == 1 && told[0].contains("event time was at 2036-02-07 06:28:06"), "{}", done.stderr);
}

/// Readings of devices with synchronized clocks: all report every millisecond, the first device twice.
fn reports(moments: i64) -> Vec<(i64, i64, i64)> {
    (0..moments).flat_map(|at| [0, 0, 1, 2, 3].into_iter().zip(0..).map(move |(k, n)| (k, at * 5 + n, at))).collect()
}

fn write_reports(work: &Path, reports: &[(i64, i64, i64)]) {
    std::fs::create_dir_all(work.join("in")).expect("writable");
    let mut file = OpenOptions::new().create(true).append(true).open(work.join("in/a")).expect("writable");
    let row = |(k, v, at): &(i64, i64, i64)| format!("{{\"k\":{k},\"v\":{v},\"ts\":\"{}\"}}\n", timestamp(START + at));
    file.write_all(reports.iter().map(row).collect::<String>().as_bytes()).expect("writable");
}

/// The sorted integer values of these columns in a sink's output.
fn numbers(work: &Path, table: &str, columns: &[&str]) -> Vec<Vec<i64>> {
    let rows = objects(&directory(&work.join(table)));
    let row =
        |row: &ef_tests::table::JsonRow| columns.iter().map(|column| row[*column].as_i64().unwrap_or(-1)).collect();
    let mut rows: Vec<Vec<i64>> = rows.iter().map(row).collect();
    rows.sort();
    rows
}

#[test]
fn row_with_the_max_timestamp_is_never_late() {
    const MOMENTS: i64 = 1_500;
    let reports = reports(MOMENTS);
    let sql = "
        CREATE TABLE t (k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
        WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'json', 'source.split-size' = '50kb');
        CREATE TABLE sums (k INT, v INT, total BIGINT, number BIGINT)
        WITH ('connector' = 'filesystem', 'path' = 'sums', 'format' = 'json');
        CREATE TABLE ordered (v INT) WITH ('connector' = 'filesystem', 'path' = 'ordered', 'format' = 'json');
        CREATE TABLE matched (v INT) WITH ('connector' = 'filesystem', 'path' = 'matched', 'format' = 'json');
        CREATE TABLE pairs (v INT, w INT) WITH ('connector' = 'filesystem', 'path' = 'pairs', 'format' = 'json');
        CREATE TABLE versions (v INT, same BOOLEAN) WITH ('connector' = 'filesystem', 'path' = 'versions', 'format' = 'json');
        CREATE TABLE counts (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'counts', 'format' = 'json');
        INSERT INTO sums SELECT k, v, SUM(v) OVER (PARTITION BY k ORDER BY ts),
          COUNT(*) OVER (PARTITION BY k ORDER BY ts ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW) FROM t;
        INSERT INTO ordered SELECT v FROM t ORDER BY ts;
        INSERT INTO matched SELECT v FROM t
          MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES a.v AS v PATTERN (a) DEFINE a AS a.v >= 0);
        INSERT INTO pairs SELECT a.v, b.v FROM t AS a JOIN t AS b ON a.k = b.k AND b.ts BETWEEN a.ts AND a.ts;
        CREATE VIEW newest AS
          SELECT k, ts FROM (SELECT k, ts, ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts DESC) AS n FROM t) WHERE n = 1;
        INSERT INTO versions SELECT t.v, n.ts = t.ts FROM t JOIN newest FOR SYSTEM_TIME AS OF t.ts AS n ON n.k = t.k;
        INSERT INTO counts SELECT COUNT(*) FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '0.01' SECOND))
          GROUP BY window_start, window_end;";
    let all: Vec<Vec<i64>> = (0..MOMENTS * 5).map(|v| vec![v]).collect();
    for parallelism in ["1", "3"] {
        let work = tempfile::tempdir().expect("a temporary directory");
        let work = work.path();
        write_reports(work, &reports);
        // Streaming mode checks lateness row by row, as for a live source.
        let sql = format!("SET 'execution.runtime-mode' = 'streaming'; {sql}");
        let args = ["-p", parallelism, "--summary-json", "summary.json"];
        EfctlRun::sql(work, &sql).args(&args).done().success();
        let what = format!("-p {parallelism}");
        assert_eq!(json(&work.join("summary.json"))["late_rows"], 0, "{what}");
        for table in ["ordered", "matched", "versions"] {
            assert!(numbers(work, table, &["v"]) == all, "{what}: {table} lacks rows");
        }
        // Rows with the same event time get the same running sum.
        let (mut totals, mut expected) = ([0; 4], Vec::new());
        for moment in reports.chunks(5) {
            moment.iter().for_each(|(k, v, _)| totals[*k as usize] += v);
            expected.extend(moment.iter().map(|(k, v, _)| vec![*k, *v, totals[*k as usize]]));
        }
        expected.sort();
        assert!(numbers(work, "sums", &["k", "v", "total"]) == expected, "{what}: sums");
        let places = |k: i64, count: i64| (1..=count).map(move |number| vec![k, number]);
        let expected: Vec<Vec<i64>> = (0..4).flat_map(|k| places(k, if k == 0 { 2 } else { 1 } * MOMENTS)).collect();
        assert!(numbers(work, "sums", &["k", "number"]) == expected, "{what}: places");
        assert_eq!(numbers(work, "pairs", &["v", "w"]).len() as i64, MOMENTS * (2 * 2 + 3), "{what}");
        assert!(objects(&directory(&work.join("versions"))).iter().all(|row| row["same"] == true), "{what}");
        assert!(numbers(work, "counts", &["n"]) == vec![vec![50]; MOMENTS as usize / 10], "{what}: windows");
    }
}

#[test]
fn newest_row_of_a_live_source_does_not_wait_for_the_next_one() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let sql = "
        SET 'execution.checkpointing.interval' = '50 ms';
        CREATE TABLE t (k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
        WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'json', 'source.monitor-interval' = '20 ms'IDLE);
        CREATE TABLE sums (v INT, total BIGINT) WITH ('connector' = 'filesystem', 'path' = 'sums', 'format' = 'json');
        INSERT INTO sums SELECT v, SUM(v) OVER (PARTITION BY k ORDER BY ts) FROM t;";
    // With several subtasks, set an idle timeout: those without an input file would otherwise hold back the watermark.
    for (parallelism, idle) in [("1", ""), ("3", ", 'scan.watermark.idle-timeout' = '100 ms'")] {
        let _ = std::fs::remove_dir_all(work.join("in"));
        let _ = std::fs::remove_dir_all(work.join("sums"));
        write_reports(work, &[(1, 1, 0), (1, 2, 5)]);
        let mut running =
            EfctlRun::sql(work, &sql.replace("IDLE", idle)).args(&["-p", parallelism]).start().expect("efctl starts");
        let sums = || numbers(work, "sums", &["v", "total"]);
        running.until(|| sums().len() >= 2).expect("it runs");
        // Add two rows with the same timestamp as an existing row, one of them with another key.
        write_reports(work, &[(1, 4, 5), (2, 8, 5)]);
        running.until(|| sums().len() >= 4).expect("it runs");
        assert_eq!(sums(), [[1, 1], [2, 3], [4, 7], [8, 8]], "-p {parallelism}");
        running.signal(libc::SIGINT);
        assert_eq!(running.wait().expect("it stops").code, Some(130));
    }
}

#[test]
fn last_window_fires_when_input_stops_and_later_rows_are_not_lost() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    std::fs::create_dir(work.join("in")).expect("writable");
    let feed = |seconds: std::ops::Range<i64>| {
        let mut file = OpenOptions::new().create(true).append(true).open(work.join("in/a")).expect("writable");
        let rows: String = seconds.map(|s| format!("{{\"ts\":\"{}\"}}\n", timestamp(START + s * 1_000))).collect();
        file.write_all(rows.as_bytes()).expect("writable");
    };
    feed(0..12);
    let sql = "
        SET 'execution.checkpointing.interval' = '50 ms';
        CREATE TABLE shift (ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
        WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'json', 'source.monitor-interval' = '20 ms',
              'scan.watermark.idle-timeout' = '200 ms');
        CREATE TABLE result (`start` TIMESTAMP(3), n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'json');
        INSERT INTO result SELECT window_start, COUNT(*)
        FROM TABLE(TUMBLE(TABLE shift, DESCRIPTOR(ts), INTERVAL '5' SECOND)) GROUP BY window_start, window_end;";
    let mut running = EfctlRun::sql(work, sql).start().expect("efctl starts");
    let counts = || -> Vec<(String, u64)> {
        let rows = objects(&directory(&work.join("out")));
        let row = |row: &ef_tests::table::JsonRow| {
            (row["start"].as_str().unwrap_or("").to_string(), row["n"].as_u64().unwrap_or(0))
        };
        let mut counts: Vec<(String, u64)> = rows.iter().map(row).collect();
        counts.sort();
        counts
    };
    let window = |seconds: i64, n: u64| (timestamp(START + seconds * 1_000), n);
    let mut expected = vec![window(0, 5), window(5, 5), window(10, 2)];
    running.until(|| counts().len() >= 3).expect("it runs");
    assert_eq!(counts(), expected);
    // Feed the backlog that a reconnected gateway would send. It completes the open window, and none of its rows is late.
    feed(12..26);
    expected.extend([window(10, 5), window(15, 5), window(20, 5)]);
    running.until(|| counts().len() >= 6).expect("it runs");
    assert_eq!(counts()[..6], expected);
    running.signal(libc::SIGINT);
    let done = running.wait().expect("it stops");
    assert!(!done.stderr.contains("late"), "{}", done.stderr);
}

/// Runs `query` over half-hourly readings from the two weekends on which Oslo's clocks change.
fn in_oslo(query: &str) -> Vec<ef_tests::table::JsonRow> {
    let work = tempfile::tempdir().expect("a temporary directory");
    // Two periods of two days from local midnight. The second day has 23 hours in one period and 25 in the other.
    let days = [(1_743_202_800_000i64, 94), (1_761_343_200_000, 98)];
    let rows = days.iter().flat_map(|(from, count)| (0..*count).map(move |i| from + i * HOUR / 2));
    let rows: String = rows.map(|ms| format!("{{\"ms\":{ms}}}\n")).collect();
    std::fs::write(work.path().join("in.ndjson"), rows).expect("writable");
    let sql = format!(
        "SET 'table.local-time-zone' = 'Europe/Oslo';
         CREATE TABLE t (ms BIGINT, ts AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR ts AS ts)
         WITH ('connector' = 'filesystem', 'path' = 'in.ndjson', 'format' = 'json');
         {query}"
    );
    objects(&EfctlRun::sql(work.path(), &sql).done().success().stdout)
}

#[test]
fn days_of_23_and_25_hours_are_windows_from_midnight_to_midnight() {
    let found = in_oslo(
        "SELECT window_start AS s, window_end AS e, COUNT(*) AS n
         FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' DAY)) GROUP BY window_start, window_end;",
    );
    let found: Vec<(&str, &str, u64)> = found
        .iter()
        .map(|row| (row["s"].as_str().unwrap_or(""), row["e"].as_str().unwrap_or(""), row["n"].as_u64().unwrap_or(0)))
        .collect();
    let day = |start: &'static str, end: &'static str, n| (start, end, n);
    assert_eq!(
        found,
        [
            day("2025-03-29 00:00:00.000", "2025-03-30 00:00:00.000", 48),
            day("2025-03-30 00:00:00.000", "2025-03-31 00:00:00.000", 46),
            day("2025-10-25 00:00:00.000", "2025-10-26 00:00:00.000", 48),
            day("2025-10-26 00:00:00.000", "2025-10-27 00:00:00.000", 50),
        ]
    );
}

#[test]
fn functions_of_instants_return_local_time() {
    let found = in_oslo(
        "SELECT DATE_FORMAT(ts, 'yyyy-MM-dd HH:mm') AS f, EXTRACT(HOUR FROM ts) AS h, CAST(ts AS DATE) AS d,
           CAST(CAST(CAST(ts AS TIMESTAMP(3)) AS TIMESTAMP_LTZ(3)) AS STRING) AS back
         FROM t WHERE ts >= TIMESTAMP '2025-10-26 02:30:00' AND ts < TIMESTAMP '2025-10-26 03:30:00';",
    );
    let text = |row: &ef_tests::table::JsonRow, key: &str| row[key].as_str().expect("a text").to_string();
    let found: Vec<(String, Option<u64>, String, String)> =
        found.iter().map(|row| (text(row, "f"), row["h"].as_u64(), text(row, "d"), text(row, "back"))).collect();
    // When daylight saving time ends, one local hour occurs twice. Converting the local time back picks the first
    // occurrence, which prints the same.
    let expected = [("02:30", 2), ("02:00", 2), ("02:30", 2), ("03:00", 3)].map(|(time, hour)| {
        let day = "2025-10-26".to_string();
        (format!("{day} {time}"), Some(hour), day.clone(), format!("{day} {time}:00.000"))
    });
    assert_eq!(found, expected);
}

#[test]
fn unknown_options_are_ignored_with_a_notice() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = "SET 'sql-client.execution.result-mode' = 'tableau'; SET 'state.backnd' = 'rocksdb';
        CREATE TABLE t (id INT) WITH ('connector' = 'datagen', 'number-of-rows' = '3'); SELECT COUNT(*) AS n FROM t;";
    let run = EfctlRun::sql(work.path(), sql).done().success();
    let explain = EfctlRun::new(work.path(), &["explain", "job.sql"]).done().success();
    for said in [run.stderr, explain.stderr] {
        assert!(said.contains("SET 'sql-client.execution.result-mode' is not known"), "{said}");
        assert!(said.contains("did you mean 'state.backend'?"), "{said}");
    }
}
