//! Tests windows while their input is idle ([`IdleEventTime`]).

use super::*;

/// A counting operator over 10 ms windows, idle since processing time 0, with event time at 12.
fn paused(window: WindowKind, feeds: bool, kind: StateStoreKind) -> (WindowAggregateOperator, OperatorTestEnv) {
    let mut out = OperatorTestEnv::new(kind);
    let mut operator = made(&window, feeds);
    operator.restore(&mut out.store, &[]).unwrap();
    operator.on_batch(0, keyed_rows([1, 11, 12].into_iter().map(|time| (1, time))), &mut out.scope()).unwrap();
    operator.on_watermark(12, &mut out.scope()).unwrap();
    operator.on_input_idle(Some(0));
    (operator, out)
}

fn made(window: &WindowKind, feeds: bool) -> WindowAggregateOperator {
    let count = aggregates(true).drain(..1).collect::<Vec<_>>();
    let plan = plan(window, &[0], AggregationPhase::Single, &count);
    let operator = WindowAggregateOperator::new(&plan, &input(), &output(&[0], &count, &BOUNDS), 16, 0..16).unwrap();
    operator.with_facts(&PlanFacts { idle_time: IdleEventTime::new(0, feeds), ..PlanFacts::default() })
}

/// Returns (row count, window start) of the output since the last call.
fn shown(out: &mut OperatorTestEnv) -> Vec<(i64, i64)> {
    let rows = rows_of(&std::mem::take(&mut out.sink.main));
    let int = |value: &TestValue| if let TestValue::Int(value) = value { *value } else { panic!("{value:?}") };
    rows.iter().map(|row| (int(&row[1]), int(&row[2]))).collect()
}

const TUMBLE: WindowKind = WindowKind::Tumble { size_ms: 10, offset_ms: 0 };

#[test]
fn window_that_ends_during_a_pause_is_emitted_once() {
    for kind in [StateStoreKind::Memory, StateStoreKind::Disk] {
        let (mut operator, mut out) = paused(TUMBLE, false, kind);
        assert_eq!(shown(&mut out), [(1, 0)]);
        assert!(operator.time_status().needs_clock_ticks);
        operator.on_clock(&mut out.at(1_999)).unwrap();
        assert_eq!(shown(&mut out), []);
        if kind == StateStoreKind::Disk {
            operator.spill(&mut out.store).unwrap();
        }
        for now in [2_000, 2_010, 90_000] {
            operator.on_clock(&mut out.at(now)).unwrap();
        }
        assert_eq!(shown(&mut out), [(2, 10)]);
        // The early-firing behaviour must be the same after a restart.
        let mut fresh = made(&TUMBLE, false);
        restart(&mut operator, &mut fresh, &mut out);
        fresh.on_input_idle(Some(90_000));
        fresh.on_clock(&mut out.at(95_000)).unwrap();
        fresh.on_batch(0, keyed_rows([(1, 33)].into_iter()), &mut out.scope()).unwrap();
        fresh.on_watermark(33, &mut out.scope()).unwrap();
        assert!(!fresh.time_status().needs_clock_ticks, "the pause is over");
        assert_eq!(shown(&mut out), []);
        fresh.on_watermark(END_OF_TIME, &mut out.scope()).unwrap();
        assert_eq!((shown(&mut out), fresh.time_status().untimely.late_rows), (vec![(1, 30)], 0));
        assert!(fresh.slices.is_empty() && fresh.early_fired.windows.is_empty());
    }
}

#[test]
fn rows_after_a_pause_are_not_late_and_their_window_is_emitted_again() {
    let (mut operator, mut out) = paused(TUMBLE, false, StateStoreKind::Memory);
    operator.on_clock(&mut out.at(9_000)).unwrap();
    assert_eq!(shown(&mut out), [(1, 0), (2, 10)]);
    // Send old rows, as an edge gateway does when it reconnects.
    operator.on_batch(0, keyed_rows([13, 19, 20, 31].into_iter().map(|time| (1, time))), &mut out.scope()).unwrap();
    operator.on_watermark(31, &mut out.scope()).unwrap();
    assert_eq!((shown(&mut out), operator.time_status().untimely.late_rows), (vec![(4, 10), (1, 20)], 0));
}

#[test]
fn windows_that_share_slices_are_emitted_once_each() {
    let hop = WindowKind::Hop { size_ms: 20, slide_ms: 10, offset_ms: 0 };
    let (mut operator, mut out) = paused(hop.clone(), false, StateStoreKind::Memory);
    assert_eq!(shown(&mut out), [(1, -10)]);
    operator.on_clock(&mut out.at(9_000)).unwrap();
    assert_eq!(shown(&mut out), [(3, 0), (2, 10)]);
    operator.on_batch(0, keyed_rows([(1, 25)].into_iter()), &mut out.scope()).unwrap();
    operator.on_watermark(END_OF_TIME, &mut out.scope()).unwrap();
    assert_eq!(shown(&mut out), [(3, 10), (1, 20)], "[0, 20) has not changed");
}

#[test]
fn windows_that_feed_other_state_fire_once_and_later_rows_count_as_late() {
    let (mut operator, mut out) = paused(TUMBLE, true, StateStoreKind::Memory);
    operator.on_clock(&mut out.at(9_000)).unwrap();
    assert_eq!(shown(&mut out), [(1, 0), (2, 10)]);
    operator.on_batch(0, keyed_rows([13, 20].into_iter().map(|time| (1, time))), &mut out.scope()).unwrap();
    assert_eq!(operator.time_status().untimely.late_rows, 1, "13");
    assert_eq!(operator.time_status().untimely.first_late.map(|late| late.window_end_ms), Some(20));
    operator.on_watermark(END_OF_TIME, &mut out.scope()).unwrap();
    assert_eq!(shown(&mut out), [(1, 20)]);
}
