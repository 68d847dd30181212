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
use crate::{resources, task};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{DeploymentId, JobId};
use ef_proto::rpc::{self, AgentCommand, WorkerHello, WorkerMessage};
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
const EVENTS: usize = 1024;

/// How long tasks get to stop on shutdown, and how long sending the final reports may take.
const LEAVE: Duration = Duration::from_millis(session::LEAVE_MS);
const GOODBYE: Duration = Duration::from_millis(300);

/// Lower bound on the heartbeat interval that a coordinator may request, because heartbeats cost CPU time.
const HEARTBEAT_MIN_MS: u64 = 50;

/// The maximum number of connection errors to remember, so that each distinct error is logged only once until the
/// coordinator is reachable again.
const LOGGED_ERRORS_MAX: usize = 64;

/// A worker's identity and resources, from which its main loop is started.
pub struct WorkerHost {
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
    /// Where the tasks' metrics are shared, if this process displays them itself instead of only sending them to the coordinator.
    pub seen: Option<SharedTaskMetrics>,
    pub bugs: PlantedWorkerBugs,
}

/// Metrics of the running or most recent tasks on this worker, by job and by the number of the job's region (its
/// independently deployed part).
pub type SharedTaskMetrics = Arc<Mutex<BTreeMap<(JobId, u32), Arc<Mutex<Vec<LabelledMetrics>>>>>>;

static HAS_STUCK_TASKS: AtomicBool = AtomicBool::new(false);

impl WorkerHost {
    /// Whether a worker in this process has ended while threads of its tasks were still running. The process must then skip
    /// its exit handlers, which destroy the locks that these threads use in RocksDB.
    pub fn has_stuck_tasks() -> bool {
        HAS_STUCK_TASKS.load(Ordering::Relaxed)
    }

    /// Runs the worker until `shutdown`, calling `ready` when the coordinator first accepts it. `shutdown` yields how long
    /// the coordinator may take to move the tasks. Returns the number of deployments whose tasks did not stop in time.
    pub async fn run(
        mut self,
        ready: &mut (dyn FnMut() + Send),
        shutdown: impl Future<Output = Duration> + Send,
    ) -> Result<usize> {
        self.identity.term = self.home.term()?;
        let boot = self.identity.boot;
        let (events, mut agents) = mpsc::channel(EVENTS);
        let (mut run, coordinator) = HostLoop::new(self, events, ready);
        let mut link = link::dial(coordinator, boot);
        let mut shutdown = std::pin::pin!(shutdown);
        let mut is_draining = false;
        let mut leave_by = None;

        while leave_by.is_none() || run.session.agents() > 0 {
            let reports = run.waiting_reports();
            let wake_at = run.wake_at();
            tokio::select! {
                within = &mut shutdown, if !is_draining => {
                    is_draining = true;
                    run.step(session::Event::Drain { within_ms: within.as_millis() as u64 }).await;
                }
                (job, epoch) = run.recovery.prefetched() => run.step(session::Event::Prefetched { job, epoch }).await,
                () = at(leave_by) => break,
                Some(event) = link.recv() => run.link(event).await,
                Some(event) = agents.recv() => run.agent(event).await,
                permit = reserve_report(reports) => run.report(permit).await,
                () = at(wake_at) => run.wake().await,
            }

            if run.session.is_shut_down() {
                leave_by.get_or_insert_with(|| Instant::now() + LEAVE);
            }
        }

        let left = run.session.agents();
        HAS_STUCK_TASKS.fetch_or(left > 0, Ordering::Relaxed);
        run.goodbye(&mut link).await;
        Ok(left)
    }
}

/// Deletes the connector data of these jobs and waits for that to finish: the next command may start a job with the same id.
async fn delete_jobs(durable: Option<PathBuf>, jobs: Vec<String>) {
    let Some(durable) = durable else { return };
    let delete = move || {
        for job in jobs {
            let path = durable.join(job_name(&job));
            match std::fs::remove_dir_all(&path) {
                Ok(()) => tracing::info!(job, "the job was cancelled: `{}` is deleted", path.display()),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => {
                    tracing::warn!(job, "the cancelled job's data in `{}` cannot be deleted: {error}", path.display())
                }
            }
        }
    };

    if let Err(error) = tokio::task::spawn_blocking(delete).await {
        tracing::error!(%error, "the data of cancelled jobs could not be deleted");
    }
}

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
async fn reserve_report(reports: Option<Reports>) -> Option<ReportPermit> {
    match reports {
        Some(reports) => reports.reserve_owned().await.ok(),
        None => std::future::pending().await,
    }
}

