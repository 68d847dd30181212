//! Tests random changes to the aggregates of a running job against a recomputation: aggregates that are kept cover all
//! rows, and added ones only the rows after the change.

use super::*;
use crate::frame::END_OF_TIME;
use crate::operator::testing::*;
use crate::operator::{StreamOperator, build};
use crate::state::StateStoreKind;
use ef_proto::ids::OperatorId;
use ef_proto::plan::AggregationPhase;
use ef_proto::plan::{AggregateCall, GroupAggregate, TimeDomain, WindowAggregate};
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

const KEYS: [usize; 2] = [0, 1];

/// The aggregate calls of a job after its SQL was changed. The flag is true if the call existed before, so that it
/// covers all rows and not only those after the change.
type Calls = Vec<(AggregateCall, bool)>;

fn windows(window: WindowKind, phase: AggregationPhase, aggregates: &[AggregateCall]) -> OperatorKind {
    let keys = if phase == AggregationPhase::Global { (0..KEYS.len()).collect() } else { KEYS.to_vec() };
    let column = if phase == AggregationPhase::Global { partial(aggregates).len() - 2 } else { TIME };
    let time = TimeDomain::Event { column };
    let aggregates = aggregates.to_vec();
    let (ltz, zone, late_output) = (false, None, false);
    OperatorKind::WindowAggregate(WindowAggregate { window, time, ltz, zone, keys, aggregates, phase, late_output })
}

fn groups(aggregates: &[AggregateCall]) -> OperatorKind {
    let (keys, aggregates) = (KEYS.to_vec(), aggregates.to_vec());
    OperatorKind::GroupAggregate(GroupAggregate { keys, aggregates, retracting: false, ttl_ms: None })
}

/// The schema of the partial results in a two-phase aggregation: keys, partial aggregates and the columns that the
/// second (global) phase needs.
fn partial(aggregates: &[AggregateCall]) -> Schema {
    let mut schema = output(&KEYS, &[], &[("slice_end", DataType::Int64), ("rows", DataType::Int64)]);
    let states = aggregates.iter().flat_map(AggregateCall::state_types).map(|ty| Field::new("state", ty, true));
    drop(schema.fields.splice(KEYS.len()..KEYS.len(), states));
    schema
}

fn started(kind: &OperatorKind) -> Box<dyn StreamOperator> {
    let aggregates = kind.aggregates().expect("it has some");
    let time = DataType::Timestamp(TimestampUnit::Milli);
    let bounds = [("window_start", time.clone()), ("window_end", time.clone()), ("window_time", time)];
    let (input, output) = match kind {
        OperatorKind::WindowAggregate(window) if window.phase == AggregationPhase::Slices => {
            (input(), partial(aggregates))
        }
        OperatorKind::WindowAggregate(window) if window.phase == AggregationPhase::Global => {
            (partial(aggregates), output(&KEYS, aggregates, &bounds))
        }
        OperatorKind::WindowAggregate(_) => (input(), output(&KEYS, aggregates, &bounds)),
        _ => (input(), output(&KEYS, aggregates, &[]).with_op()),
    };
    build(kind, &[input], &output, 128, 0..128, &crate::operator::PlanFacts::default()).unwrap()
}

