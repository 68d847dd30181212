//! Moves the rows of an interval join's large keys to segments in the disk store, and expires them there.
//!
//! A key's rows are those in its segments and those in memory, which arrived later. Rows never return to memory: the
//! store's cache serves repeated reads. Where expired rows are not emitted, a segment is deleted unread once its last
//! row has expired, and until then probes skip its expired rows.

use super::rows::{BufferedJoinRow, HELD_MATCHES, IntervalJoinRows};
use super::{ExpiredRow, IntervalJoinOperator};
use crate::error::Result;
use crate::operator::time_segments::{SegmentLimits, SegmentList, SegmentStore};
use crate::state::KeyedStateStore;

impl IntervalJoinOperator {
    pub(super) fn segment_limits(&self) -> SegmentLimits {
        SegmentLimits::new(self.memory_share, self.state.keys().len())
    }

    pub(super) fn open_segment_store<'a>(&self, slot: u32, store: &'a mut dyn KeyedStateStore) -> SegmentStore<'a> {
        SegmentStore::new(self.state.keys(), slot, self.segment_limits(), store)
    }

    /// Moves the rows of the selected keys to segments, unless they are few.
    pub(super) fn move_keys_to_segments(
        &mut self,
        is_selected: fn(&IntervalJoinRows) -> bool,
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        for slot in 0..self.state.keys().slot_bound() as u32 {
            if is_selected(self.state.entry(slot)) {
                (0..=HELD_MATCHES).try_for_each(|side| self.move_side_to_segments(slot, side, store))?;
            }
        }
        Ok(())
    }

    pub(super) fn move_side_to_segments(
        &mut self,
        slot: u32,
        side: usize,
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        if !self.segment_limits().fills_segment(&self.state.entry(slot).sides[side]) {
            return Ok(());
        }

        self.has_used_segments = true;
        let is_emitted = self.sides_emitted_on_expiry();
        let mut store = self.open_segment_store(slot, store);
        self.state.update_entry(slot, |rows| {
            let moved_rows = rows.take_side(side);
            rows.update_segments(is_emitted, |lists| lists[side].insert_rows(moved_rows, &mut store))
        })
    }

    /// Moves all rows from segments to memory, for a store that does not retain its entries.
    pub(super) fn load_all_segments(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        for slot in 0..self.state.keys().slot_bound() as u32 {
            if self.state.entry(slot).segments.is_some() {
                let mut store = self.open_segment_store(slot, store);
                self.state.update_entry(slot, |rows| rows.load_all_segments(&mut store))?;
            }
        }
        Ok(())
    }

    /// Drops these keys' rows that had expired before they were loaded, so that no late row matches them.
    pub(super) fn drop_loaded_expired_rows(&mut self, slots: impl Iterator<Item = u32>) {
        let is_emitted = self.sides_emitted_on_expiry();
        for slot in slots {
            for side in (0..=HELD_MATCHES).filter(|side| !is_emitted[*side]) {
                if self.state.entry(slot).first_until_ms[side].is_some_and(|until_ms| until_ms <= self.watermark) {
                    self.state.update_entry(slot, |rows| rows.evict_expired_rows(side, self.watermark, drop));
                    self.state.mark_maybe_empty(slot);
                }
            }
        }
    }

    /// Evicts as many rows up to `until_ms` from these keys' segments as may be read at once, and appends those to emit
    /// to `expired`. Keys with more stay due. Returns the time up to which to evict the rows in memory.
    pub(super) fn evict_rows_in_segments(
        &mut self,
        slots: &[u32],
        until_ms: i64,
        expired: &mut Vec<ExpiredRow>,
        store: &mut dyn KeyedStateStore,
    ) -> Result<i64> {
        let is_ordered = self.horizon_side.is_some();
        let until_ms = if is_ordered { self.limit_time_by_read_bytes(slots, until_ms) } else { until_ms };
        let mut eviction = SegmentEviction {
            until_ms,
            required_before_ms: if is_ordered { until_ms } else { i64::MIN },
            remaining_bytes: self.segment_limits().read_bytes,
            is_emitted: self.sides_emitted_on_expiry(),
            rows: Vec::new(),
            expired,
        };

        for &slot in slots {
            if self.state.entry(slot).segments.as_ref().is_some_and(|segments| segments.due_ms <= until_ms) {
                let mut store = self.open_segment_store(slot, store);
                self.state.update_entry(slot, |rows| {
                    rows.update_segments(eviction.is_emitted, |lists| eviction.evict_rows(lists, &mut store))
                })?;
            }
        }
        Ok(until_ms)
    }

    /// The latest time up to `until_ms` such that the segments that start before it may be read at once.
    fn limit_time_by_read_bytes(&self, slots: &[u32], until_ms: i64) -> i64 {
        let mut starts_and_sizes: Vec<(i64, u32)> = slots
            .iter()
            .filter_map(|slot| self.state.entry(*slot).segments.as_ref())
            .flat_map(|segments| segments.sides.iter().zip(self.sides_emitted_on_expiry()))
            .filter(|(_, is_emitted)| *is_emitted)
            .flat_map(|(list, _)| list.roots().iter().take_while(|segment| segment.first_ms <= until_ms))
            .map(|segment| (segment.first_ms, segment.bytes))
            .collect();
        starts_and_sizes.sort_unstable();

        let mut remaining_bytes = self.segment_limits().read_bytes;
        for (first_ms, bytes) in starts_and_sizes {
            if bytes as usize > remaining_bytes {
                return first_ms;
            }
            remaining_bytes -= bytes as usize;
        }
        until_ms
    }
}

/// One step of evicting rows from the segments of several keys.
struct SegmentEviction<'a> {
    until_ms: i64,
    /// Rows before this time are evicted even if no bytes remain, to keep the output in time order.
    required_before_ms: i64,
    remaining_bytes: usize,
    /// For each side, whether its unmatched rows are emitted.
    is_emitted: [bool; 3],
    /// A buffer for the rows of one segment.
    rows: Vec<BufferedJoinRow>,
    expired: &'a mut Vec<ExpiredRow>,
}

impl SegmentEviction<'_> {
    fn evict_rows(&mut self, lists: &mut [SegmentList; 3], store: &mut SegmentStore<'_>) -> Result<()> {
        for (side, list) in lists.iter_mut().enumerate() {
            if !self.is_emitted[side] {
                while list.first_segment_end_ms().is_some_and(|end_ms| end_ms <= self.until_ms) {
                    list.drop_first_segment(store)?;
                }
                continue;
            }

            while let Some(first_ms) = list.first_ms()
                && first_ms <= self.until_ms
                && (store.read_bytes < self.remaining_bytes || first_ms < self.required_before_ms)
            {
                list.take_from_first_segment(self.until_ms, &mut self.rows, store)?;
                let unmatched = self.rows.drain(..).filter(|row| !row.has_matched);
                self.expired.extend(unmatched.map(|buffered| ExpiredRow { side, buffered }));
            }
        }

        self.remaining_bytes = self.remaining_bytes.saturating_sub(store.read_bytes);
        Ok(())
    }
}
