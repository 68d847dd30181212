//! The worker's record of one run of a job's tasks: its lifecycle stage, and the reports to resend until the
//! coordinator no longer needs them.

use super::{QueuedReport, TASK_EXIT_TIMEOUT_MS};
use ef_proto::error::Error;
use ef_proto::ids::{DeploymentId, Epoch, OperatorId, SubtaskId};
use ef_proto::rpc::{AgentCommand, DeployRequest, DeploymentPhase, DeploymentReport};
use std::collections::{BTreeMap, BTreeSet};

/// The lifecycle stage of one run of a job's tasks on this worker.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum DeploymentStage {
    /// Waiting for the job's previous tasks on this worker to stop.
    Queued(Box<DeployRequest>),
    Starting,
    Running,
    /// Cancelled or failed; the tasks should exit by `until_ms`.
    Stopping {
        until_ms: u64,
    },
    /// The tasks have exited, but the coordinator has not sent its `Cancel` for them yet.
    Gone,
}

/// The worker's record of one run of a job's tasks: its lifecycle stage, its checkpoint progress and the reports to
/// resend to the coordinator.
#[derive(Clone, Debug)]
pub(super) struct TrackedDeployment {
    pub stage: DeploymentStage,
    /// Whether the tasks were cancelled, by a command or by a newer run that replaces them. If so, all their events
    /// except `Stopped` are ignored.
    pub is_cancelled: bool,
    /// Whether the tasks did not stop in time. A warning has then been logged, and they are no longer waited for.
    pub is_exit_overdue: bool,
    pub retained: RetainedReports,
    deferred: DeferredCommands,
    /// The highest checkpoint epoch that was triggered or has ended. Its barrier must not be injected again.
    triggered_epoch: Epoch,
    /// The highest checkpoint epoch that completed or was aborted. Epochs are sequential, so all earlier ones have
    /// ended too.
    finished_epoch: Epoch,
}

/// The reports about a job's tasks that are resent whenever the worker reconnects to the coordinator.
#[derive(Clone, Debug, Default)]
pub(super) struct RetainedReports {
    pub is_running: bool,
    pub ended: BTreeSet<SubtaskId>,
    pub committed: BTreeMap<SubtaskId, Epoch>,
    /// Acks and declines of the checkpoint in progress.
    pub checkpoint_responses: BTreeMap<(Epoch, SubtaskId), DeploymentReport>,
    /// Whether a task has requested a checkpoint since the last trigger. A broadcast join may wait for its barrier.
    pub wants_checkpoint: bool,
    pub failed: Option<(OperatorId, Error)>,
    /// The response to the last `Prepare` command (load model versions). It is not resent after a reconnect, because
    /// the coordinator asks again.
    pub prepared: Option<DeploymentReport>,
}

/// Coordinator commands that arrived before a job's tasks were running, and are executed once they are.
#[derive(Clone, Debug, Default)]
struct DeferredCommands {
    complete: Option<Epoch>,
    /// The checkpoint to start, and the number (generation) of the set of ML model versions to use after it.
    trigger: Option<(Epoch, u32)>,
    /// The `drain` flag of a request to stop. None if there was no such request.
    stop: Option<bool>,
}

impl TrackedDeployment {
    pub fn new_queued(request: Box<DeployRequest>) -> TrackedDeployment {
        TrackedDeployment {
            stage: DeploymentStage::Queued(request),
            is_cancelled: false,
            is_exit_overdue: false,
            retained: RetainedReports::default(),
            deferred: DeferredCommands::default(),
            triggered_epoch: Epoch(0),
            finished_epoch: Epoch(0),
        }
    }

    pub fn phase(&self) -> DeploymentPhase {
        match self.stage {
            DeploymentStage::Queued(_) | DeploymentStage::Starting => DeploymentPhase::Starting,
            DeploymentStage::Running => DeploymentPhase::Running,
            DeploymentStage::Stopping { .. } | DeploymentStage::Gone => DeploymentPhase::Leaving,
        }
    }

    pub fn is_starting_or_running(&self) -> bool {
        matches!(self.stage, DeploymentStage::Starting | DeploymentStage::Running)
    }

