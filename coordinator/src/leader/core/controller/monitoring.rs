//! Evaluates a job's metrics once a second, and asks its workers for sample rows.
//!
//! A subtask's load is the set of metrics in its worker's heartbeat.

use super::JobController;
use crate::leader::core::job::change::is_running_unchanged;
use crate::leader::core::job::stall_detection::StallEvidence;
use crate::leader::core::job::{JobContext, JobExecution};
use crate::leader::core::outbox::event_kind;
use crate::leader::core::workers::WorkerDeployment;
use crate::meta::MetaCommand;
use ef_proto::connector::SinkConnector;
use ef_proto::ids::{OperatorId, SubtaskId};
use ef_proto::plan::{OperatorKind, PlanOperator};
use ef_proto::rpc::{AgentCommand, RowSample};
use std::collections::BTreeSet;

const NEVER_ASKED_MS: u64 = 0;

impl JobController<'_> {
    /// Computes the job's rows per second, and checks for losses, offline sites and stalls. Returns whether it was due.
    pub fn evaluate_metrics_if_due(&mut self) -> bool {
        if self.execution.next_evaluation_ms(self.context.job).is_none_or(|due_ms| self.context.now < due_ms) {
            return false;
        }

        let JobExecution { plan, metrics, notices, .. } = self.execution;
        metrics.update_rates(plan, self.context.now);
        notices.report_lost_rows(plan, metrics, &mut self.context);
        notices.report_absent_sites(plan, metrics, &mut self.context);
        self.remember_losses_elsewhere();
        self.check_for_stall();
        self.redeploy_if_clock_was_set_back();
        true
    }

    fn check_for_stall(&mut self) {
        let execution = &mut *self.execution;
        let evidence = StallEvidence {
            plan: &execution.plan,
            loads: execution.metrics.iter_loads().filter(|load| execution.is_from_current_attempt(load)).collect(),
            checkpoints: &execution.checkpoints,
            models: &execution.models,
            sites: self.sites.find_stalls_caused_by_sites(execution, &self.context),
        };
        execution.stalls.detect_and_report_stall(evidence, &mut self.context);
    }

    /// Redeploys a job whose processing time is ahead of a corrected clock, and reports the rows that have wrong times.
    fn redeploy_if_clock_was_set_back(&mut self) {
        let execution = &*self.execution;
        let can_redeploy = execution.checkpoints.config().interval_ms.is_some()
            && execution.regions.are_all_running()
            && !execution.change.is_proposed()
            && is_running_unchanged(self.context.job);
        if !can_redeploy {
            return;
        }

        let mut loads = execution.metrics.iter_loads().filter(|load| execution.is_from_current_attempt(load));
        let Some(lead_ms) = loads.find_map(|load| load.clock_lead_ms) else { return };

        let reason = format!("a worker's clock was set back by {} s", lead_ms / 1_000);
        let message = format!("{reason}; rows and windows that took their time from it before have wrong times");
        self.context.propose_job_event(event_kind::LOSS, message);

        let regions = execution.list_all_regions();
        self.context.propose(MetaCommand::Move {
            job: self.context.job_id(),
            at_ms: self.context.now,
            regions,
            reason,
        });
    }

    /// Workers sample rows for the web UI only for a limited time after a request. This renews that request well before
    /// it expires, but not on every query.
    pub fn renew_row_sampling(&mut self, operator: &PlanOperator) {
        let JobContext { config, now, .. } = self.context;
        let request_lifetime_ms = config.heartbeat_interval_ms * u64::from(RowSample::HEARTBEATS);
        let renewal_interval_ms = request_lifetime_ms / 4;
        let sample = self.execution.diagnostics.sampled_rows_mut(operator.id);
        if now < sample.asked_ms + renewal_interval_ms {
            return;
        }

        let is_query = matches!(&operator.kind, OperatorKind::Sink(sink) if sink.connector == SinkConnector::Stdout);
        let is_always_sampled = is_query || self.context.job.id.is_preview();
        let has_expired = now > sample.asked_ms + request_lifetime_ms;
        if has_expired && !is_always_sampled && !self.context.job.state.has_ended() {
            sample.end_series();
        }

        let recipients = self.list_deployments_able_to_sample(operator.id);
        // If no worker can be asked yet, the next query tries again.
        let asked_ms = if recipients.is_empty() { NEVER_ASKED_MS } else { now };
        self.execution.diagnostics.sampled_rows_mut(operator.id).asked_ms = asked_ms;

        let rows = RowSample::ROWS.div_ceil(operator.parallelism.max(1));
        self.context.send_command_to_each(recipients, &AgentCommand::Sample { operator: operator.id, rows });
    }

    fn list_deployments_able_to_sample(&self, operator: OperatorId) -> Vec<WorkerDeployment> {
        // A task is a chain of operators, and its placement is recorded under the first one.
        let task_root = self.execution.tasks.of(operator).map_or(operator, |task| task.root);

        let mut deployments = BTreeSet::new();
        for load in self.execution.metrics.iter_operator_loads(operator) {
            if load.sample.is_some()
                && let Some(region) = self.context.job.regions.get(&load.deployment.region)
                && let Some(worker) = region.tasks.get(&SubtaskId { operator: task_root, index: load.subtask.index })
            {
                deployments.insert(WorkerDeployment { worker: worker.clone(), deployment: load.deployment.clone() });
            }
        }
        deployments.into_iter().collect()
    }
}
