//! One subtask of the Parquet sink. It has one open file per partition. Files roll by size, by age and at every barrier.

use super::conform::conform;
use super::epoch_markers::{EpochMarkers, RestoredLineage};
use super::options::{ParquetCodec, ParquetTableOptions};
use super::partition::push_folder;
use super::spool::{PartitionSpool, ReopenedFile};
use super::staging::{PartId, STAGING, StagedFile, StagingArea, StagingState};
use super::store::FileStore;
use super::writer::ChecksummedWriter;
use crate::error::{Error, ErrorContext, Result};
use crate::format::encode::text::PlainTextFormatter;
use crate::{CommitPermit, RejectedRows, Sink, SinkRestore, SubtaskContext};
use arrow_array::{RecordBatch, UInt32Array};
use arrow_schema::SchemaRef;
use ef_proto::connector::OnClientError;
use ef_proto::ids::Epoch;
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::basic::Compression;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;

/// The first partitions after a barrier are encoded at once. The rows of the others wait in a [`PartitionSpool`].
const DIRECT_FILES_MAX: usize = 16;
const SPOOL_BYTES_MAX: usize = 16 << 20;
/// Beyond these numbers of open files, or of column chunks in their footers, files are closed before the barrier.
const OPEN_FILES_MAX: usize = 4_096;
const OPEN_CHUNKS_MAX: usize = 100_000;
/// The longest name of a folder that file systems accept.
const FOLDER_BYTES_MAX: usize = 255;
/// The longest path of partition folders; object stores allow 1,024 bytes for the whole name.
const FOLDERS_BYTES_MAX: usize = 512;

struct OpenFile {
    id: PartId,
    writer: ChecksummedWriter,
    opened_ms: i64,
    is_direct: bool,
}

/// Writes rows to Parquet files, exactly once.
pub struct ParquetSink {
    options: ParquetTableOptions,
    input: Schema,
    formatter: PlainTextFormatter,
    /// The input columns that are stored in the files, and their types there. Partition columns are only in the folder names.
    stored: Vec<usize>,
    schema: SchemaRef,
    area: StagingArea,
    /// None if no job can start from this one's checkpoints.
    epoch_markers: Option<EpochMarkers>,
    /// The directory below which files are written: the table's own, or a temporary one for an object store.
    local: PathBuf,
    next_id: PartId,
    /// The open files by their partition folders.
    open: BTreeMap<String, OpenFile>,
    /// Files that were closed since the last barrier.
    closed: Vec<(PartId, String)>,
    state: StagingState,
    spool: PartitionSpool,
    rejected: RejectedRows,
    now_ms: i64,
    bytes_written: u64,
}

fn in_unit(ty: &DataType, unit: Option<TimestampUnit>) -> DataType {
    match ty {
        DataType::Timestamp(own) => DataType::Timestamp(unit.unwrap_or(*own)),
        DataType::TimestampLtz(own) => DataType::TimestampLtz(unit.unwrap_or(*own)),
        DataType::Array(item) => DataType::Array(Box::new(in_unit(item, unit))),
        DataType::Map(key, value) => DataType::Map(Box::new(in_unit(key, unit)), Box::new(in_unit(value, unit))),
        DataType::Row(fields) => {
            DataType::Row(fields.iter().map(|field| Field { ty: in_unit(&field.ty, unit), ..field.clone() }).collect())
        }
        other => other.clone(),
    }
}

impl ParquetSink {
    pub fn open(
        options: ParquetTableOptions,
        input: &Schema,
        place: &SubtaskContext,
        restore: &SinkRestore<'_>,
    ) -> Result<ParquetSink> {
        let area_at = |path: &str| StagingArea::open(FileStore::open(path, &options.store, place)?);
        let store = FileStore::open(&options.path, &options.store, place)?;
        let local = if let FileStore::Local(root) = &store { root.clone() } else { place.scratch.clone() };
        ef_store::create_output_directory(&local.join(STAGING))
            .invalid(|| format!("cannot create the directory `{}`", local.display()))?;

        let next_id = PartId::first(place);
        let states = restore.blobs.iter().filter(|blob| !blob.is_empty()).map(|blob| StagingState::decode(blob));
        let states = states.collect::<Result<Vec<_>>>()?;
        let restored = restore.permit.as_ref().filter(|_| !states.is_empty()).map(|permit| RestoredLineage {
            lineage: states.iter().find_map(StagingState::find_lineage).unwrap_or(next_id.sink),
            epoch: permit.epoch().0,
            allows_rewind: options.allows_rewind,
        });
        let mut epoch_markers = EpochMarkers::open(&store, &options.path, next_id.sink, restored.as_ref(), place)?;

        let mut area = StagingArea::open(store)?;
        let is_mine = |subtask: u32| subtask % place.parallelism.max(1) == place.index;
        for mut state in states {
            state.files.retain(|file| is_mine(file.id.subtask));
            if state.path == options.path || state.files.is_empty() {
                epoch_markers.advance(&area.store, state.files.last().map(|file| file.epoch))?;
                area.publish(&state.files)?
            } else {
                area_at(&state.path)?.publish(&state.files)?
            }
        }

        area.clean(next_id, is_mine)?;
        let stored: Vec<usize> = (0..input.len()).filter(|column| !options.partition_keys.contains(column)).collect();
        let field = |column: &usize| Field {
            ty: in_unit(&input.fields[*column].ty, options.time_unit),
            ..input.fields[*column].clone()
        };

        Ok(ParquetSink {
            schema: Schema::new(stored.iter().map(field).collect()).to_arrow(),
            state: StagingState::new(&options.path, epoch_markers.lineage),
            epoch_markers: (restored.is_some() || !place.is_last()).then_some(epoch_markers),
            options,
            input: input.clone(),
            formatter: PlainTextFormatter::new(input),
            stored,
            area,
            local,
            next_id,
            open: BTreeMap::new(),
            closed: Vec::new(),
            spool: PartitionSpool::default(),
            rejected: RejectedRows::new(OnClientError::Fail, place),
            now_ms: place.now_ms,
            bytes_written: 0,
        })
    }

