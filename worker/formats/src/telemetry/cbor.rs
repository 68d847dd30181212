//! CBOR (RFC 8949). A message is converted to JSON, so that both formats map values to columns in the same way.

use super::cell::Cell;
use crate::decode::{DecodeError, DecodeProgress, DecodeStopReason, NulledFieldErrors, RowDecoder};
use crate::error::Result;
use crate::field_error::{FieldParseResult, problem};
use crate::json::JsonDecoder;
use crate::limits::check_expansion;
use arrow_array::RecordBatch;
use ciborium_ll::{Decoder, Header, simple, tag};
use ef_proto::connector::{JsonOptions, OnError, TelemetryOptions, TimeParseOptions};
use ef_proto::rpc::InputWarning;
use ef_proto::schema::Schema;

/// The deepest nesting of arrays, maps and tags, as for JSON.
const DEPTH_MAX: u32 = 64;
const EPOCH_TIME: u64 = 1;
const DECIMAL_FRACTION: u64 = 4;

/// Converts a sequence of CBOR items to JSON, one item per line. Byte strings become Base64, keys become strings, epoch
/// times become ISO 8601, and other tags are ignored.
pub fn to_json(cbor: &[u8], json: &mut Vec<u8>) -> FieldParseResult<()> {
    let mut converter = CborConverter { rest: cbor, json };
    while !converter.rest.is_empty() {
        let header = converter.header()?;
        converter.item(header, 0)?;
        converter.json.push(b'\n');
    }
    Ok(())
}

struct CborConverter<'a> {
    rest: &'a [u8],
    json: &'a mut Vec<u8>,
}

impl CborConverter<'_> {
    fn header(&mut self) -> FieldParseResult<Header> {
        Decoder::from(&mut self.rest).pull().map_err(|error| match error {
            ciborium_ll::Error::Io(_) => problem("the CBOR message is truncated"),
            ciborium_ll::Error::Syntax(_) => problem("the message is not valid CBOR"),
        })
    }

    /// The content of a byte or text string, whose chunks are joined if it has an indefinite length.
    fn content(&mut self, header: Header) -> FieldParseResult<Vec<u8>> {
        let mut content = Vec::new();
        let is_chunked = matches!(header, Header::Bytes(None) | Header::Text(None));
        loop {
            let length = match (header, if is_chunked { self.header()? } else { header }) {
                (_, Header::Break) if is_chunked => return Ok(content),
                (Header::Bytes(_), Header::Bytes(Some(length))) | (Header::Text(_), Header::Text(Some(length))) => {
                    length
                }
                _ => return Err(problem("expected a CBOR string of one type")),
            };

            content.extend_from_slice(
                self.rest.split_off(..length).ok_or_else(|| problem("the CBOR message is truncated"))?,
            );

            if !is_chunked {
                return Ok(content);
            }
        }
    }

    fn integer(&mut self, header: Header) -> FieldParseResult<i128> {
        match header {
            Header::Positive(value) => Ok(value.into()),
            Header::Negative(value) => Ok(-1 - i128::from(value)),
            Header::Tag(sign @ (tag::BIGPOS | tag::BIGNEG)) => {
                let header = self.header()?;
                let add = |sum: i128, byte: &u8| sum.checked_mul(256).map(|sum| sum + i128::from(*byte));
                let value = self
                    .content(header)?
                    .iter()
                    .try_fold(0, add)
                    .ok_or_else(|| problem("a bignum has more than 127 bits"))?;
                Ok(if sign == tag::BIGNEG { -1 - value } else { value })
            }
            _ => Err(problem("expected a CBOR integer")),
        }
    }

    fn number(&mut self, header: Header) -> FieldParseResult<()> {
        let value = self.integer(header)?;
        self.json.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
        Ok(())
    }

    fn quoted(&mut self, cell: Cell<'_>) {
        self.json.push(b'"');
        cell.write(self.json);
        self.json.push(b'"');
    }

    fn item(&mut self, header: Header, depth: u32) -> FieldParseResult<()> {
        check_expansion(self.json.len())?;
        if depth > DEPTH_MAX {
            return Err(problem(format!("the CBOR message is nested deeper than {DEPTH_MAX} levels")));
        }

        match header {
            Header::Positive(_) | Header::Negative(_) | Header::Tag(tag::BIGPOS | tag::BIGNEG) => {
                self.number(header)?
            }
            Header::Float(value) if value.is_finite() => {
                self.json.extend_from_slice(ryu::Buffer::new().format(value).as_bytes())
            }
            Header::Float(value) => self.quoted(Cell::Double(value)),
            Header::Simple(value @ (simple::FALSE | simple::TRUE)) => {
                Cell::Boolean(value == simple::TRUE).write(self.json)
            }
            Header::Simple(_) => Cell::Null.write(self.json),
            Header::Bytes(_) => {
                let bytes = self.content(header)?;
                self.quoted(Cell::Bytes(&bytes));
            }
            Header::Text(_) => {
                let text =
                    String::from_utf8(self.content(header)?).map_err(|_| problem("a CBOR text string is not UTF-8"))?;
                serde_json::to_writer(&mut *self.json, &text).map_err(|error| problem(error.to_string()))?;
            }
            Header::Tag(tag) => self.tagged(tag, depth)?,
            Header::Array(length) => self.collection(length, false, depth)?,
            Header::Map(length) => self.collection(length, true, depth)?,
            Header::Break => return Err(problem("found a CBOR break where a value is expected")),
        }
        Ok(())
    }

    fn tagged(&mut self, tag: u64, depth: u32) -> FieldParseResult<()> {
        let header = self.header()?;
        match (tag, header) {
            (EPOCH_TIME, Header::Positive(_) | Header::Negative(_) | Header::Float(_)) => {
                let seconds = if let Header::Float(seconds) = header { seconds } else { self.integer(header)? as f64 };
                if !(-9e9..9e9).contains(&seconds) {
                    return Err(problem(format!(
                        "expected a time from the years 1685 to 2254, found {seconds} seconds"
                    )));
                }
                // A double resolves no more than microseconds.
                self.quoted(Cell::Nanos((seconds * 1e6).round() as i64 * 1_000));
            }
            (DECIMAL_FRACTION, Header::Array(Some(2))) => {
                let exponent = self.header().and_then(|header| self.integer(header))?;
                self.header().and_then(|mantissa| self.number(mantissa))?;
                self.json.extend_from_slice(format!("e{exponent}").as_bytes());
            }
            _ => self.item(header, depth + 1)?,
        }
        Ok(())
    }

    fn collection(&mut self, length: Option<usize>, is_map: bool, depth: u32) -> FieldParseResult<()> {
        self.json.push(if is_map { b'{' } else { b'[' });
        for index in 0..length.unwrap_or(usize::MAX) {
            let mut header = self.header()?;
            if header == Header::Break && length.is_none() {
                break;
            }

            self.json.extend((index > 0).then_some(b','));
            if is_map {
                let quote = match header {
                    Header::Text(_) | Header::Bytes(_) => None,
                    Header::Positive(_) | Header::Negative(_) => Some(b'"'),
                    _ => return Err(problem("expected a string or an integer as the key of a CBOR map")),
                };
                self.json.extend(quote);
                self.item(header, depth + 1)?;
                self.json.extend(quote.into_iter().chain(*b":"));
                header = self.header()?;
            }
            self.item(header, depth + 1)?;
        }

        self.json.push(if is_map { b'}' } else { b']' });
        Ok(())
    }
}

