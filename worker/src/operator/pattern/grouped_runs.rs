//! Runs (partial matches) of a pattern whose conditions read only the current row. Such a run's future depends only on
//! its positions in the pattern, so runs with the same positions form a group, and a row costs one step per group
//! rather than per run.
//!
//! A position is a pattern variable and its row count, as far as that matters. In `a+ b`, a thousand `a` rows start a
//! thousand runs, which are all at the same position. A position is `Waiting` if the match is complete unless the next
//! row extends it.
//!
//! A run is identified by its first row. Its group's positions cover all paths that it may have taken; the actual path
//! is reconstructed once it has matched ([`super::path_finder`]).

use super::rules::{MatchStage, PatternAutomaton, PatternPosition};
use std::collections::{BTreeMap, BTreeSet};

/// The end of a `MATCH_RECOGNIZE` match: its last row, and what completed the match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MatchEnd {
    /// The sequence number of the match's last row.
    pub last_row: u64,
    pub cause: MatchEndCause,
}

/// The cause that completed a pattern match: its own last row, the next row, or the passing of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MatchEndCause {
    /// The last row itself completed the match.
    LastRow,
    /// The next row completed the match by not extending it.
    NextRow,
    /// The match completed because no further row arrived in time.
    Timeout,
}

/// One key's partial `MATCH_RECOGNIZE` matches, grouped and sorted by their positions in the pattern.
#[derive(Default)]
pub struct GroupedPartialMatches {
    groups: Vec<RunGroup>,
}

/// The partial matches that are at the same positions in the pattern.
struct RunGroup {
    positions: Vec<PatternPosition>,
    starts: RunStartRows,
}

/// The numbers of the rows at which a group of partial matches started. They are all at the same positions in the
/// pattern, and usually there is only one.
struct RunStartRows {
    /// The lowest number of a row at which one of these partial matches started.
    first: u64,
    later: BTreeSet<u64>,
}

impl RunStartRows {
    fn new(first: u64) -> RunStartRows {
        RunStartRows { first, later: BTreeSet::new() }
    }

    fn iter(&self) -> impl Iterator<Item = u64> {
        std::iter::once(self.first).chain(self.later.iter().copied())
    }

    /// Adds a start row, keeping the lowest in `first`.
    fn add(&mut self, start: u64) {
        self.later.insert(start.max(self.first));
        self.first = start.min(self.first);
    }

    /// Merges two sets of partial matches, the smaller into the larger, so that each is moved only a few times.
    fn merge(&mut self, mut other: RunStartRows) {
        if self.later.len() < other.later.len() {
            std::mem::swap(self, &mut other);
        }
        other.iter().for_each(|start| self.add(start));
    }

    /// Removes the partial matches that start before `until`, passing each to `on_removed`. Returns whether any remain.
    fn remove_started_before(&mut self, until: u64, mut on_removed: impl FnMut(u64)) -> bool {
        while self.first < until {
            on_removed(self.first);
            let Some(next) = self.later.pop_first() else { return false };
            self.first = next;
        }
        true
    }
}

#[inline]
fn has_position_in_stage(positions: &[PatternPosition], stage: MatchStage) -> bool {
    positions.iter().any(|position| position.stage == stage)
}

impl GroupedPartialMatches {
    /// Advances all partial matches by a row and starts a new one with it. Completed matches are added to `completed`,
    /// keyed by their first row.
    pub fn advance_by_row(
        &mut self,
        automaton: &PatternAutomaton,
        row_number: u64,
        variable_mask: u64,
        completed: &mut BTreeMap<u64, MatchEnd>,
    ) {
        let mut successors = Vec::new();
        self.advance_groups(automaton, row_number, variable_mask, &mut successors, completed);
        self.start_run(automaton, row_number, variable_mask, successors, completed);
        self.merge_equal_groups();
    }

