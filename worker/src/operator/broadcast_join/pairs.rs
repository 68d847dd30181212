//! Filters the candidate pairs of a broadcast join, and emits the matches and the unmatched stream rows.

use crate::error::Result;
use crate::expr::{CompiledExpr, EvalContext};
use crate::operator::batches::gather_rows;
use crate::operator::{FailedRows, OperatorContext};
use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, RecordBatch, UInt32Array, new_null_array};
use arrow_schema::SchemaRef;
use std::ops::Range;

/// The pairs of a stream row and a table row that wait for the join condition to be evaluated.
#[derive(Default)]
pub(super) struct CandidatePairs {
    pub(super) stream_rows: Vec<u32>,
    pub(super) table_rows: Vec<u32>,
    /// The size of all these rows.
    pub(super) bytes: usize,
}

/// Builds the output for one batch of the stream.
pub(super) struct PairEmitter<'a> {
    pub(super) output: &'a SchemaRef,
    pub(super) filter: &'a mut Option<CompiledExpr>,
    /// If set, a pair for which the filter raises an error goes to an error table instead of failing the job.
    pub(super) failed_rows: &'a mut Option<FailedRows>,
    pub(super) batch: &'a RecordBatch,
    pub(super) table_columns: &'a [ArrayRef],
    /// For each row of the batch, whether a pair with it has been emitted.
    pub(super) has_match: Vec<bool>,
}

impl PairEmitter<'_> {
    /// Emits the pairs that satisfy the filter.
    pub(super) fn emit_matching_pairs(
        &mut self,
        pairs: CandidatePairs,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        if pairs.stream_rows.is_empty() {
            return Ok(());
        }

        let stream_rows = UInt32Array::from(pairs.stream_rows);
        let table_rows = UInt32Array::from(pairs.table_rows);
        let mut columns = gather_rows(self.batch.columns(), &stream_rows, "cannot select the rows of a join")?;
        columns.extend(gather_rows(self.table_columns, &table_rows, "cannot select the rows of a join")?);

        let matching = self.filter_pairs(&columns, stream_rows.len(), context)?;
        for pair in &matching {
            self.has_match[stream_rows.value(*pair as usize) as usize] = true;
        }

        if matching.len() < stream_rows.len() {
            columns = gather_rows(&columns, &UInt32Array::from(matching), "cannot select the rows of a join")?;
        }
        context.emit(self.output, columns, "cannot build the output of a broadcast join")
    }

    /// Returns the indexes of the pairs that satisfy the filter.
    fn filter_pairs(
        &mut self,
        pair_columns: &[ArrayRef],
        pair_count: usize,
        context: &mut OperatorContext<'_>,
    ) -> Result<Vec<u32>> {
        let Some(filter) = self.filter.as_mut() else { return Ok((0..pair_count as u32).collect()) };

        let eval_context = EvalContext::at(context.now_ms);
        let mut matching = Vec::with_capacity(pair_count);
        let mut filter_range = |pairs: Range<usize>| {
            let columns: Vec<ArrayRef> =
                pair_columns.iter().map(|column| column.slice(pairs.start, pairs.len())).collect();
            let passes = filter.evaluate_columns(&columns, pairs.len(), &eval_context)?;
            matching.extend(
                pairs.zip(passes.as_boolean()).filter(|(_, passes)| *passes == Some(true)).map(|(pair, _)| pair as u32),
            );
            Ok(())
        };

        match self.failed_rows.as_mut() {
            Some(failed_rows) => {
                failed_rows.evaluate_skipping_failures(pair_columns, 0..pair_count, &mut filter_range)?;
                failed_rows.emit_to_error_output(context)?;
            }
            None => filter_range(0..pair_count)?,
        }
        Ok(matching)
    }

    /// Emits the batch's rows that have no match, with NULLs for the table's columns.
    pub(super) fn emit_unmatched_rows(&self, context: &mut OperatorContext<'_>) -> Result<()> {
        if !self.has_match.contains(&false) {
            return Ok(());
        }

        let all_rows = 0..self.batch.num_rows() as u32;
        let unmatched = UInt32Array::from_iter_values(all_rows.filter(|row| !self.has_match[*row as usize]));
        let mut columns = gather_rows(self.batch.columns(), &unmatched, "cannot select the rows of a join")?;
        columns.extend(self.table_columns.iter().map(|column| new_null_array(column.data_type(), unmatched.len())));
        context.emit(self.output, columns, "cannot build the output of a broadcast join")
    }
}
