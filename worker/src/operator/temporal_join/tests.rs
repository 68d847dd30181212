//! Tests that each row is joined with the version valid at its time, for any arrival order and across restarts and spills.

use super::*;
use crate::operator::testing::{OperatorTestEnv, TestValue, restart, rows_of, sorted};
use crate::state::StateStoreKind;
use arrow_array::{Int8Array, Int64Array, TimestampMillisecondArray};
use ef_proto::expr::{BinaryOp, Expr};
use ef_proto::schema::{DataType, Field, TimestampUnit};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

fn side() -> Schema {
    let time = DataType::Timestamp(TimestampUnit::Milli);
    let int = DataType::Int64;
    Schema::new(vec![Field::new("k", int.clone(), true), Field::new("t", time, true), Field::new("v", int, true)])
}

fn make(plan: &plan::TemporalJoin) -> TemporalJoinOperator {
    let output = Schema::new(side().fields.into_iter().chain(side().fields).collect());
    TemporalJoinOperator::new(plan, &side(), &side().with_op(), &output, 128).expect("a join")
}

#[derive(Clone, Copy, Debug)]
struct Row {
    key: Option<i64>,
    time: i64,
    value: i64,
    deletes: bool,
}

fn batch(rows: &[Row], right: bool) -> RecordBatch {
    let mut columns: Vec<ArrayRef> = vec![
        Arc::new(rows.iter().map(|row| row.key).collect::<Int64Array>()),
        Arc::new(TimestampMillisecondArray::from_iter_values(rows.iter().map(|row| row.time))),
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.value))),
    ];
    let kind = |row: &Row| if row.deletes { RowKind::Delete } else { RowKind::UpdateAfter } as i8;
    if right {
        columns.push(Arc::new(Int8Array::from_iter_values(rows.iter().map(kind))));
    }
    let schema = if right { side().with_op() } else { side() };
    RecordBatch::try_new(schema.to_arrow(), columns).expect("rows")
}

fn naive(plan: &plan::TemporalJoin, left: &[Row], right: &[Row], watermark: i64) -> Vec<Vec<TestValue>> {
    let line = |row: &Row| {
        [row.key.map_or(TestValue::Null, TestValue::Int), TestValue::Int(row.time), TestValue::Int(row.value)]
    };
    let mut out = Vec::new();
    for row in left.iter().filter(|row| row.time <= watermark || row.key.is_none()) {
        let mut version = None;
        for other in right.iter().filter(|other| other.key == row.key && row.key.is_some() && other.time <= row.time) {
            // Among versions with equal times, the last one wins.
            if version.is_none_or(|known: &Row| known.time <= other.time) {
                version = Some(other);
            }
        }
        let version =
            version.filter(|version| !version.deletes && (plan.filter.is_none() || version.value < row.value));
        match version {
            Some(version) => out.push([line(row), line(version)].concat()),
            None if plan.outer => out.push([line(row), [TestValue::Null, TestValue::Null, TestValue::Null]].concat()),
            None => {}
        }
    }
    sorted(out)
}

#[test]
fn each_row_gets_the_version_of_its_time() {
    for (seed, store) in (0..80).flat_map(|seed| [(seed, StateStoreKind::Memory), (seed, StateStoreKind::Disk)]) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let column = |at| Expr::column(at, DataType::Int64);
        let filter = Expr::binary(BinaryOp::Lt, column(5), column(2), DataType::Boolean);
        let plan = plan::TemporalJoin {
            outer: rng.random_bool(0.5),
            keys: vec![(0, 0)],
            left_time: 1,
            right_time: 1,
            filter: rng.random_bool(0.4).then_some(filter),
            ttl_ms: None,
            shared: None,
            copied: false,
        };
        let (mut join, mut world) = (make(&plan), OperatorTestEnv::new(store));
        join.restore(&mut world.store, &[]).expect("a fresh start");
        let (mut rows, mut watermark) = ([Vec::new(), Vec::new()], 0);
        for _ in 0..30 {
            let input = rng.random_range(0..2);
            let row = |rng: &mut SmallRng| Row {
                key: (input == 1 || rng.random_bool(0.95)).then_some(rng.random_range(0..4)),
                time: watermark + rng.random_range(1..15),
                value: rng.random_range(0..9),
                deletes: input == 1 && rng.random_bool(0.2),
            };
            let some: Vec<Row> = (0..rng.random_range(1..8)).map(|_| row(&mut rng)).collect();
            join.on_batch(input, batch(&some, input == 1), &mut world.scope()).expect("taken");
            rows[input].extend(some);
            if rng.random_bool(0.5) {
                watermark += rng.random_range(0..12);
                join.on_watermark(watermark, &mut world.scope()).expect("left");
            }
            match rng.random_range(0..8) {
                0 => {
                    let mut fresh = make(&plan);
                    restart(&mut join, &mut fresh, &mut world);
                    join = fresh;
                }
                1 if store == StateStoreKind::Disk => join.spill(&mut world.store).expect("spilled"),
                _ => {}
            }
            let found = sorted(rows_of(&world.sink.main));
            let expected = naive(&plan, &rows[0], &rows[1], watermark);
            assert_eq!(found, expected, "seed {seed}, {store:?}, {plan:?}");
        }
    }
}

