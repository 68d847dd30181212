//! Converts a planned join with `FOR SYSTEM_TIME AS OF` to a temporal join node, which matches each left row with one
//! version of the right table's row: the one valid at the left row's event time, or the newest.

use super::temporal::{TemporalNode, TemporalVersion};
use super::time::{TimeAttributeKind, column_time_attribute};
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::{Column, DFSchema, JoinType, Result};
use datafusion_expr::utils::{conjunction, split_conjunction_owned};
use datafusion_expr::{BinaryExpr, Expr, Extension, Join, LogicalPlan, Operator};
use std::sync::Arc;

/// The version of the right table's rows that a query asks for.
pub enum RequestedVersion {
    AtEventTime { left_time: Column },
    Newest { primary_key: Vec<Column> },
}

/// Builds the node that replaces `join`. `conditions` replace the join's own filter.
pub fn build_temporal_join(
    join: Join,
    requested: RequestedVersion,
    conditions: Vec<Expr>,
    span: SqlSpan,
) -> Result<LogicalPlan> {
    let outer = match join.join_type {
        JoinType::Inner => false,
        JoinType::Left => true,
        other => return reject_join(span, format!("a {other} join with FOR SYSTEM_TIME AS OF is not supported")),
    };
    let right_time = (0..join.right.schema().fields().len())
        .find(|index| column_time_attribute(&join.right, *index) == Ok(TimeAttributeKind::Event));
    let joins_newest_row = matches!(requested, RequestedVersion::Newest { .. });

    let versions = match (requested, right_time) {
        (RequestedVersion::Newest { primary_key }, _) => TemporalVersion::Newest(primary_key),
        (RequestedVersion::AtEventTime { left_time }, Some(right)) => {
            TemporalVersion::ByTime(left_time, Column::from(join.right.schema().qualified_field(right)))
        }
        (RequestedVersion::AtEventTime { .. }, None) => {
            return reject_join(
                span,
                "FOR SYSTEM_TIME AS OF a table whose rows have no event time is not supported".into(),
            );
        }
    };

    // Equalities between the two sides become join keys.
    let mut on = join.on;
    let mut other_conditions = Vec::new();

    for condition in conditions.into_iter().flat_map(split_conjunction_owned) {
        match condition {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right })
                if reads_only_from(&left, join.left.schema()) && reads_only_from(&right, join.right.schema()) =>
            {
                on.push((*left, *right));
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right })
                if reads_only_from(&right, join.left.schema()) && reads_only_from(&left, join.right.schema()) =>
            {
                on.push((*right, *left));
            }
            other => other_conditions.push(other),
        }
    }

    if on.is_empty() && !joins_newest_row {
        return reject_join(
            span,
            "a join with FOR SYSTEM_TIME AS OF without an equality condition on the key is not supported".into(),
        );
    }

    let left = join.left;
    let right = join.right;
    let filter = conjunction(other_conditions);
    let node = TemporalNode { left, right, outer, on, versions, filter, schema: join.schema, span };
    Ok(LogicalPlan::Extension(Extension { node: Arc::new(node) }))
}

/// Whether the expression reads columns, and all of them are in `schema`.
fn reads_only_from(expr: &Expr, schema: &DFSchema) -> bool {
    let columns = expr.column_refs();
    !columns.is_empty() && columns.iter().all(|column| schema.maybe_index_of_column(column).is_some())
}

fn reject_join(span: SqlSpan, message: String) -> Result<LogicalPlan> {
    Err(PlannerError::new(message, span).hint(ACCEPTED).into())
}

const ACCEPTED: &str = "accepted: a table with a PRIMARY KEY and a WATERMARK, or a view of the last row of each key \
                        by ROW_NUMBER() OVER (PARTITION BY key ORDER BY ts DESC) = 1";
