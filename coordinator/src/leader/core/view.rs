//! Converts jobs, checkpoints, savepoints and workers to their API representation.

use super::checkpoints::cause_name;
use super::run::{CheckpointView, JobExecution, SuspendPhase};
use super::sites::show_part;
use super::{LeaderCore, parts, tasks};
use crate::access::{CallerRole, UserRole};
use crate::manifests::contents;
use crate::meta::{self, CheckpointRecord, JobState};
use crate::stall::{StallKind, StallReason, failure};
use ef_proto::checkpoint::{Manifest, OperatorState};
use ef_proto::counters::Counter;
use ef_proto::error::{Error, ErrorKind};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{Epoch, JobId, SubtaskId, WorkerId};
use ef_proto::plan::{self, Plan};
use ef_proto::secret::looks_like_credential;
use ef_proto::wire::generated::control::*;
use std::collections::{BTreeMap, BTreeSet};

/// The progress of a job, for `efctl run`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JobProgress {
    /// The job's state. None if it has not been submitted yet.
    pub state: Option<JobState>,
    pub reason: String,
    pub restarts: u32,
    /// Number of checkpoints completed since the process started.
    pub completed: u64,
    pub failed: u64,
    /// The latest completed checkpoint.
    pub last: Option<CheckpointRecord>,
    /// Whether all sinks have committed the checkpoint taken at shutdown, so that the process may exit.
    pub suspended: bool,
    /// The error of the last checkpoint that failed.
    pub failure: String,
    /// The stall reason of the running job. Empty if it is not stalled, or only briefly.
    pub waits: String,
}

/// The kind of reason why a job makes no progress.
fn waits(job: &meta::JobRecord, stands: Option<&StallReason>) -> Option<StallKind> {
    match job.state {
        _ if job.is_held() => None,
        JobState::Pending => Some(StallKind::Workers),
        JobState::Restarting | JobState::Deploying if !job.cause.is_empty() => {
            Some(failure(&job.cause, job.failure_kind()).kind)
        }
        // A new revision has cleared the cause, but the job is still down.
        JobState::Restarting => Some(StallKind::Failure),
        _ => stands.map(|stands| stands.kind),
    }
}

pub fn state_name(job: &meta::JobRecord) -> &'static str {
    if job.is_held() { "STOPPED" } else { job.state.name() }
}

/// Number of recent events in a job's description. `efctl events` shows all retained events.
const RECENT: usize = 20;

pub fn savepoint(savepoint: &meta::SavepointRecord) -> Savepoint {
    Savepoint {
        id: savepoint.id.clone(),
        job: savepoint.job.0.clone(),
        job_name: savepoint.job_name.clone(),
        state: if savepoint.is_being_disposed { "DISPOSING" } else { savepoint.state.name() }.into(),
        path: savepoint.path.clone(),
        reason: savepoint.reason.clone(),
        created_at_ms: savepoint.created_at_ms,
        completed_at_ms: savepoint.completed_at_ms,
        bytes: savepoint.bytes,
        epoch: savepoint.epoch.map_or(0, |epoch| epoch.0),
    }
}

pub fn event(event: &meta::JobEventRecord) -> JobEvent {
    JobEvent { at_ms: event.at_ms, sequence: event.sequence, kind: event.kind.clone(), message: event.message.clone() }
}

fn replacement(last: &meta::ReplacementStatus) -> Replacement {
    let reason = match &last.stage {
        meta::ReplacementStage::GivenUp(reason) => reason.clone(),
        _ => String::new(),
    };
    Replacement { revision: last.revision, state: last.stage.name().into(), reason }
}

impl LeaderCore {
    pub fn progress(&self, id: &JobId) -> JobProgress {
        let (Some(job), Some(run)) = (self.meta.jobs.get(id), self.runs.get(id)) else { return JobProgress::default() };
        let failure = run.history.iter().rev().find_map(|view| view.result.as_ref()?.as_ref().err());
        JobProgress {
            state: Some(job.state),
            reason: job.reason.clone(),
            restarts: job.restarts,
            completed: job.completed,
            failed: run.failed,
            last: job.newest().filter(|_| job.completed > 0).cloned(),
            suspended: run.suspension == SuspendPhase::Published,
            failure: failure.cloned().unwrap_or_default(),
            waits: run.watch.told().unwrap_or_default().into(),
        }
    }

    /// The retained checkpoints of a job, in ascending order.
    pub fn retained(&self, id: &JobId) -> Vec<Epoch> {
        self.runs.get(id).map(|run| run.machine.retained().collect()).unwrap_or_default()
    }

