//! Tests that the materialized output is each key's top N, for any arrival order and across restarts and spills.

use super::*;
use crate::operator::testing::{OperatorTestEnv, TestValue, restart, rows_of, sorted};
use crate::state::StateStoreKind;
use arrow_array::{Int8Array, Int64Array};
use ef_proto::schema::{DataType, Field, RowKind};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::Arc;

fn input(retracting: bool) -> Schema {
    let schema = Schema::new(vec![Field::new("k", DataType::Int64, true), Field::new("v", DataType::Int64, true)]);
    if retracting { schema.with_op() } else { schema }
}

fn make(plan: &plan::TopN) -> TopNOperator {
    let mut output = input(false);
    output.fields.extend(plan.numbered.then(|| Field::new("n", DataType::Int64, false)));
    TopNOperator::new(plan, &input(plan.retracting), &output.with_op(), 128).expect("a Top-N")
}

type Pair = (i64, Option<i64>);

fn batch(rows: &[(Pair, bool)], retracting: bool) -> RecordBatch {
    let mut columns: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|((key, _), _)| *key))),
        Arc::new(rows.iter().map(|((_, value), _)| *value).collect::<Int64Array>()),
    ];
    if retracting {
        let kind = |retracts: bool| if retracts { RowKind::Delete } else { RowKind::Insert } as i8;
        columns.push(Arc::new(Int8Array::from_iter_values(rows.iter().map(|(_, retracts)| kind(*retracts)))));
    }
    RecordBatch::try_new(input(retracting).to_arrow(), columns).expect("rows")
}

fn naive(plan: &plan::TopN, table: &[Pair]) -> Vec<Vec<TestValue>> {
    let mut groups: BTreeMap<i64, Vec<Option<i64>>> = BTreeMap::new();
    table.iter().for_each(|(key, value)| groups.entry(*key).or_default().push(*value));
    let mut out = Vec::new();
    for (key, mut values) in groups {
        // NULL is the smallest value, so it comes last in descending order.
        values.sort_unstable();
        if plan.order[0].descending {
            values.reverse();
        }
        for (at, value) in values.into_iter().take(plan.limit as usize).enumerate() {
            let mut row = vec![TestValue::Int(key), value.map_or(TestValue::Null, TestValue::Int)];
            row.extend(plan.numbered.then_some(TestValue::Int(at as i64 + 1)));
            out.push(row);
        }
    }
    sorted(out)
}

fn left_over(batches: &[RecordBatch]) -> Vec<Vec<TestValue>> {
    let mut rows: Vec<Vec<TestValue>> = Vec::new();
    for mut row in rows_of(batches) {
        let Some(TestValue::Int(kind)) = row.pop() else { panic!("the kind of a row") };
        if RowKind::from_i8(kind as i8).is_some_and(|kind| !kind.retracts()) {
            rows.push(row);
        } else {
            let at = rows.iter().position(|other| *other == row).expect("it has left before");
            rows.swap_remove(at);
        }
    }
    sorted(rows)
}

