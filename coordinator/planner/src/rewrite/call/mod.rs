//! Rewrites calls and literals with Flink's names and types, bottom-up: the arguments of a call are rewritten before
//! the call itself.

pub mod compose;
pub mod time_series;

use super::similar;
use crate::contract::edition::{PlannerEdition, since};
use crate::functions::LIBRARY;
use crate::functions::date_patterns::{needs_zoned_plan, timestamp_unit_for_pattern};
use crate::functions::names::{datafusion_function_name, known_names};
use crate::logical::opaque::{self, OpaqueOperation as Opaque};
use crate::logical::udf::{self, UserFunctionMap};
use crate::text::build::{
    as_integer_literal, as_string_literal, binary_op, build_call, call_builtin, call_by_name, cast_to,
    is_non_null_literal, number_literal, parenthesize, string_literal, time_unit_literal, unnamed_arguments,
};
use crate::text::error::{PlannerError, near};
use crate::text::token::{to_sql_span, unsupported};
use crate::text::{interval, limits, types};
use compose::wrong_arguments_error;
use datafusion_sql::sqlparser::ast::helpers::attached_token::AttachedToken;
use datafusion_sql::sqlparser::ast::{
    BinaryOperator, CaseWhen, CastKind, CeilFloorKind, DateTimeField, DuplicateTreatment, Expr, Function, FunctionArg,
    FunctionArgExpr, FunctionArgumentList, FunctionArguments, Ident, OrderByExpr, Spanned, TypedString, UnaryOperator,
    Value, ValueWithSpan, WindowFrame, WindowFrameBound, WindowFrameUnits, WindowSpec, WindowType,
};
use datafusion_sql::sqlparser::tokenizer::Span as TokenSpan;
use ef_proto::function::Builtin;
use ef_proto::function::module::UdfKind;
use ef_proto::plan::TimeSeriesFunction;
use ef_proto::schema::{DataType, TimestampUnit};

/// The magnitude of the smallest INT, which as a positive literal does not fit into INT.
const INT_MIN: i64 = 2_147_483_648;

