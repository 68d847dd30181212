//! Creates the decoders and encoders of message connectors: those of `format`, with a schema registry client where one is needed.

use super::SubtaskContext;
#[cfg(feature = "schema-registry")]
use super::net::guard::AddressGuard;
use crate::error::Result;
use crate::format::encode::avro_layout::{AvroLayoutEncoder, AvroMessageKind};
use crate::format::encode::{self, RowEncoder};
use crate::format::{self, MessageDecoder, SchemaRegistry};
use ef_formats::avro_schema::schema::derive_envelope;
use ef_proto::connector::{AvroConfluentOptions, TableFormat};
use ef_proto::features::Feature;
use ef_proto::schema::Schema;

#[cfg(feature = "schema-registry")]
mod registry;

/// Creates the decoder for a source subtask. `schema`: the columns to decode; for a changelog, the last is the row kind `_op`.
pub fn decoder(format: &TableFormat, schema: &Schema, place: &SubtaskContext) -> Result<MessageDecoder> {
    let decoder = match format {
        TableFormat::AvroConfluent(_) | TableFormat::DebeziumAvro(_) if !Feature::Avro.is_built() => {
            return Err(Feature::Avro.missing());
        }
        TableFormat::AvroConfluent(options) => format::registered(options, schema, registry(options, place)?)?,
        TableFormat::DebeziumAvro(options) => {
            format::create_debezium_avro_decoder(options, schema, registry(&options.confluent, place)?)?
        }
        format => format::decoder(format, schema)?,
    };
    Ok(MessageDecoder::new(decoder, format, schema))
}

/// Creates the encoder for a sink subtask, after registering its schema if the format has a registry. `schema`
/// excludes the row kind column `_op`.
pub fn encoder(
    format: &TableFormat,
    schema: &Schema,
    changelog: bool,
    place: &SubtaskContext,
) -> Result<Box<dyn RowEncoder>> {
    let (options, message) = match format {
        TableFormat::AvroConfluent(options) => (options, AvroMessageKind::Row),
        TableFormat::DebeziumAvro(options) => {
            (&options.confluent, AvroMessageKind::ChangeEvent { has_row_kinds: changelog })
        }
        _ => return encode::encoder(format, schema, changelog),
    };
    if !Feature::Avro.is_built() {
        return Err(Feature::Avro.missing());
    }

    let json = match (&options.schema, message) {
        (Some(declared), _) => declared.clone(),
        (None, AvroMessageKind::Row) => encode::avro_schema(schema, &options.avro),
        (None, AvroMessageKind::ChangeEvent { .. }) => derive_envelope(schema, options.avro.legacy_timestamps),
    };

    let in_table = |what: String| crate::error::Error::invalid(format!("table `{}`: {what}", place.table));
    let subject = options
        .subject
        .as_deref()
        .ok_or_else(|| in_table(format!("a sink needs the option '{}.subject'", format.name())))?;
    let id = registry(options, place)?.register(subject, &json).map_err(|e| {
        in_table(format!("registry {}: the schema of subject '{subject}' cannot be registered: {e}", options.url))
    })?;

    if options.schema.is_none() && message == AvroMessageKind::Row {
        return Ok(encode::registered(schema, id));
    }
    Ok(Box::new(AvroLayoutEncoder::new(&json, id, schema, message).map_err(in_table)?))
}

#[cfg(feature = "schema-registry")]
fn registry(options: &AvroConfluentOptions, place: &SubtaskContext) -> Result<Box<dyn SchemaRegistry>> {
    Ok(Box::new(registry::HttpSchemaRegistry::open(options, place, AddressGuard::of_process())?))
}

#[cfg(not(feature = "schema-registry"))]
fn registry(_: &AvroConfluentOptions, place: &SubtaskContext) -> Result<Box<dyn SchemaRegistry>> {
    Err(crate::error::Error::not_built(&format!("table \"{}\": Avro with a schema registry", place.table)))
}
