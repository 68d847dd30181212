//! Soak test: factories run for EDGEFLOW_SOAK seconds with a fault every minute. Totals and alarms must stay correct,
//! and no process may use more memory, open files or disk over time. `make soak` takes an hour.

use ef_tests::disk::TmpfsDisk;
use ef_tests::fleet::ServeProcess;
use ef_tests::fleet::factories::{FactoryFleet, text};
use ef_tests::fleet::resource_usage::{ResourceSample, ResourceUsageHistory};
use ef_tests::prerequisite::Prerequisite;
use ef_tests::seed::{read_number, seed};
use ef_tests::shared::say;
use ef_tests::wait::{self, PATIENCE};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::path::Path;
use std::time::{Duration, Instant};

const DISK_MEGABYTES: u32 = 64;
/// Seconds between two faults, unless the run is so short that it would have fewer than twelve.
const FAULT_EVERY_S: u64 = 60;
const SAMPLE_EVERY: Duration = Duration::from_secs(5);

/// A fault that the soak test injects, with the index of the affected factory (edge site). The first factory is never
/// killed, nor is the cloud after a third of the run: restarts would hide leaks.
#[derive(Clone, Copy, Debug)]
enum SoakFault {
    KillSite(usize),
    KillCloud,
    CutLink(usize),
    StopBroker(usize),
    FillDisk(usize),
    NewText,
}

fn draw(kind: usize, factories: usize, rng: &mut SmallRng) -> SoakFault {
    let factory = rng.random_range(0..factories);
    match kind {
        0 => SoakFault::KillSite(factory.max(1)),
        1 => SoakFault::KillCloud,
        2 => SoakFault::CutLink(factory),
        3 => SoakFault::StopBroker(factory),
        4 => SoakFault::FillDisk(factory),
        _ => SoakFault::NewText,
    }
}
const KINDS: usize = 6;

struct SoakRun {
    fleet: FactoryFleet,
    began: Instant,
    texts: u64,
    figures: ResourceUsageHistory,
    sampled: Instant,
}

impl SoakRun {
    fn say(&self, what: &str) {
        say(&format!("soak {:5} s: {what}", self.began.elapsed().as_secs()));
    }

    /// Runs the factories for `seconds`; event time advances at the speed of real time.
    fn work(&mut self, seconds: u64) {
        for _ in 0..seconds {
            let next = Instant::now() + Duration::from_secs(1);
            self.fleet.work(1);
            if self.sampled.elapsed() >= SAMPLE_EVERY {
                self.sampled = Instant::now();
                let places =
                    std::iter::once(&self.fleet.cloud).chain(self.fleet.all.iter().map(|factory| &factory.site));
                let samples = places.map(ResourceSample::of).collect();
                self.figures.add(self.began.elapsed(), samples);
            }
            wait::lasting(next.saturating_duration_since(Instant::now()));
        }
    }

    /// Injects the fault for `seconds`, then heals it.
    fn suffer(&mut self, fault: SoakFault, seconds: u64) {
        match fault {
            SoakFault::KillSite(factory) => self.fleet.all[factory].site.restart(),
            SoakFault::KillCloud => self.fleet.cloud.restart(),
            SoakFault::CutLink(factory) => {
                self.fleet.all[factory].link.cut();
                self.work(seconds);
                self.fleet.all[factory].link.heal();
            }
            SoakFault::StopBroker(factory) => {
                self.fleet.all[factory].is_silent = true;
                self.fleet.all[factory].broker.stop().expect("it ends");
                self.work(seconds);
                self.fleet.all[factory].broker.start_again().expect("it starts");
                self.fleet.all[factory].is_silent = false;
            }
            SoakFault::FillDisk(factory) => {
                if let Some(disk) = &self.fleet.all[factory].disk {
                    disk.fill();
                }
                self.work(seconds);
                if let Some(disk) = &self.fleet.all[factory].disk {
                    disk.free();
                }
                self.revive(factory);
            }
            SoakFault::NewText => {
                self.texts += 1;
                let (columns, values) =
                    if self.texts % 2 == 1 { (", least BIGINT", ", MIN(temperature)") } else { ("", "") };
                let file = self.fleet.cloud.ctl.write_sql("next", &text("", "", columns, values));
                self.fleet
                    .cloud
                    .ctl
                    .efctl(&["submit", &file, "--replace", "fleet", "--allow-non-restored-state"])
                    .success();
            }
        }
    }

    /// Restarts a site that has exited on a full disk, as a service manager would.
    fn revive(&mut self, factory: usize) {
        let site = &mut self.fleet.all[factory].site;
        let is_up = wait::until(PATIENCE, || {
            if site.has_failed() {
                site.begin();
            }
            site.is_ready()
        });
        assert!(is_up, "a site does not come back when its disk has room\n{}", site.tail());
    }

    fn places(&mut self) -> impl Iterator<Item = &mut ServeProcess> {
        std::iter::once(&mut self.fleet.cloud).chain(self.fleet.all.iter_mut().map(|factory| &mut factory.site))
    }
}

#[test]
fn factories_with_a_fault_every_minute_use_constant_resources() {
    let seconds = read_number("EDGEFLOW_SOAK").unwrap_or(300);
    let seed = seed();
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut fleet = FactoryFleet::start(seed);
    let names = ["plant-oslo", "plant-bergen", "plant-trondheim"];
    for name in names {
        fleet.join(name, |directory: &Path| Some(TmpfsDisk::new(directory, DISK_MEGABYTES).required()));
    }
    fleet.cloud.ctl.submit("fleet", &text("", "", "", ""), &[]);
    fleet.await_sites("fleet");

    let figures = ResourceUsageHistory::new(["cloud"].iter().chain(&names).map(|name| name.to_string()).collect());
    let now = Instant::now();
    let mut soak = SoakRun { fleet, began: now, texts: 0, figures, sampled: now };
    let every_s = FAULT_EVERY_S.min(seconds / 12).max(5);
    let mut kinds = Vec::new();
    while soak.began.elapsed().as_secs() < seconds {
        let next = Instant::now() + Duration::from_secs(every_s);
        if kinds.is_empty() {
            kinds = (0..KINDS).collect();
            kinds.shuffle(&mut rng);
        }
        let kind = kinds.pop().expect("it was filled");
        let fault = match draw(kind, names.len(), &mut rng) {
            SoakFault::KillCloud if soak.began.elapsed().as_secs() > seconds / 3 => SoakFault::CutLink(0),
            fault => fault,
        };
        soak.say(&format!("{fault:?}"));
        soak.suffer(fault, rng.random_range(1..=every_s / 2));
        soak.work(next.saturating_duration_since(Instant::now()).as_secs().max(1));
        soak.fleet.await_totals(&format!("EDGEFLOW_SEED={seed}, after {fault:?}"));
        assert!(!soak.places().any(ServeProcess::has_failed), "a process has ended by itself\n{}", soak.fleet.tails());
    }
    soak.fleet.cloud.ctl.drain("fleet");
    let missing = soak.fleet.missing("in the end");
    assert!(missing.is_empty(), "EDGEFLOW_SEED={seed}: readings are missing: {missing:?}");
    soak.fleet.all.iter().for_each(|factory| factory.await_alarms("in the end"));
    say(&soak.figures.table());
    let growth = soak.figures.growth();
    assert!(growth.is_empty(), "EDGEFLOW_SEED={seed}: something grows\n{growth}");
}
