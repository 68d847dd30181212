//! The queue between the task and the delivery thread.

use super::{DeliveryClient, DeliveryOutcome, DeliveryPayload};
use crate::SubtaskContext;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::metrics::{StallReporter, steady_ms};
use crate::net::retry::{RetryAttempts, RetryPolicy, jitter};
use crate::sync::{lock, unpoisoned};
use ef_columns::debloat::BufferDebloater;
use ef_proto::rpc::SubtaskStallKind;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

/// Maximum queued bytes per subtask, including the payload in flight. Enough for a few payloads, so that the task keeps
/// working while one is in flight; more would only lengthen the wait at a checkpoint.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// The payloads that wait to be sent to a sink's server, and the status of their delivery.
#[derive(Default)]
struct State<P> {
    waiting: VecDeque<P>,
    /// Number of payloads that are queued or in flight, and their bytes and rows.
    open: usize,
    bytes: usize,
    rows: usize,
    debloater: BufferDebloater,
    /// The error that has stopped delivery permanently.
    failed: Option<Error>,
    /// Why the last attempt has failed. None: the server has answered.
    last_error: Option<String>,
    /// The task has ended or was cancelled: no call blocks any more.
    left: bool,
    retries: u64,
}

impl<P> State<P> {
    /// Whether a payload of this size may be queued. However slow the server is, one may wait behind the one in flight.
    fn admits(&self, bytes: usize) -> bool {
        let is_short = || self.open < 2 || self.rows < self.debloater.queue_rows(steady_ms());
        self.bytes == 0 || self.bytes + bytes <= WAITING_BYTES_MAX && is_short()
    }
}

/// The queue and condition variables that a sink's task shares with its delivery thread.
struct Shared<P> {
    state: Mutex<State<P>>,
    /// Wakes the task, which waits for queue capacity or for everything to be delivered.
    delivered: Condvar,
    /// Wakes the delivery thread, which waits for a payload or for the next retry.
    filled: Condvar,
}

impl<P> Shared<P> {
    fn leave(&self) {
        lock(&self.state).left = true;
        self.delivered.notify_all();
        self.filled.notify_all();
    }
}

/// The bounded queue through which a sink's task passes rows to the thread that sends them to the server. Dropping it
/// stops the thread after the payload in flight.
pub(crate) struct DeliveryQueue<P> {
    shared: Arc<Shared<P>>,
}

/// Starts the delivery thread.
pub(crate) fn start<C: DeliveryClient>(
    carrier: C,
    policy: RetryPolicy,
    place: &SubtaskContext,
    what: &str,
) -> Result<DeliveryQueue<C::Parcel>> {
    let debloater = BufferDebloater::new(place.debloat_target_ms);
    let state = State { last_error: Some("no answer".into()), debloater, ..State::default() };
    let shared = Arc::new(Shared { state: Mutex::new(state), delivered: Condvar::new(), filled: Condvar::new() });
    let courier = DeliveryThread {
        shared: shared.clone(),
        carrier,
        policy,
        jitter: jitter(place),
        server: place.stall_reasons.reporter(),
        name: format!("table `{}`, subtask {}", place.table, place.index),
    };

    let thread = std::thread::Builder::new().name(format!("{what}/{}", place.index));
    thread.spawn(move || courier.run()).unavailable(|| format!("cannot start a thread for {what}"))?;
    Ok(DeliveryQueue { shared })
}

fn cancelled() -> Error {
    Error::new(ErrorCode::Unavailable, "the task was cancelled while it waited for the sink's server")
}

