//! Deduplication: emits the first row of each key by time, once, and never retracts it. With processing time it is
//! emitted at once; with event time only when the watermark reaches it, because an earlier row may still arrive.
//!
//! After a key's row is emitted, only the key is retained. State: see `KeyedEntryState`; an entry is a tag byte, followed for a
//! buffered row by its time and the row. A job that started when deduplication was planned as a Top-N has Top-N state
//! ([`super::top_n`]), whose rows all count as emitted.

use super::batches::pick;
use super::keyed::{KeyedEntryState, KeyedStateEntry, put_bytes, take_bytes, take_i64};
use super::row_format::RowFormat;
use super::state::{AnyKeyedState, ChunkedStoreScan};
use super::timed_batch::TimedBatch;
use super::window_assign::times_ms;
use super::{OperatorContext, StreamOperator, UntimelyRowCounts, key_types};
use crate::error::{Error, ErrorContext, Result};
use crate::keys::RowSelection;
use crate::state::{KeyedStateStore, StateStoreKind};
use arrow_array::{ArrayRef, Int8Array, Int64Array, RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use ef_proto::plan::{self, TimeDomain};
use ef_proto::schema::{RowKind, Schema};
use std::sync::Arc;

/// The format version of the operator's checkpoint blob (its non-keyed state).
const VERSION: u8 = 2;
/// The format version of the Top-N operator's checkpoint state. It identifies checkpoints of older jobs, which
/// deduplicated with a Top-N.
const TOP_N: u8 = 1;

/// The tag bytes that start a deduplication state entry. State written by the Top-N operator, which older jobs used for
/// deduplication, starts with 0, 1 or 255 (the null marker of Arrow's row format), so the two cannot be confused.
const WAITS: u8 = 2;
const LEFT: u8 = 3;

/// The estimated memory per row in addition to its data.
const OVERHEAD: usize = 16;

#[derive(Default)]
enum FirstRowState {
    #[default]
    None,
    Waits(i64, Box<[u8]>),
    Left,
}

impl KeyedStateEntry for FirstRowState {
    const OWNER: &'static str = "a deduplication";

    fn put(&self, out: &mut Vec<u8>) {
        match self {
            FirstRowState::None => {}
            FirstRowState::Waits(time_ms, row) => {
                out.push(WAITS);
                out.extend_from_slice(&time_ms.to_le_bytes());
                put_bytes(row, out);
            }
            FirstRowState::Left => out.push(LEFT),
        }
    }

    fn get(bytes: &mut &[u8]) -> Result<FirstRowState> {
        let Some((kind, rest)) = bytes.split_first() else { return Ok(FirstRowState::None) };
        *bytes = rest;
        Ok(match *kind {
            WAITS => FirstRowState::Waits(take_i64(bytes)?, take_bytes(bytes)?),
            _ => FirstRowState::Left,
        })
    }

    fn is_empty(&self) -> bool {
        matches!(self, FirstRowState::None)
    }

    fn heap_bytes(&self) -> usize {
        if let FirstRowState::Waits(_, row) = self { row.len() + OVERHEAD } else { 0 }
    }

    fn rows(&self) -> usize {
        usize::from(matches!(self, FirstRowState::Waits(..)))
    }

    fn due_ms(&self) -> Option<i64> {
        if let FirstRowState::Waits(time_ms, _) = self { Some(*time_ms) } else { None }
    }
}

/// Emits the first row of each key by time, once.
pub struct DeduplicateOperator {
    keys: Vec<usize>,
    time: TimeDomain,
    numbered: bool,
    output: SchemaRef,
    first: KeyedEntryState<FirstRowState>,
    rows: RowFormat,
    /// The last batch, until the next watermark, batch or checkpoint.
    pending: Option<TimedBatch>,
    watermark: i64,
    untimely: UntimelyRowCounts,
}

impl DeduplicateOperator {
    pub fn new(
        plan: &plan::TopN,
        time: TimeDomain,
        input: &Schema,
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<DeduplicateOperator> {
        Ok(DeduplicateOperator {
            keys: plan.keys.clone(),
            time,
            numbered: plan.numbered,
            output: output.to_arrow(),
            first: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            rows: RowFormat::of(&input.fields)
                .invalid(|| "rows with these columns cannot be buffered for deduplication".into())?,
            pending: None,
            watermark: i64::MIN,
            untimely: UntimelyRowCounts::default(),
        })
    }

    fn emit(&self, mut columns: Vec<ArrayRef>, rows: usize, scope: &mut OperatorContext<'_>) -> Result<()> {
        if rows == 0 {
            return Ok(());
        }
        if self.numbered {
            columns.push(Arc::new(Int64Array::from_value(1, rows)));
        }
        columns.push(Arc::new(Int8Array::from_value(RowKind::Insert as i8, rows)));
        scope.emit(&self.output, columns, "cannot build the output of a deduplication")
    }

    /// Deduplicates by processing time: emits each new key's first row immediately.
    fn pass(&mut self, batch: &RecordBatch, ids: Vec<u32>, scope: &mut OperatorContext<'_>) -> Result<()> {
        let mut leaving = Vec::new();
        for (row, id) in (0..).zip(ids) {
            if self.first.entry(id).is_empty() {
                self.first.change(id, |first| *first = FirstRowState::Left);
                leaving.push(row);
            }
        }
        let columns = picked(batch, leaving.clone())?;
        self.emit(columns, leaving.len(), scope)
    }

    /// Deduplicates the pending batch by event time. Buffers the earliest row of each key; on a tie, the one that arrived
    /// first. Those up to `due_ms` are returned instead, in time order.
    fn hold(&mut self, due_ms: Option<i64>, store: &mut dyn KeyedStateStore) -> Result<Option<TimedBatch>> {
        let Some(TimedBatch { batch, rows }) = self.pending.take() else { return Ok(None) };
        let keys: Vec<ArrayRef> = self.keys.iter().map(|key| batch.column(*key).clone()).collect();
        let there: Vec<u32> = rows.iter().map(|(_, row)| *row).collect();
        let mut candidates = Vec::with_capacity(rows.len());
        let ids = self.first.find(&keys, RowSelection::Some(&there), store)?;

        for (at, (&(time_ms, row), &id)) in rows.iter().zip(&ids).enumerate() {
            self.first.prefetch_after(&ids, at);
            match self.first.entry(id) {
                FirstRowState::Left => {}
                // The row is late: rows with later times may already have been emitted.
                _ if time_ms <= self.watermark => self.untimely.count_late(1, time_ms, self.watermark),
                _ => candidates.push((time_ms, row, id)),
            }
        }

        candidates.sort_unstable_by_key(|(time_ms, row, _)| (*time_ms, *row));
        let mut released = Vec::new();
        let mut waiting = Vec::new();
        for (time_ms, row, id) in candidates {
            let state = match self.first.entry(id) {
                FirstRowState::Left => continue,
                FirstRowState::Waits(known_ms, _) if *known_ms <= time_ms => continue,
                _ if Some(time_ms) <= due_ms => {
                    released.push((time_ms, row));
                    FirstRowState::Left
                }
                _ => {
                    waiting.push((time_ms, row, id));
                    FirstRowState::Waits(time_ms, Box::default())
                }
            };
            self.first.change(id, |first| *first = state);
        }

        let rows = UInt32Array::from_iter_values(waiting.iter().map(|(_, row, _)| *row));
        let encoded = self.rows.encode(&pick(batch.columns(), &rows, SELECTING)?, "encoding rows")?;
        for (row, (time_ms, _, id)) in encoded.iter().zip(waiting) {
            self.first.change(id, |first| *first = FirstRowState::Waits(time_ms, row.data().into()));
        }

        self.first.settle();
        Ok(Some(TimedBatch { batch, rows: released }))
    }

    /// Emits stored rows, and those that `hold` has released, in time order.
    fn emit_due(
        &self,
        stored: &[(i64, Box<[u8]>)],
        released: Option<TimedBatch>,
        scope: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let decoded = self.rows.decode(stored.iter().map(|(_, row)| &**row), "a deduplication")?;
        match released.filter(|released| !released.rows.is_empty()) {
            None => self.emit(decoded, stored.len(), scope),
            Some(released) => {
                let columns = released.merged_with(&decoded, stored.iter().map(|(time_ms, _)| *time_ms))?;
                self.emit(columns, stored.len() + released.rows.len(), scope)
            }
        }
    }
}

const SELECTING: &str = "cannot select the rows of a deduplication";

fn picked(batch: &RecordBatch, rows: Vec<u32>) -> Result<Vec<ArrayRef>> {
    if rows.len() == batch.num_rows() {
        return Ok(batch.columns().to_vec());
    }
    pick(batch.columns(), &UInt32Array::from(rows), SELECTING)
}

impl StreamOperator for DeduplicateOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.on_clock(scope)?;
        match self.time {
            TimeDomain::Processing => {
                let keys: Vec<ArrayRef> = self.keys.iter().map(|key| batch.column(*key).clone()).collect();
                let ids = self.first.find(&keys, RowSelection::All(batch.num_rows()), scope.store)?;
                self.pass(&batch, ids, scope)?;
                self.first.settle();
            }
            TimeDomain::Event { column } => {
                let mut times = Vec::new();
                times_ms(batch.column(column), &mut times)?;
                let rows: Vec<(i64, u32)> =
                    times.iter().zip(0..).filter_map(|(time, row)| Some(((*time)?, row))).collect();
                self.untimely.null_time_rows += (times.len() - rows.len()) as u64;
                let has_late = rows.iter().any(|(time_ms, _)| *time_ms <= self.watermark);
                self.pending = Some(TimedBatch { batch, rows });
                // Late rows are counted at once.
                if has_late {
                    self.hold(None, scope.store)?;
                }
            }
        }
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.on_settled(self.watermark.max(watermark), scope)?;
        self.watermark = self.watermark.max(watermark);
        Ok(())
    }

    fn oldest_buffered_ms(&self) -> Option<i64> {
        self.first.first_due_ms()
    }

    fn on_settled(&mut self, time: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        let mut released = self.hold(Some(time), scope.store)?;
        while let Some(due) = self.first.due(time, scope.store)? {
            let mut leaving = Vec::with_capacity(due.len());
            for (at, &id) in due.iter().enumerate() {
                self.first.prefetch_after(&due, at);
                if let FirstRowState::Waits(time_ms, row) =
                    self.first.change(id, |first| std::mem::replace(first, FirstRowState::Left))
                {
                    leaving.push((time_ms, row));
                }
            }
            self.first.settle();
            let is_last = self.first.first_due_ms().is_none_or(|due_ms| due_ms > time);
            self.emit_due(&leaving, released.take_if(|_| is_last), scope)?;
        }
        if released.is_some() { self.emit_due(&[], released, scope) } else { Ok(()) }
    }

    fn on_clock(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.hold(None, scope.store)?;
        self.first.on_clock(scope.now_ms, scope.store)
    }

    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.hold(None, store)?;
        self.first.spill(store)
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.first)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.first)
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.hold(None, store)?;
        self.first.write(store)?;
        Ok([&[VERSION][..], &self.watermark.to_le_bytes()].concat())
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        let mut watermarks = Vec::with_capacity(blobs.len());
        for blob in blobs {
            match blob.split_first() {
                Some((&VERSION, mut rest)) => watermarks.push(take_i64(&mut rest)?),
                Some((&TOP_N, _)) if store.kind() == StateStoreKind::Disk => return self.take_over(store),
                Some((&TOP_N, _)) => {}
                _ => return Err(self.first.unknown_form()),
            }
        }
        // All checkpointed subtasks were at the same barrier, so any of their watermarks will do; take the lowest.
        self.watermark = watermarks.into_iter().min().unwrap_or(i64::MIN);
        self.first.restore(store, blobs.is_empty())
    }

    fn rewind_to_clock(&mut self, now_ms: i64) {
        if ef_proto::clock::is_ahead(self.watermark, now_ms) {
            self.watermark = i64::MIN;
        }
    }

    fn untimely(&self) -> UntimelyRowCounts {
        self.untimely
    }
}

impl DeduplicateOperator {
    /// Converts the on-disk state of an older job, which deduplicated with a Top-N: each stored row becomes an entry
    /// that marks its key as already emitted ([`LEFT`]). The entry keeps the time of the last change and has no timer.
    fn take_over(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let mut pieces = ChunkedStoreScan::all();
        while let Some(entries) = pieces.next(store, |_, _| Ok(true))? {
            for (key, value) in &entries {
                let updated = value
                    .get(..8)
                    .ok_or_else(|| Error::corrupt("a row of a Top-N is cut short in the restored state"))?;
                store.put(key, &[updated, &i64::MAX.to_le_bytes(), &[LEFT]].concat())?;
            }
        }
        self.first.restore(store, false)
    }
}

#[cfg(test)]
mod tests;
