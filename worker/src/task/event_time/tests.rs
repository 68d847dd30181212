//! Tests what a task emits for given poll results, without a real source.

use super::window_ends::DownstreamWindowEnds;
use super::{RecentRowsWatermark, RowTimeEvaluator, SourceEmission, SourceEventTime, WatermarkPace};
use crate::connector::{PartitionTimes, PollResult, SourceBatch};
use crate::frame::END_OF_TIME;
use arrow_array::cast::AsArray;
use arrow_array::types::TimestampMillisecondType;
use arrow_array::{ArrayRef, RecordBatch, TimestampMillisecondArray};
use ef_proto::expr::Expr;
use ef_proto::plan::{TimeDomain, WatermarkProgress, WatermarkSpec, WindowKind};
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};
use std::sync::Arc;

const TIME: DataType = DataType::Timestamp(TimestampUnit::Milli);

/// Creates the watermark generator for `WATERMARK FOR ts AS ts`, with an idle timeout of one second.
fn event_time(pace: WatermarkPace, is_bounded: bool) -> SourceEventTime {
    let watermark = WatermarkSpec {
        expr: Expr::column(0, TIME),
        idle_timeout_ms: None,
        max_ahead_ms: None,
        progress: WatermarkProgress::ByRow,
    };
    let schema = Schema::new(vec![Field::new("ts", TIME, false)]);
    let times = RowTimeEvaluator::compile(&watermark, &schema).expect("a time");
    SourceEventTime { idle_timeout_ms: Some(1_000), ..SourceEventTime::with_pace(pace, Some(times), is_bounded) }
}

fn windows_of_100() -> WatermarkPace {
    WatermarkPace::ByRow(DownstreamWindowEnds::from_windows(&[(
        WindowKind::Tumble { size_ms: 100, offset_ms: 0 },
        TimeDomain::Event { column: 0 },
    )]))
}

fn batch(times: &[i64]) -> RecordBatch {
    let column: ArrayRef = Arc::new(TimestampMillisecondArray::from(times.to_vec()));
    RecordBatch::try_from_iter([("ts", column)]).expect("one column")
}

fn rows(steps: impl Iterator<Item = SourceEmission>) -> Vec<Seen> {
    let seen = |step| match step {
        SourceEmission::Rows(rows) if rows.num_rows() == 0 => None,
        SourceEmission::Rows(rows) => {
            Some(Seen::Rows(rows.column(0).as_primitive::<TimestampMillisecondType>().values().to_vec()))
        }
        step => Some(Seen::Other(step)),
    };
    steps.filter_map(seen).collect()
}

#[derive(Debug, PartialEq)]
enum Seen {
    Rows(Vec<i64>),
    Other(SourceEmission),
}

fn sent(times: &[i64]) -> Seen {
    Seen::Rows(times.to_vec())
}

fn watermark(time: i64) -> Seen {
    Seen::Other(SourceEmission::Watermark(time))
}

fn poll(event_time: &mut SourceEventTime, polled: PollResult, source: Option<&dyn PartitionTimes>) -> Vec<Seen> {
    let columns = match &polled {
        PollResult::Batch(batch) => Some(batch.batch.clone()),
        _ => None,
    };
    rows(event_time.on_poll_result(&polled, columns, source, 0).expect("times"))
}

fn read(event_time: &mut SourceEventTime, lane: usize, times: &[i64]) -> Vec<Seen> {
    let batch = SourceBatch { lane, batch: batch(times), errors: None, field_errors: 0, field_error: None, bytes: 0 };
    poll(event_time, PollResult::Batch(batch), None)
}

#[test]
fn a_batch_is_cut_where_a_watermark_makes_its_next_row_late() {
    let mut time = event_time(windows_of_100(), false);
    assert_eq!(poll(&mut time, PollResult::Opened(0), None), []);
    let steps = read(&mut time, 0, &[10, 20, 150, 30, 160]);
    assert_eq!(steps, [sent(&[10, 20, 150]), watermark(150), sent(&[30, 160]), watermark(160)]);
    assert_eq!(rows(time.on_end_of_input()), [watermark(END_OF_TIME)]);
}

