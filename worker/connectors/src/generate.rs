//! Shared code of the sources that generate test data (`datagen`, `nexmark`): which subtask generates which rows, at
//! which rate, and its position.
//!
//! Rows are numbered from 0 and assigned to subtasks in blocks of [`BLOCK`], so that row i is the same at any
//! parallelism. A position holds the assigned rows that a subtask has not generated yet. On restore, each new subtask
//! computes the same list of remaining rows from the positions of all old subtasks, and takes its share.

use super::{PollResult, Source, SourceBatch, SubtaskContext};
use crate::error::{Error, ErrorContext, Result};
use crate::frame::BATCH_ROWS;
use arrow_array::RecordBatch;
use ef_proto::compact::CompactSort;
use ef_proto::keys::hash_u64;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Size of the blocks of row numbers that are assigned round-robin to the generator's subtasks.
const BLOCK: u64 = 1024;
/// A rate-limited source generates this many milliseconds' worth of rows at once, because each batch costs as much as a
/// hundred rows.
const SLICE_MILLIS: u64 = 10;
/// Bounds the delay of a row if the clock jumps.
const WAIT_MS_MAX: u64 = 100;

/// A function that returns the current processing time, in milliseconds since the Unix epoch.
pub type ProcessingClock = Box<dyn Fn() -> i64 + Send>;

/// Generates rows from their row numbers.
pub(super) trait RowGenerator: Send {
    /// `now_ms`: the current time; `started_ms`: the time when the job first started.
    fn make(&mut self, rows: Range<u64>, started_ms: i64, now_ms: i64) -> Result<RecordBatch>;
}

/// The row numbers that one subtask of a data generator has yet to generate: the ranges in `left`, then its round-robin
/// share of the blocks from `origin` on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct AssignedRows {
    index: u32,
    parallelism: u32,
    /// The first block of row numbers that is assigned to the subtasks round-robin.
    origin: u64,
    /// The next row number to generate from this subtask's round-robin blocks.
    next: u64,
    left: Vec<Range<u64>>,
    started_ms: i64,
}

impl AssignedRows {
    fn fresh(place: &SubtaskContext) -> AssignedRows {
        AssignedRows::dealt(place.index, place.parallelism.max(1), 0, Vec::new(), place.now_ms)
    }

    fn dealt(index: u32, parallelism: u32, origin: u64, left: Vec<Range<u64>>, started_ms: i64) -> AssignedRows {
        AssignedRows { index, parallelism, origin, next: (origin + index as u64) * BLOCK, left, started_ms }
    }

    /// Takes at most `limit` consecutive row numbers below `total`. None: all rows were generated.
    fn take(&mut self, limit: u64, total: u64) -> Option<Range<u64>> {
        while let Some(range) = self.left.first_mut() {
            let end = range.end.min(total);
            let taken = range.start..end.min(range.start + limit);
            range.start = taken.end.max(taken.start);
            if range.start >= end {
                self.left.remove(0);
            }
            if !taken.is_empty() {
                return Some(taken);
            }
        }

        let start = self.next;
        if start >= total {
            return None;
        }

        // With parallelism 1 all blocks of row numbers belong to this subtask, so a range may span blocks.
        let block_end = if self.parallelism == 1 { u64::MAX } else { (start / BLOCK + 1) * BLOCK };
        let end = block_end.min(total).min(start.saturating_add(limit));
        self.next = if end == block_end { end + (self.parallelism as u64 - 1) * BLOCK } else { end };
        Some(start..end)
    }

