//! Timers and waiting rows that exceed the memory.

use ef_tests::modules::compile_probes;
use ef_tests::rows::directory;
use ef_tests::{EfctlRun, RunningEfctl, wait};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;

pub const HOUR_MS: u64 = 3_600_000;
/// The key of the rows that only advance the watermark.
const CLOCK_KEY: u64 = 99_999_999;

fn prepare_directory() -> TempDir {
    let work = tempfile::tempdir().unwrap();
    compile_probes(work.path());
    for name in ["in", "out", "seen"] {
        std::fs::create_dir(work.path().join(name)).unwrap();
    }
    work
}

/// Rows wait for an hour, and their timers for another.
pub fn start_job(work: &Path, backend: &str, memory: &str) -> RunningEfctl {
    let sql = format!(
        "SET 'state.backend' = '{backend}'; SET 'execution.checkpointing.interval' = '200 ms';
         SET 'restart-strategy.type' = 'none';
         CREATE FUNCTION fold AS 'probes.wasm';
         CREATE TABLE t (k INT, ms BIGINT, v INT, ts AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR ts AS ts - INTERVAL '1' HOUR)
         WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'source.monitor-interval' = '20 ms');
         CREATE TABLE seen WITH ('connector' = 'filesystem', 'path' = 'seen', 'format' = 'csv')
         AS SELECT ms FROM t WHERE k = {CLOCK_KEY};
         CREATE TABLE results WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'csv')
         AS SELECT k, hash, n FROM fold(TABLE t PARTITION BY k ORDER BY ts, INTERVAL '1' HOUR, DESCRIPTOR(ts))
         WHERE k <> {CLOCK_KEY};"
    );
    EfctlRun::sql(work, &sql).args(&["--state-dir", "state", "--memory", memory]).start().unwrap()
}

/// Writes rows and then one with the time `clock_ms`.
pub fn write_rows(work: &Path, rows: &str, clock_ms: u64) {
    std::fs::write(work.join("next"), format!("{rows}{CLOCK_KEY},{clock_ms},0\n")).unwrap();
    std::fs::rename(work.join("next"), work.join(format!("in/{clock_ms:012}.csv"))).unwrap();
}

/// Only a completed checkpoint publishes rows.
pub fn await_rows(job: &mut RunningEfctl, sink: &Path, count: u64) {
    let has_all_rows = || {
        // Reading a large sink without a pause would take the job's core.
        wait::nap(Duration::from_micros(count));
        directory(sink).lines().count() as u64 >= count
    };
    job.until(has_all_rows).unwrap();
    assert_eq!(directory(sink).lines().count() as u64, count, "{}", job.logged());
}

fn assert_memory_is_exceeded(work: &Path, memory: &str) {
    let done = start_job(work, "memory", memory).wait().unwrap();
    assert!(done.stderr.contains("more than its share of worker.memory"), "{}", done.stderr);
    std::fs::remove_dir_all(work.join("state")).unwrap();
}

/// Gives each of `count` keys a timer, lets `fire_timers` run the job, and checks that each timer has fired once.
pub fn check_spilled_timers(count: u64, memory: &str, fire_timers: fn(&Path, u64, &str)) {
    let work = prepare_directory();
    let work = work.path();
    let rows: String = (0..count).map(|key| format!("{key},{key},{}\n", key % 1_000)).collect();
    write_rows(work, &rows, HOUR_MS + count);
    assert_memory_is_exceeded(work, memory);

    fire_timers(work, count, memory);
    let found: BTreeSet<String> = directory(&work.join("out")).lines().map(String::from).collect();
    let expected: BTreeSet<String> = (0..count).map(|key| format!("{key},{},1", key % 1_000)).collect();
    assert_eq!(found.symmetric_difference(&expected).next(), None);
}

fn fire_with_four_watermarks(work: &Path, count: u64, memory: &str) {
    let mut job = start_job(work, "rocksdb", memory);
    for quarter in 1..=4 {
        let fired = count / 4 * quarter;
        write_rows(work, "", 2 * HOUR_MS + fired);
        await_rows(&mut job, &work.join("out"), fired);

        if quarter == 2 {
            drop(job);
            job = start_job(work, "rocksdb", memory);
        }
    }
}

#[test]
fn spilled_timers_fire_while_checkpoints_complete() {
    check_spilled_timers(40_000, "4mb", fire_with_four_watermarks);
}

#[test]
fn waiting_rows_of_one_key_spill_and_keep_their_order() {
    let work = prepare_directory();
    let work = work.path();
    let mut rows: Vec<(u64, u64)> =
        (0..100_000).map(|index| (index / 3 + index * 7_919 % 500, index % 1_000)).collect();
    write_rows(work, &rows.iter().map(|(ms, value)| format!("1,{ms},{value}\n")).collect::<String>(), HOUR_MS);
    assert_memory_is_exceeded(work, "4mb");

    write_rows(work, "", HOUR_MS + 10_000);
    await_rows(&mut start_job(work, "rocksdb", "4mb"), &work.join("seen"), 2);
    write_rows(work, "", 3 * HOUR_MS);
    await_rows(&mut start_job(work, "rocksdb", "4mb"), &work.join("out"), 1);

    rows.sort_by_key(|(time_ms, _)| *time_ms);
    let hash = rows.iter().fold(0, |hash, (_, value)| (hash * 31 + value) % 1_000_003);
    assert_eq!(directory(&work.join("out")), format!("1,{hash},100000\n"));
}
