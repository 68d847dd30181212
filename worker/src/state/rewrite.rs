//! Rewrites the entries of downloaded state, so that an operator can restore state written before the job's SQL was
//! changed.

use super::snapshot::SnapshotFileWriter;
use super::{CONTINUE_SCAN, DownloadedState, restore, tempdir};
use crate::error::{ErrorContext, Result};
use ef_proto::checkpoint::{KeyedStateLayout, StateFile, SubtaskState};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The bytes of compressed entries to buffer before writing them to a file.
const BUFFERED_BYTES: usize = 16 << 20;

/// A callback that migrates one state entry: it gets the old key and value, and two empty buffers for the new ones.
type EntryRewriter<'a> = &'a mut dyn FnMut(&[u8], &[u8], &mut Vec<u8>, &mut Vec<u8>) -> Result<()>;

/// A callback that gets the key and value of an entry.
pub type EntryConsumer<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<()>;

/// Turns an entry that may hold several keys into one entry for each.
pub type EntrySplitter = fn(&[u8], &[u8], EntryConsumer<'_>) -> Result<()>;

/// Rewrites the entries of `old`, and writes those that then belong to `key_groups` into files in `directory`.
pub fn rewrite_entries(
    old: DownloadedState,
    key_groups: &Range<u16>,
    directory: PathBuf,
    split_entry: EntrySplitter,
    rewrite_entry: EntryRewriter<'_>,
) -> Result<DownloadedState> {
    if old.state.keyed.is_empty() {
        return Ok(old);
    }

    std::fs::create_dir_all(&directory).unavailable(|| describe_write_failure(&directory))?;
    let directory = tempdir::OwnedTempDir::new(directory);

    let mut files = Vec::new();
    let mut writer = SnapshotFileWriter::new()?;
    let mut new_key = Vec::new();
    let mut new_value = Vec::new();
    restore::visit_entries(&old, &old.state.key_groups, &mut |key, value| {
        split_entry(key, value, &mut |key, value| {
            new_key.clear();
            new_value.clear();
            rewrite_entry(key, value, &mut new_key, &mut new_value)?;
            if restore::is_in_key_groups(key_groups, &new_key) {
                writer.put(&new_key, &new_value)?;
            }
            Ok(())
        })?;

        if writer.memory_bytes() >= BUFFERED_BYTES {
            let full_writer = std::mem::replace(&mut writer, SnapshotFileWriter::new()?);
            write_entry_files(full_writer, directory.path(), &mut files)?;
        }
        Ok(CONTINUE_SCAN)
    })?;
    write_entry_files(writer, directory.path(), &mut files)?;

    let state = SubtaskState { layout: KeyedStateLayout::Entries, keyed: files, ..old.state.clone() };
    Ok(DownloadedState { state, directory })
}

/// Writes the buffered entries into `directory`, and appends the new files to `files`.
fn write_entry_files(writer: SnapshotFileWriter, directory: &Path, files: &mut Vec<StateFile>) -> Result<()> {
    for bytes in writer.finish()? {
        let name = format!("{:06}.entries", files.len());
        std::fs::write(directory.join(&name), &bytes).unavailable(|| describe_write_failure(directory))?;
        // No checksum or object path is needed: the file is only read locally by name.
        files.push(StateFile { path: name.clone(), name, bytes: bytes.len() as u64, crc32: 0 });
    }
    Ok(())
}

fn describe_write_failure(directory: &Path) -> String {
    format!("cannot write restored state to `{}`", directory.display())
}
