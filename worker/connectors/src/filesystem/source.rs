//! Reads files into batches. Each file is one partition, whose chunks are read in order; the partition with the lowest
//! watermark is read first.
//!
//! A bounded source lists the files once. A monitoring source looks for new files and rows at every interval (see
//! `follow`). A file that has been idle for an interval closes its partition, so that it does not hold back the
//! watermark, and gets a new one when it grows.

use super::super::{EventTimeExtractor, PartitionTimes, PollResult, Source, SourceBatch, SubtaskContext};
use super::content::FilePreamble;
use super::follow::PathMonitor;
use super::input::InputFile;
use super::listing::{self, ListedFile, MissingFilePolicy};
use super::position::{self, FilePosition};
use super::prescan::FilePrescanner;
use super::reader;
use super::splits;
use super::survey::FileScanCache;
use crate::SourceSpan;
use crate::error::{Error, ErrorContext, Result};
use crate::format::decode::HEAD_BYTES;
use crate::format::{ErrorRows, FileHead, RowDecoder, decoder};
use crate::metrics::{OperatorMetrics, SourceNotice};
use arrow_array::ArrayRef;
use arrow_schema::SchemaRef;
use ef_proto::compact::CompactSort;
use ef_proto::connector::{FilesystemSourceOptions as Options, TableFormat};
use ef_proto::counters::Counter;
use ef_proto::keys::hash_bytes;
use ef_proto::plan;
use ef_proto::rpc::InputWarning;
use ef_proto::schema::{Field, Schema};
use open_files::QueuedFile;
use std::collections::{BTreeSet, BinaryHeap, VecDeque};
use std::sync::Arc;

mod open_files;
mod rows;
mod tables;

/// Longest time that the file source asks its task to wait before polling it again.
const WAIT_MS: i64 = 10;

/// Number of polls after which files that were skipped (an empty pipe, an overlong row) are tried again, even if other
/// files have rows.
const REST_POLLS: u64 = 16;

/// The file source's clock: a function that returns the elapsed milliseconds since an arbitrary origin.
pub type FileSourceClock = Box<dyn FnMut() -> i64 + Send>;

/// One subtask of the file source, which reads its share of the files into batches.
pub struct FilesystemSource {
    pub(super) table: String,
    pub(super) options: Options,
    pub(super) place: SubtaskContext,
    schema: SchemaRef,
    /// The format of the files, and the columns that are decoded.
    format: (TableFormat, Schema),
    /// The table's METADATA columns, each with its position in the schema, its field definition and its metadata key.
    metadata: Vec<(usize, Field, String)>,
    pub(super) decoder: Box<dyn RowDecoder>,
    pub(super) inputs: Vec<InputFile>,
    /// Number of source partition ids (one per file being read) allocated so far, including freed ones, which are reused.
    partition_count: usize,
    closed_partitions: BTreeSet<usize>,
    /// The open partitions, lowest watermark first. Empty if it has to be rebuilt.
    read_order: BinaryHeap<QueuedFile>,
    /// Whether a file may be skipped for now.
    has_rests: bool,
    /// An upper bound of the number of file handles that can be closed.
    closable_handles: usize,
    /// An upper bound of the number of compressed files that are being read.
    packed_readers: usize,
    pub(super) polls: u64,
    pub(super) events: VecDeque<PollResult>,
    errors: ErrorRows,
    /// Number of fields in the batch being built that could not be read and were set to NULL.
    field_errors: u64,
    /// The error of the first field that could not be read and was set to NULL.
    field_error: Option<String>,
    field_error_reported: bool,
    notes: Vec<SourceNotice>,
    /// An error that is deferred to the next poll, so that the rows before it are returned first.
    failed: Option<Error>,
    /// Cached METADATA columns of one file, with the length of a full batch.
    pub(super) constants: Option<(usize, Vec<ArrayRef>)>,
    pub(super) monitor: Option<PathMonitor>,
    pub(super) gone: MissingFilePolicy,
    pub(super) clock: FileSourceClock,
    /// Determines the event-time order of the files' rows before the first row is read.
    prescanner: Option<Box<FilePrescanner>>,
    /// The read size in bytes. Set only in the copy of the source that scans files in advance for their event-time
    /// order, and ignores undecodable rows.
    pub(super) prescan_read_bytes: Option<usize>,
    /// The file of the last batch, and the offset at which that began.
    last_read: (usize, u64),
}

