//! Translates a call of a Flink function to one that DataFusion's planner can resolve.
//!
//! The kinds of function are tried in this order: user-defined, time-series aggregate, composed (built from other
//! functions, as PERCENTILE is from COLLECT), OVER window, aggregate and scalar. Most calls are only renamed.

use super::compose::wrong_arguments_error;
use super::expand::{expand_date_time_call, expand_scalar_call};
use super::over::sort_nulls_lowest_by_default;
use super::over::{normalize_frame_bounds, rewrite_rank_as_counts};
use super::{compose, time_series};
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::functions::LIBRARY;
use crate::functions::names::{datafusion_function_name, known_function_names};
use crate::functions::other_dialects::suggest_equivalent;
use crate::logical::udf::{self, UserFunctionMap};
use crate::text::build::{
    binary_op, build_call, call_by_name, is_non_null_literal, parenthesize, string_literal, unnamed_arguments,
};
use crate::text::error::{PlannerError, suggest_similar_name};
use crate::text::token::{to_sql_span, unsupported};
use datafusion_sql::sqlparser::ast::{
    BinaryOperator, DuplicateTreatment, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident,
    WindowType,
};
use datafusion_sql::sqlparser::tokenizer::Span as TokenSpan;
use ef_proto::function::Builtin;
use ef_proto::function::module::UdfKind;
use ef_proto::plan::TimeSeriesFunction;

/// Translates a call of a Flink function whose arguments are already rewritten. Returns the replacement expression, or
/// None if the call was changed in place.
pub(super) fn rewrite_function_call(
    function: &mut Function,
    span: TokenSpan,
    user_functions: &UserFunctionMap,
) -> Result<Option<Expr>, PlannerError> {
    let written_name = function.name.to_string();
    let name = written_name.to_uppercase();
    let args = if function.args == FunctionArguments::None { Some(vec![]) } else { unnamed_arguments(function) };
    let lowercase_name = name.to_lowercase();
    if let Some(user_function) = user_functions.get(&lowercase_name) {
        if matches!(user_function.form, UdfKind::Table | UdfKind::Process) {
            return Err(udf::misplaced_function_error(user_function, to_sql_span(span)));
        }
        function.name = Ident::with_quote('`', udf::to_internal_name(&lowercase_name)).into();
        return Ok(None);
    }

    // Such a call has been rewritten before.
    if is_internal_user_function_name(&written_name) {
        return Ok(None);
    }
    if let Some(kind) = TimeSeriesFunction::by_sql(&name) {
        return time_series::rewrite_time_series_call(kind, function, span).map(Some);
    }

    if let Some(args) = &args
        && let Some(replacement) = compose::expand_composed_call(&name, args, span, &|name, value| {
            build_aggregate_with_same_clauses(function, name, value, span, user_functions)
        })?
    {
        reject_distinct_model_metric(function, &name, span)?;
        return Ok(Some(replacement));
    }

    if matches!(name.as_str(), "RANK" | "DENSE_RANK") {
        return rewrite_rank_as_counts(function, &name, span).map(Some);
    }

    normalize_over_clause(function, span)?;
    if name == "LISTAGG" {
        return rewrite_listagg(function, args.as_deref().unwrap_or_default(), span).map(Some);
    }

    if matches!(function.over, Some(WindowType::WindowSpec(_))) {
        rename_function(function, &lowercase_name, span);
        return Ok(None);
    }

    if LIBRARY.aggregates.contains_key(&lowercase_name) {
        if lowercase_name == "count" {
            replace_counted_constant_with_wildcard(function, args.as_deref());
        }
        rename_function(function, &lowercase_name, span);
        return Ok(None);
    }

    rewrite_scalar_call(function, args, span, user_functions)
}

/// Whether the name has the internal prefix of user-defined functions, with or without quotes.
fn is_internal_user_function_name(name: &str) -> bool {
    let prefix = udf::to_internal_name("");
    name.starts_with(&prefix) || name.starts_with(&format!("`{prefix}"))
}

fn normalize_over_clause(function: &mut Function, span: TokenSpan) -> Result<(), PlannerError> {
    let Some(WindowType::WindowSpec(over)) = &mut function.over else { return Ok(()) };
    over.order_by.iter_mut().for_each(sort_nulls_lowest_by_default);
    if let Some(frame) = &mut over.window_frame {
        normalize_frame_bounds(frame, span)?;
    }
    Ok(())
}

/// Rewrites `LISTAGG(x, ';')` to a string join over ARRAY_AGG, skipping NULLs.
fn rewrite_listagg(function: &Function, args: &[Expr], span: TokenSpan) -> Result<Expr, PlannerError> {
    let (value, delimiter) = match args {
        [value] => (value, string_literal(",")),
        [value, delimiter] => (value, delimiter.clone()),
        _ => {
            let error = PlannerError::new("wrong arguments of LISTAGG", to_sql_span(span));
            return Err(error.hint("accepted: LISTAGG(string [, ';'])"));
        }
    };

    let is_not_null = Expr::IsNotNull(Box::new(value.clone()));
    let condition = match &function.filter {
        Some(filter) => binary_op(&parenthesize(*filter.clone()), BinaryOperator::And, &is_not_null),
        None => is_not_null,
    };
    let mut array = function.clone();
    array.name = Ident::with_span(span, "array_agg").into();
    array.filter = Some(Box::new(condition));
    if let FunctionArguments::List(list) = &mut array.args {
        list.args.truncate(1);
    }

    let join = Ident::with_span(span, Builtin::ArrayJoin.name());
    Ok(build_call(join, vec![Expr::Function(array), delimiter]))
}

