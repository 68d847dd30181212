//! Proposes to remove the comments and statements that a site's parts do not need.
//!
//! The proposals go by the names that a statement mentions, so they may keep a statement without need.

use super::script::{Edit, Script, Token, TokenKind, parse_setting_key};
use crate::text::name::strip_options_hint;
use ef_proto::plan::Plan;
use std::collections::BTreeSet;
use std::ops::Range;

/// The prefix of the settings of the object store for checkpoints.
pub const STORE_SETTINGS: &str = "state.store.";

struct Statement<'a> {
    tokens: &'a [Token],
    /// The table, view, model or function that it creates or drops, in lower case.
    declared: Option<String>,
    is_view: bool,
    /// Whether it writes a table.
    is_query: bool,
    /// Its words and strings, in lower case. An option may name another table.
    mentions: BTreeSet<String>,
}

impl<'a> Statement<'a> {
    fn new(tokens: &'a [Token]) -> Statement<'a> {
        let starts_with = |words: &[&str]| words.iter().any(|word| tokens[0].is_word(word));
        let names_object =
            |token: &Token| ["TABLE", "VIEW", "MODEL", "FUNCTION"].iter().any(|word| token.is_word(word));
        let object = tokens.iter().position(names_object).filter(|_| starts_with(&["CREATE", "DROP"]));

        let is_table_with_query = object.is_some_and(|index| tokens[index].is_word("TABLE")) && has_outer_as(tokens);
        let is_control = starts_with(&["SET", "RESET", "BEGIN", "END", "SHOW", "DESCRIBE", "DESC"]);
        let mentions = tokens.iter().filter(|token| token.kind != TokenKind::Symbol);

        Statement {
            tokens,
            declared: object.and_then(|index| parse_declared_name(&tokens[index + 1..])),
            is_view: object.is_some_and(|index| tokens[index].is_word("VIEW")),
            is_query: is_table_with_query || (object.is_none() && !is_control),
            mentions: mentions.map(|token| token.value.to_lowercase()).collect(),
        }
    }

    fn range(&self) -> Range<usize> {
        self.tokens[0].range.start..self.tokens[self.tokens.len() - 1].range.end
    }

    fn remove(&self) -> Edit {
        vec![(self.range(), String::new())]
    }
}

/// Whether a statement has the word AS outside all parentheses.
fn has_outer_as(tokens: &[Token]) -> bool {
    let mut depth = 0;
    tokens.iter().any(|token| {
        depth += i32::from(token.is_symbol("(")) - i32::from(token.is_symbol(")"));
        depth == 0 && token.is_word("AS")
    })
}

/// The last part of the name at the start of `tokens`, after any IF NOT EXISTS.
fn parse_declared_name(mut tokens: &[Token]) -> Option<String> {
    if tokens.first()?.is_word("IF") {
        tokens = &tokens[tokens.iter().position(|token| token.is_word("EXISTS"))? + 1..];
    }
    while tokens.get(1).is_some_and(|token| token.is_symbol(".")) {
        tokens = &tokens[2..];
    }
    tokens.first().map(|name| name.value.to_lowercase())
}

/// A statement comes after those that may refer to it, so that each edit is valid once those before it are applied.
pub fn propose_removals(script: &Script, used_tables: &BTreeSet<String>, plans: &[Plan]) -> Vec<Edit> {
    let statements: Vec<Statement> = script.list_statements().map(Statement::new).collect();

    // A query has operators in a part only if it reads or writes one of the part's tables, possibly through views.
    let mut needed_names: BTreeSet<String> =
        used_tables.iter().map(|table| strip_options_hint(table).unwrap_or(table).to_lowercase()).collect();
    let mut local_names = needed_names.clone();
    for view in statements.iter().filter(|statement| statement.is_view) {
        if !view.mentions.is_disjoint(&local_names) {
            local_names.extend(view.declared.clone());
        }
    }

    let mut is_needed: Vec<bool> = statements
        .iter()
        .map(|statement| statement.is_query && !statement.mentions.is_disjoint(&local_names))
        .collect();
    // An option may name a table that is declared later, so repeat until nothing is added.
    let mut name_count = usize::MAX;
    while name_count != needed_names.len() {
        name_count = needed_names.len();
        for (statement, is_needed) in statements.iter().zip(&mut is_needed).rev() {
            *is_needed |= statement.declared.as_ref().is_some_and(|name| needed_names.contains(name));
            if *is_needed {
                needed_names.extend(statement.mentions.iter().cloned());
            }
        }
    }

    let has_own_store = script.has_own_checkpoint_store();
    let is_removable = |statement: &Statement| match parse_setting_key(statement.tokens) {
        Some(key) if has_own_store && key.starts_with(STORE_SETTINGS) => true,
        Some(key) => !plans.iter().any(|plan| plan.config.contains_key(&key)),
        None => !["RESET", "BEGIN", "END"].iter().any(|word| statement.tokens[0].is_word(word)),
    };
    let unneeded =
        statements.iter().zip(is_needed).rev().filter(|(statement, is_needed)| !is_needed && is_removable(statement));

    let comments: Edit = script.comments.iter().map(|range| (range.clone(), String::new())).collect();
    [comments].into_iter().chain(unneeded.map(|(statement, _)| statement.remove())).collect()
}
