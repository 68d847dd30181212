//! The Kafka sink without transactions, which sends rows immediately. With at-least-once, a barrier waits until the
//! brokers have acknowledged all earlier rows. With guarantee `none`, nothing waits, and undelivered rows are counted
//! and logged.

use super::committer::{KafkaCommitter, KafkaCommitterState};
use super::rows::KafkaRecordEncoder;
use super::sender::KafkaRecordSender;
use crate::error::Result;
use crate::{PublishProgress, RejectedRows, Sink};
use arrow_array::RecordBatch;
use ef_proto::ids::Epoch;
use std::sync::atomic::Ordering;

/// The Kafka sink without transactions, for the guarantees at-least-once and `none`.
pub struct DirectKafkaSink {
    rows: KafkaRecordEncoder,
    sender: KafkaRecordSender,
    /// If the job was restored from a checkpoint of an exactly-once sink: commits that checkpoint's pending rows before
    /// new rows are sent.
    before: Option<KafkaCommitter>,
    bytes: u64,
}

impl DirectKafkaSink {
    pub fn new(rows: KafkaRecordEncoder, sender: KafkaRecordSender, before: Option<KafkaCommitter>) -> DirectKafkaSink {
        DirectKafkaSink { rows, sender, before, bytes: 0 }
    }

    fn settle(&mut self) -> Result<()> {
        let Some(before) = &self.before else { return Ok(()) };
        before.wait(self.sender.left(), KafkaCommitterState::restored_is_settled)?;
        self.before = None;
        Ok(())
    }
}

impl Sink for DirectKafkaSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        self.settle()?;
        let sender = &mut self.sender;
        let bytes = &mut self.bytes;
        self.rows.each(batch, |record| {
            *bytes += record.bytes() as u64;
            sender.send(record)
        })?;
        self.sender.end_batch()
    }

    fn prepare(&mut self, _epoch: Epoch) -> Result<Vec<u8>> {
        self.settle()?;
        self.sender.flush()?;
        Ok(Vec::new())
    }

    fn poll_publish_progress(&mut self) -> Result<PublishProgress> {
        self.before.as_ref().map_or(Ok(PublishProgress::All), |before| before.state().published())
    }

    fn on_clock(&mut self, now_ms: i64) -> Result<()> {
        self.sender.at(now_ms);
        self.sender.check()
    }

    fn interrupt_callback(&self) -> Option<Box<dyn FnOnce() + Send>> {
        let left = self.sender.left().clone();
        Some(Box::new(move || left.store(true, Ordering::Relaxed)))
    }

    fn bytes_written(&self) -> u64 {
        self.bytes
    }

    fn rejected_rows(&self) -> Option<&RejectedRows> {
        Some(self.rows.rejected())
    }

    fn rows_dropped(&self) -> u64 {
        self.rows.rejected().count() + self.sender.rows_lost()
    }
}
