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
    location: StoreLocation,
    options: StoreOptions,
}

impl CheckpointLocation {
    /// Returns a job's checkpoint location under `state`. `plan` is the job's encoded plan, whose `SET` options
    /// configure access to the store.
    pub fn of(state: &str, plan: &[u8]) -> Result<CheckpointLocation> {
        let plan = Plan::decode(plan)?;
        Ok(CheckpointLocation { location: StoreLocation::parse(state)?, options: StoreOptions::parse(&plan.config)? })
    }

    /// Returns false if this is a local directory that lacks the job's checkpoints. Object stores are not checked,
    /// because only a local directory can vanish without causing an error.
    pub fn may_hold(&self, job: &JobId) -> bool {
        match &self.location {
            StoreLocation::Directory(state) => state.join("jobs").join(&job.0).is_dir(),
            StoreLocation::Memory | StoreLocation::Remote(_) => true,
        }
    }

    /// Whether this location is a directory that contains the job's checkpoint `epoch`.
    fn has(&self, job: &JobId, epoch: Epoch) -> bool {
        match &self.location {
            StoreLocation::Directory(state) => state.join("jobs").join(&job.0).join(path::manifest(epoch)).is_file(),
            StoreLocation::Memory | StoreLocation::Remote(_) => false,
        }
    }

    /// Whether a job should switch from this checkpoint location to `now`, the one that the coordinator was started
    /// with. It should if only `now` has the job's directory, or if `now` has its latest checkpoint: a coordinator
    /// started on a copy of a data directory then leaves the original untouched.
    pub fn moves_to(&self, now: &CheckpointLocation, job: &JobId, newest: Epoch) -> bool {
        now.has(job, newest) || !self.may_hold(job) && now.may_hold(job)
    }

    /// Fails if the job's checkpoint directory is missing. Opening it would create it.
    fn check_holds(&self, job: &JobId) -> Result<()> {
        if self.may_hold(job) {
            return Ok(());
        }
        let place = &self.location;
        Err(Error::new(
            ErrorCode::NotFound,
            format!(
                "`{place}` has no checkpoints of job `{job}`; if they have been moved, start the coordinator \
                 with --state DIR, such that the checkpoints are in DIR/jobs/{job}"
            ),
        ))
    }

    pub fn options(&self) -> &StoreOptions {
        &self.options
    }

    pub fn state(&self) -> Result<StoreRoot> {
        StoreRoot::open(&self.location, &self.options, RetryBudget::Full)
    }
}

/// The leader's cache of open checkpoint stores, one per job.
pub struct CheckpointStores {
    /// A random number that identifies this process as the creator of objects in the store.
    nonce: u64,
    jobs: Mutex<HashMap<JobId, Arc<ManifestStore>>>,
    /// Jobs whose checkpoint files are being garbage collected.
    sweeping: Mutex<HashSet<JobId>>,
    /// Locations that have been verified to support create-only puts.
    checked: Mutex<HashSet<String>>,
    /// Set only under `efctl run`: the checkpoint that its single job resumed from.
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
    pub earlier: Epoch,
}

impl CheckpointStores {
    pub fn new(nonce: u64) -> CheckpointStores {
        let (jobs, sweeping, checked) = Default::default();
        CheckpointStores { nonce, jobs, sweeping, checked, own: None, generation: None }
    }

    pub fn of_own(manifests: Arc<ManifestStore>, own: SingleJobStart) -> CheckpointStores {
        let jobs = Mutex::new(HashMap::from([(manifests.job().clone(), manifests)]));
        CheckpointStores { jobs, own: Some(own), ..CheckpointStores::new(0) }
    }

    pub fn with_generation(self, generation: u64) -> CheckpointStores {
        CheckpointStores { generation: Some(generation), ..self }
    }

    async fn check_fence(&self, manifests: &ManifestStore) -> Result<()> {
        match self.generation {
            Some(generation) if CLUSTER => manifests.check_fence(generation).await,
            _ => Ok(()),
        }
    }

    /// Writes a manifest. Its checkpoint may be completed only if this succeeds.
    pub async fn put(&self, place: CheckpointLocation, manifest: &Manifest) -> Result<()> {
        let manifests = self.job(&manifest.job, place).await?;
        manifests.put(manifest).await?;
        self.check_fence(&manifests).await
    }

    /// Marks the manifests after `recorded` and up to `upto`. The job may restart without them only if this succeeds.
    pub async fn abandon_manifests(
        &self,
        job: &JobId,
        place: CheckpointLocation,
        recorded: Epoch,
        upto: Epoch,
    ) -> Result<()> {
        if self.generation.is_none() || !place.may_hold(job) {
            return Ok(());
        }

        let manifests = self.job(job, place).await?;
        for epoch in manifests.list().await?.into_iter().filter(|epoch| recorded < *epoch && *epoch <= upto) {
            manifests.mark_abandoned(epoch).await?;
        }
        self.check_fence(&manifests).await
    }

