//! A node of a task's operator tree: an operator with its store and outputs. It passes batches, watermarks, barriers
//! and the end of input through the operator and then downstream.
//!
//! "Fused" operators are chained in one task. A sink can have an output too: the rows that it rejects go to an *error
//! table*. The submodules handle watermarks, checkpoints and the end of input.

mod checkpoint;
mod end;
mod idle_status;
mod memory;
#[cfg(test)]
mod tests;
mod timer_backlog;
mod watermarks;

use super::current_result::ReportResult;
use super::deferred_end::DeferredEnd;
use super::idle_release::IdleRelease;
use super::outputs::{DownstreamCollector, OperatorOutputs};
use super::{TaskControlMessage, TaskExit, TaskResult};
use crate::connector::{RejectedRows, Sink};
use crate::error::{Error, Result};
use crate::exchange::InputGate;
use crate::metrics::OperatorMetrics;
use crate::operator::{BatchBudget, OperatorContext, StreamOperator, UntimelyRowCounts, needs_clock_ticks};
use crate::state::KeyedStateStore;
use arrow_array::RecordBatch;
use ef_proto::counters::Counter;
use ef_proto::features::CLUSTER;
use ef_proto::ids::{Epoch, SubtaskId};
use ef_proto::plan::EdgeOutput;
use ef_proto::rpc::LateRow;
use idle_status::IdleStatus;
use memory::StateMemory;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use timer_backlog::{TimerBacklog, TimerFiring};

/// The code that one node of a task runs: an operator or a sink connector.
pub enum OperatorOrSink {
    Operator(Box<dyn StreamOperator>),
    Sink(Box<dyn Sink>),
}

/// An operator or sink in a task's tree, with its state store and its outputs.
pub struct TaskNode {
    pub subtask: SubtaskId,
    /// The operator's name as shown in error messages, such as `WindowAggregate(TUMBLE 5 s by device_id)`.
    pub name: String,
    pub body: OperatorOrSink,
    pub store: Box<dyn KeyedStateStore>,
    pub outputs: OperatorOutputs,
    /// The bytes of `worker.memory` that are guaranteed to the operator.
    pub memory_share: usize,
    /// The size limit of one emitted batch.
    pub batch_budget: BatchBudget,
    /// Counts the large batches that the job's tasks are emitting, to limit their total.
    pub in_flight: super::InFlightBatches,
    /// Set if the operator releases its buffered rows by the processing clock while its input is idle.
    pub idle_release: Option<IdleRelease>,
    /// Whether to send the time of the newest result as a watermark just before the final one. An operator downstream
    /// fills gaps in a time series up to that time.
    pub announces_newest_result: bool,
    /// Set if users can view an updating result through this node.
    result_reporter: Option<Box<dyn ReportResult>>,
    state_memory: Option<StateMemory>,
    /// Whether the operator has keyed state in `store` ([`ef_proto::plan::OperatorKind::has_state`]).
    has_keyed_state: bool,
    /// Whether the operator has not been called yet.
    needs_start_call: bool,
    /// Whether all inputs have sent their final watermark and ended, so that the state is no longer needed.
    is_input_complete: bool,
    /// Set when the task is cancelled.
    cancelled: Arc<AtomicBool>,
    /// For a sink: the checkpoint epoch up to which it must commit its rows. Cleared once it has reported that it did.
    epoch_to_commit: Option<Epoch>,
    /// Snapshots of unfinished checkpoints: the epoch, and the store's sequence number.
    unconfirmed_snapshots: VecDeque<(Epoch, u64)>,
    phase: NodePhase,
    idle_status: IdleStatus,
    timer_firing: TimerFiring,
    timer_backlog: Option<TimerBacklog>,
}

/// How far a node has come in ending its outputs.
enum NodePhase {
    Reading,
    /// The input of a sink has ended, and its error output is still open.
    Draining(DeferredEnd),
    /// The outputs have ended. `reported`: the worker was notified.
    Ended {
        reported: bool,
    },
}

