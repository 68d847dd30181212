//! Marker files `.published-<lineage>-<subtask>`, which hold the newest epoch whose files a subtask has published.
//!
//! Consumers may remove published files from a sink's directory. So at a restore, a checkpointed file that exists under
//! neither its hidden nor its final name was either consumed or lost; the marker distinguishes the two. It is written
//! after the renames are durable, so it never claims too much. It holds only the newest epoch, and is rolled back when
//! a job starts from scratch, or is allowed to start from an older checkpoint (see `rewind`).

use super::file::cannot;
use crate::error::Result;
use crate::journal::read_or_keep_aside;
use std::fs::{self};
use std::path::{Path, PathBuf};

/// The marker files in which each subtask of a file sink records the newest checkpoint epoch whose output it has
/// published.
pub(super) struct PublishMarkers<'a> {
    pub directory: &'a Path,
    pub lineage: &'a str,
}

impl PublishMarkers<'_> {
    fn path(&self, subtask: u32) -> PathBuf {
        self.directory.join(format!(".published-{}-{subtask}", self.lineage))
    }

    /// The newest epoch of which all files of `subtask` were published. A damaged marker counts as missing.
    pub fn read(&self, subtask: u32) -> Result<Option<u64>> {
        let path = self.path(subtask);
        let parse = |content: &[u8]| str::from_utf8(content).ok()?.trim().parse().ok();
        let content = read_or_keep_aside(&path, &|content| parse(content).is_some());
        Ok(content.map_err(|e| cannot("read", &path, &e))?.and_then(|content| parse(&content)))
    }

    pub fn write(&self, subtask: u32, epoch: u64) -> Result<()> {
        let path = self.path(subtask);
        let temporary = self.directory.join(format!(".published-{}-{subtask}.tmp", self.lineage));
        ef_store::replace_file(&path, &temporary, &ef_store::append_checksum(format!("{epoch}\n").into_bytes()))
            .map_err(|e| cannot("write", &temporary, &e))
    }

    fn list_subtasks(&self) -> Result<Vec<u32>> {
        let prefix = format!(".published-{}-", self.lineage);
        let mut subtasks = Vec::new();
        for entry in fs::read_dir(self.directory).map_err(|e| cannot("list", self.directory, &e))? {
            let name = entry.map_err(|e| cannot("list", self.directory, &e))?.file_name();
            subtasks.extend(name.to_str().and_then(|name| name.strip_prefix(&prefix)?.parse::<u32>().ok()));
        }
        Ok(subtasks)
    }

    /// The newest epoch of which any subtask has published files.
    pub fn read_newest(&self) -> Result<Option<u64>> {
        self.list_subtasks()?.into_iter().try_fold(None, |newest, subtask| Ok(self.read(subtask)?.max(newest)))
    }

    /// Removes the sink's marker files that record a published epoch after `to`, the checkpoint that the job starts
    /// from (None: removes all).
    pub fn rewind(&self, to: Option<u64>, mine: impl Fn(u32) -> bool) -> Result<()> {
        for subtask in self.list_subtasks()?.into_iter().filter(|subtask| mine(*subtask)) {
            let path = self.path(subtask);
            match to {
                Some(to) if self.read(subtask)? <= Some(to) => {}
                Some(to) => self.write(subtask, to)?,
                None => fs::remove_file(&path).map_err(|e| cannot("delete", &path, &e))?,
            }
        }
        Ok(())
    }
}
