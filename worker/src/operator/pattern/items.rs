//! Evaluates a pattern's conditions from their inputs (items): values of a partial match's rows, and aggregates over
//! them.

use super::individual_runs::{ConditionEvaluator, PartialMatch, RunAggregateStates, RunTransition};
use super::rows::{BufferedPatternRow, DecodedPatternColumns, MatchPath, PatternRowBuffer};
use super::scalar::ScalarExpr;
use crate::error::{ErrorContext, Result};
use crate::expr::{CompiledExpr, EvalContext, known_as};
use crate::keys::RowSelection;
use crate::operator::accumulate::GroupAccumulators;
use crate::operator::batches::pick;
use crate::operator::keyed::put_bytes;
use crate::operator::row_format::RowFormat;
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, RecordBatch, UInt32Array, new_null_array};
use arrow_buffer::BooleanBuffer;
use arrow_row::{RowConverter, SortField};
use arrow_select::concat::concat;
use arrow_select::interleave::interleave;
use ef_columns::select::take;
use ef_proto::expr::Expr;
use ef_proto::plan::{Match, PatternItem, PatternItemKind};
use ef_proto::schema::{Field, Schema};
use std::collections::BTreeSet;

const CANNOT_READ_VALUES: &str = "cannot read the values of a MATCH_RECOGNIZE pattern";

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
    /// For each variable whose condition reads earlier rows, that condition. None unless all of them can be
    /// interpreted.
    scalar_conditions: Option<Vec<Option<ScalarExpr>>>,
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

/// Newly decoded rows are collected separately, and appended to the older decoded columns once there are this many.
const RECENT_ROWS_MAX: u64 = if cfg!(test) { 8 } else { 1024 };

/// The index of the pattern variable that the current row is tentatively assigned to while a condition is evaluated.
/// None if there is no current row.
type NextRowVariable = Option<usize>;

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
                let accumulators = GroupAccumulators::new(std::slice::from_ref(aggregate), false)?;
                aggregates.push(PatternAggregate {
                    item,
                    accumulators,
                    is_read_by_condition: per_run_items.contains(&item),
                });
            }
        }

        let scalar_conditions =
            conditions.iter().zip(&pattern.variables).map(|(condition, variable)| match condition {
                Condition::PerRun(..) => {
                    ScalarExpr::compile(variable.condition.as_ref()?, &pattern.items, input).map(Some)
                }
                Condition::Always | Condition::CurrentRow(_) => Some(None),
            });

        Ok(PatternExpressions {
            items: pattern.items.clone(),
            nulls: schema.fields.iter().map(|field| new_null_array(&field.ty.to_arrow(), 1)).collect(),
            row_format: RowFormat::of(&input.fields)
                .invalid(|| "rows with these columns cannot be stored in the state of MATCH_RECOGNIZE".into())?,
            aggregates,
            scalar_conditions: scalar_conditions.collect(),
            conditions,
            navigated_columns: per_run_items
                .iter()
                .filter_map(|item| input_column_read_by(&pattern.items[*item]))
                .collect(),
            transitions: Vec::new(),
        })
    }

    /// Whether all conditions read only the current row.
    pub fn conditions_read_only_current_row(&self) -> bool {
        self.conditions.len() <= 64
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
    #[deprecated(note = "RENAME encode encode_rows")]
    pub fn encode(&self, batch: &RecordBatch) -> Result<arrow_row::Rows> {
        self.row_format.encode(batch.columns(), "encoding rows")
    }

    fn decode_rows<'a>(&self, rows: impl Iterator<Item = &'a BufferedPatternRow>) -> Result<Vec<ArrayRef>> {
        self.row_format.decode(rows.map(|row| &*row.bytes), "cannot read the rows of a MATCH_RECOGNIZE pattern")
    }
}

/// The values that a FIRST or LAST item reads for several matches.
struct ItemRead {
    item: usize,
    column: usize,
    /// For each match, the row to read; None if it has no such row.
    row_numbers: Vec<Option<u64>>,
}

impl PatternExpressions {
    /// Returns one column for each input of the pattern's conditions and measures. A `wanted` input that is not an
    /// aggregate gets one value per match; the others get a single NULL.
    fn read_navigation_values(
        &self,
        wanted: &BTreeSet<usize>,
        rows: &mut PatternRowBuffer,
        paths: &[&MatchPath],
        next_row_variable: NextRowVariable,
    ) -> Result<Vec<ArrayRef>> {
        let mut reads = Vec::new();
        for &item in wanted {
            if let Some(column) = input_column_read_by(&self.items[item]) {
                let row_numbers =
                    paths.iter().map(|path| path.find_item_row(&self.items[item], next_row_variable)).collect();
                reads.push(ItemRead { item, column, row_numbers });
            }
        }

        if next_row_variable.is_some() && paths.len() >= MANY_MATCHES {
            self.read_from_column_cache(&reads, rows)
        } else {
            self.read_from_encoded_rows(&reads, rows)
        }
    }

