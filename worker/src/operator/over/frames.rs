//! The frames of an OVER window. Aggregates with the same frame are computed together. A bounded frame retracts rows as
//! they exit it; an unbounded frame only adds rows.
//!
//! A frame slides across a key's "due" rows, those that are ready to be emitted, in steps. With `ROWS 2 PRECEDING`, the
//! step to row 5 adds row 5 and retracts row 2. Rows are addressed by their index among the key's retained rows, and a
//! key by its index in the accumulators, its group. `frame.preceding` counts rows for ROWS and milliseconds for RANGE,
//! and is None for UNBOUNDED PRECEDING.

use super::truncated_state_error;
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
    pub accumulators: GroupAccumulators,

    /// For each key, the index of its first buffered row that is inside the OVER frame.
    frame_starts: Vec<usize>,
    /// The sequence number for the next row. Rows are numbered so that order-dependent aggregates can be restored in
    /// order.
    next_sequence: u64,
}

/// The rows that enter and exit an OVER frame when it moves to the next row, or to the next group of rows with equal
/// times.
pub struct OverFrameStep {
    pub group: u32,
    /// The sequence number of this step among the steps that move one key's OVER frame, which must be applied in order.
    pub number: u32,
    pub entering: Range<usize>,
    exiting: Range<usize>,
    /// The number of the key's retained rows that were emitted earlier.
    emitted_rows: usize,
    /// The number of other keys' due rows that precede this key's.
    due_row_offset: usize,
}

impl OverFrameStep {
    /// The indexes of the key's rows that enter (1) or exit (-1) the frame.
    pub fn iter_row_changes(&self) -> impl Iterator<Item = (usize, i8)> {
        let additions = self.entering.clone().map(|row| (row, 1));
        let retractions = self.exiting.clone().map(|row| (row, -1));
        additions.chain(retractions)
    }

    /// A row's index among all rows being emitted, grouped by key. None if it was emitted earlier.
    pub fn index_among_due_rows(&self, row: usize) -> Option<usize> {
        Some(self.due_row_offset + row.checked_sub(self.emitted_rows)?)
    }
}

/// The aggregate calls that have the same frame, and their indexes in the plan.
struct FrameCalls {
    frame: OverFrame,
    calls: Vec<usize>,
    aggregates: Vec<AggregateCall>,
}

impl FrameState {
    /// Groups the calls by frame. In processing time, rows have no peers: as in Flink, each result is computed before
    /// the next row is processed.
    pub fn create_per_distinct_frame(calls: &[OverCall], is_processing_time: bool) -> Result<Vec<FrameState>> {
        let mut frames: Vec<FrameCalls> = Vec::new();
        for (call_index, call) in calls.iter().enumerate() {
            let OverCall::Framed(call) = call else { continue };
            let index = frames.iter().position(|existing| existing.frame == call.frame).unwrap_or(frames.len());
            if index == frames.len() {
                frames.push(FrameCalls { frame: call.frame, calls: Vec::new(), aggregates: Vec::new() });
            }
            frames[index].calls.push(call_index);
            frames[index].aggregates.push(call.aggregate.clone());
        }

        frames.into_iter().map(|frame_calls| FrameState::new(frame_calls, is_processing_time)).collect()
    }

    fn new(frame_calls: FrameCalls, is_processing_time: bool) -> Result<FrameState> {
        let FrameCalls { mut frame, calls, aggregates } = frame_calls;
        // Without peers (rows of equal time), these RANGE frames are the same as ROWS frames.
        if is_processing_time && frame.preceding.is_none_or(|ms| ms == 0) {
            frame.unit = FrameUnit::Rows;
        }

        let retracts_rows = frame.preceding.is_some();
        let accumulators = GroupAccumulators::new(&aggregates, retracts_rows)?;
        let columns = GroupAccumulators::list_input_columns(&aggregates);
        Ok(FrameState { frame, calls, columns, accumulators, frame_starts: Vec::new(), next_sequence: 0 })
    }

    pub fn is_bounded(&self) -> bool {
        self.frame.preceding.is_some()
    }

