//! Decoders of the formats that devices and their agents send. `cell` stores their typed values in columns.

mod access_log;
mod cbor;
mod cell;
mod edgex;
#[cfg(test)]
mod fuzz_tests;
#[cfg(feature = "vision")]
mod image;
mod influx;
mod sparkplug;
#[cfg(test)]
mod tests;

use super::decode::RowDecoder;
use super::records::RecordDecoder;
use super::transcoded::TranscodingDecoder;
use crate::error::Result;
use ef_proto::connector::{OnError, TelemetryFormat, TelemetryOptions, TextCharset};
use ef_proto::schema::Schema;

pub use cell::{Cell, append as append_cell, write_list as write_cell_list};
pub use influx::parse_precision;

pub(super) fn decoder(schema: &Schema, options: &TelemetryOptions) -> Result<Box<dyn RowDecoder>> {
    let on_error = options.on_error;
    let charset = TextCharset::Auto;
    let writer = cell::CellWriter { is_lenient: on_error == OnError::Null };
    Ok(match options.format {
        TelemetryFormat::Influx => {
            let parser = influx::LineProtocolParser::new(schema, options.epoch_unit, writer);
            TranscodingDecoder::boxed(RecordDecoder::new(parser, schema, on_error)?, charset, None)
        }
        TelemetryFormat::AccessLog => {
            let parser = access_log::AccessLogParser::new(schema, &options.pattern, writer)?;
            TranscodingDecoder::boxed(RecordDecoder::new(parser, schema, on_error)?, charset, None)
        }
        TelemetryFormat::Edgex => TranscodingDecoder::for_files(RecordDecoder::new(
            edgex::EdgexParser::new(schema, writer)?,
            schema,
            on_error,
        )?),
        TelemetryFormat::Sparkplug => Box::new(RecordDecoder::new(
            sparkplug::SparkplugParser::new(schema, options.sparkplug, writer)?,
            schema,
            on_error,
        )?),
        #[cfg(feature = "vision")]
        TelemetryFormat::Image => Box::new(image::ImageDecoder::new(schema, on_error)),
        #[cfg(not(feature = "vision"))]
        TelemetryFormat::Image => return Err(crate::error::Error::not_built("the format 'image'")),
        TelemetryFormat::Cbor => Box::new(cbor::CborDecoder::new(schema, options)?),
    })
}
