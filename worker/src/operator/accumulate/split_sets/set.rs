//! One split set: its summary, and a write-back cache of its values.
//!
//! Ids and times mostly ascend. A value greater than all stored ones needs no lookup, and without retractions such
//! values are written in pages. A lookup that may concern a page first unpacks one into single entries. So each value
//! is in exactly one entry, and is written at most twice. Without retractions, every row count is stored as 1.
//! Values in the set's `gaps` are treated like the greatest ones. The ranges of pages never overlap.
//!
//! Encoding: the summary, then `stored_max` and `paged_max` as optional values.

use super::entries::{EntryKind, SetKeys, SetValue, decode_page, decode_row_count};
use super::gaps::SetGaps;
use super::rules::{SetFunction, SetRules};
use super::summary::SetSummary;
use crate::error::{Error, Result};
use crate::operator::accumulate::kinds::{decode_option, encode_option};
use crate::state::{CONTINUE_SCAN, KeyedStateStore};
use foldhash::fast::FixedState;
use hashbrown::HashTable;
use std::hash::BuildHasher;
use std::ops::Range;

/// A page ends with the value that makes it this long.
const PAGE_BYTES: usize = 4096;
/// The allocator's overhead for a set and its vectors.
const ALLOCATION_BYTES: usize = 64;

struct CachedValue<V> {
    value: V,
    /// The row count. While the value awaits its lookup, only the current batch's part of it.
    rows: i64,
    /// Fills the padding, and lets the index grow without reading long strings.
    hash: u32,
    awaits_lookup: bool,
    is_stored: bool,
    is_changed: bool,
}

#[derive(Default)]
pub struct SplitSet<V> {
    pub summary: SetSummary<V>,
    /// Upper bounds of all stored values and of those in pages, by [`SetValue::compare_shortest_first`].
    stored_max: Option<V>,
    paged_max: Option<V>,
    pub gaps: SetGaps<V>,
    cache: Vec<CachedValue<V>>,
    /// Whether the cache has every stored value.
    is_fully_cached: bool,
    /// Positions in `cache`, by hash. It is built on demand, because a set that is split by a spill never needs it.
    index: HashTable<u32>,
    /// The positions of the values that must be written, and of those that must be looked up.
    changed_positions: Vec<u32>,
    lookup_positions: Vec<u32>,
    /// The number of values that were written without rows since such values were last dropped from the cache.
    removed_count: usize,
    value_heap_bytes: usize,
    /// Whether the current batch has rows for the set.
    pub is_touched: bool,
}

impl<V: SetValue> SplitSet<V> {
    /// Creates a set that has nothing in the store, to be filled by [`Self::push_whole_set_value`].
    pub fn with_capacity(value_count: usize) -> SplitSet<V> {
        SplitSet { cache: Vec::with_capacity(value_count), is_fully_cached: true, ..SplitSet::default() }
    }

    pub fn push_whole_set_value(&mut self, value: &V, rows: i64, rules: &SetRules) {
        let position = self.push_to_cache(value.clone(), hash_value::<V>(value.as_view()));
        self.change_row_count(position, rows, rules);
    }

    /// Adds or retracts a row. The summary includes it only after the lookup of its value, if that needs one.
    #[inline]
    pub fn add(&mut self, value: V::View<'_>, sign: i8, rules: &SetRules) {
        let position = self.find_or_cache_value(value);
        let cached = &mut self.cache[position as usize];
        if cached.awaits_lookup {
            cached.rows += i64::from(sign);
        } else {
            self.change_row_count(position, sign.into(), rules);
        }
    }

    fn find_or_cache_value(&mut self, value: V::View<'_>) -> u32 {
        self.index_new_values();
        let hash = hash_value::<V>(value);
        let found = self.index.find(widen_hash(hash), |position| self.cache[*position as usize].value.equals(value));
        if let Some(position) = found {
            return *position;
        }

        let value = V::from_view(value);
        let may_be_stored = !self.is_fully_cached && is_at_most(&value, &self.stored_max);
        let is_stored = if may_be_stored { self.gaps.check_stored(&value) } else { Some(false) };
        let position = self.push_to_cache(value, hash);
        // Index the value now, while its part of the index is in the CPU cache.
        self.index_new_values();

        let cached = &mut self.cache[position as usize];
        if let Some(is_stored) = is_stored {
            cached.is_stored = is_stored;
            cached.rows = is_stored.into();
        } else {
            cached.awaits_lookup = true;
            self.lookup_positions.push(position);
        }
        position
    }

    #[inline]
    fn index_new_values(&mut self) {
        // Rebuilding reads the cache in order, whereas the table's own growth would read it at random.
        if self.cache.len() > self.index.capacity() {
            self.index = HashTable::with_capacity(self.cache.len());
        }

        let hash_at = |position: &u32| widen_hash(self.cache[*position as usize].hash);
        for position in self.index.len() as u32..self.cache.len() as u32 {
            self.index.insert_unique(hash_at(&position), position, hash_at);
        }
    }

