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
    pub(super) fn control(&mut self, message: TaskControlMessage) -> TaskResult {
        if let TaskControlMessage::Trigger(epoch, generation) = message {
            self.state.checkpoints.triggered = (epoch, generation);
            self.state.checkpoints.snapshotted = epoch;
            checkpoint_passed(epoch.0, Counter::StartDelay);
            let snapshot =
                snapshot(self.subtask, self.source.as_mut(), &self.event_time, epoch, self.state.is_exhausted);
            let mut nodes = vec![snapshot.map_err(|e| self.fail(e))?];
            if Feature::Site.is_built() && self.source.has_large_position() {
                stage_position(&mut nodes[0], epoch, &mut self.state.position_file);
            }

            self.outputs.barrier(
                CheckpointBarrier { epoch, completed: self.state.checkpoints.completed, generation },
                &mut nodes,
            )?;

            checkpoint_passed(epoch.0, Counter::Snapshot);
            return send(&self.events, TaskToAgentEvent::Snapshot { epoch, nodes });
        }

        if let TaskControlMessage::Complete(epoch) = message {
            self.state.checkpoints.completed = epoch;
            self.state.position_file.confirm(epoch.0);
            self.source.completed(epoch).map_err(|e| self.fail(e))?;
        }

        if let TaskControlMessage::Uploaded { subtask, sequence, files } = &message
            && *subtask == self.subtask
        {
            self.state.position_file.record_upload(*sequence, files.clone());
        }

        self.count();
        below(&mut self.outputs, &message, &self.events)
    }

    /// Takes part in checkpoints after the input has ended, until the task is cancelled.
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
                let position = snapshot(subtask, source.as_mut(), event_time, epoch, state.is_exhausted);
                let mut nodes = vec![position.map_err(|e| failed(subtask, name, e))?];
                outputs.fused(&mut |node| node.on_trigger(barrier, now_ms, &mut nodes))?;
                send(events, TaskToAgentEvent::Snapshot { epoch, nodes })
            }
        })
    }
}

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
fn below(outputs: &mut OperatorOutputs, message: &TaskControlMessage, events: &TaskEventSender) -> TaskResult {
    outputs.visit(&mut |node| control(node, message, events))
}
