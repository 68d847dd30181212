//! Detects whether a site's log of outgoing rows was rewritten, by comparing histories: the lists of job starts that
//! wrote the log.
//!
//! Example: start A wrote records 0..100, and start B resumed from a checkpoint at record 70. The histories `[A]` and
//! `[A, B]` then agree on the records before 70.
//!
//! A job that starts from a checkpoint rewrites its log from the checkpoint's position, so that the same record numbers
//! may have other rows. So each start adds a [`Start`] to the log's history, and the sending and the receiving site
//! compare histories, never numbers alone.

use ef_proto::wire::generated::bridge::Start;
use serde::{Deserialize, Serialize};

/// A read position in a site's log of outgoing rows, with the list of job starts that identifies the version of the
/// log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LogReadPosition {
    /// The log's history: one entry per start of the sending job, including entries that the site no longer stores.
    pub starts: Vec<Start>,
    /// The number of the next record to read.
    pub next: u64,
}

impl LogReadPosition {
    /// The record number up to which the log with this history matches what was read up to this position. None: it
    /// shares no job start with the log that was read.
    pub fn find_common_end(&self, history: &[Start]) -> Option<u64> {
        let shares_start = history.iter().any(|start| self.starts.contains(start));
        shares_start.then(|| find_divergence_point(history, &self.starts, self.next))
    }
}

/// The record number, at most `limit`, up to which two versions of a log have the same records. `history` and
/// `known_history` list the job starts that wrote each version.
pub fn find_divergence_point(history: &[Start], known_history: &[Start], limit: u64) -> u64 {
    for (index, start) in history.iter().enumerate().rev() {
        if let Some(known_index) = known_history.iter().position(|known| known == start) {
            // After the last common job start, each start has rewritten its version of the log.
            let later_starts = history[index + 1..].iter().chain(&known_history[known_index + 1..]);
            return later_starts.map(|start| start.from).fold(limit, u64::min);
        }
    }

    // Two log versions that no common job start has written agree only before the first job start in `history`.
    history.iter().map(|start| start.from).fold(limit, u64::min)
}

/// Consecutive job starts that resume at the same log record form a family. They share the upper 32 bits of their
/// random ids, so the parent site still recognises a start that a later one of its family has replaced.
const FAMILY_MASK: u64 = !0 << 32;

fn family_bits(start: &Start) -> u64 {
    start.id & FAMILY_MASK
}

/// Appends a job start, which rewrites the log from record `from` on, to the log's history. It replaces the previous
/// start if that began at the same record, so a job that fails repeatedly keeps a short history.
pub fn append_job_start(starts: &mut Vec<Start>, random_id: u64, from: u64) {
    let id = match starts.pop_if(|last| last.from == from) {
        Some(replaced) => family_bits(&replaced) | (random_id & !FAMILY_MASK),
        None => random_id,
    };
    starts.push(Start { id, from });
}

/// Whether the starts are equal, or one has replaced the other in [`append_job_start`].
fn is_same_start(a: &Start, b: &Start) -> bool {
    a.from == b.from && family_bits(a) == family_bits(b)
}

/// How many starts of a child site's job the parent site remembers. A restored backup of the child's disk is recognised
/// if it is at most this many starts behind.
const REMEMBERED_STARTS_MAX: usize = 100;

/// Merges the job starts that a child site reports into those that the parent knows. The child forgets acknowledged
/// starts, but the parent needs them to recognise a restored backup of the child's disk.
pub fn merge_histories(known: &mut Vec<Start>, reported: Vec<Start>) {
    let overlap_index = reported.first().and_then(|first| known.iter().position(|start| is_same_start(start, first)));

    // Without an overlap the site has another log, so all known starts are forgotten.
    known.truncate(overlap_index.unwrap_or_default());
    known.extend(reported);
    known.drain(..known.len().saturating_sub(REMEMBERED_STARTS_MAX));
}

/// Whether both lists of job starts describe the same log, or copies of it.
pub fn shares_job_start(history: &[Start], other_history: &[Start]) -> bool {
    history.iter().any(|start| other_history.iter().any(|other| is_same_start(start, other)))
}

/// Whether the log with `history` is a continuation of the one with `known_history`.
pub fn continues_history(history: &[Start], known_history: &[Start]) -> bool {
    known_history.last().is_some_and(|last| history.iter().any(|start| is_same_start(start, last)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a log history from (job start id, first record) pairs. The ids all differ in their upper 32 bits.
    fn history(starts: &[(u64, u64)]) -> Vec<Start> {
        starts.iter().map(|(id, from)| Start { id: *id << 32, from: *from }).collect()
    }

    #[test]
    fn histories_agree_up_to_where_either_was_rewritten() {
        let known = history(&[(1, 0), (2, 50), (3, 80)]);
        for (own, next, expected) in [
            (&[(1, 0), (2, 50), (3, 80)][..], 100, 100),
            // The sending job has restarted at the record that the reader has reached; in the next case, at an earlier
            // record.
            (&[(1, 0), (2, 50), (3, 80), (4, 100)], 100, 100),
            (&[(1, 0), (2, 50), (3, 80), (4, 70)], 100, 70),
            // An old disk image that has never seen job start 3, and whose log has grown since.
            (&[(1, 0), (2, 50), (5, 60), (6, 90)], 100, 60),
            (&[(1, 0), (2, 50), (5, 95)], 100, 80),
            // A history from which the site has deleted the acknowledged job starts.
            (&[(3, 80), (4, 90)], 85, 85),
            // A new log that shares no job start with the one read before; in the next case it continues that log's
            // record numbers.
            (&[(7, 0)], 100, 0),
            (&[(7, 120)], 100, 100),
        ] {
            assert_eq!(find_divergence_point(&history(own), &known, next), expected, "{own:?}");
        }
        assert!(continues_history(&history(&[(3, 80), (4, 70)]), &known));
        assert!(!continues_history(&history(&[(1, 0), (2, 50), (5, 60)]), &known));
    }

    #[test]
    fn parent_remembers_starts_that_a_site_has_deleted() {
        let mut known = history(&[(1, 0), (2, 50)]);
        merge_histories(&mut known, history(&[(2, 50), (3, 80)]));
        assert_eq!(known, history(&[(1, 0), (2, 50), (3, 80)]));
        let old_copy = history(&[(1, 0), (4, 40)]);
        assert_eq!(
            (find_divergence_point(&old_copy, &known, 100), find_divergence_point(&old_copy, &known[1..], 100)),
            (40, 0)
        );
        merge_histories(&mut known, history(&[(5, 0)]));
        assert_eq!(known, history(&[(5, 0)]), "another log");
        (6..200).for_each(|id| merge_histories(&mut known, history(&[(id - 1, (id - 6) * 10), (id, (id - 5) * 10)])));
        assert_eq!(known.len(), REMEMBERED_STARTS_MAX);
    }

    #[test]
    fn starts_at_one_record_share_an_entry_but_stay_distinguishable() {
        let mut own = history(&[(1, 0), (2, 50)]);
        let known = own.clone();
        (0..100).for_each(|random_id| append_job_start(&mut own, random_id, 50));
        assert_eq!(own.len(), 2);
        assert!(continues_history(&own, &known));
        assert_eq!(find_divergence_point(&own, &known, 70), 50, "records from 50 on were read of another start");
        append_job_start(&mut own, 7 << 32, 60);
        assert_eq!((own.len(), find_divergence_point(&own, &known, 70)), (3, 50));
    }
}
