//! Simulates two hundred sites and a cloud for a year. Each day is one scene: faults begin and end, some sites get
//! rows, links carry them, and the cloud runs for half a minute. Nothing happens between two scenes.

use super::cloud::SimCloudCoordinator;
use super::cloud_worker::{CloudSnapshotsByEpoch, SimBridgeSource, SimCloudDeployment};
use super::events::SimCloudBackup;
use super::faults::{DAY_MS, YearScenario};
use super::links::{SimBridgeMessage, SimSiteConnection};
use super::machine::{SimSiteInput, SimSiteMachine};
use super::regional::{BELOW_REGION, REGION, SimRegionalSite};
use super::revisions::{self, REGIONS, region_of};
use super::rules::SimRules;
use super::totals::{SimRowOutcome, SimWindowTotals};
use ef_coordinator::leader::{LeaderRequest, rules};
use ef_proto::error::ErrorCode;
use ef_proto::ids::{DeploymentId, Epoch};
use ef_proto::placement::Tier;
use ef_proto::rpc::{AgentCommand, DeployRequest, DeploymentReport, WorkerMessage};
use ef_proto::wire::generated::control::SubmitRequest;
use ef_worker::connector::bridge_rules::above;
use ef_worker::connector::bridge_rules::below::SiteEventTime;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, VecDeque};

pub const SITES: usize = 200;

/// The virtual time at which the simulated year starts: 2026-01-01 00:00:00.
pub const START_MS: u64 = 1_767_225_600_000;
const SCENE_MS: u64 = DAY_MS;
const MB: u64 = 1 << 20;

/// Number of times per simulated day that the cloud checks its sites and takes a checkpoint. Together these rounds last
/// long enough for the cloud to stop waiting for an offline site.
const ROUNDS: u64 = 3;
const ROUND_MS: u64 = 10_000;

/// Number of extra simulated days after the year, without faults or new rows, within which all sites' backlogs must arrive.
const LAST_SCENES: u64 = 20;
/// Number of simulated days for which no invariants are checked after a change that affects the whole job.
pub const CHANGES: u64 = 3;

/// The result of a step of the year-long fleet simulation; the error describes a violated invariant.
pub type YearCheckResult = Result<(), String>;

/// A deliberate bug that the year-long fleet simulation must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum YearInjectedBug {
    None,
    /// A deliberate bug: a table that no edge site feeds holds back the watermark forever.
    EmptyTableHolds,
    /// A deliberate bug: saved state is matched by operator id alone, so that adding an aggregate loses the open windows.
    StateByIdAlone,
    /// A deliberate bug: a site's unsent rows may fill its disk up to the last 32 MB whatever its size, and buffered
    /// source input may fill the rest.
    LogsFillTheDisk,
    /// A deliberate bug: the cloud forgets how far it has read a site's rows when a cloned or restored disk resumes at
    /// the same sequence number.
    ForgetsCopies,
    /// A deliberate bug: the cloud accepts the rows that a restored site sends again.
    CountsRepeats,
    /// A deliberate bug: the watermark waits for a site whose clock is in 1970.
    WaitsForThePast,
}

/// A record that a simulated edge site logs and sends to the cloud: a row, or only a watermark.
#[derive(Clone, Copy, Debug)]
pub struct SimSiteRecord {
    pub is_row: bool,
    pub time_ms: i64,
    pub says: SiteEventTime,
    /// The simulated day on which the record was generated.
    pub scene: u64,
    /// Whether the row may be late even if the watermark waits for all sites: it waited for disk space, its site's
    /// clock was behind, or two machines had the site's name.
    pub may_be_late: bool,
    /// Whether its site has read it again after a restore.
    pub is_replayed: bool,
}

/// An edge site in the year-long fleet simulation.
pub struct SimSite {
    pub name: String,
    pub region: usize,
    /// The site's machines. If there are several, they are clones that take turns on the link.
    pub machines: Vec<SimSiteMachine>,
    pub at: usize,
    pub link: Option<SimSiteConnection>,
    /// Number of active faults that cut the site's link.
    pub cuts: u32,
    pub is_gone: bool,
    pub is_deleted: bool,
    pub clock_ms: i64,
    pub is_in_1970: bool,
    /// The job revision that the site runs.
    pub revision: u32,
    /// Generated input that is still at the broker, with the index of its machine.
    pub broker: VecDeque<(usize, SimSiteInput)>,
    /// If the site is stalled: since when, and why.
    pub stall: Option<(u64, String)>,
    /// Number of simulated days for which the site has stayed stalled although nothing blocks it.
    pub recovers: u64,
    pub image: Option<SimSiteMachine>,
}

