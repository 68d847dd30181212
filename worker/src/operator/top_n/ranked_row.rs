//! A row of a Top-N, owned or borrowed, and the orders in which the rows of a key are ranked.

use std::cmp::Ordering;
use std::ops::Deref;
use std::sync::Arc;

/// The bytes of a sort key that are compared without reading the row's memory.
const PREFIX_BYTES: usize = 15;

/// A Top-N row: its encoded sort key followed by its encoded data.
#[derive(Clone)]
pub struct RankedRow<B = Arc<[u8]>> {
    /// The start of the sort key, and a last byte that is 1 if it is longer.
    sort_prefix: [u64; 2],
    /// Orders rows with equal sort keys. Unique among the rows of a key.
    pub tie_breaker: i64,
    pub bytes: B,
    /// The length of the sort key.
    pub sort_key_len: u32,
}

pub type BorrowedRow<'a> = RankedRow<&'a [u8]>;

impl<B: Deref<Target = [u8]>> RankedRow<B> {
    #[inline]
    pub fn new(bytes: B, sort_key_len: u32, tie_breaker: i64) -> RankedRow<B> {
        RankedRow { sort_prefix: pack_sort_key_prefix(&bytes, sort_key_len as usize), tie_breaker, bytes, sort_key_len }
    }

    pub fn sort_key(&self) -> &[u8] {
        &self.bytes[..self.sort_key_len as usize]
    }

    pub fn row_data(&self) -> &[u8] {
        &self.bytes[self.sort_key_len as usize..]
    }

    pub fn to_shared(&self) -> RankedRow {
        self.with_bytes(Arc::from(&*self.bytes))
    }

    fn with_bytes<C>(&self, bytes: C) -> RankedRow<C> {
        RankedRow {
            sort_prefix: self.sort_prefix,
            tie_breaker: self.tie_breaker,
            bytes,
            sort_key_len: self.sort_key_len,
        }
    }

    /// Reads the flag in the last byte of `sort_prefix`.
    #[inline]
    fn is_prefix_whole_sort_key(&self) -> bool {
        let [_, low_half] = self.sort_prefix;
        low_half & 1 == 0
    }
}

impl RankedRow {
    pub fn as_borrowed(&self) -> BorrowedRow<'_> {
        self.with_bytes(&*self.bytes)
    }
}

/// Builds a row's `sort_prefix`. Padding a short key with zeros keeps the order, because no sort key is a prefix of
/// another.
#[inline]
fn pack_sort_key_prefix(row: &[u8], sort_key_len: usize) -> [u64; 2] {
    // Masking out the data is faster than a copy of variable length.
    let first_bytes = row.first_chunk().copied().unwrap_or_else(|| {
        let mut padded = [0; 16];
        padded[..row.len()].copy_from_slice(row);
        padded
    });
    let mask = !(u128::MAX >> (8 * sort_key_len.min(PREFIX_BYTES)));
    let sort_prefix = (u128::from_be_bytes(first_bytes) & mask) | u128::from(sort_key_len > PREFIX_BYTES);
    [(sort_prefix >> 64) as u64, sort_prefix as u64]
}

/// A total order of the rows of one key.
#[derive(Clone, Copy, PartialEq)]
pub enum RowOrder {
    BySortKey,
    ByArrival,
}

impl RowOrder {
    #[inline]
    pub fn compare(
        self,
        a: &RankedRow<impl Deref<Target = [u8]>>,
        b: &RankedRow<impl Deref<Target = [u8]>>,
    ) -> Ordering {
        let by_arrival = a.tie_breaker.cmp(&b.tie_breaker);
        if self == RowOrder::ByArrival {
            return by_arrival;
        }

        a.sort_prefix
            .cmp(&b.sort_prefix)
            .then_with(|| if a.is_prefix_whole_sort_key() { Ordering::Equal } else { a.sort_key().cmp(b.sort_key()) })
            .then(by_arrival)
    }
}
