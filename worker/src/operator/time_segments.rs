//! A long list of one key's rows in a disk store, cut into segments by time, so that an operator can append rows without
//! reading any, and read only the times that it needs.
//!
//! The segments of a list do not overlap. The key's main value describes those at both ends. The descriptions between
//! them are packed into index segments, as in a B-tree, so the main value grows only logarithmically. Segments are
//! written and deleted at once; a checkpoint is consistent because it also writes every changed main value.
//!
//! A segment is a child entry whose suffix is its id (u64 BE). Its value is rows in the operator's encoding, or for an
//! index, descriptions. Description: id (u64), first and last time (i64), rows (u64), bytes (u32), level (u8).
//! List: the next id (u64), the number of descriptions (u32), and the descriptions.

#[cfg(test)]
pub mod testing;
#[cfg(test)]
mod tests;

use super::keyed::{take_i64, take_u32};
use super::state::KeySlots;
use crate::error::{Error, Result};
use crate::state::KeyedStateStore;
use std::collections::VecDeque;

/// A row that can be stored in a segment.
pub trait SegmentRow: Sized {
    fn time_ms(&self) -> i64;
    fn encoded_bytes(&self) -> usize;
    fn encode_row(&self, out: &mut Vec<u8>);
    fn decode_row(input: &mut &[u8]) -> Result<Self>;
}

/// The sizes that follow from an operator's share of memory.
#[derive(Clone, Copy)]
pub struct SegmentLimits {
    /// Rows with fewer bytes in total stay in their key's main value.
    segment_bytes_min: usize,
    /// A segment is split at twice this size.
    segment_bytes: usize,
    /// This many descriptions are packed into an index.
    index_length: usize,
    /// The bytes of segments that an operator reads before it processes them. At least 1.
    pub read_bytes: usize,
}

impl SegmentLimits {
    /// Sizes segments so that one of each list takes a small part of the memory.
    pub fn new(memory_share: usize, list_count: usize) -> SegmentLimits {
        let segment_bytes_max = (memory_share / 256).clamp(1, 16 << 10);
        let segment_bytes_min = segment_bytes_max.min(1 << 10);
        SegmentLimits {
            segment_bytes_min,
            segment_bytes: (memory_share / 12 / list_count.max(1)).clamp(segment_bytes_min, segment_bytes_max),
            index_length: (memory_share >> 13).clamp(2, 16),
            read_bytes: (memory_share / 8).clamp(1, 32 << 20),
        }
    }

    /// Whether these rows are worth a segment.
    pub fn fills_segment<'a, R: SegmentRow + 'a>(self, rows: impl IntoIterator<Item = &'a R>) -> bool {
        let mut bytes = 0;
        rows.into_iter().any(|row| {
            bytes += row.encoded_bytes();
            bytes >= self.segment_bytes_min
        })
    }

    /// Cuts rows into segments of similar size.
    pub fn split_rows<R: SegmentRow>(self, rows: &[R]) -> impl Iterator<Item = &[R]> {
        let total_bytes: usize = rows.iter().map(R::encoded_bytes).sum();
        let segment_bytes = even_part_size(total_bytes, self.segment_bytes);

        let mut bytes = 0;
        rows.split_inclusive(move |row| {
            bytes += row.encoded_bytes();
            let is_full = bytes >= segment_bytes;
            if is_full {
                bytes = 0;
            }
            is_full
        })
    }
}

/// The size that divides `total` into equal parts, none of them below `size_min` unless `total` is.
fn even_part_size(total: usize, size_min: usize) -> usize {
    total.div_ceil((total / size_min).max(1))
}

/// The description of a stored segment. That of an index covers all segments under it.
#[derive(Clone, Copy)]
pub struct Segment {
    id: u64,
    pub first_ms: i64,
    pub last_ms: i64,
    /// The stored value may have more rows at its start, which have been taken since.
    row_count: usize,
    pub bytes: u32,
    /// 0 for rows. An index describes segments of the next lower level.
    level: u8,
}

