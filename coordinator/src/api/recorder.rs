//! Records the metrics for charts, and stores them in a file in the data directory so that they survive a restart.
//!
//! Points are appended without fsync, and the file is rewritten when it has doubled in size. No job depends on it: a
//! lost or damaged file only affects charts.

use super::{lock, now_ms};
use crate::insight::history::{MetricHistory, STEP_MS, write_line};
use crate::leader::LeaderHandle;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval};

const FILE: &str = "charts.tsv";

/// The file of chart metrics is not compacted while it is smaller than this.
const SMALL_BYTES: usize = 64 << 10;

/// On flash memory, the points of this many steps are written together: a quarter of an hour.
const FLASH_STEPS: u64 = 15 * 60_000 / STEP_MS;

pub async fn record(
    handle: LeaderHandle,
    history: Arc<Mutex<MetricHistory>>,
    data_dir: Option<PathBuf>,
    is_on_flash: bool,
) {
    let mut file =
        data_dir.map(|directory| ChartFile { path: directory.join(FILE), append_budget: 0, has_failed: false });
    if let Some(path) = file.as_ref().map(|file| file.path.clone()) {
        let read = spawn_blocking(move || read(&path)).await;
        *lock(&history) = read.unwrap_or_default();
    }

    let mut ticks = interval(Duration::from_millis(STEP_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut lines = String::new();
    for step in 1_u64..=u64::MAX {
        ticks.tick().await;
        // Ask the leader for the current chart metrics. This fails until this process has become the leader.
        let Ok(points) = handle.get_chart_values().await else { continue };
        let at_ms = now_ms();
        {
            let mut history = lock(&history);
            points.iter().for_each(|(key, values)| history.add(key, at_ms, *values));
            history.age(at_ms);
        }
        // Write no chart metrics to disk while there are no jobs and no sites.
        if file.is_some() && points.len() > 1 {
            points.iter().for_each(|(key, values)| write_line(&mut lines, key, at_ms, values));
        }

        let is_due = !is_on_flash || step.is_multiple_of(FLASH_STEPS) || lines.len() >= SMALL_BYTES;
        if let Some(mut open) = file.take_if(|_| is_due && !lines.is_empty()) {
            let lines = std::mem::take(&mut lines);
            let history = history.clone();
            let written = spawn_blocking(move || {
                open.add(&lines, &history);
                open
            });
            file = written.await.ok();
        }
    }
}

fn read(path: &Path) -> MetricHistory {
    let mut history = MetricHistory::default();
    let lines = File::open(path).into_iter().flat_map(|file| BufReader::new(file).split(b'\n').map_while(Result::ok));
    lines.for_each(|line| history.read_line(&String::from_utf8_lossy(&line)));
    history
}

struct ChartFile {
    path: PathBuf,
    /// Bytes that may still be appended before the file of chart metrics is compacted by rewriting it.
    append_budget: usize,
    has_failed: bool,
}

impl ChartFile {
    fn add(&mut self, lines: &str, history: &Mutex<MetricHistory>) {
        let written = match self.append_budget.checked_sub(lines.len()) {
            Some(append_budget) => {
                self.append_budget = append_budget;
                File::options().append(true).open(&self.path).and_then(|mut file| file.write_all(lines.as_bytes()))
            }
            None => self.replace(history).map(|bytes| self.append_budget = bytes.max(SMALL_BYTES)),
        };

        match &written {
            Err(error) if !self.has_failed => {
                tracing::warn!(%error, "cannot store the metric history for charts in {}", self.path.display())
            }
            _ => {}
        }

        self.has_failed = written.is_err();
        if self.has_failed {
            self.append_budget = 0;
        }
    }

    /// Returns the size of the new file.
    fn replace(&self, history: &Mutex<MetricHistory>) -> io::Result<usize> {
        let new = self.path.with_extension("new");
        let replaced = write_history(&new, history).and_then(|bytes| std::fs::rename(&new, &self.path).map(|()| bytes));
        // If rewriting the chart metrics file fails, remove the partial copy: the disk may be full, and jobs need the space more.
        replaced.inspect_err(|_| drop(std::fs::remove_file(&new)))
    }
}

/// Writes one series at a time, because the lines of a thousand jobs take tens of megabytes. Returns the file's size.
fn write_history(path: &Path, history: &Mutex<MetricHistory>) -> io::Result<usize> {
    let mut file = BufWriter::new(ef_store::write_privately().create(true).truncate(true).open(path)?);
    let mut bytes = 0;
    let mut next_series = lock(history).serialize_next_series(None);
    while let Some((key, lines)) = next_series {
        file.write_all(lines.as_bytes())?;
        bytes += lines.len();
        next_series = lock(history).serialize_next_series(Some(&key));
    }

    file.flush()?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewritten_file_has_every_series() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join(FILE);
        let mut history = MetricHistory::default();
        for step in 0..30 {
            history.add(&format!("job/{}", step % 11), step * STEP_MS, [step as f32; 8]);
        }

        let lines = history.lines();
        assert_eq!(write_history(&path, &Mutex::new(history)).expect("writable"), lines.len());
        assert_eq!(read(&path).lines(), lines);
    }
}
