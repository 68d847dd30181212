//! Monitors (follows) a path while its files grow, or are rotated, copied, compressed, replaced and deleted. A periodic scan
//! inspects the files (`survey`), `identity` decides which file is which, and this module applies the decisions: it
//! opens source partitions for files with new rows, and closes those of idle files.
//!
//! Restoring a checkpoint also starts with a scan, so all these changes may happen while the job is stopped. Each file
//! is assigned to a subtask by its first row, so a copy goes to the subtask that knows the original.

use super::identity::{self, DISTINCTIVE_BYTES, KnownFile, KnownFileOutcome, ScannedFile, ScannedFileKind};
use super::input::InputFile;
use super::listing::{self, FileCodec, InodeId, ListedFile, MissingFilePolicy};
use super::position::FilePosition;
use super::source::FilesystemSource;
use super::splits::{self, FileChunk, OPEN_END};
use super::survey::{self, FileScanCache};
use crate::error::{Error, Result};
use std::collections::{HashMap, HashSet};
use std::os::unix::fs::MetadataExt;

/// Number of consecutive scans that must miss a file before it counts as gone: one scan may happen while the file is
/// being renamed.
const MISSES: u32 = 2;

/// A file that was moved out of the monitored path is read until it has not grown for this time: its writer may still
/// have it open.
const MOVED_OUT_MS: i64 = 600_000;

/// Maximum number of deleted files that the source remembers, in case a copy of one appears later.
const GONE_MAX: usize = 256;

/// Compressed data that ends in the middle counts as truncated when it has not grown for this time.
const CUT_OFF_MS: i64 = 30_000;

/// The state of a file source that scans its path periodically (`'source.monitor-interval'`).
pub(super) struct PathMonitor {
    pub interval_ms: i64,
    pub next_scan: i64,
    pub survey: FileScanCache,
    /// Whether the subtask still tracks the files of all subtasks from a restored checkpoint. Its first directory scan
    /// drops those of the others.
    pub restored: bool,
    /// Number of bytes that were lost because their files were deleted before they were read.
    pub lost_bytes: u64,
}

impl FilesystemSource {
    /// Looks for new files, and for new rows in known ones.
    pub(super) fn scan(&mut self) -> Result<()> {
        let now = (self.clock)();
        let Some(mut monitor) = self.monitor.take() else { return Ok(()) };
        let done = self.scan_with(&mut monitor, now);
        self.forget_file_order();
        monitor.next_scan = now + monitor.interval_ms;
        self.monitor = Some(monitor);
        done
    }

