//! Simulates, from one random seed, a site that sends rows to its parent site, with these faults: a network that loses,
//! repeats and delays messages and cuts
//! connections, disks that lose unsynced data, crashes of either end, jobs that restore older checkpoints, a table that
//! rejects rows, a site that is restored from an old copy of its disk, and a site that gets a new disk while its old
//! one still runs somewhere. For half of the seeds a site also deletes its oldest rows to free space. `invariants`
//! checks what must hold after every step.

mod copies;
mod invariants;
mod site;
mod tests;

use super::receiver::{self, Action, BridgeReceiver, ReceivedChunk, SiteCursor};
use super::sender;
use bytes::Bytes;
use ef_proto::connector::BridgeGapPolicy;
use ef_proto::ids::Epoch;
use ef_proto::wire::generated::bridge::down::Answer;
use ef_proto::wire::generated::bridge::{Acked, Hello};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use site::{SILENT, SimulatedBridgeLink, SimulatedBridgeSite};
use std::collections::{BTreeMap, HashSet, VecDeque};

/// Planted bugs that the simulation must detect.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    None,
    /// Planted bug: rows are acknowledged on receipt, before a checkpoint covers them.
    AcknowledgesReceipt,
    /// Planted bug: rows are sent before their checkpoint is complete.
    SendsUncommitted,
    /// Planted bug: a log with an outdated fencing token may still send for the site.
    DoesNotFence,
    /// Planted bug: rows that the receiving table rejects count as read.
    ForgetsRefused,
    /// Planted bug: instead of tracking read positions, the parent site drops the rows that it has seen recently.
    DedupsByTime,
    /// Planted bug: a site deletes rows that none of its completed checkpoints covers.
    DropsUncommitted,
    /// Planted bug: the sender is not notified that unsent rows were deleted.
    DropsSilently,
    /// Planted bug: deleted records that were not rows, such as watermarks, are counted as lost rows.
    CountsRecords,
    /// Planted bug: a restart of the parent's job forgets how far it had read older versions of a site's log.
    ForgetsGivenUp,
}

/// For how many simulation steps the planted bug [`Bug::DedupsByTime`] remembers a row.
const REMEMBERED: u64 = 200;

/// The state of the simulated job at the parent site: the rows that it has read, and its read positions.
#[derive(Clone, Default)]
struct State {
    rows: Vec<u64>,
    /// Log records that the receiver has reported as deleted before they were read.
    lost: HashSet<u64>,
    cursors: BTreeMap<String, SiteCursor>,
}

struct World {
    rng: SmallRng,
    bug: Bug,
    /// One simulated site for each disk that the child site has had: the replaced ones and the current one.
    sites: Vec<SimulatedBridgeSite>,
    receiver: BridgeReceiver,
    state: State,
    snapshots: VecDeque<(Epoch, State)>,
    /// The two newest checkpoints: the job may start from either.
    kept: VecDeque<State>,
    epoch: u64,
    incarnation: u64,
    sessions: u64,
    next_row: u64,
    /// Maps each checkpointed row to the index of the simulated disk on which the child site wrote it.
    committed: BTreeMap<u64, usize>,
    /// The index of the child site's simulated disk whose rows the parent accepts, according to the parent's checkpoint.
    accepted: usize,
    faults: bool,
    acknowledged: u64,
    /// Number of checkpoints that sites completed while offline.
    alone: u64,
    /// The highest log generation (fencing token) that the receiver has had since the parent's job started.
    generation: u64,
    /// A backup of the child site's newest disk, which the simulation may restore.
    image: Option<SimulatedBridgeSite>,
    restored_images: u64,
    /// The row that each log record held when it was sent, keyed by the job start that wrote it and its record number.
    sent: BTreeMap<(u64, u64), u64>,
    steps: u64,
    /// The simulation step at which each row last arrived at the parent site.
    came: BTreeMap<u64, u64>,
    /// Sites delete their oldest rows to free space.
    drops: bool,
    /// Number of rows that the receiver has reported as deleted before they were read.
    lost: u64,
}

type Checked = Result<(), String>;

