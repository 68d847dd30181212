//! The contract between row decoders and the connectors that feed them.
//!
//! The reader passes the contents of its buffer. The decoder consumes complete rows from the front, reports how far it
//! got (so that the reader knows the byte offset and line number after every row), and stops when the batch is full,
//! when the input is exhausted, or after a row that it could not decode. No part of a bad row remains in the columns; the
//! reader decides from [`RowDecoder::on_error`] whether it fails the job. The decoder continues by itself only if bad
//! fields become NULL.
//!
//! A file's format is detected once from its head: [`RowDecoder::examine`] returns a [`DetectedFileFormat`], which the
//! connector stores with the file and passes to [`RowDecoder::begin`] whenever it resumes reading there. So every part
//! of a file is read the same way, even after a restore and by other subtasks. Messages have no such detected format.

use super::charset::TextEncoding;
use crate::error::{ErrorContext, Result};
use crate::file_layout::CsvLayout;
use crate::file_layout::JsonFileLayout;
use arrow_array::builder::{Int64Builder, StringBuilder};
use arrow_array::{ArrayRef, RecordBatch};
use ef_proto::connector::{DecimalMark, OnError};
use ef_proto::plan::error_schema;
use ef_proto::rpc::InputWarning;
use std::fmt;
use std::sync::{Arc, OnceLock};

/// Largest size of a row. Without a limit a file without line ends would fill the memory.
pub const LINE_BYTES: usize = 16 << 20;

/// Number of bytes of a bad row that are stored in the error table.
pub const RAW_BYTES: usize = 4096;

/// Number of bytes at the beginning of a file that are used to detect its format.
pub const HEAD_BYTES: usize = 64 << 10;

/// The internal error message for an `avro-confluent` decoder or encoder that was created without a schema registry
/// client (see `format_factory`).
pub(super) const NO_REGISTRY: &str = "format 'avro-confluent' cannot be opened without its schema registry";

/// The result of decoding a buffer of input: how much was consumed, and why decoding stopped.
#[derive(Debug)]
pub struct DecodeProgress {
    /// Number of input bytes that the decoder has processed: whole rows, including bad ones.
    pub consumed: usize,
    /// Number of line ends in the consumed bytes.
    pub lines: u64,
    pub stop: DecodeStopReason,
    pub nulled: NulledFieldErrors,
}

/// The errors of fields that could not be read and were set to NULL, as `ignore-parse-errors` allows.
#[derive(Debug, Default)]
pub struct NulledFieldErrors {
    pub fields: u64,
    /// The error of the first field that was set to NULL.
    pub first: Option<DecodeError>,
}

impl NulledFieldErrors {
    pub(crate) fn add(&mut self, other: NulledFieldErrors) {
        self.fields += other.fields;
        if self.first.is_none() {
            self.first = other.first;
        }
    }
}

/// Why a decoder stopped reading rows from its input buffer.
#[derive(Debug)]
pub enum DecodeStopReason {
    /// All complete rows of the input are decoded. The caller must pass the unconsumed bytes again, followed by more.
    Input,
    /// The batch is full (`frame::BATCH_ROWS` rows or `frame::BATCH_BYTES` bytes); the caller must fetch it before
    /// decoding continues.
    Full,
    /// A row could not be decoded. The next call continues after it.
    Bad(DecodeError),
}

/// Why a row could not be decoded, and its position in the decoder's input buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodeError {
    /// Offset of the bad row in the decoder's input buffer.
    pub offset: usize,
    /// Number of line ends before the bad row in the decoder's input buffer.
    pub line: u64,
    /// The failed column as a dotted path with array indexes: `bid.tags[2]`.
    pub column: Option<String>,
    pub reason: String,
    /// The text of the bad row, shortened to [`RAW_BYTES`].
    pub raw: String,
    /// Whether the job must fail regardless of the policy for bad rows, as when a file's header does not fit the schema.
    pub fatal: bool,
}

