//! A task that reads from other tasks: it merges their watermarks, aligns barriers, and runs its operators.
//!
//! A *frame* is a stream element, and `root` is the first of the task's chained operators. A channel is *finished* once
//! it has sent the final watermark. It is blocked during barrier alignment, while the small table of a broadcast join
//! is loading (`preload`), or until all channels of a bounded input have sent something (`first_frames`).

use super::first_frames::FirstFrameTracker;
use std::ops::Range;
use std::time::Duration;

use super::after_end::{FinishedTaskEvent, step_finished_task, tick_after_input_end};
use super::broadcast_preload::{BroadcastPreload, TableEnd};
use super::control::{
    CheckpointRequest, TaskCheckpointProgress, apply_control_message, report_commit_progress, report_ended_subtasks,
    send_to_agent,
};
use super::driver::{SteppedTask, TaskInput};
use super::node::{TaskNode, error_to_task_exit};
use super::tick_pace::TickPace;
use super::{NO_WATERMARK, TaskControlMessage, TaskEventSender, TaskExit, TaskResult, TaskToAgentEvent};
use crate::barrier::{AlignmentStep, BarrierAlignment};
use crate::exchange::{GateInput, InputGate};
use crate::frame::{CheckpointBarrier, END_OF_TIME, StreamElement};
use crate::metrics::end_checkpoint_phase;
use crate::time::{ChannelGroup, WatermarkChange, WatermarkMerger};
use ef_proto::connector::COPY_BYTES_MAX;
use ef_proto::counters::Counter;

/// How the channels of an input gate feed a task.
#[derive(Default)]
pub struct InputLayout {
    /// For each channel, the index of the root operator's input that it feeds.
    pub inputs: Vec<usize>,
    /// The index of an input that does not contribute to the watermark, such as the small table of a broadcast join.
    pub broadcast_input: Option<usize>,
    /// Whether all upstream sources are bounded. If so, the task reads no row until every input channel has sent
    /// something. Otherwise an empty channel would hold back the watermark until its end arrived, and which rows are
    /// late would depend on timing.
    pub waits_for_first_frames: bool,
    /// How the task detects that it has read the whole broadcast input.
    pub table_end: TableEnd,
    /// For each channel, its leaders. Channel A leads B if every source upstream of A is also upstream of B, as in a
    /// self-join. When A resumes after being idle, B is about to resume as well, so the watermark waits for it.
    pub leaders: Vec<Vec<usize>>,
    /// The same for the channels from all subtasks of one operator, if each subtask reads only some of the sources.
    pub groups: Vec<ChannelGroup>,
    /// For each channel, the channels from all subtasks of the same operator.
    pub siblings: Vec<Range<usize>>,
}

/// A task that reads from other tasks through an input gate, as opposed to a source task.
pub struct InputGateTask {
    root: TaskNode,
    gate: InputGate<TaskControlMessage>,
    layout: InputLayout,
    events: TaskEventSender,
    alignment: BarrierAlignment,
    watermarks: WatermarkMerger,
    preload: BroadcastPreload,
    idle_times: ChannelIdleTimes,
    first_frames: FirstFrameTracker,
    /// For each channel that has not sent its final watermark, the input that it feeds.
    unfinished_inputs: Vec<Option<usize>>,
    checkpoints: TaskCheckpointProgress,
    tick_pace: TickPace,
    has_ended: bool,
}

impl SteppedTask for InputGateTask {
    fn start(&mut self, now_ms: i64) -> TaskResult {
        self.tick_pace = TickPace::new(now_ms);
        self.root.visit_subtree(&mut |node| {
            node.set_up_cancellation_and_memory_limit(&self.gate);
            Ok(())
        })
    }

    fn receive(&self, timeout: Duration, is_delayed: &dyn Fn(usize) -> bool) -> TaskInput {
        // Due timers come before new input, unless a barrier is behind it. A table that is not read would seem loaded.
        let is_paused =
            self.root.has_timer_backlog() && !self.checkpoints.awaits_barrier() && self.preload.is_table_loaded();
        self.gate.receive(&|channel| is_paused || self.is_channel_blocked(channel) || is_delayed(channel), timeout)
    }

