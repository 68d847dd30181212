//! Tests windows of many slices, whose merged accumulators move from one window to the next.

use super::*;

/// Feeds `count` rows, three a millisecond, with a watermark after each three. Returns the rows, the results and the
/// number of groups that were merged. `disturbed` adds restarts.
fn run(window: &WindowKind, count: i64, disturbed: bool) -> (Vec<Vec<TestValue>>, Vec<Vec<TestValue>>, usize) {
    let aggregates = aggregates(false);
    let result = output(&[0], &aggregates, &BOUNDS);
    let plan = plan(window, &[0], AggregationPhase::Single, &aggregates);
    let make = || WindowAggregateOperator::new(&plan, &input(), &result, 16, 0..16).unwrap();
    let (mut operator, mut out) = (make(), OperatorTestEnv::new(StateStoreKind::Memory));
    operator.restore(&mut out.store, &[]).unwrap();
    let mut rng = SmallRng::seed_from_u64(7);
    let rows: Vec<Vec<TestValue>> = (0..count).map(|row| random_row(&mut rng, row / 3)).collect();
    for (time, rows) in (0..).zip(rows.chunks(3)) {
        operator.on_batch(0, batch_of(rows), &mut out.scope()).unwrap();
        operator.on_watermark(time, &mut out.scope()).unwrap();
        if disturbed && time % 17 == 0 {
            let mut fresh = make();
            restart(&mut operator, &mut fresh, &mut out);
            operator = fresh;
        }
    }
    operator.on_watermark(END_OF_TIME, &mut out.scope()).unwrap();
    (rows, by_window(rows_of(&out.sink.main)), operator.merged.merged_groups)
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
        let (rows, results, _) = run(&window, 600, false);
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
        assert_eq!(format!("{results:?}"), format!("{:?}", run(&window, 600, true).1), "{window:?}");
    }
}

#[test]
fn each_slice_is_merged_at_most_twice_however_long_the_window() {
    for window in windows(40).into_iter().chain(windows(400)) {
        let (rows, _, merged_groups) = run(&window, 3_000, false);
        assert!(merged_groups <= 2 * rows.len(), "{window:?}: {merged_groups}");
    }
}
