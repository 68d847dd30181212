//! The state of one slice, a time span of which windows are composed, and how it is spilled, loaded and deleted. A
//! "group" is a key's index in the slice; a "key group" is a hash partition of all keys, as in Flink.
//!
//! Store key: key group (u16 BE), end and start (i64 BE, sign flipped), the key's bytes. Value: the accumulators.
//! A key may have further entries; see `deltas.rs`.
//!
//! A slice records in which key groups it has stored entries. Loading it costs one short scan for each (about 5 µs in
//! RocksDB), and no scan crosses the tombstones of older slices. Slices are deleted key by key unless a key group has
//! many keys, because each range deletion slows every later scan until the next flush.

pub mod blocks;

use super::deltas::{DeltaSizes, extract_grouping_key, is_block, is_delta, write_delta_header};
use super::unmerged::UnmergedPartials;
use crate::error::{Error, Result};
use crate::keys::{KeyTable, RowSelection};
use crate::operator::accumulate::GroupAccumulators;
use crate::operator::group_set::KeyGroupSet;
use crate::operator::store_keys::SortedStoreKeys;
use crate::state::{CONTINUE_SCAN, HAS_DISK_STORES, KeyedStateStore};
use arrow_array::ArrayRef;
use ef_proto::features::CLUSTER;
use ef_proto::keys::key_group;
use ef_proto::plan::AggregateCall;
use ef_proto::schema::DataType;

/// The time range `[start, end)` of a slice or a window. Spans sort by their end. The start matters only for windows
/// whose bounds are input columns, which may share an end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimeSpan {
    pub end: i64,
    pub start: i64,
}

impl TimeSpan {
    /// Whether this window includes the rows of a slice. Without `is_sliced`, slices are whole windows, which may
    /// overlap.
    pub fn includes_slice(self, slice: TimeSpan, is_sliced: bool) -> bool {
        if is_sliced { self.start < slice.end && slice.end <= self.end } else { self == slice }
    }
}

/// The number of store entries that are merged into a slice at a time.
pub const LOAD_CHUNK_ENTRIES: usize = 4096;
const LOAD_CHUNK_BYTES: usize = 1 << 20;

/// The estimated memory of a store key in a list.
const LISTED_KEY_BYTES: usize = 80;

/// Flag of a key in a window slice: its accumulators changed since they were last written to the state store.
const DIRTY: u8 = 1;
/// Flag of a key in a window slice: its accumulators in memory include everything that the state store has for it.
const COMPLETE: u8 = 2;
/// Flag of a key in a window slice: the state store has an entry for it.
const STORED: u8 = 4;

/// If a window slice has at least this many keys in a key group, they are removed with one range deletion instead of
/// one by one.
const RANGE_DELETE_KEYS_MIN: usize = 1024;

/// The length of a store key's prefix, before the grouping key.
pub const KEY_PREFIX_BYTES: usize = KEY_GROUP_BYTES + 2 * TIME_BYTES;
const KEY_GROUP_BYTES: usize = 2;
const TIME_BYTES: usize = 8;
/// Flipped in stored times, so that negative ones sort first.
const SIGN_BIT: u64 = 1 << 63;

/// The grouping keys and their accumulators in one window slice, the unit of time of which windows are composed.
pub struct SliceState {
    pub keys: KeyTable,
    pub accumulators: GroupAccumulators,
    /// If set, these are all the slice's rows: its tables are empty, and it is not spilled.
    pub unmerged: Option<Box<UnmergedPartials>>,
    /// For each key of this window slice that was merged into a window before, its cached index in the
    /// [`super::merged::SliceMergeTable`].
    pub merge_table_groups: Vec<u32>,
    /// For each group, a combination of [`DIRTY`], [`COMPLETE`] and [`STORED`].
    flags: Vec<u8>,
    /// Whether the store may hold state of this window slice that is not in memory.
    pub is_spilled: bool,
    /// The key groups in which the store, or the last snapshot, has entries for this window slice.
    pub stored_key_groups: KeyGroupSet,
    /// Set if the slice is spilled and writes deltas. Its accumulators then have only rows that the store lacks.
    pub deltas: Option<DeltaSizes>,
    /// The store keys of the deltas that were merged into the accumulators. The next write deletes them.
    loaded_delta_keys: Vec<Vec<u8>>,
    /// The arrival sequence number at which the last batch with rows for this slice starts.
    last_batch_sequence: u64,
}

