//! User-defined aggregate functions: a WebAssembly module adds rows to states, merges states and computes results. The
//! states are opaque bytes, stored here.
//!
//! The module exports one function per operation, named with the suffix [`ADD`], [`REMOVE`], [`MERGE`] or [`RESULT`].
//! Each call handles many groups (grouping keys) at once, and receives their states as a column.

use super::kinds::{decode_option, encode_option, no_partial_result_error};
use super::value_types::AccumulatorValue;
use super::{Accumulator, AccumulatorRows, MergedCells};
use crate::error::{Error, ErrorCode, Result};
use crate::module::ModuleFunction;
use crate::operator::inline_bytes::InlineBytes;
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BinaryArray, BooleanArray, UInt32Array};
use ef_proto::function::module::{ADD, MERGE, REMOVE, RESULT};
use ef_proto::plan::AggregateCall;
use ef_proto::schema::DataType;
use std::any::Any;
use std::sync::Arc;

type State = Option<InlineBytes>;

/// The accumulator for a user-defined aggregate function in a WebAssembly module.
pub struct UserDefinedAccumulator {
    function: ModuleFunction,
    ty: DataType,
    /// The state of each group; None if no row was added.
    states: Vec<State>,
    heap_bytes: usize,
    /// For each group, its index among the groups that the current update touches, or [`UNTOUCHED`] if it is not
    /// touched.
    touched_indexes: Vec<u32>,
}

const ADDITION_SIGN: i8 = 1;
const RETRACTION_SIGN: i8 = -1;

const UNTOUCHED: u32 = u32::MAX;
/// Marks a group in `touched_indexes` that has a state queued for merging. A merge needs no index.
const QUEUED: u32 = 0;

impl UserDefinedAccumulator {
    pub fn new(call: &AggregateCall) -> Result<UserDefinedAccumulator> {
        let function_name = call.own.as_deref().unwrap_or_default();
        let function = ModuleFunction::find(function_name)?;
        Ok(UserDefinedAccumulator {
            function,
            ty: call.ty.clone(),
            states: Vec::new(),
            heap_bytes: 0,
            touched_indexes: Vec::new(),
        })
    }

    fn set_state(&mut self, group: u32, state: State) {
        self.heap_bytes += state.as_ref().map_or(0, AccumulatorValue::heap_bytes);
        let previous = std::mem::replace(&mut self.states[group as usize], state);
        self.heap_bytes -= previous.as_ref().map_or(0, AccumulatorValue::heap_bytes);
    }

    fn build_state_column(&self, groups: &[u32]) -> ArrayRef {
        Arc::new(BinaryArray::from_iter(groups.iter().map(|group| self.states[*group as usize].as_deref())))
    }

    /// Calls the WebAssembly module's function with this suffix, and replaces the groups' states with its result.
    /// `group_arguments` have one value per group. `row_arguments` are columns of input rows, with their length.
    fn update_states_with_module(
        &mut self,
        function_suffix: &str,
        groups: &[u32],
        group_arguments: &[ArrayRef],
        row_arguments: Option<(&[ArrayRef], usize)>,
    ) -> Result<()> {
        let mut columns = vec![self.build_state_column(groups)];
        columns.extend_from_slice(group_arguments);
        let result = self
            .function
            .call(function_suffix, (&columns, groups.len()), row_arguments, &DataType::Bytes)
            .map_err(Error::invalid)?;

        let states = result.as_binary::<i32>();
        for (i, group) in groups.iter().enumerate() {
            self.set_state(*group, states.is_valid(i).then(|| states.value(i).into()));
        }
        Ok(())
    }

    /// Adds the selected rows to their groups' states, or retracts them.
    fn apply_selected_rows(
        &mut self,
        function_suffix: &str,
        arg: Option<&ArrayRef>,
        rows: &AccumulatorRows<'_>,
        selection: &BooleanArray,
    ) -> Result<()> {
        // The module receives only the states of the touched groups, and for each row an index into those.
        let mut touched_groups = Vec::new();
        let mut group_index_by_row = Vec::new();
        for (i, group) in rows.groups.iter().enumerate() {
            if selection.value(i) {
                let group_index = &mut self.touched_indexes[*group as usize];
                if *group_index == UNTOUCHED {
                    *group_index = touched_groups.len() as u32;
                    touched_groups.push(*group);
                }
                group_index_by_row.push(*group_index);
            }
        }

        touched_groups.iter().for_each(|group| self.touched_indexes[*group as usize] = UNTOUCHED);
        if touched_groups.is_empty() {
            return Ok(());
        }

        let row_count = group_index_by_row.len();
        let mut columns: Vec<ArrayRef> = vec![Arc::new(UInt32Array::from(group_index_by_row))];
        append_selected_arguments(arg, selection, row_count, &mut columns)?;
        self.update_states_with_module(function_suffix, &touched_groups, &[], Some((&columns, row_count)))
    }
}

