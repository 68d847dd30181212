//! The directory in which a member would have its own log.
//!
//! It holds a log without records, by whose id a savepoint finds the directory, and the file `membership`: a [`Membership`] as
//! JSON. Until that records the member's departure, the records of an interrupted copy mean nothing.

use crate::disk_budget::{DiskBudget, DiskUse};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::journal::segment::{SegmentHead, first_of, name_of, numbers};
use crate::journal::{CHUNK_HEAD, ChunkHeader, JournalDirectory, JournalReader, JournalStorage};
use crate::mqtt::fence::is_for_other_job;
use crate::mqtt::log::record::{self, IngestChunk, IngestRecord, IngestRecordKind};
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};

const FILE: &str = "membership";

/// A job's part in a shared session.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Membership {
    /// The id of the shared session and of its log.
    pub session: u64,
    /// The id of the member and of its own log.
    pub log: u64,
    /// The client id of the member's own session.
    pub client: String,
    /// A hash of the broker and the user that the shared session belongs to.
    pub account: u64,
    pub filters: Vec<String>,
    pub expiry_ms: u64,
    /// The member's first record.
    pub start: u64,
    /// The subscription identifier of the retained messages that were sent for this member.
    pub retained_id: u32,
    /// The member's own session has all messages from this record on.
    pub standby_from: Option<u64>,
    pub has_left: bool,
}

impl Membership {
    pub fn read(directory: &Path) -> Result<Option<Membership>> {
        match std::fs::read(directory.join(FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            bytes => serde_json::from_slice(&bytes.unavailable(|| describe_log(directory))?)
                .corrupt(|| format!("{}, file `{FILE}`", describe_log(directory))),
        }
    }
}

/// The locked directory of a member.
pub struct MemberDirectory {
    pub path: PathBuf,
    pub membership: Membership,
    pub disk: JournalDirectory,
}

impl MemberDirectory {
    /// Changes the membership durably.
    pub fn update_membership(&mut self, change: impl FnOnce(&mut Membership)) -> Result<()> {
        let mut membership = self.membership.clone();
        change(&mut membership);

        let bytes = serde_json::to_vec(&membership).internal(|| describe_log(&self.path))?;
        ef_store::replace_file(&self.path.join(FILE), &self.path.join("membership.new"), &bytes)
            .unavailable(|| describe_log(&self.path))?;
        self.membership = membership;
        Ok(())
    }

    /// Whether the member's own log has messages of its standby session, which a release without shared sessions has read.
    pub fn has_read_standby(&self) -> Result<bool> {
        let Some(standby_from) = self.membership.standby_from else { return Ok(false) };
        let empty_bytes = encode_file_header(0, 0).len() as u64;
        Ok(list_log_files(&self.path)?.iter().any(|(first, bytes)| *first >= standby_from && *bytes > empty_bytes))
    }

    /// Replaces the member's own log by those of `records` that the shared log still has. Opening it then reveals any gap.
    pub fn copy_records(
        &mut self,
        shared: &Path,
        records: Range<u64>,
        budget: &DiskBudget,
        log_bytes: u64,
    ) -> Result<()> {
        let files = list_log_files(shared)?;
        let oldest = files.first().map_or(records.end, |(first, _)| *first);
        // Like any log, the copy keeps the whole first file, which an earlier savepoint may need.
        let file_start = files.iter().map(|(first, _)| *first).rfind(|first| *first <= records.start);
        let first = file_start.unwrap_or(oldest).max(self.membership.start).min(records.end);

        let mut counted_bytes = list_log_files(&self.path)?.iter().map(|(_, bytes)| bytes).sum();
        reset_log(&mut self.disk, self.membership.log, first).unavailable(|| describe_log(&self.path))?;
        budget.record_log_size(&mut counted_bytes, 0);

        let needed_bytes = count_bytes_between(&files, first, records.end);
        if needed_bytes > budget.available_bytes(DiskUse::Unread, needed_bytes) {
            return Err(Error::new(ErrorCode::Unavailable, budget.describe_shortage()));
        }

        let mut reader = JournalReader::new(shared.to_owned());
        let mut remaining = first..records.end;
        while !remaining.is_empty() {
            let total_bytes =
                counted_bytes + self.copy_file(&mut reader, &mut remaining, budget.file_bytes(log_bytes))?;
            budget.record_log_size(&mut counted_bytes, total_bytes);
        }
        Ok(())
    }

