//! Appends to, reads and compacts a list in a disk store without holding it in memory. `segments` has the layouts.
//!
//! An append rewrites only the head. A log is compacted once half of its insertions are retracted, so each row is
//! rewritten a constant number of times on average, as long as the retractions of one key fit in the buffer.

use super::retractions::{RetractionSet, cancel_retractions};
use super::segments::{
    ABSENT_HEAD, BODY_HEADER, EncodedJoinRow, FIRST_LOG_SEGMENT, HEAD_SEGMENT, JoinSegment, RowTotals, SEGMENT_ROWS,
    build_segment_key, encode_log_header, log_segment_number, missing_segment_error,
};
use crate::error::Result;
use crate::state::KeyedStateStore;

/// A head with more bytes moves its rows to a new segment. Copying this much costs about as much as a lookup.
const HEAD_BYTES_MAX: usize = 1024;
/// So few rows stay in the head whatever their size.
const HEAD_ROWS_MIN: usize = 2;
/// The most segments that are read together, which hold one batch of rows.
const READ_SEGMENTS_MAX: usize = 128;

/// Changes the stored lists of one input.
pub struct StoredListWriter {
    /// The memory that one operation may use.
    buffer_bytes: usize,
    value: Vec<u8>,
    pub has_written_log: bool,
    pub unmatched_retractions: u64,
}

impl StoredListWriter {
    pub fn new(buffer_bytes: usize) -> StoredListWriter {
        StoredListWriter { buffer_bytes, value: Vec::new(), has_written_log: false, unmatched_retractions: 0 }
    }

