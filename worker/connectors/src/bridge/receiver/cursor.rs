//! The parent site's read position in the log of one child site, and how it moves when the site connects with another
//! version of that log, as after a restore. No I/O.
//!
//! A version of a log is identified by its history: the job starts that wrote it, each with its first record. If the
//! parent has read 100 records and the site restarts from record 70, the cursor moves back to 70. The old position is
//! remembered, in case a copy of the disk with the old records connects later.

use crate::bridge::history::{
    LogReadPosition, continues_history, find_divergence_point, merge_histories, shares_job_start,
};
use ef_proto::wire::generated::bridge::Start;
use serde::{Deserialize, Serialize};

/// How many old read positions are remembered for a child site. One is added when the site rewrites its log after a
/// restore.
const OLD_POSITIONS_MAX: usize = 16;

/// The position up to which the parent site's job has read the rows of one child site.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SiteCursor {
    /// The fencing token of the log that is being read. 0: none is assigned yet.
    pub generation: u64,
    #[serde(flatten)]
    pub read: LogReadPosition,
    /// Read positions in older versions of the child site's log, from before a restore rewrote it with other rows. A
    /// restored backup of the site's disk may send the old rows again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub given_up: Vec<LogReadPosition>,
    /// Number of rows that the child site deleted before the parent site could read them.
    #[serde(default)]
    pub lost: u64,
    /// Set when the site has rewritten records that were already read, until the source has taken note of that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewrite: Option<LogRewrite>,
}

/// Why a child site's log no longer has records that the parent site has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogRewrite {
    /// The site has resumed from an older state.
    Restored,
    /// The site has started a new log.
    New,
}

impl SiteCursor {
    /// The first unread record in one version of the child site's log. `history`: the job starts that wrote this
    /// version.
    pub fn first_unread_record(&self, history: &[Start]) -> u64 {
        let current = find_divergence_point(history, &self.read.starts, self.read.next);
        self.old_positions().filter_map(|old| old.find_common_end(history)).fold(current, u64::max)
    }

    /// Whether the log that the job starts `history` have written descends from the same disk as the log being read. A
    /// site forgets acknowledged starts, so the common start may be left only in an old read position.
    pub(super) fn is_copy_of_same_log(&self, history: &[Start]) -> bool {
        if shares_job_start(history, &self.read.starts) {
            return true;
        }
        self.old_positions()
            .any(|old| shares_job_start(history, &old.starts) && shares_job_start(&old.starts, &self.read.starts))
    }

    fn old_positions(&self) -> std::slice::Iter<'_, LogReadPosition> {
        self.given_up.iter()
    }

    /// Switches the read position to the version of the child site's log that the job starts `history` have written.
    /// Its records from `end` on are new.
    pub(super) fn switch_to_history(&mut self, history: Vec<Start>, end: u64) {
        let next = self.first_unread_record(&history).min(end);

        self.record_divergence(&history, end);
        self.recover_forgotten_starts(&history);
        self.prune_old_positions(&history, end);

        merge_histories(&mut self.read.starts, history);
        self.read.next = next;
    }

    /// Why the log with this history, whose records from `end` on are new, may repeat rows that were read.
    pub(super) fn find_rewrite(&self, history: &[Start], end: u64) -> Option<LogRewrite> {
        // A copy of the site's disk that continues where it was last read repeats nothing.
        let resumes_old_position = self.old_positions().any(|old| resumes_at_position(history, end, old));
        let rewrite = if self.is_copy_of_same_log(history) { LogRewrite::Restored } else { LogRewrite::New };
        (self.are_read_records_rewritten(history, end) && !resumes_old_position).then_some(rewrite)
    }

    fn are_read_records_rewritten(&self, history: &[Start], end: u64) -> bool {
        find_divergence_point(history, &self.read.starts, self.read.next).min(end) < self.read.next
    }

    /// If the new version of the log departs from the one being read, keeps the current position as an old one, and
    /// records whether rows may be repeated.
    fn record_divergence(&mut self, history: &[Start], end: u64) {
        self.rewrite = self.find_rewrite(history, end).or(self.rewrite);

        // Two copies of a site's disk can take turns connecting, so the position is needed even without a rewrite.
        let is_other_copy = self.is_copy_of_same_log(history) && !continues_history(history, &self.read.starts);
        if self.are_read_records_rewritten(history, end) || is_other_copy {
            self.given_up.push(self.read.clone());
        }
    }

    /// A site forgets its acknowledged job starts, but they are what links the copies of its disk. So when a copy
    /// returns, its full history is taken from the position at which it was last read.
    fn recover_forgotten_starts(&mut self, history: &[Start]) {
        if shares_job_start(history, &self.read.starts) {
            return;
        }
        if let Some(old) = self.given_up.iter().rfind(|old| shares_job_start(history, &old.starts)) {
            self.read.starts = old.starts.clone();
        }
    }

    /// Removes the old position that becomes the current one again, and the oldest ones beyond the limit.
    fn prune_old_positions(&mut self, history: &[Start], end: u64) {
        let old_positions = &mut self.given_up;
        old_positions.retain(|old| !resumes_at_position(history, end, old));

        let excess = old_positions.len().saturating_sub(OLD_POSITIONS_MAX);
        old_positions.drain(..excess);
    }
}

/// Whether the log with this history, whose records from `end` on are new, continues exactly at `position`.
fn resumes_at_position(history: &[Start], end: u64, position: &LogReadPosition) -> bool {
    continues_history(history, &position.starts)
        && position.find_common_end(history).is_some_and(|common_end| common_end.min(end) == position.next)
}
