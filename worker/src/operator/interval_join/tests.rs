//! Compares the interval join with a naive join, for any arrival order and across restarts and spills. No output row
//! may be older than the downstream watermark.

mod large_keys;
mod many_keys;

use super::*;
use crate::operator::testing::{OperatorTestEnv, TestValue, restart, rows_of, sorted};
use crate::state::StateStoreKind;
use arrow_array::{Int64Array, TimestampMillisecondArray};
use ef_proto::expr::{BinaryOp, Expr};
use ef_proto::rpc::LateRow;
use ef_proto::schema::{DataType, Field, TimestampUnit};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

const KINDS: [JoinKind; 6] =
    [JoinKind::Inner, JoinKind::Left, JoinKind::Right, JoinKind::Full, JoinKind::Semi, JoinKind::Anti];

#[derive(Clone, Copy, Debug)]
struct Row {
    key: Option<i64>,
    time: Option<i64>,
    value: i64,
}

fn side() -> Schema {
    let (int, time) = (DataType::Int64, DataType::Timestamp(TimestampUnit::Milli));
    Schema::new(vec![Field::new("k", int.clone(), true), Field::new("t", time, true), Field::new("v", int, true)])
}

fn make(plan: &plan::Join) -> IntervalJoinOperator {
    let mut output = side();
    if !matches!(plan.kind, JoinKind::Semi | JoinKind::Anti) {
        output.fields.extend(side().fields);
    }
    let interval = plan.interval.expect("an interval");
    IntervalJoinOperator::new(plan, interval, (&side(), &side()), &output, 128).expect("a join")
}

fn plan(kind: JoinKind, least_ms: i64, most_ms: i64, filter: bool) -> plan::Join {
    let column = |at| Expr::column(at, DataType::Int64);
    plan::Join {
        kind,
        keys: vec![(0, 0)],
        matches_nulls: false,
        filter: filter.then(|| Expr::binary(BinaryOp::Lt, column(2), column(5), DataType::Boolean)),
        left_retracting: false,
        right_retracting: false,
        ttl_ms: None,
        right_ttl_ms: None,
        interval: Some(JoinInterval { left_time: 1, right_time: 1, least_ms, most_ms, awaits_horizon: false }),
    }
}

fn awaiting_horizon(plan: plan::Join, awaits_horizon: bool) -> plan::Join {
    plan::Join { interval: plan.interval.map(|interval| JoinInterval { awaits_horizon, ..interval }), ..plan }
}

fn batch(rows: &[Row]) -> RecordBatch {
    let columns: Vec<ArrayRef> = vec![
        Arc::new(rows.iter().map(|row| row.key).collect::<Int64Array>()),
        Arc::new(rows.iter().map(|row| row.time).collect::<TimestampMillisecondArray>()),
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.value))),
    ];
    RecordBatch::try_new(side().to_arrow(), columns).expect("rows")
}

fn naive(plan: &plan::Join, [left, right]: &[Vec<Row>; 2]) -> Vec<Vec<TestValue>> {
    let interval = plan.interval.expect("an interval");
    let meet = |l: &Row, r: &Row| {
        let (Some(a), Some(b)) = (l.time, r.time) else { return false };
        let is_near = (interval.least_ms..=interval.most_ms).contains(&(a - b));
        l.key.is_some() && l.key == r.key && is_near && (plan.filter.is_none() || l.value < r.value)
    };
    let value = |value: Option<i64>| value.map_or(TestValue::Null, TestValue::Int);
    let line = |row: &Row| vec![value(row.key), value(row.time), TestValue::Int(row.value)];
    let nulls = || vec![TestValue::Null; 3];
    let mut out = Vec::new();
    for l in left {
        let met = right.iter().filter(|r| meet(l, r)).count();
        match plan.kind {
            JoinKind::Semi if met > 0 => out.push(line(l)),
            JoinKind::Anti if met == 0 => out.push(line(l)),
            JoinKind::Left | JoinKind::Full if met == 0 => out.push([line(l), nulls()].concat()),
            JoinKind::Semi | JoinKind::Anti => {}
            _ => out.extend(right.iter().filter(|r| meet(l, r)).map(|r| [line(l), line(r)].concat())),
        }
    }
    if matches!(plan.kind, JoinKind::Right | JoinKind::Full) {
        let alone = right.iter().filter(|r| !left.iter().any(|l| meet(l, r)));
        out.extend(alone.map(|r| [nulls(), line(r)].concat()));
    }
    sorted(out)
}

