//! Encodes each row as one JSON object, with every column of the table: NULL is written as `null`.
//!
//! Decimals are written with all their digits as numbers, bytes as base64, NaN and the infinities as strings (as
//! Jackson does), map keys as strings.

use super::view::{self, TypedColumnView, TypedValuesView};
use crate::error::{Error, Result};
use crate::time::civil::{FractionDigits, write_date, write_time, write_timestamp};
use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use ef_proto::connector::{JsonOptions, TimestampFormat};
use ef_proto::error::ErrorCode;
use ef_proto::schema::{DataType, Field, RowKind, Schema};

/// Encodes each row as one JSON object.
pub(super) struct JsonEncoder {
    object: JsonObjectWriter,
    /// Whether each row begins with its kind, such as `{"_op":"+I",`.
    with_op: bool,
}

impl JsonEncoder {
    pub fn new(options: &JsonOptions, schema: &Schema) -> JsonEncoder {
        JsonEncoder { object: JsonObjectWriter::new(options.timestamps, schema), with_op: false }
    }

    pub fn for_display(schema: &Schema, changelog: bool) -> JsonEncoder {
        JsonEncoder { object: JsonObjectWriter::new(TimestampFormat::Sql, schema), with_op: changelog }
    }
}

impl super::RowEncoder for JsonEncoder {
    fn write(&mut self, batch: &RecordBatch, out: &mut Vec<u8>, end: &mut dyn FnMut(&mut Vec<u8>)) -> Result<()> {
        let views = self.object.views(batch)?;
        let kinds = if self.with_op { Some(kinds(batch)?) } else { None };
        for row in 0..batch.num_rows() {
            let before = out.len();
            self.object.write(&views, row, out);
            if let Some(kinds) = kinds {
                // Inserting the `_op` key into the finished JSON object is slow, which is acceptable: such rows are
                // only printed to a terminal.
                let op =
                    format!("{{\"_op\":\"{}\"{}", kind(kinds[row])?.short(), if views.is_empty() { "" } else { "," });
                out.splice(before..before + 1, op.into_bytes());
            }
            end(out);
        }
        Ok(())
    }
}

/// The row kinds (insert, update, delete) of a changelog batch, from its `_op` column.
pub(crate) fn kinds(batch: &RecordBatch) -> Result<&[i8]> {
    let last = batch.columns().last().and_then(|column| column.as_primitive_opt::<Int8Type>());
    let last = last.ok_or_else(|| Error::new(ErrorCode::Internal, "a changelog batch has no `_op` column"))?;
    Ok(last.values())
}

pub(crate) fn kind(op: i8) -> Result<RowKind> {
    RowKind::from_i8(op).ok_or_else(|| Error::new(ErrorCode::Internal, format!("{op} is not a row kind")))
}

/// Writes rows as JSON objects. The keys are escaped once, in advance.
pub(super) struct JsonObjectWriter {
    types: Vec<DataType>,
    shape: Shape,
    timestamps: TimestampFormat,
}

/// How a column's values are written as JSON: as a scalar, a ROW, an array or a map.
enum Shape {
    Scalar,
    /// For each field of a ROW: the JSON text before its value (`{"first":`, `,"second":` …), and how the value is written.
    Row(Vec<(Vec<u8>, Shape)>),
    Array(Box<Shape>),
    /// How the keys and the values of a MAP are written.
    Map(Box<[Shape; 2]>),
}

impl Shape {
    fn of(ty: &DataType) -> Shape {
        match ty {
            DataType::Row(fields) => Shape::row(fields),
            DataType::Array(item) => Shape::Array(Box::new(Shape::of(item))),
            DataType::Map(key, value) => Shape::Map(Box::new([Shape::of(key), Shape::of(value)])),
            _ => Shape::Scalar,
        }
    }

    fn row(fields: &[Field]) -> Shape {
        let keys = fields.iter().enumerate().map(|(i, field)| {
            let mut key = vec![if i == 0 { b'{' } else { b',' }];
            write_string(&mut key, &field.name);
            key.push(b':');
            (key, Shape::of(&field.ty))
        });
        Shape::Row(keys.collect())
    }
}

impl JsonObjectWriter {
    pub fn new(timestamps: TimestampFormat, schema: &Schema) -> JsonObjectWriter {
        let types = schema.fields.iter().map(|field| field.ty.clone()).collect();
        JsonObjectWriter { types, shape: Shape::row(&schema.fields), timestamps }
    }

