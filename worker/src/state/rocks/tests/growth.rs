//! Checks the key filter and the lazy compaction of stores that get many new keys.

use super::*;
use crate::memory_pool::Reclaim;

/// Compares a lookup with the model. Returns the number of keys that pass the filter afterwards.
fn look_up(store: &mut RocksStore, model: &Model, numbers: impl Iterator<Item = u32>) -> usize {
    let keys: Vec<Vec<u8>> = numbers.map(numbered_key).collect();
    let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
    let mut found = Vec::new();
    let mut visit = |index, value: Option<&[u8]>| {
        found.push((index, value.map(<[u8]>::to_vec)));
        Ok(())
    };
    store.get_many(&keys, &mut visit).expect("looks up");

    assert!(found.into_iter().eq(keys.iter().map(|key| model.get(*key).cloned()).enumerate()));
    store.key_filter.select_candidates(&keys).len()
}

fn insert(store: &mut RocksStore, model: &mut Model, numbers: impl Iterator<Item = u32>) {
    for key in numbers.map(numbered_key) {
        store.put(&key, &key).expect("writes");
        model.insert(key.clone(), key);
    }
}

/// Turns the pending writes into a sorted run, and returns the number of files after compactions.
fn finish_run(store: &mut RocksStore) -> usize {
    store.flush_writes().expect("writes");
    store.db.flush().expect("flushes");
    store.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).expect("compacts");
    store.recount_files().expect("lists");
    store.db.live_files().expect("lists").len()
}

/// The percentage of absent keys that reach RocksDB, after enough misses to build a filter.
fn measure_passing_percent(store: &mut RocksStore, model: &Model) -> usize {
    look_up(store, model, 1_000_000..1_003_000);
    look_up(store, model, 2_000_000..2_001_000) / 10
}

#[test]
fn filter_that_is_built_between_writes_after_a_rescale_hides_no_key() {
    for seed in 0..3 {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut world = World::new();
        let mut model = Model::new();
        let states = [0..3, 3..GROUPS].map(|groups| {
            let mut store = world.open(groups.clone(), &[]);
            insert(&mut store, &mut model, (0..6_000).filter(|number| groups.contains(&(*number as u16 % GROUPS))));
            checkpoint(&world, &mut store, groups.start.into(), 1).0
        });

        let mut store = world.open(0..GROUPS, &states);
        for _ in 0..200 {
            insert(&mut store, &mut model, (0..10).map(|_| random.random_range(0..20_000)));
            let deleted = numbered_key(random.random_range(0..20_000));
            store.delete(&deleted).expect("writes");
            model.remove(&deleted);
            look_up(&mut store, &model, (0..10).map(|_| random.random_range(0..20_000)));
        }
        assert!(look_up(&mut store, &model, 0..20_000) < model.len() + 200, "seed {seed}");
    }
}

#[test]
fn filter_grows_with_the_store_and_yields_its_memory() {
    let pool = MemoryPool::new(16 << 20);
    let mut world = World::new();
    world.shared = Arc::new(RocksSharedMemory::new(&pool));
    let mut store = world.open(0..GROUPS, &[]);
    let mut model = Model::new();
    let other_job = pool.open_account(0, Reclaim::Fail);

    insert(&mut store, &mut model, 0..100);
    finish_run(&mut store);
    assert_eq!(measure_passing_percent(&mut store, &model), 0);

    insert(&mut store, &mut model, 100..8_192);
    finish_run(&mut store);
    let free_bytes = other_job.report_usage(0).limit_bytes;
    assert_eq!(measure_passing_percent(&mut store, &model), 0);
    assert!(other_job.report_usage(0).limit_bytes < free_bytes - 100_000);

    for (left_bytes, passing_percent) in [(64 << 10, 1..=8), (4 << 10, 100..=100), (16 << 20, 0..=0)] {
        other_job.report_usage((16 << 20) - left_bytes);
        finish_run(&mut store);
        assert!(passing_percent.contains(&measure_passing_percent(&mut store, &model)), "{left_bytes}");
        look_up(&mut store, &model, 0..8_192);
    }
}

#[test]
fn state_is_not_rewritten_while_it_only_grows() {
    let mut world = World::new();
    let mut store = world.open(0..GROUPS, &[]);
    let mut write_run = |run: u32| {
        (0..5_000).for_each(|number: u32| store.put(&(number * 12 + run).to_be_bytes(), &[]).expect("writes"));
        finish_run(&mut store)
    };
    assert!((0..12).map(&mut write_run).eq(1..=12));

    let file_counts: Vec<usize> = (0..36).map(|run| write_run(run % 12)).collect();
    assert!(file_counts[26..].iter().all(|count| *count <= 8), "{file_counts:?}");
    assert_eq!(store.compaction_mode, CompactionMode::Eager);
}

#[test]
fn deletes_and_reads_end_lazy_compaction() {
    let operations: [fn(&mut Workload); 4] =
        [Workload::record_delete, Workload::record_range_delete, Workload::record_scan, |workload| {
            workload.record_lookups(10)
        }];
    for operation in operations {
        let mut workload = Workload::default();
        workload.record_restore(400_000);
        assert_eq!(workload.choose_mode(400_000), Some(CompactionMode::Lazy));

        (0..40_000).for_each(|_| operation(&mut workload));
        assert_eq!(workload.choose_mode(400_000), Some(CompactionMode::Eager));
    }
}
