//! Sequences a job change (a rescale, new SQL, a move or a pause): it is proposed, the future workers prefetch the
//! job's state, the job takes a checkpoint, and its regions are redeployed. The steps here depend on the slots of other
//! jobs; the others are in `controller/changes.rs`.
//!
//! A revision is a numbered version of a job's SQL. A job's record (in `meta`) is replicated; its execution is the
//! leader's in-memory state of it. `CLUSTER` is false in builds for a single device; testing it leaves the cluster's
//! code out of them.

use crate::leader::core::job::prefetch::{PrefetchBudget, PrefetchOutcome};
use crate::leader::core::requests::PlannedRescale;
use crate::leader::core::{LeaderCore, RequestId};
use crate::meta::PlanChange;
use ef_proto::error::Error;
use ef_proto::features::CLUSTER;
use ef_proto::ids::{Epoch, JobId};
use ef_proto::plan::Plan;
use ef_proto::rpc::AgentCommand;
use ef_proto::wire::generated::control::SubmitResponse;

impl LeaderCore {
    /// Proposes a plan from the planner: for new SQL if there is a `submit_response`, otherwise for a rescale.
    pub(super) fn propose_new_plan(
        &mut self,
        request_id: RequestId,
        job_id: &JobId,
        change: PlanChange,
        submit_response: Option<Box<SubmitResponse>>,
        dry_run: bool,
        now: u64,
    ) -> Result<(), Error> {
        if let Some(response) = submit_response {
            self.request_handler(request_id, now).propose_sql_replacement(job_id, change, *response, dry_run)?;
        } else {
            let rescale = PlannedRescale::new(self.view().find_active_job(&job_id.0)?, change)?;
            if dry_run || rescale.is_noop() {
                return self.request_handler(request_id, now).reply_with_rescale_preview(&rescale);
            }

            // Even if the rescale is refused, an orchestrator may add the workers that it needs.
            if CLUSTER && let Some(execution) = self.executions.get_mut(job_id) {
                execution.sharing.record_slot_demand(rescale.count_required_slots(), now);
            }
            self.request_handler(request_id, now).propose_rescale(rescale)?;
        }

        if !dry_run && let Some(execution) = self.executions.get_mut(job_id) {
            execution.change.set_proposed(true);
        }
        Ok(())
    }

    /// Takes up the job's committed change, if it has one. The future workers prefetch the job's state first.
    pub(super) fn begin_pending_change(&mut self, job_id: &JobId, now: u64) {
        let Some(execution) = self.executions.get_mut(job_id) else { return };
        execution.change.set_proposed(false);

        if CLUSTER {
            let budget = execution.prefetch.cancel_round_and_renew_budget(now);
            let can_prefetch = !execution.change.has_started() && execution.regions.are_all_running();
            if can_prefetch && self.try_start_prefetch_round(job_id, budget, now) {
                return;
            }
        }

        if let Some(mut controller) = self.job_controller(job_id, now) {
            controller.start_pending_change();
        }
    }

    /// Returns false if there is nothing to wait for.
    fn try_start_prefetch_round(&mut self, job_id: &JobId, budget: PrefetchBudget, now: u64) -> bool {
        let Some(target) = self.slot_planner().plan_state_prefetch(job_id) else { return false };
        let Some(mut controller) = self.job_controller(job_id, now) else { return false };
        controller.start_prefetch_round(target, budget)
    }

    /// Once a round of downloads is over, starts the next one or the change itself.
    pub(super) fn advance_state_prefetch(&mut self, job_id: &JobId, now: u64) {
        let Some(mut controller) = self.job_controller(job_id, now) else { return };
        let Some(outcome) = controller.try_finish_prefetch_round() else { return };

        if let PrefetchOutcome::Repeat(budget) = outcome
            && self.try_start_prefetch_round(job_id, budget, now)
        {
            return;
        }
        if let Some(mut controller) = self.job_controller(job_id, now) {
            controller.start_pending_change();
        }
    }

    /// Returns false if the change is abandoned, or is postponed because this checkpoint is worth prefetching too.
    pub(super) fn try_start_change_from_checkpoint(&mut self, job_id: &JobId, epoch: Epoch, now: u64) -> bool {
        let is_prefetching = CLUSTER
            && self.job_controller(job_id, now).is_some_and(|job| job.should_postpone_change_for_prefetch())
            && self.try_start_prefetch_round(job_id, PrefetchBudget::for_single_round(now), now);
        let will_wait_for_slots = CLUSTER && self.slot_planner().will_wait_for_slots(job_id);

        let Some(mut controller) = self.job_controller(job_id, now) else { return false };
        if is_prefetching {
            controller.postpone_change_to_next_checkpoint();
            return false;
        }
        controller.continue_change_after_checkpoint(epoch, will_wait_for_slots)
    }

    /// Cancels the affected tasks, and schedules them with the plan that the job's record now has.
    pub(super) fn redeploy_changed_job(&mut self, job_id: &JobId, now: u64) {
        let (Some(job), Some(execution)) = (self.meta.jobs.get(job_id), self.executions.get(job_id)) else { return };
        if execution.is_over() {
            return;
        }
        if execution.revision != job.revision {
            return self.restart_job_with_new_revision(job_id, now);
        }

        let Ok(plan) = Plan::decode(&job.plan) else { return };
        if let Some(mut controller) = self.job_controller(job_id, now) {
            controller.cancel_changed_regions_and_switch_plan(plan);
        }
        self.schedule_waiting_jobs(now);
    }

    /// Cancels all tasks and restarts the job from the latest checkpoint, after its SQL was replaced or rolled back.
    fn restart_job_with_new_revision(&mut self, job_id: &JobId, now: u64) {
        if let Some(mut controller) = self.job_controller(job_id, now) {
            controller.broadcast_to_workers(&AgentCommand::Cancel);
        }

        self.create_job_execution(job_id, now);
        if let Some(mut controller) = self.job_controller(job_id, now)
            && controller.execution().checkpoints.has_queued_savepoints()
        {
            controller.request_checkpoint();
        }
        self.schedule_waiting_jobs(now);
    }
}
