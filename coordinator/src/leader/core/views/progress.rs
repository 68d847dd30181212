//! The progress of the single job of `efctl run`, which that command polls and prints.

use crate::leader::core::job::JobExecution;
use crate::leader::core::job::checkpoint_history::CheckpointView;
use crate::meta::{CheckpointRecord, JobRecord, JobState};

/// The progress of a job, for `efctl run`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JobProgress {
    /// The job's state. None if it has not been submitted yet.
    pub state: Option<JobState>,
    pub reason: String,
    pub restarts: u32,
    /// Number of checkpoints completed since the process started.
    pub completed: u64,
    pub failed: u64,
    /// The latest completed checkpoint.
    pub last: Option<CheckpointRecord>,
    /// Whether all sinks have committed the checkpoint taken at shutdown, so that the process may exit.
    pub suspended: bool,
    /// The error of the last checkpoint that failed.
    pub failure: String,
    /// The stall reason of the running job. Empty if it is not stalled, or only briefly.
    pub waits: String,
}

impl JobProgress {
    pub(in crate::leader::core) fn new(job: &JobRecord, execution: &JobExecution) -> JobProgress {
        let history = execution.checkpoints.history();
        JobProgress {
            state: Some(job.state),
            reason: job.reason.clone(),
            restarts: job.restarts,
            completed: job.completed,
            failed: history.failure_count(),
            last: if job.completed > 0 { job.latest_checkpoint().cloned() } else { None },
            suspended: execution.checkpoints.is_suspended(),
            failure: history.iter().rev().find_map(CheckpointView::failure_reason).cloned().unwrap_or_default(),
            waits: execution.stalls.reported_stall_message().unwrap_or_default().into(),
        }
    }
}
