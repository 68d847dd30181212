//! `MATCH_RECOGNIZE`: matches each key's rows, in arrival order, against a pattern.
//!
//! A run is a partial match. A match is held while an older run may still take priority over it, or the next row may
//! extend it. After that it is pending until its MEASURES are evaluated, which is done for many matches at once. A slot
//! is the small integer that identifies a key while its state is in memory.
//!
//! `rules` holds the pattern's transitions, and `runs` a key's state. If all conditions read only the current row,
//! runs are advanced in groups (`grouped_runs`), otherwise individually (`individual_runs`). `items` and `scalar`
//! evaluate conditions, and `measures` the output.

mod bounds_tree;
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

use super::batches::select_columns;
use super::keyed::{KeyedEntryState, decode_entry};
use super::row_format::RowFormat;
use super::state::AnyKeyedState;
use super::window_assign::read_timestamps_as_ms;
use super::{OperatorContext, PlanFacts, StreamOperator, TimeStatus, key_types};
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

/// The format version of the operator's checkpoint state. Version 1 stored each key's state differently and can still
/// be read.
const VERSION: u8 = 2;

/// The `MATCH_RECOGNIZE` operator, which matches each key's rows against a pattern.
pub struct MatchRecognizeOperator {
    plan: plan::Match,
    output: SchemaRef,
    automaton: PatternAutomaton,
    state: KeyedEntryState<PatternKeyState>,
    expressions: PatternExpressions,
    /// Encodes the sort key that orders rows with equal times.
    tie_format: Option<RowFormat>,
    pending_matches: PendingMatches,
    /// Keeps the output watermark from passing held matches. None if no downstream operator needs that.
    held_matches: Option<HeldMatches>,
}

impl MatchRecognizeOperator {
    pub fn new(
        plan: &plan::Match,
        input: &Schema,
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<MatchRecognizeOperator> {
        let tie_format = if plan.ties.is_empty() { None } else { Some(RowFormat::ordered(&plan.ties, input)) };

        Ok(MatchRecognizeOperator {
            output: output.to_arrow(),
            automaton: PatternAutomaton::new(plan),
            // No state TTL: as in Flink, a partial match lives as long as WITHIN allows.
            state: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, None)?,
            expressions: PatternExpressions::new(plan, input)?,
            tie_format: tie_format
                .transpose()
                .invalid(|| "rows cannot be sorted by these columns in MATCH_RECOGNIZE".into())?,
            plan: plan.clone(),
            pending_matches: PendingMatches::new(plan, input)?,
            held_matches: None,
        })
    }

    pub fn with_facts(mut self, facts: &PlanFacts<'_>) -> Self {
        let holds_watermark = facts.downstream.awaits_results && self.plan.time != TimeDomain::Processing;
        self.held_matches = holds_watermark.then(HeldMatches::new);
        self
    }

    /// Runs `update` on a key's state, adds the matches that it returns to the pending ones, and records the time of
    /// those that the key still holds.
    fn update_key_state(
        &mut self,
        slot: u32,
        now_ms: i64,
        update: impl FnOnce(&mut PatternKeyState, &PatternAutomaton, &mut PatternExpressions) -> Result<Vec<MatchPath>>,
    ) -> Result<()> {
        let had_held_match = self.state.entry(slot).has_held_match;
        let automaton = &self.automaton;
        let expressions = &mut self.expressions;
        self.state.update_entry(slot, |key_state| {
            key_state.prepare_for_matching(automaton, expressions, now_ms)?;
            let matches = update(key_state, automaton, expressions)?;
            self.pending_matches.add_completed_matches(slot, &key_state.rows, &matches);
            key_state.drop_unneeded_rows();
            Ok::<_, Error>(())
        })?;
        self.state.mark_maybe_empty(slot);

        self.track_held_matches(slot, had_held_match);
        Ok(())
    }

    /// Records the time of a key's earliest held match, or that it no longer holds one.
    #[inline]
    fn track_held_matches(&mut self, slot: u32, had_held_match: bool) {
        if let Some(held) = &mut self.held_matches
            && (had_held_match || self.state.entry(slot).has_held_match)
        {
            let mut key = Vec::new();
            self.state.keys().encode_key(slot, &mut key);
            held.record_held_time(&key, self.state.entry(slot).earliest_held_match_ms());
        }
    }

    fn restore_held_matches(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        const AFTER_ALL_KEYS: [u8; 32] = [0xff; 32];

        let Some(held) = &mut self.held_matches else { return Ok(()) };
        store.scan(&[], &AFTER_ALL_KEYS, &mut |key, value| {
            if let Some(key) = self.state.keys().strip_store_key_prefix(key)? {
                held.record_held_time(key, decode_entry::<PatternKeyState>(value)?.earliest_held_match_ms());
            }
            let should_continue = true;
            Ok(should_continue)
        })
    }

    fn emit_pending_matches(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        if self.pending_matches.is_empty() {
            return Ok(());
        }
        let (slots, measures) = self.pending_matches.drain_and_evaluate_measures(context.now_ms)?;
        let columns = [self.state.keys().export_key_columns(&slots)?, measures].concat();
        context.emit(&self.output, columns, "output of MATCH_RECOGNIZE")
    }

