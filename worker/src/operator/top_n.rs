//! Top-N: the first rows of each key in a sort order, as in `ROW_NUMBER() … WHERE n <= 3`. The output is a changelog
//! with the net changes after each input batch.
//!
//! Ties go to the row that arrived first, except when selecting each key's newest row by time, where the last arrival wins.
//!
//! With append-only input, rows that drop out of the top N are discarded. With a changelog all rows are retained,
//! because any may re-enter the top N. There are two exceptions: if its events may be duplicated, a key keeps only its
//! last row; and if each update improves its row's rank (`rising`), only the top N are kept.
//!
//! Store key: key group (u16 BE), the key's bytes. Value: last update (i64), then for each row the lengths of its sort
//! key and its data (u32 each), and both in Arrow's row format.

mod best_row;
mod rising;
mod rows;

pub use best_row::BestRowOperator;
pub use rising::ranks_only_rise;

use super::DownstreamState;
use super::batches::{pick, take_retractions};
use super::row_format::RowFormat;
use super::state::{AnyKeyedState, KeySlots, KeyedState, KeyedValues};
use super::{OperatorContext, StreamOperator, key_types};
use crate::error::{Error, ErrorContext, Result};
use crate::frame::BATCH_ROWS;
use crate::keys::RowSelection;
use crate::metrics::OperatorMetrics;
use arrow_array::{ArrayRef, Int8Array, Int64Array, RecordBatch, UInt32Array};
use arrow_row::Rows;
use arrow_schema::SchemaRef;
use bytes::Buf;
use ef_proto::counters::Counter;
use ef_proto::plan::{self, TimeDomain};
use ef_proto::schema::{RowKind, Schema};
use foldhash::fast::RandomState;
use rows::{BY_ARRIVAL, BY_SORT_KEY, RankedRow, RankedRows, RowOrder};
use std::collections::HashSet;
use std::sync::Arc;

/// The estimated memory per row in addition to its data.
const OVERHEAD: usize = 112;

/// Restored rows are numbered from 0, and new ones from here.
const FIRST_ARRIVAL: i64 = 1 << 40;

/// The in-memory state of a Top-N operator: each key's rows in sort order. Rows that compare equal are in arrival order.
struct TopNValues {
    rows: Vec<RankedRows>,
    order: RowOrder,
    /// The most rows of a key that are loaded from the store.
    loaded_max: usize,
    bytes: usize,
}

impl KeyedValues for TopNValues {
    const OWNER: &'static str = "a Top-N";

    fn resize(&mut self, slots: usize) {
        self.rows.resize_with(slots, RankedRows::default);
    }

    fn put(&self, slot: u32, changed_ms: i64, out: &mut Vec<u8>) {
        out.extend_from_slice(&changed_ms.to_le_bytes());
        self.rows[slot as usize].for_each(self.order, &mut |entry| put_row(&entry.bytes, entry.order, out));
    }

