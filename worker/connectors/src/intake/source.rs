//! The subtasks of a source with an ingest log.
//!
//! When the job is stopped, the log is closed and read to its end, so a savepoint needs nothing from this worker's disk.

use super::cursor::IntakeCursor;
use super::log::IntakeLog;
use super::thread::IntakeThread;
use crate::error::Result;
use crate::frame::BATCH_ROWS;
use crate::metrics::OperatorMetrics;
use crate::{PartitionTimes, PollResult, Source, SourceBatch};
use ef_proto::counters::Counter;
use ef_proto::ids::Epoch;
use ef_proto::rpc::InputWarning;
use serde::Serialize;
use std::task::Waker;

const WAIT_MS: u64 = 5;

/// Turns a connector's records into rows.
pub trait IntakeDecoder: Send {
    /// A struct whose fields are added to the position, or `()`. `decode_position` restores it.
    type State: Serialize;

    fn state(&self) -> Self::State;

    /// Decodes about `rows_max` rows at most, and advances the cursor past their records.
    fn decode_batch(&mut self, cursor: &mut IntakeCursor, rows_max: usize) -> Result<SourceBatch>;

    /// Counts the rows of [`IntakeLog::report_missed_input`]. Called at the end of each poll.
    fn count_missed_input(&mut self, _log: &IntakeLog) {}

    /// Whether the record at the cursor is partly decoded, so that there is no position.
    fn is_inside_record(&self) -> bool {
        false
    }

    /// Whether the input ends when the thread has returned.
    fn is_bounded(&self) -> bool {
        false
    }

    fn list_warnings(&self) -> Vec<InputWarning> {
        Vec::new()
    }

    fn partition_times(&mut self) -> Option<&mut dyn PartitionTimes> {
        None
    }
}

/// The first subtask, which reads the log as one partition.
pub struct IntakeSource<Decoder> {
    thread: IntakeThread,
    cursor: IntakeCursor,
    decoder: Decoder,
    next_event: Option<PollResult>,
    rows_max: usize,
}

impl<Decoder: IntakeDecoder> IntakeSource<Decoder> {
    pub fn new(thread: IntakeThread, cursor: IntakeCursor, decoder: Decoder) -> Self {
        IntakeSource { thread, cursor, decoder, next_event: Some(PollResult::Opened(0)), rows_max: BATCH_ROWS }
    }
}

impl<Decoder: IntakeDecoder> Source for IntakeSource<Decoder> {
    fn partition_times(&mut self) -> Option<&mut dyn PartitionTimes> {
        self.decoder.partition_times()
    }

    fn limit_rows(&mut self, rows: usize) {
        self.rows_max = rows.clamp(1, BATCH_ROWS);
    }

    fn set_waker(&mut self, waker: Waker) -> bool {
        // The end of a bounded input wakes no task.
        self.cursor.log().task_waker.set(waker).is_ok() && !self.is_bounded()
    }

    fn poll(&mut self, _: &[i64]) -> Result<PollResult> {
        if let Some(event) = self.next_event.take() {
            return Ok(event);
        }

        let has_ended = self.thread.has_ended()?;
        let batch = self.cursor.has_record().then(|| self.decoder.decode_batch(&mut self.cursor, self.rows_max));
        self.decoder.count_missed_input(self.cursor.log());
        if let Some(batch) = batch {
            return batch.map(PollResult::Batch);
        }
        if has_ended && self.is_bounded() {
            self.next_event = Some(PollResult::End);
            return Ok(PollResult::Closed(0));
        }
        Ok(PollResult::Wait(WAIT_MS))
    }

    fn position(&self) -> Result<Vec<u8>> {
        self.cursor.encode_position(self.decoder.state())
    }

    fn is_bounded(&self) -> bool {
        self.decoder.is_bounded()
    }

    fn snapshot(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        self.cursor.begin_checkpoint(epoch);
        self.position()
    }

    fn on_checkpoint_complete(&mut self, epoch: Epoch) -> Result<()> {
        self.cursor.complete_checkpoint(epoch);
        Ok(())
    }

    fn stop(&mut self) {
        if !self.is_bounded() {
            self.cursor.log().close();
        }
    }

    fn is_drained(&self) -> bool {
        !self.cursor.has_record()
    }

    fn wants_checkpoint(&mut self) -> bool {
        self.cursor.wants_checkpoint()
    }

    fn update_metrics(&self, metrics: &OperatorMetrics) {
        let log = self.cursor.log();
        metrics.set(Counter::WaitingRows, log.durable() - self.cursor.record_number());
        log.status.update_metrics(metrics);
    }

    fn is_connected(&self) -> bool {
        self.is_bounded() || self.cursor.log().status.is_connected()
    }

    fn is_inside_message(&self) -> bool {
        self.decoder.is_inside_record()
    }

    fn list_warnings(&self) -> Vec<InputWarning> {
        let log = self.cursor.log();
        let mut warnings = self.decoder.list_warnings();
        warnings.extend(log.status.list_warnings(log.now_ms()));
        warnings
    }
}

/// The subtasks other than the first, which have nothing to read.
pub struct IdleSubtask {
    first_event: Option<PollResult>,
    is_bounded: bool,
}

impl IdleSubtask {
    pub fn new(is_bounded: bool) -> IdleSubtask {
        IdleSubtask { first_event: Some(PollResult::Idle), is_bounded }
    }
}

impl Source for IdleSubtask {
    fn poll(&mut self, _: &[i64]) -> Result<PollResult> {
        Ok(if self.is_bounded { PollResult::End } else { self.first_event.take().unwrap_or(PollResult::Wait(100)) })
    }

    fn position(&self) -> Result<Vec<u8>> {
        Ok(Vec::new())
    }

    fn is_bounded(&self) -> bool {
        self.is_bounded
    }
}
