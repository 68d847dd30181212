//! Tests that each row is emitted once with the naively computed result, for any arrival order and across restarts and spills.

mod large_keys;

use super::*;
use crate::operator::testing::{OperatorTestEnv, TestValue, restart, rows_of, sorted};
use crate::state::StateStoreKind;
use arrow_array::{Float64Array, Int64Array, TimestampMillisecondArray};
use ef_proto::plan::{AggregateCall, AggregateFunction, FrameUnit, FramedAggregate, LagCall, OverCall, OverFrame};
use ef_proto::schema::{DataType, Field, TimestampUnit};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

fn input() -> Schema {
    Schema::new(vec![
        Field::new("k", DataType::Int64, true),
        Field::new("t", DataType::Timestamp(TimestampUnit::Milli), true),
        Field::new("v", DataType::Int64, true),
    ])
}

fn framed_by(time: TimeDomain, calls: Vec<OverCall>) -> plan::Over {
    plan::Over { keys: vec![0], time, calls, ttl_ms: None, ties: vec![], sorts: false }
}

fn make(plan: &plan::Over) -> OverWindowOperator {
    let mut output = input();
    output.fields.extend(plan.calls.iter().map(|_| Field::new("call", DataType::Int64, true)));
    OverWindowOperator::new(plan, &input(), &output, 128).expect("an OVER window")
}

#[derive(Clone, Copy, Debug)]
struct Row {
    key: i64,
    time: i64,
    value: Option<i64>,
    /// The row's position in arrival order. The next field is how many rows had arrived when it was emitted.
    number: usize,
    left: Option<usize>,
}

impl Row {
    fn new(key: i64, time: i64, value: Option<i64>) -> Row {
        Row { key, time, value, number: 0, left: None }
    }
}

fn batch(rows: &[Row]) -> RecordBatch {
    let columns: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.key))),
        Arc::new(TimestampMillisecondArray::from_iter_values(rows.iter().map(|row| row.time))),
        Arc::new(rows.iter().map(|row| row.value).collect::<Int64Array>()),
    ];
    RecordBatch::try_new(input().to_arrow(), columns).expect("rows")
}

/// The reference result: the emitted rows with their aggregates, computed from all rows in time order.
fn naive(plan: &plan::Over, rows: &[Row]) -> Vec<Vec<TestValue>> {
    let value = |value: Option<i64>| value.map_or(TestValue::Null, TestValue::Int);
    let mut out = Vec::new();
    for (at, row) in rows.iter().enumerate() {
        let Some(there) = row.left else { continue };
        let own: Vec<(usize, &Row)> = rows.iter().enumerate().filter(|(_, other)| other.key == row.key).collect();
        let place = own.iter().position(|(other, _)| *other == at).expect("it is there");
        let mut line = vec![TestValue::Int(row.key), TestValue::Int(row.time), value(row.value)];
        for call in &plan.calls {
            line.push(match call {
                OverCall::Lag(LagCall { offset, default, .. }) => match place.checked_sub(*offset as usize) {
                    Some(before) => value(own[before].1.value),
                    None => default.map_or(TestValue::Null, |_| TestValue::Int(row.key)),
                },
                OverCall::Framed(FramedAggregate { aggregate, frame }) => {
                    // Rows with the same time that arrived after this row was emitted are not part of its result.
                    let within = |(place_of, other): (usize, &(usize, &Row))| match (frame.unit, frame.preceding) {
                        (FrameUnit::Range, _) if other.1.time == row.time => other.1.number < there,
                        (FrameUnit::Rows, None) => place_of <= place,
                        (FrameUnit::Rows, Some(rows)) => place_of <= place && place_of + rows as usize >= place,
                        (FrameUnit::Range, None) => other.1.time <= row.time,
                        (FrameUnit::Range, Some(ms)) => {
                            other.1.time <= row.time && other.1.time + ms as i64 >= row.time
                        }
                    };
                    let values = own.iter().enumerate().filter(|(at, other)| within((*at, other)));
                    let values: Vec<i64> = values.filter_map(|(_, (_, other))| other.value).collect();
                    match aggregate.function {
                        AggregateFunction::Count => TestValue::Int(values.len() as i64),
                        AggregateFunction::Max => value(values.into_iter().max()),
                        _ => value((!values.is_empty()).then(|| values.iter().sum())),
                    }
                }
            });
        }
        out.push(line);
    }
    sorted(out)
}

