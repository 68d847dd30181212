//! A segment file of the log: its name is the number of its first record, and its header has the log's id.

use super::bad_sectors;
use super::disk::{self, JournalStorage};
use super::extent::{self, LogExtent};
use crate::error::{ErrorContext, Result};
use ef_proto::compact::CompactSort;
use std::fs::File;
use std::io;
use std::path::Path;

const MAGIC: &[u8; 4] = b"EFMs";
const VERSION: u16 = 1;
/// Size of the fixed header: magic number, version, log id, number of the first record, and half the length of the
/// owning connector's state. That state and a checksum follow.
const FIXED: usize = 26;
const SUFFIX: &str = ".log";

/// Maximum size of the connector state in a file header: two bytes for each possible MQTT packet id.
const OWNER_MAX: usize = 2 * 65_536;

/// Maximum size of a file header.
pub const SEGMENT_FRONT: usize = FIXED + OWNER_MAX + 4;

/// The header of a log's segment file: the log's id, the file's first record number, and the owning connector's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentHead {
    pub log: u64,
    pub first: u64,
    /// The state of the connector that writes this log, as of the start of this file. It is stored here because older
    /// files may be deleted.
    pub owner: Vec<u8>,
}

impl SegmentHead {
    pub fn write(&self) -> Vec<u8> {
        let length = self.owner.len();
        assert!(
            length.is_multiple_of(2) && length <= OWNER_MAX,
            "{length} bytes of connector state do not fit into the header of a log file"
        );

        let mut out = Vec::with_capacity(FIXED + length + 4);
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&self.log.to_le_bytes());
        out.extend_from_slice(&self.first.to_le_bytes());
        out.extend_from_slice(&(length as u32 / 2).to_le_bytes());
        out.extend_from_slice(&self.owner);

        let crc = crc32fast::hash(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out
    }

    /// Parses the header, and returns it with its length. `front`: the first [`SEGMENT_FRONT`] bytes of the file, or
    /// all if there are fewer.
    pub fn read(front: &[u8]) -> Option<(SegmentHead, u64)> {
        let head = front.get(..FIXED)?;
        if !head.starts_with(MAGIC) || head[4..6] != VERSION.to_le_bytes() {
            return None;
        }

        let pairs = u32::from_le_bytes(head[22..26].try_into().ok()?) as usize;
        let end = FIXED.checked_add(pairs.checked_mul(2)?)?;
        let crc = u32::from_le_bytes(front.get(end..end.checked_add(4)?)?.try_into().ok()?);
        if crc != crc32fast::hash(&front[..end]) {
            return None;
        }

        let log = u64::from_le_bytes(head[6..14].try_into().ok()?);
        let first = u64::from_le_bytes(head[14..22].try_into().ok()?);
        Some((SegmentHead { log, first, owner: front[FIXED..end].to_vec() }, end as u64 + 4))
    }
}

/// The header of the file that begins with this record. None: it is damaged.
pub fn read_head<D: JournalStorage>(disk: &D, first: u64) -> io::Result<Option<SegmentHead>> {
    Ok(SegmentHead::read(&disk.read(&name_of(first), 0, SEGMENT_FRONT)?).map(|(head, _)| head))
}

/// The id of the log in a directory; None: there is none.
pub fn id_of(directory: &Path) -> Result<Option<u64>> {
    let shown = || format!("log `{}`", directory.display());
    let names = match disk::list(directory) {
        Ok(names) => names,
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        Err(error) => return Err(error).unavailable(shown),
    };

    // An unreadable file is an error only if no other has the id.
    let mut fallback: io::Result<Option<u64>> = Ok(None);
    for name in names.iter().filter(|name| first_of(name).is_some() || *name == extent::FILE) {
        let file = match File::open(directory.join(name)) {
            // The file was deleted, or the log was taken over by another job.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file.unavailable(shown)?,
        };

        match bad_sectors::read_strictly(&file, 0, SEGMENT_FRONT) {
            Ok(front) => {
                if let Some((head, _)) = SegmentHead::read(&front) {
                    return Ok(Some(head.log));
                }
                if let Some(extent) = LogExtent::decode(&front) {
                    fallback = Ok(Some(extent.log));
                }
            }
            Err(error) if matches!(fallback, Ok(None)) => fallback = Err(error),
            Err(_) => {}
        }
    }
    fallback.unavailable(shown)
}

/// The first record of each file, in order.
pub fn numbers<D: JournalStorage>(disk: &D) -> io::Result<Vec<u64>> {
    let mut firsts: Vec<u64> = disk.list()?.iter().filter_map(|name| first_of(name)).collect();
    firsts.compact_sort();
    Ok(firsts)
}

pub fn name_of(first: u64) -> String {
    format!("{first:020}{SUFFIX}")
}

pub fn first_of(name: &str) -> Option<u64> {
    name.strip_suffix(SUFFIX).filter(|digits| digits.len() == 20)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heads_keep_the_owners_bytes_and_are_checked() {
        let head = SegmentHead { log: 77, first: 1 << 40, owner: vec![1, 0, 2, 0, 255, 255] };
        let mut bytes = head.write();
        let length = bytes.len();
        bytes.extend_from_slice(b"what follows");
        assert_eq!(SegmentHead::read(&bytes), Some((head, length as u64)));
        for at in 0..length {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            assert_eq!(SegmentHead::read(&changed), None, "byte {at}");
        }
        assert!((0..length).all(|end| SegmentHead::read(&bytes[..end]).is_none()));
    }
}
