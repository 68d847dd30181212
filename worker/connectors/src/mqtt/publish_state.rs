//! The state that an MQTT sink's task shares with its connection's thread: a bounded queue of messages, the number that
//! the broker has yet to accept, and the status of the connection.

use super::outbox::PublishPacket;
use crate::error::{Error, ErrorCode, Result};
use crate::sync::{lock, unpoisoned};
use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock};
use std::task::Waker;
use std::time::Duration;
use tokio::sync::Notify;

/// Limit for messages that wait for the broker's acknowledgement.
const UNACKNOWLEDGED_BYTES: usize = 8 << 20;
const UNACKNOWLEDGED_MESSAGES: usize = 65_536;

/// The queued messages of an MQTT sink, and the status of its connection.
#[derive(Default)]
pub struct PublishState {
    pub queue: VecDeque<PublishPacket>,
    pub queued_bytes: usize,
    /// Number and bytes of the messages in the `PublishQueue`, as of its last update.
    pub outbox: (usize, usize),
    /// Counts the messages that the broker has accepted.
    pub taken: u64,
    failed: Option<Error>,
    /// Why there is no connection; None: the client is connected.
    pub link_error: Option<String>,
    /// The task was cancelled: no call blocks any more.
    left: bool,
    stopped: bool,
}

impl PublishState {
    fn left(&self) -> usize {
        self.queue.len() + self.outbox.0
    }
}

/// The queue of outgoing MQTT messages, shared by the sink's task and the connection's thread.
#[derive(Default)]
pub struct SharedPublishState {
    pub state: Mutex<PublishState>,
    pub changed: Condvar,
    pub wake: Notify,
    /// Wakes the task when the sink has failed or has rejected a row.
    pub task: OnceLock<Waker>,
}

impl SharedPublishState {
    /// Queues a message, blocking until there is space. The inner error: the broker has accepted nothing within the timeout.
    pub fn push(&self, message: PublishPacket, timeout: Duration) -> Result<std::result::Result<(), usize>> {
        let has_space = |state: &PublishState| {
            state.queued_bytes + state.outbox.1 < UNACKNOWLEDGED_BYTES && state.left() < UNACKNOWLEDGED_MESSAGES
        };
        let mut state = match self.wait(timeout, has_space)? {
            Ok(state) => state,
            Err(left) => return Ok(Err(left)),
        };
        let was_empty = state.queue.is_empty();
        state.queued_bytes += message.len();
        state.queue.push_back(message);
        drop(state);
        if was_empty {
            self.wake.notify_one();
        }
        Ok(Ok(()))
    }

    /// Blocks until the broker has accepted all messages.
    pub fn flush(&self, timeout: Duration) -> Result<std::result::Result<(), usize>> {
        Ok(self.wait(timeout, |state| state.left() == 0)?.map(drop))
    }

    /// Blocks until the broker has accepted the connection.
    pub fn reach(&self, timeout: Duration) -> Result<()> {
        let reached = self.wait(timeout, |state| state.link_error.is_none())?.map(drop);
        reached.map_err(|_| Error::new(ErrorCode::Unavailable, self.link_error().unwrap_or_default()))
    }

    fn wait(
        &self,
        timeout: Duration,
        until: impl Fn(&PublishState) -> bool,
    ) -> Result<std::result::Result<MutexGuard<'_, PublishState>, usize>> {
        let mut state = lock(&self.state);
        loop {
            if let Some(error) = &state.failed {
                return Err(error.clone());
            }

            if state.left {
                return Err(Error::new(
                    ErrorCode::Unavailable,
                    "the task was cancelled while messages waited for the broker",
                ));
            }

            if until(&state) {
                return Ok(Ok(state));
            }

            let taken = state.taken;
            let still = |state: &mut PublishState| {
                state.taken == taken && state.failed.is_none() && !state.left && !until(state)
            };
            let (after, waited) = unpoisoned(self.changed.wait_timeout_while(state, timeout, still));
            state = after;
            if waited.timed_out() {
                return Ok(Err(state.left()));
            }
        }
    }

    /// Returns the connection's permanent error, if there is one.
    pub fn check(&self) -> Result<()> {
        lock(&self.state).failed.clone().map_or(Ok(()), Err)
    }

    pub fn link_error(&self) -> Option<String> {
        lock(&self.state).link_error.clone()
    }

    /// Cancels all blocked calls.
    pub fn leave(&self) {
        lock(&self.state).left = true;
        self.changed.notify_all();
    }

    pub fn stop(&self) {
        lock(&self.state).stopped = true;
        self.wake.notify_one();
    }

    pub fn is_stopped(&self) -> bool {
        lock(&self.state).stopped
    }

    pub fn fail(&self, error: Error) {
        lock(&self.state).failed.get_or_insert(error);
        self.changed.notify_all();
        self.wake_task();
    }

    pub fn wake_task(&self) {
        self.task.get().into_iter().for_each(Waker::wake_by_ref);
    }
}
