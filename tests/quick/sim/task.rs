//! A simulated task: a tree of simulated operators fed by input channels. It uses the worker's real `BarrierAlignment` for
//! barriers and `WatermarkMerger` for watermarks, and mirrors the worker's loop around them.

use super::jobs::{END_OF_TIME, SimRow};
use super::nodes::{SimExchangeTarget, SimOperator, SimOperatorKind, SimOperatorOutput};
use super::state::SimStagedSnapshot;
use super::store::SimStateFileEntries;
use super::world::SimCluster;
use crate::note;
use ef_proto::checkpoint::StateFile;
use ef_proto::ids::{Epoch, SubtaskId};
use ef_proto::plan::{ExchangeStrategy, Plan, PlanEdge};
use ef_worker::barrier::{AlignmentStep, BarrierAlignment};
use ef_worker::time::{WatermarkChange, WatermarkMerger};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// An element of a simulated stream: rows, a watermark, a barrier or another control signal.
#[derive(Clone, Debug)]
pub enum SimFrame {
    Rows(Vec<SimRow>),
    Mark(i64),
    /// A checkpoint barrier: its epoch, the last checkpoint that the source knew to be complete, and the sequence
    /// number of the model versions that apply after it.
    Barrier(Epoch, Epoch, u32),
    End,
}

/// A control command that a simulated worker sends to one of its tasks.
#[derive(Clone, Debug)]
pub enum SimTaskCommand {
    Trigger(Epoch, u32),
    Complete(Epoch),
    Abort(Epoch),
    Stop { drain: bool },
    Uploaded { subtask: SubtaskId, sequence: u64, files: Vec<StateFile> },
}

/// The state of one simulated operator subtask at a barrier.
pub struct SimOperatorSnapshot {
    pub subtask: SubtaskId,
    pub blob: Vec<u8>,
    pub staged: Option<SimStagedSnapshot>,
}

/// An event that a simulated task reports to its worker.
pub enum SimTaskEvent {
    Snapshot { epoch: Epoch, nodes: Vec<SimOperatorSnapshot> },
    Committed { epoch: Epoch, subtask: SubtaskId },
    Ended(Vec<SubtaskId>),
    Failed(String),
}

/// A simulated task: a tree of chained operators with its input channels.
pub struct SimTask {
    pub root: SubtaskId,
    /// The task's operators, the root first. Empty until the state has been fetched.
    pub nodes: Vec<SimOperator>,
    channels: Vec<VecDeque<SimFrame>>,
    alignment: BarrierAlignment,
    merge: WatermarkMerger,
    pub controls: VecDeque<SimTaskCommand>,
    triggered: Epoch,
    snapshotted: Epoch,
    completed: Epoch,
    generation: u32,
    ended: bool,
    wakes_at: Option<u64>,
    next_batch_ms: u64,
    /// Whether the task was cancelled and has noticed it.
    noticed: bool,
}

/// The context of one step of a simulated task: the cluster, the task's worker, and a list for the events that it reports.
pub struct SimTaskContext<'a> {
    pub world: &'a mut SimCluster,
    pub worker: usize,
    pub agent: u64,
    pub said: Vec<SimTaskEvent>,
}

/// The result of one step of a simulated task; the error is the reason why the task failed.
type SimStepResult = Result<(), String>;

/// The input channels of a task: (position of the edge in the plan, index of the sender).
pub fn channels(plan: &Plan, to: SubtaskId) -> Vec<(usize, u32)> {
    let into = plan.edges.iter().enumerate().filter(|(_, edge)| edge.to == to.operator);
    let from = |(position, edge): (usize, &PlanEdge)| {
        let senders = plan.operator(edge.from).map_or(0, |op| op.parallelism);
        let range = match edge.exchange {
            ExchangeStrategy::Forward => to.index..to.index + 1,
            ExchangeStrategy::Gather if to.index > 0 => 0..0,
            ExchangeStrategy::Gather
            | ExchangeStrategy::Hash(_)
            | ExchangeStrategy::Rebalance
            | ExchangeStrategy::Broadcast => 0..senders,
        };
        range.map(move |sender| (position, sender)).collect::<Vec<_>>()
    };
    into.flat_map(from).collect()
}

