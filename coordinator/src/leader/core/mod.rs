//! The leader's state machine, without I/O: `step(event, now) -> effects`. Covers job lifecycle, checkpoints, placement
//! and recovery.
//!
//! Durable state is in [`ClusterMetadata`] and changes only when a command is applied from the decision log. Everything
//! else here may be lost and is rebuilt from the workers' reports. So once all workers have sent Hello, a new leader
//! knows as much as one that has led for a year.
//!
//! A checkpoint must follow this order: acks (files are durable) → manifest (create-only) → recorded in the log →
//! Complete sent to the workers (sinks commit) → old checkpoints are removed from the log → their objects are garbage
//! collected.

mod access;
mod autoscaling;
mod blocklist;
mod checkpoints;
mod config;
mod effects;
mod ending;
mod events;
mod graph;
mod group;
mod idle_checkpoints;
mod insight_queries;
mod losses;
mod management;
mod measure;
mod model_warnings;
mod models;
mod observe;
mod overview;
mod parts;
mod pending;
mod pools;
mod prefetch;
mod preview;
mod regions;
mod replace;
mod requests;
mod resumption;
mod run;
mod savepoints;
mod scheduling;
mod sharing;
mod shutdown;
mod site_validation;
mod sites;
mod stall_detection;
mod sweep;
mod tasks;
#[cfg(test)]
mod tests;
mod tick_interval;
mod view;
mod worker_commands;
mod worker_requests;
mod workers;

pub use config::LeaderConfig;
pub use effects::{DescribeTarget, LeaderEffect, ProposalId, RequestId};
pub use events::LeaderEvent;
pub use group::not_leader;
pub use run::CheckpointView;
pub use sites::SITE_HEARTBEAT_MS;
pub use tick_interval::TICK_MS;
pub use view::JobProgress;

use super::mailbox::LeaderResponse;
use crate::access::ApiCaller;
use crate::audit::AuditAuthor;
use crate::failure::JobFailure;
use crate::meta::fleet::FleetChange;
use crate::meta::{ClusterMetadata, MetaCommand};
use ef_proto::error::Error;
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::{JobId, WorkerId};
use rand::rngs::SmallRng;
use run::{JobExecution, RegionExecution, RegionPhase, WorkerDeployState};
use sites::SiteConnections;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use workers::WorkerRegistry;

/// The coordinator's central state machine, which manages jobs, workers and sites: it takes events and returns effects,
/// without I/O.
pub struct LeaderCore {
    config: LeaderConfig,
    /// The Raft term. None if this process is not the leader.
    term: Option<u64>,
    meta: ClusterMetadata,
    /// The in-memory state of every active job, and of those that ended under this leader.
    runs: BTreeMap<JobId, JobExecution>,
    workers: WorkerRegistry,
    sites: SiteConnections,
    watcher: models::ModelJobsWatcher,
    asked: observe::PendingChangeTraces,
    /// The API caller whose request is being handled. Between requests, the caller is this process.
    caller: Arc<ApiCaller>,
    proposals: u64,
    /// API responses that are held back until their command is committed to the replicated log.
    replies: HashMap<ProposalId, (RequestId, LeaderResponse)>,
    /// Requests to dispose of a savepoint that wait until the log has recorded them.
    disposals: BTreeMap<ProposalId, LeaderEffect>,
    chance: SmallRng,
    started_at_ms: u64,
    ticked_ms: u64,
    /// When the replicated log's disk became full. None if it is not full.
    full_ms: Option<u64>,
    /// Jobs that ended under an earlier leader, which may have failed before deleting their unneeded checkpoint files.
    unswept: BTreeSet<JobId>,
    swept_ms: u64,
    /// Failed savepoint copies that are being retried, by savepoint id.
    failed_copies: BTreeMap<String, savepoints::FailedCopy>,
    out: Vec<LeaderEffect>,
}

