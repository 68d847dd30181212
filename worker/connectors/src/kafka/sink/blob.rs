//! The checkpointed state of a sink's unpublished rows: the Kafka transactional ids of this subtask, their pending
//! checkpoint epochs,
//! and the rows themselves if they are few. Larger amounts are in files of the same checkpoint.

use crate::error::{Error, Result};
use bytes::Bytes;
use prost::Message;

const VERSION: u32 = 1;

/// The checkpointed state of one subtask of the exactly-once Kafka sink: its transactional ids and their unpublished
/// rows.
#[derive(Clone, PartialEq, Message)]
pub struct KafkaSinkState {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(message, repeated, tag = "2")]
    pub slots: Vec<SlotState>,
}

/// The checkpointed state of one Kafka transactional id, including the rows still to be written with it.
#[derive(Clone, PartialEq, Message)]
pub struct SlotState {
    #[prost(string, tag = "1")]
    pub id: String,
    /// The subtask that writes with this Kafka transactional id.
    #[prost(uint32, tag = "2")]
    pub subtask: u32,
    /// The job that the transactional id belongs to. A job that starts from its savepoint takes the id over.
    #[prost(string, tag = "3")]
    pub job: String,
    /// The topic under which the commit marker, a consumer group offset that records the sink's progress, is stored.
    #[prost(string, tag = "4")]
    pub topic: String,
    /// The newest epoch that is known to be completely in Kafka.
    #[prost(uint64, optional, tag = "5")]
    pub committed: Option<u64>,
    /// The unpublished rows, one entry per checkpoint epoch, in ascending order.
    #[prost(message, repeated, tag = "6")]
    pub segments: Vec<SegmentState>,
    /// The epoch of the restored checkpoint. Cleared once it has been compared with the sink's progress marker in Kafka.
    #[prost(uint64, optional, tag = "7")]
    pub unchecked: Option<u64>,
    /// If the oldest unpublished epoch is partly written: how many bytes of its rows are known to be in Kafka.
    #[prost(uint64, optional, tag = "8")]
    pub next_bytes: Option<u64>,
    /// The fork markers that the first transaction of this id has yet to commit.
    #[prost(message, repeated, tag = "9")]
    pub forks: Vec<ForkPoint>,
}

/// A checkpoint after which a new transactional id has begun to write.
#[derive(Clone, PartialEq, Message)]
pub struct ForkPoint {
    /// The transactional id of subtask 0 in that checkpoint.
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
}

/// The rows of one checkpoint epoch that are not in Kafka yet, as a checkpoint stores them: inline, or as the name of a file.
#[derive(Clone, PartialEq, Message)]
pub struct SegmentState {
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    #[prost(uint64, tag = "2")]
    pub rows: u64,
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
    #[prost(uint32, tag = "4")]
    pub crc32: u32,
    /// Name of the checkpoint file that holds the rows. Empty: the rows are stored in the state itself.
    #[prost(string, tag = "5")]
    pub file: String,
    #[prost(bytes = "bytes", tag = "6")]
    pub inline: Bytes,
    /// A random number that the commit marker repeats, if the rows were checkpointed before the marker was checked.
    #[prost(uint64, optional, tag = "7")]
    pub stamp: Option<u64>,
}

impl KafkaSinkState {
    pub fn new(slots: Vec<SlotState>) -> KafkaSinkState {
        KafkaSinkState { version: VERSION, slots }
    }

    pub fn encode(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    pub fn decode(bytes: &[u8]) -> Result<KafkaSinkState> {
        let corrupt = |what: String| Error::corrupt(format!("the checkpoint's state of a kafka sink: {what}"));
        let blob = <KafkaSinkState as Message>::decode(bytes).map_err(|e| corrupt(e.to_string()))?;
        if blob.version != VERSION {
            return Err(corrupt(format!("version {} is not supported, expected version {VERSION}", blob.version)));
        }
        Ok(blob)
    }
}

#[cfg(test)]
mod tests {
    use super::super::spool::{SpoolSegment, SpooledBytes};
    use super::*;

    /// Checkpointed sink state from an older build, which never split an epoch across transactions.
    const BEFORE_PARTS: &str = "\
        080112670a09702d6a2d312d302d311a016a22036f75742804321a08051001180c2081d89e8802320c03010000006b02\
        0000007631323208061090bf0518c096b102204d2a23702d6a2d312d302d312e30303030303030303030303030303030\
        303030362e726f77733803";

    #[test]
    fn checkpoint_from_before_partial_epochs_is_read() {
        let hex = |at: usize| u8::from_str_radix(&BEFORE_PARTS[at..at + 2], 16).expect("hexadecimal");
        let bytes: Vec<u8> = (0..BEFORE_PARTS.len()).step_by(2).map(hex).collect();
        let blob = KafkaSinkState::decode(&bytes).expect("it is read");
        let [slot] = &blob.slots[..] else { panic!("{blob:?}") };
        assert_eq!(
            (slot.id.as_str(), slot.committed, slot.next_bytes, slot.unchecked),
            ("p-j-1-0-1", Some(4), None, Some(3))
        );
        let [inline, file] = &slot.segments[..] else { panic!("{blob:?}") };
        assert_eq!((file.epoch, file.file.as_str()), (6, "p-j-1-0-1.00000000000000000006.rows"));
        let nowhere = std::path::PathBuf::new();
        let segment = SpoolSegment::restore(inline.clone(), None, nowhere, SpooledBytes::default())
            .expect("its rows are in the blob");
        let mut rows = Vec::new();
        let read = segment.each(|record| {
            rows.push((record.key.map(<[u8]>::to_vec), record.value.map(<[u8]>::to_vec)));
            Ok(())
        });
        assert_eq!((read, rows), (Ok(()), vec![(Some(b"k".to_vec()), Some(b"v1".to_vec()))]));
        assert_eq!(blob.encode(), bytes, "and written as it was while no part is there");
    }

    #[test]
    fn blob_reads_back_and_another_version_is_refused() {
        let segment = |epoch, file: &str| SegmentState {
            epoch,
            rows: 3,
            bytes: 9,
            crc32: 7,
            file: file.into(),
            inline: Bytes::from_static(b"rows"),
            stamp: Some(epoch),
        };
        let slot = SlotState {
            id: "p-j-1-0-1".into(),
            subtask: 0,
            job: "j".into(),
            topic: "out".into(),
            committed: Some(4),
            segments: vec![segment(5, ""), segment(6, "000006.rows")],
            unchecked: Some(3),
            next_bytes: Some(1000),
            forks: vec![ForkPoint { id: "p-i-1-0-1".into(), epoch: 2 }],
        };
        let blob = KafkaSinkState::new(vec![slot]);
        assert_eq!(KafkaSinkState::decode(&blob.encode()), Ok(blob.clone()));
        let later = KafkaSinkState { version: 2, ..blob.clone() };
        let error = KafkaSinkState::decode(&later.encode()).expect_err("unknown");
        assert!(error.message.ends_with("version 2 is not supported, expected version 1"), "{error}");
        assert!(KafkaSinkState::decode(&blob.encode()[..20]).is_err(), "torn");
    }
}
