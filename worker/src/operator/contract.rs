//! The operator interface: how a task calls an operator, and how the operator emits rows.
//!
//! An operator has two kinds of state. Keyed state goes into a state store. Everything else, such as a watermark, is
//! encoded as one byte string per subtask, called its blob. Only [`StreamOperator::on_batch`] must be implemented. What an
//! operator must know about the rest of the plan, it gets when it is built: see [`super::PlanFacts`].

use super::state::AnyKeyedState;
use super::time_status::{RestoredTime, TimeStatus};
use crate::connector::PublishProgress;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::metrics::OperatorMetrics;
use crate::state::KeyedStateStore;
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::checkpoint::StateSummary;
use ef_proto::ids::Epoch;
use ef_proto::plan::EdgeOutput;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The non-keyed checkpoint state of an operator that has only keyed state: just a format version.
const VERSION_BLOB: [u8; 1] = [1];

/// Receives an operator's output rows: the next operator in the task, or a channel to other tasks.
pub trait OutputCollector {
    fn emit_to(&mut self, output: EdgeOutput, batch: RecordBatch) -> Result<()>;

    /// Sends rows to the main output. Empty batches are dropped by the receiver, so operators need not check for them.
    fn emit(&mut self, batch: RecordBatch) -> Result<()> {
        self.emit_to(EdgeOutput::Main, batch)
    }

    /// The limit for one batch of this operator's output. An operator whose results can be far larger than its state
    /// checks it while building them.
    fn batch_budget(&self) -> BatchBudget {
        BatchBudget::UNLIMITED
    }
}

/// The memory that one output batch may take, in bytes. A job that exceeds it fails, before it exhausts the worker's
/// memory.
#[derive(Clone, Copy, Debug)]
pub struct BatchBudget {
    limit_bytes: usize,
}

impl BatchBudget {
    pub const UNLIMITED: BatchBudget = BatchBudget { limit_bytes: usize::MAX };

    /// The budget in a job that has this much of the worker's memory. A small share still allows an ordinary batch.
    pub fn from_job_memory(memory_bytes: u64) -> BatchBudget {
        const BYTES_MIN: usize = 64 << 20;
        BatchBudget { limit_bytes: usize::try_from(memory_bytes).unwrap_or(usize::MAX).max(BYTES_MIN) }
    }

    /// Raises the budget to twice the size of an input batch, so that an operator does not fail just for forwarding it.
    pub fn raise_for_input(&mut self, bytes: usize) {
        self.limit_bytes = self.limit_bytes.max(bytes.saturating_mul(2));
    }

    pub fn bytes(self) -> usize {
        self.limit_bytes
    }

    pub fn check_fits(self, bytes: usize) -> Result<()> {
        if bytes <= self.limit_bytes {
            return Ok(());
        }
        let message = format!(
            "one batch of the operator's results takes more than the job's share of worker.memory ({} MB); make its rows \
             smaller, for example by bounding the frame of LISTAGG or ARRAY_AGG, or give the worker more memory",
            self.limit_bytes >> 20
        );
        Err(Error::new(ErrorCode::Unavailable, message))
    }

    /// Adds the memory of these columns to `used_bytes`, and fails if the total exceeds the budget.
    pub fn charge_columns(self, used_bytes: &mut usize, columns: &[ArrayRef]) -> Result<()> {
        *used_bytes += columns.iter().map(|column| column.get_buffer_memory_size()).sum::<usize>();
        self.check_fits(*used_bytes)
    }
}

/// The output, state store and clock that an operator may use during one call.
pub struct OperatorContext<'a> {
    pub out: &'a mut dyn OutputCollector,
    /// The operator's own state store. An operator without keyed state gets a [`crate::state::StateStoreKind::Memory`]
    /// store that is never snapshotted.
    pub store: &'a mut dyn KeyedStateStore,
    /// The processing clock in milliseconds since the epoch, read once per batch.
    pub now_ms: i64,
}

impl OperatorContext<'_> {
    /// Emits columns to the main output. `error_prefix` starts the error message if they do not fit the schema.
    pub fn emit(&mut self, schema: &SchemaRef, columns: Vec<ArrayRef>, error_prefix: &str) -> Result<()> {
        self.out.emit(RecordBatch::try_new(schema.clone(), columns).internal(|| error_prefix.into())?)
    }
}

/// Two-phase commit for an operator that, like a sink, publishes something when a checkpoint completes.
pub trait CheckpointPublisher {
    /// Stages what is to be published and returns the operator's checkpoint blob. Called at each snapshot, also after
    /// the end of the input.
    fn stage_for_checkpoint(&mut self, epoch: Epoch) -> Vec<u8>;

    /// Called when the checkpoint has completed: publishes everything staged up to it, now or in the background.
    fn commit(&mut self, epoch: Epoch);

    /// Returns how far the publishing of committed checkpoints has come.
    fn poll_publish_progress(&mut self) -> Result<PublishProgress>;
}

/// One parallel instance (subtask) of a stream operator, which its task calls with batches, watermarks and checkpoints.
///
/// State rule: with a [`crate::state::StateStoreKind::Memory`] store, the operator holds all its state itself, and
/// writes all of it in every [`StreamOperator::snapshot`]. With a [`crate::state::StateStoreKind::Disk`] store, its
/// memory is a write-back cache: it writes only changes and deletes, and may evict what it has written.
pub trait StreamOperator: Send {
    /// Processes a batch of rows from input number `input`. If that input is a changelog, the last column is the row
    /// kind `_op`.
    fn on_batch(&mut self, input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()>;

    /// The operator's keyed state. If it is returned, the trait's default methods handle its expiry, snapshots,
    /// restoring, spilling and statistics.
    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        None
    }

