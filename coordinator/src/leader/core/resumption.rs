//! Suspends jobs that cannot take a savepoint, resumes ended jobs, and checks that a new job leaves no saved state behind.

use super::{LeaderCore, RequestId};
use crate::apply::describe_choices;
use crate::leader::LeaderResponse;
use crate::meta::{JobEndpoints, JobRecord, JobState, MetaCommand, SitePartsMode, StopParameters, SubmittedJob, hex};
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::ids::JobId;
use ef_proto::job_config::find_recovery_path;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::SubmitRequest;
use std::collections::BTreeMap;

fn decode_models(models: &BTreeMap<String, String>) -> BTreeMap<String, Vec<u8>> {
    models.iter().map(|(path, model)| (path.clone(), hex::decode(model).unwrap_or_default())).collect()
}

impl LeaderCore {
    /// Ends a job at its last checkpoint. Unlike after a cancellation, workers and sites keep their data for a successor.
    pub(super) fn suspend_at_checkpoint(&mut self, id: RequestId, job: &JobId, response: LeaderResponse, now: u64) {
        let stopping = StopParameters { drain: false, savepoint: Some(String::new()), waits: false, alone: false };
        self.propose_and_reply(MetaCommand::Stop { job: job.clone(), at_ms: now, stopping, path: None }, id, response);
        self.end(job, JobState::Finished, "suspended at its last checkpoint".into(), now);
    }

    /// Completes a request that names the job to resume.
    pub(super) fn complete_resumption(&self, request: &mut SubmitRequest) -> Result<(), Error> {
        if !request.from_savepoint.is_empty() {
            return Err(Error::invalid("a submission cannot have both `resume` and `from_savepoint`"));
        }
        let job = self.job(&request.resume)?;
        self.check_own(job, "resume")?;

        if let Some(obstacle) = self.find_obstacle_to_resumption(job, request.sql.is_empty()) {
            return Err(Error::new(ErrorCode::Conflict, format!("cannot resume job `{}`: {obstacle}", job.id)));
        }
        if request.sql.is_empty() {
            request.name.clone_from(&job.name);
            request.sql.clone_from(&job.sql);
            request.vars.clone_from(&job.vars);
            request.models = decode_models(&job.models);
            request.parallelism = request.parallelism.or(job.parallelism);
        }

        // A job that has ended before taking over its predecessor's sites has done nothing, so that one is resumed.
        let held = job.part.as_ref().and_then(|part| self.meta.held(&part.job));
        let job = if job.completed == 0 { held.unwrap_or(job) } else { job };
        request.resume.clone_from(&job.id.0);
        request.from_savepoint = self.meta.locate_saved_state(job).unwrap_or_default();
        Ok(())
    }

    fn find_obstacle_to_resumption(&self, job: &JobRecord, is_unchanged: bool) -> Option<String> {
        let has_lost_sites = job.part.is_some() && job.parts != SitePartsMode::Held && job.completed > 0;
        if !job.state.has_ended() {
            Some(format!("it is {}", job.state.name()))
        } else if let Some(successor) = self.meta.find_successor(job) {
            Some(format!("job `{}` has continued it", successor.id))
        } else if job.id.is_preview() {
            Some("it is a preview".into())
        } else if is_unchanged && job.has_read_all_input() {
            Some("it has read all its input".into())
        } else if job.was_drained() || has_lost_sites {
            let cause = if job.was_drained() { "it was drained" } else { "its sites have deleted their state" };
            let location = self.meta.locate_saved_state(job)?;
            Some(format!("{cause}. To continue anyway, submit its file with --from-savepoint {location}"))
        } else {
            None
        }
    }

    /// If a job without state names a savepoint in its SQL, returns the request to plan it again from there.
    pub(super) fn follow_recovery_path(&self, submitted: &SubmittedJob, dry_run: bool) -> Option<SubmitRequest> {
        let is_continued = submitted.part.as_ref().is_some_and(|part| part.job != submitted.job);
        if submitted.restore.is_some() || submitted.job.is_preview() || is_continued {
            return None;
        }

        Some(SubmitRequest {
            from_savepoint: find_recovery_path(&Plan::decode(&submitted.plan).ok()?.config)?.into(),
            name: submitted.name.clone(),
            sql: submitted.sql.clone(),
            vars: submitted.vars.clone(),
            models: decode_models(&submitted.models),
            parallelism: submitted.parallelism,
            dry_run,
            ..SubmitRequest::default()
        })
    }

    /// Refuses a job of `efctl apply` that would write another job's rows again. For any other job that starts beside saved
    /// state, returns a notice.
    pub(super) fn check_unused_state(&self, submitted: &SubmittedJob) -> Result<Option<String>, Error> {
        let endpoints = JobEndpoints::from_plan(&submitted.plan);
        let Some(owned) = &submitted.owned else { return Ok(self.describe_unused_state(submitted, &endpoints)) };

        let mut protected = owned.protected.iter().filter_map(|job| self.meta.jobs.get(job));
        let Some(job) = protected.find(|job| self.caller.sees(&job.name) && endpoints.overlaps(job)) else {
            return Ok(None);
        };
        if job.state.has_ended() && submitted.restore.as_ref().is_some_and(|(from, _)| self.meta.is_state_of(job, from))
        {
            return Ok(None);
        }

        let remedy = if job.state.has_ended() {
            describe_choices(&self.meta, job)
        } else {
            "Rename and edit a job in two steps".into()
        };
        let state = self.meta.describe_saved_state(job);
        let message = format!("the job would leave {state} behind, which has the same input and output. {remedy}");
        Err(Error::new(ErrorCode::Conflict, message).or_kind(ErrorKind::StateLoss))
    }

    fn describe_unused_state(&self, submitted: &SubmittedJob, endpoints: &JobEndpoints) -> Option<String> {
        let is_continued = submitted.part.as_ref().is_some_and(|part| part.job != submitted.job);
        if submitted.restore.is_some() || submitted.job.is_preview() || is_continued {
            return None;
        }

        let mut ended = self.meta.list_user_jobs().into_iter().filter(|job| job.state.has_ended() && job.has_state());
        let job =
            ended.find(|job| self.caller.sees(&job.name) && (job.name == submitted.name || endpoints.overlaps(job)))?;
        self.find_obstacle_to_resumption(job, true).is_none().then(|| {
            let state = self.meta.describe_saved_state(job);
            format!(
                "the job starts from scratch, and does not use {state}; `efctl resume {}` would continue from it",
                job.id
            )
        })
    }
}
