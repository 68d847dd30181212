//! InfluxDB's line protocol: `measurement,tag=value field=1.5,count=3i 1700000000000000000`.
//!
//! Tags and fields fill the columns of their names; a field replaces a tag of the same name. The columns `measurement` and
//! `time` are special, and so are MAP columns named `tags` and `fields`, which receive all of them.

use super::cell::{Cell, CellWriter};
use crate::column::{DecoderColumn, ValueBuffers};
use crate::field_error::{FieldParseError, FieldParseResult, NulledFields, problem};
use crate::key_index::JsonKeyIndex;
use crate::limits::check_expansion;
use crate::literal;
use crate::records::{RecordParser, last_of_each};
use crate::unmatched::report_unmatched;
use ef_proto::connector::EpochUnit;
use ef_proto::rpc::InputWarning;
use ef_proto::schema::{DataType, Schema};

/// The bytes at which the scan of a name stops: separators, the backslash, and control characters.
const IS_SPECIAL: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < 256 {
        table[byte] = byte <= 0x20 || matches!(byte as u8, b',' | b'=' | b'\\' | 0x7f);
        byte += 1;
    }
    table
};

/// The memory that finding repeated keys takes for each entry of a MAP.
const MAP_ENTRY_BYTES: usize = 128;

/// The nanoseconds in the unit that the parameter `precision` of InfluxDB's write API names.
pub fn parse_precision(name: &[u8]) -> Option<i64> {
    Some(match name {
        b"n" | b"ns" | b"nanosecond" => 1,
        b"u" | b"us" | b"microsecond" => 1_000,
        b"ms" | b"millisecond" => 1_000_000,
        b"s" | b"second" => 1_000_000_000,
        b"m" => 60_000_000_000,
        b"h" => 3_600_000_000_000,
        _ => return None,
    })
}

/// Parses the lines of a file or a message.
pub struct LineProtocolParser {
    keys: JsonKeyIndex,
    measurement: Option<usize>,
    time: Option<usize>,
    /// The MAP columns `tags` and `fields`.
    maps: [Option<usize>; 2],
    precision: Option<EpochUnit>,
    /// The nanoseconds in the unit that the current request names, which overrides the table's.
    request_precision: Option<i64>,
    /// The time of points that have none: the arrival of their message.
    received_ms: Option<i64>,
    writer: CellWriter,
    /// Buffers for an unescaped key and value.
    scratch: [Vec<u8>; 2],
}

struct LineCursor<'a> {
    input: &'a [u8],
    at: usize,
}

impl<'a> LineCursor<'a> {
    /// The end of the input counts as a line end.
    #[inline(always)]
    fn peek(&self) -> u8 {
        self.input.get(self.at).copied().unwrap_or(b'\n')
    }

    #[inline(always)]
    fn skip(&mut self, byte: u8) -> bool {
        let is_there = self.peek() == byte;
        self.at += usize::from(is_there);
        is_there
    }

    #[inline(always)]
    fn skip_spaces(&mut self) -> bool {
        let start = self.at;
        while self.skip(b' ') {}
        self.at > start
    }

    #[inline(always)]
    fn skip_line_end(&mut self) -> bool {
        self.skip(b'\r');
        self.skip(b'\n')
    }

    #[inline(always)]
    fn word(&mut self) -> &'a [u8] {
        let rest = &self.input[self.at..];
        let word = &rest[..rest.iter().position(|byte| IS_SPECIAL[*byte as usize]).unwrap_or(rest.len())];
        self.at += word.len();
        word
    }

    /// Reads a name, in which a backslash escapes the bytes of `separators`.
    #[inline(always)]
    fn name<'s>(&mut self, separators: &[u8], what: &str, scratch: &'s mut Vec<u8>) -> FieldParseResult<&'s [u8]>
    where
        'a: 's,
    {
        let word = self.word();
        let is_end = |byte: u8| byte != b'\\' && (byte != b'=' || separators.contains(&b'='));
        if is_end(self.peek()) {
            return if word.is_empty() { Err(self.unexpected(what)) } else { Ok(word) };
        }

        scratch.clear();
        scratch.extend_from_slice(word);
        while !is_end(self.peek()) {
            let is_escape =
                self.peek() == b'\\' && self.input.get(self.at + 1).is_some_and(|next| separators.contains(next));
            self.at += usize::from(is_escape);
            scratch.push(self.peek());
            self.at += 1;
            scratch.extend_from_slice(self.word());
        }
        Ok(scratch)
    }

    /// Reads a string after its opening quote.
    fn string<'s>(&mut self, scratch: &'s mut Vec<u8>) -> FieldParseResult<&'s [u8]> {
        scratch.clear();
        loop {
            let rest = &self.input[self.at..];
            let end = memchr::memchr2(b'"', b'\\', rest).ok_or_else(|| problem("a string has no closing quote"))?;
            scratch.extend_from_slice(&rest[..end]);
            self.at += end + 1;
            let (byte, length) = match rest[end..] {
                [b'"', ..] => return Ok(scratch),
                [_, escaped @ (b'"' | b'\\'), ..] => (escaped, 1),
                _ => (b'\\', 0),
            };
            scratch.push(byte);
            self.at += length;
        }
    }

    #[inline(always)]
    fn value<'s>(&mut self, scratch: &'s mut Vec<u8>) -> FieldParseResult<Cell<'s>> {
        if self.skip(b'"') {
            return self.string(scratch).map(Cell::Text);
        }

        let start = self.at;
        let cell = match self.word() {
            [digits @ .., b'i'] => integer(digits).map(Cell::Integer),
            [digits @ .., b'u'] => unsigned(digits).map(Cell::Unsigned),
            number @ [b'-' | b'.' | b'0'..=b'9', ..] => {
                literal::float(number).filter(|it: &f64| it.is_finite()).map(Cell::Double)
            }
            b"t" | b"T" | b"true" | b"True" | b"TRUE" => Some(Cell::Boolean(true)),
            b"f" | b"F" | b"false" | b"False" | b"FALSE" => Some(Cell::Boolean(false)),
            _ => None,
        };

        cell.ok_or_else(|| {
            LineCursor { at: start, ..*self }.unexpected("a value such as 1.5, 3i, 3u, true or \"text\"")
        })
    }

    #[cold]
    fn unexpected(&self, expected: &str) -> Box<FieldParseError> {
        let rest = self.input[self.at..].split(|byte| *byte == b'\n').next().unwrap_or_default();
        match String::from_utf8_lossy(&rest[..rest.len().min(24)]) {
            found if found.is_empty() => problem(format!("expected {expected}, found the end of the line")),
            found => problem(format!("expected {expected}, found {found:?}")),
        }
    }
}

