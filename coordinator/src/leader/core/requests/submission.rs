//! Submits a job in two steps. First the job gets an id, and its SQL goes to the planner in the background. When the
//! plan arrives, the job is checked against the other jobs, and proposed to the replicated log.
//!
//! A site is a child coordinator, such as a gateway, that runs a part of this coordinator's jobs. A job's split (the
//! field `part`) records how it is divided among tiers, and the id by which sites know it. `CLUSTER` is false in builds
//! for a single device; testing it leaves the cluster's code out of them.

use super::RequestHandler;
use super::repeated_output::{check_not_started_twice, list_repeated_output};
use super::resumption::{
    build_request_from_recovery_path, check_for_unused_saved_state, decode_hex_models, fill_in_resume_request,
};
use crate::access::{CallerRole, PARENT};
use crate::consent::{self, Consent};
use crate::leader::core::controller::PREVIEW_TIMEOUT_MS;
use crate::leader::core::effects::LeaderEffect;
use crate::leader::core::job::notices::report_unrestored_state;
use crate::leader::core::job::residency::explain_why_plan_needs_site;
use crate::leader::core::tier_split::{choose_tier_split, parse_tier_split_from_parent};
use crate::leader::core::views::ClusterView;
use crate::leader::mailbox::LeaderResponse;
use crate::meta::{JobRecord, MetaCommand, OwnedSubmission, SitePartsMode, SubmittedJob, TierSplit};
use crate::planner::JobPartSpec;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::JobId;
use ef_proto::keys::hash_bytes;
use ef_proto::placement::Tier;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::{ExplainRequest, SubmitRequest, SubmitResponse};
use std::collections::BTreeSet;

/// A job id includes at most this many characters of the job's name, and as many of its site's name.
const SLUG_CHARS_MAX: usize = 40;

const PREVIEWS_MAX: usize = 8;