    pub fn views<'a>(&self, batch: &'a RecordBatch) -> Result<Vec<TypedColumnView<'a>>> {
        batch.columns().iter().zip(&self.types).map(|(column, ty)| TypedColumnView::new(column, ty)).collect()
    }

    #[inline]
    pub fn write(&self, views: &[TypedColumnView<'_>], row: usize, out: &mut Vec<u8>) {
        self.write_row(views, &self.shape, row, out);
    }

    /// Writes a value of the column with this `view`.
    pub fn write_field(&self, view: &TypedColumnView<'_>, column: usize, row: usize, out: &mut Vec<u8>) {
        let Shape::Row(columns) = &self.shape else {
            unreachable!("the JSON writer of a ROW column always has a row shape")
        };
        self.write_value(view, &columns[column].1, row, out);
    }

    fn write_row(&self, views: &[TypedColumnView<'_>], shape: &Shape, row: usize, out: &mut Vec<u8>) {
        let Shape::Row(keys) = shape else { unreachable!("the JSON writer of a ROW column always has a row shape") };
        if keys.is_empty() {
            out.push(b'{');
        }
        for (view, (key, shape)) in views.iter().zip(keys) {
            out.extend_from_slice(key);
            self.write_value(view, shape, row, out);
        }
        out.push(b'}');
    }

    #[inline]
    fn write_value(&self, view: &TypedColumnView<'_>, shape: &Shape, row: usize, out: &mut Vec<u8>) {
        if view.is_null(row) {
            return out.extend_from_slice(b"null");
        }

        match &view.values {
            TypedValuesView::Null => out.extend_from_slice(b"null"),
            TypedValuesView::Boolean(v) => out.extend_from_slice(if v.value(row) { b"true" } else { b"false" }),
            TypedValuesView::Int8(v) => view::write_integer(out, v[row]),
            TypedValuesView::Int16(v) => view::write_integer(out, v[row]),
            TypedValuesView::Int32(v) => view::write_integer(out, v[row]),
            TypedValuesView::Int64(v) => view::write_integer(out, v[row]),
            TypedValuesView::Float32(v) => quoted(out, !v[row].is_finite(), |out| view::write_float(out, v[row])),
            TypedValuesView::Float64(v) => quoted(out, !v[row].is_finite(), |out| view::write_double(out, v[row])),
            TypedValuesView::Decimal(v, scale) => view::write_decimal(out, v[row], *scale),
            TypedValuesView::String(v) => write_string(out, v.value(row)),
            TypedValuesView::Bytes(v) => quoted(out, true, |out| view::write_base64(out, v.value(row))),
            TypedValuesView::Date(v) => quoted(out, true, |out| write_date(out, v[row] as i64)),
            TypedValuesView::Time(v) => quoted(out, true, |out| write_time(out, v[row], FractionDigits::Short)),
            TypedValuesView::Timestamp(v, unit, instant) => quoted(out, true, |out| {
                let separator = if self.timestamps == TimestampFormat::Sql { b' ' } else { b'T' };
                write_timestamp(out, v[row], *unit, separator, FractionDigits::Full);
                if *instant {
                    out.push(b'Z');
                }
            }),
            TypedValuesView::Row(columns) => self.write_row(columns, shape, row, out),
            TypedValuesView::Array(offsets, items) => {
                let Shape::Array(shape) = shape else {
                    unreachable!("the JSON writer of an ARRAY column always has an array shape")
                };
                out.push(b'[');
                for item in offsets[row] as usize..offsets[row + 1] as usize {
                    if item > offsets[row] as usize {
                        out.push(b',');
                    }
                    self.write_value(items, shape, item, out);
                }
                out.push(b']');
            }
            TypedValuesView::Map(offsets, keys, values) => {
                let Shape::Map(shapes) = shape else {
                    unreachable!("the JSON writer of a MAP column always has a map shape")
                };

                let [key_shape, shape] = &**shapes;
                out.push(b'{');
                for entry in offsets[row] as usize..offsets[row + 1] as usize {
                    if entry > offsets[row] as usize {
                        out.push(b',');
                    }

                    let start = out.len();
                    self.write_value(keys, key_shape, entry, out);
                    if matches!(out[start], b'[' | b'{') {
                        let key = out.split_off(start);
                        write_string(out, &String::from_utf8_lossy(&key));
                    } else if out[start] != b'"' {
                        out.insert(start, b'"');
                        out.push(b'"');
                    }

                    out.push(b':');
                    self.write_value(values, shape, entry, out);
                }
                out.push(b'}');
            }
        }
    }
}

#[inline(always)]
fn quoted(out: &mut Vec<u8>, quotes: bool, write: impl FnOnce(&mut Vec<u8>)) {
    if !quotes {
        return write(out);
    }
    out.push(b'"');
    write(out);
    out.push(b'"');
}

/// Writes a JSON string with its quotes. Runs of plain characters are copied at once.
pub(crate) fn write_string(out: &mut Vec<u8>, text: &str) {
    let bytes = text.as_bytes();
    out.reserve(bytes.len() + 2);
    out.push(b'"');
    let mut copied = 0;

    for (at, byte) in bytes.iter().enumerate() {
        if *byte >= 0x20 && *byte != b'"' && *byte != b'\\' {
            continue;
        }

        out.extend_from_slice(&bytes[copied..at]);
        copied = at + 1;
        match byte {
            b'"' => out.extend_from_slice(b"\\\""),
            b'\\' => out.extend_from_slice(b"\\\\"),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            other => {
                const HEX: &[u8; 16] = b"0123456789abcdef";
                out.extend_from_slice(b"\\u00");
                out.extend_from_slice(&[HEX[(other >> 4) as usize], HEX[(other & 15) as usize]]);
            }
        }
    }

    out.extend_from_slice(&bytes[copied..]);
    out.push(b'"');
}
