//! Drives the [`OutputBuffer`] of a keyed exchange: partitions and sends what it releases, and flushes it between the
//! steps of its task.

use super::driver::{SteppedTask, TaskInput};
use super::{TaskControlMessage, TaskExit, TaskResult};
use crate::connector::sync::lock;
use crate::error::{ErrorContext, Result};
use crate::exchange::{BufferedFrame, GateInput, KeyGroupPartitioner, OutputBuffer, OutputChannel, SendError};
use crate::frame::StreamElement;
use arrow_array::{Array, RecordBatch};
use ef_columns::select::concat;
use ef_proto::ids::OperatorId;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Shared by an operator's outputs and its [`FlushingTask`]. Both run on one thread, so the lock is never contended.
pub type SharedExchange = Arc<Mutex<BufferedExchange>>;

/// A subtask's side of a keyed exchange with an output buffer.
pub struct BufferedExchange {
    /// The sending operator.
    pub operator: OperatorId,
    pub buffer: OutputBuffer,
    pub partitioner: KeyGroupPartitioner,
    pub channels: Vec<OutputChannel<TaskControlMessage>>,
}

impl BufferedExchange {
    pub(super) fn send_frame(&mut self, frame: StreamElement, now_ms: i64) -> std::result::Result<(), SendError> {
        self.buffer.push_frame(frame, now_ms);
        self.send_released_frames()
    }

    fn send_released_frames(&mut self) -> std::result::Result<(), SendError> {
        for frame in self.buffer.take_released_frames() {
            match frame {
                BufferedFrame::Broadcast(frame) => {
                    self.channels.iter().try_for_each(|channel| channel.send(frame.clone()))?
                }
                BufferedFrame::Rows(batches) => {
                    for (subtask, rows) in
                        partition_batches(&mut self.partitioner, batches).map_err(SendError::Failed)?
                    {
                        self.channels[subtask].send(StreamElement::Data(rows))?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns the rows for each subtask. All are gathered before the first is sent, while they are in the CPU's cache.
fn partition_batches(
    partitioner: &mut KeyGroupPartitioner,
    batches: Vec<RecordBatch>,
) -> Result<Vec<(usize, RecordBatch)>> {
    let mut starts = Vec::with_capacity(batches.len());
    let mut rows = 0;
    for batch in &batches {
        starts.push(rows);
        rows += batch.num_rows() as u32;
    }

    let mut parts = Vec::new();
    partitioner.partition_merged_batch(&merge_batches(batches)?, &starts, &mut |subtask, part| {
        parts.push((subtask, part));
        Ok(())
    })?;
    Ok(parts)
}

fn merge_batches(mut batches: Vec<RecordBatch>) -> Result<RecordBatch> {
    if batches.len() == 1 {
        return Ok(batches.remove(0));
    }

    let mut columns = Vec::new();
    for column in 0..batches[0].num_columns() {
        let parts: Vec<&dyn Array> = batches.iter().map(|batch| batch.column(column).as_ref()).collect();
        columns.push(concat(&parts).internal(|| "merging buffered columns".into())?);
    }
    RecordBatch::try_new(batches[0].schema(), columns).internal(|| "merging buffered rows".into())
}

/// A task with output buffers. It never waits for input beyond the time at which one is due.
pub struct FlushingTask {
    pub task: Box<dyn SteppedTask>,
    pub exchanges: Vec<SharedExchange>,
}

impl SteppedTask for FlushingTask {
    fn start(&mut self, now_ms: i64) -> TaskResult {
        self.task.start(now_ms)
    }

    fn receive(&self, timeout: Duration, is_delayed: &dyn Fn(usize) -> bool) -> TaskInput {
        self.task.receive(timeout, is_delayed)
    }

    fn set_tick_due(&mut self, is_due: bool, now_ms: i64) {
        self.task.set_tick_due(is_due, now_ms);
    }

    fn step(&mut self, input: TaskInput, now_ms: i64) -> TaskResult<Duration> {
        let is_gate_empty = matches!(input, GateInput::Timeout);
        let mut timeout = self.task.step(input, now_ms)?;
        let is_out_of_input = is_gate_empty && !timeout.is_zero();

        for exchange in &self.exchanges {
            let mut exchange = lock(exchange);
            if let Some(wait_ms) = exchange.buffer.flush_if_due(is_out_of_input, now_ms) {
                timeout = timeout.min(Duration::from_millis(wait_ms));
            }
            exchange.send_released_frames().map_err(|error| TaskExit::from_send_error(exchange.operator, error))?;
        }
        Ok(timeout)
    }
}
