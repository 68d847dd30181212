//! Evaluates a pattern's conditions from their inputs (items): values of a partial match's rows, and aggregates over them.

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
use ef_proto::plan::{Match, NavigationColumn, PatternItem, PatternItemKind};
use ef_proto::schema::{Field, Schema};
use std::collections::BTreeSet;

/// Evaluates the DEFINE conditions of a `MATCH_RECOGNIZE`.
pub struct PatternExpressions {
    items: Vec<PatternItem>,
    /// A one-element NULL array for each item (a column value or aggregate that a condition or measure reads).
    nulls: Vec<ArrayRef>,
    converter: RowFormat,
    /// The aggregates that the pattern's conditions and measures read, in the plan's order.
    aggregates: Vec<PatternAggregate>,
    conditions: Vec<Condition>,
    /// The input columns that conditions read from earlier rows.
    looked_at: BTreeSet<usize>,
    /// For each variable whose condition reads earlier rows, that condition. None unless all of them can be interpreted.
    scalar: Option<Vec<Option<ScalarExpr>>>,
    /// A reused buffer.
    transitions: Vec<RunTransition>,
}

struct PatternAggregate {
    item: usize,
    accumulators: GroupAccumulators,
    /// Whether a condition reads this aggregate, so that each partial match carries its state. Other aggregates are computed from
    /// a match's rows.
    kept: bool,
}

enum Condition {
    Always,
    /// A DEFINE condition that reads only the current row.
    Row(CompiledExpr),
    /// A condition that depends on earlier rows of the partial match, with the indexes of the column values and
    /// aggregates that it reads.
    Run(CompiledExpr, BTreeSet<usize>),
}

/// With at least this many partial matches, their rows are decoded into columns once instead of being read one by one.
/// Lower in tests.
pub const MANY: usize = if cfg!(test) { 4 } else { 64 };

/// Newly decoded rows are collected separately, and appended to the older decoded columns once there are this many.
const RECENT: u64 = if cfg!(test) { 8 } else { 1024 };

/// The index of the pattern variable that the current row is tentatively assigned to while a condition is evaluated.
/// None if there is no current row.
type NextRowVariable = Option<usize>;

/// The schema of the expressions of a pattern, with a column for each item.
pub fn item_schema(pattern: &Match, input: &Schema) -> Schema {
    Schema::new(pattern.items.iter().filter_map(|item| item.ty(input)).map(|ty| Field::new("item", ty, true)).collect())
}

/// The indexes of the items that an expression reads.
pub fn read_items(expr: &Expr) -> BTreeSet<usize> {
    let mut read = BTreeSet::new();
    expr.visit_columns(&mut |item| _ = read.insert(item));
    read
}

impl PatternExpressions {
    pub fn new(pattern: &Match, input: &Schema) -> Result<PatternExpressions> {
        let schema = item_schema(pattern, input);
        let mut conditions = Vec::new();
        for (number, variable) in pattern.variables.iter().enumerate() {
            let is_current = |item: &usize| {
                let PatternItem { variable, kind } = &pattern.items[*item];
                variable.is_none_or(|of| of == number)
                    && matches!(kind, PatternItemKind::Last(picked) if picked.offset == 0)
            };
            conditions.push(match &variable.condition {
                None => Condition::Always,
                Some(expr) if read_items(expr).iter().all(is_current) => {
                    Condition::Row(CompiledExpr::compile(expr, &schema)?)
                }
                Some(expr) => Condition::Run(CompiledExpr::compile(expr, &schema)?, read_items(expr)),
            });
        }

        let mut aggregates = Vec::new();
        for (item, PatternItem { kind, .. }) in pattern.items.iter().enumerate() {
            if let PatternItemKind::Aggregate(aggregate) = kind {
                let reads =
                    |condition: &Condition| matches!(condition, Condition::Run(_, read) if read.contains(&item));
                let accumulators = GroupAccumulators::new(std::slice::from_ref(aggregate), false)?;
                aggregates.push(PatternAggregate { item, accumulators, kept: conditions.iter().any(reads) });
            }
        }

        let reads = conditions.iter().filter_map(|condition| match condition {
            Condition::Run(_, read) => Some(read),
            Condition::Always | Condition::Row(_) => None,
        });
        let column = |item: &usize| match &pattern.items[*item].kind {
            PatternItemKind::First(picked) | PatternItemKind::Last(picked) => Some(picked.column),
            PatternItemKind::Aggregate(_) => None,
        };
        let looked_at = reads.flatten().filter_map(column).collect();
        let scalar = conditions.iter().zip(&pattern.variables).map(|(condition, variable)| match condition {
            Condition::Run(..) => ScalarExpr::compile(variable.condition.as_ref()?, &pattern.items, input).map(Some),
            Condition::Always | Condition::Row(_) => Some(None),
        });

        Ok(PatternExpressions {
            items: pattern.items.clone(),
            nulls: schema.fields.iter().map(|field| new_null_array(&field.ty.to_arrow(), 1)).collect(),
            converter: RowFormat::of(&input.fields)
                .invalid(|| "rows with these columns cannot be stored in the state of MATCH_RECOGNIZE".into())?,
            aggregates,
            scalar: scalar.collect(),
            conditions,
            looked_at,
            transitions: Vec::new(),
        })
    }

