//! Helpers for sqlparser's tokens: unquoted words and positions.

use super::error::{PlannerError, SqlSpan};
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::{Span as TokenSpan, Token, TokenWithSpan};

/// Consumes the next token if it is this unquoted word, ignoring case.
pub fn word(parser: &mut Parser, expected: &str) -> bool {
    let is = peek_word(parser, 0, expected);
    if is {
        parser.next_token();
    }
    is
}

/// Whether the n-th token from here is this unquoted word.
pub fn peek_word(parser: &Parser, n: usize, expected: &str) -> bool {
    is_word(parser.peek_nth_token_ref(n), expected)
}

pub fn expect_word(parser: &mut Parser, expected: &str) -> Result<(), ParserError> {
    if word(parser, expected) { Ok(()) } else { unexpected(parser, expected) }
}

/// Consumes the space-separated words of `phrase` if all of them are next.
pub fn words(parser: &mut Parser, phrase: &str) -> bool {
    let is_next = phrase.split(' ').enumerate().all(|(n, word)| peek_word(parser, n, word));
    is_next && phrase.split(' ').all(|expected| word(parser, expected))
}

/// The error that the next token is not what is `accepted`.
pub fn unexpected<T>(parser: &Parser, accepted: &str) -> Result<T, ParserError> {
    parser.expected(accepted, parser.peek_token())
}

pub fn span(token: TokenSpan) -> SqlSpan {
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

pub fn unsupported(what: impl AsRef<str>, at: TokenSpan, hint: &str) -> PlannerError {
    let error = PlannerError::new(format!("{} is not supported", what.as_ref()), span(at));
    if hint.is_empty() { error } else { error.hint(hint) }
}
