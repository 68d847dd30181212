//! Tests of the stall reason that is derived from the metrics of a job's subtasks.

use super::watermarks::END_OF_TIME;
use super::*;
use crate::test_plans::{self, load, nexmark, source, window};
use ef_proto::connector::{BridgeGapPolicy, BridgeSourceOptions, NexmarkOptions};
use ef_proto::counters::Counter;
use ef_proto::expr::Expr;
use ef_proto::plan::{Sink, WatermarkProgress, WatermarkSpec};
use ef_proto::rpc::SubtaskStall;
use ef_proto::schema::DataType;

const OSLO: u64 = 1;
const BERGEN: u64 = 2;
const WINDOW: u64 = 3;
const TOTALS: u64 = 4;
/// The tests' start time, 2026-01-01 00:00:00, in ms since 1970.
const START: u64 = 1_767_225_600_000;
const SECOND: u64 = 1_000;
/// The checkpoint interval.
const INTERVAL: u64 = 10 * SECOND;

fn table(name: &str, connector: SourceConnector, progress: Option<WatermarkProgress>) -> OperatorKind {
    let expr = Expr::column(0, DataType::Int64);
    let watermark =
        progress.map(|progress| WatermarkSpec { expr, idle_timeout_ms: None, max_ahead_ms: None, progress });
    source(name, connector, watermark)
}

fn endless() -> SourceConnector {
    SourceConnector::Nexmark(nexmark())
}

fn sites() -> SourceConnector {
    SourceConnector::Bridge(BridgeSourceOptions {
        stream: "s".into(),
        token: None,
        listen: String::new(),
        on_gap: BridgeGapPolicy::Continue,
        max_hold_ms: None,
        max_behind_ms: None,
        follows_clock: false,
        time_sources: Vec::new(),
        row_time: None,
        sites: vec![],
        excluded: vec![],
    })
}

/// Builds a test plan in which two source tables feed one window, which writes to a third table.
fn plan(oslo: OperatorKind, bergen: OperatorKind, time: TimeDomain) -> Plan {
    let (connector, format, changelog, keys) = (SinkConnector::Blackhole, None, false, vec![]);
    let sink = OperatorKind::Sink(Sink { table: "totals".into(), connector, format, changelog, keys });
    let operators = [(OSLO, oslo), (BERGEN, bergen), (WINDOW, window(time)), (TOTALS, sink)];
    test_plans::plan(operators, &[(OSLO, WINDOW), (BERGEN, WINDOW), (WINDOW, TOTALS)])
}

fn union() -> Plan {
    let table = |name| table(name, endless(), Some(WatermarkProgress::ByRow));
    plan(table("oslo"), table("bergen"), TimeDomain::Event { column: 0 })
}

/// A plan with one source table that all sites read, and one that the cloud reads.
fn fleet() -> Plan {
    let readings = table("slices of readings from gateway", sites(), None);
    plan(readings, table("orders", endless(), Some(WatermarkProgress::ByRow)), TimeDomain::Event { column: 0 })
}

/// A plan with a source table at each of two factory sites.
fn factories() -> Plan {
    let [oslo, bergen] = ["oslo from gateway", "bergen from gateway"].map(|name| table(name, sites(), None));
    plan(oslo, bergen, TimeDomain::Event { column: 0 })
}

/// The reported metrics of a source whose watermark is `behind` seconds after `START`.
fn reads(operator: u64, rows_in: u64, behind: Option<u64>) -> SubtaskLoad {
    let watermark_ms = behind.map(|seconds| (START - seconds * SECOND) as i64);
    SubtaskLoad { watermark_ms, ..load(operator).with(Counter::RowsIn, rows_in) }
}

fn idle(operator: u64) -> SubtaskLoad {
    SubtaskLoad { idle: true, ..reads(operator, 5, Some(900)) }
}

fn waits(site: &str, away_since_ms: Option<u64>, behind_ms: u64) -> SubtaskLoad {
    let waits_for = Some(LaggingSite { site: site.into(), away_since_ms, behind_ms, age_ms: 0 });
    SubtaskLoad { waits_for, ..reads(OSLO, 100, Some(5)) }
}

/// The stall reason after these subtask metrics have been reported every second for `seconds`.
fn after(seconds: u64, plan: &Plan, loads: &[SubtaskLoad]) -> Option<String> {
    let sites = BTreeMap::from([("plant-b".to_string(), "table `b`: the disk of `data` is full".to_string())]);
    let loads: Vec<&SubtaskLoad> = loads.iter().collect();
    let mut clocks = SourceWatermarks::default();
    for second in 0..=seconds {
        clocks.update_from_metrics(plan, &loads, START + second * SECOND);
    }
    let now_ms = START + seconds * SECOND;
    find_event_time_stall(plan, &loads, &clocks, &sites, INTERVAL, now_ms).map(|found| {
        assert_eq!(found.kind, StallKind::EventTime);
        found.text.strip_prefix("waits for event time of table ").expect("says so").to_string()
    })
}

