//! The position up to which the rows of a transactional id are in Kafka, as stored in the commit marker and in the checkpoint.
//!
//! Both store the newest epoch that is completely in Kafka. If an epoch is sent in several transactions, they also
//! store how many bytes of the next epoch's spool are there. A marker or checkpoint without that number means zero
//! bytes.

use std::fmt;

/// How far a sink's rows are committed in Kafka: all checkpoint epochs before `epoch`, and `part` of that epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommitPosition {
    pub epoch: u64,
    pub part: EpochPart,
}

/// A position that is committed in Kafka, with the stamp of the rows of its epoch, if they have one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitMarker {
    pub position: CommitPosition,
    pub stamp: Option<u64>,
}

/// How much of the rows of one checkpoint epoch is committed in Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EpochPart {
    /// Only the records within the first this many bytes of the epoch's buffered rows are committed.
    Bytes(u64),
    Whole,
}

/// The sink records its progress as a consumer group offset. In that offset's metadata, this prefix precedes the byte
/// count of a partly written epoch.
const NEXT_BYTES: &str = "next-epoch-bytes=";

impl CommitPosition {
    pub const fn whole(epoch: u64) -> CommitPosition {
        CommitPosition { epoch, part: EpochPart::Whole }
    }

    /// How many bytes of this epoch's buffered rows lie before the commit position; `u64::MAX`: all.
    pub fn end_in(self, epoch: u64) -> u64 {
        match self.part {
            _ if epoch < self.epoch => u64::MAX,
            _ if epoch > self.epoch => 0,
            EpochPart::Bytes(bytes) => bytes,
            EpochPart::Whole => u64::MAX,
        }
    }

    /// The position as it is stored: the newest epoch that is completely in Kafka, and how many bytes of the next one
    /// are. Epochs begin at 1.
    pub fn stored(self) -> (u64, Option<u64>) {
        match self.part {
            EpochPart::Whole => (self.epoch, None),
            EpochPart::Bytes(bytes) => (self.epoch - 1, Some(bytes)),
        }
    }

    pub fn from_stored(whole: u64, next_bytes: Option<u64>) -> CommitPosition {
        next_bytes.map_or(CommitPosition::whole(whole), |bytes| CommitPosition {
            epoch: whole + 1,
            part: EpochPart::Bytes(bytes),
        })
    }

    /// The position as an offset with metadata, to be committed to the consumer group that records the sink's progress.
    pub fn to_offset(self) -> (i64, String) {
        let (whole, next_bytes) = self.stored();
        (whole as i64, next_bytes.map_or(String::new(), |bytes| format!("{NEXT_BYTES}{bytes}")))
    }

    /// Parses a committed offset. None: the metadata was written by a newer build.
    pub fn from_offset(offset: i64, metadata: &str) -> Option<CommitPosition> {
        let next_bytes = match metadata {
            "" => None,
            text => Some(text.strip_prefix(NEXT_BYTES)?.parse().ok()?),
        };
        Some(CommitPosition::from_stored(u64::try_from(offset).ok()?, next_bytes))
    }
}

impl fmt::Display for CommitPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.part {
            EpochPart::Whole => write!(f, "epoch {}", self.epoch),
            EpochPart::Bytes(_) => write!(f, "a part of epoch {}", self.epoch),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_ordered_and_read_back_and_an_offset_alone_is_a_whole_epoch() {
        let part = |epoch, bytes| CommitPosition { epoch, part: EpochPart::Bytes(bytes) };
        let ascending = [
            CommitPosition::whole(0),
            part(1, 5),
            part(1, 70),
            CommitPosition::whole(1),
            part(2, 1),
            CommitPosition::whole(7),
        ];
        assert!(ascending.is_sorted());
        for mark in ascending {
            let (offset, metadata) = mark.to_offset();
            assert_eq!(CommitPosition::from_offset(offset, &metadata), Some(mark));
            let (whole, next_bytes) = mark.stored();
            assert_eq!(CommitPosition::from_stored(whole, next_bytes), mark);
        }
        assert_eq!(CommitPosition::whole(7).to_offset(), (7, String::new()));
        assert_eq!(part(8, 9).to_offset(), (7, "next-epoch-bytes=9".to_owned()));
        assert_eq!(CommitPosition::from_offset(7, "something new"), None);
    }
}
