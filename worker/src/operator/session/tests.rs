//! Compares session windows with a naive recomputation, using random rows, disorder, watermarks and restarts.

use super::*;
use crate::operator::testing::*;
use crate::state::StateStoreKind;
use ef_proto::schema::{DataType, TimestampUnit};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;

const BOUNDS: [(&str, DataType); 3] = [
    ("window_start", DataType::Timestamp(TimestampUnit::Milli)),
    ("window_end", DataType::Timestamp(TimestampUnit::Milli)),
    ("window_time", DataType::Timestamp(TimestampUnit::Milli)),
];
const GAP: i64 = 10;

/// The open sessions of one key's rows: runs of times at most `GAP` apart.
fn runs(rows: &[(Vec<TestValue>, i64)]) -> Vec<Vec<(Vec<TestValue>, i64)>> {
    let mut order: Vec<usize> = (0..rows.len()).collect();
    order.sort_by_key(|i| rows[*i].1);
    let mut runs: Vec<Vec<usize>> = Vec::new();
    for i in order {
        match runs.last_mut() {
            Some(run) if rows[i].1 - rows[*run.last().unwrap()].1 <= GAP => run.push(i),
            _ => runs.push(vec![i]),
        }
    }
    runs.into_iter()
        .map(|mut run| {
            run.sort_unstable();
            run.into_iter().map(|i| rows[i].clone()).collect()
        })
        .collect()
}

/// Runs one random input and returns whether the operator matches the reference. `broken` injects a bug into the
/// reference: it treats a row as late even if the row extends an open session.
fn agrees(seed: u64, keys: &[usize], kind: StateStoreKind, broken: bool) -> bool {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut aggregates = aggregates(false);
    if seed % 3 == 2 {
        // Values this small are copied into their timers.
        aggregates.truncate(4);
    }
    let plan = plan::WindowAggregate {
        window: WindowKind::Session { gap_ms: GAP },
        time: TimeDomain::Event { column: TIME },
        ltz: false,
        zone: None,
        keys: keys.to_vec(),
        aggregates: aggregates.clone(),
        phase: AggregationPhase::Single,
        late_output: true,
    };
    let make = || SessionWindowOperator::new(&plan, &input(), &output(keys, &aggregates, &BOUNDS), 16, 0..16).unwrap();
    let mut operator = make();
    let mut out = OperatorTestEnv::new(kind);
    operator.restore(&mut out.store, &[]).unwrap();
    let mut open: BTreeMap<String, Vec<(Vec<TestValue>, i64)>> = BTreeMap::new();
    let mut expected: Vec<Vec<TestValue>> = Vec::new();
    let (mut now, mut watermark, mut late, mut late_expected) = (0i64, i64::MIN, 0, 0);
    for step in 0..41 {
        let rows: Vec<Vec<TestValue>> = (0..rng.random_range(0..30))
            .map(|_| {
                now += if rng.random_bool(0.1) { rng.random_range(0..40) } else { rng.random_range(0..4) };
                let time = now - rng.random_range(0..30);
                random_row(&mut rng, time)
            })
            .collect();
        for row in &rows {
            let TestValue::Int(time) = row[TIME] else { continue };
            let mine = open.entry(key_name(keys, row)).or_default();
            let mut with = mine.clone();
            with.push((row.clone(), time));
            let run = runs(&with).into_iter().find(|run| run.iter().any(|r| r == with.last().unwrap())).unwrap();
            let last = if broken { time } else { run.iter().map(|(_, time)| *time).max().unwrap() };
            if last + GAP - 1 <= watermark {
                late_expected += 1;
            } else {
                *mine = with;
            }
        }
        operator.on_batch(0, batch_of(&rows), &mut out.scope()).unwrap();
        match rng.random_range(0..5) {
            _ if step == 40 => watermark = END_OF_TIME,
            0 => watermark = watermark.max(now - rng.random_range(0..25)),
            1 => {
                late += operator.time_status().untimely.late_rows;
                let mut fresh = make();
                restart(&mut operator, &mut fresh, &mut out);
                operator = fresh;
                continue;
            }
            2 if kind == StateStoreKind::Disk => {
                let key_count = keys_in(&operator);
                operator.spill(&mut out.store).unwrap();
                assert!(keys_in(&operator) <= key_count / 4, "only hot keys stay");
                continue;
            }
            _ => continue,
        }
        operator.set_memory_share(if seed.is_multiple_of(2) { usize::MAX } else { 2_000 });
        operator.on_watermark(watermark, &mut out.scope()).unwrap();
        for mine in open.values_mut() {
            let (mut kept, all) = (Vec::new(), runs(mine));
            for run in all {
                let (start, end) =
                    (run.iter().map(|r| r.1).min().unwrap(), run.iter().map(|r| r.1).max().unwrap() + GAP);
                if end - 1 > watermark {
                    kept.extend(run);
                    continue;
                }
                let rows: Vec<&Vec<TestValue>> = run.iter().map(|(row, _)| row).collect();
                let mut row = naive_groups(keys, &aggregates, &rows).remove(0);
                row.extend([start, end, end - 1].map(TestValue::Int));
                expected.push(row);
            }
            // Grouping the rows into sessions lost their arrival order; restore it.
            let old = std::mem::take(mine);
            let mut left = kept;
            *mine = old
                .into_iter()
                .filter(|row| left.iter().position(|other| other == row).map(|at| left.swap_remove(at)).is_some())
                .collect();
        }
    }
    late += operator.time_status().untimely.late_rows;
    assert!(keys_in(&operator) == 0, "keys without sessions are forgotten");
    operator.snapshot(&mut out.store).unwrap();
    assert!(kind == StateStoreKind::Memory || out.store.map.is_empty());
    let late_rows: usize = out.sink.late.iter().map(RecordBatch::num_rows).sum();
    assert_eq!(late_rows as u64, late);
    late == late_expected && same_rows(&sorted(rows_of(&out.sink.main)), &sorted(expected))
}

