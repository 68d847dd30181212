//! The writing side of an ingest log. Each record is one chunk of the journal, with bytes that the connector defines.
//! Record 0 is empty; it makes the log and its id exist before the first input.

use super::status::IntakeStatus;
use crate::ProcessingClock;
use crate::disk_budget::{DiskBudget, DiskUse};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::journal::{self, DurableLog, JournalDirectory, JournalLimits, JournalReader, JournalWriteResult, LogDamage};
use crate::sync::lock;
use ef_proto::rpc::{InputWarning, SubtaskStallKind};
use serde::de::IgnoredAny;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::task::Waker;

/// The number of the connector's first record.
pub(super) const FIRST_RECORD: u64 = 1;

/// Why a record was not stored. A later attempt may succeed, unless the log is closed.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    #[error("the job is stopping")]
    Closed,
    #[error("the ingest log or its disk is full")]
    Full,
    /// All records that were not synced are discarded.
    #[error("the ingest log cannot be written: {0}")]
    Failed(std::io::Error),
}

impl AppendError {
    /// The stall to report. None: the job is stopping.
    pub fn stall_kind(&self) -> Option<SubtaskStallKind> {
        match self {
            AppendError::Closed => None,
            AppendError::Full => Some(SubtaskStallKind::Room),
            AppendError::Failed(_) => Some(SubtaskStallKind::Disk),
        }
    }
}

/// A record that waits for [`IntakeLog::sync`].
#[derive(Clone, Copy, Debug)]
pub struct WrittenRecord {
    number: u64,
    earlier_failures: u64,
}

struct LogWriter {
    journal: DurableLog<JournalDirectory>,
    /// The size of the log that the disk budget knows.
    counted: u64,
    /// The number of failed writes, each of which discards all records that were not synced.
    failures: u64,
}

/// The log, shared by the thread that receives input and the task that reads it.
pub struct IntakeLog {
    pub status: IntakeStatus,
    pub(super) id: u64,
    /// A record was refused for lack of space, which checkpoints may free.
    pub(super) is_short: AtomicBool,
    pub(super) task_waker: OnceLock<Waker>,
    directory: PathBuf,
    writer: Mutex<LogWriter>,
    durable: AtomicU64,
    missed_input: AtomicU64,
    /// Changes only while the writer is locked.
    is_closed: AtomicBool,
    budget: DiskBudget,
    clock: Mutex<ProcessingClock>,
}

impl IntakeLog {
    /// `restored_id`: the log that a checkpoint refers to.
    pub(super) fn open(
        directory: &Path,
        restored_id: Option<u64>,
        limit: u64,
        budget: DiskBudget,
        clock: ProcessingClock,
    ) -> Result<IntakeLog> {
        let failed = || format!("cannot open the ingest log `{}`", directory.display());
        let limits = JournalLimits { limit, file_bytes: budget.file_bytes(limit) };
        let disk = JournalDirectory::open(directory).unavailable(failed)?;
        let (mut journal, report) = DurableLog::open(disk, RandomState::new().hash_one(directory), limits)?;
        if let Some(id) = restored_id.filter(|_| report.has_lost_id) {
            journal.restore_id(id);
        }
        if report.cut > 0 {
            tracing::info!(
                "the ingest log `{}` ended in an unfinished write of {} bytes",
                directory.display(),
                report.cut
            );
        }
        if journal.next_record() == 0 && !matches!(journal.write(&journal::seal(0, 1, &[])), JournalWriteResult::Ok) {
            return Err(Error::new(ErrorCode::Unavailable, failed()));
        }

        Ok(IntakeLog {
            durable: journal.sync().unavailable(failed)?.into(),
            id: journal.id(),
            writer: Mutex::new(LogWriter { journal, counted: 0, failures: 0 }),
            missed_input: 0.into(),
            is_closed: false.into(),
            status: IntakeStatus::default(),
            is_short: false.into(),
            task_waker: OnceLock::new(),
            directory: directory.to_owned(),
            budget,
            clock: Mutex::new(clock),
        })
    }