    fn scan_with(&mut self, monitor: &mut PathMonitor, now: i64) -> Result<()> {
        let listed = listing::list(&self.options.path, self.options.compression, self.gone)?;
        if self.gone == MissingFilePolicy::Below && listed.iter().any(|file| file.path == self.options.path) {
            self.gone = MissingFilePolicy::Anywhere;
        }
        monitor.survey.begin();
        let mut found: Vec<ScannedFile> = listed.into_iter().map(|file| monitor.survey.look(file, true, now)).collect();
        self.look_after_known(&mut monitor.survey, &mut found, now);
        let mut decisions = self.decide(&found, monitor.restored);
        if self.look_beside(&mut monitor.survey, &mut found, &decisions.fates, now) {
            decisions = self.decide(&found, monitor.restored);
        }
        // Invalidate the cached metadata columns: the following code changes file sizes and the indices of the input files.
        self.constants = None;
        for (index, fate) in decisions.fates.iter().enumerate() {
            match *fate {
                KnownFileOutcome::ContinuesIn(f) => self.inputs[index].continue_in(&found[f], now),
                // The tracked file is shorter than what was read, and may be being rewritten. Close it while waiting:
                // its handle gives access to no other data than its path.
                KnownFileOutcome::Waits => self.inputs[index].close(),
                KnownFileOutcome::Refused(f) => return Err(refused(&self.inputs[index], &found[f].file)),
                KnownFileOutcome::Replaced(f) => {
                    let file = &found[f].file;
                    tracing::warn!(
                        "table \"{}\": file \"{}\" was replaced by a file of {} bytes that begins with the \
                         same row; it is read as a new file",
                        self.table,
                        file.path,
                        file.size
                    );
                    self.gone(index, &found, monitor, now);
                }
                KnownFileOutcome::Gone => self.gone(index, &found, monitor, now),
            }
        }
        self.report_once(monitor, &found, &decisions.kinds, now)?;
        let mut fates = decisions.fates;
        if std::mem::take(&mut monitor.restored) {
            let place = &self.place;
            let is_mine = |input: &InputFile| {
                let row = input.row.unwrap_or_else(|| survey::of_inode(input.file.id.1));
                splits::owner(row, place.parallelism) == place.index
            };
            let mine: Vec<bool> = self.inputs.iter().map(is_mine).collect();
            let mut keeps = mine.iter();
            self.inputs.retain(|_| keeps.next() == Some(&true));
            let mut keeps = mine.iter();
            fates.retain(|_| keeps.next() == Some(&true));
        }
        for (found, kind) in found.iter().zip(&decisions.kinds) {
            let is_mine = found.row.is_some_and(|row| splits::owner(row, self.place.parallelism) == self.place.index);
            if *kind == ScannedFileKind::New && is_mine {
                let mut input = InputFile::new(found.file.clone(), (0, 0), vec![FileChunk::new(0, OPEN_END)]);
                (input.row, input.grown_at, input.away) = (found.row, now, !found.followed);
                input.found_at = Some(now);
                self.inputs.push(input);
                fates.push(KnownFileOutcome::ContinuesIn(usize::MAX));
            }
        }
        for (index, fate) in fates.into_iter().enumerate() {
            self.wake(index, matches!(fate, KnownFileOutcome::ContinuesIn(_)), monitor, now);
        }
        self.forget(monitor, now);
        Ok(())
    }

    /// Adds to the directory scan's result `found` the tracked files that were moved out of the monitored path.
    fn look_after_known(&mut self, survey: &mut FileScanCache, found: &mut Vec<ScannedFile>, now: i64) {
        let mut paths: HashSet<String> = found.iter().map(|found| found.file.path.clone()).collect();
        for path in self.inputs.iter().map(|input| &input.file.path) {
            if !paths.contains(path)
                && let Ok(file) = ListedFile::look(path, self.options.compression)
                && file.regular
            {
                paths.insert(path.clone());
                found.push(survey.look(file, false, now));
            }
        }
        self.find_devices(found);
    }

    /// Fills in the device numbers of known files. A checkpoint has only inodes, because device numbers depend on the
    /// order in which disks are found.
    fn find_devices(&mut self, found: &[ScannedFile]) {
        if self.inputs.iter().all(|input| input.file.id.0 != 0) {
            return;
        }
        let by_inode: HashMap<u64, InodeId> = found.iter().map(|found| (found.file.id.1, found.file.id)).collect();
        for input in self.inputs.iter_mut().filter(|input| input.file.id.0 == 0) {
            input.file.id = by_inode.get(&input.file.id.1).copied().unwrap_or(input.file.id);
        }
    }

    /// Looks for renamed or copied versions of missing tracked files in their directories, outside the monitored path,
    /// and adds them to `found`. Returns false if there are none.
    fn look_beside(
        &mut self,
        survey: &mut FileScanCache,
        found: &mut Vec<ScannedFile>,
        fates: &[KnownFileOutcome],
        now: i64,
    ) -> bool {
        let mut paths: HashSet<String> = found.iter().map(|found| found.file.path.clone()).collect();
        let is_astray = |(input, fate): &(&InputFile, &KnownFileOutcome)| {
            let is_at_home = |f: usize| found[f].file.id == input.file.id || input.read_to() >= DISTINCTIVE_BYTES;
            let is_placed = matches!(fate, KnownFileOutcome::ContinuesIn(f) if is_at_home(*f));
            !is_placed && input.file.regular && input.missing <= MISSES
        };
        let astray = self.inputs.iter().zip(fates).filter(is_astray).map(|(input, _)| &input.file);
        let beside = survey.beside(&astray.collect::<Vec<_>>(), &mut paths, now);
        self.find_devices(&beside);
        let any = !beside.is_empty();
        found.extend(beside);
        any
    }

