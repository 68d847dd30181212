//! The rows of one side of one window, in memory and in the store, and their state layout.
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
use bytes::Buf;
use ef_proto::keys::key_group;

/// Identifies a window by its end and start, in that order so that windows sort in the order in which they fire.
pub type WindowId = (i64, i64);

pub const KEY_BYTES: usize = 27;
/// The state store key of one chunk of a window join's rows.
pub type WindowJoinStoreKey = [u8; KEY_BYTES];

/// The buffered rows of one join input in one window, in memory and in the state store.
#[derive(Default)]
pub struct WindowJoinSide {
    /// Rows that are not in the store yet.
    pub fresh: Vec<RecordBatch>,
    /// Rows that are both in memory and in the store.
    pub kept: Vec<RecordBatch>,
    /// (key group, sequence) of the chunks in the store.
    pub stored: Vec<(u16, u64)>,
    /// Whether some of the rows were freed from memory and exist only in the state store.
    pub evicted: bool,
    pub bytes: usize,
}

impl WindowJoinSide {
    /// Adds rows. Small batches are merged with others of similar size, so each row is copied O(log n) times and small
    /// batches do not pile up.
    pub fn push(&mut self, batch: RecordBatch) -> Result<()> {
        self.bytes += batch.get_array_memory_size();
        self.fresh.push(batch);
        while let [.., before, last] = &self.fresh[..]
            && before.num_rows() <= 2 * last.num_rows()
            && before.num_rows() + last.num_rows() <= BATCH_ROWS
        {
            let merged = concat_batches(last.schema_ref(), [before, last]).internal(|| "merging batches".into())?;
            let old = before.get_array_memory_size() + last.get_array_memory_size();
            self.bytes = self.bytes.saturating_sub(old) + merged.get_array_memory_size();
            self.fresh.truncate(self.fresh.len() - 2);
            self.fresh.push(merged);
        }
        Ok(())
    }

    /// The number of rows in memory.
    pub fn rows(&self) -> usize {
        self.kept.iter().chain(&self.fresh).map(RecordBatch::num_rows).sum()
    }

    /// Removes all in-memory rows and returns them as one batch.
    pub fn take_rows(&mut self, schema: &SchemaRef) -> Result<RecordBatch> {
        let mut batches = std::mem::take(&mut self.kept);
        batches.append(&mut self.fresh);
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
    keys: Vec<usize>,
    pub schema: SchemaRef,
    converter: RowConverter,
    max_parallelism: u16,
    hashes: Vec<u64>,
    order: Vec<(u16, u32)>,
    value: Vec<u8>,
}

impl WindowJoinCodec {
    pub fn new(side: u8, keys: Vec<usize>, schema: SchemaRef, max_parallelism: u16) -> Result<WindowJoinCodec> {
        let fields = schema.fields().iter().map(|field| SortField::new(field.data_type().clone())).collect();
        let converter = RowConverter::new(fields)
            .internal(|| "cannot prepare the encoding for the rows of a window join".into())?;
        let (hashes, order, value) = Default::default();
        Ok(WindowJoinCodec { side, keys, schema, converter, max_parallelism, hashes, order, value })
    }

    pub fn key(&self, group: u16, window: WindowId, sequence: u64) -> WindowJoinStoreKey {
        let mut key = [0; KEY_BYTES];
        key[..2].copy_from_slice(&group.to_be_bytes());
        key[2] = self.side;
        key[3..11].copy_from_slice(&flip(window.0).to_be_bytes());
        key[11..19].copy_from_slice(&flip(window.1).to_be_bytes());
        key[19..].copy_from_slice(&sequence.to_be_bytes());
        key
    }

    /// Writes the rows of `batch` as one chunk per key group, and calls `stored` with each chunk's key group and sequence number.
    pub fn put(
        &mut self,
        batch: &RecordBatch,
        window: WindowId,
        sequence: &mut u64,
        store: &mut dyn KeyedStateStore,
        mut stored: impl FnMut(u16, u64),
    ) -> Result<()> {
        let keys: Vec<ArrayRef> = self.keys.iter().map(|column| batch.column(*column).clone()).collect();
        hash_rows(&keys, &mut self.hashes)?;
        self.order.clear();
        let groups = self.hashes.iter().map(|hash| key_group(*hash, self.max_parallelism));
        self.order.extend(groups.zip(0u32..));
        self.order.sort_unstable();

        let rows = self.converter.convert_columns(batch.columns()).internal(|| "encoding rows".into())?;
        for run in self.order.chunk_by(|a, b| a.0 == b.0) {
            self.value.clear();
            for (_, row) in run {
                let row = rows.row(*row as usize);
                self.value.extend((row.as_ref().len() as u32).to_le_bytes());
                self.value.extend(row.as_ref());
            }
            let group = run[0].0;
            store.put(&self.key(group, window, *sequence), &self.value)?;
            stored(group, *sequence);
            *sequence += 1;
        }
        Ok(())
    }

    /// Decodes the rows of concatenated chunks.
    pub fn decode(&self, mut chunks: &[u8]) -> Result<Vec<RecordBatch>> {
        let broken = || Error::corrupt("rows of a window join in the state are cut short");
        let parser = self.converter.parser();
        let mut batches = Vec::new();
        while !chunks.is_empty() {
            let mut rows = Vec::new();
            while rows.len() < BATCH_ROWS && !chunks.is_empty() {
                let length = chunks.try_get_u32_le().map_err(|_| broken())? as usize;
                rows.push(parser.parse(chunks.split_off(..length).ok_or_else(broken)?));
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

/// Parses a store key into (key group, side, window, sequence).
pub fn parse_key(key: &[u8]) -> Result<(u16, u8, WindowId, u64)> {
    let key: &WindowJoinStoreKey = key.try_into().map_err(|_| {
        Error::corrupt(format!("a window join's state has a key of {} bytes, not {KEY_BYTES}", key.len()))
    })?;
    let long = |at: usize| u64::from_be_bytes(key[at..at + 8].try_into().expect("8 of 27 bytes"));
    if key[2] > 1 {
        return Err(Error::corrupt(format!("a window join's state has rows of input {}, not 0 or 1", key[2])));
    }
    Ok((u16::from_be_bytes([key[0], key[1]]), key[2], (unflip(long(3)), unflip(long(11))), long(19)))
}

fn flip(time: i64) -> u64 {
    time as u64 ^ (1 << 63)
}

fn unflip(time: u64) -> i64 {
    (time ^ (1 << 63)) as i64
}
