//! Where correct behaviour leaves some freedom. Each allowance names the page of the manual that grants it.

use crate::inputs::SLOW_FILE_MS;
use crate::query::{Frame, JoinType, Learner, Query, Step, Table, Window};
use crate::scenario::{Edit, Event, Feature, Job, Scenario};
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
            // Another version gives a repeated row another value.
            || step == Step::VersionedScore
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
            | Step::EndTimes
    );

    // A lookup join stores rows, as a regular join does, but has no hint.
    let stores_lookups = query.0.is_lookup() && query.any(|step| !step.is_row_wise());

    stores_lookups || expires_itself || query.1.iter().any(|input| input.any(silences_keys) || may_expire(input))
}

/// sql.md: "With `0 s`, state never expires". So a table may be idle if only joins with that hint read it.
pub fn keeps_idle_keys(query: &Query) -> bool {
    matches!(query.0, Step::Join(_) | Step::Enrich(_)) && query.1.iter().all(|input| input.1.is_empty())
}

/// settings.md: "Non-windowed `GROUP BY` and `ROW_NUMBER` clear the state of keys that are idle this long". After a longer
/// pause, these queries start from scratch.
pub fn expires_as_a_whole(scenario: &Scenario, Query(step, inputs): &Query) -> bool {
    let expires = match step {
        Step::Join(_) | Step::FilteredJoin(_) | Step::NullSafeJoin(_) => scenario.has(Feature::Expiry),
        Step::Group(_) | Step::Distinct | Step::Rollup | Step::RunningSum | Step::RunningRank => true,
        Step::TopN { .. } | Step::TopTies { .. } | Step::TopCounts | Step::TopSum { .. } | Step::Limit => true,
        Step::LastRow | Step::LastArrival | Step::FirstArrival | Step::ArrivalOver(_) => true,
        Step::Regress
        | Step::ArrivalProcess
        | Step::Outputs(Learner::ControlChart | Learner::Novelty)
        | Step::Outputs(Learner::Baseline | Learner::FixedBaseline | Learner::Classifier | Learner::Policy) => true,
        _ => false,
    };
    expires && inputs.iter().all(Query::is_local)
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
    let is_plain_series = query.1.iter().all(|input| input.1.is_empty()) && !scenario.has(Feature::Backlog);
    let has_open_end = |step: Step| step.fills_gaps() && !is_plain_series;
    let follows_idle_time = |step: Step| has_open_end(step) || matches!(step, Step::VersionJoin(_));
    let has_exact_watermarks = has_exact_lateness(scenario, query) && !scenario.has_restarts();
    // event-time.md: for "equal timestamps arriving separately", "emitted results stay unchanged". A delayed row may be at the
    // watermark.
    let may_split_ties =
        scenario.has(Feature::Ties) && scenario.has(Feature::LateRows) && query.any(Step::reads_later_ties);
    // lookup.md: rows that the query cannot tell apart may retract each other's results.
    let confuses_lookups =
        query.any(Step::reads_changelog) && query.1.iter().any(|it| it.any(|step| step == Step::VersionedLookup));

    may_have_late_rows(scenario) && query.any(Step::needs_event_time) && !has_exact_lateness(scenario, query)
        || scenario.has(Feature::IdleTimeout) && query.any(follows_idle_time)
        || scenario.has(Feature::InputEdits) && query.any(has_open_end)
        || query.any(|step| step == Step::FreshRows) && !has_exact_watermarks
        || confuses_lookups
        || may_split_ties
        || may_hold_late_rows(scenario) && query.any(Step::reads_current_version)
        || may_be_overtaken(scenario, query) && query.any(hides_overtaken_rows)
}

/// Whether a row behind the watermark is either in all its results, or counted as late.
pub fn includes_or_counts_rows(scenario: &Scenario, query: &Query) -> bool {
    let is_all_or_nothing = |step: Step| match step {
        Step::Window(window, _) | Step::WindowTotal(window, _) | Step::WindowRows(window) => !window.overlaps(),
        Step::IntervalJoin(join) | Step::RangeJoin { join, .. } => join == JoinType::Inner,
        // event-time.md: with a `RANGE` frame, a late row of a key whose state has expired starts a new frame.
        Step::Over(frame, _) => frame != Frame::Range,
        Step::WindowJoin(_) | Step::BackwardJoin | Step::LastRow | Step::Drift => true,
        // Not a counter: the increase up to a reading on the boundary of a closed window goes to the next one.
        Step::Resample | Step::SeriesTotal => true,
        Step::FirstRow => false,
        _ => !step.needs_event_time() || step.ranks_windows() || step.drops_rows_behind_watermark(),
    };
    !scenario.has(Feature::IdleTimeout) && !scenario.has(Feature::Ties) && !query.any(|step| !is_all_or_nothing(step))
}