#[test]
fn each_row_is_emitted_once_with_aggregates_of_preceding_rows() {
    for (seed, store) in (0..60).flat_map(|seed| [(seed, StateStoreKind::Memory), (seed, StateStoreKind::Disk)]) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut calls = Vec::new();
        for _ in 0..rng.random_range(1..5) {
            let unit = if rng.random_bool(0.5) { FrameUnit::Rows } else { FrameUnit::Range };
            let frame = OverFrame { unit, preceding: rng.random_bool(0.7).then_some(rng.random_range(0..6)) };
            let function =
                [AggregateFunction::Count, AggregateFunction::Sum, AggregateFunction::Max][rng.random_range(0..3)];
            let (arg, arg_ty, ty) = (Some(2), DataType::Int64, DataType::Int64);
            let aggregate = AggregateCall { function, own: None, arg, arg_ty, filter: None, distinct: false, ty };
            let lag = LagCall { column: 2, offset: rng.random_range(0..4), default: rng.random_bool(0.5).then_some(0) };
            let is_lag = rng.random_bool(0.3);
            calls.push(if is_lag {
                OverCall::Lag(lag)
            } else {
                OverCall::Framed(FramedAggregate { aggregate, frame })
            });
        }
        let plan = framed_by(TimeDomain::Event { column: 1 }, calls);
        let (mut over, mut world) = (make(&plan), OperatorTestEnv::new(store));
        over.restore(&mut world.store, &[]).expect("a fresh start");
        let (mut all, mut watermark): (Vec<Row>, i64) = (Vec::new(), 0);
        for _ in 0..25 {
            let row = |rng: &mut SmallRng, number: usize| Row {
                number,
                ..Row::new(
                    rng.random_range(0..4),
                    watermark + rng.random_range(1..12),
                    Some(rng.random_range(-9..9)).filter(|value| *value != 0),
                )
            };
            let there = all.len() + rng.random_range(1..12);
            let rows: Vec<Row> = (all.len()..there).map(|number| row(&mut rng, number)).collect();
            over.on_batch(0, batch(&rows), &mut world.scope()).expect("taken");
            all.extend(&rows);
            all.sort_by_key(|row| row.time);
            let mut leave = |until: i64| {
                let leaving = all.iter_mut().filter(|row| row.time <= until && row.left.is_none());
                leaving.for_each(|row| row.left = Some(there));
            };
            if rng.random_bool(0.6) {
                watermark += rng.random_range(0..10);
                over.on_watermark(watermark, &mut world.scope()).expect("left");
                leave(watermark);
            }
            if rng.random_bool(0.3) {
                over.on_input_caught_up(watermark + 1, &mut world.scope()).expect("left");
                leave(watermark + 1);
            }
            match rng.random_range(0..8) {
                0 => {
                    let mut fresh = make(&plan);
                    restart(&mut over, &mut fresh, &mut world);
                    over = fresh;
                }
                1 if store == StateStoreKind::Disk => over.spill(&mut world.store).expect("spilled"),
                _ => {}
            }
            let found = sorted(rows_of(&world.sink.main));
            assert_eq!(found, naive(&plan, &all), "seed {seed}, {store:?}, {plan:?}");
        }
        assert_eq!(over.time_status().untimely.late_rows, 0);
        over.on_batch(0, batch(&[Row::new(1, watermark, None)]), &mut world.scope()).expect("late");
        // A row is late by the watermark, or because newer rows of its key were emitted.
        let is_newer = |row: &Row| row.key == 1 && row.left.is_some() && row.time > watermark;
        let is_late = !over.has_only_bounded_frames || all.iter().any(is_newer);
        assert_eq!(over.time_status().untimely.late_rows, u64::from(is_late), "seed {seed}, {plan:?}");
    }
}

