//! Detects the format of a file of delimited text from its head: delimiter, header, decimal separator.
//!
//! A dialect is only chosen if it is the only one that gives rows of this table: by the names in a header, or by
//! values that fit the columns. A comma stays the delimiter whenever possible. Lines above a header are titles, even
//! if they could be rows, because names are better evidence. Lines below a header may contain units.

use super::super::column::DecoderColumn;
use super::super::decode::{DecodeError, FileHead};
use super::super::notation::ValueNotation;
use super::super::scalar;
use super::names;
use super::near_header::explain_near_header;
use super::number::{self, NormalizedNumber};
use super::record::{CsvRecord, CsvSplitResult, CsvSyntax, without_line_end};
use super::units::is_units_line;
use crate::error::Result;
use crate::file_layout::CsvLayout;
use crate::time::lenient;
use ef_proto::connector::{CsvOptions, DateOrder, DecimalMark};
use ef_proto::schema::{DataType, Field};

/// The placeholder CSV field index of a table column that is missing from the header.
pub(super) const ABSENT: usize = usize::MAX;

/// The dialect and column mapping detected at the start of a CSV file, and the length of everything before the first row.
#[derive(Debug)]
pub struct DetectedCsvLayout {
    pub layout: CsvLayout,
    pub preamble: usize,
    pub notes: Vec<String>,
}

/// The delimiters that can be detected.
pub(crate) const DELIMITERS: [u8; 4] = *b",;\t|";

/// Number of lines at the start of a CSV file that are searched for a header.
pub(crate) const TITLES: usize = 50;

/// Maximum number of lines in a CSV header: the column names, and up to three lines that describe the values, such as units.
pub(super) const HEADING: u8 = 4;

pub(super) const UNITS_NOTE: &str = "skipped the lines below the header, which describe the columns (such as units)";

/// Maximum number of lines above a CSV header that are skipped as titles although they would be valid rows.
const TITLE_ROWS: usize = 3;

/// A CSV delimiter is considered only if it occurs within this many bytes from the start of the file.
const SAMPLE_BYTES: usize = 4096;

/// Number of lines that must have the same number of fields to confirm a delimiter.
const AGREEING: usize = 10;

/// Detects a CSV file's delimiter, header and decimal separator from its first bytes.
pub(super) struct CsvLayoutDetector<'a> {
    pub options: &'a CsvOptions,
    pub fields: &'a [Field],
}

/// A non-empty line from the start of a CSV file, split into fields to detect the layout.
struct SampledCsvLine {
    start: usize,
    end: usize,
    texts: Vec<Vec<u8>>,
    /// Number of fields in the CSV line, without trailing empty ones.
    filled: usize,
    padded: bool,
}

/// The apparent type of a CSV field's value, judged by its characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CsvValueShape {
    Empty,
    Number,
    /// A time, or another value that begins with a digit.
    Digits,
    Word,
}

impl SampledCsvLine {
    fn names(&self) -> Vec<String> {
        self.texts.iter().map(|text| name(text)).collect()
    }

    fn kinds(&self) -> Vec<CsvValueShape> {
        let kind = |text: &Vec<u8>| match text.trim_ascii() {
            [] => CsvValueShape::Empty,
            text if !matches!(number::respelled(text, None), NormalizedNumber::No) => CsvValueShape::Number,
            [first, ..] if first.is_ascii_digit() => CsvValueShape::Digits,
            _ => CsvValueShape::Word,
        };
        self.texts.iter().map(kind).collect()
    }
}

/// Decodes a name in a header. Bytes that are not UTF-8 are read as Latin-1.
pub(crate) fn name(text: &[u8]) -> String {
    match std::str::from_utf8(text) {
        Ok(text) => text.trim().to_owned(),
        Err(_) => text.iter().map(|b| char::from(*b)).collect::<String>().trim().to_owned(),
    }
}

/// The first lines of a CSV file, split with one candidate delimiter.
struct DelimiterSample {
    delimiter: u8,
    lines: Vec<SampledCsvLine>,
}

impl DelimiterSample {
    /// Whether all sampled CSV lines from `line` on have the same number of fields, and more than one.
    fn agrees_from(&self, line: usize) -> bool {
        let lines = &self.lines[line..self.lines.len().min(line + AGREEING)];
        let fields = lines[0].texts.len();
        fields > 1 && lines.iter().all(|line| line.texts.len() == fields)
    }
}

/// A detected CSV header: its line, and the field index of each of the table's columns.
struct Header {
    line: usize,
    places: Vec<usize>,
}

