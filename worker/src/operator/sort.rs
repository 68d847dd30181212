//! The final answer of a bounded query: counts each distinct row, and emits the rows in order once the input is
//! complete. A job that is only stopped emits nothing.
//!
//! The store sorts the rows, so with a disk store the answer may be larger than memory. Memory then holds only the
//! changes of the counts since the last write.
//!
//! ```text
//! blob:  version 1 (u8)
//! key:   key group 0 (u16), the sort key and the row in Arrow's row format, the sort key's length (u32 little endian)
//! value: the row's insertions minus its retractions (i64 little endian), never 0
//! ```

use super::batches::{OUTPUT_BYTES, take_retraction_flags};
use super::contract::{OperatorContext, OutputCollector, StreamOperator};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::keys::normalize_floats;
use crate::state::{CONTINUE_SCAN, KeyedStateStore};
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use ef_columns::row_format::RowFormat;
use ef_proto::checkpoint::StateSummary;
use ef_proto::plan::Sort;
use ef_proto::schema::Schema;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

const VERSION: u8 = 1;
const KEY_GROUP: [u8; 2] = [0, 0];
const NEXT_KEY_GROUP: [u8; 2] = [0, 1];

/// The estimated memory of a row in addition to its key.
const ROW_OVERHEAD_BYTES: usize = 56;
const BATCH_ROWS: usize = 4096;

const CANNOT_SORT: &str = "a final answer cannot have columns of these types";

/// Collects the rows of a bounded input, and emits those that remain at its end.
pub struct SortOperator {
    plan: Sort,
    output: SchemaRef,
    sort_key_format: RowFormat,
    row_format: RowFormat,
    counts: BTreeMap<Box<[u8]>, i64>,
    bytes: usize,
    /// Whether a disk store has counts, to which those in memory must be added.
    has_stored_rows: bool,
    is_input_complete: bool,
}

impl SortOperator {
    pub fn new(plan: &Sort, input: &Schema, output: &Schema) -> Result<SortOperator> {
        Ok(SortOperator {
            plan: plan.clone(),
            output: output.to_arrow(),
            sort_key_format: RowFormat::ordered(&plan.order, input).invalid(|| CANNOT_SORT.into())?,
            row_format: RowFormat::of(&output.fields).invalid(|| CANNOT_SORT.into())?,
            counts: BTreeMap::new(),
            bytes: 0,
            has_stored_rows: false,
            is_input_complete: false,
        })
    }

    fn add_to_count(&mut self, key: &[u8], change: i64) {
        match self.counts.entry(key.into()) {
            Entry::Vacant(entry) => {
                entry.insert(change);
                self.bytes += key.len() + ROW_OVERHEAD_BYTES;
            }
            Entry::Occupied(entry) if *entry.get() == -change => {
                entry.remove();
                self.bytes -= key.len() + ROW_OVERHEAD_BYTES;
            }
            Entry::Occupied(mut entry) => *entry.get_mut() += change,
        }
    }

    /// Without retractions, a row beyond the limit can never be part of the answer.
    fn drop_row_beyond_limit(&mut self) {
        if let Some(limit) = self.plan.limit
            && !self.plan.retracting
            && self.counts.len() as u64 > limit.saturating_add(self.plan.offset)
            && let Some((key, _)) = self.counts.pop_last()
        {
            self.bytes -= key.len() + ROW_OVERHEAD_BYTES;
        }
    }

    fn move_counts_to_disk(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let mut changes = std::mem::take(&mut self.counts).into_iter();
        self.bytes = 0;

        loop {
            let (keys, mut counts): (Vec<Box<[u8]>>, Vec<i64>) = changes.by_ref().take(BATCH_ROWS).unzip();
            if keys.is_empty() {
                return Ok(());
            }

            let keys: Vec<&[u8]> = keys.iter().map(|key| &**key).collect();
            store.get_many(&keys, &mut |index, stored| {
                counts[index] += stored.map_or(Ok(0), decode_count)?;
                Ok(())
            })?;

            for (key, count) in keys.into_iter().zip(counts) {
                if count == 0 { store.delete(key)? } else { store.put(key, &count.to_le_bytes())? }
            }
            self.has_stored_rows = true;
        }
    }

