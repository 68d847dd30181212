//! A chunk: records with a common checksum, in the same format in memory, in files and on the wire. No I/O.
//!
//! The checksum covers the whole chunk, so that an incomplete write is never read as a record. A chunk without records
//! is a sync mark: all records before its number were durable before it was written.

pub(super) const MAGIC: &[u8; 4] = b"EFMc";
/// Size of a chunk header: magic number, size of the body, number of the first record, number of records, and checksum
/// of everything else.
pub const CHUNK_HEAD: usize = 24;

/// The parsed header of a chunk: a group of log records with one checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkHeader {
    /// Length of the whole chunk.
    pub bytes: usize,
    pub first: u64,
    pub count: u32,
}

impl ChunkHeader {
    /// The number after the last record.
    pub fn end(&self) -> u64 {
        self.first.saturating_add(self.count.into())
    }

    /// Parses a header. None: these bytes are not a chunk header.
    pub fn read(head: &[u8]) -> Option<ChunkHeader> {
        let head = head.get(..CHUNK_HEAD)?;
        let first = u64::from_le_bytes(head[8..16].try_into().ok()?);
        let count = u32::from_le_bytes(head[16..20].try_into().ok()?);
        let bytes = CHUNK_HEAD.checked_add(u32::from_le_bytes(head[4..8].try_into().ok()?) as usize)?;
        let is_head = head.starts_with(MAGIC) && (count > 0 || bytes == CHUNK_HEAD);
        is_head.then_some(ChunkHeader { bytes, first, count })
    }
}

/// Builds a chunk of `count` records with this body.
pub fn seal(first: u64, count: u32, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(CHUNK_HEAD + body.len());
    bytes.resize(CHUNK_HEAD, 0);
    bytes.extend_from_slice(body);
    seal_filled(first, count, bytes)
}

/// Builds a chunk in place, without the copy that [`seal`] makes: `bytes` are [`CHUNK_HEAD`] placeholder bytes, then the body.
pub fn seal_filled(first: u64, count: u32, mut bytes: Vec<u8>) -> Vec<u8> {
    let body = u32::try_from(bytes.len() - CHUNK_HEAD).expect("the owner ends a chunk long before 4 GiB");
    bytes[..4].copy_from_slice(MAGIC);
    bytes[4..8].copy_from_slice(&body.to_le_bytes());
    bytes[8..16].copy_from_slice(&first.to_le_bytes());
    bytes[16..20].copy_from_slice(&count.to_le_bytes());
    let crc = checksum(&bytes);
    bytes[20..24].copy_from_slice(&crc.to_le_bytes());
    bytes
}

pub(super) fn mark(durable: u64) -> Vec<u8> {
    seal(durable, 0, &[])
}

/// Whether these bytes are one complete and undamaged chunk.
pub fn is_whole(chunk: &[u8]) -> bool {
    ChunkHeader::read(chunk).is_some_and(|head| head.bytes == chunk.len())
        && u32::from_le_bytes([chunk[20], chunk[21], chunk[22], chunk[23]]) == checksum(chunk)
}

/// Whether these bytes, which begin with a header, would be an undamaged chunk if the header had their length.
pub(super) fn is_whole_but_for_length(chunk: &[u8]) -> bool {
    let mut corrected = chunk.to_vec();
    corrected[4..8].copy_from_slice(&((chunk.len() - CHUNK_HEAD) as u32).to_le_bytes());
    is_whole(&corrected)
}

/// The first record, the number of records, and the body. None: these bytes are not one complete chunk with records.
pub fn parse_chunk(chunk: &[u8]) -> Option<(u64, u32, &[u8])> {
    let head = ChunkHeader::read(chunk).filter(|head| head.count > 0 && is_whole(chunk))?;
    Some((head.first, head.count, &chunk[CHUNK_HEAD..]))
}

fn checksum(chunk: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&chunk[..20]);
    hasher.update(&chunk[CHUNK_HEAD..]);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_changed_or_missing_byte_of_a_chunk_goes_unseen() {
        let sealed = seal(7, 2, b"temperature");
        assert_eq!(parse_chunk(&sealed), Some((7, 2, &b"temperature"[..])));
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 0x10;
            assert!(parse_chunk(&changed).is_none(), "byte {at}");
            assert!(parse_chunk(&sealed[..at]).is_none(), "cut at {at}");
        }
        assert!(is_whole(&mark(7)) && parse_chunk(&mark(7)).is_none());
    }
}
