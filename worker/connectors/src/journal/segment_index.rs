//! The log's segment index: which files exist, where the next chunk is written, when the log is full, and what may be
//! deleted. A pure state machine, `step(event) -> actions`; [`DurableLog`](super::DurableLog) executes the actions.
//!
//! Rules: a record is durable only after a successful sync. After a failed write or sync the file is truncated to its
//! durable part and never written or synced again: the kernel may have marked its pages clean, so a second sync would
//! falsely succeed. The numbers of lost records are reused. Only the newest file has chunks that are not durable: it is
//! synced before the next file begins. The floor is the oldest record that is still needed: no file with a record at or
//! after it is deleted, and the newest durable file is retained because it has the current record number.

use super::open::JournalSyncMode;
use std::collections::VecDeque;

/// One file of a log: its range of records and its size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalSegment {
    /// Number of the first record, which is also the file's name.
    pub first: u64,
    /// The number after the last record.
    pub end: u64,
    pub bytes: u64,
}

/// Maximum size of a log, and the size at which a new file is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalLimits {
    pub limit: u64,
    pub file_bytes: u64,
}

impl From<u64> for JournalLimits {
    fn from(limit: u64) -> JournalLimits {
        JournalLimits { limit, file_bytes: (limit / 8).clamp(256 << 10, 16 << 20) }
    }
}

/// An input of the state machine that tracks a log's files: a request of the log's owner, or the result of a file operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A chunk of records of this size is to be written.
    Chunk { bytes: u64 },
    /// A chunk of `count` records was written. `bytes` includes any file header or sync marker written before it.
    Written { count: u64, bytes: u64 },
    /// Everything that was written is durable.
    Synced,
    /// A write or a sync has failed.
    Failed,
    /// Truncate the log before record `to`, which is at byte `at` of its file.
    Rewind { to: u64, at: u64 },
    /// The files were truncated as the rewind requested.
    Rewound { to: u64, at: u64 },
    /// Durable records below this number can be deleted.
    Floor(u64),
    /// The oldest file was deleted.
    Deleted,
    /// The next record gets this number, unless the log has already passed it.
    Skip(u64),
}

/// An output of the state machine that tracks a log's files: a file operation to execute, or the refusal of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Sync the open file, then feed the same event to the state machine again.
    Sync,
    /// Create a file that begins with this record, and write its header.
    Begin {
        first: u64,
    },
    /// Write a sync mark, which records that all records before this number are durable.
    Mark {
        durable: u64,
    },
    /// Append the chunk.
    Write,
    /// The log is full: the chunk has to wait until old records may be deleted.
    Full,
    /// Refuse the write, because an earlier truncation of the log has not finished.
    Refuse,
    /// Truncate this file at this byte, and delete all files after it.
    Cut {
        segment: u64,
        bytes: u64,
    },
    Delete {
        segment: u64,
    },
}

/// The state machine that tracks a log's files, and decides where chunks are written and which files are deleted.
#[derive(Clone, Debug)]
pub struct SegmentIndex {
    segments: VecDeque<JournalSegment>,
    /// Whether the newest file is still being written.
    open: bool,
    next: u64,
    durable: u64,
    /// Number of durable bytes in the open file.
    durable_bytes: u64,
    /// An old, empty log file. The file being written has the same final name, and overwrites it when first synced.
    replaced: Option<JournalSegment>,
    rewinding: bool,
    floor: u64,
    size: JournalLimits,
    syncs: JournalSyncMode,
}

impl SegmentIndex {
    /// Builds the index from the files found at startup. They are never appended to.
    pub fn new(segments: Vec<JournalSegment>, size: JournalLimits, syncs: JournalSyncMode) -> SegmentIndex {
        let next = segments.last().map_or(0, |last| last.end);
        SegmentIndex {
            segments: segments.into(),
            open: false,
            next,
            durable: next,
            durable_bytes: 0,
            replaced: None,
            rewinding: false,
            floor: 0,
            size,
            syncs,
        }
    }

    pub fn step(&mut self, event: Event) -> Vec<Action> {
        match event {
            Event::Chunk { .. } if self.rewinding => vec![Action::Refuse],
            Event::Chunk { bytes } if self.is_full(bytes) => vec![Action::Full],
            Event::Chunk { .. } => self.chunk(),
            Event::Written { count, bytes } => {
                self.next += count;
                let last = self.segments.back_mut().expect("a chunk is written to a file");
                (last.end, last.bytes) = (self.next, last.bytes + bytes);
                vec![]
            }
            Event::Synced => {
                self.durable = self.next;
                self.durable_bytes = self.segments.back().map_or(0, |last| last.bytes);
                self.replaced = None;
                vec![]
            }
            Event::Failed => self.failed(),
            Event::Rewind { to, at } => {
                (self.open, self.rewinding) = (false, true);
                self.holder(to).map(|segment| Action::Cut { segment, bytes: at }).into_iter().collect()
            }
            Event::Rewound { to, at } => {
                self.segments.retain(|segment| segment.first <= to);
                if let Some(last) = self.segments.back_mut() {
                    (last.end, last.bytes) = (to, at);
                }
                (self.next, self.durable, self.floor) = (to, to, self.floor.min(to));
                self.rewinding = false;
                vec![]
            }
            Event::Floor(floor) => {
                self.floor = self.floor.max(floor.min(self.durable));
                // One durable file is always kept, because it has the current record number.
                let durable = self.segments.len() - usize::from(self.open && self.durable_bytes == 0);
                let oldest = self.segments.front().filter(|oldest| durable > 1 && oldest.end <= self.floor);
                oldest.map(|oldest| Action::Delete { segment: oldest.first }).into_iter().collect()
            }
            Event::Deleted => {
                self.segments.pop_front();
                vec![]
            }
            Event::Skip(next) if next > self.next => {
                if let Some(last) = self.segments.back_mut() {
                    last.end = next;
                }
                (self.open, self.next, self.durable) = (false, next, next);
                vec![]
            }
            Event::Skip(_) => vec![],
        }
    }

