//! Applies a sink's changes to a small table. No clock and no I/O.
//!
//! The work is paid from a token bucket, in which a token is about a tenth of a microsecond. An unwatched sink thus
//! spends about 0.1 % of a core. Once it runs out of tokens, it spends nothing until a user watches.

use super::part_encoder::PartEncoder;
use crate::error::Result;
use crate::format::encode::row_kinds;
use arrow_array::{ArrayRef, RecordBatch};
use ef_columns::row_format::RowFormat;
use ef_proto::rpc::{ResultGap, ResultPart};
use ef_proto::schema::Field;
use std::collections::HashMap;

const TOKENS_MAX: i64 = 20_000;
const UNWATCHED_TOKENS_PER_MS: i64 = 10;
const WATCHED_TOKENS_PER_MS: i64 = 50;
/// A change costs one token, in addition to these prices of its batch and its bytes.
const TOKENS_PER_BATCH: usize = 8;
const BYTES_PER_TOKEN: usize = 128;

/// Large batches are applied in slices, so that one batch cannot overdraw the bucket by much.
const SLICE_ROWS: usize = 128;
/// The limit of the stored keys and rows. It is above that of a part, because a row may be its own key.
const STORED_BYTES_MAX: usize = 2 * ResultPart::BYTES_MAX;

const ERROR_CONTEXT: &str = "the rows of a current result";

/// The rows that a sink's changes have produced so far.
pub struct ChangeTable {
    row_format: RowFormat,
    key_format: RowFormat,
    /// The PRIMARY KEY of an upsert sink. Empty: a row is identified by all of its values, and may occur many times.
    key_columns: Vec<usize>,
    rows_by_key: HashMap<Box<[u8]>, CountedRow>,
    stored_bytes: usize,
    gap: Option<ResultGap>,
    tokens: i64,
    refilled_ms: i64,
    /// Whether changes are being skipped, so that the stored rows may be outdated.
    is_paused: bool,
}

struct CountedRow {
    bytes: Box<[u8]>,
    count: usize,
}

impl ChangeTable {
    /// None if a column has a type whose values cannot be compared.
    pub fn new(fields: &[Field], key_columns: &[usize], gap: Option<ResultGap>) -> Option<ChangeTable> {
        Some(ChangeTable {
            row_format: RowFormat::of(fields).ok()?,
            key_format: RowFormat::of(key_columns.iter().map(|column| &fields[*column])).ok()?,
            key_columns: key_columns.to_vec(),
            rows_by_key: HashMap::new(),
            stored_bytes: 0,
            gap,
            tokens: TOKENS_MAX,
            refilled_ms: 0,
            is_paused: false,
        })
    }

    pub fn apply_within_budget(&mut self, changes: &RecordBatch, is_watched: bool, now_ms: i64) {
        self.refill_tokens(is_watched, now_ms);
        if self.is_paused {
            if !is_watched || self.tokens < TOKENS_MAX {
                return;
            }

            // The retractions of the stored rows may have been skipped.
            self.rows_by_key.clear();
            self.stored_bytes = 0;
            self.is_paused = false;
        }

        for start in (0..changes.num_rows()).step_by(SLICE_ROWS) {
            if self.tokens <= 0 {
                return self.pause(ResultGap::TooFast);
            }
            if self.apply_changes(&changes.slice(start, SLICE_ROWS.min(changes.num_rows() - start))).is_err() {
                return self.pause(ResultGap::Unreadable);
            }
        }
    }

    pub fn encode_rows(&self, encoder: &mut PartEncoder) {
        encoder.record_gap(self.gap);

        // Sort, so that each report of a truncated table has the same rows.
        let mut counted_rows: Vec<&CountedRow> = self.rows_by_key.values().collect();
        counted_rows.sort_unstable_by(|left, right| left.bytes.cmp(&right.bytes));
        let mut rows = counted_rows.iter().flat_map(|row| std::iter::repeat_n(&*row.bytes, row.count)).peekable();

        while rows.peek().is_some() {
            let Ok(columns) = self.row_format.decode(rows.by_ref().take(SLICE_ROWS), ERROR_CONTEXT) else {
                return encoder.record_gap(Some(ResultGap::Unreadable));
            };
            if !encoder.append_rows(&columns) {
                return;
            }
        }
    }

    fn refill_tokens(&mut self, is_watched: bool, now_ms: i64) {
        let tokens_per_ms = if is_watched { WATCHED_TOKENS_PER_MS } else { UNWATCHED_TOKENS_PER_MS };
        let elapsed_ms = (now_ms - self.refilled_ms).max(0);
        self.tokens = TOKENS_MAX.min(self.tokens + elapsed_ms * tokens_per_ms);
        self.refilled_ms = now_ms;
    }

    fn pause(&mut self, gap: ResultGap) {
        self.is_paused = true;
        self.gap = Some(gap);
    }

