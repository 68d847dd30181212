//! The read position that checkpoints store, and what a step of a scan returns.

use super::newest::DeliveredRows;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// The read position in a PostgreSQL table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanPosition {
    pub version: u32,
    /// The ordering columns of the last row read, as strings; empty: nothing is read yet.
    pub after: Vec<String>,
    /// The end of a table that is read once: the largest value at the first start.
    pub until: Option<String>,
    /// The whole table was read.
    pub ended: bool,
    /// The names of the ordering columns. Empty in positions of earlier releases, which read by `'scan.column'` and then by
    /// the PRIMARY KEY.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub order: Vec<String>,
    /// Set if the table is read by a cursor, and not by `after`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<CursorPosition>,
    /// The state of a followed table when it was last polled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anchor: Option<ScanAnchor>,
    #[serde(default, skip_serializing_if = "DeliveredRows::is_empty")]
    pub delivered: DeliveredRows,
    /// The scan began under the rule that a column without a guaranteed order needs `'scan.delay'`. One that began before that
    /// continues, with the former default of no delay.
    #[serde(default)]
    pub requires_delay: bool,
}

/// The rows that were read by a cursor. A new cursor skips as many, and checks that they are the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CursorPosition {
    pub rows: u64,
    /// The sum of the rows' hashes, which does not depend on their order.
    pub checksum: u64,
}

/// The last row at or below the read position of a followed PostgreSQL table. If it changes, the table may have been reset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanAnchor {
    /// The row's value in the scan column.
    pub value: String,
    /// The transaction that wrote the row. Empty where that cannot be read, as in a view.
    pub version: String,
    pub files: StorageFiles,
}

/// The numbers of the files in which PostgreSQL stores a table. Each changes when its relation is emptied, restarted,
/// rewritten or created again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageFiles {
    /// The files of the tables that hold the rows, except partitions, which come and go.
    pub tables: String,
    /// The files of the sequences that fill the scan column. Empty: there is none.
    pub sequences: String,
    /// `oid:file` of the newest partitions.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub partitions: String,
    /// `oid:definition` of the tables, except partitions. The definition has the scan column's type and whether the table is
    /// logged: altering either rewrites both the table and its identity sequence. Empty in positions of earlier releases.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub definitions: String,
}

impl StorageFiles {
    /// Whether anything was emptied, restarted or rewritten. Adding, dropping or emptying single partitions does not count.
    pub fn has_changed_since(&self, earlier: &StorageFiles) -> bool {
        self.has_new_tables_since(earlier) || self.sequences != earlier.sequences || self.is_altered_since(earlier)
    }

    /// Whether the rows are in other files. A partitioned table has none of its own, so all its partitions must have new
    /// files, or the table must have been created again.
    pub fn has_new_tables_since(&self, earlier: &StorageFiles) -> bool {
        let partitions = changes(&earlier.partitions, &self.partitions);
        let are_known = !earlier.definitions.is_empty() && !self.definitions.is_empty();
        self.tables != earlier.tables
            || !partitions.is_empty() && !partitions.contains(&false)
            || are_known && changes(&earlier.definitions, &self.definitions).is_empty()
    }

    /// Whether `ALTER TABLE` has changed a table in a way that gives it new files.
    pub fn is_altered_since(&self, earlier: &StorageFiles) -> bool {
        changes(&earlier.definitions, &self.definitions).contains(&true)
    }
}

/// Compares two lists of `oid:value`. For each relation that is in both: whether its value has changed.
fn changes(earlier: &str, now: &str) -> Vec<bool> {
    let entries = |list| str::split(list, ' ').filter_map(|entry| entry.split_once(':'));
    let earlier: HashMap<&str, &str> = entries(earlier).collect();
    entries(now).filter_map(|(oid, value)| Some(*earlier.get(oid)? != value)).collect()
}

/// The rows that one query has read from a PostgreSQL table, and the read position after them.
#[derive(Debug)]
pub struct ScanPage {
    /// The rows as JSON objects.
    pub rows: Vec<String>,
    pub position: ScanPosition,
}

/// The result of one step of the scan of a PostgreSQL table.
#[derive(Default)]
pub struct ScanStep {
    pub page: Option<ScanPage>,
    /// Warnings for the user.
    pub notices: Vec<String>,
    /// Milliseconds until the next step.
    pub wait_ms: u64,
    /// Open transactions have delayed new rows for so long that the user should know.
    pub is_held_up: bool,
}

impl ScanPosition {
    /// Whether the rows must continue in the order in which they have begun.
    pub fn has_begun(&self) -> bool {
        !self.after.is_empty() || self.until.is_some() || self.cursor.is_some() || !self.delivered.is_empty()
    }
}
