//! Carries out a job change at a checkpoint: a new parallelism, new SQL, a move to other workers, or a pause. The
//! affected failover regions are redeployed from that checkpoint.
//!
//! With new SQL, the job keeps its id and its state, and gets the next revision. That revision is on trial until it
//! completes a checkpoint: if its tasks report a failure, the job rolls back to the previous revision (`recovery.rs`),
//! from the checkpoint at which it was replaced, which is still the latest.
//!
//! The steps are: prefetch state to the future workers, take a checkpoint, let sinks commit if necessary, redeploy.
//! `job.pending` describes the change. Its `rescale` field holds the new plan, for new SQL as well.

use super::JobController;
use crate::checkpoint_machine::Event;
use crate::leader::core::job::notices::report_unrestored_state;
use crate::leader::core::job::plans::is_sink;
use crate::leader::core::job::prefetch::{PrefetchBudget, PrefetchOutcome, PrefetchTarget};
use crate::leader::core::job::{JobContext, JobExecution};
use crate::manifests::savepoint;
use crate::meta::{JobRevision, JobState, MetaCommand, PendingJobChange, PlanChange, SitePartsMode};
use ef_proto::error::Error;
use ef_proto::ids::{Epoch, SubtaskId};
use ef_proto::plan::Plan;
use ef_proto::rpc::AgentCommand;
use std::sync::Arc;

