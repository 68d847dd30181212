//! Tests of manifests in a store: create-only writes, retention, garbage collection, and corruption.

use super::*;
use ef_proto::checkpoint::{KeyedStateLayout, OperatorState, StateFile, SubtaskState};
use ef_proto::ids::OperatorId;
use ef_proto::plan::Plan;
use ef_store::{StoreLocation, StoreOptions};
use std::collections::BTreeMap;

pub(crate) fn job() -> JobId {
    JobId("main".into())
}

pub(crate) fn manifest(epoch: u64, incarnation: u64, files: impl IntoIterator<Item = StateFile>) -> Manifest {
    let layout = KeyedStateLayout::RocksDb;
    let subtask = SubtaskState { keyed: files.into_iter().collect(), layout, ..SubtaskState::default() };
    Manifest {
        job: job(),
        incarnation: Incarnation(incarnation),
        epoch: Epoch(epoch),
        triggered_at_ms: 0,
        terminal: false,
        max_parallelism: 128,
        operators: vec![OperatorState {
            id: OperatorId(7),
            name: "WindowAggregate(by key)".into(),
            parallelism: 1,
            subtasks: vec![subtask],
        }],
        models: Default::default(),
        state_description: String::new(),
        losses: None,
    }
}

pub(crate) fn file(incarnation: u64, epoch: u64, name: &str) -> StateFile {
    let path =
        path::state_file(OperatorId(7), 0, &format!("uid{incarnation}"), Incarnation(incarnation), Epoch(epoch), name);
    StateFile { path, name: name.into(), bytes: 3, crc32: crc32fast::hash(b"sst") }
}

/// Opens the test job's manifests in a state directory or in memory.
async fn open(location: &str) -> Result<ManifestStore> {
    let state = StoreRoot::open_checked(&StoreLocation::parse(location)?, &StoreOptions::default(), 1).await?;
    ManifestStore::open(&state, job())
}

pub(super) async fn upload(manifests: &ManifestStore, file: &StateFile) {
    manifests.create(&file.path, b"sst".to_vec()).await.expect("writes");
}

#[tokio::test]
async fn newest_checkpoint_is_found_again_after_a_restart() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let location = scratch.path().to_str().expect("utf-8");
    let manifests = open(location).await.expect("opens");
    assert_eq!(manifests.latest().await, Ok(None));
    assert_eq!(manifests.highest_epoch().await, Ok(None));
    assert_eq!(manifests.claim_next_incarnation(1).await, Ok(Incarnation(1)));
    for epoch in [9, 10, 11] {
        manifests.write_manifest(&manifest(epoch, 1, [])).await.expect("puts");
    }
    upload(&manifests, &file(1, 12, "000001.sst")).await;
    drop(manifests);
    let manifests = open(&format!("file://{location}")).await.expect("opens");
    assert_eq!(manifests.list_manifest_epochs().await, Ok(vec![Epoch(9), Epoch(10), Epoch(11)]));
    assert_eq!(manifests.latest().await, Ok(Some(manifest(11, 1, []))));
    assert_eq!(manifests.highest_epoch().await, Ok(Some(Epoch(12))), "a failed epoch is not reused");
    assert_eq!(manifests.claim_next_incarnation(1).await, Ok(Incarnation(2)));
    manifests.write_manifest(&manifest(11, 1, [])).await.expect("the same again");
    let error = manifests.write_manifest(&manifest(11, 2, [])).await.expect_err("another content");
    assert_eq!(error.code, ErrorCode::Conflict);
}

#[tokio::test]
async fn damaged_newest_manifest_is_an_error_that_names_it() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let manifests = open(scratch.path().to_str().expect("utf-8")).await.expect("opens");
    manifests.write_manifest(&manifest(1, 1, [])).await.expect("puts");
    let mut bytes = manifest(2, 1, []).encode();
    bytes[6] ^= 1;
    manifests.create(&path::manifest(Epoch(2)), bytes).await.expect("writes");
    let error = manifests.latest().await.expect_err("it is damaged");
    assert_eq!(error.code, ErrorCode::Corrupt);
    assert!(error.message.contains(&path::manifest(Epoch(2))), "{error}");
}

#[tokio::test]
async fn two_processes_do_not_use_one_directory() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let location = scratch.path().to_str().expect("utf-8");
    let first = open(location).await.expect("opens");
    assert_eq!(open(location).await.expect_err("locked").code, ErrorCode::Conflict);
    drop(first);
    open(location).await.expect("free again");
}

#[tokio::test]
async fn two_claims_never_get_one_incarnation() {
    let state = StoreRoot::open(&StoreLocation::Memory, &StoreOptions::default(), ef_store::RetryBudget::Full)
        .expect("memory only");
    let [one, two] = [(); 2].map(|()| ManifestStore::open(&state, job()).expect("no lock in memory"));
    let (a, b) = tokio::join!(one.claim_next_incarnation(1), two.claim_next_incarnation(2));
    assert_ne!(a.expect("claims"), b.expect("claims"));
    assert_eq!(jobs(&state).await, Ok(vec![job()]));
    assert_eq!(ManifestStore::open(&state, JobId("../x".into())).expect_err("leaves").code, ErrorCode::Invalid);
}

