//! Plans `MATCH_RECOGNIZE` on top of its planned input.
//!
//! The rewrite of the syntax tree has replaced each item (a value read from the matched rows, such as `LAST(a.v)`) by a
//! placeholder column. Here the items are resolved against the input's columns, and then the DEFINE conditions and the
//! MEASURES against the placeholder columns.

use super::columns::{find_column, find_time_attribute, ident_span};
use crate::logical::pattern::{LogicalPattern, LogicalPatternVariable, MatchNode, ReadItem, TieBreakColumn};
use crate::optimize::coerce_and_simplify;
use crate::rewrite::pattern::{ITEM, MatchRecognizeClause, ParsedPatternItem, ParsedTieBreak};
use crate::rewrite::table_call::TableCall;
use crate::text::diagnose::convert_datafusion_error;
use crate::text::error::PlannerError;
use crate::text::token::to_sql_span;
use arrow_schema::Field as ArrowField;
use datafusion_common::{Column, DFSchema, DFSchemaRef, DataFusionError, Result};
use datafusion_expr::expr::AggregateFunction;
use datafusion_expr::planner::RelationPlannerContext;
use datafusion_expr::{Expr, ExprSchemable, Extension, LogicalPlan, LogicalPlanBuilder};
use datafusion_sql::sqlparser::ast::{self, Spanned};
use std::collections::HashMap;
use std::sync::Arc;

/// Builds the logical plan node of a MATCH_RECOGNIZE over its input.
pub fn plan_match_recognize(
    call: &TableCall,
    clause: &MatchRecognizeClause,
    mut input: LogicalPlan,
    context: &mut dyn RelationPlannerContext,
) -> Result<LogicalPlan, PlannerError> {
    let convert_error = |error: DataFusionError| convert_datafusion_error(error, call.span);
    let time = find_time_attribute(&input, &clause.order_by)?;
    let partition_by: Vec<Column> =
        clause.partition_by.iter().map(|ident| find_column(&input, ident)).collect::<Result<_, _>>()?;
    let ties = clause.ties.iter().map(|tie| bind_tie_break(tie, &input)).collect::<Result<_, _>>()?;

    let input_schema = input.schema().clone();
    let BoundItems { items, fields, computed_columns } = bind_pattern_items(&clause.items, &input_schema, context)?;
    if !computed_columns.is_empty() {
        let columns = input_schema.columns().into_iter().map(Expr::Column).chain(computed_columns);
        input = LogicalPlanBuilder::from(input)
            .project(columns)
            .and_then(LogicalPlanBuilder::build)
            .map_err(convert_error)?;
    }

    let item_schema = build_schema(fields).map_err(convert_error)?;
    let (pattern, measure_fields) = bind_conditions_and_measures(clause, item_schema, context)?;

    let mut output_fields = Vec::new();
    for column in &partition_by {
        let index = input_schema.index_of_column(column).map_err(convert_error)?;
        output_fields.push(input_schema.field(index).as_ref().clone());
    }
    output_fields.extend(measure_fields);

    let node = MatchNode {
        input: Arc::new(input),
        partition_by,
        time,
        ties,
        items,
        pattern: Arc::new(pattern),
        schema: build_schema(output_fields).map_err(convert_error)?,
        span: call.span,
    };
    Ok(LogicalPlan::Extension(Extension { node: Arc::new(node) }))
}

pub(super) fn bind_tie_break(tie: &ParsedTieBreak, input: &LogicalPlan) -> Result<TieBreakColumn, PlannerError> {
    Ok(TieBreakColumn {
        column: find_column(input, &tie.column)?,
        descending: tie.descending,
        nulls_first: tie.nulls_first,
    })
}

/// The values that a pattern reads from the matched rows, such as `LAST(a.v)`.
#[derive(Default)]
struct BoundItems {
    items: Vec<ReadItem>,
    /// The placeholder column of each item.
    fields: Vec<ArrowField>,
    /// The expressions that items read, which a projection must append to the input.
    computed_columns: Vec<Expr>,
}

