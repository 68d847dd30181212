//! The sending end of a channel to another worker: a task thread enqueues encoded frames and the connection dequeues them.
//!
//! Credit works as for an in-process gate: a frame is accepted if nothing is in flight, or if all bytes in flight stay
//! within the credit. A frame is in flight until the receiving *task* consumes it, so the local queue, the network and
//! the remote queue are bounded together. Control frames use no credit. Unsent watermarks and idle-status messages are replaced
//! by newer ones, so only barriers accumulate, and the coordinator limits their number.

use super::channel::SendError;
use super::local::frame_bytes;
use crate::codec::{EncodedBatch, IpcBatchEncoder};
use crate::connector::sync::{lock, unpoisoned};
use crate::debloat::BufferDebloater;
use crate::error::Error;
use crate::frame::{CheckpointBarrier, StreamElement, can_replace_watermark};
use crate::metrics::{measure_wait, steady_ms};
use arrow_array::RecordBatch;
use ef_proto::counters::Counter;
use ef_proto::wire::generated::exchange::frame::Body;
use ef_proto::wire::generated::exchange::{self as wire, Data, Nothing};
use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll, Waker};
use tokio::sync::Notify;

/// The size limit of one message between workers, which bounds the receiver's memory for it. Flow control cannot do
/// that, because an empty channel accepts a frame of any size.
pub(super) const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// Larger batches are sent in halves. The limit is far below [`MESSAGE_BYTES_MAX`], because the halves can differ in
/// size.
const BATCH_BYTES_MAX: usize = 64 << 20;

/// The sending end of a channel to another worker, owned by a task. Dropping it notifies the receiver that the task has ended.
pub struct RemoteSender {
    outlet: Arc<RemoteSendQueue>,
    encoder: Arc<Mutex<IpcBatchEncoder>>,
}

/// The send queue of a remote channel, shared by the task and the connection.
pub struct RemoteSendQueue {
    state: Mutex<State>,
    writable: Condvar,
    cancelled: Notify,
    on_break: OnceLock<OnBreak>,
}

/// A callback that reports a broken channel to a task that has already sent its last frame on it.
pub type OnBreak = Box<dyn Fn(Error) + Send + Sync>;

#[derive(Default)]
struct State {
    phase: Phase,
    credit_bytes: u64,
    frames: VecDeque<wire::Frame>,
    /// The total bytes of all frames accepted for sending. The next field counts those that the receiving task has consumed.
    sent: u64,
    taken: u64,
    /// For each batch in flight: `sent` after it, and its rows. The next field is the sum of these rows.
    batches: VecDeque<(u64, usize)>,
    rows: usize,
    debloater: BufferDebloater,
    /// Whether the receiving worker has found the target task's input gate. No frame is sent before that, so that
    /// worker need not buffer any.
    accepted: bool,
    sender_waits: bool,
    /// Wakes the connection when there are frames to send.
    waker: Option<Waker>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Open,
    /// The sending task has finished normally, with an `End` frame.
    Ended,
    /// The sending task ended without an `End` frame.
    Left,
    /// The receiving task has ended.
    Closed,
    Broken(Error),
}

impl RemoteSender {
    /// Creates the sender. The channels of one task may share an `encoder`, because they never use it at the same time.
    pub(super) fn new(outlet: Arc<RemoteSendQueue>, encoder: Arc<Mutex<IpcBatchEncoder>>) -> RemoteSender {
        RemoteSender { outlet, encoder }
    }

    pub fn send_queue(&self) -> Arc<RemoteSendQueue> {
        self.outlet.clone()
    }

    pub fn send(&self, frame: StreamElement) -> Result<(), SendError> {
        let bytes = frame_bytes(&frame);
        match frame {
            StreamElement::Data(batch) => self.send_batch(batch, bytes),
            StreamElement::Watermark(at) => self.outlet.enqueue_body(Body::WatermarkMs(at)),
            StreamElement::Settled(at) => {
                self.outlet.enqueue_frame(wire::Frame { body: Some(Body::WatermarkMs(at)), settled: true }, 0, 0)
            }
            StreamElement::Barrier(CheckpointBarrier { epoch, completed, generation }) => self
                .outlet
                .enqueue_body(Body::Barrier(wire::Barrier { epoch: epoch.0, completed: completed.0, generation })),
            StreamElement::Idle(silent_ms) => self.outlet.enqueue_body(Body::Idle(wire::Idle { silent_ms })),
            StreamElement::End => self.outlet.enqueue_body(Body::End(Nothing {})),
        }
    }

