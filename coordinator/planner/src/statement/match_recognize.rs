//! Rewrites the tokens of Flink's MATCH_RECOGNIZE to a form that sqlparser can parse.

use crate::text::token::is_word;
use datafusion_sql::sqlparser::tokenizer::{Span as TokenSpan, Token, TokenWithSpan};

/// The name of the synthetic DEFINE entry that carries the WITHIN clause of a MATCH_RECOGNIZE through sqlparser.
pub const WITHIN: &str = "__ef_within";

/// The name of the synthetic DEFINE entry that carries a MATCH_RECOGNIZE's input query through sqlparser, and of the
/// placeholder table for that query.
pub const INPUT: &str = "__ef_input";

/// Removes the clauses of MATCH_RECOGNIZE that sqlparser cannot parse: RUNNING and FINAL, which have no effect with one
/// row per match, and `WITHIN INTERVAL …`, which is passed on as an extra first DEFINE entry. An input query in
/// parentheses is passed on in the same way:
///
/// ```text
/// (query)    MATCH_RECOGNIZE (… WITHIN i DEFINE A AS …)
/// __ef_input MATCH_RECOGNIZE (… DEFINE __ef_within AS i, __ef_input AS (query), A AS …)
/// ```
pub fn rewrite_match_recognize_clauses(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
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
        let is_in_clause = depth > 0;
        let is_directly_in_clause = depth == 1;
        let follows_keyword = output.last().is_some_and(|last| is_word(last, "MATCH_RECOGNIZE"));

        match &token.token {
            Token::LParen if is_in_clause || follows_keyword => depth += 1,
            Token::RParen if is_in_clause => depth -= 1,
            // Take the input query out of the output, and leave a placeholder table.
            Token::Word(_) if !is_in_clause && is_word(token, "MATCH_RECOGNIZE") => {
                if output.last().is_some_and(|last| last.token == Token::RParen)
                    && let Some(start) = find_opening_parenthesis(&output)
                {
                    input_query = output.split_off(start);
                    output.push(TokenWithSpan { token: Token::make_word(INPUT, None), span: token.span });
                }
            }
            // DEFINE without a WITHIN before it: insert the input query.
            Token::Word(_) if is_directly_in_clause && is_word(token, "DEFINE") && !input_query.is_empty() => {
                output.push(token.clone());
                push_define_entry(INPUT, std::mem::take(&mut input_query), token.span, &mut output);
                index += 1;
                continue;
            }
            Token::Word(_) if is_in_clause && is_running_or_final_keyword(output.last(), &tokens[index..]) => {
                index += 1;
                continue;
            }
            // The interval reaches up to DEFINE. Emit DEFINE first, then the interval and the input query.
            Token::Word(_) if is_directly_in_clause && is_word(token, "WITHIN") => {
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

/// Whether `rest` starts with RUNNING or FINAL as a keyword, which another word follows.
fn is_running_or_final_keyword(previous: Option<&TokenWithSpan>, rest: &[TokenWithSpan]) -> bool {
    // After a dot or AS, a word is a column name.
    if previous.is_some_and(|previous| previous.token == Token::Period || is_word(previous, "AS")) {
        return false;
    }

    let [token, next, ..] = rest else { return false };
    (is_word(token, "RUNNING") || is_word(token, "FINAL")) && matches!(next.token, Token::Word(_))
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
