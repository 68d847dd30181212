//! Tests restoring the version 1 state format, which stored each row's variable and all aggregate states for every partial match.

use super::*;
use crate::operator::accumulate::GroupAccumulators;
use crate::operator::keyed::put_bytes;

/// Encodes a key's state with these rows and partial matches (`runs`). Each of those is its first row and the variable
/// of each of its rows.
fn state(plan: &plan::Match, rows: &[plain::NaivePatternRow], runs: &[(usize, &[u8])]) -> Vec<u8> {
    let rows_of = batch(rows);
    let encoded = PatternExpressions::new(plan, &input()).and_then(|items| items.encode_rows(&rows_of)).expect("rows");
    let mut out = Vec::new();
    out.extend_from_slice(&5_u64.to_le_bytes());
    out.extend_from_slice(&(-1_i64).to_le_bytes());
    out.extend_from_slice(&(rows.len() as u32).to_le_bytes());
    for (number, row) in rows.iter().enumerate() {
        out.extend_from_slice(&row.time.to_le_bytes());
        put_bytes(encoded.row(number).as_ref(), &mut out);
    }
    out.extend_from_slice(&(runs.len() as u32).to_le_bytes());
    for (start, variables) in runs {
        let in_a_row = variables.iter().rev().take_while(|variable| Some(*variable) == variables.last()).count();
        out.extend_from_slice(&(in_a_row as u32).to_le_bytes());
        out.extend_from_slice(&(5 + *start as u64).to_le_bytes());
        put_bytes(variables, &mut out);
        let sums = plan.items.iter().filter_map(|item| match &item.kind {
            PatternItemKind::Aggregate(aggregate) => Some((item.variable, aggregate)),
            _ => None,
        });
        out.extend_from_slice(&(sums.clone().count() as u32).to_le_bytes());
        for (of, aggregate) in sums {
            let mut sum = GroupAccumulators::new(std::slice::from_ref(aggregate), false).expect("a sum");
            sum.resize(1);
            for (number, variable) in variables.iter().enumerate() {
                if of.is_none_or(|of| of == usize::from(*variable)) {
                    let row = rows_of.slice(start + number, 1);
                    sum.update(&[0], row.columns(), None, number as u64, RowSelection::All(1)).expect("added");
                }
            }
            let mut bytes = Vec::new();
            sum.encode_group(0, &mut bytes);
            put_bytes(&bytes, &mut out);
        }
    }
    out.extend_from_slice(&0_u32.to_le_bytes());
    out
}

/// Restores state in format version 1, feeds it the rows `next` and returns the output.
fn resume(
    plan: &plan::Match,
    rows: &[plain::NaivePatternRow],
    runs: &[(usize, &[u8])],
    next: &[plain::NaivePatternRow],
) -> Vec<Vec<Option<i64>>> {
    let mut outputs = Vec::new();
    for store in [StateStoreKind::Memory, StateStoreKind::Disk] {
        let (mut operator, mut world) = started(plan, store);
        operator.on_batch(0, batch(&rows[..1]), &mut world.scope()).expect("taken");
        operator.snapshot(&mut world.store).expect("written");
        let value = world.store.map.values_mut().next().expect("a key");
        value.truncate(16);
        value.extend(state(plan, rows, runs));
        let mut operator = make(plan);
        operator.restore(&mut world.store, &[vec![1]]).expect("opened");
        // The state must survive a second restart.
        let mut fresh = make(plan);
        restart(&mut operator, &mut fresh, &mut world);
        fresh.on_batch(0, batch(next), &mut world.scope()).expect("taken");
        outputs.push(numbers(&world));
    }
    assert_eq!(outputs[0], outputs[1]);
    outputs.swap_remove(0)
}

#[test]
fn version_1_state_can_be_restored() {
    let rows = [row(1, 1, 4), row(1, 2, 5), row(1, 3, 6)];
    let runs: [(usize, &[u8]); 3] = [(0, &[0, 1, 1]), (1, &[0, 1]), (2, &[0])];
    let any = || PatternVariable { least: 0, most: None, greedy: false, condition: None };
    // First case: a pattern whose conditions read only the current row.
    let items = vec![last(Some(0), 2), sum(None, AggregateFunction::Sum), last(None, 2)];
    let simple = plan(vec![exactly(1, Some(at_least(2, 0))), any(), exactly(1, Some(at_most(2, -1)))], items.clone());
    let next = [row(1, 4, 7), row(1, 5, -1)];
    assert_eq!(resume(&simple, &rows, &runs, &next), [[Some(1), Some(4), Some(21), Some(-1)]]);
    // The pattern's last variable accepts a row only if the sum over the match has reached 20.
    let last_one = exactly(1, Some(Expr::binary(BinaryOp::And, at_least(1, 20), at_most(2, 5), DataType::Boolean)));
    let sums = plan(vec![exactly(1, Some(at_least(2, 0))), any(), last_one], items);
    assert_eq!(resume(&sums, &rows, &runs, &[row(1, 4, 4)]), Vec::<Vec<Option<i64>>>::new());
    assert_eq!(resume(&sums, &rows, &runs, &[row(1, 4, 5)]), [[Some(1), Some(4), Some(20), Some(5)]]);
}
