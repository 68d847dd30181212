//! Compares one sink with the recomputed result of its query.

use crate::checks::{Checked, Failure, Violation, find_difference, read_sink, require};
use crate::connectors::SinkChange;
use crate::edits::{Expectation, SinkHistory};
use crate::inputs::Inputs;
use crate::oracle::Sources;
use crate::query::{Query, Row, Step, Table, Window};
use crate::scenario::{Feature, Insert, Job, Scenario};
use crate::{allowances, oracle};
use ef_worker::connector::sync::lock;
use std::ops::Range;
use std::sync::Mutex;

pub struct SinkCheck<'a> {
    pub scenario: &'a Scenario,
    pub job: &'a Job,
    pub insert: &'a Insert,
    pub history: &'a SinkHistory,
    pub inputs: &'a Mutex<Inputs>,
    pub committed: &'a Mutex<Vec<SinkChange>>,
}

impl SinkCheck<'_> {
    /// Checks that the sink has its whole result. `run_plainly` gives that where the oracle cannot.
    pub fn check_contents(&self, when: &str, run_plainly: impl FnOnce() -> Checked<Vec<Row>>) -> Checked {
        let Insert { sink, query, .. } = self.insert;
        let fail = |difference: String| Err(Failure(Violation::Result, format!("sink{sink} {when}: {difference}")));
        let skipped = match self.history.expectation {
            Expectation::AllRows => 0,
            Expectation::RowsSince(writes) => writes,
            Expectation::Unknown => return Ok(()),
        };
        let is_complete = self.history.expectation == Expectation::AllRows;

        let contents = read_sink(&lock(self.committed), self.insert, self.job.omits_x)?;
        let may_repeat = !is_complete || allowances::may_repeat_windows(self.scenario, query);
        if let Some(rows) = contents.values().find(|rows| rows.len() > 1 && !may_repeat) {
            return fail(format!("duplicates {rows:?}"));
        }
        if self.depends_on_timing() {
            return Ok(());
        }

        for row in self.recompute_extra().unwrap_or_default() {
            let found = contents.get(&row.id).and_then(|rows| rows.last());
            if found.is_some_and(|found| found.extra != row.extra) {
                return fail(format!("expected the extra aggregate {:?}, found {found:?}", row.extra));
            }
        }

        let expected = match self.recompute(skipped) {
            Some(rows) => rows,
            // A plain run would join all rows with the last rules.
            None if !is_complete || query.any(|step| matches!(step, Step::RuleJoin(_))) => return Ok(()),
            None => run_plainly()?,
        };
        if let Some(rows) = contents.values().find(|rows| is_complete && self.is_repeated_in_vain(rows, &expected)) {
            return fail(format!("emitted again without a new row: {rows:?}"));
        }
        find_difference(contents, &expected, is_complete).map_or(Ok(()), fail)
    }

    /// Whether a window's last result follows an earlier one that had all rows of that window already.
    fn is_repeated_in_vain(&self, results: &[Row], expected: &[Row]) -> bool {
        let Query(step, inputs) = &self.insert.query;
        let [.., earlier, _] = results else { return false };

        // Other steps and links may hold a row back.
        let gets_rows_at_once = matches!(step, Step::Window(..))
            && inputs[0].keeps_arrival_order()
            && self.history.earlier_inputs.is_empty()
            && !self.scenario.has(Feature::Tiers);
        let has_times = !self.scenario.has(Feature::CoarseSinks);
        gets_rows_at_once
            && has_times
            && expected.iter().all(|row| row.ts != earlier.ts || row.arrival < earlier.arrival)
    }

    /// Checks that the sink has the results that the watermark has completed, and no window that is still open.
    pub fn check_timeliness(&self) -> Checked {
        let Insert { sink, query, .. } = self.insert;
        let is_known =
            self.history.expectation == Expectation::AllRows && !self.may_have_idled() && !self.depends_on_timing();
        let Some(delay_ms) = find_delay_ms(query).filter(|_| is_known) else { return Ok(()) };

        let watermark = query
            .list_tables()
            .into_iter()
            .map(|table| lock(self.inputs).find_watermark(table, self.scenario.partitions))
            .min()
            .flatten();
        let contents = read_sink(&lock(self.committed), self.insert, self.job.omits_x)?;
        let is_early = |row: &&Row| match query.0 {
            Step::Window(..) | Step::WindowTotal(..) => row.ts > watermark,
            // event-time.md: "Rows exactly at the watermark are emitted as soon as there is nothing more to read".
            Step::Over(..) => row.ts.map(|ts| ts - 1) > watermark,
            _ => false,
        };
        let early = contents.values().flatten().find(is_early);
        require(early.is_none(), Violation::Watermark, || {
            format!("sink{sink} has {early:?} at the watermark {watermark:?}")
        })?;
        if allowances::may_lag(self.scenario, query) {
            return Ok(());
        }

        let includes_watermark = matches!(query.0, Step::Over(..) | Step::Lag | Step::Numbering)
            && query.1[0].1.is_empty()
            && !self.scenario.has(Feature::Tiers)
            && !self.scenario.has_restarts();
        let delay_ms = delay_ms - i64::from(includes_watermark);

        let mut due = self.recompute(0).unwrap_or_default();
        due.retain(|row| row.ts.is_some_and(|ts| Some(ts + delay_ms) <= watermark));
        let difference = find_difference(contents, &due, false);
        require(difference.is_none(), Violation::Progress, || {
            format!("sink{sink} at the watermark {watermark:?}: {difference:?}")
        })
    }

    /// The number of late rows, if the manual determines it.
    pub fn count_late_rows(&self) -> Option<u64> {
        let query = &self.insert.query;
        let step = query.find_late_row_filter().filter(|_| allowances::has_exact_lateness(self.scenario, query))?;
        // A deduplication does not count a row that it would have dropped anyway.
        (step != Step::FirstRow)
            .then(|| oracle::count_late_rows(step, self.read_table(query.list_tables()[0], &(0..usize::MAX))))
    }

    /// Whether a partition that the query reads has been silent for the idle timeout.
    fn may_have_idled(&self) -> bool {
        let Some(timeout_ms) = self.scenario.idle_timeout_ms() else { return false };
        let silence_ms = |table| lock(self.inputs).find_longest_silence_ms(table, self.scenario.partitions);
        self.insert.query.list_tables().into_iter().any(|table| silence_ms(table) >= timeout_ms)
    }

    fn depends_on_timing(&self) -> bool {
        let has_lost_watermark =
            self.history.expectation != Expectation::AllRows && self.insert.query.any(Step::needs_event_time);
        allowances::depends_on_timing(self.scenario, &self.insert.query)
            || self.scenario.has(Feature::LateRows) && (has_lost_watermark || !self.history.earlier_inputs.is_empty())
    }

    fn read_table(&self, table: Table, writes: &Range<usize>) -> Vec<Row> {
        let drops_late_rows = allowances::has_exact_lateness(self.scenario, &self.insert.query);
        let rows = lock(self.inputs).read_table(table, self.job, writes);
        rows.into_iter().map(|row| Row { watermark: row.watermark.filter(|_| drops_late_rows), ..row }).collect()
    }

    /// The result without the rows of the first `skipped` writes.
    fn recompute(&self, mut skipped: usize) -> Option<Vec<Row>> {
        let query = &self.insert.query;
        let read_rules = |write| lock(self.inputs).read_rules(write);
        let no_tables = Sources {
            read_table: &|_| Vec::new(),
            read_rules: &read_rules,
            read_versions: &|| lock(self.inputs).versions.clone(),
            module: self.job.module,
            filter_offset: self.job.filter_offset,
        };
        let evaluate = |query: &Query, writes: Range<usize>| {
            oracle::evaluate(query, &Sources { read_table: &|table| self.read_table(table, &writes), ..no_tables })
        };

        let rows = if self.history.earlier_inputs.is_empty() {
            evaluate(query, skipped..usize::MAX)?
        } else {
            let mut rows = Vec::new();
            for (input, until) in self.history.earlier_inputs.iter().chain([&(query.1[0].clone(), usize::MAX)]) {
                rows.extend(evaluate(input, skipped..*until)?);
                skipped = skipped.max(*until);
            }
            oracle::apply_step(query.0, rows, Vec::new(), &no_tables)
        };
        let select_columns = |row: Row| match self.scenario.has(Feature::CoarseSinks) {
            true => Row { k: Some(0), v: row.v.map(|v| v % 2), x: None, ts: None, ..row },
            false => Row { x: row.x.filter(|_| !self.job.omits_x), ..row },
        };
        Some(rows.into_iter().map(select_columns).collect())
    }

    /// The rows whose extra aggregate is known.
    fn recompute_extra(&self) -> Option<Vec<Row>> {
        let query = &self.insert.query;
        let since = self
            .history
            .extra_since
            .filter(|_| matches!(query.0, Step::Group(_) | Step::Window(..) | Step::CounterIncrease { .. }))?;
        let needs_all_rows = query
            .any(|step| matches!(step, Step::Scan(Table::File) | Step::Values(_) | Step::Window(Window::Session, _)));
        if since > 0 && needs_all_rows { None } else { self.recompute(since) }
    }
}

/// How far the watermark may have to pass a result's time before it is emitted. None if event time does not decide that.
fn find_delay_ms(Query(step, inputs): &Query) -> Option<i64> {
    let own_ms = match step {
        Step::Scan(Table::File) | Step::Values(_) => return None,
        // A match may wait for older partial matches.
        Step::Match(pattern) if !pattern.has_time_limit => return None,
        Step::Echo | Step::Match(_) => 6_000,
        // From the first to the last millisecond of a window.
        Step::HopJoin(_) => 5_999,
        _ if step.ranks_windows() || matches!(step, Step::WindowJoin(_)) => 1_999,
        _ if step.is_interval_join() && !inputs.iter().any(|input| input.any(|step| step == Step::FirstRow)) => 4_000,
        Step::Window(..) | Step::WindowTotal(..) => 0,
        _ if step.is_row_wise() || step.sorts_by_time() => 0,
        _ => return None,
    };
    inputs.iter().try_fold(own_ms, |total_ms, input| Some(total_ms + find_delay_ms(input)?))
}
