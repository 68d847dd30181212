//! Stores a typed value of a message in a column of any type that can hold it.

use crate::column::{DecoderColumn, ValueBuffers};
use crate::encode::view;
use crate::error::{Error, Result};
use crate::field_error::{FieldParseResult, NulledFields, problem};
use crate::literal;
use crate::options::telemetry::position_of;
use crate::time::civil::{self, FractionDigits};
use crate::{json, scalar};
use ef_proto::schema::{DataType, Schema, TimestampUnit};

/// A value as a message has it.
#[derive(Clone, Copy, Debug)]
pub enum Cell<'a> {
    Null,
    Boolean(bool),
    Integer(i64),
    Unsigned(u64),
    Float(f32),
    Double(f64),
    /// A string, which may also spell a number or a time.
    Text(&'a [u8]),
    Bytes(&'a [u8]),
    /// An array or an object.
    Json(&'a [u8]),
    /// Milliseconds since 1970.
    Millis(i64),
    /// Nanoseconds since 1970.
    Nanos(i64),
}

impl Cell<'_> {
    /// Appends the value as a STRING column shows it.
    pub fn write(self, out: &mut Vec<u8>) {
        match self {
            Cell::Null => out.extend_from_slice(b"null"),
            Cell::Boolean(value) => out.extend_from_slice(if value { b"true" } else { b"false" }),
            Cell::Integer(value) => view::write_integer(out, value),
            Cell::Unsigned(value) => out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes()),
            Cell::Float(value) => view::write_float(out, value),
            Cell::Double(value) => view::write_double(out, value),
            Cell::Text(text) | Cell::Json(text) => out.extend_from_slice(text),
            Cell::Bytes(bytes) => view::write_base64(out, bytes),
            Cell::Millis(time) | Cell::Nanos(time) => {
                let unit = if matches!(self, Cell::Millis(_)) { TimestampUnit::Milli } else { TimestampUnit::Nano };
                civil::write_timestamp(out, time, unit, b'T', FractionDigits::Short);
                out.push(b'Z');
            }
        }
    }

    /// Whether the value is of the column's kind. A column that receives the values of all metrics has NULL for the others.
    pub fn is_for(self, ty: &DataType) -> bool {
        match self {
            _ if *ty == DataType::String => true,
            Cell::Null | Cell::Text(_) => false,
            Cell::Boolean(_) => *ty == DataType::Boolean || ty.is_numeric(),
            Cell::Integer(_) | Cell::Unsigned(_) => ty.is_numeric(),
            Cell::Float(_) | Cell::Double(_) => {
                matches!(ty, DataType::Float32 | DataType::Float64 | DataType::Decimal { .. })
            }
            Cell::Bytes(_) => *ty == DataType::Bytes,
            Cell::Json(json) => matches!(
                (json, ty),
                ([b'[', ..], DataType::Array(_)) | ([b'{', ..], DataType::Row(_) | DataType::Map(..))
            ),
            Cell::Millis(_) | Cell::Nanos(_) => ty.is_timestamp(),
        }
    }
}

/// Appends the cells as a JSON array.
pub fn write_list<'a>(cells: impl Iterator<Item = Cell<'a>>, json: &mut Vec<u8>) {
    json.push(b'[');
    for (index, cell) in cells.enumerate() {
        json.extend((index > 0).then_some(b','));
        let start = json.len();
        cell.write(json);
        let is_finite = || json[start..].last().is_some_and(u8::is_ascii_digit);
        if matches!(cell, Cell::Text(_) | Cell::Bytes(_) | Cell::Millis(_))
            || matches!(cell, Cell::Float(_) | Cell::Double(_)) && !is_finite()
        {
            let text = serde_json::Value::from(String::from_utf8_lossy(&json.split_off(start)));
            json.extend_from_slice(text.to_string().as_bytes());
        }
    }
    json.push(b']');
}

/// For each column of `schema`, its position among the fixed columns that a format offers.
pub fn positions(schema: &Schema, offered: &[&str]) -> Result<Vec<usize>> {
    let position = |name: &str| {
        position_of(name, offered).ok_or_else(|| Error::invalid(format!("the format has no column `{name}`")))
    };
    schema.fields.iter().map(|field| position(&field.name)).collect()
}

