//! The encoding of the ingest log's records within its chunks. No I/O.
//!
//! A record is a message with everything that a row can contain, a change of the QoS 2 packet ids, or a gap. A
//! chunk's checksum was verified as a whole, so its records are not checked again.

use crate::journal::{CHUNK_HEAD, ChunkHeader, seal_filled};
use std::collections::BTreeMap;

const RETAIN: u8 = 4;
const DUP: u8 = 8;
const CUT: u8 = 16;
const COUNTED_ID: u8 = 32;
/// A gap is stored as the release of id 0, which no packet has, with one of these flags. So earlier releases skip it.
const GAP_OF_SESSION: u8 = 64;
const GAP_OF_QUEUE: u8 = 128;

/// The MQTT QoS 2 packet ids that were received and still await their PUBREL, each with the [`fingerprint`] of its
/// message; 0: not known.
pub type UnreleasedPacketIds = BTreeMap<u16, u32>;

/// Distinguishes a repeated message from another one with the same packet id. Never 0.
pub fn fingerprint(topic: &[u8], payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&(topic.len() as u32).to_le_bytes());
    hasher.update(topic);
    hasher.update(payload);
    hasher.finalize().max(1)
}

/// Whether a record in an MQTT source's on-disk log is a message, a change of the QoS 2 packet ids, or a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IngestRecordKind {
    Message,
    /// The broker has released this QoS 2 packet id.
    Released,
    /// The broker has lost the session, and with it all packet ids.
    SessionLost,
    /// Messages are missing here. The broker shows that only once, and the record lets a replay count it again.
    Gap(BrokerGap),
}

/// Why messages that the broker had accepted are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerGap {
    SessionLost,
    QueueFull,
}

/// One record in an MQTT source's on-disk log, usually a received message. It borrows its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IngestRecord<'a> {
    pub kind: IngestRecordKind,
    pub qos: u8,
    pub retain: bool,
    pub dup: bool,
    /// Only the beginning of the payload is kept, because the message was too long.
    pub cut: bool,
    /// The broker had shown that it [counts its packet ids up](crate::mqtt::redelivery).
    pub has_counted_id: bool,
    pub pkid: u16,
    pub received_ms: i64,
    /// The topic, in UTF-8.
    pub topic: &'a [u8],
    /// The MQTT 5 properties as in the packet, without their length.
    pub properties: &'a [u8],
    pub payload: &'a [u8],
}

impl IngestRecord<'_> {
    pub fn change(kind: IngestRecordKind, pkid: u16, received_ms: i64) -> IngestRecord<'static> {
        let none: &[u8] = &[];
        let topic = none;
        let properties = none;
        let payload = none;

        IngestRecord {
            kind,
            qos: 0,
            retain: false,
            dup: false,
            cut: false,
            has_counted_id: false,
            pkid,
            received_ms,
            topic,
            properties,
            payload,
        }
    }

    /// Applies the record to the QoS 2 packet ids that were received and not released.
    pub fn apply(&self, outstanding: &mut UnreleasedPacketIds) {
        match self.kind {
            IngestRecordKind::Message if self.qos == 2 => {
                outstanding.insert(self.pkid, fingerprint(self.topic, self.payload));
            }
            IngestRecordKind::Message | IngestRecordKind::Gap(_) => {}
            IngestRecordKind::Released => {
                outstanding.remove(&self.pkid);
            }
            IngestRecordKind::SessionLost => outstanding.clear(),
        }
    }
}

/// A buffer that collects received MQTT messages, to be written to the on-disk log as one chunk.
#[derive(Debug)]
pub struct IngestChunk {
    bytes: Vec<u8>,
    first: u64,
    count: u32,
}

impl IngestChunk {
    pub fn new(first: u64, capacity: usize) -> IngestChunk {
        let mut bytes = Vec::with_capacity(capacity);
        bytes.resize(CHUNK_HEAD, 0);
        IngestChunk { bytes, first, count: 0 }
    }

    /// Appends a record, and returns its sequence number.
    #[inline]
    pub fn push(&mut self, record: &IngestRecord) -> u64 {
        let (kind, gap_flag) = match record.kind {
            IngestRecordKind::Message => (0u8, 0),
            IngestRecordKind::Released => (1, 0),
            IngestRecordKind::Gap(BrokerGap::SessionLost) => (1, GAP_OF_SESSION),
            IngestRecordKind::Gap(BrokerGap::QueueFull) => (1, GAP_OF_QUEUE),
            IngestRecordKind::SessionLost => (2, 0),
        };
        let flag = |set: bool, flag: u8| if set { flag } else { 0 };
        let flags = record.qos | flag(record.retain, RETAIN) | flag(record.dup, DUP) | flag(record.cut, CUT);
        let flags = flags | flag(record.has_counted_id, COUNTED_ID) | gap_flag;
        let length = 18 + record.topic.len() + record.properties.len() + record.payload.len();
        let out = &mut self.bytes;
        out.reserve(4 + length);
        out.extend_from_slice(&(length as u32).to_le_bytes());
        out.extend_from_slice(&[kind, flags]);
        out.extend_from_slice(&record.pkid.to_le_bytes());
        out.extend_from_slice(&record.received_ms.to_le_bytes());
        out.extend_from_slice(&(record.topic.len() as u16).to_le_bytes());
        out.extend_from_slice(&(record.properties.len() as u32).to_le_bytes());
        out.extend_from_slice(record.topic);
        out.extend_from_slice(record.properties);
        out.extend_from_slice(record.payload);
        self.count += 1;
        self.end() - 1
    }

