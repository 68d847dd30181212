//! A job's failover regions: taking them over from an earlier leader, comparing them with the tasks that workers
//! report, and restarting them when a task or a worker is lost.

use super::idle_checkpoints::{IDLE_INTERVAL_DEFAULT_MS, IdleCheckpoints};
use super::models::ModelSwitch;
use super::run::{
    ChangePhase, CheckpointPhase, GcSchedule, JobEndPhase, JobExecution, JobRowRates, RegionExecution, RegionPhase,
    SuspendPhase, sinks, subtasks,
};
use super::{LeaderCore, stall_detection};
use crate::checkpoint_machine::{CheckpointMachine, Event as Step};
use crate::failure::JobFailure;
use crate::meta::{JobState, MetaCommand};
use crate::stall::SourceWatermarks;
use ef_proto::compact::CompactCollect;
use ef_proto::error::ErrorKind;
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::{DeploymentId, Epoch, JobId, SubtaskId, WorkerId};
use ef_proto::job_config::{JobConfig, RestartTracker};
use ef_proto::placement::Tier;
use ef_proto::plan::Plan;
use ef_proto::rpc::{self, CoordinatorMessageBody, DeploymentPhase, HeldDeployment};
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The checkpoint interval if `execution.checkpointing.interval` is not set.
const CHECKPOINT_INTERVAL_DEFAULT_MS: u64 = 10_000;

/// The reason why failover regions of a job are restarted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RestartReason {
    /// A failure, which counts towards the job's restart strategy. `blamed` means that the job's SQL may be the cause.
    Failure { blamed: bool },
    /// No task has failed; the regions restart after this many milliseconds.
    After(u64),
}

