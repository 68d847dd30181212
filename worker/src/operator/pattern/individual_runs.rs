//! Runs (partial matches) of a pattern with a condition that reads more than one row, such as `b AS b.v > a.v`. Its
//! result differs between runs, so each run keeps its own path. A simple condition is interpreted for each run;
//! any other is evaluated once per row, vectorized over all runs that need it.
//!
//! A key's rows are numbered consecutively. A path is a run's first row and its row count for each pattern variable. A
//! transition is one variable to which a run can assign the newest row; a run with several is copied.
//!
//! Runs whose conditions read equal values behave identically from then on. When there are many runs, such runs are
//! merged and represented by the newest, so a row costs one step per distinct value rather than per run. Runs that
//! only repeat their variable are parked, and cost no step until a row affects them (`parked`).

mod evaluator;
mod parked;
mod parking_rule;
mod transitions;

pub use evaluator::ConditionEvaluator;
pub use parking_rule::{ParkingRule, PatternDefinition};
pub use transitions::RunTransition;

use super::rows::{MatchPath, PatternRowBuffer};
use super::rules::{MatchStage, PatternAutomaton, PatternPosition};
use crate::error::Result;
use parked::ParkedRuns;
use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap, VecDeque};
use transitions::{append_all_transitions, append_run_transitions, compute_aggregate_states};

/// The minimum number of partial matches for which merging equivalent ones pays off. Lower in tests.
const MERGED_RUNS_MIN: usize = if cfg!(test) { 2 } else { 64 };

/// The number of partial matches at which a key begins to park them. Lower in tests.
const PARKED_RUNS_MIN: usize = if cfg!(test) { 3 } else { 12 };

/// Parking and waking a path cost about as much as advancing a run by this many rows. Lower in tests.
const PARKING_COST_ROWS: i32 = if cfg!(test) { 1 } else { 8 };

/// The encoded accumulators of one partial match, for the aggregates that the pattern's DEFINE conditions read.
pub type RunAggregateStates = Vec<Box<[u8]>>;

/// A partial `MATCH_RECOGNIZE` match: which pattern variable each of its rows matched, and the accumulators that DEFINE
/// conditions read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PartialMatch {
    pub path: MatchPath,
    pub aggregate_states: RunAggregateStates,
    /// Whether this partial match will be complete unless the next row extends it.
    pub is_waiting: bool,
    /// The paths of older, equivalent runs that were merged into this one, by their first row. They end in the same
    /// variable as `path`, but their row counts for it are stale until `extended_to` updates them.
    merged_paths: BTreeMap<u64, MatchPath>,
    /// The consecutive rows that only repeated the run's variable. Negative after a row that also copied the run.
    repeated_rows: i32,
}

/// A key's partial matches, tracked one by one because a condition reads earlier rows of the match.
#[derive(Default)]
pub struct IndividualPartialMatches {
    /// The partial matches that are not parked.
    runs: VecDeque<PartialMatch>,
    parked: Option<Box<ParkedRuns>>,
    /// Whether any partial match will be complete unless the next row extends it.
    pub is_waiting: bool,
    /// The first row of the oldest partial match.
    oldest_start: Option<u64>,
    /// The number of partial matches at which equivalent ones are next merged.
    merge_threshold: u32,
    /// The number of paths after parked ones were last merged.
    distinct_path_count: u32,
}

impl PartialMatch {
    pub fn new(path: MatchPath, aggregate_states: RunAggregateStates, is_waiting: bool) -> PartialMatch {
        PartialMatch { path, aggregate_states, is_waiting, merged_paths: BTreeMap::new(), repeated_rows: 0 }
    }

    /// The row-to-variable assignments (paths) of this partial match and of all those merged into it.
    pub fn all_merged_paths(&self) -> impl Iterator<Item = MatchPath> {
        let end = self.path.end_row();
        self.merged_paths.values().map(move |path| path.clone().extended_to(end)).chain([self.path.clone()])
    }

