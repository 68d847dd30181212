//! Compares windows with a naive recomputation, using random rows, disorder, batch splits, watermarks, restarts and spills.

mod deltas;
mod pauses;
mod restores;
mod slices;
mod sliding;
mod unmerged;
mod zones;

use super::*;
use crate::operator::testing::*;
use crate::state::StateStoreKind;
use arrow_array::TimestampMillisecondArray;
use ef_proto::plan::AggregateCall;
use ef_proto::schema::{Field, TimestampUnit};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

fn plan(
    window: &WindowKind,
    keys: &[usize],
    phase: AggregationPhase,
    aggregates: &[AggregateCall],
) -> plan::WindowAggregate {
    plan::WindowAggregate {
        window: window.clone(),
        time: TimeDomain::Event { column: TIME },
        ltz: false,
        zone: None,
        keys: keys.to_vec(),
        aggregates: aggregates.to_vec(),
        phase,
        late_output: phase == AggregationPhase::Single,
    }
}

const BOUNDS: [(&str, DataType); 3] = [
    ("window_start", DataType::Timestamp(TimestampUnit::Milli)),
    ("window_end", DataType::Timestamp(TimestampUnit::Milli)),
    ("window_time", DataType::Timestamp(TimestampUnit::Milli)),
];

/// Naively computes the windows that contain `time`, sorted by end.
fn windows_of(window: &WindowKind, time: i64) -> Vec<(i64, i64)> {
    let mut all = Vec::new();
    match *window {
        WindowKind::Tumble { size_ms, offset_ms } => {
            let start = (time - offset_ms).div_euclid(size_ms) * size_ms + offset_ms;
            all.push((start, start + size_ms));
        }
        WindowKind::Hop { size_ms, slide_ms, offset_ms } => {
            let last = (time - offset_ms).div_euclid(slide_ms) * slide_ms + offset_ms;
            let mut start = last;
            while start + size_ms > time {
                all.push((start, start + size_ms));
                start -= slide_ms;
            }
        }
        WindowKind::Cumulate { max_ms, step_ms, offset_ms } => {
            let start = (time - offset_ms).div_euclid(max_ms) * max_ms + offset_ms;
            all.extend((1..=max_ms / step_ms).map(|i| (start, start + i * step_ms)).filter(|(_, end)| *end > time));
        }
        _ => unreachable!(),
    }
    all.sort_by_key(|(_, end)| *end);
    all
}

struct Oracle {
    window: WindowKind,
    keys: Vec<usize>,
    aggregates: Vec<AggregateCall>,
    rows: Vec<(Vec<TestValue>, i64)>,
    watermark: i64,
    late: u64,
    /// Injects a bug into the reference, to prove that the comparison detects it: a row counts as late as soon as its
    /// first window has fired.
    broken: bool,
    out: Vec<Vec<TestValue>>,
}

impl Oracle {
    fn row(&mut self, row: &[TestValue]) {
        let TestValue::Int(time) = row[TIME] else { return };
        let windows = windows_of(&self.window, time);
        let verdict = if self.broken { windows.first() } else { windows.last() };
        match verdict {
            Some((_, end)) if *end - 1 <= self.watermark => self.late += 1,
            Some(_) => self.rows.push((row.to_vec(), time)),
            None => {}
        }
    }

    fn watermark(&mut self, watermark: i64) {
        let mut due: Vec<(i64, i64)> = self
            .rows
            .iter()
            .flat_map(|(_, time)| windows_of(&self.window, *time))
            .filter(|(_, end)| end - 1 > self.watermark && end - 1 <= watermark)
            .map(|(start, end)| (end, start))
            .collect();
        due.sort_unstable();
        due.dedup();
        for (end, start) in due {
            let inside: Vec<&Vec<TestValue>> =
                self.rows.iter().filter(|(_, time)| start <= *time && *time < end).map(|(row, _)| row).collect();
            for mut row in naive_groups(&self.keys, &self.aggregates, &inside) {
                row.extend([TestValue::Int(start), TestValue::Int(end), TestValue::Int(end - 1)]);
                self.out.push(row);
            }
        }
        self.watermark = watermark;
    }
}

