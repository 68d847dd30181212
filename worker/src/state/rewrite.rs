//! Rewrites the entries of downloaded state, so that an operator can restore state written before the job's SQL was changed.

use super::snapshot::SnapshotFileWriter;
use super::{DownloadedState, restore, tempdir};
use crate::error::{ErrorContext, Result};
use ef_proto::checkpoint::{KeyedStateLayout, StateFile, SubtaskState};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The bytes of compressed entries to buffer before writing them to a file.
const BUFFERED_BYTES: usize = 16 << 20;

/// A callback that migrates one state entry: it gets the old key and value, and two empty buffers for the new ones.
type EntryRewriter<'a> = &'a mut dyn FnMut(&[u8], &[u8], &mut Vec<u8>, &mut Vec<u8>) -> Result<()>;

/// Rewrites the entries of `old` with `change`, and writes those that then belong to `key_groups` into files in `directory`.
pub fn rewrite(
    old: DownloadedState,
    key_groups: &Range<u16>,
    directory: PathBuf,
    change: EntryRewriter<'_>,
) -> Result<DownloadedState> {
    if old.state.keyed.is_empty() {
        return Ok(old);
    }
    let failed = |directory: &Path| format!("cannot write restored state to `{}`", directory.display());
    std::fs::create_dir_all(&directory).unavailable(|| failed(&directory))?;
    let directory = tempdir::OwnedTempDir::new(directory);
    let mut files: Vec<StateFile> = Vec::new();
    let mut end = |writer: SnapshotFileWriter| -> Result<()> {
        for bytes in writer.finish()? {
            let name = format!("{:06}.entries", files.len());
            std::fs::write(directory.path().join(&name), &bytes).unavailable(|| failed(directory.path()))?;
            // No checksum or object path is needed: the file is only read locally by name.
            files.push(StateFile { path: name.clone(), name, bytes: bytes.len() as u64, crc32: 0 });
        }
        Ok(())
    };

    let mut writer = SnapshotFileWriter::new()?;
    let mut new_key = Vec::new();
    let mut new_value = Vec::new();
    restore::entries(&old, &old.state.key_groups, &mut |key, value| {
        new_key.clear();
        new_value.clear();
        change(key, value, &mut new_key, &mut new_value)?;
        if restore::contains(key_groups, &new_key) {
            writer.put(&new_key, &new_value)?;
        }
        if writer.bytes() >= BUFFERED_BYTES {
            end(std::mem::replace(&mut writer, SnapshotFileWriter::new()?))?;
        }
        Ok(true)
    })?;
    end(writer)?;
    let state = SubtaskState { layout: KeyedStateLayout::Entries, keyed: files, ..old.state.clone() };
    Ok(DownloadedState { state, directory })
}
