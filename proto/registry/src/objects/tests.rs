//! Tests of a registry in a directory, with concurrent writers.

use super::*;
use ef_proto::plan::PublishAction;

fn open(directory: &tempfile::TempDir) -> ModelRegistry {
    ModelRegistry::open(directory.path().to_str().unwrap(), &StoreOptions::default()).unwrap()
}

fn version(content: &str) -> (ModelVersion, Bytes) {
    let (sha256, bytes) = (sha256(content.as_bytes()), content.len() as u64);
    let version = ModelVersion { model: "m".into(), sha256, bytes, by: content.into(), ..ModelVersion::default() };
    (version, Bytes::from(content.to_string()))
}

#[tokio::test(flavor = "multi_thread")]
async fn writers_that_race_get_different_numbers_and_one_champion() {
    let directory = tempfile::tempdir().unwrap();
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..12 {
        let (registry, (version, bytes)) = (open(&directory), version(&format!("file {writer}")));
        writers.spawn(async move { registry.register(version, bytes, false).await.unwrap() });
    }
    let registry = open(&directory);
    let mut numbers = BTreeSet::new();
    for version in writers.join_all().await {
        assert_eq!(registry.version("m", version.number).await.unwrap(), version);
        assert_eq!(registry.file(&version.sha256).await.unwrap(), version.by.as_bytes());
        numbers.insert(version.number);
    }
    assert_eq!(numbers, (1..=12).collect());
    let history = registry.history("m", 100).await.unwrap();
    assert_eq!((history.len(), history.iter().filter(|change| change.kind == "PROMOTE").count()), (12, 1));
}

#[tokio::test]
async fn repeated_commit_finds_its_version_and_does_not_undo_a_rollback() {
    let directory = tempfile::tempdir().unwrap();
    let (action, rollout) = (PublishAction::Promote, BTreeMap::new());
    let publish =
        PublishPolicy { interval_ms: 1, on_loss: false, on_drift: false, min_rows: 1, action, rollout, every_ms: None };
    let commit = async |content: &str| {
        let (version, bytes) = version(content);
        open(&directory)
            .publish(ModelVersion { checkpoint: content.into(), ..version }, bytes, &publish, &GateVerdict::Passed, 1)
            .await
    };
    assert_eq!((commit("a").await, commit("b").await), (Ok(1), Ok(2)));
    let request = ChangeModelRequest { model: "m".into(), action: "rollback".into(), ..Default::default() };
    open(&directory).change(&request, "anna", 2).await.unwrap();
    assert_eq!(commit("b").await, Ok(2));
    assert_eq!(open(&directory).find("m", CHAMPION).await.unwrap().number, 1);
}

#[tokio::test]
async fn model_without_aliases_accepts_only_a_number() {
    let directory = tempfile::tempdir().unwrap();
    let registry = open(&directory);
    let (version, bytes) = version("weights");
    registry.add(version, bytes).await.unwrap();

    let error = registry.find("m", "champion").await.unwrap_err();

    assert_eq!(error.message, "model `m` has no alias `champion`; accepted: a number");
}

#[tokio::test]
async fn damaged_file_is_refused_and_registering_it_again_repairs_it() {
    let directory = tempfile::tempdir().unwrap();
    let (registry, (version, bytes)) = (open(&directory), version("weights"));
    let refused = registry.register(version.clone(), "weighty".into(), false).await;
    assert_eq!(refused.unwrap_err().code, ErrorCode::Corrupt);
    registry.register(version.clone(), bytes.clone(), false).await.unwrap();
    std::fs::write(directory.path().join(blob_path(&version.sha256).unwrap()), "weighs").unwrap();
    assert_eq!(registry.file(&version.sha256).await.unwrap_err().code, ErrorCode::Corrupt);
    registry.register(version.clone(), bytes.clone(), false).await.unwrap();
    assert_eq!(registry.file(&version.sha256).await, Ok(bytes));
    assert_eq!(registry.file("../../jobs").await.unwrap_err().code, ErrorCode::Invalid);
    assert_eq!(registry.version("../m", 1).await.unwrap_err().code, ErrorCode::Invalid);
}

#[tokio::test]
async fn pruned_mirror_keeps_the_newest_and_what_is_in_use() {
    let directory = tempfile::tempdir().unwrap();
    let registry = open(&directory);
    for content in ["a", "b", "c", "a", "e"] {
        let (version, bytes) = version(content);
        registry.register(version, bytes, false).await.unwrap();
    }
    registry.prune(2, |_, number| number == 2).await.unwrap();
    assert_eq!(registry.numbers("m", VERSIONS).await.unwrap(), [2, 4, 5].into());
    for (content, is_kept) in [("a", true), ("b", true), ("c", false), ("e", true)] {
        assert_eq!(registry.has_file(&sha256(content.as_bytes())).await, Ok(is_kept), "{content}");
    }
    assert_eq!(open(&directory).latest("m").await.unwrap().number, 5);
}
