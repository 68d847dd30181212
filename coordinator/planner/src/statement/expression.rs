//! Flink expressions that sqlparser cannot parse: the clauses after the path in a JSON function, `IS JSON` and `BETWEEN
//! SYMMETRIC`. They become calls with plain arguments.
//!
//! For example, `JSON_EXISTS(doc, '$.a' TRUE ON ERROR)` becomes `JSON_EXISTS(doc, '$.a', 'TRUE')`.

use crate::text::build::{build_call, negate_if, null_literal, string_literal};
use crate::text::token::{consume_phrase, consume_word, expect_word, fail_on_next_token, to_sql_span};
use crate::text::types;
use datafusion_sql::sqlparser::ast::{CastKind, Expr, Ident, Value};
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::{Token, TokenWithSpan};
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;

/// A result whose error is a SQL syntax error from sqlparser.
pub type Result<T> = std::result::Result<T, ParserError>;

/// JSON functions that take clauses, such as `NULL ON ERROR`, after their last argument.
pub const JSON_FUNCTIONS_WITH_CLAUSES: [&str; 3] = ["JSON_VALUE", "JSON_QUERY", "JSON_EXISTS"];

/// Parses a call of JSON_VALUE, JSON_QUERY or JSON_EXISTS with its trailing clauses, starting at its name.
pub fn parse_json_function(parser: &mut Parser) -> Result<Expr> {
    let name = parser.next_token();
    let function = name.token.to_string().to_uppercase();
    parser.expect_token(&Token::LParen)?;
    let mut args = Vec::new();
    if parser.peek_token_ref().token != Token::RParen {
        args = parser.parse_comma_separated(Parser::parse_expr)?;
    }

    let has_clauses = parser.peek_token_ref().token != Token::RParen;
    let returning = if consume_word(parser, "RETURNING") { Some(types::parse_type(parser)?) } else { None };
    if has_clauses {
        match function.as_str() {
            "JSON_VALUE" => args.extend(parse_json_value_clauses(parser)?),
            "JSON_QUERY" => args.extend(parse_json_query_clauses(parser)?),
            _ => args.push(parse_json_exists_clause(parser)?),
        }
    }

    parser.expect_token(&Token::RParen)?;
    let is_query = function == "JSON_QUERY";
    let result = build_call(Ident::with_span(name.span, function), args);
    Ok(match returning {
        // JSON_QUERY returns a string. For RETURNING ARRAY<…>, split it into items, and cast those unless they stay
        // strings.
        Some((ty @ DataType::Array(_), _)) if is_query => {
            let items = build_call(Ident::with_span(name.span, Builtin::JsonItems.name()), vec![result]);
            if ty == DataType::Array(Box::new(DataType::String)) {
                items
            } else {
                build_explicit_cast(items, &ty, CastKind::TryCast, &name)
            }
        }
        // Cast the result of JSON_VALUE to its RETURNING type. A value that does not fit becomes NULL, like a missing
        // one.
        Some((ty, _)) if ty != DataType::String => build_explicit_cast(result, &ty, CastKind::TryCast, &name),
        _ => result,
    })
}

fn build_explicit_cast(expr: Expr, ty: &DataType, kind: CastKind, token: &TokenWithSpan) -> Expr {
    let data_type = types::explicit_cast_type(ty, None, to_sql_span(token.span));
    Expr::Cast { kind, expr: Box::new(expr), data_type, array: false, format: None }
}

/// Consumes and returns whichever of these phrases, of one or two words, is next.
fn parse_one_of<'a>(parser: &mut Parser, accepted: &[&'a str]) -> Result<&'a str> {
    match accepted.iter().find(|phrase| consume_phrase(parser, phrase)) {
        Some(phrase) => Ok(phrase),
        None => fail_on_next_token(parser, &accepted.join(", ")),
    }
}

/// Parses `{NULL | ERROR | DEFAULT x} ON {EMPTY | ERROR}`. Returns the mode and default for ON EMPTY, then for ON
/// ERROR.
fn parse_json_value_clauses(parser: &mut Parser) -> Result<[Expr; 4]> {
    let mut on_empty = ValueFallback { mode: "NULL", default: null_literal() };
    let mut on_error = ValueFallback { mode: "NULL", default: null_literal() };
    while parser.peek_token_ref().token != Token::RParen {
        let mode = parse_one_of(parser, &["NULL", "ERROR", "DEFAULT"])?;
        let default_token = parser.peek_token();
        let default = match mode {
            "DEFAULT" => match parser.parse_expr()? {
                Expr::Value(value) if matches!(value.value, Value::SingleQuotedString(_) | Value::Null) => {
                    Expr::Value(value)
                }
                other => build_explicit_cast(other, &DataType::String, CastKind::Cast, &default_token),
            },
            _ => null_literal(),
        };

        match parse_fallback_case(parser)? {
            FallbackCase::OnEmpty => on_empty = ValueFallback { mode, default },
            FallbackCase::OnError => on_error = ValueFallback { mode, default },
        }
    }
    Ok([string_literal(on_empty.mode), on_empty.default, string_literal(on_error.mode), on_error.default])
}

