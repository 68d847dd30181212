//! The transactional sink that forwards rows to the parent site: rows are written to an on-disk log at once, a
//! checkpoint syncs them, and they may be sent when that checkpoint is complete.
//!
//! The log consists of numbered records, which are written in chunks. A record is a row, a lone watermark, or the end
//! of the input. It is committed once a checkpoint of this site covers it, and released (free to delete) once the
//! parent has acknowledged it. A thread of its own sends the records, and shares [`SharedProgress`] with the sink.

mod disk_space;
mod open;

use super::CHUNK_BYTES;
use super::columns::ROWS_MAX;
use super::dropped::DroppedRecords;
use super::identity::StreamIdentity;
use super::progress::SharedProgress;
use super::rate::HourlyWriteRate;
use super::rows::{ChunkEncoder, END_OF_INPUT, SiteEventTime, attach_source_runs};
use super::shortage::{ExhaustedSpace, ShortageRemedy};
use super::source_positions::SourceRunRecorder;
use super::waiting::{Backlog, BacklogTracker};
use crate::disk_budget::DiskBudget;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::journal::{DurableLog, JournalDirectory};
use crate::metrics::{OperatorMetrics, StallReporter};
use crate::{CommitPermit, PublishProgress, Sink, SourceSpan};
use arrow_array::{Array, RecordBatch};
use arrow_select::concat::concat_batches;
use ef_proto::counters::Counter;
use ef_proto::ids::Epoch;
use ef_proto::rpc::SinkBacklog;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

/// The format version of [`Position`].
const VERSION: u32 = 1;

const BEFORE_ALL_CHECKPOINTS: Epoch = Epoch(0);

/// Interval at which the free disk space is measured for the metrics.
const SPACE_CHECK_INTERVAL_MS: u64 = 1000;

/// The checkpointed state of a sink that forwards rows to the parent site. It includes the identity of the sink's log,
/// which is needed if the job resumes on a machine without the log.
#[derive(Debug, Serialize, Deserialize)]
struct Position {
    version: u32,
    /// The id of the log, and the number after its last record.
    log: u64,
    end: u64,
    identity: StreamIdentity,
    /// The log position up to which the parent site had acknowledged the rows, and since when the oldest other row has
    /// waited.
    #[serde(default)]
    released: u64,
    #[serde(default)]
    since_ms: u64,
    /// The number of rows sent from each source partition; see [`SourceRunRecorder`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sent_rows: Vec<(u64, u64)>,
}

/// How the input of a sink that forwards rows to the parent site has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BridgeInputEnd {
    NotEnded,
    /// The job will not be started again, so rows count as published only once the parent site has them.
    Finished,
    /// The job was stopped, and a later job may take over its log of unsent rows.
    Stopped,
    /// The job is split across sites, and was stopped at this site. It ends here once the parent site has all its rows.
    Draining,
}