#[test]
fn deletion_without_a_time_removes_the_newest_version() {
    let plan = plan::TemporalJoin {
        outer: true,
        keys: vec![(0, 0)],
        left_time: 1,
        right_time: 1,
        filter: None,
        ttl_ms: None,
        shared: None,
        copied: false,
    };
    let (mut join, mut world) = (make(&plan), OperatorTestEnv::new(StateStoreKind::Memory));
    join.restore(&mut world.store, &[]).expect("a fresh start");
    let row = |key, time| Row { key: Some(key), time, value: time, deletes: false };
    join.on_batch(1, batch(&[row(1, 10), row(1, 20), row(2, 10)], true), &mut world.scope()).expect("taken");
    let mut schema = side();
    schema.fields[1].nullable = true;
    let gone: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from(vec![1, 3])),
        Arc::new(TimestampMillisecondArray::from(vec![None, None])),
        Arc::new(Int64Array::from(vec![None, None])),
        Arc::new(Int8Array::from(vec![RowKind::Delete as i8; 2])),
    ];
    let gone = RecordBatch::try_new(schema.with_op().to_arrow(), gone).expect("rows");
    join.on_batch(1, gone, &mut world.scope()).expect("taken");
    join.on_batch(0, batch(&[row(1, 15), row(1, 25), row(2, 25), row(3, 25)], false), &mut world.scope())
        .expect("taken");
    join.on_watermark(100, &mut world.scope()).expect("left");
    let found =
        sorted(rows_of(&world.sink.main).into_iter().map(|row| [row[0].clone(), row[5].clone()].to_vec()).collect());
    let expected = [(1, TestValue::Int(10)), (1, TestValue::Null), (2, TestValue::Int(10)), (3, TestValue::Null)];
    assert_eq!(found, sorted(expected.map(|(key, version)| vec![TestValue::Int(key), version]).to_vec()));
    assert_eq!(join.time_status().untimely.null_time_rows, 0);
}

#[test]
fn versions_that_no_row_needs_any_more_are_forgotten() {
    let plan = plan::TemporalJoin {
        outer: false,
        keys: vec![(0, 0)],
        left_time: 1,
        right_time: 1,
        filter: None,
        ttl_ms: None,
        shared: None,
        copied: false,
    };
    for store in [StateStoreKind::Memory, StateStoreKind::Disk] {
        let (mut join, mut world) = (make(&plan), OperatorTestEnv::new(store));
        join.restore(&mut world.store, &[]).expect("a fresh start");
        let row = |time| Row { key: Some(1), time, value: time, deletes: time == 1000 };
        let rows: Vec<Row> = (1..=1000).map(row).collect();
        join.on_batch(1, batch(&rows, true), &mut world.scope()).expect("taken");
        if store == StateStoreKind::Disk {
            join.spill(&mut world.store).expect("spilled");
        }
        join.on_watermark(999, &mut world.scope()).expect("pruned");
        join.snapshot(&mut world.store).expect("written");
        let size: usize = world.store.map.values().map(Vec::len).sum();
        assert!(size < 200, "{size} bytes for two versions");
        join.on_watermark(1000, &mut world.scope()).expect("pruned");
        if store == StateStoreKind::Memory {
            world.store.map.clear();
        }
        join.snapshot(&mut world.store).expect("written");
        assert!(world.store.map.is_empty(), "{:?}", store);
    }
}

#[test]
fn newest_row_is_emitted_once_event_time_settles_and_its_peers_are_not_late() {
    let plan = plan::TemporalJoin {
        outer: true,
        keys: vec![(0, 0)],
        left_time: 1,
        right_time: 1,
        filter: None,
        ttl_ms: None,
        shared: None,
        copied: false,
    };
    let (mut join, mut world) = (make(&plan), OperatorTestEnv::new(StateStoreKind::Memory));
    join.restore(&mut world.store, &[]).expect("a fresh start");
    let row = |time, value| Row { key: Some(1), time, value, deletes: false };
    let mut versions = Vec::new();
    for version in [None, Some(5), Some(6)] {
        if let Some(value) = version {
            join.on_batch(1, batch(&[row(10, value)], true), &mut world.scope()).expect("taken");
        }
        join.on_batch(0, batch(&[row(10, 0)], false), &mut world.scope()).expect("taken");
        join.on_watermark(9, &mut world.scope()).expect("nothing is due");
        assert_eq!(rows_of(&world.sink.main).len(), versions.len(), "a version of its time may follow at once");
        join.on_input_caught_up(10, &mut world.scope()).expect("left");
        versions.push(version.map_or(TestValue::Null, TestValue::Int));
        let found: Vec<TestValue> = rows_of(&world.sink.main).into_iter().filter_map(|mut row| row.pop()).collect();
        assert_eq!(found, versions);
    }
}
