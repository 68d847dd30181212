//! The transactional sink that forwards rows to the parent site: rows are written to an on-disk log at once, a
//! checkpoint syncs them, and they may be sent when that checkpoint is complete.

mod disk_space;
mod open;

use super::CHUNK_BYTES;
use super::columns::ROWS_MAX;
use super::dropped::DroppedRecords;
use super::identity::StreamIdentity;
use super::progress::SharedProgress;
use super::rate::HourlyWriteRate;
use super::rows::{ChunkEncoder, SiteEventTime, attach_runs};
use super::shortage::{ExhaustedSpace, ShortageRemedy};
use super::source_positions::SourceRunRecorder;
use super::waiting::BacklogTracker;
use crate::disk_budget::{DiskBudget, DiskUse};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::journal::{DurableLog, JournalDirectory};
use crate::metrics::StallReporter;
use crate::{CommitPermit, PublishProgress, Sink, SourceSpan};
use arrow_array::{Array, RecordBatch};
use arrow_select::concat::concat_batches;
use ef_proto::ids::Epoch;
use ef_proto::rpc::SinkBacklog;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

const VERSION: u32 = 1;

/// Interval at which the free disk space is measured for the metrics.
const LOOK_MS: u64 = 1000;

/// The checkpointed state of a sink that forwards rows to the parent site. It includes the identity of the sink's log,
/// which is needed if the job resumes on a machine without the log.
#[derive(Debug, Serialize, Deserialize)]
struct Position {
    version: u32,
    log: u64,
    end: u64,
    identity: StreamIdentity,
    /// The log position up to which the parent site had acknowledged the rows, and since when the oldest other row has
    /// waited.
    #[serde(default)]
    released: u64,
    #[serde(default)]
    since_ms: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sent_rows: Vec<(u64, u64)>,
}

/// How the input of a sink that forwards rows to the parent site has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BridgeInputEnd {
    No,
    /// The job will not be started again, so rows count as published only once the parent site has them.
    ForGood,
    /// The job was stopped, and a later job may take over its log of unsent rows.
    Stopped,
    /// The job is split across sites, and was stopped at this site. It ends here once the parent site has all its rows.
    Delivers,
}

/// A transactional sink that forwards rows to the parent site, and stores them in an on-disk log until the parent has them.
pub struct BridgeSink {
    /// The table's name, used in error and log messages.
    name: String,
    /// The directory that holds the log of outgoing rows, and the file that identifies that log.
    directory: PathBuf,
    /// Whether the planner added this sink when it split a job across sites. False: the user declared the sink's table.
    is_part: bool,
    /// Set when the job cannot be resumed after its current run; see [`SubtaskContext::last`].
    last: Arc<AtomicBool>,
    journal: DurableLog<JournalDirectory>,
    packer: ChunkEncoder,
    /// Buffered rows that are not written to the on-disk log yet.
    waiting: Vec<RecordBatch>,
    waiting_bytes: usize,
    positions: SourceRunRecorder,
    /// For each unfinished checkpoint: its epoch, and the end of the log at its barrier.
    prepared: VecDeque<(Epoch, u64)>,
    ended: BridgeInputEnd,
    /// The current watermark and idleness of the sink's input.
    time: SiteEventTime,
    /// The watermark and idleness that were last written to the log.
    sealed: SiteEventTime,
    bytes: u64,
    unacknowledged: BacklogTracker,
    rate: HourlyWriteRate,
    /// Counts rows that were deleted unsent to free space. None: rows are never dropped, and the job waits for space instead.
    dropped: Option<DroppedRecords>,
    limit_bytes: u64,
    room: DiskBudget,
    /// Size of the log, as last reported to the disk budget.
    held_bytes: u64,
    /// Free disk space for rows that wait for the parent site, as last measured.
    free_bytes: u64,
    /// Bytes written to the log since the last barrier. Too many of them trigger an early checkpoint.
    fresh_bytes: u64,
    fresh_bytes_max: u64,
    /// A checkpoint was requested, and its barrier has not arrived.
    asked: bool,
    /// When disk space for the log last ran out.
    short_ms: Option<u64>,
    /// A barrier is being handled: the rows written now are needed to finish its checkpoint.
    at_barrier: bool,
    /// Reports that rows wait because the log or the disk is full.
    shortage: StallReporter,
    now_ms: u64,
    looked_ms: u64,
    progress: Arc<SharedProgress>,
    thread: Option<JoinHandle<()>>,
}

impl BridgeSink {
    /// The size at which buffered rows are cut into chunks. A span that is cut loses its position, so it gets more space.
    fn chunk_bytes(&self) -> usize {
        if self.positions.span.is_some() { 4 * CHUNK_BYTES } else { CHUNK_BYTES }
    }

