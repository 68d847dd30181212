//! `FOR SYSTEM_TIME AS OF`: checks its position, and adds its time to the condition of the join.

use super::using::nested;
use crate::logical::lookup;
use crate::text::error::PlannerError;
use crate::text::token::{span, unsupported};
use datafusion_sql::sqlparser::ast::{
    Expr, JoinConstraint, JoinOperator, Select, Spanned, TableFactor, TableVersion, TableWithJoins,
};

const ACCEPTED: &str = "accepted: FROM o [LEFT] JOIN t FOR SYSTEM_TIME AS OF o.proc_time AS d ON o.key = d.key";

/// Checks that FOR SYSTEM_TIME AS OF appears only on the right side of JOIN … ON or LEFT JOIN … ON.
pub fn check(select: &Select) -> Result<(), PlannerError> {
    select.from.iter().try_for_each(check_tree)
}

fn check_tree(tree: &TableWithJoins) -> Result<(), PlannerError> {
    if let TableFactor::Table { version: Some(_), .. } = &tree.relation {
        let at = tree.relation.span();
        return Err(unsupported("FOR SYSTEM_TIME AS OF a table that is not joined", at, ACCEPTED));
    }

    nested(&tree.relation).map_or(Ok(()), check_tree)?;
    for join in &tree.joins {
        let TableFactor::Table { version: Some(version), .. } = &join.relation else {
            nested(&join.relation).map_or(Ok(()), check_tree)?;
            continue;
        };

        let at = join.relation.span();
        let TableVersion::ForSystemTimeAsOf(time) = version else {
            return Err(unsupported(format!("`{version}`"), at, ACCEPTED));
        };

        if !matches!(time, Expr::Identifier(_) | Expr::CompoundIdentifier(_)) {
            let error = PlannerError::new(
                format!("FOR SYSTEM_TIME AS OF `{time}`, which is not a column, is not supported"),
                span(at),
            );
            return Err(error.hint("accepted: a column AS PROCTIME() of the left table, as in o.proc_time"));
        }

        let what = match &join.join_operator {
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
        return Err(unsupported(format!("{what} with FOR SYSTEM_TIME AS OF"), at, ACCEPTED));
    }
    Ok(())
}

/// Adds each FOR SYSTEM_TIME AS OF time to the condition of its join, as a marker call. [`check`] must have accepted the joins.
pub fn mark(select: &mut Select) {
    select.from.iter_mut().for_each(mark_tree);
}

fn mark_tree(tree: &mut TableWithJoins) {
    if let TableFactor::NestedJoin { table_with_joins, .. } = &mut tree.relation {
        mark_tree(table_with_joins);
    }

    for join in &mut tree.joins {
        if let TableFactor::NestedJoin { table_with_joins, .. } = &mut join.relation {
            mark_tree(table_with_joins);
        }

        let TableFactor::Table { name, version: Some(TableVersion::ForSystemTimeAsOf(time)), .. } = &join.relation
        else {
            continue;
        };

        let time = time.clone();
        let table = span(name.span());
        if let JoinOperator::Join(JoinConstraint::On(condition))
        | JoinOperator::Inner(JoinConstraint::On(condition))
        | JoinOperator::Left(JoinConstraint::On(condition))
        | JoinOperator::LeftOuter(JoinConstraint::On(condition)) = &mut join.join_operator
        {
            let at = span(time.span());
            *condition = lookup::mark(condition.clone(), time, at, table);
        }
    }
}
