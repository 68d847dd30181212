//! Compares the regular join with a naive join: applying all output changes must give the join of both inputs' current
//! rows, for any arrival order and across restarts and spills.

use super::*;
use crate::operator::testing::{OperatorTestEnv, TestValue, restart, rows_of, sorted};
use crate::state::StateStoreKind;
use arrow_array::{ArrayRef, Int8Array, Int64Array};
use ef_proto::expr::{BinaryOp, Expr};
use ef_proto::schema::{DataType, RowKind};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

mod spilled;

const KINDS: [JoinKind; 6] =
    [JoinKind::Inner, JoinKind::Left, JoinKind::Right, JoinKind::Full, JoinKind::Semi, JoinKind::Anti];

fn input(retracting: bool) -> Schema {
    let schema = Schema::new(vec![Field::new("k", DataType::Int64, true), Field::new("v", DataType::Int64, true)]);
    if retracting { schema.with_op() } else { schema }
}

fn plan(kind: JoinKind, retracting: [bool; 2], filter: bool, matches_nulls: bool) -> plan::Join {
    let column = |at| Expr::column(at, DataType::Int64);
    plan::Join {
        kind,
        keys: vec![(0, 0)],
        matches_nulls,
        filter: filter.then(|| Expr::binary(BinaryOp::Lt, column(1), column(3), DataType::Boolean)),
        left_retracting: retracting[0],
        right_retracting: retracting[1],
        ttl_ms: None,
        right_ttl_ms: None,
        interval: None,
    }
}

fn make(plan: &plan::Join) -> RegularJoinOperator {
    let (left, right) = (input(plan.left_retracting), input(plan.right_retracting));
    let mut output = input(false);
    if !matches!(plan.kind, JoinKind::Semi | JoinKind::Anti) {
        output.fields.extend(input(false).fields);
    }
    let output = if plan.updates() { output.with_op() } else { output };
    RegularJoinOperator::new(plan, &left, &right, &output, 128).expect("a join")
}

type Pair = (Option<i64>, i64);

fn batch(rows: &[(Pair, bool)], retracting: bool) -> RecordBatch {
    let mut columns: Vec<ArrayRef> = vec![
        Arc::new(rows.iter().map(|((key, _), _)| *key).collect::<Int64Array>()),
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|((_, value), _)| *value))),
    ];
    if retracting {
        let kind = |retracts: bool| if retracts { RowKind::Delete } else { RowKind::Insert } as i8;
        columns.push(Arc::new(Int8Array::from_iter_values(rows.iter().map(|(_, retracts)| kind(*retracts)))));
    }
    RecordBatch::try_new(input(retracting).to_arrow(), columns).expect("rows")
}

/// A naive reference join of two tables.
fn naive(plan: &plan::Join, left: &[Pair], right: &[Pair]) -> Vec<Vec<TestValue>> {
    let matches = |l: &Pair, r: &Pair| {
        (plan.matches_nulls || l.0.is_some()) && l.0 == r.0 && (plan.filter.is_none() || l.1 < r.1)
    };
    let row = |pair: Option<&Pair>| match pair {
        Some((key, value)) => vec![key.map_or(TestValue::Null, TestValue::Int), TestValue::Int(*value)],
        None => vec![TestValue::Null, TestValue::Null],
    };
    let mut out = Vec::new();
    for l in left {
        let partners: Vec<&Pair> = right.iter().filter(|r| matches(l, r)).collect();
        match plan.kind {
            JoinKind::Semi => out.extend((!partners.is_empty()).then(|| row(Some(l)))),
            JoinKind::Anti => out.extend(partners.is_empty().then(|| row(Some(l)))),
            _ => {
                out.extend(partners.iter().map(|r| [row(Some(l)), row(Some(r))].concat()));
                let is_outer = matches!(plan.kind, JoinKind::Left | JoinKind::Full);
                out.extend((partners.is_empty() && is_outer).then(|| [row(Some(l)), row(None)].concat()));
            }
        }
    }
    if matches!(plan.kind, JoinKind::Right | JoinKind::Full) {
        let alone = right.iter().filter(|r| !left.iter().any(|l| matches(l, r)));
        out.extend(alone.map(|r| [row(None), row(Some(r))].concat()));
    }
    sorted(out)
}

