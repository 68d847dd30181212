//! Builds notices from the counters of rows that contribute to no result: late rows, bad rows and rows without a time.
//! A notice is shown once if they exceed 5 % of a source's rows, with details of the first such row.
//!
//! [`ledger`] has the job's totals, from which `efctl why` reports every loss, however small.

pub mod ledger;

use ef_proto::clock::format_timestamp;
use ef_proto::connector::{SinkConnector, SourceConnector};
use ef_proto::counters::Counter;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{AggregationPhase, OperatorKind, Plan, Sink, reword_generated_names};
use ef_proto::rpc::{InputWarning, SiteAbsence, SiteRewind, SubtaskLoad};
use std::collections::BTreeSet;

/// Users are warned if more than one in this many of a source's rows is late, bad or without a time.
const SHARE: u64 = 20;

/// A row that is late by more than this, a year, is attributed to a wrong clock instead of disorder.
const WRONG_CLOCK_MS: i64 = 365 * 86_400_000;

const FAILED_FIELDS: &str = "fields that could not be read";

/// A warning to users that many of a table's rows contribute to no result, for example because they are late.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LossNotice {
    /// A key made of the kind of lost rows and their table, by which each warning is shown only once. The warning's
    /// message begins with it.
    pub key: String,
    pub message: String,
}

/// Returns the warnings about lost rows for a job with these counters. Sources with fewer than `rows_min` rows produce none yet.
pub fn list_lost_row_notices(plan: &Plan, loads: &[&SubtaskLoad], rows_min: u64) -> Vec<LossNotice> {
    let mut notices = Vec::new();
    for op in &plan.operators {
        let mine: Vec<&SubtaskLoad> = loads.iter().copied().filter(|load| load.subtask.operator == op.id).collect();
        let sum = |counter: Counter| mine.iter().map(|load| load.counts[counter]).sum::<u64>();
        let sources = sources_of(plan, op.id);
        let tables: Vec<String> = sources.iter().map(|(_, table)| format!("`{table}`")).collect();
        let rows: u64 = loads
            .iter()
            .filter(|load| sources.iter().any(|(source, _)| *source == load.subtask.operator))
            .map(|load| load.counts[Counter::RowsIn] + load.counts[Counter::BadRows])
            .sum();
        notices.extend(
            mine.iter().flat_map(|load| &load.absent).filter_map(|site| rewound(site, &op.kind, &tables.join(", "))),
        );

        let dropped = mine.iter().filter_map(|load| load.backlog).map(|backlog| backlog.dropped_rows).sum();
        let buffer_full = format!(
            " were deleted before they were sent, because the buffer was full; '{}' sets its size",
            name_buffer_size_option(&op.kind)
        );
        let gone = " were deleted, overwritten or damaged before they could be read";
        let jumped =
            " values were not carried across a gap of years, so the gap has no results; a clock may have been set";

        for (what, count, why) in [
            ("dropped rows", dropped, buffer_full.as_str()),
            ("lost rows", sum(Counter::LostRows), gone),
            (
                "dropped frames",
                sum(Counter::DroppedFrames),
                " were dropped, because the job is too slow for its cameras",
            ),
            (
                "lost video",
                sum(Counter::LostVideo).div_ceil(1000),
                " s of its cameras are missing, because the job restarted",
            ),
            (
                "unmatched retractions",
                sum(Counter::UnmatchedRetractions),
                " retracted rows were not in the state, so results may be wrong; check the PRIMARY KEY and the state TTL",
            ),
            ("jump in the event time", sum(Counter::TimeJumps), jumped),
        ] {
            if count > 0 {
                let key = format!("{what} of table {}", tables.join(", "));
                let message = format!("{key}: {count}{why}");
                notices.push(LossNotice { key, message });
            }
        }

        // A source that reads pre-aggregated results from child sites does not know how many original rows they stand for.
        let is_global =
            matches!(&op.kind, OperatorKind::WindowAggregate(window) if window.phase == AggregationPhase::Global);
        let merges = is_global && plan.inputs_of(op.id).any(|edge| sources.iter().any(|(id, _)| *id == edge.from));

        let mut notice = |what: &str, count: u64, rest: String| {
            // A row has many fields, so their count is no part of the rows.
            let relation = if what == FAILED_FIELDS { format!(" in {rows} rows") } else { format!(" of {rows}") };
            let (seen, of) = if merges { (count * SHARE, String::new()) } else { (rows, relation) };
            if count > 0 && seen >= rows_min && count.saturating_mul(SHARE) > rows {
                let key = format!("{what} of table {}", tables.join(", "));
                let message = format!("{key}: {count}{of}{rest}");
                notices.push(LossNotice { key, message });
            }
        };

        let first_bad = mine.iter().find_map(|load| load.first_bad.as_deref());
        let first = first_bad.map_or_else(String::new, |first| format!("; the first error: {first}"));
        if let OperatorKind::Source(source) = &op.kind {
            // A subtask reports the error of a field only while it has no bad row.
            let first_field = if sum(Counter::BadRows) == 0 { first.clone() } else { String::new() };
            notice("bad rows", sum(Counter::BadRows), first);
            notice(FAILED_FIELDS, sum(Counter::FailedFields), first_field);
            for InputWarning { subject, detail, remedy, .. } in select_warnings(&mine, rows_min) {
                let key = format!("table `{}`: {subject}", source.table);
                notices.push(LossNotice { message: format!("{key}, {detail}. {remedy}"), key });
            }
            continue;
        }

        let first_late = mine.iter().find_map(|load| load.first_late);
        let is_of_clock =
            first_late.is_some_and(|late| late.event_time_ms.saturating_sub(late.window_end_ms) > WRONG_CLOCK_MS);
        let first_late =
            first_late.map(|late| (format_timestamp(late.window_end_ms), format_timestamp(late.event_time_ms)));

        let is_in_order = matches!(
            op.kind,
            OperatorKind::Over(_) | OperatorKind::Figures(_) | OperatorKind::Resample(_) | OperatorKind::Process(_)
        );

        let late = match (&op.kind, first_late) {
            // These take rows in the order of arrival, so the watermark's delay makes no difference.
            (OperatorKind::Track(_) | OperatorKind::Crossings(_), first) => {
                let first = first.map_or_else(String::new, |(time, previous)| {
                    format!("; the first late row had the time {time}, and the previous row of its key {previous}")
                });
                format!(
                    " were not newer than the previous row of their key ({}){first}",
                    reword_generated_names(&op.name)
                )
            }
            (kind, first) if is_in_order || matches!(kind, OperatorKind::Join(_) | OperatorKind::TemporalJoin(_)) => {
                let first = first.map_or_else(String::new, |(time, reached)| {
                    format!("; the first late row had the time {time}, and event time was at {reached}")
                });
                let (what, helps) = if is_in_order {
                    ("newer rows had been emitted", "keeps such rows")
                } else {
                    ("rows that they would have matched may have been emitted", "avoids that")
                };
                let advice =
                    if is_of_clock { String::new() } else { format!("; a greater delay in WATERMARK FOR {helps}") };
                format!(" arrived after {what} ({}){first}{advice}", reword_generated_names(&op.name))
            }
            (_, Some((end, reached))) => format!(
                " are in no window ({}); the last window of the first late row had ended at {end}, and event \
                 time was at {reached}",
                reword_generated_names(&op.name)
            ),
            (_, None) => format!(" are in no window ({})", reword_generated_names(&op.name)),
        };

        let late = if is_of_clock { late + "; check the clocks of the senders" } else { late };
        notice("late rows", sum(Counter::LateRows), late);
        let null_time = sum(Counter::NullTimeRows);
        notice("rows without a time", null_time, format!(" are in no window ({})", reword_generated_names(&op.name)));
    }
    notices
}

