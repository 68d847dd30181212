//! Encodes and decodes chunks: the batches of rows that a child site stores in its log and sends to its parent.
//!
//! A chunk has four parts: the schema, the Arrow IPC metadata (empty in the column-wise encoding), the rows, and the
//! site's event time if it is known. Columns are matched by name, so chunks stay readable after the job's SQL has
//! changed.

use super::columns;
use super::source_positions::SourceRun;
use crate::codec::{BatchCompression, EncodedBatch, IpcBatchEncoder, decode};
use crate::error::{Error, ErrorContext, Result};
use crate::expr::{CompiledExpr, EvalContext};
use arrow_array::{ArrayRef, RecordBatch, RecordBatchOptions, StringArray, new_null_array};
use arrow_ipc::root_as_message;
use arrow_schema::SchemaRef;
use bytes::Bytes;
use ef_proto::connector::{SourceConnector, crossing as parse_cross_site_column_name, sent_as as find_sent_column};
use ef_proto::expr::{Expr, ExprKind};
use ef_proto::plan;
use ef_proto::schema::{Field, Schema};
use ef_proto::wire::generated::plan as wire;
use prost::Message;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The watermark and idleness that a child site reports with a chunk of rows, valid after those rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SiteEventTime {
    pub watermark: Option<i64>,
    /// The site's input is idle, and does not hold back event time.
    pub idle: bool,
}

impl SiteEventTime {
    /// The watermark (`i64::MIN` for none), then the idle flag. The default value is encoded as no bytes at all.
    const BYTES: usize = 9;

    fn encode(self, output: &mut Vec<u8>) {
        if self != SiteEventTime::default() {
            output.extend_from_slice(&self.watermark.unwrap_or(i64::MIN).to_le_bytes());
            output.push(self.idle.into());
        }
    }

    /// Returns None if the bytes have a wrong length.
    fn decode(bytes: &[u8]) -> Option<SiteEventTime> {
        if bytes.is_empty() {
            return Some(SiteEventTime::default());
        }
        if bytes.len() != SiteEventTime::BYTES {
            return None;
        }

        let (watermark_bytes, idle_flag) = bytes.split_first_chunk::<8>()?;
        let watermark = i64::from_le_bytes(*watermark_bytes);
        Some(SiteEventTime { watermark: (watermark > i64::MIN).then_some(watermark), idle: idle_flag[0] != 0 })
    }
}

/// Maximum size of the encoded schema (column names and types) that precedes a chunk of rows.
const SCHEMA_BYTES_MAX: usize = 1 << 20;

/// A part that a chunk does not need is written with a length of 0.
const OMITTED_PART: &[u8] = &[];

/// The format in which a chunk of rows is stored and sent to the parent site. `ChunkDecoder` reads both formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkEncoding {
    /// An Arrow IPC message with zstd, which all versions can read.
    Message,
    /// The column-wise encoding of [`columns`], preceded by an empty IPC message. A chunk that holds a watermark and no
    /// rows omits the schema.
    Columns,
}

/// Encodes rows and the site's watermark as one chunk, to be stored on disk and sent to the parent site.
pub struct ChunkEncoder {
    encoded_schema: Vec<u8>,
    arrow_schema: SchemaRef,
    /// The Arrow IPC encoder. None: rows are encoded column by column ([`ChunkEncoding::Columns`]) instead.
    ipc_encoder: Option<IpcBatchEncoder>,
}

impl ChunkEncoder {
    pub fn new(schema: &Schema, encoding: ChunkEncoding) -> Result<ChunkEncoder> {
        // Creating the IPC encoder also checks that the column types can be encoded.
        let arrow_schema = schema.to_arrow();
        let ipc_encoder = IpcBatchEncoder::new(arrow_schema.clone(), BatchCompression::Zstd)?;
        let encoded_schema = wire::Schema::from(schema).encode_to_vec();

        match encoding {
            ChunkEncoding::Message => Ok(ChunkEncoder { encoded_schema, arrow_schema, ipc_encoder: Some(ipc_encoder) }),
            ChunkEncoding::Columns => {
                let compressed = zstd::bulk::compress(&encoded_schema, 0)
                    .internal(|| "cannot compress the schema of the rows for the parent site".into())?;
                Ok(ChunkEncoder { encoded_schema: compressed, arrow_schema, ipc_encoder: None })
            }
        }
    }

    /// Encodes a chunk that holds a watermark and no rows.
    pub fn encode_event_time(&mut self, time: SiteEventTime) -> Result<Vec<u8>> {
        self.encode_rows(&RecordBatch::new_empty(self.arrow_schema.clone()), time)
    }

