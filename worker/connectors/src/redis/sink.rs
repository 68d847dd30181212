//! The Redis sink: rows are buffered until there are enough, they have waited long enough, or a barrier arrives. A
//! barrier waits until Redis has acknowledged all of them. Acknowledged rows are as durable as the Redis configuration
//! makes them.

use super::epochs::{HELD_BYTES_MAX, UncommittedRedisBatches, too_much, waits};
use super::pending::{RedisCommandBatch, RedisCommandBuffer};
use super::row::RedisRowEncoder;
use super::server::RedisSinkClient;
use crate::delivery::{BatchSink, PayloadBuilder, start};
use crate::error::Result;
use crate::net::retry::RetryPolicy;
use crate::{CommitPermit, RejectedRows, Sink, SubtaskContext};
use arrow_array::RecordBatch;
use ef_proto::connector::{RedisSinkOptions as Options, TableFormat};
use ef_proto::ids::Epoch;
use ef_proto::plan;
use ef_proto::schema::{RowKind, Schema};
use std::time::Duration;

/// A batch is sent when it reaches this size, however few rows it has.
const BATCH_BYTES: usize = 1 << 20;

/// One subtask of the Redis sink: buffers the commands for rows, and sends them in batches.
pub struct RedisSinkWriter {
    sink: BatchSink<Commands>,
    /// With exactly-once, the batches that wait for their checkpoint.
    epochs: Option<UncommittedRedisBatches>,
    table: String,
}

/// Encodes rows as Redis commands, and buffers them until a batch is sent.
struct Commands {
    rows: RedisRowEncoder,
    pending: RedisCommandBuffer,
    /// Number of rows that triggers a flush. None: rows wait for their checkpoint, however many there are.
    flush_rows: Option<usize>,
    schema: Schema,
    rejected: RejectedRows,
}

impl RedisSinkWriter {
    /// `restored`: the state of all old subtasks in the checkpoint that the job resumes from.
    pub fn open(
        options: &Options,
        sink: &plan::Sink,
        schema: &Schema,
        place: &SubtaskContext,
        restored: &[Vec<u8>],
    ) -> Result<RedisSinkWriter> {
        let format: Option<&TableFormat> = sink.format.as_ref();
        let rejected = RejectedRows::new(options.on_client_error, place);
        let server = RedisSinkClient::new(&options.server, rejected.clone(), place)?;
        let outbox = start(server, RetryPolicy { retries_max: options.max_retries }, place, "redis")?;

        // The restored batches may not have been written yet. They are written before the next checkpoint, so no newer
        // row overtakes them.
        let mine = restored.iter().skip(place.index as usize).step_by(place.parallelism.max(1) as usize);
        for blob in mine {
            outbox.preload(UncommittedRedisBatches::decode(blob)?);
        }

        let waits = waits(options);
        let flush_rows = usize::try_from(options.flush_rows).unwrap_or(usize::MAX);
        let commands = Commands {
            rows: RedisRowEncoder::new(options, format, schema, &sink.keys, sink.changelog)?,
            pending: RedisCommandBuffer::new(options.mode.upserts()),
            flush_rows: (!waits).then_some(flush_rows),
            schema: schema.clone(),
            rejected,
        };

        let interval_ms = if waits { 0 } else { options.flush_interval_ms };
        Ok(RedisSinkWriter {
            sink: BatchSink::new(commands, outbox, interval_ms, place),
            epochs: waits.then(UncommittedRedisBatches::default),
            table: sink.table.clone(),
        })
    }
}

impl PayloadBuilder for Commands {
    type Parcel = RedisCommandBatch;

    fn write(&mut self, batch: &RecordBatch, send: &mut dyn FnMut(RedisCommandBatch) -> Result<()>) -> Result<()> {
        let prepared = self.rows.prepare(batch)?;
        for row in 0..batch.num_rows() {
            if let Err(why) = self.rows.put(&prepared, row, &mut self.pending) {
                self.rejected.reject_as_json(&self.schema, batch, row, why)?;
            }
            let is_full = |rows| self.pending.rows() >= rows || self.pending.bytes() >= BATCH_BYTES;
            // Never flush between -U and +U: the row would briefly be missing.
            if self.flush_rows.is_some_and(is_full) && prepared.kind(row) != RowKind::UpdateBefore {
                send(self.pending.take())?;
            }
        }
        Ok(())
    }

    fn waiting(&self) -> Option<usize> {
        (!self.pending.is_empty()).then(|| self.pending.bytes())
    }

    fn take(&mut self) -> Option<RedisCommandBatch> {
        (!self.pending.is_empty()).then(|| self.pending.take())
    }

    fn rejected(&self) -> &RejectedRows {
        &self.rejected
    }
}

impl Sink for RedisSinkWriter {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        self.sink.write(batch)?;
        let Some(epochs) = &self.epochs else { return Ok(()) };
        let held = self.sink.gather.pending.bytes() + epochs.bytes();
        if held > HELD_BYTES_MAX { Err(too_much(&self.table, held, HELD_BYTES_MAX)) } else { Ok(()) }
    }

    fn reach(&mut self, within: Duration) -> Result<()> {
        self.sink.reach(within)
    }

    fn prepare(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        let Some(epochs) = &mut self.epochs else { return self.sink.prepare(epoch) };
        epochs.hold(epoch, self.sink.gather.pending.take());
        self.sink.outbox.settle()?;
        epochs.encode(&self.table)
    }

    /// Writes the batches of the completed checkpoint to Redis before returning, because the next checkpoint no longer
    /// holds them.
    fn commit(&mut self, permit: &CommitPermit) -> Result<()> {
        let Some(epochs) = &mut self.epochs else { return Ok(()) };
        epochs.due(permit.epoch()).into_iter().try_for_each(|batch| self.sink.send(batch))?;
        self.sink.outbox.settle()
    }

    fn on_clock(&mut self, now_ms: i64) -> Result<()> {
        self.sink.on_clock(now_ms)
    }

    fn interrupt_callback(&self) -> Option<Box<dyn FnOnce() + Send>> {
        self.sink.interrupt_callback()
    }

    fn bytes_written(&self) -> u64 {
        self.sink.bytes_written()
    }

    fn rejected_rows(&self) -> Option<&RejectedRows> {
        self.sink.rejected_rows()
    }
}
