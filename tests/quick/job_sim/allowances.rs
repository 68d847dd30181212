//! Where correct behaviour leaves some freedom. Each allowance names the page of the manual that grants it.

use crate::query::{JoinType, Query, Step, Table, Window};
use crate::scenario::{Event, Feature, Scenario};
use ef_proto::plan::{OperatorKind, Plan};

/// Floating-point sums depend on the order of their rows in the last digits.
pub fn are_close(found: f64, expected: f64) -> bool {
    found.is_nan() && expected.is_nan() || (found - expected).abs() <= 1e-9 * expected.abs().max(1.0)
}

/// settings.md: with a TTL, operators "clear the state of keys that are idle this long. Regular joins expire rows after
/// this time". Pauses repeat the rows of live tables, and joins get a hint. These steps still leave keys idle.
pub fn may_expire(query: &Query) -> bool {
    let silences_keys = |step: Step| {
        step.needs_event_time() && step != Step::LastRow
            || matches!(step, Step::Scan(Table::File) | Step::Values(_) | Step::Distinct)
    };
    let expires_itself = matches!(
        query.0,
        Step::Join(JoinType::Semi | JoinType::Anti)
            | Step::FilteredJoin(JoinType::Semi | JoinType::Anti)
            | Step::FirstRow
            | Step::FirstArrival
            | Step::NullSafeJoin(JoinType::Semi | JoinType::Anti)
            | Step::SetOperation { .. }
            | Step::NotIn
            | Step::AboveMean
            | Step::ClockWindow
            | Step::RuleJoin(_)
            | Step::TemporalJoin(_)
            | Step::VersionJoin(_)
    );

    // A lookup join stores rows, as a regular join does, but has no hint.
    let stores_lookups = matches!(query.0, Step::LookupJoin(_)) && query.any(|step| !step.is_row_wise());

    stores_lookups || expires_itself || query.1.iter().any(|input| input.any(silences_keys) || may_expire(input))
}

/// sql.md: "With `0 s`, state never expires". So a table may be idle if only joins with that hint read it.
pub fn keeps_idle_keys(query: &Query) -> bool {
    matches!(query.0, Step::Join(_) | Step::Enrich(_)) && query.1.iter().all(|input| input.1.is_empty())
}

/// settings.md: "Non-windowed `GROUP BY` and `ROW_NUMBER` clear the state of keys that are idle this long". After a longer
/// pause, these queries start from scratch.
pub fn expires_as_a_whole(Query(step, inputs): &Query) -> bool {
    let expires =
        matches!(step, Step::Group(_) | Step::Distinct | Step::Regress | Step::RunningSum | Step::RunningRank)
            || matches!(step, Step::TopN { .. } | Step::TopTies { .. } | Step::LastRow | Step::LastArrival);
    expires && inputs[0].is_local()
}

/// event-time.md: "A row is late if the last window it belongs to has already been emitted", which depends on scheduling.
/// "A session that closed during the pause stays closed". time-series.md: gaps are filled while the input is idle.
pub fn depends_on_timing(scenario: &Scenario, query: &Query) -> bool {
    let hides_overtaken_rows = |step| match step {
        Step::Window(window, _) | Step::WindowTotal(window, _) | Step::WindowRows(window) => window.overlaps(),
        Step::TemporalJoin(_) | Step::HopJoin(_) => true,
        // A punctual row follows the newer ones that were released in a pause.
        _ => step.sorts_by_time() && scenario.has(Feature::Backlog),
    };
    let follows_idle_time = |step: Step| step.fills_gaps() || matches!(step, Step::VersionJoin(_));

    may_have_late_rows(scenario) && query.any(Step::needs_event_time) && !has_exact_lateness(scenario, query)
        || scenario.has(Feature::IdleTimeout) && query.any(follows_idle_time)
        || may_be_overtaken(scenario, query) && query.any(hides_overtaken_rows)
}

