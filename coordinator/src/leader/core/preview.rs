//! A preview is a job that shows the first result rows of SQL before it is submitted. Its id marks it as a preview, so
//! that any leader ends it. `background/preview.rs` removes the side effects from its plan.

use super::{LeaderCore, RequestId};
use crate::meta::JobState;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::JobId;
use ef_proto::plan::OperatorKind;
use ef_proto::rpc::RowSample;
use ef_proto::wire::generated::control::SubmitRequest;

/// Time limit of a preview (a trial run of SQL that shows its first rows), long enough for a one-minute window.
const PREVIEW_MS: u64 = 150_000;

const PREVIEWS_MAX: usize = 8;

impl LeaderCore {
    pub(super) fn preview(&mut self, id: RequestId, request: SubmitRequest) -> Result<(), Error> {
        let running = self.meta.jobs.values().filter(|job| job.id.is_preview() && !job.state.has_ended());
        if running.count() >= PREVIEWS_MAX {
            let message = format!(
                "too many SQL previews: {PREVIEWS_MAX} previews run already; each ends within {} s",
                PREVIEW_MS / 1000
            );
            return Err(Error::new(ErrorCode::Unavailable, message));
        }
        let SubmitRequest { sql, name, vars, models, .. } = request;
        let request = SubmitRequest { sql, name, vars, models, parallelism: Some(1), ..SubmitRequest::default() };
        let job = JobId(format!("{}{}{}", JobId::PREVIEW, self.new_id(), self.new_id()));
        self.plan_submission(id, request, job, None)
    }

    /// Ends a preview job (a trial run of SQL) when each of its sinks has enough rows to show, or its time limit is reached.
    pub(super) fn end_preview(&mut self, id: &JobId, now: u64) {
        let (Some(run), Some(job)) = (self.runs.get(id).filter(|run| !run.is_over()), self.meta.jobs.get(id)) else {
            return;
        };

        let mut sinks = run.plan.operators.iter().filter(|op| matches!(op.kind, OperatorKind::Sink(_)));
        let has_rows =
            |rows: &crate::insight::rows::SampledRows| rows.skipped > 0 || rows.rows.len() >= RowSample::ROWS as usize;
        let reason = match sinks.all(|op| run.observed.rows.get(&op.id).is_some_and(has_rows)) {
            true => "the first rows have arrived".to_string(),
            false if now >= job.submitted_at_ms + PREVIEW_MS => {
                format!("time limit reached: a preview ends after {} s", PREVIEW_MS / 1000)
            }
            false => return,
        };
        self.end(id, JobState::Cancelled, reason, now);
    }
}
