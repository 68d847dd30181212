//! Lines of a file that are not rows: empty lines, headers with titles and units, and a final line of text.

use super::CsvDecoder;
use super::layout::{HEADING, UNITS_NOTE, is_text, name};
use super::record::without_line_end;
use super::units::is_units_line;
use crate::file_layout::CsvLayout;
use crate::notation::ValueNotation;
use ef_proto::connector::EpochUnit;

/// The kinds of CSV line that are skipped because they are not rows. One message is logged for each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SkippedLineKind {
    Empty,
    Header,
    Table,
    Units,
    Title,
    Footer,
    Total,
}

/// The labels, in lower case, of the summary rows that spreadsheets put below a table.
const TOTALS: [&str; 14] = [
    "total",
    "totals",
    "grand total",
    "subtotal",
    "sum",
    "average",
    "summe",
    "gesamt",
    "gesamtergebnis",
    "totaal",
    "totale",
    "somme",
    "suma",
    "合计",
];

pub(crate) fn is_total_label(text: &str) -> bool {
    let label = text.trim_end_matches(':');
    TOTALS.iter().any(|total| label.eq_ignore_ascii_case(total))
}

/// Whether a CSV record is a row, is skipped, or cannot be classified yet.
pub(super) enum CsvRecordKind {
    Row,
    /// The record is not a row (a title, header or footer), and is skipped.
    Other,
    /// More input is needed to classify the record.
    Open,
}

/// The surroundings of a CSV record in its file, which are needed to distinguish a row from a title or header.
#[derive(Clone, Copy)]
pub(super) struct CsvRecordContext<'a> {
    pub input: &'a [u8],
    /// Whether the input is complete, so that no more bytes will be passed to the decoder.
    pub last: bool,
    /// Whether the end of the current input is also the end of the file.
    pub file_ends: bool,
    /// Whether blank lines or comments precede the record.
    pub apart: bool,
}

impl CsvDecoder {
    /// Classifies a record that cannot be read as a row, or that might not be one. `clean`: it was read without errors.
    #[cold]
    pub(super) fn look(&mut self, record: &[u8], behind: CsvRecordContext, clean: bool) -> CsvRecordKind {
        let follows = self.options.header || self.options.reading.find_header;
        if follows && (!clean || self.reads_headers) {
            let repeats = !self.layout.header.is_empty() && without_line_end(record) == self.layout.header;
            let layout = if repeats {
                Some(CsvLayout { heading: 1, ..self.layout.clone() })
            } else {
                self.named_layout(&self.record, record)
            };
            if let Some(layout) = layout {
                self.enter(layout, record);
                return CsvRecordKind::Other;
            }
        }

        if self.layout.heading > 0 {
            let texts: Vec<String> = self.record.texts().map(name).collect();
            let heading = self.layout.heading;
            if heading < HEADING && is_units_line(&self.fields, |column| self.layout.place(column), &texts, heading > 1)
            {
                self.layout.heading += 1;
                self.keep_layout();
                self.note(SkippedLineKind::Units, || UNITS_NOTE.into());
                return CsvRecordKind::Other;
            }

            self.layout.heading = 0;
            if self.is_later {
                self.keep_layout();
            }
        }

        if !clean && self.is_total() {
            let shown: String = String::from_utf8_lossy(record).trim().chars().take(60).collect();
            self.note(SkippedLineKind::Total, || format!("skipped a summary row: {shown:?}"));
            return CsvRecordKind::Other;
        }

        // A CSV title line padded with empty fields, such as `Pump 2;;`, would also parse as a row of NULLs.
        let is_padded = || self.record.fields.len() > 1 && (self.record.filled() == 1 || record[0] == b'#');
        if clean && !(self.is_blank && is_padded()) {
            return CsvRecordKind::Row;
        }

        if follows {
            let next = || self.fields_of_next(behind);
            if !clean && let Some(layout) = self.other_layout(record, behind.apart.then(next).flatten()) {
                self.enter(layout, record);
                return CsvRecordKind::Other;
            }

            match self.is_title(behind.input, behind.last) {
                // More lines are needed to tell a title from a bad row. Wait for them only if the file is complete: in
                // a growing file they may come much later.
                None if !self.grows => return CsvRecordKind::Open,
                Some(true) => {
                    self.note(SkippedLineKind::Title, || {
                        "skipped title lines above a header in the middle of the file".into()
                    });
                    return CsvRecordKind::Other;
                }
                _ => {}
            }
        }

        if !clean && behind.file_ends && behind.input.trim_ascii().is_empty() && self.is_footer() {
            let shown: String = String::from_utf8_lossy(record).trim().chars().take(60).collect();
            self.note(SkippedLineKind::Footer, || format!("skipped the last line, which holds no values: {shown:?}"));
            return CsvRecordKind::Other;
        }
        CsvRecordKind::Row
    }

