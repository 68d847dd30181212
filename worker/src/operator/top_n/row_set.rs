//! An unsorted multiset of Top-N rows, in which a retraction finds its row by its data.
//!
//! Rows are records in one buffer. So an update allocates nothing, usually overwrites the record that it has just
//! retracted, and touches only memory that can be prefetched. A record is a [`RecordHeader`], the sort key and the data.

use super::ranked_row::BorrowedRow;
use crate::keys::{KeyHashIndex, prefetch};
use foldhash::fast::FixedState;
use std::collections::BTreeSet;
use std::hash::BuildHasher;

/// Records are padded to multiples of this, and addressed in these units.
const UNIT_BYTES: usize = 16;
const HEADER_BYTES: usize = 20;

#[derive(Default)]
pub struct RowSet {
    records: Vec<u8>,
    /// The addresses of the records, by the hashes of their data.
    addresses: KeyHashIndex,
    /// Rows with equal data share a record. These are the address and tie breaker of all but the first.
    duplicates: BTreeSet<(u32, i64)>,
    /// The addresses of unused records. The last is reused if it has the right size.
    free_addresses: Vec<u32>,
    free_bytes: usize,
}

#[derive(Clone, Copy)]
struct RecordHeader {
    /// The lowest tie breaker of the record's rows.
    tie_breaker: i64,
    sort_key_len: u32,
    /// The length of the sort key and the data.
    row_len: u32,
    /// 0 for an unused record.
    row_count: u32,
}

impl RecordHeader {
    fn record_bytes(self) -> usize {
        (HEADER_BYTES + self.row_len as usize).next_multiple_of(UNIT_BYTES)
    }
}

#[inline]
pub fn hash_row_data(data: &[u8]) -> u64 {
    FixedState::default().hash_one(data)
}

fn to_offset(address: u32) -> usize {
    address as usize * UNIT_BYTES
}

impl RowSet {
    pub fn insert(&mut self, sort_key: &[u8], data: &[u8], tie_breaker: i64) {
        self.insert_hashed(hash_row_data(data), sort_key, data, tie_breaker);
    }

    pub fn insert_hashed(&mut self, hash: u64, sort_key: &[u8], data: &[u8], tie_breaker: i64) {
        if let Some(address) = self.find_record(hash, data) {
            let mut header = self.read_header(address);
            self.duplicates.insert((address, header.tie_breaker.max(tie_breaker)));
            header.tie_breaker = header.tie_breaker.min(tie_breaker);
            header.row_count += 1;
            return self.write_header(address, header);
        }

        let row_len = sort_key.len() + data.len();
        let header =
            RecordHeader { tie_breaker, sort_key_len: sort_key.len() as u32, row_len: row_len as u32, row_count: 1 };
        let address = self.allocate_record(header.record_bytes());
        self.write_header(address, header);
        self.addresses.insert(hash, address);

        let row = &mut self.records[to_offset(address) + HEADER_BYTES..][..row_len];
        row[..sort_key.len()].copy_from_slice(sort_key);
        row[sort_key.len()..].copy_from_slice(data);
    }

