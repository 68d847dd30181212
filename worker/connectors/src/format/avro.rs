//! `avro` and `avro-confluent`: decodes binary datums into columns.
//!
//! A bare datum has the schema that follows from the table's columns. After the five bytes of the registry's wire
//! format it has the writer's schema, which is fetched once by its id and resolved against the columns. The decoder is
//! not a library's, because it must describe a bad record and leave the batch unchanged, and because it fills the
//! columns that all formats share.

use super::column::{DecoderColumn, ValueBuffers, pay_nulls};
use super::records::{
    FieldParseError, FieldParseResult, NulledFields, RecordDecoder, RecordParser, last_of_each, problem,
};
use crate::error::{Error, Result};
use ef_proto::connector::avro::schema::{self, ParsedAvroSchema};
use ef_proto::connector::{AvroConfluentOptions, AvroOptions as Options};
use ef_proto::schema::{Field, Schema as Columns};
use resolve::{AvroFieldAction, AvroValueReader};
use std::collections::HashMap;
use std::sync::Arc;
use wire::AvroWireReader;

mod resolve;
#[cfg(test)]
mod tests;
pub(super) mod wire;

/// First byte of a message in Confluent's wire format, which is followed by a schema id.
pub(super) const MAGIC: u8 = 0;

/// Largest number of cached schemas. A topic has a few, but corrupt messages have random ids.
const SCHEMAS_MAX: usize = 1024;

/// A registry that stores Avro schemas by id. It retries requests itself, and remembers unknown ids for a while.
pub trait SchemaRegistry: Send {
    /// The schema with this id, as JSON.
    fn schema(&mut self, id: u32) -> std::result::Result<String, RegistryError>;

    /// Registers a schema, and returns its id. If the schema is already registered, its id is returned.
    fn register(&mut self, subject: &str, schema: &str) -> std::result::Result<u32, RegistryError>;
}

/// Why a request to a schema registry failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegistryError {
    /// The registry has no such schema, or rejects it. This counts as a bad record.
    #[error("{0}")]
    Refused(String),
    /// The registry does not respond. This does not count as a bad record.
    #[error("{0}")]
    Unavailable(String),
}

/// Decodes Avro datums that were written with one particular writer's schema.
struct AvroDatumReader {
    schema: ParsedAvroSchema,
    rows: resolve::ResolvedAvroRecord,
}

impl AvroDatumReader {
    fn new(text: &str, columns: &[Field]) -> std::result::Result<AvroDatumReader, String> {
        let schema = ParsedAvroSchema::parse(text)?;
        let rows = resolve::rows(&schema, columns)?;
        Ok(AvroDatumReader { schema, rows })
    }

    fn row(&self, datum: &[u8], columns: &mut [DecoderColumn]) -> FieldParseResult<()> {
        let mut wire = AvroWireReader::new(datum);
        self.record(&self.rows, &mut wire, columns)?;
        match wire.left() {
            0 => Ok(()),
            left => Err(problem(format!(
                "{left} bytes are left after the record; the message was written with another schema"
            ))),
        }
    }

    fn record(
        &self,
        record: &resolve::ResolvedAvroRecord,
        wire: &mut AvroWireReader,
        columns: &mut [DecoderColumn],
    ) -> FieldParseResult<()> {
        for (name, step) in &record.steps {
            match step {
                AvroFieldAction::Column(index, node) => self.value(node, wire, &mut columns[*index]),
                AvroFieldAction::Skip(ty) => wire.skip(&self.schema, ty, 0),
            }
            .map_err(|problem| problem.within(name))?;
        }
        record.missing.iter().for_each(|index| columns[*index].nulls(1));
        Ok(())
    }

