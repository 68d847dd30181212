//! Plans `MATCH_RECOGNIZE` on top of its planned input.

use super::columns::{find, place, time_attribute};
use crate::logical::pattern::{LogicalPattern, LogicalPatternVariable, MatchNode, ReadItem, TieBreakColumn};
use crate::optimize::typed;
use crate::rewrite::pattern::{self, ITEM, MatchRecognizeClause, ParsedPatternItem};
use crate::rewrite::table_call::TableCall;
use crate::text::diagnose::from_datafusion;
use crate::text::error::PlannerError;
use crate::text::token::span;
use arrow_schema::Field as ArrowField;
use datafusion_common::{Column, DFSchema, DFSchemaRef, DataFusionError, Result};
use datafusion_expr::expr::AggregateFunction;
use datafusion_expr::planner::RelationPlannerContext;
use datafusion_expr::{Expr, ExprSchemable, Extension, LogicalPlan, LogicalPlanBuilder};
use std::collections::HashMap;
use std::sync::Arc;

/// Builds the logical plan node of a MATCH_RECOGNIZE over its input.
pub fn plan(
    call: &TableCall,
    recognize: &MatchRecognizeClause,
    input: LogicalPlan,
    context: &mut dyn RelationPlannerContext,
) -> std::result::Result<LogicalPlan, PlannerError> {
    let fail = |error: DataFusionError| from_datafusion(error, call.span);
    let time = time_attribute(&input, &recognize.order_by)?;
    let partition_by: Vec<Column> =
        recognize.partition_by.iter().map(|ident| find(&input, ident)).collect::<std::result::Result<_, _>>()?;
    let tie = |pattern::ParsedTieBreak { column, descending, nulls_first }: &pattern::ParsedTieBreak| {
        Ok(TieBreakColumn { column: find(&input, column)?, descending: *descending, nulls_first: *nulls_first })
    };
    let ties = recognize.ties.iter().map(tie).collect::<std::result::Result<_, PlannerError>>()?;

    // Start the projection below MATCH_RECOGNIZE with all input columns; expressions that the pattern reads are appended later.
    let columns = input.schema().columns().into_iter().map(Expr::Column);
    let mut exprs: Vec<Expr> = columns.collect();
    let schema = input.schema().clone();
    let mut items = Vec::new();
    let mut fields = Vec::new();

    for (number, item) in recognize.items.iter().enumerate() {
        let ParsedPatternItem { variable, read, expr } = item;
        let at = span(datafusion_sql::sqlparser::ast::Spanned::span(expr));
        let planned = context.sql_expr_to_logical_expr(expr.clone(), &schema).map_err(|e| from_datafusion(e, at))?;
        let ty = planned.get_type(&schema).map_err(|e| from_datafusion(e, at))?;

        let (value, function) = match planned {
            Expr::AggregateFunction(AggregateFunction { func, params }) => {
                if params.filter.is_some() || !params.order_by.is_empty() {
                    let what = "FILTER and ORDER BY in an aggregate of a pattern are not supported";
                    return Err(PlannerError::new(what, at).hint("accepted: SUM(CASE WHEN a.v > 1 THEN a.v END)"));
                }
                let counts_rows = params.args.iter().all(|arg| matches!(arg, Expr::Literal(..)));
                let value = params.args.into_iter().next().filter(|_| !counts_rows || func.name() != "count");
                (value, Some((func, params.distinct)))
            }
            value => (Some(value), None),
        };

        let column = match value {
            None => None,
            Some(Expr::Column(column)) => Some(column),
            Some(value) => {
                let name = format!("__ef_read_{number}");
                exprs.push(typed(value, &schema).map_err(|e| from_datafusion(e, at))?.alias(&name));
                Some(Column::new_unqualified(name))
            }
        };

        fields.push(ArrowField::new(format!("{ITEM}{number}"), ty, true));
        items.push(ReadItem { variable: *variable, read: *read, column, function });
    }

    let input = if exprs.len() > schema.fields().len() {
        LogicalPlanBuilder::from(input).project(exprs).and_then(LogicalPlanBuilder::build).map_err(fail)?
    } else {
        input
    };
    let item_schema: DFSchemaRef =
        Arc::new(DFSchema::from_unqualified_fields(fields.into(), HashMap::new()).map_err(fail)?);
    let mut over_items = |expr: &datafusion_sql::sqlparser::ast::Expr| {
        let at = span(datafusion_sql::sqlparser::ast::Spanned::span(expr));
        let planned = context.sql_expr_to_logical_expr(expr.clone(), &item_schema);
        planned.and_then(|planned| typed(planned, &item_schema)).map_err(|error| from_datafusion(error, at))
    };
    let mut variables = Vec::new();
    for variable in &recognize.variables {
        let condition = variable.condition.as_ref().map(&mut over_items).transpose()?;
        let least = variable.least;
        let most = variable.most;
        let greedy = variable.greedy;
        variables.push(LogicalPatternVariable { least, most, greedy, condition });
    }

    let mut measures = Vec::new();
    let mut made = Vec::new();
    for (expr, name) in &recognize.measures {
        let measure = over_items(expr)?;
        let ty = measure.get_type(&item_schema).map_err(|error| from_datafusion(error, place(name)))?;
        made.push(ArrowField::new(&name.value, ty, true));
        measures.push(measure);
    }

    let MatchRecognizeClause { skip, skip_variable, within_ms, .. } = recognize;
    let pattern = LogicalPattern {
        variables,
        items: item_schema,
        measures,
        skip: *skip,
        skip_variable: *skip_variable,
        within_ms: *within_ms,
    };

    let keys = partition_by.iter().map(|column| Ok(schema.field(schema.index_of_column(column)?).as_ref().clone()));
    let keys = keys.collect::<Result<Vec<ArrowField>>>().map_err(fail)?;
    let fields: Vec<ArrowField> = keys.into_iter().chain(made).collect();
    let schema = Arc::new(DFSchema::from_unqualified_fields(fields.into(), HashMap::new()).map_err(fail)?);
    let input = Arc::new(input);
    let pattern = Arc::new(pattern);
    let node = MatchNode { input, partition_by, time, ties, items, pattern, schema, span: call.span };
    Ok(LogicalPlan::Extension(Extension { node: Arc::new(node) }))
}