    fn set_tick_due(&mut self, is_due: bool, now_ms: i64) {
        self.tick_pace.set_tick_due(is_due, now_ms);
    }

    fn step(&mut self, input: TaskInput, now_ms: i64) -> TaskResult<Duration> {
        if self.has_ended {
            return self.step_after_input_end(input, now_ms);
        }

        self.handle_input(input, now_ms)?;
        self.handle_buffered_frames(now_ms)?;

        self.tick_if_due(now_ms)?;
        if !self.alignment.have_all_channels_ended() {
            return Ok(if self.root.has_timer_backlog() {
                Duration::ZERO
            } else {
                self.tick_pace.input_timeout(now_ms)
            });
        }

        self.has_ended = true;
        self.root.on_all_inputs_ended(now_ms)?;
        report_ended_subtasks(&self.events, vec![], |visitor| self.root.visit_subtree(visitor))?;
        Ok(Duration::ZERO)
    }
}

impl InputGateTask {
    pub fn new(
        root: TaskNode,
        gate: InputGate<TaskControlMessage>,
        mut layout: InputLayout,
        events: TaskEventSender,
    ) -> InputGateTask {
        let channels = layout.inputs.len();
        let is_broadcast_channel: Vec<bool> =
            layout.inputs.iter().map(|input| layout.broadcast_input == Some(*input)).collect();
        let mut watermarks = WatermarkMerger::new(channels);
        watermarks.set_leaders(std::mem::take(&mut layout.leaders));
        watermarks.set_groups(std::mem::take(&mut layout.groups));
        for channel in (0..channels).filter(|channel| is_broadcast_channel[*channel]) {
            watermarks.close_channel(channel);
        }

        let buffer_bytes = root.memory_share.max(COPY_BYTES_MAX);
        InputGateTask {
            root,
            gate,
            events,
            alignment: BarrierAlignment::new(channels),
            watermarks,
            preload: BroadcastPreload::new(is_broadcast_channel, layout.table_end, buffer_bytes),
            idle_times: ChannelIdleTimes { idle_since_ms: vec![None; channels] },
            first_frames: FirstFrameTracker::new(if layout.waits_for_first_frames { channels } else { 0 }),
            unfinished_inputs: layout.inputs.iter().copied().map(Some).collect(),
            checkpoints: TaskCheckpointProgress::default(),
            tick_pace: TickPace::default(),
            has_ended: false,
            layout,
        }
    }

    /// Whether the channel must wait: for barrier alignment, a broadcast table, or the first frames of other channels.
    #[inline]
    fn is_channel_blocked(&self, channel: usize) -> bool {
        if self.alignment.is_blocked(channel) {
            return true;
        }
        if self.preload.is_table_loaded() {
            self.first_frames.is_channel_blocked(channel)
        } else {
            self.preload.is_channel_blocked(channel)
        }
    }

    fn handle_input(&mut self, input: TaskInput, now_ms: i64) -> TaskResult {
        match &input {
            GateInput::Control(_) | GateInput::Frame(_, StreamElement::Barrier(_)) => self.tick_pace.is_urgent = true,
            GateInput::Frame(..) => self.tick_pace.record_input(now_ms),
            GateInput::Failed(_) | GateInput::Timeout => {}
        }
        self.preload.on_clock(now_ms).map_err(|error| error_to_task_exit(self.root.subtask, &self.root.name, error))?;

        match input {
            GateInput::Control(message) => self.handle_control_message(message)?,
            GateInput::Failed(error) => return Err(error_to_task_exit(self.root.subtask, &self.root.name, error)),
            GateInput::Timeout if self.root.has_timer_backlog() => {
                self.root.visit_subtree(&mut |node| node.resume_timer_backlog(now_ms))?
            }
            GateInput::Timeout => {}
            GateInput::Frame(channel, frame) if self.preload.must_wait_for_table(channel) => {
                self.preload.buffer_frame(channel, frame)
            }
            GateInput::Frame(channel, frame) => self.track_and_handle_frame(channel, frame, now_ms)?,
        }
        Ok(())
    }

