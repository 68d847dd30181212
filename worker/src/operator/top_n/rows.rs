//! The rows that a Top-N retains for one key, in rank order.
//!
//! At first all rows are in a sorted tree. But most rows of a large changelog are retracted before they come near the
//! top, so sorting them is wasted. The first retraction among many rows therefore builds a hash index of all rows. From
//! then on, the tree holds only those up to a boundary row, somewhat beyond the top N. Moving the boundary out takes
//! linear time, but is needed only after a proportional number of changes.

use super::ranked_row::{BorrowedRow, RankedRow, RowOrder};
use super::row_set::{RowSet, hash_row_data};
use crate::operator::counted_tree::CountedTree;

/// Up to this many rows, the row to retract is found by a scan.
const SCANNED_MAX: usize = 32;

/// After a shortage, one in this many rows is sorted in addition to the top N, as a reserve for retractions.
const SORTED_FRACTION: usize = 64;

/// The boundary also moves once the tree has this many times the rows that it should have.
const SORTED_EXCESS_FACTOR: usize = 3;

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
    rows: RowSet,
    /// Rows that rank after this one are not sorted.
    boundary: Option<RankedRow>,
    /// Whether retractions have ever used up the sorted rows. Until then, a small reserve is enough.
    has_run_short: bool,
}

#[inline]
fn is_within_boundary(row: &BorrowedRow<'_>, boundary: Option<&RankedRow>, order: RowOrder) -> bool {
    boundary.is_none_or(|boundary| order.compare(row, boundary).is_le())
}

fn add_sorted_row(sorted_rows: &mut CountedTree<RankedRow>, row: RankedRow, count_change: i64, order: RowOrder) {
    sorted_rows.add(row, count_change, |a, b| order.compare(a, b));
}

/// Returns the first `count` rows in order. Selecting them takes linear time, and memory for only twice as many.
fn select_first_rows(rows: &RowSet, count: usize, order: RowOrder) -> Vec<BorrowedRow<'_>> {
    let mut selected = Vec::with_capacity(count);
    let mut first_rejected: Option<BorrowedRow<'_>> = None;
    rows.for_each(|row| {
        if first_rejected.as_ref().is_none_or(|rejected| order.compare(&row, rejected).is_lt()) {
            selected.push(row);
        }
        if selected.len() > 2 * count {
            first_rejected = Some(selected.select_nth_unstable_by(count, |a, b| order.compare(a, b)).1.clone());
            selected.truncate(count);
        }
    });

    selected.sort_unstable_by(|a, b| order.compare(a, b));
    selected.truncate(count);
    selected
}

