//! Tests a source task's event time on real files. With look-ahead, no row of a bounded input is late, for any row
//! order, file split or crash point. With per-row watermarks, exactly the rows that are late by definition are.

use super::super::{
    OperatorOrSink, OperatorOutputs, OutputEdge, OutputTarget, SourceTask, TaskControlMessage, TaskEventSender,
    TaskExit, TaskNode, TaskToAgentEvent,
};
use super::window_ends::DownstreamWindowEnds;
use super::{
    ParkedLateRows, RecentRowsWatermark, RowTimeEvaluator, SettledTimeTracker, SourceEventTime, WatermarkPace,
};
use crate::connector::{PollResult, Sink, Source, SourceBatch, SubtaskContext, source};
use crate::error::Result;
use crate::exchange::{GateSender, InputGate, create_input_gate};
use crate::expr::CompiledCalc;
use crate::frame::END_OF_TIME;
use crate::metrics::OperatorMetrics;
use crate::operator::{OperatorContext, StreamOperator};
use crate::state::{KeyedStateStore, MemoryStore};
use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, TimestampMillisecondType};
use arrow_array::{Array, ArrayRef, Int64Array, RecordBatch, TimestampMillisecondArray};
use ef_proto::connector::{FileCompression, FilesystemSourceOptions, JsonOptions, SourceConnector, TableFormat};
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue};
use ef_proto::ids::{Epoch, OperatorId, SubtaskId};
use ef_proto::plan::{self, Calc, EdgeOutput, TimeDomain, WindowKind};
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::collections::VecDeque;
use std::fmt::Write;
use std::path::Path;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

const TIME: DataType = DataType::Timestamp(TimestampUnit::Milli);
const DELAY_MS: i64 = 5_000;
const MINUTE: i64 = 60_000;

/// The input that a source's downstream operator received: each row's number and time, with the watermark at its arrival.
#[derive(Clone, Debug)]
struct ObservedInput {
    rows: Vec<(i64, Option<i64>, i64)>,
    watermark: i64,
    /// The watermark of each notification that the source had no more rows for now.
    settled: Vec<i64>,
}

/// An operator that records its input. After `rows` rows it triggers a checkpoint, and saves what it had seen by then.
struct RecordingOperator {
    seen: Arc<Mutex<ObservedInput>>,
    kept: Arc<Mutex<Option<ObservedInput>>>,
    trigger: Option<(usize, GateSender<TaskControlMessage>)>,
}

impl StreamOperator for RecordingOperator {
    fn on_batch(&mut self, _: usize, batch: RecordBatch, _: &mut OperatorContext<'_>) -> Result<()> {
        let mut seen = self.seen.lock().expect("no panic");
        let (numbers, times) =
            (batch.column(0).as_primitive::<Int64Type>(), batch.column(1).as_primitive::<TimestampMillisecondType>());
        let watermark = seen.watermark;
        seen.rows.extend(
            (0..batch.num_rows())
                .map(|row| (numbers.value(row), times.is_valid(row).then(|| times.value(row)), watermark)),
        );
        if let Some((_, sender)) = self.trigger.take_if(|(rows, _)| *rows <= seen.rows.len()) {
            sender.send_control(TaskControlMessage::Trigger(Epoch(1), 0));
        }
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64, _: &mut OperatorContext<'_>) -> Result<()> {
        let mut seen = self.seen.lock().expect("no panic");
        seen.watermark = seen.watermark.max(watermark);
        Ok(())
    }

    fn on_input_caught_up(&mut self, watermark: i64, _: &mut OperatorContext<'_>) -> Result<()> {
        self.seen.lock().expect("no panic").settled.push(watermark);
        Ok(())
    }

    fn snapshot(&mut self, _: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        *self.kept.lock().expect("no panic") = Some(self.seen.lock().expect("no panic").clone());
        Ok(Vec::new())
    }
}

struct Job<'a> {
    path: &'a Path,
    split_bytes: u64,
    parallelism: u32,
    pace: &'a dyn Fn() -> WatermarkPace,
}

