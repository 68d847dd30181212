//! Creates directories durably, and keeps EdgeFlow's own data private to its account.
//!
//! Data directories, checkpoints, savepoints and logs hold rows and credentials, so their directories have the mode 0700.
//! That hides every file below them, whatever its own mode. The output of sinks is the user's, and follows the umask.

use crate::sync_directory;
use std::fs::{DirBuilder, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// The mode of a private directory.
pub const PRIVATE_MODE: u32 = 0o700;
/// The permissions of the group and of all others.
const SHARED_BITS: u32 = 0o077;
/// Marks a directory that all accounts share, such as `/tmp`.
const STICKY_BIT: u32 = 0o1000;

/// The names that EdgeFlow creates in data directories, separated by spaces. Each is private from its creation, unless an
/// earlier release has created it.
const DATA_NAMES: &str = "admin.sock audit.jsonl authority.json charts.tsv cluster.key coordinator.json coordinators.json \
    decisions durable id identity.json last-time lock log origin parent rate.json releases reserve restored roots.pem \
    site-logs.jsonl state state-copies term tls upgrades work worker";
/// The same for state directories.
const STATE_NAMES: &str = ".edgeflow-durable .edgeflow-lock blobs cluster jobs models releases savepoints versions";

/// Creates a private directory and its missing parents, and syncs them so that they survive a power loss.
pub fn create_directory(directory: &Path) -> io::Result<()> {
    create_with_mode(directory, PRIVATE_MODE)
}

/// Like [`create_directory`], for the output of a sink: the umask decides who may read it.
pub fn create_output_directory(directory: &Path) -> io::Result<()> {
    create_with_mode(directory, 0o777)
}

/// Creates a private directory at a path that the user has chosen. Its parents may hold other things, and follow the umask.
pub(crate) fn create_root_directory(directory: &Path) -> io::Result<()> {
    directory.parent().map_or(Ok(()), create_output_directory)?;
    create_directory(directory)
}

fn create_with_mode(directory: &Path, mode: u32) -> io::Result<()> {
    let missing: Vec<&Path> =
        directory.ancestors().take_while(|path| !path.as_os_str().is_empty() && !path.exists()).collect();
    DirBuilder::new().recursive(true).mode(mode).create(directory)?;
    for created in missing {
        sync_directory(created.parent().unwrap_or(Path::new(".")))?;
    }
    Ok(())
}

/// Options for writing a file that, if it is created, only this account may read.
pub fn write_privately() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).mode(0o600);
    options
}

/// Creates a process's data directory, or makes an existing one private.
pub fn claim_data_directory(directory: &Path) -> io::Result<()> {
    claim_directory(directory, DATA_NAMES)
}

/// Creates a state directory, or makes an existing one private.
pub fn claim_state_directory(directory: &Path) -> io::Result<()> {
    claim_directory(directory, STATE_NAMES)
}

/// A directory that also holds other things, such as a home directory or a job's output, keeps its mode. Only EdgeFlow's
/// own entries in it become private.
fn claim_directory(directory: &Path, own_names: &str) -> io::Result<()> {
    create_root_directory(directory)?;

    let mut is_shared = std::fs::metadata(directory)?.mode() & STICKY_BIT != 0;
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if own_names.split(' ').any(|own| name == own) {
            if !entry.file_type()?.is_symlink() {
                restrict_to_owner(&entry.path());
            }
        } else if name != "lost+found" {
            is_shared = true;
        }
    }

    if !is_shared {
        restrict_to_owner(directory);
    }
    Ok(())
}

/// Removes all other accounts' permissions, if the path belongs to this account. File systems without modes, such as a
/// Windows share, refuse that; their mount options decide.
pub fn restrict_to_owner(path: &Path) {
    let Ok(found) = std::fs::metadata(path) else { return };
    if found.mode() & SHARED_BITS != 0 && found.uid() == rustix::process::geteuid().as_raw() {
        let _ = std::fs::set_permissions(path, Permissions::from_mode(found.mode() & !SHARED_BITS));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_mode(path: &Path) -> u32 {
        std::fs::metadata(path).expect("it exists").mode() & 0o7777
    }

    fn create_as_before(path: &Path, mode: u32) {
        std::fs::create_dir(path).expect("writable");
        std::fs::set_permissions(path, Permissions::from_mode(mode)).expect("it is ours");
    }

    #[test]
    fn new_root_is_private_and_its_parents_follow_the_umask() {
        let scratch = tempfile::tempdir().expect("a directory");
        let path = |name: &str| scratch.path().join(name);
        std::fs::create_dir(path("usual")).expect("writable");

        claim_state_directory(&path("plant/state")).expect("writable");
        create_directory(&path("plant/state/jobs/a")).expect("writable");
        create_output_directory(&path("plant/out")).expect("writable");

        assert_eq!(
            ["plant/state", "plant/state/jobs", "plant/state/jobs/a"].map(|it| read_mode(&path(it))),
            [0o700; 3]
        );
        assert_eq!(["plant", "plant/out"].map(|it| read_mode(&path(it))), [read_mode(&path("usual")); 2]);
    }

    #[test]
    fn existing_directory_becomes_private_unless_it_holds_other_things() {
        for (mode, other, expected) in
            [(0o755, "lost+found", 0o700), (0o755, "output", 0o755), (0o1777, "lost+found", 0o1777)]
        {
            let scratch = tempfile::tempdir().expect("a directory");
            let root = scratch.path().join("data");
            create_as_before(&root, mode);
            create_as_before(&root.join("log"), 0o755);
            create_as_before(&root.join(other), 0o755);
            std::os::unix::fs::symlink(other, root.join("lock")).expect("writable");

            claim_data_directory(&root).expect("it is ours");
            let found = [read_mode(&root), read_mode(&root.join("log")), read_mode(&root.join(other))];
            assert_eq!(found, [expected, 0o700, 0o755], "{mode:o} with {other}");
        }
    }
}
