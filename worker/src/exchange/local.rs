//! A task's input gate, with one bounded queue per sender, and the in-process senders.
//!
//! Queues are bounded by credit in bytes, and in rows by buffer debloating. A sender blocks while its own queue is full, so a
//! slow or blocked (aligning) channel stalls only its own sender. An empty queue accepts a frame of any size. Control
//! messages bypass the credit, so that a full gate can still be cancelled. The cancel message closes the gate, so that
//! no sender waits for a cancelled task. Frames from other workers arrive through `inlet`.
//!
//! A task with many channels would be woken for each frame. So after it has emptied its gate, it *pauses* briefly: rows
//! and watermarks accumulate, and only frames that must not wait wake it.

use super::ready_channels::ReadyChannels;
use crate::connector::sync::{lock, unpoisoned};
use crate::debloat::BufferDebloater;
use crate::error::Error;
use crate::frame::StreamElement;
use crate::metrics::{measure_wait, steady_ms};
use ef_proto::counters::Counter;
use ef_proto::features::CLUSTER;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::task::{Wake, Waker};
use std::time::Duration;

/// The error for sending to a task that has already ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GateClosed;

/// The next input that a task reads from its input gate: a frame from another task, a control message, an error or a timeout.
#[derive(Debug)]
pub enum GateInput<C> {
    Frame(usize, StreamElement),
    Control(C),
    /// A channel from another worker broke before its end. Returned once.
    Failed(Error),
    /// Nothing arrived before the timeout, or before the gate's waker was used.
    Timeout,
}

/// The frames that one channel has delivered to an input gate and that the task has not read yet.
pub(super) struct ChannelQueue {
    pub frames: VecDeque<(StreamElement, usize)>,
    pub bytes: usize,
    /// The queued rows of a sender in this process. A remote sender limits its rows itself.
    rows: usize,
    debloater: BufferDebloater,
    sender_waits: bool,
    /// Whether no watermark has followed the last idle status.
    is_idle: bool,
    /// The credit and status to report to the channel's sender. None if the sender is in this process.
    pub line: Option<RemoteSenderState>,
}

/// A callback that interrupts the task's thread when it is blocked somewhere other than the gate.
type Interrupt = Box<dyn FnOnce() + Send>;

/// Credit and status to report back to a sender on another worker.
#[derive(Default)]
pub(super) struct RemoteSenderState {
    /// The total bytes that the task has consumed from this channel. The next field is how many of them were reported
    /// to the sender.
    pub taken: u64,
    pub reported: u64,
    /// Whether the channel's last frame has arrived, so that its sender needs no more flow-control messages.
    pub done: bool,
    /// Why the channel broke.
    pub broken: Option<String>,
    /// Wakes the connection that returns credit to a remote sender.
    pub waker: Option<Waker>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReceiverState {
    Running,
    /// Any frame wakes the task.
    Waiting,
    /// Only urgent frames wake the task.
    Pausing,
}

/// An input gate's queues and control messages, protected by the gate's lock.
pub(super) struct GateState<C> {
    pub queues: Vec<ChannelQueue>,
    control: VecDeque<C>,
    /// Callbacks that interrupt the task's blocking calls when it is cancelled.
    interrupts: Vec<Interrupt>,
    /// The error of the first channel that broke, until the task has received it.
    pub failed: Option<Error>,
    ready: ReadyChannels,
    /// The credit of each channel.
    pub credit_bytes: usize,
    receiver: ReceiverState,
    /// Zero if the task never pauses.
    pause: Duration,
    /// Whether the task has read a frame since it last waited.
    has_read_frame: bool,
    /// Set by the gate's waker: the next wait ends at once.
    is_woken: bool,
    /// Set while the task waits without a thread.
    parked_task: Option<Waker>,
    pub closed: bool,
}

/// The part of an input gate that the receiving task and its senders share.
pub(super) struct SharedGate<C> {
    state: Mutex<GateState<C>>,
    readable: Condvar,
    /// For each channel's queue, the condition variable on which its sender waits for free space.
    writable: Vec<Condvar>,
    /// The most credit that a sender on another worker may assume.
    pub credit_bytes_max: usize,
    /// Set when the task is cancelled.
    cancelled: Arc<AtomicBool>,
}

impl<C> GateState<C> {
    /// Closes the input gate. Returns the wakers of remote senders' connections, which the caller must wake so that the
    /// senders are notified.
    fn close(&mut self) -> Vec<Waker> {
        self.closed = true;
        self.ready.clear();
        let mut wakers = Vec::new();
        for queue in &mut self.queues {
            queue.frames.clear();
            (queue.bytes, queue.rows) = (0, 0);
            wakers.extend(queue.line.as_mut().and_then(|line| line.waker.take()));
        }
        wakers
    }
}

impl<C> SharedGate<C> {
    /// Locks the input gate. Mutex poisoning is ignored: after a panic the job has failed anyway, and the queues are
    /// still consistent.
    pub fn lock(&self) -> MutexGuard<'_, GateState<C>> {
        lock(&self.state)
    }

