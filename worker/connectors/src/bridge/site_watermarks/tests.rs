//! Tests with sites that connect and disconnect, and the task at the parent site.

mod clocks;
mod histories;

use super::*;
use crate::time::WatermarkChange;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const HOUR: i64 = 3_600_000;

fn hours(ms: i64) -> f64 {
    ms as f64 / HOUR as f64
}

/// Simulated sites, and the task at the parent site.
struct World {
    partitions: SiteWatermarks,
    task: WatermarkMerger,
    /// The watermark changes that the task has emitted downstream since the test last read them.
    reported: Vec<WatermarkChange>,
    now_ms: i64,
    max_hold_ms: Option<i64>,
    /// Sites that are not connected.
    away: Vec<&'static str>,
    /// The disconnected sites that were deleted.
    deleted: Vec<&'static str>,
    /// Connected sites with rows that have not been read.
    backlogs: Vec<&'static str>,
    /// The watermark of the job's other sources.
    other_inputs_ms: Option<i64>,
    others_connected: bool,
}

impl World {
    fn new(max_hold_ms: Option<i64>, kept: Option<BTreeMap<String, SiteTimeSnapshot>>, now_ms: i64) -> World {
        World::with(&["a", "b"], max_hold_ms, kept, now_ms)
    }

    fn with(
        awaited: &[&str],
        max_hold_ms: Option<i64>,
        kept: Option<BTreeMap<String, SiteTimeSnapshot>>,
        now_ms: i64,
    ) -> World {
        let awaited: Vec<String> = awaited.iter().map(|site| site.to_string()).collect();
        let partitions = SiteWatermarks::new(true, max_hold_ms.map(|most| most as u64), kept, &awaited, now_ms);
        let mut world = World {
            partitions,
            task: WatermarkMerger::default(),
            reported: vec![],
            now_ms,
            max_hold_ms,
            away: vec![],
            deleted: vec![],
            backlogs: vec![],
            other_inputs_ms: None,
            others_connected: false,
        };
        world.report();
        world
    }

    fn report(&mut self) {
        while let Some(polled) = self.partitions.next_event() {
            let change = match polled {
                PollResult::Opened(partition) => {
                    self.task
                        .open_channel_at(partition, self.partitions.restored_watermark(partition).unwrap_or(i64::MIN));
                    WatermarkChange::None
                }
                PollResult::Watermark(partition, watermark) => self.task.advance_channel(partition, watermark),
                PollResult::Quiet(partition) => self.task.mark_channel_idle(partition),
                PollResult::Closed(partition) => self.task.close_channel(partition),
                PollResult::Idle | PollResult::Apart => self.task.mark_task_idle(),
                other => panic!("{other:?}"),
            };
            self.reported.push(change);
        }
        assert_eq!(self.task.merged_watermark(), self.partitions.merger.merged_watermark());
    }

    /// Feeds rows of a site with this event time, and returns the merged event time, both in hours.
    fn reports(&mut self, site: &str, hours: f64) -> Option<f64> {
        self.reads(site, hours, false)
    }

    fn reads(&mut self, site: &str, hours: f64, has_backlog: bool) -> Option<f64> {
        let time = SiteEventTime { watermark: Some((hours * HOUR as f64) as i64), idle: false };
        self.partitions.record_event_time(site, time, has_backlog, self.now_ms, self.other_inputs_ms);
        self.reached()
    }

    fn reached(&mut self) -> Option<f64> {
        self.report();
        self.task.merged_watermark().map(hours)
    }

    fn pass(&mut self, ms: i64) -> Option<f64> {
        for _ in 0..ms / 1000 {
            self.now_ms += 1000;
            self.partitions.check_site_links(self.now_ms, self.others_connected, |site| SiteLinkStatus {
                is_connected: !self.away.contains(&site),
                has_backlog: self.backlogs.contains(&site),
                is_gone: self.deleted.contains(&site),
            });
        }
        self.reached()
    }

