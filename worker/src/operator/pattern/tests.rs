//! Compares matches with a naive recomputation for random patterns, across restarts and spills, and tests restoring
//! older state formats.

mod parking;
mod plain;
mod version_1;

use super::*;
use crate::operator::testing::{OperatorTestEnv, TestValue, restart, rows_of};
use crate::state::StateStoreKind;
use arrow_array::{Int64Array, TimestampMillisecondArray};
use ef_proto::expr::{BinaryOp, Expr, LiteralValue};
use ef_proto::plan::{
    AggregateCall, AggregateFunction, MatchSkipStrategy, NavigationColumn, PatternItem, PatternItemKind,
    PatternVariable,
};
use ef_proto::schema::{DataType, Field, TimestampUnit};
use plain::{NaiveCondition, NaivePattern, NaiveRunValue};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::cell::Cell;
use std::sync::Arc;

const INT: DataType = DataType::Int64;
const TIME: DataType = DataType::Timestamp(TimestampUnit::Milli);

thread_local! {
    /// The number of runs that were advanced, and of index nodes that were visited.
    static STEPS: Cell<usize> = const { Cell::new(0) };
}

pub(super) fn count_steps(count: usize) {
    STEPS.set(STEPS.get() + count);
}

fn input() -> Schema {
    Schema::new(vec![Field::new("k", INT, true), Field::new("t", TIME, true), Field::new("v", INT, true)])
}

fn last(variable: Option<usize>, column: usize) -> PatternItem {
    PatternItem { variable, kind: PatternItemKind::Last(NavigationColumn { column, offset: 0 }) }
}

fn sum(variable: Option<usize>, function: AggregateFunction) -> PatternItem {
    let kind = AggregateCall { own: None, function, arg: Some(2), arg_ty: INT, filter: None, distinct: false, ty: INT };
    PatternItem { variable, kind: PatternItemKind::Aggregate(kind) }
}

fn compare(left: Expr, op: BinaryOp, right: Expr) -> Expr {
    Expr::binary(op, left, right, DataType::Boolean)
}

fn at_least(item: usize, least: i64) -> Expr {
    compare(Expr::column(item, INT), BinaryOp::GtEq, Expr::literal(LiteralValue::Int(least), INT))
}

fn at_most(item: usize, most: i64) -> Expr {
    compare(Expr::column(item, INT), BinaryOp::LtEq, Expr::literal(LiteralValue::Int(most), INT))
}

fn make(plan: &plan::Match) -> MatchRecognizeOperator {
    let types = std::iter::once(INT).chain(plan.measures.iter().map(|measure| measure.ty.clone()));
    let output = Schema::new(types.map(|ty| Field::new("column", ty, true)).collect());
    MatchRecognizeOperator::new(plan, &input(), &output, 128).expect("a pattern")
}

fn row(key: i64, time: i64, value: i64) -> plain::NaivePatternRow {
    plain::NaivePatternRow { key, time, value }
}

fn batch(rows: &[plain::NaivePatternRow]) -> RecordBatch {
    let columns: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.key))),
        Arc::new(TimestampMillisecondArray::from_iter_values(rows.iter().map(|row| row.time))),
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.value))),
    ];
    RecordBatch::try_new(input().to_arrow(), columns).expect("rows")
}

fn exactly(times: u32, condition: Option<Expr>) -> PatternVariable {
    PatternVariable { least: times, most: Some(times), greedy: false, condition }
}

/// Builds a `MATCH_RECOGNIZE` plan that outputs each of `items` as a measure and uses defaults for everything else.
fn plan(variables: Vec<PatternVariable>, items: Vec<PatternItem>) -> plan::Match {
    let types = items.iter().map(|item| item.ty(&input()).expect("a column"));
    plan::Match {
        keys: vec![0],
        time: TimeDomain::Event { column: 1 },
        variables,
        measures: types.enumerate().map(|(item, ty)| Expr::column(item, ty)).collect(),
        items,
        skip: MatchSkipStrategy::PastLast,
        skip_variable: None,
        within_ms: None,
        ttl_ms: None,
        ties: vec![],
    }
}

fn started(plan: &plan::Match, store: StateStoreKind) -> (MatchRecognizeOperator, OperatorTestEnv) {
    let (mut operator, mut world) = (make(plan), OperatorTestEnv::new(store));
    operator.restore(&mut world.store, &[]).expect("a fresh start");
    (operator, world)
}

