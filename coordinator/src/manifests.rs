//! A job's checkpoints in the object store: manifests, incarnations (numbered claims that fence off earlier processes),
//! and garbage collection.
//!
//! All objects are numbered and written create-only. Nothing is overwritten, so a conflict between two writers can only
//! cause an error. An unreadable manifest is never skipped: it may be the latest checkpoint, and garbage collection
//! might delete its files.

use bytes::Bytes;
use ef_proto::checkpoint::{Manifest, path};
use ef_proto::compact::CompactSort;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::{Epoch, Incarnation, JobId};
use ef_store::{CreateOutcome, FileLock, StoreRoot};
use known_files::KnownFiles;
use std::path::Path;
use tokio::sync::Mutex;

mod describe;
pub mod gc;
pub mod job;
mod known_files;
pub mod replacement;
mod restore;
pub mod resume;
pub mod savepoint;
mod shared;
mod state_losses;
mod state_mapping;
#[cfg(test)]
pub(crate) mod tests;

pub use describe::{describe_manifest, summarize_operator_state};
pub use shared::{describe_expulsion, fence_path};

type Result<T> = std::result::Result<T, Error>;

/// Maximum number of empty directories that one garbage collection deletes. Earlier versions left one behind for each checkpoint.
const DIRECTORIES_MAX: usize = 1000;

/// Reads and writes one job's checkpoint manifests, in the job's root directory of a store.
#[derive(Debug)]
pub struct ManifestStore {
    job: JobId,
    root: StoreRoot,
    /// This process's exclusive claim on the job's checkpoint directory. None in a cluster, where the replicated log
    /// decides who may write.
    claim: Option<ExclusiveClaim>,
    known_files: std::sync::Mutex<KnownFiles>,
}

/// This process's exclusive claim on a job's checkpoint directory, which fences off other processes.
#[derive(Debug)]
struct ExclusiveClaim {
    /// The file lock, held for as long as this process uses the directory.
    lock: Option<FileLock>,
    /// The last incarnation (deployment attempt number) that this process has claimed.
    incarnation: Mutex<Incarnation>,
}

impl ManifestStore {
    /// Opens a job's checkpoint directory, `jobs/<job>`, exclusively. On a file system a lock keeps other processes
    /// out; in an object store a numbered claim (incarnation) fences them off, see [`ManifestStore::write_manifest`].
    pub fn open(state: &StoreRoot, job: JobId) -> Result<ManifestStore> {
        let shared = ManifestStore::open_shared(state, job)?;
        let lock = shared.root.local.as_ref().map(|local| lock(&local.join("lock"))).transpose()?;
        Ok(ManifestStore { claim: Some(ExclusiveClaim { lock, incarnation: Mutex::new(Incarnation(0)) }), ..shared })
    }

    pub fn job(&self) -> &JobId {
        &self.job
    }

    /// The job's root directory in the store. Paths of state files are relative to it.
    pub fn root(&self) -> &StoreRoot {
        &self.root
    }

    /// Writes a checkpoint's manifest durably. Idempotent. Fails with [`ErrorCode::Conflict`] if the epoch already has a
    /// different manifest, or if another process has claimed the job and fenced this one off.
    pub async fn write_manifest(&self, manifest: &Manifest) -> Result<()> {
        self.check_claim().await?;
        self.create(&path::manifest(manifest.epoch), manifest.encode()).await?;
        if CLUSTER {
            self.lock_known_files().record_manifest(manifest);
        }

        // After writing the manifest, check again that no other process has taken over the job. A new owner lists
        // manifests only after its takeover, so either it finds this manifest, or this check fails and the checkpoint's
        // rows are never committed.
        self.check_claim().await
    }

    fn lock_known_files(&self) -> std::sync::MutexGuard<'_, KnownFiles> {
        self.known_files.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Fails if another process has claimed the job since this one did.
    async fn check_claim(&self) -> Result<()> {
        let Some(claim) = &self.claim else { return Ok(()) };
        // Each process that takes over the job writes the next consecutive number (incarnation), so only the number
        // after ours needs checking. The mutex keeps this process's own takeover from being mistaken for another's.
        let next = Incarnation(claim.incarnation.lock().await.0 + 1);
        if !self.root.exists(&incarnation(next)).await? {
            return Ok(());
        }
        let message = format!(
            "another process runs this job now: incarnation {next} of `{}` is already claimed by that process",
            self.job
        );
        Err(Error::new(ErrorCode::Conflict, message))
    }