    fn restart(self) -> World {
        let kept: BTreeMap<&String, SiteTimeSnapshot> = self.partitions.snapshot_sites().collect();
        let text = serde_json::to_string(&kept).expect("it is written");
        let kept = serde_json::from_str(&text).expect("it reads");
        let mut world = World::new(self.max_hold_ms, Some(kept), self.now_ms);
        (world.away, world.deleted) = (self.away, self.deleted);
        world
    }
}

#[test]
fn event_time_is_never_ahead_of_a_site_that_is_waited_for() {
    let mut far = 0;
    let seeds = crate::testing::count_seeds(200);
    for seed in 0..seeds {
        let mut rng = SmallRng::seed_from_u64(seed);
        let (mut world, mut said) = (World::new(None, None, 0), [0.0; 2]);
        for _ in 0..300 {
            let at = rng.random_range(0..2);
            let site = ["a", "b"][at];
            let is_away = world.away.contains(&site);
            match rng.random_range(0..20) {
                0 => world = world.restart(),
                1 => drop(world.pass(rng.random_range(0..2 * HOUR))),
                2 if is_away => world.away.retain(|away| *away != site),
                3 if !is_away => world.away.push(site),
                _ if !is_away => {
                    said[at] += rng.random_range(0.0..2.0);
                    world.reports(site, said[at]);
                }
                _ => {}
            }
            let reached = world.reached();
            assert!(
                reached.is_none_or(|reached| said.iter().all(|said| reached <= *said)),
                "seed {seed}: {reached:?}, {said:?}"
            );
        }
        far += u32::from(world.reached() > Some(10.0));
    }
    assert!(u64::from(far) > seeds / 2, "{far}");
}

#[test]
fn timed_out_site_counts_again_only_after_catching_up() {
    let mut world = World::new(Some(HOUR), None, 0);
    assert_eq!([world.reports("a", 1.0), world.reports("b", 1.0)], [None, Some(1.0)]);
    world.away = vec!["a"];
    assert_eq!([world.reports("b", 5.0), world.pass(HOUR - 1000)], [Some(1.0); 2], "it is waited for");
    assert_eq!(world.pass(1000), Some(5.0));
    assert_eq!(
        world.partitions.list_absent_sites(world.now_ms).iter().map(|absence| absence.let_go).collect::<Vec<_>>(),
        [true]
    );
    let mut world = world.restart();
    world.away.clear();
    assert_eq!([world.pass(1000), world.reports("a", 2.0), world.reports("b", 6.0)], [Some(5.0), Some(5.0), Some(6.0)]);
    assert_eq!([world.reports("a", 4.0), world.reports("b", 7.0)], [Some(6.0), Some(7.0)], "it is behind");
    assert_eq!([world.reports("a", 6.99), world.reports("b", 8.0)], [Some(7.0); 2], "it has caught up");
    assert_eq!(world.reports("a", 7.5), Some(7.5));
}

#[test]
fn site_with_a_wrong_clock_counts_again_when_its_lag_stops_shrinking() {
    let mut world = World::new(Some(HOUR), None, 0);
    world.reports("a", 0.5);
    world.reports("b", 1.0);
    world.away = vec!["a"];
    world.pass(HOUR);
    world.away.clear();
    for minute in 0..30 {
        let hours = 2.0 + f64::from(minute) / 60.0;
        world.pass(60_000);
        world.reports("a", hours - 0.5);
        world.reports("b", hours);
    }
    let reached = world.reached().expect("it goes on");
    assert!((1.9..2.1).contains(&reached), "{reached} h of 2.5: it is waited for");
}