/// A transactional sink that forwards rows to the parent site, and stores them in an on-disk log until the parent has
/// them.
pub struct BridgeSink {
    /// The table's name, used in error and log messages.
    name: String,
    /// The directory that holds the log of outgoing rows, and the file that identifies that log.
    directory: PathBuf,
    /// Whether the planner added this sink when it split a job across sites. False: the user declared the sink's table.
    is_split_job: bool,
    /// Set when the job cannot be resumed after its current run; see [`crate::SubtaskContext::is_last_run`].
    is_last_run: Arc<AtomicBool>,
    journal: DurableLog<JournalDirectory>,
    encoder: ChunkEncoder,
    /// Buffered rows that are not written to the on-disk log yet.
    buffered: Vec<RecordBatch>,
    buffered_bytes: usize,
    /// Labels the buffered rows with the file or Kafka offsets that they were read from, by which the parent recognises
    /// repeated rows.
    run_recorder: SourceRunRecorder,
    /// For each unfinished checkpoint: its epoch, and the end of the log at its barrier.
    prepared: VecDeque<(Epoch, u64)>,
    input_end: BridgeInputEnd,
    /// The current watermark and idleness of the sink's input.
    event_time: SiteEventTime,
    /// The watermark and idleness that were last written to the log.
    logged_event_time: SiteEventTime,
    written_bytes: u64,
    backlog: BacklogTracker,
    write_rate: HourlyWriteRate,
    /// Counts rows that were deleted unsent to free space. None: rows are never dropped, and the job waits for space
    /// instead.
    dropped: Option<DroppedRecords>,
    /// The maximum size of the log.
    limit_bytes: u64,
    disk_budget: DiskBudget,
    /// Size of the log, as last reported to the disk budget.
    log_bytes: u64,
    /// Free disk space for rows that wait for the parent site, as last measured. `u64::MAX`: unknown.
    free_bytes: u64,
    /// Bytes written to the log since the last barrier. Too many of them trigger an early checkpoint.
    bytes_since_barrier: u64,
    bytes_since_barrier_max: u64,
    /// A checkpoint was requested, and its barrier has not arrived.
    has_requested_checkpoint: bool,
    /// When disk space for the log last ran out.
    last_shortage_ms: Option<u64>,
    /// A barrier is being handled: the rows written now are needed to finish its checkpoint.
    is_at_barrier: bool,
    /// Reports that rows wait because the log or the disk is full.
    stall_reporter: StallReporter,
    now_ms: u64,
    space_checked_ms: u64,
    progress: Arc<SharedProgress>,
    thread: Option<JoinHandle<()>>,
}

impl BridgeSink {
    /// The size at which buffered rows are cut into chunks. Rows lose their source position if they are cut, so
    /// chunks with positions may be larger.
    fn target_chunk_bytes(&self) -> usize {
        if self.labels_rows_with_offsets() { 4 * CHUNK_BYTES } else { CHUNK_BYTES }
    }

    fn labels_rows_with_offsets(&self) -> bool {
        self.run_recorder.span.is_some()
    }

    fn needs_early_checkpoint(&self) -> bool {
        self.bytes_since_barrier > self.bytes_since_barrier_max
    }

    /// The limit that writing `next_bytes` would exceed, if any.
    fn find_exhausted_space(&self, next_bytes: u64) -> Option<ExhaustedSpace> {
        if self.measure_free_bytes() < next_bytes {
            return Some(ExhaustedSpace::Share);
        }

        // Require at most a quarter of the log to be free, or a small log would always count as full.
        let required_bytes = next_bytes.min(self.limit_bytes / 4);
        (self.log_bytes + required_bytes > self.limit_bytes).then_some(ExhaustedSpace::Log)
    }

    /// Writes buffered rows to the log, in chunks that are large compared with their headers.
    fn flush_rows(&mut self) -> Result<()> {
        let Some(first_batch) = self.buffered.first() else { return Ok(()) };
        let batch = concat_batches(first_batch.schema_ref(), &self.buffered)
            .internal(|| "cannot concatenate the rows for the parent site".into())?;
        let runs = std::mem::take(&mut self.run_recorder.runs);

        let row_count = batch.num_rows();
        let chunks_by_size = self.buffered_bytes.div_ceil(self.target_chunk_bytes()).clamp(1, row_count);
        let chunk_count = chunks_by_size.max(row_count.div_ceil(ROWS_MAX));
        self.buffered = Vec::new();
        self.buffered_bytes = 0;

        let rows_per_chunk = row_count.div_ceil(chunk_count);
        for offset in (0..row_count).step_by(rows_per_chunk) {
            let length = rows_per_chunk.min(row_count - offset);
            let is_last = offset + length == row_count;

            // The watermark is valid only after all these rows, so only the last chunk carries it.
            let event_time = if is_last { self.event_time } else { SiteEventTime::default() };

            let mut body = self.encoder.encode_rows(&batch.slice(offset, length), event_time)?;
            if chunk_count == 1 && !runs.is_empty() {
                body = attach_source_runs(body, &runs)?;
            }
            self.append_chunk(length as u32, length as u64, &body)?;
        }

        self.logged_event_time = self.event_time;
        Ok(())
    }

