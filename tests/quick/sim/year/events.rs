//! Applies the start and the end of each fault to the simulated fleet.

use super::cloud::SimCoordinatorBackup;
use super::cloud_worker::CloudSnapshotsByEpoch;
use super::faults::{DAY_MS, YearFault, YearFaultKind};
use super::machine::SimSiteMachine;
use super::world::{CHANGES, SITES, START_MS, SimFleet, YearCheckResult};
use ef_coordinator::leader::{LeaderRequest, LeaderResponse};
use ef_proto::wire::generated::control::DeleteSiteRequest;

/// Size of a replacement disk.
const DISK_BYTES: u64 = 32 << 20;

/// A backup of the simulated cloud's data, as an operator would take it.
pub struct SimCloudBackup {
    at_ms: u64,
    cloud: SimCoordinatorBackup,
    snapshots: CloudSnapshotsByEpoch,
    text: usize,
}

impl SimFleet {
    pub fn begin(&mut self, number: usize, fault: YearFault) -> YearCheckResult {
        let YearFault { site, what, lasts_ms, .. } = fault;
        let is_of_site = !matches!(
            what,
            YearFaultKind::NewText | YearFaultKind::OldCloud | YearFaultKind::Restart | YearFaultKind::RegionOffline
        );
        if is_of_site && self.places[site].is_gone {
            return Ok(());
        }
        self.stats.faults += 1;
        self.note(is_of_site.then_some(site), format!("{what:?}, for {:.1} days", lasts_ms as f64 / DAY_MS as f64));
        match what {
            YearFaultKind::Offline => {
                self.places[site].cuts += 1;
                self.hang_up(site);
            }
            YearFaultKind::Gone => {
                self.places[site].is_gone = true;
                self.hang_up(site);
            }
            YearFaultKind::FullDisk => {
                self.places[site].machines.iter_mut().for_each(SimSiteMachine::fill);
                self.work(site)?;
            }
            YearFaultKind::NewDisk => {
                self.hang_up(site);
                let (boot, bug, place) = (self.unique(), self.bug, &mut self.places[site]);
                let machine = &mut place.machines[place.at];
                *machine = SimSiteMachine::new(DISK_BYTES, machine.drops(), bug);
                machine.boot(boot);
                // Reset the site's job revision, so that it deploys the job again when the cloud next sends its list of jobs.
                place.revision = 0;
                return Ok(());
            }
            YearFaultKind::PastClock if self.places[site].machines[0].watermark == i64::MIN => {
                self.places[site].is_in_1970 = true
            }
            YearFaultKind::PastClock => return Ok(()),
            YearFaultKind::RegionOffline => self.cut_region(),
            YearFaultKind::OldDisk | YearFaultKind::Replay => {
                let place = &mut self.places[site];
                place.image = Some(place.machines[place.at].copy());
            }
            // Clone the disk of a site's machine that has just started; both machines then keep running.
            YearFaultKind::TwoDisks if self.places[site].machines.len() == 1 && self.places[site].revision > 0 => {
                self.hang_up(site);
                self.start_machine(site, 0);
                let machines = &mut self.places[site].machines;
                machines.push(machines[0].copy());
                self.start_machine(site, 0);
                self.start_machine(site, 1);
            }
            YearFaultKind::TwoDisks => return Ok(()),
            YearFaultKind::WrongClock(ms) => self.places[site].clock_ms = ms,
            YearFaultKind::NewText => {
                self.wants_text = true;
                return Ok(());
            }
            YearFaultKind::OldCloud => {
                let (cloud, snapshots, text) = (self.cloud.copy(), self.snapshots.clone(), self.text);
                self.backups.insert(number, SimCloudBackup { at_ms: self.now, cloud, snapshots, text });
            }
            YearFaultKind::Restart => return self.restart(),
        }
        self.ends.push((START_MS + fault.at_ms + lasts_ms, number));
        Ok(())
    }

    /// Boots a machine and starts its job.
    fn start_machine(&mut self, site: usize, machine: usize) {
        let boot = self.unique();
        self.places[site].machines[machine].boot(boot);
        self.start_job(site, machine);
    }

