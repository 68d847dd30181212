//! An LRU cache of lookup results by key, like Flink's partial cache. It is bounded in rows and bytes, and entries can
//! expire. The caller passes in the current time.
//!
//! A hit costs one hash and four link updates, and allocates nothing.

use ef_proto::connector::lookup::LookupCacheOptions;
use foldhash::fast::RandomState;
use std::collections::HashMap;
use std::sync::Arc;

/// The lookup result for one key, each row in Arrow's row format. Empty if the table has no such row.
pub type LookupResultRows = Arc<[Box<[u8]>]>;

/// The estimated memory per entry in addition to its key and rows: its slot, map entry and boxes.
const ENTRY_BYTES: usize = 160;
const ROW_BYTES: usize = 32;

/// Marks an end of the LRU list, which is linked by indexes into `slots`.
const NO_SLOT: u32 = u32::MAX;

/// An LRU cache of a lookup join's results by key.
pub struct LookupResultCache {
    limits: LookupCacheOptions,
    slot_by_key: HashMap<Arc<[u8]>, u32, RandomState>,
    slots: Vec<CacheSlot>,
    free_slots: Vec<u32>,
    /// The cache slots at the two ends of the LRU list: the most and the least recently used.
    newest: u32,
    oldest: u32,
    row_count: u64,
    bytes: usize,
}

struct CacheSlot {
    key: Arc<[u8]>,
    rows: LookupResultRows,
    written_ms: i64,
    used_ms: i64,
    /// The neighbours in the LRU list: the more and the less recently used slot.
    newer: u32,
    older: u32,
}

impl LookupResultCache {
    pub fn new(limits: &LookupCacheOptions) -> LookupResultCache {
        LookupResultCache {
            limits: limits.clone(),
            slot_by_key: HashMap::default(),
            slots: Vec::new(),
            free_slots: Vec::new(),
            newest: NO_SLOT,
            oldest: NO_SLOT,
            row_count: 0,
            bytes: 0,
        }
    }

    /// Returns the cached result for this key, unless it has expired.
    pub fn get(&mut self, key: &[u8], now_ms: i64) -> Option<LookupResultRows> {
        let slot_index = *self.slot_by_key.get(key)?;
        let slot = &mut self.slots[slot_index as usize];
        if has_expired(slot.written_ms, self.limits.expire_after_write_ms, now_ms)
            || has_expired(slot.used_ms, self.limits.expire_after_access_ms, now_ms)
        {
            self.remove(slot_index);
            return None;
        }

        slot.used_ms = now_ms;
        let rows = slot.rows.clone();
        self.unlink_from_lru_list(slot_index);
        self.link_as_newest(slot_index);
        Some(rows)
    }

