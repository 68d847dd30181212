//! Deduplication: emits the first row of each key by time, once, and never retracts it. With processing time it is
//! emitted at once; with event time only when the watermark reaches it, because an earlier row may still arrive.
//!
//! With event time, the last batch stays pending, because a watermark usually follows it. The rows that this watermark
//! reaches are released straight from the batch. Only later ones are encoded and buffered in their key's state, with a
//! timer. A slot is the small integer that identifies a key while its state is in memory.
//!
//! After a key's row is emitted, only the key is retained. State: see `KeyedEntryState`; an entry is a tag byte,
//! followed for a buffered row by its time and the row. A job that started when deduplication was planned as a Top-N
//! has Top-N state ([`super::top_n`]), whose rows all count as emitted.

use super::batches::{gather_rows, select_columns};
use super::keyed::{KeyedEntryState, KeyedStateEntry, put_bytes, take_bytes, take_i64};
use super::row_format::RowFormat;
use super::state::{AnyKeyedState, ChunkedStoreScan};
use super::timed_batch::TimedBatch;
use super::window_assign::read_timestamps_as_ms;
use super::{OperatorContext, RestoredTime, StreamOperator, TimeStatus, UntimelyRowCounts, key_types};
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
const TOP_N_VERSION: u8 = 1;

/// The tag bytes that start a deduplication state entry. State written by the Top-N operator, which older jobs used for
/// deduplication, starts with 0, 1 or 255 (the null marker of Arrow's row format), so the two cannot be confused.
const BUFFERED_TAG: u8 = 2;
const EMITTED_TAG: u8 = 3;

/// The estimated memory per row in addition to its data.
const ROW_OVERHEAD_BYTES: usize = 16;

const NO_WATERMARK: i64 = i64::MIN;

const CANNOT_SELECT: &str = "cannot select the rows of a deduplication";

/// A row that may be its key's first.
struct CandidateRow {
    time_ms: i64,
    /// The row's index in the batch.
    row: u32,
    slot: u32,
}

/// What has become of a key's first row.
#[derive(Default)]
enum FirstRowState {
    #[default]
    None,
    /// The event time and the encoding of the earliest row so far, which waits for the watermark.
    Buffered {
        time_ms: i64,
        row: Box<[u8]>,
    },
    Emitted,
}

impl KeyedStateEntry for FirstRowState {
    const OWNER: &'static str = "a deduplication";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        match self {
            FirstRowState::None => {}
            FirstRowState::Buffered { time_ms, row } => {
                out.push(BUFFERED_TAG);
                out.extend_from_slice(&time_ms.to_le_bytes());
                put_bytes(row, out);
            }
            FirstRowState::Emitted => out.push(EMITTED_TAG),
        }
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<FirstRowState> {
        let Some((tag, rest)) = bytes.split_first() else { return Ok(FirstRowState::None) };
        *bytes = rest;
        Ok(match *tag {
            BUFFERED_TAG => FirstRowState::Buffered { time_ms: take_i64(bytes)?, row: take_bytes(bytes)? },
            // `EMITTED_TAG`, or a row of an older job's Top-N.
            _ => FirstRowState::Emitted,
        })
    }

    fn is_empty(&self) -> bool {
        matches!(self, FirstRowState::None)
    }

    fn heap_bytes(&self) -> usize {
        if let FirstRowState::Buffered { row, .. } = self { row.len() + ROW_OVERHEAD_BYTES } else { 0 }
    }

    fn buffered_row_count(&self) -> usize {
        usize::from(matches!(self, FirstRowState::Buffered { .. }))
    }

    fn next_timer_ms(&self) -> Option<i64> {
        if let FirstRowState::Buffered { time_ms, .. } = self { Some(*time_ms) } else { None }
    }
}

