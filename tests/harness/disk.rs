//! A small tmpfs for one worker, so that a test can fill it. Needs root; [`TmpfsDisk::new`] returns an error if it cannot be
//! mounted. Mounts left by a killed run are removed by the next run, which finds them by the pid in the device name.

use crate::prerequisite::is_root;
use std::ffi::CString;
use std::fs::OpenOptions;
use std::io::{ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

const DEVICE: &str = "ef-test-disk-";
/// Name of the file that fills the disk.
pub(crate) const FILL: &str = "fill";

/// A small mounted tmpfs that a test can fill up to simulate a full disk.
pub struct TmpfsDisk {
    directory: PathBuf,
}

impl TmpfsDisk {
    /// Creates `directory` and mounts a tmpfs of `megabytes` there, or returns why that failed.
    pub fn new(directory: &Path, megabytes: u32) -> Result<TmpfsDisk, String> {
        if !is_root() {
            return Err("a disk of its own needs root: run the tests as root".into());
        }
        sweep();
        std::fs::create_dir_all(directory).map_err(|e| format!("{}: {e}", directory.display()))?;
        let device = format!("{DEVICE}{}", std::process::id());
        let (device, options) = (text(device.as_bytes()), text(format!("size={megabytes}m").as_bytes()));
        let (target, kind) = (text(directory.as_os_str().as_bytes()), text(b"tmpfs"));
        // SAFETY: all pointers are to strings that end with a zero byte and live until the call has returned.
        let mounted = unsafe {
            libc::mount(
                device.as_ptr(),
                target.as_ptr(),
                kind.as_ptr(),
                libc::MS_NOSUID | libc::MS_NODEV,
                options.as_ptr().cast(),
            )
        };
        match mounted {
            0 => Ok(TmpfsDisk { directory: directory.to_path_buf() }),
            _ => Err(format!("a tmpfs cannot be mounted here: {}", std::io::Error::last_os_error())),
        }
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Uses up all free space.
    pub fn fill(&self) {
        let file = OpenOptions::new().create(true).append(true).open(self.directory.join(FILL));
        // If the file cannot even be created, the disk is already full.
        let Ok(mut file) = file else { return };
        let mut piece = vec![0u8; 64 << 10];
        while !piece.is_empty() {
            match file.write(&piece) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // Retry with smaller writes until the last block is used.
                Err(_) => piece.truncate(piece.len() / 2),
            }
        }
    }

    /// Frees the space that `fill` used.
    pub fn free(&self) {
        // Ignore errors: the file that fills the disk exists only if the test has filled it.
        let _ = std::fs::remove_file(self.directory.join(FILL));
    }
}

impl Drop for TmpfsDisk {
    fn drop(&mut self) {
        unmount(&self.directory);
    }
}

/// Unmounts the disk, even while files on it are open.
fn unmount(directory: &Path) {
    let directory = text(directory.as_os_str().as_bytes());
    // SAFETY: the pointer is to a string that ends with a zero byte and lives until the call has returned.
    unsafe { libc::umount2(directory.as_ptr(), libc::MNT_DETACH) };
}

/// Unmounts the disks of test processes that no longer exist.
pub fn sweep() {
    for (pid, directory) in mounted() {
        if !Path::new(&format!("/proc/{pid}")).exists() {
            unmount(&directory);
        }
    }
}

/// The mounted test disks: the owner's pid and the mount point.
fn mounted() -> Vec<(u32, PathBuf)> {
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
    let of = |line: &str| {
        let mut words = line.split(' ');
        let pid = words.next()?.strip_prefix(DEVICE)?.parse().ok()?;
        Some((pid, PathBuf::from(words.next()?)))
    };
    mounts.lines().filter_map(of).collect()
}

fn text(bytes: &[u8]) -> CString {
    CString::new(bytes).expect("no zero byte in a path or a name of ours")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prerequisite::Prerequisite;

    #[test]
    fn full_disk_rejects_writes_until_freed_and_is_unmounted_on_drop() {
        let work = tempfile::tempdir().expect("a temporary directory");
        let disk = TmpfsDisk::new(&work.path().join("disk"), 2).required();
        let (file, big) = (disk.directory().join("file"), vec![1; 100 << 10]);
        std::fs::write(&file, &big).expect("there is room");
        disk.fill();
        let error = std::fs::write(&file, vec![1; 200 << 10]).expect_err("it is full");
        assert_eq!(error.kind(), ErrorKind::StorageFull);
        disk.free();
        std::fs::write(&file, &big).expect("there is room again");
        let directory = disk.directory().to_path_buf();
        assert!(mounted().contains(&(std::process::id(), directory.clone())));
        drop(disk);
        assert!(!mounted().iter().any(|(_, other)| *other == directory));
    }
}
