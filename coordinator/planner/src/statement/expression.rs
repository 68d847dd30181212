//! Flink expressions that sqlparser cannot parse: the clauses after the path in a JSON function, `IS JSON` and `BETWEEN
//! SYMMETRIC`. They become calls with plain arguments.

use crate::text::build::{call, string};
use crate::text::token::{expect_word, span, unexpected, word, words};
use crate::text::types;
use datafusion_sql::sqlparser::ast::{CastKind, Expr, Ident, UnaryOperator, Value};
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::Token;
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;

/// A result whose error is a SQL syntax error from sqlparser.
pub type Result<T> = std::result::Result<T, ParserError>;

/// JSON functions that take clauses, such as `NULL ON ERROR`, after their last argument.
pub const WITH_CLAUSES: [&str; 3] = ["JSON_VALUE", "JSON_QUERY", "JSON_EXISTS"];

/// Parses a call of JSON_VALUE, JSON_QUERY or JSON_EXISTS with its trailing clauses, starting at its name.
pub fn json_function(parser: &mut Parser) -> Result<Expr> {
    let name = parser.next_token();
    let function = name.token.to_string().to_uppercase();
    parser.expect_token(&Token::LParen)?;
    let mut args = Vec::new();
    if parser.peek_token_ref().token != Token::RParen {
        args = parser.parse_comma_separated(Parser::parse_expr)?;
    }

    let has_clauses = parser.peek_token_ref().token != Token::RParen;
    let returning = word(parser, "RETURNING").then(|| types::parse_type(parser)).transpose()?;
    if has_clauses {
        match function.as_str() {
            "JSON_VALUE" => args.extend(value_clauses(parser)?),
            "JSON_QUERY" => args.extend(query_clauses(parser)?),
            _ => args.push(string(one_of(parser, &["TRUE", "FALSE", "UNKNOWN", "ERROR"])?)),
        }
        if function == "JSON_EXISTS" {
            expect_word(parser, "ON")?;
            expect_word(parser, "ERROR")?;
        }
    }

    parser.expect_token(&Token::RParen)?;
    let is_query = function == "JSON_QUERY";
    let result = call(Ident::with_span(name.span, function), args);
    Ok(match returning {
        Some((ty @ DataType::Array(_), _)) if is_query => {
            let items = call(Ident::with_span(name.span, ef_proto::function::Builtin::JsonItems.name()), vec![result]);
            if ty == DataType::Array(Box::new(DataType::String)) {
                items
            } else {
                cast(items, &ty, CastKind::TryCast, &name)
            }
        }
        // Cast the result of JSON_VALUE to its RETURNING type. A value that does not fit becomes NULL, like a missing one.
        Some((ty, _)) if ty != DataType::String => cast(result, &ty, CastKind::TryCast, &name),
        _ => result,
    })
}

fn cast(expr: Expr, ty: &DataType, kind: CastKind, at: &datafusion_sql::sqlparser::tokenizer::TokenWithSpan) -> Expr {
    let data_type = types::written(ty, None, span(at.span));
    Expr::Cast { kind, expr: Box::new(expr), data_type, array: false, format: None }
}

/// Consumes and returns whichever of these phrases, of one or two words, is next.
fn one_of<'a>(parser: &mut Parser, accepted: &[&'a str]) -> Result<&'a str> {
    let found = accepted.iter().copied().find(|phrase| words(parser, phrase));
    found.map_or_else(|| unexpected(parser, &accepted.join(", ")), Ok)
}

/// Parses `{NULL | ERROR | DEFAULT x} ON {EMPTY | ERROR}`. Returns the mode and default for ON EMPTY, then for ON ERROR.
fn value_clauses(parser: &mut Parser) -> Result<[Expr; 4]> {
    let null = || Expr::Value(Value::Null.with_empty_span());
    let mut args = [string("NULL"), null(), string("NULL"), null()];
    while parser.peek_token_ref().token != Token::RParen {
        let mode = one_of(parser, &["NULL", "ERROR", "DEFAULT"])?;
        let at = parser.peek_token();
        let default = match mode {
            "DEFAULT" => match parser.parse_expr()? {
                Expr::Value(value) if matches!(value.value, Value::SingleQuotedString(_) | Value::Null) => {
                    Expr::Value(value)
                }
                other => cast(other, &DataType::String, CastKind::Cast, &at),
            },
            _ => null(),
        };

        let place = on(parser)?;
        (args[2 * place], args[2 * place + 1]) = (string(mode), default);
    }
    Ok(args)
}

