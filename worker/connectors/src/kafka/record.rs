//! Turns Kafka records into batches: decodes values and keys, adds METADATA columns, and handles undecodable records.
//!
//! A record without a value (a tombstone) produces no row, with two exceptions: in format 'raw' the value is NULL, as
//! in Flink, and some plans need the deleted keys ([`TombstoneRows`]).
//!
//! Payloads are decoded in librdkafka's buffers, the value before the key. If the key cannot be decoded, the row of the
//! value is removed when the batch is closed; that is rare.

use super::metadata::KafkaMetadataColumn;
use super::queue::KafkaConsumerRecord;
use crate::SourceBatch;
use crate::error::{Error, ErrorContext, Result};
use crate::format::create_debezium_json_decoder;
use crate::format::{DecodeError, ErrorRows, MessageDecoder, NulledFieldErrors};
use crate::frame::{BATCH_BYTES, BATCH_ROWS};
use crate::{SubtaskContext, format_factory};
use arrow_array::{ArrayRef, BooleanArray, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow_schema::SchemaRef;
use arrow_select::interleave::interleave;
use arrow_select::nullif::nullif;
use arrow_select::take::take;
use ef_proto::connector::kafka_source::ROW_KIND;
use ef_proto::connector::{DebeziumMetadata, KafkaKeyOptions, KafkaSourceOptions, OnError, TableFormat};
use ef_proto::plan;
use ef_proto::rpc::InputWarning;
use ef_proto::schema::{Field, Schema};

/// The current batch is emitted early after this many undecodable records were skipped.
const ERRORS_MAX: usize = 1024;

/// Where a column of the table comes from: the record's value, key or metadata.
#[derive(Clone, Copy, Debug)]
enum RecordPart {
    Value(usize),
    Key(usize),
    Metadata(usize),
}

/// Decodes the values, keys and metadata of Kafka records into batches of the table's rows.
pub struct KafkaRecordDecoder {
    table: String,
    schema: SchemaRef,
    columns: Vec<RecordPart>,
    value: MessageDecoder,
    key: Option<KafkaKeyDecoder>,
    metadata: Vec<KafkaMetadataColumn>,
    /// Rows already decoded from record values that must be removed, because their keys could not be decoded.
    dropped: Vec<u32>,
    /// A Kafka record without a value yields a row whose only column is NULL, as in format 'raw'.
    null_is_row: bool,
    /// Indices of the decoded rows that come from records without a value, and are set to NULL.
    null_rows: Vec<u32>,
    /// Builds the deletion rows for tombstones. None: the plan does not need them.
    gone: Option<TombstoneRows>,
    errors: ErrorRows,
    nulled: NulledFieldErrors,
    field_error: Option<String>,
    field_error_reported: bool,
    /// Bytes of keys and values in the open batch.
    bytes: u64,
    tombstones: u64,
    /// Number of Kafka records consumed for the current batch, including those that produced no row.
    passed: usize,
    /// The number of rows at which a batch is full.
    rows_max: usize,
}

/// The current batch is emitted early after this many Kafka records without rows, so that the task can handle control messages.
const PASSED_MAX: usize = 4 * BATCH_ROWS;

/// Builds rows for Kafka tombstones: they have the columns of the deleted key, and NULL in the others.
struct TombstoneRows {
    decoder: MessageDecoder,
    /// The key's columns in the batch, in the order of the key.
    columns: Vec<usize>,
    /// One entry per tombstone: (number of normal rows before it, index of its decoded key).
    rows: Vec<(usize, usize)>,
}

/// Decodes the keys of Kafka records into the table's key columns.
struct KafkaKeyDecoder {
    decoder: MessageDecoder,
    /// A NOT NULL column of the key, for the error message if a record has no key.
    not_null: Option<String>,
    /// For each row of the batch, its index among the decoded keys; None as long as both indices are equal.
    rows: Option<Vec<Option<u32>>>,
}

impl KafkaRecordDecoder {
    pub fn new(
        source: &plan::Source,
        options: &KafkaSourceOptions,
        place: &SubtaskContext,
    ) -> Result<KafkaRecordDecoder> {
        let deletes = source.metadata.iter().any(|(_, name)| name == ROW_KIND);
        // If the record's value contains the key columns too, they are read from the value, and the key is not decoded.
        let key = options.key.as_ref().filter(|_| !options.value_has_key);
        let format = source.format.as_ref().ok_or_else(|| Error::invalid("a Kafka source needs a 'format'"))?;
        let fields = &source.physical.fields;
        let mut metadata = Vec::new();
        let mut value_metadata = Vec::new();
        let mut value_fields = Vec::new();
        let mut columns = Vec::with_capacity(fields.len());
        for (index, field) in fields.iter().enumerate() {
            let metadata_key = source.metadata.iter().find(|(at, _)| *at == index).map(|(_, name)| name.as_str());
            if let Some(property) = metadata_key.and_then(DebeziumMetadata::from_key)
                && matches!(format, TableFormat::DebeziumJson(_))
            {
                columns.push(RecordPart::Value(value_fields.len()));
                value_fields.push(field.clone());
                value_metadata.push(property);
            } else if let Some(name) = metadata_key {
                columns.push(RecordPart::Metadata(metadata.len()));
                metadata.push(KafkaMetadataColumn::new(name, field)?);
            } else if let Some(at) = key.and_then(|key| key.columns.iter().position(|column| *column == index)) {
                columns.push(RecordPart::Key(at));
            } else {
                columns.push(RecordPart::Value(value_fields.len()));
                value_fields.push(field.clone());
            }
        }
        let gone =
            options.key.as_ref().filter(|_| deletes).map(|key| TombstoneRows::new(key, fields, place)).transpose()?;
        let key = key.map(|key| KafkaKeyDecoder::new(&key.format, key_fields(key, fields), place)).transpose()?;
        let mut schema = source.physical.clone();
        if let Some(gone) = &gone {
            let metadata = |column: usize| source.metadata.iter().any(|(at, _)| *at == column);
            for (column, field) in schema.fields.iter_mut().enumerate() {
                field.nullable |= !metadata(column) && !gone.columns.contains(&column);
            }
        }
        let null_is_row = matches!(format, TableFormat::Raw(_)) && value_fields.iter().all(|field| field.nullable);

        let value_schema = Schema::new(value_fields);
        let value = match format {
            TableFormat::DebeziumJson(debezium) => MessageDecoder::new(
                create_debezium_json_decoder(debezium, &value_schema, &value_metadata)?,
                format,
                &value_schema,
            ),
            _ => format_factory::decoder(format, &value_schema, place)?,
        };

        Ok(KafkaRecordDecoder {
            table: source.table.clone(),
            schema: schema.to_arrow(),
            columns,
            value,
            key,
            metadata,
            dropped: Vec::new(),
            null_is_row,
            null_rows: Vec::new(),
            gone,
            errors: ErrorRows::default(),
            nulled: NulledFieldErrors::default(),
            field_error: None,
            field_error_reported: false,
            bytes: 0,
            tombstones: 0,
            passed: 0,
            rows_max: BATCH_ROWS,
        })
    }

    /// Number of tombstones that produced no row.
    pub fn tombstones(&self) -> u64 {
        self.tombstones
    }

    pub fn limit_rows(&mut self, rows: usize) {
        self.rows_max = rows.min(BATCH_ROWS);
    }

    /// Whether the open batch is full.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.value.format.rows() >= self.rows_max
            || self.bytes >= BATCH_BYTES as u64
            || self.value.is_full()
            || self.errors.len() >= ERRORS_MAX
            || self.passed >= PASSED_MAX
    }

    pub fn is_empty(&self) -> bool {
        self.passed == 0
    }

    /// Whether the last record has further rows, and must be pushed again.
    pub fn has_rest(&self) -> bool {
        self.value.has_rest()
    }

    pub fn list_warnings(&self) -> Vec<InputWarning> {
        self.value.format.list_warnings()
    }

    /// Decodes a record into the open batch.
    #[inline]
    pub fn push(&mut self, topic: &str, partition: i32, record: &KafkaConsumerRecord<'_>) -> Result<()> {
        self.passed += 1;
        let payload = match record.value() {
            Some(payload) => payload,
            None if self.gone.is_some() => return self.push_gone(topic, partition, record),
            None if self.null_is_row => {
                self.null_rows.push(self.value.format.rows() as u32);
                &[]
            }
            None => {
                self.tombstones += 1;
                return Ok(());
            }
        };

        if !self.value.has_rest() {
            self.bytes += payload.len() as u64;
        }

        let before = self.value.format.rows();
        let nulled = self.nulled.fields;
        let decoded = self.value.decode_part(payload, &mut self.nulled);
        if self.nulled.fields != nulled {
            self.note_nulled(topic, partition, record);
        }

        let rows = match decoded {
            Ok(rows) => rows,
            Err(error) => return self.bad(topic, partition, record, *error, self.value.format.on_error()),
        };
        if self.key.is_some() && !self.push_key(topic, partition, record, before, rows)? {
            return Ok(());
        }

        for column in &mut self.metadata {
            for _ in 0..rows {
                column.push(topic, partition, record);
            }
        }
        Ok(())
    }

    /// Adds a deletion row for the key of a tombstone record.
    #[cold]
    fn push_gone(&mut self, topic: &str, partition: i32, record: &KafkaConsumerRecord<'_>) -> Result<()> {
        let before = self.value.format.rows() - self.dropped.len();
        let gone = self.gone.as_mut().expect("asked by the caller");
        // A tombstone without a key does not identify a row to delete.
        let Some(key) = record.key() else {
            self.tombstones += 1;
            return Ok(());
        };

        self.bytes += key.len() as u64;
        let at = gone.decoder.format.rows();
        let nulled = self.nulled.fields;
        let decoded = gone.decoder.decode_whole(key, &mut self.nulled).and_then(|rows| match rows {
            1 => Ok(()),
            _ => Err(Box::new(DecodeError::new(0, 0, None, NOT_ONE.to_owned(), key))),
        });
        let on_error = gone.decoder.format.on_error();
        if decoded.is_ok() {
            gone.rows.push((before, at));
        }
        if self.nulled.fields != nulled {
            self.note_nulled(topic, partition, record);
        }

        match decoded {
            Ok(()) => self.metadata.iter_mut().for_each(|column| column.push(topic, partition, record)),
            Err(error) => self.bad(topic, partition, record, *error, on_error)?,
        }
        Ok(())
    }

    /// Decodes the key. False: the record's rows must be removed.
    fn push_key(
        &mut self,
        topic: &str,
        partition: i32,
        record: &KafkaConsumerRecord<'_>,
        before: usize,
        rows: usize,
    ) -> Result<bool> {
        let key = self.key.as_mut().expect("asked by the caller");
        let bytes = record.key();
        let on_error = key.decoder.format.on_error();
        let nulled = self.nulled.fields;
        let decoded = key.decode(bytes, rows, before - self.dropped.len(), &mut self.nulled);
        self.bytes += bytes.map_or(0, |bytes| bytes.len() as u64);
        if self.nulled.fields != nulled {
            self.note_nulled(topic, partition, record);
        }

        let Err(error) = decoded else { return Ok(true) };
        self.dropped.extend((before..before + rows).map(|row| row as u32));
        self.bad(topic, partition, record, *error, on_error)?;
        Ok(false)
    }

    #[cold]
    fn bad(
        &mut self,
        topic: &str,
        partition: i32,
        record: &KafkaConsumerRecord<'_>,
        error: DecodeError,
        on_error: OnError,
    ) -> Result<()> {
        let offset = record.offset();
        match on_error {
            OnError::Skip | OnError::Null if !error.fatal => {
                let file = format!("{topic}/{partition}");
                self.errors.push(&self.table, Some(&file), Some(offset as u64), &error);
                Ok(())
            }
            _ => Err(Error::invalid(format!("topic {topic} partition {partition} offset {offset}: {error}"))),
        }
    }

    /// Records the topic, partition and offset of the first unreadable field, to be reported once.
    #[cold]
    fn note_nulled(&mut self, topic: &str, partition: i32, record: &KafkaConsumerRecord<'_>) {
        let Some(first) = self.nulled.first.take() else { return };
        if !std::mem::replace(&mut self.field_error_reported, true) {
            let offset = record.offset();
            self.field_error = Some(format!("topic {topic} partition {partition} offset {offset}: {first}"));
        }
    }

    /// Closes the open batch and returns it.
    pub fn take(&mut self, lane: usize) -> Result<SourceBatch> {
        self.passed = 0;
        let value = self.value.take()?;
        let value = if self.null_rows.is_empty() { value } else { with_nulls(&value, &self.null_rows)? };
        self.null_rows.clear();

        let keep = std::mem::take(&mut self.dropped);
        let keep = (!keep.is_empty()).then(|| {
            let mut dropped = keep.into_iter().peekable();
            let rows = (0..value.num_rows() as u32).filter(|row| dropped.next_if_eq(row).is_none());
            UInt32Array::from_iter_values(rows)
        });
        let rows = keep.as_ref().map_or(value.num_rows(), |keep| keep.len());
        let key = self.key.as_mut().map(KafkaKeyDecoder::take).transpose()?;
        let metadata: Vec<ArrayRef> =
            self.metadata.iter_mut().map(KafkaMetadataColumn::finish).collect::<Result<_>>()?;
        let mut columns = Vec::with_capacity(self.columns.len());

        for from in &self.columns {
            columns.push(match *from {
                RecordPart::Value(at) => match &keep {
                    None => value.column(at).clone(),
                    Some(keep) => {
                        take(value.column(at), keep, None).internal(|| "cannot select the rows of a batch".into())?
                    }
                },
                RecordPart::Key(at) => key.as_ref().expect("columns of the key").column(at).clone(),
                RecordPart::Metadata(at) => metadata[at].clone(),
            });
        }

        let gone = match &mut self.gone {
            Some(gone) => gone.take(rows, &self.columns, &mut columns)?,
            None => 0,
        };
        let options = RecordBatchOptions::new().with_row_count(Some(rows + gone));
        let batch = RecordBatch::try_new_with_options(self.schema.clone(), columns, &options)
            .internal(|| "cannot combine the columns of value, key and metadata".into())?;

        Ok(SourceBatch {
            lane,
            batch,
            errors: self.errors.take()?,
            field_errors: std::mem::take(&mut self.nulled).fields,
            field_error: self.field_error.take(),
            bytes: std::mem::take(&mut self.bytes),
        })
    }
}