/// Materializes a changelog, asserting that only existing rows are retracted.
fn left_over(batches: &[RecordBatch], updates: bool) -> Vec<Vec<TestValue>> {
    let mut rows: Vec<Vec<TestValue>> = Vec::new();
    for mut row in rows_of(batches) {
        let kind = if updates { row.pop() } else { Some(TestValue::Int(0)) };
        if kind == Some(TestValue::Int(RowKind::Insert as i64)) {
            rows.push(row);
        } else {
            let at = rows.iter().position(|other| *other == row).expect("it has left before");
            rows.swap_remove(at);
        }
    }
    sorted(rows)
}

fn run(seed: u64, store: StateStoreKind) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let retracting = [rng.random_bool(0.5), rng.random_bool(0.5)];
    let plan = plan(KINDS[rng.random_range(0..KINDS.len())], retracting, rng.random_bool(0.5), rng.random_bool(0.2));
    let (mut join, mut world) = (make(&plan), OperatorTestEnv::new(store));
    join.restore(&mut world.store, &[]).expect("a fresh start");
    let mut tables: [Vec<Pair>; 2] = Default::default();
    // Use few keys, so that one key has more rows than one store entry (segment) holds.
    let keys = if rng.random_bool(0.3) { 2 } else { 12 };
    // An input may end before the other one.
    let mut over = None;
    for step in 0..30 {
        if step == 15 && rng.random_bool(0.4) {
            over = Some(rng.random_range(0..2));
        }
        over.iter().for_each(|input| join.on_input_end(*input, 0));
        let input = over.map_or_else(|| rng.random_range(0..2), |input| 1 - input);
        let mut rows = Vec::new();
        for _ in 0..rng.random_range(1..40) {
            let table = &mut tables[input];
            if retracting[input] && !table.is_empty() && rng.random_bool(0.45) {
                rows.push((table.swap_remove(rng.random_range(0..table.len())), true));
            } else {
                let key = rng.random_range(0..keys);
                let row = (Some(key).filter(|key| *key > 0), rng.random_range(0..9));
                table.push(row);
                rows.push((row, false));
            }
        }
        join.set_memory_share([usize::MAX, 8_000, 0][seed as usize % 3]);
        // Until the other input has settled, batches are deferred.
        world.now_ms = if over.is_some() && step > 22 { STORE_AFTER_END_MS } else { 0 };
        join.on_batch(input, batch(&rows, retracting[input]), &mut world.scope()).expect("joined");
        match rng.random_range(0..8) {
            0 => {
                let mut fresh = make(&plan);
                restart(&mut join, &mut fresh, &mut world);
                join = fresh;
            }
            1 if store == StateStoreKind::Disk => join.spill(&mut world.store).expect("spilled"),
            _ => {}
        }
        let found = left_over(&world.sink.main, plan.updates());
        assert_eq!(found, naive(&plan, &tables[0], &tables[1]), "seed {seed}, {store:?}, {plan:?}");
    }
    if retracting == [true, true] && over.is_none() {
        // Retract all remaining rows; afterwards the join must have no state.
        for (input, table) in tables.iter_mut().enumerate() {
            let rows: Vec<(Pair, bool)> = table.drain(..).map(|row| (row, true)).collect();
            join.on_batch(input, batch(&rows, true), &mut world.scope()).expect("joined");
        }
        join.snapshot(&mut world.store).expect("written");
        assert!(join.keys.len() == 0 && world.store.map.is_empty(), "seed {seed}, {store:?}");
    }
}

#[test]
fn changelog_materializes_to_the_join_of_both_tables() {
    for seed in 0..crate::testing::count_seeds(100) {
        run(seed, StateStoreKind::Memory);
        run(seed, StateStoreKind::Disk);
    }
}

#[test]
fn rows_are_not_stored_after_the_other_input_has_ended() {
    for kind in KINDS {
        let plan = plan(kind, [false; 2], false, false);
        let (mut join, mut world) = (make(&plan), OperatorTestEnv::new(StateStoreKind::Memory));
        join.on_batch(1, batch(&[((Some(1), 1), false)], false), &mut world.scope()).expect("kept");
        join.on_input_end(1, 1_000);
        // A job stopped with drain may still resume, so this row must be stored to match the rows that arrive then.
        join.on_batch(0, batch(&[((Some(1), 2), false)], false), &mut world.at(2_000)).expect("joined");
        let rows: Vec<(Pair, bool)> = (0..5000).map(|row| ((Some(row % 1000), row), false)).collect();
        join.on_batch(0, batch(&rows, false), &mut world.at(1_000 + STORE_AFTER_END_MS)).expect("joined");
        join.snapshot(&mut world.store).expect("written");
        assert_eq!(world.store.map.len(), 2, "{kind:?}: a row of each input");
    }
}

