//! A job's checkpoints in a cluster, where the replicated log determines which of them exist: a manifest counts once
//! the log records it, and may be deleted once the log stops retaining it. Many processes may read a job's directory;
//! none locks it.
//!
//! The leader must guarantee that checkpoint ids (epochs) are assigned by the log and never reused, that a manifest is
//! written before it is recorded, and that the end of its retention is recorded before it is garbage collected. Then a
//! deposed leader can neither replace a manifest nor delete anything that the new leader needs.

use super::gc::{self, CheckpointGarbage};
use super::{ManifestStore, Result, job_root, unavailable};
use ef_proto::checkpoint::{Manifest, path};
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{Epoch, JobId};
use ef_store::StoreRoot;

/// The empty object that records the start of a generation of the cluster, in its own directory and in each active job's.
pub fn fence_path(generation: u64) -> String {
    format!("generations/{generation:010}")
}

fn locate_abandon_mark(epoch: Epoch) -> String {
    format!("abandoned/{epoch}")
}

/// The error of a coordinator that has found `evidence` of a later generation.
pub fn describe_expulsion(evidence: &str) -> Error {
    let message = format!(
        "`{evidence}` shows that this cluster has been restored or recovered without this data directory; empty it and join \
         with --peer. To go back to this directory instead, stop all coordinators and run `ef-coordinator recover`"
    );
    Error::new(ErrorCode::Conflict, message).or_kind(ErrorKind::Expelled)
}

impl ManifestStore {
    /// Opens `jobs/<job>` of a state directory without claiming it exclusively.
    pub fn open_shared(state: &StoreRoot, job: JobId) -> Result<ManifestStore> {
        let root = job_root(state, &job)?;
        if let Some(local) = &root.local {
            let failed = |e| unavailable(format!("cannot use the state directory `{}`", local.display()), e);
            let created =
                if root.is_temporary { std::fs::create_dir_all(local) } else { ef_store::create_directory(local) };
            created.map_err(failed)?;
            // A job's own state directory may be from a release that followed the umask.
            ef_store::restrict_to_owner(local);
        }
        Ok(ManifestStore { job, root, claim: None, known_files: Default::default() })
    }

    /// Garbage collects the job's checkpoint files, manifests first, and returns what it deleted. If it is interrupted,
    /// the next call deletes the rest.
    pub async fn delete_unretained_files(
        &self,
        retained: &[Manifest],
        last_completed: Option<Epoch>,
    ) -> Result<CheckpointGarbage> {
        // If another process has taken over the job, it may have restored from objects that this garbage collection would delete.
        self.check_claim().await?;
        let on_disk = self.list_manifest_epochs().await?;
        let objects = self.state_files().await?;
        let garbage = gc::sweep(retained, objects, on_disk, last_completed);
        for epoch in &garbage.manifests {
            self.delete_manifest(&path::manifest(*epoch)).await?;
        }

        let past = |epoch: Epoch| last_completed.is_none_or(|last| epoch <= last);
        self.delete_half_written_manifests(past).await?;
        self.delete_empty_directories(past).await?;
        for file in &garbage.files {
            self.root.delete(file).await?;
        }

        if CLUSTER {
            self.lock_known_files().record_listing(retained, last_completed);
        }
        Ok(garbage)
    }

    /// The garbage according to the manifests that this process knows. None if the job's files must be listed.
    pub fn find_garbage_without_listing(
        &self,
        retained: &[Epoch],
        last_completed: Option<Epoch>,
    ) -> Option<CheckpointGarbage> {
        // Only a listing finds the directories that such a store leaves behind.
        if self.root.keeps_directories {
            return None;
        }
        self.lock_known_files().take_garbage(retained, last_completed)
    }

    /// Deletes the result of [`Self::find_garbage_without_listing`], manifests first.
    pub async fn delete_known_garbage(&self, garbage: &CheckpointGarbage, last_completed: Option<Epoch>) -> Result<()> {
        self.check_claim().await?;

        for epoch in &garbage.manifests {
            self.delete_manifest(&path::manifest(*epoch)).await?;
        }
        for file in &garbage.files {
            self.root.delete(file).await?;
        }

        self.lock_known_files().record_deletion(last_completed);
        Ok(())
    }

    pub fn require_listing(&self) {
        *self.lock_known_files() = Default::default();
    }

    /// Keeps the cluster's generations before this one from completing or deleting checkpoints of the job.
    pub async fn write_fence(&self, generation: u64) -> Result<()> {
        self.create(&fence_path(generation), Vec::new()).await
    }

    /// Records that the checkpoint of this manifest will never be completed.
    pub async fn mark_abandoned(&self, epoch: Epoch) -> Result<()> {
        self.create(&locate_abandon_mark(epoch), Vec::new()).await
    }

    /// The epochs of the manifests, without the abandoned ones at the end.
    pub async fn list_restorable(&self) -> Result<Vec<Epoch>> {
        let mut epochs = self.list_manifest_epochs().await?;
        while let Some(last) = epochs.last()
            && self.root.exists(&locate_abandon_mark(*last)).await?
        {
            epochs.pop();
        }
        Ok(epochs)
    }