    pub fn now_ms(&self) -> i64 {
        lock(&self.clock)()
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The number of the connector's oldest record.
    pub fn first(&self) -> u64 {
        lock(&self.writer).journal.first_record().max(FIRST_RECORD)
    }

    /// The number after the last durable record.
    pub fn durable(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    /// Appends a record, and returns when it is durable. Concurrent callers share one sync.
    pub fn append(&self, record: &[u8]) -> std::result::Result<(), AppendError> {
        self.sync(self.write(record)?)
    }

    /// Appends a record, which the task does not see before it is synced.
    pub fn write(&self, record: &[u8]) -> std::result::Result<WrittenRecord, AppendError> {
        let LogWriter { journal, counted, failures } = &mut *lock(&self.writer);
        if self.is_closed() {
            return Err(AppendError::Closed);
        }

        let number = journal.next_record();
        let fits = self.budget.available_bytes(DiskUse::Unread, journal.size_bytes()) >= record.len() as u64;
        let written = if fits { journal.write(&journal::seal(number, 1, record)) } else { JournalWriteResult::Full };
        self.budget.record_log_size(counted, journal.size_bytes());

        match written {
            JournalWriteResult::Ok => Ok(WrittenRecord { number, earlier_failures: *failures }),
            JournalWriteResult::Full => {
                self.is_short.store(true, Ordering::Relaxed);
                Err(AppendError::Full)
            }
            JournalWriteResult::Failed(error) => {
                *failures += 1;
                Err(AppendError::Failed(error))
            }
        }
    }

    /// Blocks until this record and all before it are durable.
    pub fn sync(&self, record: WrittenRecord) -> std::result::Result<(), AppendError> {
        let writer = &mut *lock(&self.writer);
        if writer.failures != record.earlier_failures {
            return Err(AppendError::Failed(std::io::Error::other("a concurrent write has failed")));
        }
        if writer.journal.durable() <= record.number {
            writer.journal.sync().inspect_err(|_| writer.failures += 1).map_err(AppendError::Failed)?;
        }

        self.durable.store(writer.journal.durable(), Ordering::Release);
        self.wake_task();
        Ok(())
    }

    /// Reports rows that the thread has missed. The decoder counts them, in step with its position.
    pub fn report_missed_input(&self, table: &str, rows: u64, cause: InputWarning) {
        self.status.report_gap(table, 0, cause, self.now_ms());
        self.missed_input.fetch_add(rows, Ordering::Relaxed);
        self.wake_task();
    }

    /// The rows that the thread has missed since the log was opened.
    pub fn sum_missed_input(&self) -> u64 {
        self.missed_input.load(Ordering::Relaxed)
    }

    fn wake_task(&self) {
        if let Some(waker) = self.task_waker.get() {
            waker.wake_by_ref();
        }
    }

    /// The intact durable records from number `first` on. Use it before the source is polled, as checkpoints delete
    /// records.
    pub fn read_records(&self, first: u64) -> impl Iterator<Item = Result<Vec<u8>>> {
        let mut reader = JournalReader::new(self.directory.clone());
        let mut next = first.max(self.first());
        let end = self.durable();

        // The cursor counts the damage when it gets there.
        std::iter::from_fn(move || {
            let record = read_intact_record(&mut reader, &mut next, end, &mut |_| {}).transpose();
            next += 1;
            record
        })
    }

    /// The newest intact record. The newest one is never deleted, so it can hold the state with which a connector resumes.
    pub fn read_last_record(&self) -> Result<Option<Vec<u8>>> {
        let newest = self.read_records(self.durable() - 1).next();
        newest.or_else(|| self.read_records(FIRST_RECORD).last()).transpose()
    }

    /// Atomically and durably replaces a JSON file that only this user can read. Checkpoints do not delete it, and it moves
    /// with the log to a job that starts from a savepoint. The name must not end in `.log`.
    pub fn store_file(&self, name: &str, content: &[u8]) -> Result<()> {
        let path = self.directory.join(name);
        let temporary = self.directory.join(format!("{name}.new"));

        let content = ef_store::append_checksum(content.to_vec());
        let created = File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary);
        created
            .and_then(|file| ef_store::write_and_rename(&file, &temporary, &path, &content))
            .and_then(|()| ef_store::sync_directory(&self.directory))
            .unavailable(|| format!("cannot write `{}`", path.display()))
    }

    /// Reads a file of [`IntakeLog::store_file`]. None: it does not exist, or it is damaged.
    pub fn load_file(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let path = self.directory.join(name);
        journal::read_or_keep_aside(&path, &|content| serde_json::from_slice::<IgnoredAny>(content).is_ok())
            .unavailable(|| format!("cannot read `{}`", path.display()))
    }

    /// Continues at record `next`, because the disk has lost the end of the log.
    pub(super) fn skip_to(&self, next: u64) {
        let journal = &mut lock(&self.writer).journal;
        journal.skip_to(next);
        self.durable.store(journal.durable(), Ordering::Release);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Refuses all further records. [`IntakeLog::durable`] is then final.
    pub(super) fn close(&self) {
        let mut writer = lock(&self.writer);
        self.is_closed.store(true, Ordering::Release);
        writer.failures += u64::from(writer.journal.sync().is_err());
        self.durable.store(writer.journal.durable(), Ordering::Release);
    }

    /// Allows the records before `floor` to be deleted. A failed deletion is repeated by the next call.
    pub(super) fn trim(&self, floor: u64) {
        let LogWriter { journal, counted, .. } = &mut *lock(&self.writer);
        let _ = journal.delete_before(floor);
        self.budget.record_log_size(counted, journal.size_bytes());
    }
}

/// Reads record `next`, which it first moves past any damaged records. None: there is no intact record before `end`.
pub(super) fn read_intact_record(
    reader: &mut JournalReader,
    next: &mut u64,
    end: u64,
    report_damage: &mut dyn FnMut(LogDamage),
) -> Result<Option<Vec<u8>>> {
    while *next < end {
        match reader.read_chunk(*next) {
            Ok(mut chunk) => {
                chunk.drain(..journal::CHUNK_HEAD);
                return Ok(Some(chunk));
            }
            Err(error) if error.code == ErrorCode::Corrupt => {
                let damage = reader.skip_damage(*next, end)?;
                *next = damage.to;
                report_damage(damage);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}