/// The input schema of a two-phase aggregation's global phase: keys, partial states, `slice_end` and row count.
fn partial(keys: &[usize], aggregates: &[AggregateCall]) -> Schema {
    let mut partial = output(keys, &[], &[]);
    for of in aggregates {
        partial.fields.extend(of.state_types().into_iter().map(|ty| Field::new("state", ty, true)));
    }
    partial.fields.push(Field::new("slice_end", DataType::Int64, false));
    partial.fields.push(Field::new("rows", DataType::Int64, false));
    partial
}

/// Forwards the collected partial results to the global phase.
fn pass_on(between: &mut OperatorTestEnv, global: &mut WindowAggregateOperator, out: &mut OperatorTestEnv) {
    for batch in std::mem::take(&mut between.sink.main) {
        global.on_batch(0, batch, &mut out.scope()).unwrap();
    }
}

/// Runs one random input and returns whether the operator matches the naive reference. For a two-phase aggregation,
/// `first` is the phase before the global one.
fn agrees(
    seed: u64,
    window: &WindowKind,
    keys: &[usize],
    first: Option<AggregationPhase>,
    kind: StateStoreKind,
    broken: bool,
) -> bool {
    let mut rng = SmallRng::seed_from_u64(seed);
    let two_phase = first.is_some();
    let aggregates = aggregates(two_phase);
    let result = output(keys, &aggregates, &BOUNDS);
    let phase = if two_phase { AggregationPhase::Global } else { AggregationPhase::Single };
    let partial = partial(keys, &aggregates);
    let global_keys: Vec<usize> = if two_phase { (0..keys.len()).collect() } else { keys.to_vec() };
    let global_input = if two_phase { partial.clone() } else { input() };
    let make = || {
        WindowAggregateOperator::new(&plan(window, &global_keys, phase, &aggregates), &global_input, &result, 16, 0..16)
            .unwrap()
    };
    let first = first.unwrap_or(AggregationPhase::Local);
    let make_below = || {
        WindowAggregateOperator::new(&plan(window, keys, first, &aggregates), &input(), &partial, 16, 0..16).unwrap()
    };
    let mut below = make_below();
    let mut between =
        OperatorTestEnv::new(if first == AggregationPhase::Slices { kind } else { StateStoreKind::Memory });
    below.restore(&mut between.store, &[]).unwrap();
    let mut operator = make();
    let mut out = OperatorTestEnv::new(kind);
    operator.restore(&mut out.store, &[]).unwrap();
    let mut oracle = Oracle {
        window: window.clone(),
        keys: keys.to_vec(),
        aggregates: aggregates.clone(),
        rows: Vec::new(),
        watermark: i64::MIN,
        late: 0,
        broken,
        out: Vec::new(),
    };
    let (mut now, mut watermark, mut late) = (0i64, i64::MIN, 0);
    for _ in 0..30 {
        let rows: Vec<Vec<TestValue>> = (0..rng.random_range(0..40))
            .map(|_| {
                now += rng.random_range(0..3);
                let time = now - rng.random_range(0..25);
                let mut row = random_row(&mut rng, time);
                if rng.random_bool(0.03) {
                    row[TIME] = TestValue::Null;
                }
                row
            })
            .collect();
        rows.iter().for_each(|row| oracle.row(row));
        let batch = batch_of(&rows);
        if two_phase {
            below.on_batch(0, batch, &mut between.scope()).unwrap();
        } else {
            operator.on_batch(0, batch, &mut out.scope()).unwrap();
        }
        match rng.random_range(0..6) {
            0 | 1 => {
                watermark = watermark.max(now - rng.random_range(0..20));
                // The global phase decides lateness, so it must first receive what the local phase still holds.
                below.before_barrier(&mut between.scope()).unwrap();
                below.on_watermark(watermark, &mut between.scope()).unwrap();
                pass_on(&mut between, &mut operator, &mut out);
                operator.on_watermark(watermark, &mut out.scope()).unwrap();
                oracle.watermark(watermark);
            }
            2 => {
                below.before_barrier(&mut between.scope()).unwrap();
                pass_on(&mut between, &mut operator, &mut out);
                late += operator.time_status().untimely.late_rows + below.time_status().untimely.late_rows;
                let mut fresh = make_below();
                restart(&mut below, &mut fresh, &mut between);
                below = fresh;
                let mut fresh = make();
                restart(&mut operator, &mut fresh, &mut out);
                operator = fresh;
            }
            3 if kind == StateStoreKind::Disk => {
                operator.spill(&mut out.store).unwrap();
                if first == AggregationPhase::Slices {
                    below.spill(&mut between.store).unwrap();
                }
            }
            5 => {
                below.on_input_idle(None);
                below.before_barrier(&mut between.scope()).unwrap();
                pass_on(&mut between, &mut operator, &mut out);
            }
            4 if rng.random_bool(0.2) => now += 1_000_000,
            _ => {}
        }
    }
    below.on_watermark(END_OF_TIME, &mut between.scope()).unwrap();
    pass_on(&mut between, &mut operator, &mut out);
    let results = |out: &OperatorTestEnv| out.sink.main.iter().map(|batch| batch.num_rows() as u64).sum::<u64>();
    let (open, before) = (operator.summarize_state(), results(&out));
    operator.on_watermark(END_OF_TIME, &mut out.scope()).unwrap();
    let came = results(&out) - before;
    assert!(open.windows == came || open.at_least && open.windows <= came, "{open} were open, and {came} came out");
    oracle.watermark(END_OF_TIME);
    late += operator.time_status().untimely.late_rows + below.time_status().untimely.late_rows;
    let got = rows_of(&out.sink.main);
    let ends: Vec<i64> =
        got.iter().map(|row| if let TestValue::Int(end) = row[row.len() - 2] { end } else { 0 }).collect();
    assert!(ends.is_sorted(), "windows must leave in order of their ends");
    if !two_phase {
        let late_rows: usize = out.sink.late.iter().map(RecordBatch::num_rows).sum();
        assert_eq!(late_rows as u64, late, "every late row goes to the late output");
    }
    assert!(
        [(&operator, &out), (&below, &between)].iter().all(|(operator, world)| operator.slices.is_empty()
            && (world.store.kind == StateStoreKind::Memory || world.store.map.is_empty())),
        "fired windows leave nothing behind"
    );
    late == oracle.late && same_rows(&by_window(got), &by_window(oracle.out))
}