    /// Reads the manifest of a job's completed checkpoint.
    pub async fn manifest(&self, job: &JobId, place: CheckpointLocation, epoch: Epoch) -> Result<Manifest> {
        let start = self.own.as_ref().and_then(|own| own.start.as_ref());
        if let Some(start) = start.filter(|start| start.epoch == epoch) {
            return Ok(start.clone());
        }
        place.check_holds(job)?;
        self.job(job, place).await?.get(epoch).await
    }

    pub async fn job(&self, job: &JobId, place: CheckpointLocation) -> Result<Arc<ManifestStore>> {
        if let Some(manifests) = lock(&self.jobs).get(job) {
            return Ok(manifests.clone());
        }
        let manifests = Arc::new(ManifestStore::open_shared(&place.state()?, job.clone())?);
        let mut jobs = lock(&self.jobs);
        if jobs.len() >= OPEN_MAX {
            jobs.clear(); // each job's store is reopened on demand
        }
        jobs.insert(job.clone(), manifests.clone());
        Ok(manifests)
    }

    /// Reads the manifest of a running job's checkpoint, or of a later one if that has replaced it in the meantime.
    pub async fn manifest_or_later(
        &self,
        job: &JobId,
        place: CheckpointLocation,
        mut epoch: Epoch,
    ) -> Result<Manifest> {
        let manifests = self.job(job, place).await?;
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
    pub async fn check(&self, place: &CheckpointLocation) -> Result<()> {
        let shown = place.location.to_string();
        if lock(&self.checked).contains(&shown) {
            return Ok(());
        }
        StoreRoot::open_checked(&place.location, &place.options, self.nonce).await?;
        lock(&self.checked).insert(shown);
        Ok(())
    }

    /// Deletes the files that no retained checkpoint needs, and returns their number. Only one such garbage collection
    /// per job runs at a time; a second one fails and is retried later.
    pub async fn sweep(
        &self,
        job: &JobId,
        place: CheckpointLocation,
        kept: &[Epoch],
        last_completed: Option<Epoch>,
    ) -> Result<usize> {
        if !lock(&self.sweeping).insert(job.clone()) {
            return Err(Error::new(
                ErrorCode::Conflict,
                "another garbage collection of the job's checkpoints is in progress",
            ));
        }
        let swept = self.sweep_now(job, place, kept, last_completed).await;
        lock(&self.sweeping).remove(job);
        swept
    }

    async fn sweep_now(
        &self,
        job: &JobId,
        place: CheckpointLocation,
        kept: &[Epoch],
        last_completed: Option<Epoch>,
    ) -> Result<usize> {
        // Under `efctl run`, delete nothing before this run's first checkpoint or after the job has ended, because the
        // next start resumes from these files.
        if self.own.as_ref().is_some_and(|own| last_completed.is_none_or(|last| last <= own.earlier)) {
            return Ok(0);
        }
        if !kept.is_empty() {
            place.check_holds(job)?;
        }

        let manifests = self.job(job, place.clone()).await?;
        let mut retained: Vec<Manifest> = Vec::new();
        for epoch in kept {
            // An unreadable manifest aborts the garbage collection, which might otherwise delete that checkpoint's files.
            retained.push(self.manifest(job, place.clone(), *epoch).await?);
        }

        self.check_fence(&manifests).await?;
        let gone = manifests.sweep(&retained, last_completed).await?;
        Ok(gone.manifests.len() + gone.files.len())
    }

    pub async fn copy_savepoint(
        &self,
        job: &JobId,
        place: CheckpointLocation,
        epoch: Epoch,
        path: &str,
        about: Option<SavepointMetadata>,
    ) -> Result<u64> {
        let to = StoreRoot::open(&StoreLocation::parse(path)?, &place.options, RetryBudget::Full)?;
        let manifests = self.job(job, place).await?;
        let manifest = manifests.get(epoch).await?;
        let about =
            about.unwrap_or(SavepointMetadata { job_name: String::new(), sql: String::new(), created_at_ms: 0 });
        savepoint::copy(manifests.root(), &manifest, &about, &to).await
    }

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

    fn checkpoint(state: &std::path::Path, job: &JobId, epoch: Epoch) -> CheckpointLocation {
        let manifest = state.join("jobs").join(&job.0).join(path::manifest(epoch));
        std::fs::create_dir_all(manifest.parent().expect("a folder of its own")).expect("writable");
        std::fs::write(manifest, "").expect("writable");
        CheckpointLocation { location: StoreLocation::Directory(state.into()), options: StoreOptions::default() }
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