    fn handle_control_message(&mut self, message: TaskControlMessage) -> TaskResult {
        match message {
            TaskControlMessage::Cancel => Err(TaskExit::Cancelled),
            TaskControlMessage::Abort(epoch) => {
                self.alignment.on_abort(epoch);
                self.checkpoints.record_abort(epoch);
                self.forward_control_message(&message)
            }
            TaskControlMessage::Trigger(epoch, generation) => {
                // The barrier causes the snapshot. The trigger announces it, and replaces it if all inputs end first.
                self.checkpoints.newest_trigger = CheckpointRequest { epoch, generation };
                Ok(())
            }
            _ => self.forward_control_message(&message),
        }
    }

    /// Once the broadcast table is loaded, handles the frames that were waiting for it.
    fn handle_buffered_frames(&mut self, now_ms: i64) -> TaskResult {
        while let Some((channel, frame)) = self.preload.take_buffered_frame(|channel| {
            self.alignment.is_blocked(channel) || self.first_frames.is_channel_blocked(channel)
        }) {
            self.handle_input(GateInput::Frame(channel, frame), now_ms)?;
        }
        Ok(())
    }

    /// Handles a frame, and keeps track of which channels and inputs have begun and finished.
    fn track_and_handle_frame(&mut self, channel: usize, frame: StreamElement, now_ms: i64) -> TaskResult {
        self.preload.record_frame(channel, &frame);
        let must_announce_rows = self.first_frames.record_frame(channel, &frame);
        if must_announce_rows {
            self.root.announce_upcoming_rows()?;
        }

        match frame {
            StreamElement::Watermark(END_OF_TIME) => self.handle_final_watermark(channel, now_ms),
            // This channel is about to finish too; see `handle_final_watermark`.
            StreamElement::Idle(_) if self.has_finished_sibling(channel) => Ok(()),
            _ => self.handle_frame(channel, frame, now_ms),
        }
    }

    /// The subtasks of an upstream operator (siblings) finish together. If the first one finished while the others
    /// are idle, this task would become idle just before their last results. So the first final watermark makes all
    /// siblings active, and their idle status is ignored from then on.
    fn handle_final_watermark(&mut self, channel: usize, now_ms: i64) -> TaskResult {
        if !self.has_finished_sibling(channel) {
            for sibling in self.sibling_channels(channel) {
                self.mark_channel_active(sibling, now_ms)?;
            }
        }
        self.handle_frame(channel, StreamElement::Watermark(END_OF_TIME), now_ms)?;

        // An input counts as ended only after the final watermark. A stopped task does not send that, because the job
        // will resume with more rows.
        let Some(input) = self.unfinished_inputs[channel].take() else { return Ok(()) };
        let was_last_channel = !self.unfinished_inputs.contains(&Some(input));
        if was_last_channel {
            self.root.on_input_end(input, now_ms);
        }
        Ok(())
    }

    /// Any watermark ends a channel's idleness, and this one does not advance its time.
    fn mark_channel_active(&mut self, channel: usize, now_ms: i64) -> TaskResult {
        self.handle_frame(channel, StreamElement::Watermark(NO_WATERMARK), now_ms)
    }

    fn sibling_channels(&self, channel: usize) -> Range<usize> {
        self.layout.siblings.get(channel).cloned().unwrap_or_default()
    }

    fn has_finished_sibling(&self, channel: usize) -> bool {
        self.unfinished_inputs[self.sibling_channels(channel)].contains(&None)
    }