impl World {
    fn new(seed: u64, bug: Bug) -> World {
        let drops = seed % 2 == 1;
        World {
            rng: SmallRng::seed_from_u64(seed),
            bug,
            sites: vec![SimulatedBridgeSite::new(seed << 32)],
            receiver: BridgeReceiver::new(BTreeMap::new(), on_gap(drops), 1),
            state: State::default(),
            snapshots: VecDeque::new(),
            kept: VecDeque::new(),
            epoch: 0,
            incarnation: 1,
            sessions: 0,
            next_row: 0,
            committed: BTreeMap::new(),
            accepted: 0,
            faults: true,
            acknowledged: 0,
            alone: 0,
            generation: 0,
            image: None,
            restored_images: 0,
            sent: BTreeMap::new(),
            steps: 0,
            came: BTreeMap::new(),
            drops,
            lost: 0,
        }
    }

    fn one_in(&mut self, n: u32) -> bool {
        self.faults && self.rng.random_ratio(1, n)
    }

    fn step(&mut self) -> Checked {
        self.steps += 1;
        let last = self.sites.len() - 1;
        let at = if self.one_in(4) { self.rng.random_range(0..=last) } else { last };
        match self.rng.random_range(0..100) {
            0..10 => self.write(at)?,
            10..18 => self.prepare(at),
            18..26 => self.complete(at)?,
            26..60 => self.carry(at)?,
            60..78 => self.read()?,
            78..84 => self.snapshot(),
            84..90 => self.publish()?,
            90 if self.drops => self.drop_oldest(at)?,
            90..95 => self.connect(at)?,
            95 if self.one_in(2) => self.crash_site(at)?,
            96 if self.one_in(2) => self.crash_parent()?,
            97 if self.one_in(3) => self.sites[at].link = None,
            98 if self.one_in(40) => self.new_disk(),
            99 if self.one_in(3) => self.put_back_image()?,
            _ => {}
        }
        self.check()
    }

    // The following methods simulate the sending site.

    fn write(&mut self, at: usize) -> Checked {
        let (rows, silent) = match self.rng.random_range(0..6) {
            0 => (1, SILENT),
            rows => (rows, 0),
        };
        let site = &mut self.sites[at];
        site.rows.extend((self.next_row..self.next_row + rows).map(|row| row | silent));
        self.next_row += rows;

        let end = site.rows.len() as u64;
        site.ends.push(end);
        match self.bug {
            Bug::SendsUncommitted => self.notify_sender(at, sender::Event::Committed(end)),
            _ => Ok(()),
        }
    }

    fn prepare(&mut self, at: usize) {
        let site = &mut self.sites[at];
        site.synced = site.rows.len() as u64;
        site.prepared = Some(site.synced);
    }

    fn complete(&mut self, at: usize) -> Checked {
        let Some(end) = self.sites[at].prepared.take() else { return Ok(()) };
        self.record(at, end);
        // An offline site completes checkpoints without waiting.
        self.alone += u64::from(self.sites[at].link.is_none());
        self.notify_sender(at, sender::Event::Committed(end))
    }

    /// Makes a site drop its oldest rows. Only rows that a checkpoint of the site covers may be dropped.
    fn drop_oldest(&mut self, at: usize) -> Checked {
        let site = &mut self.sites[at];
        let end = if self.bug == Bug::DropsUncommitted { site.synced } else { site.committed() };
        match site.drop_oldest(end) {
            Some(first) if self.bug != Bug::DropsSilently => self.notify_sender(at, sender::Event::Truncated(first)),
            _ => Ok(()),
        }
    }

    fn record(&mut self, at: usize, end: u64) {
        let site = &mut self.sites[at];
        site.completed.push(end);
        self.committed.extend(site.rows[..end as usize].iter().map(|row| (*row, at)));
    }

    /// Crashes a site. Its disk keeps what was synced, and any part of the rest. The job resumes from its newest
    /// checkpoint, or from an
    /// older one that the user has chosen.
    fn crash_site(&mut self, at: usize) -> Checked {
        if self.rng.random_bool(0.3)
            && let Some(end) = self.sites[at].prepared.take()
        {
            // The checkpoint had completed before the crash, but the sink was not notified.
            self.record(at, end);
        }

        let older = self.rng.random_ratio(1, 4);
        let copies = self.rng.random_ratio(1, 4);
        let random_id = self.rng.random();
        let is_newest = at + 1 == self.sites.len();
        let site = &mut self.sites[at];
        let left = self.rng.random_range(site.synced..=site.rows.len() as u64);
        site.stop(left);
        if copies && is_newest {
            self.image = Some(site.image());
        }
        if older && site.completed.len() > 1 {
            site.completed.pop();
        }

        site.start(random_id);
        Ok(())
    }