#[test]
fn table_that_others_wait_for_is_named_with_the_cause() {
    let silent = "since 2026-01-01 00:00:00; 'scan.watermark.idle-timeout' lets event time advance";
    let away = Some(START - 3_600 * SECOND);
    let cases: [(u64, Plan, Vec<SubtaskLoad>, String); 10] = [
        (
            25,
            union(),
            vec![reads(OSLO, 9, Some(0)), reads(BERGEN, 9, Some(60))],
            format!("`bergen`: no newer rows {silent}"),
        ),
        (
            25,
            union(),
            vec![reads(OSLO, 9, Some(0)), reads(BERGEN, 0, None)],
            format!("`bergen`: no newer rows {silent}"),
        ),
        (
            25,
            union(),
            vec![reads(OSLO, 9, None), idle(BERGEN)],
            format!("`oslo`: a part of the table, such as a partition, has had no rows {silent}"),
        ),
        (
            0,
            fleet(),
            vec![waits("plant-a", away, 0)],
            "`readings`: site `plant-a` is offline since 2025-12-31 23:00:00".into(),
        ),
        (
            25,
            fleet(),
            vec![waits("plant-a", None, 10 * SECOND)],
            format!("`readings`: site `plant-a` has sent no newer rows {silent}"),
        ),
        (
            25,
            fleet(),
            vec![waits("plant-b", None, 0)],
            "`readings`: site `plant-b`: table `b`: the disk of `data` is full".into(),
        ),
        // Test case: both source tables have stopped advancing, one slightly ahead of the other in event time.
        (
            0,
            factories(),
            vec![
                waits("plant-a", None, 0),
                SubtaskLoad { waits_for: waits("plant-c", away, 0).waits_for, ..reads(BERGEN, 100, Some(4)) },
            ],
            "`bergen`: site `plant-c` is offline since 2025-12-31 23:00:00".into(),
        ),
        // Test case: a site without a row stream reports a reason, so it is not offline.
        (
            0,
            fleet(),
            vec![waits("plant-b", away, 0)],
            "`readings`: site `plant-b`: table `b`: the disk of `data` is full".into(),
        ),
        // Test case: a site's rows are relayed to the coordinator by an intermediate site.
        (
            25,
            fleet(),
            vec![waits("plant-b/line-3", None, 0)],
            "`readings`: site `plant-b`: table `b`: the disk of `data` is full".into(),
        ),
        // Test case: a partition that has had no rows is reported as the cause of the stall, because it holds back
        // event time the most.
        (
            25,
            fleet(),
            vec![reads(OSLO, 7, Some(0)), reads(BERGEN, 0, None)],
            format!("`orders`: no newer rows {silent}"),
        ),
    ];
    for (seconds, plan, loads, expected) in cases {
        assert_eq!(after(seconds, &plan, &loads), Some(expected), "{loads:#?}");
    }
}

#[test]
fn site_that_is_back_has_time_to_send_its_rows() {
    let (plan, mut clocks) = (fleet(), SourceWatermarks::default());
    let mut reason = |second: u64| {
        let away_since_ms = (second < 100).then_some(START);
        let loads = [waits("plant-a", away_since_ms, 600 * SECOND)];
        let (loads, now_ms) = (loads.iter().collect::<Vec<_>>(), START + second * SECOND);
        clocks.update_from_metrics(&plan, &loads, now_ms);
        find_event_time_stall(&plan, &loads, &clocks, &BTreeMap::new(), INTERVAL, now_ms).map(|found| found.text)
    };
    let told: Vec<Option<String>> = (0..200).map(&mut reason).collect();
    assert!(told[3..100].iter().all(|text| text.as_ref().is_some_and(|text| text.contains("is offline since"))));
    assert!(told[100..120].iter().all(Option::is_none), "{told:?}");
    assert!(told[130..].iter().all(|text| text.as_ref().is_some_and(|text| text.contains("has sent no newer rows"))));
}

