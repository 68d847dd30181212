//! Encodes batches for the network as Arrow IPC record batch messages without their schema, which both sides know from the plan.
//!
//! Encoding copies each batch once, into its body. Decoding copies only unaligned buffers, and trusts nothing: counts,
//! lengths and sizes are checked before Arrow sees them, since Arrow asserts some of them.

use crate::error::{Error, ErrorCode, ErrorContext, Result};
use arrow_array::RecordBatch;
use arrow_buffer::Buffer;
use arrow_ipc::reader::RecordBatchDecoder;
use arrow_ipc::writer::{DictionaryTracker, IpcDataGenerator, IpcWriteContext, IpcWriteOptions};
use arrow_ipc::{CompressionType, MetadataVersion, root_as_message};
use arrow_schema::{DataType, Fields, IntervalUnit, SchemaRef, TimeUnit};
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::Arc;

/// Largest size of an Arrow message after decompression. Uncompressed ones are already bounded by the transport's
/// message size limit.
const DECODED_BYTES_MAX: u64 = 1 << 30;

/// Each buffer in an Arrow IPC message body starts at a multiple of this many bytes, enough for Arrow's widest numbers.
const ALIGNMENT: usize = 16;

/// The fastest zstd level: a slow link gains more from a fast sender than from the last percent of compression.
const ZSTD_LEVEL: i32 = 1;

/// The compression of record batches that are sent over the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum BatchCompression {
    None,
    Lz4,
    Zstd,
}

/// A record batch encoded as an Arrow IPC message, without its schema.
#[derive(Clone, Debug)]
pub struct EncodedBatch {
    pub metadata: Bytes,
    pub body: Bytes,
}

/// Encodes the record batches that one subtask sends over the network as Arrow IPC messages, and reuses its buffers.
pub struct IpcBatchEncoder {
    schema: SchemaRef,
    /// The schema of the last batch that passed the type check, so that batches with the same schema need no check.
    checked: SchemaRef,
    options: IpcWriteOptions,
    generator: IpcDataGenerator,
    tracker: DictionaryTracker,
    context: IpcWriteContext,
}

impl IpcBatchEncoder {
    /// Creates an encoder. Rejects Arrow types that are not SQL types (`ef_proto::schema`): views and dictionaries
    /// would need other IPC messages.
    pub fn new(schema: SchemaRef, compression: BatchCompression) -> Result<IpcBatchEncoder> {
        check_types(schema.fields())?;
        let codec = match compression {
            BatchCompression::None => None,
            BatchCompression::Lz4 => Some(CompressionType::LZ4_FRAME),
            BatchCompression::Zstd => Some(CompressionType::ZSTD),
        };
        let options = IpcWriteOptions::try_new(ALIGNMENT, false, MetadataVersion::V5)
            .and_then(|options| options.try_with_compression(codec))
            .and_then(|options| match compression {
                BatchCompression::Zstd => options.try_with_compression_level(Some(ZSTD_LEVEL)),
                BatchCompression::None | BatchCompression::Lz4 => Ok(options),
            })
            .internal(|| "cannot set up the batch encoder for an exchange between workers".into())?;

        Ok(IpcBatchEncoder {
            checked: schema.clone(),
            schema,
            options,
            generator: IpcDataGenerator::default(),
            tracker: DictionaryTracker::new(false),
            context: IpcWriteContext::default(),
        })
    }

    pub fn encode(&mut self, batch: &RecordBatch) -> Result<EncodedBatch> {
        if !Arc::ptr_eq(batch.schema_ref(), &self.checked) {
            self.check(batch)?;
            self.checked = batch.schema();
        }
        let (_, data) = self
            .generator
            .encode(batch, &mut self.tracker, &self.options, &mut self.context)
            .internal(|| "cannot encode a batch for another worker".into())?;
        Ok(EncodedBatch { metadata: data.ipc_message.into(), body: data.arrow_data.into() })
    }

    /// Checks that the batch has the plan's types. The receiver decodes with those types, and could misinterpret any others.
    fn check(&self, batch: &RecordBatch) -> Result<()> {
        let schema = batch.schema_ref();
        let found = schema.fields();
        let wanted = self.schema.fields();
        if found.len() != wanted.len() || !found.iter().zip(wanted).all(|(a, b)| alike(a.data_type(), b.data_type())) {
            let message = format!(
                "a batch with the column types {} was sent on a channel for the types {}",
                types(found),
                types(wanted)
            );
            return Err(Error::new(ErrorCode::Internal, message));
        }
        Ok(())
    }
}

