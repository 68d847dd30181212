//! The rows of one join input by key, in memory and in the store.
//!
//! A key's rows are split into segments, so that a key with many rows is not rewritten completely each time. Store key
//! (big endian): key group u16, the key's bytes, input u8, segment u32. Value (little endian): the key's segment count
//! (u32, read from the first segment), then for each row its length, arrival second and match count (u32 each), and the
//! row in Arrow's row format.

use crate::error::{Error, ErrorContext, Result};
use crate::operator::row_format::RowFormat;
use crate::operator::state::KeySlots;
use crate::operator::store_keys::SortedStoreKeys;
use arrow_array::{ArrayRef, RecordBatch};
use arrow_row::Rows;
use arrow_schema::SchemaRef;
use bytes::Buf;
use ef_proto::schema::Schema;
use foldhash::fast::RandomState;
use hashbrown::{HashSet, HashTable};
use std::hash::BuildHasher;
use std::ops::Range;

/// The maximum number of one key's rows that are stored together in one state store entry (a segment).
pub const SEGMENT: usize = 64;

/// The estimated memory per row in addition to its data.
pub const OVERHEAD: usize = 48;

/// An input row in a regular join's state.
#[derive(Debug)]
pub struct StoredJoinRow {
    pub bytes: Box<[u8]>,
    /// The number of matching rows in the other input; maintained only for outer, semi and anti joins.
    pub partners: u32,
    /// The row's arrival, in seconds of processing time.
    pub since_s: u32,
}

/// The position of a row in a join's state: the index of its join key among the keys in memory, and its index among
/// that key's rows.
pub type JoinRowPosition = (u32, u32);

/// The stored rows of one input of a regular join, by key.
pub struct JoinSideState {
    number: u8,
    pub schema: SchemaRef,
    converter: RowFormat,
    groups: Vec<Vec<StoredJoinRow>>,
    /// A hash index that finds a stored row by its key and contents, for retractions. None if the input is append-only.
    index: Option<HashTable<JoinRowPosition>>,
    hasher: RandomState,
    /// The state store entries that changed since the last write. A key's rows can span several entries, so each is
    /// identified by the key's index and the entry's number. None for the memory backend, which writes all state at
    /// every snapshot.
    dirty: Option<HashSet<(u32, u32), RandomState>>,
    bytes: usize,
}

impl JoinSideState {
    pub fn new(number: u8, schema: &Schema, retracting: bool) -> Result<JoinSideState> {
        Ok(JoinSideState {
            number,
            converter: RowFormat::of(&schema.fields)
                .invalid(|| "rows with these columns cannot be stored in a join's state".into())?,
            schema: schema.to_arrow(),
            groups: Vec::new(),
            index: retracting.then(HashTable::new),
            hasher: RandomState::default(),
            dirty: None,
            bytes: 0,
        })
    }

    pub fn keeps_on_disk(&mut self) {
        self.dirty = Some(HashSet::default());
    }

    pub fn count(&self) -> usize {
        self.groups.iter().map(Vec::len).sum()
    }

    /// Forgets all rows.
    pub fn clear(&mut self) {
        self.groups = Vec::new();
        self.bytes = 0;
        self.index = self.index.as_ref().map(|_| HashTable::new());
        self.dirty = self.dirty.as_ref().map(|_| HashSet::default());
    }

    pub fn resize(&mut self, groups: usize) {
        if self.groups.len() < groups {
            self.groups.resize_with(groups, Vec::new);
        }
    }

    pub fn rows(&self, group: u32) -> &[StoredJoinRow] {
        &self.groups[group as usize]
    }

    pub fn encode(&self, batch: &RecordBatch) -> Result<Rows> {
        self.converter.encode(batch.columns(), "cannot encode the rows of a join")
    }

    /// Decodes the rows at these positions into columns.
    pub fn decode(&self, places: impl Iterator<Item = JoinRowPosition>) -> Result<Vec<ArrayRef>> {
        let rows = places.map(|(group, at)| &*self.groups[group as usize][at as usize].bytes);
        self.converter.decode(rows, "cannot read the rows of a join")
    }

