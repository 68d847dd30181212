//! The leader's event loop: feeds events one at a time into [`LeaderCore`], and executes its effects on the decision
//! log, the workers, the store and the callers. Slow work runs in background tasks and returns its result as an event.

mod answers;
mod replication;

pub use replication::ReplicaView;

use super::background::{self, TierSplitContext};
use super::core::{JobProgress, LeaderConfig, LeaderCore, LeaderEffect, LeaderEvent, ProposalId, RequestId, TICK_MS};
use super::decisions::{DecisionEntry, DecisionLogOutput, JsonDecisionLog, TypedDecisionLog, unknown_entry};
use super::mailbox::{LeaderHandle, LeaderMessage, LeaderResponse, SessionId};
use super::planning::PlannerBackend;
use super::stores::{CheckpointLocation, CheckpointStores};
use crate::access::ApiCaller;
use crate::audit::{self, AuditAuthor, AuditLog, SharedAuditLog};
use crate::log::{DecisionLog, LogOutput};
use crate::manifests::savepoint::SavepointMetadata;
use crate::meta::MetaCommand;
use crate::meta::fleet::FleetChange;
use crate::planner::JobPartSpec;
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::JobId;
use ef_proto::rpc::CoordinatorMessage;
use ef_proto::wire::generated::control::SubmitRequest;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// Capacity of the mailbox. A worker sends a few messages per second; a full mailbox backpressures streams and callers.
const MAILBOX: usize = 8192;

/// Capacity of the queue through which background tasks return their results to the leader's event loop. Few such tasks
/// run at a time.
const RESULTS: usize = 1024;

/// Minimum number of entries between two snapshots of the replicated log.
const COMPACT_ENTRIES: u64 = 4096;

/// A monotonic clock, in milliseconds since the Unix epoch.
pub type LeaderClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// The inputs for starting the leader's event loop: its settings, clock and random seed.
pub struct LeaderOptions {
    pub config: LeaderConfig,
    /// Seed for random ids and jitter.
    pub seed: u64,
    pub clock: LeaderClock,
    /// A random id that marks the objects that this process creates in the checkpoint store.
    pub nonce: u64,
}

/// How long a single-job process waits at exit for the last garbage collection of its checkpoints. Anything left is
/// deleted at its next start.
const LAST_SWEEP: Duration = Duration::from_secs(5);
/// Polling interval while waiting for an earlier garbage collection of checkpoint files to finish.
const SWEEP_PAUSE: Duration = Duration::from_millis(20);

/// An API request that the leader has not answered yet.
struct PendingCall {
    caller: Arc<ApiCaller>,
    reply: oneshot::Sender<Result<LeaderResponse, Error>>,
    /// The request has caused a proposal or a deletion.
    may_have_effect: bool,
    /// A background task plans the request, and answers the caller itself if that fails.
    is_planned: bool,
}

/// The coordinator's event loop: it feeds events to the state machine ([`LeaderCore`]) and performs the I/O that this requests.
pub struct LeaderLoop {
    core: LeaderCore,
    log: Box<dyn TypedDecisionLog>,
    mailbox: mpsc::Receiver<LeaderMessage>,
    results: (mpsc::Sender<LeaderEvent>, mpsc::Receiver<LeaderEvent>),
    sessions: HashMap<SessionId, mpsc::Sender<CoordinatorMessage>>,
    replies: HashMap<RequestId, PendingCall>,
    requests: u64,
    unproposed: VecDeque<Box<DecisionEntry>>,
    stores: Arc<CheckpointStores>,
    /// The new checkpoint directory of each job whose checkpoints were moved, until the replicated log has recorded the move.
    moved: HashMap<JobId, String>,
    options: LeaderOptions,
    applied: u64,
    compacted: u64,
    /// Set only under `efctl run`: its single job, and the channel that publishes the job's progress.
    watched: Option<(JobId, watch::Sender<JobProgress>)>,
    /// The audit log, which records changes with their authors.
    audit: Option<SharedAuditLog>,
    planner: PlannerBackend,
    /// The Raft term in which this process is the leader.
    term: Option<u64>,
    confirmations: replication::Confirmations,
    view: Option<watch::Sender<ReplicaView>>,
}

