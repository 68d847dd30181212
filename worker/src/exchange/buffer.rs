//! Buffers a subtask's rows and watermarks before a keyed exchange, which would otherwise send a few rows and a watermark
//! to every receiver for each batch. No I/O and no clock.
//!
//! The buffer holds rows, and after them one watermark. Further rows *overtake* that watermark only if it makes none of
//! them late; otherwise the buffer is flushed first. So the receivers see what a source with larger batches would have
//! sent. Barriers, status changes and the final watermark flush the buffer, so it is never part of a checkpoint.

use crate::debloat::BufferDebloater;
use crate::frame::{END_OF_TIME, StreamElement, can_replace_watermark};
use crate::time::WindowTimeZone;
use arrow_array::{Array, RecordBatch};
use arrow_schema::{DataType, TimeUnit};
use std::vec::Drain;

/// Which rows may overtake a watermark without changing any result downstream.
#[derive(Clone, Debug)]
pub enum WatermarkOvertaking {
    Never,
    /// No operator downstream uses event time.
    Always,
    /// Rows that are on time by this timestamp column.
    ByRowTime(usize),
    /// Partial aggregates whose window slice is still open. This column has its end, in local time.
    BySliceEnd(usize, WindowTimeZone),
}

impl WatermarkOvertaking {
    /// `late_ms` is the last millisecond that is late.
    fn allows_batch(&self, batch: &RecordBatch, late_ms: i64) -> bool {
        match self {
            WatermarkOvertaking::Never => false,
            WatermarkOvertaking::Always => true,
            WatermarkOvertaking::ByRowTime(column) => find_oldest_ms(batch.column(*column)) > Some(late_ms),
            WatermarkOvertaking::BySliceEnd(column, zone) => {
                find_oldest_ms(batch.column(*column)) > Some(zone.watermark_to_local(late_ms).saturating_add(1))
            }
        }
    }
}

/// The arbitrary value behind a NULL can only lower the result, which is safe.
fn find_oldest_ms(times: &dyn Array) -> Option<i64> {
    let units_per_ms = match times.data_type() {
        DataType::Int64 | DataType::Timestamp(TimeUnit::Millisecond, _) => 1,
        DataType::Timestamp(TimeUnit::Microsecond, _) => 1_000,
        DataType::Timestamp(TimeUnit::Nanosecond, _) => 1_000_000,
        _ => return None,
    };
    let oldest = times.to_data().buffer::<i64>(0)[..times.len()].iter().copied().min()?;
    Some(oldest.div_euclid(units_per_ms))
}

/// When an output buffer is flushed.
#[derive(Clone, Copy, Debug)]
pub struct BufferLimits {
    pub bytes_max: usize,
    /// Buffer debloating chooses the limit in rows between these two.
    pub rows_min: usize,
    pub rows_max: usize,
    /// A batch with more rows is sent at once, without being merged with others.
    pub merged_batch_rows_max: usize,
    pub debloat_target_ms: u64,
    /// How long a frame is held while the task has more input.
    pub busy_hold_ms: u64,
    /// The least time between two flushes of a task that waits for input. A lone watermark waits twice as long.
    pub flush_interval_ms: u64,
    /// How long the receivers let frames accumulate.
    pub gate_pause_ms: u64,
}

/// What an output buffer releases.
#[derive(Debug)]
pub enum BufferedFrame {
    /// At least one batch, all with the same schema.
    Rows(Vec<RecordBatch>),
    /// A frame for all channels.
    Broadcast(StreamElement),
}

#[derive(Clone, Copy)]
struct HeldWatermark {
    watermark: i64,
    is_settled: bool,
}

/// The rows and the watermark that a subtask has not sent on an exchange yet.
pub struct OutputBuffer {
    limits: BufferLimits,
    overtaking: WatermarkOvertaking,
    debloater: BufferDebloater,
    batches: Vec<RecordBatch>,
    rows: usize,
    bytes: usize,
    watermark: Option<HeldWatermark>,
    /// Whether the receivers take this sender as idle. They do not wait for it then, so nothing may be held.
    is_idle: bool,
    /// None if the buffer is empty.
    held_since_ms: Option<i64>,
    flushed_at_ms: i64,
    released: Vec<BufferedFrame>,
}

impl OutputBuffer {
    pub fn new(limits: BufferLimits, overtaking: WatermarkOvertaking) -> OutputBuffer {
        OutputBuffer {
            limits,
            overtaking,
            debloater: BufferDebloater::new(limits.debloat_target_ms),
            batches: Vec::new(),
            rows: 0,
            bytes: 0,
            watermark: None,
            is_idle: false,
            held_since_ms: None,
            flushed_at_ms: i64::MIN,
            released: Vec::new(),
        }
    }