    fn step_after_input_end(&mut self, input: TaskInput, now_ms: i64) -> TaskResult<Duration> {
        let InputGateTask { root, events, checkpoints, .. } = self;
        step_finished_task(input, checkpoints, &mut |event| match event {
            FinishedTaskEvent::Control(message) => {
                root.visit_subtree(&mut |node| apply_control_message(node, &message, events))
            }
            FinishedTaskEvent::Failed(error) => Err(error_to_task_exit(root.subtask, &root.name, error)),
            FinishedTaskEvent::Clock => root.visit_subtree(&mut |node| tick_after_input_end(node, now_ms, events)),
            FinishedTaskEvent::Snapshot(barrier) => {
                let mut snapshots = Vec::new();
                root.snapshot_after_input_end(barrier, now_ms, &mut snapshots)?;
                send_to_agent(events, TaskToAgentEvent::Snapshot { epoch: barrier.epoch, nodes: snapshots })
            }
        })
    }

    fn forward_control_message(&mut self, message: &TaskControlMessage) -> TaskResult {
        let events = &self.events;
        self.root.visit_subtree(&mut |node| apply_control_message(node, message, events))
    }

    fn handle_frame(&mut self, channel: usize, frame: StreamElement, now_ms: i64) -> TaskResult {
        let fastest_watermark = self.watermarks.leading_watermark();
        let change = match frame {
            StreamElement::Data(batch) => {
                self.watermarks.record_rows(channel);
                return self.root.on_batch(self.layout.inputs[channel], batch, now_ms);
            }
            StreamElement::Watermark(_) | StreamElement::Settled(_) | StreamElement::Idle(_)
                if self.layout.broadcast_input == Some(self.layout.inputs[channel]) =>
            {
                return Ok(());
            }
            StreamElement::Watermark(watermark) => self.watermarks.advance_channel(channel, watermark),
            StreamElement::Settled(watermark) => self.watermarks.mark_channel_settled(channel, watermark),
            StreamElement::Idle(silent_ms) => {
                self.idle_times.idle_since_ms[channel] = silent_ms.map(|silent| now_ms.saturating_sub_unsigned(silent));
                self.watermarks.mark_channel_idle(channel)
            }
            StreamElement::Barrier(barrier) => return self.handle_barrier(channel, barrier, now_ms),
            StreamElement::End => {
                // `End` does not change the watermark. A finished upstream task has already sent the final watermark.
                // One that was only stopped must keep holding the watermark back, or its rows would be late when the
                // job resumes.
                let step = self.alignment.on_channel_end(channel);
                return self.snapshot_if_aligned(step, now_ms);
            }
        };

        self.apply_watermark_change(change, fastest_watermark, now_ms)
    }

    /// `fastest_watermark` is that of the fastest channel before the change, if it was ahead of the merged one.
    fn apply_watermark_change(
        &mut self,
        change: WatermarkChange,
        fastest_watermark: Option<i64>,
        now_ms: i64,
    ) -> TaskResult {
        match change {
            WatermarkChange::None => {}
            // This only announces that rows will follow: forward it without calling the operators.
            WatermarkChange::Advanced(NO_WATERMARK) => return self.root.announce_upcoming_rows(),
            // Before the final watermark, send the highest watermark that any input has reached, whichever of them ends
            // first.
            WatermarkChange::Advanced(END_OF_TIME) => {
                if let Some(watermark) = fastest_watermark {
                    self.root.on_watermark(watermark, now_ms)?;
                }
                self.root.on_watermark(END_OF_TIME, now_ms)?;
            }
            WatermarkChange::Advanced(watermark) => self.root.on_watermark(watermark, now_ms)?,
            WatermarkChange::Idle(last_watermark) => {
                if let Some(watermark) = last_watermark {
                    self.root.on_watermark(watermark, now_ms)?;
                }
                return self.root.on_idle(self.idle_times.shortest_idle_ms(now_ms), now_ms);
            }
        }

        if let Some(watermark) = self.watermarks.take_settled_watermark() {
            self.root.on_sources_caught_up(watermark, now_ms)?;
        }
        Ok(())
    }

