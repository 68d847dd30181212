//! The frames of an OVER window. Aggregates with the same frame are computed together. A bounded frame retracts rows as
//! they exit it; an unbounded frame only adds rows.

use super::damaged;
use crate::error::Result;
use crate::keys::RowSelection;
use crate::operator::accumulate::GroupAccumulators;
use crate::operator::percentiles::PercentileFractions;
use arrow_array::ArrayRef;
use bytes::Buf;
use ef_proto::plan::{AggregateCall, FrameUnit, OverCall, OverFrame};
use std::ops::Range;

/// The accumulators and per-key position of one OVER frame, shared by all aggregates that use that frame.
pub struct FrameState {
    frame: OverFrame,
    /// The indexes, among the plan's aggregate calls, of those that use this OVER frame.
    pub calls: Vec<usize>,
    /// The input columns that the aggregates read.
    pub columns: Vec<usize>,
    accumulators: GroupAccumulators,

    /// For each key, the index of its first buffered row that is inside the OVER frame.
    first: Vec<usize>,
    /// The sequence number for the next row. Rows are numbered so that order-dependent aggregates can be restored in order.
    arrived: u64,
}

/// The rows that enter and exit an OVER frame when it moves to the next row, or to the next group of rows with equal times.
pub struct OverFrameStep {
    pub group: u32,
    /// The sequence number of this step among the steps that move one key's OVER frame, which must be applied in order.
    pub number: u32,
    pub adds: Range<usize>,
    gone: Range<usize>,
    /// Among the key's buffered rows, the index of the first that is being emitted. The next field is the number of
    /// other keys' rows that precede it in the output.
    pub left: usize,
    before: usize,
}

impl OverFrameStep {
    /// The indexes of the key's rows that enter (1) or exit (-1) the frame.
    pub fn changes(&self) -> impl Iterator<Item = (usize, i8)> {
        let gone = self.gone.clone().map(|row| (row, -1));
        self.adds.clone().map(|row| (row, 1)).chain(gone)
    }

    /// A row's index among all rows being emitted, grouped by key. None if it was emitted earlier.
    pub fn leaving(&self, row: usize) -> Option<usize> {
        Some(self.before + row.checked_sub(self.left)?)
    }
}

impl FrameState {
    /// Groups the calls by frame. `row_by_row` is set for processing time, where rows have no peers: as in Flink, each
    /// result is computed before the next row is processed.
    pub fn of(calls: &[OverCall], row_by_row: bool) -> Result<Vec<FrameState>> {
        let mut frames: Vec<(OverFrame, Vec<usize>, Vec<AggregateCall>)> = Vec::new();
        for (number, call) in calls.iter().enumerate() {
            let OverCall::Framed(call) = call else { continue };
            let at = frames.iter().position(|(frame, ..)| *frame == call.frame).unwrap_or_else(|| {
                frames.push((call.frame, Vec::new(), Vec::new()));
                frames.len() - 1
            });
            frames[at].1.push(number);
            frames[at].2.push(call.aggregate.clone());
        }

        let state = |(mut frame, calls, aggregates): (OverFrame, Vec<usize>, Vec<AggregateCall>)| {
            if row_by_row && frame.preceding.is_none_or(|ms| ms == 0) {
                frame.unit = FrameUnit::Rows;
            }
            let accumulators = GroupAccumulators::new(&aggregates, frame.preceding.is_some())?;
            let columns = GroupAccumulators::columns(&aggregates);

            Ok(FrameState { frame, calls, columns, accumulators, first: Vec::new(), arrived: 0 })
        };
        frames.into_iter().map(state).collect()
    }

    pub fn unit(&self) -> FrameUnit {
        self.frame.unit
    }

    pub fn resize(&mut self, groups: usize) {
        self.accumulators.resize(groups);
        if self.first.len() < groups {
            self.first.resize(groups, 0);
        }
    }

    /// Appends the steps that move a key's OVER frame across these rows, which are preceded by `before` rows of other keys.
    pub fn steps(
        &mut self,
        group: u32,
        rows: Range<usize>,
        before: usize,
        time_ms: impl Fn(usize) -> i64,
        steps: &mut Vec<OverFrameStep>,
    ) {
        let first = &mut self.first[group as usize];
        let mut number = 0;
        let mut at = rows.start;
        let left = rows.start;

        while at < rows.end {
            let time = time_ms(at);
            let end = match self.frame.unit {
                FrameUnit::Rows => at + 1,
                // Rows of equal time have equal results.
                FrameUnit::Range => (at + 1..rows.end).find(|row| time_ms(*row) != time).unwrap_or(rows.end),
            };
            let since = *first;

            match (self.frame.unit, self.frame.preceding) {
                (_, None) => {}
                (FrameUnit::Rows, Some(rows)) => *first = since.max(at.saturating_sub(rows as usize)),
                (FrameUnit::Range, Some(ms)) => {
                    let least = time.saturating_sub_unsigned(ms);
                    *first = (since..at).find(|row| time_ms(*row) >= least).unwrap_or(at);
                }
            }

            steps.push(OverFrameStep { group, number, adds: at..end, gone: since..*first, left, before });
            (number, at) = (number + 1, end);
        }
    }

