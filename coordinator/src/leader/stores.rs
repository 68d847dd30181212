//! The leader's access to the object store: manifests, garbage collection and savepoints. Keeps each job's root
//! directory in the store open.
//!
//! A manifest lists the files of one checkpoint, and an epoch is a checkpoint's id. A cluster that has lost its
//! coordinators can be restored from the store, which starts a new generation of it. The restore writes a marker, the
//! fence, after which a surviving leader of an older generation must neither complete nor delete checkpoints.

mod location;
#[cfg(test)]
mod tests;

pub use location::CheckpointLocation;

use crate::manifests::ManifestStore;
use crate::manifests::savepoint::{self, SavepointMetadata};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{Epoch, JobId};
use ef_store::{RetryBudget, StoreLocation, StoreOptions, StoreRoot};
use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

type Result<T> = std::result::Result<T, Error>;

/// Maximum number of jobs whose checkpoint directories in the store are kept open.
const OPEN_MAX: usize = 4096;

/// The leader's cache of open checkpoint stores, one per job.
pub struct CheckpointStores {
    /// A random number that identifies this process as the creator of objects in the store.
    nonce: u64,
    /// Gives each check of a location its own probe object, because simultaneous checks would delete a shared one.
    probe_count: AtomicU32,
    open_stores: Mutex<HashMap<JobId, Arc<ManifestStore>>>,
    /// Jobs whose checkpoint files are being garbage collected.
    jobs_in_collection: Mutex<HashSet<JobId>>,
    /// Locations that have been verified to support create-only puts.
    checked_locations: Mutex<HashSet<String>>,
    /// Set only under `efctl run`: the checkpoint that its single job resumed from.
    single_job: Option<SingleJobStart>,
    /// The cluster's generation. None for a process that cannot be restored from the store.
    generation: Option<u64>,
}

/// Where the job of a single-job process (`efctl run`) resumed from, which limits what garbage collection may delete.
pub struct SingleJobStart {
    /// The checkpoint that the job starts from, which may belong to another job.
    pub start: Option<Manifest>,
    /// The highest checkpoint id (epoch) of the job's earlier runs. No checkpoint is deleted until this run has
    /// completed a later one.
    pub last_earlier_epoch: Epoch,
}

impl CheckpointStores {
    pub fn new(nonce: u64) -> CheckpointStores {
        CheckpointStores {
            nonce,
            probe_count: AtomicU32::new(0),
            open_stores: Mutex::default(),
            jobs_in_collection: Mutex::default(),
            checked_locations: Mutex::default(),
            single_job: None,
            generation: None,
        }
    }

    pub fn for_single_job(manifests: Arc<ManifestStore>, single_job: SingleJobStart) -> CheckpointStores {
        let jobs = Mutex::new(HashMap::from([(manifests.job().clone(), manifests)]));
        // The nonce only serves to check the location of a newly submitted job.
        let unused_nonce = 0;
        CheckpointStores { open_stores: jobs, single_job: Some(single_job), ..CheckpointStores::new(unused_nonce) }
    }

    pub fn with_generation(self, generation: u64) -> CheckpointStores {
        CheckpointStores { generation: Some(generation), ..self }
    }

    /// Fails if a later generation of the cluster has been restored from this store.
    async fn check_not_fenced(&self, manifests: &ManifestStore) -> Result<()> {
        match self.generation {
            Some(generation) if CLUSTER => manifests.check_fence(generation).await,
            _ => Ok(()),
        }
    }

    /// Writes a manifest. Its checkpoint may be completed only if this succeeds.
    pub async fn write_manifest(&self, location: CheckpointLocation, manifest: &Manifest) -> Result<()> {
        let manifests = self.open_job_store(&manifest.job, location).await?;
        manifests.write_manifest(manifest).await?;
        self.check_not_fenced(&manifests).await
    }

    /// Marks the manifests after `last_completed` and up to `last_abandoned` as never to be completed, so that a
    /// restore of the cluster does not choose one of them. The job may restart without them only if this succeeds.
    pub async fn abandon_manifests(
        &self,
        job: &JobId,
        location: CheckpointLocation,
        last_completed: Epoch,
        last_abandoned: Epoch,
    ) -> Result<()> {
        // No restore could choose these manifests if this process is never restored, or if the directory is gone.
        if self.generation.is_none() || !location.may_hold_job(job) {
            return Ok(());
        }

        let manifests = self.open_job_store(job, location).await?;
        for epoch in manifests.list_manifest_epochs().await? {
            if last_completed < epoch && epoch <= last_abandoned {
                manifests.mark_abandoned(epoch).await?;
            }
        }
        self.check_not_fenced(&manifests).await
    }

    /// Reads the manifest of a job's completed checkpoint.
    pub async fn read_manifest(&self, job: &JobId, location: CheckpointLocation, epoch: Epoch) -> Result<Manifest> {
        if let Some(SingleJobStart { start: Some(start), .. }) = &self.single_job
            && start.epoch == epoch
        {
            return Ok(start.clone());
        }

        location.check_job_directory_exists(job)?;
        self.open_job_store(job, location).await?.read_manifest(epoch).await
    }

