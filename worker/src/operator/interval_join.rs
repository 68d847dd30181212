//! The interval join: each row is buffered until the watermark has passed the last time at which it could match. With
//! `r.t BETWEEN l.t AND l.t + INTERVAL '5' MINUTE`, a left row of 10:00 expires at 10:05, and a right row at its own
//! time.
//!
//! A match is normally emitted at once, and an unmatched row when it expires. That would skew a join of predictions
//! ("fails within 3 days") with their outcomes: failures would appear days before the healthy rows of the same time.
//! Such a join holds each match until the prediction's row expires (its horizon), and emits all rows in order of time.
//!
//! A `side` selects one of a key's three row lists: `LEFT`, `RIGHT` or `HELD_MATCHES`. A slot is the small integer that
//! identifies a key while its state is in memory. When memory is short, the rows of large keys move to `segments`.

mod probe;
mod probe_segments;
mod rows;
mod segments;

use super::batches::select_columns;
use super::keyed::KeyedEntryState;
use super::row_format::RowFormat;
use super::state::AnyKeyedState;
use super::time_order;
use super::window_assign::read_timestamps_as_ms;
use super::{OperatorContext, RestoredTime, StreamOperator, TimeStatus, UntimelyRowCounts, key_types};
use crate::error::{ErrorContext, Result};
use crate::expr::CompiledExpr;
use crate::frame::BATCH_ROWS;
use crate::keys::{RowSelection, prefetch};
use crate::state::{HAS_DISK_STORES, KeyedStateStore};
use arrow_array::{ArrayRef, RecordBatch, new_null_array};
use arrow_row::Rows;
use arrow_schema::SchemaRef;
use ef_columns::select::interleave;
use ef_proto::plan::{self, JoinInterval, JoinKind};
use ef_proto::schema::Schema;
use rows::{BufferedJoinRow, HELD_MATCHES, IntervalJoinRows, LEFT, RIGHT, opposite_side};
use std::collections::VecDeque;

/// The checkpoint blob: only a format version.
const VERSION_BLOB: [u8; 1] = [1];
/// The blob of state that may have segments. Releases that cannot read segments refuse it.
const SEGMENTS_VERSION_BLOB: [u8; 1] = [2];

/// A batch of one input while it is being joined.
struct IntervalJoinInput<'a> {
    /// [`LEFT`] or [`RIGHT`].
    side: usize,
    batch: &'a RecordBatch,
    times_ms: &'a [Option<i64>],
    /// The indexes of the rows that take part in the join, and the slots of their keys.
    joinable_rows: &'a [u32],
    slots: &'a [u32],
}

/// A row to emit because its interval has passed, and the list that it was in.
struct ExpiredRow {
    side: usize,
    buffered: BufferedJoinRow,
}

/// Joins rows of two inputs whose event times differ by no more than given bounds.
pub struct IntervalJoinOperator {
    kind: JoinKind,
    key_columns: [Vec<usize>; 2],
    time_columns: [usize; 2],
    /// For the left and the right input, how long past its own event time a row must be kept for the join.
    retention_ms: [i64; 2],
    /// The input with the predictions, whose expiry a match waits for. None if matches are emitted at once.
    horizon_side: Option<usize>,
    output: SchemaRef,
    state: KeyedEntryState<IntervalJoinRows>,
    memory_share: usize,
    has_used_segments: bool,
    /// The rows of the segments that are being probed. Empty at all other times.
    probed_rows: Vec<BufferedJoinRow>,
    /// The formats of the left rows, the right rows and the held matches.
    row_formats: [RowFormat; 3],
    input_schemas: [SchemaRef; 2],
    filter: Option<CompiledExpr>,
    /// The latest event time of each input in this run.
    newest_ms: [i64; 2],
    watermark: i64,
    /// Counts of late rows and rows with a NULL time. A row is late if its matches may have been evicted before it
    /// arrived.
    untimely: UntimelyRowCounts,
}

