//! The accumulator of one aggregate whose sets may be split. It passes the groups with whole sets to the aggregate's
//! ordinary accumulator.
//!
//! A whole set's encoding starts with its length (u32). A split set's starts with `u32::MAX` instead, or with
//! `u32::MAX - 1` if its gaps follow it.

use super::entries::{EntryKind, SetKeys, SetValue, decode_page, decode_row_count};
use super::gaps::SetGaps;
use super::rules::{SetFunction, SetRules, SplitPolicy};
use super::set::SplitSet;
use super::whole::WholeSets;
use crate::error::{Error, Result};
use crate::operator::accumulate::bags::MultisetAccumulator;
use crate::operator::accumulate::cell_column::AccumulatorColumn;
use crate::operator::accumulate::distinct_count::DistinctCountAccumulator;
use crate::operator::accumulate::kinds::{no_partial_result_error, require_argument};
use crate::operator::accumulate::{Accumulator, AccumulatorRows, MergedCells};
use crate::operator::state::{ChunkedStoreScan, KeySlots};
use crate::operator::store_keys::SortedStoreKeys;
use crate::state::KeyedStateStore;
use arrow_array::ArrayRef;
use arrow_buffer::BooleanBuffer;
use ef_proto::schema::DataType;
use std::any::Any;
use std::marker::PhantomData;

const SPLIT_MARKER: [u8; 4] = u32::MAX.to_le_bytes();
const GAPS_MARKER: [u8; 4] = (u32::MAX - 1).to_le_bytes();

/// A set is stable if at most one in this many values has changed between two checkpoints.
const VALUES_PER_CHANGE_MIN: usize = 8;

/// Where the entries of split sets are stored.
pub struct SetStore<'a> {
    pub entries: &'a mut dyn KeyedStateStore,
    /// Maps groups to their keys.
    pub keys: &'a KeySlots,
    pub memory_share: usize,
    /// Set when a written set has gaps, which need a newer format.
    pub has_gaps: bool,
}

