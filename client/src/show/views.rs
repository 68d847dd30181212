//! The tables of `efctl get` and `efctl top`: the columns for jobs, workers, tiers, checkpoints and savepoints. A wide
//! table has the columns of the narrow one, in the same order, followed by more.

use super::human::{age, count, cpu, duration, or_nothing, since, size};
use super::table::{Table, fixed, moving};
use super::tiers::Tier;
use ef_proto::status::{CheckpointStatus, JobStatus, SavepointStatus};
use ef_proto::wire::generated::control::{
    Checkpoint, Job, OperatorStatus, Rescaled, Savepoint, StateMapping, TaskTime, Worker, WorkerTask,
};
use std::collections::{BTreeMap, BTreeSet};

/// Formats a checkpoint number; a dash for 0, which means no checkpoint.
fn epoch(epoch: u64) -> String {
    if epoch == 0 { or_nothing("") } else { epoch.to_string() }
}

/// Formats how many of the job's sites are running their share of its operators, such as `2/3`.
pub fn sites_running(job: &Job) -> String {
    if job.sites == 0 { or_nothing("") } else { format!("{}/{}", job.sites_running, job.sites) }
}

pub fn jobs(jobs: &[Job], now_ms: u64, wide: bool) -> Table {
    let divided = jobs.iter().any(|job| job.sites > 0);
    // Show the REASON column even without `-o wide` if a job is stalled or has failed.
    let shows_reason = jobs.iter().any(|job| !job.waits.is_empty() || job.status() == JobStatus::Failed);
    Table::of(jobs, |job| {
        let mut cells = vec![
            fixed("ID", &job.id),
            fixed("NAME", &job.name),
            fixed("STATE", &job.state),
            fixed("PARALLELISM", job.parallelism),
            fixed("WORKERS", job.workers),
            fixed("RESTARTS", job.restarts),
            fixed("CHECKPOINT", epoch(job.last_checkpoint)),
            moving("AGE", since(now_ms, job.submitted_at_ms)),
        ];

        if divided {
            cells.push(fixed("SITES", sites_running(job)));
        }

        let reason = fixed("REASON", or_nothing(why(job)));
        if shows_reason {
            cells.push(reason.clone());
        }

        if wide {
            cells.extend([
                moving("IN/S", count(job.rows_in_per_second)),
                moving("OUT/S", count(job.rows_out_per_second)),
                moving("ROWS-IN", count(job.rows_in)),
                moving("ROWS-OUT", count(job.rows_out)),
                moving("CHECKPOINTED", since(now_ms, job.last_checkpoint_at_ms)),
                moving("SINCE", since(now_ms, job.since_ms)),
            ]);
            cells.extend((!shows_reason).then_some(reason));
            cells.push(fixed("REVISION", job.revision));
        }
        cells
    })
}

/// Why a job is in its state. For a restarting or failed job this is the root cause of its last failure, which is more
/// informative than the state's own reason. In all other states that root cause is outdated and is not shown.
pub fn why(job: &Job) -> &str {
    let fails = matches!(job.status(), JobStatus::Deploying | JobStatus::Restarting | JobStatus::Failed);
    if fails && !job.cause.is_empty() { &job.cause } else { &job.reason }
}

/// A worker's state, such as `READY,CORDONED`, like kubectl's `Ready,SchedulingDisabled`.
pub fn worker_state(worker: &Worker) -> String {
    if worker.cordoned { format!("{},CORDONED", worker.state) } else { worker.state.clone() }
}

/// Labels, or the worker that has them. Releases of [`labels`] have accepted both.
pub trait Labelled {
    fn labels(&self) -> &BTreeMap<String, String>;
}

impl Labelled for BTreeMap<String, String> {
    fn labels(&self) -> &BTreeMap<String, String> {
        self
    }
}

impl Labelled for Worker {
    fn labels(&self) -> &BTreeMap<String, String> {
        &self.labels
    }
}

impl<T: Labelled> Labelled for &T {
    fn labels(&self) -> &BTreeMap<String, String> {
        T::labels(self)
    }
}