impl JobController<'_> {
    /// Returns false if there is nothing to wait for.
    pub fn start_prefetch_round(&mut self, target: PrefetchTarget, budget: PrefetchBudget) -> bool {
        self.execution.prefetch.start_round(target, budget, &mut self.context)
    }

    pub fn try_finish_prefetch_round(&mut self) -> Option<PrefetchOutcome> {
        let latest_epoch = self.execution.checkpoints.latest_manifest().map(|manifest| manifest.epoch);
        self.execution.prefetch.try_finish_round(latest_epoch, &self.execution.regions, &self.context)
    }

    /// Whether the change should prefetch the checkpoint that has just completed, and start from the next one.
    pub fn should_postpone_change_for_prefetch(&self) -> bool {
        let Some(latest) = self.execution.checkpoints.latest_manifest() else { return false };
        let has_time = self.worker_evacuation_deadline_ms().is_none_or(|deadline_ms| self.context.now < deadline_ms);
        has_time && self.execution.prefetch.should_postpone_change(latest)
    }

    pub fn postpone_change_to_next_checkpoint(&mut self) {
        self.execution.change.reset_phase();
        self.execution.prefetch.record_postponement();
    }

    /// Requests the checkpoint for the job's pending change, or redeploys immediately if it needs none.
    pub fn start_pending_change(&mut self) {
        let Some(pending) = &self.context.job.pending else { return };
        let JobExecution { checkpoints, regions, change, .. } = &*self.execution;
        if checkpoints.machine().is_ending() {
            return; // the job is ending, so the change is dropped
        }

        let is_busy =
            regions.reserved_slots().is_some() || change.has_started() || checkpoints.machine().in_flight().is_some();
        if !is_busy && self.can_change_without_checkpoint(pending) {
            let epoch = self.context.last_completed_epoch().unwrap_or_default();
            self.execution.change.propose_redeployment(epoch, &mut self.context);
        } else {
            self.request_checkpoint();
        }
    }

    /// A job with undeployed regions takes no checkpoints, so a change that may get them running must not wait for one.
    fn can_change_without_checkpoint(&self, pending: &PendingJobChange) -> bool {
        let regions = &self.execution.regions;
        let has_new_sql = pending.pending_sql_revision().is_some();

        if has_new_sql {
            // New SQL affects every region.
            let region_count = self.execution.tasks.regions;
            let runs_only_at_sites = region_count == 0;
            runs_only_at_sites || (0..region_count).any(|region| regions.is_waiting(region))
        } else if pending.rescale.is_some() && self.context.job.state == JobState::Pending {
            // The job lacks slots, and may fit on the workers with its new parallelism.
            pending.regions.iter().any(|region| regions.is_waiting(*region))
        } else {
            // Otherwise the checkpoint is only skipped if no running task would lose progress.
            pending.regions.iter().all(|region| regions.is_waiting(*region))
        }
    }

    /// Whether a restart should take up the pending change at once. New SQL may fix the failure.
    pub fn should_apply_change_on_restart(&self) -> bool {
        let has_new_sql =
            self.context.job.pending.as_ref().is_some_and(|pending| pending.pending_sql_revision().is_some());
        has_new_sql || self.execution.change.was_sink_commit_interrupted()
    }

    /// Called when the checkpoint that the change has waited for is complete. Returns false if the change is abandoned.
    pub fn continue_change_after_checkpoint(&mut self, epoch: Epoch, will_wait_for_slots: bool) -> bool {
        let JobContext { job, now, .. } = self.context;
        let plan_change = job.pending.as_ref().and_then(|pending| pending.rescale.as_ref());
        let Some(PlanChange { plan: encoded_plan, text: Some(revision), .. }) = plan_change else {
            // If the job is being paused or has nowhere to move, its sinks commit first, because it may never resume.
            let is_pausing = job.parts == SitePartsMode::Held;
            let may_never_resume = is_pausing || will_wait_for_slots;
            self.execution.change.mark_checkpoint_complete(epoch, may_never_resume, now);
            return true;
        };

        self.continue_sql_replacement(epoch, encoded_plan, revision)
    }

    /// Returns false if the replacement is abandoned.
    fn continue_sql_replacement(&mut self, epoch: Epoch, encoded_plan: &[u8], revision: &JobRevision) -> bool {
        // Check new SQL again, because the job may meanwhile have gained state that it cannot restore.
        let new_plan = match self.decode_plan_and_check_state(encoded_plan, revision) {
            Ok(plan) => plan,
            Err(error) => {
                self.abandon_change(error.message);
                return false;
            }
        };

        // Sinks that the new SQL removes must commit the rows of this checkpoint before their tasks end.
        let removes_sink =
            self.execution.plan.operators.iter().any(|old| is_sink(old) && new_plan.operator(old.id).is_none());
        self.execution.change.mark_checkpoint_complete(epoch, removes_sink, self.context.now);

        // If the new SQL runs entirely at edge sites, no checkpoint here will ever confirm it, so it is final at once.
        if new_plan.operators.is_empty() {
            self.report_state_dropped_by_plan(&new_plan);
        }
        true
    }

    fn decode_plan_and_check_state(&self, encoded_plan: &[u8], revision: &JobRevision) -> Result<Plan, Error> {
        let plan = Plan::decode(encoded_plan)?;
        let accepts_any = revision.lets_state_go || savepoint::has_consent(&plan);
        let Some(manifest) = self.execution.checkpoints.latest_manifest().filter(|_| !accepts_any) else {
            return Ok(plan);
        };

        let losses = savepoint::list_state_losses(manifest, &plan).into_iter();
        let unlisted: Vec<String> =
            losses.filter(|loss| !revision.accepted_losses.contains(&loss.key)).map(|loss| loss.text).collect();
        if unlisted.is_empty() {
            return Ok(plan);
        }
        Err(Error::invalid(format!(
            "checkpoint {} shows losses that were not accepted: {}",
            manifest.epoch,
            unlisted.join("; ")
        )))
    }

    /// Records job events about the state in the latest checkpoint that `plan` does not restore.
    pub(super) fn report_state_dropped_by_plan(&mut self, plan: &Plan) {
        let Some(manifest) = self.execution.checkpoints.latest_manifest() else { return };
        let JobContext { job, now, .. } = self.context;
        let mapping = savepoint::list_state_mappings(manifest, plan);
        report_unrestored_state(&job.id, Some(job), manifest.epoch, &mapping, self.context.outbox, now);
    }

    pub(super) fn abandon_change(&mut self, reason: String) {
        self.execution.change.reset_phase();
        self.context.propose(MetaCommand::GiveUp { job: self.context.job_id(), at_ms: self.context.now, reason });
    }

    pub fn redeploy_if_sink_commit_timed_out(&mut self) {
        if self.execution.change.is_redeployment_imminent() {
            let evacuation_deadline_ms = self.worker_evacuation_deadline_ms();
            self.execution.change.redeploy_if_sink_commit_timed_out(evacuation_deadline_ms, &mut self.context);
        }
    }

    /// Carries out a change that keeps the job's SQL.
    pub fn cancel_changed_regions_and_switch_plan(&mut self, new_plan: Plan) {
        let job = self.context.job;
        self.execution.change.reset_phase();

        let subtasks = self.cancel_changed_regions();

        // If the parent coordinator has paused the job, its metrics still show how many rows wait at this site.
        if !job.is_paused_for_parent() {
            for subtask in &subtasks {
                self.execution.metrics.reset_subtask(subtask);
            }
        }

        self.step_checkpoint_machine(Event::Restarting { subtasks, reason: "redeployed".to_string() });
        self.execution.checkpoints.update_expected_subtasks(&new_plan);
        self.execution.tasks = new_plan.tasks();
        self.execution.plan = Arc::new(new_plan);

        // All regions may still be running, if the change was aborted in the meantime because the job is stopping.
        if self.execution.tasks.regions > 0 && self.execution.regions.are_all_running() {
            self.step_checkpoint_machine(Event::Running);
        }
    }

    /// Cancels the regions that the job's record no longer places, and returns their subtasks.
    fn cancel_changed_regions(&mut self) -> Vec<SubtaskId> {
        let job = self.context.job;
        let mut subtasks = Vec::new();
        for region in self.execution.regions.region_numbers().filter(|region| !job.regions.contains_key(region)) {
            subtasks.extend(self.execution.list_subtasks_in_region(region));
            if self.execution.regions.is_deployed(region) {
                let not_before_ms = 0; // a planned change has no restart delay
                let deployments = self.execution.regions.undeploy_region(region, not_before_ms);
                self.context.send_command_to_each(deployments, &AgentCommand::Cancel);
            }
        }
        subtasks
    }

    /// Requests the job's first checkpoint, which makes new SQL final, or makes the job the owner of an earlier job's
    /// operators at edge sites.
    pub fn request_checkpoint_after_trial(&mut self) {
        let JobContext { job, now, .. } = self.context;
        let has_new_sql = self.context.can_roll_back_revision();
        let is_taking_over_sites = job.parts == SitePartsMode::Claimed;
        let is_on_trial = has_new_sql || is_taking_over_sites;
        if !is_on_trial {
            return;
        }
        if !matches!(job.state, JobState::Running | JobState::Stopping) {
            return; // only running tasks can take a checkpoint
        }
        if !self.execution.change.has_trial_period_elapsed(job, now) {
            return;
        }
        if self.execution.checkpoints.machine().in_flight().is_some() {
            return; // that checkpoint may end the trial
        }

        self.execution.change.restart_trial_period(now);
        // Checkpoints were paused during the trial.
        if has_new_sql && self.execution.regions.are_all_running() {
            self.step_checkpoint_machine(Event::Running);
        }
        self.request_checkpoint();
    }
}
