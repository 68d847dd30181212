//! The stored form of a regular join's state. A list is the rows of one key and one input. It is split into segments,
//! one store entry each, of which number 0 is the head.
//!
//! Store key (big endian): key group u16, the key's bytes, input u8, segment number u32. A value (little endian) is a
//! header and up to 64 rows. A row is its length, arrival second and match count (u32 each), and its columns in Arrow's
//! row format. A list has one of two layouts:
//!
//! - Packed: the rows are in segments 0, 1, 2 and so on, and all but the last are full. The head's header is the number
//!   of segments (u32).
//! - Log, for appending to a list that is not in memory: the rows are in segments `u32::MAX`, 1, 2 and so on, and the
//!   newest are in the head. Its header is the number of segments with the head (u32), `u32::MAX`, and the numbers of
//!   insertions, retractions and bytes in the other segments (u64 each). A row with the match count `u32::MAX` retracts
//!   an equal, earlier row. Only state of version 2 has logs.
//!
//! The header of any other segment is a u32 above 1.

use crate::error::{Error, Result};
use bytes::{Buf, BufMut};

/// The maximum number of rows in a segment.
pub const SEGMENT_ROWS: usize = 64;
pub const HEAD_SEGMENT: u32 = 0;
/// The segment with a log's oldest rows. With this number, a packed list becomes a log by moving only its head's rows.
pub const FIRST_LOG_SEGMENT: u32 = u32::MAX;
/// The match count that marks a retraction.
pub const RETRACTION: u32 = u32::MAX;
/// The header of a segment that is not a head.
pub const BODY_HEADER: [u8; 4] = 2u32.to_le_bytes();
/// Stands for the head of a list that the store does not have.
pub const ABSENT_HEAD: &[u8] = &[0; 4];

const LOG_MARKER: [u8; 4] = [0xFF; 4];
pub const ROW_HEADER_BYTES: usize = 12;

/// The parts of a segment's store key.
pub struct SegmentKey<'a> {
    pub join_key: &'a [u8],
    pub input: usize,
    pub number: u32,
}

impl SegmentKey<'_> {
    pub fn parse(store_key: &[u8]) -> Result<SegmentKey<'_>> {
        match store_key.split_last_chunk() {
            Some(([_, _, join_key @ .., input @ (0 | 1)], number)) => {
                Ok(SegmentKey { join_key, input: usize::from(*input), number: u32::from_be_bytes(*number) })
            }
            _ => Err(Error::corrupt("a key of a join's state is cut short")),
        }
    }
}

/// Returns the store key of another segment of the same list.
pub fn build_segment_key(head_key: &[u8], number: u32) -> Vec<u8> {
    [&head_key[..head_key.len() - size_of::<u32>()], &number.to_be_bytes()].concat()
}

/// A stored row with its header.
#[derive(Clone, Copy)]
pub struct EncodedJoinRow<'a>(&'a [u8]);

impl<'a> EncodedJoinRow<'a> {
    /// Splits the first row off `rows`.
    #[inline]
    pub fn take_from(rows: &mut &'a [u8]) -> Result<EncodedJoinRow<'a>> {
        let length = u32::from_le_bytes(*rows.first_chunk().ok_or_else(truncated_value_error)?) as usize;
        rows.split_off(..length.saturating_add(ROW_HEADER_BYTES)).map(EncodedJoinRow).ok_or_else(truncated_value_error)
    }

    pub fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    pub fn columns(self) -> &'a [u8] {
        &self.0[ROW_HEADER_BYTES..]
    }

    pub fn arrival_s(self) -> u32 {
        (&self.0[4..]).get_u32_le()
    }

    pub fn match_count(self) -> u32 {
        (&self.0[8..]).get_u32_le()
    }

    pub fn is_retraction(self) -> bool {
        self.match_count() == RETRACTION
    }
}

#[inline]
pub fn encode_row(columns: &[u8], arrival_s: u32, match_count: u32, out: &mut Vec<u8>) {
    for number in [columns.len() as u32, arrival_s, match_count] {
        out.extend_from_slice(&number.to_le_bytes());
    }
    out.extend_from_slice(columns);
}

