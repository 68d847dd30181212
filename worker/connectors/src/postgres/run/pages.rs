//! Reads a table in the order of an increasing column, a page at a time, on its own thread.
//!
//! While the table is followed, a row may be committed after others with a larger value. So each poll has three steps:
//! note the largest value; wait until all transactions that are writing to the table at this moment have ended, and for
//! `'scan.delay'`; then read up to that value. A row that got its value from a sequence while it was inserted is never
//! missed: its transaction held a lock on the table before a larger value existed.

use super::columns::{DatabaseColumn, TransferDirection, check, columns, find, from_text, json_row};
use super::session::{PostgresCallError, PostgresDialler, PostgresSession};
use crate::error::{Error, Result};
use crate::metrics::StallReporter;
use crate::net::retry::{AttemptError, RetryAttempts, RetryPolicy};
use crate::postgres::name::{TableName, quoted};
use ef_proto::rpc::SubtaskStallKind;
use ef_proto::schema::Field;
use rand::Rng;
use rand::rngs::SmallRng;
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender};
use std::time::Duration;

/// Interval for polling the transactions that are still writing.
const LOOK_MS: u64 = 50;

/// If the scan waits this long for open transactions, the wait is reported to the user.
const LONG_MS: u64 = 5_000;
const HELD_UP: &str = "new rows wait for a transaction that writes to the table and may have older ones";

/// Maximum size of a page. Rows with the same value in the column, and no PRIMARY KEY to distinguish them, must be read
/// in one page.
const ROWS_MAX: usize = 1_000_000;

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
}

/// The rows that one query has read from a PostgreSQL table, and the read position after them.
#[derive(Debug)]
pub struct ScanPage {
    /// The rows as JSON objects.
    pub rows: Vec<String>,
    pub position: ScanPosition,
}

/// Reads a PostgreSQL table page by page, in the order of an increasing column, on its own thread.
pub struct TableScanner {
    pub dialler: PostgresDialler,
    pub table: TableName,
    /// The columns to select.
    pub fields: Vec<Field>,
    /// The ordering columns: the increasing column, then the PRIMARY KEY.
    pub order: Vec<String>,
    /// The ordering columns include the PRIMARY KEY, so no two rows are equal in all of them.
    pub is_unique: bool,
    /// Poll interval. None: the table is read once.
    pub interval_ms: Option<u64>,
    pub delay_ms: u64,
    pub fetch_rows: usize,
    pub position: ScanPosition,
    pub server: StallReporter,
    pub jitter: SmallRng,
}

/// A connection, with the database's description of the ordering columns.
struct Connection {
    session: PostgresSession,
    order: Vec<DatabaseColumn>,
}

/// The result of one poll of the table.
enum ScanPoll {
    Page(ScanPage),
    /// There are no new rows to read yet.
    Nothing,
}

/// The value of the scan column up to which rows may be read now.
#[derive(Clone, Debug)]
struct Bound {
    value: String,
    /// Rows with exactly this value may be read too.
    inclusive: bool,
}

impl TableScanner {
    /// Runs until the table is read, or the source is dropped, which disconnects `left`.
    pub fn run(mut self, pages: &SyncSender<Result<ScanPage>>, left: &Receiver<()>) {
        let (mut connection, mut bound) = (None, None);
        let mut attempts = RetryAttempts::new(RetryPolicy { retries_max: None });
        let waits = |ms| matches!(left.recv_timeout(Duration::from_millis(ms)), Err(RecvTimeoutError::Timeout));
        while !self.position.ended {
            let wait_ms = match self.look(&mut connection, &mut bound) {
                Ok(looked) => {
                    match bound.as_ref().is_some_and(PendingBound::is_long) {
                        true => self.server.meets(SubtaskStallKind::Server, self.dialler.with_server(HELD_UP)),
                        false => self.server.clear(),
                    }
                    attempts.failures = 0;
                    match looked {
                        ScanPoll::Page(page) => {
                            self.position = page.position.clone();
                            if pages.send(Ok(page)).is_err() {
                                return;
                            }
                            0
                        }
                        ScanPoll::Nothing => match bound {
                            // Open transactions are being awaited.
                            Some(_) => LOOK_MS,
                            None => self.interval_ms.unwrap_or(LOOK_MS),
                        },
                    }
                }
                Err(AttemptError::Never(error)) => {
                    // Sending fails only if the task has ended.
                    let _ = pages.send(Err(error));
                    return;
                }
                Err(AttemptError::Later(why)) => {
                    connection = None;
                    self.server.meets(SubtaskStallKind::Server, why.as_str());
                    let wait_ms = attempts.failed(None, self.jitter.random()).unwrap_or(LOOK_MS);
                    if attempts.should_log() {
                        tracing::warn!("{why}; {} attempts have failed", attempts.failures);
                    }
                    wait_ms
                }
            };
            if wait_ms > 0 && !waits(wait_ms) {
                return;
            }
        }
    }

