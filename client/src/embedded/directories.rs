//! The directories of one run, and which job a state directory belongs to.

use ef_coordinator::manifests;
use ef_proto::ids::JobId;
use ef_store::{FileLock, StoreLocation, StoreRoot};
use std::fs::Permissions;
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Prefix of the hidden work directories in a state directory. Leftover directories with this prefix are deleted.
const WORK_PREFIX: &str = ".edgeflow-work-";

/// The state and work directories of a job that runs in this process. Temporary ones are deleted on drop.
pub struct Directories {
    pub state: StoreLocation,
    /// Whether the job's checkpoints are deleted when the process exits.
    pub is_temporary: bool,
    pub work: PathBuf,
    /// Directory for connector data that persists between runs. Exists only if the checkpoints are in a local directory.
    pub durable: Option<PathBuf>,
    _temporary: tempfile::TempDir,
    /// The lock that keeps other processes out of the state directory.
    _lock: Option<FileLock>,
}

impl Directories {
    pub fn open(state_dir: Option<&str>) -> Result<Directories, String> {
        let temporary = |e: std::io::Error| format!("cannot create a temporary directory: {e}");
        let private = Permissions::from_mode(ef_store::PRIVATE_MODE);
        match state_dir.map(StoreLocation::parse).transpose().map_err(|e| e.message)? {
            // Put the local state databases next to the checkpoints, so that snapshots and restores stay on one disk.
            Some(StoreLocation::Directory(state)) => {
                let shown = state.display();
                ef_store::claim_state_directory(&state)
                    .map_err(|e| format!("cannot create the state directory {shown}: {e}"))?;
                let lock = lock(&state)?;
                sweep_work_directories(&state);

                let holder = tempfile::Builder::new()
                    .prefix(WORK_PREFIX)
                    .permissions(private)
                    .tempdir_in(&state)
                    .map_err(|e| format!("cannot write to the state directory {shown}: {e}"))?;
                let work = holder.path().to_path_buf();
                let durable = Some(state.join(".edgeflow-durable"));

                Ok(Directories {
                    state: StoreLocation::Directory(state),
                    is_temporary: false,
                    work,
                    durable,
                    _temporary: holder,
                    _lock: Some(lock),
                })
            }
            elsewhere => {
                let holder =
                    tempfile::Builder::new().prefix("edgeflow-").permissions(private).tempdir().map_err(temporary)?;
                let work = holder.path().join("work");
                std::fs::create_dir_all(&work).map_err(temporary)?;
                let own = holder.path().join("state");
                let is_temporary = elsewhere.is_none();
                std::fs::create_dir(&own).map_err(temporary)?;
                let state = elsewhere.unwrap_or(StoreLocation::Directory(own));
                Ok(Directories { state, is_temporary, work, durable: None, _temporary: holder, _lock: None })
            }
        }
    }
}

/// Locks the state directory, so that only one process uses it, even before it contains a job.
fn lock(state: &Path) -> Result<FileLock, String> {
    let path = state.join(".edgeflow-lock");
    let lock = FileLock::take_at_start(&path)
        .map_err(|e| format!("cannot write to the state directory {}: {e}", state.display()))?;
    lock.ok_or_else(|| {
        format!("another process uses the state directory {}: `{}` is locked", state.display(), path.display())
    })
}

/// A random id of this process. The standard library's hasher is seeded randomly in each process.
pub fn nonce() -> u64 {
    RandomState::new().hash_one(std::process::id())
}

/// The id of the job that owns the state directory. It is generated at the first start, and must be unique because it
/// is part of the file names of sinks, and several jobs may write to one directory.
pub async fn job_id(state: &StoreRoot, location: &StoreLocation, name: &str) -> Result<JobId, String> {
    let mut found = manifests::jobs(state).await.map_err(|e| e.message)?;
    match found.len() {
        0 => {
            let kept: String = name.chars().filter(|c| c.is_ascii_alphanumeric() || *c == '-').take(32).collect();
            Ok(JobId(format!("{}-{:016x}", if kept.is_empty() { "job" } else { &kept }, nonce())))
        }
        1 => Ok(found.swap_remove(0)),
        _ => {
            let found: Vec<String> = found.into_iter().map(|id| id.0).collect();
            Err(format!(
                "the state directory {location} holds several jobs: {}; only one job is expected",
                found.join(", ")
            ))
        }
    }
}

/// Deletes work directories left by killed runs. This process holds the state directory's lock, so none of them is in use.
fn sweep_work_directories(state: &Path) {
    let Ok(entries) = std::fs::read_dir(state) else { return };
    for entry in entries.flatten() {
        if entry.file_name().to_string_lossy().starts_with(WORK_PREFIX) {
            // Ignore errors: the leftover work directory is removed at the next start.
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}
