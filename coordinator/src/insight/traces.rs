//! Traces of a job's checkpoints and changes: their steps with start and end times.

use ef_proto::counters::{Counter, CounterValues};
use ef_proto::ids::{Epoch, JobId, OperatorId, SubtaskId};
use ef_proto::keys::hash_bytes;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::{Span, Trace};
use std::collections::VecDeque;

const CHECKPOINTS_MAX: usize = 30;
const CHANGES_MAX: usize = 10;

/// The phases of a checkpoint within a task, in order.
const PARTS: [(Counter, &str); 4] = [
    (Counter::StartDelay, "barrier"),
    (Counter::Alignment, "align"),
    (Counter::Snapshot, "snapshot"),
    (Counter::Upload, "upload"),
];

/// A step in the timing trace of a checkpoint or of a job change such as a rescale. Each step starts when the previous one ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TraceStep {
    /// The first of a checkpoint's four steps, `Tasks` to `Commit`. They end, in turn, when all tasks have
    /// acknowledged, the manifest is stored, the replicated log has recorded it, and the sinks have committed.
    Tasks,
    Manifest,
    Record,
    Commit,
    /// The first of the steps of a job change such as a rescale, `Plan` to `Start`. They end, in turn, when the SQL is
    /// planned, the replicated log has recorded the change, its checkpoint is complete, the tasks are placed, and all
    /// tasks are running.
    Plan,
    Decide,
    Checkpoint,
    Place,
    Start,
    FirstRow,
}

impl TraceStep {
    fn name(self) -> &'static str {
        match self {
            TraceStep::Tasks => "tasks",
            TraceStep::Manifest => "manifest",
            TraceStep::Record | TraceStep::Decide => "record",
            TraceStep::Commit => "commit",
            TraceStep::Plan => "plan",
            TraceStep::Checkpoint => "checkpoint",
            TraceStep::Place => "place",
            TraceStep::Start => "start",
            TraceStep::FirstRow => "first row",
        }
    }
}

/// A trace of one checkpoint or job change (such as a rescale): its steps with their start and end times.
#[derive(Debug, Default)]
pub struct RecordedTrace {
    kind: &'static str,
    epoch: u64,
    request: String,
    start_ms: u64,
    /// The end time, or 0 while the trace is in progress.
    end_ms: u64,
    error: String,
    ended: Vec<(TraceStep, u64)>,
    /// The slowest subtask of each task, with the duration in ms of each checkpoint phase ([`PARTS`]).
    tasks: Vec<(SubtaskId, [u32; 4])>,
}

impl RecordedTrace {
    /// Starts the timing trace of a job change, such as a rescale, that has just been planned.
    pub fn for_planned_change(kind: &'static str, request: String, start_ms: u64, planned_ms: u64) -> RecordedTrace {
        RecordedTrace {
            kind,
            request,
            start_ms,
            ended: vec![(TraceStep::Plan, planned_ms)],
            ..RecordedTrace::default()
        }
    }

    fn last(&self) -> Option<TraceStep> {
        self.ended.last().map(|(step, _)| *step)
    }

    fn pass(&mut self, step: TraceStep, now_ms: u64) {
        if self.last() < Some(step) && self.error.is_empty() {
            self.ended.push((step, now_ms));
            if matches!(step, TraceStep::Record | TraceStep::FirstRow) {
                self.end_ms = now_ms;
            }
        }
    }

    fn show(&self, job: &JobId, job_name: &str, plan: &Plan) -> Trace {
        let mut spans = Vec::new();
        let mut start_ms = self.start_ms;
        for (step, end_ms) in &self.ended {
            spans.push(Span { name: step.name().into(), start_ms, end_ms: *end_ms, ..Span::default() });
            start_ms = *end_ms;
        }

        for op in &plan.operators {
            let Some((subtask, parts)) = self.tasks.iter().find(|(task, _)| task.operator == op.id) else { continue };
            let mut start_ms = self.start_ms;
            for ((_, name), ms) in PARTS.iter().zip(parts) {
                let name = name.to_string();
                let end_ms = start_ms + u64::from(*ms);
                let operator = op.id.to_string();
                let operator_name = op.name.clone();
                spans.push(Span { name, start_ms, end_ms, operator, operator_name, subtask: subtask.index });
                start_ms = end_ms;
            }
        }

        let RecordedTrace { kind, epoch, start_ms, end_ms, .. } = *self;
        let half = |salt: u8| hash_bytes(format!("{salt} {job} {kind} {epoch} {start_ms}").as_bytes());
        Trace {
            id: format!("{:016x}{:016x}", half(0), half(1)),
            kind: kind.into(),
            job: job.0.clone(),
            job_name: job_name.into(),
            epoch,
            request: self.request.clone(),
            start_ms,
            end_ms,
            error: self.error.clone(),
            spans,
        }
    }
}

