//! Tests that after every batch, applying the changelog gives the same result as recomputing over all rows.

mod large_sets;

use super::*;
use crate::operator::testing::*;
use crate::state::StateStoreKind;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

fn history(seed: u64, keys: &[usize], kind: StateStoreKind, retracting: bool, distinct: bool) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let context = format!("seed {seed}, keys {keys:?}, {kind:?}, retracting {retracting}, distinct {distinct}");
    let mut aggregates = if distinct { Vec::new() } else { aggregates(false) };
    // With retractions, FIRST_VALUE and LAST_VALUE depend on which of two equal rows is removed, so they are tested separately.
    if retracting {
        aggregates.retain(|of| {
            !matches!(of.function, plan::AggregateFunction::FirstValue | plan::AggregateFunction::LastValue)
        });
    }
    let plan = plan::GroupAggregate { keys: keys.to_vec(), aggregates: aggregates.clone(), retracting, ttl_ms: None };
    let schema = if retracting { input().with_op() } else { input() };
    let make = || GroupAggregateOperator::new(&plan, &schema, &output(keys, &aggregates, &[]).with_op(), 16).unwrap();
    let mut operator = make();
    let mut out = OperatorTestEnv::new(kind);
    operator.restore(&mut out.store, &[]).unwrap();
    let mut rows: Vec<Vec<TestValue>> = Vec::new();
    let mut shown: BTreeMap<String, Vec<TestValue>> = BTreeMap::new();
    for _ in 0..40 {
        // A small share makes the operator split its sets.
        operator.set_memory_share(if seed < 4 { usize::MAX } else { 0 });
        let mut batch = Vec::new();
        for _ in 0..rng.random_range(1..12) {
            if retracting && !rows.is_empty() && rng.random_bool(0.5) {
                let mut row = rows.swap_remove(rng.random_range(0..rows.len()));
                row.push(TestValue::Int(RowKind::Delete as i64));
                batch.push(row);
            } else {
                let mut row = random_row(&mut rng, 0);
                rows.push(row.clone());
                if retracting {
                    row.push(TestValue::Int(RowKind::Insert as i64));
                }
                batch.push(row);
            }
        }
        operator.on_batch(0, batch_of(&batch), &mut out.scope()).unwrap();
        let mut seen: BTreeMap<String, Vec<i64>> = BTreeMap::new();
        for mut change in rows_of(&std::mem::take(&mut out.sink.main)) {
            let Some(TestValue::Int(op)) = change.pop() else { panic!("no _op") };
            let key = format!("{:?}", &change[..keys.len()]);
            seen.entry(key.clone()).or_default().push(op);
            match RowKind::from_i8(op as i8).unwrap() {
                RowKind::Insert => assert!(shown.insert(key, change).is_none(), "{context}: +I of a known key"),
                RowKind::UpdateAfter => assert!(shown.insert(key, change).is_none(), "{context}: +U without -U"),
                RowKind::UpdateBefore | RowKind::Delete => {
                    let before = shown.remove(&key).unwrap_or_else(|| panic!("{context}: {key} was not there"));
                    assert!(same_rows(&[before], &[change]), "{context}: a retracted row was emitted before");
                }
            }
        }
        assert!(seen.values().all(|ops| matches!(ops[..], [0] | [1, 2] | [3])), "{context}: {seen:?}");
        let expected = naive_groups(keys, &aggregates, &rows.iter().collect::<Vec<_>>());
        let now = sorted(shown.values().cloned().collect());
        assert!(same_rows(&now, &sorted(expected.clone())), "{context}:\n{now:?}\n{expected:?}");
        match rng.random_range(0..5) {
            0 => {
                let mut fresh = make();
                restart(&mut operator, &mut fresh, &mut out);
                operator = fresh;
            }
            1 if kind == StateStoreKind::Disk => operator.spill(&mut out.store).unwrap(),
            _ => {}
        }
    }
}

#[test]
fn the_changelog_adds_up_to_a_recomputation_after_every_batch() {
    for keys in [vec![0], vec![1], vec![0, 1], vec![]] {
        for kind in [StateStoreKind::Memory, StateStoreKind::Disk] {
            for retracting in [false, true] {
                for distinct in [false, true] {
                    for seed in 0..8 {
                        history(seed, &keys, kind, retracting, distinct);
                    }
                }
            }
        }
    }
}

