//! MAX_BY and MIN_BY: the MAX or MIN of bytes that encode the order and then the value. Of several rows with the same
//! order, the one with the smallest value is chosen, so the result does not depend on the order of arrival.

use super::kinds::needed;
use super::{Accumulator, AccumulatorRows, MergedCells, accumulator};
use crate::error::{Error, ErrorContext, Result};
use crate::operator::row_format::RowFormat;
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BinaryArray, new_null_array};
use ef_proto::plan::{AggregateCall, AggregateFunction as F, SortColumn};
use ef_proto::schema::{DataType, Schema};
use std::any::Any;
use std::sync::Arc;

/// The accumulator for MAX_BY or MIN_BY, whose argument is a ROW of the value and the order.
pub struct ExtremeByAccumulator {
    format: RowFormat,
    /// The encoding of a NULL order and a NULL value.
    null: Vec<u8>,
    bytes: Box<dyn Accumulator>,
}

impl ExtremeByAccumulator {
    pub fn new(of: &AggregateCall, retracting: bool) -> Result<ExtremeByAccumulator> {
        let refused = || format!("{} does not take {}", of.sql(), of.arg_ty);
        let DataType::Row(fields) = &of.arg_ty else { return Err(Error::invalid(refused())) };
        let is_max = of.function == F::MaxBy;
        let by = |column, descending| SortColumn { column, descending, nulls_first: descending };
        let format =
            RowFormat::ordered(&[by(1, false), by(0, is_max)], &Schema::new(fields.clone())).invalid(refused)?;
        let nulls: Vec<ArrayRef> = fields.iter().rev().map(|field| new_null_array(&field.ty.to_arrow(), 1)).collect();
        let null = format.encode(&nulls, "cannot encode NULL")?.row(0).as_ref().to_vec();
        let function = if is_max { F::Max } else { F::Min };
        let of =
            AggregateCall { function, arg_ty: DataType::Bytes, ty: DataType::Bytes, distinct: false, ..of.clone() };
        Ok(ExtremeByAccumulator { format, null, bytes: accumulator(&of, retracting)? })
    }
}

impl Accumulator for ExtremeByAccumulator {
    fn resize(&mut self, groups: usize) {
        self.bytes.resize(groups);
    }

    fn update(&mut self, arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<()> {
        let pairs = needed(arg)?.as_struct();
        let value = pairs.column(0);
        let order = pairs.column(1);
        let encoded =
            self.format.encode(&[order.clone(), value.clone()], "cannot encode the arguments of MAX_BY or MIN_BY")?;
        let encoded: ArrayRef = Arc::new(BinaryArray::from_iter_values(encoded.iter()));
        let mask =
            order.logical_nulls().map(|nulls| rows.mask.map_or(nulls.inner().clone(), |mask| mask & nulls.inner()));
        self.bytes.update(Some(&encoded), &AccumulatorRows { mask: mask.as_ref().or(rows.mask), ..*rows })
    }

    fn merge(&mut self, cells: MergedCells<'_>, other: &dyn Accumulator) -> Result<()> {
        let other: &ExtremeByAccumulator =
            (other as &dyn Any).downcast_ref().expect("panes of one operator have the same aggregates");
        self.bytes.merge(cells, other.bytes.as_ref())
    }

    fn merge_states(&mut self, groups: &[u32], states: &[ArrayRef]) -> Result<()> {
        self.bytes.merge_states(groups, states)
    }

    fn states(&self, groups: &[u32]) -> Result<Vec<ArrayRef>> {
        self.bytes.states(groups)
    }

    fn finish(&self, groups: &[u32]) -> Result<ArrayRef> {
        let found = self.bytes.finish(groups)?;
        let rows = found.as_binary::<i32>().iter().map(|row| row.unwrap_or(&self.null));
        Ok(self.format.decode(rows, "cannot read the result of MAX_BY or MIN_BY")?.remove(1))
    }

    fn put(&self, group: u32, out: &mut Vec<u8>) {
        self.bytes.put(group, out);
    }

    fn merge_bytes(&mut self, group: u32, input: &mut &[u8]) -> Result<u64> {
        self.bytes.merge_bytes(group, input)
    }

    fn reset(&mut self, group: u32) {
        self.bytes.reset(group);
    }

    fn clear(&mut self) {
        self.bytes.clear();
    }

    fn memory_bytes(&self) -> usize {
        self.bytes.memory_bytes()
    }
}
