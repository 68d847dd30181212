//! Collects completed `MATCH_RECOGNIZE` matches, and evaluates their MEASURES for all of them at once.
//!
//! A measure is an expression over items: FIRST, LAST or aggregate values of a match's rows. A key drops those rows
//! right after the match, so the ones that items read are copied here. Rows have a number (u64) in their key's buffer,
//! and copies an index (u32) here. A slot is the small integer that identifies a key while its state is in memory.

use super::items::{MANY_MATCHES, item_schema, items_read_by};
use super::rows::{MatchPath, PatternRowBuffer};
use crate::error::{ErrorContext, Result};
use crate::expr::{CompiledExpr, EvalContext};
use crate::frame::{BATCH_BYTES, BATCH_ROWS};
use crate::keys::RowSelection;
use crate::operator::accumulate::GroupAccumulators;
use crate::operator::batches::gather_rows;
use crate::operator::row_format::RowFormat;
use arrow_array::{ArrayRef, UInt32Array, new_null_array};
use ef_columns::select::take;
use ef_proto::plan::{Match, PatternItem, PatternItemKind};
use ef_proto::schema::Schema;
use std::collections::BTreeSet;
use std::ops::Range;

const CANNOT_READ: &str = "cannot read the rows of a MATCH_RECOGNIZE pattern";

const NO_ROWS: Range<u32> = 0..0;

/// The MEASURES of a `MATCH_RECOGNIZE`, and the matches that wait for them.
pub struct PendingMatches {
    measures: Vec<CompiledExpr>,
    /// A placeholder for each item of the pattern.
    nulls: Vec<ArrayRef>,
    measured_items: Vec<MeasuredItem>,
    row_format: RowFormat,
    /// For each match, the slot of its key.
    slots: Vec<u32>,
    /// For each match, whether its key completed so many at once that it pays to share aggregate state between them.
    may_share_state: Vec<bool>,
    /// The copied rows, and the end of each.
    row_bytes: Vec<u8>,
    row_ends: Vec<usize>,
}

/// A column value or an aggregate that a measure reads.
struct MeasuredItem {
    index: usize,
    item: PatternItem,
    accumulators: Option<GroupAccumulators>,
    /// For each match, the copied rows that the item reads: at most one, unless it is an aggregate.
    copied_ranges: Vec<Range<u32>>,
}

impl PendingMatches {
    pub fn new(pattern: &Match, input: &Schema) -> Result<PendingMatches> {
        let schema = item_schema(pattern, input);
        let measures =
            pattern.measures.iter().map(|expr| CompiledExpr::compile(expr, &schema)).collect::<Result<_>>()?;

        let item_indexes: BTreeSet<usize> = pattern.measures.iter().flat_map(items_read_by).collect();
        let retracting = false;
        let mut measured_items = Vec::new();
        for index in item_indexes {
            let item = pattern.items[index].clone();
            let accumulators = match &item.kind {
                PatternItemKind::Aggregate(call) => {
                    Some(GroupAccumulators::new(std::slice::from_ref(call), retracting)?)
                }
                PatternItemKind::First(_) | PatternItemKind::Last(_) => None,
            };
            measured_items.push(MeasuredItem { index, item, accumulators, copied_ranges: Vec::new() });
        }

        Ok(PendingMatches {
            measures,
            nulls: schema.fields.iter().map(|field| new_null_array(&field.ty.to_arrow(), 1)).collect(),
            measured_items,
            row_format: RowFormat::of(&input.fields).invalid(|| CANNOT_READ.into())?,
            slots: Vec::new(),
            may_share_state: Vec::new(),
            row_bytes: Vec::new(),
            row_ends: Vec::new(),
        })
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.slots.len() >= BATCH_ROWS || self.row_bytes.len() >= BATCH_BYTES
    }

    /// Adds the matches that one row or timer has completed for the key in `slot`.
    pub fn add_completed_matches(&mut self, slot: u32, rows: &PatternRowBuffer, matches: &[MatchPath]) {
        let Some(first_row) = matches.iter().map(|path| path.start).min() else { return };
        self.slots.resize(self.slots.len() + matches.len(), slot);
        self.may_share_state.resize(self.slots.len(), matches.len() >= MANY_MATCHES);

        let first_copy = self.row_ends.len() as u32;
        // Copies a row, and returns the range that contains just the copy's index.
        let mut copy_row = |row: u64| {
            self.row_bytes.extend_from_slice(&rows.get(row).bytes);
            self.row_ends.push(self.row_bytes.len());
            let copied_count = self.row_ends.len() as u32;
            copied_count - 1..copied_count
        };

        // Aggregates read all rows. Otherwise a long match needs only a few of them.
        let copies_all = self.measured_items.iter().any(|item| item.accumulators.is_some());
        if copies_all {
            let end_row = matches.iter().map(MatchPath::end_row).max().unwrap_or(first_row);
            for row in first_row..end_row {
                copy_row(row);
            }
        }

        // Converts row numbers to indexes of copies. Valid only if all rows were copied.
        let to_copied_range =
            |rows: Range<u64>| first_copy + (rows.start - first_row) as u32..first_copy + (rows.end - first_row) as u32;
        for MeasuredItem { item, accumulators, copied_ranges, .. } in &mut self.measured_items {
            let is_aggregate = accumulators.is_some();
            copied_ranges.extend(matches.iter().map(|path| {
                // The match is complete, so no further row is being tested for it.
                let next_row_variable = None;
                if is_aggregate {
                    return to_copied_range(path.variable_row_range(item.variable, next_row_variable));
                }
                match path.find_item_row(item, next_row_variable) {
                    Some(row) if copies_all => to_copied_range(row..row + 1),
                    Some(row) => copy_row(row),
                    None => NO_ROWS,
                }
            }));
        }
    }

