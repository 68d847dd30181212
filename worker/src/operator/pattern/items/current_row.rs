//! Evaluates the DEFINE conditions of a `MATCH_RECOGNIZE` for the current row, as the next row of each run (partial
//! match).
//!
//! A condition reads items: FIRST, LAST or aggregate values over a run's rows. Each run carries the encoded state of
//! the aggregates that conditions read. To add the current row, those states are loaded into GROUP BY accumulators,
//! with one group per run.

use super::{CANNOT_READ_VALUES, Condition, PatternAggregate, PatternExpressions, RowConditionResults};
use crate::error::Result;
use crate::expr::{CompiledExpr, EvalContext};
use crate::keys::RowSelection;
use crate::operator::batches::gather_rows;
use crate::operator::pattern::individual_runs::{
    ConditionEvaluator, ParkingRule, PartialMatch, RunAggregateStates, RunTransition,
};
use crate::operator::pattern::rows::{MatchPath, PatternRowBuffer};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, RecordBatch, UInt32Array};
use std::collections::BTreeSet;

/// The batch row that is currently being matched against the pattern variables.
pub struct CurrentPatternRow<'a> {
    pub expressions: &'a mut PatternExpressions,
    pub batch: &'a RecordBatch,
    pub row: usize,
    /// The results of the conditions that read only the current row, computed beforehand for the whole batch.
    pub row_results: &'a RowConditionResults,
    pub now_ms: i64,
}

impl ConditionEvaluator for CurrentPatternRow<'_> {
    fn evaluate_condition(
        &mut self,
        variable: usize,
        rows: &mut PatternRowBuffer,
        runs: &[&PartialMatch],
    ) -> Result<Vec<bool>> {
        if let Some(is_satisfied) = self.row_results.is_satisfied(variable, self.row) {
            return Ok(vec![is_satisfied; runs.len()]);
        }

        // Take the condition out while it is evaluated, because reading its items borrows all the expressions.
        let mut condition = std::mem::replace(&mut self.expressions.conditions[variable], Condition::Always);
        // The other kinds of condition have returned above.
        let Condition::PerRun(compiled, read_items) = &mut condition else { return Ok(vec![true; runs.len()]) };
        let evaluated = self.evaluate_expression(compiled, read_items, variable, rows, runs);
        self.expressions.conditions[variable] = condition;

        let column = evaluated?;
        let results = column.as_boolean();
        Ok((0..runs.len()).map(|run| results.is_valid(run) && results.value(run)).collect())
    }

    fn evaluate_expression(
        &mut self,
        expression: &mut CompiledExpr,
        read_items: &BTreeSet<usize>,
        variable: usize,
        rows: &mut PatternRowBuffer,
        runs: &[&PartialMatch],
    ) -> Result<ArrayRef> {
        let values = self.read_item_values(variable, rows, runs, read_items)?;
        expression.evaluate_columns(&values, runs.len(), &EvalContext::at(self.now_ms))
    }

    fn row_condition_result(&self, variable: usize) -> Option<bool> {
        self.row_results.is_satisfied(variable, self.row)
    }

    fn parking_rules(&mut self) -> &mut Vec<Option<ParkingRule>> {
        &mut self.expressions.parking_rules
    }

    fn can_interpret_all_conditions(&self) -> bool {
        self.expressions.scalar_conditions.is_some()
    }

    fn evaluate_condition_for_run(&self, variable: usize, rows: &PatternRowBuffer, path: &MatchPath) -> bool {
        match self.expressions.scalar_conditions.as_ref().and_then(|conditions| conditions[variable].as_ref()) {
            Some(condition) => condition.is_satisfied(rows, path, variable),
            None => self.row_results.is_satisfied(variable, self.row) == Some(true),
        }
    }

    fn transition_buffer(&mut self) -> &mut Vec<RunTransition> {
        &mut self.expressions.transitions
    }

    fn conditions_read_aggregates(&self) -> bool {
        self.expressions.aggregates.iter().any(|aggregate| aggregate.is_read_by_condition)
    }

    fn advance_aggregate_states(
        &mut self,
        variable: usize,
        rows: &PatternRowBuffer,
        runs: &[&PartialMatch],
    ) -> Result<Vec<RunAggregateStates>> {
        let carried_items: BTreeSet<usize> = self
            .expressions
            .aggregates
            .iter()
            .filter(|aggregate| aggregate.is_read_by_condition)
            .map(|aggregate| aggregate.item)
            .collect();
        let mut aggregate_states = vec![RunAggregateStates::new(); runs.len()];
        self.accumulate_current_row(variable, rows, runs, &carried_items)?;

        for PatternAggregate { accumulators, .. } in
            self.expressions.aggregates.iter().filter(|aggregate| aggregate.is_read_by_condition)
        {
            for (run, aggregate_states) in aggregate_states.iter_mut().enumerate() {
                let mut bytes = Vec::new();
                accumulators.encode_group(run as u32, &mut bytes);
                aggregate_states.push(bytes.into());
            }
        }
        Ok(aggregate_states)
    }

    fn encode_condition_inputs(&mut self, rows: &mut PatternRowBuffer, runs: &[&PartialMatch]) -> Result<Vec<Vec<u8>>> {
        self.expressions.encode_condition_inputs(rows, runs)
    }
}