/// Emits the first row of each key by time, once.
pub struct DeduplicateOperator {
    key_columns: Vec<usize>,
    time: TimeDomain,
    emits_row_number: bool,
    output: SchemaRef,
    first_rows: KeyedEntryState<FirstRowState>,
    row_format: RowFormat,
    /// The last batch, until the next watermark, batch or checkpoint.
    pending_batch: Option<TimedBatch>,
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
            key_columns: plan.keys.clone(),
            time,
            emits_row_number: plan.numbered,
            output: output.to_arrow(),
            first_rows: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            row_format: RowFormat::of(&input.fields)
                .invalid(|| "rows with these columns cannot be buffered for deduplication".into())?,
            pending_batch: None,
            watermark: NO_WATERMARK,
            untimely: UntimelyRowCounts::default(),
        })
    }

    fn emit_inserts(
        &self,
        mut columns: Vec<ArrayRef>,
        row_count: usize,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        if row_count == 0 {
            return Ok(());
        }
        if self.emits_row_number {
            columns.push(Arc::new(Int64Array::from_value(1, row_count)));
        }
        columns.push(Arc::new(Int8Array::from_value(RowKind::Insert as i8, row_count)));
        context.emit(&self.output, columns, "cannot build the output of a deduplication")
    }

    /// Deduplicates by processing time: emits each new key's first row immediately.
    fn deduplicate_by_processing_time(&mut self, batch: &RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let keys = select_columns(batch, &self.key_columns);
        let slots = self.first_rows.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;

        let mut new_rows: Vec<u32> = Vec::new();
        for (row, slot) in (0..).zip(slots) {
            if self.first_rows.entry(slot).is_empty() {
                self.first_rows.update_entry(slot, |first| *first = FirstRowState::Emitted);
                new_rows.push(row);
            }
        }

        let row_count = new_rows.len();
        let columns = if row_count == batch.num_rows() {
            batch.columns().to_vec()
        } else {
            gather_rows(batch.columns(), &UInt32Array::from(new_rows), CANNOT_SELECT)?
        };
        self.emit_inserts(columns, row_count, context)?;
        self.first_rows.remove_empty_keys();
        Ok(())
    }

    /// Makes this the pending batch, so that the rows which the next watermark releases need not be stored.
    fn set_pending_batch(
        &mut self,
        batch: RecordBatch,
        time_column: usize,
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        let mut times = Vec::new();
        read_timestamps_as_ms(batch.column(time_column), &mut times)?;
        let rows: Vec<(i64, u32)> = times.iter().zip(0..).filter_map(|(time, row)| Some(((*time)?, row))).collect();
        self.untimely.null_time_rows += (times.len() - rows.len()) as u64;

        let has_late_rows = rows.iter().any(|(time_ms, _)| *time_ms <= self.watermark);
        self.pending_batch = Some(TimedBatch { batch, rows });
        // Late rows are counted at once.
        if has_late_rows {
            self.buffer_pending_batch(store)?;
        }
        Ok(())
    }

    /// Moves the pending batch into the keys' state, without releasing any row.
    fn buffer_pending_batch(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.deduplicate_pending_batch(None, store)?;
        Ok(())
    }

    /// Finds each key's earliest row in the pending batch; on a tie, the one that arrived first. Returns those up to
    /// `release_until_ms` in time order, for the caller to emit, and buffers the others. With None, it buffers all.
    fn deduplicate_pending_batch(
        &mut self,
        release_until_ms: Option<i64>,
        store: &mut dyn KeyedStateStore,
    ) -> Result<Option<TimedBatch>> {
        let Some(TimedBatch { batch, rows }) = self.pending_batch.take() else { return Ok(None) };
        let mut candidates = self.select_candidate_rows(&batch, &rows, store)?;

        // In time order, a key's earliest row comes first and sets the state that makes the loop skip its other rows.
        candidates.sort_unstable_by_key(|candidate| (candidate.time_ms, candidate.row));
        let mut released = Vec::new();
        let mut rows_to_buffer = Vec::new();
        for CandidateRow { time_ms, row, slot } in candidates {
            let state = match self.first_rows.entry(slot) {
                FirstRowState::Emitted => continue,
                FirstRowState::Buffered { time_ms: buffered_ms, .. } if *buffered_ms <= time_ms => continue,
                _ if release_until_ms.is_some_and(|until_ms| time_ms <= until_ms) => {
                    released.push((time_ms, row));
                    FirstRowState::Emitted
                }
                _ => {
                    rows_to_buffer.push(CandidateRow { time_ms, row, slot });
                    // The row is filled in below, where all rows to buffer are encoded at once.
                    FirstRowState::Buffered { time_ms, row: Box::default() }
                }
            };
            self.first_rows.update_entry(slot, |first| *first = state);
        }

        self.store_buffered_rows(&batch, rows_to_buffer)?;
        self.first_rows.remove_empty_keys();
        Ok(Some(TimedBatch { batch, rows: released }))
    }

    /// Drops the late rows, which it counts, and those whose key has already emitted a row.
    fn select_candidate_rows(
        &mut self,
        batch: &RecordBatch,
        rows: &[(i64, u32)],
        store: &mut dyn KeyedStateStore,
    ) -> Result<Vec<CandidateRow>> {
        let keys = select_columns(batch, &self.key_columns);
        let row_indexes: Vec<u32> = rows.iter().map(|(_, row)| *row).collect();
        let mut candidates = Vec::with_capacity(rows.len());
        let slots = self.first_rows.find_or_load_slots(&keys, RowSelection::Some(&row_indexes), store)?;

        for (index, (&(time_ms, row), &slot)) in rows.iter().zip(&slots).enumerate() {
            self.first_rows.prefetch_upcoming_entry(&slots, index);
            match self.first_rows.entry(slot) {
                FirstRowState::Emitted => {}
                // The row is late: rows with later times may already have been emitted.
                _ if time_ms <= self.watermark => self.untimely.count_late(1, time_ms, self.watermark),
                _ => candidates.push(CandidateRow { time_ms, row, slot }),
            }
        }
        Ok(candidates)
    }

    /// Encodes these rows of the batch into their keys' state.
    fn store_buffered_rows(&mut self, batch: &RecordBatch, rows_to_buffer: Vec<CandidateRow>) -> Result<()> {
        let rows = UInt32Array::from_iter_values(rows_to_buffer.iter().map(|candidate| candidate.row));
        let encoded = self.row_format.encode(&gather_rows(batch.columns(), &rows, CANNOT_SELECT)?, "encoding rows")?;
        for (row, CandidateRow { time_ms, slot, .. }) in encoded.iter().zip(rows_to_buffer) {
            self.first_rows
                .update_entry(slot, |first| *first = FirstRowState::Buffered { time_ms, row: row.data().into() });
        }
        Ok(())
    }

    /// Marks these keys as emitted, and returns their buffered rows, each with its event time.
    fn take_buffered_rows(&mut self, due_slots: &[u32]) -> Vec<(i64, Box<[u8]>)> {
        let mut due_rows = Vec::with_capacity(due_slots.len());
        for (index, &slot) in due_slots.iter().enumerate() {
            self.first_rows.prefetch_upcoming_entry(due_slots, index);
            let previous = self.first_rows.update_entry(slot, |first| std::mem::replace(first, FirstRowState::Emitted));
            if let FirstRowState::Buffered { time_ms, row } = previous {
                due_rows.push((time_ms, row));
            }
        }
        self.first_rows.remove_empty_keys();
        due_rows
    }

    /// Emits buffered rows, and those released from the pending batch, in time order.
    fn emit_in_time_order(
        &self,
        buffered: &[(i64, Box<[u8]>)],
        released: Option<TimedBatch>,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let decoded = self.row_format.decode(buffered.iter().map(|(_, row)| &**row), "a deduplication")?;
        match released.filter(|released| !released.rows.is_empty()) {
            None => self.emit_inserts(decoded, buffered.len(), context),
            Some(released) => {
                let columns = released.merge_in_time_order(&decoded, buffered.iter().map(|(time_ms, _)| *time_ms))?;
                self.emit_inserts(columns, buffered.len() + released.rows.len(), context)
            }
        }
    }
}

