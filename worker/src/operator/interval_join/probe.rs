//! Matches a batch of one input with the rows that an interval join has buffered for the other.
//!
//! A key's buffered rows are sorted by their expiry time (`until_ms`). A new row at time t matches those that expire
//! between t and t plus the width of the join's interval, so its candidates are one contiguous range.
//!
//! Some joins hold each match back until the row of one input (`horizon_side`) expires, to emit all rows in time order.
//! A slot is the small integer that identifies a key while its state is in memory.

use super::rows::{BufferedJoinRow, HELD_MATCHES, LEFT, opposite_side};
use super::{IntervalJoinInput, IntervalJoinOperator};
use crate::error::Result;
use crate::expr::EvalContext;
use crate::frame::BATCH_ROWS;
use crate::operator::OperatorContext;
use crate::operator::batches::gather_rows;
use crate::operator::search_from_end::{partition_point_from_end, partition_point_from_start};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, UInt32Array};
use ef_proto::plan::JoinKind;
use std::collections::VecDeque;
use std::ops::Range;

/// A pair of rows that an interval join tests for a match: a row of the input batch, and a buffered row of the other
/// input.
#[derive(Clone, Copy)]
pub(super) struct CandidateMatch {
    pub batch_row: u32,
    /// The slot of the join key.
    pub slot: u32,
    /// The buffered row's index in `probed_rows` while segments are probed, and otherwise among its key's rows.
    pub buffered_row: u32,
}

impl IntervalJoinOperator {
    /// Joins a batch with the other input's rows in memory, and marks its matched rows in `has_matched`.
    pub(super) fn probe_other_side(
        &mut self,
        input: &IntervalJoinInput<'_>,
        has_matched: &mut [bool],
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let other_side = opposite_side(input.side);
        let width_ms = self.interval_width_ms();
        // If this input lags in event time, its matches are among the other's oldest rows, so search from that end.
        let is_behind = self.newest_ms[input.side] < self.newest_ms[other_side];
        let mut candidates = Vec::new();

        for (index, (&batch_row, &slot)) in input.joinable_rows.iter().zip(input.slots).enumerate() {
            self.prefetch_upcoming_rows(
                input.slots,
                index,
                other_side,
                if is_behind { VecDeque::front } else { VecDeque::back },
            );
            let Some(time_ms) = input.times_ms[batch_row as usize] else { continue };
            let key_rows = self.state.entry(slot);
            let latest_ms = time_ms.saturating_add(width_ms);
            // The other input has no rows for this key, or even its oldest is too new.
            if key_rows.first_until_ms[other_side].is_none_or(|first_ms| first_ms > latest_ms) {
                continue;
            }

            let mut remaining = find_rows_in_interval(&key_rows.sides[other_side], time_ms, latest_ms, is_behind);
            // Collect the row's candidates, and join them whenever they fill a batch.
            while !remaining.is_empty() {
                let free_capacity = BATCH_ROWS - candidates.len();
                let chunk = remaining.start..remaining.end.min(remaining.start + free_capacity);
                remaining.start = chunk.end;
                candidates.extend(chunk.map(|row| CandidateMatch { batch_row, slot, buffered_row: row as u32 }));
                if candidates.len() == BATCH_ROWS {
                    self.join_candidates(input, &candidates, has_matched, context)?;
                    candidates.clear();
                }
            }
        }

        self.join_candidates(input, &candidates, has_matched, context)
    }

    /// Emits or holds the pairs that satisfy the join condition, and marks their batch rows in `has_matched`.
    pub(super) fn join_candidates(
        &mut self,
        input: &IntervalJoinInput<'_>,
        candidates: &[CandidateMatch],
        has_matched: &mut [bool],
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        if candidates.is_empty() {
            return Ok(());
        }

        let mut columns = self.build_pair_columns(input, candidates)?;
        let mut selected = self.find_passing_pairs(&columns, candidates.len(), context.now_ms)?;

        // Record every match, but keep only those that yield an output row.
        selected.retain(|index| self.record_match(opposite_side(input.side), candidates[*index as usize], has_matched));
        if selected.is_empty() {
            return Ok(());
        }

        let selected = UInt32Array::from(selected);
        if self.is_semi_or_anti() {
            // These joins emit only the left columns.
            columns.truncate(self.input_schemas[LEFT].fields().len());
        }
        if selected.len() < candidates.len() {
            columns = gather_rows(&columns, &selected, "cannot select the output rows of an interval join")?;
        }

        if self.horizon_side.is_none() {
            return self.emit_columns(columns, context);
        }
        let matches = selected.values().iter().map(|index| candidates[*index as usize]);
        self.hold_matches_until_horizon(input, matches, &columns)
    }

    #[inline]
    fn buffered_row(&self, side: usize, pair: CandidateMatch) -> &BufferedJoinRow {
        let row = pair.buffered_row as usize;
        if self.probed_rows.is_empty() { &self.state.entry(pair.slot).sides[side][row] } else { &self.probed_rows[row] }
    }

