//! Checks where `FOR SYSTEM_TIME AS OF` appears, and preserves its time, which DataFusion's planner would ignore.
//!
//! `JOIN t FOR SYSTEM_TIME AS OF o.ts ON c` gets the condition `marker(o.ts) AND (c)`. The marker is a dummy function
//! that [`lookup`] removes after planning. sqlparser calls the clause the table's `version`.

use super::using::as_nested_join;
use crate::logical::lookup;
use crate::text::error::PlannerError;
use crate::text::token::{to_sql_span, unsupported};
use datafusion_sql::sqlparser::ast::{
    Expr, JoinConstraint, JoinOperator, Select, Spanned, TableFactor, TableVersion, TableWithJoins,
};

const ACCEPTED: &str = "accepted: FROM o [LEFT] JOIN t FOR SYSTEM_TIME AS OF o.proc_time AS d ON o.key = d.key";

/// Checks that FOR SYSTEM_TIME AS OF appears only on the right side of JOIN … ON or LEFT JOIN … ON.
pub fn check_system_time_clauses(select: &Select) -> Result<(), PlannerError> {
    select.from.iter().try_for_each(check_system_time_in_joins)
}

fn check_system_time_in_joins(tree: &TableWithJoins) -> Result<(), PlannerError> {
    if let TableFactor::Table { version: Some(_), .. } = &tree.relation {
        let span = tree.relation.span();
        return Err(unsupported("FOR SYSTEM_TIME AS OF a table that is not joined", span, ACCEPTED));
    }

    if let Some(inner) = as_nested_join(&tree.relation) {
        check_system_time_in_joins(inner)?;
    }
    for join in &tree.joins {
        let TableFactor::Table { version: Some(version), .. } = &join.relation else {
            if let Some(inner) = as_nested_join(&join.relation) {
                check_system_time_in_joins(inner)?;
            }
            continue;
        };

        let span = join.relation.span();
        let TableVersion::ForSystemTimeAsOf(time) = version else {
            return Err(unsupported(format!("`{version}`"), span, ACCEPTED));
        };

        if !matches!(time, Expr::Identifier(_) | Expr::CompoundIdentifier(_)) {
            let error = PlannerError::new(
                format!("FOR SYSTEM_TIME AS OF `{time}`, which is not a column, is not supported"),
                to_sql_span(span),
            );
            return Err(error.hint("accepted: a column AS PROCTIME() of the left table, as in o.proc_time"));
        }

        let join_kind = match &join.join_operator {
            JoinOperator::Join(constraint)
            | JoinOperator::Inner(constraint)
            | JoinOperator::Left(constraint)
            | JoinOperator::LeftOuter(constraint) => match constraint {
                JoinConstraint::On(_) => continue,
                JoinConstraint::Using(_) => "USING",
                JoinConstraint::Natural => "NATURAL JOIN",
                JoinConstraint::None => "JOIN without ON",
            },
            JoinOperator::CrossJoin(_) => "CROSS JOIN",
            JoinOperator::Right(_) | JoinOperator::RightOuter(_) => "RIGHT JOIN",
            JoinOperator::FullOuter(_) => "FULL JOIN",
            _ => "this join",
        };
        return Err(unsupported(format!("{join_kind} with FOR SYSTEM_TIME AS OF"), span, ACCEPTED));
    }
    Ok(())
}

/// Adds each FOR SYSTEM_TIME AS OF time to the condition of its join, as a marker call. [`check_system_time_clauses`]
/// must have accepted the joins.
pub fn add_as_of_markers(select: &mut Select) {
    select.from.iter_mut().for_each(add_as_of_markers_to_joins);
}

fn add_as_of_markers_to_joins(tree: &mut TableWithJoins) {
    if let TableFactor::NestedJoin { table_with_joins, .. } = &mut tree.relation {
        add_as_of_markers_to_joins(table_with_joins);
    }

    for join in &mut tree.joins {
        if let TableFactor::NestedJoin { table_with_joins, .. } = &mut join.relation {
            add_as_of_markers_to_joins(table_with_joins);
        }

        let TableFactor::Table { name, version: Some(TableVersion::ForSystemTimeAsOf(time)), .. } = &join.relation
        else {
            continue;
        };

        let time = time.clone();
        let table_span = to_sql_span(name.span());
        if let JoinOperator::Join(JoinConstraint::On(condition))
        | JoinOperator::Inner(JoinConstraint::On(condition))
        | JoinOperator::Left(JoinConstraint::On(condition))
        | JoinOperator::LeftOuter(JoinConstraint::On(condition)) = &mut join.join_operator
        {
            let time_span = to_sql_span(time.span());
            *condition = lookup::add_as_of_marker(condition.clone(), time, time_span, table_span);
        }
    }
}
