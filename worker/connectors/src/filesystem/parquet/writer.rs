//! Writes one Parquet file with [checksums](super::checksums).
//!
//! The `parquet` crate encodes the pages of a row group into stores that this module provides. They are taken from there,
//! given their checksums, and appended to the file as finished column chunks.

use super::checksums::{FileChecksums, append_page_with_checksum, is_dictionary_page};
use super::spool::ReopenedFile;
use crate::sync::lock;
use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use bytes::Bytes;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::{
    ArrowColumnWriter, ArrowRowGroupWriterFactory, ArrowWriterOptions, PageKey, PageStore, PageStoreArgs,
    PageStoreFactory, compute_leaves,
};
use parquet::column::writer::ColumnCloseResult;
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::RowGroupMetaData;
use parquet::file::properties::DEFAULT_MAX_ROW_GROUP_ROW_COUNT as GROUP_ROWS_MAX;
use parquet::file::writer::SerializedFileWriter;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

/// The footer's length and the magic number.
const FILE_END_BYTES: usize = 8;

/// Writes batches to a Parquet file, like an [`ArrowWriter`].
pub struct ChecksummedWriter {
    file: SerializedFileWriter<ReopenedFile>,
    factory: ArrowRowGroupWriterFactory,
    schema: SchemaRef,
    /// The encoders of the row group in progress, their pages, and its number of rows.
    columns: Vec<ArrowColumnWriter>,
    pages: Arc<RowGroupPages>,
    group_rows: usize,
    checksums: FileChecksums,
}

impl ChecksummedWriter {
    pub fn new(file: ReopenedFile, schema: SchemaRef, options: ArrowWriterOptions) -> Result<ChecksummedWriter> {
        let pages = Arc::new(RowGroupPages::default());
        let options = options.with_page_store_factory(pages.clone());
        let (file, factory) =
            ArrowWriter::try_new_with_options(file, schema.clone(), options)?.into_serialized_writer()?;

        let checksums = FileChecksums::default();
        Ok(ChecksummedWriter { file, factory, schema, columns: Vec::new(), pages, group_rows: 0, checksums })
    }

    pub fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        if self.group_rows + batch.num_rows() > GROUP_ROWS_MAX {
            self.flush()?;
        }
        if self.columns.is_empty() {
            self.columns = self.factory.create_column_writers(self.file.flushed_row_groups().len())?;
        }

        let mut columns = self.columns.iter_mut();
        for (field, array) in self.schema.fields().iter().zip(batch.columns()) {
            for (leaf, column) in compute_leaves(field, array)?.iter().zip(&mut columns) {
                column.write(leaf)?;
            }
        }
        self.group_rows += batch.num_rows();
        Ok(())
    }

    /// Ends the row group in progress.
    pub fn flush(&mut self) -> Result<()> {
        if std::mem::take(&mut self.group_rows) == 0 {
            return Ok(());
        }

        let stores = std::mem::take(&mut *lock(&self.pages.0));
        let mut row_group = self.file.next_row_group()?;
        for (column, store) in std::mem::take(&mut self.columns).into_iter().zip(stores) {
            let closed = column.close()?.close().clone();
            let (chunk, closed) = assemble_chunk(std::mem::take(&mut *lock(&store)), closed)?;
            self.checksums.chunks.push(crc32fast::hash(&chunk));
            row_group.append_column(&chunk, closed)?;
        }
        row_group.close().map(drop)
    }

    /// Completes the file, and returns its size.
    pub fn finish(mut self) -> Result<u64> {
        self.flush()?;
        self.file.finish()?;

        let file = File::options().read(true).write(true).open(&self.file.inner().0)?;
        let size = self.file.bytes_written() as u64;
        let mut footer_bytes = [0; 4];
        file.read_exact_at(&mut footer_bytes, size - FILE_END_BYTES as u64)?;
        let mut tail = vec![0; u32::from_le_bytes(footer_bytes) as usize + FILE_END_BYTES];
        let footer_start = size - tail.len() as u64;
        file.read_exact_at(&mut tail, footer_start)?;

        // The footer has no offset of its own, so it can move.
        let block = self.checksums.encode(&tail[..tail.len() - FILE_END_BYTES]);
        file.write_all_at(&[&block[..], &tail].concat(), footer_start)?;
        Ok(size + block.len() as u64)
    }

    pub fn flushed_row_groups(&self) -> &[RowGroupMetaData] {
        self.file.flushed_row_groups()
    }

    pub fn memory_size(&self) -> usize {
        self.columns.iter().map(ArrowColumnWriter::memory_size).sum()
    }

    /// The approximate size of the file, if it were completed now.
    pub fn estimate_size(&self) -> usize {
        self.file.bytes_written() + self.columns.iter().map(ArrowColumnWriter::get_estimated_total_bytes).sum::<usize>()
    }
}