    fn push_to_cache(&mut self, value: V, hash: u32) -> u32 {
        self.value_heap_bytes += value.heap_bytes();
        self.cache.push(CachedValue {
            value,
            rows: 0,
            hash,
            awaits_lookup: false,
            is_stored: false,
            is_changed: false,
        });
        u32::try_from(self.cache.len() - 1).expect("fewer than 2^32 values of one set are in memory")
    }

    fn change_row_count(&mut self, position: u32, change: i64, rules: &SetRules) {
        let cached = &mut self.cache[position as usize];
        let new_rows = if rules.retracting { cached.rows + change } else { 1 };
        if new_rows == cached.rows {
            return;
        }

        self.summary.update(&cached.value, cached.rows, new_rows, rules);
        cached.rows = new_rows;
        if !std::mem::replace(&mut cached.is_changed, true) {
            self.changed_positions.push(position);
        }
    }

    pub fn value_at(&self, position: u32) -> &V {
        &self.cache[position as usize].value
    }

    pub fn has_lookups(&self) -> bool {
        !self.lookup_positions.is_empty()
    }

    /// Returns the positions of the values that await a lookup, in key order, and ensures that none is in a page.
    pub fn prepare_lookups(
        &mut self,
        keys: &mut SetKeys,
        store: &mut dyn KeyedStateStore,
        rules: &SetRules,
    ) -> Result<Vec<u32>> {
        let mut positions = std::mem::take(&mut self.lookup_positions);
        self.sort_positions(&mut positions, rules.function);

        let mut unpacked_max = None;
        for position in &positions {
            let value = self.value_at(*position);
            if is_at_most(value, &self.paged_max) && !is_at_most(value, &unpacked_max) {
                unpacked_max = unpack_next_page(value, keys, store)?;
                if unpacked_max.is_none() {
                    self.paged_max = Some(value.clone());
                    break;
                }
            }
        }
        Ok(positions)
    }

    fn sort_positions(&self, positions: &mut [u32], function: SetFunction) {
        positions.sort_unstable_by(|left, right| self.value_at(*left).compare_keys(self.value_at(*right), function));
    }

    pub fn finish_lookup(&mut self, position: u32, entry: Option<&[u8]>, rules: &SetRules) -> Result<()> {
        let cached = &mut self.cache[position as usize];
        let change = std::mem::replace(&mut cached.rows, entry.map_or(Ok(0), decode_row_count)?);
        cached.awaits_lookup = false;
        cached.is_stored = entry.is_some();
        self.change_row_count(position, change, rules);
        Ok(())
    }

    /// Reads the next candidates for MIN or MAX. Starting at the cutoff avoids the tombstones of the earlier ones.
    pub fn load_extremes(
        &mut self,
        keys: &mut SetKeys,
        store: &mut dyn KeyedStateStore,
        rules: &SetRules,
    ) -> Result<()> {
        self.write_changes(keys, store, rules)?;
        let Some(cutoff) = self.summary.cutoff.take() else { return Ok(()) };

        let start = keys.encode(EntryKind::Single, &cutoff).to_vec();
        store.scan(&start, &keys.range_end(EntryKind::Single), &mut |key, entry| {
            if decode_row_count(entry)? > 0 {
                self.summary.offer_extreme(&keys.decode(key)?, rules);
            }
            Ok(self.summary.cutoff.is_none())
        })?;

        if self.summary.extremes.is_empty() {
            return Err(Error::corrupt("the state lacks the values of a MIN or MAX"));
        }
        Ok(())
    }

    pub fn has_changes(&self) -> bool {
        !self.changed_positions.is_empty()
    }

    pub fn write_changes(
        &mut self,
        keys: &mut SetKeys,
        store: &mut dyn KeyedStateStore,
        rules: &SetRules,
    ) -> Result<()> {
        let mut positions = std::mem::take(&mut self.changed_positions);
        if self.index.is_empty() && positions.len() == self.cache.len() {
            // The set was just split, so its values may move. Sorting them in place has far fewer CPU cache misses.
            self.cache.sort_unstable_by(|left, right| left.value.compare_keys(&right.value, rules.function));
        }
        self.sort_positions(&mut positions, rules.function);

        let paged_ranges = self.choose_paged_ranges(&positions, rules);
        let mut singles_start = 0;
        for range in &paged_ranges {
            self.write_single_entries(&positions[singles_start..range.start], keys, store)?;
            singles_start = range.end;
        }
        self.write_single_entries(&positions[singles_start..], keys, store)?;

        paged_ranges.into_iter().try_for_each(|range| self.write_pages(&positions[range], keys, store, rules))?;
        self.mark_written(&positions);
        Ok(())
    }

