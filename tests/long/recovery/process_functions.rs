//! The tests of `full/process` with more seeds and more state, and an upgrade in Rust.

use crate::full::process::recovery::check_random_stream;
use crate::full::process::spilling::{HOUR_MS, await_rows, check_spilled_timers, start_job, write_rows};
use ef_tests::EfctlRun;
use ef_tests::modules::compile_cases;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use std::path::Path;

#[test]
fn million_spilled_timers_fire_while_checkpoints_complete() {
    check_spilled_timers(1_000_000, "32mb", kill_within_one_watermark);
}

fn kill_within_one_watermark(work: &Path, count: u64, memory: &str) {
    let sink = work.join("out");
    let mut job = start_job(work, "rocksdb", memory);
    await_rows(&mut job, &work.join("seen"), 1);

    write_rows(work, "", 2 * HOUR_MS + count);
    job.until(|| !directory(&sink).is_empty()).unwrap();
    drop(job);
    let published = directory(&sink).lines().count() as u64;
    assert!((1..count).contains(&published), "no checkpoint interrupted the timers: {published} rows");

    // The remaining timers get no new input.
    await_rows(&mut start_job(work, "rocksdb", memory), &sink, count);
}

#[test]
fn many_random_streams_equal_their_recomputation() {
    let first_seed = seed();
    for (offset, backend) in (1..=10).zip(["memory", "rocksdb"].into_iter().cycle()) {
        check_random_stream(first_seed.wrapping_add(offset), backend);
    }
}

#[test]
fn rust_function_upgrades_its_state() {
    const TEST: &str = "
job: silence.sql
tests:
  - name: the count becomes a time
    steps:
      - send: {table: t, rows: [{k: a}, {k: a}]}
      - restart: {job: latest.sql}
      - send: {table: t, rows: [{k: a}]}
      - expect: {result: [{previous: '1970-01-01 00:00:02'}]}
";

    let work = tempfile::tempdir().unwrap();
    compile_cases(work.path());
    for (function, arguments) in [("silence", "INTERVAL '1' HOUR,"), ("latest", "")] {
        let sql = format!(
            "CREATE FUNCTION f AS 'cases.wasm#{function}';
             CREATE TABLE t (k STRING, arrived AS PROCTIME()) WITH ('connector' = 'datagen');
             SELECT * FROM f(TABLE t PARTITION BY k, {arguments} DESCRIPTOR(arrived));"
        );
        std::fs::write(work.path().join(format!("{function}.sql")), sql).unwrap();
    }

    std::fs::write(work.path().join("upgrade.test.yaml"), TEST).unwrap();
    let done = EfctlRun::new(work.path(), &["test", "upgrade.test.yaml"]).done();
    assert_eq!(done.code, Some(0), "{}{}", done.stdout, done.stderr);
}
