//! The `Storage` implementation for raft-rs, and the driver's writes, each of which is one batch.
//!
//! Entries are read directly from RocksDB: they were usually just written and are still in its memtable, and an
//! in-memory copy of the tail would need its own bound and fallback. Frequently used values are kept in memory: terms,
//! index bounds and the hard state. Everything is read and verified once when the log is opened, so that corruption
//! causes an error then rather than a panic later.

use super::super::counts::RaftWriteCounters;
use super::disk::RaftDatabase;
use super::terms::TermRuns;
use super::{entry, format, hard_state, snapshot};
use ef_proto::error::Error;
use raft::prelude::{ConfState, Entry, EntryType, HardState, RaftState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, Storage, StorageError};
use rocksdb::WriteBatch;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

/// The storage of a Raft node: what raft-rs reads, and the writes that it leaves to its caller. Each write is atomic.
pub trait RaftLogStorage: Storage {
    fn snapshot_index(&self) -> u64;

    /// Reads the state machine's snapshot, which is as of [`RaftLogStorage::snapshot_index`].
    fn snapshot_data(&self) -> Result<Vec<u8>, Error>;

    /// Writes the data of a `Ready`, if there is any. With `sync` it is durable on return.
    fn save(&mut self, change: RaftWrite<'_>, sync: bool) -> Result<(), Error>;

    /// Stores the commit index. Not synced, because after a power loss it is recovered from the entries.
    fn commit(&mut self, index: u64) -> Result<(), Error>;

    /// Notes the members after the entry at `index`, for snapshots. After a restart that entry is applied again, so
    /// this syncs the commit index: recovering it could take the votes of members that are gone.
    fn set_members(&mut self, index: u64, members: ConfState) -> Result<(), Error>;

    /// Durably replaces the entries up to `index` with a snapshot of the state machine.
    fn compact(&mut self, index: u64, state: &[u8]) -> Result<(), Error>;
}

/// A Raft node's persistent log.
pub struct RaftStorage {
    id: u64,
    disk: RaftDatabase,
    hard_state: HardState,
    /// The Raft group's members as of the log's snapshot.
    members: ConfState,
    /// The members after each later entry that has changed them, by index.
    later_members: BTreeMap<u64, ConfState>,
    terms: TermRuns,
    counters: Arc<RaftWriteCounters>,
}

/// The data that one raft-rs `Ready` round must write to disk.
#[derive(Default)]
pub struct RaftWrite<'a> {
    /// A snapshot that replaces the whole log.
    pub snapshot: Option<&'a Snapshot>,
    /// Entries that replace the stored ones from their first index onwards.
    pub entries: &'a [Entry],
    pub hard_state: Option<&'a HardState>,
}

impl RaftStorage {
    /// Opens the log of node `id`. If the directory is empty, creates it with `id` as the only voter.
    pub fn open(directory: &Path, id: u64, counters: Arc<RaftWriteCounters>) -> Result<RaftStorage, Error> {
        let members = ConfState { voters: vec![id], ..ConfState::default() };
        let metadata = Some(SnapshotMetadata { conf_state: Some(members), ..SnapshotMetadata::default() });
        RaftStorage::open_or_create(directory, id, &Snapshot { data: Vec::new(), metadata }, counters)
    }

