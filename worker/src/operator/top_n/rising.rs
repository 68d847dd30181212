//! Recognizes "the N most frequent keys": a Top-N by a descending count, in which every update moves its row up.
//!
//! A row that has left such a top N returns only as an update, which brings all its data. So the operator keeps N rows,
//! not one for each key, like Flink's UpdateFastStrategy. The plan and the stored format are those of any other Top-N.

use ef_proto::expr::ExprKind;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{AggregateFunction, OperatorKind, Plan, TopN};

/// Whether each retraction that reaches this Top-N is followed by a row of the same partition that ranks higher.
pub fn ranks_only_rise(plan: &Plan, id: OperatorId, top: &TopN) -> bool {
    let is_plain = top.calls.is_empty() && top.window_end.is_none() && top.time.is_none() && top.ttl_ms.is_none();
    let count =
        top.order.first().filter(|by| by.descending && is_plain && top.retracting && !top.replaces && !top.strict);
    count.and_then(|count| counts(plan, id, count.column, top.keys.clone())) == Some(true)
}

/// Whether the input column `count` of an operator is a rising count, and the columns `keys` are among its grouping keys.
fn counts(plan: &Plan, id: OperatorId, count: usize, keys: Vec<usize>) -> Option<bool> {
    let mut inputs = plan.inputs_of(id);
    let input = inputs.next().filter(|_| inputs.next().is_none())?.from;
    match &plan.operator(input)?.kind {
        // A filter could drop the new row of an update.
        OperatorKind::Calc(calc) if calc.filter.is_none() => {
            let source = |column: usize| match calc.project.get(column)?.kind {
                ExprKind::Column(source) => Some(source),
                _ => None,
            };
            counts(plan, input, source(count)?, keys.into_iter().map(source).collect::<Option<_>>()?)
        }
        OperatorKind::GroupAggregate(group) if !group.retracting && group.ttl_ms.is_none() => {
            let call = group.aggregates.get(count.checked_sub(group.keys.len())?)?;
            // Otherwise another aggregate could change while the count stays.
            let always_changes = group.aggregates.len() == 1 || call.arg.is_none() && call.filter.is_none();
            let is_count = call.function == AggregateFunction::Count;
            Some(is_count && always_changes && keys.iter().all(|key| *key < group.keys.len()))
        }
        _ => None,
    }
}
