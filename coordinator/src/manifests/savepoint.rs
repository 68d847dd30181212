//! Savepoints: a completed checkpoint copied to its own location, with the layout of a job's root.
//!
//! Write order: `savepoint.json` (information for users, and the marker of a savepoint) → state files → the manifest. A
//! savepoint with a manifest is complete; an interrupted copy is repeated or disposed of. Disposal uses the reverse
//! order, so a savepoint that looks complete always is. The caller must pin the checkpoint while copying it from a
//! job's root.

pub use super::restore::split_checkpoint_path;
pub use super::state_losses::{
    describe_changed_aggregates, describe_reset_aggregates, has_consent, list_state_losses, restores_all_state,
};
pub use super::state_mapping::{check_key_groups, has_guards, list_notices, list_state_mappings};

use super::{ManifestStore, Result, decode, describe_manifest};
use ef_proto::checkpoint::{Manifest, path};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::Epoch;
use ef_store::{RetryBudget, StoreLocation, StoreOptions, StoreRoot};
use serde_json::json;
use std::path::Path;

/// The marker file that identifies a directory as a savepoint.
const MARK: &str = "savepoint.json";

/// The descriptive metadata stored with a savepoint. It must be identical each time the same copy is retried.
#[derive(Clone, Debug)]
pub struct SavepointMetadata {
    pub job_name: String,
    pub sql: String,
    pub created_at_ms: u64,
}

/// Copies a checkpoint from its job's root to the unused location `to`. Returns the savepoint's size in bytes.
pub async fn copy_from_checkpoint(
    from: &StoreRoot,
    manifest: &Manifest,
    about: &SavepointMetadata,
    to: &StoreRoot,
) -> Result<u64> {
    let place =
        ManifestStore { job: manifest.job.clone(), root: to.clone(), claim: None, known_files: Default::default() };
    place.create(MARK, mark(manifest, about)).await?;
    ef_store::copy(from, to, manifest.files()).await?;
    let encoded = manifest.encode();
    let bytes = encoded.len() as u64 + manifest.files().map(|file| file.bytes).sum::<u64>();
    place.create(&path::manifest(manifest.epoch), encoded).await?;
    Ok(bytes)
}

fn mark(manifest: &Manifest, about: &SavepointMetadata) -> Vec<u8> {
    let mut state = describe_manifest(manifest);
    state.job_name = about.job_name.clone();
    state.path = path::manifest(manifest.epoch);
    let mark = json!({ "created_at_ms": about.created_at_ms, "state": state, "sql": about.sql });
    format!("{mark:#}\n").into_bytes()
}

/// Opens a savepoint or a checkpoint by its directory. `<path>` means the latest checkpoint in `<path>/chk`;
/// `<path>/chk/<epoch>` and `<path>/chk/<epoch>/manifest` mean that specific one.
pub async fn load_root_and_manifest(location: &str, options: &StoreOptions) -> Result<(StoreRoot, Manifest)> {
    let (place, epoch) = match split_checkpoint_path(location) {
        Some((place, epoch)) => (place, Some(epoch)),
        None => (location, None),
    };
    let missing = |what: &str| {
        Error::new(
            ErrorCode::NotFound,
            format!("{what} does not exist; a savepoint's directory, or `…/chk/<epoch>` of a job, is expected"),
        )
    };

    let root = open_if_exists(place, options)?.ok_or_else(|| missing(&format!("`{place}`")))?;
    let epoch: Epoch = match epoch {
        Some(epoch) => epoch,
        None => {
            let epochs = root.names("chk").await?.into_iter().filter_map(|name| path::manifest_epoch(&name));
            epochs.max().ok_or_else(|| missing(&format!("a checkpoint below `{place}`")))?
        }
    };

    let name = path::manifest(epoch);
    let shown = format!("{}/{name}", place.trim_end_matches('/'));
    let bytes = root.read(&name).await.map_err(|e| match e.code {
        ErrorCode::NotFound => missing(&format!("`{shown}`")),
        _ => e,
    })?;
    Ok((root, decode(&bytes, epoch, &shown)?))
}

/// Opens an existing location. Returns None for a missing directory, without creating it.
pub fn open_if_exists(place: &str, options: &StoreOptions) -> Result<Option<StoreRoot>> {
    let location = StoreLocation::parse(place)?;
    if let StoreLocation::Directory(directory) = &location
        && !directory.is_dir()
    {
        return Ok(None);
    }
    StoreRoot::open(&location, options, RetryBudget::Full).map(Some)
}