    /// Encodes a chunk: the schema, the IPC metadata, the rows, and the event time.
    pub fn encode_rows(&mut self, batch: &RecordBatch, time: SiteEventTime) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if let Some(encoder) = &mut self.ipc_encoder {
            let EncodedBatch { metadata, body } = encoder.encode(batch)?;
            write_length_prefixed(&self.encoded_schema, &mut bytes);
            write_length_prefixed(&metadata, &mut bytes);
            bytes.extend_from_slice(&body);
        } else {
            let mut body = Vec::new();
            columns::encode_batch(batch, &mut body)?;

            let has_rows = batch.num_rows() > 0;
            let schema = if has_rows { self.encoded_schema.as_slice() } else { OMITTED_PART };
            let ipc_metadata = OMITTED_PART;
            let rows = if has_rows { body.as_slice() } else { OMITTED_PART };
            for part in [schema, ipc_metadata, rows] {
                write_length_prefixed(part, &mut bytes);
            }
        }

        time.encode(&mut bytes);
        Ok(bytes)
    }
}

/// Begins a frame that Zstandard skips. The source positions of a chunk are in one before its compressed schema, where
/// parents of earlier releases ignore them.
const SKIPPABLE_FRAME: [u8; 4] = 0x184D_2A50_u32.to_le_bytes();

/// Adds to a [`ChunkEncoding::Columns`] chunk the file or Kafka offsets that its rows were read from, by which the
/// parent recognises repeated rows.
pub fn attach_source_runs(chunk: Vec<u8>, runs: &[SourceRun]) -> Result<Vec<u8>> {
    let mut rest = Bytes::from(chunk);
    let mut schema = SKIPPABLE_FRAME.to_vec();
    let encoded_runs: Vec<u8> = runs.iter().flat_map(Message::encode_length_delimited_to_vec).collect();
    write_length_prefixed(&encoded_runs, &mut schema);
    schema.extend_from_slice(&take_length_prefixed(&mut rest)?);

    let mut chunk = Vec::new();
    write_length_prefixed(&schema, &mut chunk);
    chunk.extend_from_slice(&rest);
    Ok(chunk)
}

/// Removes the source positions from the front of a chunk's schema.
fn take_source_runs(schema: &mut Bytes) -> Result<Vec<SourceRun>> {
    let mut runs = Vec::new();
    if schema.starts_with(&SKIPPABLE_FRAME) {
        *schema = schema.slice(SKIPPABLE_FRAME.len()..);
        let mut encoded = take_length_prefixed(schema)?;
        while !encoded.is_empty() {
            runs.push(SourceRun::decode_length_delimited(&mut encoded).map_err(|_| truncated_chunk_error())?);
        }
    }
    Ok(runs)
}

/// The body of the record that marks the end of the input.
pub const END_OF_INPUT: &[u8] = &[];

/// The body of the chunk that a site sends in the place of damaged records: three omitted parts, and no event time.
/// Parents of earlier releases read it as no rows.
pub const LOST_RECORDS: &[u8] = &[0; 12];

/// Whether this chunk of the log holds no rows, only a watermark or the end of the input.
pub fn is_rowless_chunk(record_count: u32, body: &[u8]) -> bool {
    record_count == 1 && (body.is_empty() || has_empty_batch(body) == Some(true))
}

/// Returns None if the chunk's body is damaged.
fn has_empty_batch(body: &[u8]) -> Option<bool> {
    let mut bytes = Bytes::copy_from_slice(body);
    let _schema = take_length_prefixed(&mut bytes).ok()?;
    let metadata = take_length_prefixed(&mut bytes).ok()?;

    let is_column_wise = metadata.is_empty();
    if is_column_wise {
        let rows = take_length_prefixed(&mut bytes).ok()?;
        return Some(rows.is_empty());
    }
    Some(root_as_message(&metadata).ok()?.header_as_record_batch()?.length() == 0)
}

/// How a column of the source table is filled from the columns that a child site has sent.
enum ChunkColumnOrigin {
    Column(usize),
    /// A column that was sent with another type, and is cast.
    Cast(CompiledExpr),
    Null,
    /// The name of a NOT NULL column that the site has not sent: no row can be read.
    Missing(String),
    /// The METADATA column with the name of the sending site.
    Site,
}

impl ChunkColumnOrigin {
    fn build_column(&mut self, ty: &arrow_schema::DataType, sent: &RecordBatch, site: &str) -> Result<ArrayRef> {
        let rows = sent.num_rows();
        Ok(match self {
            ChunkColumnOrigin::Column(index) => sent.column(*index).clone(),
            ChunkColumnOrigin::Cast(cast) => cast.evaluate(sent, &EvalContext::default())?,
            ChunkColumnOrigin::Missing(name) if rows > 0 => {
                return Err(Error::invalid(format!(
                    "column `{name}` is NOT NULL in the receiving table, but the sending site has no value for it"
                )));
            }
            ChunkColumnOrigin::Null | ChunkColumnOrigin::Missing(_) => new_null_array(ty, rows),
            ChunkColumnOrigin::Site => Arc::new(StringArray::from_iter_values(std::iter::repeat_n(site, rows))),
        })
    }
}

