//! Decodes runs of ordinary records, a column at a time; see [`crate::bulk`].

use super::CsvDecoder;
use super::layout::is_text;
use crate::bulk::{LineBlockSplitter, Quoting, ValueSpan, append_values};
use crate::column::DecoderColumn;
use crate::scalar;
use ef_proto::connector::DecimalMark;
use ef_proto::schema::DataType;

/// The buffers for decoding runs of CSV records.
#[derive(Default)]
pub(super) struct CsvRunBuffers {
    pub splitter: LineBlockSplitter,
    spans: Vec<ValueSpan>,
    /// For each line, its NULLs in columns that are not strings.
    nulls: Vec<usize>,
    /// For each field, whether a column reads it.
    is_read: Vec<bool>,
}

impl CsvDecoder {
    /// Whether fields are in the standard notation, and a record that can be read is a row whatever it contains.
    fn is_regular(&self) -> bool {
        let layout = &self.layout;
        let marks = &self.marks;
        let is_scalar = |column: &DecoderColumn| !matches!(column.ty, DataType::Array(_) | DataType::Row(_));
        (marks.quote == Some(b'"') && marks.escape.is_none() && marks.null_literal.is_none())
            && !matches!(marks.delimiter, b'"' | b'\r' | b'\n')
            && (layout.decimal != Some(DecimalMark::Comma) && !layout.padded)
            && (layout.heading == 0 && !self.reads_headers && layout.fields > 0)
            && self.columns.iter().enumerate().all(|(at, column)| layout.place(at) < layout.fields && is_scalar(column))
    }

    /// Decodes the run at the start of `input` into a batch that is not full, and has rows from `bytes` bytes. Returns the
    /// run's length in bytes.
    pub(super) fn decode_run(&mut self, input: &[u8], bytes: usize) -> usize {
        if !self.is_regular() {
            self.runs.splitter.back_off();
            return 0;
        }

        let CsvRunBuffers { splitter, spans, nulls, is_read } = &mut self.runs;
        let delimiter = self.marks.delimiter;
        let fields = self.layout.fields;
        let lines = splitter.split(input, delimiter, fields, (self.rows, bytes));

        // Other lines may be blank, or comments.
        let is_record = |first: u8| first > b' ' && first != delimiter && first != b'#';
        let mut lines = splitter.field(0, lines).take_while(|(start, _)| is_record(input[*start as usize])).count();
        let find = |field: usize, lines: usize, spans: &mut Vec<ValueSpan>| {
            spans.clear();
            spans.extend(splitter.field(field, lines));
            if field == fields - 1 {
                spans
                    .iter_mut()
                    .for_each(|(start, end)| *end -= u32::from(end > start && input[*end as usize - 1] == b'\r'));
            }
        };

        nulls.clear();
        nulls.resize(lines, 0);
        is_read.clear();
        is_read.resize(fields, false);

        for (index, column) in self.columns.iter_mut().enumerate() {
            let field = self.layout.place(index);
            is_read[field] = true;
            find(field, lines, spans);
            lines = append_values(column, input, spans, Quoting::Optional, &mut |column, line| match text(
                input,
                spans[line],
            ) {
                Some([]) if column.nullable && !is_text(&column.ty) => {
                    nulls[line] += 1;
                    column.nulls(1);
                    true
                }
                Some([]) | None => false,
                Some(text) => scalar::append(column, text),
            });
        }

        let end = splitter.field(fields - 1, lines).last().map_or(0, |(_, end)| end as usize);
        if is_read.contains(&false) && memchr::memchr(b'"', &input[..end]).is_some() {
            for field in (0..fields).filter(|field| !is_read[*field]) {
                find(field, lines, spans);
                lines = spans.iter().take_while(|span| text(input, **span).is_some()).count();
            }
        }

        // A line without any typed value may be a title.
        let lines = nulls[..lines].iter().take_while(|nulls| **nulls < self.typed.max(1)).count();
        let length = splitter.finish(lines);
        self.cut_back(self.rows + lines);
        length
    }
}

/// The content of a field. None if it has quotes other than a pair around it.
fn text(input: &[u8], (start, end): ValueSpan) -> Option<&[u8]> {
    let ([b'"', text @ .., b'"'] | text) = &input[start as usize..end as usize];
    (!text.contains(&b'"')).then_some(text)
}