impl LeaderCore {
    /// Creates the leader's state machine. `chance` is the random number generator for ids and jitter.
    pub fn new(config: LeaderConfig, chance: SmallRng, now: u64) -> LeaderCore {
        LeaderCore {
            config,
            term: None,
            meta: ClusterMetadata::default(),
            runs: BTreeMap::new(),
            workers: WorkerRegistry::default(),
            sites: SiteConnections::default(),
            watcher: models::ModelJobsWatcher::default(),
            asked: observe::PendingChangeTraces::default(),
            caller: Arc::new(ApiCaller::local("the coordinator")),
            proposals: 0,
            replies: HashMap::new(),
            disposals: BTreeMap::new(),
            chance,
            started_at_ms: now,
            ticked_ms: 0,
            full_ms: None,
            unswept: BTreeSet::new(),
            swept_ms: 0,
            failed_copies: BTreeMap::new(),
            out: Vec::new(),
        }
    }

    pub fn meta(&self) -> &ClusterMetadata {
        &self.meta
    }

    /// Handles one event on behalf of a caller. Jobs that the caller may not see are treated as nonexistent.
    pub fn step_for(&mut self, caller: &Arc<ApiCaller>, event: LeaderEvent, now: u64) -> Vec<LeaderEffect> {
        let own = std::mem::replace(&mut self.caller, caller.clone());
        let effects = self.step(event, now);
        self.caller = own;
        effects
    }

    /// Builds the audit log line for a committed command. Must be called, in log order, for every command that an API
    /// caller caused.
    pub fn record(&mut self, index: u64, author: &AuditAuthor, command: &MetaCommand) -> String {
        self.meta.audit.extend(index, author, command)
    }

    /// Handles one event. The returned effects must be executed in order.
    pub fn step(&mut self, event: LeaderEvent, now: u64) -> Vec<LeaderEffect> {
        if CLUSTER {
            self.observe_request(&event, now);
        }

        match event {
            LeaderEvent::Restored(meta) => self.meta = *meta,
            LeaderEvent::Full(is_full) => self.full_ms = is_full.then_some(now),
            LeaderEvent::Applied { id, command } => self.applied(id, command, now),
            LeaderEvent::Leader { term } => self.lead(term, now),
            LeaderEvent::Follower if CLUSTER => self.step_down(now),
            LeaderEvent::Follower => {}
            LeaderEvent::Moved { job, state } => drop(self.propose(MetaCommand::Relocate { job, at_ms: now, state })),
            // Until this process is the leader, disconnect workers so that they reconnect, and return an error to callers.
            LeaderEvent::Connected { session, .. } if self.term.is_none() => {
                self.out.push(LeaderEffect::Close { session })
            }
            LeaderEvent::Request { id, request } if self.term.is_none() => self.answer_as_follower(id, &request),
            LeaderEvent::Planned { id, .. } | LeaderEvent::Replanned { id, .. } if self.term.is_none() => {
                self.reply(id, Err(not_leader()));
            }
            LeaderEvent::Tick => self.tick(now),
            LeaderEvent::Connected { session, hello } => self.connected(session, hello, now),
            LeaderEvent::Report { worker, session, report } => self.report(worker, session, report, now),
            LeaderEvent::Disconnected { worker, session } => self.workers.disconnected(&worker, session, now),
            LeaderEvent::Request { id, request } => self.request(id, request, now),
            LeaderEvent::Planned { .. }
            | LeaderEvent::Replanned { .. }
            | LeaderEvent::Copied { .. }
            | LeaderEvent::Disposed { .. }
                if !Feature::Site.is_built() =>
            {
                unreachable!("this build has no site support, so no request can cause this event")
            }
            LeaderEvent::Planned { id, dry_run, submitted, response } => {
                self.planned(id, dry_run, *submitted, response)
            }
            LeaderEvent::Replanned { id, job, basis, dry_run, change, response } => {
                let result = self.check_basis(&job, &basis).and_then(|()| match response {
                    Some(response) => self.replace(id, &job, dry_run, *change, *response, now),
                    None => self.rescale(id, &job, dry_run, *change, now),
                });
                if let Err(error) = result {
                    self.reply(id, Err(error));
                }
            }
            LeaderEvent::Stored { job, epoch, result } => self.stored(&job, epoch, result, now),
            LeaderEvent::Loaded { job, epoch, result } => self.loaded(&job, epoch, result, now),
            LeaderEvent::Abandoned { job, upto, result } => self.record_abandonment(&job, upto, result, now),
            LeaderEvent::Swept { job, result } => self.swept(job, &result, now),
            LeaderEvent::Copied { savepoint, result } => self.copied(savepoint, result, now),
            LeaderEvent::Disposed { id, savepoint, result } => self.disposed(id, savepoint, result, now),
        }
        std::mem::take(&mut self.out)
    }