impl IntervalJoinOperator {
    pub fn new(
        plan: &plan::Join,
        interval: JoinInterval,
        (left, right): (&Schema, &Schema),
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<IntervalJoinOperator> {
        let (left_keys, right_keys): (Vec<usize>, Vec<usize>) = plan.keys.iter().copied().unzip();
        let pair_schema = Schema::new(left.fields.iter().chain(&right.fields).cloned().collect());
        // Rows match if `least_ms <= left time - right time <= most_ms`.
        let retention_ms = [interval.least_ms.saturating_neg(), interval.most_ms];
        let horizon_side = match plan.kind {
            JoinKind::Left | JoinKind::Semi | JoinKind::Anti => LEFT,
            JoinKind::Right => RIGHT,
            // The predictions are the side that waits longer for its matches.
            JoinKind::Inner | JoinKind::Full if retention_ms[RIGHT] > retention_ms[LEFT] => RIGHT,
            JoinKind::Inner | JoinKind::Full => LEFT,
        };

        Ok(IntervalJoinOperator {
            kind: plan.kind,
            state: KeyedEntryState::new(key_types(&left_keys, left)?, max_parallelism, None)?,
            memory_share: usize::MAX,
            has_used_segments: false,
            probed_rows: Vec::new(),
            key_columns: [left_keys, right_keys],
            time_columns: [interval.left_time, interval.right_time],
            retention_ms,
            horizon_side: interval.awaits_horizon.then_some(horizon_side),
            output: output.to_arrow(),
            row_formats: [create_row_format(left)?, create_row_format(right)?, create_row_format(output)?],
            input_schemas: [left.to_arrow(), right.to_arrow()],
            filter: plan.filter.as_ref().map(|filter| CompiledExpr::compile(filter, &pair_schema)).transpose()?,
            newest_ms: [i64::MIN; 2],
            watermark: i64::MIN,
            untimely: UntimelyRowCounts::default(),
        })
    }

    /// Whether unmatched rows of this side are emitted.
    const fn emits_unmatched_rows(&self, side: usize) -> bool {
        match self.kind {
            JoinKind::Left | JoinKind::Anti => side == LEFT,
            JoinKind::Right => side == RIGHT,
            JoinKind::Full => true,
            JoinKind::Inner | JoinKind::Semi => false,
        }
    }

    /// For the left rows, the right rows and the held matches, whether one without a match is emitted when it expires.
    const fn sides_emitted_on_expiry(&self) -> [bool; 3] {
        [self.emits_unmatched_rows(LEFT), self.emits_unmatched_rows(RIGHT), true]
    }

    const fn interval_width_ms(&self) -> i64 {
        self.retention_ms[LEFT].saturating_add(self.retention_ms[RIGHT])
    }

    #[inline(always)]
    const fn may_have_segments(&self) -> bool {
        HAS_DISK_STORES && self.has_used_segments
    }

    /// Whether this is a semi or anti join, which emits only left rows.
    const fn is_semi_or_anti(&self) -> bool {
        matches!(self.kind, JoinKind::Semi | JoinKind::Anti)
    }

    fn decode_rows<'a>(&self, side: usize, rows: impl Iterator<Item = &'a [u8]>) -> Result<Vec<ArrayRef>> {
        self.row_formats[side].decode(rows, "cannot read the rows of an interval join")
    }

    /// Buffers the batch's rows that can still match. Appends those that must be emitted as unmatched now to
    /// `unmatched`.
    fn buffer_input_rows(
        &mut self,
        input: &IntervalJoinInput<'_>,
        encoded: &Rows,
        has_matched: &[bool],
        unmatched: &mut Vec<u32>,
    ) {
        let side = input.side;
        let emits_unmatched = self.emits_unmatched_rows(side);
        let mut out_of_order = Vec::new();

        for (index, (&row, &slot)) in input.joinable_rows.iter().zip(input.slots).enumerate() {
            self.prefetch_upcoming_rows(input.slots, index, side, VecDeque::back);
            let Some(time_ms) = input.times_ms[row as usize] else { continue };
            let has_matched = has_matched[row as usize];
            // In a semi or anti join, a left row's first match decides its result.
            if self.is_semi_or_anti() && side == LEFT && has_matched {
                continue;
            }

            let until_ms = time_ms.saturating_add(self.retention_ms[side]);
            // The row has already expired, so it is not buffered.
            if until_ms <= self.watermark {
                if emits_unmatched && !has_matched {
                    unmatched.push(row);
                }
                continue;
            }

            let buffered = BufferedJoinRow { until_ms, has_matched, row: encoded.row(row as usize).as_ref().into() };
            // A row that is far out of order is handed back, to be merged with the others in one pass.
            if let Some(buffered) = self.state.update_entry(slot, |rows| rows.insert_near_end(side, buffered)) {
                out_of_order.push((slot, buffered));
            }
        }

        self.merge_out_of_order_rows(side, out_of_order);
    }

