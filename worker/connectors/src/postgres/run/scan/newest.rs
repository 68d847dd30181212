//! Remembers the rows with the highest value of a scan column that is not unique. More rows may get that value, so the position
//! stays below it. These rows are delivered at once, and skipped when the position passes them.

use serde::{Deserialize, Serialize};

/// With more rows at the highest value, further ones wait for a higher value.
pub const NEWEST_ROWS_MAX: usize = 10_000;

/// The rows above the position that were delivered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveredRows {
    /// For each row, the hashes of its ordering columns and of its content. Sorted.
    rows: Vec<(u64, u64)>,
    /// The hash of the selected columns. None: a PRIMARY KEY identifies the rows, whatever their content is.
    selection: Option<u64>,
}

impl DeliveredRows {
    pub fn new(mut rows: Vec<(u64, u64)>, selection: Option<u64>) -> DeliveredRows {
        rows.sort_unstable();
        DeliveredRows { rows, selection }
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Removes a row, and returns whether it was delivered. If a new revision selects other columns, only the count is known.
    pub fn take(&mut self, row: (u64, u64), selection: Option<u64>) -> bool {
        let found = if selection.is_some() && selection == self.selection {
            self.rows.binary_search(&row)
        } else {
            self.rows.binary_search_by_key(&row.0, |known| known.0)
        };
        found.map(|at| self.rows.remove(at)).is_ok()
    }
}
