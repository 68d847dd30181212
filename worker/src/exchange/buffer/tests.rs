//! Compares what a receiver sees with and without an output buffer, and counts the frames.

use super::*;
use crate::exchange::KeyGroupPartitioner;
use crate::frame::{BATCH_ROWS, CheckpointBarrier};
use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Int64Array};
use ef_proto::ids::Epoch;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

const LIMITS: BufferLimits = BufferLimits {
    bytes_max: 1 << 20,
    rows_min: 1,
    rows_max: 100,
    merged_batch_rows_max: BATCH_ROWS,
    debloat_target_ms: 0,
    busy_hold_ms: 200,
    flush_interval_ms: 100,
    gate_pause_ms: 0,
};

fn build_batch(times: Vec<i64>) -> RecordBatch {
    RecordBatch::try_from_iter([("time", Arc::new(Int64Array::from(times)) as ArrayRef)]).expect("one column")
}

fn take_frames(buffer: &mut OutputBuffer) -> Vec<StreamElement> {
    let frames = buffer.take_released_frames().flat_map(|frame| match frame {
        BufferedFrame::Rows(batches) => batches.into_iter().map(StreamElement::Data).collect(),
        BufferedFrame::Broadcast(frame) => vec![frame],
    });
    frames.collect()
}

/// Lists each row with the time that makes it late, if any, and each other event with the time that precedes it.
fn observe_frames(frames: &[StreamElement], time_offset_ms: i64) -> Vec<String> {
    let mut late_ms = i64::MIN;
    let mut is_idle = false;
    let mut events = Vec::new();
    for frame in frames {
        match frame {
            StreamElement::Data(batch) => {
                for time in batch.column(0).as_primitive::<Int64Type>().values() {
                    events
                        .push(format!("{time} {is_idle} {:?}", (time - time_offset_ms <= late_ms).then_some(late_ms)));
                }
            }
            StreamElement::Watermark(watermark) | StreamElement::Settled(watermark) if *watermark != END_OF_TIME => {
                let is_settled = matches!(frame, StreamElement::Settled(_));
                late_ms = late_ms.max(watermark.saturating_sub(i64::from(!is_settled)));
                is_idle = false;
            }
            _ => {
                events.push(format!("{frame:?} {is_idle} {late_ms}"));
                is_idle |= matches!(frame, StreamElement::Idle(_));
            }
        }
    }
    events
}

#[test]
fn buffering_changes_neither_order_nor_lateness() {
    for seed in 0..200 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut time = 0;
        let mut frames = Vec::new();
        for _ in 0..100 {
            time += rng.random_range(0..2);
            frames.push(match rng.random_range(0..30) {
                0 => StreamElement::Idle(None),
                1 => StreamElement::Barrier(CheckpointBarrier { epoch: Epoch(1), completed: Epoch(0), generation: 0 }),
                2 => StreamElement::Watermark(i64::MIN),
                3..7 => StreamElement::Settled(time),
                7..17 => StreamElement::Watermark(time),
                _ => StreamElement::Data(build_batch((0..2).map(|_| time + rng.random_range(-2..6)).collect())),
            });
        }
        frames.push(StreamElement::Watermark(END_OF_TIME));

        let (overtaking, time_offset_ms) = match seed % 3 {
            0 => (WatermarkOvertaking::ByRowTime(0), 0),
            1 => (WatermarkOvertaking::BySliceEnd(0, WindowTimeZone::default()), 1),
            _ => (WatermarkOvertaking::Never, 1_000),
        };
        let mut buffer = OutputBuffer::new(BufferLimits { rows_max: rng.random_range(1..30), ..LIMITS }, overtaking);
        for (step, frame) in (0..).zip(&frames) {
            buffer.push_frame(frame.clone(), 10 * step);
            buffer.flush_if_due(rng.random(), 10 * step);
        }

        let sent = take_frames(&mut buffer);
        assert_eq!(observe_frames(&sent, time_offset_ms), observe_frames(&frames, time_offset_ms), "seed {seed}");
    }
}

#[test]
fn rows_and_watermarks_are_sent_once_per_full_buffer() {
    let mut buffer = OutputBuffer::new(LIMITS, WatermarkOvertaking::ByRowTime(0));
    for time in 0..=1_000 {
        buffer.push_frame(StreamElement::Data(build_batch(vec![time])), 0);
        buffer.push_frame(StreamElement::Watermark(time), 0);
    }
    assert_eq!(buffer.take_released_frames().count(), 2 * 10);
}

#[test]
fn first_row_after_silence_is_not_delayed_and_others_wait_for_a_limited_time() {
    let mut buffer = OutputBuffer::new(LIMITS, WatermarkOvertaking::Always);
    for (now_ms, is_out_of_input, wait_ms) in
        [(0, true, None), (30, true, Some(70)), (100, true, None), (500, false, Some(0)), (700, false, None)]
    {
        buffer.push_frame(StreamElement::Data(build_batch(vec![0])), now_ms);
        assert_eq!(buffer.flush_if_due(is_out_of_input, now_ms), wait_ms);
        assert_eq!(take_frames(&mut buffer).is_empty(), wait_ms.is_some());
    }
}

#[test]
fn nothing_is_held_until_an_idle_sender_has_resumed() {
    let mut buffer = OutputBuffer::new(LIMITS, WatermarkOvertaking::Always);
    for frame in [StreamElement::Idle(None), StreamElement::Data(build_batch(vec![0])), StreamElement::Watermark(0)] {
        buffer.push_frame(frame, 0);
        assert_eq!(take_frames(&mut buffer).len(), 1);
    }
}

#[test]
fn merged_rows_of_a_hot_key_are_cut_where_batches_started() {
    let mut sizes = Vec::new();
    let mut partitioner = KeyGroupPartitioner::new(vec![0], 4, 128);
    let result = partitioner.partition_merged_batch(
        &build_batch(vec![7; 17_000]),
        &[0, 3_000, 6_000, 9_000, 14_192],
        &mut |_, part| {
            sizes.push(part.num_rows());
            Ok(())
        },
    );
    assert!(result.is_ok());
    assert_eq!(sizes, [6_000, 8_192, 2_808]);
}