impl<P: DeliveryPayload> DeliveryQueue<P> {
    fn wait(&self, until: impl Fn(&State<P>) -> bool) -> Result<MutexGuard<'_, State<P>>> {
        let mut state = lock(&self.shared.state);
        loop {
            if let Some(error) = &state.failed {
                return Err(error.clone());
            }
            if state.left {
                return Err(cancelled());
            }
            if until(&state) {
                return Ok(state);
            }
            state = unpoisoned(self.shared.delivered.wait(state));
        }
    }

    /// Queues a payload, blocking while the queue is full.
    pub fn push(&self, parcel: P) -> Result<()> {
        let bytes = parcel.bytes();
        let mut state = self.wait(|state| state.admits(bytes))?;
        state.open += 1;
        state.rows += parcel.rows() as usize;
        state.bytes += bytes;
        state.waiting.push_back(parcel);
        drop(state);
        self.shared.filled.notify_one();
        Ok(())
    }

    /// Queues payloads restored from a checkpoint, without blocking. Called before any other payload is queued.
    #[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "only PostgreSQL sinks queue without a bound"))]
    pub fn preload(&self, parcels: Vec<P>) {
        let mut state = lock(&self.shared.state);
        state.open += parcels.len();
        state.rows += parcels.iter().map(DeliveryPayload::rows).sum::<u64>() as usize;
        state.bytes += parcels.iter().map(DeliveryPayload::bytes).sum::<usize>();
        state.waiting.extend(parcels);
        drop(state);
        self.shared.filled.notify_one();
    }

    /// Waits until the server has answered, for at most `within`.
    pub fn reach(&self, within: Duration) -> Result<()> {
        self.push(P::default())?;
        let waits = |state: &mut State<P>| state.last_error.is_some() && state.failed.is_none() && !state.left;
        let waited = self.shared.delivered.wait_timeout_while(lock(&self.shared.state), within, waits);
        let state = unpoisoned(waited).0;
        let unreached = state.last_error.iter().map(|why| Error::new(ErrorCode::Unavailable, why));
        state.failed.iter().cloned().chain(unreached).next().map_or(Ok(()), Err)
    }

    /// Waits until everything is delivered.
    pub fn settle(&self) -> Result<()> {
        self.wait(|state| state.open == 0).map(drop)
    }

    /// Whether a payload of this size can be queued without blocking. Err: delivery has stopped permanently.
    pub fn has_capacity(&self, bytes: usize) -> Result<bool> {
        Ok(self.wait(|_| true)?.admits(bytes))
    }

    #[cfg(test)]
    pub fn retries(&self) -> u64 {
        lock(&self.shared.state).retries
    }

    /// Returns a function that wakes and fails any call that is blocked on this queue.
    pub fn interrupt(&self) -> Box<dyn FnOnce() + Send> {
        let shared = self.shared.clone();
        Box::new(move || shared.leave())
    }
}

impl<P> Drop for DeliveryQueue<P> {
    fn drop(&mut self) {
        self.shared.leave();
    }
}

/// The background thread that takes a sink's payloads from the queue and sends them, with retries.
struct DeliveryThread<C: DeliveryClient> {
    shared: Arc<Shared<C::Parcel>>,
    carrier: C,
    policy: RetryPolicy,
    jitter: SmallRng,
    server: StallReporter,
    /// The table and subtask, for log messages.
    name: String,
}

impl<C: DeliveryClient> DeliveryThread<C> {
    fn run(mut self) {
        while let Some(mut parcel) = self.next() {
            // Measure the size first: the client may remove delivered rows from the payload.
            let bytes = parcel.bytes();
            let rows = parcel.rows() as usize;
            if let Err(error) = self.deliver(&mut parcel) {
                lock(&self.shared.state).failed.get_or_insert(error);
                self.shared.delivered.notify_all();
                return;
            }

            self.server.clear();
            let mut state = lock(&self.shared.state);
            state.last_error = None;
            state.open -= 1;
            state.bytes -= bytes;
            state.rows -= rows;
            state.debloater.record(rows, steady_ms());
            drop(state);
            self.shared.delivered.notify_all();
        }
    }

    fn next(&self) -> Option<C::Parcel> {
        let mut state = lock(&self.shared.state);
        loop {
            if state.left {
                return None;
            }
            if let Some(parcel) = state.waiting.pop_front() {
                return Some(parcel);
            }
            state = unpoisoned(self.shared.filled.wait(state));
        }
    }