impl SimSite {
    pub fn is_below_region(&self) -> bool {
        self.region == BELOW_REGION
    }

    pub fn is_connected(&self) -> bool {
        self.link.is_some()
    }
}

/// One line of the human-readable trace of the fleet simulation. `site` is None if the line concerns all sites.
pub struct YearTraceLine {
    pub at_ms: u64,
    pub site: Option<usize>,
    pub words: String,
}

/// Counts of what happened in one simulated year of a fleet.
#[derive(Clone, Copy, Debug, Default)]
pub struct YearStats {
    pub rows: u64,
    pub late: u64,
    pub lost: u64,
    pub dropped: u64,
    /// Rows that the cloud has recognised as repeats.
    pub repeats: u64,
    pub scenes: u64,
    pub stands: u64,
    pub texts: u64,
    pub faults: u64,
    pub wrong: u64,
    /// Versions of the rules that sites have stored.
    pub copies: u64,
}

/// The whole state of the year-long fleet simulation: the cloud, its sites, and the active faults.
pub struct SimFleet {
    pub now: u64,
    pub year: YearScenario,
    /// Whether the watermark waits for every site that is not deleted.
    pub holds: bool,
    pub bug: YearInjectedBug,
    pub cloud: SimCloudCoordinator,
    pub above: Option<SimCloudDeployment>,
    /// For each geographic region, the index of the cloud's source that reads it.
    pub streams: BTreeMap<usize, usize>,
    pub snapshots: CloudSnapshotsByEpoch,
    pub places: Vec<SimSite>,
    pub region: SimRegionalSite,
    pub records: Vec<SimSiteRecord>,
    pub totals: SimWindowTotals,
    pub rules: SimRules,
    pub calls: BTreeMap<u64, usize>,
    pub last_call: u64,
    pub starts: u64,
    pub mail: VecDeque<SimBridgeMessage>,
    /// The active faults, each as its end time and its index in the fault schedule.
    pub ends: Vec<(u64, usize)>,
    pub backups: BTreeMap<usize, SimCloudBackup>,
    pub text: usize,
    pub wants_text: bool,
    /// The time at which a new SQL revision dropped open windows, and their number of rows. Cleared once the loss is reported.
    pub unreported_loss: Option<(u64, usize)>,
    /// Whether the year has ended, so that no new rows are generated.
    pub is_over: bool,
    pub scene: u64,
    pub calm_from: u64,
    /// The latest timestamp that any site with a fast clock has produced.
    pub ahead_ms: i64,
    pub lines: Vec<YearTraceLine>,
    /// Whether to run to the end despite failed checks.
    pub ignores_failures: bool,
    pub stats: YearStats,
}

impl SimFleet {
    pub fn new(year: YearScenario, bug: YearInjectedBug) -> SimFleet {
        let place = |site: usize| {
            let total = [24, 32, 48, 300][site % 4] * MB;
            let region = region_of(site);
            SimSite {
                name: if region == BELOW_REGION { format!("{REGION}/plant-{site}") } else { format!("plant-{site}") },
                region,
                machines: vec![SimSiteMachine::new(total, region == 1, bug)],
                at: 0,
                link: None,
                cuts: 0,
                is_gone: false,
                is_deleted: false,
                clock_ms: 0,
                is_in_1970: false,
                revision: 0,
                broker: VecDeque::new(),
                stall: None,
                recovers: 0,
                image: None,
            }
        };
        let places = (0..SITES).map(place).collect();
        let mut world = SimFleet {
            now: START_MS,
            holds: year.holds(),
            year,
            bug,
            cloud: SimCloudCoordinator::new(START_MS),
            above: None,
            streams: BTreeMap::new(),
            snapshots: CloudSnapshotsByEpoch::new(),
            places,
            region: SimRegionalSite::default(),
            records: Vec::new(),
            totals: SimWindowTotals::default(),
            rules: SimRules::default(),
            calls: BTreeMap::new(),
            last_call: 0,
            starts: 0,
            mail: VecDeque::new(),
            ends: Vec::new(),
            backups: BTreeMap::new(),
            text: 0,
            wants_text: false,
            unreported_loss: None,
            is_over: false,
            scene: 0,
            calm_from: CHANGES,
            ahead_ms: i64::MIN,
            lines: Vec::new(),
            ignores_failures: false,
            stats: YearStats::default(),
        };
        for site in 0..SITES {
            let boot = world.unique();
            world.places[site].machines[0].boot(boot);
        }
        world
    }

