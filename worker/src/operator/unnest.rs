//! UNNEST: emits each row once per array element or map entry. If the column is an integer instead, the row is repeated
//! that many times. The operator has no state.
//!
//! An output row has the input's columns before the unnested one, the element's fields, its position from 1 if the plan
//! is `numbered`, and the row kind if the input is a changelog.

use super::batches::{OUTPUT_BYTES, estimate_row_bytes, gather_rows};
use super::{OperatorContext, StreamOperator};
use crate::error::{Error, ErrorContext, Result};
use arrow_array::builder::UInt32Builder;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, ArrayRef, BooleanArray, Int32Array, Int64Array, RecordBatch, StructArray, UInt32Array};
use arrow_buffer::OffsetBuffer;
use arrow_schema::SchemaRef;
use arrow_select::nullif::nullif;
use ef_proto::plan;
use ef_proto::schema::{DataType, Schema};
use std::sync::Arc;

/// The maximum number of rows per output batch, since one input row may have any number of elements.
const ROWS_MAX: usize = 8192;

/// The UNNEST operator, which emits each row once per array element or map entry.
pub struct UnnestOperator {
    spec: plan::Unnest,
    schema: SchemaRef,
}

impl UnnestOperator {
    pub fn new(spec: &plan::Unnest, input: &Schema, output: &Schema) -> Result<UnnestOperator> {
        let ty = input.fields.get(spec.column).map(|field| &field.ty);
        if !matches!(ty, Some(DataType::Array(_) | DataType::Map(..) | DataType::Int64)) {
            return Err(Error::invalid(format!(
                "cannot UNNEST column {}, which is neither an array nor a map",
                spec.column
            )));
        }
        Ok(UnnestOperator { spec: spec.clone(), schema: output.to_arrow() })
    }

    /// Emits each row once for each of its elements in `array`, a column of arrays or maps.
    fn emit_row_per_element(
        &self,
        batch: &RecordBatch,
        array: &ArrayRef,
        row_sizes: Vec<usize>,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let elements = UnnestElements::from_list_or_map(array)?;
        let mut output = UnnestOutputRows::default();
        for (row, row_size) in row_sizes.into_iter().enumerate() {
            let element_range =
                if array.is_null(row) { 0..0 } else { elements.offsets[row]..elements.offsets[row + 1] };
            // As in an outer join, a row without elements is emitted once, with NULLs.
            if element_range.is_empty() && self.spec.outer {
                output.input_rows.push(row as u32);
                output.element_indexes.append_null();
                if self.spec.numbered {
                    output.ordinals.push(None);
                }
            }

            for (ordinal, element) in (1..).zip(element_range) {
                output.element_indexes.append_value(element as u32);
                if self.spec.numbered {
                    output.ordinals.push(Some(ordinal));
                }
                if output.add_and_check_full(row, row_size) {
                    self.flush_output_rows(batch, &elements, &mut output, context)?;
                }
            }
        }
        self.flush_output_rows(batch, &elements, &mut output, context)
    }

    /// Emits the collected output rows, combining batch rows with their elements.
    fn flush_output_rows(
        &self,
        batch: &RecordBatch,
        elements: &UnnestElements,
        output: &mut UnnestOutputRows,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        const CANNOT_READ: &str = "cannot read the rows of an UNNEST";
        if output.input_rows.is_empty() {
            return Ok(());
        }

        let UnnestOutputRows { input_rows, mut element_indexes, ordinals, .. } = std::mem::take(output);
        let input_rows = UInt32Array::from(input_rows);

        let mut columns = gather_rows(&batch.columns()[..self.spec.column], &input_rows, CANNOT_READ)?;
        columns.extend(gather_rows(&elements.columns, &element_indexes.finish(), CANNOT_READ)?);
        if self.spec.numbered {
            columns.push(Arc::new(Int32Array::from(ordinals)));
        }
        if self.spec.changelog {
            columns.extend(gather_rows(&batch.columns()[batch.num_columns() - 1..], &input_rows, CANNOT_READ)?);
        }
        context.emit(&self.schema, columns, "cannot build the output of an UNNEST")
    }

    /// Emits each row as often as its count demands.
    fn repeat_rows(
        &self,
        batch: &RecordBatch,
        counts: &Int64Array,
        row_sizes: &[usize],
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let no_elements = UnnestElements { columns: vec![], offsets: OffsetBuffer::new_empty() };
        let mut output = UnnestOutputRows::default();

        for (row, count) in counts.iter().enumerate() {
            for _ in 0..count.unwrap_or_default().max(0) {
                if output.add_and_check_full(row, row_sizes[row]) {
                    self.flush_output_rows(batch, &no_elements, &mut output, context)?;
                }
            }
        }
        self.flush_output_rows(batch, &no_elements, &mut output, context)
    }
}

/// The array elements or map entries of a batch, with one column per field.
pub(super) struct UnnestElements {
    pub columns: Vec<ArrayRef>,
    /// The range of elements that belongs to each input row.
    pub offsets: OffsetBuffer<i32>,
}

impl UnnestElements {
    pub fn from_list_or_map(array: &ArrayRef) -> Result<UnnestElements> {
        if let Some(map) = array.as_map_opt() {
            return Ok(UnnestElements {
                columns: vec![map.keys().clone(), map.values().clone()],
                offsets: map.offsets().clone(),
            });
        }

        let list = array.as_list::<i32>();
        let columns = match list.values().as_struct_opt() {
            Some(structs) => flatten_struct_fields(structs)?,
            None => vec![list.values().clone()],
        };
        Ok(UnnestElements { columns, offsets: list.offsets().clone() })
    }
}

