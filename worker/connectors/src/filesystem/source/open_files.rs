//! Manages partitions and file handles: which file is read next, and which are closed for it. At most [`PLAIN_MAX`]
//! plain files stay open; others are reopened at their position. Compressed files cannot be reopened cheaply, so more
//! than [`PACKED_MAX`] of them with the same time range are an error.

use super::FilesystemSource;
use crate::PollResult;
use crate::error::{Error, ErrorContext, Result};
use crate::filesystem::input::{FilePartition, InputFile};
use crate::filesystem::listing::{self, FileCodec};
use crate::filesystem::order::sort_files;
use crate::filesystem::reader::FileChunkReader;
use ef_proto::compact::CompactSort;
use std::cmp::Reverse;
use std::io::ErrorKind;
use std::sync::Arc;

const PLAIN_MAX: usize = 128;
const PACKED_MAX: usize = 512;

/// Size of one read. Larger reads are no faster.
const BUFFER_BYTES: usize = 64 << 10;

/// The last known watermark of a file, its rank in the order of writing, and its index among the input files.
pub(super) type QueuedFile = Reverse<(i64, usize, usize)>;

impl FilesystemSource {
    /// Opens a source partition for a file, with the lowest free number, so that arrays indexed by partition stay as
    /// short as the number of open partitions.
    pub(in crate::filesystem) fn open_partition(&mut self, index: usize) {
        let number = self.closed_partitions.pop_first().unwrap_or_else(|| {
            self.partition_count += 1;
            self.partition_count - 1
        });
        self.events.push_back(PollResult::Opened(number));
        self.read_order.clear();
        self.inputs[index].partition =
            Some(FilePartition { number, reader: None, quiet_since: None, rests: false, done: false });
    }

    pub(super) fn of_partition(&self, partition: usize) -> Option<&InputFile> {
        // The task asks after each file's last batch. Searching all files then would take quadratic time.
        if self.closed_partitions.contains(&partition) {
            return None;
        }

        // A bounded source numbers its partitions like its files.
        let mut likeliest_first = self.inputs.get(partition).into_iter().chain(&self.inputs);
        likeliest_first.find(|input| input.partition.as_ref().is_some_and(|open| open.number == partition))
    }

    pub(in crate::filesystem) fn close_partition(&mut self, index: usize) {
        if let Some(partition) = self.inputs[index].partition.take() {
            self.closed_partitions.insert(partition.number);
            self.events.push_back(PollResult::Closed(partition.number));
            self.closable_handles += usize::from(self.inputs[index].handle.is_some());
        }
    }

    /// The index of the input file whose partition has the lowest watermark; ties go to the file that was written first.
    pub(super) fn furthest_behind(&mut self, watermarks: &[i64]) -> Option<usize> {
        // Changes that are applied by key must keep their order, whatever their event time.
        let watermarks = if self.format.0.is_ordered() { &[] } else { watermarks };
        let queued = |rank: usize, index: usize| {
            let partition =
                self.inputs[index].partition.as_ref().filter(|open| open.quiet_since.is_none() && !open.rests)?;
            Some(Reverse((watermarks.get(partition.number).copied().unwrap_or(i64::MIN), rank, index)))
        };

        if self.read_order.is_empty() {
            let files = self.inputs.iter().map(|input| &input.file).enumerate();
            let mut files: Vec<_> = files.filter(|(index, _)| queued(0, *index).is_some()).collect();
            sort_files(&mut files);
            // The rest of a rotated file precedes the new file that has taken its name.
            files.compact_sort_by_key(|(index, _)| self.inputs[*index].found_at);

            let ranked = files.into_iter().enumerate().filter_map(|(rank, (index, _))| queued(rank, index));
            ranked.for_each(|file| self.read_order.push(file));
        }

        // Watermarks only rise, so the first entry is the lowest once it is up to date.
        while let Some(first @ Reverse((_, rank, index))) = self.read_order.peek().copied() {
            let current = queued(rank, index);
            if current == Some(first) {
                return Some(index);
            }
            self.read_order.pop();
            current.into_iter().for_each(|file| self.read_order.push(file));
        }
        None
    }

