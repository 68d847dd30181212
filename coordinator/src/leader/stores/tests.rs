//! Tests the leader's access to a state directory.

use super::*;
use crate::manifests::tests::{file, job, manifest};

fn locate(directory: &tempfile::TempDir) -> CheckpointLocation {
    CheckpointLocation {
        root: StoreLocation::Directory(directory.path().join("state")),
        options: StoreOptions::default(),
    }
}

#[tokio::test]
async fn simultaneous_first_submissions_all_find_the_store_safe() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let stores = Arc::new(CheckpointStores::new(u64::MAX));

    let mut checks = tokio::task::JoinSet::new();
    for _ in 0..32 {
        let stores = stores.clone();
        let location = locate(&directory);
        checks.spawn(async move { stores.check_location_is_safe(&location).await });
    }

    assert_eq!(checks.join_all().await, vec![Ok(()); 32]);
    assert_eq!(std::fs::read_dir(directory.path().join("state")).expect("it was created").count(), 0);
}

#[tokio::test]
async fn retired_files_are_deleted_without_a_listing_and_strays_at_the_end() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let stores = CheckpointStores::new(1);
    let manifests = stores.open_job_store(&job(), locate(&directory)).await.expect("opens");
    let root = manifests.root();

    // Only the first collection lists the files, and finds its stray one.
    for (epoch, deleted_count) in [(1, 1), (2, 2), (3, 2)] {
        for name in ["a.sst", "stray.sst"] {
            root.create(&file(1, epoch, name).path, "sst".into()).await.expect("writes");
        }
        let written = manifest(epoch, 1, [file(1, epoch, "a.sst")]);
        stores.write_manifest(locate(&directory), &written).await.expect("writes");

        let deleted = stores.collect_garbage(&job(), locate(&directory), &[Epoch(epoch)], Some(Epoch(epoch))).await;
        assert_eq!(deleted, Ok(deleted_count));
        assert_eq!(manifests.list_manifest_epochs().await, Ok(vec![Epoch(epoch)]));
    }

    assert_eq!(stores.collect_garbage(&job(), locate(&directory), &[Epoch(3)], None).await, Ok(2));
    assert_eq!(root.names("shared").await, Ok(vec![file(1, 3, "a.sst").path]));
}
