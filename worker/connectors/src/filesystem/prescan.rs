//! Pre-scans files before they are read, to find out whether their rows are ordered by event time, and if
//! not, where the old rows are.
//!
//! Sampling a few rows every half megabyte identifies an ordered file. Any other file is scanned completely, which
//! costs as much as reading it and yields the minimum event time of each part. If the file is splittable, its parts are
//! then read from oldest to newest, so that few windows are open at once; otherwise the watermark waits for the last
//! old row. Compressed files are always scanned completely. Pipes cannot be read twice.

use super::listing::FileCodec;
use super::source::FilesystemSource;
use super::splits::FileChunk;
use crate::EventTimeExtractor;
use crate::error::Result;
use crate::format::DetectedFileFormat;
use arrow_array::RecordBatch;
use ef_proto::compact::CompactSort;
use std::collections::VecDeque;
use std::sync::Arc;

/// Divides the byte sizes that the event-time pre-scan of files uses, so that tests can use smaller files.
const SCALE: u64 = if cfg!(test) { 1 << 6 } else { 1 };

/// Size of each sample that is read from a file to check its event-time order, and the distance between two samples.
const PLACE_BYTES: u64 = 1 << 10;
const STEP_BYTES: u64 = (512 << 10) / SCALE;

/// Files up to this size are not scanned in advance for event-time order: they fit into one batch, which is read before
/// the watermark moves.
const SMALL_BYTES: u64 = 64 << 10;

const SCAN_BUFFER_BYTES: usize = 64 << 10;

/// Minimum size of the byte ranges into which a file with out-of-order rows is divided, to be read oldest first. They
/// are larger if there would be too many.
const PART_BYTES: u64 = (1 << 20) / SCALE;
const PARTS_MAX: usize = 512;

/// The result of pre-scanning a file for the event-time order of its rows.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PrescanResult {
    /// The rows are ordered by event time.
    Ordered,
    /// The rows are out of order: these byte ranges of the file are to be read in this order, which is that of their oldest rows.
    Parts(Vec<FileChunk>),
    /// The rows are out of order and must be read sequentially: pairs of an offset and the minimum event time of the
    /// rows from there on.
    Least(Vec<(u64, i64)>),
}

/// Scans a source's files before they are read, to find out whether their rows are in event-time order.
pub(super) struct FilePrescanner {
    /// A second source over the same files, read only for event times; its rows are discarded.
    source: FilesystemSource,
    file: usize,
    scan: Option<FullPrescan>,
}

impl FilePrescanner {
    /// Creates the scanner that checks the event-time order of the source's files before they are read; None if no file
    /// needs that.
    pub fn new(source: &FilesystemSource) -> Result<Option<FilePrescanner>> {
        let unknown = source.inputs.iter().any(|input| input.least_ahead().is_none() && input.file.regular);
        if !unknown || source.options.monitor_interval_ms.is_some() {
            return Ok(None);
        }
        Ok(Some(FilePrescanner { source: source.again()?, file: 0, scan: None }))
    }

    /// Whether the event-time order of all files has been determined.
    pub fn is_done(&self) -> bool {
        self.file == self.source.inputs.len()
    }

    /// Scans the next piece of the current file for its event-time order. When a file is done, returns its index and the result.
    pub fn step(&mut self, times: &mut dyn EventTimeExtractor) -> Result<Option<(usize, PrescanResult)>> {
        let file = self.file;
        let found = match &mut self.scan {
            Some(scan) => scan.step(&mut self.source, file, times)?,
            None => {
                let input = &self.source.inputs[file];
                let small = input.file.codec == FileCodec::Plain && input.file.size <= SMALL_BYTES;
                let chunks: Vec<FileChunk> = input.chunks.iter().cloned().collect();
                if small || !input.file.regular || input.least_ahead().is_some() || self.is_ordered(&chunks, times) {
                    Some(PrescanResult::Ordered)
                } else {
                    self.scan = Some(FullPrescan::new(chunks));
                    None
                }
            }
        };

        let Some(found) = found else { return Ok(None) };
        self.source.end_prescan(file);
        self.scan = None;
        self.file += 1;
        Ok(Some((file, found)))
    }