    /// The jobs that the caller may see, excluding preview jobs (trial runs of SQL) that have ended.
    pub(super) fn listed_jobs(&self) -> impl Iterator<Item = &meta::JobRecord> {
        let is_over = |job: &meta::JobRecord| job.id.is_preview() && job.state.has_ended();
        self.meta.jobs.values().filter(move |job| self.caller.sees(&job.name) && !is_over(job))
    }

    pub(super) fn list_jobs(&self) -> ListJobsResponse {
        let mut jobs: Vec<Job> = self.listed_jobs().map(|job| self.show_job(job)).collect();
        jobs.sort_by(|a, b| (a.submitted_at_ms, &a.id).cmp(&(b.submitted_at_ms, &b.id)));
        ListJobsResponse { jobs }
    }

    /// The reason for a job's state, and the kind of stall, if any.
    pub(super) fn reason(&self, job: &meta::JobRecord, run: Option<&JobExecution>) -> (String, Option<StallKind>) {
        let stands = run.and_then(|run| run.watch.now());
        let full = self.full_disk(job);
        let stands = stands.into_iter().chain(&full).min_by_key(|stands| stands.kind);
        let reason = match stands {
            Some(stands) if job.reason.is_empty() => &stands.text,
            _ => &job.reason,
        };
        (reason.clone(), waits(job, stands))
    }

    /// The kind of error that caused the job's current state or stall.
    pub(super) fn reason_kind(&self, job: &meta::JobRecord, run: Option<&JobExecution>) -> ErrorKind {
        match job.state {
            JobState::Failed | JobState::Restarting | JobState::Deploying => job.failure_kind(),
            _ => run.and_then(|run| run.watch.now()).map_or(ErrorKind::Other, |stall| stall.cause),
        }
    }

    pub(super) fn show_job(&self, job: &meta::JobRecord) -> Job {
        let run = self.runs.get(&job.id);
        let newest = job.newest();
        let (rows_in, rows_out) = run.map(JobExecution::rows).unwrap_or_default();
        let rates = run.map(|run| run.rates).unwrap_or_default();
        let workers: BTreeSet<&WorkerId> = job.regions.values().flat_map(|region| region.slots.keys()).collect();
        let widest = |plan: &Plan| plan.operators.iter().map(|op| op.parallelism).max().unwrap_or(0);
        let parallelism = match run {
            Some(run) => widest(&run.plan),
            None => Plan::decode(&job.plan).map_or(0, |plan| widest(&plan)),
        };
        let running = job.state == JobState::Running && !job.state.has_ended();
        let (sites, sites_running) = self.sites_of(job);
        let (losses, kept_losses) = self.losses_of(job, run);
        let (reason, waits) = self.reason(job, run);

        Job {
            id: job.id.0.clone(),
            name: job.name.clone(),
            state: state_name(job).into(),
            reason,
            parallelism,
            submitted_at_ms: job.submitted_at_ms,
            since_ms: job.since_ms,
            ended_at_ms: if job.state.has_ended() { job.since_ms } else { 0 },
            restarts: job.restarts,
            last_checkpoint: newest.map_or(0, |record| record.epoch.0),
            last_checkpoint_at_ms: self.find_checkpointed_ms(job),
            rows_in,
            rows_out,
            rows_in_per_second: if running { rates.in_per_second } else { 0 },
            rows_out_per_second: if running { rates.out_per_second } else { 0 },
            cause: job.cause.clone(),
            workers: workers.len() as u32,
            revision: job.revision,
            replacement: job.replacement.as_ref().map(replacement),
            part: job.part.as_ref().map(show_part),
            sites,
            sites_running,
            waits: waits.map_or("", StallKind::name).into(),
            losses: Some(losses),
            event_time_ms: run.filter(|_| running).and_then(|run| run.clocks.event_time_ms()),
            kept_losses,
            holdings: run.filter(|_| job.above().is_some()).and_then(|run| run.manifest.as_deref()).map(holdings),
            counters: run.map(|run| run.counted(None)).unwrap_or_default().into(),
            time: run.and_then(|run| run.busiest(None)),
            copies: run.map(parts::copies).unwrap_or_default(),
        }
    }

