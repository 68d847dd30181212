//! Converts batches to bytes, appended to a buffer of the sink: one row per line for files, one row per record for
//! messages.
//!
//! Encoders do not buffer rows. The sink writes the [`RowEncoder::header`] at the beginning of each file.

use super::decode::NO_REGISTRY;
use crate::avro_schema::schema::derive;
use crate::error::{Error, Result};
use arrow_array::RecordBatch;
use ef_proto::connector::{AvroOptions, TableFormat};
use ef_proto::error::ErrorCode;
use ef_proto::features::Feature;
use ef_proto::schema::{RowKind, Schema};

mod avro;
pub mod avro_layout;
mod changelog;
mod csv;
mod json;
mod protobuf;
mod raw;
mod row_encoder;
#[cfg(test)]
mod tests;
pub mod text;
pub mod view;

pub use row_encoder::RowEncoder;

/// Creates the encoder for a format. `changelog`: batches end with the row kind column `_op`, which `schema` does not include.
pub fn encoder(format: &TableFormat, schema: &Schema, changelog: bool) -> Result<Box<dyn RowEncoder>> {
    Ok(match format {
        TableFormat::Json(options) => Box::new(json::JsonEncoder::new(options, schema)),
        TableFormat::ChangelogJson(options) => {
            Box::new(changelog::ChangelogJsonEncoder::new(options, schema, changelog, changelog::changelog_json))
        }
        TableFormat::Csv(options) => Box::new(csv::CsvEncoder::new(options, schema)),
        TableFormat::Raw(options) => Box::new(raw::RawEncoder::new(options, schema)),
        TableFormat::DebeziumJson(options) => {
            Box::new(changelog::ChangelogJsonEncoder::new(&options.json, schema, changelog, changelog::debezium_json))
        }
        TableFormat::CanalJson(options) => {
            Box::new(changelog::ChangelogJsonEncoder::new(&options.json, schema, changelog, changelog::canal_json))
        }
        TableFormat::Protobuf(_) if !Feature::Protobuf.is_built() => return Err(Feature::Protobuf.missing()),
        TableFormat::Avro(_) if !Feature::Avro.is_built() => return Err(Feature::Avro.missing()),
        TableFormat::Protobuf(options) => Box::new(protobuf::ProtobufEncoder::new(options, schema)?),
        TableFormat::Avro(_) => Box::new(avro::AvroEncoder::new(schema)),
        TableFormat::AvroConfluent(_) | TableFormat::DebeziumAvro(_) => {
            return Err(Error::new(ErrorCode::Internal, NO_REGISTRY));
        }
        TableFormat::Telemetry(_) => {
            return Err(Error::invalid(format!("format '{}' can be read, not written", format.name())));
        }
    })
}

/// The encoder for `avro-confluent`. `id`: the registry's id of the schema from [`avro_schema`].
pub fn registered(schema: &Schema, id: u32) -> Box<dyn RowEncoder> {
    Box::new(avro::AvroEncoder::registered(schema, id))
}

/// The schema to be registered for rows of these columns, as JSON.
pub fn avro_schema(schema: &Schema, options: &AvroOptions) -> String {
    derive(schema, options.legacy_timestamps)
}

/// The kind of each row in a changelog batch.
pub fn row_kinds(batch: &RecordBatch) -> Result<Vec<RowKind>> {
    json::kinds(batch)?.iter().map(|op| json::kind(*op)).collect()
}

/// The encoder for printing a SELECT's result: JSON lines with SQL timestamps, and the row kind `_op` first if it is a changelog.
pub fn lines(schema: &Schema, changelog: bool) -> Box<dyn RowEncoder> {
    Box::new(json::JsonEncoder::for_display(schema, changelog))
}
