//! A worker's data directory, locked by one process. It stores the worker's id and the highest leader election term
//! that the worker has seen. Its work directory, for the state databases of running jobs, is wiped at every start.

use crate::disk_budget::DiskBudget;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::journal::read_or_keep_aside;
use ef_proto::ids::WorkerId;
use ef_store::{FileLock, claim_data_directory, create_directory};
use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// A worker's data directory, which holds its id, the highest leader election term it has seen, and its jobs' local
/// files.
#[derive(Debug)]
pub struct WorkerDataDir {
    /// The data directory's path. None if the worker's id and the leader election term are not persisted.
    directory: Option<PathBuf>,
    /// The directory that contains a work directory for each job that runs on this worker.
    pub work: PathBuf,
    /// Directory for connector data that must survive restarts of a job and of this process. Created on first use.
    pub durable: Option<PathBuf>,
    /// Directory for the local copies of checkpoint files. Created on first use. None: no copies are kept.
    pub state_copies: Option<PathBuf>,
    /// The free-space budget of the disk that holds this worker's work directories and durable connector data.
    pub disk_budget: DiskBudget,
    /// The directory lock, held for the lifetime of the process.
    _lock: Option<FileLock>,
}

impl WorkerDataDir {
    /// Opens the directory, creating it if needed, and empties `work/`.
    pub fn open(directory: &Path) -> Result<WorkerDataDir> {
        let display_path = directory.display();
        let error_context = || format!("cannot use the data directory `{display_path}`");
        claim_data_directory(directory).unavailable(error_context)?;
        let path = directory.join("lock");

        let lock = FileLock::take_at_start(&path).unavailable(error_context)?.ok_or_else(|| {
            let message = format!(
                "another worker uses the data directory `{display_path}`: `{}` is locked; give each worker its own \
                 --data-dir",
                path.display()
            );
            Error::new(ErrorCode::Conflict, message)
        })?;

        let work = directory.join("work");
        match std::fs::remove_dir_all(&work) {
            Err(e) if e.kind() != ErrorKind::NotFound => return Err(e).unavailable(error_context),
            _ => {}
        }

        create_directory(&work).unavailable(error_context)?;
        let durable = Some(directory.join("durable"));
        let disk_budget = DiskBudget::on(directory, None);
        let state_copies = Some(directory.join("state-copies"));

        Ok(WorkerDataDir {
            directory: Some(directory.to_path_buf()),
            work,
            durable,
            state_copies,
            disk_budget,
            _lock: Some(lock),
        })
    }

    /// Creates a data directory without a lock or a stored id, for an embedded worker that lives only as long as its
    /// coordinator. No other process may use the directories.
    pub fn without_persistence(work: PathBuf, durable: Option<PathBuf>) -> WorkerDataDir {
        let disk_budget = DiskBudget::on(&work, None);
        WorkerDataDir { directory: None, work, durable, state_copies: None, disk_budget, _lock: None }
    }

    /// Returns the worker's id, which is generated at its first start.
    pub fn load_or_generate_id(&self) -> Result<WorkerId> {
        self.load_or_store_id(None)
    }

    /// Returns the worker's stored id. If there is none yet, stores and returns `proposed`, or else a generated id.
    pub fn load_or_store_id(&self, proposed: Option<String>) -> Result<WorkerId> {
        if let Some(id) = self.read_file("id", &|id| validate_worker_id(id).is_ok())? {
            return Ok(WorkerId(id));
        }
        // The generated id differs between processes, because `random_nonce` uses the standard library's randomly keyed
        // hasher.
        let id = proposed.unwrap_or_else(|| format!("worker-{:012x}", random_nonce() >> 16));
        self.write_file_atomically("id", &id)?;
        Ok(WorkerId(id))
    }

    /// The highest leader election term that this worker has stored, or 0 if none is stored.
    pub fn load_term(&self) -> Result<u64> {
        let text = self.read_file("term", &|text| text.parse::<u64>().is_ok())?;
        Ok(text.and_then(|text| text.parse().ok()).unwrap_or(0))
    }

