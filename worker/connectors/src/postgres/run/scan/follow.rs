//! Polls a table for new rows.
//!
//! A row may be committed after others with a larger value. So each poll has three steps: note the largest value; wait
//! until all transactions that are writing to the table at this moment have ended, and for `'scan.delay'`; then read up
//! to that value. A row that got its value from a sequence is never missed: its transaction held a lock on the table or
//! on the sequence before a larger value existed.

use super::newest::NEWEST_ROWS_MAX;
use super::order::{ScanDeclaration, may_grow};
use super::pages::{ScanBound, TableReader};
use super::position::{ScanAnchor, ScanPage, ScanPosition, ScanStep, StorageFiles};
use super::reset::{ResetEvidence, ResetVerdict, storage_files};
use crate::error::Error;
use crate::postgres::options::{OnScanReset, ScanSettings};
use crate::postgres::run::catalog::{SEQUENCES, SOURCES};
use crate::postgres::run::session::CallResult;
use crate::postgres::run::types::split;
use std::collections::HashSet;

/// Interval for polling the transactions that are still writing.
const LOOK_MS: u64 = 50;

/// If the scan waits this long for open transactions, the wait is reported to the user.
const LONG_MS: u64 = 5_000;

/// Follows [`SEQUENCES`], and finds the transactions that may add rows. A writer locks only the table that it names, so
/// the tables above a partition count too. If a view calls a function that may read any table, all tables count.
const WRITERS: &str = ", above(oid) AS (
    SELECT oid FROM sources UNION SELECT inhparent FROM above JOIN pg_inherits ON inhrelid = above.oid)
  SELECT virtualtransaction FROM pg_locks
  WHERE locktype = 'relation' AND granted AND pid IS DISTINCT FROM pg_backend_pid()
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND mode IN ('RowExclusiveLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
    AND (relation IN (SELECT oid FROM above UNION ALL SELECT oid FROM sequences WHERE column_name = $2)
      OR EXISTS (SELECT FROM sources s JOIN pg_rewrite r ON r.ev_class = s.oid AND r.ev_type = '1'
        JOIN pg_depend d ON d.classid = 'pg_rewrite'::regclass AND d.objid = r.oid AND d.refclassid = 'pg_proc'::regclass
        JOIN pg_proc p ON p.oid = d.refobjid AND p.provolatile <> 'i'))";

/// Follows [`SEQUENCES`], and finds the reason why locks do not show all rows that may still come, if there is one.
const HIDDEN_WRITERS: &str = " SELECT CASE
    WHEN pg_is_in_recovery() THEN 'the server is a replica'
    WHEN EXISTS (SELECT FROM sources s JOIN pg_class c ON c.oid = s.oid WHERE c.relkind IN ('f', 'm'))
      THEN 'the rows come from a foreign table or a materialized view'
    WHEN EXISTS (SELECT FROM sequences s JOIN pg_sequence q ON q.seqrelid = s.oid WHERE s.column_name = $2 AND q.seqcache > 1)
      THEN 'the sequence has a CACHE' END";

/// The scan of a followed PostgreSQL table, on one connection.
pub struct FollowingScan {
    reader: TableReader,
    settings: ScanSettings,
    /// The warnings that the next step returns.
    notices: Vec<String>,
    /// Each connection starts with a poll, because it may have reached another server, as after a failover.
    has_polled: bool,
}

/// A value of the scan column up to which rows of a PostgreSQL table will be read, once the open transactions that may
/// still insert smaller values have ended. It outlives the connection, so that `'scan.delay'` does not start again.
pub struct PendingBound {
    bound: ScanBound,
    writers: HashSet<String>,
    /// The table's files when the bound was noted.
    files: StorageFiles,
    waited_ms: u64,
}

impl PendingBound {
    /// Whether open transactions have delayed the rows for so long that the user should know.
    pub fn is_overdue(&self) -> bool {
        !self.writers.is_empty() && self.waited_ms > LONG_MS
    }
}

impl FollowingScan {
    pub async fn open(
        mut reader: TableReader,
        declared: &ScanDeclaration,
        settings: &ScanSettings,
        position: &ScanPosition,
    ) -> CallResult<FollowingScan> {
        if !position.has_begun() {
            reader.order = declared.followed_order(&reader.table, &reader.serial)?;
        }

        if position.cursor.is_some() {
            let what = format!(
                "{} was being read once by a cursor, and polling for new rows ('scan.interval') cannot \
                 resume from that position",
                reader.table.name
            );
            return Err(Error::invalid(what).into());
        }

        let mut scan = FollowingScan { reader, settings: settings.clone(), notices: Vec::new(), has_polled: false };
        scan.warn_of_missed_rows(declared).await?;
        Ok(scan)
    }

    /// Adds a warning if new rows may appear below the position.
    async fn warn_of_missed_rows(&mut self, declared: &ScanDeclaration) -> CallResult<()> {
        let TableReader { table, serial, order, .. } = &self.reader;
        let name = &order[0].name;
        let has_delay = self.settings.delay_ms > 0;
        let is_whole_key = order.len() == 1 && !declared.primary_key.is_empty();
        let hidden: Option<String> = self.catalog(HIDDEN_WRITERS).await?[0].get(0);

        let notice = if declared.growing(table, serial)? != order.first() {
            format!(
                "the restored position is a value of column `{name}`, and new rows with a smaller `{name}` \
                 are missed; set 'scan.column' to a column that grows with every new row, and start the job \
                 without its state"
            )
        } else if !may_grow(&order[0]) {
            format!("`{name}` is neither a number nor a time; new rows that sort before a row already read are missed")
        } else if let Some(why) = hidden.filter(|_| !has_delay) {
            format!("{why}, so rows that are committed out of order are missed; set 'scan.delay'")
        } else if declared.column.is_none() && !is_whole_key && !serial.contains(name) && !has_delay {
            format!(
                "rows are followed by `{name}`; if they are inserted out of that order, set 'scan.delay' so that none is \
                 missed, or set 'scan.column' to a column that a sequence fills"
            )
        } else {
            return Ok(());
        };

        self.notices.push(notice);
        Ok(())
    }

    /// Runs a query that follows [`SEQUENCES`], with the table and the scan column as its parameters.
    async fn catalog(&self, query: &str) -> CallResult<Vec<tokio_postgres::Row>> {
        let TableReader { session, table, order, .. } = &self.reader;
        session.read(&format!("{SOURCES}{SEQUENCES}{query}"), &[&table.name.to_string(), &order[0].name]).await
    }

    async fn writers(&self) -> CallResult<HashSet<String>> {
        Ok(self.catalog(WRITERS).await?.iter().map(|row| row.get(0)).collect())
    }

    pub async fn step(&mut self, position: &ScanPosition, pending: &mut Option<PendingBound>) -> CallResult<ScanStep> {
        let step = match pending {
            Some(_) if self.has_polled => self.read(position, pending).await?,
            _ => self.poll(position, pending).await?,
        };
        self.has_polled = true;
        Ok(ScanStep { notices: std::mem::take(&mut self.notices), ..step })
    }

    /// Looks for new rows. If there are any, sets the bound up to which they will be read.
    async fn poll(&mut self, position: &ScanPosition, pending: &mut Option<PendingBound>) -> CallResult<ScanStep> {
        let files = storage_files(&self.reader).await?;
        let newest = self.newest().await?;
        // Checked after the bound is noted, so that the bound cannot come from a reset that has not been noticed.
        let checked = self.check_reset(position, &files).await?;
        // More rows with the same value may follow, unless the column is unique or a delay gives them time.
        let inclusive = self.reader.table.is_unique(&self.reader.order[..1]) || self.settings.delay_ms > 0;
        // The newest rows must not overtake lower ones that are still uncommitted.
        let open_value = if !inclusive && self.writers().await?.is_empty() { newest.clone() } else { None };
        let candidate = match pending
            .as_ref()
            .filter(|earlier| !files.has_changed_since(&earlier.files) && checked.after == position.after)
        {
            Some(earlier) => Some((earlier.bound.clone(), earlier.waited_ms)),
            None => newest.map(|value| (ScanBound { value, inclusive }, 0)),
        };
        *pending = match candidate {
            Some((bound, waited_ms)) if self.reader.has_rows(&checked, &bound).await? => {
                Some(PendingBound { bound, writers: self.writers().await?, files, waited_ms })
            }
            _ => None,
        };
        let wait_ms = if pending.is_some() { 0 } else { self.settings.interval_ms.unwrap_or(LOOK_MS) };

        let mut page = ScanPage { rows: vec![], position: checked };
        if pending.is_none()
            && let Some(value) = open_value
        {
            match self.reader.read_newest(&page.position, value).await? {
                Some(newest) => page = newest,
                None => self.notices.push(format!(
                    "more than {NEWEST_ROWS_MAX} rows have the highest `{}`; they wait for a higher value",
                    self.reader.order[0].name
                )),
            }
        }

        let page = Some(page).filter(|page| page.position != *position);
        Ok(ScanStep { page, wait_ms, ..ScanStep::default() })
    }

    /// Reads a page up to the bound, once it is safe to do so.
    async fn read(&self, position: &ScanPosition, pending: &mut Option<PendingBound>) -> CallResult<ScanStep> {
        let Some(PendingBound { bound, writers, files, waited_ms }) = pending else { return Ok(ScanStep::default()) };
        if !writers.is_empty() {
            let still = self.writers().await?;
            writers.retain(|writer| still.contains(writer));
        }
        if !writers.is_empty() || *waited_ms < self.settings.delay_ms {
            *waited_ms += LOOK_MS;
            return Ok(ScanStep { wait_ms: LOOK_MS, ..ScanStep::default() });
        }

        let mut page = self.reader.page(position, bound).await?;
        if storage_files(&self.reader).await?.has_changed_since(files) {
            // The page may be from after a reset. The next poll decides.
            *pending = None;
            return Ok(ScanStep::default());
        }

        if page.position.after != position.after {
            let value = page.position.after[0].clone();
            page.position.anchor = Some(ScanAnchor { value, version: String::new(), files: files.clone() });
        }
        if std::mem::take(&mut page.position.ended) {
            *pending = None;
        }
        Ok(ScanStep { page: Some(page), ..ScanStep::default() })
    }

    /// The largest value of the scan column. Times in the future do not count: reading one would move the position past
    /// all rows that are inserted until then.
    async fn newest(&mut self) -> CallResult<Option<String>> {
        let TableReader { session, order, rows, .. } = &self.reader;
        let column = order[0].of_t();
        let now = match split(&order[0].ty).0.as_str() {
            "timestamp with time zone" => Some("now()"),
            // These values may be in any time zone, and none is more than 14 hours ahead of UTC.
            "timestamp without time zone" | "date" => Some("localtimestamp + interval '14 hours'"),
            _ => None,
        };

        let ahead =
            |margin: &str| now.map_or("false".to_owned(), |now| format!("{column} > {now} + interval '{margin}'"));
        let select = format!("SELECT {column}::text, {}, {} {rows}", ahead("0"), ahead("1 minute"));

        // NULLs come first in this order.
        let found = session.read_typed(&format!("{select} ORDER BY {column} DESC LIMIT 1"), &[]).await?;
        let Some(row) = found.first() else { return Ok(None) };
        let value = row.get::<_, Option<String>>(0).ok_or_else(|| self.reader.null_error(0))?;
        let Some(now) = now.filter(|_| row.get(1)) else { return Ok(Some(value)) };
        let sql = format!("{select} AND {column} <= {now} ORDER BY {column} DESC LIMIT 1");
        let found = session.read_typed(&sql, &[]).await?;
        if row.get(2) {
            self.notices
                .push(format!("rows whose `{}` is ahead of the server's clock wait until that time", order[0].name));
        }
        Ok(found.first().map(|row| row.get(0)))
    }

    /// Applies `'scan.on-reset'` if the scan column has gone back. Returns the position to continue from.
    async fn check_reset(&mut self, position: &ScanPosition, files: &StorageFiles) -> CallResult<ScanPosition> {
        let (Some(at), previous) = (position.after.first(), position.anchor.as_ref()) else {
            return Ok(position.clone());
        };

        let Some(evidence) = ResetEvidence::gather(&self.reader, &position.after, previous, files).await? else {
            return Ok(position.clone());
        };

        let name = &self.reader.order[0].name;
        let table = &self.reader.table.name;
        let what = format!(
            "column `{name}` of {table} has gone back to lower values: there are new rows at or below {at}, the value up to \
             which the table was already read"
        );
        let mut position = ScanPosition { anchor: Some(evidence.anchor.clone()), ..position.clone() };

        match (evidence.verdict(previous), self.settings.on_reset) {
            (ResetVerdict::No, _) => {}
            (ResetVerdict::Possibly, _) => self.notices.push(format!(
                "`{name}` may have gone back: the rows at {at}, up to which the table was read, were deleted or rewritten; new \
                 rows up to that value are not read"
            )),
            (ResetVerdict::Yes, OnScanReset::Fail) => {
                let remedy = "set 'scan.on-reset' to 'restart' to read the table again, or to 'continue' to skip these rows";
                return Err(Error::invalid(format!("{what}; {remedy}")).into());
            }
            (ResetVerdict::Yes, OnScanReset::Continue) => self.notices.push(format!("{what}; they are skipped")),
            (ResetVerdict::Yes, OnScanReset::Restart) => {
                self.notices.push(format!("{what}; the table is read again from its first row"));
                position = ScanPosition { after: Vec::new(), anchor: None, delivered: Default::default(), ..position };
            }
        }
        Ok(position)
    }
}
