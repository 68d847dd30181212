//! The PostgreSQL sink. With `'exactly-once'`, rows wait for their checkpoint, and only the first barrier after a restore
//! waits for the server. With `'at-least-once'`, rows are buffered until there are enough, they have waited long enough, or a
//! barrier arrives, which waits until they are written.

use super::batch::{CopyBuffer, CopyChunk, CopyLayout, PostgresWriteBatch};
use super::lineage::RewindCheck;
use super::row::CopyRowEncoder;
use super::uncommitted::{UncommittedEpochs, unique};
use super::writer::PostgresWriter;
use crate::delivery::held_rows::{HELD_BYTES_MAX, list_own_blobs, read_rows_file, report_overflow, stage_rows_file};
use crate::delivery::{DeliveryQueue, start};
use crate::error::Result;
use crate::net::retry::RetryPolicy;
use crate::postgres::options::PostgresSettings;
use crate::staged::StagedSnapshot;
use crate::{CommitPermit, PublishProgress, RejectedRows, Sink, SinkRestore, SubtaskContext};
use arrow_array::RecordBatch;
use ef_proto::ids::Epoch;
use ef_proto::plan;
use ef_proto::schema::Schema;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Up to this size, uncommitted rows are stored in the checkpoint's manifest; above it, in a separate file.
const INLINE_BYTES: usize = 32 << 10;

/// How long a flush by time waits for the second half of an update. The first half alone would delete the row.
const UPDATE_GAP_MS: i64 = 100;

/// One subtask of the PostgreSQL sink: buffers rows, and writes them to the table in batches.
pub struct PostgresSink {
    rows: CopyRowEncoder,
    layout: CopyLayout,
    pending: CopyBuffer,
    rejected: RejectedRows,
    outbox: DeliveryQueue<PostgresWriteBatch>,
    /// With exactly-once, the rows that wait for their checkpoint.
    held: Option<UncommittedEpochs>,
    written: Arc<AtomicU64>,
    /// Rows restored from the checkpoint may still be waiting to be written.
    restored: bool,
    /// The check of the restored checkpoint, until the first barrier has waited for it.
    rewind_check: Option<RewindCheck>,
    settings: PostgresSettings,
    table: String,
    /// A unique id for the names of files in the checkpoint store.
    uid: String,
    sequence: u64,
    now_ms: i64,
    /// When the oldest buffered row arrived.
    since_ms: Option<i64>,
    /// When the newest rows arrived.
    newest_ms: i64,
    bytes_written: u64,
}

impl PostgresSink {
    pub fn open(
        settings: &PostgresSettings,
        sink: &plan::Sink,
        schema: &Schema,
        place: &SubtaskContext,
        restore: &SinkRestore<'_>,
    ) -> Result<PostgresSink> {
        let restored = restored(place, restore)?;
        let rows = CopyRowEncoder::new(schema, &sink.keys, sink.changelog);
        let uid = unique(&place.job, place.index);
        let marked = settings.sink.exactly_once || !restored.is_empty();
        let layout =
            CopyLayout { fields: rows.fields(), keys: sink.keys.len(), marks_table: settings.sink.marks.table.clone() };
        let rejected = RejectedRows::new(settings.sink.on_client_error, place);
        // Writing a row again is harmless if it has a key.
        let forbids_repeats = settings.sink.exactly_once && sink.keys.is_empty();
        let rewind_check = if forbids_repeats { prepare_rewind_check(settings, place, restore)? } else { None };
        let name = marked.then(|| uid.clone());
        let writer =
            PostgresWriter::new(settings, layout.clone(), name, rewind_check.clone(), rejected.clone(), place)?;
        let written = writer.written();
        let outbox = start(writer, RetryPolicy { retries_max: settings.sink.max_retries }, place, "postgres")?;
        let is_restored = !restored.is_empty();
        let mut first = vec![PostgresWriteBatch::default()];

        // The empty first batch opens the connection, so that a mismatched table is detected at once.
        first.extend(restored);
        outbox.preload(first);
        Ok(PostgresSink {
            rows,
            pending: CopyBuffer::new(!sink.keys.is_empty()),
            outbox,
            held: settings.sink.exactly_once.then(|| UncommittedEpochs::new(uid.clone(), layout.clone())),
            layout,
            rejected,
            written,
            restored: is_restored,
            rewind_check,
            settings: settings.clone(),
            table: sink.table.clone(),
            uid: uid.rsplit('/').next().unwrap_or_default().to_owned(),
            sequence: 0,
            now_ms: place.now_ms,
            since_ms: None,
            newest_ms: place.now_ms,
            bytes_written: 0,
        })
    }

    fn take(&mut self) -> CopyChunk {
        self.since_ms = None;
        let chunk = self.pending.take();
        self.bytes_written += chunk.text.len() as u64;
        chunk
    }

    fn flush(&mut self) -> Result<()> {
        match self.take() {
            chunk if chunk.rows == 0 => Ok(()),
            chunk => self.outbox.push(PostgresWriteBatch::unmarked(chunk)),
        }
    }
}

/// The rows of old subtasks that this subtask writes. Their checkpoint has completed, and they may be written already.
fn restored(place: &SubtaskContext, restore: &SinkRestore<'_>) -> Result<Vec<PostgresWriteBatch>> {
    let decode = |blob| UncommittedEpochs::decode(blob, |name| read_rows_file(restore, name));
    let batches = list_own_blobs(restore, place).map(decode).collect::<Result<Vec<_>>>()?;
    Ok(batches.into_iter().flatten().collect())
}