/// Unpacks the function's arguments from their ROW column. `row_count` is the number of selected rows.
fn append_selected_arguments(
    arg: Option<&ArrayRef>,
    selection: &BooleanArray,
    row_count: usize,
    columns: &mut Vec<ArrayRef>,
) -> Result<()> {
    for field in arg.map(|row| row.as_struct().columns()).unwrap_or_default() {
        let selected =
            if row_count == field.len() { Ok(field.clone()) } else { arrow_select::filter::filter(field, selection) };
        columns.push(selected.map_err(|error| Error::new(ErrorCode::Internal, error.to_string()))?);
    }
    Ok(())
}

fn select_rows_by_sign(rows: &AccumulatorRows<'_>, sign: i8) -> BooleanArray {
    let is_positive = sign > 0;
    (0..rows.groups.len()).map(|row| Some(rows.is_selected(row) && (rows.sign(row) > 0) == is_positive)).collect()
}

impl Accumulator for UserDefinedAccumulator {
    fn resize(&mut self, groups: usize) {
        if self.states.len() < groups {
            self.states.resize(groups, None);
            self.touched_indexes.resize(groups, UNTOUCHED);
        }
    }

    /// Applies all additions before the retractions, so that no row is retracted before it was added.
    fn update(&mut self, arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<()> {
        let additions = select_rows_by_sign(rows, ADDITION_SIGN);
        self.apply_selected_rows(ADD, arg, rows, &additions)?;
        if rows.signs.is_some() {
            let retractions = select_rows_by_sign(rows, RETRACTION_SIGN);
            self.apply_selected_rows(REMOVE, arg, rows, &retractions)?;
        }
        Ok(())
    }

    fn merge(&mut self, cells: MergedCells<'_>, other: &dyn Accumulator) -> Result<()> {
        let other: &UserDefinedAccumulator =
            (other as &dyn Any).downcast_ref().expect("panes of one operator have the same aggregates");
        let mut queued_groups: Vec<u32> = Vec::new();
        let mut queued_states: Vec<Option<&[u8]>> = Vec::new();

        for (i, group) in cells.target_groups.iter().enumerate() {
            let Some(other_state) = &other.states[cells.source_groups.row_at(i)] else { continue };
            if self.states[*group as usize].is_none() {
                self.set_state(*group, Some(other_state.clone()));
                continue;
            }

            // One call of the WebAssembly merge function takes only one state per group, so run it now if this group
            // already has one queued.
            if self.touched_indexes[*group as usize] != UNTOUCHED {
                self.merge_queued_states(&mut queued_groups, &mut queued_states)?;
            }

            self.touched_indexes[*group as usize] = QUEUED;
            queued_groups.push(*group);
            queued_states.push(Some(other_state));
        }
        self.merge_queued_states(&mut queued_groups, &mut queued_states)
    }

    fn merge_partial_results(&mut self, _groups: &[u32], _states: &[ArrayRef]) -> Result<()> {
        Err(no_partial_result_error())
    }

    fn build_partial_results(&self, _groups: &[u32]) -> Result<Vec<ArrayRef>> {
        Err(no_partial_result_error())
    }

    fn build_results(&self, groups: &[u32]) -> Result<ArrayRef> {
        self.function
            .call(RESULT, (&[self.build_state_column(groups)], groups.len()), None, &self.ty)
            .map_err(Error::invalid)
    }

    fn encode(&self, group: u32, out: &mut Vec<u8>) {
        encode_option(&self.states[group as usize], out);
    }

    fn merge_encoded_state(&mut self, group: u32, input: &mut &[u8]) -> Result<u64> {
        let state: State = decode_option(input)?;
        match (&self.states[group as usize], state) {
            (_, None) => {}
            (None, state) => self.set_state(group, state),
            (Some(_), Some(state)) => self.merge_queued_states(&mut vec![group], &mut vec![Some(&state)])?,
        }
        // The module's states hold no row sequence numbers.
        Ok(0)
    }

    fn reset(&mut self, group: u32) {
        self.set_state(group, None);
    }

    fn clear(&mut self) {
        self.states.clear();
        self.touched_indexes.clear();
        self.heap_bytes = 0;
    }

    fn memory_bytes(&self) -> usize {
        self.states.capacity() * size_of::<State>()
            + self.touched_indexes.capacity() * size_of::<u32>()
            + self.heap_bytes
    }
}

impl UserDefinedAccumulator {
    /// Merges one state into each of these groups, which must be distinct.
    fn merge_queued_states(&mut self, groups: &mut Vec<u32>, states: &mut Vec<Option<&[u8]>>) -> Result<()> {
        groups.iter().for_each(|group| self.touched_indexes[*group as usize] = UNTOUCHED);
        if !groups.is_empty() {
            let states: ArrayRef = Arc::new(BinaryArray::from_iter(states.drain(..)));
            self.update_states_with_module(MERGE, groups, &[states], None)?;
        }
        groups.clear();
        Ok(())
    }
}
