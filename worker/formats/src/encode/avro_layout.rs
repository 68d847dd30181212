//! Encodes rows in a given Avro schema: `avro-confluent` with a declared schema, and `debezium-avro-confluent`.
//!
//! Change events are written as Flink writes them: +I and +U are creations (`c`), -U and -D are deletions (`d`).

use super::RowEncoder;
use super::avro::{shortest, write_value};
use super::json::{kind, kinds};
use super::view::{TypedColumnView, TypedValuesView};
use crate::avro::MAGIC;
use crate::avro::wire::{write_bytes, write_long};
use crate::avro_schema::layout::{AvroEncoding, AvroFieldLayout, AvroLayout, match_envelope, match_rows};
use crate::error::{self, Error};
use crate::field_error::{FieldParseResult, problem};
use arrow_array::RecordBatch;
use ef_proto::schema::{DataType, RowKind, Schema};

/// The content of each message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AvroMessageKind {
    Row,
    /// A Debezium change event. `has_row_kinds`: batches end with the column `_op`.
    ChangeEvent {
        has_row_kinds: bool,
    },
}

/// Writes messages in Confluent's wire format.
pub struct AvroLayoutEncoder {
    schema_id: u32,
    columns: Schema,
    layout: AvroLayout,
    message: AvroMessageKind,
}

impl AvroLayoutEncoder {
    /// `json` is the Avro schema that is registered as `schema_id`.
    pub fn new(
        json: &str,
        schema_id: u32,
        columns: &Schema,
        message: AvroMessageKind,
    ) -> Result<AvroLayoutEncoder, String> {
        let layout = match message {
            AvroMessageKind::Row => match_rows(json, columns)?,
            AvroMessageKind::ChangeEvent { .. } => match_envelope(json, columns)?,
        };
        Ok(AvroLayoutEncoder { schema_id, columns: columns.clone(), layout, message })
    }
}

impl RowEncoder for AvroLayoutEncoder {
    fn write(
        &mut self,
        batch: &RecordBatch,
        out: &mut Vec<u8>,
        end: &mut dyn FnMut(&mut Vec<u8>),
    ) -> error::Result<()> {
        let views = TypedColumnView::all(&batch.columns()[..self.columns.len()], &self.columns.fields)?;
        let fields = self.layout.list_fields();
        let row_kinds = match self.message {
            AvroMessageKind::ChangeEvent { has_row_kinds: true } => Some(kinds(batch)?),
            _ => None,
        };

        for row in 0..batch.num_rows() {
            out.push(MAGIC);
            out.extend_from_slice(&self.schema_id.to_be_bytes());
            write_branch(&self.layout, out);

            let row_kind = row_kinds.map_or(Ok(RowKind::Insert), |row_kinds| kind(row_kinds[row]))?;
            let written = match self.message {
                AvroMessageKind::Row => write_record(fields, &views, row, out),
                AvroMessageKind::ChangeEvent { .. } => write_event(fields, row_kind, &views, row, out),
            };
            written.map_err(|error| Error::invalid(format!("avro: column \"{}\": {}", error.field, error.reason)))?;
            end(out);
        }
        Ok(())
    }

    fn encode(&mut self, _: &RecordBatch, _: &mut Vec<u8>) -> error::Result<()> {
        Err(Error::invalid("the Avro formats are for messages, not for lines of files"))
    }
}

fn write_event(
    fields: &[AvroFieldLayout],
    row_kind: RowKind,
    views: &[TypedColumnView],
    row: usize,
    out: &mut Vec<u8>,
) -> FieldParseResult<()> {
    let (row_field, op) = if row_kind.retracts() { ("before", "d") } else { ("after", "c") };

    for AvroFieldLayout { name, layout, .. } in fields {
        if name == row_field {
            write_branch(layout, out);
            write_record(layout.list_fields(), views, row, out)?;
        } else if name == "op" {
            write_branch(layout, out);
            match &layout.encoding {
                AvroEncoding::Enum(symbols) => write_symbol(symbols, op, out).map_err(|error| error.within(name))?,
                _ => write_bytes(out, op.as_bytes()),
            }
        } else {
            write_null(layout, out)?;
        }
    }
    Ok(())
}

