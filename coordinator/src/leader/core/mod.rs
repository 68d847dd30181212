//! The leader's state machine, without I/O: `step(event, now) -> effects`. Covers job lifecycle, checkpoints, placement
//! and recovery.
//!
//! Durable state is in [`ClusterMetadata`] and changes only when a command is applied from the decision log. Everything
//! else here may be lost and is rebuilt from the workers' reports. So once all workers have sent Hello, a new leader
//! knows as much as one that has led for a year.
//!
//! [`LeaderCore`] routes events (`dispatch/`). The rules are in components with private state, such as `workers`,
//! `sites` and those in `job/`, and in three types that borrow a part of the state:
//!
//! | type | may change | may emit effects |
//! |---|---|---|
//! | `ClusterView` | nothing | no |
//! | `RequestHandler` | nothing | yes |
//! | `JobController` | one job | yes |

mod access;
mod change_traces;
mod config;
mod conflicts;
mod controller;
mod dispatch;
mod effects;
mod events;
mod garbage_collection;
mod job;
mod leadership;
mod model_watcher;
mod outbox;
mod requests;
mod savepoints;
mod sites;
mod slots;
#[cfg(test)]
mod tests;
mod tier_split;
mod upgrades;
mod views;
mod worker_logs;
mod workers;

pub use config::LeaderConfig;
pub use dispatch::TICK_MS;
pub use effects::{DescribeTarget, LeaderEffect, ProposalId, RequestId};
pub use events::LeaderEvent;
pub use job::checkpoint_history::CheckpointView;
pub use leadership::not_leader;
pub use sites::SITE_HEARTBEAT_MS;
pub use views::JobProgress;

use super::mailbox::LeaderResponse;
use crate::access::ApiCaller;
use crate::audit::AuditAuthor;
use crate::meta::{ClusterMetadata, JobRecord, MetaCommand, SiteRecord, StoredAnswer};
use change_traces::PendingChangeTraces;
use controller::JobController;
use ef_proto::ids::{Epoch, JobId};
use ef_proto::plan::Plan;
use garbage_collection::GarbageCollector;
use job::{JobContext, JobExecutions};
use leadership::Leadership;
use model_watcher::ModelJobsWatcher;
use outbox::Outbox;
use rand::rngs::SmallRng;
use requests::RequestHandler;
use savepoints::SavepointCopier;
use sites::{SiteDirectory, SiteRegistry};
use slots::SlotPlanner;
use std::collections::BTreeMap;
use std::sync::Arc;
use upgrades::UpgradeTracker;
use views::ClusterView;
use workers::WorkerRegistry;

/// The coordinator's central state machine, which manages jobs, workers and sites: it takes events and returns effects,
/// without I/O.
pub struct LeaderCore {
    config: LeaderConfig,
    leadership: Leadership,
    meta: ClusterMetadata,
    executions: JobExecutions,
    workers: WorkerRegistry,
    sites: SiteRegistry,
    upgrades: UpgradeTracker,
    savepoint_copier: SavepointCopier,
    garbage_collector: GarbageCollector,
    model_watcher: ModelJobsWatcher,
    change_traces: PendingChangeTraces,
    /// The API caller whose request is being handled. Between requests, the caller is this process.
    caller: Arc<ApiCaller>,
    /// The source of ids and jitter.
    rng: SmallRng,
    outbox: Outbox,
}

impl LeaderCore {
    pub fn new(config: LeaderConfig, rng: SmallRng, now: u64) -> LeaderCore {
        LeaderCore {
            config,
            leadership: Leadership::new(now),
            meta: ClusterMetadata::default(),
            executions: JobExecutions::default(),
            workers: WorkerRegistry::default(),
            sites: SiteRegistry::default(),
            upgrades: UpgradeTracker::default(),
            savepoint_copier: SavepointCopier::default(),
            garbage_collector: GarbageCollector::default(),
            model_watcher: ModelJobsWatcher::default(),
            change_traces: PendingChangeTraces::default(),
            caller: Arc::new(ApiCaller::local("the coordinator")),
            rng,
            outbox: Outbox::default(),
        }
    }

    /// Handles one event. The returned effects must be executed in order.
    pub fn step(&mut self, event: LeaderEvent, now: u64) -> Vec<LeaderEffect> {
        self.dispatch_event(event, now);

        let effects = self.outbox.take_effects();
        if cfg!(debug_assertions) {
            leadership::assert_proposals_are_supported(&effects, &self.meta);
        }
        effects
    }