impl Segment {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.id.to_le_bytes());
        out.extend_from_slice(&self.first_ms.to_le_bytes());
        out.extend_from_slice(&self.last_ms.to_le_bytes());
        out.extend_from_slice(&(self.row_count as u64).to_le_bytes());
        out.extend_from_slice(&self.bytes.to_le_bytes());
        out.push(self.level);
    }

    fn decode(input: &mut &[u8]) -> Result<Segment> {
        Ok(Segment {
            id: take_i64(input)? as u64,
            first_ms: take_i64(input)?,
            last_ms: take_i64(input)?,
            row_count: take_i64(input)? as usize,
            bytes: take_u32(input)?,
            level: *input.split_off_first().ok_or_else(damaged_segment_error)?,
        })
    }
}

/// Reads and writes the segments of one key.
pub struct SegmentStore<'a> {
    store: &'a mut dyn KeyedStateStore,
    store_key: Vec<u8>,
    prefix_length: usize,
    pub limits: SegmentLimits,
    /// The bytes of rows that have been read so far.
    pub read_bytes: usize,
}

impl<'a> SegmentStore<'a> {
    pub fn new(keys: &KeySlots, slot: u32, limits: SegmentLimits, store: &'a mut dyn KeyedStateStore) -> Self {
        let mut store_key = Vec::with_capacity(64);
        keys.encode_child_key_prefix(slot, &mut store_key);
        SegmentStore { store, prefix_length: store_key.len(), store_key, limits, read_bytes: 0 }
    }

    /// Appends the rows of a segment to `rows`.
    pub fn read_rows<R: SegmentRow>(&mut self, segment: &Segment, rows: &mut Vec<R>) -> Result<()> {
        let start = rows.len();
        self.read_items(segment, R::decode_row, rows)?;
        self.read_bytes += segment.bytes as usize;

        let taken_rows = (rows.len() - start).checked_sub(segment.row_count).ok_or_else(damaged_segment_error)?;
        rows.drain(start..start + taken_rows);
        Ok(())
    }

    /// Stores the rows of a segment. Their number and times must be those of its description.
    pub fn write_rows<R: SegmentRow>(&mut self, segment: &Segment, rows: &[R]) -> Result<()> {
        let mut value = Vec::with_capacity(segment.bytes as usize);
        rows.iter().for_each(|row| row.encode_row(&mut value));
        self.write_value(segment, &value)
    }

    fn read_index(&mut self, index: &Segment) -> Result<Vec<Segment>> {
        let mut segments = Vec::new();
        self.read_items(index, Segment::decode, &mut segments)?;
        Ok(segments)
    }

    fn read_items<T>(
        &mut self,
        segment: &Segment,
        decode_item: impl Fn(&mut &[u8]) -> Result<T>,
        items: &mut Vec<T>,
    ) -> Result<()> {
        self.encode_store_key(segment);
        self.store.get_many(&[&self.store_key], &mut |_, value| {
            let mut value = value.ok_or_else(damaged_segment_error)?;
            while !value.is_empty() {
                items.push(decode_item(&mut value)?);
            }
            Ok(())
        })
    }

    fn write_value(&mut self, segment: &Segment, value: &[u8]) -> Result<()> {
        self.encode_store_key(segment);
        self.store.put(&self.store_key, value)
    }

    fn delete_segment(&mut self, segment: &Segment) -> Result<()> {
        self.encode_store_key(segment);
        self.store.delete(&self.store_key)
    }

    fn encode_store_key(&mut self, segment: &Segment) {
        self.store_key.truncate(self.prefix_length);
        self.store_key.extend_from_slice(&segment.id.to_be_bytes());
    }

    /// Appends to `found` the wanted segments of rows among and under `segments`, in time order.
    pub fn find_segments(
        &mut self,
        segments: &[Segment],
        is_wanted: &impl Fn(&Segment) -> bool,
        found: &mut Vec<Segment>,
    ) -> Result<()> {
        for segment in segments.iter().filter(|segment| is_wanted(segment)) {
            if segment.level == 0 {
                found.push(*segment);
            } else {
                let children = self.read_index(segment)?;
                self.find_segments(&children, is_wanted, found)?;
            }
        }
        Ok(())
    }
}

