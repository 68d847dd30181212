//! Appends chunks to the log of a [`BridgeSink`] within its disk budget. Without free space, the sink deletes the log's
//! oldest rows, waits, uses the disk's reserve or fails, as [`LogShortage`] decides.
//!
//! The log holds the rows that wait for the parent site. A record is committed once a checkpoint covers it, and
//! released once the parent has acknowledged it. The reserve is the part of the disk that is kept free for checkpoints.
//! Three limits can be exhausted: the `Log`'s own size, the `Share` of the disk for unsent rows, and the whole `Disk`.

use super::BridgeSink;
use crate::bridge::CHUNK_BYTES_MAX;
use crate::bridge::shortage::{ExhaustedSpace, LogShortage, ShortageRemedy};
use crate::disk_budget::DiskUse;
use crate::error::{Error, ErrorContext, Result};
use crate::journal::{JournalReader, JournalWriteResult, seal};
use ef_proto::rpc::SubtaskStallKind;
use std::io::ErrorKind;

/// After this time without a shortage of disk space, the next shortage is logged again.
const SHORTAGE_LOG_PAUSE_MS: u64 = 60_000;

impl BridgeSink {
    /// Appends a chunk of `records` log records. `rows` of them are rows; the others hold a watermark or the end of the
    /// input.
    pub(super) fn append_chunk(&mut self, records: u32, rows: u64, body: &[u8]) -> Result<()> {
        if body.len() as u64 > CHUNK_BYTES_MAX {
            let subject = if records == 1 { "a row" } else { "some rows" };
            let limit_mib = CHUNK_BYTES_MAX >> 20;
            return Err(Error::invalid(format!(
                "{}: cannot send {subject} of {} bytes to the parent site; at most {limit_mib} MiB can be sent",
                self.name,
                body.len()
            )));
        }

        let first_record = self.journal.next_record();
        let chunk = seal(first_record, records, body);
        self.write_chunk_when_space_allows(&chunk, first_record)?;
        self.stall_reporter.clear();

        let bytes = chunk.len() as u64;
        self.written_bytes += bytes;
        self.bytes_since_barrier += bytes;
        self.disk_budget.record_uplink_bytes(bytes);
        self.disk_budget.record_log_size(&mut self.log_bytes, self.journal.size_bytes());
        self.backlog.record_written_chunk(first_record, rows, bytes, self.now_ms);
        self.write_rate.record_write(rows, bytes, self.now_ms);
        Ok(())
    }

    fn write_chunk_when_space_allows(&mut self, chunk: &[u8], first_record: u64) -> Result<()> {
        let bytes = chunk.len() as u64;
        let mut uses_reserve = false;

        loop {
            let exhausted = if !uses_reserve && self.measure_free_bytes() < bytes {
                ExhaustedSpace::Share
            } else {
                match self.journal.write(chunk) {
                    JournalWriteResult::Ok => return Ok(()),
                    JournalWriteResult::Full => ExhaustedSpace::Log,
                    JournalWriteResult::Failed(error) => {
                        let has_lost_records = self.journal.next_record() != first_record;
                        if error.kind() != ErrorKind::StorageFull || has_lost_records {
                            return Err(error).unavailable(|| format!("{}: its log", self.name));
                        }
                        ExhaustedSpace::Disk
                    }
                }
            };

            // Deleting acknowledged records may free enough space.
            let released = self.progress.released_end();
            let log_bytes_before = self.log_bytes;
            self.delete_released_records(released);
            if self.log_bytes < log_bytes_before {
                continue;
            }

            match self.choose_shortage_remedy(exhausted, bytes, released) {
                ShortageRemedy::DropOldest => self.drop_oldest_log_file()?,
                ShortageRemedy::UseReserve => {
                    // Sync first, so that a failed write loses no earlier record.
                    self.sync_log()?;
                    uses_reserve = true;
                }
                ShortageRemedy::Wait => {
                    self.report_shortage(exhausted);
                    self.progress.wait_for_release(released)?;
                }
                ShortageRemedy::Fail => {
                    let option = if self.is_split_job { "offline.max-size" } else { "log.max-size" };
                    return Err(Error::invalid(format!(
                        "{}: '{option}' is less than the size of the rows between two checkpoints; raise it, \
                         or make checkpoints more frequent",
                        self.name
                    )));
                }
            }
        }
    }

    /// Makes the log durable, and returns the number of its next record.
    pub(super) fn sync_log(&mut self) -> Result<u64> {
        self.journal.sync().unavailable(|| format!("{}: its log", self.name))
    }

    /// The bytes that the disk budget lets the log write now.
    pub(super) fn measure_free_bytes(&self) -> u64 {
        self.disk_budget.available_bytes(DiskUse::Uplink, self.log_bytes)
    }

    /// The larger allowance that the disk budget gives to the logs of sources.
    fn measure_free_bytes_with_reserve(&self) -> u64 {
        self.disk_budget.available_bytes(DiskUse::Input, 0)
    }

