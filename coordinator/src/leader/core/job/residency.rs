//! Keeps the values of `'residency.columns'` out of this cluster's checkpoints, and out of the reports of a job whose stored
//! plan does not.
//!
//! The planner lists the operators whose errors may quote such a value. A plan that an earlier release has stored lacks
//! that list, and is used until the job's SQL or parallelism changes. All its operators in a lower tier count as listed.

use crate::meta::JobRecord;
use crate::planner::mentions_restricted_columns;
use ef_proto::features::Feature;
use ef_proto::ids::OperatorId;
use ef_proto::placement::Tier;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::Job;

/// Why workers must not run a plan for a coordinator in the tier `here`, if they would upload restricted values as state.
pub fn explain_why_plan_needs_site(plan: &Plan, here: Tier) -> Option<String> {
    let tier = plan.tier_of_restricted_state().filter(|tier| *tier < here)?;
    Some(format!(
        "the job keeps values of 'residency.columns' in its state, which workers would upload from tier {tier}; it needs \
         a site in that tier, which keeps its own checkpoints"
    ))
}

pub fn has_uncovered_columns(job: &JobRecord, plan: &Plan) -> bool {
    Feature::Site.is_built() && !plan.covers_restricted_columns() && mentions_restricted_columns(&job.sql, &job.vars)
}

/// Withholds the errors of all operators that report to a higher tier. `here` is this coordinator's tier.
pub fn withhold_errors_of_lower_tiers(plan: &mut Plan, job: &JobRecord, here: Tier) {
    let is_at_site = job.job_id_at_parent().is_some();
    let operators: Vec<OperatorId> = plan
        .operators
        .iter()
        // A bridge to the parent has only the values that may leave.
        .filter(|operator| !operator.kind.is_bridge())
        .filter(|operator| is_at_site || operator.constraint.tier.is_some_and(|tier| tier < here))
        .map(|operator| operator.id)
        .collect();

    operators.into_iter().for_each(|operator| plan.withhold_errors(operator));
}

/// Removes from a site's summary of a job, which the parent gets, the messages that the earlier release may have stored.
pub fn withhold_stored_messages(summary: &mut Job, job: &JobRecord, plan: &Plan) {
    if !has_uncovered_columns(job, plan) || job.job_id_at_parent().is_none() {
        return;
    }

    let is_withheld = |message: &String| message.contains(Plan::WITHHELD_NOTICE);
    if let Some(losses) = &mut summary.losses {
        losses.said.retain(is_withheld);
    }
    if !job.cause.is_empty() && !job.reason.is_empty() && !is_withheld(&summary.reason) {
        summary.reason = Plan::WITHHELD_NOTICE.into();
    }
}
