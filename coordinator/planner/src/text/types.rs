//! Flink's types: parsed here, carried through sqlparser's syntax tree as text, and handed to DataFusion's planner by
//! [`FlinkTypes`].

use super::error::SqlSpan;
use super::token::{expect_word, peek_word, unexpected, word};
use arrow_schema::{DataType as Arrow, Field as ArrowField, FieldRef};
use datafusion_common::{DataFusionError, Result};
use datafusion_expr::planner::TypePlanner;
use datafusion_sql::sqlparser::ast::{DataType as SqlType, Ident};
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::Token;
use ef_proto::schema::{DataType, Field, TimestampUnit};
use std::sync::Arc;

const CARRIER: &str = "__ef_type";

/// Wraps an EdgeFlow type as a sqlparser type, so that it can be stored in the syntax tree.
pub fn to_sql(ty: &DataType) -> SqlType {
    let text = serde_json::to_string(ty).expect("a type always has a text");
    SqlType::Custom(Ident::new(CARRIER).into(), vec![text])
}

/// Wraps the type of an explicit cast, with its position. `digits` is a number of fractional digits that [`DataType`]
/// cannot express, as in TIMESTAMP(0) or TIME(3).
pub fn written(ty: &DataType, digits: Option<u8>, at: SqlSpan) -> SqlType {
    let mut written = to_sql(ty);
    if let SqlType::Custom(_, args) = &mut written {
        args.extend([at.line, at.column, at.end_line, at.end_column].map(|n| n.to_string()));
        args.extend(digits.map(|digits| format!("{DIGITS}{digits}")));
    }
    written
}

const DIGITS: &str = "digits ";

/// The fractional-second precision of an explicit cast's target type, as stored by [`written`].
pub fn digits(ty: &SqlType) -> Option<u8> {
    let SqlType::Custom(_, args) = ty else { return None };
    args.last()?.strip_prefix(DIGITS)?.parse().ok()
}

/// The position of an explicit cast. None if the planner generated the cast.
pub fn place(ty: &SqlType) -> Option<SqlSpan> {
    let SqlType::Custom(_, args) = ty else { return None };
    let at: Vec<u64> = args.iter().skip(1).filter_map(|n| n.parse().ok()).collect();
    let [line, column, end_line, end_column] = at.try_into().ok()?;
    Some(SqlSpan { line, column, end_line, end_column })
}

/// The type of an explicit cast without its position, for comparisons.
pub fn without_place(ty: &SqlType) -> SqlType {
    from_sql(ty).map_or_else(|| ty.clone(), |inner| written(&inner, digits(ty), SqlSpan::UNKNOWN))
}

/// Extracts the EdgeFlow type from a sqlparser type that [`to_sql`] has created.
pub fn from_sql(ty: &SqlType) -> Option<DataType> {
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
        match from_sql(sql) {
            Some(ty) => Ok(Some(Arc::new(ArrowField::new("", ty.to_arrow(), true)))),
            None => Err(DataFusionError::Plan(format!("unknown type `{sql}`"))),
        }
    }
}

