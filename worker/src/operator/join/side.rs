//! The rows of one input of a regular join by key, in memory and in the state store. A slot is the small integer that
//! identifies a key while its state is in memory.
//!
//! A key's rows are split into segments, so that a key with many rows is not rewritten completely each time. Store key
//! (big endian): key group u16, the key's bytes, input u8, segment u32. Value (little endian): the key's segment count
//! (u32, read from the first segment), then for each row its length, arrival second and match count (u32 each), and the
//! row in Arrow's row format.

use crate::error::{Error, ErrorContext, Result};
use crate::operator::row_format::RowFormat;
use crate::operator::state::KeySlots;
use crate::operator::store_keys::SortedStoreKeys;
use crate::state::KeyedStateStore;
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
pub const SEGMENT_ROWS: usize = 64;

/// The estimated memory per row in addition to its data.
pub const ROW_OVERHEAD_BYTES: usize = 48;

/// The size of the input number and the segment number at the end of a store key.
pub const KEY_SUFFIX_BYTES: usize = 5;

/// An input row in a regular join's state.
#[derive(Debug)]
pub struct StoredJoinRow {
    pub bytes: Box<[u8]>,
    /// The number of matching rows in the other input; maintained only for outer, semi and anti joins.
    pub match_count: u32,
    /// The row's arrival, in seconds of processing time.
    pub arrival_s: u32,
}

/// The position of a stored row: its key's slot, and its index among that key's rows.
pub type JoinRowPosition = (u32, u32);

/// The stored rows of one input of a regular join, by key.
pub struct JoinSideState {
    input: u8,
    pub schema: SchemaRef,
    row_format: RowFormat,
    rows_by_slot: Vec<Vec<StoredJoinRow>>,
    /// A hash index that finds a stored row by its key and contents, for retractions. None if the input is append-only.
    positions_by_content: Option<HashTable<JoinRowPosition>>,
    hasher: RandomState,
    /// The (slot, segment) pairs that have changed since the last write. None for the memory backend, which writes all
    /// state at every snapshot.
    dirty_segments: Option<HashSet<(u32, u32), RandomState>>,
    bytes: usize,
}

impl JoinSideState {
    pub fn new(input: u8, schema: &Schema, retracting: bool) -> Result<JoinSideState> {
        Ok(JoinSideState {
            input,
            row_format: RowFormat::of(&schema.fields)
                .invalid(|| "rows with these columns cannot be stored in a join's state".into())?,
            schema: schema.to_arrow(),
            rows_by_slot: Vec::new(),
            positions_by_content: retracting.then(HashTable::new),
            hasher: RandomState::default(),
            dirty_segments: None,
            bytes: 0,
        })
    }

    pub fn track_dirty_segments(&mut self) {
        self.dirty_segments = Some(HashSet::default());
    }

    pub fn row_count(&self) -> usize {
        self.rows_by_slot.iter().map(Vec::len).sum()
    }

    /// Forgets all rows.
    pub fn clear(&mut self) {
        self.rows_by_slot = Vec::new();
        self.bytes = 0;
        if let Some(positions) = &mut self.positions_by_content {
            *positions = HashTable::new();
        }
        if let Some(dirty_segments) = &mut self.dirty_segments {
            *dirty_segments = HashSet::default();
        }
    }

    pub fn resize(&mut self, slot_count: usize) {
        if self.rows_by_slot.len() < slot_count {
            self.rows_by_slot.resize_with(slot_count, Vec::new);
        }
    }

    pub fn rows_for_key(&self, slot: u32) -> &[StoredJoinRow] {
        &self.rows_by_slot[slot as usize]
    }

    pub fn encode_rows(&self, batch: &RecordBatch) -> Result<Rows> {
        self.row_format.encode(batch.columns(), "cannot encode the rows of a join")
    }

    /// Decodes the rows at these positions into columns.
    pub fn decode_rows(&self, positions: impl Iterator<Item = JoinRowPosition>) -> Result<Vec<ArrayRef>> {
        let rows = positions.map(|(slot, row_index)| &*self.rows_by_slot[slot as usize][row_index as usize].bytes);
        self.row_format.decode(rows, "cannot read the rows of a join")
    }

    pub fn add_row(&mut self, slot: u32, row: StoredJoinRow) {
        let rows = &mut self.rows_by_slot[slot as usize];
        let row_index = rows.len() as u32;
        if row_index == 0 {
            // Most keys have one row, but a `Vec` would allocate capacity for four.
            rows.reserve_exact(1);
        }

        self.bytes += row.bytes.len() + ROW_OVERHEAD_BYTES;
        if let Some(positions) = &mut self.positions_by_content {
            let hash = self.hasher.hash_one((slot, &row.bytes));
            rows.push(row);
            let rows_by_slot = &self.rows_by_slot;
            positions.insert_unique(hash, (slot, row_index), |(slot, row_index)| {
                self.hasher.hash_one((*slot, &rows_by_slot[*slot as usize][*row_index as usize].bytes))
            });
        } else {
            rows.push(row);
        }
        self.mark_segment_dirty(slot, row_index);
    }