impl DecodeError {
    pub fn new(offset: usize, line: u64, column: Option<String>, reason: String, row: &[u8]) -> DecodeError {
        let row = row.strip_suffix(b"\n").unwrap_or(row);
        let row = row.strip_suffix(b"\r").unwrap_or(row);
        let raw = String::from_utf8_lossy(&row[..row.len().min(RAW_BYTES)]).into_owned();
        DecodeError { offset, line, column, reason, raw, fatal: false }
    }
}

pub(super) fn line_ends(bytes: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', bytes).count() as u64
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.column {
            Some(column) => write!(f, "column \"{column}\": {}", self.reason),
            None => f.write_str(&self.reason),
        }
    }
}

/// The first bytes of a file after decompression, from which its format is detected.
#[derive(Clone, Copy, Debug)]
pub struct FileHead<'a> {
    /// The first bytes of the file, at most [`HEAD_BYTES`].
    pub bytes: &'a [u8],
    /// Whether the file has no more bytes, so that a row without a line end is complete.
    pub whole: bool,
    /// Whether this is the last attempt: no more of the file's first bytes will be offered, so the format must be decided now.
    pub last: bool,
}

/// The format of a file (encoding, layout), detected from its first bytes.
#[derive(Debug, Default)]
pub struct DetectedFileFormat {
    pub(super) coding: TextEncoding,
    /// Number of bytes before the first row (a byte order mark, title lines, the header), and the number of line ends among them.
    pub(super) preamble: u64,
    pub(super) preamble_lines: u64,
    pub(super) csv: Option<CsvLayout>,
    /// Why a CSV file's header was not recognized, if it has most of the table's columns.
    pub(super) near_header: Option<String>,
    pub(super) json: JsonFileLayout,
    /// The path of keys to the rows of a JSON file, if it was detected from the file's first bytes.
    pub(super) records: Vec<String>,
    /// The file's decimal separator, if its first bytes did not reveal it but a later number has.
    pub(super) decimal: OnceLock<DecimalMark>,
    /// Messages for the user that describe the detected format.
    pub notes: Vec<String>,
}

impl DetectedFileFormat {
    /// A byte string to search for to find further headers in the file. None if the file has no header.
    pub fn header_mark(&self) -> Option<Vec<u8>> {
        self.csv.as_ref().and_then(CsvLayout::header_mark)
    }

    /// Whether rows are lines, and every byte `\n` is a line end, so that the file can be read in parts.
    pub fn splits(&self) -> bool {
        self.coding.splits() && self.json == JsonFileLayout::Lines
    }
}

/// The position in a file at which a decoder starts or resumes.
#[derive(Clone, Copy, Debug, Default)]
pub struct DecodeStartPosition<'a> {
    pub offset: u64,
    /// The CSV layout at this position, if a header in the middle of the file has changed it.
    pub layout: Option<&'a CsvLayout>,
    /// Whether rows may be appended to the file at any time. The decoder must then not hold back existing rows to wait
    /// for more input.
    pub grows: bool,
}

/// Decodes the bytes of files or messages in one format into batches of rows.
pub trait RowDecoder: Send {
    /// Detects a file's format from its first bytes. None: more bytes are needed, which is not allowed if
    /// `FileHead::last` is set. Err: the file does not fit the table.
    fn examine(&self, _head: FileHead<'_>) -> std::result::Result<Option<DetectedFileFormat>, Box<DecodeError>> {
        Ok(Some(DetectedFileFormat::default()))
    }

    /// Announces that the next input belongs to a file with this detected format.
    fn begin(&mut self, _form: &Arc<DetectedFileFormat>, _at: DecodeStartPosition) {}

    /// Decodes rows from the beginning of `input`. `last`: the input is complete, and so is a row without a line end.
    fn decode(&mut self, input: &[u8], last: bool) -> DecodeProgress;

