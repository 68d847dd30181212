//! Collects completed matches with the rows that their measures read, and evaluates the measures for all of them at once.

use super::items::{MANY, item_schema, read_items};
use super::rows::{MatchPath, PatternRowBuffer};
use crate::error::{ErrorContext, Result};
use crate::expr::{CompiledExpr, EvalContext};
use crate::frame::{BATCH_BYTES, BATCH_ROWS};
use crate::keys::RowSelection;
use crate::operator::accumulate::GroupAccumulators;
use crate::operator::batches::pick;
use crate::operator::row_format::RowFormat;
use arrow_array::{ArrayRef, UInt32Array, new_null_array};
use ef_columns::select::take;
use ef_proto::plan::{Match, PatternItem, PatternItemKind};
use ef_proto::schema::Schema;
use std::collections::BTreeSet;
use std::ops::Range;

const CANNOT_READ: &str = "cannot read the rows of a MATCH_RECOGNIZE pattern";

/// The MEASURES of a `MATCH_RECOGNIZE`, and the matches that wait for them.
pub struct PendingMatches {
    measures: Vec<CompiledExpr>,
    /// A placeholder for each item of the pattern.
    nulls: Vec<ArrayRef>,
    measured: Vec<MeasuredItem>,
    converter: RowFormat,
    /// For each match, the slot of its key, and whether it was completed together with many others of that key.
    slots: Vec<u32>,
    is_among_many: Vec<bool>,
    /// The copied rows, and the end of each.
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

/// A column value or an aggregate that a measure reads.
struct MeasuredItem {
    index: usize,
    item: PatternItem,
    accumulators: Option<GroupAccumulators>,
    /// For each match, the copied rows that the item reads: at most one, unless it is an aggregate.
    rows: Vec<Range<u32>>,
}

impl PendingMatches {
    pub fn new(pattern: &Match, input: &Schema) -> Result<PendingMatches> {
        let schema = item_schema(pattern, input);
        let measured = |index: usize| {
            let item = pattern.items[index].clone();
            let accumulators = match &item.kind {
                PatternItemKind::Aggregate(call) => Some(GroupAccumulators::new(std::slice::from_ref(call), false)?),
                PatternItemKind::First(_) | PatternItemKind::Last(_) => None,
            };
            Ok(MeasuredItem { index, item, accumulators, rows: Vec::new() })
        };

        let read: BTreeSet<usize> = pattern.measures.iter().flat_map(read_items).collect();
        Ok(PendingMatches {
            measures: pattern
                .measures
                .iter()
                .map(|expr| CompiledExpr::compile(expr, &schema))
                .collect::<Result<_>>()?,
            nulls: schema.fields.iter().map(|field| new_null_array(&field.ty.to_arrow(), 1)).collect(),
            measured: read.into_iter().map(measured).collect::<Result<_>>()?,
            converter: RowFormat::of(&input.fields).invalid(|| CANNOT_READ.into())?,
            slots: Vec::new(),
            is_among_many: Vec::new(),
            bytes: Vec::new(),
            ends: Vec::new(),
        })
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.slots.len() >= BATCH_ROWS || self.bytes.len() >= BATCH_BYTES
    }

    /// Adds the matches that one row or timer has completed for the key in `slot`.
    pub fn add(&mut self, slot: u32, rows: &PatternRowBuffer, matches: &[MatchPath]) {
        let Some(first) = matches.iter().map(|path| path.start).min() else { return };
        self.slots.resize(self.slots.len() + matches.len(), slot);
        self.is_among_many.resize(self.slots.len(), matches.len() >= MANY);
        let base = self.ends.len() as u32;
        let mut copy = |row: u64| {
            self.bytes.extend_from_slice(&rows.get(row).bytes);
            self.ends.push(self.bytes.len());
            self.ends.len() as u32 - 1..self.ends.len() as u32
        };

        // Aggregates read all rows. Otherwise a long match needs only a few of them.
        let copies_all = self.measured.iter().any(|of| of.accumulators.is_some());
        if copies_all {
            (first..matches.iter().map(MatchPath::end).max().unwrap_or(first)).for_each(|row| _ = copy(row));
        }

        let copied = |rows: Range<u64>| base + (rows.start - first) as u32..base + (rows.end - first) as u32;
        for MeasuredItem { item, accumulators, rows, .. } in &mut self.measured {
            rows.extend(matches.iter().map(|path| match path.row_of(item, None) {
                _ if accumulators.is_some() => copied(path.rows(item.variable, None)),
                Some(row) if copies_all => copied(row..row + 1),
                Some(row) => copy(row),
                None => 0..0,
            }));
        }
    }

