//! Builds requests from concatenated encoded rows, for services that accept or reject each row separately.

use super::options::WebSinkOptions;
use super::{DeliveryPayload, PayloadBuilder};
use crate::error::{Error, Result};
use arrow_array::RecordBatch;
use ef_proto::connector::OnClientError;
use std::collections::HashMap;

/// Encoded rows that are sent together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EncodedRows {
    pub bytes: Vec<u8>,
    /// Where each row ends in `bytes`.
    ends: Vec<usize>,
}

impl DeliveryPayload for EncodedRows {
    fn bytes(&self) -> usize {
        self.bytes.len()
    }

    fn rows(&self) -> u64 {
        self.ends.len() as u64
    }
}

impl EncodedRows {
    #[cfg(test)]
    pub fn push(&mut self, row: &[u8]) {
        self.bytes.extend_from_slice(row);
        self.ends.push(self.bytes.len());
    }

    fn start(&self, row: usize) -> usize {
        if row == 0 { 0 } else { self.ends[row - 1] }
    }

    /// The bytes of a row. None: the index is out of range.
    pub fn get(&self, row: usize) -> Option<&[u8]> {
        let end = *self.ends.get(row)?;
        Some(&self.bytes[self.start(row)..end])
    }

    /// Removes the rows that `keep` is false for.
    pub fn retain(&mut self, mut keep: impl FnMut(usize) -> bool) {
        let (mut start, mut kept, mut bytes) = (0, 0, 0);
        for row in 0..self.ends.len() {
            let end = self.ends[row];
            if keep(row) {
                self.bytes.copy_within(start..end, bytes);
                bytes += end - start;
                self.ends[kept] = bytes;
                kept += 1;
            }
            start = end;
        }
        self.bytes.truncate(bytes);
        self.ends.truncate(kept);
    }
}

/// Encodes one row as part of a request.
pub(crate) trait RequestRowEncoder: Send {
    /// Per-batch state that is prepared before the rows are encoded.
    type Batch<'a>;

    fn prepare<'a>(&mut self, batch: &'a RecordBatch) -> Result<Self::Batch<'a>>;

    /// Appends a row. Err: the service cannot store it; the message names the column and the value.
    fn row(&mut self, batch: &Self::Batch<'_>, row: usize, out: &mut Vec<u8>) -> std::result::Result<(), String>;

    /// The key of the last encoded row, which replaces an earlier row with that key in the same request. None: every row is sent.
    fn key(&self) -> Option<&[u8]> {
        None
    }

    /// Whether the next row replaces this one, as +U does after -U. A request must not end between the two.
    fn is_replaced(&self, _: &Self::Batch<'_>, _row: usize) -> bool {
        false
    }
}

/// Buffers a sink's encoded rows for its next request to a web service.
pub(crate) struct EncodedRowBuffer<E> {
    encoder: E,
    common: WebSinkOptions,
    /// The table's name, used in error and log messages.
    table: String,
    rows: EncodedRows,
    /// The newest row of each key in `rows`, and the rows that it has replaced.
    newest: HashMap<Vec<u8>, usize>,
    replaced: Vec<usize>,
    rows_dropped: u64,
}

impl<E: RequestRowEncoder> EncodedRowBuffer<E> {
    pub fn new(encoder: E, common: &WebSinkOptions, table: &str) -> EncodedRowBuffer<E> {
        let (rows, newest, replaced) = Default::default();
        EncodedRowBuffer {
            encoder,
            common: common.clone(),
            table: table.to_owned(),
            rows,
            newest,
            replaced,
            rows_dropped: 0,
        }
    }

    fn push(&mut self, batch: &E::Batch<'_>, row: usize) -> Result<()> {
        let before = self.rows.bytes.len();
        if let Err(what) = self.encoder.row(batch, row, &mut self.rows.bytes) {
            self.rows.bytes.truncate(before);
            let why = format!("table `{}`: {what}", self.table);
            if self.common.on_refusal == OnClientError::Fail {
                return Err(Error::invalid(why));
            }
            self.rows_dropped += 1;
            // Every batch may have a rejected row, so log at exponentially growing intervals.
            if self.rows_dropped.is_power_of_two() {
                tracing::warn!("{why}; {} such rows are dropped so far", self.rows_dropped);
            }
            return Ok(());
        }
        if let Some(key) = self.encoder.key() {
            let at = self.rows.ends.len();
            match self.newest.get_mut(key) {
                Some(newest) => self.replaced.push(std::mem::replace(newest, at)),
                None => drop(self.newest.insert(key.to_vec(), at)),
            }
        }
        self.rows.ends.push(self.rows.bytes.len());
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.rows.rows() >= self.common.rows_max || self.rows.bytes() >= self.common.bytes_max
    }
}

impl<E: RequestRowEncoder> PayloadBuilder for EncodedRowBuffer<E> {
    type Parcel = EncodedRows;

    fn write(&mut self, batch: &RecordBatch, send: &mut dyn FnMut(EncodedRows) -> Result<()>) -> Result<()> {
        let prepared = self.encoder.prepare(batch)?;
        for row in 0..batch.num_rows() {
            self.push(&prepared, row)?;
            if self.is_full() && !self.encoder.is_replaced(&prepared, row) {
                self.take().map_or(Ok(()), &mut *send)?;
            }
        }
        Ok(())
    }

    fn waiting(&self) -> Option<usize> {
        (self.rows.rows() > 0).then(|| self.rows.bytes())
    }

    fn take(&mut self) -> Option<EncodedRows> {
        self.newest.clear();
        let mut rows = std::mem::take(&mut self.rows);
        if !self.replaced.is_empty() {
            self.replaced.sort_unstable();
            rows.retain(|row| self.replaced.binary_search(&row).is_err());
            self.replaced.clear();
        }
        (rows.rows() > 0).then_some(rows)
    }

    fn rows_dropped(&self) -> u64 {
        self.rows_dropped
    }
}

#[cfg(test)]
mod tests;
