//! The interval join: each row is buffered until the watermark has passed the last time at which it could match.
//!
//! The time difference between a left and a right row must lie between two bounds. Each row is stored with the event
//! time until which it is needed. A row at time t matches the rows of the other side whose retention time lies between
//! t and t plus the interval's width.
//!
//! A match is normally emitted at once, and an unmatched row when its interval has passed. A join that attaches labels
//! to predictions would thus report failures days before the healthy rows of the same time. So such a join keeps its
//! matches in the state until their interval (the horizon) has passed, and emits all rows in order of time.

mod rows;

use super::batches::pick;
use super::keyed::KeyedEntryState;
use super::row_format::RowFormat;
use super::search_from_end::{first_not, first_not_from_start};
use super::state::AnyKeyedState;
use super::time_order;
use super::window_assign::times_ms;
use super::{OperatorContext, StreamOperator, UntimelyRowCounts, key_types};
use crate::error::{ErrorContext, Result};
use crate::expr::{CompiledExpr, EvalContext};
use crate::frame::BATCH_ROWS;
use crate::keys::{RowSelection, prefetch};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, RecordBatch, UInt32Array, new_null_array};
use arrow_schema::SchemaRef;
use ef_columns::select::interleave;
use ef_proto::plan::{self, JoinInterval, JoinKind};
use ef_proto::schema::Schema;
use rows::{BufferedJoinRow, HELD, IntervalJoinRows};
use std::collections::VecDeque;

/// A pair of rows that an interval join tests for a match: a row of the input batch, and a buffered row of the other input.
#[derive(Clone, Copy)]
struct CandidateMatch {
    row: u32,
    key: u32,
    at: u32,
}

/// Joins rows of two inputs whose event times differ by no more than given bounds.
pub struct IntervalJoinOperator {
    kind: JoinKind,
    keys: [Vec<usize>; 2],
    times: [usize; 2],
    /// For the left and the right input, how long past its own event time a row must be kept for the join.
    keep_ms: [i64; 2],
    /// If matches wait for their horizon: the side whose rows have that horizon.
    horizon_side: Option<usize>,
    output: SchemaRef,
    rows: KeyedEntryState<IntervalJoinRows>,
    converters: [RowFormat; 3],
    schemas: [SchemaRef; 2],
    filter: Option<CompiledExpr>,
    /// The latest event time of each input in this run.
    newest_ms: [i64; 2],
    watermark: i64,
    /// Counts of late rows and rows with a NULL time. A row is late if its matches may have been evicted before it arrived.
    untimely: UntimelyRowCounts,
}

impl IntervalJoinOperator {
    pub fn new(
        plan: &plan::Join,
        interval: JoinInterval,
        (left, right): (&Schema, &Schema),
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<IntervalJoinOperator> {
        let keys: [Vec<usize>; 2] =
            [plan.keys.iter().map(|pair| pair.0).collect(), plan.keys.iter().map(|pair| pair.1).collect()];
        let converter = |schema: &Schema| {
            RowFormat::of(&schema.fields)
                .invalid(|| "rows with these columns cannot be stored in an interval join's state".into())
        };
        let both = Schema::new(left.fields.iter().chain(&right.fields).cloned().collect());
        let keep_ms = [interval.least_ms.saturating_neg(), interval.most_ms];
        let horizon_side = match plan.kind {
            JoinKind::Left | JoinKind::Semi | JoinKind::Anti => 0,
            JoinKind::Right => 1,
            // The predictions are the side that waits longer for its matches.
            JoinKind::Inner | JoinKind::Full => usize::from(keep_ms[1] > keep_ms[0]),
        };

        Ok(IntervalJoinOperator {
            kind: plan.kind,
            rows: KeyedEntryState::new(key_types(&keys[0], left)?, max_parallelism, None)?,
            keys,
            times: [interval.left_time, interval.right_time],
            keep_ms,
            horizon_side: interval.awaits_horizon.then_some(horizon_side),
            output: output.to_arrow(),
            converters: [converter(left)?, converter(right)?, converter(output)?],
            schemas: [left.to_arrow(), right.to_arrow()],
            filter: plan.filter.as_ref().map(|filter| CompiledExpr::compile(filter, &both)).transpose()?,
            newest_ms: [i64::MIN; 2],
            watermark: i64::MIN,
            untimely: UntimelyRowCounts::default(),
        })
    }

    /// Whether unmatched rows of this side are emitted.
    const fn is_outer(&self, side: usize) -> bool {
        match self.kind {
            JoinKind::Left | JoinKind::Anti => side == 0,
            JoinKind::Right => side == 1,
            JoinKind::Full => true,
            JoinKind::Inner | JoinKind::Semi => false,
        }
    }

    /// Whether this is a semi or anti join, which emits only left rows.
    const fn is_half(&self) -> bool {
        matches!(self.kind, JoinKind::Semi | JoinKind::Anti)
    }

    fn decode<'a>(&self, side: usize, rows: impl Iterator<Item = &'a [u8]>) -> Result<Vec<ArrayRef>> {
        self.converters[side].decode(rows, "cannot read the rows of an interval join")
    }

