//! A simple stateful workload: numbered rows are appended to files, and the job counts the rows of each key so far. Its
//! output shows a lost or repeated row, and also lost or repeated state.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const KEYS: u64 = 1000;
/// The rate that ends the feeder.
const STOP: u64 = u64::MAX;

/// The job, for the directory that it sees as `directory`. `source` has further options of its input table.
pub fn sql(directory: &str, source: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '1 s';
CREATE TABLE numbers (id BIGINT, k AS id % {KEYS}, arrival AS PROCTIME())
WITH ('connector' = 'filesystem', 'path' = '{directory}/in', 'format' = 'csv', 'source.monitor-interval' = '200 ms'{source});
CREATE TABLE counted (id BIGINT, n BIGINT) WITH ('connector' = 'filesystem', 'path' = '{directory}/out', 'format' = 'csv');
INSERT INTO counted
SELECT id, COUNT(*) OVER (PARTITION BY k ORDER BY arrival ROWS UNBOUNDED PRECEDING)
FROM numbers;
"
    )
}

/// Appends rows at a steady rate, on a thread of its own.
pub struct NumberFeeder {
    rate: Arc<AtomicU64>,
    written: Arc<AtomicU64>,
    thread: Option<JoinHandle<()>>,
    out: PathBuf,
}

impl NumberFeeder {
    /// Starts appending to `files` files in each of the `inputs` directories, in turn. The job writes to `output`.
    pub fn start(inputs: &[PathBuf], output: &Path, files: usize, rows_per_second: u64) -> NumberFeeder {
        let out = output.join("out");
        for directory in inputs.iter().map(|input| input.join("in")).chain([out.clone()]) {
            fs::create_dir_all(&directory).expect("the test's own directory");
            // The job may run as another user.
            fs::set_permissions(&directory, fs::Permissions::from_mode(0o777)).expect("the test's own directory");
        }
        let paths =
            inputs.iter().flat_map(|input| (0..files).map(move |number| input.join(format!("in/{number}.csv"))));
        let mut files: Vec<File> = paths.map(|path| File::create(path).expect("the test's own directory")).collect();
        let (rate, written) = (Arc::new(AtomicU64::new(rows_per_second)), Arc::<AtomicU64>::default());
        let (wanted, count) = (rate.clone(), written.clone());
        let thread = std::thread::spawn(move || {
            let (mut due, mut last) = (0.0, Instant::now());
            while let Some(rate) = Some(wanted.load(Relaxed)).filter(|rate| *rate != STOP) {
                due += std::mem::replace(&mut last, Instant::now()).elapsed().as_secs_f64() * rate as f64;
                for id in count.load(Relaxed)..due as u64 {
                    let at = id as usize % files.len();
                    files[at].write_all(format!("{id}\n").as_bytes()).expect("the test's own file");
                    count.store(id + 1, Relaxed);
                }
                crate::wait::nap(Duration::from_millis(50));
            }
        });
        NumberFeeder { rate, written, thread: Some(thread), out }
    }

    pub fn set_rate(&self, rows_per_second: u64) {
        self.rate.store(rows_per_second, Relaxed);
    }

    pub fn written(&self) -> u64 {
        self.written.load(Relaxed)
    }

    fn output(&self) -> String {
        let files = fs::read_dir(&self.out).expect("created at the start").flatten();
        let published = files.filter(|file| !file.file_name().as_encoded_bytes().starts_with(b"."));
        published.filter_map(|file| fs::read_to_string(file.path()).ok()).collect()
    }

    /// The number of rows that the job has published.
    pub fn published(&self) -> u64 {
        self.output().lines().count() as u64
    }

    pub fn stop(&mut self) {
        self.set_rate(STOP);
        self.thread.take().into_iter().for_each(|thread| drop(thread.join()));
    }

    /// Checks the output, once the feeder has stopped and the job has published as many rows as were written.
    #[track_caller]
    pub fn check(&self) {
        let (output, written) = (self.output(), self.written());
        let parse = |line: &str| line.split_once(',').and_then(|(id, n)| Some((id.parse().ok()?, n.parse().ok()?)));
        let rows: Vec<(u64, u64)> =
            output.lines().map(|line| parse(line).unwrap_or_else(|| panic!("{line:?}"))).collect();
        let ids: BTreeSet<u64> = rows.iter().map(|(id, _)| *id).collect();
        assert!(rows.len() as u64 == written && ids.into_iter().eq(0..written), "{} rows for {written}", rows.len());
        let counts: BTreeSet<(u64, u64)> = rows.iter().map(|(id, n)| (id % KEYS, *n)).collect();
        assert!(
            counts == (0..written).map(|id| (id % KEYS, id / KEYS + 1)).collect(),
            "the counts of the keys are wrong"
        );
        assert!(written > KEYS, "{written} rows do not show the state");
    }

    /// Waits until rows that are written from now on have been published.
    #[track_caller]
    pub fn await_progress(&self) {
        let written = self.written();
        assert!(crate::wait::until(crate::wait::PATIENCE, || self.published() > written), "no more rows are published");
    }

    /// Stops writing once keys have repeated, waits for all rows, and checks them.
    #[track_caller]
    pub fn finish(mut self) {
        assert!(crate::wait::until(crate::wait::PATIENCE, || self.written() > KEYS), "too few rows are written");
        self.stop();
        assert!(crate::wait::until(crate::wait::PATIENCE, || self.published() >= self.written()), "rows are missing");
        self.check();
    }
}

impl Drop for NumberFeeder {
    fn drop(&mut self) {
        self.stop();
    }
}
