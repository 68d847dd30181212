//! The interface through which runs (partial matches) evaluate the DEFINE conditions of a `MATCH_RECOGNIZE`.

use super::{ParkingRule, PartialMatch, RunAggregateStates, RunTransition};
use crate::error::Result;
use crate::expr::CompiledExpr;
use crate::operator::pattern::rows::{MatchPath, PatternRowBuffer};
use arrow_array::ArrayRef;
use std::collections::BTreeSet;

/// Evaluates the pattern's conditions for the newest row, as an extension of each given partial match.
pub trait ConditionEvaluator {
    /// For each partial match in `runs`, whether the row satisfies this variable's condition.
    fn evaluate_condition(
        &mut self,
        variable: usize,
        rows: &mut PatternRowBuffer,
        runs: &[&PartialMatch],
    ) -> Result<Vec<bool>>;
    /// For each partial match in `runs`, the value of a part of this variable's condition.
    fn evaluate_expression(
        &mut self,
        expression: &mut CompiledExpr,
        read_items: &BTreeSet<usize>,
        variable: usize,
        rows: &mut PatternRowBuffer,
        runs: &[&PartialMatch],
    ) -> Result<ArrayRef>;
    /// Whether the row satisfies this variable's condition. None if that depends on the partial match.
    fn row_condition_result(&self, variable: usize) -> Option<bool>;
    /// The rule of each variable, which all keys share. Empty if no variable has one.
    fn parking_rules(&mut self) -> &mut Vec<Option<ParkingRule>>;
    /// Whether [`ConditionEvaluator::evaluate_condition_for_run`] can evaluate all conditions.
    fn can_interpret_all_conditions(&self) -> bool;
    /// Whether the row satisfies this variable's condition for one partial match.
    fn evaluate_condition_for_run(&self, variable: usize, rows: &PatternRowBuffer, path: &MatchPath) -> bool;
    /// A buffer that all keys share.
    fn transition_buffer(&mut self) -> &mut Vec<RunTransition>;
    /// Whether any DEFINE condition of the pattern reads an aggregate.
    fn conditions_read_aggregates(&self) -> bool;
    /// For each partial match, its aggregate states after the newest row is assigned to the given pattern variable.
    fn advance_aggregate_states(
        &mut self,
        variable: usize,
        rows: &PatternRowBuffer,
        runs: &[&PartialMatch],
    ) -> Result<Vec<RunAggregateStates>>;
    /// For each partial match, an encoding of everything that conditions can ever read from its rows. Partial matches
    /// with equal encodings behave identically.
    fn encode_condition_inputs(&mut self, rows: &mut PatternRowBuffer, runs: &[&PartialMatch]) -> Result<Vec<Vec<u8>>>;
}