#[test]
fn state_expires_by_the_clock() {
    let count = aggregates(true).drain(..1).collect::<Vec<_>>();
    let plan = plan::GroupAggregate { keys: vec![0], aggregates: count.clone(), retracting: false, ttl_ms: Some(1000) };
    for kind in [StateStoreKind::Memory, StateStoreKind::Disk] {
        let mut operator =
            GroupAggregateOperator::new(&plan, &input(), &output(&[0], &count, &[]).with_op(), 16).unwrap();
        let mut out = OperatorTestEnv::new(kind);
        operator.restore(&mut out.store, &[]).unwrap();
        let row = vec![
            TestValue::Int(1),
            TestValue::Null,
            TestValue::Null,
            TestValue::Null,
            TestValue::Null,
            TestValue::Null,
            TestValue::Null,
            TestValue::Null,
        ];
        operator.on_clock(&mut out.at(10_000)).unwrap();
        operator.on_batch(0, batch_of(std::slice::from_ref(&row)), &mut out.scope()).unwrap();
        if kind == StateStoreKind::Disk {
            operator.spill(&mut out.store).unwrap();
        }
        operator.on_clock(&mut out.at(12_000)).unwrap();
        operator.on_batch(0, batch_of(&[row]), &mut out.scope()).unwrap();
        let insert = [1, 1, 0].map(TestValue::Int).to_vec();
        assert_eq!(rows_of(&out.sink.main), [insert.clone(), insert], "an expired key starts again, without a -D");
    }
}

fn row_of(key: i64) -> Vec<TestValue> {
    let mut row = vec![TestValue::Null; 8];
    row[0] = TestValue::Int(key);
    row
}

#[test]
fn rows_before_the_first_tick_of_the_clock_do_not_expire_at_it() {
    let count = aggregates(true).drain(..1).collect::<Vec<_>>();
    let plan = plan::GroupAggregate { keys: vec![0], aggregates: count.clone(), retracting: false, ttl_ms: Some(1000) };
    let make = || GroupAggregateOperator::new(&plan, &input(), &output(&[0], &count, &[]).with_op(), 16).unwrap();
    for kind in [StateStoreKind::Memory, StateStoreKind::Disk] {
        let mut operator = make();
        let mut out = OperatorTestEnv::new(kind);
        operator.restore(&mut out.store, &[]).unwrap();
        operator.on_batch(0, batch_of(&[row_of(1)]), &mut out.at(10_000)).unwrap();
        operator.on_clock(&mut out.at(10_010)).unwrap();
        operator.on_batch(0, batch_of(&[row_of(1)]), &mut out.at(10_020)).unwrap();
        // After a restore, a group that is updated before the first clock tick must expire one TTL after that update.
        let mut fresh = make();
        restart(&mut operator, &mut fresh, &mut out);
        fresh.on_batch(0, batch_of(&[row_of(1)]), &mut out.at(10_900)).unwrap();
        fresh.on_clock(&mut out.at(11_500)).unwrap();
        fresh.on_batch(0, batch_of(&[row_of(1)]), &mut out.at(11_600)).unwrap();
        let last = rows_of(&out.sink.main).pop();
        assert_eq!(
            last,
            Some([1, 4, 2].map(TestValue::Int).to_vec()),
            "{kind:?}: the fourth row updates the same count"
        );
        // A group that expired while the job was down starts from scratch.
        let mut fresh = make();
        restart(&mut operator, &mut fresh, &mut out);
        fresh.on_clock(&mut out.at(20_000)).unwrap();
        fresh.on_batch(0, batch_of(&[row_of(1)]), &mut out.at(20_000)).unwrap();
        let last = rows_of(&out.sink.main).pop();
        assert_eq!(last, Some([1, 1, 0].map(TestValue::Int).to_vec()), "{kind:?}");
    }
}

