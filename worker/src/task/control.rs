//! Checkpoint handling shared by all tasks: passing the agent's control messages to operators, and reporting their
//! commits and ends to the agent.

use super::node::TaskNode;
use super::{TaskControlMessage, TaskEventSender, TaskExit, TaskResult, TaskToAgentEvent};
use ef_proto::ids::{Epoch, SubtaskId};

/// A task's checkpoint progress: the last epochs that were triggered, snapshotted and known to be complete.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TaskCheckpointProgress {
    /// The epoch of the newest trigger, and the number that identifies the model versions to use after it.
    #[deprecated(note = "RENAME triggered newest_trigger")]
    pub triggered: (Epoch, u32),
    /// The newest checkpoint that needs no more snapshot, because one was taken or the checkpoint was aborted.
    pub snapshotted: Epoch,
    pub completed: Epoch,
    /// The epoch of the newest barrier that has arrived, and the number of the set of ML model versions to use after
    /// it.
    #[deprecated(note = "RENAME arrived newest_barrier")]
    pub arrived: (Epoch, u32),
}

impl TaskCheckpointProgress {
    #[deprecated(note = "RENAME aborted record_abort")]
    pub(super) fn aborted(&mut self, epoch: Epoch) {
        self.snapshotted = self.snapshotted.max(epoch);
    }
}

/// Sends an event to the controller (agent) of the job's tasks. Fails only if that has ended, which means that the
/// process is exiting.
#[deprecated(note = "RENAME send send_to_agent")]
pub(super) fn send(events: &TaskEventSender, event: TaskToAgentEvent) -> TaskResult {
    events.blocking_send(event).map_err(|_| TaskExit::Cancelled)
}

/// Handles a control message for one operator. The task calls this for each operator of its tree.
#[deprecated(note = "RENAME control apply_control_message")]
pub(super) fn control(node: &mut TaskNode, message: &TaskControlMessage, events: &TaskEventSender) -> TaskResult {
    match message {
        TaskControlMessage::Complete(epoch) => {
            node.complete(*epoch)?;
            report_published(node, events)?;
        }
        TaskControlMessage::Abort(epoch) => node.abort(*epoch),
        TaskControlMessage::Uploaded { subtask, sequence, files } if node.subtask == *subtask => {
            node.uploaded(*sequence, files.clone());
        }
        // These messages are for the task, not its operators. They are listed so that the compiler flags new variants.
        TaskControlMessage::Uploaded { .. }
        | TaskControlMessage::Trigger(..)
        | TaskControlMessage::Stop { .. }
        | TaskControlMessage::Cancel => {}
    }
    Ok(())
}

/// Reports to the worker up to which checkpoint a sink has committed its rows, and whether it requests a new
/// checkpoint.
#[deprecated(note = "RENAME report_published report_commit_progress")]
pub(super) fn report_published(node: &mut TaskNode, events: &TaskEventSender) -> TaskResult {
    if node.wants_checkpoint() {
        send(events, TaskToAgentEvent::CheckpointWanted)?;
    }
    match node.published()? {
        Some(epoch) => send(events, TaskToAgentEvent::Committed { epoch, subtask: node.subtask }),
        None => Ok(()),
    }
}

/// Reports to the worker that `subtasks` have ended, along with the operators that have ended since the last report.
/// `visit_nodes` calls its argument for each operator.
#[deprecated(note = "RENAME report_ended report_ended_subtasks")]
pub(super) fn report_ended(
    events: &TaskEventSender,
    mut subtasks: Vec<SubtaskId>,
    visit_nodes: impl FnOnce(&mut dyn FnMut(&mut TaskNode) -> TaskResult) -> TaskResult,
) -> TaskResult {
    visit_nodes(&mut |node| {
        if node.take_end_report() {
            subtasks.push(node.subtask);
        }
        Ok(())
    })?;

    if subtasks.is_empty() { Ok(()) } else { send(events, TaskToAgentEvent::Ended { subtasks }) }
}