#[test]
fn site_that_joins_a_running_job_moves_event_time_neither_back_nor_stops_it() {
    let mut world = World::new(None, None, 0);
    world.reports("a", 9.0);
    world.reports("b", 9.0);
    world.pass(HOUR);
    // A site joins the job, and will send nothing.
    world.partitions.register_site("silent", world.now_ms);
    assert_eq!(
        [world.reports("a", 10.0), world.reports("b", 10.0)],
        [Some(9.0); 2],
        "it may be about to say something"
    );
    assert_eq!(world.pass(TOLERATED_LAG_MS), Some(10.0));
    // A site joins the job with a day's backlog of old rows.
    world.partitions.register_site("old", world.now_ms);
    assert_eq!(world.reports("old", 1.0), Some(10.0));
    assert_eq!([world.reports("a", 11.0), world.reports("b", 11.0)], [Some(10.0), Some(11.0)]);
    let reported = world.partitions.list_absent_sites(world.now_ms);
    assert!(reported.len() == 1 && reported[0].site == "old" && reported[0].joined, "{reported:?}");
    assert_eq!(reported[0].since_ms, 10 * HOUR);
    // A site joins the job with current rows.
    world.partitions.register_site("new", world.now_ms);
    assert_eq!([world.reports("a", 12.0), world.reports("b", 12.0)], [Some(11.0); 2], "its first rows are waited for");
    assert_eq!(world.reports("new", 12.0), Some(12.0));
    // The job restarts.
    let mut world = world.restart();
    assert_eq!(world.reached(), Some(12.0));
    for site in ["a", "b", "new"] {
        world.reports(site, 13.0);
    }
    assert_eq!(world.reached(), Some(13.0));
    assert_eq!([world.reports("old", 13.0), world.reports("silent", 13.0)], [Some(13.0); 2]);
    for site in ["a", "b", "new", "old"] {
        world.reports(site, 14.0);
    }
    assert_eq!([world.reached(), world.reports("silent", 14.0)], [Some(13.0), Some(14.0)], "all of them count");
}

#[test]
fn idle_site_whose_link_is_cut_may_have_new_rows() {
    let mut world = World::new(None, None, 0);
    world.reports("a", 1.0);
    world.reports("b", 1.0);
    let idle = SiteEventTime { watermark: Some(HOUR), idle: true };
    world.partitions.record_event_time("a", idle, true, 0, None);
    assert_eq!(world.reports("b", 2.0), Some(1.0), "more has come from there");
    world.partitions.record_event_time("a", idle, false, 0, None);
    assert_eq!(world.reached(), Some(2.0));
    world.away = vec!["a"];
    world.pass(1000);
    assert_eq!([world.reports("b", 3.0), world.pass(HOUR)], [Some(2.0); 2]);
    world.away.clear();
    assert_eq!(world.pass(1000), Some(3.0), "it had none");
}

#[test]
fn restarted_job_waits_for_the_same_sites() {
    let mut world = World::new(Some(HOUR), None, 0);
    world.away = vec!["b"];
    assert_eq!(world.reports("a", 1.0), None);
    world.pass(HOUR / 2);
    let mut world = world.restart();
    assert_eq!([world.reports("a", 2.0), world.pass(HOUR / 2 - 2000)], [None; 2], "b has never connected");
    assert_eq!(world.pass(2000), Some(2.0), "the wait goes on where it was");
}

/// Two inputs of a job, each with sites of its own, and the task that reads both, as for a UNION ALL.
struct Union {
    inputs: [World; 2],
    all: WatermarkMerger,
}

impl Union {
    fn new(sites: [&[&str]; 2], max_hold_ms: Option<i64>) -> Union {
        Union { inputs: sites.map(|sites| World::with(sites, max_hold_ms, None, 0)), all: WatermarkMerger::new(2) }
    }

    fn restart(self) -> Union {
        Union { inputs: self.inputs.map(World::restart), all: WatermarkMerger::new(2) }
    }

    fn reached(&mut self) -> Option<f64> {
        for (channel, input) in self.inputs.iter_mut().enumerate() {
            input.report();
            for change in input.reported.drain(..) {
                match change {
                    WatermarkChange::None => {}
                    WatermarkChange::Advanced(watermark) => drop(self.all.advance_channel(channel, watermark)),
                    WatermarkChange::Idle(reached) => {
                        if let Some(watermark) = reached {
                            self.all.advance_channel(channel, watermark);
                        }
                        self.all.mark_channel_idle(channel);
                    }
                }
            }
        }
        let [a, b] = &mut self.inputs;
        (a.other_inputs_ms, b.other_inputs_ms) = (b.task.merged_watermark(), a.task.merged_watermark());
        self.all.merged_watermark().map(hours)
    }

