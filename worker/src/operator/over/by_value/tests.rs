//! Tests that the materialized output equals a recomputation over all rows, for any inserts and retractions and across
//! restarts and spills.

use super::*;
use crate::operator::testing::{OperatorTestEnv, TestValue, restart, rows_of, sorted};
use crate::state::StateStoreKind;
use arrow_array::Int64Array;
use ef_proto::plan::{AggregateCall, AggregateFunction, FramedAggregate, OverCall, OverFrame, SortColumn};
use ef_proto::schema::{DataType, Field};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

/// A test row: its key, its value and a unique row number.
type Row = (i64, Option<i64>, i64);

fn input() -> Schema {
    Schema::new(["k", "v", "n"].map(|name| Field::new(name, DataType::Int64, true)).into())
}

fn batch(rows: &[(Row, RowKind)], retracting: bool) -> RecordBatch {
    let mut columns: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|((k, ..), _)| *k))),
        Arc::new(rows.iter().map(|((_, v, _), _)| *v).collect::<Int64Array>()),
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|((.., n), _)| *n))),
    ];
    if retracting {
        columns.push(Arc::new(Int8Array::from_iter_values(rows.iter().map(|(_, kind)| *kind as i8))));
    }
    let schema = if retracting { input().with_op() } else { input() };
    RecordBatch::try_new(schema.to_arrow(), columns).expect("rows")
}

/// The reference result: SUM over a RANGE frame and COUNT over a ROWS frame. `rows` are in arrival order.
fn naive(rows: &[Row]) -> Vec<Vec<TestValue>> {
    let line = |(at, (k, v, n)): (usize, &Row)| {
        let own = || rows.iter().enumerate().filter(|(_, row)| row.0 == *k);
        let up_to: Vec<i64> = own().filter(|(_, row)| row.1 <= *v).filter_map(|(_, row)| row.1).collect();
        let before = own().filter(|(other, row)| (row.1, *other) <= (*v, at)).count();
        let int = |value: Option<i64>| value.map_or(TestValue::Null, TestValue::Int);
        let sum = (!up_to.is_empty()).then(|| up_to.iter().sum());
        vec![TestValue::Int(*k), int(*v), TestValue::Int(*n), int(sum), TestValue::Int(before as i64)]
    };
    sorted(rows.iter().enumerate().map(line).collect())
}

/// Materializes a changelog.
fn folded(changes: Vec<Vec<TestValue>>) -> Vec<Vec<TestValue>> {
    let mut rows: Vec<Vec<TestValue>> = Vec::new();
    for mut row in changes {
        let Some(TestValue::Int(kind)) = row.pop() else { panic!("a change without its kind") };
        if RowKind::from_i8(kind as i8).is_some_and(RowKind::retracts) {
            let at = rows.iter().position(|known| *known == row).expect("what is taken back was there");
            rows.remove(at);
        } else {
            rows.push(row);
        }
    }
    sorted(rows)
}

#[test]
fn each_row_aggregates_the_rows_up_to_its_sort_position() {
    let call = |function, arg: Option<usize>, unit| {
        let ty = DataType::Int64;
        let aggregate =
            AggregateCall { function, own: None, arg, arg_ty: ty.clone(), filter: None, distinct: false, ty };
        OverCall::Framed(FramedAggregate { aggregate, frame: OverFrame { unit, preceding: None } })
    };
    for (seed, store) in (0..40).flat_map(|seed| [(seed, StateStoreKind::Memory), (seed, StateStoreKind::Disk)]) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let retracting = rng.random_bool(0.6);
        let plan = plan::TopN {
            normalizes: false,
            materializes: false,
            volatile: vec![],
            keys: vec![0],
            order: vec![SortColumn { column: 1, descending: false, nulls_first: true }],
            limit: u64::MAX,
            numbered: false,
            retracting,
            ttl_ms: None,
            window_end: None,
            zone: None,
            time: None,
            inserts: false,
            strict: false,
            replaces: false,
            calls: vec![
                call(AggregateFunction::Sum, Some(1), FrameUnit::Range),
                call(AggregateFunction::Count, None, FrameUnit::Rows),
            ],
        };
        let mut output = input();
        output.fields.extend(["sum", "count"].map(|name| Field::new(name, DataType::Int64, true)));
        let read = if retracting { input().with_op() } else { input() };
        let make = || NonTimeOverOperator::new(&plan, &read, &output.with_op(), 128).expect("an OVER window");
        let (mut over, mut world) = (make(), OperatorTestEnv::new(store));
        over.restore(&mut world.store, &[]).expect("a fresh start");
        let (mut all, mut number): (Vec<Row>, i64) = (Vec::new(), 0);
        for _ in 0..20 {
            let mut rows = Vec::new();
            for _ in 0..rng.random_range(1..12) {
                if retracting && !all.is_empty() && rng.random_bool(0.3) {
                    rows.push((all.remove(rng.random_range(0..all.len())), RowKind::Delete));
                    continue;
                }
                number += 1;
                let value = Some(rng.random_range(-5..5)).filter(|value| *value != 0);
                let row = (rng.random_range(0..3), value, number);
                all.push(row);
                rows.push((row, RowKind::Insert));
            }
            over.on_batch(0, batch(&rows, retracting), &mut world.scope()).expect("taken");
            match rng.random_range(0..6) {
                0 => {
                    let mut fresh = make();
                    restart(&mut over, &mut fresh, &mut world);
                    over = fresh;
                }
                1 if store == StateStoreKind::Disk => over.spill(&mut world.store).expect("spilled"),
                _ => {}
            }
            assert_eq!(folded(rows_of(&world.sink.main)), naive(&all), "seed {seed}, {store:?}");
        }
    }
}