/// Whether the rules for idle partitions alone decide when the query's results are due.
pub fn has_exact_idleness(scenario: &Scenario, query: &Query) -> bool {
    let has_other_delays =
        [Feature::Tiers, Feature::Backlog, Feature::FutureRows].into_iter().any(|feature| scenario.has(feature));
    !has_other_delays && !scenario.has_restarts() && query.1.iter().all(Query::is_local)
}

/// event-time.md: "Time spent waiting for a broadcast table may not count" as idle time.
pub fn find_uncounted_silence_ms(scenario: &Scenario, query: &Query) -> i64 {
    if scenario.has(Feature::SlowFile) && query.any(|step| step.broadcasts_file()) { SLOW_FILE_MS } else { 0 }
}

/// evaluation.md: "an interval join that feeds a guard […] holds every row until the watermark has passed its horizon". A guard
/// may have other operators of its own too, so what depends on timing can differ from the sink.
pub fn guards_same_rows(scenario: &Scenario, query: &Query) -> bool {
    let has_timing = scenario.has(Feature::IdleTimeout) || depends_on_timing(scenario, query);
    !scenario.has(Feature::Ttl)
        && !query.any(|step| {
            step.is_interval_join()
                || matches!(step, Step::ClockWindow | Step::VersionedLookup)
                || step.needs_event_time() && has_timing
        })
}

/// event-time.md: "In a bounded table, out-of-order rows are not late", but "when an unsampled source pauses, the watermark
/// catches up with its last batch after one second". In `batch` mode it never does.
pub fn may_have_late_rows(scenario: &Scenario) -> bool {
    let pauses = scenario.events.iter().any(|event| matches!(event, Event::Pause(_)));
    scenario.has(Feature::LateRows) && (!waits_for_all_rows(scenario) || pauses && catches_up(scenario))
}

fn catches_up(scenario: &Scenario) -> bool {
    let is_scanned = scenario.has(Feature::Prescan) && scenario.has(Feature::StoredWatermarks);
    !scenario.has(Feature::BatchMode) && !is_scanned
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
        // event-time.md: the subtasks of such a `UNION ALL` resume one by one.
        let awaits_sorted_rows = query.0 != Step::Union || scenario.is_serial();
        query.1.len() == 2
            && scans.len() > 1
            && query
                .1
                .iter()
                .any(|input| input.any(|step| step.needs_event_time() && !(step.sorts_by_time() && awaits_sorted_rows)))
    };
    // sql.md: "In a pause, windows do not wait for a held-back match". event-time.md lists the joins.
    let holds_rows = |step| match step {
        Step::IntervalJoin(join) | Step::RangeJoin { join, .. } => join != JoinType::Inner,
        _ => matches!(step, Step::Echo | Step::Match(_)),
    };
    let reads_held_rows = query.1.iter().any(|input| input.any(holds_rows));
    let refuses_backlog =
        scenario.has(Feature::Backlog) && query.any(Step::needs_event_time) && !accepts_backlog(query);

    scenario.has(Feature::IdleTimeout)
        && (reads_held_rows || refuses_backlog || query.list_subqueries().iter().any(meets_held_rows))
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
    let is_in_lockstep = scenario.has(Feature::Lockstep) && !scenario.events.contains(&Event::Kill);
    // Over bounded input, a task first waits for the subtasks without rows to end, unless it must align a barrier.
    let ends_empty_channels = scenario.has(Feature::StreamingMode)
        && scenario.partitions == 1
        && !scenario.has_restarts()
        && !may_checkpoint_before_first_read(scenario);
    let has_one_channel = (scenario.is_serial() || ends_empty_channels) && step.count_inputs() == 1;
    let has_one_watermark = !scenario.has(Feature::Tiers)
        && if scenario.partitions == 1 {
            has_one_channel || is_in_lockstep
        } else {
            has_one_channel && ignores_other_partitions
        };

    has_one_watermark && !scenario.has(Feature::IdleTimeout) && !waits_for_all_rows(scenario)
}

