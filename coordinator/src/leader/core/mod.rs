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
mod ending;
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

pub use group::not_leader;
pub use run::CheckpointView;
pub use sites::SITE_HEARTBEAT_MS;
pub use tick_interval::TICK_MS;
pub use view::JobProgress;

use super::mailbox::{LeaderRequest, LeaderResponse, SessionId, SiteChannel, SiteJobListUpdate};
use crate::access::ApiCaller;
use crate::audit::AuditAuthor;
use crate::failure::JobFailure;
use crate::meta::access::SharedToken;
use crate::meta::fleet::FleetChange;
use crate::meta::{ClusterMetadata, MetaCommand, OwnedSubmission, PlanBasis, PlanChange, SubmittedJob};
use crate::planner::JobPartSpec;
use ef_proto::checkpoint::Manifest;
use ef_proto::error::Error;
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::{Epoch, JobId, WorkerId};
use ef_proto::placement::Tier;
use ef_proto::rpc::{CoordinatorMessage, WorkerHello, WorkerMessage};
use ef_proto::wire::generated::control::{
    CheckpointRequest, ExplainRequest, RescaleJobRequest, SavepointRequest, SubmitRequest, SubmitResponse,
};
use rand::rngs::SmallRng;
use run::{JobExecution, RegionExecution, RegionPhase, WorkerDeployState};
use sites::SiteConnections;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use workers::WorkerRegistry;

/// Identifies an API request until it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RequestId(pub u64);

impl RequestId {
    /// The request id for work that the leader starts itself, where no caller waits for a reply.
    pub const INTERNAL: RequestId = RequestId(u64::MAX);
}

/// Identifies a command from the time it is proposed to the replicated log until it is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ProposalId(pub u64);

/// The settings of the coordinator's state machine: timeouts, the checkpoint location, and this coordinator's tier and site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderConfig {
    pub heartbeat_interval_ms: u64,
    /// A worker that reports nothing for this long counts as lost.
    pub heartbeat_timeout_ms: u64,
    /// The directory or URL for checkpoints, and for savepoints that are taken without a directory.
    pub state: String,
    /// This coordinator's tier, such as gateway or cloud. The next fields are its site name (empty if it has no parent)
    /// and its labels.
    pub tier: Tier,
    pub site: String,
    pub labels: BTreeMap<String, String>,
    /// The site name that plans and messages show for tables read in this cluster. It equals `site`, except that a
    /// coordinator without a parent uses its `--site` flag.
    pub rows_site: String,
    /// Set for `efctl run`, where this process runs a single job. Failure messages then name no worker, and after the
    /// job ends, connectors keep their state in external systems for the next start.
    pub alone: bool,
    /// Enables a deliberate bug that the simulation tests must detect: when a failover region is redeployed, its old
    /// tasks are not cancelled, and receive all commands meant for the new ones.
    pub skip_fence: bool,
    /// Enables a deliberate bug that the simulation tests must detect: a new leader reuses checkpoint ids (epochs).
    pub reuse_epoch: bool,
    /// The highest feature level that this process supports. Tests lower it to imitate an older version.
    pub feature_level: u32,
    /// The tokens that `--access-secrets` stand for.
    pub shared_tokens: Vec<SharedToken>,
}

impl LeaderConfig {
    /// The settings of a coordinator in the cloud, which has no parent.
    pub fn new(state: impl Into<String>) -> LeaderConfig {
        LeaderConfig {
            heartbeat_interval_ms: 1_000,
            heartbeat_timeout_ms: 10_000,
            state: state.into(),
            tier: Tier::Cloud,
            site: String::new(),
            labels: BTreeMap::new(),
            rows_site: String::new(),
            alone: false,
            skip_fence: false,
            reuse_epoch: false,
            feature_level: crate::meta::group::FEATURE_LEVEL,
            shared_tokens: Vec::new(),
        }
    }
}

/// An input to the coordinator's state machine, such as a timer tick, a worker's report, an API request or a committed log entry.
#[derive(Clone, Debug)]
pub enum LeaderEvent {
    /// A timer tick. Triggers and timeouts are late by at most the tick interval.
    Tick,
    /// This process has become the leader. All entries committed by earlier leaders have been applied.
    Leader {
        term: u64,
    },
    /// This process is no longer the leader. Its pending proposals may still be committed.
    Follower,
    /// The job's checkpoints were moved to this directory or URL.
    Moved {
        job: JobId,
        state: String,
    },
    /// The snapshot restored at startup, which the following log entries build on.
    Restored(Box<ClusterMetadata>),
    /// The replicated log's disk has become full (true) or has space again (false). Nothing can be committed while it is full.
    Full(bool),
    /// A command was committed to the replicated log. Commands arrive in log order.
    Applied {
        id: ProposalId,
        command: MetaCommand,
    },
    Connected {
        session: SessionId,
        hello: WorkerHello,
    },
    Report {
        worker: WorkerId,
        session: SessionId,
        report: WorkerMessage,
    },
    Disconnected {
        worker: WorkerId,
        session: SessionId,
    },
    Request {
        id: RequestId,
        request: LeaderRequest,
    },
    /// A submitted job has been planned and validated, and the savepoint that it starts from, if any, was copied to its
    /// checkpoint directory.
    Planned {
        id: RequestId,
        dry_run: bool,
        submitted: Box<SubmittedJob>,
        response: LeaderResponse,
    },
    /// A job has been planned again: for a rescale ([`LeaderEffect::Replan`]), or with new SQL
    /// ([`LeaderEffect::Replace`]) if `response` is set.
    Replanned {
        id: RequestId,
        job: JobId,
        basis: PlanBasis,
        dry_run: bool,
        change: Box<PlanChange>,
        response: Option<Box<SubmitResponse>>,
    },
    /// The result of writing a checkpoint manifest to the store ([`LeaderEffect::Put`]).
    Stored {
        job: JobId,
        epoch: Epoch,
        result: Result<(), Error>,
    },
    Loaded {
        job: JobId,
        epoch: Epoch,
        result: Result<Arc<Manifest>, Error>,
    },
    /// A garbage collection of a job's checkpoint files has finished; the result is the number of deleted files.
    Swept {
        job: JobId,
        result: Result<usize, Error>,
    },
    Abandoned {
        job: JobId,
        upto: Epoch,
        result: Result<(), Error>,
    },
    Copied {
        savepoint: String,
        result: Result<u64, Error>,
    },
    Disposed {
        id: RequestId,
        savepoint: String,
        result: Result<(), Error>,
    },
}

