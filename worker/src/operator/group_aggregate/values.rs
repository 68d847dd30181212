//! The keyed state of a GROUP BY without a window.
//!
//! A key's value in the store: input row count (i64), last update (i64), the accumulators. The row count is negated if
//! the key may have child entries, which hold the values of its split sets.

use crate::error::{Error, Result};
use crate::operator::accumulate::GroupAccumulators;
use crate::operator::state::{KeySlots, KeyedValues};
use crate::state::HAS_DISK_STORES;
use ef_proto::plan::AggregateCall;

/// The in-memory state of a GROUP BY without a window: the accumulators and row count of each key.
pub struct GroupAggregateValues {
    pub aggregates: Vec<AggregateCall>,
    pub retracting: bool,
    pub accumulators: GroupAccumulators,
    /// The row count of each key; maintained only if rows can be retracted.
    pub row_counts: Vec<i64>,
    /// The number of rows received so far, over all keys.
    pub next_sequence: u64,
    /// Whether the accumulators have sets of values that they can split into child entries.
    pub can_split_sets: bool,
    /// Whether any key, in memory or in the store, may have child entries.
    pub has_split_sets: bool,
    /// Whether any split set may list the gaps between its values.
    pub has_set_gaps: bool,
    /// For each slot up to the last such key, whether it may have child entries.
    pub is_parent: Vec<bool>,
}

impl GroupAggregateValues {
    pub fn mark_as_parent(&mut self, slot: u32) {
        self.is_parent.resize(self.is_parent.len().max(slot as usize + 1), false);
        self.is_parent[slot as usize] = true;
        self.has_split_sets = true;
    }
}

impl KeyedValues for GroupAggregateValues {
    const OWNER: &'static str = "a group aggregate";
    const ALWAYS_RECORDS_CHANGE_TIME: bool = false;

    fn resize(&mut self, slots: usize) {
        self.accumulators.resize(slots);
        if self.retracting {
            self.row_counts.resize(slots, 0);
        }
    }

    fn encode_slot_value(&self, slot: u32, changed_ms: i64, out: &mut Vec<u8>) {
        // Append-only input keeps no row counts. A key that exists has at least one row.
        let row_count = self.row_counts.get(slot as usize).copied().unwrap_or(1);
        let signed_count = if self.has_children(slot) { -row_count } else { row_count };
        out.extend_from_slice(&signed_count.to_le_bytes());
        out.extend_from_slice(&changed_ms.to_le_bytes());
        self.accumulators.encode_group(slot, out);
    }

    fn load_slot_value(&mut self, slot: u32, value: &[u8]) -> Result<()> {
        let row_count = read_header_field(value, ROW_COUNT_OFFSET)?;
        if self.retracting {
            self.row_counts[slot as usize] = row_count.wrapping_abs();
        }
        if self.stored_value_has_children(value)? {
            self.mark_as_parent(slot);
        }

        let max_sequence = self.accumulators.merge_encoded_state(slot, &mut &value[HEADER_BYTES..])?;
        // Rows are numbered in arrival order, and new ones must follow all stored ones.
        self.next_sequence = self.next_sequence.max(max_sequence + 1);
        Ok(())
    }

    fn decode_last_change_ms(value: &[u8]) -> Result<i64> {
        read_header_field(value, LAST_CHANGE_OFFSET)
    }

    fn has_children(&self, slot: u32) -> bool {
        HAS_DISK_STORES && self.is_parent.get(slot as usize) == Some(&true)
    }

    fn stored_value_has_children(&self, value: &[u8]) -> Result<bool> {
        Ok(HAS_DISK_STORES && read_header_field(value, ROW_COUNT_OFFSET)? < 0)
    }

    fn reset_slot(&mut self, slot: u32) {
        if self.has_children(slot) {
            self.is_parent[slot as usize] = false;
        }
        self.accumulators.reset(slot);
        if let Some(rows) = self.row_counts.get_mut(slot as usize) {
            *rows = 0;
        }
    }

    fn clear(&mut self, _keys: &KeySlots) -> Result<()> {
        self.accumulators = GroupAccumulators::new(&self.aggregates, self.retracting)?;
        if HAS_DISK_STORES && self.can_split_sets {
            self.accumulators.allow_split_sets(self.retracting);
        }
        self.row_counts = Vec::new();
        self.is_parent = Vec::new();
        Ok(())
    }

    fn memory_bytes(&self) -> usize {
        self.accumulators.memory_bytes() + self.row_counts.capacity() * 8 + self.is_parent.capacity()
    }
}

/// The size of a stored value's header, which is two `i64`s before the accumulators.
const HEADER_BYTES: usize = 16;
const ROW_COUNT_OFFSET: usize = 0;
const LAST_CHANGE_OFFSET: usize = 8;

/// Reads the `i64` at this offset of a stored value's header.
fn read_header_field(value: &[u8], offset: usize) -> Result<i64> {
    let bytes = value
        .get(..HEADER_BYTES)
        .and_then(|header| header[offset..].first_chunk())
        .ok_or_else(|| Error::corrupt("a value of a group aggregate's state is cut short"))?;
    Ok(i64::from_le_bytes(*bytes))
}
