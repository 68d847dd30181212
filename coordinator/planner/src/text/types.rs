//! Parses Flink's SQL types, and carries them through sqlparser's syntax tree to DataFusion's planner.
//!
//! sqlparser cannot represent all of them, so a parsed type travels as a custom type whose arguments are strings:
//! `__ef_type(<type as JSON>)`. A cast that the user wrote adds its position, and possibly a precision:
//! `__ef_type(<type as JSON>, line, column, end line, end column, digits 3)`. [`FlinkTypes`] unwraps it for DataFusion.

use super::error::SqlSpan;
use super::token::{consume_word, expect_word, fail_on_next_token, peek_any_word, peek_word};
use arrow_schema::{DataType as Arrow, Field as ArrowField, FieldRef};
use datafusion_common::{DataFusionError, Result};
use datafusion_expr::planner::TypePlanner;
use datafusion_sql::sqlparser::ast::{DataType as SqlType, Ident};
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::Token;
use ef_proto::schema::{DataType, Field, TimestampUnit};
use std::sync::Arc;

const TIME_PRECISION_MAX: u64 = 3;
const TIME_PRECISION_DEFAULT: u8 = 0;
const TIMESTAMP_PRECISION_MAX: u64 = 9;
const TIMESTAMP_PRECISION_DEFAULT: u8 = 6;

/// The name of the custom sqlparser type whose first argument is an EdgeFlow type in JSON.
const CARRIER: &str = "__ef_type";

/// Wraps an EdgeFlow type as a sqlparser type, so that it can be stored in the syntax tree.
pub fn to_sql_type(ty: &DataType) -> SqlType {
    let text = serde_json::to_string(ty).expect("a type always has a text");
    SqlType::Custom(Ident::new(CARRIER).into(), vec![text])
}

/// Wraps the type of an explicit cast, with its position. `digits` is a number of fractional digits that [`DataType`]
/// cannot express, as in TIMESTAMP(0) or TIME(3).
pub fn explicit_cast_type(ty: &DataType, digits: Option<u8>, span: SqlSpan) -> SqlType {
    let mut sql_type = to_sql_type(ty);
    if let SqlType::Custom(_, args) = &mut sql_type {
        args.extend([span.line, span.column, span.end_line, span.end_column].map(|n| n.to_string()));
        args.extend(digits.map(|digits| format!("{DIGITS}{digits}")));
    }
    sql_type
}

/// The prefix of the argument that holds a cast's number of fractional digits.
const DIGITS: &str = "digits ";

/// The fractional-second precision of an explicit cast's target type, as stored by [`explicit_cast_type`].
pub fn fractional_digits(ty: &SqlType) -> Option<u8> {
    let SqlType::Custom(_, args) = ty else { return None };
    args.last()?.strip_prefix(DIGITS)?.parse().ok()
}

/// The position of an explicit cast. None if the planner generated the cast.
pub fn explicit_cast_span(ty: &SqlType) -> Option<SqlSpan> {
    let SqlType::Custom(_, args) = ty else { return None };
    let numbers: Vec<u64> = args.iter().skip(1).filter_map(|n| n.parse().ok()).collect();
    let [line, column, end_line, end_column] = numbers.try_into().ok()?;
    Some(SqlSpan { line, column, end_line, end_column })
}

/// The type of an explicit cast without its position, for comparisons.
pub fn without_span(ty: &SqlType) -> SqlType {
    from_sql_type(ty)
        .map_or_else(|| ty.clone(), |inner| explicit_cast_type(&inner, fractional_digits(ty), SqlSpan::UNKNOWN))
}

/// Extracts the EdgeFlow type from a sqlparser type that [`to_sql_type`] has created.
pub fn from_sql_type(ty: &SqlType) -> Option<DataType> {
    match ty {
        SqlType::Custom(name, args) if name.to_string() == CARRIER => serde_json::from_str(args.first()?).ok(),
        _ => None,
    }
}

/// The DataFusion hook that resolves the types in casts.
#[derive(Debug)]
pub struct FlinkTypes;

impl TypePlanner for FlinkTypes {
    fn plan_type_field(&self, sql: &SqlType) -> Result<Option<FieldRef>> {
        match from_sql_type(sql) {
            Some(ty) => Ok(Some(Arc::new(ArrowField::new("", ty.to_arrow(), true)))),
            None => Err(DataFusionError::Plan(format!("unknown type `{sql}`"))),
        }
    }
}

