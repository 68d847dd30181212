//! Plans a submitted job, and prepares the state that it starts from.

use super::explain::show;
use super::plan_input::{PlanInput, written};
use super::state_loss::StateLossReport;
use super::tier_split::{TierSplitContext, planner_of};
use super::{PLAN_BYTES_MAX, Result, SQL_BYTES_MAX, preview, site_streams, state_transfer, tier_split};
use crate::access::ApiCaller;
use crate::leader::core::{LeaderEvent, RequestId};
use crate::leader::limits::check_size;
use crate::leader::mailbox::LeaderResponse;
use crate::leader::stores::{CheckpointLocation, CheckpointStores};
use crate::manifests::savepoint;
use crate::meta::{CheckpointRecord, JobRecord, SubmittedJob};
use crate::planner::{PlanOptions, PlannedBridges, PlannedJob, PlannerEdition, bridges};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::JobId;
use ef_proto::job_config::JobConfig;
use ef_proto::state_transfer::plan_state_transfer;
use ef_proto::wire::generated::control::*;
use std::sync::Arc;

/// Plans a submitted job and copies the savepoint that it starts from, if any, into the job's checkpoint directory.
/// `from_savepoint` must already be resolved to a path; `saved` is the job that took the savepoint, if it is still
/// known.
pub async fn submit(
    id: RequestId,
    stores: Arc<CheckpointStores>,
    request: SubmitRequest,
    job: JobId,
    state: String,
    now: u64,
    caller: Arc<ApiCaller>,
    (mut division, saved): (Option<TierSplitContext>, Option<JobRecord>),
) -> Result<LeaderEvent> {
    let SubmitRequest { sql, name, vars, parallelism, allow_non_restored_state, dry_run, models, .. } = request;
    let from = Some(request.from_savepoint).filter(|path| !path.is_empty());
    check_size("SQL", sql.len(), "bytes", SQL_BYTES_MAX)?;
    let name = if name.is_empty() { "job".to_string() } else { name };
    let planner = planner_of(division.as_ref());
    let mut text = PlanInput { sql, vars, models, edition: PlannerEdition::default(), planner: planner.clone() };
    let cut = division.as_ref().map(|division| division.cut.clone());
    let mut options = PlanOptions { name, parallelism, cut, ..PlanOptions::default() };
    let old = match division.as_ref().and_then(|division| division.before.as_ref()) {
        Some(before) => Some(PlanInput::dated(before, options.cut.clone(), planner.clone()).await?),
        None => None,
    };
    match (&old, &request.part) {
        (Some(old), _) => text.edition = old.edition,
        (None, Some(part)) if part.bridges != 0 => {
            text.date(&options, |planned| bridges::fingerprint(&planned.bridges) == part.bridges).await?;
        }
        _ => {}
    }

    let waiting = match (&mut division, &old) {
        (Some(TierSplitContext { cut, .. }), Some(old)) if cut.is_top() => {
            site_streams::inherit_state(old, &text, cut).await?
        }
        _ => PlannedBridges::new(),
    };

    options.cut = division.as_ref().map(|division| division.cut.clone());
    let mut made = text.plan(options.clone()).await?;
    if CLUSTER && let Some(old) = &old {
        text.check_revision(old, &options).await?;
    }
    if CLUSTER && job.is_preview() {
        preview::harmless(&mut made)?;
    }

    if !caller.sees(&made.plan.name) {
        let who = &caller.name;
        let jobs = caller.jobs.join(", ");
        let message = format!("`{who}` may submit jobs named {jobs}, but this job is named `{}`", made.plan.name);
        return Err(Error::new(ErrorCode::Denied, message));
    }

    let config = JobConfig::parse(&made.plan.config).map_err(|error| Error::invalid(error.to_string()))?;
    let state = config.checkpoints.dir.unwrap_or(state);
    let place = CheckpointLocation::of(&state, &made.plan.encode())?;
    stores.check(&place).await?;

    let restored = match &from {
        None => None,
        Some(path) => Some(savepoint::load(path, place.options()).await?),
    };
    if let Some((_, manifest)) = &restored {
        text.date_by_savepoint(&options, manifest).await?;
        made = text.plan(options.clone()).await?;
    }

    let part = tier_split::part(&text, division.as_ref(), request.part.as_ref(), &mut made).await?;
    if CLUSTER && job.is_preview() && part.is_some() {
        return Err(preview::at_sites());
    }

    let saved = match saved.filter(|_| old.is_none() && restored.is_some()) {
        Some(saved) => PlanInput::dated(&saved, options.cut.clone(), planner).await.ok(),
        None => None,
    };
    if let (Some(old), Some(_)) = (old.as_ref().or(saved.as_ref()), &restored) {
        made.plan.heirs = state_transfer::heirs(old, None, &options, &made).await;
    }

    let PlannedJob { plan: planned, mut notices, bridges, .. } = made;
    let encoded = planned.encode();
    check_size("plan", encoded.len(), "bytes", PLAN_BYTES_MAX)?;
    let mut lost = StateLossReport::default();
    if let Some((_, manifest)) = &restored {
        lost.mapping = savepoint::mapping(manifest, &planned);
    }

    if let (Some(old), Some(division @ TierSplitContext { before: Some(JobRecord { part: Some(part), .. }), .. })) =
        (&old, &division)
    {
        lost.look_at_sites(old, &text, part, division).await?;
    }

    if let Some((_, manifest)) = &restored {
        savepoint::check(manifest, &planned, allow_non_restored_state)
            .map_err(|error| lost.with_loss_details(error))?;
        notices.extend(savepoint::list_notices(manifest, &planned));
    }

    if let (Some(_), Some(TierSplitContext { before: Some(before), .. })) = (&old, &division) {
        if before.part.is_some() && !allow_non_restored_state {
            lost.check(&waiting, &bridges)?;
        }
        site_streams::check_columns(&waiting, &bridges)?;
    } else if restored.is_some() && part.is_some() {
        notices.push(
            "the job's part at the sites starts from scratch, and reads its tables from their beginning: \
             sites resume only in the first job that starts from the savepoint of `efctl stop --savepoint`. \
             To change a running job, use --replace"
                .into(),
        );
    }

    let StateLossReport { mapping, at_sites, .. } = lost;
    let shown = if dry_run { String::new() } else { job.0.clone() };
    // For a dry run, also show the plans of the parts of the job that run at edge sites.
    let shown_part = part.as_ref().filter(|_| dry_run);

    let response = LeaderResponse::Submit(SubmitResponse {
        job: shown,
        name: planned.name.clone(),
        plan: show(&text, &options, &planned, shown_part, division.as_ref(), "text").await?,
        mapping,
        at_sites,
        notices,
        ..SubmitResponse::default()
    });

    let mut restore = None;
    if let Some((root, saved)) = &restored {
        let mut manifest = Manifest { terminal: false, ..saved.clone() };
        plan_state_transfer(&manifest, &planned).drop_unused(&mut manifest);
        if !dry_run {
            let manifests = stores.job(&job, place).await?;
            manifests.import(root, saved).await?;
            manifests.put(&manifest).await?;
        }
        restore = Some((from.unwrap_or_default(), CheckpointRecord::restored(&manifest, now)));
    }

    let name = planned.name;
    let PlanInput { sql, vars, models, .. } = text;
    let plan = encoded;
    let models = written(&models);
    let submitted =
        SubmittedJob { job, at_ms: now, name, sql, vars, models, parallelism, plan, state, restore, part, owned: None };
    Ok(LeaderEvent::Planned { id, dry_run, submitted: Box::new(submitted), response })
}
