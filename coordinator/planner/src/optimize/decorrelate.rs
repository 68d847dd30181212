//! Decorrelates into joins the subqueries that DataFusion's rules do not support or translate incorrectly: those
//! correlated by conditions other than `=`; `EXISTS`, `IN`, `ANY` and `ALL` as values or inside `OR`; and correlated
//! `NOT IN`.
//!
//! A subquery is evaluated once for each distinct combination of the outer columns that it reads, called its domain.
//! The domain is joined with the subquery's input table, every later operator forwards the domain's columns, and the
//! outer query is joined with the result on these columns. [`subquery_predicates`] has already rewritten all other
//! subqueries to scalar ones. A `LATERAL` table is handled the same way, but all of its rows are joined.

use super::subquery_predicates;
use crate::contract::edition::{PlannerEdition, since};
use crate::logical::nodes::WindowTvf;
use crate::logical::size;
use crate::text::error::SqlSpan;
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, DFSchema, JoinType, NullEquality, Result, not_impl_err};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::utils::merge_schema;
use datafusion_expr::{
    Aggregate, Distinct, Expr, ExprSchemable, Join, LogicalPlan, LogicalPlanBuilder, Operator, Subquery, binary_expr,
    ident, lit, when,
};

/// Replaces subqueries by joins. With `includes_semi_joins`, also those that DataFusion could turn into semi joins and
/// anti joins.
pub fn decorrelate_subqueries(plan: LogicalPlan, includes_semi_joins: bool) -> Result<LogicalPlan> {
    // Makes the names of the generated columns unique.
    let mut subquery_number = 0;
    let replaced = plan.transform_up_with_subqueries(|node| {
        let input = match &node {
            LogicalPlan::Filter(filter) => filter.input.clone(),
            LogicalPlan::Projection(projection) => projection.input.clone(),
            LogicalPlan::Aggregate(aggregate) => aggregate.input.clone(),
            LogicalPlan::Join(join) => {
                subquery_number += 1;
                // Only LATERAL reads the left side. Other outer references belong to the enclosing query, even if a
                // table there has the same name.
                if is_lateral(&join.right)
                    && let Some(domain) =
                        CorrelationDomain::from_outer_references(&join.right, &join.left, subquery_number)?
                {
                    return domain
                        .decorrelate_lateral_join(join)
                        .and_then(require_within_size_limits)
                        .map(Transformed::yes);
                }
                return Ok(Transformed::no(node));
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
        decorrelator
            .rebuild_node_with_joins(includes_semi_joins)
            .and_then(require_within_size_limits)
            .map(Transformed::yes)
    })?;
    Ok(replaced.data)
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
    fn rebuild_node_with_joins(mut self, includes_semi_joins: bool) -> Result<LogicalPlan> {
        let schema = self.input.schema();
        if let LogicalPlan::Filter(filter) = self.node {
            let predicate = subquery_predicates::rewrite_subqueries_in_condition(
                filter.predicate.clone(),
                schema,
                includes_semi_joins,
            )?;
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
        is_decorrelated &= match node {
            LogicalPlan::Join(join) => {
                let is_mark_join = matches!(join.join_type, JoinType::LeftMark | JoinType::RightMark);
                let lacks_rows = join.null_aware
                    && has_correlated_not_in
                    && !joins_windowed_inputs(join)
                    && since(PlannerEdition::Second);
                !is_mark_join && !lacks_rows
            }
            _ => true,
        };
        is_decorrelated &= !node.expressions().iter().any(subquery_predicates::has_subquery_or_outer_reference)
            && reads_only_input_columns(node);
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(is_decorrelated)
}

/// Whether this is a NOT IN between windowed inputs. Lowering removes the window bounds from its keys and joins window
/// by window.
fn joins_windowed_inputs(join: &Join) -> bool {
    join.on.len() > 2 && contains_window_tvf(&join.left) && contains_window_tvf(&join.right)
}

fn contains_window_tvf(plan: &LogicalPlan) -> bool {
    plan.exists(|node| match node {
        LogicalPlan::Extension(extension) => Ok(extension.node.as_any().is::<WindowTvf>()),
        _ => Ok(false),
    })
    .unwrap_or(false)
}

/// The distinct values of the outer query's columns that a correlated subquery reads. The subquery is evaluated once
/// for each combination.
struct CorrelationDomain {
    /// The outer query's columns that the subquery reads, each with the unique name that it gets during decorrelation.
    columns: Vec<(Column, String)>,
    plan: LogicalPlan,
}

impl CorrelationDomain {
    /// The distinct values of the `outer` columns that the subquery reads, or None if it reads none.
    fn from_outer_references(
        subquery: &LogicalPlan,
        outer: &LogicalPlan,
        number: usize,
    ) -> Result<Option<CorrelationDomain>> {
        let mut columns: Vec<(Column, String)> = Vec::new();
        for expr in subquery.all_out_ref_exprs() {
            if let Expr::OuterReferenceColumn(_, column) = expr
                && outer.schema().has_column(&column)
                && columns.iter().all(|(known, _)| *known != column)
            {
                let name = format!("__outer_{number}_{}", columns.len());
                columns.push((column, name));
            }
        }

        if columns.is_empty() {
            return Ok(None);
        }

        let named = columns.iter().map(|(column, name)| Expr::Column(column.clone()).alias(name));
        let plan = LogicalPlanBuilder::from(outer.clone()).project(named)?.distinct()?.build()?;
        Ok(Some(CorrelationDomain { columns, plan }))
    }

    /// Joins the outer rows with the subquery, whose value becomes the column `value_name`.
    fn join_scalar_subquery(
        &self,
        outer: LogicalPlan,
        subquery: &LogicalPlan,
        value_name: &str,
    ) -> Result<LogicalPlan> {
        let plan = self.decorrelate_plan(subquery, true)?;
        let keys = self.alias_domain_columns(plan.schema(), "")?;
        let right = project_first_column_as(plan, value_name, keys)?;

        let conditions =
            self.columns.iter().map(|(column, name)| null_safe_equal(Expr::Column(column.clone()), ident(name)));
        LogicalPlanBuilder::from(outer).join_on(right, JoinType::Left, conditions)?.build()
    }

    /// Decorrelates a LATERAL join, whose right side reads columns of the left side.
    fn decorrelate_lateral_join(&self, join: &Join) -> Result<LogicalPlan> {
        if !matches!(join.join_type, JoinType::Inner | JoinType::Left) {
            return not_impl_err!("a {} JOIN with LATERAL is not supported", join.join_type);
        }

        let right = self.decorrelate_plan(&join.right, false)?;
        let mut conditions = Vec::new();
        for (key, (outer_column, _)) in self.find_domain_columns(right.schema())?.into_iter().zip(&self.columns) {
            conditions.push(null_safe_equal(Expr::Column(outer_column.clone()), key));
        }
        conditions.extend(join.on.iter().map(|(left, right)| left.clone().eq(right.clone())));
        conditions.extend(join.filter.clone());

        LogicalPlanBuilder::from(join.left.as_ref().clone())
            .join_on(right, join.join_type, conditions)?
            .project(join.schema.columns().into_iter().map(Expr::Column))?
            .build()
    }

    /// Finds in `schema` the columns that carry the outer query's values into a decorrelated subquery.
    fn find_domain_columns(&self, schema: &DFSchema) -> Result<Vec<Expr>> {
        let mut keys = Vec::new();
        for (_, name) in &self.columns {
            let (qualifier, field) = schema.qualified_field_with_unqualified_name(name)?;
            keys.push(Expr::Column(Column::new(qualifier.cloned(), field.name())));
        }
        Ok(keys)
    }

    /// The domain's columns in `schema`, each aliased with its unqualified name and `suffix`.
    fn alias_domain_columns(&self, schema: &DFSchema, suffix: &str) -> Result<Vec<Expr>> {
        let keys = self.find_domain_columns(schema)?;
        Ok(keys.into_iter().zip(&self.columns).map(|(key, (_, name))| key.alias(format!("{name}{suffix}"))).collect())
    }

    fn is_referenced_by(&self, plan: &LogicalPlan) -> bool {
        plan.all_out_ref_exprs().iter().any(|expr| match expr {
            Expr::OuterReferenceColumn(_, column) => self.columns.iter().any(|(known, _)| known == column),
            _ => false,
        })
    }

    /// Replaces the outer references in a subquery's expression by the joined columns that carry the outer query's
    /// values.
    fn resolve_outer_references(&self, expr: Expr, schema: &DFSchema) -> Result<Expr> {
        let keys = self.find_domain_columns(schema)?;
        let resolved = expr.transform_up(|expr| match &expr {
            Expr::OuterReferenceColumn(_, column) => {
                let index = self.columns.iter().position(|(known, _)| known == column);
                Ok(index.map_or(Transformed::no(expr), |index| Transformed::yes(keys[index].clone())))
            }
            _ => Ok(Transformed::no(expr)),
        })?;
        Ok(resolved.data)
    }

    /// Resolves the outer references in expressions of `node`, without changing the names of its output columns.
    fn resolve_keeping_names(&self, exprs: &[Expr], node: &LogicalPlan, schema: &DFSchema) -> Result<Vec<Expr>> {
        let names = NamePreserver::new(node);
        exprs
            .iter()
            .map(|expr| Ok(names.save(expr).restore(self.resolve_outer_references(expr.clone(), schema)?)))
            .collect()
    }

    /// Decorrelates a subquery plan: rewrites it to produce its rows for each distinct combination of the outer values
    /// that it reads, with those values appended as columns. `may_omit_null_row` means that a missing row is equivalent
    /// to a row of NULLs.
    fn decorrelate_plan(&self, plan: &LogicalPlan, may_omit_null_row: bool) -> Result<LogicalPlan> {
        if !self.is_referenced_by(plan) {
            return LogicalPlanBuilder::from(plan.clone()).cross_join(self.plan.clone())?.build();
        }

        match plan {
            LogicalPlan::Filter(filter) if !self.is_referenced_by(&filter.input) => {
                let condition = self.resolve_outer_references(filter.predicate.clone(), self.plan.schema())?;
                let input = LogicalPlanBuilder::from(filter.input.as_ref().clone());
                input.join_on(self.plan.clone(), JoinType::Inner, [condition])?.build()
            }
            LogicalPlan::Filter(filter) => {
                let input = self.decorrelate_plan(&filter.input, may_omit_null_row)?;
                let condition = self.resolve_outer_references(filter.predicate.clone(), input.schema())?;
                LogicalPlanBuilder::from(input).filter(condition)?.build()
            }
            LogicalPlan::Projection(projection) => {
                let keeps_nulls = may_omit_null_row && projection.expr.iter().all(is_plain_column);
                let input = self.decorrelate_plan(&projection.input, keeps_nulls)?;
                let mut exprs = self.resolve_keeping_names(&projection.expr, plan, input.schema())?;
                exprs.extend(self.find_domain_columns(input.schema())?);
                LogicalPlanBuilder::from(input).project(exprs)?.build()
            }
            LogicalPlan::SubqueryAlias(alias) => {
                let input = self.decorrelate_plan(&alias.input, may_omit_null_row)?;
                LogicalPlanBuilder::from(input).alias(alias.alias.clone())?.build()
            }
            LogicalPlan::Subquery(subquery) => self.decorrelate_plan(&subquery.subquery, may_omit_null_row),
            LogicalPlan::Distinct(Distinct::All(input)) => {
                LogicalPlanBuilder::from(self.decorrelate_plan(input, false)?).distinct()?.build()
            }
            LogicalPlan::Union(union) => {
                let mut inputs = union.inputs.iter().map(|input| self.decorrelate_plan(input, false));
                let Some(first) = inputs.next() else {
                    return not_impl_err!("a UNION in a correlated subquery has no inputs");
                };
                inputs.try_fold(first?, |all, input| LogicalPlanBuilder::from(all).union(input?)?.build())
            }
            LogicalPlan::Join(join) => self.decorrelate_join(join, plan),
            LogicalPlan::Aggregate(aggregate) => {
                let input = self.decorrelate_plan(&aggregate.input, false)?;
                let mut groups = self.find_domain_columns(input.schema())?;
                groups.extend(self.resolve_keeping_names(&aggregate.group_expr, plan, input.schema())?);
                let calls = self.resolve_keeping_names(&aggregate.aggr_expr, plan, input.schema())?;

                let grouped = LogicalPlanBuilder::from(input).aggregate(groups, calls)?.build()?;
                if aggregate.group_expr.is_empty() {
                    return self.decorrelate_global_aggregate(grouped, aggregate, may_omit_null_row);
                }
                self.move_domain_columns_last(grouped, plan)
            }
            other => {
                not_impl_err!(
                    "a correlated subquery is not supported when its reference to the outer query is in the \
                     input of {}",
                    other.display()
                )
            }
        }
    }

    /// Decorrelates an aggregate without keys, which must have a row for each combination of outer values even if there
    /// is nothing to aggregate.
    fn decorrelate_global_aggregate(
        &self,
        grouped: LogicalPlan,
        aggregate: &Aggregate,
        may_omit_null_row: bool,
    ) -> Result<LogicalPlan> {
        let mut empty_results = Vec::new();
        for expr in &aggregate.aggr_expr {
            let Expr::AggregateFunction(call) = expr.clone().unalias() else {
                return not_impl_err!("this form of aggregate in a correlated subquery is not supported");
            };
            empty_results.push(call.func.default_value(&expr.get_type(aggregate.input.schema().as_ref())?)?);
        }

        let mut results: Vec<Expr> = aggregate.schema.columns().into_iter().map(Expr::Column).collect();
        if may_omit_null_row && empty_results.iter().all(|value| value.is_null()) {
            results.extend(self.find_domain_columns(grouped.schema())?);
            return LogicalPlanBuilder::from(grouped).project(results)?.build();
        }

        results.extend(self.alias_domain_columns(grouped.schema(), "_found")?);
        let right = LogicalPlanBuilder::from(grouped).project(results)?.build()?;
        let conditions =
            self.columns.iter().map(|(_, name)| null_safe_equal(ident(name), ident(format!("{name}_found"))));
        let joined = LogicalPlanBuilder::from(self.plan.clone()).join_on(right, JoinType::Left, conditions)?.build()?;

        let mut outputs = Vec::new();
        for (column, empty_result) in aggregate.schema.columns().into_iter().zip(empty_results) {
            let value = Expr::Column(column.clone());
            if empty_result.is_null() {
                outputs.push(value);
            } else {
                // An aggregate like COUNT is never NULL itself, so a NULL from the decorrelating outer join means that
                // its input was empty.
                let defaulted = when(value.clone().is_null(), lit(empty_result)).otherwise(value)?;
                outputs.push(defaulted.alias_qualified(column.relation, column.name));
            }
        }
        outputs.extend(self.find_domain_columns(joined.schema())?);
        LogicalPlanBuilder::from(joined).project(outputs)?.build()
    }

    fn decorrelate_join(&self, join: &Join, plan: &LogicalPlan) -> Result<LogicalPlan> {
        let keeps_left = !matches!(join.join_type, JoinType::Right | JoinType::Full);
        let keeps_right = matches!(join.join_type, JoinType::Inner | JoinType::Right);
        let (left, right) = match (self.is_referenced_by(&join.left), self.is_referenced_by(&join.right)) {
            (_, false) if keeps_left => (self.decorrelate_plan(&join.left, false)?, join.right.as_ref().clone()),
            (false, true) if keeps_right => (join.left.as_ref().clone(), self.decorrelate_plan(&join.right, false)?),
            _ => return self.decorrelate_both_join_inputs(join, plan),
        };

        let decorrelated = if self.is_referenced_by(&join.right) { &right } else { &left };
        let conditions = self.resolve_join_conditions(join, decorrelated.schema())?;
        let conditions = if conditions.is_empty() { vec![lit(true)] } else { conditions };
        let joined = LogicalPlanBuilder::from(left).join_on(right, join.join_type, conditions)?.build()?;
        self.move_domain_columns_last(joined, plan)
    }

    /// Decorrelates both sides of a join inside a subquery, and adds the outer query's values to the join keys.
    fn decorrelate_both_join_inputs(&self, join: &Join, plan: &LogicalPlan) -> Result<LogicalPlan> {
        if matches!(join.join_type, JoinType::Right | JoinType::Full) {
            return not_impl_err!(
                "a subquery that refers to the outer query on both sides of a {} JOIN is not supported",
                join.join_type
            );
        }

        let is_unconditional = join.on.is_empty() && join.filter.iter().all(|condition| *condition == lit(true));
        let may_omit_null_row = join.join_type == JoinType::Left && is_unconditional;
        let left = self.decorrelate_plan(&join.left, false)?;
        let right = self.decorrelate_plan(&join.right, may_omit_null_row)?;

        let keys = self.alias_domain_columns(right.schema(), "_right")?;
        let exprs: Vec<Expr> = join.right.schema().columns().into_iter().map(Expr::Column).chain(keys).collect();
        let right = LogicalPlanBuilder::from(right).project(exprs)?.build()?;

        let key_conditions = self
            .find_domain_columns(left.schema())?
            .into_iter()
            .zip(&self.columns)
            .map(|(key, (_, name))| null_safe_equal(key, ident(format!("{name}_right"))));
        let conditions: Vec<Expr> = key_conditions.chain(self.resolve_join_conditions(join, left.schema())?).collect();
        let joined = LogicalPlanBuilder::from(left).join_on(right, join.join_type, conditions)?.build()?;
        self.move_domain_columns_last(joined, plan)
    }

    /// The conditions of a join inside a subquery, with outer references replaced by the columns of `domain` that carry
    /// the outer query's values.
    fn resolve_join_conditions(&self, join: &Join, domain: &DFSchema) -> Result<Vec<Expr>> {
        let equalities = join.on.iter().map(|(left, right)| match join.null_equality {
            NullEquality::NullEqualsNothing => left.clone().eq(right.clone()),
            NullEquality::NullEqualsNull => binary_expr(left.clone(), Operator::IsNotDistinctFrom, right.clone()),
        });
        equalities
            .chain(join.filter.clone())
            .map(|condition| self.resolve_outer_references(condition, domain))
            .collect()
    }

    /// Reorders a decorrelated subquery's columns: its original columns, then those that carry the outer query's
    /// values.
    fn move_domain_columns_last(&self, decorrelated: LogicalPlan, plan: &LogicalPlan) -> Result<LogicalPlan> {
        let columns = plan.schema().columns().into_iter().map(Expr::Column);
        let exprs: Vec<Expr> = columns.chain(self.find_domain_columns(decorrelated.schema())?).collect();
        LogicalPlanBuilder::from(decorrelated).project(exprs)?.build()
    }
}

/// Projects the subquery's first column as `name`, followed by `others`.
fn project_first_column_as(plan: LogicalPlan, name: &str, mut others: Vec<Expr>) -> Result<LogicalPlan> {
    let Some(value) = plan.schema().columns().into_iter().next() else {
        return not_impl_err!("a subquery without a column is not supported");
    };
    others.insert(0, Expr::Column(value).alias(name));
    LogicalPlanBuilder::from(plan).project(others)?.build()
}

fn null_safe_equal(left: Expr, right: Expr) -> Expr {
    binary_expr(left, Operator::IsNotDistinctFrom, right)
}

fn is_plain_column(expr: &Expr) -> bool {
    matches!(expr.clone().unalias(), Expr::Column(_))
}