    fn create(&mut self, folder: &str) -> Result<OpenFile> {
        let id = self.area.find_unused_id(self.next_id, folder)?;
        self.next_id.counter = id.counter + 1;

        let properties = WriterProperties::builder()
            .set_compression(match self.options.codec {
                ParquetCodec::Uncompressed => Compression::UNCOMPRESSED,
                ParquetCodec::Snappy => Compression::SNAPPY,
                ParquetCodec::Gzip => Compression::GZIP(Default::default()),
                ParquetCodec::Zstd => Compression::ZSTD(Default::default()),
                ParquetCodec::Lz4Raw => Compression::LZ4_RAW,
            })
            .set_dictionary_enabled(self.options.has_dictionary)
            // A column with many distinct values then falls back to plain encoding early.
            .set_dictionary_page_size_limit(128 << 10)
            .set_data_page_size_limit(self.options.page_bytes as usize)
            .set_statistics_enabled(EnabledStatistics::Chunk)
            .set_coerce_types(true)
            .build();
        let options = ArrowWriterOptions::new().with_properties(properties).with_skip_arrow_metadata(true);
        let path = self.local.join(id.staged());
        let failed = || format!("cannot create `{}`", path.display());
        File::create_new(&path).unavailable(failed)?;
        let writer =
            ChecksummedWriter::new(ReopenedFile(path.clone()), self.schema.clone(), options).invalid(failed)?;
        Ok(OpenFile { id, writer, opened_ms: self.now_ms, is_direct: false })
    }

    fn cannot_write(&self) -> String {
        format!("cannot write a file in `{}`", self.local.join(STAGING).display())
    }

    fn close(&mut self, folder: String) -> Result<()> {
        let Some(OpenFile { id, writer, .. }) = self.open.remove(&folder) else { return Ok(()) };
        self.bytes_written += writer.finish().unavailable(|| self.cannot_write())?;
        self.area.store.store(&self.local.join(id.staged()), &id.staged())?;
        self.closed.push((id, folder));
        Ok(())
    }

    fn close_if(&mut self, is_due: impl Fn(&OpenFile) -> bool) -> Result<()> {
        let due: Vec<String> =
            self.open.iter().filter(|(_, file)| is_due(file)).map(|(folder, _)| folder.clone()).collect();
        due.into_iter().try_for_each(|folder| self.close(folder))
    }

    fn append(&mut self, folder: String, rows: &RecordBatch, is_direct: bool) -> Result<()> {
        let mut file = self.open.remove(&folder).map_or_else(|| self.create(&folder), Ok)?;
        file.is_direct = is_direct;

        file.writer.write(rows).unavailable(|| self.cannot_write())?;
        if !is_direct {
            file.writer.flush().unavailable(|| self.cannot_write())?;
        }
        self.open.insert(folder, file);
        Ok(())
    }

    fn append_partitions(&mut self, stored: &RecordBatch, partitions: BTreeMap<String, Vec<u32>>) -> Result<()> {
        let mut spooled = Vec::new();
        for (folders, rows) in partitions {
            let is_direct = match self.open.get(&folders) {
                Some(file) => file.is_direct,
                None => self.open.len() < DIRECT_FILES_MAX && !self.spool.partitions.contains_key(&folders),
            };
            if is_direct {
                let rows = arrow_select::take::take_record_batch(stored, &UInt32Array::from(rows));
                self.append(folders, &rows.internal(|| "cannot select the rows of a partition".into())?, true)?;
            } else {
                spooled.push((folders, rows));
            }
        }

        self.spool.add(stored, spooled);
        if self.spool.bytes >= SPOOL_BYTES_MAX { self.write_spool() } else { Ok(()) }
    }