    fn oldest_start_row(&self) -> u64 {
        self.merged_paths.keys().next().copied().unwrap_or(self.path.start)
    }

    fn push_row(&mut self, variable: u8) {
        // Merged paths are updated only when the variable changes, so that a repetition costs nothing for them.
        if self.path.last_variable().is_some_and(|last| last != variable) {
            self.repeated_rows = 0;
            let end = self.path.end_row();
            for path in self.merged_paths.values_mut() {
                *path = std::mem::take(path).extended_to(end);
                path.push_row(variable);
            }
        }
        self.path.push_row(variable);
    }

    /// Extends the partial match by the newest row.
    #[inline]
    fn advance_to(&mut self, position: PatternPosition, aggregate_states: RunAggregateStates) {
        self.repeated_rows = self.repeated_rows.saturating_add(1);
        self.push_row(position.variable);
        self.aggregate_states = aggregate_states;
        self.is_waiting = position.stage == MatchStage::Waiting;
    }

    /// Removes the newest from a group of equivalent partial matches, so that the next newest represents the group.
    /// Returns false if none is left.
    fn promote_next_newest_path(&mut self) -> bool {
        let Some((_, path)) = self.merged_paths.pop_last() else { return false };
        self.path = path.extended_to(self.path.end_row());
        true
    }

    /// Removes the completed ones from a group of equivalent partial matches. Returns false if none is left.
    fn remove_completed_paths(&mut self, completed: &BTreeMap<u64, MatchPath>) -> bool {
        if !self.merged_paths.is_empty() {
            self.merged_paths.retain(|start, _| !completed.contains_key(start));
        }
        let is_newest_completed = completed.contains_key(&self.path.start);
        if is_newest_completed { self.promote_next_newest_path() } else { true }
    }

    /// Merges an equivalent partial match into this one.
    fn merge(&mut self, mut other: PartialMatch) {
        // Move the smaller set of paths into the larger.
        if self.merged_paths.len() < other.merged_paths.len() {
            std::mem::swap(self, &mut other);
        }
        let end = self.path.end_row();
        for path in other.merged_paths.into_values().chain([other.path]) {
            keep_preferred_path(&mut self.merged_paths, path);
        }
        // The newest partial match represents all merged ones, because its rows are retained longest.
        keep_preferred_path(&mut self.merged_paths, std::mem::take(&mut self.path));
        if let Some((_, path)) = self.merged_paths.pop_last() {
            self.path = path.extended_to(end);
        }
    }

    fn heap_bytes(&self) -> usize {
        self.path.variable_counts.len() * 8 + self.aggregate_states.iter().map(|state| state.len() + 16).sum::<usize>()
    }
}

/// Records a match's assignment of rows to pattern variables. Of two assignments that start at the same row, keeps the
/// one that picks the earlier variable at each row.
fn keep_preferred_path(paths_by_start: &mut BTreeMap<u64, MatchPath>, path: MatchPath) {
    match paths_by_start.entry(path.start) {
        Entry::Vacant(entry) => {
            entry.insert(path);
        }
        Entry::Occupied(mut entry) if preference_sort_key(&path) < preference_sort_key(entry.get()) => {
            entry.insert(path);
        }
        Entry::Occupied(_) => {}
    }
}

fn preference_sort_key(path: &MatchPath) -> Vec<(u8, Reverse<u32>)> {
    path.variable_counts.iter().map(|(variable, count)| (*variable, Reverse(*count))).collect()
}

/// `transitions` must be ordered by run.
#[inline]
fn has_transition(transitions: &[RunTransition], run_index: usize) -> bool {
    transitions.binary_search_by_key(&run_index, |transition| transition.run).is_ok()
}

impl IndividualPartialMatches {
    pub fn new(runs: VecDeque<PartialMatch>) -> IndividualPartialMatches {
        let mut matches = IndividualPartialMatches { runs, ..IndividualPartialMatches::default() };
        matches.refresh_cached_summary();
        matches
    }

