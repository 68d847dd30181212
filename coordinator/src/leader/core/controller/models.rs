//! Connects a job's switch of ML model versions (`job/models.rs`) to its deployments, checkpoints and restarts.
//!
//! `job.scoring` holds the versions in use (`current`) and those being switched to (`next`), each set numbered by a
//! generation. A single-job process (`efctl run`) fails rather than waits for a missing model.

use super::JobController;
use super::recovery::RestartReason;
use crate::failure::JobFailure;
use crate::leader::core::job::models::InitialModels;
use crate::leader::core::workers::WorkerDeployment;
use crate::meta::ModelAssignmentChange;
use ef_proto::compact::CompactCollect;
use ef_proto::error::{Error, ErrorKind};
use ef_proto::features::Feature;
use ef_proto::model::{PARENT_MIRROR, REGISTRY};
use ef_proto::plan::PlanOperator;
use ef_proto::rpc::AgentCommand;
use std::collections::BTreeSet;

/// Delay before regions restart after a failed switch to new model versions.
const RESTART_DELAY_MS: u64 = 200;

impl JobController<'_> {
    /// Returns whether the replicated log holds the model versions that the job's tasks will start with, and proposes
    /// them if not.
    pub(super) fn ensure_models_assigned(&mut self) -> bool {
        if !Feature::Learning.is_built() {
            return true;
        }

        let restored =
            self.execution.checkpoints.latest_manifest().map(|manifest| manifest.models.clone()).unwrap_or_default();
        let is_in_use =
            self.list_regions_using_models().iter().any(|region| self.context.job.regions.contains_key(region));

        match self.execution.models.assign_initial_versions(&restored, is_in_use, &mut self.context) {
            InitialModels::Assigned => return true,
            InitialModels::Pending => {}
            InitialModels::Unavailable(reason) if self.context.config.is_single_job_process() => {
                let message = format!("{reason}; --registry DIR names the registry");
                self.fail_job(JobFailure::new(ErrorKind::Other, message));
            }
            InitialModels::Unavailable(reason) => self.mark_job_pending(reason),
        }
        false
    }

    pub fn handle_model_assignment_committed(&mut self, change: &ModelAssignmentChange) {
        self.execution.models.reset_after_assignment_committed();
        if matches!(change, ModelAssignmentChange::Drop(_)) {
            // The switch was abandoned. Send workers the current versions, so that they free the new ones.
            self.broadcast_to_workers(&AgentCommand::Prepare(self.context.job.scoring.current.clone()));
        }
    }

    /// Advances the job's switch to its desired model versions by one step.
    pub fn advance_model_switch(&mut self) {
        if !Feature::Learning.is_built() || self.execution.models.desired_versions().is_empty() {
            return;
        }

        let checkpoints = &self.execution.checkpoints;
        let is_ending =
            self.execution.is_over() || checkpoints.machine().is_ending() || self.context.job.stopping.is_some();
        if is_ending || checkpoints.is_switching_models(self.context.job) {
            return;
        }

        let needs_checkpoint = self.execution.models.advance_switch(&self.execution.regions, &mut self.context);
        if needs_checkpoint {
            self.request_checkpoint();
        }
    }

    /// Returns false if the report is not about the job's next model versions.
    pub fn handle_model_load_result(
        &mut self,
        reporter: &WorkerDeployment,
        generation: u32,
        error: Option<&Error>,
    ) -> bool {
        let Some(next) = self.context.job.scoring.next.as_ref().filter(|next| next.generation == generation) else {
            return false;
        };

        match error {
            None => self.execution.models.mark_models_loaded(reporter),
            Some(error) => self.execution.models.record_load_failure(reporter, next, error, &self.context),
        }
        self.advance_model_switch();
        true
    }

    /// The previous leader may already have sent a checkpoint barrier that switches the job to its next versions.
    pub fn recover_model_switch_after_failover(&mut self) {
        self.execution.models.set_interrupted(self.context.job.scoring.next.is_some());
        self.restart_if_model_switch_interrupted();
    }

    /// Restarts the regions whose operators may have switched models at a barrier whose checkpoint did not complete.
    pub(super) fn restart_if_model_switch_interrupted(&mut self) {
        if !Feature::Learning.is_built() || !self.execution.models.is_interrupted() {
            return;
        }
        self.execution.models.set_interrupted(false);

        let cause = "the checkpoint at which the job's models were to switch has not completed".to_string();
        let reason = RestartReason::Planned { delay_ms: RESTART_DELAY_MS };
        self.restart_regions(&self.list_regions_using_models(), JobFailure::new(ErrorKind::Other, cause), reason);
    }

    fn list_regions_using_models(&self) -> Vec<u32> {
        let regions: BTreeSet<u32> = self
            .execution
            .plan
            .operators
            .iter()
            .filter(|operator| uses_model(operator))
            .filter_map(|operator| Some(self.execution.tasks.of(operator.id)?.region))
            .compact_collect();
        regions.into_iter().collect()
    }

    /// The directory or URL of the job's model registry. Empty if the job uses none.
    pub(super) fn model_registry_location(&self) -> String {
        let plan = &self.execution.plan;
        let config = self.context.config;
        let is_from_parent = self.context.job.job_id_at_parent().is_some();

        if !plan.uses_registry() {
            String::new()
        } else if config.is_single_job_process()
            && let Some(configured) = plan.config.get(REGISTRY)
        {
            configured.clone()
        } else if is_from_parent {
            // A job from the parent coordinator uses this site's mirror of the parent's registry.
            format!("{}/{PARENT_MIRROR}", config.state.trim_end_matches('/'))
        } else {
            config.state.clone()
        }
    }
}

fn uses_model(operator: &PlanOperator) -> bool {
    operator.kind.about().reference().is_some()
}
