//! `avro` and `avro-confluent`: decodes binary datums into columns.
//!
//! A bare datum has the schema that follows from the table's columns. After the five bytes of the registry's wire
//! format it has the writer's schema, which is fetched once by its id and resolved against the columns. The decoder is
//! not a library's, because it must describe a bad record and leave the batch unchanged, and because it fills the
//! columns that all formats share.

use super::column::{DecoderColumn, ValueBuffers, pay_nulls};
use super::limits::check_items;
use super::records::{RecordDecoder, RecordParser, last_of_each};
use super::scalar;
use crate::avro_schema::schema::{self, ParsedAvroSchema};
use crate::error::{Error, Result};
use crate::field_error::{FieldParseResult, NulledFields, problem};
use confluent::{ReaderCache, split_schema_id};
use declared::DeclaredType;
use ef_proto::connector::{AvroConfluentOptions, AvroOptions as Options};
use ef_proto::schema::{Field, Schema as Columns};
use resolve::{AvroFieldAction, AvroValueReader};
use wire::AvroWireReader;

mod confluent;
pub(super) mod debezium;
mod declared;
mod resolve;
#[cfg(test)]
mod tests;
pub(super) mod wire;

/// First byte of a message in Confluent's wire format, which is followed by a schema id.
pub(super) const MAGIC: u8 = 0;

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

/// Decodes messages of one row each that were written with one particular writer's schema.
struct AvroRowReader {
    values: AvroDatumReader,
    /// The record's branch, if the top-level type is nullable.
    branch: Option<usize>,
    record: resolve::ResolvedAvroRecord,
}

impl AvroRowReader {
    fn new(
        text: &str,
        columns: &[Field],
        declared: Option<&ParsedAvroSchema>,
    ) -> std::result::Result<AvroRowReader, String> {
        let schema = ParsedAvroSchema::parse(text)?;
        let record = resolve::rows(&schema, columns, declared.map(DeclaredType::from_root))?;
        let branch = schema.root.split_nullable().0;
        Ok(AvroRowReader { values: AvroDatumReader { schema }, branch, record })
    }

    /// Appends the datum's row unless it is null, and returns the number of rows.
    fn append_row(&self, datum: &[u8], columns: &mut [DecoderColumn]) -> FieldParseResult<usize> {
        let mut wire = AvroWireReader::new(datum);
        let has_row = wire.read_presence(self.branch)?;
        if has_row {
            self.values.record(&self.record, &mut wire, columns)?;
        }

        wire.check_end()?;
        Ok(usize::from(has_row))
    }
}

/// Decodes the values of one particular writer's schema into columns.
struct AvroDatumReader {
    schema: ParsedAvroSchema,
}

impl AvroDatumReader {
    fn record(
        &self,
        record: &resolve::ResolvedAvroRecord,
        wire: &mut AvroWireReader,
        columns: &mut [DecoderColumn],
    ) -> FieldParseResult<()> {
        for (name, step) in &record.steps {
            match step {
                AvroFieldAction::Column(index, node) => self.value(node, wire, &mut columns[*index]),
                AvroFieldAction::Default(index, node, datum) => {
                    self.value(node, &mut AvroWireReader::new(datum), &mut columns[*index])
                }
                AvroFieldAction::Skip(ty) => wire.skip(&self.schema, ty, 0),
            }
            .map_err(|problem| problem.within(name))?;
        }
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
            AvroValueReader::TimestampString => return append_timestamp(wire.bytes()?, column),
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
                        check_items(items)?;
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
        check_items(values)?;
        let name = || String::from_utf8_lossy(&key[..key.len().min(40)]).into_owned();
        self.value(node, wire, values).map_err(|problem| problem.within(&name()))
    }
}

fn append_timestamp(text: &[u8], column: &mut DecoderColumn) -> FieldParseResult<()> {
    if scalar::append(column, text) {
        return Ok(());
    }
    let found = String::from_utf8_lossy(&text[..text.len().min(40)]);
    Err(problem(format!("found {found:?}, expected a timestamp in ISO 8601")))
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
pub(crate) struct PlainAvroParser(AvroRowReader);

pub(crate) fn decoder(columns: &Columns, options: &Options) -> Result<RecordDecoder<PlainAvroParser>> {
    let reader = AvroRowReader::new(&schema::derive(columns, options.legacy_timestamps), &columns.fields, None);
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
        self.0.append_row(payload, columns)
    }
}

/// Decodes `avro-confluent` messages, which begin with the registry id of their Avro schema.
pub(crate) struct ConfluentAvroParser {
    columns: Vec<Field>,
    declared: Option<ParsedAvroSchema>,
    readers: ReaderCache<AvroRowReader>,
}

pub(crate) fn registered(
    columns: &Columns,
    options: &AvroConfluentOptions,
    registry: Box<dyn SchemaRegistry>,
) -> Result<RecordDecoder<ConfluentAvroParser>> {
    let registered = ConfluentAvroParser {
        columns: columns.fields.clone(),
        declared: options.schema.as_deref().map(ParsedAvroSchema::parse).transpose().map_err(Error::invalid)?,
        readers: ReaderCache::new(registry, &options.url),
    };
    RecordDecoder::new(registered, columns, options.avro.on_error)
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
        let (id, datum) = split_schema_id(payload)?;
        let reader =
            self.readers.find_reader(id, |text| AvroRowReader::new(text, &self.columns, self.declared.as_ref()))?;
        reader.append_row(datum, columns)
    }
}