/// Formats labels as `key=value,key=value`.
pub fn labels(labelled: &impl Labelled) -> String {
    let labels: Vec<String> = labelled.labels().iter().map(|(key, value)| format!("{key}={value}")).collect();
    or_nothing(&labels.join(","))
}

pub fn workers(workers: &[Worker], now_ms: u64, wide: bool) -> Table {
    Table::of(workers, |worker| {
        let mut cells = vec![
            fixed("ID", &worker.id),
            fixed("STATE", worker_state(worker)),
            fixed("TIER", &worker.tier),
            fixed("SITE", or_nothing(&worker.site)),
            fixed("FREE", worker.slots_free),
            fixed("SLOTS", worker.slots),
            fixed("TASKS", worker.tasks),
            moving("CPU", cpu(worker.cpu_millis)),
            moving("MEMORY", size(worker.resident_bytes)),
            moving("SEEN", since(now_ms, worker.seen_at_ms)),
        ];

        if wide {
            cells.extend([
                moving("ROWS/S", count(worker.rows_in_per_second)),
                fixed("BUDGET", size(worker.memory_bytes)),
                fixed("LABELS", labels(&worker.labels)),
                fixed("ADDRESS", or_nothing(&worker.data_address)),
                fixed("VERSION", or_nothing(&worker.version)),
            ]);
        }
        cells
    })
}

pub fn tiers(tiers: &[Tier], wide: bool) -> Table {
    let joined = |names: &BTreeSet<String>| or_nothing(&names.iter().cloned().collect::<Vec<_>>().join(","));
    Table::of(tiers, |tier| {
        let mut cells = vec![
            fixed("TIER", &tier.tier),
            fixed("SITES", tier.sites.len()),
            fixed("READY", format!("{}/{}", tier.workers_ready, tier.workers)),
            fixed("FREE", format!("{}/{}", tier.slots_free, tier.slots)),
            fixed("JOBS", tier.jobs.len()),
        ];
        if wide {
            cells.extend([fixed("SITE-NAMES", joined(&tier.sites)), fixed("JOB-IDS", joined(&tier.jobs))]);
        }
        cells
    })
}

pub fn checkpoints(checkpoints: &[Checkpoint], now_ms: u64, wide: bool) -> Table {
    Table::of(checkpoints, |checkpoint| {
        let running = checkpoint.status() == CheckpointStatus::InProgress;
        let mut cells = vec![
            fixed("EPOCH", checkpoint.epoch),
            fixed("STATE", &checkpoint.state),
            fixed("CAUSE", or_nothing(&checkpoint.cause)),
            fixed("DURATION", if running { or_nothing("") } else { duration(checkpoint.duration_ms) }),
            fixed("SIZE", size(checkpoint.bytes)),
            fixed("NEW", size(checkpoint.new_bytes)),
            fixed("RETAINED", if checkpoint.retained { "yes" } else { "no" }),
            moving("AGE", since(now_ms, checkpoint.triggered_at_ms)),
        ];

        if wide {
            cells
                .extend([fixed("PATH", or_nothing(&checkpoint.path)), fixed("REASON", or_nothing(&checkpoint.reason))]);
        }
        cells
    })
}

pub fn savepoints(savepoints: &[Savepoint], now_ms: u64, wide: bool) -> Table {
    Table::of(savepoints, |savepoint| {
        let mut cells = vec![
            fixed("ID", &savepoint.id),
            fixed("JOB", &savepoint.job),
            fixed("NAME", &savepoint.job_name),
            fixed("STATE", &savepoint.state),
            fixed("EPOCH", epoch(savepoint.epoch)),
            fixed(
                "SIZE",
                if savepoint.status() == SavepointStatus::InProgress { or_nothing("") } else { size(savepoint.bytes) },
            ),
            moving("AGE", since(now_ms, savepoint.created_at_ms)),
            fixed("PATH", or_nothing(&savepoint.path)),
        ];

        if wide {
            cells.push(fixed("REASON", or_nothing(&savepoint.reason)));
        }
        cells
    })
}

