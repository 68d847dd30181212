//! A worker's session with the coordinator, as a pure state machine that the main loop (`host`) steps: no clock, no
//! I/O. A deployment is one run (incarnation) of a job region's tasks, and its agent controls them.
//!
//! Guarantees:
//! - A command with an older term than the highest seen, or for an older incarnation of a region than the current one,
//!   has no effect. A command with a new term has no effect until the term is persisted.
//! - Events are retained as state until the coordinator no longer needs them. Reports are pulled from that state
//!   ([`CoordinatorSession::take_next_report`]) and all are resent on every new stream, so neither a lost nor a stuck
//!   stream loses an ack. Memory is thus bounded by the tracked deployments. Only the `Stopped` of an untracked
//!   deployment is not retained; the coordinator asks for it again.
//! - A region has one agent. A higher incarnation first cancels the older one. It starts when all cancelled tasks of
//!   the job have exited, or after [`TASK_EXIT_TIMEOUT_MS`], because a task that hangs in a system call may never exit.
//! - A deployment is forgotten only once it was cancelled and its tasks have exited: a failure is resent until the
//!   coordinator has cancelled the deployment.
//! - A draining worker shuts down as soon as it has no deployments, or nothing can move them: the coordinator is
//!   unreachable or too old, or the time is up.
//!
//! A *region* is an independently deployed part of a job, and a *term* is the number of a leader election among the
//! coordinators. A worker is *draining* while it waits for its tasks to be moved before it exits.

mod deployment;
mod lifecycle;
mod reports;
#[cfg(test)]
mod tests;

use deployment::TrackedDeployment;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{DeploymentId, Epoch, JobId, SubtaskId};
use ef_proto::rpc::{
    self, AgentCommand, CoordinatorMessage, CoordinatorMessageBody, DeployRequest, PrefetchRequest, WorkerHello,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How long tasks may take to exit after they are cancelled.
pub const TASK_EXIT_TIMEOUT_MS: u64 = 1_000;

/// An input to the state machine of the worker's coordinator protocol: a connection event, a command, a report from a
/// job's tasks, or a timer.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A stream to the coordinator was opened. The first report to send on it is the `WorkerHello`.
    Connected,
    Disconnected,
    Message(CoordinatorMessage),
    /// The coordinator's election term has been written to disk, as `Action::PersistTerm` requested.
    TermPersisted,
    Agent {
        deployment: DeploymentId,
        event: rpc::DeploymentReport,
    },
    /// The controller (agent) of a job's tasks ended without reporting `Stopped`, which is a bug.
    AgentLost(DeploymentId),
    /// The download that `Action::Prefetch` requested has ended.
    Prefetched {
        job: JobId,
        epoch: Epoch,
    },
    /// The process is to exit within this time. The coordinator is asked to move the tasks first.
    Drain {
        within_ms: u64,
    },
    /// The process is shutting down: all tasks are cancelled and further commands are ignored.
    Shutdown,
    /// Timer event; must be delivered at [`CoordinatorSession::next_tick_ms`].
    Tick,
}

/// An I/O action that the state machine of the worker's coordinator protocol asks the main loop to carry out.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Write the coordinator's election term to disk, then respond with `Event::TermPersisted`, or
    /// `Event::Disconnected` if that fails.
    PersistTerm(u64),
    /// The coordinator has accepted this worker.
    Welcomed {
        heartbeat_interval_ms: u64,
    },
    /// Pass on what the coordinator knows about edge sites: which were deleted, and whether any is connected.
    Sites {
        deleted: Vec<String>,
        connected: bool,
    },
    /// Pass on what users have chosen for the held rows of restored sites.
    ChooseHeldRows(Vec<String>),
    /// Delete the connector data of these jobs: they have no tasks on this worker and will never resume.
    DeleteJobs(Vec<String>),
    /// Close the stream to the coordinator and reconnect.
    Hangup(String),
    StartAgent {
        deployment: DeploymentId,
        deploy: Box<DeployRequest>,
    },
    Command {
        deployment: DeploymentId,
        command: AgentCommand,
    },
    /// Download these state files in the background, then respond with `Event::Prefetched`.
    Prefetch(Box<PrefetchRequest>),
    /// Drop the controller (agent) of a job's tasks, which have all exited.
    DropAgent(DeploymentId),
    /// Log a warning.
    Warn {
        job: Option<JobId>,
        message: String,
    },
}

