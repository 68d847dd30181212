//! Sites connect to the cloud, receive their desired jobs, and send their rows. Both ends of each site-to-cloud row
//! stream (bridge) are the worker's real state machines; messages between them are delivered immediately.

use super::revisions;
use super::world::{SITES, SimFleet, YearCheckResult};
use ef_coordinator::leader::{LeaderRequest, SiteChannel, SiteJobListUpdate};
use ef_coordinator::stall;
use ef_proto::ids::SubtaskId;
use ef_proto::rpc::{SubtaskLoad, SubtaskStall, SubtaskStallKind};
use ef_proto::wire::generated::bridge::down::Answer;
use ef_proto::wire::generated::control::*;
use ef_worker::connector::bridge_rules::above::{self, Action, ReceivedChunk};
use ef_worker::connector::bridge_rules::below;
use std::collections::VecDeque;
use std::ops::Range;
use tokio::sync::watch;

/// A simulated edge site's connection to the cloud.
pub struct SimSiteConnection {
    link: SiteChannel,
    told: watch::Receiver<SiteJobListUpdate>,
    /// The site's open stream of rows to the cloud: the index of the cloud source that receives it, and the connection's number.
    call: Option<(usize, u64)>,
}

impl SimSiteConnection {
    /// Whether the cloud has sent an update that the site has not read yet.
    pub fn has_news(&self) -> bool {
        self.told.has_changed().unwrap_or(true)
    }
}

/// A simulated message on the connection (bridge) over which an edge site sends its rows to the cloud.
pub enum SimBridgeMessage {
    Up { source: usize, event: above::Event },
    Down { call: u64, answer: Answer },
}

impl SimFleet {
    pub fn dial(&mut self, site: usize) -> YearCheckResult {
        let place = &mut self.places[site];
        if place.link.is_some() || place.cuts > 0 || place.is_gone {
            return Ok(());
        }
        if place.is_below_region() {
            let Some((link, told)) = self.dial_region() else { return Ok(()) };
            self.places[site].link = Some(SimSiteConnection { link, told, call: None });
            self.hear(site)?;
            return self.call(site);
        }
        let (link, told) = SiteChannel::new();
        let machine = &place.machines[place.at];
        let hello = SiteHello {
            site: place.name.clone(),
            tier: "gateway".into(),
            labels: revisions::labels(place.region),
            version: "1".into(),
            boot: machine.boot,
            before: machine.before,
        };
        let asked = LeaderRequest::SiteHello { hello, link: link.clone() };
        if let Err(error) = self.cloud.ask(asked, self.now) {
            self.note(Some(site), format!("is refused: {error}"));
            return Ok(());
        }
        self.places[site].link = Some(SimSiteConnection { link, told, call: None });
        self.hear(site)?;
        self.call(site)
    }

    /// The site applies the latest desired state from the cloud, and reports its status.
    pub fn hear(&mut self, site: usize) -> YearCheckResult {
        let place = &mut self.places[site];
        let Some(linked) = &mut place.link else { return Ok(()) };
        let told = linked.told.borrow_and_update().clone();
        let Ok(SiteWanted { jobs, .. }) = told else {
            self.hang_up(site);
            return Ok(());
        };
        let revision = jobs.first().map_or(0, |wanted| wanted.revision);
        if std::mem::replace(&mut place.revision, revision) != revision && revision > 0 {
            self.end_call(site);
            (0..self.places[site].machines.len()).for_each(|machine| self.start_job(site, machine));
            self.work(site)?;
        }
        self.say(site);
        Ok(())
    }

    /// Starts the site's job from its last checkpoint.
    pub fn start_job(&mut self, site: usize, machine: usize) {
        let (start, place) = (self.unique(), &mut self.places[site]);
        place.machines[machine].start("s", &place.name, start);
    }

