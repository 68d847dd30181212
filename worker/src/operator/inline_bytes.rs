//! A string, bytes value or encoded row in an operator's state. Short ones, as most identifiers and sensor readings
//! are, need no allocation, so that reading them in a large table or tree causes no further cache miss.

use std::cmp::Ordering;
use std::ops::Deref;

/// A row in Arrow's row format. With the enum's tag, its length and an 8-byte timestamp, it fills a 64-byte cache line.
pub type InlineRow = InlineBytes<54>;

/// An owned byte string that stores up to `INLINE_MAX` bytes in place.
#[derive(Clone, PartialEq, Eq)]
pub enum InlineBytes<const INLINE_MAX: usize = 22> {
    /// The length, and the bytes followed by zeros.
    Short(u8, [u8; INLINE_MAX]),
    Long(Box<[u8]>),
}

impl<const INLINE_MAX: usize> InlineBytes<INLINE_MAX> {
    /// The estimated size of its allocation.
    pub fn allocated_bytes(&self) -> usize {
        const ALLOCATOR_OVERHEAD_BYTES: usize = 16;
        if let InlineBytes::Long(bytes) = self { bytes.len() + ALLOCATOR_OVERHEAD_BYTES } else { 0 }
    }
}

impl<const INLINE_MAX: usize> From<&[u8]> for InlineBytes<INLINE_MAX> {
    #[inline]
    fn from(bytes: &[u8]) -> Self {
        let mut short = [0; INLINE_MAX];
        match short.get_mut(..bytes.len()) {
            Some(start) => start.copy_from_slice(bytes),
            None => return InlineBytes::Long(bytes.into()),
        }
        InlineBytes::Short(bytes.len() as u8, short)
    }
}

impl<const INLINE_MAX: usize> Default for InlineBytes<INLINE_MAX> {
    fn default() -> Self {
        InlineBytes::Short(0, [0; INLINE_MAX])
    }
}

impl<const INLINE_MAX: usize> Deref for InlineBytes<INLINE_MAX> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            InlineBytes::Short(length, bytes) => &bytes[..usize::from(*length)],
            InlineBytes::Long(bytes) => bytes,
        }
    }
}

impl<const INLINE_MAX: usize> Ord for InlineBytes<INLINE_MAX> {
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(&**other)
    }
}

impl<const INLINE_MAX: usize> PartialOrd for InlineBytes<INLINE_MAX> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_any_length_compare_as_their_bytes() {
        let values: Vec<Vec<u8>> = (0..30).flat_map(|length| [vec![0; length], vec![7; length]]).collect();
        for (a, b) in values.iter().flat_map(|a| values.iter().map(move |b| (a, b))) {
            let (x, y): (InlineBytes, InlineBytes) = (InlineBytes::from(&a[..]), InlineBytes::from(&b[..]));
            assert_eq!((&*x, x.cmp(&y), x == y), (&a[..], a.cmp(b), a == b));
        }
    }
}
