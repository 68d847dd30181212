//! The faults of a simulated gateway, its link to the cloud, and the checks after each second.

use super::gateway::{BAD_RULE, GatewayDisk, NAME, SimGateway};
use bytes::Bytes;
use ef_coordinator::insight::{sites, upgrades};
use ef_coordinator::system_clock::measure_offset_ms;
use ef_proto::clock::SMALL_STEP_MS;
use ef_proto::connector::BridgeGapPolicy;
use ef_proto::ids::Epoch;
use ef_proto::wire::generated::control::{Site, SiteJob, SiteUpgrade};
use ef_worker::connector::bridge_rules::above::{self, BridgeReceiver, ReceivedChunk, limit_clock_watermark};
use ef_worker::connector::bridge_rules::below;
use ef_worker::connector::bridge_rules::tables::PublishedTable;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

const START_MS: i64 = 1_800_000_000_000;
const DAY_MS: i64 = 86_400_000;

/// Faults begin in this period, and the run lasts until all have ended and the backlog has arrived.
const FAULTS_S: Range<u64> = 15..150;
const END_S: u64 = 220;

const BACKUP_INTERVAL_S: u64 = 10;

/// How long a slow link takes for the rules.
const DOWNLOAD_S: u64 = 4;

/// Alarms, and their correct times, must be back this long after a fault has ended.
const RECOVERY_S: u64 = 14;

type CheckResult = Result<(), String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StationFault {
    Offline,
    Reboot,
    /// A backup of the disk, of any age, runs on a spare machine, which connects in place of the gateway.
    ClonedDisk,
    BadRule,
    /// A release passes its trial, and then fails at each start.
    BadRelease,
    WrongClock,
}

pub struct StationWorld {
    random: SmallRng,
    faults: Vec<(StationFault, Range<u64>)>,
    second: u64,
    gateway: SimGateway,
    spare: Option<SimGateway>,
    /// Backups of the gateway's disk.
    images: Vec<GatewayDisk>,
    clock_error_ms: i64,
    rules: PublishedTable,
    receiver: BridgeReceiver,
    session: Option<u64>,
    arrived: BTreeSet<u64>,
    upgrade: SiteUpgrade,
    /// The last second with an alarm, or with a reason for none.
    excused_s: u64,
    /// The last second in which the gateway's clock was wrong.
    wrong_clock_s: u64,
}

impl StationWorld {
    pub fn new(seed: u64, kinds: &[StationFault]) -> StationWorld {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut faults = Vec::new();
        for _ in 0..random.random_range(2..10) {
            let from = random.random_range(FAULTS_S);
            faults.push((*kinds.choose(&mut random).expect("a kind"), from..from + random.random_range(1..40)));
        }

        StationWorld {
            random,
            faults,
            second: 0,
            gateway: SimGateway::default(),
            spare: None,
            images: Vec::new(),
            clock_error_ms: 0,
            rules: PublishedTable::default(),
            receiver: BridgeReceiver::new(BTreeMap::new(), BridgeGapPolicy::Continue, 1),
            session: None,
            arrived: BTreeSet::new(),
            upgrade: SiteUpgrade::default(),
            excused_s: 0,
            wrong_clock_s: 0,
        }
    }

    pub fn describe_faults(&self) -> String {
        format!("at second {} of {:?}", self.second, self.faults)
    }

    fn now_ms(&self) -> i64 {
        START_MS + 1_000 * self.second as i64
    }

    fn has_fault(&self, kind: StationFault) -> bool {
        self.faults.iter().any(|(other, period)| *other == kind && period.contains(&self.second))
    }

    /// Whether the gateway can reach the cloud.
    fn has_link(&self) -> bool {
        !self.has_fault(StationFault::Offline) && self.spare.is_none()
    }

