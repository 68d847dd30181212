//! Decorrelates into joins the subqueries that DataFusion's rules do not support or translate incorrectly: those
//! correlated by conditions other than `=`; `EXISTS`, `IN`, `ANY` and `ALL` as values or inside `OR`; and correlated
//! `NOT IN`.
//!
//! A subquery is evaluated once for each distinct combination of the outer columns that it reads, called its domain.
//! The domain is joined with the subquery's input table, every later operator forwards the domain's columns, and the
//! outer query is joined with the result on these columns. [`subquery_predicates`] has already rewritten all other subqueries to
//! scalar ones. A `LATERAL` table is handled the same way, but all of its rows are joined.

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
    Distinct, Expr, ExprSchemable, Join, LogicalPlan, LogicalPlanBuilder, Operator, binary_expr, lit, when,
};

/// Replaces subqueries by joins. With `all`, this includes conditions that DataFusion could turn into semi joins and anti joins.
pub fn plan(plan: LogicalPlan, all: bool) -> Result<LogicalPlan> {
    let mut count = 0;
    let replaced = plan.transform_up_with_subqueries(|node| {
        let input = match &node {
            LogicalPlan::Filter(filter) => filter.input.clone(),
            LogicalPlan::Projection(projection) => projection.input.clone(),
            LogicalPlan::Aggregate(aggregate) => aggregate.input.clone(),
            LogicalPlan::Join(join) => {
                count += 1;
                // Only LATERAL reads the left side. Other outer references belong to the enclosing query, even if a
                // table there has the same name.
                let domain =
                    if is_lateral(&join.right) { CorrelationDomain::of(&join.right, &join.left, count)? } else { None };
                let Some(domain) = domain else { return Ok(Transformed::no(node)) };
                return domain.join_rows(join).and_then(fitting).map(Transformed::yes);
            }
            _ => return Ok(Transformed::no(node)),
        };

        if !node.expressions().iter().any(subquery_predicates::has_subquery) {
            return Ok(Transformed::no(node));
        }

        let mut joined = input.as_ref().clone();
        // DataFusion does not decorrelate subqueries inside an aggregate, so compute them as columns of the aggregate's input.
        let is_aggregate = matches!(node, LogicalPlan::Aggregate(_));
        let mut below = Vec::new();
        let names = NamePreserver::new(&node);

        let mut replace = |expr: Expr| -> Result<Expr> {
            let name = names.save(&expr);
            let replaced = expr.transform_up(|expr| match expr {
                Expr::ScalarSubquery(subquery) => {
                    count += 1;
                    let Some(domain) = CorrelationDomain::of(&subquery.subquery, &input, count)? else {
                        // The subquery reads no column of this query, but may read those of an enclosing one. If so,
                        // turn it into a join; its outer references are resolved when the enclosing query is
                        // decorrelated.
                        if !subquery.subquery.all_out_ref_exprs().is_empty() {
                            let name = format!("__value_{count}");
                            let right = valued(subquery.subquery.as_ref().clone(), &name, vec![])?;
                            let outer = LogicalPlanBuilder::from(joined.clone());
                            joined = outer.join_on(right, JoinType::Left, [lit(true)])?.build()?;
                            return Ok(Transformed::yes(Expr::Column(Column::new_unqualified(name))));
                        }

                        if !is_aggregate {
                            return Ok(Transformed::no(Expr::ScalarSubquery(subquery)));
                        }

                        let name = format!("__value_{count}");
                        below.push(Expr::ScalarSubquery(subquery).alias(&name));
                        return Ok(Transformed::yes(Expr::Column(Column::new_unqualified(name))));
                    };

                    let (plan, value) = domain.join(joined.clone(), &subquery.subquery, count)?;
                    joined = plan;
                    Ok(Transformed::yes(value))
                }
                other => Ok(Transformed::no(other)),
            })?;
            Ok(name.restore(replaced.data))
        };

        let replaced = match &node {
            LogicalPlan::Filter(filter) => {
                let condition =
                    replace(subquery_predicates::condition(filter.predicate.clone(), input.schema(), all)?)?;
                let columns = input.schema().columns().into_iter().map(Expr::Column);
                LogicalPlanBuilder::from(joined).filter(condition)?.project(columns)?.build()?
            }
            _ => {
                let exprs = node.expressions().into_iter().map(|expr| {
                    let name = names.save(&expr);
                    replace(name.restore(subquery_predicates::value(expr, input.schema())?))
                });
                let mut exprs = exprs.collect::<Result<Vec<Expr>>>()?;

                match &node {
                    LogicalPlan::Aggregate(aggregate) => {
                        let values = exprs.split_off(aggregate.group_expr.len());
                        let columns = joined.schema().columns().into_iter().map(Expr::Column);
                        let columns: Vec<Expr> = columns.chain(below).collect();
                        LogicalPlanBuilder::from(joined).project(columns)?.aggregate(exprs, values)?.build()?
                    }
                    _ => LogicalPlanBuilder::from(joined).project(exprs)?.build()?,
                }
            }
        };
        fitting(replaced).map(Transformed::yes)
    })?;
    Ok(replaced.data)
}

