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
use crate::text::token::{is_word, to_sql_span};
use crate::text::vars::SubstitutedSql;
use datafusion_sql::sqlparser::tokenizer::{
    Location, Span as TokenSpan, Token, TokenWithSpan, Tokenizer, TokenizerError, Whitespace,
};

/// The function that stands for `TABLE t PARTITION BY k` in the syntax tree.
pub const TABLE_ARGUMENT: &str = "TABLE_ARGUMENT";

/// Operators of other dialects, which sqlparser accepts, and their equivalents in Flink.
fn hint_for_foreign_operator(token: &Token) -> Option<&'static str> {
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

fn to_original_span(source: &SubstitutedSql, span: TokenSpan) -> TokenSpan {
    TokenSpan::new(to_original_location(source, span.start), to_original_location(source, span.end))
}

fn to_original_location(source: &SubstitutedSql, location: Location) -> Location {
    let (line, column) = source.original_position(location.line, location.column);
    Location { line, column }
}

/// Removes the clauses of MATCH_RECOGNIZE that sqlparser cannot parse: RUNNING and FINAL, which have no effect with one
/// row per match, and `WITHIN INTERVAL …`, which is passed on as an extra first DEFINE entry. An input query in
/// parentheses is passed on in the same way:
///
/// ```text
/// (query)    MATCH_RECOGNIZE (… WITHIN i DEFINE A AS …)
/// __ef_input MATCH_RECOGNIZE (… DEFINE __ef_within AS i, __ef_input AS (query), A AS …)
/// ```
fn rewrite_match_recognize_clauses(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    if !tokens.iter().any(|token| is_word(token, "MATCH_RECOGNIZE")) {
        return tokens;
    }

    let mut output: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len() + 4);
    // The tokens of the parenthesized input query before MATCH_RECOGNIZE.
    let mut input_query: Vec<TokenWithSpan> = Vec::new();

    // The parenthesis nesting depth inside the MATCH_RECOGNIZE clause.
    let mut depth = 0;
    let mut index = 0;
    while index < tokens.len() {
        let token = &tokens[index];
        match &token.token {
            Token::LParen if depth > 0 || output.last().is_some_and(|last| is_word(last, "MATCH_RECOGNIZE")) => {
                depth += 1
            }
            Token::RParen if depth > 0 => depth -= 1,
            // Take the input query out of the output, and leave a placeholder table.
            Token::Word(_) if depth == 0 && is_word(token, "MATCH_RECOGNIZE") => {
                if output.last().is_some_and(|last| last.token == Token::RParen)
                    && let Some(start) = find_opening_parenthesis(&output)
                {
                    input_query = output.split_off(start);
                    output.push(TokenWithSpan { token: Token::make_word(INPUT, None), span: token.span });
                }
            }
            // DEFINE without a WITHIN before it: insert the input query.
            Token::Word(_) if depth == 1 && is_word(token, "DEFINE") && !input_query.is_empty() => {
                output.push(token.clone());
                push_define_entry(INPUT, std::mem::take(&mut input_query), token.span, &mut output);
                index += 1;
                continue;
            }
            Token::Word(_) if depth > 0 && (is_word(token, "RUNNING") || is_word(token, "FINAL")) => {
                // After a dot or AS, RUNNING or FINAL is a column name, not a keyword.
                let is_name = output.last().is_some_and(|last| last.token == Token::Period || is_word(last, "AS"));
                if !is_name && matches!(tokens.get(index + 1).map(|next| &next.token), Some(Token::Word(_))) {
                    index += 1;
                    continue;
                }
            }
            // The interval reaches up to DEFINE. Emit DEFINE first, then the interval and the input query.
            Token::Word(_) if depth == 1 && is_word(token, "WITHIN") => {
                let define_index = (index..tokens.len()).find(|define_index| is_word(&tokens[*define_index], "DEFINE"));
                if let Some(define_index) = define_index {
                    output.push(tokens[define_index].clone());
                    push_define_entry(WITHIN, tokens[index + 1..define_index].to_vec(), token.span, &mut output);
                    if !input_query.is_empty() {
                        push_define_entry(INPUT, std::mem::take(&mut input_query), token.span, &mut output);
                    }
                    index = define_index + 1;
                    continue;
                }
            }
            _ => {}
        }

        output.push(token.clone());
        index += 1;
    }
    output
}

/// Appends the tokens `name AS definition,` as an entry of MATCH_RECOGNIZE's DEFINE clause.
fn push_define_entry(name: &str, definition: Vec<TokenWithSpan>, span: TokenSpan, output: &mut Vec<TokenWithSpan>) {
    output.push(TokenWithSpan { token: Token::make_word(name, None), span });
    output.push(TokenWithSpan { token: Token::make_keyword("AS"), span });
    output.extend(definition);
    output.push(TokenWithSpan { token: Token::Comma, span });
}