    #[inline]
    fn value(
        &self,
        node: &AvroValueReader,
        wire: &mut AvroWireReader,
        column: &mut DecoderColumn,
    ) -> FieldParseResult<()> {
        match node {
            AvroValueReader::Union(branches) => {
                let branch = wire.branch(branches.len())?;
                return match &branches[branch] {
                    Ok(node) => self.value(node, wire, column),
                    Err(what) => Err(problem(what.clone())),
                };
            }
            AvroValueReader::Null => {
                column.nulls(1);
                return Ok(());
            }
            _ => {}
        }
        match (node, &mut column.values) {
            (AvroValueReader::Whole, ValueBuffers::Int64(values)) => values.push(wire.long()?),
            (AvroValueReader::Whole, ValueBuffers::Int32(values)) => values.push(wire.int()?),
            (AvroValueReader::Text, ValueBuffers::String(text)) => {
                let bytes = wire.bytes()?;
                std::str::from_utf8(bytes).map_err(|e| problem(format!("expected UTF-8: {e}")))?;
                text.push(bytes);
            }
            (AvroValueReader::Double, ValueBuffers::Float64(values)) => values.push(f64::from_le_bytes(wire.array()?)),
            (AvroValueReader::Ticks(by, of), ValueBuffers::Timestamp { values, .. }) => {
                let ticks = wire.long()?;
                let scaled = ticks.checked_mul(*by).map(|ticks| ticks.div_euclid(*of));
                values.push(scaled.ok_or_else(|| problem(format!("{ticks} is not a valid timestamp")))?);
            }
            (AvroValueReader::Boolean, ValueBuffers::Boolean(bits)) => bits.push(wire.boolean()?),
            (AvroValueReader::Float, ValueBuffers::Float32(values)) => values.push(f32::from_le_bytes(wire.array()?)),
            (AvroValueReader::Float, ValueBuffers::Float64(values)) => {
                values.push(f32::from_le_bytes(wire.array()?).into())
            }
            (AvroValueReader::Whole, ValueBuffers::Int16(values)) => values.push(narrow(wire.int()?, "SMALLINT")?),
            (AvroValueReader::Whole, ValueBuffers::Int8(values)) => values.push(narrow(wire.int()?, "TINYINT")?),
            (AvroValueReader::WholeToFloat, ValueBuffers::Float32(values)) => values.push(wire.long()? as f32),
            (AvroValueReader::WholeToFloat, ValueBuffers::Float64(values)) => values.push(wire.long()? as f64),
            (AvroValueReader::Bytes, ValueBuffers::Bytes(var)) => var.push(wire.bytes()?),
            (AvroValueReader::Fixed(size), ValueBuffers::Bytes(var)) => var.push(wire.take(*size)?),
            (AvroValueReader::Uuid, ValueBuffers::String(text)) => {
                write_uuid(&mut text.bytes, wire.array()?);
                text.end();
            }
            (AvroValueReader::Enum(symbols), ValueBuffers::String(text)) => {
                let symbol = wire.branch(symbols.len())?;
                text.push(symbols[symbol].as_bytes());
            }
            (AvroValueReader::Date, ValueBuffers::Date(values)) => values.push(wire.int()?),
            (AvroValueReader::Time(of), ValueBuffers::Time(values)) => {
                let millis = wire.long()?.div_euclid(*of);
                let day = i32::try_from(millis).ok().filter(|millis| (0..86_400_000).contains(millis));
                values.push(day.ok_or_else(|| problem(format!("{millis} ms is not a valid time of day")))?);
            }
            (AvroValueReader::Decimal(size, factor), ValueBuffers::Decimal { values, precision, .. }) => {
                let bytes = match size {
                    Some(size) => wire.take(*size)?,
                    None => wire.bytes()?,
                };
                let value = unscaled(bytes).and_then(|value| value.checked_mul(*factor));
                let fits = value.filter(|value| value.unsigned_abs() < 10u128.pow(u32::from(*precision)));
                values.push(fits.ok_or_else(|| problem(format!("a decimal does not fit {}", column.ty)))?);
            }
            (AvroValueReader::Array(node), ValueBuffers::Array { offsets, items }) => {
                let before = items.len;
                while let count @ 1.. = wire.block()? {
                    for _ in 0..count {
                        let index = items.len - before;
                        self.value(node, wire, items).map_err(|problem| problem.at_index(index))?;
                    }
                }
                offsets.push(items.len as i32);
            }
            (AvroValueReader::Map(node), ValueBuffers::Map { offsets, keys, values }) => {
                self.map(node, wire, keys, values)?;
                offsets.push(keys.len as i32);
            }
            (AvroValueReader::Record(record), ValueBuffers::Row { fields, owed, .. }) => {
                pay_nulls(fields, owed);
                self.record(record, wire, fields)?;
            }
            _ => return Err(problem(format!("the Avro value cannot be read into a column of type {}", column.ty))),
        }
        column.valid();
        Ok(())
    }

