//! A broadcast table at the parent that publishes it to its child sites. No I/O.
//!
//! Each row is addressed to one site or to all, and the rows with the same address form a partition. A partition is a
//! log that keeps the newest change of each key, numbered by the table's version. So a site that has version 7 receives
//! the entries after 7 from its partitions.

use super::stored::{self, row_bytes, row_hash};
use crate::error::Result;
use bytes::Bytes;
use ef_proto::connector::COPY_BYTES_MAX;
use ef_proto::placement::is_within;
use ef_proto::wire::generated::bridge::{StoredTable, StoredTableRow, Subscribe, TableUpdate};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

/// Deleted keys are forgotten once they take this much more than their partition's rows. A site that has missed one of
/// them then gets the whole partition, which is smaller than the deletions would have been.
const DELETED_BYTES_SLACK: usize = 256;

/// The address of the rows that every site gets.
pub(super) const ALL_SITES: &str = "";

/// The version that a site reports while it has no copy. It precedes all changes.
const NO_COPY_VERSION: u64 = 0;

/// The rows of a broadcast table at the tier that publishes it.
#[derive(Clone, Debug)]
pub struct PublishedTable {
    /// Counts the changes, starting at 1.
    version: u64,
    changed_ms: i64,
    /// The rows by their address: a site's name, or [`ALL_SITES`].
    partitions: BTreeMap<Arc<str>, Partition>,
    /// The partition of each key that has a row.
    site_by_key: BTreeMap<Bytes, Arc<str>>,
    bytes: usize,
}

/// The rows that are addressed to one site.
#[derive(Clone, Debug, Default)]
struct Partition {
    /// The newest change of each key, by version. `None`: the key was deleted.
    log: BTreeMap<u64, (Bytes, Option<Bytes>)>,
    /// The version of each key's entry in `log`.
    versions: BTreeMap<Bytes, u64>,
    checksum: u64,
    row_bytes: usize,
    deleted_bytes: usize,
}

impl Default for PublishedTable {
    fn default() -> PublishedTable {
        PublishedTable {
            version: 1,
            changed_ms: 0,
            partitions: BTreeMap::new(),
            site_by_key: BTreeMap::new(),
            bytes: 0,
        }
    }
}

impl PublishedTable {
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The size of all rows.
    pub fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// Sets the row of a key. `site`: the site that gets the row, or `ALL_SITES`.
    pub fn upsert(&mut self, site: &str, key: Bytes, row: Bytes, now_ms: i64) {
        if self.partitions.get(site).and_then(|partition| partition.get_row(&key)) == Some(&row) {
            return;
        }

        // The key moves to another site, so its previous site must receive a deletion.
        if self.site_by_key.get(&key).is_some_and(|previous| **previous != *site) {
            self.delete(key.clone(), now_ms);
        }

        self.version += 1;
        self.changed_ms = now_ms;
        self.record_change(site, self.version, key, Some(row));
    }

    pub fn delete(&mut self, key: Bytes, now_ms: i64) {
        let Some(site) = self.site_by_key.remove(&key) else { return };

        self.version += 1;
        self.changed_ms = now_ms;
        self.record_change(&site, self.version, key, None);
    }

    fn record_change(&mut self, site: &str, version: u64, key: Bytes, row: Option<Bytes>) {
        // All keys of a partition share one allocation of its name.
        let site = self.partitions.get_key_value(site).map_or_else(|| site.into(), |(known, _)| known.clone());
        if row.is_some() {
            self.site_by_key.insert(key.clone(), site.clone());
        }
        let partition = self.partitions.entry(site).or_default();
        self.bytes -= partition.row_bytes;
        partition.record_change(version, key, row);
        self.bytes += partition.row_bytes;
    }

    /// A table with the same keys, whose rows `convert` has rewritten.
    pub fn convert_rows(&self, convert: impl Fn(&[u8]) -> Result<Bytes>) -> Result<PublishedTable> {
        let mut table =
            PublishedTable { version: self.version, changed_ms: self.changed_ms, ..PublishedTable::default() };
        for (site, partition) in &self.partitions {
            for (version, (key, row)) in &partition.log {
                table.record_change(site, *version, key.clone(), row.as_deref().map(&convert).transpose()?);
            }
        }
        Ok(table)
    }

    /// Forgets deleted keys that take too much memory.
    pub fn compact(&mut self) {
        self.partitions.retain(|_, partition| partition.row_bytes > 0);

        for partition in self.partitions.values_mut() {
            if partition.deleted_bytes > partition.row_bytes + DELETED_BYTES_SLACK {
                partition.log.retain(|_, (_, row)| row.is_some());
                partition.versions.retain(|_, version| partition.log.contains_key(version));
                partition.deleted_bytes = 0;
            }
        }
    }

