//! Tests uploads: each file is uploaded once and shared by later checkpoints, and no partial file is referenced.

use super::*;
use crate::state::memory::MemoryStore;
use crate::state::{KeyedStateStore, download};
use object_store::ObjectStoreExt;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use std::sync::Arc;

fn origin(epoch: u64) -> UploadOrigin {
    UploadOrigin { operator: OperatorId(7), subtask: 0, incarnation: Incarnation(1), epoch: Epoch(epoch) }
}

fn in_memory() -> StoreRoot {
    StoreRoot::new(Arc::new(InMemory::new()), "jobs/a".into())
}

fn local(directory: &Path) -> StoreRoot {
    let store = LocalFileSystem::new_with_prefix(directory).expect("it exists");
    let local = directory.join("jobs/a");
    std::fs::create_dir_all(&local).expect("it is ours");
    StoreRoot::new(Arc::new(store), "jobs/a".into()).beside(local)
}

fn snapshot(entries: u16) -> StagedSnapshot {
    let mut store = MemoryStore::new("uid".into(), 0..128);
    (0..entries).for_each(|i| store.put(&i.to_be_bytes(), b"value").expect("memory only"));
    store.snapshot().expect("memory only")
}

fn keys(store: &mut MemoryStore) -> Vec<u16> {
    let mut keys = Vec::new();
    let visit = &mut |key: &[u8], _: &[u8]| {
        keys.push(u16::from_be_bytes([key[0], key[1]]));
        Ok(true)
    };
    store.scan(&[0], &[255; 3], visit).expect("memory only");
    keys
}

#[tokio::test]
async fn restored_memory_state_is_limited_to_its_key_groups() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    for root in [in_memory(), local(scratch.path())] {
        let state = upload(&root, snapshot(128), origin(1), None).await.expect("uploads");
        let parent = download(&root, state, scratch.path().join("in"), None).await.expect("downloads");
        let mut store = MemoryStore::restore("uid2".into(), 32..64, &[parent]).expect("restores");
        assert!(!scratch.path().join("in").exists(), "what was downloaded goes once the store has it");
        assert_eq!(keys(&mut store), (32..64).collect::<Vec<_>>());
        let mut found = Vec::new();
        store
            .get_many(&[&[0, 40], &[0, 70]], &mut |i, value| {
                found.push((i, value.map(<[u8]>::to_vec)));
                Ok(())
            })
            .expect("memory only");
        assert_eq!(found, [(0, Some(b"value".to_vec())), (1, None)]);
        store.forget_restored();
        assert!(keys(&mut store).is_empty());
    }
}

#[tokio::test]
async fn damaged_missing_and_short_objects_are_named() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let root = in_memory();
    let state = upload(&root, snapshot(10), origin(1), None).await.expect("uploads");
    let object = root.object(&state.keyed[0].path);
    let good = root.store.get(&object).await.expect("is there").bytes().await.expect("is there");
    let mut damaged = good.to_vec();
    damaged[good.len() / 2] ^= 1;
    for (bytes, complaint) in
        [(Some(damaged), "crc32"), (Some(good[1..].to_vec()), "bytes instead of"), (None, "does not exist")]
    {
        match bytes {
            Some(bytes) => drop(root.store.put(&object, bytes.into()).await.expect("memory only")),
            None => root.store.delete(&object).await.expect("memory only"),
        }
        let error = download(&root, state.clone(), scratch.path().join("in"), None).await.expect_err(complaint);
        assert_eq!(error.code, ErrorCode::Corrupt);
        assert!(!scratch.path().join("in").exists(), "nor does a failed download leave anything behind");
        assert!(error.message.contains("--from-savepoint"), "{error}");
        assert!(error.message.contains(complaint) && error.message.contains(object.as_ref()), "{error}");
    }
}

#[tokio::test]
async fn repeated_upload_is_accepted_and_another_content_is_not() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    for root in [in_memory(), local(scratch.path())] {
        let first = upload(&root, snapshot(10), origin(1), None).await.expect("uploads");
        assert_eq!(upload(&root, snapshot(10), origin(1), None).await, Ok(first));
        let error = upload(&root, snapshot(11), origin(1), None).await.expect_err("another content");
        assert_eq!(error.code, ErrorCode::Conflict, "{error}");
    }
}

