//! Plans a submitted job, and prepares the state that it starts from.
//!
//! A job may start from a savepoint. It may also have a predecessor: a job that was stopped with that savepoint, and
//! whose state and buffered rows still wait at the sites.
//!
//! Sites are edge installations that run parts of a job. A split (the fields named `part`) describes what runs where, a
//! `cut` selects the part that runs here, and bridges are the streams between the parts. An edition is a version of the
//! planning rules; state can only be restored in one that reproduces its operator ids. The build constant `CLUSTER` is
//! false for devices, which omit previews and some checks.

use super::explain::render_job_plans;
use super::plan_input::{PlanInput, UNKNOWN_FINGERPRINT, hex_encode_models, matches_stream_fingerprint};
use super::state_loss::StateLossReport;
use super::tier_split::{TierSplitContext, select_planner};
use super::{PLAN_BYTES_MAX, Result, SQL_BYTES_MAX, preview, site_lookups, site_streams, state_transfer, tier_split};
use crate::access::ApiCaller;
use crate::consent::{self, Consent, ExpectedLoss, LossKind};
use crate::leader::core::{LeaderEvent, RequestId};
use crate::leader::limits::check_size;
use crate::leader::mailbox::LeaderResponse;
use crate::leader::planning::PlannerBackend;
use crate::leader::stores::{CheckpointLocation, CheckpointStores};
use crate::manifests::savepoint;
use crate::meta::{CheckpointRecord, JobRecord, SubmittedJob};
use crate::planner::{JobPartSpec, PlanOptions, PlannedBridges, PlannedJob, PlannerEdition};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::JobId;
use ef_proto::job_config::JobConfig;
use ef_proto::plan::Plan;
use ef_proto::state_transfer::plan_state_transfer;
use ef_proto::wire::generated::control::*;
use std::sync::Arc;

const SITES_START_FROM_SCRATCH: &str = "the job's part at the sites starts from scratch, and reads its tables from \
    their beginning: sites resume only in the first job that starts from the final state of a stopped job. \
    To change a running job, use --replace";

/// The job whose state and buffered rows at sites a new job takes over.
struct Predecessor {
    input: PlanInput,
    /// Its streams between tiers.
    bridges: PlannedBridges,
}