    /// Whether rows sampled from a file are in event-time order. Errors are ignored here: they are reported when the
    /// file is read.
    fn is_ordered(&mut self, chunks: &[FileChunk], times: &mut dyn EventTimeExtractor) -> bool {
        let file = self.file;
        if self.source.inputs[file].file.codec != FileCodec::Plain {
            return false;
        }

        let places = places(chunks);
        let count = places.len();
        let mut rows = Vec::new();
        self.source.begin_prescan(file, places, Some(PLACE_BYTES as usize * 4));

        loop {
            match self.source.next_prescan_batch(file) {
                Ok(Some(batch)) => match times.extract_event_times(&batch) {
                    Ok(times) => rows.extend(times.into_iter().flatten()),
                    Err(_) => return false,
                },
                Ok(None) => break,
                Err(_) => return false,
            }
        }

        // A CSV file with a second header holds another table, and counts as unordered: that table's event times
        // usually start over.
        if !self.source.decoder.agrees() || self.source.has_tables(file) {
            return false;
        }

        let splits = |form: &Arc<DetectedFileFormat>| form.splits();
        if !self.source.inputs[file].form.as_ref().is_some_and(splits) {
            return false;
        }

        // The file counts as ordered if the samples yielded enough rows (long rows may not fit into one) and those are
        // in order. Disorder between neighbouring samples is tolerated, because the watermark lags further than that.
        rows.len() * 8 >= count && in_order(&rows, rows.len() / count.max(1), times.delay_ms())
    }
}

impl FilesystemSource {
    /// Starts to scan these byte ranges of a file for their event-time order. `buffer_bytes`: the read size; None for
    /// the default.
    fn begin_prescan(&mut self, file: usize, chunks: Vec<FileChunk>, buffer_bytes: Option<usize>) {
        self.end_prescan(file);
        self.prescan_read_bytes = Some(buffer_bytes.unwrap_or(SCAN_BUFFER_BYTES));
        self.inputs[file].chunks = chunks.into();
        self.open_partition(file);
    }

    /// Whether this source instance only reads samples of a file, to check its event-time order before the real read.
    pub(super) fn takes_samples(&self) -> bool {
        self.prescan_read_bytes.is_some_and(|bytes| bytes < SCAN_BUFFER_BYTES)
    }

    fn end_prescan(&mut self, file: usize) {
        self.close_partition(file);
        self.inputs[file].handle = None;
        self.events.clear();
    }

    /// The next batch of the file whose event-time order is being checked; None at its end.
    fn next_prescan_batch(&mut self, file: usize) -> Result<Option<RecordBatch>> {
        while self.inputs[file].partition.as_ref().is_some_and(|partition| !partition.done) {
            self.polls += 1;
            self.read(file, &mut 0)?;
            if self.decoder.rows() > 0 {
                return self.take_batch(file).map(Some);
            }
        }
        Ok(None)
    }

    /// The byte range being checked for event-time order, positioned at its next row, and whether a line begins there.
    /// None if no rows are left.
    fn prescan_position(&self, file: usize) -> Option<(&FileChunk, bool)> {
        let input = &self.inputs[file];
        let reader = input.partition.as_ref()?.reader.as_ref()?;
        Some((input.chunks.front().filter(|chunk| chunk.at.is_some())?, reader.behind_line()))
    }
}

