//! One filter of all keys of a store, which answers most lookups of absent keys. RocksDB would probe each sorted run.
//!
//! The filter is not checkpointed. It is built by a scan, in steps between lookups, and gets every put from the start of
//! that scan. It answers only for keys that the scan has passed, so it never hides a stored key.
//!
//! A scan starts once the lookups that found nothing ("misses") have cost as much as it will. So a store without misses
//! has no filter, and one that is too small or full of deleted keys is replaced at a bounded cost.

use super::bloom::BloomFilter;
use super::memory::CacheReservation;
use crate::error::Result;
use crate::state::StoreVisitor;

/// Costs are in units of scanning one small entry. This many bytes cost one more.
const SCANNED_BYTES_PER_COST: u64 = 128;
const MISS_COST: u64 = 8;
/// The progress of the scan for each key that is looked up.
const STEP_COST_PER_KEY: u64 = 32;
/// A step must be worth a seek, and should pause the task for only tens of milliseconds.
const STEP_COST_MIN: u64 = 1 << 10;
const STEP_COST_MAX: u64 = 1 << 18;

/// The size of a new filter if memory allows. It stays effective until the store has 20 times as many keys.
const NEW_BYTES_PER_KEY: usize = 16;
/// With fewer bits, most absent keys pass the filter.
const BITS_PER_KEY_MIN: usize = 2;
/// Sizes are multiples of this, so that a filter can be halved several times.
const SIZE_STEP_BYTES: usize = 1 << 10;

/// The sums over a database's files.
#[derive(Clone, Copy, Default)]
pub(super) struct FileTotals {
    pub(super) bytes: u64,
    /// Includes deletions and obsolete values.
    pub(super) entries: u64,
    pub(super) deletions: u64,
}

/// A store's filter, if it has one, and the progress of building it.
#[derive(Default)]
pub(super) struct KeyFilter {
    bloom: Option<BloomFilter>,
    /// The first key that the scan has not read. None if no scan is in progress.
    unscanned_from: Option<Vec<u8>>,
    next_step_cost: u64,
    miss_count: u64,
}

impl KeyFilter {
    pub(super) fn record_put(&mut self, key: &[u8]) {
        if let Some(bloom) = &mut self.bloom {
            bloom.insert(key);
        }
    }

    pub(super) fn record_miss(&mut self) {
        self.miss_count += 1;
    }

    /// Returns the indexes of the keys that the store may have.
    pub(super) fn select_candidates(&mut self, keys: &[&[u8]]) -> Vec<usize> {
        let Some(bloom) = &mut self.bloom else { return (0..keys.len()).collect() };
        let matches = bloom.probe_keys(keys);
        let unscanned_from = self.unscanned_from.as_deref();
        (0..keys.len())
            .filter(|index| matches[*index] || unscanned_from.is_some_and(|from| keys[*index] >= from))
            .collect()
    }

    /// Starts a new filter if misses have paid for it, and if it gets at least twice the bits per key.
    pub(super) fn rebuild_if_due(&mut self, files: FileTotals, memory: &mut CacheReservation) {
        let scan_cost = files.entries + files.bytes / SCANNED_BYTES_PER_COST;
        if self.unscanned_from.is_some() || self.miss_count * MISS_COST < scan_cost.max(STEP_COST_MIN) {
            return;
        }
        self.miss_count = 0;

        let key_count = files.entries.saturating_sub(files.deletions).max(1) as usize;
        let bytes = key_count.saturating_mul(NEW_BYTES_PER_KEY).min(memory.filter_allowance_bytes());
        let bytes = bytes - bytes % SIZE_STEP_BYTES;
        let current_bits_per_key = self.bloom.as_ref().map_or(0, BloomFilter::bits_per_key);
        if bytes.saturating_mul(8) / key_count / 2 >= current_bits_per_key.max(BITS_PER_KEY_MIN) {
            // The old filter is freed first.
            self.bloom = None;
            self.bloom = Some(BloomFilter::with_size(bytes));
            self.unscanned_from = Some(Vec::new());
            memory.resize_filter(bytes);
        }
    }

    /// Advances the scan in proportion to a lookup of `key_count` keys. `scan_from` visits all entries from a key on.
    pub(super) fn advance_scan(
        &mut self,
        key_count: usize,
        scan_from: impl FnOnce(&[u8], StoreVisitor<'_>) -> Result<()>,
    ) -> Result<()> {
        let Some(bloom) = &mut self.bloom else { return Ok(()) };
        let Some(from) = &self.unscanned_from else { return Ok(()) };

        self.next_step_cost += key_count as u64 * STEP_COST_PER_KEY;
        if self.next_step_cost < STEP_COST_MIN {
            return Ok(());
        }

        let mut remaining_cost = std::mem::take(&mut self.next_step_cost).min(STEP_COST_MAX);
        let mut next_key = None;
        scan_from(from, &mut |key, value| {
            if remaining_cost == 0 {
                next_key = Some(key.to_vec());
                return Ok(false);
            }
            bloom.insert(key);
            remaining_cost =
                remaining_cost.saturating_sub(1 + (key.len() + value.len()) as u64 / SCANNED_BYTES_PER_COST);
            Ok(true)
        })?;
        self.unscanned_from = next_key;
        Ok(())
    }

    /// Halves a filter whose memory others need, and drops one that is too full to help.
    pub(super) fn release_excess_memory(&mut self, memory: &mut CacheReservation) {
        if self.bloom.is_none() {
            return;
        }

        // The allowance varies with every compaction, and only a scan can make the filter larger again.
        let bytes_max = memory.filter_allowance_bytes() / 2 * 3;
        while let Some(bloom) = self.bloom.take_if(|bloom| bloom.size_bytes() > bytes_max) {
            self.bloom = bloom.halve();
        }
        if self.bloom.as_ref().is_none_or(|bloom| bloom.bits_per_key() < BITS_PER_KEY_MIN) {
            *self = KeyFilter::default();
        }
        memory.resize_filter(self.bloom.as_ref().map_or(0, BloomFilter::size_bytes));
    }
}