impl Job<'_> {
    fn plan(&self) -> plan::Source {
        let physical = Schema::new(vec![Field::new("n", DataType::Int64, false), Field::new("ts", TIME, true)]);
        let delay = Expr::literal(
            LiteralValue::Interval { months: 0, days: 0, nanos: DELAY_MS * 1_000_000 },
            DataType::Interval,
        );
        let expr = Expr {
            kind: ExprKind::Binary { op: BinaryOp::Sub, left: Box::new(Expr::column(1, TIME)), right: Box::new(delay) },
            ty: TIME,
        };
        plan::Source {
            table: "t".into(),
            connector: SourceConnector::Filesystem(FilesystemSourceOptions {
                path: self.path.to_str().expect("text").into(),
                monitor_interval_ms: None,
                compression: FileCompression::Auto,
                split_bytes: self.split_bytes,
                keep_truncated: None,
            }),
            format: Some(TableFormat::Json(JsonOptions::default())),
            metadata: vec![],
            project: vec![Expr::column(0, DataType::Int64), Expr::column(1, TIME)],
            watermark: Some(plan::WatermarkSpec {
                expr,
                idle_timeout_ms: None,
                max_ahead_ms: None,
                progress: plan::WatermarkProgress::LookAhead,
            }),
            physical,
        }
    }

    /// Runs one subtask to its end, or until its checkpoint, in which case its position is returned too.
    fn run(
        &self,
        index: u32,
        restored: &[Vec<u8>],
        stop_at: Option<usize>,
        watermark: i64,
    ) -> (ObservedInput, Option<Vec<u8>>) {
        let plan = self.plan();
        let place = SubtaskContext {
            index,
            parallelism: self.parallelism,
            incarnation: 0,
            ..SubtaskContext::for_table("j", "t")
        };
        let (mut parked, mut restored) = (ParkedLateRows::default(), restored.to_vec());
        for blob in &mut restored {
            parked.restore_and_strip_from_blob(blob, &plan.physical.to_arrow()).expect("rows that have waited");
        }
        let source = source(&plan, &place, &restored, Box::new(|| 0)).expect("opens");
        let gate = create_input_gate::<TaskControlMessage>(0, 1 << 20);
        let seen = Arc::new(Mutex::new(ObservedInput { rows: vec![], watermark, settled: vec![] }));
        let kept = Arc::new(Mutex::new(None));
        let trigger = stop_at.map(|rows| (rows, gate.sender(0)));
        let watches =
            OperatorOrSink::Operator(Box::new(RecordingOperator { seen: seen.clone(), kept: kept.clone(), trigger }));
        let (events, mut task_events) = tokio::sync::mpsc::channel(16);
        let control = gate.sender(0);
        let time = RowTimeEvaluator::compile(plan.watermark.as_ref().expect("above"), &plan.physical).expect("a time");
        let event_time = SourceEventTime { parked, ..SourceEventTime::with_pace((self.pace)(), Some(time), true) };
        let task = task(source, &plan, event_time, watches, gate, events);
        let running = std::thread::spawn(move || run_task(task));
        let mut position = None;
        while let Some(event) = task_events.blocking_recv() {
            match event {
                TaskToAgentEvent::Snapshot { mut nodes, .. } => {
                    position = Some(nodes.swap_remove(0).blob);
                    break;
                }
                TaskToAgentEvent::Ended { .. } if stop_at.is_none() => break,
                TaskToAgentEvent::Ended { .. } => control.send_control(TaskControlMessage::Trigger(Epoch(1), 0)),
                other => panic!("{other:?}"),
            }
        }
        control.cancel(TaskControlMessage::Cancel);
        match running.join().expect("no panic") {
            TaskExit::Cancelled => {}
            TaskExit::Failed(_, error) => panic!("{error}"),
        }
        let kept = kept.lock().expect("no panic").take();
        let seen = seen.lock().expect("no panic").clone();
        // Rows after the checkpoint are discarded, as in a crash.
        (if position.is_some() { kept.unwrap_or(seen) } else { seen }, position)
    }
}