    /// Drops what is known about the input files as a whole, after a directory scan has changed them.
    pub(in crate::filesystem) fn forget_file_order(&mut self) {
        self.read_order.clear();
        (self.closable_handles, self.packed_readers) = (PLAIN_MAX, PACKED_MAX);
    }

    /// Resumes reading the files that were temporarily skipped (an empty pipe, an overlong row). Returns whether there were any.
    pub(super) fn end_rests(&mut self) -> bool {
        if !std::mem::take(&mut self.has_rests) {
            return false;
        }
        self.read_order.clear();
        let mut any = false;
        for partition in self.inputs.iter_mut().filter_map(|input| input.partition.as_mut()) {
            any |= std::mem::take(&mut partition.rests);
        }
        any
    }

    /// Opens the reader of an input file's next chunk, and closes another file when too many are open. False: a monitored
    /// file is missing or was replaced, which the next scan handles.
    pub(super) fn open_reader(&mut self, index: usize) -> Result<bool> {
        let packed = self.inputs[index].file.codec != FileCodec::Plain;
        if packed && self.packed_readers >= PACKED_MAX {
            let readers = self.inputs.iter().filter(|input| {
                input.file.codec != FileCodec::Plain
                    && input.partition.as_ref().is_some_and(|partition| partition.reader.is_some())
            });
            self.packed_readers = readers.count();
            if self.packed_readers >= PACKED_MAX {
                return Err(Error::invalid(format!(
                    "more than {PACKED_MAX} compressed files cover the same time range and would have to be \
                     read at once; merge them, or raise the parallelism"
                )));
            }
        }

        self.packed_readers += usize::from(packed);
        if self.inputs[index].handle.is_none() {
            self.close_oldest();
            let input = &mut self.inputs[index];
            let shown = || format!("file \"{}\"", input.file.path);
            let handle = match listing::open(&input.file.path) {
                Err(error) if self.monitor.is_some() && error.kind() == ErrorKind::NotFound => return Ok(false),
                handle => handle.invalid(shown)?,
            };
            if listing::id(&handle.metadata().invalid(shown)?) != input.file.id {
                return match self.monitor {
                    Some(_) => Ok(false),
                    None => Err(Error::invalid(format!("{} was replaced while it was read", shown()))),
                };
            }
            input.handle = Some(Arc::new(handle));
        }

        let buffer = self.prescan_read_bytes.unwrap_or(BUFFER_BYTES);
        let samples = self.takes_samples();
        let input = &mut self.inputs[index];
        if let (Some(partition), Some(handle), Some(chunk)) =
            (&mut input.partition, &input.handle, input.chunks.front_mut())
        {
            input.seeks = chunk.at.is_none() && chunk.start > 0 && !samples;
            let reader = FileChunkReader::open(&input.file, handle.clone(), chunk, buffer)?;
            if chunk.at == Some(0) {
                // Detect the dialect again at offset 0, since the file may have been truncated and rewritten.
                (input.form, chunk.layout) = (None, None);
            }
            partition.reader = Some(reader);
            input.used = 0;
        }
        Ok(true)
    }

    /// Closes the least recently read file handle once [`PLAIN_MAX`] are open. Only uncompressed or idle files qualify,
    /// and no deleted ones, which could not be reopened.
    fn close_oldest(&mut self) {
        let closable = |input: &&mut InputFile| {
            let cheap = input.file.codec == FileCodec::Plain || input.partition.is_none();
            input.handle.is_some() && input.file.regular && cheap && input.missing == 0
        };
        if self.closable_handles >= PLAIN_MAX {
            self.closable_handles = self.inputs.iter_mut().filter(closable).count();
        }

        self.closable_handles += 1;
        if self.closable_handles <= PLAIN_MAX {
            return;
        }
        if let Some(oldest) = self.inputs.iter_mut().filter(closable).min_by_key(|input| input.used) {
            oldest.close();
        }
    }
}