pub fn operators(operators: &[OperatorStatus], now_ms: u64) -> Table {
    Table::of(operators, |operator| {
        let behind = match operator.watermark_ms {
            // The watermark is `i64::MIN` before the first one is emitted, and `i64::MAX` after the last row.
            None | Some(i64::MIN) => or_nothing(""),
            Some(i64::MAX) => "end".into(),
            Some(watermark) => age((now_ms as i64).saturating_sub(watermark).max(0) as u64),
        };

        let mut workers = operator.workers.clone();
        workers.dedup();
        let time =
            |part: fn(TaskTime) -> u32| operator.time.map_or_else(|| or_nothing(""), |time| part(time).to_string());

        vec![
            fixed("OPERATOR", &operator.id),
            fixed("NAME", &operator.name),
            fixed("PARALLELISM", operator.parallelism),
            fixed("ROWS-IN", count(operator.rows_in)),
            fixed("ROWS-OUT", count(operator.rows_out)),
            fixed("LATE", operator.late_rows),
            fixed("DROPPED", operator.dropped_rows),
            fixed("ERRORS", operator.error_rows),
            fixed("BEHIND", behind),
            fixed("MEMORY", size(operator.memory_bytes)),
            fixed("WORKERS", or_nothing(&workers.join(","))),
            fixed("STATE", size(operator.state_bytes)),
            fixed("BUSY-MS/S", time(|time| time.busy_ms)),
            fixed("IDLE-MS/S", time(|time| time.idle_ms)),
            fixed("BLOCKED-MS/S", time(|time| time.blocked_ms)),
        ]
    })
}

pub fn tasks(tasks: &[WorkerTask]) -> Table {
    Table::of(tasks, |task| {
        vec![
            fixed("JOB", &task.job),
            fixed("NAME", &task.job_name),
            fixed("TASK", &task.task),
            fixed("SUBTASK", task.index),
        ]
    })
}

/// Shows how the state of a savepoint maps to the operators of a new plan.
pub fn mapping(mapping: &[StateMapping]) -> Table {
    Table::of(mapping, |operator| {
        let width = |parallelism: u32| if parallelism == 0 { or_nothing("") } else { parallelism.to_string() };
        let old = operator.old_parallelism;
        let new = operator.new_parallelism;
        let state = match (operator.starts_empty, new) {
            (true, _) => "starts empty",
            (false, 0) => "left behind",
            (false, _) => "restored",
        };
        vec![
            fixed("OPERATOR", &operator.operator),
            fixed("NAME", &operator.name),
            fixed("PARALLELISM", format!("{} -> {}", width(old), width(new))),
            fixed("SIZE", size(operator.bytes)),
            fixed("STATE", state),
        ]
    })
}

pub fn rescaled(operators: &[Rescaled]) -> Table {
    Table::of(operators, |operator| {
        let old = operator.old_parallelism;
        let new = operator.new_parallelism;
        let change = if old == new { format!("{old}") } else { format!("{old} -> {new}") };
        vec![fixed("OPERATOR", &operator.id), fixed("NAME", &operator.name), fixed("PARALLELISM", change)]
    })
}

#[cfg(test)]
mod tests {
    use super::super::sites::sites;
    use super::*;
    use ef_proto::wire::generated::control::Site;

    #[test]
    fn wide_tables_begin_with_the_narrow_ones() {
        let job = Job { id: "j".into(), ..Job::default() };
        let worker = Worker { id: "w".into(), ..Worker::default() };
        let pairs = [
            (jobs(std::slice::from_ref(&job), 0, false), jobs(&[job], 0, true)),
            (workers(std::slice::from_ref(&worker), 0, false), workers(&[worker], 0, true)),
            (tiers(&[Tier::default()], false), tiers(&[Tier::default()], true)),
            (checkpoints(&[Checkpoint::default()], 0, false), checkpoints(&[Checkpoint::default()], 0, true)),
            (savepoints(&[Savepoint::default()], 0, false), savepoints(&[Savepoint::default()], 0, true)),
            (sites(&[Site::default()], 0, false), sites(&[Site::default()], 0, true)),
        ];
        for (narrow, wide) in pairs {
            assert!(wide.columns.len() > narrow.columns.len());
            assert!(wide.columns.starts_with(&narrow.columns), "{narrow}{wide}");
            assert!(wide.rows[0].cells.starts_with(&narrow.rows[0].cells), "{narrow}{wide}");
        }
    }