fn numbers(world: &OperatorTestEnv) -> Vec<Vec<Option<i64>>> {
    let number = |value: &TestValue| match value {
        TestValue::Int(number) => Some(*number),
        _ => None,
    };
    rows_of(&world.sink.main).iter().map(|row| row.iter().map(number).collect()).collect()
}

/// A random pattern and its plan. The measures are the start and end time, then each variable's row count and sum.
fn random(rng: &mut SmallRng) -> (NaivePattern, plan::Match) {
    let count = rng.random_range(1..5);
    let mut items = vec![
        PatternItem { variable: None, kind: PatternItemKind::First(NavigationColumn { column: 1, offset: 0 }) },
        last(None, 1),
    ];
    for variable in 0..count {
        items.extend([sum(Some(variable), AggregateFunction::Count), sum(Some(variable), AggregateFunction::Sum)]);
    }
    let measured = items.len();
    let (mut variables, mut conditions) = (Vec::new(), Vec::new());
    let looks_at_runs = rng.random_bool(0.5);
    let needed = rng.random_range(0..count);
    for number in 0..count {
        let least = rng.random_range(u32::from(number == needed)..3);
        let most = rng.random_bool(0.6).then_some(rng.random_range(least.max(1)..5));
        let greedy = number + 1 < count && rng.random_bool(0.5);
        let mut condition = None;
        if rng.random_bool(0.85) {
            let low = rng.random_range(0..4);
            let reads = [
                NaiveRunValue::First(0),
                NaiveRunValue::First(1),
                NaiveRunValue::Last(0),
                NaiveRunValue::Last(1),
                NaiveRunValue::Sum,
                NaiveRunValue::Count,
            ];
            let run = (
                rng.random_bool(0.6).then_some(rng.random_range(0..count)),
                reads[rng.random_range(0..reads.len())],
                rng.random_bool(0.5),
            );
            let run = (looks_at_runs && rng.random_bool(0.6)).then_some(run);
            condition = Some(NaiveCondition { least: low, most: rng.random_range(low + 1..8), run });
        }
        // Randomly choose between the two ways in which a condition can read the current row: through its pattern
        // variable, or as the last row of the match.
        let value = items.len();
        items.push(last(rng.random_bool(0.5).then_some(number), 2));
        let written = condition.as_ref().map(|NaiveCondition { least, most, run }| {
            let and = |a, b| Expr::binary(BinaryOp::And, a, b, DataType::Boolean);
            let within = and(at_least(value, *least), at_most(value, *most));
            let Some((variable, read, is_most)) = *run else { return within };
            let picked = |offset| NavigationColumn { column: 2, offset };
            items.push(match read {
                NaiveRunValue::First(offset) => PatternItem { variable, kind: PatternItemKind::First(picked(offset)) },
                NaiveRunValue::Last(offset) => PatternItem { variable, kind: PatternItemKind::Last(picked(offset)) },
                NaiveRunValue::Sum => sum(variable, AggregateFunction::Sum),
                NaiveRunValue::Count => sum(variable, AggregateFunction::Count),
            });
            let op = if is_most { BinaryOp::LtEq } else { BinaryOp::GtEq };
            and(within, compare(Expr::column(items.len() - 1, INT), op, Expr::column(value, INT)))
        });
        variables.push(PatternVariable { least, most, greedy, condition: written });
        conditions.push(condition);
    }
    let within_ms = rng.random_bool(0.5).then_some(rng.random_range(2..9));
    // The target of AFTER MATCH SKIP TO must be a pattern variable that always has rows and never includes the match's first row.
    let is_later =
        |variable: &usize| variables[*variable].least > 0 && variables[..*variable].iter().any(|of| of.least > 0);
    let later = (1..count).find(is_later).filter(|_| rng.random_bool(0.4));
    let skips = if later.is_some() {
        [MatchSkipStrategy::ToFirst, MatchSkipStrategy::ToLast]
    } else {
        [MatchSkipStrategy::PastLast, MatchSkipStrategy::ToNext]
    };
    let skip = skips[rng.random_range(0..2)];
    let mut made = plan(variables.clone(), items);
    made.measures.truncate(measured);
    (made.skip, made.skip_variable, made.within_ms) = (skip, later, within_ms);
    let within = within_ms.map(|ms| ms as i64);
    (NaivePattern { variables, conditions, skip, skip_variable: later, within }, made)
}