    /// Mutable access to the operator's keyed state; see [`StreamOperator::keyed_state`].
    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        None
    }

    /// Handles the input's watermark, in milliseconds: rows at or before it are late. It never decreases, and is
    /// `END_OF_TIME` at the end of a bounded input.
    fn on_watermark(&mut self, _watermark: i64, _context: &mut OperatorContext<'_>) -> Result<()> {
        Ok(())
    }

    /// Announces the input's next watermark, before the task approaches it in the steps of
    /// [`TimeStatus::next_watermark_step`].
    fn announce_next_watermark(&mut self, _watermark: i64) {}

    /// The sources have no more rows for now, so the operator may emit rows with event time `time`. More rows with the
    /// same time may follow and are not late; older rows are.
    fn on_input_caught_up(&mut self, _time: i64, _context: &mut OperatorContext<'_>) -> Result<()> {
        Ok(())
    }

    /// Whether a result with event time `time` may still be waiting for the next watermark. If so, the task does not
    /// pass [`StreamOperator::on_input_caught_up`] downstream, where a temporal join would otherwise miss that result.
    fn may_hold_result_at(&self, _time: i64) -> bool {
        false
    }

    /// Where the operator stands in time. The task asks after most calls, so this must be cheap.
    fn time_status(&self) -> TimeStatus {
        TimeStatus::default()
    }

    /// Called once, before any input. By default it removes the restored state that has expired while the job was down.
    fn on_start(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        if needs_clock_ticks(self) { self.on_clock(context) } else { Ok(()) }
    }

    /// The processing clock has advanced (`context.now_ms`). Called about every 10 ms between batches, if
    /// [`needs_clock_ticks`].
    fn on_clock(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        self.keyed_state_mut().map_or(Ok(()), |state| state.on_clock(context.now_ms, context.store))
    }

    /// Passes the size above which the operator may be asked to spill: before the first row, and after each measurement.
    fn set_memory_share(&mut self, _bytes: usize) {}

    /// All upstream tasks of this input have reached the end of time, so it gets no more rows in this run.
    fn on_input_end(&mut self, _input: usize, _now_ms: i64) {}

    /// Notifies the operator that all its inputs have been idle since this processing time (None if unknown). They
    /// count as idle until the next watermark.
    fn on_input_idle(&mut self, _since_ms: Option<i64>) {}

    /// Called before a barrier, before the input's idle status is forwarded, and at the end of the input: sends rows that
    /// must not come after it, such as the partial results of a local aggregate.
    fn before_barrier(&mut self, _context: &mut OperatorContext<'_>) -> Result<()> {
        Ok(())
    }

    /// Puts the keyed state into the store (see the state rule on [`StreamOperator`]), and returns the encoded
    /// non-keyed state, such as the watermark and counters.
    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        let Some(state) = self.keyed_state_mut() else { return Ok(Vec::new()) };
        state.write_to_store(store)?;
        Ok(VERSION_BLOB.to_vec())
    }

    /// Called after the snapshot at each barrier. The argument identifies the set of ML model versions that subsequent
    /// rows must use.
    fn on_model_generation(&mut self, _generation: u32) -> Result<()> {
        Ok(())
    }

    /// The operator's two-phase commit, if it publishes anything when a checkpoint completes.
    fn checkpoint_publisher(&mut self) -> Option<&mut dyn CheckpointPublisher> {
        None
    }

    /// Passes the rows that the operator has emitted and not retracted to `visit`, until that returns false. Returns
    /// whether these were all of them. It serves users who view a result, so it must not affect later output.
    fn visit_current_rows(
        &mut self,
        _store: &mut dyn KeyedStateStore,
        _visit: &mut dyn FnMut(RecordBatch) -> bool,
    ) -> Result<bool> {
        Ok(false)
    }

    /// Updates the metrics that are specific to this kind of operator.
    fn report_metrics(&self, _metrics: &OperatorMetrics) {}

    /// Called once at the start with the restored store (empty at a fresh start), and the non-keyed state (blobs) of
    /// all of this operator's subtasks in the checkpoint, even after a rescale.
    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        let Some(state) = self.keyed_state_mut() else { return Ok(()) };
        if blobs.iter().any(|blob| *blob != VERSION_BLOB) {
            return Err(state.unknown_format_error());
        }
        state.restore(store, blobs.is_empty())
    }

    /// Called once, after [`StreamOperator::restore`].
    fn restore_time(&mut self, _restored: RestoredTime) {}

    /// Moves in-memory state to `store` to free memory. The task calls this between batches if
    /// [`StreamOperator::memory_bytes`] exceeds what the worker's memory pool grants and the store is on disk.
    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.keyed_state_mut().map_or(Ok(()), |state| state.spill(store))
    }

    /// Bytes of state in memory: an estimate, and at least half of the true number.
    fn memory_bytes(&self) -> usize {
        self.keyed_state().map_or(0, |state| state.memory_bytes())
    }

    /// A description of the state for the user, called after [`StreamOperator::snapshot`]. None: the operator has no
    /// state.
    fn state_summary(&self) -> Option<StateSummary> {
        self.keyed_state().map(|state| state.state_summary())
    }

    /// Called once before the first batch with the flag that is set when the task is cancelled. A blocking call must
    /// fail soon after that.
    fn set_cancellation_flag(&mut self, _flag: Arc<AtomicBool>) {}
}

/// Whether the task must call [`StreamOperator::on_clock`]: the operator asks for it, or its keyed state expires.
pub fn needs_clock_ticks(operator: &(impl StreamOperator + ?Sized)) -> bool {
    operator.time_status().needs_clock_ticks || operator.keyed_state().is_some_and(|state| state.needs_clock_ticks())
}
