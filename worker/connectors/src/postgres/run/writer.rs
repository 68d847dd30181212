//! Writes each batch to the table in one transaction, with its commit mark if it has one.
//!
//! If the server refuses a batch because of a row, a second transaction writes it in parts, each under a savepoint. A
//! refused part is halved until only the rows at fault are left out. They are reported after the commit. A batch that
//! exceeds a limit of the server is halved in the same way, but no row is left out for that.

use super::batch::{CopyLayout, PostgresCommitMark, PostgresWriteBatch};
use super::catalog::DatabaseTable;
use super::dial::PostgresDialler;
use super::fence::ConnectionFence;
use super::lineage::RewindCheck;
use super::marks::{CommitMarksTable, RefusedRow, RefusedRowList};
use super::refusal::{PostgresServerError, exceeds_limit};
use super::session::{CallResult, PostgresCallError, PostgresSession};
use super::target::WriteTarget;
use crate::delivery::{DeliveryClient, DeliveryOutcome, Halving};
use crate::error::Result;
use crate::net::retry::AttemptError;
use crate::postgres::name::TableName;
use crate::postgres::options::PostgresSettings;
use crate::{RejectedRows, SubtaskContext};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio_postgres::error::SqlState;

/// The client that writes batches to a PostgreSQL table, on the sink's delivery thread.
pub struct PostgresWriter {
    dialler: PostgresDialler,
    fence: ConnectionFence,
    connection: Option<Connection>,
    table: TableName,
    /// The layout of this sink's own rows.
    layout: CopyLayout,
    rejected: RejectedRows,
    /// The newest epoch of this sink instance whose rows are committed in PostgreSQL.
    written: Arc<AtomicU64>,
    /// The unique name with which the commit marks of this sink instance end. None: no row has a commit mark.
    writer: Option<String>,
    /// Made on the first connection, before any row is written.
    rewind_check: Option<RewindCheck>,
}

/// A connection to PostgreSQL, and what was found out about the server through it.
struct Connection {
    session: PostgresSession,
    is_pooled: bool,
    target: WriteTarget,
    marks: CommitMarksTable,
}

/// The writing of one batch.
struct BatchWrite<'a> {
    session: &'a PostgresSession,
    batch: &'a PostgresWriteBatch,
    layout: &'a CopyLayout,
    marks: CommitMarksTable,
    rejected: &'a RejectedRows,
}

impl PostgresWriter {
    /// Creates the writer without connecting. `writer`: the name in its own commit marks; None: no row has a mark.
    pub fn new(
        settings: &PostgresSettings,
        layout: CopyLayout,
        writer: Option<String>,
        rewind_check: Option<RewindCheck>,
        rejected: RejectedRows,
        place: &SubtaskContext,
    ) -> Result<PostgresWriter> {
        let fence = ConnectionFence::new(place);
        Ok(PostgresWriter {
            dialler: PostgresDialler::new(&settings.server, fence.application_name(), place)?,
            fence,
            connection: None,
            table: settings.table.clone(),
            layout,
            rejected,
            written: Arc::default(),
            writer,
            rewind_check,
        })
    }

    pub fn written(&self) -> Arc<AtomicU64> {
        self.written.clone()
    }

    fn deliver(&mut self, batch: &PostgresWriteBatch) -> std::result::Result<(), AttemptError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let session = self.dialler.connect()?;
                let connection = self.dialler.run(self.prepare(session))?;
                self.rewind_check = None;
                connection
            }
        };

        if !batch.chunks.is_empty() {
            self.dialler.run(self.write(&mut connection, batch))?;
        }

        self.connection = Some(connection);
        if let (Some(mark), Some(writer)) = (&batch.mark, &self.writer)
            && mark.writer.ends_with(writer)
        {
            self.written.store(mark.epoch, Ordering::Release);
        }
        Ok(())
    }

    /// Prepares a new connection. Every problem with the table is detected here, before there are rows.
    async fn prepare(&self, session: PostgresSession) -> CallResult<Connection> {
        let is_pooled = self.fence.is_pooled(&session).await?;
        self.fence.end_stale(&session, is_pooled).await?;
        let table = DatabaseTable::describe(&session, &self.table).await?;
        let target = WriteTarget::new(&table, &self.layout, is_pooled)?;
        session.begin_write().await?;
        target.open(&session).await?;
        target.write(&session, Bytes::new(), false).await?;
        session.execute("ROLLBACK").await?;

        let marks = CommitMarksTable(table.name.beside(&self.layout.marks_table));
        if self.writer.is_some() {
            marks.create_if_missing(&session).await?;
        }
        if let Some(check) = &self.rewind_check {
            check.run(&session, &marks, &table.name).await?;
        }
        Ok(Connection { session, is_pooled, target, marks })
    }

    async fn write(&self, connection: &mut Connection, batch: &PostgresWriteBatch) -> CallResult<()> {
        let Connection { session, is_pooled, target, marks } = connection;
        let layout = batch.layout.as_ref().unwrap_or(&self.layout);
        let rejected = &self.rejected;
        let mut write = BatchWrite { session, batch, layout, marks: marks.clone(), rejected };

        if *layout != self.layout {
            // A table of marks that no longer exists was renamed to the current one.
            let earlier = CommitMarksTable(marks.0.beside(&layout.marks_table));
            if earlier.exists(session).await? {
                write.marks = earlier;
            }
            return self.write_restored(&write, *is_pooled).await;
        }

        match write.whole(target).await {
            Err(error)
                if is_too_large(&error) || error.server_error().is_some_and(|error| target.blames_row(error)) =>
            {
                session.execute("ROLLBACK").await?;
                // The stage may be out of date: a column may have been widened since the connection was opened.
                *target = WriteTarget::new(&DatabaseTable::describe(session, &self.table).await?, layout, *is_pooled)?;
                write.in_parts(target).await
            }
            done => done,
        }
    }

    /// Writes rows from the checkpoint of a job whose sink had other columns or another key.
    async fn write_restored(&self, write: &BatchWrite<'_>, is_pooled: bool) -> CallResult<()> {
        // Rows that are written already need not fit the table any more.
        if !write.begin().await? {
            return Ok(());
        }
        write.session.execute("ROLLBACK").await?;
        let table = DatabaseTable::describe(write.session, &self.table).await?;
        let target = WriteTarget::new(&table, write.layout, is_pooled).map_err(|error| {
            let what = "the checkpoint has unwritten rows with the job's earlier columns, so the table must keep \
                 those columns until the rows are written";
            error.with_message(format!("{what}: {}", error.message))
        })?;
        write.in_parts(&target).await
    }
}

