//! The checkpoint settings of a job.

/// The settings for a job's checkpoints: their interval, timeout, tolerated failures and retention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointConfig {
    /// Time between triggers. `None`: checkpoints are taken only on request, and at the end of a bounded job.
    pub interval_ms: Option<u64>,
    /// Maximum time from triggering a checkpoint to the last subtask's acknowledgement.
    pub timeout_ms: u64,
    /// Minimum time from the end of one checkpoint to the trigger of the next periodic one.
    pub min_pause_ms: u64,
    /// The job fails if more than this many checkpoints fail in a row.
    pub tolerable_failures: u32,
    /// How many completed checkpoints are kept; at least 1.
    pub retained: usize,
}

impl Default for CheckpointConfig {
    fn default() -> CheckpointConfig {
        CheckpointConfig { interval_ms: None, timeout_ms: 600_000, min_pause_ms: 0, tolerable_failures: 0, retained: 1 }
    }
}
