//! Deltas: store entries with the accumulators of only those rows that a key got since its slice was last written.
//!
//! If accumulators grow with their rows, as those of DISTINCT do, merging each spill into the stored state would take
//! quadratic time. So a spilled slice appends deltas without reading, and loading it merges all entries of a key.
//!
//! In a delta's store key, `0xFE` and a sequence number (u64 BE) precede the grouping key, which never starts with
//! `0xFE`. The number is the arrival sequence number of the slice's last batch, so it is unique across restores.
//!
//! A slice with many keys writes *blocks*, which each hold the deltas of many keys of one key group, because the store's
//! cost is mostly per entry. In a block's store key, another `0xFE` and its number within the write (u32 BE) replace the
//! grouping key. Its value has each grouping key and its accumulators, both after their length (u32 LE). Blocks that
//! replace all earlier entries have the sequence number 0.

use crate::error::Result;
use crate::operator::value_bytes::take_slice;
use crate::state::HAS_DISK_STORES;
use ef_proto::plan::{AggregateCall, AggregateFunction};

const DELTA_MARKER: u8 = 0xFE;

/// Deltas repeat values, so they are merged once they are this many times as large as the merged state.
const GROWTH_MAX: u64 = 4;

/// A slice that spills this many keys writes blocks from then on. Less memory lowers the number.
const MANY_KEYS: usize = 2048;
const MANY_KEYS_MIN: usize = 4;
const MEMORY_BYTES_PER_KEY: usize = 2048;

/// The stored sizes of a slice that appends deltas.
#[derive(Clone, Copy, Default)]
pub struct DeltaSizes {
    pub merged_bytes: u64,
    pub appended_bytes: u64,
    pub uses_blocks: bool,
}

impl DeltaSizes {
    pub fn should_merge(self, memory_share: usize) -> bool {
        self.appended_bytes / GROWTH_MAX > self.merged_bytes.max(memory_share as u64)
    }
}

pub fn has_growing_state(call: &AggregateCall) -> bool {
    call.distinct || matches!(call.function, AggregateFunction::Collect | AggregateFunction::ArrayAgg)
}

pub fn has_many_keys(key_count: usize, memory_share: usize) -> bool {
    HAS_DISK_STORES && key_count >= (memory_share / MEMORY_BYTES_PER_KEY).clamp(MANY_KEYS_MIN, MANY_KEYS)
}

pub fn write_block_number(number: u32, out: &mut Vec<u8>) {
    out.push(DELTA_MARKER);
    out.extend_from_slice(&number.to_be_bytes());
}

/// Whether an entry is a block, given what its store key has in the position of the grouping key.
#[inline]
pub fn is_block(grouping_key: &[u8]) -> bool {
    HAS_DISK_STORES && grouping_key.first() == Some(&DELTA_MARKER)
}

/// Returns each grouping key with its encoded accumulators.
pub fn decode_block(mut block: &[u8]) -> Result<Vec<(&[u8], &[u8])>> {
    let mut deltas = Vec::new();
    while !block.is_empty() {
        deltas.push((take_slice(&mut block)?, take_slice(&mut block)?));
    }
    Ok(deltas)
}

pub fn write_delta_header(sequence: u64, out: &mut Vec<u8>) {
    out.push(DELTA_MARKER);
    out.extend_from_slice(&sequence.to_be_bytes());
}

/// `suffix` is what follows the slice's times in a store key.
#[inline]
pub fn is_delta(suffix: &[u8]) -> bool {
    HAS_DISK_STORES && suffix.first() == Some(&DELTA_MARKER) && suffix.len() > size_of::<u64>()
}

#[inline]
pub fn extract_grouping_key(suffix: &[u8]) -> &[u8] {
    if is_delta(suffix) { &suffix[1 + size_of::<u64>()..] } else { suffix }
}