/// Sorts results by window and key. Windows with the same rows may differ in the last digit, so values must not decide.
fn by_window(mut rows: Vec<Vec<TestValue>>) -> Vec<Vec<TestValue>> {
    rows.iter_mut().for_each(|row| row.rotate_right(BOUNDS.len()));
    sorted(rows)
}

fn windows() -> Vec<WindowKind> {
    vec![
        WindowKind::Tumble { size_ms: 10, offset_ms: 3 },
        WindowKind::Hop { size_ms: 12, slide_ms: 5, offset_ms: 0 },
        WindowKind::Hop { size_ms: 20, slide_ms: 5, offset_ms: -2 },
        WindowKind::Hop { size_ms: 4, slide_ms: 10, offset_ms: 0 },
        WindowKind::Hop { size_ms: 45, slide_ms: 6, offset_ms: 1 },
        WindowKind::Cumulate { max_ms: 20, step_ms: 5, offset_ms: 0 },
    ]
}

#[test]
fn windows_equal_a_naive_recomputation() {
    for window in windows() {
        for keys in [vec![], vec![0], vec![1], vec![0, 1], vec![3]] {
            for kind in [StateStoreKind::Memory, StateStoreKind::Disk] {
                for first in [None, Some(AggregationPhase::Local), Some(AggregationPhase::Slices)] {
                    for seed in 0..crate::testing::count_seeds(3) {
                        assert!(
                            agrees(seed, &window, &keys, first, kind, false),
                            "seed {seed}, {window:?}, keys {keys:?}, first {first:?}, {kind:?}"
                        );
                    }
                }
            }
        }
    }
}

