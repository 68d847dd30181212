//! Tests that a window with large sets of values spills only what is new, and merges its deltas in time.

use super::*;

#[test]
fn spills_append_deltas_and_merge_them_when_they_outgrow_the_state() {
    let mut calls = aggregates(false);
    calls.retain(|call| call.function == AggregateFunction::Count && call.filter.is_none() && call.arg != Some(3));
    let plan = plan(&WindowKind::Tumble { size_ms: 100, offset_ms: 0 }, &[], AggregationPhase::Single, &calls);
    let create_operator = || WindowAggregateOperator::new(&plan, &input(), &output(&[], &calls, &BOUNDS), 16, 0..16);

    for (distinct_count, restored_kind) in [(2000, StateStoreKind::Memory), (50, StateStoreKind::Disk)] {
        let mut operator = create_operator().unwrap();
        let mut env = OperatorTestEnv::new(StateStoreKind::Disk);
        operator.restore(&mut env.store, &[]).unwrap();
        operator.set_memory_share(500);

        let mut rows = vec![vec![TestValue::Null; 8]; 2000];
        for (row, number) in rows.iter_mut().zip(0..) {
            row[TIME] = TestValue::Int(0);
            row[4] = TestValue::Int(number % distinct_count);
        }

        let mut written_bytes = 0;
        for batch in rows.chunks(50) {
            let old_entries = env.store.map.clone();
            operator.on_batch(0, batch_of(batch), &mut env.scope()).unwrap();
            operator.spill(&mut env.store).unwrap();

            let written = env.store.map.iter().filter(|(key, value)| old_entries.get(*key) != Some(value));
            written_bytes += written.map(|(_, value)| value.len()).sum::<usize>();
            assert!(env.store.map.values().map(Vec::len).sum::<usize>() < 6 * 16 * distinct_count as usize);
        }
        assert!(written_bytes < 3 * 16 * rows.len(), "{written_bytes} bytes");

        let blob = operator.snapshot(&mut env.store).unwrap();
        let mut restored = create_operator().unwrap();
        env.store.kind = restored_kind;
        restored.restore(&mut env.store, &[blob]).unwrap();
        restored.on_batch(0, batch_of(&rows[..10]), &mut env.scope()).unwrap();
        restored.on_watermark(END_OF_TIME, &mut env.scope()).unwrap();
        assert_eq!(rows_of(&env.sink.main)[0][..2], [2010, distinct_count].map(TestValue::Int));
        assert!(env.store.map.is_empty());
    }
}
