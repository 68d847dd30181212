//! Rewrites calls and literals with Flink's names and types, bottom-up: the arguments of a call are rewritten before
//! the call itself.
//!
//! Each `is_edition_at_least` check guards a planner fix. A job whose state predates the fix keeps its old plan.

pub mod compose;
mod expand;
mod function;
mod over;
pub mod time_series;

use super::similar;
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::logical::opaque::{self, OpaqueOperation as Opaque};
use crate::logical::udf::UserFunctionMap;
use crate::text::build::{
    as_integer_literal, binary_op, call_builtin, call_by_name, cast_to, number_literal, parenthesize, time_unit_literal,
};
use crate::text::error::PlannerError;
use crate::text::token::{to_sql_span, unsupported};
use crate::text::{limits, types};
use datafusion_sql::sqlparser::ast::{
    BinaryOperator, CastKind, CeilFloorKind, DateTimeField, Expr, OrderByExpr, Spanned, TypedString, UnaryOperator,
    Value, ValueWithSpan,
};
use datafusion_sql::sqlparser::tokenizer::Span as TokenSpan;
use ef_proto::function::Builtin;
use ef_proto::schema::{DataType, TimestampUnit};
pub use expand::{ADD_MILLIS, ADD_TIME};
use function::rewrite_function_call;
pub use over::sort_nulls_lowest_by_default;

/// The magnitude of the smallest INT, which as a positive literal does not fit into INT.
const INT_MIN_MAGNITUDE: i64 = 2_147_483_648;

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
            if as_integer_literal(number) == Some(INT_MIN_MAGNITUDE) && is_edition_at_least(PlannerEdition::Second) =>
        {
            cast_to(expr.clone(), &DataType::Int32)
        }
        Expr::Value(ValueWithSpan { value: Value::Placeholder(text), .. }) => {
            return Err(unsupported(format!("the parameter {text}"), span, "accepted: ${name} with -D name=value"));
        }
        Expr::TypedString(literal) => {
            cast_to(Expr::Value(literal.value.clone()), &date_time_literal_type(literal, span)?)
        }
        // DataFusion's types cannot express a precision such as TIMESTAMP(1), so the cast becomes an opaque call: a
        // dummy function that DataFusion leaves unchanged.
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
        Expr::BinaryOp { left, op: BinaryOperator::Overlaps, right } => rewrite_overlaps(left, right, span)?,
        // Compare rows field by field, also as join keys, because DataFusion treats NULLs inside a row as equal.
        Expr::BinaryOp { left, op: BinaryOperator::Eq, right }
            if let (Expr::Tuple(left_row), Expr::Tuple(right_row)) = (left.as_ref(), right.as_ref())
                && left_row.len() == right_row.len()
                && is_edition_at_least(PlannerEdition::Second) =>
        {
            let Some(all_equal) = expand_row_equality(left_row, right_row, span)? else { return Ok(()) };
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
            let Some(all_unequal) = expand_not_in_list(right, span)? else { return Ok(()) };
            binary_op(left, BinaryOperator::Or, &parenthesize(all_unequal))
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

fn rewrite_overlaps(left: &Expr, right: &Expr, span: TokenSpan) -> Result<Expr, PlannerError> {
    let span = to_sql_span(span);
    match (left, right) {
        (Expr::Tuple(left), Expr::Tuple(right)) if left.len() == 2 && right.len() == 2 => {
            Ok(opaque::build_opaque_call(&Opaque::Overlaps, left.iter().chain(right).cloned().collect(), span))
        }
        _ => Err(PlannerError::new("OVERLAPS without two periods is not supported", span).hint(PERIODS)),
    }
}

/// Turns `(a, b) = (x, y)` into `a = x AND b = y`. None if the rows have no fields.
fn expand_row_equality(left_row: &[Expr], right_row: &[Expr], span: TokenSpan) -> Result<Option<Expr>, PlannerError> {
    limits::check_chain_length(left_row.len(), to_sql_span(span))?;
    Ok(join_with_and(left_row.iter().zip(right_row).map(|(left, right)| binary_op(left, BinaryOperator::Eq, right))))
}

/// Turns `a NOT IN (x, y)` into `a <> x AND a <> y`. None for any other expression.
fn expand_not_in_list(expr: &Expr, span: TokenSpan) -> Result<Option<Expr>, PlannerError> {
    let Some((value, list)) = as_not_in_list(expr) else { return Ok(None) };
    limits::check_repetition_size(value, list.len(), to_sql_span(span))?;
    Ok(join_with_and(list.iter().map(|item| binary_op(value, BinaryOperator::NotEq, item))))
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

/// Removes the cast that the planner adds to integer literals from an `ORDER BY 1`, so that it still means the first
/// column.
pub fn strip_cast_from_ordinal(sort_key: &mut OrderByExpr) {
    if let Expr::Cast { expr, .. } = &sort_key.expr
        && let Expr::Value(ValueWithSpan { value: Value::Number(..), .. }) = expr.as_ref()
        && is_edition_at_least(PlannerEdition::Second)
    {
        sort_key.expr = expr.as_ref().clone();
    }
}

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
