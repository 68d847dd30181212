//! Finds the delimiter and the header of CSV without a declared table.
//!
//! The delimiter is the one that splits most lines alike. A field is typed if the later lines have numbers or times in it.
//! The header is the line with most names above the first line that has such values.

use super::scalars::FieldKind;
use crate::csv::layout::{DELIMITERS, TITLES, name, separator};
use crate::csv::record::{CsvRecord, CsvSplitResult, CsvSyntax};
use crate::decode::{FileHead, line_ends};
use ef_proto::connector::CsvOptions;
use std::cmp::Reverse;
use std::collections::BTreeSet;

const LINES_MAX: usize = 200;

/// A record that has at least one value.
pub(super) struct HeadLine {
    /// The number of the record's last line in the file, from 1.
    pub number: u64,
    pub fields: Vec<String>,
    kinds: Vec<FieldKind>,
    /// The number of fields without trailing empty ones.
    pub filled: usize,
}

impl HeadLine {
    /// InfluxDB writes annotations above each of its tables.
    pub fn is_annotation(&self) -> bool {
        ["#group", "#datatype", "#default"].contains(&self.fields[0].as_str())
    }

    fn collect_names(&self) -> BTreeSet<&String> {
        let words = self.fields.iter().zip(&self.kinds).filter(|(_, kind)| **kind == FieldKind::Word);
        words.map(|(field, _)| field).collect()
    }

    /// Whether this is the header of a further table, which shares columns with the header `first`.
    fn begins_table_after(&self, first: &HeadLine) -> bool {
        let has_values = self.kinds.iter().chain(&first.kinds).any(|kind| kind.is_typed());
        self.filled != first.filled
            && !has_values
            && self.collect_names().intersection(&first.collect_names()).count() > 1
    }
}

/// The first lines of a file, split with one delimiter.
pub(super) struct SplitHead {
    pub delimiter: u8,
    pub lines: Vec<HeadLine>,
    /// The most common number of fields.
    pub width: usize,
    /// The same without the trailing fields that are always empty.
    filled: usize,
}

impl SplitHead {
    pub fn with_best_delimiter(head: FileHead<'_>, options: &CsvOptions) -> SplitHead {
        let skipped = head.bytes.split_inclusive(|byte| *byte == b'\n').take(options.reading.skip_lines as usize);
        let mut start: usize = skipped.map(<[u8]>::len).sum();
        let mut known = (!options.reading.find_delimiter).then_some(options.delimiter);
        if let Some((delimiter, length)) = separator(&head.bytes[start..]) {
            start += length;
            known.get_or_insert(delimiter);
        }

        let split = |delimiter| SplitHead::split(head, start, delimiter, options);
        let candidates = DELIMITERS.into_iter().filter(|_| known.is_none()).map(split).filter(|it| it.width > 1);
        candidates.max_by_key(SplitHead::score_delimiter).unwrap_or_else(|| split(known.unwrap_or(b',')))
    }

    /// Whether the line has the fields of a row.
    pub fn fits(&self, line: &HeadLine) -> bool {
        line.fields.len() >= self.filled && line.filled <= self.width
    }

    /// The indexes of the fields that mostly have numbers, times or booleans.
    pub fn list_typed_fields(&self) -> Vec<usize> {
        let rows: Vec<&HeadLine> = self.lines.iter().filter(|line| self.fits(line)).collect();
        let is_typed = |field: &usize| {
            let kinds = || rows[rows.len() / 2..].iter().map(|row| row.kinds[*field]);
            let words = kinds().filter(|kind| *kind == FieldKind::Word).count();
            kinds().filter(|kind| kind.is_typed()).count() >= words.max(1)
        };
        (0..self.filled).filter(is_typed).collect()
    }

