//! Assigns waiting failover regions to workers and deploys them.

use super::run::{ChangePhase, RegionExecution, RegionPhase, WorkerDeployState};
use super::{LeaderCore, replace};
use crate::failure::JobFailure;
use crate::meta::{DeployedRegion, JobState, MetaCommand};
use crate::scheduler::{PlacementError, SchedulerPlacement, WorkerView, place};
use ef_proto::checkpoint::Manifest;
use ef_proto::compact::{CompactCollect, CompactSort};
use ef_proto::error::{Error, ErrorKind};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{Epoch, Incarnation, JobId, WorkerId};
use ef_proto::job_config::JobPriority;
use ef_proto::plan::{Plan, PlanTask, TaskGraph};
use ef_proto::rpc::{self, CoordinatorMessageBody, RegionPlacement};
use ef_proto::state_transfer::plan_state_transfer;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Delay before a failed read of a checkpoint manifest is retried.
const LOAD_AGAIN_MS: u64 = 1000;

impl LeaderCore {
    /// Assigns workers to every waiting region that may start now: by priority, then in the order of submission.
    pub(super) fn schedule(&mut self, now: u64) {
        let mut jobs: Vec<(JobPriority, u64, JobId)> = self
            .runs
            .iter()
            .filter(|(_, run)| run.regions.iter().any(|region| matches!(region.phase, RegionPhase::Waiting { .. })))
            .filter_map(|(id, run)| Some((run.scheduling.priority, self.meta.jobs.get(id)?)))
            .filter(|(_, job)| !job.is_held())
            .map(|(priority, job)| (priority, job.submitted_at_ms, job.id.clone()))
            .collect();

        jobs.compact_sort();
        let mut views: Option<Vec<WorkerView>> = None;
        for (_, _, job) in jobs {
            if !self.may_deploy(&job, now) || !self.has_models(&job, now) || (CLUSTER && self.yields_slots(&job, now)) {
                continue;
            }

            let all = views.get_or_insert_with(|| self.worker_views(None));
            let mut restricted = if CLUSTER { self.restricted_views(&job, all, now) } else { None };
            match self.place_job(&job, restricted.as_mut().unwrap_or(all), now) {
                Ok(command) => {
                    self.propose(command);
                    views.take_if(|_| restricted.is_some());
                }
                Err(PlacementError(reason)) => {
                    let reason = if CLUSTER { self.lacks_slots(&job, reason, now) } else { reason };
                    self.pend(&job, reason, now);
                    // The job needs the slots that are free now together with those that it preempts.
                    if CLUSTER && self.is_preempting(&job, now) {
                        return;
                    }
                }
            }
        }
    }

    /// Whether all waiting regions of a job may start and the manifest to restore from is loaded. Starts loading it if not.
    fn may_deploy(&mut self, job: &JobId, now: u64) -> bool {
        let Some(newest) = self.meta.jobs.get(job).map(|job| job.newest().map(|record| record.epoch)) else {
            return false;
        };
        let Some(run) = self.runs.get_mut(job) else { return false };
        let too_early =
            |region: &RegionExecution| matches!(region.phase, RegionPhase::Waiting { from_ms } if from_ms > now);
        // Wait while a manifest is being written: its checkpoint may complete, and a region must not start from an older one.
        let busy = run.deploying.is_some() || run.change.is_decided() || run.is_over();
        if busy || run.machine.is_publishing() || run.regions.iter().any(too_early) {
            return false;
        }

        let recorded = newest.unwrap_or_default();
        let effect = if newest.is_some() && run.manifest.as_ref().map(|manifest| manifest.epoch) != newest {
            super::LeaderEffect::Load { job: job.clone(), epoch: recorded }
        } else if CLUSTER && run.unrecorded > recorded {
            super::LeaderEffect::Abandon { job: job.clone(), recorded, upto: run.unrecorded }
        } else {
            return true;
        };

        if !run.loading && run.load_at_ms <= now {
            run.loading = true;
            self.out.push(effect);
        }
        false
    }