fn write_record(
    fields: &[AvroFieldLayout],
    views: &[TypedColumnView],
    row: usize,
    out: &mut Vec<u8>,
) -> FieldParseResult<()> {
    for field in fields {
        write_datum(&field.layout, &views[field.column], row, out).map_err(|error| error.within(&field.name))?;
    }
    Ok(())
}

fn write_datum(layout: &AvroLayout, view: &TypedColumnView, row: usize, out: &mut Vec<u8>) -> FieldParseResult<()> {
    if view.is_null(row) {
        return write_null(layout, out);
    }

    write_branch(layout, out);
    match (&layout.encoding, &view.values) {
        (AvroEncoding::Derived(ty), _) => write_value(ty, view, row, out).map_err(|error| problem(error.message)),
        (AvroEncoding::Scaled(factor), TypedValuesView::Time(values)) => write_scaled(values[row].into(), *factor, out),
        (AvroEncoding::Scaled(factor), TypedValuesView::Timestamp(values, ..)) => {
            write_scaled(values[row], *factor, out)
        }
        (AvroEncoding::Enum(symbols), TypedValuesView::String(values)) => write_symbol(symbols, values.value(row), out),
        (AvroEncoding::Fixed(size), TypedValuesView::Bytes(values)) => write_fixed(values.value(row), *size, out),
        (AvroEncoding::Fixed(size), TypedValuesView::Decimal(values, _)) => {
            write_fixed_decimal(values[row], *size, out)
        }
        (AvroEncoding::Record(fields), TypedValuesView::Row(views)) => write_record(fields, views, row, out),
        (AvroEncoding::Array(item), TypedValuesView::Array(offsets, items)) => {
            write_items(offsets, row, out, |index, out| write_datum(item, items, index, out))
        }
        (AvroEncoding::Map(value), TypedValuesView::Map(offsets, keys, values)) => {
            write_items(offsets, row, out, |index, out| {
                write_value(&DataType::String, keys, index, out).map_err(|error| problem(error.message))?;
                write_datum(value, values, index, out)
            })
        }
        _ => unreachable!("the layout and the views are built from the same columns"),
    }
}

fn write_branch(layout: &AvroLayout, out: &mut Vec<u8>) {
    if let Some(branch) = layout.branch {
        write_long(out, branch as i64);
    }
}

fn write_null(layout: &AvroLayout, out: &mut Vec<u8>) -> FieldParseResult<()> {
    let branch = layout.branch.ok_or_else(|| problem("found NULL, which the Avro schema does not allow"))?;
    write_long(out, 1 - branch as i64);
    Ok(())
}

/// Writes the items of an array or map as one block.
fn write_items(
    offsets: &[i32],
    row: usize,
    out: &mut Vec<u8>,
    write_item: impl Fn(usize, &mut Vec<u8>) -> FieldParseResult<()>,
) -> FieldParseResult<()> {
    let indexes = offsets[row] as usize..offsets[row + 1] as usize;
    if !indexes.is_empty() {
        write_long(out, indexes.len() as i64);
    }

    for index in indexes {
        write_item(index, out)?;
    }
    out.push(0);
    Ok(())
}

fn write_scaled(value: i64, factor: i64, out: &mut Vec<u8>) -> FieldParseResult<()> {
    let scaled = value.checked_mul(factor).ok_or_else(|| problem("the timestamp is out of range for its Avro type"))?;
    write_long(out, scaled);
    Ok(())
}

fn write_symbol(symbols: &[String], value: &str, out: &mut Vec<u8>) -> FieldParseResult<()> {
    let index = symbols.iter().position(|symbol| symbol == value);
    let index =
        index.ok_or_else(|| problem(format!("found '{value:.40}', expected one of '{}'", symbols.join("', '"))))?;
    write_long(out, index as i64);
    Ok(())
}

fn write_fixed(bytes: &[u8], size: usize, out: &mut Vec<u8>) -> FieldParseResult<()> {
    if bytes.len() != size {
        return Err(problem(format!("found {} bytes, expected {size}", bytes.len())));
    }
    out.extend_from_slice(bytes);
    Ok(())
}

fn write_fixed_decimal(unscaled: i128, size: usize, out: &mut Vec<u8>) -> FieldParseResult<()> {
    let bytes = unscaled.to_be_bytes();
    let bytes = shortest(&bytes);
    let padding = size.saturating_sub(bytes.len());

    out.resize(out.len() + padding, if unscaled < 0 { 0xff } else { 0 });
    write_fixed(bytes, size - padding, out)
}