#[test]
fn late_rows_of_a_leading_file_wait_until_all_files_catch_up() {
    let mut time = event_time(windows_of_100(), true);
    assert_eq!(poll(&mut time, PollResult::Opened(0), None), [Seen::Other(SourceEmission::Announce)]);
    assert_eq!(poll(&mut time, PollResult::Opened(1), None), []);
    assert_eq!(read(&mut time, 0, &[10, 150, 30]), [sent(&[10, 150])], "30 is late in its file");
    let position = time.encode_position_with_parked_rows(b"{}".to_vec()).expect("encodes");
    assert!(position.len() > 2 && position.ends_with(b"{}"), "the checkpoint has the row that waits");
    assert_eq!(read(&mut time, 1, &[20, 140]), [sent(&[20, 140]), watermark(140)]);
    let steps = read(&mut time, 1, &[170]);
    assert_eq!(steps, [sent(&[170]), watermark(150), sent(&[30]), watermark(150)]);
}

#[test]
fn partition_without_rows_becomes_idle_after_the_timeout() {
    let mut time = event_time(windows_of_100(), false);
    poll(&mut time, PollResult::Opened(0), None);
    poll(&mut time, PollResult::Opened(1), None);
    assert_eq!(read(&mut time, 0, &[10]), [sent(&[10])]);
    time.add_time_without_input(900);
    assert_eq!(rows(time.on_empty_poll(0)), []);
    assert_eq!(read(&mut time, 0, &[20]), [sent(&[20])]);
    time.add_time_without_input(100);
    assert_eq!(rows(time.on_empty_poll(0)), [watermark(20)]);
    time.add_time_without_input(900);
    assert_eq!(rows(time.on_empty_poll(0)), [Seen::Other(SourceEmission::Idle(Some(1_000)))]);
}

/// A test source whose partition 0 had watermark 70 at the checkpoint, and whose remaining rows start at time 40.
struct FixedPartitionTimes;

impl PartitionTimes for FixedPartitionTimes {
    fn oldest_unread_time_ms(&self, _: usize) -> Option<i64> {
        Some(40)
    }

    fn save_watermarks(&mut self, _: &[i64]) {}

    fn restored_watermark(&self, _: usize) -> Option<i64> {
        Some(70)
    }
}

#[test]
fn restored_partition_judges_lateness_by_its_checkpointed_watermark() {
    let mut time = event_time(windows_of_100(), true);
    poll(&mut time, PollResult::Opened(0), Some(&FixedPartitionTimes));
    assert_eq!(time.partition_watermarks(), [70]);
}

#[test]
fn a_source_that_looks_ahead_holds_the_watermark_at_its_oldest_row() {
    let mut time = event_time(WatermarkPace::LookAhead(RecentRowsWatermark::new(2)), true);
    assert!(time.needs_prescan());
    assert_eq!(rows(time.on_start()), [Seen::Other(SourceEmission::Announce)]);
    poll(&mut time, PollResult::Opened(0), Some(&FixedPartitionTimes));
    let batch = SourceBatch {
        lane: 0,
        batch: batch(&[90, 95, 99]),
        errors: None,
        field_errors: 0,
        field_error: None,
        bytes: 0,
    };
    assert_eq!(
        poll(&mut time, PollResult::Batch(batch), Some(&FixedPartitionTimes)),
        [sent(&[90, 95, 99]), watermark(40)]
    );
}

#[test]
fn closed_files_advance_to_their_greatest_watermark_also_after_a_restart() {
    let monitoring = || SourceEventTime { closes_idle_partitions: true, ..event_time(windows_of_100(), false) };
    let mut before = monitoring();
    for polled in [
        PollResult::Opened(0),
        PollResult::Opened(1),
        PollResult::Watermark(0, 900),
        PollResult::Watermark(1, 200),
        PollResult::Closed(0),
    ] {
        before.on_poll_result(&polled, None, None, 0).unwrap();
    }
    assert_eq!(before.on_empty_poll(0).next(), None, "the second file is still open");

    let mut restarted = monitoring();
    restarted.restore_watermark(before.greatest_watermark());
    before.on_poll_result(&PollResult::Closed(1), None, None, 0).unwrap();
    for mut time in [before, restarted] {
        assert_eq!(Vec::from_iter(time.on_empty_poll(0)), [SourceEmission::Watermark(900)]);
    }
}
