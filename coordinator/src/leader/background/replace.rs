//! Plans new SQL for a running job, and checks that the job's state fits it (`efctl submit --replace`).
//!
//! A job may be split between this cluster and edge sites. `job.part` then describes the split, a `cut` selects the
//! part that runs here, and bridges are the streams that carry rows from the sites. The new SQL is planned in the same
//! edition (version of the planning rules) as the old, so that unchanged operators keep their ids and their state.

use super::explain::render_job_plans;
use super::plan_input::{PlanInput, hex_encode_models};
use super::state_loss::StateLossReport;
use super::tier_split::{TierSplitContext, select_planner};
use super::{PLAN_BYTES_MAX, Result, SQL_BYTES_MAX, site_lookups, site_streams, state_transfer, tier_split};
use crate::consent::{self, Consent};
use crate::leader::core::{LeaderEvent, RequestId};
use crate::leader::limits::check_size;
use crate::leader::planning::PlannerBackend;
use crate::leader::stores::{CheckpointLocation, CheckpointStores};
use crate::manifests::{replacement, savepoint};
use crate::meta::{JobRecord, JobRevision, PlanBasis, PlanChange, TierSplit};
use crate::planner::{PlanOptions, PlannedBridges, PlannedJob};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::Error;
use ef_proto::features::CLUSTER;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::*;
use std::sync::Arc;

/// Plans new SQL for a job and compares it with the job's latest checkpoint, which is read from the store unless
/// `manifest` is given.
pub async fn plan_replacement(
    id: RequestId,
    stores: Arc<CheckpointStores>,
    location: CheckpointLocation,
    job: JobRecord,
    mut request: SubmitRequest,
    mut manifest: Option<Arc<Manifest>>,
    mut split_context: Option<TierSplitContext>,
) -> Result<LeaderEvent> {
    let consent = Consent::from_submission(&request, &format!("{} {}", job.id, job.revision));
    let SubmitRequest { sql, vars, allow_non_restored_state, dry_run, models, .. } = request;
    check_size("SQL", sql.len(), "bytes", SQL_BYTES_MAX)?;

    // The leader uses this to detect whether the job has changed while this task was planning.
    let basis = PlanBasis::from_job(&job);
    let parallelism = request.parallelism.or(job.parallelism);
    let planner = select_planner(split_context.as_ref());
    let old_cut = split_context.as_ref().map(|context| context.cut.clone());
    let old_input = PlanInput::from_job_with_matching_edition(&job, old_cut, planner.clone()).await?;
    let input = PlanInput { sql, vars, models, edition: old_input.edition, planner };
    input.check_stored_size()?;

    // This records the old streams' ids and column names in `split_context`, so its `cut` is read again below.
    // `request.part` is the split that a parent coordinator has chosen, if the job comes from one.
    let old_bridges =
        continue_site_streams(&old_input, &input, job.part.as_ref(), request.part.as_mut(), split_context.as_mut())
            .await?;
    let split_context = split_context.as_ref();

    let cut = split_context.map(|context| context.cut.clone());
    let mut options = PlanOptions { name: job.name.clone(), parallelism, cut, ..PlanOptions::default() };
    let mut planned = input.plan(options.clone()).await?;
    // Device builds omit this check.
    if CLUSTER {
        input.check_changed_sql_against_newest_edition(&old_input, &options).await?;
    }

    let split = tier_split::build_tier_split(&input, split_context, request.part.as_ref(), &mut planned).await?;
    if CLUSTER && (input.sql != job.sql || input.vars != job.vars) {
        site_lookups::check_lookups_name_their_tier(&input, split.as_ref(), split_context).await?;
    }
    // A job without a split has waited for its first site.
    #[cfg(feature = "sql")]
    if input.sql != job.sql || input.vars != job.vars || job.part.is_none() {
        super::site_sql::check_sites_get_no_foreign_credential(&input, split.as_ref(), split_context).await?;
    }

    let old_plan = Plan::decode(&job.plan)?;
    // A changed operator has a new id. Record in the plan whose state it takes over.
    let successors = state_transfer::find_state_successors(&old_input, Some(&old_plan), &options, &planned).await;
    let PlannedJob { mut plan, mut notices, bridges, .. } = planned;

    // Per-operator parallelism is kept unless the request sets a new one. That takes a second planning run, because
    // only the first has shown which operators remain.
    if request.parallelism.is_none() {
        keep_overrides_of_remaining_operators(&job, &plan, &mut options);
        if !options.overrides.is_empty() {
            plan = input.plan(options.clone()).await?.plan;
        }
    }

    plan.name.clone_from(&job.name);
    plan.heirs = successors;
    notices.extend(replacement::check_plans(&old_plan, &plan)?);
    check_checkpoint_dir_unchanged(&old_plan, &plan, &job.state_root)?;

    if manifest.is_none()
        && let Some(latest_checkpoint) = job.latest_checkpoint()
    {
        manifest = Some(Arc::new(stores.read_manifest_or_later(&job.id, location, latest_checkpoint.epoch).await?));
    }

    site_streams::check_no_new_required_column(&old_bridges, &bridges)?;
    let mut report = StateLossReport::default();
    if let Some(manifest) = &manifest {
        report.record_local_losses(manifest, &plan);
        notices.extend(savepoint::list_notices(manifest, &plan));
    }
    if let (Some(old_split), Some(context)) = (&job.part, split_context) {
        report
            .record_losses_at_sites(&old_input, &input, old_split, split.as_ref(), context, (&old_bridges, &bridges))
            .await?;
    }
    let accepted_losses = report.losses.iter().map(|loss| loss.key.clone()).collect();

    let encoded_plan = plan.encode();
    check_size("plan", encoded_plan.len(), "bytes", PLAN_BYTES_MAX)?;

    // Only a dry run also shows the plans of the sites.
    let split_to_render = if dry_run { split.as_ref() } else { None };
    let response = SubmitResponse {
        plan: render_job_plans(&input, &options, &plan, split_to_render, split_context, "text").await?,
        job: job.id.0.clone(),
        name: job.name,
        notices,
        ..report.into_response(&consent, &plan)
    };
    if !dry_run {
        consent::check_submission_accepted(&response)?;
    }

    let revision = JobRevision {
        // The leader assigns the number when it accepts the revision.
        revision: 0,
        models: hex_encode_models(&input.models),
        sql: input.sql,
        vars: input.vars,
        lets_state_go: allow_non_restored_state,
        accepted_losses,
        part: split,
    };
    let change =
        Box::new(PlanChange { plan: encoded_plan, parallelism, overrides: options.overrides, text: Some(revision) });
    Ok(LeaderEvent::Replanned { id, job: job.id, basis, dry_run, change, response: Some(Box::new(response)) })
}

