//! Infers the columns of CSV. Once the header is known, the decoder reads all fields as strings, so quotes, titles and
//! further headers are handled as in a job.

use super::csv_header::{HeadLine, SplitHead};
use super::inferred::{COLUMNS_MAX, FormatInference, FormatOptions, InferredFormat, ObservedRows, parse_format};
use super::input::TextInput;
use super::names::is_declarable;
use super::scalars::{FieldKind, ScalarSummary, TableNotation};
use crate::csv::CsvDecoder;
use crate::csv::lines::is_total_label;
use crate::decode::{DecodeStartPosition, DecodeStopReason, FileHead, RowDecoder};
use crate::error::{Error, Result};
use arrow_array::cast::AsArray;
use arrow_array::{RecordBatch, StringArray};
use ef_proto::connector::{CsvOptions, TableFormat};
use ef_proto::schema::{DataType, Field, Schema};
use std::collections::BTreeSet;
use std::sync::Arc;

/// How to treat lines with words in place of their numbers and times. The decoder skips units, totals and footers, so the
/// caller tries `Skip` first, and `Observe` if the result cannot decode the sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WordRows {
    Skip,
    Observe,
}

struct CsvColumn {
    name: String,
    /// Whether the first lines mostly have numbers or times here.
    is_typed: bool,
    has_skipped_words: bool,
    values: ScalarSummary,
}

/// Infers the columns of `'format' = 'csv'`.
pub struct CsvInference {
    given: CsvOptions,
    word_rows: WordRows,
    /// The options and notes that the first file's head requires.
    dialect: InferredFormat,
    /// The first file's header; empty if it has none.
    header: Vec<String>,
    has_wider_tables: bool,
    columns: Vec<CsvColumn>,
}

impl CsvInference {
    pub fn new(given: &FormatOptions, word_rows: WordRows) -> Result<CsvInference> {
        let dialect = InferredFormat::new(given);
        Ok(CsvInference {
            given: parse_csv_options(given)?,
            word_rows,
            dialect,
            header: Vec::new(),
            has_wider_tables: false,
            columns: Vec::new(),
        })
    }

    fn examine_head(&mut self, head: FileHead<'_>) -> Result<()> {
        let split = SplitHead::with_best_delimiter(head, &self.given);
        if split.lines.is_empty() || split.width > COLUMNS_MAX {
            return Err(Error::invalid(format!("the first 64 KiB have no CSV record of at most {COLUMNS_MAX} fields")));
        }

        let may_have_header = self.given.header || self.given.reading.find_header;
        let header = split.find_header(self.given.header).filter(|_| may_have_header);
        let names = header.map(|line| line.fields[..line.filled].to_vec()).unwrap_or_default();
        if !self.columns.is_empty() {
            return self.check_same_header(&names);
        }

        let fields = match header {
            Some(header) => self.adopt_header(&split, header),
            None => self.number_fields(&split)?,
        };

        // No rule can distinguish a header from a row of words, such as `m1,ERR`.
        if let Some(header) = header.filter(|_| !self.given.header) {
            self.dialect.notes.push(format!(
                "line {} is taken as the header; if it is a row, run efctl sample --with csv.header=false",
                header.number
            ));
        }

        let typed = split.list_typed_fields();
        self.header = names;
        for (field, name) in fields {
            let values = ScalarSummary::default();
            self.columns.push(CsvColumn { name, is_typed: typed.contains(&field), has_skipped_words: false, values });
        }
        Ok(())
    }