    pub(super) fn describe_job(&self, named: &str) -> Result<JobDescription, Error> {
        let job = self.job(named)?;
        let plan = Plan::decode(&job.plan)?;
        let run = self.runs.get(&job.id);
        let operators = plan.operators.iter().map(|op| self.show_operator(job, &plan, op, run)).collect();
        let checkpoints = CheckpointCounts {
            completed: job.completed,
            failed: run.map_or(0, |run| run.failed),
            in_flight: run.is_some_and(|run| run.machine.in_flight().is_some()).into(),
        };
        let events = job.events.iter().rev().take(RECENT).rev().map(event).collect();

        Ok(JobDescription {
            job: Some(self.show_job(job)),
            plan: plan::text(&plan),
            guarantees: match &job.part {
                _ if !CLUSTER => Vec::new(),
                Some(part) if job.above().is_none() => part.guarantees.clone(),
                _ => ef_connectors::guarantee::list_paths(&plan, &|_| false),
            },
            operators,
            checkpoints: Some(checkpoints),
            events,
            sql: job.sql.clone(),
            vars: self.shown_variables(job),
            config: plan.config.clone(),
            restored_from: job.restored_from.clone(),
            backlog: run.and_then(parts::backlog).as_ref().map(Into::into),
            slowest: run.and_then(|run| run.slowest.clone()),
        })
    }