/// Sets these rows to NULL: the decoder was given an empty value for them.
fn with_nulls(batch: &RecordBatch, rows: &[u32]) -> Result<RecordBatch> {
    let mut is_null = vec![false; batch.num_rows()];
    rows.iter().for_each(|row| is_null[*row as usize] = true);
    let is_null = BooleanArray::from(is_null);
    let columns = batch.columns().iter().map(|column| nullif(column, &is_null));
    let columns = columns.collect::<std::result::Result<Vec<_>, _>>();
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    let batch = columns.and_then(|columns| RecordBatch::try_new_with_options(batch.schema(), columns, &options));
    batch.internal(|| "cannot build the row for a NULL record value".into())
}

const NOT_ONE: &str = "the Kafka record's key does not decode to exactly one row";

/// The key's fields in the order of 'key.fields', on which positional formats such as CSV rely. `fields`: all fields of
/// the batch.
fn key_fields(key: &KafkaKeyOptions, fields: &[Field]) -> Vec<Field> {
    let field = |column: &usize| {
        let field = &fields[*column];
        let name = field.name.strip_prefix(&key.prefix).unwrap_or(&field.name);
        Field { name: name.to_owned(), ..field.clone() }
    };
    key.columns.iter().map(field).collect()
}

impl TombstoneRows {
    fn new(key: &KafkaKeyOptions, fields: &[Field], place: &SubtaskContext) -> Result<TombstoneRows> {
        let decoder = format_factory::decoder(&key.format, &Schema::new(key_fields(key, fields)), place)?;
        Ok(TombstoneRows { decoder, columns: key.columns.clone(), rows: Vec::new() })
    }