#[test]
fn an_oracle_with_another_late_rule_is_noticed() {
    let window = WindowKind::Hop { size_ms: 20, slide_ms: 5, offset_ms: 0 };
    assert!((0..6).any(|seed| !agrees(seed, &window, &[0], None, StateStoreKind::Memory, true)));
}

#[test]
fn late_row_within_open_window_is_counted_once() {
    let window = WindowKind::Hop { size_ms: 10, slide_ms: 5, offset_ms: 0 };
    let count = aggregates(true).drain(..1).collect::<Vec<_>>();
    let mut operator = WindowAggregateOperator::new(
        &plan(&window, &[0], AggregationPhase::Single, &count),
        &input(),
        &output(&[0], &count, &BOUNDS),
        16,
        0..16,
    )
    .unwrap();
    let mut out = OperatorTestEnv::new(StateStoreKind::Memory);
    let mut rng = SmallRng::seed_from_u64(1);
    let mut row = |time: i64| {
        let mut row = random_row(&mut rng, time);
        row[0] = TestValue::Int(1);
        row
    };
    operator.on_batch(0, batch_of(&[row(6)]), &mut out.scope()).unwrap();
    operator.on_watermark(9, &mut out.scope()).unwrap();
    assert_eq!(rows_of(&out.sink.main).len(), 1, "[0, 10) fires at its last millisecond");
    operator.on_batch(0, batch_of(&[row(7), row(4)]), &mut out.scope()).unwrap();
    assert_eq!(operator.time_status().untimely.late_rows, 1, "4 is only in windows that have fired");
    operator.on_watermark(14, &mut out.scope()).unwrap();
    let expected = [TestValue::Int(1), TestValue::Int(2), TestValue::Int(5), TestValue::Int(15), TestValue::Int(14)];
    assert_eq!(rows_of(&out.sink.main)[1], expected, "7 still counts for [5, 15), and not again for [0, 10)");
}

#[test]
fn keys_that_come_and_go_are_counted_rightly_and_forgotten() {
    let window = WindowKind::Hop { size_ms: 20, slide_ms: 10, offset_ms: 0 };
    let count = aggregates(true).drain(..1).collect::<Vec<_>>();
    let plan = plan(&window, &[0], AggregationPhase::Single, &count);
    let mut operator =
        WindowAggregateOperator::new(&plan, &input(), &output(&[0], &count, &BOUNDS), 16, 0..16).unwrap();
    let mut out = OperatorTestEnv::new(StateStoreKind::Memory);
    let mut rng = SmallRng::seed_from_u64(1);
    let (slices, keys) = (12, 700);
    for slice in 0..slices {
        // Key -1 occurs in every window slice, each other key in only one.
        let own = (0..keys).map(|key| slice * keys + key);
        let rows: Vec<Vec<TestValue>> = own
            .chain([-1])
            .map(|key| {
                let mut row = random_row(&mut rng, slice * 10);
                row[0] = TestValue::Int(key);
                row
            })
            .collect();
        operator.on_batch(0, batch_of(&rows), &mut out.scope()).unwrap();
        operator.on_watermark(slice * 10, &mut out.scope()).unwrap();
        // Keys of past windows must not pile up in the table that merges slices: it may hold only a little more than
        // twice a window's `2 * keys` keys.
        assert!(
            operator.merge_table.keys.group_index_bound() < 6 * keys as usize,
            "slice {slice}: keys of the past pile up"
        );
    }
    operator.on_watermark(END_OF_TIME, &mut out.scope()).unwrap();
    let mut expected = Vec::new();
    for end in (10..=slices * 10 + 10).step_by(10) {
        let inside = (0..slices).filter(|slice| (end - 20..end).contains(&(slice * 10)));
        let row = |key: i64, n: i64| [key, n, end - 20, end, end - 1].map(TestValue::Int).to_vec();
        expected.push(row(-1, inside.clone().count() as i64));
        expected.extend(inside.flat_map(|slice| slice * keys..(slice + 1) * keys).map(|key| row(key, 1)));
    }
    assert!(same_rows(&sorted(rows_of(&out.sink.main)), &sorted(expected)));
}