    /// Releases the lock first, because the woken task would block on it at once.
    pub fn unlock_and_wake_receiver(&self, mut state: MutexGuard<'_, GateState<C>>) {
        let receiver = std::mem::replace(&mut state.receiver, ReceiverState::Running);
        let parked_task = state.parked_task.take_if(|_| CLUSTER);
        drop(state);

        parked_task.into_iter().for_each(Waker::wake);
        if receiver != ReceiverState::Running {
            self.readable.notify_one();
        }
    }

    /// Queues a frame, and wakes the task unless it is pausing and the frame can wait.
    pub fn enqueue_frame(
        &self,
        mut state: MutexGuard<'_, GateState<C>>,
        channel: usize,
        frame: StreamElement,
        bytes: usize,
    ) {
        let credit_bytes = state.credit_bytes;
        let queue = &mut state.queues[channel];
        queue.bytes += bytes;
        let can_wait = CLUSTER && !queue.track_idleness_and_check_urgent(&frame, credit_bytes);
        queue.frames.push_back((frame, bytes));
        state.ready.insert(channel);

        if !can_wait || state.receiver != ReceiverState::Pausing {
            self.unlock_and_wake_receiver(state);
        }
    }
}

impl<C> Wake for SharedGate<C> {
    fn wake(self: Arc<Self>) {
        let mut state = self.lock();
        state.is_woken = true;
        self.unlock_and_wake_receiver(state);
    }
}

impl ChannelQueue {
    /// Whether to report the consumed bytes to the remote sender now. They are reported after a quarter of the credit,
    /// and whenever the queue is empty, because a frame larger than the remaining credit waits for an empty queue.
    pub fn is_credit_due(&self, credit_bytes: usize) -> bool {
        let Some(line) = &self.line else { return false };
        let unreported = line.taken - line.reported;
        unreported > 0 && (self.bytes == 0 || unreported >= credit_bytes as u64 / 4)
    }

    /// A channel that resumes is urgent, because the watermarks of the others could make its rows late. So are rows from
    /// another worker, whose sender may be waiting for credit.
    fn track_idleness_and_check_urgent(&mut self, frame: &StreamElement, credit_bytes: usize) -> bool {
        match frame {
            StreamElement::Data(_) => self.is_idle || self.line.is_some() || self.bytes > credit_bytes / 2,
            StreamElement::Watermark(_) | StreamElement::Settled(_) => std::mem::take(&mut self.is_idle),
            StreamElement::Idle(_) => {
                self.is_idle = true;
                true
            }
            StreamElement::Barrier(_) | StreamElement::End => true,
        }
    }

    fn pop_frame(&mut self) -> (StreamElement, usize) {
        loop {
            let (frame, bytes) = self.frames.pop_front().expect("a ready channel has a frame");
            if !frame.is_outdated(self.frames.iter().map(|(frame, _)| frame)) {
                return (frame, bytes);
            }
        }
    }

    /// Records that `bytes` were consumed from the queue. Returns the waker of the remote sender's connection if credit is due.
    fn record_consumed_bytes(&mut self, bytes: usize, credit_bytes: usize) -> Option<Waker> {
        self.bytes -= bytes;
        self.line.as_mut()?.taken += bytes as u64;
        if self.is_credit_due(credit_bytes) { self.line.as_mut()?.waker.take() } else { None }
    }
}

/// A task's input gate: the receiving side of all its channels.
pub struct InputGate<C> {
    pub(super) shared: Arc<SharedGate<C>>,
}

/// The sending end of a channel to a task in the same process. A clone can also send control messages to that task.
pub struct GateSender<C> {
    shared: Arc<SharedGate<C>>,
    channel: usize,
}

impl<C> Clone for GateSender<C> {
    fn clone(&self) -> Self {
        GateSender { shared: self.shared.clone(), channel: self.channel }
    }
}