#[test]
fn matches_are_those_of_a_plain_recomputation() {
    let (mut matches, mut patterns) = (0, 0);
    for (seed, store) in (0..1000).flat_map(|seed| [(seed, StateStoreKind::Memory), (seed, StateStoreKind::Disk)]) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let (pattern, plan) = random(&mut rng);
        let (mut operator, mut world) = started(&plan, store);
        let (mut all, mut time): (Vec<plain::NaivePatternRow>, i64) = (Vec::new(), 1000);
        for _ in 0..8 {
            let mut rows = Vec::new();
            for _ in 0..rng.random_range(1..6) {
                // Some rows have equal times.
                time += rng.random_range(0..3);
                rows.push(row(rng.random_range(0..2), time, rng.random_range(0..8)));
            }
            all.extend(&rows);
            operator.on_batch(0, batch(&rows), &mut world.scope()).expect("taken");
            match rng.random_range(0..6) {
                0 => {
                    let mut fresh = make(&plan);
                    restart(&mut operator, &mut fresh, &mut world);
                    operator = fresh;
                }
                1 if store == StateStoreKind::Disk => operator.spill(&mut world.store).expect("spilled"),
                2 => operator.on_watermark(time - 1, &mut world.scope()).expect("told"),
                _ => {}
            }
        }
        operator.on_watermark(END_OF_TIME, &mut world.scope()).expect("ended");
        let found = numbers(&world);
        let mut count = 0;
        for key in 0..2 {
            let rows: Vec<plain::NaivePatternRow> = all.iter().copied().filter(|row| row.key == key).collect();
            let measures = |(start, of): &plain::NaivePartialMatch| {
                let rows = &rows[*start..start + of.len()];
                let mut made = vec![Some(key), Some(rows[0].time), Some(rows[of.len() - 1].time)];
                for variable in 0..pattern.variables.len() {
                    made.extend(
                        [NaiveRunValue::Count, NaiveRunValue::Sum]
                            .map(|what| plain::read(rows, of, Some(variable), what)),
                    );
                }
                made
            };
            let expected: Vec<_> = pattern.matches(&rows).iter().map(measures).collect();
            let found: Vec<_> = found.iter().filter(|found| found[0] == Some(key)).cloned().collect();
            assert_eq!(found, expected, "seed {seed}, {store:?}, {pattern:?}, {rows:?}");
            count += expected.len();
        }
        (matches, patterns) = (matches + count, patterns + usize::from(count > 0));
    }
    assert!(matches > 5000 && patterns > 800, "{matches} matches of {patterns} patterns");
}

/// Runs `PATTERN (hot+ cool?)`, where hot is at least 90 and cool at most 80. Returns the start time, hot count and
/// last value of each match.
fn hot_then_cool(hot: PatternVariable, values: &[i64]) -> Vec<Vec<Option<i64>>> {
    let cool = PatternVariable { least: 0, most: Some(1), greedy: false, condition: Some(at_most(3, 80)) };
    let first = PatternItem { variable: None, kind: PatternItemKind::First(NavigationColumn { column: 1, offset: 0 }) };
    let items = vec![first, sum(Some(0), AggregateFunction::Count), last(Some(1), 2), last(None, 2)];
    let plan = plan(vec![hot, cool], items);
    let (mut operator, mut world) = started(&plan, StateStoreKind::Memory);
    for (time, value) in values.iter().enumerate() {
        operator.on_batch(0, batch(&[row(7, time as i64, *value)]), &mut world.scope()).expect("taken");
    }
    operator.on_watermark(END_OF_TIME, &mut world.scope()).expect("ended");
    numbers(&world).into_iter().map(|found| found[1..4].to_vec()).collect()
}

