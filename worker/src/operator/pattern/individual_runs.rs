//! Runs (partial matches) of a pattern with a condition that reads more than one row, such as `b AS b.v > a.v`. Its
//! result differs between runs, so each run keeps its own path. A simple condition is interpreted for each run;
//! any other is evaluated once per row, vectorized over all runs that need it.
//!
//! Runs whose conditions read equal values behave identically from then on. When there are many runs, such runs are
//! merged and represented by the newest, so a row costs one step per distinct value rather than per run.

use super::rows::{MatchPath, PatternRowBuffer};
use super::rules::{MatchStage, PatternAutomaton, PatternPosition};
use crate::error::Result;
use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap, VecDeque};

/// The minimum number of partial matches for which merging equivalent ones pays off. Lower in tests.
const FEW: usize = if cfg!(test) { 2 } else { 64 };

/// The encoded accumulators of one partial match, for the aggregates that the pattern's DEFINE conditions read.
pub type RunAggregateStates = Vec<Box<[u8]>>;

/// A partial `MATCH_RECOGNIZE` match: which pattern variable each of its rows matched, and the accumulators that DEFINE
/// conditions read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PartialMatch {
    pub path: MatchPath,
    pub sums: RunAggregateStates,
    /// Whether this partial match will be complete unless the next row extends it.
    pub waits: bool,
    /// Older partial matches that behave identically and were merged into this one, by their first row. They are all at
    /// the same pattern variable, and their row counts for it are updated only when needed.
    older: BTreeMap<u64, MatchPath>,
}

/// Evaluates the pattern's conditions for the newest row, as an extension of each given partial match.
pub trait ConditionEvaluator {
    /// For each partial match in `runs`, whether the row satisfies this variable's condition.
    fn fits(&mut self, variable: usize, rows: &mut PatternRowBuffer, runs: &[&PartialMatch]) -> Result<Vec<bool>>;
    /// Whether [`ConditionEvaluator::fits_one`] can evaluate all conditions.
    fn is_scalar(&self) -> bool;
    /// Whether the row satisfies this variable's condition for one partial match.
    fn fits_one(&self, variable: usize, rows: &PatternRowBuffer, path: &MatchPath) -> bool;
    /// A buffer that all keys share.
    fn transitions(&mut self) -> &mut Vec<RunTransition>;
    /// Whether any DEFINE condition of the pattern reads an aggregate.
    fn adds_up(&self) -> bool;
    /// For each partial match, its aggregate states after the newest row is assigned to the given pattern variable.
    fn sums(
        &mut self,
        variable: usize,
        rows: &PatternRowBuffer,
        runs: &[&PartialMatch],
    ) -> Result<Vec<RunAggregateStates>>;
    /// For each partial match, an encoding of everything that conditions can ever read from its rows. Partial matches
    /// with equal encodings behave identically.
    fn readable(&mut self, rows: &mut PatternRowBuffer, runs: &[&PartialMatch]) -> Result<Vec<Vec<u8>>>;
}

/// A key's partial matches, tracked one by one because a condition reads earlier rows of the match.
#[derive(Default)]
pub struct IndividualPartialMatches {
    runs: VecDeque<PartialMatch>,
    /// Whether any partial match will be complete unless the next row extends it.
    pub waits: bool,
    /// The first row of the oldest partial match.
    oldest: Option<u64>,
    /// The number of partial matches at which equivalent ones are next merged.
    join_at: usize,
}

/// One way in which the current row can extend a partial match; there may be several.
pub struct RunTransition {
    run: usize,
    place: PatternPosition,
}

impl PartialMatch {
    pub fn new(path: MatchPath, sums: RunAggregateStates, waits: bool) -> PartialMatch {
        PartialMatch { path, sums, waits, older: BTreeMap::new() }
    }

    /// The row-to-variable assignments (paths) of this partial match and of all those merged into it.
    pub fn paths(&self) -> impl Iterator<Item = MatchPath> {
        let end = self.path.end();
        self.older.values().map(move |path| path.clone().up_to(end)).chain([self.path.clone()])
    }