    /// Handles one event on behalf of a caller. Jobs that the caller may not see are treated as nonexistent.
    pub fn step_as_caller(&mut self, caller: &Arc<ApiCaller>, event: LeaderEvent, now: u64) -> Vec<LeaderEffect> {
        let previous_caller = std::mem::replace(&mut self.caller, caller.clone());
        let effects = self.step(event, now);
        self.caller = previous_caller;
        effects
    }

    /// Builds the audit log line for a committed command. Must be called, in log order, for every command that an API
    /// caller caused.
    pub fn append_to_audit_log(&mut self, log_index: u64, author: &AuditAuthor, command: &MetaCommand) -> String {
        self.meta.audit.extend(log_index, author, command)
    }

    /// Stores the response to a committed command. Must be called before the command is applied.
    pub fn store_response_for_retries(&mut self, response: StoredAnswer, command: &MetaCommand) {
        if conflicts::check_for_conflict(command, &self.meta).is_ok() {
            self.meta.answers.add(response);
        }
    }

    /// The response that a caller gets once this proposal is applied.
    pub fn pending_response(&self, proposal: ProposalId) -> Option<&LeaderResponse> {
        self.outbox.pending_response(proposal)
    }

    pub fn meta(&self) -> &ClusterMetadata {
        &self.meta
    }

    /// The plan of a job's current revision, if this leader has decoded it.
    pub fn find_decoded_plan(&self, job: &JobRecord) -> Option<&Plan> {
        self.executions
            .get(&job.id)
            .filter(|execution| execution.revision == job.revision)
            .map(|execution| &*execution.plan)
    }

    pub fn job_progress(&self, job_id: &JobId) -> JobProgress {
        match (self.meta.jobs.get(job_id), self.executions.get(job_id)) {
            (Some(job), Some(execution)) => JobProgress::new(job, execution),
            _ => JobProgress::default(),
        }
    }

    /// The retained checkpoints of a job, in ascending order.
    pub fn retained_checkpoints(&self, job_id: &JobId) -> Vec<Epoch> {
        let Some(execution) = self.executions.get(job_id) else { return Vec::new() };
        execution.checkpoints.machine().retained().collect()
    }

    /// The job that the savepoint or checkpoint at `path` belongs to, if it is still known.
    pub fn find_owner_of_saved_state(&self, savepoint_name: &str, path: &str) -> Option<&JobRecord> {
        self.view().find_owner_of_saved_state(savepoint_name, path)
    }

    /// All sites, each with its last report.
    pub fn list_site_records(&self) -> BTreeMap<String, SiteRecord> {
        self.view().sites.list_current_records()
    }

    fn view(&self) -> ClusterView<'_> {
        let LeaderCore { config, leadership, meta, executions, workers, upgrades, savepoint_copier, caller, .. } = self;
        let sites = SiteDirectory::new(&self.sites, meta, leadership);
        ClusterView { config, leadership, meta, executions, workers, sites, upgrades, savepoint_copier, caller }
    }

    fn slot_planner(&self) -> SlotPlanner<'_> {
        SlotPlanner::new(&self.meta, &self.executions, &self.workers)
    }

    fn request_handler(&mut self, request_id: RequestId, now: u64) -> RequestHandler<'_> {
        let LeaderCore { config, leadership, meta, executions, workers, upgrades, savepoint_copier, caller, .. } = self;
        let sites = SiteDirectory::new(&self.sites, meta, leadership);
        let view =
            ClusterView { config, leadership, meta, executions, workers, sites, upgrades, savepoint_copier, caller };
        RequestHandler::new(request_id, view, &mut self.outbox, &mut self.rng, now)
    }

    /// Returns None if the job is unknown, or has ended under an earlier leader.
    fn job_controller(&mut self, job_id: &JobId, now: u64) -> Option<JobController<'_>> {
        let execution = self.executions.get_mut(job_id)?;
        let job = self.meta.jobs.get(job_id)?;
        let context = JobContext { job, config: &self.config, workers: &self.workers, outbox: &mut self.outbox, now };
        let sites = SiteDirectory::new(&self.sites, &self.meta, &self.leadership);
        Some(JobController::new(execution, context, sites, &mut self.rng))
    }
}
