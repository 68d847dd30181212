//! Compiles the DEFINE conditions of a `MATCH_RECOGNIZE`, and evaluates those that read only the current row.
//!
//! A condition is an expression over items: values taken from a match's rows by FIRST, LAST or an aggregate. For
//! example, `b AS b.v > AVG(a.v)` has the items `LAST(b.v)` and `AVG(a.v)`, and is evaluated on one column for each.
//!
//! A condition on the current row alone is evaluated once for a whole batch. Any other must be evaluated for each run
//! (partial match), which `current_row` does.

mod current_row;
mod navigation;

pub use current_row::CurrentPatternRow;

use super::individual_runs::{ParkingRule, PatternDefinition, RunAggregateStates, RunTransition};
use super::rows::{BufferedPatternRow, PatternRowBuffer};
use super::scalar::ScalarExpr;
use crate::error::{ErrorContext, Result};
use crate::expr::{CompiledExpr, EvalContext, known_as};
use crate::operator::accumulate::GroupAccumulators;
use crate::operator::row_format::RowFormat;
use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, RecordBatch, new_null_array};
use arrow_buffer::BooleanBuffer;
use ef_proto::expr::Expr;
use ef_proto::plan::{Match, PatternItem, PatternItemKind};
use ef_proto::schema::{Field, Schema};
use std::collections::BTreeSet;

const CANNOT_READ_VALUES: &str = "cannot read the values of a MATCH_RECOGNIZE pattern";

/// A row's variable mask is a `u64` with one bit for each pattern variable.
const MASK_VARIABLES_MAX: usize = 64;

/// Evaluates the DEFINE conditions of a `MATCH_RECOGNIZE`.
pub struct PatternExpressions {
    items: Vec<PatternItem>,
    /// A one-element NULL array for each item (a column value or aggregate that a condition or measure reads).
    nulls: Vec<ArrayRef>,
    row_format: RowFormat,
    /// The aggregates that the pattern's conditions and measures read, in the plan's order.
    aggregates: Vec<PatternAggregate>,
    conditions: Vec<Condition>,
    /// The input columns that conditions read from earlier rows.
    navigated_columns: BTreeSet<usize>,
    /// By variable, a faster form of each `PerRun` condition that needs no arrays; None for other conditions. The whole
    /// list is None if any `PerRun` condition has no such form.
    scalar_conditions: Option<Vec<Option<ScalarExpr>>>,
    /// By variable. Empty if no variable has a rule.
    parking_rules: Vec<Option<ParkingRule>>,
    /// A reused buffer.
    transitions: Vec<RunTransition>,
}

struct PatternAggregate {
    item: usize,
    accumulators: GroupAccumulators,
    /// Whether a condition reads this aggregate, so that each partial match carries its state. Other aggregates are
    /// computed from a match's rows.
    is_read_by_condition: bool,
}

enum Condition {
    Always,
    /// A DEFINE condition that reads only the current row.
    CurrentRow(CompiledExpr),
    /// A condition that depends on earlier rows of the partial match, with the indexes of the column values and
    /// aggregates that it reads.
    PerRun(CompiledExpr, BTreeSet<usize>),
}

/// The indexes of the items that are read by conditions which depend on earlier rows.
fn items_read_per_run(conditions: &[Condition]) -> BTreeSet<usize> {
    let mut items = BTreeSet::new();
    for condition in conditions {
        if let Condition::PerRun(_, read_items) = condition {
            items.extend(read_items);
        }
    }
    items
}

/// Returns one element for each variable, or None if a `PerRun` condition is too complex for [`ScalarExpr`].
fn compile_scalar_conditions(
    conditions: &[Condition],
    pattern: &Match,
    input: &Schema,
) -> Option<Vec<Option<ScalarExpr>>> {
    let mut by_variable = Vec::new();
    for (condition, variable) in conditions.iter().zip(&pattern.variables) {
        if matches!(condition, Condition::PerRun(..)) {
            let scalar = ScalarExpr::compile(variable.condition.as_ref()?, &pattern.items, input)?;
            by_variable.push(Some(scalar));
        } else {
            by_variable.push(None);
        }
    }
    Some(by_variable)
}

