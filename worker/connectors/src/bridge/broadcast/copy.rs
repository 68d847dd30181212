//! A child site's copy of a broadcast table, which its parent publishes for lookups in joins. No I/O.
//!
//! The checksum is the wrapping sum of the rows' hashes. Each update names the checksum that it must result in, which
//! reveals a copy that has missed a change.

use super::stored::{self, row_hash};
use crate::error::Result;
use bytes::Bytes;
use ef_proto::wire::generated::bridge::{StoredTable, StoredTableRow, Subscribe, TableUpdate};
use std::collections::BTreeMap;

/// One version of the rows that a site has of a broadcast table. The default is no copy at all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteTableCopy {
    version: u64,
    checksum: u64,
    changed_ms: i64,
    rows: BTreeMap<Bytes, Bytes>,
}

impl SiteTableCopy {
    pub fn checksum(&self) -> u64 {
        self.checksum
    }

    pub fn changed_ms(&self) -> i64 {
        self.changed_ms
    }

    /// The rows in the order of their keys.
    pub fn rows(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.rows.values().map(|row| &row[..])
    }

    /// The request for the changes after this copy.
    pub fn build_subscribe_request(&self, stream: &str, site: &str) -> Subscribe {
        Subscribe { stream: stream.into(), site: site.into(), version: self.version, checksum: self.checksum }
    }

    /// The copy after an update. `None`: the update does not fit this copy, so the site must ask for the whole table.
    pub fn with_update_applied(&self, update: &TableUpdate) -> Result<Option<SiteTableCopy>> {
        let mut next = if update.is_whole { SiteTableCopy::default() } else { self.clone() };
        next.version = update.version;
        if !update.changes.is_empty() {
            next.changed_ms = update.changed_ms;
            next.apply_changes(stored::decode(&update.changes)?.rows);
        }
        Ok((next.checksum == update.checksum).then_some(next))
    }

    fn apply_changes(&mut self, changes: Vec<StoredTableRow>) {
        for StoredTableRow { key, row, .. } in changes {
            if let Some(old_row) = self.rows.get(&key) {
                self.checksum = self.checksum.wrapping_sub(row_hash(&key, old_row));
            }

            if let Some(row) = row {
                self.checksum = self.checksum.wrapping_add(row_hash(&key, &row));
                self.rows.insert(key, row);
            } else {
                self.rows.remove(&key);
            }
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let rows = self
            .rows
            .iter()
            .map(|(key, row)| StoredTableRow { key: key.clone(), row: Some(row.clone()), ..StoredTableRow::default() })
            .collect();
        stored::encode(&StoredTable { version: self.version, changed_ms: self.changed_ms, rows })
    }

    pub fn decode(bytes: &[u8]) -> Result<SiteTableCopy> {
        let StoredTable { version, changed_ms, rows } = stored::decode(bytes)?;
        let mut copy = SiteTableCopy { version, changed_ms, ..SiteTableCopy::default() };
        copy.apply_changes(rows);
        Ok(copy)
    }
}
