//! Syncs files and directories, so that they survive a power loss.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

/// The errors of a file system that cannot sync directories, such as a virtual machine's shared folder: EBADF and
/// EINVAL, which have these numbers on every Unix.
const CANNOT: [i32; 2] = [9, 22];

/// Syncs a file or a directory. Succeeds if the file system does not support syncing directories; any other failure is an error.
pub fn sync(file: &File) -> io::Result<()> {
    file.sync_all().or_else(|error| {
        let cannot = error.raw_os_error().is_some_and(|number| CANNOT.contains(&number));
        if cannot && file.metadata()?.is_dir() { Ok(()) } else { Err(error) }
    })
}

/// Syncs a directory, so that files created, renamed or deleted in it stay so after a power loss.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    // `Path::parent` returns an empty path for a bare file name.
    let directory = if directory.as_os_str().is_empty() { Path::new(".") } else { directory };
    sync(&File::open(directory)?)
}

/// Replaces the file at `path`, so that after a crash it has the old or the new content. `temporary` is in the same directory.
pub fn replace_file(path: &Path, temporary: &Path, content: &[u8]) -> io::Result<()> {
    write_and_rename(&File::create(temporary)?, temporary, path, content)?;
    sync_directory(path.parent().unwrap_or(Path::new("")))
}

/// [`replace_file`] for a caller that has opened `temporary` as `file`, and that syncs the directory afterwards.
pub fn write_and_rename(mut file: &File, temporary: &Path, path: &Path, content: &[u8]) -> io::Result<()> {
    file.write_all(content)?;
    file.sync_all()?;
    std::fs::rename(temporary, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `/proc` is a file system whose directories cannot be synced, and neither can its files.
    #[test]
    #[cfg(target_os = "linux")]
    fn a_directory_that_cannot_be_synced_counts_as_synced_and_a_file_does_not() {
        let refused = File::open("/proc").and_then(|opened| opened.sync_all()).expect_err("EINVAL");
        assert!(refused.raw_os_error().is_some_and(|number| CANNOT.contains(&number)), "{refused}");
        sync_directory(Path::new("/proc")).expect("it has no more to offer");
        let file = File::open("/proc/self/stat").expect("it can be read");
        sync(&file).expect_err("what was written there may be lost");
        sync_directory(Path::new("/proc/none")).expect_err("it is not there");
    }

    #[test]
    fn directories_are_synced_by_any_of_their_names() {
        let directory = tempfile::tempdir().expect("a directory");
        sync_directory(directory.path()).expect("synced");
        sync_directory(Path::new("")).expect("the one that the process is in");
    }
}