    /// The newest disk fails, and the site resumes from an earlier copy, possibly not for the first time.
    fn put_back_image(&mut self) -> Checked {
        let Some(image) = &self.image else { return Ok(()) };
        let mut site = image.image();
        site.start(self.rng.random());
        *self.sites.last_mut().expect("there is one") = site;
        self.restored_images += 1;
        if self.bug == Bug::ForgetsGivenUp { self.crash_parent() } else { Ok(()) }
    }

    /// The site starts from scratch on a new disk while its job on the old disk keeps running. Only the logs' fencing
    /// tokens distinguish the two.
    fn new_disk(&mut self) {
        if self.sites.last().is_none_or(|site| site.generation == 0) {
            return;
        }
        let id = self.rng.random();
        self.sites.push(SimulatedBridgeSite::new(id));
        self.image = None;
    }

    fn connect(&mut self, at: usize) -> Checked {
        if self.sites[at].link.is_some() {
            return Ok(());
        }

        // A fenced site's job fails, and restarts once the parent has noticed that its last connection is lost.
        if at + 1 == self.sites.len() && std::mem::take(&mut self.sites[at].fenced) {
            (1..=self.sessions).for_each(|session| drop(self.receiver.step(receiver::Event::Disconnected { session })));
            let site = &mut self.sites[at];
            let random_id = self.rng.random();
            site.stop(site.rows.len() as u64);
            site.start(random_id);
        }

        self.sessions += 1;
        let up = VecDeque::new();
        let down = VecDeque::new();
        self.sites[at].link = Some(SimulatedBridgeLink { session: self.sessions, up, down });

        let first = self.sites[at].first;
        self.notify_sender(at, sender::Event::Connected { first })
    }

