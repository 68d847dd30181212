//! Converts a row group to the table's types, and rejects the rows that do not fit.

use super::conform::conform;
use super::file::ParquetFile;
use super::scan::{ColumnOrigin, Scan, ScanEvent};
use crate::error::{Error, ErrorContext, Result};
use arrow_array::{RecordBatch, RecordBatchOptions, UInt32Array, new_null_array};
use arrow_schema::SchemaRef;
use ef_proto::schema::{Field, Schema};
use std::collections::BTreeSet;

/// Reads one row group of a scan.
pub struct RowGroupReader<'a> {
    scan: &'a Scan,
    origins: &'a [ColumnOrigin],
    path: &'a str,
    group: usize,
    next_row: u64,
    /// The columns of the file that are read, ascending.
    file_columns: Vec<usize>,
    schema: SchemaRef,
}

impl<'a> RowGroupReader<'a> {
    pub fn new(scan: &'a Scan, origins: &'a [ColumnOrigin], path: &'a str, group: usize, next_row: u64) -> Self {
        let columns =
            origins.iter().filter_map(|origin| if let ColumnOrigin::File(at) = origin { Some(*at) } else { None });
        let file_columns = columns.collect::<BTreeSet<_>>().into_iter().collect();

        let relax = |field: &Field| Field { nullable: field.nullable || scan.only.is_some(), ..field.clone() };
        let schema = Schema::new(scan.plan.schema.fields.iter().map(relax).collect()).to_arrow();

        RowGroupReader { scan, origins, path, group, next_row, file_columns, schema }
    }

    /// A damaged page costs the rest of its row group.
    pub fn read(mut self, parquet: &ParquetFile<'_>) -> Result<()> {
        let rows = parquet.count_rows(self.group);
        let is_read = self.next_row > 0 && self.next_row >= rows;
        if !is_read && let Err(error) = self.send_batches(parquet) {
            self.reject_rows(rows.saturating_sub(self.next_row), error)?;
        }
        self.scan.send(ScanEvent::RowGroupEnded(self.group))
    }

    fn send_batches(&mut self, parquet: &ParquetFile<'_>) -> Result<()> {
        for batch in parquet.read(self.group, self.next_row, &self.file_columns)? {
            let batch = batch.invalid(|| self.describe_place())?;
            self.send_rows(&batch)?;
        }
        Ok(())
    }

    /// Halves the batch until the rows at fault are found.
    fn send_rows(&mut self, batch: &RecordBatch) -> Result<()> {
        let rows = batch.num_rows();
        match self.convert(batch) {
            Ok(converted) => {
                self.next_row += rows as u64;
                self.scan.send(ScanEvent::Rows(self.group, converted))
            }
            Err(error) if rows <= 1 || !self.scan.plan.keeps_errors => self.reject_rows(rows as u64, error),
            Err(_) => [0..rows as u32 / 2, rows as u32 / 2..rows as u32].into_iter().try_for_each(|half| {
                // A slice of a nested column would still have the values of the other half.
                let half = arrow_select::take::take_record_batch(batch, &UInt32Array::from_iter_values(half));
                self.send_rows(&half.invalid(|| self.describe_place())?)
            }),
        }
    }

    fn reject_rows(&mut self, rows: u64, mut error: Error) -> Result<()> {
        if self.scan.plan.keeps_errors {
            error.message += &format!(" (rows {} to {})", self.next_row + 1, self.next_row + rows);
        }

        let errors = self.scan.describe_rejection(self.path, error)?;
        self.next_row += rows;
        self.scan.send(ScanEvent::RejectedRows(self.group, rows, errors))
    }

    fn convert(&self, batch: &RecordBatch) -> Result<RecordBatch> {
        let plan = &self.scan.plan;
        let rows = batch.num_rows();
        let place = || self.describe_place();

        let convert_column = |(origin, field): (&ColumnOrigin, &Field)| match origin {
            ColumnOrigin::File(at) => {
                let column = batch.column(self.file_columns.partition_point(|other| other < at));
                conform(column, &field.ty.to_arrow(), plan.is_utc).map_err(|what| {
                    Error::invalid(format!(
                        "{}: column \"{}\" is declared as {}, but {what}",
                        place(),
                        field.name,
                        field.ty
                    ))
                })
            }
            ColumnOrigin::Constant(value) => {
                arrow_select::take::take(value, &UInt32Array::from(vec![0; rows]), None).internal(place)
            }
            ColumnOrigin::Absent => Ok(new_null_array(&field.ty.to_arrow(), rows)),
        };

        let columns = self.origins.iter().zip(&plan.schema.fields).map(convert_column).collect::<Result<_>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        RecordBatch::try_new_with_options(self.schema.clone(), columns, &options).invalid(place)
    }

    fn describe_place(&self) -> String {
        format!("file \"{}\", row group {}", self.path, self.group)
    }
}