/// Decodes CBOR messages: a map is a row, and an array of maps is several.
pub struct CborDecoder {
    decoder: JsonDecoder,
    json: Vec<u8>,
}

impl CborDecoder {
    pub fn new(schema: &Schema, options: &TelemetryOptions) -> Result<CborDecoder> {
        let spelling = TimeParseOptions { date_order: None, epoch_unit: options.epoch_unit };
        let options = JsonOptions { on_error: options.on_error, spelling, ..JsonOptions::default() };
        Ok(CborDecoder { decoder: JsonDecoder::of_format("cbor", schema, &options)?, json: Vec::new() })
    }
}

impl RowDecoder for CborDecoder {
    fn decode(&mut self, _input: &[u8], _last: bool) -> DecodeProgress {
        let error =
            DecodeError { fatal: true, ..problem("format 'cbor' is for messages, not for files").of_row(0, 0, b"") };
        DecodeProgress {
            consumed: 0,
            lines: 0,
            stop: DecodeStopReason::Bad(error),
            nulled: NulledFieldErrors::default(),
        }
    }

    fn decode_record(
        &mut self,
        payload: &[u8],
        nulled: &mut NulledFieldErrors,
    ) -> std::result::Result<usize, Box<DecodeError>> {
        self.json.clear();
        self.json.shrink_to(crate::frame::BATCH_BYTES);
        to_json(payload, &mut self.json).map_err(|problem| Box::new(problem.of_row(0, 0, payload)))?;
        self.decoder.decode_record(&self.json, nulled)
    }

    fn count_bytes(&self) -> usize {
        self.decoder.count_bytes()
    }

    fn list_warnings(&self) -> Vec<InputWarning> {
        self.decoder.list_warnings()
    }

    fn rows(&self) -> usize {
        self.decoder.rows()
    }

    fn take(&mut self) -> Result<RecordBatch> {
        self.decoder.take()
    }

    fn on_error(&self) -> OnError {
        self.decoder.on_error()
    }
}
