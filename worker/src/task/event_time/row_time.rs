//! Computes the event times of rows and the watermark of a batch: the maximum of the table's watermark expression,
//! ignoring times too far in the future ([`super::future_timestamps`]).
//!
//! A *tick* is the unit of the timestamp column: a millisecond, microsecond or nanosecond. Watermarks are always in
//! milliseconds.

use super::batch_cuts::BatchTimes;
use super::future_timestamps::FutureTimestampFilter;
use crate::connector::EventTimeExtractor;
use crate::error::{Error, Result};
use crate::expr::{CompiledExpr, EvalContext};
use arrow_array::cast::AsArray;
use arrow_array::types::{TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType};
use arrow_array::{Array, ArrayRef, RecordBatch};
use ef_proto::expr::{BinaryOp, ExprKind, LiteralValue};
use ef_proto::plan::WatermarkSpec;
use ef_proto::schema::{DataType, Schema, TimestampUnit};

/// Computes the event times of a source's rows from the table's `WATERMARK FOR … AS …` expression.
pub struct RowTimeEvaluator {
    expression: CompiledExpr,
    unit: TimestampUnit,
    /// The watermark delay. It is subtracted from the maximum, so `ts - INTERVAL` needs no subtraction per row.
    delay_ticks: i64,
    /// Filters out far-future times. None: all times are accepted.
    future_filter: Option<FutureTimestampFilter>,
}

impl RowTimeEvaluator {
    pub fn compile(watermark: &WatermarkSpec, input: &Schema) -> Result<RowTimeEvaluator> {
        let expr = &watermark.expr;
        let (DataType::Timestamp(unit) | DataType::TimestampLtz(unit)) = expr.ty else {
            return Err(Error::invalid(format!(
                "the watermark expression has type {}; TIMESTAMP or TIMESTAMP_LTZ is accepted",
                expr.ty
            )));
        };

        // Split `ts - INTERVAL '5' SECOND` into `ts` and a constant delay. Any other expression is evaluated whole.
        let (expr, delay_ticks) = match &expr.kind {
            ExprKind::Binary { op: BinaryOp::Sub, left, right } if left.ty == expr.ty => match right.kind {
                ExprKind::Literal(LiteralValue::Interval { months: 0, days, nanos }) => {
                    let millis = i64::from(days) * 86_400_000 + nanos / 1_000_000;
                    (left.as_ref(), millis * unit.per_milli())
                }
                _ => (expr, 0),
            },
            _ => (expr, 0),
        };

        let filter = watermark.max_ahead_ms.map(FutureTimestampFilter::new);
        Ok(RowTimeEvaluator {
            expression: CompiledExpr::compile(expr, input)?,
            unit,
            delay_ticks,
            future_filter: filter,
        })
    }

    /// The time of every row, in the unit of the expression and without its delay.
    pub fn evaluate_event_times(&mut self, batch: &RecordBatch, context: &EvalContext) -> Result<ArrayRef> {
        self.expression.evaluate(batch, context)
    }

    /// The least and the greatest time of these rows in the timestamp column's own unit (ticks); None if all are NULL.
    pub fn find_min_and_max_ticks(&self, times: &ArrayRef) -> Option<(i64, i64)> {
        const EMPTY_RANGE: (i64, i64) = (i64::MAX, i64::MIN);

        let ticks = self.timestamp_values(times);
        let widen_range = |(min, max): (i64, i64), time: i64| (min.min(time), max.max(time));
        let (min, max) = match times.nulls().filter(|nulls| nulls.null_count() > 0) {
            None => ticks.iter().copied().fold(EMPTY_RANGE, widen_range),
            Some(nulls) => nulls.valid_indices().map(|row| ticks[row]).fold(EMPTY_RANGE, widen_range),
        };

        if min <= max { Some((min, max)) } else { None }
    }