    /// Returns the indexes of the rows whose time is not NULL. They stay in arrival order, unless ORDER BY has more
    /// columns after the time (`plan.ties`).
    fn sort_rows_for_matching(&self, batch: &RecordBatch, times: &[Option<i64>]) -> Result<Vec<usize>> {
        let mut order: Vec<usize> = (0..batch.num_rows()).filter(|row| times[*row].is_some()).collect();
        if let Some(tie_format) = &self.tie_format {
            let columns: Vec<ArrayRef> = self.plan.ties.iter().map(|sort| batch.column(sort.column).clone()).collect();
            let ties = tie_format.encode(&columns, "cannot encode the sort key for rows of equal time")?;
            order.sort_by(|a, b| times[*a].cmp(&times[*b]).then_with(|| ties.row(*a).cmp(&ties.row(*b))));
        }
        Ok(order)
    }

    /// Ends the runs that exceed WITHIN, given that no row will arrive before `next_ms`, and emits the matches that
    /// this releases.
    fn expire_partial_matches(&mut self, next_ms: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        while let Some(due_slots) = self.state.next_due_slots(next_ms, context.store)? {
            for slot in due_slots {
                self.update_key_state(slot, context.now_ms, |key_state, automaton, _| {
                    key_state.expire_partial_matches(automaton, next_ms)
                })?;
                if self.pending_matches.is_full() {
                    self.emit_pending_matches(context)?;
                }
            }
            self.emit_pending_matches(context)?;
            self.state.remove_empty_keys();
        }
        Ok(())
    }

    fn needs_clock_ticks(&self) -> bool {
        self.plan.time == TimeDomain::Processing && self.plan.within_ms.is_some()
    }
}

impl StreamOperator for MatchRecognizeOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.state.on_clock(context.now_ms, context.store)?;
        let mut times = Vec::new();
        match self.plan.time {
            TimeDomain::Event { column } => read_timestamps_as_ms(batch.column(column), &mut times)?,
            TimeDomain::Processing => times.resize(batch.num_rows(), Some(context.now_ms)),
        }

        let keys = select_columns(&batch, &self.plan.keys);
        let slots = self.state.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;
        let now_ms = context.now_ms;
        let row_results = self.expressions.evaluate_row_conditions(batch.columns(), batch.num_rows(), now_ms)?;
        let encoded = self.expressions.encode_rows(&batch)?;

        for row in self.sort_rows_for_matching(&batch, &times)? {
            let Some(time_ms) = times[row] else { continue };
            // One bit for each pattern variable that the row may match.
            let variable_mask = row_results.variable_mask(row);
            // Fast path: the key has no partial pattern match and the row cannot start one.
            if !self.automaton.can_start_match(variable_mask) && self.state.entry(slots[row]).rows.is_empty() {
                continue;
            }

            let buffered_row = BufferedPatternRow { time_ms, variable_mask, bytes: encoded.row(row).as_ref().into() };
            self.update_key_state(slots[row], now_ms, |key_state, automaton, expressions| {
                let mut evaluator =
                    CurrentPatternRow { expressions, batch: &batch, row, row_results: &row_results, now_ms };
                key_state.process_row(automaton, buffered_row, &mut evaluator)
            })?;

            if self.pending_matches.is_full() {
                self.emit_pending_matches(context)?;
            }
        }

        self.emit_pending_matches(context)?;
        self.state.remove_empty_keys();
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        match self.plan.time {
            TimeDomain::Event { .. } => {
                // Rows at the watermark itself are late, so the next row is at least a millisecond after it.
                let next_ms = watermark.saturating_add(1);
                self.expire_partial_matches(next_ms, context)?;
                if let Some(held) = &mut self.held_matches {
                    held.advance_watermark(next_ms);
                }
                Ok(())
            }
            TimeDomain::Processing if watermark == END_OF_TIME => self.expire_partial_matches(END_OF_TIME, context),
            TimeDomain::Processing => Ok(()),
        }
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus {
            watermark_limit: self.held_matches.as_ref().map_or(i64::MAX, |held| held.watermark),
            has_processing_timers: self.needs_clock_ticks(),
            needs_clock_ticks: self.needs_clock_ticks(),
            ..TimeStatus::default()
        }
    }

    fn on_clock(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        self.state.on_clock(context.now_ms, context.store)?;
        if self.plan.time == TimeDomain::Processing {
            self.expire_partial_matches(context.now_ms, context)
        } else {
            Ok(())
        }
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.state.write_to_store(store)?;
        Ok(vec![VERSION])
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        if blobs.iter().any(|blob| !matches!(blob.as_slice(), [1..=VERSION])) {
            return Err(self.state.unknown_format_error());
        }
        self.restore_held_matches(store)?;
        let is_fresh_start = blobs.is_empty();
        self.state.restore(store, is_fresh_start)
    }

    fn memory_bytes(&self) -> usize {
        self.state.memory_bytes() + self.held_matches.as_ref().map_or(0, |held| held.memory_bytes)
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }
}
