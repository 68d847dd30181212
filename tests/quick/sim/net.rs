//! The simulated network: control streams between workers and the coordinator, and data channels between workers.
//! Messages arrive in order, with delays. A connection may break at any moment; its two ends notice at different times,
//! some only by a timeout.

use super::agent::SimAgentEvent;
use super::coordinator::SimCoordinatorEvent;
use super::task::SimFrame;
use super::worker::SimWorkerEvent;
use super::world::SimCluster;
use crate::note;
use ef_coordinator::leader::SessionId;
use ef_proto::ids::{DeploymentId, SubtaskId, WorkerId};
use ef_proto::rpc::{CoordinatorMessage, WorkerMessage};
use std::collections::VecDeque;

/// The coordinator's node number in the network.
pub const COORDINATOR: usize = usize::MAX;

/// How long a sender waits for the receiving worker's tasks to start.
const CONNECT_MS: u64 = 6_000;

/// A simulated control connection between a worker and the coordinator.
pub struct SimControlStream {
    pub worker: usize,
    /// Whether the coordinator has received the control stream's first message (`Hello`), and has not yet noticed its end.
    pub open: bool,
    pub greeted: bool,
    /// The coordinator has noticed that the stream has ended.
    pub ended: bool,
    /// The stream no longer delivers anything, whether or not its ends have noticed.
    pub cut: bool,
    to_coordinator_ms: u64,
    to_worker_ms: u64,
}

/// A simulated network channel from a task to a task on another worker.
pub struct SimDataChannel {
    pub from: (usize, u64, u64),
    pub to: usize,
    /// The boot count of the worker process that this channel was opened to, which distinguishes it from later restarts.
    to_boot: u64,
    pub deployment: DeploymentId,
    pub task: SubtaskId,
    pub channel: usize,
    connected: bool,
    pub cut: bool,
    waiting: VecDeque<SimFrame>,
    arrives_ms: u64,
    since_ms: u64,
}

impl SimCluster {
    pub fn reaches(&self, a: usize, b: usize) -> bool {
        !self.partitions.contains(&(a.min(b), a.max(b)))
    }

    /// Opens a control stream from a worker; None if the coordinator is unreachable.
    pub fn open_link(&mut self, worker: usize) -> Option<u64> {
        if !self.coordinator.up || !self.reaches(worker, COORDINATOR) {
            return None;
        }
        let id = self.number();
        let link = SimControlStream {
            worker,
            open: false,
            greeted: false,
            ended: false,
            cut: false,
            to_coordinator_ms: 0,
            to_worker_ms: 0,
        };
        self.links.insert(id, link);
        Some(id)
    }

    pub fn send_report(&mut self, id: u64, report: WorkerMessage) {
        let delay = self.weather.message_ms;
        let at = self.now + self.between(1, delay);
        let Some(link) = self.links.get_mut(&id).filter(|link| !link.cut) else { return };
        link.to_coordinator_ms = link.to_coordinator_ms.max(at);
        let after = link.to_coordinator_ms - self.now;
        self.send_to_coordinator(after, SimCoordinatorEvent::Report { link: id, report: Box::new(report) });
    }

    pub fn send_order(&mut self, session: SessionId, order: CoordinatorMessage) {
        let delay = self.weather.message_ms;
        let at = self.now + self.between(1, delay);
        let Some(link) = self.links.get_mut(&session.0).filter(|link| link.open && !link.cut) else { return };
        link.to_worker_ms = link.to_worker_ms.max(at);
        let (worker, after) = (link.worker, link.to_worker_ms - self.now);
        self.send_to_worker(worker, after, SimWorkerEvent::Order { link: session.0, order: Box::new(order) });
    }

    /// The coordinator closes the stream; messages that were already sent still arrive.
    pub fn close_link(&mut self, session: SessionId) {
        let Some(link) = self.links.get_mut(&session.0) else { return };
        link.open = false;
        let (worker, cut, at) = (link.worker, link.cut, link.to_worker_ms.max(self.now));
        if !cut {
            self.send_to_worker(worker, at - self.now + 1, SimWorkerEvent::Down { link: session.0 });
            self.send_to_coordinator(1, SimCoordinatorEvent::Down { link: session.0 });
        }
    }

    /// Breaks a control stream. `quick`: both ends notice promptly, as when the kernel resets the connection.
    pub fn cut_link(&mut self, id: u64, quick: bool) {
        let Some(link) = self.links.get_mut(&id).filter(|link| !link.cut) else { return };
        link.cut = true;
        let worker = link.worker;
        note!(self, "stream {id} of w{worker} is cut");
        let slow = |world: &mut SimCluster| if quick { 200 } else { world.between(100, 6_000) };
        let (first, second) = (slow(self), slow(self));
        let first = self.between(1, first);
        self.send_to_worker(worker, first, SimWorkerEvent::Down { link: id });
        if !self.chance(0.2) {
            let second = self.between(1, second);
            self.send_to_coordinator(second, SimCoordinatorEvent::Down { link: id });
        }
    }

    /// The worker closes the stream.
    pub fn hang_up(&mut self, id: u64) {
        if let Some(link) = self.links.get_mut(&id).filter(|link| !link.cut) {
            link.cut = true;
            self.send_to_coordinator(5, SimCoordinatorEvent::Down { link: id });
        }
    }

