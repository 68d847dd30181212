//! The rows that a Top-N retains for one key, in rank order.
//!
//! Most rows of a large changelog are retracted before they come near the top. So the Top-N keeps only the best sorted, and
//! the others are in a hash table. Moving the boundary takes linear time, and is needed only after as many changes.

use crate::operator::counted_tree::CountedTree;
use foldhash::fast::FixedState;
use hashbrown::HashTable;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::sync::Arc;

/// Up to this many rows, the row to retract is found by a scan.
const SCANNED_MAX: usize = 32;

/// When the boundary moves, this fraction of the rows is sorted in addition to the top N.
const SORTED_PART: usize = 32;

/// The bytes of a sort key that are compared without reading the row's memory.
const HEAD_BYTES: usize = 15;

/// A Top-N row: its encoded sort key followed by its encoded data.
#[derive(Clone)]
pub struct RankedRow {
    /// The start of the sort key, and a last byte that is 1 if it is longer.
    head: [u64; 2],
    /// Orders rows with equal sort keys. Unique among the rows of a key.
    tie: i64,
    pub bytes: Arc<[u8]>,
    /// The length of the sort key.
    pub order: u32,
}

impl RankedRow {
    pub fn new(bytes: Arc<[u8]>, order: u32, tie: i64) -> RankedRow {
        RankedRow { head: head_of(&bytes[..order as usize]), tie, bytes, order }
    }

    pub fn order(&self) -> &[u8] {
        &self.bytes[..self.order as usize]
    }

    pub fn row(&self) -> &[u8] {
        &self.bytes[self.order as usize..]
    }
}

/// No sort key is a prefix of another, so padding does not change their order.
fn head_of(order: &[u8]) -> [u64; 2] {
    let mut head = [0; 16];
    let length = order.len().min(HEAD_BYTES);
    head[..length].copy_from_slice(&order[..length]);
    head[HEAD_BYTES] = u8::from(order.len() > HEAD_BYTES);
    let head = u128::from_be_bytes(head);
    [(head >> 64) as u64, head as u64]
}

/// A total order of the rows of one key.
pub type RowOrder = fn(&RankedRow, &RankedRow) -> Ordering;

pub const BY_SORT_KEY: RowOrder = |a, b| {
    let rest = || if a.head[1] & 1 == 0 { Ordering::Equal } else { a.order().cmp(b.order()) };
    a.head.cmp(&b.head).then_with(rest).then(a.tie.cmp(&b.tie))
};
pub const BY_ARRIVAL: RowOrder = |a, b| a.tie.cmp(&b.tie);

/// The rows of one key of a Top-N.
#[derive(Default)]
pub struct RankedRows {
    /// All rows, or those up to the boundary of the index.
    ranked: CountedTree<RankedRow>,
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

/// Rows with the same data: the one with the lowest tie, and the ties of the others.
struct EqualRows {
    hash: u64,
    first: RankedRow,
    #[expect(clippy::box_collection, reason = "most rows are unique, and a small entry means fewer cache misses")]
    others: Option<Box<BTreeSet<i64>>>,
}

fn hash_of(data: &[u8]) -> u64 {
    FixedState::default().hash_one(data)
}

impl RowIndex {
    fn insert(&mut self, row: RankedRow) {
        let hash = hash_of(row.row());
        match self.rows.find_mut(hash, |equal| equal.hash == hash && equal.first.row() == row.row()) {
            Some(EqualRows { first, others, .. }) => {
                others.get_or_insert_default().insert(first.tie.max(row.tie));
                first.tie = first.tie.min(row.tie);
            }
            None => _ = self.rows.insert_unique(hash, EqualRows { hash, first: row, others: None }, |equal| equal.hash),
        }
    }

    /// Removes the first row with this data.
    fn remove(&mut self, data: &[u8]) -> Option<RankedRow> {
        let hash = hash_of(data);
        let mut entry = self.rows.find_entry(hash, |equal| equal.hash == hash && equal.first.row() == data).ok()?;
        let EqualRows { first, others, .. } = entry.get_mut();
        Some(match others.as_mut().and_then(|others| others.pop_first()) {
            Some(next) => RankedRow { tie: std::mem::replace(&mut first.tie, next), ..first.clone() },
            None => entry.remove().0.first,
        })
    }

    fn all(&self) -> Vec<RankedRow> {
        let mut rows = Vec::new();
        for EqualRows { first, others, .. } in &self.rows {
            rows.push(first.clone());
            rows.extend(
                others.iter().flat_map(|others| others.iter()).map(|tie| RankedRow { tie: *tie, ..first.clone() }),
            );
        }
        rows
    }

    fn is_sorted(&self, row: &RankedRow, order: RowOrder) -> bool {
        self.boundary.as_ref().is_none_or(|boundary| order(row, boundary).is_le())
    }
}

impl RankedRows {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Calls `each` for all rows in order.
    pub fn for_each(&self, order: RowOrder, each: &mut dyn FnMut(&RankedRow)) {
        match &self.index {
            Some(index) if index.boundary.is_some() => sorted(index.all(), order).iter().for_each(each),
            _ => self.ranked.iter().for_each(|(row, _)| each(row)),
        }
    }

