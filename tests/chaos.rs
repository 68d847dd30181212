//! Injects seeded faults into a cluster of real processes and checks the job's output. `make chaos` runs the long
//! version; `EDGEFLOW_SEED` reproduces a failure. Further tests each enable one deliberate bug, which the checker must
//! detect.

use ef_tests::faults::{FaultKind, FaultPlan, FaultRunFailure, FaultRunReport, run, run_over};
use ef_tests::seed::seed;
use ef_tests::servers::kafka::{self, KafkaServer};
use ef_tests::shared::say;
use std::path::Path;
use std::time::Duration;

/// Default number of faults to inject in one run, also used in CI.
const FAULTS_SHORT: usize = 20;

fn plan(seed: u64) -> FaultPlan {
    FaultPlan {
        seed,
        faults: FAULTS_SHORT,
        kinds: FaultKind::ALL.to_vec(),
        workers: 3,
        parallelism: 3,
        // Freeze workers for longer than the heartbeat timeout of 2 s.
        freeze_ms: 3000..=6000,
        pause_ms: 200..=2500,
        feed_every: Duration::from_millis(250),
        checkpoint_interval: "200 ms".into(),
        in_s3: seed.is_multiple_of(2),
        backend: if (seed / 2).is_multiple_of(2) { "rocksdb".into() } else { "memory".into() },
        coordinator_flags: Vec::new(),
        worker_flags: Vec::new(),
        tls: false,
    }
}

fn faults() -> usize {
    let faults = std::env::var("EDGEFLOW_CHAOS_FAULTS");
    faults.map_or(FAULTS_SHORT, |text| text.parse().expect("EDGEFLOW_CHAOS_FAULTS is a number"))
}