    /// Appends `rows` to the list with this head, without reading. Returns whether the list should be compacted.
    pub fn append_rows<'a>(
        &mut self,
        head_key: &[u8],
        head: JoinSegment<'a>,
        rows: &mut Vec<EncodedJoinRow<'a>>,
        store: &mut dyn KeyedStateStore,
    ) -> Result<bool> {
        if head.log_totals.is_none() && head.segment_count > 1 {
            let should_compact =
                self.write_end_of_log(head_key, head.segment_count, head.estimate_list_totals()?, rows, store)?;
            self.put_segment(&build_segment_key(head_key, FIRST_LOG_SEGMENT), &BODY_HEADER, &head.list_rows()?, store)?;
            return Ok(should_compact);
        }

        let new_row_count = rows.len();
        head.append_rows_to(rows)?;
        rows.rotate_left(new_row_count);
        if let Some(totals) = head.log_totals {
            return self.write_end_of_log(head_key, head.segment_count - 1, totals, rows, store);
        }

        // These rows are the whole list.
        self.unmatched_retractions += cancel_retractions(rows, self.buffer_bytes);
        let is_new_list = head.segment_count == 0;
        if rows.iter().any(|row| row.is_retraction()) || !(is_new_list || self.fits_in_head(rows)) {
            return self.write_end_of_log(head_key, 0, RowTotals::default(), rows, store);
        }

        if rows.is_empty() && !is_new_list {
            store.delete(head_key)?;
        }
        let header = (rows.len().div_ceil(SEGMENT_ROWS) as u32).to_le_bytes();
        for (segment, number) in rows.chunks(SEGMENT_ROWS).zip(0..) {
            match number {
                HEAD_SEGMENT => self.put_segment(head_key, &header, segment, store)?,
                _ => self.put_segment(&build_segment_key(head_key, number), &header, segment, store)?,
            }
        }
        Ok(false)
    }

    fn fits_in_head(&self, rows: &[EncodedJoinRow<'_>]) -> bool {
        let bytes_max = HEAD_BYTES_MAX.min(self.buffer_bytes / 16) as u64;
        rows.len() <= HEAD_ROWS_MIN
            || (rows.len() <= SEGMENT_ROWS && RowTotals::default().with_rows(rows).bytes <= bytes_max)
    }

    /// Writes the rows that follow a log's first `position` segments, whose size is `totals`. Returns whether the log
    /// should be compacted.
    fn write_end_of_log(
        &mut self,
        head_key: &[u8],
        position: u32,
        totals: RowTotals,
        rows: &[EncodedJoinRow<'_>],
        store: &mut dyn KeyedStateStore,
    ) -> Result<bool> {
        self.has_written_log = true;
        let new_totals = totals.with_rows(rows);

        // A log always has a first segment, by which the TTL sweep judges its age.
        if position > 0 && self.fits_in_head(rows) {
            self.put_segment(head_key, &encode_log_header(position + 1, totals), rows, store)?;
        } else {
            let end = position + rows.len().div_ceil(SEGMENT_ROWS) as u32;
            store.put(head_key, &encode_log_header(end + 1, new_totals))?;

            // The store is fastest with ascending keys, and a log's first segment has the highest number.
            let mut segments = rows.chunks(SEGMENT_ROWS).zip(position..end).peekable();
            let first = segments.next_if(|(_, position)| *position == 0);
            for (segment, position) in segments.chain(first) {
                let key = build_segment_key(head_key, log_segment_number(position));
                self.put_segment(&key, &BODY_HEADER, segment, store)?;
            }
        }
        Ok(new_totals.retractions * 2 >= new_totals.insertions)
    }

    fn put_segment(
        &mut self,
        key: &[u8],
        header: &[u8],
        rows: &[EncodedJoinRow<'_>],
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        self.value.clear();
        self.value.extend_from_slice(header);
        rows.iter().for_each(|row| self.value.extend_from_slice(row.as_bytes()));
        store.put(key, &self.value)
    }

    /// Rewrites a list in the packed layout, without retracted rows and those that arrived before `cutoff_s`.
    pub fn compact_list(&mut self, head_key: &[u8], cutoff_s: u32, store: &mut dyn KeyedStateStore) -> Result<()> {
        let mut is_first_round = true;
        loop {
            let mut reader = StoredListReader::open(head_key, self.buffer_bytes, store)?;
            let mut retractions = RetractionSet::new(self.buffer_bytes);
            // Between rounds, the list is packed although it still has retractions.
            while (reader.has_retractions || !is_first_round)
                && retractions.is_complete
                && let Some(segments) = reader.read_next_segments(store)?
            {
                retractions.collect_retractions(&list_segment_rows(&segments)?);
            }

            reader.position = 0;
            if retractions.is_complete {
                return self.pack_remaining_rows(reader, retractions, cutoff_s, store);
            }
            self.pack_remaining_rows(reader, retractions, 0, store)?;
            is_first_round = false;
        }
    }

    /// Rewrites the list in place. No segment is overwritten before it is read, because the new ones are full.
    fn pack_remaining_rows(
        &mut self,
        mut reader: StoredListReader<'_>,
        mut retractions: RetractionSet,
        cutoff_s: u32,
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        let head_key = reader.head_key;
        let mut head_rows = Vec::new();
        let mut body = BODY_HEADER.to_vec();
        let mut row_count = 0;
        while let Some(segments) = reader.read_next_segments(store)? {
            let mut rows = list_segment_rows(&segments)?;
            self.unmatched_retractions += retractions.remove_cancelled_rows(&mut rows);

            for row in rows.iter().filter(|row| row.arrival_s() >= cutoff_s) {
                let number = (row_count / SEGMENT_ROWS) as u32;
                let value = if number == HEAD_SEGMENT { &mut head_rows } else { &mut body };
                value.extend_from_slice(row.as_bytes());
                row_count += 1;
                if number != HEAD_SEGMENT && row_count.is_multiple_of(SEGMENT_ROWS) {
                    store.put(&build_segment_key(head_key, number), &body)?;
                    body.truncate(BODY_HEADER.len());
                }
            }
        }

        let segment_count = row_count.div_ceil(SEGMENT_ROWS) as u32;
        if body.len() > BODY_HEADER.len() {
            store.put(&build_segment_key(head_key, segment_count - 1), &body)?;
        }
        if segment_count > 0 {
            store.put(head_key, &[&segment_count.to_le_bytes()[..], &head_rows].concat())?;
        }

        let mut unused_numbers = reader.numbers.into_iter().filter(|number| *number >= segment_count);
        unused_numbers.try_for_each(|number| store.delete(&build_segment_key(head_key, number)))
    }
}

/// A segment as read from the store.
pub struct SegmentEntry {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

/// Reads a list in the order of its rows, a few segments at a time.
pub struct StoredListReader<'a> {
    head_key: &'a [u8],
    numbers: Vec<u32>,
    position: usize,
    segments_per_read: usize,
    pub has_retractions: bool,
}

impl<'a> StoredListReader<'a> {
    pub fn open(head_key: &'a [u8], buffer_bytes: usize, store: &mut dyn KeyedStateStore) -> Result<Self> {
        let mut reader = StoredListReader {
            head_key,
            numbers: Vec::new(),
            position: 0,
            segments_per_read: 1,
            has_retractions: false,
        };
        store.get_many(&[head_key], &mut |_, value| {
            let head = JoinSegment::parse(value.unwrap_or(ABSENT_HEAD))?;
            let totals = head.estimate_list_totals()?;
            let segment_bytes = (totals.bytes / u64::from(head.segment_count.max(1))) as usize;

            reader.numbers.extend(head.segment_numbers());
            // The rows are also decoded and joined, which takes several times their stored size.
            reader.segments_per_read = (buffer_bytes / 4 / segment_bytes.max(1)).clamp(1, READ_SEGMENTS_MAX);
            reader.has_retractions = totals.retractions > 0;
            Ok(())
        })?;
        Ok(reader)
    }

    /// None at the end of the list.
    pub fn read_next_segments(&mut self, store: &mut dyn KeyedStateStore) -> Result<Option<Vec<SegmentEntry>>> {
        let Some(numbers) = self.numbers[self.position..].chunks(self.segments_per_read).next() else {
            return Ok(None);
        };
        self.position += numbers.len();
        read_segments(numbers.iter().map(|number| build_segment_key(self.head_key, *number)).collect(), store).map(Some)
    }
}

/// Reads segments that must exist.
pub fn read_segments(keys: Vec<Vec<u8>>, store: &mut dyn KeyedStateStore) -> Result<Vec<SegmentEntry>> {
    let mut values = Vec::with_capacity(keys.len());
    if !keys.is_empty() {
        store.get_many(&keys.iter().map(Vec::as_slice).collect::<Vec<_>>(), &mut |_, value| {
            values.push(value.ok_or_else(missing_segment_error)?.to_vec());
            Ok(())
        })?;
    }
    Ok(keys.into_iter().zip(values).map(|(key, value)| SegmentEntry { key, value }).collect())
}

pub fn list_segment_rows(segments: &[SegmentEntry]) -> Result<Vec<EncodedJoinRow<'_>>> {
    let mut rows = Vec::new();
    for segment in segments {
        JoinSegment::parse(&segment.value)?.append_rows_to(&mut rows)?;
    }
    Ok(rows)
}
