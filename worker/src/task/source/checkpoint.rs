//! A source task's part in a checkpoint: it stores its read position and emits the barrier.
//!
//! An epoch is the number of a checkpoint. The barrier also carries the *generation*, the number of the set of ML model
//! versions to use after it. Snapshots go to the *agent*, which uploads them and reports to the coordinator.

use super::SourceTask;
use crate::connector::Source;
use crate::error::Result;
use crate::frame::CheckpointBarrier;
use crate::metrics::{OperatorMetrics, end_checkpoint_phase};
use crate::task::after_end::{FinishedTaskEvent, step_finished_task, tick_after_input_end};
use crate::task::control::{CheckpointRequest, apply_control_message, send_to_agent};
use crate::task::driver::TaskInput;
use crate::task::node::error_to_task_exit;
use crate::task::outputs::OperatorOutputs;
use crate::task::position_file::move_position_to_file;
use crate::task::{
    SourceEventTime, SubtaskSnapshot, TaskControlMessage, TaskEventSender, TaskResult, TaskToAgentEvent,
};
use ef_proto::checkpoint::StateSummary;
use ef_proto::counters::Counter;
use ef_proto::features::Feature;
use ef_proto::ids::{Epoch, SubtaskId};
use std::time::Duration;

impl SourceTask {
    pub(super) fn handle_control_message(&mut self, message: TaskControlMessage) -> TaskResult {
        match &message {
            TaskControlMessage::Trigger(epoch, generation) => return self.start_checkpoint(*epoch, *generation),
            TaskControlMessage::Complete(epoch) => {
                self.state.checkpoints.completed = *epoch;
                let Epoch(snapshot_sequence) = *epoch;
                self.state.position_file.confirm_snapshot(snapshot_sequence);
                self.source.on_checkpoint_complete(*epoch).map_err(|e| self.exit_for_error(e))?;
            }
            TaskControlMessage::Abort(epoch) if Feature::Joins.is_built() => self.discard_deferred_trigger(*epoch),
            TaskControlMessage::Uploaded { subtask, sequence, files } if *subtask == self.subtask => {
                self.state.position_file.record_upload(*sequence, files.clone());
            }
            _ => {}
        }

        self.update_source_metrics();
        forward_control_message(&mut self.outputs, &message, &self.events)
    }

    /// Snapshots the source, emits the barrier, and sends the snapshots of the whole task to the agent.
    fn start_checkpoint(&mut self, epoch: Epoch, generation: u32) -> TaskResult {
        self.state.checkpoints.newest_trigger = CheckpointRequest { epoch, generation };
        self.state.checkpoints.snapshotted = epoch;
        end_checkpoint_phase(epoch.0, Counter::StartDelay);

        let SourceTask { subtask, source, event_time, outputs, state, .. } = self;
        let snapshot =
            snapshot_source(*subtask, source.as_mut(), event_time, &outputs.metrics, epoch, state.is_exhausted);
        let mut source_snapshot = snapshot.map_err(|e| self.exit_for_error(e))?;
        // Only edge sites have large positions. As a file, an unchanged position is not uploaded again.
        if Feature::Site.is_built() && self.source.has_large_position() {
            move_position_to_file(&mut source_snapshot, epoch, &mut self.state.position_file);
        }

        let mut snapshots = vec![source_snapshot];
        let barrier = CheckpointBarrier { epoch, completed: self.state.checkpoints.completed, generation };
        self.outputs.send_barrier(barrier, &mut snapshots)?;

        end_checkpoint_phase(epoch.0, Counter::Snapshot);
        send_to_agent(&self.events, TaskToAgentEvent::Snapshot { epoch, nodes: snapshots })
    }

    /// Takes part in checkpoints after the input has ended, until the task is cancelled.
    pub(super) fn step_after_input_end(&mut self, input: TaskInput, now_ms: i64) -> TaskResult<Duration> {
        let subtask = self.subtask;
        let SourceTask { name, source, outputs, event_time, events, state, .. } = self;

        step_finished_task(input, &mut state.checkpoints, &mut |event| match event {
            FinishedTaskEvent::Control(message) => {
                if let TaskControlMessage::Complete(epoch) = message {
                    source.on_checkpoint_complete(epoch).map_err(|e| error_to_task_exit(subtask, name, e))?;
                }
                forward_control_message(outputs, &message, events)
            }
            FinishedTaskEvent::Failed(error) => Err(error_to_task_exit(subtask, name, error)),
            FinishedTaskEvent::Clock => {
                outputs.visit_downstream_nodes(&mut |node| tick_after_input_end(node, now_ms, events))
            }
            FinishedTaskEvent::Snapshot(barrier) => {
                let epoch = barrier.epoch;
                let source_snapshot =
                    snapshot_source(subtask, source.as_mut(), event_time, &outputs.metrics, epoch, state.is_exhausted);
                let mut snapshots = vec![source_snapshot.map_err(|e| error_to_task_exit(subtask, name, e))?];
                outputs
                    .visit_child_nodes(&mut |node| node.snapshot_after_input_end(barrier, now_ms, &mut snapshots))?;
                send_to_agent(events, TaskToAgentEvent::Snapshot { epoch, nodes: snapshots })
            }
        })
    }
}

fn snapshot_source(
    subtask: SubtaskId,
    source: &mut dyn Source,
    event_time: &SourceEventTime,
    metrics: &OperatorMetrics,
    epoch: Epoch,
    is_exhausted: bool,
) -> Result<SubtaskSnapshot> {
    // Let the connector store the partitions' watermarks in its position, unless it forgets idle partitions.
    if let Some(times) = source.partition_times().filter(|times| !times.closes_idle_partitions()) {
        times.save_watermarks(event_time.partition_watermarks());
    }

    let watermark = event_time.greatest_watermark();
    // Late rows that were read but are still held back (parked) would not be read again, so store them too.
    let blob = event_time.encode_position_with_parked_rows(source.snapshot(epoch)?)?;
    // A source that has read all of its input reports an empty summary; any other reports none.
    let summary = if is_exhausted { Some(StateSummary::default()) } else { None };

    source.update_metrics(metrics);
    let losses = metrics.snapshot_losses();
    Ok(SubtaskSnapshot { subtask, blob, staged_files: None, state_summary: summary, watermark, losses })
}

/// Handles a control message for all operators fused to a source.
fn forward_control_message(
    outputs: &mut OperatorOutputs,
    message: &TaskControlMessage,
    events: &TaskEventSender,
) -> TaskResult {
    outputs.visit_downstream_nodes(&mut |node| apply_control_message(node, message, events))
}
