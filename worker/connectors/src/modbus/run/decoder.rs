//! Turns logged readings into rows. A column gets its value from one response of that reading, or it is NULL.

use super::missed::MissedReadings;
use super::record::{PollRecord, UnitReading};
use super::values::{build_array, decode_text};
use crate::SourceBatch;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::format::metadata::{self, DecoderColumn};
use crate::intake::{IntakeCursor, IntakeDecoder, IntakeLog};
use crate::modbus::column::{RegisterColumn, ValueEncoding};
use arrow_array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow_schema::SchemaRef;
use ef_proto::plan;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::num::NonZeroU64;

/// A batch ends after this many bytes of records, or this many cells.
const BATCH_SIZE_MAX: usize = 256 << 10;

/// The fields that a Modbus source adds to its position, to measure the gap after a restart on any worker.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct PollPosition {
    pub next_poll_ms: Option<i64>,
    /// Missed readings that are counted, and that a restored source finds again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    counted_ahead: Option<NonZeroU64>,
}

/// The decoder of a Modbus table's log.
pub struct ReadingDecoder {
    schema: SchemaRef,
    columns: Vec<RegisterColumn>,
    /// The indexes in `columns` of those that the job reads.
    selected: Vec<usize>,
    /// Each METADATA column's position, key and values.
    metadata: Vec<(usize, String, DecoderColumn)>,
    next_poll_ms: Option<i64>,
    missed: MissedReadings,
    /// The first failure in a selected column, until a batch has reported it.
    first_failure: Option<String>,
    has_failed: bool,
}

/// Where a column is in the readings of a record.
#[derive(Clone, Copy)]
struct CellLocation {
    range_index: usize,
    byte_offset: usize,
}

impl ReadingDecoder {
    /// `first_own_record`: the end of the log before this run's first poll.
    pub fn new(
        source: &plan::Source,
        columns: Vec<RegisterColumn>,
        position: PollPosition,
        first_own_record: u64,
    ) -> Result<ReadingDecoder> {
        let (decoded, metadata) = source.decoded_and_metadata();
        let selected: Option<Vec<usize>> = decoded
            .fields
            .iter()
            .map(|field| columns.iter().position(|column| column.field.name == field.name))
            .collect();

        Ok(ReadingDecoder {
            schema: source.physical.to_arrow(),
            selected: selected.ok_or_else(|| Error::new(ErrorCode::Internal, "a planned column has no register"))?,
            columns,
            metadata: metadata
                .into_iter()
                .map(|(index, field, key)| Ok((index, key, DecoderColumn::new(&field)?)))
                .collect::<Result<_>>()?,
            next_poll_ms: position.next_poll_ms,
            missed: MissedReadings::new(first_own_record, position.counted_ahead.map_or(0, NonZeroU64::get)),
            first_failure: None,
            has_failed: false,
        })
    }

    /// Appends the registers of each column to its `cells`.
    fn collect_cells<'a>(&mut self, record: &PollRecord<'a>, cells: &mut [Vec<Option<&'a [u8]>>]) {
        let locations: Vec<_> = self.columns.iter().map(|column| locate_column(column, record)).collect();

        for reading in &record.readings {
            let mut row_status = None;
            for (index, column) in self.columns.iter().enumerate() {
                let cell = find_cell(column, locations[index], reading);
                cells[index].push(cell.as_ref().ok().copied());

                let Err(status) = cell else { continue };
                if !self.has_failed && self.selected.contains(&index) {
                    self.has_failed = true;
                    self.first_failure =
                        Some(format!("unit {}: column \"{}\": {status}", reading.unit, column.field.name));
                }
                row_status.get_or_insert(status);
            }
            self.push_metadata(reading, row_status.as_deref().unwrap_or("ok"));
        }
        self.next_poll_ms = Some(record.next_poll_ms);
    }

    fn push_metadata(&mut self, reading: &UnitReading<'_>, status: &str) {
        for (_, key, column) in &mut self.metadata {
            match key.as_str() {
                "unit" => metadata::number(column, Some(reading.unit.into())),
                "status" => metadata::text(column, Some(status.as_bytes())),
                _ => metadata::number(column, Some(reading.time_ms)),
            }
        }
    }

    fn build_batch(&mut self, cells: &[Vec<Option<&[u8]>>], rows: usize) -> Result<RecordBatch> {
        let mut arrays: Vec<ArrayRef> =
            self.selected.iter().map(|index| build_array(&self.columns[*index], &cells[*index])).collect();
        for (index, _, column) in &mut self.metadata {
            arrays.insert(*index, column.finish()?);
        }

        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options)
            .internal(|| "the columns of a Modbus table".into())
    }
}

impl IntakeDecoder for ReadingDecoder {
    type State = PollPosition;

    fn state(&self) -> PollPosition {
        PollPosition { next_poll_ms: self.next_poll_ms, counted_ahead: NonZeroU64::new(self.missed.count_ahead()) }
    }

    fn count_missed_input(&mut self, log: &IntakeLog) {
        log.status.count_lost_rows(self.missed.take_uncounted(log.sum_missed_input()));
    }

    fn decode_batch(&mut self, cursor: &mut IntakeCursor, rows_max: usize) -> Result<SourceBatch> {
        let mut records = Vec::new();
        let mut rows = 0;
        let mut bytes: usize = 0;
        while rows < rows_max && bytes.max(rows * self.columns.len()) < BATCH_SIZE_MAX {
            let Some(record) = cursor.read_record()? else { break };
            let poll = PollRecord::parse(&record).ok_or_else(|| cursor.report_damage())?;
            self.missed.add_record(cursor.record_number(), poll.missed);
            rows += poll.readings.len();
            bytes += record.len();
            records.push(record);
            cursor.advance();
        }

        let mut cells = vec![Vec::new(); self.columns.len()];
        for record in &records {
            self.collect_cells(&PollRecord::parse(record).expect("it was parsed above"), &mut cells);
        }

        let failed_cells = self.selected.iter().flat_map(|index| &cells[*index]).filter(|cell| cell.is_none()).count();
        Ok(SourceBatch {
            lane: 0,
            batch: self.build_batch(&cells, rows)?,
            errors: None,
            field_errors: failed_cells as u64,
            field_error: self.first_failure.take(),
            bytes: bytes as u64,
        })
    }
}

/// None: the record is from before a change of the table, and no single request has read the column.
fn locate_column(column: &RegisterColumn, record: &PollRecord<'_>) -> Option<CellLocation> {
    let range_index = record.ranges.iter().position(|range| range.contains(column.range))?;
    let byte_offset = 2 * usize::from(column.range.start - record.ranges[range_index].start);
    Some(CellLocation { range_index, byte_offset })
}

/// Returns the column's registers, or the status that explains its NULL.
fn find_cell<'a>(
    column: &RegisterColumn,
    location: Option<CellLocation>,
    reading: &UnitReading<'a>,
) -> std::result::Result<&'a [u8], Cow<'static, str>> {
    let location = location.ok_or("not-polled")?;
    let registers = reading.outcomes[location.range_index].map_err(|failure| failure.status())?;

    let cell = &registers[location.byte_offset..][..2 * usize::from(column.range.count)];
    if column.encoding == ValueEncoding::Text && decode_text(column, cell).is_none() {
        return Err("invalid-string".into());
    }
    Ok(cell)
}
