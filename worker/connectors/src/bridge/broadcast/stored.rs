//! Encodes a broadcast table (one that a parent copies to its child sites) as compressed protobuf, for checkpoints and
//! for the network. Also defines the size and the hash of a row, on which both ends must agree.

use crate::error::{Error, ErrorContext, Result};
use ef_proto::connector::{BroadcastOptions, ConnectorSpec};
use ef_proto::keys::hash_bytes;
use ef_proto::wire::generated::bridge::StoredTable;
use prost::Message;
use std::io::Read;

/// The size limit of a published table, over all sites.
pub const TABLE_BYTES_MAX: usize = 64 << 20;

/// The size of a row as the limits count it, with a fixed 64 bytes for bookkeeping.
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
    let error_message = || "the rows of a broadcast table cannot be decoded".to_owned();
    let mut decompressed = Vec::new();

    // The limit guards against damaged input. It allows for deleted keys, which take at most as much as the rows.
    let mut decoder = zstd::Decoder::with_buffer(bytes).corrupt(error_message)?.take(4 * TABLE_BYTES_MAX as u64);
    decoder.read_to_end(&mut decompressed).corrupt(error_message)?;

    // Decoding from a slice copies each row, so that a single old row does not keep its whole message in memory.
    StoredTable::decode(decompressed.as_slice()).corrupt(error_message)
}

pub fn decode_options(spec: &ConnectorSpec) -> Result<BroadcastOptions> {
    BroadcastOptions::of_spec(spec).ok_or_else(|| Error::invalid("the options of a broadcast table cannot be decoded"))
}