    /// Returns the index and the column name of each field that is read.
    fn adopt_header(&mut self, split: &SplitHead, header: &HeadLine) -> Vec<(usize, String)> {
        if split.lines.iter().any(|line| line.number < header.number && line.is_annotation()) {
            self.dialect.suggest_option("csv.allow-comments", "true");
        }

        let rows = || split.lines.iter().filter(|line| line.number > header.number && !line.is_annotation());
        let has_values = |field: usize| rows().any(|row| row.fields.get(field).is_some_and(|value| !value.is_empty()));

        let all: Vec<(usize, String)> = header.fields.iter().map(|name| make_declarable(name)).enumerate().collect();
        let used: Vec<_> = all.iter().filter(|(field, name)| !name.is_empty() || has_values(*field)).cloned().collect();
        let names: BTreeSet<&String> = used.iter().map(|(_, name)| name).filter(|name| !name.is_empty()).collect();
        if names.len() == used.len() {
            if used.len() < header.filled {
                self.dialect.notes.push("fields without a name in the header are not read".into());
            }
            self.dialect.suggest_option("csv.header", "true");
            return used;
        }

        self.dialect.notes.push("the header has empty or repeated names, so the fields are read by position".into());
        self.dialect.options.insert("csv.skip-lines".into(), header.number.to_string());
        self.read_by_position(split);
        make_unique(all)
    }

    fn number_fields(&mut self, split: &SplitHead) -> Result<Vec<(usize, String)>> {
        let first = &split.lines[0];
        if !split.fits(first) {
            return Err(Error::invalid(format!(
                "line {}: expected a header or a row of {} fields separated by {:?}, found {}; set 'csv.skip-lines' to \
                 skip titles, or 'csv.field-delimiter'",
                first.number,
                split.width,
                char::from(split.delimiter),
                first.fields.len()
            )));
        }

        if self.given.reading.find_header {
            self.dialect
                .notes
                .push("no header was found; if there is one, run efctl sample --with csv.header=true".into());
        }
        self.read_by_position(split);
        Ok(make_unique((0..split.width).map(|field| (field, String::new())).collect()))
    }

    /// Without names, the decoder has no header from which to detect the delimiter.
    fn read_by_position(&mut self, split: &SplitHead) {
        self.dialect.options.insert("csv.header".into(), "false".into());
        self.dialect
            .suggest_option("csv.field-delimiter", &char::from(split.delimiter).to_string().replace('\t', "\\t"));
    }

    fn check_same_header(&self, names: &[String]) -> Result<()> {
        let to_set = |names: &[String]| names.iter().map(|name| name.to_lowercase()).collect::<BTreeSet<_>>();
        let is_by_name = parse_csv_options(&self.dialect.options)?.header;
        if names == self.header || is_by_name && to_set(names) == to_set(&self.header) {
            return Ok(());
        }

        Err(Error::invalid(format!(
            "its header is {names:?}, but the first file has {:?}; select the files of one table with a glob",
            self.header
        )))
    }

    /// Returns a decoder of strings, and the offset of the first row.
    fn open_decoder(&self, head: FileHead<'_>) -> Result<(CsvDecoder, usize)> {
        let fields = self.columns.iter().map(|column| Field::new(&column.name, DataType::String, true));
        let mut decoder = CsvDecoder::new(&Schema::new(fields.collect()), &parse_csv_options(&self.dialect.options)?)?;

        let detected =
            decoder.examine(head).map_err(|error| Error::invalid(format!("line {}: {error}", error.line + 1)))?;
        let detected = Arc::new(detected.unwrap_or_default());
        decoder.begin(&detected, DecodeStartPosition::default());
        Ok((decoder, detected.preamble as usize))
    }

    fn observe_batch(&mut self, batch: &RecordBatch) {
        let arrays: Vec<&StringArray> = batch.columns().iter().map(|array| array.as_string::<i32>()).collect();
        let mut fields = Vec::new();

        for row in 0..batch.num_rows() {
            fields.clear();
            fields.extend(arrays.iter().map(|array| array.value(row)));

            if let Some(column) = self.find_misplaced_word(&fields) {
                self.columns[column].has_skipped_words = true;
                continue;
            }
            for (column, field) in self.columns.iter_mut().zip(&fields) {
                column.values.observe_field(field);
            }
        }
    }

