//! The workers that have connected to this leader: identity, connection, load and graceful shutdown.
//!
//! When a worker shuts down, its jobs move to other workers at a checkpoint, or wait there for slots. Unlike a drain,
//! this is not in the decision log: it ends with the worker's process, and the next one gets tasks again.

use super::config::LeaderConfig;
use super::outbox::Outbox;
use super::worker_logs::WorkerLogs;
use crate::leader::SessionId;
use crate::meta::{ClusterMetadata, MetaCommand};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{DeploymentId, JobId, WorkerId};
use ef_proto::rpc::{AgentCommand, CoordinatorMessageBody, HeldDeployment, LogLine, WorkerHello, WorkerLoad};
use std::collections::{BTreeMap, BTreeSet};

/// A lost worker is forgotten after this time.
pub const LOST_WORKER_RETENTION_MS: u64 = 24 * 3_600_000;

/// Maximum number of characters of a worker's error that are stored in the decision log.
const ERROR_CHARS_MAX: usize = 600;

/// The workers that have connected to this leader, and their recent log lines.
#[derive(Default)]
pub struct WorkerRegistry {
    workers: BTreeMap<WorkerId, RegisteredWorker>,
    logs: WorkerLogs,
}

/// The leader's record of one worker. Only the registry can change it.
pub struct RegisteredWorker {
    /// How the worker described itself when it connected.
    pub hello: WorkerHello,
    /// The worker's control stream. None if it is not connected.
    pub session: Option<SessionId>,
    pub last_seen_ms: u64,
    /// The worker's heartbeat has timed out, and its tasks were declared failed.
    pub is_lost: bool,
    /// The last heartbeat, without its subtasks.
    pub load: WorkerLoad,
    /// Rows per second that the worker's sources read between its last two heartbeats.
    pub rows_in_per_second: u64,
    last_heartbeat_ms: u64,
    /// Set once the worker has reported that it is shutting down. It gets no more tasks.
    shutdown: Option<WorkerShutdown>,
}

/// The progress of moving the tasks off a worker that is shutting down.
struct WorkerShutdown {
    /// When the moves must begin, even if the new workers are still downloading the state. It is halfway to the
    /// worker's deadline, which leaves time for the checkpoint.
    move_deadline_ms: u64,
    /// The deployments whose move has been proposed.
    moved: BTreeSet<DeploymentId>,
}

/// One worker's share of a deployment (an execution attempt of a failover region). Commands are addressed to it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct WorkerDeployment {
    pub worker: WorkerId,
    pub deployment: DeploymentId,
}

impl RegisteredWorker {
    pub fn is_shutting_down(&self) -> bool {
        self.shutdown.is_some()
    }
}