fn compile_parking_rules(conditions: &[Condition], plan: &Match, input: &Schema) -> Vec<Option<ParkingRule>> {
    let per_run_conditions = conditions
        .iter()
        .zip(&plan.variables)
        .map(|(condition, variable)| variable.condition.as_ref().filter(|_| matches!(condition, Condition::PerRun(..))))
        .collect();
    let pattern = PatternDefinition { plan, input, item_schema: &item_schema(plan, input), per_run_conditions };

    let rules: Vec<_> = (0..conditions.len()).map(|variable| ParkingRule::compile(&pattern, variable)).collect();
    if rules.iter().any(Option::is_some) { rules } else { Vec::new() }
}

/// Whether an item in the condition of `variable` is a column of the row that is being matched.
fn is_current_row_item(item: &PatternItem, variable: usize) -> bool {
    item.variable.is_none_or(|item_variable| item_variable == variable)
        && matches!(&item.kind, PatternItemKind::Last(navigation) if navigation.offset == 0)
}

/// The input column that a FIRST or LAST reads. None for an aggregate.
fn input_column_read_by(item: &PatternItem) -> Option<usize> {
    match &item.kind {
        PatternItemKind::First(navigation) | PatternItemKind::Last(navigation) => Some(navigation.column),
        PatternItemKind::Aggregate(_) => None,
    }
}

/// With at least this many partial matches, their rows are decoded into columns once instead of being read one by one.
/// Lower in tests.
pub const MANY_MATCHES: usize = if cfg!(test) { 4 } else { 64 };

/// The schema of the expressions of a pattern, with a column for each item.
pub fn item_schema(pattern: &Match, input: &Schema) -> Schema {
    Schema::new(pattern.items.iter().filter_map(|item| item.ty(input)).map(|ty| Field::new("item", ty, true)).collect())
}

/// The indexes of the items that an expression reads.
pub fn items_read_by(expr: &Expr) -> BTreeSet<usize> {
    let mut items = BTreeSet::new();
    expr.visit_columns(&mut |item| _ = items.insert(item));
    items
}

impl PatternExpressions {
    pub fn new(pattern: &Match, input: &Schema) -> Result<PatternExpressions> {
        let schema = item_schema(pattern, input);
        let mut conditions = Vec::new();
        for (index, variable) in pattern.variables.iter().enumerate() {
            let Some(expr) = &variable.condition else {
                conditions.push(Condition::Always);
                continue;
            };

            let compiled = CompiledExpr::compile(expr, &schema)?;
            let read_items = items_read_by(expr);
            if read_items.iter().all(|item| is_current_row_item(&pattern.items[*item], index)) {
                conditions.push(Condition::CurrentRow(compiled));
            } else {
                conditions.push(Condition::PerRun(compiled, read_items));
            }
        }

        let per_run_items = items_read_per_run(&conditions);
        let mut aggregates = Vec::new();
        for (item, PatternItem { kind, .. }) in pattern.items.iter().enumerate() {
            if let PatternItemKind::Aggregate(aggregate) = kind {
                let retracting = false;
                let accumulators = GroupAccumulators::new(std::slice::from_ref(aggregate), retracting)?;
                aggregates.push(PatternAggregate {
                    item,
                    accumulators,
                    is_read_by_condition: per_run_items.contains(&item),
                });
            }
        }

        Ok(PatternExpressions {
            items: pattern.items.clone(),
            nulls: schema.fields.iter().map(|field| new_null_array(&field.ty.to_arrow(), 1)).collect(),
            row_format: RowFormat::of(&input.fields)
                .invalid(|| "rows with these columns cannot be stored in the state of MATCH_RECOGNIZE".into())?,
            aggregates,
            scalar_conditions: compile_scalar_conditions(&conditions, pattern, input),
            parking_rules: compile_parking_rules(&conditions, pattern, input),
            conditions,
            navigated_columns: per_run_items
                .iter()
                .filter_map(|item| input_column_read_by(&pattern.items[*item]))
                .collect(),
            transitions: Vec::new(),
        })
    }

