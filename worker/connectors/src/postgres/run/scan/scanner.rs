//! The thread that reads a table: it connects, takes the steps of the scan, and retries after temporary errors.

use super::follow::{FollowingScan, PendingBound};
use super::once::BoundedScan;
use super::order::ScanDeclaration;
use super::pages::TableReader;
use super::position::{ScanPage, ScanPosition, ScanStep};
use super::snapshot::SnapshotScan;
use crate::error::{Error, ErrorCode, ErrorContext};
use crate::metrics::StallReporter;
use crate::net::retry::{AttemptError, RetryAttempts, RetryPolicy};
use crate::postgres::name::TableName;
use crate::postgres::options::ScanSettings;
use crate::postgres::run::catalog::DatabaseTable;
use crate::postgres::run::dial::PostgresDialler;
use crate::postgres::run::session::{CallResult, PostgresSession};
use ef_proto::rpc::SubtaskStallKind;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

const HELD_UP: &str = "new rows wait for an open transaction that may still commit older rows; see pg_stat_activity";

/// Reads a PostgreSQL table page by page, on its own thread.
pub struct TableScanner {
    pub dialler: PostgresDialler,
    pub table: TableName,
    pub declared: ScanDeclaration,
    pub settings: ScanSettings,
    pub position: ScanPosition,
    pub server: StallReporter,
    pub jitter: SmallRng,
}

/// A message from the thread that reads a PostgreSQL table to its task.
pub enum ScanEvent {
    Page(Box<ScanPage>),
    /// A warning for the user.
    Notice(String),
    Failed(Error),
}

/// The scan on the current connection.
enum Scan {
    Bounded(BoundedScan),
    Following(Box<FollowingScan>),
    Snapshots(SnapshotScan),
}

/// The channels to the thread that reads a PostgreSQL table. Dropping them stops the thread.
pub struct ScanThread {
    table: String,
    events: Receiver<ScanEvent>,
    _left: SyncSender<()>,
}

impl ScanThread {
    /// Waits a moment for the next event.
    pub fn next(&self) -> Option<ScanEvent> {
        match self.events.recv_timeout(Duration::from_millis(5)) {
            Ok(event) => Some(event),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => {
                let what = format!("the thread that reads table `{}` has ended", self.table);
                Some(ScanEvent::Failed(Error::new(ErrorCode::Internal, what)))
            }
        }
    }
}

impl TableScanner {
    /// Starts the thread. `table` is the table's name in the SQL.
    pub fn start(self, table: &str) -> Result<ScanThread, Error> {
        // One page is queued for the task, so that it is read while another is processed.
        let (sender, events) = sync_channel(1);
        let (left, leaves) = sync_channel(0);
        let thread = std::thread::Builder::new().name(format!("postgres {table}"));
        thread
            .spawn(move || self.run(&sender, &leaves))
            .unavailable(|| format!("cannot start a thread for table `{table}`"))?;
        Ok(ScanThread { table: table.to_owned(), events, _left: left })
    }

    /// Runs until the table is read, or the source is dropped, which disconnects `left`.
    fn run(mut self, events: &SyncSender<ScanEvent>, left: &Receiver<()>) {
        let mut scan = None;
        let mut pending = None;
        let mut warned = Vec::new();
        let mut attempts = RetryAttempts::new(RetryPolicy { retries_max: None });
        let waits = |ms| matches!(left.recv_timeout(Duration::from_millis(ms)), Err(RecvTimeoutError::Timeout));

        while !self.position.ended {
            let wait_ms = match self.step(&mut scan, &mut pending) {
                Ok(ScanStep { page, notices, wait_ms, is_held_up }) => {
                    if is_held_up {
                        self.server.report_stall(SubtaskStallKind::Server, self.dialler.with_server(HELD_UP))
                    } else {
                        self.server.clear()
                    }

                    attempts.failures = 0;
                    if let Some(page) = &page {
                        self.position = page.position.clone();
                    }

                    // A lasting condition returns the same notice at each poll.
                    let fresh: Vec<String> =
                        notices.iter().filter(|notice| !warned.contains(*notice)).cloned().collect();
                    if !notices.is_empty() {
                        warned = notices;
                    }

                    let mut all =
                        fresh.into_iter().map(ScanEvent::Notice).chain(page.map(Box::new).map(ScanEvent::Page));
                    if all.any(|event| events.send(event).is_err()) {
                        return;
                    }
                    wait_ms
                }
                Err(AttemptError::Never(error)) => {
                    // Sending fails only if the task has ended.
                    let _ = events.send(ScanEvent::Failed(error));
                    return;
                }
                Err(AttemptError::Later(why)) => {
                    self.server.report_stall(SubtaskStallKind::Server, why.as_str());
                    let wait_ms = attempts.failed(None, self.jitter.random()).unwrap_or_default();
                    if attempts.should_log() {
                        tracing::warn!("{why}; {} attempts have failed", attempts.failures);
                    }
                    scan = None;
                    wait_ms
                }
            };

            if !waits(wait_ms) {
                return;
            }
        }
    }

    fn step(&mut self, scan: &mut Option<Scan>, pending: &mut Option<PendingBound>) -> Result<ScanStep, AttemptError> {
        let scan = match scan {
            Some(scan) => scan,
            None => {
                let session = self.dialler.connect()?;
                scan.insert(self.dialler.run(self.open(session))?)
            }
        };
        match scan {
            Scan::Bounded(scan) => self.dialler.run(scan.step(&self.position)),
            Scan::Following(scan) => self.dialler.run(scan.step(&self.position, pending)),
            Scan::Snapshots(scan) => self.dialler.run(scan.step()),
        }
    }

    async fn open(&self, session: PostgresSession) -> CallResult<Scan> {
        let TableScanner { declared, settings, position, .. } = self;
        let table = DatabaseTable::describe(&session, &self.table).await?;
        let reader = TableReader::open(session, table, declared, settings, position).await?;
        Ok(match settings.interval_ms {
            None => Scan::Bounded(BoundedScan::open(reader, declared, position).await?),
            Some(interval_ms) if settings.is_snapshot => {
                Scan::Snapshots(SnapshotScan::new(reader, declared, interval_ms)?)
            }
            Some(_) => Scan::Following(Box::new(FollowingScan::open(reader, declared, settings, position).await?)),
        })
    }
}
