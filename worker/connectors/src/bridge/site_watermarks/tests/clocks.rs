//! Tests with sites whose event time is far in the past.

use super::*;

const YEAR: i64 = 365 * 24 * HOUR;
const NOW: i64 = 56 * YEAR;

/// For `seconds`, sites `a` and `b` each send a watermark per second. `times` maps the clock to their watermarks.
/// Returns the merged event time in milliseconds.
fn run(world: &mut World, seconds: i64, has_backlog: bool, times: impl Fn(i64) -> [i64; 2]) -> Option<i64> {
    for _ in 0..seconds {
        world.pass(1000);
        for (site, watermark) in ["a", "b"].into_iter().zip(times(world.now_ms)) {
            let time = SiteEventTime { watermark: Some(watermark), idle: false };
            world.partitions.record_event_time(site, time, has_backlog, world.now_ms, None);
        }
    }
    world.report();
    world.task.merged_watermark()
}

fn slow_clocks(world: &World) -> Vec<String> {
    world
        .partitions
        .list_absent_sites(world.now_ms)
        .into_iter()
        .filter(|site| site.slow_clock)
        .map(|site| site.site)
        .collect()
}

#[test]
fn site_with_a_clock_in_1970_holds_back_no_other_until_the_clock_is_set() {
    let mut world = World::new(None, None, NOW);
    assert_eq!(run(&mut world, 5, false, |now| [now, now - NOW]), Some(5_000));
    let waits = world.partitions.find_slowest_site().expect("a site is last");
    assert_eq!((&*waits.site, waits.age_ms), ("b", NOW as u64));
    assert_eq!(run(&mut world, 6, false, |now| [now, now - NOW]), Some(NOW + 11_000));
    assert_eq!(slow_clocks(&world), ["b"]);
    assert_eq!(world.partitions.find_slowest_site().expect("a site is last").site, "a");
    let mut world = world.restart();
    assert_eq!(run(&mut world, 1, false, |now| [now, now - NOW]), Some(NOW + 12_000));
    assert_eq!(slow_clocks(&world), ["b"]);
    run(&mut world, 1, false, |now| [now, now]);
    assert_eq!(run(&mut world, 5, false, |now| [now, now - 2_000]), Some(NOW + 16_000), "it counts again");
    assert_eq!(slow_clocks(&world), [""; 0]);
}

#[test]
fn site_that_reboots_into_1970_holds_back_no_other_until_the_clock_is_set() {
    let mut world = World::new(None, None, NOW);
    run(&mut world, 5, false, |now| [now, now]);
    assert_eq!(run(&mut world, 5, false, |now| [now, now - NOW]), Some(NOW + 5_000));
    assert_eq!(run(&mut world, 6, false, |now| [now, now - NOW]), Some(NOW + 16_000));
    assert_eq!(slow_clocks(&world), ["b"]);
    run(&mut world, 1, false, |now| [now, now]);
    assert_eq!(run(&mut world, 5, false, |now| [now, now - 2_000]), Some(NOW + 20_000), "it counts again");
    assert_eq!(slow_clocks(&world), [""; 0]);
    let reached = run(&mut world, 30, false, |now| [now, now - HOUR]);
    assert_eq!(reached, Some(NOW + 20_000), "a site that reads the last hour again is waited for");
}

#[test]
fn history_backlog_and_clocks_that_are_ahead_make_no_site_late() {
    type Times = fn(i64) -> [i64; 2];
    let cases: [(&str, bool, Times); 7] = [
        ("a fast replay", false, |now| [now, NOW - 10 * YEAR + (now - NOW) * 3]),
        ("a slow replay", false, |now| [now, NOW - 10 * YEAR + (now - NOW) / 10]),
        ("a replay that pauses", false, |now| [now, NOW - 10 * YEAR]),
        ("a backlog", true, |now| [now, now - 10 * YEAR]),
        ("history at both sites", false, |now| [now - 5 * YEAR, now - 10 * YEAR]),
        ("a clock that is ahead", false, |now| [now + 10 * YEAR, now]),
        ("rows that always arrive a month late", false, |now| [now, now - YEAR / 12]),
    ];
    for (what, has_backlog, times) in cases {
        let mut world = World::new(None, None, NOW);
        let reached = run(&mut world, 120, has_backlog, times);
        assert_eq!(reached, Some(times(world.now_ms)[1]), "{what}");
    }
}

#[test]
fn max_behind_sets_the_limit_or_turns_it_off() {
    for (option_ms, lag_ms, expected_lag_ms) in [(0, NOW, NOW), (HOUR, 2 * HOUR, 0), (3 * HOUR, 2 * HOUR, 2 * HOUR)] {
        let mut world = World::new(None, None, NOW);
        world.partitions.set_max_behind(Some(option_ms as u64));
        let reached = run(&mut world, 30, false, |now| [now, now - lag_ms]);
        assert_eq!(reached, Some(world.now_ms - expected_lag_ms), "{option_ms}");
    }
}

#[test]
fn lone_site_with_a_clock_in_1970_holds_back_no_other_input_and_its_own_windows_fire() {
    let mut union = Union::new([&["a"], &["b"]], None);
    union.inputs.iter_mut().for_each(|input| input.now_ms = NOW);
    for second in 1..=15 {
        union.pass(1000);
        union.reports(0, "a", hours(NOW + second * 1000));
        union.reports(1, "b", hours(second * 1000));
    }
    assert!(union.reached() > Some(hours(NOW + 14_000)));
    assert!(union.inputs[1].reached() > Some(hours(14_000)));
}