#[test]
fn processing_time_rows_are_emitted_on_arrival() {
    let aggregate = AggregateCall {
        own: None,
        function: AggregateFunction::Count,
        arg: None,
        arg_ty: DataType::Null,
        filter: None,
        distinct: false,
        ty: DataType::Int64,
    };
    for unit in [FrameUnit::Rows, FrameUnit::Range] {
        let frame = OverFrame { unit, preceding: None };
        let calls = vec![OverCall::Framed(FramedAggregate { aggregate: aggregate.clone(), frame })];
        let plan = framed_by(TimeDomain::Processing, calls);
        let (mut over, mut world) = (make(&plan), OperatorTestEnv::new(StateStoreKind::Disk));
        over.restore(&mut world.store, &[]).expect("a fresh start");
        let row = Row::new(1, 5, None);
        for _ in 0..2 {
            over.on_batch(0, batch(&[row, row]), &mut world.scope()).expect("left");
            over.spill(&mut world.store).expect("spilled");
        }
        let numbers: Vec<TestValue> = rows_of(&world.sink.main).into_iter().filter_map(|mut row| row.pop()).collect();
        assert_eq!(numbers, [1, 2, 3, 4].map(TestValue::Int), "{unit:?}");
    }
}

#[test]
fn buffered_row_outlives_its_keys_ttl() {
    let lag = LagCall { column: 2, offset: 1, default: None };
    let time = TimeDomain::Event { column: 1 };
    let plan = plan::Over { ttl_ms: Some(1_000), ..framed_by(time, vec![OverCall::Lag(lag)]) };
    for store in [StateStoreKind::Memory, StateStoreKind::Disk] {
        let (mut over, mut world) = (make(&plan), OperatorTestEnv::new(store));
        over.restore(&mut world.store, &[]).expect("a fresh start");
        over.on_batch(0, batch(&[Row::new(1, 5, Some(7))]), &mut world.scope()).expect("taken");
        if store == StateStoreKind::Disk {
            over.spill(&mut world.store).expect("spilled");
        }
        for _ in 0..5 {
            world.now_ms += 60_000;
            over.on_clock(&mut world.scope()).expect("swept");
        }
        let mut fresh = make(&plan);
        restart(&mut over, &mut fresh, &mut world);
        fresh.on_watermark(10, &mut world.scope()).expect("left");
        assert_eq!(rows_of(&world.sink.main).len(), 1, "{store:?}");
    }
}

fn framed(function: AggregateFunction, ty: DataType, unit: FrameUnit, preceding: u64) -> OverCall {
    let aggregate =
        AggregateCall { function, own: None, arg: Some(2), arg_ty: ty.clone(), filter: None, distinct: false, ty };
    OverCall::Framed(FramedAggregate { aggregate, frame: OverFrame { unit, preceding: Some(preceding) } })
}

