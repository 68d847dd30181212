//! A temporal join's state for one key: the left rows that wait for the watermark, and the versions of the right row.

use super::joined_rows::JoinedRows;
use crate::error::Result;
use crate::operator::inline_bytes::InlineBytes;
use crate::operator::keyed::{KeyedStateEntry, put_bytes, take_bytes, take_i64, take_slice, take_u32};
use crate::operator::search_from_end::partition_point_from_end;
use crate::operator::time_order;
use std::collections::VecDeque;

/// The placeholder time of a deletion that has no timestamp, such as a tombstone record. Such a deletion takes the time
/// of its key's newest row version.
pub(super) const TIME_OF_NEWEST_VERSION: i64 = i64::MAX;

/// The estimated memory per version in addition to its data.
const VERSION_OVERHEAD_BYTES: usize = 32;

/// Left rows up to this size need no allocation of their own.
const INLINE_ROW_BYTES: usize = 46;

/// A row of the left input, with its time.
type LeftRow = (i64, InlineBytes<INLINE_ROW_BYTES>);

/// One version of a key's right row.
pub(super) struct RowVersion {
    pub(super) valid_from_ms: i64,
    /// None means that the key is deleted from then on.
    pub(super) row: Option<Box<[u8]>>,
}

impl RowVersion {
    fn size_in_bytes(&self) -> usize {
        self.row.as_ref().map_or(0, |row| row.len())
    }
}

/// The rows of both inputs that a temporal join retains for one key.
#[derive(Default)]
pub(super) struct TemporalJoinKeyState {
    /// The buffered left rows in time order; rows with equal times are in arrival order.
    left_rows: VecDeque<LeftRow>,
    /// The versions of the key's right row, oldest first.
    pub(super) versions: VecDeque<RowVersion>,
    /// The length of all versions, and the allocations of the left rows.
    bytes: usize,
}

impl KeyedStateEntry for TemporalJoinKeyState {
    const OWNER: &'static str = "a temporal join";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.left_rows.len() as u32).to_le_bytes());
        for (time_ms, row) in &self.left_rows {
            out.extend_from_slice(&time_ms.to_le_bytes());
            put_bytes(row, out);
        }

        out.extend_from_slice(&(self.versions.len() as u32).to_le_bytes());
        for RowVersion { valid_from_ms, row } in &self.versions {
            out.extend_from_slice(&valid_from_ms.to_le_bytes());
            out.extend_from_slice(&u32::from(row.is_some()).to_le_bytes());
            if let Some(row) = row {
                put_bytes(row, out);
            }
        }
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<TemporalJoinKeyState> {
        let mut state = TemporalJoinKeyState::default();
        for _ in 0..take_u32(bytes)? {
            let out_of_order = state.add_left_row(take_i64(bytes)?, take_slice(bytes)?);
            state.merge_left_rows(out_of_order.into_iter().collect());
        }
        for _ in 0..take_u32(bytes)? {
            let time_ms = take_i64(bytes)?;
            let row = if take_u32(bytes)? == 1 { Some(take_bytes(bytes)?) } else { None };
            state.set_version(time_ms, row);
        }
        Ok(state)
    }

    fn is_empty(&self) -> bool {
        self.left_rows.is_empty() && self.versions.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.bytes + self.left_rows.len() * size_of::<LeftRow>() + self.versions.len() * VERSION_OVERHEAD_BYTES
    }

    fn buffered_row_count(&self) -> usize {
        self.left_rows.len() + self.versions.len()
    }

    /// The earliest time at which a left row can be emitted or a version of the right row can be dropped.
    fn next_timer_ms(&self) -> Option<i64> {
        let row = self.left_rows.front().map(|(time_ms, _)| *time_ms);
        // The oldest version can be dropped when the second becomes valid.
        let version = self.versions.get(1).map(|version| version.valid_from_ms);
        row.into_iter().chain(version).min()
    }
}

impl TemporalJoinKeyState {
    /// Inserts a row in time order and returns None. A row that is far out of order is counted but handed back instead.
    /// The caller must pass it to [`TemporalJoinKeyState::merge_left_rows`], which inserts many in one pass.
    #[inline]
    pub(super) fn add_left_row(&mut self, time_ms: i64, row: &[u8]) -> Option<LeftRow> {
        let row = InlineBytes::from(row);
        self.bytes += row.allocated_bytes();
        time_order::insert_near_end(&mut self.left_rows, (time_ms, row), |(time_ms, _)| *time_ms)
    }

    pub(super) fn merge_left_rows(&mut self, rows: Vec<LeftRow>) {
        time_order::merge_by_time(&mut self.left_rows, rows, |(time_ms, _)| *time_ms);
    }

    /// Removes the left rows up to `until_ms`, and appends each to `joined` with the version that was valid at its
    /// time.
    #[inline]
    pub(super) fn drain_left_rows(&mut self, until_ms: i64, joined: &mut JoinedRows) {
        let mut started_versions = 0;
        let mut joined_version = None;

        while let Some((time_ms, left_row)) = self.left_rows.front()
            && *time_ms <= until_ms
        {
            // The row joins the last version that starts at or before its time.
            let mut newer_version = None;
            while let Some(version) = self.versions.get(started_versions)
                && version.valid_from_ms <= *time_ms
            {
                newer_version = Some(version);
                started_versions += 1;
            }
            if let Some(version) = newer_version {
                joined_version = version.row.as_deref().map(|row| joined.add_version(row));
            }

            joined.add_row(*time_ms, left_row, joined_version);
            self.bytes -= left_row.allocated_bytes();
            self.left_rows.pop_front();
        }
    }

    /// Records an update of the right row, or its deletion if `row` is None.
    #[inline]
    pub(super) fn apply_table_change(&mut self, time_ms: i64, row: Option<Box<[u8]>>, watermark: i64) {
        let valid_from_ms = if time_ms == TIME_OF_NEWEST_VERSION {
            let Some(newest) = self.versions.back() else { return };
            newest.valid_from_ms
        } else {
            time_ms
        };
        self.set_version(valid_from_ms, row);

        // A buffered row at or before the watermark may still need the old versions.
        if self.left_rows.front().is_none_or(|(time_ms, _)| *time_ms > watermark) {
            self.drop_obsolete_versions(watermark);
        }
    }

    fn set_version(&mut self, valid_from_ms: i64, row: Option<Box<[u8]>>) {
        let version = RowVersion { valid_from_ms, row };
        self.bytes += version.size_in_bytes();

        let index =
            partition_point_from_end(self.versions.len(), |index| self.versions[index].valid_from_ms < valid_from_ms);
        match self.versions.get_mut(index) {
            Some(existing) if existing.valid_from_ms == valid_from_ms => {
                self.bytes -= existing.size_in_bytes();
                *existing = version;
            }
            _ => self.versions.insert(index, version),
        }
    }

    /// Drops the versions of the right row that no left row at or after `from_ms` needs.
    pub(super) fn drop_obsolete_versions(&mut self, from_ms: i64) {
        while self.versions.get(1).is_some_and(|successor| successor.valid_from_ms <= from_ms) {
            self.bytes -= self.versions.pop_front().map_or(0, |version| version.size_in_bytes());
        }
        // A deletion with no version before it means the same as no version at all.
        self.versions.pop_front_if(|version| version.row.is_none() && version.valid_from_ms <= from_ms);
    }
}
