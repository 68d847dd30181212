//! Tests that each key emits the one row that a naive scan would choose, across restarts and spills, and that Top-N
//! state can be restored.

use super::*;
use crate::operator::testing::{OperatorTestEnv, TestValue, restart, rows_of, sorted};
use crate::operator::top_n::TopNOperator;
use arrow_array::TimestampMillisecondArray;
use ef_proto::plan::SortColumn;
use ef_proto::schema::{DataType, Field, TimestampUnit};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;

/// A test row: its key, its event time and a unique row number.
type Row = (i64, Option<i64>, i64);

fn input() -> Schema {
    let time = DataType::Timestamp(TimestampUnit::Milli);
    Schema::new(vec![
        Field::new("k", DataType::Int64, true),
        Field::new("ts", time, true),
        Field::new("id", DataType::Int64, false),
    ])
}

fn plan(time: Option<TimeDomain>, ttl_ms: Option<u64>) -> plan::TopN {
    plan::TopN {
        normalizes: false,
        materializes: false,
        volatile: vec![],
        keys: vec![0],
        order: vec![SortColumn { column: 1, descending: false, nulls_first: true }],
        limit: 1,
        numbered: false,
        retracting: false,
        ttl_ms,
        window_end: None,
        zone: None,
        time,
        inserts: time.is_some(),
        strict: false,
        replaces: false,
        calls: vec![],
    }
}

fn make(time: TimeDomain, ttl_ms: Option<u64>) -> DeduplicateOperator {
    DeduplicateOperator::new(&plan(Some(time), ttl_ms), time, &input(), &input().with_op(), 128).expect("first rows")
}

fn batch(rows: &[Row]) -> RecordBatch {
    let columns: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.0))),
        Arc::new(rows.iter().map(|row| row.1).collect::<TimestampMillisecondArray>()),
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.2))),
    ];
    RecordBatch::try_new(input().to_arrow(), columns).expect("rows")
}

/// The row numbers of the emitted rows.
fn left(world: &OperatorTestEnv) -> Vec<i64> {
    let rows = sorted(rows_of(&world.sink.main));
    let number = |row: &Vec<TestValue>| match row.as_slice() {
        [_, _, TestValue::Int(id), TestValue::Int(0)] => *id,
        other => panic!("no insertion: {other:?}"),
    };
    let mut numbers: Vec<i64> = rows.iter().map(number).collect();
    numbers.sort_unstable();
    numbers
}

/// The reference result. `steps` are batches, each with the watermark that follows it.
fn naive(steps: &[(Vec<Row>, i64)], time: TimeDomain) -> Vec<i64> {
    let keys: BTreeSet<i64> = steps.iter().flat_map(|(rows, _)| rows).map(|row| row.0).collect();
    let first = |key: i64| {
        let (mut best, mut watermark): (Option<(i64, i64)>, i64) = (None, i64::MIN);
        for (rows, next) in steps {
            for row in rows.iter().filter(|row| row.0 == key) {
                match (time, row.1) {
                    (TimeDomain::Processing, _) => return Some(row.2),
                    (_, Some(at)) if at > watermark => best = best.into_iter().chain([(at, row.2)]).min(),
                    _ => {}
                }
            }
            watermark = *next;
            if let Some((at, id)) = best
                && at <= watermark
            {
                return Some(id);
            }
        }
        None
    };
    let mut all: Vec<i64> = keys.into_iter().filter_map(first).collect();
    all.sort_unstable();
    all
}

