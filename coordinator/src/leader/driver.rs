//! The leader's event loop: feeds events one at a time into [`LeaderCore`], and executes its effects on the decision
//! log, the workers, the store and the callers. Slow work runs in background tasks and returns its result as an event.
//!
//! The decision log makes each change of the cluster's metadata durable before it takes effect. The same loop runs in a
//! cluster, under `efctl run` (one job in one process), and on devices. The build constant `CLUSTER` is false for
//! devices, which removes the code that coordinates with peers.

mod answers;
mod auditing;
mod checkpoint_dirs;
mod effects;
mod log;
mod replication;
mod request_tasks;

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
const MAILBOX_CAPACITY: usize = 8192;

/// Capacity of the queue through which background tasks return their results to the leader's event loop. Few such tasks
/// run at a time.
const RESULTS_CAPACITY: usize = 1024;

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
const EXIT_COLLECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// An API request that the leader has not answered yet.
struct PendingCall {
    caller: Arc<ApiCaller>,
    reply: oneshot::Sender<Result<LeaderResponse, Error>>,
    /// The request has caused a proposal or a deletion, so its outcome is unknown if leadership is lost now.
    may_have_effect: bool,
    /// A background task plans the request, and answers the caller itself if that fails.
    has_planning_task: bool,
}

/// The caller whose request has caused an effect, and the time of that.
struct EffectCause<'a> {
    caller: &'a ApiCaller,
    at_ms: u64,
}

/// The coordinator's event loop: it feeds events to the state machine ([`LeaderCore`]) and performs its I/O.
pub struct LeaderLoop {
    core: LeaderCore,
    log: Box<dyn TypedDecisionLog>,
    mailbox: mpsc::Receiver<LeaderMessage>,
    /// The queue through which background tasks return their results.
    result_sender: mpsc::Sender<LeaderEvent>,
    result_receiver: mpsc::Receiver<LeaderEvent>,
    /// The command stream of each connected worker.
    sessions: HashMap<SessionId, mpsc::Sender<CoordinatorMessage>>,
    pending_calls: HashMap<RequestId, PendingCall>,
    last_request_id: u64,
    /// Entries that the log could not accept yet, in order.
    unproposed: VecDeque<Box<DecisionEntry>>,
    stores: Arc<CheckpointStores>,
    /// The new checkpoint directory of each job whose checkpoints were moved, until the log has recorded the move.
    moved_state_roots: HashMap<JobId, String>,
    options: LeaderOptions,
    /// The index of the last log entry that was applied.
    applied_index: u64,
    /// The index of the last log entry that the latest snapshot covers.
    compacted_index: u64,
    /// Set only under `efctl run`: its single job, and the channel that publishes the job's progress.
    single_job: Option<(JobId, watch::Sender<JobProgress>)>,
    /// The audit log, which records changes with their authors.
    audit: Option<SharedAuditLog>,
    planner: PlannerBackend,
    /// The Raft term in which this process is the leader.
    term: Option<u64>,
    /// The requests that wait until a majority of coordinators confirms that this process still leads.
    confirmations: replication::Confirmations,
    /// Publishes changes of leadership and membership to the rest of this process. None without subscribers.
    view: Option<watch::Sender<ReplicaView>>,
}

impl LeaderLoop {
    pub fn new(
        log: impl DecisionLog + 'static,
        outputs: mpsc::Receiver<LogOutput>,
        options: LeaderOptions,
    ) -> (LeaderLoop, LeaderHandle) {
        LeaderLoop::with_typed_log(Box::new(JsonDecisionLog { log, outputs, bytes_until_compaction: 0 }), options)
    }

    pub(super) fn with_typed_log(log: Box<dyn TypedDecisionLog>, options: LeaderOptions) -> (LeaderLoop, LeaderHandle) {
        let (messages, mailbox) = mpsc::channel(MAILBOX_CAPACITY);
        let (result_sender, result_receiver) = mpsc::channel(RESULTS_CAPACITY);
        let core = LeaderCore::new(options.config.clone(), SmallRng::seed_from_u64(options.seed), (options.clock)());

        let leader = LeaderLoop {
            core,
            log,
            mailbox,
            result_sender,
            result_receiver,
            sessions: HashMap::new(),
            pending_calls: HashMap::new(),
            last_request_id: 0,
            unproposed: VecDeque::new(),
            stores: Arc::new(CheckpointStores::new(options.nonce)),
            moved_state_roots: HashMap::new(),
            options,
            applied_index: 0,
            compacted_index: 0,
            single_job: None,
            audit: None,
            planner: PlannerBackend::Here,
            term: None,
            confirmations: Default::default(),
            view: None,
        };
        (leader, LeaderHandle::new(messages))
    }

    pub fn set_audit_log(&mut self, audit: SharedAuditLog) {
        self.audit = Some(audit);
    }

    pub fn set_planner(&mut self, planner: PlannerBackend) {
        self.planner = planner;
    }