/// An I/O action that the coordinator's state machine asks its event loop to execute.
#[derive(Clone, Debug)]
pub enum LeaderEffect {
    Propose {
        id: ProposalId,
        command: MetaCommand,
    },
    /// Sends a command on a worker's stream. If the stream is closed or full, the command is dropped and a
    /// `Disconnected` event follows.
    Send {
        worker: WorkerId,
        session: SessionId,
        order: CoordinatorMessage,
    },
    /// Ends a worker's stream.
    Close {
        session: SessionId,
    },
    /// Sends an edge site the list of jobs that it should run, or an error that ends its control stream.
    Tell {
        link: SiteChannel,
        told: SiteJobListUpdate,
    },
    Reply {
        id: RequestId,
        result: Result<LeaderResponse, Error>,
    },
    /// Writes a checkpoint's manifest to the store, never overwriting one. The result arrives as a `Stored` event.
    Put {
        job: JobId,
        manifest: Arc<Manifest>,
    },
    /// Reads a checkpoint's manifest from the store. The result arrives as a `Loaded` event.
    Load {
        job: JobId,
        epoch: Epoch,
    },
    /// Marks the manifests after `recorded` and up to `upto` as abandoned, so that a restore of the cluster does not choose one
    /// whose uncommitted output a restart has deleted. The result arrives as an `Abandoned` event.
    Abandon {
        job: JobId,
        recorded: Epoch,
        upto: Epoch,
    },
    /// Deletes the files that no retained checkpoint needs. The result arrives as a `Swept` event.
    Sweep {
        job: JobId,
        kept: Vec<Epoch>,
        /// The latest completed checkpoint. None if the job has ended.
        last_completed: Option<Epoch>,
    },
    /// Copies a checkpoint to the path of a savepoint. The result arrives as a `Copied` event.
    Copy {
        savepoint: String,
        job: JobId,
        epoch: Epoch,
        path: String,
    },
    /// Deletes a savepoint's files. The result arrives as a `Disposed` event.
    Dispose {
        id: RequestId,
        savepoint: String,
        path: String,
    },
    /// Plans and validates a submitted job, and copies the savepoint at path `from`, if any. Success arrives as a
    /// `Planned` event; an error goes to the API caller. If the job is split across tiers, `cut` selects the operators
    /// that run in this cluster, here and in the following variants.
    Plan {
        id: RequestId,
        request: SubmitRequest,
        job: JobId,
        from: Option<String>,
        state: String,
        cut: Option<JobPartSpec>,
        owned: Option<Box<OwnedSubmission>>,
    },
    /// Plans a job with another parallelism. Success arrives as a `Replanned` event; an error goes to the API caller.
    Replan {
        id: RequestId,
        job: JobId,
        request: RescaleJobRequest,
        cut: Option<JobPartSpec>,
    },
    /// Plans new SQL for a job and compares it with the job's latest checkpoint (`manifest`, if already loaded).
    /// Success arrives as a `Replanned` event; an error goes to the API caller.
    Replace {
        id: RequestId,
        job: JobId,
        request: SubmitRequest,
        manifest: Option<Arc<Manifest>>,
        cut: Option<JobPartSpec>,
    },
    /// Plans SQL without running it and replies to the caller.
    Explain {
        id: RequestId,
        request: ExplainRequest,
        cut: Option<JobPartSpec>,
    },
    /// Reads a savepoint or checkpoint, and replies to the caller with its content.
    Describe {
        id: RequestId,
        place: DescribeTarget,
    },
}

/// The savepoint or checkpoint whose contents a caller wants described.
#[derive(Clone, Debug)]
pub enum DescribeTarget {
    Savepoint(SavepointRequest, /* its path */ String),
    Checkpoint(CheckpointRequest, JobId),
}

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

impl LeaderEvent {
    /// The API request that this event belongs to, if any.
    pub fn request(&self) -> Option<RequestId> {
        match self {
            LeaderEvent::Request { id, .. }
            | LeaderEvent::Planned { id, .. }
            | LeaderEvent::Replanned { id, .. }
            | LeaderEvent::Disposed { id, .. } => Some(*id),
            _ => None,
        }
    }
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
