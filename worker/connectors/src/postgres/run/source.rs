//! The PostgreSQL source: turns the pages that `scan` reads into batches. The first subtask reads the table; the
//! others are idle.

use super::dial::PostgresDialler;
use super::scan::{ScanDeclaration, ScanEvent, ScanPosition, ScanThread, TableScanner};
use crate::connector::OpenContext;
use crate::error::{Error, ErrorContext, Result};
use crate::format::decode::{DecodeProgress, DecodeStopReason};
use crate::format::{DecodeError, ErrorRows, RowDecoder, decoder};
use crate::metrics::SourceNotice;
use crate::net::retry::jitter;
use crate::postgres::options::PostgresSettings;
use crate::{PollResult, Source, SourceBatch, check_version};
use arrow_array::RecordBatch;
use arrow_select::concat::concat_batches;
use ef_proto::connector::{JsonOptions, TableFormat};
use ef_proto::plan;
use ef_proto::schema::Field;

const VERSION: u32 = 1;

const ANY_VALUE: &str = "a column declared as STRING reads any `numeric`, date or time, also `NaN` and `infinity`";

/// One subtask of the PostgreSQL source. The first subtask reads the table; the others are idle.
pub struct PostgresSource {
    table: String,
    bounded: bool,
    keeps_errors: bool,
    decoder: Box<dyn RowDecoder>,
    position: ScanPosition,
    phase: Phase,
    notices: Vec<SourceNotice>,
}

/// The lifecycle state of a PostgreSQL source's subtask.
enum Phase {
    /// Another subtask reads the table. The flag: idleness was reported to the task.
    Idle(bool),
    Unopened(ScanThread),
    Running(ScanThread),
    Closed,
    Ended,
}

impl PostgresSource {
    pub fn open(
        settings: &PostgresSettings,
        opening: &OpenContext<'_>,
        source: &plan::Source,
        restored: &[Vec<u8>],
    ) -> Result<PostgresSource> {
        let place = opening.place;
        let bounded = settings.scan.interval_ms.is_none();
        let mut position = ScanPosition { version: VERSION, requires_delay: true, ..ScanPosition::default() };
        if let Some(blob) = restored.iter().find(|blob| !blob.is_empty()) {
            let what = || format!("the position of source `{}` cannot be decoded", source.table);
            position = serde_json::from_slice(blob).corrupt(what)?;
            check_version(&format!("source `{}`", source.table), position.version, VERSION)?;
        }

        let phase = if place.index > 0 {
            Phase::Idle(false)
        } else if position.ended {
            Phase::Ended
        } else {
            Phase::Unopened(scan(settings, opening, source, source.physical.fields.clone(), position.clone())?)
        };

        let decoder = decoder(&TableFormat::Json(JsonOptions::default()), &source.physical)?;
        Ok(PostgresSource {
            table: source.table.clone(),
            bounded,
            keeps_errors: place.keeps_errors,
            decoder,
            position,
            phase,
            notices: Vec::new(),
        })
    }
}

/// Starts the thread that reads these columns of the table.
pub(super) fn scan(
    settings: &PostgresSettings,
    opening: &OpenContext<'_>,
    source: &plan::Source,
    fields: Vec<Field>,
    position: ScanPosition,
) -> Result<ScanThread> {
    let place = opening.place;
    let primary_key = opening.table.primary_key.to_vec();
    let scanner = TableScanner {
        dialler: PostgresDialler::new(&settings.server, format!("edgeflow {}", source.table), place)?,
        table: settings.table.clone(),
        declared: ScanDeclaration {
            fields,
            column: settings.scan.column.clone(),
            primary_key,
            watermark: watermark_column(source),
        },
        settings: settings.scan.clone(),
        position,
        server: place.stall_reasons.reporter(),
        jitter: jitter(place),
    };
    scanner.start(&source.table)
}