/// Returns a column for each field of elements of type ROW. A NULL element yields NULL in all its fields.
fn flatten_struct_fields(structs: &StructArray) -> Result<Vec<ArrayRef>> {
    let Some(nulls) = structs.nulls() else { return Ok(structs.columns().to_vec()) };

    let is_null = BooleanArray::new(!nulls.inner(), None);
    structs
        .columns()
        .iter()
        .map(|column| {
            nullif(column, &is_null).internal(|| "cannot build the fields of a NULL element in an UNNEST".into())
        })
        .collect()
}

/// The rows that UNNEST is about to emit, as indexes of input rows and of their elements.
#[derive(Default)]
struct UnnestOutputRows {
    input_rows: Vec<u32>,
    /// The element index of each output row; NULL if the input row has no elements.
    element_indexes: UInt32Builder,
    ordinals: Vec<Option<i32>>,
    bytes: usize,
}

impl UnnestOutputRows {
    /// Adds a copy of an input row of this size. Returns whether the batch is now full.
    fn add_and_check_full(&mut self, row: usize, bytes: usize) -> bool {
        self.input_rows.push(row as u32);
        self.bytes += bytes;
        self.input_rows.len() >= ROWS_MAX || self.bytes >= OUTPUT_BYTES
    }
}

impl StreamOperator for UnnestOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let array = batch.column(self.spec.column);
        let row_sizes = estimate_row_bytes(&batch.columns()[..self.spec.column], batch.num_rows());
        if let Some(counts) = array.as_primitive_opt::<Int64Type>() {
            return self.repeat_rows(&batch, counts, &row_sizes, context);
        }

        self.emit_row_per_element(&batch, array, row_sizes, context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operator::testing::OperatorTestEnv;
    use crate::state::StateStoreKind;
    use arrow_array::builder::{Int64Builder, ListBuilder};
    use arrow_array::types::{Int8Type, Int32Type, Int64Type};
    use arrow_array::{Int8Array, Int64Array};
    use ef_proto::schema::{Field, OP_COLUMN};

    /// Unnests rows with these elements and returns (row, element, ordinal, row kind) tuples.
    fn unnested(outer: bool, rows: &[Option<Vec<Option<i64>>>]) -> Vec<(i64, Option<i64>, Option<i32>, i8)> {
        let list = DataType::Array(Box::new(DataType::Int64));
        let (row, item) = (Field::new("row", DataType::Int64, true), Field::new("item", DataType::Int64, true));
        let input = Schema::new(vec![row.clone(), Field::new("list", list.clone(), true)]).with_op();
        let output = Schema::new(vec![row, item, Field::new("number", DataType::Int32, true)]).with_op();
        assert_eq!(output.fields[3].name, OP_COLUMN);
        let arrow_schema::DataType::List(field) = list.to_arrow() else { panic!("a list") };
        let mut lists = ListBuilder::new(Int64Builder::new()).with_field(field);
        for items in rows {
            items.iter().flatten().for_each(|item| lists.values().append_option(*item));
            lists.append(items.is_some());
        }
        let columns: Vec<ArrayRef> = vec![
            Arc::new(Int64Array::from_iter_values(0..rows.len() as i64)),
            Arc::new(lists.finish()),
            Arc::new(Int8Array::from_iter_values((0..rows.len()).map(|row| row as i8 % 2))),
        ];
        let batch = RecordBatch::try_new(input.to_arrow(), columns).expect("a batch");
        let spec = plan::Unnest { column: 1, outer, numbered: true, changelog: true };
        let (mut unnest, mut world) = (
            UnnestOperator::new(&spec, &input, &output).expect("an array"),
            OperatorTestEnv::new(StateStoreKind::Memory),
        );
        let OperatorTestEnv { sink, store, now_ms } = &mut world;
        unnest.on_batch(0, batch, &mut OperatorContext { out: sink, store, now_ms: *now_ms }).expect("rows");
        let mut found = Vec::new();
        for batch in &world.sink.main {
            assert!(batch.num_rows() <= ROWS_MAX);
            let (rows, items) =
                (batch.column(0).as_primitive::<Int64Type>(), batch.column(1).as_primitive::<Int64Type>());
            let (numbers, kinds) =
                (batch.column(2).as_primitive::<Int32Type>(), batch.column(3).as_primitive::<Int8Type>());
            let value = |at: usize| items.is_valid(at).then(|| items.value(at));
            let number = |at: usize| numbers.is_valid(at).then(|| numbers.value(at));
            found.extend((0..batch.num_rows()).map(|at| (rows.value(at), value(at), number(at), kinds.value(at))));
        }
        found
    }

    #[test]
    fn each_element_becomes_a_numbered_row_and_outer_unnest_keeps_empty_rows() {
        let rows = [Some(vec![Some(7), None]), None, Some(vec![]), Some(vec![Some(9)])];
        let items = [(0, Some(7), Some(1), 0), (0, None, Some(2), 0), (3, Some(9), Some(1), 1)];
        assert_eq!(unnested(false, &rows), items);
        let mut all = items.to_vec();
        all.splice(2..2, [(1, None, None, 1), (2, None, None, 0)]);
        assert_eq!(unnested(true, &rows), all);
    }

    #[test]
    fn long_array_is_emitted_in_several_batches() {
        let items: Vec<Option<i64>> = (0..20_000).map(Some).collect();
        let found = unnested(false, &[Some(items)]);
        assert!(found.iter().zip(0..).all(|(found, item)| *found == (0, Some(item), Some(item as i32 + 1), 0)));
        assert_eq!(found.len(), 20_000);
    }
}