/// The byte ranges to sample from these file chunks to check event-time order: at their beginning, every `STEP_BYTES`,
/// and at their end.
fn places(chunks: &[FileChunk]) -> Vec<FileChunk> {
    let mut places = Vec::new();
    for chunk in chunks {
        let from = chunk.at.unwrap_or(chunk.start);
        let last = chunk.end.saturating_sub(PLACE_BYTES).max(from);
        // The first sample of a file chunk starts at the chunk's current read position.
        let first = FileChunk { end: chunk.end.min(from + PLACE_BYTES), least: None, ..chunk.clone() };
        places.push(first);
        let steps = (1..).map(|n| from + n * STEP_BYTES).take_while(|start| *start < last).chain([last]);
        let place = |start: u64| FileChunk::new(start, (start + PLACE_BYTES).min(chunk.end));
        places.extend(steps.filter(|start| *start >= from + PLACE_BYTES).map(place));
    }
    places
}

/// Whether these event times are in order: no row is more than `delay_ms` older than a row that comes more than `near`
/// rows before it.
fn in_order(rows: &[i64], near: usize, delay_ms: i64) -> bool {
    let mut most = i64::MIN;
    rows.iter().enumerate().all(|(at, time)| {
        if let Some(before) = at.checked_sub(near + 1) {
            most = most.max(rows[before]);
        }
        *time >= most.saturating_sub(delay_ms)
    })
}

/// The state of a scan through one whole file that finds the minimum event time of each byte range, before the file is read.
struct FullPrescan {
    /// The file's byte ranges that have not been scanned for event times yet.
    chunks: VecDeque<FileChunk>,
    parts: Vec<FileChunk>,
    part_bytes: u64,
    /// Whether the last byte range of the file is still being scanned.
    inside: bool,
    /// Whether all scanned byte ranges begin after a newline, so that the file can be cut into them.
    cuttable: bool,
}

impl FullPrescan {
    fn new(chunks: Vec<FileChunk>) -> FullPrescan {
        FullPrescan { chunks: chunks.into(), parts: Vec::new(), part_bytes: PART_BYTES, inside: false, cuttable: true }
    }

    /// Scans the next batch.
    fn step(
        &mut self,
        source: &mut FilesystemSource,
        file: usize,
        times: &mut dyn EventTimeExtractor,
    ) -> Result<Option<PrescanResult>> {
        if !self.inside {
            let Some(chunk) = self.chunks.pop_front() else {
                let input = &source.inputs[file];
                let splits = input.form.as_ref().is_some_and(|form| form.splits());
                return Ok(Some(self.found(splits && input.file.codec == FileCodec::Plain)));
            };
            source.begin_prescan(file, vec![chunk.clone()], None);
            self.parts.push(FileChunk { least: Some(i64::MAX), ..chunk });
            self.inside = true;
        }

        let least = match source.next_prescan_batch(file) {
            Ok(None) => {
                self.inside = false;
                return Ok(None);
            }
            Ok(Some(batch)) => least(&batch, times),
            Err(_) => None,
        };

        let Some(least) = least else {
            // This batch is invalid, so the job will fail when it really reads it. Stop scanning: later rows do not matter.
            return Ok(Some(self.found(false)));
        };

        let part = self.parts.last_mut().expect("begun above");
        part.least = part.least.min(Some(least));
        if let Some((behind, behind_line)) = source.prescan_position(file)
            && let Some(at) = behind.at
            && at - part.at.unwrap_or(part.start) >= self.part_bytes
        {
            self.cuttable &= behind_line;
            let layout = behind.layout.clone();
            let next = FileChunk { at: Some(at), least: Some(i64::MAX), layout, ..FileChunk::new(at, part.end) };
            part.end = at;
            self.parts.push(next);
            if self.parts.len() >= PARTS_MAX {
                self.join();
            }
        }
        Ok(None)
    }

