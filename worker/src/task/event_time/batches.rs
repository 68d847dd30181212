//! Emits one batch of a source, with watermarks between its rows where they decide which rows are late, and advances
//! the watermark of the batch's partition.

use super::{SourceEmission, SourceEventTime, WatermarkPace};
use crate::connector::PartitionTimes;
use crate::error::Result;
use crate::expr::EvalContext;
use crate::time::WatermarkChange;
use arrow_array::RecordBatch;

impl SourceEventTime {
    /// Emits `rows`, and computes the partition's watermark from the source's `decoded` columns.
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

        // Find the rows that a watermark must precede. In a bounded source, lateness is decided separately for each
        // partition.
        let is_lateness_per_partition = self.is_bounded && self.partitions.has_multiple_open_partitions();
        let mut cuts = std::mem::take(&mut self.cuts);
        if let WatermarkPace::ByRow(window_ends) = &self.pace {
            let partition_watermark = self.partitions.watermarks()[partition];
            let batch_times = evaluator.wrap_batch_times(&times, now_ms);
            if is_lateness_per_partition {
                batch_times.find_rows_late_in_partition(
                    partition_watermark,
                    self.partitions.merged_watermark(),
                    window_ends,
                    &mut cuts,
                );
            } else {
                batch_times.find_watermark_cuts(partition_watermark, window_ends, &mut cuts);
            }
        }
        let disorder_ms = source.map_or(0, PartitionTimes::disorder_ms);
        for (_, watermark) in &mut cuts {
            *watermark = watermark.saturating_sub(disorder_ms);
        }

        // Compute the watermark after the batch, without its far-future rows.
        let (future_rows_before, _) = evaluator.future_row_count_and_first_time();
        let time_range = evaluator.find_min_and_max_ticks(&times);
        let mut batch_watermark = evaluator.compute_batch_watermark(&times, time_range, now_ms);
        if let (Some(newest_ms), Some(watermark)) = (&mut self.newest_ms, batch_watermark) {
            *newest_ms = watermark.saturating_add(evaluator.watermark_delay_ms()).max(*newest_ms);
        }
        let (future_rows_after, _) = evaluator.future_row_count_and_first_time();
        let future_rows = future_rows_after.saturating_sub(future_rows_before);

        if let WatermarkPace::LookAhead(recent_rows) = &mut self.pace {
            let oldest_ms = time_range.map(|(oldest_ticks, _)| evaluator.ticks_to_ms(oldest_ticks));
            recent_rows.record_batch(rows.num_rows() as u64, oldest_ms, now_ms);

            let prescanned_watermark = source.and_then(|source| source.least_ahead(partition));
            let oldest_row_watermark =
                oldest_ms.map(|oldest_ms| oldest_ms.saturating_sub(evaluator.watermark_delay_ms()));
            // Even the oldest row of a batch may be too far in the future.
            batch_watermark = prescanned_watermark.or(oldest_row_watermark.min(batch_watermark));
            self.emissions.push(SourceEmission::Rows(rows));
        } else if is_lateness_per_partition {
            let remaining_rows = self.parked.park_late_rows(rows, &cuts)?;
            self.emissions.push(SourceEmission::Rows(remaining_rows));
        } else {
            self.emit_rows_split_by_watermarks(partition, &rows, &cuts);
            cuts.clear();
        }
        self.cuts = cuts;

        Ok(match batch_watermark {
            Some(watermark) => self.partitions.advance_watermark(partition, watermark.saturating_sub(disorder_ms)),
            // An idle partition would end the wait for the out-of-order rows of a bounded input.
            None if future_rows > 0 && !self.needs_prescan() => {
                self.partitions.record_future_rows(partition, future_rows)
            }
            None => WatermarkChange::None,
        })
    }

    /// Each cut is the index of a row, and the watermark to which the partition advances before that row.
    fn emit_rows_split_by_watermarks(&mut self, partition: usize, rows: &RecordBatch, cuts: &[(usize, i64)]) {
        let mut start = 0;
        for &(end, watermark) in cuts {
            self.emissions.push(SourceEmission::Rows(rows.slice(start, end - start)));
            let change = self.partitions.advance_watermark(partition, watermark);
            self.on_merged_watermark_change(change);
            start = end;
        }

        self.emissions.push(SourceEmission::Rows(rows.slice(start, rows.num_rows() - start)));
    }
}
