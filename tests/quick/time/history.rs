//! Bounded inputs: every window is complete, whatever the order of rows, files and splits, unless the job is configured
//! to treat rows as late as it would in a stream.

use ef_tests::EfctlRun;
use ef_tests::events::{BASE_MS, SensorReading, readings, timestamp};
use ef_tests::rows::{StringRow, assert_same, directory, ndjson};
use ef_tests::seed::seed;
use ef_tests::table::{json, objects};
use flate2::write::GzEncoder;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

const MINUTE: i64 = 60_000;

/// Row orders that occur in users' files.
const ORDERS: [&str; 6] = ["by time", "newest first", "by device", "days 1, 10, 2", "none", "kept and sent later"];

fn order(readings: &mut [SensorReading], order: &str, rng: &mut SmallRng) {
    match order {
        "by time" => readings.sort_by_key(|r| r.ts),
        "newest first" => readings.sort_by_key(|r| -r.ts),
        "by device" => readings.sort_by_key(|r| (r.device, r.ts)),
        "days 1, 10, 2" => readings.sort_by_key(|r| ((r.ts - BASE_MS).div_euclid(1_200_000) + 1).to_string()),
        "none" => readings.shuffle(rng),
        _ => {
            // A tenth of the rows arrives in one burst, long after its event time.
            let (count, from) = (readings.len(), readings.len() / 5);
            readings.sort_by_key(|r| r.ts);
            readings[from..count - count / 5].rotate_left(count / 10);
        }
    }
}

fn lines(readings: &[SensorReading], format: &str) -> String {
    let mut text = String::new();
    for SensorReading { device, ts, value } in readings {
        let ts = timestamp(*ts);
        match format {
            "csv" => writeln!(text, "dev-{device},{ts},{value}"),
            _ => writeln!(text, r#"{{"device_id":"dev-{device}","stamp":"{ts}","value":{value}}}"#),
        }
        .expect("memory");
    }
    text
}

/// Writes the readings to files whose names are unrelated to the order of their rows.
fn write_files(work: &Path, readings: &[SensorReading], files: usize, format: &str, packed: bool, rng: &mut SmallRng) {
    std::fs::create_dir_all(work.join("in")).expect("writable");
    let mut names: Vec<usize> = (1..=files).collect();
    names.shuffle(rng);
    for (name, rows) in names.iter().zip(readings.chunks(readings.len().div_ceil(files))) {
        let text = lines(rows, format);
        if packed {
            let file = std::fs::File::create(work.join(format!("in/report_{name}.gz"))).expect("writable");
            let mut gzip = GzEncoder::new(file, flate2::Compression::fast());
            gzip.write_all(text.as_bytes()).expect("writable");
            gzip.finish().expect("writable");
        } else {
            std::fs::write(work.join(format!("in/report_{name}")), text).expect("writable");
        }
    }
}

fn job(settings: &str, format: &str, split: usize, window: &str) -> String {
    format!(
        "{settings}
         CREATE TABLE sensor (device_id STRING, stamp STRING, `value` DOUBLE, ts AS TO_TIMESTAMP(stamp),
           WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)
           WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = '{format}', 'source.split-size' = '{split}');
         CREATE TABLE result (device_id STRING, window_start TIMESTAMP(3), n BIGINT, total DECIMAL(38, 1))
           WITH ('connector' = 'filesystem', 'path' = 'result', 'format' = 'json');
         INSERT INTO result SELECT device_id, window_start, COUNT(*), SUM(CAST(`value` AS DECIMAL(12, 1)))
         FROM TABLE({window}) GROUP BY device_id, window_start, window_end;"
    )
}

const TUMBLE: &str = "TUMBLE(TABLE sensor, DESCRIPTOR(ts), INTERVAL '1' MINUTE)";
const HOP: &str = "HOP(TABLE sensor, DESCRIPTOR(ts), INTERVAL '1' MINUTE, INTERVAL '3' MINUTE)";
const SESSION: &str = "SESSION(TABLE sensor PARTITION BY device_id, DESCRIPTOR(ts), INTERVAL '4' SECOND)";

