//! The file `extent` lists which records a log has promised to keep. With it, a truncated or missing log file is known to
//! be damage, and not an unfinished write. It also has the log's id, in case the files' headers are damaged.
//!
//! It is overwritten after each sync of the log, but not synced itself. After a power loss its end may therefore be
//! too low, but never too high. Earlier releases wrote none.

use super::chunk::{CHUNK_HEAD, parse_chunk, seal};

pub const FILE: &str = "extent";
pub const BYTES: usize = CHUNK_HEAD + 16;

/// The id of a log, and its durable records `first..end`.
#[derive(Clone, Copy, Debug)]
pub struct LogExtent {
    pub log: u64,
    pub first: u64,
    pub end: u64,
}

impl LogExtent {
    /// The file is a chunk, for the sake of its checksum.
    pub fn encode(&self) -> Vec<u8> {
        seal(self.first, 1, [self.log.to_le_bytes(), self.end.to_le_bytes()].as_flattened())
    }

    /// None: the bytes are damaged.
    pub fn decode(bytes: &[u8]) -> Option<LogExtent> {
        let (first, _, body) = parse_chunk(bytes)?;
        let [log, end] = body.as_chunks::<8>().0 else { return None };
        Some(LogExtent { log: u64::from_le_bytes(*log), first, end: u64::from_le_bytes(*end) })
    }
}