/// Deletes a savepoint, or the remains of an interrupted copy or disposal. Refuses anything that is not a savepoint, in
/// particular a running job's root.
pub async fn delete_savepoint_files(root: &StoreRoot) -> Result<()> {
    let names = root.names("").await?;
    let manifests: Vec<&String> = names.iter().filter(|name| path::manifest_epoch(name).is_some()).collect();
    let files = names.iter().filter(|name| path::state_file_origin(name).is_some());

    // Also delete partial files left by savepoint copies that were killed.
    let mut half_written = root.half_written("").await?;
    half_written.retain(|name| {
        let name = name.rsplit_once('#').map_or("", |(name, _)| name);
        name == MARK || path::manifest_epoch(name).is_some() || path::state_file_origin(name).is_some()
    });

    if !names.iter().any(|name| name == MARK) {
        if manifests.is_empty() {
            return Ok(());
        }
        let place = root.show("");
        return Err(Error::invalid(format!("`{place}` is not a savepoint: it has checkpoints, but no `{MARK}`")));
    }

    for name in manifests.into_iter().chain(files).chain(&half_written) {
        root.delete(name).await?;
    }

    // Delete the file that marks the directory as a savepoint last, so that an interrupted deletion can be repeated.
    root.delete(MARK).await?;
    if let Some(local) = &root.local {
        remove_empty(local);
    }
    Ok(())
}

/// Recursively removes empty directories. Files that others have put there stay.
fn remove_empty(directory: &Path) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_empty(&entry.path());
        }
    }
    // This fails for a non-empty directory, and a leftover empty one is harmless.
    let _ = std::fs::remove_dir(directory);
}

impl ManifestStore {
    /// Copies the files of another job's savepoint into this job's root, so that the job restores from there and reuses
    /// them in its checkpoints. The job's own epochs must then be higher than the savepoint's, because file names
    /// contain the epoch and must not collide with the copied ones.
    pub async fn import_savepoint_files(&self, root: &StoreRoot, manifest: &Manifest) -> Result<()> {
        let canonical = |root: &StoreRoot| root.local.as_deref().and_then(|local| std::fs::canonicalize(local).ok());
        let same = canonical(root).is_some_and(|place| canonical(&self.root) == Some(place));
        // In an object store, copying skips files that already exist with the same content.
        if same { Ok(()) } else { ef_store::copy(root, &self.root, manifest.files()).await }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifests::tests::{file, job, manifest, upload};
    use ef_proto::ids::JobId;

    fn about() -> SavepointMetadata {
        SavepointMetadata { job_name: "pumps".into(), sql: "SELECT 1;\n".into(), created_at_ms: 7 }
    }

    fn directory(path: &Path) -> StoreRoot {
        StoreRoot::open(&StoreLocation::Directory(path.into()), &StoreOptions::default(), RetryBudget::Full)
            .expect("usable")
    }

    fn memory() -> StoreRoot {
        StoreRoot::open(&StoreLocation::Memory, &StoreOptions::default(), RetryBudget::Full)
            .expect("memory only")
            .below("some/where")
    }

    /// Counts how many of a manifest's files exist in a job's root.
    async fn present(manifests: &ManifestStore, manifest: &Manifest) -> usize {
        let names = manifests.root().names("shared").await.expect("lists");
        manifest.files().filter(|file| names.contains(&file.path)).count()
    }

    /// A job with a checkpoint whose files come from two epochs.
    async fn checkpoint(state: &StoreRoot) -> (ManifestStore, Manifest) {
        let manifests = ManifestStore::open_shared(state, job()).expect("opens");
        let files = [file(1, 3, "a.sst"), file(1, 4, "b.sst")];
        for file in &files {
            upload(&manifests, file).await;
        }
        upload(&manifests, &file(1, 4, "not-in-it")).await;
        let manifest = manifest(4, 1, files);
        manifests.write_manifest(&manifest).await.expect("puts");
        (manifests, manifest)
    }

    #[tokio::test]
    async fn savepoint_is_restored_in_another_root_after_its_job_is_gone() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let place = scratch.path().join("savepoints/savepoint-main-1");
        for state in [memory(), directory(&scratch.path().join("state"))] {
            let (manifests, manifest) = checkpoint(&state).await;
            let to = directory(&place);
            let bytes = copy_from_checkpoint(manifests.root(), &manifest, &about(), &to).await.expect("copies");
            assert_eq!(bytes, 6 + manifest.encode().len() as u64);
            assert_eq!(
                copy_from_checkpoint(manifests.root(), &manifest, &about(), &to).await,
                Ok(bytes),
                "the same again"
            );
            for name in manifests.root().names("").await.expect("lists") {
                manifests.root().delete(&name).await.expect("deletes");
            }
            let place = place.to_str().expect("utf-8");
            let epoch = format!("{place}/chk/00000000000000000004");
            for given in [place, &format!("{place}/"), &format!("file://{place}"), &epoch, &format!("{epoch}/manifest")]
            {
                let (root, loaded) = load_root_and_manifest(given, &StoreOptions::default()).await.expect(given);
                assert_eq!(loaded, manifest);
                let other = ManifestStore::open_shared(&memory(), JobId("other".into())).expect("opens");
                assert_eq!(present(&other, &loaded).await, 0);
                other.import_savepoint_files(&root, &loaded).await.expect("imports");
                other.import_savepoint_files(&root, &loaded).await.expect("the same again");
                assert_eq!(present(&other, &loaded).await, 2);
            }
            let text = String::from_utf8(to.read(MARK).await.expect("is there").to_vec()).expect("utf-8");
            let json: serde_json::Value = serde_json::from_str(&text).expect("json");
            assert_eq!((&json["state"]["job_name"], &json["sql"]), (&json!("pumps"), &json!("SELECT 1;\n")));
            delete_savepoint_files(&to).await.expect("disposes");
        }
    }