/// event-time.md: "In a bounded table, out-of-order rows are not late", but "when an unsampled source pauses, the watermark
/// catches up after one second". In `batch` mode it never does.
pub fn may_have_late_rows(scenario: &Scenario) -> bool {
    let pauses = scenario.events.iter().any(|event| matches!(event, Event::Pause(_)));
    scenario.has(Feature::LateRows) && (!waits_for_all_rows(scenario) || pauses && !scenario.has(Feature::BatchMode))
}

fn waits_for_all_rows(scenario: &Scenario) -> bool {
    scenario.has(Feature::Bounded) && !scenario.has(Feature::StreamingMode)
}

/// event-time.md: "the watermark ignores a partition that is idle". Results that a window holds for an idle table can
/// then be late where they meet another table. They are counted.
pub fn may_be_overtaken(scenario: &Scenario, query: &Query) -> bool {
    let meets_held_rows = |query: &&Query| {
        let mut scans: Vec<Step> = query.list_subqueries().iter().filter(|it| it.1.is_empty()).map(|it| it.0).collect();
        scans.dedup();
        query.1.len() == 2
            && scans.len() > 1
            && query.1.iter().any(|input| input.any(|step| step.needs_event_time() && !step.sorts_by_time()))
    };
    // sql.md: "In a pause, windows do not wait for a held-back match".
    let reads_held_matches = query.1.iter().any(|input| input.any(|step| matches!(step, Step::Echo | Step::Match(_))));
    let refuses_backlog =
        scenario.has(Feature::Backlog) && query.any(Step::needs_event_time) && !accepts_backlog(query);

    scenario.has(Feature::IdleTimeout)
        && (reads_held_matches || refuses_backlog || query.list_subqueries().iter().any(meets_held_rows))
}

/// event-time.md: "A window that was emitted during the pause is emitted again, complete, if it received new rows".
pub fn may_repeat_windows(scenario: &Scenario, query: &Query) -> bool {
    scenario.has(Feature::IdleTimeout) && query.any(Step::aggregates_windows)
}

/// event-time.md: "a row is late if the watermark of the preceding rows in its partition has closed its window".
pub fn has_exact_lateness(scenario: &Scenario, query: &Query) -> bool {
    let Some(step) = query.find_late_row_filter() else { return false };

    // A bounded source holds a late row back until the other partitions have closed its window too.
    let ignores_other_partitions = scenario.has(Feature::StreamingMode)
        && matches!(step, Step::Window(window, _) if window != Window::Session)
        && (scenario.has(Feature::StoredWatermarks) || !scenario.has_restarts());
    let has_one_watermark =
        (scenario.partitions == 1 || ignores_other_partitions) && scenario.is_serial() && !scenario.has(Feature::Tiers);

    has_one_watermark && !scenario.has(Feature::IdleTimeout) && !waits_for_all_rows(scenario)
}

/// event-time.md: "a partition without rows holds back the watermark: event time stalls until its next row". After a restart,
/// that is true of every partition and subtask.
pub fn may_lag(scenario: &Scenario, query: &Query) -> bool {
    let keeps_watermark = scenario.is_serial()
        && (scenario.partitions == 1 || scenario.has(Feature::StoredWatermarks) && !scenario.has(Feature::Tiers));
    waits_for_all_rows(scenario) || scenario.has_restarts() && !(keeps_watermark && query.list_tables().len() == 1)
}

/// event-time.md: "If `efctl explain` shows a separate `WindowAssign`, a row is counted once for each of its closed windows".
pub fn counts_late_rows_per_window(plan: &Plan) -> bool {
    plan.operators.iter().any(|operator| matches!(operator.kind, OperatorKind::WindowAssign(_)))
}

/// event-time.md: "Emitting windows during a pause never makes rows late", except in sessions and windows that feed others.
pub fn accepts_backlog(Query(step, inputs): &Query) -> bool {
    matches!(step, Step::Window(window, _) if *window != Window::Session) && inputs[0].is_local()
}
