//! The encoding of rows in a log chunk, on disk and on the wire. The names and types of the columns come first, so a
//! log that an older revision of a job has written is read by column name. The site's event time follows the rows, if
//! it is known.

use super::columns;
use super::source_positions::SourceRun;
use crate::codec::{BatchCompression, EncodedBatch, IpcBatchEncoder, decode};
use crate::error::{Error, ErrorContext, Result};
use crate::expr::{CompiledExpr, EvalContext};
use arrow_array::{ArrayRef, RecordBatch, RecordBatchOptions, StringArray, new_null_array};
use arrow_ipc::root_as_message;
use arrow_schema::SchemaRef;
use bytes::Bytes;
use ef_proto::connector::{SourceConnector, crossing, sent_as};
use ef_proto::expr::{Expr, ExprKind};
use ef_proto::plan;
use ef_proto::schema::{Field, Schema};
use ef_proto::wire::generated::plan as wire;
use prost::Message;
use std::sync::Arc;

/// The watermark and idleness that a child site reports with a chunk of rows, valid after those rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SiteEventTime {
    pub watermark: Option<i64>,
    /// The site's input is idle, and does not hold back event time.
    pub idle: bool,
}

impl SiteEventTime {
    const BYTES: usize = 9;

    fn write(self, into: &mut Vec<u8>) {
        if self != SiteEventTime::default() {
            into.extend_from_slice(&self.watermark.unwrap_or(i64::MIN).to_le_bytes());
            into.push(self.idle.into());
        }
    }

    fn read(bytes: &[u8]) -> Option<SiteEventTime> {
        let Some((watermark, idle)) = bytes.split_first_chunk::<8>() else {
            return bytes.is_empty().then(SiteEventTime::default);
        };
        let watermark = Some(i64::from_le_bytes(*watermark)).filter(|watermark| *watermark > i64::MIN);
        (bytes.len() == SiteEventTime::BYTES).then_some(SiteEventTime { watermark, idle: idle[0] != 0 })
    }
}

/// Maximum size of the encoded schema (column names and types) that precedes a chunk of rows.
const SCHEMA_BYTES_MAX: usize = 1 << 20;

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
    schema: Vec<u8>,
    rows: SchemaRef,
    /// The Arrow IPC encoder. None: rows are encoded column by column ([`ChunkEncoding::Columns`]) instead.
    encoder: Option<IpcBatchEncoder>,
}

impl ChunkEncoder {
    pub fn new(schema: &Schema, form: ChunkEncoding) -> Result<ChunkEncoder> {
        let rows = schema.to_arrow();
        // Creating the IPC encoder also checks that the column types can be encoded.
        let encoder = Some(IpcBatchEncoder::new(rows.clone(), BatchCompression::Zstd)?)
            .filter(|_| form == ChunkEncoding::Message);
        let mut schema = wire::Schema::from(schema).encode_to_vec();
        if form == ChunkEncoding::Columns {
            schema = zstd::bulk::compress(&schema, 0)
                .internal(|| "cannot compress the schema of the rows for the parent site".into())?;
        }
        Ok(ChunkEncoder { schema, rows, encoder })
    }

    /// Encodes a chunk that holds a watermark and no rows.
    pub fn pack_time(&mut self, time: SiteEventTime) -> Result<Vec<u8>> {
        self.pack(&RecordBatch::new_empty(self.rows.clone()), time)
    }

    pub fn pack(&mut self, batch: &RecordBatch, time: SiteEventTime) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        match &mut self.encoder {
            Some(encoder) => {
                push_part(&self.schema, &mut bytes);
                let EncodedBatch { metadata, body } = encoder.encode(batch)?;
                push_part(&metadata, &mut bytes);
                bytes.extend_from_slice(&body);
            }
            None => {
                let mut rows = Vec::new();
                columns::write(batch, &mut rows)?;
                let is_silent = batch.num_rows() == 0;
                for part in if is_silent { [&[][..]; 3] } else { [&self.schema[..], &[], &rows] } {
                    push_part(part, &mut bytes);
                }
            }
        }

        time.write(&mut bytes);
        Ok(bytes)
    }
}

/// Begins a frame that Zstandard skips. The source positions of a chunk are in one before its compressed schema, where parents of
/// earlier releases ignore them.
const SKIPPABLE_FRAME: [u8; 4] = 0x184D_2A50_u32.to_le_bytes();

