//! The outputs of an operator: fused operators, which are called directly, and exchanges to other tasks.

use super::event_time::Step;
use super::node::Node;
use super::{Exit, NodeSnapshot, Run};
use crate::error::{ErrorCode, Error, Result};
use crate::exchange::{Channel as AnyChannel, Partitioner, SendError};
use crate::frame::{CheckpointBarrier, StreamElement};
use crate::metrics::OperatorMetrics;
use crate::operator::Emit;
use arrow_array::RecordBatch;
use ef_proto::counters::Counter;
use ef_proto::ids::OperatorId;
use ef_proto::plan::EdgeOutput;
use std::sync::Arc;
use std::sync::atomic::Ordering;

type Channel = AnyChannel<super::Control>;

/// The sending side of one edge between tasks, with its partitioning.
pub enum ExchangeOutput {
    /// From subtask i to subtask i, or from all to one.
    One(Channel),
    Hash(Partitioner, Vec<Channel>),
    /// Round-robin: each batch is sent to the next subtask.
    Rebalance {
        next: usize,
        channels: Vec<Channel>,
    },
    /// Broadcast to every subtask.
    All(Vec<Channel>),
}

pub enum Target {
    Node(Box<Node>),
    Exchange(ExchangeOutput),
}

pub struct Out {
    pub output: EdgeOutput,
    pub target: Target,
}

/// All outputs of one operator.
pub struct Outputs {
    /// The operator that these outputs belong to.
    pub operator: OperatorId,
    pub outs: Vec<Out>,
    pub metrics: Arc<OperatorMetrics>,
    /// The processing time of the batch being handled.
    pub now_ms: i64,
}

impl ExchangeOutput {
    fn send(&mut self, batch: RecordBatch) -> std::result::Result<(), SendError> {
        match self {
            ExchangeOutput::One(channel) => channel.send(StreamElement::Data(batch)),
            ExchangeOutput::Hash(partitioner, channels) => {
                let mut refused = None;
                let split = partitioner.split(&batch, &mut |subtask, rows| {
                    let sent = channels[subtask].send(StreamElement::Data(rows));
                    sent.map_err(|error| {
                        refused = Some(error);
                        ended()
                    })
                });
                split.map_err(|error| refused.unwrap_or(SendError::Failed(error)))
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

    fn broadcast(&self, frame: &StreamElement) -> std::result::Result<(), SendError> {
        match self {
            ExchangeOutput::One(channel) => channel.send(frame.clone()),
            ExchangeOutput::Hash(_, channels)
            | ExchangeOutput::Rebalance { channels, .. }
            | ExchangeOutput::All(channels) => channels.iter().try_for_each(|channel| channel.send(frame.clone())),
        }
    }
}

/// A placeholder error for code that cannot return an [`Exit`]. The real exit reason is stored separately.
fn ended() -> Error {
    Error::new(ErrorCode::Unavailable, "the downstream tasks accept no more rows")
}

/// Collects an operator's output during one call. If rows cannot be sent, the operator sees only a placeholder error,
/// and `exit` has the reason.
pub(super) struct Below<'a> {
    pub outputs: &'a mut Outputs,
    pub exit: Option<Exit>,
}

impl Emit for Below<'_> {
    fn emit_to(&mut self, output: EdgeOutput, batch: RecordBatch) -> Result<()> {
        self.outputs.send(output, batch).map_err(|exit| {
            self.exit = Some(exit);
            ended()
        })
    }
}

impl Exit {
    /// Converts a send error to an exit. A closed channel means that the receiver was cancelled, which is not a failure.
    fn of(operator: OperatorId, error: SendError) -> Exit {
        match error {
            SendError::Closed => Exit::Cancelled,
            SendError::Failed(error) => Exit::Failed(operator, error),
        }
    }
}

impl Outputs {
    /// Sends the rows and watermarks of a source.
    pub fn follow(&mut self, steps: impl Iterator<Item = Step>) -> Run {
        for step in steps {
            match step {
                Step::Announce => self.announce()?,
                Step::Rows(rows) => self.send(EdgeOutput::Main, rows)?,
                Step::Watermark(watermark) => {
                    self.metrics.watermark_ms.store(watermark, Ordering::Relaxed);
                    self.watermark(watermark)?;
                }
                Step::Settled(watermark) => self.settled(watermark)?,
                Step::Idle(silent_ms) => self.idle(silent_ms)?,
            }
        }
        Ok(())
    }