    /// The partition for all sites, and those of this site and its descendants.
    fn partitions_for_site(&self, site: &str) -> Vec<&Partition> {
        // Site names are paths, so `plant-a/line-3` sorts among the names that begin with `plant-a`.
        let own_partitions = self
            .partitions
            .range::<str, _>((Included(site), Unbounded))
            .take_while(|(name, _)| name.starts_with(site))
            .filter(|(name, _)| !name.is_empty() && is_within(name, site))
            .map(|(_, partition)| partition);
        self.partitions.get(ALL_SITES).into_iter().chain(own_partitions).collect()
    }

    /// The update that brings a site's copy to this version. The error is the reason why the site can have none.
    pub fn build_update_for(&self, copy: &Subscribe) -> std::result::Result<TableUpdate, String> {
        let partitions = self.partitions_for_site(&copy.site);
        let bytes: usize = partitions.iter().map(|partition| partition.row_bytes).sum();
        if bytes > COPY_BYTES_MAX {
            return Err(format!(
                "the table has {:.1} MiB of rows for this site, and a copy is limited to {} MiB",
                bytes as f64 / f64::from(1 << 20),
                COPY_BYTES_MAX >> 20
            ));
        }

        let checksum = partitions.iter().map(|partition| partition.checksum).fold(0, u64::wrapping_add);
        let update = TableUpdate { version: self.version, checksum, changed_ms: self.changed_ms, ..Default::default() };

        // A copy with the right checksum needs no rows.
        let has_copy = copy.version != NO_COPY_VERSION;
        if has_copy && copy.checksum == checksum {
            return Ok(update);
        }

        // A copy that differs without being older dates from before a restore of the publisher, and an empty partition
        // may have lost its deletions to `compact`. The log cannot repair either copy.
        let predates_restore = copy.version >= self.version;
        let may_have_lost_deletions = bytes == 0;
        let is_whole = !has_copy || predates_restore || may_have_lost_deletions;
        let rows = collect_changes(partitions, copy.version, is_whole);
        let changes = stored::encode(&StoredTable { rows, ..StoredTable::default() }).into();
        Ok(TableUpdate { is_whole, changes, ..update })
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut rows = Vec::new();
        for (site, partition) in &self.partitions {
            for (version, (key, row)) in &partition.log {
                rows.push(StoredTableRow {
                    key: key.clone(),
                    row: row.clone(),
                    version: *version,
                    site: site.to_string(),
                });
            }
        }
        stored::encode(&StoredTable { version: self.version, changed_ms: self.changed_ms, rows })
    }

    pub fn decode(bytes: &[u8]) -> Result<PublishedTable> {
        let StoredTable { version, changed_ms, rows } = stored::decode(bytes)?;
        let mut table = PublishedTable { version, changed_ms, ..PublishedTable::default() };
        for StoredTableRow { key, row, version, site } in rows {
            table.record_change(&site, version, key, row);
        }
        Ok(table)
    }
}

/// The changes after `copy_version`, or all current rows if the copy is replaced as a whole.
fn collect_changes(partitions: Vec<&Partition>, copy_version: u64, is_whole: bool) -> Vec<StoredTableRow> {
    let base_version = if is_whole { NO_COPY_VERSION } else { copy_version };
    let mut rows = Vec::new();
    for partition in partitions {
        for (_, (key, row)) in partition.log.range((Excluded(base_version), Unbounded)) {
            if row.is_some() || !is_whole {
                rows.push(StoredTableRow { key: key.clone(), row: row.clone(), ..StoredTableRow::default() });
            }
        }
    }

    // Deletions come first: a key that has moved between two of the site's partitions has both kinds of change.
    rows.sort_by_key(|change| change.row.is_some());
    rows
}

impl Partition {
    fn get_row(&self, key: &Bytes) -> Option<&Bytes> {
        let (_, row) = self.log.get(self.versions.get(key)?)?;
        row.as_ref()
    }

    fn record_change(&mut self, version: u64, key: Bytes, row: Option<Bytes>) {
        // Remove the key's previous change from the log and from the totals.
        let previous_version = self.versions.insert(key.clone(), version);
        match previous_version.and_then(|version| self.log.remove(&version)) {
            Some((_, Some(previous))) => {
                self.checksum = self.checksum.wrapping_sub(row_hash(&key, &previous));
                self.row_bytes -= row_bytes(&key, &previous);
            }
            Some((_, None)) => self.deleted_bytes -= row_bytes(&key, &[]),
            None => {}
        }

        match &row {
            Some(row) => {
                self.checksum = self.checksum.wrapping_add(row_hash(&key, row));
                self.row_bytes += row_bytes(&key, row);
            }
            None => self.deleted_bytes += row_bytes(&key, &[]),
        }
        self.log.insert(version, (key, row));
    }
}