#[test]
fn sessions_equal_a_naive_recomputation() {
    for keys in [vec![], vec![0], vec![1], vec![0, 1]] {
        for kind in [StateStoreKind::Memory, StateStoreKind::Disk] {
            for seed in 0..crate::testing::count_seeds(44) {
                assert!(agrees(seed, &keys, kind, false), "seed {seed}, keys {keys:?}, {kind:?}");
            }
        }
    }
}

#[test]
fn an_oracle_with_another_late_rule_is_noticed() {
    assert!((0..30).any(|seed| !agrees(seed, &[0], StateStoreKind::Memory, true)));
}

/// The number of keys in memory.
fn keys_in(operator: &SessionWindowOperator) -> u64 {
    operator.state_summary().map_or(0, |all| all.keys)
}

/// Returns an operator that counts rows, and a function that builds a batch for a range of keys.
fn counting() -> (SessionWindowOperator, impl Fn(std::ops::Range<i64>, i64) -> RecordBatch) {
    let count = aggregates(true).drain(..1).collect::<Vec<_>>();
    let plan = plan::WindowAggregate {
        window: WindowKind::Session { gap_ms: GAP },
        time: TimeDomain::Event { column: TIME },
        ltz: false,
        zone: None,
        keys: vec![0],
        aggregates: count.clone(),
        phase: AggregationPhase::Single,
        late_output: false,
    };
    let operator = SessionWindowOperator::new(&plan, &input(), &output(&[0], &count, &BOUNDS), 16, 0..16).unwrap();
    let rows = |keys: std::ops::Range<i64>, time: i64| {
        let row = |key| {
            let mut row = vec![TestValue::Null; 8];
            (row[0], row[TIME]) = (TestValue::Int(key), TestValue::Int(time));
            row
        };
        batch_of(&keys.map(row).collect::<Vec<_>>())
    };
    (operator, rows)
}

#[test]
fn spilled_sessions_take_no_memory_and_fire_at_their_time() {
    let (mut operator, rows) = counting();
    let mut out = OperatorTestEnv::new(StateStoreKind::Disk);
    operator.restore(&mut out.store, &[]).unwrap();
    operator.on_batch(0, rows(0..20_000, 100), &mut out.scope()).unwrap();
    let full = operator.memory_bytes();
    operator.spill(&mut out.store).unwrap();
    assert!(operator.memory_bytes() * 100 < full, "{} of {full} bytes are left", operator.memory_bytes());
    // Extend one spilled session and start a new one; the other sessions must stay on disk.
    operator.on_batch(0, rows(7..8, 105), &mut out.scope()).unwrap();
    operator.on_batch(0, rows(-1..0, 105), &mut out.scope()).unwrap();
    operator.on_watermark(108, &mut out.scope()).unwrap();
    assert_eq!(keys_in(&operator), 2, "nothing else is near its end");
    operator.spill(&mut out.store).unwrap();
    operator.on_watermark(109, &mut out.scope()).unwrap();
    assert_eq!(rows_of(&out.sink.main).len(), 19_999);
    operator.on_watermark(113, &mut out.scope()).unwrap();
    assert_eq!(rows_of(&out.sink.main).len(), 19_999);
    operator.on_watermark(114, &mut out.scope()).unwrap();
    let last = sorted(rows_of(&out.sink.main).split_off(19_999));
    assert_eq!(
        last,
        [[-1, 1, 105, 115, 114].map(TestValue::Int).to_vec(), [7, 2, 100, 115, 114].map(TestValue::Int).to_vec()]
    );
    operator.snapshot(&mut out.store).unwrap();
    assert!(out.store.map.is_empty(), "no session, no timer is left");
}

