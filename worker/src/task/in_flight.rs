//! Counts the large batches that all tasks of a deployment are emitting at one time against the job's memory. Each may be
//! within the budget for one batch, and together they would still exhaust the worker's memory.

use crate::error::{Error, ErrorCode, Result};
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Smaller batches are not counted: they are the ordinary ones, whose number flow control limits.
const LARGE_BYTES: usize = 16 << 20;

thread_local! {
    /// The bytes that this task has counted. Chained operators mostly share their columns, so only the largest batch counts.
    static COUNTED: Cell<usize> = const { Cell::new(0) };
}

/// The bytes of a deployment's large batches in flight. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct InFlightBatches(Arc<AtomicUsize>);

/// Counts a batch until it is dropped.
pub struct InFlightBatch<'a>(&'a AtomicUsize, usize);

impl InFlightBatches {
    /// Counts a batch. Fails if the total exceeds twice the `budget` of one batch, which lets a sender and its receiver
    /// each hold one.
    pub fn admit(&self, bytes: usize, budget: usize) -> Result<Option<InFlightBatch<'_>>> {
        if bytes < LARGE_BYTES {
            return Ok(None);
        }

        let added = bytes.saturating_sub(COUNTED.get());
        COUNTED.set(COUNTED.get() + added);
        let total = self.0.fetch_add(added, Ordering::Relaxed) + added;
        let batch = InFlightBatch(&self.0, added);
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
        COUNTED.set(COUNTED.get() - self.1);
        self.0.fetch_sub(self.1, Ordering::Relaxed);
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
                scope.spawn(|| batches.admit(count * bytes, 64 << 20).is_ok()).join().expect("ran")
            })
        };
        let chain = [(); 3].map(|()| batches.admit(bytes, 64 << 20).expect("one batch"));
        assert!(fits_in_another_task(1) && !fits_in_another_task(2));
        drop(chain);
        assert!(fits_in_another_task(2));
    }
}
