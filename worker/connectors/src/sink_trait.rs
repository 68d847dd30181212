//! The `Sink` trait and its types. All calls are made on the task's thread.

use crate::error::Result;
use crate::metrics::OperatorMetrics;
use crate::rejected::RejectedRows;
use crate::staged::{DownloadedState, StagedSnapshot};
use arrow_array::RecordBatch;
use ef_proto::checkpoint::StateFile;
use ef_proto::counters::Counter;
use ef_proto::ids::Epoch;
use ef_proto::rpc::SinkBacklog;
use ef_proto::state_transfer::RowProjection;
use std::time::Duration;

/// Proof that the checkpoint of an epoch has completed: its manifest is recorded. A sink may publish rows only with this permit.
#[derive(Clone, Copy, Debug)]
pub struct CommitPermit {
    epoch: Epoch,
}

impl CommitPermit {
    /// Creates the permit for a checkpoint whose manifest is recorded: when the task is notified that the checkpoint is
    /// complete, or on restore from that manifest.
    pub fn for_recorded(epoch: Epoch) -> CommitPermit {
        CommitPermit { epoch }
    }

    pub fn epoch(&self) -> Epoch {
        self.epoch
    }
}

/// How far a sink has published the epochs that it was asked to commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PublishProgress {
    /// Everything that `commit` was called for is published.
    All,
    UpTo(Epoch),
}

/// The checkpointed state from which a sink's subtask is restored; empty at a fresh start.
#[derive(Debug, Default)]
pub struct SinkRestore<'a> {
    /// The checkpointed state of all subtasks of the previous run. Empty at a fresh start, which has no commit permit either.
    pub blobs: &'a [Vec<u8>],
    pub permit: Option<CommitPermit>,
    /// The checkpointed files that this subtask takes over: those of the previous subtasks whose index, modulo the new
    /// parallelism, equals its own.
    pub files: Vec<DownloadedState>,
    /// Set if the state is that of a published table with further columns.
    pub projection: Option<&'a RowProjection>,
}

/// A sink's subtask. Rows become visible on `commit` (transactional sinks) or on `write` (print, stdout).
pub trait Sink: Send {
    /// Writes rows of the sink's input schema (with `_op` last when the plan's sink is a changelog).
    fn write(&mut self, batch: &RecordBatch) -> Result<()>;

    /// Blocks until the server has answered once. Err: the reason why it has not answered within this time.
    fn reach(&mut self, _within: Duration) -> Result<()> {
        Ok(())
    }

    /// Called when the watermark of the sink's input advances.
    fn on_watermark(&mut self, _watermark: i64) {}

    /// Called when the input becomes idle: it does not hold back event time until its next watermark.
    fn on_idle(&mut self) {}

    /// Called at the barrier of `epoch`: makes all rows written so far durable, and returns the state needed to commit
    /// them later, including all earlier uncommitted epochs. The state is opaque, and is passed to `connector::sink` on
    /// restore.
    fn prepare(&mut self, epoch: Epoch) -> Result<Vec<u8>>;

    /// Called at a barrier instead of `prepare` by a sink that stores unpublished rows in files: returns its state and
    /// the files, which are uploaded with the checkpoint.
    fn stage_for_checkpoint(&mut self, epoch: Epoch) -> Result<(Vec<u8>, Option<StagedSnapshot>)> {
        Ok((self.prepare(epoch)?, None))
    }

    /// Called when the files that `stage_for_checkpoint` returned under this sequence number are in the checkpoint
    /// store. Later checkpoints may reuse them after `confirm_snapshot`.
    fn record_uploaded_files(&mut self, _sequence: u64, _files: Vec<StateFile>) {}

    /// Called when the checkpoint with the uploaded files of this sequence number is complete, so that later
    /// checkpoints may reuse them.
    fn confirm_snapshot(&mut self, _sequence: u64) {}

    /// Publishes everything prepared up to the permit's epoch. Idempotent. A sink that writes over a network hands the
    /// permit to its own thread, and reports completion through `poll_publish_progress`.
    fn commit(&mut self, _permit: &CommitPermit) -> Result<()> {
        Ok(())
    }

    /// Called when the input has ended for good, so that the sink will not be restarted after the last checkpoint. A
    /// sink that still holds unsent rows reports their delivery through `poll_publish_progress`.
    fn on_input_end(&mut self) -> Result<()> {
        Ok(())
    }

    /// The job was stopped before the input ended: no row follows in this run of the job.
    fn on_job_stop(&mut self) {}

    /// How far the sink has published what `commit` was called for. The task polls it until all is published. Err:
    /// publishing has failed permanently.
    fn poll_publish_progress(&mut self) -> Result<PublishProgress> {
        Ok(PublishProgress::All)
    }

    /// Passes a waker that causes a call of `on_clock`. Returns true if the sink needs no other such calls while no rows arrive.
    fn set_waker(&mut self, _waker: std::task::Waker) -> bool {
        false
    }

    /// Called about every 10 ms, and less often the longer no row has arrived: flushes output that users are watching,
    /// and rolls files by time.
    fn on_clock(&mut self, _now_ms: i64) -> Result<()> {
        Ok(())
    }

    /// Whether the sink needs a checkpoint before the next regular one, because too many rows wait for it. Returns true
    /// only once per request.
    fn wants_checkpoint(&mut self) -> bool {
        false
    }

    /// Whether `write` would block for lack of space. The source then reads no rows, but still handles checkpoints.
    /// Called about every 10 ms.
    fn lacks_space(&mut self) -> Result<bool> {
        Ok(false)
    }

    /// Announces the position in the source that the next rows come from.
    fn begin_span(&mut self, _span: Option<crate::SourceSpan>) -> Result<()> {
        Ok(())
    }

    /// A function that makes blocked calls of `write` and `prepare` fail when the task is cancelled. None: this sink
    /// never blocks for long.
    fn interrupt_callback(&self) -> Option<Box<dyn FnOnce() + Send>> {
        None
    }

    /// Encoded bytes written so far; 0 for sinks that do not count them.
    fn bytes_written(&self) -> u64 {
        0
    }

    /// The rows that the sink could not write, which the task emits to the error table. None: the sink rejects no rows.
    ///
    /// If there is an error table, the task keeps that output open after the input has ended, until a further checkpoint
    /// has completed and `poll_publish_progress` covers it. So a sink may reject rows as late as it writes them.
    fn rejected_rows(&self) -> Option<&RejectedRows> {
        None
    }

    /// Rows that were not written, because a NOT NULL column was NULL or because they were rejected.
    fn rows_dropped(&self) -> u64 {
        self.rejected_rows().map_or(0, RejectedRows::count)
    }

    /// Copies the counters that the sink maintains itself into the metrics.
    fn update_metrics(&self, to: &OperatorMetrics) {
        to.set(Counter::Bytes, self.bytes_written());
        to.set(Counter::DroppedRows, self.rows_dropped());
    }

    /// Rows that wait on this machine's disk until the parent site accepts them. None: this sink stores none there.
    fn backlog(&self) -> Option<SinkBacklog> {
        None
    }
}