    /// Whether all conditions read only the current row.
    pub fn are_simple(&self) -> bool {
        self.conditions.len() <= 64 && !self.conditions.iter().any(|condition| matches!(condition, Condition::Run(..)))
    }

    /// Filters the states of all the pattern's aggregates down to those that DEFINE conditions read, which each partial
    /// match must carry.
    pub fn kept(&self, sums: RunAggregateStates) -> RunAggregateStates {
        sums.into_iter().zip(&self.aggregates).filter_map(|(sum, aggregate)| aggregate.kept.then_some(sum)).collect()
    }

    /// Evaluates, for all rows, the conditions that read only the current row.
    pub fn simple(&mut self, columns: &[ArrayRef], rows: usize, now_ms: i64) -> Result<RowConditionResults> {
        let of_row = |item: &PatternItem| match &item.kind {
            PatternItemKind::First(picked) | PatternItemKind::Last(picked) => columns[picked.column].clone(),
            // Any column will do as a placeholder: a condition on a single row never reads an aggregate.
            PatternItemKind::Aggregate(_) => columns[0].clone(),
        };
        let columns: Vec<ArrayRef> = self.items.iter().map(of_row).collect();

        let evaluate = |condition: &mut Condition| match condition {
            Condition::Row(program) => {
                let fits = program.evaluate_columns(&columns, rows, &EvalContext::at(now_ms))?;
                Ok(ConditionResult::Rows(known_as(fits.as_boolean(), true)))
            }
            Condition::Always => Ok(ConditionResult::Always),
            Condition::Run(..) => Ok(ConditionResult::Unknown),
        };
        Ok(RowConditionResults(self.conditions.iter_mut().map(evaluate).collect::<Result<_>>()?))
    }

    /// Recomputes which variables' conditions each row satisfies, for rows restored from state format version 1, which
    /// did not store that.
    pub fn judge_again(&mut self, rows: &mut PatternRowBuffer, now_ms: i64) -> Result<()> {
        let columns = self.decode(rows.iter())?;
        let simple = self.simple(&columns, rows.len(), now_ms)?;
        rows.iter_mut().enumerate().for_each(|(at, row)| row.fits = simple.bits(at));
        Ok(())
    }

    /// Encodes rows in Arrow's row format.
    pub fn encode(&self, batch: &RecordBatch) -> Result<arrow_row::Rows> {
        self.converter.encode(batch.columns(), "encoding rows")
    }

