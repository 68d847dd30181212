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
use super::window_assign::times_ms;
use super::{OperatorContext, StreamOperator, UntimelyRowCounts, key_types};
use crate::error::{Error, ErrorContext, Result};
use crate::frame::BATCH_ROWS;
use crate::keys::RowSelection;
use crate::state::{KeyedStateStore, StateStoreKind};
use arrow_array::{ArrayRef, Int8Array, Int64Array, RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use ef_proto::plan::{self, TimeDomain};
use ef_proto::schema::{RowKind, Schema};
use foldhash::fast::RandomState;
use std::collections::HashMap;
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

    /// Deduplicates by event time: buffers the earliest row of each key; on a tie, the one that arrived first.
    fn hold(&mut self, batch: &RecordBatch, times: &[Option<i64>], there: &[u32], ids: Vec<u32>) -> Result<()> {
        let mut best: HashMap<u32, (i64, u32), RandomState> = HashMap::default();
        for (row, id) in there.iter().zip(ids) {
            let Some(time_ms) = times[*row as usize] else { continue };
            let known = match self.first.entry(id) {
                FirstRowState::Left => continue,
                FirstRowState::Waits(known, _) => Some(*known),
                FirstRowState::None => None,
            };
            // The row is late: rows with later times may already have been emitted.
            if time_ms <= self.watermark {
                self.untimely.count_late(1, time_ms, self.watermark);
                continue;
            }
            let known = best.get(&id).map(|(best, _)| *best).or(known);
            if known.is_none_or(|known| time_ms < known) {
                best.insert(id, (time_ms, *row));
            }
        }
        let mut best: Vec<(u32, (i64, u32))> = best.into_iter().collect();
        best.sort_unstable_by_key(|(_, (_, row))| *row);
        let columns = picked(batch, best.iter().map(|(_, (_, row))| *row).collect())?;
        let rows = self.rows.encode(&columns, "encoding rows")?;
        for (row, (id, (time_ms, _))) in rows.iter().zip(best) {
            let kept = FirstRowState::Waits(time_ms, row.as_ref().into());
            self.first.change(id, |first| *first = kept);
        }
        Ok(())
    }
}

fn picked(batch: &RecordBatch, rows: Vec<u32>) -> Result<Vec<ArrayRef>> {
    if rows.len() == batch.num_rows() {
        return Ok(batch.columns().to_vec());
    }
    pick(batch.columns(), &UInt32Array::from(rows), "cannot select the rows of a deduplication")
}

impl StreamOperator for DeduplicateOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.first.on_clock(scope.now_ms, scope.store)?;
        let keys: Vec<ArrayRef> = self.keys.iter().map(|key| batch.column(*key).clone()).collect();
        match self.time {
            TimeDomain::Processing => {
                let ids = self.first.find(&keys, RowSelection::All(batch.num_rows()), scope.store)?;
                self.pass(&batch, ids, scope)?;
            }
            TimeDomain::Event { column } => {
                let mut times = Vec::new();
                times_ms(batch.column(column), &mut times)?;
                self.untimely.null_time_rows += times.iter().filter(|time| time.is_none()).count() as u64;
                let there: Vec<u32> = (0..times.len() as u32).filter(|row| times[*row as usize].is_some()).collect();
                let ids = self.first.find(&keys, RowSelection::Some(&there), scope.store)?;
                self.hold(&batch, &times, &there, ids)?;
            }
        }
        self.first.settle();
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.watermark = self.watermark.max(watermark);
        self.on_settled(self.watermark, scope)
    }

    fn on_settled(&mut self, time: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        while let Some(due) = self.first.due(time, scope.store)? {
            let mut leaving = Vec::with_capacity(due.len());
            for id in due {
                if let FirstRowState::Waits(time_ms, row) =
                    self.first.change(id, |first| std::mem::replace(first, FirstRowState::Left))
                {
                    leaving.push((time_ms, row));
                }
            }
            self.first.settle();
            leaving.sort_by_key(|(time_ms, _)| *time_ms);
            for leaving in leaving.chunks(BATCH_ROWS) {
                let columns = self.rows.decode(leaving.iter().map(|(_, row)| &**row), "a deduplication")?;
                self.emit(columns, leaving.len(), scope)?;
            }
        }
        Ok(())
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.first)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.first)
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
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
