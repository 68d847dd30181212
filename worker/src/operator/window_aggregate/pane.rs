//! The keys and accumulators of one slice (or one attached window), and their storage. Store key: key group (u16 BE),
//! end and start (i64 BE, sign flipped), the key's bytes. Value: the accumulator state.
//!
//! A slice records the key groups in which the store has entries for it, even across a restore. So loading it costs one
//! short scan per such key group (about 5 µs in RocksDB, each yielding at least one entry), and no scan crosses the
//! tombstones of deleted slices, which precede it in every key group. Slices are deleted key by key, because each range
//! deletion slows every later scan until the next flush, which would add up over many small windows. Range deletion is
//! used only for key groups with many keys.

use crate::error::{Error, Result};
use crate::keys::{KeyTable, RowSelection};
use crate::operator::accumulate::GroupAccumulators;
use crate::operator::group_set::KeyGroupSet;
use crate::operator::store_keys::SortedStoreKeys;
use crate::state::{KeyedStateStore, StateStoreKind};
use arrow_array::ArrayRef;
use ef_proto::keys::key_group;
use ef_proto::plan::AggregateCall;
use ef_proto::schema::DataType;

/// The end and the start of a window slice, in that order so that slices sort by end. The start matters only for
/// windows whose bounds are input columns, which may share an end.
pub type SliceSpan = (i64, i64);

/// Flag of a key in a window slice: its accumulators changed since they were last written to the state store.
const DIRTY: u8 = 1;
/// Flag of a key in a window slice: its accumulators in memory include everything that the state store has for it.
const COMPLETE: u8 = 2;
/// Flag of a key in a window slice: the state store has an entry for it.
const STORED: u8 = 4;

/// If a window slice has at least this many keys in a key group, they are removed with one range deletion instead of one by one.
const RANGE_KEYS: usize = 1024;

/// The length of a store key's prefix, before the grouping key.
pub const PREFIX: usize = 18;

/// The grouping keys and their accumulators in one window slice, the unit of time of which windows are composed.
pub struct WindowPane {
    pub keys: KeyTable,
    pub accumulators: GroupAccumulators,
    /// For each key of this window slice that was merged into a window before, its cached index in the
    /// [`super::merged::SliceMergeTable`].
    pub merged: Vec<u32>,
    flags: Vec<u8>,
    /// Whether the store may hold state of this window slice that is not in memory.
    pub spilled: bool,
    /// The key groups in which the store, or the last snapshot, has entries for this window slice.
    pub stored: KeyGroupSet,
}

pub fn prefix(group: u16, span: SliceSpan, out: &mut Vec<u8>) {
    out.extend_from_slice(&group.to_be_bytes());
    for time in [span.0, span.1] {
        out.extend_from_slice(&((time as u64) ^ (1 << 63)).to_be_bytes());
    }
}

pub fn parse(key: &[u8]) -> Result<(SliceSpan, &[u8])> {
    let time = |at: usize| {
        let bytes: Option<[u8; 8]> = key.get(at..at + 8).and_then(|bytes| bytes.try_into().ok());
        bytes.map(|bytes| (u64::from_be_bytes(bytes) ^ (1 << 63)) as i64)
    };
    match (time(2), time(10)) {
        (Some(end), Some(start)) => Ok(((end, start), &key[PREFIX..])),
        _ => Err(Error::corrupt("a key of a window's state is cut short")),
    }
}

impl WindowPane {
    pub fn new(types: &[DataType], aggregates: &[AggregateCall]) -> Result<WindowPane> {
        Ok(WindowPane {
            keys: KeyTable::new(types)?,
            accumulators: GroupAccumulators::new(aggregates, false)?,
            merged: Vec::new(),
            flags: Vec::new(),
            spilled: false,
            stored: KeyGroupSet::default(),
        })
    }

    /// Looks up or creates the groups of these rows, and grows the accumulators to match.
    pub fn intern(
        &mut self,
        columns: &[ArrayRef],
        hashes: &[u64],
        rows: RowSelection<'_>,
        groups: &mut Vec<u32>,
    ) -> Result<()> {
        self.keys.intern(columns, hashes, rows, groups)?;
        self.accumulators.resize(self.keys.bound());
        Ok(())
    }

    pub fn mark(&mut self, groups: &[u32]) {
        self.grow_flags();
        for group in groups {
            self.flags[*group as usize] |= DIRTY;
        }
    }

    fn grow_flags(&mut self) {
        let fresh = if self.spilled { 0 } else { COMPLETE };
        self.flags.resize(self.keys.bound().max(self.flags.len()), fresh);
    }

    pub fn clear(&mut self) {
        self.keys.clear();
        self.accumulators.clear();
        self.merged.clear();
        self.flags.clear();
        self.spilled = false;
        self.stored.clear();
    }

    /// Appends the group's store key to `out` and returns its key group.
    fn store_key(&self, group: u32, span: SliceSpan, max_parallelism: u16, out: &mut Vec<u8>) -> u16 {
        let key_group = key_group(self.keys.hash_of(group), max_parallelism);
        prefix(key_group, span, out);
        self.keys.encode(group, out);
        key_group
    }

