//! Turns batches into Kafka records: which columns form the key and the value, and how the changes of an upsert are encoded.
//! Rows whose records Kafka is certain to refuse are rejected here, before they enter a checkpoint.

use super::record::KafkaProducerRecord;
use crate::error::{Error, Result};
use crate::format::encode::{RowEncoder, row_kinds};
use crate::{RejectedRows, SubtaskContext, format_factory};
use arrow_array::{Array, RecordBatch};
use arrow_buffer::NullBuffer;
use ef_proto::connector::{KafkaSinkOptions, OnClientError, TableFormat};
use ef_proto::schema::{Field, RowKind, Schema};
use std::cell::LazyCell;

/// Encodes rows as the keys and values of Kafka records.
pub struct KafkaRecordEncoder {
    key: Option<RecordPartEncoder>,
    value: RecordPartEncoder,
    /// In upsert mode a deleted row becomes a tombstone. So does the old row of an update, unless the new row follows
    /// at once: after a filter the new row may be missing.
    upsert: bool,
    /// Largest size of a record's key and value.
    bytes_max: usize,
    /// Whether the topic refuses records without a key. Evaluated at the first such record.
    is_compacted: LazyCell<bool, Box<dyn FnOnce() -> bool + Send>>,
    rejected: RejectedRows,
    table: String,
}

/// Encodes rows as either the keys or the values of Kafka records.
struct RecordPartEncoder {
    /// The encoded columns. None: all columns, including `_op`.
    columns: Option<Vec<usize>>,
    encoder: Box<dyn RowEncoder>,
    buffer: Vec<u8>,
    ends: Vec<usize>,
    /// With format 'raw': the index of its only column. NULL there gives an absent key or value, not an empty one.
    raw: Option<usize>,
    /// With format 'raw': the null mask of its column in the current batch.
    nulls: Option<NullBuffer>,
}

impl RecordPartEncoder {
    fn new(
        format: &TableFormat,
        schema: Schema,
        columns: Option<Vec<usize>>,
        changelog: bool,
        place: &SubtaskContext,
    ) -> Result<RecordPartEncoder> {
        let encoder = format_factory::encoder(format, &schema, changelog, place)?;
        let only = columns.as_ref().map_or(Some(0), |columns| columns.first().copied());
        let raw = only.filter(|_| matches!(format, TableFormat::Raw(_)));
        Ok(RecordPartEncoder { columns, encoder, buffer: Vec::new(), ends: Vec::new(), raw, nulls: None })
    }

    fn encode(&mut self, batch: &RecordBatch) -> Result<()> {
        self.buffer.clear();
        self.ends.clear();
        self.nulls = self.raw.and_then(|column| batch.column(column).logical_nulls());
        match &self.columns {
            None => self.encoder.encode_rows(batch, &mut self.buffer, &mut self.ends),
            Some(columns) => {
                let part = batch
                    .project(columns)
                    .map_err(|e| Error::invalid(format!("cannot select the columns of a Kafka record: {e}")))?;
                self.encoder.encode_rows(&part, &mut self.buffer, &mut self.ends)
            }
        }
    }

    fn row(&self, row: usize) -> Option<&[u8]> {
        let start = if row == 0 { 0 } else { self.ends[row - 1] };
        let is_null = self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(row));
        (!is_null).then(|| &self.buffer[start..self.ends[row]])
    }
}

