//! The contract between row encoders and sinks.

use crate::error::Result;
use arrow_array::RecordBatch;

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