#[test]
fn a_greedy_variable_in_front_of_an_optional_one_takes_all_its_rows() {
    let hot = |least| PatternVariable { least, most: None, greedy: true, condition: Some(at_least(3, 90)) };
    assert_eq!(hot_then_cool(hot(1), &[91, 92, 93, 70]), [[Some(0), Some(3), Some(70)]]);
    assert_eq!(hot_then_cool(hot(2), &[91, 92, 93, 70]), [[Some(0), Some(3), Some(70)]]);
    // In `hot+ cool?` without a cool row, the match ends when a row is neither hot nor cool, or at the end of input.
    assert_eq!(hot_then_cool(hot(1), &[91, 92, 85, 93]), [[Some(0), Some(2), None], [Some(3), Some(1), None]]);
    // A reluctant quantifier completes the match at once.
    let reluctant = PatternVariable { greedy: false, ..hot(1) };
    assert_eq!(hot_then_cool(reluctant, &[91, 92]), [[Some(0), Some(1), None], [Some(1), Some(1), None]]);
}

#[test]
fn many_open_runs_cost_no_more_than_their_rows() {
    // `a b*? c`: each row starts a partial match and extends all open ones.
    let any = PatternVariable { least: 0, most: None, greedy: false, condition: None };
    let variables = vec![exactly(1, Some(at_least(0, 0))), any, exactly(1, Some(at_most(0, -1)))];
    let counts = [sum(Some(1), AggregateFunction::Count), sum(None, AggregateFunction::Sum)];
    let plan = plan(variables, [vec![last(None, 2)], counts.to_vec()].concat());
    let (mut operator, mut world) = started(&plan, StateStoreKind::Memory);
    let rows: Vec<plain::NaivePatternRow> = (0..50_000).map(|time| row(1, time, 2)).collect();
    for rows in rows.chunks(8192) {
        operator.on_batch(0, batch(rows), &mut world.scope()).expect("taken");
    }
    let mut fresh = make(&plan);
    restart(&mut operator, &mut fresh, &mut world);
    fresh.on_batch(0, batch(&[row(1, 50_000, -1)]), &mut world.scope()).expect("taken");
    assert_eq!(numbers(&world), [[Some(1), Some(-1), Some(49_999), Some(99_999)]]);
}

#[test]
fn many_open_runs_cost_no_more_than_the_different_values_that_conditions_read() {
    // `a b*? c`, where c is at least 100 and at least a: all partial matches stay open until such a row arrives.
    let any = || PatternVariable { least: 0, most: None, greedy: false, condition: None };
    let is_more = compare(Expr::column(0, INT), BinaryOp::LtEq, Expr::column(1, INT));
    let last_one = Expr::binary(BinaryOp::And, is_more, at_least(1, 100), DataType::Boolean);
    let variables = vec![exactly(1, None), any(), exactly(1, Some(last_one))];
    let counts = [sum(Some(1), AggregateFunction::Count), sum(None, AggregateFunction::Sum)];
    let plan = plan(variables, [vec![last(Some(0), 2), last(None, 2)], counts.to_vec()].concat());
    for store in [StateStoreKind::Memory, StateStoreKind::Disk] {
        let (mut operator, mut world) = started(&plan, store);
        let rows: Vec<plain::NaivePatternRow> = (0..20_000).map(|time| row(1, time, 3 + time % 5)).collect();
        for rows in rows.chunks(8192) {
            operator.on_batch(0, batch(rows), &mut world.scope()).expect("taken");
        }
        let mut fresh = make(&plan);
        restart(&mut operator, &mut fresh, &mut world);
        fresh.on_batch(0, batch(&[row(1, 20_000, 100)]), &mut world.scope()).expect("taken");
        assert_eq!(numbers(&world), [[Some(1), Some(3), Some(100), Some(19_999), Some(100_100)]]);
    }
}

#[test]
fn many_matches_that_end_together_have_sums_of_their_own() {
    let any = PatternVariable { least: 0, most: None, greedy: false, condition: None };
    let variables = vec![exactly(1, Some(at_least(0, 0))), any, exactly(1, Some(at_most(0, -1)))];
    let functions = [AggregateFunction::Sum, AggregateFunction::FirstValue, AggregateFunction::LastValue];
    let items = [vec![last(None, 2)], functions.map(|function| sum(Some(1), function)).to_vec()].concat();
    let plan = plan::Match { skip: MatchSkipStrategy::ToNext, ..plan(variables, items) };
    let (mut operator, mut world) = started(&plan, StateStoreKind::Memory);
    let mut rows: Vec<plain::NaivePatternRow> = (0..10_000).map(|time| row(1, time, time)).collect();
    rows.push(row(1, 10_000, -1));
    operator.on_batch(0, batch(&rows), &mut world.scope()).expect("taken");
    let expected = |start: i64| match start {
        9_999 => vec![Some(1), Some(-1), None, None, None],
        _ => vec![Some(1), Some(-1), Some((start + 10_000) * (9_999 - start) / 2), Some(start + 1), Some(9_999)],
    };
    assert!(numbers(&world).into_iter().eq((0..10_000).map(expected)));
}

