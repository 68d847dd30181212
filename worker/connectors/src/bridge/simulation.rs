//! Simulates, from one random seed, a site that sends rows to its parent site. Each step is one random action of the
//! site, the network or the parent. `invariants` checks what must hold after every step.
//!
//! The faults: a network that loses, repeats and delays messages and cuts connections; disks that lose unsynced data;
//! crashes of either end; jobs that restore older checkpoints; a table that rejects rows; a site that is restored from
//! a backup; and a site that gets a new disk while its old one still runs somewhere. For half of the seeds, the site
//! also deletes its oldest rows to free space. A `disk` parameter is an index into `World::sites`.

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
use rand::{RngExt, SeedableRng};
use site::{ROWLESS_FLAG, SimulatedBridgeLink, SimulatedBridgeSite};
use std::collections::{BTreeMap, HashSet, VecDeque};

/// The name under which all disks of the simulated site send their rows.
const SITE_NAME: &str = "a";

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
const DEDUP_STEPS: u64 = 200;

/// The state of the simulated job at the parent site: the rows that it has read, and its read positions.
#[derive(Clone, Default)]
struct ParentState {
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
    state: ParentState,
    /// The parent's checkpoints in progress.
    snapshots: VecDeque<(Epoch, ParentState)>,
    /// The two newest checkpoints: the job may start from either.
    retained_checkpoints: VecDeque<ParentState>,
    epoch: u64,
    incarnation: u64,
    last_session: u64,
    next_row: u64,
    /// Maps each checkpointed row to the index of the simulated disk on which the child site wrote it.
    disk_by_committed_row: BTreeMap<u64, usize>,
    /// The index of the child site's simulated disk whose rows the parent accepts, according to the parent's checkpoint.
    accepted_disk: usize,
    injects_faults: bool,
    release_count: u64,
    /// Number of checkpoints that sites completed while offline.
    offline_checkpoints: u64,
    /// The highest log generation (fencing token) that the receiver has had since the parent's job started.
    generation: u64,
    /// A backup of the child site's newest disk, which the simulation may restore.
    backup: Option<SimulatedBridgeSite>,
    restored_images: u64,
    /// The row that each log record held when it was sent, keyed by the job start that wrote it and its record number.
    sent: BTreeMap<(u64, u64), u64>,
    steps: u64,
    /// The simulation step at which each row last arrived at the parent site.
    arrival_steps: BTreeMap<u64, u64>,
    /// Sites delete their oldest rows to free space.
    drops_oldest: bool,
    /// Number of rows that the receiver has reported as deleted before they were read.
    lost: u64,
}

type CheckResult = Result<(), String>;

impl World {
    fn new(seed: u64, bug: Bug) -> World {
        let drops_oldest = seed % 2 == 1;
        World {
            rng: SmallRng::seed_from_u64(seed),
            bug,
            sites: vec![SimulatedBridgeSite::new(seed << 32)],
            receiver: BridgeReceiver::new(BTreeMap::new(), choose_gap_policy(drops_oldest), 1),
            state: ParentState::default(),
            snapshots: VecDeque::new(),
            retained_checkpoints: VecDeque::new(),
            epoch: 0,
            incarnation: 1,
            last_session: 0,
            next_row: 0,
            disk_by_committed_row: BTreeMap::new(),
            accepted_disk: 0,
            injects_faults: true,
            release_count: 0,
            offline_checkpoints: 0,
            generation: 0,
            backup: None,
            restored_images: 0,
            sent: BTreeMap::new(),
            steps: 0,
            arrival_steps: BTreeMap::new(),
            drops_oldest,
            lost: 0,
        }
    }

    fn injects_fault_one_in(&mut self, n: u32) -> bool {
        self.injects_faults && self.rng.random_ratio(1, n)
    }

