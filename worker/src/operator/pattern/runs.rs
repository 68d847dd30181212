//! A key's `MATCH_RECOGNIZE` state: its runs (partial matches), its completed matches, and the rows of both. Rows are
//! numbered consecutively, and a run or match is identified by the number of its first row.
//!
//! As in Flink, a run that started earlier has priority as long as it may still complete. So a completed match is held
//! until no such run is left, and is then released to the operator. Both WITHIN and AFTER MATCH SKIP remove runs oldest
//! first.

use super::grouped_runs::{GroupedPartialMatches, MatchEnd, MatchEndCause};
use super::individual_runs::{ConditionEvaluator, IndividualPartialMatches};
use super::items::PatternExpressions;
use super::path_finder::MatchPathFinder;
use super::rows::{BufferedPatternRow, MatchPath, PatternRowBuffer};
use super::rules::PatternAutomaton;
use crate::error::{Error, ErrorCode, Result};
use crate::frame::END_OF_TIME;
use std::collections::BTreeMap;

/// The time that marks the end of input. `END_OF_TIME` itself is reserved for entries that are never due.
const END_OF_INPUT_MS: i64 = END_OF_TIME - 1;

/// One key's `MATCH_RECOGNIZE` state: its partial matches, its held matches and their rows.
#[derive(Default)]
pub struct PatternKeyState {
    pub rows: PatternRowBuffer,
    pub storage: PartialMatchStorage,
    /// A copy of the pattern's WITHIN, needed to compute when a partial match expires.
    pub within_ms: Option<u64>,
    /// Whether a match is complete, or could be, but is still held back. It is emitted at the end of input at the
    /// latest.
    pub has_held_match: bool,
}

/// The form in which a key's partial matches are currently held. The maps have the completed matches that are not
/// emitted yet, by their first row.
#[derive(Default)]
pub enum PartialMatchStorage {
    /// No row has arrived yet.
    #[default]
    New,
    /// All conditions read only the current row, so partial matches at the same pattern positions are grouped.
    Grouped(GroupedPartialMatches, BTreeMap<u64, MatchEnd>),
    /// Restored state that holds only rows, starting with the first row of the oldest partial match. The partial
    /// matches must be rebuilt from them.
    RowsOnly,
    /// A condition reads earlier rows, so each partial match keeps its own path.
    Individual(IndividualPartialMatches, BTreeMap<u64, MatchPath>),
    /// Partial matches restored from state format version 1, which stored each one separately, with the states of all
    /// aggregates.
    Version1(IndividualPartialMatches, BTreeMap<u64, MatchPath>),
}

impl PatternKeyState {
    /// Converts a key's new or restored pattern state to the form needed for matching. Must be called before any other
    /// update.
    pub fn prepare_for_matching(
        &mut self,
        automaton: &PatternAutomaton,
        expressions: &mut PatternExpressions,
        now_ms: i64,
    ) -> Result<()> {
        if matches!(self.storage, PartialMatchStorage::Grouped(..) | PartialMatchStorage::Individual(..)) {
            return Ok(());
        }

        match std::mem::take(&mut self.storage) {
            PartialMatchStorage::Version1(mut runs, completed) if !expressions.conditions_read_only_current_row() => {
                for run in runs.iter_mut() {
                    run.aggregate_states =
                        expressions.retain_condition_aggregates(std::mem::take(&mut run.aggregate_states));
                }
                self.storage = PartialMatchStorage::Individual(runs, completed);
            }
            PartialMatchStorage::Version1(..) => {
                expressions.recompute_variable_masks(&mut self.rows, now_ms)?;
                self.rebuild_runs_from_rows(automaton);
            }
            PartialMatchStorage::RowsOnly => self.rebuild_runs_from_rows(automaton),
            PartialMatchStorage::New if expressions.conditions_read_only_current_row() => {
                self.storage = PartialMatchStorage::Grouped(GroupedPartialMatches::default(), BTreeMap::new())
            }
            PartialMatchStorage::New => {
                self.storage = PartialMatchStorage::Individual(IndividualPartialMatches::default(), BTreeMap::new())
            }
            prepared @ (PartialMatchStorage::Grouped(..) | PartialMatchStorage::Individual(..)) => {
                self.storage = prepared
            }
        }

        self.within_ms = automaton.within_ms;
        Ok(())
    }

    /// Rebuilds the partial matches from the retained rows.
    fn rebuild_runs_from_rows(&mut self, automaton: &PatternAutomaton) {
        let mut runs = GroupedPartialMatches::default();
        let mut completed = BTreeMap::new();
        for (row, row_number) in self.rows.iter().zip(self.rows.first_row_number..) {
            runs.advance_by_row(automaton, row_number, row.variable_mask, &mut completed);
        }
        self.storage = PartialMatchStorage::Grouped(runs, completed);
    }

