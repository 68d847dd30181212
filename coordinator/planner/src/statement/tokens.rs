//! Tokenizes a file, without its comments and hints.
//!
//! A pre-pass rejects what Flink's lexer would not accept (double quotes), extracts the hints, and rewrites the few
//! forms that sqlparser cannot parse.

use super::dialect::FlinkDialect;
use super::hints::SqlHints;
use super::match_recognize::rewrite_match_recognize_clauses;
use super::table_arguments::rewrite_table_function_arguments;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::limits;
use crate::text::token::{is_word, to_sql_span};
use crate::text::vars::SubstitutedSql;
use datafusion_sql::sqlparser::tokenizer::{
    Location, Span as TokenSpan, Token, TokenWithSpan, Tokenizer, TokenizerError, Whitespace,
};

pub use super::match_recognize::{INPUT, WITHIN};
pub use super::table_arguments::TABLE_ARGUMENT;

/// Returns the file's hints, and its tokens without whitespace and comments, each with its position in the original
/// file.
pub fn tokenize(source: &SubstitutedSql) -> Result<(Vec<TokenWithSpan>, SqlHints), PlannerError> {
    let raw_tokens =
        Tokenizer::new(&FlinkDialect::default(), &source.text).tokenize_with_location().map_err(|error| {
            let TokenizerError { message, location } = error;
            let (line, column) = source.original_position(location.line, location.column);
            PlannerError::new(message.to_lowercase(), SqlSpan::at(line, column))
        })?;
    let mut tokens = Vec::with_capacity(raw_tokens.len());
    let mut hints = SqlHints::default();

    for mut token in raw_tokens {
        token.span = to_original_span(source, token.span);
        match token.token {
            Token::Whitespace(Whitespace::MultiLineComment(text)) if text.starts_with('+') => {
                hints.parse_hint_comment(&text, token.span, tokens.last_mut())?;
            }
            Token::Whitespace(_) | Token::EOF => {}
            Token::DoubleQuotedString(text) => {
                let message = format!("double quotes around {text} are not supported");
                return Err(PlannerError::new(message, to_sql_span(token.span))
                    .hint(format!("accepted: `{text}` for an identifier, '{text}' for a string")));
            }
            // The path of a file may stand for a table in the arguments of a table function too.
            Token::SingleQuotedString(path) if tokens.last().is_some_and(|last| is_word(last, "TABLE")) => {
                tokens.push(TokenWithSpan { token: Token::make_word(&path, Some('`')), span: token.span });
            }
            // Keep `|` after MATCH_RECOGNIZE, because the pattern parser rejects it with a better error message.
            Token::Pipe if tokens.iter().any(|token| is_word(token, "MATCH_RECOGNIZE")) => tokens.push(token),
            ref operator if let Some(accepted) = hint_for_foreign_operator(operator) => {
                let message = format!("unexpected `{operator}`");
                return Err(PlannerError::new(message, to_sql_span(token.span)).hint(accepted));
            }
            // `>>` closes two types, as in `ROW<a ARRAY<INT>>`; Flink has no shift operators.
            Token::ShiftRight => {
                let middle = Location { line: token.span.start.line, column: token.span.start.column + 1 };
                tokens.push(TokenWithSpan { token: Token::Gt, span: TokenSpan::new(token.span.start, middle) });
                tokens.push(TokenWithSpan { token: Token::Gt, span: TokenSpan::new(middle, token.span.end) });
            }
            // All other tokens, including `!=` and typos like `ROW<>`, stay unchanged.
            other => tokens.push(TokenWithSpan { token: other, span: token.span }),
        }
    }

    hints.apply_lookup_hints(&mut tokens)?;
    limits::check_nesting_depth(&tokens)?;
    Ok((rewrite_table_function_arguments(rewrite_match_recognize_clauses(tokens)), hints))
}

/// Operators of other dialects, which sqlparser accepts, and their equivalents in Flink.
fn hint_for_foreign_operator(token: &Token) -> Option<&'static str> {
    Some(match token {
        Token::DoubleEq => "accepted: a = b",
        Token::Arrow | Token::LongArrow => "accepted: JSON_VALUE(json, '$.key'), or column.field for a ROW",
        Token::Spaceship => "accepted: a IS NOT DISTINCT FROM b",
        Token::DoubleColon => "accepted: CAST(x AS type)",
        Token::Pipe | Token::Ampersand | Token::Caret | Token::ShiftLeft => {
            "accepted: + - * / % and || between strings; there are no bitwise operators"
        }
        Token::Tilde | Token::TildeAsterisk | Token::ExclamationMarkTilde | Token::ExclamationMarkTildeAsterisk => {
            "accepted: REGEXP(string, pattern)"
        }
        _ => return None,
    })
}

fn to_original_span(source: &SubstitutedSql, span: TokenSpan) -> TokenSpan {
    TokenSpan::new(to_original_location(source, span.start), to_original_location(source, span.end))
}

fn to_original_location(source: &SubstitutedSql, location: Location) -> Location {
    let (line, column) = source.original_position(location.line, location.column);
    Location { line, column }
}
