//! The worker's main loop. It passes the coordinator's commands to a state machine (`session`), which holds the
//! protocol rules, and does the network, disk and clock I/O for it. The resulting actions go to the agents, each of
//! which controls one job's tasks on this worker, and their events go back to the state machine.
//!
//! No queue blocks on another: an agent whose command queue is full is dropped, and reports are taken from the state
//! machine only when the stream to the coordinator has capacity for them.

mod activity;
mod agents;
mod heartbeat;
#[cfg(test)]
mod tests;

use super::data_directory::WorkerDataDir;
use super::link::{self, CoordinatorEndpoint, ReportStream};
use super::local_recovery::LocalRecovery;
use super::logs::LogBufferLayer;
use super::run::AgentContext;
use super::scratch::job_directory_name;
use super::session::{self, Action, CoordinatorSession};
use crate::clock::{DeploymentClock, ForwardOnlyClock};
use crate::config::{PlantedWorkerBugs, WorkerConfig};
use crate::connector::BridgeRegistry;
use crate::error::{Error, ErrorCode, Result};
use crate::exchange::NetworkExchange;
use crate::metrics::LabelledMetrics;
use crate::secrets::SecretResolver;
use crate::task;
use activity::DeploymentActivity;
use ef_proto::features::CLUSTER;
use ef_proto::ids::{DeploymentId, JobId};
use ef_proto::placement::Tier;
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
const EVENT_QUEUE_CAPACITY: usize = 1024;

/// How long tasks get to stop on shutdown, and how long sending the final reports may take.
const TASK_EXIT_TIMEOUT: Duration = Duration::from_millis(session::TASK_EXIT_TIMEOUT_MS);
const FINAL_REPORTS_TIMEOUT: Duration = Duration::from_millis(300);

/// Lower bound on the heartbeat interval that a coordinator may request, because heartbeats cost CPU time.
const HEARTBEAT_MIN_MS: u64 = 50;

/// The maximum number of connection errors to remember, so that each distinct error is logged only once until the
/// coordinator is reachable again.
const LOGGED_ERRORS_MAX: usize = 64;

/// A worker's identity and resources, from which its main loop is started.
pub struct WorkerHost {
    pub data_dir: WorkerDataDir,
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
    /// The shared state of the connectors that carry rows between edge sites and their parent.
    pub bridges: BridgeRegistry,
    /// Whether checkpoints outlive this process.
    pub resumable: bool,
    /// Where the tasks' metrics are shared, if this process displays them itself instead of only sending them to the
    /// coordinator.
    pub shared_metrics: Option<SharedTaskMetrics>,
    /// Bugs that tests inject, to prove that they would find them.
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
        self.identity.term = self.data_dir.load_term()?;
        let jitter_seed = self.identity.boot;
        let (events, mut agent_events) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let (mut host_loop, coordinator) = HostLoop::new(self, events, on_ready);
        let mut link = link::spawn_connection_loop(coordinator, jitter_seed);
        let mut shutdown = std::pin::pin!(shutdown);
        let mut is_draining = false;
        let mut exit_deadline = None;

        // Run until the session has shut down, and then until all tasks have exited or the deadline has passed.
        while exit_deadline.is_none() || host_loop.session.count_live_agents() > 0 {
            let reports = host_loop.sender_if_reports_pending();
            let wake_at = host_loop.next_timer_deadline();
            tokio::select! {
                drain_timeout = &mut shutdown, if !is_draining => {
                    is_draining = true;
                    host_loop.step(session::Event::Drain { within_ms: drain_timeout.as_millis() as u64 }).await;
                }
                (job, epoch) = host_loop.recovery.wait_for_finished_prefetch() => {
                    host_loop.step(session::Event::Prefetched { job, epoch }).await;
                }
                () = sleep_until_or_forever(exit_deadline) => break,
                Some(event) = link.recv() => host_loop.handle_link_event(event).await,
                Some(event) = agent_events.recv() => host_loop.handle_agent_event(event).await,
                permit = reserve_report_slot(reports) => host_loop.send_next_report(permit).await,
                () = sleep_until_or_forever(wake_at) => host_loop.handle_timer().await,
            }

            if host_loop.session.is_shut_down() {
                exit_deadline.get_or_insert_with(|| Instant::now() + TASK_EXIT_TIMEOUT);
            }
        }

        let stuck_deployments = host_loop.session.count_live_agents();
        HAS_STUCK_TASKS.fetch_or(stuck_deployments > 0, Ordering::Relaxed);
        host_loop.flush_reports_and_disconnect(&mut link).await;
        Ok(stuck_deployments)
    }
}