    pub fn note(&mut self, site: Option<usize>, words: impl Into<String>) {
        self.lines.push(YearTraceLine { at_ms: self.now - START_MS, site, words: words.into() });
    }

    /// Records a failed check, and returns an error unless the run is to continue regardless.
    pub fn wrong(&mut self, site: Option<usize>, what: String) -> YearCheckResult {
        self.stats.wrong += 1;
        self.note(site, format!("WRONG: {what}"));
        if self.ignores_failures { Ok(()) } else { Err(what) }
    }

    /// A random number generator for one fault. It is independent of the other faults, so that removing those from a
    /// failed scenario does not change it.
    pub fn chance(&self, what: u64) -> SmallRng {
        SmallRng::seed_from_u64(self.year.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ what)
    }

    /// A unique id for a boot or a job start.
    pub fn unique(&mut self) -> u64 {
        self.starts += 1;
        self.chance(self.starts << 32).random()
    }

    pub fn run(&mut self) -> YearCheckResult {
        (0..SITES).try_for_each(|site| self.dial(site))?;
        let (name, sql) = ("totals".to_string(), revisions::sql(0, self.holds));
        let submitted =
            self.cloud.ask(LeaderRequest::Submit(SubmitRequest { name, sql, ..Default::default() }), self.now);
        submitted.map_err(|error| format!("the text is refused: {error}"))?;
        self.serve()?;
        let mut next = 0;
        while self.now < START_MS + self.year.days * DAY_MS {
            let at_ms = self.next_scene_ms();
            self.end_faults(at_ms)?;
            while let Some(fault) = self.year.faults.get(next).copied().filter(|fault| START_MS + fault.at_ms <= at_ms)
            {
                self.begin(next, fault)?;
                next += 1;
            }
            self.play(at_ms)?;
        }
        // End all remaining faults, as users would fix them.
        self.end_faults(u64::MAX)?;
        (self.calm_from, self.is_over) = (self.scene + CHANGES, true);
        for _ in 0..LAST_SCENES {
            self.play(self.next_scene_ms())?;
        }
        self.check_rules()?;
        self.check_all()
    }

    /// The start time of the next simulated day's activity. All rows of one day fall into one window.
    fn next_scene_ms(&self) -> u64 {
        START_MS + (self.scene + 1) * SCENE_MS
    }

    fn play(&mut self, at_ms: u64) -> YearCheckResult {
        (self.now, self.scene) = (at_ms, self.scene + 1);
        self.stats.scenes += 1;
        self.take_turns()?;
        self.produce()?;
        self.change_rules();
        if self.wants_text {
            self.replace_text()?;
        }
        self.read()?;
        for _ in 0..ROUNDS {
            self.now += ROUND_MS;
            self.look();
            self.tick()?;
            self.work_on()?;
            self.read()?;
        }
        self.copy_rules()?;
        self.judge()
    }

    // The following methods drive the cloud.

    fn look(&mut self) {
        let (now, cloud) = (self.now as i64, &self.cloud);
        if let Some(above) = &mut self.above {
            above.look(now, cloud.site_connected, &cloud.deleted, &mut self.totals);
        }
    }

    pub fn tick(&mut self) -> YearCheckResult {
        let load = self.above.as_ref().map(|above| above.load(self.now as i64)).unwrap_or_default();
        self.cloud.report(WorkerMessage::Heartbeat(load), self.now);
        self.cloud.step(rules::LeaderEvent::Tick, self.now);
        self.serve()
    }

