//! Which lists of one join input are loaded, and the pending rows of the others: insertions and retractions that wait
//! in memory until their list is probed, or until they are appended to it in the store.

use super::segments::{EncodedJoinRow, encode_row};
use crate::error::Result;
use bytes::Buf;

const LINK_BYTES: usize = size_of::<u64>();

#[derive(Clone, Copy, Default)]
pub struct ListStatus {
    /// Whether all rows of the list are in memory. If so, it has no pending rows.
    pub is_loaded: bool,
    /// How often the list was probed recently.
    pub probe_count: u8,
    /// The offset of the newest pending row, or 0 if there is none.
    last_pending_row: usize,
}

/// The status of one input's lists. It is empty, and costs nothing, while the store has nothing that memory lacks.
#[derive(Default)]
pub struct ListResidency {
    pub status_by_slot: Vec<ListStatus>,
    /// The pending rows of all lists, each preceded by the offset of its list's previous one.
    pending_rows: Vec<u8>,
}

impl ListResidency {
    #[inline]
    pub fn is_loaded(&self, slot: u32) -> bool {
        self.status_by_slot.get(slot as usize).is_none_or(|status| status.is_loaded)
    }

    #[inline]
    pub fn has_pending_rows(&self, slot: u32) -> bool {
        self.status_by_slot.get(slot as usize).is_some_and(|status| status.last_pending_row != 0)
    }

    pub fn add_pending_row(&mut self, slot: u32, columns: &[u8], arrival_s: u32, match_count: u32) {
        let status = &mut self.status_by_slot[slot as usize];
        self.pending_rows.extend_from_slice(&(status.last_pending_row as u64).to_le_bytes());
        status.last_pending_row = self.pending_rows.len();
        encode_row(columns, arrival_s, match_count, &mut self.pending_rows);
    }

    /// Replaces `rows` with a list's pending rows, oldest first.
    pub fn read_pending_rows<'a>(&'a self, slot: u32, rows: &mut Vec<EncodedJoinRow<'a>>) -> Result<()> {
        rows.clear();
        let mut offset = self.status_by_slot.get(slot as usize).map_or(0, |status| status.last_pending_row);
        while offset != 0 {
            let mut entry = &self.pending_rows[offset - LINK_BYTES..];
            offset = entry.get_u64_le() as usize;
            rows.push(EncodedJoinRow::take_from(&mut entry)?);
        }
        rows.reverse();
        Ok(())
    }

    /// Forgets a list's pending rows, which are now with its other rows: in memory if `is_loaded`, or in the store.
    pub fn settle_list(&mut self, slot: u32, is_loaded: bool) {
        if let Some(status) = self.status_by_slot.get_mut(slot as usize) {
            *status = ListStatus { is_loaded, last_pending_row: 0, ..*status };
        }
    }

    /// Prepares the slot for another key.
    pub fn reset_slot(&mut self, slot: u32) {
        if let Some(status) = self.status_by_slot.get_mut(slot as usize) {
            *status = ListStatus::default();
        }
    }

    pub fn list_slots_with_pending_rows(&self) -> Vec<u32> {
        (0..self.status_by_slot.len() as u32).filter(|slot| self.has_pending_rows(*slot)).collect()
    }

    /// Frees the buffer of pending rows, after all lists were settled.
    pub fn free_pending_rows(&mut self) {
        self.pending_rows = Vec::new();
    }

    pub fn memory_bytes(&self) -> usize {
        // The buffer's spare capacity was never written, so it occupies no pages.
        self.status_by_slot.capacity() * size_of::<ListStatus>() + self.pending_rows.len()
    }
}
