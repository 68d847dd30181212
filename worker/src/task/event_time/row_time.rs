//! Computes the event times of rows and the watermark of a batch: the maximum of the table's watermark expression,
//! ignoring times too far in the future ([`super::future_timestamps`]).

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
    program: CompiledExpr,
    unit: TimestampUnit,
    /// The watermark delay. It is subtracted from the maximum, so `ts - INTERVAL` needs no subtraction per row.
    delay_ticks: i64,
    /// Filters out far-future times. None: all times are accepted.
    ahead: Option<FutureTimestampFilter>,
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

        let ahead = watermark.max_ahead_ms.map(FutureTimestampFilter::new);
        Ok(RowTimeEvaluator { program: CompiledExpr::compile(expr, input)?, unit, delay_ticks, ahead })
    }

    /// The time of every row, in the unit of the expression and without its delay.
    pub fn evaluate(&mut self, batch: &RecordBatch, context: &EvalContext) -> Result<ArrayRef> {
        self.program.evaluate(batch, context)
    }

    /// The least and the greatest time of these rows in the timestamp column's own unit (ticks); None if all are NULL.
    pub fn span(&self, times: &ArrayRef) -> Option<(i64, i64)> {
        let ticks = self.ticks(times);
        let nulls = times.nulls().filter(|nulls| nulls.null_count() > 0);
        let wider = |(least, most): (i64, i64), time: i64| (least.min(time), most.max(time));
        let none = (i64::MAX, i64::MIN);
        let span = match nulls {
            None => ticks.iter().copied().fold(none, wider),
            Some(nulls) => nulls.valid_indices().map(|row| ticks[row]).fold(none, wider),
        };
        (span.0 <= span.1).then_some(span)
    }

    /// The watermark, in milliseconds rounded down, of rows whose least and greatest times are `span`. None if all
    /// times are NULL or too far in the future.
    pub fn max_ms(&mut self, times: &ArrayRef, span: Option<(i64, i64)>, now_ms: i64) -> Option<i64> {
        let delay = self.delay_ticks;
        let per_milli = self.unit.per_milli();
        let millis = |ticks: i64| ticks.saturating_sub(delay).div_euclid(per_milli);
        let most = millis(span?.1);
        let ticks = self.ticks(times);
        let Some(ahead) = &mut self.ahead else { return Some(most) };
        if most > ahead.reach(now_ms) {
            let valid = (0..ticks.len()).filter(|row| times.is_valid(*row));
            let all: Vec<i64> = valid.map(|row| millis(ticks[row])).collect();
            return ahead.judge(&all, now_ms);
        }

        ahead.believe(most, (times.len() - times.null_count()) as u64);
        Some(most)
    }

    /// Number of rows with a time too far ahead to move the watermark, and the first such time in milliseconds.
    pub fn ahead_rows(&self) -> (u64, Option<i64>) {
        self.ahead.as_ref().map_or((0, None), |ahead| (ahead.rows(), ahead.first_ms()))
    }

    /// The time of each row in milliseconds.
    pub fn all_ms(&self, times: &ArrayRef) -> Vec<Option<i64>> {
        let time = |(row, ticks): (usize, &i64)| times.is_valid(row).then(|| self.millis(*ticks));
        self.ticks(times).iter().enumerate().map(time).collect()
    }

    /// The watermark delay: how far rows may be out of order.
    pub fn delay_ms(&self) -> i64 {
        self.delay_ticks.div_euclid(self.unit.per_milli())
    }

    /// Wraps a batch's event times for [`super::batch_cuts`], which finds where to split the batch to insert watermarks.
    pub fn batch<'a>(&self, times: &'a ArrayRef, now_ms: i64) -> BatchTimes<'a> {
        let ticks = |reach: i64| reach.saturating_mul(self.unit.per_milli()).saturating_add(self.delay_ticks);
        BatchTimes {
            ticks: self.ticks(times),
            nulls: times.nulls().filter(|nulls| nulls.null_count() > 0),
            delay_ticks: self.delay_ticks,
            per_milli: self.unit.per_milli(),
            believed_ticks: self.ahead.as_ref().map_or(i64::MAX, |ahead| ticks(ahead.reach(now_ms))),
        }
    }

    fn ticks<'a>(&self, times: &'a ArrayRef) -> &'a [i64] {
        match self.unit {
            TimestampUnit::Milli => times.as_primitive::<TimestampMillisecondType>().values(),
            TimestampUnit::Micro => times.as_primitive::<TimestampMicrosecondType>().values(),
            TimestampUnit::Nano => times.as_primitive::<TimestampNanosecondType>().values(),
        }
    }

    pub fn millis(&self, ticks: i64) -> i64 {
        ticks.div_euclid(self.unit.per_milli())
    }
}

/// Computes the event times of rows for a source that scans its input in advance, to find rows that are far out of order.
pub struct PrescanTimeEvaluator<'a> {
    pub time: &'a mut RowTimeEvaluator,
    pub now_ms: i64,
}

impl EventTimeExtractor for PrescanTimeEvaluator<'_> {
    fn of(&mut self, batch: &RecordBatch) -> Result<Vec<Option<i64>>> {
        let times = self.time.evaluate(batch, &EvalContext::at(self.now_ms))?;
        Ok(self.time.all_ms(&times))
    }

    fn delay_ms(&self) -> i64 {
        self.time.delay_ms()
    }
}