pub(super) fn is_text(ty: &DataType) -> bool {
    matches!(ty, DataType::String | DataType::Bytes | DataType::Null)
}

pub(super) fn is_number(ty: &DataType) -> bool {
    use DataType::{Decimal, Float32, Float64, Int8, Int16, Int32, Int64};
    matches!(ty, Int8 | Int16 | Int32 | Int64 | Float32 | Float64 | Decimal { .. })
}

impl CsvLayoutDetector<'_> {
    /// Detects the layout from the first bytes of a CSV file. None: more bytes are needed.
    pub fn run(&self, head: FileHead<'_>) -> std::result::Result<Option<DetectedCsvLayout>, Box<DecodeError>> {
        let text = head.bytes;
        let reading = &self.options.reading;
        let wanted = self.fields.len();
        let mut start = 0;

        for _ in 0..reading.skip_lines {
            match memchr::memchr(b'\n', &text[start..]) {
                Some(end) => start += end + 1,
                None if !head.last => return Ok(None),
                None if head.whole => start = text.len(),
                None => {
                    return Err(refuse(
                        text,
                        text.len(),
                        "the lines skipped by 'csv.skip-lines' are longer than 64 KiB",
                    ));
                }
            }
        }

        let mut notes = Vec::new();
        let mut layout = CsvLayout::of_options(self.options, wanted);
        let mut is_delimiter_known = !reading.find_delimiter;
        if let Some((at, end)) = separator(&text[start..]) {
            start += end;
            if reading.find_delimiter {
                layout.delimiter = at;
                is_delimiter_known = true;
            }
        }
        let delimiters = if is_delimiter_known { &[layout.delimiter] } else { &DELIMITERS[..] };

        if wanted == 0 {
            return Ok(Some(DetectedCsvLayout { layout, preamble: start, notes }));
        }

        let there = &text[start..text.len().min(start + SAMPLE_BYTES)];
        let others = delimiters[1..].iter().filter(|b| memchr::memchr(**b, there).is_some());
        let delimiters = delimiters[..1].iter().chain(others);
        let samples: Vec<DelimiterSample> = delimiters.map(|b| self.sample(text, start, *b, head.whole)).collect();
        if samples[0].lines.is_empty() {
            return Ok(head.last.then_some(DetectedCsvLayout { layout, preamble: start, notes }));
        }

        let looks = self.options.header || reading.find_header;
        let named = samples.iter().filter(|_| looks).filter_map(|sample| Some((sample, self.named(sample)?)));
        // Choose the CSV header that comes first in the file. If several delimiters split that line into matching
        // names, as in `Temp, °C;Flow`, prefer one that also splits the following lines consistently.
        let mut named: Vec<_> = named.collect();
        let begins = |(sample, header): &(&DelimiterSample, Header)| sample.lines[header.line].start;
        let first = named.iter().map(begins).min();
        named.retain(|named| Some(begins(named)) == first);

        let common = named.iter().skip(1).position(|(sample, header)| sample.agrees_from(header.line));
        let named = (!named.is_empty()).then(|| named.swap_remove(common.map_or(0, |at| at + 1)));
        let (sample, header) = match named {
            Some((sample, header)) => (sample, Some(header)),
            None if self.options.header => match self.positional(&samples, head.last) {
                Some((sample, header)) => {
                    let names = sample.lines[header.line].names().join(", ");
                    notes.push(format!(
                        "the header names other columns than the table ({names}): the fields are read by \
                         position, as {}",
                        self.names().join(", ")
                    ));
                    (sample, Some(header))
                }
                None if !head.last && !samples.iter().any(|sample| self.has_row(sample)) => return Ok(None),
                None => return Err(self.no_header(text, start, &samples, head.whole)),
            },
            None => (self.fitting(&samples), None),
        };

        if sample.delimiter != self.options.delimiter {
            notes.push(format!("fields are separated by {}", shown(sample.delimiter)));
        }

        layout.delimiter = sample.delimiter;
        let mut preamble = start;
        if let Some(Header { line: at, places }) = header {
            let line = &sample.lines[at];
            preamble = line.end;
            layout.header = without_line_end(&text[line.start..line.end]).to_vec();
            (layout.fields, layout.least) = (line.texts.len(), line.filled.max(1));

            let rows = &sample.lines[at..sample.lines.len().min(at + AGREEING)];
            layout.padded = rows.len() > 1 && rows.iter().all(|line| line.padded);
            if !self.options.header {
                notes.push(
                    "the first line names the columns and is not a row ('csv.header' = 'false' reads it as a row)"
                        .into(),
                );
            }

            if at > 0 {
                notes.push(format!("skipped {} above the header", lines(at)));
            }

            layout.heading = 1;
            let below = |heading: u8| sample.lines.get(at + heading as usize);
            while let Some(line) = below(layout.heading) {
                if layout.heading == HEADING || !self.is_units(line, &places, layout.heading > 1) {
                    layout.heading = 0;
                    break;
                }
                preamble = line.end;
                layout.heading += 1;
            }

            if preamble > sample.lines[at].end {
                notes.push(UNITS_NOTE.into());
            }
            layout.places = (!places.iter().copied().eq(0..wanted)).then_some(places);
        }

        if layout.decimal.is_none() {
            (layout.decimal, layout.mixed) = self.decimal(&text[preamble..], &layout, head.whole);
            if layout.decimal == Some(DecimalMark::Comma) {
                notes.push("numbers have a decimal comma".into());
            }
        }

        if layout.order.is_none() {
            layout.order = self.order(&text[preamble..], &layout, head.whole);
            if let Some(order) = layout.order {
                let first = if order == DateOrder::DayFirst { "day" } else { "month" };
                notes.push(format!("dates have the {first} first"));
            }
        }

        layout.has_serial_dates = self.has_serial_dates(&text[preamble..], &layout, head.whole);
        if layout.has_serial_dates {
            notes.push(
                "times are read as a spreadsheet's serial dates, in days since 1900 ('csv.epoch-unit' overrides this)"
                    .into(),
            );
        }

        for name in self.find_day_number_columns(&text[preamble..], &layout, head.whole) {
            notes.push(format!(
                "column `{name}` looks like a spreadsheet's day numbers, but is read as milliseconds on 1 January \
                 1970: set 'csv.epoch-unit' to 'spreadsheet' or 'ms'"
            ));
        }
        Ok(Some(DetectedCsvLayout { layout, preamble, notes }))
    }

    /// Explains why a line above the first row is not the header, if it almost is.
    pub fn find_near_header(&self, head: FileHead<'_>, start: usize) -> Option<String> {
        DELIMITERS.into_iter().chain([self.options.delimiter]).find_map(|delimiter| {
            let lines = self.sample(head.bytes, start, delimiter, head.whole).lines;
            let titles = lines.iter().take_while(|line| !self.is_row(line)).count();
            let mut candidates = lines.iter().take(titles.max(1)).filter(|line| line.filled > 1);
            candidates.find_map(|line| explain_near_header(&self.names(), &line.names()))
        })
    }

    fn names(&self) -> Vec<String> {
        self.fields.iter().map(|field| field.name.clone()).collect()
    }

    pub(super) fn marks(&self, delimiter: u8) -> CsvSyntax {
        CsvSyntax { delimiter, ..CsvSyntax::new(self.options) }
    }

    fn sample(&self, text: &[u8], start: usize, delimiter: u8, whole: bool) -> DelimiterSample {
        let marks = self.marks(delimiter);
        let mut record = CsvRecord::default();
        let mut at = start;
        let mut lines = Vec::new();

        while at < text.len() && lines.len() < TITLES + AGREEING {
            let line_end = memchr::memchr(b'\n', &text[at..]).map(|end| at + end + 1);
            if self.options.comments && text[at] == b'#' {
                at = line_end.unwrap_or(text.len());
                continue;
            }

            let start = at;
            match record.split(&marks, &text[at..], whole) {
                CsvSplitResult::Part => break,
                CsvSplitResult::Broken(length, _) => {
                    at += length;
                    let texts = vec![text[start..at].trim_ascii().to_vec()];
                    lines.push(SampledCsvLine { start, end: at, texts, filled: 1, padded: false });
                }
                CsvSplitResult::Record(length) => {
                    at += length;
                    let behind = |index| {
                        let (text, piece) = record.field(index);
                        piece.quoted || text.is_empty() || text[0] == b' '
                    };
                    let padded = record.fields.len() > 1 && (1..record.fields.len()).all(behind);
                    let texts = record.texts().map(<[u8]>::to_vec).collect();
                    let filled = record.filled();
                    if filled > 0 {
                        lines.push(SampledCsvLine { start, end: at, texts, filled, padded });
                    }
                }
            }
        }
        DelimiterSample { delimiter, lines }
    }

    /// Finds the header that names all columns. If all columns are strings, any line could be a row, so the header must
    /// be the first line unless `'csv.header'` is set.
    fn named(&self, sample: &DelimiterSample) -> Option<Header> {
        let names = self.names();
        let mut rows = Vec::new();
        for (line, found) in sample.lines.iter().enumerate().take(TITLES) {
            let places = names::places(&names, &found.names());
            if places.twofold.is_none()
                && let Some(places) = places.all()
            {
                let titles = self.are_titles(&rows, &sample.lines[line + 1..], &places);
                return titles.then_some(Header { line, places });
            }

            let all_strings = self.fields.iter().all(|field| is_text(&field.ty));
            if all_strings && !self.options.header {
                return None;
            }

            if !all_strings && self.is_row(found) {
                rows.push(found);
                if rows.len() > AGREEING {
                    return None;
                }
            }
        }
        None
    }

    /// Whether the lines above a CSV header are titles (such as `Alarm limits;2,0;8,0`) although they would parse as
    /// rows. Unless `'csv.header'` is set, a line that resembles the rows below the header counts as a row.
    fn are_titles(&self, above: &[&SampledCsvLine], below: &[SampledCsvLine], places: &[usize]) -> bool {
        let below: Vec<Vec<CsvValueShape>> = below.iter().take(AGREEING).map(SampledCsvLine::kinds).collect();
        let is_alike = |line: &&&SampledCsvLine| {
            let kinds = line.kinds();
            let in_order =
                |row: &Vec<CsvValueShape>| places.iter().map(|place| row.get(*place)).eq(kinds.iter().map(Some));
            below.is_empty() || below.contains(&kinds) || below.iter().any(in_order)
        };
        above.iter().filter(is_alike).count() <= if self.options.header { TITLE_ROWS } else { 0 }
    }

    /// Finds a CSV header whose names differ from the table's, so that its fields are mapped by position. It must have
    /// one field per column and no values; names that do match must be in the minority and in the right position.
    fn positional<'a>(&self, samples: &'a [DelimiterSample], last: bool) -> Option<(&'a DelimiterSample, Header)> {
        let wanted = self.fields.len();
        let names = self.names();
        let is_header = |line: &SampledCsvLine| {
            let full = line.texts.iter().take(wanted).all(|text| !text.trim_ascii().is_empty());
            let values =
                self.fields.iter().zip(&line.texts).any(|(field, text)| !is_text(&field.ty) && reads(field, text));
            let places = names::places(&names, &line.names());
            let found = places.found();
            let own = places.fields.iter().enumerate().all(|(column, field)| field.is_none_or(|field| field == column));
            let most = found == 0 || (wanted - found > found && wanted - found > 1);
            line.filled == wanted && full && !values && places.twofold.is_none() && own && most
        };

        samples.iter().find_map(|sample| {
            let line = sample.lines.iter().take(TITLES).position(is_header)?;
            // Wait for the next line: a line that looks like a header may be only a title above the real header.
            let known = last || sample.lines.len() > line + 1;
            known.then(|| (sample, Header { line, places: (0..wanted).collect() }))
        })
    }

    /// For a file without a header, chooses the delimiter that splits the lines into rows. If that is ambiguous, the
    /// default is used.
    fn fitting<'a>(&self, samples: &'a [DelimiterSample]) -> &'a DelimiterSample {
        let fits = |sample: &&DelimiterSample| {
            let lines = &sample.lines[..sample.lines.len().min(AGREEING)];
            let wanted = self.fields.len();
            wanted > 1
                && lines.iter().all(|line| line.texts.len() >= wanted && line.filled <= wanted)
                && lines.iter().any(|line| self.is_row(line))
        };

        if samples.len() == 1 || fits(&&samples[0]) {
            return &samples[0];
        }

        let mut others = samples[1..].iter().filter(fits);
        match (others.next(), others.next()) {
            (Some(only), None) => only,
            _ => &samples[0],
        }
    }

    fn has_row(&self, sample: &DelimiterSample) -> bool {
        sample.lines.iter().any(|line| self.is_row(line))
    }

    /// Whether the line's fields are valid values of the columns, in order.
    fn is_row(&self, line: &SampledCsvLine) -> bool {
        let values = || self.fields.iter().zip(&line.texts).filter(|(field, _)| !is_text(&field.ty));
        let empty =
            |text: &[u8]| text.is_empty() || self.options.null_literal.as_deref().map(str::as_bytes) == Some(text);
        let wanted = self.fields.len();
        line.texts.len() >= wanted
            && line.filled <= wanted
            && values().all(|(field, text)| empty(text) || reads(field, text))
            && (values().count() == 0 || values().any(|(_, text)| !empty(text)))
    }

    fn is_units(&self, line: &SampledCsvLine, places: &[usize], below: bool) -> bool {
        let texts = line.names();
        // Check whether the line below the CSV header gives units; it could also be the header of another table.
        is_units_line(self.fields, |column| places[column], &texts, below)
            && names::places(&self.names(), &texts).all().is_none()
    }

    /// The error for a missing header, showing the line that matches best.
    fn no_header(&self, text: &[u8], start: usize, samples: &[DelimiterSample], whole: bool) -> Box<DecodeError> {
        let names = self.names();
        let mut best = (0, &samples[0], &samples[0].lines[0]);
        for sample in samples {
            for line in sample.lines.iter().take(TITLES) {
                let places = names::places(&names, &line.names());
                if let Some((column, first, second)) = places.twofold {
                    let found = line.names();
                    let reason = format!(
                        "column \"{}\" could be \"{}\" or \"{}\" of the header; give the table column the \
                         exact name of the intended header field",
                        names[column], found[first], found[second]
                    );
                    return refuse(text, line.start, &reason);
                }

                if places.found() > best.0 {
                    best = (places.found(), sample, line);
                }
            }
        }

        let (_, sample, line) = best;
        let separator = char::from(sample.delimiter).to_string();
        let names = names.join(&separator);
        let found = line.names().join(&separator);
        let mut reason = format!("expected the header {names}, found {found}");
        let other = DELIMITERS.iter().filter(|b| samples.iter().all(|sample| sample.delimiter != **b));
        for delimiter in other {
            if self.named(&self.sample(text, start, *delimiter, whole)).is_some() {
                let set = shown(self.options.delimiter);
                let found = shown(*delimiter);
                reason = format!("{reason}; its fields are separated by {found}, and 'csv.field-delimiter' is {set}");
            }
        }
        refuse(text, line.start, &reason)
    }
}