    fn decode<'a>(&self, rows: impl Iterator<Item = &'a BufferedPatternRow>) -> Result<Vec<ArrayRef>> {
        self.converter.decode(rows.map(|row| &*row.bytes), "cannot read the rows of a MATCH_RECOGNIZE pattern")
    }

    /// Returns one column for each input of the pattern's conditions and measures. A `wanted` input that is not an
    /// aggregate gets one value per match; the others get a single NULL.
    fn picked(
        &self,
        wanted: &BTreeSet<usize>,
        rows: &mut PatternRowBuffer,
        paths: &[&MatchPath],
        next: NextRowVariable,
    ) -> Result<Vec<ArrayRef>> {
        let mut picked = Vec::new();
        for item in wanted {
            if let PatternItemKind::First(NavigationColumn { column, .. })
            | PatternItemKind::Last(NavigationColumn { column, .. }) = &self.items[*item].kind
            {
                let from: Vec<Option<u64>> = paths.iter().map(|path| path.row_of(&self.items[*item], next)).collect();
                picked.push((*item, *column, from));
            }
        }

        let mut values = self.nulls.clone();
        if next.is_some() && paths.len() >= MANY {
            let DecodedPatternColumns { from: first, middle, old, new, .. } = self.columns(rows)?;
            let place = |row: &Option<u64>| match row {
                None => (0, 0),
                Some(row) if row < middle => (1, (row - first) as usize),
                Some(row) => (2, (row - middle) as usize),
            };
            for (item, column, from) in &picked {
                let parts = [&*self.nulls[*item], &*old[*column], &*new[*column]];
                let places: Vec<(usize, usize)> = from.iter().map(place).collect();
                values[*item] = interleave(&parts, &places)
                    .internal(|| "cannot read the values of a MATCH_RECOGNIZE pattern".into())?;
            }
            return Ok(values);
        }

        let mut needed: Vec<u64> = picked.iter().flat_map(|(.., from)| from).flatten().copied().collect();
        needed.sort_unstable();
        needed.dedup();
        let columns = self.decode(needed.iter().map(|row| rows.get(*row)))?;

        for (item, column, from) in &picked {
            let place = |row: u64| needed.partition_point(|needed| *needed < row);
            values[*item] = match from.as_slice() {
                // Fast path: there is usually one match, and its values need no copy.
                [None] => continue,
                [Some(row)] => columns[*column].slice(place(*row), 1),
                from if from.iter().all(Option::is_none) => new_null_array(values[*item].data_type(), from.len()),
                from => {
                    let at: UInt32Array = from.iter().map(|row| row.map(|row| place(row) as u32)).collect();
                    take(&columns[*column], &at)
                        .internal(|| "cannot read the values of a MATCH_RECOGNIZE pattern".into())?
                }
            };
        }
        Ok(values)
    }

    /// Returns the cached columns that conditions read, for all retained rows. Only new rows are decoded.
    fn columns<'a>(&self, rows: &'a mut PatternRowBuffer) -> Result<&'a DecodedPatternColumns> {
        let first = rows.first;
        let end = rows.end();
        let known = rows.columns.take().filter(|known| known.end >= first);
        let from = known.as_ref().map_or(first, |known| known.end);
        let mut more = self.decode((from..end).map(|row| rows.get(row)))?;
        for (_, more) in more.iter_mut().enumerate().filter(|(column, _)| !self.looked_at.contains(column)) {
            *more = more.slice(0, 0);
        }

        let joined = |a: &[ArrayRef], b: &[ArrayRef]| {
            let join = |(a, b): (&ArrayRef, &ArrayRef)| {
                concat(&[&**a, &**b]).internal(|| "cannot read the rows of a MATCH_RECOGNIZE pattern".into())
            };
            a.iter().zip(b).map(join).collect::<Result<Vec<ArrayRef>>>()
        };

        let nothing = |of: &[ArrayRef]| of.iter().map(|column| column.slice(0, 0)).collect();
        let columns = match known {
            None => DecodedPatternColumns { from: first, middle: end, end, new: nothing(&more), old: more },
            Some(DecodedPatternColumns { from, middle, old, new, .. }) => {
                let new = joined(&new, &more)?;
                if end - middle <= RECENT {
                    DecodedPatternColumns { from, middle, end, old, new }
                } else {
                    // Drop the values before the first retained row.
                    let rest = |column: &ArrayRef| {
                        let gone = ((first - from) as usize).min(column.len());
                        column.slice(gone, column.len() - gone)
                    };
                    let old = joined(&old, &new)?.iter().map(rest).collect();
                    DecodedPatternColumns { from: first, middle: end, end, old, new: nothing(&new) }
                }
            }
        };
        Ok(rows.columns.insert(columns))
    }

    /// Encodes everything that conditions can read from each partial match; see [`ConditionEvaluator::readable`].
    fn readable(&self, rows: &mut PatternRowBuffer, runs: &[&PartialMatch]) -> Result<Vec<Vec<u8>>> {
        let read = self.conditions.iter().filter_map(|condition| match condition {
            Condition::Run(_, read) => Some(read),
            Condition::Always | Condition::Row(_) => None,
        });
        let read: BTreeSet<usize> = read.flatten().copied().collect();
        let paths: Vec<&MatchPath> = runs.iter().map(|run| &run.path).collect();
        let values = self.picked(&read, rows, &paths, None)?;
        let mut readable = vec![Vec::new(); runs.len()];
        for (run, out) in runs.iter().zip(&mut readable) {
            run.sums.iter().for_each(|sum| put_bytes(sum, out));
        }

        for item in read {
            let PatternItem { variable, kind } = &self.items[item];
            let (offset, is_first) = match kind {
                PatternItemKind::First(picked) => (picked.offset, true),
                PatternItemKind::Last(picked) => (picked.offset, false),
                PatternItemKind::Aggregate(_) => continue,
            };
            let converter = RowConverter::new(vec![SortField::new(values[item].data_type().clone())]);
            let encoded = converter.and_then(|converter| converter.convert_columns(&values[item..=item]));
            let encoded = encoded.internal(|| "cannot read the values of a MATCH_RECOGNIZE pattern".into())?;

            for (number, (path, out)) in paths.iter().zip(&mut readable).enumerate() {
                let rows = path.rows(*variable, None);
                let count = rows.end - rows.start;
                let last = path.parts.last().map(|(last, _)| usize::from(*last));
                let is_past = variable.is_some_and(|variable| last > Some(variable));

                // The value is final if the match has moved past this pattern variable, or if it is a FIRST value whose
                // row has arrived. Otherwise it comes from the newest rows, which all partial matches share, so only
                // their row counts differ.
                let is_known = is_past || (is_first && count > offset);
                out.push(u8::from(is_known));
                if is_known {
                    put_bytes(encoded.row(number).as_ref(), out)
                } else {
                    out.extend_from_slice(&count.min(offset + 1).to_le_bytes())
                }
            }
        }
        Ok(readable)
    }
}