    pub fn run(&mut self) -> CheckResult {
        for second in 1..END_S {
            self.second = second;
            self.apply_faults();
            self.download_rules()?;

            let now_ms = self.now_ms();
            let alarm = self.gateway.step(now_ms + self.clock_error_ms, Epoch(second), self.random.random());
            if let Some(spare) = &mut self.spare {
                spare.step(now_ms, Epoch(second), self.random.random());
            }
            self.send_rows()?;

            self.check_alarm(alarm)?;
            self.check_findings()?;
        }

        match self.gateway.disk.log.iter().filter(|(id, _)| !self.arrived.contains(id)).count() {
            0 => Ok(()),
            missing => Err(format!("{missing} rows of the gateway never arrive")),
        }
    }

    fn apply_faults(&mut self) {
        if self.second.is_multiple_of(BACKUP_INTERVAL_S) {
            self.images.push(self.gateway.disk.clone());
        }

        for (kind, _) in self.faults.iter().filter(|(_, period)| period.start == self.second) {
            match kind {
                StationFault::Offline | StationFault::BadRule => continue,
                StationFault::WrongClock => {
                    self.clock_error_ms =
                        *[DAY_MS, -DAY_MS, 3_600_000, -START_MS].choose(&mut self.random).expect("a step");
                    continue;
                }
                StationFault::ClonedDisk => {
                    let disk = self.images.choose(&mut self.random).expect("a backup").clone();
                    self.spare = Some(SimGateway { disk, process: None });
                    continue;
                }
                StationFault::Reboot => self.gateway.process = None,
                StationFault::BadRelease => {
                    let version = format!("2.{}", self.second);
                    self.gateway.upgrade(&version);
                    self.upgrade =
                        SiteUpgrade { version, sites: [(NAME.into(), "DONE".into())].into(), ..SiteUpgrade::default() };
                }
            }
            self.excused_s = self.second;
        }

        if !self.has_fault(StationFault::ClonedDisk) {
            self.spare = None;
        }
        if !self.has_fault(StationFault::WrongClock) {
            self.clock_error_ms = 0;
        }
        let rule: &[u8] = if self.has_fault(StationFault::BadRule) { &BAD_RULE } else { &[1] };
        self.rules.upsert("", Bytes::from_static(b"limit"), Bytes::from_static(rule), self.now_ms());
    }

    fn download_rules(&mut self) -> CheckResult {
        let has_link = self.has_link();
        let Some(process) = &mut self.gateway.process else { return Ok(()) };
        process.download_s = if has_link { process.download_s + 1 } else { 0 };
        if process.download_s == DOWNLOAD_S {
            let copy = process.received.clone().unwrap_or_default();
            let update = self.rules.build_update_for(&copy.build_subscribe_request("rules", NAME))?;
            process.received = copy.with_update_applied(&update).map_err(|error| error.message)?.map(Arc::new);
            process.download_s = 0;
        }
        Ok(())
    }

