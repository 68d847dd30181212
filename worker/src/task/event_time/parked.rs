//! Holds back ("parks") late rows of a partition that is ahead of others. A row is late if one of its windows has ended
//! by the watermark of the preceding rows in its own partition. While other partitions lag, the merged watermark is
//! older and that window is still open, so the row is held until the window has closed. The result thus does not depend
//! on how much of each file is read at a time.
//!
//! Only bounded sources park rows, because all their partitions reach an end. A checkpoint stores the parked rows
//! before the source's position.
//!
//! For example, file A has reached 12:05 and file B 12:00. A row of A from 12:01 is parked until B reaches 12:05 too.

use super::batch_cuts::WatermarkCut;
use crate::error::{Error, ErrorContext, Result};
use crate::exchange::{BatchCompression, EncodedBatch, IpcBatchEncoder, decode};
use arrow_array::{RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use bytes::{Buf, Bytes};
use ef_columns::select::take_record_batch;
use std::collections::BTreeMap;

/// Marks a source's checkpoint blob that starts with held-back (parked) late rows. No source position starts with these
/// bytes.
const MAGIC: &[u8; 8] = b"\0parked\x01";

/// Rows that are late in their own partition, held back until the source's merged watermark makes them late too.
#[derive(Default)]
pub struct ParkedLateRows {
    /// The held-back rows, ordered by the watermark that they wait for, then by read order.
    rows: BTreeMap<(i64, u64), RecordBatch>,
    next_sequence: u64,
}

impl ParkedLateRows {
    /// Parks the rows in `late_rows` and returns the others. Each entry is a row's index, in ascending order, and the
    /// watermark that the row waits for.
    pub fn park_late_rows(&mut self, rows: RecordBatch, late_rows: &[WatermarkCut]) -> Result<RecordBatch> {
        if late_rows.is_empty() {
            return Ok(rows);
        }

        for group in late_rows.chunk_by(|late, next| late.watermark == next.watermark) {
            let watermark = group[0].watermark;
            let indices = group.iter().map(|late| late.row as u32).collect();
            self.park_until_watermark(watermark, select_rows(&rows, indices)?);
        }

        let mut parked_indices = late_rows.iter().map(|late| late.row as u32).peekable();
        let other_indices =
            (0..rows.num_rows() as u32).filter(|row| parked_indices.next_if_eq(row).is_none()).collect();
        select_rows(&rows, other_indices)
    }

    fn park_until_watermark(&mut self, watermark: i64, rows: RecordBatch) {
        self.rows.insert((watermark, self.next_sequence), rows);
        self.next_sequence += 1;
    }

    /// Removes and returns the next rows that wait for a watermark of at most `watermark`.
    pub fn pop_due_rows(&mut self, watermark: i64) -> Option<(i64, RecordBatch)> {
        let entry = self.rows.first_entry()?;
        let (awaited_watermark, _sequence) = *entry.key();
        if awaited_watermark <= watermark { Some((awaited_watermark, entry.remove())) } else { None }
    }

    /// Puts the held-back late rows in front of a source's `position`, for a checkpoint.
    pub fn prepend_to_position(&self, position: Vec<u8>) -> Result<Vec<u8>> {
        let Some(first) = self.rows.values().next() else { return Ok(position) };
        let mut encoder = IpcBatchEncoder::new(first.schema(), BatchCompression::None)?;
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&(self.rows.len() as u64).to_le_bytes());

        for ((watermark, _), rows) in &self.rows {
            let EncodedBatch { metadata, body } = encoder.encode(rows)?;
            bytes.extend_from_slice(&watermark.to_le_bytes());
            for part in [metadata, body] {
                bytes.extend_from_slice(&(part.len() as u64).to_le_bytes());
                bytes.extend_from_slice(&part);
            }
        }

        bytes.extend(position);
        Ok(bytes)
    }

    /// Restores the held-back late rows from a checkpoint blob written by [`ParkedLateRows::prepend_to_position`],
    /// leaving only the position in it.
    pub fn restore_and_strip_from_blob(&mut self, blob: &mut Vec<u8>, schema: &SchemaRef) -> Result<()> {
        let Some(mut rest) = blob.strip_prefix(MAGIC) else { return Ok(()) };
        for _ in 0..read_u64(&mut rest)? {
            let watermark = read_u64(&mut rest)? as i64;
            let payload =
                EncodedBatch { metadata: read_length_prefixed(&mut rest)?, body: read_length_prefixed(&mut rest)? };
            self.park_until_watermark(watermark, decode(schema, payload).corrupt(|| "rows that wait".into())?);
        }
        *blob = rest.to_vec();
        Ok(())
    }
}

fn select_rows(rows: &RecordBatch, indices: Vec<u32>) -> Result<RecordBatch> {
    take_record_batch(rows, &UInt32Array::from(indices)).internal(|| "rows that wait".into())
}

fn read_u64(rest: &mut &[u8]) -> Result<u64> {
    rest.try_get_u64_le().map_err(|_| corrupt_rows_error())
}

fn read_length_prefixed(rest: &mut &[u8]) -> Result<Bytes> {
    let length = usize::try_from(read_u64(rest)?).map_err(|_| corrupt_rows_error())?;
    rest.split_off(..length).map(Bytes::copy_from_slice).ok_or_else(corrupt_rows_error)
}

fn corrupt_rows_error() -> Error {
    Error::corrupt("the late rows that a source stored with its checkpoint position cannot be decoded")
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::{ArrayRef, Int64Array, StringArray};
    use std::sync::Arc;

    fn rows(numbers: &[i64]) -> RecordBatch {
        let texts: Vec<Option<String>> = numbers.iter().map(|n| (n % 2 == 0).then(|| n.to_string())).collect();
        let columns: [(&str, ArrayRef, bool); 2] = [
            ("n", Arc::new(Int64Array::from(numbers.to_vec())), false),
            ("s", Arc::new(StringArray::from(texts)), true),
        ];
        RecordBatch::try_from_iter_with_nullable(columns).expect("two columns")
    }

    #[test]
    fn rows_are_released_by_watermark_then_read_order_also_after_a_checkpoint() {
        let mut parked = ParkedLateRows::default();
        assert_eq!(parked.prepend_to_position(b"{}".to_vec()).expect("nothing waits"), b"{}");
        for (watermark, numbers) in [(7, &[1, 2][..]), (-3, &[3]), (7, &[4]), (9, &[5, 6])] {
            parked.park_until_watermark(watermark, rows(numbers));
        }
        let mut blob = parked.prepend_to_position(b"{}".to_vec()).expect("encodes");
        let mut again = ParkedLateRows::default();
        again.restore_and_strip_from_blob(&mut blob, &rows(&[]).schema()).expect("reads back");
        assert_eq!(blob, b"{}");
        for parked in [&mut parked, &mut again] {
            assert_eq!(parked.pop_due_rows(-4), None);
            let found: Vec<_> = std::iter::from_fn(|| parked.pop_due_rows(8)).collect();
            assert_eq!(found, [(-3, rows(&[3])), (7, rows(&[1, 2])), (7, rows(&[4]))]);
            assert_eq!(parked.pop_due_rows(9), Some((9, rows(&[5, 6]))));
        }
        let mut cut = ParkedLateRows::default();
        parked.park_until_watermark(1, rows(&[1]));
        let whole = parked.prepend_to_position(vec![]).expect("encodes");
        for length in MAGIC.len()..whole.len() {
            assert!(
                cut.restore_and_strip_from_blob(&mut whole[..length].to_vec(), &rows(&[]).schema()).is_err(),
                "{length}"
            );
        }
    }
}
