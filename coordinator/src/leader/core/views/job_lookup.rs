//! Finds the job that a request names, and checks that the request is allowed in the job's state. An `action` is the
//! verb for error messages, as in "cannot rescale job `a`".
//!
//! A job's record (in `meta`) is replicated; its execution is the leader's in-memory state of it.

use super::ClusterView;
use crate::leader::core::job::JobExecution;
use crate::meta::{JobRecord, JobState, PlanBasis};
use ef_proto::connector::edit_distance;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::JobId;
use ef_proto::plan::{Plan, PlanOperator};
use std::sync::Arc;

/// Longer names get no suggestion, because comparing names takes quadratic time.
const COMPARED_BYTES_MAX: usize = 128;

impl<'a> ClusterView<'a> {
    /// Among jobs with the same name, prefers the newest active one, and otherwise the newest. A duplicate that was
    /// cancelled while the original kept running comes last, so that it is not resumed in place of the original.
    pub fn find_job(&self, id_or_name: &str) -> Result<&'a JobRecord, Error> {
        if let Some(job) = self.meta.jobs.get(&JobId(id_or_name.to_string()))
            && self.caller.sees(&job.name)
        {
            return Ok(job);
        }

        let namesakes = self.meta.jobs.values().filter(|job| job.name == id_or_name && self.caller.sees(&job.name));
        let uncancelled = namesakes.clone().filter(|job| job.state != JobState::Cancelled);
        let last_change_ms = uncancelled.map(|job| job.since_ms).max().unwrap_or(0);

