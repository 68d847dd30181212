//! Converts jobs, their operators and their events to their API representation. A job that ended under an earlier
//! leader has a record but no execution, and so no metrics.
//!
//! A site is a child coordinator, such as a gateway, that runs a part of this coordinator's jobs. A job's split (the
//! field `part`) records how it is divided among tiers, and the id by which sites know it.

use super::ClusterView;
use super::redaction::list_loss_texts;
use super::sites::{list_broadcast_table_copies, unsent_backlog};
use super::workers::find_worker_of_subtask;
use crate::leader::core::job::JobExecution;
use crate::leader::core::job::metrics::sum_counters;
use crate::leader::core::job::plans::highest_parallelism;
use crate::leader::core::job::residency::withhold_stored_messages;
use crate::leader::core::tier_split::tier_split_to_wire;
use crate::leader::mailbox::LeaderResponse;
use crate::leader::redaction::Audience;
use crate::manifests::summarize_operator_state;
use crate::meta::{JobEventRecord, JobRecord, JobState, ReplacementStage, ReplacementStatus};
use crate::stall::{self, StallKind, StallReason};
use ef_proto::checkpoint::Manifest;
use ef_proto::counters::Counter;
use ef_proto::error::Error;
use ef_proto::features::CLUSTER;
use ef_proto::ids::{OperatorId, WorkerId};
use ef_proto::plan::{self, Plan, PlanOperator, TaskGraph};
use ef_proto::wire::generated::control::{
    CheckpointCounts, Holding, Holdings, Job, JobDescription, JobEvent, ListJobsResponse, OperatorStatus,
    PathGuarantee, Replacement,
};
use std::collections::BTreeSet;

/// Number of recent events in a job's description. `efctl events` shows all retained events.
const RECENT_EVENTS: usize = 20;

/// Why a job is in its state, or makes no progress.
pub(super) struct StateExplanation {
    pub reason: String,
    pub stall_kind: Option<StallKind>,
}