    #[tokio::test]
    async fn interrupted_copy_is_not_a_savepoint_and_is_completed_or_disposed_of() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let (manifests, manifest) = checkpoint(&memory()).await;
        let lost = manifest.files().nth(1).expect("two files").clone();
        manifests.root().delete(&lost.path).await.expect("deletes");
        for name in ["one", "two"] {
            let place = scratch.path().join(name);
            let to = directory(&place);
            let error =
                copy_from_checkpoint(manifests.root(), &manifest, &about(), &to).await.expect_err("a file is missing");
            assert!(error.message.contains(&lost.path), "{error}");
            // Simulate an interrupted savepoint copy by leaving a partially written file.
            std::fs::write(place.join(format!("{}#1", lost.path)), "half").expect("writable");
            let given = place.to_str().expect("utf-8");
            assert_eq!(
                load_root_and_manifest(given, &StoreOptions::default()).await.expect_err("incomplete").code,
                ErrorCode::NotFound
            );
            if name == "two" {
                upload(&manifests, &lost).await;
                copy_from_checkpoint(manifests.root(), &manifest, &about(), &to).await.expect("it is there again");
                assert!(load_root_and_manifest(given, &StoreOptions::default()).await.is_ok());
            }
            delete_savepoint_files(&to).await.expect("disposes");
            assert!(!place.exists(), "nothing is left");
            assert_eq!(
                load_root_and_manifest(given, &StoreOptions::default()).await.expect_err("gone").code,
                ErrorCode::NotFound
            );
            assert!(!place.exists(), "looking makes no directory");
        }
    }

    #[tokio::test]
    async fn dispose_deletes_only_savepoints_and_only_their_files() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let (manifests, manifest) = checkpoint(&directory(&scratch.path().join("state"))).await;
        let before = present(&manifests, &manifest).await;
        let error = delete_savepoint_files(manifests.root()).await.expect_err("it is a job's root");
        assert!(error.code == ErrorCode::Invalid && error.message.contains(MARK), "{error}");
        assert_eq!((before, present(&manifests, &manifest).await), (2, 2));
        assert_eq!(manifests.list_manifest_epochs().await, Ok(vec![manifest.epoch]));
        let to = memory();
        copy_from_checkpoint(manifests.root(), &manifest, &about(), &to).await.expect("copies");
        to.create("notes.txt", "mine".into()).await.expect("creates");
        delete_savepoint_files(&to).await.expect("disposes");
        assert_eq!(to.names("").await, Ok(vec!["notes.txt".into()]));
        delete_savepoint_files(&to).await.expect("again");
    }

    #[tokio::test]
    async fn damage_is_found_when_a_savepoint_is_imported() {
        let (manifests, manifest) = checkpoint(&memory()).await;
        let to = memory();
        copy_from_checkpoint(manifests.root(), &manifest, &about(), &to).await.expect("copies");
        let damaged = manifest.files().next().expect("two files").path.clone();
        to.delete(&damaged).await.expect("deletes");
        to.create(&damaged, "xxx".into()).await.expect("creates");
        let other = ManifestStore::open_shared(&memory(), JobId("other".into())).expect("opens");
        let error = other.import_savepoint_files(&to, &manifest).await.expect_err("damaged");
        assert!(error.code == ErrorCode::Corrupt && error.message.contains(&damaged), "{error}");
    }
}