    fn read_from_column_cache(&self, reads: &[ItemRead], rows: &mut PatternRowBuffer) -> Result<Vec<ArrayRef>> {
        let cache = self.update_column_cache(rows)?;

        let mut values = self.nulls.clone();
        for ItemRead { item, column, row_numbers } in reads {
            let arrays = [&*self.nulls[*item], &*cache.older[*column], &*cache.recent[*column]];
            // For each value, which of these arrays has it, and where.
            let sources: Vec<(usize, usize)> = row_numbers
                .iter()
                .map(|row| match *row {
                    None => (0, 0),
                    Some(row) if row < cache.recent_start => (1, (row - cache.start) as usize),
                    Some(row) => (2, (row - cache.recent_start) as usize),
                })
                .collect();
            values[*item] = interleave(&arrays, &sources).internal(|| CANNOT_READ_VALUES.into())?;
        }
        Ok(values)
    }

    fn read_from_encoded_rows(&self, reads: &[ItemRead], rows: &PatternRowBuffer) -> Result<Vec<ArrayRef>> {
        let mut needed_rows: Vec<u64> = reads.iter().flat_map(|read| &read.row_numbers).flatten().copied().collect();
        needed_rows.sort_unstable();
        needed_rows.dedup();
        let columns = self.decode_rows(needed_rows.iter().map(|row| rows.get(*row)))?;
        let decoded_index = |row: u64| needed_rows.partition_point(|needed| *needed < row);

        let mut values = self.nulls.clone();
        for ItemRead { item, column, row_numbers } in reads {
            values[*item] = match row_numbers.as_slice() {
                // Fast path: there is usually one match, and its values need no copy.
                [None] => continue,
                [Some(row)] => columns[*column].slice(decoded_index(*row), 1),
                _ if row_numbers.iter().all(Option::is_none) => {
                    new_null_array(values[*item].data_type(), row_numbers.len())
                }
                _ => {
                    let indexes: UInt32Array =
                        row_numbers.iter().map(|row| row.map(|row| decoded_index(row) as u32)).collect();
                    take(&columns[*column], &indexes).internal(|| CANNOT_READ_VALUES.into())?
                }
            };
        }
        Ok(values)
    }

    /// Returns the cached columns that conditions read, for all retained rows. Only new rows are decoded.
    fn update_column_cache<'a>(&self, rows: &'a mut PatternRowBuffer) -> Result<&'a DecodedPatternColumns> {
        let first = rows.first;
        let end = rows.end();
        let cache = rows.decoded_columns.take().filter(|cache| cache.end >= first);

        let first_new_row = cache.as_ref().map_or(first, |cache| cache.end);
        let mut new_columns = self.decode_rows((first_new_row..end).map(|row| rows.get(row)))?;
        for (index, column) in new_columns.iter_mut().enumerate() {
            if !self.navigated_columns.contains(&index) {
                *column = column.slice(0, 0);
            }
        }

        let Some(mut cache) = cache else {
            let recent = empty_columns_like(&new_columns);
            let cache = DecodedPatternColumns { start: first, recent_start: end, end, older: new_columns, recent };
            return Ok(rows.decoded_columns.insert(cache));
        };
        cache.recent = concat_columns(&cache.recent, &new_columns)?;
        cache.end = end;

        if end - cache.recent_start > RECENT_ROWS_MAX {
            // Move the recent values to the older ones, and drop those before the first retained row.
            cache.older = concat_columns(&cache.older, &cache.recent)?;
            for column in &mut cache.older {
                let dropped = ((first - cache.start) as usize).min(column.len());
                *column = column.slice(dropped, column.len() - dropped);
            }
            cache.recent = empty_columns_like(&cache.recent);
            cache.start = first;
            cache.recent_start = end;
        }
        Ok(rows.decoded_columns.insert(cache))
    }

    /// Encodes everything that conditions can read from each partial match. Partial matches with equal encodings behave
    /// identically.
    fn encode_condition_inputs(&self, rows: &mut PatternRowBuffer, runs: &[&PartialMatch]) -> Result<Vec<Vec<u8>>> {
        let read_items = items_read_per_run(&self.conditions);
        let paths: Vec<&MatchPath> = runs.iter().map(|run| &run.path).collect();
        let values = self.read_navigation_values(&read_items, rows, &paths, None)?;
        let mut encodings = vec![Vec::new(); runs.len()];
        for (run, out) in runs.iter().zip(&mut encodings) {
            run.aggregate_states.iter().for_each(|state| put_bytes(state, out));
        }

        for item in read_items {
            let PatternItem { variable, kind } = &self.items[item];
            let (offset, is_first) = match kind {
                PatternItemKind::First(navigation) => (navigation.offset, true),
                PatternItemKind::Last(navigation) => (navigation.offset, false),
                PatternItemKind::Aggregate(_) => continue,
            };
            let encoded = RowConverter::new(vec![SortField::new(values[item].data_type().clone())])
                .and_then(|converter| converter.convert_columns(&values[item..=item]))
                .internal(|| CANNOT_READ_VALUES.into())?;

            for (run_index, (path, out)) in paths.iter().zip(&mut encodings).enumerate() {
                let rows = path.rows(*variable, None);
                let count = rows.end - rows.start;
                let last_variable = path.parts.last().map(|(last_variable, _)| usize::from(*last_variable));
                let is_past_variable = variable.is_some_and(|variable| last_variable > Some(variable));

                // The value is final if the match has moved past this pattern variable, or if it is a FIRST value whose
                // row has arrived. Otherwise it comes from the newest rows, which all partial matches share, so only
                // their row counts differ.
                let is_final = is_past_variable || (is_first && count > offset);
                out.push(u8::from(is_final));
                if is_final {
                    put_bytes(encoded.row(run_index).as_ref(), out)
                } else {
                    out.extend_from_slice(&count.min(offset + 1).to_le_bytes())
                }
            }
        }
        Ok(encodings)
    }
}

