//! Handles messages that cannot become rows: plain text on a JSON topic, the empty message that removes a retained one,
//! or a message that is too long.
//!
//! Any client may publish to a topic, and a broker resends unacknowledged messages indefinitely, so no such message may
//! stop a job permanently. By default it is skipped: it is written to the error table; without one it is counted and
//! [kept aside](super::bad_message_file), and the first is logged. With `'on-error' = 'fail'` the job fails, but only after
//! a checkpoint that includes the message has completed. So the next start resumes after it.

use super::bad_message_file::BadMessageFile;
use super::log::record::IngestRecord;
use crate::SubtaskContext;
use crate::error::Error;
use crate::format::{DecodeError, ErrorRows};
use ef_proto::connector::OnError;
use std::io;

/// Number of characters of a message that are shown.
const SHOWN_CHARS: usize = 100;

/// Skips, counts or stores the MQTT messages that cannot become rows, or marks one to fail the job.
#[derive(Default)]
pub struct UndecodableMessages {
    /// The job writes undecodable messages to an error table.
    kept: bool,
    pub rows: ErrorRows,
    /// Keeps them instead, if the process has a data directory.
    pub file: Option<BadMessageFile>,
    /// When the last message in that file was received.
    pub stored_ms: Option<i64>,
    has_write_failed: bool,
    /// Number of empty messages, if there is no error table.
    pub tombstones: u64,
    logged: bool,
    logged_tombstone: bool,
    /// The undecodable message that will fail the job after the next checkpoint.
    pub refused: Option<FatalMessage>,
}

/// An undecodable message that fails the job after the next checkpoint that includes it.
pub struct FatalMessage {
    /// Index of the broker session that received the message.
    pub slot: usize,
    pub number: u64,
    pub error: Error,
}

/// Where an MQTT message comes from: its table, broker session and sequence number.
pub struct MessageOrigin<'a> {
    pub table: &'a str,
    /// Index and name of the broker session.
    pub slot: (usize, &'a str),
    pub number: u64,
}

impl UndecodableMessages {
    /// With `deletes_on_empty`, empty messages are expected, and so are not logged.
    pub fn new(context: &SubtaskContext, deletes_on_empty: bool) -> UndecodableMessages {
        let kept = context.keeps_errors;
        let directory = context.durable.as_ref().filter(|_| !kept);
        let file = directory.map(|directory| BadMessageFile::new(directory, context.index, &context.disk_budget));
        UndecodableMessages { kept, file, logged_tombstone: deletes_on_empty, ..UndecodableMessages::default() }
    }

    /// Makes the kept messages durable.
    pub fn sync(&mut self) {
        let synced = self.file.as_mut().map_or(Ok(()), BadMessageFile::sync);
        self.log_write_failure(synced);
    }

    /// A full disk must not stop the good messages. The bad ones are still counted.
    fn log_write_failure(&mut self, result: io::Result<()>) {
        if let Err(error) = result
            && !std::mem::replace(&mut self.has_write_failed, true)
        {
            tracing::error!("an MQTT message that cannot be decoded is not kept aside: {error}");
        }
    }

    /// Handles a message that cannot be decoded.
    pub fn take(&mut self, origin: &MessageOrigin, record: &IngestRecord, error: &DecodeError, on_error: OnError) {
        let MessageOrigin { table, slot: (slot, name), number } = *origin;
        let topic = String::from_utf8_lossy(record.topic);
        if record.payload.is_empty() && !record.cut {
            return self.take_empty(origin, record);
        }

        if let Some(file) = &mut self.file {
            let written = file.append(record, &error.to_string());
            if written.is_ok() {
                self.stored_ms = Some(record.received_ms);
            }
            self.log_write_failure(written);
        }

        if on_error == OnError::Fail && self.refused.is_none() {
            let what = format!(
                "{name}: message {number} on topic `{topic}`, {}, is not a valid row: {error}; 'on-error' is \
                 'fail', and the next start resumes after it",
                shown(record)
            );
            tracing::error!("table \"{table}\": {what}");
            self.refused = Some(FatalMessage { slot, number, error: Error::invalid(what) });
            return;
        }

        self.rows.push(table, Some(&topic), Some(number), error);
        if !self.kept && !std::mem::replace(&mut self.logged, true) {
            tracing::warn!(
                "table \"{table}\": {name}: message {number} on topic `{topic}`, {}, is not a valid row: \
                 {error}. It is skipped, and so are other invalid messages; they are counted as rows that \
                 could not be decoded",
                shown(record)
            );
        }
    }

    /// An empty message removes the retained message of its topic. Subscribers get it as well.
    pub fn take_empty(&mut self, origin: &MessageOrigin, record: &IngestRecord) {
        let MessageOrigin { table, slot: (_, name), number } = *origin;
        let topic = String::from_utf8_lossy(record.topic);
        if self.kept {
            let reason = "the message is empty, which removes the retained message of its topic";
            let error = DecodeError::new(0, 0, None, reason.into(), b"");
            return self.rows.push(table, Some(&topic), Some(number), &error);
        }

        self.tombstones += 1;
        if !std::mem::replace(&mut self.logged_tombstone, true) {
            tracing::warn!(
                "table \"{table}\": {name}: message {number} on topic `{topic}` has 0 bytes, which removes \
                 the retained message of the topic and is not a row. Such messages are counted as records \
                 without a value. They delete rows from a broadcast join only with 'on-empty-message' = 'delete'"
            );
        }
    }
}

/// Describes a message by its length and its first characters.
fn shown(record: &IngestRecord) -> String {
    let text = String::from_utf8_lossy(record.payload);
    let front: String = text.chars().take(SHOWN_CHARS).flat_map(char::escape_debug).collect();
    let more = if text.chars().nth(SHOWN_CHARS).is_some() || record.cut { "…" } else { "" };
    let over = if record.cut { "more than " } else { "" };
    format!("{over}{} bytes `{front}{more}`", record.payload.len())
}
