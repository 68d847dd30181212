//! Restores from subtasks that had reached different windows.

use super::*;

/// Counts rows by key in windows of 20 ms that start every 10 ms of processing time.
fn count_by_the_clock() -> WindowAggregateOperator {
    let count = aggregates(true).drain(..1).collect::<Vec<_>>();
    let hop = WindowKind::Hop { size_ms: 20, slide_ms: 10, offset_ms: 0 };
    let plan =
        plan::WindowAggregate { time: TimeDomain::Processing, ..plan(&hop, &[0], AggregationPhase::Single, &count) };
    WindowAggregateOperator::new(&plan, &input(), &output(&[0], &count, &BOUNDS), 128, 0..128).unwrap()
}

#[test]
fn window_that_only_one_subtask_had_fired_is_emitted_once_for_each_key() {
    for store in [StateStoreKind::Memory, StateStoreKind::Disk] {
        let mut world = OperatorTestEnv::new(store);
        let mut blobs = Vec::new();
        for (key, checkpoint_ms) in [(1, 1_009), (2, 1_010)] {
            let mut subtask = count_by_the_clock();
            subtask.restore(&mut OperatorTestEnv::new(store).store, &[]).unwrap();
            subtask.on_batch(0, keyed_rows([(key, 0)].into_iter()), &mut world.at(1_001)).unwrap();
            subtask.on_clock(&mut world.at(checkpoint_ms)).unwrap();
            blobs.push(subtask.snapshot(&mut world.store).unwrap());
        }

        let mut restored = count_by_the_clock();
        restored.restore(&mut world.store, &blobs).unwrap();
        restored.on_start(&mut world.at(1_012)).unwrap();
        restored.on_clock(&mut world.at(1_020)).unwrap();

        let window = |key, end| [key, 1, end - 20, end, end - 1].map(TestValue::Int).to_vec();
        let expected = [window(1, 1_010), window(1, 1_020), window(2, 1_010), window(2, 1_020)];
        assert_eq!(sorted(rows_of(&world.sink.main)), expected, "{store:?}");
    }
}