impl RankedRows {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Calls `visit` for all rows in order.
    pub fn for_each(&self, order: RowOrder, visit: &mut dyn FnMut(&BorrowedRow<'_>)) {
        match &self.index {
            Some(index) if index.boundary.is_some() => {
                select_first_rows(&index.rows, self.len, order).iter().for_each(visit)
            }
            _ => self.sorted_rows.iter().for_each(|(row, _)| visit(&row.as_borrowed())),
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
        let has_too_few = sorted_count < limit.min(self.len);
        index.has_run_short |= has_too_few;

        let extra_count = if index.has_run_short { self.len / SORTED_FRACTION } else { 0 };
        let target_count = limit.saturating_add((self.len / 8).clamp(1, SCANNED_MAX) + extra_count);
        let has_too_many = sorted_count / SORTED_EXCESS_FACTOR > target_count;
        if !has_too_few && !has_too_many {
            return;
        }

        let rows: Vec<RankedRow> = if has_too_few {
            select_first_rows(&index.rows, target_count.min(self.len), order)
                .iter()
                .map(BorrowedRow::to_shared)
                .collect()
        } else {
            self.sorted_rows.iter().take(target_count).map(|(row, _)| row.clone()).collect()
        };
        index.boundary = rows.last().filter(|_| rows.len() < self.len).cloned();

        self.sorted_rows = CountedTree::default();
        for row in rows {
            add_sorted_row(&mut self.sorted_rows, row, 1, order);
        }
    }

    /// The first and the last row. Only for a key that keeps no more than its top N, all of which are sorted.
    pub fn first(&self) -> Option<&RankedRow> {
        self.sorted_rows.find_value_at_rank(0).map(|(row, _)| row)
    }

    pub fn last(&self) -> Option<&RankedRow> {
        self.sorted_rows.max_value()
    }

    /// The rows by their data, if they are indexed.
    #[inline]
    pub fn indexed_rows(&self) -> Option<&RowSet> {
        self.index.as_ref().map(|index| &index.rows)
    }

    pub fn insert(&mut self, row: BorrowedRow<'_>, order: RowOrder) {
        self.len += 1;
        if let Some(index) = &mut self.index {
            index.rows.insert(row.sort_key(), row.row_data(), row.tie_breaker);
            if !is_within_boundary(&row, index.boundary.as_ref(), order) {
                return;
            }
        }
        add_sorted_row(&mut self.sorted_rows, row.to_shared(), 1, order);
    }

    /// Adds a row if its sort key is after the boundary's, and returns whether it is. Only for an order by sort key.
    #[inline]
    pub fn insert_beyond_boundary(&mut self, hash: u64, sort_key: &[u8], data: &[u8], tie_breaker: i64) -> bool {
        let Some(index) = &mut self.index else { return false };
        let is_beyond = index.boundary.as_ref().is_some_and(|boundary| boundary.sort_key() < sort_key);
        if is_beyond {
            index.rows.insert_hashed(hash, sort_key, data, tie_breaker);
            self.len += 1;
        }
        is_beyond
    }

    /// Removes a row that [`RankedRows::first`] or [`RankedRows::last`] has returned, and returns its size.
    pub fn remove(&mut self, mut row: RankedRow, order: RowOrder) -> usize {
        // The index removes the first of several rows with equal data, so remove that same one from the tree.
        if let Some(removed) = self.index.as_mut().and_then(|index| index.rows.remove(row.row_data())) {
            row.tie_breaker = removed.tie_breaker;
        }
        self.remove_from_sorted_rows(row, order)
    }

    fn remove_from_sorted_rows(&mut self, row: RankedRow, order: RowOrder) -> usize {
        let bytes = row.bytes.len();
        self.len -= 1;
        add_sorted_row(&mut self.sorted_rows, row, -1, order);
        bytes
    }

    /// Removes the first row with this data, whose hash may be known, and returns its size.
    pub fn retract_row(&mut self, data: &[u8], hash: Option<u64>, order: RowOrder) -> Option<usize> {
        if self.index.is_none() && self.len <= SCANNED_MAX {
            let row = self.sorted_rows.iter().map(|(row, _)| row).find(|row| row.row_data() == data)?.clone();
            return Some(self.remove_from_sorted_rows(row, order));
        }

        let index = self.index.get_or_insert_with(|| {
            let mut index: Box<RowIndex> = Box::default();
            self.sorted_rows
                .iter()
                .for_each(|(row, _)| index.rows.insert(row.sort_key(), row.row_data(), row.tie_breaker));
            index
        });
        let row = index.rows.remove_hashed(hash.unwrap_or_else(|| hash_row_data(data)), data)?;
        if is_within_boundary(&row, index.boundary.as_ref(), order) {
            let row = row.to_shared();
            return Some(self.remove_from_sorted_rows(row, order));
        }

        self.len -= 1;
        Some(row.bytes.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    use std::collections::BTreeSet;

    const BY_SORT_KEY: RowOrder = RowOrder::BySortKey;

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
                    let row = RankedRow::new(key.repeat(2).as_bytes(), key.len() as u32, tie_breaker).to_shared();
                    list.insert(list.partition_point(|other| other.sort_key() <= row.sort_key()), row.clone());
                    let hash = hash_row_data(row.row_data());
                    if seed % 3 == 0 || !rows.insert_beyond_boundary(hash, row.sort_key(), row.row_data(), tie_breaker)
                    {
                        rows.insert(row.as_borrowed(), BY_SORT_KEY);
                    }
                } else {
                    let at = if rng.random_bool(0.5) { 0 } else { rng.random_range(0..list.len()) };
                    let gone = list.remove(list.partition_point(|other| other.sort_key() < list[at].sort_key()));
                    assert_eq!(rows.retract_row(gone.row_data(), None, BY_SORT_KEY), Some(gone.bytes.len()));
                }
                assert_eq!(rows.retract_row(b"unknown", None, BY_SORT_KEY), None);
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