#[test]
fn ttl_added_later_counts_from_the_run_that_adds_it() {
    let count = aggregates(true).drain(..1).collect::<Vec<_>>();
    let make = |ttl_ms| {
        let plan = plan::GroupAggregate { keys: vec![0], aggregates: count.clone(), retracting: false, ttl_ms };
        GroupAggregateOperator::new(&plan, &input(), &output(&[0], &count, &[]).with_op(), 16).unwrap()
    };
    for kind in [StateStoreKind::Memory, StateStoreKind::Disk] {
        let (mut kept, mut expires) = (make(None), make(Some(1000)));
        let mut out = OperatorTestEnv::new(kind);
        kept.restore(&mut out.store, &[]).unwrap();
        kept.on_batch(0, batch_of(&[row_of(1), row_of(2)]), &mut out.at(10_000)).unwrap();
        restart(&mut kept, &mut expires, &mut out);
        expires.on_clock(&mut out.at(20_000)).unwrap();
        expires.on_batch(0, batch_of(&[row_of(1)]), &mut out.at(20_900)).unwrap();
        let last = rows_of(&out.sink.main).pop();
        assert_eq!(last, Some([1, 2, 2].map(TestValue::Int).to_vec()), "{kind:?}: it resumes");
        expires.on_clock(&mut out.at(21_500)).unwrap();
        expires.on_batch(0, batch_of(&[row_of(2)]), &mut out.at(21_500)).unwrap();
        let last = rows_of(&out.sink.main).pop();
        assert_eq!(last, Some([2, 1, 0].map(TestValue::Int).to_vec()), "{kind:?}: it has had no row for too long");
    }
}

#[test]
fn groups_that_are_in_the_store_only_expire_there_unless_they_were_updated_since() {
    let count = aggregates(true).drain(..1).collect::<Vec<_>>();
    let plan = plan::GroupAggregate { keys: vec![0], aggregates: count.clone(), retracting: false, ttl_ms: Some(1000) };
    let mut operator = GroupAggregateOperator::new(&plan, &input(), &output(&[0], &count, &[]).with_op(), 16).unwrap();
    let mut out = OperatorTestEnv::new(StateStoreKind::Disk);
    operator.restore(&mut out.store, &[]).unwrap();
    let rows: Vec<Vec<TestValue>> = (0..100).map(row_of).collect();
    operator.on_batch(0, batch_of(&rows), &mut out.at(10_000)).unwrap();
    operator.spill(&mut out.store).unwrap();
    operator.on_clock(&mut out.at(10_500)).unwrap();
    assert_eq!(out.store.map.len(), 100, "none has expired");
    operator.on_batch(0, batch_of(&[row_of(7)]), &mut out.at(10_900)).unwrap();
    (11_000..13_000).step_by(10).for_each(|now| {
        operator.on_clock(&mut out.at(now)).unwrap();
        if now < 11_800 {
            operator.on_batch(0, batch_of(&[row_of(7)]), &mut out.at(now)).unwrap();
        }
        if now == 12_500 {
            operator.spill(&mut out.store).unwrap();
            assert_eq!(out.store.map.len(), 1, "the one that was updated is put again");
        }
    });
    let last = rows_of(&out.sink.main).pop().unwrap();
    assert_eq!(last[2], TestValue::Int(2), "it was never forgotten");
    (13_000..15_000).step_by(10).for_each(|now| operator.on_clock(&mut out.at(now)).unwrap());
    assert!(out.store.map.is_empty());
}

#[test]
fn spilling_frees_the_memory_of_the_table() {
    let mut aggregates = aggregates(false);
    aggregates.truncate(3);
    let plan = plan::GroupAggregate { keys: vec![0], aggregates: aggregates.clone(), retracting: false, ttl_ms: None };
    let mut operator =
        GroupAggregateOperator::new(&plan, &input(), &output(&[0], &aggregates, &[]).with_op(), 16).unwrap();
    let mut out = OperatorTestEnv::new(StateStoreKind::Disk);
    operator.restore(&mut out.store, &[]).unwrap();
    let rows: Vec<Vec<TestValue>> = (0..5000).map(row_of).collect();
    operator.on_batch(0, batch_of(&rows), &mut out.scope()).unwrap();
    let full = operator.memory_bytes();
    operator.spill(&mut out.store).unwrap();
    assert!(operator.memory_bytes() * 10 < full, "{} of {full} bytes are left", operator.memory_bytes());
}