/// Turns `COUNT(1)` into `COUNT(*)`, because both count rows.
fn replace_counted_constant_with_wildcard(count: &mut Function, args: Option<&[Expr]>) {
    let Some([arg]) = args else { return };
    let FunctionArguments::List(list) = &mut count.args else { return };
    if is_non_null_literal(arg) && list.duplicate_treatment != Some(DuplicateTreatment::Distinct) {
        list.args = vec![FunctionArg::Unnamed(FunctionArgExpr::Wildcard)];
    }
}

/// `args` is None unless all arguments are expressions without a name.
fn rewrite_scalar_call(
    function: &mut Function,
    args: Option<Vec<Expr>>,
    span: TokenSpan,
    user_functions: &UserFunctionMap,
) -> Result<Option<Expr>, PlannerError> {
    let written_name = function.name.to_string();
    let name = written_name.to_uppercase();
    reject_aggregate_clauses(function, &name, span)?;
    let Some(args) = args else {
        return Err(PlannerError::new(format!("unexpected argument of {name}"), to_sql_span(span))
            .hint("accepted: expressions"));
    };

    if let Some(replacement) = expand_date_time_call(&name, &args, span)? {
        return Ok(Some(replacement));
    }
    if let Some(replacement) = expand_scalar_call(&name, &args, span)? {
        return Ok(Some(replacement));
    }

    // The parser adds this call for `JSON_QUERY(… RETURNING ARRAY<…>)`.
    if name.eq_ignore_ascii_case(Builtin::JsonItems.name()) {
        return Ok(None);
    }
    if name == "MAP" && (args.is_empty() || args.len() % 2 == 1) {
        return Err(wrong_arguments_error(&name, "MAP[key, value, …]", span));
    }

    let internal_name = resolve_internal_name(&written_name, span, user_functions)?;
    // CURRENT_TIMESTAMP has no parentheses; to DataFusion's planner it is a call like any other.
    if function.args == FunctionArguments::None {
        return Ok(Some(call_by_name(internal_name, vec![], span)));
    }
    rename_function(function, internal_name, span);
    Ok(None)
}

/// These metrics aggregate a loss or a cell for each row, so DISTINCT would merge different rows that share one.
fn reject_distinct_model_metric(function: &Function, name: &str, span: TokenSpan) -> Result<(), PlannerError> {
    if name.starts_with("ML_")
        && let FunctionArguments::List(list) = &function.args
        && list.duplicate_treatment == Some(DuplicateTreatment::Distinct)
        && is_edition_at_least(PlannerEdition::Fourth)
    {
        return Err(unsupported(format!("DISTINCT in {name}"), span, "accepted: the metric over a SELECT DISTINCT"));
    }

    Ok(())
}

fn reject_aggregate_clauses(function: &Function, name: &str, span: TokenSpan) -> Result<(), PlannerError> {
    if let FunctionArguments::List(list) = &function.args
        && list.duplicate_treatment == Some(DuplicateTreatment::Distinct)
    {
        return Err(unsupported(format!("DISTINCT in the scalar function {name}"), span, ""));
    }

    if function.filter.is_some() {
        let message = format!("FILTER is not allowed after the scalar function {name}");
        return Err(PlannerError::new(message, to_sql_span(span)).hint("accepted: FILTER (WHERE …) after an aggregate"));
    }

    Ok(())
}

/// The name by which DataFusion's planner knows a scalar function of Flink.
fn resolve_internal_name(
    written_name: &str,
    span: TokenSpan,
    user_functions: &UserFunctionMap,
) -> Result<&'static str, PlannerError> {
    let name = written_name.to_uppercase();
    if name == "MAP" {
        return Ok("make_map");
    }
    if let Some(builtin) = Builtin::by_sql(&name) {
        return Ok(builtin.name());
    }
    if let Some(datafusion_name) = datafusion_function_name(&name) {
        return Ok(datafusion_name);
    }

    let mut known = known_function_names();
    known.extend(user_functions.values().map(|function| function.name.to_uppercase()));
    let hint =
        suggest_equivalent(&name).unwrap_or_else(|| suggest_similar_name(&name, known.iter().map(String::as_str)));
    Err(PlannerError::new(format!("function `{written_name}` does not exist"), to_sql_span(span)).hint(hint))
}

fn rename_function(function: &mut Function, name: &str, span: TokenSpan) {
    function.name = Ident::with_span(span, name).into();
}

/// Builds a call of the aggregate `name`, with the FILTER, DISTINCT and OVER clauses copied from `function`.
fn build_aggregate_with_same_clauses(
    function: &Function,
    name: &str,
    value: Expr,
    span: TokenSpan,
    user_functions: &UserFunctionMap,
) -> Result<Expr, PlannerError> {
    let mut aggregate = function.clone();
    aggregate.name = Ident::with_span(span, name).into();
    if let FunctionArguments::List(list) = &mut aggregate.args {
        list.args = vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(value))];
    }
    let replacement = rewrite_function_call(&mut aggregate, span, user_functions)?;
    Ok(replacement.unwrap_or(Expr::Function(aggregate)))
}
