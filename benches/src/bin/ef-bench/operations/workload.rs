//! The job's input and the check of its output. The job counts rows by key, and keeps an incompressible payload per key.

use super::{PATIENCE, now};
use anyhow::{Result, ensure};
use ef_tests::wait;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// The size of a key's payload: eight SHA-512 hashes in hexadecimal.
pub const ROW_BYTES: u64 = 1024;

/// The output rows that have arrived, as `(key, count)`.
#[derive(Clone, Default)]
pub struct ObservedOutput(Arc<Mutex<Arrivals>>);

#[derive(Default)]
struct Arrivals {
    distinct: HashSet<(u64, u64)>,
    rows: u64,
    last: Option<Instant>,
    longest_pause: Duration,
    /// How long the receiver takes for each row.
    row_delay: Duration,
}

impl ObservedOutput {
    fn lock(&self) -> MutexGuard<'_, Arrivals> {
        self.0.lock().expect("no holder panics")
    }

    pub fn record(&self, key: u64, count: u64) {
        let (mut arrivals, now) = (self.lock(), now());
        let pause = arrivals.last.replace(now).map_or(Duration::ZERO, |last| now - last);
        arrivals.longest_pause = arrivals.longest_pause.max(pause);
        arrivals.distinct.insert((key, count));
        arrivals.rows += 1;
        let delay = arrivals.row_delay;
        drop(arrivals);
        if !delay.is_zero() {
            wait::nap(delay);
        }
    }

    pub fn set_row_delay(&self, delay: Duration) {
        self.lock().row_delay = delay;
    }

    pub fn reset_pause(&self) {
        self.lock().longest_pause = Duration::ZERO;
    }

    pub fn longest_pause(&self) -> Duration {
        self.lock().longest_pause
    }

    pub fn await_more(&self) -> Result<()> {
        let before = self.lock().rows;
        ensure!(wait::until(PATIENCE, || self.lock().rows > before), "the output does not resume");
        Ok(())
    }
}

pub struct CountingWorkload {
    directory: PathBuf,
    /// The number of input rows of each key.
    counts: Vec<u64>,
    /// The number of output rows that the input implies: one for each row but a key's first.
    expected: usize,
    files: u64,
    random: SmallRng,
    output: ObservedOutput,
}

impl CountingWorkload {
    pub fn new(directory: &Path, keys: u64) -> Result<CountingWorkload> {
        std::fs::create_dir_all(directory)?;
        let counts = vec![0; keys as usize];
        let random = SmallRng::seed_from_u64(1);
        Ok(CountingWorkload {
            directory: directory.into(),
            counts,
            expected: 0,
            files: 0,
            random,
            output: Default::default(),
        })
    }

    pub fn output(&self) -> ObservedOutput {
        self.output.clone()
    }

    /// The job, for both systems. `sink`: the options of its output table.
    pub fn sql(&self, sink: &str) -> String {
        let payload: Vec<String> = ('a'..='h').map(|salt| format!("SHA512(CAST(id AS STRING) || '{salt}')")).collect();
        format!(
            "CREATE TABLE input_rows (id BIGINT, pt AS PROCTIME())
             WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json', 'source.monitor-interval' = '100 ms');
             CREATE TABLE counts (id BIGINT, n BIGINT) WITH ({sink});
             INSERT INTO counts SELECT id, n FROM (
               SELECT id, COUNT(*) OVER w AS n, MAX({}) OVER w AS payload FROM input_rows
               WINDOW w AS (PARTITION BY id ORDER BY pt ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW)
             ) WHERE n > 1 AND CHAR_LENGTH(payload) = {ROW_BYTES};",
            self.directory.display(),
            payload.join(" || "),
        )
    }

    fn write(&mut self, keys: &[u64]) -> Result<()> {
        for key in keys {
            self.counts[*key as usize] += 1;
            self.expected += usize::from(self.counts[*key as usize] > 1);
        }
        self.files += 1;
        let hidden = self.directory.join(".next");
        std::fs::write(&hidden, keys.iter().map(|key| format!("{{\"id\":{key}}}\n")).collect::<String>())?;
        Ok(std::fs::rename(hidden, self.directory.join(format!("{:06}.json", self.files)))?)
    }

    /// Gives every key its first row. The last hundred come twice, so that the output shows when all have been read.
    pub fn fill(&mut self) -> Result<()> {
        let keys = self.counts.len() as u64;
        self.write(&(0..keys).chain(keys.saturating_sub(100)..keys).collect::<Vec<_>>())?;
        self.await_output()
    }

    /// Writes rows for this many random keys.
    pub fn change(&mut self, rows: u64) -> Result<()> {
        let keys: Vec<u64> = (0..rows).map(|_| self.random.random_range(0..self.counts.len() as u64)).collect();
        self.write(&keys)
    }

    pub fn await_output(&self) -> Result<()> {
        let arrived = || self.output.lock().distinct.len();
        ensure!(
            wait::until(PATIENCE, || arrived() >= self.expected),
            "{} of {} rows arrived",
            arrived(),
            self.expected
        );
        Ok(())
    }

    /// Checks that each key was counted from 2 to its number of rows. The sink may repeat rows after a restart.
    pub fn verdict(&self) -> Result<Value> {
        let arrivals = self.output.lock();
        let is_right = |(key, count): &(u64, u64)| (2..=self.counts[*key as usize]).contains(count);
        ensure!(
            arrivals.distinct.len() == self.expected && arrivals.distinct.iter().all(is_right),
            "the counts are wrong"
        );
        Ok(json!({ "exact_rows": self.expected, "repeated_rows": arrivals.rows - self.expected as u64 }))
    }
}
