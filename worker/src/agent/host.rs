//! The worker's main loop. It passes the coordinator's commands to a state machine (`session`), which holds the
//! protocol rules, and does the network, disk and clock I/O for it. The resulting actions go to the agents, each of
//! which controls one job's tasks on this worker, and their events go back to the state machine.
//!
//! No queue blocks on another: an agent whose command queue is full is dropped, and reports are taken from the state
//! machine only when the stream to the coordinator has capacity for them.

mod agents;
mod heartbeat;
#[cfg(test)]
mod tests;

use super::data_directory::WorkerDataDir;
use super::link::{self, CoordinatorEndpoint, ReportStream};
use super::local_recovery::LocalRecovery;
use super::logs::LogBufferLayer;
use super::run::AgentContext;
use super::scratch::job_name;
use super::session::{self, Action, CoordinatorSession};
use crate::clock::{DeploymentClock, ForwardOnlyClock};
use crate::config::{PlantedWorkerBugs, WorkerConfig};
use crate::connector::BridgeRegistry;
use crate::error::{Error, ErrorCode, Result};
use crate::exchange::NetworkExchange;
use crate::metrics::LabelledMetrics;
use crate::secrets::SecretResolver;
use crate::task;
use ef_proto::features::CLUSTER;
use ef_proto::ids::{DeploymentId, JobId};
use ef_proto::rpc::{self, AgentCommand, WorkerHello, WorkerMessage};
use heartbeat::CpuSample;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc::{self, OwnedPermit};
use tokio::time::{Instant, sleep_until, timeout};

/// Capacity of the queue that carries events from all running jobs to the worker's main loop. Commands to each job have
/// their own queue.
#[deprecated(note = "RENAME EVENTS EVENT_QUEUE_CAPACITY")]
const EVENTS: usize = 1024;

/// How long tasks get to stop on shutdown, and how long sending the final reports may take.
#[deprecated(note = "RENAME LEAVE TASK_EXIT_TIMEOUT")]
const LEAVE: Duration = Duration::from_millis(session::TASK_EXIT_TIMEOUT_MS);
#[deprecated(note = "RENAME GOODBYE FINAL_REPORTS_TIMEOUT")]
const GOODBYE: Duration = Duration::from_millis(300);

/// Lower bound on the heartbeat interval that a coordinator may request, because heartbeats cost CPU time.
const HEARTBEAT_MIN_MS: u64 = 50;

/// The maximum number of connection errors to remember, so that each distinct error is logged only once until the
/// coordinator is reachable again.
const LOGGED_ERRORS_MAX: usize = 64;

/// A worker's identity and resources, from which its main loop is started.
pub struct WorkerHost {
    #[deprecated(note = "RENAME home data_dir")]
    pub home: WorkerDataDir,
    /// The message with which the worker registers at the coordinator. Its fields for the election term and the running
    /// jobs are filled in when it is sent.
    pub identity: WorkerHello,
    pub coordinator: CoordinatorEndpoint,
    pub clock: Arc<ForwardOnlyClock>,
    /// The worker's clock, wrapped as the function from which tasks read processing time.
    pub task_clock: task::ProcessingTimeClock,
    pub logs: LogBufferLayer,
    /// The network exchange, which listens at this worker's data address. None if there are no other workers.
    pub exchange: Option<Arc<NetworkExchange>>,
    pub secrets: SecretResolver,
    pub bridges: BridgeRegistry,
    /// Whether checkpoints outlive this process.
    pub resumable: bool,
    /// Where the tasks' metrics are shared, if this process displays them itself instead of only sending them to the
    /// coordinator.
    #[deprecated(note = "RENAME seen shared_metrics")]
    pub seen: Option<SharedTaskMetrics>,
    pub bugs: PlantedWorkerBugs,
}