impl LeaderCore {
    /// Builds a job's in-memory state: after its submission, after a new revision, or when this process becomes the leader.
    pub(super) fn adopt(&mut self, id: &JobId, now: u64) {
        let Some(job) = self.meta.jobs.get(id) else { return };
        let parsed = Plan::decode(&job.plan).map_err(|error| error.message).and_then(|plan| {
            let config = JobConfig::parse(&plan.config).map_err(|error| error.to_string())?;
            let mut checkpoints = config.checkpoints.config(Some(CHECKPOINT_INTERVAL_DEFAULT_MS));
            // A job that streams rows between edge sites and their parent gets checkpoints even if its checkpoint
            // interval is 0, because sites only delete buffered rows after a checkpoint.
            if plan.operators.iter().any(|op| op.kind.is_bridge()) {
                checkpoints.interval_ms.get_or_insert(CHECKPOINT_INTERVAL_DEFAULT_MS);
            }
            let default_ms = if self.config.tier <= Tier::Gateway { IDLE_INTERVAL_DEFAULT_MS } else { 0 };
            let idle = IdleCheckpoints::new(&plan, config.checkpoints.idle_interval_ms.unwrap_or(default_ms));
            Ok((plan, checkpoints, RestartTracker::new(config.restart), config.scheduling, idle))
        });

        let (plan, config, restarts, scheduling, idle) = match parsed {
            Ok(parsed) => parsed,
            // The stored plan cannot be read. It was valid at submission, so a newer version of EdgeFlow must have written it.
            Err(error) => {
                let reason = format!("the job's plan cannot be read: {error}");
                self.propose(MetaCommand::failure(
                    id,
                    now,
                    JobState::Failed,
                    JobFailure::new(ErrorKind::Other, reason),
                ));
                return;
            }
        };

        let tasks = plan.tasks();
        let old = self.runs.remove(id);
        let ran = old.iter().flat_map(|old| &old.regions).flat_map(|region| region.previous.clone());
        let previous: BTreeMap<SubtaskId, WorkerId> = ran.compact_collect();

        // Workers connect to a new leader within seconds. Those that do not are given the heartbeat timeout.
        let by_ms = now + self.reconnect_timeout_ms();
        let regions = (0..tasks.regions).map(|number| match job.regions.get(&number) {
            Some(deployed) => RegionExecution::deployed(id, number, deployed, by_ms),
            None => RegionExecution { previous: previous.clone(), ..RegionExecution::waiting() },
        });
        let regions: Vec<RegionExecution> = regions.collect();
        let newest = job.newest().map_or(Epoch(0), |record| record.epoch);
        let last = match &old {
            Some(old) => old.machine.last(),
            None if self.config.reuse_epoch => newest,
            // An earlier leader may have used every checkpoint id (epoch) that it reserved, so continue after the reserved range.
            None => job.reserved.max(newest),
        };

        let machine = CheckpointMachine::new(config.clone(), subtasks(&plan, |_| true), sinks(&plan), Some(last));
        let machine = machine.retaining(job.checkpoints.iter().map(|record| record.epoch)).paused();
        let recorded_totals = job.totals.as_deref().filter(|_| self.supports(1)).cloned().unwrap_or_default();
        let run = JobExecution {
            revision: job.revision,
            tasks,
            config,
            machine,
            restarts: if old.is_none() { restarts.resumed(recorded_totals.restarts) } else { restarts },
            regions,
            switch: ModelSwitch::new(if Feature::Learning.is_built() { plan.references() } else { Vec::new() }),
            plan: Arc::new(plan),
            manifest: None,
            loading: false,
            unrecorded: job.reserved,
            load_at_ms: 0,
            change: ChangePhase::None,
            prefetch: None,
            planned: BTreeMap::new(),
            prefetched: None,
            postponements: 0,
            end: JobEndPhase::None,
            suspension: SuspendPhase::None,
            deploying: None,
            rescaling: false,
            reported_reason: String::new(),
            in_flight: None,
            reserving: job.reserved,
            retiring: Epoch(0),
            savepoints: Vec::new(),
            trial_requested_ms: 0,
            history: VecDeque::new(),
            failed: 0,
            checkpoint_error: ErrorKind::StateStore,
            loads: BTreeMap::new(),
            past: old.as_ref().map_or(recorded_totals.lost, JobExecution::lost),
            recorded_totals,
            times: BTreeMap::new(),
            slowest: None,
            noted: BTreeSet::new(),
            absences_noted: BTreeSet::new(),
            clocks: SourceWatermarks::default(),
            watch: stall_detection::resumed(job, now),
            // The time without a leader does not count towards a checkpoint stall.
            last_blocked_ms: now,
            sweep: GcSchedule { wanted: newest > Epoch(0), ..GcSchedule::default() },
            rates: JobRowRates::default(),
            observed: Default::default(),
            scheduling,
            sharing: Default::default(),
            autoscaler: Default::default(),
            idle,
        };

        let run = match old {
            None => run,
            Some(old) => JobExecution {
                manifest: old.manifest,
                loading: old.loading,
                unrecorded: old.unrecorded,
                planned: old.planned,
                reserving: old.reserving,
                savepoints: old.savepoints,
                history: old.history,
                watch: old.watch,
                failed: old.failed,
                sweep: old.sweep,
                observed: old.observed.for_next_plan(),
                ..run
            },
        };

        let has_operators = !run.plan.operators.is_empty();
        self.runs.insert(id.clone(), run);
        if !has_operators {
            self.run_elsewhere(id, now);
        }

        self.begin_pending(id, now);
        self.publish_model_uses_of(id);
    }