impl ClusterView<'_> {
    pub fn list_jobs(&self) -> ListJobsResponse {
        let mut jobs: Vec<Job> = self.iter_visible_jobs().map(|job| self.summarize_job(job)).collect();
        jobs.sort_by(|a, b| (a.submitted_at_ms, &a.id).cmp(&(b.submitted_at_ms, &b.id)));
        ListJobsResponse { jobs }
    }

    /// A job that the parent coordinator has paused is shown as stopped.
    pub(super) fn displayed_state_name(&self, job: &JobRecord) -> &'static str {
        if job.is_paused_for_parent() {
            return "STOPPED";
        }

        // One log entry applies a change and a later one deploys it. In between, the new plan is not running yet.
        let regions = self.executions.get(&job.id).map_or(0, |execution| execution.tasks.regions as usize);
        let awaits_deployment = job.state == JobState::Running && job.regions.len() < regions;
        if awaits_deployment { JobState::Deploying.name() } else { job.state.name() }
    }

    pub(super) fn summarize_job(&self, job: &JobRecord) -> Job {
        let workers: BTreeSet<&WorkerId> = job.regions.values().flat_map(|region| region.slots.keys()).collect();
        let sites = self.sites.count_sites_of_job(job);
        let losses = self.sum_job_losses(job);
        let explanation = self.explain_job_state(job);

        let mut summary = Job {
            id: job.id.0.clone(),
            name: job.name.clone(),
            state: self.displayed_state_name(job).into(),
            reason: explanation.reason,
            parallelism: self.load_plan(job).ok().and_then(|plan| highest_parallelism(&plan)).unwrap_or(0),
            submitted_at_ms: job.submitted_at_ms,
            since_ms: job.since_ms,
            ended_at_ms: if job.state.has_ended() { job.since_ms } else { 0 },
            restarts: job.restarts,
            last_checkpoint: job.latest_checkpoint().map_or(0, |checkpoint| checkpoint.epoch.0),
            last_checkpoint_at_ms: self.last_checkpoint_time_ms(job),
            cause: job.cause.clone(),
            workers: workers.len() as u32,
            revision: job.revision,
            replacement: job.replacement.as_ref().map(replacement_to_wire),
            part: job.part.as_ref().map(tier_split_to_wire),
            sites: sites.expected,
            sites_running: sites.running,
            waits: explanation.stall_kind.map_or("", StallKind::name).into(),
            losses: Some(losses.total),
            kept_losses: losses.elsewhere,
            ..Job::default()
        };

        if let Some(execution) = self.executions.get(&job.id) {
            add_metrics_to_summary(&mut summary, job, execution);
            withhold_stored_messages(&mut summary, job, &execution.plan);
        }

        let Job { reason, cause, replacement, losses, .. } = &mut summary;
        let other_texts =
            losses.iter_mut().flat_map(list_loss_texts).chain(replacement.iter_mut().map(|new| &mut new.reason));
        self.redact_texts(job, other_texts.chain([reason, cause]));
        summary
    }

    /// When the job's newest checkpoint has completed, or was last found to be current.
    pub(super) fn last_checkpoint_time_ms(&self, job: &JobRecord) -> u64 {
        let skipped_ms = self.executions.get(&job.id).map_or(0, |execution| execution.checkpoints.last_skipped_ms());
        job.latest_checkpoint().map_or(0, |checkpoint| checkpoint.completed_at_ms.max(skipped_ms))
    }

    pub(super) fn explain_job_state(&self, job: &JobRecord) -> StateExplanation {
        let detected = self.executions.get(&job.id).and_then(|execution| execution.stalls.current_stall());
        let full_disk = self.detect_stall_by_full_disk(job);
        // Stall kinds are ordered by importance, the most important first.
        let stall = detected.into_iter().chain(&full_disk).min_by_key(|stall| stall.kind);

        let reason = match stall {
            Some(stall) if job.reason.is_empty() => stall.text.clone(),
            _ => job.reason.clone(),
        };
        let stall_kind = match job.state {
            _ if job.is_paused_for_parent() => None,
            // The execution keeps its last stall when the job ends.
            JobState::Finished => None,
            JobState::Pending => Some(StallKind::Workers),
            JobState::Restarting | JobState::Deploying if !job.cause.is_empty() => {
                Some(stall::stall_reason_for_failure(&job.cause, job.failure_kind()).kind)
            }
            // A new revision has cleared the cause, but the job is still down.
            JobState::Restarting => Some(StallKind::Failure),
            _ => stall.map(|stall| stall.kind),
        };
        StateExplanation { reason, stall_kind }
    }

    /// No job can complete a checkpoint while the replicated log cannot be written.
    fn detect_stall_by_full_disk(&self, job: &JobRecord) -> Option<StallReason> {
        let since_ms = self.leadership.log_full_since_ms()?;
        if job.is_paused_for_parent() || job.state.has_ended() {
            return None;
        }

        let message = format!("the disk of the data directory is full, since {}", stall::format_stall_time(since_ms));
        Some(StallReason::new(StallKind::Disk, "log", message))
    }

    pub fn describe_job(&self, id_or_name: &str) -> Result<JobDescription, Error> {
        let job = self.find_job(id_or_name)?;
        let plan = Plan::decode(&job.plan)?;
        let execution = self.executions.get(&job.id);
        let tasks = execution.map_or_else(|| plan.tasks(), |execution| execution.tasks.clone());

        let checkpoints = CheckpointCounts {
            completed: job.completed,
            failed: execution.map_or(0, |execution| execution.checkpoints.history().failure_count()),
            in_flight: execution.is_some_and(|execution| execution.checkpoints.machine().in_flight().is_some()).into(),
        };
        let guarantees = if CLUSTER { list_delivery_guarantees(job, &plan) } else { Vec::new() };

        let last_completed = job.latest_checkpoint().map(|checkpoint| checkpoint.epoch);

        let audience = Audience::of(self.caller);

        let mut description = JobDescription {
            job: Some(self.summarize_job(job)),
            plan: plan::text(&plan),
            guarantees,
            operators: plan
                .operators
                .iter()
                .map(|operator| describe_operator(operator, job, &tasks, execution))
                .collect(),
            checkpoints: Some(checkpoints),
            events: job.events.iter().rev().take(RECENT_EVENTS).rev().map(job_event_to_wire).collect(),
            sql: audience.show_sql(&job.sql),
            vars: audience.list_visible_variables(&job.sql, &job.vars),
            config: plan.config.clone(),
            restored_from: job.restored_from.clone(),
            backlog: execution.and_then(unsent_backlog).as_ref().map(Into::into),
            slowest: execution.and_then(|execution| execution.metrics.slowest_checkpoint_task(last_completed)).cloned(),
        };

        let JobDescription { plan, guarantees, events, config, .. } = &mut description;
        let remarks = guarantees.iter_mut().flat_map(|path| [&mut path.weakest_link, &mut path.remedy]);
        let messages = events.iter_mut().map(|event| &mut event.message);
        self.redact_texts(job, remarks.chain(messages).chain(config.values_mut()).chain([plan]));
        Ok(description)
    }

    pub fn list_job_events(&self, id_or_name: &str, after_sequence: u64) -> Result<LeaderResponse, Error> {
        let job = self.find_job(id_or_name)?;
        let mut events: Vec<JobEvent> =
            job.events.iter().filter(|event| event.sequence > after_sequence).map(job_event_to_wire).collect();
        self.redact_texts(job, events.iter_mut().map(|event| &mut event.message));
        Ok(LeaderResponse::Events { events, ended: job.state.has_ended() })
    }
}

