//! Lowers one call of an aggregate function, such as `SUM(x) FILTER (WHERE …)`, for GROUP BY, OVER windows,
//! MATCH_RECOGNIZE and subqueries over arrays.
//!
//! An operator reads a call's argument and filter from columns. So a call is first lowered to expressions
//! ([`LoweredAggregateCall`]), and becomes the plan's [`AggregateCall`] once these have column positions.

use super::expr::{self, cast_to, is_non_null_literal};
use super::rel::{PendingRelation, ProjectionBuilder};
use crate::logical::udf;
use crate::text::diagnose::first_column_span;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::DFSchema;
use datafusion_expr::Expr as DfExpr;
use datafusion_expr::expr::AggregateFunctionParams;
use ef_proto::expr::{Expr, ExprKind};
use ef_proto::function::Builtin;
use ef_proto::function::marks::ONCE;
use ef_proto::function::module::{REMOVE, shown};
use ef_proto::plan::{AggregateCall, AggregateFunction};
use ef_proto::schema::{DataType, Field};

/// A call of an aggregate function, with its argument and FILTER translated to expressions over the upstream operator's
/// columns.
pub struct LoweredAggregateCall {
    pub function: AggregateFunction,
    /// The user-defined aggregate that is called, if any; see [`AggregateCall::own`].
    pub user_function: Option<String>,
    pub arg: Option<Expr>,
    pub filter: Option<Expr>,
    pub distinct: bool,
    pub output_field: Field,
}

impl LoweredAggregateCall {
    /// Adds the argument and the filter to the projection that computes the operator's input.
    pub fn into_plan_call(self, input: &mut ProjectionBuilder) -> AggregateCall {
        let arg_ty = self.arg.as_ref().map_or(DataType::Null, |arg| arg.ty.clone());
        let arg = self.arg.map(|arg| input.get_or_add_column(arg, "argument"));
        let filter = self.filter.map(|filter| input.get_or_add_column(filter, "argument"));

        AggregateCall {
            function: self.function,
            own: self.user_function,
            arg,
            arg_ty,
            filter,
            distinct: self.distinct,
            ty: self.output_field.ty,
        }
    }
}

/// Appends the argument and then the filter of each call, where it has them.
pub fn push_call_inputs(inputs: &mut Vec<(Expr, Field)>, calls: &[LoweredAggregateCall]) {
    for call in calls {
        if let Some(arg) = &call.arg {
            inputs.push((arg.clone(), Field::new(format!("arg of {}", call.output_field.name), arg.ty.clone(), true)));
        }
        if let Some(filter) = &call.filter {
            let name = format!("filter of {}", call.output_field.name);
            inputs.push((filter.clone(), Field::new(name, DataType::Boolean, true)));
        }
    }
}

/// `input_positions` holds the columns of the calls' arguments and filters, in the order in which [`push_call_inputs`]
/// added them.
pub fn build_plan_calls(calls: &[LoweredAggregateCall], input_positions: &[usize]) -> Vec<AggregateCall> {
    let mut positions = input_positions.iter().copied();

    calls
        .iter()
        .map(|call| AggregateCall {
            function: call.function,
            own: call.user_function.clone(),
            arg: if call.arg.is_some() { positions.next() } else { None },
            arg_ty: call.arg.as_ref().map_or(DataType::Null, |arg| arg.ty.clone()),
            filter: if call.filter.is_some() { positions.next() } else { None },
            distinct: call.distinct,
            ty: call.output_field.ty.clone(),
        })
        .collect()
}

pub fn lower_aggregate_call(
    expr: &DfExpr,
    output_field: &Field,
    relation: &PendingRelation,
    schema: &DFSchema,
) -> Result<LoweredAggregateCall, PlannerError> {
    let span = first_column_span(expr);
    let unaliased = if let DfExpr::Alias(alias) = expr { alias.expr.as_ref() } else { expr };
    let DfExpr::AggregateFunction(call) = unaliased else {
        return Err(PlannerError::new(format!("`{unaliased}` is not an aggregate function"), span));
    };

    let params = &call.params;
    if let Some(user_function) = udf::as_user_aggregate_function(&call.func) {
        return lower_user_aggregate_call(user_function, params, output_field, relation, schema, span);
    }

    let function = resolve_builtin_aggregate(&call.func.name().to_uppercase(), params, span)?;
    let arg = lower_aggregate_argument(function, params, relation, schema, span)?
        .map(|arg| cast_aggregate_argument(function, arg, &output_field.ty));
    let filter = params.filter.as_deref().map(|filter| lower_filter_clause(filter, relation, schema)).transpose()?;

    let name = format_result_name(function, params, arg.as_ref());

    let ignores_duplicates = function.is(ONCE);
    let distinct = params.distinct && !ignores_duplicates;
    Ok(LoweredAggregateCall {
        function,
        user_function: None,
        arg,
        filter,
        distinct,
        output_field: Field { name, ..output_field.clone() },
    })
}