    /// The term sent with commands to workers. None if this process is not the leader.
    fn term(&self) -> Option<u64> {
        self.term.map(|term| term + self.meta.terms_above)
    }

    fn lead(&mut self, term: u64, now: u64) {
        self.term = Some(term);
        self.runs.clear();
        self.workers.forget_sessions(&mut self.out);
        self.forget_links();
        self.sites.since_ms = now;
        if CLUSTER {
            self.register_shared_tokens(now);
        }

        let jobs: Vec<JobId> =
            self.meta.jobs.values().filter(|job| !job.state.has_ended()).map(|job| job.id.clone()).collect();
        for job in jobs {
            self.adopt(&job, now);
            // The previous leader may already have sent a checkpoint barrier that switches the job to new ML model versions.
            let switched = self.meta.jobs.get(&job).is_some_and(|job| job.scoring.next.is_some());
            self.runs.entry(job.clone()).and_modify(|run| run.switch.is_torn = switched);
            self.repair_switch(&job, now);
        }

        self.adopt_savepoints(now);
        let ended = self.meta.jobs.values().filter(|job| job.state.has_ended());
        self.unswept = ended.map(|job| job.id.clone()).collect();
    }

    fn tick(&mut self, now: u64) {
        if self.term.is_none() {
            return;
        }

        self.allow_for_sleep(now);
        self.lose_silent_workers(now);
        if CLUSTER {
            self.move_off_stopping_workers(now);
            self.advance_upgrade(now);
        }

        self.sweep_after_leaders(now);
        self.retry_copies(now);
        let jobs: Vec<JobId> = self.runs.keys().cloned().collect();
        for job in jobs {
            self.tick_job(&job, now);
        }
        self.schedule(now);
    }

    pub(super) fn tick_job(&mut self, job: &JobId, now: u64) {
        let Some(run) = self.runs.get(job) else { return };
        // Only disconnected workers time out: a connected one may take as long as it needs to restore a large state.
        let away = |(worker, assignment): (&WorkerId, &WorkerDeployState)| {
            (!assignment.running && self.workers.session(worker).is_none()).then(|| worker.clone())
        };
        let overdue = |region: &RegionExecution| match region.phase {
            RegionPhase::Deploying { by_ms } if by_ms <= now => region.workers.iter().find_map(away),
            _ => None,
        };
        let overdue: Vec<(u32, WorkerId)> =
            (0..).zip(&run.regions).filter_map(|(number, region)| Some((number, overdue(region)?))).collect();
        for (number, worker) in overdue {
            let timeout = self.config.heartbeat_timeout_ms;
            let cause = format!("worker `{worker}` has not connected to run its tasks within {timeout} ms");
            self.region_failed(job, number, JobFailure::worker_lost(&worker, cause), now);
        }

        self.step_machine(job, crate::checkpoint_machine::Event::Tick, now);
        if CLUSTER {
            self.advance_prefetch(job, now);
        }

        self.steer(job, now);
        self.end_publishing(job, now);
        self.end_trial(job, now);
        self.end_with_sites(job, now);
        self.await_sites(job, now);
        self.sweep_if_due(job, now);
        self.measure(job, now);
        if self.supports(1) {
            self.record_totals(job);
        }
        if CLUSTER && job.is_preview() {
            self.end_preview(job, now);
        }
    }

    fn propose(&mut self, command: MetaCommand) -> ProposalId {
        let is_on_request = command.feature_level() == 3 && self.meta.group.members.is_empty();
        let is_known = command.feature_level() <= self.meta.group.feature_level()
            || is_on_request
            || matches!(command, MetaCommand::Group(_));
        debug_assert!(is_known, "another coordinator could not apply {command:?}");
        self.proposals += 1;
        let id = ProposalId(self.proposals);
        self.out.push(LeaderEffect::Propose { id, command });
        id
    }

    /// Proposes a command to the replicated log, and sends `response` to the API caller once it is applied.
    fn propose_and_reply(&mut self, command: MetaCommand, request: RequestId, response: LeaderResponse) {
        let id = self.propose(command);
        self.replies.insert(id, (request, response));
    }

