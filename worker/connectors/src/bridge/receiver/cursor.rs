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
        self.given_up.iter().filter_map(|old| old.find_common_end(history)).fold(current, u64::max)
    }

    /// Whether the log that the job starts `history` have written descends from the same disk as the log being read. A
    /// site forgets acknowledged starts, so the common start may be left only in an old read position.
    pub(super) fn is_copy_of_same_log(&self, history: &[Start]) -> bool {
        shares_job_start(history, &self.read.starts)
            || self
                .given_up
                .iter()
                .any(|old| shares_job_start(history, &old.starts) && shares_job_start(&old.starts, &self.read.starts))
    }

    /// Switches the read position to the version of the child site's log that the job starts `history` have written.
    /// Its records from `end` on are new.
    pub(super) fn switch_to_history(&mut self, history: Vec<Start>, end: u64) {
        let next = self.first_unread_record(&history).min(end);

        // A copy of the site's disk that continues where it was last read repeats nothing.
        let resumes_old_position = self.given_up.iter().any(|old| resumes_at_position(&history, end, old));

        // Remember the position in the previous version of the log, even if the new version continues at the same
        // record: two copies of a site's disk can take turns connecting.
        let is_rewritten = find_divergence_point(&history, &self.read.starts, self.read.next).min(end) < self.read.next;
        let is_copy = self.is_copy_of_same_log(&history);
        if is_rewritten || (is_copy && !continues_history(&history, &self.read.starts)) {
            self.given_up.push(self.read.clone());
        }
        if is_rewritten && !resumes_old_position {
            self.rewrite = Some(if is_copy { LogRewrite::Restored } else { LogRewrite::New });
        }

        // A returning copy gets back the starts that it has forgotten, by which the other copies are recognised.
        if !shares_job_start(&history, &self.read.starts)
            && let Some(old) = self.given_up.iter().rfind(|old| shares_job_start(&history, &old.starts))
        {
            self.read.starts = old.starts.clone();
        }

        // An old position at which this log resumes becomes the current one again.
        self.given_up.retain(|old| !resumes_at_position(&history, end, old));
        self.given_up.drain(..self.given_up.len().saturating_sub(OLD_POSITIONS_MAX));
        merge_histories(&mut self.read.starts, history);
        self.read.next = next;
    }
}

/// Whether the log with this history, whose records from `end` on are new, continues exactly at `position`.
fn resumes_at_position(history: &[Start], end: u64, position: &LogReadPosition) -> bool {
    continues_history(history, &position.starts)
        && position.find_common_end(history).is_some_and(|common_end| common_end.min(end) == position.next)
}