    /// Emits or holds the pairs that satisfy the join condition, and marks in `met` the batch rows that matched.
    fn meet(
        &mut self,
        side: usize,
        batch: &RecordBatch,
        pairs: &mut Vec<CandidateMatch>,
        met: &mut [bool],
        scope: &mut OperatorContext<'_>,
    ) -> Result<()> {
        if pairs.is_empty() {
            return Ok(());
        }

        let other = 1 - side;
        let place: UInt32Array = pairs.iter().map(|pair| Some(pair.row)).collect();
        let own = pick(batch.columns(), &place, "cannot read the rows of an interval join")?;
        let held = |pair: &CandidateMatch| &*self.rows.entry(pair.key).sides[other][pair.at as usize].row;
        let held = self.decode(other, pairs.iter().map(held))?;
        let mut columns = if side == 0 { [own, held] } else { [held, own] }.concat();
        let mut fits: Vec<u32> = (0..pairs.len() as u32).collect();
        if let Some(filter) = &mut self.filter {
            let found = filter.evaluate_columns(&columns, pairs.len(), &EvalContext::at(scope.now_ms))?;
            let found = found.as_boolean();
            fits.retain(|at| found.is_valid(*at as usize) && found.value(*at as usize));
        }

        // A semi join emits a left row only on its first match.
        let mut leaving = Vec::with_capacity(fits.len());
        for at in fits {
            let CandidateMatch { row, key, at: place } = pairs[at as usize];
            let mut is_first = !std::mem::replace(&mut met[row as usize], true);
            if self.is_outer(other) || self.kind == JoinKind::Semi && other == 0 {
                let place = place as usize;
                let was_met = self.rows.entry(key).sides[other][place].matched;
                if !was_met {
                    self.rows.change(key, |rows| rows.sides[other][place].matched = true);
                }
                is_first = if self.is_half() { !was_met } else { is_first };
            }

            match self.kind {
                JoinKind::Anti => {}
                JoinKind::Semi if !is_first => {}
                _ => leaving.push(at),
            }
        }

        if self.is_half() {
            columns.truncate(self.schemas[0].fields().len());
        }

        if !leaving.is_empty() {
            let leaving = UInt32Array::from(leaving);
            if leaving.len() < pairs.len() {
                columns = pick(&columns, &leaving, "cannot select the output rows of an interval join")?;
            }
            match self.horizon_side {
                None => self.emit(columns, scope)?,
                Some(_) => self.hold(side, batch, leaving.values().iter().map(|at| pairs[*at as usize]), &columns)?,
            }
        }

        pairs.clear();
        Ok(())
    }

    /// Stores the output rows of these matches until their horizon has passed.
    fn hold(
        &mut self,
        side: usize,
        batch: &RecordBatch,
        matches: impl Iterator<Item = CandidateMatch>,
        output: &[ArrayRef],
    ) -> Result<()> {
        let mut times = Vec::new();
        times_ms(batch.column(self.times[side]), &mut times)?;
        let encoded = self.converters[HELD].encode(output, "encoding rows")?;
        let mut far = Vec::new();

        for (CandidateMatch { row, key, at }, encoded) in matches.zip(&encoded) {
            let until_ms = match times[row as usize].filter(|_| self.horizon_side == Some(side)) {
                Some(time_ms) => time_ms.saturating_add(self.keep_ms[side]),
                None => self.rows.entry(key).sides[1 - side][at as usize].until_ms,
            };
            let held = BufferedJoinRow { until_ms, matched: false, row: encoded.as_ref().into() };
            far.extend(self.rows.change(key, |rows| rows.insert(HELD, held)).map(|held| (key, held)));
        }

        self.merge(HELD, far);
        Ok(())
    }

