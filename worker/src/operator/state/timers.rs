//! The event-time timers of spilled keys: a priority queue of (due time, key) that may be larger than memory.
//!
//! Timers are written in sorted runs to scratch files, and only the head of each run stays in memory. They are not part
//! of a checkpoint: each stored value has its due time, so a restore rebuilds the queue. A timer is never deleted, so
//! it only means that the key may be due; the key's value decides.
//!
//! A timer is its due time (u64 BE, sign bit flipped) and the key. In a file, its length (u32 LE) precedes it.

use crate::error::{ErrorContext, Result};
use crate::operator::store_keys::SortedStoreKeys;
use crate::state::{KeyedStateStore, ScratchFile};
use std::io::{self, BufRead, BufReader, BufWriter, Cursor, Read, Seek, Write};

/// The number of runs of one level that are merged into a run of the next. It bounds open files and read buffers.
const MERGED_RUNS: usize = 16;
/// The size of a run's read buffer. A run that is smaller needs no file.
const READ_BUFFER_BYTES: usize = 8 << 10;
/// The size at which [`SpilledTimers::flush_if_full`] writes a run.
const UNSORTED_BYTES_MAX: usize = 2 << 20;
const DUE_TIME_BYTES: usize = size_of::<u64>();
const SIGN_BIT: u64 = 1 << 63;

/// A queue of timers on disk. Timers that were pushed are visible after the next flush.
#[derive(Default)]
pub struct SpilledTimers {
    unsorted: SortedStoreKeys,
    runs: RunQueue,
}

impl SpilledTimers {
    /// Adds a timer for the key that `write_key` appends.
    pub fn push(&mut self, due_ms: i64, write_key: impl FnOnce(&mut Vec<u8>)) {
        self.unsorted.push(0, |out| {
            out.extend_from_slice(&(due_ms as u64 ^ SIGN_BIT).to_be_bytes());
            write_key(out);
        });
    }

    /// Bounds the memory of a long series of pushes.
    pub fn flush_if_full(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        if self.unsorted.used_bytes() >= UNSORTED_BYTES_MAX { self.flush(store) } else { Ok(()) }
    }

    /// Writes the pushed timers as a run.
    pub fn flush(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.write_unsorted(store).unavailable(|| "cannot write timers to the worker's scratch directory".into())
    }

    pub fn earliest_ms(&self) -> Option<i64> {
        self.runs.earliest().map(|run| run.head_due_ms)
    }

    /// The earliest timer's due time and key. Timers with equal times come in the order of their keys.
    pub fn peek_earliest(&self) -> Option<(i64, &[u8])> {
        self.runs.earliest().map(|run| (run.head_due_ms, &run.head[DUE_TIME_BYTES..]))
    }

    pub fn remove_earliest(&mut self) -> Result<()> {
        self.runs.advance().unavailable(|| "cannot read timers from the worker's scratch directory".into())
    }

    /// Removes the earliest timers that are due by `until_ms`, at most `count_max`, and returns their distinct keys.
    pub fn take_due_keys(&mut self, until_ms: i64, count_max: usize) -> Result<Vec<Box<[u8]>>> {
        let mut keys: Vec<Box<[u8]>> = Vec::new();
        while keys.len() < count_max
            && let Some(run) = self.runs.earliest()
            && run.head_due_ms <= until_ms
        {
            keys.push(run.head[DUE_TIME_BYTES..].into());
            self.remove_earliest()?;
        }

        // A key that was spilled several times has several timers.
        keys.sort_unstable();
        keys.dedup();
        Ok(keys)
    }

    pub fn memory_bytes(&self) -> usize {
        self.unsorted.used_bytes() + self.runs.runs.iter().map(|run| run.reader.capacity()).sum::<usize>()
    }

    fn write_unsorted(&mut self, store: &mut dyn KeyedStateStore) -> io::Result<()> {
        let mut timers = std::mem::take(&mut self.unsorted);
        if timers.used_bytes() == 0 {
            return Ok(());
        }
        timers.sort();

        let needs_file = timers.used_bytes() > READ_BUFFER_BYTES;
        let file = if needs_file { store.create_scratch_file()? } else { Box::new(Cursor::new(Vec::new())) };
        let mut writer = BufWriter::new(file);
        timers.iter().try_for_each(|(timer, _)| write_timer(timer, &mut writer))?;
        self.runs.add_run(writer, 0)?;

        let mut level = 0;
        while self.runs.runs.iter().filter(|run| run.level == level).count() >= MERGED_RUNS {
            self.merge_level(level, store)?;
            level += 1;
        }
        Ok(())
    }

