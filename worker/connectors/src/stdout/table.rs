//! Formats the rows of a SELECT as a table with padded columns.

use crate::error::Result;
use crate::format::encode::view::TypedColumnView;
use crate::format::encode::{RowEncoder, row_kinds};
use crate::print::write_value;
use arrow_array::RecordBatch;
use ef_proto::features::CLUSTER;
use ef_proto::schema::{DataType, OP_COLUMN, Schema};

/// A longer value shifts the rest of its line, instead of widening every line.
const FITTED_WIDTH_MAX: usize = 60;

/// Formats rows as a table with padded columns, for a terminal.
pub(super) struct Table {
    schema: Schema,
    changelog: bool,
    widths: Vec<usize>,
    headed: bool,
    /// Whether the columns are as wide as their values so far, instead of the usual values of their types.
    is_fitted: bool,
    cell: Vec<u8>,
}

impl Table {
    pub fn new(schema: &Schema, changelog: bool) -> Table {
        let widths = schema.fields.iter().map(|f| width(&f.ty).max(f.name.chars().count())).collect();
        Table { schema: schema.clone(), changelog, widths, headed: false, is_fitted: false, cell: Vec::new() }
    }

    pub fn fitted(schema: &Schema, changelog: bool) -> Table {
        let widths = schema.fields.iter().map(|field| field.name.chars().count()).collect();
        Table { widths, is_fitted: true, ..Table::new(schema, changelog) }
    }

    fn format_cell(&mut self, view: &TypedColumnView<'_>, row: usize) {
        self.cell.clear();
        write_value(view, row, &mut self.cell);
        escape_control_characters(&mut self.cell);
    }

    fn widen_columns(&mut self, views: &[TypedColumnView<'_>], row_count: usize) {
        for (column, view) in views.iter().enumerate() {
            for row in 0..row_count {
                self.format_cell(view, row);
                self.widths[column] = self.widths[column].max(count_characters(&self.cell).min(FITTED_WIDTH_MAX));
            }
        }
    }

    fn head(&mut self, out: &mut Vec<u8>) {
        self.headed = true;
        let mut rule = Vec::new();
        if self.changelog {
            out.extend_from_slice(format!(" {OP_COLUMN} |").as_bytes());
            rule.extend_from_slice("-----+".as_bytes());
        }

        for (i, (field, width)) in self.schema.fields.iter().zip(&self.widths).enumerate() {
            if i > 0 {
                out.push(b'|');
                rule.push(b'+');
            }
            let mut name = field.name.clone().into_bytes();
            escape_control_characters(&mut name);
            pad(out, &name, *width, false);
            rule.extend(std::iter::repeat_n(b'-', width + 2));
        }

        out.push(b'\n');
        out.append(&mut rule);
        out.push(b'\n');
    }
}

impl RowEncoder for Table {
    fn write(&mut self, batch: &RecordBatch, out: &mut Vec<u8>, end: &mut dyn FnMut(&mut Vec<u8>)) -> Result<()> {
        let views = TypedColumnView::all(batch.columns(), &self.schema.fields)?;
        if CLUSTER && self.is_fitted {
            self.widen_columns(&views, batch.num_rows());
        }
        if !self.headed {
            self.head(out);
        }

        let kinds = if self.changelog { Some(row_kinds(batch)?) } else { None };
        for row in 0..batch.num_rows() {
            if let Some(kinds) = &kinds {
                out.extend_from_slice(format!(" {}  |", kinds[row].short()).as_bytes());
            }
            for (i, view) in views.iter().enumerate() {
                if i > 0 {
                    out.push(b'|');
                }
                self.format_cell(view, row);
                pad(out, &self.cell, self.widths[i], self.schema.fields[i].ty.is_numeric());
            }
            end(out);
        }
        Ok(())
    }
}

/// Column width that fits most values of a type. Longer values shift the rest of their line.
fn width(ty: &DataType) -> usize {
    match ty {
        DataType::Boolean => 5,
        DataType::Int8 => 4,
        DataType::Int16 => 6,
        DataType::Int32 | DataType::Date => 10,
        DataType::Int64 | DataType::Float32 | DataType::Time => 12,
        DataType::Float64 => 18,
        DataType::Decimal { precision, .. } => (*precision as usize + 2).min(20),
        DataType::Timestamp(_) | DataType::TimestampLtz(_) => 23,
        _ => 16,
    }
}

fn pad(out: &mut Vec<u8>, text: &[u8], width: usize, right: bool) {
    let spaces = std::iter::repeat_n(b' ', width.saturating_sub(count_characters(text)));
    out.push(b' ');
    if right {
        out.extend(spaces.clone());
    }
    out.extend_from_slice(text);
    if !right {
        out.extend(spaces);
    }
    out.push(b' ');
}

fn count_characters(text: &[u8]) -> usize {
    text.iter().filter(|byte| (**byte & 0xc0) != 0x80).count()
}

/// Keeps a value from breaking its line or sending commands to the terminal.
fn escape_control_characters(text: &mut Vec<u8>) {
    // The UTF-8 of the control characters above ASCII begins with 0xc2.
    if !CLUSTER || !text.iter().any(|byte| byte.is_ascii_control() || *byte == 0xc2) {
        return;
    }

    let mut escaped = String::new();
    for character in String::from_utf8_lossy(text).chars() {
        if character.is_control() { escaped.extend(character.escape_default()) } else { escaped.push(character) }
    }
    *text = escaped.into_bytes();
}
