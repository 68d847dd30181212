//! The ingest log: messages on this worker's disk, stored before they are acknowledged, because MQTT cannot replay
//! them.
//!
//! A [`DurableLog`] whose chunks are synced one by one. Records also change the QoS 2 packet ids of the session. The
//! header of each file has the ids that were outstanding at its beginning, so that older files can be deleted.

pub mod record;
#[cfg(test)]
mod tests;

use super::inbox::AckTracker;
use crate::error::Result;
use crate::journal::{
    CHUNK_HEAD, ChunkHeader, DurableLog, JournalLimits, JournalOpenReport, JournalReader, JournalStorage,
    JournalSyncMode, JournalWriteResult, RecoveredItem,
};
use ef_proto::compact::CompactCollect;
use ef_proto::connector::MqttConnectionOptions;
use record::UnreleasedPacketIds;
use std::io;
use std::path::Path;

/// At most about this much of the log's end is read at a start, for the messages that the broker may send again.
const REPLAYED_BYTES_MAX: u64 = 32 << 20;
const REPLAYED_RECORDS_MAX: u64 = 32_768;

/// The durable log in which an MQTT source stores messages before it acknowledges them.
pub struct IngestLog<D> {
    /// Chunks are written through [`IngestLog::append`] only.
    pub journal: DurableLog<D>,
    limit_bytes: u64,
    /// The unreleased QoS 2 packet ids after the last durable record.
    outstanding: UnreleasedPacketIds,
}

/// The result of appending a chunk of MQTT messages to the source's on-disk log.
#[derive(Debug)]
pub enum IngestAppendResult {
    /// All records below this number are durable.
    Durable(u64),
    /// The log is full. Retry the append when older records can be deleted.
    Full,
    /// Writing failed, and none of the messages was stored. The number is the unchanged end of the log.
    Failed(u64, io::Error),
}

impl<D: JournalStorage> IngestLog<D> {
    /// Opens the log, or creates one with `new_id`.
    pub fn open(disk: D, new_id: u64, size: impl Into<JournalLimits>) -> Result<(IngestLog<D>, JournalOpenReport)> {
        let size: JournalLimits = size.into();
        let limit_bytes = size.limit;
        let mut outstanding = UnreleasedPacketIds::new();
        let (journal, opened) =
            DurableLog::open_with(disk, new_id, size, JournalSyncMode::Each, &mut |found| match found {
                // The file header stores only the packet ids, not the fingerprints of their messages.
                RecoveredItem::Head(ids) => {
                    outstanding =
                        ids.as_chunks::<2>().0.iter().map(|id| (u16::from_le_bytes(*id), 0)).compact_collect();
                }
                RecoveredItem::Chunk(chunk) => {
                    let mut at = CHUNK_HEAD;
                    while let Some((record, behind)) = record::record(chunk, at) {
                        record.apply(&mut outstanding);
                        at = behind;
                    }
                }
            })?;
        Ok((IngestLog { journal, limit_bytes, outstanding }, opened))
    }

    /// The state of the session's packet ids after the last record. An unreadable record only lets repeats pass.
    pub fn recover_inbox(&self, directory: &Path, connection: &MqttConnectionOptions) -> AckTracker {
        let end = self.journal.next_record();
        let stored = end - self.journal.first_record();
        let affordable = REPLAYED_BYTES_MAX / (self.journal.size_bytes() / stored.max(1)).max(1) + 1;
        let mut next = end - stored.min(affordable).min(2 * connection.redelivered()).min(REPLAYED_RECORDS_MAX);

        let mut inbox = AckTracker::new(end, self.outstanding.clone());
        let mut reader = JournalReader::new(directory.to_owned());
        while next < end {
            let chunk = reader.read_chunk(next).unwrap_or_default();
            let Some(head) = ChunkHeader::read(&chunk) else { return AckTracker::new(end, self.outstanding.clone()) };
            let mut at = CHUNK_HEAD;
            for number in head.first..head.end() {
                let Some((record, behind)) = record::record(&chunk, at) else { break };
                inbox.recent.replay_record(number, &record);
                at = behind;
            }
            next = head.end();
        }
        inbox
    }

    /// Lets the log exceed its limit by this much.
    pub fn exempt_from_limit(&mut self, bytes: u64) {
        self.journal.set_limit(self.limit_bytes.saturating_add(bytes));
    }

    pub fn free_bytes(&self) -> u64 {
        self.limit_bytes.saturating_sub(self.journal.size_bytes())
    }

    pub fn outstanding(&self) -> &UnreleasedPacketIds {
        &self.outstanding
    }

    /// Appends and syncs a checksummed `chunk` of messages. `outstanding`: the QoS 2 packet ids that await their PUBREL after it.
    pub fn append(&mut self, chunk: &[u8], outstanding: &UnreleasedPacketIds) -> IngestAppendResult {
        let before = &self.outstanding;
        let ids = || before.keys().flat_map(|id| id.to_le_bytes()).collect();
        let synced = match self.journal.write_with(chunk, &ids) {
            JournalWriteResult::Ok => self.journal.sync(),
            JournalWriteResult::Full => return IngestAppendResult::Full,
            JournalWriteResult::Failed(error) => Err(error),
        };
        match synced {
            Ok(end) => {
                self.outstanding.clone_from(outstanding);
                IngestAppendResult::Durable(end)
            }
            Err(error) => IngestAppendResult::Failed(self.journal.next_record(), error),
        }
    }
}