/// Appends cells to columns, by the table's policy for values that a column cannot hold.
#[derive(Clone, Copy)]
pub struct CellWriter {
    /// Whether such a value becomes NULL (`ignore-parse-errors`).
    pub is_lenient: bool,
}

impl CellWriter {
    #[inline(always)]
    pub fn put(self, column: &mut DecoderColumn, cell: Cell<'_>, nulled: &mut NulledFields) -> FieldParseResult<()> {
        if append(column, cell) { Ok(()) } else { self.refuse(column, cell, nulled) }
    }

    #[cold]
    fn refuse(self, column: &mut DecoderColumn, cell: Cell<'_>, nulled: &mut NulledFields) -> FieldParseResult<()> {
        let mut found = Vec::new();
        cell.write(&mut found);
        let found: String = String::from_utf8_lossy(&found[..found.len().min(200)]).chars().take(40).collect();
        let error = match (cell, &column.ty) {
            (Cell::Null, _) => problem("the value is missing, and the column is NOT NULL"),
            (_, DataType::String) => problem(format!("expected UTF-8, found {found:?}")),
            (_, ty) => problem(format!("expected {}, found {found:?}", literal::expected(ty))),
        };
        if !self.is_lenient || !column.nullable {
            return Err(error.within(&column.name));
        }

        column.nulls(1);
        nulled.fields += 1;
        nulled.first.get_or_insert(error.within(&column.name));
        Ok(())
    }
}

/// Returns false, leaving the column unchanged, if it cannot hold the value.
#[inline(always)]
pub fn append(column: &mut DecoderColumn, cell: Cell<'_>) -> bool {
    match (&mut column.values, cell) {
        (_, Cell::Null) => {
            column.nulls(column.nullable.into());
            return column.nullable;
        }
        (ValueBuffers::Float64(values), Cell::Double(value)) => values.push(value),
        (ValueBuffers::Float64(values), Cell::Integer(value)) => values.push(value as f64),
        (ValueBuffers::Float32(values), Cell::Float(value)) => values.push(value),
        // By its shortest decimal form, so that 21.7 does not become 21.700000762939453.
        (ValueBuffers::Float64(values), Cell::Float(value)) => {
            values.push(fast_float2::parse(ryu::Buffer::new().format(value)).unwrap_or(value.into()));
        }
        (ValueBuffers::Int64(values), Cell::Integer(value) | Cell::Millis(value) | Cell::Nanos(value)) => {
            values.push(value)
        }
        (ValueBuffers::Boolean(values), Cell::Boolean(value)) => values.push(value),
        (ValueBuffers::Bytes(values), Cell::Bytes(bytes)) => values.push(bytes),
        (ValueBuffers::Timestamp { values, unit }, Cell::Nanos(time)) => {
            // A constant divisor compiles to a multiplication.
            values.push(match unit {
                TimestampUnit::Milli => time.div_euclid(1_000_000),
                _ => time.div_euclid(1_000_000 / unit.per_milli()),
            })
        }
        (ValueBuffers::Timestamp { values, unit }, Cell::Millis(time)) => match time.checked_mul(unit.per_milli()) {
            Some(ticks) => values.push(ticks),
            None => return false,
        },
        (_, Cell::Text(text)) => return scalar::append(column, text),
        _ => return convert(column, cell),
    }

    column.valid();
    true
}

#[inline(never)]
fn convert(column: &mut DecoderColumn, cell: Cell<'_>) -> bool {
    let length = column.len;
    match cell {
        Cell::Boolean(value) if column.ty.is_numeric() => append(column, Cell::Integer(value.into())),
        Cell::Integer(value) => scalar::append(column, itoa::Buffer::new().format(value).as_bytes()),
        Cell::Json(text) if column.ty.is_nested() => {
            json::append_value(column, text).inspect_err(|_| column.truncate(length)).is_ok()
        }
        _ => {
            let mut text = Vec::new();
            cell.write(&mut text);
            scalar::append(column, &text)
        }
    }
}
