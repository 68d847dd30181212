//! Requests that need the planner or the checkpoint store. They run in background tasks, outside the leader's loop, on copies of
//! the data they need.

use super::core::{DescribeTarget, LeaderEvent, RequestId};
use super::mailbox::LeaderResponse;
use super::planning::PlannerBackend;
use super::stores::{CheckpointLocation, CheckpointStores};
use crate::access::ApiCaller;
use crate::manifests::{replacement, savepoint};
use crate::meta::{CheckpointRecord, JobRecord, JobRevision, PlanBasis, PlanChange, SubmittedJob, TierSplit, hex};
use crate::planner::{JobPartSpec, PlanOptions, PlannedBridges, PlannedJob, PlannerEdition, bridges};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{Epoch, JobId, OperatorId};
use ef_proto::job_config::JobConfig;
use ef_proto::plan::{OperatorKind, Plan, PlanOperator};
use ef_proto::state_loss::{left, summary};
use ef_proto::state_transfer::plan_state_transfer;
use ef_proto::wire::generated::control::*;
use ef_store::StoreOptions;
use std::collections::BTreeMap;
use std::sync::Arc;

mod preview;
mod state_transfer;
#[cfg(test)]
mod tests;
mod tier_split;

pub use tier_split::TierSplitContext;

type Result<T> = std::result::Result<T, Error>;

/// Maximum size of submitted SQL. Far more than users write, and small enough for a log entry.
const SQL_BYTES_MAX: usize = 256 << 10;

/// Maximum size of a submission's encoded plan.
const PLAN_BYTES_MAX: usize = 384 << 10;

/// The inputs of planning: SQL, variables, model files and planner edition (the version of the planning rules).
#[derive(Default)]
struct PlanInput {
    sql: String,
    vars: BTreeMap<String, String>,
    models: BTreeMap<String, Vec<u8>>,
    edition: PlannerEdition,
    planner: PlannerBackend,
}

impl PlanInput {
    fn of(job: &JobRecord, planner: PlannerBackend) -> Result<PlanInput> {
        let damaged = || Error::corrupt("a model in the coordinator's state cannot be decoded");
        let read = |(path, model): (&String, &String)| Ok((path.clone(), hex::decode(model).ok_or_else(damaged)?));
        let models = job.models.iter().map(read).collect::<Result<_>>()?;
        Ok(PlanInput {
            sql: job.sql.clone(),
            vars: job.vars.clone(),
            models,
            edition: PlannerEdition::default(),
            planner,
        })
    }

    /// Returns the input for replanning a job, with the version of the planning rules that reproduces the job's current
    /// operators and streams.
    async fn dated(job: &JobRecord, cut: Option<JobPartSpec>, planner: PlannerBackend) -> Result<PlanInput> {
        let mut text = PlanInput::of(job, planner)?;
        let Ok(plan) = Plan::decode(&job.plan) else { return Ok(text) };
        let streams = job.part.as_ref().map_or(0, |part| part.bridges);
        let fits = |planned: &PlannedJob| {
            // A guard has no state, but its id shows whether the join before it holds rows back.
            let matters = |op: &PlanOperator| op.kind.has_state() || matches!(op.kind, OperatorKind::Guard(_));
            let has = |op: &PlanOperator| !matters(op) || planned.plan.operator(op.id).is_some();
            [0, bridges::fingerprint(&planned.bridges)].contains(&streams) && plan.operators.iter().all(has)
        };

        // Look for the version of the planning rules that reproduces the job's plan. Ignore errors: they recur when
        // the caller plans the SQL.
        let _ = text.date(&PlanOptions { cut, ..PlanOptions::default() }, fits).await;
        Ok(text)
    }

    /// Selects the newest version of the planning rules whose plan satisfies `fits`. Returns whether there is one.
    async fn date(&mut self, options: &PlanOptions, fits: impl Fn(&PlannedJob) -> bool) -> Result<bool> {
        let first = self.edition;
        let planned = self.plan(options.clone()).await;
        match &planned {
            Ok(planned) if fits(planned) => return Ok(true),
            Ok(planned) if !planned.is_corrected => return Ok(false),
            // Newer rules may refuse a job that is already running.
            _ => {}
        }

        for edition in PlannerEdition::EARLIER {
            self.edition = edition;
            if self.plan(options.clone()).await.is_ok_and(|planned| fits(&planned)) {
                return Ok(true);
            }
        }
        self.edition = first;
        planned.map(|_| false)
    }

