//! Checkpoint handling shared by all tasks: passing the agent's control messages to operators, and reporting their
//! commits and ends to the agent.
//!
//! The agent controls a job's tasks on this worker and relays their reports to the coordinator. An epoch is the number
//! of a checkpoint.

use super::node::TaskNode;
use super::{TaskControlMessage, TaskEventSender, TaskExit, TaskResult, TaskToAgentEvent};
use ef_proto::ids::{Epoch, SubtaskId};

/// A task's checkpoint progress: the last epochs that were triggered, snapshotted and known to be complete.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TaskCheckpointProgress {
    pub newest_trigger: CheckpointRequest,
    /// The newest checkpoint that needs no more snapshot, because one was taken or the checkpoint was aborted.
    pub snapshotted: Epoch,
    pub completed: Epoch,
    pub newest_barrier: CheckpointRequest,
}

/// The checkpoint that a trigger or a barrier asks for. Requests are ordered by epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CheckpointRequest {
    pub epoch: Epoch,
    /// Identifies the set of ML model versions to use for the rows after the checkpoint.
    pub generation: u32,
}

impl TaskCheckpointProgress {
    pub(super) fn awaits_barrier(&self) -> bool {
        self.newest_trigger.max(self.newest_barrier).epoch > self.snapshotted
    }

    pub(super) fn record_abort(&mut self, epoch: Epoch) {
        self.snapshotted = self.snapshotted.max(epoch);
    }
}

/// Sends an event to the controller (agent) of the job's tasks. Fails only if that has ended, which means that the
/// process is exiting.
pub(super) fn send_to_agent(events: &TaskEventSender, event: TaskToAgentEvent) -> TaskResult {
    events.blocking_send(event).map_err(|_| TaskExit::Cancelled)
}

/// Handles a control message for one operator. The task calls this for each operator of its tree.
pub(super) fn apply_control_message(
    node: &mut TaskNode,
    message: &TaskControlMessage,
    events: &TaskEventSender,
) -> TaskResult {
    match message {
        TaskControlMessage::Complete(epoch) => {
            node.on_checkpoint_complete(*epoch)?;
            report_commit_progress(node, events)?;
        }
        TaskControlMessage::Abort(epoch) => node.on_checkpoint_abort(*epoch),
        TaskControlMessage::Uploaded { subtask, sequence, files } if node.subtask == *subtask => {
            node.record_uploaded_files(*sequence, files.clone());
        }
        // These messages are for the task, not its operators. They are listed so that the compiler flags new variants.
        TaskControlMessage::Uploaded { .. }
        | TaskControlMessage::Trigger(..)
        | TaskControlMessage::Stop { .. }
        | TaskControlMessage::Cancel => {}
    }
    Ok(())
}

/// Reports to the agent up to which checkpoint a sink has committed its rows, and whether it requests a new
/// checkpoint.
pub(super) fn report_commit_progress(node: &mut TaskNode, events: &TaskEventSender) -> TaskResult {
    if node.wants_checkpoint() {
        send_to_agent(events, TaskToAgentEvent::CheckpointWanted)?;
    }
    match node.take_committed_epoch()? {
        Some(epoch) => send_to_agent(events, TaskToAgentEvent::Committed { epoch, subtask: node.subtask }),
        None => Ok(()),
    }
}

/// Reports to the agent that `subtasks` have ended, along with the operators that have ended since the last report.
/// `visit_nodes` calls its argument for each operator.
pub(super) fn report_ended_subtasks(
    events: &TaskEventSender,
    mut subtasks: Vec<SubtaskId>,
    visit_nodes: impl FnOnce(&mut dyn FnMut(&mut TaskNode) -> TaskResult) -> TaskResult,
) -> TaskResult {
    visit_nodes(&mut |node| {
        if node.take_unreported_end() {
            subtasks.push(node.subtask);
        }
        Ok(())
    })?;

    if subtasks.is_empty() { Ok(()) } else { send_to_agent(events, TaskToAgentEvent::Ended { subtasks }) }
}
