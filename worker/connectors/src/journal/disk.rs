//! The file system operations that the log uses. Tests use an implementation that loses unsynced data and fails on demand.

use super::{bad_sectors, extent};
use ef_store::{FileLock, sync_directory};
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

/// The file operations that an append-only log needs, as a trait so that tests can substitute a simulated disk.
pub trait JournalStorage {
    /// Names of all files.
    fn list(&self) -> io::Result<Vec<String>>;
    fn length(&self, name: &str) -> io::Result<u64>;
    /// Reads at most `bytes` from `at`; fewer only at the end of the file.
    fn read(&self, name: &str, at: u64, bytes: usize) -> io::Result<Vec<u8>>;
    /// Starts a new empty file for `append`. It keeps a temporary name until the next `sync`, which renames it to
    /// `name` and replaces any file of that name.
    fn begin(&mut self, name: &str) -> io::Result<()>;
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Makes all appended bytes durable, and the name of a new file.
    fn sync(&mut self) -> io::Result<()>;
    /// Truncates a file that is no longer written, and makes the result durable.
    fn cut(&mut self, name: &str, bytes: u64) -> io::Result<()>;
    /// Deletes a file if it exists, including an unsynced one for this name. The deletion is durable.
    fn delete(&mut self, name: &str) -> io::Result<()>;
    /// Writes a small file of a fixed length in place, without a sync.
    fn overwrite(&mut self, name: &str, bytes: &[u8]) -> io::Result<()>;
}

/// Temporary name of a new file until its first sync. Under its final name, a crash before the sync would leave an empty file.
const BEGUN: &str = "begun";

/// A locked directory that holds the files of one log.
#[derive(Debug)]
pub struct JournalDirectory {
    path: PathBuf,
    open: Option<File>,
    /// The name that the newly created file gets at its first sync. None: it already has its final name.
    begun: Option<String>,
    _lock: FileLock,
}

impl JournalDirectory {
    /// Creates the directory if necessary.
    pub fn open(path: &Path) -> io::Result<JournalDirectory> {
        ef_store::create_directory(path)?;
        let lock = FileLock::take(&path.join("lock"))?
            .ok_or_else(|| io::Error::new(ErrorKind::WouldBlock, "another process or task holds the log's lock"))?;
        // A killed process may have renamed files without syncing.
        sync_directory(path)?;
        Ok(JournalDirectory { path: path.to_path_buf(), open: None, begun: None, _lock: lock })
    }
}

impl JournalStorage for JournalDirectory {
    fn list(&self) -> io::Result<Vec<String>> {
        list(&self.path)
    }

    fn length(&self, name: &str) -> io::Result<u64> {
        Ok(std::fs::metadata(self.path.join(name))?.len())
    }

    fn read(&self, name: &str, at: u64, bytes: usize) -> io::Result<Vec<u8>> {
        let file = File::open(self.path.join(name))?;
        // Without its extent, opening the log would take unreadable records for an unfinished write, and delete them.
        let knows_extent = name != extent::FILE && self.path.join(extent::FILE).exists();
        if knows_extent { bad_sectors::read(&file, at, bytes) } else { bad_sectors::read_strictly(&file, at, bytes) }
    }

    fn begin(&mut self, name: &str) -> io::Result<()> {
        (self.open, self.begun) = (None, None);
        let path = self.path.join(BEGUN);
        // Remove a temporary file left by an earlier attempt.
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        self.open = Some(ef_store::write_privately().create_new(true).open(path)?);
        self.begun = Some(name.to_owned());
        Ok(())
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.open.as_mut().ok_or(ErrorKind::NotConnected)?.write_all(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        // `sync_data` is enough: if the file has grown, it also syncs the new length.
        self.open.as_ref().ok_or(ErrorKind::NotConnected)?.sync_data()?;
        if let Some(name) = &self.begun {
            std::fs::rename(self.path.join(BEGUN), self.path.join(name))?;
            sync_directory(&self.path)?;
            self.begun = None;
        }
        Ok(())
    }

    fn cut(&mut self, name: &str, bytes: u64) -> io::Result<()> {
        (self.open, self.begun) = (None, None);
        // A file that has gone missing is created, empty.
        let file = ef_store::write_privately().create(true).truncate(false).open(self.path.join(name))?;
        file.set_len(bytes)?;
        file.sync_all()
    }

    fn delete(&mut self, name: &str) -> io::Result<()> {
        if self.begun.as_deref() == Some(name) {
            (self.open, self.begun) = (None, None);
        }
        match std::fs::remove_file(self.path.join(name)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => sync_directory(&self.path),
        }
    }

    fn overwrite(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        overwrite(&self.path.join(name), bytes)
    }
}

/// One write of a fixed length replaces the content. Unlike a new file, that needs no free space.
pub fn overwrite(path: &Path, bytes: &[u8]) -> io::Result<()> {
    ef_store::write_privately().create(true).truncate(false).open(path)?.write_all(bytes)
}

pub fn list(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        names.extend(entry?.file_name().into_string().ok());
    }
    Ok(names)
}