impl CurrentPatternRow<'_> {
    /// Returns a column for each item. The `wanted` ones have a value for each partial match, extended by the current
    /// row.
    fn read_item_values(
        &mut self,
        variable: usize,
        rows: &mut PatternRowBuffer,
        runs: &[&PartialMatch],
        wanted: &BTreeSet<usize>,
    ) -> Result<Vec<ArrayRef>> {
        let paths: Vec<&MatchPath> = runs.iter().map(|run| &run.path).collect();
        let mut values = self.expressions.read_navigation_values(wanted, rows, &paths, Some(variable))?;

        self.accumulate_current_row(variable, rows, runs, wanted)?;
        let groups: Vec<u32> = (0..runs.len() as u32).collect();
        for PatternAggregate { item, accumulators, .. } in &self.expressions.aggregates {
            if wanted.contains(item) {
                values[*item] = accumulators.build_results(&groups)?.swap_remove(0);
            }
        }
        Ok(values)
    }

    /// Computes the `wanted` aggregates over each run's rows plus the current row. The result for run i is left in
    /// group i of the aggregate's accumulators.
    fn accumulate_current_row(
        &mut self,
        variable: usize,
        rows: &PatternRowBuffer,
        runs: &[&PartialMatch],
        wanted: &BTreeSet<usize>,
    ) -> Result<()> {
        let groups: Vec<u32> = (0..runs.len() as u32).collect();
        let repeated_row = UInt32Array::from(vec![self.row as u32; runs.len()]);
        // The current row, repeated for each run. It is built when the first aggregate needs it.
        let mut columns = None;
        let carried_aggregates =
            self.expressions.aggregates.iter_mut().filter(|aggregate| aggregate.is_read_by_condition).enumerate();

        for (state_index, PatternAggregate { item, accumulators, .. }) in carried_aggregates {
            if !wanted.contains(item) {
                continue;
            }

            // Load each partial match's state into a group of its own.
            accumulators.resize(runs.len());
            for (run, group) in runs.iter().zip(&groups) {
                accumulators.reset(*group);
                if let Some(state) = run.aggregate_states.get(state_index) {
                    accumulators.merge_encoded_state(*group, &mut &**state)?;
                }
            }

            // An aggregate such as `SUM(a.v)` takes only the rows of its own variable.
            if self.expressions.items[*item].variable.is_none_or(|item_variable| item_variable == variable) {
                if columns.is_none() {
                    columns = Some(gather_rows(self.batch.columns(), &repeated_row, CANNOT_READ_VALUES)?);
                }
                // All copies are the same row, so each is at offset 0 from its row number.
                let row_offsets = vec![0; runs.len()];
                let columns = columns.as_deref().unwrap_or_default();
                let current_row_number = rows.next_row_number() - 1;
                let retraction_signs = None;
                accumulators.update(
                    &groups,
                    columns,
                    retraction_signs,
                    current_row_number,
                    RowSelection::Some(&row_offsets),
                )?;
            }
        }
        Ok(())
    }
}
