//! A node's part in a checkpoint: it takes a snapshot at the barrier, and commits its rows once the checkpoint has
//! completed.
//!
//! A node is one operator or sink, and an epoch is the number of a checkpoint. A snapshot consists of a small *blob*
//! and of *staged* files to upload. It is *confirmed* when its checkpoint completes. A *publisher* is an operator that
//! commits in two phases like a sink, such as one that publishes trained models.

use super::{NodePhase, OperatorOrSink, TaskNode, error_to_task_exit, update_operator_metrics, update_sink_metrics};
use crate::connector::{CommitPermit, PublishProgress};
use crate::error::Result;
use crate::frame::{CheckpointBarrier, END_OF_TIME};
use crate::operator::CheckpointPublisher;
use crate::task::{NO_WATERMARK, SubtaskSnapshot, TaskResult};
use ef_proto::checkpoint::{StateFile, StateSummary};
use ef_proto::ids::Epoch;

impl TaskNode {
    pub fn on_barrier(
        &mut self,
        barrier: CheckpointBarrier,
        now_ms: i64,
        snapshots: &mut Vec<SubtaskSnapshot>,
    ) -> TaskResult {
        // The barrier names the last completed checkpoint, whose own notification may not have arrived yet.
        self.confirm_snapshot(barrier.completed);
        self.call_operator(now_ms, |operator, context| operator.before_barrier(context))?;
        let snapshot = self.snapshot(barrier.epoch).map_err(|e| self.exit_for_sink_error(e))?;
        snapshots.push(snapshot);
        self.schedule_memory_measurement();

        // The snapshot no longer covers the rows that a sink has rejected, so they must precede the barrier.
        self.emit_rejected_rows(now_ms)?;
        if let NodePhase::Draining(end) = &mut self.phase {
            end.on_barrier(barrier.epoch);
        }

        // All subtasks switch to a new set of ML model versions at the same barrier.
        self.call_operator(now_ms, |operator, _| operator.on_model_generation(barrier.generation))?;
        self.outputs.send_barrier(barrier, snapshots)
    }

    /// Takes a snapshot of this operator only.
    pub fn snapshot(&mut self, epoch: Epoch) -> Result<SubtaskSnapshot> {
        let (mut blob, staged) = match &mut self.body {
            OperatorOrSink::Sink(sink) => {
                let staged = sink.stage_for_checkpoint(epoch)?;
                update_sink_metrics(sink.as_ref(), &self.outputs.metrics);
                staged
            }
            // The operator has emitted its final results, so it needs no state.
            OperatorOrSink::Operator(_) if self.is_input_complete => (Vec::new(), None),
            OperatorOrSink::Operator(operator) => {
                let blob = operator.snapshot(self.store.as_mut())?;
                update_operator_metrics(operator.as_ref(), &self.outputs.metrics);
                let staged = if self.has_keyed_state { Some(self.store.snapshot()?) } else { None };
                (blob, staged)
            }
        };
        if let Some(publisher) = self.checkpoint_publisher() {
            // A publisher supplies the blob itself, also after its input is complete.
            blob = publisher.stage_for_checkpoint(epoch);
        }
        if let Some(staged) = &staged {
            self.unconfirmed_snapshots.push_back((epoch, staged.sequence));
        }

        let watermark = self.watermark_to_checkpoint();
        Ok(SubtaskSnapshot {
            subtask: self.subtask,
            blob,
            staged_files: staged,
            state_summary: self.summarize_state(),
            watermark,
            losses: self.outputs.metrics.snapshot_losses(),
        })
    }

    fn watermark_to_checkpoint(&self) -> Option<i64> {
        let OperatorOrSink::Operator(operator) = &self.body else { return None };
        operator.time_status().watermark_to_store.filter(|watermark| !matches!(*watermark, NO_WATERMARK | END_OF_TIME))
    }

    pub(super) fn checkpoint_publisher(&mut self) -> Option<&mut dyn CheckpointPublisher> {
        match &mut self.body {
            OperatorOrSink::Operator(operator) => operator.checkpoint_publisher(),
            OperatorOrSink::Sink(_) => None,
        }
    }

    fn summarize_state(&self) -> Option<StateSummary> {
        match &self.body {
            OperatorOrSink::Operator(_) if self.is_input_complete => Some(StateSummary::default()),
            OperatorOrSink::Operator(operator) if self.has_keyed_state => operator.state_summary(),
            OperatorOrSink::Operator(_) => None,
            // The only sink state that is shown to users is an edge site's backlog of rows that wait to be sent to its
            // parent site.
            OperatorOrSink::Sink(sink) => {
                sink.backlog().map(|backlog| StateSummary { rows: backlog.rows, ..StateSummary::default() })
            }
        }
    }