    /// The cloud's worker executes its pending commands, and sites receive their updates.
    pub fn serve(&mut self) -> YearCheckResult {
        let mut is_new = false;
        while let Some((deployment, command)) = self.cloud.orders.pop_front() {
            let is_here = self.above.as_ref().is_some_and(|above| above.deployment == deployment);
            let said = match command {
                AgentCommand::Deploy(deploy) => {
                    is_new = true;
                    self.deploy(&deployment, &deploy)?
                }
                AgentCommand::Trigger { epoch, .. } if is_here => self.snapshot(epoch),
                AgentCommand::Complete { epoch } if is_here => self.complete(epoch)?,
                AgentCommand::Cancel | AgentCommand::End => {
                    if is_here {
                        self.end_calls();
                        self.above = None;
                    }
                    vec![DeploymentReport::Stopped]
                }
                AgentCommand::Sample { .. } => return Err("rows are sampled, and nobody has asked for that".into()),
                AgentCommand::Stop { .. } => return Err("the job is stopped, and nobody has asked for that".into()),
                AgentCommand::Trigger { .. }
                | AgentCommand::Complete { .. }
                | AgentCommand::Abort { .. }
                | AgentCommand::Prepare(_) => Vec::new(),
            };
            for event in said {
                self.cloud.report(WorkerMessage::Event { deployment: deployment.clone(), event }, self.now);
            }
        }
        if std::mem::take(&mut self.cloud.notified_sites) {
            is_new = true;
            for site in 0..SITES {
                if self.places[site].link.as_ref().is_some_and(SimSiteConnection::has_news) {
                    self.hear(site)?;
                }
            }
        }
        if is_new { self.call_all() } else { Ok(()) }
    }

    fn deploy(&mut self, deployment: &DeploymentId, deploy: &DeployRequest) -> Result<Vec<DeploymentReport>, String> {
        self.end_calls();
        let (above, started) =
            SimCloudDeployment::deploy((deployment.clone(), deploy), &self.snapshots, self.now as i64, self.bug);
        let length = match started.from {
            Some(epoch) => self.snapshots.get(&epoch).ok_or_else(|| format!("checkpoint {epoch} is gone"))?.totals,
            None => 0,
        };
        self.totals.go_back(length);
        self.rules.restore(started.from.map(|epoch| &self.snapshots[&epoch].rules));
        if !started.has_windows && self.totals.held().1 > 0 {
            let rows = self.totals.drop_open();
            self.stats.dropped += rows as u64;
            self.unreported_loss = Some((self.now, rows));
            self.note(None, format!("the new text has no state of {rows} rows in open windows"));
        }
        let committed = started.from.into_iter().flat_map(|epoch| above.committed(epoch));
        let said = std::iter::once(DeploymentReport::Running).chain(committed).collect();
        self.above = Some(above);
        self.find_streams();
        Ok(said)
    }

    fn snapshot(&mut self, epoch: Epoch) -> Vec<DeploymentReport> {
        // Drop the snapshots that are older than the oldest retained checkpoint.
        let kept = self.cloud.store.keys().next().copied().unwrap_or_default();
        self.snapshots.retain(|epoch, _| *epoch >= kept);
        let Some(above) = &mut self.above else { return Vec::new() };
        let (mut snapshot, acks) = above.snapshot(epoch, self.totals.length(), self.now as i64);
        snapshot.rules = self.rules.snapshot();
        self.snapshots.insert(epoch, snapshot);
        acks
    }

    fn complete(&mut self, epoch: Epoch) -> Result<Vec<DeploymentReport>, String> {
        let Some(above) = &self.above else { return Ok(Vec::new()) };
        let said = above.committed(epoch).collect();
        self.snapshots.get(&epoch).inspect(|snapshot| self.rules.commit(&snapshot.rules));
        let completed = |source| SimBridgeMessage::Up { source, event: above::Event::Completed(epoch) };
        self.mail.extend((0..above.sources.len()).map(completed));
        self.deliver()?;
        Ok(said)
    }

    /// Finds the cloud source that reads the sites of each geographic region, from how the job is divided between sites
    /// and cloud.
    fn find_streams(&mut self) {
        self.streams.clear();
        let (Some(above), Some(job)) = (&self.above, self.cloud.job()) else { return };
        let Some(part) = &job.part else { return };
        for region in 0..REGIONS.len() {
            let reads = |source: &SimBridgeSource| {
                let origin = part.origins.get(&source.operator);
                origin.is_some_and(|origin| origin.matches(Tier::Gateway, "", &revisions::labels(region)))
            };
            if let Some(at) = above.sources.iter().position(reads) {
                self.streams.insert(region, at);
            }
        }
    }