    /// Processes the next row and returns the matches that are now complete. Their rows stay available until
    /// [`PatternKeyState::drop_unneeded_rows`].
    pub fn process_row(
        &mut self,
        automaton: &PatternAutomaton,
        row: BufferedPatternRow,
        evaluator: &mut dyn ConditionEvaluator,
    ) -> Result<Vec<MatchPath>> {
        let mut released = self.expire_partial_matches(automaton, row.time_ms)?;
        let row_number = self.rows.next_row_number();
        let variable_mask = row.variable_mask;
        self.rows.push(row);
        match &mut self.storage {
            PartialMatchStorage::Grouped(runs, completed) => {
                runs.advance_by_row(automaton, row_number, variable_mask, completed)
            }
            PartialMatchStorage::Individual(runs, completed) => {
                runs.advance_by_row(automaton, &mut self.rows, evaluator, completed)?
            }
            PartialMatchStorage::New | PartialMatchStorage::RowsOnly | PartialMatchStorage::Version1(..) => {
                return Err(uninitialized_error());
            }
        }

        self.release_completed_matches(automaton, &mut released)?;
        Ok(released)
    }

    /// Removes the partial matches that exceed WITHIN, given that no row will arrive before `now_ms`. Returns the
    /// matches that this completes.
    pub fn expire_partial_matches(&mut self, automaton: &PatternAutomaton, now_ms: i64) -> Result<Vec<MatchPath>> {
        let first_unexpired_row = if now_ms >= END_OF_INPUT_MS {
            self.rows.next_row_number()
        } else if let Some(within_ms) = automaton.within_ms {
            self.rows.first_row_younger_than(within_ms, now_ms)
        } else {
            self.rows.first_row_number
        };
        // No row has expired, and so no run has.
        if first_unexpired_row == self.rows.first_row_number {
            return Ok(vec![]);
        }

        // A run that only waited for more rows becomes a match that ends with the newest row.
        let timeout_end = MatchEnd { last_row: self.rows.next_row_number() - 1, cause: MatchEndCause::Timeout };
        let has_timed_out = true;
        match &mut self.storage {
            PartialMatchStorage::Grouped(runs, completed) => {
                runs.remove_started_before(first_unexpired_row, Some(timeout_end), completed)
            }
            PartialMatchStorage::Individual(runs, completed) => {
                runs.remove_started_before(first_unexpired_row, has_timed_out, completed)
            }
            PartialMatchStorage::New | PartialMatchStorage::RowsOnly | PartialMatchStorage::Version1(..) => {
                return Err(uninitialized_error());
            }
        }

        let mut released = Vec::new();
        self.release_completed_matches(automaton, &mut released)?;
        Ok(released)
    }

    /// Appends the completed matches that can be emitted, because no older partial match can take priority over them
    /// any more.
    fn release_completed_matches(&mut self, automaton: &PatternAutomaton, released: &mut Vec<MatchPath>) -> Result<()> {
        match &mut self.storage {
            PartialMatchStorage::Grouped(_, completed) if completed.is_empty() => {}
            PartialMatchStorage::Grouped(runs, completed) => {
                // Grouped runs do not record which row belongs to which variable, so a finder reconstructs that.
                let mut finders: BTreeMap<MatchEnd, MatchPathFinder<'_>> = BTreeMap::new();
                while let Some(start) = first_releasable_start(completed, || runs.oldest_start_row())
                    && let Some(match_end) = completed.get(&start).copied()
                {
                    let finder = finders
                        .entry(match_end)
                        .or_insert_with(|| MatchPathFinder::new(automaton, &self.rows, match_end));
                    let path = finder.find_path(start).ok_or_else(|| {
                        internal_error(
                            "the rows of a MATCH_RECOGNIZE match cannot be assigned to its pattern variables",
                        )
                    })?;

                    // AFTER MATCH SKIP discards all runs and matches that start before `next_start`, including this
                    // one.
                    let next_start = path.next_match_start(automaton)?;
                    let timeout_end = None;
                    runs.remove_started_before(next_start, timeout_end, completed);
                    remove_started_before(completed, next_start);
                    released.push(path);
                }
            }
            PartialMatchStorage::Individual(runs, completed) => {
                while first_releasable_start(completed, || runs.oldest_start_row()).is_some()
                    && let Some((_, path)) = completed.pop_first()
                {
                    let next_start = path.next_match_start(automaton)?;
                    let has_timed_out = false;
                    runs.remove_started_before(next_start, has_timed_out, completed);
                    remove_started_before(completed, next_start);
                    released.push(path);
                }
            }
            PartialMatchStorage::New | PartialMatchStorage::RowsOnly | PartialMatchStorage::Version1(..) => {
                return Err(uninitialized_error());
            }
        }
        Ok(())
    }