    /// Whether an agent, the controller of the tasks, has been started and has not ended yet.
    pub fn has_agent(&self) -> bool {
        match self.stage {
            DeploymentStage::Starting | DeploymentStage::Running | DeploymentStage::Stopping { .. } => true,
            DeploymentStage::Queued(_) | DeploymentStage::Gone => false,
        }
    }

    /// The time at which to warn that the cancelled tasks have not stopped. The job's next tasks wait at most until
    /// then.
    pub fn exit_deadline_ms(&self) -> Option<u64> {
        match self.stage {
            DeploymentStage::Stopping { until_ms } if !self.is_exit_overdue => Some(until_ms),
            _ => None,
        }
    }

    /// Marks the queued tasks as starting and returns their `DeployRequest`. None if they are not queued.
    pub fn start_if_queued(&mut self) -> Option<Box<DeployRequest>> {
        match std::mem::replace(&mut self.stage, DeploymentStage::Starting) {
            DeploymentStage::Queued(request) => Some(request),
            other => {
                self.stage = other;
                None
            }
        }
    }

    /// Cancels the tasks. From now on only `Stopped` is reported for them.
    pub fn cancel(&mut self, now_ms: u64) {
        self.is_cancelled = true;
        self.retained = RetainedReports::default();
        self.begin_stopping(now_ms);
    }

    fn begin_stopping(&mut self, now_ms: u64) {
        match self.stage {
            DeploymentStage::Starting | DeploymentStage::Running => {
                self.stage = DeploymentStage::Stopping { until_ms: now_ms + TASK_EXIT_TIMEOUT_MS }
            }
            // Nothing to do: these tasks are already stopping or have exited.
            DeploymentStage::Stopping { .. } | DeploymentStage::Gone => {}
            DeploymentStage::Queued(_) => self.stage = DeploymentStage::Gone,
        }
    }

    /// Filters a coordinator command and returns it if it should be forwarded to the tasks now. None if it is a
    /// duplicate, must wait until the tasks run, or they have ended.
    pub fn forward_or_defer_command(&mut self, command: AgentCommand) -> Option<AgentCommand> {
        match &command {
            // A duplicate trigger, on the same stream or after a reconnect: the barrier is already in flight.
            AgentCommand::Trigger { epoch, .. } if *epoch <= self.triggered_epoch => return None,
            AgentCommand::Trigger { epoch, .. } => {
                self.triggered_epoch = *epoch;
                self.retained.wants_checkpoint = false;
            }
            AgentCommand::Complete { epoch } | AgentCommand::Abort { epoch } => self.record_finished_checkpoint(*epoch),
            AgentCommand::Prepare(_) | AgentCommand::Sample { .. } | AgentCommand::Stop { .. } => {}
            AgentCommand::Deploy(_) | AgentCommand::Cancel | AgentCommand::End => {}
        }

        match self.stage {
            DeploymentStage::Running => Some(command),
            DeploymentStage::Queued(_) | DeploymentStage::Starting => {
                self.defer_command(command);
                None
            }
            DeploymentStage::Stopping { .. } | DeploymentStage::Gone => None,
        }
    }

    fn record_finished_checkpoint(&mut self, epoch: Epoch) {
        self.triggered_epoch = self.triggered_epoch.max(epoch);
        self.finished_epoch = self.finished_epoch.max(epoch);
        self.retained.checkpoint_responses.retain(|(response_epoch, _), _| *response_epoch > self.finished_epoch);
    }

    fn defer_command(&mut self, command: AgentCommand) {
        match command {
            AgentCommand::Trigger { epoch, generation } => self.deferred.trigger = Some((epoch, generation)),
            AgentCommand::Complete { epoch } => self.deferred.complete = self.deferred.complete.max(Some(epoch)),
            AgentCommand::Stop { drain } => self.deferred.stop = Some(drain),
            // Drop the command: the tasks are not running yet, so they have nothing to abort for this checkpoint.
            AgentCommand::Abort { .. } => {}
            // No need to keep this command for later: the coordinator sends `Prepare` (load model versions) only to
            // tasks that already run.
            AgentCommand::Prepare(_) => {}
            // No need to keep this command until the tasks run: the coordinator resends it periodically.
            AgentCommand::Sample { .. } => {}
            AgentCommand::Deploy(_) | AgentCommand::Cancel | AgentCommand::End => {}
        }

        // Do not start a checkpoint that has ended meanwhile.
        if self.deferred.trigger.is_some_and(|(epoch, _)| epoch <= self.finished_epoch) {
            self.deferred.trigger = None;
        }
    }