    fn deliver(&mut self, parcel: &mut C::Parcel) -> Result<()> {
        let mut attempts = RetryAttempts::new(self.policy);
        loop {
            let (why, after_ms) = match self.carrier.carry(parcel) {
                DeliveryOutcome::Delivered => {
                    if attempts.failures > 0 {
                        tracing::info!(
                            "{}: delivery has resumed after {} failed attempts",
                            self.name,
                            attempts.failures
                        );
                    }
                    return Ok(());
                }
                // Halving can take many requests, which a cancelled task must not send.
                DeliveryOutcome::Partial if lock(&self.shared.state).left => return Err(cancelled()),
                DeliveryOutcome::Partial => {
                    self.server.clear();
                    attempts = RetryAttempts::new(self.policy);
                    continue;
                }
                DeliveryOutcome::Failed(error) => return Err(error),
                DeliveryOutcome::Retry { why, after_ms } => (why, after_ms),
            };

            self.server.report_stall(SubtaskStallKind::Server, why.as_str());
            lock(&self.shared.state).last_error = Some(why.clone());
            let wait_ms = attempts.failed(after_ms, self.jitter.random());
            let failures = attempts.failures;
            let Some(wait_ms) = wait_ms else {
                let what = format!("{why}; giving up after {failures} attempts ('sink.max-retries')");
                return Err(Error::new(ErrorCode::Unavailable, what));
            };

            if attempts.should_log() {
                tracing::warn!("{}: {why}; {failures} attempts have failed, the next is in {wait_ms} ms", self.name);
            }
            if !self.pause(wait_ms) {
                return Err(cancelled());
            }
        }
    }

    /// Sleeps before a retry. Returns false if the task was cancelled meanwhile.
    fn pause(&self, wait_ms: u64) -> bool {
        let mut state = lock(&self.shared.state);
        state.retries += 1;
        let waits = |state: &mut State<C::Parcel>| !state.left;
        let waited = self.shared.filled.wait_timeout_while(state, Duration::from_millis(wait_ms), waits);
        !unpoisoned(waited).0.left
    }
}

