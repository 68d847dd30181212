//! `debezium-avro-confluent`: decodes Debezium's change events into changelog rows, as `debezium-json` does.
//!
//! The operation follows the rows in a datum. So a first pass locates the fields, and a second decodes the rows that
//! the operation needs.

use super::confluent::{ReaderCache, split_schema_id};
use super::declared::DeclaredType;
use super::resolve::{ResolvedAvroRecord, find_root_fields, resolve_record};
use super::wire::AvroWireReader;
use super::{AvroDatumReader, SchemaRegistry};
use crate::avro_schema::schema::{AvroNamedType, AvroType, ParsedAvroSchema};
use crate::column::{DecoderColumn, ValueBuffers};
use crate::decode::RowDecoder;
use crate::error::{self, Error};
use crate::field_error::{FieldParseResult, NulledFields, problem};
use crate::json::debezium::describe_missing_row;
use crate::records::{RecordDecoder, RecordParser};
use ef_proto::connector::DebeziumAvroOptions;
use ef_proto::schema::{Field, OP_COLUMN, RowKind, Schema};

/// Creates the decoder. The last column of `schema` must be the row kind, `_op`.
pub fn create_debezium_avro_decoder(
    options: &DebeziumAvroOptions,
    schema: &Schema,
    registry: Box<dyn SchemaRegistry>,
) -> error::Result<Box<dyn RowDecoder>> {
    let Some((_, columns)) = schema.fields.split_last().filter(|(op, _)| op.name == OP_COLUMN) else {
        return Err(Error::invalid(format!("format 'debezium-avro-confluent' needs the column `{OP_COLUMN}`")));
    };

    let confluent = &options.confluent;
    let declared = confluent.schema.as_deref().map(ParsedAvroSchema::parse_debezium);
    let parser = DebeziumAvroParser {
        columns: columns.to_vec(),
        declared: declared.transpose().map_err(Error::invalid)?,
        is_keyed: options.is_keyed,
        readers: ReaderCache::new(registry, &confluent.url),
    };
    Ok(Box::new(RecordDecoder::new(parser, schema, confluent.avro.on_error)?))
}

struct DebeziumAvroParser {
    columns: Vec<Field>,
    declared: Option<ParsedAvroSchema>,
    is_keyed: bool,
    readers: ReaderCache<EventReader>,
}

impl RecordParser for DebeziumAvroParser {
    const LINES: Result<(), &'static str> =
        Err("format 'debezium-avro-confluent' is for messages, not for lines of files");

    fn append(
        &mut self,
        payload: &[u8],
        columns: &mut [DecoderColumn],
        _: usize,
        _: &mut NulledFields,
    ) -> FieldParseResult<usize> {
        // An empty message is a tombstone.
        if payload.is_empty() {
            return Ok(0);
        }

        let (id, datum) = split_schema_id(payload)?;
        let reader =
            self.readers.find_reader(id, |text| EventReader::new(text, &self.columns, self.declared.as_ref()))?;
        let event = reader.locate_fields(datum)?;

        let kinds: &[RowKind] = match event.op {
            b"c" | b"r" => &[RowKind::Insert],
            b"u" if self.is_keyed && event.before.is_none() => &[RowKind::UpdateAfter],
            b"u" => &[RowKind::UpdateBefore, RowKind::UpdateAfter],
            b"d" => &[RowKind::Delete],
            other => {
                let found = String::from_utf8_lossy(&other[..other.len().min(20)]);
                return Err(problem(format!("found '{found}', expected 'c', 'r', 'u' or 'd'")).within("op"));
            }
        };

        for kind in kinds {
            reader.append_row(&event, *kind, columns)?;
        }
        Ok(kinds.len())
    }
}

/// The encoded rows of a change event, and its operation code.
#[derive(Default)]
struct ChangeEvent<'a> {
    before: Option<&'a [u8]>,
    after: Option<&'a [u8]>,
    op: &'a [u8],
}

/// Decodes the change events of one writer's schema.
struct EventReader {
    values: AvroDatumReader,
    before: ResolvedAvroRecord,
    after: ResolvedAvroRecord,
}

impl EventReader {
    fn new(text: &str, columns: &[Field], declared: Option<&ParsedAvroSchema>) -> Result<EventReader, String> {
        let schema = ParsedAvroSchema::parse_debezium(text)?;
        let before = resolve_row(&schema, "before", columns, declared)?;
        let after = resolve_row(&schema, "after", columns, declared)?;
        Ok(EventReader { values: AvroDatumReader { schema }, before, after })
    }

    fn locate_fields<'a>(&'a self, datum: &'a [u8]) -> FieldParseResult<ChangeEvent<'a>> {
        let schema = &self.values.schema;
        let mut wire = AvroWireReader::new(datum);
        if !wire.read_presence(schema.root.split_nullable().0)? {
            return Err(problem("found null, expected a Debezium change event"));
        }

        let mut event = ChangeEvent::default();
        for (name, ty) in find_root_fields(schema).map_err(problem)? {
            let (branch, ty) = ty.split_nullable();
            if !wire.read_presence(branch).map_err(|error| error.within(name))? {
                continue;
            }

            let start = wire.at;
            wire.skip(schema, ty, 0).map_err(|error| error.within(name))?;
            let value = &datum[start..wire.at];
            match name.as_str() {
                "before" => event.before = Some(value),
                "after" => event.after = Some(value),
                "op" => event.op = read_operation(schema, ty, value)?,
                _ => {}
            }
        }

        wire.check_end()?;
        Ok(event)
    }

    fn append_row(&self, event: &ChangeEvent, kind: RowKind, columns: &mut [DecoderColumn]) -> FieldParseResult<()> {
        let (name, record, datum) =
            if kind.retracts() { ("before", &self.before, event.before) } else { ("after", &self.after, event.after) };
        let datum = datum.ok_or_else(|| problem(describe_missing_row(kind)).within(name))?;

        let (op, columns) = columns.split_last_mut().expect("the decoder has the row kind column");
        self.values.record(record, &mut AvroWireReader::new(datum), columns).map_err(|error| error.within(name))?;

        let ValueBuffers::Int8(kinds) = &mut op.values else {
            return Err(problem("the row kind column `_op` is not a TINYINT"));
        };
        kinds.push(kind as i8);
        op.valid();
        Ok(())
    }
}

fn resolve_row(
    schema: &ParsedAvroSchema,
    name: &str,
    columns: &[Field],
    declared: Option<&ParsedAvroSchema>,
) -> Result<ResolvedAvroRecord, String> {
    let row = find_root_fields(schema)?.iter().find(|(field, _)| field == name);
    let fields = row.and_then(|(_, ty)| schema.find_fields(ty.split_nullable().1)).ok_or_else(|| {
        format!("found no record '{name}', expected a Debezium change event; use 'avro-confluent' for plain rows")
    })?;

    let declared = declared.and_then(|declared| DeclaredType::from_root(declared).find_field(name));
    resolve_record(schema, fields, columns, declared).map_err(|error| format!("field '{name}': {error}"))
}

fn read_operation<'a>(schema: &'a ParsedAvroSchema, ty: &AvroType, datum: &'a [u8]) -> FieldParseResult<&'a [u8]> {
    let mut wire = AvroWireReader::new(datum);
    if let AvroType::Named(index) = ty
        && let AvroNamedType::Enum(symbols) = &schema.named[*index]
    {
        return Ok(symbols[wire.branch(symbols.len())?].as_bytes());
    }

    match ty {
        AvroType::String => wire.bytes(),
        other => Err(problem(format!("found {}, expected a string", schema.name_of(other))).within("op")),
    }
}
