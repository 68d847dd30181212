//! `avro`: encodes a row as a binary datum of the schema derived from the columns. `avro-confluent` prefixes it with
//! the schema's id in the registry.

use super::view::{TypedColumnView, TypedValuesView};
use crate::avro::MAGIC;
use crate::avro::wire::{write_bytes, write_long};
use crate::error::{Error, Result};
use arrow_array::RecordBatch;
use ef_proto::error::ErrorCode;
use ef_proto::schema::{DataType, Field, Schema};

/// Encodes rows as binary Avro, for the formats `avro` and `avro-confluent`.
pub(super) struct AvroEncoder {
    /// The bytes before each encoded row: the magic byte and schema id for `avro-confluent`, nothing for `avro`.
    prefix: Vec<u8>,
    schema: Schema,
}

impl AvroEncoder {
    pub fn new(schema: &Schema) -> AvroEncoder {
        AvroEncoder { prefix: Vec::new(), schema: schema.clone() }
    }

    pub fn registered(schema: &Schema, id: u32) -> AvroEncoder {
        AvroEncoder { prefix: [&[MAGIC][..], &id.to_be_bytes()].concat(), schema: schema.clone() }
    }
}

impl super::RowEncoder for AvroEncoder {
    fn write(&mut self, batch: &RecordBatch, out: &mut Vec<u8>, end: &mut dyn FnMut(&mut Vec<u8>)) -> Result<()> {
        let views = TypedColumnView::all(batch.columns(), &self.schema.fields)?;
        for row in 0..batch.num_rows() {
            out.extend_from_slice(&self.prefix);
            write_row(&self.schema.fields, &views, row, out)?;
            end(out);
        }
        Ok(())
    }

    fn encode(&mut self, _: &RecordBatch, _: &mut Vec<u8>) -> Result<()> {
        Err(Error::invalid("format 'avro' is for messages, not for lines of files"))
    }
}

fn write_row(fields: &[Field], views: &[TypedColumnView], row: usize, out: &mut Vec<u8>) -> Result<()> {
    for (field, view) in fields.iter().zip(views) {
        if field.nullable {
            write_nullable(&field.ty, view, row, out)?;
        } else if view.is_null(row) {
            let what = format!("avro: column \"{}\": the value is null, and the column is NOT NULL", field.name);
            return Err(Error::invalid(what));
        } else {
            write_value(&field.ty, view, row, out)?;
        }
    }
    Ok(())
}

/// Writes a nullable value as an Avro union of null and its type.
fn write_nullable(ty: &DataType, view: &TypedColumnView, row: usize, out: &mut Vec<u8>) -> Result<()> {
    if view.is_null(row) {
        out.push(0);
        return Ok(());
    }
    out.push(2);
    write_value(ty, view, row, out)
}

pub(super) fn write_value(ty: &DataType, view: &TypedColumnView, row: usize, out: &mut Vec<u8>) -> Result<()> {
    match (&view.values, ty) {
        (TypedValuesView::Boolean(v), _) => out.push(v.value(row) as u8),
        (TypedValuesView::Int8(v), _) => write_long(out, v[row].into()),
        (TypedValuesView::Int16(v), _) => write_long(out, v[row].into()),
        (TypedValuesView::Int32(v) | TypedValuesView::Date(v) | TypedValuesView::Time(v), _) => {
            write_long(out, v[row].into())
        }
        (TypedValuesView::Int64(v) | TypedValuesView::Timestamp(v, ..), _) => write_long(out, v[row]),
        (TypedValuesView::Float32(v), _) => out.extend_from_slice(&v[row].to_le_bytes()),
        (TypedValuesView::Float64(v), _) => out.extend_from_slice(&v[row].to_le_bytes()),
        (TypedValuesView::Decimal(v, _), _) => write_bytes(out, shortest(&v[row].to_be_bytes())),
        (TypedValuesView::String(v), _) => write_bytes(out, v.value(row).as_bytes()),
        (TypedValuesView::Bytes(v), _) => write_bytes(out, v.value(row)),
        (TypedValuesView::Row(views), DataType::Row(fields)) => return write_row(fields, views, row, out),
        (TypedValuesView::Array(offsets, items), DataType::Array(item)) => {
            let range = offsets[row] as usize..offsets[row + 1] as usize;
            if !range.is_empty() {
                write_long(out, range.len() as i64);
                range.into_iter().try_for_each(|at| write_nullable(item, items, at, out))?;
            }
            out.push(0);
        }
        (TypedValuesView::Map(offsets, keys, values), DataType::Map(key, value)) => {
            let range = offsets[row] as usize..offsets[row + 1] as usize;
            if !range.is_empty() {
                write_long(out, range.len() as i64);
                for at in range {
                    write_value(key, keys, at, out)?;
                    write_nullable(value, values, at, out)?;
                }
            }
            out.push(0);
        }
        _ => return Err(Error::new(ErrorCode::Internal, format!("format 'avro' cannot hold {ty}"))),
    }
    Ok(())
}

/// A big-endian number without the leading bytes that only repeat the sign.
pub(super) fn shortest(bytes: &[u8; 16]) -> &[u8] {
    let sign = if bytes[0] & 0x80 != 0 { 0xff } else { 0 };
    let spare = bytes.windows(2).take_while(|pair| pair[0] == sign && (pair[1] ^ sign) & 0x80 == 0).count();
    &bytes[spare..]
}
