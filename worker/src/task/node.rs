//! A node of a task's operator tree: an operator with its store and outputs. It passes batches, watermarks, barriers
//! and the end of input through the operator and then downstream.

use super::deferred_end::DeferredEnd;
use super::idle_release::IdleRelease;
use super::outputs::{DownstreamCollector, OperatorOutputs};
use super::{SubtaskSnapshot, TaskControlMessage, TaskExit, TaskResult};
use crate::connector::{CommitPermit, PublishProgress, RejectedRows, Sink};
use crate::error::{Error, ErrorCode, Result};
use crate::exchange::InputGate;
use crate::frame::{CheckpointBarrier, END_OF_TIME};
use crate::metrics::OperatorMetrics;
use crate::operator::{BatchBudget, CheckpointPublisher, OperatorContext, StreamOperator, UntimelyRowCounts};
use crate::state::{KeyedStateStore, StateStoreKind};
use arrow_array::RecordBatch;
use ef_proto::checkpoint::{StateFile, StateSummary};
use ef_proto::counters::Counter;
use ef_proto::ids::{Epoch, SubtaskId};
use ef_proto::plan::EdgeOutput;
use ef_proto::rpc::LateRow;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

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
    /// The operator's memory limit in bytes. Above it, the operator spills (disk store) or fails (memory store).
    pub memory_share: usize,
    pub batch_budget: BatchBudget,
    pub in_flight: super::InFlightBatches,
    /// Set if the operator releases its buffered rows as event time follows the clock in a pause.
    pub idle_release: Option<IdleRelease>,
    /// Whether an operator downstream fills gaps up to the newest row of all subtasks, when the input ends.
    pub announces_newest_result: bool,
    /// Bytes that new rows may add to the state before it is measured again.
    growth_allowance: usize,
    /// Whether the operator has keyed state in `store` ([`ef_proto::plan::OperatorKind::has_state`]).
    keyed: bool,
    /// Whether the operator has not been called yet.
    is_new: bool,
    /// Whether all inputs have sent their final watermark and ended, so that the state is no longer needed.
    over: bool,
    /// Set when the task is cancelled.
    cancelled: Arc<AtomicBool>,
    /// For a sink: the checkpoint epoch up to which it must commit its rows. Cleared once it has reported that it did.
    to_publish: Option<Epoch>,
    /// Snapshots of unfinished checkpoints: the epoch, and the store's sequence number.
    unconfirmed: VecDeque<(Epoch, u64)>,
    phase: NodePhase,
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
            growth_allowance: 0,
            keyed: false,
            is_new: true,
            over: false,
            cancelled: Arc::default(),
            to_publish: None,
            unconfirmed: VecDeque::new(),
            phase: NodePhase::Reading,
        }
    }

    pub fn keyed(mut self, keyed: bool) -> TaskNode {
        self.keyed = keyed;
        self
    }

    /// Sets the checkpoint from which a sink was restored. The sink must still commit that checkpoint's rows, which can
    /// take long if the target is remote.
    pub fn restored(mut self, epoch: Option<Epoch>) -> TaskNode {
        self.to_publish = epoch;
        self
    }

    /// Makes long calls of the operator, such as firing a window with a million rows, end when the task is cancelled.
    /// Also passes it its memory limit.
    pub(super) fn watch(&mut self, gate: &InputGate<TaskControlMessage>) {
        self.cancelled = gate.cancelled();
        if let Some(interrupt) = self.store.interrupt() {
            gate.on_cancel(interrupt);
        }
        match &mut self.body {
            OperatorOrSink::Sink(sink) => sink.interrupt().into_iter().for_each(|interrupt| gate.on_cancel(interrupt)),
            OperatorOrSink::Operator(operator) => {
                operator.set_cancelled(self.cancelled.clone());
                operator.set_memory_share(self.memory_share);
            }
        }
    }

    /// Calls the operator, if the node has one, and adds its name to an error.
    fn call(
        &mut self,
        now_ms: i64,
        f: impl FnOnce(&mut dyn StreamOperator, &mut OperatorContext<'_>) -> Result<()>,
    ) -> TaskResult {
        self.outputs.now_ms = now_ms;
        if let OperatorOrSink::Operator(operator) = &mut self.body {
            let mut below = DownstreamCollector {
                outputs: &mut self.outputs,
                budget: self.batch_budget,
                in_flight: &self.in_flight,
                exit: None,
            };
            let mut scope = OperatorContext { out: &mut below, store: self.store.as_mut(), now_ms };
            let started = if std::mem::take(&mut self.is_new) { operator.on_start(&mut scope) } else { Ok(()) };
            let called = started.and_then(|()| f(operator.as_mut(), &mut scope));

            // An error after the task was cancelled is not a failure.
            called.map_err(|error| match below.exit {
                _ if self.cancelled.load(Ordering::Relaxed) => TaskExit::Cancelled,
                Some(exit) => named(self.subtask, &self.name, exit),
                None => failed(self.subtask, &self.name, error),
            })?;
        }
        Ok(())
    }

    /// Runs `call` on behalf of the upstream operator in the same task, and attributes the elapsed time to this operator.
    #[inline]
    pub(super) fn timed(&mut self, call: impl FnOnce(&mut TaskNode) -> TaskResult) -> TaskResult {
        self.outputs.metrics.work.enter();
        let result = call(self);
        self.outputs.metrics.work.leave();
        result
    }

    pub fn on_batch(&mut self, input: usize, batch: RecordBatch, now_ms: i64) -> TaskResult {
        if self.cancelled.load(Ordering::Relaxed) {
            return Err(TaskExit::Cancelled);
        }

        self.outputs.metrics.add(Counter::RowsIn, batch.num_rows() as u64);
        if let OperatorOrSink::Sink(sink) = &mut self.body {
            self.outputs.metrics.tap.offer(&batch);
            let written = sink.write(&batch);
            count_written(sink.as_ref(), &self.outputs.metrics);
            written.map_err(|e| self.sink_failed(e))?;
            return self.emit_rejected(now_ms);
        }

        // Estimate how much the state can grow. Include the batch's bytes, because the operator may store large strings in full.
        let bytes = batch.get_array_memory_size();
        let growth = batch.num_rows() * STATE_ROW_BYTES + bytes;
        self.batch_budget.admit_input(bytes);
        self.call(now_ms, |operator, scope| operator.on_batch(input, batch, scope))?;
        if let OperatorOrSink::Operator(operator) = &self.body {
            operator.count(&self.outputs.metrics);
        }
        self.check_memory(growth)
    }

    /// Handles a watermark from the input.
    pub fn on_watermark(&mut self, watermark: i64, now_ms: i64) -> TaskResult {
        if let OperatorOrSink::Operator(operator) = &mut self.body {
            operator.approach(watermark);
        }

        let mut reached = i64::MIN;
        while let OperatorOrSink::Operator(operator) = &self.body
            && watermark != END_OF_TIME
            && let Some(stop) = operator.next_stop().map(|stop| stop.saturating_add(1))
            && (reached + 1..watermark).contains(&stop)
        {
            reached = stop;
            self.reach(stop, now_ms)?;
        }
        self.reach(watermark, now_ms)
    }

    fn reach(&mut self, watermark: i64, now_ms: i64) -> TaskResult {
        self.idle_release.iter_mut().for_each(IdleRelease::end_pause);
        self.call(now_ms, |operator, scope| operator.on_watermark(passed(watermark), scope))?;
        let previous = self.outputs.metrics.watermark_ms.swap(watermark, Ordering::Relaxed);
        if let OperatorOrSink::Operator(operator) = &self.body
            && watermark == END_OF_TIME
            && self.announces_newest_result
            && let Some(newest_ms) = operator.newest_result_ms(previous)
            && newest_ms > self.below(previous)
        {
            self.outputs.watermark(newest_ms)?;
        }

        match &mut self.body {
            OperatorOrSink::Operator(operator) => count_dropped(operator.as_ref(), &self.outputs.metrics),
            OperatorOrSink::Sink(sink) => sink.on_watermark(watermark),
        }
        // Rejected rows may follow, so the end of time waits for the end of the error output.
        if watermark == END_OF_TIME && self.has_error_table() {
            return Ok(());
        }
        self.outputs.watermark(self.below(watermark))
    }

    /// The watermark to send downstream, lowered because this operator's output may be older than its input.
    fn below(&self, watermark: i64) -> i64 {
        let watermark = self.idle_release.map_or(watermark, |release| release.raise_watermark(watermark));
        match &self.body {
            OperatorOrSink::Operator(operator) if watermark != END_OF_TIME => {
                watermark.saturating_sub_unsigned(operator.delay_ms()).min(operator.watermark_limit())
            }
            _ => watermark,
        }
    }

    /// Handles the notification that the sources have no more rows for now; see [`crate::frame::StreamElement::Settled`].
    pub fn on_settled(&mut self, watermark: i64, now_ms: i64) -> TaskResult {
        self.call(now_ms, |operator, scope| operator.on_settled(watermark, scope))?;
        if matches!(&self.body, OperatorOrSink::Operator(operator) if operator.may_hold_result_at(watermark)) {
            return Ok(());
        }
        self.outputs.settled(self.below(watermark))
    }

    pub fn on_input_end(&mut self, input: usize, now_ms: i64) {
        if let OperatorOrSink::Operator(operator) = &mut self.body {
            operator.on_input_end(input, now_ms);
        }
    }

    /// Handles an idle input. Buffered rows are emitted first, because downstream operators will no longer wait for
    /// this one. For `silent_ms` see [`crate::frame::StreamElement::Idle`].
    pub fn on_idle(&mut self, silent_ms: Option<u64>, now_ms: i64) -> TaskResult {
        let watermark = self.outputs.metrics.watermark_ms.load(Ordering::Relaxed);
        self.call(now_ms, |operator, scope| {
            if !matches!(watermark, i64::MIN | END_OF_TIME) {
                operator.on_settled(watermark, scope)?;
            }
            operator.on_pause(silent_ms.map(|silent| scope.now_ms.saturating_sub_unsigned(silent)));

            // After a long timeout, results are due at once. They must precede the report that starts the clocks downstream.
            if silent_ms.is_some() && operator.clocked() {
                operator.on_clock(scope)?;
            }
            operator.before_barrier(scope)
        })?;

        if let Some((release, silent_ms)) = self.idle_release.as_mut().zip(silent_ms) {
            release.begin_pause(now_ms.saturating_sub_unsigned(silent_ms));
            return self.release_in_pause(now_ms);
        }
        if let OperatorOrSink::Sink(sink) = &mut self.body {
            sink.on_idle();
        }
        self.outputs.idle(silent_ms)
    }

    /// Emits the buffered rows that event time has reached by the clock, and reports being idle when that is due.
    fn release_in_pause(&mut self, now_ms: i64) -> TaskResult {
        let watermark = self.outputs.metrics.watermark_ms.load(Ordering::Relaxed);
        if let Some(time) = self.idle_release.and_then(|release| release.reached(watermark, now_ms)) {
            self.call(now_ms, |operator, scope| operator.on_settled(passed(time), scope))?;
        }

        let Some(release) = &mut self.idle_release else { return Ok(()) };
        let OperatorOrSink::Operator(operator) = &self.body else { return Ok(()) };
        let advances = operator.closed_until_ms().is_some_and(|until_ms| release.close_windows(watermark, until_ms));
        let silent_ms = release.take_report(watermark, operator.oldest_buffered_ms(), now_ms);

        if advances {
            self.outputs.watermark(self.below(watermark))?;
        }
        silent_ms.map_or(Ok(()), |silent_ms| self.outputs.idle(Some(silent_ms)))
    }

    /// Handles a clock tick for this operator only; the task visits the rest of the tree.
    pub fn on_clock(&mut self, now_ms: i64) -> TaskResult {
        self.release_in_pause(now_ms)?;
        match &mut self.body {
            OperatorOrSink::Sink(sink) => {
                let clocked = sink.on_clock(now_ms);
                // Update the sink's metrics on each clock tick, because a sink can write between batches.
                count_written(sink.as_ref(), &self.outputs.metrics);
                clocked.map_err(|e| self.sink_failed(e))?;
                self.emit_rejected(now_ms)
            }
            OperatorOrSink::Operator(operator) if operator.clocked() => {
                self.call(now_ms, |operator, scope| operator.on_clock(scope))
            }
            OperatorOrSink::Operator(_) => Ok(()),
        }
    }

    /// Whether the task must tick at its full rate even without input.
    pub fn needs_exact_ticks(&self) -> bool {
        let has_timers = matches!(&self.body, OperatorOrSink::Operator(operator) if operator.has_processing_timers());
        has_timers || self.to_publish.is_some() || matches!(self.phase, NodePhase::Draining(_))
    }

    pub fn on_barrier(
        &mut self,
        barrier: CheckpointBarrier,
        now_ms: i64,
        into: &mut Vec<SubtaskSnapshot>,
    ) -> TaskResult {
        self.confirm(barrier.completed);
        self.call(now_ms, |operator, scope| operator.before_barrier(scope))?;
        let snapshot = self.snapshot(barrier.epoch).map_err(|e| self.sink_failed(e))?;
        into.push(snapshot);
        // The snapshot no longer covers the rows that a sink has rejected, so they must precede the barrier.
        self.emit_rejected(now_ms)?;
        if let NodePhase::Draining(end) = &mut self.phase {
            end.on_barrier(barrier.epoch);
        }
        self.call(now_ms, |operator, _| operator.on_generation(barrier.generation))?;
        self.outputs.barrier(barrier, into)
    }

    /// Takes a snapshot of this operator only.
    pub fn snapshot(&mut self, epoch: Epoch) -> Result<SubtaskSnapshot> {
        let (blob, staged) = match &mut self.body {
            OperatorOrSink::Sink(sink) => {
                let staged = sink.stage(epoch)?;
                count_written(sink.as_ref(), &self.outputs.metrics);
                staged
            }
            OperatorOrSink::Operator(_) if self.over => (Vec::new(), None),
            OperatorOrSink::Operator(operator) => {
                let blob = operator.snapshot(self.store.as_mut())?;
                count_dropped(operator.as_ref(), &self.outputs.metrics);
                let staged = if self.keyed { Some(self.store.snapshot()?) } else { None };
                (blob, staged)
            }
        };
        let blob = self.publisher().map_or(blob, |publisher| publisher.stage(epoch));
        if let Some(staged) = &staged {
            self.unconfirmed.push_back((epoch, staged.sequence));
        }

        let watermark = match &self.body {
            OperatorOrSink::Operator(operator) => operator.snapshot_watermark(),
            OperatorOrSink::Sink(_) => None,
        };
        let watermark = watermark.filter(|watermark| !matches!(*watermark, i64::MIN | END_OF_TIME));
        Ok(SubtaskSnapshot { subtask: self.subtask, blob, staged, contents: self.contents(), watermark })
    }

    fn publisher(&mut self) -> Option<&mut dyn CheckpointPublisher> {
        match &mut self.body {
            OperatorOrSink::Operator(operator) => operator.publisher(),
            OperatorOrSink::Sink(_) => None,
        }
    }

    fn contents(&self) -> Option<StateSummary> {
        match &self.body {
            OperatorOrSink::Operator(_) if self.over => Some(StateSummary::default()),
            OperatorOrSink::Operator(operator) => operator.contents().filter(|_| self.keyed),
            // The only sink state that is shown to users is an edge site's backlog of rows that wait to be sent to its
            // parent site.
            OperatorOrSink::Sink(sink) => {
                sink.backlog().map(|log| StateSummary { rows: log.rows, ..StateSummary::default() })
            }
        }
    }

    /// Confirms the snapshot of the completed checkpoint `epoch`, so that later snapshots may reuse its files.
    fn confirm(&mut self, epoch: Epoch) {
        while let Some((e, sequence)) = self.unconfirmed.pop_front_if(|(e, _)| *e <= epoch) {
            // An older snapshot whose checkpoint has not completed is dropped: its files must not be reused.
            if e == epoch {
                match &mut self.body {
                    OperatorOrSink::Sink(sink) => sink.confirm(sequence),
                    OperatorOrSink::Operator(_) => self.store.confirm(sequence),
                }
            }
        }
    }

    /// Handles the completion of checkpoint `epoch`: a sink publishes everything up to it, now or in the background.
    pub fn complete(&mut self, epoch: Epoch) -> TaskResult {
        self.confirm(epoch);
        if let NodePhase::Draining(end) = &mut self.phase {
            end.on_complete(epoch);
        }
        if let Some(publisher) = self.publisher() {
            publisher.commit(epoch);
            self.to_publish = self.to_publish.max(Some(epoch));
        }

        let OperatorOrSink::Sink(sink) = &mut self.body else { return Ok(()) };
        sink.commit(&CommitPermit::for_recorded(epoch)).map_err(|e| failed(self.subtask, &self.name, e))?;
        self.to_publish = self.to_publish.max(Some(epoch));
        count_written(sink.as_ref(), &self.outputs.metrics);
        Ok(())
    }

    /// Returns the epoch of a completed checkpoint once the sink has committed all rows up to it. Each epoch is returned once.
    pub fn published(&mut self) -> TaskResult<Option<Epoch>> {
        let Some(wanted) = self.to_publish else { return Ok(None) };
        let published = match &mut self.body {
            OperatorOrSink::Sink(sink) => {
                let published = sink.published();
                // Update the sink's metrics here, because it may write its last rows long after its input has ended.
                count_written(sink.as_ref(), &self.outputs.metrics);
                published
            }
            OperatorOrSink::Operator(operator) => match operator.publisher() {
                Some(publisher) => publisher.published().inspect(|_| operator.count(&self.outputs.metrics)),
                None => return Ok(None),
            },
        };

        match published.map_err(|e| failed(self.subtask, &self.name, e))? {
            PublishProgress::UpTo(epoch) if epoch < wanted => Ok(None),
            PublishProgress::UpTo(_) | PublishProgress::All => {
                self.end_if_drained(wanted)?;
                Ok(self.to_publish.take())
            }
        }
    }

    /// Whether the sink requests a checkpoint; see [`Sink::wants_checkpoint`](crate::connector::Sink::wants_checkpoint).
    pub fn wants_checkpoint(&mut self) -> bool {
        match (&mut self.body, &mut self.phase) {
            (_, NodePhase::Draining(end)) => end.wants_checkpoint(self.outputs.now_ms),
            (OperatorOrSink::Sink(sink), _) => sink.wants_checkpoint(),
            (OperatorOrSink::Operator(_), _) => false,
        }
    }

    /// Whether the sink is out of space; see [`Sink::lacks_space`](crate::connector::Sink::lacks_space).
    pub fn lacks_space(&mut self) -> TaskResult<bool> {
        match &mut self.body {
            OperatorOrSink::Sink(sink) => sink.lacks_space().map_err(|e| self.sink_failed(e)),
            OperatorOrSink::Operator(_) => Ok(false),
        }
    }

    /// Whether this is a sink whose rejected rows go to an error table.
    fn has_error_table(&self) -> bool {
        matches!(&self.body, OperatorOrSink::Sink(sink) if sink.rejected().is_some_and(RejectedRows::has_table))
    }

    /// Sends the rows that a sink has rejected to its error table.
    fn emit_rejected(&mut self, now_ms: i64) -> TaskResult {
        self.outputs.now_ms = now_ms;
        let OperatorOrSink::Sink(sink) = &self.body else { return Ok(()) };
        let Some(rejected) = sink.rejected() else { return Ok(()) };
        while let Some(rows) = rejected.take().map_err(|e| failed(self.subtask, &self.name, e))? {
            self.outputs.send(EdgeOutput::Errors, rows).map_err(|exit| named(self.subtask, &self.name, exit))?;
        }
        Ok(())
    }

    /// Converts a sink's error to the task's exit. Cancelling a task interrupts its sinks, and those errors are not failures.
    pub(super) fn sink_failed(&self, error: Error) -> TaskExit {
        if self.cancelled.load(Ordering::Relaxed) {
            TaskExit::Cancelled
        } else {
            failed(self.subtask, &self.name, error)
        }
    }

    pub fn abort(&mut self, epoch: Epoch) {
        // Older checkpoints that are still unfinished will never complete.
        self.unconfirmed.retain(|(e, _)| *e > epoch);
    }

    pub fn uploaded(&mut self, sequence: u64, files: Vec<StateFile>) {
        match &mut self.body {
            OperatorOrSink::Sink(sink) => sink.uploaded(sequence, files),
            OperatorOrSink::Operator(_) => self.store.uploaded(sequence, files),
        }
    }

    /// Visits this node and all fused ones downstream, depth first.
    pub fn visit(&mut self, each: &mut dyn FnMut(&mut TaskNode) -> TaskResult) -> TaskResult {
        each(self)?;
        self.outputs.visit(each)
    }

    /// Enforces the operator's memory limit. Measuring the state is too slow to do after every batch if many windows
    /// are open. So it is measured only when new rows may have doubled it or, near the limit, added a sixteenth of the
    /// limit.
    fn check_memory(&mut self, growth: usize) -> TaskResult {
        let OperatorOrSink::Operator(operator) = &mut self.body else { return Ok(()) };
        if !self.keyed {
            return Ok(());
        }

        self.growth_allowance = self.growth_allowance.saturating_sub(growth);
        if self.growth_allowance > 0 {
            return Ok(());
        }

        let bytes = operator.memory_bytes();
        self.growth_allowance = self.memory_share.saturating_sub(bytes).min(bytes).max(self.memory_share / 16);
        self.outputs.metrics.set(Counter::MemoryBytes, bytes as u64);
        if bytes <= self.memory_share {
            return Ok(());
        }

        let result = match self.store.kind() {
            StateStoreKind::Disk => operator.spill(self.store.as_mut()),
            StateStoreKind::Memory => Err(Error::new(
                ErrorCode::Unavailable,
                format!(
                    "the operator's state of {} MB is more than its share of worker.memory ({} MB); SET \
                     'state.backend' = 'rocksdb' or give the worker more memory",
                    bytes >> 20,
                    self.memory_share >> 20
                ),
            )),
        };
        result.map_err(|e| failed(self.subtask, &self.name, e))
    }
}

