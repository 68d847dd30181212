//! The outputs of an operator: fused operators, which are called directly, and exchanges to other tasks.
//!
//! "Fused" is what Flink calls chained, and a frame is any stream element. Rows go to the edges of one output (such as
//! main or errors), while watermarks, barriers and status changes go to all edges.

use super::InFlightBatches;
use super::buffered_exchange::SharedExchange;
use super::event_time::SourceEmission;
use super::node::TaskNode;
use super::{NO_WATERMARK, SubtaskSnapshot, TaskExit, TaskResult};
use crate::connector::sync::lock;
use crate::error::{Error, ErrorCode, Result};
use crate::exchange::{KeyGroupPartitioner, OutputChannel as AnyChannel, SendError};
use crate::frame::{CheckpointBarrier, StreamElement};
use crate::metrics::OperatorMetrics;
use crate::operator::row_kinds::select_inserts;
use crate::operator::{BatchBudget, OutputCollector};
use arrow_array::RecordBatch;
use ef_proto::counters::Counter;
use ef_proto::features::{CLUSTER, PROCESS_FUNCTIONS};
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
    /// Like `Hash`, through an output buffer. Standalone binaries have none.
    Buffered(SharedExchange),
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
    /// Set if the target must get no rows: a table is read again after the job's SQL has changed, and the target
    /// already has its rows in restored state.
    pub is_muted: bool,
    /// Set if the target must get only inserts. The other rows repeat results to refresh the TTL of another target.
    pub drops_repeats: bool,
}

/// All outputs of one operator.
pub struct OperatorOutputs {
    /// The operator that these outputs belong to.
    pub operator: OperatorId,
    pub edges: Vec<OutputEdge>,
    pub metrics: Arc<OperatorMetrics>,
    /// The processing time of the batch being handled.
    pub now_ms: i64,
}

impl ExchangeOutput {
    fn send_batch(&mut self, batch: RecordBatch, now_ms: i64) -> std::result::Result<(), SendError> {
        match self {
            ExchangeOutput::One(channel) => channel.send(StreamElement::Data(batch)),
            ExchangeOutput::Hash(partitioner, channels) => {
                // The callback cannot return a `SendError`, so it stores that here and aborts with a placeholder.
                let mut send_error = None;
                let result = partitioner.partition_batch(&batch, &mut |subtask, rows| {
                    channels[subtask].send(StreamElement::Data(rows)).map_err(|error| {
                        send_error = Some(error);
                        downstream_closed_error()
                    })
                });
                result.map_err(|error| send_error.unwrap_or(SendError::Failed(error)))
            }
            ExchangeOutput::Buffered(_) if !CLUSTER => unreachable!(),
            ExchangeOutput::Buffered(exchange) => lock(exchange).send_frame(StreamElement::Data(batch), now_ms),
            ExchangeOutput::Rebalance { next, channels } => {
                *next = (*next + 1) % channels.len();
                channels[*next].send(StreamElement::Data(batch))
            }
            ExchangeOutput::All(channels) => {
                channels.iter().try_for_each(|channel| channel.send(StreamElement::Data(batch.clone())))
            }
        }
    }

    fn broadcast_frame(&self, frame: &StreamElement, now_ms: i64) -> std::result::Result<(), SendError> {
        match self {
            ExchangeOutput::One(channel) => channel.send(frame.clone()),
            ExchangeOutput::Buffered(_) if !CLUSTER => unreachable!(),
            ExchangeOutput::Buffered(exchange) => lock(exchange).send_frame(frame.clone(), now_ms),
            ExchangeOutput::Hash(_, channels)
            | ExchangeOutput::Rebalance { channels, .. }
            | ExchangeOutput::All(channels) => channels.iter().try_for_each(|channel| channel.send(frame.clone())),
        }
    }
}

/// A placeholder error for code that cannot return a [`TaskExit`]. The real exit reason is stored separately.
fn downstream_closed_error() -> Error {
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
        self.budget.check_fits(bytes)?;
        let _reservation = self.in_flight.reserve_batch_memory(bytes, self.budget.bytes())?;
        self.outputs.send_batch(output, batch).map_err(|exit| {
            self.exit = Some(exit);
            downstream_closed_error()
        })
    }

    fn batch_budget(&self) -> BatchBudget {
        self.budget
    }
}

impl OperatorOutputs {
    /// Sends the rows and watermarks of a source.
    pub fn send_source_emissions(&mut self, emissions: impl Iterator<Item = SourceEmission>) -> TaskResult {
        for emission in emissions {
            match emission {
                SourceEmission::Announce => self.announce_upcoming_rows()?,
                SourceEmission::Rows(rows) => self.send_batch(EdgeOutput::Main, rows)?,
                SourceEmission::Watermark(watermark) => {
                    self.metrics.watermark_ms.store(watermark, Ordering::Relaxed);
                    self.send_watermark(watermark)?;
                }
                SourceEmission::Settled(watermark) => self.send_sources_caught_up(watermark)?,
                SourceEmission::Idle(silent_ms) => self.send_idle(silent_ms)?,
            }
        }
        Ok(())
    }

