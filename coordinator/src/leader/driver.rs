//! The leader's event loop: feeds events one at a time into [`LeaderCore`], and executes its effects on the decision
//! log, the workers, the store and the callers. Slow work runs in background tasks and returns its result as an event.

mod answers;
mod checkpoint_dirs;
mod effects;
mod log;
mod replication;

pub use replication::ReplicaView;

use super::core::{JobProgress, LeaderConfig, LeaderCore, LeaderEffect, LeaderEvent, RequestId, TICK_MS};
use super::decisions::{DecisionEntry, JsonDecisionLog, TypedDecisionLog};
use super::mailbox::{LeaderHandle, LeaderMessage, LeaderResponse, SessionId};
use super::planning::PlannerBackend;
use super::stores::CheckpointStores;
use crate::access::ApiCaller;
use crate::audit::SharedAuditLog;
use crate::log::{DecisionLog, LogOutput};
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::features::CLUSTER;
use ef_proto::ids::JobId;
use ef_proto::rpc::CoordinatorMessage;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// Capacity of the mailbox. A worker sends a few messages per second; a full mailbox backpressures streams and callers.
const MAILBOX: usize = 8192;

/// Capacity of the queue through which background tasks return their results to the leader's event loop. Few such tasks
/// run at a time.
const RESULTS: usize = 1024;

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
}