    /// The site's report on its job, with the stall reason that the site determines itself.
    pub fn job_report(&self, site: usize) -> Option<SiteJob> {
        let place = &self.places[site];
        let job = self.cloud.job().filter(|_| place.revision > 0)?;
        let reason = place.stall.as_ref().and_then(|(since_ms, what)| {
            let above = self.above.as_ref()?;
            let operator = above.sources.first()?.operator;
            let subtask = SubtaskId { operator, index: 0 };
            let mut load = SubtaskLoad::new(above.deployment.clone(), subtask);
            let (kind, what, since_ms) = (SubtaskStallKind::Disk, what.clone(), *since_ms);
            load.obstacle = Some(SubtaskStall { is_state_store: false, kind, what, since_ms });
            stall::find_worst_subtask_stall(&above.plan, &[&load], self.now.max(since_ms + 10_000))
        });
        Some(SiteJob {
            job: job.id.0.clone(),
            revision: place.revision,
            state: "RUNNING".into(),
            waits: reason.as_ref().map_or(String::new(), |reason| reason.kind.name().into()),
            reason: reason.map_or(String::new(), |reason| reason.text),
            ..SiteJob::default()
        })
    }

    /// Sends the site's status report.
    pub fn say(&mut self, site: usize) {
        let place = &self.places[site];
        if place.is_below_region() {
            return self.report_region();
        }
        let Some(linked) = &place.link else { return };
        let state = SiteState { jobs: self.job_report(site).into_iter().collect(), ..SiteState::default() };
        let asked = LeaderRequest::SiteState { site: place.name.clone(), link: linked.link.clone(), state };
        if let Err(error) = self.cloud.ask(asked, self.now) {
            self.note(Some(site), format!("is not heard: {error}"));
        }
    }

    pub fn hang_up(&mut self, site: usize) {
        self.end_call(site);
        if let Some(SimSiteConnection { link, .. }) = self.places[site].link.take() {
            if self.places[site].is_below_region() {
                return self.report_region();
            }
            let site = self.places[site].name.clone();
            // Ignore errors: the cloud may have noticed the disconnect first.
            let _ = self.cloud.ask(LeaderRequest::SiteLost { site, link }, self.now);
        }
    }

    /// Connects each site whose job runs to the cloud source that reads it.
    pub fn call_all(&mut self) -> YearCheckResult {
        (0..SITES).try_for_each(|site| self.call(site))
    }

    pub fn call(&mut self, site: usize) -> YearCheckResult {
        let place = &mut self.places[site];
        let Some(source) = self.streams.get(&place.region).copied().filter(|_| self.above.is_some()) else {
            return Ok(());
        };
        let is_free = |linked: &&mut SimSiteConnection| linked.call.is_none();
        let Some(linked) = place.link.as_mut().filter(is_free).filter(|_| place.revision > 0) else { return Ok(()) };
        self.last_call += 1;
        linked.call = Some((source, self.last_call));
        self.calls.insert(self.last_call, site);
        let machine = &place.machines[place.at];
        let (committed, first) = (machine.committed, machine.first());
        self.tell(site, below::Event::Committed(committed))?;
        self.tell(site, below::Event::Connected { first })?;
        self.deliver()
    }

    pub fn end_call(&mut self, site: usize) {
        let place = &mut self.places[site];
        let Some((source, session)) = place.link.as_mut().and_then(|linked| linked.call.take()) else { return };
        self.calls.remove(&session);
        place.machines[place.at].sender.step(below::Event::Disconnected);
        if let Some(above) = &mut self.above {
            above.sources[source].receiver.step(above::Event::Disconnected { session });
        }
    }

    pub fn end_calls(&mut self) {
        (0..SITES).for_each(|site| self.end_call(site));
        self.mail.clear();
    }

