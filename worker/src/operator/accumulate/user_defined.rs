//! User-defined aggregate functions: a WebAssembly module adds rows to states, merges states and computes results. The
//! states are opaque bytes, stored here.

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
    heap: usize,
    /// For each group, its index among the groups that the current update touches, or [`NOWHERE`] if it is not touched.
    places: Vec<u32>,
}

const NOWHERE: u32 = u32::MAX;

impl UserDefinedAccumulator {
    pub fn new(of: &AggregateCall) -> Result<UserDefinedAccumulator> {
        let function = ModuleFunction::find(of.own.as_deref().unwrap_or_default())?;
        Ok(UserDefinedAccumulator { function, ty: of.ty.clone(), states: Vec::new(), heap: 0, places: Vec::new() })
    }

    fn set(&mut self, group: u32, state: State) {
        let bytes = |state: &State| state.as_ref().map_or(0, AccumulatorValue::heap_bytes);
        let place = &mut self.states[group as usize];
        self.heap = self.heap + bytes(&state) - bytes(place);
        *place = state;
    }

    fn column(&self, groups: &[u32]) -> ArrayRef {
        Arc::new(BinaryArray::from_iter(groups.iter().map(|group| self.states[*group as usize].as_deref())))
    }

    /// Calls the WebAssembly module's function whose name has the suffix `end`, and replaces the groups' states with its result.
    fn change(
        &mut self,
        end: &str,
        groups: &[u32],
        more: &[ArrayRef],
        of_rows: Option<(&[ArrayRef], usize)>,
    ) -> Result<()> {
        let mut columns = vec![self.column(groups)];
        columns.extend_from_slice(more);
        let called = self.function.call(end, (&columns, groups.len()), of_rows, &DataType::Bytes);
        let states = called.map_err(Error::invalid)?;
        let states = states.as_binary::<i32>();
        for (i, group) in groups.iter().enumerate() {
            self.set(*group, states.is_valid(i).then(|| states.value(i).into()));
        }
        Ok(())
    }

    /// Adds the selected rows to their groups' states, or retracts them.
    fn apply(
        &mut self,
        end: &str,
        arg: Option<&ArrayRef>,
        rows: &AccumulatorRows<'_>,
        chosen: &BooleanArray,
    ) -> Result<()> {
        let mut groups = Vec::new();
        let mut of_rows = Vec::new();
        for (i, group) in rows.groups.iter().enumerate() {
            if chosen.value(i) {
                let place = &mut self.places[*group as usize];
                if *place == NOWHERE {
                    *place = groups.len() as u32;
                    groups.push(*group);
                }
                of_rows.push(*place);
            }
        }

        groups.iter().for_each(|group| self.places[*group as usize] = NOWHERE);
        if groups.is_empty() {
            return Ok(());
        }

        let count = of_rows.len();
        let mut columns: Vec<ArrayRef> = vec![Arc::new(UInt32Array::from(of_rows))];
        for field in arg.map(|row| row.as_struct().columns()).unwrap_or_default() {
            let kept =
                if count == field.len() { Ok(field.clone()) } else { arrow_select::filter::filter(field, chosen) };
            columns.push(kept.map_err(|error| Error::new(ErrorCode::Internal, error.to_string()))?);
        }
        self.change(end, &groups, &[], Some((&columns, count)))
    }
}

impl Accumulator for UserDefinedAccumulator {
    fn resize(&mut self, groups: usize) {
        if self.states.len() < groups {
            self.states.resize(groups, None);
            self.places.resize(groups, NOWHERE);
        }
    }

    /// Applies all additions before the retractions, so that no row is retracted before it was added.
    fn update(&mut self, arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<()> {
        let chosen = |adds: bool| -> BooleanArray {
            let is_chosen = |i| rows.counts(i) && rows.signs.is_none_or(|signs| signs[i] > 0) == adds;
            (0..rows.groups.len()).map(|i| Some(is_chosen(i))).collect()
        };
        self.apply(ADD, arg, rows, &chosen(true))?;
        if rows.signs.is_some() {
            self.apply(REMOVE, arg, rows, &chosen(false))?;
        }
        Ok(())
    }

    fn merge(&mut self, cells: MergedCells<'_>, other: &dyn Accumulator) -> Result<()> {
        let other: &UserDefinedAccumulator =
            (other as &dyn Any).downcast_ref().expect("panes of one operator have the same aggregates");
        let mut to: Vec<u32> = Vec::new();
        let mut merged: Vec<Option<&[u8]>> = Vec::new();

        for (i, group) in cells.to.iter().enumerate() {
            let Some(theirs) = &other.states[cells.from.at(i)] else { continue };
            if self.states[*group as usize].is_none() {
                self.set(*group, Some(theirs.clone()));
                continue;
            }

            // One call of the WebAssembly merge function takes only one state per group, so run it now if this group
            // already has one queued.
            if self.places[*group as usize] != NOWHERE {
                self.merge_all(&mut to, &mut merged)?;
            }

            self.places[*group as usize] = 0;
            to.push(*group);
            merged.push(Some(theirs));
        }
        self.merge_all(&mut to, &mut merged)
    }

    fn merge_states(&mut self, _groups: &[u32], _states: &[ArrayRef]) -> Result<()> {
        Err(Error::new(
            ErrorCode::Internal,
            "this aggregate has no partial result: the planner must use a single phase",
        ))
    }

    fn states(&self, _groups: &[u32]) -> Result<Vec<ArrayRef>> {
        Err(Error::new(
            ErrorCode::Internal,
            "this aggregate has no partial result: the planner must use a single phase",
        ))
    }

    fn finish(&self, groups: &[u32]) -> Result<ArrayRef> {
        self.function.call(RESULT, (&[self.column(groups)], groups.len()), None, &self.ty).map_err(Error::invalid)
    }

    fn put(&self, group: u32, out: &mut Vec<u8>) {
        super::kinds::put_option(&self.states[group as usize], out);
    }

    fn merge_bytes(&mut self, group: u32, input: &mut &[u8]) -> Result<u64> {
        let state: State = super::kinds::get_option(input)?;
        match (&self.states[group as usize], state) {
            (_, None) => {}
            (None, state) => self.set(group, state),
            (Some(_), Some(state)) => self.merge_all(&mut vec![group], &mut vec![Some(&state)])?,
        }
        Ok(0)
    }

    fn reset(&mut self, group: u32) {
        self.set(group, None);
    }

    fn clear(&mut self) {
        self.states.clear();
        self.places.clear();
        self.heap = 0;
    }

    fn memory_bytes(&self) -> usize {
        self.states.capacity() * size_of::<State>() + self.places.capacity() * size_of::<u32>() + self.heap
    }
}

impl UserDefinedAccumulator {
    /// Merges one state into each of these groups, which must be distinct.
    fn merge_all(&mut self, groups: &mut Vec<u32>, states: &mut Vec<Option<&[u8]>>) -> Result<()> {
        groups.iter().for_each(|group| self.places[*group as usize] = NOWHERE);
        if !groups.is_empty() {
            let states: ArrayRef = Arc::new(BinaryArray::from_iter(states.drain(..)));
            self.change(MERGE, groups, &[states], None)?;
        }
        groups.clear();
        Ok(())
    }
}
