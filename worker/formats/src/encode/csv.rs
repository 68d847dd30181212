//! Encodes CSV rows. A field is quoted if it would not read back unchanged: it contains a delimiter, a quote, an escape
//! or a line break, begins or ends with a space, is empty, or looks like the NULL literal. NULL is not quoted, except
//! in the first field of a row that would otherwise be empty, because readers skip empty lines.

use super::view::{self, TypedColumnView, TypedValuesView};
use crate::error::{Error, Result};
use crate::time::civil::{FractionDigits, write_date, write_time, write_timestamp};
use arrow_array::RecordBatch;
use ef_proto::connector::CsvOptions;
use ef_proto::error::ErrorCode;
use ef_proto::schema::Schema;

/// Encodes rows as CSV lines.
pub(super) struct CsvEncoder {
    options: CsvOptions,
    schema: Schema,
    /// For each byte, whether it is the delimiter, the quote, the escape or a line break.
    is_special: [bool; 256],
}

impl CsvEncoder {
    pub fn new(options: &CsvOptions, schema: &Schema) -> CsvEncoder {
        let mut is_special = [false; 256];
        for byte in [options.delimiter, b'\n', b'\r', options.quote.unwrap_or(b'\n'), options.escape.unwrap_or(b'\n')] {
            is_special[usize::from(byte)] = true;
        }
        CsvEncoder { options: options.clone(), schema: schema.clone(), is_special }
    }

    /// Writes a string, quoted if needed. None: it needs quotes, but quoting is disabled.
    fn write_text(&self, text: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let CsvOptions { quote, escape, .. } = self.options;
        if self.options.escapes_formulas && text.trim_ascii_start().first().is_some_and(|first| b"=+-@".contains(first))
        {
            return self.write_text(&[b"'", text].concat(), out);
        }

        let special = |b: &u8| self.is_special[usize::from(*b)];
        let edge = |b: Option<&u8>| b.is_none_or(|b| *b == b' ' || *b == b'#');
        let null = self.options.null_literal.as_deref().is_some_and(|null| null.as_bytes() == text);
        let holds_special = text.iter().any(special);
        if !holds_special && !null && !edge(text.first()) && !edge(text.last()) {
            out.extend_from_slice(text);
            return Some(());
        }

        match (quote, escape) {
            (Some(quote), escape) => {
                out.push(quote);
                for b in text {
                    if *b == quote {
                        out.push(escape.unwrap_or(quote));
                    } else if Some(*b) == escape {
                        out.push(*b);
                    }
                    out.push(*b);
                }
                out.push(quote);
            }
            (None, Some(escape)) if !text.contains(&b'\n') && !text.contains(&b'\r') => {
                for b in text {
                    if special(b) {
                        out.push(escape);
                    }
                    out.push(*b);
                }
            }
            (None, _) if holds_special => return None,
            (None, _) => out.extend_from_slice(text),
        }
        Some(())
    }

    /// Writes `""` into a CSV row that would otherwise be empty, because readers skip empty lines.
    #[cold]
    fn mark_empty(&self, start: usize, out: &mut Vec<u8>) -> Result<()> {
        match self.options.quote {
            Some(quote) => drop(out.splice(start..start, [quote, quote])),
            // With quoting disabled, a CSV line of only delimiters is read back as a row, so it can stay as it is.
            None if self.schema.len() > 1 => {}
            None => {
                let what = format!(
                    "csv: a row whose only column `{}` is empty would be lost; set 'csv.null-literal', or \
                     set 'csv.disable-quote-character' to 'false'",
                    self.schema.fields[0].name
                );
                return Err(Error::new(ErrorCode::Invalid, what));
            }
        }
        Ok(())
    }

    fn rows(&self, batch: &RecordBatch, out: &mut Vec<u8>, end: &mut dyn FnMut(&mut Vec<u8>)) -> Result<()> {
        let views = TypedColumnView::all(batch.columns(), &self.schema.fields)?;
        for row in 0..batch.num_rows() {
            for (i, view) in views.iter().enumerate() {
                if i > 0 {
                    out.push(self.options.delimiter);
                }
                if self.write_field(view, row, out).is_none() {
                    let name = &self.schema.fields[i].name;
                    let what = format!(
                        "csv: a value of column `{name}` needs quotes; set 'csv.disable-quote-character' to \
                         'false'"
                    );
                    return Err(Error::new(ErrorCode::Invalid, what));
                }
            }
            end(out);
        }
        Ok(())
    }