    /// Removes all matches, and returns the slots of their keys and a column for each measure.
    pub fn drain_and_evaluate_measures(&mut self, now_ms: i64) -> Result<(Vec<u32>, Vec<ArrayRef>)> {
        let slots = std::mem::take(&mut self.slots);
        let may_share_state = std::mem::take(&mut self.may_share_state);
        let bytes = std::mem::take(&mut self.row_bytes);
        let row_ends = std::mem::take(&mut self.row_ends);

        let starts = std::iter::once(&0).chain(&row_ends);
        let columns =
            self.row_format.decode(starts.zip(&row_ends).map(|(start, end)| &bytes[*start..*end]), CANNOT_READ)?;
        let mut values = self.nulls.clone();

        for MeasuredItem { index, item, accumulators, copied_ranges } in &mut self.measured_items {
            let ranges = std::mem::take(copied_ranges);
            values[*index] = match (&item.kind, accumulators) {
                (PatternItemKind::First(navigation) | PatternItemKind::Last(navigation), _) => {
                    // Each range has one row, or is empty, which yields NULL.
                    let row_indexes: UInt32Array = ranges.into_iter().map(|mut range| range.next()).collect();
                    take(&columns[navigation.column], &row_indexes).internal(|| CANNOT_READ.into())?
                }
                (PatternItemKind::Aggregate(call), Some(accumulators)) => {
                    // A user-defined aggregate may depend on the order of its rows.
                    let is_user_defined = call.own.is_some();
                    aggregate_row_ranges(accumulators, &columns, &ranges, &|match_index| {
                        may_share_state[match_index] && !is_user_defined
                    })?
                }
                (PatternItemKind::Aggregate(_), None) => continue,
            };
        }

        let measures = self
            .measures
            .iter_mut()
            .map(|measure| measure.evaluate_columns(&values, slots.len(), &EvalContext::at(now_ms)))
            .collect::<Result<_>>()?;
        Ok((slots, measures))
    }
}

/// Computes an aggregate over each range of rows, with one accumulator group per range. If `may_share` allows it, a
/// range reuses the state of the next one with the same end: for `0..9` and `2..9`, the first adds only rows 0 and 1,
/// and merges the second's state. So each row is added once, however many matches end at the same row.
fn aggregate_row_ranges(
    accumulators: &mut GroupAccumulators,
    columns: &[ArrayRef],
    ranges: &[Range<u32>],
    may_share: &dyn Fn(usize) -> bool,
) -> Result<ArrayRef> {
    let reuses_next_state = |index: usize| {
        let range = &ranges[index];
        ranges.get(index + 1).is_some_and(|next| may_share(index) && next.end == range.end && next.start >= range.start)
    };
    accumulators.resize(ranges.len());

    // Add to each range's group the rows that it does not share with the next range.
    let mut group_rows = (0..ranges.len())
        .flat_map(|index| {
            let end = if reuses_next_state(index) { ranges[index + 1].start } else { ranges[index].end };
            (ranges[index].start..end).map(move |row| (index as u32, row))
        })
        .peekable();
    while group_rows.peek().is_some() {
        let (groups, rows): (Vec<u32>, Vec<u32>) = group_rows.by_ref().take(BATCH_ROWS).unzip();
        let rows = UInt32Array::from(rows);
        let retraction_signs = None;
        let first_sequence = 0;
        accumulators.update(
            &groups,
            &gather_rows(columns, &rows, CANNOT_READ)?,
            retraction_signs,
            first_sequence,
            RowSelection::Some(rows.values()),
        )?;
    }

    // Merge the shared states, from the shortest range to the longest.
    let mut state = Vec::new();
    for index in (0..ranges.len()).rev().filter(|index| reuses_next_state(*index)) {
        state.clear();
        accumulators.encode_group(index as u32 + 1, &mut state);
        accumulators.merge_encoded_state(index as u32, &mut state.as_slice())?;
    }

    let results = accumulators.build_results(&(0..ranges.len() as u32).collect::<Vec<_>>())?.swap_remove(0);
    accumulators.clear();
    Ok(results)
}
