//! Passes requests to the writer of an ingest log. The writer has its own thread if its connection has; otherwise it borrows
//! one from a pool for each request.

use super::executor::ConnectionExecutor;
use super::writer::{IngestLogWriter, LogWriterRequest};
use crate::error::{ErrorContext, Result};
use crate::journal::JournalDirectory;
use crate::sync::lock;
use ef_proto::features::CLUSTER;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use tokio::runtime::Handle;

/// The sending end of a log writer's requests.
#[derive(Clone)]
pub enum LogWriterQueue {
    Thread(SyncSender<LogWriterRequest>),
    Pool(Arc<PooledLogWriter>),
}

/// A log writer without a thread. At most one chunk and one deletion wait for it, and their order does not matter.
pub struct PooledLogWriter {
    runtime: Handle,
    /// None: the log is closed.
    writer: Mutex<Option<IngestLogWriter<JournalDirectory>>>,
    is_trim_queued: AtomicBool,
}

impl LogWriterQueue {
    /// Also returns the writer's own thread, which ends with the last clone of the queue.
    pub fn start(
        writer: IngestLogWriter<JournalDirectory>,
        executor: &ConnectionExecutor,
    ) -> Result<(LogWriterQueue, Option<JoinHandle<()>>)> {
        if CLUSTER && let Some(runtime) = executor.shared_runtime() {
            let writer = Mutex::new(Some(writer));
            let pooled = PooledLogWriter { runtime: runtime.clone(), writer, is_trim_queued: AtomicBool::new(false) };
            return Ok((LogWriterQueue::Pool(Arc::new(pooled)), None));
        }

        let (sender, requests) = sync_channel(2);
        let thread = std::thread::Builder::new().name("mqtt-log".into()).spawn(move || writer.run(&requests));
        Ok((LogWriterQueue::Thread(sender), Some(thread.internal(|| "thread mqtt-log".into())?)))
    }

    pub fn try_send(&self, request: LogWriterRequest) -> std::result::Result<(), TrySendError<LogWriterRequest>> {
        match self {
            LogWriterQueue::Thread(sender) => return sender.try_send(request),
            LogWriterQueue::Pool(pooled) if CLUSTER => pooled.spawn_request(request),
            LogWriterQueue::Pool(_) => {}
        }
        Ok(())
    }

    /// Waits for the write in progress of a writer without a thread, and releases the lock of its log.
    pub fn close(self) {
        if CLUSTER && let LogWriterQueue::Pool(pooled) = self {
            lock(&pooled.writer).take();
        }
    }
}

impl PooledLogWriter {
    fn spawn_request(self: &Arc<Self>, request: LogWriterRequest) {
        let is_trim = matches!(request, LogWriterRequest::Trim);
        if is_trim && self.is_trim_queued.swap(true, Ordering::AcqRel) {
            return;
        }

        let pooled = self.clone();
        let handle_request = move || {
            let mut writer = lock(&pooled.writer);
            if is_trim {
                pooled.is_trim_queued.store(false, Ordering::Release);
            }
            if let Some(writer) = &mut *writer {
                writer.handle_request(request);
            }
        };

        if is_trim {
            // The caller is a task, whose nice value a new thread of the pool would inherit.
            self.runtime.spawn(async { drop(tokio::task::spawn_blocking(handle_request)) });
        } else {
            self.runtime.spawn_blocking(handle_request);
        }
    }
}