impl KafkaRecordEncoder {
    /// `schema` excludes the row-kind column `_op`; `changelog`: batches have that column.
    pub fn new(
        options: &KafkaSinkOptions,
        schema: &Schema,
        changelog: bool,
        bytes_max: usize,
        place: &SubtaskContext,
    ) -> Result<KafkaRecordEncoder> {
        let table = &place.table;
        let at = |name: &String| {
            let found = schema.index_of(name);
            found.ok_or_else(|| Error::invalid(format!("table `{table}` has no column `{name}` for the key")))
        };
        let keys = options.key_fields.iter().map(at).collect::<Result<Vec<_>>>()?;
        let key = options.key_format.as_ref().map(|format| -> Result<RecordPartEncoder> {
            let bare = |at: &usize| {
                let field = &schema.fields[*at];
                let name = field.name.strip_prefix(&options.key_prefix).unwrap_or(&field.name);
                Field::new(name, field.ty.clone(), field.nullable)
            };
            RecordPartEncoder::new(
                format,
                Schema::new(keys.iter().map(bare).collect()),
                Some(keys.clone()),
                false,
                place,
            )
        });
        let key = key.transpose()?;
        let inside = |at: &usize| options.value_has_key || !keys.contains(at);
        let mut columns: Vec<usize> = (0..schema.len()).filter(inside).collect();
        let fields = columns.iter().map(|at| schema.fields[*at].clone()).collect();
        // Changelog formats need the kind of each row; other formats have no column for it.
        let with_op = changelog && !options.upsert;
        let whole = columns.len() == schema.len() && (with_op || !changelog);
        columns.extend(with_op.then_some(schema.len()));

        let value = RecordPartEncoder::new(
            &options.value_format,
            Schema::new(fields),
            (!whole).then_some(columns),
            with_op,
            place,
        )?;
        Ok(KafkaRecordEncoder {
            key,
            value,
            upsert: options.upsert,
            bytes_max,
            is_compacted: LazyCell::new(Box::new(|| false)),
            rejected: RejectedRows::new(OnClientError::Fail, place),
            table: table.clone(),
        })
    }

    /// Sets how to find out whether the topic is compacted. It is called at most once.
    pub fn check_compaction_with(&mut self, is_compacted: impl FnOnce() -> bool + Send + 'static) {
        self.is_compacted = LazyCell::new(Box::new(is_compacted));
    }

    /// The sink's rejected rows.
    pub fn rejected(&self) -> &RejectedRows {
        &self.rejected
    }

    /// Calls `f` with each record of the batch that is not rejected, in order.
    pub fn each(
        &mut self,
        batch: &RecordBatch,
        mut f: impl FnMut(KafkaProducerRecord<'_>) -> Result<()>,
    ) -> Result<()> {
        let kinds = if self.upsert && self.has_op(batch) { Some(row_kinds(batch)?) } else { None };
        if let Some(key) = &mut self.key {
            key.encode(batch)?;
        }

        self.value.encode(batch)?;
        for row in 0..batch.num_rows() {
            let kind = |row: usize| kinds.as_ref().and_then(|kinds| kinds.get(row).copied());
            let replaced = |key: &RecordPartEncoder| {
                kind(row + 1) == Some(RowKind::UpdateAfter) && key.row(row) == key.row(row + 1)
            };
            let deleted = match (kind(row), &self.key) {
                (Some(RowKind::UpdateBefore), Some(key)) if replaced(key) => continue,
                (kind, _) => matches!(kind, Some(RowKind::Delete | RowKind::UpdateBefore)),
            };
            let value = if deleted { None } else { self.value.row(row) };
            let record = KafkaProducerRecord { key: self.key.as_ref().and_then(|key| key.row(row)), value };
            if record.bytes() > self.bytes_max {
                self.too_large(record)?;
            } else if record.key.is_none() && *self.is_compacted {
                self.lacks_key(record)?;
            } else {
                f(record)?;
            }
        }
        Ok(())
    }

    fn has_op(&self, batch: &RecordBatch) -> bool {
        batch.schema_ref().fields().last().is_some_and(|field| field.name() == ef_proto::schema::OP_COLUMN)
    }

    #[cold]
    fn too_large(&self, record: KafkaProducerRecord<'_>) -> Result<()> {
        let beginning = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(100)]).into_owned();
        let shown = match (record.key, record.value) {
            (Some(key), _) => format!("with the key {}", beginning(key)),
            (None, value) => format!("that begins {}", beginning(value.unwrap_or_default())),
        };
        let why = format!(
            "table `{}`: a row {shown} makes a record of {} bytes, more than {} bytes; \
             'properties.max.request.size' and the topic's 'max.message.bytes' limit its size",
            self.table,
            record.bytes(),
            self.bytes_max
        );
        self.rejected.reject(record.raw(), &why)
    }

    #[cold]
    fn lacks_key(&self, record: KafkaProducerRecord<'_>) -> Result<()> {
        let why = format!("table `{}`: the topic is compacted, which requires a key", self.table);
        match self.key {
            Some(_) => self.rejected.reject(record.raw(), &format!("{why}, and the row's key is NULL")),
            // The table is at fault, not the row.
            None => Err(Error::invalid(format!("{why}; set 'key.format' and 'key.fields'"))),
        }
    }
}

#[cfg(test)]
mod tests;
