//! Aggregates the items within each row's array or map, as in `(SELECT MAX(x * factor) FROM UNNEST(readings) AS t(x))`.
//! It keeps no state: each input row is a group of its own, and yields one output row.
//!
//! The input columns are: those that are forwarded, the "outer" values that the subquery reads from its row (`factor`),
//! the array, and the row kind if the input is a changelog. The results replace the outer values and the array.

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

const FAILURE_MESSAGE: &str = "cannot aggregate the items of an array";

/// Locates one item: the index of its input row, and its index among the elements of all the batch's arrays.
struct ItemPosition {
    row: u32,
    element: u32,
}

/// Appends to each row the aggregates of its items.
pub struct PerRowArrayAggregateOperator {
    plan: ArrayAggregate,
    /// Computes the arguments. The last column of its input and output is the index of the item's row.
    arguments: CompiledCalc,
    item_schema: SchemaRef,
    output: SchemaRef,
}

impl PerRowArrayAggregateOperator {
    pub fn new(plan: &ArrayAggregate, input: &Schema, output: &Schema) -> Result<PerRowArrayAggregateOperator> {
        let mut item_schema = plan.item_schema(input).map_err(Error::invalid)?;
        item_schema.fields.push(Field::new("row", DataType::Int32, false));

        let mut plan = plan.clone();
        // Pass each item's row index through the subquery's filter and projection, to group the items by it afterwards.
        let row_index_column = item_schema.column(item_schema.len() - 1);
        plan.items.project.push(row_index_column);
        let arguments = CompiledCalc::compile(&plan.items, &item_schema, &plan.argument_schema())?;
        Ok(PerRowArrayAggregateOperator {
            plan,
            arguments,
            item_schema: item_schema.to_arrow(),
            output: output.to_arrow(),
        })
    }

    /// Returns accumulators with one group for each row of `array`.
    fn aggregate_items(&mut self, array: &ArrayRef, outer: &[ArrayRef], now_ms: i64) -> Result<GroupAccumulators> {
        let elements = UnnestElements::from_list_or_map(array)?;

        let items = list_item_positions(array, &elements);

        let retracting = false;
        let mut accumulators = GroupAccumulators::new(&self.plan.aggregates, retracting)?;
        accumulators.resize(array.len());

        // Each item gets a copy of its row's values, so only some items are built at a time.
        let widest_bytes = estimate_row_bytes(outer, array.len()).into_iter().fold(1, usize::max);
        for chunk in items.chunks((OUTPUT_BYTES / widest_bytes).clamp(1, BATCH_ROWS)) {
            let item_rows = self.build_item_rows(outer, &elements, chunk)?;
            // The subquery's WHERE clause may reject all of these items.
            let Some(arguments) = self.arguments.run(&item_rows, &EvalContext::at(now_ms))? else { continue };

            let row_indexes = arguments.column(arguments.num_columns() - 1).as_primitive::<Int32Type>();
            let groups: Vec<u32> = row_indexes.values().iter().map(|row| *row as u32).collect();
            // Order-dependent aggregates, such as FIRST_VALUE, see the items in array order.
            let first_sequence = u64::from(chunk[0].element);
            accumulators.update(&groups, arguments.columns(), None, first_sequence, RowSelection::All(groups.len()))?;
        }
        Ok(accumulators)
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
        let mut columns = gather_rows(outer, &UInt32Array::from(row_indexes), FAILURE_MESSAGE)?;
        columns.extend(gather_rows(&elements.columns, &UInt32Array::from(element_indexes), FAILURE_MESSAGE)?);

        // WITH ORDINALITY numbers the items of each array from 1.
        if self.plan.numbered {
            let numbers = items.iter().map(|item| item.element as i32 - elements.offsets[item.row as usize] + 1);
            columns.push(Arc::new(Int32Array::from(Vec::from_iter(numbers))));
        }

        columns.push(Arc::new(Int32Array::from(Vec::from_iter(items.iter().map(|item| item.row as i32)))));
        RecordBatch::try_new(self.item_schema.clone(), columns).internal(|| FAILURE_MESSAGE.into())
    }
}

impl StreamOperator for PerRowArrayAggregateOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let forwarded_columns = self.plan.passed;
        let array_column = self.plan.array_column(batch.num_columns());
        let array = batch.column(array_column);
        let outer = &batch.columns()[forwarded_columns..array_column];
        let accumulators = self.aggregate_items(array, outer, context.now_ms)?;

        let mut columns = batch.columns()[..forwarded_columns].to_vec();
        columns.extend(accumulators.build_results(&Vec::from_iter(0..batch.num_rows() as u32))?);
        let row_kind_if_changelog = &batch.columns()[array_column + 1..];
        columns.extend_from_slice(row_kind_if_changelog);
        context.emit(&self.output, columns, FAILURE_MESSAGE)
    }
}

fn list_item_positions(array: &ArrayRef, elements: &UnnestElements) -> Vec<ItemPosition> {
    let mut items = Vec::new();
    for row in (0..array.len()).filter(|row| array.is_valid(*row)) {
        let row_elements = elements.offsets[row]..elements.offsets[row + 1];
        items.extend(row_elements.map(|element| ItemPosition { row: row as u32, element: element as u32 }));
    }
    items
}
