//! A key's pattern state: the partial matches (runs) that may still complete, the matches that wait for an older run,
//! and the rows of both.
//!
//! As in Flink, a run that started earlier has priority over later matches as long as it may still complete. Both
//! WITHIN and AFTER MATCH SKIP remove runs oldest first.

use super::grouped_runs::{GroupedPartialMatches, MatchEnd};
use super::individual_runs::{ConditionEvaluator, IndividualPartialMatches};
use super::items::PatternExpressions;
use super::path_finder::MatchPathFinder;
use super::rows::{BufferedPatternRow, MatchPath, PatternRowBuffer};
use super::rules::PatternAutomaton;
use crate::error::{Error, ErrorCode, Result};
use crate::frame::END_OF_TIME;
use std::collections::BTreeMap;

/// The time that marks the end of input. `END_OF_TIME` itself is reserved for entries that are never due.
const NO_MORE: i64 = END_OF_TIME - 1;

/// One key's `MATCH_RECOGNIZE` state: its partial matches, its pending matches and their rows.
#[derive(Default)]
pub struct PatternKeyState {
    pub rows: PatternRowBuffer,
    pub kind: PartialMatchStorage,
    /// A copy of the pattern's WITHIN, needed to compute when a partial match expires.
    pub within_ms: Option<u64>,
    /// Whether a match is complete, or could be, but is still held back. It is emitted at the end of input at the latest.
    pub is_awaited: bool,
}

/// The form in which a key's partial matches are currently held.
#[derive(Default)]
pub enum PartialMatchStorage {
    /// No row has arrived yet.
    #[default]
    New,
    /// All conditions read only the current row, so partial matches at the same pattern positions are grouped.
    Together(GroupedPartialMatches, BTreeMap<u64, MatchEnd>),
    /// Restored state that holds only rows, starting with the first row of the oldest partial match. The partial
    /// matches must be rebuilt from them.
    Rows,
    Apart(IndividualPartialMatches, BTreeMap<u64, MatchPath>),
    /// Partial matches restored from state format version 1, which stored each one separately, with the states of all aggregates.
    Earlier(IndividualPartialMatches, BTreeMap<u64, MatchPath>),
}

impl PatternKeyState {
    /// Converts a key's new or restored pattern state to the form needed for matching. Must be called before any other update.
    pub fn wake(&mut self, rules: &PatternAutomaton, items: &mut PatternExpressions, now_ms: i64) -> Result<()> {
        if matches!(self.kind, PartialMatchStorage::Together(..) | PartialMatchStorage::Apart(..)) {
            return Ok(());
        }

        match std::mem::take(&mut self.kind) {
            PartialMatchStorage::Earlier(mut runs, done) if !items.are_simple() => {
                runs.iter_mut().for_each(|run| run.sums = items.kept(std::mem::take(&mut run.sums)));
                self.kind = PartialMatchStorage::Apart(runs, done);
            }
            PartialMatchStorage::Earlier(..) => {
                items.judge_again(&mut self.rows, now_ms)?;
                self.begin_again(rules);
            }
            PartialMatchStorage::Rows => self.begin_again(rules),
            PartialMatchStorage::New if items.are_simple() => {
                self.kind = PartialMatchStorage::Together(GroupedPartialMatches::default(), BTreeMap::new())
            }
            PartialMatchStorage::New => {
                self.kind = PartialMatchStorage::Apart(IndividualPartialMatches::default(), BTreeMap::new())
            }
            awake @ (PartialMatchStorage::Together(..) | PartialMatchStorage::Apart(..)) => self.kind = awake,
        }

        self.within_ms = rules.within_ms;
        Ok(())
    }

    /// Rebuilds the partial matches from the retained rows.
    fn begin_again(&mut self, rules: &PatternAutomaton) {
        let mut runs = GroupedPartialMatches::default();
        let mut done = BTreeMap::new();
        for (row, number) in self.rows.iter().zip(self.rows.first..) {
            runs.step(rules, number, row.fits, &mut done);
        }
        self.kind = PartialMatchStorage::Together(runs, done);
    }

    /// Processes the next row and returns the matches that are now complete. Their rows stay available until
    /// [`PatternKeyState::trim`].
    pub fn step(
        &mut self,
        rules: &PatternAutomaton,
        row: BufferedPatternRow,
        judge: &mut dyn ConditionEvaluator,
    ) -> Result<Vec<MatchPath>> {
        let mut complete = self.expire(rules, row.time_ms)?;
        let number = self.rows.end();
        let fits = row.fits;
        self.rows.push(row);
        match &mut self.kind {
            PartialMatchStorage::Together(runs, done) => runs.step(rules, number, fits, done),
            PartialMatchStorage::Apart(runs, done) => runs.step(rules, &mut self.rows, judge, done)?,
            PartialMatchStorage::New | PartialMatchStorage::Rows | PartialMatchStorage::Earlier(..) => {
                return Err(asleep());
            }
        }

        self.release(rules, &mut complete)?;
        Ok(complete)
    }