#[test]
fn changelog_materializes_to_the_top_n_of_each_key() {
    for (seed, store) in (0..60).flat_map(|seed| [(seed, StateStoreKind::Memory), (seed, StateStoreKind::Disk)]) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let descending = rng.random_bool(0.5);
        let plan = plan::TopN {
            normalizes: false,
            materializes: false,
            volatile: vec![],
            keys: vec![0],
            order: vec![plan::SortColumn { column: 1, descending, nulls_first: !descending }],
            limit: rng.random_range(1..5),
            numbered: rng.random_bool(0.5),
            retracting: rng.random_bool(0.5),
            ttl_ms: None,
            window_end: None,
            zone: None,
            time: None,
            inserts: false,
            strict: false,
            replaces: false,
            calls: vec![],
        };
        let (mut top, mut world) = (make(&plan), OperatorTestEnv::new(store));
        top.restore(&mut world.store, &[]).expect("a fresh start");
        let mut table: Vec<Pair> = Vec::new();
        // Every third run has one key with hundreds of rows.
        let (keys, retracted) = if seed % 3 == 0 { (1, 0.2) } else { (4, 0.45) };
        for _ in 0..30 {
            let mut rows = Vec::new();
            for _ in 0..rng.random_range(1..20) {
                if plan.retracting && !table.is_empty() && rng.random_bool(retracted) {
                    rows.push((table.swap_remove(rng.random_range(0..table.len())), true));
                } else {
                    let row = (rng.random_range(0..keys), Some(rng.random_range(0..30)).filter(|value| *value > 0));
                    table.push(row);
                    rows.push((row, false));
                }
            }
            top.on_batch(0, batch(&rows, plan.retracting), &mut world.scope()).expect("ranked");
            match rng.random_range(0..8) {
                0 => {
                    let mut fresh = make(&plan);
                    restart(&mut top, &mut fresh, &mut world);
                    top = fresh;
                }
                1 if store == StateStoreKind::Disk => top.spill(&mut world.store).expect("spilled"),
                _ => {}
            }
            assert_eq!(left_over(&world.sink.main), naive(&plan, &table), "seed {seed}, {store:?}, {plan:?}");
        }
        if plan.retracting {
            let rows: Vec<(Pair, bool)> = table.drain(..).map(|row| (row, true)).collect();
            top.on_batch(0, batch(&rows, true), &mut world.scope()).expect("ranked");
            top.snapshot(&mut world.store).expect("written");
            assert_eq!(
                (top.state_summary().map(|all| all.keys), top.state.values.bytes),
                (Some(0), 0),
                "seed {seed}, {store:?}"
            );
            assert!(world.store.map.is_empty(), "seed {seed}, {store:?}");
        }
    }
}

/// Builds a batch from rows that each have a key, an event time and a row number.
fn timed(rows: &[(i64, i64, i64)], retracts: Option<bool>) -> RecordBatch {
    let column =
        |of: fn(&(i64, i64, i64)) -> i64| Arc::new(Int64Array::from_iter_values(rows.iter().map(of))) as ArrayRef;
    let mut columns = vec![column(|row| row.0), column(|row| row.1), column(|row| row.2)];
    let kind = retracts.map(|retracts| if retracts { RowKind::Delete } else { RowKind::Insert } as i8);
    columns.extend(kind.map(|kind| Arc::new(Int8Array::from_value(kind, rows.len())) as ArrayRef));
    RecordBatch::try_new(timed_input(retracts.is_some()).to_arrow(), columns).expect("rows")
}

fn timed_input(retracting: bool) -> Schema {
    let schema = Schema::new(["k", "ts", "id"].map(|name| Field::new(name, DataType::Int64, true)).to_vec());
    if retracting { schema.with_op() } else { schema }
}

fn newest(time: TimeDomain, retracting: bool) -> TopNOperator {
    let plan = plan::TopN {
        normalizes: false,
        materializes: false,
        volatile: vec![],
        keys: vec![0],
        order: vec![plan::SortColumn { column: 1, descending: true, nulls_first: false }],
        limit: 1,
        numbered: false,
        retracting,
        ttl_ms: None,
        window_end: None,
        zone: None,
        time: Some(time),
        inserts: false,
        strict: false,
        replaces: false,
        calls: vec![],
    };
    TopNOperator::new(&plan, &timed_input(retracting), &timed_input(false).with_op(), 128).expect("a Top-N")
}

#[test]
fn newest_row_is_the_last_arrival_among_equal_times() {
    for (seed, store) in (0..60).flat_map(|seed| [(seed, StateStoreKind::Memory), (seed, StateStoreKind::Disk)]) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let time = if rng.random_bool(0.5) { TimeDomain::Event { column: 1 } } else { TimeDomain::Processing };
        let (mut top, mut world) = (newest(time, false), OperatorTestEnv::new(store));
        top.restore(&mut world.store, &[]).expect("a fresh start");
        let mut all: Vec<(i64, i64, i64)> = Vec::new();
        for _ in 0..20 {
            let from = all.len() as i64;
            let rows =
                (from..from + rng.random_range(1..12)).map(|id| (rng.random_range(0..4), rng.random_range(0..6), id));
            let rows: Vec<(i64, i64, i64)> = rows.collect();
            top.on_batch(0, timed(&rows, None), &mut world.scope()).expect("ranked");
            all.extend(rows);
            if rng.random_bool(0.2) {
                let mut fresh = newest(time, false);
                restart(&mut top, &mut fresh, &mut world);
                top = fresh;
            }
            let place =
                |row: &&(i64, i64, i64)| if time == TimeDomain::Processing { (0, row.2) } else { (row.1, row.2) };
            let newest = (0..4).filter_map(|key| all.iter().filter(|row| row.0 == key).max_by_key(place));
            let expected = newest.map(|(key, at, id)| [*key, *at, *id].map(TestValue::Int).to_vec()).collect();
            assert_eq!(left_over(&world.sink.main), sorted(expected), "seed {seed}, {store:?}, {time:?}");
        }
    }
}

