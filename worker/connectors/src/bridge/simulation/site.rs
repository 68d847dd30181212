//! The simulated site: a log on its disk, and the job that writes it.

use crate::bridge::history::append_job_start;
use crate::bridge::receiver;
use crate::bridge::sender::BridgeSender;
use ef_proto::wire::generated::bridge::down::Answer;
use ef_proto::wire::generated::bridge::{Span, Start};
use std::collections::VecDeque;

/// Marks a simulated record that is not a row, such as a watermark.
pub const SILENT: u64 = 1 << 63;

/// A simulated site: a log on its disk, and the job that writes it. Rows are unique numbers.
pub struct SimulatedBridgeSite {
    pub rows: Vec<u64>,
    /// The record number at which each chunk of the log ends.
    pub ends: Vec<u64>,
    /// Records before this position are deleted.
    pub first: u64,
    /// Records before this position were deleted to free space, whether or not the parent had them.
    pub dropped: u64,
    pub synced: u64,
    /// The end position of the log at the checkpoint in progress.
    pub prepared: Option<u64>,
    pub completed: Vec<u64>,
    pub generation: u64,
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
            ends: vec![0],
            first: 0,
            dropped: 0,
            synced: 0,
            prepared: None,
            completed: vec![0],
            generation: 0,
            sender: BridgeSender::new("s", "a", 0, starts.clone(), 0),
            starts,
            link: None,
            fenced: false,
        }
    }

    fn cut(&mut self, to: u64) {
        self.rows.truncate(to as usize);
        self.ends.retain(|end| *end <= to);
        self.synced = self.synced.min(to);
    }

    /// Stops the site's job. The disk keeps the synced records, and the unsynced ones before record number `left`.
    pub fn stop(&mut self, left: u64) {
        self.cut(left);
        (self.prepared, self.link) = (None, None);
    }

    /// Resumes the job from its newest checkpoint.
    pub fn start(&mut self, random_id: u64) {
        let end = *self.completed.last().expect("the first is kept");
        // Deleted records stay deleted: the log continues from the checkpoint without them.
        (self.first, self.dropped) = (self.first.min(end), self.dropped.min(end));
        self.cut(end);
        append_job_start(&mut self.starts, random_id, end);
        self.sender = BridgeSender::new("s", "a", self.generation, self.starts.clone(), end);
    }

    /// A backup of the site's disk, with no job running on it.
    pub fn image(&self) -> SimulatedBridgeSite {
        let SimulatedBridgeSite { rows, ends, first, dropped, synced, completed, generation, starts, .. } = self;
        let rows = rows.clone();
        let ends = ends.clone();
        let completed = completed.clone();
        let starts = starts.clone();
        let sender = BridgeSender::new("s", "a", *generation, starts.clone(), 0);
        let first = *first;
        let dropped = *dropped;
        let synced = *synced;
        let generation = *generation;
        let prepared = None;
        let link = None;
        let fenced = false;

        SimulatedBridgeSite {
            rows,
            ends,
            first,
            dropped,
            synced,
            prepared,
            completed,
            generation,
            starts,
            sender,
            link,
            fenced,
        }
    }

    /// Deletes the older half of the chunks before `end`, as a full log does. Returns the new start of the log.
    pub fn drop_oldest(&mut self, end: u64) -> Option<u64> {
        let ends: Vec<u64> = self.ends.iter().copied().filter(|to| (self.first + 1..=end).contains(to)).collect();
        let first = *ends.get(ends.len() / 2)?;
        (self.first, self.dropped) = (first, first);
        Some(first)
    }

    /// The ranges of dropped records that were not rows, such as watermarks.
    pub fn silent(&self) -> Vec<Span> {
        let is_silent = |at: &u64| self.rows[*at as usize] & SILENT != 0;
        (0..self.dropped).filter(is_silent).map(|at| Span { from: at, to: at + 1 }).collect()
    }

    /// The position after the last record that a checkpoint of the site covers.
    pub fn committed(&self) -> u64 {
        *self.completed.last().expect("the first is kept")
    }

    /// The id of the job start that wrote this log record. None: the site has forgotten that start.
    pub fn start_of(&self, record: u64) -> Option<u64> {
        self.starts.iter().rev().find(|start| start.from <= record).map(|start| start.id)
    }
}
