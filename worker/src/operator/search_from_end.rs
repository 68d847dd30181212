//! Exponential search from the end: rows arrive nearly in time order, and a key may have thousands of buffered rows.

/// Returns the first index below `len` for which `is_before` is false, like `slice::partition_point`.
#[inline]
pub fn partition_point_from_end(len: usize, is_before: impl Fn(usize) -> bool) -> usize {
    let mut low = 0;
    let mut high = len;
    let mut step = 1;

    // Step backwards, twice as far each time, until the index lies in `low..=high`. Then bisect that range.
    while high > 0 {
        let probe = high.saturating_sub(step);
        if is_before(probe) {
            low = probe + 1;
            break;
        }
        high = probe;
        step *= 2;
    }

    while low < high {
        let middle = low.midpoint(high);
        if is_before(middle) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

/// Like [`partition_point_from_end`], for an index that is probably near the start.
#[inline]
pub fn partition_point_from_start(len: usize, is_before: impl Fn(usize) -> bool) -> usize {
    len - partition_point_from_end(len, |index| !is_before(len - 1 - index))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_every_index_for_every_length() {
        for len in 0..70 {
            for place in 0..=len {
                assert_eq!(partition_point_from_end(len, |at| at < place), place, "of {len}");
                assert_eq!(partition_point_from_start(len, |at| at < place), place, "of {len}");
            }
        }
    }
}