    pub fn add(&mut self, group: u32, row: StoredJoinRow) {
        let rows = &mut self.groups[group as usize];
        let at = rows.len() as u32;
        if at == 0 {
            // Most keys have one row, but a `Vec` would allocate capacity for four.
            rows.reserve_exact(1);
        }

        self.bytes += row.bytes.len() + OVERHEAD;
        if let Some(index) = &mut self.index {
            let hash = self.hasher.hash_one((group, &row.bytes));
            rows.push(row);
            let groups = &self.groups;
            index.insert_unique(hash, (group, at), |(group, at)| {
                self.hasher.hash_one((*group, &groups[*group as usize][*at as usize].bytes))
            });
        } else {
            rows.push(row);
        }
        self.touch(group, at);
    }

    /// Removes one row with these contents, and returns whether there was one.
    pub fn remove(&mut self, group: u32, bytes: &[u8]) -> bool {
        let Some(index) = &mut self.index else { return false };
        let groups = &self.groups;
        let hash = self.hasher.hash_one((group, bytes));
        let is_it =
            |place: &JoinRowPosition| place.0 == group && *groups[group as usize][place.1 as usize].bytes == *bytes;
        let Ok(found) = index.find_entry(hash, is_it) else { return false };
        let ((_, at), _) = found.remove();
        self.take(group, at);
        true
    }

    /// Removes the row at `at`, moving the key's last row into its position.
    fn take(&mut self, group: u32, at: u32) {
        let rows = &mut self.groups[group as usize];
        let last = rows.len() as u32 - 1;
        if at != last
            && let Some(index) = &mut self.index
        {
            let hash = self.hasher.hash_one((group, &rows[last as usize].bytes));
            if let Some(place) = index.find_mut(hash, |place| *place == (group, last)) {
                place.1 = at;
            }
        }

        let row = rows.swap_remove(at as usize);
        self.bytes = self.bytes.saturating_sub(row.bytes.len() + OVERHEAD);
        self.touch(group, at);
        self.touch(group, last);
        if (last as usize).is_multiple_of(SEGMENT) {
            // The key's rows now need fewer state store entries, so rewrite its first entry, which records how many there are.
            self.touch(group, 0);
        }
    }

    pub fn set_partners(&mut self, (group, at): JoinRowPosition, partners: u32) {
        self.groups[group as usize][at as usize].partners = partners;
        self.touch(group, at);
    }

    fn touch(&mut self, group: u32, at: u32) {
        let Some(dirty) = &mut self.dirty else { return };
        dirty.insert((group, at / SEGMENT as u32));
        if (at as usize).is_multiple_of(SEGMENT) {
            // The row may start a new state store entry, so also rewrite the key's first entry, which records how many there are.
            dirty.insert((group, 0));
        }
    }

    /// Removes the rows that arrived before second `before_s`, and returns the indexes of the keys that have no rows left.
    pub fn expire(&mut self, before_s: u32) -> Vec<u32> {
        let mut emptied = Vec::new();
        for group in 0..self.groups.len() as u32 {
            let mut at = 0;
            let had = !self.rows(group).is_empty();
            while let Some(row) = self.groups[group as usize].get(at as usize) {
                if row.since_s >= before_s {
                    at += 1;
                    continue;
                }
                if let Some(index) = &mut self.index {
                    let hash = self.hasher.hash_one((group, &row.bytes));
                    if let Ok(found) = index.find_entry(hash, |place| *place == (group, at)) {
                        found.remove();
                    }
                }
                self.take(group, at);
            }

            if had && self.rows(group).is_empty() {
                emptied.push(group);
            }
        }
        emptied
    }

    pub fn memory_bytes(&self) -> usize {
        let dirty = self.dirty.as_ref().map_or(0, HashSet::allocation_size);
        let index = self.index.as_ref().map_or(0, HashTable::allocation_size);
        self.bytes + self.groups.capacity() * size_of::<Vec<StoredJoinRow>>() + dirty + index
    }

    /// Appends the suffix of a state store key: the number of the join input, then `segment`, which numbers the chunks
    /// in which a key's rows are stored.
    pub fn suffix(&self, segment: u32, out: &mut Vec<u8>) {
        out.push(self.number);
        out.extend_from_slice(&segment.to_be_bytes());
    }

    fn segments(&self, group: u32) -> u32 {
        self.rows(group).len().div_ceil(SEGMENT) as u32
    }

