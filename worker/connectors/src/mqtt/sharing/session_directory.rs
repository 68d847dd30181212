//! The directory of a shared session, `mqtt.<id>` beside those of the jobs. Ids are 16 hexadecimal digits.
//!
//! It holds an ordinary ingest log, and a file `pin-<id>` for each member, with the relative path that the member's directory had
//! when it joined. A pin is written before its membership begins, and removed after that has ended.

use super::member_directory::{Membership, describe_log, list_names};
use crate::error::{ErrorContext, Result};
use crate::log_takeover;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The name of a job's directory has no dot.
const PREFIX: &str = "mqtt.";
const PIN_PREFIX: &str = "pin-";

/// The files of one shared session.
#[derive(Clone)]
pub struct SessionDirectory {
    pub id: u64,
    pub path: PathBuf,
    root: PathBuf,
}

impl SessionDirectory {
    pub fn new(root: &Path, id: u64) -> SessionDirectory {
        SessionDirectory { id, path: root.join(format!("{PREFIX}{id:016x}")), root: root.to_owned() }
    }

    pub fn list_sessions(root: &Path) -> Result<Vec<u64>> {
        list_ids(root, PREFIX)
    }

    pub fn client_id(&self) -> String {
        format!("edgeflow-shared-{:016x}", self.id)
    }

    pub fn list_pins(&self) -> Result<Vec<u64>> {
        list_ids(&self.path, PIN_PREFIX)
    }

    pub fn write_pin(&self, member: u64, member_directory: &Path) -> Result<()> {
        let relative = member_directory.strip_prefix(&self.root).unwrap_or(member_directory);
        let path = self.pin_path(member);
        ef_store::replace_file(&path, &path.with_extension("new"), relative.as_os_str().as_bytes())
            .unavailable(|| describe_log(&self.path))
    }

    /// A pin that remains by an error is removed later, because it has no member.
    pub fn remove_pin(&self, member: u64) {
        let _ = std::fs::remove_file(self.pin_path(member));
    }

    /// The directory of a member. None: its job's data was deleted.
    pub fn locate_member(&self, member: u64) -> Result<Option<PathBuf>> {
        let relative = std::fs::read_to_string(self.pin_path(member)).unavailable(|| describe_log(&self.path))?;
        log_takeover::locate(&self.root.join(relative), member)
    }

    /// Whether the session has any member apart from `except`.
    pub fn has_members(&self, except: Option<u64>) -> Result<bool> {
        for member in self.list_pins()?.into_iter().filter(|member| Some(*member) != except) {
            let Some(directory) = self.locate_member(member)? else { continue };
            // A directory that is gone may just have been taken over by another job.
            if Membership::read(&directory)?.map_or_else(|| !directory.exists(), |membership| !membership.has_left) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub fn delete(&self) {
        if let Err(error) = std::fs::remove_dir_all(&self.path) {
            tracing::warn!("{} is unused, but cannot be deleted: {error}", describe_log(&self.path));
        }
    }

    fn pin_path(&self, member: u64) -> PathBuf {
        self.path.join(format!("{PIN_PREFIX}{member:016x}"))
    }
}

fn list_ids(directory: &Path, prefix: &str) -> Result<Vec<u64>> {
    Ok(list_names(directory)?
        .iter()
        .filter_map(|name| u64::from_str_radix(name.strip_prefix(prefix)?, 16).ok())
        .collect())
}
