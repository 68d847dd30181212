//! The exactly-once file sink: each row becomes visible exactly once, when the checkpoint of its epoch is recorded.
//!
//! Rows are written to hidden files `.part-<job>-<incarnation>-<subtask>-<counter>.inprogress` in the target directory, which
//! roll by size, by age and at every barrier, as Flink's bulk formats do. `pending` holds the rule by which they
//! become `part-…` files. `<job>` is a digest of the job and the operator, so that two statements that insert into
//! one table never share a name; the incarnation keeps a restarted job from reusing the names of the one before.
//!
//! Restoring the latest checkpoint neither loses nor repeats a row. Restoring an older one is refused if files
//! were published since (see `rewind`). A sink that is restored with another path publishes its pending files in the old
//! directory.

use super::file::{PartFileWriter, cannot};
use super::marker::PublishMarkers;
use super::pending::{FileSinkState, PendingFile, PublishHistory, sync_directory};
use super::rewind::check_rewind;
use crate::error::{Error, Result};
use crate::format::encode::{RowEncoder, encoder};
use crate::metrics::OperatorMetrics;
use crate::{CommitPermit, Sink, SubtaskContext};
use arrow_array::RecordBatch;
use ef_proto::compact::CompactCollect;
use ef_proto::connector::{FileCompression, FilesystemSinkOptions, TableFormat};
use ef_proto::counters::Counter;
use ef_proto::ids::Epoch;
use ef_proto::keys::hash_bytes;
use ef_proto::schema::Schema;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The sink writes encoded rows to its file in pieces of about this size.
const WRITE_BYTES: usize = 64 << 10;

/// One subtask of the exactly-once file sink.
pub struct FileSink {
    /// The path as written in the SQL.
    path: String,
    directory: PathBuf,
    names: PartFileNames,
    /// Names the marker files; see `rewind`.
    lineage: String,
    encoder: Box<dyn RowEncoder>,
    compression: FileCompression,
    rolling_bytes: u64,
    rolling_interval_ms: u64,
    /// A deliberate bug that the exactly-once tests must detect: publishes at the barrier instead of at the commit.
    commit_early: bool,
    buffer: Vec<u8>,
    current: Option<InProgressFile>,
    /// Files that were closed since the last barrier.
    closed: Vec<PendingFile>,
    /// Output files that await the completion of their checkpoint to be published, ordered by epoch.
    pending: Vec<PendingFile>,
    /// The sink's path in the restored checkpoint, if it differs from the current one.
    moved_from: Option<String>,
    now_ms: i64,
    bytes_written: u64,
    /// The size of the restored files that were damaged, and so not published.
    damaged_bytes: u64,
}

/// The output file that a file sink subtask is writing, with its hidden name and its final name.
struct InProgressFile {
    file: PartFileWriter,
    hidden: String,
    name: String,
    opened_ms: i64,
}

/// Generates the names of the output files of one file sink subtask.
struct PartFileNames {
    job: String,
    incarnation: u64,
    subtask: u32,
    counter: u64,
    extension: String,
}

impl PartFileNames {
    fn next(&mut self) -> (String, String) {
        let stem = format!("part-{}-{}-{}-{}", self.job, self.incarnation, self.subtask, self.counter);
        self.counter += 1;
        (format!(".{stem}.inprogress"), format!("{stem}.{}", self.extension))
    }

    /// Parses the job's execution attempt (incarnation) and the subtask from the name of a hidden (in-progress) file of
    /// this sink; None for other names.
    fn writer_of(&self, hidden: &str) -> Option<(u64, u32)> {
        let rest = hidden.strip_prefix(".part-")?.strip_prefix(&self.job)?.strip_prefix('-')?;
        let mut parts = rest.strip_suffix(".inprogress")?.split('-');
        Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
    }
}