    fn refresh_cached_summary(&mut self) {
        self.is_waiting = self.runs.iter().any(|run| run.is_waiting);
        self.oldest_start = self.runs.iter().map(PartialMatch::oldest_start_row).min();

        if let Some(parked) = &self.parked {
            self.is_waiting |= parked.has_waiting_run();
            self.oldest_start = self.oldest_start.into_iter().chain(parked.oldest_start_row()).min();
            if parked.len() == 0 {
                self.parked = None;
            }
        }
    }

    /// Advances all partial matches by the newest row and starts a new one with it. Completed matches are added to
    /// `completed`, keyed by their first row.
    pub fn advance_by_row(
        &mut self,
        automaton: &PatternAutomaton,
        rows: &mut PatternRowBuffer,
        evaluator: &mut dyn ConditionEvaluator,
        completed: &mut BTreeMap<u64, MatchPath>,
    ) -> Result<()> {
        if let Some(parked) = &mut self.parked {
            let mut rules = std::mem::take(evaluator.parking_rules());
            parked.wake_affected_runs(&mut rules, rows, evaluator, &mut self.runs);
            *evaluator.parking_rules() = rules;
        }
        #[cfg(test)]
        super::tests::count_steps(self.runs.len());

        // Any row may start a match, so add an empty run. It is removed below if it has no transition.
        let newest_row = rows.next_row_number() - 1;
        let is_waiting = false;
        self.runs.push_back(PartialMatch::new(
            MatchPath::starting_at(newest_row),
            RunAggregateStates::new(),
            is_waiting,
        ));

        let mut transitions = std::mem::take(evaluator.transition_buffer());
        transitions.clear();
        if evaluator.can_interpret_all_conditions() {
            for (index, run) in self.runs.iter().enumerate() {
                append_run_transitions(automaton, rows, index, &run.path, evaluator, &mut transitions);
            }
        } else {
            append_all_transitions(automaton, rows, &self.runs, evaluator, &mut transitions)?;
        }

        let aggregate_states = compute_aggregate_states(automaton, rows, &self.runs, &transitions, evaluator)?;
        let newly_completed = self.find_completed_matches(&transitions);
        self.apply_transitions(&transitions, aggregate_states, &newly_completed);
        *evaluator.transition_buffer() = transitions;
        if self.parked.is_some() || self.runs.len() >= PARKED_RUNS_MIN {
            self.update_parked_runs(automaton, rows, evaluator, &newly_completed)?;
        }

        if completed.is_empty() {
            // Fast path: move the map instead of copying its entries.
            *completed = newly_completed;
        } else {
            completed.extend(newly_completed);
        }

        if self.runs.len() >= MERGED_RUNS_MIN.max(self.merge_threshold as usize) {
            self.merge_equivalent_runs(automaton, rows, evaluator)?;
        }
        self.refresh_cached_summary();
        Ok(())
    }

    /// Removes the parked runs that start with a completed match, and parks the runs that are ready for it.
    #[inline(never)]
    fn update_parked_runs(
        &mut self,
        automaton: &PatternAutomaton,
        rows: &mut PatternRowBuffer,
        evaluator: &mut dyn ConditionEvaluator,
        completed: &BTreeMap<u64, MatchPath>,
    ) -> Result<()> {
        if let Some(parked) = &mut self.parked {
            completed.keys().for_each(|start| parked.remove_started_at(*start));
        }

        // Runs outnumber the rows only through copies. Merging drops the equivalent ones, which would otherwise pile up.
        let parked_max = 2 * rows.len().max(self.distinct_path_count as usize);
        if let Some(parked) = self.parked.take_if(|parked| parked.len() > parked_max) {
            self.runs.extend(parked.copy_runs());
            self.merge_equivalent_runs(automaton, rows, evaluator)?;
            self.distinct_path_count = self.count_paths() as u32;
        }

        if !evaluator.parking_rules().is_empty() {
            self.park_repeating_runs(rows, evaluator);
        }
        Ok(())
    }