    /// Caches a result, replacing an older one for the key. A result larger than the whole cache is not stored.
    pub fn put(&mut self, key: &[u8], rows: LookupResultRows, now_ms: i64) {
        if let Some(slot_index) = self.slot_by_key.get(key) {
            self.remove(*slot_index);
        }

        let bytes = estimate_entry_bytes(key, &rows);
        let is_too_large = bytes as u64 > self.limits.bytes_max
            || self.limits.rows_max.is_some_and(|max| rows_towards_limit(&rows) > max);
        let caches_empty_results = self.limits.missing_keys;
        if is_too_large || (rows.is_empty() && !caches_empty_results) {
            return;
        }

        self.row_count += rows_towards_limit(&rows);
        self.bytes += bytes;
        let key: Arc<[u8]> = key.into();
        let slot =
            CacheSlot { key: key.clone(), rows, written_ms: now_ms, used_ms: now_ms, newer: NO_SLOT, older: NO_SLOT };

        let slot_index = match self.free_slots.pop() {
            Some(slot_index) => {
                self.slots[slot_index as usize] = slot;
                slot_index
            }
            None => {
                self.slots.push(slot);
                (self.slots.len() - 1) as u32
            }
        };

        self.slot_by_key.insert(key, slot_index);
        self.link_as_newest(slot_index);
        while self.bytes as u64 > self.limits.bytes_max || self.limits.rows_max.is_some_and(|max| self.row_count > max)
        {
            self.remove(self.oldest);
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    fn remove(&mut self, slot_index: u32) {
        self.unlink_from_lru_list(slot_index);
        let slot = &mut self.slots[slot_index as usize];
        let key = std::mem::take(&mut slot.key);
        let rows = std::mem::take(&mut slot.rows);
        self.slot_by_key.remove(&key);
        self.row_count -= rows_towards_limit(&rows);
        self.bytes -= estimate_entry_bytes(&key, &rows);
        self.free_slots.push(slot_index);
    }

    fn unlink_from_lru_list(&mut self, slot_index: u32) {
        let CacheSlot { newer, older, .. } = self.slots[slot_index as usize];
        match newer {
            NO_SLOT => self.newest = older,
            newer => self.slots[newer as usize].older = older,
        }
        match older {
            NO_SLOT => self.oldest = newer,
            older => self.slots[older as usize].newer = newer,
        }
    }

    /// Links a cache slot into the LRU list as the most recently used.
    fn link_as_newest(&mut self, slot_index: u32) {
        let previous_newest = std::mem::replace(&mut self.newest, slot_index);
        let slot = &mut self.slots[slot_index as usize];
        slot.newer = NO_SLOT;
        slot.older = previous_newest;
        match previous_newest {
            NO_SLOT => self.oldest = slot_index,
            previous_newest => self.slots[previous_newest as usize].newer = slot_index,
        }
    }
}

/// The number of rows that count towards `max-rows`; an empty result counts as one.
fn rows_towards_limit(rows: &LookupResultRows) -> u64 {
    rows.len().max(1) as u64
}

fn estimate_entry_bytes(key: &[u8], rows: &LookupResultRows) -> usize {
    ENTRY_BYTES + key.len() + rows.iter().map(|row| ROW_BYTES + row.len()).sum::<usize>()
}

#[inline]
fn has_expired(since_ms: i64, ttl_ms: Option<u64>, now_ms: i64) -> bool {
    ttl_ms.is_some_and(|ttl_ms| now_ms.saturating_sub(since_ms) >= ttl_ms as i64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    fn rows(sizes: &[usize]) -> LookupResultRows {
        sizes.iter().map(|size| vec![*size as u8; *size].into_boxed_slice()).collect()
    }

    fn limits() -> LookupCacheOptions {
        LookupCacheOptions {
            rows_max: None,
            bytes_max: 1 << 20,
            expire_after_write_ms: None,
            expire_after_access_ms: None,
            missing_keys: true,
        }
    }

    /// A naive reference cache: a list with the most recently used entry first.
    struct Naive {
        limits: LookupCacheOptions,
        entries: Vec<(Vec<u8>, LookupResultRows, i64, i64)>,
    }

    impl Naive {
        fn get(&mut self, key: &[u8], now_ms: i64) -> Option<LookupResultRows> {
            let slot_index = self.entries.iter().position(|entry| entry.0 == key)?;
            let mut entry = self.entries.remove(slot_index);
            let old = |since: i64, limit: Option<u64>| limit.is_some_and(|ms| now_ms - since >= ms as i64);
            if old(entry.2, self.limits.expire_after_write_ms) || old(entry.3, self.limits.expire_after_access_ms) {
                return None;
            }
            entry.3 = now_ms;
            let rows = entry.1.clone();
            self.entries.insert(0, entry);
            Some(rows)
        }

        fn put(&mut self, key: &[u8], rows: LookupResultRows, now_ms: i64) {
            self.entries.retain(|entry| entry.0 != key);
            let fits = |entries: &[(Vec<u8>, LookupResultRows, i64, i64)], limits: &LookupCacheOptions| {
                let bytes: usize = entries.iter().map(|entry| estimate_entry_bytes(&entry.0, &entry.1)).sum();
                let count: u64 = entries.iter().map(|entry| rows_towards_limit(&entry.1)).sum();
                bytes as u64 <= limits.bytes_max && limits.rows_max.is_none_or(|max| count <= max)
            };
            let entry = (key.to_vec(), rows, now_ms, now_ms);
            let kept = !entry.1.is_empty() || self.limits.missing_keys;
            if !kept || !fits(std::slice::from_ref(&entry), &self.limits) {
                return;
            }
            self.entries.insert(0, entry);
            while !fits(&self.entries, &self.limits) {
                self.entries.pop();
            }
        }
    }

    #[test]
    fn cache_matches_a_naive_lru_list() {
        for seed in 0..300 {
            let rng = &mut SmallRng::seed_from_u64(seed);
            let some = |rng: &mut SmallRng, max: u64| rng.random_bool(0.5).then(|| rng.random_range(1..max));
            let limits = LookupCacheOptions {
                rows_max: some(rng, 12),
                bytes_max: rng.random_range(200..4_000),
                expire_after_write_ms: some(rng, 60),
                expire_after_access_ms: some(rng, 40),
                missing_keys: rng.random_bool(0.5),
            };
            let mut cache = LookupResultCache::new(&limits);
            let mut naive = Naive { limits: limits.clone(), entries: vec![] };
            let mut now_ms = 1_000;
            for step in 0..400 {
                now_ms += rng.random_range(0..4);
                let key = vec![rng.random_range(0..20u8); rng.random_range(0..3)];
                if rng.random_bool(0.6) {
                    assert_eq!(cache.get(&key, now_ms), naive.get(&key, now_ms), "seed {seed}, step {step}");
                } else {
                    let count = rng.random_range(0..3);
                    let sizes: Vec<usize> = (0..count).map(|_| rng.random_range(0..600)).collect();
                    cache.put(&key, rows(&sizes), now_ms);
                    naive.put(&key, rows(&sizes), now_ms);
                }
                let bytes: usize = naive.entries.iter().map(|entry| estimate_entry_bytes(&entry.0, &entry.1)).sum();
                assert_eq!(
                    (cache.slot_by_key.len(), cache.memory_bytes()),
                    (naive.entries.len(), bytes),
                    "seed {seed}, step {step}"
                );
                assert!(cache.memory_bytes() as u64 <= limits.bytes_max, "seed {seed}, step {step}");
            }
        }
    }

    #[test]
    fn expired_entry_is_a_miss() {
        let mut cache = LookupResultCache::new(&LookupCacheOptions { expire_after_write_ms: Some(10), ..limits() });
        cache.put(b"k", rows(&[1]), 0);
        assert!(cache.get(b"k", 9).is_some());
        assert!(cache.get(b"k", 10).is_none() && cache.slot_by_key.is_empty());
    }

    #[test]
    fn missing_keys_are_cached_only_if_configured() {
        for missing_keys in [false, true] {
            let mut cache = LookupResultCache::new(&LookupCacheOptions { missing_keys, ..limits() });
            cache.put(b"k", rows(&[]), 0);
            assert_eq!(cache.get(b"k", 1), missing_keys.then(|| rows(&[])));
        }
    }

    #[test]
    fn slots_of_evicted_entries_are_reused() {
        let mut cache = LookupResultCache::new(&LookupCacheOptions { rows_max: Some(8), ..limits() });
        for key in 0..10_000u32 {
            cache.put(&key.to_be_bytes(), rows(&[4]), 0);
        }
        assert_eq!((cache.slot_by_key.len(), cache.slots.len()), (8, 9));
    }
}