impl LeaderLoop {
    pub fn new(
        log: impl DecisionLog + 'static,
        outputs: mpsc::Receiver<LogOutput>,
        options: LeaderOptions,
    ) -> (LeaderLoop, LeaderHandle) {
        LeaderLoop::over(Box::new(JsonDecisionLog { log, outputs, lead_bytes: 0 }), options)
    }

    pub(super) fn over(log: Box<dyn TypedDecisionLog>, options: LeaderOptions) -> (LeaderLoop, LeaderHandle) {
        let (messages, mailbox) = mpsc::channel(MAILBOX);
        let core = LeaderCore::new(options.config.clone(), SmallRng::seed_from_u64(options.seed), (options.clock)());
        let leader = LeaderLoop {
            core,
            log,
            mailbox,
            results: mpsc::channel(RESULTS),
            sessions: HashMap::new(),
            replies: HashMap::new(),
            requests: 0,
            unproposed: VecDeque::new(),
            stores: Arc::new(CheckpointStores::new(options.nonce)),
            moved: HashMap::new(),
            options,
            applied: 0,
            compacted: 0,
            watched: None,
            audit: None,
            planner: PlannerBackend::Here,
            term: None,
            confirmations: Default::default(),
            view: None,
        };
        (leader, LeaderHandle::new(messages))
    }

    pub fn record_in(&mut self, audit: SharedAuditLog) {
        self.audit = Some(audit);
    }