    /// Inserts the rows for tombstones, with their METADATA columns, among the batch's normal rows, whose number is
    /// `others`. Returns how many it inserted.
    fn take(&mut self, others: usize, from: &[RecordPart], columns: &mut [ArrayRef]) -> Result<usize> {
        let keys = self.decoder.take()?;
        let rows = std::mem::take(&mut self.rows);
        if rows.is_empty() {
            return Ok(0);
        }

        let mut places = Vec::with_capacity(others + rows.len());
        let mut next = 0;
        for (before, key) in &rows {
            places.extend((next..*before).map(|row| (0, row)));
            places.push((1, *key));
            next = *before;
        }

        places.extend((next..others).map(|row| (0, row)));
        let plain: UInt32Array = places.iter().map(|(of, row)| (*of == 0).then_some(*row as u32)).collect();
        for (at, column) in columns.iter_mut().enumerate() {
            let made = match (self.columns.iter().position(|of| *of == at), &from[at]) {
                (_, RecordPart::Metadata(_)) => continue,
                (Some(key), _) => interleave(&[&**column, &**keys.column(key)], &places),
                (None, _) => take(&**column, &plain, None),
            };
            *column = made.internal(|| "cannot build the rows of deleted keys".into())?;
        }
        Ok(rows.len())
    }
}

