//! The rows that a Top-N retains for one key, in rank order.

use crate::operator::counted_tree::CountedTree;
use foldhash::fast::FixedState;
use std::cmp::Ordering;
use std::hash::BuildHasher;
use std::sync::Arc;

/// Up to this many rows, the row to retract is found by a scan.
const SCANNED_MAX: usize = 32;

/// The bytes of a sort key that are compared without reading the row's memory.
const HEAD_BYTES: usize = 15;

/// A Top-N row: its encoded sort key followed by its encoded data.
#[derive(Clone)]
pub struct RankedRow {
    /// The start of the sort key, and a last byte that is 1 if it is longer. In the index by data, a hash instead.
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
    let (mut head, length) = ([0; 16], order.len().min(HEAD_BYTES));
    head[..length].copy_from_slice(&order[..length]);
    head[HEAD_BYTES] = u8::from(order.len() > HEAD_BYTES);
    let head = u128::from_be_bytes(head);
    [(head >> 64) as u64, head as u64]
}

fn hash_of(data: &[u8]) -> [u64; 2] {
    [FixedState::default().hash_one(data), 0]
}

/// A total order of the rows of one key.
pub type RowOrder = fn(&RankedRow, &RankedRow) -> Ordering;

pub const BY_SORT_KEY: RowOrder = |a, b| {
    let rest = || if a.head[1] & 1 == 0 { Ordering::Equal } else { a.order().cmp(b.order()) };
    a.head.cmp(&b.head).then_with(rest).then(a.tie.cmp(&b.tie))
};
pub const BY_ARRIVAL: RowOrder = |a, b| a.tie.cmp(&b.tie);
const BY_DATA: RowOrder = |a, b| a.head.cmp(&b.head).then_with(|| a.row().cmp(b.row())).then(a.tie.cmp(&b.tie));

/// The rows of one key of a Top-N.
#[derive(Default)]
pub struct RankedRows {
    ranked: CountedTree<RankedRow>,
    len: usize,
    /// The same rows ordered by their data. Built for the first retraction among many rows.
    by_data: Option<Box<CountedTree<RankedRow>>>,
}

impl RankedRows {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn iter(&self) -> impl Iterator<Item = &RankedRow> {
        self.ranked.iter().map(|(row, _)| row)
    }

    pub fn last(&self) -> Option<&RankedRow> {
        self.ranked.last()
    }

    pub fn insert(&mut self, row: RankedRow, order: RowOrder) {
        self.len += 1;
        self.add(row, 1, order);
    }

    /// Removes one of these rows.
    pub fn remove(&mut self, row: RankedRow, order: RowOrder) {
        self.len -= 1;
        self.add(row, -1, order);
    }

    fn add(&mut self, row: RankedRow, times: i64, order: RowOrder) {
        if let Some(by_data) = &mut self.by_data {
            by_data.add(hashed(&row), times, BY_DATA);
        }
        self.ranked.add(row, times, order);
    }

    /// The first row with this data.
    pub fn find(&mut self, data: &[u8]) -> Option<RankedRow> {
        if self.len <= SCANNED_MAX {
            return self.iter().find(|row| row.row() == data).cloned();
        }
        let by_data = self.by_data.get_or_insert_with(|| {
            let mut by_data: Box<CountedTree<_>> = Box::default();
            self.ranked.iter().for_each(|(row, _)| _ = by_data.add(hashed(row), 1, BY_DATA));
            by_data
        });
        let hash = hash_of(data);
        let found = by_data.first_from(&|row| row.head.cmp(&hash).then_with(|| row.row().cmp(data)).is_lt())?;
        (found.row() == data).then(|| RankedRow::new(found.bytes.clone(), found.order, found.tie))
    }
}

fn hashed(row: &RankedRow) -> RankedRow {
    RankedRow { head: hash_of(row.row()), ..row.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_sort_keys_with_one_head_are_ordered_by_their_rest_and_equal_rows_leave_in_order() {
        let row = |tie: i64| {
            let key = format!("a long common beginning {:03}", tie * 37 % 50);
            RankedRow::new([key.as_bytes(), key.as_bytes()].concat().into(), key.len() as u32, tie)
        };
        let mut rows = RankedRows::default();
        (0..200).for_each(|tie| rows.insert(row(tie), BY_SORT_KEY));
        assert!(rows.iter().is_sorted_by_key(|row| (row.order(), row.tie)));
        for tie in 0..200 {
            let found = rows.find(row(tie).row()).expect("it was inserted");
            assert_eq!(found.tie, tie);
            rows.remove(found, BY_SORT_KEY);
        }
        assert_eq!(rows.iter().count(), 0);
    }
}
