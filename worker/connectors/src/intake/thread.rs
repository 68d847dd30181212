//! The thread on which a source talks to the other system, with an async runtime of its own.

use crate::error::{Error, ErrorCode, ErrorContext, Result};
use std::thread::JoinHandle;
use tokio::sync::oneshot;

/// The thread that fills an ingest log. Its error fails the job. Dropping this ends it, which releases the log.
pub struct IntakeThread {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl IntakeThread {
    /// Runs `work`, and cancels it when the source is dropped.
    pub fn start(name: &str, work: impl Future<Output = Result<()>> + Send + 'static) -> Result<IntakeThread> {
        IntakeThread::start_with_stop_signal(name, move |stopped| async move {
            tokio::select! {
                result = work => result,
                _ = stopped => Ok(()),
            }
        })
    }

    /// Runs work that ends by itself, such as by closing a session. The signal completes when the source is dropped,
    /// which then blocks until the work has returned.
    pub fn start_with_stop_signal<Work: Future<Output = Result<()>>>(
        name: &str,
        create_work: impl FnOnce(oneshot::Receiver<()>) -> Work + Send + 'static,
    ) -> Result<IntakeThread> {
        let failed = || "cannot start a thread".to_owned();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(16)
            .build()
            .unavailable(failed)?;

        let (stop, stopped) = oneshot::channel();
        let run = move || runtime.block_on(async move { create_work(stopped).await });
        let thread = std::thread::Builder::new().name(name.into()).spawn(run).unavailable(failed)?;
        Ok(IntakeThread { stop: Some(stop), thread: Some(thread) })
    }

    pub(super) fn has_ended(&mut self) -> Result<bool> {
        if let Some(thread) = self.thread.take_if(|thread| thread.is_finished()) {
            thread.join().map_err(|_| Error::new(ErrorCode::Internal, "the thread of a source has panicked"))??;
        }
        Ok(self.thread.is_none())
    }
}

impl Drop for IntakeThread {
    fn drop(&mut self) {
        self.stop.take();
        self.thread.take().map(JoinHandle::join);
    }
}
