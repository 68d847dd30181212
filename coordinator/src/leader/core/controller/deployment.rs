//! Deploys a job's waiting failover regions: prepares the restore, proposes the placement that the scheduler has
//! chosen, sends each worker its tasks, and marks the job as running.

use super::JobController;
use crate::checkpoint_machine::Event;
use crate::failure::JobFailure;
use crate::leader::core::job::{JobContext, JobExecution};
use crate::leader::core::slots::JobPlacement;
use crate::meta::{DeployedRegion, JobState, MetaCommand};
use ef_proto::checkpoint::Manifest;
use ef_proto::connector::SourceConnector;
use ef_proto::error::{Error, ErrorKind};
use ef_proto::ids::WorkerId;
use ef_proto::plan::{ON_TRIAL, OperatorKind, Plan};
use ef_proto::rpc::{AgentCommand, DeployRequest, RegionPlacement};
use ef_proto::state_transfer::plan_state_transfer;
use std::collections::BTreeMap;

impl JobController<'_> {
    /// Returns whether all waiting regions may start now. If the manifest to restore or the model versions are missing,
    /// asks for them.
    pub fn prepare_for_deployment(&mut self) -> bool {
        let JobExecution { regions, change, checkpoints, .. } = &*self.execution;
        let must_wait = regions.reserved_slots().is_some()
            || regions.is_any_in_restart_delay(self.context.now)
            || change.is_redeployment_imminent()
            // A manifest is being written: its checkpoint may complete, and a region must not start from an older one.
            || checkpoints.machine().is_publishing();
        if must_wait || self.execution.is_over() {
            return false;
        }

        self.execution.checkpoints.restore_point_mut().prepare_restore(&mut self.context)
            && self.ensure_models_assigned()
    }

    /// Reports an error of the state store that keeps the job from restarting.
    pub fn postpone_restore_after_store_error(&mut self, problem: &str, error: &Error) {
        let JobContext { job, now, .. } = self.context;
        self.execution.checkpoints.restore_point_mut().schedule_retry(now);

        let reason = format!("{problem}: {}", error.message);
        if job.reason != reason && job.state != JobState::Stopping {
            let failure = JobFailure::new(error.kind.unwrap_or(ErrorKind::StateStore), reason);
            self.context.propose(MetaCommand::for_job_failure(&job.id, now, JobState::Restarting, failure));
        }
    }

    /// Records in the job's events why it cannot be deployed, once per reason.
    pub fn mark_job_pending(&mut self, reason: String) {
        let job = self.context.job;
        let is_recorded = job.state == JobState::Pending && job.reason == reason;
        if !is_recorded && job.state != JobState::Stopping {
            self.execution.notices.propose_state_if_reason_changed(JobState::Pending, reason, &mut self.context);
        }
    }

    pub fn propose_deployment(&mut self, placement: JobPlacement) {
        let JobPlacement { regions, slots, restore } = placement;
        self.execution.regions.reserve_slots(slots);
        self.context.propose(MetaCommand::Deploy {
            job: self.context.job_id(),
            at_ms: self.context.now,
            regions,
            restore,
        });
    }

    /// Deploys failover regions once the replicated log has committed their placement.
    pub fn deploy_regions(&mut self, placements: &BTreeMap<u32, DeployedRegion>) {
        let execution = &mut *self.execution;
        execution.regions.release_reserved_slots();
        if execution.is_over() {
            return; // the placement was proposed before the job ended
        }

        if execution.change.was_sink_commit_interrupted() {
            execution.change.reset_phase(); // stop waiting: a restarted sink commits its pending rows
        }
        execution.notices.clear_wait_reason();
        execution.prefetch.forget_prefetched_state();
        execution.sharing.clear_preemption();

        // The workers get a deadline, because one may have been lost while the placement was being committed.
        let connect_by_ms = self.context.now + self.context.config.heartbeat_timeout_ms;
        execution.regions.mark_deploying(&self.context.job.id, placements, connect_by_ms);

        for (region, deployed) in placements {
            for worker in deployed.slots.keys() {
                self.send_deploy_command(*region, worker);
            }
        }
    }

    /// Sends a worker its tasks of a failover region. A disconnected worker gets them when it reconnects.
    pub(super) fn send_deploy_command(&mut self, region: u32, worker_id: &WorkerId) {
        let workers = self.context.workers;
        let Some(worker) = workers.get(worker_id).filter(|worker| worker.session.is_some()) else { return };
        let Some(request) = self.build_deploy_request(region, worker_id) else { return };

        self.execution.regions.mark_deploy_sent(region, worker_id, worker.hello.boot);
        if let Some(deployment) = self.execution.regions.current_deployment(region) {
            let command = AgentCommand::Deploy(Box::new(request));
            workers.send_command(worker_id, deployment.clone(), command, self.context.outbox);
        }
    }

    fn build_deploy_request(&self, region: u32, worker: &WorkerId) -> Option<DeployRequest> {
        let job = self.context.job;
        let deployed = job.regions.get(&region)?;
        let restore = match (deployed.restore, self.execution.checkpoints.latest_manifest()) {
            (None, _) => None,
            (Some(epoch), Some(manifest)) if manifest.epoch == epoch => {
                Some(self.restrict_manifest_to_region(manifest, region))
            }
            // There is a newer checkpoint, which the region will start from instead.
            (Some(_), _) => return None,
        };

        let mut peers = BTreeMap::new();
        for peer in deployed.slots.keys() {
            let address = self.context.workers.get(peer).map(|peer| peer.hello.data_address.clone());
            peers.insert(peer.clone(), address.unwrap_or_default());
        }

        Some(DeployRequest {
            plan: self.encode_plan_for_workers(),
            placement: RegionPlacement { here: worker.clone(), peers, tasks: deployed.tasks.clone() },
            restore,
            state: job.state_root.clone(),
            slots: deployed.slots.get(worker).copied().unwrap_or(1),
            stop: self.stop_command_if_due().map(|command| matches!(command, AgentCommand::Stop { drain: true })),
            registry: self.model_registry_location(),
            models: job.scoring.current.clone(),
        })
    }

    fn restrict_manifest_to_region(&self, manifest: &Manifest, region: u32) -> Manifest {
        let transfer = plan_state_transfer(manifest, &self.execution.plan);
        let operators = manifest.operators.iter().filter(|state| {
            transfer
                .list_heirs(state.id)
                .filter_map(|successor| self.execution.tasks.of(successor))
                .any(|task| task.region == region)
        });
        Manifest { operators: operators.cloned().collect(), ..manifest.clone() }
    }

    /// Adds to the stored plan whether the job's SQL can still be rolled back, and which sites its windows wait for.
    fn encode_plan_for_workers(&self) -> Vec<u8> {
        let job = self.context.job;
        let is_on_trial = self.context.can_roll_back_revision();
        // Only a job that is split across tiers (`part`) has sites.
        if !is_on_trial && job.part.is_none() {
            return job.plan.clone();
        }
        let Ok(mut plan) = Plan::decode(&job.plan) else { return job.plan.clone() };

        if is_on_trial {
            plan.config.insert(ON_TRIAL.into(), "true".into());
        }
        for operator in &mut plan.operators {
            // Find the sources that receive rows from this cluster's sites.
            if let OperatorKind::Source(source) = &mut operator.kind
                && let SourceConnector::Bridge(bridge) = &mut source.connector
                && bridge.listen.is_empty()
            {
                self.sites.fill_in_awaited_sites(bridge, job, operator.id);
            }
        }
        plan.encode()
    }

    /// Once the tasks of all regions run, marks the job as running and resumes its checkpoints.
    pub(super) fn handle_tasks_running(&mut self, region: u32, worker: &WorkerId) {
        let boot_id = self.context.workers.get(worker).map(|worker| worker.hello.boot);
        let has_region_started = self.execution.regions.mark_running_on_worker(region, worker, boot_id);
        if !has_region_started || !self.execution.regions.are_all_running() {
            return;
        }

        if self.context.job.stopping.is_some() {
            self.stop_sources();
        } else if self.context.job.state != JobState::Running {
            self.context.propose_job_state(JobState::Running, String::new());
        }

        // New SQL gets its first checkpoint later, from `request_checkpoint_after_trial`.
        if !self.context.can_roll_back_revision() && !self.execution.change.is_redeployment_imminent() {
            self.step_checkpoint_machine(Event::Running);
        }
    }
}
