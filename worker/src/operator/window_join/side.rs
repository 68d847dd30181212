//! The rows that a window join buffers for one input (side) in one window, and their layout in the state store.
//!
//! Key (big endian): key group u16 ‖ side u8 ‖ window end i64 ‖ window start i64 ‖ sequence u64. Times have their sign
//! bit flipped so that they sort. Value: a chunk of rows of that key group, window and side, each as a length (u32
//! little endian) and the row in Arrow's row format. Chunks are never modified, and are deleted when their window has
//! fired.

use crate::error::{Error, ErrorContext, Result};
use crate::frame::BATCH_ROWS;
use crate::keys::hash_rows;
use crate::state::KeyedStateStore;
use arrow_array::{ArrayRef, RecordBatch};
use arrow_row::{RowConverter, SortField};
use arrow_schema::SchemaRef;
use arrow_select::concat::concat_batches;
use bytes::{Buf, BufMut};
use ef_proto::keys::key_group;

/// Identifies a window by its end and start, in that order so that windows sort in the order in which they fire.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WindowId {
    pub end_ms: i64,
    pub start_ms: i64,
}

impl WindowId {
    /// Whether the window's last millisecond is `time_ms` or before.
    pub fn has_ended_by(self, time_ms: i64) -> bool {
        self.end_ms.saturating_sub(1) <= time_ms
    }
}

pub const KEY_BYTES: usize = 27;
/// The state store key of one chunk of a window join's rows.
pub type WindowJoinStoreKey = [u8; KEY_BYTES];

/// The buffered rows of one join input in one window, in memory and in the state store.
#[derive(Default)]
pub struct WindowJoinSide {
    /// Rows that are not in the store yet.
    pub unwritten_batches: Vec<RecordBatch>,
    /// Rows that are both in memory and in the store.
    pub written_batches: Vec<RecordBatch>,
    /// (key group, sequence) of the chunks in the store.
    pub stored_chunks: Vec<(u16, u64)>,
    /// Whether some of the rows were freed from memory and exist only in the state store.
    pub has_evicted_rows: bool,
    pub bytes: usize,
}

impl WindowJoinSide {
    /// Adds rows. Small batches are merged with others of similar size, so each row is copied O(log n) times and small
    /// batches do not pile up.
    pub fn push(&mut self, batch: RecordBatch) -> Result<()> {
        self.bytes += batch.get_array_memory_size();
        self.unwritten_batches.push(batch);
        while let [.., previous, last] = &self.unwritten_batches[..]
            && previous.num_rows() <= 2 * last.num_rows()
            && previous.num_rows() + last.num_rows() <= BATCH_ROWS
        {
            let merged = concat_batches(last.schema_ref(), [previous, last]).internal(|| "merging batches".into())?;
            let unmerged_bytes = previous.get_array_memory_size() + last.get_array_memory_size();
            self.bytes = self.bytes.saturating_sub(unmerged_bytes) + merged.get_array_memory_size();
            self.unwritten_batches.truncate(self.unwritten_batches.len() - 2);
            self.unwritten_batches.push(merged);
        }
        Ok(())
    }

    /// Frees the rows in memory, all of which must have been written to the store.
    pub fn evict_written_rows(&mut self) {
        self.has_evicted_rows |= !self.written_batches.is_empty();
        self.written_batches = Vec::new();
        self.bytes = 0;
    }

    /// The number of rows in memory.
    pub fn row_count(&self) -> usize {
        self.written_batches.iter().chain(&self.unwritten_batches).map(RecordBatch::num_rows).sum()
    }

    /// Removes all in-memory rows and returns them as one batch.
    pub fn take_rows(&mut self, schema: &SchemaRef) -> Result<RecordBatch> {
        let mut batches = std::mem::take(&mut self.written_batches);
        batches.append(&mut self.unwritten_batches);
        self.bytes = 0;
        if batches.len() == 1 {
            return Ok(batches.remove(0));
        }
        concat_batches(schema, &batches).internal(|| "cannot concatenate the batches of a window".into())
    }
}

/// Encodes the rows of one window join input for the state store, and decodes them again.
pub struct WindowJoinCodec {
    side: u8,
    /// The columns whose hash determines a row's key group; never empty.
    key_columns: Vec<usize>,
    pub schema: SchemaRef,
    converter: RowConverter,
    max_parallelism: u16,
    /// This and the following buffers are reused for each batch.
    hashes: Vec<u64>,
    rows_by_key_group: Vec<(u16, u32)>,
    value: Vec<u8>,
}

impl WindowJoinCodec {
    pub fn new(side: u8, key_columns: Vec<usize>, schema: SchemaRef, max_parallelism: u16) -> Result<WindowJoinCodec> {
        let fields = schema.fields().iter().map(|field| SortField::new(field.data_type().clone())).collect();
        let converter = RowConverter::new(fields)
            .internal(|| "cannot prepare the encoding for the rows of a window join".into())?;
        Ok(WindowJoinCodec {
            side,
            key_columns,
            schema,
            converter,
            max_parallelism,
            hashes: Vec::new(),
            rows_by_key_group: Vec::new(),
            value: Vec::new(),
        })
    }

