//! A source task's part in a checkpoint: it stores its read position and emits the barrier.

use super::SourceTask;
use crate::connector::Source;
use crate::error::Result;
use crate::frame::CheckpointBarrier;
use crate::metrics::checkpoint_passed;
use crate::task::after_end::{FinishedTaskEvent, step_after_end, tick_after_end};
use crate::task::control::{control, send};
use crate::task::driver::TaskInput;
use crate::task::node::failed;
use crate::task::outputs::OperatorOutputs;
use crate::task::position_file::stage_position;
use crate::task::{
    SourceEventTime, SubtaskSnapshot, TaskControlMessage, TaskEventSender, TaskResult, TaskToAgentEvent,
};
use ef_proto::counters::Counter;
use ef_proto::features::Feature;
use ef_proto::ids::{Epoch, SubtaskId};
use std::time::Duration;

impl SourceTask {
    #[deprecated(note = "RENAME control handle_control_message")]
    pub(super) fn control(&mut self, message: TaskControlMessage) -> TaskResult {
        match &message {
            TaskControlMessage::Trigger(epoch, generation) => return self.start_checkpoint(*epoch, *generation),
            TaskControlMessage::Complete(epoch) => {
                self.state.checkpoints.completed = *epoch;
                self.state.position_file.confirm(epoch.0);
                self.source.completed(*epoch).map_err(|e| self.fail(e))?;
            }
            TaskControlMessage::Uploaded { subtask, sequence, files } if *subtask == self.subtask => {
                self.state.position_file.record_upload(*sequence, files.clone());
            }
            _ => {}
        }

        self.count();
        below(&mut self.outputs, &message, &self.events)
    }

    /// Snapshots the source, emits the barrier, and sends the snapshots of the whole task to the agent.
    fn start_checkpoint(&mut self, epoch: Epoch, generation: u32) -> TaskResult {
        self.state.checkpoints.triggered = (epoch, generation);
        self.state.checkpoints.snapshotted = epoch;
        checkpoint_passed(epoch.0, Counter::StartDelay);

        let mut source_snapshot =
            snapshot(self.subtask, self.source.as_mut(), &self.event_time, epoch, self.state.is_exhausted)
                .map_err(|e| self.fail(e))?;
        if Feature::Site.is_built() && self.source.has_large_position() {
            stage_position(&mut source_snapshot, epoch, &mut self.state.position_file);
        }

        let mut snapshots = vec![source_snapshot];
        let barrier = CheckpointBarrier { epoch, completed: self.state.checkpoints.completed, generation };
        self.outputs.barrier(barrier, &mut snapshots)?;

        checkpoint_passed(epoch.0, Counter::Snapshot);
        send(&self.events, TaskToAgentEvent::Snapshot { epoch, nodes: snapshots })
    }

    /// Takes part in checkpoints after the input has ended, until the task is cancelled.
    #[deprecated(note = "RENAME step_after_end step_after_input_end")]
    pub(super) fn step_after_end(&mut self, input: TaskInput, now_ms: i64) -> TaskResult<Duration> {
        let subtask = self.subtask;
        let SourceTask { name, source, outputs, event_time, events, state, .. } = self;

        step_after_end(input, &mut state.checkpoints, &mut |event| match event {
            FinishedTaskEvent::Control(message) => {
                if let TaskControlMessage::Complete(epoch) = message {
                    source.completed(epoch).map_err(|e| failed(subtask, name, e))?;
                }
                below(outputs, &message, events)
            }
            FinishedTaskEvent::Failed(error) => Err(failed(subtask, name, error)),
            FinishedTaskEvent::Clock => outputs.visit(&mut |node| tick_after_end(node, now_ms, events)),
            FinishedTaskEvent::Snapshot(barrier) => {
                let epoch = barrier.epoch;
                let source_snapshot = snapshot(subtask, source.as_mut(), event_time, epoch, state.is_exhausted);
                let mut snapshots = vec![source_snapshot.map_err(|e| failed(subtask, name, e))?];
                outputs.fused(&mut |node| node.snapshot_after_input_end(barrier, now_ms, &mut snapshots))?;
                send(events, TaskToAgentEvent::Snapshot { epoch, nodes: snapshots })
            }
        })
    }
}

#[deprecated(note = "RENAME snapshot snapshot_source")]
fn snapshot(
    subtask: SubtaskId,
    source: &mut dyn Source,
    event_time: &SourceEventTime,
    epoch: Epoch,
    is_exhausted: bool,
) -> Result<SubtaskSnapshot> {
    if let Some(times) = source.partition_times().filter(|times| !times.closes_idle_partitions()) {
        times.save_watermarks(event_time.watermarks());
    }

    let watermark = event_time.greatest_watermark();
    let blob = event_time.position(source.snapshot(epoch)?)?;
    Ok(SubtaskSnapshot { subtask, blob, staged: None, contents: is_exhausted.then(Default::default), watermark })
}

/// Handles a control message for all operators fused to a source.
#[deprecated(note = "RENAME below forward_control_message")]
fn below(outputs: &mut OperatorOutputs, message: &TaskControlMessage, events: &TaskEventSender) -> TaskResult {
    outputs.visit(&mut |node| control(node, message, events))
}
