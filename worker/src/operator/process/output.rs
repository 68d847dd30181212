//! Collects the rows that a process table function emits, and adds their keys and times.

use crate::error::{Error, ErrorContext, Result};
use crate::frame::BATCH_ROWS;
use crate::module::process::ProcessRowDecoder;
use crate::operator::OutputCollector;
use crate::operator::batches::{OUTPUT_BYTES, gather_rows};
use crate::operator::slice_boundaries::build_timestamp_column;
use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use ef_proto::schema::Schema;

pub struct ProcessOutput {
    schema: SchemaRef,
    /// The keys that are being processed. They may only change while no row is collected.
    pub key_columns: Vec<ArrayRef>,
    /// The row of `key_columns` with the current key.
    pub current_key: u32,
    /// The greatest time of an emitted row.
    pub newest_ms: i64,
    row_keys: Vec<u32>,
    row_times_ms: Vec<i64>,
    results: ProcessRowDecoder,
    result_bytes: usize,
}

impl ProcessOutput {
    pub fn new(results: &Schema, output: &Schema) -> ProcessOutput {
        ProcessOutput {
            schema: output.to_arrow(),
            key_columns: Vec::new(),
            current_key: 0,
            newest_ms: i64::MIN,
            row_keys: Vec::new(),
            row_times_ms: Vec::new(),
            results: ProcessRowDecoder::new(results),
            result_bytes: 0,
        }
    }

    pub fn push_row(&mut self, row: &[u8], time_ms: i64) -> std::result::Result<(), String> {
        self.row_keys.push(self.current_key);
        self.row_times_ms.push(time_ms);
        self.newest_ms = self.newest_ms.max(time_ms);
        self.result_bytes += row.len();
        self.results.push_row(row)
    }

    pub fn is_full(&self) -> bool {
        self.row_keys.len() >= BATCH_ROWS || self.result_bytes >= OUTPUT_BYTES
    }

    pub fn flush(&mut self, out: &mut dyn OutputCollector) -> Result<()> {
        const ERROR_PREFIX: &str = "cannot build the rows of a process table function";

        if self.row_keys.is_empty() {
            return Ok(());
        }

        let row_keys = UInt32Array::from_iter_values(self.row_keys.drain(..));
        let mut columns = gather_rows(&self.key_columns, &row_keys, ERROR_PREFIX)?;
        columns.extend(self.results.take_columns().map_err(Error::invalid)?);
        if let Some(rowtime) = self.schema.fields().get(columns.len()) {
            columns.push(build_timestamp_column(self.row_times_ms.iter().copied(), rowtime.data_type()));
        }

        self.row_times_ms.clear();
        self.result_bytes = 0;
        out.emit(RecordBatch::try_new(self.schema.clone(), columns).internal(|| ERROR_PREFIX.into())?)
    }
}