/// A report that is queued for the coordinator. It only identifies the report, whose content is looked up when it is
/// sent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum QueuedReport {
    Running(DeploymentId),
    Ended(DeploymentId, SubtaskId),
    Committed(DeploymentId, SubtaskId),
    /// A subtask's ack or decline of a checkpoint.
    CheckpointResponse(DeploymentId, Epoch, SubtaskId),
    Failed(DeploymentId),
    Stopped(DeploymentId),
    CheckpointWanted(DeploymentId),
    Prepared(DeploymentId),
    /// Neither of these is resent on a new stream: a prefetch is optional, and a draining worker does not reconnect.
    Prefetched(JobId, Epoch),
    ShuttingDown {
        within_ms: u64,
    },
}

/// The progress of the handshake on the worker's stream to the coordinator.
#[derive(Clone, Copy, Debug, PartialEq)]
enum HandshakeState {
    Down,
    /// The `WorkerHello` has not been sent yet.
    Open,
    /// The `WorkerHello` was sent; nothing else is sent before the `Welcome`.
    HelloSent,
    Welcomed,
}

/// The worker's side of its protocol with the coordinator, as a state machine without I/O.
#[derive(Clone, Debug)]
pub struct CoordinatorSession {
    /// The message with which the worker registers at the coordinator. Its fields for the election term and the running
    /// jobs are filled in when it is sent.
    identity: WorkerHello,
    /// The highest leader election term that this worker has seen and persisted.
    term: u64,
    handshake: HandshakeState,
    /// A command from a coordinator with a new election term. It is held back until that term is persisted.
    message_awaiting_term: Option<CoordinatorMessage>,
    deployments: BTreeMap<DeploymentId, TrackedDeployment>,
    outbox: VecDeque<QueuedReport>,
    /// The contents of `outbox` as a set, so that no report is queued twice.
    reports_in_outbox: BTreeSet<QueuedReport>,
    /// Whether the coordinator moves the tasks of a worker that is shutting down.
    coordinator_supports_drain: bool,
    omittable_heartbeats: u32,
    /// The earliest time by which cancelled tasks should have exited.
    exit_deadline_ms: Option<u64>,
    /// While the worker is draining: when it shuts down at the latest.
    drain_deadline_ms: Option<u64>,
    is_shut_down: bool,
    /// The names of the deleted edge sites.
    deleted_sites: Vec<String>,
    is_any_site_connected: bool,
}

impl CoordinatorSession {
    /// Creates the state machine. `identity` must contain the highest election term that the worker has persisted.
    pub fn new(identity: WorkerHello) -> CoordinatorSession {
        CoordinatorSession {
            term: identity.term,
            identity,
            handshake: HandshakeState::Down,
            message_awaiting_term: None,
            deployments: BTreeMap::new(),
            outbox: VecDeque::new(),
            reports_in_outbox: BTreeSet::new(),
            coordinator_supports_drain: false,
            omittable_heartbeats: 0,
            exit_deadline_ms: None,
            drain_deadline_ms: None,
            is_shut_down: false,
            deleted_sites: Vec::new(),
            is_any_site_connected: false,
        }
    }