impl RequestHandler<'_> {
    pub fn submit_or_replace_job(&mut self, request: SubmitRequest) -> Result<(), Error> {
        let is_from_parent = request.part.is_some();
        if is_from_parent {
            self.submit_job_from_parent(request)
        } else if request.replace.is_empty() {
            self.submit_new_job(request, None)
        } else {
            self.start_planning_sql_replacement(request)
        }
    }

    /// `owned` is set for a job of `efctl apply`.
    pub fn submit_new_job(
        &mut self,
        mut request: SubmitRequest,
        owned: Option<Box<OwnedSubmission>>,
    ) -> Result<(), Error> {
        if CLUSTER && !request.resume.is_empty() {
            fill_in_resume_request(&mut request, &self.view)?;
        }

        let job_id = self.generate_job_id(&request.name);
        self.start_planning_job(request, job_id, owned)
    }

    fn generate_job_id(&mut self, job_name: &str) -> JobId {
        let slug: String = job_name
            .chars()
            .filter(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
            .take(SLUG_CHARS_MAX)
            .collect();
        let prefix = if slug.is_empty() { "job" } else { &slug };

        let mut job_id = JobId(format!("{prefix}-{}", self.generate_random_id()));
        while self.view.meta.jobs.contains_key(&job_id) {
            job_id.0.push_str(&self.generate_random_id());
        }
        job_id
    }

    /// At an edge site, submits a job received from the parent coordinator, or replaces its SQL if the job exists. A
    /// job that has ended is restarted; it keeps its state only if it had finished normally.
    fn submit_job_from_parent(&mut self, mut request: SubmitRequest) -> Result<(), Error> {
        let Some(part) = &request.part else { return Ok(()) };
        if self.view.caller.right != CallerRole::Local {
            let message = "the submit request is refused: only a site's own coordinator may set `part` in a submission";
            return Err(Error::new(ErrorCode::Denied, message));
        }
        if part.job.is_empty() || !part.job.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.')) {
            return Err(Error::invalid(format!(
                "the submit request's field `part.job` is {:?}, which is not the id of a job",
                part.job
            )));
        }

        let job_id = derive_job_id_at_site(&part.job, &self.view.config.site);
        if self.view.meta.jobs.get(&job_id).is_some_and(|job| !job.state.has_ended()) {
            request.replace = job_id.0;
            return self.start_planning_sql_replacement(request);
        }
        self.start_planning_job(request, job_id, None)
    }

    /// A preview is a job that shows the first result rows of SQL before it is submitted. Its id marks it as a preview,
    /// so that any leader ends it. `background/preview.rs` removes the side effects from its plan.
    pub fn submit_preview_job(&mut self, request: SubmitRequest) -> Result<(), Error> {
        let previews = self.view.meta.jobs.values().filter(|job| job.id.is_preview() && !job.state.has_ended());
        if previews.count() >= PREVIEWS_MAX {
            let message = format!(
                "too many SQL previews: {PREVIEWS_MAX} previews run already; each ends within {} s",
                PREVIEW_TIMEOUT_MS / 1000
            );
            return Err(Error::new(ErrorCode::Unavailable, message));
        }

        let SubmitRequest { sql, name, vars, models, .. } = request;
        let preview = SubmitRequest { sql, name, vars, models, parallelism: Some(1), ..SubmitRequest::default() };
        let job_id = JobId(format!("{}{}{}", JobId::PREVIEW, self.generate_random_id(), self.generate_random_id()));
        self.start_planning_job(preview, job_id, None)
    }

    pub fn explain_sql(&mut self, mut request: ExplainRequest) -> Result<(), Error> {
        // The web UI explains the SQL of submitted jobs, and does not have their model, function and descriptor files.
        if CLUSTER && request.models.is_empty() && self.view.caller.sees(&request.name) {
            let jobs = self.view.meta.jobs.values().filter(|job| job.name == request.name && job.sql == request.sql);
            if let Some(job) = jobs.max_by_key(|job| (!job.state.has_ended(), job.submitted_at_ms)) {
                request.models = decode_hex_models(&job.models);
            }
        }

        let placeholder_id = JobId("JOB".into());
        let restored_job = None;
        let split = choose_tier_split(&placeholder_id, restored_job, self.view.meta, self.view.config);
        self.outbox.push(LeaderEffect::Explain { id: self.request_id, request, part_spec: split });
        Ok(())
    }

    fn start_planning_job(
        &mut self,
        request: SubmitRequest,
        job_id: JobId,
        owned: Option<Box<OwnedSubmission>>,
    ) -> Result<(), Error> {
        let view = self.view;
        let savepoint = &request.from_savepoint;
        let restore_path = if savepoint.is_empty() { None } else { Some(view.resolve_savepoint_path(savepoint)?) };
        let restored_job = restore_path.as_ref().and_then(|path| view.find_owner_of_saved_state(savepoint, path));

        // The earlier job whose operators at sites the new one takes over, and whose split it therefore keeps.
        let predecessor = match &restore_path {
            Some(path) => view.find_predecessor_with_site_state(savepoint, path),
            // A job without a checkpoint may still have state at its sites.
            None => view.meta.jobs.get(&JobId(request.resume.clone())).filter(|job| job.parts == SitePartsMode::Held),
        };
        let split_owner = predecessor.map_or(&job_id, |job| &job.id);
        let split = self.choose_tier_split_for_request(&request, split_owner, restored_job)?;

        self.outbox.push(LeaderEffect::Plan {
            id: self.request_id,
            request,
            job: job_id,
            savepoint_path: restore_path,
            state_root: view.config.state.clone(),
            part_spec: split,
            ownership: owned,
        });
        Ok(())
    }

    pub(super) fn choose_tier_split_for_request(
        &self,
        request: &SubmitRequest,
        job_id: &JobId,
        restored_job: Option<&JobRecord>,
    ) -> Result<Option<JobPartSpec>, Error> {
        let ClusterView { meta, config, .. } = self.view;
        match &request.part {
            Some(part) => parse_tier_split_from_parent(part, config).map(Some),
            None => Ok(choose_tier_split(job_id, restored_job, meta, config)),
        }
    }

    pub fn propose_planned_job(
        &mut self,
        submitted: SubmittedJob,
        mut response: LeaderResponse,
        consent: &Consent,
        dry_run: bool,
    ) -> Result<(), Error> {
        // Only planning reveals that the SQL names a savepoint. The job is then planned again, with that state.
        if CLUSTER && let Some(request) = build_request_from_recovery_path(&submitted, consent, dry_run) {
            return self.start_planning_job(request, submitted.job, submitted.owned);
        }

        if CLUSTER && submitted.restore.is_some() {
            check_restored_job_needs_no_site(&submitted, self.view.config.tier)?;
        }

        let mut state_mapping = Vec::new();
        if let LeaderResponse::Submit(response) = &mut response {
            if CLUSTER {
                self.compare_with_other_jobs(&submitted, response, consent)?;
            }
            self.add_site_warnings(response, submitted.part.as_ref());
            if !dry_run {
                consent::check_submission_accepted(response)?;
            }
            state_mapping.clone_from(&response.mapping);
        }
        if dry_run {
            self.reply(response);
            return Ok(());
        }

        let job_id = submitted.job.clone();
        let submitted_at_ms = submitted.at_ms;
        let restored_epoch = submitted.restore.as_ref().map(|(_, checkpoint)| checkpoint.epoch);
        self.propose_then_reply(MetaCommand::Submit(Box::new(submitted)), response);

        if let Some(epoch) = restored_epoch {
            let job = self.view.meta.jobs.get(&job_id);
            report_unrestored_state(&job_id, job, epoch, &state_mapping, self.outbox, submitted_at_ms);
        }
        Ok(())
    }

    /// Adds the output that the job would repeat to the response's losses.
    fn compare_with_other_jobs(
        &self,
        submitted: &SubmittedJob,
        response: &mut SubmitResponse,
        consent: &Consent,
    ) -> Result<(), Error> {
        if self.view.caller.name == PARENT || submitted.job.is_preview() {
            return Ok(());
        }
        check_not_started_twice(submitted, self.view.meta)?;

        // `efctl apply` has its own rules, which the log enforces.
        if submitted.owned.is_none() {
            if self.outbox.has_pending_job_named(&submitted.name) {
                let message =
                    format!("another job named `{}` is being submitted; see `efctl get jobs`", submitted.name);
                return Err(Error::new(ErrorCode::Conflict, message));
            }
            response.losses.extend(consent.list_losses(&list_repeated_output(submitted, &self.view)));
        }

        let notice = check_for_unused_saved_state(submitted, &self.view)?;
        response.notices.extend(notice.filter(|_| response.losses.is_empty()));
        Ok(())
    }

    /// Marks the offline sites in a response, and warns about the workers that sites take the place of.
    pub(super) fn add_site_warnings(&self, response: &mut SubmitResponse, split: Option<&TierSplit>) {
        for state_loss in &mut response.at_sites {
            state_loss.away = self.view.sites.is_offline(&state_loss.site);
        }

        if let Some(split) = split {
            self.warn_about_bypassed_workers(response, split);
        }
    }

    /// Once a tier has sites, they read its tables, and this cluster's workers in that tier do not.
    fn warn_about_bypassed_workers(&self, response: &mut SubmitResponse, split: &TierSplit) {
        let tiers: BTreeSet<Tier> = split.places.iter().filter_map(|constraint| constraint.tier).collect();
        for tier in tiers {
            let mut idle = self.view.workers.iter().filter(|(_, worker)| !worker.is_lost && worker.hello.tier == tier);
            let Some((first, _)) = idle.next() else { continue };
            let workers = match 1 + idle.count() {
                1 => format!("worker `{first}`"),
                count => format!("the {count} workers of this cluster that are in the same tier"),
            };
            response.notices.push(format!("tables in tier {tier} run at the sites of this tier, and not on {workers}"));
        }
    }
}

/// A job without state waits for the site that it needs. One with state cannot, because state does not move to sites.
fn check_restored_job_needs_no_site(submitted: &SubmittedJob, here: Tier) -> Result<(), Error> {
    let Some(reason) = explain_why_plan_needs_site(&Plan::decode(&submitted.plan)?, here) else { return Ok(()) };
    Err(Error::invalid(format!("{reason}. Saved state cannot move to a site, so submit the job without it")))
}

/// Returns the job id under which an edge site runs its part of the parent's job. Connectors derive names in external
/// systems from it, so it is unique per site and never changes.
fn derive_job_id_at_site(parent_job_id: &str, site: &str) -> JobId {
    let slug: String =
        site.chars().take(SLUG_CHARS_MAX).map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    JobId(format!("{parent_job_id}.{slug}-{:08x}", hash_bytes(site.as_bytes()) as u32))
}