    /// Builds the Deploy command for the job's unscheduled failover regions, and marks the task slots that they use as
    /// taken in the scheduler's `views` of the workers.
    fn place_job(&mut self, id: &JobId, views: &mut [WorkerView], now: u64) -> Result<MetaCommand, PlacementError> {
        let (Some(run), Some(job)) = (self.runs.get_mut(id), self.meta.jobs.get(id)) else {
            return Err(PlacementError("the job no longer exists".into()));
        };

        let mut taken = views.to_vec();
        let mut regions = BTreeMap::new();
        let mut slots: BTreeMap<WorkerId, u32> = BTreeMap::new();
        let restore = job.newest().map(|record| record.epoch);

        // Choose a deployment attempt number (incarnation) above any that workers report. Workers ignore lower ones,
        // and a coordinator restored from a backup may not know the latest.
        let held = self.workers.known.values().flat_map(|worker| &worker.hello.deployments);
        let held = held.filter(|held| held.deployment.job == *id).map(|held| held.deployment.incarnation).max();
        let mut incarnation = job.incarnation.max(held.unwrap_or_default());

        for (number, region) in (0..).zip(&run.regions) {
            if !matches!(region.phase, RegionPhase::Waiting { .. }) {
                continue;
            }
            let preferred = region.previous.clone().into_iter().chain(run.planned.clone()).compact_collect();
            let placed = place_region(&run.tasks, number, &mut taken, &preferred)
                .map_err(|error| error.beside(slots.values().sum()))?;
            incarnation = Incarnation(incarnation.0 + 1);
            for (worker, taken) in &placed.slots {
                *slots.entry(worker.clone()).or_default() += taken;
            }
            regions.insert(number, DeployedRegion { incarnation, tasks: placed.tasks, slots: placed.slots, restore });
        }

        views.clone_from_slice(&taken);
        run.deploying = Some(slots);
        Ok(MetaCommand::Deploy { job: id.clone(), at_ms: now, regions, restore })
    }

    /// Marks a job as PENDING and records the reason in its events, once per reason.
    pub(super) fn pend(&mut self, job: &JobId, reason: String, now: u64) {
        let known = self.meta.jobs.get(job).is_none_or(|job| {
            (job.state == JobState::Pending && job.reason == reason) || job.state == JobState::Stopping
        });
        let Some(run) = self.runs.get_mut(job).filter(|run| !known && run.reported_reason != reason) else { return };
        run.reported_reason.clone_from(&reason);
        let state = JobState::Pending;
        self.propose(MetaCommand::State { job: job.clone(), at_ms: now, state, reason, detail: None });
    }

    /// Deploys failover regions once the replicated log has committed their placement.
    pub(super) fn deploy(&mut self, job: &JobId, regions: BTreeMap<u32, DeployedRegion>, now: u64) {
        let Some(run) = self.runs.get_mut(job) else { return };
        run.deploying = None;
        if run.is_over() {
            return; // the placement was proposed before the job ended
        }
        if run.change == ChangePhase::PublishesAfterRestart {
            run.change = ChangePhase::None; // stop waiting: a restarted sink commits its pending rows
        }

        run.reported_reason.clear();
        run.planned.clear();
        (run.prefetched, run.postponements, run.sharing.preempted) = (None, 0, None);

        // Give the workers a deadline to connect, because one may have been lost while the placement was being committed.
        let by_ms = now + self.config.heartbeat_timeout_ms;
        for (number, deployed) in &regions {
            if let Some(region) = run.regions.get_mut(*number as usize) {
                *region = RegionExecution::deployed(job, *number, deployed, by_ms);
            }
        }

        for (number, deployed) in regions {
            for worker in deployed.slots.keys() {
                self.send_deploy(job, number, worker);
            }
        }
    }

    /// Sends a worker its tasks of a failover region. A disconnected worker gets them when it reconnects.
    pub(super) fn send_deploy(&mut self, job: &JobId, number: u32, worker: &WorkerId) {
        let Some(meta) = self.meta.jobs.get(job) else { return };
        let Some(deployed) = meta.regions.get(&number) else { return };
        let stop = self.stop_order(job);
        let registry = self.runs.get(job).map(|run| self.registry(meta, run)).unwrap_or_default();
        let Some(run) = self.runs.get_mut(job) else { return };
        let Some(known) = self.workers.known.get(worker).filter(|known| known.session.is_some()) else { return };

        let restore = match deployed.restore {
            None => None,
            Some(epoch) => match &run.manifest {
                Some(manifest) if manifest.epoch == epoch => Some(of_region(manifest, &run.plan, &run.tasks, number)),
                // There is a newer checkpoint, which the region will start from instead.
                _ => return,
            },
        };

        let address = |id: &WorkerId| {
            let address = self.workers.known.get(id).map(|known| known.hello.data_address.clone());
            (id.clone(), address.unwrap_or_default())
        };
        let placement = RegionPlacement {
            here: worker.clone(),
            peers: deployed.slots.keys().map(address).compact_collect(),
            tasks: deployed.tasks.clone(),
        };
        let slots = deployed.slots.get(worker).copied().unwrap_or(1);
        let stop = stop.map(|order| matches!(order, rpc::AgentCommand::Stop { drain: true }));
        let plan = replace::plan_to_send(meta, &self.meta);
        let state = meta.state_root.clone();

        let deploy = rpc::DeployRequest {
            plan,
            placement,
            restore,
            state,
            slots,
            stop,
            registry,
            models: meta.scoring.current.clone(),
        };

        let boot = Some(known.hello.boot);
        let Some(region) = run.regions.get_mut(number as usize) else { return };
        region.workers.insert(worker.clone(), WorkerDeployState { boot, running: false });
        let Some(deployment) = region.deployment.clone() else { return };
        self.send(
            worker,
            CoordinatorMessageBody::Command { deployment, command: rpc::AgentCommand::Deploy(Box::new(deploy)) },
        );
    }

