//! The state that a bridge sink's task shares with its sending thread. The task reports which log records may be sent,
//! and the thread reports which may be deleted.

use super::identity::StreamIdentity;
use crate::error::{Error, ErrorCode, Result};
use crate::journal::LogDamage;
use crate::sync::{lock, unpoisoned};
use ef_proto::wire::generated::bridge::Span;
use std::ops::Range;
use std::sync::{Condvar, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// Interval at which a sink that waits for free space checks again.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The progress of sending a site's log to the parent site, shared by the sink's task and the sending thread.
pub struct SharedProgress {
    state: Mutex<ProgressState>,
    /// Wakes a sink that waits for disk space when log records may be deleted.
    space_released: Condvar,
    /// Notifies the sender of newly committed records.
    pub changed: Notify,
    /// Ends the sending thread.
    pub stopped: Notify,
}

/// Which records of a site's log may be sent to the parent site, and which may be deleted.
struct ProgressState {
    /// The records before this number may be sent.
    committed: u64,
    /// The records before this number may be deleted.
    released: u64,
    /// The number of the log's oldest record.
    first: u64,
    /// Ranges of deleted records that were not rows, see [`DroppedRecords`](super::dropped::DroppedRecords).
    rowless_spans: Vec<Span>,
    /// The number of damaged records that the sender has found, and the end of the last ones.
    damaged_records: u64,
    damage_end: u64,
    /// The record that marks the end of the input.
    input_end: Option<u64>,
    /// The log's identity as it is stored on disk.
    identity: StreamIdentity,
    /// The task was cancelled: no call waits for space any more.
    is_cancelled: bool,
    failure: Option<Error>,
}

impl ProgressState {
    /// Fails if the sink must stop waiting: the sender has failed, or the task was cancelled.
    fn check_running(&self) -> Result<()> {
        match &self.failure {
            Some(error) => Err(error.clone()),
            None if self.is_cancelled => Err(Error::new(ErrorCode::Unavailable, "the task was cancelled")),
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
        rowless_spans: Vec<Span>,
        identity: StreamIdentity,
    ) -> SharedProgress {
        let state = Mutex::new(ProgressState {
            committed,
            released,
            first,
            rowless_spans,
            damaged_records: 0,
            damage_end: 0,
            input_end: None,
            identity,
            is_cancelled: false,
            failure: None,
        });
        SharedProgress { state, space_released: Condvar::new(), changed: Notify::new(), stopped: Notify::new() }
    }

    /// Fails if the sending thread has met a permanent error.
    pub fn check_for_failure(&self) -> Result<()> {
        match &lock(&self.state).failure {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    /// Waits for disk space: until the parent site acknowledges records after `released`, or for a short time, because
    /// other files may have been deleted.
    pub fn wait_for_release(&self, released: u64) -> Result<()> {
        let woken = self.space_released.wait_timeout_while(lock(&self.state), SPACE_CHECK_INTERVAL, |state| {
            state.released <= released && !state.is_cancelled && state.failure.is_none()
        });
        let (state, _) = unpoisoned(woken);
        state.check_running()
    }

    pub fn identity(&self) -> StreamIdentity {
        lock(&self.state).identity.clone()
    }

    pub fn set_identity(&self, identity: StreamIdentity) {
        lock(&self.state).identity = identity;
    }

    /// The ranges of deleted records that held no rows.
    pub fn rowless_spans(&self) -> Vec<Span> {
        lock(&self.state).rowless_spans.clone()
    }

    /// Allows all records before `end` to be sent.
    pub fn commit_records_before(&self, end: u64) {
        lock(&self.state).committed = end;
        self.changed.notify_one();
    }

    pub fn committed_end(&self) -> u64 {
        lock(&self.state).committed
    }

    /// The position before which all records can be deleted.
    pub fn released_end(&self) -> u64 {
        lock(&self.state).released
    }

    /// Allows all records before `end` to be deleted, and wakes a sink that waits for disk space.
    pub fn release_records_before(&self, end: u64) {
        let mut state = lock(&self.state);
        state.released = state.released.max(end);
        drop(state);

        self.space_released.notify_all();
    }

    /// The records from the log's oldest to the last that a completed checkpoint covers.
    pub fn sendable_records(&self) -> Range<u64> {
        let state = lock(&self.state);
        state.first..state.committed
    }

    /// Sets the oldest record of the log.
    pub fn set_first_record(&self, first: u64) {
        lock(&self.state).first = first;
    }

    /// Announces that the records before `first` are about to be deleted, even if they were not sent.
    pub fn announce_dropped_records(&self, first: u64, rowless_spans: Vec<Span>) {
        let mut state = lock(&self.state);
        state.first = first;
        state.rowless_spans = rowless_spans;
        drop(state);
        self.changed.notify_one();
    }

    /// Counts damaged records. Returns false if they are known: the parent may request them again.
    pub fn record_damage(&self, damage: &LogDamage) -> bool {
        let mut state = lock(&self.state);
        let new_records = damage.to.saturating_sub(damage.from.max(state.damage_end));
        state.damaged_records += new_records;
        state.damage_end = state.damage_end.max(damage.to);
        new_records > 0
    }

    pub fn count_damaged_records(&self) -> u64 {
        lock(&self.state).damaged_records
    }

    pub fn input_end(&self) -> Option<u64> {
        lock(&self.state).input_end
    }

    pub fn set_input_end(&self, record: u64) {
        lock(&self.state).input_end = Some(record);
    }

    pub fn cancel_waits(&self) {
        lock(&self.state).is_cancelled = true;
        self.space_released.notify_all();
    }

    pub fn stop_sender(&self) {
        self.stopped.notify_one();
    }

    pub fn record_failure(&self, error: Error) {
        lock(&self.state).failure.get_or_insert(error);
        self.space_released.notify_all();
    }
}
