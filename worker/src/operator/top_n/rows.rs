//! The rows that a Top-N retains for one key, in rank order.
//!
//! At first all rows are in a sorted tree. But most rows of a large changelog are retracted before they come near the
//! top, so sorting them is wasted. The first retraction among many rows therefore builds a hash index of all rows. From
//! then on, the tree holds only those up to a boundary row, somewhat beyond the top N. Choosing a new boundary takes
//! linear time, but is needed only after a proportional number of changes.

use crate::operator::counted_tree::CountedTree;
use foldhash::fast::FixedState;
use hashbrown::HashTable;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::sync::Arc;

/// Up to this many rows, the row to retract is found by a scan.
const SCANNED_MAX: usize = 32;

/// When the boundary moves, one in this many rows is sorted in addition to the top N, as a reserve for retractions.
const SORTED_FRACTION: usize = 32;

/// The boundary also moves once the tree has this many times the rows that it should have.
const SORTED_EXCESS_FACTOR: usize = 4;

/// The bytes of a sort key that are compared without reading the row's memory.
const PREFIX_BYTES: usize = 15;

/// A Top-N row: its encoded sort key followed by its encoded data.
#[derive(Clone)]
pub struct RankedRow {
    /// The start of the sort key, and a last byte that is 1 if it is longer.
    sort_prefix: [u64; 2],
    /// Orders rows with equal sort keys. Unique among the rows of a key.
    tie_breaker: i64,
    pub bytes: Arc<[u8]>,
    /// The length of the sort key.
    pub sort_key_len: u32,
}

impl RankedRow {
    pub fn new(bytes: Arc<[u8]>, sort_key_len: u32, tie_breaker: i64) -> RankedRow {
        RankedRow {
            sort_prefix: pack_sort_key_prefix(&bytes[..sort_key_len as usize]),
            tie_breaker,
            bytes,
            sort_key_len,
        }
    }

    pub fn sort_key(&self) -> &[u8] {
        &self.bytes[..self.sort_key_len as usize]
    }

    pub fn row_data(&self) -> &[u8] {
        &self.bytes[self.sort_key_len as usize..]
    }

    /// Reads the flag in the last byte of `sort_prefix`.
    #[inline]
    fn is_prefix_whole_sort_key(&self) -> bool {
        let [_, low_half] = self.sort_prefix;
        low_half & 1 == 0
    }
}

/// Builds a row's `sort_prefix`. Padding a short key with zeros keeps the order, because no sort key is a prefix of
/// another.
fn pack_sort_key_prefix(sort_key: &[u8]) -> [u64; 2] {
    let mut sort_prefix = [0; 16];
    let length = sort_key.len().min(PREFIX_BYTES);
    sort_prefix[..length].copy_from_slice(&sort_key[..length]);
    sort_prefix[PREFIX_BYTES] = u8::from(sort_key.len() > PREFIX_BYTES);
    let sort_prefix = u128::from_be_bytes(sort_prefix);
    [(sort_prefix >> 64) as u64, sort_prefix as u64]
}

/// A total order of the rows of one key.
pub type RowOrder = fn(&RankedRow, &RankedRow) -> Ordering;

pub const BY_SORT_KEY: RowOrder = |a, b| {
    let is_prefix_whole_key = a.is_prefix_whole_sort_key();
    a.sort_prefix
        .cmp(&b.sort_prefix)
        .then_with(|| if is_prefix_whole_key { Ordering::Equal } else { a.sort_key().cmp(b.sort_key()) })
        .then(a.tie_breaker.cmp(&b.tie_breaker))
};
pub const BY_ARRIVAL: RowOrder = |a, b| a.tie_breaker.cmp(&b.tie_breaker);

/// The rows of one key of a Top-N.
#[derive(Default)]
pub struct RankedRows {
    /// All rows, or those up to the index's boundary. The tree is a multiset: adding a row -1 times removes it.
    sorted_rows: CountedTree<RankedRow>,
    len: usize,
    /// Built for the first retraction among many rows.
    index: Option<Box<RowIndex>>,
}

/// All rows of a key, by their data.
#[derive(Default)]
struct RowIndex {
    rows: HashTable<EqualRows>,
    /// Rows that rank after this one are not sorted.
    boundary: Option<RankedRow>,
}