    /// Compares the failover regions that a worker reports running with those assigned to it. A missing one is deployed
    /// again if its Deploy command was lost; otherwise it counts as failed.
    pub(super) fn reconcile(&mut self, job: &JobId, worker: &WorkerId, boot: u64, held: &[HeldDeployment], now: u64) {
        let Some(run) = self.runs.get(job) else { return };
        let restarted = format!("worker `{worker}` no longer runs its tasks: it was restarted");
        let leaving = format!("tasks on worker `{worker}` are shutting down");
        let mut lost = Vec::new();
        let mut again = Vec::new();
        let mut there = Vec::new();

        for (number, region) in (0..).zip(&run.regions) {
            let (Some(deployment), Some(assignment)) = (&region.deployment, region.workers.get(worker)) else {
                continue;
            };
            match held.iter().find(|held| held.deployment == *deployment).map(|held| held.phase) {
                Some(DeploymentPhase::Starting | DeploymentPhase::Running) => there.push((number, deployment.clone())),
                // An earlier leader cancelled these tasks, or they failed while there was no leader.
                Some(DeploymentPhase::Leaving) => lost.push((number, &leaving)),
                None if assignment.boot == Some(boot) && !assignment.running => again.push(number),
                None => lost.push((number, &restarted)),
            }
        }

        for number in again {
            self.send_deploy(job, number, worker);
        }

        for (_, deployment) in there {
            self.catch_up(job, worker, &deployment);
        }

        self.prepare_again(job, worker);
        for (number, cause) in lost {
            self.region_failed(job, number, JobFailure::worker_lost(worker, cause.clone()), now);
        }
    }

    /// Resends checkpoint notifications that a worker may have missed: Complete for the latest checkpoint, and Abort
    /// for all others before the in-flight one.
    fn catch_up(&mut self, job: &JobId, worker: &WorkerId, deployment: &DeploymentId) {
        let Some(run) = self.runs.get(job) else { return };
        let newest = self.meta.jobs.get(job).and_then(|job| job.newest()).map(|record| record.epoch);
        // Abort every epoch before the in-flight one, or every epoch so far if none is in flight.
        let aborted_upto = match run.machine.in_flight() {
            Some(epoch) => Epoch(epoch.0 - 1),
            None => run.machine.last(),
        };
        let complete = newest.map(|epoch| rpc::AgentCommand::Complete { epoch });
        let abort =
            (aborted_upto > newest.unwrap_or_default()).then_some(rpc::AgentCommand::Abort { epoch: aborted_upto });
        let collects = run.in_flight.as_ref().filter(|in_flight| matches!(in_flight.phase, CheckpointPhase::Collects));
        let trigger = collects.map(|in_flight| in_flight.trigger());
        for command in complete.into_iter().chain(abort).chain(trigger).chain(self.stop_order(job)) {
            self.send(worker, CoordinatorMessageBody::Command { deployment: deployment.clone(), command });
        }
    }

    pub(super) fn worker_runs(&mut self, job: &JobId, number: u32, worker: &WorkerId, now: u64) {
        let boot = self.workers.known.get(worker).map(|known| known.hello.boot);
        let Some(run) = self.runs.get_mut(job) else { return };
        let Some(region) = run.regions.get_mut(number as usize) else { return };
        let Some(assignment) = region.workers.get_mut(worker) else { return };
        (assignment.running, assignment.boot) = (true, boot);

        let all = region.workers.values().all(|assignment| assignment.running);
        if !all || region.phase == RegionPhase::Running {
            return;
        }

        region.phase = RegionPhase::Running;
        if !run.all_running() {
            return;
        }

        let Some(meta) = self.meta.jobs.get(job) else { return };
        let on_trial = meta.before.is_some();
        if meta.stopping.is_some() {
            self.stop_sources(job, now);
        } else if meta.state != JobState::Running {
            let state = JobState::Running;
            let reason = String::new();
            self.propose(MetaCommand::State { job: job.clone(), at_ms: now, state, reason, detail: None });
        }

        // Request a checkpoint, unless the job's plan is about to change, or its SQL was just replaced and can still be
        // rolled back (`on_trial`). In that case `end_trial` requests the first checkpoint later.
        if !on_trial && self.runs.get(job).is_some_and(|run| !run.change.is_decided()) {
            self.step_machine(job, Step::Running, now);
        }
    }

    /// Cancels a failed region's tasks. After a delay they restart from the latest completed checkpoint.
    pub(super) fn region_failed(&mut self, job: &JobId, number: u32, cause: JobFailure, now: u64) {
        self.regions_failed(job, &[number], cause, false, now);
    }