    /// Moves the first of the `remaining` records into a new file, and returns its size.
    fn copy_file(&mut self, reader: &mut JournalReader, remaining: &mut Range<u64>, file_bytes: u64) -> Result<u64> {
        begin_file(&mut self.disk, self.membership.log, remaining.start).unavailable(|| describe_log(&self.path))?;

        let mut written_bytes = 0;
        while !remaining.is_empty() && written_bytes < file_bytes {
            let chunk = copy_chunk(&reader.read_chunk(remaining.start)?, remaining, self.membership.retained_id);
            if chunk.is_empty() {
                return Err(Error::corrupt(format!("record {} of a shared ingest log is damaged", remaining.start)));
            }

            remaining.start = chunk.end();
            written_bytes += chunk.len() as u64;
            self.disk.append(&chunk.seal()).unavailable(|| describe_log(&self.path))?;
        }

        self.disk.sync().unavailable(|| describe_log(&self.path))?;
        Ok(written_bytes)
    }
}

fn copy_chunk(chunk: &[u8], wanted: &Range<u64>, retained_id: u32) -> IngestChunk {
    let mut copy = IngestChunk::new(wanted.start, chunk.len());
    let mut offset = CHUNK_HEAD;
    for number in ChunkHeader::read(chunk).map_or(0..0, |header| header.first..header.end()) {
        let Some((mut record, next_offset)) = record::record(chunk, offset) else { break };
        offset = next_offset;
        if is_for_other_job(&record, retained_id) {
            // No message has packet id 0, so this record only keeps the numbering.
            record = IngestRecord::change(IngestRecordKind::Released, 0, record.received_ms);
        }
        if wanted.contains(&number) {
            copy.push(&record);
        }
    }
    copy
}

/// Leaves a log without records, whose next record is `first`. The log has a file with its id at all times.
pub fn reset_log(disk: &mut JournalDirectory, log: u64, first: u64) -> io::Result<()> {
    begin_file(disk, log, first)?;
    disk.sync()?;
    numbers(disk)?.into_iter().filter(|other| *other != first).try_for_each(|other| disk.delete(&name_of(other)))
}

fn begin_file(disk: &mut JournalDirectory, log: u64, first: u64) -> io::Result<()> {
    disk.begin(&name_of(first))?;
    disk.append(&encode_file_header(log, first))
}

fn encode_file_header(log: u64, first: u64) -> Vec<u8> {
    SegmentHead { log, first, owner: Vec::new() }.write()
}

/// The first record and the size of each file of a log, in order.
pub fn list_log_files(directory: &Path) -> Result<Vec<(u64, u64)>> {
    let mut files = Vec::new();
    for name in list_names(directory)? {
        // The log's writer may have deleted the file meanwhile.
        files.extend(
            first_of(&name).map(|first| (first, directory.join(&name).metadata().map_or(0, |file| file.len()))),
        );
    }
    files.sort_unstable();
    Ok(files)
}

/// The size of the files that are needed from record `from` on, but not from record `to` on.
pub fn count_bytes_between(files: &[(u64, u64)], from: u64, to: u64) -> u64 {
    files.windows(2).filter(|pair| from < pair[1].0 && pair[1].0 <= to).map(|pair| pair[0].1).sum()
}

/// The entries of a directory; none if it does not exist.
pub fn list_names(directory: &Path) -> Result<Vec<String>> {
    match crate::journal::list_directory(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        names => names.unavailable(|| describe_log(directory)),
    }
}

/// Locks the directory of a log, which is created if necessary. None: it is in use.
pub fn try_lock_log(directory: &Path) -> Result<Option<JournalDirectory>> {
    match JournalDirectory::open(directory) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        disk => disk.map(Some).unavailable(|| describe_log(directory)),
    }
}

pub fn describe_log(directory: &Path) -> String {
    format!("ingest log `{}`", directory.display())
}