    fn reports(&mut self, input: usize, site: &str, hours: f64) -> Option<f64> {
        self.reads(input, site, hours, false)
    }

    fn reads(&mut self, input: usize, site: &str, hours: f64, has_backlog: bool) -> Option<f64> {
        self.inputs[input].reads(site, hours, has_backlog);
        self.reached()
    }

    fn pass(&mut self, ms: i64) -> Option<f64> {
        for input in &mut self.inputs {
            input.pass(ms);
        }
        self.reached()
    }
}

#[test]
fn input_whose_last_site_is_deleted_is_idle() {
    let mut union = Union::new([&["a"], &["b"]], None);
    assert_eq!([union.reports(0, "a", 1.0), union.reports(1, "b", 1.0)], [None, Some(1.0)]);
    union.inputs[1].away = vec!["b"];
    assert_eq!([union.reports(0, "a", 5.0), union.pass(HOUR)], [Some(1.0); 2], "it is waited for");
    // The job restores a checkpoint that still lists a deleted site, and learns of the deletion soon after.
    let mut union = union.restart();
    assert_eq!([union.reports(0, "a", 6.0), union.pass(1000)], [Some(1.0); 2]);
    union.inputs[1].deleted = vec!["b"];
    assert_eq!(union.pass(1000), Some(6.0));
    let mut union = union.restart();
    assert_eq!([union.pass(1000), union.reports(0, "a", 7.0)], [Some(6.0), Some(7.0)], "also after another start");
}

#[test]
fn input_whose_only_site_is_deleted_at_once_is_idle_at_once() {
    let mut union = Union::new([&["a"], &["b"]], None);
    union.inputs[1].away = vec!["b"];
    assert_eq!([union.reports(0, "a", 1.0), union.pass(2000)], [None; 2]);
    union.inputs[1].deleted = vec!["b"];
    assert_eq!(union.pass(1000), Some(1.0), "also in the first minute of the job");
    let mut union = union.restart();
    for input in &mut union.inputs {
        input.partitions.restore_startup_deadline(TOLERATED_LAG_MS, input.now_ms);
    }
    assert_eq!(
        [union.reports(0, "a", 2.0), union.pass(1000)],
        [None, Some(2.0)],
        "and after another start in that minute"
    );
}

#[test]
fn late_rows_of_a_returning_site_are_counted_until_it_catches_up() {
    let mut union = Union::new([&["a"], &["b"]], None);
    union.reports(0, "a", 1.0);
    union.reports(1, "b", 1.0);
    (union.inputs[1].away, union.inputs[1].deleted) = (vec!["b"], vec!["b"]);
    union.pass(1000);
    // The other input is ahead by a bit less than a minute (the unit is hours).
    let others = 1.0 + 1.0 / 64.0;
    assert_eq!(union.reports(0, "a", others), Some(others));
    (union.inputs[1].away, union.inputs[1].deleted) = (vec![], vec![]);
    let now_ms = union.inputs[1].now_ms;
    union.inputs[1].partitions.register_site("b", now_ms);
    for (hours, rows) in [(1.0 + 1.0 / 256.0, 3), (1.0 + 1.0 / 128.0, 4), (others, 5), (1.0 + 1.0 / 32.0, 6)] {
        union.inputs[1].partitions.record_rows_read("b", rows);
        union.reports(1, "b", hours);
    }
    let reported = union.inputs[1].partitions.list_absent_sites(now_ms);
    assert_eq!(reported.iter().map(|absence| (&*absence.site, absence.late_rows)).collect::<Vec<_>>(), [("b", 12)]);
}

