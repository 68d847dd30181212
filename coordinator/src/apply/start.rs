//! How `efctl apply` starts a specification that has no active job: saved state is never left behind without consent.
//!
//! A job continues the newest ended job with its name, or with its SQL, as after a rename. Where continuing may be wrong, it is
//! refused. The consent, `ignoreStateOf`, names one job, so it cannot discard later state if it stays in a file.

use super::{ApplyContext, ApplyStep, describe_state, is_autoscaled, is_same, rollback_of};
use crate::meta::{ClusterMetadata, JobOwnership, JobRecord, JobState, OwnedSubmission, SavepointState, SitePartsMode};
use ef_proto::wire::generated::control::JobSpec;

/// Explains how to start without the state of a job.
pub fn describe_opt_out(job: impl std::fmt::Display) -> String {
    format!("To start without that state, set `ignoreStateOf: {job}` or give --ignore-state-of {job}")
}

/// Explains how to start with the saved state of a job, and how without it.
pub fn describe_choices(meta: &ClusterMetadata, job: &JobRecord) -> String {
    let Some(location) = meta.locate_saved_state(job) else { return describe_opt_out(&job.id) };
    format!("To continue from it, set `fromSavepoint: \"{location}\"`. {}", describe_opt_out(&job.id))
}

/// A specification without an active job.
pub(super) struct JobStart<'a> {
    pub context: &'a ApplyContext<'a>,
    pub spec: &'a JobSpec,
    pub ownership: JobOwnership,
    /// The ended job of this name that has an owner.
    pub owned: Option<&'a JobRecord>,
}

impl<'a> JobStart<'a> {
    pub fn decide_start_step(&self) -> ApplyStep {
        let meta = self.context.meta;
        let predecessor = self.find_predecessor();
        let savepoint = predecessor.and_then(|job| meta.find_stop_savepoint(job));
        if let Some(savepoint) = savepoint.filter(|savepoint| savepoint.state == SavepointState::InProgress) {
            return ApplyStep::Wait(format!("savepoint {} is being written", savepoint.id));
        }

        if self.spec.suspended {
            return ApplyStep::Done(match (savepoint, predecessor.or(self.owned)) {
                (Some(savepoint), _) => format!("suspended with savepoint {}", savepoint.id),
                (None, Some(job)) => describe_state(job),
                (None, None) => "suspended before its first run".into(),
            });
        }
        if let Some(step) = self.keep_ended(predecessor).or_else(|| self.check_twin()) {
            return step;
        }

        match predecessor {
            Some(job) if self.ignores(job) => self.submit(None),
            Some(job) => self.continue_from(job),
            None => self.check_forgotten_job().unwrap_or_else(|| self.submit(None)),
        }
    }

    fn ignores(&self, job: &JobRecord) -> bool {
        self.spec.ignore_state_of.contains(&job.id.0)
    }

    /// Whether this very specification has started or adopted the job.
    fn manages(&self, job: &JobRecord) -> bool {
        job.ownership.as_ref().is_some_and(|ownership| ownership.uid == self.spec.uid)
    }

    /// Whether a job of another name writes the same rows as the specification.
    fn is_twin(&self, job: &JobRecord) -> bool {
        job.name != self.spec.name && is_same(job, self.spec) && job.has_output()
    }