/// Parses a type and its `NOT NULL` or `NULL`: (type, nullable).
pub fn parse_type(parser: &mut Parser) -> Result<(DataType, bool), ParserError> {
    let ty = parse_type_without_nullability(parser)?;
    let nullable = if consume_word(parser, "NOT") {
        expect_word(parser, "NULL")?;
        false
    } else {
        consume_word(parser, "NULL");
        true
    };
    Ok((ty, nullable))
}

/// How a value is truncated or padded to fit the declared length or precision of its type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LengthConstraint {
    Any,
    /// VARCHAR(n): at most n characters.
    Most(u64),
    /// CHAR(n): exactly n characters, padded with spaces.
    Exactly(u64),
    /// TIMESTAMP(0), TIMESTAMP(2): fewer fractional digits than the unit that stores them.
    Digits(u8),
}

/// The type of a CAST, with the parts that [`DataType`] cannot express.
pub struct CastType {
    pub ty: DataType,
    pub constraint: LengthConstraint,
    /// The number of fractional digits, as in TIMESTAMP(0) or TIME(3).
    pub digits: Option<u8>,
}

pub fn parse_cast_type(parser: &mut Parser) -> Result<CastType, ParserError> {
    // Look ahead for the `n` of `TIME(n)`, which the parsed type does not keep.
    let time_digits: Option<u8> = match &parser.peek_nth_token_ref(2).token {
        Token::Number(text, _) if peek_word(parser, 0, "TIME") => text.parse().ok().filter(|digits| *digits > 0),
        _ => None,
    };

    let (ty, _nullable, constraint) = parse_sized_type(parser)?;
    let digits = match constraint {
        LengthConstraint::Digits(timestamp_digits) => Some(timestamp_digits),
        _ => time_digits,
    };
    Ok(CastType { ty, constraint, digits })
}

/// Parses a type. Returns it, whether it is nullable, and its length constraint.
pub fn parse_sized_type(parser: &mut Parser) -> Result<(DataType, bool, LengthConstraint), ParserError> {
    let is_char = peek_any_word(parser, 0, &["CHAR", "CHARACTER"]);
    let is_varying = peek_word(parser, 1, "VARYING");
    let is_varchar = peek_word(parser, 0, "VARCHAR") || is_char && is_varying;
    // Look ahead for the `n` of `CHARACTER VARYING(n)`, or of a one-word type such as `VARCHAR(n)`.
    let name_word_count = if is_varying { 2 } else { 1 };
    let length = peek_declared_length(parser, name_word_count);
    let digits = if peek_any_word(parser, 0, &["TIMESTAMP", "TIMESTAMP_LTZ"]) { length } else { None };

    let (ty, nullable) = parse_type(parser)?;
    let constraint = match (&ty, digits) {
        (DataType::String, _) if is_varchar => length.map_or(LengthConstraint::Any, LengthConstraint::Most),
        // In standard SQL, CHAR without a length means CHAR(1).
        (DataType::String, _) if is_char => LengthConstraint::Exactly(length.unwrap_or(1)),
        // Precisions 3, 6 and 9 match a storage unit exactly. The others need truncation.
        (_, Some(digits @ (0 | 1 | 2 | 4 | 5 | 7 | 8))) if ty.is_timestamp() => LengthConstraint::Digits(digits as u8),
        _ => LengthConstraint::Any,
    };
    Ok((ty, nullable, constraint))
}

fn peek_declared_length(parser: &Parser, name_word_count: usize) -> Option<u64> {
    match (&parser.peek_nth_token_ref(name_word_count).token, &parser.peek_nth_token_ref(name_word_count + 1).token) {
        (Token::LParen, Token::Number(text, _)) => text.parse().ok(),
        _ => None,
    }
}