    /// Kills the cloud's worker and lets its job restart.
    pub fn restart(&mut self) -> YearCheckResult {
        self.end_calls();
        self.above = None;
        self.cloud.start_worker(self.now);
        self.calm_from = self.calm_from.max(self.scene + 2);
        for _ in 0..5 {
            self.serve()?;
            if self.above.is_some() {
                break;
            }
            self.now += 1_000;
            self.tick()?;
        }
        Ok(())
    }

    pub fn end_faults(&mut self, until_ms: u64) -> YearCheckResult {
        let mut due: Vec<(u64, usize)> = self.ends.extract_if(.., |(at_ms, _)| *at_ms <= until_ms).collect();
        due.sort_unstable();
        due.into_iter().try_for_each(|(_, number)| self.end(number))
    }

    fn end(&mut self, number: usize) -> YearCheckResult {
        let YearFault { site, what, .. } = self.year.faults[number];
        self.note((what != YearFaultKind::OldCloud).then_some(site), format!("end of {what:?}"));
        let place = &mut self.places[site];
        match what {
            YearFaultKind::Offline => {
                place.cuts -= 1;
                self.dial(site)
            }
            YearFaultKind::Gone => {
                place.is_deleted = true;
                self.delete(site)
            }
            YearFaultKind::FullDisk => {
                place.machines.iter_mut().for_each(SimSiteMachine::clean);
                Ok(())
            }
            YearFaultKind::PastClock => {
                place.is_in_1970 = false;
                self.work(site)
            }
            YearFaultKind::RegionOffline => {
                self.region.cuts -= 1;
                (0..SITES).try_for_each(|site| self.dial(site))
            }
            YearFaultKind::OldDisk | YearFaultKind::Replay => {
                let Some(image) = place.image.take().filter(|_| place.machines.len() == 1) else { return Ok(()) };
                if what == YearFaultKind::Replay {
                    for input in place.machines[0].input_since(&image).into_iter().rev() {
                        self.records[input.record].is_replayed = true;
                        place.broker.push_front((0, input));
                    }
                }
                self.hang_up(site);
                self.places[site].machines[0] = image;
                self.start_machine(site, 0);
                Ok(())
            }
            YearFaultKind::TwoDisks => {
                self.hang_up(site);
                let place = &mut self.places[site];
                let kept = std::mem::take(&mut place.at);
                place.machines.swap(0, kept);
                place.machines.truncate(1);
                place.broker.retain(|(of, _)| *of == kept);
                place.broker.iter_mut().for_each(|(of, _)| *of = 0);
                Ok(())
            }
            YearFaultKind::WrongClock(_) => {
                place.clock_ms = 0;
                Ok(())
            }
            YearFaultKind::OldCloud => self.restore(number),
            YearFaultKind::NewDisk | YearFaultKind::NewText | YearFaultKind::Restart => Ok(()),
        }
    }

    fn delete(&mut self, site: usize) -> YearCheckResult {
        if self.places[site].is_below_region() {
            self.report_region();
            return self.serve();
        }
        let request = DeleteSiteRequest { site: self.places[site].name.clone(), dry_run: false };
        match self.cloud.ask(LeaderRequest::DeleteSite(request), self.now) {
            Ok(LeaderResponse::Site(_)) => self.serve(),
            other => Err(format!("plant-{site} cannot be deleted: {other:?}")),
        }
    }

    /// Restores the cloud from a backup.
    fn restore(&mut self, number: usize) -> YearCheckResult {
        let Some(SimCloudBackup { at_ms, cloud, snapshots, text }) = self.backups.remove(&number) else {
            return Ok(());
        };
        // Discard later backups: they belong to the history that the restore undoes.
        self.backups.retain(|_, other| other.at_ms <= at_ms);
        self.end_calls();
        self.places.iter_mut().for_each(|place| place.link = None);
        self.region.link = None;
        (self.above, self.snapshots, self.text) = (None, snapshots, text);
        self.cloud.restore(&cloud, self.now);
        self.calm_from = self.scene + CHANGES;
        self.serve()?;
        (0..SITES).try_for_each(|site| self.dial(site))?;
        // The backup contains sites that users have deleted since, so delete them again.
        let known = |site: &usize| {
            self.places[*site].is_deleted && self.cloud.meta().sites.contains_key(&self.places[*site].name)
        };
        let again: Vec<usize> = (0..SITES).filter(known).collect();
        again.into_iter().try_for_each(|site| self.delete(site))
    }
}