fn prepare_rewind_check(
    settings: &PostgresSettings,
    place: &SubtaskContext,
    restore: &SinkRestore<'_>,
) -> Result<Option<RewindCheck>> {
    let Some(permit) = restore.permit else { return Ok(None) };
    let lineages = UncommittedEpochs::decode_lineages(restore.blobs)?;
    Ok(RewindCheck::new(&lineages, (place.index, place.parallelism), permit.epoch().0, settings.sink.allows_rewind))
}

impl Sink for PostgresSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let PostgresSink {
            rows, layout, pending, rejected, outbox, held, written, bytes_written, settings, table, ..
        } = self;
        let rows_max = settings.sink.flush_rows;
        let bytes_max = settings.sink.flush_bytes;
        let refuse = |line: &[u8], why: &str| rejected.reject(&layout.describe(line), why);

        rows.each(batch, pending, refuse, |pending| {
            if pending.rows() < rows_max && pending.bytes() < bytes_max {
                return Ok(());
            }

            let chunk = pending.take();
            *bytes_written += chunk.text.len() as u64;
            let Some(held) = held else { return outbox.push(PostgresWriteBatch::unmarked(chunk)) };
            held.add(chunk)?;
            if held.bytes() > HELD_BYTES_MAX && held.unwritten().is_some() {
                // The server is slow or unreachable: block until it has the rows of completed checkpoints.
                outbox.settle()?;
                held.written(written.load(Ordering::Acquire));
            }
            if held.bytes() > HELD_BYTES_MAX { Err(report_overflow(table)) } else { Ok(()) }
        })?;

        self.since_ms = (self.pending.rows() > 0).then(|| self.since_ms.unwrap_or(self.now_ms));
        self.newest_ms = self.now_ms;
        Ok(())
    }

    fn reach(&mut self, within: Duration) -> Result<()> {
        self.outbox.reach(within)
    }

    fn prepare(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        self.stage_for_checkpoint(epoch).map(|(blob, _)| blob)
    }

    fn stage_for_checkpoint(&mut self, epoch: Epoch) -> Result<(Vec<u8>, Option<StagedSnapshot>)> {
        if self.held.is_none() {
            self.flush()?;
            self.outbox.settle()?;
            return Ok((Vec::new(), None));
        }

        // Write the restored rows first: if the next checkpoint completed before that, another subtask could write
        // newer rows of the same keys ahead of them.
        if std::mem::take(&mut self.restored) || self.rewind_check.is_some() {
            self.outbox.settle()?;
        }

        let chunk = self.take();
        let held = self.held.as_mut().expect("looked at above");
        if let Some(lineage) = self.rewind_check.take().and_then(RewindCheck::into_lineage) {
            held.continue_lineage(lineage);
        }

        held.add(chunk)?;
        held.seal(epoch);
        held.written(self.written.load(Ordering::Acquire));
        if held.bytes() <= INLINE_BYTES {
            let (mut head, rows) = held.encode(None)?;
            head.extend_from_slice(&rows);
            return Ok((head, None));
        }

        let name = format!("{}.{:020}.rows", self.uid, epoch.0);
        let (head, rows) = held.encode(Some(name.clone()))?;
        self.sequence += 1;
        Ok((head, Some(stage_rows_file(format!("postgres-{}", self.uid), self.sequence, name, rows))))
    }

    fn commit(&mut self, permit: &CommitPermit) -> Result<()> {
        if let Some(held) = &mut self.held {
            self.outbox.preload(held.due(permit.epoch()));
        }
        Ok(())
    }

    fn poll_publish_progress(&mut self) -> Result<PublishProgress> {
        let Some(held) = &mut self.held else { return Ok(PublishProgress::All) };
        self.outbox.has_capacity(0)?;
        held.written(self.written.load(Ordering::Acquire));
        Ok(held.unwritten().map_or(PublishProgress::All, |first| PublishProgress::UpTo(Epoch(first.0 - 1))))
    }

    /// Never blocks: if the queue is full, the batch is written at a later tick.
    fn on_clock(&mut self, now_ms: i64) -> Result<()> {
        self.now_ms = now_ms;
        let interval_ms = self.settings.sink.flush_interval_ms;
        let waited = self.since_ms.is_some_and(|since| now_ms - since >= interval_ms as i64);
        let has_capacity = self.outbox.has_capacity(self.pending.bytes())?;
        let awaits_update = self.pending.ends_with_deletion() && now_ms - self.newest_ms < UPDATE_GAP_MS;
        let flushes = self.held.is_none() && interval_ms > 0 && waited && has_capacity && !awaits_update;
        if flushes { self.flush() } else { Ok(()) }
    }

    fn wants_checkpoint(&mut self) -> bool {
        self.held.as_mut().is_some_and(UncommittedEpochs::wants_checkpoint)
    }

    /// True when the waiting rows exceed half of their limit, as happens while the server is unreachable.
    fn lacks_space(&mut self) -> Result<bool> {
        Ok(self.held.as_ref().is_some_and(|held| held.bytes() > HELD_BYTES_MAX / 2))
    }

    fn interrupt_callback(&self) -> Option<Box<dyn FnOnce() + Send>> {
        Some(self.outbox.interrupt())
    }

    fn rejected_rows(&self) -> Option<&RejectedRows> {
        Some(&self.rejected)
    }

    fn bytes_written(&self) -> u64 {
        self.bytes_written
    }
}