impl FileSink {
    /// Opens a sink subtask. On a restore, `permit` names the checkpoint and `blobs` is the state of all its subtasks,
    /// whose pending files are published here. Both are empty at a fresh start.
    pub fn open(
        options: &FilesystemSinkOptions,
        format: &TableFormat,
        schema: &Schema,
        changelog: bool,
        place: &SubtaskContext,
        blobs: &[Vec<u8>],
        permit: Option<&CommitPermit>,
        commit_early: bool,
    ) -> Result<FileSink> {
        let directory = PathBuf::from(&options.path);
        if directory.is_file() {
            let what = format!(
                "table `{}`: '{}' is a file, expected a directory to write files in",
                place.table, options.path
            );
            return Err(Error::invalid(what));
        }

        create(&directory)?;
        let ending = match format {
            TableFormat::Json(_)
            | TableFormat::ChangelogJson(_)
            | TableFormat::DebeziumJson(_)
            | TableFormat::CanalJson(_) => "json",
            TableFormat::Csv(_) => "csv",
            TableFormat::Raw(_) => "txt",
            // The planner rejects these formats for file sinks.
            TableFormat::Protobuf(_)
            | TableFormat::Avro(_)
            | TableFormat::AvroConfluent(_)
            | TableFormat::DebeziumAvro(_)
            | TableFormat::Telemetry(_) => {
                let what = format!(
                    "table `{}`: format '{}' is only for message-based connectors and cannot be written to files",
                    place.table,
                    format.name()
                );
                return Err(Error::invalid(what));
            }
        };

        let compressed = match options.compression {
            FileCompression::Auto | FileCompression::None => "",
            FileCompression::Gzip => ".gz",
            FileCompression::Zstd => ".zst",
        };
        let identity = format!("{}/{}", place.job, place.operator);
        let names = PartFileNames {
            job: format!("{:012x}", hash_bytes(identity.as_bytes()) >> 16),
            incarnation: place.incarnation,
            subtask: place.index,
            counter: 0,
            extension: format!("{ending}{compressed}"),
        };

        let mut restored = Vec::new();
        let mut moved_from = None;
        let mut lineage = None;
        for blob in blobs.iter().filter(|blob| !blob.is_empty()) {
            let blob = FileSinkState::decode(blob)?;
            moved_from = moved_from.or(blob.path.filter(|path| *path != options.path));
            lineage = lineage.or(blob.lineage);
            restored.extend(blob.pending);
        }

        let lineage =
            lineage.unwrap_or_else(|| restored.iter().find_map(PendingFile::job).unwrap_or(&names.job).into());
        let restored_epoch = permit.map(|permit| permit.epoch().0);
        let rewinds = match restored_epoch.filter(|_| !blobs.is_empty()) {
            Some(epoch) => {
                let published = PublishMarkers { directory: &directory, lineage: &lineage }.read_newest()?;
                // The deliberate bug must reach the output, where the tests look for it.
                check_rewind(&options.path, epoch, published, options.allows_rewind || commit_early)?
            }
            None => false,
        };

        // After a rescale, all pending files of one old subtask go to the same new subtask, because one marker file
        // records which of them were published.
        let mine = |subtask: u32| subtask % place.parallelism.max(1) == place.index;
        clean(&directory, &names, &restored, mine)?;

        let mut sink = FileSink {
            path: options.path.clone(),
            directory,
            names,
            lineage,
            encoder: encoder(format, schema, changelog)?,
            compression: options.compression,
            rolling_bytes: options.rolling_bytes,
            rolling_interval_ms: options.rolling_interval_ms,
            commit_early,
            buffer: Vec::new(),
            current: None,
            closed: Vec::new(),
            pending: restored.into_iter().filter(|file| mine(file.subtask().unwrap_or(0))).collect(),
            moved_from,
            now_ms: place.now_ms,
            bytes_written: 0,
            damaged_bytes: 0,
        };

        for file in std::mem::take(&mut sink.pending) {
            if file.keep_aside_if_damaged(sink.directory_of(&file))? {
                sink.damaged_bytes += file.bytes;
            } else {
                sink.pending.push(file);
            }
        }

        if let Some(permit) = permit {
            sink.commit(permit)?;
        }

        if rewinds {
            sink.lineage.clone_from(&sink.names.job);
        }
        sink.markers(&sink.directory).rewind(restored_epoch, mine)?;
        Ok(sink)
    }

    fn current(&mut self) -> Result<&mut InProgressFile> {
        if self.current.is_none() {
            self.current = Some(self.create()?);
        }
        Ok(self.current.as_mut().expect("just put there"))
    }

    fn create(&mut self) -> Result<InProgressFile> {
        loop {
            let (hidden, name) = self.names.next();
            // Never overwrite an existing output file, which can happen if a job reuses the number of an execution attempt.
            if self.directory.join(&name).exists() {
                continue;
            }
            if let Some(mut file) = PartFileWriter::create(self.directory.join(&hidden), self.compression)? {
                let mut header = Vec::new();
                self.encoder.header(&mut header);
                file.write(&header)?;
                return Ok(InProgressFile { file, hidden, name, opened_ms: self.now_ms });
            }
        }
    }