/// An operator that counts rows per key in tumbling windows.
fn counting(size_ms: i64, max_parallelism: u16) -> WindowAggregateOperator {
    let count = aggregates(true).drain(..1).collect::<Vec<_>>();
    let plan = plan(&WindowKind::Tumble { size_ms, offset_ms: 0 }, &[0], AggregationPhase::Single, &count);
    let output = output(&[0], &count, &BOUNDS);
    WindowAggregateOperator::new(&plan, &input(), &output, max_parallelism, 0..max_parallelism).unwrap()
}

fn keyed_rows(rows: impl Iterator<Item = (i64, i64)>) -> RecordBatch {
    let row = |(key, time): (i64, i64)| {
        let mut row = vec![TestValue::Null; 8];
        (row[0], row[TIME]) = (TestValue::Int(key), TestValue::Int(time));
        row
    };
    batch_of(&rows.map(row).collect::<Vec<_>>())
}

#[test]
fn windows_of_few_keys_cost_few_reads_after_a_restore_and_delete_no_ranges() {
    let (windows, keys) = (200, 3);
    let mut operator = counting(10, 128);
    let mut out = OperatorTestEnv::new(StateStoreKind::Disk);
    operator.restore(&mut out.store, &[]).unwrap();
    let rows = (0..windows * keys).map(|i| (i % keys, i / keys * 10));
    operator.on_batch(0, keyed_rows(rows), &mut out.scope()).unwrap();
    let mut fresh = counting(10, 128);
    restart(&mut operator, &mut fresh, &mut out);
    fresh.on_watermark(END_OF_TIME, &mut out.scope()).unwrap();
    assert_eq!(rows_of(&out.sink.main).len() as i64, windows * keys);
    assert!(out.store.map.is_empty());
    assert!(out.store.scans as i64 <= windows * keys, "{} scans: most key groups hold nothing", out.store.scans);
    assert_eq!(out.store.range_deletes, 0);
}

#[test]
fn a_window_of_many_keys_is_deleted_by_ranges() {
    let mut operator = counting(10, 2);
    let mut out = OperatorTestEnv::new(StateStoreKind::Disk);
    operator.restore(&mut out.store, &[]).unwrap();
    operator.on_batch(0, keyed_rows((0..8000).map(|key| (key, key % 20))), &mut out.scope()).unwrap();
    operator.spill(&mut out.store).unwrap();
    operator.on_batch(0, keyed_rows((0..10).map(|key| (key, 1))), &mut out.scope()).unwrap();
    operator.on_watermark(9, &mut out.scope()).unwrap();
    assert_eq!((out.store.range_deletes, out.store.map.len()), (2, 4000), "the second window's are still there");
}

#[test]
fn spilling_frees_the_memory_of_all_slices() {
    let mut operator = counting(10, 16);
    let mut out = OperatorTestEnv::new(StateStoreKind::Disk);
    operator.restore(&mut out.store, &[]).unwrap();
    operator.on_batch(0, keyed_rows((0..8000).map(|i| (i, i % 8 * 10))), &mut out.scope()).unwrap();
    let full = operator.memory_bytes();
    operator.spill(&mut out.store).unwrap();
    assert!(operator.memory_bytes() * 10 < full, "{} of {full} bytes are left", operator.memory_bytes());
    operator.on_batch(0, keyed_rows((0..8).map(|i| (i, i * 10))), &mut out.scope()).unwrap();
    assert!(operator.memory_bytes() * 3 < full, "one batch later the tables are large again");
}