/// Assigns a key's rows to windows, and returns each window with its row numbers.
fn windows_of(window: &WindowKind, times: &[i64]) -> BTreeMap<(i64, i64), Vec<usize>> {
    let mut found: BTreeMap<(i64, i64), Vec<usize>> = BTreeMap::new();
    if let WindowKind::Session { gap_ms } = window {
        let mut sorted: Vec<(i64, usize)> = times.iter().copied().zip(0..).collect();
        sorted.sort_unstable();
        for session in sorted.chunk_by(|a, b| b.0 - a.0 <= *gap_ms) {
            let mut rows: Vec<usize> = session.iter().map(|(_, row)| *row).collect();
            rows.sort_unstable(); // Sorting the row numbers restores arrival order.
            found.insert((session[0].0, session[session.len() - 1].0 + gap_ms), rows);
        }
        return found;
    }
    for (row, time) in times.iter().enumerate() {
        let bounds: Vec<(i64, i64)> = match *window {
            WindowKind::Tumble { size_ms, .. } => vec![(time - time % size_ms, time - time % size_ms + size_ms)],
            WindowKind::Hop { size_ms, slide_ms, .. } => {
                let last = time - time % slide_ms;
                (0..size_ms / slide_ms)
                    .map(|back| last - back * slide_ms)
                    .map(|start| (start, start + size_ms))
                    .collect()
            }
            WindowKind::Cumulate { max_ms, step_ms, .. } => {
                let start = time - time % max_ms;
                (1..=max_ms / step_ms).map(|n| (start, start + n * step_ms)).filter(|(_, end)| end > time).collect()
            }
            _ => unreachable!("no other is made here"),
        };
        bounds.into_iter().for_each(|bounds| found.entry(bounds).or_default().push(row));
    }
    found
}

fn results(calls: &Calls, rows: &[&(Vec<TestValue>, bool)]) -> Vec<TestValue> {
    let of = |(call, sees_all): &(AggregateCall, bool)| {
        let seen: Vec<&Vec<TestValue>> =
            rows.iter().filter(|(_, later)| *sees_all || *later).map(|(row, _)| row).collect();
        naive(call, &seen)
    };
    calls.iter().map(of).collect()
}

/// The expected results after the job's SQL is changed. Each row has a flag for whether it arrived after the change;
/// newly added aggregates cover only those rows.
fn expected(window: Option<&WindowKind>, calls: &Calls, rows: &[(Vec<TestValue>, bool)]) -> Vec<Vec<TestValue>> {
    let mut by_key: BTreeMap<String, Vec<&(Vec<TestValue>, bool)>> = BTreeMap::new();
    rows.iter().for_each(|row| by_key.entry(key_name(&KEYS, &row.0)).or_default().push(row));
    let mut out = Vec::new();
    for rows in by_key.values() {
        let key: Vec<TestValue> = KEYS.iter().map(|key| rows[0].0[*key].clone()).collect();
        let Some(window) = window else {
            // A key is emitted again only if it got rows after the job's SQL was changed.
            if rows.iter().any(|(_, later)| *later) {
                out.push([key, results(calls, rows)].concat());
            }
            continue;
        };
        let time = |row: &&(Vec<TestValue>, bool)| if let TestValue::Int(time) = row.0[TIME] { time } else { 0 };
        for ((start, end), inside) in windows_of(window, &rows.iter().map(time).collect::<Vec<_>>()) {
            let inside: Vec<_> = inside.into_iter().map(|at| rows[at]).collect();
            let bounds = [start, end, end - 1].map(TestValue::Int).to_vec();
            out.push([key.clone(), results(calls, &inside), bounds].concat());
        }
    }
    sorted(out)
}