fn parse_type_without_nullability(parser: &mut Parser) -> Result<DataType, ParserError> {
    let token = parser.next_token();
    let Token::Word(name) = &token.token else {
        return parser.expected("a type, such as BIGINT or TIMESTAMP(3)", token);
    };

    // A quoted word is never a type, so it must reach the error case.
    let name = if name.quote_style.is_some() { String::new() } else { name.value.to_uppercase() };
    let mut ty = match name.as_str() {
        "CHAR" | "CHARACTER" | "VARCHAR" => {
            if name == "CHARACTER" {
                consume_word(parser, "VARYING");
            }
            parse_type_parameters(parser, 1)?;
            DataType::String
        }
        "STRING" => DataType::String,
        "BOOLEAN" => DataType::Boolean,
        "BINARY" | "VARBINARY" => {
            parse_type_parameters(parser, 1)?;
            DataType::Bytes
        }
        "BYTES" => DataType::Bytes,
        "DECIMAL" | "DEC" | "NUMERIC" => parse_decimal_type(parser)?,
        "TINYINT" => DataType::Int8,
        "SMALLINT" => DataType::Int16,
        "INT" | "INTEGER" => DataType::Int32,
        "BIGINT" => DataType::Int64,
        "FLOAT" => DataType::Float32,
        "DOUBLE" => {
            consume_word(parser, "PRECISION");
            DataType::Float64
        }
        "DATE" => DataType::Date,
        "TIME" => {
            parse_precision(parser, TIME_PRECISION_MAX, TIME_PRECISION_DEFAULT)?;
            parse_is_local_time_zone(parser)?;
            DataType::Time
        }
        "TIMESTAMP" => {
            let unit = parse_precision(parser, TIMESTAMP_PRECISION_MAX, TIMESTAMP_PRECISION_DEFAULT)?;
            if parse_is_local_time_zone(parser)? { DataType::TimestampLtz(unit) } else { DataType::Timestamp(unit) }
        }
        "TIMESTAMP_LTZ" => {
            DataType::TimestampLtz(parse_precision(parser, TIMESTAMP_PRECISION_MAX, TIMESTAMP_PRECISION_DEFAULT)?)
        }
        "ARRAY" => {
            expect_token(parser, &Token::Lt, "ARRAY<type>")?;
            let item = parse_element_type(parser)?;
            expect_closing_angle_bracket(parser)?;
            DataType::Array(Box::new(item))
        }
        "MAP" => {
            expect_token(parser, &Token::Lt, "MAP<type, type>")?;
            let (key, _) = parse_type(parser)?;
            parser.expect_token(&Token::Comma)?;
            let value = parse_element_type(parser)?;
            expect_closing_angle_bracket(parser)?;
            DataType::Map(Box::new(key), Box::new(value))
        }
        "ROW" => parse_row_type(parser)?,
        "DETECTIONS" => DataType::detections(),
        _ => {
            return parser.expected(
                "one of the types CHAR, VARCHAR, STRING, BOOLEAN, BINARY, VARBINARY, BYTES, DECIMAL, TINYINT, \
                 SMALLINT, INT, BIGINT, FLOAT, DOUBLE, DATE, TIME, TIMESTAMP, TIMESTAMP_LTZ, ARRAY<…>, MAP<…>, \
                 ROW<…>",
                token,
            );
        }
    };

    // The older spelling of an array: `INT ARRAY`.
    while consume_word(parser, "ARRAY") {
        ty = DataType::Array(Box::new(ty));
    }
    Ok(ty)
}

/// Parses the optional `(precision [, scale])` after DECIMAL.
fn parse_decimal_type(parser: &mut Parser) -> Result<DataType, ParserError> {
    let precision_token = parser.peek_nth_token(1);
    let scale_token = parser.peek_nth_token(3);
    let parameters = parse_type_parameters(parser, 2)?;
    let precision = parameters.first().copied().unwrap_or(10);
    let scale = parameters.get(1).copied().unwrap_or(0);

    let accepted = "DECIMAL(p, s) with 1 <= p <= 38 and 0 <= s <= p";
    if !(1..=38).contains(&precision) {
        return parser.expected(accepted, precision_token);
    }
    if scale > precision {
        return parser.expected(accepted, scale_token);
    }
    Ok(DataType::Decimal { precision: precision as u8, scale: scale as i8 })
}

/// Parses the element type of an ARRAY or MAP. NOT NULL is rejected, because formats such as Avro cannot write a NOT
/// NULL element.
fn parse_element_type(parser: &mut Parser) -> Result<DataType, ParserError> {
    let token = parser.peek_token();
    let (ty, nullable) = parse_type(parser)?;
    if !nullable {
        return parser.expected("a type without NOT NULL, which is not supported for elements", token);
    }
    Ok(ty)
}

fn parse_row_type(parser: &mut Parser) -> Result<DataType, ParserError> {
    let has_parentheses = parser.consume_token(&Token::LParen);
    if !has_parentheses {
        expect_token(parser, &Token::Lt, "ROW<name type, …>")?;
    }

    let mut fields = Vec::new();
    loop {
        let name = parser.parse_identifier()?.value;
        let (ty, nullable) = parse_type(parser)?;
        // Skip the field's description, as in ROW<a INT 'the id'>.
        if let Token::SingleQuotedString(_) = parser.peek_token().token {
            parser.next_token();
        }
        fields.push(Field::new(name, ty, nullable));
        if !parser.consume_token(&Token::Comma) {
            break;
        }
    }

    if has_parentheses {
        parser.expect_token(&Token::RParen)?;
    } else {
        expect_closing_angle_bracket(parser)?;
    }
    Ok(DataType::Row(fields))
}