    fn replace_text(&mut self) -> YearCheckResult {
        let text = (self.text + 1) % revisions::REVISIONS;
        let Some(job) = self.cloud.job().map(|job| job.id.0.clone()) else { return Ok(()) };
        let (windows, rows) = self.totals.held();
        let sql = revisions::sql(text, self.holds);
        let request = SubmitRequest { sql, replace: job, allow_non_restored_state: true, ..Default::default() };
        let mut answer = self.cloud.ask(LeaderRequest::Submit(request.clone()), self.now);

        // Only the revision that no longer reads a region deletes the rows that wait there.
        if text == 0
            && let Err(refusal) = &answer
            && let Some((_, codes)) = refusal.message.rsplit_once("--accept-loss ")
        {
            let accept_losses = codes.split(',').map(String::from).collect();
            answer = self.cloud.ask(LeaderRequest::Submit(SubmitRequest { accept_losses, ..request }), self.now);
        }
        match answer {
            Ok(_) => {
                self.note(
                    None,
                    format!("text {text} replaces {}, {windows} windows with {rows} rows are open", self.text),
                );
                (self.text, self.wants_text, self.calm_from) = (text, false, self.scene + CHANGES);
                self.stats.texts += 1;
                self.serve()
            }
            Err(error) if error.code == ErrorCode::Conflict => Ok(()),
            Err(error) => Err(format!("text {text} is refused: {error}")),
        }
    }

    /// The cloud reads all records that have arrived.
    fn read(&mut self) -> YearCheckResult {
        let now = self.now as i64;
        for at in 0..self.above.as_ref().map_or(0, |above| above.sources.len()) {
            while let Some(above) = &mut self.above
                && let Some(site) = above.turn(at, now, &mut self.totals)
            {
                let Some((chunk, _, taken)) = above.sources[at].receiver.take_chunk(&site) else { continue };
                let number = u64::from_le_bytes(chunk.bytes[..].try_into().expect("eight bytes")) as usize;
                let record = self.records[number];
                let has_arrived = self.totals.fates.get(number).is_some_and(Option::is_some);
                let is_repeat = above.is_repeat(at, &site, number, &record, has_arrived);
                let fate = (record.is_row && !is_repeat).then(|| self.totals.add(number, record.time_ms));
                above.late += u64::from(fate == Some(Ok(SimRowOutcome::Late)));
                above.hear(at, &site, (u64::from(record.is_row), record.says), now, &mut self.totals);
                self.answer([taken])?;
                self.deliver()?;
                if let Some(fate) = fate {
                    self.check_fate(&site, &record, fate)?;
                } else if is_repeat {
                    self.check_repeat(&site, has_arrived)?;
                }
            }
        }
        Ok(())
    }

    /// A row that is dropped as a repeat must have arrived before.
    fn check_repeat(&mut self, site: &str, has_arrived: bool) -> YearCheckResult {
        self.stats.repeats += 1;
        if has_arrived {
            return Ok(());
        }
        let at = self.places.iter().position(|place| place.name == site);
        self.wrong(at, format!("{site}: a new row is dropped as a repeat"))
    }

    fn check_fate(
        &mut self,
        site: &str,
        record: &SimSiteRecord,
        fate: Result<SimRowOutcome, SimRowOutcome>,
    ) -> YearCheckResult {
        self.stats.rows += 1;
        let waits = self.holds && !record.may_be_late && record.time_ms > self.ahead_ms;
        let what = match fate {
            // The restored site has a row again that it had been unable to send.
            Err(SimRowOutcome::Lost) if record.is_replayed => return Ok(()),
            Err(before) => format!("{site}: a row comes again, which was {before:?}"),
            Ok(SimRowOutcome::Late) if waits => {
                format!("{site}: a row is late, though event time waits for every site")
            }
            Ok(fate) => {
                self.stats.late += u64::from(fate == SimRowOutcome::Late);
                return Ok(());
            }
        };
        let site = self.places.iter().position(|place| place.name == site);
        self.wrong(site, what)
    }
}
