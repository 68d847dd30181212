//! A task whose inputs have ended. It keeps taking part in checkpoints until it is cancelled, so that its sinks commit
//! their last rows.

use super::control::{CheckpointRequest, TaskCheckpointProgress, report_commit_progress, report_ended_subtasks};
use super::driver::TaskInput;
use super::node::TaskNode;
use super::{TaskControlMessage, TaskEventSender, TaskExit, TaskResult};
use crate::error::Error;
use crate::exchange::GateInput;
use crate::frame::CheckpointBarrier;
use std::time::Duration;

/// An event for a task whose inputs have ended but which still takes part in checkpoints.
pub(super) enum FinishedTaskEvent {
    Control(TaskControlMessage),
    Snapshot(CheckpointBarrier),
    Failed(Error),
    /// A timer tick, to check whether sinks have finished committing their rows.
    Clock,
}

/// How often a task whose inputs have ended checks whether its sinks have finished committing their rows.
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Handles a clock tick for one operator of a task whose inputs have ended.
pub(super) fn tick_after_input_end(node: &mut TaskNode, now_ms: i64, events: &TaskEventSender) -> TaskResult {
    if !node.has_ended() {
        node.on_clock(now_ms)?;
    }
    report_commit_progress(node, events)?;
    report_ended_subtasks(events, vec![], |visit| visit(node))
}

/// One step of a task whose inputs have ended. No more barriers arrive, so a trigger causes a snapshot directly.
pub(super) fn step_finished_task(
    input: TaskInput,
    checkpoints: &mut TaskCheckpointProgress,
    handle_event: &mut dyn FnMut(FinishedTaskEvent) -> TaskResult,
) -> TaskResult<Duration> {
    match input {
        GateInput::Control(TaskControlMessage::Cancel) => return Err(TaskExit::Cancelled),
        GateInput::Control(TaskControlMessage::Trigger(epoch, generation)) => {
            checkpoints.newest_trigger = CheckpointRequest { epoch, generation }
        }
        GateInput::Control(TaskControlMessage::Abort(epoch)) => {
            checkpoints.record_abort(epoch);
            handle_event(FinishedTaskEvent::Control(TaskControlMessage::Abort(epoch)))?;
        }
        GateInput::Control(message) => handle_event(FinishedTaskEvent::Control(message))?,
        // A channel can still fail after all inputs have ended, because the tasks downstream may not have received
        // this task's last frames.
        GateInput::Failed(error) => handle_event(FinishedTaskEvent::Failed(error))?,
        GateInput::Timeout => handle_event(FinishedTaskEvent::Clock)?,
        GateInput::Frame(..) => {}
    }

    // Check after every input, because the trigger may have arrived before the task's inputs ended.
    let CheckpointRequest { epoch, generation } = checkpoints.newest_trigger;
    if epoch > checkpoints.snapshotted {
        checkpoints.snapshotted = epoch;
        handle_event(FinishedTaskEvent::Snapshot(CheckpointBarrier {
            epoch,
            completed: checkpoints.completed,
            generation,
        }))?;
    }
    Ok(COMMIT_POLL_INTERVAL)
}
