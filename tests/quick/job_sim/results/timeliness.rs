//! Checks that the results in a sink are neither early nor overdue.

use super::SinkCheck;
use crate::allowances;
use crate::checks::{Checked, Violation, find_difference, read_sink, require};
use crate::edits::Expectation;
use crate::query::{Query, Row, Step, Table};
use crate::scenario::{Feature, Insert};
use ef_worker::connector::sync::lock;

/// How long a task may take to notice that a timeout has passed.
const REACTION_MS: i64 = 1_000;
/// event-time.md: event time follows the clock once the input is idle "for at least two seconds".
const SILENCE_MS: i64 = 2_000;

impl SinkCheck<'_> {
    /// Checks that the sink has the results that event time has completed, and no window that is still open.
    pub fn check_timeliness(&self) -> Checked {
        let Insert { sink, query, .. } = self.insert;
        let is_known =
            self.history.expectation == Expectation::AllRows && !self.scenario.has_union() && !self.depends_on_timing();
        let Some(delay_ms) = find_delay_ms(query).filter(|_| is_known) else { return Ok(()) };

        let contents = read_sink(&lock(self.committed), self.insert, self.job.omits_x)?;
        let latest_ms = self.find_latest_event_time();
        let is_early = |row: &&Row| match query.0 {
            Step::Window(..) | Step::WindowTotal(..) => row.ts > latest_ms,
            // event-time.md: "Rows exactly at the watermark are emitted as soon as there is nothing more to read".
            Step::Over(..) | Step::Process => row.ts.map(|ts| ts - 1) > latest_ms,
            _ => false,
        };
        let early = contents.values().flatten().find(is_early);
        require(early.is_none(), Violation::Watermark, || {
            format!("sink{sink} has {early:?} at the event time {latest_ms:?}")
        })?;

        let Some(reached_ms) = self.find_earliest_event_time() else { return Ok(()) };
        let includes_watermark = matches!(query.0, Step::Over(..) | Step::Lag | Step::Numbering)
            && query.1[0].1.is_empty()
            && !self.scenario.has(Feature::Tiers)
            && !self.scenario.has_restarts();
        let delay_ms = delay_ms - i64::from(includes_watermark);

        let mut due = self.recompute(0).unwrap_or_default();
        due.retain(|row| row.ts.is_some_and(|ts| ts + delay_ms <= reached_ms));
        let difference = find_difference(contents, &due, false);
        require(difference.is_none(), Violation::Progress, || {
            format!("sink{sink} at the event time {reached_ms}: {difference:?}")
        })
    }

    /// The watermark and the silence of each partition that the query reads.
    fn list_partitions(&self) -> Vec<(Option<i64>, i64)> {
        lock(self.inputs).list_partitions(&self.insert.query.list_tables(), self.scenario.partitions)
    }

    /// The furthest that the query's event time may have advanced.
    fn find_latest_event_time(&self) -> Option<i64> {
        if !self.may_have_idled() {
            // A site's own windows do not wait for other sites.
            let watermarks = self.list_partitions().into_iter().map(|(watermark, _)| watermark);
            return if self.scenario.has(Feature::SiteKey) { watermarks.max()? } else { watermarks.min()? };
        }

        if self.scenario.has(Feature::SiteKey) {
            return lock(self.inputs).find_furthest_site_time(&self.insert.query.list_tables());
        }

        // Each operator follows the clock while its own tables are idle.
        let subqueries = self.insert.query.list_subqueries().into_iter().filter(|query| query.0.needs_event_time());
        subqueries.map(|query| lock(self.inputs).find_furthest_idle_time(&query.list_tables())).max()?
    }

    /// The event time that the query must have reached.
    fn find_earliest_event_time(&self) -> Option<i64> {
        let query = &self.insert.query;
        let partitions = self.list_partitions();
        let watermarks = partitions.iter().map(|(watermark, _)| *watermark);
        let silent_ms = partitions.iter().map(|(_, silent_ms)| *silent_ms).min()? - REACTION_MS;
        if allowances::may_lag(self.scenario, query, silent_ms, lock(self.inputs).writes) {
            return None;
        }

        let Some(timeout_ms) = self.scenario.idle_timeout_ms().filter(|_| self.may_have_idled()) else {
            return watermarks.min()?;
        };
        if !allowances::has_exact_idleness(self.scenario, query) {
            return None;
        }

        let active = partitions.iter().filter(|(_, silent_ms)| *silent_ms < timeout_ms + REACTION_MS);
        if let Some(watermark) = active.map(|(watermark, _)| *watermark).min() {
            return watermark;
        }

        let silent_ms = silent_ms - allowances::find_uncounted_silence_ms(self.scenario, query);
        let follows_clock = silent_ms >= SILENCE_MS + REACTION_MS
            && (query.0.aggregates_windows() || query.0.fills_gaps() || query.0 == Step::Process);
        Some(watermarks.max()?? + if follows_clock { silent_ms - REACTION_MS } else { 0 })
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
        Step::SeriesTotal => return None,
        Step::Interpolate => 3_001,
        // A counter's reading on a boundary counts toward the earlier window.
        _ if step.fills_gaps() => 2,
        _ if step.is_row_wise() || step.sorts_by_time() => 0,
        _ => return None,
    };
    inputs.iter().try_fold(own_ms, |total_ms, input| Some(total_ms + find_delay_ms(input)?))
}
