//! The job simulator: generated SQL runs through the real planner, tasks, operators and state on a simulated clock, with
//! pauses, kills, rescales and edits. The sinks must end with the rows that a recomputation gives.
//!
//! Some seeds also change one arbitrary word of the SQL. If the job accepts that and reports no missing state, it must
//! continue like a job that always had the new SQL. Otherwise it must still run, and each retraction must find its row.
//!
//! Some seeds with restarts run a second time, with the worker's own uploads and downloads, and with their state files
//! in packs.
//!
//! Some seeds divide the job between gateways, a region and a cloud, over simulated links. Models come from a real
//! registry in memory.
//!
//! If the oracle is exact, a failure is also saved as a job test, without its edits, TTL and idle timeout.
//!
//! `EDGEFLOW_SIM_PROCESS=1` runs and counts only seeds with a process table function. `EDGEFLOW_SIM_SHRINKS` sets how
//! many failures are shrunk. docs/internals/testing.md has the other variables.

mod allowances;
mod checks;
mod cluster;
mod connectors;
mod coverage;
mod disk_store;
mod edits;
mod export;
mod files;
mod generate;
mod inputs;
mod lookup;
mod models;
mod oracle;
mod packs;
mod planning;
mod process;
mod protocol;
mod query;
mod results;
mod scenario;
mod shrink;
mod simulation;
mod sink;
mod source;
mod sql;

use checks::Failure;
use coverage::Coverage;
use ef_tests::seed::read_number;
use generate::{generate_scenario, repeat_with_final_answers, repeat_with_packs};
use query::Step;
use scenario::Scenario;
use shrink::FailingScenario;
use simulation::simulate;
use std::path::PathBuf;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Opening RocksDB takes most of a scenario's time.
const SEEDS: u64 = if cfg!(feature = "full") { 30 } else { 600 };
const EXPORTED_SCENARIOS: u64 = 8;

#[test]
fn every_seed_gives_exact_results() {
    let first = read_number("EDGEFLOW_SIM_FROM").unwrap_or(0);
    let needs_process = read_number("EDGEFLOW_SIM_PROCESS") == Some(1);
    let seeds = (first..)
        .filter(|seed| !needs_process || calls_process_function(*seed))
        .take(read_number("EDGEFLOW_SIM_SEEDS").unwrap_or(SEEDS) as usize);
    let shrunk_max = read_number("EDGEFLOW_SIM_SHRINKS").unwrap_or(1) as usize;

    let mut coverage = Coverage::default();
    let mut failed_seeds = Vec::new();
    for seed in seeds {
        if seed.is_multiple_of(1_000) {
            println!("at seed {seed}");
        }

        let scenario = generate_scenario(seed);
        let repeated = repeat_with_packs(&scenario).into_iter().chain(repeat_with_final_answers(&scenario));
        for scenario in std::iter::once(scenario).chain(repeated) {
            match simulate(&scenario) {
                Ok(outcome) => coverage.record(&scenario, &outcome.first_plans),
                Err(failure) => {
                    let mut failing = FailingScenario { scenario, failure };
                    if failed_seeds.len() < shrunk_max {
                        failing.shrink();
                    }
                    report_failure(seed, &failing);
                    failed_seeds.push(seed);
                    break;
                }
            }
        }
    }

    coverage.print();
    assert!(failed_seeds.is_empty(), "failed seeds: {failed_seeds:?}");
}

fn calls_process_function(seed: u64) -> bool {
    generate::may_call_process_functions(seed) && generate_scenario(seed).job.any(Step::is_process)
}

/// Saves a scenario with its SQL, and prints where.
fn report_failure(seed: u64, FailingScenario { scenario, failure: Failure(violation, message) }: &FailingScenario) {
    let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("scenario-{seed}.json"));
    std::fs::write(&path, scenario.format()).expect("a writable directory");
    std::fs::write(path.with_extension("sql"), sql::write_job(scenario, &scenario.job)).expect("a writable directory");
    println!("seed {seed}: {violation:?}: {message}\n  EDGEFLOW_SCENARIO={}", path.display());

    let directory = path.parent().expect("a directory");
    if let Some(test) = export::save_job_test(scenario, directory, &format!("scenario-{seed}")) {
        println!("  efctl test {}", test.display());
    }
}

#[test]
fn scenarios_pass_as_job_tests() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let first = read_number("EDGEFLOW_SIM_FROM").unwrap_or(0);
    let wanted = read_number("EDGEFLOW_SIM_SEEDS").unwrap_or(EXPORTED_SCENARIOS) as usize;

    let seeds = (first..).step_by(generate::SEEDS_PER_JOB as usize);
    let save = |seed| export::save_job_test(&generate_scenario(seed), directory.path(), &format!("seed-{seed}"));
    let saved = seeds.filter_map(save).take(wanted).count();

    let run = ef_tests::EfctlRun::new(directory.path(), &["test"]).done_slowly();
    let has_passed = run.stdout.ends_with(&format!("\n{saved} passed, 0 failed, 0 invalid\n"));
    assert!(has_passed, "{}{}the tests are in {}", run.stdout, run.stderr, directory.keep().display());
}

#[test]
fn saved_scenarios_give_exact_results() {
    let paths: Vec<PathBuf> = match std::env::var_os("EDGEFLOW_SCENARIO") {
        Some(path) => vec![path.into()],
        None => ef_tests::data("scenarios")
            .read_dir()
            .expect("a directory")
            .map(|entry| entry.expect("a file").path())
            .collect(),
    };
    assert!(!paths.is_empty());

    let mut failures = Vec::new();
    for path in paths {
        let scenario: Scenario = serde_json::from_slice(&std::fs::read(&path).expect("a file")).expect("a scenario");
        if scenario.job.any(Step::follows_objects) && !cfg!(feature = "vision") {
            println!("left to `make test-full`: {}", path.display());
            continue;
        }
        failures.extend(simulate(&scenario).err().map(|failure| format!("{}: {failure:?}", path.display())));
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn same_seed_gives_the_same_changes_in_the_same_order() {
    for seed in 0..SEEDS / 15 {
        let trace = || format!("{:?}", simulate(&generate_scenario(seed)).map(|outcome| outcome.committed));
        assert_eq!(trace(), trace(), "seed {seed}");
    }
}