#[test]
fn attached_windows_fire_at_their_end_and_not_again() {
    let count = aggregates(true).drain(..1).collect::<Vec<_>>();
    let schema = Schema::new(BOUNDS.iter().map(|(name, ty)| Field::new(*name, ty.clone(), true)).collect());
    let mut attached = plan(&WindowKind::Attached { start: 0, end: 1 }, &[], AggregationPhase::Single, &count);
    attached.time = TimeDomain::Event { column: 2 };
    let make = || WindowAggregateOperator::new(&attached, &schema, &output(&[], &count, &BOUNDS), 16, 0..16).unwrap();
    for kind in [StateStoreKind::Memory, StateStoreKind::Disk] {
        let mut operator = make();
        let mut out = OperatorTestEnv::new(kind);
        operator.restore(&mut out.store, &[]).unwrap();
        let stamps = |times: &[i64]| -> ArrayRef { Arc::new(TimestampMillisecondArray::from(times.to_vec())) };
        let batch = |starts: &[i64], ends: &[i64]| {
            RecordBatch::try_new(schema.to_arrow(), vec![stamps(starts), stamps(ends), stamps(ends)]).unwrap()
        };
        operator.on_batch(0, batch(&[0, 5, 0, 5], &[10, 10, 10, 15]), &mut out.scope()).unwrap();
        let mut fresh = make();
        restart(&mut operator, &mut fresh, &mut out);
        fresh.on_watermark(9, &mut out.scope()).unwrap();
        fresh.on_batch(0, batch(&[0], &[10]), &mut out.scope()).unwrap();
        assert_eq!(fresh.time_status().untimely.late_rows, 1);
        fresh.on_watermark(END_OF_TIME, &mut out.scope()).unwrap();
        let row = |n: i64, start: i64, end: i64| [n, start, end, end - 1].map(TestValue::Int).to_vec();
        assert_eq!(rows_of(&out.sink.main), [row(2, 0, 10), row(1, 5, 10), row(1, 5, 15)]);
    }
}

#[test]
fn processing_time_windows_follow_the_clock() {
    let count = aggregates(true).drain(..1).collect::<Vec<_>>();
    let mut plan = plan(&WindowKind::Tumble { size_ms: 10, offset_ms: 0 }, &[], AggregationPhase::Single, &count);
    plan.time = TimeDomain::Processing;
    let mut operator = WindowAggregateOperator::new(&plan, &input(), &output(&[], &count, &BOUNDS), 16, 0..16).unwrap();
    let mut out = OperatorTestEnv::new(StateStoreKind::Memory);
    let mut rng = SmallRng::seed_from_u64(1);
    operator.on_batch(0, batch_of(&[random_row(&mut rng, 0)]), &mut out.at(1001)).unwrap();
    operator.on_clock(&mut out.at(1004)).unwrap();
    operator.on_batch(0, batch_of(&[random_row(&mut rng, 0)]), &mut out.scope()).unwrap();
    operator.on_clock(&mut out.at(1009)).unwrap();
    assert!(out.sink.main.is_empty());
    operator.on_clock(&mut out.at(1010)).unwrap();
    assert_eq!(rows_of(&out.sink.main), [[2, 1000, 1010, 1009].map(TestValue::Int).to_vec()]);
    operator.on_batch(0, batch_of(&[random_row(&mut rng, 0)]), &mut out.scope()).unwrap();
    operator.on_watermark(END_OF_TIME, &mut out.scope()).unwrap();
    assert_eq!(rows_of(&out.sink.main)[1], [1, 1010, 1020, 1019].map(TestValue::Int).to_vec());
}
