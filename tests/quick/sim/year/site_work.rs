//! The work at the sites: rows are generated, accepted, and forwarded as far as disk space allows.

use super::machine::{SimSiteInput, SimSiteMachine};
use super::revisions::WINDOW_MS;
use super::world::{SITES, START_MS, SimFleet, SimSiteRecord, YearCheckResult, YearInjectedBug};
use ef_worker::connector::bridge_rules::below::{self, SiteEventTime};
use rand::RngExt;
use std::collections::VecDeque;

const MB: u64 = 1 << 20;

impl SimFleet {
    /// At each site with two cloned machines, switches which one is connected to the cloud.
    pub fn take_turns(&mut self) -> YearCheckResult {
        for site in (0..SITES).filter(|site| !self.places[*site].is_gone).collect::<Vec<_>>() {
            if self.places[site].machines.len() > 1 {
                self.hang_up(site);
                self.places[site].at ^= 1;
                if self.bug == YearInjectedBug::ForgetsCopies {
                    self.restart()?;
                }
            }
            let at = self.places[site].at;
            if std::mem::take(&mut self.places[site].machines[at].fenced) {
                self.end_call(site);
                self.wrong(Some(site), format!("plant-{site}: its only connected machine is refused"))?;
            }
            self.dial(site)?;
            self.call(site)?;
        }
        Ok(())
    }

    /// Generates one simulated day's rows at some of the sites, almost always including five busy ones.
    pub fn produce(&mut self) -> YearCheckResult {
        let mut chance = self.chance(self.scene);
        let busy = (0..SITES).step_by(SITES / 5);
        let mut sites: Vec<usize> = busy.filter(|_| chance.random_bool(0.8)).collect();
        sites.extend((0..6).map(|_| chance.random_range(0..SITES)));
        sites.extend((SITES - 4..SITES).filter(|_| chance.random_bool(0.2)));
        sites.sort_unstable();
        sites.dedup();
        for site in sites {
            let rows = chance.random_range(1..=2);
            if !self.places[site].is_gone && !self.places[site].is_in_1970 && !self.is_over {
                self.measure(site, rows);
            }
        }
        self.work_on()
    }

    /// Runs the sites that have input to read or a stall to recover from.
    pub fn work_on(&mut self) -> YearCheckResult {
        for site in 0..SITES {
            if self.places[site].is_in_1970 && !self.places[site].is_gone {
                self.measure(site, 1);
            }
            let place = &self.places[site];
            let waits =
                !place.broker.is_empty() || place.machines.iter().any(SimSiteMachine::waits) || place.stall.is_some();
            if waits && !place.is_gone {
                self.work(site)?;
            }
        }
        Ok(())
    }

    /// Adds new rows to the simulated MQTT broker of each of the site's machines.
    fn measure(&mut self, site: usize, rows: u64) {
        let place = &mut self.places[site];
        let clock_ms = self.now as i64 + if place.is_in_1970 { -(START_MS as i64) } else { place.clock_ms };
        if place.clock_ms > 0 {
            self.ahead_ms = self.ahead_ms.max(clock_ms + WINDOW_MS);
        }
        // Rows may be late if the site's clock is behind, or if it has a cloned machine: the watermark does not wait
        // for a second machine with the same site name.
        let may_be_late = place.clock_ms < 0 || place.is_in_1970 || place.machines.len() > 1;
        for machine in 0..place.machines.len() {
            for row in 0..rows as i64 {
                let time_ms = clock_ms + row * 600_000;
                let says = SiteEventTime { watermark: Some(time_ms), idle: false };
                self.records.push(SimSiteRecord {
                    is_row: true,
                    time_ms,
                    says,
                    scene: self.scene,
                    may_be_late,
                    is_replayed: false,
                });
                let input =
                    SimSiteInput { record: self.records.len() - 1, bytes: if place.is_in_1970 { MB / 64 } else { MB } };
                place.broker.push_back((machine, input));
            }
        }
    }

    /// The site's job accepts the broker's rows, reads them, and forwards them, as far as disk space allows.
    pub fn work(&mut self, site: usize) -> YearCheckResult {
        let place = &mut self.places[site];
        if place.revision == 0 {
            return Ok(()); // the site has no job yet
        }
        let mut stands = false;
        for (at, machine) in place.machines.iter_mut().enumerate() {
            let (mine, others) = place.broker.drain(..).partition(|(of, _)| *of == at);
            place.broker = others;
            let mut waiting: VecDeque<(usize, SimSiteInput)> = mine;
            let mut read = Vec::new();
            stands |= loop {
                while waiting.front().is_some_and(|(_, input)| machine.take_in(*input)) {
                    waiting.pop_front();
                }
                let before = read.len();
                let works = machine.work(&mut read);
                for input in &read[before..] {
                    let record = &mut self.records[input.record];
                    record.may_be_late |= record.scene < self.scene || record.time_ms < machine.watermark;
                    machine.watermark = machine.watermark.max(record.time_ms);
                }
                let mut is_done = works && waiting.is_empty();
                if is_done {
                    let watermark = Some(machine.watermark).filter(|watermark| *watermark != i64::MIN);
                    let says = SiteEventTime { watermark, idle: !place.is_in_1970 };
                    let (time_ms, scene) = (machine.watermark, self.scene);
                    self.records.push(SimSiteRecord {
                        is_row: false,
                        time_ms,
                        says,
                        scene,
                        may_be_late: false,
                        is_replayed: false,
                    });
                    is_done = machine.write_time(self.records.len() - 1);
                }
                let has_room = machine.checkpoint();
                if is_done || !has_room || read.len() == before {
                    break !is_done || !has_room;
                }
            };
            place.broker.extend(waiting);
        }
        let machine = &place.machines[place.at];
        let (committed, first) = (machine.committed, machine.first());
        let was_standing = place.stall.is_some();
        if stands != was_standing {
            place.stall = stands.then(|| (self.now, machine.shortage()));
            self.note(Some(site), if stands { "its job waits for room on the disk" } else { "its job goes on" });
        }
        if stands || was_standing {
            self.say(site);
        }
        self.tell(site, below::Event::Truncated(first))?;
        self.tell(site, below::Event::Committed(committed))?;
        self.deliver()
    }
}
