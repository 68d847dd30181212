//! A site's machine: its disk, the log of rows that wait for the cloud, and the sender of those rows. The disk
//! budget is shared as in the real worker: between source input, rows for the cloud, and checkpoints.

use super::world::YearInjectedBug;
use ef_proto::wire::generated::bridge::{Span, Start};
use ef_worker::connector::bridge_rules::below::{
    BridgeSender, ExhaustedSpace, LogShortage, ShortageRemedy, append_job_start,
};
use ef_worker::connector::bridge_rules::tables::SiteTableCopy;
use ef_worker::disk_budget::{DiskBudget, DiskSpace, DiskUse};
use ef_worker::journal::rules::{Action, Event, SegmentIndex};
use ef_worker::journal::{JournalLimits, JournalSyncMode};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const MB: u64 = 1 << 20;
/// Size of a checkpoint of a site's job.
const CHECKPOINT_BYTES: u64 = MB / 2;
/// Maximum size of a site's log of rows for the cloud: the default of `'offline.max-size'`.
const LOG_BYTES: u64 = 1 << 30;
/// Disk space that a site's send buffers keep free, whatever the disk's size, if the deliberate bug
/// `LogsFillTheDisk` is enabled.
const LEFT_BEFORE: u64 = 32 * MB;

/// One unit of input at a simulated edge site: the rows of a few minutes.
#[derive(Clone, Copy, Debug)]
pub struct SimSiteInput {
    /// The index of this input in the simulation's list of all sites' records.
    pub record: usize,
    pub bytes: u64,
}

/// One machine of a simulated site: its disk, its log of rows for the cloud, and the sender of those rows.
pub struct SimSiteMachine {
    /// Boot id of the running process of the site's coordinator.
    pub boot: u64,
    /// Boot id that the site's coordinator had before its last restart.
    pub before: u64,
    pub generation: u64,
    pub starts: Vec<Start>,
    pub sender: BridgeSender,
    /// The site's log of rows for the cloud. Each entry is an index into the simulation's list of all records.
    pub log: Vec<usize>,
    sizes: Vec<u64>,
    index: SegmentIndex,
    /// Entries of the site's send log with sequence numbers below this are covered by a completed checkpoint of the site.
    pub committed: u64,
    released: u64,
    /// Entries of the site's send log with sequence numbers below this were dropped to free disk space.
    pub dropped: u64,
    /// Sequence numbers of the entries in the site's send log that hold only a watermark, and no row.
    pub silent: Vec<u64>,
    /// Whether the cloud rejects this machine's rows, because a clone of its disk has connected.
    pub fenced: bool,
    /// The site's watermark.
    pub watermark: i64,
    /// The checkpointed copy of the table of rules.
    pub rules: SiteTableCopy,
    /// Input that the source has accepted, and that the job has not read or not checkpointed yet.
    inbox: VecDeque<SimSiteInput>,
    read_bytes: u64,
    total: u64,
    /// Bytes of the disk that are used by files unrelated to EdgeFlow.
    pub others: u64,
    free: Arc<AtomicU64>,
    budget: DiskBudget,
    /// Whether the table drops the oldest rows when the disk is full. Otherwise the job waits.
    drops: bool,
    bug: YearInjectedBug,
}

impl SimSiteMachine {
    /// Creates a machine with an empty disk, which has never booted.
    pub fn new(total: u64, drops: bool, bug: YearInjectedBug) -> SimSiteMachine {
        let (free, budget) = disk(total);
        let size = JournalLimits { limit: LOG_BYTES, file_bytes: budget.file_bytes(LOG_BYTES) };
        SimSiteMachine {
            boot: 0,
            before: 0,
            generation: 0,
            sender: placeholder_sender(),
            starts: Vec::new(),
            log: Vec::new(),
            sizes: Vec::new(),
            index: SegmentIndex::new(Vec::new(), size, JournalSyncMode::Many),
            committed: 0,
            released: 0,
            dropped: 0,
            silent: Vec::new(),
            fenced: false,
            watermark: i64::MIN,
            rules: SiteTableCopy::default(),
            inbox: VecDeque::new(),
            read_bytes: 0,
            total,
            others: 0,
            free,
            budget,
            drops,
            bug,
        }
    }

    /// Creates a stopped machine with a copy of this one's disk. Buffered source input is not copied, because its rows
    /// would be counted twice.
    pub fn copy(&self) -> SimSiteMachine {
        let (free, budget) = disk(self.total);
        let mut machine = SimSiteMachine {
            sender: placeholder_sender(),
            starts: self.starts.clone(),
            log: self.log.clone(),
            sizes: self.sizes.clone(),
            index: self.index.clone(),
            silent: self.silent.clone(),
            rules: self.rules.clone(),
            inbox: VecDeque::new(),
            others: 0,
            free,
            budget,
            ..*self
        };
        machine.go_back();
        machine.inbox.clear();
        machine.measure();
        machine
    }

