//! Checks that a worker can be drained, by simulating how the scheduler will place its failover regions elsewhere.
//!
//! Each job moves at a checkpoint of its own, and keeps its slots until then. So the jobs are simulated one after the
//! other, in the order in which their moves are proposed: each frees its old slots, and takes new ones.

use super::{SlotPlanner, SlotRequest, place_region, preferred_placement};
use crate::leader::core::job::JobExecution;
use crate::scheduler::{PlacementError, WorkerView};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{JobId, WorkerId};
use std::collections::BTreeMap;

impl SlotPlanner<'_> {
    /// Checks that the regions in `moves` fit on the other workers together. The error names a job that does not.
    pub fn check_fits_without_worker(
        &self,
        moves: &BTreeMap<JobId, Vec<u32>>,
        drained: &WorkerId,
        now: u64,
    ) -> Result<(), String> {
        let mut workers = self.list_workers_with_slot_usage(None);
        workers.retain(|worker| worker.id != *drained);

        for (job_id, regions) in moves {
            let Some(execution) = self.executions.get(job_id) else { continue };
            let request = SlotRequest { job_id, tasks: &execution.tasks, regions };

            self.free_slots_of_regions(request, &mut workers);
            if let Err(PlacementError(reason)) = self.simulate_placement(request, execution, &mut workers, now) {
                return Err(format!("job `{job_id}` would not fit on the other workers: {reason}"));
            }
        }
        Ok(())
    }

    /// A region moves as a whole, so it also frees its slots on the workers that are not drained.
    fn free_slots_of_regions(&self, request: SlotRequest<'_>, workers: &mut [WorkerView]) {
        let Some(job) = self.meta.jobs.get(request.job_id) else { return };
        for deployed in request.regions.iter().filter_map(|region| job.regions.get(region)) {
            for worker in workers.iter_mut() {
                worker.taken = worker.taken.saturating_sub(deployed.slots.get(&worker.id).copied().unwrap_or(0));
            }
        }
    }

    /// Places the regions of one job, and leaves in `workers` what remains for the following jobs.
    fn simulate_placement(
        &self,
        request: SlotRequest<'_>,
        execution: &JobExecution,
        workers: &mut [WorkerView],
        now: u64,
    ) -> Result<(), PlacementError> {
        // Isolation need not carry over between jobs: an isolated job is the only one on the drained worker.
        let restricted = if CLUSTER { self.restrict_workers_for_request(request, workers, now) } else { None };
        let mut candidates = restricted.unwrap_or_else(|| workers.to_vec());

        let mut placed_slots: u32 = 0;
        for (region, last_placement) in (0..).zip(execution.regions.iter_last_placements()) {
            if !request.regions.contains(&region) {
                continue;
            }

            let preferred = preferred_placement(execution, last_placement);
            let placed = place_region(request.tasks, region, &mut candidates, &preferred)
                .map_err(|error| error.with_reserved_slots(placed_slots))?;

            for worker in workers.iter_mut() {
                let Some(&slots) = placed.slots.get(&worker.id) else { continue };
                placed_slots += slots;
                worker.taken += slots;
            }
        }
        Ok(())
    }
}