    /// Returns the left columns and then the right columns of these pairs.
    fn build_pair_columns(&self, input: &IntervalJoinInput<'_>, pairs: &[CandidateMatch]) -> Result<Vec<ArrayRef>> {
        let batch_rows: UInt32Array = pairs.iter().map(|pair| Some(pair.batch_row)).collect();
        let batch_columns =
            gather_rows(input.batch.columns(), &batch_rows, "cannot read the rows of an interval join")?;

        let other_side = opposite_side(input.side);
        let buffered_rows = pairs.iter().map(|pair| &*self.buffered_row(other_side, *pair).row);
        let buffered_columns = self.decode_rows(other_side, buffered_rows)?;

        let left_and_right =
            if input.side == LEFT { [batch_columns, buffered_columns] } else { [buffered_columns, batch_columns] };
        Ok(left_and_right.concat())
    }

    /// Returns the indexes of the pairs that satisfy the rest of the join condition.
    fn find_passing_pairs(&mut self, columns: &[ArrayRef], pair_count: usize, now_ms: i64) -> Result<Vec<u32>> {
        let mut selected: Vec<u32> = (0..pair_count as u32).collect();
        if let Some(filter) = &mut self.filter {
            let result = filter.evaluate_columns(columns, pair_count, &EvalContext::at(now_ms))?;
            let passes = result.as_boolean();
            selected.retain(|index| passes.is_valid(*index as usize) && passes.value(*index as usize));
        }
        Ok(selected)
    }

    /// Marks both rows of a pair as matched, and returns whether the pair yields an output row.
    #[inline]
    fn record_match(&mut self, buffered_side: usize, pair: CandidateMatch, has_matched: &mut [bool]) -> bool {
        let batch_row_had_matched = std::mem::replace(&mut has_matched[pair.batch_row as usize], true);

        // Updating the buffered row changes the state, so do it only if its flag will be read.
        if self.emits_unmatched_rows(buffered_side) {
            self.mark_buffered_row_matched(buffered_side, pair);
        }

        match self.kind {
            JoinKind::Anti => false,
            // A semi join emits a left row only on its first match.
            JoinKind::Semi if buffered_side == LEFT => self.mark_buffered_row_matched(LEFT, pair),
            JoinKind::Semi => !batch_row_had_matched,
            _ => true,
        }
    }

    /// Returns whether this is the buffered row's first match.
    #[inline]
    fn mark_buffered_row_matched(&mut self, side: usize, pair: CandidateMatch) -> bool {
        let row = pair.buffered_row as usize;
        if !self.probed_rows.is_empty() {
            return !std::mem::replace(&mut self.probed_rows[row].has_matched, true);
        }

        let is_first_match = !self.state.entry(pair.slot).sides[side][row].has_matched;
        if is_first_match {
            self.state.update_entry(pair.slot, |rows| rows.sides[side][row].has_matched = true);
        }
        is_first_match
    }

    /// Stores the output rows of these matches until their horizon has passed.
    fn hold_matches_until_horizon(
        &mut self,
        input: &IntervalJoinInput<'_>,
        matches: impl Iterator<Item = CandidateMatch>,
        output: &[ArrayRef],
    ) -> Result<()> {
        let side = input.side;
        let encoded = self.row_formats[HELD_MATCHES].encode(output, "encoding rows")?;
        let mut out_of_order = Vec::new();

        for (pair @ CandidateMatch { batch_row, slot, .. }, output_row) in matches.zip(&encoded) {
            // The horizon is the expiry time of the pair's row from `horizon_side`.
            let until_ms = match input.times_ms[batch_row as usize] {
                Some(time_ms) if self.horizon_side == Some(side) => time_ms.saturating_add(self.retention_ms[side]),
                _ => self.buffered_row(opposite_side(side), pair).until_ms,
            };
            // Only rows without `has_matched` are emitted when they expire, as this one must be.
            let held = BufferedJoinRow { until_ms, has_matched: false, row: output_row.as_ref().into() };
            if let Some(held) = self.state.update_entry(slot, |rows| rows.insert_near_end(HELD_MATCHES, held)) {
                out_of_order.push((slot, held));
            }
        }

        self.merge_out_of_order_rows(HELD_MATCHES, out_of_order);
        Ok(())
    }
}

/// Returns the indexes of the rows that expire between `earliest_ms` and `latest_ms`, both included.
#[inline]
fn find_rows_in_interval(
    rows: &VecDeque<BufferedJoinRow>,
    earliest_ms: i64,
    latest_ms: i64,
    searches_from_start: bool,
) -> Range<usize> {
    let first = if searches_from_start {
        partition_point_from_start(rows.len(), |index| rows[index].until_ms < earliest_ms)
    } else {
        partition_point_from_end(rows.len(), |index| rows[index].until_ms < earliest_ms)
    };
    let count = partition_point_from_start(rows.len() - first, |index| rows[first + index].until_ms <= latest_ms);
    first..first + count
}