fn types(fields: &Fields) -> String {
    let types: Vec<String> = fields.iter().map(|field| field.data_type().to_string()).collect();
    format!("({})", types.join(", "))
}

/// Whether two types have the same buffers with the same meaning. Names and nullability of nested fields are not sent.
fn alike(a: &DataType, b: &DataType) -> bool {
    match (a, b) {
        (DataType::List(a), DataType::List(b)) | (DataType::Map(a, _), DataType::Map(b, _)) => {
            alike(a.data_type(), b.data_type())
        }
        (DataType::Struct(a), DataType::Struct(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| alike(a.data_type(), b.data_type()))
        }
        (a, b) => a == b,
    }
}

/// The Arrow buffers that a column of some type has after its validity bitmap.
enum Buffers<'a> {
    None,
    Values,
    /// The Arrow layout of strings and bytes: an offsets buffer, then a buffer with the values' bytes.
    Bytes,
    /// The Arrow layout of lists: an offsets buffer, then the buffers of the items.
    Items(&'a DataType),
    Columns(&'a Fields),
}

/// The buffer layout of a type; None if the type cannot be sent.
fn buffers(ty: &DataType) -> Option<Buffers<'_>> {
    Some(match ty {
        DataType::Null => Buffers::None,
        DataType::Boolean
        | DataType::Int8
        | DataType::Int16
        | DataType::Int32
        | DataType::Int64
        | DataType::Float32
        | DataType::Float64
        | DataType::Decimal128(..)
        | DataType::Date32
        | DataType::Time32(TimeUnit::Millisecond)
        | DataType::Timestamp(..)
        | DataType::Interval(IntervalUnit::MonthDayNano) => Buffers::Values,
        DataType::Utf8 | DataType::Binary => Buffers::Bytes,
        DataType::List(item) | DataType::Map(item, _) => Buffers::Items(item.data_type()),
        DataType::Struct(fields) => Buffers::Columns(fields),
        _ => return None,
    })
}

fn check_types(fields: &Fields) -> Result<()> {
    match fields.iter().find(|field| !travels(field.data_type())) {
        Some(field) => Err(Error::invalid(format!(
            "column `{}` of type {} cannot be sent to another worker; only SQL types can",
            field.name(),
            field.data_type()
        ))),
        None => Ok(()),
    }
}

fn travels(ty: &DataType) -> bool {
    match buffers(ty) {
        None => false,
        Some(Buffers::Items(item)) => travels(item),
        Some(Buffers::Columns(fields)) => fields.iter().all(|field| travels(field.data_type())),
        Some(Buffers::None | Buffers::Values | Buffers::Bytes) => true,
    }
}

/// Decodes what [`IpcBatchEncoder::encode`] has written with the same schema. Other input gives an error or wrong values, but
/// no panic.
pub fn decode(schema: &SchemaRef, payload: EncodedBatch) -> std::result::Result<RecordBatch, String> {
    let version = MetadataVersion::V5;
    let message =
        root_as_message(&payload.metadata).map_err(|e| format!("the received batch is not an Arrow message: {e}"))?;
    if message.version() != version {
        return Err(format!("the Arrow message has version {:?}, expected V5", message.version()));
    }

    let batch = message.header_as_record_batch().ok_or("the Arrow message is not a record batch")?;
    IpcMessageValidator::check(schema.fields(), &batch, &payload.body)?;
    let body = Buffer::from(payload.body);
    let dictionaries = HashMap::new();
    RecordBatchDecoder::try_new(&body, batch, schema.clone(), &dictionaries, &version)
        .map(|decoder| decoder.with_require_alignment(false))
        .and_then(RecordBatchDecoder::read_record_batch)
        .map_err(|e| format!("the batch does not match the expected schema: {e}"))
}

/// Validates the field nodes and buffers of an Arrow IPC message, visiting them in schema order as Arrow does.
struct IpcMessageValidator<'a> {
    nodes: std::vec::IntoIter<(i64, i64)>,
    /// Offset and length of each buffer in the Arrow message's body.
    buffers: std::vec::IntoIter<(i64, i64)>,
    body: &'a [u8],
    compressed: bool,
    decoded_bytes: u64,
}

