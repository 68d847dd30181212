//! Matches the rows of a regular join and produces its output: joined pairs and null-padded rows.
//!
//! A pair is a row of the incoming batch and a stored row of the other input. In outer, semi and anti joins, a stored
//! row counts its matches, because its own result changes when it gets its first match or loses its last.

use super::side::JoinRowPosition;
use super::{JoinCandidates, JoinInputBatch, LEFT, RIGHT, RegularJoinOperator, opposite_input};
use crate::error::{ErrorContext, Result};
use crate::expr::EvalContext;
use crate::frame::BATCH_ROWS;
use crate::keys::NO_GROUP;
use crate::operator::OperatorContext;
use crate::operator::batches::{gather_rows, null_padding_indexes};
use arrow_array::{Array, ArrayRef, Int8Array, RecordBatch, UInt32Array, new_null_array};
use ef_proto::plan::JoinKind;
use ef_proto::schema::RowKind;
use std::ops::Range;
use std::sync::Arc;

/// An output row of the join, to be inserted or retracted.
pub struct JoinOutputChange {
    kind: RowKind,
    /// The index of the row in the input batch. None if the output has only the stored row.
    batch_row: Option<u32>,
    /// The position of the matching row in the other input's state. None if the output has only the batch row.
    stored_row: Option<JoinRowPosition>,
}

impl RegularJoinOperator {
    /// Joins these rows of a batch with the other input's rows in memory, emits the result, and sets their match
    /// counts.
    pub(super) fn probe_loaded_lists(
        &mut self,
        batch: &JoinInputBatch,
        rows: Range<usize>,
        match_counts: &mut [u32],
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let other_input = opposite_input(batch.input);
        let cutoff_s = self.ttl_cutoffs_s()[other_input];
        let end_row = rows.end as u32;
        let mut changes = Vec::new();

        let mut next_row = rows.start as u32;
        while next_row < end_row {
            // Take rows until their candidates fill a batch.
            let first_row = next_row;
            let mut candidates = JoinCandidates::new();
            while candidates.len() < BATCH_ROWS && next_row < end_row {
                self.append_candidates(batch, next_row, cutoff_s, &mut candidates);
                next_row += 1;
            }

            let matches = self.filter_candidates(batch, candidates)?;
            // The matches are ordered by batch row, so each row's are at the front of those that remain.
            let mut remaining = &matches[..];
            for row in first_row..next_row {
                let match_count = remaining.iter().take_while(|(batch_row, _)| *batch_row <= row).count();
                let (row_matches, later_matches) = remaining.split_at(match_count);
                match_counts[row as usize] = match_count as u32;
                self.append_change_of_batch_row(batch, row, match_count > 0, &mut changes);
                self.append_changes_of_matches(batch, row, row_matches, &mut changes);
                remaining = later_matches;
            }
            self.flush_output_changes(batch, &mut changes, context)?;
        }
        Ok(())
    }

    /// Pairs a batch row with the other input's unexpired rows of the same key.
    #[inline]
    pub(super) fn append_candidates(
        &self,
        batch: &JoinInputBatch,
        row: u32,
        cutoff_s: u32,
        candidates: &mut JoinCandidates,
    ) {
        let slot = batch.slots[row as usize];
        // A NULL key matches nothing.
        if slot == NO_GROUP {
            return;
        }

        for (stored, index) in self.sides[opposite_input(batch.input)].rows_for_key(slot).iter().zip(0u32..) {
            if stored.arrival_s >= cutoff_s {
                candidates.push((row, (slot, index)));
            }
        }
    }

    /// Whether unmatched rows of this input are emitted.
    fn emits_unmatched_rows(&self, input: usize) -> bool {
        match self.kind {
            JoinKind::Left => input == LEFT,
            JoinKind::Right => input == RIGHT,
            JoinKind::Full => true,
            JoinKind::Inner | JoinKind::Semi | JoinKind::Anti => false,
        }
    }

    fn is_semi_or_anti(&self) -> bool {
        matches!(self.kind, JoinKind::Semi | JoinKind::Anti)
    }

    /// Returns the pairs that satisfy the join filter.
    pub(super) fn filter_candidates(
        &mut self,
        batch: &JoinInputBatch,
        candidates: JoinCandidates,
    ) -> Result<JoinCandidates> {
        let Some(filter) = &mut self.filter else { return Ok(candidates) };

        let mut matches = Vec::with_capacity(candidates.len());
        for chunk in candidates.chunks(BATCH_ROWS) {
            let batch_rows = UInt32Array::from_iter_values(chunk.iter().map(|(row, _)| *row));
            let batch_columns = gather_rows(batch.rows.columns(), &batch_rows, "cannot select the rows of a join")?;
            let stored_columns =
                self.sides[opposite_input(batch.input)].decode_rows(chunk.iter().map(|(_, position)| *position))?;
            let left_and_right =
                if batch.input == LEFT { [batch_columns, stored_columns] } else { [stored_columns, batch_columns] };
            let pairs = RecordBatch::try_new(self.pair_schema.clone(), left_and_right.concat())
                .internal(|| "cannot build the row pairs of a join".into())?;

            let passes = filter.passes(&pairs, &EvalContext::at(self.now_ms))?;
            for (index, candidate) in chunk.iter().enumerate() {
                if passes.is_valid(index) && passes.value(index) {
                    matches.push(*candidate);
                }
            }
        }
        Ok(matches)
    }