    /// Writes buffered rows to the log, in chunks that are large compared with their headers.
    fn flush(&mut self) -> Result<()> {
        let Some(first) = self.waiting.first() else { return Ok(()) };
        let rows = concat_batches(first.schema_ref(), &self.waiting)
            .internal(|| "cannot concatenate the rows for the parent site".into())?;
        let runs = std::mem::take(&mut self.positions.runs);
        let pieces = self.waiting_bytes.div_ceil(self.chunk_bytes()).clamp(1, rows.num_rows());
        let pieces = pieces.max(rows.num_rows().div_ceil(ROWS_MAX));
        (self.waiting, self.waiting_bytes) = (Vec::new(), 0);

        let most = rows.num_rows().div_ceil(pieces);
        for from in (0..rows.num_rows()).step_by(most) {
            let piece = rows.slice(from, most.min(rows.num_rows() - from));
            let is_last = from + piece.num_rows() == rows.num_rows();
            let mut body = self.packer.pack(&piece, if is_last { self.time } else { SiteEventTime::default() })?;
            if pieces == 1 && !runs.is_empty() {
                body = attach_runs(body, &runs)?;
            }
            self.append(piece.num_rows() as u32, piece.num_rows() as u64, &body)?;
        }

        self.sealed = self.time;
        Ok(())
    }

    /// Also writes the event time, if no rows have carried it.
    fn flush_with_time(&mut self) -> Result<()> {
        self.flush()?;
        if self.sealed != self.time && self.ended == BridgeInputEnd::No {
            self.sealed = self.time;
            let body = self.packer.pack_time(self.time)?;
            self.append(1, 0, &body)?;
        }
        Ok(())
    }

    /// Cleans up the log of outgoing rows when no job will resume it. Unsent rows are retained if the job has finished,
    /// and deleted if it was cancelled.
    fn clear(&self) {
        let (rows, ..) = self.unacknowledged.since(self.progress.released(), self.journal.next());
        if rows > 0 && self.ended != BridgeInputEnd::No {
            let place = self.directory.display();
            return tracing::warn!(
                "{}: the job has finished, and {rows} rows were not sent; they are in `{place}`",
                self.name
            );
        }

        if rows > 0 {
            tracing::warn!("{}: the job is cancelled; {rows} rows that were not sent are deleted", self.name);
        }
        if let Err(error) = std::fs::remove_dir_all(&self.directory) {
            tracing::warn!("{}: `{}` cannot be deleted: {error}", self.name, self.directory.display());
        }

        // Removes the job's directory, unless another operator has files in it.
        let _ = self.directory.parent().map(std::fs::remove_dir);
    }
}