/// Consumes the `>` that closes a type such as `ARRAY<INT>`. The tokenizer has already split every `>>` in two.
fn expect_closing_angle_bracket(parser: &mut Parser) -> Result<(), ParserError> {
    parser.expect_token(&Token::Gt).map(|_| ())
}

fn expect_token(parser: &mut Parser, token: &Token, accepted: &str) -> Result<(), ParserError> {
    if parser.consume_token(token) { Ok(()) } else { fail_on_next_token(parser, accepted) }
}

/// Parses `[WITHOUT | WITH LOCAL] TIME ZONE`; returns true for LOCAL.
fn parse_is_local_time_zone(parser: &mut Parser) -> Result<bool, ParserError> {
    let local = if consume_word(parser, "WITHOUT") {
        false
    } else if consume_word(parser, "WITH") {
        if !consume_word(parser, "LOCAL") {
            return fail_on_next_token(
                parser,
                "WITH LOCAL TIME ZONE (the type TIMESTAMP WITH TIME ZONE does not exist)",
            );
        }
        true
    } else {
        return Ok(false);
    };

    expect_word(parser, "TIME")?;
    expect_word(parser, "ZONE")?;
    Ok(local)
}

fn parse_precision(parser: &mut Parser, max: u64, default: u8) -> Result<TimestampUnit, ParserError> {
    let precision_token = parser.peek_nth_token(1);
    match parse_type_parameters(parser, 1)?.first() {
        None => Ok(TimestampUnit::of_precision(default)),
        Some(precision) if *precision <= max => Ok(TimestampUnit::of_precision(*precision as u8)),
        Some(_) => parser.expected(&format!("a precision from 0 to {max}"), precision_token),
    }
}

/// Parses an optional `(n [, n])`.
fn parse_type_parameters(parser: &mut Parser, count_max: usize) -> Result<Vec<u64>, ParserError> {
    let mut numbers = Vec::new();
    if !parser.consume_token(&Token::LParen) {
        return Ok(numbers);
    }

    loop {
        let token = parser.next_token();
        match &token.token {
            Token::Number(text, _) if numbers.len() < count_max => match text.parse() {
                Ok(number) => numbers.push(number),
                Err(_) => return parser.expected("an integer", token),
            },
            _ => return parser.expected(&format!("at most {count_max} integer(s)"), token),
        }
        if !parser.consume_token(&Token::Comma) {
            break;
        }
    }

    parser.expect_token(&Token::RParen)?;
    Ok(numbers)
}

/// Converts an Arrow type to the corresponding EdgeFlow type, or fails if there is none.
pub fn from_arrow_type(arrow: &Arrow) -> Result<DataType> {
    check_type_size(arrow)?;
    DataType::from_arrow(arrow)
        .ok_or_else(|| DataFusionError::Plan(format!("values of type {arrow} are not supported")))
}

/// Maximum number of nested types in one type, and their maximum depth.
const TYPE_PARTS_MAX: usize = 20_000;
const TYPE_DEPTH_MAX: usize = 100;

/// Rejects a type that is too large. `ROW(a, a)` in each of a few views doubles a type each time.
pub fn check_type_size(arrow: &Arrow) -> Result<()> {
    fn is_within_size_limits(arrow: &Arrow, depth: usize, parts: &mut usize) -> bool {
        *parts += 1;
        let is_within = depth <= TYPE_DEPTH_MAX && *parts <= TYPE_PARTS_MAX;
        is_within
            && match arrow {
                Arrow::Struct(fields) => {
                    fields.iter().all(|field| is_within_size_limits(field.data_type(), depth + 1, parts))
                }
                Arrow::List(item) => is_within_size_limits(item.data_type(), depth + 1, parts),
                // Arrow wraps a map's key and value in a struct, which adds the level.
                Arrow::Map(entries, _) => is_within_size_limits(entries.data_type(), depth, parts),
                _ => true,
            }
    }

    if is_within_size_limits(arrow, 0, &mut 0) {
        return Ok(());
    }

    let limits = format!("more than {TYPE_PARTS_MAX} fields, or more than {TYPE_DEPTH_MAX} levels of nesting");
    Err(DataFusionError::Plan(format!("a type of {limits}, is not supported")))
}
