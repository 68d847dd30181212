//! Handles a worker that connects, reports or times out, and passes on what that means for each job.
//!
//! A deployment is one attempt to run a failover region. A session is one connection of a worker. `CLUSTER` is false in
//! builds for a single device; testing it leaves the cluster's code out of them.

use crate::leader::SessionId;
use crate::leader::core::LeaderCore;
use crate::leader::core::job::JobExecution;
use crate::leader::core::job::plans::is_source;
use crate::leader::core::workers::{WorkerDeployment, list_deployments_on_worker};
use crate::meta::MetaCommand;
use ef_proto::counters::Counter;
use ef_proto::error::Error;
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::{JobId, WorkerId};
use ef_proto::rpc::{
    AgentCommand, CoordinatorMessageBody, DeploymentReport, SubtaskLoad, WorkerHello, WorkerLoad, WorkerMessage,
};

impl LeaderCore {
    pub(super) fn handle_worker_connected(&mut self, session: SessionId, hello: WorkerHello, now: u64) {
        let worker = hello.worker.clone();
        if let Err(error) = self.view().access_control().check_worker_may_connect(&hello) {
            return self.reject_worker(&worker, session, error);
        }

        if self.leadership.fencing_term(&self.meta).is_some_and(|term| hello.term > term) {
            // The worker has seen a higher leader term, so this coordinator was restored from a backup. Raise the term
            // above the worker's, which accepts it on reconnecting.
            self.outbox.propose(MetaCommand::TermsAbove(hello.term));
            return self.outbox.close_session(session);
        }

        let timeout_ms = self.config.heartbeat_timeout_ms;
        if let Err(error) = self.workers.register_worker(session, hello, timeout_ms, &mut self.outbox, now) {
            return self.reject_worker(&worker, session, error);
        }
        self.send_welcome_to_worker(&worker);
        self.workers.cancel_stale_deployments(&worker, &self.meta, &self.config, &mut self.outbox);

        let job_ids: Vec<JobId> = self.executions.keys().cloned().collect();
        for job_id in job_ids {
            if let Some(mut controller) = self.job_controller(&job_id, now) {
                controller.reconcile_tasks_of_connected_worker(&worker);
            }
        }
        self.schedule_waiting_jobs(now);
    }

    fn reject_worker(&mut self, worker: &WorkerId, session: SessionId, error: Error) {
        self.outbox.send_to_worker(worker, session, CoordinatorMessageBody::Refused(error));
        self.outbox.close_session(session);
    }

    /// The Welcome message has the facts about the cluster that a worker needs. It is sent again when they change.
    fn send_welcome_to_worker(&mut self, worker: &WorkerId) {
        let are_all_sites_offline = self.sites.refresh_all_offline_flag(&self.meta);
        let abandoned_jobs = self.meta.jobs.values().filter(|job| self.must_workers_delete_data_of(job));
        let welcome = CoordinatorMessageBody::Welcome {
            heartbeat_interval_ms: self.config.heartbeat_interval_ms,
            heartbeat_timeout_ms: self.config.heartbeat_timeout_ms,
            deleted_sites: self.meta.all_deleted_sites().into_iter().cloned().collect(),
            ended_jobs: abandoned_jobs.map(|job| job.id.0.clone()).collect(),
            site_connected: !are_all_sites_offline,
            // Whether this coordinator moves tasks off a worker that announces its shutdown.
            drains: CLUSTER,
            omittable_heartbeats: self.config.count_omittable_heartbeats(),
            held_rows_choices: match &self.meta.fleet {
                Some(fleet) if CLUSTER => fleet.choices.iter().map(|choice| choice.choice.clone()).collect(),
                _ => Vec::new(),
            },
        };
        self.workers.send_message(worker, welcome, &mut self.outbox);
    }

    pub(super) fn send_welcome_to_all_workers(&mut self) {
        let workers: Vec<WorkerId> = self.workers.worker_ids().cloned().collect();
        for worker in &workers {
            self.send_welcome_to_worker(worker);
        }
    }

