//! Compares the RocksDB store with a sorted map, across checkpoints and crashes.

use super::*;
use crate::memory_pool::MemoryPool;
use crate::state::{StoreRoot, UploadOrigin, download, upload};
use ef_proto::checkpoint::SubtaskState;
use ef_proto::ids::{Epoch, Incarnation, OperatorId};
use object_store::local::LocalFileSystem;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::ops::Bound;
use tokio::runtime::Runtime;

mod compression;
mod disk;
mod growth;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

const GROUPS: u16 = 8;

struct World {
    scratch: tempfile::TempDir,
    root: StoreRoot,
    runtime: Runtime,
    shared: Arc<RocksSharedMemory>,
    opened: u64,
}

impl World {
    fn new() -> World {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let local = scratch.path().join("store");
        std::fs::create_dir_all(&local).expect("it is ours");
        let store = Arc::new(LocalFileSystem::new_with_prefix(&local).expect("it exists"));
        World {
            root: StoreRoot::new(store, Default::default()).beside(local),
            runtime: tokio::runtime::Builder::new_current_thread().build().expect("a runtime"),
            shared: Arc::new(RocksSharedMemory::new(&MemoryPool::new(16 << 20))),
            opened: 0,
            scratch,
        }
    }

    fn open(&mut self, key_groups: Range<u16>, parents: &[SubtaskState]) -> RocksStore {
        self.opened += 1;
        let (uid, work) = (format!("uid{}", self.opened), self.scratch.path().join(format!("work{}", self.opened)));
        let downloaded: Vec<DownloadedState> = parents
            .iter()
            .map(|state| {
                let to = work.join(format!("in{}", state.index));
                self.runtime.block_on(download(&self.root, state.clone(), to, None)).expect("downloads")
            })
            .collect();
        RocksStore::restore(work.join("store"), uid, key_groups, self.shared.clone(), &downloaded).expect("restores")
    }

    fn upload(&self, staged: StagedSnapshot, subtask: u32, epoch: u64) -> SubtaskState {
        let (operator, incarnation) = (OperatorId(1), Incarnation(1));
        let origin = UploadOrigin { operator, subtask, incarnation, epoch: Epoch(epoch) };
        self.runtime.block_on(upload(&self.root, staged, origin, None)).expect("uploads")
    }
}

fn key(random: &mut SmallRng) -> Vec<u8> {
    let mut key = random.random_range(0..GROUPS).to_be_bytes().to_vec();
    key.extend_from_slice(&random.random_range(0..200u32).to_be_bytes());
    key
}

fn contents(store: &mut RocksStore) -> Model {
    let mut found = Model::new();
    store
        .scan(&[], &[255; 8], &mut |key, value| {
            assert!(found.insert(key.to_vec(), value.to_vec()).is_none(), "a key twice");
            Ok(true)
        })
        .expect("scans");
    found
}

fn check_lookups(store: &mut RocksStore, model: &Model, random: &mut SmallRng) {
    let keys: Vec<Vec<u8>> = (0..random.random_range(0..700)).map(|_| key(random)).collect();
    let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
    let mut next = 0;
    store
        .get_many(&keys, &mut |i, value| {
            assert_eq!(i, next);
            assert_eq!(value, model.get(keys[i]).map(Vec::as_slice));
            next += 1;
            Ok(())
        })
        .expect("looks up");
    assert_eq!(next, keys.len());
}

/// Runs random operations with checkpoints that complete or fail, and crashes that roll back to the last completed one.
#[test]
fn store_matches_a_sorted_map_across_checkpoints_and_crashes() {
    for seed in 0..6 {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut world = World::new();
        let (mut store, mut model) = (world.open(0..GROUPS, &[]), Model::new());
        let mut completed: (Option<SubtaskState>, Model) = (None, Model::new());
        for epoch in 1..25 {
            for _ in 0..random.random_range(0..400) {
                match random.random_range(0..20) {
                    0 => {
                        let (a, b) = (key(&mut random), key(&mut random));
                        store.delete_range(&a, &b).expect("writes");
                        if a < b {
                            let range = (Bound::Included(a), Bound::Excluded(b));
                            let gone: Vec<_> = model.range(range).map(|(key, _)| key.clone()).collect();
                            gone.iter().for_each(|key| drop(model.remove(key)));
                        }
                    }
                    1..5 => {
                        let key = key(&mut random);
                        store.delete(&key).expect("writes");
                        model.remove(&key);
                    }
                    _ => {
                        let (key, value) = (key(&mut random), random.random::<u64>().to_be_bytes().to_vec());
                        store.put(&key, &value).expect("writes");
                        model.insert(key, value);
                    }
                }
            }
            check_lookups(&mut store, &model, &mut random);
            assert!(contents(&mut store) == model, "seed {seed}, epoch {epoch}");
            let staged = store.snapshot().expect("snapshots");
            let sequence = staged.sequence;
            match random.random_range(0..4) {
                0 => drop(staged), // the checkpoint is aborted before its upload
                1 => store.record_uploaded_files(sequence, world.upload(staged, 0, epoch).keyed), // the checkpoint is aborted after its upload
                _ => {
                    let state = world.upload(staged, 0, epoch);
                    store.record_uploaded_files(sequence, state.keyed.clone());
                    store.confirm_snapshot(sequence);
                    completed = (Some(state), model.clone());
                }
            }
            if random.random_range(0..5) == 0 {
                drop(store);
                store = world.open(0..GROUPS, completed.0.as_slice());
                model = completed.1.clone();
                assert!(contents(&mut store) == model, "seed {seed}, restored after epoch {epoch}");
            }
        }
    }
}

