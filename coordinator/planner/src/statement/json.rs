//! `JSON_OBJECT(KEY k VALUE v, … NULL ON NULL)` and similar functions. A call with such keywords gets an internal name
//! and plain arguments: NULL or ABSENT, then keys and values. A call without them is not changed, because it may be a
//! user-defined function.
//!
//! For example, `JSON_OBJECT('a' VALUE x ABSENT ON NULL)` becomes a call of the function named `JSON_OBJECT VALUE` with
//! the arguments `'ABSENT', 'a', x`.

use super::expression::Result;
use crate::text::build::{build_call, string_literal};
use crate::text::token::{consume_phrase, consume_word, fail_on_next_token, peek_word};
use datafusion_sql::sqlparser::ast::{Expr, Ident};
use datafusion_sql::sqlparser::parser::Parser;
use datafusion_sql::sqlparser::tokenizer::Token;

/// A function that builds a JSON object or array.
struct JsonConstructor {
    sql_name: &'static str,
    /// The name that a call gets if it has keywords such as `VALUE`.
    internal_name: &'static str,
    builds_object: bool,
}

const CONSTRUCTORS: [JsonConstructor; 4] = [
    JsonConstructor { sql_name: "JSON_OBJECT", internal_name: "JSON_OBJECT VALUE", builds_object: true },
    JsonConstructor { sql_name: "JSON_ARRAY", internal_name: "JSON_ARRAY ON NULL", builds_object: false },
    JsonConstructor { sql_name: "JSON_OBJECTAGG", internal_name: "JSON_OBJECTAGG VALUE", builds_object: true },
    JsonConstructor { sql_name: "JSON_ARRAYAGG", internal_name: "JSON_ARRAYAGG ON NULL", builds_object: false },
];

/// Parses a JSON constructor call, starting at its name. Returns None for other functions. The precedence of `:` is
/// needed because sqlparser reads `key : value` as a path.
pub fn try_parse_json_constructor(parser: &mut Parser, colon_precedence: u8) -> Option<Result<Expr>> {
    let name = parser.peek_token_ref().token.to_string();
    let constructor = CONSTRUCTORS.iter().find(|constructor| name.eq_ignore_ascii_case(constructor.sql_name))?;
    Some(parse_constructor_call(parser, &name, constructor, colon_precedence))
}

fn parse_constructor_call(
    parser: &mut Parser,
    name: &str,
    constructor: &JsonConstructor,
    colon_precedence: u8,
) -> Result<Expr> {
    let span = parser.next_token().span;
    parser.expect_token(&Token::LParen)?;
    let mut args = Vec::new();
    let mut has_keywords = false;
    // By default, objects keep NULL values and arrays omit them.
    let mut null_mode = if constructor.builds_object { "NULL" } else { "ABSENT" };

    while parser.peek_token_ref().token != Token::RParen {
        if let Some(mode) = parse_on_null_clause(parser) {
            null_mode = mode;
            has_keywords = true;
            break;
        }
        if !args.is_empty() {
            parser.expect_token(&Token::Comma)?;
        }
        if constructor.builds_object {
            has_keywords |= parse_key_and_value(parser, &mut args, colon_precedence)?;
        } else {
            args.push(parser.parse_expr()?);
        }
    }

    parser.expect_token(&Token::RParen)?;
    if !has_keywords {
        return Ok(build_call(Ident::with_span(span, name), args));
    }

    args.insert(0, string_literal(null_mode));
    Ok(build_call(Ident::with_span(span, constructor.internal_name), args))
}

/// `NULL ON NULL` or `ABSENT ON NULL`.
fn parse_on_null_clause(parser: &mut Parser) -> Option<&'static str> {
    ["NULL", "ABSENT"].into_iter().find(|mode| consume_phrase(parser, &format!("{mode} ON NULL")))
}

/// Parses a key and its value in JSON_OBJECT. Returns false if the argument is a single expression, as in a call of a
/// user-defined function with that name.
fn parse_key_and_value(parser: &mut Parser, args: &mut Vec<Expr>, colon_precedence: u8) -> Result<bool> {
    // In JSON_OBJECT, the word `key` may be a column name rather than the keyword KEY.
    let is_column =
        matches!(parser.peek_nth_token_ref(1).token, Token::Colon | Token::Comma | Token::RParen | Token::Period);
    let has_key_keyword = peek_word(parser, 0, "KEY") && !peek_word(parser, 1, "VALUE") && !is_column;
    if has_key_keyword {
        parser.next_token();
    }

    args.push(parser.parse_subexpr(colon_precedence)?);
    if !(consume_word(parser, "VALUE") || parser.consume_token(&Token::Colon)) {
        return if has_key_keyword { fail_on_next_token(parser, "VALUE") } else { Ok(false) };
    }

    args.push(parser.parse_expr()?);
    Ok(true)
}