/// Parses a spreadsheet's `sep=;` line into the delimiter and the line's length.
pub(crate) fn separator(text: &[u8]) -> Option<(u8, usize)> {
    let end = memchr::memchr(b'\n', &text[..text.len().min(16)])? + 1;
    let line = without_line_end(&text[..end]).trim_ascii_end();
    let line = line.strip_prefix(b"\"").and_then(|line| line.strip_suffix(b"\"")).unwrap_or(line);
    let (key, value) = line.split_at_checked(4)?;
    match value {
        _ if !key.eq_ignore_ascii_case(b"sep=") => None,
        [delimiter] => Some((*delimiter, end)),
        // Nothing is left after `sep=` if the delimiter is a tab, which was trimmed with the line end.
        [] => Some((b'\t', end)),
        _ => None,
    }
}

/// Whether a column can hold the value, in any unambiguous notation.
pub(super) fn reads(field: &Field, text: &[u8]) -> bool {
    let append = || -> Result<bool> {
        let mut column = DecoderColumn::new(field)?;
        if scalar::append(&mut column, text) {
            return Ok(true);
        }

        Ok(if is_number(&field.ty) {
            match number::respelled(text, None) {
                NormalizedNumber::Plain(text) => scalar::append(&mut column, &text),
                NormalizedNumber::Ambiguous => true,
                NormalizedNumber::No => false,
            }
        } else {
            is_open_time(&field.ty, text)
        })
    };
    append().unwrap_or(false)
}

/// Whether the value would be a valid time if an option gave the order of day and month, or the unit of the number.
fn is_open_time(ty: &DataType, text: &[u8]) -> bool {
    let text = text.trim_ascii();
    let number = text.iter().all(|b| b.is_ascii_digit() || *b == b'.');
    let whole = |order| lenient::parse(text, Some(order)).is_ok();
    ValueNotation::is_open(ty, text) && (number || whole(DateOrder::DayFirst) || whole(DateOrder::MonthFirst))
}

fn refuse(text: &[u8], at: usize, reason: &str) -> Box<DecodeError> {
    let line = memchr::memchr_iter(b'\n', &text[..at]).count() as u64;
    let end = memchr::memchr(b'\n', &text[at..]).map_or(text.len(), |end| at + end);
    let error = DecodeError::new(at, line, None, reason.to_owned(), &text[at..end]);
    Box::new(DecodeError { fatal: true, ..error })
}

fn shown(delimiter: u8) -> String {
    if delimiter == b'\t' { "tabs ('\\t')".into() } else { format!("'{}'", char::from(delimiter)) }
}

fn lines(count: usize) -> String {
    if count == 1 { "a line".into() } else { format!("{count} lines") }
}