/// The position of the parenthesis that the last token closes.
fn find_opening_parenthesis(tokens: &[TokenWithSpan]) -> Option<usize> {
    let mut depth = 0;
    tokens.iter().rposition(|token| {
        depth += match token.token {
            Token::RParen => 1,
            Token::LParen => -1,
            _ => 0,
        };
        depth == 0
    })
}

/// Rewrites the arguments of table functions that sqlparser cannot parse: `TABLE t PARTITION BY k` becomes
/// `TABLE_ARGUMENT(t, k)`, and `MODEL m` becomes `m`.
fn rewrite_table_function_arguments(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut output: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    // For each open parenthesis: whether it is the argument list of a table function.
    let mut open_parentheses: Vec<bool> = Vec::new();
    let mut index = 0;

    while index < tokens.len() {
        let token = &tokens[index];
        let starts_argument = open_parentheses.last() == Some(&true)
            && output.last().is_some_and(|last| matches!(last.token, Token::LParen | Token::Comma | Token::RArrow));
        let next_is_name = matches!(tokens.get(index + 1).map(|next| &next.token), Some(Token::Word(_)));

        match &token.token {
            Token::LParen => {
                // Rewrite the arguments of any function in TABLE(…), even an unknown one, so that the user gets an
                // unknown-function error, not a syntax error.
                let is_known_function =
                    output.last().is_some_and(|last| TABLE_FUNCTIONS.iter().any(|name| is_word(last, name)));
                let is_inside_table_call = ends_with_table_call_name(&output);
                open_parentheses.push(is_known_function || is_inside_table_call);
            }
            Token::RParen => {
                open_parentheses.pop();
            }
            Token::Word(_) if starts_argument && next_is_name && is_word(token, "MODEL") => {
                index += 1;
                continue;
            }
            // Drop TABLE before a query in parentheses, which is a valid argument without it.
            Token::Word(_)
                if starts_argument
                    && is_word(token, "TABLE")
                    && tokens.get(index + 1).is_some_and(|next| next.token == Token::LParen) =>
            {
                index += 1;
                continue;
            }
            Token::Word(_) if starts_argument && next_is_name && is_word(token, "TABLE") => {
                index = rewrite_table_argument(&tokens, index, &mut output);
                continue;
            }
            _ => {}
        }

        output.push(token.clone());
        index += 1;
    }
    output
}

/// Whether the last tokens are `TABLE(name`.
fn ends_with_table_call_name(tokens: &[TokenWithSpan]) -> bool {
    let [.., table, parenthesis, name] = tokens else { return false };
    is_word(table, "TABLE") && parenthesis.token == Token::LParen && matches!(name.token, Token::Word(_))
}

/// Rewrites `TABLE a.b [PARTITION BY k | (k, …)]` from the token at `start`, and returns the index after it.
fn rewrite_table_argument(tokens: &[TokenWithSpan], start: usize, output: &mut Vec<TokenWithSpan>) -> usize {
    let span = tokens[start].span;
    output.push(TokenWithSpan { token: Token::make_word(TABLE_ARGUMENT, None), span });
    output.push(TokenWithSpan { token: Token::LParen, span });

    // Copy the table's name: its first word, and then each `.word`.
    let mut index = start + 1;
    output.push(tokens[index].clone());
    index += 1;
    while index + 1 < tokens.len() && tokens[index].token == Token::Period {
        output.extend_from_slice(&tokens[index..index + 2]);
        index += 2;
    }

    // Copy the partition keys as further arguments, without their parentheses.
    if index + 2 < tokens.len() && is_word(&tokens[index], "PARTITION") && is_word(&tokens[index + 1], "BY") {
        output.push(TokenWithSpan { token: Token::Comma, span });
        index += 2;
        if tokens[index].token == Token::LParen {
            index += 1;
            while index < tokens.len() && tokens[index].token != Token::RParen {
                output.push(tokens[index].clone());
                index += 1;
            }
            index += 1;
        } else {
            while index < tokens.len() && !matches!(tokens[index].token, Token::Comma | Token::RParen) {
                output.push(tokens[index].clone());
                index += 1;
            }
        }
    }

    output.push(TokenWithSpan { token: Token::RParen, span });
    index
}

/// The name of the synthetic DEFINE entry that carries the WITHIN clause of a MATCH_RECOGNIZE through sqlparser.
pub const WITHIN: &str = "__ef_within";

/// The name of the synthetic DEFINE entry that carries a MATCH_RECOGNIZE's input query through sqlparser, and of the
/// placeholder table for that query.
pub const INPUT: &str = "__ef_input";