/// The guarantee, such as exactly-once, of each path from a source to a sink.
fn list_delivery_guarantees(job: &JobRecord, plan: &Plan) -> Vec<PathGuarantee> {
    // The plan here covers only this tier, so a split job's end-to-end guarantees are stored with its split.
    if let Some(split) = &job.part
        && job.job_id_at_parent().is_none()
    {
        return split.guarantees.clone();
    }

    let may_drop_buffered_rows = |_table: &str| false;
    ef_connectors::guarantee::list_paths(plan, &may_drop_buffered_rows)
}

fn add_metrics_to_summary(summary: &mut Job, job: &JobRecord, execution: &JobExecution) {
    let metrics = &execution.metrics;
    let rows = metrics.count_rows(&execution.plan);
    summary.rows_in = rows.input;
    summary.rows_out = rows.output;
    summary.counters = sum_counters(metrics.iter_loads()).into();
    summary.time = metrics.busiest_task_time(None);
    summary.copies = list_broadcast_table_copies(execution);

    if job.state == JobState::Running {
        summary.rows_in_per_second = metrics.rows_per_second().input;
        summary.rows_out_per_second = metrics.rows_per_second().output;
        summary.event_time_ms = execution.stalls.event_time_ms();
    }

    // From this, the parent coordinator reports what replacing the job's SQL would drop at this site.
    if job.job_id_at_parent().is_some()
        && let Some(manifest) = execution.checkpoints.latest_manifest()
    {
        summary.holdings = Some(summarize_state_by_operator(manifest));
    }
}

fn summarize_state_by_operator(manifest: &Manifest) -> Holdings {
    let mut operators = Vec::new();
    for state in &manifest.operators {
        if let Some(summary) = &summarize_operator_state(state) {
            operators.push(Holding { operator: state.id.to_string(), holds: Some(summary.into()) });
        }
    }
    Holdings { operators }
}

fn describe_operator(
    operator: &PlanOperator,
    job: &JobRecord,
    tasks: &TaskGraph,
    execution: Option<&JobExecution>,
) -> OperatorStatus {
    let loads: Vec<_> =
        execution.iter().flat_map(|execution| execution.metrics.iter_operator_loads(operator.id)).collect();
    let counts = sum_counters(loads.iter().copied());
    let runtimes: BTreeSet<&String> = loads.iter().map(|load| &load.runtime).filter(|name| !name.is_empty()).collect();
    let workers = (0..operator.parallelism)
        .map(|index| find_worker_of_subtask(job, tasks, operator.id, index))
        .map(|worker| worker.map(|worker| worker.0.clone()).unwrap_or_default())
        .collect();

    OperatorStatus {
        runtimes: runtimes.into_iter().cloned().collect(),
        id: operator.id.to_string(),
        name: operator.name.clone(),
        parallelism: operator.parallelism,
        workers,
        rows_in: counts[Counter::RowsIn],
        rows_out: counts[Counter::RowsOut],
        bytes: counts[Counter::Bytes],
        late_rows: counts[Counter::LateRows],
        dropped_rows: counts[Counter::DroppedRows] + counts[Counter::LostRows],
        error_rows: counts[Counter::BadRows],
        memory_bytes: counts[Counter::MemoryBytes],
        watermark_ms: loads.iter().filter_map(|load| load.watermark_ms).min(),
        counters: counts.into(),
        time: execution.and_then(|execution| execution.metrics.busiest_task_time(Some(operator.id))),
        state_bytes: execution.map_or(0, |execution| checkpointed_state_bytes(execution, operator.id)),
    }
}

pub(super) fn checkpointed_state_bytes(execution: &JobExecution, operator: OperatorId) -> u64 {
    let Some(manifest) = execution.checkpoints.latest_manifest() else { return 0 };
    manifest
        .operators
        .iter()
        .filter(|state| state.id == operator)
        .flat_map(|state| &state.subtasks)
        .map(|subtask| subtask.blob.len() as u64 + subtask.keyed.iter().map(|file| file.content_bytes()).sum::<u64>())
        .sum()
}

fn job_event_to_wire(event: &JobEventRecord) -> JobEvent {
    JobEvent { at_ms: event.at_ms, sequence: event.sequence, kind: event.kind.clone(), message: event.message.clone() }
}

fn replacement_to_wire(status: &ReplacementStatus) -> Replacement {
    let reason = match &status.stage {
        ReplacementStage::GivenUp(reason) => reason.clone(),
        _ => String::new(),
    };
    Replacement { revision: status.revision, state: status.stage.name().into(), reason }
}
