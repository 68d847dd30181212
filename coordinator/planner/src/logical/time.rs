//! Time attributes: whether a column of a plan is still a source's event time, or processing time.
//!
//! A column keeps its attribute through renames, filters, views, UNION ALL and joins. A window function moves it to
//! `window_time`; an aggregate keeps only a `window_time` that it groups by.

use super::catalog::{ColumnKind, PlannerTable};
use super::nodes::{OperatorNode, TimeAttribute, WindowTvf};
use super::pattern::MatchNode;
use super::temporal::TemporalNode;
use super::ttl::TtlNode;
use super::unnest::UnnestNode;
use crate::functions::LIBRARY;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_expr::{Expr, LogicalPlan, Sort};
use ef_proto::function::Builtin;
use std::any::Any;

/// Whether a time attribute is event time or processing time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeAttributeKind {
    Event,
    Processing,
}

/// The time attribute of the column at `index` of `plan`, or the reason why it has none.
pub fn attribute(plan: &LogicalPlan, index: usize) -> Result<TimeAttributeKind, String> {
    let name = plan.schema().field(index).name().clone();
    match plan {
        LogicalPlan::TableScan(scan) => {
            let Some(table) = scan.source.downcast_ref::<PlannerTable>().map(|source| &source.table) else {
                return Err(format!("`{name}` is not a column of a table"));
            };

            let column = match &scan.projection {
                Some(projection) => &table.columns[projection[index]],
                None => &table.columns[index],
            };
            if matches!(column.kind, ColumnKind::Proctime) {
                return Ok(TimeAttributeKind::Processing);
            }

            match &table.watermark {
                Some(watermark) if watermark.column == column.field.name => Ok(TimeAttributeKind::Event),
                Some(watermark) => Err(format!(
                    "the watermark of table `{}` is on `{}`, not on `{name}`",
                    table.name, watermark.column
                )),
                None => Err(format!("table `{}` has no watermark on `{name}`", table.name)),
            }
        }
        LogicalPlan::Projection(projection) => expression(&projection.expr[index], &projection.input),
        LogicalPlan::SubqueryAlias(alias) => attribute(&alias.input, index),
        LogicalPlan::Filter(filter) => attribute(&filter.input, index),
        LogicalPlan::Sort(sort) => attribute(&sort.input, index),
        LogicalPlan::Limit(limit) => attribute(&limit.input, index),
        LogicalPlan::Repartition(repartition) => attribute(&repartition.input, index),
        LogicalPlan::Subquery(subquery) => attribute(&subquery.subquery, index),
        LogicalPlan::Union(union) => {
            let mut of_inputs = union.inputs.iter().map(|input| attribute(input, index));
            let first = of_inputs.next().unwrap_or_else(|| Err("an empty UNION".into()))?;
            for other in of_inputs {
                if other? != first {
                    return Err(format!(
                        "`{name}` is event time in one part of the UNION and processing time in another"
                    ));
                }
            }
            Ok(first)
        }
        LogicalPlan::Join(join) => {
            let left = join.left.schema().fields().len();
            if plan.schema().fields().len() < left {
                attribute(&join.right, index)
            } else if index < left {
                attribute(&join.left, index)
            } else {
                attribute(&join.right, index - left)
            }
        }
        LogicalPlan::Window(window) if index < window.input.schema().fields().len() => attribute(&window.input, index),
        LogicalPlan::Aggregate(aggregate) => match aggregate.group_expr.get(index) {
            Some(group) if is_window_time(group, &aggregate.input) => expression(group, &aggregate.input),
            Some(_) => Err(format!(
                "`{name}` is not a time attribute after a GROUP BY; only the window_time of a window remains one"
            )),
            None => Err("an aggregate carries no watermark, so its result is not a time attribute".into()),
        },
        LogicalPlan::Distinct(_) => Err(format!("`{name}` is not a time attribute after a DISTINCT")),
        LogicalPlan::Extension(extension) => {
            if let Some(tvf) = extension.node.as_any().downcast_ref::<WindowTvf>() {
                let start = tvf.window_start_index();
                return match index.checked_sub(start) {
                    Some(2) => Ok(match tvf.time {
                        TimeAttribute::Event(_) => TimeAttributeKind::Event,
                        TimeAttribute::Processing(_) => TimeAttributeKind::Processing,
                    }),
                    Some(_) => Err(format!("`{name}` is a window's bound; the window's time attribute is window_time")),
                    None => Err(format!(
                        "after a window function the time attribute is window_time, not `{name}`; use \
                     window_time instead"
                    )),
                };
            }

            if let Some(node) = extension.node.as_any().downcast_ref::<MatchNode>() {
                let measure = index.checked_sub(node.partition_by.len());
                return match (measure.is_some_and(|measure| node.is_time(measure)), &node.time) {
                    (true, TimeAttribute::Event(_)) => Ok(TimeAttributeKind::Event),
                    (true, TimeAttribute::Processing(_)) => Ok(TimeAttributeKind::Processing),
                    (false, _) => Err(format!(
                        "after MATCH_RECOGNIZE the time attribute is MATCH_ROWTIME(), not `{name}`; use a \
                         measure defined as MATCH_ROWTIME()"
                    )),
                };
            }

            if let Some(node) = extension.node.as_any().downcast_ref::<OperatorNode>()
                && let Some(time) = node.operator.time_arg().map(|arg| &node.args[arg])
            {
                let other = || {
                    format!(
                        "in the result of {}, use the time attribute `{}`, not `{name}`",
                        node.operator.function(),
                        time.name
                    )
                };
                return (name == time.name).then_some(TimeAttributeKind::Event).ok_or_else(other);
            }

            match passing(extension.node.as_any()) {
                Some((input, passed)) if index < passed => attribute(input, index),
                _ => Err(format!("`{name}` is not a time attribute")),
            }
        }
        _ => Err(format!("`{name}` is not a time attribute")),
    }
}

