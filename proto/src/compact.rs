//! Sorts and collects with little machine code, for code of the runtime `core` that does not run for each row.
//!
//! The standard library compiles about 4 kB for each call of a sort, and as much for each `collect` into a `BTreeMap` or a
//! `BTreeSet`, which sorts first.

use std::cmp::Ordering;

/// A stable sort whose code all callers share.
pub trait CompactSort<T> {
    fn compact_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering);

    fn compact_sort_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        self.compact_sort_by(|a, b| key(a).cmp(&key(b)));
    }

    fn compact_sort(&mut self)
    where
        T: Ord,
    {
        self.compact_sort_by(T::cmp);
    }
}

impl<T> CompactSort<T> for [T] {
    fn compact_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        let mut destinations = rank_items(self.len(), &|a, b| compare(&self[a], &self[b]));

        // Each swap puts one item in its place.
        for index in 0..self.len() {
            while destinations[index] != index {
                let destination = destinations[index];
                self.swap(index, destination);
                destinations.swap(index, destination);
            }
        }
    }
}

/// Returns the sorted position of each of `count` items, which `compare` takes by their indexes.
#[inline(never)]
fn rank_items(count: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sorted: Vec<usize> = (0..count).collect();
    sorted.sort_by(|a, b| compare(*a, *b));

    let mut ranks = vec![0; count];
    for (rank, index) in sorted.into_iter().enumerate() {
        ranks[index] = rank;
    }
    ranks
}

pub trait CompactCollect: Iterator + Sized {
    /// Like `collect`, but inserts the items one by one.
    fn compact_collect<C: Default + Extend<Self::Item> + IntoIterator<Item = Self::Item>>(self) -> C {
        let mut collection = C::default();
        collection.extend(self);
        collection
    }
}

impl<I: Iterator> CompactCollect for I {}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn results_equal_those_of_the_standard_library(mut pairs in prop::collection::vec((0..9u8, any::<u8>()), 0..60)) {
            let collected: BTreeMap<u8, u8> = pairs.iter().copied().compact_collect();
            prop_assert_eq!(collected, pairs.iter().copied().collect::<BTreeMap<_, _>>());

            let mut expected = pairs.clone();
            expected.sort_by_key(|pair| pair.0);
            pairs.compact_sort_by_key(|pair| pair.0);
            prop_assert_eq!(pairs, expected);
        }
    }
}
