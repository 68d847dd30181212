//! Rewrites a correlated subquery to a plan without outer references.
//!
//! The subquery's domain is the set of distinct values of the outer columns that it reads. The domain is joined with
//! the subquery's input table, and every later operator forwards the domain's columns.
//!
//! For `(SELECT MAX(v) FROM u WHERE u.x < t.x)`, the domain `d` is `SELECT DISTINCT x FROM t`. The subquery becomes
//! `SELECT MAX(v), d.x FROM u JOIN d ON u.x < d.x GROUP BY d.x`, and `t` is left joined with that on `x`.

use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{Column, DFSchema, JoinType, NullEquality, Result, ScalarValue, not_impl_err};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::{
    Aggregate, Distinct, Expr, ExprSchemable, Join, LogicalPlan, LogicalPlanBuilder, Operator, Union, binary_expr,
    ident, lit, when,
};

/// The distinct values of the outer query's columns that a correlated subquery reads. The subquery is evaluated once
/// for each combination.
pub(super) struct CorrelationDomain {
    /// The outer query's columns that the subquery reads, each with the unique name that it gets during decorrelation.
    columns: Vec<(Column, String)>,
    plan: LogicalPlan,
}

/// Whether a decorrelated plan must emit a row that has only NULLs, such as the result of MAX over no input.
#[derive(Clone, Copy)]
enum NullRow {
    Required,
    /// A later left join turns a missing row into a row of NULLs.
    Optional,
}