impl Sink for BridgeSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        self.progress.check()?;
        if batch.num_rows() == 0 {
            return Ok(());
        }
        // Count only the batch's own rows: a sliced array shares larger buffers.
        let bytes = batch.columns().iter().filter_map(|column| column.to_data().get_slice_memory_size().ok());
        self.waiting_bytes += bytes.sum::<usize>();
        self.waiting.push(batch.clone());
        self.positions.record_rows(batch.num_rows() as u64);
        if self.waiting_bytes >= self.chunk_bytes() { self.flush() } else { Ok(()) }
    }

    fn begin_span(&mut self, span: Option<SourceSpan>) -> Result<()> {
        let span = span.filter(|_| self.is_part);
        let waiting_rows: u64 = self.positions.runs.iter().map(|run| run.rows).sum();
        let is_full = self.waiting_bytes >= CHUNK_BYTES / 2 || waiting_rows >= ROWS_MAX as u64 / 2;
        if span.is_some() != self.positions.span.is_some() || span.is_some() && is_full {
            self.flush()?;
        }
        self.positions.span = span;
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64) {
        // The end-of-input record already signals to the parent site that event time has ended.
        if watermark < END_OF_TIME {
            self.time = SiteEventTime { watermark: Some(watermark), idle: false };
        }
    }

    fn on_idle(&mut self) {
        self.time.idle = true;
    }

    fn prepare(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        self.progress.check()?;
        self.at_barrier = true;
        self.flush_with_time()?;
        self.at_barrier = false;

        let end = self.journal.sync().unavailable(|| format!("{}: its log", self.name))?;
        self.prepared.push_back((epoch, end));
        (self.fresh_bytes, self.asked) = (0, false);
        let log = self.journal.id();
        let identity = self.progress.identity();
        let released = self.progress.released();
        let (_, _, since_ms) = self.unacknowledged.since(released, end);
        let sent_rows = self.positions.sent_rows.clone();
        let position = Position { version: VERSION, log, end, identity, released, since_ms, sent_rows };
        serde_json::to_vec(&position)
            .internal(|| "cannot encode the checkpointed state of the sink that sends rows to the parent site".into())
    }

    fn commit(&mut self, permit: &CommitPermit) -> Result<()> {
        while let Some((_, end)) = self.prepared.pop_front_if(|(epoch, _)| *epoch <= permit.epoch()) {
            self.progress.commit(end);
        }
        Ok(())
    }

    /// Rows normally count as published once they may be sent. After the end of the input the job is not started again,
    /// so the last rows count as published only when the parent site has them.
    fn published(&mut self) -> Result<PublishProgress> {
        self.progress.check()?;
        self.floor(self.progress.released());
        let delivers = matches!(self.ended, BridgeInputEnd::ForGood | BridgeInputEnd::Delivers);
        let waits = delivers && self.progress.released() < self.journal.next();
        Ok(if waits { PublishProgress::UpTo(Epoch(0)) } else { PublishProgress::All })
    }

    fn ended(&mut self) -> Result<()> {
        self.flush_with_time()?;
        self.ended = BridgeInputEnd::ForGood;
        self.append(1, 0, &[])
    }

    fn stopped(&mut self) {
        self.ended = if self.is_part { BridgeInputEnd::Delivers } else { BridgeInputEnd::Stopped };
    }

    fn on_clock(&mut self, now_ms: i64) -> Result<()> {
        self.now_ms = now_ms.max(0) as u64;
        if self.now_ms.abs_diff(self.looked_ms) >= LOOK_MS {
            self.looked_ms = self.now_ms;
            self.free_bytes = self.room.left(DiskUse::Uplink, self.held_bytes);
            // Delete old rows to free space even while no new row arrives, because other users of the disk need the space.
            while self.free_bytes == 0
                && self.remedy(ExhaustedSpace::Share, 0, self.progress.released()) == ShortageRemedy::DropOldest
            {
                self.drop_oldest()?;
                self.free_bytes = self.room.left(DiskUse::Uplink, self.held_bytes);
            }

            self.fresh_bytes_max = self.room.between_checkpoints().min(self.limit_bytes / 4);
            let (_, hourly) = self.rate.per_hour(self.now_ms);
            let free = u128::from(self.limit_bytes.saturating_sub(self.held_bytes));
            if let Some(ms) = (free * 3_600_000).checked_div(hourly.into()) {
                self.room.log_lasts(ms as u64);
            }
        }

        self.floor(self.progress.released());
        self.progress.check()
    }

    fn wants_checkpoint(&mut self) -> bool {
        self.fresh_bytes > self.fresh_bytes_max && !std::mem::replace(&mut self.asked, true)
    }

    /// Whether the task should hold back rows for lack of disk space. Unlike blocking in `write`, this lets checkpoints
    /// continue, which free space and let other sinks commit.
    fn lacks_space(&mut self) -> Result<bool> {
        let next_bytes = (self.waiting_bytes + CHUNK_BYTES / 2) as u64;
        loop {
            let lack = if self.room.left(DiskUse::Uplink, self.held_bytes) < next_bytes {
                ExhaustedSpace::Share
            } else if self.held_bytes + next_bytes.min(self.limit_bytes / 4) > self.limit_bytes {
                ExhaustedSpace::Log
            } else {
                self.shortage.clear();
                return Ok(false);
            };

            let released = self.progress.released();
            let waits = match self.remedy(lack, next_bytes, released) {
                ShortageRemedy::DropOldest => {
                    self.drop_oldest()?;
                    continue;
                }
                ShortageRemedy::Wait => {
                    self.report_shortage(lack);
                    self.floor(released);
                    return Ok(true);
                }
                // Only a checkpoint can free space here, so hold back rows only after enough were written to trigger an
                // early checkpoint.
                ShortageRemedy::TakeKept | ShortageRemedy::Fail => self.fresh_bytes > self.fresh_bytes_max,
            };

            if !waits {
                self.shortage.clear();
            }
            return Ok(waits);
        }
    }

    fn interrupt(&self) -> Option<Box<dyn FnOnce() + Send>> {
        let progress = self.progress.clone();
        Some(Box::new(move || progress.leave()))
    }

    fn bytes_written(&self) -> u64 {
        self.bytes
    }

    fn backlog(&self) -> Option<SinkBacklog> {
        let (rows, bytes, since_ms) = self.unacknowledged.since(self.progress.released(), self.journal.next());
        let dropped_rows = self.dropped.as_ref().map_or(0, |dropped| dropped.rows);
        let (rows_per_hour, bytes_per_hour) = self.rate.per_hour(self.now_ms);
        Some(SinkBacklog {
            rows,
            bytes,
            since_ms,
            limit_bytes: self.limit_bytes,
            // 0 means that the free space is not known.
            free_bytes: if self.free_bytes == u64::MAX { 0 } else { self.free_bytes.max(1) },
            dropped_rows,
            rows_per_hour,
            bytes_per_hour,
        })
    }
}

impl Drop for BridgeSink {
    fn drop(&mut self) {
        self.progress.stop();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!(
                "{}: {}",
                self.name,
                Error::new(ErrorCode::Internal, "the thread that sends rows to the parent site has panicked")
            );
        }
        if self.last.load(Ordering::Acquire) {
            self.clear();
        }
    }
}