    /// Removes one row with these contents, and returns whether there was one.
    pub fn remove_row(&mut self, slot: u32, bytes: &[u8]) -> bool {
        let Some(positions) = &mut self.positions_by_content else { return false };
        let hash = self.hasher.hash_one((slot, bytes));
        let found = positions.find_entry(hash, |(row_slot, row_index)| {
            *row_slot == slot && *self.rows_by_slot[slot as usize][*row_index as usize].bytes == *bytes
        });
        let Ok(entry) = found else { return false };

        let ((_, row_index), _) = entry.remove();
        self.swap_remove_row(slot, row_index);
        true
    }

    /// Removes the row at `row_index`, moving the key's last row into its position.
    fn swap_remove_row(&mut self, slot: u32, row_index: u32) {
        let rows = &mut self.rows_by_slot[slot as usize];
        let last = rows.len() as u32 - 1;
        if row_index != last
            && let Some(positions) = &mut self.positions_by_content
        {
            let hash = self.hasher.hash_one((slot, &rows[last as usize].bytes));
            if let Some(position) = positions.find_mut(hash, |position| *position == (slot, last)) {
                *position = (slot, row_index);
            }
        }

        let row = rows.swap_remove(row_index as usize);
        self.bytes = self.bytes.saturating_sub(row.bytes.len() + ROW_OVERHEAD_BYTES);
        self.mark_segment_dirty(slot, row_index);
        self.mark_segment_dirty(slot, last);
        if (last as usize).is_multiple_of(SEGMENT_ROWS) {
            // The key has one segment less, so rewrite its first, which records how many there are.
            self.mark_segment_dirty(slot, 0);
        }
    }

    pub fn set_match_count(&mut self, (slot, row_index): JoinRowPosition, match_count: u32) {
        self.rows_by_slot[slot as usize][row_index as usize].match_count = match_count;
        self.mark_segment_dirty(slot, row_index);
    }

    /// Marks the segment that holds this row for the next write.
    fn mark_segment_dirty(&mut self, slot: u32, row_index: u32) {
        let Some(dirty_segments) = &mut self.dirty_segments else { return };
        dirty_segments.insert((slot, row_index / SEGMENT_ROWS as u32));
        if (row_index as usize).is_multiple_of(SEGMENT_ROWS) {
            // The row may start a new segment, so also rewrite the key's first, which records how many there are.
            dirty_segments.insert((slot, 0));
        }
    }

    /// Removes the rows that arrived before second `before_s`, and returns the slots that have no rows left.
    pub fn remove_expired_rows(&mut self, before_s: u32) -> Vec<u32> {
        let mut emptied_slots = Vec::new();
        for slot in 0..self.rows_by_slot.len() as u32 {
            let mut row_index = 0;
            let had_rows = !self.rows_for_key(slot).is_empty();
            while let Some(row) = self.rows_by_slot[slot as usize].get(row_index as usize) {
                if row.arrival_s >= before_s {
                    row_index += 1;
                    continue;
                }
                if let Some(positions) = &mut self.positions_by_content {
                    let hash = self.hasher.hash_one((slot, &row.bytes));
                    if let Ok(found) = positions.find_entry(hash, |position| *position == (slot, row_index)) {
                        found.remove();
                    }
                }
                // The key's last row moves to `row_index`, and is checked next.
                self.swap_remove_row(slot, row_index);
            }

            if had_rows && self.rows_for_key(slot).is_empty() {
                emptied_slots.push(slot);
            }
        }
        emptied_slots
    }

    pub fn memory_bytes(&self) -> usize {
        let dirty_segments = self.dirty_segments.as_ref().map_or(0, HashSet::allocation_size);
        let positions = self.positions_by_content.as_ref().map_or(0, HashTable::allocation_size);
        self.bytes + self.rows_by_slot.capacity() * size_of::<Vec<StoredJoinRow>>() + dirty_segments + positions
    }

    /// Appends the end of a store key: the input number and the segment number.
    pub fn append_store_key_suffix(&self, segment: u32, out: &mut Vec<u8>) {
        out.push(self.input);
        out.extend_from_slice(&segment.to_be_bytes());
    }

    fn segment_count(&self, slot: u32) -> u32 {
        self.rows_for_key(slot).len().div_ceil(SEGMENT_ROWS) as u32
    }