/// For example, `COUNT(DISTINCT x) FILTER`.
fn format_result_name(function: AggregateFunction, params: &AggregateFunctionParams, arg: Option<&Expr>) -> String {
    let arg_sql = match (arg, params.args.first()) {
        (None, _) | (_, None) => "*".to_string(),
        (_, Some(DfExpr::Column(column))) => column.name.clone(),
        (_, Some(arg)) => arg.schema_name().to_string(),
    };
    let distinct_sql = if params.distinct { "DISTINCT " } else { "" };
    let filter_sql = if params.filter.is_some() { " FILTER" } else { "" };
    format!("{}({distinct_sql}{arg_sql}){filter_sql}", function.sql())
}

/// Finds the function, and rejects the ORDER BY and DISTINCT that it does not support.
fn resolve_builtin_aggregate(
    name: &str,
    params: &AggregateFunctionParams,
    span: SqlSpan,
) -> Result<AggregateFunction, PlannerError> {
    let Some(function) = AggregateFunction::by_sql(name) else {
        let supported: Vec<&str> =
            AggregateFunction::ALL.iter().filter_map(|function| function.sql_names().first()).copied().collect();
        return Err(PlannerError::new(format!("aggregate function {name} is not supported"), span)
            .hint(format!("accepted: {}, LISTAGG, PERCENTILE, JSON_ARRAYAGG, JSON_OBJECTAGG", supported.join(", "))));
    };

    let sql = function.sql();
    if !params.order_by.is_empty() {
        return Err(PlannerError::new(format!("ORDER BY inside {sql} is not supported"), span)
            .hint("values are aggregated in order of arrival"));
    }
    if params.distinct && matches!(function, AggregateFunction::FirstValue | AggregateFunction::LastValue) {
        return Err(PlannerError::new(format!("{sql}(DISTINCT …) is not supported"), span)
            .hint(format!("accepted: {sql}(column)")));
    }
    Ok(function)
}

/// None for a COUNT of all rows.
fn lower_aggregate_argument(
    function: AggregateFunction,
    params: &AggregateFunctionParams,
    relation: &PendingRelation,
    schema: &DFSchema,
    span: SqlSpan,
) -> Result<Option<Expr>, PlannerError> {
    let sql = function.sql();
    let is_plain_count = function == AggregateFunction::Count && !params.distinct;
    let arg = match params.args.as_slice() {
        [arg] if is_plain_count && is_non_null_literal(arg) => return Ok(None),
        [] if function == AggregateFunction::Count => return Ok(None),
        [arg] => relation.inline_projection(expr::lower_expr(arg, schema)?),
        args => {
            let message = format!("{sql} of {} columns is not supported", args.len());
            return Err(PlannerError::new(message, span).hint("accepted: one column"));
        }
    };

    let has_unsupported_type = (function == AggregateFunction::Collect && arg.ty.is_nested())
        || matches!(arg.ty, DataType::Null | DataType::Interval);
    if has_unsupported_type && !is_plain_count {
        let distinct = if params.distinct { "DISTINCT " } else { "" };
        let message = format!("{sql} takes one scalar value per row, found ({distinct}{})", arg.ty);
        return Err(PlannerError::new(message, span).hint("accepted: a number, string, boolean, date or time"));
    }
    Ok(Some(arg))
}

/// Casts the argument to the type in which the function accumulates it.
fn cast_aggregate_argument(function: AggregateFunction, arg: Expr, output_type: &DataType) -> Expr {
    if function == AggregateFunction::Avg {
        return widen_avg_argument(arg);
    }

    match function.result(&arg.ty) {
        // The function returns its argument's type, so the argument must already have the type that the query expects.
        Ok(result_type) if result_type == arg.ty => cast_to(arg, output_type),
        Ok(DataType::Float64) if arg.ty.is_numeric() => cast_to(arg, &DataType::Float64),
        _ => arg,
    }
}

