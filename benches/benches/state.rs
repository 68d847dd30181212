//! Benchmarks of keyed state: batched RocksDB access as operators do it, and checkpointing of in-memory state.

use criterion::{Criterion, SamplingMode, Throughput, criterion_group, criterion_main};
use ef_benches::stage::store;
use ef_proto::keys::{hash_u64, key_group};
use ef_worker::config::StateBackendKind;
use ef_worker::state::KeyedStateStore;
use std::time::Duration;

const KEYS: u64 = 100_000;
/// Number of keys in one batched RocksDB lookup, about as many as one record batch introduces.
const LOOKUPS: usize = 8192;

/// Generates sorted state keys for a BIGINT column, in the encoding that keyed operators use.
fn keys() -> Vec<Vec<u8>> {
    let key = |k: u64| [&key_group(hash_u64(k), 128).to_be_bytes()[..], &[1], &k.to_be_bytes()].concat();
    let mut keys: Vec<Vec<u8>> = (0..KEYS).map(key).collect();
    keys.sort();
    keys
}

fn put(store: &mut dyn KeyedStateStore, keys: &[Vec<u8>]) {
    for (i, key) in keys.iter().enumerate() {
        let mut value = [0; 32];
        value[..8].copy_from_slice(&(i as u64).to_le_bytes());
        store.put(key, &value).expect("a store that can be written");
    }
}

fn benches(c: &mut Criterion) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let keys = keys();
    let mut rocks = store(StateBackendKind::RocksDb, folder.path());
    put(rocks.as_mut(), &keys);

    let mut group = c.benchmark_group("state");
    group.sampling_mode(SamplingMode::Flat);
    group.throughput(Throughput::Elements(KEYS));
    group.bench_function("rocksdb/put", |b| b.iter(|| put(rocks.as_mut(), &keys)));

    // Take every 12th key, so that each batched lookup spans the whole database, as the keys of a real batch do.
    let step = KEYS as usize / LOOKUPS;
    let rounds: Vec<Vec<&[u8]>> =
        (0..step).map(|from| keys.iter().skip(from).step_by(step).map(Vec::as_slice).collect()).collect();

    group.bench_function("rocksdb/get_many", |b| {
        b.iter(|| {
            let mut found = 0;
            for round in &rounds {
                let mut each = |_, value: Option<&[u8]>| {
                    found += usize::from(value.is_some());
                    Ok(())
                };
                rocks.get_many(round, &mut each).expect("a store that can be read");
            }
            assert_eq!(found as u64, KEYS);
        })
    });

    group.bench_function("rocksdb/snapshot after put", |b| {
        b.iter(|| {
            put(rocks.as_mut(), &keys);
            rocks.snapshot().expect("a snapshot").files.len()
        })
    });

    let mut memory = store(StateBackendKind::Memory, folder.path());
    group.bench_function("checkpoint entries", |b| {
        b.iter(|| {
            put(memory.as_mut(), &keys);
            memory.snapshot().expect("a snapshot").files.len()
        })
    });
    group.finish();
}

criterion_group! {
    name = state;
    config = Criterion::default().sample_size(10).warm_up_time(Duration::from_millis(500)).measurement_time(Duration::from_secs(2));
    targets = benches
}
criterion_main!(state);
