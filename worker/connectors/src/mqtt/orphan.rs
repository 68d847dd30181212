//! The client id of a job that cannot be resumed, because its checkpoints end with the process.
//!
//! Such a job deletes its sessions when it ends, but not when it is killed. In a shared group the broker then
//! continues to give each dead session its share of the messages. So the id is stored in a small locked file of the
//! temporary directory. When the same query is started again, it finds the file unlocked, takes over the session, and
//! reads its messages. Several processes with the same query have separate files.

use ef_store::FileLock;
use std::fs::{DirBuilder, read_to_string};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

/// Maximum number of processes on one machine that can each reserve an MQTT client id for the same query.
const PROCESSES_MAX: usize = 256;

/// Only this user may access the directory.
const MODE: u32 = 0o700;

/// An MQTT client id that this process has reserved by locking the file that stores it.
#[derive(Debug)]
pub struct LockedClientId {
    pub client_id: String,
    _lock: FileLock,
}

/// The directory of the files that store client ids, created if necessary.
pub fn directory() -> io::Result<PathBuf> {
    let user = rustix::process::geteuid().as_raw();
    let directory = std::env::temp_dir().join(format!("edgeflow-{user}"));
    match DirBuilder::new().mode(MODE).create(&directory) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }

    let found = std::fs::symlink_metadata(&directory)?;
    if !found.is_dir() || found.uid() != user || found.mode() & 0o777 != MODE {
        return Err(io::Error::other(format!(
            "`{}` is not a directory that only this user can access",
            directory.display()
        )));
    }
    Ok(directory)
}

/// Locks and returns the first client id for this query that no running process uses. `query` identifies the query.
pub fn take(directory: &Path, query: &str) -> io::Result<LockedClientId> {
    let query = crc32fast::hash(query.as_bytes());
    for number in 0..PROCESSES_MAX {
        let path = directory.join(format!("mqtt-{query:08x}-{number}"));
        let Some(lock) = FileLock::take(&path)? else { continue };
        let kept = read_to_string(&path)?;
        let is_whole = kept.len() == 16 && kept.bytes().all(|byte| byte.is_ascii_hexdigit());
        let id = if is_whole { kept } else { format!("{:016x}", RandomState::new().hash_one(number)) };
        if !is_whole {
            std::fs::write(&path, &id)?;
        }
        return Ok(LockedClientId { client_id: format!("edgeflow-{id}"), _lock: lock });
    }
    Err(io::Error::other(format!("no MQTT client id is free: {PROCESSES_MAX} processes run the same query")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_found_again_when_its_process_is_gone_and_not_before() {
        let directory = tempfile::tempdir().expect("a directory");
        let take = |query: &str| take(directory.path(), query).expect("it can be written");
        let (first, second, other) = (take("a"), take("a"), take("b"));
        let ids = [first.client_id.clone(), second.client_id.clone(), other.client_id.clone()];
        assert!(ids[0] != ids[1] && ids[0] != ids[2] && ids[1] != ids[2], "{ids:?}");
        drop(first);
        assert_eq!(take("a").client_id, ids[0]);
    }

    #[test]
    fn damaged_file_gets_a_new_id() {
        let directory = tempfile::tempdir().expect("a directory");
        drop(take(directory.path(), "a").expect("it can be written"));
        let path = std::fs::read_dir(directory.path()).expect("there").next().expect("one").expect("readable").path();
        std::fs::write(&path, "../x").expect("writable");
        let name = take(directory.path(), "a").expect("it can be written");
        assert_eq!((name.client_id.len(), name.client_id.contains('/')), ("edgeflow-".len() + 16, false));
    }
}
