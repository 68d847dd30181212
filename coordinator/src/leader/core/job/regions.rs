//! The state of a job's failover regions: whether each is waiting, being deployed or running, and on which workers.
//!
//! A failover region is a set of tasks that are deployed and restarted together. A deployment is one attempt to run it.

use crate::leader::core::config::LeaderConfig;
use crate::leader::core::workers::{WorkerDeployment, WorkerRegistry};
use crate::meta::{DeployedRegion, JobRecord};
use ef_proto::compact::CompactCollect;
use ef_proto::ids::{DeploymentId, JobId, SubtaskId, WorkerId};
use ef_proto::rpc::HeldDeployment;
use std::collections::BTreeMap;

/// The worker of each subtask.
pub type SubtaskPlacement = BTreeMap<SubtaskId, WorkerId>;

/// The failover regions of one job.
pub struct FailoverRegions {
    /// Indexed by region number.
    regions: Vec<Region>,
    /// The task slots per worker that a proposed but uncommitted deployment will take, so that the scheduler does not
    /// assign them again.
    reserved_slots: Option<BTreeMap<WorkerId, u32>>,
}

struct Region {
    phase: RegionPhase,
    deployment: Option<DeploymentId>,
    workers: BTreeMap<WorkerId, WorkerDeployState>,
    /// Where the region's tasks run, or last ran.
    last_placement: SubtaskPlacement,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RegionPhase {
    /// The region waits to be scheduled.
    Waiting {
        not_before_ms: u64,
    },
    /// Some workers have not yet reported that their tasks are running. Disconnected ones have a deadline.
    Deploying {
        connect_by_ms: u64,
    },
    Running,
}

/// How far one worker has got in starting its tasks of a failover region.
#[derive(Clone, Copy)]
pub struct WorkerDeployState {
    /// Identifies the worker process that the Deploy command is for, so that a worker restart is detected. None if an
    /// earlier leader sent the command.
    pub boot_id: Option<u64>,
    pub is_running: bool,
}

impl Region {
    fn new_waiting() -> Region {
        Region {
            phase: RegionPhase::Waiting { not_before_ms: 0 },
            deployment: None,
            workers: BTreeMap::new(),
            last_placement: BTreeMap::new(),
        }
    }

    fn new_deploying(job_id: &JobId, number: u32, deployed: &DeployedRegion, connect_by_ms: u64) -> Region {
        let state = WorkerDeployState { boot_id: None, is_running: false };
        Region {
            phase: RegionPhase::Deploying { connect_by_ms },
            deployment: Some(DeploymentId { job: job_id.clone(), region: number, incarnation: deployed.incarnation }),
            workers: deployed.slots.keys().map(|worker| (worker.clone(), state)).compact_collect(),
            last_placement: deployed.tasks.clone(),
        }
    }

    fn is_waiting(&self) -> bool {
        matches!(self.phase, RegionPhase::Waiting { .. })
    }

    fn list_worker_deployments(&self) -> Vec<WorkerDeployment> {
        let Some(deployment) = &self.deployment else { return Vec::new() };
        self.workers
            .keys()
            .map(|worker| WorkerDeployment { worker: worker.clone(), deployment: deployment.clone() })
            .collect()
    }

    fn reset_to_waiting(&mut self, not_before_ms: u64) {
        self.phase = RegionPhase::Waiting { not_before_ms };
        self.deployment = None;
        self.workers.clear();
    }
}

impl FailoverRegions {
    /// Regions that the decision log has placed count as deploying until their workers report them.
    pub fn new(job: &JobRecord, region_count: u32, connect_by_ms: u64) -> FailoverRegions {
        let regions = (0..region_count).map(|number| match job.regions.get(&number) {
            Some(deployed) => Region::new_deploying(&job.id, number, deployed, connect_by_ms),
            None => Region::new_waiting(),
        });
        FailoverRegions { regions: regions.collect(), reserved_slots: None }
    }

    /// Makes the waiting regions prefer the workers on which the job's previous revision ran.
    pub fn inherit_placement(&mut self, previous: &FailoverRegions) {
        let placement: SubtaskPlacement = previous.iter_last_placements().flat_map(Clone::clone).compact_collect();
        for region in self.regions.iter_mut().filter(|region| region.is_waiting()) {
            region.last_placement = placement.clone();
        }
    }

    pub fn region_numbers(&self) -> std::ops::Range<u32> {
        0..self.regions.len() as u32
    }

    pub fn contains_region(&self, region: u32) -> bool {
        self.region_numbers().contains(&region)
    }

    pub fn is_waiting(&self, region: u32) -> bool {
        self.regions.get(region as usize).is_some_and(Region::is_waiting)
    }

    pub fn is_deployed(&self, region: u32) -> bool {
        self.regions.get(region as usize).is_some_and(|region| !region.is_waiting())
    }

    pub fn is_any_waiting(&self) -> bool {
        self.regions.iter().any(Region::is_waiting)
    }

    pub fn list_waiting(&self) -> Vec<u32> {
        self.region_numbers().filter(|region| self.is_waiting(*region)).collect()
    }

    pub fn is_any_in_restart_delay(&self, now: u64) -> bool {
        self.regions
            .iter()
            .any(|region| matches!(region.phase, RegionPhase::Waiting { not_before_ms } if not_before_ms > now))
    }

    pub fn are_all_running(&self) -> bool {
        self.regions.iter().all(|region| region.phase == RegionPhase::Running)
    }