pub fn write_store_key_prefix(key_group: u16, span: TimeSpan, out: &mut Vec<u8>) {
    out.extend_from_slice(&key_group.to_be_bytes());
    for time in [span.end, span.start] {
        out.extend_from_slice(&((time as u64) ^ SIGN_BIT).to_be_bytes());
    }
}

/// Splits a store key into its slice and its grouping key.
pub fn parse_store_key(key: &[u8]) -> Result<(TimeSpan, &[u8])> {
    match (decode_time_at(key, KEY_GROUP_BYTES), decode_time_at(key, KEY_GROUP_BYTES + TIME_BYTES)) {
        (Some(end), Some(start)) => Ok((TimeSpan { end, start }, extract_grouping_key(&key[KEY_PREFIX_BYTES..]))),
        _ => Err(Error::corrupt("a key of a window's state is cut short")),
    }
}

fn decode_key_group(store_key: &[u8]) -> u16 {
    u16::from_be_bytes([store_key[0], store_key[1]])
}

fn decode_time_at(key: &[u8], offset: usize) -> Option<i64> {
    let bytes = key.get(offset..)?.first_chunk()?;
    Some((u64::from_be_bytes(*bytes) ^ SIGN_BIT) as i64)
}

impl SliceState {
    pub fn new(types: &[DataType], aggregates: &[AggregateCall]) -> Result<SliceState> {
        let retracting = false;
        Ok(SliceState {
            keys: KeyTable::new(types)?,
            accumulators: GroupAccumulators::new(aggregates, retracting)?,
            unmerged: None,
            merge_table_groups: Vec::new(),
            flags: Vec::new(),
            is_spilled: false,
            stored_key_groups: KeyGroupSet::default(),
            deltas: None,
            loaded_delta_keys: Vec::new(),
            last_batch_sequence: 0,
        })
    }

    /// Looks up or creates the groups of these rows, and grows the accumulators to match.
    pub fn find_or_create_groups(
        &mut self,
        columns: &[ArrayRef],
        hashes: &[u64],
        rows: RowSelection<'_>,
        groups: &mut Vec<u32>,
    ) -> Result<()> {
        self.keys.intern(columns, hashes, rows, groups)?;
        self.accumulators.resize(self.keys.group_index_bound());
        Ok(())
    }

    #[inline]
    pub fn unmerged_partials(&self) -> Option<&UnmergedPartials> {
        if CLUSTER { self.unmerged.as_deref() } else { None }
    }

    /// Moves any unmerged partial results into the tables.
    #[inline]
    pub fn merge_partials(&mut self) -> Result<()> {
        if CLUSTER && let Some(partials) = self.unmerged.take() {
            let mut groups = Vec::new();
            let rows = RowSelection::All(partials.hashes.len());
            self.find_or_create_groups(&partials.keys, &partials.hashes, rows, &mut groups)?;
            self.accumulators.merge_partial_results(&groups, &partials.states)?;
            self.mark_dirty(&groups, self.last_batch_sequence);
        }
        Ok(())
    }

    /// The number of keys in memory.
    pub fn count_keys(&self) -> usize {
        self.unmerged_partials().map_or(self.keys.len(), |partials| partials.hashes.len())
    }

    #[inline]
    pub fn appends_deltas(&self) -> bool {
        HAS_DISK_STORES && self.deltas.is_some()
    }

