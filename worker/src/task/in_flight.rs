//! Counts the large batches that all tasks of a deployment are emitting at one time against the job's memory. Each may
//! be within the budget for one batch, and together they would still exhaust the worker's memory.

use crate::error::{Error, ErrorCode, Result};
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Smaller batches are not counted: they are the ordinary ones, whose number flow control limits.
const LARGE_BATCH_BYTES: usize = 16 << 20;

thread_local! {
    /// The bytes that this task has counted. Chained operators mostly share their columns, so only the largest batch
    /// counts.
    static TASK_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// The bytes of a deployment's large batches in flight. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct InFlightBatches {
    total_bytes: Arc<AtomicUsize>,
}

/// Counts a batch until it is dropped.
pub struct InFlightBatch<'a> {
    total_bytes: &'a AtomicUsize,
    /// The bytes that this batch has added to the total.
    added_bytes: usize,
}

impl InFlightBatches {
    /// Counts a batch. Fails if the total exceeds twice the `budget` of one batch, which lets a sender and its receiver
    /// each hold one.
    pub fn reserve_batch_memory(&self, bytes: usize, budget: usize) -> Result<Option<InFlightBatch<'_>>> {
        if bytes < LARGE_BATCH_BYTES {
            return Ok(None);
        }

        // Count only what exceeds the batches that operators earlier in this thread's chain are still emitting.
        let added = bytes.saturating_sub(TASK_BYTES.get());
        TASK_BYTES.set(TASK_BYTES.get() + added);
        let total = self.total_bytes.fetch_add(added, Ordering::Relaxed) + added;
        // Create the guard before the check, so that a failure also undoes the addition.
        let batch = InFlightBatch { total_bytes: &self.total_bytes, added_bytes: added };
        if total <= budget.saturating_mul(2) {
            return Ok(Some(batch));
        }

        let message = format!(
            "the batches that the job's tasks emit together take more than twice its share of worker.memory ({} MB); make \
             its rows smaller, or give the worker more memory",
            budget >> 20
        );
        Err(Error::new(ErrorCode::Unavailable, message))
    }
}

impl Drop for InFlightBatch<'_> {
    fn drop(&mut self) {
        TASK_BYTES.set(TASK_BYTES.get() - self.added_bytes);
        self.total_bytes.fetch_sub(self.added_bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_add_up_and_chained_operators_do_not() {
        let (batches, bytes) = (InFlightBatches::default(), 60 << 20);
        let fits_in_another_task = |count: usize| {
            std::thread::scope(|scope| {
                scope.spawn(|| batches.reserve_batch_memory(count * bytes, 64 << 20).is_ok()).join().expect("ran")
            })
        };
        let chain = [(); 3].map(|()| batches.reserve_batch_memory(bytes, 64 << 20).expect("one batch"));
        assert!(fits_in_another_task(1) && !fits_in_another_task(2));
        drop(chain);
        assert!(fits_in_another_task(2));
    }
}