#[test]
fn key_is_removed_when_no_frame_reaches_back_to_it() {
    let sum = framed(AggregateFunction::Sum, DataType::Int64, FrameUnit::Range, 100);
    for (calls, stays) in [(vec![], 0), (vec![sum], 1_000)] {
        let plan = framed_by(TimeDomain::Event { column: 1 }, calls);
        for store in [StateStoreKind::Memory, StateStoreKind::Disk] {
            let (mut over, mut world) = (make(&plan), OperatorTestEnv::new(store));
            over.restore(&mut world.store, &[]).expect("a fresh start");
            // Each key has one row, and ten thousand rows arrive per second.
            for second in 0..30 {
                let rows: Vec<Row> =
                    (0..1_000).map(|n| Row::new(second * 1_000 + n, second * 1_000 + n, None)).collect();
                over.on_batch(0, batch(&rows), &mut world.scope()).expect("taken");
                over.on_watermark(second * 1_000 + 999, &mut world.scope()).expect("left");
                let what = format!("second {second} of {store:?}, {:?}", over.state.values.retention);
                let keys = over.state_summary().map_or(0, |all| all.keys as usize);
                assert!(keys <= stays, "{what}: {keys} keys in memory");
                match second {
                    // Spill all live state to the store and read it back.
                    9 if store == StateStoreKind::Disk => over.spill(&mut world.store).expect("spilled"),
                    19 => {
                        let mut fresh = make(&plan);
                        restart(&mut over, &mut fresh, &mut world);
                        over = fresh;
                    }
                    _ => {}
                }
                if store == StateStoreKind::Memory {
                    world.store.map.clear();
                }
                over.snapshot(&mut world.store).expect("a checkpoint");
                world.now_ms += 600_000;
                over.on_clock(&mut world.scope()).expect("swept");
                assert!(world.store.map.len() <= stays, "{what}: {} keys are kept", world.store.map.len());
            }
            assert_eq!(rows_of(&world.sink.main).len(), 30_000);
        }
    }
}

#[test]
fn sums_have_the_same_last_digits_with_and_without_restarts() {
    let float = |name: &str| Field::new(name, DataType::Float64, true);
    let mut input = input();
    input.fields[2] = float("v");
    let calls = vec![
        framed(AggregateFunction::Sum, DataType::Float64, FrameUnit::Rows, 3),
        // FIRST_VALUE is included because its accumulator stores each of its values.
        framed(AggregateFunction::FirstValue, DataType::Float64, FrameUnit::Rows, 3),
        framed(AggregateFunction::Avg, DataType::Float64, FrameUnit::Range, 20),
        framed(AggregateFunction::Max, DataType::Float64, FrameUnit::Range, 20),
        framed(AggregateFunction::StddevPop, DataType::Float64, FrameUnit::Range, 9),
        framed(AggregateFunction::Count, DataType::Int64, FrameUnit::Range, 9),
    ];
    let mut output = input.clone();
    output.fields.extend((0..5).map(|_| float("call")));
    output.fields.push(Field::new("count", DataType::Int64, true));
    let plan = framed_by(TimeDomain::Event { column: 1 }, calls);
    let make = || OverWindowOperator::new(&plan, &input, &output, 128).expect("an OVER window");
    for store in [StateStoreKind::Memory, StateStoreKind::Disk] {
        let run = |restarts: bool| {
            let (mut over, mut world) = (make(), OperatorTestEnv::new(store));
            over.restore(&mut world.store, &[]).expect("a fresh start");
            let mut rng = SmallRng::seed_from_u64(7);
            for step in 0..300 {
                let columns: Vec<ArrayRef> = vec![
                    Arc::new(Int64Array::from_iter_values((0..3).map(|_| rng.random_range(0..4)))),
                    Arc::new(TimestampMillisecondArray::from_iter_values([0, 1, 2].map(|more| step * 3 + more))),
                    Arc::new(Float64Array::from_iter_values((0..3).map(|_| rng.random_range(-1e9..1e9) / 3e7))),
                ];
                let batch = RecordBatch::try_new(input.to_arrow(), columns).expect("rows");
                over.on_batch(0, batch, &mut world.scope()).expect("taken");
                over.on_watermark(step * 3 + 1, &mut world.scope()).expect("left");
                if restarts && step % 7 == 0 {
                    let mut fresh = make();
                    restart(&mut over, &mut fresh, &mut world);
                    over = fresh;
                }
                if restarts && step % 11 == 0 && store == StateStoreKind::Disk {
                    over.spill(&mut world.store).expect("spilled");
                }
            }
            rows_of(&world.sink.main)
        };
        // Floating-point results must be bit-identical in both runs.
        assert_eq!(run(true), run(false), "{store:?}");
    }
}