/// The option that limits a sink's buffer. Only a `bridge` table that the user has declared has an address.
fn name_buffer_size_option(kind: &OperatorKind) -> &'static str {
    match kind {
        OperatorKind::Sink(Sink { connector: SinkConnector::Bridge(bridge), .. }) if !bridge.address.is_empty() => {
            "log.max-size"
        }
        _ => "offline.max-size",
    }
}

/// The warnings on which all subtasks of a source agree that have read rows. An urgent one needs no rows, and no agreement
/// if its subtask has lost input.
pub fn select_warnings<'a>(subtasks: &[&'a SubtaskLoad], rows_min: u64) -> Vec<&'a InputWarning> {
    let rows: u64 = subtasks.iter().map(|load| load.counts[Counter::RowsIn]).sum();
    let readers = subtasks.iter().filter(|load| load.counts[Counter::RowsIn] > 0);

    let mut selected: Vec<&InputWarning> = Vec::new();
    for &reporter in subtasks {
        for warning in &reporter.warnings {
            let is_same = |other: &InputWarning| other.subject == warning.subject;
            let is_shared = readers.clone().all(|load| load.warnings.iter().any(is_same));
            let is_shown = if warning.is_urgent {
                is_shared || reporter.counts[Counter::LostRows] > 0
            } else {
                is_shared && rows >= rows_min.max(1)
            };

            if is_shown && !selected.iter().copied().any(is_same) {
                selected.push(warning);
            }
        }
    }
    selected
}