    fn park_repeating_runs(&mut self, rows: &mut PatternRowBuffer, evaluator: &mut dyn ConditionEvaluator) {
        let mut rules = std::mem::take(evaluator.parking_rules());
        self.runs.retain_mut(|run| {
            // Waiting until a run has cost as much as parking it limits the loss if rows keep affecting it.
            let is_due = i64::from(run.repeated_rows) >= i64::from(PARKING_COST_ROWS) * run.merged_paths.len() as i64;
            if is_due
                && let Some(&(variable, row_count)) = run.path.variable_counts.last()
                && let Some(rule) = &mut rules[usize::from(variable)]
                && row_count >= rule.min_rows
            {
                if let Some(point) = rule.locate_run(run, row_count, rows, evaluator) {
                    self.parked.get_or_insert_default().park_run(std::mem::take(run), variable, point);
                    return false;
                }
                // A fixed term that has failed would fail again.
                run.repeated_rows = i32::MIN;
            }
            true
        });
        *evaluator.parking_rules() = rules;

        if self.runs.capacity() > 4 * self.runs.len().max(MERGED_RUNS_MIN) {
            self.runs.shrink_to(2 * self.runs.len());
            self.merge_threshold = self.merge_threshold.min((2 * self.runs.len()) as u32);
        }
    }

    /// Returns the matches that the newest row completes, by their first row.
    #[inline]
    fn find_completed_matches(&self, transitions: &[RunTransition]) -> BTreeMap<u64, MatchPath> {
        // A waiting partial match is complete if the row does not extend it.
        let mut ended_before_row = BTreeMap::new();
        for (index, run) in self.runs.iter().enumerate() {
            if run.is_waiting && !has_transition(transitions, index) {
                for path in run.all_merged_paths() {
                    keep_preferred_path(&mut ended_before_row, path);
                }
            }
        }

        let mut completed = BTreeMap::new();
        for RunTransition { run, position } in transitions {
            if position.stage == MatchStage::Complete {
                for mut path in self.runs[*run].all_merged_paths() {
                    path.push_row(position.variable);
                    keep_preferred_path(&mut completed, path);
                }
            }
        }

        // A shorter match replaces a longer one that starts at the same row.
        if !ended_before_row.is_empty() {
            completed.append(&mut ended_before_row);
        }
        completed
    }

    /// Extends each run by its transitions, and removes those that have none. `transitions` are ordered by run.
    /// `aggregate_states` has one element per transition, or is empty if no condition reads an aggregate.
    #[inline]
    fn apply_transitions(
        &mut self,
        transitions: &[RunTransition],
        aggregate_states: Vec<RunAggregateStates>,
        completed: &BTreeMap<u64, MatchPath>,
    ) {
        let mut aggregate_states = aggregate_states.into_iter();
        let mut remaining = transitions;
        let mut run_index = 0;
        let mut copies = Vec::new();

        self.runs.retain_mut(|run| {
            let count = remaining.iter().take_while(|transition| transition.run == run_index).count();
            let (run_transitions, later_transitions) = remaining.split_at(count);
            remaining = later_transitions;
            run_index += 1;

            // A partial match that has completed is not extended: any longer match from it would start at the same row.
            let is_open = completed.is_empty() || run.remove_completed_paths(completed);
            for (index, transition) in run_transitions.iter().enumerate() {
                // Take the states even for a completed run, to stay in step with the transitions.
                let states = aggregate_states.next().unwrap_or_default();
                if !is_open {
                    continue;
                }

                // A partial match takes its last transition in place, and is copied for the others.
                if index + 1 == count {
                    run.advance_to(transition.position, states);
                } else {
                    let mut copy = run.clone();
                    // A repetition is the first transition, so it is always taken by a copy.
                    copy.repeated_rows = -PARKING_COST_ROWS;
                    copy.advance_to(transition.position, states);
                    copies.push(copy);
                }
            }
            is_open && count > 0
        });

        self.runs.extend(copies);
    }