enum ConditionResult {
    Always,
    Rows(BooleanBuffer),
    /// The condition's result depends on the partial match, not only on the row.
    Unknown,
}

/// The result of each pattern variable's single-row condition for the rows of a batch.
pub struct RowConditionResults(Vec<ConditionResult>);

impl RowConditionResults {
    fn get(&self, variable: usize, row: usize) -> Option<bool> {
        match &self.0[variable] {
            ConditionResult::Always => Some(true),
            ConditionResult::Rows(fits) => Some(fits.value(row)),
            ConditionResult::Unknown => None,
        }
    }

    /// Returns a bit mask of the pattern variables, among the first 64, that the row may match.
    pub fn bits(&self, row: usize) -> u64 {
        let bit = |variable: usize| u64::from(self.get(variable, row) != Some(false)) << variable;
        (0..self.0.len().min(64)).map(bit).sum()
    }
}

/// The batch row that is currently being matched against the pattern variables.
pub struct CurrentPatternRow<'a> {
    pub items: &'a mut PatternExpressions,
    pub batch: &'a RecordBatch,
    pub row: usize,
    pub simple: &'a RowConditionResults,
    pub now_ms: i64,
}

impl ConditionEvaluator for CurrentPatternRow<'_> {
    fn fits(&mut self, variable: usize, rows: &mut PatternRowBuffer, runs: &[&PartialMatch]) -> Result<Vec<bool>> {
        if let Some(fits) = self.simple.get(variable, self.row) {
            return Ok(vec![fits; runs.len()]);
        }

        let mut condition = std::mem::replace(&mut self.items.conditions[variable], Condition::Always);
        let Condition::Run(program, wanted) = &mut condition else { return Ok(vec![true; runs.len()]) };
        let paths: Vec<&MatchPath> = runs.iter().map(|run| &run.path).collect();
        let fits = self.items.picked(wanted, rows, &paths, Some(variable)).and_then(|mut values| {
            self.add(variable, rows, runs, wanted)?;
            let groups: Vec<u32> = (0..runs.len() as u32).collect();
            for PatternAggregate { item, accumulators, .. } in
                self.items.aggregates.iter().filter(|of| wanted.contains(&of.item))
            {
                values[*item] = accumulators.finish(&groups)?.swap_remove(0);
            }
            let fits = program.evaluate_columns(&values, runs.len(), &EvalContext::at(self.now_ms))?;
            let fits = fits.as_boolean();
            Ok((0..runs.len()).map(|run| fits.is_valid(run) && fits.value(run)).collect())
        });

        self.items.conditions[variable] = condition;
        fits
    }

    fn is_scalar(&self) -> bool {
        self.items.scalar.is_some()
    }

    fn fits_one(&self, variable: usize, rows: &PatternRowBuffer, path: &MatchPath) -> bool {
        match self.items.scalar.as_ref().and_then(|conditions| conditions[variable].as_ref()) {
            Some(condition) => condition.holds(rows, path, variable),
            None => self.simple.get(variable, self.row) == Some(true),
        }
    }

    fn transitions(&mut self) -> &mut Vec<RunTransition> {
        &mut self.items.transitions
    }

    fn adds_up(&self) -> bool {
        self.items.aggregates.iter().any(|of| of.kept)
    }

    fn sums(
        &mut self,
        variable: usize,
        rows: &PatternRowBuffer,
        runs: &[&PartialMatch],
    ) -> Result<Vec<RunAggregateStates>> {
        let kept: BTreeSet<usize> = self.items.aggregates.iter().filter(|of| of.kept).map(|of| of.item).collect();
        let mut sums = vec![RunAggregateStates::new(); runs.len()];
        self.add(variable, rows, runs, &kept)?;
        for PatternAggregate { accumulators, .. } in self.items.aggregates.iter().filter(|of| of.kept) {
            for (run, sums) in sums.iter_mut().enumerate() {
                let mut bytes = Vec::new();
                accumulators.put(run as u32, &mut bytes);
                sums.push(bytes.into());
            }
        }
        Ok(sums)
    }

    fn readable(&mut self, rows: &mut PatternRowBuffer, runs: &[&PartialMatch]) -> Result<Vec<Vec<u8>>> {
        self.items.readable(rows, runs)
    }
}

