//! A source task: it polls the source, computes the table's columns, and emits rows and event-time watermarks. Each
//! step handles a control message or polls the source. The operators that are chained ("fused") to it run in the same
//! step.
//!
//! The source of a *broadcast table*, the small side of a broadcast join, defers checkpoints ([`broadcast_table`]). An
//! edge *site* joins with a local copy of such a table, which it receives from its parent site.

mod broadcast_table;
mod checkpoint;
mod polling;
mod sleep;

use super::control::{TaskCheckpointProgress, report_commit_progress, report_ended_subtasks, send_to_agent};
use super::driver::{SteppedTask, TaskInput};
use super::node::error_to_task_exit;
use super::outputs::OperatorOutputs;
use super::tick_pace::TickPace;
use super::{
    ProcessingTimeClock, SourceEventTime, TableLoad, TaskControlMessage, TaskEventSender, TaskExit, TaskResult,
    TaskToAgentEvent,
};
use crate::config::ReachedPositions;
use crate::connector::Source;
use crate::debloat::BufferDebloater;
use crate::exchange::{GateInput, InputGate};
use crate::expr::CompiledCalc;
use crate::metrics::{self, OperatorMetrics};
use crate::state::UnchangedFiles;
use ef_proto::counters::Counter;
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::{JobId, OperatorId, SubtaskId};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A task that polls a source connector and emits its rows and watermarks.
pub struct SourceTask {
    pub subtask: SubtaskId,
    pub name: String,
    pub source: Box<dyn Source>,
    /// Set only by tests, to inject a bug: the source remembers its read position and does not rewind to the checkpoint
    /// after a restart.
    pub skip_replay_bug: Option<(ReachedPositions, JobId)>,
    pub projection: CompiledCalc,
    pub event_time: SourceEventTime,
    pub outputs: OperatorOutputs,
    /// Delivers control messages only: a source task has no input channels.
    pub gate: InputGate<TaskControlMessage>,
    pub clock: ProcessingTimeClock,
    pub events: TaskEventSender,
    /// Set if the job was restarted while it was being stopped, in which case the source reads nothing. True means stop
    /// with drain: the open windows fire.
    pub stop_at_start: Option<bool>,
    /// Sizes the batches by the pace at which the outputs accept rows.
    pub debloater: BufferDebloater,
    /// The metrics of the sources that load the table copies with which this source's rows are joined. Reading is
    /// paused until each of them shows that its copy is ready.
    pub awaited_table_copies: Vec<Arc<OperatorMetrics>>,
    /// Whether the outputs stay open after the input has ended, because edge sites fetch a broadcast table from them.
    pub outlasts_input: bool,
    /// The source reads all of its bounded input before it takes a checkpoint or stops.
    pub defers_checkpoints: bool,
    /// Set while the source reads the existing rows of an unbounded broadcast table. A checkpoint or a stop waits for
    /// that too.
    pub table_load: Option<TableLoad>,
    /// The fused sinks that send the source's rows to the parent site together with their positions.
    pub sinks_needing_positions: Vec<OperatorId>,
    pub state: SourceTaskState,
}

/// What a source task remembers between steps.
#[derive(Default)]
pub struct SourceTaskState {
    checkpoints: TaskCheckpointProgress,
    tick_pace: TickPace,
    /// Whether the source wakes the task for all new rows.
    wakes_task: bool,
    /// Whether a fused sink needs ticks even without rows.
    has_ticking_sink: bool,
    /// Whether the source is still scanning a bounded input for out-of-order rows, before its first poll.
    is_prescanning: bool,
    /// Whether a sink of this task is out of space.
    is_sink_full: bool,
    /// Whether the source has read all of its input.
    is_exhausted: bool,
    have_outputs_ended: bool,
    /// When the task started waiting because the source had nothing to read.
    waiting_since_ms: Option<i64>,
    /// Set once the job is being stopped.
    stopping: Option<StopRequest>,
    /// The last trigger and stop request, while checkpoints are deferred.
    deferred_trigger: Option<TaskControlMessage>,
    deferred_stop: Option<TaskControlMessage>,
    /// Lets checkpoints reuse the uploaded file of a large read position.
    position_file: UnchangedFiles,
    /// When the source's warnings were last copied into the metrics.
    warnings_updated_ms: i64,
}

