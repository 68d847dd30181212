//! Temporal joins: `FOR SYSTEM_TIME AS OF` on a versioned table.

use super::temporal::{TemporalNode, TemporalVersion};
use super::time::{TimeAttributeKind, attribute};
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::{Column, DFSchema, JoinType, Result};
use datafusion_expr::utils::{conjunction, split_conjunction_owned};
use datafusion_expr::{BinaryExpr, Expr, Extension, Join, LogicalPlan, Operator};
use std::sync::Arc;

/// Builds a temporal join node as of the event time `left_time`. If `left_time` is None, the node joins the newest row
/// for each value of the primary key `key`.
pub fn node(
    join: Join,
    left_time: Option<Column>,
    key: Vec<Column>,
    conditions: Vec<Expr>,
    span: SqlSpan,
) -> Result<LogicalPlan> {
    let refuse = |what: String| Err(PlannerError::new(what, span).hint(ACCEPTED).into());
    let outer = match join.join_type {
        JoinType::Inner => false,
        JoinType::Left => true,
        other => return refuse(format!("a {other} join with FOR SYSTEM_TIME AS OF is not supported")),
    };
    let mut columns = 0..join.right.schema().fields().len();
    let right_time = columns.find(|index| attribute(&join.right, *index) == Ok(TimeAttributeKind::Event));
    let is_newest = left_time.is_none();

    let versions = match (left_time, right_time) {
        (None, _) => TemporalVersion::Newest(key),
        (Some(left), Some(right)) => {
            TemporalVersion::ByTime(left, Column::from(join.right.schema().qualified_field(right)))
        }
        (Some(_), None) => {
            return refuse("FOR SYSTEM_TIME AS OF a table whose rows have no event time is not supported".into());
        }
    };

    let is_of = |expr: &Expr, schema: &DFSchema| {
        let columns = expr.column_refs();
        !columns.is_empty() && columns.iter().all(|column| schema.maybe_index_of_column(column).is_some())
    };
    let mut on = join.on;
    let mut others = Vec::new();

    for condition in conditions.into_iter().flat_map(split_conjunction_owned) {
        match condition {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right })
                if is_of(&left, join.left.schema()) && is_of(&right, join.right.schema()) =>
            {
                on.push((*left, *right));
            }
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right })
                if is_of(&right, join.left.schema()) && is_of(&left, join.right.schema()) =>
            {
                on.push((*right, *left));
            }
            other => others.push(other),
        }
    }

    if on.is_empty() && !is_newest {
        return refuse(
            "a join with FOR SYSTEM_TIME AS OF without an equality condition on the key is not supported".into(),
        );
    }

    let left = join.left;
    let right = join.right;
    let filter = conjunction(others);
    let node = TemporalNode { left, right, outer, on, versions, filter, schema: join.schema, span };
    Ok(LogicalPlan::Extension(Extension { node: Arc::new(node) }))
}

const ACCEPTED: &str = "accepted: a table with a PRIMARY KEY and a WATERMARK, or a view of the last row of each key by ROW_NUMBER() OVER \
                        (PARTITION BY key ORDER BY ts DESC) = 1";