    /// Measures the free space, and updates what depends on it.
    pub(super) fn refresh_free_space(&mut self) -> Result<()> {
        self.free_bytes = self.measure_free_bytes();

        // Delete old rows to free space even while no new row arrives, because other users of the disk need the space.
        while self.free_bytes == 0 && self.may_drop_oldest_log_file() {
            self.drop_oldest_log_file()?;
            self.free_bytes = self.measure_free_bytes();
        }

        // Only committed rows can be sent or dropped, so request a checkpoint long before others fill the log.
        self.bytes_since_barrier_max = self.disk_budget.max_bytes_between_checkpoints().min(self.limit_bytes / 4);

        self.report_time_until_log_is_full();
        Ok(())
    }

    fn may_drop_oldest_log_file(&self) -> bool {
        let next_write_bytes = 0;
        let remedy = self.choose_shortage_remedy(ExhaustedSpace::Share, next_write_bytes, self.progress.released_end());
        remedy == ShortageRemedy::DropOldest
    }

    fn report_time_until_log_is_full(&mut self) {
        let (_, bytes_per_hour) = self.write_rate.rows_and_bytes_per_hour(self.now_ms);
        let remaining_bytes = u128::from(self.limit_bytes.saturating_sub(self.log_bytes));
        if let Some(until_full_ms) = (remaining_bytes * 3_600_000).checked_div(bytes_per_hour.into()) {
            self.disk_budget.record_time_until_full(until_full_ms as u64);
        }
    }

    /// Decides what to do about a lack of disk space. `bytes`: size of the next write. `released`: the position up to
    /// which the parent site has acknowledged the log.
    pub(super) fn choose_shortage_remedy(
        &self,
        exhausted: ExhaustedSpace,
        bytes: u64,
        released: u64,
    ) -> ShortageRemedy {
        let committed = self.progress.committed_end();
        let shortage = LogShortage {
            may_drop_rows: self.dropped.is_some(),
            has_droppable_file: self.journal.oldest_file_end(committed).is_some(),
            is_sending: released < committed,
            may_use_reserve: self.is_at_barrier && self.measure_free_bytes_with_reserve() >= bytes,
        };
        shortage.choose_remedy(exhausted)
    }

    /// Deletes the oldest file of the log, although the parent site does not have its rows.
    pub(super) fn drop_oldest_log_file(&mut self) -> Result<()> {
        // The log never deletes its last durable file, which records the current record number; so sync the newest file
        // first.
        self.sync_log()?;

        let released = self.progress.released_end();
        let first_unsent = self.journal.first_record().max(released);
        let file_end = self.journal.oldest_file_end(self.progress.committed_end());
        let (dropped, end) = self.dropped.as_mut().zip(file_end).expect("the remedy of a log that has such a file");

        let rows_before = dropped.rows;
        dropped.count_dropped_range(&mut JournalReader::new(self.directory.join("log")), first_unsent, end, released);
        if let Err(error) = dropped.write(&self.directory) {
            tracing::warn!(
                "{}: the count of the sink's dropped rows cannot be saved now, and will be saved later: {error}",
                self.name
            );
        }

        // Log only when the count of dropped rows has doubled, not for each deleted file.
        if dropped.rows >= (2 * rows_before).max(1) {
            tracing::warn!(
                "{}: there is no free space; the sink's oldest rows are deleted without being sent, {} so far",
                self.name,
                dropped.rows
            );
        }

        // Notify the sending thread first, so that it does not treat the missing file as an error.
        self.progress.announce_dropped_records(end, dropped.rowless_spans());
        self.journal
            .delete_before(end)
            .unavailable(|| format!("{}: the oldest file of the sink's log cannot be deleted", self.name))?;
        self.delete_released_records(end);
        Ok(())
    }

    /// Reports that space has run out. Shortages in quick succession are logged only once.
    pub(super) fn report_shortage(&mut self, exhausted: ExhaustedSpace) {
        let (kind, reason) = match exhausted {
            ExhaustedSpace::Share | ExhaustedSpace::Disk => {
                (SubtaskStallKind::Disk, self.disk_budget.describe_shortage())
            }
            ExhaustedSpace::Log if self.is_split_job => {
                (SubtaskStallKind::Room, "the sink's log is full ('offline.max-size')".into())
            }
            ExhaustedSpace::Log => (SubtaskStallKind::Room, "the sink's log is full ('log.max-size')".into()),
        };
        self.stall_reporter.report_stall(kind, reason.as_str());

        let previous_ms = self.last_shortage_ms.replace(self.now_ms);
        if previous_ms.is_none_or(|previous_ms| self.now_ms.abs_diff(previous_ms) > SHORTAGE_LOG_PAUSE_MS) {
            tracing::warn!("{}: {reason}; the job waits until there is free space", self.name);
        }
    }

    pub(super) fn delete_released_records(&mut self, released: u64) {
        // Delete the log files that the parent site has acknowledged. If that fails, the next call retries.
        if let Err(error) = self.journal.delete_before(released) {
            tracing::warn!("{}: a file of the sink's log cannot be deleted: {error}", self.name);
        }
        self.disk_budget.record_log_size(&mut self.log_bytes, self.journal.size_bytes());
        self.progress.set_first_record(self.journal.first_record());
        self.backlog.release_records_before(released);
    }
}
