//! Chooses the low-priority jobs to suspend when a high-priority job finds no slots.
//!
//! Preemption is not in the decision log. It is an ordinary move, after which the preempted job finds no slots because
//! the other one is scheduled first.

use super::{SlotPlanner, SlotRequest};
use crate::leader::core::job::sharing::PREEMPTION_INTERVAL_MS;
use crate::meta::{JobRecord, JobState};
use ef_proto::ids::JobId;
use ef_proto::job_config::JobPriority;

impl<'a> SlotPlanner<'a> {
    /// The fewest and newest low-priority jobs whose slots let this job fit. Empty if it would not fit anyway.
    pub fn choose_jobs_to_preempt(&self, job_id: &JobId) -> Vec<JobId> {
        let Some(execution) = self.executions.get(job_id) else { return Vec::new() };
        let request = SlotRequest { job_id, tasks: &execution.tasks, regions: &execution.regions.list_waiting() };

        let mut victims = self.list_preemptible_jobs();
        victims.sort_by_key(|victim| victim.submitted_at_ms);
        if victims.is_empty() || !self.fits_after_preempting(request, &victims) {
            return Vec::new();
        }

        // Spare each job whose slots are not needed, beginning with the oldest.
        for spared in victims.clone() {
            let others: Vec<&JobRecord> = victims.iter().copied().filter(|victim| victim.id != spared.id).collect();
            if self.fits_after_preempting(request, &others) {
                victims = others;
            }
        }
        victims.iter().map(|victim| victim.id.clone()).collect()
    }

    /// Whether jobs that were preempted for this job still have tasks.
    pub fn is_waiting_for_preempted_jobs(&self, job_id: &JobId, now: u64) -> bool {
        self.executions.iter().any(|(victim_id, execution)| {
            let Some(preemption) = execution.sharing.preemption() else { return false };
            let Some(victim) = self.meta.jobs.get(victim_id) else { return false };

            let is_moving = victim.pending.is_some() || now < preemption.at_ms + PREEMPTION_INTERVAL_MS;
            preemption.by == *job_id && !victim.regions.is_empty() && is_moving
        })
    }

    /// Whether a preempted job must leave its slots free, because the jobs that were preempted with it are slower.
    pub fn must_leave_slots_to_preemptor(&self, job_id: &JobId, now: u64) -> bool {
        let preemption = self.executions.get(job_id).and_then(|execution| execution.sharing.preemption());
        preemption.is_some_and(|preemption| self.is_waiting_for_preempted_jobs(&preemption.by, now))
    }

    /// Adds to the scheduler's reason how preemption or isolation keeps a job from getting slots.
    pub fn explain_lack_of_slots(&self, job_id: &JobId, reason: String) -> String {
        let Some(execution) = self.executions.get(job_id) else { return reason };
        match execution.sharing.preemption() {
            Some(preemption) => format!("suspended for the high-priority job `{}`; {reason}", preemption.by),
            None if execution.is_isolated() => format!("{reason}; it takes only workers that run no other job"),
            None => reason,
        }
    }

    pub(super) fn can_fit_by_preempting(&self, request: SlotRequest<'_>) -> bool {
        self.has_priority(request.job_id, JobPriority::High)
            && self.fits_after_preempting(request, &self.list_preemptible_jobs())
    }

    fn has_priority(&self, job_id: &JobId, priority: JobPriority) -> bool {
        self.executions.get(job_id).is_some_and(|execution| execution.scheduling.priority == priority)
    }

    fn list_preemptible_jobs(&self) -> Vec<&'a JobRecord> {
        self.meta
            .jobs
            .values()
            .filter(|job| job.state == JobState::Running && job.pending.is_none())
            .filter(|job| self.has_priority(&job.id, JobPriority::Low))
            .collect()
    }

    fn fits_after_preempting(&self, request: SlotRequest<'_>, victims: &[&JobRecord]) -> bool {
        let Some(execution) = self.executions.get(request.job_id) else { return false };

        let mut workers = self.list_workers_with_slot_usage(Some(request));
        for worker in &mut workers {
            let regions = victims.iter().flat_map(|victim| victim.regions.values());
            let freed_slots = regions.filter_map(|region| region.slots.get(&worker.id)).sum();
            worker.taken = worker.taken.saturating_sub(freed_slots);
        }

        self.cordon_workers_of_selected_jobs(&mut workers, &|other_id, other| {
            let keeps_running = other_id != request.job_id && victims.iter().all(|victim| victim.id != *other_id);
            keeps_running && (execution.is_isolated() || other.is_isolated())
        });
        request.fits_on_workers(workers)
    }
}
