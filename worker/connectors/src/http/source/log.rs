//! The ingest log of an HTTP source. Each record is one chunk: the arrival time, the length of the path, the path and the body.
//! A `?` in the path precedes the precision of a request, or the description of a polled page.
//! Record 0 is empty; it makes the log and its id exist before the first message.

use crate::ProcessingClock;
use crate::disk_budget::{DiskBudget, DiskUse};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::journal::{self, DurableLog, JournalDirectory, JournalLimits, JournalWriteResult};
use crate::sync::lock;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

/// The number of the first record that is a message.
pub const FIRST_MESSAGE: u64 = 1;

/// A request or a response in the log.
pub struct LoggedMessage<'a> {
    pub received_ms: i64,
    pub path: &'a [u8],
    pub body: &'a [u8],
}

impl LoggedMessage<'_> {
    pub fn read(chunk: &[u8]) -> Option<LoggedMessage<'_>> {
        let (time, rest) = chunk.get(journal::CHUNK_HEAD..)?.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (path, body) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        Some(LoggedMessage { received_ms: i64::from_le_bytes(*time), path, body })
    }

    /// The path itself, and what follows its `?`.
    pub fn split_path(&self) -> (&[u8], &[u8]) {
        memchr::memchr(b'?', self.path).map_or((self.path, &[]), |at| (&self.path[..at], &self.path[at + 1..]))
    }
}

/// Why a message was not stored. Its sender may try again later.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    #[error("the job is stopping")]
    Closed,
    #[error("the ingest log or its disk is full")]
    Full,
    #[error("the ingest log cannot be written: {0}")]
    Failed(std::io::Error),
}

struct LogWriter {
    journal: DurableLog<JournalDirectory>,
    /// The size of the log that the disk budget knows.
    counted: u64,
    /// The number of failed writes, each of which discards all records that were not synced.
    failures: u64,
    is_closed: bool,
}

/// The log, shared by the thread that receives messages and the task that reads them.
pub struct MessageLog {
    writer: Mutex<LogWriter>,
    durable: AtomicU64,
    /// A message was refused for lack of space, which checkpoints may free.
    pub is_short: AtomicBool,
    /// The webhook listens, or a poll has succeeded.
    pub is_connected: AtomicBool,
    /// When a webhook last had too many connections to keep another one alive.
    pub crowded_ms: AtomicI64,
    pub id: u64,
    budget: DiskBudget,
    clock: Mutex<ProcessingClock>,
}

impl MessageLog {
    pub fn open(directory: &Path, limit: u64, budget: DiskBudget, clock: ProcessingClock) -> Result<MessageLog> {
        let failed = || format!("cannot open the ingest log `{}`", directory.display());
        let limits = JournalLimits { limit, file_bytes: budget.file_bytes(limit) };
        let disk = JournalDirectory::open(directory).unavailable(failed)?;
        let (mut journal, _) = DurableLog::open(disk, RandomState::new().hash_one(directory), limits)?;
        if journal.next_record() == 0 && !matches!(journal.write(&journal::seal(0, 1, &[])), JournalWriteResult::Ok) {
            return Err(Error::new(ErrorCode::Unavailable, failed()));
        }

        Ok(MessageLog {
            durable: journal.sync().unavailable(failed)?.into(),
            id: journal.id(),
            writer: Mutex::new(LogWriter { journal, counted: 0, failures: 0, is_closed: false }),
            is_short: false.into(),
            is_connected: false.into(),
            crowded_ms: i64::MIN.into(),
            budget,
            clock: Mutex::new(clock),
        })
    }

    pub fn now_ms(&self) -> i64 {
        lock(&self.clock)()
    }

    /// The number of the oldest record.
    pub fn first(&self) -> u64 {
        lock(&self.writer).journal.first_record()
    }

    /// The number after the last durable record.
    pub fn durable(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    /// Appends a message, and returns when it is durable. Concurrent callers share one sync.
    pub fn append(&self, path: &str, body: &[u8]) -> std::result::Result<(), AppendError> {
        let record =
            [&self.now_ms().to_le_bytes()[..], &(path.len() as u32).to_le_bytes(), path.as_bytes(), body].concat();
        let (number, failures) = self.write(&record)?;
        let writer = &mut *lock(&self.writer);
        if writer.failures != failures {
            return Err(AppendError::Failed(std::io::Error::other("a concurrent write has failed")));
        }
        if writer.journal.durable() <= number {
            writer.journal.sync().inspect_err(|_| writer.failures += 1).map_err(AppendError::Failed)?;
        }
        self.durable.store(writer.journal.durable(), Ordering::Release);
        Ok(())
    }

    fn write(&self, record: &[u8]) -> std::result::Result<(u64, u64), AppendError> {
        let LogWriter { journal, counted, failures, is_closed } = &mut *lock(&self.writer);
        if *is_closed {
            return Err(AppendError::Closed);
        }

        let number = journal.next_record();
        let fits = self.budget.available_bytes(DiskUse::Unread, journal.size_bytes()) >= record.len() as u64;
        let written = if fits { journal.write(&journal::seal(number, 1, record)) } else { JournalWriteResult::Full };
        self.budget.record_log_size(counted, journal.size_bytes());

        match written {
            JournalWriteResult::Ok => Ok((number, *failures)),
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

    /// Refuses all further messages. [`MessageLog::durable`] is then final.
    pub fn close(&self) {
        let mut writer = lock(&self.writer);
        writer.is_closed = true;
        writer.failures += u64::from(writer.journal.sync().is_err());
        self.durable.store(writer.journal.durable(), Ordering::Release);
    }

    /// Allows the records before `floor` to be deleted. A failed deletion is repeated by the next call.
    pub fn trim(&self, floor: u64) {
        let LogWriter { journal, counted, .. } = &mut *lock(&self.writer);
        let _ = journal.delete_before(floor);
        self.budget.record_log_size(counted, journal.size_bytes());
    }
}
