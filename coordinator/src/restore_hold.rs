//! Suspends all tokens and certificates after a data directory has been restored from a backup, until its owner confirms
//! them. The backup cannot know which of them were revoked after it was made.
//!
//! Each start writes a new file `origin`, which describes itself. In a copy of the directory, the description no longer
//! fits. The file is then renamed to `restored`, and the hold lasts for as long as that exists.

use ef_proto::error::{Error, ErrorCode};
use ef_store::FileIdentity;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

const ORIGIN: &str = "origin";
const RESTORED: &str = "restored";

/// Explains to callers and in the log why credentials are refused.
pub const HOLD_REASON: &str = "the coordinator's data directory is a copy, which may lack revocations, so tokens and \
    certificates are suspended; its owner repeats any revocations, and runs `efctl token confirm`";

/// Whether a coordinator suspends its credentials. The default does not.
#[derive(Debug, Default)]
pub struct RestoreHold {
    data_dir: PathBuf,
    is_active: AtomicBool,
}

impl RestoreHold {
    /// Checks whether the data directory is a copy. The caller holds the directory's lock.
    pub fn open(data_dir: &Path) -> Result<RestoreHold, Error> {
        let origin = data_dir.join(ORIGIN);
        let restored = data_dir.join(RESTORED);
        if is_copy(&origin).map_err(|e| describe_failure(&origin, &e))? {
            fs::rename(&origin, &restored).map_err(|e| describe_failure(&origin, &e))?;
        }

        // A coordinator must start on a full disk too.
        if let Err(error) = write_origin(data_dir) {
            tracing::warn!(%error, "cannot write `{}`", origin.display());
        }
        Ok(RestoreHold { data_dir: data_dir.into(), is_active: restored.exists().into() })
    }

    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Makes the credentials valid again, and returns whether they were suspended.
    pub fn release(&self) -> Result<bool, Error> {
        if !self.is_active() {
            return Ok(false);
        }

        let restored = self.data_dir.join(RESTORED);
        match fs::remove_file(&restored).and_then(|()| ef_store::sync_directory(&self.data_dir)) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(describe_failure(&restored, &e)),
            _ => Ok(self.is_active.swap(false, Ordering::Relaxed)),
        }
    }
}

/// A directory without the file is new, or from an earlier release. One with a damaged file counts as a copy.
fn is_copy(origin: &Path) -> io::Result<bool> {
    let content = match fs::read(origin) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
        content => content?,
    };
    let found = FileIdentity::read(&File::open(origin)?)?;
    let described = serde_json::from_slice::<(u64, Option<i64>)>(&content);
    Ok(!described.is_ok_and(|(inode, birth_ns)| found.is_same_file(FileIdentity { inode, birth_ns })))
}

/// Replaces the file by a new one, so that a backup is also recognized if it overwrites the files in place.
fn write_origin(data_dir: &Path) -> io::Result<()> {
    let temporary = data_dir.join("origin.new");
    let file = ef_store::write_privately().create(true).truncate(true).open(&temporary)?;
    let FileIdentity { inode, birth_ns } = FileIdentity::read(&file)?;
    ef_store::write_and_rename(&file, &temporary, &data_dir.join(ORIGIN), &serde_json::to_vec(&(inode, birth_ns))?)?;
    ef_store::sync_directory(data_dir)
}

fn describe_failure(path: &Path, error: &io::Error) -> Error {
    Error::new(ErrorCode::Unavailable, format!("cannot use `{}`: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn starts_held(data_dir: &Path) -> bool {
        RestoreHold::open(data_dir).expect("writable").is_active()
    }

    #[test]
    fn restart_and_rename_are_no_restore() {
        let scratch = tempfile::tempdir().expect("a directory");
        let data = scratch.path().join("data");
        fs::create_dir(&data).expect("writable");
        assert!(!starts_held(&data) && !starts_held(&data));

        fs::rename(&data, scratch.path().join("moved")).expect("writable");
        assert!(!starts_held(&scratch.path().join("moved")));
    }

    #[test]
    fn overwritten_or_damaged_origin_holds_across_restarts_until_it_is_released() {
        let earlier: &[u8] = b"[1,1]";
        for content in [earlier, b"\xff", b""] {
            let data = tempfile::tempdir().expect("a directory");
            assert!(!starts_held(data.path()));
            fs::write(data.path().join(ORIGIN), content).expect("writable");
            assert!(starts_held(data.path()));

            let hold = RestoreHold::open(data.path()).expect("writable");
            assert_eq!([hold.release(), hold.release()], [Ok(true), Ok(false)]);
            assert!(!starts_held(data.path()));
        }
    }
}
