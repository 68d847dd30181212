//! A batch that an operator holds until the watermark that follows it. While a backlog is read, that watermark releases
//! most of the batch's rows, which then never have to be encoded and stored by key.

use crate::error::{ErrorContext, Result};
use arrow_array::{ArrayRef, RecordBatch};
use ef_columns::select::interleave;

/// A batch and some of its rows, each with its event time.
pub struct TimedBatch {
    pub batch: RecordBatch,
    pub rows: Vec<(i64, u32)>,
}

impl TimedBatch {
    /// Merges these rows with stored ones, which come first among equal times. Both must be in time order.
    pub fn merged_with(&self, stored: &[ArrayRef], stored_ms: impl Iterator<Item = i64>) -> Result<Vec<ArrayRef>> {
        let mut stored_ms = stored_ms.enumerate().peekable();
        let mut places = Vec::with_capacity(self.batch.num_rows());
        for (time_ms, row) in &self.rows {
            while let Some((at, _)) = stored_ms.next_if(|(_, stored_ms)| stored_ms <= time_ms) {
                places.push((0, at));
            }
            places.push((1, *row as usize));
        }
        places.extend(stored_ms.map(|(at, _)| (0, at)));
        let merged = stored.iter().zip(self.batch.columns()).map(|(old, new)| interleave(&[old, new], &places));
        merged.map(|column| column.internal(|| "cannot merge new rows with stored ones".into())).collect()
    }
}