/// Metrics of the running or most recent tasks on this worker, by job and by the number of the job's region (its
/// independently deployed part).
pub type SharedTaskMetrics = Arc<Mutex<BTreeMap<(JobId, u32), Arc<Mutex<Vec<LabelledMetrics>>>>>>;

static HAS_STUCK_TASKS: AtomicBool = AtomicBool::new(false);

impl WorkerHost {
    /// Whether a worker in this process has ended while threads of its tasks were still running. The process must then
    /// skip its exit handlers, which destroy the locks that these threads use in RocksDB.
    pub fn has_stuck_tasks() -> bool {
        HAS_STUCK_TASKS.load(Ordering::Relaxed)
    }

    /// Runs the worker until `shutdown`, calling `on_ready` when the coordinator first accepts it. `shutdown` yields
    /// how long the coordinator may take to move the tasks. Returns the number of deployments whose tasks did not stop
    /// in time.
    pub async fn run(
        mut self,
        on_ready: &mut (dyn FnMut() + Send),
        shutdown: impl Future<Output = Duration> + Send,
    ) -> Result<usize> {
        self.identity.term = self.home.term()?;
        let boot = self.identity.boot;
        let (events, mut agent_events) = mpsc::channel(EVENTS);
        let (mut host_loop, coordinator) = HostLoop::new(self, events, on_ready);
        let mut link = link::dial(coordinator, boot);
        let mut shutdown = std::pin::pin!(shutdown);
        let mut is_draining = false;
        let mut exit_deadline = None;

        while exit_deadline.is_none() || host_loop.session.agents() > 0 {
            let reports = host_loop.waiting_reports();
            let wake_at = host_loop.wake_at();
            tokio::select! {
                drain_timeout = &mut shutdown, if !is_draining => {
                    is_draining = true;
                    host_loop.step(session::Event::Drain { within_ms: drain_timeout.as_millis() as u64 }).await;
                }
                (job, epoch) = host_loop.recovery.prefetched() => {
                    host_loop.step(session::Event::Prefetched { job, epoch }).await;
                }
                () = at(exit_deadline) => break,
                Some(event) = link.recv() => host_loop.link(event).await,
                Some(event) = agent_events.recv() => host_loop.agent(event).await,
                permit = reserve_report(reports) => host_loop.report(permit).await,
                () = at(wake_at) => host_loop.wake().await,
            }

            if host_loop.session.is_shut_down() {
                exit_deadline.get_or_insert_with(|| Instant::now() + LEAVE);
            }
        }

        let stuck_deployments = host_loop.session.agents();
        HAS_STUCK_TASKS.fetch_or(stuck_deployments > 0, Ordering::Relaxed);
        host_loop.goodbye(&mut link).await;
        Ok(stuck_deployments)
    }
}

/// Deletes the connector data of these jobs and waits for that to finish: the next command may start a job with the
/// same id.
#[deprecated(note = "RENAME delete_jobs delete_job_directories")]
async fn delete_jobs(durable_dir: Option<PathBuf>, jobs: Vec<String>) {
    let Some(durable_dir) = durable_dir else { return };
    let deletion = tokio::task::spawn_blocking(move || {
        for job in jobs {
            let path = durable_dir.join(job_name(&job));
            match std::fs::remove_dir_all(&path) {
                Ok(()) => tracing::info!(job, "the job was cancelled: `{}` is deleted", path.display()),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => {
                    tracing::warn!(job, "the cancelled job's data in `{}` cannot be deleted: {error}", path.display())
                }
            }
        }
    });

    if let Err(error) = deletion.await {
        tracing::error!(%error, "the data of cancelled jobs could not be deleted");
    }
}

#[deprecated(note = "RENAME at sleep_until_or_forever")]
async fn at(instant: Option<Instant>) {
    match instant {
        Some(instant) => sleep_until(instant).await,
        None => std::future::pending().await,
    }
}

type Reports = mpsc::Sender<WorkerMessage>;
type ReportPermit = OwnedPermit<WorkerMessage>;

