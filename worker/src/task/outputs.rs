//! The outputs of an operator: fused operators, which are called directly, and exchanges to other tasks.

use super::InFlightBatches;
use super::event_time::SourceEmission;
use super::node::TaskNode;
use super::{SubtaskSnapshot, TaskExit, TaskResult};
use crate::error::{Error, ErrorCode, Result};
use crate::exchange::{KeyGroupPartitioner, OutputChannel as AnyChannel, SendError};
use crate::frame::{CheckpointBarrier, StreamElement};
use crate::metrics::OperatorMetrics;
use crate::operator::{BatchBudget, OutputCollector};
use arrow_array::RecordBatch;
use ef_proto::counters::Counter;
use ef_proto::ids::OperatorId;
use ef_proto::plan::EdgeOutput;
use std::sync::Arc;
use std::sync::atomic::Ordering;

type Channel = AnyChannel<super::TaskControlMessage>;

/// The channels from a subtask to the subtasks of one downstream task, and how rows are partitioned among them.
pub enum ExchangeOutput {
    /// A single channel: from subtask i to subtask i, or from every subtask to the same one.
    One(Channel),
    Hash(KeyGroupPartitioner, Vec<Channel>),
    /// Round-robin: each batch is sent to the next subtask.
    Rebalance {
        next: usize,
        channels: Vec<Channel>,
    },
    /// Broadcast to every subtask.
    All(Vec<Channel>),
}

/// Where an operator's rows go: to a fused operator in the same task, or through an exchange to other tasks.
pub enum OutputTarget {
    Node(Box<TaskNode>),
    Exchange(ExchangeOutput),
}

/// Connects one of an operator's outputs to its target.
pub struct OutputEdge {
    pub output: EdgeOutput,
    pub target: OutputTarget,
    /// The target gets no rows, because it has them from before the job's SQL changed.
    pub is_muted: bool,
}

/// All outputs of one operator.
pub struct OperatorOutputs {
    /// The operator that these outputs belong to.
    pub operator: OperatorId,
    #[deprecated(note = "RENAME outs edges")]
    pub outs: Vec<OutputEdge>,
    pub metrics: Arc<OperatorMetrics>,
    /// The processing time of the batch being handled.
    pub now_ms: i64,
}

impl ExchangeOutput {
    #[deprecated(note = "RENAME send send_batch")]
    fn send(&mut self, batch: RecordBatch) -> std::result::Result<(), SendError> {
        match self {
            ExchangeOutput::One(channel) => channel.send(StreamElement::Data(batch)),
            ExchangeOutput::Hash(partitioner, channels) => {
                let mut send_error = None;
                let result = partitioner.split(&batch, &mut |subtask, rows| {
                    channels[subtask].send(StreamElement::Data(rows)).map_err(|error| {
                        send_error = Some(error);
                        ended()
                    })
                });
                result.map_err(|error| send_error.unwrap_or(SendError::Failed(error)))
            }
            ExchangeOutput::Rebalance { next, channels } => {
                *next = (*next + 1) % channels.len();
                channels[*next].send(StreamElement::Data(batch))
            }
            ExchangeOutput::All(channels) => {
                channels.iter().try_for_each(|channel| channel.send(StreamElement::Data(batch.clone())))
            }
        }
    }

    #[deprecated(note = "RENAME broadcast broadcast_frame")]
    fn broadcast(&self, frame: &StreamElement) -> std::result::Result<(), SendError> {
        match self {
            ExchangeOutput::One(channel) => channel.send(frame.clone()),
            ExchangeOutput::Hash(_, channels)
            | ExchangeOutput::Rebalance { channels, .. }
            | ExchangeOutput::All(channels) => channels.iter().try_for_each(|channel| channel.send(frame.clone())),
        }
    }
}

/// A placeholder error for code that cannot return a [`TaskExit`]. The real exit reason is stored separately.
#[deprecated(note = "RENAME ended downstream_closed_error")]
fn ended() -> Error {
    Error::new(ErrorCode::Unavailable, "the downstream tasks accept no more rows")
}

/// Collects an operator's output during one call. If rows cannot be sent, the operator sees only a placeholder error,
/// and `exit` has the reason.
pub(super) struct DownstreamCollector<'a> {
    pub outputs: &'a mut OperatorOutputs,
    pub budget: BatchBudget,
    pub in_flight: &'a InFlightBatches,
    pub exit: Option<TaskExit>,
}

impl OutputCollector for DownstreamCollector<'_> {
    fn emit_to(&mut self, output: EdgeOutput, batch: RecordBatch) -> Result<()> {
        let bytes = batch.get_array_memory_size();
        self.budget.check(bytes)?;
        let _reservation = self.in_flight.admit(bytes, self.budget.bytes())?;
        self.outputs.send(output, batch).map_err(|exit| {
            self.exit = Some(exit);
            ended()
        })
    }

    fn budget(&self) -> BatchBudget {
        self.budget
    }
}

impl TaskExit {
    /// Converts a send error to an exit. A closed channel means that the receiver was cancelled, which is not a
    /// failure.
    #[deprecated(note = "RENAME of from_send_error")]
    fn of(operator: OperatorId, error: SendError) -> TaskExit {
        match error {
            SendError::Closed => TaskExit::Cancelled,
            SendError::Failed(error) => TaskExit::Failed(operator, error),
        }
    }
}