/// Rows with the same data: the one with the lowest tie breaker, and the tie breakers of the others.
struct EqualRows {
    hash: u64,
    first: RankedRow,
    #[expect(clippy::box_collection, reason = "most rows are unique, and a small entry means fewer cache misses")]
    other_tie_breakers: Option<Box<BTreeSet<i64>>>,
}

fn hash_row_data(data: &[u8]) -> u64 {
    FixedState::default().hash_one(data)
}

impl RowIndex {
    fn insert(&mut self, row: RankedRow) {
        let hash = hash_row_data(row.row_data());
        match self.rows.find_mut(hash, |equal| equal.hash == hash && equal.first.row_data() == row.row_data()) {
            Some(EqualRows { first, other_tie_breakers, .. }) => {
                other_tie_breakers.get_or_insert_default().insert(first.tie_breaker.max(row.tie_breaker));
                first.tie_breaker = first.tie_breaker.min(row.tie_breaker);
            }
            None => {
                let entry = EqualRows { hash, first: row, other_tie_breakers: None };
                self.rows.insert_unique(hash, entry, |equal| equal.hash);
            }
        }
    }

    /// Removes the first row with this data.
    fn remove(&mut self, data: &[u8]) -> Option<RankedRow> {
        let hash = hash_row_data(data);
        let mut entry =
            self.rows.find_entry(hash, |equal| equal.hash == hash && equal.first.row_data() == data).ok()?;
        let EqualRows { first, other_tie_breakers, .. } = entry.get_mut();
        Some(match other_tie_breakers.as_mut().and_then(|other_tie_breakers| other_tie_breakers.pop_first()) {
            // An equal row remains. It takes over the entry, and the old tie breaker is returned with the removed row.
            Some(next) => RankedRow { tie_breaker: std::mem::replace(&mut first.tie_breaker, next), ..first.clone() },
            None => {
                let (removed, _) = entry.remove();
                removed.first
            }
        })
    }

    fn collect_all_rows(&self) -> Vec<RankedRow> {
        let mut rows = Vec::new();
        for EqualRows { first, other_tie_breakers, .. } in &self.rows {
            rows.push(first.clone());
            if let Some(tie_breakers) = other_tie_breakers {
                rows.extend(tie_breakers.iter().map(|&tie_breaker| RankedRow { tie_breaker, ..first.clone() }));
            }
        }
        rows
    }

    fn is_within_boundary(&self, row: &RankedRow, order: RowOrder) -> bool {
        self.boundary.as_ref().is_none_or(|boundary| order(row, boundary).is_le())
    }
}

impl RankedRows {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Calls `visit` for all rows in order.
    pub fn for_each(&self, order: RowOrder, visit: &mut dyn FnMut(&RankedRow)) {
        match &self.index {
            Some(index) if index.boundary.is_some() => {
                sort_rows(index.collect_all_rows(), order).iter().for_each(visit)
            }
            _ => self.sorted_rows.iter().for_each(|(row, _)| visit(row)),
        }
    }

    /// The first `limit` rows. The limit must always be the same.
    pub fn top_rows(&mut self, limit: usize, order: RowOrder) -> Vec<RankedRow> {
        self.adjust_sorted_boundary(limit, order);
        self.sorted_rows.iter().take(limit).map(|(row, _)| row.clone()).collect()
    }

    /// Moves the boundary if too few rows are sorted to know the first `limit`, or far more than needed.
    #[inline]
    fn adjust_sorted_boundary(&mut self, limit: usize, order: RowOrder) {
        let Some(index) = &mut self.index else { return };
        let sorted_count = self.sorted_rows.count_rows() as usize;
        let reserve_count = SCANNED_MAX + self.len / SORTED_FRACTION;
        let target_count = limit.saturating_add(reserve_count);
        let has_too_few = sorted_count < limit.min(self.len);
        let has_too_many = sorted_count / SORTED_EXCESS_FACTOR > target_count;
        if !has_too_few && !has_too_many {
            return;
        }

        let mut rows = index.collect_all_rows();
        index.boundary = None;
        if target_count < rows.len() {
            let (_, boundary, _) = rows.select_nth_unstable_by(target_count, order);
            index.boundary = Some(boundary.clone());
            // The boundary row itself is sorted too.
            rows.truncate(target_count + 1);
        }

        self.sorted_rows = CountedTree::default();
        for row in rows {
            self.sorted_rows.add(row, 1, order);
        }
    }

    /// The first and the last row. Only for a key that keeps no more than its top N, all of which are sorted.
    pub fn first(&self) -> Option<&RankedRow> {
        self.sorted_rows.find_value_at_rank(0).map(|(row, _)| row)
    }