    fn handle_barrier(&mut self, channel: usize, barrier: CheckpointBarrier, now_ms: i64) -> TaskResult {
        self.checkpoints.completed = self.checkpoints.completed.max(barrier.completed);
        let request = CheckpointRequest { epoch: barrier.epoch, generation: barrier.generation };
        self.checkpoints.newest_barrier = self.checkpoints.newest_barrier.max(request);
        end_checkpoint_phase(barrier.epoch.0, Counter::StartDelay);
        let step = self.alignment.on_barrier(channel, barrier.epoch);
        self.snapshot_if_aligned(step, now_ms)
    }

    fn snapshot_if_aligned(&mut self, step: AlignmentStep, now_ms: i64) -> TaskResult {
        let AlignmentStep::Snapshot(epoch) = step else { return Ok(()) };
        end_checkpoint_phase(epoch.0, Counter::Alignment);

        // A newer barrier supersedes older ones, so the aligned barrier is the newest that has arrived.
        let generation = self.checkpoints.newest_barrier.generation;
        let barrier = CheckpointBarrier { epoch, completed: self.checkpoints.completed, generation };
        let mut snapshots = Vec::new();
        self.root.on_barrier(barrier, now_ms, &mut snapshots)?;

        end_checkpoint_phase(epoch.0, Counter::Snapshot);
        self.checkpoints.snapshotted = epoch;
        send_to_agent(&self.events, TaskToAgentEvent::Snapshot { epoch, nodes: snapshots })
    }

    fn tick_if_due(&mut self, now_ms: i64) -> TaskResult {
        if !self.tick_pace.start_tick_if_due(now_ms) {
            return Ok(());
        }
        let events = &self.events;
        self.root.visit_subtree(&mut |node| {
            node.on_clock(now_ms)?;
            self.tick_pace.is_urgent |= node.needs_exact_ticks();
            report_commit_progress(node, events)
        })
    }
}

/// The processing time at which each of a task's input channels became idle. None if it never was idle or the time does
/// not matter.
struct ChannelIdleTimes {
    idle_since_ms: Vec<Option<i64>>,
}

