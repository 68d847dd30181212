//! Creates the decoders and encoders of message connectors: those of `format`, with a schema registry client where one is needed.

use super::SubtaskContext;
#[cfg(feature = "schema-registry")]
use super::net::guard::AddressGuard;
use crate::error::Result;
use crate::format::encode::{self, RowEncoder};
use crate::format::{self, RowDecoder, SchemaRegistry};
use ef_proto::connector::{AvroConfluentOptions, TableFormat};
use ef_proto::features::Feature;
use ef_proto::schema::Schema;

#[cfg(feature = "schema-registry")]
mod registry;

/// Creates the decoder for a source subtask. `schema`: the columns to decode; for a changelog, the last is the row kind `_op`.
pub fn decoder(format: &TableFormat, schema: &Schema, place: &SubtaskContext) -> Result<Box<dyn RowDecoder>> {
    let decoder = match format {
        TableFormat::AvroConfluent(_) if !Feature::Avro.is_built() => return Err(Feature::Avro.missing()),
        TableFormat::AvroConfluent(options) => format::registered(options, schema, registry(options, place)?)?,
        format => format::decoder(format, schema)?,
    };
    Ok(format::with_gzip(decoder, format, schema))
}

/// Creates the encoder for a sink subtask, after registering its schema if the format is `avro-confluent`. `schema`
/// excludes the row kind column `_op`.
pub fn encoder(
    format: &TableFormat,
    schema: &Schema,
    changelog: bool,
    place: &SubtaskContext,
) -> Result<Box<dyn RowEncoder>> {
    let TableFormat::AvroConfluent(options) = format else { return encode::encoder(format, schema, changelog) };
    if !Feature::Avro.is_built() {
        return Err(Feature::Avro.missing());
    }
    let in_table = |what: String| crate::error::Error::invalid(format!("table `{}`: {what}", place.table));
    let subject = options
        .subject
        .as_deref()
        .ok_or_else(|| in_table("a sink needs the option 'avro-confluent.subject'".into()))?;
    let id = registry(options, place)?.register(subject, &encode::avro_schema(schema, &options.avro)).map_err(|e| {
        in_table(format!("registry {}: the schema of subject '{subject}' cannot be registered: {e}", options.url))
    })?;
    Ok(encode::registered(schema, id))
}

#[cfg(feature = "schema-registry")]
fn registry(options: &AvroConfluentOptions, place: &SubtaskContext) -> Result<Box<dyn SchemaRegistry>> {
    Ok(Box::new(registry::HttpSchemaRegistry::open(options, place, AddressGuard::of_process())?))
}

#[cfg(not(feature = "schema-registry"))]
fn registry(_: &AvroConfluentOptions, place: &SubtaskContext) -> Result<Box<dyn SchemaRegistry>> {
    Err(crate::error::Error::not_built(&format!("table \"{}\": format 'avro-confluent'", place.table)))
}
