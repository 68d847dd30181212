//! Distinguishes a file from its copies, which have the same content and may have the same modification time.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;

/// What a file keeps through renames and reboots, but a copy does not get.
#[derive(Clone, Copy, Debug)]
pub struct FileIdentity {
    pub inode: u64,
    /// When the file was created. None if the file system does not record that.
    pub birth_ns: Option<i64>,
}

impl FileIdentity {
    pub fn read(file: &File) -> io::Result<FileIdentity> {
        Ok(FileIdentity { inode: file.metadata()?.ino(), birth_ns: read_birth_ns(file) })
    }

    /// Prefers the time, because inode numbers are reused, and some file systems change them at each mount.
    pub fn is_same_file(self, other: FileIdentity) -> bool {
        self.birth_ns.zip(other.birth_ns).map_or(self.inode == other.inode, |(own, other)| own == other)
    }
}

/// The standard library does not ask for this time in builds with musl.
#[cfg(target_os = "linux")]
fn read_birth_ns(file: &File) -> Option<i64> {
    use rustix::fs::{AtFlags, StatxFlags, statx};
    let found = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::BTIME).ok()?;
    let birth_ns = found.stx_btime.tv_sec.checked_mul(1_000_000_000)?.checked_add(found.stx_btime.tv_nsec.into())?;
    (found.stx_mask & StatxFlags::BTIME.bits() != 0 && birth_ns != 0).then_some(birth_ns)
}

#[cfg(not(target_os = "linux"))]
fn read_birth_ns(_: &File) -> Option<i64> {
    None
}