/// How often a paused source checks whether its sinks have buffer space again.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The longest wait between two polls of a source that does not wake the task for new rows.
const POLL_WAIT_MS_MAX: u64 = 10;

/// How long a stopping source may keep reading rows that it has already received and that would otherwise be lost.
const STOP_GRACE_MS: i64 = 5_000;
const WARNING_INTERVAL_MS: u64 = 1_000;

/// A request to stop that waits for the source to emit the rows that it has already received.
struct StopRequest {
    /// Whether the open windows must fire.
    drain: bool,
    /// The time by which the source must stop reading.
    deadline_ms: i64,
}

/// What a source task does after an attempt to read.
enum SourceLoopStep {
    /// Read again at once.
    Continue,
    /// The source has nothing to read, and suggests waiting this many milliseconds.
    Wait(u64),
    /// Reading is paused, as when a downstream sink is out of space.
    Paused,
    Ended,
}

impl SteppedTask for SourceTask {
    fn start(&mut self, now_ms: i64) -> TaskResult {
        self.outputs.visit_downstream_nodes(&mut |node| {
            node.set_up_cancellation_and_memory_limit(&self.gate);
            Ok(())
        })?;
        if self.defers_checkpoints {
            self.state.deferred_stop = self.stop_at_start.map(|drain| TaskControlMessage::Stop { drain });
        } else if let Some(drain) = self.stop_at_start {
            self.source.stop();
            return self.end_outputs(drain).map(drop);
        }

        self.state.wakes_task = self.source.set_waker(self.gate.waker());
        if CLUSTER {
            self.pass_waker_to_sinks()?;
        }
        self.state.tick_pace = TickPace::new(now_ms);
        self.state.is_prescanning = self.event_time.needs_prescan();
        self.outputs.send_source_emissions(self.event_time.on_start())
    }

    fn receive(&self, timeout: Duration, _is_delayed: &dyn Fn(usize) -> bool) -> TaskInput {
        if timeout.is_zero() {
            return self.gate.try_receive_control().map_or(GateInput::Timeout, GateInput::Control);
        }

        let wait_counter =
            if self.state.is_sink_full && !self.state.have_outputs_ended { Counter::Blocked } else { Counter::Idle };
        let block_all_channels = |_channel: usize| true;
        metrics::measure_wait(wait_counter, || self.gate.receive(&block_all_channels, timeout))
    }

    fn set_tick_due(&mut self, is_due: bool, now_ms: i64) {
        self.state.tick_pace.set_tick_due(is_due, now_ms);
    }

    fn step(&mut self, input: TaskInput, now_ms: i64) -> TaskResult<Duration> {
        if self.state.have_outputs_ended {
            return self.step_after_input_end(input, now_ms);
        }

        self.outputs.now_ms = now_ms;
        if let Some(wait_start_ms) = self.state.waiting_since_ms.take() {
            self.event_time.add_time_without_input(elapsed_ms(wait_start_ms, now_ms));
            self.state.tick_pace.record_wake_up();
        }

        if Feature::Joins.is_built() && self.table_load.is_some() {
            self.advance_broadcast_table_load(now_ms)?;
        }

        let must_defer = self.must_defer_checkpoint_and_stop();
        self.state.tick_pace.is_urgent |= matches!(input, GateInput::Control(_));
        match input {
            GateInput::Control(TaskControlMessage::Cancel) => return Err(TaskExit::Cancelled),
            GateInput::Control(trigger @ TaskControlMessage::Trigger(..)) if must_defer => {
                self.state.deferred_trigger = Some(trigger)
            }
            GateInput::Control(stop @ TaskControlMessage::Stop { .. }) if must_defer => {
                self.state.deferred_stop = Some(stop)
            }
            GateInput::Control(TaskControlMessage::Stop { drain }) => {
                self.source.stop();
                self.state.stopping = Some(StopRequest { drain, deadline_ms: now_ms + STOP_GRACE_MS });
            }
            // Control messages come first: a checkpoint must not wait for rows.
            GateInput::Control(message) => return self.handle_control_message(message).map(|()| Duration::ZERO),
            // The gate of a source task has no channels.
            GateInput::Frame(..) | GateInput::Failed(_) | GateInput::Timeout => {}
        }

        self.stop_or_read_source(now_ms)
    }