#[test]
fn input_without_sites_is_idle_after_a_minute() {
    let mut union = Union::new([&["a"], &[]], None);
    assert_eq!(
        [union.reports(0, "a", 1.0), union.pass(TOLERATED_LAG_MS - 1000), union.pass(1000)],
        [None, None, Some(1.0)]
    );
    let mut union = union.restart();
    assert_eq!([union.pass(1000), union.reports(0, "a", 2.0)], [Some(1.0), Some(2.0)], "that was before");
}

#[test]
fn site_that_joins_an_idle_input_is_awaited_for_a_minute() {
    let mut union = Union::new([&["a"], &[]], None);
    union.reports(0, "a", 1.0);
    assert_eq!(union.pass(TOLERATED_LAG_MS), Some(1.0));
    let now_ms = union.inputs[1].now_ms;
    union.inputs[1].partitions.register_site("b", now_ms);
    assert_eq!([union.reached(), union.reports(0, "a", 2.0)], [Some(1.0); 2], "from its connection on");
    // A restart of the job resets the one-minute wait for a joining site.
    union.pass(TOLERATED_LAG_MS / 2);
    let mut union = union.restart();
    assert_eq!([union.reports(0, "a", 2.0), union.pass(TOLERATED_LAG_MS - 1000)], [None; 2]);
    assert_eq!(union.pass(1000), Some(2.0));
    assert_eq!([union.reports(1, "b", 2.0), union.reports(0, "a", 3.0)], [Some(2.0); 2], "it counts");
    assert_eq!(union.reports(1, "b", 3.0), Some(3.0));
}

#[test]
fn lone_timed_out_site_holds_back_no_input_until_its_backlog_is_read() {
    for is_near in [true, false] {
        let mut union = Union::new([&["a"], &["b"]], Some(HOUR));
        assert_eq!([union.reports(0, "a", 1.0), union.reports(1, "b", 1.0)], [None, Some(1.0)]);
        union.inputs[1].away = vec!["b"];
        union.inputs[1].others_connected = true;
        assert_eq!([union.reports(0, "a", 9.0), union.pass(HOUR - 1000)], [Some(1.0); 2]);
        assert_eq!(union.pass(1000), Some(9.0));
        union.inputs[1].away.clear();
        assert_eq!([union.reads(1, "b", 1.1, true), union.reports(0, "a", 10.0)], [Some(9.0), Some(10.0)]);
        assert_eq!([union.reads(1, "b", 4.0, true), union.reports(0, "a", 11.0)], [Some(10.0), Some(11.0)]);
        assert_eq!(union.inputs[1].reached(), Some(4.0), "a window over its rows alone goes on");
        // Restart the job, as after a failure.
        let mut union = union.restart();
        union.reached();
        union.reports(0, "a", 11.0);
        assert_eq!([union.reads(1, "b", 5.0, true), union.reports(0, "a", 12.0)], [Some(11.0), Some(12.0)]);
        match is_near {
            true => assert_eq!(union.reads(1, "b", 11.99, true), Some(12.0)),
            false => assert_eq!(union.reads(1, "b", 6.0, false), Some(12.0)),
        }
        assert_eq!(union.reports(0, "a", 13.0), Some(12.0), "it counts again");
        assert_eq!(union.reports(1, "b", 12.5), Some(12.5));
    }
}

#[test]
fn sites_that_read_old_rows_together_wait_for_each_other_until_one_of_them_has_caught_up() {
    let mut union = Union::new([&["a"], &["b", "c"]], Some(HOUR));
    for (input, site) in [(0, "a"), (1, "b"), (1, "c")] {
        union.reports(input, site, 1.0);
    }
    union.inputs[1].away = vec!["b", "c"];
    union.inputs[1].others_connected = true;
    union.reports(0, "a", 9.0);
    assert_eq!(union.pass(HOUR), Some(9.0));
    union.inputs[1].away.clear();
    for (site, hours) in [("b", 1.25), ("c", 1.25), ("b", 4.0)] {
        assert_eq!(union.reads(1, site, hours, true), Some(9.0));
    }
    assert_eq!(union.inputs[1].reached(), Some(1.25), "the slower one's rows are not late");
    assert_eq!([union.reads(1, "b", 9.0, true), union.reports(0, "a", 10.0)], [Some(9.0); 2], "it counts again");
    assert_eq!(
        [union.reads(1, "c", 5.0, true), union.reports(1, "b", 10.0)],
        [Some(9.0), Some(10.0)],
        "the other does not"
    );
}

