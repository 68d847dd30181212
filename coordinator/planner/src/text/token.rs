//! Helpers for sqlparser's tokens: unquoted words and positions.

use super::error::{PlannerError, SqlSpan};
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::{Span as TokenSpan, Token, TokenWithSpan};

/// Consumes the next token if it is this unquoted word, ignoring case.
pub fn consume_word(parser: &mut Parser, expected: &str) -> bool {
    let is_next = peek_word(parser, 0, expected);
    if is_next {
        parser.next_token();
    }
    is_next
}

/// Whether the token `offset` positions ahead is this unquoted word.
pub fn peek_word(parser: &Parser, offset: usize, expected: &str) -> bool {
    is_word(parser.peek_nth_token_ref(offset), expected)
}

pub fn peek_any_word(parser: &Parser, offset: usize, candidates: &[&str]) -> bool {
    is_any_word(parser.peek_nth_token_ref(offset), candidates)
}

pub fn next_token_span(parser: &Parser) -> SqlSpan {
    to_sql_span(parser.peek_token().span)
}

pub fn expect_word(parser: &mut Parser, expected: &str) -> Result<(), ParserError> {
    if consume_word(parser, expected) { Ok(()) } else { fail_on_next_token(parser, expected) }
}

/// Consumes the space-separated words of `phrase` if all of them are next.
pub fn consume_phrase(parser: &mut Parser, phrase: &str) -> bool {
    let is_next = phrase.split(' ').enumerate().all(|(n, word)| peek_word(parser, n, word));
    is_next && phrase.split(' ').all(|expected| consume_word(parser, expected))
}

/// The error that the next token is not what is `accepted`.
pub fn fail_on_next_token<T>(parser: &Parser, accepted: &str) -> Result<T, ParserError> {
    parser.expected(accepted, parser.peek_token())
}

pub fn to_sql_span(token: TokenSpan) -> SqlSpan {
    SqlSpan {
        line: token.start.line,
        column: token.start.column,
        end_line: token.end.line,
        end_column: token.end.column,
    }
}

pub fn is_word(token: &TokenWithSpan, expected: &str) -> bool {
    matches!(&token.token, Token::Word(w) if w.quote_style.is_none() && w.value.eq_ignore_ascii_case(expected))
}

pub fn is_any_word(token: &TokenWithSpan, candidates: &[&str]) -> bool {
    candidates.iter().any(|candidate| is_word(token, candidate))
}

pub fn unsupported(construct: impl AsRef<str>, span: TokenSpan, hint: &str) -> PlannerError {
    let error = PlannerError::new(format!("{} is not supported", construct.as_ref()), to_sql_span(span));
    if hint.is_empty() { error } else { error.hint(hint) }
}
