//! What an operator or sink (a node) does at and after the end of its input. The input is *complete* if it ended with
//! the final watermark; otherwise the job was only stopped and may resume.
//!
//! Most nodes end their outputs at once. A sink that emits its rejected rows to an error table is first *draining*: it
//! may reject rows until it has committed them all (see [`DeferredEnd`]).

use super::{NodePhase, OperatorOrSink, TaskNode, error_to_task_exit, update_operator_metrics};
use crate::frame::{CheckpointBarrier, END_OF_TIME};
use crate::task::deferred_end::DeferredEnd;
use crate::task::{SubtaskSnapshot, TaskResult};
use ef_proto::ids::Epoch;

impl TaskNode {
    pub fn on_all_inputs_ended(&mut self, now_ms: i64) -> TaskResult {
        if self.fires_timers_in_chunks() {
            self.finish_timer_backlog(now_ms)?;
        }

        self.outputs.now_ms = now_ms;
        self.is_input_complete = self.input_watermark() == END_OF_TIME;
        self.report_current_result(true)?;
        match self.body {
            OperatorOrSink::Operator(_) => self.finish_operator(now_ms),
            OperatorOrSink::Sink(_) => self.finish_sink(now_ms),
        }
    }

    fn finish_operator(&mut self, now_ms: i64) -> TaskResult {
        // Flush buffered rows now: a stopped job's task gets no end-of-time watermark and reads nothing more.
        self.call_operator(now_ms, |operator, context| operator.before_barrier(context))?;

        if let OperatorOrSink::Operator(operator) = &self.body {
            update_operator_metrics(operator.as_ref(), &self.outputs.metrics);
        }
        if self.is_input_complete {
            self.release_completed_state();
        }
        self.end_outputs()
    }

    fn finish_sink(&mut self, now_ms: i64) -> TaskResult {
        let OperatorOrSink::Sink(sink) = &mut self.body else { return Ok(()) };
        if self.is_input_complete {
            sink.on_input_end().map_err(|e| error_to_task_exit(self.subtask, &self.name, e))?;
        } else {
            sink.on_job_stop();
        }
        sink.on_clock(now_ms).map_err(|e| error_to_task_exit(self.subtask, &self.name, e))?;

        if self.has_error_table() {
            self.phase = NodePhase::Draining(DeferredEnd::default());
            return Ok(());
        }
        self.end_outputs()
    }

    /// Ends a sink's error output if `published_epoch` is a checkpoint that covers all of the sink's rows.
    pub(super) fn end_outputs_if_drained(&mut self, published_epoch: Epoch) -> TaskResult {
        if !matches!(&self.phase, NodePhase::Draining(end) if end.covers_all_rows(published_epoch)) {
            return Ok(());
        }

        self.emit_rejected_rows(self.outputs.now_ms)?;
        if self.is_input_complete {
            self.outputs.send_watermark(END_OF_TIME)?;
        }
        self.end_outputs()
    }

    fn end_outputs(&mut self) -> TaskResult {
        self.phase = NodePhase::Ended { reported: false };
        self.outputs.send_end()
    }

    /// Takes the snapshots of this node and the fused ones downstream, in a task whose inputs have ended.
    pub fn snapshot_after_input_end(
        &mut self,
        barrier: CheckpointBarrier,
        now_ms: i64,
        snapshots: &mut Vec<SubtaskSnapshot>,
    ) -> TaskResult {
        // A draining sink's output is still open, so the operators downstream need a real barrier from it.
        if !self.has_ended() {
            return self.on_barrier(barrier, now_ms, snapshots);
        }
        snapshots.push(self.snapshot(barrier.epoch).map_err(|e| self.exit_for_sink_error(e))?);
        self.outputs.visit_child_nodes(&mut |child| child.snapshot_after_input_end(barrier, now_ms, snapshots))
    }

    /// Whether the node has ended its outputs.
    pub fn has_ended(&self) -> bool {
        matches!(self.phase, NodePhase::Ended { .. })
    }

    /// Returns true once, after the node has ended its outputs.
    pub fn take_unreported_end(&mut self) -> bool {
        let is_unreported = matches!(self.phase, NodePhase::Ended { reported: false });
        if is_unreported {
            self.phase = NodePhase::Ended { reported: true };
        }
        is_unreported
    }
}
