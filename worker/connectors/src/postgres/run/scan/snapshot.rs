//! Polls a small table, and reads it whole, in one statement, whenever its checksum has changed.

use super::order::ScanDeclaration;
use super::pages::TableReader;
use super::position::{ScanPage, ScanPosition, ScanStep};
use crate::error::Error;
use crate::postgres::run::session::CallResult;
use crate::postgres::run::values::json_row;

/// Separates the key from the row in a page. PostgreSQL's strings cannot contain it.
pub const KEY_END: char = '\0';

/// The size limit of the table as JSON. Every checkpoint stores it, compressed.
const TABLE_BYTES_MAX: i64 = 32 << 20;

/// The scan of a PostgreSQL table that is read whole at each change, on one connection.
pub struct SnapshotScan {
    reader: TableReader,
    /// A subquery with each row's key and columns as JSON.
    rows: String,
    interval_ms: u64,
    /// The checksum of the rows that were last read.
    checksum: Option<String>,
}

impl SnapshotScan {
    pub fn new(reader: TableReader, declared: &ScanDeclaration, interval_ms: u64) -> CallResult<SnapshotScan> {
        let mut key = declared.fields.clone();
        key.retain(|field| declared.primary_key.contains(&field.name));
        let key = json_row(&reader.table, &key)?;
        let rows = format!("(SELECT {key} AS k, {} AS r {} OFFSET 0) s", reader.row, reader.rows);
        Ok(SnapshotScan { reader, rows, interval_ms, checksum: None })
    }

    pub async fn step(&mut self) -> CallResult<ScanStep> {
        const CHECKSUM: &str = "sum(hashtextextended(r, 0))";
        let session = &self.reader.session;
        let rows = &self.rows;
        let sql = format!("SELECT coalesce({CHECKSUM}, 0)::text, coalesce(sum(octet_length(r)), 0) FROM {rows}");
        let summary = session.read_typed(&sql, &[]).await?;
        let checksum: String = summary[0].get(0);
        let bytes: i64 = summary[0].get(1);

        if bytes > TABLE_BYTES_MAX {
            return Err(Error::invalid(format!(
                "{} has {} MiB as JSON, and 'scan.mode' = 'snapshot' reads at most {} MiB; use a lookup join, or change \
                 data capture",
                self.reader.table.name,
                bytes >> 20,
                TABLE_BYTES_MAX >> 20
            ))
            .into());
        }

        let mut step = ScanStep { wait_ms: self.interval_ms, ..ScanStep::default() };
        if self.checksum.as_ref() == Some(&checksum) {
            return Ok(step);
        }

        // The table may have changed again, so the rows bring their own checksum.
        let found = session.read_typed(&format!("SELECT k, r, ({CHECKSUM} OVER ())::text FROM {rows}"), &[]).await?;
        self.checksum = Some(found.first().map_or_else(|| "0".into(), |row| row.get(2)));
        let rows = found.iter().map(|row| format!("{}{KEY_END}{}", row.get::<_, &str>(0), row.get::<_, &str>(1)));
        step.page = Some(ScanPage { rows: rows.collect(), position: ScanPosition::default() });
        Ok(step)
    }
}
