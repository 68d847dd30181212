//! Disk capacity, free space, and the disk usage of a directory.

use super::walk;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Total and free bytes of the disk that a directory is on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    pub total: u64,
    /// Bytes available to unprivileged users.
    pub free: u64,
}

/// Returns the size and free space of the directory's disk, or `None` if they cannot be read.
pub fn space(directory: &Path) -> Option<DiskSpace> {
    let disk = status(directory)?;
    let blocks = |count: u64| count.saturating_mul(disk.f_frsize);
    Some(DiskSpace { total: blocks(disk.f_blocks), free: blocks(disk.f_bavail) })
}

/// Bytes that this process can write. For root, that includes the file system's reserved blocks.
pub fn writable(directory: &Path) -> Option<u64> {
    let disk = status(directory)?;
    let is_root = rustix::process::geteuid().is_root();
    Some(disk.f_frsize.saturating_mul(if is_root { disk.f_bfree } else { disk.f_bavail }))
}

fn status(directory: &Path) -> Option<rustix::fs::StatVfs> {
    // Some file systems do not report their size.
    rustix::fs::statvfs(directory).ok().filter(|disk| disk.f_blocks > 0)
}

/// Disk usage of all files under `directory`; 0 if it does not exist. Files deleted meanwhile are skipped.
pub fn taken(directory: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    walk(directory, &mut |file| {
        // A file with several hard links counts once.
        let of = file.symlink_metadata().map(|file| file.blocks() * 512 / file.nlink().max(1));
        bytes += of.unwrap_or(0);
    })?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_take_their_blocks_once_whatever_their_names() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("a/b/file");
        std::fs::create_dir_all(file.parent().expect("below")).expect("writable");
        std::fs::write(&file, vec![1; 100_000]).expect("writable");
        let alone = taken(directory.path()).expect("readable");
        assert!(alone >= 100_000, "{alone}");
        std::fs::hard_link(&file, directory.path().join("again")).expect("the same disk");
        assert_eq!(taken(directory.path()).expect("readable"), alone);
        assert_eq!(taken(&directory.path().join("missing")).expect("nothing"), 0);
        let space = space(directory.path()).expect("a disk");
        assert!(space.total > 0 && space.free <= space.total, "{space:?}");
        assert!(writable(directory.path()).expect("a disk") > 0);
    }
}
