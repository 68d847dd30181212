//! Decompresses messages that are in gzip, before their format decodes them.

use super::decode::{DecodeError, DecodeProgress, LINE_BYTES, NulledFieldErrors, RowDecoder};
use crate::error::Result;
use crate::frame::BATCH_BYTES;
use arrow_array::RecordBatch;
use ef_proto::connector::{OnError, TableFormat};
use ef_proto::schema::{DataType, Schema};
use flate2::read::MultiGzDecoder;
use std::io::Read;

const SIGNATURE: &[u8] = b"\x1f\x8b\x08";

/// Adds decompression to a decoder of messages, unless a valid message of its format can begin like gzip.
pub(crate) fn with_gzip(decoder: Box<dyn RowDecoder>, format: &TableFormat, schema: &Schema) -> Box<dyn RowDecoder> {
    match format {
        TableFormat::Avro(_) => decoder,
        TableFormat::Raw(_) if schema.fields.first().is_none_or(|field| field.ty != DataType::String) => decoder,
        _ => Box::new(GzipMessageDecoder { decoder, expanded: 0 }),
    }
}

struct GzipMessageDecoder {
    decoder: Box<dyn RowDecoder>,
    /// The decompressed bytes in the open batch.
    expanded: usize,
}

#[cold]
fn decompress(payload: &[u8]) -> std::result::Result<Vec<u8>, Box<DecodeError>> {
    let mut plain = Vec::new();
    let reason = match MultiGzDecoder::new(payload).take(LINE_BYTES as u64 + 1).read_to_end(&mut plain) {
        Ok(length) if length <= LINE_BYTES => return Ok(plain),
        Ok(_) => format!("the gzip message is longer than {} MiB when decompressed", LINE_BYTES >> 20),
        Err(error) => format!("the gzip message is damaged: {error}"),
    };
    Err(Box::new(DecodeError::new(0, 0, None, reason, &plain)))
}

impl RowDecoder for GzipMessageDecoder {
    fn decode(&mut self, input: &[u8], last: bool) -> DecodeProgress {
        self.decoder.decode(input, last)
    }

    fn decode_record(
        &mut self,
        payload: &[u8],
        nulled: &mut NulledFieldErrors,
    ) -> std::result::Result<usize, Box<DecodeError>> {
        if !payload.starts_with(SIGNATURE) {
            return self.decoder.decode_record(payload, nulled);
        }
        let plain = decompress(payload);
        self.expanded += plain.as_ref().map_or(BATCH_BYTES, Vec::len);
        self.decoder.decode_record(&plain?, nulled)
    }

    fn is_full(&self) -> bool {
        self.expanded >= BATCH_BYTES || self.decoder.is_full()
    }

    fn announce(&mut self, topic: &[u8], received_ms: i64) {
        self.decoder.announce(topic, received_ms);
    }

    fn state(&self) -> Option<String> {
        self.decoder.state()
    }

    fn restore(&mut self, state: &str) -> Result<()> {
        self.decoder.restore(state)
    }

    fn notes(&mut self) -> Vec<String> {
        self.decoder.notes()
    }

    fn rows(&self) -> usize {
        self.decoder.rows()
    }

    fn take(&mut self) -> Result<RecordBatch> {
        self.expanded = 0;
        self.decoder.take()
    }

    fn on_error(&self) -> OnError {
        self.decoder.on_error()
    }
}