/// Maps the columns of chunks with one schema to those of the source table.
struct ColumnMapping {
    encoded_schema: Bytes,
    sent_schema: SchemaRef,
    /// Where each column of the source table comes from.
    origins: Vec<ChunkColumnOrigin>,
}

/// Decodes the chunks that sites send, and maps their columns by name to those of the source table.
pub struct ChunkDecoder {
    schema: SchemaRef,
    source: plan::Source,
    /// Whether sender and receiver belong to one job that is split across sites. If so, the sending site may run an
    /// older revision of that job.
    is_split_job: bool,
    /// Cached from the last chunk.
    mapping: Option<ColumnMapping>,
    /// The declared columns that a site has sent only in another case. Each is reported once.
    miscased_columns: BTreeSet<String>,
    /// The source positions of the last chunk's rows, if it had any.
    pub runs: Vec<SourceRun>,
}

impl ChunkDecoder {
    pub fn new(source: &plan::Source) -> ChunkDecoder {
        // A source that the planner has added has no address of its own.
        let is_split_job = matches!(&source.connector, SourceConnector::Bridge(bridge) if bridge.listen.is_empty());
        let mut columns = source.physical.clone();

        // In a job that is split across sites, treat all columns as nullable: expressions may have produced NULLs, and
        // NOT NULL is checked at the sinks.
        for field in &mut columns.fields {
            field.nullable |= is_split_job;
        }

        ChunkDecoder {
            schema: columns.to_arrow(),
            source: source.clone(),
            is_split_job,
            mapping: None,
            miscased_columns: BTreeSet::new(),
            runs: Vec::new(),
        }
    }

    /// Decodes a chunk from a child site into its rows, without the first `skipped_rows`, and the site's watermark
    /// after them.
    pub fn decode_chunk(
        &mut self,
        site: &str,
        mut bytes: Bytes,
        skipped_rows: usize,
    ) -> Result<(RecordBatch, SiteEventTime)> {
        let mut encoded_schema = take_length_prefixed(&mut bytes)?;
        self.runs = take_source_runs(&mut encoded_schema)?;
        let metadata = take_length_prefixed(&mut bytes)?;
        let encoding = if metadata.is_empty() { ChunkEncoding::Columns } else { ChunkEncoding::Message };
        let body = match encoding {
            ChunkEncoding::Columns => take_length_prefixed(&mut bytes)?,
            ChunkEncoding::Message => take_ipc_body(&mut bytes, &metadata)?,
        };

        let time = SiteEventTime::decode(&bytes).ok_or_else(truncated_chunk_error)?;

        // The chunk holds only the event time.
        if encoded_schema.is_empty() && body.is_empty() {
            return Ok((RecordBatch::new_empty(self.schema.clone()), time));
        }

        if self.mapping.as_ref().is_none_or(|mapping| mapping.encoded_schema != encoded_schema) {
            let mapping = self.build_column_mapping(encoded_schema, encoding)?;
            self.report_miscased_columns(site, &mapping);
            self.mapping = Some(mapping);
        }
        let Some(mapping) = &mut self.mapping else { return Err(truncated_chunk_error()) };

        let sent = match encoding {
            ChunkEncoding::Columns => columns::decode_batch(&mapping.sent_schema, &body)?,
            ChunkEncoding::Message => {
                decode(&mapping.sent_schema, EncodedBatch { metadata, body }).corrupt(|| "its rows".into())?
            }
        };
        let unread = sent.slice(skipped_rows.min(sent.num_rows()), sent.num_rows().saturating_sub(skipped_rows));

        let mut columns = Vec::with_capacity(mapping.origins.len());
        for (field, origin) in self.schema.fields().iter().zip(&mut mapping.origins) {
            columns.push(origin.build_column(field.data_type(), &unread, site)?);
        }

        let options = RecordBatchOptions::new().with_row_count(Some(unread.num_rows()));
        let batch =
            RecordBatch::try_new_with_options(self.schema.clone(), columns, &options).invalid(|| "its rows".into())?;
        Ok((batch, time))
    }