    /// Returns the ranges of these sorted values that go into pages, and updates the gaps.
    fn choose_paged_ranges(&mut self, positions: &[u32], rules: &SetRules) -> Vec<Range<usize>> {
        if rules.retracting {
            self.gaps = SetGaps::default();
            return Vec::new();
        }

        let values: Vec<&V> = positions.iter().map(|position| &self.cache[*position as usize].value).collect();
        self.gaps.record_write(&values, self.stored_max.as_ref(), rules)
    }

    fn write_single_entries(
        &self,
        positions: &[u32],
        keys: &mut SetKeys,
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        for position in positions {
            let cached = &self.cache[*position as usize];
            let key = keys.encode(EntryKind::Single, &cached.value);
            match cached.rows {
                0 if cached.is_stored => store.delete(key)?,
                0 => {}
                1 => store.put(key, &[])?,
                rows => store.put(key, &rows.to_le_bytes())?,
            }
        }
        Ok(())
    }

    fn write_pages(
        &mut self,
        positions: &[u32],
        keys: &mut SetKeys,
        store: &mut dyn KeyedStateStore,
        rules: &SetRules,
    ) -> Result<()> {
        let mut page = Vec::new();
        for chunk in positions.chunks(rules.page_values_max()) {
            for position in chunk {
                let value = self.value_at(*position);
                value.encode(&mut page);
                if page.len() >= PAGE_BYTES || chunk.last() == Some(position) {
                    store.put(keys.encode(EntryKind::Page, value), &page)?;
                    page.clear();
                    if !is_at_most(value, &self.paged_max) {
                        self.paged_max = Some(value.clone());
                    }
                }
            }
        }
        Ok(())
    }

    fn mark_written(&mut self, positions: &[u32]) {
        let values = positions.iter().map(|position| self.value_at(*position)).chain(&self.stored_max);
        self.stored_max = values.max_by(|left, right| left.compare_shortest_first(right)).cloned();

        for position in positions {
            let cached = &mut self.cache[*position as usize];
            cached.is_changed = false;
            cached.is_stored = cached.rows != 0;
            self.removed_count += usize::from(cached.rows == 0);
        }

        if self.removed_count > self.cache.len() / 2 {
            self.cache.retain(|cached| cached.rows != 0);
            self.cache.shrink_to_fit();
            self.index = HashTable::new();
            self.removed_count = 0;
            self.value_heap_bytes = self.cache.iter().map(|cached| cached.value.heap_bytes()).sum();
        }
    }

    /// Frees the cache, whose changes must have been written.
    pub fn drop_cache(&mut self) {
        let SplitSet { summary, stored_max, paged_max, gaps, .. } = std::mem::take(self);
        *self = SplitSet { summary, stored_max, paged_max, gaps, ..SplitSet::default() };
    }

    pub fn encode(&self, function: SetFunction, out: &mut Vec<u8>) {
        assert!(!self.has_changes() && !self.has_lookups(), "a set's entries are written before its summary");
        self.summary.encode(function, out);
        encode_option(&self.stored_max, out);
        encode_option(&self.paged_max, out);
    }

    pub fn decode(function: SetFunction, input: &mut &[u8]) -> Result<SplitSet<V>> {
        let summary = SetSummary::decode(function, input)?;
        let stored_max = decode_option(input)?;
        let paged_max = decode_option(input)?;
        Ok(SplitSet { summary, stored_max, paged_max, ..SplitSet::default() })
    }

    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + ALLOCATION_BYTES
            + self.summary.heap_bytes()
            + self.gaps.heap_bytes()
            + self.stored_max.iter().chain(&self.paged_max).map(V::heap_bytes).sum::<usize>()
            + self.cache.capacity() * size_of::<CachedValue<V>>()
            + self.value_heap_bytes
            + self.index.allocation_size()
            + self.changed_positions.capacity() * size_of::<u32>()
    }
}

fn hash_value<V: SetValue>(value: V::View<'_>) -> u32 {
    FixedState::default().hash_one(value) as u32
}

/// The hash table uses both the lowest and the highest bits.
fn widen_hash(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

fn is_at_most<V: SetValue>(value: &V, bound: &Option<V>) -> bool {
    bound.as_ref().is_some_and(|bound| value.compare_shortest_first(bound).is_le())
}

/// Replaces the first page that ends at or after `value` with single entries, and returns its last value. It does so
/// even if the page starts after `value`, so that no page is found twice: a scan costs as much as many lookups.
fn unpack_next_page<V: SetValue>(value: &V, keys: &mut SetKeys, store: &mut dyn KeyedStateStore) -> Result<Option<V>> {
    let mut values: Vec<V> = Vec::new();
    let end = keys.range_end(EntryKind::Page);
    store.scan(keys.encode(EntryKind::Page, value), &end, &mut |_, page| {
        values = decode_page(page)?;
        Ok(!CONTINUE_SCAN)
    })?;

    values.iter().try_for_each(|value| store.put(keys.encode(EntryKind::Single, value), &[]))?;
    let Some(last) = values.pop() else { return Ok(None) };
    store.delete(keys.encode(EntryKind::Page, &last))?;
    Ok(Some(last))
}
