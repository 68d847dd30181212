//! The leader's access to the object store: manifests, garbage collection and savepoints. Keeps each job's root
//! directory in the store open.

use crate::manifests::ManifestStore;
use crate::manifests::savepoint::{self, SavepointMetadata};
use ef_proto::checkpoint::{Manifest, path};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{Epoch, JobId};
use ef_proto::plan::Plan;
use ef_store::{RetryBudget, StoreLocation, StoreOptions, StoreRoot};
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError};

type Result<T> = std::result::Result<T, Error>;

/// Maximum number of jobs whose checkpoint directories in the store are kept open.
const OPEN_MAX: usize = 4096;

/// The location of a job's checkpoints, with the options to open it.
#[derive(Clone, Debug)]
pub struct CheckpointLocation {
    #[deprecated(note = "RENAME location root")]
    location: StoreLocation,
    options: StoreOptions,
}

impl CheckpointLocation {
    /// Returns a job's checkpoint location under `state_root`. `plan` is the job's encoded plan, whose `SET` options
    /// configure access to the store.
    #[deprecated(note = "RENAME of from_state_root")]
    pub fn of(state_root: &str, plan: &[u8]) -> Result<CheckpointLocation> {
        let plan = Plan::decode(plan)?;
        Ok(CheckpointLocation {
            location: StoreLocation::parse(state_root)?,
            options: StoreOptions::parse(&plan.config)?,
        })
    }

    /// Returns false if this is a local directory that lacks the job's checkpoints. Object stores are not checked,
    /// because only a local directory can vanish without causing an error.
    #[deprecated(note = "RENAME may_hold may_hold_job")]
    pub fn may_hold(&self, job: &JobId) -> bool {
        match &self.location {
            StoreLocation::Directory(state_root) => state_root.join("jobs").join(&job.0).is_dir(),
            StoreLocation::Memory | StoreLocation::Remote(_) => true,
        }
    }

    /// Whether this location is a directory that contains the job's checkpoint `epoch`.
    #[deprecated(note = "RENAME has has_checkpoint")]
    fn has(&self, job: &JobId, epoch: Epoch) -> bool {
        match &self.location {
            StoreLocation::Directory(state_root) => {
                state_root.join("jobs").join(&job.0).join(path::manifest(epoch)).is_file()
            }
            StoreLocation::Memory | StoreLocation::Remote(_) => false,
        }
    }

    /// Whether a job should switch from this checkpoint location to `configured`, the one that the coordinator was
    /// started with. It should if only `configured` has the job's directory, or if `configured` has its latest
    /// checkpoint: a coordinator started on a copy of a data directory then leaves the original untouched.
    #[deprecated(note = "RENAME moves_to should_move_to")]
    pub fn moves_to(&self, configured: &CheckpointLocation, job: &JobId, newest: Epoch) -> bool {
        configured.has(job, newest) || !self.may_hold(job) && configured.may_hold(job)
    }

    /// Fails if the job's checkpoint directory is missing. Opening it would create it.
    #[deprecated(note = "RENAME check_holds check_job_directory_exists")]
    fn check_holds(&self, job: &JobId) -> Result<()> {
        if self.may_hold(job) {
            return Ok(());
        }

        let location = &self.location;
        Err(Error::new(
            ErrorCode::NotFound,
            format!(
                "`{location}` has no checkpoints of job `{job}`; if they have been moved, start the coordinator \
                 with --state DIR, such that the checkpoints are in DIR/jobs/{job}"
            ),
        ))
    }

    pub fn options(&self) -> &StoreOptions {
        &self.options
    }

    #[deprecated(note = "RENAME state open_store_root")]
    pub fn state(&self) -> Result<StoreRoot> {
        StoreRoot::open(&self.location, &self.options, RetryBudget::Full)
    }
}

/// The leader's cache of open checkpoint stores, one per job.
pub struct CheckpointStores {
    /// A random number that identifies this process as the creator of objects in the store.
    nonce: u64,
    #[deprecated(note = "RENAME jobs open_stores")]
    jobs: Mutex<HashMap<JobId, Arc<ManifestStore>>>,
    /// Jobs whose checkpoint files are being garbage collected.
    #[deprecated(note = "RENAME sweeping jobs_in_collection")]
    sweeping: Mutex<HashSet<JobId>>,
    /// Locations that have been verified to support create-only puts.
    #[deprecated(note = "RENAME checked checked_locations")]
    checked: Mutex<HashSet<String>>,
    /// Set only under `efctl run`: the checkpoint that its single job resumed from.
    #[deprecated(note = "RENAME own single_job")]
    own: Option<SingleJobStart>,
    /// The cluster's generation. None for a process that cannot be restored from the store.
    generation: Option<u64>,
}