    fn flush(&mut self) -> Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let bytes = std::mem::take(&mut self.buffer);
        self.bytes_written += bytes.len() as u64;
        let written = self.current().and_then(|current| current.file.write(&bytes));
        self.buffer = bytes;
        self.buffer.clear();
        written
    }

    /// Closes the open part file. If it cannot be synced, it is not added to the pending files, and so is never published.
    fn roll(&mut self) -> Result<()> {
        self.flush()?;
        if let Some(InProgressFile { file, hidden, name, .. }) = self.current.take() {
            let (bytes, crc32) = file.close()?;
            self.closed.push(PendingFile { epoch: 0, hidden, name, bytes, crc32 });
        }
        Ok(())
    }

    fn markers<'a>(&'a self, directory: &'a Path) -> PublishMarkers<'a> {
        PublishMarkers { directory, lineage: &self.lineage }
    }

    /// The directory of a pending file. After a change of the sink's path this is the old directory, unless the files were
    /// moved to the new one.
    fn directory_of(&self, file: &PendingFile) -> &Path {
        let here = [&file.hidden, &file.name].iter().any(|name| self.directory.join(name).exists());
        let old = self.moved_from.as_deref().map(Path::new).filter(|old| !here && old.is_dir());
        old.unwrap_or(&self.directory)
    }

    fn publish(&mut self, epoch: Epoch) -> Result<()> {
        // Grouped by the subtask that wrote the files: after a rescale this subtask may have files of several.
        let mut writers: BTreeMap<(&Path, u32), Option<u64>> = BTreeMap::new();
        for file in self.pending.iter().filter(|file| file.epoch <= epoch.0) {
            let writer = (self.directory_of(file), file.subtask().unwrap_or(self.names.subtask));
            let published = match writers.get(&writer) {
                Some(published) => *published,
                None => *writers.entry(writer).or_insert(self.markers(writer.0).read(writer.1)?),
            };
            let moved_from = self.moved_from.as_deref().filter(|_| writer.0 == self.directory);
            file.publish(writer.0, &PublishHistory { published, moved_from })?;
        }

        let directories: BTreeSet<&Path> = writers.keys().map(|(directory, _)| *directory).compact_collect();
        directories.into_iter().try_for_each(sync_directory)?;
        let newest = self.pending.iter().map(|file| file.epoch).filter(|due| *due <= epoch.0).max();
        for ((directory, writer), published) in writers {
            // Not `epoch`: a later checkpoint without rows would make a restore from this one look like a rewind.
            if let Some(newest) = newest.filter(|newest| published < Some(*newest)) {
                self.markers(directory).write(writer, newest)?;
            }
        }

        self.pending.retain(|file| file.epoch > epoch.0);
        Ok(())
    }
}

impl Sink for FileSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        self.encoder.encode(batch, &mut self.buffer)?;
        if self.buffer.len() >= WRITE_BYTES {
            self.flush()?;
        }
        let written = self.current.as_ref().map_or(0, |current| current.file.bytes());
        if written + self.buffer.len() as u64 >= self.rolling_bytes {
            self.roll()?;
        }
        Ok(())
    }

    fn prepare(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        self.roll()?;
        if !self.closed.is_empty() {
            sync_directory(&self.directory)?;
            self.pending.extend(self.closed.drain(..).map(|file| PendingFile { epoch: epoch.0, ..file }));
        }
        let lineage = Some(self.lineage.clone());
        let blob = FileSinkState { path: Some(self.path.clone()), lineage, pending: self.pending.clone() }.encode()?;
        if self.commit_early {
            self.publish(epoch)?;
        }
        Ok(blob)
    }

    fn commit(&mut self, permit: &CommitPermit) -> Result<()> {
        self.publish(permit.epoch())
    }

    fn on_clock(&mut self, now_ms: i64) -> Result<()> {
        self.now_ms = now_ms;
        let age = self.current.as_ref().map_or(0, |current| now_ms - current.opened_ms);
        if age >= 0 && age as u64 >= self.rolling_interval_ms && self.current.is_some() {
            self.roll()?;
        }
        Ok(())
    }

    fn update_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::Bytes, self.bytes_written);
        metrics.set(Counter::LostBytes, self.damaged_bytes);
    }

    fn bytes_written(&self) -> u64 {
        self.bytes_written + self.buffer.len() as u64
    }
}

/// Creates the directory and its parents durably: a power loss would otherwise remove a directory with synced files.
pub(super) fn create(directory: &Path) -> Result<()> {
    let grown = to_grow(directory);
    fs::create_dir_all(directory).map_err(|e| cannot("create directory", directory, &e))?;
    grown.iter().try_for_each(|parent| sync_directory(parent))
}

/// The ancestor directories that get a new entry when `directory` is created, the deepest first.
fn to_grow(directory: &Path) -> Vec<PathBuf> {
    let missing = directory.ancestors().take_while(|path| !path.as_os_str().is_empty() && !path.exists());
    let parent = |path: &Path| path.parent().filter(|parent| !parent.as_os_str().is_empty()).map(Path::to_path_buf);
    missing.map(|path| parent(path).unwrap_or_else(|| PathBuf::from("."))).collect()
}

/// Deletes this sink's unfinished files from the job's earlier execution attempts. Files of the current attempt are
/// kept, because other subtasks may still be writing them. Each file is deleted by one subtask.
fn clean(directory: &Path, names: &PartFileNames, restored: &[PendingFile], mine: impl Fn(u32) -> bool) -> Result<()> {
    let kept: HashSet<&str> = restored.iter().map(|file| file.hidden.as_str()).collect();
    for entry in fs::read_dir(directory).map_err(|e| cannot("list", directory, &e))? {
        let entry = entry.map_err(|e| cannot("list", directory, &e))?;
        let name = entry.file_name();
        let Some(name) = name.to_str() else { continue };
        let writer = names.writer_of(name);
        let stale = writer.is_some_and(|(incarnation, subtask)| incarnation < names.incarnation && mine(subtask));
        if stale && !kept.contains(name) {
            fs::remove_file(entry.path()).map_err(|e| cannot("delete", &entry.path(), &e))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
