//! The faults of a simulated year, drawn from its seed in advance. They form a list, so that a failed year can be
//! shrunk to the few entries that cause the failure.

use super::revisions::{REGIONS, region_of};
use super::world::SITES;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const MINUTE_MS: u64 = 60_000;
pub const DAY_MS: u64 = 24 * 60 * MINUTE_MS;
const YEAR_DAYS: u64 = 365;

/// The kinds of fault in the year-long fleet simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum YearFaultKind {
    /// The edge site's network link to the cloud is cut.
    Offline,
    /// The site never comes back. At the end of the fault a user deletes it.
    Gone,
    /// Unrelated files fill the site's disk.
    FullDisk,
    /// The site's disk is replaced by an empty one.
    NewDisk,
    /// The site's disk is copied, and restored from that copy at the end of the fault.
    OldDisk,
    /// Like `OldDisk`, but the site can read its input again, as from files, and so repeats rows and open windows.
    Replay,
    /// The site's clock starts in 1970, if it has had no rows yet. It reads rows without a pause.
    PastClock,
    /// The link between the regional site and the cloud is cut.
    RegionOffline,
    /// The site's disk is cloned to a second machine, and the two connect to the cloud in turn until one is detected and removed.
    TwoDisks,
    /// The site's clock is off by this many milliseconds.
    WrongClock(i64),
    /// The job gets a new SQL revision.
    NewText,
    /// The cloud's data is backed up, and restored at the end of the fault.
    OldCloud,
    /// The cloud's worker is killed.
    Restart,
}

/// One scheduled fault of the year-long fleet simulation: its start, site, kind and duration.
#[derive(Clone, Copy, Debug)]
pub struct YearFault {
    pub at_ms: u64,
    pub site: usize,
    pub what: YearFaultKind,
    pub lasts_ms: u64,
}

/// The schedule of faults for one simulation of a cloud and its edge sites, which covers up to a year.
#[derive(Clone, Debug)]
pub struct YearScenario {
    pub seed: u64,
    pub days: u64,
    /// The faults, ordered by start time.
    pub faults: Vec<YearFault>,
}

impl YearScenario {
    /// Whether the watermark waits for every site that is not deleted, even while it is offline.
    pub fn holds(&self) -> bool {
        self.seed.is_multiple_of(2)
    }
}

/// Draws a duration between five minutes and `most_days`, log-uniformly.
fn while_(chance: &mut SmallRng, most_days: u64) -> u64 {
    let (least, most) = ((5 * MINUTE_MS) as f64, (most_days * DAY_MS) as f64);
    (least * (most / least).powf(chance.random())) as u64
}

pub fn draw(seed: u64) -> YearScenario {
    let chance = &mut SmallRng::seed_from_u64(seed);
    // Even seeds make the watermark wait for every site. Give them fewer outages: if some site were always offline, no
    // window would fire.
    let outages = if seed.is_multiple_of(2) { 25 } else { 250 };
    let kinds = [
        (YearFaultKind::Offline, outages, 42),
        (YearFaultKind::Gone, 4, 20),
        (YearFaultKind::FullDisk, 12, 20),
        (YearFaultKind::NewDisk, 8, 1),
        (YearFaultKind::OldDisk, 6, 60),
        (YearFaultKind::TwoDisks, 4, 10),
        (YearFaultKind::WrongClock(0), 8, 10),
        (YearFaultKind::NewText, 3, 1),
        (YearFaultKind::OldCloud, 2, 10),
        (YearFaultKind::Restart, 8, 1),
    ];
    let mut faults = Vec::new();
    for (what, most, days) in kinds {
        for _ in 0..chance.random_range(most / 2..=most) {
            let what = match what {
                YearFaultKind::WrongClock(_) => {
                    YearFaultKind::WrongClock(chance.random_range(-(DAY_MS as i64)..DAY_MS as i64 / 2))
                }
                what => what,
            };
            let (at_ms, site) = (chance.random_range(DAY_MS..YEAR_DAYS * DAY_MS), chance.random_range(0..SITES));
            faults.push(YearFault { at_ms, site, what, lasts_ms: while_(chance, days) });
        }
    }
    // In some simulated years all sites of one geographic region shut down.
    if seed % 3 == 1 {
        let at_ms = chance.random_range(DAY_MS..YEAR_DAYS / 2 * DAY_MS);
        for site in (0..SITES).filter(|site| region_of(*site) == REGIONS.len() - 2) {
            let lasts_ms = while_(chance, 5);
            faults.push(YearFault { at_ms: at_ms + while_(chance, 5), site, what: YearFaultKind::Gone, lasts_ms });
        }
    }
    for (what, most, days) in
        [(YearFaultKind::Replay, 8, 30), (YearFaultKind::RegionOffline, 4, 5), (YearFaultKind::PastClock, 2, 30)]
    {
        for _ in 0..chance.random_range(most / 2..=most) {
            let (at_ms, site) = match what {
                // Only the busy sites are likely to have rows to repeat.
                YearFaultKind::Replay => {
                    (chance.random_range(DAY_MS..YEAR_DAYS * DAY_MS), chance.random_range(0..5) * SITES / 5)
                }
                YearFaultKind::PastClock => (chance.random_range(DAY_MS..10 * DAY_MS), chance.random_range(0..SITES)),
                _ => (chance.random_range(DAY_MS..YEAR_DAYS * DAY_MS), 0),
            };
            faults.push(YearFault { at_ms, site, what, lasts_ms: DAY_MS + while_(chance, days) });
        }
    }
    faults.sort_by_key(|fault| fault.at_ms);
    YearScenario { seed, days: YEAR_DAYS, faults }
}
