//! Shrinks the state of MIN and MAX with retractions, which normally keep every value. For a segment of rows that stay in
//! an OVER frame for now, it is enough to keep the segment's minimum or maximum.

use super::factory::create_accumulator;
use super::{AccumulatorRows, GroupAccumulators};
use crate::error::Result;
use crate::keys::RowSelection;
use arrow_array::{Array, ArrayRef};
use ef_proto::plan::{AggregateCall, AggregateFunction as F};
use ef_proto::schema::DataType;

impl GroupAccumulators {
    /// Whether [`Self::collapse_to_extremes`] has any effect.
    pub fn has_collapsible_extremes(&self) -> bool {
        self.aggregates.iter().any(|aggregate| is_collapsible(&aggregate.call))
    }

    /// Replaces these rows of the group by their extreme in each MIN and MAX. Before any of them is retracted,
    /// [`Self::expand_extremes`] must be called with the same rows.
    pub fn collapse_to_extremes(&mut self, group: u32, columns: &[ArrayRef]) -> Result<()> {
        self.exchange_rows_and_extremes(group, columns, -1)
    }

    /// Undoes [`Self::collapse_to_extremes`].
    pub fn expand_extremes(&mut self, group: u32, columns: &[ArrayRef]) -> Result<()> {
        self.exchange_rows_and_extremes(group, columns, 1)
    }

    /// Applies the rows with `row_sign`, and their extreme with the opposite sign.
    fn exchange_rows_and_extremes(&mut self, group: u32, columns: &[ArrayRef], row_sign: i8) -> Result<()> {
        for aggregate in self.aggregates.iter_mut().filter(|aggregate| is_collapsible(&aggregate.call)) {
            let Some(values) = aggregate.call.arg.map(|arg| &columns[arg]) else { continue };
            let mask = aggregate.build_row_mask(columns);
            let signs = vec![row_sign; values.len()];
            let rows = AccumulatorRows {
                groups: &vec![group; values.len()],
                mask: mask.as_ref(),
                signs: Some(&signs),
                first_sequence: 0,
                batch_positions: RowSelection::All(values.len()),
            };
            aggregate.accumulator.update(Some(values), &rows)?;

            // An accumulator without retractions finds the extreme of these rows.
            let mut append_only = create_accumulator(&aggregate.call, false)?;
            append_only.resize(1);
            append_only
                .update(Some(values), &AccumulatorRows { groups: &vec![0; values.len()], signs: None, ..rows })?;
            let extreme = append_only.build_results(&[0])?;

            if extreme.is_valid(0) {
                let signs = [-row_sign];
                let row = AccumulatorRows { groups: &[group], mask: None, signs: Some(&signs), ..rows };
                aggregate.accumulator.update(Some(&extreme), &row)?;
            }
        }
        Ok(())
    }
}

/// OVER windows store collapsed accumulators, so this rule is part of their stored format.
fn is_collapsible(call: &AggregateCall) -> bool {
    let is_scalar = !matches!(
        call.arg_ty,
        DataType::Null | DataType::Row(_) | DataType::Array(_) | DataType::Map(..) | DataType::Interval
    );
    matches!(call.function, F::Min | F::Max) && is_scalar && call.ty == call.arg_ty
}