    fn send_batch(&self, batch: RecordBatch, bytes: usize) -> Result<(), SendError> {
        let rows = batch.num_rows();
        if bytes > BATCH_BYTES_MAX && rows > 1 {
            let half = rows / 2;
            self.send_batch(batch.slice(0, half), bytes / rows * half)?;
            return self.send_batch(batch.slice(half, rows - half), bytes / rows * (rows - half));
        }

        let encoded = lock(&self.encoder).encode(&batch);
        let EncodedBatch { metadata, body } = encoded.map_err(SendError::Failed)?;
        let message_bytes = metadata.len() + body.len();

        // Reserve 64 bytes for the message's own fields.
        if message_bytes + 64 > MESSAGE_BYTES_MAX {
            return Err(SendError::Failed(Error::invalid(format!(
                "{rows} rows take {message_bytes} bytes, which is too large to send to another worker; the \
                 limit is {MESSAGE_BYTES_MAX} bytes"
            ))));
        }

        // The in-memory size of a split batch is only an estimate, so count at least its size on the wire against the credit.
        let credit_bytes = bytes.max(body.len()) as u64;
        self.outlet.enqueue_frame(
            frame_from_body(Body::Data(Data { metadata, body, credit_bytes })),
            credit_bytes,
            rows,
        )
    }
}

impl Drop for RemoteSender {
    fn drop(&mut self) {
        self.outlet.cancel();
    }
}

impl RemoteSendQueue {
    pub(super) fn new(credit_bytes: usize) -> Arc<RemoteSendQueue> {
        Arc::new(RemoteSendQueue {
            state: Mutex::new(State { credit_bytes: credit_bytes as u64, ..State::default() }),
            writable: Condvar::new(),
            cancelled: Notify::new(),
            on_break: OnceLock::new(),
        })
    }

    /// Locks the send queue. Mutex poisoning is ignored, because the queue is consistent between any two statements.
    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Turns on buffer debloating. Must be called before the task runs.
    pub fn enable_debloating(&self, target_ms: u64) {
        self.lock().debloater = BufferDebloater::new(target_ms);
    }

    fn enqueue_body(&self, body: Body) -> Result<(), SendError> {
        self.enqueue_frame(frame_from_body(body), 0, 0)
    }

    fn enqueue_frame(&self, frame: wire::Frame, bytes: u64, rows: usize) -> Result<(), SendError> {
        let mut state = self.lock();
        loop {
            match &state.phase {
                Phase::Open => {}
                Phase::Left | Phase::Closed => return Err(SendError::Closed),
                Phase::Broken(error) => return Err(SendError::Failed(error.clone())),
                Phase::Ended => unreachable!("a task must not send to another worker after it has ended the channel"),
            }
            if state.has_credit_for(bytes, rows) {
                break;
            }
            state.sender_waits = true;
            state = unpoisoned(measure_wait(Counter::Blocked, || self.writable.wait(state)));
        }

        state.sent += bytes;
        if bytes > 0 {
            let sent = state.sent;
            state.batches.push_back((sent, rows));
            state.rows += rows;
        }

        if matches!(frame.body, Some(Body::End(_))) {
            state.phase = Phase::Ended;
        }

        state.push_coalescing(frame);
        unlock_and_wake_connection(state);
        Ok(())
    }

    /// Closes the queue because the sending task has ended or is cancelled, so that a blocked `send` returns. Queued
    /// frames are dropped, unless the last one was `End`.
    pub fn cancel(&self) {
        let mut state = self.lock();
        if state.phase == Phase::Open {
            state.phase = Phase::Left;
            state.frames.clear();
            state.frames.push_back(frame_from_body(Body::Left(Nothing {})));
        }
        self.writable.notify_all();
        self.cancelled.notify_one();
        unlock_and_wake_connection(state);
    }

    /// Waits until the sending task has ended without sending an `End` frame.
    pub(super) async fn wait_for_cancellation(&self) {
        while self.lock().phase != Phase::Left {
            self.cancelled.notified().await;
        }
    }

    /// Sets the credit that the receiver has granted.
    pub(super) fn set_credit(&self, credit_bytes: u64) {
        self.lock().credit_bytes = credit_bytes;
        self.writable.notify_all();
    }

    pub(super) fn mark_accepted(&self) {
        let mut state = self.lock();
        state.accepted = true;
        unlock_and_wake_connection(state);
    }

