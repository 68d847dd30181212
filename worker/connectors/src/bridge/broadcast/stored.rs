//! The bytes of a broadcast table in checkpoints and on the link, and the size and the hash of a row.

use crate::error::{Error, ErrorContext, Result};
use ef_proto::connector::{BroadcastOptions, ConnectorSpec};
use ef_proto::keys::hash_bytes;
use ef_proto::wire::generated::bridge::StoredTable;
use prost::Message;
use std::io::Read;

/// The size limit of a published table, over all sites.
pub const TABLE_BYTES_MAX: usize = 64 << 20;

/// The size of a row, as the limits count it.
pub fn row_bytes(key: &[u8], row: &[u8]) -> usize {
    key.len() + row.len() + 64
}

/// A row's share of its table's checksum, which is the wrapping sum over all rows.
pub fn row_hash(key: &[u8], row: &[u8]) -> u64 {
    hash_bytes(&[hash_bytes(key).to_le_bytes(), hash_bytes(row).to_le_bytes()].concat())
}

pub fn encode(table: &StoredTable) -> Vec<u8> {
    zstd::bulk::compress(&table.encode_to_vec(), 1).expect("the output buffer fits any input")
}

pub fn decode(bytes: &[u8]) -> Result<StoredTable> {
    let damaged = || "the rows of a broadcast table cannot be decoded".to_owned();
    let mut plain = Vec::new();
    // Deleted keys take at most as much as the rows.
    let mut limited = zstd::Decoder::with_buffer(bytes).corrupt(damaged)?.take(4 * TABLE_BYTES_MAX as u64);
    limited.read_to_end(&mut plain).corrupt(damaged)?;
    // Decoding from a slice copies each row, so that a single old row does not keep its whole message in memory.
    StoredTable::decode(plain.as_slice()).corrupt(damaged)
}

pub fn options(spec: &ConnectorSpec) -> Result<BroadcastOptions> {
    BroadcastOptions::of_spec(spec).ok_or_else(|| Error::invalid("the options of a broadcast table cannot be decoded"))
}