    pub async fn open_job_store(&self, job: &JobId, location: CheckpointLocation) -> Result<Arc<ManifestStore>> {
        if let Some(manifests) = lock(&self.open_stores).get(job) {
            return Ok(manifests.clone());
        }

        let manifests = Arc::new(ManifestStore::open_shared(&location.open_store_root()?, job.clone())?);
        let mut jobs = lock(&self.open_stores);
        if jobs.len() >= OPEN_MAX {
            jobs.clear(); // each job's store is reopened on demand
        }
        jobs.insert(job.clone(), manifests.clone());
        Ok(manifests)
    }

    /// Reads the manifest of a running job's checkpoint, or of a later one if that has replaced it in the meantime.
    pub async fn read_manifest_or_later(
        &self,
        job: &JobId,
        location: CheckpointLocation,
        mut epoch: Epoch,
    ) -> Result<Manifest> {
        let manifests = self.open_job_store(job, location).await?;
        loop {
            match manifests.read_manifest(epoch).await {
                Ok(manifest) => return Ok(manifest),
                Err(error) => match manifests.list_manifest_epochs().await?.last() {
                    Some(later) if error.code == ErrorCode::NotFound && *later > epoch => epoch = *later,
                    _ => return Err(error),
                },
            }
        }
    }

    /// Fails if a location cannot store checkpoints safely. Each location is checked once.
    pub async fn check_location_is_safe(&self, location: &CheckpointLocation) -> Result<()> {
        let url = location.root.to_string();
        if lock(&self.checked_locations).contains(&url) {
            return Ok(());
        }
        let probe_id = self.nonce.wrapping_add(self.probe_count.fetch_add(1, Ordering::Relaxed).into());
        StoreRoot::open_checked(&location.root, &location.options, probe_id).await?;
        lock(&self.checked_locations).insert(url);
        Ok(())
    }

    /// Deletes the files that no retained checkpoint needs, and returns their number. Only one such garbage collection
    /// per job runs at a time; a second one fails and is retried later. `last_completed` is None if the job has ended.
    pub async fn collect_garbage(
        &self,
        job: &JobId,
        location: CheckpointLocation,
        retained_epochs: &[Epoch],
        last_completed: Option<Epoch>,
    ) -> Result<usize> {
        if !lock(&self.jobs_in_collection).insert(job.clone()) {
            return Err(Error::new(
                ErrorCode::Conflict,
                "another garbage collection of the job's checkpoints is in progress",
            ));
        }

        let result = self.delete_unretained_files(job, location, retained_epochs, last_completed).await;
        lock(&self.jobs_in_collection).remove(job);
        result
    }

    /// Makes the job's next garbage collection list its files, so that it also finds those that no manifest names.
    pub fn require_listing(&self, job: &JobId) {
        if CLUSTER && let Some(manifests) = lock(&self.open_stores).get(job) {
            manifests.require_listing();
        }
    }

    async fn delete_unretained_files(
        &self,
        job: &JobId,
        location: CheckpointLocation,
        retained_epochs: &[Epoch],
        last_completed: Option<Epoch>,
    ) -> Result<usize> {
        if self.must_keep_files_for_next_run(last_completed) {
            return Ok(0);
        }
        if !retained_epochs.is_empty() {
            location.check_job_directory_exists(job)?;
        }

        let manifests = self.open_job_store(job, location.clone()).await?;
        if CLUSTER && let Some(garbage) = manifests.find_garbage_without_listing(retained_epochs, last_completed) {
            self.check_not_fenced(&manifests).await?;
            manifests.delete_known_garbage(&garbage, last_completed).await?;
            return Ok(garbage.manifests.len() + garbage.files.len());
        }

        let mut retained: Vec<Manifest> = Vec::new();
        for epoch in retained_epochs {
            // An unreadable manifest aborts the garbage collection, which might otherwise delete that checkpoint's
            // files.
            retained.push(self.read_manifest(job, location.clone(), *epoch).await?);
        }

        self.check_not_fenced(&manifests).await?;
        let deleted = manifests.delete_unretained_files(&retained, last_completed).await?;
        Ok(deleted.manifests.len() + deleted.files.len())
    }

    /// Under `efctl run`, the next start resumes from the existing files until this run has completed a checkpoint, and
    /// after the job has ended.
    fn must_keep_files_for_next_run(&self, last_completed: Option<Epoch>) -> bool {
        let Some(single_job) = &self.single_job else { return false };
        let Some(last_completed) = last_completed else {
            return true; // the job has ended
        };
        last_completed <= single_job.last_earlier_epoch
    }

    /// Copies checkpoint `epoch` to `path` as a savepoint, and returns its size in bytes.
    pub async fn copy_savepoint(
        &self,
        job: &JobId,
        location: CheckpointLocation,
        epoch: Epoch,
        path: &str,
        metadata: Option<SavepointMetadata>,
    ) -> Result<u64> {
        let target = StoreRoot::open(&StoreLocation::parse(path)?, &location.options, RetryBudget::Full)?;
        let manifests = self.open_job_store(job, location).await?;
        let manifest = manifests.read_manifest(epoch).await?;
        let metadata =
            metadata.unwrap_or(SavepointMetadata { job_name: String::new(), sql: String::new(), created_at_ms: 0 });
        savepoint::copy_from_checkpoint(manifests.root(), &manifest, &metadata, &target).await
    }

    pub async fn delete_savepoint(&self, path: &str, options: &StoreOptions) -> Result<()> {
        match savepoint::open_if_exists(path, options)? {
            Some(root) => savepoint::delete_savepoint_files(&root).await,
            None => Ok(()),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