/// Creates an input gate with `channels` queues of `credit_bytes` each. [`InputGate::sender`] returns the sender for a channel.
pub fn create_input_gate<C>(channels: usize, credit_bytes: usize) -> InputGate<C> {
    let debloater = BufferDebloater::default();
    let queue = || ChannelQueue {
        frames: VecDeque::new(),
        bytes: 0,
        rows: 0,
        debloater,
        sender_waits: false,
        is_idle: false,
        line: None,
    };
    InputGate {
        shared: Arc::new(SharedGate {
            state: Mutex::new(GateState {
                queues: (0..channels).map(|_| queue()).collect(),
                control: VecDeque::new(),
                interrupts: Vec::new(),
                failed: None,
                ready: ReadyChannels::new(channels),
                credit_bytes,
                receiver: ReceiverState::Running,
                pause: Duration::ZERO,
                has_read_frame: false,
                is_woken: false,
                parked_task: None,
                closed: false,
            }),
            readable: Condvar::new(),
            writable: (0..channels).map(|_| Condvar::new()).collect(),
            credit_bytes_max: credit_bytes,
            cancelled: Arc::default(),
        }),
    }
}

/// The bytes that a frame counts against its channel's flow-control credit.
pub(super) fn frame_bytes(frame: &StreamElement) -> usize {
    match frame {
        StreamElement::Data(batch) => batch.get_array_memory_size(),
        _ => 0,
    }
}

fn frame_rows(frame: &StreamElement) -> usize {
    match frame {
        StreamElement::Data(batch) => batch.num_rows(),
        _ => 0,
    }
}

const FRAMES_WITHOUT_CREDIT_MAX: usize = 8;

impl<C> GateSender<C> {
    /// Returns a sender for another channel of the same input gate.
    pub fn for_channel(&self, channel: usize) -> GateSender<C> {
        GateSender { shared: self.shared.clone(), channel }
    }

    /// Blocks until the receiver has credit. Err: the receiving task has ended.
    pub fn send(&self, frame: StreamElement) -> Result<(), GateClosed> {
        let bytes = frame_bytes(&frame);
        let rows = frame_rows(&frame);
        let mut state = self.shared.lock();
        loop {
            if state.closed {
                return Err(GateClosed);
            }

            let credit_bytes = state.credit_bytes;
            let queue = &mut state.queues[self.channel];
            let is_short = || rows == 0 || queue.rows + rows <= queue.debloater.queue_rows(steady_ms());
            // One batch may exceed a small credit. The watermark and the barrier after it must not wait for that.
            let is_exempt = bytes == 0 && queue.frames.len() < FRAMES_WITHOUT_CREDIT_MAX;
            if is_exempt || queue.bytes == 0 || queue.bytes + bytes <= credit_bytes && is_short() {
                queue.rows += rows;
                self.shared.enqueue_frame(state, self.channel, frame, bytes);
                return Ok(());
            }

            queue.sender_waits = true;
            if state.receiver == ReceiverState::Pausing {
                state.receiver = ReceiverState::Running;
                self.shared.readable.notify_one();
            }
            let writable = &self.shared.writable[self.channel];
            state = unpoisoned(measure_wait(Counter::Blocked, || writable.wait(state)));
        }
    }

    /// Sends a control message to the task without blocking. Their queue needs no limit, because there are only a few
    /// for each checkpoint.
    pub fn send_control(&self, message: C) {
        let mut state = self.shared.lock();
        state.control.push_back(message);
        self.shared.unlock_and_wake_receiver(state);
    }

    /// Ends the task's wait for input.
    pub fn wake_receiver(&self) {
        Wake::wake_by_ref(&self.shared);
    }

    /// Makes the task fail with this error, unless it has an earlier one.
    pub fn fail(&self, error: Error) {
        let mut state = self.shared.lock();
        state.failed.get_or_insert(error);
        self.shared.unlock_and_wake_receiver(state);
    }

    /// Cancels the task. It gets `message` as its last control message, and its input gate is closed so that blocked
    /// senders return. The flag [`InputGate::cancellation_flag`] is set too, for a task that is busy in a long call.
    pub fn cancel(&self, message: C) {
        self.shared.cancelled.store(true, Ordering::Relaxed);
        let mut state = self.shared.lock();
        state.control.push_back(message);
        let wakers = state.close();
        let interrupts = std::mem::take(&mut state.interrupts);
        self.shared.unlock_and_wake_receiver(state);
        self.shared.writable.iter().for_each(Condvar::notify_all);
        wakers.into_iter().for_each(Waker::wake);
        interrupts.into_iter().for_each(|interrupt| interrupt());
    }
}

impl<C> InputGate<C> {
    /// Turns on buffer debloating for the senders in this process.
    pub fn enable_debloating(&self, target_ms: u64) {
        self.shared.lock().queues.iter_mut().for_each(|queue| queue.debloater = BufferDebloater::new(target_ms));
    }

