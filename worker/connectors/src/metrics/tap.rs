//! Samples the rows of a table for users to inspect. The task hands over references to its batches, and the heartbeat
//! encodes a few rows.
//!
//! A closed tap costs the task one atomic load for each batch.

use crate::format::encode::lines;
use crate::sync::lock;
use arrow_array::{RecordBatch, new_null_array};
use ef_proto::features::CLUSTER;
use ef_proto::rpc::RowSample;
use ef_proto::schema::Schema;
use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// The most sampled rows of a table with images between two heartbeats.
const IMAGE_ROWS: usize = 3;

/// Samples the rows that pass through a source or sink, for users to inspect.
#[derive(Debug, Default)]
pub struct SampleTap {
    is_open: AtomicBool,
    /// The state of sampling rows from the operator's table. None: the operator is neither a source nor a sink.
    table: Mutex<Option<Box<Table>>>,
}

/// The state of sampling the rows of one source or sink table.
#[derive(Debug)]
struct Table {
    /// The table's columns, without the row-kind column `_op`.
    schema: Schema,
    changelog: bool,
    /// Maximum number of sampled rows between two heartbeats.
    rows_max: usize,
    /// Number of worker heartbeats until row sampling stops. None: it never stops.
    heartbeats: Option<u32>,
    /// How many of the table's very first rows are still to be sampled. Newer rows never displace them.
    first_wanted: usize,
    first: Vec<RecordBatch>,
    newest: VecDeque<RecordBatch>,
    newest_rows: usize,
    /// Number of rows seen since the last heartbeat.
    passed: u64,
    /// For a table with images: whether the sample shows them.
    shows_images: Option<bool>,
    /// The columns that are NULL in the sample, because their values must stay in this tier.
    withheld_columns: Vec<usize>,
}

impl SampleTap {
    /// `schema`: the columns of the batches, with `_op` last in a changelog. `always`: rows are sampled from the first
    /// one on, without a request.
    pub fn attach(&self, schema: &Schema, changelog: bool, always: bool) {
        let schema = Schema::new(schema.fields[..schema.len() - usize::from(changelog)].to_vec());
        let rows_max = RowSample::ROWS as usize;
        *lock(&self.table) = Some(Box::new(Table {
            schema,
            changelog,
            rows_max,
            heartbeats: (!always).then_some(0),
            first_wanted: if always { rows_max } else { 0 },
            first: Vec::new(),
            newest: VecDeque::new(),
            newest_rows: 0,
            passed: 0,
            shows_images: None,
            withheld_columns: Vec::new(),
        }));
        self.is_open.store(always, Ordering::Relaxed);
    }

    /// Marks the attached table as one with images. Few of its rows are sampled, with thumbnails or without the images.
    pub fn mark_as_image_table(&self, shows_images: bool) {
        if let Some(table) = lock(&self.table).as_mut() {
            (table.shows_images, table.rows_max, table.first_wanted) =
                (Some(shows_images), IMAGE_ROWS, table.first_wanted.min(IMAGE_ROWS));
        }
    }

    pub fn withhold_columns(&self, columns: Vec<usize>) {
        if let Some(table) = lock(&self.table).as_mut() {
            table.withheld_columns = columns;
        }
    }

    /// Starts sampling for the next [`RowSample::HEARTBEATS`] heartbeats.
    pub fn start_sampling(&self, rows: u32) {
        if let Some(table) = lock(&self.table).as_mut().filter(|table| table.heartbeats.is_some()) {
            (table.rows_max, table.heartbeats) = (rows.clamp(1, RowSample::ROWS) as usize, Some(RowSample::HEARTBEATS));
            table.rows_max = if table.shows_images.is_some() { IMAGE_ROWS } else { table.rows_max };
            self.is_open.store(true, Ordering::Relaxed);
        }
    }

    #[inline]
    pub fn is_sampling(&self) -> bool {
        CLUSTER && self.is_open.load(Ordering::Relaxed)
    }

    #[inline]
    pub fn sample_batch(&self, batch: &RecordBatch) {
        if self.is_sampling() {
            lock(&self.table).iter_mut().for_each(|table| table.keep(batch));
        }
    }

