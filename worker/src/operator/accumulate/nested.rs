//! Aggregates over arrays, maps and rows: values are encoded in Arrow's row format and passed to a bytes accumulator.

use super::{Accumulator, AccumulatorRows, MergedCells, create_accumulator};
use crate::error::{Error, ErrorContext, Result};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BinaryArray, ListArray, new_null_array};
use arrow_row::{RowConverter, SortField};
use arrow_schema::DataType as Arrow;
use ef_proto::plan::{AggregateCall, AggregateFunction as F};
use ef_proto::schema::DataType;
use std::any::Any;
use std::sync::Arc;

/// An accumulator for arrays, maps and rows, which encodes them as bytes and delegates to a bytes accumulator.
pub struct NestedValueAccumulator {
    call: AggregateCall,
    converter: RowConverter,
    /// The encoding of NULL in Arrow's row format.
    encoded_null: Vec<u8>,
    pub(super) inner: Box<dyn Accumulator>,
}

impl NestedValueAccumulator {
    pub fn new(call: &AggregateCall, retracting: bool) -> Result<NestedValueAccumulator> {
        let inner_result_type = match call.function {
            _ if call.arg_ty == DataType::Interval => None,
            F::Count => Some(DataType::Int64),
            F::FirstValue | F::LastValue => Some(DataType::Bytes),
            F::ArrayAgg => Some(DataType::Array(Box::new(DataType::Bytes))),
            _ => None,
        };

        let Some(ty) = inner_result_type else {
            return Err(Error::invalid(format!("{} does not take {} as its argument", call.sql(), call.arg_ty)));
        };

        let arrow_type = call.arg_ty.to_arrow();
        let converter = RowConverter::new(vec![SortField::new(arrow_type.clone())])
            .internal(|| format!("type {} cannot be encoded in Arrow's row format", call.arg_ty))?;
        let nulls = converter
            .convert_columns(&[new_null_array(&arrow_type, 1)])
            .internal(|| "cannot encode NULL in Arrow's row format".into())?;
        let encoded_null = nulls.row(0).as_ref().to_vec();

        let inner = create_accumulator(&AggregateCall { arg_ty: DataType::Bytes, ty, ..call.clone() }, retracting)?;
        Ok(NestedValueAccumulator { call: call.clone(), converter, encoded_null, inner })
    }

    fn encode_values(&self, column: &ArrayRef) -> Result<ArrayRef> {
        let rows = self
            .converter
            .convert_columns(std::slice::from_ref(column))
            .internal(|| format!("{} as rows", self.call.arg_ty))?;
        Ok(Arc::new((0..column.len()).map(|i| column.is_valid(i).then(|| rows.row(i))).collect::<BinaryArray>()))
    }

    fn decode_values(&self, values: &BinaryArray) -> Result<ArrayRef> {
        let parser = self.converter.parser();
        let rows = values.iter().map(|bytes| parser.parse(bytes.unwrap_or(&self.encoded_null)));
        let mut columns = self.converter.convert_rows(rows).internal(|| format!("{} of rows", self.call.arg_ty))?;
        Ok(columns.remove(0))
    }
}

impl Accumulator for NestedValueAccumulator {
    fn resize(&mut self, groups: usize) {
        self.inner.resize(groups);
    }

    fn update(&mut self, arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<()> {
        let arg = arg.map(|column| self.encode_values(column)).transpose()?;
        self.inner.update(arg.as_ref(), rows)
    }

    fn merge(&mut self, cells: MergedCells<'_>, other: &dyn Accumulator) -> Result<()> {
        let other: &NestedValueAccumulator =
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
        let results = self.inner.build_results(groups)?;
        match (self.call.function, self.call.ty.to_arrow()) {
            (F::Count, _) => Ok(results),
            (F::ArrayAgg, Arrow::List(item)) => {
                let lists: &ListArray = results.as_list();
                let values = self.decode_values(lists.values().as_binary())?;
                let list = ListArray::try_new(item, lists.offsets().clone(), values, lists.nulls().cloned());
                Ok(Arc::new(list.internal(|| "cannot build the arrays of ARRAY_AGG".into())?))
            }
            _ => self.decode_values(results.as_binary()),
        }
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

#[cfg(test)]
mod tests {
    use super::super::GroupAccumulators;
    use super::*;
    use crate::keys::RowSelection;
    use arrow_array::types::{Int32Type, Int64Type};

    #[test]
    fn arrays_are_kept_with_their_nulls_also_in_state() {
        let array = DataType::Array(Box::new(DataType::Int32));
        let call = |function, distinct, ty| AggregateCall {
            own: None,
            function,
            arg: Some(0),
            arg_ty: array.clone(),
            filter: None,
            distinct,
            ty,
        };
        let calls = [
            call(F::ArrayAgg, false, DataType::Array(Box::new(array.clone()))),
            call(F::LastValue, false, array.clone()),
            call(F::Count, true, DataType::Int64),
        ];
        let make = || {
            let mut accumulators = GroupAccumulators::new(&calls, false).expect("they take arrays");
            accumulators.resize(1);
            accumulators
        };
        let rows = vec![Some(vec![]), None, Some(vec![Some(1), None]), Some(vec![Some(1), None]), None];
        let column: ArrayRef = Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(rows));
        let mut first = make();
        first.update(&[0; 5], std::slice::from_ref(&column), None, 0, RowSelection::All(5)).expect("arrays");
        let mut state = Vec::new();
        first.encode_group(0, &mut state);
        let mut second = make();
        second.merge_encoded_state(0, &mut state.as_slice()).expect("what `put` wrote");
        for accumulators in [first, second] {
            let found = accumulators.build_results(&[0]).expect("results");
            let all = found[0].as_list::<i32>().value(0);
            let all: &ListArray = all.as_list();
            assert_eq!((0..5).map(|i| all.is_valid(i)).collect::<Vec<_>>(), [true, false, true, true, false]);
            assert_eq!(all.value_length(0), 0);
            let last = found[1].as_list::<i32>().value(0);
            assert_eq!(last.as_primitive::<Int32Type>().iter().collect::<Vec<_>>(), [Some(1), None]);
            assert_eq!(found[2].as_primitive::<Int64Type>().value(0), 2);
        }
    }
}