/// Whether a checkpoint starts before any event that makes every source subtask read.
fn may_checkpoint_before_first_read(scenario: &Scenario) -> bool {
    let mut first_events = scenario.events.iter().take_while(|event| !matches!(event, Event::Pause(_) | Event::Commit));
    first_events.any(|event| *event == Event::Checkpoint)
}

/// event-time.md: "a partition without rows holds back the watermark: event time stalls until its next row". After a restart,
/// that is true of every partition and subtask.
/// "EdgeFlow needs at least five rows to detect a slow clock", and the watermark follows only the rows from then on.
pub fn may_lag(scenario: &Scenario, query: &Query, silent_ms: i64, rows: usize) -> bool {
    let keeps_watermark = scenario.is_serial()
        && (scenario.partitions == 1 || scenario.has(Feature::StoredWatermarks) && !scenario.has(Feature::Tiers));
    let has_disorder = scenario.has(Feature::Disorder) || scenario.has(Feature::WatermarkTies);
    let has_small_batches = scenario.has(Feature::Lockstep) && !scenario.has(Feature::Bursts);
    let has_caught_up = has_small_batches && silent_ms >= 1_000 && catches_up(scenario) && !scenario.has_restarts();

    waits_for_all_rows(scenario) && !has_caught_up
        || may_hold_late_rows(scenario)
        || scenario.has(Feature::SlowClock) && (rows < 5 || scenario.has_restarts() || has_disorder)
        || scenario.has_restarts() && !(keeps_watermark && query.list_tables().len() == 1)
}

/// event-time.md: "If `efctl explain` shows a separate `WindowAssign`, a row is counted once for each of its closed windows".
pub fn counts_late_rows_per_window(plan: &Plan) -> bool {
    plan.operators.iter().any(|operator| matches!(operator.kind, OperatorKind::WindowAssign(_)))
}

/// event-time.md: "Emitting windows during a pause never makes rows late", except in sessions and windows that feed others.
pub fn accepts_backlog(Query(step, inputs): &Query) -> bool {
    matches!(step, Step::Window(window, _) if *window != Window::Session) && inputs[0].is_local()
}

/// Whether the query leaves out exactly the rows without a time wherever it needs one.
pub fn drops_null_times(query: &Query) -> bool {
    let is_direct =
        query.find_late_row_filter().is_some_and(|step| step != Step::FreshRows && step.count_inputs() == 1);
    is_direct || !query.any(Step::needs_event_time)
}

/// state.md: "If a change makes two operators equal, they become one", and a guard is a further query. edge.md rejects "adding a
/// table to a `UNION ALL` that the site sends as one stream", and "giving different rows to two sinks that received the same
/// rows".
pub fn may_refuse(scenario: &Scenario, job: &Job, edit: &Edit) -> bool {
    let changes_stream = match edit {
        Edit::Both(edits) => edits.iter().any(|edit| may_refuse(scenario, job, edit)),
        Edit::ToggleExtraAggregate => job.inserts.len() > 1,
        // It also rejects "changing the order in which queries read a site's table with `OPTIONS` hints".
        Edit::Reverse | Edit::Put(_) => job.any(|step| matches!(step, Step::HintedScan(_))),
        // And "changing the `WHERE` of both inputs of a join of a site's table with itself".
        Edit::ChangeExcludedValue => job.inserts.iter().any(|insert| has_self_join(&insert.query, Table::A)),
        _ => *edit == Edit::ToggleUnion,
    };
    scenario.has(Feature::Guard) || scenario.has(Feature::Tiers) && changes_stream
}

fn has_self_join(query: &Query, table: Table) -> bool {
    let is_self_join =
        |join: &Query| matches!(join.0, Step::Join(_)) && join.1.iter().all(|input| input.0 == Step::Scan(table));
    query.list_subqueries().into_iter().any(is_self_join)
}

/// edge.md rejects "adding the first or removing the last aggregate for which a site sends raw rows".
pub fn changes_slices(old: &Plan, new: &Plan) -> bool {
    let keeps_slices =
        |kind: &OperatorKind| matches!(kind, OperatorKind::WindowAggregate(window) if window.phase.keeps_slices());
    let count_slicers = |plan: &Plan| plan.operators.iter().filter(|operator| keeps_slices(&operator.kind)).count();
    count_slicers(old) != count_slicers(new)
}

/// A bounded source holds a late row back from all queries, until its other partitions have closed the row's window too.
pub fn may_hold_late_rows(scenario: &Scenario) -> bool {
    scenario.has(Feature::Bounded) && scenario.has(Feature::LateRows) && scenario.partitions > 1
}