impl IpcMessageValidator<'_> {
    fn check(fields: &Fields, batch: &arrow_ipc::RecordBatch<'_>, body: &[u8]) -> std::result::Result<(), String> {
        let rows = batch.length();
        if !(0..=i64::from(i32::MAX)).contains(&rows) {
            return Err(format!("the batch has an invalid row count: {rows}"));
        }
        if batch.variadicBufferCounts().is_some_and(|counts| !counts.is_empty()) {
            return Err("the batch has Arrow view columns, which are not supported".into());
        }

        let nodes: Vec<_> =
            batch.nodes().into_iter().flatten().map(|node| (node.length(), node.null_count())).collect();
        let buffers: Vec<_> = batch.buffers().into_iter().flatten().map(|b| (b.offset(), b.length())).collect();
        let compressed = batch.compression().is_some();
        let mut shape = IpcMessageValidator {
            nodes: nodes.into_iter(),
            buffers: buffers.into_iter(),
            body,
            compressed,
            decoded_bytes: 0,
        };
        fields.iter().try_for_each(|field| shape.column(field.data_type()))
    }

    fn column(&mut self, ty: &DataType) -> std::result::Result<(), String> {
        let (length, nulls) = self.nodes.next().ok_or("the batch has too few columns")?;
        if !(0..=i64::from(i32::MAX)).contains(&length) || !(0..=length).contains(&nulls) {
            return Err(format!("a column has an invalid length or null count: {length} values with {nulls} nulls"));
        }

        let rest = buffers(ty).ok_or_else(|| format!("columns of type {ty} are not supported"))?;
        if matches!(rest, Buffers::None) {
            return Ok(());
        }

        let validity = self.buffer()?;
        if nulls > 0 && validity < (length as u64).div_ceil(8) {
            return Err(format!("a validity bitmap of {validity} bytes is too short for {length} values"));
        }

        match rest {
            Buffers::None => Ok(()),
            Buffers::Values => self.buffer().map(|_| ()),
            Buffers::Bytes => {
                self.offsets()?;
                self.buffer().map(|_| ())
            }
            Buffers::Items(item) => {
                self.offsets()?;
                self.column(item)
            }
            Buffers::Columns(fields) => fields.iter().try_for_each(|field| self.column(field.data_type())),
        }
    }

    fn offsets(&mut self) -> std::result::Result<(), String> {
        let size = self.buffer()?;
        // Arrow reinterprets the buffer as `i32` values before it validates them.
        if size.is_multiple_of(size_of::<i32>() as u64) {
            Ok(())
        } else {
            Err(format!("an offsets buffer has {size} bytes, expected a multiple of 4"))
        }
    }

    /// The size of the next buffer after decompression.
    fn buffer(&mut self) -> std::result::Result<u64, String> {
        let (offset, length) = self.buffers.next().ok_or("the batch has too few buffers")?;
        let outside = || {
            format!(
                "a buffer of {length} bytes at offset {offset} is outside the message body of {} bytes",
                self.body.len()
            )
        };

        let start = usize::try_from(offset).map_err(|_| outside())?;
        let end = usize::try_from(length).ok().and_then(|length| start.checked_add(length)).ok_or_else(outside)?;
        let bytes = self.body.get(start..end).ok_or_else(outside)?;
        if !self.compressed || bytes.is_empty() {
            return Ok(bytes.len() as u64);
        }

        let (prefix, rest) = bytes.split_first_chunk::<8>().ok_or("a compressed buffer lacks its size prefix")?;
        let size = match i64::from_le_bytes(*prefix) {
            // In Arrow IPC, a size prefix of -1 marks a buffer that is not compressed.
            -1 => rest.len() as u64,
            size => {
                u64::try_from(size).map_err(|_| format!("a compressed buffer has an invalid size: {size} bytes"))?
            }
        };

        self.decoded_bytes = self.decoded_bytes.saturating_add(size);
        if self.decoded_bytes > DECODED_BYTES_MAX {
            return Err(format!("the batch has more than {DECODED_BYTES_MAX} bytes when decompressed"));
        }
        Ok(size)
    }
}

#[cfg(test)]
mod tests;
