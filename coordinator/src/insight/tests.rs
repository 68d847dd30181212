//! Tests of diagnoses from synthetic loads, failures parsed from events, and the metric history over a simulated hour.

use super::bottleneck::JobLoad;
use super::failures::list_failures_from_events;
use super::finding::FindingSubject;
use super::history::{MetricHistory, STEP_MS, build_chart_values};
use super::rows::{ROWS_MAX, SampledRows};
use super::subtask_rates::RateTracker;
use super::{formatting, sites};
use ef_proto::connector::SinkConnector;
use ef_proto::counters::Counter;
use ef_proto::ids::{DeploymentId, Incarnation, JobId, OperatorId, SubtaskId};
use ef_proto::plan::{Calc, EdgeOutput, ExchangeStrategy, OperatorKind, Plan, PlanEdge, PlanOperator, Sink};
use ef_proto::rpc::{RowSample, SubtaskLoad};
use ef_proto::wire::generated::control::{Backlog, Finding, Site, SiteJob};

/// A plan of two tasks with four subtasks each: `read` and `parse`, then, after a keyed exchange, `count`, `score` and `write`.
fn plan() -> Plan {
    let operator = |(id, name): (u64, &str)| {
        let sink = Sink {
            table: name.into(),
            connector: SinkConnector::Blackhole,
            format: None,
            changelog: false,
            keys: vec![],
        };
        let kind = if name == "write" {
            OperatorKind::Sink(sink)
        } else {
            OperatorKind::Calc(Calc { filter: None, project: vec![] })
        };
        PlanOperator {
            id: OperatorId(id),
            name: name.into(),
            kind,
            parallelism: 4,
            schema: Default::default(),
            constraint: Default::default(),
        }
    };
    let edge = |from: u64| PlanEdge {
        from: OperatorId(from),
        output: EdgeOutput::Main,
        to: OperatorId(from + 1),
        input: 0,
        exchange: if from == 1 { ExchangeStrategy::Hash(vec![0]) } else { ExchangeStrategy::Forward },
        changelog: false,
    };
    Plan {
        name: "job".into(),
        operators: (0..).zip(["read", "parse", "count", "score", "write"]).map(operator).collect(),
        edges: (0..4).map(edge).collect(),
        max_parallelism: 128,
        config: Default::default(),
        modules: Default::default(),
        given: vec![],
        heirs: vec![],
        earlier: vec![],
        state_description: String::new(),
    }
}

/// A subtask's counters for one simulated second: rows, milliseconds busy, milliseconds backpressured, and milliseconds
/// inside the operator and those that it calls.
type Second = [u64; 4];

/// Simulates `seconds` seconds and returns the diagnosed bottleneck after each. `does(second, operator, subtask)`
/// supplies the counters.
fn watch(seconds: u64, does: impl Fn(u64, u64, u32) -> Second) -> Vec<Option<Finding>> {
    let (plan, mut paces) = (plan(), RateTracker::default());
    let deployment = DeploymentId { job: JobId("j".into()), region: 0, incarnation: Incarnation(1) };
    let after = |second: u64| {
        for (operator, index) in (0..5).flat_map(|operator| (0..4).map(move |index| (operator, index))) {
            let [rows, busy, blocked, work] =
                [0, 1, 2, 3].map(|part| (0..second).map(|at| does(at, operator, index)[part]).sum::<u64>());
            let load = SubtaskLoad::new(deployment.clone(), SubtaskId { operator: OperatorId(operator), index });
            let load = load.with(Counter::RowsIn, rows).with(Counter::Busy, busy).with(Counter::Blocked, blocked);
            paces.record_subtask_load(&SubtaskLoad { work_us: work * 1000, ..load }, second * 1000);
        }
        JobLoad::new(&plan, &plan.tasks(), paces.rates_reported_since(0))
            .diagnose_bottleneck_or_skew(FindingSubject::named("job", "j"))
    };
    (0..=seconds).map(after).collect()
}

