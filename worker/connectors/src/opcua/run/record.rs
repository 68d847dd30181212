//! A record of the ingest log: readings, and the point from which the subscription resumes after them. One write stores
//! both, so a crash cannot separate a message's rows from its sequence number.
//!
//! ```text
//! record  = version: u8 (1 or 2), received_ms: i64, subscription_key: u32, next_sequence: u32, floor_ms: i64,
//!           complete_ms: i64, newest_ms: i64, needs_reread: u8, gap cause: u8 (0: none), gaps: u32,
//!           in version 2 the number of further parts: u32 and the next_sequence of each: u32,
//!           size of the readings: u32, the readings as one zstd frame
//! reading = node: u32, node id: string, path: string (empty: none), time_ms: i64,
//!           the DataValue as the server has encoded it
//! ```
//!
//! Numbers are little-endian. A string is its length as a u32, and its bytes.

use super::binary::{BinaryReader, EncodedValue};
use super::stored::MonitoredNode;
use bytes::{BufMut, Bytes};
use std::io;
use zstd::bulk::{Compressor, Decompressor};

pub const RECORD_VERSION: u8 = 2;
/// Written while the subscription has one part, so that earlier releases can read the log.
const SINGLE_PART_VERSION: u8 = 1;

/// Why changes may be missing. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GapCause {
    Overflow = 1,
    MessageUnavailable = 2,
    SubscriptionLost = 3,
    Silence = 4,
    SelectionChanged = 5,
    WorkerChanged = 6,
    NoQueue = 7,
}

impl GapCause {
    fn from_number(number: u8) -> Option<GapCause> {
        use GapCause::*;

        let all = [Overflow, MessageUnavailable, SubscriptionLost, Silence, SelectionChanged, WorkerChanged, NoQueue];
        all.into_iter().find(|cause| *cause as u8 == number)
    }
}

/// The state that survives a crash. All times are the server's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResumePoint {
    /// The key of the stored subscription. 0: there is none to resume.
    pub subscription_key: u32,
    /// The number of the next message of each part of the subscription.
    pub next_sequences: Vec<u32>,
    /// No further reading is older.
    pub floor_ms: i64,
    /// All changes up to this time have arrived. It trails `newest_ms` while the server sends a backlog.
    pub complete_ms: i64,
    pub newest_ms: i64,
    /// Some node has had no value since a gap or an outage.
    pub needs_reread: bool,
}

/// A future row.
#[derive(Clone, Debug)]
pub struct NodeReading {
    /// A position in the subscription's nodes.
    pub node: usize,
    pub time_ms: i64,
    /// An encoded DataValue.
    pub value: Bytes,
}

/// A record before it is encoded.
#[derive(Clone, Debug)]
pub struct ReadingRecord {
    pub resume: ResumePoint,
    /// The cause and number of the gaps before these readings.
    pub gaps: Option<(GapCause, u32)>,
    pub readings: Vec<NodeReading>,
}

impl ReadingRecord {
    pub fn encode(
        &self,
        nodes: &[MonitoredNode],
        received_ms: i64,
        compressor: &mut Compressor,
    ) -> io::Result<Vec<u8>> {
        let mut readings = Vec::with_capacity(self.readings.len() * 128);
        for reading in &self.readings {
            readings.put_u32_le(reading.node as u32);
            for name in [&nodes[reading.node].name, &nodes[reading.node].path] {
                readings.put_u32_le(name.len() as u32);
                readings.put_slice(name.as_bytes());
            }
            readings.put_i64_le(reading.time_ms);
            readings.put_slice(&reading.value);
        }

        let (first_sequence, other_sequences) = self.resume.next_sequences.split_first().unwrap_or((&0, &[]));
        let mut record = vec![if other_sequences.is_empty() { SINGLE_PART_VERSION } else { RECORD_VERSION }];
        record.put_i64_le(received_ms);
        record.put_u32_le(self.resume.subscription_key);
        record.put_u32_le(*first_sequence);
        record.put_i64_le(self.resume.floor_ms);
        record.put_i64_le(self.resume.complete_ms);
        record.put_i64_le(self.resume.newest_ms);
        record.put_u8(self.resume.needs_reread.into());
        record.put_u8(self.gaps.map_or(0, |(cause, _)| cause as u8));
        record.put_u32_le(self.gaps.map_or(0, |(_, count)| count));
        if !other_sequences.is_empty() {
            record.put_u32_le(other_sequences.len() as u32);
            other_sequences.iter().for_each(|sequence| record.put_u32_le(*sequence));
        }
        record.put_u32_le(readings.len() as u32);
        record.put_slice(&compressor.compress(&readings)?);
        Ok(record)
    }
}

/// A record whose readings are still compressed.
pub struct LoggedReadings<'a> {
    pub received_ms: i64,
    pub resume: ResumePoint,
    pub gaps: Option<(GapCause, u32)>,
    size: u32,
    compressed: &'a [u8],
}

impl<'a> LoggedReadings<'a> {
    /// None: the record is damaged, or has another version.
    pub fn parse(record: &'a [u8]) -> Option<Self> {
        let mut reader = BinaryReader::new(record);
        let version = reader.read_u8().filter(|version| (SINGLE_PART_VERSION..=RECORD_VERSION).contains(version))?;
        let received_ms = reader.read_i64()?;
        let mut resume = ResumePoint {
            subscription_key: reader.read_u32()?,
            next_sequences: vec![reader.read_u32()?],
            floor_ms: reader.read_i64()?,
            complete_ms: reader.read_i64()?,
            newest_ms: reader.read_i64()?,
            needs_reread: reader.read_u8()? != 0,
        };
        let gaps = GapCause::from_number(reader.read_u8()?).zip(Some(reader.read_u32()?));
        if version > SINGLE_PART_VERSION {
            resume.next_sequences.extend(reader.read_array(BinaryReader::read_u32)?);
        }

        Some(LoggedReadings { received_ms, resume, gaps, size: reader.read_u32()?, compressed: reader.rest })
    }

    pub fn decompress(&self, decompressor: &mut Decompressor) -> Option<Vec<u8>> {
        decompressor.decompress(self.compressed, self.size as usize).ok()
    }
}

/// A reading of a decompressed record.
pub struct LoggedReading<'a> {
    pub node: usize,
    pub node_id: &'a [u8],
    pub path: &'a [u8],
    pub time_ms: i64,
    pub value: EncodedValue<'a>,
}

impl<'a> LoggedReading<'a> {
    pub fn read(reader: &mut BinaryReader<'a>) -> Option<Self> {
        Some(LoggedReading {
            node: reader.read_u32()? as usize,
            node_id: reader.read_string()?,
            path: reader.read_string()?,
            time_ms: reader.read_i64()?,
            value: reader.read_data_value()?,
        })
    }
}