    fn oldest(&self) -> u64 {
        self.older.keys().next().copied().unwrap_or(self.path.start)
    }

    fn push(&mut self, variable: u8) {
        if self.path.parts.last().is_some_and(|(last, _)| *last != variable) {
            let end = self.path.end();
            for path in self.older.values_mut() {
                *path = std::mem::take(path).up_to(end);
                path.push(variable);
            }
        }
        self.path.push(variable);
    }

    /// Removes the newest from a group of equivalent partial matches, so that the next newest represents the group.
    /// Returns false if none is left.
    fn leave(&mut self) -> bool {
        let next = self.older.pop_last().map(|(_, path)| path.up_to(self.path.end()));
        next.map(|path| self.path = path).is_some()
    }

    /// Removes the completed ones from a group of equivalent partial matches. Returns false if none is left.
    fn without(&mut self, found: &BTreeMap<u64, MatchPath>) -> bool {
        if !self.older.is_empty() {
            self.older.retain(|start, _| !found.contains_key(start));
        }
        !found.contains_key(&self.path.start) || self.leave()
    }

    /// Merges an equivalent partial match into this one.
    fn join(&mut self, mut other: PartialMatch) {
        if self.older.len() < other.older.len() {
            std::mem::swap(self, &mut other);
        }
        let end = self.path.end();
        for path in other.older.into_values().chain([other.path]) {
            first_choice(&mut self.older, path);
        }
        // The newest partial match represents all merged ones, because its rows are retained longest.
        first_choice(&mut self.older, std::mem::take(&mut self.path));
        if let Some((_, path)) = self.older.pop_last() {
            self.path = path.up_to(end);
        }
    }
}

/// Records a match's assignment of rows to pattern variables. Of two assignments that start at the same row, keeps the
/// one that picks the earlier variable at each row.
fn first_choice(known: &mut BTreeMap<u64, MatchPath>, path: MatchPath) {
    let choices = |path: &MatchPath| {
        path.parts.iter().map(|(variable, count)| (*variable, Reverse(*count))).collect::<Vec<(u8, Reverse<u32>)>>()
    };
    match known.entry(path.start) {
        Entry::Vacant(entry) => {
            entry.insert(path);
        }
        Entry::Occupied(mut entry) if choices(&path) < choices(entry.get()) => {
            entry.insert(path);
        }
        Entry::Occupied(_) => {}
    }
}

impl IndividualPartialMatches {
    pub fn new(runs: VecDeque<PartialMatch>) -> IndividualPartialMatches {
        let mut matches = IndividualPartialMatches { runs, ..IndividualPartialMatches::default() };
        matches.update_summary();
        matches
    }

    fn update_summary(&mut self) {
        self.waits = self.runs.iter().any(|run| run.waits);
        self.oldest = self.runs.iter().map(PartialMatch::oldest).min();
    }

