//! The checkpoints of one job, from trigger to retirement. [`CheckpointMachine`] decides when to trigger and collects
//! the acks; this module adds the steps that involve the decision log and the store.
//!
//! A checkpoint must follow this order: acks (files are durable) → manifest (create-only) → recorded in the log →
//! Complete sent to the workers (sinks commit) → old checkpoints are removed from the log → their objects are garbage
//! collected.
//!
//! An epoch is a checkpoint's id. A manifest lists a checkpoint's state files. To retire a checkpoint is to remove it
//! from the decision log, which is the coordinators' replicated log.

use super::change::is_running_unchanged;
use super::checkpoint_history::{CheckpointHistory, CheckpointView, checkpoint_cause_name};
use super::context::JobContext;
use super::idle_checkpoints::{IdleCheckpoints, choose_default_idle_interval_ms};
use super::plans::{list_all_subtasks, list_committing_subtasks};
use super::restore_point::RestorePoint;
use crate::checkpoint_machine::{Action, CheckpointCause, CheckpointMachine, Event, ManifestParts};
use crate::leader::core::config::LeaderConfig;
use crate::leader::core::effects::LeaderEffect;
use crate::meta::{CheckpointLosses, CheckpointRecord, JobRecord, MetaCommand};
use ef_proto::checkpoint::{LossCounts, Manifest, OperatorState, StateFile};
use ef_proto::error::ErrorKind;
use ef_proto::ids::{Epoch, OperatorId};
use ef_proto::job_config::CheckpointConfig;
use ef_proto::job_config::JobConfig;
use ef_proto::model::ModelAssignment;
use ef_proto::placement::Tier;
use ef_proto::plan::Plan;
use ef_proto::rpc::{AgentCommand, SubtaskLoad};
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// The checkpoint interval if `execution.checkpointing.interval` is not set.
const INTERVAL_DEFAULT_MS: u64 = 10_000;

/// Checkpoint ids (epochs) are reserved in the replicated log in blocks of this size, so one log entry serves many
/// checkpoints. A new leader skips at most this many ids.
const EPOCH_BLOCK_SIZE: u64 = 32;

/// Long checkpoint intervals start at multiples of this time, so that jobs share wake-ups and writes to the log.
const ALIGNMENT_MS: u64 = 1_000;

/// The leader's state of one job's checkpoints.
pub struct JobCheckpoints {
    config: CheckpointConfig,
    machine: CheckpointMachine,
    idle: IdleCheckpoints,
    in_flight: Option<PendingCheckpoint>,
    /// The ids of the savepoints that wait for a checkpoint to be triggered.
    queued_savepoints: Vec<String>,
    /// The highest epoch whose reservation was proposed.
    reserved_upto: Epoch,
    /// The highest epoch whose retirement was proposed.
    retired_upto: Epoch,
    restore_point: RestorePoint,
    history: CheckpointHistory,
    /// The kind of error that made the latest checkpoint fail, either in a task or while writing to the store.
    last_error_kind: Option<ErrorKind>,
    suspension: SuspendPhase,
}

/// A checkpoint that has been triggered and has not completed yet.
pub struct PendingCheckpoint {
    pub epoch: Epoch,
    pub cause: CheckpointCause,
    pub triggered_at_ms: u64,
    pub phase: CheckpointPhase,
    /// The savepoints that will be copied from this checkpoint.
    pub savepoints: Vec<String>,
    /// The ML model versions that apply to the rows after this checkpoint's barrier. Set when the barrier is sent.
    models: ModelAssignment,
    /// What the job has lost up to the barrier. Set when all tasks have acknowledged.
    losses: Option<Box<CheckpointLosses>>,
}

/// How far an in-flight checkpoint has progressed.
pub enum CheckpointPhase {
    /// The checkpoint's epoch is not yet reserved in the replicated log, so no worker has been notified.
    ReservingEpoch,
    /// Workers are taking snapshots and uploading them.
    CollectingAcks,
    /// All tasks have acknowledged; the manifest is being written to the store.
    Storing(Arc<Manifest>),
    /// The manifest is stored, and the checkpoint's completion has been proposed to the replicated log.
    Recording(Arc<Manifest>),
}