impl TaskNode {
    pub fn new(
        subtask: SubtaskId,
        name: String,
        body: OperatorOrSink,
        store: Box<dyn KeyedStateStore>,
        outputs: OperatorOutputs,
        memory_share: usize,
    ) -> TaskNode {
        TaskNode {
            subtask,
            name,
            body,
            store,
            outputs,
            memory_share,
            batch_budget: BatchBudget::UNLIMITED,
            in_flight: Default::default(),
            idle_release: None,
            announces_newest_result: false,
            result_reporter: None,
            state_memory: None,
            has_keyed_state: false,
            needs_start_call: true,
            is_input_complete: false,
            cancelled: Arc::default(),
            epoch_to_commit: None,
            unconfirmed_snapshots: VecDeque::new(),
            phase: NodePhase::Reading,
            idle_status: IdleStatus::Active,
            timer_firing: TimerFiring::InOneCall,
            timer_backlog: None,
        }
    }

    pub fn with_keyed_state(mut self, has_keyed_state: bool) -> TaskNode {
        self.has_keyed_state = has_keyed_state;
        self
    }

    /// Sets the checkpoint from which a sink was restored. The sink must still commit that checkpoint's rows, which can
    /// take long if the target is remote.
    pub fn with_restored_epoch(mut self, epoch: Option<Epoch>) -> TaskNode {
        self.epoch_to_commit = epoch;
        self
    }

    pub fn attach_result_reporter(&mut self, reporter: Box<dyn ReportResult>) {
        self.outputs.metrics.result.attach();
        self.result_reporter = Some(reporter);
    }

    /// Reports the node's part of an updating result, if a user is watching it or it `is_final`.
    #[inline]
    fn report_current_result(&mut self, is_final: bool) -> TaskResult {
        let is_wanted = CLUSTER && (is_final || self.outputs.metrics.result.is_watched());
        let Some(reporter) = self.result_reporter.as_mut().filter(|_| is_wanted) else { return Ok(()) };
        let operator = match &mut self.body {
            OperatorOrSink::Operator(operator) => Some(operator),
            OperatorOrSink::Sink(_) => None,
        };

        match reporter.publish_part(operator, self.store.as_mut(), &self.outputs.metrics, is_final) {
            Err(_) if self.cancelled.load(Ordering::Relaxed) => Err(TaskExit::Cancelled),
            published => published.map_err(|error| error_to_task_exit(self.subtask, &self.name, error)),
        }
    }

    /// Makes long calls of the operator, such as firing a window with a million rows, end when the task is cancelled.
    /// Also passes it its memory limit.
    pub(super) fn set_up_cancellation_and_memory_limit(&mut self, gate: &InputGate<TaskControlMessage>) {
        self.cancelled = gate.cancellation_flag();
        if let Some(interrupt) = self.store.interrupt_callback() {
            gate.on_cancel(interrupt);
        }

        match &mut self.body {
            OperatorOrSink::Sink(sink) => {
                if let Some(interrupt) = sink.interrupt_callback() {
                    gate.on_cancel(interrupt);
                }
            }
            OperatorOrSink::Operator(operator) => {
                operator.set_cancellation_flag(self.cancelled.clone());
                if self.state_memory.is_none() {
                    operator.set_memory_share(self.memory_share);
                }
            }
        }
    }