    /// Confirms the snapshot of the completed checkpoint `epoch`, so that later snapshots may reuse its files.
    fn confirm_snapshot(&mut self, epoch: Epoch) {
        while let Some((snapshot_epoch, sequence)) =
            self.unconfirmed_snapshots.pop_front_if(|(snapshot_epoch, _)| *snapshot_epoch <= epoch)
        {
            // An older snapshot whose checkpoint has not completed is dropped: its files must not be reused.
            if snapshot_epoch == epoch {
                match &mut self.body {
                    OperatorOrSink::Sink(sink) => sink.confirm_snapshot(sequence),
                    OperatorOrSink::Operator(_) => self.store.confirm_snapshot(sequence),
                }
            }
        }
    }

    /// Handles the completion of checkpoint `epoch`: a sink publishes everything up to it, now or in the background.
    pub fn on_checkpoint_complete(&mut self, epoch: Epoch) -> TaskResult {
        self.confirm_snapshot(epoch);
        if let NodePhase::Draining(end) = &mut self.phase {
            end.on_checkpoint_complete(epoch);
        }
        if let Some(publisher) = self.checkpoint_publisher() {
            publisher.commit(epoch);
            self.epoch_to_commit = self.epoch_to_commit.max(Some(epoch));
        }

        let OperatorOrSink::Sink(sink) = &mut self.body else { return Ok(()) };
        sink.commit(&CommitPermit::for_recorded(epoch)).map_err(|e| error_to_task_exit(self.subtask, &self.name, e))?;
        self.epoch_to_commit = self.epoch_to_commit.max(Some(epoch));
        update_sink_metrics(sink.as_ref(), &self.outputs.metrics);
        Ok(())
    }

    /// Returns the epoch of a completed checkpoint once the sink has committed all rows up to it. Each epoch is
    /// returned once.
    pub fn take_committed_epoch(&mut self) -> TaskResult<Option<Epoch>> {
        let Some(awaited_epoch) = self.epoch_to_commit else { return Ok(None) };
        let Some(progress) = self.poll_publish_progress() else { return Ok(None) };

        match progress.map_err(|e| error_to_task_exit(self.subtask, &self.name, e))? {
            PublishProgress::UpTo(epoch) if epoch < awaited_epoch => Ok(None),
            PublishProgress::UpTo(_) | PublishProgress::All => {
                self.end_outputs_if_drained(awaited_epoch)?;
                Ok(self.epoch_to_commit.take())
            }
        }
    }

    /// None if the node is neither a sink nor a publisher.
    fn poll_publish_progress(&mut self) -> Option<Result<PublishProgress>> {
        match &mut self.body {
            OperatorOrSink::Sink(sink) => {
                let progress = sink.poll_publish_progress();
                // Update the sink's metrics here, because it may write its last rows long after its input has ended.
                update_sink_metrics(sink.as_ref(), &self.outputs.metrics);
                Some(progress)
            }
            OperatorOrSink::Operator(operator) => {
                let progress = operator.checkpoint_publisher()?.poll_publish_progress();
                if progress.is_ok() {
                    operator.report_metrics(&self.outputs.metrics);
                }
                Some(progress)
            }
        }
    }

    /// Whether a sink requests an early checkpoint. A draining sink, whose input has ended, needs one to commit its
    /// last rows.
    pub fn wants_checkpoint(&mut self) -> bool {
        match (&mut self.body, &mut self.phase) {
            (_, NodePhase::Draining(end)) => end.wants_checkpoint(self.outputs.now_ms),
            (OperatorOrSink::Sink(sink), _) => sink.wants_checkpoint(),
            (OperatorOrSink::Operator(_), _) => false,
        }
    }

    pub fn on_checkpoint_abort(&mut self, epoch: Epoch) {
        // Older checkpoints that are still unfinished will never complete.
        self.unconfirmed_snapshots.retain(|(snapshot_epoch, _)| *snapshot_epoch > epoch);
    }

    pub fn record_uploaded_files(&mut self, sequence: u64, files: Vec<StateFile>) {
        match &mut self.body {
            OperatorOrSink::Sink(sink) => sink.record_uploaded_files(sequence, files),
            OperatorOrSink::Operator(_) => self.store.record_uploaded_files(sequence, files),
        }
    }
}