impl BatchWrite<'_> {
    fn mark(&self) -> Option<&PostgresCommitMark> {
        self.batch.mark.as_ref()
    }

    /// Begins the transaction with the commit mark. False: an earlier one has written the batch, and nothing is left to do.
    async fn begin(&self) -> CallResult<bool> {
        self.session.begin_write().await?;
        let Some(mark) = self.mark() else { return Ok(true) };
        if self.marks.insert(self.session, mark).await? {
            return Ok(true);
        }
        self.session.execute("ROLLBACK").await?;
        self.report(&self.marks.refused(self.session, mark).await?)?;
        Ok(false)
    }

    /// Writes all rows or none.
    async fn whole(&self, target: &WriteTarget) -> CallResult<()> {
        if !self.begin().await? {
            return Ok(());
        }
        target.open(self.session).await?;
        for (at, chunk) in self.batch.chunks.iter().enumerate() {
            if at > 0 {
                target.clear(self.session).await?;
            }
            target.write(self.session, chunk.unpack()?, chunk.deletes).await?;
        }
        self.session.execute("COMMIT").await
    }

    /// Writes the rows that the server accepts, and reports the others.
    async fn in_parts(&self, target: &WriteTarget) -> CallResult<()> {
        let session = self.session;
        if !self.begin().await? {
            return Ok(());
        }

        target.open(session).await?;
        // An error that occurs without any rows, as in a trigger for each statement, is not the fault of one.
        target.write(session, Bytes::new(), false).await?;

        // A deferred constraint would fail the COMMIT, which belongs to no part.
        session.execute("SET CONSTRAINTS ALL IMMEDIATE; SAVEPOINT part").await?;
        let mut refused = RefusedRowList::default();
        let mut first = 0;

        for chunk in &self.batch.chunks {
            let lines = chunk.lines()?;
            let mut parts = Halving::new(lines.count());
            while let Some(part) = parts.current() {
                let is_divisible = part.len() > 1;
                let Err(error) = target.write(session, lines.slice(part), chunk.deletes).await else {
                    target.clear(session).await?;
                    session.execute("RELEASE part; SAVEPOINT part").await?;
                    parts.done();
                    continue;
                };

                if is_divisible && is_too_large(&error) {
                    session.execute("ROLLBACK TO part").await?;
                    parts.refused();
                    continue;
                }

                let (why, sqlstate) = row_refusal(target, error)?;
                session.execute("ROLLBACK TO part").await?;
                if let Some(row) = parts.refused() {
                    if self.rejected.fails_job() {
                        session.execute("ROLLBACK").await?;
                        self.rejected.reject(&self.layout.describe(&lines.slice(row..row + 1)), &why)?;
                    }
                    refused.push(first + row as u64, &why, sqlstate.code());
                }
            }
            first += chunk.rows;
        }

        if let Some(mark) = self.mark() {
            self.marks.record(session, mark, &refused.rows).await?;
        }

        session.execute("COMMIT").await?;
        Ok(self.report(&refused.rows)?)
    }

    /// Counts and logs the rows that a committed transaction has left out, and passes them to the error table.
    fn report(&self, mut refused: &[RefusedRow]) -> Result<()> {
        // The rule may have changed to 'fail' since they were left out. Failing now could not bring them back.
        if self.rejected.fails_job() {
            return Ok(());
        }

        let mut first = 0;
        for chunk in &self.batch.chunks {
            let (here, later) = refused.split_at(refused.partition_point(|row| row.number < first + chunk.rows));
            if !here.is_empty() {
                let lines = chunk.lines()?;
                for RefusedRow { number, why } in here {
                    let row = (number - first) as usize;
                    self.rejected.reject(&self.layout.describe(&lines.slice(row..row + 1)), why)?;
                }
            }
            (refused, first) = (later, first + chunk.rows);
        }
        Ok(())
    }
}

fn is_too_large(error: &PostgresCallError) -> bool {
    error.server_error().is_some_and(|error| exceeds_limit(error.code().code()))
}

/// The server's reason and SQLSTATE, if a row is at fault. Any other error is returned as it is.
fn row_refusal(target: &WriteTarget, error: PostgresCallError) -> CallResult<(String, SqlState)> {
    let refusal = error.server_error().filter(|error| target.blames_row(error));
    refusal.map(|refusal| (PostgresServerError::of(refusal).text, refusal.code().clone())).ok_or(error)
}

impl DeliveryClient for PostgresWriter {
    type Parcel = PostgresWriteBatch;

    fn carry(&mut self, batch: &mut PostgresWriteBatch) -> DeliveryOutcome {
        match self.deliver(batch) {
            Ok(()) => DeliveryOutcome::Delivered,
            Err(AttemptError::Later(why)) => DeliveryOutcome::Retry { why, after_ms: None },
            Err(AttemptError::Never(error)) => DeliveryOutcome::Failed(error),
        }
    }
}
