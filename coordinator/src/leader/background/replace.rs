//! Plans new SQL for a running job, and checks that the job's state fits it.

use super::explain::show;
use super::plan_input::{PlanInput, written};
use super::state_loss::StateLossReport;
use super::tier_split::{TierSplitContext, planner_of};
use super::{PLAN_BYTES_MAX, Result, SQL_BYTES_MAX, site_streams, state_transfer, tier_split};
use crate::leader::core::{LeaderEvent, RequestId};
use crate::leader::limits::check_size;
use crate::leader::planning::PlannerBackend;
use crate::leader::stores::{CheckpointLocation, CheckpointStores};
use crate::manifests::{replacement, savepoint};
use crate::meta::{JobRecord, JobRevision, PlanBasis, PlanChange};
use crate::planner::{PlanOptions, PlannedBridges, PlannedJob, bridges};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::Error;
use ef_proto::features::CLUSTER;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::*;
use std::sync::Arc;

/// Plans new SQL for a job and compares it with the job's latest checkpoint, which is read from the store unless
/// `manifest` is given.
pub async fn replace(
    id: RequestId,
    stores: Arc<CheckpointStores>,
    place: CheckpointLocation,
    job: JobRecord,
    mut request: SubmitRequest,
    manifest: Option<Arc<Manifest>>,
    mut division: Option<TierSplitContext>,
) -> Result<LeaderEvent> {
    let SubmitRequest { sql, vars, allow_non_restored_state: lets_state_go, dry_run, models, .. } = request;
    check_size("SQL", sql.len(), "bytes", SQL_BYTES_MAX)?;
    let basis = PlanBasis::of(&job);
    let parallelism = request.parallelism.or(job.parallelism);
    let planner = planner_of(division.as_ref());
    let before =
        PlanInput::dated(&job, division.as_ref().map(|division| division.cut.clone()), planner.clone()).await?;
    let text = PlanInput { sql, vars, models, edition: before.edition, planner };

    let waiting = match &mut division {
        Some(TierSplitContext { cut, .. }) if cut.is_top() && job.part.is_some() => {
            site_streams::inherit_state(&before, &text, cut).await?
        }
        Some(TierSplitContext { cut, planner: PlannerBackend::Above(_), .. }) => {
            site_streams::keep_streams(&before, &text, (job.part.as_ref(), request.part.as_mut()), cut).await?
        }
        _ => PlannedBridges::new(),
    };

    let cut = division.as_ref().map(|division| division.cut.clone());
    let mut options = PlanOptions { name: job.name.clone(), parallelism, cut, ..PlanOptions::default() };
    let mut made = text.plan(options.clone()).await?;
    if CLUSTER {
        text.check_revision(&before, &options).await?;
    }

    let part = tier_split::part(&text, division.as_ref(), request.part.as_ref(), &mut made).await?;
    let old = Plan::decode(&job.plan)?;
    let heirs = state_transfer::heirs(&before, Some(&old), &options, &made).await;
    let PlannedJob { mut plan, mut notices, bridges, .. } = made;

    if request.parallelism.is_none() {
        // Keep the per-operator parallelism of operators that still exist.
        options.overrides =
            job.overrides.iter().filter(|(id, _)| plan.operator(**id).is_some()).map(|(id, n)| (*id, *n)).collect();
        if !options.overrides.is_empty() {
            plan = text.plan(options.clone()).await?.plan;
        }
    }

    plan.name.clone_from(&job.name);
    plan.heirs = heirs;
    notices.extend(replacement::check_plans(&old, &plan)?);
    let dir = |plan: &Plan| plan.config.get("execution.checkpointing.dir").cloned();
    if let Some(dir) = dir(&plan).filter(|new| dir(&old).as_ref() != Some(new) && *new != job.state_root) {
        let kept = &job.state_root;
        return Err(Error::invalid(format!(
            "SET 'execution.checkpointing.dir' = '{dir}': the job keeps its checkpoints in `{kept}`; a new \
             revision of the job cannot change that directory"
        )));
    }

    let manifest = match (manifest, job.newest()) {
        (None, Some(newest)) => Some(Arc::new(stores.manifest_or_later(&job.id, place, newest.epoch).await?)),
        (manifest, _) => manifest,
    };
    let mut lost = StateLossReport::default();
    if let Some(manifest) = &manifest {
        lost.mapping = savepoint::mapping(manifest, &plan);
    }

    if let (Some(part), Some(division)) = (&job.part, &division) {
        lost.look_at_sites(&before, &text, part, division).await?;
        if !lets_state_go {
            lost.check(&waiting, &bridges)?;
        }
    }

    site_streams::check_columns(&waiting, &bridges)?;
    if let Some(manifest) = &manifest {
        replacement::check_state(manifest, &plan, lets_state_go).map_err(|error| lost.with_loss_details(error))?;
        notices.extend(savepoint::list_notices(manifest, &plan));
    }

    let encoded = plan.encode();
    check_size("plan", encoded.len(), "bytes", PLAN_BYTES_MAX)?;
    let shown_part = part.as_ref().filter(|_| dry_run);
    let shown = show(&text, &options, &plan, shown_part, division.as_ref(), "text").await?;
    let name = job.name;
    let overrides = options.overrides;
    let PlanInput { sql, vars, models, .. } = text;
    let StateLossReport { mapping, at_sites, .. } = lost;
    let job_id = job.id.0.clone();
    let response =
        SubmitResponse { job: job_id, name, plan: shown, mapping, at_sites, notices, ..SubmitResponse::default() };
    let text = JobRevision { revision: 0, models: written(&models), sql, vars, lets_state_go, part };
    let change = Box::new(PlanChange { plan: encoded, parallelism, overrides, text: Some(text) });
    Ok(LeaderEvent::Replanned { id, job: job.id, basis, dry_run, change, response: Some(Box::new(response)) })
}
