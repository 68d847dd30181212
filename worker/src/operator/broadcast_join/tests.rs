//! Tests that each row is joined with the table's contents at its arrival, and that table changes take effect at a barrier.

use super::*;
use crate::operator::testing::{OperatorTestEnv, TestValue, rows_of, sorted};
use crate::state::StateStoreKind;
use arrow_array::{Int8Array, Int64Array};
use ef_proto::expr::{BinaryOp, Expr};
use ef_proto::schema::{DataType, Field};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

fn side() -> Schema {
    Schema::new(vec![Field::new("k", DataType::Int64, true), Field::new("v", DataType::Int64, true)])
}

/// Creates a broadcast join with a table of rules, on `rule.k = row.k` if `by_key`, and on `rule.v < row.v` if
/// `by_value`. The table's primary key is its first column.
fn make(by_key: bool, by_value: bool, outer: bool, writes: bool) -> BroadcastJoinOperator {
    let column = |at| Expr::column(at, DataType::Int64);
    let plan = plan::TemporalJoin {
        outer,
        keys: if by_key { vec![(0, 0)] } else { vec![] },
        left_time: 0,
        right_time: 0,
        filter: by_value.then(|| Expr::binary(BinaryOp::Lt, column(3), column(1), DataType::Boolean)),
        ttl_ms: None,
        shared: Some(vec![0]),
        copied: false,
    };
    let output = Schema::new(side().fields.into_iter().chain(side().fields).collect());
    BroadcastJoinOperator::new(&plan, &[0], &side(), &side().with_op(), &output, writes).expect("a join")
}

fn rows(rows: &[(Option<i64>, i64)]) -> RecordBatch {
    let columns: Vec<ArrayRef> = vec![
        Arc::new(rows.iter().map(|row| row.0).collect::<Int64Array>()),
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.1))),
    ];
    RecordBatch::try_new(side().to_arrow(), columns).expect("rows")
}

fn rules(rules: &[(i64, Option<i64>)]) -> RecordBatch {
    let kind = |rule: &(i64, Option<i64>)| if rule.1.is_some() { RowKind::UpdateAfter } else { RowKind::Delete } as i8;
    let columns: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from_iter_values(rules.iter().map(|rule| rule.0))),
        Arc::new(rules.iter().map(|rule| rule.1).collect::<Int64Array>()),
        Arc::new(Int8Array::from_iter_values(rules.iter().map(kind))),
    ];
    RecordBatch::try_new(side().with_op().to_arrow(), columns).expect("rules")
}

#[test]
fn rows_are_joined_with_all_matching_rules() {
    for seed in 0..100 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let (by_key, by_value, outer) = (rng.random_bool(0.5), rng.random_bool(0.5), rng.random_bool(0.5));
        let (mut join, mut world) = (make(by_key, by_value, outer, true), OperatorTestEnv::new(StateStoreKind::Memory));
        let (mut table, mut expected) = (BTreeMap::new(), Vec::new());
        for step in 0..12 {
            if rng.random_bool(0.5) {
                let changes: Vec<(i64, Option<i64>)> = (0..rng.random_range(1..4))
                    .map(|_| (rng.random_range(0..4), rng.random_bool(0.7).then(|| rng.random_range(0..10))))
                    .collect();
                join.on_batch(1, rules(&changes), &mut world.at(step)).expect("changed");
                for (key, value) in changes {
                    match value {
                        Some(value) => drop(table.insert(key, value)),
                        None => drop(table.remove(&key)),
                    }
                }
            }
            let batch: Vec<(Option<i64>, i64)> = (0..rng.random_range(0..5))
                .map(|_| (rng.random_bool(0.8).then(|| rng.random_range(0..4)), rng.random_range(0..10)))
                .collect();
            join.on_batch(0, rows(&batch), &mut world.at(step)).expect("joined");
            for (key, value) in batch {
                let fits = |rule: &(&i64, &i64)| (!by_key || key == Some(*rule.0)) && (!by_value || *rule.1 < value);
                let fitting: Vec<(&i64, &i64)> = table.iter().filter(fits).collect();
                let own = [key.map_or(TestValue::Null, TestValue::Int), TestValue::Int(value)];
                expected.extend(
                    fitting
                        .iter()
                        .map(|rule| [own.to_vec(), vec![TestValue::Int(*rule.0), TestValue::Int(*rule.1)]].concat()),
                );
                if fitting.is_empty() && outer {
                    expected.push([own.to_vec(), vec![TestValue::Null, TestValue::Null]].concat());
                }
            }
        }
        assert_eq!(sorted(rows_of(&world.sink.main)), sorted(expected), "seed {seed}");
    }
}

