//! Deterministic simulation of a cluster in one thread: the real state machines of coordinator and workers over a
//! simulated network, disk, store and clock, with faults drawn from one seed. Sinks must publish the result of a naive
//! computation, each row once.
//!
//! `EDGEFLOW_SIM_SEEDS` seeds are run, starting at `EDGEFLOW_SIM_FROM`; `EDGEFLOW_SEED` runs one seed and prints its
//! trace. The simulator must find each deliberately enabled bug, which proves that its checks work.

mod agent;
mod check;
mod coordinator;
mod faults;
mod jobs;
mod models;
mod net;
mod nodes;
mod repository;
mod second_cluster;
mod sink;
mod state;
mod stations;
mod store;
mod task;
mod users;
mod work;
mod worker;
mod world;
mod year;

use ef_tests::seed::read_number;
use std::panic::{AssertUnwindSafe, catch_unwind};
use world::{SimCluster, SimInjectedBugs, SimOptions, SimStats, SimUserKind, trace};

/// Default number of seeds: about half a minute on one core. `make test-long` runs more.
const SEEDS: u64 = 300;

/// Maximum number of seeds to try for a deliberate bug. Each bug shows in at least one of two hundred seeds.
const SEEDS_TO_FIND: u64 = 3_000;

fn run(options: SimOptions) -> Result<SimStats, String> {
    catch_unwind(AssertUnwindSafe(|| SimCluster::new(options).run())).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string()));
        Err(format!("a panic: {}", text.unwrap_or_default()))
    })
}

/// Repeats a failed run with tracing, and returns its last events and the failure.
fn explained(options: SimOptions) -> String {
    match run(SimOptions { trace: true, ..options }) {
        Ok(_) => "when it was repeated, nothing was wrong: the simulator is not deterministic".into(),
        Err(message) => format!("{}{message}", trace()),
    }
}

#[test]
fn every_seed_keeps_all_promises() {
    if let Some(seed) = read_number("EDGEFLOW_SEED") {
        let result = run(SimOptions { seed, trace: true, whole_trace: true, ..SimOptions::default() });
        println!("{}", trace());
        match result {
            Ok(stats) => return println!("seed {seed}: nothing is wrong: {stats:?}"),
            Err(message) => panic!("seed {seed}: {message}"),
        }
    }
    let (from, seeds) =
        (read_number("EDGEFLOW_SIM_FROM").unwrap_or(1), read_number("EDGEFLOW_SIM_SEEDS").unwrap_or(SEEDS));
    #[expect(clippy::disallowed_methods, reason = "how many seeds a minute is told; nothing simulated looks at it")]
    let began = std::time::Instant::now();
    let mut total = SimStats::default();
    for seed in from..from + seeds {
        let options = SimOptions { seed, ..SimOptions::default() };
        match run(options) {
            Ok(stats) => total.add(stats),
            Err(message) => {
                panic!("seed {seed}: {message}\n{}\nagain with EDGEFLOW_SEED={seed}", explained(options));
            }
        }
    }
    let minutes = began.elapsed().as_secs_f64() / 60.0;
    println!("{seeds} seeds from {from}, {:.0} a minute: {total:?}", seeds as f64 / minutes);
    // Check that faults, checkpoints and all other kinds of event happened: an idle simulation would trivially pass.
    let often = [total.faults, total.checkpoints, total.rescales, total.moves, total.savepoints, total.resumed];
    let often = often.into_iter().chain([total.replaced, total.backs]).collect::<Vec<_>>();
    assert!(seeds < 100 || often.iter().all(|count| count * 20 > seeds), "too little happens: {total:?}");
}

/// The jobs score rows with a model whose version keeps changing.
#[test]
fn versions_of_models_change_at_checkpoints_only() {
    let mut total = SimStats::default();
    for seed in 1..=read_number("EDGEFLOW_SIM_SEEDS").unwrap_or(SEEDS) / 5 {
        let options = SimOptions { seed, models: true, ..SimOptions::default() };
        total.add(run(options).unwrap_or_else(|message| panic!("seed {seed}: {message}\n{}", explained(options))));
    }
    println!("{total:?}");
    assert!(total.switches * 20 > total.checkpoints, "too little happens: {total:?}");
    let bugs = SimInjectedBugs { switch_at_once: true, ..SimInjectedBugs::default() };
    is_found("switch at once", bugs, true, &["another version"]);
}

/// Runs the seeds with these users.
fn run_seeds(users: SimUserKind) -> SimStats {
    let from = read_number("EDGEFLOW_SIM_FROM").unwrap_or(1);
    let mut total = SimStats::default();
    for seed in from..from + read_number("EDGEFLOW_SIM_SEEDS").unwrap_or(SEEDS / 5) {
        let options = SimOptions {
            seed,
            users,
            whole_trace: read_number("EDGEFLOW_SIM_FROM").is_some(),
            ..SimOptions::default()
        };
        total.add(run(options).unwrap_or_else(|message| panic!("seed {seed}: {message}\n{}", explained(options))));
    }
    println!("{total:?}");
    total
}

#[test]
fn apply_never_leaves_saved_state_behind() {
    let total = run_seeds(SimUserKind::Declarative);
    assert!(total.resumed > 0 && total.refusals > 0, "too little happens: {total:?}");
}

