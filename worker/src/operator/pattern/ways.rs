//! Reconstructs which rows of a match belong to which variable, for conditions that read only the current row. It finds
//! the first path through the pattern that ends where the match does, preferring the earlier variable at each row.
//!
//! Matches with the same end share a memo table, so each position is explored only once for all of them.

use super::rows::{Path, Rows};
use super::rules::{Place, Rules, Stage};
use super::together::{By, Finish};
use std::collections::BTreeMap;

/// How a path continues from a pattern position to the end of the match.
#[derive(Clone, Copy)]
enum Rest {
    /// No path from here reaches the end of the match.
    Dead,
    /// All remaining rows belong to the same variable.
    Same,
    /// The next variable starts at this row.
    Turn(u64, Place),
}

pub struct Ways<'a> {
    rules: &'a Rules,
    rows: &'a Rows,
    finish: Finish,
    /// The memo table, keyed by row number and the position reached with that row.
    known: BTreeMap<(u64, Place), Rest>,
}

/// A stack frame of the search: a position and its untried successors, the preferred one last.
struct Open {
    row: u64,
    place: Place,
    next: Vec<Place>,
}

impl<'a> Ways<'a> {
    pub fn new(rules: &'a Rules, rows: &'a Rows, finish: Finish) -> Ways<'a> {
        Ways { rules, rows, finish, known: BTreeMap::new() }
    }

    /// Returns the path of the match that starts at this row, or None if there is no such match.
    pub fn path(&mut self, start: u64) -> Option<Path> {
        let mut path = Path::begin(start);
        let mut from = (start, self.behind(start, None).into_iter().find(|place| self.ends(start, *place))?);
        loop {
            let (row, place) = from;
            let rest = self.known.get(&from).copied().unwrap_or(Rest::Dead);
            let until = match rest {
                Rest::Dead => return None,
                Rest::Same => self.finish.last + 1,
                Rest::Turn(next, _) => next,
            };
            path.parts.push((place.variable, (until - row) as u32));
            match rest {
                Rest::Turn(next, place) => from = (next, place),
                _ => return Some(path),
            }
        }
    }

    /// The positions that `row` can lead to from `from`.
    fn behind(&self, row: u64, from: Option<Place>) -> Vec<Place> {
        let mut next = Vec::new();
        self.rules.next(from, self.rows.get(row).fits, &mut next);
        next
    }

    /// Whether the end of the match is reachable from this position. Iterative, because a match may have many rows.
    fn ends(&mut self, row: u64, place: Place) -> bool {
        let mut open = Vec::new();
        let mut found = self.look(row, place, &mut open);
        while let Some(Open { row, place, next }) = open.last_mut() {
            let (row, place) = (*row, *place);
            match found.take() {
                // The successor that was just tried reaches the end.
                Some((next, rest)) if !matches!(rest, Rest::Dead) => {
                    let rest = if next.variable == place.variable { rest } else { Rest::Turn(row + 1, next) };
                    self.known.insert((row, place), rest);
                    found = Some((place, rest));
                    open.pop();
                }
                _ => match next.pop() {
                    Some(next) => found = self.look(row + 1, next, &mut open),
                    None => {
                        self.known.insert((row, place), Rest::Dead);
                        found = Some((place, Rest::Dead));
                        open.pop();
                    }
                },
            }
        }
        matches!(found, Some((_, Rest::Same | Rest::Turn(..))))
    }

    /// Returns a position's result if it is memoized or immediate. Otherwise pushes it onto `open` and returns None.
    fn look(&mut self, row: u64, place: Place, open: &mut Vec<Open>) -> Option<(Place, Rest)> {
        if let Some(rest) = self.known.get(&(row, place)) {
            return Some((place, *rest));
        }
        if row < self.finish.last {
            let mut next = self.behind(row + 1, Some(place));
            next.reverse();
            open.push(Open { row, place, next });
            return None;
        }
        let is_end = match self.finish.by {
            By::Itself => place.stage == Stage::Complete,
            By::Next => place.stage == Stage::Waiting && self.behind(row + 1, Some(place)).is_empty(),
            By::Time => place.stage == Stage::Waiting,
        };
        let rest = if is_end { Rest::Same } else { Rest::Dead };
        self.known.insert((row, place), rest);
        Some((place, rest))
    }
}