impl FilesystemSource {
    pub fn new(
        source: &plan::Source,
        options: &Options,
        place: &SubtaskContext,
        restored: &[Vec<u8>],
        clock: FileSourceClock,
    ) -> Result<FilesystemSource> {
        let in_table = |error: Error| error.with_message(format!("table \"{}\": {}", source.table, error.message));
        Self::open(source, options, place, restored, clock).map_err(in_table)
    }

    fn open(
        source: &plan::Source,
        options: &Options,
        place: &SubtaskContext,
        restored: &[Vec<u8>],
        mut clock: FileSourceClock,
    ) -> Result<FilesystemSource> {
        let format = source.format.as_ref().ok_or_else(|| Error::invalid("a filesystem source needs a 'format'"))?;
        let (decoded, metadata) = source.decoded_and_metadata();
        let known = ["file.path", "file.name", "file.size", "file.modification-time"];
        if let Some((.., key)) = metadata.iter().find(|(.., key)| !known.contains(&key.as_str())) {
            return Err(Error::invalid(format!(
                "unknown metadata '{key}', a filesystem source has 'file.path', 'file.name', 'file.size' and 'file.modification-time'"
            )));
        }

        let monitor = options.monitor_interval_ms.map(|interval| {
            let interval_ms = interval.clamp(1, i64::MAX as u64) as i64;
            let survey = FileScanCache::new(options.compression, FilePreamble::new(format, &source.physical.fields));
            PathMonitor { interval_ms, next_scan: clock(), survey, restored: false, lost_bytes: 0 }
        });

        let table = (source.table.clone(), source.physical.to_arrow(), metadata);
        let format = (format.clone(), decoded);
        let mut this = FilesystemSource::of(table, format, options, place, clock)?;
        this.gone = if monitor.is_some() { MissingFilePolicy::Below } else { MissingFilePolicy::Refused };
        this.monitor = monitor;

        let monitoring = this.monitor.is_some();
        if !restored.is_empty() {
            this.resume(position::union(restored, monitoring)?)?;
        } else if !monitoring {
            this.start()?;
        }

        if monitoring {
            this.scan()?;
        } else {
            (0..this.inputs.len()).for_each(|index| this.open_partition(index));
        }
        Ok(this)
    }

    /// Creates a source without any files.
    fn of(
        (table, schema, metadata): (String, SchemaRef, Vec<(usize, Field, String)>),
        format: (TableFormat, Schema),
        options: &Options,
        place: &SubtaskContext,
        clock: FileSourceClock,
    ) -> Result<FilesystemSource> {
        Ok(FilesystemSource {
            table,
            options: options.clone(),
            place: place.clone(),
            schema,
            metadata,
            decoder: decoder(&format.0, &format.1)?,
            format,
            inputs: Vec::new(),
            partition_count: 0,
            closed_partitions: BTreeSet::new(),
            read_order: BinaryHeap::new(),
            has_rests: false,
            closable_handles: 0,
            packed_readers: 0,
            polls: 0,
            events: VecDeque::new(),
            errors: ErrorRows::default(),
            field_errors: 0,
            field_error: None,
            field_error_reported: false,
            notes: Vec::new(),
            failed: None,
            constants: None,
            gone: MissingFilePolicy::Refused,
            monitor: None,
            clock,
            prescanner: None,
            prescan_read_bytes: None,
            last_read: (0, 0),
        })
    }