    /// Appends the result that a batch row has by itself, if any. Such a row is in no output pair.
    #[inline]
    pub(super) fn append_change_of_batch_row(
        &self,
        batch: &JoinInputBatch,
        row: u32,
        has_match: bool,
        changes: &mut Vec<JoinOutputChange>,
    ) {
        let is_emitted = match self.kind {
            JoinKind::Semi => has_match && batch.input == LEFT,
            JoinKind::Anti => !has_match && batch.input == LEFT,
            _ => !has_match && self.emits_unmatched_rows(batch.input),
        };
        if is_emitted {
            let kind = if batch.is_retraction[row as usize] { RowKind::Delete } else { RowKind::Insert };
            changes.push(JoinOutputChange { kind, batch_row: Some(row), stored_row: None });
        }
    }

    /// Appends the output changes for matches of one batch row, and updates their match counts.
    #[inline]
    pub(super) fn append_changes_of_matches(
        &mut self,
        batch: &JoinInputBatch,
        row: u32,
        matches: &[(u32, JoinRowPosition)],
        changes: &mut Vec<JoinOutputChange>,
    ) {
        let input = batch.input;
        let is_retraction = batch.is_retraction[row as usize];
        let kind = if is_retraction { RowKind::Delete } else { RowKind::Insert };

        // Semi and anti joins emit a left row by itself, and at most once.
        if self.is_semi_or_anti() && input == LEFT {
            return;
        }

        let counts_matches = self.is_semi_or_anti() || self.emits_unmatched_rows(opposite_input(input));
        for &(_, position) in matches {
            let pair = JoinOutputChange { kind, batch_row: Some(row), stored_row: Some(position) };
            if counts_matches {
                let is_only_match = self.update_match_count(opposite_input(input), position, is_retraction);
                self.append_counted_match(pair, is_only_match, changes);
            } else {
                changes.push(pair);
            }
        }
    }

    /// Counts a stored row's new or retracted match. Returns whether the row has no other match.
    #[inline]
    fn update_match_count(&mut self, input: usize, position: JoinRowPosition, is_retraction: bool) -> bool {
        let (slot, row_index) = position;
        let old_count = self.sides[input].rows_for_key(slot)[row_index as usize].match_count;
        let new_count = if is_retraction { old_count.saturating_sub(1) } else { old_count + 1 };
        self.sides[input].set_match_count(position, new_count);
        if is_retraction { new_count == 0 } else { old_count == 0 }
    }

    /// Appends the changes for a pair whose stored row also has a result of its own.
    #[inline]
    fn append_counted_match(&self, pair: JoinOutputChange, is_only_match: bool, changes: &mut Vec<JoinOutputChange>) {
        let is_retraction = pair.kind == RowKind::Delete;
        let opposite_kind = if is_retraction { RowKind::Insert } else { RowKind::Delete };
        let unmatched_row = JoinOutputChange { kind: opposite_kind, batch_row: None, stored_row: pair.stored_row };

        match self.kind {
            // A semi join's left row appears and disappears with its only match; an anti join's does the opposite.
            JoinKind::Semi if is_only_match => changes.push(JoinOutputChange { batch_row: None, ..pair }),
            JoinKind::Anti if is_only_match => changes.push(unmatched_row),
            JoinKind::Semi | JoinKind::Anti => {}
            // An outer join's null-padded row returns after its last match, and is retracted before its first.
            _ if is_only_match && is_retraction => changes.extend([pair, unmatched_row]),
            _ if is_only_match => changes.extend([unmatched_row, pair]),
            _ => changes.push(pair),
        }
    }

    pub(super) fn flush_output_changes(
        &self,
        batch: &JoinInputBatch,
        changes: &mut Vec<JoinOutputChange>,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        for chunk in changes.chunks(BATCH_ROWS) {
            let mut columns = self.build_side_columns(LEFT, batch, chunk)?;
            if !self.is_semi_or_anti() {
                columns.extend(self.build_side_columns(RIGHT, batch, chunk)?);
            }
            if self.emits_changelog {
                columns.push(Arc::new(Int8Array::from_iter_values(chunk.iter().map(|change| change.kind as i8))));
            }
            context.emit(&self.output, columns, "cannot build the output of a join")?;
        }

        changes.clear();
        Ok(())
    }

    /// Returns the output columns that come from one input, with NULLs where a change has no row of it.
    fn build_side_columns(
        &self,
        input: usize,
        batch: &JoinInputBatch,
        changes: &[JoinOutputChange],
    ) -> Result<Vec<ArrayRef>> {
        if input == batch.input {
            let batch_rows: UInt32Array = changes.iter().map(|change| change.batch_row).collect();
            return gather_rows(batch.rows.columns(), &batch_rows, "cannot select the rows of a join");
        }

        let side = &self.sides[input];
        let columns = side.decode_rows(changes.iter().filter_map(|change| change.stored_row))?;
        let has_no_stored_rows = columns.first().is_some_and(|column| column.is_empty());
        if has_no_stored_rows {
            return Ok(side
                .schema
                .fields()
                .iter()
                .map(|field| new_null_array(field.data_type(), changes.len()))
                .collect());
        }
        if changes.iter().all(|change| change.stored_row.is_some()) {
            return Ok(columns);
        }

        let padded_rows = null_padding_indexes(changes.iter().map(|change| change.stored_row.is_some()));
        gather_rows(&columns, &padded_rows, "cannot read the rows of a join")
    }
}