    /// The first `limit` rows. The limit must always be the same.
    pub fn top(&mut self, limit: usize, order: RowOrder) -> Vec<RankedRow> {
        if let Some(index) = &mut self.index {
            let have = self.ranked.rows() as usize;
            let wanted = limit.saturating_add(SCANNED_MAX + self.len / SORTED_PART);
            if have < limit.min(self.len) || have / 4 > wanted {
                let mut rows = index.all();
                index.boundary = (wanted < rows.len()).then(|| rows.select_nth_unstable_by(wanted, order).1.clone());
                rows.truncate(wanted.saturating_add(1));
                self.ranked = CountedTree::default();
                rows.into_iter().for_each(|row| _ = self.ranked.add(row, 1, order));
            }
        }
        self.ranked.iter().take(limit).map(|(row, _)| row.clone()).collect()
    }

    /// The first and the last row. Only for a key that keeps no more than its top N, all of which are sorted.
    pub fn first(&self) -> Option<&RankedRow> {
        self.ranked.at_rank(0).map(|(row, _)| row)
    }

    pub fn last(&self) -> Option<&RankedRow> {
        self.ranked.last()
    }

    pub fn insert(&mut self, row: RankedRow, order: RowOrder) {
        self.len += 1;
        match &mut self.index {
            Some(index) if !index.is_sorted(&row, order) => index.insert(row),
            index => {
                index.iter_mut().for_each(|index| index.insert(row.clone()));
                self.ranked.add(row, 1, order);
            }
        }
    }

    /// Removes a row that [`RankedRows::first`] or [`RankedRows::last`] has returned, and returns its size.
    pub fn remove(&mut self, row: RankedRow, order: RowOrder) -> usize {
        // The index gives up the first of several equal rows. They differ only in their arrival.
        let row = self.index.as_mut().and_then(|index| index.remove(row.row())).unwrap_or(row);
        self.remove_sorted(row, order)
    }

    fn remove_sorted(&mut self, row: RankedRow, order: RowOrder) -> usize {
        let bytes = row.bytes.len();
        self.len -= 1;
        self.ranked.add(row, -1, order);
        bytes
    }

    /// Removes the first row with this data, and returns its size.
    pub fn retract(&mut self, data: &[u8], order: RowOrder) -> Option<usize> {
        if self.index.is_none() && self.len <= SCANNED_MAX {
            let row = self.ranked.iter().find(|(row, _)| row.row() == data)?.0.clone();
            return Some(self.remove_sorted(row, order));
        }

        let index = self.index.get_or_insert_with(|| {
            let mut index: Box<RowIndex> = Box::default();
            self.ranked.iter().for_each(|(row, _)| index.insert(row.clone()));
            index
        });
        let row = index.remove(data)?;
        if index.is_sorted(&row, order) {
            return Some(self.remove_sorted(row, order));
        }

        self.len -= 1;
        Some(row.bytes.len())
    }
}

fn sorted(mut rows: Vec<RankedRow>, order: RowOrder) -> Vec<RankedRow> {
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
            let ties = |rows: &[RankedRow]| rows.iter().map(|row| row.tie).collect::<Vec<_>>();
            for tie in 0..3_000 {
                if list.is_empty() || rng.random_bool(if tie < 1_200 { 0.8 } else { 0.3 }) {
                    let key = format!("{prefix}{:04}", rng.random_range(0..20 << (seed / 2)));
                    let row = RankedRow::new(key.repeat(2).as_bytes().into(), key.len() as u32, tie);
                    list.insert(list.partition_point(|other| other.order() <= row.order()), row.clone());
                    rows.insert(row, BY_SORT_KEY);
                } else {
                    let at = if rng.random_bool(0.5) { 0 } else { rng.random_range(0..list.len()) };
                    let gone = list.remove(list.partition_point(|other| other.order() < list[at].order()));
                    assert_eq!(rows.retract(gone.row(), BY_SORT_KEY), Some(gone.bytes.len()));
                }
                assert_eq!(rows.retract(b"unknown", BY_SORT_KEY), None);
                assert_eq!(ties(&rows.top(5, BY_SORT_KEY)), ties(&list[..list.len().min(5)]), "seed {seed}");
                boundaries.extend(rows.index.as_ref().and_then(|index| Some(index.boundary.as_ref()?.tie)));
                if tie % 100 == 0 {
                    let mut all = Vec::new();
                    rows.for_each(BY_SORT_KEY, &mut |row| all.push(row.tie));
                    assert_eq!((all, rows.len()), (ties(&list), list.len()), "seed {seed}");
                }
            }
            assert!((2..60).contains(&boundaries.len()), "seed {seed}: {boundaries:?}");
        }
    }
}