    /// Takes the rows sampled since the last call, up to `bytes_max` bytes. None: no source or sink table is attached.
    pub fn take_sample(&self, bytes_max: usize) -> Option<RowSample> {
        let mut guard = lock(&self.table);
        let table = guard.as_mut()?;
        if let Some(heartbeats) = &mut table.heartbeats {
            *heartbeats = heartbeats.saturating_sub(1);
            self.is_open.store(*heartbeats > 0, Ordering::Relaxed);
        }

        let passed = std::mem::take(&mut table.passed);
        if passed == 0 {
            return Some(RowSample::default());
        }

        let batches = table.drain();
        let mut encoder = lines(&table.schema, table.changelog);
        #[cfg(feature = "vision")]
        let images = table.shows_images.map(|shows_images| (table.schema.clone(), shows_images));

        // Release the lock, so that the task does not wait for the encoding.
        drop(guard);
        let mut rows = Vec::new();
        let mut bytes_left = bytes_max;

        for row in batches.iter().flat_map(|batch| (0..batch.num_rows()).map(|row| batch.slice(row, 1))) {
            #[cfg(feature = "vision")]
            let row = images
                .iter()
                .fold(row, |row, (schema, shows)| super::thumbnails::with_thumbnails(&row, schema, *shows));
            let mut text = Vec::new();
            if encoder.write(&row, &mut text, &mut |_| {}).is_err() || text.len() > bytes_left {
                break;
            }
            bytes_left -= text.len();
            rows.push(String::from_utf8_lossy(&text).into_owned());
        }
        Some(RowSample { skipped: passed - rows.len() as u64, rows, result: None })
    }
}

impl Table {
    fn keep(&mut self, batch: &RecordBatch) {
        self.passed += batch.num_rows() as u64;
        let first = self.first_wanted.min(batch.num_rows());
        self.first_wanted -= first;
        self.first.extend((first > 0).then(|| batch.slice(0, first)));
        self.newest_rows += batch.num_rows() - first;
        self.newest.push_back(if first > 0 { batch.slice(first, batch.num_rows() - first) } else { batch.clone() });
        while let Some(oldest) =
            self.newest.pop_front_if(|oldest| self.newest_rows - oldest.num_rows() >= self.rows_max)
        {
            self.newest_rows -= oldest.num_rows();
        }
    }

    fn drain(&mut self) -> Vec<RecordBatch> {
        let excess = std::mem::take(&mut self.newest_rows).saturating_sub(self.rows_max);
        if let Some(oldest) = self.newest.front_mut() {
            *oldest = oldest.slice(excess, oldest.num_rows() - excess);
        }
        let batches = self.first.drain(..).chain(self.newest.drain(..));
        batches.map(|batch| clear_columns(batch, &self.withheld_columns)).collect()
    }
}

fn clear_columns(batch: RecordBatch, cleared: &[usize]) -> RecordBatch {
    if !CLUSTER || cleared.is_empty() {
        return batch;
    }

    let columns = batch.columns().iter().enumerate().map(|(index, column)| {
        let shown =
            if cleared.contains(&index) { new_null_array(column.data_type(), column.len()) } else { column.clone() };
        (batch.schema_ref().field(index).name(), shown)
    });
    RecordBatch::try_from_iter(columns).expect("the lengths are unchanged")
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::Int64Array;
    use ef_proto::schema::{DataType, Field};
    use std::ops::Range;
    use std::sync::Arc;

    fn schema() -> Schema {
        Schema::new(vec![Field::new("n", DataType::Int64, false)])
    }

    fn offer(tap: &SampleTap, numbers: Range<i64>) {
        let column = Arc::new(Int64Array::from_iter_values(numbers));
        tap.sample_batch(&RecordBatch::try_new(schema().to_arrow(), vec![column]).expect("the column fits"));
    }

    fn sample(numbers: impl Iterator<Item = i64>, skipped: u64) -> Option<RowSample> {
        Some(RowSample { rows: numbers.map(|n| format!("{{\"n\":{n}}}")).collect(), skipped, result: None })
    }

    #[test]
    fn tap_gives_the_first_rows_and_then_the_newest_however_they_are_batched() {
        for size in [1, 7, 100, 250, 1000] {
            let tap = SampleTap::default();
            tap.attach(&schema(), false, true);
            (0..1000).step_by(size).for_each(|from| offer(&tap, from..1000.min(from + size as i64)));
            assert_eq!(tap.take_sample(1 << 20), sample((0..100).chain(900..1000), 800), "batches of {size}");
            offer(&tap, 0..3);
            assert_eq!(tap.take_sample(15), sample(0..2, 1), "the third row has no room");
        }
    }

    #[test]
    fn withheld_column_is_null() {
        let tap = SampleTap::default();
        tap.attach(&schema(), false, true);
        tap.withhold_columns(vec![0]);

        offer(&tap, 7..8);
        assert_eq!(tap.take_sample(100).expect("attached").rows, [r#"{"n":null}"#]);
    }

    #[test]
    fn tap_closes_without_further_requests() {
        let tap = SampleTap::default();
        assert_eq!(tap.take_sample(100), None);
        tap.attach(&schema(), false, false);
        offer(&tap, 0..5);
        assert_eq!(tap.take_sample(100), sample(0..0, 0));
        tap.start_sampling(2);
        for _ in 0..RowSample::HEARTBEATS {
            offer(&tap, 0..5);
            assert_eq!(tap.take_sample(100), sample(3..5, 3));
        }
        assert!(!tap.is_sampling());
    }
}
