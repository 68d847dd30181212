//! The directory in which a member would have its own log.
//!
//! It holds a log without records, by whose id a savepoint finds the directory, and the file `membership`: a [`Membership`] as
//! JSON.

use crate::error::{Error, ErrorContext, Result};
use crate::journal::segment::{SegmentHead, first_of, name_of};
use crate::journal::{JournalDirectory, JournalStorage};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::path::Path;

const FILE: &str = "membership";
/// The extension of a file's second copy.
const MIRROR: &str = "mirror";

/// A job's part in a shared session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Membership {
    /// The id of the shared session and of its log.
    pub session: u64,
    /// The id of the member and of its own log.
    pub log: u64,
    /// A hash of the brokers, the user and the filters.
    pub subscription: u64,
    /// A hash of the options with the credentials that the broker has accepted from this member.
    pub credentials: u64,
    /// The member's first record.
    pub start: u64,
    /// The member's `'ingest.log.max-size'` and `'session.expiry'`, which limit its pin.
    pub log_bytes: u64,
    pub expiry_ms: u64,
}

impl Membership {
    pub fn read(directory: &Path) -> Result<Option<Membership>> {
        read_json(directory, FILE)
    }

    pub fn write(&self, directory: &Path) -> Result<()> {
        write_json(directory, FILE, self)
    }
}

pub fn draw_random_id() -> u64 {
    RandomState::new().hash_one(0)
}

/// Reads a file of [`write_json`], or its mirror if it is damaged. None: the file does not exist.
pub fn read_json<T: DeserializeOwned>(directory: &Path, name: &str) -> Result<Option<T>> {
    let path = directory.join(name);
    let bytes = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        bytes => bytes.unavailable(|| describe_log(directory))?,
    };

    let decode = |bytes: &[u8]| serde_json::from_slice(ef_store::verify_checksum(bytes)?).ok();
    decode(&bytes).or_else(|| decode(&std::fs::read(path.with_extension(MIRROR)).ok()?)).ok_or_else(|| {
        Error::corrupt(format!("{}: file `{name}` is damaged; copy it from a backup", describe_log(directory)))
    })
}

/// Writes the file twice, because a job cannot find its messages in the shared log without it.
pub fn write_json(directory: &Path, name: &str, value: &impl Serialize) -> Result<()> {
    let bytes = ef_store::append_checksum(serde_json::to_vec(value).internal(|| describe_log(directory))?);
    let path = directory.join(name);
    for copy in [&path.with_extension(MIRROR), &path] {
        ef_store::replace_file(copy, &path.with_extension("new"), &bytes).unavailable(|| describe_log(directory))?;
    }
    Ok(())
}

/// Creates and locks a log that has an id, but no records.
pub fn create_log(directory: &Path, log: u64) -> Result<JournalDirectory> {
    let created = JournalDirectory::open(directory).and_then(|mut disk| {
        disk.begin(&name_of(0))?;
        disk.append(&SegmentHead { log, first: 0, owner: Vec::new() }.write())?;
        disk.sync()?;
        Ok(disk)
    });
    created.unavailable(|| describe_log(directory))
}

/// The first record and the size of each file of a log, in order.
pub fn list_log_files(directory: &Path) -> Result<Vec<(u64, u64)>> {
    let mut files = Vec::new();
    for name in list_names(directory)? {
        // The log's writer may have deleted the file meanwhile.
        files.extend(
            first_of(&name).map(|first| (first, directory.join(&name).metadata().map_or(0, |file| file.len()))),
        );
    }
    files.sort_unstable();
    Ok(files)
}

/// The entries of a directory; none if it does not exist.
pub fn list_names(directory: &Path) -> Result<Vec<String>> {
    match crate::journal::list_directory(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        names => names.unavailable(|| describe_log(directory)),
    }
}

/// Locks the directory of a log, which is created if necessary. None: it is in use.
pub fn try_lock_log(directory: &Path) -> Result<Option<JournalDirectory>> {
    match JournalDirectory::open(directory) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        disk => disk.map(Some).unavailable(|| describe_log(directory)),
    }
}

pub fn describe_log(directory: &Path) -> String {
    format!("ingest log `{}`", directory.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_file_is_read_from_its_mirror() {
        let directory = tempfile::tempdir().expect("a directory");
        let directory = directory.path();
        write_json(directory, FILE, &[7, 1234]).expect("writable");
        let damage = |path: &Path| {
            let mut bytes = std::fs::read(path).expect("it exists");
            bytes[1] ^= 1;
            std::fs::write(path, bytes).expect("writable");
        };

        damage(&directory.join(FILE));
        assert_eq!(read_json(directory, FILE), Ok(Some([7, 1234])));
        damage(&directory.join(FILE).with_extension(MIRROR));
        assert!(read_json::<[u64; 2]>(directory, FILE).is_err());
    }
}