/// Wakes blocked callers with an error, however the thread ends.
impl<C: DeliveryClient> Drop for DeliveryThread<C> {
    fn drop(&mut self) {
        let gone = || Error::new(ErrorCode::Internal, format!("{}: the delivery thread has ended", self.name));
        lock(&self.shared.state).failed.get_or_insert_with(gone);
        self.shared.delivered.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stdout::tests::place;
    use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

    #[derive(Default)]
    struct Box10(u32);

    impl DeliveryPayload for Box10 {
        fn bytes(&self) -> usize {
            WAITING_BYTES_MAX / 2
        }

        fn rows(&self) -> u64 {
            10
        }
    }

    /// A test client that reports each payload and returns the outcome that the test supplies.
    struct ScriptedClient(SyncSender<u32>, Receiver<DeliveryOutcome>);

    impl DeliveryClient for ScriptedClient {
        type Parcel = Box10;

        fn carry(&mut self, parcel: &mut Box10) -> DeliveryOutcome {
            self.0.send(parcel.0).expect("the test listens");
            self.1.recv().expect("the test resumes")
        }
    }

    fn scripted(retries_max: Option<u32>) -> (DeliveryQueue<Box10>, Receiver<u32>, SyncSender<DeliveryOutcome>) {
        let ((say, said), (tell, scripted)) = (sync_channel(16), sync_channel(16));
        let outbox =
            start(ScriptedClient(say, scripted), RetryPolicy { retries_max }, &place(), "test").expect("a thread");
        (outbox, said, tell)
    }

    fn retry() -> DeliveryOutcome {
        DeliveryOutcome::Retry { why: "away".into(), after_ms: None }
    }

    #[test]
    fn payloads_are_delivered_in_order_with_retries() {
        let (outbox, said, tell) = scripted(None);
        outbox.push(Box10(1)).expect("room");
        outbox.push(Box10(2)).expect("room");
        assert!(!outbox.has_capacity(1).expect("it works"));
        for outcome in [retry(), retry(), DeliveryOutcome::Delivered, DeliveryOutcome::Delivered] {
            tell.send(outcome).expect("it listens");
        }
        outbox.settle().expect("delivered");
        assert_eq!(said.try_iter().collect::<Vec<_>>(), [1, 1, 1, 2]);
        assert_eq!(outbox.retries(), 2);
        assert!(outbox.has_capacity(1).expect("it works"));
    }

    #[test]
    fn each_part_of_a_payload_has_its_own_retries() {
        let (outbox, said, tell) = scripted(Some(1));
        outbox.push(Box10(1)).expect("room");
        for outcome in [retry(), DeliveryOutcome::Partial, retry(), DeliveryOutcome::Delivered] {
            tell.send(outcome).expect("it listens");
        }
        outbox.settle().expect("delivered");
        assert_eq!(said.try_iter().collect::<Vec<_>>(), [1; 4]);
    }

    #[test]
    fn permanent_failure_reaches_blocked_and_later_callers() {
        let (outbox, _said, tell) = scripted(Some(1));
        outbox.push(Box10(1)).expect("room");
        outbox.push(Box10(2)).expect("room");
        tell.send(retry()).expect("it listens");
        tell.send(retry()).expect("it listens");
        let error = outbox.push(Box10(3)).expect_err("the thread has given up");
        assert_eq!(error.message, "away; giving up after 2 attempts ('sink.max-retries')");
        assert_eq!(outbox.settle().expect_err("still"), error);
    }

    #[test]
    fn cancelled_task_stops_waiting_for_capacity() {
        let (outbox, said, _tell) = scripted(None);
        outbox.push(Box10(1)).expect("room");
        outbox.push(Box10(2)).expect("room");
        assert_eq!(said.recv(), Ok(1), "the first is under way and stays there");
        let interrupt = outbox.interrupt();
        let waiting = std::thread::spawn(move || outbox.push(Box10(3)));
        interrupt();
        let error = waiting.join().expect("no panic").expect_err("it waited for ever");
        assert!(error.message.contains("was cancelled"), "{error}");
    }

    #[test]
    fn reach_returns_last_error_until_server_answers() {
        let (outbox, said, tell) = scripted(None);
        let error = outbox.reach(Duration::ZERO).expect_err("it is silent");
        assert_eq!(error.message, "no answer");
        tell.send(retry()).expect("it listens");
        assert_eq!([said.recv(), said.recv()], [Ok(0), Ok(0)], "it is tried again");
        let error = outbox.reach(Duration::ZERO).expect_err("it is away");
        assert_eq!(error.message, "away");
        (0..3).for_each(|_| tell.send(DeliveryOutcome::Delivered).expect("it listens"));
        outbox.reach(Duration::MAX).expect("it has answered");
    }

    #[test]
    fn unreachable_server_is_reported() {
        let ((say, said), (tell, scripted), place) = (sync_channel(16), sync_channel(16), place());
        let outbox =
            start(ScriptedClient(say, scripted), RetryPolicy { retries_max: None }, &place, "test").expect("a thread");
        outbox.push(Box10(1)).expect("room");
        tell.send(retry()).expect("it listens");
        assert_eq!([said.recv(), said.recv()], [Ok(1), Ok(1)], "it is tried again");
        assert_eq!(place.stall_reasons.most_severe().expect("it is away").what, "away");
        tell.send(DeliveryOutcome::Delivered).expect("it listens");
        outbox.settle().expect("delivered");
        assert_eq!(place.stall_reasons.most_severe(), None);
    }

    struct Panics;

    impl DeliveryClient for Panics {
        type Parcel = Box10;

        fn carry(&mut self, _: &mut Box10) -> DeliveryOutcome {
            panic!("a bug");
        }
    }

    #[test]
    fn panicked_thread_leaves_no_caller_blocked() {
        let outbox = start(Panics, RetryPolicy { retries_max: None }, &place(), "test").expect("a thread");
        outbox.push(Box10(1)).expect("room");
        assert!(outbox.settle().expect_err("nobody delivers").message.contains("has ended"));
    }
}