/// Joins a column's pages, each given as its header and its data, and corrects the offsets and sizes in its metadata.
fn assemble_chunk(parts: Vec<Bytes>, mut closed: ColumnCloseResult) -> Result<(Bytes, ColumnCloseResult)> {
    let mut parts = parts.into_iter();
    let mut pages: Vec<(Bytes, Bytes)> = std::iter::from_fn(|| parts.next().zip(parts.next())).collect();
    // The dictionary is encoded last, and stored first.
    let dictionary = pages.iter().position(|(header, _)| is_dictionary_page(header)).map(|index| pages.remove(index));

    let plain_bytes = closed.metadata.compressed_size();
    let mut chunk = Vec::with_capacity(plain_bytes as usize + 8 * (pages.len() + 1));
    if let Some((header, data)) = &dictionary {
        append_page_with_checksum(header, data, &mut chunk)?;
    }

    let data_offset = chunk.len() as i64;
    let mut locations = closed.offset_index.iter_mut().flat_map(|index| &mut index.page_locations);
    for (header, data) in pages {
        let start = chunk.len();
        append_page_with_checksum(&header, &data, &mut chunk)?;
        if let Some(location) = locations.next() {
            location.offset = start as i64;
            location.compressed_page_size = (chunk.len() - start) as i32;
        }
    }

    let uncompressed_bytes = closed.metadata.uncompressed_size() + chunk.len() as i64 - plain_bytes;
    closed.bytes_written = chunk.len() as u64;
    closed.metadata = closed
        .metadata
        .into_builder()
        .set_total_compressed_size(chunk.len() as i64)
        .set_total_uncompressed_size(uncompressed_bytes)
        .set_dictionary_page_offset(dictionary.map(|_| 0))
        .set_data_page_offset(data_offset)
        .build()?;
    Ok((chunk.into(), closed))
}

type SharedParts = Arc<Mutex<Vec<Bytes>>>;

/// The encoded pages of each column of the row group in progress.
#[derive(Debug, Default)]
struct RowGroupPages(Mutex<Vec<SharedParts>>);

impl PageStoreFactory for RowGroupPages {
    fn create(&self, _: &PageStoreArgs<'_>) -> Result<Box<dyn PageStore>> {
        let parts = SharedParts::default();
        lock(&self.0).push(parts.clone());
        Ok(Box::new(ColumnPages { parts, bytes: 0 }))
    }
}

struct ColumnPages {
    parts: SharedParts,
    bytes: usize,
}

impl PageStore for ColumnPages {
    fn put(&mut self, part: Bytes) -> Result<PageKey> {
        let mut parts = lock(&self.parts);
        self.bytes += part.len();
        parts.push(part);
        Ok(PageKey::new(parts.len() as u64 - 1))
    }

    fn take(&mut self, _: PageKey) -> Result<Bytes> {
        Err(ParquetError::General("pages must get their checksums before they are written".into()))
    }