    /// Visits the keys and counts in order, until `visit` returns false. All must be in memory, or all in the store.
    fn scan_counts(
        &self,
        store: &mut dyn KeyedStateStore,
        visit: &mut dyn FnMut(&[u8], i64) -> Result<bool>,
    ) -> Result<()> {
        if self.has_stored_rows {
            return store.scan(&KEY_GROUP, &NEXT_KEY_GROUP, &mut |key, value| visit(key, decode_count(value)?));
        }

        for (key, count) in &self.counts {
            if !visit(key, *count)? {
                break;
            }
        }
        Ok(())
    }

    fn check_retractions_matched(&self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.scan_counts(store, &mut |_, count| match count {
            0.. => Ok(CONTINUE_SCAN),
            _ => Err(Error::invalid(
                "there is no final answer, because the input updates or deletes a row that it has never inserted; \
                 declare the PRIMARY KEY of the changelog table, or read the changelog from its beginning",
            )),
        })
    }

    fn emit_answer(&self, store: &mut dyn KeyedStateStore, out: &mut dyn OutputCollector) -> Result<()> {
        let mut rows_to_skip = self.plan.offset;
        let mut rows_to_emit = self.plan.limit.unwrap_or(u64::MAX);
        let mut rows = Vec::new();
        let mut bytes = 0;

        self.scan_counts(store, &mut |key, count| {
            let skipped = count.unsigned_abs().min(rows_to_skip);
            let copies = (count.unsigned_abs() - skipped).min(rows_to_emit);
            rows_to_skip -= skipped;
            rows_to_emit -= copies;

            for _ in 0..copies {
                rows.push(extract_row(key).ok_or_else(malformed_state_error)?.to_vec());
                bytes += key.len();
                if rows.len() == BATCH_ROWS || bytes >= OUTPUT_BYTES {
                    out.emit(self.decode_rows(&rows)?)?;
                    rows.clear();
                    bytes = 0;
                }
            }
            Ok(rows_to_emit > 0)
        })?;

        if rows.is_empty() { Ok(()) } else { out.emit(self.decode_rows(&rows)?) }
    }

    fn decode_rows(&self, rows: &[Vec<u8>]) -> Result<RecordBatch> {
        let columns = self.row_format.decode(rows.iter().map(Vec::as_slice), "sorted rows")?;
        RecordBatch::try_new(self.output.clone(), columns).internal(|| "emitting sorted rows".into())
    }
}

impl StreamOperator for SortOperator {
    fn on_batch(&mut self, _input: usize, mut batch: RecordBatch, _context: &mut OperatorContext<'_>) -> Result<()> {
        if self.is_input_complete {
            return Err(Error::new(ErrorCode::Internal, "rows arrived after the final answer"));
        }

        // SQL compares -0.0 and 0.0 as equal, and sorts every NaN last.
        let sort_columns: Vec<ArrayRef> =
            self.plan.order.iter().map(|key| normalize_floats(batch.column(key.column))).collect();
        let sort_keys = match sort_columns.as_slice() {
            [] => None,
            columns => Some(self.sort_key_format.encode(columns, "encoding an order")?),
        };
        let is_retraction = take_retraction_flags(&mut batch, self.plan.retracting)?;
        let rows = self.row_format.encode(batch.columns(), "encoding rows")?;

        let mut key = Vec::new();
        for (index, row) in rows.iter().enumerate() {
            let sort_key = sort_keys.as_ref().map_or(&[][..], |keys| keys.row(index).data());
            encode_key(sort_key, row.data(), &mut key);
            self.add_to_count(&key, if is_retraction[index] { -1 } else { 1 });
            self.drop_row_beyond_limit();
        }
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        if watermark != END_OF_TIME {
            return Ok(());
        }

        self.is_input_complete = true;
        if self.has_stored_rows {
            self.move_counts_to_disk(context.store)?;
        }
        if self.plan.retracting {
            self.check_retractions_matched(context.store)?;
        }
        self.emit_answer(context.store, context.out)?;

        // A later checkpoint must not emit the answer again.
        self.counts.clear();
        self.bytes = 0;
        if std::mem::take(&mut self.has_stored_rows) {
            context.store.delete_range(&KEY_GROUP, &NEXT_KEY_GROUP)?;
        }
        Ok(())
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        if store.kind().is_disk() {
            self.move_counts_to_disk(store)?;
        } else {
            self.counts.iter().try_for_each(|(key, count)| store.put(key, &count.to_le_bytes()))?;
        }
        Ok(vec![VERSION])
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        if blobs.iter().any(|blob| *blob != [VERSION]) {
            return Err(Error::corrupt("the state of a final answer has a format that this version cannot read"));
        }

        let is_disk = store.kind().is_disk();
        store.scan(&KEY_GROUP, &NEXT_KEY_GROUP, &mut |key, value| {
            if is_disk {
                self.has_stored_rows = true;
            } else {
                self.add_to_count(key, decode_count(value)?);
            }
            Ok(!is_disk)
        })?;
        store.forget_restored();
        Ok(())
    }

    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.move_counts_to_disk(store)
    }

    fn memory_bytes(&self) -> usize {
        self.bytes
    }

    fn state_summary(&self) -> Option<StateSummary> {
        let rows = (self.counts.len() as u64).max(u64::from(self.has_stored_rows));
        Some(StateSummary { rows, at_least: self.has_stored_rows, ..StateSummary::default() })
    }
}

