//! Top-N: the first rows of each key in a sort order, as in `ROW_NUMBER() … WHERE n <= 3`. The output is a changelog
//! with the net changes after each input batch.
//!
//! Ties go to the row that arrived first, except when selecting each key's newest row by time, where the last arrival wins.
//!
//! With append-only input, rows that drop out of the top N are discarded. With a changelog all rows are retained,
//! because any may re-enter the top N; but if its events may be duplicated, a key keeps only its last row. Store key:
//! key group (u16 BE), the key's bytes. Value: last update (i64), then for each row the lengths of its sort key and its
//! data (u32 each), and both in Arrow's row format.

mod rows;

use super::batches::take_retractions;
use super::row_format::RowFormat;
use super::state::{AnyKeyedState, KeySlots, KeyedState, KeyedValues};
use super::{OperatorContext, StreamOperator, key_types};
use crate::error::{Error, ErrorContext, Result};
use crate::frame::BATCH_ROWS;
use crate::keys::RowSelection;
use arrow_array::{ArrayRef, Int8Array, Int64Array, RecordBatch};
use arrow_row::Rows;
use arrow_schema::SchemaRef;
use bytes::Buf;
use ef_proto::plan::{self, TimeDomain};
use ef_proto::schema::{RowKind, Schema};
use foldhash::fast::RandomState;
use rows::{BY_ARRIVAL, BY_SORT_KEY, RankedRow, RankedRows, RowOrder};
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The estimated memory per row in addition to its data.
const OVERHEAD: usize = 112;

/// Restored rows are numbered from 0, and new ones from here.
const FIRST_ARRIVAL: i64 = 1 << 40;

/// The in-memory state of a Top-N operator: each key's rows in sort order. Rows that compare equal are in arrival order.
struct TopNValues {
    rows: Vec<RankedRows>,
    order: RowOrder,
    bytes: usize,
}

impl KeyedValues for TopNValues {
    const OWNER: &'static str = "a Top-N";

    fn resize(&mut self, slots: usize) {
        self.rows.resize_with(slots, RankedRows::default);
    }

    fn put(&self, slot: u32, changed_ms: i64, out: &mut Vec<u8>) {
        out.extend_from_slice(&changed_ms.to_le_bytes());
        self.rows[slot as usize].for_each(self.order, &mut |entry| {
            out.extend_from_slice(&entry.order.to_le_bytes());
            out.extend_from_slice(&(entry.row().len() as u32).to_le_bytes());
            out.extend_from_slice(&entry.bytes);
        });
    }

    fn load(&mut self, slot: u32, value: &[u8]) -> Result<()> {
        let mut value = value.get(8..).ok_or_else(damaged)?;
        while !value.is_empty() {
            let mut number = || value.try_get_u32_le().map_err(|_| damaged());
            let (order, row) = (number()?, number()?);
            let bytes: Arc<[u8]> = value.split_off(..(order + row) as usize).ok_or_else(damaged)?.into();
            self.bytes += bytes.len() + OVERHEAD;
            let rows = &mut self.rows[slot as usize];
            rows.insert(RankedRow::new(bytes, order, rows.len() as i64), self.order);
        }
        Ok(())
    }

    fn is_empty(&self, slot: u32) -> bool {
        self.rows[slot as usize].len() == 0
    }

    fn reset(&mut self, slot: u32) {
        let gone = std::mem::take(&mut self.rows[slot as usize]);
        gone.for_each(self.order, &mut |entry| self.bytes -= entry.bytes.len() + OVERHEAD);
    }

    fn clear(&mut self, _keys: &KeySlots) -> Result<()> {
        (self.rows, self.bytes) = (Vec::new(), 0);
        Ok(())
    }

    fn memory_bytes(&self) -> usize {
        self.bytes + self.rows.capacity() * size_of::<RankedRows>()
    }
}

struct TopNOutputChange {
    kind: RowKind,
    entry: RankedRow,
    number: i64,
}

/// Keeps the first N rows of each key in a sort order, and emits their changes as a changelog.
pub struct TopNOperator {
    plan: plan::TopN,
    limit: usize,
    output: SchemaRef,
    state: KeyedState<TopNValues>,
    orders: RowFormat,
    rows: RowFormat,
    /// The number of the last row that arrived.
    arrived: i64,
}