    /// Returns the coordinator commands that were deferred until the tasks run.
    pub fn take_deferred_commands(&mut self) -> Vec<AgentCommand> {
        let DeferredCommands { complete, trigger, stop } = std::mem::take(&mut self.deferred);
        let complete = complete.map(|epoch| AgentCommand::Complete { epoch });
        let trigger = trigger.map(|(epoch, generation)| AgentCommand::Trigger { epoch, generation });
        let stop = stop.map(|drain| AgentCommand::Stop { drain });
        [complete, trigger, stop].into_iter().flatten().collect()
    }

    /// Records an event from a job's tasks and returns the report to queue for the coordinator.
    pub fn record_report(&mut self, id: &DeploymentId, report: DeploymentReport, now_ms: u64) -> Option<QueuedReport> {
        if self.is_cancelled {
            return None;
        }

        match report {
            DeploymentReport::Running if self.stage == DeploymentStage::Starting => {
                self.stage = DeploymentStage::Running;
                self.retained.is_running = true;
                Some(QueuedReport::Running(id.clone()))
            }
            DeploymentReport::Running => None,
            DeploymentReport::Acked { epoch, subtask, .. } | DeploymentReport::Declined { epoch, subtask, .. } => {
                // The coordinator needs no response for a checkpoint that has ended.
                if epoch <= self.finished_epoch {
                    return None;
                }
                self.retained.checkpoint_responses.entry((epoch, subtask)).or_insert(report);
                Some(QueuedReport::CheckpointResponse(id.clone(), epoch, subtask))
            }
            DeploymentReport::Committed { epoch, subtask } => {
                let committed_epoch = self.retained.committed.entry(subtask).or_insert(epoch);
                *committed_epoch = epoch.max(*committed_epoch);
                Some(QueuedReport::Committed(id.clone(), subtask))
            }
            DeploymentReport::Ended { subtask } => {
                self.retained.ended.insert(subtask);
                Some(QueuedReport::Ended(id.clone(), subtask))
            }
            DeploymentReport::Failed { operator, error } => {
                self.begin_stopping(now_ms);
                // Keep the first error, which is the root cause.
                self.retained.failed.get_or_insert((operator, error));
                Some(QueuedReport::Failed(id.clone()))
            }
            DeploymentReport::CheckpointWanted => {
                self.retained.wants_checkpoint = true;
                Some(QueuedReport::CheckpointWanted(id.clone()))
            }
            DeploymentReport::Prepared { .. } => {
                self.retained.prepared = Some(report);
                Some(QueuedReport::Prepared(id.clone()))
            }
            DeploymentReport::Stopped => unreachable!("`Stopped` is handled by the session"),
        }
    }

    /// Returns all reports that must be resent after a reconnect to the coordinator.
    pub fn list_reports_to_resend(&self, id: &DeploymentId) -> Vec<QueuedReport> {
        let retained = &self.retained;
        let mut reports = Vec::new();
        if retained.is_running {
            reports.push(QueuedReport::Running(id.clone()));
        }

        reports.extend(retained.ended.iter().map(|subtask| QueuedReport::Ended(id.clone(), *subtask)));
        reports.extend(retained.committed.keys().map(|subtask| QueuedReport::Committed(id.clone(), *subtask)));
        for (epoch, subtask) in retained.checkpoint_responses.keys() {
            reports.push(QueuedReport::CheckpointResponse(id.clone(), *epoch, *subtask));
        }

        if retained.wants_checkpoint {
            reports.push(QueuedReport::CheckpointWanted(id.clone()));
        }
        if retained.failed.is_some() {
            reports.push(QueuedReport::Failed(id.clone()));
        }
        if self.stage == DeploymentStage::Gone {
            reports.push(QueuedReport::Stopped(id.clone()));
        }
        reports
    }
}
