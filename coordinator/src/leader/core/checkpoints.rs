//! The checkpoint lifecycle from trigger to deletion: steps the job's checkpoint state machine and executes its actions in order.

use super::run::{ChangePhase, CheckpointPhase, CheckpointView, PendingCheckpoint, SuspendPhase, sinks};
use super::{LeaderCore, LeaderEffect};
use crate::checkpoint_machine::{Action, CheckpointCause, CheckpointMachine, Event as Step, ManifestParts};
use crate::failure::JobFailure;
use crate::insight::traces::TraceStep as Traced;
use crate::meta::{CheckpointRecord, JobRecord, JobState, MetaCommand};
use ef_proto::checkpoint::{Manifest, OperatorState, StateFile};
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::ids::{Epoch, JobId, OperatorId};
use ef_proto::placement::Tier;
use ef_proto::rpc;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// Checkpoint ids (epochs) are reserved in the replicated log in blocks of this size, so one log entry serves many
/// checkpoints. A new leader skips at most this many ids.
const EPOCHS: u64 = 32;

impl LeaderCore {
    /// Feeds an event to the job's checkpoint state machine and executes the resulting actions.
    pub(super) fn step_machine(&mut self, job: &JobId, event: Step, now: u64) {
        let Some(run) = self.runs.get_mut(job) else { return };
        if run.is_over() {
            return;
        }

        let is_due = run.machine.next_periodic_ms().is_some_and(|due_ms| due_ms <= now)
            && run.in_flight.is_none()
            && self.meta.jobs.get(job).is_some_and(|job| job.state == JobState::Running && !run.switches(job));
        if run.idle.step(is_due, run.config.retained, now) {
            run.machine.postpone(now);
        }

        let actions = run.machine.step(event, now);
        for action in actions {
            match action {
                Action::Trigger { epoch, cause } => self.triggered(job, epoch, cause, now),
                Action::PutManifest(parts) => self.put(job, parts, now),
                Action::Complete(epoch) => self.broadcast(job, &rpc::AgentCommand::Complete { epoch }),
                Action::Abort { epoch, reason } => self.aborted(job, epoch, self.by_name(job, reason), now),
                Action::FailJob { reason } => self.checkpoints_failed(job, self.by_name(job, reason), now),
                Action::Retire(epochs) => self.retire(job, epochs),
                Action::Published(epoch) => self.published(job, epoch, now),
                Action::Final(epoch) => self.finished(job, epoch, now),
                Action::Ignore(event) => self.ignored(job, &event),
            }
        }
        self.repair_switch(job, now);
    }

    /// Replaces operator ids in a message with operator names, which include table names.
    fn by_name(&self, job: &JobId, reason: String) -> String {
        let operators = self.runs.get(job).into_iter().flat_map(|run| &run.plan.operators);
        // An operator id after a slash is part of a path and stays unchanged.
        operators.fold(reason, |text, op| {
            let id = op.id.to_string();
            let in_path = format!("/{}", op.id);
            text.split(&in_path).map(|part| part.replace(&id, &op.name)).collect::<Vec<_>>().join(&in_path)
        })
    }

    /// Sends Abort again when a task acknowledges a checkpoint that was already aborted.
    fn ignored(&mut self, job: &JobId, event: &Step) {
        let Step::Acked { epoch, .. } = event else { return };
        let Some(run) = self.runs.get(job) else { return };
        let newest = self.meta.jobs.get(job).and_then(|job| job.newest()).map_or(Epoch(0), |record| record.epoch);
        if run.machine.in_flight() != Some(*epoch) && *epoch > newest {
            let epoch = *epoch;
            self.broadcast(job, &rpc::AgentCommand::Abort { epoch });
        }
    }

