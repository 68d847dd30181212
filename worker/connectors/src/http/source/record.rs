//! The records in the ingest log of an HTTP source: the arrival time (i64), the length of the path (u32), the path and
//! the body. Numbers are little-endian. A `?` in the path precedes the precision of a request, or the description of a
//! polled page.

use crate::intake::{AppendError, IntakeLog};

/// A request or a response in the log.
pub struct LoggedMessage<'a> {
    pub received_ms: i64,
    pub path: &'a [u8],
    pub body: &'a [u8],
}

impl LoggedMessage<'_> {
    pub fn read(record: &[u8]) -> Option<LoggedMessage<'_>> {
        let (time, rest) = record.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (path, body) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        Some(LoggedMessage { received_ms: i64::from_le_bytes(*time), path, body })
    }

    /// The path itself, and what follows its `?`.
    pub fn split_path(&self) -> (&[u8], &[u8]) {
        memchr::memchr(b'?', self.path).map_or((self.path, &[]), |at| (&self.path[..at], &self.path[at + 1..]))
    }
}

/// Appends a message, and returns when it is durable.
pub fn append_message(log: &IntakeLog, path: &str, body: &[u8]) -> Result<(), AppendError> {
    log.append(&[&log.now_ms().to_le_bytes()[..], &(path.len() as u32).to_le_bytes(), path.as_bytes(), body].concat())
}
