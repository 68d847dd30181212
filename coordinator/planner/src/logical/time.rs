//! Time attributes: whether a column of a plan is still a source's event time, or processing time.
//!
//! A column keeps its attribute through renames, filters, views, UNION ALL and joins. A window function moves it to
//! `window_time`; an aggregate keeps only a `window_time` that it groups by.

use super::catalog::{ColumnKind, PlannerTable};
use super::nodes::{OperatorNode, TimeAttribute, WindowTvf};
use super::pattern::MatchNode;
use super::process::ProcessNode;
use super::temporal::TemporalNode;
use super::ttl::TtlNode;
use super::unnest::UnnestNode;
use crate::functions::LIBRARY;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_expr::{Expr, LogicalPlan, Sort, TableScan};
use ef_proto::function::Builtin;
use std::any::Any;

/// Whether a time attribute is event time or processing time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeAttributeKind {
    Event,
    Processing,
}

impl From<&TimeAttribute> for TimeAttributeKind {
    fn from(time: &TimeAttribute) -> TimeAttributeKind {
        match time {
            TimeAttribute::Event(_) => TimeAttributeKind::Event,
            TimeAttribute::Processing(_) => TimeAttributeKind::Processing,
        }
    }
}

/// The position of `window_time` relative to `window_start`.
const WINDOW_TIME_OFFSET: usize = 2;

/// The time attribute of the column at `index` of `plan`, or the reason why it has none.
pub fn column_time_attribute(plan: &LogicalPlan, index: usize) -> Result<TimeAttributeKind, String> {
    let name = plan.schema().field(index).name().clone();
    match plan {
        LogicalPlan::TableScan(scan) => scanned_column_time_attribute(scan, index, &name),
        LogicalPlan::Projection(projection) => expr_time_attribute(&projection.expr[index], &projection.input),
        LogicalPlan::SubqueryAlias(alias) => column_time_attribute(&alias.input, index),
        LogicalPlan::Filter(filter) => column_time_attribute(&filter.input, index),
        LogicalPlan::Sort(sort) => column_time_attribute(&sort.input, index),
        LogicalPlan::Limit(limit) => column_time_attribute(&limit.input, index),
        LogicalPlan::Repartition(repartition) => column_time_attribute(&repartition.input, index),
        LogicalPlan::Subquery(subquery) => column_time_attribute(&subquery.subquery, index),
        LogicalPlan::Union(union) => {
            let mut input_kinds = union.inputs.iter().map(|input| column_time_attribute(input, index));
            let first = input_kinds.next().unwrap_or_else(|| Err("an empty UNION".into()))?;
            for other in input_kinds {
                if other? != first {
                    return Err(format!(
                        "`{name}` is event time in one part of the UNION and processing time in another"
                    ));
                }
            }
            Ok(first)
        }
        LogicalPlan::Join(join) => {
            let left_width = join.left.schema().fields().len();
            if plan.schema().fields().len() < left_width {
                // The join outputs only its right side, as a right semi join does.
                column_time_attribute(&join.right, index)
            } else if index < left_width {
                column_time_attribute(&join.left, index)
            } else {
                column_time_attribute(&join.right, index - left_width)
            }
        }
        LogicalPlan::Window(window) if index < window.input.schema().fields().len() => {
            column_time_attribute(&window.input, index)
        }
        LogicalPlan::Aggregate(aggregate) => match aggregate.group_expr.get(index) {
            Some(group) if is_window_time(group, &aggregate.input) => expr_time_attribute(group, &aggregate.input),
            Some(_) => Err(format!(
                "`{name}` is not a time attribute after a GROUP BY; only the window_time of a window remains one"
            )),
            None => Err("an aggregate carries no watermark, so its result is not a time attribute".into()),
        },
        LogicalPlan::Distinct(_) => Err(format!("`{name}` is not a time attribute after a DISTINCT")),
        LogicalPlan::Extension(extension) => {
            if let Some(result) = time_attribute_set_by_node(extension.node.as_any(), index, &name) {
                return result;
            }
            match forwarded_input_columns(extension.node.as_any()) {
                Some((input, forwarded_count)) if index < forwarded_count => column_time_attribute(input, index),
                _ => Err(format!("`{name}` is not a time attribute")),
            }
        }
        _ => Err(format!("`{name}` is not a time attribute")),
    }
}

fn scanned_column_time_attribute(scan: &TableScan, index: usize, name: &str) -> Result<TimeAttributeKind, String> {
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
        Some(watermark) => {
            Err(format!("the watermark of table `{}` is on `{}`, not on `{name}`", table.name, watermark.column))
        }
        None => Err(format!("table `{}` has no watermark on `{name}`", table.name)),
    }
}