/// The main loop's handle to an agent, the async task that controls one job's tasks on this worker.
struct RunningAgent {
    /// A sequence number that distinguishes this controller of a job's tasks from earlier ones that had the same `DeploymentId`.
    number: u64,
    commands: mpsc::Sender<AgentCommand>,
    metered: Arc<Mutex<Vec<LabelledMetrics>>>,
    clock: Arc<DeploymentClock>,
}

/// An event that the controller (agent) of a job's tasks sends to the worker's main loop. The first two fields identify
/// the sender. The third is its report, or None if it has ended.
type AgentEvent = (u64, DeploymentId, Option<rpc::DeploymentReport>);

struct HostLoop<'a> {
    home: Arc<WorkerDataDir>,
    /// The configuration and shared resources for running a job's tasks on this worker.
    agent_context: AgentContext,
    clock: Arc<ForwardOnlyClock>,
    logs: LogBufferLayer,
    session: CoordinatorSession,
    agents: BTreeMap<DeploymentId, RunningAgent>,
    recovery: LocalRecovery,
    /// The number of agents (controllers of one job's tasks) started so far.
    started: u64,
    events: mpsc::Sender<AgentEvent>,
    line: Option<ReportStream>,
    /// Whether this worker itself closed the stream to the coordinator, and so has already logged the reason.
    hung_up: bool,
    heartbeat: Duration,
    /// When the next heartbeat is due. None until the coordinator has sent its `Welcome`.
    heartbeat_at: Option<Instant>,
    /// The CPU seconds that the process had used at the last measurement, and the time of that measurement.
    used: (f64, u64),
    logged_errors: BTreeSet<String>,
    seen: Option<SharedTaskMetrics>,
    ready: Option<&'a mut (dyn FnMut() + Send)>,
}

impl<'a> HostLoop<'a> {
    fn new(
        host: WorkerHost,
        events: mpsc::Sender<AgentEvent>,
        ready: &'a mut (dyn FnMut() + Send),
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

        let run = HostLoop {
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
            used: (resources::usage().cpu_seconds, host.clock.steady_ms()),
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
            ready: Some(ready),
        };
        (run, host.coordinator)
    }

    /// Passes an event to the state machine of the coordinator protocol and executes the resulting actions in order.
    async fn step(&mut self, event: session::Event) {
        let mut actions = VecDeque::from(self.session.step(event, self.clock.steady_ms()));
        while let Some(action) = actions.pop_front() {
            let consequence = match action {
                Action::KeepTerm(term) => Some(self.keep_term(term).await),
                Action::Welcomed { heartbeat_interval_ms } => {
                    self.welcomed(heartbeat_interval_ms);
                    None
                }
                Action::Sites { deleted, connected } => {
                    self.agent_context.bridges.hear_of_sites(deleted, connected);
                    None
                }
                Action::DeleteJobs(jobs) => {
                    delete_jobs(self.home.durable.clone(), jobs).await;
                    None
                }
                Action::Hangup(reason) => {
                    self.log_connection_error(reason);
                    Some(self.hang_up())
                }
                Action::StartAgent { deployment, deploy } => self.start(deployment, deploy),
                Action::Command { deployment, command } => self.command(deployment, command),
                Action::Prefetch(request) => {
                    if CLUSTER {
                        self.recovery.prefetch(*request, self.clock.steady_ms());
                    }
                    None
                }
                Action::DropAgent(deployment) => {
                    self.drop_agent(&deployment);
                    None
                }
                Action::Warn { job: Some(job), message } => {
                    tracing::warn!(%job, "{message}");
                    None
                }
                Action::Warn { job: None, message } => {
                    tracing::warn!("{message}");
                    None
                }
            };

            if let Some(event) = consequence {
                actions.extend(self.session.step(event, self.clock.steady_ms()));
            }
        }
    }

