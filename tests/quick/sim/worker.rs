//! Simulates a worker's process: the real state machine of its session with the coordinator, and a simulated task
//! runner (agent) for each job that it runs. The last seen leader term is persisted on its disk.

use super::agent::{SimAgent, SimAgentEvent};
use super::net;
use super::task::SimFrame;
use super::world::{HEARTBEAT_MS, SimCluster, SimEvent};
use crate::note;
use ef_proto::ids::{DeploymentId, WorkerId};
use ef_proto::placement::Tier;
use ef_proto::rpc::{self, CoordinatorMessage, WorkerHello, WorkerLoad, WorkerMessage};
use ef_worker::agent::rules::{Action, CoordinatorSession, Event as Step};
use std::collections::{BTreeMap, VecDeque};

/// An event for a simulated worker process.
pub enum SimWorkerEvent {
    Dial,
    Order {
        link: u64,
        order: Box<CoordinatorMessage>,
    },
    Down {
        link: u64,
    },
    /// The control stream to the coordinator can accept more messages.
    Pull {
        link: u64,
    },
    Heartbeat {
        link: u64,
    },
    /// The timer of the worker's session state machine has fired.
    Wake,
    Frame {
        wire: u64,
        frame: SimFrame,
    },
    /// A data channel to a job's tasks on this worker has broken.
    Broken {
        deployment: DeploymentId,
        peer: usize,
    },
}

/// A simulated worker process: the real state machine of its coordinator session, with simulated tasks.
pub struct SimWorker {
    pub id: WorkerId,
    pub slots: u32,
    pub up: bool,
    pub boot: u64,
    pub frozen: bool,
    pub stash: VecDeque<SimEvent>,
    /// Factor by which the events of this worker's tasks are delayed.
    pub slowness: u64,
    disk_term: u64,
    pub session: CoordinatorSession,
    pub link: Option<u64>,
    pulling: bool,
    backoff_ms: u64,
    pub agents: BTreeMap<u64, SimAgent>,
    pub numbers: BTreeMap<DeploymentId, u64>,
    woken_at: Option<u64>,
}

impl SimWorker {
    pub fn new(number: usize, slots: u32) -> SimWorker {
        let id = WorkerId(format!("w{number}"));
        SimWorker {
            session: CoordinatorSession::new(hello(&id, number, 0, slots, 0)),
            id,
            slots,
            up: false,
            boot: 0,
            frozen: false,
            stash: VecDeque::new(),
            slowness: 1,
            disk_term: 0,
            link: None,
            pulling: false,
            backoff_ms: 50,
            agents: BTreeMap::new(),
            numbers: BTreeMap::new(),
            woken_at: None,
        }
    }

    /// The id of the component that runs a job's execution attempt on this worker; None until its tasks can receive input.
    pub fn agent_of(&self, deployment: &DeploymentId) -> Option<u64> {
        let number = self.numbers.get(deployment)?;
        self.agents.get(number).filter(|agent| !agent.is_leaving()).map(|_| *number)
    }

    /// The job execution attempts that the worker would report to the coordinator if it connected now.
    pub fn held(&self) -> Vec<DeploymentId> {
        let mut session = self.session.clone();
        session.step(Step::Connected, 0);
        match session.take_next_report() {
            Some(WorkerMessage::Hello(hello)) => hello.deployments.into_iter().map(|held| held.deployment).collect(),
            other => unreachable!("the first report is a Hello, not {other:?}"),
        }
    }
}

fn hello(id: &WorkerId, number: usize, boot: u64, slots: u32, term: u64) -> WorkerHello {
    WorkerHello {
        worker: id.clone(),
        boot,
        version: "0".into(),
        tier: Tier::Cloud,
        site: "here".into(),
        labels: BTreeMap::new(),
        slots,
        memory_bytes: 1 << 30,
        data_address: net::address(number, boot),
        term,
        deployments: Vec::new(),
        prefetches: false,
    }
}

impl SimCluster {
    pub fn start_worker(&mut self, worker: usize) {
        let process = &mut self.workers[worker];
        process.boot += 1;
        let (boot, slots, term) = (process.boot, process.slots, process.disk_term);
        process.session = CoordinatorSession::new(hello(&process.id.clone(), worker, boot, slots, term));
        (process.up, process.frozen, process.link, process.pulling) = (true, false, None, false);
        (process.backoff_ms, process.woken_at) = (50, None);
        note!(self, "w{worker} starts, boot {boot}");
        let after = self.between(1, 300);
        self.send_to_worker(worker, after, SimWorkerEvent::Dial);
    }

