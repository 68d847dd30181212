//! Reads downloaded state in either layout (RocksDB files or entry files), limited to the key groups of the subtask
//! that restores it.

use super::{DownloadedState, StoreVisitor, snapshot};
use crate::error::{ErrorContext, Result};
use ef_proto::checkpoint::KeyedStateLayout;
use std::fs::File;
use std::io::BufReader;
use std::ops::Range;

/// Visits the entries of a checkpointed subtask's state whose key group is in `key_groups`: in key order for RocksDB
/// files, otherwise in the order written.
pub fn visit_entries(downloaded: &DownloadedState, key_groups: &Range<u16>, visit: StoreVisitor<'_>) -> Result<()> {
    if downloaded.state.keyed.is_empty() {
        return Ok(());
    }

    match downloaded.state.layout {
        KeyedStateLayout::Entries => {
            for file in &downloaded.state.keyed {
                let path = downloaded.directory.path().join(&file.name);
                let opened = File::open(&path).unavailable(|| format!("cannot open `{}`", path.display()))?;
                let keep_reading = snapshot::read_entries(BufReader::new(opened), &file.path, &mut |key, value| {
                    if is_in_key_groups(key_groups, key) { visit(key, value) } else { Ok(true) }
                })?;
                if !keep_reading {
                    break;
                }
            }
            Ok(())
        }
        #[cfg(feature = "rocksdb")]
        KeyedStateLayout::RocksDb => super::rocks::scan_downloaded_database(downloaded, key_groups, visit),
        #[cfg(not(feature = "rocksdb"))]
        KeyedStateLayout::RocksDb => {
            Err(crate::error::Error::not_built("the checkpoint holds state of RocksDB, which"))
        }
    }
}

/// Whether a key starts with one of these key groups.
pub(super) fn is_in_key_groups(key_groups: &Range<u16>, key: &[u8]) -> bool {
    key.first_chunk().is_some_and(|group| key_groups.contains(&u16::from_be_bytes(*group)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_belongs_to_its_first_two_bytes() {
        assert!(is_in_key_groups(&(1..2), &[0, 1]) && is_in_key_groups(&(1..2), &[0, 1, 255]));
        assert!(
            !is_in_key_groups(&(1..2), &[0, 2]) && !is_in_key_groups(&(1..2), &[1]) && !is_in_key_groups(&(0..9), &[])
        );
    }
}