/// Rewrites an expression whose children have already been rewritten.
pub fn translate_flink_expr(expr: &mut Expr, user_functions: &UserFunctionMap) -> Result<(), PlannerError> {
    let span = expr.span();
    let replacement = match expr {
        // Flink's integer literals are INT when they fit; literals with an exponent are DOUBLE.
        Expr::Value(ValueWithSpan { value: Value::Number(text, _), span: literal_span }) => {
            if text.contains(['e', 'E']) {
                let text = Value::SingleQuotedString(text.clone()).with_span(*literal_span);
                cast_to(Expr::Value(text), &DataType::Float64)
            } else if text.parse::<i32>().is_ok() {
                cast_to(expr.clone(), &DataType::Int32)
            } else {
                return Ok(());
            }
        }
        Expr::UnaryOp { op: UnaryOperator::Minus, expr: number }
            if as_integer_literal(number) == Some(INT_MIN) && since(PlannerEdition::Second) =>
        {
            cast_to(expr.clone(), &DataType::Int32)
        }
        Expr::Value(ValueWithSpan { value: Value::Placeholder(text), .. }) => {
            return Err(unsupported(format!("the parameter {text}"), span, "accepted: ${name} with -D name=value"));
        }
        Expr::TypedString(literal) => {
            cast_to(Expr::Value(literal.value.clone()), &date_time_literal_type(literal, span)?)
        }
        Expr::Cast { kind, expr: time, data_type, .. } if let Some(digits) = types::fractional_digits(data_type) => {
            let Some(to) = types::from_sql_type(data_type) else { return Ok(()) };
            let safe = *kind == CastKind::TryCast;
            let cast_span = types::explicit_cast_span(data_type).unwrap_or(to_sql_span(span));
            opaque::build_opaque_call(&Opaque::CastDigits { to, safe, digits }, vec![time.as_ref().clone()], cast_span)
        }
        // Use a function call: DataFusion plans array literals without the outer query's columns, which breaks
        // `UNNEST(ARRAY[t.a, t.b])`.
        Expr::Array(array) => call_builtin(Builtin::MakeArray, array.elem.clone(), span),
        Expr::Extract { field, expr: time, .. } => {
            call_builtin(Builtin::Extract, vec![time_unit_literal(&field.to_string()), time.as_ref().clone()], span)
        }
        Expr::Floor { expr: arg, field } => {
            rewrite_floor_or_ceil(arg, field, Builtin::Floor, Builtin::FloorTime, span)?
        }
        Expr::Ceil { expr: arg, field } => rewrite_floor_or_ceil(arg, field, Builtin::Ceil, Builtin::CeilTime, span)?,
        Expr::Substring { expr: arg, substring_from, substring_for, .. } => {
            let from = substring_from.as_deref().cloned().unwrap_or_else(|| number_literal(1));
            let args = [Some(arg.as_ref().clone()), Some(from), substring_for.as_deref().cloned()];
            call_builtin(Builtin::Substring, args.into_iter().flatten().collect(), span)
        }
        Expr::Overlay { expr: arg, overlay_what, overlay_from, overlay_for } => {
            let args = [Some(&*arg), Some(&*overlay_what), Some(&*overlay_from), overlay_for.as_ref()];
            call_builtin(Builtin::Overlay, args.into_iter().flatten().map(|arg| arg.as_ref().clone()).collect(), span)
        }
        Expr::BinaryOp { left, op: BinaryOperator::Overlaps, right } => match (left.as_ref(), right.as_ref()) {
            (Expr::Tuple(left_row), Expr::Tuple(right_row)) if left_row.len() == 2 && right_row.len() == 2 => {
                opaque::build_opaque_call(
                    &Opaque::Overlaps,
                    left_row.iter().chain(right_row).cloned().collect(),
                    to_sql_span(span),
                )
            }
            _ => {
                let message = "OVERLAPS without two periods is not supported";
                return Err(PlannerError::new(message, to_sql_span(span)).hint(PERIODS));
            }
        },
        // Compare rows field by field, also as join keys, because DataFusion treats NULLs inside a row as equal.
        Expr::BinaryOp { left, op: BinaryOperator::Eq, right }
            if let (Expr::Tuple(left_row), Expr::Tuple(right_row)) = (left.as_ref(), right.as_ref())
                && left_row.len() == right_row.len()
                && since(PlannerEdition::Second) =>
        {
            limits::check_chain_length(left_row.len(), to_sql_span(span))?;
            let equalities =
                left_row.iter().zip(right_row).map(|(left, right)| binary_op(left, BinaryOperator::Eq, right));
            let Some(all_equal) = join_with_and(equalities) else { return Ok(()) };
            parenthesize(all_equal)
        }
        Expr::SimilarTo { negated, expr: input, pattern, escape_char } => {
            similar::rewrite_similar_to(input, pattern, escape_char.as_ref(), *negated, span)?
        }
        Expr::Position { expr: needle, r#in } => {
            call_by_name("strpos", vec![r#in.as_ref().clone(), needle.as_ref().clone()], span)
        }
        // In `a NOT IN (…) OR a NOT IN (…)`, expand the second NOT IN into comparisons: DataFusion would merge the two
        // lists, and treat NULL as a value that is in neither.
        Expr::BinaryOp { left, op: BinaryOperator::Or, right } if as_not_in_list(left).is_some() => {
            match as_not_in_list(right) {
                Some((value, list)) => {
                    limits::check_repetition_size(value, list.len(), to_sql_span(span))?;
                    let inequalities = list.iter().map(|item| binary_op(value, BinaryOperator::NotEq, item));
                    let Some(all_unequal) = join_with_and(inequalities) else { return Ok(()) };
                    binary_op(left, BinaryOperator::Or, &parenthesize(all_unequal))
                }
                None => return Ok(()),
            }
        }
        Expr::Function(function) => match rewrite_function_call(function, span, user_functions)? {
            Some(replacement) => replacement,
            None => return Ok(()),
        },
        _ => return Ok(()),
    };

    *expr = replacement;
    Ok(())
}

/// The type of a literal such as `DATE '2026-03-14'`.
fn date_time_literal_type(literal: &TypedString, span: TokenSpan) -> Result<DataType, PlannerError> {
    let type_name = literal.data_type.to_string().to_uppercase();
    if type_name.starts_with("TIMESTAMP") {
        let text = literal.value.value.clone().into_string().unwrap_or_default();
        let digits = text.rsplit_once('.').map_or(0, |(_, fraction)| fraction.trim_end().len().min(9));
        Ok(DataType::Timestamp(TimestampUnit::of_precision(digits as u8)))
    } else if type_name.starts_with("DATE") && !type_name.starts_with("DATETIME") {
        Ok(DataType::Date)
    } else if type_name.starts_with("TIME") {
        Ok(DataType::Time)
    } else {
        let accepted = "accepted: DATE '…', TIME '…', TIMESTAMP '…', INTERVAL '…' unit";
        Err(unsupported(format!("a literal of type {type_name}"), span, accepted))
    }
}

fn join_with_and(conditions: impl Iterator<Item = Expr>) -> Option<Expr> {
    conditions.reduce(|left, right| binary_op(&left, BinaryOperator::And, &right))
}

const PERIODS: &str = "accepted: (start, end) OVERLAPS (start, INTERVAL '1' HOUR)";

/// Whether the expression is an OR of two NOT INs, whose rewriting repeats a value.
pub fn is_or_of_two_not_ins(expr: &Expr) -> bool {
    let Expr::BinaryOp { left, op: BinaryOperator::Or, right } = expr else { return false };
    as_not_in_list(left).is_some() && as_not_in_list(right).is_some()
}

/// The value and the list of a NOT IN.
fn as_not_in_list(expr: &Expr) -> Option<(&Expr, &[Expr])> {
    match expr {
        Expr::Nested(inner) => as_not_in_list(inner),
        Expr::InList { expr, list, negated: true } => Some((expr, list)),
        Expr::UnaryOp { op: UnaryOperator::Not, expr } => {
            let mut inner = expr.as_ref();
            while let Expr::Nested(nested) = inner {
                inner = nested;
            }
            match inner {
                Expr::InList { expr, list, negated: false } => Some((expr, list)),
                _ => None,
            }
        }
        _ => None,
    }
}

/// Sorts NULL as the smallest value, as in Flink, unless the SQL has NULLS FIRST or NULLS LAST.
pub fn sort_nulls_lowest_by_default(sort_key: &mut OrderByExpr) {
    sort_key.options.nulls_first.get_or_insert(sort_key.options.asc != Some(false));
}

/// Removes the cast that the planner adds to integer literals from an `ORDER BY 1`, so that it still means the first
/// column.
pub fn strip_cast_from_ordinal(sort_key: &mut OrderByExpr) {
    if let Expr::Cast { expr, .. } = &sort_key.expr
        && let Expr::Value(ValueWithSpan { value: Value::Number(..), .. }) = expr.as_ref()
        && since(PlannerEdition::Second)
    {
        sort_key.expr = expr.as_ref().clone();
    }
}

/// Rewrites the bounds of an OVER frame to plain numbers, which DataFusion's planner accepts. A RANGE frame is encoded
/// as a GROUPS frame with bounds in milliseconds; that is unambiguous because Flink has no GROUPS.
fn normalize_frame_bounds(frame: &mut WindowFrame, span: TokenSpan) -> Result<(), PlannerError> {
    if !matches!(frame.end_bound, None | Some(WindowFrameBound::CurrentRow)) {
        return Err(unsupported_frame_error("a frame end other than CURRENT ROW", span));
    }

    let preceding = match (&frame.units, &frame.start_bound) {
        (WindowFrameUnits::Groups, _) => return Err(unsupported_frame_error("GROUPS", span)),
        (_, WindowFrameBound::Following(_)) => return Err(unsupported_frame_error("FOLLOWING", span)),
        (_, WindowFrameBound::Preceding(None)) => return Ok(()),
        (_, WindowFrameBound::CurrentRow) => Some(0),
        (WindowFrameUnits::Rows, WindowFrameBound::Preceding(Some(rows))) => as_integer_literal(rows),
        (WindowFrameUnits::Range, WindowFrameBound::Preceding(Some(length))) => {
            interval::parse_interval_millis(length).ok()
        }
    };

    let Some(preceding) = preceding.filter(|preceding| *preceding >= 0) else {
        return Err(unsupported_frame_error("this bound", span));
    };
    frame.start_bound = WindowFrameBound::Preceding(Some(Box::new(number_literal(preceding))));
    if frame.units == WindowFrameUnits::Range {
        frame.units = WindowFrameUnits::Groups;
    }
    Ok(())
}

fn unsupported_frame_error(construct: &str, span: TokenSpan) -> PlannerError {
    unsupported(format!("{construct} in an OVER window"), span, FRAMES)
}

const FRAMES: &str = "accepted: ROWS BETWEEN 5 PRECEDING AND CURRENT ROW, RANGE BETWEEN INTERVAL '1' HOUR PRECEDING \
                      AND CURRENT ROW, and UNBOUNDED PRECEDING";

fn rewrite_floor_or_ceil(
    arg: &Expr,
    field: &CeilFloorKind,
    numeric_function: Builtin,
    time_function: Builtin,
    span: TokenSpan,
) -> Result<Expr, PlannerError> {
    match field {
        CeilFloorKind::DateTimeField(DateTimeField::NoDateTime) => {
            Ok(call_builtin(numeric_function, vec![arg.clone()], span))
        }
        CeilFloorKind::DateTimeField(field) => {
            Ok(call_builtin(time_function, vec![time_unit_literal(&field.to_string()), arg.clone()], span))
        }
        CeilFloorKind::Scale(_) => {
            Err(unsupported("FLOOR and CEIL with a scale", span, "accepted: FLOOR(x), ROUND(x, digits)"))
        }
    }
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

/// Rewrites RANK and DENSE_RANK to counts. RANK is the number of rows up to this row's time, minus those with the same
/// time, plus one. DENSE_RANK counts the distinct times.
fn rewrite_rank_as_counts(function: &Function, name: &str, span: TokenSpan) -> Result<Expr, PlannerError> {
    let Some(WindowType::WindowSpec(over)) = &function.over else {
        return Err(unsupported(format!("{name} without OVER (…)"), span, FRAMES));
    };

    let [sort_key] = over.order_by.as_slice() else {
        return Err(unsupported(format!("{name} without one column in ORDER BY"), span, "accepted: ORDER BY ts"));
    };

    if over.window_frame.is_some() {
        let hint = "accepted: OVER (PARTITION BY k ORDER BY ts)";
        return Err(unsupported(format!("a frame of {name} (ROWS or RANGE)"), span, hint));
    }

    if name == "DENSE_RANK" {
        let time = FunctionArgExpr::Expr(sort_key.expr.clone());
        return Ok(build_count_over(function, over, time, Some(DuplicateTreatment::Distinct), span));
    }

    // The planner encodes RANGE frames as GROUPS frames for DataFusion: see `normalize_frame_bounds`.
    let start_bound = WindowFrameBound::Preceding(Some(Box::new(number_literal(0))));
    let peer_frame = WindowFrame { units: WindowFrameUnits::Groups, start_bound, end_bound: None };
    let peer_window = WindowSpec { window_frame: Some(peer_frame), ..over.clone() };

    let rows_so_far = build_count_over(function, over, FunctionArgExpr::Wildcard, None, span);
    let peer_rows = build_count_over(function, &peer_window, FunctionArgExpr::Wildcard, None, span);
    let earlier_rows = binary_op(&rows_so_far, BinaryOperator::Minus, &peer_rows);
    Ok(parenthesize(binary_op(&parenthesize(earlier_rows), BinaryOperator::Plus, &number_literal(1))))
}

/// Builds `COUNT(arg) OVER window`, with the other clauses of `template`.
fn build_count_over(
    template: &Function,
    window: &WindowSpec,
    arg: FunctionArgExpr,
    duplicate_treatment: Option<DuplicateTreatment>,
    span: TokenSpan,
) -> Expr {
    let mut window = window.clone();
    window.order_by.iter_mut().for_each(sort_nulls_lowest_by_default);

    let args = FunctionArgumentList { duplicate_treatment, args: vec![FunctionArg::Unnamed(arg)], clauses: vec![] };
    Expr::Function(Function {
        name: Ident::with_span(span, "count").into(),
        over: Some(WindowType::WindowSpec(window)),
        args: FunctionArguments::List(args),
        ..template.clone()
    })
}

/// Builds the expression for a string's hash in hexadecimal.
fn build_hex_digest(span: TokenSpan, algorithm: &str, text: &Expr) -> Expr {
    let bytes = call_by_name(algorithm, vec![text.clone()], span);
    call_by_name("encode", vec![bytes, string_literal("hex")], span)
}

/// Translates a call of a Flink function whose arguments are already rewritten. Returns the replacement expression, or
/// None if the call was changed in place.
fn rewrite_function_call(
    function: &mut Function,
    span: TokenSpan,
    user_functions: &UserFunctionMap,
) -> Result<Option<Expr>, PlannerError> {
    let written_name = function.name.to_string();
    let name = written_name.to_uppercase();
    let args = if function.args == FunctionArguments::None { Some(vec![]) } else { unnamed_arguments(function) };
    let lowercase_name = name.to_lowercase();
    if let Some(user_function) = user_functions.get(&lowercase_name) {
        if user_function.form == UdfKind::Table {
            return Err(udf::misplaced_function_error(user_function, to_sql_span(span)));
        }
        function.name = Ident::with_quote('`', udf::to_internal_name(&lowercase_name)).into();
        return Ok(None);
    }

    if written_name.starts_with(&udf::to_internal_name(""))
        || written_name.starts_with(&format!("`{}", udf::to_internal_name("")))
    {
        return Ok(None);
    }
    if let Some(measure) = TimeSeriesFunction::by_sql(&name) {
        return time_series::rewrite_time_series_call(measure, function, span).map(Some);
    }

    if let Some(args) = &args
        && let Some(replacement) = compose::expand_composed_call(&name, args, span, &|name, value| {
            build_aggregate_with_same_clauses(function, name, value, span, user_functions)
        })?
    {
        return Ok(Some(replacement));
    }

    if matches!(name.as_str(), "RANK" | "DENSE_RANK") {
        return rewrite_rank_as_counts(function, &name, span).map(Some);
    }

    if let Some(WindowType::WindowSpec(over)) = &mut function.over {
        over.order_by.iter_mut().for_each(sort_nulls_lowest_by_default);
        if let Some(frame) = &mut over.window_frame {
            normalize_frame_bounds(frame, span)?;
        }
        if name == "LISTAGG" {
            return rewrite_listagg(function, args.as_deref().unwrap_or_default(), span).map(Some);
        }
        rename_function(function, &lowercase_name, span);
        return Ok(None);
    }

    if name == "LISTAGG" {
        return rewrite_listagg(function, args.as_deref().unwrap_or_default(), span).map(Some);
    }

    if LIBRARY.aggregates.contains_key(&lowercase_name) {
        // COUNT of a constant counts rows.
        if lowercase_name == "count"
            && let Some([arg]) = args.as_deref()
            && is_non_null_literal(arg)
            && let FunctionArguments::List(list) = &mut function.args
            && list.duplicate_treatment != Some(DuplicateTreatment::Distinct)
        {
            list.args = vec![FunctionArg::Unnamed(FunctionArgExpr::Wildcard)];
        }
        rename_function(function, &lowercase_name, span);
        return Ok(None);
    }

    rewrite_scalar_call(function, args, span, user_functions)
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
    if let FunctionArguments::List(list) = &function.args
        && list.duplicate_treatment == Some(DuplicateTreatment::Distinct)
    {
        return Err(unsupported(format!("DISTINCT in the scalar function {name}"), span, ""));
    }

    if function.filter.is_some() {
        let message = format!("FILTER is not allowed after the scalar function {name}");
        return Err(PlannerError::new(message, to_sql_span(span)).hint("accepted: FILTER (WHERE …) after an aggregate"));
    }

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

    let mut known = known_names();
    known.extend(user_functions.values().map(|function| function.name.to_uppercase()));
    Err(PlannerError::new(format!("function `{written_name}` does not exist"), to_sql_span(span))
        .hint(near(&name, known.iter().map(String::as_str))))
}

fn rename_function(function: &mut Function, name: &str, span: TokenSpan) {
    function.name = Ident::with_span(span, name).into();
}

/// Expands a call of a date or time function to other functions. Returns None if the call needs no expansion.
fn expand_date_time_call(name: &str, args: &[Expr], span: TokenSpan) -> Result<Option<Expr>, PlannerError> {
    Ok(Some(match (name, args) {
        // A constant pattern without a time zone reads a local time, which is then converted to an instant.
        ("TO_TIMESTAMP_LTZ", [text, pattern, zone @ ..])
            if let Some(letters) = as_string_literal(pattern)
                && zone.len() < 2
                && zone.iter().all(|zone| as_string_literal(zone).is_some() || !since(PlannerEdition::Third))
                && !needs_zoned_plan(Some(letters), |letter| letter == 'X')
                && timestamp_unit_for_pattern(letters) == TimestampUnit::Milli =>
        {
            let zone = zone.first().cloned().unwrap_or_else(|| string_literal("UTC"));
            let local_time = call_builtin(Builtin::ToTimestamp, vec![text.clone(), pattern.clone()], span);
            call_builtin(Builtin::ToInstant, vec![local_time, zone], span)
        }
        ("TO_TIMESTAMP", [_, pattern]) if needs_zoned_plan(as_string_literal(pattern), |letter| letter == 'X') => {
            call_builtin(Builtin::ToLocalTimestamp, args.to_vec(), span)
        }
        // The built-in functions take the session's time zone as a third argument, which only the planner may add.
        ("DATE_FORMAT", [_, _, _]) => return Err(wrong_arguments_error(name, "DATE_FORMAT(timestamp, pattern)", span)),
        ("FROM_UNIXTIME", [_, _, _]) => {
            return Err(wrong_arguments_error(name, "FROM_UNIXTIME(seconds [, pattern])", span));
        }
        ("LOCALTIMESTAMP", []) => build_local_timestamp(span),
        ("LOCALTIME" | "CURRENT_TIME", []) => cast_to(build_local_timestamp(span), &DataType::Time),
        ("CURRENT_DATE", []) => cast_to(build_current_timestamp(span), &DataType::Date),
        ("UNIX_TIMESTAMP", []) => call_builtin(Builtin::UnixTimestamp, vec![build_current_timestamp(span)], span),
        ("TIMESTAMPDIFF", [Expr::Identifier(field), start, end]) => call_builtin(
            Builtin::TimestampDiff,
            vec![time_unit_literal(&field.value), start.clone(), end.clone()],
            span,
        ),
        ("TIMESTAMPDIFF", _) => return Err(wrong_arguments_error(name, "TIMESTAMPDIFF(SECOND, time, time)", span)),
        ("TIMESTAMPADD", [Expr::Identifier(field), amount, time]) => {
            let literal_amount = as_integer_literal(amount);
            let Some(step) = interval::build_interval(literal_amount.unwrap_or(1), &field.value) else {
                return Err(wrong_arguments_error(name, "TIMESTAMPADD(SECOND, 10, time)", span));
            };
            let step = if literal_amount.is_some() {
                step
            } else {
                parenthesize(binary_op(&step, BinaryOperator::Multiply, amount))
            };
            let plus = match field.value.to_uppercase().as_str() {
                "HOUR" | "MINUTE" | "SECOND" => BinaryOperator::Custom(ADD_TIME.into()),
                "MILLISECOND" => BinaryOperator::Custom(ADD_MILLIS.into()),
                _ => BinaryOperator::Plus,
            };
            parenthesize(binary_op(time, plus, &step))
        }
        ("TIMESTAMPADD", _) => return Err(wrong_arguments_error(name, "TIMESTAMPADD(SECOND, 10, time)", span)),
        ("YEAR" | "QUARTER" | "MONTH" | "WEEK" | "HOUR" | "MINUTE" | "SECOND", [time]) => {
            call_builtin(Builtin::Extract, vec![time_unit_literal(name), time.clone()], span)
        }
        ("DAYOFMONTH", [time]) => call_builtin(Builtin::Extract, vec![time_unit_literal("DAY"), time.clone()], span),
        ("DAYOFYEAR", [time]) => call_builtin(Builtin::Extract, vec![time_unit_literal("DOY"), time.clone()], span),
        ("DAYOFWEEK", [time]) => call_builtin(Builtin::Extract, vec![time_unit_literal("DOW"), time.clone()], span),
        _ => return Ok(None),
    }))
}

fn build_current_timestamp(span: TokenSpan) -> Expr {
    call_builtin(Builtin::CurrentTimestamp, vec![], span)
}

fn build_local_timestamp(span: TokenSpan) -> Expr {
    cast_to(build_current_timestamp(span), &DataType::Timestamp(TimestampUnit::Milli))
}

/// Expands a call of a scalar function to other expressions. Returns None if the call needs no expansion.
fn expand_scalar_call(name: &str, args: &[Expr], span: TokenSpan) -> Result<Option<Expr>, PlannerError> {
    Ok(Some(match (name, args) {
        ("MOD", [dividend, divisor]) => parenthesize(binary_op(dividend, BinaryOperator::Modulo, divisor)),
        ("MOD", _) => return Err(wrong_arguments_error(name, "MOD(number, number)", span)),
        ("IF", [condition, if_true, if_false]) => Expr::Case {
            case_token: AttachedToken::empty(),
            end_token: AttachedToken::empty(),
            operand: None,
            conditions: vec![CaseWhen { condition: condition.clone(), result: if_true.clone() }],
            else_result: Some(Box::new(if_false.clone())),
        },
        ("IF", _) => return Err(wrong_arguments_error(name, "IF(condition, value, value)", span)),
        ("REPLACE", [_, old, _])
            if as_string_literal(old).is_none_or(str::is_empty) && since(PlannerEdition::Third) =>
        {
            call_builtin(Builtin::Replace, args.to_vec(), span)
        }
        ("NULLIF", [_, _]) if since(PlannerEdition::Second) => {
            opaque::build_opaque_call(&Opaque::NullIf, args.to_vec(), to_sql_span(span))
        }
        ("NULLIF", [] | [_] | [_, _, _, ..]) => return Err(wrong_arguments_error(name, "NULLIF(value, value)", span)),
        ("STARTSWITH", [_, _]) if since(PlannerEdition::Second) => {
            opaque::build_opaque_call(&Opaque::StartsWith, args.to_vec(), to_sql_span(span))
        }
        ("STARTSWITH", [] | [_] | [_, _, _, ..]) => {
            return Err(wrong_arguments_error(name, "STARTSWITH(string, start)", span));
        }
        // Pass the number of digits as a bare literal, because it determines the type of a rounded decimal.
        ("ROUND" | "TRUNCATE", [value, digits]) => {
            let builtin = if name == "ROUND" { Builtin::Round } else { Builtin::Truncate };
            call_builtin(
                builtin,
                vec![value.clone(), as_integer_literal(digits).map_or_else(|| digits.clone(), number_literal)],
                span,
            )
        }
        ("RAND_INTEGER", [bound]) => {
            let random = call_by_name("random", vec![], span);
            let scaled = binary_op(&random, BinaryOperator::Multiply, &parenthesize(bound.clone()));
            cast_to(call_builtin(Builtin::Floor, vec![scaled], span), &DataType::Int32)
        }
        ("ML_FEATURE_HASH", _) => {
            call_builtin(Builtin::MlFeatureHash, compose::build_feature_hash_arguments(args, span)?, span)
        }
        ("RAND", [_]) => call_builtin(Builtin::Rand, args.to_vec(), span),
        ("RAND_INTEGER", [_, _]) => call_builtin(Builtin::RandInteger, args.to_vec(), span),
        ("RAND_INTEGER", _) => {
            return Err(wrong_arguments_error(name, "RAND_INTEGER(bound), RAND_INTEGER(seed, bound)", span));
        }
        ("INSTR", [_, _, _] | [_, _, _, _]) => call_builtin(Builtin::Instr, args.to_vec(), span),
        ("SHA2", [text, bits]) => match as_integer_literal(bits) {
            Some(bits @ (224 | 256 | 384 | 512)) => build_hex_digest(span, &format!("sha{bits}"), text),
            _ => {
                return Err(wrong_arguments_error(
                    name,
                    "SHA2(string, bits), where bits is 224, 256, 384 or 512",
                    span,
                ));
            }
        },
        ("LOG", [value]) => call_builtin(Builtin::Ln, vec![value.clone()], span),
        ("LOG", [base, value]) => {
            let ln_value = call_builtin(Builtin::Ln, vec![value.clone()], span);
            let ln_base = call_builtin(Builtin::Ln, vec![base.clone()], span);
            parenthesize(binary_op(&ln_value, BinaryOperator::Divide, &ln_base))
        }
        ("E", []) => call_builtin(Builtin::Exp, vec![number_literal(1)], span),
        ("SHA224" | "SHA256" | "SHA384" | "SHA512", [text]) => build_hex_digest(span, &name.to_lowercase(), text),
        _ => return Ok(None),
    }))
}

/// The custom operator that represents the `+` of a TIMESTAMPADD with hours, minutes or seconds.
pub const ADD_TIME: &str = "TIMESTAMPADD";
/// The same with milliseconds, which raise the precision of the result to at least 3.
pub const ADD_MILLIS: &str = "TIMESTAMPADD MILLISECOND";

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
