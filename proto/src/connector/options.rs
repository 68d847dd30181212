//! A table's options, which parsers consume one by one. Every requested key is recorded, so that a leftover key can be
//! reported as unknown, with similar names as suggestions.

use crate::error::Error;
use crate::secret::{SecretTemplate, TemplatePiece, pieces};
use std::collections::{BTreeMap, BTreeSet};

/// An invalid, missing or unknown table option.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct OptionError {
    /// The option's key, for the caller to point at in the SQL text.
    pub key: String,
    pub message: String,
    /// Values that the option accepts, or examples of them. Empty unless the error is an unaccepted value.
    pub accepted: Vec<String>,
}

impl OptionError {
    pub fn new(key: impl Into<String>, message: String) -> OptionError {
        OptionError { key: key.into(), message, accepted: Vec::new() }
    }
}

impl From<OptionError> for Error {
    fn from(error: OptionError) -> Error {
        Error::invalid(error.message)
    }
}

/// A table's unparsed options, and the keys that parsers have requested.
#[derive(Clone, Debug)]
pub struct TableOptions {
    table: String,
    left: BTreeMap<String, String>,
    asked: BTreeSet<String>,
    /// Options consumed as templates (strings with `${secret:…}` references). The connector resolves their secrets
    /// itself, each time it connects.
    templates: BTreeSet<String>,
}

impl TableOptions {
    pub fn new(table: &str, map: BTreeMap<String, String>) -> TableOptions {
        TableOptions { table: table.to_owned(), left: map, asked: BTreeSet::new(), templates: BTreeSet::new() }
    }

    pub fn table(&self) -> &str {
        &self.table
    }

    /// Returns an option's raw value without consuming it.
    pub fn peek(&self, key: &str) -> Option<&str> {
        self.left.get(key).map(String::as_str)
    }

    pub fn take(&mut self, key: &str) -> Option<String> {
        self.asked.insert(key.to_owned());
        self.left.remove(key)
    }

    /// Names of options that a parser has asked for, whether the table has them or not.
    pub fn asked(&self) -> impl Iterator<Item = &str> {
        self.asked.iter().map(String::as_str)
    }

    /// Consumes a required option. `expected` describes the accepted values, for the error.
    pub fn require(&mut self, key: &str, expected: &str) -> Result<String, OptionError> {
        match self.take(key) {
            Some(value) => Ok(value),
            None => Err(self.error(key, format!("option '{key}' is missing, expected {expected}"))),
        }
    }