    /// Merges partial matches that the conditions cannot distinguish.
    fn merge_equivalent_runs(
        &mut self,
        automaton: &PatternAutomaton,
        rows: &mut PatternRowBuffer,
        evaluator: &mut dyn ConditionEvaluator,
    ) -> Result<()> {
        let condition_inputs = evaluator.encode_condition_inputs(rows, &self.runs.iter().collect::<Vec<_>>())?;
        let mut index_by_behaviour = HashMap::new();
        let mut merged: VecDeque<PartialMatch> = VecDeque::new();
        for (run, condition_inputs) in std::mem::take(&mut self.runs).into_iter().zip(condition_inputs) {
            let last = run.path.variable_counts.last().copied();
            let position = last.map(|(variable, count)| (variable, automaton.cap_repeat_count(variable.into(), count)));
            let index = *index_by_behaviour.entry((position, condition_inputs)).or_insert(merged.len());
            match merged.get_mut(index) {
                Some(equivalent) => equivalent.merge(run),
                None => merged.push_back(run),
            }
        }

        self.runs = merged;
        // Merging reads all runs, so wait until their number has doubled.
        self.merge_threshold = (2 * self.runs.len()) as u32;
        Ok(())
    }

    pub fn oldest_start_row(&self) -> Option<u64> {
        self.oldest_start
    }

    pub fn count_paths(&self) -> usize {
        let parked_count = self.parked.as_ref().map_or(0, |parked| parked.len());
        parked_count + self.runs.iter().map(|run| 1 + run.merged_paths.len()).sum::<usize>()
    }

    pub fn for_each_run(&self, mut visit: impl FnMut(&PartialMatch)) {
        self.parked.iter().flat_map(|parked| parked.copy_runs()).for_each(|run| visit(&run));
        self.runs.iter().for_each(visit);
    }

    /// The runs that are not parked. After a restore, these are all.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut PartialMatch> {
        self.runs.iter_mut()
    }

    /// Removes the partial matches that started before row `until`. If they timed out (`has_timed_out`), those that
    /// already satisfy the pattern and only waited for more rows become matches.
    pub fn remove_started_before(&mut self, until: u64, has_timed_out: bool, completed: &mut BTreeMap<u64, MatchPath>) {
        if self.oldest_start.is_none_or(|oldest| oldest >= until) {
            return;
        }

        while let Some(run) = self.parked.as_mut().and_then(|parked| parked.pop_started_before(until)) {
            if has_timed_out && run.is_waiting {
                keep_preferred_path(completed, run.path);
            }
        }

        self.runs.retain_mut(|run| {
            // `path` is the newest of the run's paths. If it starts too early, so do all merged ones.
            let is_removed = run.path.start < until;
            if run.merged_paths.is_empty() && !has_timed_out {
                return !is_removed;
            }
            // Set the surviving paths aside, which leaves only those to remove in `merged_paths`.
            let newer = if is_removed { BTreeMap::new() } else { run.merged_paths.split_off(&until) };
            if has_timed_out && run.is_waiting {
                run.all_merged_paths()
                    .filter(|path| path.start < until)
                    .for_each(|path| keep_preferred_path(completed, path));
            }
            run.merged_paths = newer;
            !is_removed
        });
        self.refresh_cached_summary();
    }

    pub fn heap_bytes(&self) -> usize {
        // Estimate the memory from the first and last partial match: they are all similar in size, and measuring each
        // for every row is too expensive.
        let merged_count: usize = self.runs.iter().map(|run| run.merged_paths.len()).sum();
        let bytes_per_run = self
            .runs
            .back()
            .map_or(0, PartialMatch::heap_bytes)
            .max(self.runs.front().map_or(0, PartialMatch::heap_bytes));
        self.runs.len() * (size_of::<PartialMatch>() + bytes_per_run)
            + merged_count * (size_of::<MatchPath>() + 32)
            + self.parked.as_ref().map_or(0, |parked| parked.heap_bytes())
    }
}
