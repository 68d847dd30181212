//! A summary of an operator's state, for users who are about to change or end its job. Workers count it at each checkpoint.

use serde::{Deserialize, Serialize};
use std::fmt::{Display, Formatter, Result};

/// Counts of what an operator's state holds, such as open windows and keys, for display to users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateSummary {
    /// Open windows, counted per key. Their results have not been emitted yet.
    pub windows: u64,
    pub keys: u64,
    pub rows: u64,
    /// True if some of the state was not counted, so that the counts of keys and windows are lower bounds.
    pub at_least: bool,
}

impl StateSummary {
    pub fn is_empty(&self) -> bool {
        *self == StateSummary::default()
    }

    /// Adds the state counts (such as keys and open windows) of another subtask. Subtasks share no keys, so none is
    /// counted twice.
    pub fn with(self, other: StateSummary) -> StateSummary {
        StateSummary {
            windows: self.windows.saturating_add(other.windows),
            keys: self.keys.saturating_add(other.keys),
            rows: self.rows.saturating_add(other.rows),
            at_least: self.at_least || other.at_least,
        }
    }
}

/// Formats the summary, for example as `34 open windows of 3 keys`.
impl Display for StateSummary {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let counted = |number: u64, what: &str| {
            (number > 0).then(|| format!("{number} {what}{}", if number == 1 { "" } else { "s" }))
        };
        let held: Vec<String> =
            [counted(self.windows, "open window"), counted(self.rows, "row")].into_iter().flatten().collect();

        let what = match (held.join(" and "), counted(self.keys, "key")) {
            (held, Some(keys)) if held.is_empty() => keys,
            (held, Some(keys)) => format!("{held} of {keys}"),
            (held, None) if held.is_empty() => {
                return f.write_str(if self.at_least { "some state" } else { "nothing" });
            }
            (held, None) => held,
        };
        write!(f, "{}{what}", if self.at_least { "at least " } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_is_formatted_with_correct_plurals() {
        let cases = [
            ((0, 0, 0, false), "nothing"),
            ((0, 0, 0, true), "some state"),
            ((34, 3, 0, false), "34 open windows of 3 keys"),
            ((1, 1, 0, false), "1 open window of 1 key"),
            ((0, 12, 0, true), "at least 12 keys"),
            ((0, 0, 7, false), "7 rows"),
            ((2, 0, 1, false), "2 open windows and 1 row"),
        ];
        for ((windows, keys, rows, at_least), expected) in cases {
            assert_eq!(StateSummary { windows, keys, rows, at_least }.to_string(), expected);
        }
    }

    #[test]
    fn counts_of_subtasks_are_added() {
        let one = StateSummary { windows: 4, keys: 2, rows: 0, at_least: false };
        let other = StateSummary { windows: 1, keys: 1, rows: 3, at_least: true };
        assert_eq!(one.with(other), StateSummary { windows: 5, keys: 3, rows: 3, at_least: true });
        assert!(StateSummary::default().is_empty() && !other.is_empty());
    }
}
