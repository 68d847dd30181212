//! Packs: objects that hold the small state files of several subtasks, for one operator and one checkpoint.
//!
//! A pack is `EFPK`, the version byte 1, and then the contents of its files. Its path ends with `.pack`. In a manifest,
//! a packed file has the path, size and CRC32 of the whole pack, and the name `<name>/<offset>-<length>-<crc32>`, in
//! decimal. So code that copies or deletes files need not know packs.

use super::StateFile;

pub const MAGIC: &[u8] = b"EFPK\x01";
pub const EXTENSION: &str = ".pack";

/// Only operators with at least this parallelism get packs. Others write few objects anyway, and need not wait for each other.
pub const PARALLELISM_MIN: u32 = 16;

/// The position of one file in a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PackEntry<'a> {
    pub name: &'a str,
    pub offset: u32,
    pub length: u32,
    pub crc32: u32,
}

impl PackEntry<'_> {
    /// The file's name in a manifest.
    pub fn encode_name(&self) -> String {
        format!("{}/{}-{}-{}", self.name, self.offset, self.length, self.crc32)
    }
}

impl StateFile {
    pub fn is_packed(&self) -> bool {
        crate::features::CLUSTER && self.path.ends_with(EXTENSION)
    }

    /// None if the file is not packed, or its name is malformed.
    pub fn parse_pack_entry(&self) -> Option<PackEntry<'_>> {
        if !self.is_packed() {
            return None;
        }

        let (name, position) = self.name.split_once('/')?;
        let mut numbers = position.splitn(3, '-').map(|number| number.parse().ok());
        Some(PackEntry { name, offset: numbers.next()??, length: numbers.next()??, crc32: numbers.next()?? })
    }

    /// The size of the file itself, without the other files of its pack.
    pub fn content_bytes(&self) -> u64 {
        self.parse_pack_entry().map_or(self.bytes, |entry| entry.length.into())
    }
}
