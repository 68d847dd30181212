//! A batch that an operator holds until the watermark that follows it. While a backlog is read, that watermark releases
//! most of the batch's rows, which then never have to be encoded and stored by key.

use crate::error::{ErrorContext, Result};
use arrow_array::{ArrayRef, RecordBatch};
use ef_columns::select::interleave;

/// A batch and some of its rows, each with its event time.
pub struct TimedBatch {
    pub batch: RecordBatch,
    /// Each row's time in milliseconds, and its index in the batch.
    pub rows: Vec<(i64, u32)>,
}

impl TimedBatch {
    /// Merges these rows with stored ones, which come first among equal times. Both must be in time order.
    pub fn merge_in_time_order(
        &self,
        stored_columns: &[ArrayRef],
        stored_times_ms: impl Iterator<Item = i64>,
    ) -> Result<Vec<ArrayRef>> {
        // The positions of the two inputs of `interleave`.
        const STORED: usize = 0;
        const NEW: usize = 1;

        let mut stored_rows = stored_times_ms.enumerate().peekable();
        let mut merged_rows = Vec::with_capacity(self.batch.num_rows());
        for (time_ms, row) in &self.rows {
            while let Some((stored_row, _)) = stored_rows.next_if(|(_, stored_ms)| stored_ms <= time_ms) {
                merged_rows.push((STORED, stored_row));
            }
            merged_rows.push((NEW, *row as usize));
        }
        merged_rows.extend(stored_rows.map(|(stored_row, _)| (STORED, stored_row)));

        stored_columns
            .iter()
            .zip(self.batch.columns())
            .map(|(stored, new)| {
                interleave(&[stored, new], &merged_rows).internal(|| "cannot merge new rows with stored ones".into())
            })
            .collect()
    }
}
