//! `MATCH_RECOGNIZE`: matches each key's rows, in arrival order, against a pattern. A partial match is called a run.
//!
//! `rules` holds the pattern's transitions, and `runs` a key's state. If all conditions read only the current row,
//! runs are advanced in groups (`grouped_runs`), otherwise individually (`individual_runs`). `items` and `scalar`
//! evaluate conditions, and `measures` the output.

mod grouped_runs;
mod held_matches;
mod individual_runs;
mod items;
mod measures;
mod path_finder;
mod rows;
mod rules;
mod runs;
mod scalar;
mod stored;
#[cfg(test)]
mod tests;

use super::keyed::{KeyedEntryState, decode_entry};
use super::row_format::RowFormat;
use super::state::AnyKeyedState;
use super::window_assign::times_ms;
use super::{DownstreamState, OperatorContext, StreamOperator, key_types};
use crate::error::{Error, ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::keys::RowSelection;
use crate::state::KeyedStateStore;
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::plan::{self, TimeDomain};
use ef_proto::schema::Schema;
use held_matches::HeldMatches;
use items::{CurrentPatternRow, PatternExpressions};
use measures::PendingMatches;
use rows::{BufferedPatternRow, MatchPath};
use rules::PatternAutomaton;
use runs::PatternKeyState;

/// The format version of the operator's checkpoint state. Version 1 stored each key's state differently and can still be read.
const VERSION: u8 = 2;

/// The `MATCH_RECOGNIZE` operator, which matches each key's rows against a pattern.
pub struct MatchRecognizeOperator {
    plan: plan::Match,
    output: SchemaRef,
    rules: PatternAutomaton,
    rows: KeyedEntryState<PatternKeyState>,
    items: PatternExpressions,
    /// Encodes the sort key that orders rows with equal times.
    ties: Option<RowFormat>,
    matches: PendingMatches,
    /// None unless event time downstream waits for held-back matches.
    held: Option<HeldMatches>,
}

impl MatchRecognizeOperator {
    pub fn new(
        plan: &plan::Match,
        input: &Schema,
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<MatchRecognizeOperator> {
        let converter = (!plan.ties.is_empty()).then(|| RowFormat::ordered(&plan.ties, input)).transpose();
        Ok(MatchRecognizeOperator {
            output: output.to_arrow(),
            rules: PatternAutomaton::new(plan),
            // No state TTL: as in Flink, a partial match lives as long as WITHIN allows.
            rows: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, None)?,
            items: PatternExpressions::new(plan, input)?,
            ties: converter.invalid(|| "rows cannot be sorted by these columns in MATCH_RECOGNIZE".into())?,
            plan: plan.clone(),
            matches: PendingMatches::new(plan, input)?,
            held: None,
        })
    }

    /// Updates a key's partial matches and collects the resulting matches.
    fn change(
        &mut self,
        id: u32,
        now_ms: i64,
        change: impl FnOnce(&mut PatternKeyState, &PatternAutomaton, &mut PatternExpressions) -> Result<Vec<MatchPath>>,
    ) -> Result<()> {
        let was_awaited = self.rows.entry(id).is_awaited;
        let rules = &self.rules;
        let items = &mut self.items;
        self.rows.change(id, |runs| {
            runs.wake(rules, items, now_ms)?;
            let matches = change(runs, rules, items)?;
            self.matches.add(id, &runs.rows, &matches);
            runs.trim();
            Ok::<_, Error>(())
        })?;
        self.rows.touch(id);

        if let Some(held) = &mut self.held
            && (was_awaited || self.rows.entry(id).is_awaited)
        {
            let mut key = Vec::new();
            self.rows.keys().encode(id, &mut key);
            held.record(&key, self.rows.entry(id).held_since_ms());
        }
        Ok(())
    }

    fn restore_held_matches(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let Some(held) = &mut self.held else { return Ok(()) };
        store.scan(&[], &[0xff; 32], &mut |key, value| {
            if let Some(key) = self.rows.keys().of_store_key(key)? {
                held.record(key, decode_entry::<PatternKeyState>(value)?.held_since_ms());
            }
            Ok(true)
        })
    }

    fn emit(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        if self.matches.is_empty() {
            return Ok(());
        }
        let (ids, measures) = self.matches.take(scope.now_ms)?;
        let columns = [self.rows.keys().export(&ids)?, measures].concat();
        scope.emit(&self.output, columns, "output of MATCH_RECOGNIZE")
    }

    /// Returns the indexes of a batch's rows in processing order.
    fn in_order(&self, batch: &RecordBatch, times: &[Option<i64>]) -> Result<Vec<usize>> {
        let mut order: Vec<usize> = (0..batch.num_rows()).filter(|row| times[*row].is_some()).collect();
        if let Some(converter) = &self.ties {
            let columns: Vec<ArrayRef> = self.plan.ties.iter().map(|by| batch.column(by.column).clone()).collect();
            let ties = converter.encode(&columns, "cannot encode the sort key for rows of equal time")?;
            order.sort_by(|a, b| times[*a].cmp(&times[*b]).then_with(|| ties.row(*a).cmp(&ties.row(*b))));
        }
        Ok(order)
    }

    /// Advances time without a row: no row will arrive before `next_ms`.
    fn expire(&mut self, next_ms: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        while let Some(due) = self.rows.due(next_ms, scope.store)? {
            for id in due {
                self.change(id, scope.now_ms, |runs, rules, _| runs.expire(rules, next_ms))?;
                if self.matches.is_full() {
                    self.emit(scope)?;
                }
            }
            self.emit(scope)?;
            self.rows.settle();
        }
        Ok(())
    }
}

impl StreamOperator for MatchRecognizeOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.rows.on_clock(scope.now_ms, scope.store)?;
        let mut times = Vec::new();
        match self.plan.time {
            TimeDomain::Event { column } => times_ms(batch.column(column), &mut times)?,
            TimeDomain::Processing => times.resize(batch.num_rows(), Some(scope.now_ms)),
        }

        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        let ids = self.rows.find(&keys, RowSelection::All(batch.num_rows()), scope.store)?;
        let now_ms = scope.now_ms;
        let simple = self.items.simple(batch.columns(), batch.num_rows(), now_ms)?;
        let encoded = self.items.encode(&batch)?;

        for row in self.in_order(&batch, &times)? {
            let Some(time_ms) = times[row] else { continue };
            let fits = simple.bits(row);
            // Fast path: the key has no partial pattern match and the row cannot start one.
            if !self.rules.begins(fits) && self.rows.entry(ids[row]).rows.is_empty() {
                continue;
            }

            let next = BufferedPatternRow { time_ms, fits, bytes: encoded.row(row).as_ref().into() };
            self.change(ids[row], now_ms, |runs, rules, items| {
                runs.step(rules, next, &mut CurrentPatternRow { items, batch: &batch, row, simple: &simple, now_ms })
            })?;

            if self.matches.is_full() {
                self.emit(scope)?;
            }
        }

        self.emit(scope)?;
        self.rows.settle();
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        match self.plan.time {
            TimeDomain::Event { .. } => {
                let next_ms = watermark.saturating_add(1);
                self.expire(next_ms, scope)?;
                self.held.iter_mut().for_each(|held| held.advance(next_ms));
                Ok(())
            }
            TimeDomain::Processing if watermark == END_OF_TIME => self.expire(END_OF_TIME, scope),
            TimeDomain::Processing => Ok(()),
        }
    }

    fn watermark_limit(&self) -> i64 {
        self.held.as_ref().map_or(i64::MAX, |held| held.watermark)
    }

    fn set_downstream(&mut self, downstream: DownstreamState) {
        self.held = (downstream.awaits_results && self.plan.time != TimeDomain::Processing).then(HeldMatches::new);
    }

    fn on_clock(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.rows.on_clock(scope.now_ms, scope.store)?;
        if self.plan.time == TimeDomain::Processing { self.expire(scope.now_ms, scope) } else { Ok(()) }
    }

    fn has_processing_timers(&self) -> bool {
        self.clocked()
    }

    fn clocked(&self) -> bool {
        self.plan.time == TimeDomain::Processing && self.plan.within_ms.is_some()
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.rows.write(store)?;
        Ok(vec![VERSION])
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        if blobs.iter().any(|blob| !matches!(blob.as_slice(), [1..=VERSION])) {
            return Err(self.rows.unknown_form());
        }
        self.restore_held_matches(store)?;
        self.rows.restore(store, blobs.is_empty())
    }

    fn memory_bytes(&self) -> usize {
        self.rows.memory_bytes() + self.held.as_ref().map_or(0, |held| held.memory_bytes)
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.rows)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.rows)
    }
}