impl OperatorOutputs {
    /// Sends the rows and watermarks of a source.
    #[deprecated(note = "RENAME follow send_source_emissions")]
    pub fn follow(&mut self, emissions: impl Iterator<Item = SourceEmission>) -> TaskResult {
        for emission in emissions {
            match emission {
                SourceEmission::Announce => self.announce_upcoming_rows()?,
                SourceEmission::Rows(rows) => self.send(EdgeOutput::Main, rows)?,
                SourceEmission::Watermark(watermark) => {
                    self.metrics.watermark_ms.store(watermark, Ordering::Relaxed);
                    self.watermark(watermark)?;
                }
                SourceEmission::Settled(watermark) => self.settled(watermark)?,
                SourceEmission::Idle(silent_ms) => self.idle(silent_ms)?,
            }
        }
        Ok(())
    }

    #[deprecated(note = "RENAME send send_batch")]
    pub fn send(&mut self, output: EdgeOutput, batch: RecordBatch) -> TaskResult {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        if output == EdgeOutput::Main {
            self.metrics.add(Counter::RowsOut, batch.num_rows() as u64);
            self.metrics.tap.offer(&batch);
        }

        let now_ms = self.now_ms;
        let mut targets = self
            .outs
            .iter_mut()
            .filter(|edge| edge.output == output && !edge.is_muted)
            .map(|edge| &mut edge.target)
            .peekable();

        let mut batch = Some(batch);
        while let Some(target) = targets.next() {
            // The last output gets the batch itself; the others share its buffers.
            let rows = if targets.peek().is_some() { batch.clone() } else { batch.take() };
            let rows = rows.expect("taken only by the last target");
            match target {
                OutputTarget::Node(node) => node.timed(|node| node.on_batch(0, rows, now_ms))?,
                OutputTarget::Exchange(exchange) => exchange.send(rows).map_err(|e| TaskExit::of(self.operator, e))?,
            }
        }
        Ok(())
    }

    /// Sends `frame` through every exchange. Fused operators get it through `deliver_to_node`.
    #[deprecated(note = "RENAME each broadcast_frame")]
    fn each(
        &mut self,
        frame: &StreamElement,
        deliver_to_node: &mut dyn FnMut(&mut TaskNode) -> TaskResult,
    ) -> TaskResult {
        let operator = self.operator;
        for edge in &mut self.outs {
            match &mut edge.target {
                OutputTarget::Node(child) => child.timed(&mut *deliver_to_node)?,
                OutputTarget::Exchange(exchange) => exchange.broadcast(frame).map_err(|e| TaskExit::of(operator, e))?,
            }
        }
        Ok(())
    }

    /// Announces to downstream tasks that rows will follow; see `InputLayout::waits_for_first_frames`.
    pub fn announce_upcoming_rows(&mut self) -> TaskResult {
        self.metrics.is_idle.store(false, Ordering::Relaxed);
        self.each(&StreamElement::Watermark(i64::MIN), &mut |child| child.outputs.announce_upcoming_rows())
    }

    #[deprecated(note = "RENAME watermark send_watermark")]
    pub fn watermark(&mut self, watermark: i64) -> TaskResult {
        self.metrics.is_idle.store(false, Ordering::Relaxed);
        let now_ms = self.now_ms;
        self.each(&StreamElement::Watermark(watermark), &mut |child| child.on_watermark(watermark, now_ms))
    }

    /// Notifies downstream that the sources have no more rows for now; see [`StreamElement::Settled`].
    #[deprecated(note = "RENAME settled send_settled")]
    pub fn settled(&mut self, watermark: i64) -> TaskResult {
        let now_ms = self.now_ms;
        self.each(&StreamElement::Settled(watermark), &mut |child| child.on_settled(watermark, now_ms))
    }

    /// Notifies downstream that this output is idle. For `silent_ms` see [`StreamElement::Idle`].
    #[deprecated(note = "RENAME idle send_idle")]
    pub fn idle(&mut self, silent_ms: Option<u64>) -> TaskResult {
        self.metrics.is_idle.store(true, Ordering::Relaxed);
        let now_ms = self.now_ms;
        self.each(&StreamElement::Idle(silent_ms), &mut |child| child.on_idle(silent_ms, now_ms))
    }

    #[deprecated(note = "RENAME barrier send_barrier")]
    pub fn barrier(&mut self, barrier: CheckpointBarrier, snapshots: &mut Vec<SubtaskSnapshot>) -> TaskResult {
        let now_ms = self.now_ms;
        self.each(&StreamElement::Barrier(barrier), &mut |child| child.on_barrier(barrier, now_ms, snapshots))
    }

    #[deprecated(note = "RENAME end send_end")]
    pub fn end(&mut self) -> TaskResult {
        let now_ms = self.now_ms;
        self.each(&StreamElement::End, &mut |child| child.on_end(now_ms))
    }

    /// Visits the fused operators, depth first.
    #[deprecated(note = "RENAME visit visit_downstream_nodes")]
    pub fn visit(&mut self, visitor: &mut dyn FnMut(&mut TaskNode) -> TaskResult) -> TaskResult {
        self.fused(&mut |child| child.visit(visitor))
    }

    /// Calls `visitor` with the fused operators that read these outputs directly.
    #[deprecated(note = "RENAME fused visit_child_nodes")]
    pub fn fused(&mut self, visitor: &mut dyn FnMut(&mut TaskNode) -> TaskResult) -> TaskResult {
        for edge in &mut self.outs {
            if let OutputTarget::Node(child) = &mut edge.target {
                child.timed(&mut *visitor)?;
            }
        }
        Ok(())
    }
}
