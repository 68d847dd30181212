//! Reconstructs which rows of a `MATCH_RECOGNIZE` match belong to which pattern variable (its path). If conditions read
//! only the current row, matching records just the first and the last row, and the path is searched for afterwards.
//!
//! A position is a variable and its row count so far. A depth-first search over (row, position) finds the first path
//! that ends where the match does, preferring the earlier variable at each row. Matches with the same end share a memo
//! table, so each position is explored only once for all of them.

use super::grouped_runs::{MatchEnd, MatchEndCause};
use super::rows::{MatchPath, PatternRowBuffer};
use super::rules::{MatchStage, PatternAutomaton, PatternPosition};
use std::collections::BTreeMap;

/// How the remaining rows of a `MATCH_RECOGNIZE` match are assigned to pattern variables, from a given position in the
/// pattern.
#[derive(Clone, Copy)]
enum PathContinuation {
    /// No assignment of the remaining rows to pattern variables reaches the end of the match.
    DeadEnd,
    /// All remaining rows belong to the same pattern variable.
    SameVariable,
    /// The next pattern variable starts at this row.
    NextVariable(u64, PatternPosition),
}

/// Reconstructs which rows of a completed match belong to which pattern variable.
pub struct MatchPathFinder<'a> {
    automaton: &'a PatternAutomaton,
    rows: &'a PatternRowBuffer,
    match_end: MatchEnd,
    /// Memoizes how the match continues, by row number and the position in the pattern reached with that row.
    memo: BTreeMap<(u64, PatternPosition), PathContinuation>,
}

/// A stack frame of the depth-first search that assigns a match's rows to pattern variables. It holds a position in the
/// pattern and its untried successors, the preferred one last.
struct PathSearchFrame {
    row: u64,
    position: PatternPosition,
    untried: Vec<PatternPosition>,
}

/// The outcome of trying one position in the search.
enum SearchStep {
    /// The position is on the stack, and its successors are still to be tried.
    Pushed,
    /// It is known how the match continues from this position.
    Resolved(PatternPosition, PathContinuation),
}

impl<'a> MatchPathFinder<'a> {
    pub fn new(
        automaton: &'a PatternAutomaton,
        rows: &'a PatternRowBuffer,
        match_end: MatchEnd,
    ) -> MatchPathFinder<'a> {
        MatchPathFinder { automaton, rows, match_end, memo: BTreeMap::new() }
    }

    /// Returns the assignment of rows to pattern variables for the match that starts at this row, or None if there is
    /// no such match.
    pub fn find_path(&mut self, start_row: u64) -> Option<MatchPath> {
        let mut path = MatchPath::starting_at(start_row);
        let mut row = start_row;
        let mut position =
            self.successor_positions(row, None).into_iter().find(|position| self.can_reach_end(row, *position))?;

        // The search has memoized the whole path, so follow it one variable at a time.
        loop {
            match *self.memo.get(&(row, position))? {
                PathContinuation::DeadEnd => return None,
                PathContinuation::SameVariable => {
                    path.variable_counts.push((position.variable, (self.match_end.last_row + 1 - row) as u32));
                    return Some(path);
                }
                PathContinuation::NextVariable(next_row, next_position) => {
                    path.variable_counts.push((position.variable, (next_row - row) as u32));
                    row = next_row;
                    position = next_position;
                }
            }
        }
    }

    /// The pattern positions that a partial match at position `from` can reach with `row`.
    fn successor_positions(&self, row: u64, from: Option<PatternPosition>) -> Vec<PatternPosition> {
        let mut successors = Vec::new();
        self.automaton.append_successors(from, self.rows.get(row).variable_mask, &mut successors);
        successors
    }

    /// Whether the end of the match is reachable from this position. Iterative, because a match may have many rows.
    fn can_reach_end(&mut self, row: u64, position: PatternPosition) -> bool {
        let mut stack = Vec::new();
        let mut last_step = self.resolve_or_push_position(row, position, &mut stack);

        while let Some(frame) = stack.last_mut() {
            let PathSearchFrame { row, position, .. } = *frame;
            let continuation = match last_step {
                // The frame is new, or its last successor has failed: try the next one.
                SearchStep::Pushed | SearchStep::Resolved(_, PathContinuation::DeadEnd) => {
                    if let Some(successor) = frame.untried.pop() {
                        last_step = self.resolve_or_push_position(row + 1, successor, &mut stack);
                        continue;
                    }
                    PathContinuation::DeadEnd
                }
                // The end of the match is reachable from the successor that was just tried.
                SearchStep::Resolved(successor, continuation) if successor.variable == position.variable => {
                    continuation
                }
                SearchStep::Resolved(successor, _) => PathContinuation::NextVariable(row + 1, successor),
            };

            self.memo.insert((row, position), continuation);
            last_step = SearchStep::Resolved(position, continuation);
            stack.pop();
        }
        matches!(
            last_step,
            SearchStep::Resolved(_, PathContinuation::SameVariable | PathContinuation::NextVariable(..))
        )
    }

    /// Returns how the match continues from a pattern position, if that is memoized or immediately known. Otherwise
    /// pushes the position onto the search stack.
    fn resolve_or_push_position(
        &mut self,
        row: u64,
        position: PatternPosition,
        stack: &mut Vec<PathSearchFrame>,
    ) -> SearchStep {
        if let Some(continuation) = self.memo.get(&(row, position)) {
            return SearchStep::Resolved(position, *continuation);
        }

        if row < self.match_end.last_row {
            let mut untried = self.successor_positions(row + 1, Some(position));
            untried.reverse();
            stack.push(PathSearchFrame { row, position, untried });
            return SearchStep::Pushed;
        }

        let is_end = self.ends_match(row, position);
        let continuation = if is_end { PathContinuation::SameVariable } else { PathContinuation::DeadEnd };
        self.memo.insert((row, position), continuation);
        SearchStep::Resolved(position, continuation)
    }

    /// Whether a path at this position in the match's last row ends for the same reason as the match did.
    fn ends_match(&self, row: u64, position: PatternPosition) -> bool {
        // `Waiting` means complete unless the next row extends it.
        match self.match_end.cause {
            MatchEndCause::LastRow => position.stage == MatchStage::Complete,
            MatchEndCause::NextRow => {
                position.stage == MatchStage::Waiting && self.successor_positions(row + 1, Some(position)).is_empty()
            }
            MatchEndCause::Timeout => position.stage == MatchStage::Waiting,
        }
    }
}
