//! The `Source` trait and its types. All calls are made on the task's thread.

use crate::error::{Error, Result};
use crate::metrics::{OperatorMetrics, SourceNotice};
use arrow_array::RecordBatch;
use ef_proto::ids::Epoch;
use ef_proto::rpc::{InputWarning, LaggingSite, SiteAbsence};
use std::sync::Arc;

/// The result of polling a source: rows, a watermark, a change of its partitions, or the end of the input.
#[derive(Debug)]
pub enum PollResult {
    /// A partition opens: a part of the input with its own watermark. It holds back the task's watermark until its rows
    /// advance it or it closes. Partition numbers count up from 0, and the lowest closed number is reused for a new
    /// partition. All partitions that are known at the start are opened before the first batch.
    Opened(usize),
    Batch(SourceBatch),
    /// The watermark of a partition, as the source knows it: no older row follows. Only from sources whose table
    /// declares no WATERMARK.
    Watermark(usize, i64),
    /// The partition is idle: it does not hold back the others until its next `Watermark`.
    Quiet(usize),
    /// The partition has no more rows.
    Closed(usize),
    /// This subtask has no input for now. Its watermark must not hold back the others.
    Idle,
    /// This source is catching up on old rows. The job's other inputs do not wait for it until the next `Watermark` of
    /// one of its partitions.
    Apart,
    /// No rows now; the task polls again after at most this many milliseconds.
    Wait(u64),
    /// All partitions are closed, and nothing will follow.
    End,
}

/// Rows that a source has read from one partition, with the rows and fields that it could not decode.
#[derive(Debug)]
pub struct SourceBatch {
    pub lane: usize,
    /// The rows, with the table's physical (not computed) columns. Empty when no row could be decoded.
    pub batch: RecordBatch,
    /// Undecodable rows, with `plan::error_schema`, when the format's policy is to skip them.
    pub errors: Option<RecordBatch>,
    /// Number of fields in these rows that could not be read and are NULL, when that is the format's policy.
    pub field_errors: u64,
    /// Location and reason of the first unreadable field that this subtask has seen. Returned once.
    pub field_error: Option<String>,
    /// Bytes read for this batch, before decompression.
    pub bytes: u64,
}

/// The part of a file or of a Kafka partition from which a batch was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceSpan {
    /// Identifies the partition on any machine.
    pub partition: u64,
    pub start: u64,
    pub end: u64,
    /// The end of the partition at that time.
    pub available: u64,
}

/// Computes the event times of a source's rows.
pub trait EventTimeExtractor {
    /// The time of each row in milliseconds; None where it is NULL.
    fn extract_event_times(&mut self, batch: &RecordBatch) -> Result<Vec<Option<i64>>>;

    /// How far rows may be out of order, by the table's WATERMARK.
    fn delay_ms(&self) -> i64;
}

/// Optional event-time support of a source: scanning ahead for out-of-order rows, and storing the watermarks of its
/// partitions in checkpoints.
pub trait PartitionTimes {
    /// Scans a bounded input for rows that are far out of order, a little at each call. True: the scan is done. Called
    /// before the first `poll`, unless the job is configured to treat such rows as late.
    fn continue_prescan(&mut self, _times: &mut dyn EventTimeExtractor) -> Result<bool> {
        Ok(true)
    }

    /// Whether `continue_prescan` scans the whole input, and so finds every row that is far out of order.
    fn prescans_whole_input(&self) -> bool {
        false
    }

    /// A lower bound for the event time of all remaining rows of the partition, in milliseconds. None: scanning ahead
    /// has found no out-of-order rows.
    fn oldest_unread_time_ms(&self, _lane: usize) -> Option<i64> {
        None
    }

    /// How much older than the newest row of the last batch a later row of its partition may be. The watermark is held back by
    /// this, in addition to the table's own delay.
    fn disorder_ms(&self) -> i64 {
        0
    }

    /// Whether the senders of all partitions have reported that their own idle timeout has passed.
    fn are_senders_idle(&self) -> bool {
        false
    }

    /// Whether a closed partition is only idle, and may be opened again without its watermark. The task then keeps the
    /// greatest watermark, and advances to it when all are closed.
    fn closes_idle_partitions(&self) -> bool {
        false
    }

    /// Called before each [`Source::snapshot`] with the watermark of each partition, so that the snapshot stores them.
    fn save_watermarks(&mut self, watermarks: &[i64]);

    /// The watermark that the partition had at the position from which the source was restored.
    fn restored_watermark(&self, lane: usize) -> Option<i64>;
}

/// A replayable source's subtask.
pub trait Source: Send {
    /// The source's optional event-time support: scanning ahead, and checkpointing per-partition watermarks.
    fn partition_times(&mut self) -> Option<&mut dyn PartitionTimes> {
        None
    }

    /// Passes the metrics of the job's other sources in this process. Called once, before the first `poll`.
    fn set_other_sources(&mut self, _others: Vec<Arc<OperatorMetrics>>) {}