    /// The input that this machine has accepted and that `image`, an earlier copy of it, has not read, in order.
    pub fn input_since(&self, image: &SimSiteMachine) -> Vec<SimSiteInput> {
        let common = self.log.iter().zip(&image.log).take_while(|(own, other)| own == other).count();
        let rows = (common..self.log.len()).filter(|at| !self.silent.contains(&(*at as u64)));
        rows.map(|at| SimSiteInput { record: self.log[at], bytes: self.sizes[at] })
            .chain(self.inbox.iter().copied())
            .collect()
    }

    /// Starts the site's processes with a new boot id.
    pub fn boot(&mut self, chance: u64) {
        (self.before, self.boot) = (self.boot, chance);
    }

    /// Resumes the site's job from its last checkpoint.
    pub fn start(&mut self, stream: &str, site: &str, chance: u64) {
        self.go_back();
        append_job_start(&mut self.starts, chance, self.committed);
        self.sender = BridgeSender::new(stream, site, self.generation, self.starts.clone(), self.committed);
        self.measure();
    }

    /// Rewinds to the last checkpoint, so that later input is read again.
    fn go_back(&mut self) {
        self.read_bytes = 0;
        let end = self.committed;
        let Some(first) = self.index.holder(end).filter(|_| self.index.next() > end) else { return };
        let at = self.sizes[first as usize..end as usize].iter().sum();
        self.index.step(Event::Rewind { to: end, at });
        self.index.step(Event::Rewound { to: end, at });
        let (records, sizes) = (self.log.split_off(end as usize), self.sizes.split_off(end as usize));
        for (at, (record, bytes)) in records.into_iter().zip(sizes).enumerate().rev() {
            if !self.silent.contains(&(end + at as u64)) {
                self.inbox.push_front(SimSiteInput { record, bytes });
            }
        }
        self.silent.retain(|record| *record < end);
    }

    /// The sequence number of the oldest entry in the site's log of rows for the cloud.
    pub fn first(&self) -> u64 {
        self.index.first()
    }

    fn measure(&self) {
        let taken = self.others + self.index.bytes() + self.inbox_bytes() + CHECKPOINT_BYTES;
        self.free.store(self.total.saturating_sub(taken), Ordering::Relaxed);
        self.budget.measured(taken, CHECKPOINT_BYTES);
    }

    fn inbox_bytes(&self) -> u64 {
        self.read_bytes + self.inbox.iter().map(|input| input.bytes).sum::<u64>()
    }

    fn free(&self) -> u64 {
        self.free.load(Ordering::Relaxed)
    }

    fn left(&self, need: DiskUse, held: u64) -> u64 {
        match (self.bug, need) {
            (YearInjectedBug::LogsFillTheDisk, DiskUse::Input) => self.free(),
            (YearInjectedBug::LogsFillTheDisk, DiskUse::Uplink) if self.free() < LEFT_BEFORE => 0,
            (YearInjectedBug::LogsFillTheDisk, DiskUse::Uplink) => u64::MAX,
            _ => self.budget.available_bytes(need, held),
        }
    }

    /// Whether only EdgeFlow's files are on the disk. The site must then always leave enough space for its checkpoints.
    pub fn is_its_own(&self) -> bool {
        self.others == 0
    }

    /// Whether the table drops the oldest rows when the disk is full.
    pub fn drops(&self) -> bool {
        self.drops
    }

    /// Fills all free space with unrelated files.
    pub fn fill(&mut self) {
        self.others += self.free();
        self.measure();
    }

    pub fn clean(&mut self) {
        self.others = 0;
        self.measure();
    }

    /// Buffers input from the MQTT broker on disk. Returns false if there is no space; the broker then retains it.
    pub fn take_in(&mut self, input: SimSiteInput) -> bool {
        let unread = self.inbox_bytes() - self.read_bytes;
        let left = match self.bug {
            YearInjectedBug::LogsFillTheDisk => self.free(),
            _ => self.budget.intake(self.inbox_bytes(), unread),
        };
        let fits = left >= input.bytes && self.free() >= input.bytes;
        if fits {
            self.inbox.push_back(input);
            self.measure();
        }
        fits
    }