    /// Simulates kill -9: all tasks of the worker are lost.
    pub fn kill_worker(&mut self, worker: usize) {
        note!(self, "w{worker} is killed");
        for link in self.links_of(worker) {
            self.cut_link(link, true);
        }
        let within = if self.chance(0.8) { 300 } else { 6_000 };
        for wire in self.wires_of(worker, None) {
            self.cut_wire(wire, within);
        }
        let process = &mut self.workers[worker];
        process.up = false;
        process.boot += 1; // events addressed to the old process must not reach the next one
        process.stash.clear();
        process.agents.clear();
        process.numbers.clear();
        self.wires.retain(|_, wire| wire.from.0 != worker);
    }

    /// Resumes a frozen worker and delivers all events that arrived meanwhile.
    pub fn thaw_worker(&mut self, worker: usize) {
        let process = &mut self.workers[worker];
        if !std::mem::replace(&mut process.frozen, false) {
            return;
        }
        note!(self, "w{worker} goes on");
        for event in std::mem::take(&mut self.workers[worker].stash) {
            self.handle(event);
        }
    }

    pub fn worker_hears(&mut self, worker: usize, what: SimWorkerEvent) {
        match what {
            SimWorkerEvent::Dial => self.dial(worker),
            SimWorkerEvent::Order { link, order } => {
                if self.workers[worker].link == Some(link) && self.links.get(&link).is_some_and(|link| !link.cut) {
                    note!(self, "w{worker} <- {}", words(&order));
                    self.step_session(worker, Step::Message(*order));
                }
            }
            SimWorkerEvent::Down { link } => {
                if self.workers[worker].link == Some(link) {
                    self.stream_ends(worker);
                    self.step_session(worker, Step::Disconnected);
                }
            }
            SimWorkerEvent::Pull { link } => self.pull(worker, link),
            SimWorkerEvent::Heartbeat { link } => {
                if self.workers[worker].link == Some(link) {
                    self.send_report(link, WorkerMessage::Heartbeat(WorkerLoad::default()));
                    self.send_to_worker(worker, HEARTBEAT_MS, SimWorkerEvent::Heartbeat { link });
                }
            }
            SimWorkerEvent::Wake => {
                self.workers[worker].woken_at = None;
                self.step_session(worker, Step::Tick);
            }
            SimWorkerEvent::Frame { wire, frame } => {
                let Some(found) = self.wires.get(&wire).filter(|wire| !wire.cut) else { return };
                let (task, channel) = (found.task, found.channel);
                if let Some(agent) = self.workers[worker].agent_of(&found.deployment) {
                    self.agent_hears(worker, agent, SimAgentEvent::Frame { task, channel, frame });
                }
            }
            SimWorkerEvent::Broken { deployment, peer } => {
                if let Some(agent) = self.workers[worker].agent_of(&deployment) {
                    self.agent_hears(worker, agent, SimAgentEvent::Broken { peer });
                }
            }
        }
    }

    fn dial(&mut self, worker: usize) {
        if self.workers[worker].link.is_some() {
            return;
        }
        match self.open_link(worker) {
            Some(link) => {
                self.workers[worker].link = Some(link);
                self.step_session(worker, Step::Connected);
            }
            None => self.dial_again(worker),
        }
    }

    fn dial_again(&mut self, worker: usize) {
        let backoff = self.workers[worker].backoff_ms;
        self.workers[worker].backoff_ms = (backoff * 2).min(2_000);
        let after = self.between(backoff / 2, backoff);
        self.send_to_worker(worker, after, SimWorkerEvent::Dial);
    }

    fn stream_ends(&mut self, worker: usize) {
        (self.workers[worker].link, self.workers[worker].pulling) = (None, false);
        self.dial_again(worker);
    }

    fn pull(&mut self, worker: usize, link: u64) {
        if self.workers[worker].link != Some(link) {
            return;
        }
        self.workers[worker].pulling = false;
        let room = self.between(1, 8);
        for _ in 0..room {
            let Some(report) = self.workers[worker].session.take_next_report() else { break };
            note!(self, "w{worker} -> {}", said(&report));
            self.send_report(link, report);
        }
        self.pull_soon(worker);
    }

