//! Limits the memory and the work of one call of the interpreter: a file of a few hundred bytes can describe gigabytes of
//! tensors, or hours of computation.
//!
//! The limits count bytes and values, not time, so a graph gets the same verdict on every machine. An operator's temporary
//! buffers are not counted; `tensor::VALUES_MAX` bounds them.

use super::tensor::{Tensor, check_rank};
use std::cell::Cell;

/// The most memory that the inputs and the computed tensors of a call may take at the same time.
pub const LIVE_BYTES_MAX: usize = 96 << 20;

/// A call may read and write this many values per row, plus `CONSTANT_READS` times the values of the graph's constants.
const ROW_WORK: usize = 1 << 24;
const CONSTANT_READS: usize = 8;

/// A matrix product does about this many multiplications in the time that other operators take for one value.
pub const MULTIPLICATIONS_PER_VALUE: usize = 16;

/// The memory and the work that one call of the interpreter has left. Its errors continue the sentence "operator X …".
pub struct RunBudget {
    free_bytes: Cell<usize>,
    work_left: Cell<usize>,
}

impl RunBudget {
    /// The budget for `rows` rows of a graph whose constants have `constant_values` values in all.
    pub fn new(rows: usize, constant_values: usize) -> RunBudget {
        let work = constant_values.saturating_mul(CONSTANT_READS).saturating_add(ROW_WORK).saturating_mul(rows.max(1));
        RunBudget { free_bytes: Cell::new(LIVE_BYTES_MAX), work_left: Cell::new(work) }
    }

    /// Accounts for reading or writing this many values.
    pub fn spend(&self, values: usize) -> Result<(), String> {
        let left = self.work_left.get().checked_sub(values);
        self.work_left.set(left.ok_or("makes the graph compute too many values for each row; use a smaller model")?);
        Ok(())
    }

    /// Accounts for a tensor that stays in memory until [`RunBudget::release`], or until the end of the current scope.
    pub fn hold(&self, tensor: &Tensor) -> Result<(), String> {
        check_rank(tensor.shape.len())?;
        let free = self.free_bytes.get().checked_sub(tensor.bytes());
        self.free_bytes.set(free.ok_or_else(|| exceeds_memory(LIVE_BYTES_MAX))?);
        Ok(())
    }

    pub fn release(&self, tensor: &Tensor) {
        self.free_bytes.set(self.free_bytes.get() + tensor.bytes());
    }

    /// Runs `work`, and then releases all tensors that it has held.
    pub fn scope<T>(&self, work: impl FnOnce() -> T) -> T {
        let free = self.free_bytes.get();
        let result = work();
        self.free_bytes.set(free);
        result
    }
}

/// The error of an operator whose output takes the graph's tensors above `bytes`.
pub fn exceeds_memory(bytes: usize) -> String {
    format!("makes the graph's tensors take more than {} MB of memory; use a smaller model", bytes >> 20)
}