    pub fn last(&self) -> Option<&RankedRow> {
        self.sorted_rows.max_value()
    }

    pub fn insert(&mut self, row: RankedRow, order: RowOrder) {
        self.len += 1;
        if let Some(index) = &mut self.index {
            if !index.is_within_boundary(&row, order) {
                index.insert(row);
                return;
            }
            index.insert(row.clone());
        }
        self.sorted_rows.add(row, 1, order);
    }

    /// Removes a row that [`RankedRows::first`] or [`RankedRows::last`] has returned, and returns its size.
    pub fn remove(&mut self, row: RankedRow, order: RowOrder) -> usize {
        // The index removes the first of several rows with equal data, so remove that same one from the tree.
        let row = self.index.as_mut().and_then(|index| index.remove(row.row_data())).unwrap_or(row);
        self.remove_from_sorted_rows(row, order)
    }

    fn remove_from_sorted_rows(&mut self, row: RankedRow, order: RowOrder) -> usize {
        let bytes = row.bytes.len();
        self.len -= 1;
        self.sorted_rows.add(row, -1, order);
        bytes
    }

    /// Removes the first row with this data, and returns its size.
    pub fn retract_row(&mut self, data: &[u8], order: RowOrder) -> Option<usize> {
        if self.index.is_none() && self.len <= SCANNED_MAX {
            let row = self.sorted_rows.iter().map(|(row, _)| row).find(|row| row.row_data() == data)?.clone();
            return Some(self.remove_from_sorted_rows(row, order));
        }

        let index = self.index.get_or_insert_with(|| {
            let mut index: Box<RowIndex> = Box::default();
            self.sorted_rows.iter().for_each(|(row, _)| index.insert(row.clone()));
            index
        });
        let row = index.remove(data)?;
        if index.is_within_boundary(&row, order) {
            return Some(self.remove_from_sorted_rows(row, order));
        }

        self.len -= 1;
        Some(row.bytes.len())
    }
}

fn sort_rows(mut rows: Vec<RankedRow>, order: RowOrder) -> Vec<RankedRow> {
    rows.sort_unstable_by(order);
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    #[test]
    fn top_rows_equal_those_of_a_sorted_list_while_the_boundary_moves() {
        for (seed, prefix) in (0..12).zip(["", "a long common beginning "].into_iter().cycle()) {
            let rng = &mut SmallRng::seed_from_u64(seed);
            let (mut rows, mut list, mut boundaries) =
                (RankedRows::default(), Vec::<RankedRow>::new(), BTreeSet::new());
            let ties = |rows: &[RankedRow]| rows.iter().map(|row| row.tie_breaker).collect::<Vec<_>>();
            for tie_breaker in 0..3_000 {
                if list.is_empty() || rng.random_bool(if tie_breaker < 1_200 { 0.8 } else { 0.3 }) {
                    let key = format!("{prefix}{:04}", rng.random_range(0..20 << (seed / 2)));
                    let row = RankedRow::new(key.repeat(2).as_bytes().into(), key.len() as u32, tie_breaker);
                    list.insert(list.partition_point(|other| other.sort_key() <= row.sort_key()), row.clone());
                    rows.insert(row, BY_SORT_KEY);
                } else {
                    let at = if rng.random_bool(0.5) { 0 } else { rng.random_range(0..list.len()) };
                    let gone = list.remove(list.partition_point(|other| other.sort_key() < list[at].sort_key()));
                    assert_eq!(rows.retract_row(gone.row_data(), BY_SORT_KEY), Some(gone.bytes.len()));
                }
                assert_eq!(rows.retract_row(b"unknown", BY_SORT_KEY), None);
                assert_eq!(ties(&rows.top_rows(5, BY_SORT_KEY)), ties(&list[..list.len().min(5)]), "seed {seed}");
                boundaries.extend(rows.index.as_ref().and_then(|index| Some(index.boundary.as_ref()?.tie_breaker)));
                if tie_breaker % 100 == 0 {
                    let mut all = Vec::new();
                    rows.for_each(BY_SORT_KEY, &mut |row| all.push(row.tie_breaker));
                    assert_eq!((all, rows.len()), (ties(&list), list.len()), "seed {seed}");
                }
            }
            assert!((2..60).contains(&boundaries.len()), "seed {seed}: {boundaries:?}");
        }
    }
}