/// Makes the new SQL continue the streams from sites, whose buffers may still hold rows of the old SQL. Returns the old
/// streams that are continued.
async fn continue_site_streams(
    old: &PlanInput,
    new: &PlanInput,
    running_split: Option<&TierSplit>,
    parent_split: Option<&mut Part>,
    split_context: Option<&mut TierSplitContext>,
) -> Result<PlannedBridges> {
    let Some(TierSplitContext { cut: local_part, planner, .. }) = split_context else {
        return Ok(PlannedBridges::new());
    };

    // The job was submitted to this coordinator, which receives the streams.
    if local_part.is_top_tier() && running_split.is_some() {
        return site_streams::continue_old_streams(old, new, local_part).await;
    }
    // This is a device, which sends the streams and lets its parent plan.
    if matches!(planner, PlannerBackend::Above(_)) {
        return site_streams::keep_streams_expected_by_parent(old, new, running_split, parent_split, local_part).await;
    }
    Ok(PlannedBridges::new())
}

/// An override sets the parallelism of one operator.
fn keep_overrides_of_remaining_operators(job: &JobRecord, new_plan: &Plan, options: &mut PlanOptions) {
    for (&operator, &operator_parallelism) in &job.overrides {
        if new_plan.operator(operator).is_some() {
            options.overrides.insert(operator, operator_parallelism);
        }
    }
}

fn check_checkpoint_dir_unchanged(old_plan: &Plan, new_plan: &Plan, state_root: &str) -> Result<()> {
    const KEY: &str = "execution.checkpointing.dir";
    let Some(dir) = new_plan.config.get(KEY) else { return Ok(()) };
    if old_plan.config.get(KEY) == Some(dir) || dir == state_root {
        return Ok(());
    }

    Err(Error::invalid(format!(
        "SET 'execution.checkpointing.dir' = '{dir}': the job keeps its checkpoints in `{state_root}`; a new \
         revision of the job cannot change that directory"
    )))
}
