//! Injects seeded faults into a fleet that runs a job: killed processes, failing links, disks and clocks, sites
//! restored from an old disk image, and replaced SQL. Links and disks stay broken while further faults are injected.

use super::image::SiteDiskImage;
use super::{TestFleet, TestSite, clock};
use crate::disk::TmpfsDisk;
use crate::faults::{LinkCut, apply};
use crate::prerequisite::Prerequisite;
use crate::proxy::ProxyDirection;
use crate::wait::{self, PATIENCE};
use crate::workload::WorkloadRow;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Size of each site's disk. A third of it stays free while the job has rows in flight.
const DISK_MEGABYTES: u32 = 128;
const YEAR_S: u64 = 365 * 86_400;

/// A fault to inject into a fleet (a cloud and its edge sites). Sites are identified by index.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum FleetFault {
    KillSite(usize),
    KillCloud,
    /// Kills the site and the cloud; the site restarts first.
    KillBoth(usize),
    CutLink(usize, LinkCut),
    FillDisk(usize),
    /// Restarts the site with its clock set back by this many seconds.
    WrongClock(usize, u64),
    ReplaceText,
    /// The site starts from a copy of its disk that was taken earlier.
    OldImage(usize),
}

/// Draws a random fault of the kind with index `kind`.
fn draw(kind: usize, sites: usize, rng: &mut SmallRng) -> FleetFault {
    let site = rng.random_range(0..sites);
    let cut = match rng.random_range(0..4) {
        0 => LinkCut::Reset,
        1 => LinkCut::Silent,
        2 => LinkCut::HalfOpen(ProxyDirection::ToServer),
        _ => LinkCut::HalfOpen(ProxyDirection::ToClient),
    };
    match kind {
        0 => FleetFault::KillSite(site),
        1 => FleetFault::KillCloud,
        2 => FleetFault::KillBoth(site),
        3 => FleetFault::CutLink(site, LinkCut::Reset),
        4 => FleetFault::CutLink(site, cut),
        5 => FleetFault::FillDisk(site),
        6 => FleetFault::WrongClock(site, rng.random_range(0..YEAR_S)),
        7 => FleetFault::ReplaceText,
        _ => FleetFault::OldImage(site),
    }
}
const KINDS: usize = 9;

/// The faults that a test run injected into a cloud and its edge sites, and their effects.
#[derive(Default)]
pub struct FleetFaultReport {
    pub log: String,
    /// Rows that were lost with a disk, whether or not the cloud had received them.
    pub lost: Vec<WorkloadRow>,
    /// Number of injected faults by kind.
    pub faults: BTreeMap<String, usize>,
}

/// Injects seeded faults into a running cloud and its sites, and heals them.
pub struct FleetFaultInjector<'a> {
    fleet: &'a mut TestFleet,
    seed: u64,
    rng: SmallRng,
    /// Replaces the job's SQL with the next revision.
    replace: &'a dyn Fn(&TestFleet),
    /// Returns whether the cloud has all rows that were fed to the site.
    has_all: &'a dyn Fn(&TestSite) -> bool,
    clock: PathBuf,
    images: BTreeMap<usize, SiteDiskImage>,
    /// Broken links and disks, each with the number of further faults after which it is healed.
    lasting: Vec<(FleetFault, u32)>,
    began: Instant,
    report: FleetFaultReport,
}

/// Adds a site with a small disk that can be filled.
pub fn add_with_disk(fleet: &mut TestFleet, name: &str) {
    fleet.add_on(name, |directory| Some(TmpfsDisk::new(directory, DISK_MEGABYTES).required()));
}

/// Injects `count` faults, equally many of each kind. Afterwards all faults are healed and all processes run.
pub fn run(
    fleet: &mut TestFleet,
    seed: u64,
    count: usize,
    replace: &dyn Fn(&TestFleet),
    has_all: &dyn Fn(&TestSite) -> bool,
) -> FleetFaultReport {
    let clock = clock::build(fleet.work.path()).required();
    let mut faults = FleetFaultInjector {
        fleet,
        seed,
        rng: SmallRng::seed_from_u64(seed),
        replace,
        has_all,
        clock,
        images: BTreeMap::new(),
        lasting: Vec::new(),
        began: Instant::now(),
        report: FleetFaultReport::default(),
    };
    let mut round = Vec::new();
    for _ in 0..count {
        if round.is_empty() {
            round = (0..KINDS).collect();
            round.shuffle(&mut faults.rng);
        }
        let kind = round.pop().expect("it was filled");
        let fault = draw(kind, faults.fleet.sites.len(), &mut faults.rng);
        faults.fleet.feed(1);
        faults.pass();
        faults.heal_some();
        faults.bring_about(fault);
    }
    faults.lasting.iter_mut().for_each(|(_, left)| *left = 0);
    faults.heal_some();
    faults.say("all faults have ended");
    faults.report
}

