//! The recent checkpoints of a job, as shown to users. A new leader starts with an empty history.

use crate::checkpoint_machine::CheckpointCause;
use ef_proto::ids::Epoch;
use std::collections::VecDeque;

/// Number of recent checkpoints that `efctl get checkpoints` shows in addition to the retained ones.
const HISTORY_MAX: usize = 50;

/// A job's most recent checkpoints, oldest first.
#[derive(Default)]
pub struct CheckpointHistory {
    entries: VecDeque<CheckpointView>,
    /// Includes the checkpoints that are no longer in `entries`.
    failure_count: u64,
}

/// One entry of a job's checkpoint history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointView {
    pub epoch: Epoch,
    pub cause: CheckpointCause,
    pub triggered_at_ms: u64,
    pub duration_ms: u64,
    pub bytes: u64,
    pub new_bytes: u64,
    /// The outcome. None while the checkpoint is in flight.
    pub result: Option<Result<(), String>>,
}

impl CheckpointView {
    pub(crate) fn failure_reason(&self) -> Option<&String> {
        self.result.as_ref()?.as_ref().err()
    }
}

impl CheckpointHistory {
    /// Adds an entry, in place of an earlier one for the same checkpoint.
    pub fn upsert_entry(&mut self, entry: CheckpointView) {
        if entry.failure_reason().is_some() {
            self.failure_count += 1;
        }

        self.entries.retain(|old| old.epoch != entry.epoch);
        if self.entries.len() == HISTORY_MAX {
            self.entries.pop_front();
        }
        self.entries.push_back(entry);
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &CheckpointView> {
        self.entries.iter()
    }

    pub fn failure_count(&self) -> u64 {
        self.failure_count
    }
}

pub fn checkpoint_cause_name(cause: CheckpointCause) -> &'static str {
    match cause {
        CheckpointCause::Periodic => "periodic",
        CheckpointCause::Requested => "requested",
        CheckpointCause::Terminal => "terminal",
    }
}