#[test]
fn healthy_job_has_no_stall_reason() {
    let bounded = SourceConnector::Nexmark(NexmarkOptions { events: Some(9), ..nexmark() });
    let at_end = |name, progress| table(name, bounded.clone(), Some(progress));
    let history = plan(
        at_end("oslo", WatermarkProgress::AtEnd),
        table("bergen", endless(), Some(WatermarkProgress::ByRow)),
        TimeDomain::Event { column: 0 },
    );
    let by_clock = table("oslo", endless(), Some(WatermarkProgress::ByRow));
    let by_clock = plan(by_clock.clone(), by_clock, TimeDomain::Processing);
    let ended = SubtaskLoad { watermark_ms: Some(END_OF_TIME), ..reads(BERGEN, 9, None) };
    let cases: [(&str, u64, Plan, Vec<SubtaskLoad>); 11] = [
        ("all are quiet", 3_600, union(), vec![reads(OSLO, 9, Some(0)), reads(BERGEN, 9, Some(59))]),
        ("no rows at all", 3_600, union(), vec![reads(OSLO, 0, None), reads(BERGEN, 0, None)]),
        ("silent for a moment", 9, union(), vec![reads(OSLO, 9, Some(0)), reads(BERGEN, 9, Some(900))]),
        ("idle", 3_600, union(), vec![reads(OSLO, 9, Some(0)), idle(BERGEN)]),
        ("ended", 3_600, union(), vec![reads(OSLO, 9, Some(0)), ended]),
        ("not deployed yet", 3_600, union(), vec![]),
        ("sites send by checkpoints", 10, fleet(), vec![waits("plant-a", None, 10 * SECOND)]),
        ("a quiet site among quiet ones", 3_600, fleet(), vec![waits("plant-a", None, 0)]),
        ("a site that dials again", 2, fleet(), vec![waits("plant-a", Some(START), 10 * SECOND)]),
        ("a file that is read to its end", 3_600, history, vec![reads(OSLO, 9, None), reads(BERGEN, 9, Some(0))]),
        ("windows by the clock", 3_600, by_clock, vec![reads(OSLO, 9, Some(0)), reads(BERGEN, 0, None)]),
    ];
    for (name, seconds, plan, loads) in cases {
        assert_eq!(after(seconds, &plan, &loads), None, "{name}");
    }
}

/// Returns the seconds in which the job counts as stalled, given the seconds in which each of its two source tables has rows.
fn stands(seconds: u64, oslo: impl Fn(u64) -> bool, bergen: impl Fn(u64) -> bool) -> Vec<u64> {
    let (plan, mut clocks, mut last) = (union(), SourceWatermarks::default(), [0, 0]);
    let mut stands = |second: &u64| {
        last =
            [(oslo(*second), last[0]), (bergen(*second), last[1])].map(|(comes, at)| if comes { *second } else { at });
        let read =
            |operator, at| SubtaskLoad { watermark_ms: Some((START + at * SECOND) as i64), ..reads(operator, 9, None) };
        let loads = [read(OSLO, last[0]), read(BERGEN, last[1])];
        let (loads, now_ms) = (loads.iter().collect::<Vec<_>>(), START + second * SECOND);
        clocks.update_from_metrics(&plan, &loads, now_ms);
        find_event_time_stall(&plan, &loads, &clocks, &BTreeMap::new(), INTERVAL, now_ms).is_some()
    };
    (0..seconds).filter(|second| stands(second)).collect()
}

#[test]
fn silent_table_is_reported_within_ten_seconds_until_it_resumes() {
    let outage = |second| !(100..200).contains(&second);
    let told = stands(600, |_| true, outage);
    assert!((105..110).contains(&told[0]), "{told:?}");
    assert_eq!(told, (told[0]..200).collect::<Vec<_>>(), "without a break, and no longer");
}

#[test]
fn tables_that_fall_silent_together_are_idle() {
    assert_eq!(stands(3_600, |second| second < 100, |second| second < 102), [0; 0]);
    assert_eq!(
        stands(3_600, |second| second < 600 && second % 10 == 0, |second| second < 600 && second % 10 == 7),
        [0; 0]
    );
}

#[test]
fn table_that_has_caught_up_does_not_wait_for_the_other() {
    let (plan, mut clocks) = (union(), SourceWatermarks::default());
    let read =
        |operator, at_ms: u64| SubtaskLoad { watermark_ms: Some((START + at_ms) as i64), ..reads(operator, 9, None) };
    for second in 0..600 {
        // Simulate a second source table (`bergen`) that stops at the same event time as the first, but a moment later.
        let bergen_ms = if second < 150 { 0 } else { 100_900 };
        let loads = [read(OSLO, 1_000 * second.min(100)), read(BERGEN, bergen_ms)];
        let (loads, now_ms) = (loads.iter().collect::<Vec<_>>(), START + second * SECOND);
        clocks.update_from_metrics(&plan, &loads, now_ms);
        let found = find_event_time_stall(&plan, &loads, &clocks, &BTreeMap::new(), INTERVAL, now_ms);
        assert_eq!(found.is_some(), (10..150).contains(&second), "after {second} s: {found:?}");
    }
}