    /// Processes one event. The returned actions must be executed in order.
    pub fn step(&mut self, event: Event, now_ms: u64) -> Vec<Action> {
        let may_stop_tasks = !is_checkpoint_progress(&event) || self.drain_deadline_ms.is_some();
        let mut actions = Vec::new();
        match event {
            Event::Connected => self.reset_stream_state(HandshakeState::Open),
            Event::Disconnected => self.reset_stream_state(HandshakeState::Down),
            // Ignore late commands from a closed stream: the coordinator resends them on the next stream.
            Event::Message(_) if self.handshake == HandshakeState::Down || self.is_shut_down => {}
            Event::Message(message) => self.check_term_and_handle_message(message, now_ms, &mut actions),
            Event::TermPersisted => {
                // Execute the command that waited for its term to be persisted, unless it was discarded because the
                // stream broke meanwhile.
                if let Some(message) = self.message_awaiting_term.take() {
                    self.term = message.term;
                    self.execute_message(message.body, now_ms, &mut actions);
                }
            }
            Event::Agent { deployment, event } => self.handle_agent_report(&deployment, event, now_ms, &mut actions),
            Event::AgentLost(deployment) => self.handle_lost_agent(&deployment, now_ms, &mut actions),
            Event::Prefetched { job, epoch } => self.queue_report(QueuedReport::Prefetched(job, epoch)),
            Event::Drain { within_ms } => {
                self.drain_deadline_ms = Some(now_ms.saturating_add(within_ms));
                if self.coordinator_supports_drain && within_ms > 0 {
                    self.queue_report(QueuedReport::ShuttingDown { within_ms });
                }
            }
            Event::Shutdown => self.shut_down(now_ms, &mut actions),
            Event::Tick => self.handle_overdue_task_exits(now_ms, &mut actions),
        }

        // Any event may end a drain: all tasks have moved, they cannot be moved, or the time is up.
        let can_move_tasks = self.coordinator_supports_drain && self.handshake == HandshakeState::Welcomed;
        if let Some(deadline_ms) = self.drain_deadline_ms
            && (self.deployments.is_empty() || !can_move_tasks || now_ms >= deadline_ms)
        {
            self.shut_down(now_ms, &mut actions);
        }

        if may_stop_tasks {
            self.exit_deadline_ms = self.deployments.values().filter_map(TrackedDeployment::exit_deadline_ms).min();
        }
        actions
    }

    /// For how many heartbeats in a row the coordinator lets this worker omit an idle deployment.
    pub fn omittable_heartbeats(&self) -> u32 {
        self.omittable_heartbeats
    }

    /// Whether all tasks have been cancelled for good. The process may exit once they have stopped.
    pub fn is_shut_down(&self) -> bool {
        self.is_shut_down
    }

    /// When a `Tick` is needed next.
    pub fn next_tick_ms(&self) -> Option<u64> {
        self.exit_deadline_ms.into_iter().chain(self.drain_deadline_ms).min()
    }

    /// The number of deployed jobs (or parts of jobs) whose tasks have not exited yet.
    pub fn count_live_agents(&self) -> usize {
        self.deployments.values().filter(|tracked| tracked.has_agent()).count()
    }

    fn reset_stream_state(&mut self, handshake: HandshakeState) {
        self.handshake = handshake;
        self.message_awaiting_term = None;
        self.outbox.clear();
        self.reports_in_outbox.clear();
    }

    fn check_term_and_handle_message(&mut self, message: CoordinatorMessage, now_ms: u64, actions: &mut Vec<Action>) {
        assert!(self.message_awaiting_term.is_none(), "the host persists a term before it accepts the next command");
        // A refusal counts whatever its term.
        if let CoordinatorMessageBody::Refused(error) = message.body {
            return self.handle_refusal(error, now_ms, actions);
        }

        if message.term < self.term {
            let reason = format!(
                "a command from coordinator term {} is refused, because this worker has seen the newer term {}",
                message.term, self.term
            );
            return actions.push(match message.body {
                CoordinatorMessageBody::Welcome { .. } => Action::Hangup(reason),
                CoordinatorMessageBody::Command { deployment, .. } => {
                    Action::Warn { job: Some(deployment.job), message: reason }
                }
                CoordinatorMessageBody::Prefetch(request) => Action::Warn { job: Some(request.job), message: reason },
                CoordinatorMessageBody::Refused(_) => unreachable!("handled above"),
            });
        }

        if message.term > self.term {
            actions.push(Action::PersistTerm(message.term));
            self.message_awaiting_term = Some(message);
            return;
        }
        self.execute_message(message.body, now_ms, actions);
    }