impl WorkerRegistry {
    pub fn get(&self, id: &WorkerId) -> Option<&RegisteredWorker> {
        self.workers.get(id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&WorkerId, &RegisteredWorker)> {
        self.workers.iter()
    }

    pub fn iter_connected(&self) -> impl Iterator<Item = (&WorkerId, &RegisteredWorker)> {
        self.workers.iter().filter(|(_, worker)| worker.session.is_some())
    }

    pub fn worker_ids(&self) -> impl Iterator<Item = &WorkerId> {
        self.workers.keys()
    }

    pub fn current_session(&self, id: &WorkerId) -> Option<SessionId> {
        self.workers.get(id)?.session
    }

    pub fn is_connected(&self, id: &WorkerId) -> bool {
        self.current_session(id).is_some()
    }

    pub fn logs(&self) -> &WorkerLogs {
        &self.logs
    }

    /// Registers a worker that has opened a control stream, unless another live process uses its id.
    pub fn register_worker(
        &mut self,
        session: SessionId,
        hello: WorkerHello,
        heartbeat_timeout_ms: u64,
        outbox: &mut Outbox,
        now: u64,
    ) -> Result<(), Error> {
        let id = hello.worker.clone();
        if let Some(existing) = self.workers.get(&id)
            && let Some(old_session) = existing.session
        {
            let is_other_process = existing.hello.boot != hello.boot;
            if is_other_process && !existing.is_lost && now < existing.last_seen_ms + heartbeat_timeout_ms {
                let message =
                    format!("another worker with the id `{id}` is connected; each worker needs an id of its own");
                return Err(Error::new(ErrorCode::Conflict, message));
            }
            // The new control stream replaces the old one.
            outbox.close_session(old_session);
        }

        let worker = RegisteredWorker {
            hello,
            session: Some(session),
            last_seen_ms: now,
            is_lost: false,
            load: WorkerLoad::default(),
            rows_in_per_second: 0,
            last_heartbeat_ms: now,
            shutdown: None,
        };
        self.workers.insert(id, worker);
        Ok(())
    }

    pub fn mark_disconnected(&mut self, id: &WorkerId, session: SessionId, now: u64) {
        if let Some(worker) = self.workers.get_mut(id)
            && worker.session == Some(session)
        {
            worker.session = None;
            worker.last_seen_ms = now; // the timeout starts now, so that the worker has time to reconnect
        }
    }

    pub fn remove(&mut self, id: &WorkerId) {
        self.workers.remove(id);
    }

    pub fn disconnect_and_forget_all(&mut self, outbox: &mut Outbox) {
        for session in self.workers.values().filter_map(|worker| worker.session) {
            outbox.close_session(session);
        }
        self.workers.clear();
    }

    pub fn mark_seen(&mut self, id: &WorkerId, now: u64) {
        if let Some(worker) = self.workers.get_mut(id) {
            worker.last_seen_ms = now;
        }
    }

    pub fn record_load(&mut self, id: &WorkerId, load: WorkerLoad, new_source_rows: u64, now: u64) {
        let Some(worker) = self.workers.get_mut(id) else { return };
        let elapsed_ms = now.saturating_sub(worker.last_heartbeat_ms).max(1);

        worker.rows_in_per_second = new_source_rows * 1000 / elapsed_ms;
        worker.load = load;
        worker.last_heartbeat_ms = now;
    }

    pub fn append_log_lines(&mut self, id: &WorkerId, lines: Vec<LogLine>, lost_lines: u64) {
        self.logs.append_lines(id, lines, lost_lines);
    }

    pub fn extend_heartbeat_deadlines(&mut self, extension_ms: u64, now: u64) {
        for worker in self.workers.values_mut() {
            worker.last_seen_ms = now.min(worker.last_seen_ms + extension_ms);
        }
    }

    /// The workers whose heartbeat has timed out, and that are not marked as lost yet.
    pub fn list_timed_out(&self, timeout_ms: u64, now: u64) -> Vec<WorkerId> {
        self.iter()
            .filter(|(_, worker)| !worker.is_lost && now.saturating_sub(worker.last_seen_ms) >= timeout_ms)
            .map(|(id, _)| id.clone())
            .collect()
    }

    pub fn mark_lost(&mut self, id: &WorkerId, outbox: &mut Outbox) {
        let Some(worker) = self.workers.get_mut(id) else { return };
        worker.is_lost = true;
        if let Some(session) = worker.session.take() {
            outbox.close_session(session);
        }
    }

    pub fn forget_long_lost_workers(&mut self, now: u64) {
        self.workers
            .retain(|_, worker| !worker.is_lost || now.saturating_sub(worker.last_seen_ms) < LOST_WORKER_RETENTION_MS);
    }

    /// Sends a message to a worker, if it is connected.
    pub fn send_message(&self, id: &WorkerId, body: CoordinatorMessageBody, outbox: &mut Outbox) {
        if let Some(session) = self.current_session(id) {
            outbox.send_to_worker(id, session, body);
        }
    }

    pub fn send_command(&self, id: &WorkerId, deployment: DeploymentId, command: AgentCommand, outbox: &mut Outbox) {
        self.send_message(id, CoordinatorMessageBody::Command { deployment, command }, outbox);
    }

    pub fn send_command_to_each(&self, recipients: Vec<WorkerDeployment>, command: &AgentCommand, outbox: &mut Outbox) {
        for WorkerDeployment { worker, deployment } in recipients {
            self.send_command(&worker, deployment, command.clone(), outbox);
        }
    }

    /// Cancels the tasks of ended jobs and of superseded deployments that a worker has reported on connecting. Tasks
    /// that are already shutting down are cancelled as well: a worker keeps failed tasks until they are cancelled.
    pub fn cancel_stale_deployments(
        &self,
        id: &WorkerId,
        meta: &ClusterMetadata,
        config: &LeaderConfig,
        outbox: &mut Outbox,
    ) {
        let Some(worker) = self.workers.get(id) else { return };

        let injects_missing_cancel_bug = config.skip_fence;
        let is_single_job_process = config.alone;

        for HeldDeployment { deployment, .. } in &worker.hello.deployments {
            let job = meta.jobs.get(&deployment.job);
            let region = job.filter(|job| !job.state.has_ended()).and_then(|job| job.regions.get(&deployment.region));
            if let Some(region) = region {
                let is_current = region.incarnation == deployment.incarnation && region.slots.contains_key(id);
                if is_current || injects_missing_cancel_bug {
                    continue;
                }
            }

            // A job that was cancelled without a savepoint never resumes. Unlike `Cancel`, `End` lets its connectors
            // delete their data on external servers. A single-job process keeps that data for its next start.
            let is_abandoned = job.is_some_and(|job| job.abandoned && deployment.incarnation <= job.incarnation);
            let command = if is_abandoned && !is_single_job_process { AgentCommand::End } else { AgentCommand::Cancel };
            self.send_command(id, deployment.clone(), command, outbox);
        }
    }

    /// Cancels a revoked worker's tasks, because they are reassigned to other workers, and closes its stream.
    pub fn disconnect_revoked_worker(&self, id: &WorkerId, meta: &ClusterMetadata, outbox: &mut Outbox) {
        let Some(session) = self.current_session(id) else { return };
        for deployment in list_deployments_on_worker(id, meta) {
            self.send_command(id, deployment, AgentCommand::Cancel, outbox);
        }
        outbox.close_session(session);
    }

    pub fn mark_shutting_down(&mut self, id: &WorkerId, within_ms: u64, now: u64) {
        if let Some(worker) = self.workers.get_mut(id) {
            let move_deadline_ms = now.saturating_add(within_ms / 2);
            worker.shutdown = Some(WorkerShutdown { move_deadline_ms, moved: BTreeSet::new() });
        }
    }

    /// If the worker is shutting down: when the move of its tasks must begin.
    pub fn evacuation_deadline_ms(&self, id: &WorkerId) -> Option<u64> {
        Some(self.workers.get(id)?.shutdown.as_ref()?.move_deadline_ms)
    }

    /// Moves the regions of workers that are shutting down. Also called at each tick, because a placement that was
    /// decided earlier may still arrive there.
    pub fn move_tasks_off_stopping_workers(&mut self, meta: &ClusterMetadata, outbox: &mut Outbox, now: u64) {
        for (worker, registered) in &mut self.workers {
            if registered.session.is_none() {
                continue;
            }
            let Some(shutdown) = &mut registered.shutdown else { continue };

            let mut deployments = list_deployments_on_worker(worker, meta);
            // Propose each move only once: `insert` returns false for a deployment that is already being moved.
            deployments.retain(|deployment| shutdown.moved.insert(deployment.clone()));
            for (job, regions) in group_regions_by_job(deployments) {
                let reason = format!("worker `{worker}` is shutting down");
                outbox.propose(MetaCommand::Move { job, at_ms: now, regions, reason });
            }
        }
    }
}

/// The deployments that have tasks on a worker, according to the decision log.
pub fn list_deployments_on_worker(worker: &WorkerId, meta: &ClusterMetadata) -> Vec<DeploymentId> {
    let mut deployments = Vec::new();
    for job in meta.jobs.values().filter(|job| !job.state.has_ended()) {
        for (&region, deployed) in &job.regions {
            if deployed.slots.contains_key(worker) {
                deployments.push(DeploymentId { job: job.id.clone(), region, incarnation: deployed.incarnation });
            }
        }
    }
    deployments
}

pub fn group_regions_by_job(deployments: Vec<DeploymentId>) -> BTreeMap<JobId, Vec<u32>> {
    let mut regions: BTreeMap<JobId, Vec<u32>> = BTreeMap::new();
    for deployment in deployments {
        regions.entry(deployment.job).or_default().push(deployment.region);
    }
    regions
}

/// Truncates a worker's error for the replicated log and for tables. The worker's own log has the full message.
pub fn truncate_error_message(message: &str) -> String {
    let kept: String = message.chars().take(ERROR_CHARS_MAX).collect();
    if kept.len() < message.len() { format!("{kept}…") } else { kept }
}