fn is_lateral(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::SubqueryAlias(alias) => is_lateral(&alias.input),
        LogicalPlan::Subquery(_) => true,
        _ => false,
    }
}

/// Checks the plan's size limit, because decorrelating each subquery adds another copy of the outer query.
fn fitting(plan: LogicalPlan) -> Result<LogicalPlan> {
    size::plan(&plan, SqlSpan::UNKNOWN)?;
    Ok(plan)
}

pub fn has_subquery(plan: &LogicalPlan) -> Result<bool> {
    plan.exists(|node| Ok(node.expressions().iter().any(subquery_predicates::is_left_over)))
}

/// Whether the plan has an EXISTS or IN over a correlated aggregate without keys. DataFusion's rules would lose that
/// aggregate's row for empty input.
pub fn loses_rows(plan: &LogicalPlan) -> Result<bool> {
    has(plan, subquery_predicates::has_total)
}

fn has(plan: &LogicalPlan, is_wanted: fn(&Expr) -> bool) -> Result<bool> {
    let mut has = false;
    plan.apply_with_subqueries(|node| {
        has |= node.expressions().iter().any(|expr| expr.exists(|expr| Ok(is_wanted(expr))).unwrap_or(false));
        Ok(if has { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    Ok(has)
}

/// Whether every column that a plan node uses is provided by its inputs. DataFusion's decorrelation breaks this if a
/// nested subquery reads a column of the outermost query.
fn has_its_columns(node: &LogicalPlan) -> bool {
    let schema = merge_schema(&node.inputs());
    schema.fields().is_empty()
        || node.expressions().iter().flat_map(Expr::column_refs).all(|column| schema.has_column(column))
}

/// Whether DataFusion's rules have correctly removed all subqueries of the plan.
pub fn is_done(before: &LogicalPlan, after: &LogicalPlan) -> Result<bool> {
    let reads_outside = has(before, subquery_predicates::excludes)?;
    let mut is_done = true;
    after.apply_with_subqueries(|node| {
        is_done &= match node {
            LogicalPlan::Join(join) => {
                let is_marked = matches!(join.join_type, JoinType::LeftMark | JoinType::RightMark);
                let lacks_rows =
                    join.null_aware && reads_outside && !has_windows(join) && since(PlannerEdition::Second);
                !is_marked && !lacks_rows
            }
            _ => true,
        };
        is_done &= !node.expressions().iter().any(subquery_predicates::is_left_over) && has_its_columns(node);
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(is_done)
}

/// Whether this is a NOT IN between windowed inputs. Lowering removes the window bounds from its keys and joins window by window.
fn has_windows(join: &Join) -> bool {
    let is_window = |node: &LogicalPlan| match node {
        LogicalPlan::Extension(extension) => extension.node.as_any().is::<WindowTvf>(),
        _ => false,
    };
    let has = |side: &LogicalPlan| side.exists(|node| Ok(is_window(node))).unwrap_or(false);
    join.on.len() > 2 && has(&join.left) && has(&join.right)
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
    fn of(subquery: &LogicalPlan, outer: &LogicalPlan, number: usize) -> Result<Option<CorrelationDomain>> {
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

    /// Joins the outer rows with the subquery. Returns the plan and the expression for the subquery's value.
    fn join(&self, outer: LogicalPlan, subquery: &LogicalPlan, number: usize) -> Result<(LogicalPlan, Expr)> {
        let plan = self.lift(subquery, true)?;
        let name = format!("__value_{number}");
        let keys = self.keys(plan.schema())?.into_iter().zip(&self.columns);
        let keys = keys.map(|(key, (_, name))| key.alias(name)).collect();
        let right = valued(plan, &name, keys)?;
        let pair = |(column, name): &(Column, String)| same(column.clone(), Column::new_unqualified(name));
        let joined = LogicalPlanBuilder::from(outer).join_on(right, JoinType::Left, self.columns.iter().map(pair))?;
        Ok((joined.build()?, Expr::Column(Column::new_unqualified(name))))
    }

    /// Decorrelates a LATERAL join, whose right side reads columns of the left side.
    fn join_rows(&self, join: &Join) -> Result<LogicalPlan> {
        if !matches!(join.join_type, JoinType::Inner | JoinType::Left) {
            return not_impl_err!("a {} JOIN with LATERAL is not supported", join.join_type);
        }
        let right = self.lift(&join.right, false)?;
        let keys = self.keys(right.schema())?.into_iter().zip(&self.columns);
        let keys =
            keys.map(|(key, (column, _))| binary_expr(Expr::Column(column.clone()), Operator::IsNotDistinctFrom, key));
        let equal = join.on.iter().map(|(l, r)| l.clone().eq(r.clone()));
        let conditions: Vec<Expr> = keys.chain(equal).chain(join.filter.clone()).collect();
        let left = LogicalPlanBuilder::from(join.left.as_ref().clone());
        let joined = left.join_on(right, join.join_type, conditions)?;
        joined.project(join.schema.columns().into_iter().map(Expr::Column))?.build()
    }

    /// Finds in `schema` the columns that carry the outer query's values into a decorrelated subquery.
    fn keys(&self, schema: &DFSchema) -> Result<Vec<Expr>> {
        let key = |(_, name): &(Column, String)| {
            let (qualifier, field) = schema.qualified_field_with_unqualified_name(name)?;
            Ok(Expr::Column(Column::new(qualifier.cloned(), field.name())))
        };
        self.columns.iter().map(key).collect()
    }

    fn reads(&self, plan: &LogicalPlan) -> bool {
        let is_own = |expr: &Expr| match expr {
            Expr::OuterReferenceColumn(_, column) => self.columns.iter().any(|(known, _)| known == column),
            _ => false,
        };
        plan.all_out_ref_exprs().iter().any(is_own)
    }

    /// Replaces the outer references in a subquery's expression by the joined columns that carry the outer query's values.
    fn resolve(&self, expr: Expr, schema: &DFSchema) -> Result<Expr> {
        let keys = self.keys(schema)?;
        let resolved = expr.transform_up(|expr| match &expr {
            Expr::OuterReferenceColumn(_, column) => {
                let at = self.columns.iter().position(|(known, _)| known == column);
                Ok(at.map_or(Transformed::no(expr), |at| Transformed::yes(keys[at].clone())))
            }
            _ => Ok(Transformed::no(expr)),
        })?;
        Ok(resolved.data)
    }

    /// Decorrelates a subquery plan: rewrites it to produce its rows for each distinct combination of the outer values
    /// that it reads, with those values appended as columns. `is_value` means that a missing row is equivalent to a row
    /// of NULLs.
    fn lift(&self, plan: &LogicalPlan, is_value: bool) -> Result<LogicalPlan> {
        if !self.reads(plan) {
            return LogicalPlanBuilder::from(plan.clone()).cross_join(self.plan.clone())?.build();
        }

        let names = NamePreserver::new(plan);
        match plan {
            LogicalPlan::Filter(filter) if !self.reads(&filter.input) => {
                let condition = self.resolve(filter.predicate.clone(), self.plan.schema())?;
                let input = LogicalPlanBuilder::from(filter.input.as_ref().clone());
                input.join_on(self.plan.clone(), JoinType::Inner, [condition])?.build()
            }
            LogicalPlan::Filter(filter) => {
                let input = self.lift(&filter.input, is_value)?;
                let condition = self.resolve(filter.predicate.clone(), input.schema())?;
                LogicalPlanBuilder::from(input).filter(condition)?.build()
            }
            LogicalPlan::Projection(projection) => {
                let is_plain = |expr: &Expr| matches!(expr.clone().unalias(), Expr::Column(_));
                let input = self.lift(&projection.input, is_value && projection.expr.iter().all(is_plain))?;
                let mut exprs = Vec::with_capacity(projection.expr.len() + self.columns.len());
                for expr in &projection.expr {
                    let name = names.save(expr);
                    exprs.push(name.restore(self.resolve(expr.clone(), input.schema())?));
                }
                exprs.extend(self.keys(input.schema())?);
                LogicalPlanBuilder::from(input).project(exprs)?.build()
            }
            LogicalPlan::SubqueryAlias(alias) => {
                let input = self.lift(&alias.input, is_value)?;
                LogicalPlanBuilder::from(input).alias(alias.alias.clone())?.build()
            }
            LogicalPlan::Subquery(subquery) => self.lift(&subquery.subquery, is_value),
            LogicalPlan::Distinct(Distinct::All(input)) => {
                LogicalPlanBuilder::from(self.lift(input, false)?).distinct()?.build()
            }
            LogicalPlan::Union(union) => {
                let mut inputs = union.inputs.iter().map(|input| self.lift(input, false));
                let Some(first) = inputs.next() else {
                    return not_impl_err!("a UNION in a correlated subquery has no inputs");
                };
                inputs.try_fold(first?, |all, input| LogicalPlanBuilder::from(all).union(input?)?.build())
            }
            LogicalPlan::Join(join) => self.lift_join(join, plan),
            LogicalPlan::Aggregate(aggregate) => {
                let input = self.lift(&aggregate.input, false)?;
                let mut groups = self.keys(input.schema())?;
                let mut values = Vec::with_capacity(aggregate.aggr_expr.len());
                for (exprs, into) in [(&aggregate.group_expr, &mut groups), (&aggregate.aggr_expr, &mut values)] {
                    for expr in exprs {
                        let name = names.save(expr);
                        into.push(name.restore(self.resolve(expr.clone(), input.schema())?));
                    }
                }

                let grouped = LogicalPlanBuilder::from(input).aggregate(groups, values)?.build()?;
                if aggregate.group_expr.is_empty() {
                    return self.lift_total(grouped, aggregate, is_value);
                }
                self.ordered(grouped, plan)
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
    fn lift_total(
        &self,
        grouped: LogicalPlan,
        aggregate: &datafusion_expr::Aggregate,
        is_value: bool,
    ) -> Result<LogicalPlan> {
        let empty = aggregate.aggr_expr.iter().map(|expr| match expr.clone().unalias() {
            Expr::AggregateFunction(call) => {
                let ty = expr.get_type(aggregate.input.schema().as_ref())?;
                call.func.default_value(&ty)
            }
            _ => not_impl_err!("this form of aggregate in a correlated subquery is not supported"),
        });

        let empty = empty.collect::<Result<Vec<_>>>()?;
        let columns = aggregate.schema.columns();
        if is_value && empty.iter().all(|value| value.is_null()) {
            let exprs = columns.into_iter().map(Expr::Column).chain(self.keys(grouped.schema())?);
            return LogicalPlanBuilder::from(grouped).project(exprs.collect::<Vec<_>>())?.build();
        }

        let found = |name: &str| format!("{name}_found");
        let keys = self.keys(grouped.schema())?.into_iter().zip(&self.columns);
        let keys = keys.map(|(key, (_, name))| key.alias(found(name)));
        let exprs: Vec<Expr> = columns.iter().cloned().map(Expr::Column).chain(keys).collect();
        let grouped = LogicalPlanBuilder::from(grouped).project(exprs)?.build()?;
        let pair =
            |(_, name): &(Column, String)| same(Column::new_unqualified(name), Column::new_unqualified(found(name)));
        let domain = LogicalPlanBuilder::from(self.plan.clone());
        let joined = domain.join_on(grouped, JoinType::Left, self.columns.iter().map(pair))?;
        let joined = joined.build()?;

        let values = columns.into_iter().zip(empty).map(|(column, empty)| {
            let value = Expr::Column(column.clone());
            if empty.is_null() {
                Ok(value)
            } else {
                // An aggregate like COUNT is never NULL itself, so a NULL from the decorrelating outer join means that
                // its input was empty.
                let value = when(value.clone().is_null(), lit(empty)).otherwise(value)?;
                Ok(value.alias_qualified(column.relation, column.name))
            }
        });

        let mut exprs = values.collect::<Result<Vec<Expr>>>()?;
        exprs.extend(self.keys(joined.schema())?);
        LogicalPlanBuilder::from(joined).project(exprs)?.build()
    }

    fn lift_join(&self, join: &Join, plan: &LogicalPlan) -> Result<LogicalPlan> {
        let keeps_left = !matches!(join.join_type, JoinType::Right | JoinType::Full);
        let keeps_right = matches!(join.join_type, JoinType::Inner | JoinType::Right);
        let (left, right) = match (self.reads(&join.left), self.reads(&join.right)) {
            (_, false) if keeps_left => (self.lift(&join.left, false)?, join.right.as_ref().clone()),
            (false, true) if keeps_right => (join.left.as_ref().clone(), self.lift(&join.right, false)?),
            _ => return self.lift_both(join, plan),
        };
        let lifted = if self.reads(&join.right) { &right } else { &left };
        let conditions = self.conditions(join, lifted.schema())?;
        let conditions = if conditions.is_empty() { vec![lit(true)] } else { conditions };
        let joined = LogicalPlanBuilder::from(left).join_on(right, join.join_type, conditions)?.build()?;
        self.ordered(joined, plan)
    }

    /// Decorrelates both sides of a join inside a subquery, and adds the outer query's values to the join keys.
    fn lift_both(&self, join: &Join, plan: &LogicalPlan) -> Result<LogicalPlan> {
        if matches!(join.join_type, JoinType::Right | JoinType::Full) {
            return not_impl_err!(
                "a subquery that refers to the outer query on both sides of a {} JOIN is not supported",
                join.join_type
            );
        }

        let is_always = |condition: &Expr| *condition == lit(true);
        let is_value = join.join_type == JoinType::Left && join.on.is_empty() && join.filter.iter().all(is_always);
        let left = self.lift(&join.left, false)?;
        let right = self.lift(&join.right, is_value)?;
        let other = |name: &str| format!("{name}_right");
        let keys = self.keys(right.schema())?.into_iter().zip(&self.columns);
        let keys = keys.map(|(key, (_, name))| key.alias(other(name)));
        let exprs: Vec<Expr> = join.right.schema().columns().into_iter().map(Expr::Column).chain(keys).collect();
        let right = LogicalPlanBuilder::from(right).project(exprs)?.build()?;
        let pairs = self.keys(left.schema())?.into_iter().zip(&self.columns).map(|(key, (_, name))| {
            binary_expr(key, Operator::IsNotDistinctFrom, Expr::Column(Column::new_unqualified(other(name))))
        });
        let conditions: Vec<Expr> = pairs.chain(self.conditions(join, left.schema())?).collect();
        let joined = LogicalPlanBuilder::from(left).join_on(right, join.join_type, conditions)?.build()?;
        self.ordered(joined, plan)
    }

    /// The conditions of a join inside a subquery, with outer references replaced by the columns of `domain` that carry
    /// the outer query's values.
    fn conditions(&self, join: &Join, domain: &DFSchema) -> Result<Vec<Expr>> {
        let equal = join.on.iter().map(|(l, r)| match join.null_equality {
            NullEquality::NullEqualsNothing => l.clone().eq(r.clone()),
            NullEquality::NullEqualsNull => binary_expr(l.clone(), Operator::IsNotDistinctFrom, r.clone()),
        });
        equal.chain(join.filter.clone()).map(|condition| self.resolve(condition, domain)).collect()
    }

    /// Reorders a decorrelated subquery's columns: its original columns, then those that carry the outer query's values.
    fn ordered(&self, lifted: LogicalPlan, plan: &LogicalPlan) -> Result<LogicalPlan> {
        let columns = plan.schema().columns().into_iter().map(Expr::Column);
        let exprs: Vec<Expr> = columns.chain(self.keys(lifted.schema())?).collect();
        LogicalPlanBuilder::from(lifted).project(exprs)?.build()
    }
}

/// Projects the subquery's first column as `name`, followed by `others`.
fn valued(plan: LogicalPlan, name: &str, mut others: Vec<Expr>) -> Result<LogicalPlan> {
    let Some(value) = plan.schema().columns().into_iter().next() else {
        return not_impl_err!("a subquery without a column is not supported");
    };
    others.insert(0, Expr::Column(value).alias(name));
    LogicalPlanBuilder::from(plan).project(others)?.build()
}

fn same(left: Column, right: Column) -> Expr {
    binary_expr(Expr::Column(left), Operator::IsNotDistinctFrom, Expr::Column(right))
}
