//! The simulated site: a log on its disk, and the job that writes it.

use super::SITE_NAME;
use crate::bridge::history::append_job_start;
use crate::bridge::receiver;
use crate::bridge::sender::BridgeSender;
use ef_proto::wire::generated::bridge::down::Answer;
use ef_proto::wire::generated::bridge::{Span, Start};
use std::collections::VecDeque;

/// Marks a simulated record that is not a row, such as a watermark.
pub const ROWLESS_FLAG: u64 = 1 << 63;

/// A simulated site: a log on its disk, and the job that writes it. Rows are unique numbers.
pub struct SimulatedBridgeSite {
    pub rows: Vec<u64>,
    /// The record number at which each chunk of the log ends.
    pub chunk_ends: Vec<u64>,
    /// Records before this position are deleted.
    pub first: u64,
    /// Records before this position were deleted to free space, whether or not the parent had them.
    pub dropped: u64,
    /// Records before this position survive a crash.
    pub synced: u64,
    /// The end position of the log at the checkpoint in progress.
    pub prepared: Option<u64>,
    /// The end position of the log at each completed checkpoint, oldest first.
    pub completed: Vec<u64>,
    /// The fencing token from the parent. 0: none is assigned yet.
    pub generation: u64,
    /// The log's history: the job starts that wrote it.
    pub starts: Vec<Start>,
    pub sender: BridgeSender,
    pub link: Option<SimulatedBridgeLink>,
    /// The parent has fenced this site's log, because another log now sends under the same site name.
    pub fenced: bool,
}

/// A simulated connection between a site and its parent, with the messages in flight in each direction.
pub struct SimulatedBridgeLink {
    pub session: u64,
    pub up: VecDeque<receiver::Event>,
    pub down: VecDeque<Answer>,
}

impl SimulatedBridgeSite {
    pub fn new(id: u64) -> SimulatedBridgeSite {
        let starts = vec![Start { id, from: 0 }];
        SimulatedBridgeSite {
            rows: vec![],
            chunk_ends: vec![0],
            first: 0,
            dropped: 0,
            synced: 0,
            prepared: None,
            completed: vec![0],
            generation: 0,
            sender: BridgeSender::new("s", SITE_NAME, 0, starts.clone(), 0),
            starts,
            link: None,
            fenced: false,
        }
    }

    fn truncate_log(&mut self, to: u64) {
        self.rows.truncate(to as usize);
        self.chunk_ends.retain(|end| *end <= to);
        self.synced = self.synced.min(to);
    }

    /// Stops the site's job. The disk keeps the records before `surviving_end`.
    pub fn stop_job(&mut self, surviving_end: u64) {
        self.truncate_log(surviving_end);
        (self.prepared, self.link) = (None, None);
    }

    /// Resumes the job from its newest checkpoint.
    pub fn start_job(&mut self, random_id: u64) {
        let end = *self.completed.last().expect("the first is kept");
        // Deleted records stay deleted: the log continues from the checkpoint without them.
        (self.first, self.dropped) = (self.first.min(end), self.dropped.min(end));
        self.truncate_log(end);
        append_job_start(&mut self.starts, random_id, end);
        self.sender = BridgeSender::new("s", SITE_NAME, self.generation, self.starts.clone(), end);
    }

    /// A backup of the site's disk, with no job running on it.
    pub fn back_up_disk(&self) -> SimulatedBridgeSite {
        SimulatedBridgeSite {
            rows: self.rows.clone(),
            chunk_ends: self.chunk_ends.clone(),
            first: self.first,
            dropped: self.dropped,
            synced: self.synced,
            prepared: None,
            completed: self.completed.clone(),
            generation: self.generation,
            starts: self.starts.clone(),
            sender: BridgeSender::new("s", SITE_NAME, self.generation, self.starts.clone(), 0),
            link: None,
            fenced: false,
        }
    }

    /// Deletes the older half of the chunks before `end`, as a full log does. Returns the new start of the log.
    pub fn drop_oldest(&mut self, end: u64) -> Option<u64> {
        let ends: Vec<u64> = self.chunk_ends.iter().copied().filter(|to| (self.first + 1..=end).contains(to)).collect();
        let first = *ends.get(ends.len() / 2)?;
        (self.first, self.dropped) = (first, first);
        Some(first)
    }

    /// The ranges of dropped records that were not rows, such as watermarks.
    pub fn rowless_spans(&self) -> Vec<Span> {
        let is_rowless = |record: &u64| self.rows[*record as usize] & ROWLESS_FLAG != 0;
        (0..self.dropped).filter(is_rowless).map(|record| Span { from: record, to: record + 1 }).collect()
    }

    /// The position after the last record that a checkpoint of the site covers.
    pub fn committed_end(&self) -> u64 {
        *self.completed.last().expect("the first is kept")
    }

    /// The id of the job start that wrote this log record. None: the site has forgotten that start.
    pub fn find_job_start_of_record(&self, record: u64) -> Option<u64> {
        self.starts.iter().rev().find(|start| start.from <= record).map(|start| start.id)
    }
}