    /// Handles a refusal by the coordinator: closes the stream. If access was denied, the worker also cancels its
    /// tasks, which other workers take over.
    fn handle_refusal(&mut self, error: Error, now_ms: u64, actions: &mut Vec<Action>) {
        if error.code == ErrorCode::Denied {
            let deployments: Vec<DeploymentId> = self.deployments.keys().cloned().collect();
            for deployment in deployments {
                self.cancel_deployment(AgentCommand::Cancel, &deployment, now_ms, actions);
            }
        }
        actions.push(Action::Hangup(error.message));
    }

    fn execute_message(&mut self, body: CoordinatorMessageBody, now_ms: u64, actions: &mut Vec<Action>) {
        match body {
            CoordinatorMessageBody::Welcome {
                heartbeat_interval_ms,
                deleted_sites,
                mut ended_jobs,
                site_connected,
                drains,
                omittable_heartbeats,
                held_rows_choices,
                ..
            } => {
                self.coordinator_supports_drain = drains;
                self.omittable_heartbeats = omittable_heartbeats;
                self.handshake = HandshakeState::Welcomed;
                self.queue_all_reports();
                actions.push(Action::Welcomed { heartbeat_interval_ms });

                if self.deleted_sites != deleted_sites || self.is_any_site_connected != site_connected {
                    self.deleted_sites = deleted_sites.clone();
                    self.is_any_site_connected = site_connected;
                    actions.push(Action::Sites { deleted: deleted_sites, connected: site_connected });
                }
                if CLUSTER && !held_rows_choices.is_empty() {
                    actions.push(Action::ChooseHeldRows(held_rows_choices));
                }

                // Do not delete the data of jobs whose tasks are still stopping; the coordinator sends a separate `End`
                // command for them.
                ended_jobs.retain(|job| !self.deployments.keys().any(|id| id.job.0 == *job));
                if !ended_jobs.is_empty() {
                    actions.push(Action::DeleteJobs(ended_jobs));
                }
            }
            CoordinatorMessageBody::Refused(error) => self.handle_refusal(error, now_ms, actions),
            CoordinatorMessageBody::Prefetch(request) => actions.push(Action::Prefetch(request)),
            CoordinatorMessageBody::Command { deployment, command } => match command {
                AgentCommand::Deploy(deploy) => self.handle_deploy_request(deployment, deploy, now_ms, actions),
                AgentCommand::Cancel | AgentCommand::End => {
                    self.cancel_deployment(command, &deployment, now_ms, actions)
                }
                command => {
                    let Some(tracked) = self.deployments.get_mut(&deployment) else { return };
                    if let Some(command) = tracked.forward_or_defer_command(command) {
                        actions.push(Action::Command { deployment, command });
                    }
                }
            },
        }
    }
}

/// These events are frequent and change no deployment's stage, so they need no scan of all deployments.
fn is_checkpoint_progress(event: &Event) -> bool {
    match event {
        Event::Message(CoordinatorMessage { body: CoordinatorMessageBody::Command { command, .. }, .. }) => {
            matches!(command, AgentCommand::Trigger { .. } | AgentCommand::Complete { .. })
        }
        Event::Agent { event, .. } => {
            matches!(event, rpc::DeploymentReport::Acked { .. } | rpc::DeploymentReport::Committed { .. })
        }
        _ => false,
    }
}