#[test]
fn union_is_never_ahead_of_a_site_that_is_waited_for_and_waits_for_none_that_is_gone() {
    const SITES: [[&str; 2]; 2] = [["a", "b"], ["c", "d"]];
    let mut far = 0;
    for seed in 0..200 {
        let mut rng = SmallRng::seed_from_u64(seed);
        // For every fourth seed, the job's second source starts without any child site.
        let is_empty = seed % 4 == 0;
        let mut union = Union::new([&SITES[0], if is_empty { &[] } else { &SITES[1] }], None);
        let mut said = [[0.0_f64; 2]; 2];
        for _ in 0..300 {
            let (input, at) = (rng.random_range(0..if is_empty { 1 } else { 2 }), rng.random_range(0..2));
            let (site, world) = (SITES[input][at], &mut union.inputs[input]);
            let is_away = world.away.contains(&site);
            match rng.random_range(0..200) {
                0..8 => union = union.restart(),
                8..16 => drop(union.pass(rng.random_range(0..HOUR / 10))),
                16..50 if is_away && !world.deleted.contains(&site) => world.away.retain(|away| *away != site),
                50..60 if !is_away => world.away.push(site),
                60 if is_away && input == 1 => world.deleted.push(site),
                _ if !is_away => {
                    said[input][at] += rng.random_range(0.0..2.0);
                    union.reports(input, site, said[input][at]);
                }
                _ => {}
            }
            let reached = union.reached();
            let is_waited_for = |input: usize, at: usize| {
                let is_there = input == 0 || !is_empty;
                is_there && !union.inputs[input].deleted.contains(&SITES[input][at])
            };
            let sites = [(0, 0), (0, 1), (1, 0), (1, 1)].into_iter().filter(|(input, at)| is_waited_for(*input, *at));
            let least = sites.map(|(input, at)| said[input][at]).fold(f64::MAX, f64::min);
            assert!(reached.is_none_or(|reached| reached <= least + 1e-6), "seed {seed}: {reached:?}, {said:?}");
        }
        // Leave the job's second source without any child site.
        union.inputs[0].away.clear();
        (union.inputs[1].away, union.inputs[1].deleted) = (SITES[1].to_vec(), SITES[1].to_vec());
        union.pass(TOLERATED_LAG_MS);
        let most = said[0].into_iter().fold(0.0, f64::max) + 1.0;
        for site in SITES[0] {
            union.reports(0, site, most);
        }
        let reached = union.reached().expect("it goes on");
        assert!((reached - most).abs() < 1e-3, "seed {seed}: {reached} of {most}");
        far += u32::from(reached > 10.0);
    }
    assert!(far > 100, "{far}");
}

#[test]
fn site_that_event_time_waits_for_is_named() {
    let mut world = World::new(None, None, 0);
    world.reports("a", 5.0);
    let waits = |world: &World| {
        let found = world.partitions.find_slowest_site().expect("somebody is last");
        (found.site, found.away_since_ms, found.behind_ms)
    };
    assert_eq!(waits(&world), ("b".into(), None, 0), "it has not said where it is");
    world.reports("b", 4.0);
    assert_eq!(waits(&world), ("b".into(), None, HOUR as u64));
    world.reports("b", 5.0);
    world.away.push("b");
    world.pass(10_000);
    assert_eq!(waits(&world), ("b".into(), Some(1000), 0), "the other one can go on");
    world.deleted.push("b");
    world.pass(1000);
    assert_eq!(waits(&world).0, "a");
}