impl CurrentPatternRow<'_> {
    /// Computes the `wanted` aggregates over each partial match's rows plus the current row.
    fn add(
        &mut self,
        variable: usize,
        rows: &PatternRowBuffer,
        runs: &[&PartialMatch],
        wanted: &BTreeSet<usize>,
    ) -> Result<()> {
        let groups: Vec<u32> = (0..runs.len() as u32).collect();
        let same = UInt32Array::from(vec![self.row as u32; runs.len()]);
        let mut columns = None;
        let kept = self.items.aggregates.iter_mut().filter(|of| of.kept).enumerate();

        for (place, PatternAggregate { item, accumulators, .. }) in kept.filter(|(_, of)| wanted.contains(&of.item)) {
            accumulators.resize(runs.len());
            for (run, group) in runs.iter().zip(&groups) {
                accumulators.reset(*group);
                if let Some(sum) = run.sums.get(place) {
                    accumulators.merge_bytes(*group, &mut &**sum)?;
                }
            }

            if self.items.items[*item].variable.is_none_or(|of| of == variable) {
                if columns.is_none() {
                    columns =
                        Some(pick(self.batch.columns(), &same, "cannot read the values of a MATCH_RECOGNIZE pattern")?);
                }
                let at = vec![0; runs.len()];
                let columns = columns.as_deref().unwrap_or_default();
                accumulators.update(&groups, columns, None, rows.end() - 1, RowSelection::Some(&at))?;
            }
        }
        Ok(())
    }
}