fn steady(does: impl Fn(u64, u32) -> Second) -> Option<Finding> {
    watch(5, |_, operator, index| does(operator, index)).pop().flatten()
}

/// Simulated counters for the bottleneck tests: the operator `score` takes most of the downstream task's time, and the
/// upstream task is backpressured inside the operator `parse`.
const SLOW: [Second; 5] = [[50, 100, 900, 0], [50, 0, 0, 950], [50, 1000, 0, 0], [50, 0, 0, 900], [50, 0, 0, 50]];
const CALM: [Second; 5] = [[50, 100, 0, 0], [50, 0, 0, 50], [50, 200, 0, 0], [50, 0, 0, 100], [50, 0, 0, 50]];

#[test]
fn bottleneck_is_the_slow_operator_of_the_busy_task_and_not_the_blocked_one() {
    let found = steady(|operator, _| SLOW[operator as usize]).expect("it has a bottleneck");
    assert_eq!(
        found.text,
        "`score` is the bottleneck: it takes 85 % of the time of its task, and a task upstream waits for it."
    );
    assert_eq!((found.operator, found.commands), (OperatorId(3).to_string(), vec!["efctl rescale j -p 8".to_string()]));
    assert_eq!(steady(|operator, _| CALM[operator as usize]), None);
}

#[test]
fn bottleneck_is_found_within_seconds_but_not_after_one_busy_second() {
    let is_named = |slow: std::ops::Range<u64>| {
        let found =
            watch(40, |second, operator, _| if slow.contains(&second) { SLOW } else { CALM }[operator as usize]);
        (0..).zip(found).filter(|(_, found)| found.is_some()).map(|(second, _)| second).collect::<Vec<u64>>()
    };
    assert_eq!(is_named(20..21), [0u64; 0]);
    assert_eq!(is_named(20..30), (23..=31).collect::<Vec<_>>());
}

#[test]
fn skew_names_its_subtask_and_is_a_warning_only_when_that_limits_the_job() {
    for (busy, severity) in [(1000, "warning"), (300, "notice")] {
        let found = steady(|operator, index| match (operator, index) {
            (2, 3) => [170, busy, 0, 0],
            (2, _) => [10, 50, 0, 0],
            _ => CALM[operator as usize],
        });
        let found = found.expect("it is skewed");
        assert_eq!((found.kind.as_str(), found.severity.as_str(), found.subtask), ("skew", severity, Some(3)));
        assert!(found.text.ends_with("subtask 3 gets 85 % of the rows of all 4 subtasks."), "{}", found.text);
    }
}

#[test]
fn blocked_task_without_busy_downstream_blames_the_exchange() {
    let found = steady(|operator, _| if operator < 2 { SLOW } else { CALM }[operator as usize]).expect("it is blocked");
    assert!(found.text.starts_with("The exchange after `parse` is the bottleneck"), "{}", found.text);
}

#[test]
fn failures_have_location_causes_and_outcome() {
    let row = "on worker `w1`: in Source(a: b): cannot read `x: y`: line 2: expected a number, found {\"n\": \"x\"}";
    let events = [
        ("FAILURE", "worker `w2` is lost: no heartbeat for 10000 ms; restarts in 1000 ms".to_string()),
        ("DEPLOY", "region 0 is deployed from checkpoint 7".into()),
        ("FAILURE", format!("{row}; restarts in 1000 ms")),
        ("DEPLOY", "region 0 is deployed from checkpoint 8".into()),
        ("STATE", "RUNNING".into()),
        ("STATE", format!("FAILED: {row}")),
    ];
    let event = |(at_ms, (kind, message)): (u64, (&str, String))| crate::meta::JobEventRecord {
        at_ms,
        kind: kind.into(),
        message,
        sequence: 0,
        detail: None,
    };
    let [last, first] = &list_failures_from_events(&(1..).zip(events).map(event).collect::<Vec<_>>())[..] else {
        panic!("two are expected")
    };
    assert_eq!((last.worker.as_str(), last.operator.as_str()), ("w1", "Source(a: b)"));
    assert_eq!(last.causes, ["cannot read `x: y`", "line 2", "expected a number, found {\"n\": \"x\"}"]);
    assert_eq!((last.times, last.first_at_ms, last.at_ms, last.is_final, last.restored_epoch), (2, 3, 6, true, None));
    assert_eq!((first.worker.as_str(), first.operator.as_str(), first.restored_epoch), ("w2", "", Some(7)));
}