    #[test]
    fn jobs_show_their_state_and_the_first_cause_of_a_failure() {
        let job = Job {
            id: "pumps-1".into(),
            name: "pumps".into(),
            state: "RESTARTING".into(),
            reason: "waiting 1 s".into(),
            cause: "subtask 1/0: disk full".into(),
            parallelism: 4,
            submitted_at_ms: 1_000,
            last_checkpoint: 12,
            ..Job::default()
        };
        let text = jobs(&[job], 333_000, true).to_string();
        for word in ["pumps-1", "RESTARTING", "12", "5m32s", "subtask 1/0: disk full"] {
            assert!(text.contains(word), "`{word}` is not in {text}");
        }
        assert!(!text.contains("waiting"), "{text}");
    }

    #[test]
    fn reason_has_a_column_while_a_job_makes_no_progress_or_has_failed() {
        let job = |waits: &str| Job {
            state: "RUNNING".into(),
            reason: "table `a`: no broker".into(),
            waits: waits.into(),
            ..Job::default()
        };
        assert!(!jobs(&[job("")], 0, false).to_string().contains("REASON"));
        let failed = Job { state: "FAILED".into(), ..job("") };
        assert!(jobs(&[job(""), failed], 0, false).to_string().contains("REASON"));
        let stands = [job(""), job("server")];
        assert!(jobs(&stands, 0, false).to_string().contains("table `a`: no broker"));
        let (narrow, wide) = (jobs(&stands, 0, false), jobs(&stands, 0, true));
        assert!(wide.columns.starts_with(&narrow.columns), "{narrow}{wide}");
        assert_eq!(wide.to_string().matches("REASON").count(), 1);
    }

    #[test]
    fn reason_is_that_of_the_state_and_not_of_an_earlier_failure() {
        let (cause, reason) = ("worker `w1` is lost", "the reason of the state");
        for (state, expected) in [
            ("RESTARTING", cause),
            ("DEPLOYING", cause),
            ("FAILED", cause),
            ("RUNNING", reason),
            ("PENDING", reason),
            ("STOPPING", reason),
            ("FINISHED", reason),
            ("CANCELLED", reason),
        ] {
            let job = Job { state: state.into(), reason: reason.into(), cause: cause.into(), ..Job::default() };
            assert_eq!(why(&job), expected, "{state}");
        }
    }

    #[test]
    fn mapping_shows_dropped_state_and_empty_operators() {
        let operator = |operator: &str, old, new, starts_empty| StateMapping {
            operator: operator.into(),
            name: "Op".into(),
            old_parallelism: old,
            new_parallelism: new,
            bytes: 10,
            starts_empty,
            ..StateMapping::default()
        };
        let all = [operator("a", 2, 4, false), operator("b", 2, 0, false), operator("c", 0, 4, true)];
        let expected = "\
OPERATOR   NAME   PARALLELISM   SIZE   STATE
a          Op     2 -> 4        10B    restored
b          Op     2 -> -        10B    left behind
c          Op     - -> 4        10B    starts empty
";
        assert_eq!(mapping(&all).to_string(), expected);
    }

    #[test]
    fn min_or_max_watermark_has_no_age() {
        let operator = |watermark_ms| OperatorStatus { watermark_ms, ..OperatorStatus::default() };
        let table = operators(&[None, Some(i64::MIN), Some(i64::MAX), Some(5_000), Some(20_000)].map(operator), 10_000);
        let behind: Vec<&str> = table.rows.iter().map(|row| row.cells[8].as_str()).collect();
        assert_eq!(behind, ["-", "-", "end", "5s", "0s"]);
    }
}