fn encode_key(sort_key: &[u8], row: &[u8], key: &mut Vec<u8>) {
    key.clear();
    key.extend_from_slice(&KEY_GROUP);
    key.extend_from_slice(sort_key);
    key.extend_from_slice(row);
    key.extend_from_slice(&(sort_key.len() as u32).to_le_bytes());
}

fn extract_row(key: &[u8]) -> Option<&[u8]> {
    let (columns, sort_key_len) = key.strip_prefix(&KEY_GROUP)?.split_last_chunk::<4>()?;
    columns.get(u32::from_le_bytes(*sort_key_len) as usize..)
}

fn decode_count(value: &[u8]) -> Result<i64> {
    <[u8; 8]>::try_from(value).map(i64::from_le_bytes).map_err(|_| malformed_state_error())
}

fn malformed_state_error() -> Error {
    Error::corrupt("a row in the state of a final answer is malformed")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operator::testing::OperatorTestEnv;
    use crate::state::StateStoreKind;
    use arrow_array::Int8Array;
    use ef_proto::plan::SortColumn;
    use ef_proto::schema::{DataType, Field};
    use std::sync::Arc;

    #[test]
    fn state_of_version_1_has_these_bytes_and_restores() {
        let schema = Schema::new(vec![Field::new("n", DataType::Int8, true)]);
        let plan =
            Sort { order: vec![SortColumn { column: 0, descending: true, nulls_first: false }], ..Sort::default() };
        let column: ArrayRef = Arc::new(Int8Array::from(vec![5, 5]));
        let batch = RecordBatch::try_new(schema.to_arrow(), vec![column]).unwrap();
        let mut env = OperatorTestEnv::new(StateStoreKind::Disk);

        let mut stopped = SortOperator::new(&plan, &schema, &schema).unwrap();
        stopped.on_batch(0, batch.clone(), &mut env.scope()).unwrap();
        stopped.before_barrier(&mut env.scope()).unwrap();
        assert!(env.sink.main.is_empty(), "the input is not complete");
        assert_eq!(stopped.snapshot(&mut env.store).unwrap(), [1]);
        let entry = (vec![0, 0, 1, 0x7a, 1, 0x85, 2, 0, 0, 0], vec![2, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(env.store.map, BTreeMap::from([entry]));

        let mut resumed = SortOperator::new(&plan, &schema, &schema).unwrap();
        assert!(resumed.restore(&mut env.store, &[vec![2]]).is_err());
        resumed.restore(&mut env.store, &[vec![1]]).unwrap();
        resumed.on_watermark(END_OF_TIME, &mut env.scope()).unwrap();
        resumed.before_barrier(&mut env.scope()).unwrap();
        assert_eq!(env.sink.main, [batch]);
    }
}
