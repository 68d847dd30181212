//! Keeps an operator's state within what the worker's memory pool grants: it spills to a disk store, or else fails.

use super::{OperatorOrSink, TaskNode, error_to_task_exit};
use crate::error::{Error, ErrorCode, Result};
use crate::memory_pool::{MemoryAccount, MemoryGrant, MemoryPool, Reclaim};
use crate::operator::{OperatorContext, StreamOperator};
use crate::state::KeyedStateStore;
use crate::task::TaskResult;
use arrow_array::RecordBatch;
use ef_proto::counters::Counter;

/// How often borrowed memory is measured without rows, so that no operator spills or fails for state that is gone.
const BORROWER_CHECK_MS: u64 = 250;

/// The memory of one operator's keyed state.
pub(super) struct StateMemory {
    account: MemoryAccount,
    /// The number of the job's stateful subtasks on this worker.
    peer_count: usize,
    last_check_ms: i64,
    /// The bytes that new rows may add to the state before it is measured again. Measuring is too slow to do after
    /// every batch if many windows are open.
    growth_allowance: usize,
    is_borrowing: bool,
}

impl StateMemory {
    /// Measures the state and spills it if the pool demands that. Returns its size.
    fn enforce_limit(&mut self, operator: &mut dyn StreamOperator, store: &mut dyn KeyedStateStore) -> Result<usize> {
        let mut bytes = operator.memory_bytes();
        let grant = self.report_usage(bytes, operator);
        if grant.is_exceeded {
            if !store.kind().is_disk() {
                return Err(state_too_large_error(bytes, self.account.share_bytes()));
            }

            // The pool counts this memory as returned, so that a table that has just doubled fails no other job.
            self.account.report_usage(bytes.min(grant.limit_bytes));
            operator.spill(store)?;
            bytes = operator.memory_bytes();
            self.report_usage(bytes, operator);
        }
        Ok(bytes)
    }

    fn report_usage(&mut self, bytes: usize, operator: &mut dyn StreamOperator) -> MemoryGrant {
        let grant = self.account.report_usage(bytes);
        let share_bytes = self.account.share_bytes();
        self.is_borrowing = bytes > share_bytes;

        // One watermark can make all subtasks of a job load state at once, before any reports again.
        let free_bytes = grant.limit_bytes.saturating_sub(bytes) / self.peer_count;
        let limit_bytes = (bytes + free_bytes).min(grant.limit_bytes).max(share_bytes);
        operator.set_memory_share(limit_bytes);
        if let Some(state) = operator.keyed_state_mut() {
            state.set_memory_limit(limit_bytes);
        }

        // Measure again when new rows may have doubled the state or, near the limit, added a sixteenth of the share.
        self.growth_allowance = bytes.min(free_bytes).max(share_bytes / 16);
        grant
    }
}

impl TaskNode {
    /// Charges the operator's keyed state to `pool`, with `memory_share` as its guaranteed share.
    pub fn charge_state_to(&mut self, pool: &MemoryPool, peer_count: usize) {
        let OperatorOrSink::Operator(operator) = &mut self.body else { return };
        let reclaim = if self.store.kind().is_disk() { Reclaim::Spill } else { Reclaim::Fail };
        let account = pool.open_account(self.memory_share, reclaim);

        let mut memory =
            StateMemory { account, peer_count, last_check_ms: 0, growth_allowance: 0, is_borrowing: false };
        memory.report_usage(0, operator.as_mut());
        self.state_memory = Some(memory);
        self.schedule_memory_measurement();
    }

    pub(super) fn check_memory_on_tick(&mut self, now_ms: i64) -> TaskResult {
        let Some(memory) = &mut self.state_memory else { return Ok(()) };
        if memory.is_borrowing && now_ms.abs_diff(memory.last_check_ms) >= BORROWER_CHECK_MS {
            memory.last_check_ms = now_ms;
            memory.growth_allowance = 0;
        }

        // Restored state may have expired, which the first call finds out.
        if self.needs_start_call { Ok(()) } else { self.enforce_memory_limit(0) }
    }

    /// Frees the borrowed memory of an operator that has emitted its final results. The rest of its job may run on.
    pub(super) fn release_completed_state(&mut self) {
        if self.is_borrowing_memory() && self.checkpoint_publisher().is_none() {
            self.body = OperatorOrSink::Operator(Box::new(CompletedOperator));
            self.state_memory = None;
        }
    }

    /// Enforces the limit if a measurement is due, after rows that may have added `growth_bytes` to the state.
    pub(super) fn enforce_memory_limit(&mut self, growth_bytes: usize) -> TaskResult {
        let OperatorOrSink::Operator(operator) = &mut self.body else { return Ok(()) };
        let Some(memory) = &mut self.state_memory else { return Ok(()) };
        memory.growth_allowance = memory.growth_allowance.saturating_sub(growth_bytes);
        if memory.growth_allowance > 0 && !memory.account.is_asked_to_release() {
            return Ok(());
        }

        let bytes = memory
            .enforce_limit(operator.as_mut(), self.store.as_mut())
            .map_err(|e| error_to_task_exit(self.subtask, &self.name, e))?;
        self.outputs.metrics.set(Counter::MemoryBytes, bytes as u64);
        Ok(())
    }

    /// Makes the next batch or tick measure the state, which also shrinks and grows without rows.
    pub(super) fn schedule_memory_measurement(&mut self) {
        if let Some(memory) = &mut self.state_memory {
            memory.growth_allowance = 0;
        }
    }

    /// Whether the pool may ask for memory back, which the task notices only when it ticks.
    pub fn is_borrowing_memory(&self) -> bool {
        self.state_memory.as_ref().is_some_and(|memory| memory.is_borrowing)
    }
}

/// Takes the place of an operator whose input is complete.
struct CompletedOperator;

impl StreamOperator for CompletedOperator {
    fn on_batch(&mut self, _input: usize, _batch: RecordBatch, _context: &mut OperatorContext<'_>) -> Result<()> {
        Err(Error::new(ErrorCode::Internal, "rows arrived after the end of the input"))
    }
}

fn state_too_large_error(bytes: usize, share_bytes: usize) -> Error {
    let message = format!(
        "the operator's state of {} MB is more than its share of worker.memory ({} MB), and no more can be borrowed; SET \
         'state.backend' = 'rocksdb' or give the worker more memory",
        bytes >> 20,
        share_bytes >> 20
    );
    Error::new(ErrorCode::Unavailable, message)
}
