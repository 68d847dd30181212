//! The lookup tables of a test, which answer at once from the rows under `lookups`.

use crate::decode::read_table_file;
use crate::files::{decode_text, read_file};
use crate::report::{TestError, TestResult};
use crate::values::{PrintedRow, RowCodec, RowPrinter, check_column_names, expect_object, format_row, make_nullable};
use arrow_array::RecordBatch;
use ef_coordinator::planner::CatalogTable;
use ef_proto::connector::{FileCompression, FilesystemSourceOptions, SourceConnector, TableOptions};
use ef_proto::plan;
use ef_proto::schema::{Field, Schema};
use ef_worker::connector::SubtaskContext;
use ef_worker::error::{ErrorContext, Result};
use ef_worker::lookup::{LookupResponse, LookupTable};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::time::Duration;

/// Reads the value of one table under `lookups`.
pub fn read_lookup_table(given: &Value, table: &CatalogTable, directory: &Path) -> TestResult<Vec<RecordBatch>> {
    let schema = table.physical_schema();
    let batches = read_lookup_rows(given, &schema, directory)?;

    let key: Vec<Field> = schema.fields.iter().filter(|it| table.primary_key.contains(&it.name)).cloned().collect();
    if !key.is_empty() {
        check_unique_keys(&batches, &key)?;
    }
    Ok(batches)
}

fn check_unique_keys(batches: &[RecordBatch], key_fields: &[Field]) -> TestResult {
    let mut printer = RowPrinter::new(key_fields)?;
    let mut seen = BTreeSet::new();

    for batch in batches {
        let keys = select_columns(batch, key_fields)?;
        for row in 0..keys.num_rows() {
            if let Some(repeated) = seen.replace(printer.print_row(&keys, row)?) {
                let key = format_row(&repeated, key_fields);
                return Err(TestError::invalid(format!("two rows have the primary key {key}")));
            }
        }
    }
    Ok(())
}

fn read_lookup_rows(given: &Value, schema: &Schema, directory: &Path) -> TestResult<Vec<RecordBatch>> {
    let rows = match given {
        Value::Array(rows) => rows,
        Value::String(file) => return read_lookup_file(&directory.join(file), schema),
        _ => return Err(TestError::invalid(format!("found {given}, expected a list of rows or a file name"))),
    };

    let mut codec = RowCodec::new(&schema.fields)?;
    let mut batches = Vec::new();
    for (number, row) in (1..).zip(rows) {
        let batch = expect_object(row).and_then(|row| codec.check_row(row));
        batches.push(batch.map_err(|error| error.within(format!("row {number}")))?);
    }
    Ok(batches)
}

/// The format would ignore a misspelt key, and leave its column NULL.
fn check_json_keys(bytes: &[u8], schema: &Schema) -> TestResult {
    let text = decode_text(bytes)?;
    let mut number = 0;

    for value in serde_json::Deserializer::from_str(&text).into_iter::<Value>() {
        let value =
            value.map_err(|error| TestError::invalid(format!("{error}; use JSON objects or an array of them")))?;
        for row in value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice) {
            number += 1;
            check_column_names(&schema.fields, row).map_err(|error| error.within(format!("row {number}")))?;
        }
    }
    Ok(())
}

fn read_lookup_file(path: &Path, schema: &Schema) -> TestResult<Vec<RecordBatch>> {
    let bytes = read_file(path)?;
    if bytes.is_empty() {
        return Err(TestError::invalid(format!("{} is empty; for a table without rows, use `[]`", path.display())));
    }

    let is_csv = path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("csv"));
    if !is_csv {
        check_json_keys(&bytes, schema).map_err(|error| error.within(path.display()))?;
    }

    let options = BTreeMap::from([("format".into(), if is_csv { "csv" } else { "json" }.into())]);
    let format = ef_worker::format::options::source(&mut TableOptions::new("lookup", options), schema);

    let source = plan::Source {
        table: "lookup".into(),
        connector: SourceConnector::Filesystem(FilesystemSourceOptions {
            path: String::new(),
            monitor_interval_ms: None,
            compression: FileCompression::Auto,
            split_bytes: 0,
            keep_truncated: None,
        }),
        format: Some(format.map_err(|error| TestError::invalid(error.message))?),
        physical: schema.clone(),
        metadata: Vec::new(),
        project: Vec::new(),
        watermark: None,
    };

    let batches = read_table_file(&source, &SubtaskContext::for_table("test", &source.table), path);
    Ok(batches.map_err(TestError::invalid)?.into_iter().map(|read| read.batch).collect())
}

pub struct TestLookup {
    key_printer: RowPrinter,
    values: Schema,
    rows: BTreeMap<PrintedRow, Vec<RecordBatch>>,
    responses: VecDeque<LookupResponse>,
}

impl TestLookup {
    pub fn open(join: &plan::LookupJoin, batches: &[RecordBatch]) -> Result<TestLookup> {
        let key_fields: Vec<Field> = join.keys.iter().map(|key| key.field.clone()).collect();
        let mut key_printer = RowPrinter::new(&key_fields)?;
        let values = make_nullable(&join.values().fields);

        let mut rows: BTreeMap<PrintedRow, Vec<RecordBatch>> = BTreeMap::new();
        for batch in batches {
            let keys = select_columns(batch, &key_fields)?;
            let found = select_columns(batch, &values.fields)?;
            for row in 0..batch.num_rows() {
                rows.entry(key_printer.print_row(&keys, row)?).or_default().push(found.slice(row, 1));
            }
        }
        Ok(TestLookup { key_printer, values, rows, responses: VecDeque::new() })
    }
}

fn select_columns(batch: &RecordBatch, fields: &[Field]) -> Result<RecordBatch> {
    let positions = fields.iter().map(|field| batch.schema_ref().index_of(&field.name));
    let selected = positions.collect::<std::result::Result<Vec<_>, _>>().and_then(|columns| batch.project(&columns));
    selected.internal(|| "the columns of a lookup table".into())
}

impl LookupTable for TestLookup {
    fn request(&mut self, id: u64, keys: RecordBatch) -> Result<()> {
        let mut found = Vec::new();
        let mut counts = Vec::new();
        for row in 0..keys.num_rows() {
            let rows = self.rows.get(&self.key_printer.print_row(&keys, row)?).map_or(&[][..], Vec::as_slice);
            counts.push(rows.len() as u32);
            found.extend(rows);
        }

        let rows = arrow_select::concat::concat_batches(&self.values.to_arrow(), found);
        self.responses.push_back(LookupResponse { id, rows: rows.internal(|| "the rows of a lookup".into())?, counts });
        Ok(())
    }

    fn poll(&mut self, _wait: Duration) -> Result<Option<LookupResponse>> {
        Ok(self.responses.pop_front())
    }
}
