//! Replaces a job's SQL in two steps. First the new SQL is planned and compared with the latest checkpoint, in the
//! background while the job keeps running. Then it is proposed as the job's next revision.
//!
//! A site is a child coordinator, such as a gateway, that runs a part of this coordinator's jobs. A job's split (the
//! field `part`) records how it is divided among tiers, and the id by which sites know it. A revision is a numbered
//! version of a job's SQL.

use super::RequestHandler;
use crate::leader::core::effects::LeaderEffect;
use crate::leader::core::job::residency::explain_why_plan_needs_site;
use crate::leader::core::slots::SlotRequest;
use crate::leader::core::tier_split::tier_split_to_wire;
use crate::leader::core::views::check_job_not_owned_by_parent;
use crate::leader::mailbox::LeaderResponse;
use crate::meta::{JobRecord, JobState, PendingJobChange, PlanChange, hex};
use crate::planner::VERSION;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::JobId;
use ef_proto::job_config::JobConfig;
use ef_proto::plan::{self, Plan};
use ef_proto::wire::generated::control::{SubmitRequest, SubmitResponse};

/// The states in which a job's SQL can be replaced.
const REPLACEABLE: [JobState; 4] = [JobState::Running, JobState::Deploying, JobState::Restarting, JobState::Pending];

impl<'a> RequestHandler<'a> {
    pub(super) fn start_planning_sql_replacement(&mut self, request: SubmitRequest) -> Result<(), Error> {
        let job = self.find_job_with_replaceable_sql(&request.replace)?;
        let is_from_parent = request.part.is_some(); // only the parent coordinator sends a split
        if !is_from_parent {
            check_job_not_owned_by_parent(job, "replace the SQL of")?;
        }

        if let Some(revision) = find_revision_identical_to_request(job, &request) {
            let mut plan = plan::text(&Plan::decode(&job.plan)?);
            self.view.redact_texts(job, [&mut plan]);
            self.reply(LeaderResponse::Submit(SubmitResponse {
                job: job.id.0.clone(),
                name: job.name.clone(),
                plan,
                revision,
                unchanged: true,
                ..SubmitResponse::default()
            }));
            return Ok(());
        }
        self.view.check_no_plan_change_pending(job)?;
        check_expected_revision(job, request.expected_revision)?;

        let last_completed = job.latest_checkpoint().map(|checkpoint| checkpoint.epoch);
        let loaded = self.view.executions.get(&job.id).and_then(|execution| execution.checkpoints.latest_manifest());
        let manifest = loaded.filter(|manifest| Some(manifest.epoch) == last_completed).cloned();
        let split = self.choose_tier_split_for_request(&request, &job.id, Some(job))?;

        self.outbox.push(LeaderEffect::Replace {
            id: self.request_id,
            job: job.id.clone(),
            request,
            manifest,
            part_spec: split,
        });
        Ok(())
    }