    pub fn links_of(&self, worker: usize) -> Vec<u64> {
        self.links.iter().filter(|(_, link)| link.worker == worker && !link.cut).map(|(id, _)| *id).collect()
    }

    /// Opens a channel to a task on the worker at `address`. That task may not exist yet.
    pub fn open_wire(
        &mut self,
        (worker, agent): (usize, u64),
        address: &str,
        deployment: &DeploymentId,
        task: SubtaskId,
        channel: usize,
    ) -> u64 {
        let (to, to_boot) = parse_address(address);
        let id = self.number();
        let wire = SimDataChannel {
            from: (worker, self.workers[worker].boot, agent),
            to,
            to_boot,
            deployment: deployment.clone(),
            task,
            channel,
            connected: false,
            cut: false,
            waiting: VecDeque::new(),
            arrives_ms: 0,
            since_ms: self.now,
        };
        self.wires.insert(id, wire);
        let after = self.between(0, 5);
        self.send_to_agent(worker, agent, after, SimAgentEvent::Connect { wire: id });
        id
    }

    /// The sender tries to connect the channel to the receiving task.
    pub fn connect(&mut self, id: u64) {
        let Some(wire) = self.wires.get(&id).filter(|wire| !wire.cut) else { return };
        let (worker, _, agent) = wire.from;
        let to = &self.workers[wire.to];
        let there = to.up && to.boot == wire.to_boot && self.reaches(worker, wire.to);
        let gate = there.then(|| to.agent_of(&wire.deployment)).flatten();
        if gate.is_some() {
            let wire = self.wires.get_mut(&id).expect("just found");
            wire.connected = true;
            let waiting = std::mem::take(&mut wire.waiting);
            waiting.into_iter().for_each(|frame| self.send_frame(id, frame));
            return;
        }
        let gone = to.up && to.boot != wire.to_boot;
        let name = format!("{} of w{}", wire.deployment, wire.to);
        if gone || self.now > wire.since_ms + CONNECT_MS {
            return self.fail_agent(worker, agent, format!("no channel to the tasks of {name}"));
        }
        let after = self.between(10, 120);
        self.send_to_agent(worker, agent, after, SimAgentEvent::Connect { wire: id });
    }

    pub fn send_frame(&mut self, id: u64, frame: SimFrame) {
        let delay = self.weather.frame_ms;
        let at = self.now + self.between(0, delay);
        let Some(wire) = self.wires.get_mut(&id).filter(|wire| !wire.cut) else { return };
        if !wire.connected {
            return wire.waiting.push_back(frame);
        }
        wire.arrives_ms = wire.arrives_ms.max(at);
        let (worker, boot, after) = (wire.to, wire.to_boot, wire.arrives_ms - self.now);
        // Address the data frame to the worker process; the job that receives it is looked up on arrival.
        let event = super::world::SimEvent::Worker { worker, boot, what: SimWorkerEvent::Frame { wire: id, frame } };
        self.later(after, event);
    }

    /// Breaks a channel. The tasks at both ends fail, each after its own delay, if they still exist.
    pub fn cut_wire(&mut self, id: u64, within_ms: u64) {
        let Some(wire) = self.wires.get_mut(&id).filter(|wire| !wire.cut) else { return };
        wire.cut = true;
        let (from, to, to_boot, deployment) = (wire.from, wire.to, wire.to_boot, wire.deployment.clone());
        let (first, second) = (self.between(1, within_ms), self.between(1, within_ms));
        let (worker, boot, agent) = from;
        let what = SimAgentEvent::Broken { peer: to };
        self.later(first, super::world::SimEvent::Agent { worker, boot, agent, what });
        let what = SimWorkerEvent::Broken { deployment, peer: worker };
        self.later(second, super::world::SimEvent::Worker { worker: to, boot: to_boot, what });
    }

    /// Removes the channels of a job's tasks on this worker after they have exited cleanly, without failing any task.
    pub fn drop_wires(&mut self, worker: usize, agent: u64, deployment: &DeploymentId) {
        for wire in self.wires.values_mut() {
            let from_it = (wire.from.0, wire.from.2) == (worker, agent);
            wire.cut |= from_it || (wire.to == worker && wire.deployment == *deployment);
        }
        self.wires.retain(|_, wire| !wire.cut);
    }

    /// The ids of all data channels from and to `worker`, or only of those between it and `other`.
    pub fn wires_of(&self, worker: usize, other: Option<usize>) -> Vec<u64> {
        let of = |wire: &SimDataChannel| {
            let (from, to) = (wire.from.0, wire.to);
            (from == worker && other.is_none_or(|other| to == other))
                || (to == worker && other.is_none_or(|other| from == other))
        };
        self.wires.iter().filter(|(_, wire)| of(wire)).map(|(id, _)| *id).collect()
    }
}

pub fn address(worker: usize, boot: u64) -> String {
    format!("{worker}:{boot}")
}

fn parse_address(address: &str) -> (usize, u64) {
    let (worker, boot) = address.split_once(':').expect("an address of ours");
    (worker.parse().expect("a number"), boot.parse().expect("a number"))
}

pub fn worker_number(id: &WorkerId) -> usize {
    id.0[1..].parse().expect("w and a number")
}
