//! The workers that have connected to this leader: identity, connection, and load.

use super::shutdown::WorkerShutdown;
use super::{LeaderCore, LeaderEffect};
use crate::checkpoint_machine::Event as Step;
use crate::failure::{FailureDetail, JobFailure};
use crate::leader::SessionId;
use crate::scheduler::WorkerView;
use ef_proto::counters::Counter;
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::{DeploymentId, JobId, OperatorId, WorkerId};
use ef_proto::plan::OperatorKind;
use ef_proto::rpc::{
    AgentCommand, CoordinatorMessageBody, DeploymentReport, HeldDeployment, LogLine, SubtaskLoad, WorkerHello,
    WorkerLoad, WorkerMessage,
};
use std::collections::{BTreeMap, VecDeque};

/// Number of log lines retained for `efctl logs`, across all workers.
const LOG_LINES_MAX: usize = 20_000;

/// If two timer ticks are further apart than this, the coordinator assumes that its process was suspended.
const SLEEP_MS: u64 = 500;

/// A lost worker is forgotten after this time.
pub(super) const FORGET_MS: u64 = 24 * 3_600_000;

/// Maximum number of characters of a task's error that are stored in the decision log.
const CAUSE_CHARS_MAX: usize = 600;

/// The workers that have connected to this leader, and their recent log lines.
#[derive(Default)]
pub struct WorkerRegistry {
    pub known: BTreeMap<WorkerId, RegisteredWorker>,
    pub logs: VecDeque<(u64, WorkerId, LogLine)>,
    pub log_number: u64,
}

/// The leader's record of one worker: how it described itself when it connected, its connection and its load.
pub struct RegisteredWorker {
    pub hello: WorkerHello,
    /// The worker's control stream. None if it is not connected.
    pub session: Option<SessionId>,
    /// When the worker last reported.
    pub seen_ms: u64,
    /// The worker's heartbeat has timed out, and its tasks were declared failed.
    pub lost: bool,
    /// Set once the worker has reported that it is shutting down. It gets no more tasks.
    pub shutdown: Option<WorkerShutdown>,
    pub load: WorkerLoad,
    pub loaded_ms: u64,
    /// Rows per second that the worker's sources read between its last two heartbeats.
    pub rows_in_per_second: u64,
}

impl WorkerRegistry {
    pub fn session(&self, worker: &WorkerId) -> Option<SessionId> {
        self.known.get(worker)?.session
    }

    pub fn disconnected(&mut self, worker: &WorkerId, session: SessionId, now: u64) {
        if let Some(worker) = self.known.get_mut(worker)
            && worker.session == Some(session)
        {
            worker.session = None;
            worker.seen_ms = now; // the timeout starts now, so that the worker has time to reconnect
        }
    }

    /// Closes all worker streams when a new leader starts.
    pub fn forget_sessions(&mut self, out: &mut Vec<LeaderEffect>) {
        for worker in self.known.values_mut() {
            out.extend(worker.session.take().map(|session| LeaderEffect::Close { session }));
        }
        self.known.clear();
    }

    fn log(&mut self, worker: &WorkerId, lines: Vec<LogLine>, lost: u64) {
        let at_ms = lines.last().map_or(0, |line| line.at_ms);
        let gap = (lost > 0).then(|| LogLine {
            at_ms,
            level: "WARN".into(),
            job: None,
            message: format!("{lost} log lines were dropped because they did not fit into the worker's buffer"),
        });

        for line in lines.into_iter().chain(gap) {
            self.log_number += 1;
            if self.logs.len() == LOG_LINES_MAX {
                self.logs.pop_front();
            }
            self.logs.push_back((self.log_number, worker.clone(), line));
        }
    }
}

impl LeaderCore {
    /// The connected workers, as the scheduler sees them. The slots of the regions in `free_of` count as free.
    pub(super) fn worker_views(&self, free_of: Option<(&JobId, &[u32])>) -> Vec<WorkerView> {
        let mut taken: BTreeMap<&WorkerId, u32> = BTreeMap::new();
        for job in self.meta.jobs.values().filter(|job| !job.state.has_ended()) {
            for (region, deployed) in &job.regions {
                if free_of.is_some_and(|(id, regions)| *id == job.id && regions.contains(region)) {
                    continue;
                }
                for (worker, slots) in &deployed.slots {
                    *taken.entry(worker).or_default() += slots;
                }
            }
        }

        for (worker, slots) in self.runs.values().filter_map(|run| run.deploying.as_ref()).flatten() {
            *taken.entry(worker).or_default() += slots;
        }

        let there = self.workers.known.iter().filter(|(_, worker)| worker.session.is_some());
        let view = |(id, worker): (&WorkerId, &RegisteredWorker)| WorkerView {
            id: id.clone(),
            tier: worker.hello.tier,
            site: worker.hello.site.clone(),
            labels: worker.hello.labels.clone(),
            slots: worker.hello.slots,
            taken: taken.get(id).copied().unwrap_or(0),
            cordoned: self.meta.cordoned.contains(id) || worker.shutdown.is_some(),
        };
        there.map(view).collect()
    }

