//! Appends chunks to the log of a [`BridgeSink`] within its disk budget. Without free space, the sink deletes the log's
//! oldest rows, waits, uses the disk's reserve or fails, as [`LogShortage`] decides.

use super::BridgeSink;
use crate::bridge::CHUNK_BYTES_MAX;
use crate::bridge::shortage::{ExhaustedSpace, LogShortage, ShortageRemedy};
use crate::disk_budget::DiskUse;
use crate::error::{Error, ErrorContext, Result};
use crate::journal::{JournalReader, JournalWriteResult, seal};
use ef_proto::rpc::SubtaskStallKind;
use std::io::ErrorKind;

/// After this time without a shortage of disk space, the next shortage is logged again.
const QUIET_MS: u64 = 60_000;

impl BridgeSink {
    /// Decides what to do about a lack of disk space. `bytes`: size of the next write. `released`: the position up to
    /// which the parent site has acknowledged the log.
    pub(super) fn remedy(&self, lack: ExhaustedSpace, bytes: u64, released: u64) -> ShortageRemedy {
        let committed = self.progress.committed();
        let shortage = LogShortage {
            drops: self.dropped.is_some(),
            has_old: self.journal.old(committed).is_some(),
            sends: released < committed,
            is_kept: self.at_barrier && self.room.left(DiskUse::Input, 0) >= bytes,
        };
        shortage.remedy(lack)
    }

    /// Deletes the oldest file of the log, although the parent site does not have its rows.
    pub(super) fn drop_oldest(&mut self) -> Result<()> {
        // The log never deletes its last durable file, which records the current record number; so sync the newest file first.
        self.journal.sync().unavailable(|| format!("{}: its log", self.name))?;
        let first = self.journal.first();
        let released = self.progress.released();
        let end = self.journal.old(self.progress.committed());
        let (dropped, end) = self.dropped.as_mut().zip(end).expect("the remedy of a log that has such a file");
        let before = dropped.rows;
        dropped.add(&mut JournalReader::new(self.directory.join("log")), first.max(released), end, released);
        if let Err(error) = dropped.write(&self.directory) {
            tracing::warn!(
                "{}: the count of the sink's dropped rows cannot be saved now, and will be saved later: {error}",
                self.name
            );
        }

        // Log only when the count of dropped rows has doubled, not for each deleted file.
        if dropped.rows >= (2 * before).max(1) {
            tracing::warn!(
                "{}: there is no free space; the sink's oldest rows are deleted without being sent, {} so far",
                self.name,
                dropped.rows
            );
        }

        self.progress.drops(end, dropped.silent());
        self.journal
            .floor(end)
            .unavailable(|| format!("{}: the oldest file of the sink's log cannot be deleted", self.name))?;

        self.floor(end);
        Ok(())
    }

    /// Reports that space has run out. Shortages in quick succession are logged only once.
    pub(super) fn report_shortage(&mut self, lack: ExhaustedSpace) {
        let (kind, what) = match (lack, self.is_part) {
            (ExhaustedSpace::Share | ExhaustedSpace::Disk, _) => (SubtaskStallKind::Disk, self.room.shortage()),
            (ExhaustedSpace::Log, true) => {
                (SubtaskStallKind::Room, "the sink's log is full ('offline.max-size')".into())
            }
            (ExhaustedSpace::Log, false) => (SubtaskStallKind::Room, "the sink's log is full ('log.max-size')".into()),
        };
        self.shortage.meets(kind, what.as_str());
        let before = self.short_ms.replace(self.now_ms);
        if before.is_none_or(|before_ms| self.now_ms.abs_diff(before_ms) > QUIET_MS) {
            tracing::warn!("{}: {what}; the job waits until there is free space", self.name);
        }
    }

    /// Appends a chunk of `count` log records. `rows` of them are rows; the others hold a watermark or the end of the input.
    pub(super) fn append(&mut self, count: u32, rows: u64, body: &[u8]) -> Result<()> {
        if body.len() as u64 > CHUNK_BYTES_MAX {
            let rows = if count == 1 { "a row" } else { "some rows" };
            let most = CHUNK_BYTES_MAX >> 20;
            return Err(Error::invalid(format!(
                "{}: cannot send {rows} of {} bytes to the parent site; at most {most} MiB can be sent",
                self.name,
                body.len()
            )));
        }

        let first = self.journal.next();
        let chunk = seal(first, count, body);
        let bytes = chunk.len() as u64;
        let mut takes_kept = false;

        loop {
            let lack = if !takes_kept && self.room.left(DiskUse::Uplink, self.held_bytes) < bytes {
                ExhaustedSpace::Share
            } else {
                match self.journal.write(&chunk) {
                    JournalWriteResult::Ok => break,
                    JournalWriteResult::Full => ExhaustedSpace::Log,
                    // The failed write has not damaged any earlier record.
                    JournalWriteResult::Failed(error)
                        if error.kind() == ErrorKind::StorageFull && self.journal.next() == first =>
                    {
                        ExhaustedSpace::Disk
                    }
                    JournalWriteResult::Failed(error) => {
                        return Err(error).unavailable(|| format!("{}: its log", self.name));
                    }
                }
            };

            let released = self.progress.released();
            let held_bytes = self.held_bytes;
            self.floor(released);
            if self.held_bytes < held_bytes {
                continue;
            }

            match self.remedy(lack, bytes, released) {
                ShortageRemedy::DropOldest => self.drop_oldest()?,
                ShortageRemedy::TakeKept => {
                    // Sync first, so that a failed write loses no earlier record.
                    self.journal.sync().unavailable(|| format!("{}: its log", self.name))?;
                    takes_kept = true;
                }
                ShortageRemedy::Wait => {
                    self.report_shortage(lack);
                    self.progress.wait(released)?;
                }
                ShortageRemedy::Fail => {
                    let option = if self.is_part { "offline.max-size" } else { "log.max-size" };
                    return Err(Error::invalid(format!(
                        "{}: '{option}' is less than the size of the rows between two checkpoints; raise it, \
                         or make checkpoints more frequent",
                        self.name
                    )));
                }
            }
        }

        self.shortage.clear();
        self.bytes += bytes;
        self.fresh_bytes += bytes;
        self.room.uplink(bytes);
        self.room.changed(&mut self.held_bytes, self.journal.bytes());
        self.unacknowledged.written(first, rows, bytes, self.now_ms);
        self.rate.written(rows, bytes, self.now_ms);
        Ok(())
    }

    pub(super) fn floor(&mut self, released: u64) {
        // Delete the log files that the parent site has acknowledged. If that fails, the next call retries.
        if let Err(error) = self.journal.floor(released) {
            tracing::warn!("{}: a file of the sink's log cannot be deleted: {error}", self.name);
        }
        self.room.changed(&mut self.held_bytes, self.journal.bytes());
        self.progress.begins_at(self.journal.first());
        self.unacknowledged.released(released);
    }
}
