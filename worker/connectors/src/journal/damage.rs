//! Records that a log had made durable and cannot read any more: keeps their bytes aside, and describes the loss.

use super::bad_sectors::is_disk_error;
use super::disk;
use ef_proto::rpc::InputWarning;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

const SUFFIX: &str = ".damaged";
/// Once the copies of a log have this size, no further ones are made: a failing disk must not also fill up.
const KEPT_BYTES_MAX: u64 = 64 << 20;

/// The records `from..to` of a log are lost.
#[derive(Clone, Debug)]
pub struct LogDamage {
    pub from: u64,
    pub to: u64,
    /// The file with what is left of them. None: nothing is left, or there was no space for it.
    pub copy: Option<PathBuf>,
}

impl LogDamage {
    /// Fails if the disk cannot be written either: it may then be gone for a while, and the records intact.
    pub(super) fn keep_aside(directory: &Path, from: u64, to: u64, bytes: &[u8]) -> io::Result<LogDamage> {
        let path = directory.join(format!("{from:020}{SUFFIX}"));
        let copy = match (!bytes.is_empty()).then(|| write_copy(directory, &path, bytes)) {
            Some(Ok(())) => Some(path),
            Some(Err(error)) if is_disk_error(&error) => return Err(error),
            Some(Err(_)) | None => None,
        };
        Ok(LogDamage { from, to, copy })
    }

    pub fn count_records(&self) -> u64 {
        self.to - self.from
    }

    /// `log`: how users know the log, such as "the ingest log".
    pub fn to_warning(&self, log: &str) -> InputWarning {
        let copy = match &self.copy {
            Some(path) => format!("; their bytes are kept in `{}`", path.display()),
            None => String::new(),
        };

        InputWarning {
            subject: format!("{log} is damaged"),
            detail: format!("records {} to {} are lost, and the intact ones are read{copy}", self.from, self.to - 1),
            remedy: "Check the machine's disk".into(),
            is_urgent: true,
        }
    }
}

/// Reads a small text file that has a [checksum](ef_store::append_checksum). None: it does not exist, or
/// it is damaged or rejected by `is_valid`, and was renamed.
pub fn read_or_keep_aside(path: &Path, is_valid: &dyn Fn(&[u8]) -> bool) -> io::Result<Option<Vec<u8>>> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };
    if let Some(content) = ef_store::verify_checksum(&bytes).filter(|content| is_valid(content)) {
        return Ok(Some(content.to_vec()));
    }

    let copy = path.with_extension(&SUFFIX[1..]);
    // Another reader may have renamed it, and a full disk must not keep the job from starting.
    let _ = std::fs::rename(path, &copy);
    tracing::warn!("`{}` is damaged and no longer used; it is kept as `{}`", path.display(), copy.display());
    Ok(None)
}

fn write_copy(directory: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut kept_bytes = 0;
    for name in disk::list(directory)? {
        if name.ends_with(SUFFIX) {
            kept_bytes += directory.join(name).metadata()?.len();
        }
    }
    if kept_bytes >= KEPT_BYTES_MAX {
        return Err(io::ErrorKind::StorageFull.into());
    }

    let mut file = ef_store::write_privately().create(true).truncate(true).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}