    fn reject_worker(&mut self, worker: WorkerId, session: SessionId, term: u64, error: Error) {
        let order = ef_proto::rpc::CoordinatorMessage { term, body: CoordinatorMessageBody::Refused(error) };
        self.out.push(LeaderEffect::Send { worker, session, order });
        self.out.push(LeaderEffect::Close { session });
    }

    pub(super) fn connected(&mut self, session: SessionId, hello: WorkerHello, now: u64) {
        let id = hello.worker.clone();
        let Some(term) = self.term() else { return };
        if let Err(error) = self.check_member(&hello) {
            return self.reject_worker(id, session, term, error);
        }

        if hello.term > term {
            // The worker has seen a higher leader term, so this coordinator was restored from a backup. Raise the term
            // above the worker's, which accepts it on reconnecting.
            self.propose(crate::meta::MetaCommand::TermsAbove(hello.term));
            self.out.push(LeaderEffect::Close { session });
            return;
        }

        if let Some(worker) = self.workers.known.get_mut(&id)
            && let Some(old) = worker.session
        {
            if worker.hello.boot != hello.boot
                && !worker.lost
                && now < worker.seen_ms + self.config.heartbeat_timeout_ms
            {
                let message =
                    format!("another worker with the id `{id}` is connected; each worker needs an id of its own");
                return self.reject_worker(id, session, term, Error::new(ErrorCode::Conflict, message));
            }
            // The same worker process has opened a new control stream, so close its old one.
            self.out.push(LeaderEffect::Close { session: old });
        }

        let held = hello.deployments.clone();
        let boot = hello.boot;
        let load = WorkerLoad::default();
        let rows_in_per_second = 0;

        let worker = RegisteredWorker {
            hello,
            session: Some(session),
            seen_ms: now,
            lost: false,
            shutdown: None,
            load,
            loaded_ms: now,
            rows_in_per_second,
        };

        self.workers.known.insert(id.clone(), worker);
        self.welcome(&id);
        self.cancel_unwanted(&id, &held);
        let jobs: Vec<JobId> = self.runs.keys().cloned().collect();
        for job in jobs {
            self.reconcile(&job, &id, boot, &held, now);
        }
        self.schedule(now);
    }

    pub(super) fn welcome(&mut self, worker: &WorkerId) {
        let site_connected = self.any_site_connected();
        let abandoned = self.meta.jobs.values().filter(|job| job.abandoned && !self.config.alone);
        let welcome = CoordinatorMessageBody::Welcome {
            heartbeat_interval_ms: self.config.heartbeat_interval_ms,
            heartbeat_timeout_ms: self.config.heartbeat_timeout_ms,
            deleted_sites: self.meta.all_deleted_sites().into_iter().cloned().collect(),
            ended_jobs: abandoned.map(|job| job.id.0.clone()).collect(),
            site_connected,
            drains: CLUSTER,
        };
        self.send(worker, welcome);
    }

    pub(super) fn welcome_all(&mut self) {
        let workers: Vec<WorkerId> = self.workers.known.keys().cloned().collect();
        workers.iter().for_each(|worker| self.welcome(worker));
    }

    /// Cancels a worker's tasks of ended jobs and of superseded execution attempts.
    fn cancel_unwanted(&mut self, worker: &WorkerId, held: &[HeldDeployment]) {
        for HeldDeployment { deployment, .. } in held {
            // Tasks that are already shutting down are cancelled as well: a worker keeps failed tasks until they are cancelled.
            if !self.is_wanted(deployment, worker) {
                let job = self.meta.jobs.get(&deployment.job).filter(|job| deployment.incarnation <= job.incarnation);
                let is_over = job.is_some_and(|job| job.abandoned) && !self.config.alone;
                let command = if is_over { AgentCommand::End } else { AgentCommand::Cancel };
                self.send(worker, CoordinatorMessageBody::Command { deployment: deployment.clone(), command });
            }
        }
    }

