//! Opens an HTTP source, and decodes the messages of its ingest log.

use super::options::{HttpInput, HttpPollOptions, HttpSourceOptions};
use super::poll::UrlPoller;
use super::poll_state::PollState;
use super::record::LoggedMessage;
use super::webhook::{BodyFormat, Webhook};
use crate::error::{Error, ErrorContext, Result};
use crate::format::metadata::{self, DecoderColumn};
use crate::format::{DecodeError, ErrorRows, MessageDecoder, NulledFieldErrors};
use crate::frame::BATCH_BYTES;
use crate::intake::{IdleSubtask, IntakeCursor, IntakeDecoder, IntakeSource, IntakeThread, decode_position};
use crate::journal::CHUNK_HEAD;
use crate::{ProcessingClock, Source, SourceBatch, SubtaskContext};
use arrow_array::{RecordBatch, RecordBatchOptions};
use arrow_schema::SchemaRef;
use ef_proto::connector::{OnError, TableFormat, TelemetryFormat};
use ef_proto::plan;
use ef_proto::rpc::InputWarning;
use futures::FutureExt;
use serde::{Deserialize, Serialize};

/// Number of characters of an undecodable message that are logged.
const SHOWN_CHARS: usize = 100;

/// The fields that an HTTP source adds to its position.
#[derive(Clone, Default, Serialize, Deserialize)]
struct PollProgress {
    /// The last page of a bounded source has been read.
    is_complete: bool,
    #[serde(default, skip_serializing_if = "PollState::is_empty")]
    polled: PollState,
}

struct HttpMessageDecoder {
    table: String,
    schema: SchemaRef,
    decoder: MessageDecoder,
    /// The record of a message that is partly decoded.
    unfinished: Option<Vec<u8>>,
    progress: PollProgress,
    /// Each METADATA column's position, whether it is the path, and its values.
    metadata: Vec<(usize, bool, DecoderColumn)>,
    is_bounded: bool,
    has_nulled: bool,
    /// Only the first undecodable message is logged, and none if an error table keeps them.
    logs_next_error: bool,
}

pub fn open(
    options: HttpSourceOptions,
    source: &plan::Source,
    place: &SubtaskContext,
    restored: &[Vec<u8>],
    clock: ProcessingClock,
) -> Result<Box<dyn Source>> {
    let is_bounded = matches!(options.input, HttpInput::Poll(HttpPollOptions { interval_ms: None, .. }));
    if place.index > 0 {
        return Ok(Box::new(IdleSubtask::new(is_bounded)));
    }

    let is_webhook = matches!(options.input, HttpInput::Webhook(_));
    if is_webhook && place.durable.is_none() {
        return Err(Error::invalid(
            "a webhook acknowledges requests once they are on this machine's disk, but this process keeps nothing there; \
             start it with --state-dir set to a directory",
        ));
    }

    let mut cursor = IntakeCursor::open("messages", options.log_bytes, place, restored, clock)?;
    if is_webhook && cursor.lacks_restored_log() {
        accept_missing_log(&options, &cursor)?;
    }
    // A bounded source that starts fresh must not take the response of an earlier run.
    if is_bounded && !cursor.is_restored() {
        cursor.skip_to_end();
    }
    let progress: PollProgress = decode_position(restored)?.unwrap_or_default();

    let (decoded, metadata) = source.decoded_and_metadata();
    let format = source.format.as_ref().unwrap_or(&options.format);
    let decoder = crate::format_factory::decoder(format, &decoded, place)?;
    let body_format = BodyFormat {
        decompresses: decoder.decompresses,
        is_opaque: !decoder.decompresses && matches!(format, TableFormat::Raw(_)),
        has_precision: matches!(format, TableFormat::Telemetry(telemetry) if telemetry.format == TelemetryFormat::Influx),
    };

    let log = cursor.log().clone();
    let work = match &options.input {
        HttpInput::Webhook(webhook) => {
            Webhook::bind(webhook, options.message_bytes, &place.secrets, log, body_format)?.serve().boxed()
        }
        HttpInput::Poll(poll) => {
            let stored = add_unread_pages(progress.polled.clone(), &cursor)?;
            let has_last_page = cursor.has_record() && !stored.last.has_next;
            if is_bounded && (progress.is_complete || has_last_page) {
                async { Ok(()) }.boxed()
            } else {
                UrlPoller::new(poll, options.message_bytes, place, log, stored)?.run().boxed()
            }
        }
    };

    let column = |(at, field, key): (usize, _, String)| Ok((at, key == "path", DecoderColumn::new(&field)?));
    let decoder = HttpMessageDecoder {
        table: source.table.clone(),
        schema: source.physical.to_arrow(),
        decoder,
        unfinished: None,
        progress,
        metadata: metadata.into_iter().map(column).collect::<Result<_>>()?,
        is_bounded,
        has_nulled: false,
        logs_next_error: !place.keeps_errors,
    };
    Ok(Box::new(IntakeSource::new(IntakeThread::start("http-source", work)?, cursor, decoder)))
}