    /// Changed SQL keeps the planning rules of its job, but must not do what the newest rules refuse.
    async fn check_revision(&self, old: &PlanInput, options: &PlanOptions) -> Result<()> {
        let is_changed = self.sql != old.sql || self.vars != old.vars;
        if is_changed
            && self.edition != PlannerEdition::default()
            && options.cut.as_ref().is_none_or(JobPartSpec::is_top)
        {
            self.plan_in_edition(options.clone(), PlannerEdition::default()).await?;
        }
        Ok(())
    }

    /// Selects the newest version of the planning rules that restores all of a savepoint, preferably with its guards.
    async fn date_by_savepoint(&mut self, options: &PlanOptions, manifest: &Manifest) -> Result<()> {
        let fits = |planned: &PlannedJob| savepoint::check(manifest, &planned.plan, false).is_ok();
        let is_writer = |planned: &PlannedJob| planned.plan.state_description == manifest.state_description;
        if !self.date(options, is_writer).await?
            && !self.date(options, |planned| fits(planned) && savepoint::has_guards(manifest, &planned.plan)).await?
            && !self.date(options, fits).await?
        {
            self.edition = PlannerEdition::default();
        }
        Ok(())
    }

    async fn plan(&self, options: PlanOptions) -> Result<PlannedJob> {
        self.plan_in_edition(options, self.edition).await
    }

    async fn plan_in_edition(&self, options: PlanOptions, edition: PlannerEdition) -> Result<PlannedJob> {
        let options = serde_json::to_string(&PlanOptions { edition, ..options }).expect("plain data always serializes");
        let sql = self.sql.clone();
        let vars = self.vars.clone();
        let models = self.models.clone();
        self.planner.plan(PlanRequest { sql, vars, models, options }).await
    }
}

/// The planner that this coordinator uses.
fn planner_of(division: Option<&TierSplitContext>) -> PlannerBackend {
    division.map(|division| division.planner.clone()).unwrap_or_default()
}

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
    check_length("SQL", sql.len(), SQL_BYTES_MAX)?;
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
            tier_split::inherit_state(old, &text, cut).await?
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
    check_length("plan", encoded.len(), PLAN_BYTES_MAX)?;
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
        tier_split::check_columns(&waiting, &bridges)?;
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
        plan: tier_split::show(&text, &options, &planned, shown_part, division.as_ref(), "text").await?,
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

/// The state that a job would lose by switching to a new revision of its SQL.
#[derive(Default)]
struct StateLossReport {
    mapping: Vec<StateMapping>,
    left: tier_split::ChangedSiteOperators,
    at_sites: Vec<StateMapping>,
}

impl StateLossReport {
    async fn look_at_sites(
        &mut self,
        old: &PlanInput,
        new: &PlanInput,
        part: &TierSplit,
        division: &TierSplitContext,
    ) -> Result<()> {
        self.left = tier_split::left(old, new, part, &division.cut).await?;
        self.at_sites = tier_split::at_sites(&self.left, division);
        Ok(())
    }

    /// Rejects new SQL for a job if it would drop operator state, or rows still buffered at edge sites.
    fn check(&self, old: &PlannedBridges, new: &PlannedBridges) -> Result<()> {
        let checked = tier_split::check_state(&self.left).and_then(|()| tier_split::check_tables(old, new));
        checked.map_err(|error| self.with_loss_details(error))
    }

    /// Extends an error about state that cannot be restored with a list of what `--allow-non-restored-state` would drop.
    fn with_loss_details(&self, error: Error) -> Error {
        let all = [&self.mapping[..], &self.at_sites].concat();
        match summary(left(&all).lost).filter(|_| error.kind == Some(ErrorKind::StateLoss)) {
            Some(lost) => error.with_message(format!("{}: then {lost}", error.message)),
            None => error,
        }
    }
}

fn check_length(what: &str, bytes: usize, most: usize) -> Result<()> {
    if bytes <= most {
        Ok(())
    } else {
        Err(Error::invalid(format!("the {what} has {bytes} bytes; at most {most} are accepted")))
    }
}

/// Hex-encodes the metadata of a job's ML models, for storage in the replicated log.
fn written(models: &BTreeMap<String, Vec<u8>>) -> BTreeMap<String, String> {
    models.iter().map(|(path, model)| (path.clone(), hex::encode(model))).collect()
}