#[test]
fn retracting_the_newest_row_restores_the_previous_one() {
    let (mut top, mut world) = (newest(TimeDomain::Processing, true), OperatorTestEnv::new(StateStoreKind::Memory));
    let mut step = |row: (i64, i64, i64), retracts: bool| {
        top.on_batch(0, timed(&[row], Some(retracts)), &mut world.scope()).expect("ranked");
        left_over(&world.sink.main).into_iter().map(|row| row[2].clone()).collect::<Vec<_>>()
    };
    assert_eq!(step((1, 9, 1), false), [TestValue::Int(1)]);
    assert_eq!(step((1, 3, 2), false), [TestValue::Int(2)], "the time that rows carry does not count");
    assert_eq!(step((1, 9, 1), true), [TestValue::Int(2)]);
    assert_eq!(step((1, 5, 3), false), [TestValue::Int(3)]);
    assert_eq!(step((1, 5, 3), true), [TestValue::Int(2)]);
    assert_eq!(step((1, 3, 2), true), []);
}

#[test]
fn events_that_come_twice_count_once() {
    for store in [StateStoreKind::Memory, StateStoreKind::Disk] {
        let make = || {
            let mut plan = newest(TimeDomain::Processing, true).plan;
            plan.replaces = true;
            TopNOperator::new(&plan, &timed_input(true), &timed_input(false).with_op(), 128).expect("a Top-N")
        };
        let (mut top, mut world) = (make(), OperatorTestEnv::new(store));
        top.restore(&mut world.store, &[]).expect("a fresh start");
        let steps = [((1, 9, 1), false, Some(1)), ((1, 9, 1), true, None), ((1, 3, 2), false, Some(2))];
        // Send the events three times, as a source that replays would: twice in full, then from the second event on.
        for (row, retracts, left) in [&steps[..], &steps, &steps[1..]].concat() {
            top.on_batch(0, timed(&[row], Some(retracts)), &mut world.scope()).expect("ranked");
            let rows: Vec<TestValue> = left_over(&world.sink.main).into_iter().map(|row| row[2].clone()).collect();
            assert_eq!(rows, left.map(TestValue::Int).into_iter().collect::<Vec<_>>(), "{store:?}, {row:?}");
            let mut fresh = make();
            restart(&mut top, &mut fresh, &mut world);
            top = fresh;
        }
    }
}

#[test]
fn a_second_row_of_a_scalar_subquery_is_an_error() {
    for retracting in [false, true] {
        let mut plan = newest(TimeDomain::Processing, retracting).plan;
        (plan.time, plan.strict, plan.keys) = (None, true, vec![]);
        let top = TopNOperator::new(&plan, &timed_input(retracting), &timed_input(false).with_op(), 128);
        let (mut top, mut world) = (top.expect("a Top-N"), OperatorTestEnv::new(StateStoreKind::Memory));
        let kind = retracting.then_some(false);
        top.on_batch(0, timed(&[(1, 1, 1)], kind), &mut world.scope()).expect("one row");
        let error = top.on_batch(0, timed(&[(2, 2, 2)], kind), &mut world.scope()).expect_err("two rows");
        assert_eq!(error.to_string(), "a scalar subquery gives more than one row");
    }
}

