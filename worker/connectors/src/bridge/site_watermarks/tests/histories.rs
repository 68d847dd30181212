//! Random histories of a fleet, checked against a simple model of which rows may be late and which sites event time waits for.

use super::*;

/// Interval between two rows of a site.
const STEP_MS: i64 = 10_000;
/// The value of `'offline.max-hold'`: how long event time waits for an offline site.
const LIMIT_MS: i64 = 600_000;
/// Number of rows that arrive together.
const CHUNK: usize = 20;

struct Site {
    name: &'static str,
    /// Index of the source table that reads this site; the simulated job has two.
    input: usize,
    /// Timestamps of the rows that wait at the site.
    rows: VecDeque<i64>,
    said_ms: Option<i64>,
    is_away: bool,
    /// The site does not exist yet, or it was deleted.
    is_gone: bool,
    /// How long other sites were connected while this site was offline.
    waited_ms: i64,
    /// Event time may have advanced without this site. Until it has caught up, the others need not wait for it, and its
    /// rows may be late.
    given_up: bool,
    may_be_late: bool,
}

struct Fleet {
    union: Union,
    sites: Vec<Site>,
    now_ms: i64,
    /// Windows that end before this time have fired.
    fired_ms: i64,
    late: u64,
    /// The number of late rows that were reported to the user, by site and time of the report.
    reported: BTreeMap<(String, i64), u64>,
    /// Number of late rows among the first rows of newly joined sites. These are not reported to the user.
    joined: u64,
}

impl Fleet {
    fn new() -> Fleet {
        let site = |(name, input, is_gone)| Site {
            name,
            input,
            rows: VecDeque::new(),
            said_ms: None,
            is_away: is_gone,
            is_gone,
            waited_ms: 0,
            given_up: is_gone,
            may_be_late: is_gone,
        };
        let sites = [("a", 0, false), ("b", 0, false), ("c", 1, false), ("d", 1, true)].map(site).into();
        let union = Union::new([&["a", "b"], &["c"]], Some(LIMIT_MS));
        Fleet { union, sites, now_ms: 0, fired_ms: i64::MIN, late: 0, reported: BTreeMap::new(), joined: 0 }
    }

    /// Occasionally injects a random fault.
    fn fault(&mut self, rng: &mut SmallRng, restarts: bool) {
        let at = rng.random_range(0..self.sites.len());
        let site = &mut self.sites[at];
        match rng.random_range(0..1000) {
            0..20 if !site.is_gone => site.is_away ^= true,
            20..24 => self.sites.iter_mut().for_each(|site| site.is_away = true),
            24..30 if restarts => {
                self.union = std::mem::replace(&mut self.union, Union::new([&[], &[]], None)).restart()
            }
            30..32 if site.is_away => site.is_gone = true,
            // A site that does not exist is created, or a deleted one returns with its old disk.
            32..40 if site.is_gone => {
                (site.is_gone, site.is_away, site.waited_ms) = (false, false, 0);
                (site.given_up, site.may_be_late) = (true, true);
                self.joined += u64::from(site.said_ms.is_none());
            }
            _ => {}
        }
    }

