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
    pub(super) fn batch(
        &mut self,
        lane: usize,
        decoded: &RecordBatch,
        rows: RecordBatch,
        source: Option<&dyn PartitionTimes>,
        now_ms: i64,
    ) -> Result<WatermarkChange> {
        let Some(time) = &mut self.times else {
            self.steps.push(SourceEmission::Rows(rows));
            return Ok(WatermarkChange::None);
        };

        let times = time.evaluate(decoded, &EvalContext::at(now_ms))?;
        // In a bounded source, lateness is decided separately for each partition.
        let several = self.is_bounded && self.partitions.are_several();
        let mut cuts = std::mem::take(&mut self.cuts);

        if let WatermarkPace::ByRow(ends) = &self.pace {
            let reached = self.partitions.watermarks()[lane];
            let batch = time.batch(&times, now_ms);
            if several {
                batch.early(reached, self.partitions.reached(), ends, &mut cuts)
            } else {
                batch.cuts(reached, ends, &mut cuts)
            }
        }

        let disorder_ms = source.map_or(0, PartitionTimes::disorder_ms);
        cuts.iter_mut().for_each(|(_, watermark)| *watermark = watermark.saturating_sub(disorder_ms));
        let earlier_future_rows = time.ahead_rows().0;
        let span = time.span(&times);
        let mut reached = time.max_ms(&times, span, now_ms);
        if let (Some(newest_ms), Some(reached)) = (&mut self.newest_ms, reached) {
            *newest_ms = reached.saturating_add(time.delay_ms()).max(*newest_ms);
        }

        let future_rows = time.ahead_rows().0.saturating_sub(earlier_future_rows);
        match &mut self.pace {
            WatermarkPace::LookAhead(recent) => {
                let least = span.map(|(least, _)| time.millis(least));
                recent.read(rows.num_rows() as u64, least, now_ms);
                let ahead = source.and_then(|source| source.least_ahead(lane));
                // Even the oldest row of a batch may be too far in the future.
                reached = ahead.or(least.map(|least| least.saturating_sub(time.delay_ms())).min(reached));
                self.steps.push(SourceEmission::Rows(rows));
            }
            _ if several => {
                let rows = self.parked.park_early(rows, &cuts)?;
                self.steps.push(SourceEmission::Rows(rows));
            }
            _ => {
                let mut from = 0;
                for (to, watermark) in cuts.drain(..) {
                    self.steps.push(SourceEmission::Rows(rows.slice(from, to - from)));
                    let change = self.partitions.advance(lane, watermark);
                    self.merged(change);
                    from = to;
                }
                self.steps.push(SourceEmission::Rows(rows.slice(from, rows.num_rows() - from)));
            }
        }

        self.cuts = cuts;
        Ok(match reached {
            Some(watermark) => self.partitions.advance(lane, watermark.saturating_sub(disorder_ms)),
            // An idle partition would end the wait for the out-of-order rows of a bounded input.
            None if future_rows > 0 && !self.looks_ahead() => self.partitions.record_future_rows(lane, future_rows),
            None => WatermarkChange::None,
        })
    }
}