impl ChannelIdleTimes {
    /// The time since the most recent channel became idle.
    fn shortest_idle_ms(&self, now_ms: i64) -> Option<u64> {
        let latest_ms = self.idle_since_ms.iter().flatten().max()?;
        Some(now_ms.saturating_sub(*latest_ms).max(0) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::super::node::OperatorOrSink;
    use super::super::outputs::OperatorOutputs;
    use super::*;
    use crate::exchange::create_input_gate;
    use crate::metrics::OperatorMetrics;
    use crate::operator::{OperatorContext, StreamOperator};
    use crate::state::MemoryStore;
    use arrow_array::{ArrayRef, Int32Array, RecordBatch};
    use ef_proto::ids::{OperatorId, SubtaskId};
    use std::sync::{Arc, Mutex};

    /// An operator that records its watermarks. Operators get each watermark 1 ms lower than it is sent between tasks.
    struct WatermarkRecorder(Arc<Mutex<Vec<i64>>>);

    impl StreamOperator for WatermarkRecorder {
        fn on_batch(&mut self, _: usize, _: RecordBatch, _: &mut OperatorContext<'_>) -> crate::error::Result<()> {
            Ok(())
        }

        fn on_watermark(&mut self, watermark: i64, _: &mut OperatorContext<'_>) -> crate::error::Result<()> {
            self.0.lock().expect("no panic").push(watermark);
            Ok(())
        }
    }

    fn create_recorder(times: &Arc<Mutex<Vec<i64>>>) -> TaskNode {
        let subtask = SubtaskId { operator: OperatorId(1), index: 0 };
        let outputs =
            OperatorOutputs { operator: subtask.operator, edges: vec![], metrics: OperatorMetrics::new(), now_ms: 0 };
        let store = Box::new(MemoryStore::new(String::new(), 0..0));
        let body = OperatorOrSink::Operator(Box::new(WatermarkRecorder(times.clone())));
        TaskNode::new(subtask, "recorder".into(), body, store, outputs, 1 << 20)
    }

    /// Feeds frames to a task with two channels, and returns the watermarks that its operator received.
    fn heard(waits: bool, frames: &[(usize, StreamElement)]) -> Vec<i64> {
        let gate = create_input_gate::<TaskControlMessage>(2, 1 << 20);
        let senders = [gate.sender(0), gate.sender(1)];
        let times = Arc::new(Mutex::new(Vec::new()));
        let root = create_recorder(&times);
        let (events, mut task_events) = tokio::sync::mpsc::channel(16);
        let task = InputGateTask::new(
            root,
            gate,
            InputLayout { inputs: vec![0, 0], waits_for_first_frames: waits, ..Default::default() },
            events,
        );
        let running =
            std::thread::spawn(move || crate::task::run_on_thread(Box::new(task), &(Arc::new(|| 0_i64) as _)));
        for (channel, frame) in frames {
            senders[*channel].send(frame.clone()).expect("the task is there");
        }
        while !matches!(task_events.blocking_recv().expect("the task is there"), TaskToAgentEvent::Ended { .. }) {}
        senders[0].send_control(TaskControlMessage::Cancel);
        assert!(matches!(running.join().expect("no panic"), TaskExit::Cancelled));
        Arc::into_inner(times).expect("the task has gone").into_inner().expect("no panic")
    }

    #[test]
    fn rows_wait_in_the_task_for_a_table_that_they_could_block() {
        let root = create_recorder(&Arc::default());
        let metrics = root.outputs.metrics.clone();
        let layout = InputLayout {
            inputs: vec![0, 1],
            broadcast_input: Some(1),
            table_end: TableEnd::BoundedWithSharedSource,
            ..Default::default()
        };
        let (events, _task_events) = tokio::sync::mpsc::channel(16);
        let mut task = InputGateTask::new(root, create_input_gate(2, 1 << 20), layout, events);
        let column: ArrayRef = Arc::new(Int32Array::from(vec![1, 2, 3]));
        let rows = StreamElement::Data(RecordBatch::try_from_iter([("n", column)]).unwrap());

        for second in 0..60 {
            assert!(task.step(GateInput::Frame(0, rows.clone()), second * 1_000).is_ok());
        }
        assert!(task.step(GateInput::Frame(1, rows), 60_000).is_ok());
        assert_eq!(metrics.get(Counter::RowsIn), 3);

        assert!(task.step(GateInput::Frame(1, StreamElement::Watermark(END_OF_TIME)), 60_000).is_ok());
        assert_eq!(metrics.get(Counter::RowsIn), 61 * 3);
    }

    #[test]
    fn stopped_channel_holds_event_time_and_finished_channel_does_not() {
        let mark = StreamElement::Watermark;
        let stopped = [(0, mark(10)), (1, mark(7)), (0, StreamElement::End), (1, mark(50)), (1, StreamElement::End)];
        let times = heard(false, &stopped);
        assert!(times.last() == Some(&9) && times.is_sorted(), "{times:?}");
        let ended = [
            (0, mark(10)),
            (1, mark(7)),
            (0, mark(END_OF_TIME)),
            (0, StreamElement::End),
            (1, mark(50)),
            (1, mark(END_OF_TIME)),
            (1, StreamElement::End),
        ];
        assert_eq!(heard(false, &ended).last(), Some(&END_OF_TIME));
    }

    #[test]
    fn empty_channel_does_not_hold_back_a_task_that_waits_for_first_frames() {
        let mark = StreamElement::Watermark;
        let mut frames =
            vec![(0, mark(i64::MIN)), (0, mark(10)), (0, mark(20)), (1, mark(END_OF_TIME)), (1, StreamElement::End)];
        frames.extend([(0, mark(END_OF_TIME)), (0, StreamElement::End)]);
        for _ in 0..50 {
            assert_eq!(heard(true, &frames), [9, 19, END_OF_TIME]);
        }
    }
}
