//! Reads the footer and the row groups of one Parquet file, within limits on their size.

use super::checksums::{FileChecksums, TRAILER_BYTES};
use super::store::{FileStore, StoredFile};
use crate::error::{Error, ErrorContext, Result};
use crate::frame::{BATCH_BYTES, BATCH_ROWS};
use arrow_schema::{DataType as Arrow, FieldRef, Fields, TimeUnit};
use bytes::{Buf, Bytes};
use ef_proto::keys::{combine, hash_bytes};
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder,
};
use parquet::basic::{Encoding, Type as PhysicalType};
use parquet::column::page::PageReader;
use parquet::column::reader::ColumnReaderImpl;
use parquet::data_type::ByteArrayType;
use parquet::errors::ParquetError;
use parquet::file::metadata::{ColumnChunkMetaData, FileMetaData, ParquetMetaData, ParquetMetaDataReader};
use parquet::file::reader::{ChunkReader, Length};
use parquet::file::serialized_reader::SerializedPageReader;
use std::ops::Range;
use std::sync::Arc;

const SAMPLE_BYTES: u64 = 512 << 10;
const FOOTER_BYTES_MAX: u64 = 64 << 20;
/// Limits the columns that are read of a row group, both compressed and uncompressed.
const ROW_GROUP_BYTES_MAX: u64 = 1 << 30;

/// The column chunks of a row group, each with its offset in the file.
#[derive(Clone)]
struct FetchedChunks(Vec<(u64, Bytes)>);

impl FetchedChunks {
    fn from(&self, start: u64) -> parquet::errors::Result<Bytes> {
        let chunk = self.0.iter().find(|(offset, bytes)| (*offset..offset + bytes.len() as u64).contains(&start));
        let rest = chunk.map(|(offset, bytes)| bytes.slice((start - offset) as usize..));
        rest.ok_or_else(|| ParquetError::EOF("a page is outside its column chunk".into()))
    }
}

impl Length for FetchedChunks {
    fn len(&self) -> u64 {
        self.0.iter().map(|(offset, bytes)| offset + bytes.len() as u64).max().unwrap_or(0)
    }
}

impl ChunkReader for FetchedChunks {
    type T = bytes::buf::Reader<Bytes>;

    fn get_read(&self, start: u64) -> parquet::errors::Result<Self::T> {
        self.from(start).map(Buf::reader)
    }

    fn get_bytes(&self, start: u64, length: usize) -> parquet::errors::Result<Bytes> {
        let rest = if length == 0 { Bytes::new() } else { self.from(start)? };
        (length <= rest.len())
            .then(|| rest.slice(..length))
            .ok_or_else(|| ParquetError::EOF("a page exceeds its column chunk".into()))
    }
}

/// A Parquet file whose footer has been read.
pub struct ParquetFile<'a> {
    store: &'a FileStore,
    file: &'a StoredFile,
    metadata: ArrowReaderMetadata,
    footer_hash: u64,
    checksums: FileChecksums,
}

impl<'a> ParquetFile<'a> {
    /// Returns `None` if the file does not end with a footer, perhaps because it is still being written.
    pub fn open(store: &'a FileStore, file: &'a StoredFile) -> Result<Option<ParquetFile<'a>>> {
        let damaged = || format!("file \"{}\" has a damaged footer", store.show(&file.name));
        let read = |range: Range<u64>| Ok::<_, Error>(store.read_ranges(&file.name, &[range])?.remove(0));
        let Some(end) = file.size.checked_sub(8) else { return Ok(None) };
        let length = match read(end..file.size)?[..] {
            [a, b, c, d, b'P', b'A', b'R', b'1'] => u64::from(u32::from_le_bytes([a, b, c, d])),
            [.., b'P', b'A', b'R', b'E'] => {
                return Err(Error::invalid(format!("file \"{}\" is encrypted", store.show(&file.name))));
            }
            _ => return Ok(None),
        };

        if length == 0 || length > end.min(FOOTER_BYTES_MAX) {
            return Err(Error::invalid(format!(
                "{} of {length} bytes; at most {} MiB are accepted",
                damaged(),
                FOOTER_BYTES_MAX >> 20
            )));
        }

