//! The Redis sink. With `'exactly-once'`, rows wait for their checkpoint. Otherwise they are buffered until there are enough,
//! they have waited long enough, or a barrier arrives. A barrier waits until Redis has acknowledged all rows that were sent.
//! Acknowledged rows are as durable as the Redis configuration makes them.

use super::epochs::{RedisBatchReader, UncommittedRedisBatches};
use super::pending::{RedisCommandBatch, RedisCommandBuffer};
use super::row::RedisRowEncoder;
use super::server::RedisSinkClient;
use crate::delivery::held_rows::{HELD_BYTES_MAX, list_own_blobs, read_rows_file, report_overflow, stage_rows_file};
use crate::delivery::{BatchSink, PayloadBuilder, start};
use crate::error::Result;
use crate::net::retry::RetryPolicy;
use crate::staged::StagedSnapshot;
use crate::{CommitPermit, RejectedRows, Sink, SinkRestore, SubtaskContext};
use arrow_array::RecordBatch;
use ef_proto::connector::{RedisSinkOptions as Options, TableFormat};
use ef_proto::ids::Epoch;
use ef_proto::plan;
use ef_proto::schema::{RowKind, Schema};
use std::collections::VecDeque;
use std::time::Duration;

/// A batch is sent when it reaches this size, however few rows it has.
const BATCH_BYTES: usize = 1 << 20;

/// The size of a batch that waits for its checkpoint. It is larger, so that more changes of a key replace each other.
const HELD_BATCH_BYTES: usize = 16 << 20;

/// One subtask of the Redis sink: buffers the commands for rows, and sends them in batches.
pub struct RedisSinkWriter {
    sink: BatchSink<Commands>,
    /// With exactly-once, the batches that wait for their checkpoint.
    epochs: Option<UncommittedRedisBatches>,
    /// Batches of completed checkpoints that are not queued yet. No newer row may overtake them.
    due: VecDeque<RedisBatchReader>,
    table: String,
    /// Names the files of this start of the subtask in the checkpoint store.
    uid: String,
}

/// Encodes rows as Redis commands, and buffers them until a batch is sent.
struct Commands {
    rows: RedisRowEncoder,
    pending: RedisCommandBuffer,
    /// The rows and bytes with which a batch is full.
    rows_max: usize,
    bytes_max: usize,
    schema: Schema,
    rejected: RejectedRows,
}

impl RedisSinkWriter {
    pub fn open(
        options: &Options,
        sink: &plan::Sink,
        schema: &Schema,
        place: &SubtaskContext,
        restore: &SinkRestore<'_>,
    ) -> Result<RedisSinkWriter> {
        let format: Option<&TableFormat> = sink.format.as_ref();
        let rejected = RejectedRows::new(options.on_client_error, place);
        let server = RedisSinkClient::new(&options.server, rejected.clone(), place)?;
        let outbox = start(server, RetryPolicy { retries_max: options.max_retries }, place, "redis")?;

        // The restored batches may not have been written yet.
        let open = |blob| RedisBatchReader::restore(blob, |name| read_rows_file(restore, name)).transpose();
        let due = list_own_blobs(restore, place).filter_map(open).collect::<Result<VecDeque<_>>>()?;

        let waits = options.exactly_once && options.mode.upserts();
        let flush_rows = usize::try_from(options.flush_rows).unwrap_or(usize::MAX);
        let commands = Commands {
            rows: RedisRowEncoder::new(options, format, schema, &sink.keys, sink.changelog)?,
            pending: RedisCommandBuffer::new(options.mode.upserts()),
            rows_max: if waits { usize::MAX } else { flush_rows },
            bytes_max: if waits { HELD_BATCH_BYTES } else { BATCH_BYTES },
            schema: schema.clone(),
            rejected,
        };

        let interval_ms = if waits { 0 } else { options.flush_interval_ms };
        Ok(RedisSinkWriter {
            sink: BatchSink::new(commands, outbox, interval_ms, place),
            epochs: waits.then(UncommittedRedisBatches::default),
            due,
            table: sink.table.clone(),
            uid: format!("redis-{}-{}", place.incarnation, place.index),
        })
    }

    /// Queues the next batch of a completed checkpoint. False: none is left.
    fn send_next_due(&mut self) -> Result<bool> {
        while let Some(reader) = self.due.front_mut() {
            if let Some(batch) = reader.read_batch()? {
                return self.sink.send(batch).map(|()| true);
            }
            self.due.pop_front();
        }
        Ok(false)
    }

    fn send_all_due(&mut self) -> Result<()> {
        while self.send_next_due()? {}
        Ok(())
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
            let is_full = self.pending.rows() >= self.rows_max || self.pending.bytes() >= self.bytes_max;
            // Never flush between -U and +U: the row would briefly be missing.
            if is_full && prepared.kind(row) != RowKind::UpdateBefore {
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
        let Some(epochs) = &mut self.epochs else {
            self.send_all_due()?;
            return self.sink.write(batch);
        };

        self.sink.gather.write(batch, &mut |full| epochs.add(full))?;
        if epochs.bytes() > HELD_BYTES_MAX { Err(report_overflow(&self.table)) } else { Ok(()) }
    }

    fn reach(&mut self, within: Duration) -> Result<()> {
        self.sink.reach(within)
    }

    fn prepare(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        self.stage_for_checkpoint(epoch).map(|(blob, _)| blob)
    }

    fn stage_for_checkpoint(&mut self, epoch: Epoch) -> Result<(Vec<u8>, Option<StagedSnapshot>)> {
        self.send_all_due()?;
        let Some(epochs) = &mut self.epochs else { return Ok((self.sink.prepare(epoch)?, None)) };
        epochs.add(self.sink.gather.pending.take())?;
        epochs.seal(epoch);
        self.sink.outbox.settle()?;

        let name = format!("{}.{:020}.rows", self.uid, epoch.0);
        let (blob, file) = epochs.encode(&name);
        Ok((blob, file.map(|rows| stage_rows_file(self.uid.clone(), epoch.0, name, rows.into()))))
    }

    /// Writes the batches of the completed checkpoint to Redis before returning, because the next checkpoint no longer
    /// holds them.
    fn commit(&mut self, permit: &CommitPermit) -> Result<()> {
        let Some(epochs) = &mut self.epochs else { return Ok(()) };
        self.due.extend(epochs.take_due(permit.epoch())?);
        self.send_all_due()?;
        self.sink.outbox.settle()
    }

    fn on_clock(&mut self, now_ms: i64) -> Result<()> {
        // Only an empty queue admits a batch of any size.
        if !self.due.is_empty() && self.sink.outbox.has_capacity(HELD_BYTES_MAX)? {
            self.send_next_due()?;
        }
        self.sink.on_clock(now_ms)
    }

    fn wants_checkpoint(&mut self) -> bool {
        self.epochs.as_mut().is_some_and(UncommittedRedisBatches::wants_checkpoint)
    }

    fn lacks_space(&mut self) -> Result<bool> {
        Ok(self.epochs.as_ref().is_some_and(|epochs| epochs.bytes() > HELD_BYTES_MAX / 2))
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