    /// Also writes the event time, if no rows have carried it.
    fn flush_rows_and_event_time(&mut self) -> Result<()> {
        self.flush_rows()?;
        if self.logged_event_time != self.event_time && self.input_end == BridgeInputEnd::NotEnded {
            self.logged_event_time = self.event_time;
            let body = self.encoder.encode_event_time(self.event_time)?;
            self.append_rowless_record(&body)?;
        }
        Ok(())
    }

    /// Appends a chunk with one record and no rows.
    #[inline]
    fn append_rowless_record(&mut self, body: &[u8]) -> Result<()> {
        self.append_chunk(1, 0, body)
    }

    /// Cleans up the log of outgoing rows when no job will resume it. Unsent rows are retained if the job has finished,
    /// and deleted if it was cancelled.
    fn clean_up_log_directory(&self) {
        let rows = self.backlog.estimate_backlog(self.progress.released_end(), self.journal.next_record()).rows;
        if rows > 0 && self.input_end != BridgeInputEnd::NotEnded {
            let directory = self.directory.display();
            return tracing::warn!(
                "{}: the job has finished, and {rows} rows were not sent; they are in `{directory}`",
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
        self.progress.check_for_failure()?;
        if batch.num_rows() == 0 {
            return Ok(());
        }

        // Count only the batch's own rows: a sliced array shares larger buffers.
        let bytes = batch.columns().iter().filter_map(|column| column.to_data().get_slice_memory_size().ok());
        self.buffered_bytes += bytes.sum::<usize>();
        self.buffered.push(batch.clone());
        self.run_recorder.record_rows(batch.num_rows() as u64);
        if self.buffered_bytes >= self.target_chunk_bytes() { self.flush_rows() } else { Ok(()) }
    }

    /// Sets the range of source offsets that the next rows come from.
    fn begin_span(&mut self, span: Option<SourceSpan>) -> Result<()> {
        let span = if self.is_split_job { span } else { None };

        // Either all rows of a chunk have source positions, or none.
        let changes_labelling = span.is_some() != self.labels_rows_with_offsets();

        // Flush early between two spans, because a buffer that is cut into several chunks loses its positions.
        let buffered_rows: u64 = self.run_recorder.runs.iter().map(|run| run.rows).sum();
        let is_half_full = self.buffered_bytes >= CHUNK_BYTES / 2 || buffered_rows >= ROWS_MAX as u64 / 2;
        if changes_labelling || (span.is_some() && is_half_full) {
            self.flush_rows()?;
        }

        self.run_recorder.span = span;
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64) {
        // The end-of-input record already signals to the parent site that event time has ended.
        if watermark < END_OF_TIME {
            self.event_time = SiteEventTime { watermark: Some(watermark), idle: false };
        }
    }

    fn on_idle(&mut self) {
        self.event_time.idle = true;
    }

    fn prepare(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        self.progress.check_for_failure()?;
        self.is_at_barrier = true;
        self.flush_rows_and_event_time()?;
        self.is_at_barrier = false;

        let end = self.sync_log()?;
        self.prepared.push_back((epoch, end));
        self.bytes_since_barrier = 0;
        self.has_requested_checkpoint = false;

        let identity = self.progress.identity();
        let released = self.progress.released_end();
        let position = Position {
            version: VERSION,
            log: self.journal.id(),
            end,
            identity,
            released,
            since_ms: self.backlog.estimate_backlog(released, end).since_ms,
            sent_rows: self.run_recorder.sent_rows.clone(),
        };
        serde_json::to_vec(&position)
            .internal(|| "cannot encode the checkpointed state of the sink that sends rows to the parent site".into())
    }

    fn commit(&mut self, permit: &CommitPermit) -> Result<()> {
        while let Some((_, end)) = self.prepared.pop_front_if(|(epoch, _)| *epoch <= permit.epoch()) {
            self.progress.commit_records_before(end);
        }
        Ok(())
    }

    /// Rows normally count as published once they may be sent. After the end of the input the job is not started again,
    /// so the last rows count as published only when the parent site has them.
    fn poll_publish_progress(&mut self) -> Result<PublishProgress> {
        self.progress.check_for_failure()?;
        self.delete_released_records(self.progress.released_end());
        let must_deliver = matches!(self.input_end, BridgeInputEnd::Finished | BridgeInputEnd::Draining);
        let is_waiting = must_deliver && self.progress.released_end() < self.journal.next_record();

        Ok(if is_waiting { PublishProgress::UpTo(BEFORE_ALL_CHECKPOINTS) } else { PublishProgress::All })
    }

    fn on_input_end(&mut self) -> Result<()> {
        self.flush_rows_and_event_time()?;
        self.input_end = BridgeInputEnd::Finished;

        self.progress.set_input_end(self.journal.next_record());
        self.append_rowless_record(END_OF_INPUT)
    }

    fn on_job_stop(&mut self) {
        self.input_end = if self.is_split_job { BridgeInputEnd::Draining } else { BridgeInputEnd::Stopped };
    }

    fn on_clock(&mut self, now_ms: i64) -> Result<()> {
        self.now_ms = now_ms.max(0) as u64;
        if self.now_ms.abs_diff(self.space_checked_ms) >= SPACE_CHECK_INTERVAL_MS {
            self.space_checked_ms = self.now_ms;
            self.refresh_free_space()?;
        }

        self.delete_released_records(self.progress.released_end());
        self.progress.check_for_failure()
    }

    fn wants_checkpoint(&mut self) -> bool {
        let is_due = self.needs_early_checkpoint() && !self.has_requested_checkpoint;
        self.has_requested_checkpoint |= is_due;
        is_due
    }

    /// Whether the task should hold back rows for lack of disk space. Unlike blocking in `write`, this lets checkpoints
    /// continue, which free space and let other sinks commit.
    fn lacks_space(&mut self) -> Result<bool> {
        // Allow half a chunk for the next batch.
        let next_bytes = (self.buffered_bytes + CHUNK_BYTES / 2) as u64;

        while let Some(exhausted) = self.find_exhausted_space(next_bytes) {
            let released = self.progress.released_end();
            match self.choose_shortage_remedy(exhausted, next_bytes, released) {
                ShortageRemedy::DropOldest => self.drop_oldest_log_file()?,
                ShortageRemedy::Wait => {
                    self.report_shortage(exhausted);
                    self.delete_released_records(released);
                    return Ok(true);
                }
                // Only a checkpoint can free space here, so hold back rows only after enough were written to trigger an
                // early checkpoint.
                ShortageRemedy::UseReserve | ShortageRemedy::Fail => {
                    if self.needs_early_checkpoint() {
                        return Ok(true);
                    }
                    break;
                }
            }
        }

        self.stall_reporter.clear();
        Ok(false)
    }

    fn interrupt_callback(&self) -> Option<Box<dyn FnOnce() + Send>> {
        let progress = self.progress.clone();
        Some(Box::new(move || progress.cancel_waits()))
    }

    fn bytes_written(&self) -> u64 {
        self.written_bytes
    }

    fn update_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::Bytes, self.written_bytes);
        // The parent counts them too, and the counters of a split job are summed over its tiers.
        if !self.is_split_job {
            metrics.set(Counter::LostRows, self.progress.count_damaged_records());
        }
    }

    fn backlog(&self) -> Option<SinkBacklog> {
        let Backlog { rows, bytes, since_ms } =
            self.backlog.estimate_backlog(self.progress.released_end(), self.journal.next_record());
        let dropped_rows = self.dropped.as_ref().map_or(0, |dropped| dropped.rows);
        let (rows_per_hour, bytes_per_hour) = self.write_rate.rows_and_bytes_per_hour(self.now_ms);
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
        self.progress.stop_sender();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!(
                "{}: {}",
                self.name,
                Error::new(ErrorCode::Internal, "the thread that sends rows to the parent site has panicked")
            );
        }
        if self.is_last_run.load(Ordering::Acquire) {
            self.clean_up_log_directory();
        }
    }
}