    /// Writes one row group for each partition in the spool.
    fn write_spool(&mut self) -> Result<()> {
        let spool = std::mem::take(&mut self.spool);
        for (folders, rows) in &spool.partitions {
            self.append(folders.clone(), &spool.gather_rows(rows)?, false)?;
            if self.open.len() > OPEN_FILES_MAX {
                self.close(folders.clone())?;
            }
        }

        let row_groups = self.open.values().flat_map(|file| file.writer.flushed_row_groups());
        let is_too_large = row_groups.map(|group| group.num_columns()).sum::<usize>() > OPEN_CHUNKS_MAX;
        self.close_if(|_| is_too_large)
    }

    /// The rows of each partition, by its folders.
    fn partitions(&self, batch: &RecordBatch) -> Result<BTreeMap<String, Vec<u32>>> {
        let views = self.formatter.views(batch)?;
        let mut partitions = BTreeMap::<String, Vec<u32>>::new();
        let mut folders = String::new();
        let mut value = Vec::new();

        'rows: for row in 0..batch.num_rows() {
            folders.clear();
            for column in &self.options.partition_keys {
                let name = &self.input.fields[*column].name;
                let start = folders.len();
                value.clear();
                self.formatter.write(&views, *column, row, &mut value);

                let value = str::from_utf8(&value).ok().filter(|_| !views[*column].is_null(row));
                push_folder(name, value, &self.options.default_partition, &mut folders);
                let name_bytes = folders.len() - start - "/".len();
                if name_bytes > FOLDER_BYTES_MAX || folders.len() > FOLDERS_BYTES_MAX {
                    let reason = format!(
                        "a value of the partition column `{name}` is too long; a folder may have {FOLDER_BYTES_MAX} bytes, and \
                         all together {FOLDERS_BYTES_MAX}"
                    );
                    self.rejected.reject_as_json(&self.input, batch, row, &reason)?;
                    continue 'rows;
                }
            }

            match partitions.get_mut(&folders) {
                Some(rows) => rows.push(row as u32),
                None => drop(partitions.insert(folders.clone(), vec![row as u32])),
            }
        }
        Ok(partitions)
    }
}

impl Sink for ParquetSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let column = |(at, field): (&usize, &arrow_schema::FieldRef)| {
            conform(batch.column(*at), field.data_type(), true).map_err(|_| {
                Error::invalid(format!(
                    "a time in column `{}` does not fit 'parquet.timestamp.time.unit'",
                    field.name()
                ))
            })
        };
        let columns = self.stored.iter().zip(self.schema.fields()).map(column).collect::<Result<_>>()?;
        let stored = RecordBatch::try_new(self.schema.clone(), columns)
            .internal(|| "cannot select the stored columns".into())?;
        if self.options.partition_keys.is_empty() {
            self.append(String::new(), &stored, true)?;
        } else {
            self.append_partitions(&stored, self.partitions(batch)?)?;
        }

        // The row groups of all open files share one budget.
        let buffered = |file: &OpenFile| file.writer.memory_size() as u64;
        while self.open.values().map(buffered).sum::<u64>() > self.options.row_group_bytes {
            let Some(largest) = self.open.values_mut().max_by_key(|file| buffered(file)) else { break };
            largest.writer.flush().unavailable(|| self.cannot_write())?;
        }
        let rolling_bytes = self.options.rolling_bytes;
        self.close_if(|file| file.writer.estimate_size() as u64 >= rolling_bytes)
    }

    fn prepare(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        self.write_spool()?;
        self.close_if(|_| true)?;
        self.state.files.extend(self.closed.drain(..).map(|(id, folder)| StagedFile { id, folder, epoch: epoch.0 }));
        self.state.encode()
    }

    fn commit(&mut self, permit: &CommitPermit) -> Result<()> {
        let complete = self.state.files.partition_point(|file| file.epoch <= permit.epoch().0);
        let due = &self.state.files[..complete];
        if let Some(markers) = &mut self.epoch_markers {
            markers.advance(&self.area.store, due.last().map(|file| file.epoch))?;
        }
        self.area.publish(due)?;
        self.state.files.drain(..complete);
        Ok(())
    }

    fn on_clock(&mut self, now_ms: i64) -> Result<()> {
        self.now_ms = now_ms;
        let interval_ms = self.options.rolling_interval_ms;
        self.close_if(|file| u64::try_from(now_ms - file.opened_ms).is_ok_and(|age_ms| age_ms >= interval_ms))
    }

    fn interrupt_callback(&self) -> Option<Box<dyn FnOnce() + Send>> {
        self.area.store.interrupt()
    }

    fn bytes_written(&self) -> u64 {
        self.bytes_written
    }

    fn rejected_rows(&self) -> Option<&RejectedRows> {
        Some(&self.rejected)
    }
}