    /// Called once the new SQL has been planned and found compatible with the job's state.
    pub fn propose_sql_replacement(
        &mut self,
        job_id: &JobId,
        mut change: PlanChange,
        mut response: SubmitResponse,
        dry_run: bool,
    ) -> Result<(), Error> {
        let job = self.find_job_with_replaceable_sql(&job_id.0)?;
        let old_tasks = Plan::decode(&job.plan)?.tasks();
        let new_plan = Plan::decode(&change.plan)?;
        let is_changed = change.text.as_ref().is_some_and(|new| new.sql != job.sql || new.vars != job.vars);
        if CLUSTER
            && is_changed
            && job.has_run()
            && let Some(reason) = explain_why_plan_needs_site(&new_plan, self.view.config.tier)
        {
            return Err(Error::invalid(reason));
        }

        let new_tasks = new_plan.tasks();
        let regions: Vec<u32> = (0..old_tasks.regions.max(new_tasks.regions)).collect();

        // A waiting job need not fit if the autoscaler will lower its parallelism.
        let will_shrink = CLUSTER && job.state == JobState::Pending && is_autoscaling_enabled(&new_plan);
        let slots = SlotRequest { job_id, tasks: &new_tasks, regions: &regions };
        if !will_shrink && let Err(reason) = self.view.slot_planner().check_slots_available(slots) {
            let message = format!("the new revision would not fit on the workers: {reason}");
            return Err(Error::new(ErrorCode::Conflict, message));
        }

        // After a restore from a backup, sites may know higher numbers, and would ignore one that is reused.
        let revision = job.next_revision().max(self.view.sites.highest_revision_at_sites(job) + 1);
        response.revision = revision;
        let new_split = change.text.as_ref().and_then(|new_sql| new_sql.part.as_ref());
        self.add_site_warnings(&mut response, new_split);
        if dry_run {
            self.reply(LeaderResponse::Submit(response));
            return Ok(());
        }

        change.text.get_or_insert_default().revision = revision;
        let message = format!("revision {revision} takes the place of revision {}", job.revision);
        self.propose_plan_change(job_id.clone(), change, regions, message, LeaderResponse::Submit(response));
        Ok(())
    }

    fn find_job_with_replaceable_sql(&self, id_or_name: &str) -> Result<&'a JobRecord, Error> {
        let job = self.view.find_job_in_state(id_or_name, &REPLACEABLE, "replace the SQL of")?;
        if self.view.executions.get(&job.id).is_some_and(|execution| execution.checkpoints.machine().is_ending()) {
            let message = format!("job `{}` is about to finish: it has read all its inputs", job.name);
            return Err(Error::new(ErrorCode::Conflict, message));
        }
        Ok(job)
    }
}

/// New SQL that is based on another revision would silently undo the changes since.
fn check_expected_revision(job: &JobRecord, expected: u32) -> Result<(), Error> {
    const ANY_REVISION: u32 = 0;
    if expected == ANY_REVISION || expected == job.revision {
        return Ok(());
    }

    let message = format!(
        "job `{}` runs revision {}, but this change was made for revision {expected}; compare it with the job's current SQL",
        job.name, job.revision
    );
    Err(Error::new(ErrorCode::Conflict, message))
}

fn is_autoscaling_enabled(plan: &Plan) -> bool {
    JobConfig::parse(&plan.config).is_ok_and(|config| config.scheduling.autoscale.is_some_and(|options| options.acts))
}

/// Returns the revision number if the job already has this SQL, or is about to get it.
fn find_revision_identical_to_request(job: &JobRecord, request: &SubmitRequest) -> Option<u32> {
    let pending = job.pending.as_ref();
    let latest =
        pending.and_then(PendingJobChange::pending_sql_revision).cloned().unwrap_or_else(|| job.current_sql_revision());
    let has_same_parallelism = request.parallelism.is_none_or(|requested| has_uniform_parallelism(job, requested));
    let has_same_split = if request.part.is_some() {
        request.part == latest.part.as_ref().map(tier_split_to_wire)
    } else {
        // Another version of EdgeFlow may split the same SQL across tiers differently.
        latest.part.as_ref().is_none_or(|split| split.version == VERSION)
    };
    let encoded_models = request.models.iter().map(|(path, model)| (path.clone(), hex::encode(model)));

    let is_identical = has_same_parallelism
        && has_same_split
        && latest.sql == request.sql
        && latest.vars == request.vars
        && latest.models == encoded_models.collect();
    is_identical.then_some(latest.revision)
}

/// Whether the job, after any pending change, has this parallelism and no operator overrides it.
fn has_uniform_parallelism(job: &JobRecord, parallelism: u32) -> bool {
    match job.pending.as_ref().and_then(|pending| pending.rescale.as_ref()) {
        Some(change) => change.parallelism == Some(parallelism) && change.overrides.is_empty(),
        None => job.parallelism == Some(parallelism) && job.overrides.is_empty(),
    }
}
