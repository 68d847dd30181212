//! A task's input gate, with one bounded queue per sender, and the in-process senders.
//!
//! Queues are bounded by credit in bytes, and in rows by buffer debloating. A sender blocks while its own queue is full, so a
//! slow or blocked (aligning) channel stalls only its own sender. An empty queue accepts a frame of any size. Control
//! messages bypass the credit, so that a full gate can still be cancelled. The cancel message closes the gate, so that
//! no sender waits for a cancelled task. Frames from other workers arrive through `inlet`.

use crate::connector::sync::{lock, unpoisoned};
use crate::debloat::BufferDebloater;
use crate::error::Error;
use crate::frame::StreamElement;
use crate::metrics::{measure_wait, steady_ms};
use ef_proto::counters::Counter;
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

/// An input gate's queues and control messages, protected by the gate's lock.
pub(super) struct GateState<C> {
    pub queues: Vec<ChannelQueue>,
    control: VecDeque<C>,
    /// Callbacks that interrupt the task's blocking calls when it is cancelled.
    interrupts: Vec<Interrupt>,
    /// The error of the first channel that broke, until the task has received it.
    pub failed: Option<Error>,
    /// The queue that `receive` checks first: queues are read round-robin.
    next: usize,
    receiver_waits: bool,
    /// Set by the gate's waker: the next wait ends at once.
    is_woken: bool,
    pub closed: bool,
}

/// The part of an input gate that the receiving task and its senders share.
pub(super) struct SharedGate<C> {
    state: Mutex<GateState<C>>,
    readable: Condvar,
    /// For each channel's queue, the condition variable on which its sender waits for free space.
    writable: Vec<Condvar>,
    pub credit_bytes: usize,
    /// Set when the task is cancelled.
    cancelled: Arc<AtomicBool>,
}