    /// None while the region waits.
    pub fn current_deployment(&self, region: u32) -> Option<&DeploymentId> {
        self.regions.get(region as usize)?.deployment.as_ref()
    }

    /// None if the deployment is superseded, or has no tasks on that worker.
    pub fn find_deploy_state(&self, target: &WorkerDeployment) -> Option<WorkerDeployState> {
        let region = self.regions.get(target.deployment.region as usize)?;
        if region.deployment.as_ref() != Some(&target.deployment) {
            return None;
        }
        region.workers.get(&target.worker).copied()
    }

    pub fn list_worker_deployments(&self) -> Vec<WorkerDeployment> {
        let mut deployments = Vec::new();
        for region in &self.regions {
            deployments.extend(region.list_worker_deployments());
        }
        deployments
    }

    pub fn list_deployments_on_worker(&self, worker: &WorkerId) -> Vec<WorkerDeployment> {
        let mut deployments = Vec::new();
        for region in self.regions.iter().filter(|region| region.workers.contains_key(worker)) {
            if let Some(deployment) = region.deployment.clone() {
                deployments.push(WorkerDeployment { worker: worker.clone(), deployment });
            }
        }
        deployments
    }

    /// The recipients of a command for the whole job: each worker, once for each region that it runs.
    pub fn list_broadcast_recipients(
        &self,
        job_id: &JobId,
        workers: &WorkerRegistry,
        config: &LeaderConfig,
    ) -> Vec<WorkerDeployment> {
        let mut recipients = self.list_worker_deployments();
        if !config.skip_fence {
            return recipients;
        }

        // The deliberate bug for the simulator: superseded deployments receive the commands too.
        for (id, worker) in workers.iter() {
            for HeldDeployment { deployment, .. } in &worker.hello.deployments {
                if deployment.job == *job_id && self.current_deployment(deployment.region) != Some(deployment) {
                    recipients.push(WorkerDeployment { worker: id.clone(), deployment: deployment.clone() });
                }
            }
        }
        recipients
    }

    /// Where the tasks of each region run or last ran, in the order of the region numbers.
    pub fn iter_last_placements(&self) -> impl Iterator<Item = &SubtaskPlacement> {
        self.regions.iter().map(|region| &region.last_placement)
    }

    /// The regions whose deployment has timed out, each with a worker that has not connected. Only disconnected workers
    /// time out: a connected one may take as long as it needs to restore a large state.
    pub fn list_timed_out_deployments(&self, workers: &WorkerRegistry, now: u64) -> Vec<(u32, WorkerId)> {
        let mut timed_out = Vec::new();
        for (number, region) in (0..).zip(&self.regions) {
            if let RegionPhase::Deploying { connect_by_ms } = region.phase
                && connect_by_ms <= now
                && let Some((worker, _)) =
                    region.workers.iter().find(|(worker, state)| !state.is_running && !workers.is_connected(worker))
            {
                timed_out.push((number, worker.clone()));
            }
        }
        timed_out
    }

    /// If the job has tasks on workers that are shutting down: when their move must begin.
    pub fn earliest_evacuation_deadline_ms(&self, workers: &WorkerRegistry) -> Option<u64> {
        self.regions
            .iter()
            .flat_map(|region| region.workers.keys())
            .filter_map(|worker| workers.evacuation_deadline_ms(worker))
            .min()
    }

    /// Some while a deployment is proposed but not committed.
    pub fn reserved_slots(&self) -> Option<&BTreeMap<WorkerId, u32>> {
        self.reserved_slots.as_ref()
    }

    pub fn reserve_slots(&mut self, slots: BTreeMap<WorkerId, u32>) {
        self.reserved_slots = Some(slots);
    }

    pub fn release_reserved_slots(&mut self) {
        self.reserved_slots = None;
    }

    pub fn mark_deploying(&mut self, job_id: &JobId, placements: &BTreeMap<u32, DeployedRegion>, connect_by_ms: u64) {
        for (&number, deployed) in placements {
            if let Some(region) = self.regions.get_mut(number as usize) {
                *region = Region::new_deploying(job_id, number, deployed, connect_by_ms);
            }
        }
    }

    pub fn mark_deploy_sent(&mut self, region: u32, worker: &WorkerId, boot_id: u64) {
        if let Some(region) = self.regions.get_mut(region as usize) {
            region.workers.insert(worker.clone(), WorkerDeployState { boot_id: Some(boot_id), is_running: false });
        }
    }

    /// Returns whether this was the last worker that the region waited for.
    pub fn mark_running_on_worker(&mut self, region: u32, worker: &WorkerId, boot_id: Option<u64>) -> bool {
        let Some(region) = self.regions.get_mut(region as usize) else { return false };
        let Some(state) = region.workers.get_mut(worker) else { return false };
        *state = WorkerDeployState { boot_id, is_running: true };

        let has_started = region.phase != RegionPhase::Running && region.workers.values().all(|state| state.is_running);
        if has_started {
            region.phase = RegionPhase::Running;
        }
        has_started
    }

    /// Makes a region wait to be scheduled again. Returns the deployments that the caller must cancel.
    pub fn undeploy_region(&mut self, region: u32, not_before_ms: u64) -> Vec<WorkerDeployment> {
        let region = &mut self.regions[region as usize];
        let deployments = region.list_worker_deployments();
        region.reset_to_waiting(not_before_ms);
        deployments
    }

    pub fn undeploy_all_permanently(&mut self) {
        for region in &mut self.regions {
            region.reset_to_waiting(u64::MAX);
        }
    }
}
