//! Disk capacity, free space, and the disk usage of a directory.

use super::walk;
use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt;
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
    let blocks = |count: u64| count.saturating_mul(block_bytes(&disk));
    Some(DiskSpace { total: blocks(disk.f_blocks), free: blocks(disk.f_bavail) })
}

/// Bytes that this process can write. For root, that includes the file system's reserved blocks.
pub fn writable(directory: &Path) -> Option<u64> {
    let disk = status(directory)?;
    // SAFETY: `geteuid` has no preconditions.
    let is_root = unsafe { libc::geteuid() } == 0;
    Some(block_bytes(&disk).saturating_mul(if is_root { disk.f_bfree } else { disk.f_bavail }))
}

#[allow(clippy::unnecessary_cast, reason = "the size has 32 bits on some systems")]
fn block_bytes(disk: &libc::statvfs64) -> u64 {
    disk.f_frsize as u64
}

fn status(directory: &Path) -> Option<libc::statvfs64> {
    let path = CString::new(directory.as_os_str().as_bytes()).ok()?;
    // SAFETY: statvfs reads the string, which lives until it returns, and fills the struct it is given, for which all-zero is a
    // valid value.
    let (result, disk) = unsafe {
        let mut disk: libc::statvfs64 = std::mem::zeroed();
        (libc::statvfs64(path.as_ptr(), &mut disk), disk)
    };
    // Some file systems do not report their size.
    (result == 0 && disk.f_blocks > 0).then_some(disk)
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