    fn emit_unmatched_input_rows(
        &self,
        side: usize,
        encoded: &Rows,
        unmatched: &[u32],
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        if unmatched.is_empty() {
            return Ok(());
        }
        let columns =
            self.decode_output_columns(side, unmatched.iter().map(|row| encoded.row(*row as usize).data()))?;
        self.emit_columns(columns, context)
    }

    fn count_untimely_rows(&mut self, times_ms: &[Option<i64>]) {
        self.untimely.null_time_rows += times_ms.iter().filter(|time| time.is_none()).count() as u64;
        for time_ms in times_ms.iter().flatten().filter(|time_ms| **time_ms <= self.watermark) {
            self.untimely.count_late(1, *time_ms, self.watermark);
        }
    }

    /// Prefetches one end of the rows that a loop over `slots` will need soon after those of the key at `index`.
    #[inline]
    fn prefetch_upcoming_rows(
        &self,
        slots: &[u32],
        index: usize,
        side: usize,
        select_end: fn(&VecDeque<BufferedJoinRow>) -> Option<&BufferedJoinRow>,
    ) {
        // Rows are prefetched later than their key's entry, which must be read to find them.
        const KEYS_AHEAD: usize = 8;

        self.state.prefetch_upcoming_entry(slots, index);
        if let Some(row) =
            slots.get(index + KEYS_AHEAD).and_then(|slot| select_end(&self.state.entry(*slot).sides[side]))
        {
            let time = std::ptr::from_ref(&row.until_ms);
            prefetch(time);
            prefetch(time.wrapping_byte_add(size_of::<BufferedJoinRow>()));
        }
    }

    /// Stores the rows that were far out of order.
    fn merge_out_of_order_rows(&mut self, side: usize, rows_with_slots: Vec<(u32, BufferedJoinRow)>) {
        for (slot, rows) in time_order::group_by_key_in_time_order(rows_with_slots, BufferedJoinRow::retained_until_ms)
        {
            self.state.update_entry(slot, |key_rows| key_rows.merge_out_of_order(side, rows));
        }
    }

