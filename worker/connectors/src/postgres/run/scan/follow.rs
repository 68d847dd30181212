//! Polls a table for new rows.
//!
//! A row may be committed after others with a larger value. So each poll has three steps: note the largest value; wait
//! until the transactions that may still insert a smaller one have ended (see `writers`), and for `'scan.delay'`; then read up
//! to that value.

use super::newest::NEWEST_ROWS_MAX;
use super::order::{ScanDeclaration, may_grow};
use super::pages::{ScanBound, TableReader};
use super::position::{ScanAnchor, ScanPage, ScanPosition, ScanStep, StorageFiles};
use super::reset::{ResetEvidence, ResetVerdict, storage_files};
use super::writers::{OpenWriters, ValueOrigin};
use crate::error::{Error, Result};
use crate::postgres::options::{OnScanReset, ScanSettings};
use crate::postgres::run::session::CallResult;
use crate::postgres::run::types::split;

/// Interval for polling the transactions that are still writing.
const LOOK_MS: u64 = 50;

/// The scan of a followed PostgreSQL table, on one connection.
pub struct FollowingScan {
    reader: TableReader,
    origin: ValueOrigin,
    settings: ScanSettings,
    /// The warnings that the next step returns.
    notices: Vec<String>,
    /// Each connection starts with a poll, because it may have reached another server, as after a failover.
    has_polled: bool,
    /// The highest value, if more rows may get it, and the transactions that were open when it appeared.
    open_value: Option<(String, OpenWriters)>,
}

/// A value of the scan column up to which rows of a PostgreSQL table will be read, once the open transactions that may
/// still insert smaller values have ended. It outlives the connection, so that `'scan.delay'` does not start again.
pub struct PendingBound {
    bound: ScanBound,
    writers: OpenWriters,
    /// The table's files when the bound was noted.
    files: StorageFiles,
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

        let origin = ValueOrigin::describe(&reader).await?;
        let mut notices = Vec::from_iter(warn_of_missed_rows(&reader, declared)?);
        if let (Some(why), None) = (&origin.disorder, settings.delay_ms) {
            let what = format!(
                "option 'scan.delay' is missing: rows that are committed out of the order of `{}` would be missed, because \
                 {why}; expected the longest time from assigning a value to its commit, or '0 s' if rows are inserted in order",
                reader.order[0].name
            );
            if position.requires_delay {
                return Err(Error::invalid(what).into());
            }
            notices.push(what);
        }

        Ok(FollowingScan { reader, origin, settings: settings.clone(), notices, has_polled: false, open_value: None })
    }

    pub async fn step(&mut self, position: &ScanPosition, pending: &mut Option<PendingBound>) -> CallResult<ScanStep> {
        let step = match pending {
            Some(_) if self.has_polled => self.read(position, pending).await?,
            _ => self.poll(position, pending).await?,
        };
        self.has_polled = true;

        let awaited = pending.as_ref().map(|pending| &pending.writers);
        let is_held_up =
            awaited.or(self.open_value.as_ref().map(|(_, writers)| writers)).is_some_and(OpenWriters::is_overdue);
        Ok(ScanStep { notices: std::mem::take(&mut self.notices), is_held_up, ..step })
    }

    fn delay_ms(&self) -> u64 {
        self.settings.delay_ms.unwrap_or(0)
    }

    /// Returns the highest value once the transactions that were open when it appeared have ended, so that its rows do not
    /// overtake lower ones.
    async fn settle_open_value(&mut self, value: Option<String>) -> CallResult<Option<String>> {
        let earlier = self.open_value.take().filter(|(earlier, _)| Some(earlier) == value.as_ref());
        let Some(value) = value else { return Ok(None) };

        let writers = match earlier {
            Some((_, mut writers)) => {
                self.origin.drop_ended(&self.reader, &mut writers).await?;
                writers.waited_ms += self.settings.interval_ms.unwrap_or(LOOK_MS);
                writers
            }
            None => self.origin.list_writers(&self.reader).await?,
        };
        let settled = writers.have_ended().then(|| value.clone());
        self.open_value = Some((value, writers));
        Ok(settled)
    }

    /// Looks for new rows. If there are any, sets the bound up to which they will be read.
    async fn poll(&mut self, position: &ScanPosition, pending: &mut Option<PendingBound>) -> CallResult<ScanStep> {
        let files = storage_files(&self.reader).await?;
        let newest = self.newest().await?;
        // Checked after the bound is noted, so that the bound cannot come from a reset that has not been noticed.
        let checked = self.check_reset(position, &files).await?;
        // More rows with the same value may follow, unless the column is unique or a delay gives them time.
        let inclusive = self.reader.table.is_unique(&self.reader.order[..1]) || self.delay_ms() > 0;
        let open_value = self.settle_open_value(newest.clone().filter(|_| !inclusive)).await?;
        let candidate = match pending
            .as_ref()
            .filter(|earlier| !files.has_changed_since(&earlier.files) && checked.after == position.after)
        {
            Some(earlier) => Some((earlier.bound.clone(), earlier.writers.waited_ms)),
            None => newest.map(|value| (ScanBound { value, inclusive }, 0)),
        };
        *pending = match candidate {
            Some((bound, waited_ms)) if self.reader.has_rows(&checked, &bound).await? => {
                let mut writers = self.origin.list_writers(&self.reader).await?;
                writers.waited_ms = waited_ms;
                Some(PendingBound { bound, writers, files })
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
        let Some(PendingBound { bound, writers, files }) = pending else { return Ok(ScanStep::default()) };
        self.origin.drop_ended(&self.reader, writers).await?;
        if !writers.have_ended() || writers.waited_ms < self.delay_ms() {
            writers.waited_ms += LOOK_MS;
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

/// A warning if the scan column is not one that grows.
fn warn_of_missed_rows(reader: &TableReader, declared: &ScanDeclaration) -> Result<Option<String>> {
    let TableReader { table, serial, order, .. } = reader;
    let name = &order[0].name;

    if declared.growing(table, serial)? != order.first() {
        return Ok(Some(format!(
            "the restored position is a value of column `{name}`, and new rows with a smaller `{name}` are missed; set \
             'scan.column' to a column that grows with every new row, and start the job without its state"
        )));
    }
    Ok((!may_grow(&order[0])).then(|| {
        format!("`{name}` is neither a number nor a time; new rows that sort before a row already read are missed")
    }))
}
