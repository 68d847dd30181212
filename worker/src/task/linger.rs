//! Checkpoint handling shared by all tasks: passing control messages to operators, and taking part in checkpoints after
//! the inputs have ended.

use super::node::Node;
use super::{Control, Events, Exit, NodeSnapshot, Run, TaskEvent};
use crate::error::Error;
use crate::exchange::{Gate, Received};
use ef_proto::ids::{Epoch, SubtaskId};
use std::time::Duration;

/// A task's checkpoint progress: the last epochs that were triggered, snapshotted and known to be complete.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Answered {
    pub triggered: Epoch,
    pub snapshotted: Epoch,
    pub completed: Epoch,
    /// The newest barrier that has arrived, and its generation of models.
    pub arrived: (Epoch, u32),
}

impl Answered {
    pub(super) fn aborted(&mut self, epoch: Epoch) {
        self.snapshotted = self.snapshotted.max(epoch);
    }
}

/// Sends an event to the agent. Fails only if the agent has ended, which means that the process is exiting.
pub(super) fn send(events: &Events, event: TaskEvent) -> Run {
    events.blocking_send(event).map_err(|_| Exit::Cancelled)
}

/// Handles a control message for one operator. The task calls this for each operator of its tree.
pub(super) fn control(node: &mut Node, message: &Control, events: &Events) -> Run {
    match message {
        Control::Complete(epoch) => {
            node.complete(*epoch)?;
            tell_published(node, events)?;
        }
        Control::Abort(epoch) => node.abort(*epoch),
        Control::Uploaded { subtask, sequence, files } if node.subtask == *subtask => {
            node.uploaded(*sequence, files.clone());
        }
        // These messages are for the task, not its operators. They are listed so that the compiler flags new variants.
        Control::Uploaded { .. } | Control::Trigger(..) | Control::Stop { .. } | Control::Cancel => {}
    }
    Ok(())
}

/// Reports to the agent what a sink has published, and whether it needs a checkpoint.
pub(super) fn tell_published(node: &mut Node, events: &Events) -> Run {
    if node.wants_checkpoint() {
        send(events, TaskEvent::CheckpointWanted)?;
    }
    match node.published()? {
        Some(epoch) => send(events, TaskEvent::Committed { epoch, subtask: node.subtask }),
        None => Ok(()),
    }
}

pub(super) fn snapshot_into(node: &mut Node, epoch: Epoch, nodes: &mut Vec<NodeSnapshot>) -> Run {
    nodes.push(node.snapshot(epoch).map_err(|e| node.sink_failed(e))?);
    Ok(())
}

/// Reports to the agent that all inputs of these operators have ended. `visit` calls its argument for each operator.
pub(super) fn tell_ended(
    events: &Events,
    mut subtasks: Vec<SubtaskId>,
    visit: impl FnOnce(&mut dyn FnMut(&mut Node) -> Run) -> Run,
) -> Run {
    visit(&mut |node| {
        subtasks.push(node.subtask);
        Ok(())
    })?;
    send(events, TaskEvent::Ended { subtasks })
}

pub(super) enum Linger {
    Control(Control),
    Snapshot(Epoch),
    Failed(Error),
    /// A timer tick, to check whether sinks have published.
    Clock,
}

/// How often an ended task checks whether its sinks have published.
const LINGER: Duration = Duration::from_millis(50);

/// The loop of a task whose inputs have ended.
pub(super) fn linger(gate: &Gate<Control>, mut answered: Answered, act: &mut dyn FnMut(Linger) -> Run) -> Exit {
    loop {
        if answered.triggered > answered.snapshotted {
            answered.snapshotted = answered.triggered;
            if let Err(exit) = act(Linger::Snapshot(answered.triggered)) {
                return exit;
            }
        }
        let step = match gate.receive(&|_| true, LINGER) {
            Received::Control(Control::Cancel) => return Exit::Cancelled,
            Received::Control(Control::Trigger(epoch, _)) => {
                answered.triggered = epoch;
                Ok(())
            }
            Received::Control(Control::Abort(epoch)) => {
                answered.aborted(epoch);
                act(Linger::Control(Control::Abort(epoch)))
            }
            Received::Control(message) => act(Linger::Control(message)),
            // All inputs have ended, but the tasks downstream may not have received the end.
            Received::Failed(error) => act(Linger::Failed(error)),
            Received::Timeout => act(Linger::Clock),
            Received::Frame(..) => Ok(()),
        };
        if let Err(exit) = step {
            return exit;
        }
    }
}