/// Adds the source positions of its rows to a chunk in the encoding [`ChunkEncoding::Columns`].
pub fn attach_runs(chunk: Vec<u8>, runs: &[SourceRun]) -> Result<Vec<u8>> {
    let mut rest = Bytes::from(chunk);
    let mut schema = SKIPPABLE_FRAME.to_vec();
    push_part(&runs.iter().flat_map(Message::encode_length_delimited_to_vec).collect::<Vec<u8>>(), &mut schema);
    schema.extend_from_slice(&part(&mut rest)?);

    let mut chunk = Vec::new();
    push_part(&schema, &mut chunk);
    chunk.extend_from_slice(&rest);
    Ok(chunk)
}

/// Removes the source positions from the front of a chunk's schema.
fn take_runs(schema: &mut Bytes) -> Result<Vec<SourceRun>> {
    let mut runs = Vec::new();
    if schema.starts_with(&SKIPPABLE_FRAME) {
        *schema = schema.slice(SKIPPABLE_FRAME.len()..);
        let mut encoded = part(schema)?;
        while !encoded.is_empty() {
            runs.push(SourceRun::decode_length_delimited(&mut encoded).map_err(|_| damaged())?);
        }
    }
    Ok(runs)
}

/// Whether this chunk of the log holds no rows, only a watermark or the end of the input.
pub fn is_silent(count: u32, body: &[u8]) -> bool {
    let rows = || {
        let mut bytes = Bytes::copy_from_slice(body);
        let (_, metadata) = (part(&mut bytes).ok()?, part(&mut bytes).ok()?);
        if metadata.is_empty() {
            return Some(part(&mut bytes).ok()?.len() as i64);
        }
        Some(root_as_message(&metadata).ok()?.header_as_record_batch()?.length())
    };
    count == 1 && (body.is_empty() || rows() == Some(0))
}

/// How a column of the source table is filled from the columns that a child site has sent.
enum ChunkColumnOrigin {
    Column(usize),
    /// A column that was sent with another type, and is cast.
    Cast(CompiledExpr),
    Null,
    /// The name of a NOT NULL column that the site has not sent: no row can be read.
    Missing(String),
    Site,
}

/// Decodes the chunks that sites send, and maps their columns by name to those of the source table.
pub struct ChunkDecoder {
    schema: SchemaRef,
    source: plan::Source,
    /// Whether sender and receiver belong to one job that is split across sites. If so, the sending site may run an
    /// older revision of that job.
    is_part: bool,
    /// Cached from the last chunk: its encoded schema, that schema in Arrow form, and where each of this table's
    /// columns comes from.
    known: Option<(Bytes, SchemaRef, Vec<ChunkColumnOrigin>)>,
    /// The source positions of the last chunk's rows, if it had any.
    pub runs: Vec<SourceRun>,
}

impl ChunkDecoder {
    pub fn new(source: &plan::Source) -> ChunkDecoder {
        let is_part = matches!(&source.connector, SourceConnector::Bridge(bridge) if bridge.listen.is_empty());
        let mut columns = source.physical.clone();
        // In a job that is split across sites, treat all columns as nullable: expressions may have produced NULLs, and
        // NOT NULL is checked at the sinks.
        columns.fields.iter_mut().for_each(|field| field.nullable |= is_part);
        ChunkDecoder { schema: columns.to_arrow(), source: source.clone(), is_part, known: None, runs: Vec::new() }
    }