    pub fn send_batch(&mut self, output: EdgeOutput, batch: RecordBatch) -> TaskResult {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        if output == EdgeOutput::Main {
            self.metrics.add(Counter::RowsOut, batch.num_rows() as u64);
            self.metrics.tap.sample_batch(&batch);
        }

        let now_ms = self.now_ms;
        let mut edges = self.edges.iter_mut().filter(|edge| edge.output == output && !edge.is_muted).peekable();

        let mut batch = Some(batch);
        while let Some(edge) = edges.next() {
            // The last output gets the batch itself; the others share its buffers.
            let rows = if edges.peek().is_some() { batch.clone() } else { batch.take() };
            let mut rows = rows.expect("taken only by the last target");
            if edge.drops_repeats {
                rows = select_inserts(&rows)
                    .map_err(|e| TaskExit::from_send_error(self.operator, SendError::Failed(e)))?;
                if rows.num_rows() == 0 {
                    continue;
                }
            }

            match &mut edge.target {
                // A fused operator has only one input, number 0.
                OutputTarget::Node(node) => node.run_timed(|node| node.on_batch(0, rows, now_ms))?,
                OutputTarget::Exchange(exchange) => {
                    exchange.send_batch(rows, now_ms).map_err(|e| TaskExit::from_send_error(self.operator, e))?
                }
            }
        }
        Ok(())
    }

    /// Sends `frame` through every exchange. Fused operators get it through `deliver_to_node`.
    fn broadcast_frame(
        &mut self,
        frame: &StreamElement,
        deliver_to_node: &mut dyn FnMut(&mut TaskNode) -> TaskResult,
    ) -> TaskResult {
        let operator = self.operator;
        for edge in &mut self.edges {
            match &mut edge.target {
                OutputTarget::Node(child) => child.run_timed(&mut *deliver_to_node)?,
                OutputTarget::Exchange(exchange) => {
                    exchange.broadcast_frame(frame, self.now_ms).map_err(|e| TaskExit::from_send_error(operator, e))?
                }
            }
        }
        Ok(())
    }

    /// Announces that this output is active and rows will follow, without advancing event time. A task with bounded
    /// inputs reads nothing until each of its channels has sent something.
    pub fn announce_upcoming_rows(&mut self) -> TaskResult {
        self.metrics.is_idle.store(false, Ordering::Relaxed);
        self.broadcast_frame(&StreamElement::Watermark(NO_WATERMARK), &mut TaskNode::announce_upcoming_rows)
    }

    pub fn send_watermark(&mut self, watermark: i64) -> TaskResult {
        self.metrics.is_idle.store(false, Ordering::Relaxed);
        let now_ms = self.now_ms;
        self.broadcast_frame(&StreamElement::Watermark(watermark), &mut |child| child.on_watermark(watermark, now_ms))
    }

    /// Notifies downstream that the sources have no more rows for now; see [`StreamElement::Settled`].
    pub fn send_sources_caught_up(&mut self, watermark: i64) -> TaskResult {
        let now_ms = self.now_ms;
        self.broadcast_frame(&StreamElement::Settled(watermark), &mut |child| {
            child.on_sources_caught_up(watermark, now_ms)
        })
    }

    /// Notifies downstream that this output is idle. For `silent_ms` see [`StreamElement::Idle`].
    pub fn send_idle(&mut self, silent_ms: Option<u64>) -> TaskResult {
        self.metrics.is_idle.store(true, Ordering::Relaxed);
        let now_ms = self.now_ms;
        self.broadcast_frame(&StreamElement::Idle(silent_ms), &mut |child| child.on_idle(silent_ms, now_ms))
    }

    pub fn send_barrier(&mut self, barrier: CheckpointBarrier, snapshots: &mut Vec<SubtaskSnapshot>) -> TaskResult {
        let now_ms = self.now_ms;
        self.broadcast_frame(&StreamElement::Barrier(barrier), &mut |child| {
            child.on_barrier(barrier, now_ms, snapshots)
        })
    }

    pub fn send_end(&mut self) -> TaskResult {
        let now_ms = self.now_ms;
        self.broadcast_frame(&StreamElement::End, &mut |child| child.on_all_inputs_ended(now_ms))
    }

    /// Whether a fused operator has due timers that the task must resume.
    #[inline]
    pub fn has_timer_backlog(&self) -> bool {
        PROCESS_FUNCTIONS
            && self
                .edges
                .iter()
                .any(|edge| matches!(&edge.target, OutputTarget::Node(node) if node.has_timer_backlog()))
    }

    /// Visits the fused operators, depth first.
    pub fn visit_downstream_nodes(&mut self, visitor: &mut dyn FnMut(&mut TaskNode) -> TaskResult) -> TaskResult {
        self.visit_child_nodes(&mut |child| child.visit_subtree(visitor))
    }

    /// Calls `visitor` with the fused operators that read these outputs directly.
    pub fn visit_child_nodes(&mut self, visitor: &mut dyn FnMut(&mut TaskNode) -> TaskResult) -> TaskResult {
        for edge in &mut self.edges {
            if let OutputTarget::Node(child) = &mut edge.target {
                child.run_timed(&mut *visitor)?;
            }
        }
        Ok(())
    }
}
