//! The counts of lost rows that a checkpoint stores, so that they survive a restart and a replay does not add to them.

use crate::counters::{Counter, CounterValues};
use serde::{Deserialize, Serialize};

/// The counters that are reported to users ([`Counter::is_told`]), with the first input that could not be read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LossCounts {
    pub counts: CounterValues,
    /// The location and error of the first bad row. Empty: unknown.
    pub first_bad_row: String,
    /// The same for the first field that could not be read.
    pub first_bad_field: String,
}

impl LossCounts {
    /// The losses of one subtask. `first_bad` is as in a heartbeat.
    pub fn of_subtask(counts: &CounterValues, first_bad: Option<&str>) -> LossCounts {
        let mut losses = LossCounts { counts: counts.only(Counter::is_told), ..LossCounts::default() };
        let has_bad_rows = counts[Counter::BadRows] > 0;
        let example = if has_bad_rows { &mut losses.first_bad_row } else { &mut losses.first_bad_field };
        example.push_str(first_bad.unwrap_or_default());
        losses
    }

    /// Takes the examples of `later` where there is none yet.
    pub fn fill_examples(&mut self, later: &LossCounts) {
        if self.first_bad_row.is_empty() {
            self.first_bad_row.clone_from(&later.first_bad_row);
        }
        if self.first_bad_field.is_empty() {
            self.first_bad_field.clone_from(&later.first_bad_field);
        }
    }

    /// Raises each count to at least that of `other`.
    pub fn raise_to(&mut self, other: &LossCounts) {
        self.counts = self.counts.with(&other.counts, u64::max);
        self.fill_examples(other);
    }

    /// The first occurrence of what `counter` counts, if it is known.
    pub fn example(&self, counter: Counter) -> Option<&str> {
        let example = match counter {
            Counter::BadRows => &self.first_bad_row,
            Counter::FailedFields => &self.first_bad_field,
            _ => return None,
        };
        (!example.is_empty()).then_some(example)
    }
}