    /// Halves the number of the file's scanned byte ranges by merging neighbours in pairs.
    fn join(&mut self) {
        self.part_bytes *= 2;
        let mut joined: Vec<FileChunk> = Vec::with_capacity(self.parts.len());
        let mut single = false;
        for part in self.parts.drain(..) {
            match joined.last_mut().filter(|last| single && last.end == part.start && part.at == Some(part.start)) {
                Some(last) => {
                    last.end = part.end;
                    last.least = last.least.min(part.least);
                    single = false;
                }
                None => {
                    joined.push(part);
                    single = true;
                }
            }
        }
        self.parts = joined;
    }

    fn found(&mut self, plain: bool) -> PrescanResult {
        let mut parts = std::mem::take(&mut self.parts);
        if plain && self.cuttable {
            parts.compact_sort_by_key(|part| part.least);
            return PrescanResult::Parts(parts);
        }

        let mut least = i64::MAX;
        let mut from: Vec<(u64, i64)> = Vec::with_capacity(parts.len());
        for part in parts.iter().rev() {
            least = least.min(part.least.unwrap_or(i64::MIN));
            from.push((part.at.unwrap_or(part.start), least));
        }

        from.reverse();
        PrescanResult::Least(from)
    }
}

/// The minimum event time of a batch; None if its event times cannot be computed.
fn least(batch: &RecordBatch, times: &mut dyn EventTimeExtractor) -> Option<i64> {
    Some(times.extract_event_times(batch).ok()?.into_iter().flatten().min().unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_in_order_unless_one_is_older_than_those_further_before_it() {
        let table: [(&[i64], usize, i64, bool); 8] = [
            (&[], 0, 0, true),
            (&[1, 2, 2, 9], 0, 0, true),
            (&[1, 5, 4, 9], 0, 0, false),
            (&[1, 5, 4, 9], 1, 0, true),
            (&[1, 5, 4, 9], 0, 1, true),
            (&[1, 50, 2, 3], 1, 0, false),
            (&[9, 8, 7], 1, 0, false),
            (&[i64::MIN, i64::MAX, i64::MIN], 0, 5, false),
        ];
        for (rows, near, delay_ms, expected) in table {
            assert_eq!(in_order(rows, near, delay_ms), expected, "{rows:?} {near} {delay_ms}");
        }
    }

    #[test]
    fn places_lie_in_their_chunks_at_the_beginning_at_every_step_and_at_the_end() {
        let chunk = |start, end, at| FileChunk { at, ..FileChunk::new(start, end) };
        let whole = 5 * STEP_BYTES + 100;
        for chunk in
            [chunk(0, whole, None), chunk(7, whole, Some(STEP_BYTES)), chunk(3, 10, None), chunk(0, 9, Some(9))]
        {
            let places = places(std::slice::from_ref(&chunk));
            let from = chunk.at.unwrap_or(chunk.start);
            assert_eq!((places[0].start, places[0].at), (chunk.start, chunk.at));
            assert!(places.iter().all(|place| place.end <= chunk.end), "{places:?}");
            assert!(places.last().expect("the first").end == chunk.end, "{places:?}");
            let starts: Vec<u64> = places.iter().map(|place| place.at.unwrap_or(place.start).max(from)).collect();
            assert!(starts.windows(2).all(|two| two[0] < two[1] && two[1] <= two[0] + STEP_BYTES), "{starts:?}");
        }
    }

    #[test]
    fn joined_parts_hold_the_same_bytes_and_their_oldest_row() {
        let mut scan = FullPrescan::new(vec![]);
        let part = |start: u64, end, at, least| FileChunk { at, least: Some(least), ..FileChunk::new(start, end) };
        // Two byte ranges of one file, with a gap between them that another subtask reads.
        scan.parts = vec![
            part(0, 10, None, 5),
            part(10, 20, Some(10), 3),
            part(20, 30, Some(20), 4),
            part(50, 60, None, 1),
            part(60, 70, Some(60), 2),
        ];
        scan.join();
        assert_eq!(scan.parts, [part(0, 20, None, 3), part(20, 30, Some(20), 4), part(50, 70, None, 1)]);
    }
}