/// The warning about a site that has lost state, if it has.
fn rewound(
    SiteAbsence { site, since_ms, rewind, .. }: &SiteAbsence,
    kind: &OperatorKind,
    table: &str,
) -> Option<LossNotice> {
    let SiteRewind { is_new_disk, arrived_ms } = (*rewind)?;
    let (what, lost) = if is_new_disk {
        ("has started from scratch", "Its open windows and unsent rows are lost, unless it reads their input again")
    } else {
        (
            "has gone back to an older state, such as a copy of its disk",
            "Input that it had read since that state and cannot read again, as from MQTT, is missing from its open \
             windows and unsent rows",
        )
    };

    // Only a `bridge` table that the user has declared has an address.
    let is_declared = matches!(kind, OperatorKind::Source(source)
        if matches!(&source.connector, SourceConnector::Bridge(bridge) if !bridge.listen.is_empty()));
    let outcome = "Recognised repeats are dropped, and rows that may be either new or repeats are held for your choice";
    let repeats = match arrived_ms {
        _ if is_declared => "Rows that come again count twice".into(),
        Some(ms) => format!("Its event time had passed {}. {outcome}", format_timestamp(ms)),
        None => outcome.into(),
    };

    let key = format!("table {table}: site `{site}` {what}, as noticed at {}", format_timestamp(*since_ms));
    Some(LossNotice { message: format!("{key}. {repeats}. {lost}"), key })
}