    /// The output columns for stored rows: held matches, or unmatched rows of one side padded with NULLs for the other.
    fn decode_output_columns<'a>(&self, side: usize, rows: impl Iterator<Item = &'a [u8]>) -> Result<Vec<ArrayRef>> {
        let columns = self.decode_rows(side, rows)?;
        if side == HELD_MATCHES || self.is_semi_or_anti() {
            return Ok(columns);
        }
        let other_fields = self.input_schemas[opposite_side(side)].fields().iter();
        let nulls: Vec<ArrayRef> =
            other_fields.map(|field| new_null_array(field.data_type(), columns[0].len())).collect();
        let left_and_right = if side == LEFT { [columns, nulls] } else { [nulls, columns] };
        Ok(left_and_right.concat())
    }

    /// Removes these keys' rows in memory that expire by `until_ms`, and appends those to emit to `expired`.
    fn evict_rows_of_keys(&mut self, due_slots: Vec<u32>, until_ms: i64, expired: &mut Vec<ExpiredRow>) {
        let is_emitted_on_expiry = self.sides_emitted_on_expiry();

        for slot in due_slots {
            self.state.update_entry(slot, |rows| {
                for (side, is_emitted) in is_emitted_on_expiry.into_iter().enumerate() {
                    // Older rows that are still in segments are emitted first.
                    let until_ms = match rows.segment_roots(side).first() {
                        Some(segment) if is_emitted => until_ms.min(segment.first_ms.saturating_sub(1)),
                        _ => until_ms,
                    };
                    rows.evict_expired_rows(side, until_ms, |row| {
                        if is_emitted && !row.has_matched {
                            expired.push(ExpiredRow { side, buffered: row });
                        }
                    });
                }
            });
            self.state.mark_maybe_empty(slot);
        }
        self.state.remove_empty_keys();
    }

    /// Emits rows whose interval has passed, in the given order.
    fn emit_expired_rows(&self, rows: &[ExpiredRow], context: &mut OperatorContext<'_>) -> Result<()> {
        // Each side is decoded into a part of its own. `sources` has the part and the index in it of each output row.
        let mut parts = Vec::new();
        let mut sources = vec![(0, 0); rows.len()];
        for side in 0..=HELD_MATCHES {
            let mut side_rows = rows.iter().enumerate().filter(|(_, expired)| expired.side == side).peekable();
            if side_rows.peek().is_none() {
                continue;
            }

            for (index_in_part, (output_row, _)) in side_rows.clone().enumerate() {
                sources[output_row] = (parts.len(), index_in_part);
            }
            parts.push(self.decode_output_columns(side, side_rows.map(|(_, expired)| &*expired.buffered.row))?);
        }

        if parts.len() == 1 {
            return self.emit_columns(parts.remove(0), context);
        }

        let columns = (0..self.output.fields().len())
            .map(|column| interleave(&parts.iter().map(|part| &*part[column]).collect::<Vec<_>>(), &sources))
            .collect::<std::result::Result<_, _>>()
            .internal(|| "cannot select the output rows of an interval join".into())?;
        self.emit_columns(columns, context)
    }

    /// The next chunk of keys with expired rows, and the time up to which to evict their rows. With a horizon, that
    /// time may be before the watermark, so that the output stays in time order across chunks.
    fn next_due_slots(&mut self, context: &mut OperatorContext<'_>) -> Result<Option<(Vec<u32>, i64)>> {
        // The state would otherwise spill by itself, and write large keys whole.
        if self.state.keys().may_have_keys_only_on_disk()
            && self.state.memory_bytes() > self.memory_share
            && self.state.earliest_timer_ms().is_some_and(|due_ms| due_ms <= self.watermark)
        {
            self.spill(context.store)?;
        }

        match self.horizon_side {
            Some(_) => self.state.next_due_slots_in_order(self.watermark, context.store),
            None => Ok(self.state.next_due_slots(self.watermark, context.store)?.map(|due| (due, self.watermark))),
        }
    }

    fn emit_columns(&self, columns: Vec<ArrayRef>, context: &mut OperatorContext<'_>) -> Result<()> {
        context.emit(&self.output, columns, "cannot build the output of an interval join")
    }

    /// How much older than the watermark an output row can be: a row is emitted only when its match arrives, or when no
    /// match can arrive any more. A held match can be older by the whole width of the interval.
    fn watermark_delay_ms(&self) -> u64 {
        let [left_ms, right_ms] = self.retention_ms;
        let mut delay_ms = left_ms.max(right_ms);
        if self.horizon_side.is_some() {
            delay_ms = delay_ms.max(self.interval_width_ms());
        }
        u64::try_from(delay_ms).unwrap_or(0)
    }
}

fn create_row_format(schema: &Schema) -> Result<RowFormat> {
    RowFormat::of(&schema.fields)
        .invalid(|| "rows with these columns cannot be stored in an interval join's state".into())
}

