//! Plans `(SELECT MAX(i.v) FROM UNNEST(t.items) AS i)` in a SELECT or WHERE. It reads only its own row, so it needs
//! neither a join nor state.
//!
//! A projection first appends the outer columns (those of `t` that the subquery reads) and the array to each row. An
//! [`UnnestNode`] replaces these by one column per aggregate call, and the subquery becomes an expression over them.

use crate::logical::unnest::{
    ARRAY, ItemAggregation, UnnestNode, UnnestSource, find_unnest_source, outer_references_to_columns,
    update_item_types,
};
use crate::optimize::{analyze, coerce_and_simplify};
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, DFSchema, DFSchemaRef, Result};
use datafusion_expr::{Aggregate, Expr, ExprSchemable, Extension, LogicalPlan, LogicalPlanBuilder, Projection, ident};
use std::collections::HashMap;
use std::sync::Arc;

/// Replaces each such subquery by columns that an [`UnnestNode`] adds to the input.
pub fn resolve_array_subqueries(plan: LogicalPlan) -> Result<LogicalPlan> {
    let resolved = plan.transform_up_with_subqueries(|plan| {
        let mut has_subquery = false;
        plan.apply_expressions(|expr| {
            has_subquery |= expr.exists(|expr| Ok(ArraySubquery::parse(expr).is_some()))?;
            Ok(TreeNodeRecursion::Continue)
        })?;
        if has_subquery {
            replace_array_subqueries_in_node(plan).map(Transformed::yes)
        } else {
            Ok(Transformed::no(plan))
        }
    })?;
    Ok(resolved.data)
}

fn replace_array_subqueries_in_node(plan: LogicalPlan) -> Result<LogicalPlan> {
    match plan {
        LogicalPlan::Projection(Projection { expr, mut input, schema, .. }) => {
            let mut columns = Vec::new();
            for (column, field) in expr.into_iter().zip(schema.fields()) {
                let column = replace_array_subqueries_in_expr(column, &mut input)?;
                columns.push(if column.transformed { column.data.unalias().alias(field.name()) } else { column.data });
            }
            Projection::try_new(columns, input).map(LogicalPlan::Projection)
        }
        LogicalPlan::Filter(mut filter) => {
            let columns = filter.input.schema().columns().into_iter().map(Expr::Column);
            let predicate = replace_array_subqueries_in_expr(filter.predicate, &mut filter.input)?.data;
            LogicalPlanBuilder::from(filter.input).filter(predicate)?.project(columns)?.build()
        }
        other => Ok(other),
    }
}

fn replace_array_subqueries_in_expr(expr: Expr, input: &mut Arc<LogicalPlan>) -> Result<Transformed<Expr>> {
    expr.transform(|expr| match ArraySubquery::parse(&expr) {
        Some(subquery) => subquery.append_aggregates_to_input(input).map(Transformed::yes),
        None => Ok(Transformed::no(expr)),
    })
}

struct ArraySubquery<'a> {
    /// The selected value, over the results of `aggregate`.
    value: &'a Expr,
    aggregate: &'a Aggregate,
    filter: Option<&'a Expr>,
    items: &'a UnnestSource,
}