    /// Moves each group to its next positions, and removes those that complete or fail. `successors` is a buffer.
    #[inline]
    fn advance_groups(
        &mut self,
        automaton: &PatternAutomaton,
        row_number: u64,
        variable_mask: u64,
        successors: &mut Vec<PatternPosition>,
        completed: &mut BTreeMap<u64, MatchEnd>,
    ) {
        self.groups.retain_mut(|RunGroup { positions, starts }| {
            let mut ended_before_row = false;
            successors.clear();
            for position in positions.iter() {
                let previous_len = successors.len();
                automaton.append_successors(Some(*position), variable_mask, successors);
                // A waiting position without a successor means that the match ended with the previous row.
                ended_before_row |= position.stage == MatchStage::Waiting && successors.len() == previous_len;
            }

            // A partial match that has completed is not extended: any longer match from it would start at the same row.
            if ended_before_row {
                let end = MatchEnd { last_row: row_number - 1, cause: MatchEndCause::NextRow };
                completed.extend(starts.iter().map(|start| (start, end)));
            } else if has_position_in_stage(successors, MatchStage::Complete) {
                let end = MatchEnd { last_row: row_number, cause: MatchEndCause::LastRow };
                completed.extend(starts.iter().map(|start| (start, end)));
            } else if !successors.is_empty() {
                successors.sort_unstable();
                successors.dedup();
                // The group stays, at its new positions. In all other cases it has completed or failed.
                std::mem::swap(positions, successors);
                return true;
            }
            false
        });
    }

    /// Starts a partial match with the row, if the pattern allows it. `successors` is a buffer to reuse.
    #[inline]
    fn start_run(
        &mut self,
        automaton: &PatternAutomaton,
        row_number: u64,
        variable_mask: u64,
        mut successors: Vec<PatternPosition>,
        completed: &mut BTreeMap<u64, MatchEnd>,
    ) {
        successors.clear();
        automaton.append_successors(None, variable_mask, &mut successors);
        if has_position_in_stage(&successors, MatchStage::Complete) {
            completed.insert(row_number, MatchEnd { last_row: row_number, cause: MatchEndCause::LastRow });
        } else if !successors.is_empty() {
            successors.sort_unstable();
            successors.dedup();
            self.groups.push(RunGroup { positions: successors, starts: RunStartRows::new(row_number) });
        }
    }

    /// Merges the groups that have reached the same positions.
    #[inline]
    fn merge_equal_groups(&mut self) {
        // Fast path: there is usually only one group of partial matches, so nothing needs merging.
        if self.groups.len() < 2 {
            return;
        }

        self.groups.sort_unstable_by(|a, b| a.positions.cmp(&b.positions));
        self.groups.dedup_by(|group, previous| {
            let is_same = group.positions == previous.positions;
            if is_same {
                // `dedup_by` drops this group, so the placeholder left in it is never read.
                previous.starts.merge(std::mem::replace(&mut group.starts, RunStartRows::new(0)));
            }
            is_same
        });
    }

    /// The first row of the oldest partial match.
    pub fn oldest_start_row(&self) -> Option<u64> {
        self.groups.iter().map(|group| group.starts.first).min()
    }

    /// Whether any partial match will be complete unless the next row extends it.
    pub fn has_waiting_match(&self) -> bool {
        self.groups.iter().any(|group| has_position_in_stage(&group.positions, MatchStage::Waiting))
    }

    /// Removes the partial matches that started before row `until`. If they have timed out, `timeout_end` is set: those
    /// that already satisfy the pattern and only waited for more rows become matches with that end.
    pub fn remove_started_before(
        &mut self,
        until: u64,
        timeout_end: Option<MatchEnd>,
        completed: &mut BTreeMap<u64, MatchEnd>,
    ) {
        self.groups.retain_mut(|RunGroup { positions, starts }| {
            let completes_matches = timeout_end.is_some() && has_position_in_stage(positions, MatchStage::Waiting);
            starts.remove_started_before(until, |start| {
                if completes_matches && let Some(end) = timeout_end {
                    completed.insert(start, end);
                }
            })
        });
    }

    pub fn heap_bytes(&self) -> usize {
        self.groups
            .iter()
            .map(|RunGroup { positions, starts }| {
                64 + positions.len() * size_of::<PatternPosition>() + starts.later.len() * 16
            })
            .sum()
    }
}
