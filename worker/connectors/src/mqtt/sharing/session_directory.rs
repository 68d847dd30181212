//! The directory of a shared session, `mqtt.<id>` beside those of the jobs. Ids are 16 hexadecimal digits.
//!
//! It holds an ordinary ingest log, and a file `pin-<id>` for each member, with the relative path that the member's directory had
//! when it last started. A pin is written before its membership begins, and removed after that has ended.

use super::member_directory::{Membership, describe_log, list_names, read_json, write_json};
use crate::error::{ErrorContext, Result};
use crate::journal::generations::{self, LogGenerations};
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

    pub fn read_generations(&self) -> Result<LogGenerations> {
        Ok(read_json(&self.path, generations::FILE)?.unwrap_or_default())
    }

    pub fn write_generations(&self, generations: &LogGenerations) -> Result<()> {
        write_json(&self.path, generations::FILE, generations)
    }

    pub fn list_pins(&self) -> Result<Vec<u64>> {
        list_ids(&self.path, PIN_PREFIX)
    }

    pub fn write_pin(&self, member: u64, member_directory: &Path) -> Result<()> {
        let relative = member_directory.strip_prefix(&self.root).unwrap_or(member_directory);
        let path = self.pin_path(member);
        if std::fs::read(&path).is_ok_and(|stored| stored == relative.as_os_str().as_bytes()) {
            return Ok(());
        }

        ef_store::replace_file(&path, &path.with_extension("new"), relative.as_os_str().as_bytes())
            .unavailable(|| describe_log(&self.path))
    }

    /// A pin that remains by an error is removed later, because it has no member.
    pub fn remove_pin(&self, member: u64) {
        let _ = std::fs::remove_file(self.pin_path(member));
    }

    /// None: the job's data was deleted, or the job has not finished joining.
    pub fn read_membership(&self, member: u64) -> Result<Option<Membership>> {
        let relative = match std::fs::read_to_string(self.pin_path(member)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            relative => relative.unavailable(|| describe_log(&self.path))?,
        };

        while let Some(directory) = log_takeover::locate(&self.root.join(&relative), member)? {
            let membership = Membership::read(&directory)?;
            // A directory that is gone may just have been taken over by another job.
            if directory.exists() {
                return Ok(membership);
            }
        }
        Ok(None)
    }

    /// A member whose files cannot be read still counts.
    pub fn has_member(&self, member: u64) -> bool {
        !matches!(self.read_membership(member), Ok(None))
    }

    pub fn has_members(&self) -> Result<bool> {
        Ok(self.list_pins()?.into_iter().any(|member| self.has_member(member)))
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
