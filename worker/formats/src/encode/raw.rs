//! `raw`: the only column's value is the payload; NULL is an empty one. BOOLEAN and numbers are binary or text.

use super::view::{self, TypedColumnView, TypedValuesView};
use crate::error::{Error, Result};
use arrow_array::RecordBatch;
use ef_proto::connector::RawOptions;
use ef_proto::error::ErrorCode;
use ef_proto::schema::{Field, Schema};

/// Encodes rows in the `raw` format, in which the only column's value is the whole payload.
pub(super) struct RawEncoder {
    big_endian: bool,
    text: bool,
    fields: Vec<Field>,
}

impl RawEncoder {
    pub fn new(options: &RawOptions, schema: &Schema) -> RawEncoder {
        RawEncoder { big_endian: options.big_endian, text: options.text == Some(true), fields: schema.fields.clone() }
    }
}

impl super::RowEncoder for RawEncoder {
    fn write(&mut self, batch: &RecordBatch, out: &mut Vec<u8>, end: &mut dyn FnMut(&mut Vec<u8>)) -> Result<()> {
        let [field] = &self.fields[..] else {
            return Err(Error::invalid(format!("format 'raw' needs exactly one column, found {}", self.fields.len())));
        };

        let view = TypedColumnView::new(batch.column(0), &field.ty)?;
        let big = self.big_endian;
        macro_rules! number {
            ($out:expr, $value:expr) => {
                $out.extend_from_slice(&if big { $value.to_be_bytes() } else { $value.to_le_bytes() })
            };
        }

        for row in 0..batch.num_rows() {
            if !view.is_null(row) {
                match &view.values {
                    TypedValuesView::Boolean(v) if self.text => {
                        out.extend_from_slice(if v.value(row) { b"true" } else { b"false" })
                    }
                    TypedValuesView::Int8(v) if self.text => view::write_integer(out, v[row]),
                    TypedValuesView::Int16(v) if self.text => view::write_integer(out, v[row]),
                    TypedValuesView::Int32(v) if self.text => view::write_integer(out, v[row]),
                    TypedValuesView::Int64(v) if self.text => view::write_integer(out, v[row]),
                    TypedValuesView::Float32(v) if self.text => view::write_float(out, v[row]),
                    TypedValuesView::Float64(v) if self.text => view::write_double(out, v[row]),
                    TypedValuesView::String(v) => out.extend_from_slice(v.value(row).as_bytes()),
                    TypedValuesView::Bytes(v) => out.extend_from_slice(v.value(row)),
                    TypedValuesView::Boolean(v) => out.push(v.value(row) as u8),
                    TypedValuesView::Int8(v) => number!(out, v[row]),
                    TypedValuesView::Int16(v) => number!(out, v[row]),
                    TypedValuesView::Int32(v) => number!(out, v[row]),
                    TypedValuesView::Int64(v) => number!(out, v[row]),
                    TypedValuesView::Float32(v) => number!(out, v[row]),
                    TypedValuesView::Float64(v) => number!(out, v[row]),
                    _ => {
                        let what = format!("column `{}`: format 'raw' cannot hold {}", field.name, field.ty);
                        return Err(Error::new(ErrorCode::Internal, what));
                    }
                }
            }
            end(out);
        }
        Ok(())
    }

    fn encode(&mut self, batch: &RecordBatch, out: &mut Vec<u8>) -> Result<()> {
        let mut at = out.len();
        let mut broken = false;
        self.write(batch, out, &mut |out| {
            broken |= memchr::memchr(b'\n', &out[at..]).is_some();
            out.push(b'\n');
            at = out.len();
        })?;

        if broken {
            let what = format!(
                "raw: a value of column `{}` has a line end, and cannot be written as one line",
                self.fields[0].name
            );
            return Err(Error::new(ErrorCode::Invalid, what));
        }
        Ok(())
    }
}