/// Converts a channel's watermark (the first millisecond that is not late) to an operator's (the last millisecond that is late).
fn passed(watermark: i64) -> i64 {
    if watermark == END_OF_TIME { END_OF_TIME } else { watermark.saturating_sub(1) }
}

/// A generous estimate of what a row adds to the state besides its own bytes: a group with its accumulators.
const STATE_ROW_BYTES: usize = 1024;

fn count_written(sink: &dyn Sink, metrics: &OperatorMetrics) {
    sink.count(metrics);
    sink.backlog().into_iter().for_each(|backlog| metrics.set_backlog(backlog));
}

fn count_dropped(operator: &dyn StreamOperator, metrics: &OperatorMetrics) {
    operator.count(metrics);
    let UntimelyRowCounts { late_rows, first_late, null_time_rows } = operator.untimely();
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
pub(super) fn failed(subtask: SubtaskId, name: &str, error: Error) -> TaskExit {
    TaskExit::Failed(subtask.operator, error.with_message(format!("in {name}: {}", error.message)))
}

/// Adds the operator's name to an error that occurred while it emitted rows, unless the error comes from a downstream
/// operator and already has that operator's name.
pub(super) fn named(subtask: SubtaskId, name: &str, exit: TaskExit) -> TaskExit {
    match exit {
        TaskExit::Failed(operator, error) if operator == subtask.operator => failed(subtask, name, error),
        exit => exit,
    }
}

mod end;
#[cfg(test)]
mod tests;