#[test]
fn rows_match_within_the_interval() {
    for (seed, store) in (0..360).flat_map(|seed| [(seed, StateStoreKind::Memory), (seed, StateStoreKind::Disk)]) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let least = rng.random_range(-20..15);
        let plan = plan(KINDS[seed as usize % 6], least, least + rng.random_range(0..20), rng.random_bool(0.3));
        let plan = awaiting_horizon(plan, seed >= 240);
        let (mut join, mut world) = (make(&plan), OperatorTestEnv::new(store));
        join.restore(&mut world.store, &[]).expect("a fresh start");
        let (mut rows, mut watermark, mut known, mut seen) = ([Vec::new(), Vec::new()], 0, i64::MIN, 0);
        for _ in 0..40 {
            let row = |rng: &mut SmallRng| Row {
                key: rng.random_bool(0.95).then_some(rng.random_range(0..3)),
                time: rng.random_bool(0.97).then_some(watermark + rng.random_range(1..25)),
                value: rng.random_range(0..9),
            };
            let (input, some) =
                (rng.random_range(0..2), (0..rng.random_range(1..8)).map(|_| row(&mut rng)).collect::<Vec<_>>());
            join.on_batch(input, batch(&some), &mut world.scope()).expect("taken");
            rows[input].extend(some);
            let before = known;
            if rng.random_bool(0.5) {
                watermark += rng.random_range(0..12);
                join.on_watermark(watermark, &mut world.scope()).expect("left");
                known = watermark.saturating_sub_unsigned(join.time_status().watermark_delay_ms);
            }
            match rng.random_range(0..8) {
                0 => {
                    let mut fresh = make(&plan);
                    restart(&mut join, &mut fresh, &mut world);
                    // The checkpoint does not contain the watermark, so send it to the restored operator again.
                    fresh.on_watermark(watermark, &mut world.scope()).expect("nothing is due");
                    join = fresh;
                }
                1 if store == StateStoreKind::Disk => join.spill(&mut world.store).expect("spilled"),
                _ => {}
            }
            for row in rows_of(&world.sink.main[seen..]) {
                for time in [1, 4].iter().filter_map(|at| row.get(*at)) {
                    assert!(
                        !matches!(time, TestValue::Int(time) if *time <= before),
                        "{row:?} after {before}: {plan:?}"
                    );
                }
            }
            seen = world.sink.main.len();
        }
        join.on_watermark(i64::MAX, &mut world.scope()).expect("the end");
        assert_eq!(sorted(rows_of(&world.sink.main)), naive(&plan, &rows), "seed {seed}, {store:?}, {plan:?}");
        if store == StateStoreKind::Memory {
            world.store.map.clear();
        }
        join.snapshot(&mut world.store).expect("written");
        assert!(world.store.map.is_empty(), "seed {seed}, {store:?}: rows are left behind");
    }
}

/// Predictions at the times 0 to `count`, each with its own key or none, and a failure 5 ms after every third.
fn predictions_and_failures(count: i64) -> [Vec<Row>; 2] {
    let row = |at: i64, after: i64| Row { key: Some(at).filter(|at| at % 100 != 1), time: Some(at + after), value: at };
    [(0..count).rev().map(|at| row(at, 0)).collect(), (0..count).step_by(3).map(|at| row(at, 5)).collect()]
}

#[test]
fn labelled_rows_are_emitted_after_their_horizon_in_order_of_time() {
    const HORIZON: i64 = 50_000;
    for (kind, store, count) in [
        (JoinKind::Left, StateStoreKind::Disk, 2 * BATCH_ROWS as i64 + 500),
        (JoinKind::Left, StateStoreKind::Memory, BATCH_ROWS as i64 + 500),
        (JoinKind::Right, StateStoreKind::Memory, 300),
        (JoinKind::Inner, StateStoreKind::Disk, 300),
        (JoinKind::Semi, StateStoreKind::Memory, 300),
    ] {
        let (predicted, bounds) = if kind == JoinKind::Right { (1, (0, HORIZON)) } else { (0, (-HORIZON, 0)) };
        let plan = awaiting_horizon(plan(kind, bounds.0, bounds.1, false), true);
        let (mut old, mut join, mut world) = (make(&plan), make(&plan), OperatorTestEnv::new(store));
        old.restore(&mut world.store, &[]).expect("a fresh start");
        let [predictions, failures] = predictions_and_failures(count);
        let (early, late) = failures.split_at(failures.len() / 2);
        old.on_batch(1 - predicted, batch(early), &mut world.scope()).expect("taken");
        old.on_batch(predicted, batch(&predictions), &mut world.scope()).expect("taken");
        restart(&mut old, &mut join, &mut world);
        join.on_batch(1 - predicted, batch(late), &mut world.scope()).expect("taken");
        let is_outer = matches!(kind, JoinKind::Left | JoinKind::Right);
        for passed in [-1, 99, count] {
            join.on_watermark(HORIZON + passed, &mut world.scope()).expect("released");
            let times = rows_of(&world.sink.main).into_iter().map(|row| row[3 * predicted + 1].clone());
            let expected = (0..count.min(passed + 1)).filter(|at| is_outer || at % 3 == 0 && at % 100 != 1);
            assert!(times.eq(expected.map(TestValue::Int)), "{kind:?}, {store:?}, up to {passed}");
        }
    }
}