    fn decide(&self, found: &[ScannedFile], resumed: bool) -> identity::ScanDecisions {
        let known: Vec<KnownFile> = self.inputs.iter().map(|input| KnownFile { resumed, ..known(input) }).collect();
        identity::decide(&known, found, &mut |k, f| self.inputs[k].compare(&found[f]))
    }

    /// Handles a tracked file that the directory scan did not find. Its content can still be read if it is open and was
    /// not truncated.
    fn gone(&mut self, index: usize, found: &[ScannedFile], monitor: &mut PathMonitor, now: i64) {
        let input = &mut self.inputs[index];
        input.missing = input.missing.saturating_add(1);
        if found.iter().any(|found| found.file.id == input.file.id) {
            input.close();
        }

        if let Some(meta) = input.handle.as_ref().and_then(|handle| handle.metadata().ok()) {
            if meta.len() > input.file.size {
                (input.file.size, input.grown_at) = (meta.len(), now);
            }
        } else if input.missing == MISSES && input.unread() > 0 {
            monitor.lost_bytes += input.unread();
            tracing::error!(
                "table \"{}\": file \"{}\" is gone, and its last {} bytes were not read; no copy of it was found",
                self.table,
                input.file.path,
                input.unread()
            );
        }
    }

    /// Reports files whose rows are not read: copies, and truncated archives.
    fn report_once(
        &mut self,
        monitor: &mut PathMonitor,
        found: &[ScannedFile],
        kinds: &[ScannedFileKind],
        now: i64,
    ) -> Result<()> {
        let survey = &mut monitor.survey;
        for (found, kind) in found.iter().zip(kinds) {
            let path = &found.file.path;
            match *kind {
                ScannedFileKind::Copy(k) => {
                    // Keep remembering the original file as long as its copy exists, or the copy would be read as a new file.
                    let original = &mut self.inputs[k];
                    original.missing = original.missing.min(MISSES);
                    if found.settled && !monitor.restored && survey.report_once(path) {
                        tracing::warn!(
                            "table \"{}\": file \"{path}\" is a copy of \"{}\" and is not read again",
                            self.table,
                            original.file.path
                        );
                    }
                }
                ScannedFileKind::Later
                    if found.row.is_none()
                        && found.file.codec != FileCodec::Plain
                        && found.file.size > 0
                        && self.place.index == 0
                        && survey.unchanged_ms(path, now) >= CUT_OFF_MS
                        && survey.report_once(path) =>
                {
                    let what =
                        format!("file \"{path}\": the compressed data is cut off before the end of its first row");
                    self.cut_off(Error::invalid(what))?;
                }
                _ => {}
            }
        }

        let mut errors = Vec::new();
        for cut in self.inputs.iter_mut().filter_map(|input| input.cut.as_mut()) {
            if !cut.reported && now - cut.since >= CUT_OFF_MS {
                cut.reported = true;
                errors.push(cut.error.clone());
            }
        }
        errors.into_iter().try_for_each(|error| self.cut_off(error))
    }

    /// Opens a source partition for a file that has new rows, and closes the partition of an idle file.
    fn wake(&mut self, index: usize, is_there: bool, monitor: &PathMonitor, now: i64) {
        let input = &mut self.inputs[index];
        let size = input.file.size;
        let mut more = if input.file.regular {
            size > input.seen && (is_there || input.handle.is_some())
        } else {
            is_there && input.chunks[0].end == OPEN_END && input.partition.is_none()
        };
        if input.cut.is_some() {
            // A growing compressed file is decompressed from its start each time, so wait until it has grown by an eighth.
            more &= size.saturating_sub(input.seen) > input.seen / 8
                || monitor.survey.unchanged_ms(&input.file.path, now) >= monitor.interval_ms;
        }

        if more && input.file.codec != FileCodec::Plain {
            input.chunks[0].end = OPEN_END;
        }

        let is_lost = !is_there && input.handle.is_none();
        match &mut input.partition {
            None if more => self.open_partition(index),
            None => {}
            Some(partition) if more => partition.quiet_since = None,
            Some(_) if is_lost => self.close_partition(index),
            Some(partition) if partition.quiet_since.is_some_and(|since| now - since >= monitor.interval_ms) => {
                self.close_partition(index)
            }
            Some(_) => {}
        }
    }