    fn triggered(&mut self, job: &JobId, epoch: Epoch, cause: CheckpointCause, now: u64) {
        let Some(run) = self.runs.get_mut(job) else { return };
        if run.suspension != SuspendPhase::None {
            run.machine.pause();
        }

        let savepoints = std::mem::take(&mut run.savepoints);
        let phase = CheckpointPhase::AwaitsEpoch;
        let in_flight =
            PendingCheckpoint { epoch, cause, triggered_at_ms: now, savepoints, phase, models: Default::default() };
        run.remember(in_flight.view(now, None));
        run.in_flight = Some(in_flight);
        run.trace(|traces| traces.trigger(epoch, now));

        let Some(meta) = self.meta.jobs.get(job) else { return };
        // A pending rescale or SQL change starts from this checkpoint, unless it is the job's final one, after which
        // nothing is redeployed.
        let is_ready = meta.pending.is_some() && run.prefetch.is_none();
        if is_ready && run.change == ChangePhase::None && cause != CheckpointCause::Terminal {
            run.change = ChangePhase::AwaitsCheckpoint(epoch);
        }

        let reserved = meta.reserved;
        // Reserve more checkpoint ids (epochs) before they run out, so that a trigger rarely waits for the replicated log.
        if epoch.0 + EPOCHS / 4 > run.reserving.0 {
            run.reserving = Epoch(epoch.0 + EPOCHS);
            let upto = run.reserving;
            self.propose(MetaCommand::Reserve { job: job.clone(), upto });
        }

        if epoch <= reserved {
            self.release_trigger(job);
        }
    }

    /// Sends the checkpoint trigger to the workers once the replicated log has reserved the checkpoint's id (epoch), so
    /// that no later leader can reuse the id.
    pub(super) fn release_trigger(&mut self, job: &JobId) {
        let Some(reserved) = self.meta.jobs.get(job).map(|job| job.reserved) else { return };
        let is_due = |it: &PendingCheckpoint| matches!(it.phase, CheckpointPhase::AwaitsEpoch) && it.epoch <= reserved;
        // Do not trigger a checkpoint if a switch to new ML model versions has failed halfway, because the job's tasks
        // are about to restart.
        if !self.runs.get(job).is_some_and(|run| !run.switch.is_torn && run.in_flight.as_ref().is_some_and(is_due)) {
            return;
        }
        let models = self.models_of_barrier(job);
        let Some(in_flight) = self.runs.get_mut(job).and_then(|run| run.in_flight.as_mut()) else { return };
        (in_flight.phase, in_flight.models) = (CheckpointPhase::Collects, models);
        let trigger = in_flight.trigger();
        self.broadcast(job, &trigger);
    }

    /// When the job's newest checkpoint has completed, or was last found to be current.
    pub(super) fn find_checkpointed_ms(&self, job: &JobRecord) -> u64 {
        let skipped_ms = self.runs.get(&job.id).map_or(0, |run| run.idle.skipped_ms);
        job.newest().map_or(0, |record| record.completed_at_ms.max(skipped_ms))
    }

    pub(super) fn request_checkpoint(&mut self, job: &JobId, now: u64) {
        self.step_machine(job, Step::Request, now);
    }

    /// Builds a checkpoint's manifest and writes it to the checkpoint store, once all tasks have acknowledged.
    fn put(&mut self, job: &JobId, parts: ManifestParts, now: u64) {
        let Some(run) = self.runs.get_mut(job) else { return };
        let ManifestParts { epoch, terminal, triggered_at_ms, states } = parts;
        run.trace(|traces| traces.checkpoint_passed(epoch, Traced::Tasks, now));
        let mut operators: BTreeMap<OperatorId, OperatorState> = BTreeMap::new();
        for (subtask, state) in states {
            let Some(op) = run.plan.operator(subtask.operator) else { continue };
            let name = op.name.clone();
            let parallelism = op.parallelism;
            let empty = || OperatorState { id: subtask.operator, name, parallelism, subtasks: Vec::new() };
            operators.entry(subtask.operator).or_insert_with(empty).subtasks.push(state);
        }

        let manifest = Arc::new(Manifest {
            job: job.clone(),
            incarnation: self.meta.jobs.get(job).map(|job| job.incarnation).unwrap_or_default(),
            epoch,
            triggered_at_ms: triggered_at_ms as i64,
            terminal,
            max_parallelism: run.plan.max_parallelism,
            operators: operators.into_values().collect(),
            models: run.in_flight.as_ref().map(|in_flight| in_flight.models.clone()).unwrap_or_default(),
            state_description: run.plan.state_description.clone(),
        });

        if let Some(in_flight) = run.in_flight.as_mut().filter(|in_flight| in_flight.epoch == epoch) {
            in_flight.phase = CheckpointPhase::Stores(manifest.clone());
        }

        run.unrecorded = epoch;
        self.out.push(LeaderEffect::Put { job: job.clone(), manifest });
    }