/// Creates a source task with one downstream node.
fn task(
    source: Box<dyn Source>,
    plan: &plan::Source,
    event_time: SourceEventTime,
    below: OperatorOrSink,
    gate: InputGate<TaskControlMessage>,
    events: TaskEventSender,
) -> SourceTask {
    let [subtask, lower] = [1, 2].map(|operator| SubtaskId { operator: OperatorId(operator), index: 0 });
    let outputs =
        |operator, outs| OperatorOutputs { operator, edges: outs, metrics: OperatorMetrics::new(), now_ms: 0 };
    let store = Box::new(MemoryStore::new(String::new(), 0..0));
    let below = TaskNode::new(lower, "below".into(), below, store, outputs(lower.operator, vec![]), 1 << 20);
    let out = OutputEdge {
        is_muted: false,
        drops_repeats: false,
        output: EdgeOutput::Main,
        target: OutputTarget::Node(Box::new(below)),
    };
    let calc = Calc { filter: None, project: plan.project.clone() };
    SourceTask {
        debloater: Default::default(),
        subtask,
        name: "source".into(),
        source,
        skip_replay_bug: None,
        projection: CompiledCalc::compile(&calc, &plan.physical, &plan.physical).expect("columns"),
        event_time,
        outputs: outputs(subtask.operator, vec![out]),
        gate,
        clock: Arc::new(|| 0),
        events,
        stop_at_start: None,
        awaited_table_copies: Default::default(),
        outlasts_input: false,
        defers_checkpoints: false,
        table_load: None,
        sinks_needing_positions: Vec::new(),
        state: Default::default(),
    }
}

/// A source that returns these poll results and then ends.
struct ScriptedPollSource(VecDeque<PollResult>);

impl Source for ScriptedPollSource {
    fn poll(&mut self, _: &[i64]) -> Result<PollResult> {
        Ok(self.0.pop_front().unwrap_or(PollResult::End))
    }

    fn position(&self) -> Result<Vec<u8>> {
        Ok(vec![])
    }

    fn is_bounded(&self) -> bool {
        false
    }
}

fn row(plan: &plan::Source, lane: usize, n: i64) -> PollResult {
    let columns: Vec<ArrayRef> =
        vec![Arc::new(Int64Array::from(vec![n])), Arc::new(TimestampMillisecondArray::from(vec![Some(n)]))];
    let batch = RecordBatch::try_new(plan.physical.to_arrow(), columns).expect("a row");
    PollResult::Batch(SourceBatch { lane, batch, errors: None, field_errors: 0, field_error: None, bytes: 0 })
}

/// A sink with capacity for a limited number of rows.
struct LimitedCapacitySink {
    room: Arc<AtomicUsize>,
    rows: Arc<AtomicUsize>,
}

impl Sink for LimitedCapacitySink {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        self.rows.fetch_add(batch.num_rows(), Ordering::SeqCst);
        Ok(())
    }

    fn prepare(&mut self, _: Epoch) -> Result<Vec<u8>> {
        Ok(vec![])
    }

    fn lacks_space(&mut self) -> Result<bool> {
        Ok(self.rows.load(Ordering::SeqCst) >= self.room.load(Ordering::SeqCst))
    }
}

fn run_task(task: SourceTask) -> TaskExit {
    let clock = task.clock.clone();
    crate::task::run_on_thread(Box::new(task), &clock)
}

#[test]
fn checkpoints_continue_while_a_sink_is_full() {
    let plan = Job { path: Path::new(""), split_bytes: 0, parallelism: 1, pace: &|| WatermarkPace::AtEnd }.plan();
    let script = std::iter::once(PollResult::Opened(0)).chain((0..5).map(|n| row(&plan, 0, n)));
    let (room, rows) = (Arc::new(AtomicUsize::new(2)), Arc::new(AtomicUsize::new(0)));
    let sink = OperatorOrSink::Sink(Box::new(LimitedCapacitySink { room: room.clone(), rows: rows.clone() }));
    let (events, mut task_events) = tokio::sync::mpsc::channel(16);
    let gate = create_input_gate::<TaskControlMessage>(0, 1 << 20);
    let control = gate.sender(0);
    let event_time = SourceEventTime::with_pace(WatermarkPace::AtEnd, None, true);
    let mut task = task(Box::new(ScriptedPollSource(script.collect())), &plan, event_time, sink, gate, events);
    let time = AtomicI64::new(0);
    task.clock = Arc::new(move || time.fetch_add(10, Ordering::SeqCst));
    let running = std::thread::spawn(move || run_task(task));
    while rows.load(Ordering::SeqCst) < 2 {
        std::thread::yield_now();
    }
    control.send_control(TaskControlMessage::Trigger(Epoch(1), 0));
    assert!(matches!(task_events.blocking_recv(), Some(TaskToAgentEvent::Snapshot { epoch: Epoch(1), .. })));
    assert_eq!(rows.load(Ordering::SeqCst), 2, "no row is read while the sink is full");
    room.store(usize::MAX, Ordering::SeqCst);
    assert!(matches!(task_events.blocking_recv(), Some(TaskToAgentEvent::Ended { .. })));
    assert_eq!(rows.load(Ordering::SeqCst), 5);
    control.cancel(TaskControlMessage::Cancel);
    assert!(matches!(running.join().expect("no panic"), TaskExit::Cancelled));
}