    pub fn push_frame(&mut self, frame: StreamElement, now_ms: i64) {
        match frame {
            StreamElement::Data(batch) => self.push_batch(batch, now_ms),
            StreamElement::Watermark(watermark) => {
                self.push_watermark(HeldWatermark { watermark, is_settled: false }, now_ms)
            }
            StreamElement::Settled(watermark) => {
                self.push_watermark(HeldWatermark { watermark, is_settled: true }, now_ms)
            }
            StreamElement::Idle(_) | StreamElement::Barrier(_) | StreamElement::End => {
                self.is_idle |= matches!(frame, StreamElement::Idle(_));
                self.flush(now_ms);
                self.released.push(BufferedFrame::Broadcast(frame));
            }
        }
    }

    /// Called after each step of the task. If frames remain, returns how many milliseconds the task may wait for input.
    pub fn flush_if_due(&mut self, is_out_of_input: bool, now_ms: i64) -> Option<u64> {
        // The clock may have been set back.
        let held_ms = now_ms.abs_diff(self.held_since_ms?);
        let interval_ms = self.limits.flush_interval_ms * if self.batches.is_empty() { 2 } else { 1 };
        let remaining_ms = interval_ms.saturating_sub(now_ms.abs_diff(self.flushed_at_ms));

        if held_ms >= self.limits.busy_hold_ms || (is_out_of_input && remaining_ms == 0) {
            self.flush(now_ms);
            return None;
        }
        Some(remaining_ms)
    }

    /// The frames to send now, in order.
    pub fn take_released_frames(&mut self) -> Drain<'_, BufferedFrame> {
        self.released.drain(..)
    }

    fn push_batch(&mut self, batch: RecordBatch, now_ms: i64) {
        let rows = batch.num_rows();
        let bytes = batch.get_array_memory_size();
        let rows_max = self.debloater.queue_rows(now_ms).max(self.limits.rows_min).min(self.limits.rows_max);
        let is_sent_alone = self.is_idle
            || rows > self.limits.merged_batch_rows_max
            || rows > rows_max / 2
            || bytes > self.limits.bytes_max / 2;
        let fits = self.rows + rows <= rows_max && self.bytes + bytes <= self.limits.bytes_max;
        if is_sent_alone || !fits || !self.can_append_batch(&batch) {
            self.flush(now_ms);
        }

        self.batches.push(batch);
        self.rows += rows;
        self.bytes += bytes;
        self.held_since_ms.get_or_insert(now_ms);
        if is_sent_alone {
            self.flush(now_ms);
        }
    }

    fn can_append_batch(&self, batch: &RecordBatch) -> bool {
        // After a settled watermark, operators have also processed the rows with exactly its time.
        let late_ms = self.watermark.map(|held| held.watermark - i64::from(!held.is_settled));
        self.batches.first().is_none_or(|first| first.schema_ref() == batch.schema_ref())
            && late_ms.is_none_or(|late_ms| self.overtaking.allows_batch(batch, late_ms))
    }

    fn push_watermark(&mut self, mut newer: HeldWatermark, now_ms: i64) {
        match self.watermark {
            Some(held) if !can_replace_watermark(held.watermark, newer.watermark) => self.flush(now_ms),
            Some(held) => newer.is_settled |= held.is_settled && held.watermark == newer.watermark,
            None => {}
        }

        self.watermark = Some(newer);
        self.held_since_ms.get_or_insert(now_ms);
        // The lowest value announces rows, and a receiver may read nothing until it has that.
        if std::mem::take(&mut self.is_idle) || matches!(newer.watermark, i64::MIN | END_OF_TIME) {
            self.flush(now_ms);
        }
    }

    fn flush(&mut self, now_ms: i64) {
        if self.held_since_ms.take().is_none() {
            return;
        }
        self.flushed_at_ms = now_ms;

        if !self.batches.is_empty() {
            self.debloater.record(std::mem::take(&mut self.rows), now_ms);
            self.bytes = 0;
            self.released.push(BufferedFrame::Rows(std::mem::take(&mut self.batches)));
        }
        if let Some(HeldWatermark { watermark, is_settled }) = self.watermark.take() {
            let frame =
                if is_settled { StreamElement::Settled(watermark) } else { StreamElement::Watermark(watermark) };
            self.released.push(BufferedFrame::Broadcast(frame));
        }
    }
}

#[cfg(test)]
mod tests;