impl TopNOperator {
    pub fn new(plan: &plan::TopN, input: &Schema, output: &Schema, max_parallelism: u16) -> Result<TopNOperator> {
        let cannot = || "rows cannot be sorted by these columns in a Top-N".to_string();
        let columns = input.len() - usize::from(plan.retracting);
        // In processing time the newest arrival goes first, without comparing times, because the clock may have jumped back.
        let order = if plan.time == Some(TimeDomain::Processing) { BY_ARRIVAL } else { BY_SORT_KEY };
        let values = TopNValues { rows: Vec::new(), order, bytes: 0 };
        Ok(TopNOperator {
            arrived: FIRST_ARRIVAL,
            limit: usize::try_from(plan.limit).unwrap_or(usize::MAX),
            output: output.to_arrow(),
            state: KeyedState::of(values, key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            orders: RowFormat::ordered(&plan.order, input).invalid(cannot)?,
            rows: RowFormat::of(&input.fields[..columns]).invalid(cannot)?,
            plan: plan.clone(),
        })
    }

    /// The key's current top N rows.
    fn top(&mut self, slot: u32) -> Vec<RankedRow> {
        let TopNValues { rows, order, .. } = &mut self.state.values;
        rows[slot as usize].top(self.limit, *order)
    }

    /// For a Top-1 of append-only rows, returns each key's best row in the batch, if it beats the stored one. Keys are
    /// in the order of their first such row.
    fn winners(&self, slots: &[u32], orders: &Rows) -> Vec<usize> {
        let (mut winners, mut places) = (Vec::new(), HashMap::<u32, usize, RandomState>::default());
        for (at, slot) in slots.iter().enumerate() {
            let order = orders.row(at).data();
            let held = || self.state.values.rows[*slot as usize].last();
            match places.entry(*slot) {
                Entry::Occupied(place) if self.ranks_after(orders.row(winners[*place.get()]).data(), order) => {}
                Entry::Occupied(place) => winners[*place.get()] = at,
                Entry::Vacant(_) if held().is_some_and(|held| self.ranks_after(held.order(), order)) => {}
                Entry::Vacant(place) => {
                    place.insert(winners.len());
                    winners.push(at);
                }
            }
        }
        winners
    }

    /// Appends the changes between a key's previous and current top N rows.
    fn compare(&self, before: &[RankedRow], after: &[RankedRow], changes: &mut Vec<TopNOutputChange>) {
        let mut change = |kind, entry: &RankedRow, at: usize| {
            changes.push(TopNOutputChange { kind, entry: entry.clone(), number: at as i64 + 1 });
        };
        if self.plan.numbered {
            for at in 0..before.len().max(after.len()) {
                match (before.get(at), after.get(at)) {
                    (Some(old), Some(new)) if old.row() == new.row() => {}
                    (Some(old), Some(new)) => {
                        change(RowKind::UpdateBefore, old, at);
                        change(RowKind::UpdateAfter, new, at);
                    }
                    (Some(old), None) => change(RowKind::Delete, old, at),
                    (None, Some(new)) => change(RowKind::Insert, new, at),
                    (None, None) => {}
                }
            }
            return;
        }
        let lacks = |rows: &[RankedRow], entry: &RankedRow| {
            rows.binary_search_by(|other| (self.state.values.order)(other, entry)).is_err()
        };
        let mut gone = before.iter().filter(|old| lacks(after, old));
        for new in after.iter().filter(|new| lacks(before, new)) {
            match gone.next() {
                // A duplicate row is suppressed, unless there is a TTL: then it must refresh downstream state.
                Some(old) if old.row() == new.row() && self.plan.ttl_ms.is_none() => {}
                Some(old) => {
                    change(RowKind::UpdateBefore, old, 0);
                    change(RowKind::UpdateAfter, new, 0);
                }
                None => change(RowKind::Insert, new, 0),
            }
        }
        gone.for_each(|old| change(RowKind::Delete, old, 0));
    }

    /// Whether a new row with the sort key `new` ranks after an older one.
    fn ranks_after(&self, old: &[u8], new: &[u8]) -> bool {
        match self.plan.time {
            None => old <= new,
            Some(TimeDomain::Event { .. }) => old < new,
            Some(TimeDomain::Processing) => false,
        }
    }

    fn too_many(&self) -> Error {
        let message = match self.limit {
            1 => "a scalar subquery gives more than one row".to_string(),
            limit => format!("a subquery gives more than {limit} rows"),
        };
        Error::invalid(message)
    }

    fn emit(&self, changes: &[TopNOutputChange], scope: &mut OperatorContext<'_>) -> Result<()> {
        for piece in changes.chunks(BATCH_ROWS) {
            let mut columns =
                self.rows.decode(piece.iter().map(|change| change.entry.row()), "cannot read the rows of a Top-N")?;
            if self.plan.numbered {
                columns.push(Arc::new(Int64Array::from_iter_values(piece.iter().map(|change| change.number))));
            }
            columns.push(Arc::new(Int8Array::from_iter_values(piece.iter().map(|change| change.kind as i8))));
            scope.emit(&self.output, columns, "cannot build the output of a Top-N")?;
        }
        Ok(())
    }
}

impl StreamOperator for TopNOperator {
    fn on_batch(&mut self, _input: usize, mut batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        self.state.tick(scope.now_ms);
        let retracts = take_retractions(&mut batch, self.plan.retracting)?;
        let columns: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        let slots = self.state.find(&columns, RowSelection::All(batch.num_rows()), scope.store)?;
        let by: Vec<ArrayRef> = self.plan.order.iter().map(|order| batch.column(order.column).clone()).collect();
        let orders = self.orders.encode(&by, "encoding an order")?;
        let rows = self.rows.encode(batch.columns(), "encoding rows")?;
        // The keys whose rows changed, each with its previous top N.
        let mut touched: Vec<(u32, Vec<RankedRow>)> = Vec::new();
        let mut known: HashSet<u32, RandomState> = HashSet::default();
        let is_top_1 = self.limit == 1 && !self.plan.retracting && !self.plan.strict;
        let mut bytes = Vec::new();
        for at in if is_top_1 { self.winners(&slots, &orders) } else { (0..slots.len()).collect() } {
            let (slot, order, row) = (slots[at], orders.row(at).data(), rows.row(at).data());
            let held = &self.state.values.rows[slot as usize];
            if !self.plan.retracting && held.len() >= self.limit {
                if self.plan.strict {
                    return Err(self.too_many());
                }
                if held.last().is_none_or(|last| self.ranks_after(last.order(), order)) {
                    continue;
                }
            }
            let before = (!known.contains(&slot)).then(|| self.top(slot));
            let TopNValues { rows: held, bytes: held_bytes, order: by } = &mut self.state.values;
            let held = &mut held[slot as usize];
            let gone = match retracts[at] {
                true if self.plan.replaces => held.first().cloned().map(|first| held.remove(first, *by)),
                true => held.retract(row, *by),
                false => {
                    bytes.clear();
                    bytes.extend_from_slice(order);
                    bytes.extend_from_slice(row);
                    *held_bytes += bytes.len() + OVERHEAD;
                    self.arrived += 1;
                    let tie = if self.plan.time.is_some() { -self.arrived } else { self.arrived };
                    held.insert(RankedRow::new(bytes.as_slice().into(), order.len() as u32, tie), *by);
                    let forgets = (!self.plan.retracting || self.plan.replaces) && held.len() > self.limit;
                    forgets.then(|| held.last().cloned()).flatten().map(|last| held.remove(last, *by))
                }
            };
            *held_bytes -= gone.map_or(0, |bytes| bytes + OVERHEAD);
            // The row to retract may be missing because the state TTL has removed it.
            if let Some(before) = before.filter(|_| gone.is_some() || !retracts[at]) {
                known.insert(slot);
                touched.push((slot, before));
                self.state.changed(slot);
            }
        }
        let held = &self.state.values.rows;
        if self.plan.strict && touched.iter().any(|(slot, _)| held[*slot as usize].len() > self.limit) {
            return Err(self.too_many());
        }
        let mut changes = Vec::new();
        for (slot, before) in &touched {
            let after = self.top(*slot);
            self.compare(before, &after, &mut changes);
        }
        self.emit(&changes, scope)?;
        touched.iter().for_each(|(slot, _)| self.state.touch(*slot));
        self.state.settle();
        Ok(())
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }
}

fn damaged() -> Error {
    Error::corrupt("a value of a Top-N's state is cut short")
}

#[cfg(test)]
mod tests;