    /// Removes the partial matches that exceed WITHIN, given that no row will arrive before `now_ms`. Returns the matches that
    /// this completes.
    pub fn expire(&mut self, rules: &PatternAutomaton, now_ms: i64) -> Result<Vec<MatchPath>> {
        let until = match rules.within_ms {
            _ if now_ms >= NO_MORE => self.rows.end(),
            Some(within) => self.rows.younger(within, now_ms),
            None => self.rows.first,
        };
        if until == self.rows.first {
            return Ok(vec![]);
        }

        let last = self.rows.end() - 1;
        match &mut self.kind {
            PartialMatchStorage::Together(runs, done) => runs.forget(until, Some(last), done),
            PartialMatchStorage::Apart(runs, done) => runs.forget(until, true, done),
            PartialMatchStorage::New | PartialMatchStorage::Rows | PartialMatchStorage::Earlier(..) => {
                return Err(asleep());
            }
        }

        let mut complete = Vec::new();
        self.release(rules, &mut complete)?;
        Ok(complete)
    }

    /// Appends the completed matches that can be emitted, because no older partial match can take priority over them any more.
    fn release(&mut self, rules: &PatternAutomaton, complete: &mut Vec<MatchPath>) -> Result<()> {
        match &mut self.kind {
            PartialMatchStorage::Together(_, done) if done.is_empty() => {}
            PartialMatchStorage::Together(runs, done) => {
                let mut ways: BTreeMap<MatchEnd, MatchPathFinder<'_>> = BTreeMap::new();
                while let Some(start) = next(done, || runs.oldest())
                    && let Some(finish) = done.get(&start).copied()
                {
                    let ways = ways.entry(finish).or_insert_with(|| MatchPathFinder::new(rules, &self.rows, finish));
                    let path = ways.path(start).ok_or_else(|| {
                        internal("the rows of a MATCH_RECOGNIZE match cannot be assigned to its pattern variables")
                    })?;
                    let from = path.next_start(rules)?;
                    runs.forget(from, None, done);
                    forget(done, from);
                    complete.push(path);
                }
            }
            PartialMatchStorage::Apart(runs, done) => {
                while next(done, || runs.oldest()).is_some()
                    && let Some((_, path)) = done.pop_first()
                {
                    let from = path.next_start(rules)?;
                    runs.forget(from, false, done);
                    forget(done, from);
                    complete.push(path);
                }
            }
            PartialMatchStorage::New | PartialMatchStorage::Rows | PartialMatchStorage::Earlier(..) => {
                return Err(asleep());
            }
        }
        Ok(())
    }

    /// The numbers of the first rows of the oldest partial match and of the oldest completed match that is not emitted yet.
    fn oldest(&self) -> (Option<u64>, Option<u64>) {
        let first = || self.rows.iter().next().map(|_| self.rows.first);
        match &self.kind {
            PartialMatchStorage::New | PartialMatchStorage::Rows => (first(), None),
            PartialMatchStorage::Together(runs, done) => (runs.oldest(), done.keys().next().copied()),
            PartialMatchStorage::Apart(runs, done) | PartialMatchStorage::Earlier(runs, done) => {
                (runs.oldest(), done.keys().next().copied())
            }
        }
    }

    /// Forgets rows that no partial match needs.
    pub fn trim(&mut self) {
        let (runs, done) = self.oldest();
        self.rows.trim(runs.into_iter().chain(done).min().unwrap_or(self.rows.end()));
        self.is_awaited = match &self.kind {
            PartialMatchStorage::Together(runs, _) => done.is_some() || runs.waits(),
            PartialMatchStorage::Apart(runs, _) => done.is_some() || runs.waits,
            PartialMatchStorage::New | PartialMatchStorage::Rows | PartialMatchStorage::Earlier(..) => self.is_awaited,
        };
    }

    /// A time that the last row of no held-back match precedes. None if no match is held back.
    pub fn held_since_ms(&self) -> Option<i64> {
        if !self.is_awaited {
            return None;
        }

        // A match that only waits for the next row ends with the newest one.
        let number = match self.kind {
            PartialMatchStorage::Rows => self.rows.first,
            _ => self.oldest().1.unwrap_or(self.rows.end() - 1),
        };
        Some(self.rows.get(number).time_ms)
    }

    /// The time at which the oldest partial match expires.
    pub fn due_ms(&self) -> Option<i64> {
        match (self.oldest().0, self.within_ms) {
            (Some(first), Some(within)) => {
                Some(self.rows.get(first).time_ms.saturating_add_unsigned(within).min(NO_MORE))
            }
            _ => self.is_awaited.then_some(NO_MORE),
        }
    }

    pub fn heap_bytes(&self) -> usize {
        let runs = match &self.kind {
            PartialMatchStorage::New | PartialMatchStorage::Rows => 0,
            PartialMatchStorage::Together(runs, done) => runs.heap_bytes() + done.len() * 40,
            PartialMatchStorage::Apart(runs, done) | PartialMatchStorage::Earlier(runs, done) => {
                runs.heap_bytes() + done.len() * 80
            }
        };
        self.rows.heap_bytes() + runs
    }
}

/// The first row of the oldest completed match. None if a partial match is at least as old and so still has priority.
fn next<T>(done: &BTreeMap<u64, T>, oldest: impl FnOnce() -> Option<u64>) -> Option<u64> {
    let start = *done.first_key_value()?.0;
    oldest().is_none_or(|oldest| oldest > start).then_some(start)
}

fn forget<T>(done: &mut BTreeMap<u64, T>, until: u64) {
    while done.first_key_value().is_some_and(|(start, _)| *start < until) {
        done.pop_first();
    }
}

fn asleep() -> Error {
    internal("the partial matches of a MATCH_RECOGNIZE pattern have not been initialized")
}

fn internal(what: &str) -> Error {
    Error::new(ErrorCode::Internal, what)
}
