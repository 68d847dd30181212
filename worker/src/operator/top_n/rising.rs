//! Recognizes "the N most frequent keys": a Top-N by a descending count, in which every update moves its row up.
//!
//! A row that has left such a top N returns only as an update, which brings all its data. So the operator keeps N rows,
//! not one for each key, like Flink's UpdateFastStrategy. The plan and the stored format are those of any other Top-N.

use ef_proto::expr::ExprKind;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{AggregateFunction, OperatorKind, Plan, TopN};

/// Whether each retraction that reaches this Top-N is followed by a row of the same partition that ranks higher.
pub fn ranks_only_rise(plan: &Plan, id: OperatorId, top_n: &TopN) -> bool {
    // The `TopN` plan also describes OVER windows (`calls`), window Top-N and deduplication (`time`).
    let is_plain =
        top_n.calls.is_empty() && top_n.window_end.is_none() && top_n.time.is_none() && top_n.ttl_ms.is_none();
    let input_may_repeat = top_n.replaces;
    let is_scalar_subquery = top_n.strict;
    if !is_plain || !top_n.retracting || input_may_repeat || is_scalar_subquery {
        return false;
    }

    let Some(sort) = top_n.order.first() else { return false };
    sort.descending && is_rising_count(plan, id, sort.column, top_n.keys.clone()) == Some(true)
}

/// Whether an operator's input column is a count that only rises, and `key_columns` are among its grouping keys.
/// Follows the columns upstream through projections to a GROUP BY. None if they lead to no suitable one.
fn is_rising_count(plan: &Plan, id: OperatorId, count_column: usize, key_columns: Vec<usize>) -> Option<bool> {
    let mut inputs = plan.inputs_of(id);
    let input = inputs.next()?.from;
    if inputs.next().is_some() {
        return None;
    }

    match &plan.operator(input)?.kind {
        // A filter could drop the new row of an update.
        OperatorKind::Calc(calc) if calc.filter.is_none() => {
            let source_column = |column: usize| match calc.project.get(column)?.kind {
                ExprKind::Column(source_column) => Some(source_column),
                _ => None,
            };
            is_rising_count(
                plan,
                input,
                source_column(count_column)?,
                key_columns.into_iter().map(source_column).collect::<Option<_>>()?,
            )
        }
        // A count could fall if rows were retracted or its state expired.
        OperatorKind::GroupAggregate(group) if !group.retracting && group.ttl_ms.is_none() => {
            // The aggregate's output has its keys first, then its aggregates.
            let call = group.aggregates.get(count_column.checked_sub(group.keys.len())?)?;
            // Every update must raise the count. That holds if it is the only aggregate, or an unfiltered COUNT(*).
            let always_changes = group.aggregates.len() == 1 || (call.arg.is_none() && call.filter.is_none());
            let is_count = call.function == AggregateFunction::Count;
            Some(is_count && always_changes && key_columns.iter().all(|key| *key < group.keys.len()))
        }
        _ => None,
    }
}