        let start = end - length;
        let mut footer = read(start.saturating_sub(TRAILER_BYTES as u64)..end)?;
        let before_footer = footer.split_to(footer.len() - length as usize);
        let checksums = match FileChecksums::measure_block(&before_footer) {
            Some(bytes) if bytes <= start.min(FOOTER_BYTES_MAX) => {
                let block = read(start - bytes..start)?;
                FileChecksums::decode(&block, &footer).map_err(|_| Error::invalid(damaged()))?
            }
            _ => FileChecksums::default(),
        };

        let footer_hash = hash_bytes(&footer);
        let footer = ParquetMetaDataReader::decode_metadata(&footer).invalid(damaged)?;
        let plain = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
        let mut metadata =
            ArrowReaderMetadata::try_new(Arc::new(with_row_count(footer)), plain.clone()).invalid(damaged)?;
        if let Some(schema) = with_int96_in_micros(&metadata) {
            metadata = ArrowReaderMetadata::try_new(metadata.metadata().clone(), plain.with_schema(schema))
                .invalid(damaged)?;
        }
        Ok(Some(ParquetFile { store, file, metadata, footer_hash, checksums }))
    }

    pub fn fields(&self) -> &Fields {
        self.metadata.schema().fields()
    }

    /// Identifies the content: the footer has the size and the statistics of all column chunks, and samples cover small files.
    pub fn compute_fingerprint(&self) -> Result<u64> {
        let size = self.file.size;
        let samples = self
            .store
            .read_ranges(&self.file.name, &[0..size.min(SAMPLE_BYTES), size.saturating_sub(SAMPLE_BYTES)..size])?;
        Ok(samples.iter().map(|sample| hash_bytes(sample)).fold(self.footer_hash, combine))
    }

    pub fn row_groups(&self) -> usize {
        self.metadata.metadata().num_row_groups()
    }

    pub fn count_rows(&self, group: usize) -> u64 {
        self.metadata.metadata().row_group(group).num_rows().max(0) as u64
    }

    /// Reads a row group from the row `offset` on. The batches have the top-level columns `columns`, in the file's order.
    pub fn read(&self, group: usize, offset: u64, columns: &[usize]) -> Result<ParquetRecordBatchReader> {
        let place = || format!("file \"{}\", row group {group}", self.store.show(&self.file.name));
        let mask = ProjectionMask::roots(self.metadata.parquet_schema(), columns.iter().copied());
        let row_group = self.metadata.metadata().row_group(group);
        let mut ranges = Vec::new();
        let mut leaves = Vec::new();
        let mut bytes = 0u64;
        for (leaf, chunk) in row_group.columns().iter().enumerate().filter(|(leaf, _)| mask.leaf_included(*leaf)) {
            let start = chunk.dictionary_page_offset().unwrap_or(chunk.data_page_offset()) as u64;
            let length = chunk.compressed_size() as u64;
            if start.saturating_add(length) > self.file.size {
                return Err(Error::invalid(format!("{} ends after the end of the file", place())));
            }
            bytes = bytes.saturating_add(length.max(chunk.uncompressed_size() as u64));
            if length > 0 {
                ranges.push(start..start + length);
                leaves.push(leaf);
            }
        }
        if bytes > ROW_GROUP_BYTES_MAX {
            let what = format!(
                "{}: its columns have {} MiB; at most {} MiB are accepted",
                place(),
                bytes >> 20,
                ROW_GROUP_BYTES_MAX >> 20
            );
            return Err(Error::invalid(what));
        }
        let chunks = self.store.read_ranges(&self.file.name, &ranges)?;
        for (leaf, chunk) in leaves.into_iter().zip(&chunks) {
            if self.checksums.is_chunk_damaged(group * row_group.num_columns() + leaf, chunk) {
                let column = row_group.column(leaf).column_path();
                return Err(Error::invalid(format!("{}: column {column} does not match its checksum", place())));
            }
        }
        let chunks = Arc::new(FetchedChunks(ranges.iter().map(|range| range.start).zip(chunks).collect()));

        let mut decoded_bytes = 0u64;
        for (_, chunk) in row_group.columns().iter().enumerate().filter(|(leaf, _)| mask.leaf_included(*leaf)) {
            let value_bytes = measure_repeated_bytes(&chunks, chunk).invalid(place)? as u64;
            decoded_bytes = decoded_bytes.saturating_add(value_bytes.saturating_mul(chunk.num_values() as u64));
        }

        let row_bytes = bytes.max(decoded_bytes) / row_group.num_rows().max(1) as u64;
        let mut reader =
            ParquetRecordBatchReaderBuilder::new_with_metadata(Arc::unwrap_or_clone(chunks), self.metadata.clone())
                .with_row_groups(vec![group])
                .with_projection(mask)
                .with_batch_size((BATCH_BYTES / row_bytes.max(1) as usize).clamp(1, BATCH_ROWS));
        if offset > 0 {
            reader = reader.with_offset(offset as usize);
        }
        reader.build().invalid(place)
    }
}

