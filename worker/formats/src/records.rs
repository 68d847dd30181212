//! The shared decoder of message formats, which decodes one record at a time.
//!
//! A [`RecordParser`] appends the rows of one payload to the columns. If it fails, everything that it has appended is
//! removed here, so that no incomplete row remains. Formats whose records are lines can also read files.

use super::column::{DecoderColumn, take_batch};
use super::decode::{
    DecodeError, DecodeProgress, DecodeStopReason, DetectedFileFormat, FileHead, NulledFieldErrors, RowDecoder,
};
use super::limits::{BatchMeter, count_bytes};
use super::notation::ValueNotation;
use crate::error::Result;
use crate::field_error::{FieldParseResult, NulledFields, problem};
use crate::frame::BATCH_ROWS;
use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use ef_proto::connector::OnError;
use ef_proto::rpc::InputWarning;
use ef_proto::schema::Schema;
use foldhash::fast::FixedState;
use std::collections::HashMap;
use std::hash::Hash;

/// Duplicate keys of a MAP are found by comparing up to this many entries with each other; larger maps use hashing.
const SMALL_MAP: usize = 8;

/// Removes duplicate keys from a MAP's entries: keeps the last entry of each key, in their order.
pub(crate) fn last_of_each<E: Copy, K: Eq + Hash>(entries: &[E], key: impl Fn(&E) -> K) -> Vec<E> {
    let all = entries.iter().enumerate();
    if entries.len() <= SMALL_MAP {
        let is_last = |(at, entry): &(usize, &E)| entries[at + 1..].iter().all(|later| key(later) != key(entry));
        return all.filter(is_last).map(|(_, entry)| *entry).collect();
    }
    let last: HashMap<K, usize, FixedState> = all.clone().map(|(at, entry)| (key(entry), at)).collect();
    all.filter(|(at, entry)| last[&key(entry)] == *at).map(|(_, entry)| *entry).collect()
}

/// Parses one message payload of a format and appends its rows to the column builders.
pub(crate) trait RecordParser: Send {
    /// Whether the format can be read from files with one record per line; the error explains why not.
    const LINES: std::result::Result<(), &'static str>;

    /// Appends the rows of `payload` to the columns, which have `rows` values each. Returns the number of new rows.
    fn append(
        &mut self,
        payload: &[u8],
        columns: &mut [DecoderColumn],
        rows: usize,
        nulled: &mut NulledFields,
    ) -> FieldParseResult<usize>;

    /// See [`RowDecoder::announce`].
    fn announce(&mut self, _topic: &[u8], _received_ms: i64) {}

    /// See [`RowDecoder::list_warnings`].
    fn list_warnings(&self, _columns: &[DecoderColumn]) -> Vec<InputWarning> {
        Vec::new()
    }

    fn count_lost_messages(&self) -> u64 {
        0
    }

    /// See [`RowDecoder::take_request`].
    fn take_request(&mut self) -> Option<(String, Vec<u8>)> {
        None
    }

    /// See [`RowDecoder::state`].
    fn state(&self) -> Option<String> {
        None
    }

    fn restore(&mut self, _state: &str) -> Result<()> {
        Ok(())
    }
}

/// A decoder for message formats. It passes each payload to the format's parser `R`, and removes partial rows after an error.
pub(crate) struct RecordDecoder<R> {
    record: R,
    schema: SchemaRef,
    columns: Vec<DecoderColumn>,
    rows: usize,
    bytes: usize,
    meter: BatchMeter,
    on_error: OnError,
}

impl<R: RecordParser> RecordDecoder<R> {
    pub fn new(record: R, schema: &Schema, on_error: OnError) -> Result<RecordDecoder<R>> {
        Ok(RecordDecoder {
            record,
            schema: schema.to_arrow(),
            columns: schema.fields.iter().map(DecoderColumn::new).collect::<Result<_>>()?,
            rows: 0,
            bytes: 0,
            meter: BatchMeter::default(),
            on_error,
        })
    }

    pub fn spelled(mut self, spelling: ValueNotation) -> RecordDecoder<R> {
        self.columns.iter_mut().for_each(|column| column.spell(spelling));
        self
    }