/// Runs a source that returns the scripted poll results, and returns what the downstream operator saw.
fn seen(script: impl FnOnce(&plan::Source) -> Vec<PollResult>) -> ObservedInput {
    let plan = Job { path: Path::new(""), split_bytes: 0, parallelism: 1, pace: &|| WatermarkPace::AtEnd }.plan();
    let script = Box::new(ScriptedPollSource(script(&plan).into()));
    let seen = Arc::new(Mutex::new(ObservedInput { rows: vec![], watermark: i64::MIN, settled: vec![] }));
    let (events, mut task_events) = tokio::sync::mpsc::channel(16);
    let watches = OperatorOrSink::Operator(Box::new(RecordingOperator {
        seen: seen.clone(),
        kept: Arc::default(),
        trigger: None,
    }));
    let gate = create_input_gate::<TaskControlMessage>(0, 1 << 20);
    let control = gate.sender(0);
    let event_time = SourceEventTime::with_pace(WatermarkPace::ByRow(Default::default()), None, false);
    let event_time = SourceEventTime { settling: SettledTimeTracker::new(true), ..event_time };
    let task = task(script, &plan, event_time, watches, gate, events);
    let running = std::thread::spawn(move || run_task(task));
    assert!(matches!(task_events.blocking_recv(), Some(TaskToAgentEvent::Ended { .. })));
    control.cancel(TaskControlMessage::Cancel);
    assert!(matches!(running.join().expect("no panic"), TaskExit::Cancelled));
    seen.lock().expect("no panic").clone()
}

#[test]
fn source_watermarks_are_used_if_the_table_declares_none() {
    let seen = seen(|plan| {
        let row = |lane, n| row(plan, lane, n);
        vec![
            PollResult::Opened(0),
            PollResult::Opened(1),
            PollResult::Watermark(0, 50),
            // This row arrives before any watermark, because partition 1 has not sent one yet.
            row(0, 1),
            PollResult::Watermark(1, 20),
            row(0, 2),
            PollResult::Watermark(1, 10),
            row(1, 3),
            PollResult::Quiet(1),
            row(0, 4),
            PollResult::Watermark(1, 30),
            PollResult::Watermark(0, 60),
            row(1, 5),
            PollResult::Watermark(1, 70),
            row(1, 6),
        ]
    });
    let times: Vec<(i64, i64)> = seen.rows.iter().map(|(n, _, watermark)| (*n, *watermark)).collect();
    assert_eq!(times, [(1, i64::MIN), (2, 19), (3, 19), (4, 49), (5, 49), (6, 59)]);
}

#[test]
fn rows_of_an_idle_partition_do_not_make_downstream_wait() {
    let (mark, quiet, wait) = (|time| PollResult::Watermark(0, time), || PollResult::Quiet(0), || PollResult::Wait(1));
    let idle = |plan: &plan::Source| {
        vec![PollResult::Opened(0), row(plan, 0, 50), mark(50), wait(), quiet(), row(plan, 0, 20), wait()]
    };
    // The source reports twice that it has no more rows at time 50: once before the partition becomes idle, and once
    // when it does.
    assert_eq!(seen(idle).settled, [50, 50]);
    let back = |plan: &plan::Source| vec![PollResult::Opened(0), mark(50), quiet(), mark(50), row(plan, 0, 50), wait()];
    assert_eq!(seen(back).settled, [50, 50]);
}

