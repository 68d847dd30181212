//! Bounds the memory of decoded rows. A few bytes of input can fill many columns with NULLs or repeat a long name, so the size
//! of the input is no measure.

use super::column::{DecoderColumn, ValueBuffers};
use crate::field_error::{FieldParseError, FieldParseResult, problem};
use crate::frame::BATCH_BYTES;

/// A batch is full when its columns have this size.
pub const DECODED_BATCH_BYTES: usize = 8 << 20;
/// The most by which one record may expand, beyond [`FREE_EXPANSION`].
const EXPANSION_BYTES_MAX: usize = 32 << 20;
/// The factor by which input without NULLs and repetitions may expand: `1,` becomes eight bytes.
const FREE_EXPANSION: usize = 4;
/// The columns are measured after this many bytes of input.
pub const METER_INTERVAL_BYTES: usize = 16 << 10;

/// Decides when a batch is full, and rarely measures its columns to do so.
#[derive(Default)]
pub struct BatchMeter {
    next_check_bytes: usize,
}

impl BatchMeter {
    /// `input_bytes` have been decoded into the batch.
    #[inline(always)]
    pub fn is_full(&mut self, input_bytes: usize, columns: &[DecoderColumn]) -> bool {
        input_bytes >= self.next_check_bytes && self.measure(input_bytes, columns)
    }

    #[cold]
    fn measure(&mut self, input_bytes: usize, columns: &[DecoderColumn]) -> bool {
        if input_bytes >= BATCH_BYTES || count_bytes(columns) >= DECODED_BATCH_BYTES {
            return true;
        }
        self.next_check_bytes = BATCH_BYTES.min(input_bytes + METER_INTERVAL_BYTES);
        false
    }
}

/// Sums the expansion of one record.
#[derive(Default)]
pub struct RecordExpansion(usize);

impl RecordExpansion {
    #[inline]
    pub fn add(&mut self, decoded_bytes: usize, input_bytes: usize) -> FieldParseResult<()> {
        self.0 += decoded_bytes.saturating_sub(FREE_EXPANSION * input_bytes);
        check_expansion(self.0)
    }
}

/// Rejects a record that would expand by this many bytes.
#[inline]
pub fn check_expansion(bytes: usize) -> FieldParseResult<()> {
    if bytes <= EXPANSION_BYTES_MAX { Ok(()) } else { Err(describe_excess()) }
}

/// Rejects a message that has added too many ROW values to the items of an ARRAY or a MAP.
#[inline]
pub fn check_items(items: &DecoderColumn) -> FieldParseResult<()> {
    check_expansion(
        items.len.saturating_mul(items.width.saturating_sub(size_of::<i128>())).saturating_sub(DECODED_BATCH_BYTES),
    )
}

#[cold]
fn describe_excess() -> Box<FieldParseError> {
    problem(format!(
        "the record would take more than {} MiB when decoded; send it in parts, or declare fewer columns",
        EXPANSION_BYTES_MAX >> 20
    ))
}

/// The bytes that each row takes in these columns, even if all its values are NULL.
pub fn sum_widths(columns: &[DecoderColumn]) -> usize {
    columns.iter().map(|column| column.width).sum()
}

/// The approximate size of the values in these columns.
pub fn count_bytes(columns: &[DecoderColumn]) -> usize {
    columns.iter().map(count_column_bytes).sum()
}

fn count_column_bytes(column: &DecoderColumn) -> usize {
    let fixed = column.len * column.width;
    match &column.values {
        ValueBuffers::String(values) | ValueBuffers::Bytes(values) => fixed + values.bytes.len(),
        ValueBuffers::Row { fields, owed, .. } => count_bytes(fields) + owed * column.width,
        ValueBuffers::Array { items, .. } => fixed + count_column_bytes(items),
        ValueBuffers::Map { keys, values, .. } => fixed + count_column_bytes(keys) + count_column_bytes(values),
        _ => fixed,
    }
}