    /// Fails if the cluster has been restored since this generation. A restore lists manifests only after writing its fence, so
    /// it finds every manifest that was written before a successful check.
    pub async fn check_fence(&self, generation: u64) -> Result<()> {
        if !self.root.exists(&fence_path(generation + 1)).await? {
            return Ok(());
        }
        Err(describe_expulsion(&self.root.show(&fence_path(generation + 1))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifests::tests::{file, job, manifest, upload};
    use ef_proto::error::ErrorCode;
    use ef_store::{RetryBudget, StoreLocation, StoreOptions};

    async fn state(location: &StoreLocation) -> StoreRoot {
        StoreRoot::open(location, &StoreOptions::default(), RetryBudget::Full).expect("usable")
    }

    #[tokio::test]
    async fn leaders_share_a_root_and_the_first_manifest_of_an_epoch_wins() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        for location in [StoreLocation::Memory, StoreLocation::Directory(scratch.path().into())] {
            let state = state(&location).await;
            let [old, new] = [(); 2].map(|()| ManifestStore::open_shared(&state, job()).expect("no lock"));
            old.write_manifest(&manifest(1, 1, [])).await.expect("puts");
            new.write_manifest(&manifest(1, 1, [])).await.expect("the same again");
            let error = new.write_manifest(&manifest(1, 2, [])).await.expect_err("another content");
            assert_eq!(error.code, ErrorCode::Conflict);
            // A new claim on the job would fence off a manifest store that was opened exclusively, but has no effect on
            // one opened as shared.
            old.claim_next_incarnation(1).await.expect("claims");
            new.claim_next_incarnation(2).await.expect("claims");
            old.write_manifest(&manifest(2, 1, [])).await.expect("the log decides");
            assert_eq!(new.read_manifest(Epoch(2)).await, Ok(manifest(2, 1, [])));
        }
        assert_eq!(
            ManifestStore::open_shared(&state(&StoreLocation::Memory).await, JobId("a/b".into())).err().map(|e| e.code),
            Some(ErrorCode::Invalid)
        );
    }

    #[tokio::test]
    async fn sweep_deletes_what_the_log_does_not_retain_and_returns_it() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let state = state(&StoreLocation::Directory(scratch.path().into())).await;
        let manifests = ManifestStore::open_shared(&state, job()).expect("no lock");
        let files = [1, 2, 3, 4].map(|epoch| file(1, epoch, "a.sst"));
        for file in &files {
            upload(&manifests, file).await;
        }
        let second = manifest(2, 1, [files[0].clone()]);
        let third = manifest(3, 1, [files[0].clone(), files[2].clone()]);
        for manifest in [&manifest(1, 1, []), &second, &third, &manifest(4, 1, [])] {
            manifests.write_manifest(manifest).await.expect("puts");
        }
        let gone =
            manifests.delete_unretained_files(std::slice::from_ref(&third), Some(Epoch(3))).await.expect("sweeps");
        assert_eq!(gone, CheckpointGarbage { manifests: vec![Epoch(1), Epoch(2)], files: vec![files[1].path.clone()] });
        assert_eq!(
            manifests.list_manifest_epochs().await,
            Ok(vec![Epoch(3), Epoch(4)]),
            "4 may be about to be recorded"
        );
        assert!(!scratch.path().join("jobs/main/chk/00000000000000000001").exists());
        assert_eq!(manifests.delete_unretained_files(&[third], Some(Epoch(3))).await, Ok(CheckpointGarbage::default()));
    }

    #[tokio::test]
    async fn partial_manifest_is_deleted_once_its_put_cannot_be_in_flight() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let state = state(&StoreLocation::Directory(scratch.path().into())).await;
        let manifests = ManifestStore::open_shared(&state, job()).expect("no lock");
        let root = scratch.path().join("jobs/main");
        let newest = manifest(3, 1, []);
        manifests.write_manifest(&newest).await.expect("puts");
        let left = [2, 3, 4].map(|epoch| [file(1, epoch, "a.sst").path + "#1", path::manifest(Epoch(epoch)) + "#12"]);
        for path in left.iter().flatten().map(|path| root.join(path)) {
            std::fs::create_dir_all(path.parent().expect("it has one")).expect("writable");
            std::fs::write(path, "hal").expect("writable");
        }
        let there = || left.each_ref().map(|paths| paths.each_ref().map(|path| root.join(path).exists()));
        let gone =
            manifests.delete_unretained_files(std::slice::from_ref(&newest), Some(Epoch(3))).await.expect("sweeps");
        assert_eq!(gone.files.len(), 2, "{gone:?}");
        assert_eq!(there(), [[false; 2], [false; 2], [true; 2]], "of 4 a put may be under way");
        assert!(!root.join("chk/00000000000000000002").exists());
        // After the job has ended, garbage collection may delete every unretained manifest, because none can still be
        // being written.
        manifests.delete_unretained_files(std::slice::from_ref(&newest), None).await.expect("sweeps");
        assert_eq!(there(), [[false; 2]; 3]);
        assert_eq!(manifests.read_manifest(Epoch(3)).await, Ok(newest));
    }
}
