//! Trains (fits) one model at a time on a thread of its own, so that the stream does not wait for it.

use crate::error::{Error, ErrorCode, ErrorContext, Result};
use std::cell::Cell;
use std::thread::JoinHandle;

thread_local! {
    static AWAITS_FITS: Cell<bool> = const { Cell::new(false) };
}

/// Makes the operators on this thread wait for each fit, so that a run can be repeated exactly.
pub fn await_fits_on_this_thread() {
    AWAITS_FITS.set(true);
}

/// A fit in progress, if any, whose result is a `T`.
pub struct BackgroundFit<T> {
    thread: Option<JoinHandle<Result<T>>>,
}

impl<T> Default for BackgroundFit<T> {
    fn default() -> Self {
        BackgroundFit { thread: None }
    }
}

impl<T: Send + 'static> BackgroundFit<T> {
    pub fn is_started(&self) -> bool {
        self.thread.is_some()
    }

    /// Starts a fit. An earlier one is waited for, so that only one uses memory at a time, and its result is dropped.
    pub fn start(&mut self, fit: impl FnOnce() -> Result<T> + Send + 'static) -> Result<()> {
        if let Some(previous) = self.thread.take() {
            drop(previous.join());
        }

        let started = std::thread::Builder::new().name("fit".into()).spawn(fit);
        self.thread = Some(started.unavailable(|| "cannot start a thread that fits a model".into())?);
        Ok(())
    }

    /// Returns the result of the fit once it has finished.
    pub fn take_result(&mut self, should_wait: bool) -> Result<Option<T>> {
        let Some(thread) = self.thread.take_if(|thread| should_wait || AWAITS_FITS.get() || thread.is_finished())
        else {
            return Ok(None);
        };

        match thread.join() {
            Ok(result) => result.map(Some),
            Err(_) => Err(Error::new(ErrorCode::Internal, "the thread that fits a model has panicked")),
        }
    }
}