#[inline(always)]
fn unsigned(digits: &[u8]) -> Option<u64> {
    let (eights, rest) = digits.as_chunks();
    let add_eight = |sum: u64, eight: &[u8; 8]| sum.checked_mul(100_000_000)?.checked_add(eight_digits(*eight)?);
    let add = |sum: u64, digit: &u8| sum.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?.into());
    digits.first().and(rest.iter().try_fold(eights.iter().try_fold(0, add_eight)?, add))
}

/// Adds neighbouring digits, then pairs and then halves, each in one multiplication. A timestamp has 19 digits.
#[inline(always)]
fn eight_digits(text: [u8; 8]) -> Option<u64> {
    const EACH: u64 = 0x0101_0101_0101_0101;
    let digits = u64::from_le_bytes(text) ^ (0x30 * EACH);
    if (digits | digits.wrapping_add(6 * EACH)) & (0xf0 * EACH) != 0 {
        return None;
    }
    let pairs = (digits * 10 + (digits >> 8)) & 0x00ff_00ff_00ff_00ff;
    let halves = (pairs * 100 + (pairs >> 16)) & 0x0000_ffff_0000_ffff;
    Some((halves & 0xffff) * 10_000 + (halves >> 32))
}

#[inline(always)]
fn integer(text: &[u8]) -> Option<i64> {
    match text {
        [b'-', digits @ ..] => 0i64.checked_sub_unsigned(unsigned(digits)?),
        digits => unsigned(digits)?.try_into().ok(),
    }
}

/// Converts a timestamp to nanoseconds. Without a precision, the unit is the one that gives a time after 1973.
fn nanos(time: i64, precision: Option<EpochUnit>) -> Option<i64> {
    time.checked_mul(match (precision, time.unsigned_abs().checked_ilog10().unwrap_or(0)) {
        (Some(EpochUnit::Seconds), _) | (None, 8..=10) => 1_000_000_000,
        (Some(EpochUnit::Millis), _) | (None, 11..=13) => 1_000_000,
        (Some(EpochUnit::Micros), _) | (None, 14..=16) => 1_000,
        _ => 1,
    })
}

impl LineProtocolParser {
    pub fn new(schema: &Schema, precision: Option<EpochUnit>, writer: CellWriter) -> LineProtocolParser {
        let map = |name| schema.index_of(name).filter(|at| matches!(schema.fields[*at].ty, DataType::Map(..)));
        let measurement = schema.index_of("measurement");
        let time = schema.index_of("time");
        let maps = [map("tags"), map("fields")];
        let is_special = |at: usize| [measurement, time, maps[0], maps[1]].contains(&Some(at));

        // No key is empty, so the special columns are never matched by name.
        let names =
            schema.fields.iter().enumerate().map(|(at, field)| if is_special(at) { "" } else { field.name.as_str() });
        let keys = JsonKeyIndex::new(names);

        LineProtocolParser {
            keys,
            measurement,
            time,
            maps,
            precision,
            request_precision: None,
            received_ms: None,
            writer,
            scratch: Default::default(),
        }
    }