    /// How far back the frame reaches, if it is bounded and has this unit.
    pub fn preceding_in(&self, unit: FrameUnit) -> Option<u64> {
        self.frame.preceding.filter(|_| self.frame.unit == unit)
    }

    pub fn unit(&self) -> FrameUnit {
        self.frame.unit
    }

    pub fn resize(&mut self, groups: usize) {
        self.accumulators.resize(groups);
        if self.frame_starts.len() < groups {
            self.frame_starts.resize(groups, 0);
        }
    }

    /// Appends the steps that move a key's OVER frame across its due rows, which are preceded by `due_row_offset` rows
    /// of other keys.
    pub fn append_slide_steps(
        &mut self,
        group: u32,
        due_rows: Range<usize>,
        due_row_offset: usize,
        time_of_row: impl Fn(usize) -> i64,
        steps: &mut Vec<OverFrameStep>,
    ) {
        let frame_start = &mut self.frame_starts[group as usize];
        let mut number = 0;
        let mut current_row = due_rows.start;

        while current_row < due_rows.end {
            let time_ms = time_of_row(current_row);
            let frame_end = match self.frame.unit {
                FrameUnit::Rows => current_row + 1,
                // Rows of equal time have equal results.
                FrameUnit::Range => {
                    (current_row + 1..due_rows.end).find(|row| time_of_row(*row) != time_ms).unwrap_or(due_rows.end)
                }
            };

            let previous_start = *frame_start;
            *frame_start = match (self.frame.unit, self.frame.preceding) {
                (_, None) => previous_start,
                (FrameUnit::Rows, Some(rows)) => previous_start.max(current_row.saturating_sub(rows as usize)),
                (FrameUnit::Range, Some(ms)) => {
                    let earliest_ms = time_ms.saturating_sub_unsigned(ms);
                    (previous_start..current_row).find(|row| time_of_row(*row) >= earliest_ms).unwrap_or(current_row)
                }
            };

            steps.push(OverFrameStep {
                group,
                number,
                entering: current_row..frame_end,
                exiting: previous_start..*frame_start,
                emitted_rows: due_rows.start,
                due_row_offset,
            });
            number += 1;
            current_row = frame_end;
        }
    }

    /// Adds (sign 1) or retracts (sign -1) each row in its group. An unbounded frame only adds, and ignores `signs`.
    pub fn update_accumulators(&mut self, groups: &[u32], columns: &[ArrayRef], signs: &[i8]) -> Result<()> {
        let signs = if self.is_bounded() { Some(signs) } else { None };
        let first_sequence = self.next_sequence;
        self.next_sequence += groups.len() as u64;
        self.accumulators.update(groups, columns, signs, first_sequence, RowSelection::All(groups.len()))
    }

    /// Returns one result column per call.
    pub fn build_results(&self, groups: &[u32], fractions: Option<&PercentileFractions>) -> Result<Vec<ArrayRef>> {
        self.accumulators.build_results_for_percentiles(groups, fractions.unwrap_or(&PercentileFractions::default()))
    }

    /// The index of the key's first row that the OVER frame still needs. None for an unbounded frame, which needs no
    /// rows.
    pub fn first_needed_row(&self, group: u32) -> Option<usize> {
        if self.is_bounded() { Some(self.frame_starts[group as usize]) } else { None }
    }

    /// Adjusts the frame start after the key's oldest rows were dropped.
    pub fn shift_frame_start(&mut self, group: u32, dropped_rows: usize) {
        let frame_start = &mut self.frame_starts[group as usize];
        *frame_start = frame_start.saturating_sub(dropped_rows);
    }

    /// Moves a key's OVER frame so that it ends at the last emitted row. `times` are those of the emitted rows. Returns
    /// the index of the first row inside the frame.
    pub fn restore_frame_start(&mut self, group: u32, times: &[i64]) -> usize {
        let frame_start = match (self.frame.unit, self.frame.preceding, times.last()) {
            (_, None, _) | (_, _, None) => times.len(),
            // The frame holds the preceding rows and the current one.
            (FrameUnit::Rows, Some(rows), _) => times.len().saturating_sub(rows as usize + 1),
            (FrameUnit::Range, Some(ms), Some(last_ms)) => {
                let earliest_ms = last_ms.saturating_sub_unsigned(ms);
                times.partition_point(|time| *time < earliest_ms)
            }
        };
        self.frame_starts[group as usize] = frame_start;
        frame_start
    }