/// Plans a submitted job and copies the savepoint that it starts from, if any, into the job's checkpoint directory.
/// `from_savepoint` must already be resolved to a path; `savepoint_job` is the job that took the savepoint, if it is
/// still known.
pub async fn plan_submission(
    id: RequestId,
    stores: Arc<CheckpointStores>,
    request: SubmitRequest,
    job: JobId,
    default_state_root: String,
    now: u64,
    caller: Arc<ApiCaller>,
    (mut split_context, savepoint_job): (Option<TierSplitContext>, Option<JobRecord>),
) -> Result<LeaderEvent> {
    let consent = Consent::from_submission(&request, &request.from_savepoint);
    let SubmitRequest { sql, name, vars, parallelism, dry_run, models, .. } = request;
    check_size("SQL", sql.len(), "bytes", SQL_BYTES_MAX)?;

    let name = if name.is_empty() { "job".to_string() } else { name };
    let planner = select_planner(split_context.as_ref());
    let mut input = PlanInput { sql, vars, models, edition: PlannerEdition::default(), planner: planner.clone() };
    input.check_stored_size()?;

    let cut = split_context.as_ref().map(|context| context.cut.clone());
    let mut options = PlanOptions { name, parallelism, cut, ..PlanOptions::default() };

    // The job must fit the streams that exist already: those of its predecessor, or those that the parent expects.
    let mut predecessor: Option<Predecessor> = None;
    if let Some(TierSplitContext { cut, predecessor: Some(record), .. }) = &mut split_context {
        let old_input = PlanInput::from_job_with_matching_edition(record, options.cut.clone(), planner).await?;
        let bridges = continue_edition_and_streams(&old_input, &mut input, &mut options, cut).await?;
        predecessor = Some(Predecessor { input: old_input, bridges });
    } else if let Some(parent_split) = &request.part {
        let stream_fingerprint = parent_split.bridges;
        select_edition_expected_by_parent(&mut input, &options, stream_fingerprint).await?;
    }
    let split_context = split_context.as_ref();

    let mut planned = input.plan(options.clone()).await?;
    if CLUSTER && let Some(predecessor) = &predecessor {
        input.check_changed_sql_against_newest_edition(&predecessor.input, &options).await?;
    }
    if CLUSTER && job.is_preview() {
        preview::remove_side_effects(&mut planned)?;
    }
    check_caller_may_submit(&caller, &planned.plan.name)?;

    // Find out where the job will keep its checkpoints.
    let state_root = find_configured_state_root(&planned.plan)?.unwrap_or(default_state_root);
    let location = CheckpointLocation::from_state_root(&state_root, &planned.plan.encode())?;
    stores.check_location_is_safe(&location).await?;

    // A savepoint may need an earlier edition, so plan again.
    let mut loaded_savepoint = None;
    if !request.from_savepoint.is_empty() {
        let (root, manifest) = savepoint::load_root_and_manifest(&request.from_savepoint, location.options()).await?;
        input.select_edition_for_savepoint(&options, &manifest).await?;
        planned = input.plan(options.clone()).await?;
        loaded_savepoint = Some((root, manifest));
    }
    let savepoint_manifest = loaded_savepoint.as_ref().map(|(_, manifest)| manifest);

    let split = tier_split::build_tier_split(&input, split_context, request.part.as_ref(), &mut planned).await?;
    if CLUSTER && job.is_preview() && split.is_some() {
        return Err(preview::tables_at_sites_error());
    }

    let keeps_sql = predecessor.as_ref().is_some_and(|predecessor| predecessor.input.sql == input.sql);
    if CLUSTER && !keeps_sql {
        site_lookups::check_lookups_name_their_tier(&input, split.as_ref(), split_context).await?;
    }
    #[cfg(feature = "sql")]
    if !keeps_sql || predecessor.as_ref().is_some_and(|predecessor| predecessor.input.vars != input.vars) {
        super::site_sql::check_sites_get_no_foreign_credential(&input, split.as_ref(), split_context).await?;
    }

    if savepoint_manifest.is_some() {
        let old_input = predecessor.as_ref().map(|predecessor| &predecessor.input);
        record_state_successors(&mut planned, old_input, savepoint_job.as_ref(), &input.planner, &options).await;
    }

    let PlannedJob { plan, mut notices, bridges, .. } = planned;
    let encoded_plan = plan.encode();
    check_size("plan", encoded_plan.len(), "bytes", PLAN_BYTES_MAX)?;

    let mut report = StateLossReport::default();
    if let Some(manifest) = savepoint_manifest {
        savepoint::check_key_groups(manifest, &plan)?;
        report.record_local_losses(manifest, &plan);
        notices.extend(savepoint::list_notices(manifest, &plan));
    }
    let old_split = split_context.and_then(|context| context.predecessor.as_ref()?.part.as_ref());
    if let (Some(predecessor), Some(old_split), Some(context)) = (&predecessor, old_split, split_context) {
        let streams = (&predecessor.bridges, &bridges);
        report.record_losses_at_sites(&predecessor.input, &input, old_split, split.as_ref(), context, streams).await?;
    }
    if let Some(predecessor) = &predecessor {
        site_streams::check_no_new_required_column(&predecessor.bridges, &bridges)?;
    } else if savepoint_manifest.is_some() && split.is_some() {
        report.losses.push(ExpectedLoss::new(LossKind::DoubledOutput, SITES_START_FROM_SCRATCH.into()));
    }

    // Only a dry run also shows the plans of the sites.
    let split_to_render = if dry_run { split.as_ref() } else { None };
    let response = SubmitResponse {
        job: if dry_run { String::new() } else { job.0.clone() },
        name: plan.name.clone(),
        plan: render_job_plans(&input, &options, &plan, split_to_render, split_context, "text").await?,
        notices,
        ..report.into_response(&consent, &plan)
    };

    // The savepoint becomes the job's first checkpoint. If consent is missing, the leader refuses the job, once it has added
    // the losses that depend on other jobs.
    let mut restore = None;
    if let Some((savepoint_root, savepoint_manifest)) = &loaded_savepoint {
        let manifest = build_first_manifest(savepoint_manifest, &plan);
        if !dry_run && consent::are_all_accepted(&response.losses) {
            let manifests = stores.open_job_store(&job, location).await?;
            manifests.import_savepoint_files(savepoint_root, savepoint_manifest).await?;
            manifests.write_manifest(&manifest).await?;
        }
        restore = Some((request.from_savepoint, CheckpointRecord::from_restored_manifest(&manifest, now)));
    }

    let submitted = SubmittedJob {
        job,
        at_ms: now,
        name: plan.name,
        sql: input.sql,
        vars: input.vars,
        models: hex_encode_models(&input.models),
        parallelism,
        plan: encoded_plan,
        state: state_root,
        restore,
        part: split,
        owned: None,
    };
    let response = LeaderResponse::Submit(response);
    Ok(LeaderEvent::Planned { id, dry_run, consent, submitted: Box::new(submitted), response })
}