    /// Calls `put` for each store entry (one segment of a key's rows) to write; a value of None deletes the entry.
    pub fn write(&mut self, keys: &KeySlots, mut put: impl FnMut(&[u8], Option<&[u8]>) -> Result<()>) -> Result<()> {
        let mut value = Vec::new();
        let Some(dirty) = self.dirty.as_mut().map(std::mem::take) else {
            let mut name = Vec::new();
            let groups = 0..self.groups.len() as u32;
            for (group, segment) in groups.flat_map(|group| (0..self.segments(group)).map(move |at| (group, at))) {
                name.clear();
                keys.store_key(group, &mut name);
                self.suffix(segment, &mut name);
                self.value(group, segment, &mut value);
                put(&name, Some(&value))?;
            }
            return Ok(());
        };

        let mut sorted = SortedStoreKeys::default();
        let segments: Vec<(u32, u32)> = dirty.into_iter().collect();
        for (number, (group, segment)) in segments.iter().enumerate() {
            sorted.push(number as u32, |out| {
                keys.store_key(*group, out);
                self.suffix(*segment, out);
            });
        }

        sorted.sort();
        for (name, number) in sorted.iter() {
            let (group, segment) = segments[number as usize];
            if segment < self.segments(group) {
                self.value(group, segment, &mut value);
                put(name, Some(&value))?;
            } else {
                put(name, None)?;
            }
        }
        Ok(())
    }

    /// For a key that has no rows left, returns the numbers of its state store entries that may still exist.
    pub fn forget(&mut self, group: u32) -> Range<u32> {
        // A key's rows are removed one by one from the end, so by now all its state store entries, from number 0 up,
        // are in the set of changed entries.
        let touched = |dirty: &mut HashSet<_, _>| (0..).take_while(|segment| dirty.remove(&(group, *segment))).count();
        0..self.dirty.as_mut().map_or(0, touched) as u32
    }

    fn value(&self, group: u32, segment: u32, out: &mut Vec<u8>) {
        out.clear();
        out.extend_from_slice(&self.segments(group).to_le_bytes());
        let from = segment as usize * SEGMENT;
        for row in self.rows(group).iter().skip(from).take(SEGMENT) {
            for number in [row.bytes.len() as u32, row.since_s, row.partners] {
                out.extend_from_slice(&number.to_le_bytes());
            }
            out.extend_from_slice(&row.bytes);
        }
    }

    /// Loads one store entry (segment) of a key's rows, and returns how many segments the key has. Segments must be
    /// loaded in order.
    pub fn load(&mut self, group: u32, mut value: &[u8]) -> Result<u32> {
        let segments = value.try_get_u32_le().map_err(|_| damaged())?;
        while !value.is_empty() {
            let mut number = || value.try_get_u32_le().map_err(|_| damaged());
            let length = number()?;
            let since_s = number()?;
            let partners = number()?;
            let bytes = value.split_off(..length as usize).ok_or_else(damaged)?.into();
            let dirty = self.dirty.take();
            self.add(group, StoredJoinRow { bytes, partners, since_s });
            self.dirty = dirty;
        }
        Ok(segments)
    }
}

/// Whether a stored value holds all rows of its key, and they all arrived before second `before_s`.
pub fn is_expired(value: &[u8], before_s: u32) -> Result<bool> {
    let mut rest = value;
    let number = |rest: &mut &[u8]| rest.try_get_u32_le().map_err(|_| damaged());
    let is_alone = number(&mut rest)? <= 1;
    while !rest.is_empty() {
        let (length, since_s, _) = (number(&mut rest)?, number(&mut rest)?, number(&mut rest)?);
        if since_s >= before_s {
            return Ok(false);
        }
        rest = rest.get(length as usize..).ok_or_else(damaged)?;
    }
    Ok(is_alone)
}

/// Returns the input number that is encoded in a store key.
pub fn of_key(key: &[u8]) -> Result<usize> {
    match key.len().checked_sub(5).map(|at| key[at]) {
        Some(input @ (0 | 1)) => Ok(usize::from(input)),
        _ => Err(damaged()),
    }
}

fn damaged() -> Error {
    Error::corrupt("a value of a join's state is cut short")
}