#[test]
fn rescaled_state_is_the_same_state() {
    let mut world = World::new();
    let mut random = SmallRng::seed_from_u64(1);
    let model: Model = (0..500).map(|i: u32| (key(&mut random), i.to_be_bytes().to_vec())).collect();
    let mut states: Vec<SubtaskState> = Vec::new();
    let split = |parts: u16| (0..parts).map(move |i| GROUPS * i / parts..GROUPS * (i + 1) / parts);
    let mut epoch = 0;
    for parts in [1, 3, 2, 8, 1] {
        epoch += 1;
        let mut found = Model::new();
        let mut next = Vec::new();
        for (index, groups) in split(parts).enumerate() {
            let overlaps =
                |state: &&SubtaskState| state.key_groups.start < groups.end && groups.start < state.key_groups.end;
            let parents: Vec<SubtaskState> = states.iter().filter(overlaps).cloned().collect();
            let mut store = world.open(groups.clone(), &parents);
            if epoch == 1 {
                model.iter().for_each(|(key, value)| store.put(key, value).expect("writes"));
            }
            let part = contents(&mut store);
            assert!(part.keys().all(|key| groups.contains(&u16::from_be_bytes([key[0], key[1]]))));
            found.extend(part);
            let staged = store.snapshot().expect("snapshots");
            next.push(world.upload(staged, index as u32, epoch));
        }
        assert!(found == model, "{parts} subtasks");
        states = next;
    }
}

#[test]
fn only_files_of_a_confirmed_snapshot_are_reused() {
    let mut world = World::new();
    let mut store = world.open(0..GROUPS, &[]);
    let reused = |staged: &StagedSnapshot| {
        let files = staged.files.iter().filter(|file| matches!(file.content, StagedContent::Reused(..)));
        files.map(|file| file.name.clone()).collect::<Vec<_>>()
    };
    store.put(&[0, 1, 1], b"a").expect("writes");
    let first = store.snapshot().expect("snapshots");
    assert_eq!(reused(&first), [] as [&str; 0]);
    let sequence = first.sequence;
    let state = world.upload(first, 0, 1);
    store.record_uploaded_files(sequence, state.keyed.clone());
    let second = store.snapshot().expect("snapshots");
    assert_eq!(reused(&second), [] as [&str; 0], "the first is not confirmed");
    store.confirm_snapshot(sequence);
    let third = store.snapshot().expect("snapshots");
    let ssts: Vec<_> = state.keyed.iter().map(|file| file.name.clone()).filter(|name| name.ends_with(".sst")).collect();
    assert!(!ssts.is_empty());
    assert_eq!(reused(&third), ssts);
    // After a restore, the next checkpoint must reuse the restored files instead of uploading them again.
    let state = world.upload(third, 0, 3);
    let mut restored = world.open(0..GROUPS, &[state]);
    assert_eq!(reused(&restored.snapshot().expect("snapshots")), ssts);
}

#[test]
fn staged_files_and_the_store_leave_nothing_behind() {
    let mut world = World::new();
    let mut store = world.open(0..GROUPS, &[]);
    store.put(&[0, 1], b"a").expect("writes");
    let staged = store.snapshot().expect("snapshots");
    let (work, staging) = (store.directory.path().to_owned(), staged.directory.as_ref().map(|d| d.path().to_owned()));
    let staging = staging.expect("RocksDB stages on disk");
    assert!(staging.exists());
    drop(staged);
    assert!(!staging.exists());
    drop(store);
    assert!(!work.exists());
}