#[test]
fn restore_beside_a_running_cluster_keeps_rows_exact() {
    let total = run_seeds(SimUserKind::Restoring);
    assert!(total.restores > 0, "too little happens: {total:?}");
}

#[test]
fn restore_without_a_fence_is_found() {
    let bugs = SimInjectedBugs { restore_without_fence: true, ..SimInjectedBugs::default() };
    is_found("restore without a fence", bugs, true, &[GONE, WRONG_ROWS].concat());
}

#[test]
fn same_seed_gives_the_same_history() {
    for seed in [3, 17] {
        let options = SimOptions { seed, trace: true, ..SimOptions::default() };
        let histories = [(run(options), trace()), (run(options), trace())];
        assert_eq!(histories[0], histories[1], "seed {seed}");
    }
}

/// The first seed that exposes the deliberate `bugs`, and its failure message.
fn found(bugs: SimInjectedBugs, outside_only: bool) -> Option<(u64, String)> {
    (1..=SEEDS_TO_FIND).find_map(|seed| {
        let users = if bugs.restore_without_fence { SimUserKind::Restoring } else { SimUserKind::Imperative };
        let options =
            SimOptions { seed, bugs, users, outside_only, models: bugs.switch_at_once, ..SimOptions::default() };
        run(options).err().map(|message| (seed, message))
    })
}

/// Asserts that the simulation detects the deliberate `bugs`. The failure must contain one of `symptoms`, to show that
/// they caused it.
fn is_found(what: &str, bugs: SimInjectedBugs, outside_only: bool, symptoms: &[&str]) {
    let (seed, message) = found(bugs, outside_only).unwrap_or_else(|| panic!("{what}: not in {SEEDS_TO_FIND} seeds"));
    println!("{what}: seed {seed}: {message}");
    assert!(symptoms.iter().any(|symptom| message.contains(symptom)), "{what}, seed {seed}: {message}");
}

const WRONG_ROWS: &[&str] = &["are missing"];
const GONE: &[&str] = &["is gone", "not there", "needs it"];

#[test]
fn sinks_that_publish_at_the_barrier_are_found() {
    is_found(
        "publish at the barrier",
        SimInjectedBugs { publish_at_barrier: true, ..SimInjectedBugs::default() },
        true,
        WRONG_ROWS,
    );
}

#[test]
fn sources_that_do_not_rewind_are_found() {
    is_found("no rewind", SimInjectedBugs { no_rewind: true, ..SimInjectedBugs::default() }, true, WRONG_ROWS);
}

#[test]
fn stores_that_reuse_what_is_not_confirmed_are_found() {
    is_found(
        "reuse of unconfirmed files",
        SimInjectedBugs { reuse_unconfirmed: true, ..SimInjectedBugs::default() },
        false,
        GONE,
    );
}

#[test]
fn sweeps_that_forget_the_checkpoint_in_flight_are_found() {
    is_found(
        "sweep of files in flight",
        SimInjectedBugs { gc_ignores_in_flight: true, ..SimInjectedBugs::default() },
        false,
        GONE,
    );
}

#[test]
fn trial_revision_without_rollback_checkpoint_is_found() {
    is_found(
        "no way back",
        SimInjectedBugs { retire_the_way_back: true, ..SimInjectedBugs::default() },
        true,
        WRONG_ROWS,
    );
}

#[test]
fn acks_that_come_before_the_upload_are_found() {
    is_found(
        "ack before the upload",
        SimInjectedBugs { ack_before_upload: true, ..SimInjectedBugs::default() },
        false,
        GONE,
    );
}

#[test]
fn disk_that_lies_to_the_log_is_found() {
    is_found(
        "lying log",
        SimInjectedBugs { lying_log: true, ..SimInjectedBugs::default() },
        false,
        &["second time", "are missing", "knows"],
    );
}

#[test]
fn event_time_that_passes_a_stopped_source_is_found() {
    is_found(
        "stopped channels",
        SimInjectedBugs { stopped_channels_close: true, ..SimInjectedBugs::default() },
        true,
        WRONG_ROWS,
    );
}

/// The deliberate bug: the coordinator does not fence a job's old execution attempts. A worker still cancels an old
/// attempt when it receives a newer one, so the bug shows only if a task has moved: its old copy publishes too, or ends
/// the job early.
#[test]
fn missing_fence_is_found() {
    let bugs = SimInjectedBugs { skip_fence: true, ..SimInjectedBugs::default() };
    is_found("no fence", bugs, false, &["publishes after", "holds", "are missing"]);
    is_found("no fence, from outside", bugs, true, WRONG_ROWS);
}

/// The deliberate bug: a new leader reuses a checkpoint epoch. That shows only if the earlier leader wrote a manifest
/// for it; the store then rejects the second manifest, and the job fails.
#[test]
fn epochs_that_are_given_out_twice_are_found() {
    let bugs = SimInjectedBugs { reuse_epoch: true, ..SimInjectedBugs::default() };
    is_found("epoch reuse", bugs, false, &["second time"]);
    is_found("epoch reuse, from outside", bugs, true, &["another content", "nothing names", "are missing"]);
}
