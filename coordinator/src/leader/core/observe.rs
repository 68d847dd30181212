//! Diagnostics that the leader collects for users: subtask rates, sampled rows, and traces of checkpoints and changes.
//! A standalone binary for a device has no web UI and collects none of them.

use super::run::Run;
use super::{Core, Event, RequestId};
use crate::insight::pace::Paces;
use crate::insight::rows::Rows;
use crate::insight::traces::{Step, Steps, Traces};
use crate::leader::mailbox::Request;
use crate::meta::{Command, JobState};
use ef_proto::counters::{Counter, CounterKind};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{JobId, OperatorId};
use ef_proto::rpc::SubtaskLoad;
use std::collections::{BTreeMap, VecDeque};

/// Maximum number of traced changes that are being planned or waiting for the log. Any further change gets no trace.
const ASKED_MAX: usize = 64;

#[derive(Default)]
pub struct Observed {
    pub paces: Paces,
    pub rows: BTreeMap<OperatorId, Rows>,
    pub traces: Traces,
    /// When each loss counter last grew.
    pub lost_at_ms: BTreeMap<Counter, u64>,
}

/// Traces of job changes that the log has not recorded yet.
#[derive(Default)]
pub struct Asked {
    /// Requests that are being planned, each with its arrival time.
    planning: VecDeque<(RequestId, u64)>,
    planned: VecDeque<(JobId, Steps)>,
}

/// How a decision updates the trace of a job change.
pub enum Change {
    Recorded,
    Passed(Step),
    Ended(String),
}

impl Change {
    pub fn of(command: &Command) -> Option<(JobId, Change)> {
        let (job, change) = match command {
            Command::Submit(submitted) => (&submitted.job, Change::Recorded),
            Command::Rescale { job, .. } => (job, Change::Recorded),
            Command::Proceed { job, .. } => (job, Change::Passed(Step::Checkpoint)),
            Command::Deploy { job, .. } => (job, Change::Passed(Step::Place)),
            Command::State { job, state: JobState::Running, .. } => (job, Change::Passed(Step::Start)),
            Command::State { job, state: JobState::Finished, .. } => (job, Change::Ended(String::new())),
            Command::State { job, state: JobState::Failed, reason, .. }
            | Command::GiveUp { job, reason, .. }
            | Command::Restart { job, cause: reason, back: true, .. } => (job, Change::Ended(reason.clone())),
            Command::Cancel { job, .. } => (job, Change::Ended("the job was cancelled".into())),
            _ => return None,
        };
        Some((job.clone(), change))
    }
}

impl Run {
    #[inline]
    pub(super) fn trace(&mut self, note: impl FnOnce(&mut Traces)) {
        if CLUSTER {
            note(&mut self.observed.traces);
        }
    }

    /// Records diagnostics from a subtask's heartbeat and moves the sampled rows out of it. Must be called before its
    /// counters replace the stored ones.
    pub(super) fn observe(&mut self, load: &mut SubtaskLoad, jobs: usize, now: u64) {
        let Observed { paces, rows, traces, lost_at_ms } = &mut self.observed;
        paces.hear(load, now);
        traces.hear(load.subtask, &load.counts);
        if load.counts[Counter::RowsIn] > 0 {
            traces.change_passed(Step::FirstRow, now);
        }
        for (counter, sum) in load.counts.iter().filter(|(counter, _)| counter.kind() == CounterKind::Loss) {
            if self.loads.get(&load.subtask).is_none_or(|known| known.counts[counter] < sum) {
                lost_at_ms.insert(counter, now);
            }
        }
        if let Some(sample) = load.sample.as_mut().map(std::mem::take).filter(|sample| *sample != Default::default()) {
            rows.entry(load.subtask.operator).or_default().add(sample, jobs, load.deployment.job.is_preview());
        }
    }
}

impl Observed {
    /// Keeps only the traces when a job gets a new plan, because its tables may then have different columns.
    pub fn for_next_plan(self) -> Observed {
        Observed { traces: self.traces, ..Observed::default() }
    }
}

fn push<T>(queue: &mut VecDeque<T>, item: T) {
    queue.drain(..queue.len().saturating_sub(ASKED_MAX - 1));
    queue.push_back(item);
}

impl Core {
    pub(super) fn observe_request(&mut self, event: &Event, now: u64) {
        let (id, job, kind) = match event {
            Event::Request { id, request: Request::Submit(_) | Request::Preview(_) | Request::RescaleJob(_) } => {
                return push(&mut self.asked.planning, (*id, now));
            }
            Event::Planned { id, dry_run: false, submitted, .. } => (id, &submitted.job, "submit"),
            Event::Replanned { id, job, dry_run: false, response, .. } => {
                (id, job, if response.is_some() { "replace" } else { "rescale" })
            }
            _ => return,
        };
        if let Some((_, start_ms)) = self.asked.planning.iter().find(|(asked, _)| asked == id) {
            let steps = Steps::change(kind, self.caller.call.clone(), *start_ms, now);
            // Drop the trace of an earlier change that was rejected after planning.
            self.asked.planned.retain(|(other, _)| other != job);
            push(&mut self.asked.planned, (job.clone(), steps));
        }
    }

    pub(super) fn observe_change(&mut self, job: &JobId, change: Change, now: u64) {
        let Some(Run { observed: Observed { traces, .. }, .. }) = self.runs.get_mut(job) else { return };
        match change {
            Change::Recorded => {
                let at = self.asked.planned.iter().position(|(asked, _)| asked == job);
                at.and_then(|at| self.asked.planned.remove(at))
                    .into_iter()
                    .for_each(|(_, steps)| traces.change(steps, now));
            }
            Change::Passed(step) => traces.change_passed(step, now),
            Change::Ended(error) => traces.change_ended(&error, now),
        }
    }
}
