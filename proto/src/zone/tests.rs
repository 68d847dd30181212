//! Tests zones with all kinds of transitions, for every minute around them.

use super::*;
use crate::connector::parse_instant_ms;

fn at(text: &str) -> i64 {
    parse_instant_ms(text).expect("a time")
}

/// The time zones to test, each with the UTC time at which its offset changes.
const CHANGES: [(&str, &str); 9] = [
    ("Europe/Oslo", "2025-03-30 01:00:00"),
    ("Europe/Oslo", "2025-10-26 01:00:00"),
    // Daylight-saving transitions at midnight, forward and back.
    ("America/Santiago", "2025-09-07 04:00:00"),
    ("America/Havana", "2025-11-02 05:00:00"),
    ("Asia/Beirut", "2022-03-26 22:00:00"),
    // Unusual time zones: a daylight-saving shift of half an hour, and a UTC offset that is not a multiple of an hour.
    ("Australia/Lord_Howe", "2025-04-05 15:00:00"),
    ("Australia/Adelaide", "2025-10-04 16:30:00"),
    // This time zone skipped a whole calendar day.
    ("Pacific/Apia", "2011-12-30 10:00:00"),
    ("Asia/Kathmandu", "1985-12-31 18:30:00"),
];

#[test]
fn zones_are_parsed_from_names_or_offsets() {
    let minutes = |count: i64| Ok(ZoneRules::Fixed(count * MINUTE));
    for (name, expected) in [
        ("UTC", minutes(0)),
        ("utc", minutes(0)),
        ("Z", minutes(0)),
        ("+00:00", minutes(0)),
        ("Etc/UTC", minutes(0)),
        ("GMT+8", minutes(480)),
        ("GMT+05:30", minutes(330)),
        ("UTC-03:00", minutes(-180)),
        ("-09:30", minutes(-570)),
        ("GMT+0530", minutes(330)),
        ("Europe/Oslo", Ok(ZoneRules::Named(Tz::Europe__Oslo))),
    ] {
        assert_eq!(ZoneRules::parse(name), expected, "{name}");
    }
    for name in ["", "Europe/Olso", "GMT+19", "GMT+1:60", "GMT++1", "+-1", "GMT+001", "5"] {
        assert!(ZoneRules::parse(name).is_err_and(|error| error.contains("Europe/Berlin")), "{name}");
    }
}

#[test]
fn wall_times_and_instants_agree_around_every_transition() {
    for (name, change) in CHANGES {
        let (zone, change) = (ZoneRules::parse(name).expect("a zone"), at(change));
        let mut clock = WallClock::new(zone);
        let minutes: Vec<i64> = (-3 * 1440..3 * 1440).map(|minute| change + minute * MINUTE).collect();
        let walls: Vec<i64> = minutes.iter().map(|instant| zone.wall_ms(*instant)).collect();
        assert_ne!(walls[3 * 1440 - 1] + MINUTE, walls[3 * 1440], "{name}: nothing changes there");

        let mut occurrences = std::collections::BTreeMap::<i64, Vec<i64>>::new();
        for (instant, wall) in minutes.iter().zip(&walls) {
            occurrences.entry(*wall).or_default().push(*instant);
        }
        let mut earliest_from = walls.clone();
        for i in (1..walls.len()).rev() {
            earliest_from[i - 1] = earliest_from[i - 1].min(earliest_from[i]);
        }

        for (i, (instant, wall)) in minutes.iter().zip(&walls).enumerate() {
            assert_eq!(clock.wall_ms(*instant), *wall, "{name}");
            // A local time may occur twice.
            let instants = &occurrences[wall];
            assert_eq!(zone.instant_ms(*wall), instants[0], "{name}");
            assert_eq!(zone.last_instant_ms(*wall), instants[instants.len() - 1], "{name}");
            if i < 2 * 1440 {
                // The expected value comes from the earliest local time that occurs after the tested instant, starting
                // one millisecond later.
                let least = earliest_from[i + 1].min(*wall + 1);
                assert_eq!(zone.passed_ms(*instant), least - 1, "{name}, minute {i}");
            }
        }
    }
}

#[test]
fn skipped_wall_time_is_read_with_the_offset_before() {
    let oslo = ZoneRules::parse("Europe/Oslo").expect("a zone");
    assert_eq!(oslo.instant_ms(at("2025-03-30 02:30:00")), at("2025-03-30 01:30:00"));
    assert_eq!(oslo.last_instant_ms(at("2025-03-30 02:30:00")), at("2025-03-30 01:30:00"));
    assert_eq!(oslo.instant_ms(at("2025-10-26 02:30:00")), at("2025-10-26 00:30:00"));
}

#[test]
fn ends_of_time_do_not_overflow() {
    for zone in [ZoneRules::Fixed(-DAY / 2), ZoneRules::Fixed(DAY / 2), ZoneRules::Named(Tz::Pacific__Apia)] {
        for end in [i64::MIN, i64::MAX] {
            assert_eq!(zone.passed_ms(end), end);
            for time in [end, end.saturating_add(1), end.saturating_sub(1)] {
                let _ = (
                    zone.last_instant_ms(time),
                    zone.wall_ms(time),
                    zone.instant_ms(time),
                    WallClock::new(zone).wall_ms(time),
                );
                let _ = zone.passed_ms(time);
            }
        }
    }
}