    /// `is_certain`: the options state that there is a header.
    pub fn find_header(&self, is_certain: bool) -> Option<&HeadLine> {
        let typed = self.list_typed_fields();
        let lines =
            || self.lines.iter().take(TITLES).filter(|line| line.fields.len() >= self.filled && !line.is_annotation());
        let first_full_line = lines().find(|line| line.filled >= self.filled);
        let Some(first_typed) = typed.first() else {
            return first_full_line.or(lines().next()).filter(|line| is_certain || !self.resembles_row(line));
        };

        let count = |line: &HeadLine, is_wanted: fn(FieldKind) -> bool| {
            typed.iter().filter(|field| is_wanted(line.kinds[**field])).count()
        };
        let has_words = |line: &HeadLine| count(line, |kind| kind == FieldKind::Word) > 0;
        let is_row = |line: &HeadLine| !has_words(line) && 2 * count(line, FieldKind::is_typed) > typed.len();
        // Channels may be named by numbers, as in `time,1,2`.
        let names_numbers = |line: &HeadLine| *first_typed == 0 && line.kinds[0] == FieldKind::Word;

        let above_rows = lines().take_while(|line| !is_row(line));
        let candidates =
            above_rows.filter(|line| has_words(line) && (count(line, FieldKind::is_typed) == 0 || names_numbers(line)));
        let best = candidates.min_by_key(|line| {
            (!self.fits(line), Reverse(line.collect_names().len()), line.fields[0].starts_with('#'))
        });
        best.or(first_full_line.filter(|_| is_certain))
    }

    /// Without typed fields, a line is a row if it has JSON, or shares a value with a different line.
    fn resembles_row(&self, line: &HeadLine) -> bool {
        let others = self.lines.iter().filter(|other| other.number > line.number && other.fields != line.fields);
        let mut pairs = others.flat_map(|other| other.fields.iter().zip(&line.fields));
        line.fields.iter().any(|field| field.starts_with('{'))
            || pairs.any(|(value, name)| value == name && !name.is_empty())
    }

    fn split(head: FileHead<'_>, start: usize, delimiter: u8, options: &CsvOptions) -> SplitHead {
        let syntax = CsvSyntax { delimiter, ..CsvSyntax::new(options) };
        let mut record = CsvRecord::default();
        let mut lines = Vec::new();
        let mut offset = start;

        while offset < head.bytes.len() && lines.len() < LINES_MAX {
            let is_comment = options.comments && head.bytes[offset] == b'#';
            let result = record.split(&syntax, &head.bytes[offset..], head.whole);
            let (CsvSplitResult::Record(length) | CsvSplitResult::Broken(length, _)) = result else { break };
            offset += length;

            if result == CsvSplitResult::Record(length) && !is_comment && record.filled() > 0 {
                let fields: Vec<String> = record.texts().map(name).collect();
                let is_null = |field: &String| options.null_literal.as_ref() == Some(field);
                let kinds = fields.iter().map(|it| FieldKind::from_text(if is_null(it) { "" } else { it })).collect();
                let number = line_ends(&head.bytes[..offset - 1]) + 1;
                lines.push(HeadLine { number, fields, kinds, filled: record.filled() });
            }
        }

        lines.truncate(measure_first_table(&lines));
        SplitHead::from_lines(delimiter, lines)
    }

    fn from_lines(delimiter: u8, lines: Vec<HeadLine>) -> SplitHead {
        // Titles may outnumber the rows of a short file.
        let later = &lines[lines.len().saturating_sub(1) / 2..];
        let count_lines = |width: usize| later.iter().filter(|line| line.fields.len() == width).count();
        let width = later.iter().map(|line| line.fields.len()).max_by_key(|it| (count_lines(*it), *it)).unwrap_or(0);
        let filled = lines.iter().filter(|line| line.fields.len() == width).map(|line| line.filled).max().unwrap_or(0);
        SplitHead { delimiter, lines, width, filled }
    }

    /// In a tie, as for `1,5;2,5`, the share of typed fields decides.
    fn score_delimiter(&self) -> (usize, usize) {
        (self.lines.iter().filter(|line| self.fits(line)).count(), 1_000 * self.list_typed_fields().len() / self.width)
    }
}

/// Returns the number of lines before a second header with more or fewer columns.
fn measure_first_table(lines: &[HeadLine]) -> usize {
    let follows_rows = |index: &usize| {
        let first = lines[..*index].iter().position(|first| lines[*index].begins_table_after(first));
        first.is_some_and(|first| lines[first..*index].iter().flat_map(|line| &line.kinds).any(|kind| kind.is_typed()))
    };
    (0..lines.len()).find(follows_rows).unwrap_or(lines.len())
}