/// Writes rows to a file. `pad` adds unused bytes to each row, so that a file spans several pre-scan chunks.
fn write(path: &Path, rows: &[(i64, Option<i64>)], pack: bool, pad: usize) {
    let mut text = String::new();
    for (n, time) in rows {
        let time = time.map_or("null".into(), |time| {
            let (seconds, millis) = (time.div_euclid(1000), time.rem_euclid(1000));
            let (day, second) = (seconds.div_euclid(86_400), seconds.rem_euclid(86_400));
            format!(
                "\"2026-03-{:02} {:02}:{:02}:{:02}.{millis:03}\"",
                day + 1,
                second / 3600,
                second / 60 % 60,
                second % 60
            )
        });
        writeln!(text, "{{\"n\":{n},\"ts\":{time},\"pad\":\"{:pad$}\"}}", "").expect("memory");
    }
    let bytes = if pack { zstd::encode_all(text.as_bytes(), 1).expect("memory") } else { text.into_bytes() };
    std::fs::write(path, bytes).expect("writable");
}

/// Generates a month of rows, a few seconds apart, in one of the orders found in real files.
fn rows(rng: &mut SmallRng, count: i64) -> (&'static str, Vec<(i64, Option<i64>)>) {
    let step = 28 * 86_400_000 / count;
    let mut rows: Vec<(i64, Option<i64>)> =
        (0..count).map(|n| (n, Some(n * step + rng.random_range(0..DELAY_MS)))).collect();
    let day = |(_, time): &(i64, Option<i64>)| time.map_or(0, |time| time / 86_400_000 + 1);
    let order = match rng.random_range(0..7) {
        0 => "in order",
        1 => {
            rows.reverse();
            "newest first"
        }
        2 => {
            rows.sort_by_key(|(n, _)| n % 7);
            "by device"
        }
        3 => {
            rows.sort_by_key(|row| day(row).to_string());
            "1, 10, 11, 2"
        }
        4 => {
            rows.shuffle(rng);
            "none"
        }
        5 => {
            let end = rows.len() / 3;
            rows[end].1 = Some(30 * 86_400_000);
            "one clock ahead"
        }
        _ => {
            // Simulate a device that was offline and sends its backlog late.
            let (from, to) = (rows.len() / 4, rows.len() / 4 + 2000);
            rows[from..to].iter_mut().for_each(|(_, time)| *time = time.map(|time| time - 5 * 86_400_000));
            "a gap filled later"
        }
    };
    (0..count / 100).for_each(|_| {
        let at = rng.random_range(0..rows.len());
        rows[at].1 = None;
    });
    (order, rows)
}

#[test]
fn no_row_of_bounded_files_is_late() {
    for seed in 0..28 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (order, rows) = rows(&mut rng, 30_000);
        let files = [1, 1, 2, 5][rng.random_range(0..4)];
        let packed = rng.random_bool(0.2);
        for (file, rows) in rows.chunks(rows.len().div_ceil(files)).enumerate() {
            write(&dir.path().join(format!("f{file}{}", if packed { ".zst" } else { "" })), rows, packed, 100);
        }
        let pace: &dyn Fn() -> WatermarkPace = &|| WatermarkPace::LookAhead(RecentRowsWatermark::new(2_000));
        let split_bytes = rng.random_range(30_000..9_000_000);
        let job = |parallelism| Job { path: dir.path(), split_bytes, parallelism, pace };
        let parallelism = rng.random_range(1..4);
        let what = format!("seed {seed}: {order}, {files} files, packed {packed}, {split_bytes} of {parallelism}");
        let mut all: Vec<(i64, Option<i64>, i64)> = Vec::new();
        let stops = rng.random_bool(0.5);
        let (mut positions, mut watermark) = (Vec::new(), END_OF_TIME);
        for index in 0..parallelism {
            let stop_at = stops.then(|| rng.random_range(1..30_000 / parallelism as usize));
            let (seen, position) = job(parallelism).run(index, &[], stop_at, i64::MIN);
            all.extend(seen.rows);
            positions.extend(position);
            watermark = watermark.min(seen.watermark);
        }
        if stops {
            let parallelism = rng.random_range(1..4);
            for index in 0..parallelism {
                all.extend(job(parallelism).run(index, &positions, None, watermark).0.rows);
            }
        }
        if let Some((n, time, watermark)) =
            all.iter().find(|(_, time, watermark)| time.is_some_and(|t| t <= *watermark))
        {
            panic!("{what}, stopped {stops}: row {n} at {time:?} behind {watermark}");
        }
        let mut found: Vec<i64> = all.iter().map(|(n, ..)| *n).collect();
        found.sort_unstable();
        assert_eq!(found, (0..30_000).collect::<Vec<_>>(), "{what}");
    }
}

