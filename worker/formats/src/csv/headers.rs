//! Headers after the first one of a file: exports of several tables, logs of several runs, joined files.
//!
//! The newest header determines the positions of the columns. It is recognised by the names of the table's columns, or
//! by the names in the header before. It may lack some of them: the rows after it then report the missing columns,
//! instead of having other values in them.

use super::cell::is_null_word;
use super::layout::{ABSENT, DELIMITERS, is_text, name, reads};
use super::names;
use super::record::{CsvRecord, CsvSplitResult, CsvSyntax, without_line_end};
use super::{CsvDecoder, CsvFieldError};
use crate::file_layout::CsvLayout;
use ef_proto::schema::{DataType, Field};

/// Maximum number of lines between two tables in a CSV file that may be skipped as title lines of the second table.
const TITLES: usize = 10;

fn names_of(record: &CsvRecord) -> Vec<String> {
    record.texts().map(name).collect()
}

fn is_time(ty: &DataType) -> bool {
    matches!(ty, DataType::Date | DataType::Time | DataType::Timestamp(_) | DataType::TimestampLtz(_))
}

impl CsvDecoder {
    /// The layout of the following rows, if `record` is a CSV header that names all of the table's columns.
    pub(super) fn named_layout(&self, record: &CsvRecord, text: &[u8]) -> Option<CsvLayout> {
        if self.may_name(record)
            && let Some(places) = self.places_in(&names_of(record)).into_iter().collect()
        {
            return Some(self.layout_below(record, text, places, self.marks.delimiter));
        }

        let splits_otherwise = self.options.reading.find_delimiter && self.fields.len() > 1;
        if !splits_otherwise || record.fields.len() == self.layout.fields {
            return None;
        }

        let mut others =
            DELIMITERS.iter().filter(|b| **b != self.marks.delimiter && memchr::memchr(**b, text).is_some());
        others.find_map(|delimiter| {
            let marks = CsvSyntax { delimiter: *delimiter, ..self.marks.clone() };
            let mut record = CsvRecord::default();
            let CsvSplitResult::Record(_) = record.split(&marks, text, true) else { return None };
            let places = self.places_in(&names_of(&record)).into_iter().collect::<Option<Vec<_>>>()?;
            Some(self.layout_below(&record, text, places, *delimiter))
        })
    }

    /// The layout of the following rows, if the current record is a CSV header that lacks some of the table's columns.
    /// `next`: the number of fields in the next record, passed only if blank lines or comments precede this one.
    pub(super) fn other_layout(&self, text: &[u8], next: Option<usize>) -> Option<CsvLayout> {
        let has_letter = |text: &[u8]| text.is_empty() || text.iter().any(|b| b.is_ascii_alphabetic() || *b >= 0x80);
        if self.record.fields.len() < 2 || !self.record.texts().all(has_letter) {
            return None;
        }

        let line = names_of(&self.record);
        let known = self.header_names();
        let filled: Vec<&String> = line.iter().filter(|name| !name.is_empty()).collect();
        let is_word = |name: &&String| {
            name.contains(char::is_alphabetic)
                && !is_null_word(name)
                && self.options.null_literal.as_ref() != Some(*name)
        };
        let distinct = (1..filled.len()).all(|at| !filled[..at].contains(&filled[at]));
        if known.is_empty() || filled.len() < 2 || !filled.iter().all(is_word) || !distinct {
            return None;
        }

        let is_known = |name: &String| !name.is_empty() && known.contains(name);
        let at = |column: usize| line.get(self.layout.place(column)).filter(|name| !name.is_empty());
        let typed = || (0..self.fields.len()).filter(|column| !is_text(&self.fields[*column].ty));
        let is_header = filled.iter().filter(|name| is_known(name)).count() > 1
            || typed().any(|column| at(column).is_some_and(is_known))
            || (next == Some(line.len())
                && line.len() != self.layout.fields
                && typed().any(|column| is_time(&self.fields[column].ty)));
        let values = typed().any(|column| at(column).is_some_and(|text| reads(&self.fields[column], text.as_bytes())));
        (is_header && !values).then(|| {
            let places = self.places_in(&line).into_iter().map(|place| place.unwrap_or(ABSENT)).collect();
            self.layout_below(&self.record, text, places, self.marks.delimiter)
        })
    }

    /// The field index of each column in a header `line`, matched by the column's own name or else by its name in the
    /// previous header.
    fn places_in(&self, line: &[String]) -> Vec<Option<usize>> {
        let own: Vec<String> = self.fields.iter().map(|field| field.name.clone()).collect();
        let mut places = names::places(&own, line).fields;
        let known = self.header_names();
        if places.contains(&None) && !known.is_empty() {
            let called = (0..own.len()).map(|column| known.get(self.layout.place(column)).cloned().unwrap_or_default());
            let called = names::places(&called.collect::<Vec<_>>(), line).fields;
            for column in 0..places.len() {
                if places[column].is_none() && !places.contains(&called[column]) {
                    places[column] = called[column];
                }
            }
        }
        places
    }

