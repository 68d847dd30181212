//! A task: a tree of fused operators, from a source or an input gate to sinks and exchanges.
//!
//! It reads input, aligns barriers, runs the operators and sends their rows. At a barrier it takes a snapshot and
//! forwards the barrier. A task is driven by frames and [`TaskControlMessage`] messages, and reports
//! [`TaskToAgentEvent`]s. It has no access to the network or the object store.
//!
//! Fused operators are what Flink calls chained. A frame is a stream element: rows, a watermark, a barrier or a status.
//! An epoch is the number of a checkpoint.

mod after_end;
mod broadcast_preload;
mod buffered_exchange;
mod control;
mod current_result;
mod deferred_end;
mod driver;
mod event_time;
mod first_frames;
mod gated;
mod idle_release;
mod in_flight;
mod node;
mod outputs;
mod pool;
pub mod position_file;
mod source;
mod tick_pace;

pub use broadcast_preload::{TableEnd, TableLoad};
pub use buffered_exchange::{BufferedExchange, FlushingTask, SharedExchange};
pub use current_result::create_result_reporter;
#[cfg(test)]
pub use driver::run_on_thread;
pub use driver::{SteppedTask, TaskInput, run_on_thread_until, run_turn};
pub use event_time::{ParkedLateRows, SourceEventTime, calls_current_watermark};
pub use gated::{InputGateTask, InputLayout};
pub use idle_release::IdleRelease;
pub use in_flight::InFlightBatches;
pub use node::{OperatorOrSink, TaskNode};
pub use outputs::{ExchangeOutput, OperatorOutputs, OutputEdge, OutputTarget};
pub use pool::{PoolCandidate, TaskPool};
pub use source::{SourceTask, SourceTaskState};

use crate::error::Error;
use crate::exchange::SendError;
use crate::state::StagedSnapshot;
use ef_proto::checkpoint::{StateFile, StateSummary};
use ef_proto::ids::{Epoch, OperatorId, SubtaskId};
use std::sync::Arc;

/// The watermark before the first real one. Sent downstream, it only marks the channel as active.
const NO_WATERMARK: i64 = i64::MIN;

/// A task's processing-time clock, in milliseconds since the Unix epoch.
pub type ProcessingTimeClock = Arc<dyn Fn() -> i64 + Send + Sync>;

/// A command from the worker to one of its tasks, such as to start a checkpoint or to stop.
#[derive(Clone, Debug)]
pub enum TaskControlMessage {
    /// Starts a checkpoint: sources emit its barrier, and tasks whose inputs have ended snapshot at once. The number
    /// identifies the set of ML model versions to use for the rows after the barrier.
    Trigger(Epoch, u32),
    /// The checkpoint has completed: sinks commit their rows, and state stores may reuse its files.
    Complete(Epoch),
    Abort(Epoch),
    /// The files of a snapshot were uploaded under these names.
    Uploaded {
        subtask: SubtaskId,
        sequence: u64,
        files: Vec<StateFile>,
    },
    /// Sources end their streams. With `drain` the open windows fire.
    Stop {
        drain: bool,
    },
    /// Cancels the task.
    Cancel,
}

/// A report from a task to the agent, the part of the worker that controls the job's tasks and relays their reports to
/// the coordinator.
#[derive(Debug)]
pub enum TaskToAgentEvent {
    Snapshot {
        epoch: Epoch,
        nodes: Vec<SubtaskSnapshot>,
    },
    Committed {
        epoch: Epoch,
        subtask: SubtaskId,
    },
    Ended {
        subtasks: Vec<SubtaskId>,
    },
    /// A source or a sink needs a checkpoint.
    CheckpointWanted,
    Failed {
        operator: OperatorId,
        error: Error,
    },
}

/// The state of one operator's subtask at a barrier.
#[derive(Debug)]
pub struct SubtaskSnapshot {
    pub subtask: SubtaskId,
    /// State that is small enough to be sent with the checkpoint's acknowledgement, such as a read position.
    pub blob: Vec<u8>,
    /// The state files that must be uploaded before the checkpoint is acknowledged.
    pub staged_files: Option<StagedSnapshot>,
    /// A summary of the state for users. None if the operator has no state worth reporting.
    pub state_summary: Option<StateSummary>,
    /// See [`ef_proto::checkpoint::SubtaskState::watermark`].
    pub watermark: Option<i64>,
    /// What the subtask has lost between its deployment and the barrier.
    pub losses: Box<ef_proto::checkpoint::LossCounts>,
}

/// The sending end of the channel on which a job's tasks report events to the worker. The channel is bounded, so a task
/// blocks if the receiver falls behind, and it closes when the last task has ended.
pub type TaskEventSender = tokio::sync::mpsc::Sender<TaskToAgentEvent>;

/// Why a task ended early: it was cancelled, or has failed.
#[derive(Debug)]
pub enum TaskExit {
    Cancelled,
    Failed(OperatorId, Error),
}

impl TaskExit {
    /// Converts a send error to an exit. A closed channel means that the receiver was cancelled, which is not a
    /// failure.
    fn from_send_error(operator: OperatorId, error: SendError) -> TaskExit {
        match error {
            SendError::Closed => TaskExit::Cancelled,
            SendError::Failed(error) => TaskExit::Failed(operator, error),
        }
    }
}

/// The result of one step of a task. An error ends the task.
type TaskResult<T = ()> = Result<T, TaskExit>;
