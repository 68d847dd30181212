//! Runs generated exchanges with little credit, pausing gates and barrier alignment. Every row must arrive once, in
//! order and in its epoch. Senders block, so each task has a thread, and a seed fixes the frames but not the schedule.

use super::*;
use crate::frame::CheckpointBarrier;
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use ef_proto::ids::Epoch;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::mpsc::sync_channel;

const EPOCHS: u64 = 4;
/// No wait ends by itself, so a lost wake-up is a deadlock.
const FOREVER: Duration = Duration::from_secs(86_400);
const DEADLOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// The rows of one channel, each with its epoch.
type ChannelRows = Vec<(u64, i64)>;

/// Returns the rows for each receiver.
fn send_frames(channels: &[GateSender<()>], mut rng: SmallRng) -> Vec<ChannelRows> {
    let mut sent = vec![ChannelRows::new(); channels.len()];
    let mut next_row = 0;

    for epoch in 1..=EPOCHS {
        for _ in 0..rng.random_range(0..12) {
            let receiver = rng.random_range(0..channels.len());
            let rows = next_row..next_row + [1, 10, 100][rng.random_range(0..3)];
            next_row = rows.end;
            sent[receiver].extend(rows.clone().map(|row| (epoch, row)));

            let column: ArrayRef = Arc::new(Int64Array::from_iter_values(rows));
            let batch = RecordBatch::try_from_iter([("row", column)]).expect("one column");
            channels[receiver].send(StreamElement::Data(batch)).expect("open");

            for _ in 0..[0, 1, FRAMES_WITHOUT_CREDIT_MAX + 1][rng.random_range(0..3)] {
                let frame =
                    if rng.random_bool(0.05) { StreamElement::Idle(None) } else { StreamElement::Watermark(next_row) };
                broadcast_frame(channels, &frame);
            }
        }

        let barrier = CheckpointBarrier { epoch: Epoch(epoch), completed: Epoch(0), generation: 0 };
        broadcast_frame(channels, &StreamElement::Barrier(barrier));
    }
    sent
}

fn broadcast_frame(channels: &[GateSender<()>], frame: &StreamElement) {
    channels.iter().for_each(|channel| channel.send(frame.clone()).expect("open"));
}

/// Returns the rows from each sender.
fn receive_frames(gate: &InputGate<()>, sender_count: usize) -> Vec<ChannelRows> {
    let mut received = vec![ChannelRows::new(); sender_count];

    for epoch in 1..=EPOCHS {
        let mut has_barrier = vec![false; sender_count];
        while has_barrier.contains(&false) {
            match gate.receive(&|channel| has_barrier[channel], FOREVER) {
                GateInput::Frame(channel, StreamElement::Data(batch)) => {
                    let rows = batch.column(0).as_primitive::<Int64Type>().values();
                    received[channel].extend(rows.iter().map(|row| (epoch, *row)));
                }
                GateInput::Frame(channel, StreamElement::Barrier(_)) => has_barrier[channel] = true,
                GateInput::Frame(..) => {}
                other => panic!("{other:?} is no frame"),
            }
            check_credit(&gate.shared.lock());
        }
    }
    received
}

fn check_credit(state: &GateState<()>) {
    for queue in &state.queues {
        let batches = queue.frames.iter().filter(|(_, bytes)| *bytes > 0).count();
        assert!(queue.bytes <= state.credit_bytes || batches == 1, "only a single batch may exceed the credit");
    }
}

fn run_exchange(seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let sender_count = rng.random_range(1..5);
    let mut outputs = vec![Vec::new(); sender_count];

    let mut receivers = Vec::new();
    for _ in 0..rng.random_range(1..4) {
        let gate = create_input_gate(sender_count, usize::MAX);
        gate.limit_credit(1 << rng.random_range(6..13));
        gate.set_pause([Duration::ZERO, FOREVER, FOREVER][rng.random_range(0..3)]);
        outputs.iter_mut().enumerate().for_each(|(sender, channels)| channels.push(gate.sender(sender)));
        receivers.push(std::thread::spawn(move || receive_frames(&gate, sender_count)));
    }

    let mut senders = Vec::new();
    for channels in outputs {
        let rng = SmallRng::seed_from_u64(rng.random());
        senders.push(std::thread::spawn(move || send_frames(&channels, rng)));
    }

    let sent: Vec<_> = senders.into_iter().map(|thread| thread.join().expect("no panic")).collect();
    for (receiver, thread) in receivers.into_iter().enumerate() {
        let received = thread.join().expect("no panic");
        assert!(received.iter().eq(sent.iter().map(|rows| &rows[receiver])), "receiver {receiver} has other rows");
    }
}

#[test]
fn credit_pauses_and_alignment_lose_no_row_and_never_deadlock() {
    for seed in 0..100 {
        let (report, outcome) = sync_channel(1);
        std::thread::spawn(move || {
            run_exchange(seed);
            report.send(())
        });

        assert_eq!(outcome.recv_timeout(DEADLOCK_TIMEOUT), Ok(()), "seed {seed}");
    }
}
