//! Feeds the ledger of a job's losses with heartbeats and acknowledgements, and writes its counts to the decision log.

use super::JobController;
use crate::checkpoint_machine::ManifestParts;
use crate::leader::core::job::JobExecution;
use crate::losses::ledger::{self, CurrentLosses};
use crate::meta::{CheckpointLosses, JobState, ReportedLosses, RunTotals};
use ef_proto::checkpoint::LossCounts;
use ef_proto::features::CLUSTER;

impl JobController<'_> {
    /// Called when a heartbeat has new losses, and when a checkpoint has completed.
    pub fn update_losses(&mut self) {
        let JobExecution { plan, metrics, losses, diagnostics, .. } = self.execution;
        let previous = losses.highest.counts;
        ledger::record_losses(losses, self.context.job.checkpointed_losses(), &metrics.list_current_losses(plan));

        if CLUSTER {
            diagnostics.record_loss_growth(&previous, &losses.highest.counts, self.context.now);
        }
    }

    /// Takes the subtasks' losses out of their acknowledgements, and returns those of the whole checkpoint.
    pub(super) fn collect_checkpoint_losses(&self, parts: &mut ManifestParts) -> Option<Box<CheckpointLosses>> {
        let JobExecution { plan, tasks, metrics, losses, .. } = &*self.execution;
        let job = self.context.job;

        let mut acknowledged = CurrentLosses::default();
        for (subtask, state) in &mut parts.states {
            // A worker of an older version has its counts only in its heartbeats.
            let subtask_losses = match (state.losses.take(), metrics.subtask_load(subtask)) {
                (Some(losses), _) => *losses,
                (None, Some(load)) => LossCounts::of_subtask(&load.counts, load.first_bad.as_deref()),
                (None, None) => LossCounts::default(),
            };

            if let (Some(operator), Some(task)) = (plan.operator(subtask.operator), tasks.of(subtask.operator))
                && let Some(deployed) = job.regions.get(&task.region)
            {
                acknowledged.add_subtask(task.region, deployed.incarnation, &operator.kind, &subtask_losses);
            }
        }
        ledger::build_checkpoint_losses(job.checkpointed_losses(), acknowledged, losses)
    }

    /// Sites and send buffers report nothing once the job has ended, so the leader keeps their last counts.
    pub(super) fn remember_losses_elsewhere(&mut self) {
        let JobExecution { plan, metrics, losses, .. } = self.execution;
        if !CLUSTER || self.context.job.state.has_ended() {
            return;
        }

        let mut elsewhere = self.sites.sum_losses_at_sites(self.context.job);
        metrics.add_rows_dropped_from_buffers(&mut elsewhere.counts);
        if elsewhere.counts.iter().next().is_some() && metrics.have_all_subtasks_reported(plan) {
            losses.elsewhere = elsewhere;
        } else {
            losses.elsewhere.raise_to(&elsewhere);
        }
    }

    /// Writes the counts that the next leader needs to the decision log, when they have changed enough.
    pub fn persist_restart_and_loss_totals(&mut self, supports_failover: bool) {
        let is_settling = self.execution.is_over() || self.context.job.state != JobState::Running;
        let JobExecution { restarts, losses, notices, .. } = self.execution;
        let persisted = notices.totals();

        let nothing = ReportedLosses::default();
        let persisted_losses = persisted.reported.as_deref().unwrap_or(&nothing);
        let age_ms = self.context.now.saturating_sub(notices.totals_proposed_ms());
        let has_grown = **losses != *persisted_losses
            && (is_settling || ledger::must_persist_losses(persisted_losses, losses, age_ms));
        let restarts = if supports_failover { restarts.progress() } else { persisted.restarts };

        if has_grown || restarts != persisted.restarts {
            let reported = (**losses != nothing).then(|| losses.clone());
            let totals = RunTotals { restarts, lost: persisted.lost, reported };
            notices.propose_totals(totals, &mut self.context);
        }
    }
}
