//! Reconstructs which rows of a match belong to which variable, for conditions that read only the current row. It finds
//! the first path through the pattern that ends where the match does, preferring the earlier variable at each row.
//!
//! Matches with the same end share a memo table, so each position is explored only once for all of them.

use super::grouped_runs::{MatchEnd, MatchEndCause};
use super::rows::{MatchPath, PatternRowBuffer};
use super::rules::{MatchStage, PatternAutomaton, PatternPosition};
use std::collections::BTreeMap;

/// How the remaining rows of a `MATCH_RECOGNIZE` match are assigned to pattern variables, from a given position in the pattern.
#[derive(Clone, Copy)]
enum PathContinuation {
    /// No assignment of the remaining rows to pattern variables reaches the end of the match.
    Dead,
    /// All remaining rows belong to the same pattern variable.
    Same,
    /// The next pattern variable starts at this row.
    Turn(u64, PatternPosition),
}

/// Reconstructs which rows of a completed match belong to which pattern variable.
pub struct MatchPathFinder<'a> {
    rules: &'a PatternAutomaton,
    rows: &'a PatternRowBuffer,
    finish: MatchEnd,
    /// Memoizes how the match continues, by row number and the position in the pattern reached with that row.
    known: BTreeMap<(u64, PatternPosition), PathContinuation>,
}

/// A stack frame of the depth-first search that assigns a match's rows to pattern variables. It holds a position in the
/// pattern and its untried successors, the preferred one last.
struct PathSearchFrame {
    row: u64,
    place: PatternPosition,
    next: Vec<PatternPosition>,
}

impl<'a> MatchPathFinder<'a> {
    pub fn new(rules: &'a PatternAutomaton, rows: &'a PatternRowBuffer, finish: MatchEnd) -> MatchPathFinder<'a> {
        MatchPathFinder { rules, rows, finish, known: BTreeMap::new() }
    }

    /// Returns the assignment of rows to pattern variables for the match that starts at this row, or None if there is
    /// no such match.
    pub fn path(&mut self, start: u64) -> Option<MatchPath> {
        let mut path = MatchPath::begin(start);
        let mut from = (start, self.behind(start, None).into_iter().find(|place| self.ends(start, *place))?);
        loop {
            let (row, place) = from;
            let rest = self.known.get(&from).copied().unwrap_or(PathContinuation::Dead);
            let until = match rest {
                PathContinuation::Dead => return None,
                PathContinuation::Same => self.finish.last + 1,
                PathContinuation::Turn(next, _) => next,
            };
            path.parts.push((place.variable, (until - row) as u32));
            match rest {
                PathContinuation::Turn(next, place) => from = (next, place),
                _ => return Some(path),
            }
        }
    }

    /// The pattern positions that a partial match at position `from` can reach with `row`.
    fn behind(&self, row: u64, from: Option<PatternPosition>) -> Vec<PatternPosition> {
        let mut next = Vec::new();
        self.rules.next(from, self.rows.get(row).fits, &mut next);
        next
    }

    /// Whether the end of the match is reachable from this position. Iterative, because a match may have many rows.
    fn ends(&mut self, row: u64, place: PatternPosition) -> bool {
        let mut open = Vec::new();
        let mut found = self.look(row, place, &mut open);
        while let Some(PathSearchFrame { row, place, next }) = open.last_mut() {
            let row = *row;
            let place = *place;
            match found.take() {
                // The end of the match is reachable from the pattern position that was just tried.
                Some((next, rest)) if !matches!(rest, PathContinuation::Dead) => {
                    let rest =
                        if next.variable == place.variable { rest } else { PathContinuation::Turn(row + 1, next) };
                    self.known.insert((row, place), rest);
                    found = Some((place, rest));
                    open.pop();
                }
                _ => match next.pop() {
                    Some(next) => found = self.look(row + 1, next, &mut open),
                    None => {
                        self.known.insert((row, place), PathContinuation::Dead);
                        found = Some((place, PathContinuation::Dead));
                        open.pop();
                    }
                },
            }
        }
        matches!(found, Some((_, PathContinuation::Same | PathContinuation::Turn(..))))
    }

    /// Returns how the match continues from a pattern position, if that is memoized or immediately known. Otherwise
    /// pushes the position onto the search stack `open` and returns None.
    fn look(
        &mut self,
        row: u64,
        place: PatternPosition,
        open: &mut Vec<PathSearchFrame>,
    ) -> Option<(PatternPosition, PathContinuation)> {
        if let Some(rest) = self.known.get(&(row, place)) {
            return Some((place, *rest));
        }

        if row < self.finish.last {
            let mut next = self.behind(row + 1, Some(place));
            next.reverse();
            open.push(PathSearchFrame { row, place, next });
            return None;
        }

        let is_end = match self.finish.by {
            MatchEndCause::Itself => place.stage == MatchStage::Complete,
            MatchEndCause::Next => place.stage == MatchStage::Waiting && self.behind(row + 1, Some(place)).is_empty(),
            MatchEndCause::Time => place.stage == MatchStage::Waiting,
        };
        let rest = if is_end { PathContinuation::Same } else { PathContinuation::Dead };
        self.known.insert((row, place), rest);
        Some((place, rest))
    }
}
