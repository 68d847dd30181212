//! What the threads of one slot share: how far the log is durable, its newest chunks in memory, and how it goes.
//!
//! With a log, memory is a short cut: chunks that the task has not taken in time are dropped from it and read from the
//! disk. Without one (acknowledged by checkpoints) they are nowhere else; then the connection is not read while the ring
//! is full.

use crate::error::Error;
use crate::sync::lock;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// Memory for the newest chunks: those of a few syncs, for a task that keeps up.
pub const RING_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub struct Held {
    pub first: u64,
    pub end: u64,
    pub bytes: Arc<Vec<u8>>,
}

#[derive(Debug, Default)]
struct State {
    durable: u64,
    ring: VecDeque<Held>,
    ring_bytes: usize,
    failed: Option<Error>,
}

#[derive(Debug, Default)]
pub struct Shared {
    state: Mutex<State>,
    /// The log's floor has risen, or the slot is stopped.
    room: Condvar,
    /// Wakes the connection's thread.
    pub wake: Notify,
    /// The task has read all records below this number.
    read: AtomicU64,
    /// Records below this number can be deleted.
    floor: AtomicU64,
    /// Records below this number are in a completed checkpoint.
    covered: AtomicU64,
    /// A checkpoint of this deployment has completed.
    completed: AtomicBool,
    /// The session has no filters of earlier versions of the job any more.
    unsubscribed: AtomicBool,
    /// The log is full, and needs a checkpoint.
    short: AtomicBool,
    /// The connection does not read any more.
    paused: AtomicBool,
    /// All messages that were received before the pause are durable.
    settled: AtomicBool,
    stopped: AtomicBool,
    /// The broker is to delete the session when the connection ends.
    forgotten: AtomicBool,
    pub counters: Counters,
}

/// Counters of the slot. Each event is logged as well.
#[derive(Debug, Default)]
pub struct Counters {
    pub connections: AtomicU64,
    /// Failed and lost connections.
    pub troubles: AtomicU64,
    pub messages: AtomicU64,
    pub syncs: AtomicU64,
    pub log_failures: AtomicU64,
    pub log_full: AtomicU64,
    /// QoS 0 messages lost because the log could not be written.
    pub lost: AtomicU64,
    pub oversize: AtomicU64,
}

impl Counters {
    pub fn add(counter: &AtomicU64, n: u64) {
        counter.fetch_add(n, Ordering::Relaxed);
    }
}

pub enum Taken {
    Chunk(Arc<Vec<u8>>),
    /// The chunk is on disk, and no longer in memory.
    OnDisk,
    Nothing,
}

impl Shared {
    pub fn new(durable: u64) -> Arc<Shared> {
        let shared = Shared::default();
        lock(&shared.state).durable = durable;
        Arc::new(shared)
    }

    /// Records below `end` are durable. `drops`: chunks that do not fit into memory are dropped, because they are on
    /// disk.
    pub fn publish(&self, chunk: Held, drops: bool) {
        let mut state = lock(&self.state);
        state.durable = chunk.end;
        state.ring_bytes += chunk.bytes.capacity();
        state.ring.push_back(chunk);
        while drops && state.ring_bytes > RING_BYTES {
            let Some(gone) = state.ring.pop_front() else { break };
            state.ring_bytes -= gone.bytes.capacity();
        }
    }

    pub fn ring_is_full(&self) -> bool {
        lock(&self.state).ring_bytes >= RING_BYTES
    }

    /// The chunk with this record.
    pub fn take(&self, next: u64) -> Result<Taken, Error> {
        self.read.store(next, Ordering::Release);
        let mut state = lock(&self.state);
        if next >= state.durable {
            return match &state.failed {
                Some(error) => Err(error.clone()),
                None => Ok(Taken::Nothing),
            };
        }
        while let Some(front) = state.ring.front() {
            if front.first > next {
                break;
            }
            let Some(taken) = state.ring.pop_front() else { break };
            state.ring_bytes -= taken.bytes.capacity();
            if taken.end > next {
                drop(state);
                self.wake.notify_one();
                return Ok(Taken::Chunk(taken.bytes));
            }
        }
        Ok(Taken::OnDisk)
    }

    /// Fails the task after it has read all durable records.
    pub fn fail(&self, error: Error) {
        lock(&self.state).failed.get_or_insert(error);
    }

    pub fn read(&self) -> u64 {
        self.read.load(Ordering::Acquire)
    }

    pub fn floor(&self) -> u64 {
        self.floor.load(Ordering::Acquire)
    }

    pub fn raise_floor(&self, floor: u64) {
        self.floor.fetch_max(floor, Ordering::AcqRel);
        let _state = lock(&self.state);
        self.room.notify_all();
    }

    pub fn covered(&self) -> u64 {
        self.covered.load(Ordering::Acquire)
    }

    /// A checkpoint has completed.
    pub fn cover(&self, end: u64) {
        self.covered.fetch_max(end, Ordering::AcqRel);
        self.completed.store(true, Ordering::Release);
        self.wake.notify_one();
    }

    pub fn has_completed(&self) -> bool {
        self.completed.load(Ordering::Acquire)
    }

    pub fn unsubscribed(&self) {
        self.unsubscribed.store(true, Ordering::Release);
    }

    pub fn is_unsubscribed(&self) -> bool {
        self.unsubscribed.load(Ordering::Acquire)
    }

    /// The first record that is not durable.
    pub fn end(&self) -> u64 {
        lock(&self.state).durable
    }

    pub fn pause(&self) {
        self.paused.store(true, Ordering::Release);
        self.wake.notify_one();
    }

    pub fn is_paused(&self) -> bool {
        self.paused.load(Ordering::Acquire)
    }

    pub fn settled(&self) {
        self.settled.store(true, Ordering::Release);
    }

    pub fn is_settled(&self) -> bool {
        self.settled.load(Ordering::Acquire)
    }

    /// Sets whether the log waits for space.
    pub fn set_short(&self, short: bool) {
        self.short.store(short, Ordering::Release);
    }

    pub fn is_short(&self) -> bool {
        self.short.load(Ordering::Acquire)
    }

    /// Blocks until the floor is above `floor`, the slot is stopped, or a short time has passed.
    pub fn wait_for_room(&self, floor: u64) {
        let state = lock(&self.state);
        if self.floor() <= floor && !self.is_stopped() {
            let _ = self.room.wait_timeout(state, Duration::from_millis(200));
        }
    }

    /// `forget`: the session will never be resumed.
    pub fn stop(&self, forget: bool) {
        self.forgotten.store(forget, Ordering::Release);
        self.stopped.store(true, Ordering::Release);
        self.wake.notify_one();
        let _state = lock(&self.state);
        self.room.notify_all();
    }

    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    pub fn is_forgotten(&self) -> bool {
        self.forgotten.load(Ordering::Acquire)
    }
}
