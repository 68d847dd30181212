//! Hidden flags with which tests plant bugs in a worker, to prove that their checks find them. Only a build with the cargo
//! feature `failpoints` has these flags.

use crate::config::{KafkaBugs, PlantedWorkerBugs, ReachedPositions};

#[derive(Default)]
#[cfg_attr(feature = "failpoints", derive(clap::Args))]
pub struct FaultFlags {
    /// Report this version to the coordinator
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    test_version: Option<String>,
    /// Commit before the checkpoint has completed
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    test_commit_before_completion: bool,
    /// Do not rewind sources to their checkpoint
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    test_skip_replay: bool,
    /// Switch to a new model version before the barrier
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    test_switch_at_once: bool,
    /// Ignore the exactly-once Kafka sink's commit marker
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    test_kafka_no_marker: bool,
    /// Resend rows after an unanswered commit without reading the marker
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    test_kafka_blind_retry: bool,
    /// Do not fence transactional ids taken over from another subtask
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    test_kafka_no_fence: bool,
    /// Lose the response to every fifth commit
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    test_kafka_lose_answers: bool,
}

impl FaultFlags {
    pub fn version(&self) -> String {
        self.test_version.as_deref().unwrap_or(env!("CARGO_PKG_VERSION")).into()
    }

    pub fn bugs(&self) -> PlantedWorkerBugs {
        PlantedWorkerBugs {
            commit_early: self.test_commit_before_completion,
            skip_replay: self.test_skip_replay.then(ReachedPositions::default),
            switch_at_once: self.test_switch_at_once,
            kafka: KafkaBugs {
                no_marker: self.test_kafka_no_marker,
                blind_retry: self.test_kafka_blind_retry,
                no_fence: self.test_kafka_no_fence,
                lose_answers: self.test_kafka_lose_answers,
            },
        }
    }
}