    /// Passes an event to the state machine that sends the site's rows to the cloud, and executes the resulting actions.
    pub fn tell(&mut self, site: usize, event: below::Event) -> YearCheckResult {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let place = &mut self.places[site];
            let machine = &mut place.machines[place.at];
            let call = place.link.as_ref().and_then(|linked| linked.call);
            for action in machine.sender.step(event) {
                match (action, call) {
                    (below::Action::SendHello(mut hello), Some((source, session))) => {
                        hello.silent = machine.silent_spans();
                        self.mail
                            .push_back(SimBridgeMessage::Up { source, event: above::Event::Hello { session, hello } });
                    }
                    (below::Action::Send(next), Some((source, session))) => {
                        let Some(record) = machine.log.get(next as usize).filter(|_| next >= machine.first()) else {
                            return Err(format!("{}: record {next} is asked for, and gone", place.name));
                        };
                        let bytes = (*record as u64).to_le_bytes().to_vec();
                        events.push_back(below::Event::Sent { end: next + 1, bytes: bytes.len() as u64 });
                        let chunk = ReceivedChunk { first: next, end: next + 1, bytes: bytes.into() };
                        self.mail
                            .push_back(SimBridgeMessage::Up { source, event: above::Event::Chunk { session, chunk } });
                    }
                    (below::Action::PersistIdentity { generation, starts }, _) => {
                        (machine.generation, machine.starts) = (generation, starts);
                    }
                    (below::Action::Release(next), _) => machine.release(next),
                    (below::Action::Fenced(_), _) => machine.fenced = true,
                    (below::Action::Gap(next), _) => {
                        return Err(format!("{}: record {next} is wanted above, and gone", place.name));
                    }
                    (below::Action::SendHello(_) | below::Action::Send(_), None) => {}
                }
            }
        }
        Ok(())
    }

    pub fn deliver(&mut self) -> YearCheckResult {
        while let Some(mail) = self.mail.pop_front() {
            match mail {
                SimBridgeMessage::Up { source, event } => {
                    let Some(above) = &mut self.above else { continue };
                    let is_hello = matches!(event, above::Event::Hello { .. });
                    let actions = above.sources[source].receiver.step(event);
                    if is_hello {
                        above.sources[source].meet(self.now as i64);
                    }
                    self.answer(actions)?;
                }
                SimBridgeMessage::Down { call, answer } => {
                    if let Some(site) = self.calls.get(&call).copied() {
                        self.tell(site, below::Event::Answered(answer))?;
                    }
                }
            }
        }
        Ok(())
    }

    pub fn answer(&mut self, actions: impl IntoIterator<Item = Action>) -> YearCheckResult {
        for action in actions {
            match action {
                Action::Reply { session, answer } => {
                    self.mail.push_back(SimBridgeMessage::Down { call: session, answer })
                }
                Action::Close { session, .. } => {
                    if let Some(site) = self.calls.get(&session).copied() {
                        self.end_call(site);
                    }
                }
                Action::ReportLostRows { site, from, to, rows } => self.lose(&site, from..to, rows)?,
            }
        }
        Ok(())
    }

    /// Handles the cloud's report that a site no longer has the rows with these sequence numbers, which are therefore lost.
    fn lose(&mut self, site: &str, numbers: Range<u64>, rows: u64) -> YearCheckResult {
        let site = self.places.iter().position(|place| place.name == site).expect("a site of ours");
        let place = &self.places[site];
        let records = numbers.clone().filter_map(|number| place.machines[place.at].log.get(number as usize).copied());
        let records: Vec<usize> = records.filter(|record| self.records[*record].is_row).collect();
        self.note(Some(site), format!("{rows} rows are declared lost, records {numbers:?}"));
        self.stats.lost += rows;
        // The reported number of lost rows may be too high: it can include log records that held only a watermark.
        if !(records.len() as u64..=numbers.end - numbers.start).contains(&rows) {
            let what = format!("plant-{site}: {rows} rows are declared lost, and {} are", records.len());
            self.wrong(Some(site), what)?;
        }
        // The log of a restored site has rows that came from its earlier log.
        let first_time = records.iter().filter(|record| !self.records[**record].is_replayed);
        let known = first_time.filter(|record| self.totals.fates.get(**record).copied().flatten().is_some()).count();
        if known > 0 {
            self.wrong(Some(site), format!("plant-{site}: {known} rows that have come are declared lost"))?;
        }
        for record in records {
            // Mark the record as lost. That fails harmlessly if it was already counted, late or lost: it keeps that outcome.
            let _ = self.totals.lose(record);
        }
        Ok(())
    }
}