    #[inline]
    pub fn uses_blocks(&self) -> bool {
        HAS_DISK_STORES && self.deltas.is_some_and(|deltas| deltas.uses_blocks)
    }

    pub fn mark_dirty(&mut self, groups: &[u32], batch_sequence: u64) {
        self.last_batch_sequence = batch_sequence;
        self.grow_flags();
        for group in groups {
            self.flags[*group as usize] |= DIRTY;
        }
    }

    fn grow_flags(&mut self) {
        // A key that is new in memory may still have state in the store, if the slice was spilled.
        let initial_flags = if self.is_spilled { 0 } else { COMPLETE };
        self.flags.resize(self.keys.group_index_bound().max(self.flags.len()), initial_flags);
    }

    pub fn clear(&mut self) {
        self.keys.clear();
        self.accumulators.clear();
        self.unmerged = None;
        self.merge_table_groups.clear();
        self.flags.clear();
        self.is_spilled = false;
        self.stored_key_groups.clear();
        self.deltas = None;
        self.loaded_delta_keys.clear();
    }

    /// Appends the group's store key to `out` and returns its key group.
    fn write_store_key(&self, group: u32, span: TimeSpan, max_parallelism: u16, out: &mut Vec<u8>) -> u16 {
        let key_group = key_group(self.keys.key_hash(group), max_parallelism);
        write_store_key_prefix(key_group, span, out);
        self.keys.encode(group, out);
        key_group
    }

    /// Writes the changed groups to the store, first merging in any spilled state for them. A memory store gets all
    /// groups, in any order.
    pub fn write_to_store(
        &mut self,
        span: TimeSpan,
        max_parallelism: u16,
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        self.merge_partials()?;
        self.grow_flags();
        if self.uses_blocks() {
            self.append_blocks(span, max_parallelism, store)
        } else if store.kind().is_disk() {
            self.write_dirty_groups(span, max_parallelism, store)
        } else {
            self.write_all_groups(span, max_parallelism, store)
        }
    }

    fn write_all_groups(
        &mut self,
        span: TimeSpan,
        max_parallelism: u16,
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        let mut key = Vec::new();
        let mut value = Vec::new();
        for group in 0..self.keys.group_index_bound() as u32 {
            key.clear();
            let key_group = self.write_store_key(group, span, max_parallelism, &mut key);
            self.stored_key_groups.insert(key_group);

            value.clear();
            self.accumulators.encode_group(group, &mut value);
            store.put(&key, &value)?;
        }
        Ok(())
    }

    fn write_dirty_groups(
        &mut self,
        span: TimeSpan,
        max_parallelism: u16,
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        let mut dirty_keys = SortedStoreKeys::with_common_byte_range(KEY_GROUP_BYTES..KEY_PREFIX_BYTES);
        for group in 0..self.keys.group_index_bound() as u32 {
            if self.flags[group as usize] & DIRTY != 0 {
                dirty_keys.push(group, |out| {
                    let key_group = self.write_store_key(group, span, max_parallelism, out);
                    self.stored_key_groups.insert(key_group);
                });
            }
        }
        dirty_keys.sort();

        if self.appends_deltas() {
            return self.append_deltas(&dirty_keys, store);
        }
        if self.is_spilled {
            self.merge_spilled_state(&dirty_keys, store)?;
        }

        let mut value = Vec::new();
        for (key, group) in dirty_keys.iter() {
            value.clear();
            self.accumulators.encode_group(group, &mut value);
            store.put(key, &value)?;
            self.flags[group as usize] = COMPLETE | STORED;
        }
        std::mem::take(&mut self.loaded_delta_keys).iter().try_for_each(|key| store.delete(key))
    }

