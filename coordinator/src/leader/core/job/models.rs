//! Switches a job's ML model versions at a checkpoint barrier.
//!
//! The model service reports the desired versions. The decision log gives this set of versions a generation number; all
//! workers load the new set alongside the current one; the next barrier carries it; and that barrier's checkpoint
//! makes it current. If the checkpoint fails, some subtasks have switched without a checkpoint, so the regions that use
//! models restart from the last one.
//!
//! A model's production version is its champion, and a version on trial is its candidate.
//!
//! A reference is a model as the SQL names it. An assignment gives each reference its versions (a `ServedModel`). The
//! job's record holds the current and the next assignment in `job.scoring`.

use super::context::JobContext;
use super::regions::FailoverRegions;
use crate::checkpoint_machine::CheckpointCause;
use crate::leader::core::workers::{WorkerDeployment, truncate_error_message};
use crate::leader::mailbox::{DesiredModelVersions, RejectedModelVersions};
use crate::meta::{JobModelVersions, JobRecord, MetaCommand, ModelAssignmentChange};
use crate::stall::{StallKind, StallReason};
use ef_proto::error::{Error, ErrorCode, ErrorSubject};
use ef_proto::features::Feature;
use ef_proto::ids::WorkerId;
use ef_proto::model::{ModelAssignment, ModelReference, ServedModel};
use ef_proto::plan::Plan;
use ef_proto::rpc::AgentCommand;
use std::collections::BTreeMap;

/// Delay before retrying model versions that a worker could not fetch.
const RETRY_DELAY_MS: u64 = 10_000;

const NEVER_RETRY_MS: u64 = u64::MAX;

/// The generation of an assignment without models.
const NO_GENERATION: u32 = 0;

/// The progress of one job's switch to new ML model versions.
#[derive(Default)]
pub struct ModelSwitch {
    /// The models that the job's SQL names.
    references: Vec<ModelReference>,
    desired: DesiredModelVersions,
    /// Whether an `Assign` command for the job has been proposed to the replicated log.
    is_proposed: bool,
    /// For each deployment that was asked to load the next versions: whether it has loaded them.
    load_requests: BTreeMap<WorkerDeployment, bool>,
    is_checkpoint_requested: bool,
    rejections: Vec<Rejection>,
    /// Set if a barrier may have switched subtasks to the next versions, but its checkpoint will not complete.
    is_interrupted: bool,
    /// Whether the last attempt to start the job found a model without a usable version.
    is_version_missing: bool,
}

/// Model versions that a worker could not load.
struct Rejection {
    versions: RejectedModelVersions,
    retry_at_ms: u64,
}

/// Whether the replicated log holds the model versions that a job's tasks will start with.
pub enum InitialModels {
    Assigned,
    /// The model service or the replicated log has yet to respond.
    Pending,
    /// A model has no usable version, for this reason.
    Unavailable(String),
}

impl ModelSwitch {
    pub fn new(plan: &Plan) -> ModelSwitch {
        let references = if Feature::Learning.is_built() { plan.references() } else { Vec::new() };
        ModelSwitch { references, ..ModelSwitch::default() }
    }

    pub fn model_references(&self) -> &[ModelReference] {
        &self.references
    }

    pub fn is_version_missing(&self) -> bool {
        self.is_version_missing
    }

    pub fn has_references(&self) -> bool {
        !self.references.is_empty()
    }

    pub fn desired_versions(&self) -> &DesiredModelVersions {
        &self.desired
    }

    /// Also forgets the rejections of versions that are no longer desired.
    pub fn set_desired_versions(&mut self, desired: DesiredModelVersions) {
        self.rejections.retain(|rejection| {
            let rejected = &rejection.versions.served;
            matches!(desired.get(&rejected.reference), Some(Ok(served)) if served == rejected)
        });
        self.desired = desired;
    }

    pub fn list_rejected_versions(&self) -> Vec<RejectedModelVersions> {
        self.rejections.iter().map(|rejection| rejection.versions.clone()).collect()
    }

    /// When versions that a worker could not fetch may be tried again.
    pub fn next_retry_ms(&self, now: u64) -> Option<u64> {
        self.rejections.iter().map(|rejection| rejection.retry_at_ms).filter(|retry_ms| *retry_ms > now).min()
    }

    pub fn is_interrupted(&self) -> bool {
        self.is_interrupted
    }

    pub fn set_interrupted(&mut self, is_interrupted: bool) {
        self.is_interrupted = is_interrupted;
    }