    #[cfg(test)]
    pub fn disable_parking(&mut self) {
        self.parking_rules.clear();
    }

    /// Whether all conditions read only the current row, and their results fit into its variable mask.
    pub fn conditions_read_only_current_row(&self) -> bool {
        self.conditions.len() <= MASK_VARIABLES_MAX
            && !self.conditions.iter().any(|condition| matches!(condition, Condition::PerRun(..)))
    }

    /// Filters the states of all the pattern's aggregates down to those that DEFINE conditions read, which each partial
    /// match must carry.
    pub fn retain_condition_aggregates(&self, aggregate_states: RunAggregateStates) -> RunAggregateStates {
        aggregate_states
            .into_iter()
            .zip(&self.aggregates)
            .filter_map(|(state, aggregate)| aggregate.is_read_by_condition.then_some(state))
            .collect()
    }

    /// Evaluates, for all rows, the conditions that read only the current row.
    pub fn evaluate_row_conditions(
        &mut self,
        columns: &[ArrayRef],
        row_count: usize,
        now_ms: i64,
    ) -> Result<RowConditionResults> {
        // Any column will do as the placeholder of an aggregate: a condition on a single row never reads one.
        let item_columns: Vec<ArrayRef> =
            self.items.iter().map(|item| columns[input_column_read_by(item).unwrap_or(0)].clone()).collect();

        let mut by_variable = Vec::with_capacity(self.conditions.len());
        for condition in &mut self.conditions {
            by_variable.push(match condition {
                Condition::CurrentRow(compiled) => {
                    let result = compiled.evaluate_columns(&item_columns, row_count, &EvalContext::at(now_ms))?;
                    // Keep the rows for which the result is TRUE, not FALSE or NULL.
                    ConditionResult::Rows(known_as(result.as_boolean(), true))
                }
                Condition::Always => ConditionResult::Always,
                Condition::PerRun(..) => ConditionResult::Unknown,
            });
        }
        Ok(RowConditionResults { by_variable })
    }

    /// Recomputes which variables' conditions each row satisfies, for rows restored from state format version 1, which
    /// did not store that.
    pub fn recompute_variable_masks(&mut self, rows: &mut PatternRowBuffer, now_ms: i64) -> Result<()> {
        let columns = self.decode_rows(rows.iter())?;
        let results = self.evaluate_row_conditions(&columns, rows.len(), now_ms)?;
        for (index, row) in rows.iter_mut().enumerate() {
            row.variable_mask = results.variable_mask(index);
        }
        Ok(())
    }

    /// Encodes rows in Arrow's row format.
    pub fn encode_rows(&self, batch: &RecordBatch) -> Result<arrow_row::Rows> {
        self.row_format.encode(batch.columns(), "encoding rows")
    }

    fn decode_rows<'a>(&self, rows: impl Iterator<Item = &'a BufferedPatternRow>) -> Result<Vec<ArrayRef>> {
        self.row_format.decode(rows.map(|row| &*row.bytes), "cannot read the rows of a MATCH_RECOGNIZE pattern")
    }
}

enum ConditionResult {
    Always,
    Rows(BooleanBuffer),
    /// The condition's result depends on the partial match, not only on the row.
    Unknown,
}

/// The result of each pattern variable's single-row condition for the rows of a batch.
pub struct RowConditionResults {
    by_variable: Vec<ConditionResult>,
}

impl RowConditionResults {
    /// None if the result depends on the partial match.
    #[inline]
    fn is_satisfied(&self, variable: usize, row: usize) -> Option<bool> {
        match &self.by_variable[variable] {
            ConditionResult::Always => Some(true),
            ConditionResult::Rows(results) => Some(results.value(row)),
            ConditionResult::Unknown => None,
        }
    }

    /// Returns a bit mask of the pattern variables, among the first 64, that the row may match.
    pub fn variable_mask(&self, row: usize) -> u64 {
        let mut mask = 0;
        for variable in 0..self.by_variable.len().min(MASK_VARIABLES_MAX) {
            let may_match = self.is_satisfied(variable, row) != Some(false);
            mask |= u64::from(may_match) << variable;
        }
        mask
    }
}