    /// The epochs of all manifests in ascending order, including unreadable ones.
    pub async fn list_manifest_epochs(&self) -> Result<Vec<Epoch>> {
        let mut epochs: Vec<Epoch> =
            self.root.names("chk").await?.iter().filter_map(|name| path::manifest_epoch(name)).collect();
        epochs.compact_sort();
        Ok(epochs)
    }

    /// Reads the manifest of the latest checkpoint. Call it only after this process has fenced off earlier ones (see
    /// [`ManifestStore::write_manifest`]). An unreadable manifest is an error.
    pub async fn latest(&self) -> Result<Option<Manifest>> {
        let epochs = self.list_manifest_epochs().await?;
        if self.root.local.is_some() {
            // With a file lock there is only one writer at a time, so the checkpoint with the highest id (epoch) is the latest.
            return match epochs.last() {
                Some(newest) => Ok(Some(self.read_manifest(*newest).await?)),
                None => Ok(None),
            };
        }

        self.read_newest_manifest(&epochs).await
    }

    /// `listed_epochs` are in ascending order.
    async fn read_newest_manifest(&self, listed_epochs: &[Epoch]) -> Result<Option<Manifest>> {
        let mut newest: Option<Manifest> = None;
        for epoch in listed_epochs {
            let manifest = match self.read_manifest(*epoch).await {
                // A fenced process may still be finishing a garbage collection. That deletes only the manifests before
                // its last completed checkpoint, which is among the listed ones.
                Err(error) if error.code == ErrorCode::NotFound && Some(epoch) != listed_epochs.last() => continue,
                read => read?,
            };

            // Compare incarnations (deployment attempt numbers) before epochs: a fenced process may have written a
            // manifest with a higher epoch whose rows were never committed.
            if newest.as_ref().is_none_or(|m| (m.incarnation, m.epoch) < (manifest.incarnation, manifest.epoch)) {
                newest = Some(manifest);
            }
        }
        Ok(newest)
    }

    pub async fn read_manifest(&self, epoch: Epoch) -> Result<Manifest> {
        let name = path::manifest(epoch);
        decode(&self.root.read(&name).await?, epoch, &self.root.show(&name))
    }

    /// The highest epoch of any object in the store, including failed checkpoints. New epochs must be higher.
    pub async fn highest_epoch(&self) -> Result<Option<Epoch>> {
        let completed = self.list_manifest_epochs().await?.last().copied();
        let tried =
            self.root.names("shared").await?.iter().filter_map(|name| path::state_file_origin(name)).map(|o| o.1).max();
        Ok(completed.max(tried))
    }

    /// Records that the job has ended with this checkpoint and that its sinks have committed everything.
    pub async fn mark_job_finished(&self, epoch: Epoch) -> Result<()> {
        self.create(&finished(epoch), Bytes::new()).await
    }

    /// Whether the job was marked as finished at this checkpoint. Without that mark, sinks may not have committed the
    /// job's final checkpoint yet.
    pub async fn is_finished(&self, epoch: Epoch) -> Result<bool> {
        self.root.exists(&finished(epoch)).await
    }

    /// Takes over the job by exclusively creating the next numbered claim (incarnation) in the store. `nonce`
    /// identifies this process, so that it recognizes its own claim if the store's response was lost.
    pub async fn claim_next_incarnation(&self, nonce: u64) -> Result<Incarnation> {
        let mut claimed = match &self.claim {
            Some(claim) => Some(claim.incarnation.lock().await),
            None => None,
        };
        let taken = self.root.names("incarnations").await?;
        let highest = taken.iter().filter_map(|name| name.strip_prefix("incarnations/")?.parse::<u64>().ok()).max();
        let mut next = Incarnation(highest.unwrap_or(0) + 1);

        loop {
            let name = incarnation(next);
            match self.root.create(&name, format!("{nonce:016x}").into()).await? {
                CreateOutcome::Ours => {
                    claimed.iter_mut().for_each(|claimed| **claimed = next);
                    // Delete old ownership claims (incarnations) only while holding the file lock. Without it, an
                    // earlier owner may still be running, and it needs the claim after its own to detect that it is
                    // fenced off.
                    if self.claim.as_ref().is_some_and(|claim| claim.lock.is_some()) {
                        for old in taken {
                            // If the deletion fails, it is retried the next time that a process claims the job.
                            let _ = self.root.delete(&old).await;
                        }
                    }
                    return Ok(next);
                }
                CreateOutcome::Theirs => next.0 += 1, // another process claimed it first
            }
        }
    }