    /// The workers on which these regions of a job can be placed once their current tasks are removed.
    pub(super) fn views_for_change(&self, job: &JobId, tasks: &TaskGraph, regions: &[u32]) -> Vec<WorkerView> {
        let mut views = self.worker_views(Some((job, regions)));
        if CLUSTER {
            self.isolate(job, (tasks, regions), &mut views, |run| run.scheduling.is_isolated);
        }
        views
    }

    /// Checks whether the failover regions would fit on the workers once their current tasks are removed. The error
    /// gives the reason.
    pub(super) fn could_place(&self, job: &JobId, tasks: &TaskGraph, regions: &[u32]) -> Result<(), String> {
        let mut views = self.views_for_change(job, tasks, regions);
        let mut slots = 0;
        for region in regions {
            let placed = place_region(tasks, *region, &mut views, &BTreeMap::new());
            slots += placed.map_err(|error| error.beside(slots).0)?.slots.values().sum::<u32>();
        }
        Ok(())
    }

    pub(super) fn loaded(&mut self, job: &JobId, epoch: Epoch, result: Result<Arc<Manifest>, Error>, now: u64) {
        let Some(run) = self.runs.get_mut(job) else { return };
        run.loading = false;
        match result {
            Ok(manifest) => {
                if run.manifest.as_ref().is_none_or(|known| known.epoch < manifest.epoch) {
                    run.manifest = Some(manifest);
                }
                self.schedule(now);
            }
            Err(error) => self.postpone_deploy(job, &format!("checkpoint {epoch} cannot be read"), &error, now),
        }
    }

    pub(super) fn record_abandonment(&mut self, job: &JobId, upto: Epoch, result: Result<(), Error>, now: u64) {
        let Some(run) = self.runs.get_mut(job).filter(|_| CLUSTER) else { return };
        run.loading = false;

        if let Err(error) = result {
            return self.postpone_deploy(job, "the job's checkpoints cannot be checked", &error, now);
        }
        if run.unrecorded <= upto {
            run.unrecorded = Epoch(0);
        }
        self.schedule(now);
    }

    /// Reports an error of the state store that keeps a job from restarting.
    fn postpone_deploy(&mut self, job: &JobId, what: &str, error: &Error, now: u64) {
        let Some(run) = self.runs.get_mut(job) else { return };
        run.load_at_ms = now + LOAD_AGAIN_MS;

        let reason = format!("{what}: {}", error.message);
        let known = self.meta.jobs.get(job).is_none_or(|job| job.reason == reason || job.state == JobState::Stopping);
        if !known {
            let failure = JobFailure::new(error.kind.unwrap_or(ErrorKind::StateStore), reason);
            self.propose(MetaCommand::failure(job, now, JobState::Restarting, failure));
        }
    }
}

pub(super) fn place_region(
    tasks: &TaskGraph,
    region: u32,
    views: &mut [WorkerView],
    previous: &BTreeMap<ef_proto::ids::SubtaskId, WorkerId>,
) -> Result<SchedulerPlacement, PlacementError> {
    let tasks: Vec<&PlanTask> = tasks.in_region(region).collect();
    let placed = place(&tasks, views, previous)?;
    for view in views {
        view.taken += placed.slots.get(&view.id).copied().unwrap_or(0);
    }
    Ok(placed)
}

/// Returns a copy of a checkpoint manifest with only the state of one failover region's operators.
fn of_region(manifest: &Manifest, plan: &Plan, tasks: &TaskGraph, region: u32) -> Manifest {
    let transfer = plan_state_transfer(manifest, plan);
    let here = |id| transfer.list_heirs(id).any(|new| tasks.of(new).is_some_and(|task| task.region == region));
    Manifest {
        operators: manifest.operators.iter().filter(|operator| here(operator.id)).cloned().collect(),
        ..manifest.clone()
    }
}