    /// Computes this subtask's share of the rows that the checkpointed subtasks had not generated yet.
    fn restored(place: &SubtaskContext, blobs: &[Vec<u8>]) -> Result<AssignedRows> {
        let decode = |blob: &Vec<u8>| -> Result<AssignedRows> {
            serde_json::from_slice(blob)
                .corrupt(|| format!("the position of source `{}` cannot be decoded", place.table))
        };
        let mut old: Vec<AssignedRows> =
            blobs.iter().filter(|blob| !blob.is_empty()).map(decode).collect::<Result<_>>()?;
        old.compact_sort_by_key(|share| share.index);

        let Some(first) = old.first() else { return Ok(AssignedRows::fresh(place)) };
        let complete = old.len() == first.parallelism as usize
            && old.iter().enumerate().all(|(i, share)| share.index as usize == i && share.origin == first.origin);
        if !complete {
            let what = format!(
                "source `{}`: the checkpoint has {} positions, which do not form a complete set for {} subtasks",
                place.table,
                old.len(),
                first.parallelism
            );
            return Err(Error::corrupt(what));
        }

        let started_ms = old.iter().map(|share| share.started_ms).min().expect("not empty");
        if old.len() == place.parallelism as usize {
            return Ok(AssignedRows { started_ms, ..old.swap_remove(place.index as usize) });
        }

        // Find the first block of row numbers that no old subtask has begun. Blocks from there on are reassigned
        // round-robin; earlier remaining rows are listed explicitly.
        let origin = old.iter().map(|share| share.next.div_ceil(BLOCK)).max().expect("not empty");
        let mut left: Vec<Range<u64>> = Vec::new();

        for share in &old {
            left.extend(share.left.iter().cloned());
            let mut next = share.next;
            while next < origin * BLOCK {
                let end = (next / BLOCK + 1) * BLOCK;
                left.push(next..end);
                next = end + (share.parallelism as u64 - 1) * BLOCK;
            }
        }

        left.compact_sort_by_key(|range| range.start);
        let mine = left.into_iter().skip(place.index as usize).step_by(place.parallelism.max(1) as usize).collect();
        Ok(AssignedRows::dealt(place.index, place.parallelism.max(1), origin, mine, started_ms))
    }
}

/// A source of generated test data, with one partition. A [`RowGenerator`] produces the rows.
pub(super) struct GeneratorSource<R> {
    rows: R,
    share: AssignedRows,
    /// Total number of rows. None: unbounded.
    total: Option<u64>,
    /// Rows per millisecond that this subtask generates.
    pace: Option<f64>,
    paced_from: Option<i64>,
    paced: u64,
    rows_max: u64,
    clock: ProcessingClock,
    phase: Phase,
}

/// The lifecycle state of a data generator's only partition.
enum Phase {
    Unopened,
    Running,
    Closed,
    Ended,
}

impl<R: RowGenerator> GeneratorSource<R> {
    pub fn new(
        rows: R,
        total: Option<u64>,
        rows_per_second: Option<u64>,
        place: &SubtaskContext,
        blobs: &[Vec<u8>],
        clock: ProcessingClock,
    ) -> Result<GeneratorSource<R>> {
        let pace = rows_per_second.map(|rate| rate as f64 / 1000.0 / place.parallelism.max(1) as f64);
        let share = AssignedRows::restored(place, blobs)?;
        let rows_max = BATCH_ROWS as u64;
        let phase = Phase::Unopened;
        Ok(GeneratorSource { rows, share, total, pace, paced_from: None, paced: 0, rows_max, clock, phase })
    }

    /// Ok: the number of rows that are due. Err: milliseconds until one is.
    fn due(&mut self, now_ms: i64) -> std::result::Result<u64, u64> {
        let Some(pace) = self.pace else { return Ok(self.rows_max) };
        let elapsed = now_ms - *self.paced_from.get_or_insert(now_ms);
        let due = (elapsed as f64 * pace) as u64 + 1;
        if due > self.paced {
            return Ok((due - self.paced).min(self.rows_max));
        }

        let wait_ms = (self.paced as f64 / pace - elapsed as f64) as u64;
        Err(wait_ms.saturating_add(1).clamp(SLICE_MILLIS, WAIT_MS_MAX))
    }
}