    fn notify_sender(&mut self, at: usize, mut event: sender::Event) -> Checked {
        if let (Bug::DedupsByTime, sender::Event::Answered(Answer::Resume(next))) = (self.bug, &mut event) {
            *next = self.sites[at].first;
        }

        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            for action in self.sites[at].sender.step(event) {
                let site = &mut self.sites[at];
                match action {
                    sender::Action::SendHello(mut hello) => {
                        if self.bug != Bug::CountsRecords {
                            hello.silent = site.silent();
                        }
                        if let Some(link) = &mut site.link {
                            link.up.push_back(receiver::Event::Hello { session: link.session, hello });
                        }
                    }
                    sender::Action::PersistIdentity { generation, starts } => {
                        (site.generation, site.starts) = (generation, starts)
                    }
                    sender::Action::Send(next) => {
                        if next < site.first {
                            return Err(format!("log record {next} is asked for, and deleted below {}", site.first));
                        }

                        let end = *site.ends.iter().find(|end| **end > next).expect("a chunk with this record");
                        let first = *site.ends.iter().rev().find(|end| **end <= next).expect("it begins somewhere");
                        let rows = &site.rows[first as usize..end as usize];

                        // A record number must always denote the same row, unless a later job start has rewritten that record.
                        for (record, row) in (first..).zip(rows) {
                            let Some(start) = site.start_of(record) else { continue };
                            let before = self.sent.insert((start, record), *row);
                            if before.is_some_and(|before| before != *row) {
                                return Err(format!(
                                    "record {record} has changed: it held row {before:?} and now holds row {row}"
                                ));
                            }
                        }

                        let bytes: Bytes = rows.iter().flat_map(|row| row.to_le_bytes()).collect();
                        events.push_back(sender::Event::Sent { end, bytes: bytes.len() as u64 });
                        if let Some(link) = &mut site.link {
                            let chunk = ReceivedChunk { first, end, bytes };
                            link.up.push_back(receiver::Event::Chunk { session: link.session, chunk });
                        }
                    }
                    sender::Action::Release(next) => {
                        site.first = site.first.max(next);
                        self.acknowledged += 1;
                    }
                    sender::Action::Gap(next) => return Err(format!("the sender reports a gap from record {next} on")),
                    sender::Action::Fenced(_) => (site.link, site.fenced) = (None, true),
                }
            }
        }
        Ok(())
    }

    // The following methods simulate the network.

    /// Delivers one message in either direction.
    fn carry(&mut self, at: usize) -> Checked {
        let loses = self.one_in(60);
        let repeats = self.one_in(60);
        let up = self.rng.random_bool(0.5);
        let Some(link) = &mut self.sites[at].link else { return Ok(()) };

        if up {
            let Some(event) = link.up.pop_front() else { return Ok(()) };
            for _ in 0..if loses { 0 } else { 1 + u32::from(repeats) } {
                self.arrive(at, event.clone())?;
            }
        } else {
            let Some(answer) = link.down.pop_front() else { return Ok(()) };
            for _ in 0..if loses { 0 } else { 1 + u32::from(repeats) } {
                self.notify_sender(at, sender::Event::Answered(answer.clone()))?;
            }
        }
        Ok(())
    }

    fn arrive(&mut self, at: usize, mut event: receiver::Event) -> Checked {
        if let receiver::Event::Hello { hello: Hello { generation, .. }, .. } = &mut event
            && self.bug == Bug::DoesNotFence
            && *generation > 0
        {
            *generation = self.receiver.cursors().map(|(_, cursor)| cursor.generation).fold(*generation, u64::max);
        }

        if let (Bug::DedupsByTime, receiver::Event::Chunk { chunk, .. }) = (self.bug, &event) {
            for row in rows(chunk) {
                let last = self.came.insert(row, self.steps);
                if last.is_none_or(|last| last + REMEMBERED < self.steps) {
                    self.state.rows.push(row);
                }
            }
        }

        let received = match &event {
            receiver::Event::Chunk { chunk, .. } if self.bug == Bug::AcknowledgesReceipt => Some(chunk.end),
            _ => None,
        };
        let mut actions = self.receiver.step(event);
        for lost in actions.extract_if(.., |action| matches!(action, Action::ReportLostRows { .. })) {
            self.lose(at, &lost)?;
        }

        self.answer(actions)?;
        if let (Some(next), Some(start)) = (received, self.sites[at].starts.last().copied()) {
            self.notify_sender(at, sender::Event::Answered(Answer::Acked(Acked { start: start.id, next })))?;
        }
        Ok(())
    }

    fn answer(&mut self, actions: Vec<receiver::Action>) -> Checked {
        for action in actions {
            match action {
                receiver::Action::Reply { session, answer } => {
                    let links = self.sites.iter_mut().filter_map(|site| site.link.as_mut());
                    if let Some(link) = links.into_iter().find(|link| link.session == session) {
                        link.down.push_back(answer);
                    }
                }
                receiver::Action::Close { session, .. } => {
                    self.receiver.step(receiver::Event::Disconnected { session });
                    for site in &mut self.sites {
                        site.link.take_if(|link| link.session == session);
                    }
                }
                receiver::Action::ReportLostRows { from, to, .. } => {
                    return Err(format!("records {from} to {to} are reported as lost by the receiver"));
                }
            }
        }
        Ok(())
    }

    // The following methods simulate the parent site.

    fn read(&mut self) -> Checked {
        let Some((chunk, from, action)) = self.receiver.take_chunk("a") else { return Ok(()) };
        if self.one_in(30) {
            let lost = self.state.lost.clone();
            let counted = self.lost;
            // Simulate rows that the receiving table rejects. Their site may reconnect before the receiver learns of
            // the rejection.
            self.answer(vec![action])?;

            if self.one_in(2) {
                let last = self.sites.len() - 1;
                self.sites[last].link = None;
                self.connect(last)?;
                while self.sites[last].link.as_ref().is_some_and(|link| !link.up.is_empty()) {
                    self.carry(last)?;
                }
            }

            let session = match self.bug {
                Bug::ForgetsRefused => self.sites.last().and_then(|site| site.link.as_ref()).map(|link| link.session),
                _ => self.receiver.roll_back_last_chunk("a"),
            };
            (self.state.lost, self.lost) = (lost, counted);
            return self.answer(session.map(|session| Action::Close { session, why: "refused" }).into_iter().collect());
        }

        let skipped =
            if self.bug == Bug::DedupsByTime { usize::MAX } else { from.saturating_sub(chunk.first) as usize };
        for row in rows(&chunk).skip(skipped) {
            match self.committed.get(&row) {
                None => return Err(format!("row {row} is read before its checkpoint has completed")),
                Some(image) if *image < self.accepted => {
                    return Err(format!("row {row} comes from a site's disk that was replaced"));
                }
                Some(_) => self.state.rows.push(row),
            }
        }

        self.answer(vec![action])?;
        self.check_rows()
    }

    fn cursors(&self) -> BTreeMap<String, SiteCursor> {
        self.receiver.cursors().map(|(name, cursor)| (name.clone(), cursor.clone())).collect()
    }

    fn snapshot(&mut self) {
        self.epoch += 1;
        self.state.cursors = self.cursors();
        self.receiver.step(receiver::Event::Snapshot(Epoch(self.epoch)));
        self.snapshots.push_back((Epoch(self.epoch), self.state.clone()));
    }

    /// Ends the parent's checkpoint in progress, which randomly completes or fails.
    fn publish(&mut self) -> Checked {
        if self.one_in(4) {
            self.snapshots.pop_front();
        }

        let Some((epoch, state)) = self.snapshots.pop_front() else { return Ok(()) };
        if let Some(cursor) = state.cursors.get("a") {
            let of = |site: &SimulatedBridgeSite| cursor.read.starts.iter().any(|start| site.starts.contains(start));
            self.accepted = self.sites.iter().rposition(of).unwrap_or(0).max(self.accepted);
        }

        self.kept.push_back(state);
        if self.kept.len() > 2 {
            self.kept.pop_front();
        }

        let actions = self.receiver.step(receiver::Event::Completed(epoch));
        self.answer(actions)
    }

    fn crash_parent(&mut self) -> Checked {
        self.incarnation += 1;
        // If sites delete unsent rows, restore an older checkpoint only if it knows the site: otherwise the job could
        // not count the rows deleted since.
        let knows = !self.drops || self.kept.front().is_some_and(|kept| kept.cursors.contains_key("a"));
        if self.rng.random_ratio(1, 3) && self.kept.len() > 1 && knows {
            self.kept.pop_back();
            // Restoring an older checkpoint also makes the parent forget that the child site's disk was replaced.
            self.accepted = 0;
        }

        self.state = self.kept.back().cloned().unwrap_or_default();
        if self.bug == Bug::ForgetsGivenUp {
            self.state.cursors.values_mut().for_each(|cursor| cursor.given_up.clear());
        }

        self.receiver = BridgeReceiver::new(self.state.cursors.clone(), on_gap(self.drops), self.incarnation);
        self.snapshots.clear();
        self.generation = 0;
        self.sites.iter_mut().for_each(|site| site.link = None);
        self.check_rows()
    }

    /// Runs on without faults, and checks that every row arrives and is deleted at the site.
    fn settle(&mut self) -> Checked {
        self.faults = false;
        let last = self.sites.len() - 1;
        self.sites.iter_mut().for_each(|site| site.link = None);
        for _ in 0..400 {
            self.connect(last)?;
            for _ in 0..8 {
                self.carry(last)?;
            }
            self.read()?;
            self.snapshot();
            self.publish()?;
            self.check()?;
        }
        self.check_all()
    }
}

fn on_gap(drops: bool) -> BridgeGapPolicy {
    if drops { BridgeGapPolicy::Continue } else { BridgeGapPolicy::Fail }
}

/// The rows of a chunk.
fn rows(chunk: &ReceivedChunk) -> impl Iterator<Item = u64> {
    chunk.bytes.chunks_exact(8).map(|row| u64::from_le_bytes(row.try_into().expect("eight bytes")))
}

fn run(seed: u64, bug: Bug) -> Result<World, String> {
    let mut world = World::new(seed, bug);
    for number in 0..1500 {
        world.step().map_err(|what| format!("seed {seed}, step {number}: {what}"))?;
    }
    world.settle().map_err(|what| format!("seed {seed}, at the end: {what}"))?;
    Ok(world)
}

/// The seeds to run. `EF_BRIDGE_SEEDS` sets their number.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("EF_BRIDGE_SEEDS").map_or(200, |count| count.parse().expect("EF_BRIDGE_SEEDS is a number"))
}
