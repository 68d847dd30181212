//! Assembles the in-memory state of a job: after its submission, for a new revision, or under a new leader.
//!
//! A revision is one version of the job's SQL. A subtask's load is the set of metrics in its worker's heartbeat.

use super::autoscaler::JobAutoscaler;
use super::blocklist::WorkerBlocklist;
use super::change::ChangeProgress;
use super::checkpoints::JobCheckpoints;
use super::diagnostics::JobDiagnostics;
use super::metrics::ExecutionMetrics;
use super::models::ModelSwitch;
use super::notices::NoticeReporter;
use super::plans::{has_operators_at_sites, list_subtasks_of_operators};
use super::prefetch::StatePrefetch;
use super::regions::FailoverRegions;
use super::sharing::SharingState;
use super::stall_detection::StallDetector;
use super::sweep_schedule::SweepSchedule;
use crate::leader::core::config::LeaderConfig;
use crate::meta::{ClusterMetadata, JobRecord, ReportedLosses};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{Epoch, SubtaskId};
use ef_proto::job_config::{JobConfig, RestartTracker, SchedulingOptions};
use ef_proto::plan::{Plan, TaskGraph};
use ef_proto::rpc::SubtaskLoad;
use std::collections::BTreeSet;
use std::sync::Arc;

/// How much longer than the heartbeat timeout a new leader waits for workers, which must first notice that the old
/// leader is silent.
const FAILOVER_MS: u64 = 5_000;

/// The leader's in-memory state of one job. A new leader rebuilds it from the decision log and the workers' reports.
pub struct JobExecution {
    /// The revision number of the job's SQL from which the plan was created.
    pub revision: u32,
    pub plan: Arc<Plan>,
    pub tasks: TaskGraph,
    pub scheduling: SchedulingOptions,

    // Lifecycle.
    pub regions: FailoverRegions,
    pub restarts: RestartTracker,
    pub checkpoints: JobCheckpoints,
    pub sweep: SweepSchedule,
    pub change: ChangeProgress,
    pub prefetch: StatePrefetch,
    pub models: ModelSwitch,
    pub end: JobEndPhase,

    // Use of workers.
    pub sharing: SharingState,
    pub blocklist: WorkerBlocklist,
    pub autoscaler: JobAutoscaler,

    // Monitoring.
    pub metrics: ExecutionMetrics,
    pub losses: Box<ReportedLosses>,
    pub diagnostics: JobDiagnostics,
    pub stalls: StallDetector,
    pub notices: NoticeReporter,

    /// Whether the next tick visits the job.
    pub(super) is_awake: bool,
    /// The job's earliest entry in the queue of deadlines.
    pub(super) queued_deadline_ms: Option<u64>,
}

/// How far a job has progressed towards ending.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum JobEndPhase {
    None,
    /// The job is stopping, but its edge sites are still sending rows and wait for checkpoints here to acknowledge
    /// them. `requested_ms` is when the last such checkpoint was requested.
    AwaitsSites {
        requested_ms: u64,
    },
    /// The job's sites have sent all rows, so the sources here may stop.
    SitesAreDone,
    /// The job's end has been proposed or committed. Events from its tasks are ignored.
    Decided,
}

/// A job's decoded plan, and the options that its SQL sets.
pub struct ParsedJob {
    plan: Plan,
    options: JobConfig,
}

impl ParsedJob {
    pub fn from_record(job: &JobRecord) -> Result<ParsedJob, String> {
        let plan = Plan::decode(&job.plan).map_err(|error| error.message)?;
        let options = JobConfig::parse(&plan.config).map_err(|error| error.to_string())?;
        Ok(ParsedJob { plan, options })
    }
}

impl JobExecution {
    /// `previous` is the state of the revision that this one replaces.
    pub fn new(
        job: &JobRecord,
        parsed: ParsedJob,
        previous: Option<JobExecution>,
        meta: &ClusterMetadata,
        config: &LeaderConfig,
        now: u64,
    ) -> JobExecution {
        let ParsedJob { plan, options } = parsed;
        let tasks = plan.tasks();

        // Workers connect to a new leader within seconds. Those that do not are given the heartbeat timeout.
        let supports_failover = meta.group.is_replicated();
        let connect_by_ms = now + config.heartbeat_timeout_ms + if supports_failover { FAILOVER_MS } else { 0 };
        let totals = job.totals.as_deref().cloned().unwrap_or_default();
        let mut losses = totals.reported.clone().unwrap_or_default();
        if let Some(checkpointed) = job.checkpointed_losses() {
            losses.highest.raise_to(&checkpointed.total);
        }

        let last_completed = job.latest_checkpoint().map_or(Epoch(0), |checkpoint| checkpoint.epoch);
        let last_used_epoch = match &previous {
            Some(previous) => previous.checkpoints.machine().last(),
            None if config.reuse_epoch => last_completed,
            // An earlier leader may have used every epoch that it reserved, so continue after the reserved range.
            None => job.reserved.max(last_completed),
        };
        let checkpoints = JobCheckpoints::new(job, &plan, &options, config, last_used_epoch);

        let mut restarts = RestartTracker::new(options.restart);
        if previous.is_none() && supports_failover {
            restarts = restarts.resumed(totals.restarts);
        }

        let mut execution = JobExecution {
            revision: job.revision,
            scheduling: options.scheduling,
            regions: FailoverRegions::new(job, tasks.regions, connect_by_ms),
            restarts,
            checkpoints,
            sweep: SweepSchedule::default(),
            change: ChangeProgress::default(),
            prefetch: StatePrefetch::default(),
            models: ModelSwitch::new(&plan),
            end: JobEndPhase::None,
            sharing: SharingState::default(),
            blocklist: WorkerBlocklist::default(),
            autoscaler: JobAutoscaler::default(),
            metrics: ExecutionMetrics::default(),
            losses,
            diagnostics: JobDiagnostics::default(),
            stalls: StallDetector::new(job, now),
            notices: NoticeReporter::new(totals),
            plan: Arc::new(plan),
            tasks,
            is_awake: false,
            queued_deadline_ms: None,
        };

        if let Some(previous) = previous {
            execution.inherit_from_previous_revision(previous);
        } else if last_completed > Epoch(0) {
            // An earlier leader may have failed before it deleted the files of old checkpoints.
            execution.sweep.request_sweep();
        }
        execution
    }