    /// Decodes a map. The last of several equal keys wins: if there are duplicates, the entries are decoded again
    /// without the earlier ones.
    fn map(
        &self,
        node: &AvroValueReader,
        wire: &mut AvroWireReader,
        keys: &mut DecoderColumn,
        values: &mut DecoderColumn,
    ) -> FieldParseResult<()> {
        let before = keys.len;
        let items_left = wire.items_left;
        let mut entries: Vec<(&[u8], usize)> = Vec::new();
        while let count @ 1.. = wire.block()? {
            for _ in 0..count {
                let key = wire.bytes()?;
                std::str::from_utf8(key).map_err(|e| problem(format!("a map key is not UTF-8: {e}")))?;
                entries.push((key, wire.at));
                self.entry(key, node, wire, keys, values)?;
            }
        }
        let last = last_of_each(&entries, |(key, _)| *key);
        if last.len() == entries.len() {
            return Ok(());
        }
        let end = wire.at;
        wire.items_left = items_left;
        keys.truncate(before);
        values.truncate(before);
        for (key, at) in last {
            wire.at = at;
            self.entry(key, node, wire, keys, values)?;
        }
        wire.at = end;
        Ok(())
    }

    fn entry(
        &self,
        key: &[u8],
        node: &AvroValueReader,
        wire: &mut AvroWireReader,
        keys: &mut DecoderColumn,
        values: &mut DecoderColumn,
    ) -> FieldParseResult<()> {
        let ValueBuffers::String(text) = &mut keys.values else { return Err(problem("a map key is not a STRING")) };
        text.push(key);
        keys.valid();
        let name = || String::from_utf8_lossy(&key[..key.len().min(40)]).into_owned();
        self.value(node, wire, values).map_err(|problem| problem.within(&name()))
    }
}

fn narrow<T: TryFrom<i32>>(value: i32, ty: &str) -> FieldParseResult<T> {
    T::try_from(value).map_err(|_| problem(format!("{value} does not fit {ty}")))
}

/// Writes a UUID as in RFC 9562: `f81d4fae-7dec-11d0-a765-00a0c91e6bf6`.
fn write_uuid(out: &mut Vec<u8>, uuid: [u8; 16]) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    for (at, byte) in uuid.into_iter().enumerate() {
        if matches!(at, 4 | 6 | 8 | 10) {
            out.push(b'-');
        }
        out.extend([DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]);
    }
}

/// Decodes a big-endian two's complement integer.
fn unscaled(bytes: &[u8]) -> Option<i128> {
    let negative = bytes.first().is_some_and(|byte| byte & 0x80 != 0);
    let fill = if negative { 0xff } else { 0 };
    let spare = bytes.len().saturating_sub(16);
    if bytes[..spare].iter().any(|byte| *byte != fill) {
        return None;
    }
    let mut wide = [fill; 16];
    wide[16 - (bytes.len() - spare)..].copy_from_slice(&bytes[spare..]);
    let value = i128::from_be_bytes(wide);
    ((value < 0) == negative).then_some(value)
}