    fn reply(&mut self, id: RequestId, result: Result<LeaderResponse, Error>) {
        self.out.push(LeaderEffect::Reply { id, result });
    }

    fn applied(&mut self, id: ProposalId, command: MetaCommand, now: u64) {
        let refused = self.refused(&command);
        let seen = command.clone();
        self.meta.apply(command);
        if self.term.is_none() {
            return; // the command is replayed at startup, or was decided under another leader
        }

        let changes = refused.is_none();
        if CLUSTER {
            self.out.extend(self.disposals.remove(&id));
        }
        if let Some((request, response)) = self.replies.remove(&id) {
            self.reply(request, refused.map_or(Ok(response), Err));
        }

        if changes {
            let change = if CLUSTER { observe::TraceUpdate::of(&seen) } else { None };
            self.follow(seen, now);
            change.into_iter().for_each(|(job, change)| self.observe_change(&job, change, now));
            self.notify_sites();
        }
    }

    /// Performs a command's side effects once the replicated log has committed it.
    fn follow(&mut self, command: MetaCommand, now: u64) {
        match command {
            MetaCommand::Submit(submitted) => {
                self.runs.remove(&submitted.job); // stale state exists if an ended job restarts under the same id
                self.adopt(&submitted.job, now);
                self.schedule(now);
            }
            MetaCommand::Deploy { job, regions, .. } => self.deploy(&job, regions, now),
            MetaCommand::State { job, state, .. } if state.has_ended() => self.ended(&job, now),
            MetaCommand::Cancel { job, .. } => self.ended(&job, now),
            MetaCommand::Reserve { job, .. } => self.release_trigger(&job),
            MetaCommand::Complete { job, checkpoint, .. } => self.recorded(&job, checkpoint.epoch, now),
            MetaCommand::Assign { job, assigned, .. } if Feature::Learning.is_built() => {
                self.assigned(&job, &assigned, now)
            }
            MetaCommand::Retire { job, .. } => self.sweep_soon(&job),
            MetaCommand::Stop { job, stopping, .. } => self.stop(&job, stopping, now),
            MetaCommand::Rescale { job, .. } | MetaCommand::Move { job, .. } | MetaCommand::Hold { job, .. } => {
                self.begin_pending(&job, now);
            }
            MetaCommand::Resume { job, .. } => {
                if self.runs.get(&job).is_some_and(|run| run.plan.operators.is_empty()) {
                    self.run_elsewhere(&job, now);
                }
                self.schedule(now);
            }
            MetaCommand::Proceed { job, .. } | MetaCommand::Restart { job, back: true, .. } => self.proceed(&job, now),
            MetaCommand::Restart { job, .. } => self.replace_broken(&job, now),
            MetaCommand::CreateSavepoint { id, job, .. } => self.savepoint_created(&id, &job, now),
            MetaCommand::SavepointEpoch { id, .. } => self.copy_savepoint(&id),
            MetaCommand::Access(change) => self.follow_access(*change, now),
            MetaCommand::Fleet(change) if matches!(*change, FleetChange::AdvanceUpgrade(_)) => {
                self.sites.upgrade_due_ms = 0
            }
            MetaCommand::Site { .. } => {
                self.notify_workers_of_sites();
                self.divide_waiting();
            }
            MetaCommand::DeleteSite { name, .. } => {
                self.site_deleted(&name);
                self.notify_workers_of_sites();
            }
            MetaCommand::Cordon { .. }
            | MetaCommand::Assign { .. }
            | MetaCommand::TermsAbove(_)
            | MetaCommand::WorkerTiers(_)
            | MetaCommand::Note { .. }
            | MetaCommand::Relocate { .. }
            | MetaCommand::State { .. }
            | MetaCommand::GiveUp { .. }
            | MetaCommand::SavepointDone { .. }
            | MetaCommand::SavepointFailed { .. }
            | MetaCommand::SavepointDisposing { .. }
            | MetaCommand::SavepointDisposed { .. }
            | MetaCommand::Group(_)
            | MetaCommand::Own { .. }
            | MetaCommand::Fleet(_)
            | MetaCommand::Totals { .. } => {}
        }
    }
}