/// The timing traces of one job's recent checkpoints and changes, such as rescales.
#[derive(Debug, Default)]
pub struct JobTraces {
    checkpoints: VecDeque<RecordedTrace>,
    changes: VecDeque<RecordedTrace>,
}

impl JobTraces {
    pub fn start_checkpoint_trace(&mut self, epoch: Epoch, now_ms: u64) {
        self.checkpoints.drain(..self.checkpoints.len().saturating_sub(CHECKPOINTS_MAX - 1));
        self.checkpoints.push_back(RecordedTrace {
            kind: "checkpoint",
            epoch: epoch.0,
            start_ms: now_ms,
            ..RecordedTrace::default()
        });
    }

    fn checkpoint(&mut self, epoch: u64) -> Option<&mut RecordedTrace> {
        self.checkpoints.iter_mut().rfind(|steps| steps.epoch == epoch)
    }

    pub fn record_checkpoint_step(&mut self, epoch: Epoch, step: TraceStep, now_ms: u64) {
        self.checkpoint(epoch.0).into_iter().for_each(|steps| steps.pass(step, now_ms));
    }

    pub fn fail_checkpoint_trace(&mut self, epoch: Epoch, error: &str, now_ms: u64) {
        self.checkpoint(epoch.0).into_iter().for_each(|steps| (steps.end_ms, steps.error) = (now_ms, error.into()));
    }

    /// Reads the phase durations of the latest checkpoint from the counters of a task's head operator.
    pub fn record_phase_durations(&mut self, subtask: SubtaskId, counts: &CounterValues) {
        let epoch = counts[Counter::Epoch];
        let Some(steps) = (epoch > 0).then(|| self.checkpoint(epoch)).flatten() else { return };
        let parts = PARTS.map(|(part, _)| counts[part].min(u64::from(u32::MAX / 4)) as u32);
        let is_task = |operator: OperatorId| operator == subtask.operator;
        match steps.tasks.iter_mut().find(|(task, _)| is_task(task.operator)) {
            Some(known) if known.1.iter().sum::<u32>() < parts.iter().sum() => *known = (subtask, parts),
            Some(_) => {}
            None => steps.tasks.push((subtask, parts)),
        }
    }

    /// Adds the timing trace of a job change, such as a rescale, that the replicated log has just committed.
    pub fn add_change_trace(&mut self, mut steps: RecordedTrace, now_ms: u64) {
        self.end_change_trace("", now_ms);
        steps.pass(TraceStep::Decide, now_ms);
        self.changes.drain(..self.changes.len().saturating_sub(CHANGES_MAX - 1));
        self.changes.push_back(steps);
    }

    pub fn record_change_step(&mut self, step: TraceStep, now_ms: u64) {
        let Some(steps) = self.changes.back_mut().filter(|steps| steps.end_ms == 0) else { return };
        // Record a trace step only if the preceding step was the last one recorded. Otherwise a restart of the job's
        // old tasks, which are still running, could be mistaken for progress of the change.
        let before = match step {
            TraceStep::Place if steps.kind == "submit" => TraceStep::Decide,
            TraceStep::Place => TraceStep::Checkpoint,
            TraceStep::Start => TraceStep::Place,
            TraceStep::FirstRow => TraceStep::Start,
            _ => TraceStep::Decide,
        };

        if steps.last() == Some(before) {
            steps.pass(step, now_ms);
        }
    }

    /// Ends the timing trace of the job change (such as a rescale) in progress, if there is one. `error` is empty on success.
    pub fn end_change_trace(&mut self, error: &str, now_ms: u64) {
        if let Some(steps) = self.changes.back_mut().filter(|steps| steps.end_ms == 0) {
            (steps.end_ms, steps.error) = (now_ms, error.into());
        }
    }

    /// Returns the timing traces of the job's changes (such as rescales), then of its checkpoints, each oldest first.
    /// `wanted` filters by end time, which is 0 for a trace in progress.
    pub fn export_traces(&self, job: &JobId, job_name: &str, plan: &Plan, wanted: impl Fn(u64) -> bool) -> Vec<Trace> {
        let all = self.changes.iter().chain(&self.checkpoints).filter(|steps| wanted(steps.end_ms));
        all.map(|steps| steps.show(job, job_name, plan)).collect()
    }
}
