//! The position up to which the rows of a slot are in Kafka, as stored in the commit marker and in the checkpoint.
//!
//! Both store the newest epoch that is completely in Kafka. If an epoch is sent in several transactions, they also
//! store how many bytes of the next epoch's spool are there. A marker or checkpoint without that number means zero
//! bytes.

use std::fmt;

/// A commit position: all epochs before `epoch` are in Kafka, and `part` of that epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark {
    pub epoch: u64,
    pub part: Part,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// The records in the first this many bytes of the epoch's spool.
    Bytes(u64),
    Whole,
}

/// The prefix of the byte count in the metadata of the marker's offset.
const NEXT_BYTES: &str = "next-epoch-bytes=";

impl Mark {
    pub const fn whole(epoch: u64) -> Mark {
        Mark { epoch, part: Part::Whole }
    }

    /// The bytes of this epoch's spool before the mark; `u64::MAX`: all.
    pub fn end_in(self, epoch: u64) -> u64 {
        match self.part {
            _ if epoch < self.epoch => u64::MAX,
            _ if epoch > self.epoch => 0,
            Part::Bytes(bytes) => bytes,
            Part::Whole => u64::MAX,
        }
    }

    /// The newest complete epoch, and the bytes of the next one. Epochs begin at 1.
    pub fn stored(self) -> (u64, Option<u64>) {
        match self.part {
            Part::Whole => (self.epoch, None),
            Part::Bytes(bytes) => (self.epoch - 1, Some(bytes)),
        }
    }

    pub fn from_stored(whole: u64, next_bytes: Option<u64>) -> Mark {
        next_bytes.map_or(Mark::whole(whole), |bytes| Mark { epoch: whole + 1, part: Part::Bytes(bytes) })
    }

    /// The mark as an offset with metadata, to be committed to a group.
    pub fn to_offset(self) -> (i64, String) {
        let (whole, next_bytes) = self.stored();
        (whole as i64, next_bytes.map_or(String::new(), |bytes| format!("{NEXT_BYTES}{bytes}")))
    }

    /// Parses a committed offset. None: the metadata was written by a newer build.
    pub fn from_offset(offset: i64, metadata: &str) -> Option<Mark> {
        let next_bytes = match metadata {
            "" => None,
            text => Some(text.strip_prefix(NEXT_BYTES)?.parse().ok()?),
        };
        Some(Mark::from_stored(u64::try_from(offset).ok()?, next_bytes))
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.part {
            Part::Whole => write!(f, "epoch {}", self.epoch),
            Part::Bytes(_) => write!(f, "a part of epoch {}", self.epoch),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_ordered_and_read_back_and_an_offset_alone_is_a_whole_epoch() {
        let part = |epoch, bytes| Mark { epoch, part: Part::Bytes(bytes) };
        let ascending = [Mark::whole(0), part(1, 5), part(1, 70), Mark::whole(1), part(2, 1), Mark::whole(7)];
        assert!(ascending.is_sorted());
        for mark in ascending {
            let (offset, metadata) = mark.to_offset();
            assert_eq!(Mark::from_offset(offset, &metadata), Some(mark));
            let (whole, next_bytes) = mark.stored();
            assert_eq!(Mark::from_stored(whole, next_bytes), mark);
        }
        assert_eq!(Mark::whole(7).to_offset(), (7, String::new()));
        assert_eq!(part(8, 9).to_offset(), (7, "next-epoch-bytes=9".to_owned()));
        assert_eq!(Mark::from_offset(7, "something new"), None);
    }
}
