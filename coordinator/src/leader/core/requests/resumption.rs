//! Resumes an ended job from its saved state, and checks that a new job leaves no such state behind by mistake.
//!
//! A site is a child coordinator, such as a gateway, that runs a part of this coordinator's jobs. A job's split (the
//! field `part`) records how it is divided among tiers, and the id by which sites know it.

use crate::apply::describe_choices;
use crate::consent::Consent;
use crate::leader::core::views::{ClusterView, check_job_not_owned_by_parent};
use crate::meta::{ClusterMetadata, JobEndpoints, JobRecord, SitePartsMode, SubmittedJob, hex};
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::job_config::find_recovery_path;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::SubmitRequest;
use std::collections::BTreeMap;

/// Completes a request that names the job to resume: with that job's saved state, and its SQL unless other is given.
pub(super) fn fill_in_resume_request(request: &mut SubmitRequest, view: &ClusterView<'_>) -> Result<(), Error> {
    if !request.from_savepoint.is_empty() {
        return Err(Error::invalid("a submission cannot have both `resume` and `from_savepoint`"));
    }
    let job = view.find_job(&request.resume)?;
    check_job_not_owned_by_parent(job, "resume")?;

    let keeps_sql = request.sql.is_empty();
    if let Some(reason) = explain_why_not_resumable(job, keeps_sql, view.meta) {
        return Err(Error::new(ErrorCode::Conflict, format!("cannot resume job `{}`: {reason}", job.id)));
    }
    if keeps_sql {
        request.name.clone_from(&job.name);
        request.sql.clone_from(&job.sql);
        request.vars.clone_from(&job.vars);
        request.models = decode_hex_models(&job.models);
        request.parallelism = request.parallelism.or(job.parallelism);
    }

    let resumed = choose_job_to_resume(job, view.meta);
    request.resume.clone_from(&resumed.id.0);
    request.from_savepoint = view.meta.locate_saved_state(resumed).unwrap_or_default();
    Ok(())
}

/// A job takes over its predecessor's state at sites with its first checkpoint. If it has ended before that, the sites
/// still hold the predecessor's state, so the predecessor is resumed instead.
fn choose_job_to_resume<'a>(job: &'a JobRecord, meta: &'a ClusterMetadata) -> &'a JobRecord {
    if has_completed_checkpoint(job) {
        return job;
    }
    let predecessor = job.part.as_ref().and_then(|split| meta.held(&split.job));
    predecessor.unwrap_or(job)
}

fn has_completed_checkpoint(job: &JobRecord) -> bool {
    job.completed > 0
}

pub(super) fn explain_why_not_resumable(job: &JobRecord, keeps_sql: bool, meta: &ClusterMetadata) -> Option<String> {
    let had_site_state = job.part.is_some() && has_completed_checkpoint(job);
    let is_site_state_retained = job.parts == SitePartsMode::Held;
    let has_lost_site_state = had_site_state && !is_site_state_retained;

    if !job.state.has_ended() {
        Some(format!("it is {}", job.state.name()))
    } else if let Some(successor) = meta.find_successor(job) {
        Some(format!("job `{}` has continued it", successor.id))
    } else if job.id.is_preview() {
        Some("it is a preview".into())
    } else if keeps_sql && job.has_read_all_input() {
        Some("it has read all its input".into())
    } else if job.was_drained() || has_lost_site_state {
        let cause = if job.was_drained() { "it was drained" } else { "its sites have deleted their state" };
        let location = meta.locate_saved_state(job)?; // a job without saved state may start again from scratch
        Some(format!("{cause}. To continue anyway, submit its file with --from-savepoint {location}"))
    } else {
        None
    }
}

/// If a job without state names a savepoint in its SQL, returns the request to plan it again from there.
pub(super) fn build_request_from_recovery_path(
    submitted: &SubmittedJob,
    consent: &Consent,
    dry_run: bool,
) -> Option<SubmitRequest> {
    if !is_new_job_without_state(submitted) {
        return None;
    }

    let plan = Plan::decode(&submitted.plan).ok()?;
    Some(SubmitRequest {
        from_savepoint: find_recovery_path(&plan.config)?.into(),
        name: submitted.name.clone(),
        sql: submitted.sql.clone(),
        vars: submitted.vars.clone(),
        models: decode_hex_models(&submitted.models),
        parallelism: submitted.parallelism,
        accept_losses: consent.codes().to_vec(),
        dry_run,
        ..SubmitRequest::default()
    })
}

/// Refuses a job of `efctl apply` that ignores the state of an earlier job with the same input and output. For other
/// jobs, this returns a notice about unused state, and `repeated_output` decides whether they need consent.
pub(super) fn check_for_unused_saved_state(
    submitted: &SubmittedJob,
    view: &ClusterView<'_>,
) -> Result<Option<String>, Error> {
    let endpoints = JobEndpoints::from_plan(&submitted.plan);
    let Some(owned) = &submitted.owned else { return Ok(describe_unused_saved_state(submitted, &endpoints, view)) };

    // `efctl apply` has listed the jobs whose state must not be left behind. Endpoints are inputs and outputs.
    let mut protected_jobs = owned.protected.iter().filter_map(|job_id| view.meta.jobs.get(job_id));
    let Some(job) = protected_jobs.find(|job| view.caller.sees(&job.name) && endpoints.overlaps(job)) else {
        return Ok(None);
    };
    let has_ended = job.state.has_ended();
    if has_ended && submitted.restore.as_ref().is_some_and(|(path, _)| view.meta.is_state_of(job, path)) {
        return Ok(None);
    }

    let remedy = if has_ended { describe_choices(view.meta, job) } else { "Rename and edit a job in two steps".into() };
    let state = view.meta.describe_saved_state(job);
    let message = format!("the job would leave {state} behind, which has the same input and output. {remedy}");
    Err(Error::new(ErrorCode::Conflict, message).or_kind(ErrorKind::StateLoss))
}

fn describe_unused_saved_state(
    submitted: &SubmittedJob,
    endpoints: &JobEndpoints,
    view: &ClusterView<'_>,
) -> Option<String> {
    if !is_new_job_without_state(submitted) {
        return None;
    }

    let job = view
        .meta
        .list_user_jobs()
        .into_iter()
        .filter(|job| job.state.has_ended() && job.has_state() && view.caller.sees(&job.name))
        .filter(|job| job.name == submitted.name || endpoints.overlaps(job))
        .max_by_key(|job| (job.since_ms, job.submitted_at_ms))?;
    let keeps_sql = true;
    if explain_why_not_resumable(job, keeps_sql, view.meta).is_some() {
        return None;
    }

    let state = view.meta.describe_saved_state(job);
    Some(format!(
        "warning: the job starts from scratch, and does not use {state}. To continue from that state, \
         cancel the new job, and run `efctl resume {}`",
        job.id
    ))
}

pub(super) fn is_new_job_without_state(submitted: &SubmittedJob) -> bool {
    let continues_other_job = submitted.part.as_ref().is_some_and(|split| split.job != submitted.job);
    submitted.restore.is_none() && !submitted.job.is_preview() && !continues_other_job
}

pub(super) fn decode_hex_models(models: &BTreeMap<String, String>) -> BTreeMap<String, Vec<u8>> {
    models.iter().map(|(path, model)| (path.clone(), hex::decode(model).unwrap_or_default())).collect()
}
