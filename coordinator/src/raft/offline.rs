//! Creates and rewrites the log of a Raft node that is not running.

use super::log::{RaftLogStorage, RaftStorage, RaftWrite};
use crate::log::LogOutput;
use ef_proto::error::Error;
use raft::prelude::{ConfState, EntryType, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, Storage};
use std::path::Path;
use std::sync::Arc;

/// Creates the log of a node that joins a group. It has no members until the leader sends a snapshot.
pub fn create_empty(directory: &Path, id: u64) -> Result<(), Error> {
    RaftStorage::open_or_create(directory, id, &Snapshot::default(), Arc::default()).map(drop)
}

/// Creates a log with `id` as its only voter, which starts from `state` at `index`.
pub fn create_from_snapshot(directory: &Path, id: u64, index: u64, state: Vec<u8>) -> Result<(), Error> {
    RaftStorage::open_or_create(directory, id, &alone(id, index, 1, state), Arc::default()).map(drop)
}

fn alone(id: u64, index: u64, term: u64, data: Vec<u8>) -> Snapshot {
    let conf_state = Some(ConfState { voters: vec![id], ..ConfState::default() });
    Snapshot { data, metadata: Some(SnapshotMetadata { conf_state, index, term }) }
}

/// The log of a node that is not running, locked against a start.
pub struct StoppedLog {
    log: RaftStorage,
    id: u64,
}

impl StoppedLog {
    pub fn open(directory: &Path, id: u64) -> Result<StoppedLog, Error> {
        Ok(StoppedLog { log: RaftStorage::open(directory, id, Arc::default())?, id })
    }

    /// The snapshot and all entries after it, including those that this node does not know to be committed: the lost
    /// majority may have committed them.
    pub fn contents(&self) -> Result<Vec<LogOutput>, Error> {
        let index = self.log.snapshot_index();
        let data = self.log.snapshot_data()?.into();
        let entries = self.log.entries(index + 1, self.last()?.0 + 1, None, GetEntriesContext::empty(false));
        let entries = entries.map_err(unreadable)?.into_iter();
        let proposed =
            entries.filter(|entry| entry.entry_type == EntryType::EntryNormal as i32 && !entry.data.is_empty());
        let applied =
            proposed.map(|entry| LogOutput::Applied { index: entry.index, term: entry.term, data: entry.data.into() });
        Ok((index > 0).then_some(LogOutput::Restored { index, data }).into_iter().chain(applied).collect())
    }

    /// The log's last index and the node's term.
    fn last(&self) -> Result<(u64, u64), Error> {
        Ok((self.log.last_index().map_err(unreadable)?, self.log.initial_state().map_err(unreadable)?.hard_state.term))
    }

    /// Atomically replaces the log with `state`, and makes this node the only voter.
    pub fn continue_alone(mut self, state: Vec<u8>) -> Result<(), Error> {
        let (last, term) = self.last()?;
        let index = last + 1;
        let term = term + 1;
        let hard_state = HardState { term, vote: raft::INVALID_ID, commit: index };
        let snapshot = alone(self.id, index, term, state);
        self.log.save(RaftWrite { snapshot: Some(&snapshot), entries: &[], hard_state: Some(&hard_state) }, true)
    }
}

fn unreadable(error: raft::Error) -> Error {
    Error::corrupt(format!("cannot read the raft log: {error}"))
}