#[tokio::test]
async fn file_names_that_leave_the_directory_are_refused() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let file = StateFile { path: "shared/x".into(), name: "../x".into(), bytes: 0, crc32: 0 };
    let state = SubtaskState { keyed: vec![file], ..SubtaskState::default() };
    let error = download(&in_memory(), state, scratch.path().join("in"), None).await.expect_err("leaves the directory");
    assert!(error.message.contains("../x"), "{error}");
}

#[tokio::test]
async fn store_learns_that_its_files_could_not_be_synced() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let root = local(scratch.path());
    let file = scratch.path().join("000001.sst");
    std::fs::write(&file, "sst").expect("writable");
    let staged = |name: &str| StagedSnapshot {
        files: vec![StagedFile { name: name.into(), content: StagedContent::File(file.clone()) }],
        ..snapshot(0)
    };
    let good = staged("000001.sst");
    let synced = good.synced.clone();
    upload(&root, good, origin(1), None).await.expect("uploads");
    assert_eq!(synced.check(), Ok(()));
    let bad = staged("000001.sst");
    let synced = bad.synced.clone();
    let broken = |_: &Path, files: &[PathBuf]| {
        assert_eq!(files.len(), 1);
        Err(Error::new(ErrorCode::Unavailable, "the disk is broken"))
    };
    let error = upload_and_sync(&root, bad, origin(2), broken).await.expect_err("not on the disk");
    assert!(error.message.contains("the disk is broken"), "{error}");
    synced.check().expect_err("no checkpoint counts any more");
}

/// A snapshot with one file, which `object` has stored before.
fn reuse(object: &StateFile, content: StagedContent) -> StagedSnapshot {
    let content = StagedContent::Reused(object.clone(), Box::new(content));
    StagedSnapshot { files: vec![StagedFile { name: object.name.clone(), content }], ..snapshot(0) }
}

#[tokio::test]
async fn reused_object_that_is_missing_or_damaged_is_written_again() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let content = || snapshot(10).files.remove(0).content;

    for root in [in_memory(), local(scratch.path())] {
        let mut state = upload(&root, snapshot(10), origin(1), None).await.expect("uploads");
        let good = root.read(&state.keyed[0].path).await.expect("is there");
        let mut flipped = good.to_vec();
        flipped[good.len() / 2] ^= 1;
        let damages = [None, Some(good[1..].to_vec())].into_iter().chain(root.local.is_some().then_some(Some(flipped)));

        for (epoch, damage) in (2..).zip(damages) {
            let object = state.keyed[0].clone();
            let intact = upload(&root, reuse(&object, content()), origin(epoch), None).await.expect("uploads");
            assert_eq!(intact.keyed, state.keyed);

            root.delete(&object.path).await.expect("deletes");
            if let Some(bytes) = damage {
                root.create(&object.path, bytes.into()).await.expect("writes");
            }
            state = upload(&root, reuse(&object, content()), origin(epoch), None).await.expect("uploads");
            assert_eq!(root.read(&state.keyed[0].path).await, Ok(good.clone()), "epoch {epoch}");
        }
    }
}

#[tokio::test]
async fn damage_of_a_linked_file_fails_the_checkpoint_instead_of_getting_a_new_checksum() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let root = local(scratch.path());
    let file = scratch.path().join("000001.sst");
    std::fs::write(&file, "sst").expect("writable");
    let files = vec![StagedFile { name: "000001.sst".into(), content: StagedContent::File(file.clone()) }];
    let state = upload(&root, StagedSnapshot { files, ..snapshot(0) }, origin(1), None).await.expect("uploads");

    std::fs::write(&file, "sSt").expect("writable");
    let staged = reuse(&state.keyed[0], StagedContent::File(file));
    let error = upload(&root, staged, origin(2), None).await.expect_err("no copy is intact");
    assert!(error.message.contains("000001.sst` is damaged") && error.message.contains("--from-savepoint"), "{error}");
}
