//! Decodes CSV messages: one record each, or a small file with a header above its rows.

use super::layout::{CsvLayoutDetector, DELIMITERS};
use super::record::CsvSplitResult;
use super::{CsvDecoder, CsvFieldError};
use crate::decode::{DecodeError, DecodeStopReason, FileHead, NulledFieldErrors, RowDecoder, line_ends};
use crate::limits::{RecordExpansion, sum_widths};
use ef_proto::connector::{CsvOptions, CsvReadOptions, OnError};

/// A message with more bad rows is refused as a whole.
const SKIPPED_MAX: usize = 1024;

/// The result of reading one CSV row. On success: the number of unreadable fields set to NULL and the first error, if any.
type CsvRowResult = std::result::Result<Option<(u64, CsvFieldError)>, CsvFieldError>;

impl CsvDecoder {
    /// Reads a message as a row, with the current delimiter.
    pub(super) fn message(&mut self, payload: &[u8]) -> CsvRowResult {
        match self.record.split(&self.marks, payload, true) {
            CsvSplitResult::Record(length) if length < payload.len() => {
                Err((None, "expected one record, found more after its line end".to_string()))
            }
            CsvSplitResult::Record(_) => self.row(),
            CsvSplitResult::Broken(_, reason) => Err((None, reason.to_string())),
            CsvSplitResult::Part => {
                Err((None, "expected a whole record, but the CSV message ends in the middle of one".to_string()))
            }
        }
    }

    /// Tries other delimiters for a message that cannot be read with the current one.
    #[cold]
    pub(super) fn message_otherwise(&mut self, payload: &[u8]) -> bool {
        let rows = self.rows;
        let before = self.marks.delimiter;
        let several = self.columns.len() > 1;
        for delimiter in DELIMITERS.into_iter().filter(|b| *b != before && several) {
            self.marks.delimiter = delimiter;
            match self.message(payload) {
                Ok(None) => return true,
                Ok(Some(_)) => self.cut_back(rows),
                Err(_) => {}
            }
        }

        self.marks.delimiter = before;
        false
    }

    /// Reads a message with a header, and returns its number of rows. None: it has no header.
    #[cold]
    pub(super) fn message_with_header(
        &mut self,
        payload: &[u8],
        nulled: &mut NulledFieldErrors,
    ) -> Option<std::result::Result<usize, Box<DecodeError>>> {
        let reading = &self.options.reading;
        let first = payload.trim_ascii_start().first()?;
        if !(self.options.header || reading.find_header) || first.is_ascii_digit() {
            return None;
        }
        let reading = CsvReadOptions { find_header: true, skip_lines: 0, ..reading.clone() };
        let options = CsvOptions { header: false, reading, ..self.options.clone() };
        let head = FileHead { bytes: payload, whole: true, last: true };
        let found = CsvLayoutDetector { options: &options, fields: &self.fields }.run(head).ok().flatten()?;
        if found.layout.header.is_empty() {
            return None;
        }
        let bad = |column, reason| Box::new(DecodeError::new(0, 0, column, reason, payload));
        if payload[found.preamble..].trim_ascii().is_empty() && found.layout.places.is_some() {
            let reason = "the message is a header with other columns than the table, or in another order; messages \
             without a header must have the table's columns in the declared order";
            return Some(Err(bad(None, reason.into())));
        }
        let decoded_bytes = sum_widths(&self.columns).saturating_mul(line_ends(payload) as usize);
        if let Err(excess) = RecordExpansion::default().add(decoded_bytes, payload.len()) {
            return Some(Err(bad(None, excess.reason)));
        }

        let rows = self.rows;
        let delimiter = self.marks.delimiter;
        let mut at = found.preamble;
        let before = std::mem::replace(&mut self.layout, found.layout);
        self.follow_layout();
        self.is_whole = true;
        let mut result = Ok(());
        while at < payload.len() && result.is_ok() {
            let decoded = self.decode(&payload[at..], true);
            at += decoded.consumed;
            nulled.add(decoded.nulled);
            let DecodeStopReason::Bad(error) = decoded.stop else { continue };
            if self.options.on_error == OnError::Fail || self.skipped.len() >= SKIPPED_MAX {
                self.skipped.clear();
                result = Err(bad(error.column, error.reason));
            } else {
                self.skipped.push_back(error);
            }
        }
        self.layout = before;
        self.follow_layout();
        self.marks.delimiter = delimiter;
        (self.is_whole, self.is_later, self.is_new) = (false, false, false);
        Some(match result {
            Ok(()) => Ok(self.rows - rows),
            Err(error) => {
                self.cut_back(rows);
                Err(error)
            }
        })
    }
}
