//! Rows that a sink cannot write, because its server rejects them or its protocol cannot represent them. Such a row goes
//! to the table's `'error.table'`; without one it fails the job or is dropped, as `'sink.on-client-error'` sets.
//!
//! A sink reports a row before it forgets the row: before the barrier that follows it passes, or, if the row is part of
//! a checkpoint, before a later checkpoint omits it. The task emits the reported rows ahead of each barrier. So every
//! checkpoint either has the row in the error table's state, or makes the sink see the row again.

use crate::SubtaskContext;
use crate::error::{Error, ErrorContext, Result};
use crate::format::encode::encoder;
use crate::sync::lock;
use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use ef_proto::connector::{JsonOptions, OnClientError, TableFormat};
use ef_proto::plan::error_schema;
use ef_proto::schema::Schema;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// Maximum bytes of a row in the error table. A row that was too large for one server must still fit into that table.
const RAW_BYTES_MAX: usize = 256 << 10;

/// Maximum bytes of a row in an error or log message.
const SHOWN_BYTES_MAX: usize = 300;

/// Maximum rows in one batch for the error table.
const BATCH_ROWS_MAX: usize = 256;

/// This many rows are logged one by one, and later ones at exponentially growing intervals.
const LOGGED_ROWS: u64 = 10;

/// Applies a sink table's policy to its rejected rows, and counts them. Clones share the count and the rows, so the
/// task and the delivery thread each hold one.
#[derive(Clone, Debug)]
pub struct RejectedRows {
    table: String,
    rule: OnClientError,
    has_table: bool,
    state: Arc<Mutex<RejectionQueue>>,
}

#[derive(Debug, Default)]
struct RejectionQueue {
    count: u64,
    /// Rows for the error table, each with its reason. The task takes them after each call of the sink, so they are
    /// bounded by the rows that the sink holds.
    waiting: VecDeque<(String, String)>,
}

impl RejectedRows {
    pub fn new(rule: OnClientError, place: &SubtaskContext) -> RejectedRows {
        RejectedRows { table: place.table.clone(), rule, has_table: place.keeps_errors, state: Arc::default() }
    }

    /// Whether rejected rows go to an error table.
    pub fn has_table(&self) -> bool {
        self.has_table
    }

    /// Whether a rejected row fails the job.
    pub fn fails_job(&self) -> bool {
        !self.has_table && self.rule == OnClientError::Fail
    }

    /// Reports one row. `raw`: the row as the server receives it. Err: the row fails the job.
    pub fn reject(&self, raw: &[u8], why: &str) -> Result<()> {
        let shown = || shortened(raw, SHOWN_BYTES_MAX).replace(char::is_control, " ");
        if self.fails_job() {
            let remedy = "with an 'error.table' the job continues without such rows";
            return Err(Error::invalid(format!("{why}; the row is {}; {remedy}", shown())));
        }

        let mut state = lock(&self.state);
        state.count += 1;
        let count = state.count;
        if self.has_table {
            state.waiting.push_back((shortened(raw, RAW_BYTES_MAX), why.to_owned()));
        }

        drop(state);
        if count <= LOGGED_ROWS || count.is_power_of_two() {
            let fate = if self.has_table { "goes to the error table" } else { "is dropped" };
            tracing::warn!("table `{}`: a row {fate} ({count} so far): {why}; the row is {}", self.table, shown());
        }
        Ok(())
    }

    /// Reports a row that cannot be encoded for the server, as JSON. `schema` excludes the row-kind column `_op`.
    pub(crate) fn reject_as_json(&self, schema: &Schema, batch: &RecordBatch, row: usize, why: &str) -> Result<()> {
        let mut raw = Vec::new();
        let mut json = encoder(&TableFormat::Json(JsonOptions::default()), schema, false)?;
        json.encode_rows(&batch.slice(row, 1), &mut raw, &mut Vec::new())?;
        self.reject(&raw, &format!("table `{}`: {why}", self.table))
    }

    /// Number of rows that were dropped or sent to the error table.
    pub fn count(&self) -> u64 {
        lock(&self.state).count
    }

    /// Takes the next batch for the error table, with [`error_schema`]. None: no row waits.
    pub fn take(&self) -> Result<Option<RecordBatch>> {
        let mut state = lock(&self.state);
        let rows = state.waiting.len().min(BATCH_ROWS_MAX);
        if rows == 0 {
            return Ok(None);
        }

        let (raw, reasons): (Vec<String>, Vec<String>) = state.waiting.drain(..rows).unzip();
        drop(state);
        let columns: Vec<ArrayRef> = vec![
            Arc::new(StringArray::from(vec![self.table.as_str(); rows])),
            Arc::new(StringArray::new_null(rows)),
            Arc::new(Int64Array::new_null(rows)),
            Arc::new(StringArray::from(raw)),
            Arc::new(StringArray::from(reasons)),
        ];
        RecordBatch::try_new(error_schema().to_arrow(), columns).map(Some).internal(|| "rejected rows".into())
    }
}

/// The first `bytes_max` bytes as text, followed by `…` if there are more.
fn shortened(raw: &[u8], bytes_max: usize) -> String {
    if raw.len() <= bytes_max {
        return String::from_utf8_lossy(raw).into_owned();
    }
    // The cut may have split a character.
    format!("{}…", String::from_utf8_lossy(&raw[..bytes_max]).trim_end_matches(char::REPLACEMENT_CHARACTER))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::stdout::tests::place;
    use arrow_array::cast::AsArray;

    /// The context of a sink that has an error table.
    pub fn place_with_error_table() -> SubtaskContext {
        SubtaskContext { keeps_errors: true, ..place() }
    }

    /// Takes all rows for the error table, each with its reason.
    pub fn taken(rejected: &RejectedRows) -> Vec<(String, String)> {
        let mut rows = Vec::new();
        while let Some(batch) = rejected.take().expect("the columns match") {
            let text = |column: usize, row| batch.column(column).as_string::<i32>().value(row).to_owned();
            rows.extend((0..batch.num_rows()).map(|row| (text(3, row), text(4, row))));
        }
        rows
    }

    #[test]
    fn row_fails_the_job_or_is_dropped_or_kept() {
        let failing = RejectedRows::new(OnClientError::Fail, &place());
        let error = failing.reject(b"a\nb", "400").expect_err("it fails the job");
        assert!(error.message.starts_with("400; the row is a b; with an 'error.table'"), "{error}");
        assert_eq!(failing.count(), 0);

        let dropping = RejectedRows::new(OnClientError::Drop, &place());
        dropping.reject(b"a", "400").expect("dropped");
        assert_eq!((dropping.count(), taken(&dropping)), (1, vec![]));

        let keeping = RejectedRows::new(OnClientError::Fail, &place_with_error_table());
        let rows: Vec<_> = (0..BATCH_ROWS_MAX + 1).map(|row| (row.to_string(), "400".to_owned())).collect();
        rows.iter().for_each(|(raw, why)| keeping.reject(raw.as_bytes(), why).expect("kept"));
        assert_eq!((keeping.count(), taken(&keeping)), (rows.len() as u64, rows));
    }

    #[test]
    fn long_row_is_cut_between_characters() {
        assert_eq!(shortened("aäb".as_bytes(), 4), "aäb");
        assert_eq!(shortened("aäb".as_bytes(), 2), "a…");
    }
}