impl<C> GateState<C> {
    /// Closes the input gate. Returns the wakers of remote senders' connections, which the caller must wake so that the
    /// senders are notified.
    fn close(&mut self) -> Vec<Waker> {
        self.closed = true;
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

    /// Wakes the receiving task because a frame or a control message has arrived.
    pub fn wake_receiver(&self, state: &mut GateState<C>) {
        if state.receiver_waits {
            state.receiver_waits = false;
            self.readable.notify_one();
        }
    }
}

impl<C> Wake for SharedGate<C> {
    fn wake(self: Arc<Self>) {
        let mut state = self.lock();
        state.is_woken = true;
        self.wake_receiver(&mut state);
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

    fn pop_frame(&mut self) -> Option<(StreamElement, usize)> {
        loop {
            let (frame, bytes) = self.frames.pop_front()?;
            if !frame.is_outdated(self.frames.iter().map(|(frame, _)| frame)) {
                return Some((frame, bytes));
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
    let queue =
        || ChannelQueue { frames: VecDeque::new(), bytes: 0, rows: 0, debloater, sender_waits: false, line: None };
    InputGate {
        shared: Arc::new(SharedGate {
            state: Mutex::new(GateState {
                queues: (0..channels).map(|_| queue()).collect(),
                control: VecDeque::new(),
                interrupts: Vec::new(),
                failed: None,
                next: 0,
                receiver_waits: false,
                is_woken: false,
                closed: false,
            }),
            readable: Condvar::new(),
            writable: (0..channels).map(|_| Condvar::new()).collect(),
            credit_bytes,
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

            let queue = &mut state.queues[self.channel];
            let is_short = || rows == 0 || queue.rows + rows <= queue.debloater.queue_rows(steady_ms());
            if queue.bytes == 0 || queue.bytes + bytes <= self.shared.credit_bytes && is_short() {
                queue.bytes += bytes;
                queue.rows += rows;
                queue.frames.push_back((frame, bytes));
                self.shared.wake_receiver(&mut state);
                return Ok(());
            }

            queue.sender_waits = true;
            let writable = &self.shared.writable[self.channel];
            state = unpoisoned(measure_wait(Counter::Blocked, || writable.wait(state)));
        }
    }

    /// Sends a control message to the task without blocking. Their queue needs no limit, because there are only a few
    /// for each checkpoint.
    pub fn send_control(&self, message: C) {
        let mut state = self.shared.lock();
        state.control.push_back(message);
        state.receiver_waits = false;
        self.shared.readable.notify_one();
    }

    /// Makes the task fail with this error, unless it has an earlier one.
    pub fn fail(&self, error: Error) {
        let mut state = self.shared.lock();
        state.failed.get_or_insert(error);
        self.shared.wake_receiver(&mut state);
    }

    /// Cancels the task. It gets `message` as its last control message, and its input gate is closed so that blocked
    /// senders return. The flag [`InputGate::cancellation_flag`] is set too, for a task that is busy in a long call.
    pub fn cancel(&self, message: C) {
        self.shared.cancelled.store(true, Ordering::Relaxed);
        let mut state = self.shared.lock();
        state.control.push_back(message);
        state.receiver_waits = false;
        let wakers = state.close();
        let interrupts = std::mem::take(&mut state.interrupts);
        drop(state);
        self.shared.readable.notify_one();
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

            let count = state.queues.len();
            for step in 0..count {
                let channel = (state.next + step) % count;
                if blocked(channel) {
                    continue;
                }

                let queue = &mut state.queues[channel];
                if let Some((frame, bytes)) = queue.pop_frame() {
                    let waker = queue.record_consumed_bytes(bytes, self.shared.credit_bytes);
                    if let (rows @ 1.., None) = (frame_rows(&frame), &queue.line) {
                        queue.rows = queue.rows.saturating_sub(rows);
                        queue.debloater.record(rows, steady_ms());
                    }

                    // Wake a blocked sender only once half its credit is free, rather than at the first free byte, to
                    // reduce context switches.
                    if queue.sender_waits && queue.bytes <= self.shared.credit_bytes / 2 {
                        queue.sender_waits = false;
                        self.shared.writable[channel].notify_one();
                    }

                    state.next = (channel + 1) % count;
                    drop(state);
                    if let Some(waker) = waker {
                        waker.wake();
                    }
                    return GateInput::Frame(channel, frame);
                }
            }

            if std::mem::take(&mut state.is_woken) || waited {
                return GateInput::Timeout;
            }

            state.receiver_waits = true;
            let waited_for = measure_wait(Counter::Idle, || self.shared.readable.wait_timeout(state, timeout));
            let (guard, result) = unpoisoned(waited_for);
            state = guard;
            state.receiver_waits = false;
            waited = result.timed_out();
        }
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
mod tests {
    use super::*;
    use arrow_array::{Int64Array, RecordBatch};
    use std::sync::Arc;

    fn data(rows: i64) -> StreamElement {
        let array = Arc::new(Int64Array::from_iter_values(0..rows)) as arrow_array::ArrayRef;
        StreamElement::Data(RecordBatch::try_from_iter([("x", array)]).expect("one column"))
    }

    const NOW: Duration = Duration::ZERO;

    #[test]
    fn frames_of_a_channel_keep_their_order_and_blocked_channels_are_left_alone() {
        let gate = create_input_gate::<()>(2, 1 << 20);
        gate.sender(0).send(StreamElement::Watermark(1)).expect("open");
        gate.sender(0).send(StreamElement::Watermark(2)).expect("open");
        gate.sender(1).send(StreamElement::Watermark(9)).expect("open");
        let taken = |blocked: &dyn Fn(usize) -> bool| match gate.receive(blocked, NOW) {
            GateInput::Frame(channel, StreamElement::Watermark(w)) => Some((channel, w)),
            _ => None,
        };
        assert_eq!(taken(&|c| c == 1), Some((0, 1)));
        assert_eq!(taken(&|c| c == 1), Some((0, 2)));
        assert_eq!(taken(&|c| c == 1), None);
        assert_eq!(taken(&|_| false), Some((1, 9)));
    }

    #[test]
    fn idle_status_is_skipped_if_the_channel_has_resumed_since() {
        use StreamElement::{Idle, Watermark};

        let gate = create_input_gate::<()>(1, 1 << 20);
        for frame in [Idle(Some(1)), Watermark(2), Idle(Some(3)), data(1)] {
            gate.sender(0).send(frame).expect("open");
        }

        assert!(matches!(gate.receive(&|_| false, NOW), GateInput::Frame(0, Watermark(2))));
        assert!(matches!(gate.receive(&|_| false, NOW), GateInput::Frame(0, Idle(Some(3)))));
    }

    #[test]
    fn sender_over_its_credit_waits_and_the_other_channel_does_not() {
        let gate = create_input_gate::<u8>(2, 1024);
        gate.sender(0).send(data(1000)).expect("an empty queue takes any frame");
        let slow = gate.sender(0);
        let waiting = std::thread::spawn(move || slow.send(data(1000)));
        gate.sender(1).send(data(10)).expect("its own credit");
        gate.sender(0).send_control(7);
        assert!(matches!(gate.receive(&|_| false, NOW), GateInput::Control(7)));
        let mut frames = 0;
        while frames < 3 {
            if let GateInput::Frame(..) = gate.receive(&|_| false, Duration::from_secs(5)) {
                frames += 1;
            }
        }
        assert_eq!(waiting.join().expect("no panic"), Ok(()));
    }

    #[test]
    fn dropped_gate_frees_a_waiting_sender() {
        let gate = create_input_gate::<()>(1, 16);
        let sender = gate.sender(0);
        sender.send(data(100)).expect("empty");
        let waiting = std::thread::spawn(move || sender.send(data(100)));
        drop(gate);
        assert_eq!(waiting.join().expect("no panic"), Err(GateClosed));
    }

    #[test]
    fn cancelling_a_task_unblocks_its_senders() {
        let gate = create_input_gate::<u8>(1, 16);
        let sender = gate.sender(0);
        sender.send(data(100)).expect("empty");
        let (called, calls) = std::sync::mpsc::sync_channel(1);
        gate.on_cancel(Box::new(move || called.send(()).expect("the test waits")));
        let waiting = std::thread::spawn(move || sender.send(data(100)));
        let control = gate.sender(0);
        control.send_control(1);
        control.cancel(2);
        assert_eq!(
            waiting.join().expect("no panic"),
            Err(GateClosed),
            "the gate is still there, and nobody reads from it"
        );
        calls.recv().expect("the interrupt was called");
        assert!(gate.cancellation_flag().load(Ordering::Relaxed));
        let next = || gate.receive(&|_| false, NOW);
        assert!(matches!(next(), GateInput::Control(1)));
        assert!(matches!(next(), GateInput::Control(2)));
        assert!(matches!(next(), GateInput::Timeout), "what was queued is gone");
        let (called, calls) = std::sync::mpsc::sync_channel(1);
        gate.on_cancel(Box::new(move || called.send(()).expect("the test waits")));
        calls.try_recv().expect("called at once");
    }
}
