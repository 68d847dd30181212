//! A string or bytes value in an accumulator. Short ones, as most identifiers are, need no allocation, so that comparing
//! them in a large table or tree causes no further cache miss.

use std::cmp::Ordering;
use std::ops::Deref;

const INLINE_MAX: usize = 22;

/// An owned byte string that stores up to 22 bytes in place.
#[derive(Clone, PartialEq, Eq)]
pub enum InlineBytes {
    /// The length, and the bytes followed by zeros.
    Short(u8, [u8; INLINE_MAX]),
    Long(Box<[u8]>),
}

impl InlineBytes {
    /// The estimated size of its allocation.
    pub fn allocated_bytes(&self) -> usize {
        if let InlineBytes::Long(bytes) = self { bytes.len() + 16 } else { 0 }
    }
}

impl From<&[u8]> for InlineBytes {
    #[inline]
    fn from(bytes: &[u8]) -> InlineBytes {
        let mut short = [0; INLINE_MAX];
        match short.get_mut(..bytes.len()) {
            Some(start) => start.copy_from_slice(bytes),
            None => return InlineBytes::Long(bytes.into()),
        }
        InlineBytes::Short(bytes.len() as u8, short)
    }
}

impl Default for InlineBytes {
    fn default() -> InlineBytes {
        InlineBytes::Short(0, [0; INLINE_MAX])
    }
}

impl Deref for InlineBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            InlineBytes::Short(length, bytes) => &bytes[..usize::from(*length)],
            InlineBytes::Long(bytes) => bytes,
        }
    }
}

impl Ord for InlineBytes {
    fn cmp(&self, other: &InlineBytes) -> Ordering {
        (**self).cmp(&**other)
    }
}

impl PartialOrd for InlineBytes {
    fn partial_cmp(&self, other: &InlineBytes) -> Option<Ordering> {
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
            let (x, y) = (InlineBytes::from(&a[..]), InlineBytes::from(&b[..]));
            assert_eq!((&*x, x.cmp(&y), x == y), (&a[..], a.cmp(b), a == b));
        }
    }
}
