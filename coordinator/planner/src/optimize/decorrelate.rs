//! Decorrelates into joins the subqueries that DataFusion's rules do not support or translate incorrectly: those
//! correlated by conditions other than `=`; `EXISTS`, `IN`, `ANY` and `ALL` as values or inside `OR`; and correlated
//! `NOT IN`.
//!
//! A subquery is evaluated once for each distinct combination of the outer columns that it reads, called its domain.
//! The domain is joined with the subquery's input table, every later operator forwards the domain's columns, and the
//! outer query is joined with the result on these columns. [`subquery_predicates`] has already rewritten all other
//! subqueries to scalar ones. A `LATERAL` table is handled the same way, but all of its rows are joined.
//!
//! Each `is_edition_at_least` check guards a planner fix. A job whose state predates the fix keeps its old plan.

use super::correlation_domain::{CorrelationDomain, project_first_column_as};
use super::subquery_predicates;
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::logical::nodes::WindowTvf;
use crate::logical::size;
use crate::text::error::SqlSpan;
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{JoinType, Result};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::utils::merge_schema;
use datafusion_expr::{Expr, Join, LogicalPlan, LogicalPlanBuilder, Subquery, ident, lit};

/// Which subqueries [`decorrelate_subqueries`] replaces.
#[derive(Clone, Copy)]
pub enum SubquerySelection {
    /// Leaves to DataFusion those that it can turn into semi joins and anti joins.
    ExceptSemiJoins,
    All,
}

/// Replaces the selected subqueries by joins.
pub fn decorrelate_subqueries(plan: LogicalPlan, selection: SubquerySelection) -> Result<LogicalPlan> {
    // Makes the names of the generated columns unique.
    let mut subquery_number = 0;
    let replaced = plan.transform_up_with_subqueries(|node| {
        let input = match &node {
            LogicalPlan::Filter(filter) => filter.input.clone(),
            LogicalPlan::Projection(projection) => projection.input.clone(),
            LogicalPlan::Aggregate(aggregate) => aggregate.input.clone(),
            LogicalPlan::Join(join) => {
                subquery_number += 1;
                return Ok(match decorrelate_if_lateral(join, subquery_number)? {
                    Some(decorrelated) => Transformed::yes(decorrelated),
                    None => Transformed::no(node),
                });
            }
            _ => return Ok(Transformed::no(node)),
        };
        if !node.expressions().iter().any(subquery_predicates::has_subquery) {
            return Ok(Transformed::no(node));
        }

        let decorrelator = NodeDecorrelator {
            node: &node,
            input: &input,
            joined_input: input.as_ref().clone(),
            precomputed_values: Vec::new(),
            subquery_number: &mut subquery_number,
        };
        decorrelator.rebuild_node_with_joins(selection).and_then(require_within_size_limits).map(Transformed::yes)
    })?;
    Ok(replaced.data)
}

/// None if the join's right side does not read its left side.
fn decorrelate_if_lateral(join: &Join, subquery_number: usize) -> Result<Option<LogicalPlan>> {
    // Only LATERAL reads the left side. Other outer references belong to the enclosing query, even if a table there has
    // the same name.
    if !is_lateral(&join.right) {
        return Ok(None);
    }
    let Some(domain) = CorrelationDomain::from_outer_references(&join.right, &join.left, subquery_number)? else {
        return Ok(None);
    };
    domain.decorrelate_lateral_join(join).and_then(require_within_size_limits).map(Some)
}

/// Replaces the subqueries in the expressions of one filter, projection or aggregate.
struct NodeDecorrelator<'a> {
    node: &'a LogicalPlan,
    input: &'a LogicalPlan,
    /// The input, joined with the subqueries that have been replaced so far.
    joined_input: LogicalPlan,
    /// DataFusion does not decorrelate subqueries inside an aggregate, so they become columns of its input.
    precomputed_values: Vec<Expr>,
    subquery_number: &'a mut usize,
}

impl NodeDecorrelator<'_> {
    fn rebuild_node_with_joins(mut self, selection: SubquerySelection) -> Result<LogicalPlan> {
        let schema = self.input.schema();
        if let LogicalPlan::Filter(filter) = self.node {
            let written = filter.predicate.clone();
            let predicate = match selection {
                SubquerySelection::ExceptSemiJoins => {
                    subquery_predicates::rewrite_subqueries_in_condition(written, schema)?
                }
                SubquerySelection::All => subquery_predicates::rewrite_to_scalar_subqueries(written, schema)?,
            };
            let condition = self.replace_scalar_subqueries(predicate)?;
            let columns = schema.columns().into_iter().map(Expr::Column);
            return LogicalPlanBuilder::from(self.joined_input).filter(condition)?.project(columns)?.build();
        }

        let names = NamePreserver::new(self.node);
        let mut exprs = Vec::new();
        for expr in self.node.expressions() {
            let name = names.save(&expr);
            let with_scalar_subqueries = name.restore(subquery_predicates::rewrite_to_scalar_subqueries(expr, schema)?);
            exprs.push(self.replace_scalar_subqueries(with_scalar_subqueries)?);
        }

        let LogicalPlan::Aggregate(aggregate) = self.node else {
            return LogicalPlanBuilder::from(self.joined_input).project(exprs)?.build();
        };
        // An aggregate's expressions are its grouping keys, followed by its calls.
        let calls = exprs.split_off(aggregate.group_expr.len());
        let columns = self.joined_input.schema().columns().into_iter().map(Expr::Column).chain(self.precomputed_values);
        LogicalPlanBuilder::from(self.joined_input).project(columns)?.aggregate(exprs, calls)?.build()
    }

    fn replace_scalar_subqueries(&mut self, expr: Expr) -> Result<Expr> {
        let name = NamePreserver::new(self.node).save(&expr);
        let replaced = expr.transform_up(|expr| match expr {
            Expr::ScalarSubquery(subquery) => self.replace_subquery_with_column(subquery),
            other => Ok(Transformed::no(other)),
        })?;
        Ok(name.restore(replaced.data))
    }

    fn replace_subquery_with_column(&mut self, subquery: Subquery) -> Result<Transformed<Expr>> {
        *self.subquery_number += 1;
        let number = *self.subquery_number;
        let name = format!("__value_{number}");

        if let Some(domain) = CorrelationDomain::from_outer_references(&subquery.subquery, self.input, number)? {
            self.joined_input = domain.join_scalar_subquery(self.joined_input.clone(), &subquery.subquery, &name)?;
        } else if !subquery.subquery.all_out_ref_exprs().is_empty() {
            // The subquery reads only columns of an enclosing query. These references are resolved when that query is
            // decorrelated.
            let right = project_first_column_as(subquery.subquery.as_ref().clone(), &name, vec![])?;
            let left = LogicalPlanBuilder::from(self.joined_input.clone());
            self.joined_input = left.join_on(right, JoinType::Left, [lit(true)])?.build()?;
        } else if matches!(self.node, LogicalPlan::Aggregate(_)) {
            self.precomputed_values.push(Expr::ScalarSubquery(subquery).alias(&name));
        } else {
            // DataFusion's rules handle an uncorrelated subquery.
            return Ok(Transformed::no(Expr::ScalarSubquery(subquery)));
        }
        Ok(Transformed::yes(ident(name)))
    }
}

