//! Three coordinators, five clients and a network, with faults drawn from a seed. The cluster starts as one voter and grows.

use super::disk::SimRaftDisk;
use super::node::{Completion, SimRaftMachine, SimRaftProcess};
use ef_coordinator::raft::{LogMembers, RaftEvent, RaftPacket};
use ef_tests::linearizable::{self, NEVER, RegisterOperation};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

const MACHINES: usize = 3;
const CLIENTS: usize = 5;
const TICK_MS: u64 = 100;
/// Faults begin until this time, and each lasts `FAULT_MS` at most.
const FAULTS_UNTIL_MS: u64 = 10_000;
const FAULT_MS: u64 = 4_000;
/// By this time the cluster must have its three voters, and have served a write.
const END_MS: u64 = 40_000;

/// A deliberate mistake that the checks must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicationBug {
    ReadWithoutConfirmation,
    LyingFsync,
    /// A machine with a new disk keeps its node id.
    ReusedId,
    /// A proposal is appended in whichever term the node leads by then.
    ProposalWithoutTerm,
}

/// What has happened in simulated runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicationStats {
    pub operations: u64,
    pub terms: u64,
    pub replaced: u64,
    pub snapshots: u64,
}

enum Happening {
    Tick(usize),
    Raft { node: u64, event: RaftEvent },
    Start(usize),
    Client,
    Fault,
}

/// One simulated run.
pub struct ReplicationWorld {
    random: SmallRng,
    bug: Option<ReplicationBug>,
    now: u64,
    /// Orders what happens within one millisecond.
    sequence: u64,
    agenda: BTreeMap<(u64, u64), Happening>,
    machines: Vec<SimRaftMachine>,
    /// Until when packets from one machine to another are dropped.
    cut_until: [[u64; MACHINES]; MACHINES],
    loss: f64,
    /// The wanted members, and for each learner the voter that it replaces.
    wanted: LogMembers,
    replaces: BTreeMap<u64, u64>,
    applied: BTreeMap<u64, u64>,
    history: Vec<RegisterOperation>,
    has_recovered: bool,
    stats: ReplicationStats,
}

impl ReplicationWorld {
    pub fn run(seed: u64, bug: Option<ReplicationBug>) -> Result<ReplicationStats, String> {
        let mut random = SmallRng::seed_from_u64(seed);
        let machine = |id: u64| {
            let mut disk = SimRaftDisk::with_voters(if id == 1 { vec![1] } else { Vec::new() });
            disk.lies = bug == Some(ReplicationBug::LyingFsync);
            SimRaftMachine { id, disk: Rc::new(RefCell::new(disk)), process: None, busy_until: 0 }
        };
        let (agenda, cut_until, replaces, applied, history, stats) = Default::default();
        let (machines, loss) = ((1..=3).map(machine).collect(), [0.0, 0.02, 0.15][random.random_range(0..3)]);
        let wanted = LogMembers { voters: [1].into(), learners: [2, 3].into() };
        let mut world = ReplicationWorld {
            random,
            bug,
            now: 0,
            sequence: 0,
            agenda,
            machines,
            cut_until,
            loss,
            wanted,
            replaces,
            applied,
            history,
            has_recovered: false,
            stats,
        };
        for at in 0..MACHINES {
            world.after(0..1, Happening::Start(at));
            world.after(0..TICK_MS, Happening::Tick(at));
        }
        (0..CLIENTS).for_each(|_| world.after(0..300, Happening::Client));
        world.after(200..1_500, Happening::Fault);
        while !world.has_recovered {
            let ((now, _), happening) = world.agenda.pop_first().expect("ticks never end");
            world.now = now;
            world.happen(happening)?;
            if now > END_MS {
                let status = |it: &SimRaftMachine| (it.id, it.process.as_ref().map(|process| process.core.status()));
                let statuses: Vec<_> = world.machines.iter().map(status).collect();
                return Err(format!(
                    "the cluster has not recovered from its faults: {statuses:?}, wanted {:?}",
                    world.wanted
                ));
            }
        }
        world.history.retain(|operation| operation.is_write || operation.returned != NEVER);
        world.stats.operations = world.history.len() as u64;
        linearizable::check(&world.history).map(|()| world.stats)
    }

