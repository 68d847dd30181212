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

#[test]
fn many_keys_are_spilled_in_blocks_without_lookups() {
    let mut operator = counting(10, 2);
    let mut env = OperatorTestEnv::new(StateStoreKind::Disk);
    operator.restore(&mut env.store, &[]).unwrap();
    operator.set_memory_share(10_000);

    for _ in 0..10 {
        operator.on_batch(0, keyed_rows((0..4000).map(|key| (key, 0))), &mut env.scope()).unwrap();
        operator.spill(&mut env.store).unwrap();
    }
    assert_eq!(env.store.looked_up_keys, 0);
    assert!(env.store.map.len() <= 24 && env.store.scans <= 6, "{} entries", env.store.map.len());
    assert_eq!(operator.snapshot(&mut env.store).unwrap()[0], 5);

    operator.on_watermark(9, &mut env.scope()).unwrap();
    let rows = rows_of(&env.sink.main);
    assert!(rows.len() == 4000 && rows.iter().all(|row| row[1] == TestValue::Int(10)));
    assert!(env.store.map.is_empty());
}

#[test]
fn blocks_equal_a_naive_recomputation_across_restores_and_migrations() {
    let keys = [0, 1];
    let calls = aggregates(false);
    for seed in 0..12 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let window = windows().swap_remove([0, 1, 5][seed as usize % 3]);
        let plan = plan(&window, &keys, AggregationPhase::Single, &calls);
        let create_operator =
            || WindowAggregateOperator::new(&plan, &input(), &output(&keys, &calls, &BOUNDS), 4, 0..4).unwrap();
        let mut operator = create_operator();
        let mut env = OperatorTestEnv::new(StateStoreKind::Disk);
        operator.restore(&mut env.store, &[]).unwrap();
        let mut oracle = Oracle {
            window,
            keys: keys.to_vec(),
            aggregates: calls.clone(),
            rows: Vec::new(),
            watermark: i64::MIN,
            late: 0,
            broken: false,
            out: Vec::new(),
        };

        for step in 0..20 {
            operator.set_memory_share([0, 8_000, usize::MAX][rng.random_range(0..3)]);
            let rows: Vec<_> = (0..20).map(|row| random_row(&mut rng, step + row % 10)).collect();
            rows.iter().for_each(|row| oracle.row(row));
            operator.on_batch(0, batch_of(&rows), &mut env.scope()).unwrap();

            match rng.random_range(0..6) {
                0 => {
                    operator.on_watermark(step, &mut env.scope()).unwrap();
                    oracle.watermark(step);
                }
                1 => drop(operator.snapshot(&mut env.store).unwrap()),
                2 => {
                    let blob = operator.snapshot(&mut env.store).unwrap();
                    if rng.random_bool(0.5) {
                        for (key, value) in std::mem::take(&mut env.store.map) {
                            split_block(&key, &value, &mut |key, value| env.store.put(key, value)).unwrap();
                        }
                    }
                    operator = create_operator();
                    operator.restore(&mut env.store, &[blob]).unwrap();
                }
                _ => operator.spill(&mut env.store).unwrap(),
            }
        }

        if seed % 2 == 0 {
            let blob = operator.snapshot(&mut env.store).unwrap();
            env.store.kind = StateStoreKind::Memory;
            operator = create_operator();
            operator.restore(&mut env.store, &[blob]).unwrap();
        }
        operator.on_watermark(END_OF_TIME, &mut env.scope()).unwrap();
        oracle.watermark(END_OF_TIME);
        assert!(same_rows(&by_window(rows_of(&env.sink.main)), &by_window(oracle.out)), "seed {seed}");
        assert!(env.store.map.is_empty(), "seed {seed}");
    }
}
