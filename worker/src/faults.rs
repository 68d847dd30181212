//! Hidden flags with which tests plant bugs in a worker, to prove that their checks find them. Only a build with the cargo
//! feature `failpoints` has these flags.

use crate::config::{KafkaBugs, PlantedWorkerBugs, ReachedPositions};

// Hidden command-line flags with which tests inject bugs into a worker. (A doc comment would become `--help` text.)
#[derive(Default)]
#[cfg_attr(feature = "failpoints", derive(clap::Args))]
pub struct FaultFlags {
    /// Report this software version to the coordinator instead of the real one
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    test_version: Option<String>,
    /// Inject a bug: sinks commit before the checkpoint has completed
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    test_commit_before_completion: bool,
    /// Inject a bug: sources are not rewound to their checkpoint after a restart
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    test_skip_replay: bool,
    /// Inject a bug: switch to a new model version without waiting for the checkpoint barrier
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    test_switch_at_once: bool,
    /// Inject a bug: the exactly-once Kafka sink ignores its record of what it has already committed
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    test_kafka_no_marker: bool,
    /// Inject a bug: the Kafka sink resends rows after an unanswered commit without checking whether it succeeded
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    test_kafka_blind_retry: bool,
    /// Inject a bug: the Kafka sink does not fence transactional ids taken over from another subtask
    #[cfg_attr(feature = "failpoints", arg(long, hide = true))]
    test_kafka_no_fence: bool,
    /// Inject a fault: the Kafka sink loses the response to every fifth commit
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

/// Makes a source take `EDGEFLOW_TEST_ROW_MICROS` for each row. Subtasks then scale as on a machine with many cores.
#[cfg(feature = "failpoints")]
pub fn delay_rows(rows: usize) {
    static MICROS: std::sync::LazyLock<Option<u64>> =
        std::sync::LazyLock::new(|| std::env::var("EDGEFLOW_TEST_ROW_MICROS").ok()?.parse().ok());
    if let Some(micros) = *MICROS {
        std::thread::sleep(std::time::Duration::from_micros(micros * rows as u64));
    }
}