    /// Sets up a single-job process: returns a receiver of the job's progress, and makes the leader delete unretained
    /// checkpoints at exit.
    pub(super) fn watch_single_job(&mut self, job: JobId, stores: CheckpointStores) -> watch::Receiver<JobProgress> {
        let (sender, progress) = watch::channel(JobProgress::default());
        self.single_job = Some((job, sender));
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
                output = std::future::poll_fn(|context| self.log.poll_output(context)) => {
                    let Some(output) = output else {
                        let message = "the thread of the coordinator's decision log has ended";
                        return Err(Error::new(ErrorCode::Internal, message));
                    };
                    self.handle_log_output(output?)?;
                    None
                }
                Some(event) = self.result_receiver.recv() => Some(event),
                Some(message) = self.mailbox.recv(), if !self.confirmations.is_full() => {
                    Some(self.convert_message_to_event(message))
                }
                () = &mut tick => Some(LeaderEvent::Tick),
            };

            let has_ticked = matches!(event, Some(LeaderEvent::Tick));
            if let Some(event) = event {
                self.handle_event(event)?;
            }

            // Other events may bring the next tick forward, but must never postpone it.
            let next_tick = Instant::now() + self.tick_interval();
            if has_ticked || next_tick < tick.deadline() {
                tick.as_mut().reset(next_tick);
            }
        }

        self.clean_up_before_exit().await;
        Ok(())
    }

    async fn clean_up_before_exit(&mut self) {
        if self.core.meta().group.is_replicated() {
            // Leave only a snapshot behind: after a downgrade, the older version may not know the commands in the log.
            self.compact_log(self.applied_index);
        }

        if let Some((job, _)) = &self.single_job
            && tokio::time::timeout(EXIT_COLLECTION_TIMEOUT, self.collect_garbage_at_exit(job)).await.is_err()
        {
            tracing::warn!("old checkpoints are not cleaned up yet: the state store takes too long");
        }
    }

    /// Passes an event to the state machine. In a cluster, a request first waits until leadership is confirmed. An
    /// error ends the loop.
    fn handle_event(&mut self, event: LeaderEvent) -> Result<(), Error> {
        match event {
            request @ LeaderEvent::Request { .. } if CLUSTER => {
                self.queue_request_until_confirmed(request, (self.options.clock)())
            }
            LeaderEvent::Tick if CLUSTER => {
                // Forget the calls whose planning has failed: the background task has answered them.
                self.pending_calls.retain(|_, call| !(call.has_planning_task && call.reply.is_closed()));
                self.advance_leadership_confirmation((self.options.clock)());
                self.step(LeaderEvent::Tick);
            }
            // Another cluster has been restored from the same store and has fenced this one out. Exit without aborting
            // the checkpoint, which would make sinks discard rows that the restored cluster may have to commit.
            LeaderEvent::ManifestWritten { result: Err(error), .. } if error.kind == Some(ErrorKind::Expelled) => {
                return Err(error);
            }
            event => self.step(event),
        }
        Ok(())
    }

    fn tick_interval(&self) -> Duration {
        // Each step offers the log the entries that it could not accept.
        let may_sleep = self.unproposed.is_empty();
        Duration::from_millis(if may_sleep { self.core.tick_interval_ms((self.options.clock)()) } else { TICK_MS })
    }

    /// Feeds one event to the state machine, and executes the effects that it returns.
    fn step(&mut self, event: LeaderEvent) {
        self.flush_proposals();

        let now = (self.options.clock)();
        let request_id = event.request_id();
        let caller = request_id.and_then(|id| self.find_caller(id));
        let effects = match &caller {
            Some(caller) => self.core.step_as_caller(caller, event, now),
            None => self.core.step(event, now),
        };

        if let Some(call) = request_id.and_then(|id| self.pending_calls.get_mut(&id)) {
            call.may_have_effect |= effects
                .iter()
                .any(|effect| matches!(effect, LeaderEffect::Propose { .. } | LeaderEffect::DeleteSavepoint { .. }));
        }

        let cause = caller.as_deref().map(|caller| EffectCause { caller, at_ms: now });
        for effect in effects {
            self.execute_effect(effect, cause.as_ref());
        }

        self.publish_job_progress();
    }

    fn find_caller(&self, request_id: RequestId) -> Option<Arc<ApiCaller>> {
        self.pending_calls.get(&request_id).map(|call| call.caller.clone())
    }

    fn publish_job_progress(&self) {
        let Some((job, sender)) = &self.single_job else { return };
        let progress = self.core.job_progress(job);
        sender.send_if_modified(|published| {
            let has_changed = *published != progress;
            *published = progress;
            has_changed
        });
    }

    /// Keeps the channels of a message, which the state machine must not hold, and returns the rest as an event.
    fn convert_message_to_event(&mut self, message: LeaderMessage) -> LeaderEvent {
        match message {
            LeaderMessage::Request { request, caller, reply } => {
                self.last_request_id += 1;
                let id = RequestId(self.last_request_id);
                self.pending_calls
                    .insert(id, PendingCall { caller, reply, may_have_effect: false, has_planning_task: false });
                LeaderEvent::Request { id, request }
            }
            LeaderMessage::Connected { session, hello, orders: command_sender } => {
                self.sessions.insert(session, command_sender);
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
