//! Expands the scalar functions of Flink that stand for other expressions, such as IF for a CASE.
//!
//! An opaque call is a dummy function that hides an operation from DataFusion, whose semantics differ from Flink's.
//!
//! Each `is_edition_at_least` check guards a planner fix. A job whose state predates the fix keeps its old plan.

use super::compose;
use super::compose::wrong_arguments_error;
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::functions::date_patterns::{needs_time_zone_handling, timestamp_unit_for_pattern};
use crate::logical::opaque::{self, OpaqueOperation as Opaque};
use crate::text::build::{
    as_integer_literal, as_string_literal, binary_op, call_builtin, call_by_name, cast_to, number_literal,
    parenthesize, string_literal, time_unit_literal,
};
use crate::text::error::PlannerError;
use crate::text::interval;
use crate::text::token::to_sql_span;
use datafusion_sql::sqlparser::ast::helpers::attached_token::AttachedToken;
use datafusion_sql::sqlparser::ast::{BinaryOperator, CaseWhen, Expr};
use datafusion_sql::sqlparser::tokenizer::Span as TokenSpan;
use ef_proto::function::Builtin;
use ef_proto::schema::{DataType, TimestampUnit};

/// Builds the expression for a string's hash in hexadecimal.
fn build_hex_digest(span: TokenSpan, algorithm: &str, text: &Expr) -> Expr {
    let bytes = call_by_name(algorithm, vec![text.clone()], span);
    call_by_name("encode", vec![bytes, string_literal("hex")], span)
}

/// Expands a call of a date or time function to other functions. Returns None if the call needs no expansion.
pub(super) fn expand_date_time_call(name: &str, args: &[Expr], span: TokenSpan) -> Result<Option<Expr>, PlannerError> {
    Ok(Some(match (name, args) {
        // Parse a local time, and convert that to an instant in the optional `zone`.
        ("TO_TIMESTAMP_LTZ", [text, pattern, zone @ ..]) if can_parse_as_local_time(pattern, zone) => {
            let zone = zone.first().cloned().unwrap_or_else(|| string_literal("UTC"));
            let local_time = call_builtin(Builtin::ToTimestamp, vec![text.clone(), pattern.clone()], span);
            call_builtin(Builtin::ToInstant, vec![local_time, zone], span)
        }
        ("TO_TIMESTAMP", [_, pattern])
            if needs_time_zone_handling(as_string_literal(pattern), |letter| letter == ZONE_OFFSET_LETTER) =>
        {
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
            // A literal amount becomes `INTERVAL 'n' unit`, and any other becomes `INTERVAL '1' unit * amount`.
            let literal_amount = as_integer_literal(amount);
            let Some(step) = interval::build_interval(literal_amount.unwrap_or(1), &field.value) else {
                return Err(wrong_arguments_error(name, "TIMESTAMPADD(SECOND, 10, time)", span));
            };
            let step = if literal_amount.is_some() {
                step
            } else {
                parenthesize(binary_op(&step, BinaryOperator::Multiply, amount))
            };
            // Unlike a plain `+`, adding hours or smaller units turns a DATE into a TIMESTAMP. Types are not known yet,
            // so a custom operator records the difference.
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

/// The letter that stands for an offset such as `+02:00` in a date pattern.
const ZONE_OFFSET_LETTER: char = 'X';

/// Whether the pattern and zone of a TO_TIMESTAMP_LTZ are constant, and the pattern has no zone offset and at most
/// milliseconds.
fn can_parse_as_local_time(pattern: &Expr, zone_args: &[Expr]) -> bool {
    let Some(letters) = as_string_literal(pattern) else { return false };
    let is_zone_supported = match zone_args {
        [] => true,
        [zone] => as_string_literal(zone).is_some() || !is_edition_at_least(PlannerEdition::Third),
        _ => false,
    };

    is_zone_supported
        && !needs_time_zone_handling(Some(letters), |letter| letter == ZONE_OFFSET_LETTER)
        && timestamp_unit_for_pattern(letters) == TimestampUnit::Milli
}

fn build_current_timestamp(span: TokenSpan) -> Expr {
    call_builtin(Builtin::CurrentTimestamp, vec![], span)
}

fn build_local_timestamp(span: TokenSpan) -> Expr {
    cast_to(build_current_timestamp(span), &DataType::Timestamp(TimestampUnit::Milli))
}

/// Expands a call of a scalar function to other expressions. Returns None if the call needs no expansion.
pub(super) fn expand_scalar_call(name: &str, args: &[Expr], span: TokenSpan) -> Result<Option<Expr>, PlannerError> {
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
        // The search string may be empty. Flink then finds it around every character, which needs our own REPLACE.
        ("REPLACE", [_, old, _])
            if as_string_literal(old).is_none_or(str::is_empty) && is_edition_at_least(PlannerEdition::Third) =>
        {
            call_builtin(Builtin::Replace, args.to_vec(), span)
        }
        ("NULLIF", [_, _]) if is_edition_at_least(PlannerEdition::Second) => {
            opaque::build_opaque_call(&Opaque::NullIf, args.to_vec(), to_sql_span(span))
        }
        ("NULLIF", [] | [_] | [_, _, _, ..]) => return Err(wrong_arguments_error(name, "NULLIF(value, value)", span)),
        ("STARTSWITH", [_, _]) if is_edition_at_least(PlannerEdition::Second) => {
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