    /// Creates a second source over the same file ranges, used to check their event-time order before they are read.
    pub(super) fn again(&self) -> Result<FilesystemSource> {
        let table = (self.table.clone(), self.schema.clone(), self.metadata.clone());
        let mut again = Self::of(table, self.format.clone(), &self.options, &self.place, Box::new(|| 0))?;
        let copy =
            |input: &InputFile| InputFile::new(input.file.clone(), input.head, input.chunks.iter().cloned().collect());
        again.inputs = self.inputs.iter().map(copy).collect();
        Ok(again)
    }

    fn start(&mut self) -> Result<()> {
        let splittable = match &self.format.0 {
            TableFormat::Csv(csv) => csv.quote.is_none() && csv.escape.is_none(),
            // A changelog file is not split among subtasks, because the changes of one row must stay in order.
            format => !format.reads_changelog(),
        };
        let files = listing::list(&self.options.path, self.options.compression, self.gone)?;
        let split_bytes = self.options.split_bytes;
        let chunks = files.iter().map(|file| {
            let splittable = splittable && (file.size <= split_bytes || self.splits(file));
            splits::cut(file, split_bytes, splittable)
        });
        let chunks = chunks.collect();
        let mine = splits::deal(chunks, self.place.index, self.place.parallelism);
        for (file, chunks) in files.into_iter().zip(mine) {
            if !chunks.is_empty() {
                let head = file.head(None)?;
                self.inputs.push(InputFile::new(file, head, chunks));
            }
        }
        Ok(())
    }

    /// Whether a file's detected format allows splitting it into chunks. Errors in its first bytes are ignored here,
    /// and reported when it is read.
    fn splits(&self, file: &ListedFile) -> bool {
        let Ok(handle) = listing::open(&file.path) else { return true };
        let (bytes, whole) = reader::head(file, Arc::new(handle), HEAD_BYTES);
        let form = self.decoder.examine(FileHead { bytes: &bytes, whole, last: true });
        form.ok().flatten().is_none_or(|form| form.splits())
    }

    /// Restores this subtask's share of the unread byte ranges from a checkpoint, after checking that the files are
    /// still the same.
    fn resume(&mut self, files: Vec<FilePosition>) -> Result<()> {
        if self.monitor.is_some() {
            return self.resume_followed(files);
        }

        let SubtaskContext { index, parallelism, .. } = self.place;
        let dealt = splits::deal(files.iter().map(|file| file.chunks.clone()).collect(), index, parallelism);
        for (old, chunks) in files.into_iter().zip(dealt) {
            if !chunks.is_empty() {
                let file = ListedFile::stat(&old.path, self.options.compression);
                let file = file.invalid(|| "a file that the checkpoint refers to is gone".into())?;
                old.check(&file)?;
                self.inputs.push(InputFile { reached: old.reached, ..InputFile::new(file, old.head, chunks) });
            }
        }

        // The checkpoint stores the minimum event time of each byte range but not their reading order, which must be restored.
        let known = self.inputs.iter_mut().filter(|input| input.least_ahead().is_some());
        known.for_each(|input| input.chunks.make_contiguous().compact_sort_by_key(|chunk| chunk.least));
        Ok(())
    }
}

impl PartitionTimes for FilesystemSource {
    fn continue_prescan(&mut self, times: &mut dyn EventTimeExtractor) -> Result<bool> {
        let prescanner = match self.prescanner.take() {
            Some(prescanner) => Some(prescanner),
            None => FilePrescanner::new(self)?.map(Box::new),
        };
        let Some(mut prescanner) = prescanner else { return Ok(true) };
        if let Some((file, found)) = prescanner.step(times)? {
            self.inputs[file].expect(found);
        }
        let done = prescanner.is_done();
        self.prescanner = (!done).then_some(prescanner);
        Ok(done)
    }

    fn prescans_whole_input(&self) -> bool {
        self.inputs.iter().all(|input| input.file.regular)
    }

    fn oldest_unread_time_ms(&self, partition: usize) -> Option<i64> {
        self.of_partition(partition).and_then(InputFile::least_ahead)
    }