impl SimTask {
    /// Creates a task with only its input gates, so that other workers can already send to it.
    pub fn gates(root: SubtaskId, plan: &Plan) -> SimTask {
        let count = channels(plan, root).len();
        SimTask {
            root,
            nodes: Vec::new(),
            channels: vec![VecDeque::new(); count],
            alignment: BarrierAlignment::new(count),
            merge: WatermarkMerger::new(count),
            controls: VecDeque::new(),
            triggered: Epoch(0),
            snapshotted: Epoch(0),
            completed: Epoch(0),
            generation: 0,
            ended: false,
            wakes_at: None,
            next_batch_ms: 0,
            noticed: false,
        }
    }

    pub fn take(&mut self, channel: usize, frame: SimFrame) {
        self.channels[channel].push_back(frame);
    }

    pub fn has_ended(&self) -> bool {
        self.ended
    }

    pub fn sinks(&self) -> impl Iterator<Item = SubtaskId> {
        self.nodes.iter().filter(|node| matches!(node.body, SimOperatorKind::Sink(_))).map(|node| node.subtask)
    }

    fn is_source(&self) -> bool {
        matches!(self.nodes.first().map(|node| &node.body), Some(SimOperatorKind::Source(_)))
    }

    fn has_frames(&self) -> bool {
        !self.ended && (0..self.channels.len()).any(|channel| self.is_readable(channel))
    }

    fn is_readable(&self, channel: usize) -> bool {
        !self.channels[channel].is_empty() && !self.alignment.is_blocked(channel)
    }

    fn step(&mut self, place: &mut SimTaskContext<'_>) -> SimStepResult {
        while let Some(control) = self.controls.pop_front() {
            self.control(control, place)?;
        }
        if self.ended {
            return self.answer(place);
        }
        if self.is_source() {
            return self.read(place);
        }
        for _ in 0..6 {
            let readable: Vec<usize> = (0..self.channels.len()).filter(|channel| self.is_readable(*channel)).collect();
            let Some(channel) = place.world.pick(&readable) else { break };
            let frame = self.channels[channel].pop_front().expect("it is readable");
            self.frame(channel, frame, place)?;
            if self.alignment.have_all_channels_ended() {
                return self.finish(place);
            }
        }
        Ok(())
    }

    fn control(&mut self, control: SimTaskCommand, place: &mut SimTaskContext<'_>) -> SimStepResult {
        match control {
            SimTaskCommand::Trigger(epoch, generation) => {
                self.triggered = epoch;
                if self.is_source() && !self.ended {
                    (self.snapshotted, self.generation) = (epoch, generation);
                    return self.barrier(epoch, place);
                }
                Ok(())
            }
            SimTaskCommand::Abort(epoch) => {
                self.alignment.on_abort(epoch);
                self.snapshotted = self.snapshotted.max(epoch);
                self.nodes.iter_mut().for_each(|node| node.abort(epoch));
                Ok(())
            }
            SimTaskCommand::Complete(epoch) => {
                if self.is_source() {
                    self.completed = epoch;
                }
                for node in &mut self.nodes {
                    if node.complete(epoch, place.world)? {
                        place.said.push(SimTaskEvent::Committed { epoch, subtask: node.subtask });
                    }
                }
                Ok(())
            }
            SimTaskCommand::Uploaded { subtask, sequence, files } => {
                let hasty = place.world.options.bugs.reuse_unconfirmed;
                let node = self.nodes.iter_mut().find(|node| node.subtask == subtask);
                node.into_iter().for_each(|node| node.uploaded(sequence, files.clone(), hasty));
                Ok(())
            }
            SimTaskCommand::Stop { drain } if self.is_source() && !self.ended => {
                if drain {
                    self.flow(0, SimFrame::Mark(END_OF_TIME), place, &mut Vec::new())?;
                }
                self.finish(place)
            }
            SimTaskCommand::Stop { .. } => Ok(()),
        }
    }