    /// Writes the segments that the store does not have yet, and deletes those that no longer exist.
    pub fn write_segments(&mut self, keys: &KeySlots, store: &mut dyn KeyedStateStore) -> Result<()> {
        let Some(dirty_segments) = &mut self.dirty_segments else { return self.write_all_segments(keys, store) };
        let segments: Vec<(u32, u32)> = std::mem::take(dirty_segments).into_iter().collect();

        let mut sorted = SortedStoreKeys::default();
        for (index, (slot, segment)) in segments.iter().enumerate() {
            sorted.push(index as u32, |out| {
                keys.encode_store_key(*slot, out);
                self.append_store_key_suffix(*segment, out);
            });
        }
        sorted.sort();

        let mut value = Vec::new();
        for (store_key, index) in sorted.iter() {
            let (slot, segment) = segments[index as usize];
            if segment < self.segment_count(slot) {
                self.encode_segment(slot, segment, &mut value);
                store.put(store_key, &value)?;
            } else {
                store.delete(store_key)?;
            }
        }
        Ok(())
    }

    fn write_all_segments(&self, keys: &KeySlots, store: &mut dyn KeyedStateStore) -> Result<()> {
        let mut store_key = Vec::new();
        let mut value = Vec::new();
        for slot in 0..self.rows_by_slot.len() as u32 {
            for segment in 0..self.segment_count(slot) {
                store_key.clear();
                keys.encode_store_key(slot, &mut store_key);
                self.append_store_key_suffix(segment, &mut store_key);
                self.encode_segment(slot, segment, &mut value);
                store.put(&store_key, &value)?;
            }
        }
        Ok(())
    }

    /// For a key that has no rows left, returns the segments that the caller must delete from the store.
    pub fn take_dirty_segments(&mut self, slot: u32) -> Range<u32> {
        let Some(dirty_segments) = &mut self.dirty_segments else { return 0..0 };

        // A key's rows are removed one by one from the end, so by now all its segments, from number 0 up, are dirty.
        let mut count = 0;
        while dirty_segments.remove(&(slot, count)) {
            count += 1;
        }
        0..count
    }

    fn encode_segment(&self, slot: u32, segment: u32, out: &mut Vec<u8>) {
        out.clear();
        out.extend_from_slice(&self.segment_count(slot).to_le_bytes());
        let first_row = segment as usize * SEGMENT_ROWS;
        for row in self.rows_for_key(slot).iter().skip(first_row).take(SEGMENT_ROWS) {
            for number in [row.bytes.len() as u32, row.arrival_s, row.match_count] {
                out.extend_from_slice(&number.to_le_bytes());
            }
            out.extend_from_slice(&row.bytes);
        }
    }

    /// Loads one store entry (segment) of a key's rows, and returns how many segments the key has. Segments must be
    /// loaded in order.
    pub fn load_segment(&mut self, slot: u32, mut value: &[u8]) -> Result<u32> {
        let segment_count = read_u32(&mut value)?;
        while !value.is_empty() {
            let length = read_u32(&mut value)?;
            let arrival_s = read_u32(&mut value)?;
            let match_count = read_u32(&mut value)?;
            let bytes = value.split_off(..length as usize).ok_or_else(truncated_value_error)?.into();

            // The store already has this row, so adding it must not make its segment dirty.
            let dirty_segments = self.dirty_segments.take();
            self.add_row(slot, StoredJoinRow { bytes, match_count, arrival_s });
            self.dirty_segments = dirty_segments;
        }
        Ok(segment_count)
    }
}

/// Whether a stored value holds all rows of its key, and they all arrived before second `before_s`.
pub fn is_stored_value_expired(mut value: &[u8], before_s: u32) -> Result<bool> {
    let segment_count = read_u32(&mut value)?;
    while !value.is_empty() {
        let length = read_u32(&mut value)?;
        let arrival_s = read_u32(&mut value)?;
        let _match_count = read_u32(&mut value)?;
        if arrival_s >= before_s {
            return Ok(false);
        }
        value = value.get(length as usize..).ok_or_else(truncated_value_error)?;
    }
    Ok(segment_count <= 1)
}

#[inline]
fn read_u32(value: &mut &[u8]) -> Result<u32> {
    value.try_get_u32_le().map_err(|_| truncated_value_error())
}

/// Returns the input number that is encoded in a store key.
pub fn parse_input_number(store_key: &[u8]) -> Result<usize> {
    match store_key.len().checked_sub(KEY_SUFFIX_BYTES).map(|offset| store_key[offset]) {
        Some(input @ (0 | 1)) => Ok(usize::from(input)),
        _ => Err(truncated_value_error()),
    }
}

fn truncated_value_error() -> Error {
    Error::corrupt("a value of a join's state is cut short")
}
