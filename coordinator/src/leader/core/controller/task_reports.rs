//! Handles what workers report about a job's tasks: single events, and on reconnecting, all tasks that they hold.

use super::JobController;
use super::recovery::FailureOrigin;
use crate::checkpoint_machine::Event;
use crate::failure::{FailureDetail, JobFailure};
use crate::leader::core::job::plans::is_source;
use crate::leader::core::workers::{WorkerDeployment, truncate_error_message};
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{DeploymentId, OperatorId, WorkerId};
use ef_proto::rpc::{DeploymentPhase, DeploymentReport};

/// The operator that a worker names for a failure that no operator has caused.
const NO_OPERATOR: OperatorId = OperatorId(0);

impl JobController<'_> {
    /// Handles a worker's report about the current execution attempt of a failover region.
    pub fn handle_task_report(&mut self, worker: &WorkerId, region: u32, report: DeploymentReport) {
        let checkpoint_event = match report {
            DeploymentReport::Running => return self.handle_tasks_running(region, worker),
            DeploymentReport::Failed { operator, error } => {
                let failure = self.describe_task_failure(worker, operator, &error);
                let origin = if operator == NO_OPERATOR { FailureOrigin::Infrastructure } else { FailureOrigin::Job };
                return self.recover_failed_regions(&[region], failure, origin);
            }
            DeploymentReport::Stopped => {
                let cause = format!("tasks on worker `{worker}` have shut down");
                return self.recover_region_after_worker_loss(region, worker, cause);
            }
            // Builds with ML models pass this report to `handle_model_load_result` instead.
            DeploymentReport::Prepared { .. } => return,

            DeploymentReport::Acked { epoch, subtask, state } => Event::Acked { epoch, subtask, state },
            DeploymentReport::Declined { epoch, subtask, reason, kind } => {
                if CLUSTER {
                    self.execution.blocklist.record_declined_checkpoint(worker);
                }
                self.execution.checkpoints.set_last_error_kind(kind);
                Event::Declined { epoch, subtask, reason }
            }
            DeploymentReport::Committed { epoch, subtask } => Event::Committed { epoch, subtask },
            DeploymentReport::Ended { subtask } => Event::SubtaskEnded { subtask },
            DeploymentReport::CheckpointWanted => Event::Request,
        };
        self.step_checkpoint_machine(checkpoint_event);
    }

    fn describe_task_failure(&self, worker: &WorkerId, operator_id: OperatorId, error: &Error) -> JobFailure {
        let is_single_process = self.context.config.is_single_job_process();
        let operator = self.execution.plan.operator(operator_id);
        let operator_name = operator.map_or("", |operator| operator.name.as_str());

        let error_text = if is_single_process { error.message.clone() } else { truncate_error_message(&error.message) };
        let message = if is_single_process {
            error_text.clone()
        } else if operator.is_none() || error.message.contains(operator_name) {
            format!("on worker `{worker}`: {error_text}")
        } else {
            format!("{operator_name} on worker `{worker}`: {error_text}")
        };

        let kind = match error.kind {
            // A worker of release 0.1.0 sends no error kind, so derive it from the message.
            None => FailureDetail::from_legacy_message(&message).kind,
            Some(ErrorKind::Other) if operator.is_some_and(is_source) => ErrorKind::Input,
            Some(kind) => kind,
        };

        let detail = FailureDetail {
            kind,
            worker: if is_single_process { String::new() } else { worker.to_string() },
            operator: operator_name.into(),
            error: error_text.strip_prefix(&format!("in {operator_name}: ")).unwrap_or(&error_text).to_string(),
            is_input_missing: kind == ErrorKind::Input && error.code == ErrorCode::NotFound,
        };
        JobFailure { message, detail }
    }

    /// Compares the failover regions that a worker reports running with those assigned to it. A missing one is deployed
    /// again if its Deploy command was lost; otherwise it counts as failed.
    pub fn reconcile_tasks_of_connected_worker(&mut self, worker: &WorkerId) {
        let Some(hello) = self.context.workers.get(worker).map(|worker| &worker.hello) else { return };
        let mut alive = Vec::new();
        let mut lost = Vec::new();

        for assigned in self.execution.regions.list_deployments_on_worker(worker) {
            let region = assigned.deployment.region;
            let reported = hello.deployments.iter().find(|held| held.deployment == assigned.deployment);
            match reported.map(|held| held.phase) {
                Some(DeploymentPhase::Starting | DeploymentPhase::Running) => alive.push(assigned.deployment),
                // An earlier leader cancelled these tasks, or they failed while there was no leader.
                Some(DeploymentPhase::Leaving) => {
                    lost.push((region, format!("tasks on worker `{worker}` are shutting down")))
                }
                None if self.is_deploy_command_unanswered(&assigned, hello.boot) => {
                    self.send_deploy_command(region, worker)
                }
                None => lost.push((region, format!("worker `{worker}` no longer runs its tasks: it was restarted"))),
            }
        }

        for deployment in alive {
            self.resend_missed_commands(worker, &deployment);
        }
        self.execution.models.forget_unanswered_load_requests(worker, &self.execution.regions);

        for (region, cause) in lost {
            self.recover_region_after_worker_loss(region, worker, cause);
        }
    }

    /// Whether this very worker process was sent a Deploy command, and has not reported its tasks as running.
    fn is_deploy_command_unanswered(&self, target: &WorkerDeployment, boot_id: u64) -> bool {
        self.execution
            .regions
            .find_deploy_state(target)
            .is_some_and(|state| state.boot_id == Some(boot_id) && !state.is_running)
    }

    fn resend_missed_commands(&mut self, worker: &WorkerId, deployment: &DeploymentId) {
        let mut commands = self.execution.checkpoints.list_commands_to_resend(self.context.last_completed_epoch());
        if let Some(stop) = self.stop_command_if_due() {
            commands.push(stop);
        }

        for command in commands {
            self.context.workers.send_command(worker, deployment.clone(), command, self.context.outbox);
        }
    }
}
