//! Compares keyed state with a plain map across changes, spills and restarts, and checks that checkpoints hold nothing extra.

use super::*;
use crate::operator::testing::MapStore;
use crate::state::StateStoreKind;
use arrow_array::Int64Array;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Keyed state for the tests, with one number per key.
#[derive(Default)]
struct Numbers(Vec<i64>);

impl KeyedValues for Numbers {
    const OWNER: &'static str = "numbers";

    fn resize(&mut self, slots: usize) {
        self.0.resize(slots, 0);
    }

    fn encode_slot_value(&self, slot: u32, changed_ms: i64, out: &mut Vec<u8>) {
        out.extend_from_slice(&changed_ms.to_le_bytes());
        out.extend_from_slice(&self.0[slot as usize].to_le_bytes());
    }

    fn load_slot_value(&mut self, slot: u32, value: &[u8]) -> Result<()> {
        self.0[slot as usize] = i64::from_le_bytes(value[8..].try_into().expect("8 bytes"));
        Ok(())
    }

    fn reset_slot(&mut self, slot: u32) {
        self.0[slot as usize] = 0;
    }

    fn clear(&mut self, _keys: &KeySlots) -> Result<()> {
        self.0 = Vec::new();
        Ok(())
    }

    fn memory_bytes(&self) -> usize {
        self.0.capacity() * 8
    }
}

fn state(ttl_ms: Option<u64>) -> KeyedState<Numbers> {
    KeyedState::new(vec![DataType::Int64], 16, ttl_ms).expect("a key")
}

fn find(state: &mut KeyedState<Numbers>, keys: &[i64], store: &mut MapStore) -> Vec<u32> {
    let column: ArrayRef = Arc::new(Int64Array::from(keys.to_vec()));
    state.find_or_load_slots(&[column], RowSelection::All(keys.len()), store).expect("found")
}

#[test]
fn state_returns_what_was_stored() {
    for (seed, kind) in (0..60).flat_map(|seed| [(seed, StateStoreKind::Memory), (seed, StateStoreKind::Disk)]) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let (mut here, mut store) = (state(None), MapStore::new(kind));
        here.restore(&mut store, true).expect("a fresh start");
        let mut expected: BTreeMap<i64, i64> = BTreeMap::new();
        for _ in 0..60 {
            let keys: Vec<i64> = (0..rng.random_range(1..9)).map(|_| rng.random_range(0..20)).collect();
            for (key, slot) in keys.iter().zip(find(&mut here, &keys, &mut store)) {
                let found = here.has_value(slot).then(|| here.values.0[slot as usize]);
                assert_eq!(found, expected.get(key).copied(), "seed {seed}, {kind:?}, key {key}");
                match rng.random_range(0..4) {
                    // This key is only read, not changed.
                    0 => {}
                    1 if found.is_some() && keys.iter().filter(|other| *other == key).count() == 1 => {
                        here.remove(slot);
                        expected.remove(key);
                    }
                    _ => {
                        let number = rng.random_range(0..1_000);
                        here.values.0[slot as usize] = number;
                        here.mark_changed(slot);
                        expected.insert(*key, number);
                    }
                }
            }
            here.remove_empty_keys();
            match rng.random_range(0..8) {
                0 if kind == StateStoreKind::Disk => here.spill(&mut store).expect("spilled"),
                1 => {
                    here.write_to_store(&mut store).expect("written");
                    assert_eq!(store.map.len(), expected.len(), "seed {seed}, {kind:?}: a checkpoint");
                    here = state(None);
                    here.restore(&mut store, false).expect("restored");
                }
                _ => {}
            }
        }
    }
}

#[test]
fn keys_expire_wherever_they_are() {
    for spills in [false, true] {
        let (mut here, mut store) = (state(Some(10_000)), MapStore::new(StateStoreKind::Disk));
        here.restore(&mut store, true).expect("a fresh start");
        here.advance_ttl_clock(1_000);
        find(&mut here, &[1, 2], &mut store).into_iter().for_each(|slot| here.mark_changed(slot));
        here.remove_empty_keys();
        if spills {
            here.spill(&mut store).expect("spilled");
        }
        here.advance_ttl_clock(6_000);
        let slot = find(&mut here, &[2], &mut store)[0];
        here.mark_changed(slot);
        here.remove_empty_keys();
        (7_000..=15_000).step_by(1_000).for_each(|now_ms| here.on_clock(now_ms, &mut store).expect("swept"));
        here.write_to_store(&mut store).expect("written");
        assert_eq!(store.map.len(), 1, "{spills}: the key that has changed since is kept");
        (16_000..40_000).step_by(1_000).for_each(|now_ms| here.on_clock(now_ms, &mut store).expect("swept"));
        here.write_to_store(&mut store).expect("written");
        assert!(here.state_summary().keys == 0 && store.map.is_empty(), "{spills}");
    }
}

#[test]
fn spill_keeps_hot_keys_until_they_cool_down() {
    let mut numbers = state(None);
    let mut store = MapStore::new(StateStoreKind::Disk);
    numbers.restore(&mut store, false).expect("restored");

    let mut kept_counts = Vec::new();
    for round in 1..=5 {
        let hot_keys = if round <= 2 { [-1, -2, -3].repeat(4) } else { Vec::new() };
        let keys: Vec<i64> = (round * 1_000..round * 1_000 + 500).chain(hot_keys).collect();
        for slot in find(&mut numbers, &keys, &mut store) {
            numbers.values.0[slot as usize] += 1;
            numbers.mark_changed(slot);
        }
        numbers.remove_empty_keys();
        numbers.spill(&mut store).expect("spilled");
        kept_counts.push(numbers.keys.len());
    }

    assert_eq!(kept_counts, [3, 3, 3, 0, 0]);
    let slot = find(&mut numbers, &[-2], &mut store)[0];
    assert_eq!(numbers.values.0[slot as usize], 8);
}

#[test]
fn both_backends_get_the_same_entries_once_without_lookups() {
    for max_parallelism in [1, 5, 100, 32_768] {
        let [in_memory, on_disk] = [StateStoreKind::Memory, StateStoreKind::Disk].map(|kind| {
            let mut numbers = KeyedState::<Numbers>::new(vec![DataType::Int64], max_parallelism, None).expect("a key");
            let mut store = MapStore::new(kind);
            numbers.restore(&mut store, true).expect("a fresh start");
            for keys in [0..2_000, 2_000..2_010] {
                for slot in find(&mut numbers, &Vec::from_iter(keys), &mut store) {
                    numbers.values.0[slot as usize] = slot.into();
                    numbers.mark_changed(slot);
                }
                numbers.write_to_store(&mut store).expect("written");
            }
            store
        });

        assert!(on_disk.map == in_memory.map, "{max_parallelism}");
        assert_eq!((on_disk.looked_up_keys, on_disk.transferred_bytes), (0, 2_010 * 16));
    }
}
