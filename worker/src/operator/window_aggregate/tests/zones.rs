//! Tests local-time windows around daylight saving changes.

use super::*;
use ef_proto::zone::ZoneRules;

const HOUR: i64 = 3_600_000;
const DAY: i64 = 24 * HOUR;

/// The `window_start`, `window_end` and `window_time` columns of windows in local time.
fn local() -> [(&'static str, DataType); 3] {
    let [start, end, _] = BOUNDS;
    [start, end, ("window_time", DataType::TimestampLtz(TimestampUnit::Milli))]
}

/// Time zones, each with the UTC time of an offset change.
const CHANGES: [(&str, &str); 6] = [
    ("Europe/Oslo", "2025-03-30 01:00:00"),
    ("Europe/Oslo", "2025-10-26 01:00:00"),
    // These zones change at midnight, or by half an hour.
    ("America/Havana", "2025-11-02 05:00:00"),
    ("America/Santiago", "2025-09-07 04:00:00"),
    ("Australia/Lord_Howe", "2025-04-05 15:00:00"),
    ("GMT+05:30", "2025-04-05 15:00:00"),
];

#[test]
fn local_windows_follow_local_time_and_no_row_is_late() {
    let windows = [
        WindowKind::Tumble { size_ms: DAY, offset_ms: 0 },
        WindowKind::Tumble { size_ms: HOUR, offset_ms: 0 },
        WindowKind::Tumble { size_ms: HOUR / 4, offset_ms: 0 },
        WindowKind::Hop { size_ms: DAY, slide_ms: 6 * HOUR, offset_ms: HOUR },
        WindowKind::Cumulate { max_ms: DAY, step_ms: 3 * HOUR, offset_ms: 0 },
    ];
    let count = aggregates(true).drain(..1).collect::<Vec<_>>();
    for (name, change) in CHANGES {
        let zone = ZoneRules::parse(name).expect("a zone");
        let change = ef_proto::connector::parse_instant_ms(change).expect("a time");
        for window in &windows {
            let mut plan = plan(window, &[0], AggregationPhase::Single, &count);
            (plan.ltz, plan.zone) = (true, Some(name.into()));
            let output = output(&[0], &count, &local());
            let mut operator = WindowAggregateOperator::new(&plan, &input(), &output, 16, 0..16).unwrap();
            let mut out = OperatorTestEnv::new(StateStoreKind::Memory);
            let mut rng = SmallRng::seed_from_u64(change as u64);
            let mut expected: BTreeMap<(i64, i64), i64> = BTreeMap::new();
            for step in 0..4 * 24 {
                let now = change - 2 * DAY + step * HOUR;
                let times: Vec<i64> = (0..7).map(|_| now - rng.random_range(0..2 * HOUR)).collect();
                for time in &times {
                    for (start, end) in windows_of(window, zone.wall_ms(*time)) {
                        *expected.entry((end, start)).or_default() += 1;
                    }
                }
                operator.on_batch(0, keyed_rows(times.into_iter().map(|time| (1, time))), &mut out.scope()).unwrap();
                // All later test rows are after this watermark, so none is late.
                operator.on_watermark(now - HOUR - 1, &mut out.scope()).unwrap();
            }
            operator.on_watermark(END_OF_TIME, &mut out.scope()).unwrap();
            assert_eq!(operator.time_status().untimely.late_rows, 0, "{name}, {window:?}");
            let row = |((end, start), n): ((i64, i64), i64)| {
                [1, n, start, end, zone.instant_ms(end - 1)].map(TestValue::Int).to_vec()
            };
            let expected: Vec<Vec<TestValue>> = expected.into_iter().map(row).collect();
            assert_eq!(rows_of(&out.sink.main), expected, "{name}, {window:?}");
        }
    }
}

#[test]
fn windows_of_the_processing_clock_follow_the_zone_too() {
    let count = aggregates(true).drain(..1).collect::<Vec<_>>();
    let mut plan = plan(&WindowKind::Tumble { size_ms: HOUR, offset_ms: 0 }, &[], AggregationPhase::Single, &count);
    (plan.time, plan.ltz, plan.zone) = (TimeDomain::Processing, true, Some("Europe/Oslo".into()));
    let mut operator =
        WindowAggregateOperator::new(&plan, &input(), &output(&[], &count, &local()), 16, 0..16).unwrap();
    let mut out = OperatorTestEnv::new(StateStoreKind::Memory);
    let change = ef_proto::connector::parse_instant_ms("2025-10-26 01:00:00").expect("a time");
    // Send a row every half hour from 01:30 local time. The clocks go back, so 02:00 and 02:30 occur twice.
    for half in -1..5 {
        let now = change - HOUR + half * HOUR / 2;
        operator.on_clock(&mut out.at(now)).unwrap();
        operator.on_batch(0, keyed_rows([(1, 0)].into_iter()), &mut out.scope()).unwrap();
    }
    let counts = |out: &OperatorTestEnv| rows_of(&out.sink.main).iter().map(|row| row[0].clone()).collect::<Vec<_>>();
    assert_eq!(counts(&out), [1, 4].map(TestValue::Int), "the hour that exists twice is one window");
}
