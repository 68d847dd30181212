//! State shared by the threads of one broker session: how far the log is durable, its newest chunks in memory, and status flags.
//!
//! With a log, memory is only a cache: chunks that the task has not taken in time are evicted and later read from disk.
//! Without a log (acknowledgement on checkpoints) they exist nowhere else, so the connection is not read while the ring
//! buffer is full.

use super::delivery_pace::DeliveryPace;
use super::retained::RetainedRequest;
use crate::error::Error;
use crate::metrics::steady_ms;
use crate::sync::lock;
use ef_proto::connector::MqttConnectionOptions;
use ef_proto::error::{ErrorCode, ErrorKind};
use ef_proto::features::CLUSTER;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::task::Waker;
use std::thread::Thread;
use std::time::Duration;
use tokio::sync::Notify;

/// Memory limit for received messages if the source has no on-disk log.
const RING_BYTES: usize = 1 << 20;

/// Memory for caching the newest messages of the on-disk log: two full chunks. A task that is further behind reads from
/// the page cache.
const COPIES_BYTES: usize = 320 << 10;
const REQUESTS_MAX: usize = 1_000;

/// A chunk of received MQTT messages, records `first..end` of the log, held in memory for the source's task.
#[derive(Clone, Debug)]
pub struct BufferedChunk {
    pub first: u64,
    pub end: u64,
    pub bytes: Arc<Vec<u8>>,
}

/// How far an MQTT source's log is durable, and the log's newest chunks in memory.
#[derive(Debug, Default)]
struct State {
    /// The task may read the records below this number. It is above `synced` while messages wait for a shared write.
    readable: u64,
    synced: u64,
    ring: VecDeque<BufferedChunk>,
    ring_bytes: usize,
    failed: Option<Error>,
}

/// The state of one MQTT session that the source's task, the connection thread and the log writer thread share.
#[derive(Debug, Default)]
pub struct SharedSlotState {
    state: Mutex<State>,
    /// Signalled when more of the log's records may be deleted, or the session is stopped.
    space_freed: Condvar,
    /// Signalled when more records are durable.
    synced: Condvar,
    /// A checkpoint waits until the records below this number are durable.
    wanted_sync: AtomicU64,
    /// The log has so much free space that messages can be read before they are written.
    pub has_headroom: AtomicFlag,
    /// The broker is connected, and has accepted the topic filters.
    pub subscribed: AtomicFlag,
    /// Wakes the connection's thread.
    pub wake: Notify,
    /// The connection's thread, which is parked while messages accumulate.
    pub connection: OnceLock<Thread>,
    /// Wakes the task when it has messages to read, or the connection or the log needs its attention.
    pub task: OnceLock<Waker>,
    /// The task has read all records below this number.
    read: AtomicU64,
    /// Records below this number can be deleted.
    floor: AtomicU64,
    /// Records below this number are in a completed checkpoint.
    covered: AtomicU64,
    /// A checkpoint has completed in the job's current run.
    pub completed: AtomicFlag,
    /// The broker session no longer has topic filters from earlier versions of the job's SQL.
    pub unsubscribed: AtomicFlag,
    /// The on-disk message log is full, and only a checkpoint allows old messages to be deleted.
    pub short: AtomicFlag,
    /// The connection has stopped reading.
    pub paused: AtomicFlag,
    /// The connection has stopped reading, and all messages that it had received are durable.
    pub settled: AtomicFlag,
    pub stopped: AtomicFlag,
    /// The broker is to delete the session when the connection ends.
    pub forgotten: AtomicFlag,
    /// Number of failed and lost connections.
    pub link_errors: AtomicU64,
    /// Messages that were received, could not be written to the log, and are not sent again.
    pub dropped: AtomicU64,
    /// Messages that the broker has sent again, and that were recognised by their packet ids.
    pub repeats: AtomicU64,
    pub status: Mutex<SessionStatus>,
    /// The connection waits for a checkpoint. The task resets it when it has requested one.
    pub needs_checkpoint: AtomicFlag,
    /// The topics and payloads that the format sends to the table's publishers.
    pub requests: Mutex<Vec<(String, Vec<u8>)>>,
    /// Set if several jobs share the session.
    pub fan_out: OnceLock<Arc<SessionFanOut>>,
}

/// What the connection has learned about its session at the broker.
#[derive(Debug, Default)]
pub struct SessionStatus {
    /// The topic filters that the session is known to have.
    pub filters: Vec<String>,
    /// The session's expiry in seconds, if the broker has shortened it.
    pub shortened_expiry_s: Option<u32>,
}

