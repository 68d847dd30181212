//! `SET_EVENT_TIME`: passes rows through unchanged, and makes the task delay the watermark.

use super::{Operator, Scope};
use crate::error::Result;
use arrow_array::RecordBatch;

/// The `SET_EVENT_TIME` operator, with its watermark delay in milliseconds.
pub struct SetEventTime(pub u64);

impl Operator for SetEventTime {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut Scope<'_>) -> Result<()> {
        scope.out.emit(batch)
    }

    fn delay_ms(&self) -> u64 {
        self.0
    }
}