    pub(super) fn stored(&mut self, job: &JobId, epoch: Epoch, result: Result<(), Error>, now: u64) {
        if let Err(error) = result {
            let reason = error.message;
            if error.code == ErrorCode::Conflict {
                let reason = format!("cannot write the manifest of checkpoint {epoch}: {reason}");
                return self.fail(job, JobFailure::new(ErrorKind::StateStore, reason), now);
            }
            self.note_checkpoint_error(job, error.kind);
            return self.step_machine(job, Step::ManifestFailed { epoch, reason }, now);
        }
        // The checkpoint store works again. Clear its last error, so that a later checkpoint timeout is not blamed on the store.
        self.note_checkpoint_error(job, None);
        let Some(run) = self.runs.get_mut(job).filter(|run| !run.is_over()) else { return };
        let Some(in_flight) = run.in_flight.as_mut().filter(|in_flight| in_flight.epoch == epoch) else { return };
        let CheckpointPhase::Stores(manifest) = &in_flight.phase else { return };
        let manifest = manifest.clone();
        in_flight.phase = CheckpointPhase::Records(manifest.clone());
        let before: HashSet<&StateFile> = run.manifest.iter().flat_map(|manifest| manifest.files()).collect();
        let new_bytes = manifest.files().filter(|file| !before.contains(file)).map(|file| file.bytes).sum();
        let checkpoint = CheckpointRecord {
            epoch,
            cause: cause_name(in_flight.cause, !in_flight.savepoints.is_empty()).into(),
            triggered_at_ms: in_flight.triggered_at_ms,
            completed_at_ms: now,
            bytes: manifest.files().map(|file| file.bytes).sum(),
            new_bytes,
            generation: manifest.models.generation,
        };
        run.trace(|traces| traces.checkpoint_passed(epoch, Traced::Manifest, now));
        // If the job's SQL was just replaced, record which state was dropped. This must precede completing the
        // checkpoint, after which the job cannot roll back to its old SQL.
        self.note_dropped_state(job, now);
        self.propose(MetaCommand::Complete { job: job.clone(), at_ms: now, checkpoint });

        // At a gateway, the entry that retires the oldest checkpoint shares the write to the log. A newer one remains.
        if let Some(run) = self.runs.get(job).filter(|run| self.config.tier <= Tier::Gateway && run.config.retained > 1)
        {
            let superfluous = (run.machine.retained().count() + 1).saturating_sub(run.config.retained);
            let epochs = run.machine.retained().take(superfluous).collect();
            self.retire(job, epochs);
        }
    }

    fn retire(&mut self, job: &JobId, mut epochs: Vec<Epoch>) {
        let Some(run) = self.runs.get_mut(job) else { return };
        epochs.retain(|epoch| *epoch > run.retiring);
        if let Some(last) = epochs.last() {
            run.retiring = *last;
            self.propose(MetaCommand::Retire { job: job.clone(), epochs });
        }
    }