    /// Writes the scalar values of an ARRAY or ROW as one CSV field, with a separator between them.
    fn write_parts<'a>(
        &self,
        parts: impl Iterator<Item = (&'a TypedColumnView<'a>, usize)>,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        let mut text = Vec::new();
        for (number, (view, row)) in parts.enumerate() {
            if number > 0 {
                text.push(self.options.items.unwrap_or(b';'));
            }
            match &view.values {
                TypedValuesView::String(v) if !view.is_null(row) => text.extend_from_slice(v.value(row).as_bytes()),
                _ => self.write_field(view, row, &mut text)?,
            }
        }
        if text.is_empty() { Some(()) } else { self.write_text(&text, out) }
    }

    fn write_field(&self, view: &TypedColumnView<'_>, row: usize, out: &mut Vec<u8>) -> Option<()> {
        if view.is_null(row) {
            out.extend_from_slice(self.options.null_literal.as_deref().unwrap_or("").as_bytes());
            return Some(());
        }

        match &view.values {
            TypedValuesView::String(v) => return self.write_text(v.value(row).as_bytes(), out),
            TypedValuesView::Boolean(v) => out.extend_from_slice(if v.value(row) { b"true" } else { b"false" }),
            TypedValuesView::Int8(v) => view::write_integer(out, v[row]),
            TypedValuesView::Int16(v) => view::write_integer(out, v[row]),
            TypedValuesView::Int32(v) => view::write_integer(out, v[row]),
            TypedValuesView::Int64(v) => view::write_integer(out, v[row]),
            TypedValuesView::Float32(v) => view::write_float(out, v[row]),
            TypedValuesView::Float64(v) => write_double(out, v[row]),
            TypedValuesView::Decimal(v, scale) => view::write_decimal(out, v[row], *scale),
            TypedValuesView::Bytes(v) => view::write_base64(out, v.value(row)),
            TypedValuesView::Date(v) => write_date(out, v[row] as i64),
            TypedValuesView::Time(v) => write_time(out, v[row], FractionDigits::Short),
            TypedValuesView::Timestamp(v, unit, instant) => {
                write_timestamp(out, v[row], *unit, b' ', FractionDigits::Full);
                if *instant {
                    out.push(b'Z');
                }
            }
            TypedValuesView::Row(fields) => return self.write_parts(fields.iter().map(|field| (field, row)), out),
            TypedValuesView::Array(offsets, items) => {
                let places = offsets[row] as usize..offsets[row + 1] as usize;
                return self.write_parts(places.map(|place| (&**items, place)), out);
            }
            // The planner refuses such columns for CSV.
            TypedValuesView::Null | TypedValuesView::Map(..) => return None,
        }
        Some(())
    }
}

/// Within the large `match` of `write_field`, the compiler considers this code cold, and calls `memcpy` for each word.
#[inline(never)]
fn write_double(out: &mut Vec<u8>, value: f64) {
    view::write_double(out, value);
}

impl super::RowEncoder for CsvEncoder {
    fn header(&mut self, out: &mut Vec<u8>) {
        if !self.options.header {
            return;
        }
        for (i, field) in self.schema.fields.iter().enumerate() {
            if i > 0 {
                out.push(self.options.delimiter);
            }
            if self.write_text(field.name.as_bytes(), out).is_none() {
                out.extend_from_slice(field.name.as_bytes());
            }
        }
        out.push(b'\n');
    }

    fn write(&mut self, batch: &RecordBatch, out: &mut Vec<u8>, end: &mut dyn FnMut(&mut Vec<u8>)) -> Result<()> {
        self.rows(batch, out, end)
    }

    fn encode(&mut self, batch: &RecordBatch, out: &mut Vec<u8>) -> Result<()> {
        let mut start = out.len();
        let mut marked = Ok(());
        self.rows(batch, out, &mut |out| {
            if out[start..].iter().all(|b| *b == self.options.delimiter || *b == b' ') && marked.is_ok() {
                marked = self.mark_empty(start, out);
            }
            out.push(b'\n');
            start = out.len();
        })?;
        marked
    }
}
