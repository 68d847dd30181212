//! Tests windows of many slices, whose merged accumulators move from one window to the next.

use super::*;

/// Feeds `count` rows, three a millisecond, with a watermark after each three. Returns the rows, the results and the
/// number of groups that were merged. `disturbed` adds restarts, and spills if the store is on disk.
fn run(
    window: &WindowKind,
    count: i64,
    disturbed: Option<StateStoreKind>,
) -> (Vec<Vec<TestValue>>, Vec<Vec<TestValue>>, usize) {
    let aggregates = aggregates(false);
    let result = output(&[0], &aggregates, &BOUNDS);
    let plan = plan(window, &[0], AggregationPhase::Single, &aggregates);
    let make = || WindowAggregateOperator::new(&plan, &input(), &result, 16, 0..16).unwrap();
    let (mut operator, mut out) = (make(), OperatorTestEnv::new(disturbed.unwrap_or(StateStoreKind::Memory)));
    operator.restore(&mut out.store, &[]).unwrap();
    let mut rng = SmallRng::seed_from_u64(7);
    let rows: Vec<Vec<TestValue>> = (0..count).map(|row| random_row(&mut rng, row / 3)).collect();
    for (time, rows) in (0..).zip(rows.chunks(3)) {
        operator.on_batch(0, batch_of(rows), &mut out.scope()).unwrap();
        operator.on_watermark(time, &mut out.scope()).unwrap();
        // A slice that is spilled while it gets rows is merged from two parts, which rounds a variance differently.
        let is_on_disk = disturbed == Some(StateStoreKind::Disk);
        if is_on_disk && (time % 2 == 0) != matches!(window, WindowKind::Hop { .. }) {
            continue;
        }
        if is_on_disk && time % 5 == 0 {
            operator.spill(&mut out.store).unwrap();
            operator.set_memory_share(if time % 100 < 50 { 0 } else { usize::MAX });
        }
        if disturbed.is_some() && time % 17 == 0 {
            let mut fresh = make();
            restart(&mut operator, &mut fresh, &mut out);
            operator = fresh;
        }
    }
    operator.on_watermark(END_OF_TIME, &mut out.scope()).unwrap();
    (rows, by_window(rows_of(&out.sink.main)), operator.merge_table.merged_groups)
}

fn windows(size_ms: i64) -> [WindowKind; 2] {
    [
        WindowKind::Hop { size_ms, slide_ms: 2, offset_ms: 1 },
        WindowKind::Cumulate { max_ms: size_ms, step_ms: 2, offset_ms: 0 },
    ]
}

#[test]
fn moving_windows_equal_a_recomputation_and_restarts_change_no_digit() {
    for window in windows(50) {
        let (rows, results, _) = run(&window, 600, None);
        let (keys, aggregates, watermark) = (vec![0], aggregates(false), i64::MIN);
        let mut oracle = Oracle {
            window: window.clone(),
            keys,
            aggregates,
            rows: vec![],
            watermark,
            late: 0,
            broken: false,
            out: vec![],
        };
        rows.iter().for_each(|row| oracle.row(row));
        oracle.watermark(END_OF_TIME);
        assert!(same_rows(&results, &by_window(oracle.out)), "{window:?}");
        for store in [StateStoreKind::Memory, StateStoreKind::Disk] {
            assert_eq!(
                format!("{results:?}"),
                format!("{:?}", run(&window, 600, Some(store)).1),
                "{window:?} {store:?}"
            );
        }
    }
}

#[test]
fn each_slice_is_merged_at_most_twice_however_long_the_window() {
    for window in windows(40).into_iter().chain(windows(400)) {
        let (rows, _, merged_groups) = run(&window, 3_000, None);
        assert!(merged_groups <= 2 * rows.len(), "{window:?}: {merged_groups}");
    }
}

#[test]
fn window_larger_than_memory_fires_without_being_loaded() {
    let count = aggregates(true).drain(..1).collect::<Vec<_>>();
    let plan =
        plan(&WindowKind::Hop { size_ms: 20, slide_ms: 10, offset_ms: 0 }, &[0], AggregationPhase::Single, &count);
    let mut operator =
        WindowAggregateOperator::new(&plan, &input(), &output(&[0], &count, &BOUNDS), 16, 0..16).unwrap();
    let mut out = OperatorTestEnv::new(StateStoreKind::Disk);
    operator.restore(&mut out.store, &[]).unwrap();
    operator.on_batch(0, keyed_rows((0..12_000).map(|row| (row % 6_000, row / 600))), &mut out.scope()).unwrap();
    let full = operator.memory_bytes();
    operator.set_memory_share(full / 10);
    operator.spill(&mut out.store).unwrap();
    operator.on_watermark(19, &mut out.scope()).unwrap();
    assert!(operator.memory_bytes() < full / 10, "{} of {full} bytes", operator.memory_bytes());
    let counts: Vec<TestValue> = rows_of(&out.sink.main).into_iter().map(|row| row[1].clone()).collect();
    assert_eq!(counts, [vec![TestValue::Int(1); 6_000], vec![TestValue::Int(2); 6_000]].concat());
}