    /// Reads the comma-separated tags or fields at the cursor.
    #[inline(always)]
    fn pairs<const ARE_FIELDS: bool>(
        &mut self,
        cursor: &mut LineCursor<'_>,
        columns: &mut [DecoderColumn],
        row: usize,
        nulled: &mut NulledFields,
    ) -> FieldParseResult<()> {
        let map = self.maps[usize::from(ARE_FIELDS)];
        let mut entries = Vec::new();
        let [key, value] = &mut self.scratch;
        loop {
            let start = cursor.at;
            let (key, cell) = pair::<ARE_FIELDS>(cursor, key, value)?;
            if let Some(at) = self.keys.record_key(key) {
                if columns[at].len > row {
                    columns[at].truncate(row);
                }
                self.writer.put(&mut columns[at], cell, nulled)?;
            }

            if map.is_some() {
                entries.push((start, key.to_vec()));
                check_expansion(entries.len() * MAP_ENTRY_BYTES)?;
            }
            if !cursor.skip(b',') {
                break;
            }
        }

        let Some(column) = map.map(|at| &mut columns[at]) else { return Ok(()) };
        let ValueBuffers::Map { offsets, keys, values } = &mut column.values else { return Ok(()) };
        for (at, _) in last_of_each(&entries.iter().collect::<Vec<_>>(), |entry| &entry.1) {
            let (key, cell) = pair::<ARE_FIELDS>(&mut LineCursor { at: *at, ..*cursor }, key, value)?;
            self.writer.put(keys, Cell::Text(key), nulled)?;
            self.writer.put(values, if cell.is_for(&values.ty) { cell } else { Cell::Null }, nulled)?;
        }

        offsets.push(keys.len as i32);
        column.valid();
        Ok(())
    }

    fn point(
        &mut self,
        cursor: &mut LineCursor<'_>,
        columns: &mut [DecoderColumn],
        row: usize,
        nulled: &mut NulledFields,
    ) -> FieldParseResult<()> {
        let measurement = cursor.name(b", ", "a measurement", &mut self.scratch[0])?;
        if let Some(at) = self.measurement {
            self.writer.put(&mut columns[at], Cell::Text(measurement), nulled)?;
        }
        if cursor.skip(b',') {
            self.pairs::<false>(cursor, columns, row, nulled)?;
        }
        if !cursor.skip_spaces() {
            return Err(cursor.unexpected("a space and fields"));
        }

        self.pairs::<true>(cursor, columns, row, nulled)?;
        let mut time = self.received_ms.map_or(Cell::Null, |ms| Cell::Nanos(ms.saturating_mul(1_000_000)));
        if cursor.skip_spaces() && !matches!(cursor.peek(), b'\r' | b'\n') {
            let start = LineCursor { ..*cursor };
            let found = integer(cursor.word()).and_then(|time| match self.request_precision {
                Some(unit) => time.checked_mul(unit),
                None => nanos(time, self.precision),
            });
            time = Cell::Nanos(found.ok_or_else(|| start.unexpected("a timestamp from the years 1678 to 2261"))?);
            cursor.skip_spaces();
        }

        if !cursor.skip_line_end() {
            return Err(cursor.unexpected("the end of the line"));
        }

        for (at, column) in columns.iter_mut().enumerate().filter(|(_, column)| column.len == row) {
            self.writer.put(column, if Some(at) == self.time { time } else { Cell::Null }, nulled)?;
        }
        Ok(())
    }
}

#[inline(always)]
fn pair<'a: 's, 's, const IS_FIELD: bool>(
    cursor: &mut LineCursor<'a>,
    key: &'s mut Vec<u8>,
    value: &'s mut Vec<u8>,
) -> FieldParseResult<(&'s [u8], Cell<'s>)> {
    let key = cursor.name(b",= ", if IS_FIELD { "a field key" } else { "a tag key" }, key)?;
    let cell = match cursor.skip(b'=') {
        false => Err(cursor.unexpected("=")),
        true if IS_FIELD => cursor.value(value),
        true => cursor.name(b",= ", "a tag value", value).map(Cell::Text),
    };
    Ok((key, cell.map_err(|problem| problem.within(&String::from_utf8_lossy(&key[..key.len().min(100)])))?))
}

impl RecordParser for LineProtocolParser {
    const LINES: Result<(), &'static str> = Ok(());

    fn append(
        &mut self,
        payload: &[u8],
        columns: &mut [DecoderColumn],
        rows: usize,
        nulled: &mut NulledFields,
    ) -> FieldParseResult<usize> {
        let mut cursor = LineCursor { input: payload, at: 0 };
        let mut row = rows;
        while cursor.at < payload.len() {
            cursor.skip_spaces();
            if cursor.peek() == b'#' {
                cursor.at += memchr::memchr(b'\n', &payload[cursor.at..]).unwrap_or(payload.len());
            }
            if !cursor.skip_line_end() {
                self.point(&mut cursor, columns, row, nulled)?;
                row += 1;
            }
        }
        Ok(row - rows)
    }

    fn announce(&mut self, topic: &[u8], received_ms: i64) {
        self.received_ms = Some(received_ms);
        self.request_precision =
            memchr::memchr(b'?', topic).and_then(|at| parse_precision(topic[at..].strip_prefix(b"?precision=")?));
    }

    fn list_warnings(&self, columns: &[DecoderColumn]) -> Vec<InputWarning> {
        report_unmatched(columns, &self.keys)
    }
}