    /// Writes the changed groups to the store, first merging in any spilled state for them. A memory store gets all
    /// groups, in any order.
    pub fn put(&mut self, span: SliceSpan, max_parallelism: u16, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.grow_flags();
        let groups = 0..self.keys.bound() as u32;
        let mut value = Vec::new();
        if store.kind() == StateStoreKind::Memory {
            let mut key = Vec::new();
            for group in groups {
                key.clear();
                value.clear();
                let key_group = self.store_key(group, span, max_parallelism, &mut key);
                self.stored.insert(key_group);
                self.accumulators.put(group, &mut value);
                store.put(&key, &value)?;
            }
            return Ok(());
        }

        let mut dirty = SortedStoreKeys::with_common(2..PREFIX);
        let mut stored = std::mem::take(&mut self.stored);
        for group in groups.filter(|group| self.flags[*group as usize] & DIRTY != 0) {
            dirty.push(group, |out| stored.insert(self.store_key(group, span, max_parallelism, out)));
        }

        self.stored = stored;
        dirty.sort();
        if self.spilled {
            let unknown: Vec<(&[u8], u32)> =
                dirty.iter().filter(|(_, group)| self.flags[*group as usize] & COMPLETE == 0).collect();
            let keys: Vec<&[u8]> = unknown.iter().map(|(key, _)| *key).collect();
            let accumulators = &mut self.accumulators;
            store.get_many(&keys, &mut |i, value| match value {
                Some(mut value) => accumulators.merge_bytes(unknown[i].1, &mut value).map(|_| ()),
                None => Ok(()),
            })?;
        }

        for (key, group) in dirty.iter() {
            value.clear();
            self.accumulators.put(group, &mut value);
            store.put(key, &value)?;
            self.flags[group as usize] = COMPLETE | STORED;
        }
        Ok(())
    }

    /// Marks the slice as spilled and replaces its tables with the empty ones of `fresh`. The old tables are dropped
    /// rather than reused, to free their memory.
    pub fn spilled(&mut self, fresh: WindowPane) {
        let stored = std::mem::take(&mut self.stored);
        *self = WindowPane { spilled: true, stored, ..fresh };
    }

    /// Loads the window slice's state that was spilled to disk. Returns the highest row number in it (rows are numbered
    /// in arrival order).
    pub fn unspill(&mut self, span: SliceSpan, store: &mut dyn KeyedStateStore) -> Result<u64> {
        if !self.spilled {
            return Ok(0);
        }

        self.grow_flags();
        let mut latest = 0;
        let mut from = Vec::new();
        let mut to = Vec::new();
        let mut entries: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();

        for group in self.stored.clone().iter() {
            range(group, span, &mut from, &mut to);
            store.scan(&from, &to, &mut |key, value| {
                entries.push((key[PREFIX..].to_vec(), value.to_vec()));
                if entries.len() == 4096 {
                    latest = latest.max(self.take_in(&entries)?);
                    entries.clear();
                }
                Ok(true)
            })?;
        }

        latest = latest.max(self.take_in(&entries)?);
        self.spilled = false;
        Ok(latest)
    }

    /// Adds one key group of a stored slice to these keys, which must be of other key groups. Returns what `unspill` does.
    pub fn load_key_group(&mut self, key_group: u16, span: SliceSpan, store: &mut dyn KeyedStateStore) -> Result<u64> {
        self.stored.clear();
        self.stored.insert(key_group);
        self.spilled = true;
        self.unspill(span, store)
    }

    /// Deletes the window slice from the state store. All its keys must be in memory.
    pub fn delete(&self, span: SliceSpan, max_parallelism: u16, store: &mut dyn KeyedStateStore) -> Result<()> {
        assert!(!self.spilled, "a spilled window slice must be loaded into memory before it is deleted");
        let mut keys = SortedStoreKeys::with_common(2..PREFIX);
        for (group, flags) in self.flags.iter().enumerate() {
            if flags & STORED != 0 {
                keys.push(group as u32, |out| {
                    self.store_key(group as u32, span, max_parallelism, out);
                });
            }
        }

        keys.sort();
        let keys: Vec<&[u8]> = keys.iter().map(|(key, _)| key).collect();
        let mut from = Vec::new();
        let mut to = Vec::new();

        for of_group in keys.chunk_by(|a, b| a[..2] == b[..2]) {
            if of_group.len() < RANGE_KEYS {
                of_group.iter().try_for_each(|key| store.delete(key))?;
            } else {
                range(u16::from_be_bytes([of_group[0][0], of_group[0][1]]), span, &mut from, &mut to);
                store.delete_range(&from, &to)?;
            }
        }
        Ok(())
    }

    /// Merges entries read from the state store, each a grouping key and its state, into the accumulators that do not
    /// include them yet.
    pub fn take_in(&mut self, entries: &[(Vec<u8>, Vec<u8>)]) -> Result<u64> {
        if entries.is_empty() {
            return Ok(0);
        }

        let keys: Vec<&[u8]> = entries.iter().map(|(key, _)| key.as_slice()).collect();
        let groups = self.keys.intern_encoded(&keys, &mut Vec::new())?;
        self.accumulators.resize(self.keys.bound());
        self.grow_flags();

        let mut latest = 0;
        for (group, (_, state)) in groups.iter().zip(entries) {
            let group_known = self.spilled && self.flags[*group as usize] & COMPLETE != 0;
            if !group_known {
                latest = latest.max(self.accumulators.merge_bytes(*group, &mut state.as_slice())?);
                self.flags[*group as usize] |= COMPLETE | STORED;
            }
        }
        Ok(latest)
    }

    pub fn memory_bytes(&self) -> usize {
        self.keys.memory_bytes() + self.accumulators.memory_bytes() + self.merged.capacity() * 4 + self.flags.capacity()
    }
}

/// Computes the store key range of one window slice in one key group.
pub fn range(group: u16, span: SliceSpan, from: &mut Vec<u8>, to: &mut Vec<u8>) {
    from.clear();
    prefix(group, span, from);
    to.clear();
    to.extend_from_slice(from);
    // The range ends at the next prefix: increment the last byte, with carry.
    for byte in to.iter_mut().rev() {
        let (next, carry) = byte.overflowing_add(1);
        *byte = next;
        if !carry {
            break;
        }
    }
}
