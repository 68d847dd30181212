//! Creates files atomically: a file gets its name only once its content is on disk, so after a power loss an existing
//! name means a complete file.
//!
//! The steps: write to a temporary name (`name#1`), fsync, hard-link to the final name, which never overwrites, and
//! fsync the directories. A crash may leave a `name#1` behind; [`StoreRoot::half_written`](crate::StoreRoot::half_written) lists
//! those.

use crate::{CreateOutcome, PRIVATE_MODE, create_directory, write_privately};
use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

/// The file system operations whose order and success determine what survives a power loss.
pub trait DurabilityOps {
    /// Calls fsync on a file or a directory. A failed fsync cannot be retried, because the kernel marks the pages
    /// clean; the content must be written to a new file.
    fn sync(&self, file: &File, path: &Path) -> io::Result<()>;
    /// Creates a hard link. Fails if `to` exists.
    fn link(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Renames a file, replacing `to` if it exists.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Whether the names of this directory and its ancestors are known to be durable.
    fn is_durable(&self, _directory: &Path) -> bool {
        false
    }

    fn record_durable(&self, _directory: &Path) {}
}

/// The directories whose ancestors this process has synced. [`create_directory`] syncs again if one has been deleted since.
/// They are sorted by their bytes.
static DURABLE_DIRECTORIES: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());
/// A job needs two directories, and two more for each subtask with state files.
const DURABLE_DIRECTORIES_MAX: usize = if ef_proto::features::CLUSTER { 8192 } else { 256 };

/// The file system operations for real use, which fsync so that files survive a power loss.
pub struct SyncedDisk;

impl DurabilityOps for SyncedDisk {
    fn is_durable(&self, directory: &Path) -> bool {
        DURABLE_DIRECTORIES.lock().is_ok_and(|known| search_directory(&known, directory).is_ok())
    }

    fn record_durable(&self, directory: &Path) {
        let Ok(mut known) = DURABLE_DIRECTORIES.lock() else { return };
        if known.len() == DURABLE_DIRECTORIES_MAX {
            known.clear();
        }
        if let Err(index) = search_directory(&known, directory) {
            known.insert(index, directory.into());
        }
    }

    fn sync(&self, file: &File, _: &Path) -> io::Result<()> {
        crate::sync(file)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::hard_link(from, to)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }
}

fn search_directory(sorted: &[PathBuf], directory: &Path) -> Result<usize, usize> {
    sorted.binary_search_by(|other| other.as_os_str().cmp(directory.as_os_str()))
}

/// File system operations that skip fsync. They are for temporary directories, which are never read after a power loss.
pub struct UnsyncedDisk;

impl DurabilityOps for UnsyncedDisk {
    fn sync(&self, _: &File, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        SyncedDisk.link(from, to)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        SyncedDisk.rename(from, to)
    }
}

/// Atomically creates the file `target` with this content, unless it exists with different content. Its parent
/// directories are synced up to `top`.
pub fn create(disk: &impl DurabilityOps, target: &Path, top: &Path, content: &[u8]) -> io::Result<CreateOutcome> {
    let mut part = PartialFile::create(target)?;
    part.file.write_all(content)?;
    disk.sync(&part.file, &part.path)?;
    match disk.link(&part.path, target) {
        Ok(()) => {}
        Err(e) if e.kind() == ErrorKind::AlreadyExists => {
            if std::fs::read(target)? != content {
                return Ok(CreateOutcome::Theirs);
            }
            // Replace the existing file: its writer's fsync may have failed, and a second fsync of it would not report that.
            disk.rename(&part.path, target)?;
        }
        Err(e) => return Err(e),
    }

    drop(part);
    sync_directories(disk, target, top)?;
    Ok(CreateOutcome::Ours)
}

/// A file under a temporary name, which is removed unless it is published.
pub struct PartialFile {
    pub file: File,
    path: PathBuf,
}

impl PartialFile {
    pub fn create(target: &Path) -> io::Result<PartialFile> {
        // Publishing the file syncs the name of a directory that is not known to be durable.
        let directory = target.parent().unwrap_or(Path::new("."));
        let is_new_leaf =
            !SyncedDisk.is_durable(directory) && directory.parent().is_some_and(|it| SyncedDisk.is_durable(it));
        if !(is_new_leaf && DirBuilder::new().mode(PRIVATE_MODE).create(directory).is_ok()) {
            create_directory(directory)?;
        }

        for number in 1.. {
            let mut path = target.as_os_str().to_owned();
            path.push(format!("#{number}"));
            let path = PathBuf::from(path);
            match write_privately().create_new(true).open(&path) {
                Ok(file) => return Ok(PartialFile { file, path }),
                // Another writer, running or crashed, has this temporary name; try the next number.
                Err(e) if e.kind() == ErrorKind::AlreadyExists => {}
                Err(e) => return Err(e),
            }
        }
        unreachable!("an unbounded range of numbers cannot end")
    }