    pub fn update(&mut self, groups: &[u32], columns: &[ArrayRef], signs: &[i8]) -> Result<()> {
        let signs = self.frame.preceding.map(|_| signs);
        let first = self.arrived;
        self.arrived += groups.len() as u64;
        self.accumulators.update(groups, columns, signs, first, RowSelection::All(groups.len()))
    }

    /// Returns one result column per call.
    pub fn finish(&self, groups: &[u32], fractions: Option<&PercentileFractions>) -> Result<Vec<ArrayRef>> {
        self.accumulators.finish_for(groups, fractions.unwrap_or(&PercentileFractions::default()))
    }

    /// The index of the key's first row that the OVER frame still needs. None for an unbounded frame, which needs no rows.
    pub fn first(&self, group: u32) -> Option<usize> {
        self.frame.preceding.map(|_| self.first[group as usize])
    }

    /// Adjusts the frame start after the key's first `rows` rows were dropped.
    pub fn forget(&mut self, group: u32, rows: usize) {
        let first = &mut self.first[group as usize];
        *first = first.saturating_sub(rows);
    }

    /// Moves a key's OVER frame so that it ends at the last emitted row. `times` are those of the emitted rows. Returns
    /// the index of the first row inside the frame.
    pub fn begin(&mut self, group: u32, times: &[i64]) -> usize {
        let first = match (self.frame.unit, self.frame.preceding, times.last()) {
            (_, None, _) | (_, _, None) => times.len(),
            (FrameUnit::Rows, Some(rows), _) => times.len().saturating_sub(rows as usize + 1),
            (FrameUnit::Range, Some(ms), Some(last)) => {
                let least = last.saturating_sub_unsigned(ms);
                times.partition_point(|time| *time < least)
            }
        };
        self.first[group as usize] = first;
        first
    }

    /// Rebuilds the accumulators from the rows inside the frame. `columns` hold the last `count` emitted rows.
    pub fn refill(&mut self, group: u32, columns: &[ArrayRef], count: usize, left: usize) -> Result<()> {
        if self.frame.preceding.is_none() {
            return Ok(());
        }
        let from = self.first[group as usize] + count - left;
        let rows = left - self.first[group as usize];
        let columns: Vec<ArrayRef> = columns.iter().map(|column| column.slice(from, rows)).collect();
        self.update(&vec![group; rows], &columns, &vec![1; rows])
    }

    /// Encodes a key's accumulators if the OVER frame is unbounded, because they cannot be rebuilt from stored rows.
    pub fn put(&self, group: u32, out: &mut Vec<u8>) {
        if self.frame.preceding.is_some() {
            return;
        }
        let at = out.len();
        out.extend_from_slice(&[0; 4]);
        self.accumulators.put(group, out);
        let length = (out.len() - at - 4) as u32;
        out[at..at + 4].copy_from_slice(&length.to_le_bytes());
    }

    /// Loads the accumulators that `put` wrote, and returns whether there were any.
    pub fn load(&mut self, group: u32, all: bool, value: &mut &[u8]) -> Result<bool> {
        let sums = self.take(all, value)?.filter(|sums| !sums.is_empty() && self.frame.preceding.is_none());
        if let Some(mut sums) = sums {
            let latest = self.accumulators.merge_bytes(group, &mut sums)?;
            self.arrived = self.arrived.max(latest + 1);
        }
        Ok(sums.is_some())
    }

    /// Skips the bytes that [`FrameState::put`] wrote.
    pub fn skip(&self, all: bool, value: &mut &[u8]) -> Result<()> {
        self.take(all, value).map(drop)
    }

    fn take<'a>(&self, all: bool, value: &mut &'a [u8]) -> Result<Option<&'a [u8]>> {
        if self.frame.preceding.is_some() && !all {
            return Ok(None);
        }
        let length = value.try_get_u32_le().map_err(|_| damaged())? as usize;
        value.split_off(..length).map(Some).ok_or_else(damaged)
    }

    pub fn reset(&mut self, group: u32) {
        self.accumulators.reset(group);
        self.first[group as usize] = 0;
    }

    pub fn memory_bytes(&self) -> usize {
        self.accumulators.memory_bytes() + self.first.capacity() * size_of::<usize>()
    }
}
