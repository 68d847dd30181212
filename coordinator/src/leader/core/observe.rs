//! Diagnostics that the leader collects for users: subtask rates, sampled rows, and traces of checkpoints and changes.
//! A standalone binary for a device has no web UI and collects none of them.

use super::run::JobExecution;
use super::{LeaderCore, LeaderEvent, RequestId};
use crate::insight::job::is_diagnosed;
use crate::insight::rows::SampledRows;
use crate::insight::subtask_rates::RateTracker;
use crate::insight::traces::{JobTraces, RecordedTrace, TraceStep};
use crate::leader::mailbox::LeaderRequest;
use crate::meta::{JobState, MetaCommand};
use ef_proto::counters::Counter;
use ef_proto::features::CLUSTER;
use ef_proto::ids::{JobId, OperatorId};
use ef_proto::rpc::SubtaskLoad;
use std::collections::{BTreeMap, VecDeque};

/// Maximum number of timing traces kept for job changes (such as rescales) that are not committed yet. Further changes
/// get no trace.
const ASKED_MAX: usize = 64;

/// The diagnostics that the leader collects for one job: subtask rates, sampled rows and traces.
#[derive(Default)]
pub struct JobDiagnostics {
    pub paces: RateTracker,
    pub rows: BTreeMap<OperatorId, SampledRows>,
    pub traces: JobTraces,
    /// When each counter of lost rows last grew.
    pub lost_at_ms: BTreeMap<Counter, u64>,
}

/// The timing traces of job changes (such as rescales) that are not committed to the replicated log yet.
#[derive(Default)]
pub struct PendingChangeTraces {
    /// Requests that are being planned, each with its arrival time.
    planning: VecDeque<(RequestId, u64)>,
    planned: VecDeque<(JobId, RecordedTrace)>,
}

/// How a committed log entry updates the timing trace of a job change, such as a rescale.
pub enum TraceUpdate {
    Recorded,
    Passed(TraceStep),
    Ended(String),
}

impl TraceUpdate {
    pub fn of(command: &MetaCommand) -> Option<(JobId, TraceUpdate)> {
        let (job, change) = match command {
            MetaCommand::Submit(submitted) => (&submitted.job, TraceUpdate::Recorded),
            MetaCommand::Rescale { job, .. } => (job, TraceUpdate::Recorded),
            MetaCommand::Proceed { job, .. } => (job, TraceUpdate::Passed(TraceStep::Checkpoint)),
            MetaCommand::Deploy { job, .. } => (job, TraceUpdate::Passed(TraceStep::Place)),
            MetaCommand::State { job, state: JobState::Running, .. } => (job, TraceUpdate::Passed(TraceStep::Start)),
            MetaCommand::State { job, state: JobState::Finished, .. } => (job, TraceUpdate::Ended(String::new())),
            MetaCommand::State { job, state: JobState::Failed, reason, .. }
            | MetaCommand::GiveUp { job, reason, .. }
            | MetaCommand::Restart { job, cause: reason, back: true, .. } => (job, TraceUpdate::Ended(reason.clone())),
            MetaCommand::Cancel { job, .. } => (job, TraceUpdate::Ended("the job was cancelled".into())),
            _ => return None,
        };
        Some((job.clone(), change))
    }
}

impl JobExecution {
    #[inline]
    pub(super) fn trace(&mut self, note: impl FnOnce(&mut JobTraces)) {
        if CLUSTER {
            note(&mut self.observed.traces);
        }
    }

    /// Records diagnostics from a subtask's heartbeat and takes the sampled rows out of it. Must be called before the
    /// heartbeat's counters overwrite the previous ones.
    pub(super) fn observe(&mut self, load: &mut SubtaskLoad, jobs: usize, now: u64) {
        let JobDiagnostics { paces, rows, traces, lost_at_ms } = &mut self.observed;
        paces.hear(load, now);
        traces.hear(load.subtask, &load.counts);
        if load.counts[Counter::RowsIn] > 0 {
            traces.change_passed(TraceStep::FirstRow, now);
        }

        for (counter, sum) in load.counts.iter().filter(|(counter, _)| is_diagnosed(*counter)) {
            if self.loads.get(&load.subtask).is_none_or(|known| known.counts[counter] < sum) {
                lost_at_ms.insert(counter, now);
            }
        }

        if let Some(sample) = load.sample.as_mut().map(std::mem::take).filter(|sample| *sample != Default::default()) {
            rows.entry(load.subtask.operator).or_default().add(sample, jobs, load.deployment.job.is_preview());
        }
    }
}

impl JobDiagnostics {
    /// Resets a job's diagnostics for a new plan, whose tables may have different columns. Only the timing traces are kept.
    pub fn for_next_plan(self) -> JobDiagnostics {
        JobDiagnostics { traces: self.traces, ..JobDiagnostics::default() }
    }
}

fn push<T>(queue: &mut VecDeque<T>, item: T) {
    queue.drain(..queue.len().saturating_sub(ASKED_MAX - 1));
    queue.push_back(item);
}

impl LeaderCore {
    pub(super) fn observe_request(&mut self, event: &LeaderEvent, now: u64) {
        let (id, job, kind) = match event {
            LeaderEvent::Request {
                id,
                request: LeaderRequest::Submit(_) | LeaderRequest::Preview(_) | LeaderRequest::RescaleJob(_),
            } => {
                return push(&mut self.asked.planning, (*id, now));
            }
            LeaderEvent::Planned { id, dry_run: false, submitted, .. } => (id, &submitted.job, "submit"),
            LeaderEvent::Replanned { id, job, dry_run: false, response, .. } => {
                (id, job, if response.is_some() { "replace" } else { "rescale" })
            }
            _ => return,
        };

        if let Some((_, start_ms)) = self.asked.planning.iter().find(|(asked, _)| asked == id) {
            let steps = RecordedTrace::change(kind, self.caller.call.clone(), *start_ms, now);
            // Drop any leftover timing trace of an earlier change to this job that was planned but then rejected.
            self.asked.planned.retain(|(other, _)| other != job);
            push(&mut self.asked.planned, (job.clone(), steps));
        }
    }

    pub(super) fn observe_change(&mut self, job: &JobId, change: TraceUpdate, now: u64) {
        let Some(JobExecution { observed: JobDiagnostics { traces, .. }, .. }) = self.runs.get_mut(job) else { return };
        match change {
            TraceUpdate::Recorded => {
                let at = self.asked.planned.iter().position(|(asked, _)| asked == job);
                at.and_then(|at| self.asked.planned.remove(at))
                    .into_iter()
                    .for_each(|(_, steps)| traces.change(steps, now));
            }
            TraceUpdate::Passed(step) => traces.change_passed(step, now),
            TraceUpdate::Ended(error) => traces.change_ended(&error, now),
        }
    }
}