/// Deletes the connector data of these jobs and waits for that to finish: the next command may start a job with the
/// same id.
async fn delete_job_directories(durable_dir: Option<PathBuf>, jobs: Vec<String>) {
    let Some(durable_dir) = durable_dir else { return };
    let deletion = tokio::task::spawn_blocking(move || {
        for job in jobs {
            let path = durable_dir.join(job_directory_name(&job));
            match std::fs::remove_dir_all(&path) {
                Ok(()) => tracing::info!(job, "the job was cancelled: `{}` is deleted", path.display()),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => {
                    tracing::warn!(job, "the cancelled job's data in `{}` cannot be deleted: {error}", path.display())
                }
            }
        }

        #[cfg(feature = "mqtt")]
        if CLUSTER {
            crate::connector::mqtt::delete_unused_shared_logs(&durable_dir);
        }
    });

    if let Err(error) = deletion.await {
        tracing::error!(%error, "the data of cancelled jobs could not be deleted");
    }
}

async fn sleep_until_or_forever(instant: Option<Instant>) {
    match instant {
        Some(instant) => sleep_until(instant).await,
        None => std::future::pending().await,
    }
}

type Reports = mpsc::Sender<WorkerMessage>;
type ReportPermit = OwnedPermit<WorkerMessage>;

