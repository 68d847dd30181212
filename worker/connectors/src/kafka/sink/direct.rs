//! The Kafka sink without transactions, which sends rows immediately. With at-least-once, a barrier waits until the
//! brokers have acknowledged all earlier rows. With guarantee `none`, nothing waits, and undelivered rows are counted
//! and logged.

use super::committer::{Committer, State};
use super::rows::Rows;
use super::sender::Sender;
use crate::error::Result;
use crate::{Published, Sink};
use arrow_array::RecordBatch;
use ef_proto::ids::Epoch;
use std::sync::atomic::Ordering;

pub struct Direct {
    rows: Rows,
    sender: Sender,
    /// Writes the pending rows of a checkpoint that was taken with exactly-once. New rows are sent after them.
    before: Option<Committer>,
    bytes: u64,
}

impl Direct {
    pub fn new(rows: Rows, sender: Sender, before: Option<Committer>) -> Direct {
        Direct { rows, sender, before, bytes: 0 }
    }

    fn settle(&mut self) -> Result<()> {
        let Some(before) = &self.before else { return Ok(()) };
        before.wait(self.sender.left(), State::restored_is_settled)?;
        self.before = None;
        Ok(())
    }
}

impl Sink for Direct {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        self.settle()?;
        let (sender, bytes) = (&mut self.sender, &mut self.bytes);
        self.rows.each(batch, |record| {
            *bytes += record.bytes() as u64;
            sender.send(record)
        })?;
        self.sender.check()
    }

    fn prepare(&mut self, _epoch: Epoch) -> Result<Vec<u8>> {
        self.settle()?;
        self.sender.flush()?;
        Ok(Vec::new())
    }

    fn published(&mut self) -> Result<Published> {
        self.before.as_ref().map_or(Ok(Published::All), |before| before.state().published())
    }

    fn on_clock(&mut self, now_ms: i64) -> Result<()> {
        self.sender.at(now_ms);
        self.sender.check()
    }

    fn interrupt(&self) -> Option<Box<dyn FnOnce() + Send>> {
        let left = self.sender.left().clone();
        Some(Box::new(move || left.store(true, Ordering::Relaxed)))
    }

    fn bytes_written(&self) -> u64 {
        self.bytes
    }

    fn rows_dropped(&self) -> u64 {
        self.sender.rows_lost()
    }
}