fn change(
    rng: &mut SmallRng,
    mergeable: bool,
    kind: StateStoreKind,
    window: Option<WindowKind>,
    phase: AggregationPhase,
) {
    let all = aggregates(mergeable);
    let any = |rng: &mut SmallRng| all[rng.random_range(0..all.len())].clone();
    let written: Vec<AggregateCall> = (0..rng.random_range(1..6)).map(|_| any(rng)).collect();
    let mut left: Vec<usize> = (0..written.len()).collect();
    let mut from = Vec::new();
    let mut now: Vec<AggregateCall> = (0..rng.random_range(1..6))
        .map(|_| match !left.is_empty() && rng.random_bool(0.6) {
            true => {
                let at = left.remove(rng.random_range(0..left.len()));
                from.push(at + 1);
                written[at].clone()
            }
            false => {
                from.push(0);
                any(rng)
            }
        })
        .collect();
    if window.is_none() {
        // Always add one new aggregate, because a key whose results are all unchanged would emit nothing.
        now.push(all[0].clone());
        from.push(0);
    }
    let calls: Calls = now.iter().cloned().zip(from.iter().map(|from| *from > 0)).collect();
    let of = |aggregates: &[AggregateCall]| match &window {
        Some(window) => windows(window.clone(), phase, aggregates),
        None => groups(aggregates),
    };
    let (before, after) = (of(&written), of(&now));
    let heir =
        StateInheritance { old: OperatorId(1), new: OperatorId(2), written, from, ..StateInheritance::default() };

    let mut rows: Vec<(Vec<TestValue>, bool)> = Vec::new();
    let mut world = OperatorTestEnv::new(kind);
    let mut feed = |operator: &mut dyn StreamOperator, world: &mut OperatorTestEnv, rng: &mut SmallRng, later: bool| {
        for _ in 0..rng.random_range(1..4) {
            let batch: Vec<Vec<TestValue>> = (0..rng.random_range(1..30))
                .map(|_| {
                    let time = rng.random_range(1000..1400);
                    random_row(rng, time)
                })
                .collect();
            operator.on_batch(0, batch_of(&batch), &mut world.scope()).unwrap();
            rows.extend(batch.into_iter().map(|row| (row, later)));
        }
    };
    let mut old = started(&before);
    old.restore(&mut world.store, &[]).unwrap();
    feed(old.as_mut(), &mut world, rng, false);
    if kind == StateStoreKind::Disk && rng.random_bool(0.5) {
        old.spill(&mut world.store).unwrap();
        feed(old.as_mut(), &mut world, rng, false);
    }
    let blob = old.snapshot(&mut world.store).unwrap();
    if let Some(mut inherited) = AggregateMigration::new(&after, &heir).unwrap() {
        for (key, value) in &mut world.store.map {
            let mut now = Vec::new();
            inherited.migrate_value(key, value, &mut now).unwrap();
            *value = now;
        }
    }
    let mut new = started(&after);
    new.restore(&mut world.store, &[blob]).unwrap();
    world.sink = CollectedOutput::default();
    feed(new.as_mut(), &mut world, rng, true);
    new.on_watermark(END_OF_TIME, &mut world.scope()).unwrap();

    let mut found = rows_of(&world.sink.main);
    if phase == AggregationPhase::Slices {
        let mut above =
            started(&windows(window.clone().expect("slices are of windows"), AggregationPhase::Global, &now));
        let mut cloud = OperatorTestEnv::new(StateStoreKind::Memory);
        above.restore(&mut cloud.store, &[]).unwrap();
        for batch in std::mem::take(&mut world.sink.main) {
            above.on_batch(0, batch, &mut cloud.scope()).unwrap();
        }
        above.on_watermark(END_OF_TIME, &mut cloud.scope()).unwrap();
        found = rows_of(&cloud.sink.main);
    }
    if window.is_none() {
        // Keep the last result emitted for each key.
        let last = found.into_iter().map(|mut row| {
            row.pop();
            (key_name(&[0, 1], &row), row)
        });
        found = last.collect::<BTreeMap<_, _>>().into_values().collect();
    }
    let (found, expected) = (sorted(found), expected(window.as_ref(), &calls, &rows));
    assert!(same_rows(&found, &expected), "{window:?} {phase:?} {kind:?} {heir:?}\n{found:?}\n{expected:?}");
}

#[test]
fn shared_aggregates_resume_and_new_ones_start_empty() {
    let offset_ms = 0;
    let windows = [
        WindowKind::Tumble { size_ms: 100, offset_ms },
        WindowKind::Hop { size_ms: 150, slide_ms: 50, offset_ms },
        WindowKind::Cumulate { max_ms: 200, step_ms: 50, offset_ms },
        WindowKind::Session { gap_ms: 20 },
    ];
    for seed in 0..25 {
        println!("seed {seed}");
        let mut rng = SmallRng::seed_from_u64(seed);
        for kind in [StateStoreKind::Memory, StateStoreKind::Disk] {
            change(&mut rng, false, kind, None, AggregationPhase::Single);
            for window in &windows {
                change(&mut rng, false, kind, Some(window.clone()), AggregationPhase::Single);
                if !matches!(window, WindowKind::Session { .. }) {
                    change(&mut rng, true, kind, Some(window.clone()), AggregationPhase::Slices);
                }
            }
        }
    }
}