/// Decodes rows, which are JSON objects, into one batch, because they share one position. Without `errors`, a row that cannot be
/// decoded is an error.
pub(super) fn batch(
    decoder: &mut dyn RowDecoder,
    rows: &[impl AsRef<str>],
    table: &str,
    mut errors: Option<&mut ErrorRows>,
) -> Result<RecordBatch> {
    let mut batches = Vec::new();
    for row in rows.iter().map(AsRef::as_ref) {
        let Some(error) = decode_row(decoder, row, &mut batches)? else { continue };
        let Some(errors) = &mut errors else {
            let row: String = row.chars().take(200).collect();
            return Err(Error::invalid(format!("table `{table}`: {error}, in the row {row}; {ANY_VALUE}")));
        };
        errors.push(table, None, None, &error);
    }

    batches.push(decoder.take()?);
    let schema = batches[0].schema();
    if batches.len() == 1 {
        return Ok(batches.swap_remove(0));
    }
    concat_batches(&schema, &batches).internal(|| format!("cannot concatenate the rows of table `{table}`"))
}

/// Adds a row to the decoder, or returns why it cannot be decoded.
pub(super) fn decode_row(
    decoder: &mut dyn RowDecoder,
    row: &str,
    full_batches: &mut Vec<RecordBatch>,
) -> Result<Option<DecodeError>> {
    // A column of type json may contain line breaks, which the decoder must not see.
    let mut line: Vec<u8> = row.bytes().map(|b| if matches!(b, b'\n' | b'\r') { b' ' } else { b }).collect();
    line.push(b'\n');
    loop {
        let DecodeProgress { stop, .. } = decoder.decode(&line, true);
        match stop {
            DecodeStopReason::Input => return Ok(None),
            DecodeStopReason::Full => full_batches.push(decoder.take()?),
            DecodeStopReason::Bad(error) => return Ok(Some(error)),
        }
    }
}

/// The name of the column that the table's WATERMARK is computed from, if that is a single one.
fn watermark_column(source: &plan::Source) -> Option<String> {
    let columns = source.watermark.as_ref()?.expr.columns();
    let first = columns.first().filter(|first| columns.iter().all(|column| column == *first))?;
    Some(source.physical.fields[*first].name.clone())
}

impl Source for PostgresSource {
    fn poll(&mut self, _: &[i64]) -> Result<PollResult> {
        match std::mem::replace(&mut self.phase, Phase::Ended) {
            Phase::Idle(_) if self.bounded => Ok(PollResult::End),
            Phase::Idle(is_reported) => {
                self.phase = Phase::Idle(true);
                Ok(if is_reported { PollResult::Wait(10) } else { PollResult::Idle })
            }
            Phase::Unopened(reading) => {
                self.phase = Phase::Running(reading);
                Ok(PollResult::Opened(0))
            }
            Phase::Running(reading) => {
                let page = match reading.next() {
                    Some(ScanEvent::Page(page)) => *page,
                    Some(ScanEvent::Failed(error)) => return Err(error),
                    Some(ScanEvent::Notice(what)) => {
                        tracing::warn!("table `{}`: {what}", self.table);
                        self.notices.push(SourceNotice { location: "PostgreSQL".into(), message: what });
                        self.phase = Phase::Running(reading);
                        return Ok(PollResult::Wait(0));
                    }
                    None => {
                        self.phase = Phase::Running(reading);
                        return Ok(PollResult::Wait(5));
                    }
                };

                let mut errors = ErrorRows::default();
                let batch =
                    batch(self.decoder.as_mut(), &page.rows, &self.table, self.keeps_errors.then_some(&mut errors))?;
                self.phase = if page.position.ended { Phase::Closed } else { Phase::Running(reading) };

                let bytes = page.rows.iter().map(|row| row.len() as u64).sum();
                self.position = page.position;
                Ok(PollResult::Batch(SourceBatch {
                    lane: 0,
                    batch,
                    errors: errors.take()?,
                    field_errors: 0,
                    field_error: None,
                    bytes,
                }))
            }
            Phase::Closed => Ok(PollResult::Closed(0)),
            Phase::Ended => Ok(PollResult::End),
        }
    }

    fn position(&self) -> Result<Vec<u8>> {
        match self.phase {
            Phase::Idle(_) => Ok(Vec::new()),
            _ => serde_json::to_vec(&self.position)
                .internal(|| format!("cannot encode the position of source `{}`", self.table)),
        }
    }

    fn is_bounded(&self) -> bool {
        self.bounded
    }

    fn take_notices(&mut self) -> Vec<SourceNotice> {
        std::mem::take(&mut self.notices)
    }
}
