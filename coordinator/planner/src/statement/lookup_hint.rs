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

const RETRY_KEYS: [&str; 4] = ["retry-predicate", "retry-strategy", "fixed-delay", "max-attempts"];
const SYSTEM_TIME_WORDS: [&str; 4] = ["FOR", "SYSTEM_TIME", "AS", "OF"];

/// What a key of the hint does.
enum KeyEffect {
    NamesTable,
    SetsTableOption(&'static str),
    /// Nothing, but its value must be one of these.
    OnlyAccepts(&'static [&'static str]),
}

fn find_key_effect(key: &str) -> Option<KeyEffect> {
    Some(match key {
        "table" => KeyEffect::NamesTable,
        // Lookups are always asynchronous, and rows keep their order.
        "async" => KeyEffect::OnlyAccepts(&["true", "false"]),
        "output-mode" => KeyEffect::OnlyAccepts(&["ordered", "allow_unordered"]),
        "capacity" => KeyEffect::SetsTableOption("lookup.async.buffer-capacity"),
        "timeout" => KeyEffect::SetsTableOption("lookup.async.timeout"),
        "retry-predicate" => KeyEffect::OnlyAccepts(&["lookup_miss"]),
        "retry-strategy" => KeyEffect::OnlyAccepts(&["fixed_delay"]),
        "fixed-delay" => KeyEffect::SetsTableOption("lookup.missing.retry-delay"),
        "max-attempts" => KeyEffect::SetsTableOption("lookup.missing.max-retries"),
        _ => return None,
    })
}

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
        let has_any_retry_key = RETRY_KEYS.iter().any(|key| options.values.contains_key(*key));
        let has_all_retry_keys = RETRY_KEYS.iter().all(|key| options.values.contains_key(*key));

        let mut table = None;
        let mut values = BTreeMap::new();
        for (key, value) in options.values {
            match find_key_effect(&key) {
                Some(KeyEffect::NamesTable) => table = Some(value),
                Some(KeyEffect::SetsTableOption(option)) => {
                    values.insert(option.to_string(), value);
                }
                Some(KeyEffect::OnlyAccepts(allowed)) if allowed.contains(&value.to_ascii_lowercase().as_str()) => {}
                Some(KeyEffect::OnlyAccepts(_)) => return reject(format!("'{key}' = '{value}' is not a known value")),
                None => return reject(format!("'{key}' is not a known option")),
            }
        }

        let Some(table) = table else { return reject("'table' is missing".into()) };
        if has_any_retry_key && !has_all_retry_keys {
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
                    let time_index = index + 1 + SYSTEM_TIME_WORDS.len();
                    let alias = find_table_alias(&tokens[time_index..]);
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
    SYSTEM_TIME_WORDS.iter().enumerate().all(|(i, word)| tokens.get(i).is_some_and(|token| is_word(token, word)))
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