#[test]
fn offline_site_gets_disk_finding_six_hours_before_it_is_full() {
    const HOUR: u64 = 3_600_000;
    let backlog = Backlog { limit_bytes: 10_000, bytes_per_hour: 1_000, rows_per_hour: 10, ..Backlog::default() };
    let jobs = [SiteJob { state: "RUNNING".into(), backlog: Some(backlog), ..SiteJob::default() }];
    let site = Site { name: "a b'; reboot".into(), state: "AWAY".into(), seen_at_ms: HOUR, ..Site::default() };
    let after = |hours: u64| sites::diagnose_worst_site_problem(&site, &jobs, (1 + hours) * HOUR).expect("it is away");
    assert_eq!([3, 5, 20].map(|hours| after(hours).kind), ["site_away", "site_disk", "site_disk"]);
    assert!(
        after(5).text.ends_with("about 5 kB of rows wait there, and the site is out of space in 5 h."),
        "{}",
        after(5).text
    );
    assert_eq!(after(5).commands, [r"efctl describe site 'a b'\''; reboot'"]);
    assert_eq!(sites::diagnose_worst_site_problem(&Site { state: "CONNECTED".into(), ..site }, &jobs, 9 * HOUR), None);
    assert_eq!(formatting::quote_for_shell("plant-a/line-3"), "plant-a/line-3");
}

#[test]
fn history_keeps_an_hour_in_few_points_and_reads_back_what_it_wrote() {
    let (mut history, end_ms) = (MetricHistory::default(), 3 * 3_600_000);
    for at_ms in (0..=end_ms).step_by(STEP_MS as usize) {
        history.add("job/a", at_ms, build_chart_values(&[Some((at_ms / STEP_MS % 2 * 10) as f64), None]));
    }
    let charts = history.charts("job/a").charts;
    assert!(charts[0].at_ms.len() <= 222 && end_ms - charts[0].at_ms[0] >= 3_570_000, "{:?}", charts[0].at_ms);
    assert_eq!((charts[0].values[1], charts[1].values.len()), (5.0, 0), "old points are means, and none is made up");
    let mut read = MetricHistory::default();
    let lines = history.lines() + "10805000\tjob/a\t1\n\u{0}\u{0}\n99999999999999999999\tjob/a\t\t\t\t\t\t\t\t\n";
    lines.lines().for_each(|line| read.read_line(line));
    assert_eq!(read.charts("job/a"), history.charts("job/a"));
    history.add("job/a", end_ms - 60_000, build_chart_values(&[Some(1.0)]));
    assert!(history.charts("job/a").charts[0].at_ms.is_sorted(), "the clock was set back");
    history.age(2 * end_ms);
    assert_eq!(history.lines(), "");
}

#[test]
fn rows_of_all_jobs_share_a_budget() {
    let sample = |length: usize| RowSample { rows: vec!["x".repeat(length); 1000], ..RowSample::default() };
    for (length, jobs, kept) in [(10, 1, ROWS_MAX), (2048, 1, 128), (2048, 1024, 16)] {
        let mut rows = SampledRows::default();
        rows.store_row_sample(sample(length), jobs, false);
        assert_eq!((rows.rows.len(), rows.first as usize), (kept, 1000 - kept));
    }
}