/// Connects a session with the jobs that share it. Each of them has a [`SharedSlotState`] of its own.
#[derive(Debug)]
pub struct SessionFanOut {
    pub delivery: Mutex<ChunkDelivery>,
    /// The thread that delivers held chunks, and finds space for a full log.
    pub upkeep: OnceLock<Thread>,
    /// The session was created, and not reopened.
    pub is_new: bool,
    pub retained: Mutex<Option<RetainedRequest>>,
    /// The session's connection options with each of the members' credentials; never empty.
    pub logins: Mutex<Vec<MqttConnectionOptions>>,
    /// The size of the chunk that the writer has, or last had.
    pub write_bytes: AtomicU64,
    /// Bytes of the log that only lagging jobs need. They do not count against its limit, or one job could stall all.
    pub lag_bytes: AtomicU64,
}

impl SessionFanOut {
    pub fn wake_upkeep(&self) {
        self.upkeep.get().into_iter().for_each(Thread::unpark);
    }

    fn publish(&self, chunk: BufferedChunk) {
        let mut delivery = lock(&self.delivery);
        delivery.pace.record_chunk(chunk.bytes.capacity());
        delivery.held.push(chunk);
        if delivery.deliver_if_due().is_some() && delivery.held.len() == 1 {
            self.wake_upkeep();
        }
    }
}

/// Passes the durable chunks of a shared session to its running jobs.
#[derive(Debug)]
pub struct ChunkDelivery {
    pub followers: Vec<Arc<SharedSlotState>>,
    /// The chunks of the next round, whose size `pace` limits.
    held: Vec<BufferedChunk>,
    pace: DeliveryPace,
}

impl ChunkDelivery {
    pub fn new(linger_ms: Option<u64>) -> ChunkDelivery {
        ChunkDelivery { followers: Vec::new(), held: Vec::new(), pace: DeliveryPace::new(linger_ms) }
    }

    /// Returns the milliseconds after which to call it again.
    pub fn deliver_if_due(&mut self) -> Option<u64> {
        let wait_ms = self.pace.find_wait_ms(steady_ms() as u64)?;
        if wait_ms == 0 {
            self.deliver_chunks();
        }
        (wait_ms > 0).then_some(wait_ms)
    }

    pub fn deliver_chunks(&mut self) {
        if self.held.is_empty() {
            return;
        }

        self.pace.record_round(self.followers.len(), steady_ms() as u64);
        for follower in &self.followers {
            self.held.iter().for_each(|chunk| follower.buffer_chunk(chunk.clone(), true));
            follower.wake_task();
        }
        self.held.clear();
    }
}

/// A boolean that one thread sets and others read.
#[derive(Debug, Default)]
pub struct AtomicFlag(AtomicBool);

impl AtomicFlag {
    pub fn set(&self, value: bool) {
        self.0.store(value, Ordering::Release);
    }

