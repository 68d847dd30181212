//! `SET_EVENT_TIME`: passes rows through unchanged, and makes the task delay the watermark.

use super::{OperatorContext, StreamOperator};
use crate::error::Result;
use arrow_array::RecordBatch;

/// The `SET_EVENT_TIME` operator, with its watermark delay in milliseconds.
pub struct SetEventTimeOperator(pub u64);

impl StreamOperator for SetEventTimeOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        scope.out.emit(batch)
    }

    fn delay_ms(&self) -> u64 {
        self.0
    }
}