    fn build_column_mapping(&self, encoded_schema: Bytes, encoding: ChunkEncoding) -> Result<ColumnMapping> {
        let sent_schema = match encoding {
            ChunkEncoding::Message => decode_schema(&encoded_schema)?,
            ChunkEncoding::Columns => {
                let bytes =
                    zstd::bulk::decompress(&encoded_schema, SCHEMA_BYTES_MAX).corrupt(|| "its columns".into())?;
                decode_schema(&bytes)?
            }
        };

        let mut origins = Vec::with_capacity(self.source.physical.fields.len());
        for (index, field) in self.source.physical.fields.iter().enumerate() {
            let is_metadata = self.source.metadata.iter().any(|(column, _)| *column == index);
            let origin =
                if is_metadata { ChunkColumnOrigin::Site } else { self.find_column_origin(field, &sent_schema)? };
            origins.push(origin);
        }
        Ok(ColumnMapping { encoded_schema, sent_schema: sent_schema.to_arrow(), origins })
    }

    /// `v` and `V` can be different quantities, so they are not matched; but more often one of them is a mistake.
    fn report_miscased_columns(&mut self, site: &str, mapping: &ColumnMapping) {
        for (field, origin) in self.source.physical.fields.iter().zip(&mapping.origins) {
            let mut sent_names = mapping.sent_schema.fields().iter().map(|sent| sent.name());

            if matches!(origin, ChunkColumnOrigin::Null)
                && !self.is_split_job
                && let Some(sent_name) = sent_names.find(|name| name.eq_ignore_ascii_case(&field.name))
                && self.miscased_columns.insert(field.name.clone())
            {
                tracing::warn!(
                    "table \"{}\": column `{}` is NULL in the rows of site '{site}', which sends `{sent_name}`; names \
                     are case-sensitive",
                    self.source.table,
                    field.name
                );
            }
        }
    }

    fn find_column_origin(&self, field: &Field, sent_schema: &Schema) -> Result<ChunkColumnOrigin> {
        let sent_index = if self.is_split_job {
            find_sent_column(field, sent_schema)
        } else {
            sent_schema.fields.iter().position(|sent| sent.name == field.name)
        };

        match sent_index {
            Some(index) if sent_schema.fields[index].ty == field.ty => Ok(ChunkColumnOrigin::Column(index)),
            Some(index) if self.is_split_job => {
                Ok(ChunkColumnOrigin::Cast(compile_safe_cast(sent_schema, index, field)?))
            }
            Some(index) => Err(Error::invalid(format!(
                "column `{}` is sent as {} and declared here as {}",
                field.name, sent_schema.fields[index].ty, field.ty
            ))),
            None if field.nullable => Ok(ChunkColumnOrigin::Null),
            None => {
                // The planner's name for a column between sites lists its origin, and the sink columns that it fills.
                let (origin, sink_columns) = parse_cross_site_column_name(&field.name);
                let name = if sink_columns.is_empty() { origin.to_owned() } else { sink_columns.join("`, `") };
                Ok(ChunkColumnOrigin::Missing(name))
            }
        }
    }
}

fn write_length_prefixed(part: &[u8], output: &mut Vec<u8>) {
    output.extend_from_slice(&(part.len() as u32).to_le_bytes());
    output.extend_from_slice(part);
}

/// Compiles a cast in which a value that does not fit the type becomes NULL.
fn compile_safe_cast(sent: &Schema, column: usize, target: &Field) -> Result<CompiledExpr> {
    let input = Box::new(Expr::column(column, sent.fields[column].ty.clone()));
    CompiledExpr::compile(&Expr { kind: ExprKind::Cast { input, safe: true }, ty: target.ty.clone() }, sent)
}

fn decode_schema(bytes: &[u8]) -> Result<Schema> {
    let message = wire::Schema::decode(bytes).corrupt(|| "its columns".into())?;
    Schema::try_from(message).corrupt(|| "its columns".into())
}

/// Splits off the body of an Arrow IPC message, whose length is in its metadata.
fn take_ipc_body(bytes: &mut Bytes, metadata: &[u8]) -> Result<Bytes> {
    let message = root_as_message(metadata).corrupt(|| "its rows".into())?;
    match usize::try_from(message.bodyLength()) {
        Ok(length) if length <= bytes.len() => Ok(bytes.split_to(length)),
        _ => Err(truncated_chunk_error()),
    }
}

/// Reads a length-prefixed byte string.
fn take_length_prefixed(bytes: &mut Bytes) -> Result<Bytes> {
    let length = bytes
        .first_chunk::<4>()
        .map(|length| u32::from_le_bytes(*length) as usize)
        .ok_or_else(truncated_chunk_error)?;
    let end = length.checked_add(4).filter(|end| *end <= bytes.len()).ok_or_else(truncated_chunk_error)?;
    Ok(bytes.split_to(end).slice(4..))
}

fn truncated_chunk_error() -> Error {
    Error::corrupt("the chunk's rows are truncated")
}

#[cfg(test)]
mod tests;
