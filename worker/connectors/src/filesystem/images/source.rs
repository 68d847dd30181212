//! Reads image files in the order of their paths. A file belongs to one subtask, by the hash of its path.
//!
//! The position is the set of the files that were read, as hashes. For a monitored directory they include the size and the
//! modification time, and a second hash has the content: a file is read again only if both have changed. Deleted files are
//! forgotten, unless all are gone, as with a lost mount.

use super::ImageFilesOptions;
use crate::error::{Error, ErrorContext, Result};
use crate::filesystem::listing::{self, ListedFile, MissingFilePolicy};
use crate::filesystem::order::pad_numbers;
use crate::format::{DecodeError, ErrorRows, constant};
use crate::{PollResult, ProcessingClock, Source, SourceBatch, SubtaskContext, check_version};
use arrow_array::{ArrayRef, BinaryArray, RecordBatch};
use ef_columns::images::batch_images;
use ef_proto::connector::FileCompression;
use ef_proto::keys::{combine, hash_bytes};
use ef_proto::plan;
use ef_vision::{IMAGE_BYTES_MAX, ImageHeader};
use std::collections::{BTreeSet, VecDeque};
use std::io::{ErrorKind, Read};
use std::sync::Arc;

const VERSION: u8 = 1;

/// In a monitored directory, an incomplete image counts as still being written until it has not changed for this long.
const WRITING_MS: u64 = 10_000;

/// A batch ends at this size, even with fewer images than cores.
const BATCH_BYTES_MAX: usize = 32 << 20;

pub struct ImageFilesSource {
    options: ImageFilesOptions,
    source: plan::Source,
    /// The subtask's index, and the number of subtasks.
    share: (u64, u64),
    clock: ProcessingClock,
    done: BTreeSet<u64>,
    waiting: VecDeque<ListedFile>,
    listed_ms: i64,
    is_open: bool,
    events: VecDeque<PollResult>,
}

impl ImageFilesSource {
    pub fn open(
        options: ImageFilesOptions,
        source: &plan::Source,
        place: &SubtaskContext,
        restored: &[Vec<u8>],
        clock: ProcessingClock,
    ) -> Result<ImageFilesSource> {
        let mut done = BTreeSet::new();
        for blob in restored {
            let (version, hashes) = blob.split_first().unwrap_or((&0, &[]));
            check_version("image files", u32::from(*version), u32::from(VERSION))?;
            done.extend(hashes.as_chunks().0.iter().copied().map(u64::from_le_bytes));
        }

        let source = source.clone();
        let share = (u64::from(place.index), u64::from(place.parallelism));
        let mut images = ImageFilesSource {
            options,
            source,
            share,
            clock,
            done,
            waiting: VecDeque::new(),
            listed_ms: 0,
            is_open: true,
            events: [PollResult::Opened(0)].into(),
        };

        images.list().map_err(|error| error.with_message(format!("table \"{}\": {error}", images.source.table)))?;
        Ok(images)
    }

    fn key(&self, file: &ListedFile) -> u64 {
        let path = hash_bytes(file.path.as_bytes());
        if self.is_bounded() { path } else { combine(combine(path, file.size), file.modified_ms as u64) }
    }

    fn list(&mut self) -> Result<()> {
        let gone = if self.is_bounded() { MissingFilePolicy::Refused } else { MissingFilePolicy::Below };
        let mut files = listing::list(&self.options.path, FileCompression::None, gone)?;
        self.listed_ms = (self.clock)();
        if files.is_empty() {
            return Ok(());
        }

        files.retain(|file| self.owns(file));
        let versions = files.iter().map(|file| self.key(file)).filter(|key| self.done.contains(key));
        self.done =
            versions.chain(files.iter().flat_map(|file| self.done.range(locate_contents(file))).copied()).collect();
        files.retain(|file| !self.done.contains(&self.key(file)));
        files.sort_by_cached_key(|file| pad_numbers(&file.path));

        self.waiting = files.into();
        Ok(())
    }

    fn owns(&self, file: &ListedFile) -> bool {
        hash_bytes(file.path.as_bytes()) % self.share.1 == self.share.0
    }

    /// Remembers a file's content, and returns whether it has changed.
    fn record_content(&mut self, file: &ListedFile, image: &[u8]) -> bool {
        let contents = locate_contents(file);
        let key = contents.start() | u64::from(crc32fast::hash(image));
        if self.done.contains(&key) {
            return false;
        }

        if let Some(previous) = self.done.range(contents).next().copied() {
            self.done.remove(&previous);
        }
        self.done.insert(key)
    }

