//! Manifests and state files, of both state backends.

use super::{DiskImage, create_random, damage_random_file, list_files, publish_lines};
use crate::full::device_input::{await_rows, stop_job};
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{EfctlRun, RunningEfctl};
use std::path::Path;

const KEYS: u64 = 2_000;

/// Starts a job that prints the running sum of each key.
fn start(work: &Path, backend: &str, interval: &str) -> RunningEfctl {
    let sql = format!(
        "SET 'state.backend' = '{backend}';
         SET 'execution.checkpointing.interval' = '{interval}';
         CREATE TABLE t (k BIGINT, v BIGINT, now AS PROCTIME())
         WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'source.monitor-interval' = '50 ms');
         SELECT k, SUM(v) OVER (PARTITION BY k ORDER BY now) AS total FROM t"
    );
    let args = ["--state-dir", "state", "-p", "1", "--summary-json", "summary.json"];
    EfctlRun::sql(work, &sql).args(&args).start().expect("efctl starts")
}

/// Adds `k` to the sum of each key `k`.
fn publish_all_keys(work: &Path, name: &str) {
    publish_lines(&work.join("in"), name, (0..KEYS).map(|key| format!("{key},{key}")));
}

/// Checks that the job has printed the sums after two files.
#[track_caller]
fn assert_second_sums(printed: &str) {
    let mut sums: Vec<_> = objects(printed).iter().map(|row| (row["k"].as_u64(), row["total"].as_u64())).collect();
    sums.sort_unstable();
    assert!(sums.iter().copied().eq((0..KEYS).map(|key| (Some(key), Some(2 * key)))), "{} rows", sums.len());
}

pub fn check_random_damage(backend: &str, rounds: usize) {
    let random = &mut create_random();
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    publish_all_keys(work, "1.csv");
    let mut running = start(work, backend, "1 h");
    await_rows(&mut running, KEYS as usize);
    stop_job(running, work);

    let image = DiskImage::take(&work.join("state"));
    publish_all_keys(work, "2.csv");
    for _ in 0..rounds {
        image.restore();
        let damaged = damage_random_file(&list_files(&work.join("state/jobs")), "sst", random);

        let mut running = start(work, backend, "1 h");
        wait::until(PATIENCE, || running.printed().lines().count() >= KEYS as usize || running.ended());
        if !running.ended() {
            assert_second_sums(&stop_job(running, work).0);
            continue;
        }

        let failed = running.wait().expect("it has ended");
        let name = damaged.file_name().expect("a name").to_string_lossy();
        let names_way_back = ["--from-savepoint", "remove this"].iter().any(|remedy| failed.stderr.contains(remedy));
        assert!(failed.code != Some(0) && failed.stdout.is_empty(), "{failed:?}");
        assert!(failed.stderr.contains("is damaged") && failed.stderr.contains(&*name) && names_way_back, "{failed:?}");
    }
}

#[test]
fn damaged_checkpoint_in_memory_gives_right_sums_or_names_the_way_back() {
    check_random_damage("hashmap", 8);
}

#[test]
fn damaged_checkpoint_of_rocksdb_gives_right_sums_or_names_the_way_back() {
    check_random_damage("rocksdb", 8);
}

#[test]
fn deleted_state_files_that_checkpoints_reuse_are_written_again() {
    // Small files are packed again for each checkpoint, so the state must be larger.
    let large_keys = |work: &Path| {
        let scatter = |key: u64| key.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 2;
        publish_lines(&work.join("in"), "0.csv", (1..=15 * KEYS).map(|key| format!("{0},{0}", scatter(key))));
    };

    for backend in ["hashmap", "rocksdb"] {
        let work = tempfile::tempdir().expect("a temporary directory");
        let work = work.path();
        large_keys(work);
        publish_all_keys(work, "1.csv");
        let mut running = start(work, backend, "100 ms");
        await_rows(&mut running, 16 * KEYS as usize);

        let list_objects = || {
            let jobs = std::fs::read_dir(work.join("state/jobs")).expect("it exists");
            let found = std::process::Command::new("find")
                .args(jobs.flatten().map(|job| job.path().join("shared")))
                .args(["-type", "f", "-size", "+128k"])
                .output()
                .expect("find runs");
            String::from_utf8_lossy(&found.stdout).lines().map(String::from).collect::<Vec<_>>()
        };
        let reused = wait::found(PATIENCE, || {
            let before = list_objects();
            wait::lasting(std::time::Duration::from_secs(1));
            (!before.is_empty() && before == list_objects()).then_some(before)
        });
        reused
            .expect("the state stops changing")
            .iter()
            .for_each(|path| std::fs::remove_file(path).expect("it exists"));
        stop_job(running, work);

        publish_all_keys(work, "2.csv");
        let mut running = start(work, backend, "1 h");
        await_rows(&mut running, KEYS as usize);
        assert_second_sums(&stop_job(running, work).0);
    }
}