#[test]
fn regularly_slow_table_is_soon_no_longer_reported() {
    let told = stands(3_600, |_| true, |second| second % 60 == 0);
    assert!(told.iter().all(|second| *second < 180), "{told:?}");
}

#[test]
fn table_that_catches_up_is_not_waited_for() {
    let (plan, mut clocks) = (union(), SourceWatermarks::default());
    for second in 0..600 {
        let loads = [reads(OSLO, 9, Some(0)), reads(BERGEN, second, Some(36_000 - second))];
        let (loads, now_ms) = (loads.iter().collect::<Vec<_>>(), START + second * SECOND);
        clocks.update_from_metrics(&plan, &loads, now_ms);
        assert_eq!(
            find_event_time_stall(&plan, &loads, &clocks, &BTreeMap::new(), INTERVAL, now_ms),
            None,
            "after {second} s"
        );
    }
    assert_eq!(clocks.event_time_ms(), Some((START - (36_000 - 599) * SECOND) as i64));
}

#[test]
fn most_severe_stall_is_reported_once_it_lasts() {
    let plan = fleet();
    let meets = |operator, kind, what: &str, since: u64| {
        let obstacle =
            Some(SubtaskStall { is_state_store: false, kind, what: what.into(), since_ms: START + since * SECOND });
        SubtaskLoad { obstacle, ..load(operator) }
    };
    let refused = meets(OSLO, SubtaskStallKind::Server, "connection refused", 1);
    let full = meets(TOTALS, SubtaskStallKind::Disk, "the disk of `data` is full", 9);
    let room = meets(BERGEN, SubtaskStallKind::Room, "its log is full", 0);
    let at = |seconds: u64| {
        let now_ms = START + seconds * SECOND;
        let is_met = |load: &&SubtaskLoad| load.obstacle.as_ref().is_some_and(|obstacle| obstacle.since_ms <= now_ms);
        let met: Vec<&SubtaskLoad> = [&room, &refused, &full].into_iter().filter(is_met).collect();
        let found = find_worst_subtask_stall(&plan, &met, now_ms);
        found.map(|found| (found.kind.name(), found.text))
    };
    assert_eq!(at(2), None);
    assert_eq!(at(3), Some(("room", "table `orders`: its log is full, since 2026-01-01 00:00:00".into())));
    assert_eq!(at(4), Some(("server", "table `readings`: connection refused, since 2026-01-01 00:00:01".into())));
    assert_eq!(at(12), Some(("disk", "table `totals`: the disk of `data` is full, since 2026-01-01 00:00:09".into())));
    assert_eq!(find_worst_subtask_stall(&plan, &[&load(OSLO)], START), None);
}

#[test]
fn slow_checkpoints_share_one_key_per_site() {
    let matter = |site: &str, epoch: u64| {
        let why = format!("checkpoint {epoch} waits for `a` since {}", format_stall_time(START + epoch * SECOND));
        combine_site_stalls(&BTreeMap::from([(site.to_string(), why)])).expect("a reason").matter
    };
    assert_eq!(matter("plant-1", 99), matter("plant-1", 100));
    assert_ne!(matter("plant-1", 99), matter("plant-2", 99));
}

#[test]
fn stalled_sites_are_reported_by_the_first() {
    let mut sites = BTreeMap::new();
    assert_eq!(combine_site_stalls(&sites), None);
    sites.insert("b".to_string(), "no broker".to_string());
    assert_eq!(combine_site_stalls(&sites).expect("one").text, "site `b`: no broker");
    sites.insert("a".to_string(), "no disk".to_string());
    assert_eq!(combine_site_stalls(&sites).expect("two").text, "site `a`: no disk (and 1 more site)");
}

#[test]
fn site_that_sends_old_times_is_named_at_once() {
    let reason = |behind_ms, age_ms| {
        let waits_for = Some(LaggingSite { site: "moss".into(), away_since_ms: None, behind_ms, age_ms });
        after(0, &fleet(), &[SubtaskLoad { waits_for, ..reads(OSLO, 100, Some(5)) }, idle(BERGEN)])
    };
    assert_eq!(reason(START, START).as_deref(), Some("`readings`: the event time of site `moss` is 56 years behind"));
    assert_eq!(reason(SECOND, START), None, "all sites replay history");
    assert_eq!(reason(START, SECOND), None, "its last rows were recent");
}