    /// Called before a new revision of the job starts. An error keeps the previous revision running.
    fn check_ready(&mut self) -> Result<()> {
        Ok(())
    }

    /// Whether the source would receive new rows now. It also counts as disconnected while it reports a stall.
    fn is_connected(&self) -> bool {
        true
    }

    /// Whether the position is large and rarely changes, so that checkpoints should share it as a file.
    fn has_large_position(&self) -> bool {
        false
    }

    /// Announces that [`Source::last_span`] will be called, so a batch must not mix partitions.
    fn track_spans(&mut self) {}

    /// Where the last batch was read. None: the input cannot be read again.
    fn last_span(&self) -> Option<SourceSpan> {
        None
    }

    /// Passes a waker that ends the wait after [`PollResult::Wait`] early. Called once, before the first `poll`. Returns
    /// true if the source uses it for all new rows, so that the task may wait longer than it is asked to.
    fn set_waker(&mut self, _waker: std::task::Waker) -> bool {
        false
    }

    /// Whether no row can arrive during a [`PollResult::Wait`], so that the task need not poll meanwhile.
    fn has_exact_waits(&self) -> bool {
        false
    }

    /// Whether the task must keep ticking while it waits for rows. If not, the source uses its waker when that changes, and
    /// when it fails.
    fn needs_clock_ticks(&self) -> bool {
        true
    }

    /// The next event. Blocks for at most 10 ms, and returns `Wait` if there is no data. `watermarks` has the watermark
    /// of each open partition, by number (`i64::MIN` before its first): a source with several partitions reads the one
    /// that is furthest behind, so that files of the same time range do not make each other late.
    fn poll(&mut self, watermarks: &[i64]) -> Result<PollResult>;

    /// Whether the last batch has ended inside a message, where there is no position. The task polls again at once.
    fn is_inside_message(&self) -> bool {
        false
    }

    /// Passes conditions on the physical columns: the job uses only the rows that meet all conditions of one of the lists. The
    /// source may skip others. Called before the first `poll`.
    fn set_filters(&mut self, _filters: Vec<Vec<ef_proto::expr::Expr>>) {}

    /// Asks for at most this many rows in the next batches, because a checkpoint cannot start in the middle of one. A source
    /// may exceed it for rows that share a position, such as those of one message.
    fn limit_rows(&mut self, _rows: usize) {}

    /// The position after the rows returned so far, as opaque bytes. A restored job passes the positions of all old
    /// subtasks to `connector::source`, and each new subtask takes its share.
    fn position(&self) -> Result<Vec<u8>>;

    /// Whether the input ends by itself.
    fn is_bounded(&self) -> bool;

    /// The read position at the barrier of `epoch`. A source that commits offsets to its server remembers the position
    /// until `on_checkpoint_complete` is called.
    fn snapshot(&mut self, _epoch: Epoch) -> Result<Vec<u8>> {
        self.position()
    }

    /// The checkpoints of this epoch and all earlier ones have completed. Only a manual restore can start from an older position.
    fn on_checkpoint_complete(&mut self, _epoch: Epoch) -> Result<()> {
        Ok(())
    }

    /// The job is being stopped: the source fetches nothing more. Rows that were already acknowledged to their sender
    /// are still polled
    /// until [`is_drained`](Source::is_drained), because a savepoint does not hold them.
    fn stop(&mut self) {}

    fn is_drained(&self) -> bool {
        true
    }

    /// Whether the source needs a checkpoint before the next regular one. Returns true only once per request.
    fn wants_checkpoint(&mut self) -> bool {
        false
    }

    /// Copies the counters that the source maintains itself into the metrics: events other than rows, and the unread
    /// backlog. Called at each tick of the task.
    fn update_metrics(&self, _to: &OperatorMetrics) {}

    /// The child sites that this source reads and that have sent nothing for a long time.
    fn list_offline_sites(&self) -> Vec<SiteAbsence> {
        Vec::new()
    }

    /// The child site that holds back this source's watermark.
    fn find_lagging_site(&self) -> Option<LaggingSite> {
        None
    }

    /// The problems of the input that last until now, for `efctl why`.
    fn list_warnings(&self) -> Vec<InputWarning> {
        Vec::new()
    }

    /// The source's notices about its input since the last call, as messages for the user.
    fn take_notices(&mut self) -> Vec<SourceNotice> {
        Vec::new()
    }
}

/// The counters that a source maintains itself.
#[cfg(test)]
pub(crate) fn counted(source: &dyn Source) -> ef_proto::counters::CounterValues {
    let metrics = OperatorMetrics::new();
    source.update_metrics(&metrics);
    metrics.counts()
}

/// Rejects a position whose format belongs to another version of EdgeFlow.
pub(crate) fn check_version(of: &str, found: u32, known: u32) -> Result<()> {
    let refused = || {
        Error::corrupt(format!(
            "the checkpointed position of {of} has version {found}, this build reads only version {known}"
        ))
    };
    if found == known { Ok(()) } else { Err(refused()) }
}
