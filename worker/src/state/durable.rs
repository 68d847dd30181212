//! Makes files that were linked into a local state directory survive a power loss.
//!
//! A new file name is durable once the file and every directory on its path are synced.

use crate::error::{ErrorContext, Result};
use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};

/// Syncs the files and all their ancestor directories up to `root`, each once.
pub fn sync_files_and_directories(root: &Path, files: &[PathBuf]) -> Result<()> {
    let mut directories = BTreeSet::from([root]);
    for file in files {
        sync_path(file)?;
        directories.extend(file.ancestors().skip(1).take_while(|directory| directory.starts_with(root)));
    }
    // Sync the deepest directories first, so that a directory is durable before its parent makes it reachable.
    directories.into_iter().rev().try_for_each(sync_path)
}

fn sync_path(path: &Path) -> Result<()> {
    File::open(path)
        .and_then(|file| ef_store::sync(&file))
        .unavailable(|| format!("cannot sync `{}` to disk", path.display()))
}