/// Plans a job's current SQL with a new parallelism.
pub async fn replan(
    id: RequestId,
    job: JobRecord,
    request: RescaleJobRequest,
    cut: Option<JobPartSpec>,
) -> Result<LeaderEvent> {
    let basis = PlanBasis::of(&job);
    let mut overrides = job.overrides.clone();
    if request.parallelism.is_some() {
        overrides.clear(); // the new parallelism applies to every operator that the request does not name
    }

    for (operator, parallelism) in &request.operators {
        let operator = u64::from_str_radix(operator, 16)
            .map_err(|_| Error::invalid(format!("`{operator}` is not an operator's id")))?;
        overrides.insert(OperatorId(operator), *parallelism);
    }

    let parallelism = request.parallelism.or(job.parallelism);
    let old = Plan::decode(&job.plan)?;
    let text = PlanInput::dated(&job, cut.clone(), PlannerBackend::default()).await?;
    let options = PlanOptions {
        name: job.name.clone(),
        parallelism,
        overrides: overrides.clone(),
        cut,
        ..PlanOptions::default()
    };

    let mut planned = text.plan(options).await?.plan;
    planned.heirs = old.heirs;
    if planned.max_parallelism != old.max_parallelism {
        return Err(Error::new(
            ErrorCode::Internal,
            "replanning has changed the job's number of key groups, which must stay the same",
        ));
    }

    let plan = planned.encode();
    let change = Box::new(PlanChange { plan, parallelism, overrides, text: None });
    Ok(LeaderEvent::Replanned { id, job: job.id, basis, dry_run: request.dry_run, change, response: None })
}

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
    check_length("SQL", sql.len(), SQL_BYTES_MAX)?;
    let basis = PlanBasis::of(&job);
    let parallelism = request.parallelism.or(job.parallelism);
    let planner = planner_of(division.as_ref());
    let before =
        PlanInput::dated(&job, division.as_ref().map(|division| division.cut.clone()), planner.clone()).await?;
    let text = PlanInput { sql, vars, models, edition: before.edition, planner };

    let waiting = match &mut division {
        Some(TierSplitContext { cut, .. }) if cut.is_top() && job.part.is_some() => {
            tier_split::inherit_state(&before, &text, cut).await?
        }
        Some(TierSplitContext { cut, planner: PlannerBackend::Above(_), .. }) => {
            tier_split::keep_streams(&before, &text, (job.part.as_ref(), request.part.as_mut()), cut).await?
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

    tier_split::check_columns(&waiting, &bridges)?;
    if let Some(manifest) = &manifest {
        replacement::check_state(manifest, &plan, lets_state_go).map_err(|error| lost.with_loss_details(error))?;
        notices.extend(savepoint::list_notices(manifest, &plan));
    }

    let encoded = plan.encode();
    check_length("plan", encoded.len(), PLAN_BYTES_MAX)?;
    let shown_part = part.as_ref().filter(|_| dry_run);
    let shown = tier_split::show(&text, &options, &plan, shown_part, division.as_ref(), "text").await?;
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

pub async fn explain(request: ExplainRequest, division: Option<TierSplitContext>) -> Result<LeaderResponse> {
    let ExplainRequest { sql, name, vars, parallelism, format, models } = request;
    let cut = division.as_ref().map(|division| division.cut.clone());
    let options = PlanOptions { name, parallelism, cut, ..PlanOptions::default() };
    let source =
        PlanInput { sql, vars, models, edition: PlannerEdition::default(), planner: planner_of(division.as_ref()) };
    let mut made = source.plan(options.clone()).await?;
    let part = tier_split::part(&source, division.as_ref(), None, &mut made).await?;
    let mut text = tier_split::show(&source, &options, &made.plan, part.as_ref(), division.as_ref(), &format).await?;
    if matches!(format.as_str(), "" | "text") {
        text =
            ef_proto::guarantees::append_paths(&text, part.as_ref().map_or(&made.guarantees, |part| &part.guarantees));
    }
    Ok(LeaderResponse::Explain(ExplainResponse { text }))
}

pub async fn describe(
    stores: Arc<CheckpointStores>,
    what: DescribeTarget,
    place: Option<Result<CheckpointLocation>>,
    names: BTreeMap<JobId, String>,
) -> Result<LeaderResponse> {
    let (manifest, path) = match what {
        DescribeTarget::Savepoint(_, path) => (savepoint::load(&path, &StoreOptions::default()).await?.1, path),
        DescribeTarget::Checkpoint(request, job) => {
            let place = place.unwrap_or_else(|| Err(Error::new(ErrorCode::NotFound, "the job no longer exists")))?;
            let manifests = stores.job(&job, place).await?;
            let epoch = Epoch(request.epoch);
            let path = manifests.root().show(&ef_proto::checkpoint::path::manifest(epoch)).to_string();
            (manifests.get(epoch).await?, path)
        }
    };

    let mut described = crate::manifests::describe(&manifest);
    described.path = path;
    described.job_name = names.get(&manifest.job).cloned().unwrap_or_default();
    Ok(LeaderResponse::State(described))
}