    /// Switches to the column layout of a CSV header found in the middle of the file.
    fn enter(&mut self, layout: CsvLayout, record: &[u8]) {
        if layout.places == self.layout.places && layout.delimiter == self.layout.delimiter {
            self.note(SkippedLineKind::Header, || {
                "skipped a line that repeats the header, as in files that were concatenated".into()
            });
        } else {
            self.agrees = false;
            let shown: String = String::from_utf8_lossy(record).trim().chars().take(200).collect();
            self.note(SkippedLineKind::Table, || {
                format!(
                    "the file holds several tables; columns are mapped by each new header, and the first new \
                     header is {shown}"
                )
            });
        }

        self.layout = layout;
        self.follow_layout();
        self.keep_layout();
    }

    /// Applies the current layout to the splitting and parsing of rows.
    pub(super) fn follow_layout(&mut self) {
        self.marks.delimiter = self.layout.delimiter;
        let mut spelling = self.options.spelling;
        spelling.date_order = self.layout.order;
        if self.layout.has_serial_dates {
            spelling.epoch_unit = Some(EpochUnit::SpreadsheetDays);
        }
        self.columns.iter_mut().for_each(|column| column.spelling = ValueNotation::new("csv", spelling));
        self.reads_headers = self.reads_headers();
        self.initials = self.initials();
    }

    /// Marks the CSV layout as different from the one at the start of the file, so that it is checkpointed with the
    /// read position.
    pub(super) fn keep_layout(&mut self) {
        (self.is_later, self.is_new) = (true, true);
    }

    fn fields_of_next(&self, behind: CsvRecordContext) -> Option<usize> {
        let mut record = super::CsvRecord::default();
        match record.split(&self.marks, behind.input, behind.last) {
            super::CsvSplitResult::Record(_) => Some(record.fields.len()),
            _ => None,
        }
    }

    /// Whether the record is a footer: a single field without digits in place of several values, such as `End of data` or `---`.
    fn is_footer(&self) -> bool {
        let typed = |column: usize| self.layout.place(column) == 0 && !is_text(&self.fields[column].ty);
        let digits = |text: &[u8]| text.iter().any(u8::is_ascii_digit);
        self.layout.fields > 1
            && self.record.filled() == 1
            && !digits(self.record.field(0).0)
            && (0..self.fields.len()).any(typed)
    }

    /// Whether the record has a label such as `Total` as its first value, or in place of a number or a time.
    fn is_total(&self) -> bool {
        let values: Vec<String> = self.record.texts().map(name).collect();
        let typed = (0..self.fields.len()).filter(|column| !is_text(&self.fields[*column].ty));
        let first = values.iter().find(|value| !value.is_empty());
        let mut labels = typed.filter_map(|column| values.get(self.layout.place(column))).chain(first);
        !self.is_whole && labels.any(|label| is_total_label(label))
    }

    fn note(&mut self, left: SkippedLineKind, note: impl FnOnce() -> String) {
        if !self.noted.contains(&left) {
            self.noted.push(left);
            self.notes.push(note());
        }
    }

    /// The length of the next CSV line if it has no values and is to be skipped. A blank line is a row, and not
    /// skipped, if the only column is a string.
    #[cold]
    pub(super) fn empty_line(&mut self, rest: &[u8], last: bool) -> Option<usize> {
        let delimiter = self.marks.delimiter;
        let blank = |b: &u8| *b == delimiter || *b == b' ' || *b == b'\t';
        let length = rest.iter().position(|b| !blank(b)).unwrap_or(rest.len());
        let end = match &rest[length..] {
            [b'\n', ..] => length + 1,
            [b'\r', b'\n', ..] => length + 2,
            [] | [b'\r'] if last => rest.len(),
            _ => return None,
        };

        let delimited = rest[..length].contains(&delimiter);
        // If quoting is disabled, a line of only delimiters is a row: a row of NULLs cannot be written in any other way.
        let is_row = (delimited && self.marks.quote.is_none())
            || (length > 0 && self.fields.len() == 1 && is_text(&self.fields[0].ty));
        if is_row {
            return None;
        }
        if delimited {
            self.note(SkippedLineKind::Empty, || "skipped lines without any value".into());
        }
        Some(end)
    }
}
