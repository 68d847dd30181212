//! Injects seeded faults into a cluster of real processes and checks the job's output. `make chaos` runs the long
//! version; `EDGEFLOW_SEED` reproduces a failure. Further tests each enable one deliberate bug, which the checker must
//! detect.

use ef_tests::faults::{FaultKind, FaultPlan, FaultRunFailure, FaultRunReport, run};
use ef_tests::seed::seed;
use ef_tests::shared::say;
use std::path::Path;
use std::time::Duration;

/// Default number of faults to inject in one run, also used in CI.
const FAULTS_SHORT: usize = 20;

pub fn plan(seed: u64) -> FaultPlan {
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

pub fn faults() -> usize {
    let faults = std::env::var("EDGEFLOW_CHAOS_FAULTS");
    faults.map_or(FAULTS_SHORT, |text| text.parse().expect("EDGEFLOW_CHAOS_FAULTS is a number"))
}

#[test]
fn whatever_fails_every_row_counts_once() {
    let seed = seed();
    let faults = faults();
    let mut plan = FaultPlan { faults, ..plan(seed) };
    if faults > FAULTS_SHORT {
        plan.freeze_ms = 3000..=30_000;
        // Add input files less often, because the file source rescans every file that it has ever read.
        plan.feed_every = Duration::from_secs(1);
    }
    let work = tempfile::tempdir().expect("a temporary directory");
    assert_exact("chaos", &plan, run(work.path(), &plan));
}

#[track_caller]
pub fn assert_exact(what: &str, plan: &FaultPlan, ended: Result<FaultRunReport, FaultRunFailure>) {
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
pub enum BugSymptom {
    InTheOutput,
    /// The deliberate bug counts as detected even if the job only fails or stalls: a safeguard then kept it from
    /// corrupting the output.
    SomehowLoudly,
}

/// Repeats fault-injection runs with a deliberate bug enabled until one run detects the bug. If none does, the error
/// has the logs of all runs.
pub fn caught(shows: BugSymptom, kinds: &[FaultKind], change: impl Fn(&mut FaultPlan)) -> Result<(), String> {
    caught_by(shows, kinds, change, run)
}

pub fn caught_by(
    shows: BugSymptom,
    kinds: &[FaultKind],
    change: impl Fn(&mut FaultPlan),
    run: impl Fn(&Path, &FaultPlan) -> Result<FaultRunReport, FaultRunFailure>,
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
        match run(work.path(), &plan) {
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

pub fn flag(flag: &str) -> Vec<String> {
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
fn zombies_that_are_not_fenced_are_caught() {
    let change = |plan: &mut FaultPlan| {
        plan.coordinator_flags = flag("--test-skip-fence");
        // Run all tasks on one worker: otherwise the tasks of the zombie (frozen, then resumed) worker would just fail
        // on their channels to other workers.
        plan.parallelism = 1;
    };
    caught(BugSymptom::InTheOutput, &[FaultKind::FreezeWorker], change).unwrap_or_else(|told| panic!("{told}"));
}
