//! Finds the intact chunks of a log file, also behind damaged bytes.
//!
//! An undamaged file is read chunk by chunk. After damage, the rest is searched for chunks with a valid checksum. A
//! message may itself contain such chunks, so a match counts only if its record numbers fit between its neighbours.

use super::chunk::{self, CHUNK_HEAD, ChunkHeader};
use super::segment::{SEGMENT_FRONT, SegmentHead};
use std::io;

/// A log file on any disk.
pub struct SegmentFile<'a> {
    /// The number of its first record.
    pub first: u64,
    pub length: u64,
    /// Reads at most this many bytes at an offset.
    pub read: &'a dyn Fn(u64, usize) -> io::Result<Vec<u8>>,
}

/// The intact chunks around a record.
#[derive(Debug, Default)]
pub struct RecordPlace {
    /// The offset and the record number at which the intact chunks before the record end.
    pub intact_bytes: u64,
    pub intact_end: u64,
    /// The offset and the header of the chunk that has the record, or else of the first intact one after it.
    pub chunk: Option<(u64, ChunkHeader)>,
}

impl SegmentFile<'_> {
    /// Passes each intact chunk and sync mark to `visit`, with its offset. Returns the length of the file's header, or
    /// 0 if that is damaged.
    pub fn visit_intact_chunks(&self, visit: &mut dyn FnMut(u64, ChunkHeader, &[u8])) -> io::Result<u64> {
        let start = SegmentHead::read(&(self.read)(0, SEGMENT_FRONT)?).map_or(0, |(_, length)| length);
        let mut at = start;
        let mut next = self.first;
        while let Some(head) = ChunkHeader::read(&(self.read)(at, CHUNK_HEAD)?)
            && head.first == next
            && at + head.bytes as u64 <= self.length
            && let chunk = (self.read)(at, head.bytes)?
            && chunk::is_whole(&chunk)
        {
            visit(at, head, &chunk);
            at += head.bytes as u64;
            next = head.end();
        }

        let rest = (self.read)(at, self.length.saturating_sub(at) as usize)?;
        for (offset, head) in search_chunks(&rest, next) {
            visit(at + offset as u64, head, &rest[offset..offset + head.bytes]);
        }
        Ok(start)
    }

    pub fn locate_record(&self, record: u64) -> io::Result<RecordPlace> {
        let mut place = RecordPlace { intact_end: self.first, ..RecordPlace::default() };
        let start = self.visit_intact_chunks(&mut |at, head, _| {
            if head.end() > record {
                place.chunk.get_or_insert((at, head));
            } else {
                place.intact_bytes = at + head.bytes as u64;
                place.intact_end = head.end();
            }
        })?;

        place.intact_bytes = place.intact_bytes.max(start);
        Ok(place)
    }
}

/// The intact chunks in `bytes`, which begin with damage where record `first` was expected.
fn search_chunks(bytes: &[u8], first: u64) -> Vec<(usize, ChunkHeader)> {
    let mut found: Vec<(usize, ChunkHeader)> = Vec::new();
    let mut searched = 0;
    // The offset and the record number after the last match that was the content of a damaged chunk.
    let mut foreign_end = None;

    while let Some(distance) = memchr::memmem::find(&bytes[searched..], chunk::MAGIC) {
        let at = searched + distance;
        let is_whole = |head: &ChunkHeader| bytes[at..].get(..head.bytes).is_some_and(chunk::is_whole);
        let Some(head) = ChunkHeader::read(&bytes[at..]).filter(is_whole) else {
            searched = at + 1;
            continue;
        };
        searched = at + head.bytes;

        let (intact_bytes, expected) = found.last().map_or((0, first), |(at, last)| (at + last.bytes, last.end()));
        let skipped = &bytes[intact_bytes..at];
        let is_foreign = match ChunkHeader::read(skipped).filter(|damaged| damaged.first == expected) {
            Some(damaged) if damaged.bytes == skipped.len() => false,
            // A successor begins inside the damaged chunk only if that has a wrong length.
            Some(damaged) if damaged.bytes > skipped.len() => {
                head.first != damaged.end() || !chunk::is_whole_but_for_length(skipped)
            }
            _ => foreign_end == Some((at, head.first)),
        };
        if is_foreign || head.first < first {
            foreign_end = Some((searched, head.end()));
            continue;
        }

        // Numbers never fall, so earlier matches with higher ones were foreign, and so were those that adjoin them.
        let mut foreign_start = None;
        while let Some(&(earlier_at, earlier)) = found.last()
            && (earlier.end() > head.first || foreign_start == Some(earlier_at + earlier.bytes))
        {
            foreign_start = Some(earlier_at);
            found.pop();
        }
        found.push((at, head));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::seal;

    fn list_bodies(file: &[u8]) -> Vec<(u64, Vec<u8>)> {
        let read = |at: u64, bytes: usize| Ok(file.iter().skip(at as usize).take(bytes).copied().collect());
        let mut bodies = Vec::new();
        SegmentFile { first: 5, length: file.len() as u64, read: &read }
            .visit_intact_chunks(&mut |_, head, chunk| bodies.push((head.first, chunk[CHUNK_HEAD..].to_vec())))
            .expect("it is in memory");
        bodies
    }

    #[test]
    fn changed_byte_costs_only_its_chunk_even_if_that_contains_another_log() {
        let other_log: Vec<u8> = (0..12).flat_map(|record| seal(record, 1, b"foreign")).collect();
        let records = [(5, b"first".to_vec()), (6, other_log), (7, b"third".to_vec()), (8, b"last".to_vec())];

        for records in [&records[..], &records[..2]] {
            let mut file = SegmentHead { log: 1, first: 5, owner: Vec::new() }.write();
            let mut owners = vec![None; file.len()];
            for (record, body) in records {
                file.extend(seal(*record, 1, body));
                owners.resize(file.len(), Some(*record));
            }

            for (at, owner) in owners.into_iter().enumerate() {
                let mut damaged = file.clone();
                damaged[at] ^= 0x10;
                let intact: Vec<_> = records.iter().filter(|(record, _)| Some(*record) != owner).cloned().collect();
                assert_eq!(list_bodies(&damaged), intact, "byte {at}");
            }
        }
    }
}