/// The size of some rows. It only guides loading and compaction, and may be an estimate.
#[derive(Clone, Copy, Default)]
pub struct RowTotals {
    pub insertions: u64,
    pub retractions: u64,
    pub bytes: u64,
}

impl RowTotals {
    #[must_use]
    pub fn with_rows(mut self, rows: &[EncodedJoinRow<'_>]) -> RowTotals {
        for row in rows {
            self.insertions += u64::from(!row.is_retraction());
            self.retractions += u64::from(row.is_retraction());
            self.bytes += row.0.len() as u64;
        }
        self
    }
}

/// A segment's value. All but its rows are meaningful only for a head.
#[derive(Clone, Copy)]
pub struct JoinSegment<'a> {
    pub segment_count: u32,
    /// The size of a log without its head. None for a packed list.
    pub log_totals: Option<RowTotals>,
    pub header: &'a [u8],
    rows: &'a [u8],
}

impl<'a> JoinSegment<'a> {
    pub fn parse(value: &'a [u8]) -> Result<JoinSegment<'a>> {
        let mut rows = value;
        let segment_count = rows.try_get_u32_le().map_err(|_| truncated_value_error())?;

        let mut log_totals = None;
        if rows.starts_with(&LOG_MARKER) {
            rows.advance(LOG_MARKER.len());
            let mut totals = rows.split_off(..3 * size_of::<u64>()).ok_or_else(truncated_value_error)?;
            log_totals = Some(RowTotals {
                insertions: totals.get_u64_le(),
                retractions: totals.get_u64_le(),
                bytes: totals.get_u64_le(),
            });
        }
        Ok(JoinSegment { segment_count, log_totals, header: &value[..value.len() - rows.len()], rows })
    }

    pub fn append_rows_to(mut self, out: &mut Vec<EncodedJoinRow<'a>>) -> Result<()> {
        while !self.rows.is_empty() {
            out.push(EncodedJoinRow::take_from(&mut self.rows)?);
        }
        Ok(())
    }

    pub fn list_rows(self) -> Result<Vec<EncodedJoinRow<'a>>> {
        let mut rows = Vec::new();
        self.append_rows_to(&mut rows)?;
        Ok(rows)
    }

    /// The numbers of the list's segments, in the order of their rows.
    pub fn segment_numbers(self) -> impl Iterator<Item = u32> {
        (0..self.segment_count).map(move |position| match self.log_totals {
            None => position,
            Some(_) if position + 1 == self.segment_count => HEAD_SEGMENT,
            Some(_) => log_segment_number(position),
        })
    }

    /// Estimates the size of the whole list. The number of retractions is exact, and that of insertions is not too
    /// high.
    pub fn estimate_list_totals(mut self) -> Result<RowTotals> {
        let other_segments = u64::from(self.segment_count.saturating_sub(1));
        let mut totals = self.log_totals.unwrap_or(RowTotals {
            insertions: other_segments.saturating_sub(1) * SEGMENT_ROWS as u64,
            retractions: 0,
            bytes: other_segments * self.rows.len() as u64,
        });

        while !self.rows.is_empty() {
            totals = totals.with_rows(&[EncodedJoinRow::take_from(&mut self.rows)?]);
        }
        Ok(totals)
    }
}

/// The number of the segment at this position of a log, unless it is the head.
pub fn log_segment_number(position: u32) -> u32 {
    if position == 0 { FIRST_LOG_SEGMENT } else { position }
}

pub fn encode_log_header(segment_count: u32, totals: RowTotals) -> [u8; 32] {
    let mut header = [0; 32];
    let mut writer = header.as_mut_slice();
    writer.put_u32_le(segment_count);
    writer.put_slice(&LOG_MARKER);
    for number in [totals.insertions, totals.retractions, totals.bytes] {
        writer.put_u64_le(number);
    }
    header
}

pub fn missing_segment_error() -> Error {
    Error::corrupt("a segment of a join's state is missing")
}

fn truncated_value_error() -> Error {
    Error::corrupt("a value of a join's state is cut short")
}
