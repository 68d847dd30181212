//! `JSON_OBJECT(KEY k VALUE v, … NULL ON NULL)` and similar functions. A call with such keywords gets an internal name
//! and plain arguments: NULL or ABSENT, then keys and values. A call without them is not changed, because it may be a
//! user-defined function.

use super::expression::Result;
use crate::text::build::{call, string};
use crate::text::token::{peek_word, unexpected, word, words};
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

/// Parses a JSON constructor call, starting at its name. Returns None for other functions. `colon` is the precedence of
/// `:`, needed because sqlparser reads `key : value` as a path.
pub fn constructor(parser: &mut Parser, colon: u8) -> Option<Result<Expr>> {
    let name = parser.peek_token_ref().token.to_string();
    let (_, with_words, default) = FUNCTIONS.iter().find(|(function, ..)| name.eq_ignore_ascii_case(function))?;
    Some(parse(parser, &name, with_words, default, colon))
}

fn parse(parser: &mut Parser, name: &str, with_words: &str, default: &str, colon: u8) -> Result<Expr> {
    let at = parser.next_token().span;
    parser.expect_token(&Token::LParen)?;
    let mut args = Vec::new();
    let mut has_words = false;
    let mut mode = default;

    while parser.peek_token_ref().token != Token::RParen {
        if let Some(found) = on_null(parser) {
            (mode, has_words) = (found, true);
            break;
        }
        if !args.is_empty() {
            parser.expect_token(&Token::Comma)?;
        }
        if with_words.ends_with("VALUE") {
            has_words |= field(parser, &mut args, colon)?;
        } else {
            args.push(parser.parse_expr()?);
        }
    }

    parser.expect_token(&Token::RParen)?;
    if !has_words {
        return Ok(call(Ident::with_span(at, name), args));
    }

    args.insert(0, string(mode));
    Ok(call(Ident::with_span(at, with_words), args))
}

/// `NULL ON NULL` or `ABSENT ON NULL`.
fn on_null(parser: &mut Parser) -> Option<&'static str> {
    ["NULL", "ABSENT"].into_iter().find(|mode| words(parser, &format!("{mode} ON NULL")))
}

/// Parses a key and its value in JSON_OBJECT. Returns false if the argument is a single expression, as in a call of a
/// user-defined function with that name.
fn field(parser: &mut Parser, args: &mut Vec<Expr>, colon: u8) -> Result<bool> {
    // In JSON_OBJECT, the word `key` may be a column name rather than the keyword KEY.
    let is_column = |token: &Token| matches!(token, Token::Colon | Token::Comma | Token::RParen | Token::Period);
    let has_key = peek_word(parser, 0, "KEY")
        && !peek_word(parser, 1, "VALUE")
        && !is_column(&parser.peek_nth_token_ref(1).token);
    if has_key {
        parser.next_token();
    }

    args.push(parser.parse_subexpr(colon)?);
    if !(word(parser, "VALUE") || parser.consume_token(&Token::Colon)) {
        return if has_key { unexpected(parser, "VALUE") } else { Ok(false) };
    }

    args.push(parser.parse_expr()?);
    Ok(true)
}
