//! Tests packs: few objects are written, and every file is restored as it was, also from a copy.

use super::*;
use crate::state::{KeyedStateStore, MemoryStore, download};
use ef_proto::ids::{Epoch, Incarnation, OperatorId};
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

fn create_root() -> StoreRoot {
    StoreRoot::new(Arc::new(InMemory::new()), "jobs/a".into())
}

fn build_origin(subtask: u32, epoch: u64) -> UploadOrigin {
    UploadOrigin { operator: OperatorId(7), subtask, incarnation: Incarnation(1), epoch: Epoch(epoch) }
}

fn stage_files(contents: &[Vec<u8>]) -> StagedSnapshot {
    let mut staged = MemoryStore::new("uid".into(), 0..128).snapshot().expect("memory only");
    for (index, content) in contents.iter().enumerate() {
        staged
            .files
            .push(StagedFile { name: format!("{index}.sst"), content: StagedContent::Bytes(content.clone().into()) });
    }
    staged
}

async fn upload_all(root: &StoreRoot, snapshots: Vec<StagedSnapshot>) -> Vec<SubtaskState> {
    let (uploader, writer) = PackUploader::new(root.clone(), Duration::MAX);
    let uploads: Vec<_> = (0..)
        .zip(snapshots)
        .map(|(subtask, staged)| uploader.clone().upload_snapshot(staged, build_origin(subtask, 1), None))
        .collect();
    drop(uploader);
    tokio::join!(futures::future::try_join_all(uploads), writer).0.expect("uploads")
}

#[tokio::test]
async fn small_files_of_64_subtasks_become_one_object() {
    let root = create_root();
    let snapshots = (0..64).map(|subtask| stage_files(&[vec![subtask; 100], vec![255; 7_000]])).collect();
    let states = upload_all(&root, snapshots).await;

    assert_eq!(root.names("shared").await, Ok(vec![states[63].keyed[0].path.clone()]));
    assert_eq!(states[0].keyed[0].bytes as usize, MAGIC.len() + 64 * 100 + 7_000);
    assert_eq!(path::state_file_origin(&states[0].keyed[0].path), Some((Incarnation(1), Epoch(1))));
}

#[tokio::test]
async fn stalled_subtask_does_not_hold_back_the_others() {
    let (uploader, writer) = PackUploader::new(create_root(), Duration::ZERO);
    tokio::spawn(writer);
    for subtask in 0..2 {
        let staged = stage_files(&[vec![subtask as u8]]);
        uploader.clone().upload_snapshot(staged, build_origin(subtask, 1), None).await.expect("uploads");
    }
}

#[tokio::test]
async fn files_of_any_size_are_restored_in_order_from_a_copy() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let mut rng = SmallRng::seed_from_u64(1);
    let sizes = [0, 1, 16, 900, 7_000, FILE_BYTES_MAX as usize - 20_000, FILE_BYTES_MAX as usize + 1];
    let subtasks: Vec<Vec<Vec<u8>>> = (0..30)
        .map(|count| (0..count).map(|_| vec![rng.random(); sizes[rng.random_range(0..sizes.len())]]).collect())
        .collect();
    let root = create_root();
    let states = upload_all(&root, subtasks.iter().map(|contents| stage_files(contents)).collect()).await;

    let copy = create_root();
    let objects: HashMap<_, _> = states.iter().flat_map(|state| &state.keyed).map(|file| (&file.path, file)).collect();
    ef_store::copy(&root, &copy, objects.into_values()).await.expect("copies");

    for (state, contents) in states.into_iter().zip(subtasks) {
        let restored = download(&copy, state, scratch.path().join("in"), None).await.expect("downloads");
        assert_eq!(restored.state.keyed.len(), contents.len());
        for (index, file) in restored.state.keyed.iter().enumerate() {
            assert_eq!(file.name, format!("{index}.sst"));
            assert!(std::fs::read(restored.directory.path().join(&file.name)).expect("exists") == contents[index]);
        }
    }
}

#[tokio::test]
async fn damaged_short_and_missing_packs_are_refused() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let root = create_root();
    let state = upload_all(&root, vec![stage_files(&[b"abc".to_vec()])]).await.remove(0);
    let object = root.object(&state.keyed[0].path);

    for content in [Some("EFPK\x01abd"), Some("EFPK"), None] {
        match content {
            Some(content) => drop(root.store.put(&object, content.into()).await.expect("memory only")),
            None => root.store.delete(&object).await.expect("memory only"),
        }
        let error = download(&root, state.clone(), scratch.path().join("in"), None).await.expect_err("damaged");
        assert_eq!(error.code, ErrorCode::Corrupt, "{error}");
    }
}

#[tokio::test]
async fn restored_file_of_a_pack_is_not_reused() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let root = create_root();
    let state = upload_all(&root, vec![stage_files(&[b"abc".to_vec()])]).await.remove(0);
    let file = download(&root, state, scratch.path().join("in"), None).await.expect("downloads").state.keyed.remove(0);
    assert!(!file.is_sst());

    let mut staged = stage_files(&[]);
    staged
        .files
        .push(StagedFile { name: file.name.clone(), content: StagedContent::Bytes("abc".into()).or_reuse(Some(file)) });
    upload(&root, staged, build_origin(0, 2), None).await.expect_err("its position is lost");
}