    /// Gives the file its final name. Fails with [`ErrorKind::AlreadyExists`] if `target` exists, leaving it unchanged.
    pub fn publish(self, disk: &impl DurabilityOps, target: &Path, top: &Path) -> io::Result<()> {
        disk.sync(&self.file, &self.path)?;
        disk.link(&self.path, target)?;
        drop(self);
        sync_directories(disk, target, top)
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // Ignore the error: a leftover temporary file only wastes space.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Syncs a file's ancestor directories up to `top`, deepest first. Existing ones are included once, because their creator
/// may have been killed before it synced their parents.
pub fn sync_directories(disk: &impl DurabilityOps, file: &Path, top: &Path) -> io::Result<()> {
    let mut synced = Vec::new();
    for directory in file.ancestors().skip(1).take_while(|directory| directory.starts_with(top)) {
        disk.sync(&File::open(directory)?, directory)?;
        if disk.is_durable(directory) {
            break;
        }
        synced.push(directory);
    }

    // Each manifest has a directory of its own. Recording those would displace the directories that are used again.
    let single_use_count = usize::from(file.ends_with("manifest"));
    synced
        .into_iter()
        .skip(single_use_count)
        .filter(|directory| *directory != top)
        .for_each(|directory| disk.record_durable(directory));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::{Cell, RefCell};
    use std::os::unix::fs::MetadataExt;

    /// A file system wrapper for tests, which performs and records each operation, and fails at step `fails_at`.
    struct RecordingDisk<'a> {
        top: &'a Path,
        steps: RefCell<Vec<String>>,
        fails_at: Cell<Option<usize>>,
    }

    impl RecordingDisk<'_> {
        fn new(top: &Path) -> RecordingDisk<'_> {
            RecordingDisk { top, steps: RefCell::default(), fails_at: Cell::new(None) }
        }

        fn note(&self, step: &str, path: &Path) -> io::Result<()> {
            let path = path.strip_prefix(self.top).expect("below the top").display();
            let mut steps = self.steps.borrow_mut();
            steps.push(format!("{step} {path}"));
            if self.fails_at.get() == Some(steps.len()) { Err(io::Error::other("the disk is broken")) } else { Ok(()) }
        }

        fn steps(&self) -> Vec<String> {
            self.steps.take()
        }
    }

    impl DurabilityOps for RecordingDisk<'_> {
        fn sync(&self, file: &File, path: &Path) -> io::Result<()> {
            self.note("sync", path)?;
            SyncedDisk.sync(file, path)
        }

        fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
            self.note("link", to)?;
            SyncedDisk.link(from, to)
        }

        fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
            self.note("rename", to)?;
            SyncedDisk.rename(from, to)
        }
    }

    #[test]
    fn content_is_on_the_disk_before_its_name_is_and_the_directories_are_last() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let disk = RecordingDisk::new(scratch.path());
        let target = scratch.path().join("chk/7/manifest");
        assert_eq!(create(&disk, &target, scratch.path(), b"whole").expect("creates"), CreateOutcome::Ours);
        let expected = ["sync chk/7/manifest#1", "link chk/7/manifest", "sync chk/7", "sync chk", "sync "];
        assert_eq!(disk.steps(), expected);
        assert_eq!(std::fs::read(&target).expect("readable"), b"whole");
        assert_eq!(std::fs::read_dir(scratch.path().join("chk/7")).expect("readable").count(), 1, "one name is left");

        assert_eq!(create(&disk, &target, scratch.path(), b"other").expect("tries"), CreateOutcome::Theirs);
        assert_eq!(disk.steps(), expected[..2], "what is there stays");
        assert_eq!(std::fs::read(&target).expect("readable"), b"whole");
        assert_eq!(std::fs::read_dir(scratch.path().join("chk/7")).expect("readable").count(), 1);
    }

    #[test]
    fn content_that_was_not_synced_gets_no_name() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let disk = RecordingDisk::new(scratch.path());
        let target = scratch.path().join("manifest");
        disk.fails_at.set(Some(1));
        create(&disk, &target, scratch.path(), b"whole").expect_err("the first sync fails");
        assert_eq!(std::fs::read_dir(scratch.path()).expect("readable").count(), 0);
    }

    #[test]
    fn repetition_after_a_failed_sync_writes_another_file() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let disk = RecordingDisk::new(scratch.path());
        let target = scratch.path().join("manifest");
        disk.fails_at.set(Some(3));
        create(&disk, &target, scratch.path(), b"whole").expect_err("the directory's sync fails");
        let inode = || std::fs::metadata(&target).expect("it has its name").ino();
        let first = inode();
        // Keep the file open, so that its inode number cannot be reused.
        let _open = File::open(&target).expect("readable");
        disk.steps();
        disk.fails_at.set(None);
        assert_eq!(create(&disk, &target, scratch.path(), b"whole").expect("creates"), CreateOutcome::Ours);
        assert_eq!(disk.steps(), ["sync manifest#1", "link manifest", "rename manifest", "sync "]);
        assert_ne!(inode(), first);
        assert_eq!(std::fs::read(&target).expect("readable"), b"whole");
    }
}
