//! Local recovery: a worker's copies of the RocksDB files in its jobs' checkpoints, so that a restore downloads only
//! what is missing.
//!
//! A copy is a hard link, so it takes disk space only after its database has deleted the file. The checkpoint store
//! stays the truth: a copy is verified before each use, and any failure here only costs a download.
//!
//! A job's copies are those of its last completed checkpoint, of the checkpoint in flight, and of its latest prefetch.
//! They outlive the worker process, and are deleted once the job has had no tasks here for [`UNUSED_MS`].
//!
//! A *prefetch* downloads a job's files before its tasks move to this worker. An epoch is the number of a checkpoint.

use crate::connector::sync::lock;
use ef_proto::checkpoint::StateFile;
use ef_proto::ids::Epoch;
use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

#[cfg(test)]
mod tests;

/// How long a job's files are kept without tasks: enough for a restart of the worker, or for a job that waits for
/// slots.
pub const UNUSED_MS: u64 = 10 * 60_000;

/// The local copies of state files of all jobs on a worker, with one directory per job.
pub struct LocalStateCopies {
    directory: PathBuf,
    /// By directory name.
    jobs: HashMap<String, JobEntry>,
}

struct JobEntry {
    copies: JobStateCopies,
    /// When the job last had tasks here.
    used_ms: u64,
}

/// The local copies of one job's state files.
#[derive(Clone, Debug)]
pub struct JobStateCopies {
    directory: PathBuf,
    index: Arc<Mutex<CopyIndex>>,
}

#[derive(Debug, Default)]
struct CopyIndex {
    /// By file name.
    epochs: HashMap<String, FileEpochs>,
    /// The files that the job's next deployment here will need.
    prefetched: HashSet<String>,
}

/// The first and the last checkpoint that included a file.
#[derive(Clone, Copy, Debug)]
struct FileEpochs {
    first: Epoch,
    last: Epoch,
}

/// Older than all checkpoints, so the next one that completes deletes the file unless it uses it.
const UNKNOWN_EPOCHS: FileEpochs = FileEpochs { first: Epoch(0), last: Epoch(0) };

impl LocalStateCopies {
    /// Adopts the copies that an earlier process has left in `directory`.
    pub fn open(directory: PathBuf, now_ms: u64) -> LocalStateCopies {
        let mut copies = LocalStateCopies { directory, jobs: HashMap::new() };
        for name in list_file_names(&copies.directory) {
            let job = copies.get_or_create_job_copies(&name, now_ms);
            lock(&job.index).epochs.extend(list_file_names(&job.directory).map(|file| (file, UNKNOWN_EPOCHS)));
        }
        copies
    }

    /// Returns a job's copies and marks them as used. `name` must be safe as a path component.
    pub fn get_or_create_job_copies(&mut self, name: &str, now_ms: u64) -> JobStateCopies {
        let job = self.jobs.entry(name.into()).or_insert_with(|| JobEntry {
            copies: JobStateCopies { directory: self.directory.join(name), index: Arc::default() },
            used_ms: now_ms,
        });
        job.used_ms = now_ms;
        job.copies.clone()
    }

    /// Forgets the jobs that no deployment or prefetch has used for long. Returns their directories, for the caller to
    /// delete.
    pub fn expire_unused_jobs(&mut self, now_ms: u64) -> Vec<PathBuf> {
        let unused = self.jobs.extract_if(|_, job| {
            // A deployment or a prefetch holds a clone for as long as it runs.
            if Arc::strong_count(&job.copies.index) > 1 {
                job.used_ms = now_ms;
            }
            now_ms.saturating_sub(job.used_ms) >= UNUSED_MS
        });
        unused.map(|(_, job)| job.copies.directory).collect()
    }
}

impl JobStateCopies {
    /// The path at which the copy of `file` is, if there is one.
    pub fn path_of_copy(&self, file: &StateFile) -> PathBuf {
        self.directory.join(copy_file_name(file))
    }

    pub fn is_empty(&self) -> bool {
        lock(&self.index).epochs.is_empty()
    }

    /// Keeps `from`, which has the content of `file`, for as long as checkpoint `epoch` is the job's latest.
    pub fn keep_copy(&self, from: &Path, file: &StateFile, epoch: Epoch) {
        let copy_name = copy_file_name(file);
        let mut index = lock(&self.index);
        if let Some(epochs) = index.epochs.get_mut(&copy_name) {
            epochs.last = epoch.max(epochs.last);
            return;
        }

        let linked = ef_store::create_directory(&self.directory)
            .and_then(|()| std::fs::hard_link(from, self.path_of_copy(file)));
        if linked.is_ok() {
            index.epochs.insert(copy_name, FileEpochs { first: epoch, last: epoch });
        }
    }

    /// Deletes a copy that has turned out to be damaged or missing.
    pub fn delete_copy(&self, file: &StateFile) {
        lock(&self.index).epochs.remove(&copy_file_name(file));
        let _ = std::fs::remove_file(self.path_of_copy(file));
    }

    /// Protects these files, instead of those of an earlier prefetch, from checkpoints that complete before they are
    /// needed.
    pub fn protect_from_deletion(&self, files: &[StateFile]) {
        lock(&self.index).prefetched = files.iter().map(copy_file_name).collect();
    }

    /// Deletes the files that only checkpoints before the completed one include.
    pub fn delete_copies_older_than(&self, epoch: Epoch) {
        self.delete_obsolete_copies(|epochs| epochs.last < epoch);
    }

    /// Deletes the files that were uploaded for an aborted checkpoint, which no later one reuses.
    pub fn delete_copies_of_aborted_checkpoint(&self, epoch: Epoch) {
        self.delete_obsolete_copies(|epochs| epochs.first == epoch);
    }

    fn delete_obsolete_copies(&self, is_obsolete: impl Fn(FileEpochs) -> bool) {
        let CopyIndex { epochs, prefetched } = &mut *lock(&self.index);
        for (name, _) in epochs.extract_if(|name, epochs| is_obsolete(*epochs) && !prefetched.contains(name)) {
            // A file that stays is deleted with the job's directory.
            let _ = std::fs::remove_file(self.directory.join(name));
        }
    }
}

/// The name of a copy. It contains nothing of the manifest's strings, so it is safe as a path component.
fn copy_file_name(file: &StateFile) -> String {
    format!("{:08x}-{:08x}-{}", crc32fast::hash(file.path.as_bytes()), file.crc32, file.bytes)
}

fn list_file_names(directory: &Path) -> impl Iterator<Item = String> + use<> {
    std::fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
}