    /// Records the total bytes that the receiving task has consumed.
    pub(super) fn record_consumed_bytes(&self, bytes: u64) {
        let mut state = self.lock();
        let taken = bytes.clamp(state.taken, state.sent);
        state.taken = taken;
        while let Some((_, rows)) = state.batches.pop_front_if(|(sent, _)| *sent <= taken) {
            state.rows -= rows;
            state.debloater.record(rows, steady_ms());
        }
        // Wake a blocked sender only once half its credit is free, as an in-process input gate does.
        if state.sender_waits && state.bytes_in_flight() <= state.credit_bytes / 2 {
            state.sender_waits = false;
            self.writable.notify_all();
        }
    }

    /// Closes the channel because the receiving task was cancelled or has ended.
    pub(super) fn close(&self) {
        self.close_with_phase(Phase::Closed);
    }

    /// Marks the channel as broken. If the sending task has already sent `End`, no later `send` can return the error
    /// although frames may be lost, so the task is notified through [`OnBreak`].
    pub(super) fn fail(&self, error: Error) {
        let before = self.close_with_phase(Phase::Broken(error.clone()));
        if let (Phase::Ended, Some(on_break)) = (before, self.on_break.get()) {
            on_break(error);
        }
    }

    /// Sets the callback for a channel that breaks after the task's `End`. Must be called before the task runs.
    pub fn on_break(&self, callback: OnBreak) {
        let first = self.on_break.set(callback).is_ok();
        debug_assert!(first, "one task sends");
    }

    /// Moves an open channel to `phase` and drops the queued frames. Returns the previous phase.
    fn close_with_phase(&self, phase: Phase) -> Phase {
        let mut state = self.lock();
        state.frames.clear();
        let before = state.phase.clone();
        if state.phase == Phase::Open {
            state.phase = phase;
        }
        self.writable.notify_all();
        unlock_and_wake_connection(state);
        before
    }

    /// Whether the task has no further use for the channel.
    pub(super) fn is_finished(&self) -> bool {
        self.lock().phase != Phase::Open
    }

    /// Returns the next frame to send; None after the last. Frames wait until the receiver has accepted the channel,
    /// except for the notice that the sending task was cancelled: it needs no buffer space, and the receiver may
    /// already be waiting.
    pub(super) fn poll_frame(&self, context: &mut Context<'_>) -> Poll<Option<wire::Frame>> {
        let mut state = self.lock();
        if (state.accepted || state.phase == Phase::Left)
            && let Some(frame) = state.frames.pop_front()
        {
            return Poll::Ready(Some(frame));
        }
        if state.phase != Phase::Open && state.frames.is_empty() {
            return Poll::Ready(None);
        }
        state.waker = Some(context.waker().clone());
        Poll::Pending
    }

    #[cfg(test)]
    pub(super) fn bytes_in_flight(&self) -> u64 {
        self.lock().bytes_in_flight()
    }
}

fn frame_from_body(body: Body) -> wire::Frame {
    wire::Frame { body: Some(body), settled: false }
}

/// Releases the lock, then wakes the connection that sends the queued frames.
fn unlock_and_wake_connection(mut state: MutexGuard<'_, State>) {
    let waker = state.waker.take();
    drop(state);
    if let Some(waker) = waker {
        waker.wake();
    }
}

impl State {
    fn bytes_in_flight(&self) -> u64 {
        self.sent - self.taken
    }

    fn has_credit_for(&self, bytes: u64, rows: usize) -> bool {
        let is_short = || self.rows + rows <= self.debloater.queue_rows(steady_ms());
        bytes == 0 || self.bytes_in_flight() == 0 || self.bytes_in_flight() + bytes <= self.credit_bytes && is_short()
    }

    /// Enqueues a frame. Watermarks and idle-status messages at the end of the queue are coalesced: only the last
    /// watermark and one idle-status message after it are kept.
    fn push_coalescing(&mut self, frame: wire::Frame) {
        let is_idle = |frame: &wire::Frame| matches!(frame.body, Some(Body::Idle(_)));
        if is_idle(&frame) && self.frames.back().is_some_and(is_idle) {
            return;
        }
        if let Some(Body::WatermarkMs(newer)) = frame.body {
            let is_replaced = |last: &wire::Frame| match last.body {
                Some(Body::WatermarkMs(queued)) => can_replace_watermark(queued, newer),
                _ => is_idle(last),
            };
            while self.frames.back().is_some_and(is_replaced) {
                self.frames.pop_back();
            }
        }
        self.frames.push_back(frame);
    }
}

#[cfg(test)]
mod tests;