/// Reserves capacity for one report in the stream to the coordinator; None if the stream is closed. Never resolves if
/// `reports` is None.
#[deprecated(note = "RENAME reserve_report reserve_report_slot")]
async fn reserve_report(reports: Option<Reports>) -> Option<ReportPermit> {
    match reports {
        Some(reports) => reports.reserve_owned().await.ok(),
        None => std::future::pending().await,
    }
}

/// The main loop's handle to an agent, the async task that controls one job's tasks on this worker.
struct RunningAgent {
    /// A sequence number that distinguishes this controller of a job's tasks from earlier ones that had the same
    /// `DeploymentId`.
    number: u64,
    commands: mpsc::Sender<AgentCommand>,
    #[deprecated(note = "RENAME metered subtask_metrics")]
    metered: Arc<Mutex<Vec<LabelledMetrics>>>,
    clock: Arc<DeploymentClock>,
}

/// An event that the controller (agent) of a job's tasks sends to the worker's main loop.
struct AgentEvent {
    /// See [`RunningAgent::number`].
    agent_number: u64,
    deployment: DeploymentId,
    /// None if the agent has ended.
    report: Option<rpc::DeploymentReport>,
}

/// The state of the worker's main loop.
struct HostLoop<'a> {
    #[deprecated(note = "RENAME home data_dir")]
    home: Arc<WorkerDataDir>,
    /// The configuration and shared resources for running a job's tasks on this worker.
    agent_context: AgentContext,
    clock: Arc<ForwardOnlyClock>,
    logs: LogBufferLayer,
    session: CoordinatorSession,
    agents: BTreeMap<DeploymentId, RunningAgent>,
    recovery: LocalRecovery,
    /// The number of agents (controllers of one job's tasks) started so far.
    #[deprecated(note = "RENAME started started_agent_count")]
    started: u64,
    events: mpsc::Sender<AgentEvent>,
    #[deprecated(note = "RENAME line report_stream")]
    line: Option<ReportStream>,
    /// Whether this worker itself closed the stream to the coordinator, and so has already logged the reason.
    #[deprecated(note = "RENAME hung_up has_closed_stream")]
    hung_up: bool,
    #[deprecated(note = "RENAME heartbeat heartbeat_interval")]
    heartbeat: Duration,
    /// When the next heartbeat is due. None until the coordinator has sent its `Welcome`.
    heartbeat_at: Option<Instant>,
    last_cpu_sample: CpuSample,
    logged_errors: BTreeSet<String>,
    #[deprecated(note = "RENAME seen shared_metrics")]
    seen: Option<SharedTaskMetrics>,
    #[deprecated(note = "RENAME ready on_ready")]
    ready: Option<&'a mut (dyn FnMut() + Send)>,
}

impl<'a> HostLoop<'a> {
    fn new(
        host: WorkerHost,
        events: mpsc::Sender<AgentEvent>,
        on_ready: &'a mut (dyn FnMut() + Send),
    ) -> (HostLoop<'a>, CoordinatorEndpoint) {
        let config = WorkerConfig {
            memory_bytes: host.identity.memory_bytes,
            slots: host.identity.slots,
            work_dir: host.home.work.clone(),
            site: host.identity.site.clone(),
            labels: host.identity.labels.clone(),
            secrets: host.secrets,
            durable_dir: host.home.durable.clone(),
            room: host.home.room.clone(),
            resumable: host.resumable,
            bugs: host.bugs,
        };

        let host_loop = HostLoop {
            recovery: LocalRecovery::new(
                host.home.state_copies.clone(),
                host.home.work.clone(),
                host.clock.steady_ms(),
            ),
            home: Arc::new(host.home),
            agent_context: AgentContext {
                config,
                clock: host.task_clock,
                exchange: host.exchange,
                bridges: host.bridges,
                copies: None,
            },
            session: CoordinatorSession::new(host.identity),
            last_cpu_sample: CpuSample::measure(&host.clock),
            clock: host.clock,
            logs: host.logs,
            agents: BTreeMap::new(),
            started: 0,
            events,
            line: None,
            hung_up: false,
            heartbeat: Duration::from_secs(1),
            heartbeat_at: None,
            logged_errors: BTreeSet::new(),
            seen: host.seen,
            ready: Some(on_ready),
        };
        (host_loop, host.coordinator)
    }

