//! Replaces the values of secrets and variables in text that other users or machines get to see.
//!
//! Errors are redacted with the values of their job. A log line may come from any thread, so logs are redacted with all
//! values that this process has seen.

use std::fmt;
use std::sync::{PoisonError, RwLock};

/// Shorter values are not hidden, because they would match ordinary words.
const HIDDEN_BYTES_MIN: usize = 4;

/// What a message shows in place of a secret.
pub const MASK: &str = "***";

static HIDDEN_IN_LOGS: RwLock<HiddenSecrets> = RwLock::new(HiddenSecrets(Vec::new()));

/// Values that must not appear in messages, each with its replacement. The longest comes first, because it may contain
/// another.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct HiddenSecrets(Vec<(String, String)>);

impl HiddenSecrets {
    /// Hides each value by [`MASK`].
    pub fn new(values: impl IntoIterator<Item = String>) -> HiddenSecrets {
        let mut hidden = HiddenSecrets::default();
        values.into_iter().for_each(|value| hidden.add(&value, MASK));
        hidden
    }

    /// A value that is already hidden keeps its replacement.
    pub fn add(&mut self, value: &str, replacement: &str) {
        if value.len() >= HIDDEN_BYTES_MIN && !self.0.iter().any(|(known, _)| known == value) {
            let position = self.0.partition_point(|(known, _)| known.len() >= value.len());
            self.0.insert(position, (value.into(), replacement.into()));
        }
    }

    /// The values with their replacements.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(value, replacement)| (value.as_str(), replacement.as_str()))
    }

    /// The text with each hidden value replaced.
    pub fn hide(&self, text: &str) -> String {
        let mut text = text.to_owned();
        self.hide_in_place(&mut text);
        text
    }

    pub fn hide_in_place(&self, text: &mut String) {
        for (value, replacement) in self.iter() {
            if text.contains(value) {
                *text = text.replace(value, replacement);
            }
        }
    }
}

impl fmt::Debug for HiddenSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(MASK)
    }
}

/// Makes [`redact_log_line`] hide a value from now on.
pub fn hide_in_logs(value: &str, replacement: &str) {
    HIDDEN_IN_LOGS.write().unwrap_or_else(PoisonError::into_inner).add(value, replacement);
}

pub fn redact_log_line(line: &mut String) {
    HIDDEN_IN_LOGS.read().unwrap_or_else(PoisonError::into_inner).hide_in_place(line);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_that_contains_another_is_hidden_whole() {
        let mut hidden = HiddenSecrets::new(["hunter2".to_string(), "abc".to_string()]);
        hidden.add("hunter2-and-more", "${long}");
        hidden.add("hunter2", "${again}");

        assert_eq!(hidden.hide("hunter2-and-more, hunter2, abc"), "${long}, ***, abc");
        assert_eq!(format!("{hidden:?}"), "***");
    }
}