/// The checkpoint directory or URL that the job's SQL sets, if any.
fn find_configured_state_root(plan: &Plan) -> Result<Option<String>> {
    let config = JobConfig::parse(&plan.config).map_err(|error| Error::invalid(error.to_string()))?;
    Ok(config.checkpoints.dir)
}

/// Makes a job use the edition and the streams of its predecessor. Returns the predecessor's streams.
async fn continue_edition_and_streams(
    predecessor_input: &PlanInput,
    input: &mut PlanInput,
    options: &mut PlanOptions,
    local_part: &mut JobPartSpec,
) -> Result<PlannedBridges> {
    input.edition = predecessor_input.edition;
    // Only the coordinator that the job was submitted to maps the streams. Sites follow it.
    if !local_part.is_top_tier() {
        return Ok(PlannedBridges::new());
    }

    let old_bridges = site_streams::continue_old_streams(predecessor_input, input, local_part).await?;
    options.cut = Some(local_part.clone());
    Ok(old_bridges)
}

/// A coordinator that is itself a site needs the edition that produces the streams that its parent expects.
async fn select_edition_expected_by_parent(
    input: &mut PlanInput,
    options: &PlanOptions,
    stream_fingerprint: u64,
) -> Result<()> {
    if stream_fingerprint != UNKNOWN_FINGERPRINT {
        input.select_newest_edition(options, |planned| matches_stream_fingerprint(planned, stream_fingerprint)).await?;
    }
    Ok(())
}

/// Lets changed operators take over a savepoint's state, if the SQL that wrote it is still known.
async fn record_state_successors(
    planned: &mut PlannedJob,
    predecessor_input: Option<&PlanInput>,
    savepoint_job: Option<&JobRecord>,
    planner: &PlannerBackend,
    options: &PlanOptions,
) {
    let savepoint_input = match (predecessor_input, savepoint_job) {
        (None, Some(record)) => {
            PlanInput::from_job_with_matching_edition(record, options.cut.clone(), planner.clone()).await.ok()
        }
        _ => None,
    };
    let Some(old_input) = predecessor_input.or(savepoint_input.as_ref()) else { return };

    let running_plan = None;
    planned.plan.heirs = state_transfer::find_state_successors(old_input, running_plan, options, planned).await;
}

/// The manifest of a new job's first checkpoint: the part of the savepoint that `plan` restores.
fn build_first_manifest(savepoint_manifest: &Manifest, plan: &Plan) -> Manifest {
    // The savepoint may have been the last (terminal) checkpoint of its job, but this job continues after it.
    let mut manifest = Manifest { terminal: false, ..savepoint_manifest.clone() };
    plan_state_transfer(&manifest, plan).drop_unused(&mut manifest);
    manifest
}

fn check_caller_may_submit(caller: &ApiCaller, job_name: &str) -> Result<()> {
    if caller.sees(job_name) {
        return Ok(());
    }

    let patterns = caller.jobs.join(", ");
    let message = format!("`{}` may submit jobs named {patterns}, but this job is named `{job_name}`", caller.name);
    Err(Error::new(ErrorCode::Denied, message))
}