    /// Prefetches one end of the rows that a loop over `keys` will need soon after those of the key at `at`.
    #[inline]
    fn prefetch(
        &self,
        keys: &[u32],
        at: usize,
        side: usize,
        end: fn(&VecDeque<BufferedJoinRow>) -> Option<&BufferedJoinRow>,
    ) {
        self.rows.prefetch_after(keys, at);
        if let Some(row) = keys.get(at + 8).and_then(|key| end(&self.rows.entry(*key).sides[side])) {
            let time = std::ptr::from_ref(&row.until_ms);
            prefetch(time);
            prefetch(time.wrapping_byte_add(size_of::<BufferedJoinRow>()));
        }
    }

    /// Stores the rows that were far out of order.
    fn merge(&mut self, side: usize, far: Vec<(u32, BufferedJoinRow)>) {
        for (key, far) in time_order::by_key_and_time(far, BufferedJoinRow::until_ms) {
            self.rows.change(key, |rows| rows.merge(side, far));
        }
    }

    /// The output columns for stored rows: held matches, or unmatched rows of one side padded with NULLs for the other.
    fn padded<'a>(&self, side: usize, rows: impl Iterator<Item = &'a [u8]>) -> Result<Vec<ArrayRef>> {
        let own = self.decode(side, rows)?;
        if side == HELD || self.is_half() {
            return Ok(own);
        }
        let fields = self.schemas[1 - side].fields().iter();
        let nulls: Vec<ArrayRef> = fields.map(|field| new_null_array(field.data_type(), own[0].len())).collect();
        Ok(if side == 0 { [own, nulls] } else { [nulls, own] }.concat())
    }

    /// Emits rows whose interval has passed, in the given order. Each comes with its index in [`IntervalJoinRows::sides`].
    fn release(&self, rows: &[(usize, BufferedJoinRow)], scope: &mut OperatorContext<'_>) -> Result<()> {
        let mut parts = Vec::new();
        let mut places = vec![(0, 0); rows.len()];
        for side in (0..=HELD).filter(|side| rows.iter().any(|(of, _)| of == side)) {
            let own = || rows.iter().enumerate().filter(move |(_, (of, _))| *of == side);
            own().enumerate().for_each(|(row, (at, _))| places[at] = (parts.len(), row));
            parts.push(self.padded(side, own().map(|(_, (_, held))| &*held.row))?);
        }

        if parts.len() == 1 {
            return self.emit(parts.remove(0), scope);
        }

        let column = |at: usize| interleave(&parts.iter().map(|part| &*part[at]).collect::<Vec<_>>(), &places);
        let columns: std::result::Result<_, _> = (0..self.output.fields().len()).map(column).collect();
        self.emit(columns.internal(|| "cannot select the output rows of an interval join".into())?, scope)
    }

    /// The next keys with rows whose interval has passed, and the time up to which to release their rows.
    fn due(&mut self, scope: &mut OperatorContext<'_>) -> Result<Option<(Vec<u32>, i64)>> {
        match self.horizon_side {
            Some(_) => self.rows.due_in_order(self.watermark, scope.store),
            None => Ok(self.rows.due(self.watermark, scope.store)?.map(|due| (due, self.watermark))),
        }
    }

    fn emit(&self, columns: Vec<ArrayRef>, scope: &mut OperatorContext<'_>) -> Result<()> {
        scope.emit(&self.output, columns, "cannot build the output of an interval join")
    }
}

