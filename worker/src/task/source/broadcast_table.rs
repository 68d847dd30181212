//! Defers a source's checkpoints and stop requests until it has read the existing rows of a broadcast table.
//!
//! A *broadcast table* is the small side of a broadcast join. The join waits for that table until the first barrier.

use super::SourceTask;
use crate::task::control::send_to_agent;
use crate::task::{TaskControlMessage, TaskResult, TaskToAgentEvent};
use ef_proto::ids::Epoch;

impl SourceTask {
    pub(super) fn must_defer_checkpoint_and_stop(&self) -> bool {
        if self.state.is_exhausted {
            return false;
        }
        let is_loading_bounded_table = self.defers_checkpoints;
        let is_loading_unbounded_table = self.table_load.is_some();
        is_loading_bounded_table || is_loading_unbounded_table
    }

    /// Checks whether the existing rows of an unbounded broadcast table are read. If so, starts or requests a
    /// checkpoint, whose barrier ends the join's wait for the table.
    pub(super) fn advance_broadcast_table_load(&mut self, now_ms: i64) -> TaskResult {
        if !self.is_connected() {
            return self.pause_broadcast_table_load(now_ms);
        }
        let Some(load) = &mut self.table_load else { return Ok(()) };
        // The source is not polled while a fused function fires its timers, so it only seems silent.
        if self.outputs.has_timer_backlog() {
            load.skip_elapsed_time(now_ms);
        }
        if !load.advance_clock_and_check_loaded(now_ms) {
            return Ok(());
        }

        self.table_load = None;
        match self.state.deferred_trigger.take() {
            Some(trigger) => self.handle_control_message(trigger)?,
            None => send_to_agent(&self.events, TaskToAgentEvent::CheckpointWanted)?,
        }
        self.resend_deferred_stop();
        Ok(())
    }

    /// Forgets an aborted checkpoint while the table is loading. Its barrier might not reach the join, so the source
    /// must request a new checkpoint.
    pub(super) fn discard_deferred_trigger(&mut self, aborted: Epoch) {
        if self.table_load.is_some() {
            let is_aborted =
                |trigger: &mut _| matches!(trigger, TaskControlMessage::Trigger(epoch, _) if *epoch <= aborted);
            self.state.deferred_trigger.take_if(is_aborted);
        }
    }

    fn pause_broadcast_table_load(&mut self, now_ms: i64) -> TaskResult {
        // The silence of a disconnected source does not mean that all rows are read.
        if let Some(load) = &mut self.table_load {
            load.skip_elapsed_time(now_ms);
        }
        if self.state.deferred_stop.is_some() && self.is_stalled() {
            let reason = "the job is being stopped, and this broadcast table could never be read";
            return Err(self.exit_for_error(crate::error::Error::invalid(reason)));
        }
        Ok(())
    }

    /// Puts a deferred stop request back into the task's own queue, for a later step.
    pub(super) fn resend_deferred_stop(&mut self) {
        if let Some(stop) = self.state.deferred_stop.take() {
            // Control messages bypass the channels, so the sender's channel does not matter.
            const ANY_CHANNEL: usize = 0;
            self.gate.sender(ANY_CHANNEL).send_control(stop);
        }
    }
}