    /// Removes the row with this data that has the lowest tie breaker.
    pub fn remove(&mut self, data: &[u8]) -> Option<BorrowedRow<'_>> {
        self.remove_hashed(hash_row_data(data), data)
    }

    pub fn remove_hashed(&mut self, hash: u64, data: &[u8]) -> Option<BorrowedRow<'_>> {
        if self.free_bytes > self.records.len() / 3 {
            self.compact_records();
        }

        let address = self.find_record(hash, data)?;
        let removed = self.read_header(address);
        let mut remaining = RecordHeader { row_count: removed.row_count - 1, ..removed };
        if remaining.row_count == 0 {
            self.addresses.remove(hash, address);
            self.free_addresses.push(address);
            self.free_bytes += removed.record_bytes();
        } else {
            remaining.tie_breaker = self.list_duplicates(address).next().expect("each further row has a tie breaker");
            self.duplicates.remove(&(address, remaining.tie_breaker));
        }

        self.write_header(address, remaining);
        Some(self.read_row(address, removed))
    }

    /// Visits all rows, in no particular order.
    pub fn for_each<'a>(&'a self, mut visit: impl FnMut(BorrowedRow<'a>)) {
        let mut address = 0;
        while to_offset(address) < self.records.len() {
            let header = self.read_header(address);
            if header.row_count > 0 {
                visit(self.read_row(address, header));
            }
            if header.row_count > 1 {
                for tie_breaker in self.list_duplicates(address) {
                    visit(self.read_row(address, RecordHeader { tie_breaker, ..header }));
                }
            }
            address += (header.record_bytes() / UNIT_BYTES) as u32;
        }
    }

    #[inline]
    pub fn prefetch_address(&self, hash: u64) {
        self.addresses.prefetch(hash);
    }

    /// Reads the address, which should have been prefetched earlier.
    #[inline]
    pub fn prefetch_record(&self, hash: u64) {
        const CACHE_LINE_BYTES: usize = 64;

        if let Some(address) = self.addresses.find(hash, |_| true) {
            prefetch(self.records.as_ptr().wrapping_add(to_offset(address)));
            prefetch(self.records.as_ptr().wrapping_add(to_offset(address) + CACHE_LINE_BYTES));
        }
    }

    #[inline]
    fn find_record(&self, hash: u64, data: &[u8]) -> Option<u32> {
        self.addresses.find(hash, |address| {
            let RecordHeader { sort_key_len, row_len, .. } = self.read_header(address);
            self.records[to_offset(address) + HEADER_BYTES..][sort_key_len as usize..row_len as usize] == *data
        })
    }

    fn allocate_record(&mut self, bytes: usize) -> u32 {
        if let Some(&address) = self.free_addresses.last()
            && self.read_header(address).record_bytes() == bytes
        {
            self.free_addresses.pop();
            self.free_bytes -= bytes;
            return address;
        }

        let offset = self.records.len();
        assert!(u32::try_from((offset + bytes) / UNIT_BYTES).is_ok(), "the rows of one Top-N key exceed 64 GiB");
        self.records.resize(offset + bytes, 0);
        (offset / UNIT_BYTES) as u32
    }

    #[cold]
    fn compact_records(&mut self) {
        let old = std::mem::take(self);
        self.records.reserve(old.records.len() - old.free_bytes);
        old.for_each(|row| self.insert(row.sort_key(), row.row_data(), row.tie_breaker));
    }

    fn list_duplicates(&self, address: u32) -> impl Iterator<Item = i64> {
        self.duplicates.range((address, i64::MIN)..=(address, i64::MAX)).map(|(_, tie_breaker)| *tie_breaker)
    }

    #[inline]
    fn read_row(&self, address: u32, header: RecordHeader) -> BorrowedRow<'_> {
        let bytes = &self.records[to_offset(address) + HEADER_BYTES..][..header.row_len as usize];
        BorrowedRow::new(bytes, header.sort_key_len, header.tie_breaker)
    }

    #[inline]
    fn read_header(&self, address: u32) -> RecordHeader {
        let bytes = &self.records[to_offset(address)..][..HEADER_BYTES];
        RecordHeader {
            tie_breaker: i64::from_le_bytes(read_array(bytes, 0)),
            sort_key_len: u32::from_le_bytes(read_array(bytes, 8)),
            row_len: u32::from_le_bytes(read_array(bytes, 12)),
            row_count: u32::from_le_bytes(read_array(bytes, 16)),
        }
    }

    #[inline]
    fn write_header(&mut self, address: u32, header: RecordHeader) {
        let bytes = &mut self.records[to_offset(address)..][..HEADER_BYTES];
        bytes[..8].copy_from_slice(&header.tie_breaker.to_le_bytes());
        bytes[8..12].copy_from_slice(&header.sort_key_len.to_le_bytes());
        bytes[12..16].copy_from_slice(&header.row_len.to_le_bytes());
        bytes[16..].copy_from_slice(&header.row_count.to_le_bytes());
    }
}

#[inline]
fn read_array<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    *bytes[offset..].first_chunk().expect("the field is within the header")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn rows_of_mixed_sizes_equal_a_sorted_set_and_their_space_is_reused() {
        let rng = &mut SmallRng::seed_from_u64(1);
        let mut rows = RowSet::default();
        let mut expected: BTreeSet<(Vec<u8>, i64)> = BTreeSet::new();

        for step in 0..20_000 {
            let data = vec![rng.random_range(0..3); rng.random_range(0..70)];
            if rng.random_bool(0.4) {
                let tie_breaker = if rng.random_bool(0.5) { step } else { -step };
                rows.insert(&data[..data.len() / 3], &data, tie_breaker);
                expected.insert((data, tie_breaker));
            } else {
                let first = expected.range((data.clone(), i64::MIN)..(data.clone(), i64::MAX)).next().cloned();
                let removed = rows.remove(&data).map(|row| (row.row_data().to_vec(), row.tie_breaker));
                assert_eq!(removed, first.and_then(|first| expected.take(&first)));
            }
            assert!(rows.records.len() < 30_000);
        }

        rows.for_each(|row| assert!(expected.remove(&(row.row_data().to_vec(), row.tie_breaker))));
        assert!(expected.is_empty());
    }
}
