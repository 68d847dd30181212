//! The queries of `efctl apply`, whose rules are in `crate::apply`, and of the management of sites.
//!
//! `efctl apply` makes the jobs match a set of specifications, step by step. A job's owner identifies the set that
//! manages it. Residency rules keep data from leaving its tier.

use super::ClusterView;
use crate::apply::{self, ApplyContext, ApplyStep};
use crate::leader::mailbox::ApplyDecision;
use crate::meta::JobRecord;
use crate::planner::mentions_restricted_columns;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::JobSpec;

impl ClusterView<'_> {
    /// Decides what brings the job with this name closer to its specification. Without a specification, the job is
    /// removed if it is in `pruned`.
    pub fn decide_next_apply_step(
        &self,
        owner: &str,
        name: &str,
        spec: Option<&JobSpec>,
        pruned: &[String],
        now: u64,
    ) -> Result<ApplyDecision, Error> {
        if let Some(reason) = self.explain_why_apply_is_denied(name) {
            return Err(Error::new(ErrorCode::Denied, format!("cannot apply `{name}`: {reason}")));
        }

        let owned_job = self.meta.jobs.values().find(|job| job.name == name && is_owned_by(job, owner));
        let step = match (spec, owned_job) {
            (Some(spec), _) => {
                apply::decide_next_apply_step(&ApplyContext { meta: self.meta, owner, pruned, now }, spec)
            }
            (None, Some(job)) if pruned.contains(&job.name) => apply::decide_removal_step(job, now),
            (None, _) => ApplyStep::Done(String::new()),
        };

        // The response shows the job that has this name now, even if it has another owner.
        let job = self.meta.specified(name);
        Ok(ApplyDecision {
            step,
            job: job.map(|job| self.summarize_job(job)),
            text: job.map(JobRecord::current_sql_revision),
        })
    }

    fn explain_why_apply_is_denied(&self, job_name: &str) -> Option<&'static str> {
        if self.config.is_single_job_process() {
            Some("`efctl run` runs only its own job")
        } else if !self.caller.sees(job_name) {
            Some("the token is for other jobs")
        } else {
            None
        }
    }

    pub fn list_names_of_owned_jobs(&self, owner: &str) -> Vec<String> {
        self.meta
            .jobs
            .values()
            .filter(|job| is_owned_by(job, owner) && self.caller.sees(&job.name))
            .map(|job| job.name.clone())
            .collect()
    }

    /// Whether any job has data that must stay in this tier: columns, or images that its error messages may quote.
    pub fn has_job_with_residency_rules(&self) -> bool {
        if self.meta.jobs.values().any(mentions_residency_columns) {
            return true;
        }

        let mut plans = self.meta.jobs.values().filter_map(|job| self.load_plan(job).ok());
        plans.any(|plan| plan.operators.iter().any(|operator| plan.has_withheld_errors(operator.id)))
    }
}

fn is_owned_by(job: &JobRecord, owner: &str) -> bool {
    job.ownership.as_ref().is_some_and(|ownership| ownership.owner == owner)
}

fn mentions_residency_columns(job: &JobRecord) -> bool {
    let previous = job.before.as_ref().and_then(|previous| previous.text.as_ref());
    mentions_restricted_columns(&job.sql, &job.vars)
        || previous.is_some_and(|revision| mentions_restricted_columns(&revision.sql, &revision.vars))
}