/// The time attribute of a column of a node that replaces its input's time attribute. None for other nodes.
fn time_attribute_set_by_node(node: &dyn Any, index: usize, name: &str) -> Option<Result<TimeAttributeKind, String>> {
    if let Some(window) = node.downcast_ref::<WindowTvf>() {
        return Some(match index.checked_sub(window.window_start_index()) {
            Some(WINDOW_TIME_OFFSET) => Ok(TimeAttributeKind::from(&window.time)),
            Some(_) => Err(format!("`{name}` is a window's bound; the window's time attribute is window_time")),
            None => Err(format!(
                "after a window function the time attribute is window_time, not `{name}`; use window_time instead"
            )),
        });
    }

    if let Some(node) = node.downcast_ref::<MatchNode>() {
        let measure = index.checked_sub(node.partition_by.len());
        if measure.is_some_and(|measure| node.is_time_attribute_measure(measure)) {
            return Some(Ok(TimeAttributeKind::from(&node.time)));
        }
        return Some(Err(format!(
            "after MATCH_RECOGNIZE the time attribute is MATCH_ROWTIME(), not `{name}`; use a measure defined as \
             MATCH_ROWTIME()"
        )));
    }

    if let Some(node) = node.downcast_ref::<ProcessNode>() {
        return Some(match node.event_time {
            _ if node.rowtime_index() != Some(index) => Err(format!(
                "after a process table function the time attribute is `rowtime`, not `{name}`; a call with on_time has it"
            )),
            Some(_) => Ok(TimeAttributeKind::Event),
            None => Ok(TimeAttributeKind::Processing),
        });
    }

    let node = node.downcast_ref::<OperatorNode>()?;
    let time_column = &node.args[node.operator.event_time_argument()?].name;
    if name == time_column {
        return Some(Ok(TimeAttributeKind::Event));
    }
    let function = node.operator.function_name();
    Some(Err(format!("in the result of {function}, use the time attribute `{time_column}`, not `{name}`")))
}

/// The time attribute that a sort orders by first, which is the only order a stream supports. Further sort keys may
/// break ties.
pub fn sort_time_attribute(sort: &Sort) -> Option<(usize, TimeAttributeKind)> {
    let (first_key, other_keys) = sort.expr.split_first()?;
    let Expr::Column(column) = &first_key.expr else { return None };
    if !first_key.asc {
        return None;
    }

    let index = sort.input.schema().maybe_index_of_column(column)?;
    let time = column_time_attribute(&sort.input, index).ok()?;
    (other_keys.is_empty() || time == TimeAttributeKind::Event).then_some((index, time))
}

/// The error for an ORDER BY that does not start with a time attribute.
pub fn unsupported_order_by_error(span: SqlSpan) -> PlannerError {
    let hint = "accepted: any ORDER BY in the outermost query over bounded tables, such as files; ORDER BY the column \
                of a WATERMARK, ascending, optionally followed by other columns; ORDER BY … LIMIT n";
    PlannerError::new("ORDER BY without LIMIT is not supported on an unbounded table, or in a view or subquery", span)
        .hint(hint)
}

/// For a node that forwards input columns, returns its input and the number of forwarded columns.
fn forwarded_input_columns(node: &dyn Any) -> Option<(&LogicalPlan, usize)> {
    if let Some(unnest) = node.downcast_ref::<UnnestNode>() {
        return Some((&unnest.input, unnest.forwarded_column_count()));
    }

    let input = if let Some(operator) = node.downcast_ref::<OperatorNode>() {
        &operator.input
    } else if let Some(join) = node.downcast_ref::<TemporalNode>() {
        &join.left
    } else {
        &node.downcast_ref::<TtlNode>()?.input
    };
    Some((input, input.schema().fields().len()))
}

fn expr_time_attribute(expr: &Expr, input: &LogicalPlan) -> Result<TimeAttributeKind, String> {
    match expr {
        Expr::Column(column) => match input.schema().index_of_column(column) {
            Ok(index) => column_time_attribute(input, index),
            Err(_) => Err(format!("`{}` is not a time attribute", column.name)),
        },
        Expr::Alias(alias) => expr_time_attribute(&alias.expr, input),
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
    is_window_time_column(input, index)
}

fn is_window_time_column(plan: &LogicalPlan, index: usize) -> bool {
    match plan {
        LogicalPlan::Extension(extension) => match extension.node.as_any().downcast_ref::<WindowTvf>() {
            Some(tvf) if index == tvf.window_start_index() + WINDOW_TIME_OFFSET => true,
            Some(tvf) if index < tvf.window_start_index() => is_window_time_column(&tvf.input, index),
            _ => match forwarded_input_columns(extension.node.as_any()) {
                Some((input, forwarded_count)) if index < forwarded_count => is_window_time_column(input, index),
                _ => false,
            },
        },
        LogicalPlan::Projection(projection) => is_window_time(&projection.expr[index], &projection.input),
        LogicalPlan::Aggregate(aggregate) => {
            aggregate.group_expr.get(index).is_some_and(|group| is_window_time(group, &aggregate.input))
        }
        LogicalPlan::SubqueryAlias(alias) => is_window_time_column(&alias.input, index),
        LogicalPlan::Filter(filter) => is_window_time_column(&filter.input, index),
        LogicalPlan::Union(union) => union.inputs.iter().all(|input| is_window_time_column(input, index)),
        LogicalPlan::Join(join) => {
            let left_width = join.left.schema().fields().len();
            if index < left_width {
                is_window_time_column(&join.left, index)
            } else {
                is_window_time_column(&join.right, index - left_width)
            }
        }
        _ => false,
    }
}
