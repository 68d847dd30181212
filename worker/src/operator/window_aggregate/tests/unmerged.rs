//! Compares a global phase that keeps partial results unmerged with a naive recomputation.

use super::*;
use arrow_select::concat::concat_batches;

#[test]
fn only_a_sole_batch_of_distinct_keys_skips_the_key_table() {
    let window = WindowKind::Tumble { size_ms: 10, offset_ms: 0 };
    let calls = aggregates(true);
    for seed in 0..48 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let keys: &[usize] = [&[0][..], &[1], &[0, 1], &[3]][rng.random_range(0..4)];
        let partial = partial(keys, &calls);
        let local_plan = plan(&window, keys, AggregationPhase::Local, &calls);
        let mut local = WindowAggregateOperator::new(&local_plan, &input(), &partial, 16, 0..16).unwrap();
        let mut between = OperatorTestEnv::new(StateStoreKind::Memory);

        let global_plan = plan(&window, &[0, 1][..keys.len()], AggregationPhase::Global, &calls);
        let result = output(keys, &calls, &BOUNDS);
        let [mut global, mut restored] =
            [(); 2].map(|()| WindowAggregateOperator::new(&global_plan, &partial, &result, 16, 0..16).unwrap());
        let mut env = OperatorTestEnv::new(if seed % 4 == 0 { StateStoreKind::Memory } else { StateStoreKind::Disk });
        global.restore(&mut env.store, &[]).unwrap();

        let flush_count = if seed % 3 == 0 { 1 } else { 2 };
        let rows: Vec<_> = (0..20).map(|_| random_row(&mut rng, 5)).collect();
        for _ in 0..flush_count {
            local.on_batch(0, batch_of(&rows), &mut between.scope()).unwrap();
            local.before_barrier(&mut between.scope()).unwrap();
        }
        if seed % 3 == 2 {
            between.sink.main = vec![concat_batches(&partial.to_arrow(), &between.sink.main).unwrap()];
        }
        pass_on(&mut between, &mut global, &mut env);

        let all_rows: Vec<_> = rows.iter().cycle().take(flush_count * rows.len()).collect();
        let mut expected = naive_groups(keys, &calls, &all_rows);
        expected.iter_mut().for_each(|row| row.extend([0, 10, 9].map(TestValue::Int)));
        assert_eq!(global.slices.values().all(|slice| slice.keys.is_empty()), flush_count == 1);
        assert_eq!(global.summarize_state().keys, expected.len() as u64);

        match seed % 4 {
            0 | 1 => {
                restart(&mut global, &mut restored, &mut env);
                global = restored;
            }
            2 => global.spill(&mut env.store).unwrap(),
            _ => {}
        }
        global.on_watermark(9, &mut env.scope()).unwrap();
        assert!(same_rows(&sorted(rows_of(&env.sink.main)), &sorted(expected)), "seed {seed}");
    }
}