#[test]
fn whatever_fails_every_row_counts_once() {
    let (seed, faults) = (seed(), faults());
    let mut plan = FaultPlan { faults, ..plan(seed) };
    if faults > FAULTS_SHORT {
        plan.freeze_ms = 3000..=30_000;
        // Add input files less often, because the file source rescans every file that it has ever read.
        plan.feed_every = Duration::from_secs(1);
    }
    let work = tempfile::tempdir().expect("a temporary directory");
    assert_exact("chaos", &plan, run(work.path(), &plan));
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

#[test]
fn whatever_fails_every_row_comes_from_kafka_and_goes_to_kafka_once() {
    let Some(kafka) = KafkaServer::start("chaos over Kafka", kafka::KafkaServerOptions::default()) else { return };
    let (seed, faults) = (seed(), faults());
    // Make workers drop Kafka's responses to commits: commits with an unknown outcome are otherwise rare.
    let plan = FaultPlan { faults, worker_flags: flag("--test-kafka-lose-answers"), ..plan_over_kafka(seed) };
    let work = tempfile::tempdir().expect("a temporary directory");
    assert_exact("chaos over Kafka", &plan, run_over(kafka, work.path(), &plan));
}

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

#[track_caller]
fn assert_exact(what: &str, plan: &FaultPlan, ended: Result<FaultRunReport, FaultRunFailure>) {
    let seed = plan.seed;
    match ended {
        Ok(report) => {
            let checked = report.checked;
            say(&format!(
                "{what}: EDGEFLOW_SEED={seed}, {} faults, {} restarts, {} rows, {} changes, {} windows: exact",
                report.faults, report.restarts, checked.rows, checked.changes, checked.windows
            ));
            assert!(
                report.restarts > 0,
                "EDGEFLOW_SEED={seed}: faults that nobody noticed prove nothing\n{}",
                report.log
            );
        }
        Err(FaultRunFailure::Output(what) | FaultRunFailure::Job(what)) => panic!("{what}"),
    }
}

/// Maximum number of fault-injection runs (series) within which a deliberate bug must be detected.
const SERIES: u64 = 12;

/// The ways in which a deliberately enabled bug may show in a fault-injection test to count as detected.
#[derive(PartialEq)]
enum BugSymptom {
    InTheOutput,
    /// The deliberate bug counts as detected even if the job only fails or stalls: a safeguard then kept it from
    /// corrupting the output.
    SomehowLoudly,
}

/// Repeats fault-injection runs with a deliberate bug enabled until one run detects the bug. If none does, the error
/// has the logs of all runs.
fn caught(shows: BugSymptom, kinds: &[FaultKind], change: impl Fn(&mut FaultPlan)) -> Result<(), String> {
    caught_by(shows, kinds, change, |directory, plan| Some(run(directory, plan)))
}

/// Repeats fault-injection runs, each with a new Kafka broker, until one detects a deliberate bug. Does nothing if
/// Kafka is not available.
fn caught_over_kafka(shows: BugSymptom, kinds: &[FaultKind], change: impl Fn(&mut FaultPlan)) -> Result<(), String> {
    caught_by(shows, kinds, change, |directory, plan| {
        let kafka = KafkaServer::start("bugs in a Kafka sink are seen", kafka::KafkaServerOptions::default())?;
        Some(run_over(kafka, directory, plan))
    })
}

fn caught_by(
    shows: BugSymptom,
    kinds: &[FaultKind],
    change: impl Fn(&mut FaultPlan),
    run: impl Fn(&Path, &FaultPlan) -> Option<Result<FaultRunReport, FaultRunFailure>>,
) -> Result<(), String> {
    let seed = seed();
    let mut told = format!("EDGEFLOW_SEED={seed}: {SERIES} series of faults were survived");
    for series in 0..SERIES {
        // Keep state in a directory: these tests do not look for bugs of the object store.
        let mut plan = FaultPlan {
            faults: 6,
            kinds: kinds.to_vec(),
            workers: 2,
            parallelism: 2,
            in_s3: false,
            freeze_ms: 3000..=4000,
            // A short interval, so that a fault always hits a checkpoint in flight.
            checkpoint_interval: "30 ms".into(),
            ..plan(seed.wrapping_add(series))
        };
        change(&mut plan);
        let work = tempfile::tempdir().expect("a temporary directory");
        let Some(ended) = run(work.path(), &plan) else { return Ok(()) };
        match ended {
            Err(FaultRunFailure::Output(what)) => {
                println!("caught: {what}");
                return Ok(());
            }
            Err(FaultRunFailure::Job(what)) if shows == BugSymptom::SomehowLoudly => {
                println!("caught: {what}");
                return Ok(());
            }
            // A failed or stalled job does not count as detecting the deliberate bug: this test requires wrong output.
            Err(FaultRunFailure::Job(what)) => told += &format!("\nseries {series}: the job did not go on: {what}"),
            Ok(report) => told += &format!("\nseries {series}: exact\n{}", report.log),
        }
    }
    Err(told)
}

fn flag(flag: &str) -> Vec<String> {
    vec![flag.to_string()]
}

#[test]
fn sinks_that_publish_before_completion_are_caught() {
    // Enable the deliberate bug of publishing rows at the barrier. While the state store is down no checkpoint
    // completes, so after a kill those rows are published twice.
    let change = |plan: &mut FaultPlan| plan.worker_flags = flag("--test-commit-before-completion");
    let kinds = [FaultKind::StoreDown, FaultKind::KillWorker];
    caught(BugSymptom::InTheOutput, &kinds, change).unwrap_or_else(|told| panic!("{told}"));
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
fn zombies_that_are_not_fenced_are_caught() {
    let change = |plan: &mut FaultPlan| {
        plan.coordinator_flags = flag("--test-skip-fence");
        // Run all tasks on one worker: otherwise the tasks of the zombie (frozen, then resumed) worker would just fail
        // on their channels to other workers.
        plan.parallelism = 1;
    };
    caught(BugSymptom::InTheOutput, &[FaultKind::FreezeWorker], change).unwrap_or_else(|told| panic!("{told}"));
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
#[ignore = "starts a Kafka broker for each attempt: `make chaos`"]
fn ignored_epoch_markers_are_caught_over_kafka() {
    let change = |plan: &mut FaultPlan| plan.worker_flags = flag("--test-kafka-no-marker");
    caught_over_kafka(BugSymptom::InTheOutput, &[FaultKind::KillWorker, FaultKind::FreezeBroker], change)
        .unwrap_or_else(|told| panic!("{told}"));
}

#[test]
#[ignore = "starts a Kafka broker for each attempt: `make chaos`"]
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
#[ignore = "starts a Kafka broker for each attempt: `make chaos`"]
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
#[ignore = "starts a Kafka broker for each attempt: `make chaos`"]
fn epochs_that_are_used_twice_are_caught_over_kafka() {
    let change = |plan: &mut FaultPlan| plan.coordinator_flags = flag("--test-reuse-epoch");
    caught_over_kafka(BugSymptom::SomehowLoudly, &[FaultKind::KillWorker, FaultKind::KillCoordinator], change)
        .unwrap_or_else(|told| panic!("{told}"));
}