    /// Runs one step of a source task.
    fn read(&mut self, place: &mut SimTaskContext<'_>) -> SimStepResult {
        if place.world.now < self.next_batch_ms {
            return Ok(());
        }
        let pace = place.world.weather.pace_ms;
        self.next_batch_ms = place.world.now + place.world.between(pace / 2, pace * 3 / 2);
        let Some(SimOperatorKind::Source(source)) = self.nodes.first_mut().map(|node| &mut node.body) else {
            return Ok(());
        };
        let (rows, mark) = source.poll(place.world);
        if !rows.is_empty() {
            self.flow(0, SimFrame::Rows(rows), place, &mut Vec::new())?;
        }
        if let Some(mark) = mark {
            self.flow(0, SimFrame::Mark(mark), place, &mut Vec::new())?;
        }
        if mark == Some(END_OF_TIME) { self.finish(place) } else { Ok(()) }
    }

    fn frame(&mut self, channel: usize, frame: SimFrame, place: &mut SimTaskContext<'_>) -> SimStepResult {
        let change = match frame {
            SimFrame::Rows(rows) => return self.flow(0, SimFrame::Rows(rows), place, &mut Vec::new()),
            SimFrame::Mark(mark) => self.merge.advance_channel(channel, mark),
            SimFrame::Barrier(epoch, completed, generation) => {
                self.generation = self.generation.max(generation);
                self.completed = self.completed.max(completed);
                let step = self.alignment.on_barrier(channel, epoch);
                return self.aligned(step, place);
            }
            SimFrame::End => {
                let step = self.alignment.on_channel_end(channel);
                self.aligned(step, place)?;
                // An input channel that ended with a stop-with-savepoint must keep holding back the watermark, because
                // a later job continues its rows.
                if !place.world.options.bugs.stopped_channels_close || self.alignment.have_all_channels_ended() {
                    return Ok(());
                }
                self.merge.close_channel(channel)
            }
        };
        match change {
            WatermarkChange::Advanced(mark) => self.flow(0, SimFrame::Mark(mark), place, &mut Vec::new()),
            WatermarkChange::None | WatermarkChange::Idle(_) => Ok(()),
        }
    }

    fn aligned(&mut self, step: AlignmentStep, place: &mut SimTaskContext<'_>) -> SimStepResult {
        let AlignmentStep::Snapshot(epoch) = step else { return Ok(()) };
        self.snapshotted = epoch;
        self.barrier(epoch, place)
    }

    fn barrier(&mut self, epoch: Epoch, place: &mut SimTaskContext<'_>) -> SimStepResult {
        let mut nodes = Vec::new();
        self.flow(0, SimFrame::Barrier(epoch, self.completed, self.generation), place, &mut nodes)?;
        place.said.push(SimTaskEvent::Snapshot { epoch, nodes });
        Ok(())
    }

    /// Handles the end of all of a task's input. From now on it takes a snapshot as soon as a checkpoint is triggered.
    fn finish(&mut self, place: &mut SimTaskContext<'_>) -> SimStepResult {
        self.flow(0, SimFrame::End, place, &mut Vec::new())?;
        self.ended = true;
        place.said.push(SimTaskEvent::Ended(self.nodes.iter().map(|node| node.subtask).collect()));
        self.answer(place)
    }

    fn answer(&mut self, place: &mut SimTaskContext<'_>) -> SimStepResult {
        if self.triggered <= self.snapshotted {
            return Ok(());
        }
        let epoch = self.triggered;
        self.snapshotted = epoch;
        let mut nodes = Vec::new();
        for node in &mut self.nodes {
            nodes.push(node.snapshot(epoch, place.world)?);
        }
        place.said.push(SimTaskEvent::Snapshot { epoch, nodes });
        Ok(())
    }