impl FleetFaultInjector<'_> {
    fn say(&mut self, what: &str) {
        let line = format!("EDGEFLOW_SEED={} {:8.3} s {what}", self.seed, self.began.elapsed().as_secs_f64());
        println!("{line}");
        let _ = writeln!(self.report.log, "{line}");
    }

    fn site(&mut self, site: usize) -> &mut TestSite {
        &mut self.fleet.sites[site]
    }

    /// Waits for a random time below a second, restarting exited processes meanwhile.
    fn pass(&mut self) {
        let until = Instant::now() + Duration::from_millis(self.rng.random_range(50..900));
        while Instant::now() < until {
            self.supervise();
            wait::nap(Duration::from_millis(20));
        }
    }

    /// Restarts processes that have exited, as a service manager does. Only a full disk is an acceptable reason to exit.
    fn supervise(&mut self) {
        assert!(!self.fleet.cloud.has_failed(), "the cloud has ended by itself\n{}", self.report.log);
        for site in 0..self.fleet.sites.len() {
            if self.site(site).place.has_failed() {
                let full = self.lasting.iter().any(|(fault, _)| *fault == FleetFault::FillDisk(site));
                assert!(full, "site {site} has ended by itself\n{}", self.report.log);
                self.say(&format!("  site {site} has ended on its full disk; again"));
                self.site(site).place.begin();
            }
        }
    }

    /// Waits until the site accepts requests, unless its disk is full.
    fn await_ready(&mut self, site: usize) {
        let is_full = |(fault, _): &(FleetFault, u32)| *fault == FleetFault::FillDisk(site);
        let limit = Instant::now() + PATIENCE;
        while !self.site(site).place.is_ready() && !self.lasting.iter().any(is_full) {
            self.supervise();
            assert!(Instant::now() < limit, "site {site} does not come back\n{}", self.report.log);
            wait::nap(Duration::from_millis(20));
        }
    }

    fn heal_some(&mut self) {
        let lasting = std::mem::take(&mut self.lasting);
        for (fault, left) in lasting {
            match fault {
                _ if left > 0 => self.lasting.push((fault, left - 1)),
                FleetFault::CutLink(site, _) => self.site(site).link.heal(),
                FleetFault::FillDisk(site) => {
                    self.site(site).disk.as_ref().expect("it was full").free();
                    // The site may have just exited because its disk was full.
                    let is_up = wait::until(PATIENCE, || {
                        let place = &mut self.fleet.sites[site].place;
                        if place.has_failed() {
                            place.begin();
                        }
                        place.is_ready()
                    });
                    assert!(is_up, "site {site} does not come back when its disk has room\n{}", self.report.log);
                }
                other => unreachable!("{other:?} does not last"),
            }
            if left == 0 {
                self.say(&format!("  over: {fault:?}"));
            }
        }
    }

    fn heal_site(&mut self, site: usize) {
        for (fault, left) in &mut self.lasting {
            if matches!(fault, FleetFault::CutLink(at, _) | FleetFault::FillDisk(at) if *at == site) {
                *left = 0;
            }
        }
        self.heal_some();
    }

    fn bring_about(&mut self, fault: FleetFault) {
        self.say(&format!("{fault:?}"));
        let kind = format!("{fault:?}");
        let kind = kind.split('(').next().unwrap_or_default().to_owned();
        *self.report.faults.entry(kind).or_default() += 1;
        match fault {
            FleetFault::KillSite(site) => {
                self.site(site).place.begin();
                self.await_ready(site);
            }
            FleetFault::KillCloud => self.fleet.cloud.restart(),
            FleetFault::KillBoth(site) => {
                self.fleet.cloud.kill();
                self.site(site).place.begin();
                self.await_ready(site);
                self.fleet.feed(1);
                self.pass();
                self.fleet.cloud.restart();
            }
            FleetFault::CutLink(site, cut) => {
                self.heal_site(site);
                apply(&self.site(site).link, cut);
                let left = self.rng.random_range(0..3);
                self.lasting.push((fault, left));
            }
            FleetFault::FillDisk(site) => {
                self.heal_site(site);
                if let Some(disk) = &self.site(site).disk {
                    disk.fill();
                    let left = self.rng.random_range(0..2);
                    self.lasting.push((fault, left));
                }
            }
            FleetFault::WrongClock(site, behind) => {
                let environment = clock::behind(&self.clock, behind);
                self.site(site).place.environment = environment;
                self.site(site).place.begin();
                self.await_ready(site);
            }
            FleetFault::ReplaceText => (self.replace)(self.fleet),
            FleetFault::OldImage(site) => {
                // Heal the site's link first: while the cloud is still connected to the site's old process, it rejects
                // the restored one as a clone.
                self.heal_site(site);
                if !self.images.contains_key(&site) {
                    self.take_image(site);
                    self.fleet.feed(2);
                    self.pass();
                }
                self.site(site).place.kill();
                // Restore each disk image only once: the cloud would take a second restore of it for a replaced disk,
                // and reject the site.
                let image = self.images.remove(&site).expect("there is one");
                let lost = image.put_back(&mut self.fleet.sites[site]);
                self.say(&format!("  {} rows are gone with the disk", lost.len()));
                self.report.lost.extend(lost);
                self.site(site).place.restart();
                // Take a new image of the site's disk, for the next fault that restores an old image.
                self.take_image(site);
            }
        }
    }

    /// Copies a site's disk once the cloud has all its rows. If the copy held unread input, restoring it would send
    /// those rows twice.
    fn take_image(&mut self, site: usize) {
        let all = wait::until(PATIENCE, || (self.has_all)(&self.fleet.sites[site]));
        assert!(all, "rows of site {site} do not come\n{}", self.report.log);
        self.site(site).place.kill();
        let directory = self.fleet.work.path().join(format!("image-{site}"));
        let image = SiteDiskImage::take(&self.fleet.sites[site], &directory);
        self.images.insert(site, image);
        self.site(site).place.restart();
    }
}
