//! Turns the records of the ingest log into rows, and reports their gaps.
//!
//! A server sends a backlog node by node, over many messages. So each record is one batch, and holds the watermark back
//! to the time up to which all changes have arrived.

use super::binary::{BinaryReader, Ticks, name_status};
use super::record::{LoggedReading, LoggedReadings};
use super::repeats::RepeatFilter;
use super::warnings::describe_gap;
use crate::error::{Error, ErrorContext, Result};
use crate::format::metadata::{self, DecoderColumn};
use crate::format::{Cell, append_cell};
use crate::intake::{IntakeCursor, IntakeDecoder};
use crate::opcua::columns::{ReadingColumn, identify_column};
use crate::{PartitionTimes, SourceBatch};
use arrow_array::{RecordBatch, RecordBatchOptions};
use arrow_schema::SchemaRef;
use ef_proto::plan;
use serde::{Deserialize, Serialize};
use zstd::bulk::Decompressor;

/// The fields that this source adds to the position of its log.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ReadingPosition {
    /// The server's time of the newest row. A worker without the log ends the values there.
    pub newest_ms: Option<i64>,
    watermark_ms: Option<i64>,
    last_rows: RepeatFilter,
}

/// The columns and event time of the reading subtask.
pub struct ReadingDecoder {
    table: String,
    schema: SchemaRef,
    columns: Vec<(ReadingColumn, DecoderColumn)>,
    values: ValueWriter,
    decompressor: Decompressor<'static>,
    state: ReadingPosition,
    disorder_ms: i64,
    /// No backlog is older than the subscription's lifetime.
    disorder_ms_max: i64,
}

impl ReadingDecoder {
    pub fn new(source: &plan::Source, state: ReadingPosition, lifetime_ms: u64) -> Result<ReadingDecoder> {
        let mut columns = Vec::new();
        for (position, field) in source.physical.fields.iter().enumerate() {
            let is_metadata = source.metadata.iter().any(|(metadata, _)| *metadata == position);
            let kind = if is_metadata {
                ReadingColumn::ReceivedTime
            } else {
                identify_column(field).map_err(Error::invalid)?
            };
            columns.push((kind, DecoderColumn::new(field)?));
        }

        Ok(ReadingDecoder {
            table: source.table.clone(),
            schema: source.physical.to_arrow(),
            columns,
            values: ValueWriter::default(),
            decompressor: Decompressor::new().internal(|| "cannot create a decompressor".into())?,
            state,
            disorder_ms: 0,
            disorder_ms_max: if source.follows_clock() { 0 } else { lifetime_ms as i64 },
        })
    }

    /// Returns the number of rows, or None if the record is damaged.
    fn append_rows(&mut self, logged: &LoggedReadings) -> Option<usize> {
        let readings = logged.decompress(&mut self.decompressor)?;
        let mut reader = BinaryReader::new(&readings);
        let mut rows = 0;
        self.state.last_rows.select_subscription(logged.resume.subscription_key);

        while !reader.rest.is_empty() {
            let reading = LoggedReading::read(&mut reader)?;
            if !self.state.last_rows.admit_reading(&reading) {
                continue;
            }

            self.append_row(&reading, logged.received_ms);
            // The last reading is the newest.
            self.disorder_ms = reading.time_ms - logged.resume.complete_ms;
            rows += 1;
        }

        self.state.newest_ms = Some(logged.resume.newest_ms.max(logged.resume.complete_ms));
        Some(rows)
    }

    fn append_row(&mut self, reading: &LoggedReading, received_ms: i64) {
        let value = reading.value;
        for (kind, column) in &mut self.columns {
            match kind {
                ReadingColumn::NodeId => metadata::text(column, Some(reading.node_id)),
                ReadingColumn::Path => metadata::text(column, Some(reading.path).filter(|path| !path.is_empty())),
                ReadingColumn::Value => self.values.append_value(column, reading),
                ReadingColumn::Datatype => metadata::text(column, value.type_name().map(str::as_bytes)),
                ReadingColumn::Status => metadata::text(column, Some(name_status(value.derive_status()).as_bytes())),
                ReadingColumn::Timestamp => metadata::number(column, Some(reading.time_ms)),
                ReadingColumn::ReceivedTime => metadata::number(column, Some(received_ms)),
                ReadingColumn::SourceTimestamp => {
                    if !append_cell(column, value.source_time.map_or(Cell::Null, Ticks::to_cell)) {
                        column.nulls(1);
                    }
                }
            }
        }
    }

    fn finish_batch(&mut self, rows: usize) -> Result<RecordBatch> {
        let arrays = self.columns.iter_mut().map(|(_, column)| column.finish()).collect::<Result<_>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options)
            .internal(|| "cannot build a batch".into())
    }
}

impl IntakeDecoder for ReadingDecoder {
    type State = ReadingPosition;

    fn state(&self) -> ReadingPosition {
        self.state.clone()
    }

    fn decode_batch(&mut self, cursor: &mut IntakeCursor, _rows_max: usize) -> Result<SourceBatch> {
        let Some(record) = cursor.read_record()? else {
            let batch = self.finish_batch(0)?;
            return Ok(SourceBatch { lane: 0, batch, errors: None, field_errors: 0, field_error: None, bytes: 0 });
        };
        let logged = LoggedReadings::parse(&record).ok_or_else(|| cursor.report_damage())?;
        let rows = self.append_rows(&logged).ok_or_else(|| cursor.report_damage())?;
        cursor.advance();

        if let Some((cause, count)) = logged.gaps {
            let log = cursor.log();
            log.status.report_gap(&self.table, count.into(), describe_gap(cause), log.now_ms());
        }
        Ok(SourceBatch {
            lane: 0,
            batch: self.finish_batch(rows)?,
            errors: None,
            field_errors: std::mem::take(&mut self.values.failures),
            field_error: self.values.first_failure.take(),
            bytes: record.len() as u64,
        })
    }

    fn partition_times(&mut self) -> Option<&mut dyn PartitionTimes> {
        Some(self)
    }
}

impl PartitionTimes for ReadingDecoder {
    fn disorder_ms(&self) -> i64 {
        self.disorder_ms.clamp(0, self.disorder_ms_max)
    }

    fn save_watermarks(&mut self, watermarks: &[i64]) {
        self.state.watermark_ms = watermarks.first().copied().filter(|ms| *ms > i64::MIN).or(self.state.watermark_ms);
    }

    fn restored_watermark(&self, _partition: usize) -> Option<i64> {
        self.state.watermark_ms
    }
}

/// Fills the column `value`. What it cannot hold is NULL and counted, because an error would fail every restart.
#[derive(Default)]
struct ValueWriter {
    json: Vec<u8>,
    failures: u64,
    has_failed: bool,
    first_failure: Option<String>,
}

impl ValueWriter {
    fn append_value(&mut self, column: &mut DecoderColumn, reading: &LoggedReading) {
        let cell = reading.value.to_cell(&mut self.json);
        if (matches!(cell, Cell::Null) || cell.is_for(&column.ty)) && append_cell(column, cell) {
            return;
        }

        column.nulls(1);
        self.failures += 1;
        if !std::mem::replace(&mut self.has_failed, true) {
            self.first_failure = Some(format!(
                "node {:?}: column `{}` of type {} cannot hold its {} {}",
                String::from_utf8_lossy(reading.node_id),
                column.name,
                column.ty,
                reading.value.type_name().unwrap_or_default(),
                if reading.value.is_array() { "array" } else { "value" },
            ));
        }
    }
}