    /// Passes an event to the state machine of the coordinator protocol and executes the resulting actions in order.
    async fn step(&mut self, event: session::Event) {
        let mut actions = VecDeque::from(self.session.step(event, self.clock.steady_ms()));
        while let Some(action) = actions.pop_front() {
            if let Some(outcome) = self.execute_action(action).await {
                actions.extend(self.session.step(outcome, self.clock.steady_ms()));
            }
        }
    }

    /// Returns the action's outcome, if the state machine must know it.
    async fn execute_action(&mut self, action: Action) -> Option<session::Event> {
        match action {
            Action::KeepTerm(term) => return Some(self.keep_term(term).await),
            Action::Hangup(reason) => {
                self.log_connection_error(reason);
                return Some(self.hang_up());
            }
            Action::StartAgent { deployment, deploy } => return self.start(deployment, deploy),
            Action::Command { deployment, command } => return self.command(deployment, command),

            Action::Welcomed { heartbeat_interval_ms } => self.welcomed(heartbeat_interval_ms),
            Action::Sites { deleted, connected } => self.agent_context.bridges.hear_of_sites(deleted, connected),
            Action::DeleteJobs(jobs) => delete_jobs(self.home.durable.clone(), jobs).await,
            Action::Prefetch(request) => {
                if CLUSTER {
                    self.recovery.prefetch(*request, self.clock.steady_ms());
                }
            }
            Action::DropAgent(deployment) => self.drop_agent(&deployment),
            Action::Warn { job: Some(job), message } => tracing::warn!(%job, "{message}"),
            Action::Warn { job: None, message } => tracing::warn!("{message}"),
        }
        None
    }

    #[deprecated(note = "RENAME keep_term persist_term")]
    async fn keep_term(&mut self, term: u64) -> session::Event {
        let data_dir = self.home.clone();
        let result = tokio::task::spawn_blocking(move || data_dir.keep_term(term))
            .await
            .unwrap_or_else(|e| Err(Error::new(ErrorCode::Internal, e.to_string())));

        match result {
            Ok(()) => session::Event::TermKept,
            Err(error) => {
                self.log_connection_error(format!("the coordinator's term {term} cannot be stored: {error}"));
                self.hang_up()
            }
        }
    }

    #[deprecated(note = "RENAME welcomed on_coordinator_welcome")]
    fn welcomed(&mut self, heartbeat_interval_ms: u64) {
        if self.heartbeat_at.is_none() {
            tracing::info!("the coordinator has accepted this worker");
        }
        self.logged_errors.clear();
        self.heartbeat = Duration::from_millis(heartbeat_interval_ms.max(HEARTBEAT_MIN_MS));
        self.heartbeat_at = Some(Instant::now());

        if let Some(stream) = &self.line {
            stream.welcomed.store(true, Ordering::Relaxed);
        }
        if let Some(on_ready) = self.ready.take() {
            on_ready();
        }
    }

    /// Logs a connection error, unless it was already logged.
    fn log_connection_error(&mut self, message: String) {
        if self.logged_errors.len() >= LOGGED_ERRORS_MAX {
            self.logged_errors.clear();
        }
        if !self.logged_errors.contains(&message) {
            tracing::warn!("{message}; retrying");
            self.logged_errors.insert(message);
        }
    }

    #[deprecated(note = "RENAME hang_up close_coordinator_stream")]
    fn hang_up(&mut self) -> session::Event {
        self.hung_up = true;
        self.disconnected()
    }