#[test]
fn rows_with_equal_time_are_ordered_by_other_columns() {
    let ties = vec![plan::SortColumn { column: 2, descending: true, nulls_first: false }];
    let plan = plan::Over { keys: vec![], ties, sorts: true, ..framed_by(TimeDomain::Event { column: 1 }, vec![]) };
    let (mut over, mut world) = (make(&plan), OperatorTestEnv::new(StateStoreKind::Memory));
    let rows = [(5, Some(1)), (3, None), (5, Some(4)), (3, Some(2)), (5, None), (3, Some(7))];
    let rows = rows.map(|(time, value)| Row::new(time, time, value));
    over.on_batch(0, batch(&rows), &mut world.scope()).expect("taken");
    over.on_watermark(9, &mut world.scope()).expect("left");
    let values: Vec<TestValue> = rows_of(&world.sink.main).into_iter().filter_map(|mut row| row.pop()).collect();
    assert_eq!(
        values,
        [TestValue::Int(7), TestValue::Int(2), TestValue::Null, TestValue::Int(4), TestValue::Int(1), TestValue::Null]
    );
    // The next two rows are behind the watermark, but the first is not late: no newer row has been emitted, so the
    // output stays in time order.
    let mut fresh = make(&plan);
    restart(&mut over, &mut fresh, &mut world);
    let rows = [(7, Some(8)), (4, Some(9))].map(|(time, value)| Row::new(time, time, value));
    fresh.on_batch(0, batch(&rows), &mut world.scope()).expect("taken");
    fresh.on_watermark(10, &mut world.scope()).expect("left");
    assert_eq!((rows_of(&world.sink.main).len(), fresh.time_status().untimely.late_rows), (7, 1));
}

#[test]
fn sorting_emits_each_keys_rows_by_time_and_arrival() {
    for (seed, store) in (0..40).flat_map(|seed| [(seed, StateStoreKind::Memory), (seed, StateStoreKind::Disk)]) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let plan = plan::Over { sorts: seed % 2 == 0, ..framed_by(TimeDomain::Event { column: 1 }, vec![]) };
        let (mut over, mut world) = (make(&plan), OperatorTestEnv::new(store));
        over.restore(&mut world.store, &[]).expect("a fresh start");
        let (mut all, mut watermark) = (Vec::<Row>::new(), 0);
        for _ in 0..40 {
            let from = all.len();
            for number in from..from + rng.random_range(1..10) {
                all.push(Row::new(rng.random_range(0..3), watermark + rng.random_range(1..9), Some(number as i64)));
            }
            over.on_batch(0, batch(&all[from..]), &mut world.scope()).expect("taken");
            match rng.random_range(0..8) {
                0 => {
                    let mut fresh = make(&plan);
                    restart(&mut over, &mut fresh, &mut world);
                    over = fresh;
                }
                1 if store == StateStoreKind::Disk => over.spill(&mut world.store).expect("spilled"),
                2 => continue,
                _ => {}
            }
            watermark += rng.random_range(0..7);
            over.on_watermark(watermark, &mut world.scope()).expect("emitted");
            let mut due: Vec<Row> = all.iter().copied().filter(|row| row.time <= watermark).collect();
            due.sort_by_key(|row| (row.key, row.time));
            let mut found = rows_of(&world.sink.main);
            assert!(found.is_sorted_by(|a, b| a[1] <= b[1]), "seed {seed}, {store:?}");
            found.sort_by(|a, b| a[0].partial_cmp(&b[0]).expect("integers"));
            assert_eq!(found, rows_of(&[batch(&due)]), "seed {seed}, {store:?}");
        }
    }
}