    /// Decodes one message from `payload`, and returns its number of rows: one in most formats. Fields that became
    /// NULL are added to `nulled`. Must not be called when the batch is full. Formats that read messages differently
    /// from lines implement this method.
    fn decode_record(
        &mut self,
        payload: &[u8],
        nulled: &mut NulledFieldErrors,
    ) -> std::result::Result<usize, Box<DecodeError>> {
        let before = self.rows();
        let decoded = self.decode(payload, true);
        nulled.add(decoded.nulled);
        match decoded.stop {
            DecodeStopReason::Bad(error) => Err(Box::new(error)),
            _ => Ok(self.rows() - before),
        }
    }

    /// The approximate size of the batch that is being built.
    fn count_bytes(&self) -> usize;

    /// Whether the batch is full for another reason than its rows and bytes.
    fn is_full(&self) -> bool {
        false
    }

    /// The next bad row that [`RowDecoder::decode_record`] has left out of a message whose other rows it has decoded.
    fn take_skipped(&mut self) -> Option<DecodeError> {
        None
    }

    /// The problems of the input that last until now.
    fn list_warnings(&self) -> Vec<InputWarning> {
        Vec::new()
    }

    /// The number of messages that are missing from their senders' sequences.
    fn count_lost_messages(&self) -> u64 {
        0
    }

    /// The topic and payload of the next message that the source should send to the decoder's senders.
    fn take_request(&mut self) -> Option<(String, Vec<u8>)> {
        None
    }

    /// Announces the topic and the arrival time of the next message.
    fn announce(&mut self, _topic: &[u8], _received_ms: i64) {}

    /// What the decoder has learned from earlier messages and needs for later ones. The source checkpoints it.
    fn state(&self) -> Option<String> {
        None
    }

    /// Restores the result of [`RowDecoder::state`].
    fn restore(&mut self, _state: &str) -> Result<()> {
        Ok(())
    }

    /// The new CSV layout, if a further header in the file has changed it since the last call. The caller stores it
    /// with the read position.
    fn changed_layout(&mut self) -> Option<CsvLayout> {
        None
    }

    /// Whether all rows since the last call fit the CSV layout detected at the start of the file. If not, some may
    /// belong to another table in the file.
    fn agrees(&mut self) -> bool {
        true
    }

    /// Messages for the user about what was found since the last call, such as lines that are not rows.
    fn notes(&mut self) -> Vec<String> {
        Vec::new()
    }

    /// Number of rows in the batch that is being built.
    fn rows(&self) -> usize;

    /// Returns the batch that is being built, which may be empty, and starts the next one.
    fn take(&mut self) -> Result<RecordBatch>;

    fn on_error(&self) -> OnError;
}

/// The undecodable rows that a source has skipped since its last batch, collected for the error table.
#[derive(Debug, Default)]
pub struct ErrorRows {
    table: StringBuilder,
    file: StringBuilder,
    line: Int64Builder,
    raw: StringBuilder,
    error: StringBuilder,
    len: usize,
}

impl ErrorRows {
    pub fn push(&mut self, table: &str, file: Option<&str>, line: Option<u64>, error: &DecodeError) {
        self.table.append_value(table);
        self.file.append_option(file);
        self.line.append_option(line.map(|line| line as i64));
        self.raw.append_value(&error.raw);
        self.error.append_value(error.to_string());
        self.len += 1;
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn take(&mut self) -> Result<Option<RecordBatch>> {
        if std::mem::take(&mut self.len) == 0 {
            return Ok(None);
        }
        let columns: Vec<ArrayRef> = vec![
            Arc::new(self.table.finish()),
            Arc::new(self.file.finish()),
            Arc::new(self.line.finish()),
            Arc::new(self.raw.finish()),
            Arc::new(self.error.finish()),
        ];
        RecordBatch::try_new(error_schema().to_arrow(), columns).map(Some).internal(|| "error rows".into())
    }
}