    /// The number of the first row of the oldest partial match.
    fn oldest_run_start(&self) -> Option<u64> {
        match &self.storage {
            PartialMatchStorage::New | PartialMatchStorage::RowsOnly => {
                (!self.rows.is_empty()).then_some(self.rows.first_row_number)
            }
            PartialMatchStorage::Grouped(runs, _) => runs.oldest_start_row(),
            PartialMatchStorage::Individual(runs, _) | PartialMatchStorage::Version1(runs, _) => {
                runs.oldest_start_row()
            }
        }
    }

    /// The number of the first row of the oldest completed match that is not emitted yet.
    fn oldest_completed_start(&self) -> Option<u64> {
        match &self.storage {
            PartialMatchStorage::New | PartialMatchStorage::RowsOnly => None,
            PartialMatchStorage::Grouped(_, completed) => completed.keys().next().copied(),
            PartialMatchStorage::Individual(_, completed) | PartialMatchStorage::Version1(_, completed) => {
                completed.keys().next().copied()
            }
        }
    }

    /// Forgets the rows that no run or held match needs, and updates `has_held_match`.
    pub fn drop_unneeded_rows(&mut self) {
        let completed_start = self.oldest_completed_start();
        let first_needed = self.oldest_run_start().into_iter().chain(completed_start).min();
        self.rows.drop_rows_before(first_needed.unwrap_or(self.rows.next_row_number()));

        self.has_held_match = match &self.storage {
            PartialMatchStorage::Grouped(runs, _) => completed_start.is_some() || runs.has_waiting_match(),
            PartialMatchStorage::Individual(runs, _) => completed_start.is_some() || runs.is_waiting,
            PartialMatchStorage::New | PartialMatchStorage::RowsOnly | PartialMatchStorage::Version1(..) => {
                self.has_held_match
            }
        };
    }

    /// A lower bound on the times at which the held matches end. None if no match is held.
    pub fn earliest_held_match_ms(&self) -> Option<i64> {
        if !self.has_held_match {
            return None;
        }

        // A match that only waits for the next row ends with the newest one.
        let row_number = match self.storage {
            PartialMatchStorage::RowsOnly => self.rows.first_row_number,
            _ => self.oldest_completed_start().unwrap_or(self.rows.next_row_number() - 1),
        };
        Some(self.rows.get(row_number).time_ms)
    }

    /// The time at which the oldest run exceeds WITHIN. If there is none, a held match is due at the end of input.
    pub fn next_expiry_ms(&self) -> Option<i64> {
        match (self.oldest_run_start(), self.within_ms) {
            (Some(first), Some(within_ms)) => {
                Some(self.rows.get(first).time_ms.saturating_add_unsigned(within_ms).min(END_OF_INPUT_MS))
            }
            _ => self.has_held_match.then_some(END_OF_INPUT_MS),
        }
    }

    pub fn heap_bytes(&self) -> usize {
        // The estimated memory per completed match.
        const MATCH_END_BYTES: usize = 40;
        const MATCH_PATH_BYTES: usize = 80;

        let runs = match &self.storage {
            PartialMatchStorage::New | PartialMatchStorage::RowsOnly => 0,
            PartialMatchStorage::Grouped(runs, completed) => runs.heap_bytes() + completed.len() * MATCH_END_BYTES,
            PartialMatchStorage::Individual(runs, completed) | PartialMatchStorage::Version1(runs, completed) => {
                runs.heap_bytes() + completed.len() * MATCH_PATH_BYTES
            }
        };
        self.rows.heap_bytes() + runs
    }
}

/// The first row of the oldest completed match. None if a partial match is at least as old and so still has priority.
fn first_releasable_start<T>(
    completed: &BTreeMap<u64, T>,
    oldest_run_start: impl FnOnce() -> Option<u64>,
) -> Option<u64> {
    let (&start, _) = completed.first_key_value()?;
    oldest_run_start().is_none_or(|oldest| oldest > start).then_some(start)
}

fn remove_started_before<T>(completed: &mut BTreeMap<u64, T>, until: u64) {
    while completed.first_key_value().is_some_and(|(start, _)| *start < until) {
        completed.pop_first();
    }
}

fn uninitialized_error() -> Error {
    internal_error("the partial matches of a MATCH_RECOGNIZE pattern have not been initialized")
}

fn internal_error(message: &str) -> Error {
    Error::new(ErrorCode::Internal, message)
}
