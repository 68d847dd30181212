//! `SET_EVENT_TIME` makes another column the event time. That column may lag behind the input's watermark, so the
//! operator has its task delay the watermark by a fixed time. Rows pass through unchanged.

use super::window_assign::read_timestamps_as_ms;
use super::{NewestResult, OperatorContext, RestoredTime, StreamOperator, TimeStatus};
use crate::error::Result;
use arrow_array::RecordBatch;
use ef_proto::plan::SetEventTime;

/// One day. A time that is further ahead of the worker's clock comes from a device with a wrong clock, and is ignored.
const AHEAD_MS_MAX: i64 = 86_400_000;

/// The `SET_EVENT_TIME` operator.
pub struct SetEventTimeOperator {
    plan: SetEventTime,
    /// The time of the newest row. The delayed watermark stays behind it, so the task advances the watermark to it when
    /// the input ends. Checkpoints store it as this operator's watermark.
    newest_ms: Option<i64>,
    /// A buffer that is reused for each batch.
    times_ms: Vec<Option<i64>>,
}

impl SetEventTimeOperator {
    pub fn new(plan: &SetEventTime) -> SetEventTimeOperator {
        SetEventTimeOperator { plan: plan.clone(), newest_ms: None, times_ms: Vec::new() }
    }
}

impl StreamOperator for SetEventTimeOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        read_timestamps_as_ms(batch.column(self.plan.column), &mut self.times_ms)?;
        // A NULL time is None, which is less than any time, so it never becomes the maximum.
        let plausible = self.times_ms.iter().copied().filter(|time_ms| *time_ms < Some(context.now_ms + AHEAD_MS_MAX));
        self.newest_ms = plausible.fold(self.newest_ms, Option::max);

        context.out.emit(batch)
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus {
            newest_result: NewestResult::At(self.newest_ms),
            watermark_to_store: self.newest_ms,
            watermark_delay_ms: self.plan.delay_ms.unsigned_abs(),
            ..TimeStatus::default()
        }
    }

    fn restore_time(&mut self, restored: RestoredTime) {
        if let Some(watermark) = restored.watermark {
            self.newest_ms = Some(watermark);
        }
    }
}
