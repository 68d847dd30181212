//! Idle jobs take few checkpoints and few visits, and resume in time.

use super::script::{COUNTS, ScriptedCluster, plan};
use crate::leader::core::{LeaderEvent, TICK_MS};
use crate::leader::mailbox::LeaderRequest;
use ef_proto::counters::Counter;
use ef_proto::rpc::{SubtaskLoad, WorkerLoad, WorkerMessage};
use ef_proto::wire::generated::control::{CancelJobRequest, TriggerCheckpointRequest};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const JOB_COUNT: usize = 20;

fn start_many_jobs() -> ScriptedCluster {
    let mut cluster = ScriptedCluster::new();
    cluster.start("w1", 100);
    let plan = plan("", 1, &[]);
    for number in 0..JOB_COUNT {
        cluster.submit(&format!("j{number}"), &plan);
        report_rows(&mut cluster, &format!("j{number}"), 0);
    }
    cluster
}

fn report_rows(cluster: &mut ScriptedCluster, job: &str, rows: u64) {
    let execution = &cluster.core.executions[&cluster.job(job).id];
    let Some(deployment) = execution.regions.current_deployment(COUNTS) else { return };
    let subtasks = execution
        .list_subtasks_in_region(COUNTS)
        .into_iter()
        .map(|subtask| SubtaskLoad::new(deployment.clone(), subtask).with(Counter::RowsIn, rows))
        .collect();
    cluster.reports("w1", WorkerMessage::Heartbeat(WorkerLoad { subtasks, ..WorkerLoad::default() }));
}

#[test]
fn idle_jobs_write_nothing_and_are_visited_once_per_interval() {
    let mut cluster = start_many_jobs();
    cluster.pass(40_000);
    cluster.forget();
    cluster.core.executions.visit_count = 0;

    cluster.pass(100_000);
    assert_eq!(cluster.transcript, [""; 0]);
    assert_eq!(cluster.core.executions.visit_count, 10 * JOB_COUNT);
    assert!(cluster.core.tick_interval_ms(cluster.now) > TICK_MS);

    cluster.pass(600_000);
    assert_eq!(cluster.lines("record").len(), JOB_COUNT, "one checkpoint per idle interval");
}

#[test]
fn first_row_after_a_silence_is_checkpointed_at_once() {
    let mut cluster = ScriptedCluster::running("", 1, &[("w1", 4)]);
    report_rows(&mut cluster, "j", 0);
    cluster.pass(61_000);
    cluster.forget();

    report_rows(&mut cluster, "j", 1);
    cluster.pass(TICK_MS);
    assert_eq!(cluster.lines("record").len(), 1);

    cluster.pass(60_000);
    assert_eq!(cluster.lines("record").len(), 2, "a second one lets sources trim their logs");
    cluster.ask(LeaderRequest::TriggerCheckpoint(TriggerCheckpointRequest { job: "j".into(), dry_run: false }));
    assert_eq!(cluster.lines("record").len(), 3);
}

#[test]
fn short_interval_or_idle_interval_of_zero_skips_nothing() {
    for (option, expected_count) in [("interval' = '1 s", 60), ("idle-interval' = '0 s", 6)] {
        let mut cluster =
            ScriptedCluster::running(&format!("SET 'execution.checkpointing.{option}';"), 1, &[("w1", 4)]);
        report_rows(&mut cluster, "j", 0);
        cluster.pass(60_000);
        assert_eq!(cluster.lines("record").len(), expected_count, "{option}");
    }
}

#[test]
fn many_waiting_jobs_are_scheduled_together_at_the_next_tick() {
    let mut cluster = ScriptedCluster::new();
    let plan = plan("", 1, &[]);
    for number in 0..40 {
        cluster.submit(&format!("j{number}"), &plan);
    }
    cluster.pass(1_000);

    cluster.start("w1", 100);
    assert_eq!(cluster.lines("decide to deploy").len(), 0);
    assert_eq!(cluster.core.tick_interval_ms(cluster.now), TICK_MS);
    cluster.pass(TICK_MS);
    assert_eq!(cluster.lines("decide to deploy").len(), 40);
}

fn run_random_events(seed: u64, visits_all_jobs: bool) -> Vec<String> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut cluster = start_many_jobs();

    for step in 0..500 {
        let job = format!("j{}", rng.random_range(0..JOB_COUNT));
        match rng.random_range(0..200) {
            0..20 => report_rows(&mut cluster, &job, step),
            20..24 => {
                _ = cluster.ask(LeaderRequest::TriggerCheckpoint(TriggerCheckpointRequest { job, dry_run: false }))
            }
            24..26 => {
                _ = cluster.ask(LeaderRequest::CancelJob(CancelJobRequest { job, ..CancelJobRequest::default() }))
            }
            26..28 => cluster.fails("w1", COUNTS, "broken"),
            28..30 => cluster.stop_log(),
            30..50 => cluster.start_log(),
            50..54 => cluster.sweeps.push_back(None),
            _ => cluster.reports("w1", WorkerMessage::Heartbeat(WorkerLoad::default())),
        }

        if visits_all_jobs {
            cluster.core.executions.wake_all_jobs();
        }
        cluster.now += rng.random_range(1..500);
        cluster.transcript.push(format!("tick {step}"));
        cluster.step(LeaderEvent::Tick);
    }
    cluster.transcript
}

#[test]
fn deadlines_have_the_same_effects_as_visiting_every_job() {
    for seed in 0..3 {
        assert_eq!(run_random_events(seed, false), run_random_events(seed, true), "seed {seed}");
    }
}
