//! Tests of an input gate: order, credit, wake-ups and cancellation.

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
    assert_eq!(waiting.join().expect("no panic"), Err(GateClosed), "the gate is still there, and nobody reads from it");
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

#[test]
fn only_channels_with_frames_are_visited_round_robin() {
    let gate = create_input_gate::<()>(200, 1 << 20);
    for channel in [199, 64, 3, 3, 63, 199, 3] {
        gate.sender(channel).send(data(1)).expect("open");
    }

    let visits = std::cell::Cell::new(0);
    let is_blocked = |channel| {
        visits.set(visits.get() + 1);
        channel == 63
    };
    for expected in [3, 64, 199, 3, 199, 3] {
        assert!(matches!(gate.receive(&is_blocked, NOW), GateInput::Frame(channel, _) if channel == expected));
    }
    assert!(matches!(gate.receive(&is_blocked, NOW), GateInput::Timeout));
    assert_eq!(visits.get(), 6 + 3);
}

#[test]
fn pausing_receiver_is_woken_only_by_urgent_frames() {
    use StreamElement::{End, Idle, Watermark};

    let gate = create_input_gate::<()>(1, 10_000);
    let frames = [
        (data(1), false),
        (Watermark(1), false),
        (Idle(None), true),
        (data(1), true),
        (Watermark(2), true),
        (Watermark(3), false),
        (End, true),
        (data(700), true),
    ];
    for (frame, wakes) in frames {
        gate.shared.lock().receiver = ReceiverState::Pausing;
        gate.sender(0).send(frame.clone()).expect("open");
        assert_eq!(gate.shared.lock().receiver == ReceiverState::Running, wakes, "{frame:?}");
    }
}