    fn append(&mut self, payload: &[u8], nulled: &mut NulledFields) -> FieldParseResult<usize> {
        let rows = self.rows;
        match self.record.append(payload, &mut self.columns, rows, nulled) {
            Ok(appended) => {
                self.rows += appended;
                Ok(appended)
            }
            Err(problem) => {
                self.columns.iter_mut().for_each(|column| column.truncate(rows));
                Err(problem)
            }
        }
    }
}

impl<R: RecordParser> RowDecoder for RecordDecoder<R> {
    fn examine(&self, head: FileHead<'_>) -> std::result::Result<Option<DetectedFileFormat>, Box<DecodeError>> {
        match super::signature::image_file(head.bytes) {
            Some(what) => Err(Box::new(DecodeError { fatal: true, ..problem(what).of_row(0, 0, b"") })),
            None => Ok(Some(DetectedFileFormat::default())),
        }
    }

    fn decode(&mut self, input: &[u8], last: bool) -> DecodeProgress {
        let mut at = 0;
        let mut lines = 0;
        let mut nulled = NulledFieldErrors::default();
        let stop = loop {
            if at == input.len() {
                break DecodeStopReason::Input;
            }
            if let Err(reason) = R::LINES {
                break DecodeStopReason::Bad(DecodeError { fatal: true, ..problem(reason).of_row(0, 0, b"") });
            }
            if self.rows >= BATCH_ROWS || self.meter.is_full(self.bytes + at, &self.columns) {
                break DecodeStopReason::Full;
            }

            let rest = &input[at..];
            let (payload, end) = match memchr::memchr(b'\n', rest) {
                Some(end) => (&rest[..end], end + 1),
                None if last => (rest, rest.len()),
                None => break DecodeStopReason::Input,
            };
            let payload = payload.strip_suffix(b"\r").unwrap_or(payload);
            let start = at;
            let line = lines;
            at += end;
            lines += (rest[end - 1] == b'\n') as u64;

            let mut fields = NulledFields::default();
            if let Err(problem) = self.append(payload, &mut fields) {
                break DecodeStopReason::Bad(problem.of_row(start, line, payload));
            }

            nulled.fields += fields.fields;
            if nulled.first.is_none() {
                nulled.first = fields.first.map(|problem| problem.of_row(start, line, payload));
            }
        };

        self.bytes += at;
        DecodeProgress { consumed: at, lines, stop, nulled }
    }

    fn decode_record(
        &mut self,
        payload: &[u8],
        nulled: &mut NulledFieldErrors,
    ) -> std::result::Result<usize, Box<DecodeError>> {
        let mut fields = NulledFields::default();
        let appended = self.append(payload, &mut fields);
        let appended = appended.map_err(|problem| Box::new(problem.of_row(0, 0, payload)))?;
        self.bytes += payload.len();
        if fields.fields > 0 {
            let first = fields.first.map(|problem| problem.of_row(0, 0, payload));
            nulled.add(NulledFieldErrors { fields: fields.fields, first });
        }
        Ok(appended)
    }

    fn announce(&mut self, topic: &[u8], received_ms: i64) {
        self.record.announce(topic, received_ms);
    }

    fn state(&self) -> Option<String> {
        self.record.state()
    }

    fn restore(&mut self, state: &str) -> Result<()> {
        self.record.restore(state)
    }

    fn count_bytes(&self) -> usize {
        count_bytes(&self.columns)
    }

    fn list_warnings(&self) -> Vec<InputWarning> {
        self.record.list_warnings(&self.columns)
    }

    fn take_request(&mut self) -> Option<(String, Vec<u8>)> {
        self.record.take_request()
    }

    fn count_lost_messages(&self) -> u64 {
        self.record.count_lost_messages()
    }

    fn rows(&self) -> usize {
        self.rows
    }

    fn take(&mut self) -> Result<RecordBatch> {
        self.bytes = 0;
        self.meter = BatchMeter::default();
        take_batch(&mut self.columns, &self.schema, std::mem::take(&mut self.rows))
    }

    fn on_error(&self) -> OnError {
        self.on_error
    }
}