    fn audit(&self) -> Option<MutexGuard<'_, AuditLog>> {
        self.audit.as_ref().filter(|_| CLUSTER).map(|audit| audit.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub fn plan_with(&mut self, planner: PlannerBackend) {
        self.planner = planner;
    }

    /// Sets up a single-job process: returns a receiver of the job's progress, and makes the leader delete unretained
    /// checkpoints at exit.
    pub(super) fn watch(&mut self, job: JobId, stores: CheckpointStores) -> watch::Receiver<JobProgress> {
        let (sender, progress) = watch::channel(JobProgress::default());
        self.watched = Some((job, sender));
        self.stores = Arc::new(stores);
        progress
    }

    /// Runs the event loop until `stop` resolves or the decision log fails.
    pub async fn run(mut self, stop: impl Future<Output = ()>) -> Result<(), Error> {
        let mut stop = std::pin::pin!(stop);
        let mut tick = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        loop {
            let event = tokio::select! {
                () = &mut stop => break,
                output = std::future::poll_fn(|context| self.log.poll(context)) => match output {
                    Some(output) => self.output(output?).map(|()| None)?,
                    None => return Err(Error::new(ErrorCode::Internal, "the thread of the coordinator's decision log has ended")),
                },
                Some(event) = self.results.1.recv() => Some(event),
                Some(message) = self.mailbox.recv(), if !self.confirmations.is_full() => Some(self.message(message)),
                () = &mut tick => Some(LeaderEvent::Tick),
            };

            let has_ticked = matches!(event, Some(LeaderEvent::Tick));
            match event {
                Some(request @ LeaderEvent::Request { .. }) if CLUSTER => self.admit(request, (self.options.clock)()),
                Some(LeaderEvent::Tick) if CLUSTER => {
                    self.replies.retain(|_, call| !(call.is_planned && call.reply.is_closed()));
                    self.confirm((self.options.clock)());
                    self.step(LeaderEvent::Tick);
                }
                // Aborting the checkpoint would make sinks discard rows that the restored cluster may have to commit.
                Some(LeaderEvent::Stored { result: Err(error), .. }) if error.kind == Some(ErrorKind::Expelled) => {
                    return Err(error);
                }
                Some(event) => self.step(event),
                None => {}
            }

            let due = Instant::now() + self.tick_interval();
            if has_ticked || due < tick.deadline() {
                tick.as_mut().reset(due);
            }
        }

        if self.core.supports(1) {
            // After a downgrade, the older version may not know the commands in the log.
            self.compact(self.applied);
        }

        if let Some((job, _)) = &self.watched
            && tokio::time::timeout(LAST_SWEEP, self.sweep_last(job)).await.is_err()
        {
            tracing::warn!("old checkpoints are not cleaned up yet: the state store takes too long");
        }
        Ok(())
    }

    /// Only `efctl run` and standalone binaries, which may run on a battery, tick less often while their jobs just run.
    fn tick_interval(&self) -> Duration {
        let may_sleep = self.watched.is_some() || !CLUSTER;
        Duration::from_millis(if may_sleep { self.core.tick_interval_ms((self.options.clock)()) } else { TICK_MS })
    }

    async fn sweep_last(&self, job: &JobId) {
        let retained = self.core.retained(job);
        while let (Ok(place), last @ Some(_)) = (self.place(job), retained.last().copied()) {
            match self.stores.sweep(job, place, &retained, last).await {
                // An earlier garbage collection is still running. Wait and retry, because it does not cover the job's
                // last checkpoints.
                Err(error) if error.code == ErrorCode::Conflict => tokio::time::sleep(SWEEP_PAUSE).await,
                Err(error) => return tracing::warn!(%error, "old checkpoints are not cleaned up yet"),
                Ok(_) => return,
            }
        }
    }

    fn step(&mut self, event: LeaderEvent) {
        self.hand_over();
        let now = (self.options.clock)();
        let request = event.request();
        let caller = request.and_then(|id| self.replies.get(&id)).map(|waiting| waiting.caller.clone());
        let effects = match &caller {
            Some(caller) => self.core.step_for(caller, event, now),
            None => self.core.step(event, now),
        };
        let has_effect =
            |effect: &LeaderEffect| matches!(effect, LeaderEffect::Propose { .. } | LeaderEffect::Dispose { .. });
        if let Some(call) = request.and_then(|id| self.replies.get_mut(&id)) {
            call.may_have_effect |= effects.iter().any(has_effect);
        }

        for effect in effects {
            self.execute(effect, caller.as_deref().map(|caller| (caller, now)));
        }

        if let Some((job, progress)) = &self.watched {
            let now = self.core.progress(job);
            progress.send_if_modified(|known| std::mem::replace(known, now.clone()) != now);
        }
    }

    fn output(&mut self, output: DecisionLogOutput) -> Result<(), Error> {
        match output {
            LogOutput::Leader { term } => {
                tracing::info!(term, "this coordinator leads");
                self.term = Some(term);
                self.find_moved();
                self.step(LeaderEvent::Leader { term });
                for (job, state) in self.moved.clone() {
                    self.step(LeaderEvent::Moved { job, state });
                }
            }
            LogOutput::Follower { .. } | LogOutput::Confirmed { .. } | LogOutput::SnapshotWanted { .. } if !CLUSTER => {
            }
            LogOutput::Follower { .. } => self.step_down(),
            LogOutput::Confirmed { round } => {
                self.confirmed(round);
                return Ok(());
            }
            LogOutput::SnapshotWanted { index } => {
                self.applied = index;
                self.compact(index);
            }
            LogOutput::Restored { index, data } => {
                (self.applied, self.compacted) = (index, index);
                if let Some(mut audit) = self.audit().filter(|_| data.group.members.len() > 1) {
                    audit.expect_lines(&data.audit);
                }
                self.step(LeaderEvent::Restored(data));
            }
            LogOutput::Full(is_full) => self.step(LeaderEvent::Full(is_full)),
            LogOutput::Applied { index, data: entry, .. } => {
                let is_routine = replication::is_routine(&entry.command);
                self.apply(index, *entry)?;
                if is_routine {
                    return Ok(());
                }
            }
        }

        if CLUSTER {
            self.publish_view();
        }
        Ok(())
    }

    fn apply(&mut self, index: u64, entry: DecisionEntry) -> Result<(), Error> {
        let needed = entry.command.feature_level();
        if CLUSTER && needed > self.options.config.feature_level {
            return Err(unknown_entry(index, &format_args!("it needs feature level {needed}")));
        }

        self.applied = index;
        if let Some(author) = entry.author.as_ref().filter(|_| Feature::Site.is_built()) {
            let line = self.core.record(index, author, &entry.command);
            if CLUSTER && entry.by == self.options.nonce && !author.call.is_empty() {
                let (what, on) = audit::subject(&line);
                let request = author.call.split('/').next();
                tracing::info!(request, who = author.name, what, on, "a change is recorded in the audit log");
            }
            if let Some(Err(error)) = self.audit().map(|mut audit| audit.write(index, &line)) {
                tracing::warn!(%error, "cannot write the audit log yet");
            }
        }

        if let Some(answer) = entry.answer.filter(|_| CLUSTER) {
            self.core.remember(answer, &entry.command);
        }

        let id = if entry.by == self.options.nonce { entry.id } else { 0 };
        self.step(LeaderEvent::Applied { id: ProposalId(id), command: entry.command });
        if self.applied - self.compacted >= COMPACT_ENTRIES && self.log.has_outgrown_snapshot() {
            self.compact(index);
        }
        Ok(())
    }

    /// Replaces the log's entries with a snapshot, unless the audit log still depends on them.
    fn compact(&mut self, index: u64) {
        if self.audit().is_none_or(|mut audit| audit.sync().is_ok()) {
            self.log.compact(index, self.core.meta());
            self.compacted = index;
        }
    }

    fn message(&mut self, message: LeaderMessage) -> LeaderEvent {
        match message {
            LeaderMessage::Request { request, caller, reply } => {
                self.requests += 1;
                let id = RequestId(self.requests);
                self.replies.insert(id, PendingCall { caller, reply, may_have_effect: false, is_planned: false });
                LeaderEvent::Request { id, request }
            }
            LeaderMessage::Connected { session, hello, orders } => {
                self.sessions.insert(session, orders);
                LeaderEvent::Connected { session, hello }
            }
            LeaderMessage::Report { worker, session, report } => LeaderEvent::Report { worker, session, report },
            LeaderMessage::Disconnected { worker, session } => {
                self.sessions.remove(&session);
                LeaderEvent::Disconnected { worker, session }
            }
        }
    }

    /// Executes an effect. `cause` is the caller whose request has caused it, and the time of that.
    fn execute(&mut self, effect: LeaderEffect, cause: Option<(&ApiCaller, u64)>) {
        match effect {
            LeaderEffect::Propose { id, command } => self.propose(id, command, cause),
            LeaderEffect::Send { worker, session, order } => {
                let taken = self.sessions.get(&session).map(|orders| orders.try_send(order));
                if let Some(Err(error)) = taken {
                    tracing::warn!(%worker, %error, "a command could not be sent to a worker; the stream is closed");
                    self.sessions.remove(&session);
                }
            }
            LeaderEffect::Close { session } => drop(self.sessions.remove(&session)),
            LeaderEffect::Tell { link, told } => link.tell(told),
            LeaderEffect::Reply { id, result } => {
                if let Some(waiting) = self.replies.remove(&id) {
                    // The caller may have disconnected.
                    let _ = waiting.reply.send(result);
                }
            }
            LeaderEffect::Put { job, manifest } => {
                let stores = self.stores.clone();
                let place = self.place(&job);
                let linger = self.options.config.reuse_epoch;
                self.beside(async move {
                    let epoch = manifest.epoch;
                    let result = async { stores.put(place?, &manifest).await }.await;
                    if linger {
                        // For the test that injects the `reuse_epoch` bug: pause between writing a checkpoint manifest
                        // and recording it in the replicated log, so that the test's crashes hit this gap often enough.
                        tokio::time::sleep(std::time::Duration::from_millis(30)).await;
                    }
                    LeaderEvent::Stored { job, epoch, result }
                });
            }
            LeaderEffect::Load { job, epoch } => {
                let stores = self.stores.clone();
                let place = self.place(&job);
                self.beside(async move {
                    let result = async { stores.manifest(&job, place?, epoch).await.map(Arc::new) }.await;
                    LeaderEvent::Loaded { job, epoch, result }
                });
            }
            LeaderEffect::Abandon { .. } if !CLUSTER => {}
            LeaderEffect::Abandon { job, recorded, upto } => {
                let stores = self.stores.clone();
                let place = self.place(&job);
                self.beside(async move {
                    let result = async { stores.abandon_manifests(&job, place?, recorded, upto).await }.await;
                    LeaderEvent::Abandoned { job, upto, result }
                });
            }
            LeaderEffect::Sweep { job, kept, last_completed } => {
                let stores = self.stores.clone();
                let place = self.place(&job);
                self.beside(async move {
                    let result = async { stores.sweep(&job, place?, &kept, last_completed).await }.await;
                    if let Err(error) = &result {
                        tracing::warn!(job = %job, %error, "old checkpoints are not cleaned up yet");
                    }
                    LeaderEvent::Swept { job, result }
                });
            }
            LeaderEffect::Copy { .. }
            | LeaderEffect::Dispose { .. }
            | LeaderEffect::Plan { .. }
            | LeaderEffect::Replan { .. }
            | LeaderEffect::Replace { .. }
            | LeaderEffect::Explain { .. }
            | LeaderEffect::Describe { .. }
                if !Feature::Site.is_built() =>
            {
                unreachable!("this build has no site support, so no request can cause this effect")
            }
            LeaderEffect::Copy { savepoint, job, epoch, path } => {
                let stores = self.stores.clone();
                let place = self.place(&job);
                let about = self.core.meta().jobs.get(&job).map(|meta| SavepointMetadata {
                    job_name: meta.name.clone(),
                    sql: meta.sql.clone(),
                    created_at_ms: self.core.meta().savepoints.get(&savepoint).map_or(0, |s| s.created_at_ms),
                });
                self.beside(async move {
                    let result = async { stores.copy_savepoint(&job, place?, epoch, &path, about).await }.await;
                    LeaderEvent::Copied { savepoint, result }
                });
            }
            LeaderEffect::Dispose { id, savepoint, path } => {
                let stores = self.stores.clone();
                let job = self.core.meta().savepoints.get(&savepoint).map(|savepoint| savepoint.job.clone());
                let options = job.and_then(|job| self.place(&job).ok()).map(|place| place.options().clone());
                self.beside(async move {
                    let result = stores.dispose(&path, &options.unwrap_or_default()).await;
                    LeaderEvent::Disposed { id, savepoint, result }
                });
            }
            LeaderEffect::Plan { id, request, job, from, state, cut, owned } => {
                let stores = self.stores.clone();
                let now = (self.options.clock)();
                let Some(caller) = self.replies.get(&id).map(|waiting| waiting.caller.clone()) else { return };
                let saved = from.as_ref().and_then(|from| self.core.job_of(&request.from_savepoint, from)).cloned();
                let before = (self.division(cut), saved);
                let request = SubmitRequest { from_savepoint: from.unwrap_or_default(), ..request };
                let plan = background::submit(id, stores, request, job, state, now, caller, before);
                self.answer_or(id, async move {
                    let mut planned = plan.await?;
                    if let LeaderEvent::Planned { submitted, .. } = &mut planned {
                        submitted.owned = owned;
                    }
                    Ok(planned)
                });
            }
            LeaderEffect::Replan { id, job, request, cut } => match self.core.meta().jobs.get(&job).cloned() {
                Some(meta) => self.answer_or(id, async move { background::replan(id, meta, request, cut).await }),
                None => {
                    let result = Err(Error::new(ErrorCode::NotFound, "the job no longer exists"));
                    self.execute(LeaderEffect::Reply { id, result }, cause);
                }
            },
            LeaderEffect::Replace { id, job, request, manifest, cut } => {
                let stores = self.stores.clone();
                let place = self.place(&job);
                let division = self.division(cut);
                let meta = self.core.meta().jobs.get(&job).cloned();
                self.answer_or(id, async move {
                    let meta = meta.ok_or_else(|| Error::new(ErrorCode::NotFound, "the job no longer exists"))?;
                    background::replace(id, stores, place?, meta, request, manifest, division).await
                });
            }
            LeaderEffect::Explain { id, request, cut } => {
                let division = self.division(cut);
                self.answer(id, async move { background::explain(request, division).await });
            }
            LeaderEffect::Describe { id, place } => {
                let stores = self.stores.clone();
                let job = match &place {
                    super::core::DescribeTarget::Checkpoint(_, job) => Some(self.place(job)),
                    super::core::DescribeTarget::Savepoint(..) => None,
                };
                let caller = self.replies.get(&id).map(|waiting| waiting.caller.clone());
                let seen = |name: &str| caller.as_ref().is_some_and(|caller| caller.sees(name));
                let jobs = self.core.meta().jobs.iter().filter(|(_, job)| seen(&job.name));
                let names = jobs.map(|(id, job)| (id.clone(), job.name.clone())).collect();
                self.answer(id, async move { background::describe(stores, place, job, names).await });
            }
        }
    }

    fn division(&self, cut: Option<JobPartSpec>) -> Option<TierSplitContext> {
        let meta = self.core.meta();
        let before = |cut: &JobPartSpec| meta.held(&JobId(cut.job.clone())).cloned();
        let planner = self.planner.clone();
        cut.map(|cut| TierSplitContext { before: before(&cut), sites: self.core.known_sites(), cut, planner })
    }

    /// The location of a job's checkpoints, with the options to open it.
    fn place(&self, job: &JobId) -> Result<CheckpointLocation, Error> {
        let meta = self.core.meta().jobs.get(job);
        let meta = meta.ok_or_else(|| Error::new(ErrorCode::NotFound, format!("there is no job `{job}`")))?;
        CheckpointLocation::of(self.moved.get(job).unwrap_or(&meta.state_root), &meta.plan)
    }

    /// Detects jobs whose checkpoints are now in the directory given by `--state`, because they were moved or the whole
    /// data directory was copied. All other jobs keep their old checkpoint location.
    fn find_moved(&mut self) {
        self.moved.clear();
        // Several coordinators share one `--state`. One that is started with another must not move the jobs.
        if self.core.meta().group.members.len() > 1 {
            return;
        }

        let state = &self.options.config.state;
        let elsewhere = self.core.meta().jobs.values().filter(|job| job.state_root != *state);
        for job in elsewhere {
            let Some(newest) = job.newest() else { continue };
            let (Ok(then), Ok(now)) =
                (CheckpointLocation::of(&job.state_root, &job.plan), CheckpointLocation::of(state, &job.plan))
            else {
                continue;
            };
            if then.moves_to(&now, &job.id, newest.epoch) {
                self.moved.insert(job.id.clone(), state.clone());
            } else if then.may_hold(&job.id) {
                tracing::info!(job = %job.id, state = %job.state_root, "the job keeps its checkpoints in their existing directory");
            }
        }
    }

    fn propose(&mut self, id: ProposalId, command: MetaCommand, cause: Option<(&ApiCaller, u64)>) {
        // A site or worker connecting or disconnecting is not a change by a user, so it is not audited.
        let is_audited = match &command {
            MetaCommand::Site { .. } | MetaCommand::TermsAbove(_) | MetaCommand::WorkerTiers(_) => false,
            MetaCommand::Group(change) => !change.is_routine(),
            MetaCommand::Fleet(change) => !matches!(**change, FleetChange::AdvanceUpgrade(_)),
            _ => true,
        };

        let author = cause.filter(|_| is_audited).map(|(caller, at_ms)| {
            author_of(&AuditAuthor { name: caller.name.clone(), call: caller.call.clone(), at_ms }, &command)
        });
        let key =
            cause.map(|(caller, _)| &caller.idempotency_key).filter(|key| self.core.supports(1) && !key.is_empty());
        let answer = key.and_then(|key| answers::store(key, self.core.response_to(id)?));
        let entry = DecisionEntry { id: id.0, by: self.options.nonce, author, command, answer };
        self.unproposed.push_back(Box::new(entry));
        self.hand_over();
    }

    /// Passes queued commands to the replicated log in order; those that it cannot accept yet stay queued. The queue
    /// stays bounded while the disk stalls, because no reply, checkpoint or deployment proceeds before its command is
    /// committed.
    fn hand_over(&mut self) {
        while let Some(entry) = self.unproposed.pop_front() {
            if let Err(entry) = self.log.propose(self.term.unwrap_or(0), entry) {
                return self.unproposed.push_front(entry);
            }
        }
    }

    /// Runs `work` in a background task and feeds its result back to the loop as an event.
    fn beside(&self, work: impl Future<Output = LeaderEvent> + Send + 'static) {
        let results = self.results.0.clone();
        tokio::spawn(async move {
            // A send error means that the loop has ended and the process is exiting.
            let _ = results.send(work.await).await;
        });
    }

    /// Runs `work` in a background task. On success its event goes to the leader's event loop; an error goes to the API caller.
    fn answer_or(&mut self, id: RequestId, work: impl Future<Output = Result<LeaderEvent, Error>> + Send + 'static) {
        let results = self.results.0.clone();
        let (reply, answer) = oneshot::channel();
        if id == RequestId::INTERNAL {
            tokio::spawn(async move {
                match work.await {
                    // A send error means that the loop has ended and the process is exiting.
                    Ok(event) => drop(results.send(event).await),
                    Err(error) => {
                        tracing::warn!(%error, "cannot replan a job for the autoscaler, or for a site that has connected")
                    }
                }
            });
            return;
        }

        let Some(waiting) = self.replies.get_mut(&id) else { return };
        let caller = std::mem::replace(&mut waiting.reply, reply);
        waiting.is_planned = true;
        tokio::spawn(async move {
            match work.await {
                Ok(event) => {
                    let _ = results.send(event).await;
                    let _ = match answer.await {
                        Ok(result) => caller.send(result),
                        Err(_) => {
                            caller.send(Err(Error::new(ErrorCode::Unavailable, "the coordinator is shutting down")))
                        }
                    };
                }
                Err(error) => drop(caller.send(Err(error))),
            }
        });
    }

    /// Runs `work` in a background task and sends its result to the caller.
    fn answer(&mut self, id: RequestId, work: impl Future<Output = Result<LeaderResponse, Error>> + Send + 'static) {
        let Some(waiting) = self.replies.remove(&id) else { return };
        tokio::spawn(async move {
            let _ = waiting.reply.send(work.await);
        });
    }
}

/// Returns the author to record in the audit log. Replacing a job's SQL and rescaling it share one command, so a
/// replacement is marked by appending `/replace` to the author's request id. Older versions copy that id unchanged, so
/// they regenerate the same audit lines.
fn author_of(author: &AuditAuthor, command: &MetaCommand) -> AuditAuthor {
    let mut author = author.clone();
    if let MetaCommand::Rescale { text: Some(_), .. } = command {
        author.call.push_str("/replace");
    }
    author
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::AuditChainHead;
    use crate::meta::JobRevision;
    use std::collections::BTreeMap;

    #[test]
    fn audit_log_distinguishes_replace_from_rescale() {
        let author = AuditAuthor { name: "anna".into(), call: "3f".into(), at_ms: 1 };
        for (text, call) in [(None, "3f"), (Some(Box::<JobRevision>::default()), "3f/replace")] {
            let (job, regions, overrides) = (JobId("hot".into()), vec![], BTreeMap::new());
            let (plan, message) = (vec![], String::new());
            let command =
                MetaCommand::Rescale { job, at_ms: 1, plan, parallelism: None, overrides, text, regions, message };
            let line = AuditChainHead::default().extend(1, &author_of(&author, &command), &command);
            assert!(line.contains(&format!("\"call\":\"{call}\",\"what\":\"rescale\"")), "{line}");
        }
    }
}