#[test]
fn deferred_rows_are_matched_after_a_restart() {
    for store in [StateStoreKind::Memory, StateStoreKind::Disk] {
        let plan = plan(JoinKind::Left, [false; 2], false, false);
        let (mut join, mut world) = (make(&plan), OperatorTestEnv::new(store));
        join.restore(&mut world.store, &[]).expect("a fresh start");
        join.on_input_end(1, 0);
        for value in [1, 2] {
            let rows = [((Some(1), value), false), ((Some(2), value), false)];
            join.on_batch(0, batch(&rows, false), &mut world.scope()).expect("joined");
        }
        assert_eq!(join.deferred.len(), 2);
        let mut resumed = make(&plan);
        restart(&mut join, &mut resumed, &mut world);
        resumed
            .on_batch(1, batch(&[((Some(1), 7), false), ((Some(2), 8), false)], false), &mut world.scope())
            .expect("joined");
        let expected =
            [[1, 1, 1, 7], [1, 2, 1, 7], [2, 1, 2, 8], [2, 2, 2, 8]].map(|row| row.map(TestValue::Int).to_vec());
        assert_eq!(left_over(&world.sink.main, true), expected, "{store:?}");
    }
}

#[test]
fn rows_expire_in_memory_and_in_the_store() {
    for spills in [false, true] {
        let plan = plan::Join { ttl_ms: Some(10_000), ..plan(JoinKind::Inner, [false; 2], false, false) };
        let (mut join, mut world) = (make(&plan), OperatorTestEnv::new(StateStoreKind::Disk));
        join.restore(&mut world.store, &[]).expect("a fresh start");
        let rows = |value| batch(&[((Some(1), value), false)], false);
        join.on_batch(0, rows(1), &mut world.at(1_000)).expect("kept");
        join.on_batch(0, rows(2), &mut world.at(8_000)).expect("kept");
        if spills {
            join.spill(&mut world.store).expect("spilled");
        }
        join.on_batch(1, rows(3), &mut world.at(12_000)).expect("joined");
        assert_eq!(rows_of(&world.sink.main), [[1, 2, 1, 3].map(TestValue::Int)], "{spills}");
        for now_ms in (12_000..60_000).step_by(1000) {
            join.on_clock(&mut world.at(now_ms)).expect("swept");
        }
        join.snapshot(&mut world.store).expect("written");
        assert!(join.keys.len() == 0 && world.store.map.is_empty(), "{spills}");
    }
}

#[test]
fn each_input_has_its_own_time_to_live() {
    for spills in [false, true] {
        let plan = plan(JoinKind::Inner, [false; 2], false, false);
        let plan = plan::Join { ttl_ms: Some(10_000), right_ttl_ms: Some(0), ..plan };
        let (mut join, mut world) = (make(&plan), OperatorTestEnv::new(StateStoreKind::Disk));
        join.restore(&mut world.store, &[]).expect("a fresh start");
        let rows = |value| batch(&[((Some(1), value), false)], false);
        join.on_batch(0, rows(1), &mut world.at(1_000)).expect("kept");
        join.on_batch(1, rows(2), &mut world.at(2_000)).expect("joined");
        if spills {
            join.spill(&mut world.store).expect("spilled");
        }
        for now_ms in (3_000..60_000).step_by(1000) {
            join.on_clock(&mut world.at(now_ms)).expect("swept");
        }
        join.on_batch(1, rows(3), &mut world.at(60_000)).expect("alone");
        join.on_batch(0, rows(4), &mut world.at(61_000)).expect("joined");
        let expected = [[1, 1, 1, 2], [1, 4, 1, 2], [1, 4, 1, 3]].map(|row| row.map(TestValue::Int));
        assert_eq!(rows_of(&world.sink.main), expected, "{spills}");
    }
}
