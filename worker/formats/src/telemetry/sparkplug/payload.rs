//! Reads the protobuf payload of Sparkplug B, and interprets a metric's value by its data type.

use crate::field_error::{FieldParseResult, problem};
use crate::limits::check_expansion;
use crate::protobuf::wire::{FIXED32, FIXED64, ProtobufWireReader, SPAN, VARINT};
use crate::telemetry::cell::{Cell, write_list};

/// The names of the data types, by number.
pub const DATA_TYPES: [&str; 35] = [
    "Unknown",
    "Int8",
    "Int16",
    "Int32",
    "Int64",
    "UInt8",
    "UInt16",
    "UInt32",
    "UInt64",
    "Float",
    "Double",
    "Boolean",
    "String",
    "DateTime",
    "Text",
    "UUID",
    "DataSet",
    "Bytes",
    "File",
    "Template",
    "PropertySet",
    "PropertySetList",
    "Int8Array",
    "Int16Array",
    "Int32Array",
    "Int64Array",
    "UInt8Array",
    "UInt16Array",
    "UInt32Array",
    "UInt64Array",
    "FloatArray",
    "DoubleArray",
    "BooleanArray",
    "StringArray",
    "DateTimeArray",
];
const FLOAT: u32 = 9;
const DOUBLE: u32 = 10;
pub const BOOLEAN: u32 = 11;
const STRING: u32 = 12;
const DATE_TIME: u32 = 13;
/// The number of an array type minus that of its items' type.
const ARRAY_OFFSET: u32 = 21;

const BAD_QUALITY: i32 = 0;
pub const GOOD_QUALITY: i32 = 192;

/// The value of a protobuf field.
#[derive(Clone, Copy)]
enum WireValue<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Calls `each` with the number and the value of every field.
#[inline(always)]
fn fields<'a>(
    message: &'a [u8],
    mut each: impl FnMut(u32, WireValue<'a>) -> FieldParseResult<()>,
) -> FieldParseResult<()> {
    let mut reader = ProtobufWireReader::new(message);
    while !reader.is_empty() {
        match reader.tag()? {
            (number, wire_type @ (VARINT | FIXED32 | FIXED64)) => {
                each(number, WireValue::Number(reader.number(wire_type)?))?
            }
            (number, SPAN) => each(number, reader.span().map(|(start, end)| WireValue::Bytes(&message[start..end]))?)?,
            (number, wire_type) => reader.skip(number, wire_type)?,
        }
    }
    Ok(())
}