    /// Proposes the versions that the job's tasks will start with, unless the replicated log already holds them.
    /// `is_in_use` means that a region which uses the current versions is still deployed.
    pub fn assign_initial_versions(
        &mut self,
        restored: &ModelAssignment,
        is_in_use: bool,
        context: &mut JobContext<'_>,
    ) -> InitialModels {
        self.is_version_missing = false;
        if self.is_proposed {
            return InitialModels::Pending;
        }
        let assigned = &context.job.scoring;
        if assigned.current.is_empty() && self.references.is_empty() {
            return InitialModels::Assigned;
        }

        let mut models = Vec::new();
        for reference in &self.references {
            match self.choose_initial_version(reference, restored, &assigned.current, is_in_use) {
                Some(Ok(served)) => models.push(served),
                Some(Err(reason)) => {
                    self.is_version_missing = true;
                    return InitialModels::Unavailable(reason);
                }
                None => return InitialModels::Pending,
            }
        }
        if models == assigned.current.models {
            return InitialModels::Assigned;
        }

        let generation = choose_initial_generation(&models, assigned.generation, restored);
        self.propose_assignment(ModelAssignmentChange::Start(ModelAssignment { generation, models }), context);
        InitialModels::Pending
    }

    /// Returns None if the model service has not resolved the reference yet, and an error if it has no usable version.
    fn choose_initial_version(
        &self,
        reference: &ModelReference,
        restored: &ModelAssignment,
        current: &ModelAssignment,
        is_in_use: bool,
    ) -> Option<Result<ServedModel, String>> {
        // The restored checkpoint's versions take priority, so that replayed rows get the same predictions.
        if let Some(served) = find_usable_version(restored, reference) {
            return Some(Ok(served.clone()));
        }

        // Otherwise follow the champion, so that a job whose first version cannot be loaded recovers with the next.
        let desired = self.desired.get(&reference.to_string());
        if let Some(served) = find_usable_version(current, reference) {
            let has_new_champion = matches!(desired, Some(Ok(desired)) if desired.champion != served.champion);
            if is_in_use || !has_new_champion {
                return Some(Ok(served.clone()));
            }
        }

        // A candidate is only added later, at a checkpoint barrier, where it can be rejected.
        Some(desired?.clone().map(|served| ServedModel { candidate: None, share: 0, ..served }))
    }

    fn propose_assignment(&mut self, assigned: ModelAssignmentChange, context: &mut JobContext<'_>) {
        self.is_proposed = true;
        context.propose(MetaCommand::Assign { job: context.job_id(), at_ms: context.now, assigned });
    }

    pub fn reset_after_assignment_committed(&mut self) {
        self.is_proposed = false;
        self.is_checkpoint_requested = false;
        self.load_requests.clear();
    }

    /// Takes the next step towards the desired versions. Returns true if the caller must now request a checkpoint.
    pub fn advance_switch(&mut self, regions: &FailoverRegions, context: &mut JobContext<'_>) -> bool {
        let JobModelVersions { current, next, generation, .. } = &context.job.scoring;
        let is_busy = self.is_proposed || self.is_interrupted;
        if current.is_empty() || is_busy || !current.fits(&self.references) {
            return false;
        }

        let models: Vec<ServedModel> = current
            .models
            .iter()
            .map(|served| {
                self.find_unrejected_desired_version(&served.reference, context.now).unwrap_or(served).clone()
            })
            .collect();
        // Nothing is left to switch to, so a switch that has begun is obsolete.
        if models == current.models {
            if next.is_some() {
                self.abandon_switch(context);
            }
            return false;
        }

        // The log must hold the new versions before workers load them.
        let Some(next) = next.as_ref().filter(|next| next.models == models) else {
            let assignment = ModelAssignment { generation: generation + 1, models };
            self.propose_assignment(ModelAssignmentChange::Next(assignment), context);
            return false;
        };

        self.ask_workers_to_load(next, regions, context);
        let needs_checkpoint = !self.is_checkpoint_requested && self.have_all_workers_loaded(regions);
        self.is_checkpoint_requested |= needs_checkpoint;
        needs_checkpoint
    }

    fn find_unrejected_desired_version(&self, reference: &str, now: u64) -> Option<&ServedModel> {
        let served = self.desired.get(reference)?.as_ref().ok()?;
        let is_rejected =
            self.rejections.iter().any(|rejection| rejection.versions.served == *served && now < rejection.retry_at_ms);
        if is_rejected { None } else { Some(served) }
    }

    fn abandon_switch(&mut self, context: &mut JobContext<'_>) {
        let reason = match self.rejections.last() {
            Some(rejection) => rejection.versions.reason.clone(),
            None => "the job's desired model versions have changed again".into(),
        };
        self.propose_assignment(ModelAssignmentChange::Drop(reason), context);
    }

    fn ask_workers_to_load(&mut self, next: &ModelAssignment, regions: &FailoverRegions, context: &mut JobContext<'_>) {
        for target in regions.list_worker_deployments() {
            let is_running = regions.find_deploy_state(&target).is_some_and(|state| state.is_running);
            if is_running && !self.load_requests.contains_key(&target) {
                self.load_requests.insert(target.clone(), false);
                let command = AgentCommand::Prepare(next.clone());
                context.workers.send_command(&target.worker, target.deployment, command, context.outbox);
            }
        }
    }

    fn have_all_workers_loaded(&self, regions: &FailoverRegions) -> bool {
        regions.are_all_running()
            && regions.list_worker_deployments().iter().all(|target| self.load_requests.get(target) == Some(&true))
    }