    /// Lowers the credit of each channel. Must be called before any frame is sent.
    pub fn limit_credit(&self, credit_bytes: usize) {
        self.shared.lock().credit_bytes = credit_bytes.min(self.shared.credit_bytes_max);
    }

    /// Lets frames accumulate for this long once the task has read them all, even if its own timeout is shorter.
    pub fn set_pause(&self, pause: Duration) {
        self.shared.lock().pause = pause;
    }

    /// The flag that is set when the task is cancelled, for code that cannot poll the input gate for control messages.
    pub fn cancellation_flag(&self) -> Arc<AtomicBool> {
        self.shared.cancelled.clone()
    }

    /// Registers a callback for when the task is cancelled. If it is already cancelled, the callback runs at once.
    pub fn on_cancel(&self, interrupt: Box<dyn FnOnce() + Send>) {
        let mut state = self.shared.lock();
        if !self.shared.cancelled.load(Ordering::Relaxed) {
            return state.interrupts.push(interrupt);
        }
        drop(state);
        interrupt();
    }

    pub fn sender(&self, channel: usize) -> GateSender<C> {
        GateSender { shared: self.shared.clone(), channel }
    }

    /// A waker that ends the task's wait for input.
    pub fn waker(&self) -> Waker
    where
        C: Send + 'static,
    {
        Waker::from(self.shared.clone())
    }

    /// Makes the next input of a gate without channels use `waker`. Returns false if there is input already.
    pub fn park_task(&self, waker: &Waker) -> bool {
        let mut state = self.shared.lock();
        let is_empty = state.control.is_empty() && state.failed.is_none() && !state.is_woken;
        state.parked_task = is_empty.then(|| waker.clone());
        is_empty
    }

    /// The next control message; does not wait.
    pub fn try_receive_control(&self) -> Option<C> {
        self.shared.lock().control.pop_front()
    }

    /// Returns the task's next input. Control messages come first, then the error of a broken channel, then frames from
    /// the channels that are not `blocked`, round-robin.
    pub fn receive(&self, blocked: &dyn Fn(usize) -> bool, timeout: Duration) -> GateInput<C> {
        let mut state = self.shared.lock();
        let mut waited = timeout.is_zero();
        loop {
            if let Some(message) = state.control.pop_front() {
                return GateInput::Control(message);
            }
            if let Some(error) = state.failed.take() {
                return GateInput::Failed(error);
            }

            if let Some(channel) = state.ready.choose_next(blocked) {
                return GateInput::Frame(channel, self.take_frame(state, channel));
            }
            if std::mem::take(&mut state.is_woken) || waited {
                return GateInput::Timeout;
            }

            let pauses = CLUSTER && std::mem::take(&mut state.has_read_frame) && !state.pause.is_zero();
            state.receiver = if pauses { ReceiverState::Pausing } else { ReceiverState::Waiting };
            let timeout = if pauses { state.pause } else { timeout };
            let waited_for = measure_wait(Counter::Idle, || self.shared.readable.wait_timeout(state, timeout));
            let (guard, result) = unpoisoned(waited_for);
            state = guard;
            state.receiver = ReceiverState::Running;
            waited = result.timed_out();
        }
    }

    /// Takes the next frame of a ready channel, and returns its credit to the sender.
    fn take_frame(&self, mut state: MutexGuard<'_, GateState<C>>, channel: usize) -> StreamElement {
        let credit_bytes = state.credit_bytes;
        let queue = &mut state.queues[channel];
        let (frame, bytes) = queue.pop_frame();
        let waker = queue.record_consumed_bytes(bytes, credit_bytes);
        let rows = frame_rows(&frame);
        let is_local_channel = queue.line.is_none();
        if rows > 0 && is_local_channel {
            queue.rows = queue.rows.saturating_sub(rows);
            queue.debloater.record(rows, steady_ms());
        }

        // Wake a blocked sender only once half its credit is free, rather than at the first free byte, to reduce context
        // switches.
        let wakes_sender = queue.bytes <= credit_bytes / 2 && std::mem::take(&mut queue.sender_waits);
        if queue.frames.is_empty() {
            state.ready.remove(channel);
        }
        state.has_read_frame = true;
        drop(state);

        if wakes_sender {
            self.shared.writable[channel].notify_one();
        }
        if let Some(waker) = waker {
            waker.wake();
        }
        frame
    }
}

impl<C> Drop for InputGate<C> {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        let wakers = state.close();
        state.interrupts.clear();
        drop(state);
        self.shared.writable.iter().for_each(Condvar::notify_all);
        wakers.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod seeded_tests;
#[cfg(test)]
mod tests;