    /// The watermark, in milliseconds rounded down, of rows whose least and greatest times are `time_range`. None if
    /// all times are NULL or too far in the future.
    pub fn compute_batch_watermark(
        &mut self,
        times: &ArrayRef,
        time_range: Option<(i64, i64)>,
        now_ms: i64,
    ) -> Option<i64> {
        let delay_ticks = self.delay_ticks;
        let ticks_per_ms = self.unit.per_milli();
        let to_watermark_ms = |ticks: i64| ticks.saturating_sub(delay_ticks).div_euclid(ticks_per_ms);

        let (_, newest_ticks) = time_range?;
        let watermark = to_watermark_ms(newest_ticks);
        let ticks = self.timestamp_values(times);
        let Some(filter) = &mut self.future_filter else { return Some(watermark) };

        // Look at single rows only in the rare case that the newest one is too far in the future.
        if watermark > filter.max_plausible_time_ms(now_ms) {
            let row_watermarks: Vec<i64> =
                (0..ticks.len()).filter(|row| times.is_valid(*row)).map(|row| to_watermark_ms(ticks[row])).collect();
            return filter.record_and_find_newest_plausible(&row_watermarks, now_ms);
        }

        filter.record_plausible_rows(watermark, (times.len() - times.null_count()) as u64);
        Some(watermark)
    }

    /// Number of rows with a time too far ahead to move the watermark, and the first such time in milliseconds.
    pub fn future_row_count_and_first_time(&self) -> (u64, Option<i64>) {
        self.future_filter
            .as_ref()
            .map_or((0, None), |filter| (filter.rejected_row_count(), filter.first_rejected_time_ms()))
    }

    /// The time of each row in milliseconds.
    pub fn convert_times_to_ms(&self, times: &ArrayRef) -> Vec<Option<i64>> {
        self.timestamp_values(times)
            .iter()
            .enumerate()
            .map(|(row, ticks)| times.is_valid(row).then(|| self.ticks_to_ms(*ticks)))
            .collect()
    }

    /// The watermark delay: how far rows may be out of order.
    pub fn watermark_delay_ms(&self) -> i64 {
        self.delay_ticks.div_euclid(self.unit.per_milli())
    }

    /// Wraps a batch's event times for [`super::batch_cuts`], which finds where to split the batch to insert
    /// watermarks.
    pub fn wrap_batch_times<'a>(&self, times: &'a ArrayRef, now_ms: i64) -> BatchTimes<'a> {
        let plausible_ticks_max = match &self.future_filter {
            Some(filter) => filter
                .max_plausible_time_ms(now_ms)
                .saturating_mul(self.unit.per_milli())
                .saturating_add(self.delay_ticks),
            None => i64::MAX,
        };

        BatchTimes {
            ticks: self.timestamp_values(times),
            nulls: times.nulls().filter(|nulls| nulls.null_count() > 0),
            delay_ticks: self.delay_ticks,
            ticks_per_ms: self.unit.per_milli(),
            plausible_ticks_max,
        }
    }

    fn timestamp_values<'a>(&self, times: &'a ArrayRef) -> &'a [i64] {
        match self.unit {
            TimestampUnit::Milli => times.as_primitive::<TimestampMillisecondType>().values(),
            TimestampUnit::Micro => times.as_primitive::<TimestampMicrosecondType>().values(),
            TimestampUnit::Nano => times.as_primitive::<TimestampNanosecondType>().values(),
        }
    }

    pub fn ticks_to_ms(&self, ticks: i64) -> i64 {
        ticks.div_euclid(self.unit.per_milli())
    }
}

/// Computes the event times of rows for a source that scans its input in advance, to find rows that are far out of
/// order.
pub struct PrescanTimeEvaluator<'a> {
    pub evaluator: &'a mut RowTimeEvaluator,
    pub now_ms: i64,
}

impl EventTimeExtractor for PrescanTimeEvaluator<'_> {
    fn extract_event_times(&mut self, batch: &RecordBatch) -> Result<Vec<Option<i64>>> {
        let times = self.evaluator.evaluate_event_times(batch, &EvalContext::at(self.now_ms))?;
        Ok(self.evaluator.convert_times_to_ms(&times))
    }

    fn delay_ms(&self) -> i64 {
        self.evaluator.watermark_delay_ms()
    }
}