impl StreamOperator for IntervalJoinOperator {
    fn on_batch(&mut self, side: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        let mut times = Vec::new();
        times_ms(batch.column(self.times[side]), &mut times)?;
        self.untimely.null_time_rows += times.iter().filter(|time| time.is_none()).count() as u64;
        for time_ms in times.iter().flatten().filter(|time_ms| **time_ms <= self.watermark) {
            self.untimely.count_late(1, *time_ms, self.watermark);
        }

        let keys: Vec<ArrayRef> = self.keys[side].iter().map(|key| batch.column(*key).clone()).collect();
        let has_key = |row: usize| keys.iter().all(|key| key.is_valid(row));
        // A row with a NULL key matches nothing, but it too must wait for its horizon.
        let keeps_keyless = self.horizon_side == Some(side);
        let is_kept = |row: usize| times[row].is_some() && (keeps_keyless || has_key(row));
        let there: Vec<u32> = (0..batch.num_rows() as u32).filter(|row| is_kept(*row as usize)).collect();
        let ids = self.rows.find(&keys, RowSelection::Some(&there), scope.store)?;
        let width_ms = self.keep_ms[0].saturating_add(self.keep_ms[1]);
        let mut met = vec![false; batch.num_rows()];
        let mut pairs = Vec::new();
        self.newest_ms[side] =
            times.iter().flatten().fold(self.newest_ms[side], |newest, time_ms| newest.max(*time_ms));

        let is_behind = self.newest_ms[side] < self.newest_ms[1 - side];
        for (at, (row, key)) in there.iter().zip(&ids).enumerate() {
            self.prefetch(&ids, at, 1 - side, if is_behind { VecDeque::front } else { VecDeque::back });
            let Some(time_ms) = times[*row as usize] else { continue };
            let entry = self.rows.entry(*key);
            let until_ms = time_ms.saturating_add(width_ms);
            if entry.first_ms[1 - side].is_none_or(|first_ms| first_ms > until_ms) {
                continue;
            }

            let others = &entry.sides[1 - side];
            // The matches of the side that is behind are among the oldest rows of the other.
            let first = if is_behind {
                first_not_from_start(others.len(), |at| others[at].until_ms < time_ms)
            } else {
                first_not(others.len(), |at| others[at].until_ms < time_ms)
            };
            let last = first + first_not_from_start(others.len() - first, |at| others[first + at].until_ms <= until_ms);
            let mut next = first;

            while next < last {
                let end = last.min(next + BATCH_ROWS - pairs.len());
                pairs.extend((next..end).map(|at| CandidateMatch { row: *row, key: *key, at: at as u32 }));
                next = end;
                if pairs.len() == BATCH_ROWS {
                    self.meet(side, &batch, &mut pairs, &mut met, scope)?;
                }
            }
        }

        self.meet(side, &batch, &mut pairs, &mut met, scope)?;
        let encoded = self.converters[side].encode(batch.columns(), "encoding rows")?;
        let is_outer = self.is_outer(side);
        let mut alone = Vec::<u32>::new();
        let mut far = Vec::new();
        if is_outer {
            alone.extend((0..batch.num_rows() as u32).filter(|row| !is_kept(*row as usize)));
        }

        for (at, (row, key)) in there.iter().zip(&ids).enumerate() {
            self.prefetch(&ids, at, side, VecDeque::back);
            let Some(time_ms) = times[*row as usize] else { continue };
            let until_ms = time_ms.saturating_add(self.keep_ms[side]);
            let matched = met[*row as usize];
            if self.is_half() && side == 0 && matched {
                continue;
            }

            if until_ms <= self.watermark {
                if is_outer && !matched {
                    alone.push(*row);
                }
                continue;
            }

            let row = encoded.row(*row as usize).as_ref().into();
            let held = BufferedJoinRow { until_ms, matched, row };
            far.extend(self.rows.change(*key, |rows| rows.insert(side, held)).map(|held| (*key, held)));
        }

        self.merge(side, far);
        self.rows.settle();
        if alone.is_empty() {
            return Ok(());
        }

        let alone: Vec<_> = alone.iter().map(|row| encoded.row(*row as usize)).collect();
        self.emit(self.padded(side, alone.iter().map(|row| row.as_ref()))?, scope)
    }

    fn on_watermark(&mut self, watermark: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.watermark = self.watermark.max(watermark);
        let is_emitted = [self.is_outer(0), self.is_outer(1), true];
        while let Some((due, until_ms)) = self.due(scope)? {
            let mut released = Vec::new();
            for id in due {
                self.rows.change(id, |rows| {
                    for (side, is_emitted) in is_emitted.into_iter().enumerate() {
                        rows.evict(side, until_ms, |held| {
                            if is_emitted && !held.matched {
                                released.push((side, held));
                            }
                        });
                    }
                });
                self.rows.touch(id);
            }

            self.rows.settle();
            released.sort_by_key(|(side, held)| (if self.horizon_side.is_some() { 0 } else { *side }, held.until_ms));
            released.chunks(BATCH_ROWS).try_for_each(|rows| self.release(rows, scope))?;
        }
        Ok(())
    }

    /// How much older than the watermark an output row can be: a row is emitted only when its match arrives, or when no
    /// match can arrive any more. A held match can be older by the whole width of the interval.
    fn delay_ms(&self) -> u64 {
        let held_ms = self.horizon_side.map(|_| self.keep_ms[0].saturating_add(self.keep_ms[1]));
        self.keep_ms.into_iter().chain(held_ms).max().and_then(|keep_ms| u64::try_from(keep_ms).ok()).unwrap_or(0)
    }

    fn snapshot_watermark(&self) -> Option<i64> {
        Some(self.watermark)
    }

    fn restore_watermark(&mut self, watermark: i64) {
        self.watermark = watermark;
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.rows)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.rows)
    }

    fn untimely(&self) -> UntimelyRowCounts {
        self.untimely
    }
}

#[cfg(test)]
mod tests;