/// Parses `[WITH … WRAPPER] {NULL | ERROR | EMPTY ARRAY | EMPTY OBJECT} ON {EMPTY | ERROR}`. Returns the wrapper mode,
/// the ON EMPTY mode and the ON ERROR mode.
fn query_clauses(parser: &mut Parser) -> Result<[Expr; 3]> {
    let mut wrapper = "WITHOUT";
    if word(parser, "WITHOUT") {
        word(parser, "ARRAY");
        expect_word(parser, "WRAPPER")?;
    } else if word(parser, "WITH") {
        wrapper = if word(parser, "CONDITIONAL") { "CONDITIONAL" } else { "UNCONDITIONAL" };
        word(parser, "UNCONDITIONAL");
        word(parser, "ARRAY");
        expect_word(parser, "WRAPPER")?;
    }

    let mut then = ["NULL"; 2];
    while parser.peek_token_ref().token != Token::RParen {
        let mode = one_of(parser, &["NULL", "ERROR", "EMPTY ARRAY", "EMPTY OBJECT"])?;
        then[on(parser)?] = mode;
    }
    Ok([string(wrapper), string(then[0]), string(then[1])])
}

/// Parses `ON EMPTY` (returns 0) or `ON ERROR` (returns 1).
fn on(parser: &mut Parser) -> Result<usize> {
    expect_word(parser, "ON")?;
    Ok(usize::from(one_of(parser, &["EMPTY", "ERROR"])? == "ERROR"))
}

/// Parses `x IS [NOT] JSON [VALUE | SCALAR | ARRAY | OBJECT]`, `x [NOT] BETWEEN SYMMETRIC a AND b` or `x IS [NOT]
/// DISTINCT FROM y`. Returns None for any other operator. `level` is the precedence of BETWEEN.
pub fn infix(parser: &mut Parser, left: &Expr, level: u8) -> Option<Result<Expr>> {
    // Consumes one of two phrases, and returns whether it is the negated one.
    let takes = |parser: &mut Parser, plain: &str, not: &str| {
        if words(parser, plain) { Some(false) } else { words(parser, not).then_some(true) }
    };
    if let Some(negated) = takes(parser, "IS DISTINCT FROM", "IS NOT DISTINCT FROM") {
        return Some(distinct(parser, left, negated, level));
    }
    let (negated, found) = match takes(parser, "IS JSON", "IS NOT JSON") {
        Some(negated) => (negated, json_kind(parser, left)),
        None => (takes(parser, "BETWEEN SYMMETRIC", "NOT BETWEEN SYMMETRIC")?, symmetric(parser, left, level)),
    };
    Some(found.map(|expr| if negated { Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(expr) } } else { expr }))
}

/// Parses the right side of IS DISTINCT FROM, in which sqlparser would wrongly include a following AND.
fn distinct(parser: &mut Parser, left: &Expr, negated: bool, level: u8) -> Result<Expr> {
    let sides = (Box::new(left.clone()), Box::new(parser.parse_subexpr(level)?));
    Ok(if negated { Expr::IsNotDistinctFrom(sides.0, sides.1) } else { Expr::IsDistinctFrom(sides.0, sides.1) })
}

fn json_kind(parser: &mut Parser, left: &Expr) -> Result<Expr> {
    let kind = ["VALUE", "SCALAR", "ARRAY", "OBJECT"].into_iter().find(|kind| word(parser, kind));
    Ok(call(Ident::new(Builtin::IsJson.shown()), vec![left.clone(), string(kind.unwrap_or("VALUE"))]))
}

fn symmetric(parser: &mut Parser, left: &Expr, level: u8) -> Result<Expr> {
    let one = parser.parse_subexpr(level)?;
    expect_word(parser, "AND")?;
    let other = parser.parse_subexpr(level)?;
    Ok(call(Ident::new(Builtin::BetweenSymmetric.shown()), vec![left.clone(), one, other]))
}