    pub(super) fn handle_worker_message(
        &mut self,
        worker: WorkerId,
        session: SessionId,
        message: WorkerMessage,
        now: u64,
    ) {
        if self.workers.current_session(&worker) != Some(session) {
            return; // the message is from an old stream of a worker that has reconnected
        }
        self.workers.mark_seen(&worker, now);

        match message {
            // The Hello was already handled when the stream opened.
            WorkerMessage::Hello(_) => {}
            WorkerMessage::Heartbeat(load) => self.record_heartbeat(&worker, load, now),
            WorkerMessage::Log { lines, lost } => self.workers.append_log_lines(&worker, lines, lost),
            WorkerMessage::Event { deployment, event } => {
                self.handle_deployment_report(WorkerDeployment { worker, deployment }, event, now)
            }
            WorkerMessage::ShuttingDown { within_ms } if CLUSTER => {
                self.workers.mark_shutting_down(&worker, within_ms, now);
                self.workers.move_tasks_off_stopping_workers(&self.meta, &mut self.outbox, now);
            }
            WorkerMessage::Prefetched { job, epoch } if CLUSTER => {
                if let Some(execution) = self.executions.get_mut(&job)
                    && execution.prefetch.mark_worker_finished(&worker, epoch)
                {
                    self.advance_state_prefetch(&job, now);
                }
            }
            WorkerMessage::ShuttingDown { .. } | WorkerMessage::Prefetched { .. } => {}
        }
    }

    fn record_heartbeat(&mut self, worker: &WorkerId, mut load: WorkerLoad, now: u64) {
        let job_count = self.executions.len();
        let mut new_source_rows = 0;
        let mut jobs_with_losses = Vec::new();
        for subtask_load in &mut std::mem::take(&mut load.subtasks) {
            if let Some(execution) = self.executions.get_mut(&subtask_load.deployment.job) {
                new_source_rows += count_new_source_rows(subtask_load, execution);
                let has_new_losses = execution.record_subtask_load(subtask_load, job_count, now);
                if has_new_losses && !jobs_with_losses.contains(&subtask_load.deployment.job) {
                    jobs_with_losses.push(subtask_load.deployment.job.clone());
                }
            }
        }

        for job_id in &jobs_with_losses {
            if let Some(mut controller) = self.job_controller(job_id, now) {
                controller.update_losses();
            }
        }

        self.workers.record_load(worker, load, new_source_rows, now);
    }

    fn handle_deployment_report(&mut self, reporter: WorkerDeployment, report: DeploymentReport, now: u64) {
        let execution = self.executions.get(&reporter.deployment.job).filter(|execution| !execution.is_over());
        let is_current = execution.is_some_and(|execution| execution.regions.find_deploy_state(&reporter).is_some());

        if !is_current {
            match report {
                DeploymentReport::Stopped => return,
                // A worker keeps failed tasks until they are cancelled, and may have missed that command.
                DeploymentReport::Failed { .. } => return self.cancel_superseded_tasks(reporter),
                // A deliberate bug, which only the simulation tests enable.
                _ if self.config.skip_fence => {}
                _ => return self.cancel_superseded_tasks(reporter),
            }
        }

        let Some(mut controller) = self.job_controller(&reporter.deployment.job, now) else { return };
        match report {
            DeploymentReport::Prepared { generation, refusal } if Feature::Learning.is_built() => {
                let is_relevant = controller.handle_model_load_result(&reporter, generation, refusal.as_ref());
                if is_relevant && refusal.is_some() {
                    self.model_watcher.notify_of_change(&self.meta, &self.executions, &mut self.outbox);
                }
            }
            report => controller.handle_task_report(&reporter.worker, reporter.deployment.region, report),
        }
    }

    fn cancel_superseded_tasks(&mut self, superseded: WorkerDeployment) {
        let WorkerDeployment { worker, deployment } = superseded;
        self.workers.send_command(&worker, deployment, AgentCommand::Cancel, &mut self.outbox);
    }

    /// Declares silent workers lost, and restarts all regions with a task on them.
    pub(super) fn handle_heartbeat_timeouts(&mut self, now: u64) {
        let timeout_ms = self.config.heartbeat_timeout_ms;
        for worker in self.workers.list_timed_out(timeout_ms, now) {
            self.workers.mark_lost(&worker, &mut self.outbox);

            for deployment in list_deployments_on_worker(&worker, &self.meta) {
                if let Some(mut controller) = self.job_controller(&deployment.job, now) {
                    let cause = format!("worker `{worker}` is lost: no heartbeat for {timeout_ms} ms");
                    controller.recover_region_after_worker_loss(deployment.region, &worker, cause);
                }
            }
        }
        self.workers.forget_long_lost_workers(now);
    }
}

/// The rows that a source has read since its previous report. 0 for other operators.
fn count_new_source_rows(load: &SubtaskLoad, execution: &JobExecution) -> u64 {
    if !execution.plan.operator(load.subtask.operator).is_some_and(is_source)
        || !execution.is_from_current_attempt(load)
    {
        return 0;
    }

    let previous = execution.metrics.subtask_load(&load.subtask).filter(|old| old.deployment == load.deployment);
    load.counts[Counter::RowsIn].saturating_sub(previous.map_or(0, |old| old.counts[Counter::RowsIn]))
}