    pub fn encode_store_key(&self, key_group: u16, window: WindowId, sequence: u64) -> WindowJoinStoreKey {
        let mut key = [0u8; KEY_BYTES];
        let mut writer = key.as_mut_slice();
        writer.put_u16(key_group);
        writer.put_u8(self.side);
        writer.put_u64(encode_sortable_time(window.end_ms));
        writer.put_u64(encode_sortable_time(window.start_ms));
        writer.put_u64(sequence);
        key
    }

    /// Writes the rows of `batch` as one chunk per key group, and calls `on_chunk_written` with each chunk's key group
    /// and sequence number.
    pub fn write_chunks(
        &mut self,
        batch: &RecordBatch,
        window: WindowId,
        next_sequence: &mut u64,
        store: &mut dyn KeyedStateStore,
        mut on_chunk_written: impl FnMut(u16, u64),
    ) -> Result<()> {
        let keys: Vec<ArrayRef> = self.key_columns.iter().map(|column| batch.column(*column).clone()).collect();
        hash_rows(&keys, &mut self.hashes)?;
        self.rows_by_key_group.clear();
        let groups = self.hashes.iter().map(|hash| key_group(*hash, self.max_parallelism));
        self.rows_by_key_group.extend(groups.zip(0u32..));
        self.rows_by_key_group.sort_unstable();

        let rows = self.converter.convert_columns(batch.columns()).internal(|| "encoding rows".into())?;
        for chunk in self.rows_by_key_group.chunk_by(|(group, _), (next_group, _)| group == next_group) {
            self.value.clear();
            for (_, row) in chunk {
                let row = rows.row(*row as usize);
                self.value.extend((row.as_ref().len() as u32).to_le_bytes());
                self.value.extend(row.as_ref());
            }

            let (group, _) = chunk[0];
            store.put(&self.encode_store_key(group, window, *next_sequence), &self.value)?;
            on_chunk_written(group, *next_sequence);
            *next_sequence += 1;
        }
        Ok(())
    }

    /// The key hash of each row in concatenated chunks.
    pub fn hash_chunks(&self, chunks: &[u8]) -> Result<Vec<u64>> {
        let mut hashes = Vec::new();
        let mut batch_hashes = Vec::new();
        for batch in self.decode_chunks(chunks)? {
            let keys: Vec<ArrayRef> = self.key_columns.iter().map(|column| batch.column(*column).clone()).collect();
            hash_rows(&keys, &mut batch_hashes)?;
            hashes.extend_from_slice(&batch_hashes);
        }
        Ok(hashes)
    }

    /// Decodes the rows of concatenated chunks.
    pub fn decode_chunks(&self, mut chunks: &[u8]) -> Result<Vec<RecordBatch>> {
        let parser = self.converter.parser();
        let mut batches = Vec::new();
        while !chunks.is_empty() {
            let mut rows = Vec::new();
            while rows.len() < BATCH_ROWS && !chunks.is_empty() {
                let length = chunks.try_get_u32_le().map_err(|_| truncated_chunk_error())? as usize;
                rows.push(parser.parse(chunks.split_off(..length).ok_or_else(truncated_chunk_error)?));
            }

            let columns = self
                .converter
                .convert_rows(rows)
                .corrupt(|| "cannot decode the rows of a window join in the state".into())?;
            let batch = RecordBatch::try_new(self.schema.clone(), columns);
            batches.push(batch.corrupt(|| "cannot decode the rows of a window join in the state".into())?);
        }
        Ok(batches)
    }
}

/// The parts of a [`WindowJoinStoreKey`].
pub struct ParsedStoreKey {
    pub key_group: u16,
    pub side: u8,
    pub window: WindowId,
    pub sequence: u64,
}

pub fn parse_store_key(mut key: &[u8]) -> Result<ParsedStoreKey> {
    if key.len() != KEY_BYTES {
        return Err(Error::corrupt(format!("a window join's state has a key of {} bytes, not {KEY_BYTES}", key.len())));
    }

    let key_group = key.get_u16();
    let side = key.get_u8();
    if side > 1 {
        return Err(Error::corrupt(format!("a window join's state has rows of input {side}, not 0 or 1")));
    }

    let end_ms = decode_sortable_time(key.get_u64());
    let start_ms = decode_sortable_time(key.get_u64());
    Ok(ParsedStoreKey { key_group, side, window: WindowId { end_ms, start_ms }, sequence: key.get_u64() })
}

fn truncated_chunk_error() -> Error {
    Error::corrupt("rows of a window join in the state are cut short")
}

fn encode_sortable_time(time: i64) -> u64 {
    time as u64 ^ (1 << 63)
}

fn decode_sortable_time(time: u64) -> i64 {
    (time ^ (1 << 63)) as i64
}