/// The progress of suspending `efctl run`: the process exits after one more checkpoint, from which the job can resume.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SuspendPhase {
    None,
    /// The process exits after the next checkpoint that is triggered.
    AwaitsTrigger,
    /// The process exits once all sinks have committed this checkpoint.
    AwaitsCommit(Epoch),
    /// All sinks have committed the last checkpoint.
    Committed,
}

impl PendingCheckpoint {
    fn to_trigger_command(&self) -> AgentCommand {
        AgentCommand::Trigger { epoch: self.epoch, generation: self.models.generation }
    }

    /// The entry has sizes of 0, because nothing is stored yet.
    fn to_history_entry(&self, result: Option<Result<(), String>>, now: u64) -> CheckpointView {
        let PendingCheckpoint { epoch, cause, triggered_at_ms, .. } = *self;
        let duration_ms = now.saturating_sub(triggered_at_ms);
        CheckpointView { epoch, cause, triggered_at_ms, duration_ms, bytes: 0, new_bytes: 0, result }
    }
}

impl JobCheckpoints {
    pub fn new(
        job: &JobRecord,
        plan: &Plan,
        options: &JobConfig,
        leader: &LeaderConfig,
        last_used_epoch: Epoch,
    ) -> Self {
        let mut config = options.checkpoints.config(Some(INTERVAL_DEFAULT_MS));
        // A job that streams rows between edge sites and their parent gets checkpoints even if its checkpoint
        // interval is 0, because sites only delete buffered rows after a checkpoint.
        if plan.operators.iter().any(|operator| operator.kind.is_bridge()) {
            config.interval_ms.get_or_insert(INTERVAL_DEFAULT_MS);
        }

        let default_idle_interval_ms = choose_default_idle_interval_ms(job, plan, config.interval_ms, leader);
        JobCheckpoints {
            machine: create_paused_machine(&config, job, plan, last_used_epoch),
            config,
            idle: IdleCheckpoints::new(plan, options.checkpoints.idle_interval_ms.unwrap_or(default_idle_interval_ms)),
            in_flight: None,
            queued_savepoints: Vec::new(),
            reserved_upto: job.reserved,
            retired_upto: Epoch(0),
            restore_point: RestorePoint::new(job.reserved),
            history: CheckpointHistory::default(),
            last_error_kind: None,
            suspension: SuspendPhase::None,
        }
    }

    pub fn inherit_from_previous_revision(&mut self, previous: JobCheckpoints) {
        self.queued_savepoints = previous.queued_savepoints;
        self.reserved_upto = previous.reserved_upto;
        self.restore_point = previous.restore_point.without_retry_delay();
        self.history = previous.history;
    }

    pub fn set_end_deferred(&mut self, is_deferred: bool) {
        self.machine.set_end_deferred(is_deferred);
    }

    /// Feeds an event to the state machine. A periodic checkpoint that is due is skipped if the job is idle.
    pub fn step(&mut self, event: Event, job: &JobRecord, now: u64) -> Vec<Action> {
        if self.idle.has_resumed() {
            self.machine.restart_interval_at(now.saturating_sub(self.config.interval_ms.unwrap_or(0)));
        }

        let is_due = self.machine.next_periodic_ms().is_some_and(|due_ms| due_ms <= now)
            && self.in_flight.is_none()
            && is_running_unchanged(job);
        if self.idle.decide_whether_to_skip(is_due, self.config.retained, now) {
            self.restart_interval(now);
        }

        self.machine.step(event, now)
    }

    fn restart_interval(&mut self, now: u64) {
        let is_aligned =
            self.config.interval_ms.is_some_and(|ms| ms >= INTERVAL_DEFAULT_MS && ms.is_multiple_of(ALIGNMENT_MS));
        self.machine.restart_interval_at(if is_aligned { now - now % ALIGNMENT_MS } else { now });
    }