impl StreamOperator for IntervalJoinOperator {
    fn on_batch(&mut self, side: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let mut times = Vec::new();
        read_timestamps_as_ms(batch.column(self.time_columns[side]), &mut times)?;
        self.count_untimely_rows(&times);

        let keys = select_columns(&batch, &self.key_columns[side]);
        // A row with a NULL key matches nothing, but it too must wait for its horizon.
        let keeps_null_keys = self.horizon_side == Some(side);
        let is_joinable = |row: u32| {
            times[row as usize].is_some() && (keeps_null_keys || keys.iter().all(|key| key.is_valid(row as usize)))
        };
        let joinable_rows: Vec<u32> = (0..batch.num_rows() as u32).filter(|row| is_joinable(*row)).collect();
        let slots = self.state.find_or_load_slots(&keys, RowSelection::Some(&joinable_rows), context.store)?;
        if self.state.may_load_overdue_entries() {
            self.drop_loaded_expired_rows(slots.iter().copied());
        }
        self.newest_ms[side] = times.iter().flatten().copied().fold(self.newest_ms[side], i64::max);

        let input =
            IntervalJoinInput { side, batch: &batch, times_ms: &times, joinable_rows: &joinable_rows, slots: &slots };
        let mut has_matched = vec![false; batch.num_rows()];
        if self.may_have_segments() {
            self.probe_segments(&input, &mut has_matched, context)?;
        }
        self.probe_other_side(&input, &mut has_matched, context)?;

        let encoded = self.row_formats[side].encode(batch.columns(), "encoding rows")?;
        let mut unmatched = Vec::new();
        if self.emits_unmatched_rows(side) {
            unmatched.extend((0..batch.num_rows() as u32).filter(|row| !is_joinable(*row)));
        }
        self.buffer_input_rows(&input, &encoded, &has_matched, &mut unmatched);
        self.state.remove_empty_keys();

        self.emit_unmatched_input_rows(side, &encoded, &unmatched, context)
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.watermark = self.watermark.max(watermark);

        while let Some((due_slots, mut until_ms)) = self.next_due_slots(context)? {
            let mut expired = Vec::new();
            if self.may_have_segments() {
                until_ms = self.evict_rows_in_segments(&due_slots, until_ms, &mut expired, context.store)?;
            }
            self.evict_rows_of_keys(due_slots, until_ms, &mut expired);

            // With a horizon, all rows are emitted in time order. Otherwise one side follows the other.
            expired.sort_by_key(|row| {
                let side_order = if self.horizon_side.is_some() { 0 } else { row.side };
                (side_order, row.buffered.until_ms)
            });
            for chunk in expired.chunks(BATCH_ROWS) {
                self.emit_expired_rows(chunk, context)?;
            }
        }
        self.state.discard_obsolete_entries(self.watermark, context.store)
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus {
            watermark_delay_ms: self.watermark_delay_ms(),
            watermark_to_store: Some(self.watermark),
            untimely: self.untimely,
            ..TimeStatus::default()
        }
    }

    fn set_memory_share(&mut self, bytes: usize) {
        self.memory_share = bytes;
    }

    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let target_bytes = self.state.memory_bytes().min(self.memory_share) / 2;
        if self.state.keys().is_on_disk() {
            self.move_keys_to_segments(|_| true, store)?;
        }

        // Keys that stay in memory need no lookup for their next rows.
        if self.state.memory_bytes() <= target_bytes { Ok(()) } else { self.state.spill(store) }
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        if self.may_have_segments() {
            // Rows in a main value would be written again by each checkpoint.
            self.move_keys_to_segments(|rows| rows.segments.is_some(), store)?;
        }

        self.state.write_to_store(store)?;
        Ok(if self.may_have_segments() { SEGMENTS_VERSION_BLOB } else { VERSION_BLOB }.to_vec())
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        if blobs.iter().any(|blob| *blob != VERSION_BLOB && *blob != SEGMENTS_VERSION_BLOB) {
            return Err(self.state.unknown_format_error());
        }

        self.state.restore_main_values(store, blobs.is_empty())?;
        if store.kind().is_disk() {
            self.has_used_segments = blobs.iter().any(|blob| *blob == SEGMENTS_VERSION_BLOB);
            if !self.emits_unmatched_rows(LEFT) && !self.emits_unmatched_rows(RIGHT) {
                self.state.discard_spilled_entries_lazily();
            }
        } else {
            self.load_all_segments(store)?;
        }
        store.forget_restored();
        Ok(())
    }

    fn restore_time(&mut self, restored: RestoredTime) {
        if let Some(watermark) = restored.watermark {
            self.watermark = watermark;
            self.drop_loaded_expired_rows(0..self.state.keys().slot_bound() as u32);
            self.state.remove_empty_keys();
        }
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }
}

#[cfg(test)]
mod tests;
