//! A job that starts from the savepoint of another job takes over the durable log that the savepoint refers to, if it
//! is on this worker's disk. The log has records that are stored nowhere else.
//!
//! Logs are in `<root>/<job>/<operator>/<name>`. The log of the savepoint is found by its id and moved to the new
//! job's directory, where the job finds it at later starts. A locked log belongs to a job that still runs, and is not
//! moved.

use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::journal::id_of;
use ef_store::{FileLock, sync_directory};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The result of a new job's attempt to take over the on-disk log of records that its savepoint refers to.
#[derive(Debug, PartialEq, Eq)]
pub enum LogTakeover {
    /// The log is already in this job's directory.
    Own,
    /// The log was moved here from the given job and operator.
    Moved { job: String, operator: String },
    /// The given job still runs and uses the log.
    InUse(String),
    /// The log is not on this disk.
    Missing,
}

/// The directory of a log, with the names of its job and operator.
struct Found {
    directory: PathBuf,
    job: String,
    operator: String,
}

/// Moves the on-disk log with this `id` from another job's directory to the directory `own`, if such a log exists.
pub fn adopt(own: &Path, id: u64) -> Result<LogTakeover> {
    match id_of(own)? {
        Some(found) if found == id => return Ok(LogTakeover::Own),
        // The directory has a log with records of its own, which must not be replaced.
        Some(_) => return Ok(LogTakeover::Missing),
        None => {}
    }

    let Some(Found { directory, job, operator }) = find(own, id)? else { return Ok(LogTakeover::Missing) };
    let failed = || format!("log `{}`", directory.display());
    let Some(lock) = FileLock::take(&directory.join("lock")).unavailable(failed)? else {
        return Ok(LogTakeover::InUse(job));
    };

    let parent =
        own.parent().ok_or_else(|| Error::new(ErrorCode::Internal, "the log's directory has no parent directory"))?;
    ef_store::create_directory(parent).unavailable(failed)?;
    if own.exists() {
        // Without a log the directory has only a lock file, or a log that was never synced.
        std::fs::remove_dir_all(own).unavailable(failed)?;
    }

    std::fs::rename(&directory, own).unavailable(failed)?;
    for changed in [Some(parent), directory.parent()].into_iter().flatten() {
        sync_directory(changed).unavailable(failed)?;
    }

    drop(lock);
    tracing::info!("the log `{}` was taken over from job {job}", own.display());
    Ok(LogTakeover::Moved { job, operator })
}

/// The directory of the log with this `id` that was once in `former`. None: it was deleted.
#[cfg(feature = "mqtt")]
pub fn locate(former: &Path, id: u64) -> Result<Option<PathBuf>> {
    // One search can miss a log that is moved meanwhile.
    for _ in 0..2 {
        if id_of(former)? == Some(id) {
            return Ok(Some(former.to_owned()));
        }
        if let Some(found) = find(former, id)? {
            return Ok(Some(found.directory));
        }
    }
    Ok(None)
}

fn find(own: &Path, id: u64) -> Result<Option<Found>> {
    // Logs are in `<root>/<job>/<operator>/<name>`.
    let (Some(root), Some(name)) = (own.ancestors().nth(3), own.file_name()) else { return Ok(None) };
    for job in directories(root)? {
        for operator in directories(&job)? {
            let directory = operator.join(name);
            if directory != own && id_of(&directory)? == Some(id) {
                let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
                return Ok(Some(Found { job: name(&job), operator: name(&operator), directory }));
            }
        }
    }
    Ok(None)
}

/// The subdirectories of a directory; none if it does not exist.
fn directories(directory: &Path) -> Result<Vec<PathBuf>> {
    let shown = || format!("directory `{}`", directory.display());
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.unavailable(shown)?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let path = entry.unavailable(shown)?.path();
        if path.is_dir() {
            found.push(path);
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::{DurableLog, JournalDirectory, JournalWriteResult, seal};

    /// Writes a log with one record.
    fn write(directory: &Path, id: u64) -> DurableLog<JournalDirectory> {
        let (mut log, _) = DurableLog::open(JournalDirectory::open(directory).unwrap(), id, 4_u64 << 20).unwrap();
        assert!(matches!(log.write(&seal(0, 1, b"record")), JournalWriteResult::Ok));
        log.sync().unwrap();
        log
    }

    #[test]
    fn log_of_a_savepoint_goes_to_the_new_job_and_stays_there() {
        let root = tempfile::tempdir().unwrap();
        let (old, new) = (root.path().join("old/0a/slot-1"), root.path().join("new/0a/slot-1"));
        let log = write(&old, 7);
        drop(write(&root.path().join("old/0a/slot-0"), 8));
        assert_eq!(adopt(&new, 7), Ok(LogTakeover::InUse("old".into())), "the old job runs");
        drop(log);
        assert_eq!(adopt(&new, 9), Ok(LogTakeover::Missing));
        assert_eq!(adopt(&new, 7), Ok(LogTakeover::Moved { job: "old".into(), operator: "0a".into() }));
        assert_eq!((id_of(&new), id_of(&old)), (Ok(Some(7)), Ok(None)));
        assert_eq!(adopt(&new, 7), Ok(LogTakeover::Own), "at the next start");
    }

    #[test]
    fn log_with_messages_is_not_replaced() {
        let root = tempfile::tempdir().unwrap();
        let (old, new) = (root.path().join("old/0a/slot-0"), root.path().join("new/0a/slot-0"));
        drop((write(&old, 7), write(&new, 8)));
        assert_eq!(adopt(&new, 7), Ok(LogTakeover::Missing));
        assert_eq!((id_of(&new), id_of(&old)), (Ok(Some(8)), Ok(Some(7))));
    }
}