    fn is_wanted(&self, deployment: &DeploymentId, worker: &WorkerId) -> bool {
        let job = self.meta.jobs.get(&deployment.job).filter(|job| !job.state.has_ended());
        let deployed = job.and_then(|job| job.regions.get(&deployment.region));
        deployed.is_some_and(|deployed| {
            let current = deployed.incarnation == deployment.incarnation && deployed.slots.contains_key(worker);
            current || self.config.skip_fence
        })
    }

    pub(super) fn report(&mut self, worker: WorkerId, session: SessionId, report: WorkerMessage, now: u64) {
        let Some(known) = self.workers.known.get_mut(&worker) else { return };
        if known.session != Some(session) {
            return; // the report is from an old stream of a worker that has reconnected
        }

        known.seen_ms = now;
        match report {
            // The Hello was already handled when the stream opened.
            WorkerMessage::Hello(_) => {}
            WorkerMessage::Heartbeat(load) => self.heartbeat(&worker, load, now),
            WorkerMessage::Log { lines, lost } => self.workers.log(&worker, lines, lost),
            WorkerMessage::Event { deployment, event } => self.deployment_event(&worker, &deployment, event, now),
            WorkerMessage::ShuttingDown { within_ms } if CLUSTER => self.worker_shuts_down(&worker, within_ms, now),
            WorkerMessage::Prefetched { job, epoch } if CLUSTER => self.prefetched(&job, &worker, epoch, now),
            WorkerMessage::ShuttingDown { .. } | WorkerMessage::Prefetched { .. } => {}
        }
    }

    fn heartbeat(&mut self, worker: &WorkerId, mut load: WorkerLoad, now: u64) {
        let Some(known) = self.workers.known.get_mut(worker) else { return };
        let is_source = |load: &&SubtaskLoad| {
            let op = self.runs.get(&load.deployment.job).and_then(|run| run.plan.operator(load.subtask.operator));
            op.is_some_and(|op| matches!(op.kind, OperatorKind::Source(_)))
        };
        let rows =
            |load: &WorkerLoad| load.subtasks.iter().filter(is_source).map(|s| s.counts[Counter::RowsIn]).sum::<u64>();
        let elapsed = now.saturating_sub(known.loaded_ms).max(1);
        known.rows_in_per_second = rows(&load).saturating_sub(rows(&known.load)) * 1000 / elapsed;

        let jobs = self.runs.len();
        for subtask in &mut load.subtasks {
            if let Some(run) = self.runs.get_mut(&subtask.deployment.job)
                && run.counts(subtask)
            {
                if CLUSTER {
                    run.observe(subtask, jobs, now);
                }
                run.hear(subtask);
            }
        }
        (known.load, known.loaded_ms) = (load, now);
    }

    /// If this process was suspended, extends every worker's heartbeat deadline by that time, because their heartbeats
    /// may still be waiting unread.
    pub(super) fn allow_for_sleep(&mut self, now: u64) {
        let slept = now.saturating_sub(self.ticked_ms);
        if self.ticked_ms > 0 && slept > SLEEP_MS {
            for worker in self.workers.known.values_mut() {
                worker.seen_ms = now.min(worker.seen_ms + slept);
            }
        }
        self.ticked_ms = now;
    }

    pub(super) fn lose_silent_workers(&mut self, now: u64) {
        let timeout = self.config.heartbeat_timeout_ms;
        let silent = |worker: &RegisteredWorker| !worker.lost && now.saturating_sub(worker.seen_ms) >= timeout;
        let lost: Vec<WorkerId> =
            self.workers.known.iter().filter(|(_, worker)| silent(worker)).map(|(id, _)| id.clone()).collect();
        for id in lost {
            if let Some(worker) = self.workers.known.get_mut(&id) {
                worker.lost = true;
                self.out.extend(worker.session.take().map(|session| LeaderEffect::Close { session }));
            }
            self.worker_lost(&id, now);
        }
        self.workers.known.retain(|_, worker| !worker.lost || now.saturating_sub(worker.seen_ms) < FORGET_MS);
    }

    /// Restarts all regions with a task on a lost worker.
    fn worker_lost(&mut self, worker: &WorkerId, now: u64) {
        let cause = format!("worker `{worker}` is lost: no heartbeat for {} ms", self.config.heartbeat_timeout_ms);
        for (job, region) in self.regions_on(worker) {
            self.region_failed(&job, region, JobFailure::worker_lost(worker, cause.clone()), now);
        }
    }

    /// Regions that are deployed on a worker.
    pub(super) fn regions_on(&self, worker: &WorkerId) -> Vec<(JobId, u32)> {
        let jobs = self.meta.jobs.values().filter(|job| !job.state.has_ended());
        let on = |job: &crate::meta::JobRecord| {
            let regions = job.regions.iter().filter(|(_, deployed)| deployed.slots.contains_key(worker));
            regions.map(|(region, _)| (job.id.clone(), *region)).collect::<Vec<_>>()
        };
        jobs.flat_map(on).collect()
    }

