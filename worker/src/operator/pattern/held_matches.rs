//! `MATCH_RECOGNIZE` holds a complete match back while an older partial match may take priority, or the next row may
//! extend it. This file keeps the output watermark from passing such matches, so that they are not late downstream. Its
//! data is not checkpointed, but rebuilt from the keys' state.

use std::collections::{BTreeMap, BTreeSet};

/// The estimated memory per key in addition to the two copies of its bytes.
const KEY_OVERHEAD_BYTES: usize = 96;

/// For each key with held matches, a lower bound on their event times.
pub struct HeldMatches {
    by_key: BTreeMap<Box<[u8]>, i64>,
    by_time: BTreeSet<(i64, Box<[u8]>)>,
    pub memory_bytes: usize,
    /// The watermark for the operator's output. It never decreases.
    pub watermark: i64,
}

impl HeldMatches {
    pub fn new() -> HeldMatches {
        HeldMatches { by_key: BTreeMap::new(), by_time: BTreeSet::new(), memory_bytes: 0, watermark: i64::MIN }
    }

    /// Records the time of an encoded key's held-back matches, or that it has none.
    pub fn record_held_time(&mut self, key: &[u8], time_ms: Option<i64>) {
        let entry_bytes = 2 * key.len() + KEY_OVERHEAD_BYTES;
        if let Some((key, previous_ms)) = self.by_key.remove_entry(key) {
            self.by_time.remove(&(previous_ms, key));
            self.memory_bytes -= entry_bytes;
        }
        if let Some(time_ms) = time_ms {
            self.by_key.insert(key.into(), time_ms);
            self.by_time.insert((time_ms, key.into()));
            self.memory_bytes += entry_bytes;
        }
    }

    /// Advances the watermark, now that no row will arrive before `next_ms`.
    pub fn advance_watermark(&mut self, next_ms: i64) {
        let oldest_ms = self.by_time.first().map_or(next_ms, |(time_ms, _)| next_ms.min(*time_ms));
        self.watermark = self.watermark.max(oldest_ms);
    }
}