/// The sources whose rows reach an operator, with their tables.
fn sources_of(plan: &Plan, id: OperatorId) -> Vec<(OperatorId, &str)> {
    let mut above = BTreeSet::from([id]);
    // Operators are in topological order, so one backward pass finds everything upstream.
    for op in plan.operators.iter().rev() {
        if above.contains(&op.id) {
            above.extend(plan.inputs_of(op.id).map(|edge| edge.from));
        }
    }
    let sources = plan.operators.iter().filter_map(|op| match &op.kind {
        OperatorKind::Source(source) if above.contains(&op.id) => Some((op.id, source.table.as_str())),
        _ => None,
    });
    sources.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_plans;
    use ef_proto::connector::SourceConnector;
    use ef_proto::plan::{Calc, Crossings, Over, TimeDomain};
    use ef_proto::rpc::{LateRow, SinkBacklog};

    /// A test plan in which two sources feed one window, and one of the sources also feeds a second window.
    fn plan() -> Plan {
        let source = |table| test_plans::source(table, SourceConnector::Nexmark(test_plans::nexmark()), None);
        let window = || test_plans::window(TimeDomain::Event { column: 0 });
        let calc = OperatorKind::Calc(Calc { filter: None, project: vec![] });
        let operators = [(1, source("a")), (2, source("b")), (3, calc), (4, window()), (5, window())];
        test_plans::plan(operators, &[(1, 3), (3, 4), (2, 4), (2, 5)])
    }

    fn load(operator: u64, rows_in: u64) -> SubtaskLoad {
        test_plans::load(operator).with(Counter::RowsIn, rows_in)
    }

    fn messages(loads: &[SubtaskLoad], rows_min: u64) -> Vec<String> {
        let notices = list_lost_row_notices(&plan(), &loads.iter().collect::<Vec<_>>(), rows_min);
        assert!(notices.iter().all(|notice| notice.message.starts_with(&notice.key)));
        notices.into_iter().map(|notice| notice.message).collect()
    }

    #[test]
    fn late_rows_of_partial_results_have_no_total() {
        let mut plan = plan();
        let OperatorKind::WindowAggregate(window) = &mut plan.operators[4].kind else { panic!("a window") };
        window.phase = AggregationPhase::Global;
        let messages = |late_rows| -> Vec<String> {
            let loads = [load(2, 10), load(5, 0).with(Counter::LateRows, late_rows)];
            list_lost_row_notices(&plan, &loads.iter().collect::<Vec<_>>(), 100)
                .into_iter()
                .map(|notice| notice.message)
                .collect()
        };
        assert_eq!(messages(4), Vec::<String>::new());
        assert_eq!(messages(540), ["late rows of table `b`: 540 are in no window (op 5)"]);
    }

    #[test]
    fn late_rows_of_ordered_operators_are_reported_with_a_remedy() {
        let mut plan = plan();
        let (time, keys) = (TimeDomain::Event { column: 0 }, vec![]);
        let sort = Over { keys, time, calls: vec![], ttl_ms: None, ties: vec![], sorts: false };
        plan.operators[4].kind = OperatorKind::Over(sort);
        let first_late = Some(LateRow { window_end_ms: 1_000, event_time_ms: 3_500 });
        let loads = [load(2, 10), SubtaskLoad { first_late, ..load(5, 0).with(Counter::LateRows, 4) }];
        let notices = list_lost_row_notices(&plan, &loads.iter().collect::<Vec<_>>(), 0);
        let text = "late rows of table `b`: 4 of 10 arrived after newer rows had been emitted (op 5); the first late row had the \
                    time 1970-01-01 00:00:01, and event time was at 1970-01-01 00:00:03.500; a greater delay in WATERMARK \
                    FOR keeps such rows";
        assert_eq!(notices.iter().map(|notice| notice.message.as_str()).collect::<Vec<_>>(), [text]);
    }

    #[test]
    fn late_rows_of_crossings_are_not_blamed_on_the_watermark() {
        let mut plan = plan();
        let crossings = Crossings { keys: vec![], time: 0, x: 1, y: 2, margin: 0.0, keep_ms: 1 };
        plan.operators[4].kind = OperatorKind::Crossings(crossings);
        let first_late = Some(LateRow { window_end_ms: 1_000, event_time_ms: 3_000 });
        let loads = [load(2, 10), SubtaskLoad { first_late, ..load(5, 0).with(Counter::LateRows, 4) }];

        let notices = list_lost_row_notices(&plan, &loads.iter().collect::<Vec<_>>(), 0);
        let text = "late rows of table `b`: 4 of 10 were not newer than the previous row of their key (op 5); the first \
                    late row had the time 1970-01-01 00:00:01, and the previous row of its key 1970-01-01 00:00:03";
        assert_eq!(notices.iter().map(|notice| notice.message.as_str()).collect::<Vec<_>>(), [text]);
    }

    #[test]
    fn late_rows_are_measured_by_the_sources_that_feed_the_window() {
        let late = |operator, late_rows| {
            let first = LateRow { window_end_ms: 1_730_278_800_000, event_time_ms: 2_085_978_486_500 };
            SubtaskLoad { first_late: Some(first), ..load(operator, 0).with(Counter::LateRows, late_rows) }
        };
        let sources = [load(1, 900), load(2, 100)];
        let with = |more: SubtaskLoad| messages(&[&sources[..], &[more]].concat(), 0);
        assert_eq!(with(late(4, 50)), Vec::<String>::new(), "a twentieth is not more than that");
        let text = with(late(4, 51)).join("\n");
        for part in ["late rows of table `a`, `b`: 51 of 1000", "op 4", "2024-10-30 09:00:00", "2036-02-07 06:28:06.5"]
        {
            assert!(text.contains(part), "`{part}` is not in {text}");
        }
        assert!(with(late(5, 6))[0].starts_with("late rows of table `b`: 6 of 100"));
        assert_eq!(messages(&[&sources[..], &[late(5, 6)]].concat(), 101), Vec::<String>::new(), "too few to tell");
    }

    #[test]
    fn rows_dropped_at_a_full_site_are_always_reported_at_both_ends() {
        let above = messages(&[load(1, 1000).with(Counter::LostRows, 3)], 100);
        assert!(above.len() == 1 && above[0].starts_with("lost rows of table `a`: 3 were deleted"), "{above:?}");
        let backlog = Some(SinkBacklog { dropped_rows: 7, ..SinkBacklog::default() });
        let below = messages(&[SubtaskLoad { backlog, ..load(3, 0) }], 100);
        assert!(below.len() == 1 && below[0].starts_with("dropped rows of table `a`: 7 were deleted"), "{below:?}");
    }

    #[test]
    fn bad_row_notice_includes_the_first_row() {
        let first_bad = Some("in.csv:7: `x` is no INT".into());
        let bad = SubtaskLoad { first_bad, ..load(1, 90).with(Counter::BadRows, 10) };
        assert_eq!(messages(&[bad], 0), ["bad rows of table `a`: 10 of 100; the first error: in.csv:7: `x` is no INT"]);
    }

    #[test]
    fn failed_field_notice_does_not_quote_a_bad_row() {
        let fields = SubtaskLoad { first_bad: Some("in.csv:7".into()), ..load(1, 90).with(Counter::FailedFields, 9) };
        let alone = messages(std::slice::from_ref(&fields), 0);
        assert_eq!(alone, ["fields that could not be read of table `a`: 9 in 90 rows; the first error: in.csv:7"]);

        let both = messages(&[fields.with(Counter::BadRows, 10)], 0);
        assert_eq!(both[1], "fields that could not be read of table `a`: 9 in 100 rows");
    }
}