impl CorrelationDomain {
    /// The distinct values of the `outer` columns that the subquery reads, or None if it reads none.
    pub(super) fn from_outer_references(
        subquery: &LogicalPlan,
        outer: &LogicalPlan,
        subquery_number: usize,
    ) -> Result<Option<CorrelationDomain>> {
        let mut columns: Vec<(Column, String)> = Vec::new();
        for expr in subquery.all_out_ref_exprs() {
            if let Expr::OuterReferenceColumn(_, column) = expr
                && outer.schema().has_column(&column)
                && columns.iter().all(|(known, _)| *known != column)
            {
                let name = format!("__outer_{subquery_number}_{}", columns.len());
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
    pub(super) fn join_scalar_subquery(
        &self,
        outer: LogicalPlan,
        subquery: &LogicalPlan,
        value_name: &str,
    ) -> Result<LogicalPlan> {
        let plan = self.decorrelate_plan(subquery, NullRow::Optional)?;
        let keys = self.alias_domain_columns(plan.schema(), "")?;
        let right = project_first_column_as(plan, value_name, keys)?;

        let conditions =
            self.columns.iter().map(|(column, name)| null_safe_equal(Expr::Column(column.clone()), ident(name)));
        LogicalPlanBuilder::from(outer).join_on(right, JoinType::Left, conditions)?.build()
    }

    /// Decorrelates a LATERAL join, whose right side reads columns of the left side.
    pub(super) fn decorrelate_lateral_join(&self, join: &Join) -> Result<LogicalPlan> {
        if !matches!(join.join_type, JoinType::Inner | JoinType::Left) {
            return not_impl_err!("a {} JOIN with LATERAL is not supported", join.join_type);
        }

        let right = self.decorrelate_keeping_all_rows(&join.right)?;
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

    fn decorrelate_keeping_all_rows(&self, plan: &LogicalPlan) -> Result<LogicalPlan> {
        self.decorrelate_plan(plan, NullRow::Required)
    }

    /// Decorrelates a subquery plan: rewrites it to produce its rows for each distinct combination of the outer values
    /// that it reads, with those values appended as columns.
    fn decorrelate_plan(&self, plan: &LogicalPlan, null_row: NullRow) -> Result<LogicalPlan> {
        // An uncorrelated plan has the same rows for each row of the domain.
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
                let input = self.decorrelate_plan(&filter.input, null_row)?;
                let condition = self.resolve_outer_references(filter.predicate.clone(), input.schema())?;
                LogicalPlanBuilder::from(input).filter(condition)?.build()
            }
            LogicalPlan::Projection(projection) => {
                // A computed column, such as `COALESCE(v, 0)`, could turn a row of NULLs into values.
                let input_null_row =
                    if projection.expr.iter().all(is_plain_column) { null_row } else { NullRow::Required };
                let input = self.decorrelate_plan(&projection.input, input_null_row)?;
                let mut exprs = self.resolve_keeping_names(&projection.expr, plan, input.schema())?;
                exprs.extend(self.find_domain_columns(input.schema())?);
                LogicalPlanBuilder::from(input).project(exprs)?.build()
            }
            LogicalPlan::SubqueryAlias(alias) => {
                let input = self.decorrelate_plan(&alias.input, null_row)?;
                LogicalPlanBuilder::from(input).alias(alias.alias.clone())?.build()
            }
            LogicalPlan::Subquery(subquery) => self.decorrelate_plan(&subquery.subquery, null_row),
            LogicalPlan::Distinct(Distinct::All(input)) => {
                LogicalPlanBuilder::from(self.decorrelate_keeping_all_rows(input)?).distinct()?.build()
            }
            LogicalPlan::Union(union) => self.decorrelate_union(union),
            LogicalPlan::Join(join) => self.decorrelate_join(join, plan),
            LogicalPlan::Aggregate(aggregate) => self.decorrelate_aggregate(aggregate, plan, null_row),
            other => {
                not_impl_err!(
                    "a correlated subquery is not supported when its reference to the outer query is in the \
                     input of {}",
                    other.display()
                )
            }
        }
    }

    fn decorrelate_union(&self, union: &Union) -> Result<LogicalPlan> {
        let mut inputs = union.inputs.iter().map(|input| self.decorrelate_keeping_all_rows(input));
        let Some(first) = inputs.next() else {
            return not_impl_err!("a UNION in a correlated subquery has no inputs");
        };
        inputs.try_fold(first?, |all, input| LogicalPlanBuilder::from(all).union(input?)?.build())
    }

    /// Adds the domain's columns to the grouping keys. `plan` is the aggregate's own node.
    fn decorrelate_aggregate(
        &self,
        aggregate: &Aggregate,
        plan: &LogicalPlan,
        null_row: NullRow,
    ) -> Result<LogicalPlan> {
        let input = self.decorrelate_keeping_all_rows(&aggregate.input)?;
        let mut groups = self.find_domain_columns(input.schema())?;
        groups.extend(self.resolve_keeping_names(&aggregate.group_expr, plan, input.schema())?);
        let calls = self.resolve_keeping_names(&aggregate.aggr_expr, plan, input.schema())?;

        let grouped = LogicalPlanBuilder::from(input).aggregate(groups, calls)?.build()?;
        if aggregate.group_expr.is_empty() {
            return self.decorrelate_global_aggregate(grouped, aggregate, null_row);
        }
        self.move_domain_columns_last(grouped, plan)
    }

    /// Decorrelates an aggregate without keys, which must have a row for each combination of outer values even if there
    /// is nothing to aggregate.
    fn decorrelate_global_aggregate(
        &self,
        grouped: LogicalPlan,
        aggregate: &Aggregate,
        null_row: NullRow,
    ) -> Result<LogicalPlan> {
        let empty_results = results_for_empty_input(aggregate)?;
        let mut results: Vec<Expr> = aggregate.schema.columns().into_iter().map(Expr::Column).collect();
        if matches!(null_row, NullRow::Optional) && empty_results.iter().all(|value| value.is_null()) {
            results.extend(self.find_domain_columns(grouped.schema())?);
            return LogicalPlanBuilder::from(grouped).project(results)?.build();
        }

        // Left join the domain with the groups, to restore the outer values that have no group. The suffix
        // distinguishes the two copies of the domain's columns.
        results.extend(self.alias_domain_columns(grouped.schema(), "_found")?);
        let right = LogicalPlanBuilder::from(grouped).project(results)?.build()?;
        let conditions =
            self.columns.iter().map(|(_, name)| null_safe_equal(ident(name), ident(format!("{name}_found"))));
        let joined = LogicalPlanBuilder::from(self.plan.clone()).join_on(right, JoinType::Left, conditions)?.build()?;

        let mut outputs = fill_in_empty_results(aggregate, empty_results)?;
        outputs.extend(self.find_domain_columns(joined.schema())?);
        LogicalPlanBuilder::from(joined).project(outputs)?.build()
    }

    fn decorrelate_join(&self, join: &Join, plan: &LogicalPlan) -> Result<LogicalPlan> {
        // It is enough to add the domain to one input, if the other is uncorrelated and the join never pads the
        // domain's columns with NULLs.
        let left_can_carry_domain = !matches!(join.join_type, JoinType::Right | JoinType::Full);
        let right_can_carry_domain = matches!(join.join_type, JoinType::Inner | JoinType::Right);
        let (left, right) = match (self.is_referenced_by(&join.left), self.is_referenced_by(&join.right)) {
            (_, false) if left_can_carry_domain => {
                (self.decorrelate_keeping_all_rows(&join.left)?, join.right.as_ref().clone())
            }
            (false, true) if right_can_carry_domain => {
                (join.left.as_ref().clone(), self.decorrelate_keeping_all_rows(&join.right)?)
            }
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

        // `LEFT JOIN … ON TRUE` itself turns a missing right row into a row of NULLs.
        let is_unconditional = join.on.is_empty() && join.filter.iter().all(|condition| *condition == lit(true));
        let null_row =
            if join.join_type == JoinType::Left && is_unconditional { NullRow::Optional } else { NullRow::Required };
        let left = self.decorrelate_keeping_all_rows(&join.left)?;
        let right = self.decorrelate_plan(&join.right, null_row)?;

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
pub(super) fn project_first_column_as(plan: LogicalPlan, name: &str, mut others: Vec<Expr>) -> Result<LogicalPlan> {
    let Some(value) = plan.schema().columns().into_iter().next() else {
        return not_impl_err!("a subquery without a column is not supported");
    };
    others.insert(0, Expr::Column(value).alias(name));
    LogicalPlanBuilder::from(plan).project(others)?.build()
}

fn results_for_empty_input(aggregate: &Aggregate) -> Result<Vec<ScalarValue>> {
    let mut empty_results = Vec::new();
    for expr in &aggregate.aggr_expr {
        let Expr::AggregateFunction(call) = expr.clone().unalias() else {
            return not_impl_err!("this form of aggregate in a correlated subquery is not supported");
        };
        empty_results.push(call.func.default_value(&expr.get_type(aggregate.input.schema().as_ref())?)?);
    }

    Ok(empty_results)
}

/// The aggregate's columns after a left join, with `empty_results` in place of a missing row.
fn fill_in_empty_results(aggregate: &Aggregate, empty_results: Vec<ScalarValue>) -> Result<Vec<Expr>> {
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
    Ok(outputs)
}

fn null_safe_equal(left: Expr, right: Expr) -> Expr {
    binary_expr(left, Operator::IsNotDistinctFrom, right)
}

fn is_plain_column(expr: &Expr) -> bool {
    matches!(expr.clone().unalias(), Expr::Column(_))
}