    /// Restarts failed failover regions. `blamed` means that the job's SQL may be the cause. If so, new SQL that has
    /// not completed a checkpoint yet is rolled back to the previous SQL.
    pub(super) fn regions_failed(&mut self, job: &JobId, numbers: &[u32], cause: JobFailure, blamed: bool, now: u64) {
        if let Some(run) = self.runs.get_mut(job).filter(|_| CLUSTER && cause.detail.kind == ErrorKind::WorkerLost) {
            run.sharing.note_crash(now);
        }
        // Tasks that could not move before their worker's shutdown restart even if the restart strategy allows no failure.
        let is_planned = CLUSTER && !blamed && self.move_by_ms(job).is_some();
        if CLUSTER && !is_planned {
            self.record_worker_failure(job, &cause.detail, now);
        }
        let why = if is_planned { RestartReason::After(0) } else { RestartReason::Failure { blamed } };
        self.restart(job, numbers, cause, why, now);
    }

    pub(super) fn restart(&mut self, job: &JobId, numbers: &[u32], cause: JobFailure, why: RestartReason, now: u64) {
        let blamed = why == RestartReason::Failure { blamed: true };
        let chance: f64 = self.chance.random();
        let on_trial = self.meta.jobs.get(job).is_some_and(|job| job.before.is_some());
        let Some(run) = self.runs.get_mut(job).filter(|run| !run.is_over()) else { return };

        // Do not roll back to the job's previous SQL while a checkpoint manifest is being written: that checkpoint may
        // complete and make the new SQL final.
        let back = blamed && on_trial && !run.change.is_decided() && !run.machine.is_publishing();
        let all: Vec<u32> = (0..run.tasks.regions).collect();
        let numbers = if back { &all[..] } else { numbers };
        let deployed = |number: &&u32| {
            let region = run.regions.get(**number as usize);
            region.is_some_and(|region| !matches!(region.phase, RegionPhase::Waiting { .. }))
        };
        let regions: Vec<u32> = numbers.iter().filter(deployed).copied().collect();
        if regions.is_empty() {
            return;
        }

        run.change = match run.change {
            _ if back => ChangePhase::Proceeds,
            ChangePhase::Publishes { .. } => ChangePhase::PublishesAfterRestart,
            other => other,
        };

        let delay = match why {
            _ if back => Some(0),
            RestartReason::After(delay_ms) => Some(delay_ms),
            RestartReason::Failure { .. } => {
                run.restarts.next(now, chance).map(|ms| ms.min(find_restart_delay_limit_ms(run)))
            }
        };

        let from_ms = delay.map_or(u64::MAX, |delay_ms| now + delay_ms);
        let mut leaving = Vec::new();
        let mut subtasks = Vec::new();
        for number in &regions {
            let of_region = run.subtasks(Some(*number));
            of_region.iter().for_each(|subtask| run.let_go(subtask));
            subtasks.extend(of_region);
            let region = &mut run.regions[*number as usize];
            region.phase = RegionPhase::Waiting { from_ms };
            let deployment = region.deployment.take();
            let workers = std::mem::take(&mut region.workers).into_keys();
            leaving.extend(workers.filter_map(|worker| Some((worker, deployment.clone()?))));
        }

        if !self.config.skip_fence {
            for (worker, deployment) in leaving {
                self.send(&worker, CoordinatorMessageBody::Command { deployment, command: rpc::AgentCommand::Cancel });
            }
        }

        self.step_machine(job, Step::Restarting { subtasks, reason: cause.message.clone() }, now);
        match delay {
            Some(delay_ms) => {
                let (cause, detail) = (cause.message, Some(cause.detail));
                self.propose(MetaCommand::Restart {
                    job: job.clone(),
                    at_ms: now,
                    regions,
                    cause,
                    detail,
                    delay_ms,
                    back,
                });
            }
            None => self.fail(job, cause, now),
        }
    }
}

/// A job that joins a copied table may fail because of one of its rows. It restarts often enough to apply a correction promptly.
fn find_restart_delay_limit_ms(run: &JobExecution) -> u64 {
    let has_copy = run.plan.operators.iter().any(|op| op.kind.joins_copy());
    run.config.interval_ms.filter(|_| has_copy).map_or(u64::MAX, |interval_ms| interval_ms.max(1_000))
}