        namesakes
            .max_by_key(|job| {
                let is_duplicate = job.state == JobState::Cancelled && job.since_ms < last_change_ms;
                (!job.state.has_ended(), !is_duplicate, job.submitted_at_ms, &job.id)
            })
            .ok_or_else(|| {
                let remedy = if CLUSTER { self.suggest_job(id_or_name) } else { String::new() };
                Error::new(ErrorCode::NotFound, format!("there is no job `{id_or_name}`{remedy}"))
            })
    }

    /// The end of the error for an unknown job. It also recognizes a file name, and kubectl's `job/NAME`.
    fn suggest_job(&self, given: &str) -> String {
        if let Ok(savepoint) = self.find_savepoint(given) {
            return format!(
                "; that is a savepoint of job `{}`, and `efctl submit FILE --from-savepoint {}` starts from it",
                savepoint.job, savepoint.id
            );
        }

        let wanted = given.trim_start_matches("job/").trim_end_matches(".sql").to_lowercase();
        let nearest = self
            .iter_visible_jobs()
            .filter(|job| !job.id.is_preview())
            .flat_map(|job| [&job.name, &job.id.0])
            .filter(|known| known.len().max(wanted.len()) <= COMPARED_BYTES_MAX)
            .filter_map(|known| Some((count_typos(&wanted, &known.to_lowercase())?, known)))
            .min();

        match nearest {
            Some((_, known)) => format!("; did you mean `{known}`?"),
            None => "; `efctl get jobs` lists the jobs".into(),
        }
    }

    pub fn find_active_job(&self, id_or_name: &str) -> Result<&'a JobRecord, Error> {
        let job = self.find_job(id_or_name)?;
        if job.state.has_ended() {
            let message = format!("job `{}` ({}) is {} already", job.name, job.id, job.state.name());
            return Err(Error::new(ErrorCode::Conflict, message));
        }
        Ok(job)
    }

    pub fn find_job_in_state(
        &self,
        id_or_name: &str,
        states: &[JobState],
        action: &str,
    ) -> Result<&'a JobRecord, Error> {
        let job = self.find_active_job(id_or_name)?;
        if states.contains(&job.state) {
            return Ok(job);
        }

        let accepted: Vec<&str> = states.iter().map(|state| state.name()).collect();
        let reason = if job.reason.is_empty() { String::new() } else { format!(" ({})", job.reason) };
        let message = format!(
            "cannot {action} job `{}`: it is {}{reason}; it must be {}",
            job.name,
            job.state.name(),
            accepted.join(" or ")
        );
        Err(Error::new(ErrorCode::Conflict, message))
    }

    /// The jobs that the caller may see, excluding preview jobs (trial runs of SQL) that have ended.
    pub(super) fn iter_visible_jobs(&self) -> impl Iterator<Item = &'a JobRecord> {
        self.meta
            .jobs
            .values()
            .filter(|job| self.caller.sees(&job.name) && !(job.id.is_preview() && job.state.has_ended()))
    }

    pub(super) fn find_execution_if_active(&self, job: &JobRecord) -> Option<&'a JobExecution> {
        if job.state.has_ended() { None } else { self.executions.get(&job.id) }
    }

    /// Returns a job's plan, even if the job ended under an earlier leader.
    pub fn load_plan(&self, job: &JobRecord) -> Result<Arc<Plan>, Error> {
        match self.executions.get(&job.id) {
            Some(execution) => Ok(execution.plan.clone()),
            None => Plan::decode(&job.plan).map(Arc::new),
        }
    }

    /// Rejects a checkpoint or savepoint request for a job that runs entirely at edge sites.
    pub fn check_job_has_local_operators(&self, job: &JobRecord, action: &str) -> Result<(), Error> {
        if self.executions.get(&job.id).is_some_and(JobExecution::runs_only_at_sites) {
            let message = format!("cannot {action} job `{}`: it has no operators here; sites run all of it", job.name);
            return Err(Error::new(ErrorCode::Conflict, message));
        }
        Ok(())
    }

    /// Rejects a rescale or SQL change while another is pending, because the failover regions to redeploy are found by
    /// comparing the new plan with the current one.
    pub fn check_no_plan_change_pending(&self, job: &JobRecord) -> Result<(), Error> {
        if job.id.is_preview() {
            let message = format!("job `{}` is a preview, which cannot be changed", job.id);
            return Err(Error::new(ErrorCode::Conflict, message));
        }

        let is_proposed = self.executions.get(&job.id).is_some_and(|execution| execution.change.is_proposed());
        let detail = match &job.pending {
            Some(pending) if pending.rescale.is_some() => format!(": {}", pending.message),
            _ if is_proposed => String::new(),
            _ => return Ok(()),
        };
        Err(Error::new(ErrorCode::Conflict, format!("job `{}` is being changed already{detail}", job.name)))
    }

    /// Rejects a change that was planned for `basis` if the job has been changed since, or is about to roll back. The
    /// plan would undo the other change.
    pub fn check_job_unchanged_since_planning(&self, job_id: &JobId, basis: &PlanBasis) -> Result<(), Error> {
        let job = self.find_active_job(&job_id.0)?;
        self.check_no_plan_change_pending(job)?;

        let is_redeploying = self.executions.get(&job.id).is_some_and(|execution| execution.change.is_redeploying());
        let has_previous_revision = job.before.is_some();
        let may_roll_back = is_redeploying && has_previous_revision;
        if PlanBasis::from_job(job) != *basis || may_roll_back {
            let message = format!("job `{}` was changed while this change was being planned; try again", job.name);
            return Err(Error::new(ErrorCode::Conflict, message));
        }
        Ok(())
    }
}

/// None if `given` is too different to be a misspelling of `known`.
fn count_typos(given: &str, known: &str) -> Option<usize> {
    // Swapping two letters takes two edits, which would otherwise be too many for a short name.
    let has_same_letters = given.len() == known.len() && given.chars().all(|letter| known.contains(letter));
    let edits_max = if has_same_letters { 2 } else { (given.len() / 3).clamp(1, 2) };
    Some(edit_distance(given, known)).filter(|edits| *edits <= edits_max)
}

/// At a site, rejects a change to a job that belongs to the parent coordinator.
pub fn check_job_not_owned_by_parent(job: &JobRecord, action: &str) -> Result<(), Error> {
    let Some(parent_job) = job.job_id_at_parent() else { return Ok(()) };
    let message = format!(
        "cannot {action} job `{}` here: it is a part of job `{parent_job}` of this site's parent coordinator; \
         {action} it there",
        job.name
    );
    Err(Error::new(ErrorCode::Conflict, message))
}

pub fn find_operator_by_id<'a>(plan: &'a Plan, id: &str) -> Result<&'a PlanOperator, Error> {
    plan.operators.iter().find(|operator| operator.id.to_string() == id).ok_or_else(|| {
        Error::new(ErrorCode::NotFound, format!("job `{}` has no operator with the id `{id}`", plan.name))
    })
}
