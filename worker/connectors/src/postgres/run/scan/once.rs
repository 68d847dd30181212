//! Reads a table once.
//!
//! If every row has values in the ordering columns, the table is read in pages, each by a short query, up to the largest
//! value at the first start. Otherwise one cursor reads it. After a failure, a new cursor skips the rows that were read;
//! if they are no longer the same, the job fails.

use super::order::ScanDeclaration;
use super::pages::{ScanBound, TableReader};
use super::position::{CursorPosition, ScanPage, ScanPosition, ScanStep};
use crate::error::Error;
use crate::postgres::run::session::CallResult;
use ef_proto::keys::hash_bytes;

/// The scan of a PostgreSQL table that is read once, on one connection.
pub struct BoundedScan {
    reader: TableReader,
    /// The rows that this connection's cursor has returned. None: the table is read in pages.
    fetched: Option<CursorPosition>,
}

impl BoundedScan {
    pub async fn open(
        mut reader: TableReader,
        declared: &ScanDeclaration,
        position: &ScanPosition,
    ) -> CallResult<BoundedScan> {
        let mut by_cursor = position.cursor.is_some();
        if !position.has_begun() {
            reader.order = declared.declared_order(&reader.table)?;
            // In the order of a key like (device, time), the rows of all devices but the first would be late.
            let growing = declared.growing(&reader.table, &reader.serial)?.filter(|_| declared.watermark.is_some());
            if growing.is_some() && growing != reader.order.first() {
                // The column is unlikely to have an index, so that each page would sort the table again.
                (reader.order, by_cursor) = (declared.order_by(&reader.table, growing)?, true);
            }
            by_cursor = by_cursor || reader.order.is_empty() || has_nulls(&reader).await?;
        }

        if by_cursor {
            let order =
                if reader.order.is_empty() { String::new() } else { format!(" ORDER BY {}", reader.ordering("")) };
            // A synchronized scan starts where another scan of the table happens to be.
            let declare = format!(
                "SET LOCAL synchronize_seqscans = off; DECLARE edgeflow_rows NO SCROLL CURSOR FOR SELECT {} {}{order}",
                reader.row, reader.rows
            );
            reader.session.begin_cursor().await?;
            reader.session.execute(&declare).await?;
        }
        Ok(BoundedScan { reader, fetched: by_cursor.then(CursorPosition::default) })
    }

    pub async fn step(&mut self, position: &ScanPosition) -> CallResult<ScanStep> {
        let page = match &mut self.fetched {
            Some(fetched) => fetch(&self.reader, fetched, position).await?,
            None => Some(page(&self.reader, position).await?),
        };
        Ok(ScanStep { page, ..ScanStep::default() })
    }
}

async fn has_nulls(reader: &TableReader) -> CallResult<bool> {
    let nullable = reader.order.iter().filter(|column| !column.not_null);
    let tests: Vec<String> = nullable.map(|column| column.of_t() + " IS NULL").collect();
    if tests.is_empty() {
        return Ok(false);
    }
    let sql = format!("SELECT EXISTS (SELECT {} AND ({}))", reader.rows, tests.join(" OR "));
    Ok(reader.session.read_typed(&sql, &[]).await?[0].get(0))
}

async fn page(reader: &TableReader, position: &ScanPosition) -> CallResult<ScanPage> {
    let mut until = position.until.clone();
    if until.is_none() {
        // Not every type that can be sorted has `max`.
        let column = reader.order[0].of_t();
        let sql =
            format!("SELECT {column}::text {} AND {column} IS NOT NULL ORDER BY {column} DESC LIMIT 1", reader.rows);
        until = reader.session.read_typed(&sql, &[]).await?.first().map(|row| row.get(0));
    }
    let Some(value) = until.clone() else {
        return Ok(ScanPage { rows: vec![], position: ScanPosition { ended: true, ..position.clone() } });
    };
    reader.page(&ScanPosition { until, ..position.clone() }, &ScanBound { value, inclusive: true }).await
}

/// Fetches the next rows of the cursor. None: they were read before a failure, and are skipped.
async fn fetch(
    reader: &TableReader,
    fetched: &mut CursorPosition,
    position: &ScanPosition,
) -> CallResult<Option<ScanPage>> {
    let read = position.cursor.unwrap_or_default();
    let to_skip = read.rows - fetched.rows;
    let wanted = if to_skip > 0 { to_skip.min(reader.fetch_rows as u64) } else { reader.fetch_rows as u64 };
    let found = reader.session.query(&format!("FETCH {wanted} FROM edgeflow_rows"), &[]).await?;
    let rows: Vec<String> = found.iter().map(|row| row.get(0)).collect();
    let ended = (rows.len() as u64) < wanted;
    fetched.rows += rows.len() as u64;
    fetched.checksum = rows.iter().fold(fetched.checksum, |sum, row| sum.wrapping_add(hash_bytes(row.as_bytes())));

    if to_skip > 0 && (ended || fetched.rows == read.rows) && *fetched != read {
        return Err(Error::invalid(format!(
            "the scan of {} cannot resume after {} rows, because these rows or the selected columns have changed; start the job \
             without its state, or first give the table a PRIMARY KEY or 'scan.column' without NULLs",
            reader.table.name, read.rows
        ))
        .into());
    }

    if ended {
        reader.session.execute("COMMIT").await?;
    }

    let position = ScanPosition { ended, cursor: Some(*fetched), ..reader.named(position) };
    Ok((to_skip == 0).then_some(ScanPage { rows, position }))
}
