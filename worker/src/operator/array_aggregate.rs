//! Aggregates the items of each row's array or map. Stateless.

use super::accumulate::GroupAccumulators;
use super::batches::{OUTPUT_BYTES, estimate_row_bytes, gather_rows};
use super::unnest::UnnestElements;
use super::{OperatorContext, StreamOperator};
use crate::error::{Error, ErrorContext, Result};
use crate::expr::{CompiledCalc, EvalContext};
use crate::frame::BATCH_ROWS;
use crate::keys::RowSelection;
use arrow_array::cast::AsArray;
use arrow_array::types::Int32Type;
use arrow_array::{ArrayRef, Int32Array, RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use ef_proto::plan::ArrayAggregate;
use ef_proto::schema::{DataType, Field, Schema};
use std::sync::Arc;

const FAILED: &str = "cannot aggregate the items of an array";

/// Locates one item: the index of its input row, and its index among the elements of all the batch's arrays.
struct ItemPosition {
    row: u32,
    element: u32,
}

/// Appends to each row the aggregates of its items.
pub struct ArrayAggregateOperator {
    plan: ArrayAggregate,
    /// Computes the arguments. The last column of its input and output is the index of the item's row.
    arguments: CompiledCalc,
    item_schema: SchemaRef,
    output: SchemaRef,
}

impl ArrayAggregateOperator {
    pub fn new(plan: &ArrayAggregate, input: &Schema, output: &Schema) -> Result<ArrayAggregateOperator> {
        let mut item_schema = plan.item_schema(input).map_err(Error::invalid)?;
        item_schema.fields.push(Field::new("row", DataType::Int32, false));

        let mut plan = plan.clone();
        plan.items.project.push(item_schema.column(item_schema.len() - 1));
        let arguments = CompiledCalc::compile(&plan.items, &item_schema, &plan.argument_schema())?;
        Ok(ArrayAggregateOperator { plan, arguments, item_schema: item_schema.to_arrow(), output: output.to_arrow() })
    }

    /// Builds one row per item: the input row's `outer` columns, the element, its number if planned, and the row index.
    fn build_item_rows(
        &self,
        outer: &[ArrayRef],
        elements: &UnnestElements,
        items: &[ItemPosition],
    ) -> Result<RecordBatch> {
        let row_indexes: Vec<u32> = items.iter().map(|item| item.row).collect();
        let element_indexes: Vec<u32> = items.iter().map(|item| item.element).collect();
        let mut columns = gather_rows(outer, &UInt32Array::from(row_indexes), FAILED)?;
        columns.extend(gather_rows(&elements.columns, &UInt32Array::from(element_indexes), FAILED)?);

        if self.plan.numbered {
            let numbers = items.iter().map(|item| item.element as i32 - elements.offsets[item.row as usize] + 1);
            columns.push(Arc::new(Int32Array::from(Vec::from_iter(numbers))));
        }

        columns.push(Arc::new(Int32Array::from(Vec::from_iter(items.iter().map(|item| item.row as i32)))));
        RecordBatch::try_new(self.item_schema.clone(), columns).internal(|| FAILED.into())
    }
}

impl StreamOperator for ArrayAggregateOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let array_column = self.plan.array_column(batch.num_columns());
        let array = batch.column(array_column);
        let outer = &batch.columns()[self.plan.passed..array_column];
        let elements = UnnestElements::from_list_or_map(array)?;

        let mut items = Vec::new();
        for row in (0..batch.num_rows()).filter(|row| array.is_valid(*row)) {
            let row_elements = elements.offsets[row]..elements.offsets[row + 1];
            items.extend(row_elements.map(|element| ItemPosition { row: row as u32, element: element as u32 }));
        }

        let mut accumulators = GroupAccumulators::new(&self.plan.aggregates, false)?;
        accumulators.resize(batch.num_rows());

        // Each item gets a copy of its row's values, so only some items are built at a time.
        let widest_bytes = estimate_row_bytes(outer, batch.num_rows()).into_iter().fold(1, usize::max);
        for chunk in items.chunks((OUTPUT_BYTES / widest_bytes).clamp(1, BATCH_ROWS)) {
            let item_rows = self.build_item_rows(outer, &elements, chunk)?;
            let Some(arguments) = self.arguments.run(&item_rows, &EvalContext::at(context.now_ms))? else { continue };

            let rows = arguments.column(arguments.num_columns() - 1).as_primitive::<Int32Type>();
            let groups: Vec<u32> = rows.values().iter().map(|row| *row as u32).collect();
            let first_sequence = u64::from(chunk[0].element);
            accumulators.update(&groups, arguments.columns(), None, first_sequence, RowSelection::All(groups.len()))?;
        }

        let mut columns = batch.columns()[..self.plan.passed].to_vec();
        columns.extend(accumulators.build_results(&Vec::from_iter(0..batch.num_rows() as u32))?);
        columns.extend_from_slice(&batch.columns()[array_column + 1..]);
        context.emit(&self.output, columns, FAILED)
    }
}
