//! The scheduling loop: offers the free slots to the jobs with waiting failover regions, one job after the other.
//!
//! `CLUSTER` is false in builds for a single device; testing it leaves the cluster's code out of them.

use crate::leader::core::LeaderCore;
use crate::leader::core::job::residency::explain_why_plan_needs_site;
use crate::meta::MetaCommand;
use crate::scheduler::{PlacementError, WorkerView};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::Error;
use ef_proto::features::CLUSTER;
use ef_proto::ids::{Epoch, JobId};
use ef_proto::job_config::JobPriority;
use std::sync::Arc;

/// With more jobs, only ticks schedule them. A round takes time for each job, and all jobs may ask for one at once, as
/// when their worker shuts down.
const EAGERLY_SCHEDULED_JOBS_MAX: usize = 32;

impl LeaderCore {
    /// Schedules now or at the next tick, which a waiting job always gets.
    pub(super) fn schedule_waiting_jobs(&mut self, now: u64) {
        if !CLUSTER || self.executions.len() <= EAGERLY_SCHEDULED_JOBS_MAX {
            self.run_scheduling_round(now);
        }
    }

    /// Assigns workers to every waiting region that may start now: by priority, then in the order of submission.
    pub(super) fn run_scheduling_round(&mut self, now: u64) {
        // Slot usage is counted once, and each placement updates it. A job that must avoid some workers is placed on a
        // restricted copy instead, after which the usage is counted again.
        let mut cached_workers: Option<Vec<WorkerView>> = None;
        let has_isolated_jobs = CLUSTER && self.slot_planner().has_isolated_jobs(now);

        for job_id in self.slot_planner().list_jobs_to_schedule() {
            let is_ready = self.job_controller(&job_id, now).is_some_and(|mut job| job.prepare_for_deployment());
            if !is_ready {
                continue;
            }
            if CLUSTER && let Some(reason) = self.explain_why_job_waits_for_site(&job_id) {
                if let Some(mut controller) = self.job_controller(&job_id, now) {
                    controller.mark_job_pending(reason);
                }
                continue;
            }

            let planner = self.slot_planner();
            if CLUSTER && planner.must_leave_slots_to_preemptor(&job_id, now) {
                continue;
            }

            let workers = cached_workers.get_or_insert_with(|| planner.list_workers_with_slot_usage(None));
            let is_restricted = CLUSTER && (has_isolated_jobs || planner.has_blocked_workers(&job_id, now));
            let mut restricted =
                if is_restricted { planner.restrict_workers_for_job(&job_id, workers, now) } else { None };
            let usable_workers = restricted.as_mut().unwrap_or(workers);
            match planner.place_waiting_regions(&job_id, usable_workers) {
                Ok(placement) => {
                    if let Some(mut controller) = self.job_controller(&job_id, now) {
                        controller.propose_deployment(placement);
                    }
                    if restricted.is_some() {
                        cached_workers = None; // the slots were marked as taken only in the restricted copy
                    }
                }
                Err(PlacementError(reason)) => {
                    self.handle_lack_of_slots(&job_id, reason, now);
                    // Later jobs must not take the free slots: this job needs them besides those that it preempts.
                    if CLUSTER && self.slot_planner().is_waiting_for_preempted_jobs(&job_id, now) {
                        return;
                    }
                }
            }
        }
    }

    /// Such a job is planned again when a site connects. A job with state is refused such a plan instead.
    fn explain_why_job_waits_for_site(&self, job_id: &JobId) -> Option<String> {
        self.meta.jobs.get(job_id).filter(|job| !job.has_run())?;
        explain_why_plan_needs_site(&self.executions.get(job_id)?.plan, self.config.tier)
    }

    fn handle_lack_of_slots(&mut self, job_id: &JobId, mut reason: String, now: u64) {
        if CLUSTER {
            reason = self.slot_planner().explain_lack_of_slots(job_id, reason);
            self.preempt_low_priority_jobs_for(job_id, now);
        }
        if let Some(mut controller) = self.job_controller(job_id, now) {
            controller.mark_job_pending(reason);
        }
    }

    fn preempt_low_priority_jobs_for(&mut self, job_id: &JobId, now: u64) {
        let Some(execution) = self.executions.get_mut(job_id) else { return };
        if execution.scheduling.priority != JobPriority::High {
            return;
        }
        if !execution.sharing.start_preemption_attempt_if_due(now) {
            return;
        }
        if self.slot_planner().is_waiting_for_preempted_jobs(job_id, now) {
            return; // the jobs of an earlier attempt have not freed their slots yet
        }

        for victim in self.slot_planner().choose_jobs_to_preempt(job_id) {
            if let Some(execution) = self.executions.get_mut(&victim) {
                execution.sharing.mark_preempted(job_id, now);
            }

            let regions = self.meta.jobs[&victim].regions.keys().copied().collect();
            let reason = format!("suspended for the high-priority job `{job_id}`");
            self.outbox.propose(MetaCommand::Move { job: victim, at_ms: now, regions, reason });
        }
    }

    /// A job has waited for this manifest, in order to restore from it.
    pub(super) fn handle_manifest_loaded(
        &mut self,
        job_id: &JobId,
        epoch: Epoch,
        result: Result<Arc<Manifest>, Error>,
        now: u64,
    ) {
        match result {
            Ok(manifest) => {
                let Some(execution) = self.executions.get_mut(job_id) else { return };
                execution.checkpoints.restore_point_mut().record_loaded_manifest(manifest);
                self.schedule_waiting_jobs(now);
            }
            Err(error) => {
                let Some(mut controller) = self.job_controller(job_id, now) else { return };
                controller.postpone_restore_after_store_error(&format!("checkpoint {epoch} cannot be read"), &error);
            }
        }
    }

    /// A job has waited until the manifests that are newer than its restore point are marked as abandoned.
    pub(super) fn handle_manifests_abandoned(
        &mut self,
        job_id: &JobId,
        upto: Epoch,
        result: Result<(), Error>,
        now: u64,
    ) {
        match result {
            Ok(()) => {
                let Some(execution) = self.executions.get_mut(job_id) else { return };
                execution.checkpoints.restore_point_mut().record_manifests_abandoned(upto);
                self.schedule_waiting_jobs(now);
            }
            Err(error) => {
                let Some(mut controller) = self.job_controller(job_id, now) else { return };
                controller.postpone_restore_after_store_error("the job's checkpoints cannot be checked", &error);
            }
        }
    }
}