    async fn keep_term(&mut self, term: u64) -> session::Event {
        let home = self.home.clone();
        let kept = tokio::task::spawn_blocking(move || home.keep_term(term)).await;
        let kept = kept.unwrap_or_else(|e| Err(Error::new(ErrorCode::Internal, e.to_string())));
        match kept {
            Ok(()) => session::Event::TermKept,
            Err(error) => {
                self.log_connection_error(format!("the coordinator's term {term} cannot be stored: {error}"));
                self.hang_up()
            }
        }
    }

    fn welcomed(&mut self, heartbeat_interval_ms: u64) {
        if self.heartbeat_at.is_none() {
            tracing::info!("the coordinator has accepted this worker");
        }
        self.logged_errors.clear();
        self.heartbeat = Duration::from_millis(heartbeat_interval_ms.max(HEARTBEAT_MIN_MS));
        self.heartbeat_at = Some(Instant::now());
        if let Some(line) = &self.line {
            line.welcomed.store(true, Ordering::Relaxed);
        }
        if let Some(ready) = self.ready.take() {
            ready();
        }
    }

    /// Logs a connection error, unless it was already logged.
    fn log_connection_error(&mut self, what: String) {
        if self.logged_errors.len() >= LOGGED_ERRORS_MAX {
            self.logged_errors.clear();
        }
        if !self.logged_errors.contains(&what) {
            tracing::warn!("{what}; retrying");
            self.logged_errors.insert(what);
        }
    }

    fn hang_up(&mut self) -> session::Event {
        self.hung_up = true;
        self.disconnected()
    }

    fn disconnected(&mut self) -> session::Event {
        self.line = None;
        self.heartbeat_at = None;
        session::Event::Disconnected
    }

    async fn link(&mut self, event: link::CoordinatorLinkEvent) {
        match event {
            link::CoordinatorLinkEvent::Open(line) => {
                self.line = Some(line);
                self.hung_up = false;
                self.step(session::Event::Connected).await;
            }
            link::CoordinatorLinkEvent::Order(order) => self.step(session::Event::Order(order)).await,
            link::CoordinatorLinkEvent::Renewed => {
                tracing::info!("restarting the session with the coordinator to use the new certificate");
                let event = self.disconnected();
                self.step(event).await;
            }
            link::CoordinatorLinkEvent::Down { url, reason } => {
                if !self.hung_up {
                    let was_there = self.heartbeat_at.is_some();
                    let what = if was_there { "the connection to the coordinator" } else { "no connection to" };
                    self.log_connection_error(format!("{what} {url}: {reason}"));
                }
                let event = self.disconnected();
                self.step(event).await;
            }
        }
    }

    /// Returns the sender of the stream to the coordinator, if reports are pending and the stream is open.
    fn waiting_reports(&self) -> Option<Reports> {
        self.line.as_ref().filter(|_| self.session.has_reports()).map(|line| line.reports.clone())
    }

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

    fn wake_at(&self) -> Option<Instant> {
        let passed = |at_ms: u64| Duration::from_millis(at_ms.saturating_sub(self.clock.steady_ms()));
        let tick = self.session.wake_at().map(|at_ms| Instant::now() + passed(at_ms));
        tick.into_iter().chain(self.heartbeat_at).min()
    }

    async fn wake(&mut self) {
        let now = Instant::now();
        if self.heartbeat_at.is_some_and(|at| at <= now) {
            self.heartbeat_at = Some(now + self.heartbeat);
            self.heartbeat();
            self.recovery.expire(self.clock.steady_ms());
        }
        self.step(session::Event::Tick).await;
    }

    /// Sends the pending reports and closes the worker's side of the stream.
    async fn goodbye(mut self, link: &mut mpsc::Receiver<link::CoordinatorLinkEvent>) {
        let Some(ReportStream { reports, hangup, .. }) = self.line.take() else { return };
        let words = async {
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
        let _ = timeout(GOODBYE, words).await;
        drop(hangup);
    }
}