impl<R: RowGenerator> Source for GeneratorSource<R> {
    fn limit_rows(&mut self, rows: usize) {
        self.rows_max = rows.min(BATCH_ROWS) as u64;
    }

    fn has_exact_waits(&self) -> bool {
        true
    }

    fn needs_clock_ticks(&self) -> bool {
        false
    }

    fn poll(&mut self, _watermarks: &[i64]) -> Result<PollResult> {
        match self.phase {
            Phase::Unopened => {
                self.phase = Phase::Running;
                return Ok(PollResult::Opened(0));
            }
            Phase::Running => {}
            Phase::Closed => {
                self.phase = Phase::Ended;
                return Ok(PollResult::End);
            }
            Phase::Ended => return Ok(PollResult::End),
        }

        let now_ms = (self.clock)();
        let limit = match self.due(now_ms) {
            Ok(limit) => limit,
            Err(wait) => return Ok(PollResult::Wait(wait)),
        };
        let Some(range) = self.share.take(limit, self.total.unwrap_or(u64::MAX)) else {
            self.phase = Phase::Closed;
            return Ok(PollResult::Closed(0));
        };

        self.paced += range.end - range.start;
        let batch = self.rows.make(range, self.share.started_ms, now_ms)?;
        Ok(PollResult::Batch(SourceBatch {
            lane: 0,
            batch,
            errors: None,
            field_errors: 0,
            field_error: None,
            bytes: 0,
        }))
    }

    fn position(&self) -> Result<Vec<u8>> {
        serde_json::to_vec(&self.share).internal(|| "a source position cannot be encoded".to_owned())
    }

    fn is_bounded(&self) -> bool {
        self.total.is_some()
    }
}

/// Random bits that depend only on the column and the row.
#[inline(always)]
pub(super) fn random(column: u64, row: u64) -> u64 {
    hash_u64(column.wrapping_add(row.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
}

/// Maps 64 random bits uniformly to `0..n`.
#[inline(always)]
pub(super) fn below(bits: u64, n: u64) -> u64 {
    ((bits as u128 * n as u128) >> 64) as u64
}

/// Maps 64 random bits uniformly to `[0, 1)`.
#[inline(always)]
pub(super) fn unit(bits: u64) -> f64 {
    (bits >> 11) as f64 * (1.0 / (1u64 << 53) as f64)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    pub fn place(index: u32, parallelism: u32) -> SubtaskContext {
        SubtaskContext { index, parallelism, now_ms: 5, ..SubtaskContext::for_table("j", "t") }
    }

    /// Every row number is generated exactly once, across restores at random points and parallelisms.
    #[test]
    fn every_row_is_made_once_at_any_parallelism_and_restore_point() {
        for seed in 0..crate::testing::count_seeds(200) {
            let mut rng = SmallRng::seed_from_u64(seed);
            let total = rng.random_range(0..40_000);
            let mut made: Vec<u64> = Vec::new();
            let mut blobs: Vec<Vec<u8>> = Vec::new();
            for round in 0..6 {
                let parallelism = rng.random_range(1..6);
                let shares =
                    (0..parallelism).map(|i| AssignedRows::restored(&place(i, parallelism), &blobs).expect("restores"));
                let mut shares: Vec<AssignedRows> = shares.collect();
                for _ in 0..rng.random_range(0..8) {
                    let share = rng.random_range(0..shares.len());
                    made.extend(shares[share].take(rng.random_range(1..3_000), total).into_iter().flatten());
                }
                if round == 5 {
                    for share in &mut shares {
                        while let Some(range) = share.take(8192, total) {
                            made.extend(range);
                        }
                    }
                }
                blobs = shares.iter().map(|share| serde_json::to_vec(share).expect("encodes")).collect();
            }
            made.retain(|row| *row < total);
            made.sort_unstable();
            assert!(made.iter().copied().eq(0..total), "seed {seed}: {} rows of {total}", made.len());
        }
    }
}