impl KafkaKeyDecoder {
    fn new(format: &TableFormat, fields: Vec<Field>, place: &SubtaskContext) -> Result<KafkaKeyDecoder> {
        let not_null = fields.iter().find(|field| !field.nullable).map(|field| field.name.clone());
        let decoder = format_factory::decoder(format, &Schema::new(fields), place)?;
        Ok(KafkaKeyDecoder { decoder, not_null, rows: None })
    }

    /// Decodes the key of a record with `rows` rows. `before`: rows already in the batch.
    fn decode(
        &mut self,
        bytes: Option<&[u8]>,
        rows: usize,
        before: usize,
        nulled: &mut NulledFieldErrors,
    ) -> std::result::Result<(), Box<DecodeError>> {
        let wrong = |column: Option<String>, reason: &str| {
            Err(Box::new(DecodeError::new(0, 0, column, reason.to_owned(), bytes.unwrap_or_default())))
        };
        let at = match bytes {
            None => match &self.not_null {
                Some(column) => {
                    return wrong(Some(column.clone()), "the record has no key, and the column is NOT NULL");
                }
                None => None,
            },
            Some(bytes) => {
                let at = self.decoder.format.rows();
                match self.decoder.decode_whole(bytes, nulled)? {
                    1 => Some(at as u32),
                    _ => return wrong(None, NOT_ONE),
                }
            }
        };

        if rows == 1 && at == Some(before as u32) && self.rows.is_none() {
            return Ok(());
        }

        let of_rows = self.rows.get_or_insert_with(|| (0..before as u32).map(Some).collect());
        of_rows.extend(std::iter::repeat_n(at, rows));
        Ok(())
    }

    fn take(&mut self) -> Result<RecordBatch> {
        let batch = self.decoder.take()?;
        let Some(rows) = self.rows.take() else { return Ok(batch) };
        let rows = UInt32Array::from(rows);
        let columns = batch.columns().iter().map(|column| take(column, &rows, None));
        let columns = columns
            .collect::<std::result::Result<Vec<_>, _>>()
            .internal(|| "cannot build the key columns of a batch".into())?;
        let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
        RecordBatch::try_new_with_options(batch.schema(), columns, &options)
            .internal(|| "cannot build the key columns of a batch".into())
    }
}