    fn inherit_from_previous_revision(&mut self, previous: JobExecution) {
        self.regions.inherit_placement(&previous.regions);
        self.checkpoints.inherit_from_previous_revision(previous.checkpoints);
        self.prefetch.inherit_placement(previous.prefetch);
        self.stalls.inherit_current_stall(previous.stalls);
        self.diagnostics.inherit_traces(previous.diagnostics);
        self.losses = previous.losses;
        self.sweep = previous.sweep;
    }

    /// Whether the job's end has been proposed or committed.
    pub fn is_over(&self) -> bool {
        self.end == JobEndPhase::Decided
    }

    /// Whether the job just runs, and nothing but its next periodic checkpoint is expected.
    pub fn is_in_steady_state(&self) -> bool {
        self.regions.are_all_running()
            && self.checkpoints.is_between_periodic_checkpoints()
            && !self.change.is_proposed()
            && !self.change.has_started()
            && self.end == JobEndPhase::None
    }

    /// When the job's metrics are to be evaluated. None: not before a worker reports new ones.
    pub fn next_evaluation_ms(&self, job: &JobRecord) -> Option<u64> {
        let is_idle = self.checkpoints.is_job_idle()
            && self.is_in_steady_state()
            && self.scheduling.autoscale.is_none()
            && !has_operators_at_sites(job);
        let is_stalled = self.stalls.current_stall().is_some() || self.stalls.reported_stall_message().is_some();
        let is_settled = CLUSTER && (is_idle || job.state.has_ended()) && !is_stalled && self.metrics.is_settled();
        (!is_settled).then(|| self.metrics.next_rate_update_ms())
    }

    /// Whether the job shares no worker with other jobs.
    pub fn is_isolated(&self) -> bool {
        self.scheduling.is_isolated
    }

    pub fn runs_only_at_sites(&self) -> bool {
        self.plan.operators.is_empty()
    }

    pub fn list_all_regions(&self) -> Vec<u32> {
        (0..self.tasks.regions).collect()
    }

    pub fn list_subtasks_in_region(&self, region: u32) -> BTreeSet<SubtaskId> {
        list_subtasks_of_operators(&self.plan, &|id| self.tasks.of(id).is_some_and(|task| task.region == region))
    }

    /// Whether a subtask's metrics belong to its current execution attempt or, once the job has ended, to its last one.
    pub fn is_from_current_attempt(&self, load: &SubtaskLoad) -> bool {
        let region = load.deployment.region;
        if let Some(deployment) = self.regions.current_deployment(region) {
            return *deployment == load.deployment;
        }

        let previous = self.metrics.subtask_load(&load.subtask);
        // The region is not deployed. Only an ended job accepts metrics then, so that its final counts are shown.
        let is_latest = previous.is_none_or(|previous| previous.deployment.incarnation <= load.deployment.incarnation);
        self.is_over() && self.regions.contains_region(region) && is_latest
    }

    /// Records a subtask's part of a heartbeat, and takes the sampled rows out of it. Returns whether the subtask has
    /// counted new losses.
    pub fn record_subtask_load(&mut self, load: &mut SubtaskLoad, job_count: usize, now: u64) -> bool {
        if !self.is_from_current_attempt(load) {
            return false;
        }

        let previous = self.metrics.subtask_load(&load.subtask);
        let known = previous.filter(|previous| previous.deployment == load.deployment);
        let has_new_losses = load
            .counts
            .iter()
            .any(|(counter, count)| counter.is_told() && known.is_none_or(|known| known.counts[counter] != count));
        if CLUSTER {
            self.diagnostics.record_load(previous, load, job_count, now);
        }
        if previous.is_some_and(|previous| previous.deployment != load.deployment) {
            self.metrics.reset_subtask(&load.subtask);
        }

        self.checkpoints.record_subtask_activity(self.metrics.subtask_load(&load.subtask), load);
        self.metrics.record_load(load, &self.plan);
        has_new_losses
    }
}