    /// Opens the log of node `id`. If the directory is empty, creates a log that starts from `first`.
    pub fn open_or_create(
        directory: &Path,
        id: u64,
        first: &Snapshot,
        counters: Arc<RaftWriteCounters>,
    ) -> Result<RaftStorage, Error> {
        let start = first.get_metadata();
        let version = if start.get_conf_state().voters == [1] { format::SINGLE } else { format::GROUP };
        let hard_state = HardState { term: start.term, vote: raft::INVALID_ID, commit: start.index };
        let disk = RaftDatabase::open(
            directory,
            &[
                (format::KEY, format::encode(version, id)),
                (hard_state::KEY, hard_state::encode(&hard_state)),
                (snapshot::KEY, snapshot::encode(start, &first.data)),
            ],
        )?;

        let found = format::decode(&disk.read(format::KEY)?).map_err(|e| disk.locate(e))?;
        if found != id {
            return Err(disk.locate(Error::invalid(format!("the log belongs to node {found}, not to node {id}"))));
        }

        let hard_state = hard_state::decode(&disk.read(hard_state::KEY)?).map_err(|e| disk.locate(e))?;
        let snapshot = snapshot::decode(&disk.read(snapshot::KEY)?).map_err(|e| disk.locate(e))?;
        let metadata = snapshot.metadata.expect("decoded with it");
        let terms = check_entries(&disk, &metadata, hard_state.term)?;

        if !(terms.start()..=terms.last()).contains(&hard_state.commit) {
            let start = terms.start();
            let last = terms.last();
            let commit = hard_state.commit;
            return Err(
                disk.damaged(format!("entry {commit} is committed, but the log spans only indexes {start} to {last}"))
            );
        }

        let members = metadata.conf_state.unwrap_or_default();
        Ok(RaftStorage { id, disk, hard_state, members, later_members: BTreeMap::new(), terms, counters })
    }
}

impl RaftLogStorage for RaftStorage {
    fn snapshot_index(&self) -> u64 {
        self.terms.start()
    }

    fn snapshot_data(&self) -> Result<Vec<u8>, Error> {
        Ok(self.read_snapshot()?.data)
    }

    fn save(&mut self, change: RaftWrite<'_>, sync: bool) -> Result<(), Error> {
        let mut batch = WriteBatch::default();
        let mut terms = self.terms.clone();
        let mut hard_state = change.hard_state.unwrap_or(&self.hard_state).clone();
        let mut members = None;

        if let Some(Snapshot { data, metadata }) = change.snapshot {
            let metadata = metadata.as_ref().expect("a snapshot that is not empty has an index");
            batch.put_cf(self.disk.meta(), snapshot::KEY, snapshot::encode(metadata, data));
            self.delete_entries(&mut batch, terms.start(), terms.last());
            terms = TermRuns::new(metadata.index, metadata.term);
            hard_state.commit = hard_state.commit.max(metadata.index);
            members = metadata.conf_state.clone();
        }

        if let Some(first) = change.entries.first() {
            self.delete_entries(&mut batch, first.index, terms.last());
        }

        for entry in change.entries {
            batch.put_cf(self.disk.log(), entry::key(entry.index), entry::encode(entry));
            terms.append(entry.index, entry.term);
        }

        if change.entries.iter().any(|entry| entry.get_entry_type() != EntryType::EntryNormal) {
            batch.put_cf(self.disk.meta(), format::KEY, format::encode(format::GROUP, self.id));
        }
        if hard_state != self.hard_state {
            batch.put_cf(self.disk.meta(), hard_state::KEY, hard_state::encode(&hard_state));
        }
        if batch.is_empty() {
            return Ok(());
        }

        self.write(batch, sync)?;
        (self.terms, self.hard_state) = (terms, hard_state);
        if let Some(members) = members {
            self.members = members;
            self.later_members.clear();
        }
        Ok(())
    }

    fn commit(&mut self, index: u64) -> Result<(), Error> {
        let hard_state = HardState { commit: index, ..self.hard_state.clone() };
        self.save(RaftWrite { hard_state: Some(&hard_state), ..RaftWrite::default() }, false)
    }

    fn set_members(&mut self, index: u64, members: ConfState) -> Result<(), Error> {
        self.later_members.insert(index, members);
        let mut batch = WriteBatch::default();
        batch.put_cf(self.disk.meta(), hard_state::KEY, hard_state::encode(&self.hard_state));
        self.write(batch, true)
    }

    fn compact(&mut self, index: u64, state: &[u8]) -> Result<(), Error> {
        let start = self.terms.start();
        let commit = self.hard_state.commit;
        if index <= start {
            tracing::debug!(index, start, "ignoring a snapshot that is not newer than the stored one");
            return Ok(());
        }

        assert!(
            index <= commit,
            "cannot store a raft snapshot as of index {index}: only entries up to {commit} are committed"
        );

        let term = self.terms.get(index).expect("committed entries are in the log");
        let members =
            self.later_members.range(..=index).next_back().map_or(&self.members, |(_, members)| members).clone();
        let metadata = SnapshotMetadata { conf_state: Some(members.clone()), index, term };
        let mut batch = WriteBatch::default();
        batch.put_cf(self.disk.meta(), snapshot::KEY, snapshot::encode(&metadata, state));
        self.delete_entries(&mut batch, start, index);
        self.write(batch, true)?;
        self.terms.compact(index);
        self.members = members;
        self.later_members.retain(|at, _| *at > index);
        Ok(())
    }
}