    /// Starts tracking a checkpoint that the state machine has triggered. It serves all queued savepoints.
    pub fn begin_checkpoint(&mut self, epoch: Epoch, cause: CheckpointCause, context: &mut JobContext<'_>) {
        if self.suspension != SuspendPhase::None {
            // The process exits after this checkpoint, so no other may follow.
            self.machine.pause();
            self.suspension = SuspendPhase::AwaitsCommit(epoch);
        }

        if !context.config.is_single_job_process() {
            self.restart_interval(context.now);
        }

        let checkpoint = PendingCheckpoint {
            epoch,
            cause,
            triggered_at_ms: context.now,
            phase: CheckpointPhase::ReservingEpoch,
            savepoints: std::mem::take(&mut self.queued_savepoints),
            models: ModelAssignment::default(),
            losses: None,
        };
        self.history.upsert_entry(checkpoint.to_history_entry(None, context.now));
        self.in_flight = Some(checkpoint);

        // Reserve more epochs before they run out, so that a trigger rarely waits for the replicated log.
        if epoch.0 + EPOCH_BLOCK_SIZE / 4 > self.reserved_upto.0 {
            self.reserved_upto = Epoch(epoch.0 + EPOCH_BLOCK_SIZE);
            context.propose(MetaCommand::Reserve { job: context.job_id(), upto: self.reserved_upto });
        }
    }

    /// Returns the in-flight checkpoint's trigger for the workers, once the replicated log has reserved its epoch, so
    /// that no later leader can reuse it. `choose_models` returns the model versions that the barrier carries.
    pub fn take_trigger_if_epoch_reserved(
        &mut self,
        reserved: Epoch,
        choose_models: impl FnOnce(CheckpointCause) -> ModelAssignment,
    ) -> Option<AgentCommand> {
        let checkpoint = self.in_flight.as_mut()?;
        if !matches!(checkpoint.phase, CheckpointPhase::ReservingEpoch) || checkpoint.epoch > reserved {
            return None;
        }

        checkpoint.phase = CheckpointPhase::CollectingAcks;
        checkpoint.models = choose_models(checkpoint.cause);
        Some(checkpoint.to_trigger_command())
    }

    /// Builds a checkpoint's manifest and writes it to the store, once all tasks have acknowledged.
    pub fn write_manifest(
        &mut self,
        parts: ManifestParts,
        losses: Option<Box<CheckpointLosses>>,
        plan: &Plan,
        context: &mut JobContext<'_>,
    ) {
        let models = self.in_flight.as_ref().map(|checkpoint| checkpoint.models.clone()).unwrap_or_default();
        let total_losses = losses.as_ref().map(|losses| Box::new(losses.total.clone()));
        let manifest = Arc::new(build_manifest(parts, models, total_losses, context.job, plan));

        if let Some(checkpoint) = &mut self.in_flight
            && checkpoint.epoch == manifest.epoch
        {
            checkpoint.phase = CheckpointPhase::Storing(manifest.clone());
            checkpoint.losses = losses;
        }
        self.restore_point.set_last_unrecorded_epoch(manifest.epoch);
        context.outbox.push(LeaderEffect::WriteManifest { job: context.job_id(), manifest });
    }

    /// Returns the checkpoint's record for the replicated log. None if the checkpoint is no longer in flight.
    pub fn mark_manifest_stored(&mut self, epoch: Epoch, now: u64) -> Option<CheckpointRecord> {
        let checkpoint = self.in_flight.as_mut().filter(|checkpoint| checkpoint.epoch == epoch)?;
        let CheckpointPhase::Storing(manifest) = &checkpoint.phase else { return None };

        let previous_files: HashSet<&StateFile> =
            self.restore_point.manifest().into_iter().flat_map(|previous| previous.files()).collect();
        let cause =
            if checkpoint.savepoints.is_empty() { checkpoint_cause_name(checkpoint.cause) } else { "savepoint" };
        let record = CheckpointRecord {
            epoch,
            cause: cause.into(),
            triggered_at_ms: checkpoint.triggered_at_ms,
            completed_at_ms: now,
            bytes: manifest.files().map(|file| file.bytes).sum(),
            new_bytes: manifest.files().filter(|file| !previous_files.contains(file)).map(|file| file.bytes).sum(),
            generation: manifest.models.generation,
            losses: checkpoint.losses.take(),
        };

        checkpoint.phase = CheckpointPhase::Recording(manifest.clone());
        Some(record)
    }