/// Where the job of a single-job process (`efctl run`) resumed from, which limits what garbage collection may delete.
pub struct SingleJobStart {
    /// The checkpoint that the job starts from, which may belong to another job.
    pub start: Option<Manifest>,
    /// The highest checkpoint id (epoch) of the job's earlier runs. No checkpoint is deleted until this run has
    /// completed a later one.
    #[deprecated(note = "RENAME earlier last_earlier_epoch")]
    pub earlier: Epoch,
}

impl CheckpointStores {
    pub fn new(nonce: u64) -> CheckpointStores {
        CheckpointStores {
            nonce,
            jobs: Mutex::default(),
            sweeping: Mutex::default(),
            checked: Mutex::default(),
            own: None,
            generation: None,
        }
    }

    #[deprecated(note = "RENAME of_own for_single_job")]
    pub fn of_own(manifests: Arc<ManifestStore>, single_job: SingleJobStart) -> CheckpointStores {
        let jobs = Mutex::new(HashMap::from([(manifests.job().clone(), manifests)]));
        CheckpointStores { jobs, own: Some(single_job), ..CheckpointStores::new(0) }
    }

    pub fn with_generation(self, generation: u64) -> CheckpointStores {
        CheckpointStores { generation: Some(generation), ..self }
    }

    /// Fails if a later generation of the cluster has been restored from this store.
    #[deprecated(note = "RENAME check_fence check_not_fenced")]
    async fn check_fence(&self, manifests: &ManifestStore) -> Result<()> {
        match self.generation {
            Some(generation) if CLUSTER => manifests.check_fence(generation).await,
            _ => Ok(()),
        }
    }

    /// Writes a manifest. Its checkpoint may be completed only if this succeeds.
    #[deprecated(note = "RENAME put write_manifest")]
    pub async fn put(&self, location: CheckpointLocation, manifest: &Manifest) -> Result<()> {
        let manifests = self.job(&manifest.job, location).await?;
        manifests.put(manifest).await?;
        self.check_fence(&manifests).await
    }

    /// Marks the manifests after `recorded` and up to `upto`. The job may restart without them only if this succeeds.
    pub async fn abandon_manifests(
        &self,
        job: &JobId,
        location: CheckpointLocation,
        recorded: Epoch,
        upto: Epoch,
    ) -> Result<()> {
        if self.generation.is_none() || !location.may_hold(job) {
            return Ok(());
        }

        let manifests = self.job(job, location).await?;
        for epoch in manifests.list().await?.into_iter().filter(|epoch| recorded < *epoch && *epoch <= upto) {
            manifests.mark_abandoned(epoch).await?;
        }
        self.check_fence(&manifests).await
    }

    /// Reads the manifest of a job's completed checkpoint.
    #[deprecated(note = "RENAME manifest read_manifest")]
    pub async fn manifest(&self, job: &JobId, location: CheckpointLocation, epoch: Epoch) -> Result<Manifest> {
        if let Some(SingleJobStart { start: Some(start), .. }) = &self.own
            && start.epoch == epoch
        {
            return Ok(start.clone());
        }

        location.check_holds(job)?;
        self.job(job, location).await?.get(epoch).await
    }

    #[deprecated(note = "RENAME job open_job_store")]
    pub async fn job(&self, job: &JobId, location: CheckpointLocation) -> Result<Arc<ManifestStore>> {
        if let Some(manifests) = lock(&self.jobs).get(job) {
            return Ok(manifests.clone());
        }

        let manifests = Arc::new(ManifestStore::open_shared(&location.state()?, job.clone())?);
        let mut jobs = lock(&self.jobs);
        if jobs.len() >= OPEN_MAX {
            jobs.clear(); // each job's store is reopened on demand
        }
        jobs.insert(job.clone(), manifests.clone());
        Ok(manifests)
    }

    /// Reads the manifest of a running job's checkpoint, or of a later one if that has replaced it in the meantime.
    #[deprecated(note = "RENAME manifest_or_later read_manifest_or_later")]
    pub async fn manifest_or_later(
        &self,
        job: &JobId,
        location: CheckpointLocation,
        mut epoch: Epoch,
    ) -> Result<Manifest> {
        let manifests = self.job(job, location).await?;
        loop {
            match manifests.get(epoch).await {
                Ok(manifest) => return Ok(manifest),
                Err(error) => match manifests.list().await?.last() {
                    Some(later) if error.code == ErrorCode::NotFound && *later > epoch => epoch = *later,
                    _ => return Err(error),
                },
            }
        }
    }