#[test]
fn interrupted_store_fails_calls_that_would_block() {
    let mut world = World::new();
    let mut store = world.open(0..GROUPS, &[]);
    store.put(&[0, 1], b"value").expect("writes");
    let interrupt = store.interrupt_callback().expect("there is a database");
    interrupt();
    assert!(store.snapshot().is_err(), "it waits for a flush");
    let late = store.interrupt_callback().expect("there is a database");
    drop(store);
    late();
}

#[test]
fn no_checkpoint_is_made_of_files_that_could_not_be_synced() {
    let mut world = World::new();
    let mut store = world.open(0..GROUPS, &[]);
    store.put(&[0, 1], b"value").expect("writes");
    let staged = store.snapshot().expect("snapshots");
    staged.synced.fail();
    let error = store.snapshot().expect_err("the kernel would call them synced");
    assert!(error.message.contains("could not be synced"), "{error}");
}

/// Takes a checkpoint once compactions have finished. Returns its state, and the bytes that it has uploaded.
fn checkpoint(world: &World, store: &mut RocksStore, subtask: u32, epoch: u64) -> (SubtaskState, u64) {
    store.flush_writes().expect("writes");
    store.db.flush().expect("flushes");
    store.db.wait_for_compact(&rocksdb::WaitForCompactOptions::default()).expect("compacts");
    let staged = store.snapshot().expect("snapshots");
    let is_new = |file: &&StagedFile| !matches!(file.content, StagedContent::Reused(..));
    let new: Vec<String> = staged.files.iter().filter(is_new).map(|file| file.name.clone()).collect();
    let sequence = staged.sequence;
    let state = world.upload(staged, subtask, epoch);
    store.record_uploaded_files(sequence, state.keyed.clone());
    store.confirm_snapshot(sequence);
    let uploaded = state.keyed.iter().filter(|file| new.contains(&file.name)).map(|file| file.bytes).sum();
    (state, uploaded)
}

const ENTRIES: u32 = 16_000;
const VALUE: [u8; 1_000] = [7; 1_000];

fn numbered_key(number: u32) -> Vec<u8> {
    [&(number as u16 % GROUPS).to_be_bytes()[..], &number.to_be_bytes()].concat()
}

/// A store with 16 MB of state in one sorted run, and its first checkpoint.
fn filled(world: &mut World) -> (RocksStore, SubtaskState) {
    let mut store = world.open(0..GROUPS, &[]);
    (0..ENTRIES).for_each(|number| store.put(&numbered_key(number), &VALUE).expect("writes"));
    store.flush_writes().expect("writes");
    store.db.compact_range(None::<&[u8]>, None::<&[u8]>);
    let (state, _) = checkpoint(world, &mut store, 0, 1);
    (store, state)
}

#[test]
fn hundred_checkpoints_upload_less_than_ten_times_their_changes() {
    let mut world = World::new();
    let (mut store, _) = filled(&mut world);
    let mut random = SmallRng::seed_from_u64(1);
    let (mut changed, mut uploaded) = (0, 0);
    for epoch in 2..=101 {
        for _ in 0..ENTRIES / 200 {
            store.put(&numbered_key(random.random_range(0..ENTRIES)), &VALUE).expect("writes");
            changed += VALUE.len() as u64;
        }
        uploaded += checkpoint(&world, &mut store, 0, epoch).1;
    }
    println!("{uploaded} bytes were uploaded for {changed} changed");
    assert!(uploaded < 10 * changed);
}

#[test]
fn deleted_state_leaves_the_checkpoints() {
    let mut world = World::new();
    let (mut store, _) = filled(&mut world);
    store.delete_range(&[0, 0], &GROUPS.to_be_bytes()).expect("writes");
    let mut bytes = u64::MAX;
    for epoch in 2..12 {
        store.put(&numbered_key(0), &VALUE).expect("writes");
        bytes = checkpoint(&world, &mut store, 0, epoch).0.keyed.iter().map(|file| file.bytes).sum();
    }
    assert!(bytes < 1 << 20, "{bytes}");
}

#[test]
fn scaling_out_uploads_no_entries_again() {
    let mut world = World::new();
    let (_, whole) = filled(&mut world);
    for (index, groups) in [0..3, 3..GROUPS].into_iter().enumerate() {
        let mut store = world.open(groups.clone(), std::slice::from_ref(&whole));
        let (_, uploaded) = checkpoint(&world, &mut store, index as u32, 2);
        assert!(uploaded < 100_000, "{uploaded}");
        assert_eq!(contents(&mut store).len(), (ENTRIES / u32::from(GROUPS)) as usize * groups.len());
    }
}

