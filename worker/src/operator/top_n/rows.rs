//! The rows that a Top-N retains for one key, in rank order.

use crate::operator::counted_tree::CountedTree;
use std::cmp::Ordering;
use std::sync::Arc;

/// Up to this many rows, the row to retract is found by a scan.
const SCANNED_MAX: usize = 32;

/// A Top-N row: its encoded sort key followed by its encoded data.
pub struct RankedRow {
    pub bytes: Box<[u8]>,
    /// The length of the sort key.
    pub order: u32,
    /// Orders rows with equal sort keys. Unique among the rows of a key.
    pub tie: i64,
}

impl RankedRow {
    pub fn order(&self) -> &[u8] {
        &self.bytes[..self.order as usize]
    }

    pub fn row(&self) -> &[u8] {
        &self.bytes[self.order as usize..]
    }
}

/// A total order of the rows of one key.
pub type RowOrder = fn(&Arc<RankedRow>, &Arc<RankedRow>) -> Ordering;

pub const BY_SORT_KEY: RowOrder = |a, b| (a.order(), a.tie).cmp(&(b.order(), b.tie));
pub const BY_ARRIVAL: RowOrder = |a, b| a.tie.cmp(&b.tie);
const BY_DATA: RowOrder = |a, b| (a.row(), a.tie).cmp(&(b.row(), b.tie));

/// The rows of one key of a Top-N.
#[derive(Default)]
pub struct RankedRows {
    ranked: CountedTree<Arc<RankedRow>>,
    len: usize,
    /// The same rows ordered by their data. Built for the first retraction among many rows.
    by_data: Option<Box<CountedTree<Arc<RankedRow>>>>,
}

impl RankedRows {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<RankedRow>> {
        self.ranked.iter().map(|(row, _)| row)
    }

    pub fn last(&self) -> Option<&Arc<RankedRow>> {
        self.ranked.last()
    }

    pub fn insert(&mut self, row: Arc<RankedRow>, order: RowOrder) {
        self.len += 1;
        self.add(row, 1, order);
    }

    /// Removes one of these rows.
    pub fn remove(&mut self, row: Arc<RankedRow>, order: RowOrder) {
        self.len -= 1;
        self.add(row, -1, order);
    }

    fn add(&mut self, row: Arc<RankedRow>, times: i64, order: RowOrder) {
        if let Some(by_data) = &mut self.by_data {
            by_data.add(row.clone(), times, BY_DATA);
        }
        self.ranked.add(row, times, order);
    }

    /// The first row with this data.
    pub fn find(&mut self, data: &[u8]) -> Option<Arc<RankedRow>> {
        if self.len <= SCANNED_MAX {
            return self.iter().find(|row| row.row() == data).cloned();
        }
        let by_data = self.by_data.get_or_insert_with(|| {
            let mut by_data: Box<CountedTree<_>> = Box::default();
            self.ranked.iter().for_each(|(row, _)| _ = by_data.add(row.clone(), 1, BY_DATA));
            by_data
        });
        by_data.first_from(&|row| row.row() < data).filter(|row| row.row() == data).cloned()
    }
}
