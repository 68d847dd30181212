//! The state that a bridge sink's task shares with its sending thread. The task reports which log records may be sent,
//! and the thread reports which may be deleted.

use super::identity::StreamIdentity;
use crate::error::{Error, ErrorCode, Result};
use crate::sync::{lock, unpoisoned};
use ef_proto::wire::generated::bridge::Span;
use std::sync::{Condvar, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// Interval at which a sink that waits for free space checks again.
const LOOK: Duration = Duration::from_secs(1);

/// The progress of sending a site's log to the parent site, shared by the sink's task and the sending thread.
pub struct SharedProgress {
    pub(super) state: Mutex<State>,
    /// Wakes a sink that waits for disk space when log records may be deleted.
    pub(super) released: Condvar,
    /// Notifies the sender of newly committed records.
    pub(super) changed: Notify,
    pub(super) stopped: Notify,
}

/// Which records of a site's log may be sent to the parent site, and which may be deleted.
pub(super) struct State {
    pub(super) committed: u64,
    pub(super) released: u64,
    pub(super) first: u64,
    /// Ranges of deleted records that were not rows, see [`DroppedRecords`](super::dropped::DroppedRecords).
    pub(super) silent: Vec<Span>,
    /// The log's identity as it is stored on disk.
    pub(super) identity: StreamIdentity,
    /// The task was cancelled: no call waits for space any more.
    pub(super) left: bool,
    pub(super) failed: Option<Error>,
}

impl State {
    /// Fails if the sink must stop waiting: the sender has failed, or the task was cancelled.
    pub(super) fn check_running(&self) -> Result<()> {
        match &self.failed {
            Some(error) => Err(error.clone()),
            None if self.left => Err(Error::new(ErrorCode::Unavailable, "the task was cancelled")),
            None => Ok(()),
        }
    }
}

impl SharedProgress {
    /// `released`: the position up to which the parent site had acknowledged the log when the job stopped.
    pub fn new(
        committed: u64,
        released: u64,
        first: u64,
        silent: Vec<Span>,
        identity: StreamIdentity,
    ) -> SharedProgress {
        let state = Mutex::new(State { committed, released, first, silent, identity, left: false, failed: None });
        SharedProgress { state, released: Condvar::new(), changed: Notify::new(), stopped: Notify::new() }
    }

    pub fn check(&self) -> Result<()> {
        lock(&self.state).failed.clone().map_or(Ok(()), Err)
    }

    /// Waits for disk space: until the parent site acknowledges records after `released`, or for a short time, because
    /// other files may have been deleted.
    pub fn wait(&self, released: u64) -> Result<()> {
        let waits = |state: &mut State| state.released <= released && !state.left && state.failed.is_none();
        let waited = self.released.wait_timeout_while(lock(&self.state), LOOK, waits);
        unpoisoned(waited).0.check_running()
    }

    pub fn identity(&self) -> StreamIdentity {
        lock(&self.state).identity.clone()
    }

    /// Allows all records before `end` to be sent.
    pub fn commit(&self, end: u64) {
        lock(&self.state).committed = end;
        self.changed.notify_one();
    }

    pub fn committed(&self) -> u64 {
        lock(&self.state).committed
    }

    /// The position before which all records can be deleted.
    pub fn released(&self) -> u64 {
        lock(&self.state).released
    }

    /// The number of the log's oldest record, and the end of the checkpointed records, which may be sent.
    pub(super) fn holds(&self) -> (u64, u64) {
        let state = lock(&self.state);
        (state.first, state.committed)
    }

    /// Sets the oldest record of the log.
    pub fn begins_at(&self, first: u64) {
        lock(&self.state).first = first;
    }

    /// Announces that the records before `first` are about to be deleted, even if they were not sent.
    pub fn drops(&self, first: u64, silent: Vec<Span>) {
        let mut state = lock(&self.state);
        (state.first, state.silent) = (first, silent);
        drop(state);
        self.changed.notify_one();
    }

    pub fn leave(&self) {
        lock(&self.state).left = true;
        self.released.notify_all();
    }

    pub fn stop(&self) {
        self.stopped.notify_one();
    }

    pub(super) fn fail(&self, error: Error) {
        lock(&self.state).failed.get_or_insert(error);
        self.released.notify_all();
    }
}
