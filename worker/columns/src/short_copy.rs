//! Copies short values, such as identifiers, without a call to `memcpy` or a branch on their length.

/// The spare bytes that both buffers need after a value for the fast copy.
pub const COPY_SLACK: usize = 32;

/// Copies the first `length` bytes. It may overwrite up to [`COPY_SLACK`] bytes after them.
#[inline(always)]
pub fn copy_prefix(to: &mut [u8], from: &[u8], length: usize) {
    match (to.first_chunk_mut::<COPY_SLACK>(), from.first_chunk()) {
        (Some(to), Some(from)) if length <= COPY_SLACK => *to = *from,
        _ => to[..length].copy_from_slice(&from[..length]),
    }
}