    /// A chunk with the records from number `first` on, which begins at byte `offset`.
    pub fn seal_tail(&self, first: u64, offset: usize) -> Vec<u8> {
        crate::journal::seal(first, (self.end() - first) as u32, &self.bytes[offset..])
    }

    /// Reopens a finished chunk, so that more messages can be added.
    pub fn unseal(bytes: Vec<u8>) -> IngestChunk {
        let ChunkHeader { first, count, .. } = ChunkHeader::read(&bytes).expect("it was sealed by us");
        IngestChunk { bytes, first, count }
    }

    pub fn first(&self) -> u64 {
        self.first
    }

    /// The sequence number after the chunk's last record.
    pub fn end(&self) -> u64 {
        self.first + u64::from(self.count)
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Fills in the header, so that the chunk can be written.
    pub fn seal(self) -> Vec<u8> {
        seal_filled(self.first, self.count, self.bytes)
    }
}

/// The record at `at`, and the start of the next one. None: at the end of the chunk, or if the bytes are not a record.
#[inline]
pub fn record(chunk: &[u8], at: usize) -> Option<(IngestRecord<'_>, usize)> {
    let length = u32::from_le_bytes(chunk.get(at..at + 4)?.try_into().ok()?) as usize;
    let next = (at + 4).checked_add(length)?;
    let body = chunk.get(at + 4..next)?;
    let (head, rest) = body.split_at_checked(18)?;
    let kind = match head[0] {
        0 => IngestRecordKind::Message,
        1 if head[1] == GAP_OF_SESSION => IngestRecordKind::Gap(BrokerGap::SessionLost),
        1 if head[1] == GAP_OF_QUEUE => IngestRecordKind::Gap(BrokerGap::QueueFull),
        1 => IngestRecordKind::Released,
        2 => IngestRecordKind::SessionLost,
        _ => return None,
    };

    let (topic, rest) = rest.split_at_checked(u16::from_le_bytes(head[12..14].try_into().ok()?).into())?;
    let (properties, payload) = rest.split_at_checked(u32::from_le_bytes(head[14..18].try_into().ok()?) as usize)?;
    let record = IngestRecord {
        kind,
        qos: head[1] & 3,
        retain: head[1] & RETAIN != 0,
        dup: head[1] & DUP != 0,
        cut: head[1] & CUT != 0,
        has_counted_id: head[1] & COUNTED_ID != 0,
        pkid: u16::from_le_bytes([head[2], head[3]]),
        received_ms: i64::from_le_bytes(head[4..12].try_into().ok()?),
        topic,
        properties,
        payload,
    };
    Some((record, next))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::is_whole;

    fn message(payload: &[u8]) -> IngestRecord<'_> {
        IngestRecord {
            kind: IngestRecordKind::Message,
            qos: 2,
            retain: true,
            dup: false,
            cut: true,
            has_counted_id: true,
            pkid: 65_535,
            received_ms: -1,
            topic: b"a/b",
            properties: b"\x02\0\0\0\x09",
            payload,
        }
    }

    #[test]
    fn gap_is_stored_as_a_release_that_changes_nothing() {
        for gap in [BrokerGap::SessionLost, BrokerGap::QueueFull] {
            let written = IngestRecord::change(IngestRecordKind::Gap(gap), 0, 3);
            let mut chunk = IngestChunk::new(0, 0);
            chunk.push(&written);
            let mut bytes = chunk.seal();
            assert_eq!(record(&bytes, CHUNK_HEAD).unwrap().0, written);

            bytes[CHUNK_HEAD + 5] &= !(GAP_OF_SESSION | GAP_OF_QUEUE);
            assert_eq!(record(&bytes, CHUNK_HEAD).unwrap().0, IngestRecord::change(IngestRecordKind::Released, 0, 3));
        }
    }

    #[test]
    fn records_come_back_as_they_were() {
        let mut chunk = IngestChunk::new(7, 0);
        assert_eq!(chunk.push(&message(b"{}")), 7);
        let released = IngestRecord::change(IngestRecordKind::Released, 9, 3);
        assert_eq!(chunk.push(&released), 8);
        assert_eq!(chunk.push(&message(b"")), 9);
        let sealed = chunk.seal();
        assert!(is_whole(&sealed));
        assert_eq!(ChunkHeader::read(&sealed), Some(ChunkHeader { bytes: sealed.len(), first: 7, count: 3 }));
        let (first, at) = record(&sealed, CHUNK_HEAD).unwrap();
        let (second, at) = record(&sealed, at).unwrap();
        let (third, at) = record(&sealed, at).unwrap();
        assert_eq!((first, second, third), (message(b"{}"), released, message(b"")));
        assert_eq!((at, record(&sealed, at)), (sealed.len(), None));
    }
}
