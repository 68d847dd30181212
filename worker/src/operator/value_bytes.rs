//! Writes and reads the integers and byte strings that stored values consist of. All are little endian.

use crate::error::{Error, Result};
use bytes::Buf;

/// Like [`put_bytes`], for the bytes that `write` appends.
pub fn put_with_length(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len() + size_of::<u32>();
    out.resize(start, 0);
    write(out);

    let length = (out.len() - start) as u32;
    out[start - size_of::<u32>()..start].copy_from_slice(&length.to_le_bytes());
}

/// Appends length-prefixed bytes.
pub fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes);
}

pub fn take_bytes(input: &mut &[u8]) -> Result<Box<[u8]>> {
    take_slice(input).map(Box::from)
}

pub fn take_slice<'a>(input: &mut &'a [u8]) -> Result<&'a [u8]> {
    let length = take_u32(input)? as usize;
    input.split_off(..length).ok_or_else(truncated_value_error)
}

pub fn take_u32(input: &mut &[u8]) -> Result<u32> {
    input.try_get_u32_le().map_err(|_| truncated_value_error())
}

pub fn take_i64(input: &mut &[u8]) -> Result<i64> {
    input.try_get_i64_le().map_err(|_| truncated_value_error())
}

pub fn truncated_value_error() -> Error {
    Error::corrupt("a value of an operator's state is cut short")
}
