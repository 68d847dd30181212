//! The framing of a message that is stored or passed as bytes: a four-letter magic, a version byte, the protobuf body,
//! and the little-endian CRC32 of all that. Protobuf alone would not detect a message that is truncated between two
//! fields.

use prost::Message;

/// The magic bytes and version with which one kind of protobuf message is framed and checksummed.
pub(crate) struct MessageFraming {
    /// The name of this kind of message, such as "checkpoint manifest". It is used in error messages.
    pub what: &'static str,
    pub magic: &'static str,
    pub version: u8,
}

const CRC_BYTES: usize = 4;

impl MessageFraming {
    pub fn seal(&self, body: &impl Message) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.magic.len() + 1 + body.encoded_len() + CRC_BYTES);
        bytes.extend_from_slice(self.magic.as_bytes());
        bytes.push(self.version);
        body.encode(&mut bytes).expect("a vector grows as needed");
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Verifies the magic, version and checksum of a framed message, and decodes it. Rejects truncated or altered bytes.
    pub fn open<M: Message + Default>(&self, bytes: &[u8]) -> Result<M, String> {
        let MessageFraming { what, magic, version } = self;
        let (content, crc) = bytes
            .split_last_chunk::<CRC_BYTES>()
            .ok_or_else(|| format!("a {what} of {} bytes is truncated", bytes.len()))?;
        let written = u32::from_le_bytes(*crc);
        let found = crc32fast::hash(content);
        let Some([of, body @ ..]) = content.strip_prefix(magic.as_bytes()) else {
            return Err(format!("not a {what}: it does not start with `{magic}`"));
        };

        if written != found {
            return Err(format!("the {what}'s crc32 is {found:08x}, but the stored checksum is {written:08x}"));
        }
        if of != version {
            return Err(format!("{what} version {of} is not known; this version of EdgeFlow reads version {version}"));
        }
        M::decode(body).map_err(|e| format!("not a {what}: {e}"))
    }
}
