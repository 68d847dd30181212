//! Compares one sink with the recomputed result of its query.

mod timeliness;

use crate::checks::{Checked, Failure, Violation, find_difference, read_sink};
use crate::edits::{Expectation, SinkHistory};
use crate::inputs::Inputs;
use crate::oracle::Sources;
use crate::query::{Query, Row, Step, Table, Window};
use crate::scenario::{Feature, Insert, Job, Scenario};
use crate::sink::SinkChange;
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
    /// Whether the job has ended, and has counted no row as late.
    pub has_no_late_rows: bool,
}

impl SinkCheck<'_> {
    /// Checks that the sink has its whole result. `run_plainly` gives that where the oracle cannot.
    pub fn check_contents(&self, when: &str, run_plainly: impl FnOnce() -> Checked<Vec<Row>>) -> Checked {
        let Insert { sink, query, .. } = self.insert;
        let fail = |difference: String| Err(Failure(Violation::Result, format!("sink{sink} {when}: {difference}")));
        let skipped = match self.history.expectation {
            Expectation::AllRows => 0,
            Expectation::RowsSince(writes) => writes,
            Expectation::Unknown => return self.find_wrong_later_result().map_or(Ok(()), fail),
        };
        let has_all_rows = self.history.expectation == Expectation::AllRows;
        let starts_over = self.history.has_expired && !self.scenario.has(Feature::Edits);
        let is_complete = (has_all_rows || starts_over) && !self.fills_pauses();

        let changes = lock(self.committed).clone();
        let first = changes.iter().take_while(|change| starts_over && change.row.arrival <= skipped).count();
        let contents = read_sink(&changes[first..], self.insert, self.job.omits_x)?;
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
            // A plain run would apply the last rules, versions and filters to all rows.
            None if query.any(Step::reads_current_version) || self.scenario.has(Feature::InputEdits) => return Ok(()),
            None if !has_all_rows || self.fills_pauses() || allowances::depends_on_timing(self.scenario, query) => {
                return Ok(());
            }
            None => run_plainly()?,
        };
        if let Some(rows) = contents.values().find(|rows| is_complete && self.is_repeated_in_vain(rows, &expected)) {
            return fail(format!("emitted again without a new row: {rows:?}"));
        }
        find_difference(contents, &expected, is_complete).map_or(Ok(()), fail)
    }

    /// The sink's final rows, if they are the same for every schedule.
    pub fn recompute_exactly(&self) -> Option<Vec<Row>> {
        let may_be_late = allowances::may_be_overtaken(self.scenario, &self.insert.query);
        if may_be_late || self.depends_on_timing() || self.fills_pauses() { None } else { self.recompute(0) }
    }

    /// Describes a result that contradicts [`SinkHistory::exact_since`].
    fn find_wrong_later_result(&self) -> Option<String> {
        let is_determined = !self.depends_on_timing() && !self.scenario.has(Feature::Ttl);
        let since = self.history.exact_since.filter(|_| is_determined)?;

        let mut changes = lock(self.committed).clone();
        changes.retain(|change| change.row.arrival > since);
        let contents = read_sink(&changes, self.insert, self.job.omits_x).ok()?;

        let mut expected = self.recompute(0)?;
        expected.retain(|row| contents.contains_key(&row.id));
        find_difference(contents, &expected, true)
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

    /// The number of late rows, if the manual determines it.
    pub fn count_late_rows(&self) -> Option<u64> {
        let query = &self.insert.query;
        let step = query.find_late_row_filter().filter(|_| allowances::has_exact_lateness(self.scenario, query))?;
        // A deduplication does not count a row that it would have dropped anyway.
        (step != Step::FirstRow && !self.scenario.has_union())
            .then(|| oracle::count_late_rows(step, self.read_table(query.list_tables()[0], &(0..usize::MAX))))
    }

    /// Whether a partition that the query reads has been silent for the idle timeout.
    fn may_have_idled(&self) -> bool {
        let Some(timeout_ms) = self.scenario.idle_timeout_ms() else { return false };
        let silence_ms = |table| lock(self.inputs).find_longest_silence_ms(table, self.scenario.partitions);
        self.insert.query.list_tables().into_iter().any(|table| silence_ms(table) >= timeout_ms)
    }

    /// Whether a time-series function may have carried its values beyond the table's latest time.
    fn fills_pauses(&self) -> bool {
        self.insert.query.any(Step::fills_gaps) && (self.may_have_idled() || self.job.excluded_value.is_some())
    }

    fn depends_on_timing(&self) -> bool {
        let has_lost_watermark =
            self.history.expectation != Expectation::AllRows && self.insert.query.any(Step::needs_event_time);
        let includes_all_rows =
            self.has_no_late_rows && allowances::includes_or_counts_rows(self.scenario, &self.insert.query);
        allowances::depends_on_timing(self.scenario, &self.insert.query) && !includes_all_rows
            || self.scenario.has(Feature::LateRows) && (has_lost_watermark || !self.history.earlier_inputs.is_empty())
    }

    fn read_table(&self, table: Table, writes: &Range<usize>) -> Vec<Row> {
        let drops_late_rows = allowances::has_exact_lateness(self.scenario, &self.insert.query);
        let first_write = if self.history.new_tables.contains(&table) { 0 } else { writes.start };
        let rows = lock(self.inputs).read_table(table, self.job, &(first_write..writes.end));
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
            read_rollout: &|write| lock(self.inputs).read_rollout(write),
            module: self.job.module,
            filter_offset: self.job.filter_offset,
        };
        let evaluate = |query: &Query, writes: Range<usize>| {
            oracle::evaluate(query, &Sources { read_table: &|table| self.read_table(table, &writes), ..no_tables })
        };

        let mut rows = if self.history.earlier_inputs.is_empty() {
            evaluate(query, skipped..usize::MAX)?
        } else {
            let mut rows = Vec::new();
            for (input, until) in self.history.earlier_inputs.iter().chain([&(query.1[0].clone(), usize::MAX)]) {
                rows.extend(evaluate(input, skipped..*until)?);
                skipped = skipped.max(*until);
            }
            oracle::apply_step(query.0, rows, Vec::new(), &no_tables)
        };
        if self.fills_pauses() {
            let latest =
                self.read_table(query.list_tables()[0], &(0..usize::MAX)).iter().filter_map(|row| row.ts).max();
            rows.retain(|row| row.ts < latest);
        }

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