    fn look(
        &mut self,
        connection: &mut Option<Connection>,
        bound: &mut Option<PendingBound>,
    ) -> std::result::Result<ScanPoll, AttemptError> {
        if connection.is_none() {
            let session = self.dialler.connect()?;
            *connection = Some(self.dialler.run(self.examine(session))?);
        }
        let connection = connection.as_ref().expect("just made");
        self.dialler.run(self.next(connection, bound))
    }

    async fn examine(&self, session: PostgresSession) -> std::result::Result<Connection, PostgresCallError> {
        let real = columns(&session, &self.table).await?;
        check(&self.table, &self.fields, &real, TransferDirection::Read)?;
        let order =
            self.order.iter().map(|name| find(&self.table, name, &real).cloned()).collect::<Result<Vec<_>>>()?;
        if let Some(column) = order.iter().find(|column| !column.not_null) {
            let what = format!(
                "column `{}` of {} may be NULL, and rows with NULL in it would not be read",
                column.name, self.table
            );
            return Err(Error::invalid(format!("{what}, expected NOT NULL or another 'scan.column'")).into());
        }
        Ok(Connection { session, order })
    }

    async fn next(
        &self,
        connection: &Connection,
        waiting: &mut Option<PendingBound>,
    ) -> std::result::Result<ScanPoll, PostgresCallError> {
        if self.interval_ms.is_none() {
            let until = match &self.position.until {
                Some(until) => Some(until.clone()),
                None => self.newest(connection).await?,
            };
            let Some(value) = until else {
                let position = ScanPosition { ended: true, ..self.position.clone() };
                return Ok(ScanPoll::Page(ScanPage { rows: vec![], position }));
            };
            let mut page = self.page(connection, &Bound { value: value.clone(), inclusive: true }).await?;
            page.position.until = Some(value);
            return Ok(ScanPoll::Page(page));
        }
        if waiting.is_none() {
            let Some(value) = self.newest(connection).await? else { return Ok(ScanPoll::Nothing) };
            // More rows with the same value may follow, unless the column is unique or a delay gives them time.
            let inclusive = connection.order[0].unique || self.delay_ms > 0;
            let bound = Bound { value, inclusive };
            if !self.is_new(connection, &bound).await? {
                return Ok(ScanPoll::Nothing);
            }
            let writers = self.writers(connection).await?;
            *waiting = Some(PendingBound { bound, writers, left_ms: self.delay_ms + LOOK_MS, looks: 0 });
        }
        let now = waiting.as_mut().expect("just made");
        if !now.writers.is_empty() {
            let still = self.writers(connection).await?;
            now.writers.retain(|writer| still.contains(writer));
        }
        now.left_ms = now.left_ms.saturating_sub(LOOK_MS);
        if !now.writers.is_empty() || now.left_ms > 0 {
            now.looks += 1;
            return Ok(ScanPoll::Nothing);
        }
        let page = self.page(connection, &now.bound).await?;
        if page.position.ended {
            *waiting = None;
        }
        let position = ScanPosition { ended: false, ..page.position };
        Ok(ScanPoll::Page(ScanPage { position, ..page }))
    }

    async fn newest(&self, connection: &Connection) -> std::result::Result<Option<String>, PostgresCallError> {
        let sql = format!("SELECT max({})::text FROM {}", quoted(&self.order[0]), self.table);
        Ok(connection.session.query(&sql, &[]).await?[0].get(0))
    }

    async fn is_new(&self, connection: &Connection, bound: &Bound) -> std::result::Result<bool, PostgresCallError> {
        let (filter, values) = self.filter(connection, bound);
        let sql = format!("SELECT EXISTS (SELECT FROM {} t WHERE {filter})", self.table);
        Ok(connection.session.query(&sql, &parameters(&values)).await?[0].get(0))
    }