/// Fails unless the table accepts that the requests in another worker's log stay unread.
fn accept_missing_log(options: &HttpSourceOptions, cursor: &IntakeCursor) -> Result<()> {
    let subject = "the checkpoint's ingest log is not on this worker";
    let detail = "it has the only copy of the requests that were acknowledged after the checkpoint";
    if !options.continues_after_gap {
        return Err(Error::invalid(format!(
            "{subject}, and {detail}. Run the job on the worker that has the log, or set \
             'ingest.log.on-gap' = 'continue' to continue without it"
        )));
    }

    cursor.report_unknown_gap(subject, detail);
    Ok(())
}

fn add_unread_pages(mut state: PollState, cursor: &IntakeCursor) -> Result<PollState> {
    for record in cursor.log().read_records(cursor.record_number()) {
        let record = record?;
        let message = LoggedMessage::read(&record);
        state.record_message(&message.ok_or_else(|| Error::corrupt("a record of the ingest log is damaged"))?);
    }
    Ok(state)
}

impl HttpMessageDecoder {
    fn log_first_error(&mut self, number: u64, error: &DecodeError) {
        if std::mem::take(&mut self.logs_next_error) {
            let shown: String = error.raw.chars().take(SHOWN_CHARS).flat_map(char::escape_debug).collect();
            tracing::warn!(
                "table \"{}\": message {number}, `{shown}`, is not a valid row: {error}. It is skipped, and so are other \
                 invalid messages; they are counted as rows that could not be decoded. An 'error.table' keeps them",
                self.table
            );
        }
    }
}

impl IntakeDecoder for HttpMessageDecoder {
    type State = PollProgress;

    fn state(&self) -> PollProgress {
        self.progress.clone()
    }

    fn decode_batch(&mut self, cursor: &mut IntakeCursor, rows_max: usize) -> Result<SourceBatch> {
        let mut errors = ErrorRows::default();
        let mut nulled = NulledFieldErrors::default();
        let mut bytes = 0;
        while self.decoder.format.rows() + errors.len() < rows_max && bytes < BATCH_BYTES && !self.decoder.is_full() {
            let unfinished = self.unfinished.take().map(Ok);
            let Some(record) = unfinished.or_else(|| cursor.read_record().transpose()).transpose()? else { break };
            let message = LoggedMessage::read(&record).ok_or_else(|| cursor.report_damage())?;
            let (path, _) = message.split_path();

            self.decoder.format.announce(message.path, message.received_ms);
            let rows = match self.decoder.decode_part(message.body, &mut nulled) {
                Ok(rows) => rows,
                Err(error) if error.fatal || self.decoder.format.on_error() == OnError::Fail => {
                    return Err(Error::invalid(format!("table \"{}\": {error}", self.table)));
                }
                Err(error) => {
                    self.log_first_error(cursor.record_number(), &error);
                    errors.push(
                        &self.table,
                        str::from_utf8(path).ok().filter(|path| !path.is_empty()),
                        Some(cursor.record_number()),
                        &error,
                    );
                    0
                }
            };
            for (_, is_path, column) in &mut self.metadata {
                (0..rows).for_each(|_| {
                    if *is_path {
                        metadata::text(column, Some(path))
                    } else {
                        metadata::number(column, Some(message.received_ms))
                    }
                });
            }
            if self.decoder.has_rest() {
                self.unfinished = Some(record);
                continue;
            }

            self.progress.polled.record_message(&message);
            cursor.advance();
            self.progress.is_complete = self.is_bounded && !self.progress.polled.last.has_next;
            bytes += CHUNK_HEAD + record.len();
        }

        let batch = self.decoder.take()?;
        let mut columns = batch.columns().to_vec();
        for (at, _, column) in &mut self.metadata {
            columns.insert(*at, column.finish()?);
        }

        let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
        let batch = RecordBatch::try_new_with_options(self.schema.clone(), columns, &options)
            .internal(|| "metadata columns".into())?;
        let field_error = nulled
            .first
            .filter(|_| !std::mem::replace(&mut self.has_nulled, true))
            .map(|error| format!("a message: {error}"));

        Ok(SourceBatch {
            lane: 0,
            batch,
            errors: errors.take()?,
            field_errors: nulled.fields,
            field_error,
            bytes: bytes as u64,
        })
    }

    fn is_inside_record(&self) -> bool {
        self.unfinished.is_some()
    }

    fn is_bounded(&self) -> bool {
        self.is_bounded
    }

    fn list_warnings(&self) -> Vec<InputWarning> {
        self.decoder.format.list_warnings()
    }
}