/// The time attribute that a sort orders by first, which is the only order a stream supports. Further sort keys may break ties.
pub fn order(sort: &Sort) -> Option<(usize, TimeAttributeKind)> {
    let (by, others) = sort.expr.split_first()?;
    let Expr::Column(column) = &by.expr else { return None };
    let index = sort.input.schema().maybe_index_of_column(column).filter(|_| by.asc)?;
    let time = attribute(&sort.input, index).ok()?;
    (others.is_empty() || time == TimeAttributeKind::Event).then_some((index, time))
}

/// The error for an ORDER BY that does not start with a time attribute.
pub fn no_order(span: SqlSpan) -> PlannerError {
    let hint = "accepted: ORDER BY the column of a WATERMARK, ascending, optionally followed by other columns; ORDER BY \
     … LIMIT n; otherwise a stream emits rows as they arrive: sort the output afterwards";
    PlannerError::new("ORDER BY without LIMIT is not supported", span).hint(hint)
}

/// For a node that forwards input columns, returns its input and the number of forwarded columns.
fn passing(node: &dyn Any) -> Option<(&LogicalPlan, usize)> {
    let called = node.downcast_ref::<OperatorNode>().map(|node| (&*node.input, node.input.schema().fields().len()));
    let joined = node.downcast_ref::<TemporalNode>().map(|node| (&*node.left, node.left.schema().fields().len()));
    let kept = node.downcast_ref::<TtlNode>().map(|node| (&*node.input, node.input.schema().fields().len()));
    called.or(joined).or(kept).or_else(|| node.downcast_ref::<UnnestNode>().map(|node| (&*node.input, node.passed())))
}

fn expression(expr: &Expr, input: &LogicalPlan) -> Result<TimeAttributeKind, String> {
    match expr {
        Expr::Column(column) => match input.schema().index_of_column(column) {
            Ok(index) => attribute(input, index),
            Err(_) => Err(format!("`{}` is not a time attribute", column.name)),
        },
        Expr::Alias(alias) => expression(&alias.expr, input),
        Expr::ScalarFunction(call) if call.func == LIBRARY.scalars[Builtin::CurrentTimestamp.name()] => {
            Ok(TimeAttributeKind::Processing)
        }
        other => Err(format!("`{other}` is calculated, so it carries no watermark and is not a time attribute")),
    }
}

/// Whether a grouping expression is the `window_time` of a window function, passed on unchanged.
fn is_window_time(expr: &Expr, input: &LogicalPlan) -> bool {
    let column = match expr {
        Expr::Column(column) => column,
        Expr::Alias(alias) => return is_window_time(&alias.expr, input),
        _ => return false,
    };
    let Ok(index) = input.schema().index_of_column(column) else { return false };
    window_time_at(input, index)
}

fn window_time_at(plan: &LogicalPlan, index: usize) -> bool {
    match plan {
        LogicalPlan::Extension(extension) => match extension.node.as_any().downcast_ref::<WindowTvf>() {
            Some(tvf) if index == tvf.window_start_index() + 2 => true,
            Some(tvf) if index < tvf.window_start_index() => window_time_at(&tvf.input, index),
            _ => match passing(extension.node.as_any()) {
                Some((input, passed)) if index < passed => window_time_at(input, index),
                _ => false,
            },
        },
        LogicalPlan::Projection(projection) => is_window_time(&projection.expr[index], &projection.input),
        LogicalPlan::Aggregate(aggregate) => {
            aggregate.group_expr.get(index).is_some_and(|group| is_window_time(group, &aggregate.input))
        }
        LogicalPlan::SubqueryAlias(alias) => window_time_at(&alias.input, index),
        LogicalPlan::Filter(filter) => window_time_at(&filter.input, index),
        LogicalPlan::Union(union) => union.inputs.iter().all(|input| window_time_at(input, index)),
        LogicalPlan::Join(join) => {
            let left = join.left.schema().fields().len();
            if index < left { window_time_at(&join.left, index) } else { window_time_at(&join.right, index - left) }
        }
        _ => false,
    }
}