    pub fn propose_completion(&mut self, checkpoint: CheckpointRecord, context: &mut JobContext<'_>) {
        context.propose(MetaCommand::Complete { job: context.job_id(), at_ms: context.now, checkpoint });

        // To spare its flash memory, a gateway retires old checkpoints in the same write to the log. That is safe if
        // several are retained, because a completed checkpoint then remains.
        if context.config.tier <= Tier::Gateway && self.config.retained > 1 {
            // Add 1 for the checkpoint that is completing, which the state machine does not count yet.
            let excess_count = (self.machine.retained().count() + 1).saturating_sub(self.config.retained);
            let oldest = self.machine.retained().take(excess_count).collect();
            self.retire_checkpoints(oldest, context);
        }
    }

    /// Makes a checkpoint that the replicated log has recorded the restore point, and assigns it to its savepoints.
    /// Returns false if it was not in flight.
    pub fn complete_checkpoint(&mut self, epoch: Epoch, context: &mut JobContext<'_>) -> bool {
        let Some(checkpoint) = self.in_flight.take_if(|checkpoint| checkpoint.epoch == epoch) else { return false };
        self.restore_point.set_manifest(match checkpoint.phase {
            CheckpointPhase::ReservingEpoch | CheckpointPhase::CollectingAcks => None,
            CheckpointPhase::Storing(manifest) | CheckpointPhase::Recording(manifest) => Some(manifest),
        });
        self.idle.record_completion(checkpoint.triggered_at_ms, context.now);

        if let Some(record) = context.job.latest_checkpoint().filter(|record| record.epoch == epoch) {
            self.history.upsert_entry(CheckpointView {
                epoch,
                cause: checkpoint.cause,
                triggered_at_ms: record.triggered_at_ms,
                duration_ms: context.now.saturating_sub(record.triggered_at_ms),
                bytes: record.bytes,
                new_bytes: record.new_bytes,
                result: Some(Ok(())),
            });
        }

        for id in checkpoint.savepoints {
            context.propose(MetaCommand::SavepointEpoch { id, epoch });
        }
        true
    }

    /// Returns the aborted checkpoint. None if it was not in flight.
    pub fn abort_checkpoint(&mut self, epoch: Epoch, reason: &str, now: u64) -> Option<PendingCheckpoint> {
        let checkpoint = self.in_flight.take_if(|checkpoint| checkpoint.epoch == epoch)?;
        self.history.upsert_entry(checkpoint.to_history_entry(Some(Err(reason.to_string())), now));
        self.idle.record_failure();
        Some(checkpoint)
    }

    /// Proposes to remove old checkpoints from the replicated log, each only once.
    pub fn retire_checkpoints(&mut self, mut epochs: Vec<Epoch>, context: &mut JobContext<'_>) {
        epochs.retain(|epoch| *epoch > self.retired_upto);
        if let Some(last) = epochs.last() {
            self.retired_upto = *last;
            context.propose(MetaCommand::Retire { job: context.job_id(), epochs });
        }
    }

    /// The commands that a reconnected worker may have missed: Complete for the latest checkpoint, Abort for all later
    /// ones that are no longer in flight, and the trigger of the one that is.
    pub fn list_commands_to_resend(&self, last_completed: Option<Epoch>) -> Vec<AgentCommand> {
        let mut commands = Vec::new();
        if let Some(epoch) = last_completed {
            commands.push(AgentCommand::Complete { epoch });
        }

        // One Abort covers all epochs up to its own, so it must stop short of the checkpoint in flight.
        let aborted_upto = match self.machine.in_flight() {
            Some(epoch) => Epoch(epoch.0 - 1),
            None => self.machine.last(),
        };
        if aborted_upto > last_completed.unwrap_or_default() {
            commands.push(AgentCommand::Abort { epoch: aborted_upto });
        }

        if let Some(checkpoint) = &self.in_flight
            && matches!(checkpoint.phase, CheckpointPhase::CollectingAcks)
        {
            commands.push(checkpoint.to_trigger_command());
        }
        commands
    }

    /// Clears the state machine's failure count, and its pending requests with it.
    pub fn reset_state_machine(&mut self, job: &JobRecord, plan: &Plan) {
        self.machine = create_paused_machine(&self.config, job, plan, self.machine.last());
    }

    pub fn update_expected_subtasks(&mut self, rescaled_plan: &Plan) {
        self.machine.rescale(list_all_subtasks(rescaled_plan), list_committing_subtasks(rescaled_plan));
    }

    pub fn record_subtask_activity(&mut self, previous: Option<&SubtaskLoad>, load: &SubtaskLoad) {
        self.idle.record_load(previous, load);
    }

