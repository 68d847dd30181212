//! The network side of an input gate: frames are queued without blocking, and the bytes that the task has consumed are
//! reported back as credit. Credit bounds the queues; a sender that exceeds it is refused.

use super::local::{InputGate, RemoteSenderState, SharedGate};
use crate::error::Error;
use crate::frame::{StreamElement, can_replace_watermark};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// Why a frame from another worker was not put into an input gate's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GatePushError {
    /// The receiving task has ended.
    Closed,
    /// The sender has sent more than twice its credit, the bytes that it may have in flight.
    Overrun,
}

/// A flow-control message from a receiving task to its sender on another worker: bytes consumed, or the end of the channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CreditFeedback {
    /// The total bytes that the receiving task has consumed from the channel.
    Taken(u64),
    /// The channel has delivered its last frame.
    Done,
    /// The receiving task has ended. Its own worker reports the reason to the coordinator.
    Closed,
    Broken(String),
}

/// The interface through which the network code delivers frames from other workers to a task's input gate.
pub trait GateInlet: Send + Sync {
    /// Opens a channel: from now on `poll_feedback` reports how much the task consumes from it.
    fn open_channel(&self, channel: usize);

    /// The bytes that each channel may have in flight.
    fn channel_credit_bytes(&self) -> usize;

    /// Queues a frame on a channel without blocking. A watermark replaces a watermark at the end of the queue, so
    /// watermarks cannot fill a queue that the task does not read.
    fn push_frame(&self, channel: usize, frame: StreamElement, bytes: usize) -> Result<(), GatePushError>;

    /// Records that the channel's sending task was cancelled. No more frames follow, and the receiving task does not fail.
    fn record_sender_cancelled(&self, channel: usize);

    /// Records that the channel broke, which makes the receiving task fail with this error.
    fn fail_channel(&self, channel: usize, error: Error);

    fn poll_feedback(&self, channel: usize, context: &mut Context<'_>) -> Poll<CreditFeedback>;
}

impl<C: Send + 'static> InputGate<C> {
    pub fn inlet(&self) -> Arc<dyn GateInlet> {
        self.shared.clone()
    }
}

impl<C: Send> SharedGate<C> {
    /// Updates the feedback for a remote sender and wakes the connection that delivers it.
    fn notify_sender(&self, channel: usize, change: impl FnOnce(&mut RemoteSenderState)) {
        let mut state = self.lock();
        let line = state.queues[channel].line.get_or_insert_default();
        change(line);
        let waker = line.waker.take();
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }
}

impl<C: Send> GateInlet for SharedGate<C> {
    fn open_channel(&self, channel: usize) {
        self.notify_sender(channel, |_| ());
    }

    fn channel_credit_bytes(&self) -> usize {
        self.lock().credit_bytes
    }

    fn push_frame(&self, channel: usize, frame: StreamElement, bytes: usize) -> Result<(), GatePushError> {
        let mut state = self.lock();
        if state.closed {
            return Err(GatePushError::Closed);
        }

        let queue = &mut state.queues[channel];
        // Refuse a sender only above twice its flow-control credit, because it learns of consumed bytes with a delay.
        if bytes > 0 && queue.bytes > 0 && queue.bytes.saturating_add(bytes) > 2 * self.credit_bytes_max {
            return Err(GatePushError::Overrun);
        }

        if let StreamElement::Watermark(newer) | StreamElement::Settled(newer) = frame
            && let Some((last, _)) = queue.frames.back_mut()
            && let StreamElement::Watermark(queued) | StreamElement::Settled(queued) = *last
            && can_replace_watermark(queued, newer)
        {
            *last = frame;
            return Ok(());
        }

        let ends = matches!(frame, StreamElement::End);
        self.enqueue_frame(state, channel, frame, bytes);
        if ends {
            self.notify_sender(channel, |line| line.done = true);
        }
        Ok(())
    }

    fn record_sender_cancelled(&self, channel: usize) {
        self.notify_sender(channel, |line| line.done = true);
    }

    fn fail_channel(&self, channel: usize, error: Error) {
        let message = error.message.clone();
        let mut state = self.lock();
        // Keep the first error, which is the root cause.
        state.failed.get_or_insert(error);
        self.unlock_and_wake_receiver(state);
        self.notify_sender(channel, |line| line.broken = Some(message));
    }

