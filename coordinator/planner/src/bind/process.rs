//! Plans a call of a process table function: finds its columns in the input by name, and checks its time and arguments.

use super::columns::{find_column, find_time_attribute, ident_span};
use super::recognize::{bind_expression, bind_tie_break};
use super::table_operator::column_type;
use crate::logical::nodes::{TimeAttribute, append_columns};
use crate::logical::process::{LogicalProcessCall, ProcessNode};
use crate::rewrite::table_call::{ParsedProcessCall, TableCall};
use crate::text::diagnose::to_planner_error;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::interval::parse_interval_millis;
use datafusion_common::{Column, DFSchema, DFSchemaRef};
use datafusion_expr::planner::RelationPlannerContext;
use datafusion_expr::{Expr, Extension, LogicalPlan, lit};
use datafusion_sql::sqlparser::ast::Ident;
use ef_proto::plan::Process;
use ef_proto::schema::{DataType, Field};
use std::sync::Arc;

pub fn plan_process_call(
    call: &TableCall,
    parsed: &ParsedProcessCall,
    input: LogicalPlan,
    context: &mut dyn RelationPlannerContext,
) -> Result<LogicalPlan, PlannerError> {
    let keys: Vec<Column> = call.partition_by.iter().map(|key| find_column(&input, key)).collect::<Result<_, _>>()?;
    let event_time = bind_event_time(parsed, &input)?;
    let ties = parsed.order_by.iter().skip(1).map(|tie| bind_tie_break(tie, &input)).collect::<Result<_, _>>()?;
    let columns = bind_input_columns(parsed, &input, call.span)?;
    let schema = build_output_schema(parsed, &input, &keys, event_time.as_ref())?;

    let call = Arc::new(LogicalProcessCall {
        name: parsed.name.clone(),
        reference: parsed.reference.clone(),
        signature: parsed.signature.clone(),
        uid: parsed.uid.clone(),
        arguments: bind_arguments(parsed, call.span, context)?,
        has_timers: parsed.on_time.is_some(),
        // Rows arrive in the order of processing time anyway.
        is_ordered: !parsed.order_by.is_empty() && event_time.is_some(),
        span: call.span,
    });
    let node = ProcessNode { input: Arc::new(input), call, keys, event_time, ties, columns, schema };
    Ok(LogicalPlan::Extension(Extension { node: Arc::new(node) }))
}

/// Returns the column of ORDER BY and `on_time`, unless the call has neither or uses processing time.
fn bind_event_time(parsed: &ParsedProcessCall, input: &LogicalPlan) -> Result<Option<Column>, PlannerError> {
    let first_order = parsed.order_by.first();
    let Some(time) = parsed.on_time.as_ref().or(first_order.map(|order| &order.column)) else { return Ok(None) };
    let attribute = find_time_attribute(input, time)?;

    if let Some(order) = first_order
        && (order.descending || order.column.value != time.value)
    {
        let message = format!("{}: ORDER BY must start with the time `{}`, ascending", parsed.name, time.value);
        return Err(PlannerError::new(message, ident_span(&order.column)));
    }

    match attribute {
        TimeAttribute::Event(column) => Ok(Some(column)),
        TimeAttribute::Processing(_) if parsed.order_by.len() <= 1 => Ok(None),
        TimeAttribute::Processing(_) => {
            let message = format!("{}: ORDER BY takes no further columns after processing time", parsed.name);
            Err(PlannerError::new(message, ident_span(time)))
        }
    }
}

fn bind_input_columns(
    parsed: &ParsedProcessCall,
    input: &LogicalPlan,
    span: SqlSpan,
) -> Result<Vec<Column>, PlannerError> {
    let mut columns = Vec::new();
    for Field { name, ty, .. } in &parsed.signature.inputs {
        let found = match find_column(input, &Ident::new(name)) {
            Ok(column) if column_type(input, &column).casts_implicitly(ty) => {
                columns.push(column);
                continue;
            }
            Ok(column) => format!("it is {}", column_type(input, &column)),
            Err(_) => "the table does not have exactly one column of that name".into(),
        };

        let message = format!("{} reads the column `{name}` as {ty}, but {found}", parsed.name);
        return Err(PlannerError::new(message, span).hint(format!("accepted: a view with CAST(… AS {ty}) AS `{name}`")));
    }
    Ok(columns)
}

/// An interval becomes its milliseconds.
fn bind_arguments(
    parsed: &ParsedProcessCall,
    span: SqlSpan,
    context: &mut dyn RelationPlannerContext,
) -> Result<Vec<Expr>, PlannerError> {
    let no_columns = Arc::new(DFSchema::empty());
    let mut arguments = Vec::new();

    for (argument, declared) in parsed.arguments.iter().zip(&parsed.signature.arguments) {
        let bound = if declared.ty == DataType::Interval {
            parse_interval_millis(argument).map(lit).map_err(|message| PlannerError::new(message, span))
        } else {
            bind_expression(argument, &no_columns, context)
        };

        let hint =
            format!("accepted for the argument {} of {}: a constant {}", declared.name, parsed.name, declared.ty);
        arguments.push(bound.map_err(|error| error.with_fallback_span(span).hint(hint))?);
    }
    Ok(arguments)
}

fn build_output_schema(
    parsed: &ParsedProcessCall,
    input: &LogicalPlan,
    keys: &[Column],
    event_time: Option<&Column>,
) -> Result<DFSchemaRef, PlannerError> {
    let mut fields = Vec::new();
    for key in keys {
        let index = input.schema().index_of_column(key).map_err(to_planner_error)?;
        fields.push(input.schema().field(index).as_ref().clone());
    }
    fields.extend(parsed.signature.results.iter().map(Field::to_arrow));

    if parsed.on_time.is_some() {
        let is_ltz = event_time.is_none_or(|time| matches!(column_type(input, time), DataType::TimestampLtz(_)));
        fields.push(Field::new("rowtime", Process::rowtime_type(is_ltz), false).to_arrow());
    }
    append_columns(&DFSchema::empty(), fields).map_err(to_planner_error)
}
