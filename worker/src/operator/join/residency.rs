//! Which lists of one join input are loaded, and the pending rows of the others: insertions and retractions that wait
//! in memory until their list is probed, or until they are appended to it in the store.

use super::segments::{EncodedJoinRow, ROW_HEADER_BYTES, encode_row};
use crate::error::Result;
use crate::keys::prefetch;
use bytes::Buf;

const LINK_BYTES: usize = size_of::<u64>();
/// Pending rows are in blocks, because one growing buffer would be copied, and take twice its memory meanwhile.
const BLOCK_BYTES: usize = if cfg!(test) { 256 } else { 64 << 10 };

/// Where a pending row begins. The default stands for no row, because every row follows a link.
#[derive(Clone, Copy, Default)]
struct RowAddress {
    block: u32,
    offset: u32,
}

#[derive(Clone, Copy, Default)]
pub struct ListStatus {
    /// Whether all rows of the list are in memory. If so, it has no pending rows.
    pub is_loaded: bool,
    /// How often the list was probed recently.
    pub probe_count: u8,
    last_pending_row: RowAddress,
}

/// The status of one input's lists. It is empty, and costs nothing, while the store has nothing that memory lacks.
#[derive(Default)]
pub struct ListResidency {
    pub status_by_slot: Vec<ListStatus>,
    /// The pending rows of all lists, each preceded by the address of its list's previous one.
    pending_blocks: Vec<Vec<u8>>,
    /// The size of all blocks but the last, whose spare capacity was never written.
    full_block_bytes: usize,
}

impl ListResidency {
    #[inline]
    pub fn is_loaded(&self, slot: u32) -> bool {
        self.status_by_slot.get(slot as usize).is_none_or(|status| status.is_loaded)
    }

    #[inline]
    pub fn has_pending_rows(&self, slot: u32) -> bool {
        self.status_by_slot.get(slot as usize).is_some_and(|status| status.last_pending_row.offset != 0)
    }

    pub fn add_pending_row(&mut self, slot: u32, columns: &[u8], arrival_s: u32, match_count: u32) {
        let entry_bytes = LINK_BYTES + ROW_HEADER_BYTES + columns.len();
        if self.pending_blocks.last().is_none_or(|block| block.len() + entry_bytes > BLOCK_BYTES) {
            self.full_block_bytes += self.pending_blocks.last().map_or(0, Vec::capacity);
            self.pending_blocks.push(Vec::with_capacity(entry_bytes.max(BLOCK_BYTES)));
        }

        let block_index = self.pending_blocks.len() - 1;
        let block = &mut self.pending_blocks[block_index];
        let last_row = &mut self.status_by_slot[slot as usize].last_pending_row;
        block.extend(last_row.block.to_le_bytes());
        block.extend(last_row.offset.to_le_bytes());
        *last_row = RowAddress { block: block_index as u32, offset: block.len() as u32 };
        encode_row(columns, arrival_s, match_count, block);
    }

    /// Prefetches the newest row of a list that has pending rows.
    pub fn prefetch_pending_row(&self, slot: u32) {
        const CACHE_LINE_BYTES: usize = 64;

        let entry = self.find_entry(self.status_by_slot[slot as usize].last_pending_row).as_ptr();
        prefetch(entry);
        prefetch(entry.wrapping_add(CACHE_LINE_BYTES));
    }

    /// Returns the bytes from a row's link on.
    fn find_entry(&self, address: RowAddress) -> &[u8] {
        &self.pending_blocks[address.block as usize][address.offset as usize - LINK_BYTES..]
    }

    /// Replaces `rows` with a list's pending rows, oldest first.
    pub fn read_pending_rows<'a>(&'a self, slot: u32, rows: &mut Vec<EncodedJoinRow<'a>>) -> Result<()> {
        rows.clear();
        let mut address = self.status_by_slot.get(slot as usize).copied().unwrap_or_default().last_pending_row;
        while address.offset != 0 {
            let mut entry = self.find_entry(address);
            address = RowAddress { block: entry.get_u32_le(), offset: entry.get_u32_le() };
            rows.push(EncodedJoinRow::take_from(&mut entry)?);
        }
        rows.reverse();
        Ok(())
    }

    /// Forgets a list's pending rows, which are now with its other rows: in memory if `is_loaded`, or in the store.
    pub fn settle_list(&mut self, slot: u32, is_loaded: bool) {
        if let Some(status) = self.status_by_slot.get_mut(slot as usize) {
            *status = ListStatus { is_loaded, last_pending_row: RowAddress::default(), ..*status };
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

    /// Frees the blocks of pending rows, after all lists were settled.
    pub fn free_pending_rows(&mut self) {
        self.pending_blocks = Vec::new();
        self.full_block_bytes = 0;
    }

    pub fn memory_bytes(&self) -> usize {
        let pending_bytes = self.full_block_bytes + self.pending_blocks.last().map_or(0, Vec::len);
        self.status_by_slot.capacity() * size_of::<ListStatus>() + pending_bytes
    }
}