/// Lowers the condition of an aggregate's FILTER clause.
pub fn lower_filter_clause(
    filter: &DfExpr,
    relation: &PendingRelation,
    schema: &DFSchema,
) -> Result<Expr, PlannerError> {
    let lowered = relation.inline_projection(expr::lower_expr(filter, schema)?);
    // DataFusion's type coercion casts any value to BOOLEAN, so check the type before that cast.
    let written_type = match &lowered.kind {
        ExprKind::Cast { input, .. } if matches!(filter, DfExpr::Cast(_)) => &input.ty,
        _ => &lowered.ty,
    };
    if !matches!(written_type, DataType::Boolean | DataType::Null) {
        let message = format!("FILTER takes a condition, found ({written_type})");
        return Err(PlannerError::new(message, first_column_span(filter)).hint("accepted: FILTER (WHERE x > 1)"));
    }
    Ok(cast_to(lowered, &DataType::Boolean))
}

/// Lowers a call of a user-defined aggregate. Its arguments are packed into one ROW value, which is not NULL even if
/// they all are.
fn lower_user_aggregate_call(
    function: &udf::CatalogFunction,
    params: &AggregateFunctionParams,
    output_field: &Field,
    relation: &PendingRelation,
    schema: &DFSchema,
    span: SqlSpan,
) -> Result<LoweredAggregateCall, PlannerError> {
    let name = &function.name;
    check_user_aggregate_is_supported(function, params, relation, span)?;

    let row = pack_arguments_into_row(function, params, schema)?;

    let args_sql: Vec<String> = params.args.iter().map(|arg| arg.schema_name().to_string()).collect();
    let filter_sql = if params.filter.is_some() { " FILTER" } else { "" };
    Ok(LoweredAggregateCall {
        function: AggregateFunction::Own,
        user_function: Some(function.reference.clone()),
        arg: if params.args.is_empty() { None } else { Some(relation.inline_projection(row)) },
        filter: params.filter.as_deref().map(|filter| lower_filter_clause(filter, relation, schema)).transpose()?,
        distinct: false,
        output_field: Field { name: format!("{name}({}){filter_sql}", args_sql.join(", ")), ..output_field.clone() },
    })
}

fn check_user_aggregate_is_supported(
    function: &udf::CatalogFunction,
    params: &AggregateFunctionParams,
    relation: &PendingRelation,
    span: SqlSpan,
) -> Result<(), PlannerError> {
    let name = &function.name;
    if params.distinct || !params.order_by.is_empty() {
        return Err(PlannerError::new(format!("{name} with DISTINCT or ORDER BY is not supported"), span)
            .hint("accepted: a subquery with SELECT DISTINCT as its input"));
    }

    if relation.is_changelog && !function.retracts {
        let message = format!("{name} does not support retraction, and this query updates rows");
        let hint = format!(
            "accepted: a module that exports `{}{REMOVE}`; or rows that are only inserted",
            shown(&function.reference)
        );
        return Err(PlannerError::new(message, span).hint(hint));
    }
    Ok(())
}

fn pack_arguments_into_row(
    function: &udf::CatalogFunction,
    params: &AggregateFunctionParams,
    schema: &DFSchema,
) -> Result<Expr, PlannerError> {
    let mut args = Vec::new();
    for (arg, ty) in params.args.iter().zip(&function.arguments) {
        args.push(cast_to(expr::lower_expr(arg, schema)?, ty));
    }

    let row_fields =
        args.iter().enumerate().map(|(index, arg)| Field::new(format!("f{index}"), arg.ty.clone(), true)).collect();
    Ok(Expr::call(Builtin::MakeRow.name(), args, DataType::Row(row_fields)))
}

/// Undoes DataFusion's cast of integers to DOUBLE for AVG, so that the sum is exact.
fn widen_avg_argument(arg: Expr) -> Expr {
    match arg.kind {
        ExprKind::Cast { input, safe: false }
            if arg.ty == DataType::Float64
                && matches!(input.ty, DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64) =>
        {
            cast_to(*input, &DataType::Int64)
        }
        _ if matches!(arg.ty, DataType::Int8 | DataType::Int16 | DataType::Int32) => cast_to(arg, &DataType::Int64),
        _ if arg.ty == DataType::Float32 => cast_to(arg, &DataType::Float64),
        _ => arg,
    }
}
