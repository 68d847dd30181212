//! The Top-1 of append-only rows, such as each device's latest reading. It has the results and the stored format of
//! [`super::TopNOperator`], but keeps each key's row in place, and changes it at most once for each batch.

use super::{damaged, put_row, ranks_after, take_row};
use crate::error::{ErrorContext, Result};
use crate::frame::BATCH_ROWS;
use crate::keys::{RowSelection, prefetch};
use crate::operator::DownstreamState;
use crate::operator::batches::pick;
use crate::operator::inline_bytes::InlineBytes;
use crate::operator::row_format::RowFormat;
use crate::operator::state::{AnyKeyedState, KeySlots, KeyedState, KeyedValues};
use crate::operator::{OperatorContext, StreamOperator, key_types};
use arrow_array::{ArrayRef, Int8Array, Int64Array, RecordBatch, UInt32Array};
use arrow_row::Rows;
use arrow_schema::SchemaRef;
use ef_proto::plan;
use ef_proto::schema::{RowKind, Schema};
use std::num::NonZeroU32;
use std::sync::Arc;

/// How many rows ahead a key's row is prefetched.
const AHEAD: usize = 16;

#[derive(Default)]
struct BestRow {
    /// The encoded sort key and data.
    bytes: Option<InlineBytes<70>>,
    /// The length of the sort key.
    order: u32,
    /// While a batch is read: the key's place among those with a better row in it, counted from 1.
    winner: Option<NonZeroU32>,
}

#[derive(Default)]
struct BestRows {
    rows: Vec<BestRow>,
    allocated_bytes: usize,
}

impl BestRows {
    fn replace(&mut self, slot: u32, bytes: Option<&[u8]>, order: u32) -> BestRow {
        let allocated = |row: &BestRow| row.bytes.as_ref().map_or(0, InlineBytes::allocated_bytes);
        let new = BestRow { bytes: bytes.map(Into::into), order, winner: None };
        self.allocated_bytes = self.allocated_bytes + allocated(&new) - allocated(&self.rows[slot as usize]);
        std::mem::replace(&mut self.rows[slot as usize], new)
    }
}

impl KeyedValues for BestRows {
    const OWNER: &'static str = "a Top-N";

    fn resize(&mut self, slots: usize) {
        self.rows.resize_with(slots, BestRow::default);
    }

    fn put(&self, slot: u32, changed_ms: i64, out: &mut Vec<u8>) {
        let BestRow { bytes, order, .. } = &self.rows[slot as usize];
        out.extend_from_slice(&changed_ms.to_le_bytes());
        bytes.iter().for_each(|bytes| put_row(bytes, *order, out));
    }

    fn load(&mut self, slot: u32, value: &[u8]) -> Result<()> {
        let mut rows = value.get(8..).ok_or_else(damaged)?;
        if !rows.is_empty() {
            let (bytes, order) = take_row(&mut rows)?;
            self.replace(slot, Some(bytes), order);
        }
        Ok(())
    }

    fn is_empty(&self, slot: u32) -> bool {
        self.rows[slot as usize].bytes.is_none()
    }

    fn reset(&mut self, slot: u32) {
        self.replace(slot, None, 0);
    }

    fn clear(&mut self, _keys: &KeySlots) -> Result<()> {
        *self = BestRows::default();
        Ok(())
    }

    fn memory_bytes(&self) -> usize {
        self.allocated_bytes + self.rows.capacity() * size_of::<BestRow>()
    }
}

/// Keeps the first row of each key in a sort order, and emits its changes as a changelog.
pub struct BestRowOperator {
    plan: plan::TopN,
    output: SchemaRef,
    state: KeyedState<BestRows>,
    orders: RowFormat,
    rows: RowFormat,
    /// Whether a key with new rows emits its result even if that is unchanged, so that it does not expire downstream.
    repeats_results: bool,
}

impl BestRowOperator {
    /// Whether this operator can run the Top-N.
    pub fn runs(plan: &plan::TopN) -> bool {
        plan.limit == 1 && !plan.retracting && !plan.strict
    }

