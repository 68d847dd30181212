//! A job resumes from a checkpoint at another parallelism, in another state directory, or on another state backend: its
//! total output equals that of an uninterrupted run.

use ef_tests::events::{SensorReading, readings, readings_ndjson, timestamp};
use ef_tests::rows::{StringRow, assert_same, directory, ndjson};
use ef_tests::seed::seed;
use ef_tests::table::{json, objects};
use ef_tests::{EfctlRun, FinishedRun};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// SQL that computes a long checksum per row, so that it is slow enough to be interrupted midway.
fn job(backend: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '30 ms';
         SET 'state.backend' = '{backend}';
         CREATE TABLE sensor (device_id STRING, ts TIMESTAMP(3), `value` DOUBLE, WATERMARK FOR ts AS ts - INTERVAL '3' SECOND)
         WITH ('connector' = 'filesystem', 'path' = 'sensor', 'format' = 'json', 'source.split-size' = '100kb');
         CREATE TABLE result (device_id STRING, window_start TIMESTAMP(3), n BIGINT, mean DOUBLE)
         WITH ('connector' = 'filesystem', 'path' = 'result', 'format' = 'json');
         CREATE TABLE kept (device_id STRING, ts TIMESTAMP(3), `value` DOUBLE)
         WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
         CREATE VIEW slow AS SELECT * FROM sensor WHERE MD5(REPEAT(device_id, 1000)) <> '';
         INSERT INTO result SELECT device_id, window_start, COUNT(*), AVG(`value`)
         FROM TABLE(TUMBLE(TABLE slow, DESCRIPTOR(ts), INTERVAL '1' SECOND)) GROUP BY device_id, window_start, window_end;
         INSERT INTO kept SELECT device_id, ts, `value` FROM slow;
         CREATE TABLE rooms (device_id STRING, room BIGINT) WITH ('connector' = 'filesystem', 'path' = 'rooms', 'format' = 'json');
         CREATE TABLE placed (device_id STRING, ts TIMESTAMP(3), room BIGINT)
         WITH ('connector' = 'filesystem', 'path' = 'placed', 'format' = 'json');
         INSERT INTO placed SELECT s.device_id, ts, room FROM slow AS s JOIN rooms AS r ON s.device_id = r.device_id;
         CREATE TABLE best (device_id STRING, `value` DOUBLE)
         WITH ('connector' = 'filesystem', 'path' = 'best', 'format' = 'changelog-json');
         INSERT INTO best SELECT device_id, `value`
         FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY device_id ORDER BY `value` DESC, ts) AS n FROM slow) WHERE n <= 3;"
    )
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("writable");
    for entry in std::fs::read_dir(from).expect("readable").map(|entry| entry.expect("readable")) {
        let target = to.join(entry.file_name());
        match entry.path().is_dir() {
            true => copy(&entry.path(), &target),
            false => drop(std::fs::copy(entry.path(), target).expect("writable")),
        }
    }
}

/// The path of the newest checkpoint in a state directory, relative to that directory.
fn newest_checkpoint(state: &Path) -> Option<PathBuf> {
    let entries = |folder: &Path| -> Vec<PathBuf> {
        let mut paths: Vec<_> = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|e| e.path()).collect();
        paths.sort();
        paths
    };
    let job = entries(&state.join("jobs")).pop()?;
    entries(&job.join("chk")).pop().filter(|checkpoint| checkpoint.join("manifest").exists())
}

/// Runs the job over two files, interrupts it with Ctrl-C after its first checkpoints, and returns its directory.
fn cut(readings: &[SensorReading], backend: &str, parallelism: &str) -> TempDir {
    for _ in 0..10 {
        let work = tempfile::tempdir().expect("a temporary directory");
        let done = try_cut(work.path(), readings, backend, parallelism);
        match done.code {
            Some(130) => return work,
            // On a busy machine the job may finish before the test has seen a checkpoint: try again.
            Some(0) => continue,
            code => panic!("exit code {code:?}: {}", done.stderr),
        }
    }
    panic!("no run was cut in ten attempts");
}