    fn next(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    fn after(&mut self, delay_ms: std::ops::Range<u64>, happening: Happening) {
        let at = (self.now + self.random.random_range(delay_ms), self.next());
        self.agenda.insert(at, happening);
    }

    fn happen(&mut self, happening: Happening) -> Result<(), String> {
        match happening {
            Happening::Tick(at) => {
                self.after(TICK_MS..TICK_MS + 2, Happening::Tick(at));
                if self.machines[at].busy_until <= self.now {
                    self.promote(at);
                    let term = self.machines[at].process.as_ref().and_then(|process| process.term);
                    let reconfigure = term.map(|term| RaftEvent::Reconfigure { term, members: self.wanted.clone() });
                    self.step(at, reconfigure.into_iter().chain([RaftEvent::Tick]).collect())?;
                }
            }
            Happening::Raft { node, event } => {
                let Some(at) = self.machines.iter().position(|machine| machine.id == node) else { return Ok(()) };
                match self.machines[at].busy_until.saturating_sub(self.now) {
                    0 => self.step(at, vec![event])?,
                    busy => self.after(busy..busy + 20, Happening::Raft { node, event }),
                }
            }
            Happening::Start(at) if self.machines[at].process.is_none() => {
                self.machines[at].process = Some(SimRaftProcess::start(&self.machines[at], self.random.random()));
                self.step(at, Vec::new())?;
            }
            Happening::Start(_) => {}
            Happening::Client => {
                self.after(20..300, Happening::Client);
                self.operate()?;
            }
            Happening::Fault if self.now < FAULTS_UNTIL_MS => {
                self.after(100..1_500, Happening::Fault);
                self.fault()?;
            }
            Happening::Fault => self.loss = 0.0,
        }
        Ok(())
    }

    fn promote(&mut self, at: usize) {
        let SimRaftMachine { id, process, .. } = &self.machines[at];
        if process.as_ref().is_some_and(|it| it.core.status().applied > 0) && self.wanted.learners.remove(id) {
            self.wanted.voters.insert(*id);
            self.replaces.remove(id).map(|old| self.wanted.voters.remove(&old));
        }
    }

    /// A client calls a random machine. Only one that takes itself for the leader accepts the call.
    fn operate(&mut self) -> Result<(), String> {
        let (at, is_write, called) = (self.random.random_range(0..MACHINES), self.random.random(), self.next());
        let machine = &mut self.machines[at];
        let Some(process) = machine.process.as_mut().filter(|_| machine.busy_until <= self.now) else { return Ok(()) };
        let Some(term) = process.term.filter(|_| process.core.proposal_capacity() > 0) else { return Ok(()) };
        let number = self.history.len();
        self.history.push(RegisterOperation { is_write, value: called, called, returned: NEVER });
        match if is_write {
            Ok(process.write(number, called, term, self.bug))
        } else {
            process.read(number, term, self.bug)
        } {
            Ok(event) => self.step(at, vec![event])?,
            Err(done) => self.complete(at, done),
        }
        Ok(())
    }

    fn complete(&mut self, at: usize, (number, value): Completion) {
        let returned = self.next();
        let operation = &mut self.history[number];
        (operation.value, operation.returned) = (value, returned);
        let voters = self.machines[at].process.as_ref().map(|process| process.core.status().members.voters);
        let is_whole = voters.is_some_and(|voters| voters == self.machines.iter().map(|machine| machine.id).collect());
        self.has_recovered |= operation.is_write && is_whole && self.now > FAULTS_UNTIL_MS + FAULT_MS;
    }

    /// Feeds events to a machine, and lets it work until it is idle.
    fn step(&mut self, at: usize, mut events: Vec<RaftEvent>) -> Result<(), String> {
        let (mut packets, mut done, syncs) = (Vec::new(), Vec::new(), self.machines[at].disk.borrow().syncs);
        let Some(process) = &mut self.machines[at].process else { return Ok(()) };
        let worked = loop {
            let stepped = events.drain(..).try_for_each(|event| process.core.step(event));
            match stepped.and_then(|()| process.core.advance(&mut |packet| packets.push(packet))) {
                Ok(outputs) => process.outputs.extend(outputs),
                Err(error) => break Err(error),
            }
            if process.lags_until <= self.now {
                events = process.consume(&mut self.applied, &mut done)?;
            }
            if events.is_empty() && !process.core.has_work() {
                break Ok(process.core.status().term);
            }
        };
        packets.into_iter().for_each(|packet| self.send(at, packet));
        done.into_iter().for_each(|done| self.complete(at, done));
        match worked {
            Ok(term) => self.stats.terms = self.stats.terms.max(term),
            Err(_) if self.machines[at].disk.borrow().tears || self.bug.is_some() => self.crash(at, true),
            Err(error) => return Err(format!("a node has failed: {error}")),
        }
        let has_synced = self.machines[at].disk.borrow().syncs > syncs;
        if has_synced && self.now < FAULTS_UNTIL_MS && self.random.random_bool(0.02) {
            self.machines[at].busy_until = self.now + self.random.random_range(10..1_500);
        }
        Ok(())
    }

    fn send(&mut self, from: usize, RaftPacket { to, bytes, is_snapshot }: RaftPacket) {
        let receiver = self.machines.iter().position(|machine| machine.id == to && machine.process.is_some());
        let arrived =
            receiver.is_some_and(|at| self.cut_until[from][at] <= self.now) && !self.random.random_bool(self.loss);
        let copies = u32::from(arrived) * (1 + u32::from(self.random.random_bool(self.loss)));
        for _ in 0..copies {
            let delay_ms = if self.random.random_bool(self.loss) { 10..2_000 } else { 1..10 };
            self.after(delay_ms, Happening::Raft { node: to, event: RaftEvent::Received(bytes.clone()) });
        }
        self.stats.snapshots += u64::from(is_snapshot);
        let report = match is_snapshot {
            true => RaftEvent::SnapshotSent { node: to, arrived },
            false if !arrived && self.random.random() => RaftEvent::Unreachable { node: to },
            false => return,
        };
        self.after(1..200, Happening::Raft { node: self.machines[from].id, event: report });
    }

    fn crash(&mut self, at: usize, loses_power: bool) {
        self.machines[at].process = None;
        if loses_power {
            self.machines[at].disk.borrow_mut().lose_power();
        }
        self.after(10..FAULT_MS / 2, Happening::Start(at));
    }

    fn fault(&mut self) -> Result<(), String> {
        let leads = |machine: &SimRaftMachine| machine.process.as_ref().is_some_and(|process| process.term.is_some());
        let leader = self.machines.iter().position(leads).filter(|_| self.random.random_bool(0.6));
        let at = leader.unwrap_or_else(|| self.random.random_range(0..MACHINES));
        let until = self.now + self.random.random_range(100..FAULT_MS);
        match self.random.random_range(0..12) {
            0 => self.crash(at, false),
            1 => self.crash(at, true),
            2 => (0..MACHINES).for_each(|at| self.crash(at, true)),
            3 => self.machines[at].disk.borrow_mut().tears = true,
            4 => self.machines[at].busy_until = until,
            5 | 6 => {
                (0..MACHINES).for_each(|other| (self.cut_until[at][other], self.cut_until[other][at]) = (until, until))
            }
            7 => self.cut_until[at][self.random.random_range(0..MACHINES)] = until,
            8 | 9 => {
                self.machines[at].process.iter_mut().for_each(|process| process.lags_until = until);
                self.step(at, vec![RaftEvent::TransferLeadership])?;
                let other = self.machines[(at + 1) % MACHINES].id;
                self.after(100..600, Happening::Raft { node: other, event: RaftEvent::TransferLeadership });
            }
            _ => self.replace_disk(at),
        }
        Ok(())
    }

    /// Empties a disk, but only while all three machines vote: otherwise the majority would be lost for good.
    fn replace_disk(&mut self, at: usize) {
        let ids: Vec<u64> = self.machines.iter().map(|machine| machine.id).collect();
        let is_settled =
            |process: &SimRaftProcess| process.core.status().members.voters == ids.iter().copied().collect();
        if !self.machines.iter().all(|machine| machine.process.as_ref().is_some_and(is_settled)) {
            return;
        }
        self.crash(at, true);
        self.stats.replaced += 1;
        let machine = &mut self.machines[at];
        if self.bug == Some(ReplicationBug::ReusedId) {
            return drop(machine.disk.replace(SimRaftDisk::with_voters(ids)));
        }
        let new = ids.iter().max().expect("three machines") + 1;
        machine.disk.replace(SimRaftDisk::with_voters(Vec::new()));
        self.replaces.insert(new, std::mem::replace(&mut machine.id, new));
        self.wanted.learners.insert(new);
    }
}
