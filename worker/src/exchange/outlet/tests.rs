//! Tests of credit, ordering and shutdown of a sending channel, stepped manually.

use super::*;
use crate::codec::BatchCompression;
use crate::error::ErrorCode;
use arrow_array::{Array, ArrayRef, Int64Array, StringArray};
use ef_proto::ids::Epoch;

const CREDIT: usize = 100_000;

fn batch(rows: usize) -> RecordBatch {
    let column: ArrayRef = Arc::new(Int64Array::from_iter_values(0..rows as i64));
    RecordBatch::try_from_iter([("x", column)]).expect("one column")
}

fn remote() -> RemoteSender {
    let encoder = IpcBatchEncoder::new(batch(1).schema(), BatchCompression::None).expect("an integer");
    RemoteSender::new(RemoteSendQueue::new(CREDIT), Arc::new(Mutex::new(encoder)))
}

fn next(outlet: &RemoteSendQueue) -> Poll<Option<Body>> {
    outlet.poll_frame(&mut Context::from_waker(Waker::noop())).map(|frame| frame?.body)
}

/// Drains the frames that are ready to be sent and returns their kinds.
fn ready(outlet: &RemoteSendQueue) -> Vec<String> {
    std::iter::from_fn(|| match next(outlet) {
        Poll::Ready(Some(Body::Data(_))) => Some("data".to_string()),
        Poll::Ready(Some(Body::WatermarkMs(at))) => Some(format!("watermark {at}")),
        Poll::Ready(Some(Body::Barrier(barrier))) => Some(format!("barrier {}", barrier.epoch)),
        Poll::Ready(Some(Body::Idle(_))) => Some("idle".to_string()),
        Poll::Ready(Some(Body::End(_))) => Some("end".to_string()),
        Poll::Ready(Some(Body::Left(_))) => Some("left".to_string()),
        Poll::Ready(Some(Body::Open(_))) => Some("open".to_string()),
        Poll::Ready(None) | Poll::Pending => None,
    })
    .collect()
}

fn barrier(epoch: u64) -> StreamElement {
    StreamElement::Barrier(CheckpointBarrier { epoch: Epoch(epoch), completed: Epoch(0), generation: 0 })
}

#[test]
fn nothing_is_sent_before_the_receiver_has_found_its_gate() {
    let remote = remote();
    remote.send(StreamElement::Data(batch(10))).expect("within the credit");
    assert!(next(&remote.outlet).is_pending());
    remote.outlet.mark_accepted();
    assert_eq!(ready(&remote.outlet), ["data"]);
}

#[test]
fn sender_over_its_credit_waits_until_the_task_has_taken_enough() {
    let remote = remote();
    let outlet = remote.send_queue();
    outlet.mark_accepted();
    // An empty channel accepts a batch larger than the whole credit.
    remote.send(StreamElement::Data(batch(CREDIT))).expect("nothing is in flight");
    let first = outlet.bytes_in_flight();
    assert!(first > CREDIT as u64);
    remote.send(barrier(1)).expect("costs nothing");
    let waiting = std::thread::spawn(move || remote.send(StreamElement::Data(batch(10))).map(|()| remote));
    while !outlet.lock().sender_waits {
        std::thread::yield_now();
    }
    outlet.record_consumed_bytes(first / 2);
    assert_eq!(outlet.bytes_in_flight(), first - first / 2, "the second frame is not in");
    outlet.record_consumed_bytes(first);
    let remote = waiting.join().expect("no panic").expect("there is credit");
    assert!((1..1000).contains(&outlet.bytes_in_flight()));
    assert_eq!(ready(&outlet), ["data", "barrier 1", "data"]);
    drop(remote);
}

#[test]
fn unsent_watermarks_and_idle_marks_are_replaced_by_newer_ones() {
    let remote = remote();
    let data = || StreamElement::Data(batch(1));
    let frames = [
        StreamElement::Watermark(1),
        StreamElement::Watermark(2),
        StreamElement::Idle(None),
        StreamElement::Idle(None),
        StreamElement::Watermark(3),
        barrier(1),
        StreamElement::Watermark(4),
        StreamElement::Idle(None),
        data(),
        StreamElement::Watermark(5),
        StreamElement::Watermark(6),
        StreamElement::End,
    ];
    frames.into_iter().for_each(|frame| remote.send(frame).expect("open"));
    remote.outlet.mark_accepted();
    let sent = ["watermark 3", "barrier 1", "watermark 4", "idle", "data", "watermark 6", "end"];
    assert_eq!(ready(&remote.outlet), sent);
    assert_eq!(next(&remote.outlet), Poll::Ready(None));
}