    /// Moves the accumulators of these keys into new store entries.
    fn append_deltas(&mut self, keys: &SortedStoreKeys, store: &mut dyn KeyedStateStore) -> Result<()> {
        let mut delta_key = Vec::new();
        let mut value = Vec::new();
        for (key, group) in keys.iter() {
            delta_key.clear();
            delta_key.extend_from_slice(&key[..KEY_PREFIX_BYTES]);
            write_delta_header(self.last_batch_sequence, &mut delta_key);
            delta_key.extend_from_slice(&key[KEY_PREFIX_BYTES..]);

            value.clear();
            self.accumulators.encode_group(group, &mut value);
            store.put(&delta_key, &value)?;

            self.deltas.get_or_insert_default().appended_bytes += (delta_key.len() + value.len()) as u64;
            self.accumulators.reset(group);
            self.flags[group as usize] = 0;
        }
        Ok(())
    }

    /// The size of the keys in memory as store entries.
    pub fn measure_stored_bytes(&self) -> u64 {
        let mut bytes = 0;
        let mut entry = Vec::new();
        for group in 0..self.keys.group_index_bound() as u32 {
            entry.clear();
            self.keys.encode(group, &mut entry);
            self.accumulators.encode_group(group, &mut entry);
            bytes += (KEY_PREFIX_BYTES + entry.len()) as u64;
        }
        bytes
    }

    /// Merges the stored state of these keys into the accumulators that lack it, so that a write does not lose it.
    fn merge_spilled_state(&mut self, keys: &SortedStoreKeys, store: &mut dyn KeyedStateStore) -> Result<()> {
        let (incomplete_keys, groups): (Vec<&[u8]>, Vec<u32>) =
            keys.iter().filter(|(_, group)| self.flags[*group as usize] & COMPLETE == 0).unzip();

        store.get_many(&incomplete_keys, &mut |index, value| {
            if let Some(mut value) = value {
                self.accumulators.merge_encoded_state(groups[index], &mut value)?;
            }
            Ok(())
        })
    }

    /// Marks the slice as spilled and replaces its tables with the empty ones of `fresh`. The old tables are dropped
    /// rather than reused, to free their memory.
    pub fn release_memory_after_spill(&mut self, fresh: SliceState) {
        let stored = std::mem::take(&mut self.stored_key_groups);
        *self = SliceState { is_spilled: true, stored_key_groups: stored, deltas: self.deltas, ..fresh };
    }

    /// Loads the state that was spilled to disk. Returns the highest arrival sequence number in it, or 0 if none.
    pub fn load_spilled_state(&mut self, span: TimeSpan, store: &mut dyn KeyedStateStore) -> Result<u64> {
        if !self.is_spilled {
            return Ok(0);
        }

        self.grow_flags();
        let mut max_sequence = 0;
        let mut from = Vec::new();
        let mut to = Vec::new();
        let mut entries: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
        let mut chunk_bytes = 0;

        for key_group in self.stored_key_groups.clone().iter() {
            write_store_key_range(key_group, span, &mut from, &mut to);
            store.scan(&from, &to, &mut |key, value| {
                if is_delta(&key[KEY_PREFIX_BYTES..]) {
                    self.loaded_delta_keys.push(key.to_vec());
                }
                if is_block(extract_grouping_key(&key[KEY_PREFIX_BYTES..])) {
                    // The older entries come first.
                    max_sequence = max_sequence.max(self.merge_stored_entries(&std::mem::take(&mut entries))?);
                    max_sequence = max_sequence.max(self.merge_block(value)?);
                    return Ok(CONTINUE_SCAN);
                }

                chunk_bytes += value.len();
                entries.push((key[KEY_PREFIX_BYTES..].to_vec(), value.to_vec()));
                if entries.len() == LOAD_CHUNK_ENTRIES || chunk_bytes >= LOAD_CHUNK_BYTES {
                    max_sequence = max_sequence.max(self.merge_stored_entries(&entries)?);
                    entries.clear();
                    chunk_bytes = 0;
                }
                Ok(CONTINUE_SCAN)
            })?;
        }

        max_sequence = max_sequence.max(self.merge_stored_entries(&entries)?);
        self.deltas = None;
        self.is_spilled = false;
        Ok(max_sequence)
    }

