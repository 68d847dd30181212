//! Builds requests from concatenated encoded rows. A request exceeds its size limit only if a single row does.

use super::options::WebSinkOptions;
use super::{DeliveryPayload, PayloadBuilder};
use crate::RejectedRows;
use crate::error::Result;
use arrow_array::RecordBatch;
use ef_proto::schema::Schema;
use std::collections::HashMap;

/// Encoded rows that are sent together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EncodedRows {
    bytes: Vec<u8>,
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
    fn start(&self, row: usize) -> usize {
        if row == 0 { 0 } else { self.ends[row - 1] }
    }

    /// The bytes of a row.
    pub fn row(&self, row: usize) -> &[u8] {
        &self.bytes[self.start(row)..self.ends[row]]
    }

    /// The concatenated bytes of these distinct rows, which are in ascending order.
    pub fn concat(&self, rows: &[usize]) -> Vec<u8> {
        if rows.len() == self.ends.len() {
            return self.bytes.clone();
        }
        rows.iter().map(|row| self.row(*row)).collect::<Vec<_>>().concat()
    }

    /// Removes the rows from `row` on, and returns them.
    fn split_off(&mut self, row: usize) -> EncodedRows {
        let start = self.start(row);
        let ends = self.ends.drain(row..).map(|end| end - start).collect();
        EncodedRows { bytes: self.bytes.split_off(start), ends }
    }

    /// Removes the rows that `keep` is false for.
    fn retain(&mut self, mut keep: impl FnMut(usize) -> bool) {
        let mut start = 0;
        let mut kept = 0;
        let mut bytes = 0;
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

    /// Sets the processing time of the rows that follow.
    fn on_clock(&mut self, _now_ms: i64) {}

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
    schema: Schema,
    rows: EncodedRows,
    /// The newest row of each key in `rows`, and the rows that it has replaced.
    newest: HashMap<Vec<u8>, usize>,
    replaced: Vec<usize>,
    /// Number of leading rows after which a request may end: all but a trailing -U.
    separable: usize,
    rejected: RejectedRows,
}

impl<E: RequestRowEncoder> EncodedRowBuffer<E> {
    pub fn new(encoder: E, common: &WebSinkOptions, schema: &Schema, rejected: RejectedRows) -> EncodedRowBuffer<E> {
        let (rows, newest, replaced) = Default::default();
        let common = common.clone();
        let schema = schema.clone();
        EncodedRowBuffer { encoder, common, schema, rows, newest, replaced, separable: 0, rejected }
    }

    /// Appends a row. Err: why the service cannot store it.
    fn push(&mut self, batch: &E::Batch<'_>, row: usize) -> std::result::Result<(), String> {
        let before = self.rows.bytes.len();
        self.encoder.row(batch, row, &mut self.rows.bytes).inspect_err(|_| self.rows.bytes.truncate(before))?;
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

    fn is_overfull(&self) -> bool {
        self.rows.rows() > self.common.rows_max || self.rows.bytes() > self.common.bytes_max
    }

    /// Takes the first `count` rows as a request, without those that were replaced. None: no row is left of them.
    fn take_first(&mut self, count: usize) -> Option<EncodedRows> {
        let rest = self.rows.split_off(count);
        let mut rows = std::mem::replace(&mut self.rows, rest);
        if !self.replaced.is_empty() {
            self.replaced.sort_unstable();
            rows.retain(|row| self.replaced.binary_search(&row).is_err());
        }
        let renumber = |row: &mut usize| row.checked_sub(count).map(|number| *row = number).is_some();
        self.replaced.retain_mut(renumber);
        self.newest.retain(|_, row| renumber(row));
        self.separable = 0;
        (rows.rows() > 0).then_some(rows)
    }
}

impl<E: RequestRowEncoder> PayloadBuilder for EncodedRowBuffer<E> {
    type Parcel = EncodedRows;

    fn write(&mut self, batch: &RecordBatch, send: &mut dyn FnMut(EncodedRows) -> Result<()>) -> Result<()> {
        let prepared = self.encoder.prepare(batch)?;
        for row in 0..batch.num_rows() {
            let is_replaced = self.encoder.is_replaced(&prepared, row);
            if is_replaced {
                // An earlier -U whose +U was filtered out does not wait for this row.
                self.separable = self.rows.ends.len();
            }
            if let Err(why) = self.push(&prepared, row) {
                self.rejected.reject_as_json(&self.schema, batch, row, &why)?;
            }

            // A row that does not fit starts the next request.
            if self.is_overfull() && self.separable > 0 {
                self.take_first(self.separable).map_or(Ok(()), &mut *send)?;
            }

            if !is_replaced {
                self.separable = self.rows.ends.len();
                if self.is_full() {
                    self.take().map_or(Ok(()), &mut *send)?;
                }
            }
        }
        Ok(())
    }

    fn waiting(&self) -> Option<usize> {
        (self.rows.rows() > 0).then(|| self.rows.bytes())
    }

    fn take(&mut self) -> Option<EncodedRows> {
        self.take_first(self.rows.ends.len())
    }

    fn on_clock(&mut self, now_ms: i64) {
        self.encoder.on_clock(now_ms);
    }

    fn rejected(&self) -> &RejectedRows {
        &self.rejected
    }
}

#[cfg(test)]
mod tests;