    /// Reads a file. None: it is left to a later listing, because it is being written or is gone.
    fn read(&self, file: &ListedFile) -> Option<std::result::Result<Vec<u8>, String>> {
        if !file.regular || file.size > IMAGE_BYTES_MAX as u64 {
            return Some(Err(format!(
                "the file has {} bytes; accepted: a regular file of at most {} MB",
                file.size,
                IMAGE_BYTES_MAX >> 20
            )));
        }

        let mut bytes = Vec::with_capacity(file.size as usize);
        let read = listing::open(&file.path)
            .and_then(|opened| opened.take(IMAGE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
        let is_unchanged = || ListedFile::look(&file.path, FileCompression::None).is_ok_and(|now| now == *file);
        if !self.is_bounded()
            && (read.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) || !is_unchanged())
        {
            return None;
        }

        match read.map_err(|error| format!("the file cannot be read: {error}")).and_then(|_| ImageHeader::read(&bytes))
        {
            Ok(_) => Some(Ok(bytes)),
            Err(_) if !self.is_bounded() && (self.clock)().abs_diff(file.modified_ms) < WRITING_MS => None,
            Err(cause) => Some(Err(cause)),
        }
    }

    fn batch(&mut self) -> Result<SourceBatch> {
        let mut images = Vec::new();
        let mut errors = ErrorRows::default();
        let mut bytes = 0;
        for _ in 0..batch_images() {
            let Some(file) = self.waiting.pop_front_if(|_| bytes < BATCH_BYTES_MAX) else { break };
            let Some(read) = self.read(&file) else { continue };
            self.done.insert(self.key(&file));
            match read {
                Ok(image) if !self.is_bounded() && !self.record_content(&file, &image) => {}
                Ok(image) => {
                    bytes += image.len();
                    images.push((file, image));
                }
                Err(cause) if self.options.fails_on_error => {
                    return Err(Error::invalid(format!(
                        "table \"{}\": file \"{}\": {cause}",
                        self.source.table, file.path
                    )));
                }
                Err(cause) => {
                    errors.push(&self.source.table, Some(&file.path), None, &DecodeError::new(0, 0, None, cause, b""))
                }
            }
        }

        let mut columns: Vec<ArrayRef> = Vec::new();
        for (at, field) in self.source.physical.fields.iter().enumerate() {
            let Some((_, key)) = self.source.metadata.iter().find(|(column, _)| *column == at) else {
                columns.push(Arc::new(BinaryArray::from_iter_values(images.iter().map(|(_, image)| image))));
                continue;
            };
            let values = images.iter().map(|(file, _)| constant(field, &file.metadata(key), 1));
            let values = [constant(field, "", 0)].into_iter().chain(values).collect::<Result<Vec<ArrayRef>>>()?;
            let joined = ef_columns::select::concat(&values.iter().map(AsRef::as_ref).collect::<Vec<_>>());
            columns.push(joined.internal(|| "the metadata of image files".into())?);
        }

        let batch = RecordBatch::try_new(self.source.physical.to_arrow(), columns)
            .internal(|| "the rows of image files".into())?;
        Ok(SourceBatch {
            lane: 0,
            batch,
            errors: errors.take()?,
            field_errors: 0,
            field_error: None,
            bytes: bytes as u64,
        })
    }
}

/// The hashes that stand for the contents of a file: those that begin like the hash of its path.
fn locate_contents(file: &ListedFile) -> std::ops::RangeInclusive<u64> {
    let first = hash_bytes(file.path.as_bytes()) << 32;
    first..=first | u64::from(u32::MAX)
}

impl Source for ImageFilesSource {
    fn poll(&mut self, _: &[i64]) -> Result<PollResult> {
        if let Some(event) = self.events.pop_front() {
            return Ok(event);
        }

        Ok(match (self.is_open, self.options.monitor_interval_ms) {
            _ if !self.waiting.is_empty() => PollResult::Batch(self.batch()?),
            (_, Some(interval_ms)) => {
                if (self.clock)().abs_diff(self.listed_ms) >= interval_ms {
                    self.list()?;
                }
                PollResult::Wait(if self.waiting.is_empty() { interval_ms } else { 1 })
            }
            (true, None) => {
                self.is_open = false;
                PollResult::Closed(0)
            }
            (false, None) => PollResult::End,
        })
    }

    fn position(&self) -> Result<Vec<u8>> {
        Ok([VERSION].into_iter().chain(self.done.iter().flat_map(|key| key.to_le_bytes())).collect())
    }

    fn is_bounded(&self) -> bool {
        self.options.monitor_interval_ms.is_none()
    }
}