/// Computes the expected result of each window from all rows at once.
fn expected(readings: &[SensorReading], window: &str) -> Vec<StringRow> {
    let mut windows: BTreeMap<(u32, i64), (u64, i64)> = BTreeMap::new();
    let mut add = |device: u32, start: i64, value: f64| {
        let window = windows.entry((device, start)).or_default();
        *window = (window.0 + 1, window.1 + (value * 10.0).round() as i64);
    };
    let mut sorted = readings.to_vec();
    sorted.sort_by_key(|r| (r.device, r.ts));
    let mut session = (u32::MAX, 0, 0);
    for SensorReading { device, ts, value } in sorted {
        let start = ts.div_euclid(MINUTE) * MINUTE;
        match window {
            TUMBLE => add(device, start, value),
            HOP => (0..3).for_each(|back| add(device, start - back * MINUTE, value)),
            _ => {
                let continues = session.0 == device && ts <= session.2 + 4_000;
                session = (device, if continues { session.1 } else { ts }, ts);
                add(device, session.1, value);
            }
        }
    }
    let row = |((device, start), (n, tenths)): ((u32, i64), (u64, i64))| {
        let sign = if tenths < 0 { "-" } else { "" };
        let total = format!("{sign}{}.{}", tenths.abs() / 10, tenths.abs() % 10);
        vec![format!("dev-{device}"), timestamp(start), n.to_string(), total]
    };
    windows.into_iter().map(row).collect()
}

fn found(work: &Path) -> Vec<StringRow> {
    let columns: Vec<String> = ["device_id", "window_start", "n", "total"].map(String::from).into();
    ndjson(&directory(&work.join("result")), &columns)
}

#[test]
fn every_window_is_complete_whatever_the_order_of_rows_and_files() {
    let seed = seed();
    let mut rng = SmallRng::seed_from_u64(seed);
    for case in 0..18 {
        let mut rows = readings(seed + case, 30_000, 5, 120, 4000);
        let name = ORDERS[case as usize % ORDERS.len()];
        order(&mut rows, name, &mut rng);
        let (files, packed) = ([1, 1, 3, 12][rng.random_range(0..4)], rng.random_bool(0.2));
        let format = ["json", "csv"][rng.random_range(0..2)];
        let window = [TUMBLE, HOP, SESSION][rng.random_range(0..3)];
        let backend = ["memory", ef_tests::STATE_BACKEND][rng.random_range(0..2)];
        let mode = ["", "SET 'execution.runtime-mode' = 'batch';"][rng.random_range(0..2)];
        let (split, parallelism) = (rng.random_range(1000..3_000_000), ["1", "2", "4"][rng.random_range(0..3)]);
        let work = tempfile::tempdir().expect("a temporary directory");
        let work = work.path();
        write_files(work, &rows, files, format, packed, &mut rng);
        let sql = job(&format!("SET 'state.backend' = '{backend}'; {mode}"), format, split, window);
        EfctlRun::sql(work, &sql).args(&["-p", parallelism, "--summary-json", "summary.json"]).done().success();
        let what = format!(
            "EDGEFLOW_SEED={seed} case {case}: order {name}, {files} files of {format}, packed {packed}, split {split}, \
             {parallelism} subtasks on {backend}, {window} {mode}"
        );
        assert_same(&what, found(work), expected(&rows, window), 0.0);
        assert_eq!(json(&work.join("summary.json"))["late_rows"], 0, "{what}");
    }
}

/// The input is long enough for the watermark of a bounded source to advance, so windows fire before the input ends.
#[test]
fn every_window_of_a_long_history_is_complete() {
    let seed = seed();
    let mut rng = SmallRng::seed_from_u64(seed);
    for (case, name) in (0..).zip(ORDERS) {
        let mut rows = readings(seed + case, 400_000, 20, 9, 900);
        order(&mut rows, name, &mut rng);
        let (format, packed) = (["json", "csv"][rng.random_range(0..2)], rng.random_bool(0.2));
        let (files, parallelism) = ([1, 4][rng.random_range(0..2)], ["1", "3"][rng.random_range(0..2)]);
        let work = tempfile::tempdir().expect("a temporary directory");
        let work = work.path();
        write_files(work, &rows, files, format, packed, &mut rng);
        let sql = job("", format, 4_000_000, TUMBLE);
        EfctlRun::sql(work, &sql).args(&["-p", parallelism, "--summary-json", "summary.json"]).done().success();
        let what = format!(
            "EDGEFLOW_SEED={seed}: order {name}, {files} files of {format}, packed {packed}, {parallelism} subtasks"
        );
        assert_same(&what, found(work), expected(&rows, TUMBLE), 0.0);
        assert_eq!(json(&work.join("summary.json"))["late_rows"], 0, "{what}");
    }
}