fn is_lateral(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::SubqueryAlias(alias) => is_lateral(&alias.input),
        LogicalPlan::Subquery(_) => true,
        _ => false,
    }
}

/// Checks the plan's size limit, because decorrelating each subquery adds another copy of the outer query.
fn require_within_size_limits(plan: LogicalPlan) -> Result<LogicalPlan> {
    size::check_plan_size(&plan, SqlSpan::UNKNOWN)?;
    Ok(plan)
}

pub fn has_subquery(plan: &LogicalPlan) -> Result<bool> {
    plan.exists(|node| Ok(node.expressions().iter().any(subquery_predicates::has_subquery_or_outer_reference)))
}

/// Whether the plan has an EXISTS or IN over a correlated aggregate without keys. DataFusion's rules would lose that
/// aggregate's row for empty input.
pub fn has_predicate_over_correlated_aggregate(plan: &LogicalPlan) -> Result<bool> {
    any_expression_matches(plan, subquery_predicates::is_predicate_over_correlated_aggregate)
}

fn any_expression_matches(plan: &LogicalPlan, predicate: fn(&Expr) -> bool) -> Result<bool> {
    let mut is_found = false;
    plan.apply_with_subqueries(|node| {
        is_found |= node.expressions().iter().any(|expr| expr.exists(|expr| Ok(predicate(expr))).unwrap_or(false));
        Ok(if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    Ok(is_found)
}

/// Whether every column that a plan node uses is provided by its inputs. DataFusion's decorrelation breaks this if a
/// nested subquery reads a column of the outermost query.
fn reads_only_input_columns(node: &LogicalPlan) -> bool {
    let schema = merge_schema(&node.inputs());
    schema.fields().is_empty()
        || node.expressions().iter().flat_map(Expr::column_refs).all(|column| schema.has_column(column))
}

/// Whether DataFusion's rules have correctly removed all subqueries of the plan.
pub fn is_fully_decorrelated(before: &LogicalPlan, after: &LogicalPlan) -> Result<bool> {
    let has_correlated_not_in = any_expression_matches(before, subquery_predicates::is_correlated_not_in)?;
    let mut is_decorrelated = true;
    after.apply_with_subqueries(|node| {
        if let LogicalPlan::Join(join) = node {
            is_decorrelated &= is_usable_join(join, has_correlated_not_in);
        }
        is_decorrelated &= !node.expressions().iter().any(subquery_predicates::has_subquery_or_outer_reference)
            && reads_only_input_columns(node);
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(is_decorrelated)
}

/// Whether a join that DataFusion's rules have produced can run on a stream and gives the right rows.
fn is_usable_join(join: &Join, has_correlated_not_in: bool) -> bool {
    // A mark join, which appends whether each row has a match, has no streaming operator.
    let is_mark_join = matches!(join.join_type, JoinType::LeftMark | JoinType::RightMark);
    // DataFusion plans NOT IN as a null-aware anti join. That considers all rows of the subquery, whereas a
    // correlated NOT IN must consider only those for the current outer row.
    let is_wrong_not_in = join.null_aware
        && has_correlated_not_in
        && !joins_windowed_inputs(join)
        && is_edition_at_least(PlannerEdition::Second);
    !is_mark_join && !is_wrong_not_in
}

/// Whether this is a NOT IN between windowed inputs, whose keys are the two window bounds and the compared value. It
/// runs window by window, so a correlation by the bounds is handled correctly.
fn joins_windowed_inputs(join: &Join) -> bool {
    const WINDOW_BOUND_KEYS: usize = 2;
    join.on.len() > WINDOW_BOUND_KEYS && contains_window_tvf(&join.left) && contains_window_tvf(&join.right)
}

fn contains_window_tvf(plan: &LogicalPlan) -> bool {
    plan.exists(|node| match node {
        LogicalPlan::Extension(extension) => Ok(extension.node.as_any().is::<WindowTvf>()),
        _ => Ok(false),
    })
    .unwrap_or(false)
}