    /// The machine that has the link sends its rows, and the cloud takes a checkpoint.
    fn send_rows(&mut self) -> CheckResult {
        let now_ms = self.now_ms();
        let is_offline = self.has_fault(StationFault::Offline);
        let SimGateway { disk, process } = self.spare.as_mut().unwrap_or(&mut self.gateway);
        let job = process.as_mut().and_then(|process| process.job.as_mut()).filter(|_| !is_offline);
        if let Some(session) = self.session.take_if(|open| job.as_ref().is_none_or(|job| job.session != Some(*open))) {
            self.receiver.step(above::Event::Disconnected { session });
        }
        let Some(job) = job else { return Ok(()) };

        let mut events = VecDeque::from([below::Event::Committed(disk.log.len() as u64)]);
        let session = *self.session.get_or_insert(self.second);
        if job.session.replace(session) != Some(session) {
            events.push_front(below::Event::Disconnected);
            events.push_back(below::Event::Connected { first: disk.released });
        }

        self.receiver.step(above::Event::Snapshot(Epoch(self.second)));
        let mut answers = self.receiver.step(above::Event::Completed(Epoch(self.second)));
        while let Some(event) = events.pop_front() {
            for action in job.sender.step(event) {
                match action {
                    below::Action::SendHello(hello) => {
                        answers.extend(self.receiver.step(above::Event::Hello { session, hello }))
                    }
                    below::Action::Send(first) => {
                        let chunk = ReceivedChunk { first, end: first + 1, bytes: Bytes::new() };
                        answers.extend(self.receiver.step(above::Event::Chunk { session, chunk }));
                        events.push_back(below::Event::Sent { end: first + 1, bytes: 0 });
                    }
                    below::Action::PersistIdentity { generation, starts } => {
                        (disk.generation, disk.starts) = (generation, starts)
                    }
                    below::Action::Release(next) => disk.released = next,
                    below::Action::Gap(_) | below::Action::Fenced(_) => job.session = None,
                }
            }
            for answer in answers.drain(..) {
                match answer {
                    above::Action::Reply { answer, .. } => events.push_back(below::Event::Answered(answer)),
                    other => return Err(format!("the cloud answers {other:?}")),
                }
            }
        }

        while let Some((chunk, ..)) = self.receiver.take_chunk(NAME) {
            let (id, time_ms) = disk.log[chunk.first as usize];
            if !self.arrived.insert(id) {
                return Err(format!("row {} arrives twice", chunk.first));
            }
            if limit_clock_watermark(time_ms, self.receiver.has_backlog(NAME), now_ms) > Some(now_ms + SMALL_STEP_MS) {
                return Err("the cloud's windows are closed by a wrong clock".into());
            }
        }
        Ok(())
    }

    fn check_alarm(&mut self, alarm: Option<i64>) -> CheckResult {
        let received = self.gateway.process.as_ref().and_then(|process| process.received.as_ref());
        let lacks_correction = !self.has_link() && received.is_some_and(|copy| copy.rows().eq([BAD_RULE]));
        if alarm.is_some() || lacks_correction || self.has_fault(StationFault::BadRule) {
            self.excused_s = self.second;
        }
        if self.second > self.excused_s + RECOVERY_S {
            return Err("the local alarms have stopped".into());
        }

        if self.clock_error_ms != 0 {
            self.wrong_clock_s = self.second;
        }
        match alarm.map(|time_ms| time_ms - self.now_ms()).filter(|error_ms| *error_ms != 0) {
            Some(error_ms) if self.second > self.wrong_clock_s + RECOVERY_S => {
                Err(format!("an alarm's time is off by {error_ms} ms"))
            }
            _ => Ok(()),
        }
    }

    /// Compares the findings about the gateway's report with what is wrong.
    fn check_findings(&self) -> CheckResult {
        let now_ms = self.now_ms().unsigned_abs();
        let process = self.gateway.process.as_ref().filter(|_| self.has_link());
        let is_failing = process.is_some_and(|process| process.is_failing);
        let site = Site {
            name: NAME.into(),
            state: if process.is_some() { "CONNECTED" } else { "AWAY" }.into(),
            jobs: vec![SiteJob {
                wanted: 1,
                waits: if is_failing { "failure" } else { "" }.into(),
                ..SiteJob::default()
            }],
            clock_offset_ms: measure_offset_ms(now_ms.saturating_add_signed(self.clock_error_ms), now_ms),
            release: Some(self.gateway.disk.launcher.describe_release()),
            ..Site::default()
        };

        let causes =
            [(process.is_none(), "site_away"), (is_failing, "site_job"), (self.clock_error_ms != 0, "site_clock")];
        let expected = causes.into_iter().find_map(|(holds, kind)| holds.then_some(kind));
        let found = sites::diagnose_worst_site_problem(&site, &site.jobs, now_ms).map(|finding| finding.kind);
        if found.as_deref() != expected {
            return Err(format!("`efctl why` reports {found:?}, and not {expected:?}"));
        }

        let has_fallen_back = process.is_some() && !self.upgrade.version.is_empty();
        if has_fallen_back && upgrades::list_findings(&self.upgrade, &[site]).is_empty() {
            return Err("`efctl why` does not report the release that has failed".into());
        }
        Ok(())
    }
}
