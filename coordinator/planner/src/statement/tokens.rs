//! Tokenizes a file, without its comments and hints.
//!
//! A pre-pass rejects what Flink's lexer would not accept (double quotes), extracts the hints, and rewrites the few
//! forms of table arguments that no expression grammar has. Inside table functions, `TABLE t [PARTITION BY k]` becomes
//! `TABLE_ARGUMENT(t, k)` and `MODEL m` becomes `m`.

use super::dialect::FlinkDialect;
use super::hints::SqlHints;
use super::table_functions::TABLE_FUNCTIONS;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::limits;
use crate::text::token::{is_word, span};
use crate::text::vars::SubstitutedSql;
use datafusion_sql::sqlparser::tokenizer::{
    Location, Span as TokenSpan, Token, TokenWithSpan, Tokenizer, TokenizerError, Whitespace,
};

/// The function that stands for `TABLE t PARTITION BY k` in the syntax tree.
pub const TABLE_ARGUMENT: &str = "TABLE_ARGUMENT";

/// Operators of other dialects, which sqlparser accepts, and their equivalents in Flink.
fn foreign(token: &Token) -> Option<&'static str> {
    Some(match token {
        Token::DoubleEq => "accepted: a = b",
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

/// Returns the file's hints, and its tokens without whitespace and comments, each with its position in the original file.
pub fn tokens(source: &SubstitutedSql) -> Result<(Vec<TokenWithSpan>, SqlHints), PlannerError> {
    let tokens = Tokenizer::new(&FlinkDialect::default(), &source.text).tokenize_with_location().map_err(|error| {
        let TokenizerError { message, location } = error;
        let (line, column) = source.original(location.line, location.column);
        PlannerError::new(message.to_lowercase(), SqlSpan::at(line, column))
    })?;
    let mut kept = Vec::with_capacity(tokens.len());
    let mut hints = SqlHints::default();

    for mut token in tokens {
        token.span = original(source, token.span);
        match token.token {
            Token::Whitespace(Whitespace::MultiLineComment(text)) if text.starts_with('+') => {
                hints.add(&text, token.span, kept.last_mut())?;
            }
            Token::Whitespace(_) | Token::EOF => {}
            Token::DoubleQuotedString(text) => {
                return Err(PlannerError::new(
                    format!("double quotes around {text} are not supported"),
                    span(token.span),
                )
                .hint(format!("accepted: `{text}` for an identifier, '{text}' for a string")));
            }
            // Keep `|` after MATCH_RECOGNIZE, because the pattern parser rejects it with a better error message.
            Token::Pipe if kept.iter().any(|token| is_word(token, "MATCH_RECOGNIZE")) => kept.push(token),
            ref found if let Some(accepted) = foreign(found) => {
                return Err(PlannerError::new(format!("unexpected `{found}`"), span(token.span)).hint(accepted));
            }
            // `>>` closes two types, as in `ROW<a ARRAY<INT>>`; Flink has no shift operators.
            Token::ShiftRight => {
                let middle = Location { line: token.span.start.line, column: token.span.start.column + 1 };
                kept.push(TokenWithSpan { token: Token::Gt, span: TokenSpan::new(token.span.start, middle) });
                kept.push(TokenWithSpan { token: Token::Gt, span: TokenSpan::new(middle, token.span.end) });
            }
            // All other tokens, including `!=` and typos like `ROW<>`, stay unchanged.
            other => kept.push(TokenWithSpan { token: other, span: token.span }),
        }
    }

    hints.place_lookups(&mut kept)?;
    limits::tokens(&kept)?;
    Ok((table_arguments(pattern_clauses(kept)), hints))
}

fn original(source: &SubstitutedSql, at: TokenSpan) -> TokenSpan {
    let place = |location: Location| {
        let (line, column) = source.original(location.line, location.column);
        Location { line, column }
    };
    TokenSpan::new(place(at.start), place(at.end))
}

/// Removes the clauses of MATCH_RECOGNIZE that sqlparser cannot parse: RUNNING and FINAL, which have no effect with one
/// row per match, and `WITHIN INTERVAL …`, which is passed on as an extra first DEFINE entry.
fn pattern_clauses(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    if !tokens.iter().any(|token| is_word(token, "MATCH_RECOGNIZE")) {
        return tokens;
    }

    let mut out: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len() + 4);
    // The tokens of the parenthesized input query before MATCH_RECOGNIZE.
    let mut query: Vec<TokenWithSpan> = Vec::new();

    // The parenthesis nesting depth inside the MATCH_RECOGNIZE clause.
    let mut open = 0;
    let mut i = 0;
    while i < tokens.len() {
        let token = &tokens[i];
        match &token.token {
            Token::LParen if open > 0 || out.last().is_some_and(|last| is_word(last, "MATCH_RECOGNIZE")) => open += 1,
            Token::RParen if open > 0 => open -= 1,
            Token::Word(_) if open == 0 && is_word(token, "MATCH_RECOGNIZE") => {
                if let Some(start) = out.last().filter(|last| last.token == Token::RParen).and_then(|_| opening(&out)) {
                    query = out.split_off(start);
                    out.push(TokenWithSpan { token: Token::make_word(INPUT, None), span: token.span });
                }
            }
            Token::Word(_) if open == 1 && is_word(token, "DEFINE") && !query.is_empty() => {
                out.push(token.clone());
                define(INPUT, std::mem::take(&mut query), token.span, &mut out);
                i += 1;
                continue;
            }
            Token::Word(_) if open > 0 && (is_word(token, "RUNNING") || is_word(token, "FINAL")) => {
                // After a dot or AS, RUNNING or FINAL is a column name, not a keyword.
                let is_name = out.last().is_some_and(|last| last.token == Token::Period || is_word(last, "AS"));
                if !is_name && matches!(tokens.get(i + 1).map(|next| &next.token), Some(Token::Word(_))) {
                    i += 1;
                    continue;
                }
            }
            Token::Word(_) if open == 1 && is_word(token, "WITHIN") => {
                let end = (i..tokens.len()).find(|end| is_word(&tokens[*end], "DEFINE"));
                if let Some(end) = end {
                    out.push(tokens[end].clone());
                    define(WITHIN, tokens[i + 1..end].to_vec(), token.span, &mut out);
                    if !query.is_empty() {
                        define(INPUT, std::mem::take(&mut query), token.span, &mut out);
                    }
                    i = end + 1;
                    continue;
                }
            }
            _ => {}
        }

        out.push(token.clone());
        i += 1;
    }
    out
}

/// Appends the tokens `name AS what,` as an entry of MATCH_RECOGNIZE's DEFINE clause.
fn define(name: &str, what: Vec<TokenWithSpan>, span: TokenSpan, out: &mut Vec<TokenWithSpan>) {
    out.push(TokenWithSpan { token: Token::make_word(name, None), span });
    out.push(TokenWithSpan { token: Token::make_keyword("AS"), span });
    out.extend(what);
    out.push(TokenWithSpan { token: Token::Comma, span });
}

/// The position of the parenthesis that the last token closes.
fn opening(tokens: &[TokenWithSpan]) -> Option<usize> {
    let mut open = 0;
    tokens.iter().rposition(|token| {
        open += match token.token {
            Token::RParen => 1,
            Token::LParen => -1,
            _ => 0,
        };
        open == 0
    })
}

/// Rewrites the arguments of table functions that sqlparser cannot parse: `TABLE t PARTITION BY k` becomes
/// `TABLE_ARGUMENT(t, k)`, and `MODEL m` becomes `m`.
fn table_arguments(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut out: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    // For each open parenthesis: whether it is the argument list of a table function.
    let mut open: Vec<bool> = Vec::new();
    let mut i = 0;

    while i < tokens.len() {
        let token = &tokens[i];
        let starts_argument = open.last() == Some(&true)
            && out.last().is_some_and(|last| matches!(last.token, Token::LParen | Token::Comma | Token::RArrow));
        let next_is_name = matches!(tokens.get(i + 1).map(|t| &t.token), Some(Token::Word(_)));

        match &token.token {
            Token::LParen => {
                // Rewrite the arguments of any function in TABLE(…), even an unknown one, so that the user gets an
                // unknown-function error, not a syntax error.
                let known = out.last().is_some_and(|last| TABLE_FUNCTIONS.iter().any(|name| is_word(last, name)));
                let called = matches!(out.as_slice(), [.., table, paren, TokenWithSpan { token: Token::Word(_), .. }]
                    if is_word(table, "TABLE") && paren.token == Token::LParen);
                open.push(known || called);
            }
            Token::RParen => {
                open.pop();
            }
            Token::Word(_) if starts_argument && next_is_name && is_word(token, "MODEL") => {
                i += 1;
                continue;
            }
            // Drop TABLE before a query in parentheses, which is a valid argument without it.
            Token::Word(_)
                if starts_argument
                    && is_word(token, "TABLE")
                    && tokens.get(i + 1).is_some_and(|next| next.token == Token::LParen) =>
            {
                i += 1;
                continue;
            }
            Token::Word(_) if starts_argument && next_is_name && is_word(token, "TABLE") => {
                i = table_argument(&tokens, i, &mut out);
                continue;
            }
            _ => {}
        }

        out.push(token.clone());
        i += 1;
    }
    out
}

/// Rewrites `TABLE a.b [PARTITION BY k | (k, …)]` starting at token `at`, and returns the index after it.
fn table_argument(tokens: &[TokenWithSpan], at: usize, out: &mut Vec<TokenWithSpan>) -> usize {
    let span = tokens[at].span;
    let put = |out: &mut Vec<TokenWithSpan>, token: Token| out.push(TokenWithSpan { token, span });
    put(out, Token::make_word(TABLE_ARGUMENT, None));
    put(out, Token::LParen);

    let mut i = at + 1;
    out.push(tokens[i].clone());
    i += 1;
    while i + 1 < tokens.len() && tokens[i].token == Token::Period {
        out.extend_from_slice(&tokens[i..i + 2]);
        i += 2;
    }

    if i + 2 < tokens.len() && is_word(&tokens[i], "PARTITION") && is_word(&tokens[i + 1], "BY") {
        put(out, Token::Comma);
        i += 2;
        if tokens[i].token == Token::LParen {
            i += 1;
            while i < tokens.len() && tokens[i].token != Token::RParen {
                out.push(tokens[i].clone());
                i += 1;
            }
            i += 1;
        } else {
            while i < tokens.len() && !matches!(tokens[i].token, Token::Comma | Token::RParen) {
                out.push(tokens[i].clone());
                i += 1;
            }
        }
    }

    put(out, Token::RParen);
    i
}

/// The name of the synthetic DEFINE entry that carries the WITHIN clause of a MATCH_RECOGNIZE through sqlparser.
pub const WITHIN: &str = "__ef_within";

/// The name of the synthetic DEFINE entry that carries a MATCH_RECOGNIZE's input query through sqlparser, and of the
/// placeholder table for that query.
pub const INPUT: &str = "__ef_input";