/// Parses a type and its `NOT NULL` or `NULL`: (type, nullable).
pub fn parse_type(parser: &mut Parser) -> Result<(DataType, bool), ParserError> {
    let ty = parse_bare(parser)?;
    let nullable = if word(parser, "NOT") {
        expect_word(parser, "NULL")?;
        false
    } else {
        word(parser, "NULL");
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

/// The type of a CAST with the parts that [`DataType`] cannot express: a length, or a number of fractional digits.
pub fn parse_cast_type(parser: &mut Parser) -> Result<(DataType, LengthConstraint, Option<u8>), ParserError> {
    let digits = match &parser.peek_nth_token_ref(2).token {
        Token::Number(text, _) if peek_word(parser, 0, "TIME") => text.parse().ok().filter(|digits| *digits > 0),
        _ => None,
    };
    match parse_sized_type(parser)? {
        (ty, _, fit @ LengthConstraint::Digits(digits)) => Ok((ty, fit, Some(digits))),
        (ty, _, fit) => Ok((ty, fit, digits)),
    }
}

/// Parses a type. Returns it, whether it is nullable, and its length constraint.
pub fn parse_sized_type(parser: &mut Parser) -> Result<(DataType, bool, LengthConstraint), ParserError> {
    let word = |parser: &Parser, n: usize, names: &[&str]| names.iter().any(|name| peek_word(parser, n, name));
    let number = |parser: &Parser, n: usize| match &parser.peek_nth_token_ref(n).token {
        Token::Number(text, _) if parser.peek_nth_token_ref(n - 1).token == Token::LParen => text.parse::<u64>().ok(),
        _ => None,
    };
    let char = word(parser, 0, &["CHAR", "CHARACTER"]);
    let varying = word(parser, 1, &["VARYING"]);
    let varchar = word(parser, 0, &["VARCHAR"]);
    let length = number(parser, if varying { 3 } else { 2 });
    let digits = if word(parser, 0, &["TIMESTAMP", "TIMESTAMP_LTZ"]) { length } else { None };
    let (ty, nullable) = parse_type(parser)?;

    let fit = match (&ty, digits) {
        (DataType::String, _) if varchar || char && varying => {
            length.map_or(LengthConstraint::Any, LengthConstraint::Most)
        }
        // In standard SQL, CHAR without a length means CHAR(1).
        (DataType::String, _) if char => LengthConstraint::Exactly(length.unwrap_or(1)),
        (_, Some(digits @ (0 | 1 | 2 | 4 | 5 | 7 | 8))) if ty.is_timestamp() => LengthConstraint::Digits(digits as u8),
        _ => LengthConstraint::Any,
    };
    Ok((ty, nullable, fit))
}

fn parse_bare(parser: &mut Parser) -> Result<DataType, ParserError> {
    let token = parser.next_token();
    let Token::Word(name) = &token.token else {
        return parser.expected("a type, such as BIGINT or TIMESTAMP(3)", token);
    };

    let name = if name.quote_style.is_some() { String::new() } else { name.value.to_uppercase() };
    let mut ty = match name.as_str() {
        "CHAR" | "CHARACTER" | "VARCHAR" => {
            if name == "CHARACTER" {
                word(parser, "VARYING");
            }
            arguments(parser, 1)?;
            DataType::String
        }
        "STRING" => DataType::String,
        "BOOLEAN" => DataType::Boolean,
        "BINARY" | "VARBINARY" => {
            arguments(parser, 1)?;
            DataType::Bytes
        }
        "BYTES" => DataType::Bytes,
        "DECIMAL" | "DEC" | "NUMERIC" => {
            let at = [1, 3].map(|n| parser.peek_nth_token(n));
            let arguments = arguments(parser, 2)?;
            let precision = arguments.first().copied().unwrap_or(10);
            let scale = arguments.get(1).copied().unwrap_or(0);
            let accepted = "DECIMAL(p, s) with 1 <= p <= 38 and 0 <= s <= p";
            let [first, second] = at;
            if !(1..=38).contains(&precision) {
                return parser.expected(accepted, first);
            }
            if scale > precision {
                return parser.expected(accepted, second);
            }
            DataType::Decimal { precision: precision as u8, scale: scale as i8 }
        }
        "TINYINT" => DataType::Int8,
        "SMALLINT" => DataType::Int16,
        "INT" | "INTEGER" => DataType::Int32,
        "BIGINT" => DataType::Int64,
        "FLOAT" => DataType::Float32,
        "DOUBLE" => {
            word(parser, "PRECISION");
            DataType::Float64
        }
        "DATE" => DataType::Date,
        "TIME" => {
            precision(parser, 3, 0)?;
            zone(parser)?;
            DataType::Time
        }
        "TIMESTAMP" => {
            let unit = precision(parser, 9, 6)?;
            if zone(parser)? { DataType::TimestampLtz(unit) } else { DataType::Timestamp(unit) }
        }
        "TIMESTAMP_LTZ" => DataType::TimestampLtz(precision(parser, 9, 6)?),
        "ARRAY" => {
            expect(parser, &Token::Lt, "ARRAY<type>")?;
            let item = parse_element(parser)?;
            close(parser)?;
            DataType::Array(Box::new(item))
        }
        "MAP" => {
            expect(parser, &Token::Lt, "MAP<type, type>")?;
            let (key, _) = parse_type(parser)?;
            parser.expect_token(&Token::Comma)?;
            let value = parse_element(parser)?;
            close(parser)?;
            DataType::Map(Box::new(key), Box::new(value))
        }
        "ROW" => parse_row(parser)?,
        "DETECTIONS" => DataType::detections(),
        _ => {
            return parser.expected(
                "one of the types CHAR, VARCHAR, STRING, BOOLEAN, BINARY, VARBINARY, BYTES, DECIMAL, TINYINT, SMALLINT, INT, \
                 BIGINT, FLOAT, DOUBLE, DATE, TIME, TIMESTAMP, TIMESTAMP_LTZ, ARRAY<…>, MAP<…>, ROW<…>",
                token,
            );
        }
    };

    // The older spelling of an array: `INT ARRAY`.
    while word(parser, "ARRAY") {
        ty = DataType::Array(Box::new(ty));
    }
    Ok(ty)
}

/// Parses the element type of an ARRAY or MAP. NOT NULL is rejected, because formats such as Avro cannot write a NOT
/// NULL element.
fn parse_element(parser: &mut Parser) -> Result<DataType, ParserError> {
    let token = parser.peek_token();
    let (ty, nullable) = parse_type(parser)?;
    if !nullable {
        return parser.expected("a type without NOT NULL, which is not supported for elements", token);
    }
    Ok(ty)
}

fn parse_row(parser: &mut Parser) -> Result<DataType, ParserError> {
    let round = parser.consume_token(&Token::LParen);
    if !round {
        expect(parser, &Token::Lt, "ROW<name type, …>")?;
    }

    let mut fields = Vec::new();
    loop {
        let name = parser.parse_identifier()?.value;
        let (ty, nullable) = parse_type(parser)?;
        if let Token::SingleQuotedString(_) = parser.peek_token().token {
            parser.next_token();
        }
        fields.push(Field::new(name, ty, nullable));
        if !parser.consume_token(&Token::Comma) {
            break;
        }
    }

    if round {
        parser.expect_token(&Token::RParen).map(|_| ())?
    } else {
        close(parser)?
    };
    Ok(DataType::Row(fields))
}

/// Consumes the `>` that closes a type such as `ARRAY<INT>`. The tokenizer has already split every `>>` in two.
fn close(parser: &mut Parser) -> Result<(), ParserError> {
    parser.expect_token(&Token::Gt).map(|_| ())
}

fn expect(parser: &mut Parser, token: &Token, accepted: &str) -> Result<(), ParserError> {
    if parser.consume_token(token) { Ok(()) } else { unexpected(parser, accepted) }
}

/// Parses `[WITHOUT | WITH LOCAL] TIME ZONE`; returns true for LOCAL.
fn zone(parser: &mut Parser) -> Result<bool, ParserError> {
    let local = if word(parser, "WITHOUT") {
        false
    } else if word(parser, "WITH") {
        if !word(parser, "LOCAL") {
            return unexpected(parser, "WITH LOCAL TIME ZONE (the type TIMESTAMP WITH TIME ZONE does not exist)");
        }
        true
    } else {
        return Ok(false);
    };

    expect_word(parser, "TIME")?;
    expect_word(parser, "ZONE")?;
    Ok(local)
}

fn precision(parser: &mut Parser, max: u64, default: u8) -> Result<TimestampUnit, ParserError> {
    let at = parser.peek_nth_token(1);
    match arguments(parser, 1)?.first() {
        None => Ok(TimestampUnit::of_precision(default)),
        Some(precision) if *precision <= max => Ok(TimestampUnit::of_precision(*precision as u8)),
        Some(_) => parser.expected(&format!("a precision from 0 to {max}"), at),
    }
}

/// Parses an optional `(n [, n])`.
fn arguments(parser: &mut Parser, most: usize) -> Result<Vec<u64>, ParserError> {
    let mut numbers = Vec::new();
    if !parser.consume_token(&Token::LParen) {
        return Ok(numbers);
    }

    loop {
        let token = parser.next_token();
        match &token.token {
            Token::Number(text, _) if numbers.len() < most => match text.parse() {
                Ok(number) => numbers.push(number),
                Err(_) => return parser.expected("an integer", token),
            },
            _ => return parser.expected(&format!("at most {most} integer(s)"), token),
        }
        if !parser.consume_token(&Token::Comma) {
            break;
        }
    }

    parser.expect_token(&Token::RParen)?;
    Ok(numbers)
}

/// Converts an Arrow type to the corresponding EdgeFlow type, or fails if there is none.
pub fn closed(arrow: &Arrow) -> Result<DataType> {
    check_size(arrow)?;
    DataType::from_arrow(arrow)
        .ok_or_else(|| DataFusionError::Plan(format!("values of type {arrow} are not supported")))
}

/// Maximum number of nested types in one type, and their maximum depth.
const TYPE_PARTS_MAX: usize = 20_000;
const TYPE_DEPTH_MAX: usize = 100;

/// Rejects a type that is too large. `ROW(a, a)` in each of a few views doubles a type each time.
pub fn check_size(arrow: &Arrow) -> Result<()> {
    fn fits(arrow: &Arrow, depth: usize, parts: &mut usize) -> bool {
        *parts += 1;
        let is_within = depth <= TYPE_DEPTH_MAX && *parts <= TYPE_PARTS_MAX;
        is_within
            && match arrow {
                Arrow::Struct(fields) => fields.iter().all(|field| fits(field.data_type(), depth + 1, parts)),
                Arrow::List(item) => fits(item.data_type(), depth + 1, parts),
                Arrow::Map(entries, _) => fits(entries.data_type(), depth, parts),
                _ => true,
            }
    }

    if fits(arrow, 0, &mut 0) {
        return Ok(());
    }

    let limits = format!("more than {TYPE_PARTS_MAX} fields, or more than {TYPE_DEPTH_MAX} levels of nesting");
    Err(DataFusionError::Plan(format!("a type of {limits}, is not supported")))
}