    /// Handles a checkpoint whose completion the replicated log has committed. Sinks may now commit their output.
    pub(super) fn recorded(&mut self, job: &JobId, epoch: Epoch, now: u64) {
        let Some(run) = self.runs.get_mut(job).filter(|run| !run.is_over()) else { return };
        let Some(in_flight) = run.in_flight.take_if(|in_flight| in_flight.epoch == epoch) else { return };
        run.manifest = in_flight.phase.manifest();
        run.idle.record_completion(in_flight.triggered_at_ms, now);
        run.trace(|traces| traces.checkpoint_passed(epoch, Traced::Record, now));

        let record = self.meta.jobs.get(job).and_then(|job| job.newest());
        if let Some(record) = record.filter(|record| record.epoch == epoch) {
            run.remember(CheckpointView {
                epoch,
                cause: in_flight.cause,
                triggered_at_ms: record.triggered_at_ms,
                duration_ms: now.saturating_sub(record.triggered_at_ms),
                bytes: record.bytes,
                new_bytes: record.new_bytes,
                result: Some(Ok(())),
            });
        }

        for id in in_flight.savepoints {
            self.propose(MetaCommand::SavepointEpoch { id, epoch });
        }

        let starts_change = self.starts_change(job, epoch, now);
        if starts_change {
            // Block further checkpoints until the failover regions are redeployed.
            let reason = "a part of the job is about to be redeployed".to_string();
            self.step_machine(job, Step::Restarting { subtasks: Vec::new(), reason }, now);
        }

        // A rescale or SQL change that starts from this checkpoint either proceeds now or first waits for the sinks to commit.
        let proceeds = starts_change && self.runs.get(job).is_some_and(|run| run.change == ChangePhase::Proceeds);
        self.step_machine(job, Step::ManifestPut { epoch }, now);
        if proceeds {
            self.propose(MetaCommand::Proceed { job: job.clone(), at_ms: now, epoch });
        }

        self.steer(job, now);
        self.publish_model_uses_of(job);
    }

    fn aborted(&mut self, job: &JobId, epoch: Epoch, reason: String, now: u64) {
        self.broadcast(job, &rpc::AgentCommand::Abort { epoch });
        let Some(run) = self.runs.get_mut(job) else { return };
        let switched = self.meta.jobs.get(job).is_some_and(|job| run.switches(job));
        let Some(in_flight) = run.in_flight.take_if(|in_flight| in_flight.epoch == epoch) else { return };
        run.switch.is_torn |= switched;
        run.failed += 1;
        run.trace(|traces| traces.checkpoint_failed(epoch, &reason, now));
        run.remember(in_flight.view(now, Some(Err(reason.clone()))));

        let gives_up = run.change == ChangePhase::AwaitsCheckpoint(epoch);
        if gives_up {
            run.change = ChangePhase::None;
        }

        if !run.all_running() {
            // Failover regions are restarting, so savepoints and job changes that waited for this checkpoint must wait
            // for the next one.
            let wanted = gives_up || !in_flight.savepoints.is_empty();
            run.savepoints.extend(in_flight.savepoints);
            if wanted {
                self.request_checkpoint(job, now);
            }
            return;
        }

        for id in in_flight.savepoints {
            let reason = format!("checkpoint {epoch} has failed: {reason}");
            self.propose(MetaCommand::SavepointFailed { id, at_ms: now, reason });
        }

        if gives_up {
            let reason = format!("checkpoint {epoch} has failed: {reason}");
            self.propose(MetaCommand::GiveUp { job: job.clone(), at_ms: now, reason });
        }
    }

    /// Restarts the whole job after too many consecutive checkpoint failures, and resets the failure count.
    pub(super) fn checkpoints_failed(&mut self, job: &JobId, cause: String, now: u64) {
        let Some(run) = self.runs.get_mut(job) else { return };
        let Some(meta) = self.meta.jobs.get(job) else { return };
        let all = run.subtasks(None);
        let sinks = sinks(&run.plan);
        let machine = CheckpointMachine::new(run.config.clone(), all, sinks, Some(run.machine.last()));
        run.machine = machine.retaining(meta.checkpoints.iter().map(|record| record.epoch)).paused();

        let failure = JobFailure::new(run.checkpoint_error, cause);
        let wanted = !run.savepoints.is_empty() || meta.pending.is_some();
        let regions: Vec<u32> = (0..run.tasks.regions).collect();
        if wanted {
            self.request_checkpoint(job, now); // resetting the checkpoint state machine dropped its pending requests
        }
        self.regions_failed(job, &regions, failure, true, now);
    }

    pub(super) fn note_checkpoint_error(&mut self, job: &JobId, kind: Option<ErrorKind>) {
        if let Some(run) = self.runs.get_mut(job) {
            run.checkpoint_error = kind.unwrap_or(ErrorKind::StateStore);
        }
    }
}

pub(super) fn cause_name(cause: CheckpointCause, savepoint: bool) -> &'static str {
    match cause {
        _ if savepoint => "savepoint",
        CheckpointCause::Periodic => "periodic",
        CheckpointCause::Requested => "requested",
        CheckpointCause::Terminal => "terminal",
    }
}
