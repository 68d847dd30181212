//! Times the steps of a job change (a submission, a rescale or new SQL) for the web UI, from the request's arrival to
//! the running job. A trace is kept here until the change is committed, and then moves to its job.

use super::effects::RequestId;
use super::events::LeaderEvent;
use crate::access::ApiCaller;
use crate::insight::traces::{JobTraces, RecordedTrace, TraceStep};
use crate::leader::mailbox::LeaderRequest;
use crate::meta::{JobState, MetaCommand};
use ef_proto::ids::JobId;
use std::collections::VecDeque;

/// Maximum number of traces of uncommitted changes. Beyond it, the oldest change loses its trace.
const PENDING_TRACES_MAX: usize = 64;

/// The timing traces of job changes that are not committed to the replicated log yet.
#[derive(Default)]
pub struct PendingChangeTraces {
    /// Requests that are being planned, each with its arrival time.
    planning: VecDeque<(RequestId, u64)>,
    planned: VecDeque<(JobId, RecordedTrace)>,
}

/// How a committed log entry updates the timing trace of a job change.
pub enum TraceUpdate {
    /// The change itself is committed.
    Committed,
    StepCompleted(TraceStep),
    /// The change has ended before its last step.
    Ended {
        error: Option<String>,
    },
}

impl TraceUpdate {
    pub fn from_command(command: &MetaCommand) -> Option<(JobId, TraceUpdate)> {
        let (job_id, update) = match command {
            MetaCommand::Submit(submitted) => (&submitted.job, TraceUpdate::Committed),
            MetaCommand::Rescale { job, .. } => (job, TraceUpdate::Committed),
            MetaCommand::Proceed { job, .. } => (job, TraceUpdate::StepCompleted(TraceStep::Checkpoint)),
            MetaCommand::Deploy { job, .. } => (job, TraceUpdate::StepCompleted(TraceStep::Place)),
            MetaCommand::State { job, state: JobState::Running, .. } => {
                (job, TraceUpdate::StepCompleted(TraceStep::Start))
            }
            MetaCommand::State { job, state: JobState::Finished, .. } => (job, TraceUpdate::Ended { error: None }),
            // The job has failed, the change was abandoned, or new SQL was rolled back.
            MetaCommand::State { job, state: JobState::Failed, reason, .. }
            | MetaCommand::GiveUp { job, reason, .. }
            | MetaCommand::Restart { job, cause: reason, back: true, .. } => {
                (job, TraceUpdate::Ended { error: Some(reason.clone()) })
            }
            MetaCommand::Cancel { job, .. } => {
                (job, TraceUpdate::Ended { error: Some("the job was cancelled".into()) })
            }
            _ => return None,
        };
        Some((job_id.clone(), update))
    }
}

impl PendingChangeTraces {
    /// Records when the request for a change arrives, and when it has been planned.
    pub fn record_event_time(&mut self, event: &LeaderEvent, caller: &ApiCaller, now: u64) {
        match event {
            LeaderEvent::Request {
                id,
                request: LeaderRequest::Submit(_) | LeaderRequest::Preview(_) | LeaderRequest::RescaleJob(_),
            } => push_evicting_oldest(&mut self.planning, (*id, now)),
            LeaderEvent::Planned { id, dry_run: false, submitted, .. } => {
                self.start_trace(*id, &submitted.job, "submit", caller, now)
            }
            LeaderEvent::Replanned { id, job, dry_run: false, response, .. } => {
                let has_new_sql = response.is_some();
                let kind = if has_new_sql { "replace" } else { "rescale" };
                self.start_trace(*id, job, kind, caller, now);
            }
            _ => {}
        }
    }

    fn start_trace(&mut self, request_id: RequestId, job_id: &JobId, kind: &'static str, caller: &ApiCaller, now: u64) {
        let Some((_, arrived_ms)) = self.planning.iter().find(|(id, _)| *id == request_id) else { return };
        let trace = RecordedTrace::for_planned_change(kind, caller.call.clone(), *arrived_ms, now);

        // Drop any leftover trace of an earlier change to this job that was planned but then rejected.
        self.planned.retain(|(id, _)| id != job_id);
        push_evicting_oldest(&mut self.planned, (job_id.clone(), trace));
    }

    pub fn update_job_traces(&mut self, job_id: &JobId, update: TraceUpdate, traces: &mut JobTraces, now: u64) {
        match update {
            TraceUpdate::Committed => {
                if let Some(index) = self.planned.iter().position(|(id, _)| id == job_id)
                    && let Some((_, trace)) = self.planned.remove(index)
                {
                    traces.add_change_trace(trace, now);
                }
            }
            TraceUpdate::StepCompleted(step) => traces.record_change_step(step, now),
            TraceUpdate::Ended { error } => traces.end_change_trace(&error.unwrap_or_default(), now),
        }
    }
}

fn push_evicting_oldest<T>(queue: &mut VecDeque<T>, item: T) {
    if queue.len() == PENDING_TRACES_MAX {
        queue.pop_front();
    }
    queue.push_back(item);
}