/// The operations of a [`SetColumn`] that do not depend on its value type.
pub(super) trait AnySetColumn {
    fn set_memory_share(&mut self, bytes: usize);
    fn finish_updates(&mut self, store: &mut SetStore<'_>) -> Result<()>;
    fn may_need_write(&self, group: u32) -> bool;
    /// Returns whether the group's set had entries to write.
    fn split_and_write(&mut self, group: u32, policy: SplitPolicy, store: &mut SetStore<'_>) -> Result<bool>;
    fn load_whole_set(&mut self, group: u32, store: &mut SetStore<'_>) -> Result<()>;
}

pub(super) struct SetColumn<V> {
    aggregate_index: u16,
    rules: SetRules,
    /// The set of a group is empty here if it is split.
    whole_sets: Box<dyn WholeSets<V>>,
    /// By group, up to the last that was split.
    split_sets: Vec<Option<Box<SplitSet<V>>>>,
    /// The memory of the split sets, except those of `touched_groups`.
    split_bytes: usize,
    /// The groups whose split sets have rows in the current batch.
    touched_groups: Vec<u32>,
    /// For each large whole set, its size at its last checkpoint, less the retractions since.
    unchanged_counts: Vec<usize>,
}

impl<V: SetValue> SetColumn<V> {
    /// Replaces an empty accumulator if it has sets of `V` whose results can be computed from a summary.
    pub fn replace_if_suitable(accumulator: &mut Box<dyn Accumulator>, aggregate_index: u16, retracting: bool) {
        let ordinary: &dyn Any = accumulator.as_ref();
        let mut rules = SetRules {
            function: SetFunction::Count,
            argument_type: DataType::Null,
            retracting,
            memory_share: usize::MAX,
        };

        let whole_sets: Box<dyn WholeSets<V>> = if ordinary.is::<AccumulatorColumn<DistinctCountAccumulator<V>>>() {
            Box::new(AccumulatorColumn::new(DistinctCountAccumulator::<V>(PhantomData)))
        } else if let Some(multisets) = ordinary.downcast_ref::<AccumulatorColumn<MultisetAccumulator<V>>>()
            && let Some(function) = SetFunction::from_multiset_call(&multisets.kind.call)
        {
            let call = multisets.kind.call.clone();
            rules.function = function;
            rules.argument_type = call.arg_ty.clone();
            Box::new(AccumulatorColumn::new(MultisetAccumulator::<V> { call, value: PhantomData }))
        } else {
            return;
        };

        *accumulator = Box::new(SetColumn {
            aggregate_index,
            rules,
            whole_sets,
            split_sets: Vec::new(),
            split_bytes: 0,
            touched_groups: Vec::new(),
            unchanged_counts: Vec::new(),
        });
    }

    fn find_split_set(&self, group: u32) -> Option<&SplitSet<V>> {
        self.split_sets.get(group as usize)?.as_deref()
    }

    fn take_split_set(&mut self, group: u32) -> Option<Box<SplitSet<V>>> {
        let set = self.split_sets.get_mut(group as usize)?.take()?;
        self.split_bytes -= set.memory_bytes();
        Some(set)
    }

    fn insert_split_set(&mut self, group: u32, set: Box<SplitSet<V>>) {
        self.split_bytes += set.memory_bytes();
        *grow_to_group(&mut self.split_sets, group) = Some(set);
    }

    fn create_keys(&self, group: u32, store: &SetStore<'_>) -> SetKeys {
        let mut prefix = Vec::with_capacity(64);
        store.keys.encode_child_key_prefix(group, &mut prefix);
        SetKeys::new(prefix, self.aggregate_index, self.rules.function)
    }

    fn count_retractions(&mut self, rows: &AccumulatorRows<'_>) {
        for (group, sign) in rows.groups.iter().zip(rows.signs.unwrap_or_default()) {
            if let Some(count) = self.unchanged_counts.get_mut(*group as usize) {
                *count = count.saturating_sub(usize::from(*sign < 0));
            }
        }
    }

    /// Moves a large set out of `whole_sets`, unless it should stay whole.
    fn try_split(&mut self, group: u32, policy: SplitPolicy) -> Option<Box<SplitSet<V>>> {
        let (value_count, heap_bytes) = self.whole_sets.measure_set(group);
        let should_split = match policy {
            SplitPolicy::Never => false,
            SplitPolicy::StableOrHuge => {
                let unchanged_count = std::mem::replace(grow_to_group(&mut self.unchanged_counts, group), value_count);
                let is_stable = value_count.saturating_sub(unchanged_count) <= value_count / VALUES_PER_CHANGE_MIN;
                is_stable || self.rules.is_huge(heap_bytes)
            }
            SplitPolicy::Always => true,
        };
        if !should_split {
            return None;
        }

        let mut set = Box::new(SplitSet::with_capacity(value_count));
        self.whole_sets.visit_values(group, &mut |value, rows| set.push_whole_set_value(value, rows, &self.rules));
        if set.summary.needs_all_values(&self.rules) {
            return None;
        }

        self.whole_sets.reset(group);
        Some(set)
    }

    /// Looks up the current batch's uncached values of all sets together, in key order.
    fn look_up_values(&mut self, store: &mut SetStore<'_>) -> Result<()> {
        let mut sorted_groups = SortedStoreKeys::default();
        for &group in &self.touched_groups {
            if self.find_split_set(group).is_some_and(SplitSet::has_lookups) {
                sorted_groups.push(group, |out| store.keys.encode_child_key_prefix(group, out));
            }
        }
        sorted_groups.sort();

        let mut key_bytes = Vec::new();
        let mut lookups = Vec::new();
        for (_, group) in sorted_groups.iter() {
            let mut keys = self.create_keys(group, store);
            let set = self.split_sets[group as usize].as_mut().expect("a touched set is split");
            for position in set.prepare_lookups(&mut keys, store.entries, &self.rules)? {
                let key_start = key_bytes.len();
                key_bytes.extend_from_slice(keys.encode(EntryKind::Single, set.value_at(position)));
                lookups.push((group, position, key_start..key_bytes.len()));
            }
        }
        if lookups.is_empty() {
            return Ok(());
        }

        let store_keys: Vec<&[u8]> = lookups.iter().map(|(_, _, range)| &key_bytes[range.clone()]).collect();
        store.entries.get_many(&store_keys, &mut |index, entry| {
            let (group, position, _) = lookups[index];
            let set = self.split_sets[group as usize].as_mut().expect("a touched set is split");
            set.finish_lookup(position, entry, &self.rules)
        })
    }

    fn add_to_whole_set(&mut self, group: u32, values: &[(V, i64)]) -> Result<()> {
        let mut encoded = (values.len() as u32).to_le_bytes().to_vec();
        for (value, rows) in values {
            value.encode(&mut encoded);
            encoded.extend_from_slice(&rows.to_le_bytes());
        }
        self.whole_sets.merge_encoded_state(group, &mut encoded.as_slice()).map(drop)
    }
}

impl<V: SetValue> AnySetColumn for SetColumn<V> {
    fn set_memory_share(&mut self, bytes: usize) {
        self.rules.memory_share = bytes;
    }

    fn finish_updates(&mut self, store: &mut SetStore<'_>) -> Result<()> {
        self.set_memory_share(store.memory_share);
        self.look_up_values(store)?;

        while let Some(group) = self.touched_groups.pop() {
            let mut set = self.split_sets[group as usize].take().expect("a touched set is split");
            set.is_touched = false;
            if set.summary.lacks_extremes() {
                set.load_extremes(&mut self.create_keys(group, store), store.entries, &self.rules)?;
            }

            let needs_all_values = set.summary.needs_all_values(&self.rules);
            self.insert_split_set(group, set);
            if needs_all_values {
                self.load_whole_set(group, store)?;
            }
        }
        Ok(())
    }

    fn may_need_write(&self, group: u32) -> bool {
        if let Some(set) = self.find_split_set(group) {
            return set.has_changes();
        }

        let (value_count, heap_bytes) = self.whole_sets.measure_set(group);
        self.rules.is_large(value_count, heap_bytes)
    }

    fn split_and_write(&mut self, group: u32, policy: SplitPolicy, store: &mut SetStore<'_>) -> Result<bool> {
        if !self.may_need_write(group) {
            return Ok(false);
        }
        let Some(mut set) = self.take_split_set(group).or_else(|| self.try_split(group, policy)) else {
            return Ok(false);
        };

        set.write_changes(&mut self.create_keys(group, store), store.entries, &self.rules)?;
        store.has_gaps |= !set.gaps.is_empty();
        if policy == SplitPolicy::Always {
            set.drop_cache();
        }
        self.insert_split_set(group, set);
        Ok(true)
    }

    fn load_whole_set(&mut self, group: u32, store: &mut SetStore<'_>) -> Result<()> {
        let Some(mut set) = self.take_split_set(group) else { return Ok(()) };
        let mut keys = self.create_keys(group, store);
        set.write_changes(&mut keys, store.entries, &self.rules)?;
        set.drop_cache();

        let pages_start = keys.range_start(EntryKind::Page);
        let mut scan = ChunkedStoreScan::new(keys.range_start(EntryKind::Single), keys.range_end(EntryKind::Page));
        while let Some(entries) = scan.next_chunk(store.entries, |_, _| Ok(true))? {
            let mut values = Vec::new();
            for (key, entry) in entries {
                if key < pages_start {
                    values.push((keys.decode(&key)?, decode_row_count(&entry)?));
                } else {
                    values.extend(decode_page::<V>(&entry)?.into_iter().map(|value| (value, 1)));
                }
                store.entries.delete(&key)?;
            }
            self.add_to_whole_set(group, &values)?;
        }

        let (value_count, _) = self.whole_sets.measure_set(group);
        if value_count as i64 != set.summary.count {
            return Err(Error::corrupt("the stored values of an aggregate do not match their stored number"));
        }
        Ok(())
    }
}

impl<V: SetValue> Accumulator for SetColumn<V> {
    fn resize(&mut self, groups: usize) {
        self.whole_sets.resize(groups);
    }

    fn update(&mut self, arg: Option<&ArrayRef>, rows: &AccumulatorRows<'_>) -> Result<()> {
        if !self.unchanged_counts.is_empty() {
            self.count_retractions(rows);
        }
        if self.split_sets.is_empty() {
            return self.whole_sets.update(arg, rows);
        }

        V::for_each_value(require_argument(arg)?, |row, value| {
            let group = rows.groups[row];
            if rows.is_selected(row)
                && let Some(Some(set)) = self.split_sets.get_mut(group as usize)
            {
                if !std::mem::replace(&mut set.is_touched, true) {
                    self.split_bytes -= set.memory_bytes();
                    self.touched_groups.push(group);
                }
                set.add(value, rows.sign(row), &self.rules);
            }
        })?;

        let mask = BooleanBuffer::collect_bool(rows.groups.len(), |row| {
            rows.is_selected(row) && self.find_split_set(rows.groups[row]).is_none()
        });
        self.whole_sets.update(arg, &AccumulatorRows { mask: Some(&mask), ..*rows })
    }

    fn merge(&mut self, _cells: MergedCells<'_>, _other: &dyn Accumulator) -> Result<()> {
        Err(no_partial_result_error())
    }

    fn merge_partial_results(&mut self, _groups: &[u32], _states: &[ArrayRef]) -> Result<()> {
        Err(no_partial_result_error())
    }

    fn build_partial_results(&self, _groups: &[u32]) -> Result<Vec<ArrayRef>> {
        Err(no_partial_result_error())
    }

    fn build_results(&self, groups: &[u32]) -> Result<ArrayRef> {
        if self.split_sets.is_empty() {
            return self.whole_sets.build_results(groups);
        }

        assert!(self.touched_groups.is_empty(), "updates are finished before results are built");
        let groups: Vec<_> =
            groups.iter().map(|group| (*group, self.find_split_set(*group).map(|set| &set.summary))).collect();
        self.whole_sets.build_mixed_results(&groups)
    }

    fn encode(&self, group: u32, out: &mut Vec<u8>) {
        let Some(set) = self.find_split_set(group) else { return self.whole_sets.encode(group, out) };
        out.extend_from_slice(if set.gaps.is_empty() { &SPLIT_MARKER } else { &GAPS_MARKER });
        set.encode(self.rules.function, out);
        if !set.gaps.is_empty() {
            set.gaps.encode(out);
        }
    }

    /// The group must be empty.
    fn merge_encoded_state(&mut self, group: u32, input: &mut &[u8]) -> Result<u64> {
        let Some((marker @ (&SPLIT_MARKER | &GAPS_MARKER), rest)) = input.split_first_chunk::<4>() else {
            return self.whole_sets.merge_encoded_state(group, input);
        };

        *input = rest;
        let mut set = Box::new(SplitSet::<V>::decode(self.rules.function, input)?);
        if *marker == GAPS_MARKER {
            set.gaps = SetGaps::decode(input)?;
        }
        self.insert_split_set(group, set);
        Ok(0)
    }

    fn reset(&mut self, group: u32) {
        self.whole_sets.reset(group);
        self.take_split_set(group);
        if let Some(count) = self.unchanged_counts.get_mut(group as usize) {
            *count = 0;
        }
    }

    fn clear(&mut self) {
        self.whole_sets.clear();
        self.split_sets.clear();
        self.split_bytes = 0;
        self.unchanged_counts.clear();
    }

    fn memory_bytes(&self) -> usize {
        let table_bytes = (self.split_sets.capacity() + self.unchanged_counts.capacity()) * size_of::<usize>();
        self.whole_sets.memory_bytes() + self.split_bytes + table_bytes
    }
}

fn grow_to_group<T: Default>(by_group: &mut Vec<T>, group: u32) -> &mut T {
    by_group.resize_with(by_group.len().max(group as usize + 1), T::default);
    &mut by_group[group as usize]
}
