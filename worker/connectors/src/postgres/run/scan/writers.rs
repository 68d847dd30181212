//! Finds the transactions that may still commit a row below the largest value of the scan column.
//!
//! A transaction takes a value from a sequence only while it holds a lock on the sequence or on the table. But `now()` is the
//! time at which it began, perhaps long before its first lock, so for such a column every open transaction counts. About
//! other columns the server knows nothing, and the user must state a delay.

use super::pages::TableReader;
use crate::postgres::run::catalog::{SEQUENCES, SOURCES};
use crate::postgres::run::session::CallResult;
use crate::postgres::run::types::split;
use std::collections::HashSet;

/// If the scan waits this long for open transactions, the wait is reported to the user.
const OVERDUE_MS: u64 = 5_000;

/// Follows [`SEQUENCES`], and finds the transactions that write to the table. A writer locks only the table that it names, so
/// the tables above a partition count too. If a view calls a function that may read any table, all tables count.
const LOCK_HOLDERS: &str = ", above(oid) AS (
    SELECT oid FROM sources UNION SELECT inhparent FROM above JOIN pg_inherits ON inhrelid = above.oid)
  SELECT virtualtransaction FROM pg_locks
  WHERE locktype = 'relation' AND granted AND pid IS DISTINCT FROM pg_backend_pid()
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND mode IN ('RowExclusiveLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
    AND (relation IN (SELECT oid FROM above UNION ALL SELECT oid FROM sequences WHERE column_name = $2)
      OR EXISTS (SELECT FROM sources s JOIN pg_rewrite r ON r.ev_class = s.oid AND r.ev_type = '1'
        JOIN pg_depend d ON d.classid = 'pg_rewrite'::regclass AND d.objid = r.oid AND d.refclassid = 'pg_proc'::regclass
        JOIN pg_proc p ON p.oid = d.refobjid AND p.provolatile <> 'i'))";

/// Follows [`LOCK_HOLDERS`], and adds all open transactions of the database, by columns that every role may read. Autovacuum,
/// `pg_dump` and the connections of sources and lookups insert no rows.
const ALL_TRANSACTIONS: &str = " UNION SELECT virtualtransaction FROM pg_locks JOIN pg_stat_activity USING (pid)
  WHERE locktype = 'virtualxid' AND granted AND datname = current_database() AND usesysid IS NOT NULL
    AND application_name <> 'pg_dump' AND application_name NOT LIKE 'edgeflow %'";

/// Follows [`SEQUENCES`]. Finds whether the default of the scan column reads the server's clock, and the reason why locks do
/// not show all rows that may still come, if there is one.
const ORIGIN: &str = " SELECT EXISTS (SELECT FROM sources s JOIN pg_attrdef f ON f.adrelid = s.oid
      JOIN pg_attribute a ON a.attrelid = s.oid AND a.attnum = f.adnum AND a.attname = $2
      WHERE pg_get_expr(f.adbin, f.adrelid)
        ~* '[[:<:]](now[(]|(transaction|statement|clock)_timestamp[(]|current_(timestamp|date)|localtimestamp)'),
  CASE WHEN pg_is_in_recovery() THEN 'the server is a replica'
    WHEN EXISTS (SELECT FROM sources s JOIN pg_class c ON c.oid = s.oid WHERE c.relkind IN ('f', 'm'))
      THEN 'they come from a foreign table or a materialized view'
    WHEN EXISTS (SELECT FROM sequences s JOIN pg_sequence q ON q.seqrelid = s.oid WHERE s.column_name = $2 AND q.seqcache > 1)
      THEN 'its sequence has a CACHE' END";

/// Where the values of a followed table's scan column come from.
pub struct ValueOrigin {
    is_clock: bool,
    /// Why rows can appear out of order even after all transactions that the server shows have ended.
    pub disorder: Option<String>,
}

impl ValueOrigin {
    pub async fn describe(reader: &TableReader) -> CallResult<ValueOrigin> {
        let found = query_catalog(reader, ORIGIN).await?;
        let is_clock: bool = found[0].get(0);
        let hidden: Option<String> = found[0].get(1);

        let column = &reader.order[0];
        let unordered = match is_clock {
            true if split(&column.ty).0 == "timestamp with time zone" => None,
            true => Some("it is a local time, which goes back when summer time ends"),
            false if reader.serial.contains(&column.name) => None,
            false => Some("neither a sequence nor now() fills it"),
        };
        Ok(ValueOrigin { is_clock, disorder: hidden.or(unordered.map(str::to_owned)) })
    }

    /// The transactions that may commit smaller values than those that are visible now.
    pub async fn list_writers(&self, reader: &TableReader) -> CallResult<OpenWriters> {
        let query = format!("{LOCK_HOLDERS}{}", if self.is_clock { ALL_TRANSACTIONS } else { "" });
        let ids = query_catalog(reader, &query).await?.iter().map(|row| row.get(0)).collect();
        Ok(OpenWriters { ids, waited_ms: 0 })
    }

    /// Removes the transactions that have ended.
    pub async fn drop_ended(&self, reader: &TableReader, writers: &mut OpenWriters) -> CallResult<()> {
        if !writers.have_ended() {
            let open = self.list_writers(reader).await?;
            writers.ids.retain(|id| open.ids.contains(id));
        }
        Ok(())
    }
}

/// The transactions that a scan waits for.
pub struct OpenWriters {
    ids: HashSet<String>,
    pub waited_ms: u64,
}

impl OpenWriters {
    pub fn have_ended(&self) -> bool {
        self.ids.is_empty()
    }

    /// Whether they have delayed the rows for so long that the user should know.
    pub fn is_overdue(&self) -> bool {
        !self.have_ended() && self.waited_ms > OVERDUE_MS
    }
}

/// Runs a query that follows [`SEQUENCES`], with the table and the scan column as its parameters.
async fn query_catalog(reader: &TableReader, query: &str) -> CallResult<Vec<tokio_postgres::Row>> {
    let TableReader { session, table, order, .. } = reader;
    session.read(&format!("{SOURCES}{SEQUENCES}{query}"), &[&table.name.to_string(), &order[0].name]).await
}
