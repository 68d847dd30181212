//! Storage for keys that do not fit in an i64, indexed by their group number in the `KeyTable`.

use crate::error::{Error, Result};

/// An arena that stores the bytes of many keys in one buffer, addressed by each key's dense index (group number). The
/// bytes of removed keys remain as garbage until they exceed half of the buffer.
#[derive(Default)]
pub struct KeyArena {
    bytes: Vec<u8>,
    spans: Vec<(u32, u32)>,
    garbage: usize,
}

/// Compares byte strings. Short ones, as most keys are, use two possibly overlapping loads, which is cheaper than calling memcmp.
#[inline(always)]
pub fn same_bytes(a: &[u8], b: &[u8]) -> bool {
    fn words<const N: usize>(bytes: &[u8]) -> Option<(&[u8; N], &[u8; N])> {
        Some((bytes.first_chunk()?, bytes.last_chunk()?))
    }
    match a.len() {
        len if len != b.len() => false,
        4..=8 => words::<4>(a) == words::<4>(b),
        9..=16 => words::<8>(a) == words::<8>(b),
        _ => a == b,
    }
}

/// The length value that marks a removed key's entry in the arena.
const DEAD: u32 = u32::MAX;

impl KeyArena {
    #[inline(always)]
    pub fn get(&self, group: u32) -> &[u8] {
        let (start, len) = self.spans[group as usize];
        &self.bytes[start as usize..start as usize + len as usize]
    }

    /// Prefetches the position of a key's bytes. Once that is cached, `prefetch_bytes` can find them without waiting.
    #[inline(always)]
    pub fn prefetch_span(&self, group: u32) {
        super::prefetch(self.spans.as_ptr().wrapping_add(group as usize));
    }

    #[inline(always)]
    pub fn prefetch_bytes(&self, group: u32) {
        super::prefetch(self.bytes.as_ptr().wrapping_add(self.spans[group as usize].0 as usize));
    }

    pub fn set(&mut self, group: u32, bytes: &[u8]) -> Result<()> {
        if self.garbage > 4096 && self.garbage * 2 > self.bytes.len() {
            self.compact();
        }

        let start = u32::try_from(self.bytes.len())
            .ok()
            .filter(|start| start.checked_add(bytes.len() as u32).is_some())
            .ok_or_else(|| {
                Error::invalid(
                    "the keys of one subtask are over 4 GiB: use more parallelism or the rocksdb state backend",
                )
            })?;

        self.bytes.extend_from_slice(bytes);
        if self.spans.len() <= group as usize {
            self.spans.resize(group as usize + 1, (0, DEAD));
        }

        self.spans[group as usize] = (start, bytes.len() as u32);
        Ok(())
    }

    pub fn remove(&mut self, group: u32) {
        let span = &mut self.spans[group as usize];
        self.garbage += span.1 as usize;
        *span = (0, DEAD);
    }

    fn compact(&mut self) {
        let mut bytes = Vec::with_capacity(self.bytes.len());
        for span in self.spans.iter_mut().filter(|span| span.1 != DEAD) {
            let start = bytes.len() as u32;
            bytes.extend_from_slice(&self.bytes[span.0 as usize..span.0 as usize + span.1 as usize]);
            span.0 = start;
        }
        self.bytes = bytes;
        self.garbage = 0;
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
        self.spans.clear();
        self.garbage = 0;
    }

    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.spans.capacity() * 8
    }
}
