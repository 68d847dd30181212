//! Locks that ignore poisoning. A panicking thread fails its task by other means, and the other threads still need the
//! state to shut down cleanly.

use std::sync::{LockResult, Mutex, MutexGuard, PoisonError};

pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    unpoisoned(mutex.lock())
}

/// Unwraps the result of a lock or a `Condvar` wait, ignoring poisoning.
pub fn unpoisoned<T>(result: LockResult<T>) -> T {
    result.unwrap_or_else(PoisonError::into_inner)
}
