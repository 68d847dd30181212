//! What a worker reports of an updating result, for users to view.

use serde::{Deserialize, Serialize};

/// A subtask's rows of an updating result, with all changes applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultPart {
    /// One JSON object per row.
    pub rows: Vec<String>,
    pub gap: Option<ResultGap>,
    /// The subtask's input has ended, so the rows no longer change.
    pub is_final: bool,
}

/// Why reported rows may differ from the true result, from the mildest reason to the gravest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ResultGap {
    TooLarge,
    /// The rows from before the restored checkpoint are not known.
    Restored,
    /// An expression or the encoding has failed.
    Unreadable,
    /// A retraction has matched no row.
    Unmatched,
    /// Changes were skipped to save CPU time.
    TooFast,
}

impl ResultPart {
    pub const ROWS_MAX: usize = 1000;
    pub const BYTES_MAX: usize = 128 << 10;

    /// Drops the rows beyond these limits, and records that as a gap.
    pub fn truncate(&mut self, rows_max: usize, bytes_max: usize) {
        let mut bytes = 0;
        let fitting_rows = self.rows.iter().take(rows_max).take_while(|row| {
            bytes += row.len();
            bytes <= bytes_max
        });

        let fitting_count = fitting_rows.count();
        if fitting_count < self.rows.len() {
            self.rows.truncate(fitting_count);
            self.gap.get_or_insert(ResultGap::TooLarge);
        }
    }
}