    /// The transactions that are writing to the table.
    async fn writers(&self, connection: &Connection) -> std::result::Result<HashSet<String>, PostgresCallError> {
        const WRITERS: &str = "SELECT virtualtransaction FROM pg_locks
            WHERE locktype = 'relation' AND relation = $1::text::regclass AND granted AND pid IS DISTINCT FROM pg_backend_pid()
              AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
              AND mode IN ('RowExclusiveLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')";
        let rows = connection.session.query(WRITERS, &[&self.table.to_string()]).await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    /// The SQL condition for rows after the position and up to the bound, and its parameter values.
    fn filter(&self, connection: &Connection, bound: &Bound) -> (String, Vec<String>) {
        let typed = |at: usize, column: &DatabaseColumn| from_text(&format!("${at}::text"), None, &column.ty);
        let compared = if bound.inclusive { "<=" } else { "<" };
        let first = quoted(&self.order[0]);
        let mut filter = format!("t.{first} {compared} {}", typed(1, &connection.order[0]));
        let mut values = vec![bound.value.clone()];
        if !self.position.after.is_empty() {
            let names: Vec<String> = self.order.iter().map(|name| format!("t.{}", quoted(name))).collect();
            let after = connection.order.iter().enumerate().map(|(at, column)| typed(at + 2, column));
            filter += &format!(" AND ({}) > ({})", names.join(", "), after.collect::<Vec<_>>().join(", "));
            values.extend(self.position.after.iter().cloned());
        }
        (filter, values)
    }

    /// Reads the next page of rows. If no row up to `bound` is left, the page's position is marked as ended.
    async fn page(&self, connection: &Connection, bound: &Bound) -> std::result::Result<ScanPage, PostgresCallError> {
        let (filter, values) = self.filter(connection, bound);
        let names: Vec<String> = self.order.iter().map(|name| format!("t.{}", quoted(name))).collect();
        let texts: Vec<String> = names.iter().map(|name| format!("{name}::text")).collect();
        let mut limit = self.fetch_rows;
        loop {
            let sql = format!(
                "SELECT {}, {} FROM {} t WHERE {filter} ORDER BY {} LIMIT {limit}",
                json_row(&self.fields),
                texts.join(", "),
                self.table,
                names.join(", "),
            );
            let found = connection.session.query(&sql, &parameters(&values)).await?;
            let key = |row: &tokio_postgres::Row| (1..=texts.len()).map(|at| row.get(at)).collect::<Vec<String>>();
            let is_last = found.len() < limit;
            let mut whole = found.len();
            if !is_last && !self.is_unique {
                // Never split rows with equal ordering values across pages: the position could not distinguish them.
                let last = found.last().map(key);
                whole = found.iter().rposition(|row| Some(key(row)) != last).map_or(0, |at| at + 1);
            }
            if whole == 0 && !is_last {
                if limit >= ROWS_MAX {
                    let what = format!("more than {ROWS_MAX} rows have the same `{}`", self.order[0]);
                    return Err(
                        Error::invalid(format!("{what}, expected a PRIMARY KEY that distinguishes them")).into()
                    );
                }
                limit *= 2;
                continue;
            }
            let mut position = ScanPosition { ended: is_last, ..self.position.clone() };
            if let Some(last) = found[..whole].last() {
                position.after = key(last);
            }
            return Ok(ScanPage { rows: found[..whole].iter().map(|row| row.get(0)).collect(), position });
        }
    }
}

/// A value of the scan column up to which rows will be read, once the open transactions that may still insert smaller
/// values have ended.
struct PendingBound {
    bound: Bound,
    writers: HashSet<String>,
    /// The remaining part of `'scan.delay'`.
    left_ms: u64,
    /// Number of polls spent waiting so far.
    looks: u64,
}

impl PendingBound {
    fn is_long(&self) -> bool {
        !self.writers.is_empty() && self.looks * LOOK_MS > LONG_MS
    }
}

fn parameters(values: &[String]) -> Vec<&(dyn tokio_postgres::types::ToSql + Sync)> {
    values.iter().map(|value| value as &(dyn tokio_postgres::types::ToSql + Sync)).collect()
}
