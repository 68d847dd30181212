//! A sink that buffers rows and sends them when a payload is full, the oldest row has waited long enough, or a barrier
//! arrives. A barrier waits until the server has accepted all rows.

use super::{DeliveryPayload, DeliveryQueue};
use crate::error::Result;
use crate::{RejectedRows, Sink, SubtaskContext};
use arrow_array::RecordBatch;
use ef_proto::ids::Epoch;
use std::time::Duration;

/// Buffers a sink's rows, and builds the payloads (units of delivery to the server) from them.
pub(crate) trait PayloadBuilder: Send {
    type Parcel: DeliveryPayload;

    /// Adds the rows of a batch. `send` is called with each payload that is full.
    fn write(&mut self, batch: &RecordBatch, send: &mut dyn FnMut(Self::Parcel) -> Result<()>) -> Result<()>;

    /// Bytes of the buffered rows; None: the buffer is empty.
    fn waiting(&self) -> Option<usize>;

    /// Takes the buffered rows as a payload.
    fn take(&mut self) -> Option<Self::Parcel>;

    /// Called with the processing time when the sink opens, and about every 10 ms.
    fn on_clock(&mut self, _now_ms: i64) {}

    /// Called at a barrier, after all buffered rows were taken.
    fn barrier(&mut self, _epoch: Epoch) {}

    /// The sink's rejected rows, which the delivery thread reports to as well.
    fn rejected(&self) -> &RejectedRows;
}

/// A sink that buffers rows, and hands them to its delivery thread by size, by age or at a barrier.
pub(crate) struct BatchSink<G: PayloadBuilder> {
    pub gather: G,
    pub outbox: DeliveryQueue<G::Parcel>,
    /// Flush interval. 0: rows are not flushed by time.
    interval_ms: u64,
    now_ms: i64,
    /// When the oldest buffered row arrived.
    since_ms: Option<i64>,
    bytes_written: u64,
}

impl<G: PayloadBuilder> BatchSink<G> {
    pub fn new(
        mut gather: G,
        outbox: DeliveryQueue<G::Parcel>,
        interval_ms: u64,
        place: &SubtaskContext,
    ) -> BatchSink<G> {
        gather.on_clock(place.now_ms);
        BatchSink { gather, outbox, interval_ms, now_ms: place.now_ms, since_ms: None, bytes_written: 0 }
    }

    /// Queues a payload, blocking while the queue is full.
    pub fn send(&mut self, parcel: G::Parcel) -> Result<()> {
        self.bytes_written += parcel.bytes() as u64;
        self.outbox.push(parcel)
    }

    fn flush(&mut self) -> Result<()> {
        self.since_ms = None;
        self.gather.take().map_or(Ok(()), |parcel| self.send(parcel))
    }
}

impl<G: PayloadBuilder> Sink for BatchSink<G> {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        let BatchSink { gather, outbox, since_ms, bytes_written, .. } = self;
        gather.write(batch, &mut |parcel| {
            *since_ms = None;
            *bytes_written += parcel.bytes() as u64;
            outbox.push(parcel)
        })?;
        if gather.waiting().is_some() {
            since_ms.get_or_insert(self.now_ms);
        }
        Ok(())
    }

    fn reach(&mut self, within: Duration) -> Result<()> {
        self.outbox.reach(within)
    }

    fn prepare(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        self.flush()?;
        self.outbox.settle()?;
        self.gather.barrier(epoch);
        Ok(Vec::new())
    }

    /// Never blocks: if the queue is full, the rows are sent at a later tick.
    fn on_clock(&mut self, now_ms: i64) -> Result<()> {
        self.now_ms = now_ms;
        self.gather.on_clock(now_ms);
        let waited = self.since_ms.is_some_and(|since| now_ms - since >= self.interval_ms as i64);
        let has_capacity = self.outbox.has_capacity(self.gather.waiting().unwrap_or(0))?;
        if self.interval_ms > 0 && waited && has_capacity { self.flush() } else { Ok(()) }
    }

    fn interrupt_callback(&self) -> Option<Box<dyn FnOnce() + Send>> {
        Some(self.outbox.interrupt())
    }

    fn bytes_written(&self) -> u64 {
        self.bytes_written
    }

    fn rejected_rows(&self) -> Option<&RejectedRows> {
        Some(self.gather.rejected())
    }
}