    fn pull_soon(&mut self, worker: usize) {
        let process = &self.workers[worker];
        let Some(link) = process.link.filter(|_| !process.pulling && process.session.has_reports()) else { return };
        self.workers[worker].pulling = true;
        // Simulate a full control stream, which accepts no messages for a while.
        let stuck = self.weather.stuck;
        let after = if self.chance(stuck) { self.between(100, 1_500) } else { self.between(0, 5) };
        self.send_to_worker(worker, after, SimWorkerEvent::Pull { link });
    }

    /// Passes an event to the worker's session state machine and executes the resulting actions, as the real worker does.
    pub fn step_session(&mut self, worker: usize, event: Step) {
        let now = self.now;
        let mut actions = VecDeque::from(self.workers[worker].session.step(event, now));
        while let Some(action) = actions.pop_front() {
            let consequence = match action {
                Action::PersistTerm(term) => {
                    if self.calm_at_ms.is_none() && self.chance(0.01) {
                        self.stream_hung_up(worker);
                        Some(Step::Disconnected)
                    } else {
                        self.workers[worker].disk_term = term;
                        Some(Step::TermPersisted)
                    }
                }
                Action::Welcomed { .. } => {
                    self.workers[worker].backoff_ms = 50;
                    let link = self.workers[worker].link.expect("a Welcome comes on a stream");
                    self.send_to_worker(worker, 0, SimWorkerEvent::Heartbeat { link });
                    None
                }
                Action::Sites { .. } | Action::ChooseHeldRows(_) | Action::DeleteJobs(_) => None,
                Action::Prefetch(request) => Some(Step::Prefetched { job: request.job, epoch: request.epoch }),
                Action::Hangup(why) => {
                    note!(self, "w{worker} hangs up: {why}");
                    self.stream_hung_up(worker);
                    Some(Step::Disconnected)
                }
                Action::StartAgent { deployment, deploy } => {
                    self.start_agent(worker, deployment, *deploy);
                    None
                }
                Action::Command { deployment, command } => {
                    self.command_agent(worker, &deployment, command);
                    None
                }
                Action::DropAgent(deployment) => {
                    let process = &mut self.workers[worker];
                    if let Some(number) = process.numbers.remove(&deployment) {
                        process.agents.remove(&number);
                    }
                    None
                }
                Action::Warn { message, .. } => {
                    note!(self, "w{worker} warns: {message}");
                    None
                }
            };
            if let Some(event) = consequence {
                actions.extend(self.workers[worker].session.step(event, now));
            }
        }
        self.pull_soon(worker);
        let process = &mut self.workers[worker];
        if let Some(at) = process.session.next_tick_ms()
            && process.woken_at.is_none_or(|known| at < known)
        {
            process.woken_at = Some(at);
            self.send_to_worker(worker, at.saturating_sub(now), SimWorkerEvent::Wake);
        }
    }

    fn stream_hung_up(&mut self, worker: usize) {
        if let Some(link) = self.workers[worker].link {
            self.hang_up(link);
        }
        self.stream_ends(worker);
    }
}

fn words(order: &CoordinatorMessage) -> String {
    match &order.body {
        rpc::CoordinatorMessageBody::Welcome { .. } => format!("term {}: welcome", order.term),
        rpc::CoordinatorMessageBody::Prefetch(request) => format!("term {}: prefetch {}", order.term, request.epoch),
        rpc::CoordinatorMessageBody::Refused(error) => format!("term {}: refused: {error}", order.term),
        rpc::CoordinatorMessageBody::Command { deployment, command } => match command {
            rpc::AgentCommand::Deploy(deploy) => {
                let from = deploy.restore.as_ref().map(|manifest| manifest.epoch.0);
                format!("term {}: deploy {deployment} from {from:?}", order.term)
            }
            command => format!("term {}: {command:?} {deployment}", order.term),
        },
    }
}

fn said(report: &WorkerMessage) -> String {
    match report {
        WorkerMessage::ShuttingDown { within_ms } => format!("shuts down within {within_ms} ms"),
        WorkerMessage::Prefetched { epoch, .. } => format!("prefetched {epoch}"),
        WorkerMessage::Hello(hello) => format!("hello, boot {}, {:?}", hello.boot, hello.deployments),
        WorkerMessage::Heartbeat(_) => "heartbeat".into(),
        WorkerMessage::Event { deployment, event: rpc::DeploymentReport::Acked { epoch, subtask, state } } => {
            format!("acked {epoch} {subtask}, {} files, of {deployment}", state.keyed.len())
        }
        WorkerMessage::Event { deployment, event } => format!("{event:?} of {deployment}"),
        WorkerMessage::Log { .. } => "log".into(),
    }
}