impl RaftStorage {
    /// Deletes the entries from `from` to `to`, inclusive.
    fn delete_entries(&self, batch: &mut WriteBatch, from: u64, to: u64) {
        if from <= to {
            batch.delete_range_cf(self.disk.log(), entry::key(from), entry::key(to + 1));
        }
    }

    fn write(&self, batch: WriteBatch, sync: bool) -> Result<(), Error> {
        self.counters.write(sync, || self.disk.write(batch, sync))
    }

    fn read_snapshot(&self) -> Result<Snapshot, Error> {
        snapshot::decode(&self.disk.read(snapshot::KEY)?).map_err(|e| self.disk.locate(e))
    }

    fn read_entries(&self, low: u64, high: u64, bytes_max: u64) -> Result<Vec<Entry>, Error> {
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        let mut next = low;
        self.disk.scan(&entry::key(low), &mut |key, value| {
            bytes += value.len() as u64;
            // Always return at least one entry, or raft would get stuck on an entry larger than its read limit.
            if next == high || (bytes > bytes_max && next > low) {
                return Ok(false);
            }
            let entry = entry::decode(key, value).map_err(|e| self.disk.locate(e))?;
            if entry.index != next {
                return Err(self.disk.damaged(format!("entry {next} is missing")));
            }
            entries.push(entry);
            next += 1;
            Ok(true)
        })?;

        if entries.is_empty() && low < high {
            return Err(self.disk.damaged(format!("entry {low} is missing")));
        }
        Ok(entries)
    }
}

/// Verifies every entry once: there are no gaps, terms never decrease, and no term is later than the node's own.
fn check_entries(disk: &RaftDatabase, snapshot: &SnapshotMetadata, own_term: u64) -> Result<TermRuns, Error> {
    let mut terms = TermRuns::new(snapshot.index, snapshot.term);
    let mut term = snapshot.term;
    disk.scan(&[], &mut |key, value| {
        let entry = entry::decode(key, value).map_err(|e| disk.locate(e))?;
        let expected = terms.last() + 1;
        if entry.index != expected {
            return Err(disk.damaged(format!("found entry {} where entry {expected} was expected", entry.index)));
        }

        if entry.term < term || entry.term > own_term {
            let index = entry.index;
            let found = entry.term;
            return Err(disk.damaged(format!(
                "entry {index} has term {found}, which is outside the valid range of {term} to {own_term}"
            )));
        }

        term = entry.term;
        terms.append(entry.index, term);
        Ok(true)
    })?;
    Ok(terms)
}

fn other(error: Error) -> raft::Error {
    raft::Error::Store(StorageError::Other(Box::new(error)))
}

impl Storage for RaftStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState { hard_state: self.hard_state.clone(), conf_state: self.members.clone() })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.first_index()? {
            return Err(StorageError::Compacted.into());
        }
        let last = self.terms.last();
        assert!(high <= last + 1, "raft entries up to index {high} were requested, but the log ends at index {last}");
        self.read_entries(low, high, max_size.into().unwrap_or(u64::MAX)).map_err(other)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let absent = if index < self.terms.start() { StorageError::Compacted } else { StorageError::Unavailable };
        self.terms.get(index).ok_or(absent.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.terms.start() + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.terms.last())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        // A node ignores a snapshot that does not list it.
        let ConfState { voters, learners, voters_outgoing, .. } = &self.members;
        let is_listed = [voters, learners, voters_outgoing].iter().any(|nodes| nodes.contains(&to));
        if self.terms.start() < request_index.max(1) || !is_listed {
            // raft-rs will ask again, and the log's consumer has been asked to compact.
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        self.read_snapshot().map_err(other)
    }
}