    /// Moves buffered source input into the site's log of rows for the cloud. Returns false if it has to wait for disk space.
    pub fn work(&mut self, read: &mut Vec<SimSiteInput>) -> bool {
        while let Some(input) = self.inbox.front().copied() {
            if !self.write(input, false) {
                return false;
            }
            self.inbox.pop_front();
            // The input stays on disk until a checkpoint covers it.
            self.read_bytes += input.bytes;
            read.push(input);
            self.measure();
            // Take a checkpoint when more was read than the disk budget allows between two checkpoints.
            if self.read_bytes > self.budget.max_bytes_between_checkpoints() && !self.checkpoint() {
                return false;
            }
        }
        true
    }

    /// Appends a record to the site's log of rows for the cloud. Returns false if it has to wait for disk space.
    fn write(&mut self, SimSiteInput { record, bytes }: SimSiteInput, at_barrier: bool) -> bool {
        let mut takes_kept = false;
        loop {
            let lack = if !takes_kept && self.left(DiskUse::Uplink, self.index.bytes()) < bytes {
                ExhaustedSpace::Share
            } else if self.index.step(Event::Chunk { bytes }).contains(&Action::Full) {
                ExhaustedSpace::Log
            } else if self.free() < bytes {
                self.index.step(Event::Failed);
                ExhaustedSpace::Disk
            } else {
                break;
            };
            let shortage = LogShortage {
                may_drop_rows: self.drops,
                has_droppable_file: self.index.old(self.committed).is_some(),
                is_sending: self.released < self.committed,
                may_use_reserve: at_barrier && self.left(DiskUse::Input, 0) >= bytes,
            };
            match shortage.choose_remedy(lack) {
                ShortageRemedy::DropOldest => self.drop_oldest(),
                ShortageRemedy::UseReserve => takes_kept = true,
                ShortageRemedy::Wait | ShortageRemedy::Fail => return false,
            }
        }
        self.index.step(Event::Written { count: 1, bytes });
        self.index.step(Event::Synced);
        self.log.push(record);
        self.sizes.push(bytes);
        self.measure();
        true
    }

    /// Appends a record with only a watermark to the site's log of rows for the cloud.
    pub fn write_time(&mut self, record: usize) -> bool {
        let number = self.index.next();
        let is_written = self.write(SimSiteInput { record, bytes: 64 }, true);
        self.silent.extend(is_written.then_some(number));
        is_written
    }

    pub fn can_checkpoint(&self) -> bool {
        self.free() >= CHECKPOINT_BYTES
    }

    /// Takes a checkpoint of the site. Returns false if the disk has no space for it.
    pub fn checkpoint(&mut self) -> bool {
        if !self.can_checkpoint() {
            return false;
        }
        (self.committed, self.read_bytes) = (self.index.next(), 0);
        self.measure();
        true
    }

    /// Deletes the site's buffered records with sequence numbers below `next`, which the cloud will not request again.
    pub fn release(&mut self, next: u64) {
        self.released = self.released.max(next);
        self.floor(next);
    }

    fn floor(&mut self, next: u64) {
        while !self.index.step(Event::Floor(next)).is_empty() {
            self.index.step(Event::Deleted);
        }
        self.measure();
    }

    fn drop_oldest(&mut self) {
        let end = self.index.old(self.committed).expect("the remedy of a log that has such a file");
        self.dropped = self.dropped.max(end).max(self.index.first());
        self.floor(end);
    }

    /// The sequence number ranges of records that were dropped for disk space but held only a watermark, and so lost no row.
    pub fn silent_spans(&self) -> Vec<Span> {
        let dropped = self.silent.iter().filter(|record| **record < self.dropped);
        dropped.map(|record| Span { from: *record, to: record + 1 }).collect()
    }

    /// The message that the real worker reports for a lack of disk space.
    pub fn shortage(&self) -> String {
        self.budget.describe_shortage()
    }

    /// Whether the site has buffered source input that its job has not read.
    pub fn waits(&self) -> bool {
        !self.inbox.is_empty()
    }

    /// The source input that is buffered on the site's disk, and would be lost with it.
    pub fn inbox(&self) -> impl Iterator<Item = &SimSiteInput> {
        self.inbox.iter()
    }
}

/// A placeholder for the component that sends a site's rows to the cloud, used until the job starts.
fn placeholder_sender() -> BridgeSender {
    BridgeSender::new("", "", 0, vec![Start { id: 0, from: 0 }], 0)
}

fn disk(total: u64) -> (Arc<AtomicU64>, DiskBudget) {
    let free = Arc::new(AtomicU64::new(total));
    let asked = free.clone();
    (free, DiskBudget::new(move || Some(DiskSpace { total, free: asked.load(Ordering::Relaxed) }), None))
}
