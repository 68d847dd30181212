//! Seeded faults over Kafka and TLS, and the deliberate bugs that take several series of faults to show.

use crate::full::cluster::chaos::{BugSymptom, assert_exact, caught, faults, flag, plan};
use ef_tests::faults::{FaultKind, FaultPlan, run, run_over};
use ef_tests::seed::seed;
use ef_tests::servers::kafka::{self, KafkaServer};

#[test]
fn certificates_and_roots_rotate_during_faults() {
    let (seed, faults) = (seed(), faults());
    let kinds = [
        FaultKind::ReplaceRoot,
        FaultKind::KillWorker,
        FaultKind::KillCoordinator,
        FaultKind::FreezeWorker,
        FaultKind::CutData,
        FaultKind::CutControl,
        FaultKind::ReplaceRoot,
        FaultKind::Rescale,
    ];
    let plan = FaultPlan { faults, kinds: kinds.to_vec(), tls: true, ..plan(seed) };
    let work = tempfile::tempdir().expect("a temporary directory");
    assert_exact("chaos over TLS", &plan, run(work.path(), &plan));
}

#[test]
fn epochs_that_are_used_twice_are_caught() {
    let change = |plan: &mut FaultPlan| plan.coordinator_flags = flag("--test-reuse-epoch");
    // The deliberate bug reuses a checkpoint epoch. The state store never overwrites a manifest, so the job fails
    // before any row is lost.
    caught(BugSymptom::SomehowLoudly, &[FaultKind::KillWorker, FaultKind::KillCoordinator], change)
        .unwrap_or_else(|told| panic!("{told}"));
}

#[test]
fn sources_that_do_not_replay_are_caught() {
    let change = |plan: &mut FaultPlan| {
        plan.worker_flags = flag("--test-skip-replay");
        // Use a long checkpoint interval, so that a surviving worker always has rows to replay: the deliberate bug
        // under test depends on that worker's in-memory state.
        plan.checkpoint_interval = "1 s".into();
        plan.pause_ms = 1000..=2500;
        (plan.workers, plan.parallelism) = (3, 3);
    };
    caught(BugSymptom::InTheOutput, &[FaultKind::KillWorker], change).unwrap_or_else(|told| panic!("{told}"));
}

#[test]
fn whatever_fails_every_row_comes_from_kafka_and_goes_to_kafka_once() {
    let kafka = KafkaServer::start(kafka::KafkaServerOptions::default());
    let (seed, faults) = (seed(), faults());
    // Make workers drop Kafka's responses to commits: commits with an unknown outcome are otherwise rare.
    let plan = FaultPlan { faults, worker_flags: flag("--test-kafka-lose-answers"), ..plan_over_kafka(seed) };
    let work = tempfile::tempdir().expect("a temporary directory");
    assert_exact("chaos over Kafka", &plan, run_over(kafka, work.path(), &plan));
}

/// A fault plan for a Kafka-to-Kafka job: adds broker faults and omits faults that are unrelated to Kafka.
fn plan_over_kafka(seed: u64) -> FaultPlan {
    let kinds = [
        FaultKind::KillWorker,
        FaultKind::KillCoordinator,
        FaultKind::FreezeWorker,
        FaultKind::CutControl,
        FaultKind::DiskFull,
        FaultKind::Rescale,
        FaultKind::Upgrade,
        FaultKind::KillBroker,
        FaultKind::FreezeBroker,
    ];
    FaultPlan { kinds: kinds.to_vec(), ..plan(seed) }
}