    /// Stops tracking files that were moved out of the monitored path, and the oldest of the deleted files.
    fn forget(&mut self, monitor: &mut PathMonitor, now: i64) {
        let table = &self.table;
        let mut gone = Vec::new();
        self.inputs.retain_mut(|input| {
            let is_gone = input.missing >= MISSES;
            if input.partition.is_some() || !(is_gone || input.away) {
                return true;
            }
            if now - input.grown_at < MOVED_OUT_MS && (input.away || has_name(input)) {
                return true;
            }

            // A deleted file occupies its disk space until it is closed.
            input.close();
            if is_gone && input.read_to() > 0 {
                gone.push(input.missing);
                return true;
            }

            if !is_gone && input.unread() > 0 {
                monitor.lost_bytes += input.unread();
                let path = &input.file.path;
                let bytes = input.unread();
                tracing::error!(
                    "table \"{table}\": file \"{path}\" ends with {bytes} bytes without a line end; these \
                     bytes are not read as a row"
                );
            }
            false
        });

        if gone.len() > GONE_MAX {
            gone.sort_unstable();
            // Deleted files that disappeared at the same time, perhaps with their disk, are all remembered or all forgotten.
            let oldest = gone[GONE_MAX];
            self.inputs.retain(|input| input.missing <= oldest || input.partition.is_some() || input.handle.is_some());
        }
    }

    /// Restores the positions of all monitored files from a checkpoint. The first directory scan then keeps only this
    /// subtask's files.
    pub(super) fn resume_followed(&mut self, files: Vec<FilePosition>) -> Result<()> {
        if files.iter().any(|file| file.path == self.options.path) {
            self.gone = MissingFilePolicy::Anywhere;
        }

        let now = (self.clock)();
        for old in files {
            if let Ok(here) = ListedFile::look(&old.path, self.options.compression)
                && !here.regular
            {
                old.check(&here)?;
            }

            let codec = old.codec.unwrap_or_else(|| FileCodec::of(&old.path, self.options.compression));
            // Use the file's checkpointed size, so that the next directory scan notices what was appended since.
            let file = ListedFile {
                size: old.size,
                modified_ms: 0,
                id: (0, old.inode.unwrap_or(0)),
                regular: true,
                codec,
                path: old.path,
            };

            let mut input = InputFile::new(file, old.head, old.chunks);
            (input.row, input.tail, input.grown_at) = (old.row, old.tail, now);
            self.inputs.push(input);
        }

        if let Some(monitor) = &mut self.monitor {
            monitor.restored = true;
        }
        Ok(())
    }
}

fn known(input: &InputFile) -> KnownFile<'_> {
    KnownFile {
        path: &input.file.path,
        id: input.file.id,
        row: input.row,
        read: input.read_to(),
        has_name: has_name(input),
        left: (input.missing >= MISSES).then_some((input.file.size, input.file.modified_ms)),
        resumed: false,
    }
}

/// Whether the open file still has a name in some directory.
fn has_name(input: &InputFile) -> bool {
    input.handle.as_ref().and_then(|handle| handle.metadata().ok()).is_some_and(|meta| meta.nlink() > 0)
}

fn refused(input: &InputFile, file: &ListedFile) -> Error {
    let read = input.read_to();
    let path = &file.path;
    let what = if file.size < read {
        format!("file \"{path}\" was truncated to {} bytes of the {read} that had been read", file.size)
    } else {
        format!("file \"{path}\" was changed within the {read} bytes that had been read")
    };
    Error::invalid(format!(
        "{what}; new rows must be appended, or come in a new file. To read the file again from its start, give it another name"
    ))
}
