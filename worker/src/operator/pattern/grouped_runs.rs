//! Runs (partial matches) of a pattern whose conditions read only the current row. Such a run's future depends only on
//! its positions in the pattern, so runs with the same positions form a group, and a row costs one step per group
//! rather than per run.
//!
//! A run is identified by its first row. Its group's positions cover all paths that it may have taken; the actual path
//! is reconstructed once it has matched ([`super::path_finder`]).

use super::rules::{MatchStage, PatternAutomaton, PatternPosition};
use std::collections::{BTreeMap, BTreeSet};

/// The end of a `MATCH_RECOGNIZE` match: its last row, and what completed the match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MatchEnd {
    /// The sequence number of the match's last row.
    pub last: u64,
    pub by: MatchEndCause,
}

/// The cause that completed a pattern match: its own last row, the next row, or the passing of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MatchEndCause {
    /// The last row itself completed the match.
    Itself,
    /// The next row completed the match by not extending it.
    Next,
    /// The match completed because no further row arrived in time.
    Time,
}

/// One key's partial `MATCH_RECOGNIZE` matches, grouped and sorted by their positions in the pattern.
#[derive(Default)]
pub struct GroupedPartialMatches {
    groups: Vec<(Vec<PatternPosition>, RunStartRows)>,
}

/// The numbers of the rows at which a group of partial matches started. They are all at the same positions in the
/// pattern, and usually there is only one.
struct RunStartRows {
    /// The lowest number of a row at which one of these partial matches started.
    first: u64,
    more: BTreeSet<u64>,
}

impl RunStartRows {
    fn new(first: u64) -> RunStartRows {
        RunStartRows { first, more: BTreeSet::new() }
    }

    fn iter(&self) -> impl Iterator<Item = u64> {
        std::iter::once(self.first).chain(self.more.iter().copied())
    }

    fn add(&mut self, start: u64) {
        self.more.insert(start.max(self.first));
        self.first = start.min(self.first);
    }

    /// Merges two sets of partial matches, the smaller into the larger, so that each is moved only a few times.
    fn append(&mut self, mut other: RunStartRows) {
        if self.more.len() < other.more.len() {
            std::mem::swap(self, &mut other);
        }
        other.iter().for_each(|start| self.add(start));
    }

    /// Removes the partial matches that start before `until`, passing each to `forgotten`. Returns whether any remain.
    fn forget(&mut self, until: u64, mut forgotten: impl FnMut(u64)) -> bool {
        while self.first < until {
            forgotten(self.first);
            let Some(next) = self.more.pop_first() else { return false };
            self.first = next;
        }
        true
    }
}

impl GroupedPartialMatches {
    /// Advances all partial matches by row `number` and starts a new one with it. Completed matches are added to `done`, keyed by
    /// their first row.
    pub fn step(&mut self, rules: &PatternAutomaton, number: u64, fits: u64, done: &mut BTreeMap<u64, MatchEnd>) {
        let is_complete = |to: &[PatternPosition]| to.iter().any(|place| place.stage == MatchStage::Complete);
        let mut to = Vec::new();
        self.groups.retain_mut(|(places, starts)| {
            let mut is_over = false;
            to.clear();
            for place in places.iter() {
                let before = to.len();
                rules.next(Some(*place), fits, &mut to);
                is_over |= place.stage == MatchStage::Waiting && to.len() == before;
            }

            // A partial match that has completed is not extended: any longer match from it would start at the same row.
            if is_over {
                done.extend(starts.iter().map(|start| (start, MatchEnd { last: number - 1, by: MatchEndCause::Next })));
            } else if is_complete(&to) {
                done.extend(starts.iter().map(|start| (start, MatchEnd { last: number, by: MatchEndCause::Itself })));
            } else if !to.is_empty() {
                to.sort_unstable();
                to.dedup();
                std::mem::swap(places, &mut to);
                return true;
            }
            false
        });

        to.clear();
        rules.next(None, fits, &mut to);
        if is_complete(&to) {
            done.insert(number, MatchEnd { last: number, by: MatchEndCause::Itself });
        } else if !to.is_empty() {
            to.sort_unstable();
            to.dedup();
            self.groups.push((to, RunStartRows::new(number)));
        }

        // Fast path: there is usually only one group of partial matches, so nothing needs merging.
        if self.groups.len() < 2 {
            return;
        }

        self.groups.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        self.groups.dedup_by(|(places, starts), (other, all)| {
            let is_same = places == other;
            if is_same {
                all.append(std::mem::replace(starts, RunStartRows::new(0)));
            }
            is_same
        });
    }

    /// The first row of the oldest partial match.
    pub fn oldest(&self) -> Option<u64> {
        self.groups.iter().map(|(_, starts)| starts.first).min()
    }

    /// Whether any partial match will be complete unless the next row extends it.
    pub fn waits(&self) -> bool {
        self.groups.iter().flat_map(|(places, _)| places).any(|place| place.stage == MatchStage::Waiting)
    }

    /// Removes the partial matches that started before row `until`. If `last` is set, those that already satisfy the
    /// pattern and only waited for more rows become matches that end at that row.
    pub fn forget(&mut self, until: u64, last: Option<u64>, done: &mut BTreeMap<u64, MatchEnd>) {
        self.groups.retain_mut(|(places, starts)| {
            let last = last.filter(|_| places.iter().any(|place| place.stage == MatchStage::Waiting));
            starts.forget(until, |start| {
                if let Some(last) = last {
                    done.insert(start, MatchEnd { last, by: MatchEndCause::Time });
                }
            })
        });
    }

    pub fn heap_bytes(&self) -> usize {
        let group = |(places, starts): &(Vec<PatternPosition>, RunStartRows)| {
            64 + places.len() * size_of::<PatternPosition>() + starts.more.len() * 16
        };
        self.groups.iter().map(group).sum()
    }
}
