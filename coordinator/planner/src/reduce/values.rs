//! Proposes stand-ins for the variables and literals in the queries that a site receives, because other parts of those queries
//! may be the only ones to use them.
//!
//! The options of tables and the settings are left alone, because some have an effect that no plan shows.

use super::options::list_option_ranges;
use super::script::{Edit, Script, Token, TokenKind, parse_setting_key};
use std::collections::BTreeMap;
use std::ops::Range;

/// Shorter values hide nothing.
pub const HIDDEN_CHARS_MIN: usize = 4;

/// The number of stand-ins that are proposed for each value.
pub const STAND_IN_COUNT: usize = 3;

/// The uses of one variable or literal.
pub struct ReplaceableValue {
    /// Distinguishes its stand-ins from those of other values, because the optimizer merges equal expressions.
    number: usize,
    uses: Vec<(Range<usize>, String)>,
}

impl ReplaceableValue {
    /// Later attempts suit more kinds of values, such as hexadecimal keys and times.
    pub fn propose_stand_in(&self, attempt: usize) -> Edit {
        self.uses.iter().map(|(range, value)| (range.clone(), choose_stand_in(value, self.number, attempt))).collect()
    }

    pub fn is_changed_by(&self, attempt: usize) -> bool {
        self.iter_values().all(|value| choose_stand_in(value, self.number, attempt) != value)
    }

    pub fn iter_values(&self) -> impl Iterator<Item = &str> {
        self.uses.iter().map(|(_, value)| value.as_str())
    }
}

fn choose_stand_in(value: &str, number: usize, attempt: usize) -> String {
    let has_letters = value.chars().any(char::is_alphabetic);
    let fill_digits = |digit: char| value.chars().map(|it| if it.is_ascii_digit() { digit } else { it }).collect();

    match attempt {
        _ if value.eq_ignore_ascii_case("TRUE") => "FALSE".into(),
        _ if value.eq_ignore_ascii_case("FALSE") => "TRUE".into(),
        0 if value.parse::<f64>().is_ok() => (number + 2).to_string(),
        0 => format!("withheld{number}"),
        1 if has_letters => "1".repeat(value.chars().count()),
        1 => fill_digits('1'),
        _ if has_letters => "$.withheld".into(),
        _ => "1".into(),
    }
}

/// The tokens outside the options of tables and the settings.
fn list_open_tokens(script: &Script) -> Vec<&Token> {
    let options = list_option_ranges(script);
    let statements = script.list_statements().filter(|tokens| parse_setting_key(tokens).is_none());
    statements.flatten().filter(|token| !options.iter().any(|option| option.contains(&token.range.start))).collect()
}

/// The characters of a string without its quotes, or of a number or a truth value.
fn find_literal_content(token: &Token) -> Option<Range<usize>> {
    let is_number = token.kind == TokenKind::Word && token.value.starts_with(|it: char| it.is_ascii_digit());
    if token.kind == TokenKind::Text {
        Some(token.range.start + 1..token.range.end - 1)
    } else {
        (is_number || token.is_word("TRUE") || token.is_word("FALSE")).then(|| token.range.clone())
    }
}

/// For each variable, the pieces of its value that are in literals. A value may be part of a string, or SQL with several.
pub fn list_variables(script: &Script) -> BTreeMap<&str, ReplaceableValue> {
    let literals: Vec<Range<usize>> = list_open_tokens(script).into_iter().filter_map(find_literal_content).collect();

    let mut variables: BTreeMap<&str, ReplaceableValue> = BTreeMap::new();
    for substitution in &script.substitutions {
        let Range { start, end } = substitution.range;
        let following = &literals[literals.partition_point(|literal| literal.end <= start)..];
        let overlapping = following.iter().take_while(|literal| literal.start < end);
        let mut pieces: Vec<Range<usize>> =
            overlapping.map(|literal| literal.start.max(start)..literal.end.min(end)).collect();
        pieces.retain(|piece| !piece.is_empty());
        if pieces.is_empty() {
            continue;
        }
        // A number with a sign or a fraction has several tokens.
        if script.read_text(start..end).parse::<f64>().is_ok() {
            pieces.clear();
            pieces.push(start..end);
        }

        let number = variables.len();
        let variable = variables.entry(&substitution.name).or_insert(ReplaceableValue { number, uses: Vec::new() });
        variable.uses.extend(pieces.into_iter().map(|piece| (piece.clone(), script.read_text(piece))));
    }
    variables
}

/// The strings and numbers that `shown` lacks. Equal ones stay equal, as SELECT and GROUP BY require.
pub fn list_literals(script: &Script, shown: &str) -> Vec<ReplaceableValue> {
    let tokens = list_open_tokens(script);
    let mut by_value: BTreeMap<&str, Vec<(Range<usize>, String)>> = BTreeMap::new();

    for (index, token) in tokens.iter().enumerate() {
        let is_key = tokens.get(index + 1).is_some_and(|next| next.is_symbol("="))
            && tokens.get(index + 2).is_some_and(|value| value.kind == TokenKind::Text);
        let is_truth_value = token.is_word("TRUE") || token.is_word("FALSE");
        let content = find_literal_content(token).filter(|content| content.len() >= HIDDEN_CHARS_MIN);
        if let Some(content) = content.filter(|_| !is_key && !is_truth_value && !shown.contains(&token.value)) {
            by_value.entry(&token.value).or_default().push((content, token.value.clone()));
        }
    }

    let numbers = script.substitutions.len()..;
    numbers.zip(by_value.into_values()).map(|(number, uses)| ReplaceableValue { number, uses }).collect()
}