/// The value of a metric, by the field that holds it.
#[derive(Clone, Copy, Default)]
pub enum MetricValue<'a> {
    #[default]
    Null,
    /// Both `int_value` and `long_value`; signed numbers are in two's complement.
    Integer(u64),
    Scalar(Cell<'a>),
    Bytes(&'a [u8]),
    DataSet(&'a [u8]),
    Template(&'a [u8]),
}

impl<'a> MetricValue<'a> {
    /// `position` counts the alternatives of the `oneof` from 1. Metrics and data sets number them from different starts.
    #[inline(always)]
    fn of(position: u32, value: WireValue<'a>) -> Option<MetricValue<'a>> {
        Some(match (position, value) {
            (1 | 2, WireValue::Number(bits)) => MetricValue::Integer(bits),
            (3, WireValue::Number(bits)) => MetricValue::Scalar(Cell::Float(f32::from_bits(bits as u32))),
            (4, WireValue::Number(bits)) => MetricValue::Scalar(Cell::Double(f64::from_bits(bits))),
            (5, WireValue::Number(bits)) => MetricValue::Scalar(Cell::Boolean(bits != 0)),
            (6, WireValue::Bytes(text)) => MetricValue::Scalar(Cell::Text(text)),
            (7, WireValue::Bytes(bytes)) => MetricValue::Bytes(bytes),
            (8, WireValue::Bytes(bytes)) => MetricValue::DataSet(bytes),
            (9, WireValue::Bytes(bytes)) => MetricValue::Template(bytes),
            _ => return None,
        })
    }

    /// Arrays and data sets are written to `json`.
    #[inline(always)]
    pub fn cell<'s>(self, datatype: u32, json: &'s mut Vec<u8>) -> FieldParseResult<Cell<'s>>
    where
        'a: 's,
    {
        json.clear();
        match self {
            MetricValue::Null | MetricValue::Template(_) => return Ok(Cell::Null),
            MetricValue::Integer(bits) => return Ok(number(bits, datatype)),
            MetricValue::Scalar(cell) => return Ok(cell),
            MetricValue::Bytes(bytes) if datatype <= ARRAY_OFFSET => return Ok(Cell::Bytes(bytes)),
            MetricValue::Bytes(bytes) => write_array(bytes, datatype - ARRAY_OFFSET, json)?,
            MetricValue::DataSet(bytes) => write_data_set(bytes, json)?,
        }
        Ok(Cell::Json(json))
    }
}

/// Truncating to the type's width accepts both encodings of negative numbers that exist: sign-extended or not.
#[inline(always)]
fn number(bits: u64, datatype: u32) -> Cell<'static> {
    match datatype {
        1 => Cell::Integer((bits as i8).into()),
        2 => Cell::Integer((bits as i16).into()),
        3 => Cell::Integer((bits as i32).into()),
        4 => Cell::Integer(bits as i64),
        5 => Cell::Integer((bits as u8).into()),
        6 => Cell::Integer((bits as u16).into()),
        7 => Cell::Integer((bits as u32).into()),
        DATE_TIME => Cell::Millis(bits as i64),
        _ => i64::try_from(bits).map_or(Cell::Unsigned(bits), Cell::Integer),
    }
}

/// Arrays are packed in little-endian order.
#[cold]
fn write_array(bytes: &[u8], item_type: u32, json: &mut Vec<u8>) -> FieldParseResult<()> {
    let malformed = || problem("the bytes of an array do not match its data type");
    let width = match item_type {
        1..=8 => 1 << ((item_type - 1) % 4),
        FLOAT => 4,
        DOUBLE | DATE_TIME => 8,
        BOOLEAN => {
            let (count, bits) = bytes.split_first_chunk().ok_or_else(malformed)?;
            let count = Some(u32::from_le_bytes(*count) as usize)
                .filter(|count| count.div_ceil(8) <= bits.len())
                .ok_or_else(malformed)?;
            check_expansion(count.saturating_mul("false,".len()))?;
            write_list((0..count).map(|at| Cell::Boolean(bits[at / 8] & (0x80 >> (at % 8)) != 0)), json);
            return Ok(());
        }
        STRING => {
            let strings = bytes.split_inclusive(|byte| *byte == 0);
            write_list(strings.map(|text| Cell::Text(text.strip_suffix(b"\0").unwrap_or(text))), json);
            return Ok(());
        }
        _ => return Err(malformed()),
    };

    let item = |bytes: &[u8]| match (item_type, bytes.iter().rfold(0, |bits, byte| bits << 8 | u64::from(*byte))) {
        (FLOAT, bits) => Cell::Float(f32::from_bits(bits as u32)),
        (DOUBLE, bits) => Cell::Double(f64::from_bits(bits)),
        (_, bits) => number(bits, item_type),
    };
    write_list(bytes.chunks_exact(width).map(item), json);
    if bytes.len().is_multiple_of(width) { Ok(()) } else { Err(malformed()) }
}

/// Writes `{"columns":[…],"rows":[[…],…]}`.
#[cold]
fn write_data_set(bytes: &[u8], json: &mut Vec<u8>) -> FieldParseResult<()> {
    // Two bytes may be a cell.
    check_expansion(bytes.len() / 2 * size_of::<Cell>())?;

    let mut names = Vec::new();
    let mut types = Vec::new();
    let mut rows = Vec::new();
    fields(bytes, |field, value| {
        match (field, value) {
            (2, WireValue::Bytes(name)) => names.push(Cell::Text(name)),
            (3, WireValue::Number(datatype)) => types.push(datatype as u32),
            // Packed varints; every data type fits into one byte.
            (3, WireValue::Bytes(packed)) => types.extend(packed.iter().map(|datatype| u32::from(*datatype))),
            (4, WireValue::Bytes(row)) => rows.push(row),
            _ => {}
        }
        Ok(())
    })?;
    json.extend_from_slice(b"{\"columns\":");
    write_list(names.into_iter(), json);
    json.extend_from_slice(b",\"rows\":[");
    for (index, row) in rows.into_iter().enumerate() {
        let mut cells = Vec::new();
        fields(row, |field, element| {
            let (1, WireValue::Bytes(element)) = (field, element) else { return Ok(()) };
            let datatype = types.get(cells.len()).copied().unwrap_or(0);
            let mut cell = Cell::Null;
            fields(element, |position, value| {
                match MetricValue::of(position, value) {
                    Some(MetricValue::Integer(bits)) => cell = number(bits, datatype),
                    Some(MetricValue::Scalar(scalar)) => cell = scalar,
                    _ => {}
                }
                Ok(())
            })?;

            cells.push(cell);
            Ok(())
        })?;

        json.extend((index > 0).then_some(b','));
        write_list(cells.into_iter(), json);
    }
    json.extend_from_slice(b"]}");
    Ok(())
}

/// A metric as a message has it. Data messages may omit the name and the data type.
#[derive(Clone, Copy, Default)]
pub struct Metric<'a> {
    pub name: &'a [u8],
    pub alias: Option<u64>,
    pub timestamp: Option<u64>,
    /// 0 if it is omitted.
    pub datatype: u32,
    pub is_historical: bool,
    pub is_transient: bool,
    pub value: MetricValue<'a>,
    /// The encoded property set.
    pub properties: &'a [u8],
}

impl<'a> Metric<'a> {
    /// The property `Quality`, which the specification requires unless the value is good.
    pub fn find_quality(&self) -> FieldParseResult<i32> {
        let mut position = None;
        let mut keys = 0..;
        fields(self.properties, |field, value| {
            if let (1, WireValue::Bytes(key)) = (field, value) {
                position = keys.next().filter(|_| key.eq_ignore_ascii_case(b"Quality")).or(position);
            }
            Ok(())
        })?;

        let mut quality = if position.is_some() { BAD_QUALITY } else { GOOD_QUALITY };
        let mut values = 0..;
        fields(self.properties, |field, value| match (field, value) {
            (2, WireValue::Bytes(property)) if values.next() == position => fields(property, |field, value| {
                if let (3 | 4, WireValue::Number(code)) = (field, value) {
                    quality = code as i32;
                }
                Ok(())
            }),
            _ => Ok(()),
        })?;
        Ok(quality)
    }

    #[inline(always)]
    fn read(bytes: &'a [u8]) -> FieldParseResult<Metric<'a>> {
        let mut metric = Metric::default();
        let mut is_null = false;
        fields(bytes, |field, value| {
            match (field, value) {
                (1, WireValue::Bytes(name)) => metric.name = name,
                (2, WireValue::Number(alias)) => metric.alias = Some(alias),
                (3, WireValue::Number(time)) => metric.timestamp = Some(time),
                (4, WireValue::Number(datatype)) => metric.datatype = datatype as u32,
                (5, WireValue::Number(flag)) => metric.is_historical = flag != 0,
                (6, WireValue::Number(flag)) => metric.is_transient = flag != 0,
                (7, WireValue::Number(flag)) => is_null = flag != 0,
                (9, WireValue::Bytes(properties)) => metric.properties = properties,
                (10..=18, _) => metric.value = MetricValue::of(field - 9, value).unwrap_or_default(),
                _ => {}
            }
            Ok(())
        })?;
        Ok(if is_null { Metric { value: MetricValue::Null, ..metric } } else { metric })
    }
}

/// The payload of a message, or the members of a template instance.
#[derive(Default)]
pub struct Payload<'a> {
    pub timestamp: Option<u64>,
    pub seq: Option<u64>,
    pub metrics: Vec<Metric<'a>>,
}

impl<'a> Payload<'a> {
    pub fn read(bytes: &'a [u8]) -> FieldParseResult<Payload<'a>> {
        let mut payload = Payload { metrics: Vec::with_capacity((bytes.len() / 16).min(256)), ..Payload::default() };
        fields(bytes, |field, value| {
            match (field, value) {
                (1, WireValue::Number(time)) => payload.timestamp = Some(time),
                (2, WireValue::Bytes(metric)) => {
                    payload.metrics.push(Metric::read(metric)?);
                    check_expansion(2 * size_of_val(payload.metrics.as_slice()))?;
                }
                (3, WireValue::Number(seq)) => payload.seq = Some(seq),
                _ => {}
            }
            Ok(())
        })?;
        Ok(payload)
    }

    /// The members of a template instance. A definition has none, because its values are only defaults.
    pub fn members(template: &'a [u8]) -> FieldParseResult<Vec<Metric<'a>>> {
        let mut is_definition = false;
        fields(template, |field, value| {
            is_definition |= matches!((field, value), (5, WireValue::Number(1..)));
            Ok(())
        })?;
        // A template has its metrics in the same field as a payload.
        Ok(if is_definition { Vec::new() } else { Payload::read(template)?.metrics })
    }
}