impl ArraySubquery<'_> {
    fn parse(expr: &Expr) -> Option<ArraySubquery<'_>> {
        let Expr::ScalarSubquery(subquery) = expr else { return None };
        let LogicalPlan::Projection(projection) = subquery.subquery.as_ref() else { return None };
        let LogicalPlan::Aggregate(aggregate) = projection.input.as_ref() else { return None };
        let (filter, from) = match aggregate.input.as_ref() {
            LogicalPlan::Filter(filter) => (Some(&filter.predicate), filter.input.as_ref()),
            from => (None, from),
        };

        let items = find_unnest_source(from)?;
        if !aggregate.group_expr.is_empty() || !only_renames_columns(from) {
            return None;
        }
        Some(ArraySubquery { value: projection.expr.first()?, aggregate, filter, items })
    }

    /// Adds the aggregates to `input`, and returns the subquery's value.
    fn append_aggregates_to_input(&self, input: &mut Arc<LogicalPlan>) -> Result<Expr> {
        let mut columns: Vec<Expr> = input.schema().columns().into_iter().map(Expr::Column).collect();
        let input_width = columns.len();
        let aggregation = self.bind_aggregation(input, &mut columns)?;

        let mut added = Vec::new();
        for (index, call) in aggregation.calls.iter().enumerate() {
            added.push(call.clone().alias(aggregate_column_name(input_width + index)).to_field(&aggregation.schema)?);
        }

        let rows = LogicalPlan::Projection(Projection::try_new(columns, input.clone())?);
        let keeps_rows_without_items = true;
        let node = UnnestNode::try_new(
            rows,
            Column::new_unqualified(ARRAY),
            added,
            keeps_rows_without_items,
            self.items.with_ordinality,
            Some(Arc::new(aggregation)),
            self.items.span,
        )?;
        *input = Arc::new(LogicalPlan::Extension(Extension { node: Arc::new(node) }));

        self.rewrite_value_over_aggregate_columns(input_width)
    }

    /// The subquery's value, reading the aggregates from the columns that follow the input's own.
    fn rewrite_value_over_aggregate_columns(&self, input_width: usize) -> Result<Expr> {
        let value = self.value.clone().unalias().transform(|expr| match expr {
            Expr::Column(column) => Ok(Transformed::yes(ident(aggregate_column_name(
                input_width + self.aggregate.schema.index_of_column(&column)?,
            )))),
            other => Ok(Transformed::no(other)),
        })?;
        outer_references_to_columns(value.data)
    }

    /// Checks the types of the subquery's expressions. Appends the values that they read, and the array, to `columns`.
    fn bind_aggregation(&self, input: &Arc<LogicalPlan>, columns: &mut Vec<Expr>) -> Result<ItemAggregation> {
        let input_width = columns.len();
        let mut calls = Vec::new();
        for call in &self.aggregate.aggr_expr {
            calls.push(extract_outer_columns(call, columns)?);
        }
        let filter = self.filter.map(|filter| extract_outer_columns(filter, columns)).transpose()?;

        let outer_count = columns.len() - input_width;
        columns.push(outer_references_to_columns(self.items.array.clone())?.alias(ARRAY));

        let appended_schema =
            schema_after_union_coercion(Projection::try_new(columns[input_width..].to_vec(), input.clone())?)?;
        // The expressions see the outer columns, then the columns of one array item.
        let mut fields: Vec<_> = appended_schema
            .iter()
            .take(outer_count)
            .chain(self.aggregate.input.schema().iter())
            .map(|(table, field)| (table.cloned(), field.clone()))
            .collect();
        let array_field = appended_schema.field(outer_count);
        let item_fields = &mut fields[outer_count..];
        update_item_types(item_fields, array_field)?;

        let schema = Arc::new(DFSchema::new_with_metadata(fields, HashMap::new())?);
        let calls = calls.into_iter().map(|call| coerce_and_simplify(call, &schema)).collect::<Result<Vec<_>>>()?;
        let filter = filter.map(|filter| coerce_and_simplify(filter, &schema)).transpose()?;
        Ok(ItemAggregation { outer_column_count: outer_count, schema, filter, calls })
    }
}

/// The schema of a projection once the unions in its input have their common types. A type error is ignored here,
/// because the analysis of the whole query reports it.
fn schema_after_union_coercion(projection: Projection) -> Result<DFSchemaRef> {
    let bound = projection.schema.clone();
    if !projection.input.exists(|plan| Ok(matches!(plan, LogicalPlan::Union(_))))? {
        return Ok(bound);
    }
    Ok(analyze(LogicalPlan::Projection(projection)).map_or(bound, |plan| plan.schema().clone()))
}

/// Appends a copy of each outer column that `expr` reads to `columns`, and returns `expr` over these copies.
fn extract_outer_columns(expr: &Expr, columns: &mut Vec<Expr>) -> Result<Expr> {
    let rewritten = expr.clone().transform(|expr| {
        let Expr::OuterReferenceColumn(_, column) = expr else { return Ok(Transformed::no(expr)) };
        let name = format!("__ef_outer_{}", columns.len());
        columns.push(Expr::Column(column).alias(&name));
        Ok(Transformed::yes(ident(name)))
    })?;
    Ok(rewritten.data)
}

fn aggregate_column_name(position: usize) -> String {
    format!("__ef_aggregate_{position}")
}

/// Whether the plan has the columns of its scan, in their order.
fn only_renames_columns(plan: &LogicalPlan) -> bool {
    let keeps_columns = match plan {
        LogicalPlan::Projection(projection) => {
            let input_columns = projection.input.schema().columns().into_iter().map(Expr::Column);
            projection.expr.iter().cloned().map(Expr::unalias).eq(input_columns)
        }
        _ => true,
    };
    keeps_columns && plan.inputs().into_iter().all(only_renames_columns)
}
