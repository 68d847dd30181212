//! Simulates keyed state as RocksDB stores it: a memtable, immutable files, and incremental snapshots that upload new
//! files and reuse those of the newest snapshot that is known to be complete.

use super::jobs::SimRow;
use super::store::{SimStateFileEntries, SimStateKey};
use ef_proto::checkpoint::{StateFile, SubtaskState};
use ef_proto::ids::Epoch;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of state files; any more are compacted into one.
const FILES_MAX: usize = 4;

/// A snapshot of simulated keyed state that awaits upload. Each of its files is either already uploaded or a list of
/// entries to upload.
pub struct SimStagedSnapshot {
    pub sequence: u64,
    pub db_uid: String,
    pub key_groups: Range<u16>,
    pub files: Vec<(String, Result<StateFile, Arc<SimStateFileEntries>>)>,
}

/// The keyed state of one simulated subtask, with incremental snapshots as in RocksDB.
pub struct SimKeyedState {
    key_groups: Range<u16>,
    db_uid: String,
    live: BTreeMap<SimStateKey, SimRow>,
    /// Entries changed since the last snapshot.
    changed: BTreeMap<SimStateKey, Option<SimRow>>,
    files: Vec<(String, Arc<SimStateFileEntries>)>,
    next_file: u64,
    sequence: u64,
    confirmed: BTreeMap<String, StateFile>,
    uploaded: BTreeMap<u64, Vec<StateFile>>,
    unconfirmed: VecDeque<(Epoch, u64)>,
}

impl SimKeyedState {
    /// Restores keyed state under the new database id `db_uid`. `parents`: the checkpointed subtasks that held some of
    /// its key groups; `content`: the entries of their files.
    pub fn restore(
        key_groups: Range<u16>,
        db_uid: String,
        parents: &[SubtaskState],
        content: &BTreeMap<String, Arc<SimStateFileEntries>>,
    ) -> SimKeyedState {
        let mut keyed = SimKeyedState {
            key_groups: key_groups.clone(),
            db_uid,
            live: BTreeMap::new(),
            changed: BTreeMap::new(),
            files: Vec::new(),
            next_file: 1,
            sequence: 0,
            confirmed: BTreeMap::new(),
            uploaded: BTreeMap::new(),
            unconfirmed: VecDeque::new(),
        };
        let parents: Vec<&SubtaskState> = parents.iter().filter(|parent| !parent.keyed.is_empty()).collect();
        for parent in &parents {
            let mut live: BTreeMap<SimStateKey, SimRow> = BTreeMap::new();
            for file in &parent.keyed {
                apply(&mut live, &content[&file.path]);
            }
            keyed.live.extend(live.into_iter().filter(|((group, ..), _)| key_groups.contains(group)));
        }
        match parents[..] {
            // If the restored state comes from a single subtask with the same key groups, reuse its files and continue
            // their numbering.
            [parent] if parent.key_groups == key_groups => {
                let there = |file: &StateFile| (file.name.clone(), content[&file.path].clone());
                keyed.files = parent.keyed.iter().map(there).collect();
                keyed.confirmed = by_name(parent.keyed.clone());
                let numbers = parent.keyed.iter().filter_map(|file| file.name[..6].parse::<u64>().ok());
                keyed.next_file = numbers.max().unwrap_or(0) + 1;
            }
            _ => keyed.changed = keyed.live.iter().map(|(key, row)| (*key, Some(*row))).collect(),
        }
        keyed
    }

    pub fn get(&self, key: &SimStateKey) -> Option<SimRow> {
        self.live.get(key).copied()
    }

    pub fn put(&mut self, key: SimStateKey, row: SimRow) {
        assert!(self.key_groups.contains(&key.0), "a row of another subtask's key group");
        self.live.insert(key, row);
        self.changed.insert(key, Some(row));
    }

    pub fn delete(&mut self, key: SimStateKey) {
        self.live.remove(&key);
        self.changed.insert(key, None);
    }

    pub fn iter(&self) -> impl Iterator<Item = (&SimStateKey, &SimRow)> {
        self.live.iter()
    }

    pub fn snapshot(&mut self, epoch: Epoch) -> SimStagedSnapshot {
        self.sequence += 1;
        self.unconfirmed.push_back((epoch, self.sequence));
        if !self.changed.is_empty() {
            let entries = std::mem::take(&mut self.changed).into_iter().collect();
            self.add(entries);
        }
        if self.files.len() > FILES_MAX {
            self.files.clear();
            let entries = self.live.iter().map(|(key, row)| (*key, Some(*row))).collect();
            self.add(entries);
        }
        let files = self
            .files
            .iter()
            .map(|(name, entries)| (name.clone(), self.confirmed.get(name).cloned().ok_or_else(|| entries.clone())));
        let files = files.collect();
        SimStagedSnapshot {
            sequence: self.sequence,
            db_uid: self.db_uid.clone(),
            key_groups: self.key_groups.clone(),
            files,
        }
    }

    fn add(&mut self, entries: SimStateFileEntries) {
        self.files.push((format!("{:06}.sst", self.next_file), Arc::new(entries)));
        self.next_file += 1;
    }

    /// Records a snapshot's uploaded files. `hasty` enables the deliberate bug of reusing them before their checkpoint
    /// has completed.
    pub fn uploaded(&mut self, sequence: u64, files: Vec<StateFile>, hasty: bool) {
        if hasty {
            self.confirmed.extend(by_name(files.clone()));
        }
        self.uploaded.insert(sequence, files);
    }

    pub fn complete(&mut self, epoch: Epoch) {
        while let Some((of, sequence)) = self.unconfirmed.front().copied().filter(|(of, _)| *of <= epoch) {
            self.unconfirmed.pop_front();
            // Only the completed checkpoint's snapshot counts: files of older snapshots that never completed must not be reused.
            if of == epoch {
                let later = self.uploaded.split_off(&(sequence + 1));
                if let Some(files) = self.uploaded.remove(&sequence) {
                    self.confirmed = by_name(files);
                }
                self.uploaded = later;
            }
        }
    }

    pub fn abort(&mut self, epoch: Epoch) {
        self.unconfirmed.retain(|(of, _)| *of > epoch);
    }
}

fn by_name(files: Vec<StateFile>) -> BTreeMap<String, StateFile> {
    files.into_iter().map(|file| (file.name.clone(), file)).collect()
}

fn apply(live: &mut BTreeMap<SimStateKey, SimRow>, entries: &SimStateFileEntries) {
    for (key, row) in entries {
        match row {
            Some(row) => drop(live.insert(*key, *row)),
            None => drop(live.remove(key)),
        }
    }
}