#[test]
fn event_time_advances_for_sorted_rows_and_sortable_file_parts() {
    for (order, sort) in [("in order", 1), ("newest first", -1)] {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut rows: Vec<(i64, Option<i64>)> = (0..60_000).map(|n| (n, Some(n * 1000))).collect();
        rows.sort_by_key(|(n, _)| n * sort);
        write(&dir.path().join("f"), &rows, false, 300);
        let pace: &dyn Fn() -> WatermarkPace = &|| WatermarkPace::LookAhead(RecentRowsWatermark::new(2_000));
        let job = Job { path: dir.path(), split_bytes: 1 << 30, parallelism: 1, pace };
        let (seen, _) = job.run(0, &[], None, i64::MIN);
        // Measure how many rows are held in open windows at a time.
        let waiting = |(_, time, watermark): &(i64, Option<i64>, i64)| time.expect("all have one") - watermark;
        let behind = seen.rows.iter().filter(|row| row.2 > i64::MIN).map(waiting).max().expect("event time advances");
        let before = seen.rows.iter().filter(|row| row.2 == i64::MIN).count();
        assert!(behind <= 30_000 * 1000 && before <= 20_000, "{order}: {behind} ms behind, {before} rows before");
    }
}

/// Uses `WATERMARK FOR ts AS ts - INTERVAL '5' SECOND` and one-minute windows.
#[test]
fn lateness_is_decided_per_file_however_files_are_read() {
    let end = |time: i64| (time.div_euclid(MINUTE) + 1) * MINUTE;
    for seed in 0..10 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut expected = Vec::new();
        // Generate files that cover about the same period, and one that is a day ahead of the others.
        for file in 0..[1, 1, 2, 4][rng.random_range(0..4)] {
            let start = 86_400_000 + if file == 3 { 86_400_000 } else { rng.random_range(0..10 * MINUTE) };
            let rows: Vec<(i64, Option<i64>)> = (0..rng.random_range(9_000..25_000))
                .map(|n| {
                    let late = if rng.random_bool(0.05) { rng.random_range(0..10 * MINUTE) } else { 0 };
                    (file * 100_000 + n, Some(start + n * 500 - late))
                })
                .collect();
            let packed = rng.random_bool(0.3);
            write(&dir.path().join(format!("f{file}{}", if packed { ".zst" } else { "" })), &rows, packed, 0);
            let mut most = i64::MIN / 2;
            for (n, time) in rows.iter().map(|(n, time)| (*n, time.expect("all have one"))) {
                if end(time) <= most - DELAY_MS {
                    expected.push(n);
                }
                most = most.max(time);
            }
        }
        let pace: &dyn Fn() -> WatermarkPace = &|| {
            let window = WindowKind::Tumble { size_ms: MINUTE, offset_ms: 0 };
            WatermarkPace::ByRow(DownstreamWindowEnds::from_windows(&[(window, TimeDomain::Event { column: 1 })]))
        };
        let job = Job { path: dir.path(), split_bytes: rng.random_range(1_000..2_000_000), parallelism: 1, pace };
        let (first, position) = job.run(0, &[], Some(rng.random_range(1..40_000)), i64::MIN);
        let position = position.expect("it was stopped, or has ended");
        let (rest, _) = job.run(0, &[position], None, first.watermark);
        let late = |(_, time, watermark): &&(i64, Option<i64>, i64)| end(time.expect("all have one")) - 1 <= *watermark;
        let all = || first.rows.iter().chain(&rest.rows);
        let mut found: Vec<i64> = all().filter(late).map(|(n, ..)| *n).collect();
        found.sort_unstable();
        assert_eq!(found, expected, "seed {seed}");
        assert!(expected.len() > 200 && all().count() >= 9_000, "{}", expected.len());
    }
}