#[test]
fn state_is_restored_whether_or_not_the_earlier_run_held_its_matches() {
    for held_before in [false, true] {
        let plans =
            [held_before, !held_before].map(|held| awaiting_horizon(plan(JoinKind::Left, -500, 0, false), held));
        let ([mut old, mut join], mut world) =
            (plans.each_ref().map(make), OperatorTestEnv::new(StateStoreKind::Memory));
        let rows = predictions_and_failures(200);
        old.on_batch(0, batch(&rows[0]), &mut world.scope()).expect("taken");
        old.on_batch(1, batch(&rows[1][..30]), &mut world.scope()).expect("taken");
        restart(&mut old, &mut join, &mut world);
        join.on_batch(1, batch(&rows[1][30..]), &mut world.scope()).expect("taken");
        join.on_watermark(1000, &mut world.scope()).expect("released");
        assert_eq!(sorted(rows_of(&world.sink.main)), naive(&plans[0], &rows));
    }
}

#[test]
fn one_row_matches_more_rows_than_a_batch() {
    let plan = plan(JoinKind::Left, -10, 10, false);
    let (mut join, mut world) = (make(&plan), OperatorTestEnv::new(StateStoreKind::Memory));
    let row = |value| Row { key: Some(1), time: Some(100), value };
    let rows: Vec<Row> = (0..BATCH_ROWS as i64 * 2 + 5).map(row).collect();
    rows.chunks(BATCH_ROWS).for_each(|rows| join.on_batch(1, batch(rows), &mut world.scope()).expect("taken"));
    join.on_batch(0, batch(&[row(0), row(1)]), &mut world.scope()).expect("taken");
    assert_eq!(world.sink.main.iter().map(RecordBatch::num_rows).sum::<usize>(), rows.len() * 2);
    assert!(world.sink.main.iter().all(|batch| batch.num_rows() <= BATCH_ROWS));
}

#[test]
fn state_larger_than_memory_is_emitted_in_chunks() {
    let plan = plan(JoinKind::Anti, -10, 10, false);
    let (mut join, mut world) = (make(&plan), OperatorTestEnv::new(StateStoreKind::Disk));
    join.restore(&mut world.store, &[]).expect("a fresh start");
    let keys = BATCH_ROWS as i64 * 3 + 5;
    for first in (0..keys).step_by(BATCH_ROWS) {
        let some =
            (first..keys.min(first + BATCH_ROWS as i64)).map(|key| Row { key: Some(key), time: Some(100), value: 0 });
        join.on_batch(0, batch(&some.collect::<Vec<_>>()), &mut world.scope()).expect("taken");
        join.spill(&mut world.store).expect("spilled");
    }
    assert_eq!(
        join.state.next_due_slots(i64::MAX, &mut world.store).expect("read").map(|due| due.len()),
        Some(BATCH_ROWS)
    );
    join.on_watermark(i64::MAX, &mut world.scope()).expect("the end");
    assert_eq!(world.sink.main.iter().map(RecordBatch::num_rows).sum::<usize>() as i64, keys);
}

#[test]
fn late_row_still_matches_buffered_rows_and_is_counted() {
    let plan = plan(JoinKind::Inner, 0, 10, false);
    let (mut join, mut world) = (make(&plan), OperatorTestEnv::new(StateStoreKind::Memory));
    join.restore(&mut world.store, &[]).expect("a fresh start");
    let row = |time| batch(&[Row { key: Some(1), time: Some(time), value: time }]);
    join.on_batch(1, row(100), &mut world.scope()).expect("taken");
    join.on_watermark(105, &mut world.scope()).expect("it goes on");
    for (time, late) in [(106, 0), (105, 1), (90, 2)] {
        join.on_batch(0, row(time), &mut world.scope()).expect("taken");
        assert_eq!(join.time_status().untimely.late_rows, late, "{time}");
    }
    assert_eq!(rows_of(&world.sink.main).len(), 2, "the row at 100 is there until 110");
    assert_eq!(join.time_status().untimely.first_late, Some(LateRow { window_end_ms: 105, event_time_ms: 105 }));
}