    pub fn new(plan: &plan::TopN, input: &Schema, output: &Schema, max_parallelism: u16) -> Result<BestRowOperator> {
        let cannot = || "rows cannot be sorted by these columns in a Top-N".to_string();
        Ok(BestRowOperator {
            output: output.to_arrow(),
            state: KeyedState::new(key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            orders: RowFormat::ordered(&plan.order, input).invalid(cannot)?,
            rows: RowFormat::of(&input.fields).invalid(cannot)?,
            plan: plan.clone(),
            repeats_results: false,
        })
    }

    /// Restarts the TTL of the keys that have rows in the batch but no winner, and returns them. Empty if no state expires.
    fn refresh_unchanged(&mut self, slots: &[u32]) -> Vec<u32> {
        if !self.repeats_results && (self.plan.ttl_ms.is_none() || self.plan.inserts) {
            return Vec::new();
        }

        let mut unchanged: Vec<u32> =
            slots.iter().copied().filter(|slot| self.state.values.rows[*slot as usize].winner.is_none()).collect();
        unchanged.sort_unstable();
        unchanged.dedup();
        unchanged.iter().for_each(|slot| self.state.changed(*slot));
        unchanged
    }

    /// Each key's best row in the batch, if it beats the stored one. Keys are in the order of their first such row.
    fn winners(&mut self, slots: &[u32], orders: &Rows) -> Vec<u32> {
        let rows = &mut self.state.values.rows;
        let mut winners = Vec::<u32>::new();
        for (at, slot) in slots.iter().enumerate() {
            if let Some(ahead) = slots.get(at + AHEAD).map(|slot| &rows[*slot as usize]) {
                prefetch(ahead);
                prefetch(&ahead.order);
            }

            let best = &mut rows[*slot as usize];
            let beats = |old: &[u8]| !ranks_after(self.plan.time, old, orders.row(at).data());
            match best.winner.map(|place| &mut winners[place.get() as usize - 1]) {
                Some(winner) if beats(orders.row(*winner as usize).data()) => *winner = at as u32,
                None if best.bytes.as_ref().is_none_or(|bytes| beats(&bytes[..best.order as usize])) => {
                    winners.push(at as u32);
                    best.winner = NonZeroU32::new(winners.len() as u32);
                }
                _ => {}
            }
        }
        winners
    }
}

impl StreamOperator for BestRowOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.state.tick(scope.now_ms);
        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        let slots = self.state.find(&keys, RowSelection::All(batch.num_rows()), scope.store)?;
        let by: Vec<ArrayRef> = self.plan.order.iter().map(|order| batch.column(order.column).clone()).collect();
        let orders = self.orders.encode(&by, "encoding an order")?;
        let winners = UInt32Array::from(self.winners(&slots, &orders));
        let rows = self.rows.encode(&pick(batch.columns(), &winners, "selecting rows")?, "encoding rows")?;
        let unchanged = self.refresh_unchanged(&slots);
        let mut replaced = Vec::with_capacity(winners.len());
        let mut bytes = Vec::new();

        for (at, row) in winners.values().iter().zip(&rows) {
            let slot = slots[*at as usize];
            let order = orders.row(*at as usize).data();
            bytes.clear();
            bytes.extend_from_slice(order);
            bytes.extend_from_slice(row.data());
            replaced.push(self.state.values.replace(slot, Some(&bytes), order.len() as u32));
            self.state.changed(slot);
        }

        self.state.settle();
        let mut changes: Vec<(RowKind, &[u8])> = Vec::with_capacity(2 * replaced.len());
        for (old, new) in replaced.iter().zip(&rows) {
            match old.bytes.as_ref().map(|bytes| &bytes[old.order as usize..]) {
                // A duplicate row is suppressed, unless it must refresh the TTL of downstream state.
                Some(old)
                    if old == new.data()
                        && (self.plan.numbered || self.plan.ttl_ms.is_none())
                        && !self.repeats_results => {}
                Some(old) => changes.extend([(RowKind::UpdateBefore, old), (RowKind::UpdateAfter, new.data())]),
                None => changes.push((RowKind::Insert, new.data())),
            }
        }

        for best in
            unchanged.iter().map(|slot| &self.state.values.rows[*slot as usize]).filter(|_| self.repeats_results)
        {
            let row = best.bytes.iter().map(|bytes| &bytes[best.order as usize..]);
            changes.extend(row.flat_map(|row| [(RowKind::UpdateBefore, row), (RowKind::UpdateAfter, row)]));
        }

        for piece in changes.chunks(BATCH_ROWS) {
            let mut columns = self.rows.decode(piece.iter().map(|(_, row)| *row), "cannot read the rows of a Top-N")?;
            if self.plan.numbered {
                columns.push(Arc::new(Int64Array::from_value(1, piece.len())));
            }
            columns.push(Arc::new(Int8Array::from_iter_values(piece.iter().map(|(kind, _)| *kind as i8))));
            scope.emit(&self.output, columns, "cannot build the output of a Top-N")?;
        }
        Ok(())
    }

    fn set_downstream(&mut self, downstream: DownstreamState) {
        self.repeats_results = downstream.expires;
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }
}