    pub fn get(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// Where an MQTT source finds the chunk of messages that it reads next: in memory, on disk, or nowhere yet.
pub enum NextChunk {
    Chunk(Arc<Vec<u8>>),
    /// The chunk is on disk, and no longer in memory.
    OnDisk,
    Nothing,
}

impl SharedSlotState {
    pub fn new(durable: u64) -> Arc<SharedSlotState> {
        let shared = SharedSlotState::default();
        lock(&shared.state).readable = durable;
        lock(&shared.state).synced = durable;
        Arc::new(shared)
    }

    /// Makes a chunk of messages available to the task. Only chunks that are on disk may be evicted from memory.
    pub fn publish(&self, chunk: BufferedChunk, is_on_disk: bool) {
        let copy = CLUSTER.then(|| chunk.clone());
        self.buffer_chunk(chunk, is_on_disk);
        self.wake_task();

        if CLUSTER && let Some((fan_out, chunk)) = self.fan_out.get().zip(copy) {
            fan_out.publish(chunk);
        }
    }

    fn buffer_chunk(&self, chunk: BufferedChunk, is_on_disk: bool) {
        let mut state = lock(&self.state);
        if is_on_disk && std::mem::replace(&mut state.synced, chunk.end) < self.wanted_sync() {
            self.synced.notify_all();
        }

        if chunk.end > state.readable {
            state.readable = chunk.end;
            state.ring_bytes += chunk.bytes.capacity();
            state.ring.push_back(chunk);
        }

        while state.ring_bytes > COPIES_BYTES && state.ring.front().is_some_and(|oldest| oldest.end <= state.synced) {
            let Some(gone) = state.ring.pop_front() else { break };
            state.ring_bytes -= gone.bytes.capacity();
        }
    }

    pub fn wake_task(&self) {
        self.task.get().into_iter().for_each(Waker::wake_by_ref);
    }

    pub fn wanted_sync(&self) -> u64 {
        self.wanted_sync.load(Ordering::Acquire)
    }

    /// Publishes a message with QoS 0. The format repeats a request that is lost, also to a full queue.
    pub fn queue_request(&self, request: (String, Vec<u8>)) {
        let mut requests = lock(&self.requests);
        if requests.len() < REQUESTS_MAX && requests.iter().all(|(topic, _)| *topic != request.0) {
            requests.push(request);
        }
        self.wake.notify_one();
    }

    /// Blocks until the log has the records before `end`.
    pub fn await_sync(&self, end: u64) -> Result<(), Error> {
        let mut state = lock(&self.state);
        while state.synced < end.min(state.readable) {
            if let Some(error) = &state.failed {
                return Err(error.clone());
            }
            // Waiting could not end, because only a checkpoint frees space.
            if self.short.get() {
                let message = "the ingest log has no space for messages that were read; the broker sends them again";
                return Err(Error::new(ErrorCode::Unavailable, message).or_kind(ErrorKind::DiskFull));
            }

            self.wanted_sync.store(end, Ordering::Release);
            self.wake.notify_one();
            state =
                self.synced.wait_timeout(state, Duration::from_millis(200)).unwrap_or_else(PoisonError::into_inner).0;
        }
        Ok(())
    }

    /// Unparks the connection's thread, because the log writer has finished a write.
    pub fn reported(&self) {
        if let Some(connection) = self.connection.get() {
            connection.unpark();
        }
    }

    pub fn ring_is_full(&self) -> bool {
        lock(&self.state).ring_bytes >= RING_BYTES
    }

    /// Takes the chunk that contains record `next`.
    pub fn take(&self, next: u64) -> Result<NextChunk, Error> {
        self.record_read(next);
        let mut state = lock(&self.state);
        if next >= state.readable {
            return match &state.failed {
                Some(error) => Err(error.clone()),
                None => Ok(NextChunk::Nothing),
            };
        }

        // The connection waits for the task only when the in-memory chunk buffer is full.
        let was_full = state.ring_bytes >= RING_BYTES;
        while let Some(front) = state.ring.front() {
            if front.first > next {
                break;
            }
            let Some(taken) = state.ring.pop_front() else { break };
            state.ring_bytes -= taken.bytes.capacity();
            if taken.end > next {
                drop(state);
                if was_full {
                    self.wake.notify_one();
                }
                return Ok(NextChunk::Chunk(taken.bytes));
            }
        }
        Ok(NextChunk::OnDisk)
    }

    /// Fails the task after it has read all durable records.
    pub fn fail(&self, error: Error) {
        lock(&self.state).failed.get_or_insert(error);
        self.wake_task();
    }

    pub fn failure(&self) -> Option<Error> {
        lock(&self.state).failed.clone()
    }

    pub fn record_read(&self, next: u64) {
        self.read.store(next, Ordering::Release);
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
        self.space_freed.notify_all();
    }

    pub fn covered(&self) -> u64 {
        self.covered.load(Ordering::Acquire)
    }

    /// Records that a completed checkpoint covers the records before `end`.
    pub fn cover(&self, end: u64) {
        self.covered.fetch_max(end, Ordering::AcqRel);
        self.completed.set(true);
        self.wake.notify_one();
    }

    /// The first record that the task cannot read yet.
    pub fn end(&self) -> u64 {
        lock(&self.state).readable
    }

    /// The end of the records on disk. Later ones may already be read from memory.
    pub fn synced_end(&self) -> u64 {
        lock(&self.state).synced
    }

    pub fn pause(&self) {
        self.paused.set(true);
        self.wake.notify_one();
    }

    /// Blocks until records at or above `floor` may be deleted, the session is stopped, or a short time has passed.
    pub fn wait_for_space(&self, floor: u64) {
        let state = lock(&self.state);
        if self.floor() <= floor && !self.stopped.get() {
            let _ = self.space_freed.wait_timeout(state, Duration::from_millis(200));
        }
    }

    /// Stops the session's threads. `forget`: the broker session will never be resumed.
    pub fn stop(&self, forget: bool) {
        self.forgotten.set(forget);
        self.stopped.set(true);
        self.wake.notify_one();
        let _state = lock(&self.state);
        self.space_freed.notify_all();
    }
}
