//! Converts bytes to columns and back. Decoders write directly into column builders; connectors provide the bytes.
//!
//! `factory.rs` chooses a decoder, and `encode/` has the encoders. `options/` parses the options of formats, and `infer/`
//! infers columns from a sample.

mod avro;
pub mod avro_schema;
mod bulk;
mod charset;
mod column;
mod csv;
pub mod decode;
pub mod encode;
mod factory;
mod field_error;
mod file_layout;
pub mod infer;
pub mod json;
mod key_index;
mod limits;
mod literal;
mod message;
pub mod metadata;
mod notation;
pub mod options;
mod protobuf;
pub mod protobuf_schema;
mod raw;
mod records;
mod scalar;
mod signature;
mod telemetry;
mod transcoded;
mod unmatched;
pub mod varint;

use arrow_array::ArrayRef;
use ef_columns::error::{Error, Result};
use ef_columns::{error, expr, frame, time};
use ef_proto::schema::Field;

pub use avro::debezium::create_debezium_avro_decoder;
pub use avro::{RegistryError, SchemaRegistry};
pub use charset::document;
pub use decode::{
    DecodeError, DecodeProgress, DecodeStartPosition, DecodeStopReason, DetectedFileFormat, ErrorRows, FileHead,
    NulledFieldErrors, RowDecoder,
};
pub use factory::{create_debezium_json_decoder, decoder, registered};
pub use file_layout::CsvLayout;
pub use literal::decimal as parse_decimal;
pub use literal::expected;
pub use message::MessageDecoder;
pub use message::{GzipFault, inflate, is_gzip};
pub use telemetry::{Cell, append_cell, parse_precision, write_cell_list};

/// Parses strings into a column; None is NULL. The inner error is the index of the first string that is not a valid
/// value of the type.
pub fn parse_column(field: &Field, texts: &[Option<&[u8]>]) -> Result<std::result::Result<ArrayRef, usize>> {
    let mut column = column::DecoderColumn::new(field)?;
    for (at, text) in texts.iter().enumerate() {
        match text {
            Some(text) if scalar::append(&mut column, text) => {}
            None if field.nullable => column.nulls(1),
            _ => return Ok(Err(at)),
        }
    }
    column.finish().map(Ok)
}

/// A METADATA column with the value of `text` in each of its `rows` rows.
pub fn constant(field: &Field, text: &str, rows: usize) -> Result<ArrayRef> {
    let mut column = column::DecoderColumn::new(field)?;
    for _ in 0..rows {
        if !scalar::append(&mut column, text.as_bytes()) {
            return Err(Error::invalid(format!("column \"{}\": {} cannot hold {text}", field.name, field.ty)));
        }
    }
    column.finish()
}
