//! Replaces the images of sampled rows, which are too large for a heartbeat and may have to stay at their site.

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BinaryArray, RecordBatch};
use ef_columns::images::DetectionsReader;
use ef_proto::schema::Schema;
use ef_vision::{Canvas, ImageKind, RgbImage};
use std::sync::Arc;

const SIDE: usize = 480;
const QUALITY: u8 = 70;

/// Returns a batch of one row with each image as a small JPEG that shows the row's DETECTIONS. Unless `shows_images`, its
/// BYTES are empty.
pub fn with_thumbnails(row: &RecordBatch, schema: &Schema, shows_images: bool) -> RecordBatch {
    let detections = schema.fields.iter().rposition(|field| field.ty.is_detections());
    let objects = detections.and_then(|at| DetectionsReader::new(row.column(at)).get(0)).unwrap_or_default();
    let thumbnail = |bytes: &[u8]| {
        let _permit = ef_columns::images::reserve_pixels(bytes);
        let mut canvas = Canvas::new(RgbImage::decode(bytes).ok()?.thumbnail(SIDE));
        objects.iter().for_each(|object| canvas.object(object));
        Some(canvas.finish().encode(ImageKind::Jpeg, QUALITY))
    };

    let replaced = |column: &ArrayRef| -> ArrayRef {
        let Some(bytes) = column.as_binary_opt::<i32>().filter(|bytes| bytes.is_valid(0)) else {
            return column.clone();
        };
        match shows_images.then(|| thumbnail(bytes.value(0))) {
            Some(None) => column.clone(),
            small => Arc::new(BinaryArray::from_iter_values([small.flatten().unwrap_or_default()])),
        }
    };
    RecordBatch::try_new(row.schema(), row.columns().iter().map(replaced).collect()).expect("the types are unchanged")
}