    fn step(&mut self, what: &str) {
        self.now_ms += STEP_MS;
        let some = self.sites.iter().any(|site| !site.is_away);
        for (number, input) in self.union.inputs.iter_mut().enumerate() {
            let of = |is: fn(&Site) -> bool| -> Vec<&'static str> {
                self.sites.iter().filter(|site| site.input == number && is(site)).map(|site| site.name).collect()
            };
            (input.away, input.deleted) = (of(|site| site.is_away), of(|site| site.is_gone));
            (input.backlogs, input.others_connected) = (of(|site| !site.rows.is_empty()), some);
        }
        self.union.pass(STEP_MS);
        self.fired();
        for at in 0..self.sites.len() {
            let site = &mut self.sites[at];
            site.rows.push_back(self.now_ms);
            if site.is_away {
                site.waited_ms += if some { STEP_MS } else { 0 };
                site.may_be_late |= site.is_gone || site.waited_ms >= LIMIT_MS - 2 * STEP_MS;
                site.given_up |= site.waited_ms >= LIMIT_MS + 2 * STEP_MS;
            } else {
                site.waited_ms = 0;
                self.bring(at, what);
            }
        }
        for absence in self.union.inputs.iter().flat_map(|input| input.partitions.list_absent_sites(self.now_ms)) {
            if absence.late_rows > 0 {
                self.reported.insert((absence.site, absence.since_ms), absence.late_rows);
            }
        }
    }

    fn fired(&mut self) {
        self.union.reached();
        self.fired_ms = self.fired_ms.max(self.union.all.merged_watermark().unwrap_or(i64::MIN));
    }

    /// Delivers the next rows of a site.
    fn bring(&mut self, at: usize, what: &str) {
        let site = &mut self.sites[at];
        let count = site.rows.len().min(CHUNK);
        let rows: Vec<i64> = site.rows.drain(..count).collect();
        let late = rows.iter().filter(|row| **row < self.fired_ms).count() as u64;
        assert!(late == 0 || site.may_be_late, "{what}: {late} rows of `{}` are late at {}", site.name, self.now_ms);
        self.late += late;
        let (Some(last_ms), input) = (rows.last().copied(), &mut self.union.inputs[site.input]) else { return };
        if input.partitions.partition_number(site.name).is_none() {
            input.partitions.register_site(site.name, self.now_ms);
        }
        let time = SiteEventTime { watermark: Some(last_ms), idle: false };
        input.partitions.record_rows_read(site.name, rows.len() as u64);
        input.partitions.record_event_time(site.name, time, !site.rows.is_empty(), self.now_ms, input.other_inputs_ms);
        site.said_ms = Some(last_ms);
        self.fired();
        // To catch up, the site must also reach its own table's watermark, which may be ahead of the job's event time.
        let site = &mut self.sites[at];
        let passed_ms = self.fired_ms.max(self.union.inputs[site.input].task.merged_watermark().unwrap_or(i64::MIN));
        site.may_be_late &= last_ms < passed_ms;
        site.given_up &= last_ms < passed_ms.saturating_sub(TOLERATED_LAG_MS);
    }

    /// After some minutes without a fault, event time must equal that of the slowest site that it has to wait for.
    fn check(&mut self, what: &str) {
        (0..15).for_each(|_| self.step(what));
        let holding = self.sites.iter().filter(|site| !site.is_gone && !site.given_up);
        let Some(least) = holding.map(|site| (site.said_ms, site.name)).min() else { return };
        let Some(said_ms) = least.0 else { return };
        let behind_ms = said_ms.saturating_sub(self.fired_ms);
        assert!(
            behind_ms <= TOLERATED_LAG_MS + 2 * STEP_MS,
            "{what}: at {} event time is {behind_ms} ms behind {least:?}",
            self.now_ms
        );
    }
}

#[test]
fn rows_are_late_only_after_a_timeout_and_no_other_site_is_awaited() {
    let (mut late, mut reported) = (0, 0);
    for seed in 0..60 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let (mut fleet, what) = (Fleet::new(), format!("seed {seed}"));
        let restarts = seed % 2 == 0;
        for step in 1..=1500 {
            fleet.fault(&mut rng, restarts);
            fleet.step(&what);
            if step % 150 == 0 {
                fleet.check(&what);
            }
        }
        // All sites reconnect, and their backlog is read.
        for site in fleet.sites.iter_mut().filter(|site| !site.is_gone) {
            site.is_away = false;
        }
        (0..200).for_each(|_| fleet.step(&what));
        let present = fleet.sites.iter().any(|site| !site.is_gone);
        assert!(
            !present || fleet.now_ms - fleet.fired_ms <= TOLERATED_LAG_MS,
            "{what}: {} of {}",
            fleet.fired_ms,
            fleet.now_ms
        );
        let known = fleet.reported.values().sum::<u64>();
        // A restart forgets the late rows that were not reported to the user yet.
        let unsaid = fleet.late.saturating_sub(known + fleet.joined * CHUNK as u64);
        assert!(restarts || unsaid == 0, "{what}: nobody was told of {unsaid} rows of {}", fleet.late);
        (late, reported) = (late + fleet.late, reported + known);
    }
    assert!(late > 1000 && reported > 1000, "{late}, {reported}");
}