#[test]
fn keys_without_runs_are_forgotten() {
    let variables = || vec![exactly(1, Some(at_least(0, 5))), exactly(1, Some(at_least(0, 7)))];
    for (store, within_ms) in
        [(StateStoreKind::Memory, Some(10_000)), (StateStoreKind::Disk, Some(10_000)), (StateStoreKind::Disk, None)]
    {
        let plan = plan::Match { within_ms, ..plan(variables(), vec![last(None, 2)]) };
        let (mut operator, mut world) = started(&plan, store);
        // Each key gets two rows, of which the second cannot start a match.
        let rows: Vec<plain::NaivePatternRow> =
            (0..100).flat_map(|key| [row(key, 1_000, 6), row(key, 1_001, 2)]).collect();
        operator.on_batch(0, batch(&rows), &mut world.scope()).expect("taken");
        operator.snapshot(&mut world.store).expect("written");
        assert!(world.store.map.is_empty(), "{} keys have state", world.store.map.len());
        let rows: Vec<plain::NaivePatternRow> = (0..100).map(|key| row(key, 2_000, 6)).collect();
        operator.on_batch(0, batch(&rows), &mut world.scope()).expect("taken");
        if store == StateStoreKind::Disk {
            operator.spill(&mut world.store).expect("spilled");
        }
        operator.on_watermark(11_998, &mut world.scope()).expect("told");
        operator.snapshot(&mut world.store).expect("written");
        assert_eq!(world.store.map.len(), 100, "a row 9,999 ms later would still count");
        operator.on_watermark(11_999, &mut world.scope()).expect("told");
        // Clear the test store, so that it contains only the next snapshot.
        world.store.forget_restored();
        operator.snapshot(&mut world.store).expect("written");
        assert_eq!(world.store.map.len(), if within_ms.is_some() { 0 } else { 100 });
    }
}

#[test]
fn rows_of_equal_time_are_taken_in_their_order() {
    let variables = || vec![exactly(1, Some(at_least(0, 5))), exactly(1, Some(at_most(0, 4)))];
    let ties = vec![plan::SortColumn { column: 2, descending: true, nulls_first: false }];
    let items = || vec![last(None, 2), last(None, 1), last(Some(0), 2)];
    let sorted = plan::Match { ties, ..plan(variables(), items()) };
    let plain = plan(variables(), items());
    for (plan, expected) in [(&sorted, vec![[Some(1), Some(3), Some(7), Some(8)]]), (&plain, vec![])] {
        let (mut operator, mut world) = started(plan, StateStoreKind::Memory);
        // The tie-breaking sort applies only to equal times: value 8 moves before value 3 (both at time 7), but not
        // before value 1 (time 6).
        let rows = [row(1, 6, 1), row(1, 7, 3), row(1, 7, 8)];
        operator.on_batch(0, batch(&rows), &mut world.scope()).expect("taken");
        assert_eq!(numbers(&world), expected);
    }
}

#[test]
fn partial_match_outlives_the_state_ttl() {
    let plan = plan::Match {
        ttl_ms: Some(1_000),
        ..plan(vec![exactly(1, Some(at_least(0, 5))), exactly(1, None)], vec![last(None, 2)])
    };
    for store in [StateStoreKind::Memory, StateStoreKind::Disk] {
        let (mut operator, mut world) = started(&plan, store);
        operator.on_batch(0, batch(&[row(1, 1, 6)]), &mut world.at(0)).expect("taken");
        operator.on_clock(&mut world.at(60_000)).expect("told");
        operator.on_batch(0, batch(&[row(1, 2, 3)]), &mut world.at(60_001)).expect("taken");
        assert_eq!(numbers(&world), [[Some(1), Some(3)]]);
    }
}