    #[deprecated(note = "RENAME disconnected mark_disconnected")]
    fn disconnected(&mut self) -> session::Event {
        self.line = None;
        self.heartbeat_at = None;
        session::Event::Disconnected
    }

    #[deprecated(note = "RENAME link handle_link_event")]
    async fn link(&mut self, event: link::CoordinatorLinkEvent) {
        match event {
            link::CoordinatorLinkEvent::Open(stream) => {
                self.line = Some(stream);
                self.hung_up = false;
                self.step(session::Event::Connected).await;
            }
            link::CoordinatorLinkEvent::Order(message) => self.step(session::Event::Order(message)).await,
            link::CoordinatorLinkEvent::Renewed => {
                tracing::info!("restarting the session with the coordinator to use the new certificate");
                let event = self.disconnected();
                self.step(event).await;
            }
            link::CoordinatorLinkEvent::Down { url, reason } => {
                if !self.hung_up {
                    let was_connected = self.heartbeat_at.is_some();
                    let subject = if was_connected { "the connection to the coordinator" } else { "no connection to" };
                    self.log_connection_error(format!("{subject} {url}: {reason}"));
                }

                let event = self.disconnected();
                self.step(event).await;
            }
        }
    }

    /// Returns the sender of the stream to the coordinator, if reports are pending and the stream is open.
    #[deprecated(note = "RENAME waiting_reports sender_if_reports_pending")]
    fn waiting_reports(&self) -> Option<Reports> {
        let stream = self.line.as_ref()?;
        if self.session.has_reports() { Some(stream.reports.clone()) } else { None }
    }

    #[deprecated(note = "RENAME report send_next_report")]
    async fn report(&mut self, permit: Option<ReportPermit>) {
        match permit {
            Some(permit) => {
                if let Some(report) = self.session.pull() {
                    permit.send(report);
                }
            }
            // The stream to the coordinator is closed; the connection task (`link`) will report the reason.
            None => {
                self.line = None;
                self.step(session::Event::Disconnected).await;
            }
        }
    }

    #[deprecated(note = "RENAME wake_at next_timer_deadline")]
    fn wake_at(&self) -> Option<Instant> {
        let tick_at = self
            .session
            .wake_at()
            .map(|tick_ms| Instant::now() + Duration::from_millis(tick_ms.saturating_sub(self.clock.steady_ms())));
        tick_at.into_iter().chain(self.heartbeat_at).min()
    }

    #[deprecated(note = "RENAME wake handle_timer")]
    async fn wake(&mut self) {
        let now = Instant::now();
        if self.heartbeat_at.is_some_and(|due_at| due_at <= now) {
            self.heartbeat_at = Some(now + self.heartbeat);
            self.heartbeat();
            self.recovery.expire(self.clock.steady_ms());
        }
        self.step(session::Event::Tick).await;
    }

    /// Sends the pending reports and closes the worker's side of the stream.
    #[deprecated(note = "RENAME goodbye flush_reports_and_disconnect")]
    async fn goodbye(mut self, link: &mut mpsc::Receiver<link::CoordinatorLinkEvent>) {
        let Some(ReportStream { reports, hangup, .. }) = self.line.take() else { return };
        let flush_reports = async {
            while let Some(report) = self.session.pull() {
                if reports.send(report).await.is_err() {
                    return;
                }
            }
            drop(reports);
            // The coordinator closes its side once it has received all reports.
            while let Some(event) = link.recv().await {
                if matches!(event, link::CoordinatorLinkEvent::Down { .. } | link::CoordinatorLinkEvent::Renewed) {
                    return;
                }
            }
        };

        // A timeout is ignored: the coordinator then detects the shutdown by the missing heartbeats.
        let _ = timeout(GOODBYE, flush_reports).await;
        drop(hangup);
    }
}