fn concat_columns(front: &[ArrayRef], back: &[ArrayRef]) -> Result<Vec<ArrayRef>> {
    front
        .iter()
        .zip(back)
        .map(|(front, back)| {
            concat(&[&**front, &**back]).internal(|| "cannot read the rows of a MATCH_RECOGNIZE pattern".into())
        })
        .collect()
}

fn empty_columns_like(columns: &[ArrayRef]) -> Vec<ArrayRef> {
    columns.iter().map(|column| column.slice(0, 0)).collect()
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
        for variable in 0..self.by_variable.len().min(64) {
            let may_match = self.is_satisfied(variable, row) != Some(false);
            mask |= u64::from(may_match) << variable;
        }
        mask
    }
}

/// The batch row that is currently being matched against the pattern variables.
pub struct CurrentPatternRow<'a> {
    pub expressions: &'a mut PatternExpressions,
    pub batch: &'a RecordBatch,
    pub row: usize,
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
        let Condition::PerRun(compiled, read_items) = &mut condition else { return Ok(vec![true; runs.len()]) };
        let evaluated = self
            .read_item_values(variable, rows, runs, read_items)
            .and_then(|values| compiled.evaluate_columns(&values, runs.len(), &EvalContext::at(self.now_ms)));
        self.expressions.conditions[variable] = condition;

        let column = evaluated?;
        let results = column.as_boolean();
        Ok((0..runs.len()).map(|run| results.is_valid(run) && results.value(run)).collect())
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
                accumulators.put(run as u32, &mut bytes);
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
                values[*item] = accumulators.finish(&groups)?.swap_remove(0);
            }
        }
        Ok(values)
    }

    /// Computes the `wanted` aggregates over each partial match's rows plus the current row.
    fn accumulate_current_row(
        &mut self,
        variable: usize,
        rows: &PatternRowBuffer,
        runs: &[&PartialMatch],
        wanted: &BTreeSet<usize>,
    ) -> Result<()> {
        let groups: Vec<u32> = (0..runs.len() as u32).collect();
        let repeated_row = UInt32Array::from(vec![self.row as u32; runs.len()]);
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
                    accumulators.merge_bytes(*group, &mut &**state)?;
                }
            }

            if self.expressions.items[*item].variable.is_none_or(|item_variable| item_variable == variable) {
                if columns.is_none() {
                    columns = Some(pick(self.batch.columns(), &repeated_row, CANNOT_READ_VALUES)?);
                }
                let row_offsets = vec![0; runs.len()];
                let columns = columns.as_deref().unwrap_or_default();
                accumulators.update(&groups, columns, None, rows.end() - 1, RowSelection::Some(&row_offsets))?;
            }
        }
        Ok(())
    }
}