/// Rows in segments, in time order; rows with equal times are in the order of their insertion.
pub struct SegmentList {
    /// The segments that no index describes. The first is never an index.
    roots: Vec<Segment>,
    row_count: usize,
    next_id: u64,
}

impl SegmentList {
    /// `number` distinguishes the lists of one key. It forms the highest 16 bits of the segments' ids.
    pub fn new(number: usize) -> SegmentList {
        SegmentList { roots: Vec::new(), row_count: 0, next_id: (number as u64) << 48 }
    }

    pub fn is_empty(&self) -> bool {
        self.roots.is_empty()
    }

    pub fn row_count(&self) -> usize {
        self.row_count
    }

    pub fn roots(&self) -> &[Segment] {
        &self.roots
    }

    pub fn first_ms(&self) -> Option<i64> {
        self.roots.first().map(|segment| segment.first_ms)
    }

    /// The time of the last row in the first segment.
    pub fn first_segment_end_ms(&self) -> Option<i64> {
        self.roots.first().map(|segment| segment.last_ms)
    }

    pub fn heap_bytes(&self) -> usize {
        self.roots.capacity() * size_of::<Segment>()
    }

    /// Adds one segment, which must not be empty, at the end.
    pub fn append_segment<R: SegmentRow>(&mut self, rows: &[R], store: &mut SegmentStore<'_>) -> Result<()> {
        let segment = self.write_segment(rows, store)?;
        self.roots.push(segment);
        self.row_count += rows.len();
        self.pack_roots(store)
    }

    /// Adds rows that are in time order. Only those older than the list's last row cause reads.
    pub fn insert_rows<R: SegmentRow>(&mut self, mut rows: VecDeque<R>, store: &mut SegmentStore<'_>) -> Result<()> {
        self.row_count += rows.len();
        let roots = std::mem::take(&mut self.roots);
        self.roots = self.merge_older_rows(roots, &mut rows, store)?;

        for rows in store.limits.split_rows(rows.make_contiguous()) {
            let segment = self.write_segment(rows, store)?;
            self.roots.push(segment);
        }
        self.pack_roots(store)
    }

    /// Moves the first segment's rows up to this time to `rows`. The list must not be empty.
    pub fn take_from_first_segment<R: SegmentRow>(
        &mut self,
        until_ms: i64,
        rows: &mut Vec<R>,
        store: &mut SegmentStore<'_>,
    ) -> Result<()> {
        let start = rows.len();
        let first = &mut self.roots[0];
        store.read_rows(first, rows)?;

        let taken_rows = rows[start..].partition_point(|row| row.time_ms() <= until_ms);
        let Some(next_row) = rows.get(start + taken_rows) else { return self.drop_first_segment(store) };
        first.first_ms = next_row.time_ms();
        first.row_count -= taken_rows;
        self.row_count -= taken_rows;
        rows.truncate(start + taken_rows);
        Ok(())
    }

    /// Removes and returns the rows up to this time.
    pub fn take_rows_until<R: SegmentRow>(&mut self, until_ms: i64, store: &mut SegmentStore<'_>) -> Result<Vec<R>> {
        let mut rows = Vec::new();
        while self.first_ms().is_some_and(|first_ms| first_ms <= until_ms) {
            self.take_from_first_segment(until_ms, &mut rows, store)?;
        }
        Ok(rows)
    }

