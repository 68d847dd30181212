//! A simulated Raft log, of which a power loss keeps only what was synced.

use ef_coordinator::raft::{RaftLogStorage, RaftWrite};
use ef_proto::error::Error;
use raft::prelude::{ConfState, Entry, HardState, RaftState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, Storage, StorageError};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

#[derive(Clone, Default)]
struct Contents {
    snapshot: Snapshot,
    entries: Vec<Entry>,
    hard_state: HardState,
}

impl Contents {
    fn start(&self) -> u64 {
        self.snapshot.get_metadata().index
    }
}

/// A node's disk, which outlives its process.
#[derive(Default)]
pub struct SimRaftDisk {
    written: Contents,
    synced: Contents,
    pub syncs: u64,
    /// The power fails during the next synced write.
    pub tears: bool,
    /// A planted bug: the disk reports a sync that it has not done.
    pub lies: bool,
}

impl SimRaftDisk {
    pub fn with_voters(voters: Vec<u64>) -> SimRaftDisk {
        let metadata =
            SnapshotMetadata { conf_state: Some(ConfState { voters, ..ConfState::default() }), index: 0, term: 0 };
        let contents =
            Contents { snapshot: Snapshot { data: Vec::new(), metadata: Some(metadata) }, ..Contents::default() };
        SimRaftDisk { written: contents.clone(), synced: contents, ..SimRaftDisk::default() }
    }

    pub fn lose_power(&mut self) {
        (self.written, self.tears) = (self.synced.clone(), false);
    }

    fn sync(&mut self) -> Result<(), Error> {
        if self.tears {
            return Err(Error::corrupt("the power fails"));
        }
        self.syncs += 1;
        if !self.lies || self.syncs.is_multiple_of(16) {
            self.synced = self.written.clone();
        }
        Ok(())
    }
}

/// One process's handle to its disk.
pub struct SimRaftLog {
    disk: Rc<RefCell<SimRaftDisk>>,
    later_members: BTreeMap<u64, ConfState>,
}

impl SimRaftLog {
    pub fn open(disk: &Rc<RefCell<SimRaftDisk>>) -> SimRaftLog {
        SimRaftLog { disk: disk.clone(), later_members: BTreeMap::new() }
    }
}

impl RaftLogStorage for SimRaftLog {
    fn snapshot_index(&self) -> u64 {
        self.disk.borrow().written.start()
    }

    fn snapshot_data(&self) -> Result<Vec<u8>, Error> {
        Ok(self.disk.borrow().written.snapshot.data.clone())
    }

    fn save(&mut self, change: RaftWrite<'_>, sync: bool) -> Result<(), Error> {
        let disk = &mut *self.disk.borrow_mut();
        let log = &mut disk.written;
        log.hard_state = change.hard_state.unwrap_or(&log.hard_state).clone();
        if let Some(snapshot) = change.snapshot {
            (log.snapshot, log.entries) = (snapshot.clone(), Vec::new());
            log.hard_state.commit = log.hard_state.commit.max(log.start());
            self.later_members.clear();
        }
        if let Some(first) = change.entries.first() {
            log.entries.truncate((first.index - log.start() - 1) as usize);
            log.entries.extend_from_slice(change.entries);
        }
        if sync { disk.sync() } else { Ok(()) }
    }

    fn commit(&mut self, index: u64) -> Result<(), Error> {
        self.disk.borrow_mut().written.hard_state.commit = index;
        Ok(())
    }

    fn set_members(&mut self, index: u64, members: ConfState) -> Result<(), Error> {
        self.later_members.insert(index, members);
        self.disk.borrow_mut().sync()
    }

    fn compact(&mut self, index: u64, state: &[u8]) -> Result<(), Error> {
        let Some(term) = self.term(index).ok().filter(|_| index > self.snapshot_index()) else { return Ok(()) };
        let disk = &mut *self.disk.borrow_mut();
        let log = &mut disk.written;
        let members = self.later_members.range(..=index).next_back().map(|(_, members)| members);
        let conf_state = Some(members.unwrap_or(log.snapshot.get_metadata().get_conf_state()).clone());
        log.entries.drain(..(index - log.start()) as usize);
        log.snapshot = Snapshot { data: state.into(), metadata: Some(SnapshotMetadata { conf_state, index, term }) };
        disk.sync()
    }
}

impl Storage for SimRaftLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let log = &self.disk.borrow().written;
        Ok(RaftState {
            hard_state: log.hard_state.clone(),
            conf_state: log.snapshot.get_metadata().get_conf_state().clone(),
        })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        _: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let skipped = low.checked_sub(self.first_index()?).ok_or(StorageError::Compacted)?;
        Ok(self.disk.borrow().written.entries[skipped as usize..][..(high - low) as usize].to_vec())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let log = &self.disk.borrow().written;
        match index.checked_sub(log.start()).ok_or(StorageError::Compacted)? {
            0 => Ok(log.snapshot.get_metadata().term),
            after => Ok(log.entries.get(after as usize - 1).ok_or(StorageError::Unavailable)?.term),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.snapshot_index() + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.snapshot_index() + self.disk.borrow().written.entries.len() as u64)
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        let log = &self.disk.borrow().written;
        let ConfState { voters, learners, voters_outgoing, .. } = log.snapshot.get_metadata().get_conf_state();
        let is_listed = [voters, learners, voters_outgoing].iter().any(|nodes| nodes.contains(&to));
        match is_listed && log.start() >= request_index.max(1) {
            true => Ok(log.snapshot.clone()),
            false => Err(StorageError::SnapshotTemporarilyUnavailable.into()),
        }
    }
}
