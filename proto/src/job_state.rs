//! The lifecycle state of a job. It is stored in the coordinator's log, and sent by name in the API and in site reports.

use serde::{Deserialize, Serialize};

/// The lifecycle state of a job, from pending to finished, cancelled or failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum JobState {
    /// The job waits for workers that can run it.
    Pending,
    Deploying,
    Running,
    /// The job waits to be deployed again after a failure.
    Restarting,
    /// The job takes its final checkpoint.
    Stopping,
    Finished,
    Cancelled,
    Failed,
}

impl JobState {
    /// The terminal states.
    pub const ENDED: [JobState; 3] = [JobState::Finished, JobState::Cancelled, JobState::Failed];

    pub const fn name(self) -> &'static str {
        match self {
            JobState::Pending => "PENDING",
            JobState::Deploying => "DEPLOYING",
            JobState::Running => "RUNNING",
            JobState::Restarting => "RESTARTING",
            JobState::Stopping => "STOPPING",
            JobState::Finished => "FINISHED",
            JobState::Cancelled => "CANCELLED",
            JobState::Failed => "FAILED",
        }
    }

    pub fn has_ended(self) -> bool {
        JobState::ENDED.contains(&self)
    }
}

/// Whether the state with this name is terminal. The API has names that [`JobState`] lacks, such as STOPPED.
pub fn has_ended(name: &str) -> bool {
    JobState::ENDED.iter().any(|state| state.name() == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_and_api_have_the_same_names() {
        for state in [JobState::Pending, JobState::Stopping, JobState::Cancelled] {
            assert_eq!(serde_json::to_value(state).expect("plain data"), state.name());
        }
        assert_eq!(["FAILED", "STOPPED", "RUNNING"].map(has_ended), [true, false, false]);
    }
}
