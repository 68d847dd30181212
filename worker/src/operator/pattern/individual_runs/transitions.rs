//! Finds the ways (transitions) in which the newest row can extend each partial `MATCH_RECOGNIZE` match (run).
//!
//! A run offers the row to its current pattern variable, and then to each later one that it may skip to. For example,
//! in the reluctant `a+? b`, a run that has matched `a` has two transitions if the row satisfies both conditions.

use super::{ConditionEvaluator, PartialMatch, RunAggregateStates};
use crate::error::Result;
use crate::operator::pattern::rows::{MatchPath, PatternRowBuffer};
use crate::operator::pattern::rules::{PatternAutomaton, PatternPosition};
use std::collections::VecDeque;

/// One way in which the current row can extend a partial match; there may be several.
pub struct RunTransition {
    /// The index of the partial match.
    pub(super) run: usize,
    pub(super) position: PatternPosition,
}

impl RunTransition {
    /// The transition that gives the row to a variable which has `count` rows so far.
    #[inline]
    fn new(automaton: &PatternAutomaton, run: usize, variable: usize, count: u32) -> RunTransition {
        let stage = automaton.match_stage_after(variable, count + 1);
        RunTransition { run, position: PatternPosition { variable: variable as u8, count: count + 1, stage } }
    }
}

/// The variable of a run's last row, and that variable's row count. An empty run is at the first variable, with no
/// rows.
fn last_variable_and_count(path: &MatchPath) -> (usize, u32) {
    path.variable_counts.last().map_or((0, 0), |(variable, count)| (usize::from(*variable), *count))
}

/// Appends the transitions of one partial match on the newest row, like [`PatternAutomaton::append_successors`].
#[inline]
pub(super) fn append_run_transitions(
    automaton: &PatternAutomaton,
    rows: &PatternRowBuffer,
    run: usize,
    path: &MatchPath,
    evaluator: &dyn ConditionEvaluator,
    transitions: &mut Vec<RunTransition>,
) {
    let (first_variable, mut count) = last_variable_and_count(path);
    for variable in first_variable..automaton.variable_count() {
        let can_repeat = automaton.can_repeat(variable, count);
        // A greedy variable is tested even if it is full, because a row that satisfies it is not offered to later ones.
        let needs_condition = can_repeat || automaton.is_greedy(variable);
        let is_satisfied = needs_condition && evaluator.evaluate_condition_for_run(variable, rows, path);
        if is_satisfied && can_repeat {
            transitions.push(RunTransition::new(automaton, run, variable, count));
        }

        if !automaton.can_skip_to_next_variable(variable, count, is_satisfied) {
            break;
        }
        count = 0;
    }
}

/// Appends the transitions of all partial matches, ordered by match. Evaluates one variable at a time for all of them.
pub(super) fn append_all_transitions(
    automaton: &PatternAutomaton,
    rows: &mut PatternRowBuffer,
    runs: &VecDeque<PartialMatch>,
    evaluator: &mut dyn ConditionEvaluator,
    transitions: &mut Vec<RunTransition>,
) -> Result<()> {
    // The cursor of a run that cannot offer the row to any further variable.
    const NO_VARIABLE: usize = usize::MAX;

    // For each partial match, the variable to try next and its row count for that variable.
    let mut cursors: Vec<(usize, u32)> = runs.iter().map(|run| last_variable_and_count(&run.path)).collect();
    for variable in 0..automaton.variable_count() {
        let tested_indexes = select_runs_to_test(automaton, &cursors, variable);
        let tested_runs: Vec<&PartialMatch> = tested_indexes.iter().map(|run| &runs[*run]).collect();
        let results =
            if tested_runs.is_empty() { vec![] } else { evaluator.evaluate_condition(variable, rows, &tested_runs)? };

        let mut results_by_run = tested_indexes.into_iter().zip(results).peekable();
        for (run, (next_variable, count)) in cursors.iter_mut().enumerate() {
            if *next_variable != variable {
                continue;
            }

            let is_satisfied = results_by_run.next_if(|(tested, _)| *tested == run).is_some_and(|(_, result)| result);
            if is_satisfied && automaton.can_repeat(variable, *count) {
                transitions.push(RunTransition::new(automaton, run, variable, *count));
            }

            let can_skip = automaton.can_skip_to_next_variable(variable, *count, is_satisfied);
            *next_variable = if can_skip { variable + 1 } else { NO_VARIABLE };
            *count = 0;
        }
    }

    transitions.sort_by_key(|transition| transition.run);
    Ok(())
}

/// Returns the indexes of the runs for which this variable's condition makes a difference.
#[inline]
fn select_runs_to_test(automaton: &PatternAutomaton, cursors: &[(usize, u32)], variable: usize) -> Vec<usize> {
    let mut tested_indexes = Vec::new();
    for (run, &(next_variable, count)) in cursors.iter().enumerate() {
        if next_variable == variable && (automaton.can_repeat(variable, count) || automaton.is_greedy(variable)) {
            tested_indexes.push(run);
        }
    }
    tested_indexes
}

/// Computes the aggregate states of each partial match after the current row has extended it. Empty if no condition
/// reads an aggregate.
#[inline]
pub(super) fn compute_aggregate_states(
    automaton: &PatternAutomaton,
    rows: &PatternRowBuffer,
    runs: &VecDeque<PartialMatch>,
    transitions: &[RunTransition],
    evaluator: &mut dyn ConditionEvaluator,
) -> Result<Vec<RunAggregateStates>> {
    if !evaluator.conditions_read_aggregates() {
        return Ok(Vec::new());
    }

    let mut states_by_transition = vec![RunAggregateStates::new(); transitions.len()];
    for variable in 0..automaton.variable_count() {
        let indexes: Vec<usize> = (0..transitions.len())
            .filter(|index| usize::from(transitions[*index].position.variable) == variable)
            .collect();
        if indexes.is_empty() {
            continue;
        }

        let extended_runs: Vec<&PartialMatch> = indexes.iter().map(|index| &runs[transitions[*index].run]).collect();
        let new_states = evaluator.advance_aggregate_states(variable, rows, &extended_runs)?;
        for (index, states) in indexes.into_iter().zip(new_states) {
            states_by_transition[index] = states;
        }
    }
    Ok(states_by_transition)
}