/// Two processes on one store. The first owns the job, and has completed the checkpoints 1 and 2.
async fn open_owner_and_successor() -> [ManifestStore; 2] {
    let state = StoreRoot::open(&StoreLocation::Memory, &StoreOptions::default(), ef_store::RetryBudget::Full)
        .expect("memory only");
    let [old, new] = [(); 2].map(|()| ManifestStore::open(&state, job()).expect("no lock in memory"));
    old.claim_next_incarnation(1).await.expect("claims");
    for epoch in [1, 2] {
        old.write_manifest(&manifest(epoch, 1, [])).await.expect("puts");
    }
    [old, new]
}

#[tokio::test]
async fn process_that_has_lost_its_job_writes_and_deletes_nothing_more() {
    let [old, new] = open_owner_and_successor().await;
    old.claim_next_incarnation(1).await.expect("claims for a restart of its own");
    old.write_manifest(&manifest(3, 2, [])).await.expect("still its job");
    new.claim_next_incarnation(2).await.expect("claims");
    let error = old.write_manifest(&manifest(4, 2, [])).await.expect_err("it was replaced");
    assert!(error.code == ErrorCode::Conflict && error.message.contains("another process"), "{error}");
    let error = old.delete_unretained_files(&[manifest(3, 2, [])], Some(Epoch(3))).await.expect_err("it was replaced");
    assert_eq!(error.code, ErrorCode::Conflict);
    assert_eq!(new.list_manifest_epochs().await, Ok(vec![Epoch(1), Epoch(2), Epoch(3)]));
    new.delete_unretained_files(&[manifest(3, 2, [])], Some(Epoch(3))).await.expect("sweeps");
    assert_eq!(new.list_manifest_epochs().await, Ok(vec![Epoch(3)]));
}

#[tokio::test]
async fn takeover_tolerates_a_garbage_collection_that_is_in_flight() {
    let [old, new] = open_owner_and_successor().await;

    new.claim_next_incarnation(2).await.expect("claims");
    let listed = new.list_manifest_epochs().await.expect("lists");
    old.delete_manifest(&path::manifest(Epoch(1))).await.expect("deletes");
    assert_eq!(new.read_newest_manifest(&listed).await, Ok(Some(manifest(2, 1, []))));

    old.delete_manifest(&path::manifest(Epoch(2))).await.expect("deletes");
    let error = new.read_newest_manifest(&listed).await.expect_err("the newest checkpoint is never skipped");
    assert_eq!(error.code, ErrorCode::NotFound);
}

#[tokio::test]
async fn checkpoint_of_another_root_is_copied_with_its_files() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let at = |name: &str| scratch.path().join(name).to_str().expect("utf-8").to_owned();
    let old = open(&at("old")).await.expect("opens");
    let held = file(1, 1, "000001.sst");
    upload(&old, &held).await;
    old.write_manifest(&manifest(1, 1, [held.clone()])).await.expect("puts");
    let checkpoint = old.root.local.as_ref().expect("local").join("chk/00000000000000000001");
    let new = open(&at("new")).await.expect("opens");
    for given in [checkpoint.clone(), checkpoint.join("manifest")] {
        assert_eq!(load(&new, given.to_str().expect("utf-8"), &at("new")).await, Ok(manifest(1, 1, [held.clone()])));
    }
    assert_eq!(new.root.names("shared").await, Ok(vec![held.path.clone()]));
    std::fs::write(old.root.local.as_ref().expect("local").join(&held.path), b"xxx").expect("it is ours");
    let third = open(&at("third")).await.expect("opens");
    let error = load(&third, checkpoint.to_str().expect("utf-8"), &at("third")).await.expect_err("damaged");
    assert!(error.message.contains("000001.sst"), "{error}");
    assert_eq!(load(&new, &at("old"), &at("new")).await.expect_err("not a checkpoint").code, ErrorCode::Invalid);
    let nowhere = format!("{}/chk/00000000000000000001", at("nowhere"));
    assert_eq!(load(&new, &nowhere, &at("new")).await.expect_err("no such root").code, ErrorCode::NotFound);
    assert!(!scratch.path().join("nowhere").exists(), "a restore makes no directory");
}

async fn load(manifests: &ManifestStore, given: &str, state: &str) -> Result<Manifest> {
    manifests.load(given, &StoreLocation::parse(state)?, &StoreOptions::default()).await
}

#[test]
fn changed_sql_is_refused_with_the_state_it_would_lose() {
    let plan = Plan {
        name: "job".into(),
        operators: Vec::new(),
        edges: Vec::new(),
        max_parallelism: 128,
        config: BTreeMap::new(),
        modules: BTreeMap::new(),
        given: Vec::new(),
        heirs: Vec::new(),
        earlier: Vec::new(),
        state_description: String::new(),
    };
    let error = job::check(&manifest(1, 1, [file(1, 1, "x")]), &plan).expect_err("no such operator");
    assert!(error.message.contains("WindowAggregate(by key)") && error.message.contains("--fresh"), "{error}");
    assert_eq!(job::check(&manifest(1, 1, []), &plan), Ok(()), "it has no state");
    let error = job::check(&manifest(1, 1, []), &Plan { max_parallelism: 64, ..plan }).expect_err("other key groups");
    assert!(error.message.contains("128") && error.message.contains("64"), "{error}");
}

#[tokio::test]
async fn claims_of_earlier_starts_do_not_pile_up() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    for start in 1..=20 {
        let manifests = open(scratch.path().to_str().expect("utf-8")).await.expect("opens");
        assert_eq!(manifests.claim_next_incarnation(start).await, Ok(Incarnation(start)));
        manifests.write_manifest(&manifest(start, start, [])).await.expect("it is still its job");
        assert_eq!(manifests.root.names("incarnations").await, Ok(vec![incarnation(Incarnation(start))]));
    }
}
