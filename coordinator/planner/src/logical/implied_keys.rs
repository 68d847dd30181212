//! Removes the grouping keys that DataFusion adds because they follow from the written ones, such as the sums of a subquery
//! that is grouped by the same key.
//!
//! Its optimizer removes them too, but not above an UNNEST or a temporal join. After a temporal join they would split groups,
//! because a key has other values in each version of the table.

use crate::contract::edition::{PlannerEdition, since};
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, Result};
use datafusion_expr::builder::add_group_by_exprs_from_dependencies;
use datafusion_expr::{Aggregate, Expr, LogicalPlan};
use datafusion_sql::sqlparser::ast::{self, Visit, Visitor};
use std::collections::HashSet;
use std::ops::ControlFlow;

/// The unqualified names in each GROUP BY clause of a query.
#[derive(Default)]
pub struct WrittenKeys(Vec<HashSet<String>>);

impl Visitor for WrittenKeys {
    type Break = ();

    fn pre_visit_select(&mut self, select: &ast::Select) -> ControlFlow<()> {
        let mut names = HashSet::new();
        ast::visit_expressions(&select.group_by, |key| {
            if let ast::Expr::Identifier(name) = key {
                names.insert(name.value.clone());
            }
            ControlFlow::<()>::Continue(())
        })?;

        self.0.push(names);
        ControlFlow::Continue(())
    }
}

impl WrittenKeys {
    pub fn collect(query: &ast::Query) -> WrittenKeys {
        let mut keys = WrittenKeys::default();
        let _ = query.visit(&mut keys);
        keys
    }

    /// Removes the other keys from the query's plan, unless the query reads them.
    pub fn remove_implied(&self, plan: LogicalPlan) -> Result<LogicalPlan> {
        let rewritten = plan.transform_down_with_subqueries(|plan| match plan {
            LogicalPlan::Projection(_) => self.remove_below(plan, &mut HashSet::new()),
            other => Ok(Transformed::no(other)),
        });
        Ok(rewritten?.data)
    }

    /// Descends from a SELECT list to its aggregation, and adds the columns on the way to `read`.
    fn remove_below(&self, plan: LogicalPlan, read: &mut HashSet<Column>) -> Result<Transformed<LogicalPlan>> {
        if !has_implied_candidates(&plan) {
            return Ok(Transformed::no(plan));
        }
        collect_columns(&plan, read)?;

        let rewritten = plan.map_children(|input| match input {
            LogicalPlan::Aggregate(aggregate) => self.remove_from(aggregate, read),
            other => self.remove_below(other, read),
        })?;
        if rewritten.transformed { rewritten.map_data(LogicalPlan::recompute_schema) } else { Ok(rewritten) }
    }

    fn remove_from(&self, aggregate: Aggregate, read: &HashSet<Column>) -> Result<Transformed<LogicalPlan>> {
        let mut keys = aggregate.group_expr.clone();
        keys.retain(|key| {
            key.try_as_col().is_none_or(|column| self.contains(&aggregate, column) || read.contains(column))
        });

        // Keys that a rewrite of the SQL has added have no position either, but they do not follow from the others.
        let implied = add_group_by_exprs_from_dependencies(keys.clone(), aggregate.input.schema())?;
        let is_kept = |key: &&Expr| keys.contains(key) || !implied.contains(key);
        let kept: Vec<Expr> = aggregate.group_expr.iter().filter(is_kept).cloned().collect();
        if kept.is_empty() || kept.len() == aggregate.group_expr.len() || !since(PlannerEdition::Fourth) {
            return Ok(Transformed::no(LogicalPlan::Aggregate(aggregate)));
        }

        Ok(Transformed::yes(LogicalPlan::Aggregate(Aggregate::try_new(aggregate.input, kept, aggregate.aggr_expr)?)))
    }

    /// DataFusion keeps the position in the SQL only for columns that belong to a named table. Others are looked up in the
    /// clauses that have the aggregation's first key.
    fn contains(&self, aggregate: &Aggregate, column: &Column) -> bool {
        if column.relation.is_some() {
            return column.spans().first().is_some();
        }

        let is_named = |key: &&Column| key.relation.is_none() && self.0.iter().any(|names| names.contains(&key.name));
        let first = aggregate.group_expr[0].try_as_col().filter(is_named).unwrap_or(column);
        self.0.iter().any(|names| names.contains(&first.name) && names.contains(&column.name))
    }
}

/// Whether the node reads an aggregation of the same SELECT, whose input has columns that follow from others.
fn has_implied_candidates(plan: &LogicalPlan) -> bool {
    match plan.inputs()[..] {
        [LogicalPlan::Aggregate(aggregate)] => !aggregate.input.schema().functional_dependencies().is_empty(),
        [input @ (LogicalPlan::Filter(_) | LogicalPlan::Window(_))] => has_implied_candidates(input),
        _ => false,
    }
}

/// Adds the input columns that a node and its subqueries read.
fn collect_columns(plan: &LogicalPlan, columns: &mut HashSet<Column>) -> Result<()> {
    columns.extend(plan.expressions().iter().flat_map(Expr::column_refs).cloned());

    plan.apply_subqueries(|subquery| {
        for outer in subquery.all_out_ref_exprs() {
            if let Expr::OuterReferenceColumn(_, column) = outer {
                columns.insert(column);
            }
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(())
}