#[test]
fn first_row_of_each_key_is_emitted_once() {
    for (seed, store) in (0..80).flat_map(|seed| [(seed, StateStoreKind::Memory), (seed, StateStoreKind::Disk)]) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let time = if rng.random_bool(0.7) { TimeDomain::Event { column: 1 } } else { TimeDomain::Processing };
        let (mut first, mut world) = (make(time, None), OperatorTestEnv::new(store));
        first.restore(&mut world.store, &[]).expect("a fresh start");
        let (mut steps, mut watermark, mut count): (Vec<(Vec<Row>, i64)>, i64, i64) = (Vec::new(), 0, 0);
        for _ in 0..25 {
            let rows: Vec<Row> = (0..rng.random_range(1..9))
                .map(|_| {
                    count += 1;
                    let at = watermark + rng.random_range(-4..20);
                    (rng.random_range(0..12), rng.random_bool(0.95).then_some(at), count)
                })
                .collect();
            for part in rows.chunks(rng.random_range(1..12)) {
                first.on_batch(0, batch(part), &mut world.scope()).expect("taken");
            }
            if store == StateStoreKind::Disk && rng.random_bool(0.1) {
                first.spill(&mut world.store).expect("spilled");
            } else if rng.random_bool(0.1) {
                let mut fresh = make(time, None);
                restart(&mut first, &mut fresh, &mut world);
                first = fresh;
            }
            watermark += rng.random_range(0..8);
            first.on_watermark(watermark, &mut world.scope()).expect("left");
            if store == StateStoreKind::Memory && time != TimeDomain::Processing {
                assert!(rows_of(&world.sink.main).is_sorted_by(|a, b| a[1] <= b[1]), "seed {seed}: in time order");
            }
            steps.push((rows, watermark));
            match rng.random_range(0..8) {
                0 => {
                    let mut fresh = make(time, None);
                    restart(&mut first, &mut fresh, &mut world);
                    first = fresh;
                }
                1 if store == StateStoreKind::Disk => first.spill(&mut world.store).expect("spilled"),
                _ => {}
            }
            assert_eq!(left(&world), naive(&steps, time), "seed {seed}, {store:?}, {time:?}");
        }
    }
}

#[test]
fn rows_emitted_by_a_top_n_are_not_emitted_again() {
    for (store, time) in [StateStoreKind::Memory, StateStoreKind::Disk]
        .into_iter()
        .flat_map(|kind| [(kind, TimeDomain::Event { column: 1 }), (kind, TimeDomain::Processing)])
    {
        let mut world = OperatorTestEnv::new(store);
        let mut old = TopNOperator::new(&plan(None, None), &input(), &input().with_op(), 128).expect("a Top-N");
        old.restore(&mut world.store, &[]).expect("a fresh start");
        let rows: Vec<Row> = (0..9000).map(|key| (key, Some(1000 + key), key)).collect();
        old.on_batch(0, batch(&rows), &mut world.scope()).expect("ranked");
        let mut first = make(time, None);
        restart(&mut old, &mut first, &mut world);
        world.sink.main.clear();
        first.on_batch(0, batch(&[(8999, Some(2), 1), (9000, Some(3), 2)]), &mut world.scope()).expect("taken");
        first.on_watermark(i64::MAX - 1, &mut world.scope()).expect("left");
        assert_eq!(left(&world), [2], "{store:?}, {time:?}");
        // The output must still be correct after another checkpoint and restore.
        let mut fresh = make(time, None);
        restart(&mut first, &mut fresh, &mut world);
        fresh.on_batch(0, batch(&[(0, Some(i64::MAX - 1), 3)]), &mut world.scope()).expect("taken");
        fresh.on_watermark(i64::MAX, &mut world.scope()).expect("left");
        assert_eq!(left(&world), [2], "{store:?}, {time:?}");
    }
}

#[test]
fn buffered_row_outlives_the_ttl() {
    let (mut first, mut world) =
        (make(TimeDomain::Event { column: 1 }, Some(10)), OperatorTestEnv::new(StateStoreKind::Memory));
    first.on_batch(0, batch(&[(1, Some(5), 1)]), &mut world.scope()).expect("taken");
    first.on_clock(&mut world.at(100_000)).expect("on time");
    first.on_watermark(5, &mut world.scope()).expect("left");
    assert_eq!(left(&world), [1]);
    // An emitted key is forgotten after the TTL.
    first.on_clock(&mut world.at(200_000)).expect("on time");
    first.on_batch(0, batch(&[(1, Some(6), 2)]), &mut world.scope()).expect("taken");
    first.on_watermark(6, &mut world.scope()).expect("left");
    assert_eq!(left(&world), [1, 2]);
}