    fn find_predecessor(&self) -> Option<&'a JobRecord> {
        let meta = self.context.meta;
        let mut ended = meta.list_user_jobs().into_iter().filter(|job| job.state.has_ended() && job.has_state());
        match self.owned {
            Some(_) => ended.find(|job| job.name == self.spec.name),
            None => ended
                .find(|job| (job.name == self.spec.name || self.is_twin(job)) && meta.find_successor(job).is_none()),
        }
    }

    /// A job that was not suspended stays ended until its specification changes.
    fn keep_ended(&self, predecessor: Option<&JobRecord>) -> Option<ApplyStep> {
        let job = self.owned.filter(|job| self.manages(job) && !self.ignores(job))?;
        let is_changed = !is_same(job, self.spec) && rollback_of(job, self.spec).is_none();
        let was_suspended = job.state == JobState::Finished && job.stopping.is_some() && !job.was_drained();
        if is_changed || was_suspended || predecessor.is_some_and(|newest| newest.submitted_at_ms > job.submitted_at_ms)
        {
            return None;
        }

        Some(match job.state {
            JobState::Failed => {
                ApplyStep::Refuse(format!("{}. Change its SQL, or run `efctl resume {}`", describe_state(job), job.id))
            }
            _ => ApplyStep::Done(describe_state(job)),
        })
    }

    /// Holds a renamed job back while it is still running, or specified, under its old name.
    fn check_twin(&self) -> Option<ApplyStep> {
        if self.owned.is_some() {
            return None;
        }
        let jobs = self.context.meta.list_user_jobs();
        let mut present = jobs.into_iter().filter(|job| !job.state.has_ended() || job.ownership.is_some());
        let twin = present.find(|job| self.is_twin(job) && !self.ignores(job))?;

        Some(if self.context.pruned.contains(&twin.name) {
            ApplyStep::Wait(format!("it resumes from the state of job `{}`, once that is pruned", twin.id))
        } else {
            ApplyStep::Refuse(format!(
                "job `{}` has the same SQL, so each row would be written twice. If this job is its new name, remove that job, \
                 as --prune does: this one then continues it. {}",
                twin.id,
                describe_opt_out(&twin.id)
            ))
        })
    }

    fn continue_from(&self, job: &JobRecord) -> ApplyStep {
        let meta = self.context.meta;
        let is_unchanged = is_same(job, self.spec);
        let has_ended_input = job.has_read_all_input() || job.was_drained();
        if self.names_newer_savepoint(job) || job.has_read_all_input() && !is_unchanged {
            return self.submit(None);
        }
        if has_ended_input && is_unchanged && job.name == self.spec.name {
            return ApplyStep::Own { job: job.id.clone(), ownership: Some(self.ownership.clone()) };
        }

        let obstacle = if job.was_drained() {
            "that job was drained, so its windows have fired"
        } else if job.part.is_some() && job.parts != SitePartsMode::Held && job.completed > 0 {
            "its sites have deleted their state, and would read their tables from the beginning"
        } else if !self.manages(job) && self.find_unused_savepoint().is_some() {
            "`fromSavepoint` names other state"
        } else {
            return self.submit(Some(job));
        };
        ApplyStep::Refuse(format!(
            "there is {}, but {obstacle}. {}",
            meta.describe_saved_state(job),
            describe_choices(meta, job)
        ))
    }

    /// The path of `fromSavepoint`, unless a job has started from it. It usually stays in a file after the first run.
    fn find_unused_savepoint(&self) -> Option<&'a str> {
        let meta = self.context.meta;
        let named = &self.spec.from_savepoint;
        let path = meta.savepoints.get(named).map_or(named, |savepoint| &savepoint.path);
        let is_used = meta.jobs.values().any(|job| job.restored_from == *path);
        (path.contains('/') && !is_used).then_some(path.as_str())
    }

    /// Whether the user has chosen a savepoint since `job` started, for a job that would not resume by itself.
    fn names_newer_savepoint(&self, job: &JobRecord) -> bool {
        let Some(path) = self.find_unused_savepoint() else { return false };
        let meta = self.context.meta;
        if self.manages(job) {
            return meta.locate_saved_state(job).as_ref() == Some(&self.spec.from_savepoint);
        }
        meta.is_state_of(job, path)
    }

    /// The cluster forgets old jobs, but not their savepoints. It cannot tell whether such a job ran on after its savepoint.
    fn check_forgotten_job(&self) -> Option<ApplyStep> {
        let meta = self.context.meta;
        if meta.jobs.values().any(|job| job.name == self.spec.name) {
            return None;
        }
        let named = meta
            .savepoints
            .values()
            .filter(|it| it.job_name == self.spec.name && it.state == SavepointState::Completed);
        let savepoint =
            named.max_by_key(|it| it.created_at_ms).filter(|it| !self.spec.ignore_state_of.contains(&it.job.0))?;

        // `fromSavepoint` may still name the state that the forgotten job started from.
        let chosen = self.spec.from_savepoint.trim_end_matches('/');
        let mut own_savepoints = meta.savepoints.values().filter(|it| it.job == savepoint.job);
        if own_savepoints.any(|it| it.id == chosen || it.path == chosen) {
            return None;
        }

        Some(ApplyStep::Refuse(format!(
            "there is savepoint {0} of the earlier job `{1}`. To continue from it, set `fromSavepoint: \"{0}\"`. {2}",
            savepoint.id,
            savepoint.job,
            describe_opt_out(&savepoint.job)
        )))
    }

    /// Submits the job with the state of `resumed`, or else as specified.
    fn submit(&self, resumed: Option<&JobRecord>) -> ApplyStep {
        // A refusal names the savepoint to continue from, which must not fail afterwards.
        let protected = self.list_protected(resumed);
        let mut savepoints = protected.iter().filter_map(|job| self.context.meta.find_stop_savepoint(job));
        if let Some(savepoint) = savepoints.find(|it| it.state == SavepointState::InProgress) {
            return ApplyStep::Wait(format!("savepoint {} is being written", savepoint.id));
        }

        let autoscaled = resumed.filter(|job| is_autoscaled(job)).and_then(|job| job.parallelism);
        let is_rerun = self.owned.is_some_and(|job| self.manages(job) && job.has_read_all_input());
        let from = if resumed.is_some() || is_rerun { String::new() } else { self.spec.from_savepoint.clone() };
        let submission = OwnedSubmission {
            ownership: self.ownership.clone(),
            after: self.owned.map(|job| job.id.clone()),
            protected: protected.into_iter().map(|job| job.id.clone()).collect(),
        };
        let resume = resumed.map(|job| job.id.clone());
        ApplyStep::Submit { from, resume, parallelism: autoscaled.or(self.spec.parallelism), submission }
    }

    /// The jobs of other names that nothing will resume, since the last one that the user has decided about.
    fn list_protected(&self, resumed: Option<&JobRecord>) -> Vec<&'a JobRecord> {
        let meta = self.context.meta;
        let mut protected = Vec::new();
        if self.owned.is_some() {
            return protected;
        }

        for job in meta.list_user_jobs() {
            if self.ignores(job) || resumed.is_some_and(|resumed| resumed.id == job.id) {
                break;
            }

            let is_pruned = job.ownership.is_some() && self.context.pruned.contains(&job.name);
            let is_left = if job.state.has_ended() {
                job.has_state() && (is_pruned || job.ownership.is_none())
            } else {
                is_pruned
            };
            if is_left && job.name != self.spec.name && !job.has_read_all_input() && meta.find_successor(job).is_none()
            {
                protected.push(job);
            }
        }
        protected
    }
}