#[test]
fn more_sessions_than_memory_holds_are_restored_from_either_store() {
    for old in [StateStoreKind::Memory, StateStoreKind::Disk] {
        let (mut operator, rows) = counting();
        let mut out = OperatorTestEnv::new(old);
        operator.restore(&mut out.store, &[]).unwrap();
        operator.on_batch(0, rows(0..50_000, 100), &mut out.scope()).unwrap();
        if old == StateStoreKind::Disk {
            operator.spill(&mut out.store).unwrap();
        }
        operator.on_batch(0, rows(0..10, 103), &mut out.scope()).unwrap();
        let (mut fresh, _) = counting();
        let blob = operator.snapshot(&mut out.store).unwrap();
        out.store.kind = StateStoreKind::Disk;
        fresh.restore(&mut out.store, &[blob]).unwrap();
        assert!(keys_in(&fresh) < 4096 * 2, "{} keys are in memory", keys_in(&fresh));
        fresh.on_watermark(109, &mut out.scope()).unwrap();
        assert_eq!(rows_of(&out.sink.main).len(), 49_990);
        fresh.on_watermark(END_OF_TIME, &mut out.scope()).unwrap();
        assert_eq!(rows_of(&out.sink.main).len(), 50_000);
        fresh.snapshot(&mut out.store).unwrap();
        assert!(out.store.map.is_empty());
    }
}

#[test]
fn spilled_sessions_fire_without_lookups_in_bounded_memory() {
    let (mut operator, rows) = counting();
    let mut out = OperatorTestEnv::new(StateStoreKind::Disk);
    operator.set_memory_share(64_000);
    operator.restore(&mut out.store, &[]).unwrap();
    // Each key gets three timers at the same time, of which only the last has the right value.
    for time in [100, 100, 500] {
        operator.on_batch(0, rows(0..2_000, time), &mut out.scope()).unwrap();
        operator.spill(&mut out.store).unwrap();
    }

    out.store.looked_up_keys = 0;
    for (watermark, count) in [(109, 2), (END_OF_TIME, 1)] {
        operator.on_watermark(watermark, &mut out.scope()).unwrap();
        let fired = rows_of(&std::mem::take(&mut out.sink.main));
        assert!(fired.len() == 2_000 && fired.iter().all(|row| row[1] == TestValue::Int(count)));
        assert!(keys_in(&operator) < 1_000);
    }
    assert_eq!(out.store.looked_up_keys, 0);
    assert_eq!((out.store.range_deletes, out.store.map.len()), (1, 0));
}

#[test]
fn hot_key_that_stays_in_memory_fires_once_with_all_its_rows() {
    let (mut operator, rows) = counting();
    let mut out = OperatorTestEnv::new(StateStoreKind::Disk);
    operator.restore(&mut out.store, &[]).unwrap();
    for hot_key_count in [0, 1, 1] {
        operator.on_batch(0, rows(0..1_000, 100), &mut out.scope()).unwrap();
        operator.on_batch(0, rows(0..1, 100), &mut out.scope()).unwrap();
        operator.spill(&mut out.store).unwrap();
        assert_eq!(keys_in(&operator), hot_key_count);
    }

    operator.on_batch(0, rows(0..1, 100), &mut out.scope()).unwrap();
    operator.on_watermark(109, &mut out.scope()).unwrap();
    let fired = sorted(rows_of(&out.sink.main));
    assert_eq!((fired.len(), &fired[0][1]), (1_000, &TestValue::Int(7)));
}

#[test]
fn restored_timer_entries_are_deleted() {
    let (mut operator, rows) = counting();
    let mut out = OperatorTestEnv::new(StateStoreKind::Disk);
    operator.restore(&mut out.store, &[]).unwrap();
    operator.on_batch(0, rows(0..1, 100), &mut out.scope()).unwrap();
    out.store.map.insert(vec![0, 3, 1, 128, 0, 0, 0, 0, 0, 0, 110, 0], Vec::new());

    let (mut restored, _) = counting();
    restart(&mut operator, &mut restored, &mut out);
    assert_eq!(out.store.map.len(), 1);
    restored.on_watermark(109, &mut out.scope()).unwrap();
    assert_eq!(rows_of(&out.sink.main).len(), 1);
}

#[test]
fn spilled_timers_stay_bounded_without_watermarks() {
    let (mut operator, rows) = counting();
    let mut out = OperatorTestEnv::new(StateStoreKind::Disk);
    operator.restore(&mut out.store, &[]).unwrap();
    for round in 0..60 {
        let first_key = round % 5 * 20;
        operator.on_batch(0, rows(first_key..first_key + 20, round / 10), &mut out.scope()).unwrap();
        operator.spill(&mut out.store).unwrap();
        assert!(operator.state.values.spilled_timers.record_count <= 300);
    }

    operator.on_watermark(END_OF_TIME, &mut out.scope()).unwrap();
    let fired = rows_of(&out.sink.main);
    assert!(fired.len() == 100 && fired.iter().all(|row| row[1] == TestValue::Int(12)));
}