/// Reserves capacity for one report in the stream to the coordinator; None if the stream is closed. Never resolves if
/// `reports` is None.
async fn reserve_report_slot(reports: Option<Reports>) -> Option<ReportPermit> {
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
    subtask_metrics: Arc<Mutex<Vec<LabelledMetrics>>>,
    clock: Arc<DeploymentClock>,
    activity: DeploymentActivity,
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
    data_dir: Arc<WorkerDataDir>,
    /// The configuration and shared resources for running a job's tasks on this worker.
    agent_context: AgentContext,
    clock: Arc<ForwardOnlyClock>,
    logs: LogBufferLayer,
    tier: Tier,
    session: CoordinatorSession,
    agents: BTreeMap<DeploymentId, RunningAgent>,
    recovery: LocalRecovery,
    /// The number of agents (controllers of one job's tasks) started so far.
    started_agent_count: u64,
    events: mpsc::Sender<AgentEvent>,
    report_stream: Option<ReportStream>,
    /// Whether this worker itself closed the stream to the coordinator, and so has already logged the reason.
    has_closed_stream: bool,
    heartbeat_interval: Duration,
    /// When the next heartbeat is due. None until the coordinator has sent its `Welcome`.
    heartbeat_at: Option<Instant>,
    last_cpu_sample: CpuSample,
    /// The CPU usage in the last heartbeat, in thousandths of a core.
    cpu_millis: u32,
    logged_errors: BTreeSet<String>,
    shared_metrics: Option<SharedTaskMetrics>,
    on_ready: Option<&'a mut (dyn FnMut() + Send)>,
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
            work_dir: host.data_dir.work.clone(),
            site: host.identity.site.clone(),
            labels: host.identity.labels.clone(),
            secrets: host.secrets,
            durable_dir: host.data_dir.durable.clone(),
            room: host.data_dir.disk_budget.clone(),
            resumable: host.resumable,
            bugs: host.bugs,
        };

        let host_loop = HostLoop {
            recovery: LocalRecovery::new(
                host.data_dir.state_copies.clone(),
                host.data_dir.work.clone(),
                host.clock.steady_ms(),
            ),
            data_dir: Arc::new(host.data_dir),
            agent_context: AgentContext {
                memory: crate::state::WorkerMemory::new(config.memory_bytes),
                config,
                clock: host.task_clock,
                exchange: host.exchange,
                bridges: host.bridges,
                copies: None,
            },
            tier: host.identity.tier,
            session: CoordinatorSession::new(host.identity),
            last_cpu_sample: CpuSample::measure(&host.clock),
            cpu_millis: 0,
            clock: host.clock,
            logs: host.logs,
            agents: BTreeMap::new(),
            started_agent_count: 0,
            events,
            report_stream: None,
            has_closed_stream: false,
            heartbeat_interval: Duration::from_secs(1),
            heartbeat_at: None,
            logged_errors: BTreeSet::new(),
            shared_metrics: host.shared_metrics,
            on_ready: Some(on_ready),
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
            Action::PersistTerm(term) => return Some(self.persist_term(term).await),
            Action::Hangup(reason) => {
                self.log_connection_error(reason);
                return Some(self.close_coordinator_stream());
            }
            Action::StartAgent { deployment, deploy } => return self.start_agent(deployment, deploy),
            Action::Command { deployment, command } => return self.send_command_to_agent(deployment, command),

            Action::Welcomed { heartbeat_interval_ms } => self.on_coordinator_welcome(heartbeat_interval_ms),
            Action::Sites { deleted, connected } => self.agent_context.bridges.hear_of_sites(deleted, connected),
            Action::ChooseHeldRows(_) if !CLUSTER => {}
            Action::ChooseHeldRows(choices) => self.agent_context.bridges.set_held_rows_choices(&choices),
            Action::DeleteJobs(jobs) => delete_job_directories(self.data_dir.durable.clone(), jobs).await,
            Action::Prefetch(request) => {
                // Jobs move only between the workers of a cluster, so a standalone binary omits this code.
                if CLUSTER {
                    self.recovery.start_prefetch(*request, self.clock.steady_ms());
                }
            }
            Action::DropAgent(deployment) => self.drop_agent(&deployment),
            Action::Warn { job: Some(job), message } => tracing::warn!(%job, "{message}"),
            Action::Warn { job: None, message } => tracing::warn!("{message}"),
        }
        None
    }

    async fn persist_term(&mut self, term: u64) -> session::Event {
        let data_dir = self.data_dir.clone();
        let result = tokio::task::spawn_blocking(move || data_dir.persist_term(term))
            .await
            .unwrap_or_else(|e| Err(Error::new(ErrorCode::Internal, e.to_string())));

        match result {
            Ok(()) => session::Event::TermPersisted,
            Err(error) => {
                self.log_connection_error(format!("the coordinator's term {term} cannot be stored: {error}"));
                self.close_coordinator_stream()
            }
        }
    }

    /// Whether the coordinator has accepted this worker on the current stream. Only then are heartbeats scheduled.
    fn is_welcomed(&self) -> bool {
        self.heartbeat_at.is_some()
    }

    fn on_coordinator_welcome(&mut self, heartbeat_interval_ms: u64) {
        if !self.is_welcomed() {
            tracing::info!("the coordinator has accepted this worker");
            // A new leader has no metrics yet.
            self.agents.values_mut().for_each(|agent| agent.activity.mark_active());
        }
        self.logged_errors.clear();
        self.heartbeat_interval = Duration::from_millis(heartbeat_interval_ms.max(HEARTBEAT_MIN_MS));
        self.heartbeat_at = Some(Instant::now());

        if let Some(stream) = &self.report_stream {
            stream.welcomed.store(true, Ordering::Relaxed);
        }
        if let Some(on_ready) = self.on_ready.take() {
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

    fn close_coordinator_stream(&mut self) -> session::Event {
        self.has_closed_stream = true;
        self.mark_disconnected()
    }

    fn mark_disconnected(&mut self) -> session::Event {
        self.report_stream = None;
        self.heartbeat_at = None;
        session::Event::Disconnected
    }

    async fn handle_link_event(&mut self, event: link::CoordinatorLinkEvent) {
        match event {
            link::CoordinatorLinkEvent::Open(stream) => {
                self.report_stream = Some(stream);
                self.has_closed_stream = false;
                self.step(session::Event::Connected).await;
            }
            link::CoordinatorLinkEvent::Message(message) => self.step(session::Event::Message(message)).await,
            link::CoordinatorLinkEvent::Renewed => {
                tracing::info!("restarting the session with the coordinator to use the new certificate");
                let event = self.mark_disconnected();
                self.step(event).await;
            }
            link::CoordinatorLinkEvent::Down { url, reason } => {
                if !self.has_closed_stream {
                    let was_connected = self.is_welcomed();
                    let subject = if was_connected { "the connection to the coordinator" } else { "no connection to" };
                    self.log_connection_error(format!("{subject} {url}: {reason}"));
                }

                let event = self.mark_disconnected();
                self.step(event).await;
            }
        }
    }

    /// Returns the sender of the stream to the coordinator, if reports are pending and the stream is open.
    fn sender_if_reports_pending(&self) -> Option<Reports> {
        let stream = self.report_stream.as_ref()?;
        if self.session.has_reports() { Some(stream.reports.clone()) } else { None }
    }

    async fn send_next_report(&mut self, permit: Option<ReportPermit>) {
        match permit {
            Some(permit) => {
                if let Some(report) = self.session.take_next_report() {
                    permit.send(report);
                }
            }
            // The stream to the coordinator is closed; the connection task (`link`) will report the reason.
            None => {
                self.report_stream = None;
                self.step(session::Event::Disconnected).await;
            }
        }
    }

    fn next_timer_deadline(&self) -> Option<Instant> {
        let tick_at = self
            .session
            .next_tick_ms()
            .map(|tick_ms| Instant::now() + Duration::from_millis(tick_ms.saturating_sub(self.clock.steady_ms())));
        tick_at.into_iter().chain(self.heartbeat_at).min()
    }

    async fn handle_timer(&mut self) {
        let now = Instant::now();
        if self.heartbeat_at.is_some_and(|due_at| due_at <= now) {
            self.heartbeat_at = Some(now + self.heartbeat_interval);
            self.send_heartbeat();
            self.recovery.delete_unused_copies(self.clock.steady_ms());
        }
        self.step(session::Event::Tick).await;
    }

    /// Sends the pending reports and closes the worker's side of the stream.
    async fn flush_reports_and_disconnect(mut self, link: &mut mpsc::Receiver<link::CoordinatorLinkEvent>) {
        let Some(ReportStream { reports, hangup, .. }) = self.report_stream.take() else { return };
        let flush_reports = async {
            while let Some(report) = self.session.take_next_report() {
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
        let _ = timeout(FINAL_REPORTS_TIMEOUT, flush_reports).await;
        drop(hangup);
    }
}