    /// Makes the leader ask a reconnected worker again, because the earlier request or its reply may have been lost.
    pub fn forget_unanswered_load_requests(&mut self, worker: &WorkerId, regions: &FailoverRegions) {
        self.load_requests.retain(|target, is_loaded| {
            let is_deployed = regions.find_deploy_state(target).is_some();
            let may_be_lost = target.worker == *worker && !*is_loaded;
            is_deployed && !may_be_lost
        });
    }

    pub fn mark_models_loaded(&mut self, reporter: &WorkerDeployment) {
        if let Some(is_loaded) = self.load_requests.get_mut(reporter) {
            *is_loaded = true;
        }
    }

    pub fn record_load_failure(
        &mut self,
        reporter: &WorkerDeployment,
        next: &ModelAssignment,
        error: &Error,
        context: &JobContext<'_>,
    ) {
        // An invalid or corrupt model will never load, so it is not retried.
        let is_final = matches!(error.code, ErrorCode::Invalid | ErrorCode::Corrupt);
        let retry_at_ms = if is_final { NEVER_RETRY_MS } else { context.now + RETRY_DELAY_MS };
        let (failed_model, version) = match error.subject.as_deref() {
            Some(ErrorSubject::Model { name, version }) => (Some(name.as_str()), *version),
            _ => (None, 0),
        };
        let reason = if context.config.is_single_job_process() {
            error.message.clone()
        } else {
            format!("worker `{}`: {}", reporter.worker, truncate_error_message(&error.message))
        };

        // If the error names models, reject only those, so that the job's other models still switch.
        let current = &context.job.scoring.current;
        let mut rejected: Vec<&ServedModel> =
            next.models.iter().filter(|served| !current.models.contains(served)).collect();
        if rejected.iter().any(|served| is_named_by_error(served, failed_model, &reason)) {
            rejected.retain(|served| is_named_by_error(served, failed_model, &reason));
        }

        for served in rejected {
            let versions = RejectedModelVersions { served: served.clone(), version, reason: reason.clone(), is_final };
            self.rejections.retain(|earlier| earlier.versions.served.reference != served.reference);
            self.rejections.push(Rejection { versions, retry_at_ms });
        }

        // This worker is asked again, unless the switch is abandoned.
        self.load_requests.remove(reporter);
    }

    /// Returns the versions that the job's next checkpoint barrier carries. They apply to the rows after that barrier.
    pub fn choose_versions_for_barrier(
        &mut self,
        cause: CheckpointCause,
        job: &JobRecord,
        regions: &FailoverRegions,
    ) -> ModelAssignment {
        self.is_checkpoint_requested = false;

        let is_ending = cause == CheckpointCause::Terminal || job.stopping.is_some();
        match &job.scoring.next {
            Some(next) if !is_ending && !self.is_proposed && self.have_all_workers_loaded(regions) => next.clone(),
            _ => job.scoring.current.clone(),
        }
    }

    /// Reports a champion that a worker has rejected, so that the job stays with the versions in `current`. A rejected
    /// candidate is not reported here: its rollout ends.
    pub fn find_stall_reason(&self, current: &ModelAssignment) -> Option<StallReason> {
        if !Feature::Learning.is_built() {
            return None;
        }

        self.rejections.iter().find_map(|rejection| {
            let ServedModel { reference, champion, .. } = &rejection.versions.served;
            let in_use =
                current.models.iter().find(|served| served.reference == *reference && served.champion != *champion)?;

            let kept = in_use.champion.as_ref().map_or("none".into(), |version| format!("version {}", version.number));
            let reason = &rejection.versions.reason;
            let message = format!("waits for a version of `{reference}` that it can load, and uses {kept}: {reason}");
            Some(StallReason::new(StallKind::Model, reference, message))
        })
    }
}

/// A new job that keeps its savepoint's versions keeps their generation too. Any other assignment gets a number that
/// neither the job nor its checkpoint has used.
fn choose_initial_generation(models: &[ServedModel], last_used: u32, restored: &ModelAssignment) -> u32 {
    if models.is_empty() {
        NO_GENERATION
    } else if last_used == NO_GENERATION && models == restored.models.as_slice() {
        restored.generation
    } else {
        last_used.max(restored.generation) + 1
    }
}

fn find_usable_version<'a>(assignment: &'a ModelAssignment, reference: &ModelReference) -> Option<&'a ServedModel> {
    assignment.of(reference).filter(|served| served.champion.is_some() || reference.optional)
}

fn is_named_by_error(served: &ServedModel, failed_model: Option<&str>, error_message: &str) -> bool {
    let Some(reference) = ModelReference::parse(&served.reference) else { return false };
    match failed_model {
        Some(name) => reference.model == name,
        // Workers of release 0.1.0 do not report which model failed to load, so look for its name in the message.
        None => error_message.contains(&format!("of `{}`", reference.model)),
    }
}
