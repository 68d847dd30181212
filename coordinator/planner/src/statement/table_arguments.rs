//! Rewrites the tokens of a table function's TABLE and MODEL arguments to ordinary expressions.

use super::table_functions::TABLE_FUNCTIONS;
use crate::text::token::{is_any_word, is_word};
use datafusion_sql::sqlparser::tokenizer::{Span, Token, TokenWithSpan};

/// The function that stands for `TABLE t PARTITION BY k` in the syntax tree.
pub const TABLE_ARGUMENT: &str = "TABLE_ARGUMENT";

/// What an open parenthesis encloses.
#[derive(PartialEq)]
enum Parenthesis {
    TableFunction,
    /// The arguments of a call that may be in FROM, and so may call a process table function.
    OtherCall,
    /// An argument of either, such as a subquery, with its position in the output.
    Argument {
        start: usize,
    },
    Other,
}

impl Parenthesis {
    fn classify(preceding: &[TokenWithSpan], starts_argument: bool) -> Parenthesis {
        if starts_argument {
            return Parenthesis::Argument { start: preceding.len() };
        }
        if ends_with_table_function_name(preceding) {
            return Parenthesis::TableFunction;
        }

        let [.., before, name] = preceding else { return Parenthesis::Other };
        let may_start_table = before.token == Token::Comma || is_any_word(before, &["FROM", "JOIN"]);
        let is_function_name = matches!(name.token, Token::Word(_)) && !is_any_word(name, &["ROW", "TABLE", "LATERAL"]);
        if may_start_table && is_function_name { Parenthesis::OtherCall } else { Parenthesis::Other }
    }
}

/// Rewrites the arguments of table functions that sqlparser cannot parse: `TABLE t PARTITION BY k` becomes
/// `TABLE_ARGUMENT(t, k)`, and `MODEL m` becomes `m`.
pub fn rewrite_table_function_arguments(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut output: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    let mut open_parentheses: Vec<Parenthesis> = Vec::new();
    let mut index = 0;

    while index < tokens.len() {
        let token = &tokens[index];
        let is_in_table_function = open_parentheses.last() == Some(&Parenthesis::TableFunction);
        let starts_argument = (is_in_table_function || open_parentheses.last() == Some(&Parenthesis::OtherCall))
            && output.last().is_some_and(|last| matches!(last.token, Token::LParen | Token::Comma | Token::RArrow));
        let next = tokens.get(index + 1).map(|next| &next.token);
        let next_is_name = matches!(next, Some(Token::Word(_)));
        let next_is_subquery = matches!(next, Some(Token::LParen));

        match &token.token {
            Token::LParen => open_parentheses.push(Parenthesis::classify(&output, starts_argument)),
            Token::RParen => {
                if let Some(Parenthesis::Argument { start }) = open_parentheses.pop()
                    && starts_clause(&tokens, index + 1, "PARTITION")
                {
                    output.splice(start..start, open_table_argument(token.span));
                    output.push(token.clone());
                    index = close_table_argument(&tokens, index + 1, token.span, &mut output);
                    continue;
                }
            }
            Token::Word(_) if is_in_table_function && starts_argument && next_is_name && is_word(token, "MODEL") => {
                index += 1;
                continue;
            }
            // Drop TABLE before a query in parentheses, which is a valid argument without it.
            Token::Word(_) if starts_argument && next_is_subquery && is_word(token, "TABLE") => {
                index += 1;
                continue;
            }
            Token::Word(_)
                if starts_argument
                    && next_is_name
                    && is_word(token, "TABLE")
                    && (is_in_table_function || tokens.get(index + 2).is_some_and(may_follow_table_name)) =>
            {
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

/// Distinguishes `f(TABLE t)` from a call with a column named `table`, such as `CAST(table AS INT)`.
fn may_follow_table_name(token: &TokenWithSpan) -> bool {
    matches!(token.token, Token::Comma | Token::RParen | Token::Period) || is_any_word(token, &["PARTITION", "ORDER"])
}

fn ends_with_table_function_name(tokens: &[TokenWithSpan]) -> bool {
    if tokens.last().is_some_and(|last| TABLE_FUNCTIONS.iter().any(|name| is_word(last, name))) {
        return true;
    }

    // Any name after `TABLE(` counts too, so that the user gets an unknown-function error, not a syntax error.
    let [.., table, parenthesis, name] = tokens else { return false };
    is_word(table, "TABLE") && parenthesis.token == Token::LParen && matches!(name.token, Token::Word(_))
}

/// Rewrites `TABLE a.b [PARTITION BY k | (k, …)] [ORDER BY …]` from the token at `start`, and returns the index after it.
fn rewrite_table_argument(tokens: &[TokenWithSpan], start: usize, output: &mut Vec<TokenWithSpan>) -> usize {
    let span = tokens[start].span;
    output.extend(open_table_argument(span));

    // Copy the table's name: its first word, and then each `.word`.
    let mut index = start + 1;
    output.push(tokens[index].clone());
    index += 1;
    while let [period, word, ..] = &tokens[index..]
        && period.token == Token::Period
    {
        output.push(period.clone());
        output.push(word.clone());
        index += 2;
    }

    close_table_argument(tokens, index, span, output)
}

fn open_table_argument(span: Span) -> [TokenWithSpan; 2] {
    [Token::make_word(TABLE_ARGUMENT, None), Token::LParen].map(|token| TokenWithSpan { token, span })
}

fn starts_clause(tokens: &[TokenWithSpan], index: usize, keyword: &str) -> bool {
    matches!(tokens.get(index..), Some([first, by, _, ..]) if is_word(first, keyword) && is_word(by, "BY"))
}

/// Copies the partition keys as further arguments, and ORDER BY as the call's clause. Returns the index after them.
fn close_table_argument(
    tokens: &[TokenWithSpan],
    mut index: usize,
    span: Span,
    output: &mut Vec<TokenWithSpan>,
) -> usize {
    if starts_clause(tokens, index, "PARTITION") {
        output.push(TokenWithSpan { token: Token::Comma, span });
        index = copy_column_list(tokens, index + 2, output);
    }
    if starts_clause(tokens, index, "ORDER") {
        output.extend_from_slice(&tokens[index..index + 2]);
        index = copy_column_list(tokens, index + 2, output);
    }

    output.push(TokenWithSpan { token: Token::RParen, span });
    index
}

/// Copies `k` or the contents of `(k, …)` from the token at `index`, and returns the index after it.
fn copy_column_list(tokens: &[TokenWithSpan], mut index: usize, output: &mut Vec<TokenWithSpan>) -> usize {
    if tokens[index].token == Token::LParen {
        index += 1;
        while index < tokens.len() && tokens[index].token != Token::RParen {
            output.push(tokens[index].clone());
            index += 1;
        }
        index += 1;
    } else {
        while index < tokens.len()
            && !matches!(tokens[index].token, Token::Comma | Token::RParen)
            && !starts_clause(tokens, index, "ORDER")
        {
            output.push(tokens[index].clone());
            index += 1;
        }
    }
    index
}
