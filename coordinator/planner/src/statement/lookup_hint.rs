//! `SELECT /*+ LOOKUP('table' = 'd', …) */ … JOIN d FOR SYSTEM_TIME AS OF o.proc_time …`: options for the lookups of
//! one join. They correspond to options of the table, so the hint becomes an OPTIONS hint after the table's name.

use super::common_parsers::WithOptions;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::name::strip_options_hint;
use crate::text::token::{is_any_word, is_word};
use datafusion_sql::sqlparser::tokenizer::{Location, Token, TokenWithSpan};
use std::collections::BTreeMap;

pub const LOOKUP: &str = "LOOKUP";

const ACCEPTED: &str = "accepted: SELECT /*+ LOOKUP('table' = 't', 'capacity' = '100', 'timeout' = '10 s', \
                        'retry-predicate' = 'lookup_miss', 'retry-strategy' = 'fixed_delay', 'fixed-delay' = '1 s', \
                        'max-attempts' = '3') */";

/// A parsed `LOOKUP(…)` hint, which sets options for one lookup join.
#[derive(Debug)]
pub struct LookupHint {
    /// The position of the SELECT keyword that the hint follows.
    select: Location,
    /// The name or the alias of the table.
    table: String,
    /// The table options that the hint sets.
    values: BTreeMap<String, String>,
    span: SqlSpan,
}

impl LookupHint {
    pub fn parse(options: WithOptions, select: Location, span: SqlSpan) -> Result<LookupHint, PlannerError> {
        let reject =
            |problem: String| Err(PlannerError::new(format!("the hint LOOKUP: {problem}"), span).hint(ACCEPTED));
        let mut table = None;
        let mut values = BTreeMap::new();
        let mut retry_option_count = 0;

        for (key, value) in options.values {
            // A key either sets an option of the table, or is only checked against its allowed values.
            let (table_option, allowed_values) = match key.as_str() {
                "table" => {
                    table = Some(value);
                    continue;
                }
                // Accept and ignore "async": lookups are always asynchronous, and rows keep their order.
                "async" => (None, Some(&["true", "false"][..])),
                "output-mode" => (None, Some(&["ordered", "allow_unordered"][..])),
                "capacity" => (Some("lookup.async.buffer-capacity"), None),
                "timeout" => (Some("lookup.async.timeout"), None),
                "retry-predicate" => (None, Some(&["lookup_miss"][..])),
                "retry-strategy" => (None, Some(&["fixed_delay"][..])),
                "fixed-delay" => (Some("lookup.missing.retry-delay"), None),
                "max-attempts" => (Some("lookup.missing.max-retries"), None),
                _ => return reject(format!("'{key}' is not a known option")),
            };

            if allowed_values
                .is_some_and(|allowed_values| !allowed_values.contains(&value.to_ascii_lowercase().as_str()))
            {
                return reject(format!("'{key}' = '{value}' is not a known value"));
            }

            retry_option_count += usize::from(matches!(
                key.as_str(),
                "retry-predicate" | "retry-strategy" | "fixed-delay" | "max-attempts"
            ));
            values.extend(table_option.map(|table_option| (table_option.to_string(), value)));
        }

        let Some(table) = table else { return reject("'table' is missing".into()) };
        let has_all_or_no_retry_options = matches!(retry_option_count, 0 | 4);
        if !has_all_or_no_retry_options {
            return reject(
                "'retry-predicate', 'retry-strategy', 'fixed-delay' and 'max-attempts' must be given together".into(),
            );
        }
        Ok(LookupHint { select, table, values, span })
    }

    /// Finds the hinted table. Returns the index of its name among the tokens, and the options to apply.
    pub fn find_hinted_table(self, tokens: &[TokenWithSpan]) -> Result<(usize, WithOptions), PlannerError> {
        let select = tokens.iter().position(|token| token.span.start == self.select).unwrap_or(0);
        let mut depth = 0;
        let mut lookup_tables = Vec::new();
        // Scan to the end of the hint's SELECT, and skip whatever is in parentheses, such as subqueries.
        for (index, token) in tokens.iter().enumerate().skip(select + 1) {
            match &token.token {
                Token::LParen => depth += 1,
                Token::RParen if depth == 0 => break,
                Token::RParen => depth -= 1,
                Token::SemiColon => break,
                _ if depth > 0 => {}
                _ if is_any_word(token, &["UNION", "EXCEPT", "INTERSECT"]) => break,
                Token::Word(name) if starts_with_system_time_clause(&tokens[index + 1..]) => {
                    let name = strip_options_hint(&name.value).unwrap_or(&name.value);
                    // Skip the name and the four words of FOR SYSTEM_TIME AS OF.
                    let alias = find_table_alias(&tokens[index + 5..]);
                    if name == self.table || alias == Some(self.table.as_str()) {
                        let key_spans = self.values.keys().map(|key| (key.clone(), self.span)).collect();
                        return Ok((index, WithOptions { values: self.values, key_spans }));
                    }
                    lookup_tables.push(format!("'{}'", alias.unwrap_or(name)));
                }
                _ => {}
            }
        }

        let error = PlannerError::new(
            format!("the hint LOOKUP: the query has no lookup join with `{}`", self.table),
            self.span,
        );
        Err(if lookup_tables.is_empty() {
            error.hint("accepted: the name of the lookup table t in JOIN t FOR SYSTEM_TIME AS OF o.proc_time")
        } else {
            error.hint(format!("accepted: {}", lookup_tables.join(", ")))
        })
    }
}

fn starts_with_system_time_clause(tokens: &[TokenWithSpan]) -> bool {
    ["FOR", "SYSTEM_TIME", "AS", "OF"]
        .iter()
        .enumerate()
        .all(|(i, word)| tokens.get(i).is_some_and(|token| is_word(token, word)))
}

/// The table alias that follows the time in `FOR SYSTEM_TIME AS OF o.proc_time AS d`. `tokens` begin at the time.
fn find_table_alias(tokens: &[TokenWithSpan]) -> Option<&str> {
    // Skip the time column: its first name, and then each `.name`.
    let mut index = 1;
    while tokens.get(index)?.token == Token::Period {
        index += 2;
    }
    index += usize::from(is_word(tokens.get(index)?, "AS"));
    match &tokens.get(index)?.token {
        Token::Word(name) if !is_word(&tokens[index], "ON") => Some(&name.value),
        _ => None,
    }
}

/// The error for a hint that does not follow a SELECT.
pub fn misplaced_hint_error(span: SqlSpan) -> PlannerError {
    PlannerError::new("the hint LOOKUP does not follow a SELECT; put it directly after that keyword", span)
        .hint(ACCEPTED)
}
