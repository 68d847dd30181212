//! Each test enables one deliberate bug of the Kafka sink, which the checker must detect. Every attempt starts a broker.

use crate::full::cluster::chaos::{BugSymptom, caught_by, flag};
use ef_tests::faults::{FaultKind, FaultPlan, run_over};
use ef_tests::servers::kafka::{self, KafkaServer};

/// Repeats fault-injection runs, each with a new Kafka broker, until one detects a deliberate bug.
fn caught_over_kafka(shows: BugSymptom, kinds: &[FaultKind], change: impl Fn(&mut FaultPlan)) -> Result<(), String> {
    caught_by(shows, kinds, change, |directory, plan| {
        let kafka = KafkaServer::start(kafka::KafkaServerOptions::default());
        run_over(kafka, directory, plan)
    })
}

#[test]
fn ignored_epoch_markers_are_caught_over_kafka() {
    let change = |plan: &mut FaultPlan| plan.worker_flags = flag("--test-kafka-no-marker");
    caught_over_kafka(BugSymptom::InTheOutput, &[FaultKind::KillWorker, FaultKind::FreezeBroker], change)
        .unwrap_or_else(|told| panic!("{told}"));
}

#[test]
fn unknown_commit_outcomes_treated_as_failures_are_caught_over_kafka() {
    let change = |plan: &mut FaultPlan| {
        plan.worker_flags = ["--test-kafka-blind-retry", "--test-kafka-lose-answers"].map(String::from).to_vec();
        // Time between the starts of two faults: long enough for commits to complete in between.
        plan.pause_ms = 5000..=8000;
    };
    caught_over_kafka(BugSymptom::InTheOutput, &[FaultKind::FreezeBroker], change)
        .unwrap_or_else(|told| panic!("{told}"));
}

#[test]
fn slots_left_unfenced_after_scaling_in_are_caught_over_kafka() {
    let change = |plan: &mut FaultPlan| {
        plan.worker_flags = flag("--test-kafka-no-fence");
        // With short pauses between faults, a sink subtask still has rows that it could not send to Kafka yet.
        plan.pause_ms = 200..=600;
    };
    caught_over_kafka(
        BugSymptom::InTheOutput,
        &[FaultKind::FreezeBroker, FaultKind::Rescale, FaultKind::KillWorker],
        change,
    )
    .unwrap_or_else(|told| panic!("{told}"));
}

#[test]
fn epochs_that_are_used_twice_are_caught_over_kafka() {
    let change = |plan: &mut FaultPlan| plan.coordinator_flags = flag("--test-reuse-epoch");
    caught_over_kafka(BugSymptom::SomehowLoudly, &[FaultKind::KillWorker, FaultKind::KillCoordinator], change)
        .unwrap_or_else(|told| panic!("{told}"));
}