    fn step(&mut self) -> CheckResult {
        self.steps += 1;
        let newest = self.sites.len() - 1;
        let disk = if self.injects_fault_one_in(4) { self.rng.random_range(0..=newest) } else { newest };
        match self.rng.random_range(0..100) {
            0..10 => self.write_rows(disk)?,
            10..18 => self.start_site_checkpoint(disk),
            18..26 => self.complete_site_checkpoint(disk)?,
            26..60 => self.deliver_next_message(disk)?,
            60..78 => self.read_next_chunk()?,
            78..84 => self.start_parent_checkpoint(),
            84..90 => self.finish_parent_checkpoint()?,
            90 if self.drops_oldest => self.drop_oldest(disk)?,
            90..95 => self.connect(disk)?,
            95 if self.injects_fault_one_in(2) => self.crash_site(disk)?,
            96 if self.injects_fault_one_in(2) => self.crash_parent()?,
            97 if self.injects_fault_one_in(3) => self.sites[disk].link = None,
            98 if self.injects_fault_one_in(40) => self.replace_disk(),
            99 if self.injects_fault_one_in(3) => self.restore_backup()?,
            _ => {}
        }
        self.check_step_invariants()
    }

    // The following methods simulate the sending site.

    /// Appends a chunk with up to five rows, or with one record that is not a row.
    fn write_rows(&mut self, disk: usize) -> CheckResult {
        let (record_count, rowless_flag) = match self.rng.random_range(0..6) {
            0 => (1, ROWLESS_FLAG),
            record_count => (record_count, 0),
        };
        let site = &mut self.sites[disk];
        site.rows.extend((self.next_row..self.next_row + record_count).map(|row| row | rowless_flag));
        self.next_row += record_count;

        let end = site.rows.len() as u64;
        site.chunk_ends.push(end);
        match self.bug {
            Bug::SendsUncommitted => self.notify_sender(disk, sender::Event::Committed(end)),
            _ => Ok(()),
        }
    }

    fn start_site_checkpoint(&mut self, disk: usize) {
        let site = &mut self.sites[disk];
        site.synced = site.rows.len() as u64;
        site.prepared = Some(site.synced);
    }

    fn complete_site_checkpoint(&mut self, disk: usize) -> CheckResult {
        let Some(end) = self.sites[disk].prepared.take() else { return Ok(()) };
        self.record_site_checkpoint(disk, end);
        // An offline site completes checkpoints without waiting.
        self.offline_checkpoints += u64::from(self.sites[disk].link.is_none());
        self.notify_sender(disk, sender::Event::Committed(end))
    }

    /// Makes a site drop its oldest rows. Only rows that a checkpoint of the site covers may be dropped.
    fn drop_oldest(&mut self, disk: usize) -> CheckResult {
        let site = &mut self.sites[disk];
        let end = if self.bug == Bug::DropsUncommitted { site.synced } else { site.committed_end() };
        match site.drop_oldest(end) {
            Some(first) if self.bug != Bug::DropsSilently => self.notify_sender(disk, sender::Event::Truncated(first)),
            _ => Ok(()),
        }
    }

    fn record_site_checkpoint(&mut self, disk: usize, end: u64) {
        let site = &mut self.sites[disk];
        site.completed.push(end);
        self.disk_by_committed_row.extend(site.rows[..end as usize].iter().map(|row| (*row, disk)));
    }

    /// Crashes a site. Its disk keeps what was synced, and any part of the rest. The job resumes from its newest
    /// checkpoint, or from an older one that the user has chosen.
    fn crash_site(&mut self, disk: usize) -> CheckResult {
        if self.rng.random_bool(0.3)
            && let Some(end) = self.sites[disk].prepared.take()
        {
            // The checkpoint had completed before the crash, but the sink was not notified.
            self.record_site_checkpoint(disk, end);
        }

        let restores_older_checkpoint = self.rng.random_ratio(1, 4);
        let takes_backup = self.rng.random_ratio(1, 4);
        let random_id = self.rng.random();
        let is_newest = disk + 1 == self.sites.len();
        let site = &mut self.sites[disk];
        let surviving_end = self.rng.random_range(site.synced..=site.rows.len() as u64);
        site.stop_job(surviving_end);
        if takes_backup && is_newest {
            self.backup = Some(site.back_up_disk());
        }
        if restores_older_checkpoint && site.completed.len() > 1 {
            site.completed.pop();
        }

        site.start_job(random_id);
        Ok(())
    }

    /// The newest disk fails, and the site resumes from an earlier copy, possibly not for the first time.
    fn restore_backup(&mut self) -> CheckResult {
        let Some(image) = &self.backup else { return Ok(()) };
        let mut site = image.back_up_disk();
        site.start_job(self.rng.random());
        *self.sites.last_mut().expect("there is one") = site;
        self.restored_images += 1;
        if self.bug == Bug::ForgetsGivenUp { self.crash_parent() } else { Ok(()) }
    }