#[test]
fn windows_are_complete_after_kills_in_the_middle() {
    let seed = seed();
    let mut rng = SmallRng::seed_from_u64(seed);
    for (case, name) in (0..).zip(["newest first", "by device", "by time"]) {
        let mut rows = readings(seed + case, 400_000, 20, 9, 900);
        order(&mut rows, name, &mut rng);
        let work = tempfile::tempdir().expect("a temporary directory");
        let work = work.path();
        write_files(work, &rows, 2, "json", false, &mut rng);
        let sql = job("SET 'execution.checkpointing.interval' = '50 ms';", "json", 1_000_000, TUMBLE);
        let mut kills = 0;
        loop {
            let parallelism = ["1", "2", "3"][rng.random_range(0..3)];
            let args = ["-p", parallelism, "--state-dir", "state", "--summary-json", "summary.json"];
            let mut running = EfctlRun::sql(work, &sql).args(&args).start().expect("efctl starts");
            let until = Instant::now() + Duration::from_millis(rng.random_range(100..1500));
            running.until(|| kills < 6 && Instant::now() >= until).expect("it runs or ends");
            if running.ended() {
                running.wait().expect("it has ended").success();
                break;
            }
            running.signal(libc::SIGKILL);
            running.wait().expect("killed");
            kills += 1;
        }
        let what = format!("EDGEFLOW_SEED={seed}: order {name}, {kills} kills");
        assert_same(&what, found(work), expected(&rows, TUMBLE), 0.0);
        assert_eq!(json(&work.join("summary.json"))["late_rows"], 0, "{what}");
    }
}

#[test]
fn streaming_mode_or_late_table_makes_bounded_rows_late() {
    let rows = ["10:00:01", "10:00:58", "10:01:30", "10:00:59", "10:01:31"];
    let text: String = rows.iter().map(|time| format!("{{\"ts\":\"2026-03-14 {time}\"}}\n")).collect();
    let late = ", 'late.table' = 'late'";
    let (streaming, batch) = ("SET 'execution.runtime-mode' = 'streaming';", "SET 'execution.runtime-mode' = 'batch';");
    for (mode, option, expected) in
        [("", "", [3, 2]), (batch, "", [3, 2]), (streaming, "", [2, 2]), ("", late, [2, 2]), (batch, late, [3, 2])]
    {
        let work = tempfile::tempdir().expect("a temporary directory");
        let work = work.path();
        std::fs::write(work.join("in.ndjson"), &text).expect("writable");
        let sql = format!(
            "{mode}
             CREATE TABLE late (ts TIMESTAMP(3)) WITH ('connector' = 'filesystem', 'path' = 'late', 'format' = 'json');
             CREATE TABLE s (ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '5' SECOND)
               WITH ('connector' = 'filesystem', 'path' = 'in.ndjson', 'format' = 'json'{option});
             SELECT window_start, COUNT(*) AS n FROM TABLE(TUMBLE(TABLE s, DESCRIPTOR(ts), INTERVAL '1' MINUTE))
             GROUP BY window_start, window_end;"
        );
        let done = EfctlRun::sql(work, &sql).args(&["--summary-json", "summary.json"]).done().success();
        let counts: Vec<u64> = objects(&done.stdout).iter().map(|row| row["n"].as_u64().expect("a count")).collect();
        assert_eq!(counts, expected, "{mode}{option}");
        let missing = 5 - counts.iter().sum::<u64>();
        assert_eq!(json(&work.join("summary.json"))["late_rows"], missing, "{mode}{option}");
        let written = objects(&directory(&work.join("late"))).len() as u64;
        assert_eq!(written, if option.is_empty() { 0 } else { missing }, "{mode}{option}");
    }
}