    /// Deletes the first segment without reading it. The list must not be empty.
    pub fn drop_first_segment(&mut self, store: &mut SegmentStore<'_>) -> Result<()> {
        let first = self.roots.remove(0);
        self.row_count -= first.row_count;
        store.delete_segment(&first)?;

        while let Some(&index) = self.roots.first()
            && index.level > 0
        {
            self.roots.splice(..1, store.read_index(&index)?);
            store.delete_segment(&index)?;
        }
        Ok(())
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.next_id.to_le_bytes());
        out.extend_from_slice(&(self.roots.len() as u32).to_le_bytes());
        self.roots.iter().for_each(|segment| segment.encode(out));
    }

    pub fn decode(input: &mut &[u8]) -> Result<SegmentList> {
        let next_id = take_i64(input)? as u64;
        let roots: Vec<Segment> = (0..take_u32(input)?).map(|_| Segment::decode(input)).collect::<Result<_>>()?;
        Ok(SegmentList { row_count: roots.iter().map(|segment| segment.row_count).sum(), roots, next_id })
    }

    /// Moves each row into the first of these segments that ends after it. Returns the segments that replace them.
    fn merge_older_rows<R: SegmentRow>(
        &mut self,
        segments: Vec<Segment>,
        rows: &mut VecDeque<R>,
        store: &mut SegmentStore<'_>,
    ) -> Result<Vec<Segment>> {
        let mut merged = Vec::with_capacity(segments.len() + 1);
        for segment in segments {
            if rows.front().is_none_or(|row| row.time_ms() >= segment.last_ms) {
                merged.push(segment);
                continue;
            }

            if segment.level == 0 {
                let mut segment_rows = Vec::new();
                store.read_rows(&segment, &mut segment_rows)?;
                segment_rows.extend(rows.drain(..rows.partition_point(|row| row.time_ms() < segment.last_ms)));
                segment_rows.sort_by_key(R::time_ms);
                for rows in store.limits.split_rows(&segment_rows) {
                    merged.push(self.write_segment(rows, store)?);
                }
            } else {
                let children = self.merge_older_rows(store.read_index(&segment)?, rows, store)?;
                merged.extend(self.write_indexes(&children, store)?);
            }
            store.delete_segment(&segment)?;
        }
        Ok(merged)
    }

    /// Replaces long runs of roots of one level by indexes. The first and the last root, which are read most, stay.
    fn pack_roots(&mut self, store: &mut SegmentStore<'_>) -> Result<()> {
        let mut start = 1;
        while start + store.limits.index_length < self.roots.len() {
            let rest = &self.roots[start..self.roots.len() - 1];
            let run_length = rest.iter().take_while(|segment| segment.level == rest[0].level).count();
            if run_length < store.limits.index_length {
                start += run_length;
                continue;
            }

            let run = rest[..run_length].to_vec();
            let indexes = self.write_indexes(&run, store)?;
            self.roots.splice(start..start + run_length, indexes);
            self.roots.shrink_to_fit();
            // The new indexes may complete a run of their own level.
            start = 1;
        }
        Ok(())
    }

    fn write_segment<R: SegmentRow>(&mut self, rows: &[R], store: &mut SegmentStore<'_>) -> Result<Segment> {
        let segment = Segment {
            id: self.allocate_id(),
            first_ms: rows[0].time_ms(),
            last_ms: rows[rows.len() - 1].time_ms(),
            row_count: rows.len(),
            bytes: rows.iter().map(R::encoded_bytes).sum::<usize>() as u32,
            level: 0,
        };
        store.write_rows(&segment, rows)?;
        Ok(segment)
    }

    fn write_indexes(&mut self, segments: &[Segment], store: &mut SegmentStore<'_>) -> Result<Vec<Segment>> {
        let mut indexes = Vec::new();
        for children in segments.chunks(even_part_size(segments.len(), store.limits.index_length)) {
            let index = Segment {
                id: self.allocate_id(),
                first_ms: children[0].first_ms,
                last_ms: children[children.len() - 1].last_ms,
                row_count: children.iter().map(|child| child.row_count).sum(),
                bytes: children.iter().map(|child| child.bytes).fold(0, u32::saturating_add),
                level: children[0].level + 1,
            };

            let mut value = Vec::new();
            children.iter().for_each(|child| child.encode(&mut value));
            store.write_value(&index, &value)?;
            indexes.push(index);
        }
        Ok(indexes)
    }

    fn allocate_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id - 1
    }
}

fn damaged_segment_error() -> Error {
    Error::corrupt("a segment of rows in an operator's state is missing or cut short")
}