    fn chunk(&mut self) -> Vec<Action> {
        let is_synced = self.next == self.durable;
        if self.open && self.segments.back().is_some_and(|last| last.bytes < self.size.file_bytes) {
            return match self.syncs {
                JournalSyncMode::Many if is_synced => vec![Action::Mark { durable: self.durable }, Action::Write],
                _ => vec![Action::Write],
            };
        }

        if !is_synced {
            return vec![Action::Sync];
        }

        self.replaced = self.segments.pop_back_if(|last| last.first == self.next);
        self.segments.push_back(JournalSegment { first: self.next, end: self.next, bytes: 0 });
        (self.open, self.durable_bytes) = (true, 0);
        vec![Action::Begin { first: self.next }, Action::Write]
    }

    fn failed(&mut self) -> Vec<Action> {
        self.next = self.durable;
        // Take the file that was being written. If there is none, as after an interrupted truncation of the log, no
        // records can be lost.
        let last = self.segments.back_mut().filter(|_| std::mem::take(&mut self.open));
        let Some(last) = last else { return vec![] };
        if self.durable_bytes > 0 {
            (last.end, last.bytes) = (self.durable, self.durable_bytes);
            return vec![Action::Cut { segment: last.first, bytes: last.bytes }];
        }

        // The failed file has no durable record. An empty file that it was to replace still preserves the record
        // numbering, until the next new file replaces it.
        let first = last.first;
        self.segments.pop_back();
        match self.replaced.take() {
            Some(older) => {
                self.segments.push_back(older);
                vec![]
            }
            None => vec![Action::Delete { segment: first }],
        }
    }

    /// Whether writing `bytes` more would exceed the log's size limit. A log whose records can all be deleted is never full.
    fn is_full(&self, bytes: u64) -> bool {
        let is_needed = |segment: &JournalSegment| segment.end > self.floor.max(segment.first);
        self.bytes() + bytes > self.size.limit && self.segments.iter().any(is_needed)
    }

    /// The file that has record `to`, or would have it.
    pub fn holder(&self, to: u64) -> Option<u64> {
        self.segments.iter().rev().map(|segment| segment.first).find(|first| *first <= to)
    }

    pub fn set_limit(&mut self, bytes: u64) {
        self.size.limit = bytes;
    }

    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Whether the log has files, and they are known to have all its durable records.
    pub fn has_settled_files(&self) -> bool {
        !self.segments.is_empty() && !self.rewinding
    }

    pub fn first(&self) -> u64 {
        self.segments.front().map_or(self.next, |segment| segment.first)
    }

    /// The number after the last record of the oldest file, if all its records are below `upto` and it is not the only file.
    pub fn old(&self, upto: u64) -> Option<u64> {
        self.segments.get(1).map(|segment| segment.first).filter(|end| *end <= upto)
    }

    pub fn next(&self) -> u64 {
        self.next
    }