    /// The variables that the caller needs to edit a job's SQL. Credentials belong in `${secret:…}`, but may be here too.
    fn shown_variables(&self, job: &meta::JobRecord) -> BTreeMap<String, String> {
        let may_edit =
            matches!(self.caller.right, CallerRole::Local | CallerRole::Person(UserRole::Operator | UserRole::Admin));
        let shown = job.vars.iter().filter(|(name, value)| may_edit && !looks_like_credential(name, value));
        shown.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    fn show_operator(
        &self,
        job: &meta::JobRecord,
        plan: &Plan,
        op: &plan::PlanOperator,
        run: Option<&JobExecution>,
    ) -> OperatorStatus {
        let tasks = run.map_or_else(|| plan.tasks(), |run| run.tasks.clone());
        let root = tasks.of(op.id).map_or(op.id, |task| task.root);
        let region = tasks.of(op.id).and_then(|task| job.regions.get(&task.region));
        let worker = |index| {
            let placed = region.and_then(|region| region.tasks.get(&SubtaskId { operator: root, index }));
            placed.map(|worker| worker.0.clone()).unwrap_or_default()
        };
        let counts = run.map(|run| run.counted(Some(op.id))).unwrap_or_default();
        let loads = || run.into_iter().flat_map(|run| run.loads_of(Some(op.id)));
        let runtimes: std::collections::BTreeSet<&String> =
            loads().map(|load| &load.runtime).filter(|it| !it.is_empty()).collect();

        OperatorStatus {
            runtimes: runtimes.into_iter().cloned().collect(),
            id: op.id.to_string(),
            name: op.name.clone(),
            parallelism: op.parallelism,
            workers: (0..op.parallelism).map(worker).collect(),
            rows_in: counts[Counter::RowsIn],
            rows_out: counts[Counter::RowsOut],
            bytes: counts[Counter::Bytes],
            late_rows: counts[Counter::LateRows],
            dropped_rows: counts[Counter::DroppedRows] + counts[Counter::LostRows],
            error_rows: counts[Counter::BadRows],
            memory_bytes: counts[Counter::MemoryBytes],
            watermark_ms: loads().filter_map(|load| load.watermark_ms).min(),
            counters: counts.into(),
            time: run.and_then(|run| run.busiest(Some(op.id))),
            state_bytes: run.and_then(|run| run.manifest.as_ref()).map_or(0, |last| tasks::state_bytes(last, op.id)),
        }
    }

    pub(super) fn list_checkpoints(&self, named: &str) -> Result<ListCheckpointsResponse, Error> {
        let job = self.job(named)?;
        let retained = |record: &CheckpointRecord| Checkpoint {
            epoch: record.epoch.0,
            state: "COMPLETED".into(),
            cause: record.cause.clone(),
            triggered_at_ms: record.triggered_at_ms,
            duration_ms: record.completed_at_ms.saturating_sub(record.triggered_at_ms),
            bytes: record.bytes,
            new_bytes: record.new_bytes,
            retained: true,
            path: job.checkpoint_path(record.epoch),
            reason: String::new(),
        };

        let mut shown: BTreeMap<u64, Checkpoint> =
            job.checkpoints.iter().map(|record| (record.epoch.0, retained(record))).collect();
        for view in self.runs.get(&job.id).into_iter().flat_map(|run| &run.history) {
            shown.entry(view.epoch.0).or_insert_with(|| show_checkpoint(view));
        }
        Ok(ListCheckpointsResponse { checkpoints: shown.into_values().collect() })
    }

    pub(super) fn list_workers(&self) -> ListWorkersResponse {
        let placed = self.placed();
        let show = |id| self.show_worker_with(id, placed.get(id).copied().unwrap_or_default());
        let missing: Vec<WorkerId> = self.missing_workers().collect();
        let pools = if ef_proto::features::CLUSTER { self.pools() } else { Vec::new() };
        ListWorkersResponse { workers: self.workers.known.keys().chain(&missing).map(show).collect(), pools }
    }

    /// The number of slots and subtasks that jobs use on each worker.
    pub(super) fn placed(&self) -> BTreeMap<&WorkerId, (u32, u32)> {
        let mut placed: BTreeMap<&WorkerId, (u32, u32)> = BTreeMap::new();
        for region in self.meta.jobs.values().filter(|job| !job.state.has_ended()).flat_map(|job| job.regions.values())
        {
            region.slots.iter().for_each(|(worker, slots)| placed.entry(worker).or_default().0 += slots);
            region.tasks.values().for_each(|worker| placed.entry(worker).or_default().1 += 1);
        }
        placed
    }

    pub(super) fn show_worker(&self, id: &WorkerId) -> Worker {
        self.show_worker_with(id, self.placed().get(id).copied().unwrap_or_default())
    }

    fn show_worker_with(&self, id: &WorkerId, (taken, tasks): (u32, u32)) -> Worker {
        let cordoned = self.meta.cordoned.contains(id);
        let Some(worker) = self.workers.known.get(id) else {
            return Worker { id: id.0.clone(), state: "LOST".into(), cordoned, ..Worker::default() };
        };

        let hello = &worker.hello;
        Worker {
            id: id.0.clone(),
            state: if worker.session.is_some() { "READY" } else { "LOST" }.into(),
            tier: hello.tier.name().into(),
            site: hello.site.clone(),
            labels: hello.labels.clone(),
            slots: hello.slots,
            slots_free: hello.slots.saturating_sub(taken),
            memory_bytes: hello.memory_bytes,
            resident_bytes: worker.load.resident_bytes,
            cpu_millis: worker.load.cpu_millis,
            tasks,
            cordoned,
            seen_at_ms: worker.seen_ms,
            data_address: hello.data_address.clone(),
            version: hello.version.clone(),
            rows_in_per_second: worker.rows_in_per_second,
        }
    }

    pub(super) fn describe_worker(&self, named: &str) -> Result<WorkerDescription, Error> {
        let id = self.worker(named)?;
        let mut tasks = Vec::new();
        for job in self.meta.jobs.values().filter(|job| !job.state.has_ended() && self.caller.sees(&job.name)) {
            let plan = self.runs.get(&job.id).map(|run| run.plan.clone());
            let placed = job.regions.values().flat_map(|region| &region.tasks).filter(|(_, worker)| **worker == id);
            tasks.extend(placed.map(|(task, _)| {
                WorkerTask {
                    job: job.id.0.clone(),
                    job_name: job.name.clone(),
                    task: plan
                        .as_ref()
                        .and_then(|plan| plan.operator(task.operator))
                        .map(|op| op.name.clone())
                        .unwrap_or_default(),
                    index: task.index,
                }
            }));
        }
        Ok(WorkerDescription { worker: Some(self.show_worker(&id)), tasks })
    }
}

/// Summarizes the state in an edge site's checkpoint by operator, so that the parent coordinator can report what
/// replacing the job's SQL would drop.
fn holdings(manifest: &Manifest) -> Holdings {
    let holding = |state: &OperatorState| {
        let holds = contents(state).as_ref().map(Into::into);
        holds.is_some().then(|| Holding { operator: state.id.to_string(), holds })
    };
    Holdings { operators: manifest.operators.iter().filter_map(holding).collect() }
}

fn show_checkpoint(view: &CheckpointView) -> Checkpoint {
    let (state, reason) = match &view.result {
        None => ("IN_PROGRESS", String::new()),
        Some(Ok(())) => ("COMPLETED", String::new()),
        Some(Err(reason)) => ("FAILED", reason.clone()),
    };

    Checkpoint {
        epoch: view.epoch.0,
        state: state.into(),
        cause: cause_name(view.cause, false).into(),
        triggered_at_ms: view.triggered_at_ms,
        duration_ms: view.duration_ms,
        bytes: view.bytes,
        new_bytes: view.new_bytes,
        retained: false,
        path: String::new(),
        reason,
    }
}
