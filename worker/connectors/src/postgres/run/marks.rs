//! The table of commit marks. A mark is inserted in the same transaction as its rows, so if the mark exists, so do the
//! rows. Two transactions with the same mark serialise on it.
//!
//! The transaction also records each row that it has left out, as an entry named `<writer>/<epoch>/<row number> <reason>`.
//! So a job that finds the mark after a failure can still report those rows.

use super::batch::PostgresCommitMark;
use super::session::{CallResult, PostgresSession};
use crate::error::Error;
use crate::postgres::name::TableName;
use ef_proto::keys::hash_bytes;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

const COLUMNS: &str = "(writer text PRIMARY KEY, epoch bigint NOT NULL, written_at timestamptz NOT NULL DEFAULT now())";

/// Maximum bytes of one reason. It becomes part of an indexed value, which may have about 2700 bytes.
const REASON_BYTES_MAX: usize = 1000;

/// Maximum bytes of the full reasons in one transaction.
const ALL_REASONS_BYTES_MAX: usize = 4 << 20;

/// Maximum refused rows that one statement records.
const RECORDED_ROWS_MAX: usize = 1000;

/// The table in which exactly-once sinks record what they have written.
#[derive(Clone)]
pub struct CommitMarksTable(pub TableName);

/// A row of a batch that PostgreSQL has refused.
pub struct RefusedRow {
    /// The row's index among all rows of the batch.
    pub number: u64,
    pub why: String,
}

/// The rows that one transaction has left out. They stay in memory until it has committed, and a reason can be far larger
/// than its row, so the reasons have a limit.
#[derive(Default)]
pub struct RefusedRowList {
    pub rows: Vec<RefusedRow>,
    reason_bytes: usize,
}

impl RefusedRowList {
    /// Adds a row with the server's reason, or only with its SQLSTATE once the reasons have reached their limit.
    pub fn push(&mut self, number: u64, why: &str, sqlstate: &str) {
        let end = (0..=REASON_BYTES_MAX).rfind(|end| why.is_char_boundary(*end)).unwrap_or(0);
        self.reason_bytes += end;
        let fits = self.reason_bytes <= ALL_REASONS_BYTES_MAX;
        let why = if fits { why[..end].to_owned() } else { format!("SQLSTATE {sqlstate}") };
        self.rows.push(RefusedRow { number, why });
    }
}

fn prefix(mark: &PostgresCommitMark) -> String {
    format!("{}/{}/", mark.writer, mark.epoch)
}

impl CommitMarksTable {
    pub async fn exists(&self, session: &PostgresSession) -> CallResult<bool> {
        Ok(session.read("SELECT to_regclass($1) IS NOT NULL", &[self.0.to_string()]).await?[0].get(0))
    }

    pub async fn create_if_missing(&self, session: &PostgresSession) -> CallResult<()> {
        if self.exists(session).await? {
            return Ok(());
        }

        // The advisory lock keeps two subtasks from creating the table concurrently.
        let create = format!(
            "SELECT pg_advisory_xact_lock({}); CREATE TABLE IF NOT EXISTS {} {COLUMNS}; COMMIT",
            hash_bytes(b"edgeflow marks") as i64,
            self.0
        );

        session.begin_write().await?;
        session.execute(&create).await.map_err(|error| match error.server_error() {
            Some(refusal) if *refusal.code() == SqlState::INSUFFICIENT_PRIVILEGE => {
                self.explain_denial(refusal.message()).into()
            }
            _ => error,
        })
    }

    fn explain_denial(&self, reason: &str) -> Error {
        let table = &self.0;
        Error::invalid(format!(
            "cannot create the table of commit markers: {reason}; use 'at-least-once', or run `CREATE TABLE {table} {COLUMNS}` \
             and grant SELECT, INSERT and UPDATE"
        ))
    }

    /// The highest epoch of the marks whose names begin with `lineage`.
    pub async fn find_newest_epoch(&self, session: &PostgresSession, lineage: &str) -> CallResult<Option<u64>> {
        let sql = format!("SELECT max(epoch) FROM {} WHERE left(writer, length($1)) = $1", self.0);
        Ok(session.read(&sql, &[lineage]).await?[0].get::<_, Option<i64>>(0).map(i64::unsigned_abs))
    }

    /// Inserts the mark in the open transaction. False: its rows are written already.
    pub async fn insert(&self, session: &PostgresSession, mark: &PostgresCommitMark) -> CallResult<bool> {
        let sql = format!(
            "INSERT INTO {} AS m (writer, epoch) VALUES ($1, {}) ON CONFLICT (writer) DO UPDATE \
             SET epoch = EXCLUDED.epoch, written_at = now() WHERE m.epoch < EXCLUDED.epoch RETURNING true",
            self.0, mark.epoch
        );
        Ok(!session.query(&sql, &[(&mark.writer, Type::TEXT)]).await?.is_empty())
    }

    /// Records the refused rows of a mark in the open transaction.
    pub async fn record(
        &self,
        session: &PostgresSession,
        mark: &PostgresCommitMark,
        rows: &[RefusedRow],
    ) -> CallResult<()> {
        let sql = format!("INSERT INTO {} (writer, epoch) SELECT unnest($1), {}", self.0, mark.epoch);
        for rows in rows.chunks(RECORDED_ROWS_MAX) {
            let entries: Vec<String> =
                rows.iter().map(|row| format!("{}{} {}", prefix(mark), row.number, row.why)).collect();
            session.query(&sql, &[(&entries, Type::TEXT_ARRAY)]).await?;
        }
        Ok(())
    }

    /// The rows that were refused when the mark was inserted, in order.
    pub async fn refused(&self, session: &PostgresSession, mark: &PostgresCommitMark) -> CallResult<Vec<RefusedRow>> {
        let sql = format!("SELECT substr(writer, length($1) + 1) FROM {} WHERE left(writer, length($1)) = $1", self.0);
        let parse = |entry: &tokio_postgres::Row| {
            let (number, why) = entry.get::<_, &str>(0).split_once(' ')?;
            Some(RefusedRow { number: number.parse().ok()?, why: why.to_owned() })
        };
        let mut rows: Vec<RefusedRow> = session.read(&sql, &[prefix(mark)]).await?.iter().filter_map(parse).collect();
        rows.sort_by_key(|row| row.number);
        Ok(rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_refused_row_is_listed_but_the_reasons_are_bounded() {
        let (mut list, why) = (RefusedRowList::default(), "€".repeat(1000));
        (0..20_000).for_each(|number| list.push(number, &why, "23514"));
        assert!(list.rows.iter().map(|row| row.number).eq(0..20_000));
        assert_eq!((&*list.rows[0].why, &*list.rows[19_999].why), (&why[..999], "SQLSTATE 23514"));
        let bytes: usize = list.rows.iter().map(|row| row.why.capacity()).sum();
        assert!(bytes < ALL_REASONS_BYTES_MAX + 32 * list.rows.len(), "{bytes}");
    }
}