fn try_cut(work: &Path, readings: &[SensorReading], backend: &str, parallelism: &str) -> FinishedRun {
    std::fs::create_dir(work.join("sensor")).expect("writable");
    let half: [Vec<SensorReading>; 2] =
        [0, 1].map(|n| readings.iter().enumerate().filter(|(i, _)| i % 2 == n).map(|(_, r)| r.clone()).collect());
    for (name, rows) in ["a", "b"].iter().zip(half) {
        std::fs::write(work.join(format!("sensor/{name}.ndjson")), readings_ndjson(&rows)).expect("writable");
    }
    // Write the table `rooms` for a join, with two rows for each device.
    let rooms: String = (0..100).map(|n| format!("{{\"device_id\":\"dev-{}\",\"room\":{n}}}\n", n / 2)).collect();
    std::fs::create_dir(work.join("rooms")).expect("writable");
    std::fs::write(work.join("rooms/rooms.ndjson"), rooms).expect("writable");
    let args = ["--state-dir", "state", "-p", parallelism];
    let mut running = EfctlRun::sql(work, &job(backend)).args(&args).start().expect("efctl starts");
    let written = || !directory(&work.join("kept")).is_empty();
    running.until(|| newest_checkpoint(&work.join("state")).is_some() && written()).expect("a checkpoint comes");
    running.signal(libc::SIGINT);
    running.wait().expect("it stops")
}

fn assert_complete(what: &str, work: &Path, readings: &[SensorReading]) {
    let columns = |names: &[&str]| names.iter().map(|name| name.to_string()).collect::<Vec<_>>();
    let kept: Vec<StringRow> =
        readings.iter().map(|r| vec![format!("dev-{}", r.device), timestamp(r.ts), format!("{:?}", r.value)]).collect();
    let found = ndjson(&directory(&work.join("kept")), &columns(&["device_id", "ts", "value"]));
    assert_same(&format!("{what}, rows"), found, kept, 0.0);
    let mut windows: BTreeMap<(u32, i64), Vec<f64>> = BTreeMap::new();
    for r in readings {
        windows.entry((r.device, r.ts.div_euclid(1000) * 1000)).or_default().push(r.value);
    }
    let expected: Vec<StringRow> = windows
        .into_iter()
        .map(|((device, start), values)| {
            let mean = values.iter().sum::<f64>() / values.len() as f64;
            vec![format!("dev-{device}"), timestamp(start), values.len().to_string(), format!("{mean:?}")]
        })
        .collect();
    let found = ndjson(&directory(&work.join("result")), &columns(&["device_id", "window_start", "n", "mean"]));
    assert_same(&format!("{what}, windows"), found, expected, 1e-9);
    let placed = readings.iter().flat_map(|r| [0, 1].map(|room| (r, u64::from(r.device) * 2 + room)));
    let placed = placed.map(|(r, room)| vec![format!("dev-{}", r.device), timestamp(r.ts), room.to_string()]);
    let found = ndjson(&directory(&work.join("placed")), &columns(&["device_id", "ts", "room"]));
    assert_same(&format!("{what}, joined rows"), found, placed.collect(), 0.0);
    assert_eq!(best(&directory(&work.join("best"))), first(readings), "{what}, first rows");
}

/// Materializes the changes of all subtasks: the final rows, each with its count.
fn best(changes: &str) -> BTreeMap<(String, String), i64> {
    let mut rows = BTreeMap::new();
    for mut change in objects(changes) {
        let kind = change.remove("op").and_then(|kind| Some(kind.as_str()?.to_owned())).expect("`op`");
        let data = &change["data"];
        let row = (data["device_id"].as_str().expect("a device").to_owned(), data["value"].to_string());
        *rows.entry(row).or_default() += if matches!(kind.as_str(), "+I" | "+U") { 1 } else { -1 };
    }
    rows.retain(|_, count| *count != 0);
    rows
}

/// The three highest values of each device.
fn first(readings: &[SensorReading]) -> BTreeMap<(String, String), i64> {
    let mut devices: BTreeMap<u32, Vec<f64>> = BTreeMap::new();
    readings.iter().for_each(|r| devices.entry(r.device).or_default().push(r.value));
    let mut rows = BTreeMap::new();
    for (device, mut values) in devices {
        values.sort_by(|a, b| b.total_cmp(a));
        for value in values.into_iter().take(3) {
            *rows.entry((format!("dev-{device}"), format!("{value:?}"))).or_default() += 1;
        }
    }
    rows
}

fn resume(what: &str, work: &Path, readings: &[SensorReading], backend: &str, args: &[&str]) {
    let done = EfctlRun::sql(work, &job(backend)).args(args).args(&["--summary-json", "summary.json"]).done();
    assert_eq!(done.code, Some(0), "{what}: {}", done.stderr);
    let summary = json(&work.join("summary.json"));
    assert!(summary["restored_epoch"].as_u64().is_some(), "{what}: {summary}");
    assert_eq!(summary["late_rows"], 0, "{what}: {summary}");
    assert_complete(what, work, readings);
}

