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

/// For each JSON constructor function: its SQL name, the internal name used when a call has keywords such as `VALUE`,
/// and its default ON NULL mode.
const FUNCTIONS: [(&str, &str, &str); 4] = [
    ("JSON_OBJECT", "JSON_OBJECT VALUE", "NULL"),
    ("JSON_ARRAY", "JSON_ARRAY ON NULL", "ABSENT"),
    ("JSON_OBJECTAGG", "JSON_OBJECTAGG VALUE", "NULL"),
    ("JSON_ARRAYAGG", "JSON_ARRAYAGG ON NULL", "ABSENT"),
];

/// Parses a JSON constructor call, starting at its name. Returns None for other functions. The precedence of `:` is
/// needed because sqlparser reads `key : value` as a path.
pub fn try_parse_json_constructor(parser: &mut Parser, colon_precedence: u8) -> Option<Result<Expr>> {
    let name = parser.peek_token_ref().token.to_string();
    let (_, internal_name, default_null_mode) =
        FUNCTIONS.iter().find(|(function, ..)| name.eq_ignore_ascii_case(function))?;
    Some(parse_constructor_call(parser, &name, internal_name, default_null_mode, colon_precedence))
}

fn parse_constructor_call(
    parser: &mut Parser,
    name: &str,
    internal_name: &str,
    default_null_mode: &str,
    colon_precedence: u8,
) -> Result<Expr> {
    let span = parser.next_token().span;
    parser.expect_token(&Token::LParen)?;
    let mut args = Vec::new();
    let mut has_keywords = false;
    let mut null_mode = default_null_mode;

    while parser.peek_token_ref().token != Token::RParen {
        if let Some(mode) = parse_on_null_clause(parser) {
            null_mode = mode;
            has_keywords = true;
            break;
        }
        if !args.is_empty() {
            parser.expect_token(&Token::Comma)?;
        }
        let builds_object = internal_name.ends_with("VALUE");
        if builds_object {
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
    Ok(build_call(Ident::with_span(span, internal_name), args))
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