    /// Passes a stream element through an operator, and that operator's output to its downstream operators.
    fn flow(
        &mut self,
        at: usize,
        frame: SimFrame,
        place: &mut SimTaskContext<'_>,
        snapshots: &mut Vec<SimOperatorSnapshot>,
    ) -> SimStepResult {
        let (frames, snapshot) = self.nodes[at].process(frame, place.world)?;
        snapshots.extend(snapshot);
        for frame in frames {
            for out in 0..self.nodes[at].outs.len() {
                if let SimOperatorOutput::Node(below) = self.nodes[at].outs[out] {
                    self.flow(below, frame.clone(), place, snapshots)?;
                } else if let SimOperatorOutput::Exchange(exchange) = &mut self.nodes[at].outs[out] {
                    for (target, part) in exchange.route(&frame) {
                        deliver(target, part, place);
                    }
                }
            }
        }
        Ok(())
    }
}

fn deliver(target: SimExchangeTarget, frame: SimFrame, place: &mut SimTaskContext<'_>) {
    match target {
        SimExchangeTarget::Wire(wire) => place.world.send_frame(wire, frame),
        SimExchangeTarget::Local { task, channel } => {
            let agents = &mut place.world.workers[place.worker].agents;
            let found = agents.get_mut(&place.agent).and_then(|agent| agent.tasks[task].as_mut());
            if let Some(found) = found {
                found.take(channel, frame);
                place.world.wake_task(place.worker, place.agent, task);
            }
        }
    }
}

impl SimCluster {
    pub fn wake_task(&mut self, worker: usize, agent: u64, task: usize) {
        let slow = self.workers[worker].slowness;
        let after = self.between(0, 6) * slow;
        self.wake_task_at(worker, agent, task, self.now + after);
    }

    fn wake_task_at(&mut self, worker: usize, agent: u64, task: usize, at_ms: u64) {
        let found = self.workers[worker].agents.get_mut(&agent).and_then(|agent| agent.tasks[task].as_mut());
        let Some(found) = found.filter(|task| task.wakes_at.is_none_or(|known| at_ms < known)) else { return };
        found.wakes_at = Some(at_ms);
        self.send_to_agent(worker, agent, at_ms - self.now, super::agent::SimAgentEvent::Task(task));
    }

    pub fn step_task(&mut self, worker: usize, agent: u64, position: usize) {
        let Some(found) = self.workers[worker].agents.get_mut(&agent) else { return };
        let leaving = found.is_leaving();
        let Some(mut task) = found.tasks[position].take() else { return };
        // A cancelled task runs one more step, in which it notices the cancellation.
        let gone = leaving && std::mem::replace(&mut task.noticed, true);
        let busy = !task.nodes.is_empty() && !gone;
        if task.wakes_at.is_some_and(|at| at <= self.now) {
            task.wakes_at = None;
        }
        let mut said = Vec::new();
        if busy {
            let mut place = SimTaskContext { world: self, worker, agent, said: Vec::new() };
            let ran = task.step(&mut place);
            said = place.said;
            said.extend(ran.err().map(SimTaskEvent::Failed));
        }
        let (again, source_at) = (task.has_frames(), task.next_batch_ms);
        let reads = task.is_source() && !task.ended;
        if let Some(found) = self.workers[worker].agents.get_mut(&agent) {
            found.tasks[position] = Some(task);
        }
        for event in said {
            if let SimTaskEvent::Failed(why) = &event {
                note!(self, "w{worker}: a task fails: {why}");
            }
            self.on_task_event(worker, agent, position, event);
        }
        if busy && again {
            self.wake_task(worker, agent, position);
        }
        if busy && reads {
            self.wake_task_at(worker, agent, position, source_at.max(self.now + 1));
        }
    }

    /// Builds a task's operators from the fetched state.
    pub fn build_task(&mut self, worker: usize, agent: u64, position: usize) -> SimStepResult {
        let found = self.workers[worker].agents.get_mut(&agent).ok_or("the agent has gone")?;
        let mut task = found.tasks[position].take().expect("not in a step");
        let read: BTreeMap<String, Arc<SimStateFileEntries>> = found.read.clone();
        let built = self.build_nodes(worker, agent, &mut task, &read);
        if let Some(found) = self.workers[worker].agents.get_mut(&agent) {
            found.tasks[position] = Some(task);
        }
        built
    }
}
