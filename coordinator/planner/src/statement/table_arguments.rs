//! Rewrites the tokens of a table function's TABLE and MODEL arguments to ordinary expressions.

use super::table_functions::TABLE_FUNCTIONS;
use crate::text::token::is_word;
use datafusion_sql::sqlparser::tokenizer::{Token, TokenWithSpan};

/// The function that stands for `TABLE t PARTITION BY k` in the syntax tree.
pub const TABLE_ARGUMENT: &str = "TABLE_ARGUMENT";

/// Rewrites the arguments of table functions that sqlparser cannot parse: `TABLE t PARTITION BY k` becomes
/// `TABLE_ARGUMENT(t, k)`, and `MODEL m` becomes `m`.
pub fn rewrite_table_function_arguments(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let mut output: Vec<TokenWithSpan> = Vec::with_capacity(tokens.len());
    // For each open parenthesis: whether it is the argument list of a table function.
    let mut open_parentheses: Vec<bool> = Vec::new();
    let mut index = 0;

    while index < tokens.len() {
        let token = &tokens[index];
        let is_in_table_function = open_parentheses.last() == Some(&true);
        let starts_argument = is_in_table_function
            && output.last().is_some_and(|last| matches!(last.token, Token::LParen | Token::Comma | Token::RArrow));
        let next = tokens.get(index + 1).map(|next| &next.token);
        let next_is_name = matches!(next, Some(Token::Word(_)));
        let next_is_subquery = matches!(next, Some(Token::LParen));

        match &token.token {
            Token::LParen => open_parentheses.push(ends_with_table_function_name(&output)),
            Token::RParen => {
                open_parentheses.pop();
            }
            Token::Word(_) if starts_argument && next_is_name && is_word(token, "MODEL") => {
                index += 1;
                continue;
            }
            // Drop TABLE before a query in parentheses, which is a valid argument without it.
            Token::Word(_) if starts_argument && next_is_subquery && is_word(token, "TABLE") => {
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

fn ends_with_table_function_name(tokens: &[TokenWithSpan]) -> bool {
    if tokens.last().is_some_and(|last| TABLE_FUNCTIONS.iter().any(|name| is_word(last, name))) {
        return true;
    }

    // Any name after `TABLE(` counts too, so that the user gets an unknown-function error, not a syntax error.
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
    while let [period, word, ..] = &tokens[index..]
        && period.token == Token::Period
    {
        output.push(period.clone());
        output.push(word.clone());
        index += 2;
    }

    // Copy the partition keys as further arguments, without their parentheses.
    if let [partition, by, _first_key, ..] = &tokens[index..]
        && is_word(partition, "PARTITION")
        && is_word(by, "BY")
    {
        output.push(TokenWithSpan { token: Token::Comma, span });
        index = copy_partition_keys(tokens, index + 2, output);
    }

    output.push(TokenWithSpan { token: Token::RParen, span });
    index
}

/// Copies `k` or the contents of `(k, …)` from the token at `index`, and returns the index after it.
fn copy_partition_keys(tokens: &[TokenWithSpan], mut index: usize, output: &mut Vec<TokenWithSpan>) -> usize {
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
    index
}