    /// Deletes a manifest and its directory, which holds only manifests. It may already be gone.
    async fn delete_manifest(&self, name: &str) -> Result<()> {
        self.root.delete(name).await?;
        if let Some(local) = &self.root.local {
            // The directory stays if it contains anything else.
            local.join(name).parent().map(std::fs::remove_dir);
        }
        Ok(())
    }

    /// Deletes the partially written manifests of past checkpoints, which can no longer be in the process of being written.
    async fn delete_half_written_manifests(&self, past: impl Fn(Epoch) -> bool) -> Result<()> {
        for name in self.root.half_written("chk").await? {
            let epoch = name.rsplit_once('#').and_then(|(manifest, _)| path::manifest_epoch(manifest));
            if epoch.is_some_and(&past) {
                self.delete_manifest(&name).await?;
            }
        }
        Ok(())
    }

    /// Deletes the empty directories left by deleted checkpoint manifests, so that startup and garbage collection need
    /// not list them.
    async fn delete_empty_directories(&self, past: impl Fn(Epoch) -> bool) -> Result<()> {
        for name in self.root.empty_directories("chk").await?.into_iter().take(DIRECTORIES_MAX) {
            let directory = format!("chk/{name}");
            if path::manifest_epoch(&format!("{directory}/manifest")).is_some_and(&past) {
                self.root.delete(&directory).await?;
            }
        }
        Ok(())
    }

    /// Lists all state files that garbage collection must consider, including partial files from killed uploads.
    async fn state_files(&self) -> Result<Vec<String>> {
        let mut files = self.root.names("shared").await?;
        files.extend(self.root.half_written("shared").await?);
        Ok(files)
    }

    /// A create-only put. Writing the same content twice succeeds.
    async fn create(&self, name: &str, bytes: impl Into<Bytes>) -> Result<()> {
        match self.root.create(name, bytes.into()).await? {
            CreateOutcome::Ours => Ok(()),
            CreateOutcome::Theirs => {
                let object = self.root.show(name);
                Err(Error::new(
                    ErrorCode::Conflict,
                    format!("`{object}` exists already with another content; is another process running this job?"),
                ))
            }
        }
    }
}

fn job_root(state: &StoreRoot, job: &JobId) -> Result<StoreRoot> {
    if job.0.is_empty() || job.0.contains(['/', '\\', '#']) || job.0.starts_with('.') {
        return Err(Error::invalid(format!("job id `{job}` is not usable as a directory name")));
    }
    Ok(state.below("jobs").below(&job.0))
}

/// The jobs in this store that have a checkpoint to resume from, sorted.
pub async fn unfinished_jobs(state: &StoreRoot) -> Result<Vec<JobId>> {
    let mut unfinished = Vec::new();
    for job in jobs(state).await? {
        let store = ManifestStore::open_shared(state, job.clone())?;
        if let Some(epoch) = store.list_manifest_epochs().await?.last()
            && !store.is_finished(*epoch).await?
        {
            unfinished.push(job);
        }
    }
    Ok(unfinished)
}

/// The jobs that have state in this store, sorted.
pub async fn jobs(state: &StoreRoot) -> Result<Vec<JobId>> {
    let names = state.directories("jobs").await?.into_iter();
    // Job ids do not start with a dot, so such directories belong to another application.
    Ok(names.filter(|name| !name.starts_with('.')).map(JobId).collect())
}

fn finished(epoch: Epoch) -> String {
    format!("finished/{:020}", epoch.0)
}

fn incarnation(number: Incarnation) -> String {
    format!("incarnations/{:020}", number.0)
}

fn lock(path: &Path) -> Result<FileLock> {
    let lock = FileLock::take(path).map_err(|e| unavailable(format!("cannot lock `{}`", path.display()), e))?;
    lock.ok_or_else(|| {
        let message = format!("another process uses this state directory: `{}` is locked", path.display());
        Error::new(ErrorCode::Conflict, message)
    })
}

fn decode(bytes: &[u8], epoch: Epoch, shown: &str) -> Result<Manifest> {
    let hint = "remove this manifest to resume from an older checkpoint, or restore a checkpoint by its path";
    let manifest = Manifest::decode(bytes)
        .map_err(|e| Error::corrupt(format!("manifest `{shown}` is damaged: {}; {hint}", e.message)))?;
    if manifest.epoch != epoch {
        let found = manifest.epoch;
        return Err(Error::corrupt(format!("manifest `{shown}` is of epoch {found} instead of {epoch}; {hint}")));
    }
    Ok(manifest)
}

fn unavailable(what: String, e: impl std::fmt::Display) -> Error {
    Error::new(ErrorCode::Unavailable, format!("{what}: {e}"))
}