    /// Advances all partial matches by the newest row and starts a new one with it. Completed matches are added to `done`, keyed
    /// by their first row.
    pub fn step(
        &mut self,
        rules: &PatternAutomaton,
        rows: &mut PatternRowBuffer,
        judge: &mut dyn ConditionEvaluator,
        done: &mut BTreeMap<u64, MatchPath>,
    ) -> Result<()> {
        let runs = &mut self.runs;
        runs.push_back(PartialMatch::new(MatchPath::begin(rows.end() - 1), RunAggregateStates::new(), false));
        let mut next = std::mem::take(judge.transitions());
        next.clear();
        if judge.is_scalar() {
            runs.iter()
                .enumerate()
                .for_each(|(run, of)| transitions_of(rules, rows, (run, &of.path), judge, &mut next));
        } else {
            transitions_of_all(rules, rows, runs, judge, &mut next)?;
        }

        let mut sums = sums(rules, rows, runs, &next, judge)?.into_iter();
        // A partial match that has completed is not extended: any longer match from it would start at the same row.
        let mut found = BTreeMap::new();
        let mut longer = BTreeMap::new();
        for (number, run) in runs.iter().enumerate().filter(|(_, run)| run.waits) {
            if next.binary_search_by_key(&number, |next| next.run).is_err() {
                run.paths().for_each(|path| first_choice(&mut found, path));
            }
        }

        for RunTransition { run, place } in next.iter().filter(|next| next.place.stage == MatchStage::Complete) {
            runs[*run].paths().for_each(|mut path| {
                path.push(place.variable);
                first_choice(&mut longer, path);
            });
        }

        if !found.is_empty() {
            longer.append(&mut found);
        }

        let found = longer;
        // A partial match takes its last transition in place, and is copied for the others.
        let mut rest = next.as_slice();
        let mut number = 0;
        let mut copies = Vec::new();

        runs.retain_mut(|run| {
            let own;
            (own, rest) = rest.split_at(rest.iter().take_while(|next| next.run == number).count());
            number += 1;
            let continues = found.is_empty() || run.without(&found);

            for (at, RunTransition { place, .. }) in own.iter().enumerate() {
                let sums = sums.next().unwrap_or_default();
                if continues {
                    let mut copy = (at + 1 < own.len()).then(|| run.clone());
                    let to = copy.as_mut().unwrap_or(run);
                    to.push(place.variable);
                    (to.sums, to.waits) = (sums, place.stage == MatchStage::Waiting);
                    copies.extend(copy);
                }
            }
            continues && !own.is_empty()
        });

        runs.extend(copies);
        if done.is_empty() {
            *done = found
        } else {
            done.extend(found)
        }

        *judge.transitions() = next;
        if self.runs.len() >= self.join_at.max(FEW) {
            self.join(rules, rows, judge)?;
        }

        self.update_summary();
        Ok(())
    }

    /// Merges partial matches that the conditions cannot distinguish.
    fn join(
        &mut self,
        rules: &PatternAutomaton,
        rows: &mut PatternRowBuffer,
        judge: &mut dyn ConditionEvaluator,
    ) -> Result<()> {
        let readable = judge.readable(rows, &self.runs.iter().collect::<Vec<_>>())?;
        let mut known = HashMap::new();
        let mut joined: VecDeque<PartialMatch> = VecDeque::new();
        for (run, readable) in std::mem::take(&mut self.runs).into_iter().zip(readable) {
            let last = run.path.parts.last().copied();
            let place = last.map(|(variable, count)| (variable, rules.counted(variable.into(), count)));
            let at = *known.entry((place, readable)).or_insert(joined.len());
            match joined.get_mut(at) {
                Some(equal) => equal.join(run),
                None => joined.push_back(run),
            }
        }

        self.runs = joined;
        self.join_at = 2 * self.runs.len();
        Ok(())
    }

    pub fn oldest(&self) -> Option<u64> {
        self.oldest
    }

