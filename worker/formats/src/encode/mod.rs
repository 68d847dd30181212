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
#[cfg(test)]
mod tests;
pub mod text;
pub mod view;

/// Encodes batches of rows in one format, as lines of a file or as message payloads.
pub trait RowEncoder: Send {
    /// Writes the beginning of a file.
    fn header(&mut self, _out: &mut Vec<u8>) {}

    /// Appends every row of the batch, and calls `end` after each. After an error the appended bytes must be dropped.
    fn write(&mut self, batch: &RecordBatch, out: &mut Vec<u8>, end: &mut dyn FnMut(&mut Vec<u8>)) -> Result<()>;

    /// Appends every row of the batch as one line.
    fn encode(&mut self, batch: &RecordBatch, out: &mut Vec<u8>) -> Result<()> {
        self.write(batch, out, &mut |out| out.push(b'\n'))
    }

    /// Appends every row of the batch without line ends, and pushes each row's end offset to `ends`. If both were empty
    /// before, row i is `out[ends[i - 1]..ends[i]]`.
    fn encode_rows(&mut self, batch: &RecordBatch, out: &mut Vec<u8>, ends: &mut Vec<usize>) -> Result<()> {
        self.write(batch, out, &mut |out| ends.push(out.len()))
    }
}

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