    pub fn send(&mut self, output: EdgeOutput, batch: RecordBatch) -> Run {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        if output == EdgeOutput::Main {
            self.metrics.add(Counter::RowsOut, batch.num_rows() as u64);
            self.metrics.tap.offer(&batch);
        }
        let now_ms = self.now_ms;
        let mut targets = self.outs.iter_mut().filter(|out| out.output == output).map(|out| &mut out.target).peekable();
        let mut batch = Some(batch);
        while let Some(target) = targets.next() {
            // The last output gets the batch itself; the others share its buffers.
            let rows = if targets.peek().is_some() { batch.clone() } else { batch.take() };
            let rows = rows.expect("taken only by the last target");
            match target {
                Target::Node(node) => node.timed(|node| node.on_batch(0, rows, now_ms))?,
                Target::Exchange(exchange) => exchange.send(rows).map_err(|e| Exit::of(self.operator, e))?,
            }
        }
        Ok(())
    }

    fn each(&mut self, frame: &StreamElement, node: &mut dyn FnMut(&mut Node) -> Run) -> Run {
        let operator = self.operator;
        for out in &mut self.outs {
            match &mut out.target {
                Target::Node(child) => child.timed(&mut *node)?,
                Target::Exchange(exchange) => exchange.broadcast(frame).map_err(|e| Exit::of(operator, e))?,
            }
        }
        Ok(())
    }

    /// Announces to downstream tasks that rows will follow; see [`super::gated::GatedTask::waits`].
    pub fn announce(&mut self) -> Run {
        self.metrics.is_idle.store(false, Ordering::Relaxed);
        self.each(&StreamElement::Watermark(i64::MIN), &mut |child| child.outputs.announce())
    }

    pub fn watermark(&mut self, watermark: i64) -> Run {
        self.metrics.is_idle.store(false, Ordering::Relaxed);
        let now_ms = self.now_ms;
        self.each(&StreamElement::Watermark(watermark), &mut |child| child.on_watermark(watermark, now_ms))
    }

    /// Notifies downstream that event time has settled; see [`StreamElement::Settled`].
    pub fn settled(&mut self, watermark: i64) -> Run {
        let now_ms = self.now_ms;
        self.each(&StreamElement::Settled(watermark), &mut |child| child.on_settled(watermark, now_ms))
    }

    /// Notifies downstream that this output is idle. For `silent_ms` see [`StreamElement::Idle`].
    pub fn idle(&mut self, silent_ms: Option<u64>) -> Run {
        self.metrics.is_idle.store(true, Ordering::Relaxed);
        let now_ms = self.now_ms;
        self.each(&StreamElement::Idle(silent_ms), &mut |child| child.on_idle(silent_ms, now_ms))
    }

    pub fn barrier(&mut self, barrier: CheckpointBarrier, into: &mut Vec<NodeSnapshot>) -> Run {
        let now_ms = self.now_ms;
        self.each(&StreamElement::Barrier(barrier), &mut |child| child.on_barrier(barrier, now_ms, into))
    }

    pub fn end(&mut self) -> Run {
        let now_ms = self.now_ms;
        self.each(&StreamElement::End, &mut |child| child.on_end(now_ms))
    }

    /// Visits the fused operators, depth first.
    pub fn visit(&mut self, each: &mut dyn FnMut(&mut Node) -> Run) -> Run {
        for out in &mut self.outs {
            if let Target::Node(child) = &mut out.target {
                child.timed(|child| child.visit(each))?;
            }
        }
        Ok(())
    }
}
