//! Deltas: store entries with the accumulators of only those rows that a key got since its slice was last written.
//!
//! If accumulators grow with their rows, as those of DISTINCT do, merging each spill into the stored state would take
//! quadratic time. So a spilled slice appends deltas without reading, and loading it merges all entries of a key.
//!
//! In a delta's store key, `0xFE` and a sequence number (u64 BE) precede the grouping key, which never starts with
//! `0xFE`. The number is the arrival sequence number of the slice's last batch, so it is unique across restores.

use crate::state::HAS_DISK_STORES;
use ef_proto::plan::{AggregateCall, AggregateFunction};

const DELTA_MARKER: u8 = 0xFE;

/// Deltas repeat values, so they are merged once they are this many times as large as the merged state.
const GROWTH_MAX: u64 = 4;

/// The stored sizes of a slice that appends deltas.
#[derive(Clone, Copy, Default)]
pub struct DeltaSizes {
    pub merged_bytes: u64,
    pub appended_bytes: u64,
}

impl DeltaSizes {
    pub fn should_merge(self, memory_share: usize) -> bool {
        self.appended_bytes / GROWTH_MAX > self.merged_bytes.max(memory_share as u64)
    }
}

pub fn has_growing_state(call: &AggregateCall) -> bool {
    call.distinct || matches!(call.function, AggregateFunction::Collect | AggregateFunction::ArrayAgg)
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