    fn parkable_gate(&self) -> Option<&InputGate<TaskControlMessage>> {
        // A wait for a full sink counts as backpressure, which only `receive` measures.
        (CLUSTER && self.state.wakes_task && !self.state.is_sink_full).then_some(&self.gate)
    }
}

impl SourceTask {
    fn stop_or_read_source(&mut self, now_ms: i64) -> TaskResult<Duration> {
        match self.state.stopping {
            Some(StopRequest { drain, deadline_ms }) if now_ms >= deadline_ms || self.source.is_drained() => {
                // An exhausted source has already sent its final watermark.
                self.end_outputs(drain && !self.state.is_exhausted)
            }
            _ => self.read_source_once(now_ms),
        }
    }

    /// Reads from the source once, unless reading is paused. Returns how long to wait before the next step.
    fn read_source_once(&mut self, now_ms: i64) -> TaskResult<Duration> {
        let next_step = self.poll_unless_paused(now_ms)?;
        if matches!(next_step, SourceLoopStep::Continue) {
            self.state.tick_pace.record_input(now_ms);
        }
        if self.state.tick_pace.start_tick_if_due(now_ms) {
            self.tick(now_ms)?;
        }

        match next_step {
            SourceLoopStep::Continue => Ok(Duration::ZERO),
            SourceLoopStep::Paused => Ok(PAUSE_POLL_INTERVAL),
            SourceLoopStep::Wait(wait_ms) => self.begin_waiting_for_rows(wait_ms, now_ms),
            SourceLoopStep::Ended => self.handle_end_of_input(now_ms),
        }
    }

    /// Returns how long to wait. `wait_ms` is what the source suggests.
    fn begin_waiting_for_rows(&mut self, wait_ms: u64, now_ms: i64) -> TaskResult<Duration> {
        self.outputs.send_source_emissions(self.event_time.on_empty_poll(now_ms))?;
        if self.outputs.has_timer_backlog() {
            return Ok(Duration::ZERO);
        }

        self.state.waiting_since_ms = Some((self.clock)());
        if CLUSTER && self.state.wakes_task {
            self.choose_input_timeout(now_ms)
        } else if CLUSTER && self.source.has_exact_waits() {
            Ok(self.choose_input_timeout(now_ms)?.min(Duration::from_millis(wait_ms)))
        } else if self.state.wakes_task {
            Ok(self.state.tick_pace.input_timeout(now_ms))
        } else {
            Ok(Duration::from_millis(wait_ms.clamp(1, POLL_WAIT_MS_MAX)))
        }
    }

    fn poll_unless_paused(&mut self, now_ms: i64) -> TaskResult<SourceLoopStep> {
        self.awaited_table_copies.retain(|source| !source.has_table_copy());
        if self.state.is_sink_full || self.state.is_exhausted || !self.awaited_table_copies.is_empty() {
            return Ok(SourceLoopStep::Paused);
        }

        if self.outputs.has_timer_backlog() {
            self.outputs.visit_downstream_nodes(&mut |node| node.resume_timer_backlog(now_ms))?;
            // A stopping source has little time to emit the rows that it has received.
            if self.state.stopping.is_none() {
                return Ok(SourceLoopStep::Continue);
            }
        }

        if self.state.is_prescanning {
            let is_complete =
                self.event_time.continue_prescan(self.source.as_mut(), now_ms).map_err(|e| self.exit_for_error(e))?;
            self.state.is_prescanning = !is_complete;
            return Ok(SourceLoopStep::Continue);
        }

        let mut next_step = self.poll_source(now_ms)?;
        // There is no read position inside a message, so finish it before a checkpoint can start.
        while self.source.is_inside_message() {
            next_step = self.poll_source(now_ms)?;
        }
        Ok(next_step)
    }

