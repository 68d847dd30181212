//! Decides where a connection to a broker runs.
//!
//! The first connections of a process get a thread each, which is the cheapest at high message rates. All others share one
//! runtime, so that an idle one costs little more than its socket. A connection never waits for its task or its disk on
//! that runtime, so a slow job cannot stall another.

use crate::error::{ErrorContext, Result};
use crate::sync::lock;
use ef_proto::features::CLUSTER;
use futures::future::BoxFuture;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;
use tokio::runtime::{Builder, Handle, Runtime};

/// Unit tests run many connections at once, and so cover both kinds.
const OWN_THREADS_MAX: usize = if cfg!(test) { 1 } else { 8 };

/// A full log occupies its thread, so the pool must be able to have one for every log.
const BLOCKING_THREADS_MAX: usize = 1 << 16;

static OWN_THREADS: AtomicUsize = AtomicUsize::new(0);
static SHARED_RUNTIME: Mutex<Option<Runtime>> = Mutex::new(None);

/// Runs one connection. Dropping it waits for the end of that connection.
pub struct ConnectionExecutor {
    runtime: Option<Handle>,
    thread: Option<JoinHandle<()>>,
    /// Set when the connection on the shared runtime has ended.
    ended: Option<Arc<OnceLock<()>>>,
}

impl ConnectionExecutor {
    pub fn choose() -> Result<ConnectionExecutor> {
        let runtime = if CLUSTER && !reserve_own_thread() { Some(start_shared_runtime()?) } else { None };
        Ok(ConnectionExecutor { runtime, thread: None, ended: None })
    }

    /// None: the connection has its own thread, and may block it.
    #[inline]
    pub fn shared_runtime(&self) -> Option<&Handle> {
        if CLUSTER { self.runtime.as_ref() } else { None }
    }

    pub fn start(&mut self, thread_name: &str, connection: BoxFuture<'static, ()>) -> Result<()> {
        if CLUSTER && let Some(runtime) = &self.runtime {
            let ended = self.ended.insert(Arc::default()).clone();
            runtime.spawn(async move {
                // As a task of its own, the connection cannot skip the notification by a panic.
                let _ = tokio::spawn(connection).await;
                let _ = ended.set(());
            });
            return Ok(());
        }

        let runtime = Builder::new_current_thread().enable_all().build().internal(|| "mqtt runtime".into())?;
        let thread = std::thread::Builder::new().name(thread_name.into()).spawn(move || {
            runtime.block_on(connection);
            // Does not wait for a running DNS query.
            runtime.shutdown_background();
        });
        self.thread = Some(thread.internal(|| format!("thread {thread_name}"))?);
        Ok(())
    }
}

impl Drop for ConnectionExecutor {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        if CLUSTER && let Some(ended) = &self.ended {
            ended.wait();
        }
        if CLUSTER && self.runtime.is_none() {
            OWN_THREADS.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

fn reserve_own_thread() -> bool {
    OWN_THREADS
        .try_update(Ordering::Relaxed, Ordering::Relaxed, |count| (count < OWN_THREADS_MAX).then_some(count + 1))
        .is_ok()
}

/// Returns the runtime that connections share. The first call starts it.
pub fn start_shared_runtime() -> Result<Handle> {
    let mut shared = lock(&SHARED_RUNTIME);
    if let Some(runtime) = &*shared {
        return Ok(runtime.handle().clone());
    }

    let runtime =
        Builder::new_multi_thread().thread_name("mqtt").max_blocking_threads(BLOCKING_THREADS_MAX).enable_all().build();
    Ok(shared.insert(runtime.internal(|| "mqtt runtime".into())?).handle().clone())
}