/// Entries that a subtask changed or deleted must not come back from the files that it once shared with another.
#[test]
fn state_that_changes_between_rescales_matches_a_sorted_map() {
    for seed in 0..3 {
        let (mut world, mut random) = (World::new(), SmallRng::seed_from_u64(seed));
        let (mut model, mut states) = (Model::new(), Vec::<SubtaskState>::new());
        for epoch in 1..10 {
            let parts = random.random_range(1..=5);
            let mut next = Vec::new();
            for (index, groups) in (0..parts).map(|i| GROUPS * i / parts..GROUPS * (i + 1) / parts).enumerate() {
                let overlaps =
                    |old: &&SubtaskState| old.key_groups.start < groups.end && groups.start < old.key_groups.end;
                let parents: Vec<SubtaskState> = states.iter().filter(overlaps).cloned().collect();
                let mut store = world.open(groups.clone(), &parents);
                let is_own = |key: &[u8]| groups.contains(&u16::from_be_bytes([key[0], key[1]]));
                let own: Model = model.clone().into_iter().filter(|(key, _)| is_own(key)).collect();
                assert!(contents(&mut store) == own, "seed {seed}, epoch {epoch}, {groups:?}");
                // A key group alone is the key of an aggregate without GROUP BY.
                let alone = groups.start.to_be_bytes().to_vec();
                for key in
                    (0..400).map(|_| key(&mut random)).filter(|key| is_own(key)).chain([alone]).collect::<Vec<_>>()
                {
                    if random.random_bool(0.3) {
                        store.delete(&key).expect("writes");
                        model.remove(&key);
                    } else {
                        store.put(&key, &[epoch as u8]).expect("writes");
                        model.insert(key, vec![epoch as u8]);
                    }
                }
                if random.random_bool(0.3) {
                    store.flush_writes().expect("writes");
                    store.db.compact_range(None::<&[u8]>, None::<&[u8]>);
                }
                next.push(checkpoint(&world, &mut store, index as u32, epoch).0);
            }
            states = next;
        }
    }
}

/// Large writes become files and small ones go to the memtable; either way, the last write of a key wins.
#[test]
fn large_and_small_writes_in_any_order_match_a_sorted_map() {
    let mut random = SmallRng::seed_from_u64(1);
    let mut world = World::new();
    let mut store = world.open(0..GROUPS, &[]);
    let mut model = Model::new();
    for round in 0..40u8 {
        let count = if random.random_bool(0.4) { 20 } else { random.random_range(300..1_500) };
        let mut keys: Vec<Vec<u8>> = (0..count).map(|_| key(&mut random)).collect();
        if random.random_bool(0.6) {
            keys.sort();
            keys.dedup();
        }

        for key in keys {
            if random.random_bool(0.2) {
                store.delete(&key).expect("writes");
                model.remove(&key);
            } else {
                let value = vec![random.random(); 2_000 * random.random_range(0..4)];
                store.put(&key, &value).expect("writes");
                model.insert(key, value);
            }
        }

        match round % 8 {
            1 | 4 => check_lookups(&mut store, &model, &mut random),
            2 => {
                store.delete_range(&[0, 2], &[0, 3]).expect("writes");
                model.retain(|key, _| key[1] != 2);
            }
            7 => {
                let state = world.upload(store.snapshot().expect("snapshots"), 0, round.into());
                store = world.open(0..GROUPS, &[state]);
                assert!(contents(&mut store) == model, "round {round}");
            }
            _ => {}
        }
    }
}

#[test]
fn sorted_spill_becomes_one_file() {
    let mut world = World::new();
    let mut store = world.open(0..GROUPS, &[]);
    (0..5_000u32).for_each(|number| store.put(&number.to_be_bytes(), &VALUE).expect("writes"));
    store.flush_writes().expect("writes");

    let files = store.db.live_files().expect("lists");
    assert_eq!(files.len(), 1);
    assert!(files[0].size > 5_000 * VALUE.len());
}

#[test]
fn metadata_that_outgrows_the_cache_is_partitioned() {
    let mut world = World::new();
    world.shared = Arc::new(RocksSharedMemory::new(&MemoryPool::new(64 << 10)));
    let (mut store, state) = filled(&mut world);
    let tables = store.db.property_value("rocksdb.aggregated-table-properties").expect("reads").expect("exists");
    assert!(tables.contains("# index partitions"), "{tables}");

    let mut restored = world.open(0..GROUPS, &[state]);
    let model = contents(&mut store);
    assert_eq!(model.len(), ENTRIES as usize);
    check_lookups(&mut restored, &model, &mut SmallRng::seed_from_u64(1));
}