    pub fn iter(&self) -> impl Iterator<Item = &PartialMatch> {
        self.runs.iter()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut PartialMatch> {
        self.runs.iter_mut()
    }

    /// Removes the partial matches that started before row `until`. If they timed out (`is_late`), those that already
    /// satisfy the pattern and only waited for more rows become matches.
    pub fn forget(&mut self, until: u64, is_late: bool, done: &mut BTreeMap<u64, MatchPath>) {
        if self.oldest.is_none_or(|oldest| oldest >= until) {
            return;
        }

        self.runs.retain_mut(|run| {
            let is_over = run.path.start < until;
            if run.older.is_empty() && !is_late {
                return !is_over;
            }
            let newer = if is_over { BTreeMap::new() } else { run.older.split_off(&until) };
            if is_late && run.waits {
                run.paths().filter(|path| path.start < until).for_each(|path| first_choice(done, path));
            }
            run.older = newer;
            !is_over
        });
        self.update_summary();
    }

    pub fn heap_bytes(&self) -> usize {
        // Estimate the memory from the first and last partial match: they are all similar in size, and measuring each
        // for every row is too expensive.
        let one =
            |run: &PartialMatch| run.path.parts.len() * 8 + run.sums.iter().map(|sum| sum.len() + 16).sum::<usize>();
        let older: usize = self.runs.iter().map(|run| run.older.len()).sum();
        let more = self.runs.back().map_or(0, one).max(self.runs.front().map_or(0, one));
        self.runs.len() * (size_of::<PartialMatch>() + more) + older * (size_of::<MatchPath>() + 32)
    }
}

/// The variable of a partial match's last row, and its number of rows.
fn last_part(path: &MatchPath) -> (usize, u32) {
    path.parts.last().map_or((0, 0), |(variable, count)| (usize::from(*variable), *count))
}

/// Appends the transitions of one partial match on the newest row, like [`PatternAutomaton::next`].
fn transitions_of(
    rules: &PatternAutomaton,
    rows: &PatternRowBuffer,
    (run, path): (usize, &MatchPath),
    judge: &dyn ConditionEvaluator,
    next: &mut Vec<RunTransition>,
) {
    let (first, mut count) = last_part(path);
    for variable in first..rules.variables() {
        let can_repeat = rules.can_repeat(variable, count);
        let fits = (can_repeat || rules.is_greedy(variable)) && judge.fits_one(variable, rows, path);
        if fits && can_repeat {
            let stage = rules.stage(variable, count + 1);
            next.push(RunTransition {
                run,
                place: PatternPosition { variable: variable as u8, count: count + 1, stage },
            });
        }

        if !rules.continues(variable, count, fits) {
            break;
        }
        count = 0;
    }
}

/// Appends the transitions of all partial matches, ordered by match. Evaluates one variable at a time for all of them.
fn transitions_of_all(
    rules: &PatternAutomaton,
    rows: &mut PatternRowBuffer,
    runs: &VecDeque<PartialMatch>,
    judge: &mut dyn ConditionEvaluator,
    next: &mut Vec<RunTransition>,
) -> Result<()> {
    // For each partial match, the variable to try next and its row count for that variable.
    let mut tries: Vec<(usize, u32)> = runs.iter().map(|run| last_part(&run.path)).collect();
    for variable in 0..rules.variables() {
        let matters = |(at, count): (usize, u32)| {
            at == variable && (rules.can_repeat(variable, count) || rules.is_greedy(variable))
        };
        let asking: Vec<usize> = (0..tries.len()).filter(|run| matters(tries[*run])).collect();
        let of: Vec<&PartialMatch> = asking.iter().map(|run| &runs[*run]).collect();
        let fits = if of.is_empty() { vec![] } else { judge.fits(variable, rows, &of)? };
        let mut answers = asking.into_iter().zip(fits).peekable();

        for (run, to) in tries.iter_mut().enumerate().filter(|(_, to)| to.0 == variable) {
            let fits = answers.next_if(|(asking, _)| *asking == run).is_some_and(|(_, fits)| fits);
            let count = to.1;
            if fits && rules.can_repeat(variable, count) {
                let stage = rules.stage(variable, count + 1);
                next.push(RunTransition {
                    run,
                    place: PatternPosition { variable: variable as u8, count: count + 1, stage },
                });
            }
            *to = if rules.continues(variable, count, fits) { (variable + 1, 0) } else { (usize::MAX, 0) };
        }
    }

    next.sort_by_key(|next| next.run);
    Ok(())
}

/// Computes the aggregate states of each partial match after the current row has extended it. Empty if no condition
/// reads an aggregate.
fn sums(
    rules: &PatternAutomaton,
    rows: &PatternRowBuffer,
    runs: &VecDeque<PartialMatch>,
    next: &[RunTransition],
    judge: &mut dyn ConditionEvaluator,
) -> Result<Vec<RunAggregateStates>> {
    if !judge.adds_up() {
        return Ok(Vec::new());
    }
    let mut sums = vec![RunAggregateStates::new(); next.len()];
    for variable in 0..rules.variables() {
        let with: Vec<usize> = (0..next.len()).filter(|at| usize::from(next[*at].place.variable) == variable).collect();
        let of: Vec<&PartialMatch> = with.iter().map(|at| &runs[next[*at].run]).collect();
        if !of.is_empty() {
            with.into_iter().zip(judge.sums(variable, rows, &of)?).for_each(|(at, made)| sums[at] = made);
        }
    }
    Ok(sums)
}
