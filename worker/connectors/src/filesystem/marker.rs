//! Marker files `.published-<job>-<subtask>`, which hold the newest epoch whose files a subtask has published.
//!
//! Consumers may remove published files from a sink's directory. So at a restore, a checkpointed file that exists under
//! neither its hidden nor its final name was either consumed or lost; the marker distinguishes the two. It is written
//! after the renames are durable, so it never claims too much. It holds only the newest epoch, and is rolled back when
//! a job starts from an older checkpoint or from scratch.

use super::file::cannot;
use crate::error::{ErrorContext, Result};
use std::fs::{self};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The marker files in which each subtask of a file sink records the newest checkpoint epoch whose output it has
/// published. `job` is the hash of job and operator in the file names.
pub(super) struct PublishMarkers<'a> {
    pub directory: &'a Path,
    pub job: &'a str,
}

impl PublishMarkers<'_> {
    fn path(&self, subtask: u32) -> PathBuf {
        self.directory.join(format!(".published-{}-{subtask}", self.job))
    }

    /// The newest epoch of which all files of `subtask` were published.
    pub fn read(&self, subtask: u32) -> Result<Option<u64>> {
        let path = self.path(subtask);
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|e| cannot("read", &path, &e))?,
        };
        text.trim()
            .parse()
            .map(Some)
            .corrupt(|| format!("marker file `{}` does not contain an epoch number", path.display()))
    }

    pub fn write(&self, subtask: u32, epoch: u64) -> Result<()> {
        let path = self.path(subtask);
        let temporary = self.directory.join(format!(".published-{}-{subtask}.tmp", self.job));
        ef_store::replace_file(&path, &temporary, format!("{epoch}\n").as_bytes())
            .map_err(|e| cannot("write", &temporary, &e))
    }

    /// Removes the sink's marker files that record a published epoch after `to`, the checkpoint that the job starts
    /// from (None: removes all).
    pub fn rewind(&self, to: Option<u64>, mine: impl Fn(u32) -> bool) -> Result<()> {
        let prefix = format!(".published-{}-", self.job);
        for entry in fs::read_dir(self.directory).map_err(|e| cannot("list", self.directory, &e))? {
            let entry = entry.map_err(|e| cannot("list", self.directory, &e))?;
            let name = entry.file_name();
            let subtask = name.to_str().and_then(|name| name.strip_prefix(&prefix)).and_then(|rest| rest.parse().ok());
            let Some(subtask) = subtask.filter(|subtask| mine(*subtask)) else { continue };
            match to {
                Some(to) if self.read(subtask)? <= Some(to) => {}
                Some(to) => self.write(subtask, to)?,
                None => fs::remove_file(entry.path()).map_err(|e| cannot("delete", &entry.path(), &e))?,
            }
        }
        Ok(())
    }
}