/// Either operator may take over the other's state at any time.
#[test]
fn best_row_operator_emits_the_changelog_of_the_general_one() {
    for (seed, store) in (0..40).flat_map(|seed| [(seed, StateStoreKind::Memory), (seed, StateStoreKind::Disk)]) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut plan = newest(TimeDomain::Processing, false).plan;
        plan.time = [None, Some(TimeDomain::Processing), Some(TimeDomain::Event { column: 1 })][seed as usize % 3];
        (plan.numbered, plan.ttl_ms) = (rng.random_bool(0.5), rng.random_bool(0.3).then_some(1 << 40));
        let (input, mut output) = (timed_input(false), timed_input(false));
        output.fields.extend(plan.numbered.then(|| Field::new("n", DataType::Int64, false)));
        let make = |is_general: bool| -> Box<dyn StreamOperator> {
            match is_general {
                true => Box::new(TopNOperator::new(&plan, &input, &output.clone().with_op(), 128).expect("a Top-N")),
                false => {
                    Box::new(BestRowOperator::new(&plan, &input, &output.clone().with_op(), 128).expect("a Top-1"))
                }
            }
        };
        let mut runs = [true, false].map(|is_general| (make(is_general), OperatorTestEnv::new(store)));
        runs.iter_mut().for_each(|(top, world)| top.restore(&mut world.store, &[]).expect("a fresh start"));
        for step in 0..30 {
            let row = |_| (rng.random_range(0..6), step / 3 + rng.random_range(0..3), rng.random_range(0..2));
            let rows: Vec<(i64, i64, i64)> = (0..step % 9 + 1).map(row).collect();
            runs.iter_mut()
                .for_each(|(top, world)| top.on_batch(0, timed(&rows, None), &mut world.scope()).expect("ranked"));
            let (top, world) = &mut runs[1];
            if rng.random_bool(0.2) {
                let mut fresh = make(rng.random_bool(0.3));
                restart(&mut **top, &mut *fresh, world);
                *top = fresh;
            } else if store == StateStoreKind::Disk && rng.random_bool(0.2) {
                top.spill(&mut world.store).expect("spilled");
            }
        }
        assert_eq!(rows_of(&runs[1].1.sink.main), rows_of(&runs[0].1.sink.main), "seed {seed}, {store:?}");
    }
}

#[test]
fn top_of_rising_counts_keeps_only_its_rows() {
    for (seed, store) in (0..30).flat_map(|seed| [(seed, StateStoreKind::Memory), (seed, StateStoreKind::Disk)]) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut plan = newest(TimeDomain::Processing, true).plan;
        (plan.time, plan.limit, plan.numbered) = (None, [1, 3, 40][seed as usize % 3], rng.random_bool(0.5));
        // The job begins with a release that keeps all rows. Rows are a partition and a count, so many are equal.
        let (mut top, mut world) = (make(&plan), OperatorTestEnv::new(store));
        top.restore(&mut world.store, &[]).expect("a fresh start");
        let mut counts: BTreeMap<i64, i64> = BTreeMap::new();
        for step in 0..25 {
            let mut changes = Vec::new();
            for _ in 0..rng.random_range(1..60) {
                let key = rng.random_range(0..200);
                let count = counts.entry(key).or_default();
                changes.extend((*count > 0).then_some(((key % 2, Some(*count)), true)));
                *count += rng.random_range(1..3);
                changes.push(((key % 2, Some(*count)), false));
            }
            // A batch may end between the two rows of an update.
            for part in changes.chunks(rng.random_range(1..50)) {
                top.on_batch(0, batch(part, true), &mut world.scope()).expect("ranked");
            }
            if step == 5 || step > 5 && rng.random_bool(0.2) {
                let mut fresh = make(&plan).with_rising_ranks();
                restart(&mut top, &mut fresh, &mut world);
                top = fresh;
            } else if store == StateStoreKind::Disk && rng.random_bool(0.2) {
                top.spill(&mut world.store).expect("spilled");
            }
            let table: Vec<Pair> = counts.iter().map(|(key, count)| (key % 2, Some(*count))).collect();
            assert_eq!(left_over(&world.sink.main), naive(&plan, &table), "seed {seed}, {store:?}, step {step}");
            assert!(step < 5 || top.state.values.rows.iter().all(|rows| rows.len() <= top.limit), "seed {seed}");
        }
    }
}