    pub fn queue_savepoint(&mut self, id: String) {
        self.queued_savepoints.push(id);
    }

    pub fn has_queued_savepoints(&self) -> bool {
        !self.queued_savepoints.is_empty()
    }

    pub fn suspend_after_next_checkpoint(&mut self) {
        self.suspension = SuspendPhase::AwaitsTrigger;
    }

    /// Completes a suspension if the sinks have committed its own checkpoint, and not only an earlier one.
    pub fn update_suspension_after_commit(&mut self, committed_epoch: Epoch) {
        if self.suspension == SuspendPhase::AwaitsCommit(committed_epoch) {
            self.suspension = SuspendPhase::Committed;
        }
    }

    pub fn is_suspended(&self) -> bool {
        self.suspension == SuspendPhase::Committed
    }

    pub fn is_between_periodic_checkpoints(&self) -> bool {
        self.in_flight.is_none() && !self.machine.is_ending() && self.suspension == SuspendPhase::None
    }

    /// Whether the barrier of the in-flight checkpoint switches the job to its next model versions.
    pub fn is_switching_models(&self, job: &JobRecord) -> bool {
        let Some(checkpoint) = &self.in_flight else { return false };
        let is_barrier_sent = !matches!(checkpoint.phase, CheckpointPhase::ReservingEpoch);
        is_barrier_sent && checkpoint.models.generation != job.scoring.current.generation
    }

    pub fn set_last_error_kind(&mut self, kind: Option<ErrorKind>) {
        self.last_error_kind = kind;
    }

    pub fn last_error_kind(&self) -> ErrorKind {
        self.last_error_kind.unwrap_or(ErrorKind::StateStore)
    }

    pub fn config(&self) -> &CheckpointConfig {
        &self.config
    }

    pub fn machine(&self) -> &CheckpointMachine {
        &self.machine
    }

    pub fn in_flight_checkpoint(&self) -> Option<&PendingCheckpoint> {
        self.in_flight.as_ref()
    }

    pub fn history(&self) -> &CheckpointHistory {
        &self.history
    }

    /// Whether periodic checkpoints are being skipped, because nothing happens in the job.
    pub fn is_job_idle(&self) -> bool {
        self.idle.is_skipping()
    }

    pub fn last_skipped_ms(&self) -> u64 {
        self.idle.last_skipped_ms()
    }

    /// The manifest of the latest completed checkpoint, if this leader has written or loaded it.
    pub fn latest_manifest(&self) -> Option<&Arc<Manifest>> {
        self.restore_point.manifest()
    }

    pub fn restore_point_mut(&mut self) -> &mut RestorePoint {
        &mut self.restore_point
    }
}

fn create_paused_machine(
    config: &CheckpointConfig,
    job: &JobRecord,
    plan: &Plan,
    last_used_epoch: Epoch,
) -> CheckpointMachine {
    CheckpointMachine::new(
        config.clone(),
        list_all_subtasks(plan),
        list_committing_subtasks(plan),
        Some(last_used_epoch),
    )
    .retaining(job.checkpoints.iter().map(|checkpoint| checkpoint.epoch))
    .paused()
}

fn build_manifest(
    parts: ManifestParts,
    models: ModelAssignment,
    losses: Option<Box<LossCounts>>,
    job: &JobRecord,
    plan: &Plan,
) -> Manifest {
    let mut operators: BTreeMap<OperatorId, OperatorState> = BTreeMap::new();
    for (subtask, subtask_state) in parts.states {
        let Some(operator) = plan.operator(subtask.operator) else { continue };
        let operator_state = operators.entry(subtask.operator).or_insert_with(|| OperatorState {
            id: subtask.operator,
            name: operator.name.clone(),
            parallelism: operator.parallelism,
            subtasks: Vec::new(),
        });
        operator_state.subtasks.push(subtask_state);
    }

    Manifest {
        job: job.id.clone(),
        incarnation: job.incarnation,
        epoch: parts.epoch,
        triggered_at_ms: parts.triggered_at_ms as i64,
        terminal: parts.terminal,
        max_parallelism: plan.max_parallelism,
        operators: operators.into_values().collect(),
        models,
        state_description: plan.state_description.clone(),
        losses,
    }
}