fn bind_pattern_items(
    items: &[ParsedPatternItem],
    schema: &DFSchemaRef,
    context: &mut dyn RelationPlannerContext,
) -> Result<BoundItems, PlannerError> {
    let mut bound = BoundItems::default();
    for (number, item) in items.iter().enumerate() {
        let span = to_sql_span(item.expr.span());
        let convert_error = |error| convert_datafusion_error(error, span);
        let planned = context.sql_expr_to_logical_expr(item.expr.clone(), schema).map_err(convert_error)?;
        let ty = planned.get_type(schema).map_err(convert_error)?;

        let (value, function) = match planned {
            Expr::AggregateFunction(AggregateFunction { func, params }) => {
                if params.filter.is_some() || !params.order_by.is_empty() {
                    let message = "FILTER and ORDER BY in an aggregate of a pattern are not supported";
                    return Err(PlannerError::new(message, span).hint("accepted: SUM(CASE WHEN a.v > 1 THEN a.v END)"));
                }
                let counts_rows =
                    func.name() == "count" && params.args.iter().all(|arg| matches!(arg, Expr::Literal(..)));
                let value = if counts_rows { None } else { params.args.into_iter().next() };
                (value, Some((func, params.distinct)))
            }
            value => (Some(value), None),
        };

        // An item can read only a column, so an expression as in `SUM(a.v * 2)` is computed beforehand.
        let column = match value {
            None => None,
            Some(Expr::Column(column)) => Some(column),
            Some(value) => {
                let name = format!("__ef_read_{number}");
                bound.computed_columns.push(coerce_and_simplify(value, schema).map_err(convert_error)?.alias(&name));
                Some(Column::new_unqualified(name))
            }
        };

        bound.fields.push(ArrowField::new(format!("{ITEM}{number}"), ty, true));
        bound.items.push(ReadItem { variable: item.variable, navigation: item.navigation, column, function });
    }
    Ok(bound)
}

/// Returns the pattern, and the output field of each measure.
fn bind_conditions_and_measures(
    clause: &MatchRecognizeClause,
    item_schema: DFSchemaRef,
    context: &mut dyn RelationPlannerContext,
) -> Result<(LogicalPattern, Vec<ArrowField>), PlannerError> {
    let mut variables = Vec::new();
    for variable in &clause.variables {
        let condition =
            variable.condition.as_ref().map(|expr| bind_expression(expr, &item_schema, context)).transpose()?;
        variables.push(LogicalPatternVariable {
            min_rows: variable.min_rows,
            max_rows: variable.max_rows,
            greedy: variable.greedy,
            condition,
        });
    }

    let mut measures = Vec::new();
    let mut measure_fields = Vec::new();
    for (expr, name) in &clause.measures {
        let measure = bind_expression(expr, &item_schema, context)?;
        let ty = measure.get_type(&item_schema).map_err(|error| convert_datafusion_error(error, ident_span(name)))?;
        measure_fields.push(ArrowField::new(&name.value, ty, true));
        measures.push(measure);
    }

    let MatchRecognizeClause { skip, skip_variable, within_ms, .. } = *clause;
    Ok((LogicalPattern { variables, item_schema, measures, skip, skip_variable, within_ms }, measure_fields))
}

pub(super) fn bind_expression(
    expr: &ast::Expr,
    schema: &DFSchemaRef,
    context: &mut dyn RelationPlannerContext,
) -> Result<Expr, PlannerError> {
    context
        .sql_expr_to_logical_expr(expr.clone(), schema)
        .and_then(|planned| coerce_and_simplify(planned, schema))
        .map_err(|error| convert_datafusion_error(error, to_sql_span(expr.span())))
}

fn build_schema(fields: Vec<ArrowField>) -> Result<DFSchemaRef> {
    DFSchema::from_unqualified_fields(fields.into(), HashMap::new()).map(Arc::new)
}