    /// Loads one key group of a stored slice, for reading a large slice in parts. The keys already in memory must be of
    /// other key groups. Returns the highest arrival sequence number loaded.
    pub fn load_key_group(&mut self, key_group: u16, span: TimeSpan, store: &mut dyn KeyedStateStore) -> Result<u64> {
        self.stored_key_groups.clear();
        self.stored_key_groups.insert(key_group);
        self.is_spilled = true;
        self.load_spilled_state(span, store)
    }

    /// Deletes the window slice from the state store. All its keys must be in memory.
    pub fn delete_from_store(
        &self,
        span: TimeSpan,
        max_parallelism: u16,
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        assert!(!self.is_spilled, "a spilled window slice must be loaded into memory before it is deleted");
        let mut keys = SortedStoreKeys::with_common_byte_range(KEY_GROUP_BYTES..KEY_PREFIX_BYTES);
        for (group, flags) in self.flags.iter().enumerate() {
            if flags & STORED != 0 {
                keys.push(group as u32, |out| {
                    self.write_store_key(group as u32, span, max_parallelism, out);
                });
            }
        }
        if HAS_DISK_STORES {
            self.loaded_delta_keys.iter().for_each(|key| keys.push(0, |out| out.extend_from_slice(key)));
        }

        keys.sort();
        let keys: Vec<&[u8]> = keys.iter().map(|(key, _)| key).collect();
        let mut from = Vec::new();
        let mut to = Vec::new();

        for group_keys in keys.chunk_by(|a, b| a[..KEY_GROUP_BYTES] == b[..KEY_GROUP_BYTES]) {
            if group_keys.len() < RANGE_DELETE_KEYS_MIN {
                group_keys.iter().try_for_each(|key| store.delete(key))?;
            } else {
                write_store_key_range(decode_key_group(group_keys[0]), span, &mut from, &mut to);
                store.delete_range(&from, &to)?;
            }
        }
        Ok(())
    }

    /// Merges entries read from the state store, each a grouping key and its state, into the accumulators that do not
    /// include them yet. Returns the highest arrival sequence number merged.
    pub fn merge_stored_entries(&mut self, entries: &[(Vec<u8>, Vec<u8>)]) -> Result<u64> {
        if entries.is_empty() {
            return Ok(0);
        }

        let keys: Vec<&[u8]> = entries.iter().map(|(key, _)| extract_grouping_key(key)).collect();
        let groups = self.keys.intern_encoded(&keys, &mut Vec::new())?;
        self.accumulators.resize(self.keys.group_index_bound());
        self.grow_flags();

        let mut max_sequence = 0;
        for (group, (key, state)) in groups.iter().zip(entries) {
            // If the slice is not spilled, this is a restore: new keys are flagged `COMPLETE` but have no state yet.
            let is_already_loaded = self.is_spilled && self.flags[*group as usize] & COMPLETE != 0;
            if is_delta(key) || !is_already_loaded {
                max_sequence = max_sequence.max(self.accumulators.merge_encoded_state(*group, &mut state.as_slice())?);
                // The next write replaces a key's deltas with its merged state.
                self.flags[*group as usize] |= if is_delta(key) { DIRTY } else { COMPLETE | STORED };
            }
        }
        Ok(max_sequence)
    }

    pub fn memory_bytes(&self) -> usize {
        self.keys.memory_bytes()
            + self.accumulators.memory_bytes()
            + self.merge_table_groups.capacity() * size_of::<u32>()
            + self.unmerged_partials().map_or(0, |partials| partials.memory_bytes)
            + self.flags.capacity()
            + self.loaded_delta_keys.len() * LISTED_KEY_BYTES
    }
}

/// Computes the store key range of one window slice in one key group.
pub fn write_store_key_range(key_group: u16, span: TimeSpan, from: &mut Vec<u8>, to: &mut Vec<u8>) {
    from.clear();
    write_store_key_prefix(key_group, span, from);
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