    /// Stores the coordinator's election term durably: on return it survives a crash and a power loss.
    pub fn persist_term(&self, term: u64) -> Result<()> {
        self.write_file_atomically("term", &term.to_string())
    }

    /// Returns the file's trimmed contents, or None if it does not exist or is damaged. The worker then starts as it
    /// would on a new disk, but keeps its logs.
    fn read_file(&self, name: &str, is_valid: &dyn Fn(&str) -> bool) -> Result<Option<String>> {
        let Some(directory) = &self.directory else { return Ok(None) };
        let path = directory.join(name);
        let to_text = |content: &[u8]| String::from_utf8_lossy(content).trim().to_string();

        let content = read_or_keep_aside(&path, &|content| is_valid(&to_text(content)));
        Ok(content.unavailable(|| format!("cannot read `{}`", path.display()))?.map(|content| to_text(&content)))
    }

    /// Replaces the file's contents atomically and durably.
    fn write_file_atomically(&self, name: &str, text: &str) -> Result<()> {
        let Some(directory) = &self.directory else { return Ok(()) };
        let path = directory.join(name);
        let temporary = directory.join(format!("{name}.new"));

        ef_store::replace_file(&path, &temporary, &ef_store::append_checksum(format!("{text}\n").into_bytes()))
            .unavailable(|| format!("cannot write `{}`", path.display()))
    }
}

/// Returns a random number that differs for each process.
pub fn random_nonce() -> u64 {
    RandomState::new().hash_one(std::process::id())
}

/// Checks that a worker id is safe to use in messages, paths and tables.
pub fn validate_worker_id(id: &str) -> std::result::Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if id.is_empty() || id.len() > 128 || !id.chars().all(is_allowed) {
        return Err(format!("`{id}` is not a worker id: up to 128 letters, digits, `-`, `_` and `.` are accepted"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_and_term_survive_restart_and_work_directory_is_wiped() {
        let scratch = tempfile::tempdir().expect("a directory");
        let directory = scratch.path().join("not/there/yet");
        let home = WorkerDataDir::open(&directory).expect("opens");
        let id = home.load_or_generate_id().expect("made");
        assert_eq!(home.load_term(), Ok(0));
        home.persist_term(41).expect("kept");
        home.persist_term(42).expect("kept");
        std::fs::write(home.work.join("left over"), "x").expect("writable");
        drop(home);
        let home = WorkerDataDir::open(&directory).expect("opens again");
        assert_eq!((home.load_or_generate_id(), home.load_term()), (Ok(id), Ok(42)));
        assert_eq!(std::fs::read_dir(&home.work).expect("there").count(), 0);
    }

    #[test]
    fn second_worker_in_one_directory_is_refused() {
        let scratch = tempfile::tempdir().expect("a directory");
        let home = WorkerDataDir::open(scratch.path()).expect("opens");
        std::fs::write(home.work.join("live"), "x").expect("writable");
        let error = WorkerDataDir::open(scratch.path()).expect_err("locked");
        assert_eq!(error.code, ErrorCode::Conflict);
        assert!(error.message.contains("--data-dir"), "{error}");
        assert!(home.work.join("live").exists(), "nothing of the first one is touched");
    }

    #[test]
    fn damaged_term_is_kept_aside_instead_of_fencing_all_leaders() {
        let scratch = tempfile::tempdir().expect("a directory");
        let home = WorkerDataDir::open(scratch.path()).expect("opens");
        home.persist_term(12).expect("kept");
        let mut flipped = std::fs::read(scratch.path().join("term")).expect("there");
        flipped[0] = b'9';

        for damaged in [&flipped[..], b"4x"] {
            std::fs::write(scratch.path().join("term"), damaged).expect("writable");
            assert_eq!(home.load_term(), Ok(0));
            assert_eq!(std::fs::read(scratch.path().join("term.damaged")).expect("kept aside"), damaged);
        }
    }

    #[test]
    fn ids_that_would_harm_a_path_or_a_table_are_refused() {
        for id in ["", "a b", "../x", "a/b", "é"] {
            assert!(validate_worker_id(id).is_err(), "{id}");
        }
        assert_eq!(validate_worker_id("plant-a_line.3"), Ok(()));
    }
}
