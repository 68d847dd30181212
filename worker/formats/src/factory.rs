//! Creates the decoder of a format.

use super::csv::CsvDecoder;
use super::decode::{NO_REGISTRY, RowDecoder};
use super::json::{JsonDecoder, canal, debezium};
use super::transcoded::TranscodingDecoder;
use super::{avro, protobuf, raw, telemetry};
use crate::error::{Error, Result};
use ef_proto::connector::{AvroConfluentOptions, DebeziumJsonOptions, DebeziumMetadata, TableFormat};
use ef_proto::error::ErrorCode;
use ef_proto::features::Feature;
use ef_proto::schema::{DataType, Schema};

/// The decoder for a source's format. `schema`: the columns to decode, without METADATA columns.
pub fn decoder(format: &TableFormat, schema: &Schema) -> Result<Box<dyn RowDecoder>> {
    Ok(match format {
        TableFormat::Json(options) => {
            TranscodingDecoder::boxed(JsonDecoder::new(schema, options)?, options.charset, Some("json.charset"))
        }
        TableFormat::Csv(options) => {
            TranscodingDecoder::boxed(CsvDecoder::new(schema, options)?, options.reading.charset, Some("csv.charset"))
        }
        TableFormat::ChangelogJson(_) => {
            return Err(Error::invalid("format 'changelog-json' can be written, not read; use 'json'"));
        }
        TableFormat::Raw(options) => match schema.fields.first().map(|field| &field.ty) {
            Some(ty) if *ty == DataType::String || (options.text == Some(true) && *ty != DataType::Bytes) => {
                TranscodingDecoder::boxed(raw::decoder(schema, options)?, options.charset, Some("raw.charset"))
            }
            _ => Box::new(raw::decoder(schema, options)?),
        },
        TableFormat::DebeziumJson(options) => create_debezium_json_decoder(options, schema, &[])?,
        TableFormat::CanalJson(options) => TranscodingDecoder::boxed(
            canal::create_decoder(schema, options)?,
            options.json.charset,
            Some("canal-json.charset"),
        ),
        TableFormat::Protobuf(_) if !Feature::Protobuf.is_built() => return Err(Feature::Protobuf.missing()),
        TableFormat::Avro(_) if !Feature::Avro.is_built() => return Err(Feature::Avro.missing()),
        TableFormat::Protobuf(options) => Box::new(protobuf::decoder(schema, options)?),
        TableFormat::Avro(options) => Box::new(avro::decoder(schema, options)?),
        TableFormat::AvroConfluent(_) | TableFormat::DebeziumAvro(_) => {
            return Err(Error::new(ErrorCode::Internal, NO_REGISTRY));
        }
        TableFormat::Telemetry(_) if !Feature::Telemetry.is_built() => return Err(Feature::Telemetry.missing()),
        TableFormat::Telemetry(options) => telemetry::decoder(schema, options)?,
    })
}

/// Creates the decoder for `debezium-json`. `schema` ends with the columns of `metadata` and the row kind `_op`.
pub fn create_debezium_json_decoder(
    options: &DebeziumJsonOptions,
    schema: &Schema,
    metadata: &[DebeziumMetadata],
) -> Result<Box<dyn RowDecoder>> {
    let decoder = debezium::decoder(schema, options, metadata)?;
    Ok(TranscodingDecoder::boxed(decoder, options.json.charset, Some("debezium-json.charset")))
}

/// The decoder for `avro-confluent`, with the registry of its schemas.
pub fn registered(
    options: &AvroConfluentOptions,
    schema: &Schema,
    registry: Box<dyn avro::SchemaRegistry>,
) -> Result<Box<dyn RowDecoder>> {
    Ok(Box::new(avro::registered(schema, options, registry)?))
}
