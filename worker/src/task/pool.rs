//! Threads that the source tasks of many small jobs share. Waking a thread costs more than processing a row, and its
//! stack and allocator pages are much of a small job's memory.
//!
//! A task may block or stay busy as on a thread of its own: it then keeps its thread, and the pool's monitor finds
//! others for the remaining tasks. `run_queue.rs` has the rules.

mod run_queue;
#[cfg(test)]
mod tests;

use crate::connector::sync::{lock, unpoisoned};
use crate::metrics::steady_ms;
use run_queue::{RunQueue, TaskId};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard};
use std::task::{Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

/// With up to this many sources that could use the pool, each task keeps its own thread, which has the lowest latency.
const DEDICATED_SOURCES_MAX: usize = 16;

/// A thread ends after this time without a turn. It outlasts the default checkpoint interval.
const THREAD_IDLE_MS: u64 = 15_000;
const SPAWN_RETRY_DELAY: Duration = Duration::from_millis(10);
const MONITOR_SLEEP_MAX_MS: u64 = 3_600_000;

static SOURCE_COUNT: AtomicUsize = AtomicUsize::new(0);

/// Counts a source whose tasks could use the pool, until it is dropped.
pub struct PoolCandidate(());

impl PoolCandidate {
    pub fn register() -> PoolCandidate {
        SOURCE_COUNT.fetch_add(1, Ordering::Relaxed);
        PoolCandidate(())
    }
}

impl Drop for PoolCandidate {
    fn drop(&mut self) {
        SOURCE_COUNT.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Runs a task until it waits for the waker, and returns the timeout of that wait. None if the task has ended.
type RunTurn = Box<dyn FnMut(&Waker) -> Option<Duration> + Send>;

struct PooledTask {
    run_turn: RunTurn,
    waker: Waker,
}

/// Runs tasks on as few threads as they keep busy.
pub struct TaskPool {
    state: Mutex<PoolState>,
    monitor: Condvar,
}

struct PoolState {
    queue: RunQueue<PooledTask>,
    /// The last one is called first: its caches are warm, and the others can expire.
    idle_threads: Vec<Thread>,
    /// Only the monitor starts threads, because a thread inherits the priority of its creator.
    threads_to_spawn: usize,
    /// When the monitor's sleep ends. 0 while it is awake.
    monitor_wakes_at_ms: u64,
}

impl TaskPool {
    /// The pool of this process, if it has enough sources to gain from one. The caller must have normal priority.
    pub fn find_if_worthwhile() -> Option<&'static Arc<TaskPool>> {
        static POOL: LazyLock<Option<Arc<TaskPool>>> = LazyLock::new(|| TaskPool::start().ok());
        if SOURCE_COUNT.load(Ordering::Relaxed) > DEDICATED_SOURCES_MAX { POOL.as_ref() } else { None }
    }

    fn start() -> io::Result<Arc<TaskPool>> {
        let state =
            PoolState { queue: RunQueue::new(), idle_threads: Vec::new(), threads_to_spawn: 0, monitor_wakes_at_ms: 0 };
        let pool = Arc::new(TaskPool { state: Mutex::new(state), monitor: Condvar::new() });

        let monitored = pool.clone();
        thread::Builder::new().name("task-monitor".into()).spawn(move || monitored.run_monitor())?;
        Ok(pool)
    }

    /// Takes over a task, and gives it a first turn.
    pub fn add_task(self: &Arc<Self>, run_turn: RunTurn) {
        let mut state = lock(&self.state);
        let now_ms = read_clock_ms();
        state.queue.add_task(
            |id| PooledTask { run_turn, waker: Arc::new(TaskWaker { pool: self.clone(), id }).into() },
            now_ms,
        );
        self.unlock_and_call_threads(state, now_ms);
    }

    /// Must follow each change of the queue.
    fn unlock_and_call_threads(&self, mut state: MutexGuard<'_, PoolState>, now_ms: u64) {
        let needed_count = state.queue.call_threads(now_ms);
        let remaining_count = state.idle_threads.len().saturating_sub(needed_count);
        let called: Vec<Thread> = state.idle_threads.drain(remaining_count..).collect();
        state.threads_to_spawn += needed_count - called.len();

        let wakes_monitor = state.next_check_ms() < state.monitor_wakes_at_ms;
        if wakes_monitor {
            state.monitor_wakes_at_ms = 0;
        }
        drop(state);

        called.iter().for_each(Thread::unpark);
        if wakes_monitor {
            self.monitor.notify_one();
        }
    }

    fn run_monitor(self: Arc<Self>) {
        let mut has_warned = false;
        loop {
            let mut state = lock(&self.state);
            state.monitor_wakes_at_ms = state.next_check_ms();
            let sleep_ms = state.monitor_wakes_at_ms.saturating_sub(read_clock_ms()).min(MONITOR_SLEEP_MAX_MS);
            if sleep_ms > 0 {
                state = unpoisoned(self.monitor.wait_timeout(state, Duration::from_millis(sleep_ms))).0;
            }
            state.monitor_wakes_at_ms = 0;

            let now_ms = read_clock_ms();
            state.queue.wake_due_tasks(now_ms);
            let spawn_count = std::mem::take(&mut state.threads_to_spawn);
            self.unlock_and_call_threads(state, now_ms);

            let spawned = self.spawn_called_threads(spawn_count, || {
                let pool = self.clone();
                thread::Builder::new().name("task-pool".into()).spawn(move || pool.run_turns()).map(drop)
            });
            if let Err(error) = spawned {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(%error, "cannot start a thread, so tasks wait for each other; retrying");
                }
                thread::sleep(SPAWN_RETRY_DELAY);
            }
        }
    }

    /// The first failure ends all remaining calls, because no idle thread is called while one of them is pending.
    fn spawn_called_threads(&self, count: usize, mut spawn_thread: impl FnMut() -> io::Result<()>) -> io::Result<()> {
        for spawned_count in 0..count {
            if let Err(error) = spawn_thread() {
                let mut state = lock(&self.state);
                (spawned_count..count).for_each(|_| state.queue.end_call());
                return Err(error);
            }
        }
        Ok(())
    }

    fn run_turns(&self) {
        loop {
            let mut state = lock(&self.state);
            let mut now_ms = read_clock_ms();
            state.queue.end_call();

            while let Some((id, mut task)) = state.queue.begin_turn(now_ms) {
                self.unlock_and_call_threads(state, now_ms);
                // An ended task is dropped here, without the lock, because that may wake other tasks.
                let waiting = (task.run_turn)(&task.waker).map(move |timeout| (task, timeout));

                state = lock(&self.state);
                now_ms = read_clock_ms();
                match waiting {
                    Some((task, timeout)) => state.queue.end_turn(id, task, timeout.as_millis() as u64, now_ms),
                    None => state.queue.remove_task(id),
                }
            }

            state.idle_threads.push(thread::current());
            self.unlock_and_call_threads(state, now_ms);
            if !self.wait_for_call(now_ms + THREAD_IDLE_MS) {
                return;
            }
        }
    }

    /// Returns false if this idle thread has not been called by the deadline.
    fn wait_for_call(&self, deadline_ms: u64) -> bool {
        let thread_id = thread::current().id();
        loop {
            thread::park_timeout(Duration::from_millis(deadline_ms.saturating_sub(read_clock_ms())));

            let mut state = lock(&self.state);
            let Some(index) = state.idle_threads.iter().position(|idle| idle.id() == thread_id) else { return true };
            if read_clock_ms() >= deadline_ms {
                state.idle_threads.remove(index);
                return false;
            }
        }
    }
}

impl PoolState {
    fn next_check_ms(&self) -> u64 {
        if self.threads_to_spawn > 0 { 0 } else { self.queue.next_check_ms() }
    }
}

struct TaskWaker {
    pool: Arc<TaskPool>,
    id: TaskId,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        let now_ms = read_clock_ms();
        let mut state = lock(&self.pool.state);
        state.queue.wake_task(self.id, now_ms);
        self.pool.unlock_and_call_threads(state, now_ms);
    }
}

fn read_clock_ms() -> u64 {
    steady_ms() as u64
}