/// What JSON_VALUE does when it has no value to return.
struct ValueFallback {
    mode: &'static str,
    default: Expr,
}

/// Parses `[WITH … WRAPPER] {NULL | ERROR | EMPTY ARRAY | EMPTY OBJECT} ON {EMPTY | ERROR}`. Returns the wrapper mode,
/// the ON EMPTY mode and the ON ERROR mode.
fn parse_json_query_clauses(parser: &mut Parser) -> Result<[Expr; 3]> {
    let mut wrapper = "WITHOUT";
    if consume_word(parser, "WITHOUT") {
        consume_word(parser, "ARRAY");
        expect_word(parser, "WRAPPER")?;
    } else if consume_word(parser, "WITH") {
        wrapper = if consume_word(parser, "CONDITIONAL") { "CONDITIONAL" } else { "UNCONDITIONAL" };
        consume_word(parser, "UNCONDITIONAL");
        consume_word(parser, "ARRAY");
        expect_word(parser, "WRAPPER")?;
    }

    let mut on_empty = "NULL";
    let mut on_error = "NULL";
    while parser.peek_token_ref().token != Token::RParen {
        let mode = parse_one_of(parser, &["NULL", "ERROR", "EMPTY ARRAY", "EMPTY OBJECT"])?;
        match parse_fallback_case(parser)? {
            FallbackCase::OnEmpty => on_empty = mode,
            FallbackCase::OnError => on_error = mode,
        }
    }
    Ok([string_literal(wrapper), string_literal(on_empty), string_literal(on_error)])
}

/// Parses `{TRUE | FALSE | UNKNOWN | ERROR} ON ERROR`, and returns the mode.
fn parse_json_exists_clause(parser: &mut Parser) -> Result<Expr> {
    let mode = parse_one_of(parser, &["TRUE", "FALSE", "UNKNOWN", "ERROR"])?;
    expect_word(parser, "ON")?;
    expect_word(parser, "ERROR")?;
    Ok(string_literal(mode))
}

/// The case that a clause of a JSON function handles: the path matches nothing, or evaluating it fails.
enum FallbackCase {
    OnEmpty,
    OnError,
}

fn parse_fallback_case(parser: &mut Parser) -> Result<FallbackCase> {
    expect_word(parser, "ON")?;
    let word = parse_one_of(parser, &["EMPTY", "ERROR"])?;
    Ok(if word == "ERROR" { FallbackCase::OnError } else { FallbackCase::OnEmpty })
}

/// Parses `x IS [NOT] JSON [VALUE | SCALAR | ARRAY | OBJECT]`, `x [NOT] BETWEEN SYMMETRIC a AND b` or `x IS [NOT]
/// DISTINCT FROM y`. Returns None for any other operator. `precedence` is that of BETWEEN.
pub fn parse_flink_infix_operator(parser: &mut Parser, left: &Expr, precedence: u8) -> Option<Result<Expr>> {
    if let Some(negated) = consume_phrase_or_negation(parser, "IS DISTINCT FROM", "IS NOT DISTINCT FROM") {
        return Some(parse_is_distinct_from(parser, left, negated, precedence));
    }
    if let Some(negated) = consume_phrase_or_negation(parser, "IS JSON", "IS NOT JSON") {
        return Some(parse_is_json(parser, left).map(|expr| negate_if(negated, expr)));
    }

    let negated = consume_phrase_or_negation(parser, "BETWEEN SYMMETRIC", "NOT BETWEEN SYMMETRIC")?;
    Some(parse_between_symmetric(parser, left, precedence).map(|expr| negate_if(negated, expr)))
}

/// Consumes one of two phrases, and returns whether it is the negated one.
fn consume_phrase_or_negation(parser: &mut Parser, phrase: &str, negation: &str) -> Option<bool> {
    if consume_phrase(parser, phrase) { Some(false) } else { consume_phrase(parser, negation).then_some(true) }
}

/// Parses the right side of IS DISTINCT FROM, in which sqlparser would wrongly include a following AND.
fn parse_is_distinct_from(parser: &mut Parser, left: &Expr, negated: bool, precedence: u8) -> Result<Expr> {
    let left = Box::new(left.clone());
    let right = Box::new(parser.parse_subexpr(precedence)?);
    Ok(if negated { Expr::IsNotDistinctFrom(left, right) } else { Expr::IsDistinctFrom(left, right) })
}

fn parse_is_json(parser: &mut Parser, left: &Expr) -> Result<Expr> {
    let kind = ["VALUE", "SCALAR", "ARRAY", "OBJECT"].into_iter().find(|kind| consume_word(parser, kind));
    Ok(build_call(Ident::new(Builtin::IsJson.shown()), vec![left.clone(), string_literal(kind.unwrap_or("VALUE"))]))
}

fn parse_between_symmetric(parser: &mut Parser, left: &Expr, precedence: u8) -> Result<Expr> {
    let first_bound = parser.parse_subexpr(precedence)?;
    expect_word(parser, "AND")?;
    let second_bound = parser.parse_subexpr(precedence)?;
    Ok(build_call(Ident::new(Builtin::BetweenSymmetric.shown()), vec![left.clone(), first_bound, second_bound]))
}