    /// Replaces the runs of one level by one run without duplicates.
    fn merge_level(&mut self, level: u32, store: &mut dyn KeyedStateStore) -> io::Result<()> {
        let mut inputs = RunQueue { runs: self.runs.runs.extract_if(.., |run| run.level == level).collect() };
        let mut writer = BufWriter::new(store.create_scratch_file()?);
        let mut previous = Vec::new();
        while let Some(run) = inputs.earliest() {
            if run.head != previous {
                write_timer(&run.head, &mut writer)?;
                previous.clone_from(&run.head);
            }
            inputs.advance()?;
        }
        self.runs.add_run(writer, level + 1)
    }
}

type RunWriter = BufWriter<Box<dyn ScratchFile>>;

fn write_timer(timer: &[u8], writer: &mut RunWriter) -> io::Result<()> {
    writer.write_all(&(timer.len() as u32).to_le_bytes())?;
    writer.write_all(timer)
}

/// The unread timers of one sorted file.
struct TimerRun {
    /// The earliest timer.
    head: Vec<u8>,
    head_due_ms: i64,
    reader: BufReader<Box<dyn ScratchFile>>,
    /// How often its timers have been merged.
    level: u32,
}

impl TimerRun {
    /// Reads the next timer into `head`. Returns false at the end.
    fn read_next_timer(&mut self) -> io::Result<bool> {
        if self.reader.fill_buf()?.is_empty() {
            return Ok(false);
        }

        let mut length = [0; size_of::<u32>()];
        self.reader.read_exact(&mut length)?;
        self.head.resize(u32::from_le_bytes(length) as usize, 0);
        self.reader.read_exact(&mut self.head)?;

        let due_time = self.head.first_chunk().ok_or(io::ErrorKind::InvalidData)?;
        self.head_due_ms = (u64::from_be_bytes(*due_time) ^ SIGN_BIT) as i64;
        Ok(true)
    }
}

/// Reads several runs in the order of their timers.
#[derive(Default)]
struct RunQueue {
    /// Sorted by their heads, the earliest last.
    runs: Vec<TimerRun>,
}

impl RunQueue {
    fn earliest(&self) -> Option<&TimerRun> {
        self.runs.last()
    }

    fn add_run(&mut self, writer: RunWriter, level: u32) -> io::Result<()> {
        let mut file = writer.into_inner().map_err(io::IntoInnerError::into_error)?;
        let buffer_bytes = file.stream_position()?.min(READ_BUFFER_BYTES as u64) as usize;
        file.rewind()?;

        let reader = BufReader::with_capacity(buffer_bytes, file);
        self.runs.push(TimerRun { head: Vec::new(), head_due_ms: i64::MIN, reader, level });
        self.advance()
    }

    /// Removes the earliest timer, and its run if that ends.
    fn advance(&mut self) -> io::Result<()> {
        if let Some(mut run) = self.runs.pop()
            && run.read_next_timer()?
        {
            let position =
                self.runs.partition_point(|other| (other.head_due_ms, &other.head) >= (run.head_due_ms, &run.head));
            self.runs.insert(position, run);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operator::testing::MapStore;
    use crate::state::StateStoreKind;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    use std::collections::BTreeSet;

    #[test]
    fn full_disk_fails_the_flush() {
        // The smaller run fits in the write buffer, so only its last write fails.
        for count in [300, 3_000] {
            let mut store = MapStore { is_disk_full: true, ..MapStore::new(StateStoreKind::Disk) };
            let mut timers = SpilledTimers::default();
            (0..count).for_each(|due_ms| timers.push(due_ms, |out| out.push(1)));
            assert_eq!(timers.flush(&mut store).unwrap_err().code, crate::error::ErrorCode::Unavailable);
        }
    }

    #[test]
    fn timers_come_back_in_time_order_from_few_runs() {
        let mut random = SmallRng::seed_from_u64(1);
        let mut store = MapStore::new(StateStoreKind::Disk);
        let mut timers = SpilledTimers::default();
        let mut expected: BTreeSet<(i64, Box<[u8]>)> = BTreeSet::new();
        for now_ms in (-400..400).chain([10_000]) {
            for _ in 0..random.random_range(0..30) {
                let due_ms = now_ms + random.random_range(-2..900);
                let key = vec![random.random_range(0..3); random.random_range(0..20)];
                timers.push(due_ms, |out| out.extend_from_slice(&key));
                expected.insert((due_ms, key.into()));
            }
            timers.flush(&mut store).unwrap();
            assert_eq!(timers.earliest_ms(), expected.first().map(|(due_ms, _)| *due_ms));
            assert!(timers.runs.runs.len() < 3 * MERGED_RUNS);

            let later = expected.split_off(&(now_ms + 1, Box::default()));
            let due_keys: BTreeSet<_> =
                std::mem::replace(&mut expected, later).into_iter().map(|(_, key)| key).collect();
            assert_eq!(timers.take_due_keys(now_ms, usize::MAX).unwrap(), Vec::from_iter(due_keys));
        }
    }
}