    /// Consumes an option and parses it with `parse`. `expected` describes the accepted values, for the error.
    pub fn parsed<T>(
        &mut self,
        key: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, OptionError> {
        match self.take(key) {
            None => Ok(None),
            Some(text) => match parse(&text) {
                Some(value) => Ok(Some(value)),
                None => Err(self.unaccepted(key, &text, expected)),
            },
        }
    }

    /// Consumes an option whose value may contain `${secret:…}` references.
    pub fn template(&mut self, key: &str) -> Result<Option<SecretTemplate>, OptionError> {
        let Some(text) = self.take(key) else { return Ok(None) };
        self.templates.insert(key.to_owned());
        let parsed = SecretTemplate::parse(&text);
        parsed.map(Some).map_err(|error| self.error(key, format!("option '{key}': {error}")))
    }

    /// Consumes a password or similar, which must be a reference to a secret. Errors never echo the value.
    pub fn secret(&mut self, key: &str) -> Result<Option<SecretTemplate>, OptionError> {
        match self.template(key)? {
            Some(template) if !template.is_reference() => {
                let what = format!("option '{key}': found a secret in plain text, expected '${{secret:name}}'");
                Err(self.error(key, what))
            }
            found => Ok(found),
        }
    }

    /// Consumes every option whose key begins with `prefix`, allowing `${secret:…}` references in the values. The
    /// returned keys have no prefix.
    pub fn with_prefix(&mut self, prefix: &str) -> Vec<(String, String)> {
        let keys: Vec<String> = self.left.keys().filter(|key| key.starts_with(prefix)).cloned().collect();
        self.templates.extend(keys.iter().cloned());
        let found = keys.into_iter().filter_map(|key| Some((key[prefix.len()..].to_owned(), self.take(&key)?)));
        found.collect()
    }

    /// Parses options whose keys all carry `prefix` as if they did not: `'value.json.ignore-parse-errors'`. Errors name
    /// the keys as they were written.
    pub fn scoped<T>(
        &mut self,
        prefix: &str,
        parse: impl FnOnce(&mut TableOptions) -> Result<T, OptionError>,
    ) -> Result<T, OptionError> {
        let inside = self.left.iter().filter_map(|(key, value)| Some((key.strip_prefix(prefix)?, value.clone())));
        let mut scope = TableOptions::new(&self.table, inside.map(|(key, value)| (key.to_owned(), value)).collect());
        let parsed = parse(&mut scope);
        self.asked.extend(scope.asked.iter().map(|key| format!("{prefix}{key}")));
        self.left.retain(|key, _| key.strip_prefix(prefix).is_none_or(|key| scope.left.contains_key(key)));
        self.take_over(prefix, &scope);
        parsed.map_err(|error| OptionError {
            message: error
                .message
                .replace(&format!("option '{}'", error.key), &format!("option '{prefix}{}'", error.key)),
            key: format!("{prefix}{}", error.key),
            ..error
        })
    }

    /// Takes over from the nested option set `inside` its list of options that may contain secret references, adding
    /// `prefix` to their keys.
    pub fn take_over(&mut self, prefix: &str, inside: &TableOptions) {
        self.templates.retain(|key| !key.starts_with(prefix));
        self.templates.extend(inside.templates.iter().map(|key| format!("{prefix}{key}")));
    }

    /// Returns the options that parsers have consumed since the snapshot `before` was taken, with their raw values.
    pub fn taken_since(&self, before: &TableOptions) -> BTreeMap<String, String> {
        let taken = before.left.iter().filter(|(key, _)| !self.left.contains_key(*key));
        taken.map(|(key, text)| (key.clone(), text.clone())).collect()
    }

    /// Whether a parser has consumed this option as plain text, so that its secrets must be substituted before parsing.
    pub(super) fn is_taken_plain(&self, key: &str) -> bool {
        !self.left.contains_key(key) && !self.templates.contains(key)
    }

    /// Whether a parser has consumed this option with its `${secret:…}` references intact, for the connector to resolve.
    pub(super) fn is_template(&self, key: &str) -> bool {
        self.templates.contains(key)
    }

    /// Resets the unconsumed options to their values as written in the SQL.
    pub(super) fn restore(&mut self, written: &BTreeMap<String, String>) {
        for (key, text) in &mut self.left {
            if let Some(written) = written.get(key) {
                text.clone_from(written);
            }
        }
    }

    /// Rejects `${secret:…}` and `${site:…}` references in the options consumed since the snapshot `before`, because
    /// the planner needs their values.
    pub fn check_known(&self, before: &TableOptions) -> Result<(), OptionError> {
        let mut taken = before.left.iter().filter(|(key, _)| !self.left.contains_key(*key));
        taken.try_for_each(|(key, text)| self.is_known(key, text))
    }

    pub(super) fn is_known(&self, key: &str, text: &str) -> Result<(), OptionError> {
        let names =
            |pieces: Vec<TemplatePiece<'_>>| pieces.iter().any(|piece| matches!(piece, TemplatePiece::Reference(_)));
        if !pieces(text).is_ok_and(names) {
            return Ok(());
        }
        let what = format!(
            "option '{key}': found '{text}', but a placeholder is not allowed here: the option decides how \
             the job is planned, and all sites share one plan"
        );
        Err(self.error(key, what))
    }

    /// Fails if an option is left that no parser has consumed.
    pub fn finish(self) -> Result<(), OptionError> {
        let Some((key, _)) = self.left.first_key_value() else { return Ok(()) };
        let near = self.near(key);
        let hint = if near.is_empty() {
            let known: Vec<_> = self.asked.iter().map(|name| format!("'{name}'")).collect();
            format!("this table takes {}", known.join(", "))
        } else {
            format!("did you mean {}", near.join(" or "))
        };
        Err(self.error(key, format!("unknown option '{key}', {hint}")))
    }

    /// Builds the error for the unaccepted value `found`. `expected` describes the accepted values, and has each
    /// literal value in single quotes.
    pub fn unaccepted(&self, key: &str, found: &str, expected: &str) -> OptionError {
        let accepted = expected.split('\'').skip(1).step_by(2).map(str::to_owned).collect();
        OptionError { accepted, ..self.error(key, format!("option '{key}': found '{found}', expected {expected}")) }
    }

    pub fn error(&self, key: &str, what: String) -> OptionError {
        OptionError::new(key, format!("table `{}`: {what}", self.table))
    }

    /// Returns up to three known option keys that are similar to `key`, closest first, for a "did you mean" hint.
    fn near(&self, key: &str) -> Vec<String> {
        let last = key.rsplit(['.', '-']).next().unwrap_or(key);
        let mut ranked: Vec<(usize, &String)> = self
            .asked
            .iter()
            .map(|name| (edit_distance(key, name), name))
            .filter(|(far, name)| *far <= 2.max(key.len() / 3) || name.split(['.', '-']).any(|part| part == last))
            .collect();
        ranked.sort();
        ranked.into_iter().take(3).map(|(_, name)| format!("'{name}'")).collect()
    }
}

/// The Levenshtein distance between two names.
pub fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.iter().enumerate() {
            let replaced = diagonal + (x != *y) as usize;
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
}