    /// If the line is to be skipped, returns a typed column in which it has a word.
    fn find_misplaced_word(&self, fields: &[&str]) -> Option<usize> {
        let mut typed = (0..fields.len()).filter(|column| self.columns[*column].is_typed);
        let has_values = typed.clone().any(|column| FieldKind::from_text(fields[column]).is_typed());
        let is_row = has_values && !fields.iter().any(|field| is_total_label(field));

        if is_row || self.word_rows == WordRows::Observe {
            return None;
        }
        typed.find(|column| FieldKind::from_text(fields[*column]) == FieldKind::Word)
    }
}

impl FormatInference for CsvInference {
    fn observe_input(&mut self, input: &mut TextInput<'_>, rows_max: u64) -> Result<ObservedRows> {
        let head = input.read_head(self.given.reading.charset)?;
        if head.whole && head.bytes.trim_ascii().is_empty() {
            return Ok(ObservedRows::All);
        }

        self.examine_head(head)?;
        let (mut decoder, mut offset) = self.open_decoder(head)?;
        let mut rows = 0;

        while rows < rows_max {
            let progress = decoder.decode(&input.window[offset..], input.is_complete);
            let batch = decoder.take()?;
            self.observe_batch(&batch);
            self.has_wider_tables |= decoder.changed_layout().is_some_and(|layout| layout.least > self.header.len());
            offset += progress.consumed;
            rows += batch.num_rows() as u64;

            match progress.stop {
                DecodeStopReason::Input if input.is_complete => return Ok(ObservedRows::All),
                DecodeStopReason::Input => input.advance(std::mem::take(&mut offset))?,
                DecodeStopReason::Bad(_) => rows += 1,
                DecodeStopReason::Full => {}
            }
        }
        Ok(ObservedRows::First(rows_max))
    }

    fn infer_format(&self) -> Result<InferredFormat> {
        let mut inferred = InferredFormat::new(&self.dialect.options);
        inferred.notes.clone_from(&self.dialect.notes);
        if self.has_wider_tables {
            inferred.notes.push("a later header has more columns, which are not read".into());
        }

        let mut notation = TableNotation {
            format: "csv",
            date_order: self.given.spelling.date_order,
            decimal_separator: self.given.reading.decimal,
            is_separator_given: self.given.reading.decimal.is_some(),
            null_literal: self.given.null_literal.clone(),
        };
        let summaries: Vec<_> = self.columns.iter().map(|column| (column.name.as_str(), &column.values)).collect();
        notation.complete(&summaries, &mut inferred);

        for column in &self.columns {
            let inferred_column = column.values.infer_column(&column.name, &notation);
            // The decoder would accept the skipped lines, whose other values were not examined.
            if column.has_skipped_words && inferred_column.ty == DataType::String {
                return Err(Error::invalid(format!("column {:?} has both words and other values", column.name)));
            }
            inferred.columns.push(inferred_column);
        }
        Ok(inferred)
    }
}

pub(super) fn parse_csv_options(options: &FormatOptions) -> Result<CsvOptions> {
    let TableFormat::Csv(options) = parse_format("csv", options)? else { unreachable!("the format is CSV") };
    Ok(options)
}

/// The decoder ignores punctuation when it matches names.
fn make_declarable(name: &str) -> String {
    if is_declarable(name) {
        return name.into();
    }
    name.replace(|character: char| character.is_control() || "$_".contains(character), " ").trim().into()
}

/// Gives each empty or repeated name the position of its field.
fn make_unique(mut fields: Vec<(usize, String)>) -> Vec<(usize, String)> {
    let mut taken = BTreeSet::new();
    for (field, name) in &mut fields {
        while name.is_empty() || !taken.insert(name.clone()) {
            *name = format!("{}_{}", if name.is_empty() { "column" } else { name.as_str() }, *field + 1);
        }
    }
    fields
}