    fn memory_size(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::filesystem::parquet::file::ParquetFile;
    use crate::filesystem::parquet::store::FileStore;
    use arrow_array::{ArrayRef, Float64Array, Int64Array, StringArray};
    use arrow_select::concat::concat_batches;
    use parquet::arrow::arrow_reader::{ArrowReaderOptions, ParquetRecordBatchReaderBuilder};
    use parquet::file::metadata::PageIndexPolicy;
    use parquet::file::properties::WriterProperties;
    use std::path::Path;

    /// Writes two row groups with several pages, with and without a dictionary.
    fn write_file(path: &Path) -> RecordBatch {
        let columns: [(&str, ArrayRef); 3] = [
            ("n", Arc::new(Int64Array::from_iter_values(0..24))),
            ("k", Arc::new(StringArray::from_iter_values((0..24).map(|n| ["a", "b"][n % 2])))),
            ("v", Arc::new((0..24).map(|n| (n % 5 > 0).then_some(f64::from(n))).collect::<Float64Array>())),
        ];
        let rows = RecordBatch::try_from_iter(columns).expect("equal lengths");
        let properties = WriterProperties::builder()
            .set_column_dictionary_enabled("n".into(), false)
            .set_write_batch_size(4)
            .set_data_page_row_count_limit(4);
        let options = ArrowWriterOptions::new().with_properties(properties.build()).with_skip_arrow_metadata(true);

        File::create(path).expect("writable");
        let mut writer =
            ChecksummedWriter::new(ReopenedFile(path.into()), rows.schema(), options).expect("plain types");
        for start in [0, 12] {
            writer.write(&rows.slice(start, 12)).and_then(|()| writer.flush()).expect("writable");
        }
        assert_eq!(writer.finish().expect("writable"), path.metadata().expect("it exists").len());
        rows
    }

    fn read_with_page_index(file: Vec<u8>) -> std::result::Result<Vec<RecordBatch>, Box<dyn std::error::Error>> {
        let options = ArrowReaderOptions::new().with_offset_index_policy(PageIndexPolicy::Required);
        let reader = ParquetRecordBatchReaderBuilder::try_new_with_options(Bytes::from(file), options)?.build()?;
        Ok(reader.collect::<std::result::Result<_, _>>()?)
    }

    fn read_as_source(directory: &Path) -> Option<RecordBatch> {
        let store = FileStore::Local(directory.into());
        let stored = store.list("").ok()?.remove(0);
        let file = ParquetFile::open(&store, &stored).ok()??;

        let mut batches = Vec::new();
        for group in 0..file.row_groups() {
            for batch in file.read(group, 0, &[0, 1, 2]).ok()? {
                batches.push(batch.ok()?);
            }
        }
        Some(concat_batches(&batches[0].schema(), &batches).expect("one schema"))
    }

    #[test]
    fn other_readers_verify_the_pages() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("f.parquet");
        let rows = write_file(&path);
        let mut file = std::fs::read(&path).expect("it exists");
        assert_eq!(read_with_page_index(file.clone()).expect("it is intact"), [rows]);

        let value = memchr::memmem::find(&file, [5i64.to_le_bytes(), 6i64.to_le_bytes()].as_flattened());
        file[value.expect("it is not compressed")] ^= 1;
        let error = read_with_page_index(file).expect_err("it is damaged");
        assert!(error.to_string().contains("CRC"), "{error}");
    }

    #[test]
    fn no_flipped_bit_changes_a_row() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("f.parquet");
        let rows = write_file(&path);
        let file = std::fs::read(&path).expect("it exists");
        assert_eq!(read_as_source(directory.path()).as_ref(), Some(&rows));

        for at in 0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 1 << (at % 8);
            std::fs::write(&path, damaged).expect("writable");
            assert!(read_as_source(directory.path()).is_none_or(|read| read == rows), "byte {at}");
        }
    }
}
