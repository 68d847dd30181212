//! Emits one batch of a source, and advances the watermark of the partition that it was read from.
//!
//! Whether a row is late must not depend on where batches end. A *cut* is the index of a row, with the watermark that
//! must reach downstream operators before that row. A batch is emitted in one of three ways.
//!
//! Normally, it is split at the cuts, and the watermarks go between the pieces. A bounded source with several open
//! partitions instead holds back ("parks") the row at each cut, until all partitions have reached its watermark. In
//! `LookAhead` mode there are no cuts, because the watermark stays behind the oldest row that is still expected.

use super::batch_cuts::WatermarkCut;
use super::row_time::RowTimeEvaluator;
use super::{SourceEmission, SourceEventTime, WatermarkPace};
use crate::connector::PartitionTimes;
use crate::error::Result;
use crate::expr::EvalContext;
use crate::time::WatermarkChange;
use arrow_array::{ArrayRef, RecordBatch};

/// What the event times of one batch amount to.
struct TimeSummary {
    /// The watermark after the batch. None if all times are NULL or too far in the future.
    watermark: Option<i64>,
    oldest_ms: Option<i64>,
    /// The number of rows that are too far in the future to advance the watermark.
    future_rows: u64,
}

impl TimeSummary {
    /// The watermark that the oldest row alone would produce. None if even that row is too far in the future.
    fn oldest_row_watermark(&self, delay_ms: i64) -> Option<i64> {
        let batch_watermark = self.watermark?;
        Some(self.oldest_ms?.saturating_sub(delay_ms).min(batch_watermark))
    }
}

/// Must be called once per batch, because the evaluator keeps a running count of far-future rows.
fn summarize_times(evaluator: &mut RowTimeEvaluator, times: &ArrayRef, now_ms: i64) -> TimeSummary {
    let (future_rows_before, _) = evaluator.future_row_count_and_first_time();
    let time_range = evaluator.find_min_and_max_ticks(times);
    let watermark = evaluator.compute_batch_watermark(times, time_range, now_ms);
    let (future_rows_after, _) = evaluator.future_row_count_and_first_time();

    TimeSummary {
        watermark,
        oldest_ms: time_range.map(|(oldest_ticks, _)| evaluator.ticks_to_ms(oldest_ticks)),
        future_rows: future_rows_after.saturating_sub(future_rows_before),
    }
}

impl SourceEventTime {
    /// Emits `rows`, which have all columns of the table. Their event times are computed from `decoded`, the same rows
    /// as the connector has read them. Returns how the source's merged watermark changes after the batch.
    pub(super) fn emit_batch_and_advance_watermark(
        &mut self,
        partition: usize,
        decoded: &RecordBatch,
        rows: RecordBatch,
        source: Option<&dyn PartitionTimes>,
        now_ms: i64,
    ) -> Result<WatermarkChange> {
        let Some(evaluator) = &mut self.time_evaluator else {
            self.emissions.push(SourceEmission::Rows(rows));
            return Ok(WatermarkChange::None);
        };
        let times = evaluator.evaluate_event_times(decoded, &EvalContext::at(now_ms))?;
        // A source that knows its rows to be out of order holds all watermarks back by this much.
        let disorder_ms = source.map_or(0, PartitionTimes::disorder_ms);

        // Find the cuts. Their buffer is reused from batch to batch.
        let is_lateness_per_partition = self.is_bounded && self.partitions.has_multiple_open_partitions();
        let mut cuts = std::mem::take(&mut self.cuts);
        if let WatermarkPace::ByRow(window_ends) = &self.pace {
            let partition_watermark = self.partitions.watermarks()[partition];
            let batch_times = evaluator.wrap_batch_times(&times, now_ms);
            if is_lateness_per_partition {
                let merged_watermark = self.partitions.merged_watermark();
                batch_times.find_rows_late_in_partition(partition_watermark, merged_watermark, window_ends, &mut cuts);
            } else {
                batch_times.find_watermark_cuts(partition_watermark, window_ends, &mut cuts);
            }
        }
        for cut in &mut cuts {
            cut.watermark = cut.watermark.saturating_sub(disorder_ms);
        }

        let mut summary = summarize_times(evaluator, &times, now_ms);
        let delay_ms = evaluator.watermark_delay_ms();
        self.record_newest_row_time(&summary, delay_ms);

        // Emit the rows in one of the three ways.
        if let WatermarkPace::LookAhead(recent_rows) = &mut self.pace {
            recent_rows.record_batch(rows.num_rows() as u64, summary.oldest_ms, now_ms);
            // The newest row does not count here. Use the oldest unread time if the source knows it from scanning its
            // input in advance (the pre-scan), and otherwise the oldest row of this batch.
            let oldest_unread_ms = source.and_then(|source| source.oldest_unread_time_ms(partition));
            summary.watermark = oldest_unread_ms.or(summary.oldest_row_watermark(delay_ms));
            self.emissions.push(SourceEmission::Rows(rows));
        } else if is_lateness_per_partition {
            let remaining_rows = self.parked.park_late_rows(rows, &cuts)?;
            self.emissions.push(SourceEmission::Rows(remaining_rows));
        } else {
            self.emit_rows_split_by_watermarks(partition, &rows, &cuts);
            cuts.clear();
        }
        self.cuts = cuts;

        Ok(self.advance_partition_after_batch(partition, &summary, disorder_ms))
    }

    fn record_newest_row_time(&mut self, summary: &TimeSummary, delay_ms: i64) {
        if let (Some(newest_ms), Some(watermark)) = (&mut self.newest_row_ms, summary.watermark) {
            *newest_ms = watermark.saturating_add(delay_ms).max(*newest_ms);
        }
    }

    fn advance_partition_after_batch(
        &mut self,
        partition: usize,
        summary: &TimeSummary,
        disorder_ms: i64,
    ) -> WatermarkChange {
        if let Some(watermark) = summary.watermark {
            return self.partitions.advance_watermark(partition, watermark.saturating_sub(disorder_ms));
        }
        // A partition with only far-future rows may be marked idle. That must not happen in a pre-scanned input, where
        // it would end the wait for the out-of-order rows.
        if summary.future_rows == 0 || self.needs_prescan() {
            return WatermarkChange::None;
        }
        self.partitions.record_future_rows(partition, summary.future_rows)
    }

    fn emit_rows_split_by_watermarks(&mut self, partition: usize, rows: &RecordBatch, cuts: &[WatermarkCut]) {
        let mut start = 0;
        for &WatermarkCut { row: end, watermark } in cuts {
            self.emissions.push(SourceEmission::Rows(rows.slice(start, end - start)));
            let change = self.partitions.advance_watermark(partition, watermark);
            self.on_merged_watermark_change(change);
            start = end;
        }

        self.emissions.push(SourceEmission::Rows(rows.slice(start, rows.num_rows() - start)));
    }
}