/// Decodes `avro` messages, which have no schema id: their schema follows from the table's columns.
pub(crate) struct PlainAvroParser(AvroDatumReader);

pub(crate) fn decoder(columns: &Columns, options: &Options) -> Result<RecordDecoder<PlainAvroParser>> {
    let reader = AvroDatumReader::new(&schema::derive(columns, options.legacy_timestamps), &columns.fields);
    let reader = reader.map_err(|what| Error::invalid(format!("format 'avro': {what}")))?;
    RecordDecoder::new(PlainAvroParser(reader), columns, options.on_error)
}

impl RecordParser for PlainAvroParser {
    const LINES: std::result::Result<(), &'static str> = Err("format 'avro' is for messages, not for lines of files");

    fn append(
        &mut self,
        payload: &[u8],
        columns: &mut [DecoderColumn],
        _: usize,
        _: &mut NulledFields,
    ) -> FieldParseResult<usize> {
        self.0.row(payload, columns)?;
        Ok(1)
    }
}

/// Decodes `avro-confluent` messages, which begin with the registry id of their Avro schema.
pub(crate) struct ConfluentAvroParser {
    registry: Box<dyn SchemaRegistry>,
    url: String,
    columns: Vec<Field>,
    /// Datum readers by schema id, or the reason why that schema does not fit the table's columns.
    readers: HashMap<u32, std::result::Result<Arc<AvroDatumReader>, String>>,
}

pub(crate) fn registered(
    columns: &Columns,
    options: &AvroConfluentOptions,
    registry: Box<dyn SchemaRegistry>,
) -> Result<RecordDecoder<ConfluentAvroParser>> {
    let registered = ConfluentAvroParser {
        registry,
        url: options.url.clone(),
        columns: columns.fields.clone(),
        readers: HashMap::new(),
    };
    RecordDecoder::new(registered, columns, options.avro.on_error)
}

impl ConfluentAvroParser {
    fn reader(&mut self, id: u32) -> FieldParseResult<Arc<AvroDatumReader>> {
        let blame = |what: &str| problem(format!("schema {id} of registry {}: {what}", self.url));
        if let Some(found) = self.readers.get(&id) {
            return found.clone().map_err(|what| blame(&what));
        }
        let text = match self.registry.schema(id) {
            Ok(text) => text,
            Err(RegistryError::Refused(what)) => return Err(blame(&what)),
            Err(RegistryError::Unavailable(what)) => {
                return Err(Box::new(FieldParseError { fatal: true, ..*blame(&what) }));
            }
        };
        let made = AvroDatumReader::new(&text, &self.columns).map(Arc::new);
        if self.readers.len() >= SCHEMAS_MAX {
            self.readers.clear();
        }
        self.readers.insert(id, made.clone());
        made.map_err(|what| blame(&what))
    }
}

impl RecordParser for ConfluentAvroParser {
    const LINES: std::result::Result<(), &'static str> =
        Err("format 'avro-confluent' is for messages, not for lines of files");

    fn append(
        &mut self,
        payload: &[u8],
        columns: &mut [DecoderColumn],
        _: usize,
        _: &mut NulledFields,
    ) -> FieldParseResult<usize> {
        let (id, datum) = match payload {
            [MAGIC, a, b, c, d, datum @ ..] => (u32::from_be_bytes([*a, *b, *c, *d]), datum),
            [] => return Err(problem("the message is empty, expected a byte 0 and the id of a schema")),
            [MAGIC, ..] => return Err(problem("the message is cut off in the middle of its schema id")),
            [first, ..] => {
                let what = format!(
                    "the message begins with the byte {first}, expected 0 and the id of a schema; was it \
                     written with a registry?"
                );
                return Err(problem(what));
            }
        };
        self.reader(id)?.row(datum, columns)?;
        Ok(1)
    }
}