impl StreamOperator for DeduplicateOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        // Buffer the previous pending batch, and remove expired keys.
        self.on_clock(context)?;
        match self.time {
            TimeDomain::Processing => self.deduplicate_by_processing_time(&batch, context),
            TimeDomain::Event { column } => self.set_pending_batch(batch, column, context.store),
        }
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.on_input_caught_up(self.watermark.max(watermark), context)?;
        self.watermark = self.watermark.max(watermark);
        Ok(())
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus {
            oldest_buffered_ms: self.first_rows.earliest_timer_ms(),
            untimely: self.untimely,
            ..TimeStatus::default()
        }
    }

    fn on_input_caught_up(&mut self, time_ms: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        let mut released = self.deduplicate_pending_batch(Some(time_ms), context.store)?;

        while let Some(due_slots) = self.first_rows.next_due_slots(time_ms, context.store)? {
            let due_rows = self.take_buffered_rows(&due_slots);

            // The pending batch's rows are merged into the last chunk of buffered ones.
            let is_last_chunk = self.first_rows.earliest_timer_ms().is_none_or(|due_ms| due_ms > time_ms);
            let batch_rows = if is_last_chunk { released.take() } else { None };
            self.emit_in_time_order(&due_rows, batch_rows, context)?;
        }

        // The loop has not taken the pending batch's rows, for example because no buffered row was due.
        if released.is_some() {
            self.emit_in_time_order(&[], released, context)?;
        }
        Ok(())
    }

    fn on_clock(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        self.buffer_pending_batch(context.store)?;
        self.first_rows.on_clock(context.now_ms, context.store)
    }

    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.buffer_pending_batch(store)?;
        self.first_rows.spill(store)
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.first_rows)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.first_rows)
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.buffer_pending_batch(store)?;
        self.first_rows.write_to_store(store)?;
        Ok([&[VERSION][..], &self.watermark.to_le_bytes()].concat())
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        let mut watermarks = Vec::with_capacity(blobs.len());
        for blob in blobs {
            match blob.split_first() {
                Some((&VERSION, mut rest)) => watermarks.push(take_i64(&mut rest)?),
                Some((&TOP_N_VERSION, _)) if store.kind() == StateStoreKind::Disk => {
                    return self.migrate_top_n_state(store);
                }
                // A memory store's entries are all loaded below, and `decode_entry` reads Top-N rows as emitted.
                Some((&TOP_N_VERSION, _)) => {}
                _ => return Err(self.first_rows.unknown_format_error()),
            }
        }
        // All checkpointed subtasks were at the same barrier, so any of their watermarks will do; take the lowest.
        self.watermark = watermarks.into_iter().min().unwrap_or(NO_WATERMARK);
        let is_fresh_start = blobs.is_empty();
        self.first_rows.restore(store, is_fresh_start)
    }

    fn restore_time(&mut self, restored: RestoredTime) {
        if restored.clock_ms.is_some_and(|now_ms| ef_proto::clock::is_ahead(self.watermark, now_ms)) {
            self.watermark = NO_WATERMARK;
        }
    }
}

impl DeduplicateOperator {
    /// Converts the on-disk state of an older job, which deduplicated with a Top-N: each stored row becomes an entry
    /// that marks its key as already emitted ([`EMITTED_TAG`]). The entry keeps the time of the last change and has no
    /// timer.
    fn migrate_top_n_state(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        const NO_TIMER: i64 = i64::MAX;

        let mut scan = ChunkedStoreScan::over_all_keys();
        while let Some(entries) = scan.next_chunk(store, |_, _| Ok(true))? {
            for (key, value) in &entries {
                let last_change = value
                    .get(..size_of::<i64>())
                    .ok_or_else(|| Error::corrupt("a row of a Top-N is cut short in the restored state"))?;
                store.put(key, &[last_change, &NO_TIMER.to_le_bytes(), &[EMITTED_TAG]].concat())?;
            }
        }

        let is_fresh_start = false;
        self.first_rows.restore(store, is_fresh_start)
    }
}

#[cfg(test)]
mod tests;
