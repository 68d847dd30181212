//! Tests that parking runs changes no output, and makes the work per row independent of the number of open runs.

use super::*;
use ef_proto::function::Builtin;

fn repeating(least: u32, most: Option<u32>, greedy: bool, condition: Option<Expr>) -> PatternVariable {
    PatternVariable { least, most, greedy, condition }
}

fn number(value: i64) -> Expr {
    Expr::literal(LiteralValue::Int(value), INT)
}

fn add_random_item(items: &mut Vec<PatternItem>, variable: usize, rng: &mut SmallRng) -> Expr {
    let navigation = NavigationColumn { column: 2, offset: u64::from(rng.random_bool(0.2)) };
    let variable = rng.random_bool(0.85).then(|| rng.random_range(0..=variable).min(rng.random_range(0..4)));
    items.push(match rng.random_range(0..16) {
        0 => sum(variable, AggregateFunction::Sum),
        1..7 => PatternItem { variable, kind: PatternItemKind::First(navigation) },
        _ => PatternItem { variable, kind: PatternItemKind::Last(navigation) },
    });
    Expr::column(items.len() - 1, INT)
}

/// A condition that few rows satisfy. Item 0 is the current row's value.
fn random_rare_condition(items: &mut Vec<PatternItem>, variable: usize, rng: &mut SmallRng) -> Expr {
    let current = Expr::column(0, INT);
    let other = add_random_item(items, variable, rng);
    match rng.random_range(0..12) {
        0 => at_least(0, 19),
        // Division is not interpreted.
        1 => compare(current, BinaryOp::Eq, Expr::binary(BinaryOp::Div, other, number(2), INT)),
        2..5 => compare(current, BinaryOp::Eq, other),
        5..9 => compare(Expr::binary(BinaryOp::Sub, current, other, INT), BinaryOp::Gt, number(11)),
        9 => compare(current, BinaryOp::Lt, other).and(random_rare_condition(items, variable, rng)),
        _ => compare(compare(current, BinaryOp::Eq, other), BinaryOp::Or, random_rare_condition(items, variable, rng)),
    }
}

fn random_long_pattern(rng: &mut SmallRng) -> plan::Match {
    let mut items = vec![last(None, 2), last(None, 1)];
    let mut variables = vec![repeating(1, Some(rng.random_range(1..3)), false, None)];
    for _ in 0..rng.random_range(1..3) {
        let is_greedy = rng.random_bool(0.3);
        let common = (is_greedy || rng.random_bool(0.3)).then(|| {
            let rare = random_rare_condition(&mut items, variables.len(), rng);
            Expr::unary(ef_proto::expr::UnaryOp::IsNotTrue, rare, DataType::Boolean)
        });
        let most = rng.random_bool(0.25).then(|| rng.random_range(3..12));
        variables.push(repeating(rng.random_range(0..3), most, is_greedy, common));

        let rare = random_rare_condition(&mut items, variables.len(), rng);
        variables.push(repeating(u32::from(rng.random_bool(0.7)), Some(1), false, Some(rare)));
    }
    items.extend((0..variables.len()).map(|variable| last(Some(variable), 1)));

    plan::Match {
        within_ms: rng.random_bool(0.7).then(|| rng.random_range(8..30)),
        skip: if rng.random_bool(0.6) { MatchSkipStrategy::ToNext } else { MatchSkipStrategy::PastLast },
        ..plan(variables, items)
    }
}

#[test]
fn parking_changes_neither_the_matches_nor_when_they_are_emitted() {
    let mut match_count = 0;
    for seed in 0..60 {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let plan = random_long_pattern(rng);
        let (mut operator, mut world) = started(&plan, StateStoreKind::Disk);
        let (mut oracle, mut oracle_world) = started(&plan, StateStoreKind::Memory);
        oracle.expressions.disable_parking();

        for end in (10..=60).step_by(10) {
            let rows: Vec<_> = (end - 10..end).map(|time| row(1, time, rng.random_range(0..20))).collect();
            let watermark = if end == 60 { END_OF_TIME } else { end - 1 };
            for (operator, world) in [(&mut operator, &mut world), (&mut oracle, &mut oracle_world)] {
                operator.on_batch(0, batch(&rows), &mut world.scope()).unwrap();
                operator.on_watermark(watermark, &mut world.scope()).unwrap();
            }
            assert_eq!(numbers(&world), numbers(&oracle_world), "seed {seed}");

            if rng.random_bool(0.2) {
                let mut restored = make(&plan);
                restart(&mut operator, &mut restored, &mut world);
                operator = restored;
            }
        }
        match_count += numbers(&world).len();
    }
    assert!(match_count > 500, "{match_count}");
}

#[test]
fn open_runs_with_distinct_values_cost_few_steps_per_row() {
    const ROWS: i64 = 2_000;

    let current = Expr::column(0, INT);
    let first = Expr::column(1, INT);
    let difference = Expr::binary(BinaryOp::Sub, current.clone(), first.clone(), INT);
    let distance = Expr::call(Builtin::Abs.name(), vec![difference.clone()], INT);
    let half = Expr::binary(BinaryOp::Div, first.clone(), number(2), INT);
    // The values are a permutation, which rises with a stride of 1.
    let cases = [
        (compare(difference.clone(), BinaryOp::Gt, number(ROWS - 20)), None, 7919, 20),
        (compare(difference, BinaryOp::Gt, number(ROWS / 4)), None, 1, 80),
        (compare(distance, BinaryOp::Gt, number(ROWS - 20)), Some(800), 7919, 80),
        (compare(current.clone(), BinaryOp::Eq, first), None, 7919, 80),
        (compare(current, BinaryOp::Eq, half), None, 1, 10),
    ];

    for (condition, most, stride, steps_max) in cases {
        let variables = vec![exactly(1, None), repeating(0, most, false, None), exactly(1, Some(condition.clone()))];
        let items = vec![last(None, 2), last(Some(0), 2)];
        let plan = plan::Match { within_ms: Some(900), skip: MatchSkipStrategy::ToNext, ..plan(variables, items) };
        let (mut operator, mut world) = started(&plan, StateStoreKind::Memory);
        let rows: Vec<_> = (0..ROWS).map(|time| row(1, time, time * stride % ROWS)).collect();

        STEPS.set(0);
        operator.on_batch(0, batch(&rows), &mut world.scope()).unwrap();
        let steps_per_row = STEPS.get() / rows.len();
        assert!(steps_per_row <= steps_max, "{condition}: {steps_per_row}");
    }
}
