//! Random streams equal a recomputation across kills, rescaling, a failed function and a new state version.

use ef_tests::modules::compile_probes;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::{EfctlRun, RunningEfctl};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::path::Path;

const QUIET_MS: i64 = 400;
const DISORDER_MS: i64 = 3_000;
/// `faulty` traps at this value.
const POISON: i64 = -1;

struct Reading {
    key: i64,
    time_ms: i64,
    value: i64,
}

/// A job with its input so far.
struct RandomStream<'a> {
    work: &'a Path,
    backend: &'a str,
    rng: SmallRng,
    readings: Vec<Reading>,
}

impl RandomStream<'_> {
    fn start_job(&self, function: &str, parallelism: &str) -> RunningEfctl {
        let sql = format!(
            "SET 'state.backend' = '{}'; SET 'execution.checkpointing.interval' = '50 ms';
             SET 'restart-strategy.type' = 'none';
             CREATE FUNCTION f AS 'probes.wasm#{function}';
             CREATE TABLE t (k INT, ms BIGINT, v INT, ts AS TO_TIMESTAMP_LTZ(ms, 3),
               WATERMARK FOR ts AS ts - INTERVAL '3' SECOND)
             WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'source.monitor-interval' = '20 ms',
               'scan.parallelism' = '1');
             CREATE TABLE results (k INT, hash INT, n INT) WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'csv');
             INSERT INTO results SELECT k, hash, n
             FROM f(TABLE t PARTITION BY k ORDER BY ts, INTERVAL '0.4' SECOND, DESCRIPTOR(ts));",
            self.backend
        );
        EfctlRun::sql(self.work, &sql).args(&["--state-dir", "state", "-p", parallelism]).start().unwrap()
    }

    /// The sizes of the files, and so of the batches, vary from one row to a thousand.
    fn feed_files(&mut self, first_value: i64) {
        for rows_max in [1, 1, 4, 30, 200, 1_000] {
            let first = self.readings.len();
            for index in first..first + self.rng.random_range(rows_max / 2 + 1..=rows_max) {
                // Coarse times make rows coincide with each other and with timers.
                let time_ms = (index as i64 * 10 + self.rng.random_range(0..DISORDER_MS)) / 100 * 100;
                let value = if index == first { first_value } else { self.rng.random_range(0..1_000) };
                self.readings.push(Reading { key: self.rng.random_range(0..20), time_ms, value });
            }

            let rows = self.readings[first..].iter().map(|row| format!("{},{},{}\n", row.key, row.time_ms, row.value));
            std::fs::write(self.work.join("next"), rows.collect::<String>()).unwrap();
            std::fs::rename(self.work.join("next"), self.work.join(format!("in/{first:08}.csv"))).unwrap();
        }
    }

    fn recompute_results(&self) -> Vec<String> {
        let mut readings: Vec<&Reading> = self.readings.iter().collect();
        readings.sort_by_key(|row| (row.key, row.time_ms));
        let watermark = readings.iter().map(|row| row.time_ms).max().unwrap() - DISORDER_MS;

        let mut results = Vec::new();
        for episode in readings.chunk_by(|row, next| row.key == next.key && next.time_ms - row.time_ms <= QUIET_MS) {
            if episode[episode.len() - 1].time_ms + QUIET_MS < watermark {
                let hash = episode.iter().fold(0, |hash, row| (hash * 31 + row.value) % 1_000_003);
                results.push(format!("{},{hash},{}", episode[0].key, episode.len()));
            }
        }
        results.sort();
        results
    }

    fn await_exact_results(&self, job: &mut RunningEfctl) {
        let expected = self.recompute_results();
        let output = self.work.join("out");
        let waited = job.until(|| directory(&output).lines().count() >= expected.len());

        let mut found: Vec<String> = directory(&output).lines().map(String::from).collect();
        found.sort();
        assert_eq!(found, expected, "{}: {waited:?}\n{}", self.backend, job.logged());
    }
}

pub fn check_random_stream(seed: u64, backend: &str) {
    let work = tempfile::tempdir().unwrap();
    compile_probes(work.path());
    for name in ["in", "out"] {
        std::fs::create_dir(work.path().join(name)).unwrap();
    }
    let mut stream = RandomStream { work: work.path(), backend, rng: SmallRng::seed_from_u64(seed), readings: vec![] };

    for (function, parallelism) in [("fold", "2"), ("faulty", "3"), ("fold2", "3"), ("fold2", "1")] {
        let mut job = stream.start_job(function, parallelism);
        stream.feed_files(0);
        stream.await_exact_results(&mut job);

        // The job fails on these rows, or is killed while it reads them.
        if function == "faulty" {
            stream.feed_files(POISON);
            let failed = job.wait().unwrap();
            assert!(failed.stderr.contains("function `faulty` failed at event time"), "{failed:?}");
        } else {
            stream.feed_files(0);
        }
    }

    let downgraded = stream.start_job("fold", "1").wait().unwrap();
    assert!(downgraded.stderr.contains("has state version 1, but the job's state has version 2"), "{downgraded:?}");
    stream.await_exact_results(&mut stream.start_job("fold2", "2"));
}

#[test]
fn random_stream_equals_its_recomputation() {
    for backend in ["memory", "rocksdb"] {
        check_random_stream(seed(), backend);
    }
}