    /// The site starts from scratch on a new disk while its job on the old disk keeps running. Only the logs' fencing
    /// tokens distinguish the two.
    fn replace_disk(&mut self) {
        if self.sites.last().is_none_or(|site| site.generation == 0) {
            return;
        }
        let id = self.rng.random();
        self.sites.push(SimulatedBridgeSite::new(id));
        self.backup = None;
    }

    fn connect(&mut self, disk: usize) -> CheckResult {
        if self.sites[disk].link.is_some() {
            return Ok(());
        }

        // A fenced site's job fails, and restarts once the parent has noticed that its last connection is lost.
        if disk + 1 == self.sites.len() && std::mem::take(&mut self.sites[disk].fenced) {
            (1..=self.last_session)
                .for_each(|session| drop(self.receiver.step(receiver::Event::Disconnected { session })));
            let site = &mut self.sites[disk];
            let random_id = self.rng.random();
            site.stop_job(site.rows.len() as u64);
            site.start_job(random_id);
        }

        self.last_session += 1;

        self.sites[disk].link =
            Some(SimulatedBridgeLink { session: self.last_session, up: VecDeque::new(), down: VecDeque::new() });

        let first = self.sites[disk].first;
        self.notify_sender(disk, sender::Event::Connected { first })
    }

    /// Passes an event to a site's sender, and performs all actions that follow from it.
    fn notify_sender(&mut self, disk: usize, mut event: sender::Event) -> CheckResult {
        if let (Bug::DedupsByTime, sender::Event::Answered(Answer::Resume(next))) = (self.bug, &mut event) {
            *next = self.sites[disk].first;
        }

        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            for action in self.sites[disk].sender.step(event) {
                let site = &mut self.sites[disk];
                match action {
                    sender::Action::SendHello(mut hello) => {
                        if self.bug != Bug::CountsRecords {
                            hello.silent = site.rowless_spans();
                        }
                        if let Some(link) = &mut site.link {
                            link.up.push_back(receiver::Event::Hello { session: link.session, hello });
                        }
                    }
                    sender::Action::PersistIdentity { generation, starts } => {
                        (site.generation, site.starts) = (generation, starts)
                    }
                    sender::Action::Send(next) => events.push_back(self.send_chunk_with_record(disk, next)?),
                    sender::Action::Release(next) => {
                        site.first = site.first.max(next);
                        self.release_count += 1;
                    }
                    sender::Action::Gap(next) => return Err(format!("the sender reports a gap from record {next} on")),
                    sender::Action::Fenced(_) => (site.link, site.fenced) = (None, true),
                }
            }
        }
        Ok(())
    }

    /// Returns the event that confirms the send.
    fn send_chunk_with_record(&mut self, disk: usize, next: u64) -> Result<sender::Event, String> {
        let site = &mut self.sites[disk];
        if next < site.first {
            return Err(format!("log record {next} is asked for, and deleted below {}", site.first));
        }

        let end = *site.chunk_ends.iter().find(|end| **end > next).expect("a chunk with this record");
        let first = *site.chunk_ends.iter().rev().find(|end| **end <= next).expect("it begins somewhere");
        let rows = &site.rows[first as usize..end as usize];

        // A record number must always denote the same row, unless a later job start has rewritten it.
        for (record, row) in (first..).zip(rows) {
            let Some(start) = site.find_job_start_of_record(record) else { continue };
            let before = self.sent.insert((start, record), *row);
            if before.is_some_and(|before| before != *row) {
                return Err(format!("record {record} has changed: it held row {before:?} and now holds row {row}"));
            }
        }

        let bytes: Bytes = rows.iter().flat_map(|row| row.to_le_bytes()).collect();
        let sent = sender::Event::Sent { end, bytes: bytes.len() as u64 };
        if let Some(link) = &mut site.link {
            let chunk = ReceivedChunk { first, end, bytes };
            link.up.push_back(receiver::Event::Chunk { session: link.session, chunk });
        }
        Ok(sent)
    }

    // The following methods simulate the network.

    /// Delivers one message in either direction.
    fn deliver_next_message(&mut self, disk: usize) -> CheckResult {
        let is_lost = self.injects_fault_one_in(60);
        let is_repeated = self.injects_fault_one_in(60);
        let deliveries = if is_lost { 0 } else { 1 + u32::from(is_repeated) };
        let is_towards_parent = self.rng.random_bool(0.5);
        let Some(link) = &mut self.sites[disk].link else { return Ok(()) };

        if is_towards_parent {
            let Some(event) = link.up.pop_front() else { return Ok(()) };
            for _ in 0..deliveries {
                self.deliver_to_parent(disk, event.clone())?;
            }
        } else {
            let Some(answer) = link.down.pop_front() else { return Ok(()) };
            for _ in 0..deliveries {
                self.notify_sender(disk, sender::Event::Answered(answer.clone()))?;
            }
        }
        Ok(())
    }

    fn deliver_to_parent(&mut self, disk: usize, mut event: receiver::Event) -> CheckResult {
        if let receiver::Event::Hello { hello: Hello { generation, .. }, .. } = &mut event
            && self.bug == Bug::DoesNotFence
            && *generation > 0
        {
            *generation = self.receiver.cursors().map(|(_, cursor)| cursor.generation).fold(*generation, u64::max);
        }

        if let (Bug::DedupsByTime, receiver::Event::Chunk { chunk, .. }) = (self.bug, &event) {
            for row in decode_rows(chunk) {
                let previous_step = self.arrival_steps.insert(row, self.steps);
                if previous_step.is_none_or(|previous_step| previous_step + DEDUP_STEPS < self.steps) {
                    self.state.rows.push(row);
                }
            }
        }

        let premature_ack = match &event {
            receiver::Event::Chunk { chunk, .. } if self.bug == Bug::AcknowledgesReceipt => Some(chunk.end),
            _ => None,
        };
        let mut actions = self.receiver.step(event);
        for lost in actions.extract_if(.., |action| matches!(action, Action::ReportLostRows { .. })) {
            self.check_and_record_loss(disk, &lost)?;
        }

        self.execute_receiver_actions(actions)?;
        if let (Some(next), Some(start)) = (premature_ack, self.sites[disk].starts.last().copied()) {
            self.notify_sender(disk, sender::Event::Answered(Answer::Acked(Acked { start: start.id, next })))?;
        }
        Ok(())
    }

    fn execute_receiver_actions(&mut self, actions: Vec<receiver::Action>) -> CheckResult {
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

    fn read_next_chunk(&mut self) -> CheckResult {
        let Some((chunk, first_unread, flow_control)) = self.receiver.take_chunk(SITE_NAME) else { return Ok(()) };
        if self.injects_fault_one_in(30) {
            return self.reject_taken_chunk(flow_control);
        }

        // With this planted bug, the rows were already applied on arrival.
        let skipped =
            if self.bug == Bug::DedupsByTime { usize::MAX } else { first_unread.saturating_sub(chunk.first) as usize };
        for row in decode_rows(&chunk).skip(skipped) {
            match self.disk_by_committed_row.get(&row) {
                None => return Err(format!("row {row} is read before its checkpoint has completed")),
                Some(disk) if *disk < self.accepted_disk => {
                    return Err(format!("row {row} comes from a site's disk that was replaced"));
                }
                Some(_) => self.state.rows.push(row),
            }
        }

        self.execute_receiver_actions(vec![flow_control])?;
        self.check_rows_match_cursor()
    }

    /// Simulates rows that the receiving table rejects.
    fn reject_taken_chunk(&mut self, flow_control: Action) -> CheckResult {
        let lost_before = self.state.lost.clone();
        let lost_count_before = self.lost;
        self.execute_receiver_actions(vec![flow_control])?;

        // The site may reconnect before the receiver learns of the rejection.
        if self.injects_fault_one_in(2) {
            let newest = self.sites.len() - 1;
            self.sites[newest].link = None;
            self.connect(newest)?;
            while self.sites[newest].link.as_ref().is_some_and(|link| !link.up.is_empty()) {
                self.deliver_next_message(newest)?;
            }
        }

        let session = match self.bug {
            Bug::ForgetsRefused => self.sites.last().and_then(|site| site.link.as_ref()).map(|link| link.session),
            _ => self.receiver.roll_back_last_chunk(SITE_NAME),
        };

        // The rollback also undoes the losses that a handshake has reported meanwhile.
        self.state.lost = lost_before;
        self.lost = lost_count_before;

        let Some(session) = session else { return Ok(()) };
        self.execute_receiver_actions(vec![Action::Close { session, why: "refused" }])
    }

    fn cursors(&self) -> BTreeMap<String, SiteCursor> {
        self.receiver.cursors().map(|(name, cursor)| (name.clone(), cursor.clone())).collect()
    }

    fn start_parent_checkpoint(&mut self) {
        self.epoch += 1;
        self.state.cursors = self.cursors();
        self.receiver.step(receiver::Event::Snapshot(Epoch(self.epoch)));
        self.snapshots.push_back((Epoch(self.epoch), self.state.clone()));
    }

    /// Ends the parent's checkpoint in progress, which randomly completes or fails.
    fn finish_parent_checkpoint(&mut self) -> CheckResult {
        if self.injects_fault_one_in(4) {
            self.snapshots.pop_front();
        }

        let Some((epoch, state)) = self.snapshots.pop_front() else { return Ok(()) };
        if let Some(cursor) = state.cursors.get(SITE_NAME) {
            let is_read_by_cursor =
                |site: &SimulatedBridgeSite| cursor.read.starts.iter().any(|start| site.starts.contains(start));
            self.accepted_disk = self.sites.iter().rposition(is_read_by_cursor).unwrap_or(0).max(self.accepted_disk);
        }

        self.retained_checkpoints.push_back(state);
        if self.retained_checkpoints.len() > 2 {
            self.retained_checkpoints.pop_front();
        }

        let actions = self.receiver.step(receiver::Event::Completed(epoch));
        self.execute_receiver_actions(actions)
    }

    fn crash_parent(&mut self) -> CheckResult {
        self.incarnation += 1;
        // If sites delete unsent rows, restore an older checkpoint only if it knows the site: otherwise the job could
        // not count the rows deleted since.
        let may_restore_older = !self.drops_oldest
            || self.retained_checkpoints.front().is_some_and(|checkpoint| checkpoint.cursors.contains_key(SITE_NAME));
        if self.rng.random_ratio(1, 3) && self.retained_checkpoints.len() > 1 && may_restore_older {
            self.retained_checkpoints.pop_back();
            // Restoring an older checkpoint also makes the parent forget that the child site's disk was replaced.
            self.accepted_disk = 0;
        }

        self.state = self.retained_checkpoints.back().cloned().unwrap_or_default();
        if self.bug == Bug::ForgetsGivenUp {
            self.state.cursors.values_mut().for_each(|cursor| cursor.given_up.clear());
        }

        self.receiver =
            BridgeReceiver::new(self.state.cursors.clone(), choose_gap_policy(self.drops_oldest), self.incarnation);
        self.snapshots.clear();
        self.generation = 0;
        self.sites.iter_mut().for_each(|site| site.link = None);
        self.check_rows_match_cursor()
    }

    /// Runs on without faults, and checks that every row arrives and is deleted at the site.
    fn drain_without_faults(&mut self) -> CheckResult {
        self.injects_faults = false;
        let newest = self.sites.len() - 1;
        self.sites.iter_mut().for_each(|site| site.link = None);
        for _ in 0..400 {
            self.connect(newest)?;
            for _ in 0..8 {
                self.deliver_next_message(newest)?;
            }
            self.read_next_chunk()?;
            self.start_parent_checkpoint();
            self.finish_parent_checkpoint()?;
            self.check_step_invariants()?;
        }
        self.check_all_rows_arrived()
    }
}

fn choose_gap_policy(drops_oldest: bool) -> BridgeGapPolicy {
    if drops_oldest { BridgeGapPolicy::Continue } else { BridgeGapPolicy::Fail }
}

/// The rows of a chunk.
fn decode_rows(chunk: &ReceivedChunk) -> impl Iterator<Item = u64> {
    chunk.bytes.as_chunks::<8>().0.iter().map(|row| u64::from_le_bytes(*row))
}

fn run_simulation(seed: u64, bug: Bug) -> Result<World, String> {
    let mut world = World::new(seed, bug);
    for number in 0..1500 {
        world.step().map_err(|violation| format!("seed {seed}, step {number}: {violation}"))?;
    }
    world.drain_without_faults().map_err(|violation| format!("seed {seed}, at the end: {violation}"))?;
    Ok(world)
}

/// The seeds to run. `EF_BRIDGE_SEEDS` sets their number.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("EF_BRIDGE_SEEDS").map_or(200, |count| count.parse().expect("EF_BRIDGE_SEEDS is a number"))
}