    fn apply_changes(&mut self, changes: &RecordBatch) -> Result<()> {
        let rows = self.row_format.encode(&changes.columns()[..changes.num_columns() - 1], ERROR_CONTEXT)?;
        let key_values: Vec<ArrayRef> = self.key_columns.iter().map(|column| changes.column(*column).clone()).collect();
        let keys = if self.is_upsert() { &self.key_format.encode(&key_values, ERROR_CONTEXT)? } else { &rows };
        self.tokens -= (TOKENS_PER_BATCH + changes.num_rows() + rows.size() / BYTES_PER_TOKEN) as i64;

        for (index, kind) in row_kinds(changes)?.into_iter().enumerate() {
            let key = keys.row(index).data();
            if kind.retracts() || self.is_upsert() {
                self.remove_row(key);
            }
            if !kind.retracts() {
                self.insert_row(key, rows.row(index).data());
            }
        }
        Ok(())
    }

    fn is_upsert(&self) -> bool {
        !self.key_columns.is_empty()
    }

    fn insert_row(&mut self, key: &[u8], row: &[u8]) {
        let stored_bytes = self.stored_bytes + key.len() + row.len();
        if let Some(stored) = self.rows_by_key.get_mut(key) {
            stored.count += 1;
        } else if self.rows_by_key.len() < ResultPart::ROWS_MAX && stored_bytes <= STORED_BYTES_MAX {
            self.rows_by_key.insert(key.into(), CountedRow { bytes: row.into(), count: 1 });
            self.stored_bytes = stored_bytes;
        } else {
            self.gap.get_or_insert(ResultGap::TooLarge);
        }
    }

    fn remove_row(&mut self, key: &[u8]) {
        match self.rows_by_key.remove_entry(key) {
            Some((key, row)) if row.count > 1 => {
                self.rows_by_key.insert(key, CountedRow { count: row.count - 1, ..row });
            }
            Some((key, row)) => self.stored_bytes -= key.len() + row.bytes.len(),
            None if self.is_upsert() => {}
            None => self.gap = self.gap.or(Some(ResultGap::Unmatched)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::{Int8Array, Int64Array};
    use ef_proto::schema::RowKind::{self, Delete, Insert, UpdateAfter, UpdateBefore};
    use ef_proto::schema::{DataType, Schema};
    use std::sync::Arc;

    fn fields() -> Vec<Field> {
        vec![Field::new("k", DataType::Int64, false), Field::new("v", DataType::Int64, false)]
    }

    fn build_batch(changes: &[(RowKind, i64, i64)]) -> RecordBatch {
        let columns: Vec<ArrayRef> = vec![
            Arc::new(Int64Array::from_iter_values(changes.iter().map(|change| change.1))),
            Arc::new(Int64Array::from_iter_values(changes.iter().map(|change| change.2))),
            Arc::new(Int8Array::from_iter_values(changes.iter().map(|change| change.0 as i8))),
        ];
        RecordBatch::try_new(Schema::new(fields()).with_op().to_arrow(), columns).unwrap()
    }

    fn apply_to_empty_table(key_columns: &[usize], changes: &[(RowKind, i64, i64)]) -> ChangeTable {
        let mut table = ChangeTable::new(&fields(), key_columns, None).unwrap();
        table.apply_within_budget(&build_batch(changes), false, 0);
        table
    }

    fn encode_part(table: &ChangeTable) -> ResultPart {
        let mut encoder = PartEncoder::new(&fields(), Vec::new());
        table.encode_rows(&mut encoder);
        encoder.take_part()
    }

    #[test]
    fn retraction_removes_one_of_equal_rows() {
        let part = encode_part(&apply_to_empty_table(&[], &[Insert, Insert, Insert, Delete].map(|kind| (kind, 1, 1))));
        assert_eq!(part.rows, [r#"{"k":1,"v":1}"#; 2]);
        assert_eq!(part.gap, None);
    }

    #[test]
    fn only_an_upsert_sink_matches_rows_by_key() {
        let changes = [(Insert, 1, 1), (UpdateAfter, 1, 2), (Insert, 2, 1), (Delete, 2, 9)];
        let part = encode_part(&apply_to_empty_table(&[0], &changes));
        assert_eq!(part.rows, [r#"{"k":1,"v":2}"#]);
        assert_eq!(part.gap, None);
        assert_eq!(encode_part(&apply_to_empty_table(&[], &changes)).gap, Some(ResultGap::Unmatched));
    }

    #[test]
    fn table_beyond_the_row_limit_has_a_gap() {
        for (row_count, gap) in [(1000, None), (1001, Some(ResultGap::TooLarge))] {
            for key_count in [1, row_count] {
                let inserts: Vec<_> = (0..row_count).map(|row| (Insert, row % key_count, 0)).collect();
                let part = encode_part(&apply_to_empty_table(&[], &inserts));
                assert_eq!((part.rows.len(), part.gap), (1000, gap));
            }
        }
    }

    #[test]
    fn table_over_its_budget_rests_until_it_is_watched_and_stays_incomplete() {
        let mut table = apply_to_empty_table(&[0], &[(UpdateBefore, 1, 1), (UpdateAfter, 1, 1)].repeat(20_000));
        table.apply_within_budget(&build_batch(&[(Insert, 2, 2)]), false, 60_000);
        assert_eq!(encode_part(&table).rows, [r#"{"k":1,"v":1}"#]);

        table.apply_within_budget(&build_batch(&[(Insert, 3, 3)]), true, 60_001);
        assert_eq!(encode_part(&table).rows, [r#"{"k":3,"v":3}"#]);
        assert_eq!(encode_part(&table).gap, Some(ResultGap::TooFast));
    }
}
