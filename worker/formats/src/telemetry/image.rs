//! `image`: a message is one image file, and the value of the only column.

use crate::decode::{DecodeError, DecodeProgress, DecodeStopReason, NulledFieldErrors, RowDecoder};
use crate::error::{ErrorContext, Result};
use arrow_array::RecordBatch;
use arrow_array::builder::{ArrayBuilder, BinaryBuilder};
use arrow_schema::SchemaRef;
use ef_columns::images::batch_images;
use ef_proto::connector::OnError;
use ef_proto::schema::Schema;
use ef_vision::ImageHeader;
use std::sync::Arc;

pub(super) struct ImageDecoder {
    schema: SchemaRef,
    images: BinaryBuilder,
    on_error: OnError,
}

impl ImageDecoder {
    pub fn new(schema: &Schema, on_error: OnError) -> ImageDecoder {
        ImageDecoder { schema: schema.to_arrow(), images: BinaryBuilder::new(), on_error }
    }
}

impl RowDecoder for ImageDecoder {
    fn decode(&mut self, input: &[u8], last: bool) -> DecodeProgress {
        let stop = match last.then(|| ImageHeader::read(input)) {
            None => DecodeStopReason::Input,
            Some(Ok(_)) => {
                self.images.append_value(input);
                DecodeStopReason::Input
            }
            // The bad row has no bytes of the image, so that it may leave the site.
            Some(Err(cause)) => DecodeStopReason::Bad(DecodeError::new(0, 0, None, cause, b"")),
        };

        DecodeProgress {
            consumed: if last { input.len() } else { 0 },
            lines: 0,
            stop,
            nulled: NulledFieldErrors::default(),
        }
    }

    fn is_full(&self) -> bool {
        self.rows() >= batch_images()
    }

    /// Images are not expanded, so the size of the input bounds the batch.
    fn count_bytes(&self) -> usize {
        0
    }

    fn rows(&self) -> usize {
        self.images.len()
    }

    fn take(&mut self) -> Result<RecordBatch> {
        RecordBatch::try_new(self.schema.clone(), vec![Arc::new(self.images.finish())])
            .internal(|| "the rows of images".into())
    }

    fn on_error(&self) -> OnError {
        self.on_error
    }
}