    fn deployment_event(&mut self, worker: &WorkerId, deployment: &DeploymentId, event: DeploymentReport, now: u64) {
        let run = self.runs.get(&deployment.job).filter(|run| !run.is_over());
        let region = run.and_then(|run| run.regions.get(deployment.region as usize));
        let current = region.is_some_and(|region| {
            region.deployment.as_ref() == Some(deployment) && region.workers.contains_key(worker)
        });

        // Cancel the tasks of a superseded execution attempt, unless they have stopped already. A worker keeps failed
        // tasks until they are cancelled, and may have missed that command.
        let leaving = matches!(event, DeploymentReport::Stopped | DeploymentReport::Failed { .. });
        if !current && (leaving || !self.config.skip_fence) {
            if event != DeploymentReport::Stopped {
                self.send(
                    worker,
                    CoordinatorMessageBody::Command { deployment: deployment.clone(), command: AgentCommand::Cancel },
                );
            }
            return;
        }
        self.current_event(worker, deployment, event, now);
    }

    /// Handles a worker's report about the current execution attempt of a failover region.
    pub(super) fn current_event(
        &mut self,
        worker: &WorkerId,
        deployment: &DeploymentId,
        event: DeploymentReport,
        now: u64,
    ) {
        let job = &deployment.job;
        let step = match event {
            DeploymentReport::Running => return self.worker_runs(job, deployment.region, worker, now),
            DeploymentReport::Failed { operator, error } => {
                let cause = self.task_failure(job, worker, operator, &error);
                return self.regions_failed(job, &[deployment.region], cause, operator != OperatorId(0), now);
            }
            DeploymentReport::Stopped => {
                let cause = format!("tasks on worker `{worker}` have shut down");
                return self.region_failed(job, deployment.region, JobFailure::worker_lost(worker, cause), now);
            }
            DeploymentReport::Acked { epoch, subtask, state } => Step::Acked { epoch, subtask, state },
            DeploymentReport::Declined { epoch, subtask, reason, kind } => {
                if CLUSTER && let Some(run) = self.runs.get_mut(job) {
                    run.sharing.declined_by = Some(worker.clone());
                }
                self.note_checkpoint_error(job, kind);
                Step::Declined { epoch, subtask, reason }
            }
            DeploymentReport::Committed { epoch, subtask } => Step::Committed { epoch, subtask },
            DeploymentReport::Ended { subtask } => Step::SubtaskEnded { subtask },
            DeploymentReport::CheckpointWanted => Step::Request,
            DeploymentReport::Prepared { generation, refusal } if Feature::Learning.is_built() => {
                return self.prepared((deployment.clone(), worker.clone()), generation, refusal, now);
            }
            DeploymentReport::Prepared { .. } => return,
        };
        self.step_machine(job, step, now);
    }

    fn task_failure(&self, job: &JobId, worker: &WorkerId, operator: OperatorId, error: &Error) -> JobFailure {
        let op = self.runs.get(job).and_then(|run| run.plan.operator(operator));
        let name = op.map_or("", |op| op.name.as_str());
        let text = if self.config.alone { error.message.clone() } else { cut(&error.message) };
        let message = match () {
            _ if self.config.alone => text.clone(),
            // The worker's error message already names the operator.
            _ if error.message.contains(name) => format!("on worker `{worker}`: {text}"),
            _ => format!("{name} on worker `{worker}`: {text}"),
        };

        let kind = match error.kind {
            // A worker of release 0.1.0 sends no error kind, so derive it from the message.
            None => FailureDetail::from_legacy_message(&message).kind,
            Some(ErrorKind::Other) if op.is_some_and(|op| matches!(op.kind, OperatorKind::Source(_))) => {
                ErrorKind::Input
            }
            Some(kind) => kind,
        };

        let error = text.strip_prefix(&format!("in {name}: ")).unwrap_or(&text).to_string();
        let worker = if self.config.alone { String::new() } else { worker.to_string() };
        JobFailure { message, detail: FailureDetail { kind, worker, operator: name.into(), error } }
    }
}

/// Truncates a failure cause for the replicated log and for tables. The worker's own log has the full text.
pub(super) fn cut(message: &str) -> String {
    let kept: String = message.chars().take(CAUSE_CHARS_MAX).collect();
    if kept.len() < message.len() { format!("{kept}…") } else { kept }
}