#[test]
fn checkpoint_resumes_at_any_parallelism_and_from_another_state_directory() {
    let seed = seed();
    let readings = readings(seed, 40_000, 50, 1, 2000);
    for (backend, parallelism) in [("memory", "1"), (ef_tests::STATE_BACKEND, "1"), ("memory", "4")] {
        let origin = cut(&readings, backend, parallelism);
        let again = |what: &str, backend: &str, args: &[&str]| {
            let work = tempfile::tempdir().expect("a temporary directory");
            copy(origin.path(), work.path());
            let what = format!("EDGEFLOW_SEED={seed}, cut at {parallelism} on {backend}, {what}");
            resume(&what, work.path(), &readings, backend, args);
        };
        match (backend, parallelism) {
            (_, "1") => again("resumed at 4", backend, &["--state-dir", "state", "-p", "4"]),
            _ => again("resumed at 1", backend, &["--state-dir", "state", "-p", "1"]),
        }
        let checkpoint = newest_checkpoint(&origin.path().join("state")).expect("a checkpoint");
        let checkpoint = checkpoint.to_str().expect("text");
        again("restored elsewhere", backend, &["--state-dir", "other", "--from-savepoint", checkpoint, "-p", "2"]);
        // The restored state is copied completely into the new directory, so the job can resume without the old one.
        if parallelism == "1" {
            let other = if backend == "memory" { ef_tests::STATE_BACKEND } else { "memory" };
            again(&format!("resumed on {other}"), other, &["--state-dir", "state"]);
        }
    }
}

const BOUNDED: &str = "
CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence', 'fields.n.start' = '1',
    'fields.n.end' = '1000');
CREATE TABLE result (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'result', 'format' = 'json');
INSERT INTO result SELECT n FROM numbers;";

fn names(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).expect("readable").map(|entry| entry.expect("readable").file_name());
    let mut names: Vec<String> = entries.map(|name| name.to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

#[test]
fn job_that_died_between_its_last_checkpoint_and_publishing_publishes_at_the_next_start() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let run = || EfctlRun::sql(work, BOUNDED).args(&["--state-dir", "state"]).done().success();
    run();
    let result = work.join("result");
    let expected = directory(&result);
    assert_eq!(expected.lines().count(), 1000);
    // Simulate a kill right after the last checkpoint was recorded: the sink's files are neither renamed nor marked as
    // published yet.
    let visible: Vec<String> = names(&result).into_iter().filter(|name| name.starts_with("part-")).collect();
    for name in names(&result) {
        match name.strip_suffix(".json") {
            Some(stem) => {
                std::fs::rename(result.join(&name), result.join(format!(".{stem}.inprogress"))).expect("ours")
            }
            None => std::fs::remove_file(result.join(&name)).expect("ours"),
        }
    }
    let job = work.join("state/jobs").join(names(&work.join("state/jobs")).pop().expect("a job"));
    std::fs::remove_dir_all(job.join("finished")).expect("it was noted");
    assert_eq!(directory(&result), "");
    run();
    assert_eq!(directory(&result), expected);
    assert_eq!(names(&result).into_iter().filter(|name| name.starts_with("part-")).collect::<Vec<_>>(), visible);
    let done = run();
    assert!(done.stderr.contains("finished already"), "{}", done.stderr);
    assert_eq!(directory(&result), expected);
}

#[test]
fn state_directory_may_contain_unrelated_files() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    for path in ["work-projects", "jobs/.trash"] {
        std::fs::create_dir_all(work.join(path)).expect("writable");
        std::fs::write(work.join(path).join("kept"), "kept").expect("writable");
    }
    // A work directory left by a killed run.
    std::fs::create_dir(work.join(".edgeflow-work-left")).expect("writable");
    EfctlRun::sql(work, BOUNDED).args(&["--state-dir", "."]).done().success();
    assert_eq!(std::fs::read_to_string(work.join("work-projects/kept")).expect("still there"), "kept");
    assert_eq!(std::fs::read_to_string(work.join("jobs/.trash/kept")).expect("still there"), "kept");
    let left: Vec<String> = names(work).into_iter().filter(|name| name.starts_with(".edgeflow-work-")).collect();
    assert_eq!(left, Vec::<String>::new());
}

#[test]
fn job_can_be_stopped_when_stderr_is_closed() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let endless =
        BOUNDED.replace("'fields.n.end' = '1000'", "'fields.n.end' = '100000000', 'rows-per-second' = '1000'");
    for (signal, state) in [(libc::SIGTERM, "terminated"), (libc::SIGHUP, "hung-up")] {
        // Log at trace level, so that the process makes many writes to its broken standard error.
        let run = EfctlRun::sql(work, &endless).args(&["--state-dir", state]).env("RUST_LOG", "trace");
        let mut running = run.unheard().start().expect("efctl starts");
        // Wait for the state directory: once it exists, the process has installed its signal handlers.
        running.until(|| work.join(state).exists()).expect("it starts");
        running.signal(signal);
        assert_eq!(running.wait().expect("it ends").code, Some(130));
    }
}
