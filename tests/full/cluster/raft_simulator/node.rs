//! One simulated coordinator: the real Raft core, and a consumer that keeps one register the way the leader's loop keeps the
//! cluster's metadata. Like that loop, it decides each write from its own state, and may lag behind the Raft node.

use super::disk::{SimRaftDisk, SimRaftLog};
use super::world::ReplicationBug;
use bytes::Bytes;
use ef_coordinator::raft::{LogOutput, RaftCore, RaftEvent};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

/// The log is compacted this often, so that snapshots are common.
const COMPACT_ENTRIES: u64 = 12;

/// A machine with a disk and, unless it is down, a process.
pub struct SimRaftMachine {
    pub id: u64,
    pub disk: Rc<RefCell<SimRaftDisk>>,
    pub process: Option<SimRaftProcess>,
    /// The whole process is frozen, or waits for its disk, until this time.
    pub busy_until: u64,
}

/// A running coordinator.
pub struct SimRaftProcess {
    pub core: RaftCore<SimRaftLog>,
    pub outputs: VecDeque<LogOutput>,
    /// The consumer takes no outputs until this time, but still serves requests.
    pub lags_until: u64,
    pub term: Option<u64>,
    value: u64,
    /// The register's value once this leader's proposals are applied.
    decided: u64,
    /// The operations that wait for their round, or for their value to be applied.
    reads: BTreeMap<u64, usize>,
    writes: BTreeMap<u64, usize>,
    rounds: u64,
}

/// An operation's number and the value that it has read or written.
pub type Completion = (usize, u64);

impl SimRaftProcess {
    pub fn start(machine: &SimRaftMachine, seed: u64) -> SimRaftProcess {
        let core = RaftCore::new(SimRaftLog::open(&machine.disk), machine.id, seed).expect("the settings are valid");
        let (outputs, reads, writes) = Default::default();
        SimRaftProcess { core, outputs, lags_until: 0, term: None, value: 0, decided: 0, reads, writes, rounds: 0 }
    }

    /// Starts a read, which may complete at once.
    pub fn read(&mut self, operation: usize, term: u64, bug: Option<ReplicationBug>) -> Result<RaftEvent, Completion> {
        if bug == Some(ReplicationBug::ReadWithoutConfirmation) {
            return Err((operation, self.value));
        }
        self.rounds += 1;
        self.reads.insert(self.rounds, operation);
        Ok(RaftEvent::Confirm { term, round: self.rounds })
    }

    pub fn write(&mut self, operation: usize, value: u64, term: u64, bug: Option<ReplicationBug>) -> RaftEvent {
        let term = if bug == Some(ReplicationBug::ProposalWithoutTerm) { self.core.status().term } else { term };
        self.writes.insert(value, operation);
        let before = std::mem::replace(&mut self.decided, value);
        RaftEvent::Propose { term, data: [before.to_be_bytes(), value.to_be_bytes()].concat().into() }
    }

    /// Handles the log's outputs. `applied` holds the value at each log index, as the first node to apply it has found.
    pub fn consume(
        &mut self,
        applied: &mut BTreeMap<u64, u64>,
        done: &mut Vec<Completion>,
    ) -> Result<Vec<RaftEvent>, String> {
        let number = |bytes: &[u8]| u64::from_be_bytes(bytes.try_into().expect("eight bytes"));
        let mut events = Vec::new();
        while let Some(output) = self.outputs.pop_front() {
            let mut compacts = None;
            match output {
                LogOutput::Leader { term } => (self.term, self.decided) = (Some(term), self.value),
                LogOutput::Follower { .. } => (self.term, self.reads, self.writes) = Default::default(),
                LogOutput::Restored { data, .. } => self.value = number(&data),
                LogOutput::Confirmed { round } => {
                    done.extend(self.reads.remove(&round).map(|operation| (operation, self.value)))
                }
                LogOutput::SnapshotWanted { index } => compacts = Some(index),
                LogOutput::Applied { index, data, .. } => {
                    let (before, value) = (number(&data[..8]), number(&data[8..]));
                    if *applied.entry(index).or_insert(value) != value {
                        return Err(format!("the nodes disagree about entry {index}"));
                    }
                    if std::mem::replace(&mut self.value, value) != before {
                        return Err(format!("entry {index} was decided from an outdated state"));
                    }
                    done.extend(self.writes.remove(&value).map(|operation| (operation, value)));
                    compacts = index.is_multiple_of(COMPACT_ENTRIES).then_some(index);
                }
                LogOutput::Full(_) => {}
            }
            let state = Bytes::copy_from_slice(&self.value.to_be_bytes());
            events.extend(compacts.map(|index| RaftEvent::Compact { index, state }));
        }
        Ok(events)
    }
}