    fn poll_feedback(&self, channel: usize, context: &mut Context<'_>) -> Poll<CreditFeedback> {
        let mut state = self.lock();
        let closed = state.closed;
        let credit_bytes = state.credit_bytes;
        let queue = &mut state.queues[channel];
        let due = queue.is_credit_due(credit_bytes);
        let Some(line) = &mut queue.line else { return Poll::Ready(CreditFeedback::Closed) };
        if let Some(why) = line.broken.take() {
            return Poll::Ready(CreditFeedback::Broken(why));
        }
        if line.done {
            return Poll::Ready(CreditFeedback::Done);
        }
        if closed {
            return Poll::Ready(CreditFeedback::Closed);
        }
        if due {
            line.reported = line.taken;
            return Poll::Ready(CreditFeedback::Taken(line.taken));
        }

        line.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::super::local::{GateInput, create_input_gate};
    use super::*;
    use crate::error::ErrorCode;
    use std::time::Duration;

    fn word(inlet: &dyn GateInlet) -> Poll<CreditFeedback> {
        inlet.poll_feedback(0, &mut Context::from_waker(Waker::noop()))
    }

    fn take(gate: &InputGate<()>) -> GateInput<()> {
        gate.receive(&|_| false, Duration::ZERO)
    }

    fn data() -> StreamElement {
        let column: arrow_array::ArrayRef = Arc::new(arrow_array::Int64Array::from_iter_values(0..1));
        StreamElement::Data(arrow_array::RecordBatch::try_from_iter([("x", column)]).expect("one column"))
    }

    #[test]
    fn credit_is_returned_per_quarter_and_when_the_queue_is_empty() {
        let gate = create_input_gate::<()>(1, 1000);
        let inlet = gate.inlet();
        inlet.open_channel(0);
        for bytes in [200, 200, 100] {
            inlet.push_frame(0, data(), bytes).expect("within the credit");
        }
        assert!(word(inlet.as_ref()).is_pending());
        take(&gate);
        assert!(word(inlet.as_ref()).is_pending(), "200 of 1000 is no quarter");
        take(&gate);
        assert_eq!(word(inlet.as_ref()), Poll::Ready(CreditFeedback::Taken(400)));
        assert!(word(inlet.as_ref()).is_pending(), "told once");
        take(&gate);
        assert_eq!(word(inlet.as_ref()), Poll::Ready(CreditFeedback::Taken(500)), "the queue is empty");
    }

    #[test]
    fn sender_over_twice_its_credit_is_refused_and_a_large_frame_into_an_empty_queue_is_not() {
        let gate = create_input_gate::<()>(1, 1000);
        let inlet = gate.inlet();
        inlet.open_channel(0);
        assert_eq!(inlet.push_frame(0, data(), 1 << 20), Ok(()));
        assert_eq!(inlet.push_frame(0, data(), 1), Err(GatePushError::Overrun));
        assert_eq!(inlet.push_frame(0, StreamElement::Idle(None), 0), Ok(()), "control costs nothing");
        take(&gate);
        assert_eq!(inlet.push_frame(0, data(), 1), Ok(()));
    }

    #[test]
    fn watermarks_at_the_end_of_the_queue_become_one() {
        let gate = create_input_gate::<()>(1, 1000);
        let inlet = gate.inlet();
        let marks = [StreamElement::Watermark(3), StreamElement::Watermark(4), StreamElement::Settled(4)];
        for frame in [StreamElement::Settled(1), StreamElement::Watermark(2), data()].into_iter().chain(marks) {
            inlet.push_frame(0, frame, 0).expect("open");
        }
        let taken: Vec<String> = std::iter::from_fn(|| match take(&gate) {
            GateInput::Frame(_, StreamElement::Watermark(at)) => Some(at.to_string()),
            GateInput::Frame(_, StreamElement::Settled(at)) => Some(format!("{at}, settled")),
            GateInput::Frame(_, StreamElement::Data(_)) => Some("data".into()),
            _ => None,
        })
        .collect();
        assert_eq!(taken, ["2", "data", "4, settled"]);
    }

    #[test]
    fn first_broken_channel_fails_the_task_once_and_control_comes_before_it() {
        let gate = create_input_gate::<u8>(2, 1000);
        let inlet = gate.inlet();
        inlet.open_channel(0);
        inlet.fail_channel(1, Error::new(ErrorCode::Unavailable, "first"));
        inlet.fail_channel(0, Error::new(ErrorCode::Unavailable, "second"));
        gate.sender(0).send_control(7);
        let next = || gate.receive(&|_| true, Duration::ZERO);
        assert!(matches!(next(), GateInput::Control(7)));
        assert!(matches!(next(), GateInput::Failed(error) if error.message == "first"));
        assert!(matches!(next(), GateInput::Timeout));
        assert_eq!(word(inlet.as_ref()), Poll::Ready(CreditFeedback::Broken("second".into())));
    }

    #[test]
    fn end_and_cancel_finish_the_channel_and_a_dropped_gate_closes_it() {
        let ended = create_input_gate::<()>(2, 1000);
        let inlet = ended.inlet();
        (0..2).for_each(|channel| inlet.open_channel(channel));
        assert!(word(inlet.as_ref()).is_pending());
        inlet.push_frame(0, StreamElement::End, 0).expect("open");
        inlet.record_sender_cancelled(1);
        let context = &mut Context::from_waker(Waker::noop());
        assert_eq!(inlet.poll_feedback(0, context), Poll::Ready(CreditFeedback::Done));
        assert_eq!(inlet.poll_feedback(1, context), Poll::Ready(CreditFeedback::Done));
        assert!(matches!(take(&ended), GateInput::Frame(0, StreamElement::End)));
        assert!(matches!(take(&ended), GateInput::Timeout), "a sender that left in order is no failure");

        let dropped = create_input_gate::<()>(1, 1000);
        let inlet = dropped.inlet();
        inlet.open_channel(0);
        drop(dropped);
        assert_eq!(word(inlet.as_ref()), Poll::Ready(CreditFeedback::Closed));
        assert_eq!(inlet.push_frame(0, StreamElement::Idle(None), 0), Err(GatePushError::Closed));
    }
}