    /// Rebuilds a bounded frame's accumulators from its rows. `columns` hold the key's rows with these indexes,
    /// which end with the last emitted row.
    pub fn rebuild_accumulators(&mut self, group: u32, columns: &[ArrayRef], rows: Range<usize>) -> Result<()> {
        let Some(frame_start) = self.first_needed_row(group) else { return Ok(()) };

        let offset = frame_start - rows.start;
        let row_count = rows.end - frame_start;
        let frame_columns: Vec<ArrayRef> = columns.iter().map(|column| column.slice(offset, row_count)).collect();
        self.update_accumulators(&vec![group; row_count], &frame_columns, &vec![1; row_count])
    }

    /// Encodes a key's accumulators if the OVER frame is unbounded, because they cannot be rebuilt from stored rows.
    pub fn encode_accumulators(&self, group: u32, out: &mut Vec<u8>) {
        if self.is_bounded() {
            return;
        }

        // Reserve a u32 length prefix, and fill it in once the length is known.
        let length_offset = out.len();
        out.extend_from_slice(&[0; 4]);
        self.accumulators.encode_group(group, out);

        let length = (out.len() - length_offset - 4) as u32;
        out[length_offset..length_offset + 4].copy_from_slice(&length.to_le_bytes());
    }

    /// Loads what [`Self::encode_accumulators`] wrote. Values of earlier releases also have accumulators for bounded
    /// frames, which are skipped.
    pub fn load_accumulators(&mut self, group: u32, has_bounded_accumulators: bool, value: &mut &[u8]) -> Result<()> {
        let Some(mut encoded) = self.read_accumulator_bytes(has_bounded_accumulators, value)? else { return Ok(()) };
        if encoded.is_empty() || self.is_bounded() {
            return Ok(());
        }

        self.merge_encoded_accumulators(group, &mut encoded)
    }

    /// Encodes a bounded frame's start and accumulators, for a key whose rows are too many to rebuild them from.
    pub fn encode_bounded_state(&self, group: u32, out: &mut Vec<u8>) {
        if let Some(frame_start) = self.first_needed_row(group) {
            out.extend_from_slice(&(frame_start as u32).to_le_bytes());
            self.accumulators.encode_group(group, out);
        }
    }

    /// Loads what [`Self::encode_bounded_state`] wrote.
    pub fn load_bounded_state(&mut self, group: u32, value: &mut &[u8]) -> Result<()> {
        if !self.is_bounded() {
            return Ok(());
        }

        self.frame_starts[group as usize] = value.try_get_u32_le().map_err(|_| truncated_state_error())? as usize;
        self.merge_encoded_accumulators(group, value)
    }

    fn merge_encoded_accumulators(&mut self, group: u32, encoded: &mut &[u8]) -> Result<()> {
        let max_sequence = self.accumulators.merge_encoded_state(group, encoded)?;
        self.next_sequence = self.next_sequence.max(max_sequence + 1);
        Ok(())
    }

    /// Skips the bytes that [`Self::encode_accumulators`] wrote.
    pub fn skip_encoded_accumulators(&self, has_bounded_accumulators: bool, value: &mut &[u8]) -> Result<()> {
        self.read_accumulator_bytes(has_bounded_accumulators, value).map(drop)
    }

    fn read_accumulator_bytes<'a>(
        &self,
        has_bounded_accumulators: bool,
        value: &mut &'a [u8],
    ) -> Result<Option<&'a [u8]>> {
        if self.is_bounded() && !has_bounded_accumulators {
            return Ok(None);
        }
        let length = value.try_get_u32_le().map_err(|_| truncated_state_error())? as usize;
        value.split_off(..length).map(Some).ok_or_else(truncated_state_error)
    }

    pub fn reset(&mut self, group: u32) {
        self.accumulators.reset(group);
        self.frame_starts[group as usize] = 0;
    }

    pub fn memory_bytes(&self) -> usize {
        self.accumulators.memory_bytes() + self.frame_starts.capacity() * size_of::<usize>()
    }
}
