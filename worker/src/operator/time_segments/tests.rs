//! Compares a list of segments with a sorted vector.

use super::testing::CountingStore;
use super::*;
use crate::keys::RowSelection;
use crate::state::StateStoreKind;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// A time, and a number that identifies the row.
type Row = (i64, u32);

impl SegmentRow for Row {
    fn time_ms(&self) -> i64 {
        self.0
    }

    fn encoded_bytes(&self) -> usize {
        12
    }

    fn encode_row(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0.to_le_bytes());
        out.extend_from_slice(&self.1.to_le_bytes());
    }

    fn decode_row(input: &mut &[u8]) -> Result<Row> {
        Ok((take_i64(input)?, take_u32(input)?))
    }
}

#[test]
fn rows_come_back_in_stable_time_order_from_few_roots() {
    let mut keys = KeySlots::new(Vec::new(), &[], 128).unwrap();
    keys.assign_slots(&[], RowSelection::All(1), &mut Vec::new()).unwrap();

    for seed in 0..9 {
        let mut rng = SmallRng::seed_from_u64(seed as u64);
        let limits = SegmentLimits::new([0, 8 << 10, 32 << 10][seed % 3], 1);
        let disorder_ms = [1, 5, 300][seed / 3];
        let mut entries = CountingStore::new(StateStoreKind::Disk);
        let mut store = SegmentStore::new(&keys, 0, limits, &mut entries);
        let mut list = SegmentList::new(0);
        let mut expected: Vec<Row> = Vec::new();

        for now_ms in 0..150 {
            let mut rows: Vec<Row> =
                (0..8).map(|_| (now_ms + rng.random_range(0..disorder_ms), rng.random())).collect();
            rows.sort_by_key(Row::time_ms);
            expected.extend(&rows);
            expected.sort_by_key(Row::time_ms);
            list.insert_rows(rows.into(), &mut store).unwrap();
            assert!(list.roots().len() < 40, "seed {seed}: {} roots", list.roots().len());

            let until_ms = now_ms - rng.random_range(60..100);
            let taken: Vec<Row> = expected.drain(..expected.partition_point(|row| row.0 <= until_ms)).collect();
            assert_eq!(list.take_rows_until::<Row>(until_ms, &mut store).unwrap(), taken, "seed {seed}");
            assert_eq!(list.row_count(), expected.len());
        }

        assert_eq!(list.take_rows_until::<Row>(i64::MAX, &mut store).unwrap(), expected, "seed {seed}");
        assert!(entries.entries.map.is_empty(), "seed {seed}");
    }
}