    /// Fails if a location cannot store checkpoints safely. Each location is checked once.
    #[deprecated(note = "RENAME check check_location_is_safe")]
    pub async fn check(&self, location: &CheckpointLocation) -> Result<()> {
        let url = location.location.to_string();
        if lock(&self.checked).contains(&url) {
            return Ok(());
        }
        StoreRoot::open_checked(&location.location, &location.options, self.nonce).await?;
        lock(&self.checked).insert(url);
        Ok(())
    }

    /// Deletes the files that no retained checkpoint needs, and returns their number. Only one such garbage collection
    /// per job runs at a time; a second one fails and is retried later.
    #[deprecated(note = "RENAME sweep collect_garbage")]
    pub async fn sweep(
        &self,
        job: &JobId,
        location: CheckpointLocation,
        retained_epochs: &[Epoch],
        last_completed: Option<Epoch>,
    ) -> Result<usize> {
        if !lock(&self.sweeping).insert(job.clone()) {
            return Err(Error::new(
                ErrorCode::Conflict,
                "another garbage collection of the job's checkpoints is in progress",
            ));
        }

        let result = self.sweep_now(job, location, retained_epochs, last_completed).await;
        lock(&self.sweeping).remove(job);
        result
    }

    #[deprecated(note = "RENAME sweep_now delete_unretained_files")]
    async fn sweep_now(
        &self,
        job: &JobId,
        location: CheckpointLocation,
        retained_epochs: &[Epoch],
        last_completed: Option<Epoch>,
    ) -> Result<usize> {
        // Under `efctl run`, delete nothing before this run's first checkpoint or after the job has ended, because the
        // next start resumes from these files.
        if self.own.as_ref().is_some_and(|single_job| last_completed.is_none_or(|last| last <= single_job.earlier)) {
            return Ok(0);
        }
        if !retained_epochs.is_empty() {
            location.check_holds(job)?;
        }

        let manifests = self.job(job, location.clone()).await?;
        let mut retained: Vec<Manifest> = Vec::new();
        for epoch in retained_epochs {
            // An unreadable manifest aborts the garbage collection, which might otherwise delete that checkpoint's
            // files.
            retained.push(self.manifest(job, location.clone(), *epoch).await?);
        }

        self.check_fence(&manifests).await?;
        let deleted = manifests.sweep(&retained, last_completed).await?;
        Ok(deleted.manifests.len() + deleted.files.len())
    }

    pub async fn copy_savepoint(
        &self,
        job: &JobId,
        location: CheckpointLocation,
        epoch: Epoch,
        path: &str,
        metadata: Option<SavepointMetadata>,
    ) -> Result<u64> {
        let target = StoreRoot::open(&StoreLocation::parse(path)?, &location.options, RetryBudget::Full)?;
        let manifests = self.job(job, location).await?;
        let manifest = manifests.get(epoch).await?;
        let metadata =
            metadata.unwrap_or(SavepointMetadata { job_name: String::new(), sql: String::new(), created_at_ms: 0 });
        savepoint::copy(manifests.root(), &manifest, &metadata, &target).await
    }

    #[deprecated(note = "RENAME dispose delete_savepoint")]
    pub async fn dispose(&self, path: &str, options: &StoreOptions) -> Result<()> {
        match savepoint::open(path, options)? {
            Some(root) => savepoint::dispose(&root).await,
            None => Ok(()),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checkpoint(state_root: &std::path::Path, job: &JobId, epoch: Epoch) -> CheckpointLocation {
        let manifest = state_root.join("jobs").join(&job.0).join(path::manifest(epoch));
        std::fs::create_dir_all(manifest.parent().expect("a folder of its own")).expect("writable");
        std::fs::write(manifest, "").expect("writable");
        CheckpointLocation { location: StoreLocation::Directory(state_root.into()), options: StoreOptions::default() }
    }

    #[test]
    fn copied_data_directory_uses_its_own_checkpoints() {
        let (work, job) = (tempfile::tempdir().expect("a temporary directory"), JobId("j".into()));
        let at = |name: &str, epoch| checkpoint(&work.path().join(name), &job, Epoch(epoch));
        let (original, copy, old) = (at("original", 7), at("copy", 7), at("old", 5));
        assert!(original.moves_to(&copy, &job, Epoch(7)), "the copy of a backup, started beside the original");
        assert!(!original.moves_to(&old, &job, Epoch(7)), "a directory that has older checkpoints only");
        std::fs::remove_dir_all(work.path().join("original")).expect("writable");
        assert!(original.moves_to(&old, &job, Epoch(7)), "the rest of what was moved");
    }
}