    /// The column names in the most recent CSV header.
    fn header_names(&self) -> Vec<String> {
        let mut record = CsvRecord::default();
        match record.split(&self.marks, &self.layout.header, true) {
            CsvSplitResult::Record(_) if !self.layout.header.is_empty() => names_of(&record),
            _ => vec![],
        }
    }

    fn layout_below(&self, header: &CsvRecord, text: &[u8], places: Vec<usize>, delimiter: u8) -> CsvLayout {
        let mut layout = if delimiter == self.marks.delimiter {
            self.layout.clone()
        } else {
            // A header with another delimiter was probably written by another tool, so detect the notation of numbers
            // and dates again.
            CsvLayout { delimiter, ..CsvLayout::of_options(&self.options, self.fields.len()) }
        };
        layout.header = without_line_end(text).to_vec();
        (layout.fields, layout.least) = (header.fields.len(), header.filled().max(1));
        layout.places = (!places.iter().copied().eq(0..self.fields.len())).then_some(places);
        layout.heading = 1;
        layout
    }

    /// Whether a CSV line that is not a valid row is the title of another table, because a header follows before any
    /// row. None: more input is needed.
    pub(super) fn is_title(&self, behind: &[u8], last: bool) -> Option<bool> {
        if self.has_value(&self.record) || !self.resembles_title() {
            return Some(false);
        }

        let mut record = CsvRecord::default();
        let mut at = 0;
        for _ in 0..TITLES {
            match record.split(&self.marks, &behind[at..], last) {
                _ if at == behind.len() => return last.then_some(false),
                CsvSplitResult::Part => return None,
                CsvSplitResult::Broken(length, _) => at += length,
                CsvSplitResult::Record(length) => {
                    if self.named_layout(&record, &behind[at..at + length]).is_some() {
                        return Some(true);
                    }
                    if self.has_value(&record) {
                        return Some(false);
                    }
                    at += length;
                }
            }
        }
        Some(false)
    }

    /// Whether the CSV line looks like a table's title rather than a row with a bad field: it has only one non-empty
    /// field or an unexpected number of fields, or begins text in another format.
    fn resembles_title(&self) -> bool {
        let first = self.record.texts().next().unwrap_or_default();
        let is_marked = first.starts_with(b"#") || first == b"TOA5";
        is_marked || self.record.filled() == 1 || self.record.fields.len() != self.layout.fields
    }

    /// Whether the record has a valid value in a date or time column; if the table has none, in any non-string column.
    fn has_value(&self, record: &CsvRecord) -> bool {
        let times = self.fields.iter().any(|field| is_time(&field.ty));
        (0..self.fields.len()).any(|column| {
            let field = &self.fields[column];
            let place = self.layout.place(column);
            let counts = if times { is_time(&field.ty) } else { !is_text(&field.ty) };
            counts && place < record.fields.len() && reads(field, record.field(place).0)
        })
    }

    /// Whether the file has a header and all columns are strings, so that another header could be mistaken for a row.
    pub(super) fn reads_headers(&self) -> bool {
        let any_word = |field: &Field| match &field.ty {
            DataType::Array(item) => is_text(item),
            ty => is_text(ty) || matches!(ty, DataType::Row(_)),
        };
        !self.layout.header.is_empty() && self.fields.len() > 1 && self.fields.iter().all(any_word)
    }

    /// The bytes with which a column name in a CSV header can begin, as a lookup table.
    pub(super) fn initials(&self) -> Box<[bool; 256]> {
        let mut initials = Box::new([false; 256]);
        // A CSV header may begin with a byte order mark, as in concatenated files.
        initials[0xef] = true;
        for name in self.fields.iter().map(|field| field.name.clone()).chain(self.header_names()) {
            // Punctuation before a column name is ignored: the column `_time` matches the CSV header `#time`.
            initials[name.bytes().next().unwrap_or(b'#') as usize] = true;
            let letter = name.chars().find(|c| c.is_alphanumeric());
            for first in letter.into_iter().flat_map(|c| c.to_lowercase().chain(c.to_uppercase())) {
                initials[first.to_string().as_bytes()[0] as usize] = true;
            }
        }
        initials
    }

    /// A quick check of whether a record may be a header: enough of its fields begin like column names.
    pub(super) fn may_name(&self, record: &CsvRecord) -> bool {
        let Some(mut others) = record.fields.len().checked_sub(self.fields.len()) else { return false };
        for text in record.texts() {
            if !text.trim_ascii_start().first().is_some_and(|first| self.initials[*first as usize]) {
                let Some(fewer) = others.checked_sub(1) else { return false };
                others = fewer;
            }
        }
        true
    }
}

/// The error for a field whose column is missing in the newest header.
#[cold]
pub(super) fn absent(column: &str, layout: &CsvLayout) -> CsvFieldError {
    let header: String = String::from_utf8_lossy(&layout.header).trim().chars().take(200).collect();
    (Some(column.to_owned()), format!("the field is missing in the header above this row, which is {header}"))
}
