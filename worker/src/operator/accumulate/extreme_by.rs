//! `MAX_BY(value, order)` and `MIN_BY`: the value of the row with the greatest or least `order`.
//!
//! Each row is encoded as bytes that sort by order and then by value, and an ordinary MAX or MIN accumulator does the
//! rest. Among rows with the same order the smallest value wins, so the result does not depend on arrival order.

use super::kinds::require_argument;
use super::{Accumulator, AccumulatorRows, MergedCells, create_accumulator};
use crate::error::{Error, ErrorContext, Result};
use crate::operator::row_format::RowFormat;
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BinaryArray, new_null_array};
use ef_proto::plan::{AggregateCall, AggregateFunction as F, SortColumn};
use ef_proto::schema::{DataType, Schema};
use std::any::Any;
use std::sync::Arc;

/// The fields of the argument ROW.
const VALUE_FIELD: usize = 0;
const ORDER_FIELD: usize = 1;

/// An encoded row has the two fields in reverse: the order first, and then the value.
const ENCODED_VALUE_COLUMN: usize = 1;

/// The accumulator for MAX_BY or MIN_BY, whose argument is a ROW of the value and the order.
pub struct ExtremeByAccumulator {
    format: RowFormat,
    /// The encoding of a NULL order and a NULL value.
    encoded_null: Vec<u8>,
    pub(super) inner: Box<dyn Accumulator>,
}

impl ExtremeByAccumulator {
    pub fn new(call: &AggregateCall, retracting: bool) -> Result<ExtremeByAccumulator> {
        let describe_invalid_type = || format!("{} does not take {}", call.sql(), call.arg_ty);
        let DataType::Row(fields) = &call.arg_ty else { return Err(Error::invalid(describe_invalid_type())) };

        // For MAX_BY, values sort in descending order, so that the smallest one wins a tie there too.
        let is_max = call.function == F::MaxBy;
        let by_order = SortColumn { column: ORDER_FIELD, descending: false, nulls_first: false };
        let by_value = SortColumn { column: VALUE_FIELD, descending: is_max, nulls_first: is_max };
        let format =
            RowFormat::ordered(&[by_order, by_value], &Schema::new(fields.clone())).invalid(describe_invalid_type)?;

        let nulls: Vec<ArrayRef> = fields.iter().rev().map(|field| new_null_array(&field.ty.to_arrow(), 1)).collect();
        let encoded_null = format.encode(&nulls, "cannot encode NULL")?.row(0).as_ref().to_vec();

        let function = if is_max { F::Max } else { F::Min };
        let inner_call =
            AggregateCall { function, arg_ty: DataType::Bytes, ty: DataType::Bytes, distinct: false, ..call.clone() };
        Ok(ExtremeByAccumulator { format, encoded_null, inner: create_accumulator(&inner_call, retracting)? })
    }
}

impl Accumulator for ExtremeByAccumulator {
    fn resize(&mut self, groups: usize) {
        self.inner.resize(groups);
    }

    fn update(&mut self, arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<()> {
        let pairs = require_argument(arg)?.as_struct();
        let value = pairs.column(VALUE_FIELD);
        let order = pairs.column(ORDER_FIELD);
        let encoded =
            self.format.encode(&[order.clone(), value.clone()], "cannot encode the arguments of MAX_BY or MIN_BY")?;
        let encoded: ArrayRef = Arc::new(BinaryArray::from_iter_values(encoded.iter()));

        // Rows whose order is NULL are skipped.
        let mask = order.logical_nulls().map(|nulls| match rows.mask {
            Some(mask) => mask & nulls.inner(),
            None => nulls.inner().clone(),
        });
        self.inner.update(Some(&encoded), &AccumulatorRows { mask: mask.as_ref().or(rows.mask), ..*rows })
    }

    fn merge(&mut self, cells: MergedCells<'_>, other: &dyn Accumulator) -> Result<()> {
        let other: &ExtremeByAccumulator =
            (other as &dyn Any).downcast_ref().expect("panes of one operator have the same aggregates");
        self.inner.merge(cells, other.inner.as_ref())
    }

    fn merge_partial_results(&mut self, groups: &[u32], states: &[ArrayRef]) -> Result<()> {
        self.inner.merge_partial_results(groups, states)
    }

    fn build_partial_results(&self, groups: &[u32]) -> Result<Vec<ArrayRef>> {
        self.inner.build_partial_results(groups)
    }

    fn build_results(&self, groups: &[u32]) -> Result<ArrayRef> {
        let extremes = self.inner.build_results(groups)?;
        let rows = extremes.as_binary::<i32>().iter().map(|row| row.unwrap_or(&self.encoded_null));
        Ok(self.format.decode(rows, "cannot read the result of MAX_BY or MIN_BY")?.remove(ENCODED_VALUE_COLUMN))
    }

    fn encode(&self, group: u32, out: &mut Vec<u8>) {
        self.inner.encode(group, out);
    }

    fn merge_encoded_state(&mut self, group: u32, input: &mut &[u8]) -> Result<u64> {
        self.inner.merge_encoded_state(group, input)
    }

    fn reset(&mut self, group: u32) {
        self.inner.reset(group);
    }

    fn clear(&mut self) {
        self.inner.clear();
    }

    fn memory_bytes(&self) -> usize {
        self.inner.memory_bytes()
    }
}