#[test]
fn changes_apply_at_the_next_barrier_and_survive_a_restart() {
    let mut world = OperatorTestEnv::new(StateStoreKind::Memory);
    let mut subtasks = [make(true, false, false, true), make(true, false, false, false)];
    let found = |join: &mut BroadcastJoinOperator, world: &mut OperatorTestEnv, now_ms: i64| {
        let before = rows_of(&world.sink.main).len();
        join.on_batch(0, rows(&[(Some(1), 0)]), &mut world.at(now_ms)).expect("joined");
        rows_of(&world.sink.main)[before..].iter().map(|row| row[3].clone()).collect::<Vec<TestValue>>()
    };
    for join in &mut subtasks {
        join.on_batch(1, rules(&[(1, Some(10))]), &mut world.at(0)).expect("the first rules");
        assert_eq!(found(join, &mut world, 1), [TestValue::Int(10)], "at once");
        join.snapshot(&mut world.store).expect("a barrier");
        join.on_batch(1, rules(&[(1, Some(20))]), &mut world.at(2)).expect("a change");
        assert_eq!(found(join, &mut world, 3), [TestValue::Int(10)], "not before the barrier");
    }
    let blobs: Vec<Vec<u8>> =
        subtasks.iter_mut().map(|join| join.snapshot(&mut world.store).expect("a barrier")).collect();
    for join in &mut subtasks {
        assert_eq!(found(join, &mut world, 4), [TestValue::Int(20)]);
        join.on_batch(1, rules(&[(1, None)]), &mut world.at(5)).expect("a change");
        join.on_clock(&mut world.at(5 + BARRIER_WAIT_MS_MAX)).expect("no barrier comes");
        assert_eq!(found(join, &mut world, 6 + BARRIER_WAIT_MS_MAX), []);
    }
    for writes in [true, false, false] {
        let mut join = make(true, false, false, writes);
        join.restore(&mut world.store, &blobs).expect("restored");
        assert_eq!(found(&mut join, &mut world, 0), [TestValue::Int(20)]);
    }
}

#[test]
fn oversized_table_is_refused_with_a_clear_error() {
    let (mut join, mut world) = (make(false, false, false, true), OperatorTestEnv::new(StateStoreKind::Memory));
    let many: Vec<(i64, Option<i64>)> = (0..100_000).map(|key| (key, Some(key))).collect();
    let error = join.on_batch(1, rules(&many), &mut world.at(0)).expect_err("refused").message;
    assert!(error.contains("8 MiB") && error.contains("small tables"), "{error}");
}

#[test]
fn all_rows_of_a_table_without_a_key_stay() {
    let make = || {
        let plan = plan::TemporalJoin { shared: Some(vec![]), ..make(true, false, false, true).plan };
        let output = Schema::new(side().fields.into_iter().chain(side().fields).collect());
        BroadcastJoinOperator::new(&plan, &[], &side(), &side().with_op(), &output, true).expect("a join")
    };
    let (mut join, mut world) = (make(), OperatorTestEnv::new(StateStoreKind::Memory));
    join.on_batch(1, rules(&[(1, Some(10)), (2, Some(5)), (1, Some(10))]), &mut world.scope()).expect("read");
    let blob = join.snapshot(&mut world.store).expect("a barrier");
    let mut join = make();
    join.restore(&mut world.store, &[blob]).expect("restored");
    join.on_batch(1, rules(&[(1, Some(7))]), &mut world.scope()).expect("read");
    join.on_batch(0, rows(&[(Some(1), 0)]), &mut world.scope()).expect("joined");
    let found: Vec<TestValue> = rows_of(&world.sink.main).into_iter().map(|row| row[3].clone()).collect();
    assert_eq!(found, [10, 10, 7].map(TestValue::Int));
}