#[test]
fn cancel_before_end_sends_left_and_cancel_after_end_drops_nothing() {
    let early = remote();
    let outlet = early.send_queue();
    outlet.mark_accepted();
    early.send(StreamElement::Data(batch(1))).expect("open");
    drop(early);
    assert_eq!(ready(&outlet), ["left"]);
    assert_eq!(next(&outlet), Poll::Ready(None));

    let never_accepted = remote();
    let outlet = never_accepted.send_queue();
    never_accepted.send(StreamElement::Data(batch(1))).expect("open");
    drop(never_accepted);
    assert_eq!(ready(&outlet), ["left"], "the gate may just have been found");
    assert_eq!(next(&outlet), Poll::Ready(None));

    let ended = remote();
    let outlet = ended.send_queue();
    ended.send(StreamElement::Data(batch(1))).expect("open");
    ended.send(StreamElement::End).expect("open");
    drop(ended);
    outlet.mark_accepted();
    assert_eq!(ready(&outlet), ["data", "end"]);
}

/// Spawns a task that blocks in `send` because it has no credit.
fn waiting(outlet: &Arc<RemoteSendQueue>, remote: RemoteSender) -> std::thread::JoinHandle<Result<(), SendError>> {
    remote.send(StreamElement::Data(batch(CREDIT))).expect("nothing is in flight");
    let waiting = std::thread::spawn(move || remote.send(StreamElement::Data(batch(CREDIT))));
    while !outlet.lock().sender_waits {
        std::thread::yield_now();
    }
    waiting
}

#[test]
fn blocked_sender_is_woken_by_cancel_receiver_exit_or_broken_channel() {
    let broken = Error::new(ErrorCode::Unavailable, "cut");
    let frees: [(&dyn Fn(&RemoteSendQueue), SendError); 3] = [
        (&|outlet| outlet.cancel(), SendError::Closed),
        (&|outlet| outlet.close(), SendError::Closed),
        (&|outlet| outlet.fail(Error::new(ErrorCode::Unavailable, "cut")), SendError::Failed(broken)),
    ];
    for (free, expected) in frees {
        let remote = remote();
        let outlet = remote.send_queue();
        let waiting = waiting(&outlet, remote);
        free(&outlet);
        assert_eq!(waiting.join().expect("no panic"), Err(expected));
    }
}

#[test]
fn oversized_batch_is_split_without_losing_rows() {
    let remote = remote();
    let outlet = remote.send_queue();
    outlet.mark_accepted();
    // At 8 bytes a row the batch has 80 MB, so it is sent in two halves of 40 MB.
    let rows = 10_000_000;
    let sending = std::thread::spawn(move || remote.send(StreamElement::Data(batch(rows))));
    let (mut parts, mut bytes) = (0, 0);
    while parts < 2 {
        match next(&outlet) {
            Poll::Ready(Some(Body::Data(data))) => {
                assert!(data.body.len() <= BATCH_BYTES_MAX);
                (parts, bytes) = (parts + 1, bytes + data.body.len());
                outlet.record_consumed_bytes(u64::MAX);
            }
            Poll::Pending => std::thread::yield_now(),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(sending.join().expect("no panic"), Ok(()));
    assert_eq!(bytes, rows * 8);
}

#[test]
fn slice_of_a_shared_buffer_uses_credit_for_its_wire_size() {
    let texts =
        StringArray::from_iter_values((0..1000).map(|i| if i == 0 { "x".repeat(1 << 20) } else { String::new() }));
    let whole = RecordBatch::try_from_iter([("t", Arc::new(texts) as ArrayRef)]).expect("one column");
    let encoder = IpcBatchEncoder::new(whole.schema(), BatchCompression::None).expect("texts");
    let remote = RemoteSender::new(RemoteSendQueue::new(CREDIT), Arc::new(Mutex::new(encoder)));
    remote.send_batch(whole.slice(0, 10), 100).expect("nothing is in flight");
    assert!(remote.outlet.bytes_in_flight() > 1 << 20, "{}", remote.outlet.bytes_in_flight());
    assert_eq!(whole.column(0).len(), 1000);
}

#[test]
fn announcement_and_final_watermark_replace_no_watermark() {
    let remote = remote();
    let watermarks = [5, i64::MIN, i64::MAX];
    watermarks.iter().for_each(|watermark| remote.send(StreamElement::Watermark(*watermark)).expect("open"));
    remote.outlet.mark_accepted();
    assert_eq!(ready(&remote.outlet), watermarks.map(|watermark| format!("watermark {watermark}")));
}