    fn handle_end_of_input(&mut self, now_ms: i64) -> TaskResult<Duration> {
        self.state.is_exhausted = true;
        self.resend_deferred_stop();

        // Operators emit their last rows at the final watermark, so the deferred checkpoint must follow it.
        if self.outlasts_input {
            self.outputs.send_source_emissions(self.event_time.on_end_of_input())?;
        } else {
            let drain = true;
            self.end_outputs(drain)?;
        }

        match self.state.deferred_trigger.take() {
            Some(trigger) => self.step(GateInput::Control(trigger), now_ms),
            None => Ok(Duration::ZERO),
        }
    }

    fn is_connected(&self) -> bool {
        self.source.is_connected() && !self.is_stalled()
    }

    /// Whether the connector reports that it is blocked. A blocked upload of state does not count.
    fn is_stalled(&self) -> bool {
        self.outputs.metrics.stall_reasons.most_severe().is_some_and(|stall| !stall.is_state_store)
    }

    fn tick(&mut self, now_ms: i64) -> TaskResult {
        self.state.tick_pace.is_urgent = self.state.stopping.is_some();
        self.update_source_metrics();
        if now_ms.abs_diff(self.state.warnings_updated_ms) >= WARNING_INTERVAL_MS {
            self.state.warnings_updated_ms = now_ms;
            self.outputs.metrics.set_warnings(self.source.list_warnings());
        }

        self.outputs.send_source_emissions(self.event_time.on_clock(now_ms))?;
        if self.source.wants_checkpoint() {
            send_to_agent(&self.events, TaskToAgentEvent::CheckpointWanted)?;
        }

        self.tick_fused_nodes(now_ms)
    }

    fn tick_fused_nodes(&mut self, now_ms: i64) -> TaskResult {
        self.state.is_sink_full = false;
        self.outputs.visit_downstream_nodes(&mut |node| {
            node.on_clock(now_ms)?;
            self.state.is_sink_full |= node.is_sink_out_of_space()?;
            self.state.tick_pace.is_urgent |= node.needs_exact_ticks();
            report_commit_progress(node, &self.events)
        })
    }

    fn exit_for_error(&self, error: crate::error::Error) -> TaskExit {
        error_to_task_exit(self.subtask, &self.name, error)
    }

    /// Copies the source's counters into the metrics.
    fn update_source_metrics(&self) {
        let metrics = &self.outputs.metrics;
        self.source.update_metrics(metrics);
        metrics.set_offline_sites(self.source.list_offline_sites());
        if self.outlasts_input {
            metrics.is_connected.store(self.is_connected(), Ordering::Relaxed);
        }
        metrics.set_lagging_site(self.source.find_lagging_site());
    }

    /// Ends the outputs, and reports that to the worker. With `drain` all windows fire first.
    fn end_outputs(&mut self, drain: bool) -> TaskResult<Duration> {
        self.state.have_outputs_ended = true;
        if drain {
            self.outputs.send_source_emissions(self.event_time.on_end_of_input())?;
        }

        self.update_source_metrics();
        self.outputs.metrics.set_warnings(self.source.list_warnings());
        self.outputs.send_end()?;
        report_ended_subtasks(&self.events, vec![self.subtask], |visitor| {
            self.outputs.visit_downstream_nodes(visitor)
        })?;
        Ok(Duration::ZERO)
    }
}

/// Milliseconds from `start_ms` to `now_ms`; 0 if the clock was set back.
fn elapsed_ms(start_ms: i64, now_ms: i64) -> u64 {
    now_ms.saturating_sub(start_ms).max(0) as u64
}