    pub fn durable(&self) -> u64 {
        self.durable
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: u64 = 4 << 20;
    const CHUNK: u64 = 512 << 10;

    fn index(segments: &[JournalSegment], limit: u64) -> SegmentIndex {
        SegmentIndex::new(segments.to_vec(), limit.into(), JournalSyncMode::Each)
    }

    fn ask(index: &mut SegmentIndex) -> Vec<Action> {
        index.step(Event::Chunk { bytes: CHUNK })
    }

    /// Writes ten records; a new file adds a header of 30 bytes.
    fn write(index: &mut SegmentIndex) -> Vec<Action> {
        let actions = ask(index);
        let head = if matches!(actions[0], Action::Begin { .. }) { 30 } else { 0 };
        if actions.last() == Some(&Action::Write) {
            index.step(Event::Written { count: 10, bytes: CHUNK + head });
        }
        actions
    }

    #[test]
    fn records_are_durable_after_their_sync_and_not_before() {
        let mut index = index(&[JournalSegment { first: 0, end: 5, bytes: 100 }], LIMIT);
        assert_eq!(write(&mut index), [Action::Begin { first: 5 }, Action::Write]);
        assert_eq!((index.next(), index.durable()), (15, 5));
        // At this size limit a log file holds 512 KiB. It must be synced before the next file begins.
        assert_eq!(ask(&mut index), [Action::Sync]);
        index.step(Event::Synced);
        assert_eq!((index.next(), index.durable()), (15, 15));
        assert_eq!(ask(&mut index), [Action::Begin { first: 15 }, Action::Write]);
    }

    #[test]
    fn first_chunk_after_a_batched_sync_gets_a_mark() {
        let mut index = SegmentIndex::new(vec![], (LIMIT * 64).into(), JournalSyncMode::Many);
        assert_eq!(write(&mut index), [Action::Begin { first: 0 }, Action::Write]);
        assert_eq!(write(&mut index), [Action::Write]);
        index.step(Event::Synced);
        assert_eq!(write(&mut index), [Action::Mark { durable: 20 }, Action::Write]);
        assert_eq!(write(&mut index), [Action::Write]);
    }

    #[test]
    fn failed_file_is_cut_and_never_written_again() {
        let mut index = index(&[], LIMIT * 64);
        write(&mut index);
        index.step(Event::Synced);
        assert_eq!((write(&mut index), write(&mut index)), (vec![Action::Write], vec![Action::Write]));
        assert_eq!(index.step(Event::Failed), [Action::Cut { segment: 0, bytes: CHUNK + 30 }], "both chunks are lost");
        assert_eq!(index.next(), 10);
        assert_eq!(write(&mut index), [Action::Begin { first: 10 }, Action::Write]);
        assert_eq!(index.step(Event::Failed), [Action::Delete { segment: 10 }], "nothing in it is durable");
        assert_eq!((index.next(), index.first()), (10, 0));
    }

    #[test]
    fn full_log_accepts_chunks_after_the_floor_frees_space() {
        let mut index = index(&[], LIMIT);
        let mut written = 0;
        while write(&mut index) != [Action::Full] {
            index.step(Event::Synced);
            written += 10;
        }
        assert_eq!(written, 70, "seven chunks and their heads fit into 4 MiB");
        assert_eq!(index.step(Event::Floor(5)), [], "the first segment holds records up to 10");
        assert_eq!(ask(&mut index), [Action::Full]);
        assert_eq!(index.step(Event::Floor(10)), [Action::Delete { segment: 0 }]);
        assert_eq!(ask(&mut index), [Action::Full], "the disk has it yet");
        index.step(Event::Deleted);
        assert_eq!(ask(&mut index), [Action::Begin { first: 70 }, Action::Write]);
    }

    #[test]
    fn empty_file_is_replaced_without_deleting_its_successor() {
        for older in [vec![], vec![JournalSegment { first: 3, end: 9, bytes: 100 }]] {
            let empty = JournalSegment { first: 9, end: 9, bytes: 30 };
            let mut index = index(&[&older[..], &[empty]].concat(), LIMIT);
            assert_eq!(write(&mut index), [Action::Begin { first: 9 }, Action::Write]);
            assert_eq!(index.step(Event::Failed), [], "it keeps the number until then");
            assert_eq!(write(&mut index), [Action::Begin { first: 9 }, Action::Write]);
            index.step(Event::Synced);
            let gone: Vec<Action> = older.iter().map(|older| Action::Delete { segment: older.first }).collect();
            assert_eq!(index.step(Event::Floor(9)), gone);
        }
    }

    #[test]
    fn last_segment_stays_for_its_number() {
        let mut index = index(&[JournalSegment { first: 3, end: 9, bytes: 100 }], LIMIT);
        assert_eq!(index.step(Event::Floor(9)), []);
        assert_eq!((index.first(), index.next()), (3, 9));
        write(&mut index);
        assert_eq!(index.step(Event::Floor(9)), [], "the next one may get lost");
        index.step(Event::Synced);
        assert_eq!(index.step(Event::Floor(9)), [Action::Delete { segment: 3 }]);
    }

    #[test]
    fn rewound_log_accepts_chunks_after_truncation_and_retains_them() {
        let segments = [0, 10, 20].map(|first| JournalSegment { first, end: first + 10, bytes: 100 });
        let mut index = index(&segments, LIMIT);
        assert_eq!(index.step(Event::Floor(15)), [Action::Delete { segment: 0 }]);
        index.step(Event::Deleted);
        assert_eq!(index.step(Event::Rewind { to: 12, at: 50 }), [Action::Cut { segment: 10, bytes: 50 }]);
        assert_eq!(ask(&mut index), [Action::Refuse]);
        assert_eq!(index.step(Event::Failed), [], "that costs no file");
        index.step(Event::Rewound { to: 12, at: 50 });
        assert_eq!((index.first(), index.next(), index.durable()), (10, 12, 12));
        assert_eq!(write(&mut index), [Action::Begin { first: 12 }, Action::Write]);
        index.step(Event::Synced);
        write(&mut index);
        index.step(Event::Synced);
        assert_eq!(index.step(Event::Floor(0)), [Action::Delete { segment: 10 }]);
        index.step(Event::Deleted);
        assert_eq!(index.step(Event::Floor(0)), [], "the floor went back too");
    }
}