    fn closes_idle_partitions(&self) -> bool {
        self.monitor.is_some()
    }

    fn save_watermarks(&mut self, watermarks: &[i64]) {
        if self.monitor.is_some() {
            return;
        }
        for input in &mut self.inputs {
            // Record each file's current watermark. A file that is not being read yet keeps the one from the restored checkpoint.
            if let Some(watermark) = input.partition.as_ref().and_then(|partition| watermarks.get(partition.number)) {
                input.reached = Some(*watermark).filter(|watermark| *watermark > i64::MIN);
            }
        }
    }

    fn restored_watermark(&self, partition: usize) -> Option<i64> {
        self.of_partition(partition)?.reached
    }
}

impl Source for FilesystemSource {
    fn partition_times(&mut self) -> Option<&mut dyn PartitionTimes> {
        Some(self)
    }

    fn poll(&mut self, watermarks: &[i64]) -> Result<PollResult> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(event);
            }
            if let Some(error) = self.failed.take() {
                return Err(error);
            }

            self.polls += 1;
            if self.polls.is_multiple_of(REST_POLLS) {
                self.end_rests();
            }

            if self.monitor.is_some() {
                let now = (self.clock)();
                if self.monitor.as_ref().is_some_and(|monitor| now >= monitor.next_scan) {
                    self.scan()?;
                    if !self.events.is_empty() {
                        continue;
                    }
                }
            }

            let Some(index) = self.furthest_behind(watermarks) else {
                if self.end_rests() {
                    return Ok(PollResult::Wait(WAIT_MS as u64));
                }
                let Some(monitor) = &self.monitor else { return Ok(PollResult::End) };
                let next_scan = monitor.next_scan;
                let wait = (next_scan - (self.clock)()).clamp(1, WAIT_MS);
                return Ok(PollResult::Wait(wait as u64));
            };

            let mut bytes = 0;
            self.last_read = (index, self.inputs[index].next_offset());
            let result = self.read(index, &mut bytes);
            let partition = self.inputs[index].partition.as_mut().expect("only open partitions are read");
            let number = partition.number;
            self.has_rests |= partition.rests;
            if partition.done {
                self.close_partition(index);
            }

            self.failed = result.err();
            if self.decoder.rows() == 0 && self.errors.is_empty() {
                continue;
            }

            let batch = self.take_batch(index)?;
            return Ok(PollResult::Batch(SourceBatch {
                lane: number,
                batch,
                errors: self.errors.take()?,
                field_errors: std::mem::take(&mut self.field_errors),
                field_error: self.field_error.take(),
                bytes,
            }));
        }
    }

    fn position(&self) -> Result<Vec<u8>> {
        // Fail the checkpoint if a row could not be decoded: the read position is already past it, so a restart would skip it.
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let following = self.monitor.is_some();
        let files = self.inputs.iter().filter(|input| !input.chunks.is_empty()).map(|input| input.position(following));
        position::write(following, files.collect())
    }

    fn last_span(&self) -> Option<SourceSpan> {
        let (index, start) = self.last_read;
        let input = self.inputs.get(index).filter(|input| input.file.regular)?;
        let content = if self.monitor.is_some() { input.row? } else { input.head.1 };
        let partition = hash_bytes(input.file.path.as_bytes()) ^ u64::from(content);
        let end = input.next_offset();
        Some(SourceSpan { partition, start, end, available: input.end_offset().max(end) })
    }

    fn is_bounded(&self) -> bool {
        self.monitor.is_none()
    }

    fn take_notices(&mut self) -> Vec<SourceNotice> {
        std::mem::take(&mut self.notes)
    }

    fn update_metrics(&self, to: &OperatorMetrics) {
        to.set(Counter::LostBytes, self.monitor.as_ref().map_or(0, |monitor| monitor.lost_bytes));
        to.set(Counter::WaitingBytes, self.inputs.iter().map(InputFile::left).sum());
    }

    fn list_warnings(&self) -> Vec<InputWarning> {
        self.decoder.list_warnings()
    }
}