    fn load(&mut self, slot: u32, value: &[u8]) -> Result<()> {
        let mut value = value.get(8..).ok_or_else(damaged)?;
        while !value.is_empty() && self.rows[slot as usize].len() < self.loaded_max {
            let (bytes, order) = take_row(&mut value)?;
            self.bytes += bytes.len() + OVERHEAD;
            let rows = &mut self.rows[slot as usize];
            rows.insert(RankedRow::new(bytes.into(), order, rows.len() as i64), self.order);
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
    /// Whether a row that has left the top N can never return to it.
    is_final: bool,
    /// Whether a key with new rows emits its result even if that is unchanged, so that it does not expire downstream.
    repeats_results: bool,
    unmatched_retractions: u64,
}

impl TopNOperator {
    pub fn new(plan: &plan::TopN, input: &Schema, output: &Schema, max_parallelism: u16) -> Result<TopNOperator> {
        let cannot = || "rows cannot be sorted by these columns in a Top-N".to_string();
        let columns = input.len() - usize::from(plan.retracting);
        // In processing time the newest arrival goes first, without comparing times, because the clock may have jumped back.
        let order = if plan.time == Some(TimeDomain::Processing) { BY_ARRIVAL } else { BY_SORT_KEY };
        let values = TopNValues { rows: Vec::new(), order, loaded_max: usize::MAX, bytes: 0 };

        Ok(TopNOperator {
            arrived: FIRST_ARRIVAL,
            is_final: !plan.retracting,
            repeats_results: false,
            unmatched_retractions: 0,
            limit: usize::try_from(plan.limit).unwrap_or(usize::MAX),
            output: output.to_arrow(),
            state: KeyedState::of(values, key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            orders: RowFormat::ordered(&plan.order, input).invalid(cannot)?,
            rows: RowFormat::of(&input.fields[..columns]).invalid(cannot)?,
            plan: plan.clone(),
        })
    }

    /// Keeps only the top N of a changelog for which [`ranks_only_rise`] holds.
    pub fn with_rising_ranks(mut self) -> TopNOperator {
        (self.is_final, self.state.values.loaded_max) = (true, self.limit);
        self
    }

    /// The key's current top N rows.
    fn top(&mut self, slot: u32) -> Vec<RankedRow> {
        let TopNValues { rows, order, .. } = &mut self.state.values;
        rows[slot as usize].top(self.limit, *order)
    }

    /// The batch's rows, without those that sort after a full top N and so cannot change it.
    fn candidates(&self, slots: &[u32], orders: &Rows) -> Vec<u32> {
        let may_skip = self.is_final && !self.plan.strict && self.plan.time != Some(TimeDomain::Processing);
        let is_outside = |at: &u32| {
            let held = &self.state.values.rows[slots[*at as usize] as usize];
            held.len() >= self.limit && held.last().is_some_and(|last| last.order() < orders.row(*at as usize).data())
        };
        (0..slots.len() as u32).filter(|at| !(may_skip && is_outside(at))).collect()
    }

    /// Appends the changes between a key's previous and current top N rows.
    fn compare(&self, before: &[RankedRow], after: &[RankedRow], changes: &mut Vec<TopNOutputChange>) {
        let mut change = |kind, entry: &RankedRow, at: usize| {
            changes.push(TopNOutputChange { kind, entry: entry.clone(), number: at as i64 + 1 });
        };
        if self.plan.numbered {
            for at in 0..before.len().max(after.len()) {
                match (before.get(at), after.get(at)) {
                    (Some(old), Some(new)) if old.row() == new.row() && !self.repeats_results => {}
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
        for kept in before.iter().filter(|old| self.repeats_results && !lacks(after, old)) {
            change(RowKind::UpdateBefore, kept, 0);
            change(RowKind::UpdateAfter, kept, 0);
        }

        let mut gone = before.iter().filter(|old| lacks(after, old));
        for new in after.iter().filter(|new| lacks(before, new)) {
            match gone.next() {
                // A duplicate row is suppressed, unless there is a TTL: then it must refresh downstream state.
                Some(old) if old.row() == new.row() && self.plan.ttl_ms.is_none() && !self.repeats_results => {}
                Some(old) => {
                    change(RowKind::UpdateBefore, old, 0);
                    change(RowKind::UpdateAfter, new, 0);
                }
                None => change(RowKind::Insert, new, 0),
            }
        }
        gone.for_each(|old| change(RowKind::Delete, old, 0));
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
        let candidates = UInt32Array::from(self.candidates(&slots, &orders));
        let rows = if candidates.len() == slots.len() {
            self.rows.encode(batch.columns(), "encoding rows")?
        } else {
            self.rows.encode(&pick(batch.columns(), &candidates, "selecting rows")?, "encoding rows")?
        };
        // The keys whose rows changed, each with its previous top N.
        let mut touched: Vec<(u32, Vec<RankedRow>)> = Vec::new();
        let mut known: HashSet<u32, RandomState> = HashSet::default();
        let mut bytes = Vec::new();
        for (at, row) in candidates.values().iter().map(|at| *at as usize).zip(&rows) {
            let slot = slots[at];
            let order = orders.row(at).data();
            let row = row.data();
            let held = &self.state.values.rows[slot as usize];

            if self.is_final && !retracts[at] && held.len() >= self.limit {
                if self.plan.strict {
                    return Err(self.too_many());
                }
                if held.last().is_none_or(|last| ranks_after(self.plan.time, last.order(), order)) {
                    continue;
                }
            }

            let before = (!known.contains(&slot)).then(|| self.top(slot));
            let TopNValues { rows: held, bytes: held_bytes, order: by, .. } = &mut self.state.values;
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
                    let forgets = (self.is_final || self.plan.replaces) && held.len() > self.limit;
                    forgets.then(|| held.last().cloned()).flatten().map(|last| held.remove(last, *by))
                }
            };

            *held_bytes -= gone.map_or(0, |bytes| bytes + OVERHEAD);
            self.unmatched_retractions +=
                u64::from(retracts[at] && gone.is_none() && !self.is_final && !self.plan.replaces);

            // The row to retract may be missing because the state TTL has removed it.
            if let Some(before) = before.filter(|_| gone.is_some() || !retracts[at]) {
                known.insert(slot);
                touched.push((slot, before));
                self.state.changed(slot);
            }
        }
        if self.repeats_results || self.plan.ttl_ms.is_some() && !self.plan.inserts {
            // A key is not idle just because its rows stay outside the top N.
            for slot in slots.iter().filter(|slot| known.insert(**slot)) {
                touched.push((*slot, self.top(*slot)));
                self.state.changed(*slot);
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

    fn set_downstream(&mut self, downstream: DownstreamState) {
        self.repeats_results = downstream.expires;
    }

    fn count(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnmatchedRetractions, self.unmatched_retractions);
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }
}

/// Appends a row to a stored value. `bytes` begin with its sort key of `order` bytes.
fn put_row(bytes: &[u8], order: u32, out: &mut Vec<u8>) {
    out.extend_from_slice(&order.to_le_bytes());
    out.extend_from_slice(&(bytes.len() as u32 - order).to_le_bytes());
    out.extend_from_slice(bytes);
}

fn take_row<'a>(value: &mut &'a [u8]) -> Result<(&'a [u8], u32)> {
    let mut number = || value.try_get_u32_le().map_err(|_| damaged());
    let order = number()?;
    let row = number()?;
    Ok((value.split_off(..order as usize + row as usize).ok_or_else(damaged)?, order))
}

/// Whether a new row with the sort key `new` ranks after an older one.
fn ranks_after(time: Option<TimeDomain>, old: &[u8], new: &[u8]) -> bool {
    match time {
        None => old <= new,
        Some(TimeDomain::Event { .. }) => old < new,
        Some(TimeDomain::Processing) => false,
    }
}

fn damaged() -> Error {
    Error::corrupt("a value of a Top-N's state is cut short")
}

#[cfg(test)]
mod tests;
