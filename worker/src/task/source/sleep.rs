//! Lets a source task sleep without ticks while nothing in it depends on the clock. Rows, control messages and the wakers of
//! its connectors end the sleep.

use super::{SourceTask, WARNING_INTERVAL_MS};
use crate::operator::needs_clock_ticks;
use crate::task::{OperatorOrSink, TaskResult};
use std::time::Duration;

impl SourceTask {
    pub(super) fn pass_waker_to_sinks(&mut self) -> TaskResult {
        self.outputs.visit_downstream_nodes(&mut |node| {
            if let OperatorOrSink::Sink(sink) = &mut node.body {
                self.state.has_ticking_sink |= !sink.set_waker(self.gate.waker());
            }
            Ok(())
        })
    }

    /// How long to wait for a source that wakes the task, or knows when its next row is due.
    pub(super) fn choose_input_timeout(&mut self, now_ms: i64) -> TaskResult<Duration> {
        if self.needs_clock_ticks()? {
            return Ok(self.state.tick_pace.input_timeout(now_ms));
        }

        let pace = &self.state.tick_pace;
        let timeout = pace.sleep_timeout(now_ms, self.event_time.pending_idle_timeout_ms());
        if pace.has_input_since(self.state.warnings_updated_ms) {
            return Ok(timeout.min(Duration::from_millis(WARNING_INTERVAL_MS)));
        }
        Ok(timeout)
    }

    fn needs_clock_ticks(&mut self) -> TaskResult<bool> {
        let reads_broadcast_table = self.outlasts_input || self.table_load.is_some();
        if self.state.has_ticking_sink || reads_broadcast_table || self.source.needs_clock_ticks() {
            return Ok(true);
        }

        let mut needs_ticks = false;
        self.outputs.visit_downstream_nodes(&mut |node| {
            needs_ticks |= node.idle_release.is_some()
                || node.is_borrowing_memory()
                || node.outputs.metrics.result.is_watched()
                || matches!(&node.body, OperatorOrSink::Operator(operator) if needs_clock_ticks(operator.as_ref()));
            Ok(())
        })?;
        Ok(needs_ticks)
    }
}