    /// Removes all matches, and returns the slots of their keys and a column for each measure.
    pub fn take(&mut self, now_ms: i64) -> Result<(Vec<u32>, Vec<ArrayRef>)> {
        let slots = std::mem::take(&mut self.slots);
        let is_among_many = std::mem::take(&mut self.is_among_many);
        let bytes = std::mem::take(&mut self.bytes);
        let ends = std::mem::take(&mut self.ends);
        let starts = std::iter::once(&0).chain(&ends);
        let columns = self.converter.decode(starts.zip(&ends).map(|(start, end)| &bytes[*start..*end]), CANNOT_READ)?;
        let mut values = self.nulls.clone();

        for MeasuredItem { index, item, accumulators, rows } in &mut self.measured {
            let rows = std::mem::take(rows);
            values[*index] = match (&item.kind, accumulators) {
                (PatternItemKind::First(picked) | PatternItemKind::Last(picked), _) => {
                    let at: UInt32Array = rows.into_iter().map(|mut rows| rows.next()).collect();
                    take(&columns[picked.column], &at).internal(|| CANNOT_READ.into())?
                }
                (PatternItemKind::Aggregate(call), Some(accumulators)) => {
                    // A user-defined aggregate may depend on the order of its rows.
                    aggregate(accumulators, &columns, &rows, &|at| is_among_many[at] && call.own.is_none())?
                }
                (PatternItemKind::Aggregate(_), None) => continue,
            };
        }

        let evaluate =
            |measure: &mut CompiledExpr| measure.evaluate_columns(&values, slots.len(), &EvalContext::at(now_ms));
        let measures = self.measures.iter_mut().map(evaluate).collect::<Result<_>>()?;
        Ok((slots, measures))
    }
}

/// Computes an aggregate over each range of rows. If a range ends where the next, shorter one does, and `shares` allows
/// it, it reuses that one's state. So each row is added once, however many matches end at the same row.
fn aggregate(
    accumulators: &mut GroupAccumulators,
    columns: &[ArrayRef],
    ranges: &[Range<u32>],
    shares: &dyn Fn(usize) -> bool,
) -> Result<ArrayRef> {
    let longer = |at: usize| {
        let own = &ranges[at];
        let next = ranges.get(at + 1)?;
        (shares(at) && next.end == own.end && next.start >= own.start).then_some(next.start)
    };
    accumulators.resize(ranges.len());

    let own_rows =
        |at: usize| (ranges[at].start..longer(at).unwrap_or(ranges[at].end)).map(move |row| (at as u32, row));
    let mut pairs = (0..ranges.len()).flat_map(own_rows).peekable();
    while pairs.peek().is_some() {
        let (groups, rows): (Vec<u32>, Vec<u32>) = pairs.by_ref().take(BATCH_ROWS).unzip();
        let rows = UInt32Array::from(rows);
        accumulators.update(
            &groups,
            &pick(columns, &rows, CANNOT_READ)?,
            None,
            0,
            RowSelection::Some(rows.values()),
        )?;
    }

    let mut state = Vec::new();
    for at in (0..ranges.len()).rev().filter(|at| longer(*at).is_some()) {
        state.clear();
        accumulators.put(at as u32 + 1, &mut state);
        accumulators.merge_bytes(at as u32, &mut state.as_slice())?;
    }

    let results = accumulators.finish(&(0..ranges.len() as u32).collect::<Vec<_>>())?.swap_remove(0);
    accumulators.clear();
    Ok(results)
}