    /// Calls the operator, if the node has one, and adds its name to an error.
    fn call_operator(
        &mut self,
        now_ms: i64,
        callback: impl FnOnce(&mut dyn StreamOperator, &mut OperatorContext<'_>) -> Result<()>,
    ) -> TaskResult {
        self.outputs.now_ms = now_ms;
        let OperatorOrSink::Operator(operator) = &mut self.body else { return Ok(()) };

        let mut collector = DownstreamCollector {
            outputs: &mut self.outputs,
            budget: self.batch_budget,
            in_flight: &self.in_flight,
            exit: None,
        };
        let mut context = OperatorContext { out: &mut collector, store: self.store.as_mut(), now_ms };
        let started = if std::mem::take(&mut self.needs_start_call) { operator.on_start(&mut context) } else { Ok(()) };
        let Err(error) = started.and_then(|()| callback(operator.as_mut(), &mut context)) else { return Ok(()) };

        // An error after the task was cancelled is not a failure.
        if self.cancelled.load(Ordering::Relaxed) {
            return Err(TaskExit::Cancelled);
        }
        // If sending rows has failed, the operator's error is only a placeholder, and the collector has the cause.
        match collector.exit {
            Some(exit) => Err(add_operator_name(self.subtask, &self.name, exit)),
            None => Err(error_to_task_exit(self.subtask, &self.name, error)),
        }
    }

    /// Runs `call` on behalf of the upstream operator in the same task, and attributes the elapsed time to this
    /// operator.
    #[inline]
    pub(super) fn run_timed(&mut self, call: impl FnOnce(&mut TaskNode) -> TaskResult) -> TaskResult {
        self.outputs.metrics.work.start_timing();
        let result = call(self);
        self.outputs.metrics.work.stop_timing();
        result
    }

    pub fn on_batch(&mut self, input: usize, batch: RecordBatch, now_ms: i64) -> TaskResult {
        if self.cancelled.load(Ordering::Relaxed) {
            return Err(TaskExit::Cancelled);
        }

        self.outputs.metrics.add(Counter::RowsIn, batch.num_rows() as u64);
        match self.body {
            OperatorOrSink::Sink(_) => self.write_batch_to_sink(&batch, now_ms),
            OperatorOrSink::Operator(_) => self.pass_batch_to_operator(input, batch, now_ms),
        }
    }

    fn write_batch_to_sink(&mut self, batch: &RecordBatch, now_ms: i64) -> TaskResult {
        let OperatorOrSink::Sink(sink) = &mut self.body else { return Ok(()) };
        self.outputs.metrics.tap.sample_batch(batch);
        if CLUSTER && let Some(reporter) = &mut self.result_reporter {
            reporter.record_sink_batch(batch, &self.outputs.metrics, now_ms);
        }

        let written = sink.write(batch);
        update_sink_metrics(sink.as_ref(), &self.outputs.metrics);
        written.map_err(|e| self.exit_for_sink_error(e))?;
        self.emit_rejected_rows(now_ms)
    }

    fn pass_batch_to_operator(&mut self, input: usize, batch: RecordBatch, now_ms: i64) -> TaskResult {
        // Estimate how much the state can grow. Include the batch's bytes, because the operator may store large strings
        // in full.
        let bytes = batch.get_array_memory_size();
        let growth_bytes = batch.num_rows() * STATE_ROW_BYTES + bytes;
        if self.fires_timers_in_chunks() {
            self.admit_rows_during_backlog(growth_bytes, now_ms)?;
        }

        self.batch_budget.raise_for_input(bytes);
        self.call_operator(now_ms, |operator, context| operator.on_batch(input, batch, context))?;
        if let OperatorOrSink::Operator(operator) = &self.body {
            operator.report_metrics(&self.outputs.metrics);
        }
        self.update_idle_status(now_ms)?;
        self.enforce_memory_limit(growth_bytes)
    }

    pub fn on_input_end(&mut self, input: usize, now_ms: i64) {
        if let OperatorOrSink::Operator(operator) = &mut self.body {
            operator.on_input_end(input, now_ms);
        }
    }

    /// Handles a clock tick for this operator only; the task visits the rest of the tree.
    pub fn on_clock(&mut self, now_ms: i64) -> TaskResult {
        self.release_rows_while_idle(now_ms)?;
        self.check_memory_on_tick(now_ms)?;
        self.report_current_result(false)?;
        match &mut self.body {
            OperatorOrSink::Sink(sink) => {
                let result = sink.on_clock(now_ms);
                // Update the sink's metrics on each clock tick, because a sink can write between batches.
                update_sink_metrics(sink.as_ref(), &self.outputs.metrics);
                result.map_err(|e| self.exit_for_sink_error(e))?;
                self.emit_rejected_rows(now_ms)
            }
            OperatorOrSink::Operator(operator) if needs_clock_ticks(operator.as_ref()) => {
                self.call_operator(now_ms, |operator, context| operator.on_clock(context))?;
                self.update_idle_status(now_ms)
            }
            OperatorOrSink::Operator(_) => Ok(()),
        }
    }

    /// Whether the task must tick at its full rate even without input.
    pub fn needs_exact_ticks(&self) -> bool {
        let has_timers =
            matches!(&self.body, OperatorOrSink::Operator(operator) if operator.time_status().has_processing_timers);
        has_timers || self.epoch_to_commit.is_some() || matches!(self.phase, NodePhase::Draining(_))
    }

    /// Whether the sink is out of space; see [`Sink::lacks_space`](crate::connector::Sink::lacks_space).
    pub fn is_sink_out_of_space(&mut self) -> TaskResult<bool> {
        match &mut self.body {
            OperatorOrSink::Sink(sink) => sink.lacks_space().map_err(|e| self.exit_for_sink_error(e)),
            OperatorOrSink::Operator(_) => Ok(false),
        }
    }

    /// Whether this is a sink whose rejected rows go to an error table.
    fn has_error_table(&self) -> bool {
        matches!(&self.body, OperatorOrSink::Sink(sink) if sink.rejected_rows().is_some_and(RejectedRows::has_table))
    }

    /// Sends the rows that a sink has rejected to its error table.
    fn emit_rejected_rows(&mut self, now_ms: i64) -> TaskResult {
        self.outputs.now_ms = now_ms;
        let OperatorOrSink::Sink(sink) = &self.body else { return Ok(()) };
        let Some(rejected) = sink.rejected_rows() else { return Ok(()) };
        while let Some(rows) = rejected.take().map_err(|e| error_to_task_exit(self.subtask, &self.name, e))? {
            self.outputs
                .send_batch(EdgeOutput::Errors, rows)
                .map_err(|exit| add_operator_name(self.subtask, &self.name, exit))?;
        }
        Ok(())
    }

    /// Converts a sink's error to the task's exit. Cancelling a task interrupts its sinks, and those errors are not
    /// failures.
    pub(super) fn exit_for_sink_error(&self, error: Error) -> TaskExit {
        if self.cancelled.load(Ordering::Relaxed) {
            TaskExit::Cancelled
        } else {
            error_to_task_exit(self.subtask, &self.name, error)
        }
    }

    /// Visits this node and all fused ones downstream, depth first.
    pub fn visit_subtree(&mut self, visitor: &mut dyn FnMut(&mut TaskNode) -> TaskResult) -> TaskResult {
        visitor(self)?;
        self.outputs.visit_downstream_nodes(visitor)
    }
}

/// A generous estimate of what a row adds to the state besides its own bytes: a group with its accumulators.
const STATE_ROW_BYTES: usize = 1024;

fn update_sink_metrics(sink: &dyn Sink, metrics: &OperatorMetrics) {
    sink.update_metrics(metrics);
    if let Some(backlog) = sink.backlog() {
        metrics.set_backlog(backlog);
    }
}

fn update_operator_metrics(operator: &dyn StreamOperator, metrics: &OperatorMetrics) {
    operator.report_metrics(metrics);
    let UntimelyRowCounts { late_rows, first_late, null_time_rows } = operator.time_status().untimely;
    metrics.set(Counter::LateRows, late_rows);
    metrics.set(Counter::NullTimeRows, null_time_rows);
    if let Some(first) = first_late {
        // Operators get the watermark as the last millisecond that is late, but users see it as the first one that is
        // not, so add one.
        let event_time_ms = first.event_time_ms.saturating_add(1);
        metrics.first_late.get_or_init(|| LateRow { event_time_ms, ..first });
    }
}

/// Creates a failure exit, with the operator's name added to the error message.
pub(super) fn error_to_task_exit(subtask: SubtaskId, name: &str, error: Error) -> TaskExit {
    TaskExit::Failed(subtask.operator, error.with_message(format!("in {name}: {}", error.message)))
}

/// Adds the operator's name to an error that occurred while it emitted rows, unless the error comes from a downstream
/// operator and already has that operator's name.
pub(super) fn add_operator_name(subtask: SubtaskId, name: &str, exit: TaskExit) -> TaskExit {
    match exit {
        TaskExit::Failed(operator, error) if operator == subtask.operator => error_to_task_exit(subtask, name, error),
        exit => exit,
    }
}