/// Some writers leave the file's row count at zero, and the reader would then skip the rows of all row groups.
fn with_row_count(footer: ParquetMetaData) -> ParquetMetaData {
    let file = footer.file_metadata();
    if file.num_rows() > 0 {
        return footer;
    }
    let rows = footer.row_groups().iter().fold(0, |rows: i64, group| rows.saturating_add(group.num_rows()));
    let counted = FileMetaData::new(file.version(), rows, None, None, file.schema_descr_ptr(), None);
    ParquetMetaData::new(counted, footer.row_groups().to_vec())
}

/// A schema in which the INT96 timestamps of Spark, Hive and Flink are instants in microseconds, if there are any. As
/// nanoseconds, the years 1 and 9999 would wrap around.
fn with_int96_in_micros(metadata: &ArrowReaderMetadata) -> Option<arrow_schema::SchemaRef> {
    let mut leaves = metadata.parquet_schema().columns().iter().map(|leaf| leaf.physical_type());
    let fields: Fields = metadata.schema().fields().iter().map(|field| retype_int96(field, &mut leaves)).collect();
    (fields != *metadata.schema().fields()).then(|| Arc::new(arrow_schema::Schema::new(fields)))
}

fn retype_int96(field: &FieldRef, leaves: &mut impl Iterator<Item = PhysicalType>) -> FieldRef {
    let ty = match field.data_type() {
        Arrow::Struct(fields) => Arrow::Struct(fields.iter().map(|field| retype_int96(field, leaves)).collect()),
        Arrow::List(item) => Arrow::List(retype_int96(item, leaves)),
        Arrow::Map(entry, is_sorted) => Arrow::Map(retype_int96(entry, leaves), *is_sorted),
        _ if leaves.next() == Some(PhysicalType::INT96) => Arrow::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
        other => other.clone(),
    };
    Arc::new(field.as_ref().clone().with_data_type(ty))
}

/// The most bytes that a value takes beyond its share of the pages: a dictionary or a common prefix stores it only once.
fn measure_repeated_bytes(chunks: &Arc<FetchedChunks>, chunk: &ColumnChunkMetaData) -> parquet::errors::Result<usize> {
    if chunk.column_type() != PhysicalType::BYTE_ARRAY {
        return Ok(chunk.column_descr().type_length().max(8) as usize);
    }

    let mut longest = size_of::<i32>();
    let mut pages = SerializedPageReader::new(chunks.clone(), chunk, 0, None)?;
    if chunk.encodings().any(|encoding| encoding == Encoding::DELTA_BYTE_ARRAY) {
        let mut reader = ColumnReaderImpl::<ByteArrayType>::new(chunk.column_descr_ptr(), Box::new(pages));
        let mut values = Vec::new();
        while reader.read_records(32, Some(&mut Vec::new()), Some(&mut Vec::new()), &mut values)?.0 > 0 {
            longest = values.drain(..).map(|value| value.len()).fold(longest, usize::max);
        }
    } else if pages.peek_next_page()?.is_some_and(|page| page.is_dict)
        && let Some(dictionary) = pages.get_next_page()?
    {
        let mut entries = &dictionary.buffer()[..];
        while let Some((length, rest)) = entries.split_first_chunk() {
            let length = rest.len().min(u32::from_le_bytes(*length) as usize);
            longest = longest.max(length);
            entries = &rest[length..];
        }
    }
    Ok(longest)
}