    /// Decodes a chunk from a child site into its rows, without the first `skip`, and the site's watermark after them.
    pub fn unpack(&mut self, site: &str, mut bytes: Bytes, skip: usize) -> Result<(RecordBatch, SiteEventTime)> {
        let mut schema = part(&mut bytes)?;
        self.runs = take_runs(&mut schema)?;
        let metadata = part(&mut bytes)?;
        let body = if metadata.is_empty() {
            part(&mut bytes)?
        } else {
            let length = root_as_message(&metadata).corrupt(|| "its rows".into())?.bodyLength();
            let length = usize::try_from(length).ok().filter(|length| *length <= bytes.len());
            bytes.split_to(length.ok_or_else(damaged)?)
        };

        let time = SiteEventTime::read(&bytes).ok_or_else(damaged)?;
        if schema.is_empty() && body.is_empty() {
            return Ok((RecordBatch::new_empty(self.schema.clone()), time));
        }

        if self.known.as_ref().is_none_or(|(known, ..)| *known != schema) {
            let (theirs, origins) = if metadata.is_empty() {
                let schema = zstd::bulk::decompress(&schema, SCHEMA_BYTES_MAX).corrupt(|| "its columns".into())?;
                self.match_columns(&schema)?
            } else {
                self.match_columns(&schema)?
            };
            self.known = Some((schema, theirs, origins));
        }

        let Some((_, theirs, origins)) = &mut self.known else { return Err(damaged()) };
        let batch = if metadata.is_empty() {
            columns::read(theirs, &body)?
        } else {
            decode(theirs, EncodedBatch { metadata, body }).corrupt(|| "its rows".into())?
        };
        let batch = batch.slice(skip.min(batch.num_rows()), batch.num_rows().saturating_sub(skip));
        let rows = batch.num_rows();

        let column = |(field, origin): (&Arc<arrow_schema::Field>, &mut ChunkColumnOrigin)| -> Result<ArrayRef> {
            Ok(match origin {
                ChunkColumnOrigin::Column(at) => batch.column(*at).clone(),
                ChunkColumnOrigin::Cast(cast) => cast.evaluate(&batch, &EvalContext::default())?,
                ChunkColumnOrigin::Missing(name) if rows > 0 => {
                    return Err(Error::invalid(format!(
                        "column `{name}` is NOT NULL in the receiving table, but the sending site has no \
                         value for it"
                    )));
                }
                ChunkColumnOrigin::Null | ChunkColumnOrigin::Missing(_) => new_null_array(field.data_type(), rows),
                ChunkColumnOrigin::Site => Arc::new(StringArray::from_iter_values(std::iter::repeat_n(site, rows))),
            })
        };

        let columns = self.schema.fields().iter().zip(origins).map(column).collect::<Result<_>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        let rows = RecordBatch::try_new_with_options(self.schema.clone(), columns, &options);
        Ok((rows.invalid(|| "its rows".into())?, time))
    }

    fn match_columns(&self, schema: &[u8]) -> Result<(SchemaRef, Vec<ChunkColumnOrigin>)> {
        let theirs = wire::Schema::decode(schema).corrupt(|| "its columns".into())?;
        let theirs = Schema::try_from(theirs).corrupt(|| "its columns".into())?;
        let mut origins = Vec::with_capacity(self.source.physical.fields.len());
        for (at, field) in self.source.physical.fields.iter().enumerate() {
            let found = if self.is_part {
                sent_as(field, &theirs)
            } else {
                theirs.fields.iter().position(|their| their.name == field.name)
            };

            origins.push(match found {
                _ if self.source.metadata.iter().any(|(column, _)| *column == at) => ChunkColumnOrigin::Site,
                Some(found) if theirs.fields[found].ty == field.ty => ChunkColumnOrigin::Column(found),
                Some(found) if self.is_part => ChunkColumnOrigin::Cast(cast(&theirs, found, field)?),
                Some(found) => {
                    let name = &field.name;
                    let sent = &theirs.fields[found].ty;
                    let wanted = &field.ty;
                    return Err(Error::invalid(format!(
                        "column `{name}` is sent as {sent} and declared here as {wanted}"
                    )));
                }
                None if field.nullable => ChunkColumnOrigin::Null,
                None => {
                    let (made_of, becomes) = crossing(&field.name);
                    ChunkColumnOrigin::Missing(if becomes.is_empty() {
                        made_of.to_owned()
                    } else {
                        becomes.join("`, `")
                    })
                }
            });
        }
        Ok((theirs.to_arrow(), origins))
    }
}

fn push_part(part: &[u8], into: &mut Vec<u8>) {
    into.extend_from_slice(&(part.len() as u32).to_le_bytes());
    into.extend_from_slice(part);
}

/// Compiles a cast in which a value that does not fit the type becomes NULL.
fn cast(sent: &Schema, at: usize, to: &Field) -> Result<CompiledExpr> {
    let input = Box::new(Expr::column(at, sent.fields[at].ty.clone()));
    CompiledExpr::compile(&Expr { kind: ExprKind::Cast { input, safe: true }, ty: to.ty.clone() }, sent)
}

/// Reads a length-prefixed byte string.
fn part(bytes: &mut Bytes) -> Result<Bytes> {
    let length = bytes.first_chunk::<4>().map(|length| u32::from_le_bytes(*length) as usize).ok_or_else(damaged)?;
    let end = length.checked_add(4).filter(|end| *end <= bytes.len()).ok_or_else(damaged)?;
    Ok(bytes.split_to(end).slice(4..))
}

fn damaged() -> Error {
    Error::corrupt("the chunk's rows are truncated")
}

#[cfg(test)]
mod tests;
